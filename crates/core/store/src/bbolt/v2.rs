//! etcd's `.snap` file, which stores the v2 store and the membership next to the database.
//!
//! The file is named `<term>-<index>.snap`, with 16 hexadecimal digits each. It contains a
//! `snappb.Snapshot`: a CRC-32C and the data that it covers. That data is a `raftpb.Snapshot` whose
//! payload is the v2 store as JSON.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::{raftpb, snappb};

use crate::membership::StoredConfState;

/// A decoded etcd `.snap` file: the v2 store as of one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapFile {
    /// Index of the last applied entry.
    pub index: u64,
    /// Term of the last applied entry.
    pub term: u64,
    /// Voters and learners as of that entry.
    pub conf: StoredConfState,
    /// The v2 store as JSON. It includes the members, but not the downgrade state.
    pub v2_store: Bytes,
}

impl SnapFile {
    /// Returns the file name for a snapshot at `index` and `term`.
    pub fn name(index: u64, term: u64) -> String {
        format!("{term:016x}-{index:016x}.snap")
    }

    /// Decodes and verifies the contents of a `.snap` file. The error describes the problem.
    pub fn read(file: &[u8]) -> Result<Self, String> {
        let bad = |_| "it is not a snapshot file".to_owned();
        let snappb::Snapshot { crc, data } = snappb::Snapshot::decode(file).map_err(bad)?;
        // An interrupted write can leave an empty file, which decodes successfully and has a
        // matching checksum of 0.
        if data.is_empty() || crc32c::crc32c(&data) != crc {
            return Err("its checksum is wrong".to_owned());
        }

        let raftpb::Snapshot { data, metadata } = raftpb::Snapshot::decode(data).map_err(bad)?;
        let metadata = metadata.ok_or("it has no snapshot metadata")?;
        let conf = metadata.conf_state.unwrap_or_default();
        Ok(Self {
            index: metadata.index,
            term: metadata.term,
            conf: StoredConfState { voters: conf.voters, learners: conf.learners },
            v2_store: data,
        })
    }

    /// Encodes the contents of a `.snap` file.
    pub fn encode(&self) -> Vec<u8> {
        let StoredConfState { voters, learners } = self.conf.clone();
        let conf_state = Some(raftpb::ConfState { voters, learners, ..Default::default() });
        let metadata = raftpb::SnapshotMetadata { conf_state, index: self.index, term: self.term };
        let snapshot = raftpb::Snapshot { data: self.v2_store.clone(), metadata: Some(metadata) };

        let data = Bytes::from(snapshot.encode_to_vec());
        snappb::Snapshot { crc: crc32c::crc32c(&data), data }.encode_to_vec()
    }
}

//! A blocking client of one running member, for the commands that also read that member's WAL.

use std::time::Duration;

use bytes::Bytes;
use quoin_api::etcdserverpb::{RangeRequest, ResponseHeader, StatusResponse};
use quoin_client::{Client, Options};
use quoin_raft::{EntryId, Index, NodeId, Term};
use quoin_wal::WalMetadata;
use tokio::runtime::Handle;

use crate::error::Error;
use crate::scratch::Scratch;
use crate::snapshot::SnapshotFile;
use crate::source::{BackupSource, Observation};

/// The timeout for a response, or for the next chunk of a snapshot.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The connections to one member. Another thread must drive the runtime while a method blocks.
pub struct RemoteMember {
    /// The client URL.
    pub endpoint: String,
    /// A client of this member alone.
    pub client: Client,
    /// A separate client without a request timeout, for streaming snapshots.
    snapshots: Client,
    /// The runtime of the clients.
    pub runtime: Handle,
}

impl RemoteMember {
    /// Starts connecting to `endpoint`. Must be called within a tokio runtime.
    pub fn connect(endpoint: &str, options: &Options) -> Result<Self, quoin_client::Error> {
        let options = Options { endpoints: vec![endpoint.to_owned()], ..options.clone() };
        Ok(Self {
            endpoint: endpoint.to_owned(),
            snapshots: Client::connect(Options { command_timeout: None, ..options.clone() })?,
            client: Client::connect(options)?,
            runtime: Handle::current(),
        })
    }

    /// Performs a linearizable read, which waits until the member has applied everything committed
    /// before the call.
    pub fn linearize(&self) -> Result<ResponseHeader, Error> {
        let request = RangeRequest { key: "backup".into(), count_only: true, ..Default::default() };
        // Log in explicitly after a failure. Without a token, the server authenticates by client
        // certificate and does not ask for a login.
        let response = self.call(self.client.range(request.clone())).or_else(|_| {
            self.call(self.client.authenticate())?;
            self.call(self.client.range(request))
        });
        Ok(response?.header.unwrap_or_default())
    }

    /// Returns the member's status.
    pub fn status(&self) -> Result<StatusResponse, Error> {
        let status = || self.call(self.client.status(&self.endpoint));
        // Some etcd releases require the root role, so retry after `linearize`, which logs in.
        status().or_else(|_| self.linearize().and_then(|_| status()))
    }

    /// Returns the member's commit position, and a lower bound for the revision at that position.
    pub fn position(&self) -> Result<Observation, Error> {
        // The fields of one status response are not read atomically. Separate calls order them: the
        // revision is read before the index, and the term after it.
        let revision = self.status()?.header.unwrap_or_default().revision;
        self.linearize()?;
        let index = Index(self.status()?.raft_index);
        let ResponseHeader { cluster_id, member_id, raft_term, .. } = self.linearize()?;

        Ok(Observation {
            identity: WalMetadata { node: NodeId(member_id), cluster: cluster_id },
            committed: EntryId { index, term: Term(raft_term) },
            revision,
            state_hash: None,
            is_current: true,
        })
    }

    /// Starts a snapshot. Returns the index of an entry that it includes, and its chunks.
    pub fn stream_snapshot(
        &self,
    ) -> Result<(u64, impl Iterator<Item = Result<Bytes, Error>>), Error> {
        let applied = self.status()?.raft_index;
        self.linearize()?;

        self.call(self.snapshots.authenticate())?;
        let mut snapshot = self.call(self.snapshots.snapshot())?;
        Ok((applied, std::iter::from_fn(move || self.call(snapshot.next()).transpose())))
    }

    /// Waits for the response to `call`.
    pub fn call<T>(
        &self,
        call: impl Future<Output = Result<T, quoin_client::Error>>,
    ) -> Result<T, Error> {
        let endpoint = &self.endpoint;
        match self.runtime.block_on(async { tokio::time::timeout(RESPONSE_TIMEOUT, call).await }) {
            Ok(response) => response.map_err(|error| Error::Local(format!("{endpoint}: {error}"))),
            Err(_) => {
                Err(Error::Local(format!("{endpoint} did not respond within {RESPONSE_TIMEOUT:?}")))
            }
        }
    }
}

impl BackupSource for RemoteMember {
    fn observe(&self) -> Result<Observation, Error> {
        self.position()
    }

    fn snapshot(
        &self,
        scratch: &Scratch,
        _: &mut dyn FnMut(EntryId),
    ) -> Result<SnapshotFile, Error> {
        let (applied, chunks) = self.stream_snapshot()?;
        SnapshotFile::from_stream(scratch, applied, chunks)
    }
}

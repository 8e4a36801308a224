//! The interface to the program that runs a member: where the data is kept, and how startup reports
//! its progress. The `etcd` process and `quoin-embed` choose differently.

use std::path::Path;
use std::sync::Arc;

use quoin_vfs::{AnchoredFs, FileSystem, MemFs};
use quoin_wal::WalOptions;

/// The WAL segment size for data that is discarded at shutdown. Every start preallocates a segment.
const DISPOSABLE_SEGMENT_BYTES: u64 = 2 << 20;
const DISPOSABLE_FILL_BYTES: u64 = 64 << 10;

/// Where a member keeps its data directory.
#[derive(Clone, Debug)]
pub enum Storage {
    /// On disk.
    Persistent,
    /// On disk, in a directory that is deleted at shutdown.
    Temporary,
    /// In this file system. The member then creates no file on disk.
    Memory(MemFs),
}

impl Storage {
    /// Returns the file system for one run of a member. All its threads must share the result,
    /// which holds its directories open.
    pub(super) fn new_fs(&self, data_dir: &Path) -> Arc<dyn FileSystem> {
        match self {
            Self::Persistent | Self::Temporary => Arc::new(AnchoredFs::for_member(data_dir)),
            Self::Memory(fs) => Arc::new(fs.clone()),
        }
    }

    pub(super) fn is_on_disk(&self) -> bool {
        !matches!(self, Self::Memory(_))
    }

    pub(super) fn wal_options(&self) -> WalOptions {
        match self {
            Self::Persistent => WalOptions::default(),
            Self::Temporary | Self::Memory(_) => WalOptions {
                segment_bytes: DISPOSABLE_SEGMENT_BYTES,
                fill_bytes: DISPOSABLE_FILL_BYTES,
            },
        }
    }
}

/// A step of startup that an embedding application waits for.
#[derive(Debug)]
pub enum Progress {
    /// The sockets are bound.
    Listening {
        /// The advertised client URLs.
        client_urls: Vec<String>,
        /// The advertised peer URLs.
        peer_urls: Vec<String>,
    },
    /// The member serves clients.
    Ready,
}

//! A simulated member with a real store and WAL, whose backup threads run one step at a time.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
use quoin_raft::{Entry, EntryId, HardState, Index, NodeId, Term};
use quoin_store::{AppliedEntry, EntryData, Store, View};
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal::{Wal, WalMetadata, WalOptions};

use super::super::log_shipping::LogShipping;
use super::super::shared::{BackupSettings, ShipperContext};
use super::super::snapshots::Snapshots;
use super::bucket::Bucket;
use crate::clock::{BackupClock, Timestamp};
use crate::{BackupSource, Error, Observation, Repository, Scratch, SnapshotFile};

pub(super) const WAL_DIR: &str = "/member/wal";
/// The wall-clock time at the start of a run.
const EPOCH_MS: u64 = 1_800_000_000_000;

/// Uniquely identifies a write within a run, and therefore also the state after that write.
pub(super) type WriteId = usize;

/// The committed writes of a cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) cluster: u64,
    /// All writes in order. Write n stores its ID under key n.
    pub(super) writes: Vec<WriteId>,
    /// The number of writes inherited from a restore. The next write is at log index 1.
    pub(super) restored: usize,
    /// The total revision bump from restores.
    pub(super) bump: i64,
}

/// The clocks of one machine.
#[derive(Clone, Debug)]
pub(super) struct Clocks {
    started: Instant,
    /// True time, shared by all machines.
    elapsed_ms: Arc<AtomicU64>,
    pub(super) error_ms: Arc<AtomicI64>,
}

pub(super) struct Member {
    pub(super) identity: WalMetadata,
    pub(super) clocks: Clocks,
    fs: MemFs,
    wal: Wal,
    /// The vote stored in the WAL. It varies so that a rebuilt member's WAL has different
    /// checksums.
    pub(super) vote: u64,
    store: Store,
    view: Arc<Mutex<View>>,
    /// `None` while the member is down.
    pub(super) process: Option<Process>,
}

pub(super) struct Process {
    shared: Arc<ShipperContext>,
    shipping: LogShipping,
    snapshots: Snapshots,
}

struct Observed {
    identity: WalMetadata,
    clocks: Clocks,
    view: Arc<Mutex<View>>,
}

impl History {
    /// Returns the state after the entry at `index`, or `None` for index 0 of a new cluster.
    pub(super) fn state_at(&self, index: u64) -> Option<WriteId> {
        self.writes[..self.restored + index as usize].last().copied()
    }

    fn request(&self, position: usize) -> Bytes {
        let (key, value) = (format!("{position:04}"), self.writes[position].to_string());
        let put = Some(PutRequest { key: key.into(), value: value.into(), ..Default::default() });
        InternalRaftRequest { put, ..Default::default() }.encode_to_vec().into()
    }
}

impl Clocks {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), elapsed_ms: Arc::default(), error_ms: Arc::default() }
    }

    pub(super) fn of_another_machine(&self) -> Self {
        Self { error_ms: Arc::default(), ..self.clone() }
    }

    pub(super) fn elapsed(&self) -> Duration {
        Duration::from_millis(self.elapsed_ms.load(Ordering::Relaxed))
    }

    pub(super) fn advance(&self, ms: u64) {
        self.elapsed_ms.fetch_add(ms, Ordering::Relaxed);
    }
}

impl BackupClock for Clocks {
    fn now(&self) -> Timestamp {
        let now = EPOCH_MS + self.elapsed().as_millis() as u64;
        Timestamp(now.saturating_add_signed(self.error_ms.load(Ordering::Relaxed)))
    }

    fn monotonic(&self) -> Instant {
        self.started + self.elapsed()
    }
}

impl Member {
    /// Creates a stopped member. Equal arguments produce identical files, like a copy of the data
    /// directory.
    pub(super) fn new(history: &History, id: u64, vote: u64, clocks: Clocks) -> Self {
        let mut store = Store::new();
        for position in 0..history.restored {
            let request = history.request(position);
            store.apply(position as u64 + 1, 1, EntryData::Normal(&request)).unwrap();
        }
        let mut store = store.into_new_cluster(Vec::new());
        if history.bump > 0 {
            store.skip_revisions(history.bump).unwrap();
        }
        let (fs, identity) =
            (MemFs::new(), WalMetadata { node: NodeId(id), cluster: history.cluster });
        fs.create_dir_all(Path::new(WAL_DIR).parent().unwrap()).unwrap();
        let options = WalOptions { segment_bytes: 2_000, fill_bytes: 500 };
        let wal = Wal::create(Arc::new(fs.clone()), Path::new(WAL_DIR), &identity, &options);
        let view = Arc::new(Mutex::new(store.view()));
        Self { identity, clocks, fs, wal: wal.unwrap(), vote, store, view, process: None }
    }

    pub(super) fn start(&mut self, bucket: &Bucket, settings: &BackupSettings) {
        let (identity, clocks, view) = (self.identity, self.clocks.clone(), Arc::clone(&self.view));
        let shared = Arc::new(ShipperContext::new(
            Repository::with_store(bucket.clone()).unwrap(),
            Box::new(Observed { identity, clocks, view }),
            settings.clone(),
            Box::new(self.clocks.clone()),
            Arc::new(self.fs.clone()),
        ));
        let shipping = LogShipping::new(Arc::clone(&shared));
        let snapshots = Snapshots::new(Arc::clone(&shared));
        self.process = Some(Process { shared, shipping, snapshots });
    }

    /// Appends and applies the entries of `history` that the member does not have yet.
    pub(super) fn catch_up(&mut self, history: &History) {
        for position in history.restored + self.store.applied().index as usize..history.writes.len()
        {
            let (index, term) = (Index(self.store.applied().index + 1), Term(1));
            let entry = Entry { index, term, data: history.request(position), ..Entry::default() };
            self.store.apply(index.0, term.0, EntryData::Normal(&entry.data)).unwrap();
            let state = HardState { term, vote: NodeId(self.vote), commit: index };
            self.wal.append(Some(&state), &[entry]).unwrap();
            self.wal.sync().unwrap();
        }
        *self.view.lock() = self.store.view();
    }

    /// Runs one step of the marks thread and the log thread.
    pub(super) fn ship(&mut self) {
        if let Some(Process { shared, shipping, .. }) = &mut self.process {
            ship(&self.clocks, shared, shipping);
        }
    }

    /// Runs one step of the snapshot thread. Ignores errors, because the next step retries.
    pub(super) fn maintain(&mut self) {
        let Some(Process { shared, shipping, snapshots }) = &mut self.process else { return };
        let clocks = &self.clocks;
        snapshots.step(&mut |_| ship(clocks, shared, shipping)).ok();
    }
}

fn ship(clocks: &Clocks, shared: &ShipperContext, shipping: &mut LogShipping) {
    clocks.advance(7);
    shared.mark().unwrap();
    shipping.step().ok();
}

impl BackupSource for Observed {
    fn observe(&self) -> Result<Observation, Error> {
        let view = self.view.lock();
        let AppliedEntry { index, term } = view.applied();
        Ok(Observation {
            identity: self.identity,
            committed: EntryId { index: Index(index), term: Term(term) },
            revision: view.revision(),
            state_hash: Some(view.state_point().state),
            is_current: true,
        })
    }

    fn snapshot(
        &self,
        scratch: &Scratch,
        begin: &mut dyn FnMut(EntryId),
    ) -> Result<SnapshotFile, Error> {
        let view = self.view.lock().clone();
        let AppliedEntry { index, term } = view.applied();
        begin(EntryId { index: Index(index), term: Term(term) });
        let mut file = SnapshotFile::from_view(scratch, &view)?;
        file.point.time = self.clocks.now();
        Ok(file)
    }
}

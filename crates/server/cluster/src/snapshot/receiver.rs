//! Receives snapshots in either form, stages them and hands them to the consensus thread.
//!
//! Invariant: only the holder of the single permit touches the files of a transfer. The permit is
//! held until the transfer fails, the log records the snapshot, or Raft rejects it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use quoin_api::raftpb;
use quoin_datadir::budget::{Budget, Writer};
use quoin_log as log;
use quoin_metrics::Direction;
use quoin_node::wire::{self, WireError};
use quoin_peer::{SnapshotBody, SnapshotForm, SnapshotOffer};
use quoin_raft::Body;
use quoin_runtime::{Input, NodeHandle};
use quoin_store::{
    AnnouncedSnapshot, LoadedStore, ReceiveError, ReceivedDatabase, ReceivedId, Store,
    TransferReceiver, WriteOptions,
};
use quoin_vfs::FileSystem;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinError, spawn_blocking};

/// Capacity of the channel to the disk, in chunks.
const QUEUED_CHUNKS: usize = 16;
/// How long the records of an interrupted transfer wait for another attempt. None comes if the
/// member catches up from the log of a new leader.
const RESUME_PERIOD: Duration = Duration::from_mins(10);
/// How long the member declines snapshots after one did not fit, unless more space becomes free.
/// The leader's state may shrink, so it cannot decline for good.
const FULL_PAUSE: Duration = Duration::from_secs(60);
/// How often the free space is measured during that pause.
const FULL_POLL: Duration = Duration::from_secs(1);

/// The receiving side of all snapshot transfers to one member.
pub(crate) struct SnapshotReceiver {
    budget: Arc<Budget>,
    /// See [`NodeHandle::store_writer`].
    store_writer: Arc<Mutex<()>>,
    fs: Arc<dyn FileSystem>,
    /// The store directory.
    dir: PathBuf,
    permit: Arc<Semaphore>,
    /// Locked only by the holder of the permit, so locking never blocks.
    transfer: Mutex<TransferReceiver>,
    /// The task that discards an interrupted transfer after [`RESUME_PERIOD`].
    expiry: Mutex<Option<AbortHandle>>,
    /// When a snapshot last did not fit, and the allowance that it had.
    full: Mutex<Option<(Instant, u64)>>,
}

/// The reason why a snapshot did not reach the consensus thread.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotReceiveError {
    #[error("another snapshot is being received")]
    Busy,
    #[error("the disk has no space for a snapshot")]
    NoSpace,
    #[error(transparent)]
    Header(#[from] WireError),
    #[error("the snapshot transfer has no snapshot message")]
    NoSnapshot,
    #[error(transparent)]
    Body(#[from] io::Error),
    #[error("the snapshot transfer was aborted")]
    Aborted,
    #[error(transparent)]
    Store(#[from] ReceiveError),
    #[error(transparent)]
    Task(#[from] JoinError),
    #[error(transparent)]
    Input(#[from] quoin_api::error::Error),
}

/// An item of an incoming snapshot stream.
enum SnapshotItem {
    Chunk(Bytes),
    /// The body is complete. If the channel closes without this, the transfer was aborted.
    End,
}

impl SnapshotReceiver {
    pub(crate) fn new(budget: Arc<Budget>, store_writer: Arc<Mutex<()>>) -> Self {
        let fs = budget.fs(Writer::Store);
        let dir = budget.dir().store();
        let transfer = TransferReceiver::new(&dir, WriteOptions::default().segment_bytes);
        let permit = Arc::new(Semaphore::new(1));
        let transfer = Mutex::new(transfer);
        Self {
            budget,
            store_writer,
            fs,
            dir,
            permit,
            transfer,
            expiry: Mutex::new(None),
            full: Mutex::new(None),
        }
    }

    /// Reports where an interrupted state transfer can resume. Returns `Unavailable` while
    /// another snapshot is in progress, or if the last one did not fit on the disk.
    pub(crate) fn offer(&self) -> SnapshotOffer {
        let Ok(_permit) = self.permit.try_acquire() else { return SnapshotOffer::Unavailable };
        if self.lacks_space() {
            return SnapshotOffer::Unavailable;
        }
        SnapshotOffer::Transfer(self.transfer.lock().offer().encode())
    }

    /// Records that the log thread has adopted or discarded `count` snapshots.
    pub(crate) fn settled(&self, count: usize) {
        // Return the permits that were leaked when these snapshots were handed to the consensus
        // thread.
        self.permit.add_permits(count);
    }

    /// Receives the snapshot that `header` announces, and passes it to `member`.
    pub(crate) async fn receive(
        self: Arc<Self>,
        member: Arc<NodeHandle>,
        header: raftpb::Message,
        body: SnapshotBody,
    ) -> Result<(), SnapshotReceiveError> {
        let permit = Arc::clone(&self.permit).try_acquire_owned();
        let permit = permit.map_err(|_| SnapshotReceiveError::Busy)?;
        if self.lacks_space() {
            return Err(SnapshotReceiveError::NoSpace);
        }

        let message = wire::decode(header)?;
        let Body::Snapshot(snapshot) = &message.body else {
            return Err(SnapshotReceiveError::NoSnapshot);
        };
        // This member keeps its v2 store if an etcd leader has dropped the snapshot's.
        let local_v2 = Some(member.view().v2().clone());
        let announced = AnnouncedSnapshot { local_v2, ..wire::announced(snapshot) };

        let peers = &member.metrics.peers;
        let from = message.from.0;
        let started = Instant::now();
        peers.snapshot_started(from, Direction::Received);
        let id = ReceivedId { index: announced.index, term: announced.term };
        let received = Arc::clone(&self).stage(body, announced, permit).await;
        peers.snapshot_finished(from, Direction::Received, received.is_ok());

        let (store, permit) = received?;
        member.metrics.disk.received_save.observe(started.elapsed());
        if let Err(error) = member.input(Input::Snapshot(message, Box::new(store))) {
            id.discard(self.fs.as_ref(), &self.dir);
            return Err(error.into());
        }
        // `settled` returns the permit.
        permit.forget();
        Ok(())
    }

    /// Writes the snapshot to disk and stages it.
    ///
    /// The blocking task holds `permit` until it finishes, even if this future is dropped. The
    /// permit is returned with the store, which the caller must then adopt or discard.
    async fn stage(
        self: Arc<Self>,
        mut body: SnapshotBody,
        announced: AnnouncedSnapshot,
        permit: OwnedSemaphorePermit,
    ) -> Result<(Store, OwnedSemaphorePermit), SnapshotReceiveError> {
        let (sender, items) = mpsc::channel(QUEUED_CHUNKS);
        let form = body.form();
        let writer = spawn_blocking(move || {
            let written = match form {
                SnapshotForm::Database => self.write_database(items, &announced),
                SnapshotForm::Transfer => self.write_transfer(items, &announced),
            };
            if written.as_ref().is_err_and(ReceiveError::is_full) {
                self.give_up_space();
            }
            self.schedule_expiry();
            written.map(|loaded| loaded.map(|loaded| (loaded.store, permit)))
        });

        while let Some(chunk) = body.next_chunk().await? {
            // The writer failed. Its error is returned below.
            if sender.send(SnapshotItem::Chunk(chunk)).await.is_err() {
                break;
            }
        }
        sender.send(SnapshotItem::End).await.ok();

        writer.await??.ok_or(SnapshotReceiveError::Aborted)
    }

    /// Spools a database and converts it, as startup does with an etcd database. Returns `None` if
    /// the transfer is aborted.
    fn write_database(
        &self,
        mut items: mpsc::Receiver<SnapshotItem>,
        announced: &AnnouncedSnapshot,
    ) -> Result<Option<LoadedStore>, ReceiveError> {
        self.transfer.lock().discard(self.fs.as_ref());
        let mut received = ReceivedDatabase::begin(Arc::clone(&self.fs), &self.dir)?;

        while let Some(item) = items.blocking_recv() {
            match item {
                SnapshotItem::Chunk(chunk) => received.push(&chunk)?,
                SnapshotItem::End => {
                    let _turn = self.store_writer.lock();
                    return received.finish(announced).map(Some);
                }
            }
        }
        Ok(None)
    }

    /// Writes a state transfer to segments. Returns `None`, and keeps the records for the next
    /// attempt, if the stream stops early.
    fn write_transfer(
        &self,
        mut items: mpsc::Receiver<SnapshotItem>,
        announced: &AnnouncedSnapshot,
    ) -> Result<Option<LoadedStore>, ReceiveError> {
        let fs = self.fs.as_ref();
        let mut transfer = self.transfer.lock();
        transfer.begin(fs)?;

        while let Some(item) = items.blocking_recv() {
            match item {
                SnapshotItem::Chunk(chunk) => transfer.push(fs, &chunk)?,
                SnapshotItem::End if !transfer.is_complete() => break,
                SnapshotItem::End => {
                    let _turn = self.store_writer.lock();
                    return transfer.finish(fs, announced).map(Some);
                }
            }
        }
        Ok(None)
    }

    /// Frees the space of a snapshot that did not fit, and declines the next ones for a while. The
    /// member lacks space until then.
    fn give_up_space(self: &Arc<Self>) {
        self.transfer.lock().discard(self.fs.as_ref());
        let allowance = self.budget.store_space().allowance(Writer::Store);
        *self.full.lock() = Some((Instant::now(), allowance));
        log::warn!("a snapshot from the leader does not fit on the disk",
            "free-bytes" => allowance);

        self.budget.gauge().set_snapshot_waiting(true);
        tokio::spawn(Arc::clone(self).await_space());
    }

    /// Waits until the next snapshot may fit, which takes at most `FULL_PAUSE`.
    async fn await_space(self: Arc<Self>) {
        let mut is_waiting = true;
        while is_waiting {
            tokio::time::sleep(FULL_POLL).await;
            let receiver = Arc::clone(&self);
            is_waiting = spawn_blocking(move || receiver.lacks_space()).await.unwrap_or(false);
        }
        self.budget.gauge().set_snapshot_waiting(false);
    }

    /// Returns whether a snapshot recently did not fit, and little space has become free since. The
    /// size of the WAL's reserve serves as the minimum gain.
    fn lacks_space(&self) -> bool {
        let Some((at, allowance)) = *self.full.lock() else { return false };
        let space = self.budget.store_space();
        at.elapsed() < FULL_PAUSE
            && space.allowance(Writer::Store) < allowance.saturating_add(space.log_reserve_bytes)
    }

    /// Restarts the timer that discards whatever the last attempt left. The caller has the permit.
    fn schedule_expiry(self: &Arc<Self>) {
        let receiver = Arc::downgrade(self);
        let expiry = tokio::spawn(async move {
            tokio::time::sleep(RESUME_PERIOD).await;
            let Some(receiver) = receiver.upgrade() else { return };
            // An attempt that is in progress aborts this task before it releases the permit.
            let Ok(permit) = Arc::clone(&receiver.permit).acquire_owned().await else { return };
            spawn_blocking(move || {
                receiver.transfer.lock().discard(receiver.fs.as_ref());
                drop(permit);
            });
        });

        if let Some(earlier) = self.expiry.lock().replace(expiry.abort_handle()) {
            earlier.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::thread;

    use quoin_datadir::DataDir;
    use quoin_store::{AppliedEntry, StoredConfState};
    use quoin_vfs::MemFs;
    use quoin_wal::WalOptions;

    use super::*;

    const ROUNDS: usize = 200;

    /// A follower writes checkpoints while the databases of an etcd leader arrive.
    #[test]
    fn snapshots_and_checkpoints_take_turns() {
        let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
        let dir = DataDir::new(Path::new("/data"));
        fs.create_dir_all(&dir.store()).unwrap();
        let budget = Budget::new(&fs, &dir, &WalOptions::default());
        let receiver = SnapshotReceiver::new(budget, Arc::default());

        let mut sent = Store::new();
        sent.skip_entries(5, 1);
        let export = sent.checkpoint(StoredConfState::default()).export().unwrap();
        let database = Bytes::from(export.map(Result::unwrap).collect::<Vec<_>>().concat());
        let announced = AnnouncedSnapshot { index: 5, term: 1, ..AnnouncedSnapshot::default() };

        thread::scope(|scope| {
            let receiving = scope.spawn(|| {
                for _ in 0..ROUNDS {
                    let (sender, items) = mpsc::channel(2);
                    sender.try_send(SnapshotItem::Chunk(database.clone())).unwrap();
                    sender.try_send(SnapshotItem::End).unwrap();
                    let staged = receiver.write_database(items, &announced).unwrap();
                    assert_eq!(staged.unwrap().store.applied(), AppliedEntry { index: 5, term: 1 });
                }
            });

            let checkpoint = Store::new().checkpoint(StoredConfState::default());
            while !receiving.is_finished() {
                thread::yield_now();
                let _turn = receiver.store_writer.lock();
                checkpoint.write(fs.as_ref(), &dir.store()).unwrap();
            }
        });
    }
}

//! The `Snapshot` RPC: streams the state as an etcd database file, followed by its checksum.
//!
//! | message | blob | remaining |
//! |---|---|---|
//! | all but the last | the next 32 KiB of the file, or less at its end | file bytes not yet sent |
//! | last | SHA-256 of the file | 0 |
//!
//! Invariants:
//! - The file contains the state as of one log entry, regardless of concurrent writes.
//! - Messages are encoded on a worker thread, one small batch at a time and only as the client
//!   reads them. A slow client pins only its view and one batch.
//! - A snapshot whose client stops reading is aborted after [`STALL_MAX`] if another snapshot is
//!   waiting for a permit, and after [`IDLE_MAX`] otherwise.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use aws_lc_rs::digest::{self, SHA256};
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::SnapshotResponse;
use quoin_log as log;
use quoin_metrics::Metrics;
use quoin_runtime::{NodeHandle, VolumeFlusher};
use quoin_store::{DbExport, ExportError, View};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tonic::Status;

/// The maximum number of concurrent snapshot transfers in this process. Each one pins a view.
const SNAPSHOTS_MAX: usize = 16;
/// How long a snapshot request waits for a permit.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a client may stop reading while another snapshot waits for a permit. This is shorter
/// than `WAIT_MAX`, so the waiter gets the permit before it times out.
const STALL_MAX: Duration = Duration::from_secs(20);
/// How long a client may stop reading even if no other snapshot is waiting. Its view prevents
/// compacted data from being freed.
const IDLE_MAX: Duration = Duration::from_mins(2);
/// How often each transfer is checked for a stalled client.
const STALL_POLL: Duration = Duration::from_secs(1);
/// The number of file bytes per message, as in etcd.
const BLOB_BYTES: usize = 32 * 1024;
/// The number of messages encoded in one call to a worker thread.
const MESSAGES_PER_BATCH: usize = 16;

static TRANSFERS: TransferLimiter = TransferLimiter::new(SNAPSHOTS_MAX);

/// Limits the number of concurrent snapshot transfers.
struct TransferLimiter {
    free: Semaphore,
    /// The number of requests waiting for a permit.
    waiting: AtomicUsize,
}

/// The response stream of one snapshot transfer.
pub(crate) type SnapshotMessages =
    Pin<Box<dyn Stream<Item = Result<SnapshotResponse, Status>> + Send>>;

/// Starts streaming a snapshot of the latest view, if `authorize` accepts that view.
///
/// `flusher` flushes the WAL's volume in steps, because a local client may be saving to it.
pub(super) async fn send(
    member: &NodeHandle,
    flusher: Option<VolumeFlusher>,
    authorize: impl FnOnce(&View) -> Result<(), Error>,
) -> Result<SnapshotMessages, Status> {
    let view = || {
        let view = View::clone(&member.view());
        authorize(&view).map(|()| view)
    };
    let metrics = Arc::clone(&member.metrics);
    let messages = send_within(&TRANSFERS, view, metrics).await?;

    let Some(mut flusher) = flusher else { return Ok(Box::pin(messages)) };
    Ok(Box::pin(messages.inspect(move |_| flusher.sent(BLOB_BYTES))))
}

/// Waits for a permit of `limiter`, then streams the view as an etcd database, followed by its
/// SHA-256. A watchdog task aborts the transfer if the client stops reading.
async fn send_within(
    limiter: &'static TransferLimiter,
    view: impl FnOnce() -> Result<View, Error>,
    metrics: Arc<Metrics>,
) -> Result<SnapshotMessages, Status> {
    let timer = TransferTimer { metrics, started: Instant::now() };
    let permit = limiter.acquire().await?;

    // Take the view after the permit, so that a waiting request does not pin one.
    let view = view()?;
    let conf = view.conf();
    let export = off_thread(move || DbExport::with_v2(view, &conf)).await?.map_err(status)?;
    log::info!("sending database snapshot to client",
        "total-bytes" => export.file_bytes(),
        "storage-version" => export.storage_version().to_owned());

    let encoder = Box::new((SnapshotEncoder::new(export, timer), permit));
    let slot = Arc::new(Mutex::new(TransferSlot { encoder: Some(encoder), taken: Instant::now() }));
    tokio::spawn(abort_if_stalled(limiter, Arc::downgrade(&slot)));
    let batches = stream::unfold(Some(slot), next_batch);
    Ok(Box::pin(batches.map(stream::iter).flatten()))
}

impl TransferLimiter {
    const fn new(permits: usize) -> Self {
        Self { free: Semaphore::const_new(permits), waiting: AtomicUsize::new(0) }
    }

    /// Waits up to `WAIT_MAX` for a permit. While a request waits, stalled transfers are aborted
    /// sooner.
    async fn acquire(&'static self) -> Result<SemaphorePermit<'static>, Error> {
        if let Ok(permit) = self.free.try_acquire() {
            return Ok(permit);
        }

        let guard = WaiterGuard::begin(&self.waiting);
        let permit = tokio::time::timeout(WAIT_MAX, self.free.acquire()).await;
        drop(guard);
        permit.map_err(|_| Error::TooManyRequests)?.map_err(|_| Error::Stopped)
    }
}

/// A guard that counts one waiting request until it is dropped.
struct WaiterGuard<'a>(&'a AtomicUsize);

impl<'a> WaiterGuard<'a> {
    fn begin(waiting: &'a AtomicUsize) -> Self {
        waiting.fetch_add(1, Ordering::Relaxed);
        Self(waiting)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

type SnapshotBatch = Vec<Result<SnapshotResponse, Status>>;
type ActiveTransfer = Box<(SnapshotEncoder, SemaphorePermit<'static>)>;

/// The state of a transfer, shared between its stream and its watchdog task. The connection does
/// not poll the stream while the client is stalled, so the watchdog must be able to free the state.
struct TransferSlot {
    /// `None` while a worker thread encodes a batch, and after the transfer is aborted.
    encoder: Option<ActiveTransfer>,
    /// When the client last received a batch.
    taken: Instant,
}

/// The watchdog task that aborts a transfer whose client has stalled. Exits when the stream is
/// dropped.
async fn abort_if_stalled(limiter: &'static TransferLimiter, slot: Weak<Mutex<TransferSlot>>) {
    loop {
        tokio::time::sleep(STALL_POLL).await;
        let Some(slot) = slot.upgrade() else { return };

        let has_waiters = limiter.waiting.load(Ordering::Relaxed) > 0;
        let mut slot = slot.lock();
        let stalled_max = if has_waiters { STALL_MAX } else { IDLE_MAX };
        if slot.taken.elapsed() >= stalled_max && slot.encoder.take().is_some() {
            log::warn!("aborted a database snapshot because the client stopped reading");
            return;
        }
    }
}

type TransferState = Option<Arc<Mutex<TransferSlot>>>;

/// Encodes the next batch on a worker thread, as a step of `stream::unfold`. The returned state is
/// `None` after an error, which closes the stream.
async fn next_batch(state: TransferState) -> Option<(SnapshotBatch, TransferState)> {
    let slot = state?;
    // Take the state while encoding, so that the watchdog cannot abort a transfer that is making
    // progress. If the state is already gone, the watchdog has aborted the transfer.
    let Some(mut transfer) = slot.lock().encoder.take() else {
        let text = "etcdserver: snapshot aborted because the client stopped reading";
        return Some((vec![Err(Status::resource_exhausted(text))], None));
    };

    let encoded = off_thread(move || {
        let batch = transfer.0.batch();
        (transfer, batch)
    });
    match encoded.await {
        Ok((transfer, Ok(batch))) if batch.is_empty() => {
            log::info!("successfully sent database snapshot to client",
                "total-bytes" => transfer.0.sent);
            None
        }
        Ok((transfer, Ok(batch))) => {
            *slot.lock() = TransferSlot { encoder: Some(transfer), taken: Instant::now() };
            Some((batch.into_iter().map(Ok).collect(), Some(slot)))
        }
        Ok((_, Err(status))) | Err(status) => {
            let error = status.message().to_owned();
            log::warn!("failed to send a database snapshot", "error" => error);
            Some((vec![Err(status)], None))
        }
    }
}

/// Runs blocking work on a worker thread.
async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    spawn_blocking(work).await.map_err(|_| Status::from(Error::Stopped))
}

fn status(error: ExportError) -> Status {
    match error {
        ExportError::Read(error) => error.into(),
        ExportError::Write(_) => Status::internal(error.to_string()),
    }
}

/// The encoder state of a snapshot transfer.
struct SnapshotEncoder {
    export: DbExport,
    /// Exported bytes that have not been put into a message yet.
    waiting: BytesMut,
    sent: u64,
    storage_version: String,
    hash: digest::Context,
    is_finished: bool,
    _timer: TransferTimer,
}

/// Records the duration of a snapshot transfer on drop, so that canceled transfers count too.
struct TransferTimer {
    metrics: Arc<Metrics>,
    started: Instant,
}

impl Drop for TransferTimer {
    fn drop(&mut self) {
        self.metrics.disk.backup.observe(self.started.elapsed());
    }
}

impl SnapshotEncoder {
    fn new(export: DbExport, timer: TransferTimer) -> Self {
        let storage_version = export.storage_version().to_owned();
        let waiting = BytesMut::new();
        let hash = digest::Context::new(&SHA256);
        let is_finished = false;
        Self { export, waiting, sent: 0, storage_version, hash, is_finished, _timer: timer }
    }

    /// Encodes the next batch of messages. Returns an empty batch once the checksum has been sent.
    fn batch(&mut self) -> Result<Vec<SnapshotResponse>, Status> {
        let mut batch = Vec::with_capacity(MESSAGES_PER_BATCH);
        while batch.len() < MESSAGES_PER_BATCH && !self.is_finished {
            batch.push(self.message()?);
        }
        Ok(batch)
    }

    /// Returns the next piece of the database file or, after its end, the file's SHA-256.
    fn message(&mut self) -> Result<SnapshotResponse, Status> {
        while self.waiting.len() < BLOB_BYTES {
            match self.export.next() {
                Some(chunk) => self.waiting.extend_from_slice(&chunk.map_err(status)?),
                None => break,
            }
        }

        let blob = self.waiting.split_to(self.waiting.len().min(BLOB_BYTES)).freeze();
        if blob.is_empty() {
            self.is_finished = true;
            let hash = self.hash.clone().finish();
            return Ok(self.response(0, Bytes::copy_from_slice(hash.as_ref())));
        }

        self.hash.update(&blob);
        self.sent += blob.len() as u64;
        let remaining = self.export.file_bytes().saturating_sub(self.sent);
        Ok(self.response(remaining, blob))
    }

    fn response(&self, remaining_bytes: u64, blob: Bytes) -> SnapshotResponse {
        SnapshotResponse {
            header: None,
            remaining_bytes,
            blob,
            version: self.storage_version.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
    use quoin_api::membershippb::ClusterVersionSetRequest;
    use quoin_store::{EntryData, Store};

    use super::*;

    fn metrics() -> Arc<Metrics> {
        Arc::new(Metrics::new(false))
    }

    fn view() -> View {
        let mut store = Store::new();
        let ver = "3.7.0".to_owned();
        let cluster_version_set = Some(ClusterVersionSetRequest { ver });
        let mut requests = vec![InternalRaftRequest { cluster_version_set, ..Default::default() }];
        for n in 0..40_u8 {
            let (key, value) = (Bytes::from(vec![n]), Bytes::from(vec![n; 30_000]));
            let put = Some(PutRequest { key, value, ..PutRequest::default() });
            requests.push(InternalRaftRequest { put, ..Default::default() });
        }
        for (index, request) in (1..).zip(requests) {
            let entry = Bytes::from(request.encode_to_vec());
            store.apply(index, 1, EntryData::Normal(&entry)).expect("the request is valid");
        }
        store.view()
    }

    #[tokio::test]
    async fn messages_contain_the_file_and_its_checksum() {
        let view = view();
        let export = DbExport::new(view.clone(), &view.conf()).unwrap();
        let expected = export.map(Result::unwrap).collect::<Vec<_>>().concat();
        let messages: Vec<_> = send_within(&TRANSFERS, || Ok(view), metrics())
            .await
            .unwrap()
            .map(Result::unwrap)
            .collect()
            .await;
        let (last, pieces) = messages.split_last().unwrap();
        let mut file = Vec::new();
        for piece in pieces {
            assert!(piece.blob.len() <= BLOB_BYTES);
            file.extend_from_slice(&piece.blob);
            assert_eq!(piece.remaining_bytes, (expected.len() - file.len()) as u64);
            assert_eq!(piece.version, "3.7.0");
        }
        assert!(pieces.len() > 2 * MESSAGES_PER_BATCH);
        assert_eq!(file, expected);
        assert_eq!(last.blob, digest::digest(&SHA256, &file).as_ref());
        assert_eq!(last.remaining_bytes, 0);
    }

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(future)
    }

    /// Stalled clients must not hold all permits, because that would block every backup until they
    /// disconnect.
    #[test]
    fn stalled_snapshot_yields_its_permit_to_a_waiter() {
        static LIMITER: TransferLimiter = TransferLimiter::new(2);
        block_on(async {
            let mut slow = send_within(&LIMITER, || Ok(view()), metrics()).await.unwrap();
            let mut stalled = send_within(&LIMITER, || Ok(view()), metrics()).await.unwrap();
            assert!(slow.next().await.unwrap().is_ok() && stalled.next().await.unwrap().is_ok());
            let reading = async {
                // Reading an occasional batch is enough to keep the permit.
                let mut messages = 1;
                while let Some(message) = slow.next().await {
                    messages += usize::from(message.is_ok());
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                messages
            };
            let waiting = async {
                let taken = send_within(&LIMITER, || Ok(view()), metrics()).await.unwrap();
                assert_eq!(LIMITER.waiting.load(Ordering::Relaxed), 0);
                taken.filter(|message| std::future::ready(message.is_ok())).count().await
            };
            let (read, taken) = tokio::join!(reading, waiting);
            assert_eq!(read, taken, "both snapshots are complete");
            let rest: Vec<_> = stalled.collect().await;
            let (end, before) = rest.split_last().unwrap();
            assert!(before.iter().all(Result::is_ok) && before.len() < MESSAGES_PER_BATCH);
            assert_eq!(end.as_ref().unwrap_err().code(), tonic::Code::ResourceExhausted);
        });
    }

    /// A view prevents compacted data from being freed, so a stalled transfer must time out even if
    /// no other snapshot is waiting.
    #[test]
    fn idle_snapshot_is_aborted() {
        static LIMITER: TransferLimiter = TransferLimiter::new(2);
        block_on(async {
            let _stalled = send_within(&LIMITER, || Ok(view()), metrics()).await.unwrap();
            tokio::time::sleep(IDLE_MAX - 2 * STALL_POLL).await;
            assert_eq!(LIMITER.free.available_permits(), 1);
            tokio::time::sleep(4 * STALL_POLL).await;
            assert_eq!(LIMITER.free.available_permits(), 2);
        });
    }

    /// Dropping a stream must release its permit, even if the stream was never polled.
    #[test]
    fn dropped_snapshot_releases_its_permit() {
        static LIMITER: TransferLimiter = TransferLimiter::new(2);
        block_on(async {
            let first = send_within(&LIMITER, || Ok(view()), metrics()).await.unwrap();
            let second = send_within(&LIMITER, || Ok(view()), metrics()).await.unwrap();
            drop((first, second));
            assert_eq!(LIMITER.free.available_permits(), 2);
        });
    }
}

//! Sends a snapshot to a lagging member, in the best form that the member accepts.
//!
//! The form is negotiated for each transfer, because a member can be upgraded or downgraded at any
//! time. A quoin gets a state transfer (`store::transfer`), and any other member a database.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_critical_task::spawn_thread;
use quoin_log as log;
use quoin_metrics::Direction;
use quoin_node::{SnapshotToSend, wire};
use quoin_peer::{SnapshotForm, SnapshotOffer, Transport};
use quoin_raft::{Message, NodeId};
use quoin_runtime::{Input, NodeHandle};
use quoin_store::{Checkpoint, ExportError, TRANSFER_BATCH_BYTES, TransferOffer, TransferOrigin};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::snapshot::send_rate::SendRate;

/// Capacity of the channel to the network, in chunks.
const QUEUED_CHUNKS: usize = 16;
/// Delay before retrying a snapshot status report when the input queue is full.
const REPORT_RETRY_DELAY: Duration = Duration::from_millis(10);
/// A transfer is renewed if the records that were written while it ran exceed this fraction of the
/// retained bytes. The rest is for entries that are larger than their records, and for the writes
/// during the installation.
const RENEWAL_DIVISOR: u64 = 3;

/// Sends one snapshot.
pub(crate) struct SnapshotSender {
    pub(crate) member: Arc<NodeHandle>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) runtime: Handle,
    pub(crate) rate: SendRate,
    /// Distinguishes this run of the member from all others that could send in the same term.
    pub(crate) run_id: u64,
}

impl SnapshotSender {
    /// Starts sending `snapshot` in the background. The outcome is always reported to Raft.
    pub(crate) fn start(self, snapshot: SnapshotToSend) {
        let member = Arc::clone(&self.member);
        let runtime = self.runtime.clone();
        let to = snapshot.to.0;
        member.metrics.peers.snapshot_started(to, Direction::Sent);

        self.runtime.clone().spawn(async move {
            let offer = match self.transport.snapshot_offer(to).await {
                SnapshotOffer::Transfer(bytes) => TransferOffer::decode(&bytes),
                SnapshotOffer::DatabaseOnly => None,
                SnapshotOffer::Unavailable => return report_snapshot(&runtime, member, to, false),
                SnapshotOffer::Unreachable => {
                    // Best effort: the next attempt reports it again.
                    member.input(Input::Undialable(snapshot.to)).ok();
                    return report_snapshot(&runtime, member, to, false);
                }
            };

            // Shutdown would wait for a thread of the blocking pool.
            let spawned = spawn_thread("snapshot-send", move || {
                let renewal_bytes = snapshot.retained_bytes as u64 / RENEWAL_DIVISOR;
                let (message, checkpoint) = snapshot.encode();
                match offer {
                    Some(offer) => self.send_transfer(message, &checkpoint, offer, renewal_bytes),
                    None => self.send_database(message, &checkpoint),
                }
            });
            if let Err(error) = spawned {
                log_failure(&error);
                report_snapshot(&runtime, member, to, false);
            }
        });
    }

    /// Streams `checkpoint` as an etcd database, for a peer that accepts no state transfer. Blocks.
    fn send_database(self, message: Message, checkpoint: &Checkpoint) {
        // Prepare the export before starting the upload, because the receiver times out on an idle
        // connection.
        let mut export = match checkpoint.export() {
            Ok(export) => export,
            Err(error) => {
                log_failure(&error);
                return report_snapshot(
                    &self.runtime,
                    Arc::clone(&self.member),
                    message.to.0,
                    false,
                );
            }
        };

        let member = Arc::clone(&self.member);
        let started = Instant::now();
        let mut upload = self.upload(message, SnapshotForm::Database);
        for chunk in &mut export {
            if !upload.send(chunk) {
                return;
            }
        }
        // This is `etcd_disk_backend_snapshot_duration_seconds`.
        member.metrics.disk.backup.observe(started.elapsed());
    }

    /// Streams `checkpoint` in quoin's resumable format. Blocks.
    ///
    /// `offer` describes the records that the peer has from an interrupted attempt. The stream
    /// stops early if `renewal_bytes` are written meanwhile, so that the peer can catch up later.
    fn send_transfer(
        self,
        message: Message,
        checkpoint: &Checkpoint,
        offer: TransferOffer,
        renewal_bytes: u64,
    ) {
        let origin = TransferOrigin { process: self.run_id, term: message.term.0 };
        let mut stream = checkpoint.transfer(origin, offer, TRANSFER_BATCH_BYTES);

        let member = Arc::clone(&self.member);
        let started = Instant::now();
        let peer = format!("{:x}", message.to.0);
        log::info!("sending the snapshot as a state transfer", "remote-peer-id" => peer.clone(),
            "resumed-after-revision" => stream.resumed_after().map_or(0, |after| after.main));

        let mut upload = self.upload(message, SnapshotForm::Transfer);
        while let Some(frame) = stream.next() {
            if !upload.send(frame) {
                return;
            }
            if stream.needs_renewal(|| member.view(), renewal_bytes) {
                // The receiver keeps the records and reports a failure. Raft then requests a
                // snapshot of the current state, which resumes this one.
                log::info!("restarting a state transfer to add the newer writes",
                    "remote-peer-id" => peer);
                return;
            }
        }

        member.metrics.disk.backup.observe(started.elapsed());
    }

    /// Starts the upload. From here on, the transport reports the outcome.
    fn upload(self, message: Message, form: SnapshotForm) -> SnapshotUpload {
        let (chunks, receiver) = mpsc::channel(QUEUED_CHUNKS);
        let to = message.to.0;
        let source = Box::pin(ReceiverStream::new(receiver));
        self.transport.send_snapshot(to, wire::encode(message), form, source);
        SnapshotUpload { chunks, rate: self.rate }
    }
}

/// The body of an upload. Dropping it completes the body.
struct SnapshotUpload {
    chunks: mpsc::Sender<io::Result<Bytes>>,
    rate: SendRate,
}

impl SnapshotUpload {
    /// Sends a chunk at the configured rate, or aborts the upload with an error. Returns whether
    /// the upload continues.
    fn send(&mut self, chunk: Result<Bytes, ExportError>) -> bool {
        let mut chunk = match chunk {
            Ok(chunk) => chunk,
            Err(error) => {
                log_failure(&error);
                self.chunks.blocking_send(Err(io::Error::other(error))).ok();
                return false;
            }
        };

        while !chunk.is_empty() {
            if self.chunks.blocking_send(Ok(self.rate.take(&mut chunk))).is_err() {
                return false;
            }
        }
        true
    }
}

fn log_failure(error: &dyn std::error::Error) {
    log::warn!("failed to encode a snapshot", "error" => error.to_string());
}

/// Reports the result of a snapshot transfer to Raft.
pub(crate) fn report_snapshot(runtime: &Handle, member: Arc<NodeHandle>, peer: u64, ok: bool) {
    member.metrics.peers.snapshot_finished(peer, Direction::Sent, ok);
    // Retry until the report is queued: Raft pauses replication to the peer until it arrives.
    runtime.spawn(async move {
        while let Err(Error::TooManyRequests) = member.input(Input::SnapshotSent(NodeId(peer), ok))
        {
            tokio::time::sleep(REPORT_RETRY_DELAY).await;
        }
    });
}

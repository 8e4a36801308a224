//! The streams and pipeline to one peer, and the choice between them.
//!
//! | message | route |
//! |---|---|
//! | MsgApp | msgapp stream, else message stream, else POST |
//! | MsgSnap | POST (with a database: [`Routes::send_snapshot`]) |
//! | quoin's extensions | like others, but dropped unless the peer has announced them |
//! | others | message stream, else POST |

use std::sync::Arc;

use parking_lot::Mutex;
use quoin_api::history::HistoryId;
use quoin_api::peer_extensions;
use quoin_api::raftpb::Message;
use quoin_api::rpc::is_append;
use quoin_log::record;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::codec::{self, StreamKind};
use super::lease::LeaseForwarder;
use super::link::PeerLink;
use super::pipeline::Pipeline;
use super::queue::OfferResult;
use super::snapshot::{self, SnapshotForm, SnapshotSource};
use super::writer::{StreamBody, StreamSlot};
use super::{limits, probe, reader};

/// The stream types that each member opens to each peer.
const STREAMS: [StreamKind; 2] = [StreamKind::Append, StreamKind::Message];

/// The streams, pipeline and background tasks for one peer.
pub(super) struct Routes {
    pub(super) link: Arc<PeerLink>,
    append: Arc<StreamSlot>,
    message: Arc<StreamSlot>,
    pipeline: Pipeline,
    pub(super) lease_forwarder: LeaseForwarder,
    snapshots: Arc<Semaphore>,
    tasks: Mutex<JoinSet<()>>,
}

impl Routes {
    /// Spawns the peer's stream readers, pipeline workers and prober.
    pub(super) fn start(link: PeerLink) -> Self {
        let link = Arc::new(link);
        link.log_peer(record!(Info, "starting remote peer"));

        let mut tasks = JoinSet::new();
        let pipeline = Pipeline::start(&link, &mut tasks);
        link.log(record!(Info, "started HTTP pipelining with remote peer"));

        let append = Arc::new(StreamSlot::new(StreamKind::Append, Arc::clone(&link)));
        let message = Arc::new(StreamSlot::new(StreamKind::Message, Arc::clone(&link)));
        for _ in STREAMS {
            link.log(record!(Info, "started stream writer with remote peer"));
        }

        // Abort the process if one of these tasks panics. Otherwise the peer would just appear
        // silent forever.
        let runtime = &link.shared.runtime;
        for kind in STREAMS {
            let started = record!(Info, "started stream reader with remote peer");
            link.log(started.with("stream-reader-type", kind.name()));
            let reader = reader::run(Arc::clone(&link), kind);
            tasks.spawn_on(quoin_critical_task::guarded(reader), runtime);
        }
        let prober = probe::run(Arc::clone(&link));
        tasks.spawn_on(quoin_critical_task::guarded(prober), runtime);

        link.log_peer(record!(Info, "started remote peer"));
        Self {
            link,
            append,
            message,
            pipeline,
            lease_forwarder: LeaseForwarder::new(),
            snapshots: Arc::new(Semaphore::new(limits::SNAPSHOTS_SENT)),
            tasks: Mutex::new(tasks),
        }
    }

    /// Queues a message. If the queue is full, drops the message and reports the peer unreachable.
    pub(super) fn send(&self, message: Message) {
        if peer_extensions::name(message.r#type).is_some() && !self.link.has_extensions() {
            return;
        }

        let kind = codec::type_name(&message);
        let was_snapshot = codec::is_snapshot(&message);
        if let Err(path) = self.offer(message) {
            self.link.report_send_failure(was_snapshot);
            self.link.dropped_outgoing(kind, path);
        }
    }

    /// Queues a message on the first available route. The error names the queue that was full.
    fn offer(&self, mut message: Message) -> Result<(), &'static str> {
        // Never send a snapshot on a stream, where it would block all later messages.
        let streams: &[(&Arc<StreamSlot>, &'static str)] = if codec::is_snapshot(&message) {
            &[]
        } else if is_append(&message) {
            // The peer opens its two streams separately, so only one may be attached so far.
            &[(&self.append, "streamMsgAppV2"), (&self.message, "streamMsg")]
        } else {
            &[(&self.message, "streamMsg")]
        };

        for (slot, name) in streams {
            message = match slot.offer(message) {
                OfferResult::Queued => return Ok(()),
                // Do not fall back to another route: an append that overtook the queued ones would
                // be rejected.
                OfferResult::Full => return Err(name),
                OfferResult::NotAttached(message) => message,
            };
        }

        if self.pipeline.offer(message) { Ok(()) } else { Err("pipeline") }
    }

    /// Spawns a task that sends a snapshot. Reports a failure if another snapshot is in flight to
    /// this peer.
    pub(super) fn send_snapshot(
        &self,
        header: Message,
        form: SnapshotForm,
        database: SnapshotSource,
    ) {
        let Ok(permit) = Arc::clone(&self.snapshots).try_acquire_owned() else {
            self.link.log(record!(Warn, "refused to send a snapshot while another is being sent"));
            self.link.report_send_failure(true);
            return;
        };

        let link = Arc::clone(&self.link);
        let upload = async move {
            snapshot::send(link, header, form, database).await;
            drop(permit);
        };

        let mut tasks = self.tasks.lock();
        // Reap finished uploads, which otherwise stay in the `JoinSet`.
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(upload, &self.link.shared.runtime);
    }

    /// Attaches a stream that the peer requested, and returns the response body.
    pub(super) fn attach(&self, kind: StreamKind, history: HistoryId) -> StreamBody {
        self.link.attached.notify_waiters();
        match kind {
            StreamKind::Append => self.append.attach(history),
            StreamKind::Message => self.message.attach(history),
        }
    }

    /// Returns whether messages can currently reach the peer.
    pub(super) fn is_open(&self) -> bool {
        // A peer that this member cannot dial may still have attached its own stream.
        self.message.is_attached() || self.link.active_since().is_some()
    }

    /// Closes the streams and aborts all tasks.
    pub(super) fn stop(&self) {
        self.link.log_peer(record!(Info, "stopping remote peer"));

        // Close the streams first, so that no message is queued for an aborted task.
        self.append.close();
        self.message.close();
        self.tasks.lock().abort_all();

        self.link.log(record!(Info, "stopped HTTP pipelining with remote peer"));
        for kind in STREAMS {
            let stopped = record!(Info, "stopped stream reader with remote peer");
            self.link.log(stopped.with("stream-reader-type", kind.name()));
        }
        self.link.log_peer(record!(Info, "stopped remote peer"));
    }
}

/// A sender that is not in the local membership yet, such as a leader that a newly joined member
/// has not seen in its log. Messages to it use the pipeline only.
pub(super) struct Remote {
    pub(super) link: Arc<PeerLink>,
    pipeline: Pipeline,
    _tasks: JoinSet<()>,
}

impl Remote {
    pub(super) fn start(link: PeerLink) -> Self {
        let link = Arc::new(link);
        let mut tasks = JoinSet::new();
        let pipeline = Pipeline::start(&link, &mut tasks);
        Self { link, pipeline, _tasks: tasks }
    }

    /// Queues a message, or drops it if the queue is full.
    pub(super) fn send(&self, message: Message) {
        let kind = codec::type_name(&message);
        if !self.pipeline.offer(message) {
            self.link.dropped_outgoing(kind, "pipeline");
        }
    }
}

//! Watches that resume across lost connections.
//!
//! All watches of one [`Watcher`] share a gRPC stream. A background task reads the stream,
//! dispatches the responses to the watches, and reopens the stream when it breaks.
//!
//! Invariants:
//! - After a reconnect, a watch resumes after the last revision that it saw, so no event is missed
//!   or repeated. It fails if the member has another history, unless that has compacted the
//!   revision: the watch then reports the compaction, as `--mark-compacted` intends.
//! - A watch buffers at most `UPDATE_QUEUE_CAPACITY` updates. When its buffer is full, the task
//!   stops reading the stream, so an unread watch stalls the other watches of its `Watcher`.
//! - A watch terminates exactly once, with an update that carries the error.
//!
//! See `table` for the protocol state machine.

mod table;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt as _;
use parking_lot::Mutex;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_api::history::HistoryId;
use quoin_api::metadata::{COMPACT_REVISION, HISTORY};
use quoin_api::rpc::Rpc;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tonic::metadata::MetadataMap;

use crate::connection::EndpointConnection;
use crate::stream::{InboundResponses, REQUEST_QUEUE_CAPACITY, StreamFailure};
use crate::{Client, Error};

use table::{PendingUpdate, WatchTable};

pub use table::WatchUpdate;

const WATCH: &str = Rpc::Watch.path();
/// The capacity of each watch's update channel.
const UPDATE_QUEUE_CAPACITY: usize = 16;
/// The capacity of the channel from the handles to the watcher task.
const COMMAND_QUEUE_CAPACITY: usize = 16;
/// The delay before reopening a broken stream.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// A set of watches that share one gRPC stream.
#[derive(Clone, Debug)]
pub struct Watcher {
    shared: Arc<WatcherTask>,
}

/// The handle to the watcher task. The task is aborted once the watcher and all of its watches are
/// dropped.
#[derive(Debug)]
struct WatcherTask {
    commands: mpsc::Sender<WatcherCommand>,
    next_key: AtomicU64,
    task: JoinHandle<()>,
}

impl Drop for WatcherTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A request to the watcher task.
#[derive(Debug)]
enum WatcherCommand {
    Create(u64, pb::WatchCreateRequest, mpsc::Sender<WatchUpdate>),
    Cancel(u64),
    Progress,
}

impl Client {
    /// Creates a watcher, which opens its stream on the first watch. Its watches are canceled if
    /// the connected server loses its leader.
    pub fn watcher(&self) -> Watcher {
        self.watcher_in(HistoryId::UNKNOWN)
    }

    /// Like [`Self::watcher`], for revisions that were read in `history`. The watches fail with
    /// [`Error::is_history_changed`] if the cluster has another.
    pub fn watcher_in(&self, history: HistoryId) -> Watcher {
        let (commands, waiting) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
        let limit = self.options.recv_limit();
        let task = Task {
            client: self.clone(),
            commands: waiting,
            table: WatchTable::new(limit),
            expected: history,
            history: Arc::default(),
        };
        let task = tokio::spawn(task.run());
        Watcher { shared: Arc::new(WatcherTask { commands, next_key: AtomicU64::new(0), task }) }
    }
}

impl Watcher {
    /// Starts a watch. Dropping the returned handle cancels it.
    pub async fn watch(&self, request: pb::WatchCreateRequest) -> Watch {
        let key = self.shared.next_key.fetch_add(1, Ordering::Relaxed);
        let (sender, updates) = mpsc::channel(UPDATE_QUEUE_CAPACITY);
        // If the task has exited, the failed send drops `sender`, which closes the watch.
        self.shared.commands.send(WatcherCommand::Create(key, request, sender)).await.ok();
        Watch { key, updates, shared: Arc::clone(&self.shared) }
    }

    /// Requests a progress notification for all watches. Does nothing if there are no watches.
    pub async fn request_progress(&self) {
        self.shared.commands.send(WatcherCommand::Progress).await.ok();
    }
}

/// A handle that receives the updates of one watch.
#[derive(Debug)]
pub struct Watch {
    key: u64,
    updates: mpsc::Receiver<WatchUpdate>,
    shared: Arc<WatcherTask>,
}

impl Watch {
    /// Waits for the next update. Returns `None` after the update that terminated the watch.
    pub async fn next(&mut self) -> Option<WatchUpdate> {
        self.updates.recv().await
    }

    pub(crate) fn poll_update(&mut self, cx: &mut Context<'_>) -> Poll<Option<WatchUpdate>> {
        self.updates.poll_recv(cx)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // If the channel is full, the task cancels the watch when its next delivery fails.
        self.shared.commands.try_send(WatcherCommand::Cancel(self.key)).ok();
    }
}

struct Task {
    client: Client,
    commands: mpsc::Receiver<WatcherCommand>,
    table: WatchTable,
    /// The history that the caller requires.
    expected: HistoryId,
    /// The history that the revisions in `table` belong to.
    history: Arc<Mutex<StreamHistory>>,
}

/// The history according to the response metadata of the streams.
#[derive(Clone, Copy, Debug, Default)]
struct StreamHistory {
    id: HistoryId,
    /// The compaction revision of the other history that a stream has had, or else 0.
    other_compacted: i64,
}

/// The reason that the task stopped serving a stream.
enum WatchStreamExit {
    /// No watches remain.
    Idle,
    Broken(StreamFailure),
}

impl Task {
    /// Serves the watches, reconnecting as needed. Returns once all handles are dropped, which
    /// closes `commands`.
    async fn run(mut self) {
        loop {
            while self.table.is_empty() {
                let history = StreamHistory { id: self.expected, other_compacted: 0 };
                self.history = Arc::new(Mutex::new(history));
                match self.commands.recv().await {
                    Some(command) => self.handle_command(command),
                    None => return,
                }
            }

            let Some(connection) = self.connection().await else {
                return;
            };
            match self.serve(connection).await {
                None => return,
                Some(WatchStreamExit::Idle) => {}
                Some(WatchStreamExit::Broken(StreamFailure::Transient)) => {
                    sleep(RECONNECT_DELAY).await
                }
                Some(WatchStreamExit::Broken(StreamFailure::Permanent(Error::Server(
                    EtcdError::NoLeader,
                )))) if self.client.waits_for_leader => sleep(RECONNECT_DELAY).await,
                Some(WatchStreamExit::Broken(StreamFailure::Permanent(error))) => {
                    let history = *self.history.lock();
                    let last = self.table.cancel_all(&error, history.other_compacted);
                    self.deliver(last).await;
                }
            }
        }
    }

    fn handle_command(&mut self, command: WatcherCommand) {
        match command {
            WatcherCommand::Create(key, mut request, updates) => {
                self.client.namespace.add_prefix(&mut request.key, &mut request.range_end);
                self.table.add(key, request, updates);
            }
            WatcherCommand::Cancel(key) => self.table.remove(key),
            WatcherCommand::Progress => self.table.request_progress(),
        }
    }

    async fn connection(&mut self) -> Option<EndpointConnection> {
        let pool = Arc::clone(&self.client.pool);
        loop {
            tokio::select! {
                connection = pool.next() => return Some(connection),
                command = self.commands.recv() => self.handle_command(command?),
            }
        }
    }

    /// Serves the watches on one stream until it breaks or becomes idle. Returns `None` if all
    /// handles were dropped.
    async fn serve(&mut self, connection: EndpointConnection) -> Option<WatchStreamExit> {
        let (requests, waiting) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let history = Arc::clone(&self.history);
        let check = move |metadata: &MetadataMap| check_history(&history, metadata);
        let mut inbound: InboundResponses<pb::WatchResponse> =
            self.client.open(connection, WATCH, waiting, true, check);
        self.table.reset_for_new_stream();

        while !self.table.is_empty() {
            while let Some(request) = self.table.next_request() {
                if requests.send(request).await.is_err() {
                    return Some(WatchStreamExit::Broken(StreamFailure::Transient));
                }
            }

            tokio::select! {
                message = inbound.next() => match message {
                    Some(Ok(response)) => {
                        let deliveries = self.table.accept(response);
                        self.deliver(deliveries).await;
                    }
                    Some(Err(status)) => {
                        return Some(WatchStreamExit::Broken(StreamFailure::new(status)));
                    }
                    None => return Some(WatchStreamExit::Broken(StreamFailure::Transient)),
                },
                command = self.commands.recv() => self.handle_command(command?),
            }
        }

        Some(WatchStreamExit::Idle)
    }

    async fn deliver(&mut self, deliveries: Vec<PendingUpdate>) {
        for PendingUpdate { key, updates, mut update } in deliveries {
            for event in &mut update.response.events {
                self.client.namespace.strip_prefix_from_event(event);
            }
            if updates.send(update).await.is_err() {
                self.table.remove(key);
            }
        }
    }
}

/// Fails if a new stream has another history than the `known` one, and otherwise records it.
fn check_history(known: &Mutex<StreamHistory>, metadata: &MetadataMap) -> Result<(), Error> {
    let field = |name| metadata.get(name).and_then(|text| text.to_str().ok()).unwrap_or_default();
    let stated: HistoryId = field(HISTORY).parse().unwrap_or_default();

    let mut known = known.lock();
    if known.id.conflicts_with(stated) {
        known.other_compacted = field(COMPACT_REVISION).parse().unwrap_or(0);
        return Err(Error::history_changed());
    }
    if stated.name.is_some() {
        known.id = stated;
    }
    Ok(())
}

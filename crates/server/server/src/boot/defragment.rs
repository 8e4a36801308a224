//! The task that erases the compacted values from a member's files, for `Defragment` requests.
//!
//! The WAL comes first: it starts a new segment, and one new entry lets a checkpoint release the
//! others. The store and `member/snap/db` then replace their files at the same time.
//!
//! Invariant: the WAL keeps every entry that a backup has yet to ship.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quoin_api::error::Error;
use quoin_api::etcdserverpb::{AlarmRequest, InternalRaftRequest};
use quoin_log as log;
use quoin_raft::Index;
use quoin_runtime::{Defragmented, Input, NodeHandle};

use super::db_follower::DbRewriter;

const ELECTION_PAUSE: Duration = Duration::from_millis(500);
const NOT_REPLACED: &str = "etcdserver: failed to replace the files that hold compacted values; \
    check the member's free space and its log";

/// Serves the `Defragment` requests. `ship_log` is the backup's flusher, if there is a backup.
pub(super) async fn run(
    member: Arc<NodeHandle>,
    db: DbRewriter,
    ship_log: Option<impl Fn(u64) -> u64 + Clone + Send + 'static>,
) {
    loop {
        let requests = member.defragmentations.next().await;
        let disk = &member.metrics.disk;
        let started = Instant::now();
        let in_flight = disk.defragmenting.enter();

        let result = defragment(&member, &db, ship_log.clone()).await;
        drop(in_flight);
        disk.defragment.observe(started.elapsed());
        match result {
            Ok(()) => log::info!("finished defragment", "took" => started.elapsed()),
            Err(error) => log::warn!("failed to defragment", "error" => error),
        }
        for request in requests {
            request.send(result).ok();
        }
    }
}

async fn defragment(
    member: &NodeHandle,
    db: &DbRewriter,
    ship_log: Option<impl Fn(u64) -> u64 + Send + 'static>,
) -> Defragmented {
    if !seal_log(member).await {
        log::warn!("the newest log segment keeps its values, because the cluster has no quorum");
    }

    let erase_store = async {
        let applied = member.peek().applied().index;
        let log_limit = match ship_log {
            Some(ship) => tokio::task::spawn_blocking(move || ship(applied)).await.unwrap_or(0),
            None => u64::MAX,
        };
        if log_limit < applied {
            log::warn!("the log keeps the values that the backup has yet to ship");
        }

        let mut erased = member.defragmentations.erased.subscribe();
        member
            .input(Input::Erase(Index(log_limit)))
            .map_err(|_| Error::TooManyRequests.message())?;
        Ok::<_, &str>(erased.changed().await.is_ok() && *erased.borrow())
    };

    let (is_store_erased, is_db_erased) = tokio::join!(erase_store, db.rewrite());
    if is_store_erased? && is_db_erased { Ok(()) } else { Err(NOT_REPLACED) }
}

/// Starts a WAL segment after the last compaction, and applies an entry in it. Returns false if the
/// cluster commits none.
async fn seal_log(member: &NodeHandle) -> bool {
    // A request for the alarms changes nothing, on any release of etcd.
    let request =
        InternalRaftRequest { alarm: Some(AlarmRequest::default()), ..Default::default() };
    let seal = async {
        member.linearize().await.is_ok()
            && member.input(Input::SealLog).is_ok()
            && member.propose(request).await.is_ok()
    };

    tokio::select! {
        is_sealed = seal => is_sealed,
        () = until_leaderless(member) => false,
    }
}

/// Waits until the member has no leader, after a pause in which an election can finish.
async fn until_leaderless(member: &NodeHandle) {
    let mut was_leaderless = false;
    while !(was_leaderless && member.leader() == 0) {
        was_leaderless = member.leader() == 0;
        tokio::time::sleep(ELECTION_PAUSE).await;
    }
}

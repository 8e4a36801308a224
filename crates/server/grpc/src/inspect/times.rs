//! `RevisionAt` and `RevisionTimes`, and the sampling of this member's revision that they rely on.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quoin_api::quoinpb::{
    RevisionAtRequest, RevisionAtResponse, RevisionTime, RevisionTimesRequest,
    RevisionTimesResponse,
};
use quoin_cluster::wall_clock::now_ms;
use quoin_runtime::NodeHandle;
use tonic::Status;

use crate::revision_times::RevisionTimeline;
use crate::{Caller, Reply, Services};

const REVISIONS_MAX: usize = 10_000;

/// Feeds a member's revisions and clock into its timeline.
///
/// The revision and the clock are read under the lock, so that samples arrive in order.
#[derive(Debug)]
pub struct RevisionSampler {
    member: Arc<NodeHandle>,
    timeline: Mutex<RevisionTimeline>,
}

impl RevisionSampler {
    /// Creates a sampler that continues `timeline`.
    pub fn new(member: Arc<NodeHandle>, timeline: RevisionTimeline) -> Self {
        Self { member, timeline: Mutex::new(timeline) }
    }

    /// Samples the current revision, and returns the locked timeline.
    pub fn observe(&self) -> MutexGuard<'_, RevisionTimeline> {
        let mut timeline = self.timeline.lock();
        timeline.observe(self.member.peek().revision(), now_ms());
        timeline
    }

    /// Establishes with a linearizable read that the member has every revision committed so far.
    /// Returns false without a quorum.
    ///
    /// The timeline thereby gets a lower bound on the commit time of all later revisions.
    pub async fn confirm(&self) -> bool {
        let started_ms = now_ms();
        let is_confirmed = self.member.is_sole_and_current()
            || (self.member.leader() != 0 && self.member.linearize().await.is_ok());
        if is_confirmed {
            let mut timeline = self.timeline.lock();
            timeline.confirm(started_ms, self.member.peek().revision(), now_ms());
        }
        is_confirmed
    }
}

/// Returns the highest revision known to be committed by a wall-clock time, or 0. That revision
/// includes every write that completed before `complete_unix_ms`.
pub(crate) async fn revision_at(
    services: &Arc<Services>,
    request: RevisionAtRequest,
    _: Caller,
) -> Reply<RevisionAtResponse> {
    let unix_ms = match request.unix_ms {
        0 => now_ms().saturating_sub(request.ago_ms),
        unix_ms => unix_ms,
    };

    let confirmed_ms = services.times.observe().confirmed_ms();
    // This member may lack revisions committed after `confirmed_ms`, so try to catch up.
    if unix_ms > confirmed_ms {
        services.times.confirm().await;
    }

    let (revision, complete_unix_ms) = services.times.observe().revision_at(unix_ms);
    let header = Some(services.member.header(services.member.peek().revision()));
    Ok(RevisionAtResponse { header, unix_ms, revision, complete_unix_ms })
}

/// Returns bounds on the wall-clock time at which each revision was committed. An unknown bound is
/// 0.
pub(crate) async fn revision_times(
    services: &Arc<Services>,
    request: RevisionTimesRequest,
    _: Caller,
) -> Reply<RevisionTimesResponse> {
    if request.revisions.len() > REVISIONS_MAX {
        return Err(Status::invalid_argument(format!("more than {REVISIONS_MAX} revisions")));
    }

    let timeline = services.times.observe();
    let marks = request.revisions.iter().map(|revision| timeline.mark_of(*revision));
    let times = marks
        .map(|mark| RevisionTime {
            earliest_unix_ms: mark.earliest_ms,
            latest_unix_ms: mark.latest_ms,
        })
        .collect();
    let header = Some(services.member.header(services.member.peek().revision()));
    Ok(RevisionTimesResponse { header, times })
}

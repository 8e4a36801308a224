//! Verifies senders of Raft messages that are not in the local membership.
//!
//! A member that was down may have missed the addition of other members, one of which may now be
//! the leader. If it ignored that leader, it would never catch up. It therefore fetches the member
//! lists of the peers that it knows, and accepts any sender that one of them lists.
//!
//! Invariants:
//! - Only one lookup runs at a time, with a pause between lookups, so a sender cannot amplify its
//!   messages into many requests.
//! - Only responses from members' addresses are trusted. A joining member knows none, so it trusts
//!   those in `--initial-cluster` and `--autopilot-peers` until it has applied its own addition.
//!
//! See `quoin_node` for how Raft messages are filtered by sender.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use parking_lot::Mutex;
use quoin_log as log;
use quoin_peer::Dialer;
use quoin_raft::NodeId;
use quoin_runtime::{Input, NodeHandle};
use quoin_store::Membership;
use tokio::runtime::Handle;

use crate::transport::peer_http::member_lists;

/// Minimum interval between lookups.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of confirmed senders. Matches the limit of the consensus thread.
const CONFIRMED_MAX: usize = 32;

/// Rate-limits lookups of unknown senders and caches the confirmed ones.
#[derive(Debug)]
pub(crate) struct UnknownSenders {
    state: Arc<Mutex<SenderLookups>>,
    /// The peer URLs that the operator configured.
    pub(crate) seed_urls: Arc<[String]>,
    dialer: Dialer,
    runtime: Handle,
}

#[derive(Debug, Default)]
struct SenderLookups {
    confirmed: BTreeSet<u64>,
    /// When the next lookup may start.
    next: NextLookup,
}

#[derive(Debug, Default)]
enum NextLookup {
    #[default]
    Now,
    InFlight,
    NotBefore(Instant),
}

impl UnknownSenders {
    pub(crate) fn new(seed_urls: Vec<String>, dialer: Dialer, runtime: Handle) -> Self {
        Self { state: Arc::default(), seed_urls: seed_urls.into(), dialer, runtime }
    }

    /// Returns whether a peer has confirmed that `sender` is a member.
    pub(crate) fn is_confirmed(&self, sender: u64) -> bool {
        self.state.lock().confirmed.contains(&sender)
    }

    /// Accepts `sender`, which has responded to a probe as a member of this cluster.
    pub(crate) fn confirm(&self, member: &NodeHandle, sender: u64) {
        confirm(&mut self.state.lock(), member, sender);
    }

    /// Starts a background lookup of `sender` in the peers' member lists, unless a lookup is
    /// running or finished recently.
    pub(crate) fn verify(&self, member: &Arc<NodeHandle>, sender: u64) {
        let mut state = self.state.lock();
        match state.next {
            NextLookup::InFlight => return,
            NextLookup::NotBefore(instant) if Instant::now() < instant => return,
            NextLookup::Now | NextLookup::NotBefore(_) => state.next = NextLookup::InFlight,
        }
        drop(state);

        let state = Arc::clone(&self.state);
        let member = Arc::clone(member);
        let seed_urls = Arc::clone(&self.seed_urls);
        let dialer = self.dialer.clone();
        self.runtime.spawn(async move {
            let is_listed = is_listed(&member, &dialer, &seed_urls, sender).await;
            let id = format!("{sender:x}");
            if is_listed {
                log::info!("accepted a sender that a peer lists as a member", "sender-id" => id);
            } else {
                log::warn!("ignored messages from a non-member sender", "sender-id" => id);
            }

            let mut state = state.lock();
            state.next = NextLookup::NotBefore(Instant::now() + LOOKUP_INTERVAL);
            if is_listed {
                confirm(&mut state, &member, sender);
            }
        });
    }
}

/// Makes Raft and the transport accept messages from `sender`, which the local membership lacks.
fn confirm(state: &mut SenderLookups, member: &NodeHandle, sender: u64) {
    // If the input queue is full, the sender's next message triggers another lookup.
    let is_accepted = member.input(Input::SenderConfirmed(NodeId(sender))).is_ok();
    if is_accepted && state.confirmed.len() < CONFIRMED_MAX {
        state.confirmed.insert(sender);
    }
}

/// Returns whether any peer lists `sender` as a member. Returns false at once for a removed one.
async fn is_listed(
    member: &NodeHandle,
    dialer: &Dialer,
    seed_urls: &[String],
    sender: u64,
) -> bool {
    let view = member.view();
    let membership: &Membership = view.membership();
    if membership.is_removed(sender) {
        return false;
    }

    let others = membership.members().filter(|other| other.id != member.id);
    let mut urls: Vec<String> = others.flat_map(|other| other.peer_urls.clone()).collect();
    // The configured URLs are trusted only until this member has applied its own addition.
    if membership.member(member.id).is_none() {
        urls.extend_from_slice(seed_urls);
    }

    let mut lists = member_lists(dialer, &urls, member.cluster_id);
    while let Some(cluster) = lists.next().await {
        if cluster.members.iter().any(|listed| listed.id == sender) {
            return true;
        }
    }
    false
}

//! Continuous consistency check: every few seconds, each member compares its state hashes with
//! those of its peers.
//!
//! Members that have applied the same entries have the same state, and so the same hash at every
//! index at which they record one. They fetch each other's hashes with `GET /quoin/states/2` on the
//! peer port. The number is the version of the hash function. etcd, and quoin releases with another
//! hash version, respond with 404 and are then skipped for a while. A response carries the member
//! and cluster IDs in its headers and has one line per recorded index, oldest first: the index and
//! the state hash after that entry, both in hex.
//!
//! A member that differs from a majority of the voters raises the CORRUPT alarm for itself, as
//! etcd's check would. If the others have a quorum without it, it is rebuilt from them, at most
//! once ([`rebuild`](crate::rebuild)), and then clears the alarm. It keeps its old files, because
//! the majority may be the side that lost data.
//!
//! If no majority can agree, the correct state is unknown: the leader raises the alarm for the
//! whole cluster, and an operator must decide. While an unreachable voter could still complete a
//! majority, the members wait for it.
//!
//! See `quoin_store` for what the hash covers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::{Method, Response, StatusCode};
use quoin_datadir::rebuild::DIVERGED;
use quoin_log as log;
use quoin_peer::{CLUSTER_ID, Dialer, SERVER_FROM, plain_text, wrong_method};
use quoin_runtime::NodeHandle;
use quoin_store::{Member as StoredMember, STATE_HASH_VERSION, StatePoint};
use tokio::time::sleep;

use crate::corruption::{has_alarm, raise_alarm};
use crate::peer_http;

/// Path prefix of the endpoint. The hash version follows it.
const PATH: &str = "/quoin/states/";

/// Number of rounds for which a peer that responded with 404 is skipped. It may have been upgraded
/// by then.
const UNSUPPORTED_SKIP_ROUNDS: u32 = 60;

/// The recent state hashes of each member, by member ID, oldest first.
type States = BTreeMap<u64, Vec<StatePoint>>;

/// The result of comparing the members' state hashes.
#[derive(Debug, PartialEq, Eq)]
enum StateComparison {
    /// No mismatch was found, or there was nothing to compare.
    Same,
    /// At this log index, the listed members differ from the majority.
    Minority(u64, Vec<u64>),
    /// At this log index, the members differ and no majority is possible.
    Split(u64),
    /// At this log index, the members differ, and voters whose hash is missing could still complete
    /// a majority.
    Undecided(u64),
}

/// Compares this member's state hashes with its peers' every `period`. Never returns.
pub async fn monitor(member: Arc<NodeHandle>, dialer: Dialer, period: Duration) {
    let mut unsupported: BTreeMap<u64, u32> = BTreeMap::new();
    let mut compared = 0;
    let mut has_logged = false;
    loop {
        sleep(period).await;
        if !member.is_intact() {
            continue;
        }
        let newest = member.state_points.recent().last().map_or(0, |point| point.index);
        if newest == compared {
            continue;
        }
        unsupported.retain(|_, rounds| {
            *rounds -= 1;
            *rounds > 0
        });
        let view = member.view();
        let others = view.membership().members();
        let others =
            others.filter(|other| other.id != member.id && !unsupported.contains_key(&other.id));
        let replies =
            join_all(others.map(|other| fetch_states(&dialer, member.cluster_id, other))).await;
        let mut states = States::new();
        for (id, reply) in replies {
            match reply {
                StatesReply::States(points) => drop(states.insert(id, points)),
                StatesReply::Unsupported => drop(unsupported.insert(id, UNSUPPORTED_SKIP_ROUNDS)),
                StatesReply::None => {}
            }
        }
        // Read the local hashes last, so that they are at least as recent as the peers' where
        // possible.
        states.insert(member.id, member.state_points.recent());
        let voters = view.membership().members().filter(|other| !other.is_learner);
        let voters = voters.map(|voter| voter.id).collect();
        match compare(&states, &voters) {
            StateComparison::Same => (compared, has_logged) = (newest, false),
            StateComparison::Undecided(entry) if !has_logged => {
                has_logged = true;
                log::warn!("members have different states; waiting for an unresponsive voter to \
                    decide the majority", "applied-index" => entry);
            }
            StateComparison::Undecided(_) => {}
            StateComparison::Minority(entry, ids) => report(&member, entry, ids).await,
            StateComparison::Split(entry) if member.is_leader() && !has_alarm(&member, 0) => {
                log::error!("members have different states, and no majority agrees",
                    "applied-index" => entry);
                raise_alarm(&member, 0).await;
            }
            StateComparison::Split(_) => {}
        }
    }
}

/// Logs the members that differ from the majority at log index `entry` and raises their alarms. If
/// this member is among them, also requests its rebuild.
async fn report(member: &NodeHandle, entry: u64, members: Vec<u64>) {
    for id in members {
        let is_known = has_alarm(member, id);
        if !is_known {
            log::error!("found a member whose state differs from the majority",
                "local-member-id" => format!("{:x}", member.id),
                "differing-member-id" => format!("{id:x}"), "applied-index" => entry);
        }
        if id == member.id {
            // Raise the alarm first: once this member restarts for the rebuild, it cannot propose.
            if !is_known {
                raise_alarm(member, id).await;
            }
            if !member.corruption.was_rebuilt() {
                member.corruption.report(
                    quoin_runtime::FindingKind::Diverged,
                    format!(
                        "the state after entry {entry} differs from that of the majority of \
                     members; {DIVERGED}"
                    ),
                );
            } else if !is_known {
                // Do not rebuild twice: the cause of the divergence persists, so rebuilds would
                // loop.
                log::error!("this member diverged again after a rebuild; compare its settings \
                    with those of the other members",
                    "local-member-id" => format!("{id:x}"));
            }
        } else if member.is_leader() && !is_known {
            raise_alarm(member, id).await;
        }
    }
}

/// Compares the members' hashes at the latest log index that the most members have recorded.
fn compare(states: &States, voters: &BTreeSet<u64>) -> StateComparison {
    let Some(index) = newest_common(states) else { return StateComparison::Same };
    let mut groups: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for (id, points) in states {
        if let Some(state) = find(points, index) {
            groups.entry(state).or_default().push(*id);
        }
    }
    if groups.len() < 2 {
        return StateComparison::Same;
    }
    let votes = |ids: &Vec<u64>| ids.iter().filter(|id| voters.contains(id)).count();
    let missing = voters.len() - groups.values().map(votes).sum::<usize>();
    let Some((majority_state, most)) =
        groups.iter().map(|(state, ids)| (*state, votes(ids))).max_by_key(|(_, votes)| *votes)
    else {
        return StateComparison::Same;
    };
    let majority = voters.len() / 2 + 1;
    if most < majority {
        let is_undecided = most + missing >= majority;
        return if is_undecided {
            StateComparison::Undecided(index)
        } else {
            StateComparison::Split(index)
        };
    }
    groups.remove(&majority_state);
    StateComparison::Minority(index, groups.into_values().flatten().collect())
}

/// Returns the log index for which the most members have a hash, preferring the latest.
fn newest_common(states: &States) -> Option<u64> {
    let mut holders: BTreeMap<u64, usize> = BTreeMap::new();
    for point in states.values().flatten() {
        *holders.entry(point.index).or_default() += 1;
    }
    let newest = holders.iter().max_by_key(|(index, count)| (**count, **index));
    newest.map(|(index, _)| *index)
}

fn find(points: &[StatePoint], index: u64) -> Option<u64> {
    let found = points.binary_search_by_key(&index, |point| point.index);
    found.ok().map(|position| points[position].state)
}

enum StatesReply {
    States(Vec<StatePoint>),
    /// The peer does not serve this endpoint.
    Unsupported,
    None,
}

async fn fetch_states(dialer: &Dialer, cluster: u64, other: &StoredMember) -> (u64, StatesReply) {
    let path = format!("{PATH}{STATE_HASH_VERSION}");
    for url in &other.peer_urls {
        match peer_http::try_get(dialer, url, &path).await {
            Ok(reply)
                if reply.has_id(&CLUSTER_ID, cluster) && reply.has_id(&SERVER_FROM, other.id) =>
            {
                let points = read(&reply.body);
                return (other.id, points.map_or(StatesReply::None, StatesReply::States));
            }
            Err(reason) if reason.contains(peer_http::UNKNOWN_PATH) => {
                return (other.id, StatesReply::Unsupported);
            }
            // Unreachable, or the URL belongs to another member or cluster, whose state may
            // legitimately differ.
            Ok(_) | Err(_) => {}
        }
    }
    (other.id, StatesReply::None)
}

/// Returns whether `path` is the state hash endpoint for this release's hash version.
pub(crate) fn is_path(path: &str) -> bool {
    path.strip_prefix(PATH).is_some_and(|version| version == STATE_HASH_VERSION.to_string())
}

/// Handles a peer's request for this member's recent state hashes.
pub(crate) fn reply(member: &NodeHandle, method: &Method) -> Response<String> {
    if method != Method::GET {
        return wrong_method(Method::GET);
    }
    respond(member.cluster_id, member.id, &member.state_points.recent())
}

fn respond(cluster: u64, member: u64, points: &[StatePoint]) -> Response<String> {
    let mut response = plain_text(StatusCode::OK, &write(points));
    peer_http::set_id(&mut response, CLUSTER_ID, cluster);
    peer_http::set_id(&mut response, SERVER_FROM, member);
    response
}

fn write(points: &[StatePoint]) -> String {
    let mut text = String::new();
    for StatePoint { index, state, .. } in points {
        writeln!(text, "{index:x} {state:x}").expect("writing to a String cannot fail");
    }
    text
}

/// Parses a peer's list of state hashes. Returns `None` if it is malformed.
fn read(text: &[u8]) -> Option<Vec<StatePoint>> {
    let number = |digits| u64::from_str_radix(digits, 16).ok();
    let mut points: Vec<StatePoint> = Vec::new();
    // `plain_text` appends a newline, so the body has a trailing empty line.
    let lines = std::str::from_utf8(text).ok()?.lines().filter(|line| !line.is_empty());
    for line in lines {
        let mut numbers = line.split(' ').map(number);
        let mut next = || numbers.next().flatten();
        let point = StatePoint { index: next()?, state: next()?, v2: 0 };
        // Indexes must be strictly increasing, because lookups use binary search.
        if points.last().is_some_and(|last| last.index >= point.index) {
            return None;
        }
        points.push(point);
    }
    Some(points)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer_http::tests::serve;

    fn points(range: std::ops::Range<u64>, state: u64) -> Vec<StatePoint> {
        range.map(|index| StatePoint { index, state: state ^ index, v2: 0 }).collect()
    }

    fn verdict(lists: &[Vec<StatePoint>]) -> StateComparison {
        let states: States = (1..).zip(lists.iter().cloned()).collect();
        compare(&states, &(1..=lists.len() as u64).collect())
    }

    #[test]
    fn minority_is_found_at_latest_common_index() {
        let (same, other) = (points(1..9, 7), points(3..10, 7));
        assert_eq!(verdict(&[same.clone(), other.clone()]), StateComparison::Same);
        let wrong = points(2..12, 6);
        let minority = StateComparison::Minority(8, vec![3]);
        assert_eq!(verdict(&[same.clone(), other.clone(), wrong.clone()]), minority);
        assert_eq!(verdict(&[same.clone(), wrong]), StateComparison::Split(8));
        // Members that are far behind or unreachable are ignored.
        assert_eq!(verdict(&[same.clone(), other, points(0..2, 6)]), StateComparison::Same);
        assert_eq!(verdict(&[same, Vec::new(), Vec::new()]), StateComparison::Same);
        assert_eq!(verdict(&[]), StateComparison::Same);
    }

    /// During a rolling upgrade, the third member may be unreachable or have no hash yet. Two
    /// members that differ must wait for it, not raise the cluster-wide alarm.
    #[test]
    fn missing_voter_leaves_comparison_undecided() {
        let (one, other, missing) = (points(1..9, 7), points(1..9, 6), Vec::new());
        let open = StateComparison::Undecided(8);
        assert_eq!(verdict(&[one.clone(), other.clone(), missing.clone()]), open);
        let third = points(1..9, 5);
        let split = StateComparison::Split(8);
        assert_eq!(verdict(&[one.clone(), other.clone(), third.clone()]), split);
        // With five voters, three must agree.
        let five = |fourth| [one.clone(), one.clone(), other.clone(), fourth, missing.clone()];
        assert_eq!(verdict(&five(third)), open);
        assert_eq!(verdict(&five(other.clone())), open);
        assert_eq!(verdict(&five(one.clone())), StateComparison::Minority(8, vec![3]));
        let spread = [one.clone(), other.clone(), points(1..9, 5), points(1..9, 4), missing];
        assert_eq!(verdict(&spread), split);
    }

    /// Scenario: another cluster, with a different state, has taken over a member's address.
    #[tokio::test]
    async fn response_from_wrong_member_or_cluster_is_ignored() {
        for (cluster, member, is_accepted) in
            [(0x7a, 0x2b, true), (8, 0x2b, false), (0x7a, 3, false)]
        {
            let url = serve(&respond(cluster, member, &points(1..9, 7)), 1).await;
            let other = StoredMember { id: 0x2b, peer_urls: vec![url], ..StoredMember::default() };
            let (id, reply) = fetch_states(&Dialer::default(), 0x7a, &other).await;
            assert_eq!((id, matches!(reply, StatesReply::States(_))), (0x2b, is_accepted));
            assert!(is_accepted || matches!(reply, StatesReply::None));
        }
        assert!(
            is_path("/quoin/states/2") && !is_path("/quoin/states") && !is_path("/quoin/states/1")
        );
    }

    #[test]
    fn hash_list_round_trips_and_malformed_input_is_rejected() {
        let whole = points(1..9, 7);
        let body = plain_text(StatusCode::OK, &write(&whole)).into_body();
        assert_eq!(read(body.as_bytes()), Some(whole));
        assert_eq!(read(b"\n"), Some(Vec::new()));
        for wrong in ["1", "2 2\n1 1", "2 2\n2 2", "x 1", "1  1", "<html>"] {
            assert_eq!(read(wrong.as_bytes()), None, "{wrong}");
        }
    }
}

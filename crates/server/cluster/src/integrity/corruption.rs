//! etcd-compatible corruption checks, which compare KV hashes between members.
//!
//! | check | run by | hash compared | on mismatch |
//! |---|---|---|---|
//! | `InitialCorruptCheck` | a starting member | at its latest revision | startup fails |
//! | `--corrupt-check-time` | the leader, periodically | at the latest revision | CORRUPT alarm |
//! | `CompactHashCheck` | the leader, periodically | computed at a compaction | CORRUPT alarm |
//!
//! In addition, quoin members continuously compare their state hashes (`state_check`).
//!
//! Members that are unreachable, behind or ahead are skipped, because hashes are comparable only
//! over the same revision range. `peer_view` makes the other members hash their compactions if this
//! one has `CompactHashCheck`.
//!
//! See `hash_kv` for the peer request. The store decides which requests the alarm blocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use quoin_api::error::Error;
use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::{AlarmRequest, AlarmType, InternalRaftRequest};
use quoin_log::{self as log, record};
use quoin_peer::Dialer;
use quoin_runtime::NodeHandle;
use quoin_store::{HashKv, Membership, View};
use tokio::task::JoinError;

use crate::integrity::hash_kv::{self, PeerHash};

/// The ID of each peer, with the result of requesting its hash.
type PeerHashes = Vec<(u64, Result<PeerHash, Error>)>;

/// The reason why the initial corruption check failed, in etcd's wording.
#[derive(Debug, thiserror::Error)]
pub enum InitialCheckError {
    /// The member with this ID cannot compute its own hash.
    #[error("{0:x} failed to fetch hash ({1})")]
    Hash(u64, #[source] Error),
    /// The member with this ID has another hash than a peer.
    #[error("{0:x} found data inconsistency with peers")]
    Inconsistent(u64),
    /// The task that computes the hash did not finish.
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// Compares this member's KV hashes with those of its peers.
#[derive(Clone, Debug)]
pub struct CorruptionChecker {
    /// The local member ID.
    pub id: u64,
    /// The cluster ID.
    pub cluster_id: u64,
    /// Dialer for the hash requests.
    pub dialer: Dialer,
    /// Timeout of each hash request.
    pub timeout: Duration,
}

impl CorruptionChecker {
    async fn fetch_peer_hashes(&self, membership: &Membership, revision: i64) -> PeerHashes {
        let others = membership.members().filter(|other| other.id != self.id);
        let requests = others.map(async |other| {
            let Self { dialer, cluster_id, timeout, .. } = self;
            let hash = hash_kv::fetch(dialer, *cluster_id, other, revision, *timeout).await;
            (other.id, hash)
        });
        join_all(requests).await
    }

    /// Runs the initial corruption check, before this member serves clients.
    ///
    /// # Errors
    /// Fails if a peer has a different hash for the same revision range.
    pub async fn initial_check(&self, view: Arc<View>) -> Result<(), InitialCheckError> {
        let local = format!("{:x}", self.id);
        log::info!("starting initial corruption check", "local-member-id" => &local,
            "timeout" => self.timeout);

        let membership = view.membership().clone();
        let hash = tokio::task::spawn_blocking(move || view.hash_kv(0)).await?;
        let hash = hash.map_err(|error| InitialCheckError::Hash(self.id, error))?;

        let mut is_different = false;
        for (id, response) in self.fetch_peer_hashes(&membership, hash.hash_revision).await {
            let text = match response {
                Ok(other) if other.hash == hash.hash => continue,
                Ok(other) if other.compact_revision == hash.compact_revision => {
                    is_different = true;
                    "found different hash values from remote peer"
                }
                Ok(_) => "found different compact revision values from remote peer",
                Err(Error::FutureRevision) => "cannot fetch hash from slow remote peer",
                Err(Error::Compacted) => {
                    "cannot fetch hash from remote peer; local member is behind"
                }
                Err(Error::ClusterIdMismatch) => "cluster ID mismatch",
                // The request failure is already logged.
                Err(_) => continue,
            };
            log::write(&record!(Warn, text, "local-member-id" => &local,
                "local-member-revision" => hash.hash_revision,
                "local-member-compact-revision" => hash.compact_revision,
                "local-member-hash" => u64::from(hash.hash),
                "remote-peer-id" => format!("{id:x}")));
        }

        if is_different {
            return Err(InitialCheckError::Inconsistent(self.id));
        }
        log::info!("initial corruption checking passed; no corruption", "local-member-id" => local);
        Ok(())
    }

    /// Compares all members' hashes at the latest revision every `period`, while this member is the
    /// leader. Never returns.
    pub fn monitor_kv_hash(
        self,
        member: Arc<NodeHandle>,
        period: Duration,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                tokio::time::sleep(period).await;
                if member.is_leader()
                    && let Err(error) = self.periodic_check(&member).await
                {
                    log::warn!("failed to check hash KV", "error" => error.to_string());
                }
            }
        })
    }

    /// Compares the peers' KV hashes with this leader's at its latest revision, and raises the
    /// CORRUPT alarm for the first inconsistent peer. That finding is not an error.
    async fn periodic_check(&self, member: &NodeHandle) -> Result<(), Error> {
        let (before, view) = member.hash_kv(0).await?;
        let responses = self.fetch_peer_hashes(view.membership(), before.hash_revision).await;
        drop(view);

        // After a linearizable read, this member has applied every revision that a peer can have
        // reported.
        member.linearize().await?;
        let view = member.view();
        let compacted = view.compact_revision();
        let checked = responses.iter().filter(|(_, response)| response.is_ok()).count();

        if let Some((id, text)) =
            first_inconsistent_peer(before, compacted, view.revision(), &responses)
        {
            log::write(&record!(Warn, text, "leader-revision" => view.revision(),
                "leader-compact-revision" => compacted,
                "leader-hash" => u64::from(before.hash), "follower-peer-id" => format!("{id:x}")));
            raise_alarm(member, id).await;
        }

        log::info!("finished peer corruption check", "number-of-peers-checked" => checked);
        Ok(())
    }

    /// Compares all members' compaction hashes every `period`, while this member is the leader.
    /// Never returns.
    pub fn monitor_compact_hash(
        self,
        member: Arc<NodeHandle>,
        period: Duration,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut last_checked = 0;
            loop {
                tokio::time::sleep(period).await;
                if member.is_leader() {
                    last_checked = self.check_compactions(&member, last_checked).await;
                }
            }
        })
    }

    /// Checks the compaction hashes after `last_checked`, newest first, until one gives a
    /// conclusive result. Returns the latest revision on which all members are known to agree.
    async fn check_compactions(&self, member: &NodeHandle, last_checked: i64) -> i64 {
        log::info!("starting compact hash check", "local-member-id" => format!("{:x}", self.id),
            "timeout" => self.timeout);

        let mut checked = 0;
        let mut newest = last_checked;
        for hash in member.hashes.newest_first() {
            if hash.hash_revision <= last_checked {
                break;
            }

            let view = member.view();
            let responses = self.fetch_peer_hashes(view.membership(), hash.hash_revision).await;
            checked += 1;

            match compare(self.id, hash, &responses) {
                HashComparison::Same => {
                    log::info!("successfully checked hash on whole cluster",
                        "number-of-peers-checked" => responses.len(),
                        "revision" => hash.hash_revision,
                        "compactRevision" => hash.compact_revision);
                    newest = newest.max(hash.hash_revision);
                    break;
                }
                HashComparison::Unknown => {
                    log::warn!("skipped revision in compaction hash check; was not able to check \
                                all peers", "number-of-peers" => responses.len(),
                        "revision" => hash.hash_revision,
                        "compactRevision" => hash.compact_revision);
                }
                HashComparison::Different(members) => {
                    for id in members {
                        log::error!("Detected compaction hash mismatch",
                            "leader-revision" => hash.hash_revision,
                            "leader-compact-revision" => hash.compact_revision,
                            "leader-hash" => u64::from(hash.hash), "peer-id" => format!("{id:x}"));
                        raise_alarm(member, id).await;
                    }
                    break;
                }
            }
        }

        log::info!("finished compaction hash check", "number-of-hashes-checked" => checked);
        newest
    }
}

/// Raises the CORRUPT alarm for `member_id`, or for the whole cluster if it is 0. The cluster then
/// rejects writes.
pub(crate) async fn raise_alarm(member: &NodeHandle, member_id: u64) {
    if let Err(error) = change_alarm(member, member_id, AlarmAction::Activate).await {
        log::warn!("failed to raise an alarm", "error" => error.to_string());
    }
}

/// Clears the CORRUPT alarm for `member_id`. Returns false on failure.
pub(crate) async fn clear_alarm(member: &NodeHandle, member_id: u64) -> bool {
    let cleared = change_alarm(member, member_id, AlarmAction::Deactivate).await;
    match &cleared {
        Ok(()) => log::info!("cleared the alarm for a member that was rebuilt from the others",
            "member-id" => format!("{member_id:x}")),
        Err(error) => log::warn!("failed to clear an alarm", "error" => error.to_string()),
    }
    cleared.is_ok()
}

/// Returns whether the CORRUPT alarm is active for `member_id`.
pub(crate) fn has_alarm(member: &NodeHandle, member_id: u64) -> bool {
    let alarms = member.view().alarms(AlarmType::Corrupt);
    alarms.iter().any(|alarm| alarm.member_id == member_id)
}

async fn change_alarm(
    member: &NodeHandle,
    member_id: u64,
    action: AlarmAction,
) -> Result<(), Error> {
    let alarm =
        Some(AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Corrupt.into() });
    let request = InternalRaftRequest { alarm, ..InternalRaftRequest::default() };
    member.propose(request).await.map(drop)
}

/// Returns the first peer whose response is inconsistent with the leader's data, and the reason.
/// `before` is the leader's hash from before the requests; `compacted` and `revision` are its
/// compact and current revisions after them.
fn first_inconsistent_peer(
    before: HashKv,
    compacted: i64,
    revision: i64,
    responses: &PeerHashes,
) -> Option<(u64, &'static str)> {
    let responses = responses.iter().filter_map(|(id, response)| Some((*id, response.ok()?)));
    let inconsistency = |(id, other): (u64, PeerHash)| {
        if other.revision > revision {
            Some((id, "revision from follower must be less than or equal to leader's"))
        } else if other.compact_revision > compacted {
            Some((id, "compact revision from follower must be less than or equal to leader's"))
        } else if other.compact_revision == before.compact_revision && other.hash != before.hash {
            Some((id, "same compact revision then hashes must match"))
        } else {
            None
        }
    };
    responses.filter_map(inconsistency).next()
}

#[derive(Debug, PartialEq, Eq)]
enum HashComparison {
    /// All members have the same hash.
    Same,
    /// The comparable hashes match, but some peers provided none.
    Unknown,
    /// The IDs of the members that differ from the majority, or the single ID 0 if there is no
    /// majority.
    Different(Vec<u64>),
}

/// Compares the local hash of one compaction with the peers' hashes.
///
/// `Different` lists the members outside the majority, or ID 0 (the whole cluster) if there is no
/// majority. `Unknown` means that no hash differs, but a peer gave no comparable one.
fn compare(local_id: u64, hash: HashKv, responses: &PeerHashes) -> HashComparison {
    let mut members = BTreeMap::from([(hash.hash, vec![local_id])]);
    let mut is_complete = true;
    for (id, response) in responses {
        match response {
            Ok(other) if other.compact_revision == hash.compact_revision => {
                members.entry(other.hash).or_default().push(*id);
            }
            Ok(_) | Err(_) => is_complete = false,
        }
    }

    if members.len() == 1 {
        return if is_complete { HashComparison::Same } else { HashComparison::Unknown };
    }

    // A majority of the peers and this member.
    let quorum = quoin_raft::majority(responses.len() + 1);
    let majority_hash = members.iter().find(|(_, ids)| ids.len() >= quorum).map(|(hash, _)| *hash);
    let Some(majority_hash) = majority_hash else { return HashComparison::Different(vec![0]) };
    members.remove(&majority_hash);
    HashComparison::Different(members.into_values().flatten().collect())
}

#[cfg(test)]
mod tests {
    use quoin_store::{Member as StoredMember, Store};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    const OWN: HashKv = HashKv { hash: 7, compact_revision: 5, hash_revision: 9 };

    fn response(hash: u32, compact_revision: i64, revision: i64) -> Result<PeerHash, Error> {
        Ok(PeerHash { hash, compact_revision, revision })
    }

    fn responses(responses: &[Result<PeerHash, Error>]) -> PeerHashes {
        (2..).zip(responses.iter().copied()).collect()
    }

    #[test]
    fn members_that_differ_from_majority_are_reported() {
        let (same, other, third) = (response(7, 5, 9), response(8, 5, 9), response(9, 5, 9));
        let (behind, unreachable) = (response(8, 4, 9), Err(Error::Unhealthy));
        for (given, expected) in [
            (&[][..], HashComparison::Same),
            (&[same, same], HashComparison::Same),
            (&[same, behind], HashComparison::Unknown),
            (&[unreachable, unreachable], HashComparison::Unknown),
            (&[same, other], HashComparison::Different(vec![3])),
            (&[other, other], HashComparison::Different(vec![1])),
            (&[other], HashComparison::Different(vec![0])),
            (&[other, third], HashComparison::Different(vec![0])),
            (&[other, unreachable], HashComparison::Different(vec![0])),
            (&[same, other, same, third], HashComparison::Different(vec![3, 5])),
            (&[same, same, other], HashComparison::Different(vec![4])),
        ] {
            assert_eq!(compare(1, OWN, &responses(given)), expected, "{given:?}");
        }
    }

    #[test]
    fn only_matching_revision_ranges_are_compared() {
        let check = |given, expected| {
            let found =
                first_inconsistent_peer(OWN, OWN.compact_revision, 10, &responses(&[given]));
            assert_eq!(found.is_some(), expected, "{given:?}");
        };
        check(response(7, 5, 10), false);
        check(response(8, 4, 10), false);
        check(response(8, 5, 10), true);
        check(response(7, 5, 11), true);
        check(response(7, 6, 10), true);
        check(Err(Error::Compacted), false);
    }

    /// A member whose data differs from its peers' must not serve clients.
    #[tokio::test]
    async fn initial_check_fails_on_hash_mismatch() {
        let hash = Store::new().view().hash_kv(0).unwrap();
        for (peer_hash, is_same) in [(hash.hash, true), (hash.hash ^ 1, false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            let body = format!(
                r#"{{"header":{{"revision":1}},"hash":{peer_hash},"compact_revision":{}}}"#,
                hash.compact_revision
            );
            let other = tokio::spawn(async move {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut requests = [0; 1024];
                let length = stream.read(&mut requests).await.unwrap();
                assert!(requests[..length].starts_with(b"GET /members/hashkv HTTP/1.1\r\n"));
                let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
                stream.write_all(&[head, body].concat().into_bytes()).await.unwrap();
            });
            let members = vec![StoredMember { id: 2, peer_urls: vec![url], ..Default::default() }];
            let view = Arc::new(Store::new().view().with_members(members));
            let (dialer, timeout) = (Dialer::default(), Duration::from_secs(9));
            let checker = CorruptionChecker { id: 1, cluster_id: 7, dialer, timeout };
            let checked = checker.initial_check(view).await;
            assert_eq!(checked.is_ok(), is_same, "{checked:?}");
            other.await.unwrap();
        }
    }
}

//! Publishes member attributes and the cluster version through the Raft log.
//!
//! Every member publishes its name and client URLs at startup. The leader changes the cluster
//! version as [`VersionStep`] decides. Both use an entry type that all members support
//! (`peer_versions`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::{InternalRaftRequest, Request as V2Request};
use quoin_api::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use quoin_gocompat::json_string;
use quoin_log::{self as log, LogRecord, RepeatFilter, record};
use quoin_runtime::NodeHandle;
use quoin_store::{Applied, ClusterVersion, EntryReply, VersionStep};
use tokio::time::Instant;

use crate::health::member_report::ReportFailure;
use crate::health::peer_view::PeerView;
use crate::version::downgrade;
use crate::version::peer_versions::{self, PublishFormat, VersionsByPeer};

/// The key of the cluster version in the v2 store.
const VERSION_PATH: &str = "/0/version";
/// Poll interval and time limit (below) of a starting member's wait for the initial cluster
/// version. The leader first polls all peers, which takes 2 s if one is unreachable.
const DECISION_POLL: Duration = Duration::from_millis(10);
const DECISION_WAIT_MAX: Duration = Duration::from_secs(5);
/// Delay before retrying a failed publish.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Publishes this member's name and client URLs, retrying until it succeeds. `timeout` is the limit
/// of one attempt and is used only in log messages.
pub fn attributes<'a>(
    peers: &'a PeerView,
    name: &'a str,
    client_urls: &'a [String],
    timeout: Duration,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let member = &peers.member;
        let with_member_fields = |record: LogRecord| {
            record
                .with("local-member-id", format!("{:x}", member.id))
                .with("local-member-attributes", attributes_text(name, client_urls))
        };

        wait_until_added(member).await;
        loop {
            let form = if member.is_withdrawn() { None } else { form(peers).await };
            if let Some(form) = form {
                // An entry that a snapshot includes is never applied here. This one is idempotent.
                let applied = member.peek().applied().index;
                let proposed = tokio::select! {
                    biased;
                    proposed = propose_attributes(member, form, name, client_urls) => proposed,
                    () = wait_for_snapshot(member, applied) => continue,
                };
                match proposed {
                    Ok(_) => break,
                    Err(error) => {
                        let text = "failed to publish local member to cluster through raft";
                        let failed = with_member_fields(record!(Warn, text))
                            .with("publish-timeout", timeout);
                        log::write(&failed.with("error", error.to_string()));
                    }
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }

        let published =
            with_member_fields(record!(Info, "published local member to cluster through raft"));
        let published = published.with("cluster-id", format!("{:x}", member.cluster_id));
        log::write(&published.with("publish-timeout", timeout));
    })
}

/// Waits until this member has applied its own addition, which happens soon after it joins. Until
/// then it knows neither its peers nor the cluster version, and could publish an entry that crashes
/// a peer.
async fn wait_until_added(member: &NodeHandle) {
    let started = Instant::now();
    while member.peek().membership().member(member.id).is_none() {
        pause(started, DECISION_POLL).await;
    }
}

/// Waits until this member has installed a snapshot from the leader that is newer than `index`.
async fn wait_for_snapshot(member: &NodeHandle, index: u64) {
    loop {
        let seen = member.view_changes.count();
        if !member.peek().continues(index) {
            return;
        }
        member.view_changes.after(seen).await;
    }
}

/// Returns the entry type that all members can apply, polling the peers if needed. Returns `None`
/// if it is still unknown.
async fn form(peers: &PeerView) -> Option<PublishFormat> {
    let member = &peers.member;
    let version = || member.view().membership().version();
    if let Some(form) = peer_versions::form_by_version(version()) {
        return Some(form);
    }

    let others = peers.ask_all().await.versions();
    if peer_versions::form(version(), &others).is_none() {
        // A cluster that bootstraps with an unreachable member decides its version soon. Wait for
        // that, then reuse the poll results.
        wait_for_cluster_version(member).await;
    }
    peer_versions::form(version(), &others)
}

/// Formats member attributes as etcd prints them.
pub(crate) fn attributes_text(name: &str, client_urls: &[String]) -> String {
    format!("{{Name:{name} ClientURLs:[{}]}}", client_urls.join(" "))
}

/// Proposes this member's name and client URLs. etcd 3.4 can apply only the v2 form.
async fn propose_attributes(
    member: &NodeHandle,
    form: PublishFormat,
    name: &str,
    client_urls: &[String],
) -> Result<Applied, Error> {
    match form {
        PublishFormat::V2Request => {
            let path = format!("/0/members/{:x}/attributes", member.id);
            member.propose_v2(v2_put(path, attributes_json(name, client_urls))).await
        }
        PublishFormat::RaftRequest => {
            let client_urls = client_urls.to_vec();
            let attributes = Some(Attributes { name: name.to_owned(), client_urls });
            let member_id = member.id;
            let request = ClusterMemberAttrSetRequest { member_id, member_attributes: attributes };
            let cluster_member_attr_set = Some(request);
            let request =
                InternalRaftRequest { cluster_member_attr_set, ..InternalRaftRequest::default() };
            member.propose(request).await
        }
    }
}

/// Waits until the cluster version is decided, so that clients see one as soon as this member is
/// ready. A new cluster briefly has none. The wait is bounded, so the member also serves if no
/// version is decided.
pub async fn wait_for_cluster_version(member: &NodeHandle) {
    let started = Instant::now();
    let decided = async {
        while member.view().membership().version().is_none() {
            pause(started, DECISION_POLL).await;
        }
    };
    tokio::time::timeout(DECISION_WAIT_MAX, decided).await.ok();
}

/// Updates the cluster version after each round that this member has polled as the leader. Never
/// returns.
pub async fn cluster_version(peers: Arc<PeerView>) {
    let warnings = RepeatFilter::default();
    let mut has_logged_hold = false;
    let mut rounds = peers.rounds();
    loop {
        let round = rounds.borrow_and_update().clone();
        if round.as_leader {
            for (id, report) in &round.reports {
                if let Err(failure) = report {
                    log_unreachable(&warnings, *id, failure);
                }
            }

            let others = round.versions();
            if let Some(held) = held_but_unrecorded(&peers.member) {
                set_cluster_version(&peers.member, &others, held).await.ok();
            }
            match due_step(&peers.member, &others) {
                // The next round retries a failure.
                VersionStep::Set(wanted) => {
                    set_cluster_version(&peers.member, &others, wanted).await.ok();
                }
                VersionStep::Held(supported) if !has_logged_hold => {
                    log::info!("holding the cluster version, so that the previous etcd can return",
                        "to-raise-it" => "etcdctl downgrade cancel",
                        "supported-version" => supported.to_string());
                    has_logged_hold = true;
                }
                VersionStep::Held(_) | VersionStep::Keep => {}
            }
        }
        rounds.changed().await.expect("the view owns the sender");
    }
}

/// Logs a peer that has not reported its version, as an etcd leader does.
fn log_unreachable(warnings: &RepeatFilter, id: u64, failure: &ReportFailure) {
    let id = format!("{id:x}");
    let address = format!("{}/version", failure.url);
    let error = format!("Get \"{address}\": {}", failure.error);

    let records = [
        record!(Warn, "failed to reach the peer URL",
            "address" => address, "remote-member-id" => &id, "error" => &error),
        record!(Warn, "failed to get version", "remote-member-id" => id, "error" => error),
    ];
    let now = std::time::Instant::now();
    records.iter().filter(|record| warnings.admits(record, now)).for_each(log::write);
}

/// Sleeps between two polls. The interval grows with the time since `started`, up to `longest`, so
/// that a single member starts without delay and a long wait costs little.
async fn pause(started: Instant, longest: Duration) {
    tokio::time::sleep((started.elapsed() / 16).clamp(Duration::from_micros(1), longest)).await;
}

/// Proposes `wanted` as the cluster version, and logs the outcome.
pub(crate) async fn set_cluster_version(
    member: &NodeHandle,
    others: &VersionsByPeer,
    wanted: ClusterVersion,
) -> Result<(), Error> {
    let current = member.view().membership().version();
    // A new cluster cannot wait for members that have not started, so fall back to the v3 entry
    // type.
    let form =
        peer_versions::form(current.or(Some(wanted)), others).unwrap_or(PublishFormat::RaftRequest);
    let text = format!("{}.{}", wanted.major, wanted.minor);
    log_intent(form, current, &text);

    let reply = propose_version(member, form, wanted).await.and_then(|applied| applied.reply());
    match &reply {
        Ok(EntryReply::None) => log::info!("cluster version is updated", "cluster-version" => text),
        Ok(other) => {
            log::warn!("unexpected cluster version reply", "reply" => format!("{other:?}"))
        }
        Err(error) => log::warn!("failed to update cluster version", "error" => error.to_string()),
    }
    reply.map(drop)
}

/// Returns a held version that the v2 store lacks, as after a restore. etcd 3.4 and 3.5 read it
/// only there, so as leaders they would replace it with the version of a new cluster.
fn held_but_unrecorded(member: &NodeHandle) -> Option<ClusterVersion> {
    let view = member.view();
    let held = view.membership().version().filter(|version| version.is_held())?;
    view.v2().get(VERSION_PATH.as_bytes(), false).is_err().then_some(held)
}

/// Returns the change of the cluster version that is due, given the versions of the peers.
pub(crate) fn due_step(member: &NodeHandle, others: &VersionsByPeer) -> VersionStep {
    let view = member.view();
    let target = downgrade::target(view.membership());
    VersionStep::due(view.membership().version(), peer_versions::lowest(others), target)
}

fn log_intent(form: PublishFormat, current: Option<ClusterVersion>, wanted: &str) {
    let record = match (form, current) {
        (PublishFormat::V2Request, None) => {
            record!(Info, "setting up initial cluster version using v2 API")
        }
        (PublishFormat::RaftRequest, None) => {
            record!(Info, "setting up initial cluster version using v3 API")
        }
        (PublishFormat::V2Request, Some(_)) => {
            record!(Info, "updating cluster version using v2 API")
        }
        (PublishFormat::RaftRequest, Some(_)) => {
            record!(Info, "updating cluster version using v3 API")
        }
    };

    log::write(&match current {
        None => record.with("cluster-version", wanted.to_owned()),
        Some(current) => {
            let from = format!("{}.{}", current.major, current.minor);
            record.with("from", from).with("to", wanted.to_owned())
        }
    });
}

/// Proposes the cluster version. etcd 3.4 can apply only the v2 form.
async fn propose_version(
    member: &NodeHandle,
    form: PublishFormat,
    version: ClusterVersion,
) -> Result<Applied, Error> {
    let ver = version.to_string();
    match form {
        PublishFormat::V2Request => member.propose_v2(v2_put(VERSION_PATH.to_owned(), ver)).await,
        PublishFormat::RaftRequest => {
            let cluster_version_set = Some(ClusterVersionSetRequest { ver });
            let request =
                InternalRaftRequest { cluster_version_set, ..InternalRaftRequest::default() };
            member.propose(request).await
        }
    }
}

/// Builds a v2 request that unconditionally sets `path` to `value`.
fn v2_put(path: String, value: String) -> V2Request {
    V2Request {
        method: "PUT".to_owned(),
        path: Bytes::from(path),
        val: Bytes::from(value),
        ..V2Request::default()
    }
}

/// Encodes a member's attributes for a v2 request as Go does, omitting empty fields.
fn attributes_json(name: &str, client_urls: &[String]) -> String {
    let mut fields = Vec::new();
    if !name.is_empty() {
        fields.push(format!("\"name\":{}", json_string(name.as_bytes())));
    }
    if !client_urls.is_empty() {
        let urls: Vec<_> = client_urls.iter().map(|url| json_string(url.as_bytes())).collect();
        fields.push(format!("\"clientURLs\":[{}]", urls.join(",")));
    }
    format!("{{{}}}", fields.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_match_go_json() {
        let urls = ["http://a:2379".to_owned(), "http://b:2379".to_owned()];
        let json = attributes_json;
        assert_eq!(
            json("m1", &urls),
            r#"{"name":"m1","clientURLs":["http://a:2379","http://b:2379"]}"#
        );
        assert_eq!(
            json("<\"&\u{2028}\t\u{7f}", &[]),
            "{\"name\":\"\\u003c\\\"\\u0026\\u2028\\t\u{7f}\"}"
        );
        assert_eq!(json("", &[]), "{}");
    }
}

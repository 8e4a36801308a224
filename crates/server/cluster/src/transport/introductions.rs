//! Lets a member that is joining or being rebuilt dial its peers before its log lists them.
//!
//! They may be unable to dial it, as behind a firewall, or while its name waits for its readiness.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use quoin_peer::Dialer;

use crate::Peers;
use crate::transport::peer_http::member_lists;

/// The pause between two requests for the members of the cluster that is being joined.
const LOOKUP_PAUSE: Duration = Duration::from_secs(1);

/// Dials the members that the configured peers list, until this member has applied its own
/// addition.
pub(crate) async fn dial_members(peers: Arc<Peers>, dialer: Dialer) {
    let member = &peers.member;
    while member.view().membership().member(member.id).is_none() {
        let mut lists = member_lists(&dialer, &peers.unknown_senders.seed_urls, member.cluster_id);
        while let Some(cluster) = lists.next().await {
            peers.introduce(&cluster.members);
        }
        tokio::time::sleep(LOOKUP_PAUSE).await;
    }
}

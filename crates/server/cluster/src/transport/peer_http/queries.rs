//! The requests that several modules send. All work with etcd too.

use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt as _};
use http::StatusCode;
use quoin_node::survey::ExistingCluster;
use quoin_peer::{CLUSTER_ID, Dialer, QUOIN_VERSION, claimed_history};
use serde::{Deserialize, Serialize};

use super::{PeerError, PeerPort, PeerResponse, REQUEST_TIMEOUT};
use crate::membership::member_list::read_members;

/// The path that reports whether a downgrade is in progress, after a linearizable read.
pub(crate) const DOWNGRADE_PATH: &str = "/downgrade/enabled";

/// The maximum number of concurrent requests for member lists.
const LOOKUPS_MAX: usize = 64;

/// The JSON body of a `/version` response.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct VersionBody {
    pub(crate) etcdserver: String,
    pub(crate) etcdcluster: String,
    pub(crate) storage: String,
    /// The release of quoin, from a header. Empty for etcd.
    #[serde(skip)]
    pub(crate) quoin: String,
}

impl PeerPort<'_> {
    /// Returns the cluster of the member at this port, whichever that is.
    pub(crate) async fn any_cluster(self) -> Result<ExistingCluster, PeerError> {
        cluster_in(&self.get("/members").await?)
    }

    /// Returns cluster `id` as the member at this port knows it.
    pub(crate) async fn cluster(self, id: u64) -> Result<ExistingCluster, PeerError> {
        cluster_in(&self.get("/members").await?.expect(id, None)?)
    }

    /// Returns the versions of the member at this port. The response does not identify it.
    pub(crate) async fn versions(self) -> Result<VersionBody, PeerError> {
        let response = self.get("/version").await?;
        let quoin = response.headers.get(QUOIN_VERSION).and_then(|it| it.to_str().ok());
        Ok(VersionBody { quoin: quoin.unwrap_or_default().to_owned(), ..response.json()? })
    }

    /// Returns whether a member of `cluster` completes a linearizable read here. It then has its
    /// data, can vote, and has a leader.
    pub(crate) async fn serves_reads(self, cluster: u64) -> bool {
        match self.get(DOWNGRADE_PATH).await {
            Ok(response) => response.expect(cluster, None).is_ok(),
            // etcd 3.4 lacks the path, and can only show that it runs.
            Err(PeerError::Status(StatusCode::NOT_FOUND)) => self.cluster(cluster).await.is_ok(),
            Err(_) => false,
        }
    }
}

/// Returns cluster `id` as each of its members at `urls` knows it, in the order of the responses.
///
/// Every address of a name is asked. A name can resolve to all nodes, so its first address may be
/// that of a joining member, whose list is still empty.
pub(crate) fn member_lists<'a>(
    dialer: &'a Dialer,
    urls: &'a [String],
    id: u64,
) -> impl Stream<Item = ExistingCluster> + Unpin + 'a {
    let by_name = urls.iter().map(|url| PeerPort::new(dialer, url));
    let lookups: FuturesUnordered<_> =
        by_name.clone().map(|port| port.each_address(REQUEST_TIMEOUT)).collect();
    let by_address = lookups.flat_map(|ports| {
        stream::iter(ports.into_iter().flatten().filter(|port| port.address.is_some()))
    });

    // A proxy may accept only the name, which then need not resolve here.
    lists_at(stream::iter(by_name).chain(by_address), id)
}

fn lists_at<'a>(
    ports: impl Stream<Item = PeerPort<'a>> + Unpin + 'a,
    id: u64,
) -> impl Stream<Item = ExistingCluster> + Unpin + 'a {
    ports.map(move |port| port.cluster(id)).buffer_unordered(LOOKUPS_MAX).flat_map(stream::iter)
}

fn cluster_in(response: &PeerResponse) -> Result<ExistingCluster, PeerError> {
    let members = read_members(&response.body)?;
    let missing = || PeerError::Malformed("it has no valid cluster ID header".to_owned());
    let id = response.id(&CLUSTER_ID).ok_or_else(missing)?;
    Ok(ExistingCluster { id, history: claimed_history(&response.headers).applied, members })
}

#[cfg(test)]
mod tests {
    use http::Response;

    use super::*;
    use crate::transport::peer_http::identify;
    use crate::transport::peer_http::tests::serve;

    /// If another cluster's member takes over a peer's address and is counted as healthy, a corrupt
    /// member could discard the last copy of its data.
    #[tokio::test]
    async fn member_of_another_cluster_serves_no_read() {
        for (status, body) in [(StatusCode::OK, "false"), (StatusCode::NOT_FOUND, "")] {
            let response = Response::builder().status(status).body(body.to_owned()).unwrap();
            let url = serve(&identify(response, 0x1f, None), 9).await;
            let dialer = Dialer::default();
            let port = PeerPort::new(&dialer, &url);

            assert_eq!(port.serves_reads(0x1f).await, status.is_success());
            assert!(!port.serves_reads(7).await);
        }
    }

    /// A name resolves to a joining member, to another cluster, and to a member with the list.
    #[tokio::test]
    async fn every_address_of_a_name_is_asked_and_only_the_own_cluster_counts() {
        let list = |cluster, body: &str| identify(Response::new(body.to_owned()), cluster, None);
        let joining = serve(&list(2, "[]"), 1).await;
        let foreign = serve(&list(1, r#"[{"id":5}]"#), 1).await;
        let informed = serve(&list(2, r#"[{"id":7}]"#), 1).await;

        let dialer = Dialer::default();
        let address = |url: &String| url.trim_start_matches("http://").parse().unwrap();
        let addresses = [&joining, &foreign, &informed].map(address);
        let ports = PeerPort::new(&dialer, &joining).at_each(addresses.into());

        let members = lists_at(stream::iter(ports), 2).flat_map(|it| stream::iter(it.members));
        assert_eq!(members.map(|member| member.id).collect::<Vec<_>>().await, [7]);
    }
}

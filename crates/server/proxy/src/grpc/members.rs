//! Serves `MemberList` with the registered proxies instead of the cluster's members.
//!
//! Proxies with the same `--resolver-prefix` register their addresses under it, each with a lease,
//! in the format of etcd's endpoint resolver. Each proxy watches the prefix for the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quoin_api::etcdserverpb as pb;
use quoin_api::mvccpb::KeyValue;
use quoin_api::mvccpb::event::EventType;
use quoin_api::namespace::Namespace;
use quoin_client::{Client, Error, Session, prefix_end};
use quoin_log as log;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::grpc::upstream::UpstreamClient;

/// Delay before retrying a lost registration or watch, as in etcd.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// An endpoint record in the format of etcd's client resolver.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct EndpointRecord {
    #[serde(default)]
    op: u8,
    #[serde(default)]
    addr: String,
    /// A JSON-encoded `Metadata`.
    #[serde(default)]
    metadata: Option<String>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
struct Metadata {
    #[serde(default)]
    name: String,
}

/// The proxies to advertise to clients in `MemberList`.
#[derive(Clone, Debug)]
pub(crate) struct ProxyMembers {
    /// This proxy's advertised address; empty to advertise the cluster's members instead.
    address: String,
    host: String,
    registered: Arc<Mutex<BTreeMap<Bytes, pb::Member>>>,
}

impl ProxyMembers {
    pub(crate) fn new(address: String) -> Self {
        Self { address, host: quoin_platform::host_name(), registered: Arc::default() }
    }

    /// Returns the proxies as a member list, or `None` if the cluster's members are advertised.
    pub(crate) fn list(&self) -> Option<pb::MemberListResponse> {
        if self.address.is_empty() {
            return None;
        }
        let mut members: Vec<pb::Member> = self.registered.lock().values().cloned().collect();
        if members.is_empty() {
            members.push(member(self.host.clone(), self.address.clone()));
        }
        Some(pb::MemberListResponse { header: None, members })
    }

    /// Keeps this proxy registered under `prefix`. Never returns.
    pub(crate) async fn register(
        self,
        upstream: Arc<UpstreamClient>,
        namespace: Namespace,
        prefix: String,
        ttl_s: i64,
    ) {
        loop {
            let client = upstream.client();
            match self.register_once(&client, &namespace, &prefix, ttl_s).await {
                Ok(mut session) => {
                    let address = &self.address;
                    log::info!("registered session with lease",
                        "addr" => address, "lease-ttl" => ttl_s);
                    session.lost().await;
                    log::warn!("session expired; possible network partition or server restart");
                }
                Err(error) => {
                    log::warn!("failed to create a session", "error" => error.to_string());
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn register_once(
        &self,
        client: &Client,
        namespace: &Namespace,
        prefix: &str,
        ttl_s: i64,
    ) -> Result<Session, Error> {
        let session = Session::begin(client, ttl_s).await?;
        let metadata = json(&Metadata { name: self.host.clone() });
        let value =
            json(&EndpointRecord { op: 0, addr: self.address.clone(), metadata: Some(metadata) });
        let mut key = Bytes::from(format!("{prefix}/{}", self.address));
        namespace.add_prefix(&mut key, &mut Bytes::new());
        let lease = session.lease();
        let put = pb::PutRequest { key, value: value.into(), lease, ..pb::PutRequest::default() };
        client.put(put).await?;
        Ok(session)
    }

    /// Tracks the proxies registered under `prefix`. Never returns.
    pub(crate) async fn follow(
        self,
        upstream: Arc<UpstreamClient>,
        namespace: Namespace,
        prefix: String,
    ) {
        let mut key = Bytes::from(format!("{prefix}/"));
        let mut range_end = prefix_end(&key);
        namespace.add_prefix(&mut key, &mut range_end);
        loop {
            if let Err(error) = self.follow_once(&upstream.client(), &key, &range_end).await {
                log::warn!("failed to establish endpoint watch",
                    "prefix" => &prefix, "error" => error.to_string());
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn follow_once(&self, client: &Client, key: &Bytes, end: &Bytes) -> Result<(), Error> {
        let key = key.clone();
        let range_end = end.clone();
        let request = pb::RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            ..pb::RangeRequest::default()
        };
        let found = client.range(request).await?;
        *self.registered.lock() = found.kvs.into_iter().filter_map(read).collect();

        let start_revision = found.header.unwrap_or_default().revision + 1;
        let request =
            pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let mut watch = client.watcher().watch(request).await;

        while let Some(update) = watch.next().await {
            if let Some(error) = update.error {
                return Err(error);
            }

            let mut registered = self.registered.lock();
            for event in update.response.events {
                let is_deleted = event.r#type() == EventType::Delete;
                let Some(pair) = event.kv else { continue };
                registered.remove(&pair.key);
                registered.extend(read(pair).filter(|_| !is_deleted));
            }
        }
        Ok(())
    }
}

/// Parses a proxy's registration. Returns `None` if the value is in another format.
fn read(pair: KeyValue) -> Option<(Bytes, pb::Member)> {
    let registered: EndpointRecord = serde_json::from_slice(&pair.value).ok()?;
    let metadata: Metadata = serde_json::from_str(&registered.metadata?).ok()?;
    Some((pair.key, member(metadata.name, registered.addr)))
}

fn member(name: String, url: String) -> pb::Member {
    pb::Member { name, client_ur_ls: vec![url], ..pb::Member::default() }
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("strings and numbers serialize to JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registrations_use_the_etcd_resolver_format() {
        let value = r#"{"Op":0,"Addr":"127.0.0.1:1","Metadata":"{\"name\":\"h\"}"}"#;
        let pair = |value: &str| {
            let (key, value) = ("p/x".into(), value.to_owned().into());
            KeyValue { key, value, ..KeyValue::default() }
        };
        let (key, found) = read(pair(value)).unwrap();
        assert_eq!((key, found), ("p/x".into(), member("h".into(), "127.0.0.1:1".into())));
        let metadata = Some(json(&Metadata { name: "h".into() }));
        assert_eq!(json(&EndpointRecord { op: 0, addr: "127.0.0.1:1".into(), metadata }), value);
        for other in ["", "{}", r#"{"Addr":"x","Metadata":{"name":"h"}}"#, "[1]"] {
            assert_eq!(read(pair(other)), None, "{other}");
        }
    }

    #[test]
    fn advertises_itself_until_proxies_register() {
        assert_eq!(ProxyMembers::new(String::new()).list(), None);
        let members = ProxyMembers::new("a:1".to_owned());
        assert_eq!(members.list().unwrap().members[0].client_ur_ls, ["a:1"]);
        members.registered.lock().insert("p/b".into(), member("b".into(), "b:1".into()));
        assert_eq!(members.list().unwrap().members[0].client_ur_ls, ["b:1"]);
    }
}

//! A client that writes new keys through all members, and checks that none of them is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::background::Background;
use crate::blocking::{BlockingClient, put_request};
use crate::{rpc, wait};

/// Prefix of the keys.
pub const PREFIX: &str = "/ledger/";
const PAUSE: Duration = Duration::from_millis(5);

/// The acknowledged writes.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The revision of each key, whose value is its name.
    pub revisions: BTreeMap<String, i64>,
    cluster_ids: BTreeSet<u64>,
}

impl Ledger {
    /// Writes through `urls` in turn, and gives each write `timeout`.
    pub fn start(urls: Vec<String>, timeout: Duration) -> Background<Self> {
        Background::spawn_async(async move |running| {
            let clients = urls.iter().map(|url| rpc::kv(rpc::channel(url, timeout)));
            let clients = Vec::from_iter(clients).into_iter().cycle();
            let mut ledger = Self::default();
            for (number, mut client) in clients.take_while(|_| running.is_on()).enumerate() {
                let key = format!("{PREFIX}{number:07}");
                if let Ok(response) = client.put(put_request(&key, &key)).await {
                    let header = response.into_inner().header.expect("a header");
                    ledger.revisions.insert(key, header.revision);
                    ledger.cluster_ids.insert(header.cluster_id);
                }
                tokio::time::sleep(PAUSE).await;
            }
            ledger
        })
    }

    /// Asserts that one cluster has acknowledged all writes, and that `client` reads each of them.
    pub fn check(&self, client: &BlockingClient) {
        assert_eq!(self.cluster_ids.len(), 1, "{:x?}", self.cluster_ids);
        assert_eq!(self.lost(client), [] as [&str; 0]);
    }

    /// Returns the acknowledged keys that `client` does not read with their value and revision.
    pub fn lost(&self, client: &BlockingClient) -> Vec<&str> {
        let list = wait::until_ok("a read succeeds", || client.list(PREFIX));
        let stored: BTreeMap<_, _> = list.kvs.iter().map(|kv| (&kv.key[..], kv)).collect();

        let mut lost = Vec::new();
        for (key, revision) in &self.revisions {
            let found = stored.get(key.as_bytes()).map(|kv| (&kv.value[..], kv.mod_revision));
            if found != Some((key.as_bytes(), *revision)) {
                lost.push(key.as_str());
            }
        }
        lost
    }
}

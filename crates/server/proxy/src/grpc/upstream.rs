//! The proxy's cluster client, with optional endpoint sync.
//!
//! Invariant: an in-flight RPC keeps its connections when the endpoints change.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::RwLock;
use quoin_client::{Client, Error, Options};
use quoin_log as log;
use tokio::time::sleep;

/// The cluster client, which is replaced when the endpoints change.
#[derive(Debug)]
pub(crate) struct UpstreamClient {
    options: Options,
    client: RwLock<Client>,
}

impl UpstreamClient {
    pub(crate) fn connect(options: Options) -> Result<Self, Error> {
        let client = RwLock::new(Client::connect(options.clone())?);
        Ok(Self { options, client })
    }

    /// Returns the current client.
    pub(crate) fn client(&self) -> Client {
        self.client.read().clone()
    }

    /// Polls the member list every `interval` and reconnects when the client URLs change. Never
    /// returns.
    pub(crate) async fn sync_endpoints(&self, interval: Duration) {
        let mut endpoints: BTreeSet<String> = self.options.endpoints.iter().cloned().collect();
        loop {
            sleep(interval).await;
            let found = match self.members().await {
                Ok(found) => found,
                Err(error) => {
                    log::warn!("auto sync endpoints failed", "error" => error.to_string());
                    continue;
                }
            };
            if found.is_empty() || found == endpoints {
                continue;
            }

            let urls: Vec<String> = found.iter().cloned().collect();
            let options = Options { endpoints: urls.clone(), ..self.options.clone() };
            match Client::connect(options) {
                Ok(client) => {
                    log::info!("changed the endpoints", "endpoints" => urls);
                    *self.client.write() = client;
                    endpoints = found;
                }
                Err(error) => {
                    log::warn!("auto sync endpoints failed", "error" => error.to_string());
                }
            }
        }
    }

    /// Returns the client URLs of all voting members that have started.
    async fn members(&self) -> Result<BTreeSet<String>, Error> {
        let members = self.client().member_list(true).await?.members.into_iter();
        let serving = members.filter(|member| !member.name.is_empty() && !member.is_learner);
        Ok(serving.flat_map(|member| member.client_ur_ls).collect())
    }
}

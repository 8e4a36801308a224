//! The client of the cluster, which may follow the members as they come and go.
//!
//! Invariant: a call that was begun keeps the connections that it began with.

use std::collections::BTreeSet;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use quoin_client::{Client, Error, Options};
use quoin_log as log;
use tokio::time::sleep;

/// How to reach the cluster.
#[derive(Debug)]
pub(crate) struct Upstream {
    options: Options,
    client: RwLock<Client>,
}

impl Upstream {
    pub(crate) fn connect(options: Options) -> Result<Self, Error> {
        let client = RwLock::new(Client::connect(options.clone())?);
        Ok(Self { options, client })
    }

    /// Returns the client for the next call.
    pub(crate) fn client(&self) -> Client {
        // It is replaced as a whole.
        self.client.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Asks for the members again and again and talks to them from then on. Never ends.
    pub(crate) async fn follow_members(&self, interval: Duration) {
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
                    *self.client.write().unwrap_or_else(PoisonError::into_inner) = client;
                    endpoints = found;
                }
                Err(error) => {
                    log::warn!("auto sync endpoints failed", "error" => error.to_string());
                }
            }
        }
    }

    /// Returns the client URLs of all members that have started and vote.
    async fn members(&self) -> Result<BTreeSet<String>, Error> {
        let members = self.client().member_list(true).await?.members.into_iter();
        let serving = members.filter(|member| !member.name.is_empty() && !member.is_learner);
        Ok(serving.flat_map(|member| member.client_ur_ls).collect())
    }
}

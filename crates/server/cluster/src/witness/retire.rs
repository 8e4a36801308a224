//! Disposes of a record that a membership change has made obsolete.

use quoin_log as log;
use quoin_node::RetiredRecord;
use quoin_node::raft::WitnessRecord;
use quoin_peer::Dialer;
use quoin_store::Witness;
use quoin_witness::{Error, Store};
use tokio::time::sleep;

use super::{RETRY_DELAY, WitnessClient, record};

/// Number of attempts to delete a record. One that remains only takes space.
const DELETE_ATTEMPTS: usize = 30;

impl WitnessClient {
    /// Deletes a record, or replaces it by a tombstone, in the background.
    pub(crate) fn retire(&self, retired: RetiredRecord) {
        let Witness { url, record: Some(name) } = retired.witness else { return };
        let name = self.record_name(name);
        let dialer = self.dialer.clone();
        if retired.is_forced {
            self.runtime.spawn(fence(url, name, dialer));
        } else {
            self.runtime.spawn(delete(url, name, dialer));
        }
    }
}

async fn delete(url: String, name: String, dialer: Dialer) {
    let Ok(store) = Store::open(&url, dialer) else { return };
    for _ in 0..DELETE_ATTEMPTS {
        if store.delete(&name).await.is_ok() {
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Writes the tombstone, and retries for as long as this member runs.
async fn fence(url: String, name: String, dialer: Dialer) {
    let mut has_warned = false;
    loop {
        match write_tombstone(&url, &name, dialer.clone()).await {
            Ok(true) => break,
            Err(error) if !has_warned => {
                has_warned = true;
                log::warn!("failed to retire the witness record; the former members may accept \
                    writes", "url" => &url, "error" => error.to_string());
            }
            Ok(false) | Err(_) => {}
        }
        sleep(RETRY_DELAY).await;
    }
    log::info!("retired the witness record of the former members", "url" => url, "record" => name);
}

/// Returns false if the record has changed meanwhile.
async fn write_tombstone(url: &str, name: &str, dialer: Dialer) -> Result<bool, Error> {
    let store = Store::open(url, dialer)?;
    let attempt = || async {
        let version = store.read(name).await?.map(|(_, version)| version);
        store.write(name, record::encode(&WitnessRecord::tombstone()), version.as_ref()).await
    };
    if attempt().await == Ok(true) {
        return Ok(true);
    }

    // The test finds the kind of write that the store accepts.
    store.verify(&format!("{name}-retire")).await?;
    attempt().await
}

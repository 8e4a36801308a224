//! Disposes of a record that a membership change has made obsolete.

use std::io;
use std::sync::Arc;

use quoin_datadir::{DataDir, Marker, choice};
use quoin_log as log;
use quoin_node::RetiredRecord;
use quoin_peer::Dialer;
use quoin_raft::WitnessRecord;
use quoin_store::Witness;
use quoin_vfs::FileSystem;
use quoin_witness::{Error, Store};
use tokio::time::sleep;

use super::setting::CHECK_PERIOD;
use super::{RETRY_DELAY, WitnessClient, record};

/// Number of attempts to delete a record. One that remains only takes space.
const DELETE_ATTEMPTS: usize = 30;

impl WitnessClient {
    /// Deletes an obsolete witness record in the background, unless the other voters were removed
    /// by force.
    ///
    /// Those voters may still run, so [`Self::fence`] must replace their record with a tombstone. A
    /// marker file notes that, because a later start may not apply the forced change again.
    pub(crate) fn retire(&self, retired: RetiredRecord, fs: &dyn FileSystem, dir: &DataDir) {
        if retired.is_forced {
            let json = serde_json::to_string(&retired.witness).expect("a witness serializes");
            choice::begin_retirement(fs, dir, &json).unwrap_or_else(log_marker_error);
            self.observations.lock().forced = Some(retired.witness);
        } else if let Witness { url, record: Some(name) } = retired.witness {
            self.runtime.spawn(delete(url, self.record_name(name), self.dialer.clone()));
        }
    }

    /// After a forced new cluster, replaces the former witness record with a tombstone, so that the
    /// former members cannot form a quorum with the witness.
    ///
    /// Does nothing if no tombstone is pending. Retries until it succeeds or the witness is
    /// removed.
    pub async fn fence(self: Arc<Self>, fs: Arc<dyn FileSystem>, dir: DataDir) {
        let stored = || read_pending(fs.as_ref(), &dir).map_err(log_marker_error).ok()?;
        let pending = self.observations.lock().forced.take().or_else(stored);
        let Some(Witness { url, record: Some(name) }) = pending else { return };
        let name = self.record_name(name);

        let witness_removed = async {
            while self.member.view().membership().witness().is_some() {
                sleep(CHECK_PERIOD).await;
            }
        };
        tokio::select! {
            () = self.retry_tombstone(&url, &name) => {
                log::info!("retired the witness record of the former members",
                    "url" => &url, "record" => &name);
            }
            () = witness_removed => {
                log::warn!("gave up retiring the witness record; the former members may accept \
                    writes", "url" => &url);
            }
        }

        self.observations.lock().fence_error = None;
        choice::end_retirement(fs.as_ref(), &dir).unwrap_or_else(log_marker_error);
    }

    /// Retries until the record `name` is a tombstone, which denies the witness to the members that
    /// were removed by force. Logs only the first failure.
    async fn retry_tombstone(&self, url: &str, name: &str) {
        loop {
            match write_tombstone(url, name, self.dialer.clone()).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => {
                    let text = format!("the former members may accept writes: {error}");
                    if self.observations.lock().fence_error.replace(text).is_none() {
                        log::warn!("failed to retire the witness record; the former members may \
                            accept writes", "url" => url.to_owned(), "error" => error.to_string());
                    }
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns the witness whose record still needs a tombstone after a forced new cluster, if any.
fn read_pending(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<Option<Witness>> {
    let Some(json) = Marker::Tombstone.read(fs, dir)? else { return Ok(None) };
    Ok(serde_json::from_str(&json)?)
}

fn log_marker_error(error: impl ToString) {
    log::error!("failed to access the pending tombstone", "error" => error.to_string());
}

/// Deletes an obsolete witness record. Best effort: one that remains only takes space.
async fn delete(url: String, name: String, dialer: Dialer) {
    let Ok(store) = Store::open(&url, dialer) else { return };
    for _ in 0..DELETE_ATTEMPTS {
        if store.delete(&name).await.is_ok() {
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Replaces the record `name` with a tombstone by compare-and-swap. Returns false if the record has
/// changed meanwhile.
async fn write_tombstone(url: &str, name: &str, dialer: Dialer) -> Result<bool, Error> {
    let store = Store::open(url, dialer)?;
    let attempt = || async {
        let version = store.read(name).await?.map(|(_, version)| version);
        store.write(name, record::encode(&WitnessRecord::tombstone()), version.as_ref()).await
    };

    if attempt().await == Ok(true) {
        return Ok(true);
    }

    // S3 stores differ in the checksums and `If-Match` quoting that they accept. `verify` finds the
    // right form on a scratch record, and the client then uses it.
    store.verify(&format!("{name}-retire")).await?;
    attempt().await
}

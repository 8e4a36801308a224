//! Proves that this voter could write the witness's record, as a failover requires.
//!
//! The voter replaces the record with the same bytes, by compare-and-swap. A read would not notice
//! a full disk or read-only credentials.
//!
//! In a bucket with SSE-KMS, this write can make a concurrent failover repeat a request.

use std::sync::Arc;
use std::time::Duration;

use quoin_store::Witness;
use quoin_witness::{Error, Store};
use tokio::time::Instant;

use super::setting::CHECK_PERIOD;
use super::status::WitnessRecordError;
use super::{ATTEMPTS_MAX, RETRY_DELAY, WitnessClient};

/// The pause after a successful check.
const WRITE_PERIOD: Duration = Duration::from_secs(10);

impl WitnessClient {
    /// Tests that this voter can write the witness's record, as a failover requires: at once for a
    /// new record, and then periodically. Never returns.
    pub async fn check_writes(self: Arc<Self>) {
        let mut checked = None;
        let mut checked_at = Instant::now();
        let mut poller = self.member.view_changes.poller(CHECK_PERIOD);

        loop {
            let has_failed = self.observations.lock().has_failed_write();
            // Postpone the check during an election. In some stores it changes the record's
            // version, which would make a candidate's compare-and-swap fail.
            if self.member.leader() == 0 && !has_failed {
                checked_at = Instant::now();
            }

            let pause = if has_failed { RETRY_DELAY } else { WRITE_PERIOD };
            let witness = self.member.view().membership().witness().cloned();
            if let Some(Witness { url, record: Some(name) }) = witness
                && !self.member.is_learner()
                && (checked != Some(name) || checked_at.elapsed() >= pause)
            {
                let result = self.check_write(&url, name).await;
                checked = Some(name);
                checked_at = Instant::now();
                self.observe(&url, name, |seen| seen.observe_write(result));
            }

            let has_witness = self.member.peek().membership().witness().is_some();
            poller.next(has_witness).await;
        }
    }

    /// Proves write access by replacing the witness's record with the same bytes. A read would not
    /// notice a full disk or read-only credentials.
    async fn check_write(&self, url: &str, name: u64) -> Result<(), WitnessRecordError> {
        let store = self.store(url)?;
        let name = self.record_name(name);
        let scratch = format!("{name}-{:016x}", self.member.id);
        let is_replaced = rewrite(&store, &name, &scratch).await?;
        if is_replaced { Ok(()) } else { Err(WitnessRecordError::NotReplaced) }
    }
}

/// Replaces the record `name` with the same bytes, to prove write access. Returns false if it is
/// missing or keeps changing.
async fn rewrite(store: &Store, name: &str, scratch: &str) -> Result<bool, Error> {
    let mut rejected = None;
    for _ in 0..ATTEMPTS_MAX {
        let Some((bytes, version)) = store.read(name).await? else { break };
        // The store has rejected its current version. `verify` uses the record `scratch` to find
        // the `If-Match` quoting that it accepts, and the client then uses that.
        if rejected.as_ref() == Some(&version) {
            store.verify(scratch).await?;
        }

        if store.write(name, bytes, Some(&version)).await? {
            return Ok(true);
        }
        rejected = Some(version);
    }
    Ok(false)
}

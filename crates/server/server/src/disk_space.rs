//! Polls the free disk space for the disk budget, and wakes the node when the pressure changes.
//!
//! See `quoin_datadir::budget` for the budget, its reserve and the levels of pressure.

use std::sync::Arc;
use std::time::Duration;

use quoin_datadir::budget::Budget;
use quoin_runtime::{NodeHandle, next_period};
use tokio::task::spawn_blocking;

/// How often the free space is measured while the member writes little.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Polls the budget, which also maintains its reserve. Never returns.
pub(crate) async fn poll(member: Arc<NodeHandle>, budget: Arc<Budget>) {
    loop {
        let before = member.space.pressure();
        let budget = Arc::clone(&budget);
        let polled = spawn_blocking(move || budget.poll()).await;
        if polled.is_ok_and(|pressure| pressure != before) {
            member.wake();
        }
        next_period(POLL_INTERVAL).await;
    }
}

//! Fits a member into its cgroup's memory limit.

use std::sync::Arc;
use std::time::Duration;

use quoin_config::Config;
use quoin_log as log;
use quoin_node::MemoryBudget;
use quoin_peer::Transport;
use quoin_peer::limits::STREAM_BYTES;
use quoin_response_budget::ResponseBudget;
use quoin_runtime::{NodeHandle, next_period};

/// How often the limit is read again. The kernel has no notification for a change.
const LIMIT_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the budget with which a member starts.
pub(crate) fn initial_budget(config: &Config) -> MemoryBudget {
    let limit_bytes = quoin_platform::memory_limit().unwrap_or(None);
    let budget = budget_for(limit_bytes, config);
    if budget.limit_bytes().is_some() {
        log_limit(budget);
    }
    budget
}

/// Returns the bytes that may be queued for a peer. The queue of a stalled one would keep entries
/// that the log has discarded.
pub(crate) fn stream_bytes(budget: MemoryBudget) -> usize {
    STREAM_BYTES.min(budget.retained_bytes())
}

/// Resizes the member's buffers whenever its limit changes, as when a pod is resized in place.
/// Never returns.
pub(crate) async fn follow_limit(
    member: Arc<NodeHandle>,
    config: Arc<Config>,
    transport: Arc<Transport>,
    responses: Arc<ResponseBudget>,
) {
    loop {
        next_period(LIMIT_INTERVAL).await;
        // A failed read does not lift the limit.
        let Ok(limit_bytes) = quoin_platform::memory_limit() else { continue };

        let budget = budget_for(limit_bytes, &config);
        responses.resize(budget.response_bytes());
        if budget != member.memory() {
            member.set_memory(budget);
            transport.set_stream_bytes(stream_bytes(budget));
            log_limit(budget);
        }
    }
}

/// Divides a limit. The cache keeps to its share, unless the operator has chosen its size.
fn budget_for(limit_bytes: Option<u64>, config: &Config) -> MemoryBudget {
    let limit_bytes = limit_bytes.and_then(|bytes| bytes.try_into().ok());
    let budget = limit_bytes.map_or(MemoryBudget::UNLIMITED, MemoryBudget::new);

    let cache_bytes = config.memory_budget_bytes;
    if cache_bytes == Config::default().memory_budget_bytes {
        budget.with_cache(cache_bytes.min(budget.cache_bytes()))
    } else {
        budget.with_cache(cache_bytes)
    }
}

fn log_limit(budget: MemoryBudget) {
    let limit_bytes = budget.limit_bytes().unwrap_or(0) as u64;
    log::info!("sizing buffers for the memory limit", "limit-bytes" => limit_bytes);
}

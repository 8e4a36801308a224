//! Fits a member into its cgroup's memory limit, and makes the allocator of the `etcd` process
//! return unused memory to the operating system.
//!
//! The allocator purges memory one second after it is freed, but only checks when a thread frees a
//! whole page. A member that goes idle after heavy load frees no pages, so it would keep its peak
//! memory usage indefinitely.

use std::hint::black_box;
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

/// The interval between purge triggers, equal to the allocator's purge delay.
const INTERVAL: Duration = Duration::from_secs(1);
/// An allocation of this size gets its own page, which is freed along with it.
const PAGE_BYTES: usize = 4 << 20;

/// Up to this limit, the memory that a busy member frees in one second is too much to keep.
const SMALL_LIMIT_BYTES: u64 = 512 << 20;
const PURGE_DELAY_VARIABLE: &str = "MIMALLOC_PURGE_DELAY";

/// Makes the allocator return freed memory at once if the limit is small, unless the operator has
/// chosen a delay. Call this before spawning any thread.
///
/// The allocator reads its options before `main`, so this executes the program again.
pub(crate) fn fit_allocator() {
    let limit_bytes = quoin_platform::memory_limit().unwrap_or(None);
    let is_small = limit_bytes.is_some_and(|bytes| bytes <= SMALL_LIMIT_BYTES);
    // After a start through the dynamic loader, the process's executable is that loader.
    let executable = std::env::current_exe().unwrap_or_default();
    let is_loader =
        executable.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"ld-"));

    if is_small && !is_loader && std::env::var_os(PURGE_DELAY_VARIABLE).is_none() {
        let error = quoin_runtime::exec_self(&[(PURGE_DELAY_VARIABLE, "0")]);
        log::warn!("failed to configure the allocator for the memory limit",
            "error" => error.to_string());
    }
}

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

/// Periodically allocates and frees a page to trigger the allocator's purge. Never returns.
pub(crate) async fn purge_periodically() {
    loop {
        next_period(INTERVAL).await;
        // The buffer is never written, so it uses no physical memory.
        drop(black_box(Vec::<u8>::with_capacity(PAGE_BYTES)));
    }
}

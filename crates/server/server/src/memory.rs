//! Fits a member into its cgroup's memory limit, and makes the allocator of the `etcd` process
//! return unused memory to the operating system.
//!
//! The allocator purges memory one second after it is freed, but only checks when a thread frees a
//! whole page. A member that goes idle after heavy load frees no pages, so it would keep its peak
//! memory usage indefinitely.

use std::hint::black_box;
use std::time::Duration;

use quoin_config::Config;
use quoin_log as log;
use quoin_node::MemoryBudget;
use quoin_runtime::next_period;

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
    let is_small = quoin_platform::memory_limit().is_some_and(|bytes| bytes <= SMALL_LIMIT_BYTES);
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

/// Returns the budget for the memory limit of this process.
pub(crate) fn budget() -> MemoryBudget {
    let limit_bytes = quoin_platform::memory_limit().and_then(|bytes| bytes.try_into().ok());
    limit_bytes.map_or(MemoryBudget::UNLIMITED, MemoryBudget::new)
}

/// Shrinks the cache to its share of the budget, unless the operator has chosen its size.
pub(crate) fn fit_cache(config: &mut Config) {
    let Some(limit_bytes) = quoin_platform::memory_limit() else { return };

    let is_default = config.memory_budget_bytes == Config::default().memory_budget_bytes;
    if is_default {
        config.memory_budget_bytes = config.memory_budget_bytes.min(budget().cache_bytes());
    }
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

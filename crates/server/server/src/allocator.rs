//! Makes the allocator of the `etcd` process return unused memory to the operating system.
//!
//! mimalloc purges memory some time after it is freed, but only checks while a thread allocates. A
//! member that goes idle after heavy load would keep its peak memory usage indefinitely.

use std::ffi::c_long;
use std::sync::OnceLock;
use std::time::Duration;

use mimalloc::sys::{mi_option_arena_purge_mult, mi_option_purge_delay, mi_option_t};
use quoin_runtime::next_period;

/// The interval between purges, equal to the allocator's purge delay.
const INTERVAL: Duration = Duration::from_secs(1);
/// Up to this limit, the memory that a busy member frees in one second is too much to keep.
const SMALL_LIMIT_BYTES: u64 = 512 << 20;

/// Unset in an application that embeds the member, which chooses its own allocator.
static INSTALLED: OnceLock<Allocator> = OnceLock::new();

/// The controls of a program's global allocator.
///
/// The program passes them in. A direct call would link mimalloc into every application that embeds
/// a member, and its constructor turns off huge pages for the whole process.
#[derive(Clone, Copy, Debug)]
pub struct Allocator {
    collect: fn(bool),
    set_option: fn(mi_option_t, c_long),
}

impl Allocator {
    /// The controls of [`mimalloc::MiMalloc`].
    pub const MIMALLOC: Self =
        Self { collect: mimalloc::collect, set_option: mimalloc::option_set };

    /// Sets the purge delay, to zero under a small limit. Call this before spawning any thread.
    pub(crate) fn install(self) {
        self.set_default("MIMALLOC_ARENA_PURGE_MULT", mi_option_arena_purge_mult, 1);

        let limit_bytes = quoin_platform::memory_limit().unwrap_or(None);
        if limit_bytes.is_some_and(|bytes| bytes <= SMALL_LIMIT_BYTES) {
            self.set_default("MIMALLOC_PURGE_DELAY", mi_option_purge_delay, 0);
        }

        INSTALLED.get_or_init(|| self);
    }

    /// Returns the allocator of the `etcd` program, if this process is one.
    pub(crate) fn installed() -> Option<Self> {
        INSTALLED.get().copied()
    }

    /// Returns the memory whose delay has passed, once a second. Never returns.
    pub(crate) async fn purge_periodically(self) {
        loop {
            next_period(INTERVAL).await;
            let ignores_delay = false;
            (self.collect)(ignores_delay);
        }
    }

    /// Sets an option, unless the operator has set its variable.
    fn set_default(self, variable: &str, option: mi_option_t, value: c_long) {
        if std::env::var_os(variable).is_none() {
            (self.set_option)(option, value);
        }
    }
}

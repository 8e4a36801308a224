//! The number of CPUs that a Go program would use.

/// Returns `GOMAXPROCS` if it is a positive number, and otherwise the number of CPUs that the
/// process's affinity and CPU quota allow.
pub fn max_processors() -> usize {
    let configured = std::env::var("GOMAXPROCS").ok().and_then(|text| text.parse().ok());
    configured.or_else(|| std::thread::available_parallelism().ok()).map_or(1, usize::from)
}

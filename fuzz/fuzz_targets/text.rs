//! See `quoin_fuzz::TARGETS`.
#![no_main]

libfuzzer_sys::fuzz_target!(
    // Remove libFuzzer's panic hook, which aborts even on YAML scanner panics that
    // `quoin_yaml` catches. Uncaught panics still fail the run.
    init: drop(std::panic::take_hook()),
    |data: &[u8]| quoin_fuzz::text(data)
);

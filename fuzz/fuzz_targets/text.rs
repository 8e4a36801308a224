//! See `quoin_fuzz::TARGETS`.
#![no_main]

libfuzzer_sys::fuzz_target!(
    // libFuzzer's hook aborts even at the panics of the YAML scanner, which `quoin_gocompat::yaml` catches.
    // Without it, those that reach this far still end the run.
    init: drop(std::panic::take_hook()),
    |data: &[u8]| quoin_fuzz::text(data)
);

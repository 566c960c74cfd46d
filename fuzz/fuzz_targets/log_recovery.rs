//! The libFuzzer entry point for `checks::log_recovery`, which documents the checked properties.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| checks::log_recovery::check(data));

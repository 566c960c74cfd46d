//! The libFuzzer entry point for `checks::certificate`, which documents the checked properties.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| checks::certificate::check(data));

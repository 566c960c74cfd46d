//! The libFuzzer entry point for `checks::inventory`, which documents the checked properties.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| checks::inventory::check(data));

//! The libFuzzer entry point for `checks::settings`, which documents the checked properties.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| checks::settings::check(data));

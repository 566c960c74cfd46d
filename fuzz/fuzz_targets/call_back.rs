//! The libFuzzer entry point for `checks::call_back`, which documents the checked properties.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| checks::call_back::check(data));

//! Property tests for the encodings of all requests, responses, peer messages and log records.
//!
//! `paxos_values`, `store_values` and `peer_values` generate the test values. They use exhaustive
//! `match` patterns, so a new variant or field causes a compile error until a generator covers it.
//! `round_trips` then tests its encoding, and `fuzz_seeds` checks that it occurs in a seed input
//! for the fuzzers.

mod fuzz_seeds;
mod generate;
mod paxos_values;
mod peer_values;
mod round_trips;
mod store_values;

use bytes::Bytes;

/// Runs an encoder on an empty buffer, and returns the bytes that it appended.
fn written(encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::new();
    encode(&mut out);
    out.into()
}

//! Property tests for the encodings of all requests, responses, peer messages and log records.
//!
//! The tests are inside the crate, because a `#[non_exhaustive]` enum can be matched exhaustively
//! only in its own crate. After a variant or field is added, the tests do not compile until it is
//! listed in `paxos_values`, `store_values` or `peer_values`. Then `round_trips` tests its
//! encoding, and `fuzz_seeds` requires a seed that contains it.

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

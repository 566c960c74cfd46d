//! Property tests of every request, response, message between nodes and log record.
//!
//! They are inside the crate because only there can a `match` on a `#[non_exhaustive]` enum be
//! exhaustive. A new variant or field does not compile until it is listed in `paxos_values`,
//! `store_values` or `peer_values`. From then on `round_trips` tests its encoding, and `fuzz_seeds`
//! requires a seed that contains it.

mod fuzz_seeds;
mod generate;
mod paxos_values;
mod peer_values;
mod round_trips;
mod store_values;

use bytes::Bytes;

/// The output of an encoder that appends to a buffer.
fn written(encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::new();
    encode(&mut out);
    out.into()
}

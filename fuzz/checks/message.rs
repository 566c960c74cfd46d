//! Fuzzes the decoders of MessagePack messages and log records.
//!
//! A decoded value must round-trip. Its encoding must fail to decode if it is truncated or has
//! trailing bytes.

use bytes::Bytes;
use paxos_ssh_core::codec::command::decode_command;
use paxos_ssh_core::codec::marks::{decode_upkeep, encode_upkeep, marked, split_mark};
use paxos_ssh_interface::internal::wire::encode_request;
use paxos_ssh_interface::wire::rpc::decode_response;
use paxos_ssh_server::formats::log::record::{
    decode_checkpoint, decode_record, encode_checkpoint, encode_record,
};
use paxos_ssh_server::formats::log::snapshot_head::{decode_head, encode_head};
use paxos_ssh_server::formats::peer::envelope::{PeerMessage, decode_peer, encode_peer};
use paxos_ssh_server::formats::peer::message::{decode_message, encode_message};
use paxos_ssh_server::internal::fuzzing::{
    Renewal, decode_request, encode_command, encode_response,
};
use std::fmt::Debug;

/// Input: one byte that selects the decoder, followed by the message.
///
/// # Panics
/// If a checked property is violated.
pub fn check(data: &[u8]) {
    decodes(data);
}

/// The same as [`check`]. Returns whether a decoder accepted the input.
pub fn decodes(data: &[u8]) -> bool {
    let Some((which, body)) = data.split_first() else { return false };
    let body = &Bytes::copy_from_slice(body);
    match which % 6 {
        0 => peer_message(body),
        1 => stable(body, decode_message, encode_message),
        2 => {
            stable(body, decode_record, |it| written(|out| encode_record(it, out)))
                | stable(body, decode_checkpoint, |it| written(|out| encode_checkpoint(it, out)))
                | stable(body, |it| decode_head(it), |it| written(|out| encode_head(it, out)))
        }
        3 => {
            if let (Some(mark), command) = split_mark(body) {
                assert_eq!(split_mark(&marked(mark, command)), (Some(mark), command));
            }
            stable(body, decode_command, encode_command)
                | stable(body, |bytes| decode_upkeep(bytes), |upkeep| encode_upkeep(*upkeep))
                | stable(body, |bytes| Renewal::decode(bytes).ok_or(()), Renewal::encode)
        }
        4 => stable_once_encoded(body, decode_request, |(id, timeout, request)| {
            written(|out| encode_request(*id, *timeout, request, out))
        }),
        _ => stable_once_encoded(body, decode_response, |(id, response)| {
            written(|out| encode_response(*id, response.as_ref(), out))
        }),
    }
}

fn peer_message(body: &Bytes) -> bool {
    let Ok(message) = decode_peer(body) else { return false };
    match message {
        // A refusal decodes with any error code, but is encoded with a generic code.
        PeerMessage::Members(_) => stable_once_encoded(body, decode_peer, encode_peer),
        _ => stable(body, decode_peer, encode_peer),
    }
}

/// Like [`stable`], for encoders that leave out something that their decoder accepts, such as the
/// request id of a get. The tests in `src/server/formats/properties` state what may be left out.
fn stable_once_encoded<T: PartialEq + Debug, E: Debug>(
    body: &Bytes,
    decode: fn(&Bytes) -> Result<T, E>,
    encode: impl Fn(&T) -> Bytes,
) -> bool {
    let Ok(meant) = decode(body) else { return false };
    assert!(stable(&encode(&meant), decode, encode), "once encoded, it does not decode");
    true
}

fn written(write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::new();
    write(&mut out);
    Bytes::from(out)
}

/// Asserts that a decoded value round-trips, and that truncated or extended encodings are rejected.
/// Returns whether `body` decodes.
pub fn stable<T: PartialEq + Debug, E: Debug>(
    body: &Bytes,
    decode: fn(&Bytes) -> Result<T, E>,
    encode: impl Fn(&T) -> Bytes,
) -> bool {
    let Ok(meant) = decode(body) else { return false };
    let encoded = encode(&meant);
    let again = decode(&encoded).expect("what was encoded here decodes");
    assert_eq!(again, meant, "it means something else once encoded again");
    assert_eq!(encode(&again), encoded, "one value has two encodings");
    // Truncate at an offset derived from the input's length, in the middle, and before the last
    // byte.
    for cut in [body.len() % encoded.len(), encoded.len() / 2, encoded.len() - 1] {
        assert!(decode(&encoded.slice(..cut)).is_err(), "cut at {cut}, it still decodes");
    }
    let longer = Bytes::from([&encoded[..], &[0xc0]].concat());
    assert!(decode(&longer).is_err(), "with a byte more it still decodes");
    true
}

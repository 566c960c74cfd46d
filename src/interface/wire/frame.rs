//! Length-prefixed framing of messages on an SSH channel, and the `Hello` handshake between nodes.
//!
//! ```text
//! u32 big-endian: length of what follows | u8 format version | u8 kind | body
//! ```
//!
//! Frames have no checksum, because SSH already encrypts and authenticates the channel.
//!
//! The decoder accepts input in chunks of any size, and copies each body into its own buffer.
//! Without the copy, a small, long-lived value would keep a whole 64 KiB receive buffer in memory.
//! One copy per frame is cheap compared with decrypting the frame.
//!
//! The length field is not trusted, so a large body's buffer is not allocated all at once. It grows
//! as the bytes arrive, up to exactly the size of the body.

use bytes::{BufMut, Bytes, BytesMut};
use serde::de::{Error as _, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;

/// The maximum value of the length field. It leaves room for a batch of several commands of 1 MiB
/// each. A peer that sends a larger length is broken or hostile.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// The maximum size of a frame's body.
pub const BODY_BYTES_MAX: usize = FRAME_BYTES_MAX - VERSION_AND_KIND_BYTES;

/// The frame format version. No other version is written or accepted.
pub const FRAME_VERSION: u8 = 1;

/// The oldest and the newest supported version of the peer protocol. Both are sent in [`Hello`].
///
/// Every release that speaks protocol 8 also supports cluster version 8 (the version of the
/// replicated data formats). A node may therefore raise the cluster to that version without asking
/// its peers.
pub const PROTOCOL_VERSIONS: (u16, u16) = (8, CHECKSUMS_PROTOCOL);

/// The first protocol version in which a snapshot is sent with the checksums of its last entries,
/// and in which a node tells a peer that the peer is ahead of a confirmed leader.
pub const CHECKSUMS_PROTOCOL: u16 = 9;

/// The size of a frame's header.
pub const HEADER_BYTES: usize = 4 + VERSION_AND_KIND_BYTES;

const VERSION_AND_KIND_BYTES: usize = 2;

/// The maximum memory to preallocate for a body, so that a forged length cannot waste memory.
const BODY_RESERVE_BYTES: usize = 64 << 10;

/// The maximum length of each string in a [`Hello`].
const HELLO_TEXT_BYTES_MAX: usize = 256;

/// The type of a frame's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FrameKind {
    /// The first frame of a link, in each direction: a [`Hello`].
    Hello,
    /// A message between nodes.
    Message,
    /// A request from an RPC client.
    Request,
    /// A response to an RPC client.
    Answer,
}

impl FrameKind {
    fn code(self) -> u8 {
        match self {
            FrameKind::Hello => 1,
            FrameKind::Message => 2,
            FrameKind::Request => 3,
            FrameKind::Answer => 4,
        }
    }

    fn from_code(code: u8) -> Option<FrameKind> {
        match code {
            1 => Some(FrameKind::Hello),
            2 => Some(FrameKind::Message),
            3 => Some(FrameKind::Request),
            4 => Some(FrameKind::Answer),
            _ => None,
        }
    }
}

/// One whole frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The type of the body.
    pub kind: FrameKind,
    /// The body alone, without the header.
    pub body: Bytes,
}

/// A framing error. After any such error, the rest of the stream cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The length field is above [`FRAME_BYTES_MAX`].
    #[error(
        "a frame claims {0} bytes, but the limit is {FRAME_BYTES_MAX}; \
         the sender is broken, or does not speak this protocol"
    )]
    Oversized(u64),
    /// The length field is too small to cover the version and kind bytes.
    #[error("a frame claims {0} bytes, too few for its own header; the sender is broken")]
    Undersized(u64),
    /// The format version is unknown.
    #[error(
        "a frame has format version {0}, but this binary supports only {FRAME_VERSION}; upgrade \
         the older of the two nodes"
    )]
    Version(u8),
    /// The frame kind is unknown.
    #[error("a frame has the unknown kind {0}; upgrade the older of the two nodes")]
    Kind(u8),
    /// The body of a `Hello` frame is invalid.
    #[error(
        "cannot decode a hello message ({0}); the sender is broken, or does not speak this \
         protocol"
    )]
    Hello(String),
}

/// Returns the header of a frame whose body has `body_bytes` bytes.
///
/// Panics if the body exceeds [`BODY_BYTES_MAX`]. Callers must split larger messages first.
#[inline]
pub fn frame_header(kind: FrameKind, body_bytes: usize) -> [u8; HEADER_BYTES] {
    assert!(body_bytes <= BODY_BYTES_MAX, "a body of {body_bytes} bytes exceeds the frame limit");
    let length = u32::try_from(body_bytes + VERSION_AND_KIND_BYTES).expect("the limit fits in u32");
    let [a, b, c, d] = length.to_be_bytes();
    [a, b, c, d, FRAME_VERSION, kind.code()]
}

/// Appends a frame to `out`. Like [`frame_header`], panics if the body is too large.
pub fn put_frame(out: &mut BytesMut, kind: FrameKind, body: &[u8]) {
    out.reserve(HEADER_BYTES + body.len());
    out.put_slice(&frame_header(kind, body.len()));
    out.put_slice(body);
}

/// An incremental decoder that extracts frames from a byte stream.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    header: [u8; HEADER_BYTES],
    /// The number of header bytes received so far.
    header_bytes: usize,
    body: Vec<u8>,
    /// The full size of the body, according to the header.
    body_bytes: usize,
    failed: Option<FrameError>,
}

impl FrameDecoder {
    /// Creates a decoder for a new stream.
    pub fn new() -> FrameDecoder {
        FrameDecoder::default()
    }

    /// Consumes bytes from the front of `input` and returns the next complete frame, or `None` once
    /// `input` is exhausted. After an error, every later call returns the same error.
    pub fn next(&mut self, input: &mut &[u8]) -> Result<Option<Frame>, FrameError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let outcome = self.advance(input);
        if let Err(error) = &outcome {
            self.failed = Some(error.clone());
        }
        outcome
    }

    /// Returns the total size of the body that is being received, or 0 before its header is
    /// complete.
    pub fn awaited(&self) -> usize {
        if self.header_bytes < HEADER_BYTES { 0 } else { self.body_bytes }
    }

    /// Returns the part of the current body that has arrived.
    #[inline]
    pub fn partial_body(&self) -> &[u8] {
        &self.body
    }

    fn advance(&mut self, input: &mut &[u8]) -> Result<Option<Frame>, FrameError> {
        if self.header_bytes < HEADER_BYTES {
            let taken = input.len().min(HEADER_BYTES - self.header_bytes);
            let (head, rest) = input.split_at(taken);
            self.header[self.header_bytes..][..taken].copy_from_slice(head);
            self.header_bytes += taken;
            *input = rest;
            self.check_length()?;
            if self.header_bytes < HEADER_BYTES {
                return Ok(None);
            }
            self.check_version_and_kind()?;
            self.body = Vec::with_capacity(self.body_bytes.min(BODY_RESERVE_BYTES));
        }
        let taken = input.len().min(self.body_bytes - self.body.len());
        let (head, rest) = input.split_at(taken);
        if self.body.capacity() - self.body.len() < taken {
            // Double the capacity, but cap it at the body's size, so that no memory is wasted.
            let wanted = (self.body.capacity() * 2).max(self.body.len() + taken);
            self.body.reserve_exact(wanted.min(self.body_bytes) - self.body.len());
        }
        self.body.extend_from_slice(head);
        *input = rest;
        if self.body.len() < self.body_bytes {
            return Ok(None);
        }
        self.header_bytes = 0;
        let kind = self.kind()?;
        Ok(Some(Frame { kind, body: Bytes::from(std::mem::take(&mut self.body)) }))
    }

    /// Validates the length field as soon as its four bytes have arrived, so that the caller does
    /// not wait for the rest of an invalid frame.
    fn check_length(&mut self) -> Result<(), FrameError> {
        if self.header_bytes < 4 {
            return Ok(());
        }
        let [a, b, c, d, ..] = self.header;
        let length = u32::from_be_bytes([a, b, c, d]);
        let bytes = usize::try_from(length).unwrap_or(usize::MAX);
        if bytes > FRAME_BYTES_MAX {
            return Err(FrameError::Oversized(u64::from(length)));
        }
        self.body_bytes = bytes
            .checked_sub(VERSION_AND_KIND_BYTES)
            .ok_or(FrameError::Undersized(u64::from(length)))?;
        Ok(())
    }

    fn check_version_and_kind(&self) -> Result<(), FrameError> {
        let [_, _, _, _, version, _] = self.header;
        if version != FRAME_VERSION {
            return Err(FrameError::Version(version));
        }
        self.kind().map(|_| ())
    }

    fn kind(&self) -> Result<FrameKind, FrameError> {
        let [.., code] = self.header;
        FrameKind::from_code(code).ok_or(FrameError::Kind(code))
    }
}

/// The first message that each node sends on a peer link. It lets the receiver detect at once that
/// the sender has an incompatible version or belongs to another cluster. It plays no part in
/// authentication, which relies on SSH certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The oldest and the newest version of the peer protocol that the sender supports.
    pub protocol: (u16, u16),
    /// The cluster id as text, or an empty string if the sender does not know it yet.
    pub cluster: String,
    /// The node id that the sender claims.
    pub node: u64,
    /// The sender's software version, for log messages.
    pub software: String,
}

/// The encoded form of `Hello`. Fields: format version, oldest protocol, newest protocol, cluster
/// id, node id, software version.
///
/// The decoder ignores extra fields, so a later release may add some.
#[derive(Serialize)]
struct HelloFields(u8, u16, u16, String, u64, String);

impl<'de> Deserialize<'de> for HelloFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<HelloFields, D::Error> {
        deserializer.deserialize_seq(HelloVisitor)
    }
}

struct HelloVisitor;

impl<'de> Visitor<'de> for HelloVisitor {
    type Value = HelloFields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the fields of a hello")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<HelloFields, A::Error> {
        fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(
            fields: &mut A,
            at: usize,
        ) -> Result<T, A::Error> {
            fields.next_element()?.ok_or_else(|| A::Error::invalid_length(at, &HelloVisitor))
        }
        let known = HelloFields(
            next(&mut fields, 0)?,
            next(&mut fields, 1)?,
            next(&mut fields, 2)?,
            next(&mut fields, 3)?,
            next(&mut fields, 4)?,
            next(&mut fields, 5)?,
        );
        // Skip any fields that a later release has added.
        while fields.next_element::<IgnoredAny>()?.is_some() {}
        Ok(known)
    }
}

const HELLO_VERSION: u8 = 1;

impl Hello {
    /// Returns the newest protocol version that both nodes support, if there is one.
    pub fn common_protocol(&self, other: &Hello) -> Option<u16> {
        let newest = self.protocol.1.min(other.protocol.1);
        let oldest = self.protocol.0.max(other.protocol.0);
        (oldest <= newest).then_some(newest)
    }
}

/// Encodes the body of a [`FrameKind::Hello`] frame.
pub fn encode_hello(hello: &Hello) -> Bytes {
    let (oldest, newest) = hello.protocol;
    let fields = HelloFields(
        HELLO_VERSION,
        oldest,
        newest,
        hello.cluster.clone(),
        hello.node,
        hello.software.clone(),
    );
    Bytes::from(rmp_serde::to_vec(&fields).expect("numbers and strings always encode"))
}

/// Decodes the body of a [`FrameKind::Hello`] frame.
pub fn decode_hello(body: &[u8]) -> Result<Hello, FrameError> {
    let fields: HelloFields =
        rmp_serde::from_slice(body).map_err(|error| FrameError::Hello(error.to_string()))?;
    let HelloFields(version, oldest, newest, cluster, node, software) = fields;
    if version != HELLO_VERSION {
        return Err(FrameError::Hello(format!("its version is {version}, not {HELLO_VERSION}")));
    }
    if cluster.len() > HELLO_TEXT_BYTES_MAX || software.len() > HELLO_TEXT_BYTES_MAX {
        return Err(FrameError::Hello(format!("a string exceeds {HELLO_TEXT_BYTES_MAX} bytes")));
    }
    Ok(Hello { protocol: (oldest, newest), cluster, node, software })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn decode_all(decoder: &mut FrameDecoder, mut input: &[u8]) -> Result<Vec<Frame>, FrameError> {
        let mut frames = Vec::new();
        while let Some(frame) = decoder.next(&mut input)? {
            frames.push(frame);
        }
        assert!(input.is_empty(), "the decoder stopped before the input was used up");
        Ok(frames)
    }

    #[test]
    fn a_frame_has_the_bytes_it_always_had() {
        let mut out = BytesMut::new();
        put_frame(&mut out, FrameKind::Message, b"abc");
        assert_eq!(&out[..], [0, 0, 0, 5, 1, 2, b'a', b'b', b'c']);
    }

    #[test]
    fn a_hello_has_the_bytes_it_always_had() {
        let hello = Hello {
            protocol: (1, 1),
            cluster: "ab".to_string(),
            node: 3,
            software: "0.1".to_string(),
        };
        let body = encode_hello(&hello);
        assert_eq!(&body[..], b"\x96\x01\x01\x01\xa2ab\x03\xa30.1");
        assert_eq!(decode_hello(&body), Ok(hello));
    }

    #[test]
    fn a_hello_may_be_longer_in_newer_programs() {
        let hello = Hello {
            protocol: PROTOCOL_VERSIONS,
            cluster: "ab".to_string(),
            node: 3,
            software: "0.1".to_string(),
        };
        let (oldest, newest) = hello.protocol;
        let longer = (1, oldest, newest, "ab", 3, "0.1", "news", (1, vec![2, 3]));
        let longer = rmp_serde::to_vec(&longer).unwrap();
        assert_eq!(decode_hello(&longer), Ok(hello));
        let shorter = rmp_serde::to_vec(&(1, oldest, newest, "ab", 3)).unwrap();
        assert!(decode_hello(&shorter).is_err());
    }

    #[test]
    fn an_oversized_length_is_refused_before_the_body() {
        let mut decoder = FrameDecoder::new();
        let length = u32::try_from(FRAME_BYTES_MAX + 1).unwrap().to_be_bytes();
        let refused = decoder.next(&mut &length[..]);
        assert_eq!(refused, Err(FrameError::Oversized(FRAME_BYTES_MAX as u64 + 1)));
        let again = decoder.next(&mut &[0, 0, 0, 2, 1, 2][..]);
        assert!(again.is_err(), "the stream continued after an error");
    }

    #[test]
    fn the_largest_frame_passes_and_leaves_no_slack() {
        let body = vec![7; BODY_BYTES_MAX];
        let mut out = BytesMut::new();
        put_frame(&mut out, FrameKind::Message, &body);
        let mut decoder = FrameDecoder::new();
        let mut frames = Vec::new();
        for chunk in out.chunks(32 << 10) {
            frames.extend(decode_all(&mut decoder, chunk).unwrap());
        }
        assert_eq!(frames.len(), 1);
        assert!(frames[0].body == body);
    }

    #[test]
    fn unknown_versions_and_kinds_and_short_lengths_are_refused() {
        for (bytes, error) in [
            ([0, 0, 0, 2, 9, 2], FrameError::Version(9)),
            ([0, 0, 0, 2, 1, 99], FrameError::Kind(99)),
            ([0, 0, 0, 1, 1, 2], FrameError::Undersized(1)),
            ([0, 0, 0, 0, 1, 2], FrameError::Undersized(0)),
        ] {
            assert_eq!(FrameDecoder::new().next(&mut &bytes[..]), Err(error));
        }
    }

    #[test]
    fn a_lying_length_reserves_little() {
        let mut decoder = FrameDecoder::new();
        let header = frame_header(FrameKind::Message, BODY_BYTES_MAX);
        assert_eq!(decoder.next(&mut &header[..]), Ok(None));
        assert!(decoder.body.capacity() <= BODY_RESERVE_BYTES);
    }

    #[test]
    fn protocols_meet_at_the_newest_common_one() {
        let hello =
            |protocol| Hello { protocol, cluster: String::new(), node: 1, software: String::new() };
        assert_eq!(hello((1, 3)).common_protocol(&hello((2, 5))), Some(3));
        assert_eq!(hello((1, 1)).common_protocol(&hello((2, 2))), None);
    }

    proptest! {
        #[test]
        fn frames_survive_any_cutting_of_the_stream(
            bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 0..20),
            cuts in prop::collection::vec(1_usize..50, 1..40),
        ) {
            let mut out = BytesMut::new();
            for body in &bodies {
                put_frame(&mut out, FrameKind::Message, body);
            }
            let mut decoder = FrameDecoder::new();
            let mut frames = Vec::new();
            let mut rest = &out[..];
            for cut in cuts.iter().cycle() {
                if rest.is_empty() {
                    break;
                }
                let (chunk, tail) = rest.split_at((*cut).min(rest.len()));
                frames.extend(decode_all(&mut decoder, chunk).unwrap());
                rest = tail;
            }
            let got: Vec<Vec<u8>> = frames.iter().map(|f| f.body.to_vec()).collect();
            prop_assert_eq!(got, bodies);
        }

        #[test]
        fn no_input_panics(chunks in prop::collection::vec(
            prop::collection::vec(any::<u8>(), 0..300), 0..10,
        )) {
            let mut decoder = FrameDecoder::new();
            for chunk in &chunks {
                let mut input = &chunk[..];
                while let Ok(Some(frame)) = decoder.next(&mut input) {
                    decode_hello(&frame.body).ok();
                }
                decode_hello(chunk).ok();
            }
        }
    }
}

//! Frames etcd API messages in an HTTP body, either with gRPC's length prefix or as consecutive
//! JSON objects.

use super::json::{Json, read_nullable};
use super::status::{INTERNAL, INVALID_ARGUMENT, RESOURCE_EXHAUSTED, Status, UNIMPLEMENTED};
use bytes::{Buf, Bytes, BytesMut};
use serde_json::Value;

/// The size of the gRPC prefix: a compression flag (1 byte) and the message length (4 bytes).
const PREFIX_BYTES: usize = 5;

/// An API message that can be encoded as both protobuf and JSON.
pub trait Message: prost::Message + Json + 'static {}

impl<M: prost::Message + Json + 'static> Message for M {}

/// How the messages of a call are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Grpc,
    Json,
}

impl Format {
    pub fn encode(self, message: &impl Message) -> Vec<u8> {
        let length = prost::Message::encoded_len(message);
        let mut out = Vec::with_capacity(PREFIX_BYTES + length);
        match self {
            Format::Grpc => {
                out.push(0);
                out.extend(u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
                message.encode(&mut out).expect("writing to a Vec cannot fail");
            }
            Format::Json => message.write(&[], &mut out),
        }
        out
    }
}

/// One message, not yet decoded.
pub(crate) enum Raw {
    Grpc(Bytes),
    Json(Value),
}

impl Raw {
    pub(crate) fn decode<M: Message>(self) -> Result<M, Status> {
        match self {
            Raw::Grpc(bytes) => M::decode(bytes).map_err(|error| {
                Status::new(INTERNAL, format!("grpc: error unmarshalling request: {error}"))
            }),
            Raw::Json(value) => read_nullable(&value, &[]).map_err(invalid),
        }
    }
}

fn invalid(why: impl std::fmt::Display) -> Status {
    Status::new(INVALID_ARGUMENT, format!("invalid JSON request: {why}"))
}

/// Splits an HTTP body into messages.
pub(crate) struct Splitter {
    format: Format,
    /// The maximum size of one message.
    bytes_max: usize,
    input: BytesMut,
}

impl Splitter {
    pub(crate) fn new(format: Format, bytes_max: usize) -> Splitter {
        Splitter { format, bytes_max, input: BytesMut::new() }
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the number of buffered bytes that have not been consumed yet.
    pub(crate) fn pending(&self) -> usize {
        self.input.len()
    }

    /// Fails if `length` exceeds the maximum message size.
    pub(crate) fn check_length(&self, length: usize) -> Result<(), Status> {
        let most = self.bytes_max;
        if length <= most {
            return Ok(());
        }
        let message = format!("grpc: received message larger than max ({length} vs. {most})");
        Err(Status::new(RESOURCE_EXHAUSTED, message))
    }

    /// Fails if the next message is too large, without waiting for the whole message to arrive.
    pub(crate) fn check(&self) -> Result<(), Status> {
        self.check_length(match self.format {
            Format::Grpc => self.input.get(1..PREFIX_BYTES).map_or(0, |mut n| n.get_u32() as usize),
            Format::Json => self.input.len(),
        })
    }

    /// Returns the next message, or `None` if it has not fully arrived.
    pub(crate) fn next(&mut self) -> Result<Option<Raw>, Status> {
        if self.format == Format::Json {
            let mut values = serde_json::Deserializer::from_slice(&self.input).into_iter();
            let value = match values.next().transpose() {
                Err(error) if error.is_eof() => return self.check().map(|()| None),
                value => value.map_err(invalid)?,
            };
            let taken = values.byte_offset();
            self.input.advance(taken);
            return Ok(value.map(Raw::Json));
        }
        self.check()?;
        let Some((&is_compressed, mut rest)) = self.input.split_first() else { return Ok(None) };
        if is_compressed != 0 {
            return Err(Status::fixed(UNIMPLEMENTED, "grpc: compression is not supported"));
        }
        let length = rest.try_get_u32().ok().map(|length| length as usize);
        Ok(length.filter(|length| *length <= rest.len()).map(|length| {
            let mut message = self.input.split_to(PREFIX_BYTES + length).freeze();
            Raw::Grpc(message.split_off(PREFIX_BYTES))
        }))
    }

    /// Fails if a partial message remains. Call this at the end of the body.
    pub(crate) fn end(&self) -> Result<(), Status> {
        match self.format {
            _ if self.input.is_empty() => Ok(()),
            Format::Grpc => Err(Status::fixed(INTERNAL, "grpc: the message is truncated")),
            Format::Json => Err(invalid("the body is truncated")),
        }
    }
}

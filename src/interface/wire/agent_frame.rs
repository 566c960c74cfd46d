//! The framing between the controller (`paxos-ctl`) and its agent, the helper process that it runs
//! on each host. A frame is a four-byte big-endian length followed by a MessagePack value.
//!
//! Fields are encoded by name rather than by position, and unknown fields are ignored, because the
//! two sides may run different versions during an upgrade.

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, Write};

/// The maximum size of a frame. The largest frames carry settings, key files or the tail of a log.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// Writes one frame.
///
/// # Errors
/// Fails on an I/O error, or if the encoded value is larger than [`FRAME_BYTES_MAX`].
pub fn write_frame(to: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    let body = rmp_serde::to_vec_named(value).map_err(io::Error::other)?;
    let length = match u32::try_from(body.len()) {
        Ok(length) if body.len() <= FRAME_BYTES_MAX => length,
        _ => {
            let message = format!("{} bytes do not fit into a frame", body.len());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
    };
    to.write_all(&length.to_be_bytes())?;
    to.write_all(&body)?;
    to.flush()
}

/// Reads one frame, using `read_exact` to get the bytes.
///
/// # Errors
/// Fails on an I/O error, or if the frame exceeds [`FRAME_BYTES_MAX`] or is not a valid `T`.
pub fn read_frame<T: DeserializeOwned>(
    mut read_exact: impl FnMut(&mut [u8]) -> io::Result<()>,
) -> io::Result<T> {
    let mut length = [0; 4];
    read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > FRAME_BYTES_MAX {
        let message = format!("a frame of {length} bytes is too large");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    let mut body = vec![0; length];
    read_exact(&mut body)?;
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    rmp_serde::from_slice(&body).map_err(invalid)
}

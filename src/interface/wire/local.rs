//! The protocol between the `paxos` command and a node on the node's Unix socket, and the paths of
//! that socket.
//!
//! The protocol mirrors an SSH exec channel. The client sends the command line and then stdin. The
//! node sends stdout, stderr and finally the exit status. Each message is a frame:
//!
//! ```text
//! u8 kind | u32 big-endian: length | bytes
//! ```
//!
//! Before the command, the client may send a *claim* frame with its user's login name. It then
//! waits for the node to acknowledge with an empty claim.
//!
//! A claim does not affect permissions. They depend only on the socket's file mode and the client's
//! user id, never on anything that the client sends.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// The name of the socket in a node's data directory.
pub const SOCKET_NAME: &str = "paxos.sock";

/// The parent directory of the sockets that are open to all Unix accounts. A node that was
/// installed by root has such a socket, in a subdirectory named after its cluster. The directory is
/// not called `/run/paxos`, because the sidecar proxy already uses that path.
pub const ACCOUNTS_ROOT: &str = "/run/paxos.accounts";

/// Returns the cluster's subdirectory of `ACCOUNTS_ROOT`. The socket in it is named
/// [`SOCKET_NAME`].
pub fn accounts_directory(cluster: &str) -> PathBuf {
    Path::new(ACCOUNTS_ROOT).join(cluster)
}

/// The kind byte of a claim frame. It is not a `PieceKind`, because that enum covers only the
/// command frame and the frames that follow it.
const CLAIM: u8 = 5;

/// Returns the header of a claim whose login name is `bytes` long.
pub fn claim_header(bytes: u8) -> [u8; HEADER_BYTES] {
    [CLAIM, 0, 0, 0, bytes]
}

/// Returns the length of the login name, or `None` if `header` does not start a claim.
pub fn parse_claim_header(header: [u8; HEADER_BYTES]) -> Option<usize> {
    let [CLAIM, 0, 0, 0, bytes] = header else { return None };
    Some(bytes.into())
}

/// The size of a frame's header.
pub const HEADER_BYTES: usize = 5;

/// The maximum size of a frame's payload. It fits the longest command line. Stdin, stdout and
/// stderr are sent in smaller chunks.
pub const PIECE_BYTES_MAX: usize = 1 << 20;

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PieceKind {
    /// The command line, as ssh would send it. It is sent once, before the other frames in this
    /// enum.
    Command,
    /// Standard input.
    Stdin,
    /// The end of standard input.
    StdinEnd,
    /// A request to interrupt the command, as Ctrl-C would.
    Interrupt,
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
    /// The exit status, as one byte. This is the last frame.
    Exit,
}

/// The error for an invalid frame header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PieceError {
    /// The frame kind is unknown.
    #[error("unknown chunk kind {0} on the local socket; use the same paxos binary as the node")]
    Kind(u8),
    /// The length exceeds `PIECE_BYTES_MAX`.
    #[error(
        "a chunk of {0} bytes on the local socket exceeds {PIECE_BYTES_MAX}; send smaller chunks"
    )]
    Oversized(u32),
}

impl PieceKind {
    const ALL: [PieceKind; 7] = [
        PieceKind::Command,
        PieceKind::Stdin,
        PieceKind::StdinEnd,
        PieceKind::Interrupt,
        PieceKind::Stdout,
        PieceKind::Stderr,
        PieceKind::Exit,
    ];

    fn code(self) -> u8 {
        match self {
            PieceKind::Command => 1,
            PieceKind::Stdin => 2,
            PieceKind::StdinEnd => 3,
            PieceKind::Interrupt => 4,
            PieceKind::Stdout => 17,
            PieceKind::Stderr => 18,
            PieceKind::Exit => 19,
        }
    }
}

/// Returns the header of a frame whose payload is `bytes` long.
///
/// Panics if `bytes` exceeds [`PIECE_BYTES_MAX`]. The sender must split larger data first.
pub fn piece_header(kind: PieceKind, bytes: usize) -> [u8; HEADER_BYTES] {
    assert!(bytes <= PIECE_BYTES_MAX, "a chunk of {bytes} bytes was not split");
    let length = u32::try_from(bytes).expect("the limit fits in u32");
    let [a, b, c, d] = length.to_be_bytes();
    [kind.code(), a, b, c, d]
}

/// Parses a header into the frame's kind and the length of its payload.
///
/// # Errors
/// Returns [`PieceError`] for an invalid header. The rest of the stream is then unusable.
pub fn parse_piece_header(header: [u8; HEADER_BYTES]) -> Result<(PieceKind, usize), PieceError> {
    let [code, a, b, c, d] = header;
    let length = u32::from_be_bytes([a, b, c, d]);
    let known = PieceKind::ALL.into_iter().find(|kind| kind.code() == code);
    let kind = known.ok_or(PieceError::Kind(code))?;
    match usize::try_from(length) {
        Ok(bytes) if bytes <= PIECE_BYTES_MAX => Ok((kind, bytes)),
        _ => Err(PieceError::Oversized(length)),
    }
}

/// A path to a Unix socket that fits the kernel's limit of 107 bytes.
///
/// The path of a data directory may be longer than that. In that case the directory is opened, and
/// the socket is addressed through `/proc/self/fd`. Keep this value alive until `bind` or `connect`
/// has returned, because it owns the descriptor.
#[derive(Debug)]
pub struct SocketPath {
    path: PathBuf,
    _directory: Option<File>,
}

impl SocketPath {
    /// Shortens `path` if necessary.
    ///
    /// # Errors
    /// Fails if the path is too long and its directory cannot be opened.
    pub fn new(path: &Path) -> std::io::Result<SocketPath> {
        const ADDRESS_BYTES_MAX: usize = 107;
        // macOS has no `/proc/self/fd`. A long path is used unchanged there, so `bind` or `connect`
        // fails.
        if path.as_os_str().len() <= ADDRESS_BYTES_MAX || !cfg!(target_os = "linux") {
            return Ok(SocketPath { path: path.to_owned(), _directory: None });
        }
        let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(std::io::Error::new(
                std::io::ErrorKind::InvalidInput,
                "the socket path needs a directory and a file name",
            ));
        };
        let directory = File::open(directory)?;
        let path = Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(name);
        Ok(SocketPath { path, _directory: Some(directory) })
    }

    /// Returns the path to bind or connect to.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_come_back() {
        for kind in PieceKind::ALL {
            let header = piece_header(kind, 70_000);
            assert_eq!(parse_piece_header(header), Ok((kind, 70_000)));
        }
        assert_eq!(piece_header(PieceKind::Exit, 1), [19, 0, 0, 0, 1]);
    }

    #[test]
    fn bad_headers_are_refused() {
        assert_eq!(parse_piece_header([0, 0, 0, 0, 1]), Err(PieceError::Kind(0)));
        let oversized = parse_piece_header([2, 0, 0x10, 0, 1]);
        assert_eq!(oversized, Err(PieceError::Oversized((1 << 20) + 1)));
    }

    #[test]
    fn a_long_path_is_reached_all_the_same() {
        let root = tempfile::tempdir().unwrap();
        let deep = root.path().join("d".repeat(100)).join("e".repeat(100));
        std::fs::create_dir_all(&deep).unwrap();
        let path = SocketPath::new(&deep.join(SOCKET_NAME)).unwrap();
        let _listener = std::os::unix::net::UnixListener::bind(path.path()).unwrap();
        assert!(deep.join(SOCKET_NAME).exists());
        let path = SocketPath::new(&deep.join(SOCKET_NAME)).unwrap();
        std::os::unix::net::UnixStream::connect(path.path()).unwrap();
    }
}

//! Opens a backup as a seekable, uncompressed file. Input from a pipe is copied to a temporary
//! file. Like `tar`, this module runs an external tool such as `gzip` to decompress a compressed
//! file.

use paxos_ssh_interface::advice;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::disk::snapshots::file::MAGIC;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// The path that stands for standard input or output.
pub(super) const STDIO_PATH: &str = "-";

/// The magic bytes of each compression format, and the tool that decompresses it with `-dc`.
const COMPRESSORS: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gzip"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\xfd7zXZ\0", "xz"),
    (b"BZh", "bzip2"),
    (b"\x04\x22\x4d\x18", "lz4"),
];

/// File formats that users mistake for a backup, as (offset, magic bytes, description, hint).
const OTHER_FORMATS: [(usize, &[u8], &str, &str); 8] = [
    (0, b"PK\x03\x04", "a zip archive", "unpack it first"),
    (257, b"ustar", "a tar archive", "unpack it first"),
    (0, b"age-encryption.org/", "encrypted", DECRYPT),
    (0, b"-----BEGIN ", "encrypted, or a key", DECRYPT),
    (0, b"Salted__", "encrypted", DECRYPT),
    (0, b"\xff\xfeP\0", "a backup that a shell saved as UTF-16 text", SAVE_AGAIN),
    (16, b"\xed\xda\x0c\xed", "an etcd snapshot", FROM_ETCD),
    (0, b"{\"", "JSON", "if it is an export, read it with `paxos import`"),
];

const DECRYPT: &str = "decrypt it first, or pipe it in and give - as the file";
const SAVE_AGAIN: &str = "save it again, with a file name in place of >";
const FROM_ETCD: &str =
    "restore it into an etcd server, then run `paxos import --from-etcd ENDPOINT`";

/// The number of bytes read to detect a file's format.
const START_BYTES: u64 = 512;

/// An open backup that has not been verified yet.
pub(super) struct Unpacked {
    pub(super) file: File,
    /// True if the backup is available only through the open `file`, for example as an unnamed
    /// temporary copy. False if it can be reopened by its path.
    pub(super) is_copy: bool,
}

pub(super) fn open(path: &Path) -> Result<Unpacked, Failure> {
    let failed = |error: io::Error| read_error(path, &error);
    let mut file = if path == Path::new(STDIO_PATH) {
        io::stdin().as_fd().try_clone_to_owned().map(File::from).map_err(failed)?
    } else {
        File::open(path).map_err(failed)?
    };
    let kind = file.metadata().map_err(failed)?.file_type();
    if kind.is_dir() || file.is_terminal() {
        let what = if kind.is_dir() { "a folder" } else { "a terminal" };
        return Err(Failure::usage(
            format!("{} is {what}", path.display()),
            "specify a backup file",
        ));
    }
    let start = start_of(&mut file).map_err(failed)?;
    let compressor = COMPRESSORS.iter().find(|(magic, _)| start.starts_with(magic));
    if compressor.is_none() {
        must_be_backup(path, &start)?;
    }
    if !kind.is_file() {
        file = spool(path, start.as_slice().chain(file))?;
    }
    if let Some((_, program)) = compressor {
        file.rewind().map_err(failed)?;
        return Ok(Unpacked { file: unpack(path, file, program)?, is_copy: true });
    }
    // Even a regular file cannot be reopened by its path if that path is only meaningful in this
    // process, such as `-` for redirected standard input.
    let is_transient = path == Path::new(STDIO_PATH) || path.canonicalize().is_err();
    Ok(Unpacked { file, is_copy: !kind.is_file() || is_transient })
}

/// Returns whether the file starts with the magic bytes of a backup.
pub(super) fn is_backup(file: &File) -> bool {
    let mut start = [0; MAGIC.len()];
    file.read_exact_at(&mut start, 0).is_ok() && start == MAGIC
}

fn start_of(source: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    source.take(START_BYTES).read_to_end(&mut start)?;
    Ok(start)
}

/// Checks that `start` looks like the first bytes of a backup.
///
/// Only six of the eight magic bytes must match. A backup with a slightly corrupt header thus
/// passes, and the later verification reports it as damaged. Rejecting it here would suggest that
/// it is not a backup at all.
fn must_be_backup(path: &Path, start: &[u8]) -> Result<(), Failure> {
    if start.iter().zip(MAGIC).filter(|(found, wanted)| **found == *wanted).count() >= 6 {
        return Ok(());
    }
    let is_it = |(at, magic, ..): &&(usize, &[u8], &str, &str)| {
        start.get(*at..).is_some_and(|rest| rest.starts_with(magic))
    };
    let (what, hint) = match OTHER_FORMATS.iter().find(is_it) {
        Some((.., what, hint)) => (*what, *hint),
        None if start.is_empty() => ("empty", "check the command that wrote it"),
        None => (
            "not a backup, or damaged at byte 0",
            "if it is archived or encrypted, unpack or decrypt it first",
        ),
    };
    Err(Failure::new(Code::Corrupt, format!("{} is {what}", path.display()), advice::decode(hint)))
}

fn unpack(path: &Path, packed: File, program: &str) -> Result<File, Failure> {
    let mut command = Command::new(program);
    let child = command.arg("-dc").stdin(packed).stdout(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| {
        let message =
            format!("{} is compressed, and {program} cannot be run: {error}", path.display());
        Failure::new(Code::Internal, message, format!("install {program}, or unpack the file"))
    })?;
    let mut output = child.stdout.take().expect("stdout is piped");
    let start = start_of(&mut output).map_err(|error| read_error(path, &error));
    let copied = start.and_then(|start| {
        // If the output is empty, the tool probably failed. Its exit status is checked below.
        if !start.is_empty() {
            must_be_backup(path, &start)?;
        }
        spool(path, start.as_slice().chain(output))
    });
    if copied.is_err() {
        let _ended_already = child.kill();
    }
    let is_whole = child.wait().is_ok_and(|status| status.success());
    let copy = copied?;
    if is_whole {
        return Ok(copy);
    }
    let message = format!("{} is damaged: {program} cannot unpack it", path.display());
    Err(Failure::new(Code::Corrupt, message, "use another backup"))
}

/// Copies `source` to an unnamed temporary file. `path` is used only in error messages.
fn spool(path: &Path, mut source: impl Read) -> Result<File, Failure> {
    let mut copy = temporary()?;
    io::copy(&mut source, &mut copy).map_err(|error| {
        let message = format!("cannot copy {} to a temporary file: {error}", path.display());
        Failure::new(Code::Internal, message, TMPDIR_HINT)
    })?;
    Ok(copy)
}

pub(super) const TMPDIR_HINT: &str = "set TMPDIR to a folder with enough space for the backup";

/// Creates an unnamed temporary file, which disappears when the process exits.
pub(super) fn temporary() -> Result<File, Failure> {
    tempfile::tempfile().map_err(|error| {
        let folder = std::env::temp_dir();
        let message = format!("cannot create a file in {}: {error}", folder.display());
        Failure::new(Code::Internal, message, TMPDIR_HINT)
    })
}

pub(super) fn read_error(path: &Path, error: &io::Error) -> Failure {
    let is_missing = error.kind() == io::ErrorKind::NotFound;
    let code = if is_missing { Code::NotFound } else { Code::Internal };
    let message = format!("cannot read {}: {error}", path.display());
    Failure::new(code, message, "give the path of a backup")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_another_kind_is_named_as_what_it_is() {
        let tar = [&[b'x'; 257][..], b"ustar"].concat();
        let etcd = [&[0; 16][..], &0xED0C_DAED_u32.to_le_bytes()].concat();
        for (start, what) in [
            (&b""[..], "is empty"),
            (b"PK\x03\x04", "zip"),
            (&tar, "tar"),
            (&etcd, "etcd"),
            (b"age-encryption.org/v1", "encrypted"),
            (b"\xff\xfeP\0A\0", "UTF-16"),
            (b"{\"key\":\"a\"}", "JSON"),
            (b"all:\n", "not a backup"),
        ] {
            let refused = must_be_backup(Path::new("f"), start).unwrap_err();
            assert!(refused.message.contains(what), "{refused:?}");
        }
        assert_eq!(must_be_backup(Path::new("f"), b"PAXOSN\x01P"), Ok(()));
    }

    #[test]
    fn a_missing_unpacker_is_not_called_damage() {
        let refused = unpack(Path::new("f"), temporary().unwrap(), "no-such-packer").unwrap_err();
        assert_eq!(refused.code, Code::Internal);
        assert!(refused.message.contains("is compressed"), "{refused:?}");
    }
}

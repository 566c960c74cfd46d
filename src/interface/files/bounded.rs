//! Reads files with a size limit, so that a wrong path, such as a disk image or `/dev/zero`, cannot
//! exhaust memory or take forever.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The maximum size of a text file. An ssh_config for ten thousand nodes is a third of this size.
const TEXT_BYTES_MAX: u64 = 16 << 20;

/// The maximum size of an executable. It allows for a build with full debug information.
const EXECUTABLE_BYTES_MAX: u64 = 2 << 30;

/// Reads a text file, which may also be a pipe.
pub fn read_text(path: &Path) -> io::Result<Vec<u8>> {
    read(path, TEXT_BYTES_MAX)
}

/// Opens an executable, which must be a regular file.
pub fn open_executable(path: &Path) -> io::Result<File> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
    }
    open(path, EXECUTABLE_BYTES_MAX)
}

fn too_large(bytes_max: u64) -> io::Error {
    let message = format!("it has more than {bytes_max} bytes, which is the limit");
    io::Error::new(io::ErrorKind::FileTooLarge, message)
}

fn open(path: &Path, bytes_max: u64) -> io::Result<File> {
    let file = File::open(path)?;
    if file.metadata()?.len() > bytes_max {
        return Err(too_large(bytes_max));
    }
    Ok(file)
}

fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // Pipes and devices report no length, so the limit is also enforced while reading.
    if open(path, bytes_max)?.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(too_large(bytes_max));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_files_and_endless_devices_are_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(10).unwrap();
        assert_eq!(read(file.path(), 10).unwrap().len(), 10);
        file.as_file().set_len(EXECUTABLE_BYTES_MAX + 1).unwrap();
        let endless = Path::new("/dev/zero");
        for refused in [read_text(file.path()), read_text(endless)] {
            assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        }
        assert_eq!(open_executable(file.path()).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        assert_eq!(open_executable(endless).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}

//! Selects the binary of a release that matches a host's CPU architecture.
//!
//! In addition to its main `paxos` binary, a release has a file `paxos-linux-ARCHITECTURE` for each
//! other architecture. These files are in the same directory as the main binary, or in
//! `../lib/paxos` if they were installed from a package.

use super::executable::{ELF_HEADER_BYTES, MACHINES, arch_mismatch, build_of};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Returns the file name of the binary for `architecture`, which is a name from `uname -m` such as
/// `aarch64`.
pub(crate) fn file_name(architecture: &str) -> String {
    format!("paxos-linux-{architecture}")
}

/// Returns the binaries for other architectures that are installed with `program` and have the same
/// version.
pub(crate) fn others(program: &Path) -> Vec<PathBuf> {
    let Some(folder) = program.parent() else { return Vec::new() };
    let version = |file: &Path| build_of(file).map(|build| build.version);
    let find = |(architecture, _): (&str, u16)| {
        let directories = [folder.to_owned(), folder.join("../lib/paxos")];
        let mut files =
            directories.into_iter().map(|directory| directory.join(file_name(architecture)));
        files.find(|file| file.is_file() && version(file) == version(program))
    };
    MACHINES.into_iter().filter_map(find).collect()
}

/// Returns the reason why `program` cannot run on `architecture`. Returns `None` if it can run, or
/// if the file cannot be read.
pub(crate) fn incompatibility(program: &Path, architecture: &str) -> Option<String> {
    let mut header = [0; ELF_HEADER_BYTES];
    File::open(program).and_then(|mut file| file.read_exact(&mut header)).ok()?;
    arch_mismatch(&header, architecture)
}

/// Returns a binary that runs on `architecture`: either `program` itself, or another binary of the
/// same release. Falls back to `program` if no binary matches.
pub(crate) fn for_architecture(program: &Path, architecture: Option<&str>) -> PathBuf {
    let wanted = architecture.filter(|wanted| incompatibility(program, wanted).is_some());
    let compatible =
        |wanted| others(program).into_iter().find(|file| incompatibility(file, wanted).is_none());
    wanted.and_then(compatible).unwrap_or_else(|| program.to_owned())
}

/// Like `for_architecture`, but queries the host's architecture only if the release has more than
/// one binary.
pub(crate) fn for_host(program: &Path, architecture: impl FnOnce() -> Option<String>) -> PathBuf {
    let has_choice = !others(program).is_empty();
    for_architecture(program, has_choice.then(architecture).flatten().as_deref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn write(path: &Path, machine: u8, version: &str) {
        let mut bytes = b"\x7fELF\x02\x01".to_vec();
        bytes.resize(ELF_HEADER_BYTES, 0);
        bytes[18] = machine;
        let mark = ["paxos-build", "/1 version=", version, " cluster-versions=1-4;"].concat();
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, [bytes, mark.into_bytes()].concat()).unwrap();
    }

    #[test]
    fn each_host_gets_the_program_of_its_architecture_and_of_the_same_version() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let program = path("bin/paxos");
        write(&program, 62, "0.2.0");
        write(&path("bin/paxos-linux-aarch64"), 183, "0.1.0");
        assert_eq!(for_architecture(&program, Some("aarch64")), program);
        let packaged = path("bin/../lib/paxos/paxos-linux-aarch64");
        write(&packaged, 183, "0.2.0");
        assert_eq!(for_architecture(&program, Some("aarch64")), packaged);
        for architecture in [Some("x86_64"), Some("riscv64"), None] {
            assert_eq!(for_architecture(&program, architecture), program);
        }
        let mut for_macos = fs::read(&program).unwrap();
        for_macos[..4].copy_from_slice(b"\xcf\xfa\xed\xfe");
        fs::write(path("bin/paxos-ctl"), for_macos).unwrap();
        assert_eq!(for_architecture(&path("bin/paxos-ctl"), Some("aarch64")), packaged);
    }
}

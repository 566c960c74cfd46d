//! Puts the `paxos` command on every user's `PATH`, on a host where root has installed a node or a
//! sidecar.
//!
//! [`PROGRAM`] is a symlink to the nodes' binary or, on a host without nodes, to a sidecar's. Cron
//! searches only `/usr/bin` and `/bin`, so [`FOR_CRON`] is a symlink to `PROGRAM`. A file that
//! `paxos-ctl` did not create is never replaced.

use super::installed::entries;
use crate::host::sidecar::paths::ACCOUNT;
use crate::host::system::{CURRENT, make_public, replace_link};
use crate::host::{names, unless_missing};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

const PROGRAM: &str = "/usr/local/bin/paxos";
const FOR_CRON: &str = "/usr/bin/paxos";

/// The links and their possible targets.
pub(crate) struct CommandLink {
    program: PathBuf,
    for_cron: PathBuf,
    /// The nodes' current binary.
    of_nodes: PathBuf,
    /// The parent of the directories that hold the sidecars' binaries.
    sidecars: PathBuf,
}

impl CommandLink {
    pub(crate) fn of_host() -> CommandLink {
        CommandLink {
            program: PROGRAM.into(),
            for_cron: FOR_CRON.into(),
            of_nodes: Path::new(CURRENT).join(names::EXECUTABLE),
            sidecars: Path::new("/opt").join(ACCOUNT),
        }
    }

    /// Returns whether the command's path is free, or holds a link that `paxos-ctl` created.
    fn is_ours(&self) -> bool {
        match unless_missing(fs::read_link(&self.program)) {
            Ok(Some(target)) => target == self.of_nodes || target.starts_with(&self.sidecars),
            Ok(None) => true,
            Err(_not_a_link) => false,
        }
    }

    /// Points the command at the nodes' binary. Fails if another file is in the way.
    pub(crate) fn point_at_nodes(&self) -> io::Result<()> {
        if !self.is_ours() {
            let program = self.program.display();
            let message = format!("{program} was not installed by paxos-ctl; move it away");
            return Err(io::Error::other(message));
        }
        self.point_at(&self.of_nodes)
    }

    /// Points the command at a binary that is installed, or removes the links if there is none. If
    /// the command was installed in another way, only the link for cron changes.
    pub(crate) fn update(&self) -> io::Result<()> {
        let sidecars = entries(&self.sidecars).into_iter().map(|it| it.join(names::EXECUTABLE));
        let binary = [self.of_nodes.clone()].into_iter().chain(sidecars).find(|it| it.is_file());
        if binary.is_none() && fs::read_link(&self.for_cron).is_ok_and(|it| it == self.program) {
            // Ignore a failure, because some systems have a read-only `/usr`.
            let _ = fs::remove_file(&self.for_cron);
        }
        match (binary, self.is_ours()) {
            (Some(binary), true) => self.point_at(&binary)?,
            (Some(_), false) if self.program.is_file() => self.link_for_cron(),
            (None, true) => _ = unless_missing(fs::remove_file(&self.program))?,
            (_, false) => {}
        }
        Ok(())
    }

    fn point_at(&self, binary: &Path) -> io::Result<()> {
        if fs::read_link(&self.program).ok().as_deref() != Some(binary) {
            self.program.parent().map_or(Ok(()), make_public)?;
            replace_link(binary, &self.program)?;
        }
        self.link_for_cron();
        Ok(())
    }

    fn link_for_cron(&self) {
        // Ignore a failure. The Debian package has its own binary at this path, and some systems
        // have a read-only `/usr`.
        let _ = symlink(&self.program, &self.for_cron);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn below(root: &Path) -> CommandLink {
        CommandLink {
            program: root.join("local/paxos"),
            for_cron: root.join("paxos"),
            of_nodes: root.join("current/paxos"),
            sidecars: root.join("sidecars"),
        }
    }

    fn install(binary: &Path) {
        fs::create_dir_all(binary.parent().unwrap()).unwrap();
        fs::write(binary, binary.to_str().unwrap()).unwrap();
    }

    /// Tries every sequence of four installations and removals of a node and two sidecars.
    #[test]
    fn the_command_exists_exactly_while_a_binary_is_installed() {
        for sequence in 0..81 {
            let root = tempfile::tempdir().unwrap();
            let link = below(root.path());
            let sidecar = |cluster: &str| link.sidecars.join(cluster).join("paxos");
            let binaries = [link.of_nodes.clone(), sidecar("a"), sidecar("b")];
            for binary in [1, 3, 9, 27].map(|digit| &binaries[sequence / digit % 3]) {
                if binary.exists() {
                    fs::remove_file(binary).unwrap();
                } else {
                    install(binary);
                }
                link.update().unwrap();
                let expected = binaries.iter().find(|it| it.exists());
                for command in [&link.program, &link.for_cron] {
                    assert_eq!(command.is_symlink(), expected.is_some(), "{sequence}");
                    let runs = fs::read_to_string(command).ok().map(PathBuf::from);
                    assert_eq!(runs.as_ref(), expected, "{sequence}");
                }
            }
        }
    }

    #[test]
    fn cron_also_finds_a_command_from_the_archive() {
        let root = tempfile::tempdir().unwrap();
        let link = below(root.path());
        let sidecar = link.sidecars.join("a/paxos");
        install(&link.program);
        install(&sidecar);
        link.update().unwrap();
        assert_eq!(fs::read_link(&link.for_cron).unwrap(), link.program);
        fs::remove_file(sidecar).unwrap();
        link.update().unwrap();
        assert!(link.program.is_file() && !link.for_cron.is_symlink());
    }

    #[test]
    fn other_files_stay() {
        let root = tempfile::tempdir().unwrap();
        let link = below(root.path());
        install(&link.for_cron);
        link.point_at_nodes().unwrap();
        link.update().unwrap();
        assert!(link.for_cron.is_file() && !link.program.is_symlink());
        install(&link.program);
        install(&link.sidecars.join("a/paxos"));
        link.update().unwrap();
        assert!(link.point_at_nodes().is_err());
        assert!(!link.program.is_symlink());
    }
}

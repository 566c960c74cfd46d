//! Records two checksums for a running node: one of the settings and one of the keys that it has
//! loaded. If the files on disk have different checksums, the node is using outdated files.
//!
//! This lets a deployment detect that an earlier deployment wrote new files but was interrupted
//! before the node loaded them.
//!
//! Both checksums are recorded before the node starts. The checksum of the keys is also updated
//! when the node is signalled to reload them. The checksum of the settings covers only settings
//! that require a restart, because a running node reloads the others automatically. In a
//! system-wide installation, the record is not writable by the Unix account that runs the node.
//!
//! When a supervisor such as systemd restarts the node, the node loads the current files, but the
//! record is not updated. At worst, the next deployment then restarts or reloads the node
//! unnecessarily.

use super::{Layout, NodePaths, in_keys, names};
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::no_follow::Confined;
use paxos_ssh_server::config::{Environment, Loaded};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{fs, io};

/// Which files have changed since the running node loaded them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Outdated {
    /// Whether a setting that requires a restart has changed.
    pub settings: bool,
    /// Whether the keys, certificates or trust bundle have changed.
    pub keys: bool,
}

/// The recorded checksums, which are stored one per line.
struct Sums {
    settings: String,
    keys: String,
}

impl Sums {
    fn now(paths: &NodePaths) -> io::Result<Sums> {
        let mut keys = names::KEY_FILES.map(in_keys).to_vec();
        let logins = names::LOGIN_FILES.map(in_keys);
        // The login files (the lists of Unix accounts and user CAs) are optional. They count
        // only if one of them has contents, as in the checksums that are recorded on hosts.
        if sum(paths, &logins)? != sum_of([Vec::new(), Vec::new()]) {
            keys.extend(logins);
        }
        Ok(Sums { settings: settings_sum(paths)?, keys: sum(paths, &keys)? })
    }

    fn recorded(paths: &NodePaths) -> io::Result<Option<Sums>> {
        let Some(bytes) = paths.read(names::STARTED)? else { return Ok(None) };
        let text = String::from_utf8_lossy(&bytes);
        Ok(text
            .trim()
            .split_once('\n')
            .map(|(settings, keys)| Sums { settings: settings.to_owned(), keys: keys.to_owned() }))
    }

    fn write(&self, paths: &NodePaths) -> io::Result<()> {
        let text = format!("{}\n{}\n", self.settings, self.keys);
        certify::write_or_remove(&paths.path(names::STARTED), &text)
    }
}

/// Records the checksums of the node's current files. Call this just before starting the node.
///
/// # Errors
/// Fails if one of the node's files cannot be read, or the record cannot be written.
pub fn note(paths: &NodePaths) -> io::Result<()> {
    Sums::now(paths)?.write(paths)
}

/// Creates the record for a node in a pod, if it is missing. The kubelet starts such a node without
/// writing a record. Call this before replacing any of the node's files, so that the record
/// describes the files that the node has loaded.
pub fn note_first(paths: &NodePaths) -> io::Result<()> {
    let is_due = paths.layout == Layout::Image && !awaits_deployment(paths);
    if is_due && Sums::recorded(paths)?.is_none() { note(paths) } else { Ok(()) }
}

/// Updates the recorded checksum of the keys after the node was signalled to reload them. The
/// checksum of the settings is unchanged.
pub fn note_keys(paths: &NodePaths) -> io::Result<()> {
    match Sums::recorded(paths)? {
        Some(recorded) => Sums { keys: Sums::now(paths)?.keys, ..recorded }.write(paths),
        None => Ok(()),
    }
}

/// Returns which files have changed since the node loaded them. If there is no record, reports no
/// changes.
pub fn outdated(paths: &NodePaths) -> io::Result<Outdated> {
    let Some(recorded) = Sums::recorded(paths)? else { return Ok(Outdated::default()) };
    let now = Sums::now(paths)?;
    Ok(Outdated { settings: recorded.settings != now.settings, keys: recorded.keys != now.keys })
}

/// Returns a checksum of the settings that require a restart. If the file is invalid, returns the
/// checksum of the whole file.
fn settings_sum(paths: &NodePaths) -> io::Result<String> {
    let bytes = paths.read(names::SETTINGS)?.unwrap_or_default();
    Ok(match Loaded::parse(&bytes, &Environment::default()) {
        Ok(loaded) => sum_of([loaded.fixed_values().into_bytes()]),
        Err(_mistakes) => sum_of([bytes]),
    })
}

fn sum(paths: &NodePaths, names: &[String]) -> io::Result<String> {
    let files = names.iter().map(|name| Ok(paths.read(name)?.unwrap_or_default()));
    Ok(sum_of(files.collect::<io::Result<Vec<_>>>()?))
}

fn sum_of(texts: impl IntoIterator<Item = Vec<u8>>) -> String {
    let mut hash = Sha256::new();
    for text in texts {
        // Include each length, so that moving bytes from one file to the next changes the checksum.
        hash.update((text.len() as u64).to_be_bytes());
        hash.update(text);
    }
    hex::encode(hash.finalize())
}

/// Returns whether a running node process is still waiting for its keys and initial cluster
/// configuration. This happens only in a pod, which the kubelet starts before the node is deployed.
pub(crate) fn awaits_deployment(paths: &NodePaths) -> bool {
    let has_log = || paths.open().and_then(|directory| has_log(paths, &directory)).unwrap_or(false);
    paths.layout == Layout::Image && !has_log()
}

/// Returns whether the directory of the node's write-ahead log contains any files. Fails if access
/// to the directory is denied, because an intact log must not be reported as missing. Any other
/// error counts as having no log.
pub(crate) fn has_log(paths: &NodePaths, directory: &Confined) -> io::Result<bool> {
    let has_files = match paths.layout {
        // Follow symlinks, because the user may have linked the log directory to another disk.
        Layout::Own | Layout::Image => {
            fs::read_dir(paths.path(names::LOG)).map(|mut entries| entries.next().is_some())
        }
        Layout::System { .. } => {
            directory.folder(names::LOG).and_then(|log| log.names()).map(|names| !names.is_empty())
        }
    };
    match has_files {
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Ok(false),
        has_files => has_files,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_interface::transport::pki::identity;
    use std::fs;

    #[test]
    fn another_file_than_at_the_start_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let paths = NodePaths::in_test(folder.path());
        fs::create_dir(paths.path(names::KEYS)).unwrap();
        fs::write(paths.path(names::SETTINGS), "a: 1\n").unwrap();
        let is = |settings, keys| Outdated { settings, keys };
        assert_eq!(outdated(&paths).unwrap(), is(false, false), "nothing is recorded yet");
        note_keys(&paths).unwrap();
        assert_eq!(Sums::recorded(&paths).unwrap().map(|_| ()), None, "it was never started");
        note(&paths).unwrap();
        assert_eq!(outdated(&paths).unwrap(), is(false, false));
        let bundle = paths.path(names::KEYS).join(identity::BUNDLE);
        fs::write(bundle, "epoch 2\n").unwrap();
        assert_eq!(outdated(&paths).unwrap(), is(false, true));
        fs::write(paths.path(names::SETTINGS), "a: 2\n").unwrap();
        assert_eq!(outdated(&paths).unwrap(), is(true, true));
        note_keys(&paths).unwrap();
        assert_eq!(outdated(&paths).unwrap(), is(true, false), "settings need a restart");
        note(&paths).unwrap();
        assert_eq!(outdated(&paths).unwrap(), is(false, false));
    }

    #[test]
    fn settings_that_a_node_reloads_need_no_restart() {
        let folder = tempfile::tempdir().unwrap();
        let paths = NodePaths::in_test(folder.path());
        let write = |more: &str| {
            let text = "cluster: c\nnode: n1\nid: 1\nlisten: ['h:1']\ndata_dir: /d\n";
            fs::write(paths.path(names::SETTINGS), format!("{text}{more}")).unwrap();
        };
        write("");
        note(&paths).unwrap();
        for (more, expected) in [
            ("log_level: debug\n", false),
            ("log_segment: 16MiB # the default\n", false),
            ("log_segment: 32MiB\n", true),
            ("log_level: nonsense\n", true),
        ] {
            write(more);
            assert_eq!(outdated(&paths).unwrap().settings, expected, "{more}");
        }
    }
}

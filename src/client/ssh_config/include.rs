//! Finds and reads the files that an `Include` line refers to. The rules are those of `readconf.c`
//! in OpenSSH for a user's configuration, which also apply to a file given with `ssh -F`.

use super::glob;
use super::paths::{account_token, expand_path_variables};
use paxos_ssh_interface::files::{encoding, environment};
use paxos_ssh_interface::transport::client::config_text::expand_tokens;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The limit on nested files, as in OpenSSH.
pub(super) const DEPTH_MAX: usize = 16;

/// The limits on the number and the total size of included files. The depth alone does not bound
/// them, because each file may include the next one many times.
const FILES_MAX: usize = 4096;
const BYTES_MAX: usize = 16 << 20;

/// The includes of one ssh_config.
#[derive(Default)]
pub(super) struct Includes {
    /// The files and directories whose change would alter the result, including missing ones.
    pub(super) sources: BTreeSet<PathBuf>,
    files: usize,
    bytes: usize,
}

impl Includes {
    /// Returns the paths that one argument of `Include` stands for, in the order of reading.
    pub(super) fn paths(&mut self, argument: &str) -> Result<Vec<PathBuf>, String> {
        let pattern = expand(argument)?;
        let home = || environment::path("HOME").ok_or("HOME is not set; write the path in full");
        let (base, pattern) = match pattern.split_once('/') {
            Some(("", rest)) => (PathBuf::from("/"), rest),
            Some(("~", rest)) => (home()?, rest),
            _ if pattern.is_empty() || pattern.starts_with('~') => {
                return Err("this path is not supported; write it in full".to_owned());
            }
            _ => (home()?.join(".ssh"), pattern.as_str()),
        };
        glob::expand(base, pattern, &mut self.sources)
    }

    /// Returns the text of an included file. A missing file or a directory counts as empty.
    pub(super) fn read(&mut self, path: &Path) -> Result<String, String> {
        self.files += 1;
        if self.files > FILES_MAX {
            return Err(format!("more than {FILES_MAX} files are included"));
        }
        self.sources.insert(path.to_owned());
        let name = path.display();
        let unreadable = |error| format!("cannot read {name}: {error}");
        let metadata = match path.metadata() {
            Ok(metadata) if metadata.is_file() => metadata,
            Ok(metadata) if metadata.is_dir() => return Ok(String::new()),
            Ok(_) => return Err(format!("{name} is not a regular file")),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return Ok(String::new());
            }
            Err(error) => return Err(unreadable(error)),
        };
        // Whoever can write the file can run commands as this user, through `ProxyCommand`. As in
        // Debian's `ssh`, the user's private group may write, because a umask of 002 is common.
        // Such a group has the same number as the user.
        let group = rustix::process::getgid().as_raw();
        let is_own_group = metadata.gid() == group && group == rustix::process::getuid().as_raw();
        let forbidden = if is_own_group { 0o002 } else { 0o022 };
        let owners = [0, rustix::process::getuid().as_raw()];
        if !owners.contains(&metadata.uid()) || metadata.mode() & forbidden != 0 {
            return Err(format!(
                "{name} must belong to you or to root, and not be writable by others"
            ));
        }
        let text = encoding::read_to_string(path).map_err(unreadable)?;
        self.bytes += text.len();
        if self.bytes > BYTES_MAX {
            return Err(format!("the included files have more than {BYTES_MAX} bytes"));
        }
        Ok(text)
    }
}

/// Expands environment variables, and the tokens that are the same for every host. Other tokens are
/// refused, because the files are read only once for all nodes.
fn expand(argument: &str) -> Result<String, String> {
    let text = expand_path_variables(argument)?;
    let unsupported = Cell::new(None);
    let token = |letter| {
        let value = account_token(letter);
        if value.is_none() {
            unsupported.set(Some(letter));
        }
        value
    };
    let text = expand_tokens(&text, token);
    match unsupported.get() {
        Some(letter) => Err(format!("%{letter} is not supported here; write the path in full")),
        None => Ok(text),
    }
}

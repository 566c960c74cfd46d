//! Checks, on a node's host, whether the node can use its data directory.

use crate::host::probed::DirectoryState;
use crate::host::{Layout, NodePaths, mount, system, unless_missing};
use paxos_ssh_interface::transport::pki::no_follow::Account;
use rustix::fs::{Access, access};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

impl DirectoryState {
    /// Checks whether a deployment could use the node's data directory. The argument `nearest` is
    /// that directory or its nearest existing ancestor, as returned by the function [`nearest`].
    pub(crate) fn of(paths: &NodePaths, nearest: &Path) -> DirectoryState {
        inspect(paths, nearest).unwrap_or_else(DirectoryState::Unusable)
    }
}

/// Returns `directory` if it exists, and otherwise its nearest existing ancestor.
pub(super) fn nearest(directory: &Path) -> PathBuf {
    let there = directory.ancestors().find(|path| path.is_dir());
    there.unwrap_or(Path::new("/")).to_owned()
}

/// Returns the state of the data directory, or an error that explains why it is unusable.
fn inspect(paths: &NodePaths, nearest: &Path) -> Result<DirectoryState, String> {
    if let Some(why) = start_blocker(paths, nearest) {
        return Err(why);
    }
    let directory = &paths.directory;
    let writable = |path: &Path| {
        access(path, Access::WRITE_OK | Access::EXEC_OK)
            .map_err(|error| format!("cannot write to {}: {error}", path.display()))
    };
    let mut metadata = fs::symlink_metadata(directory);
    let is_user_installation = !matches!(paths.layout, Layout::System { .. });
    if is_user_installation {
        // Follow a symlink. Only a system-wide installation requires a real directory.
        metadata = fs::metadata(directory).or(metadata);
    }
    let Some(metadata) = unless_missing(metadata).map_err(|error| error.to_string())? else {
        return writable(nearest).map(|()| DirectoryState::Free);
    };
    if !metadata.is_dir() {
        return Err(format!("{} is not a directory", directory.display()));
    }
    writable(directory)?;
    let is_owner = |account: Account| account.user == metadata.uid();
    if fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_none()) {
        Ok(DirectoryState::Free)
    } else if is_user_installation || system::account().is_some_and(is_owner) {
        Ok(DirectoryState::Held)
    } else {
        let directory = directory.display();
        let user = metadata.uid();
        Err(format!("{directory} belongs to another user ({user}) and is not empty"))
    }
}

/// Returns the reason, if any, why the node could not start even with a writable data directory.
fn start_blocker(paths: &NodePaths, nearest: &Path) -> Option<String> {
    match paths.layout {
        // In this layout the binary is installed in the data directory, so the mount must allow
        // execution.
        Layout::Own => mount::noexec(nearest),
        Layout::Image => None,
        Layout::System { .. } => {
            let account = system::account();
            if account.is_none() && !system::can_make_account() {
                return Some(format!(
                    "there is no account {} and no useradd to create it",
                    system::ACCOUNT
                ));
            }
            // The account must be able to enter every ancestor of the data directory. Skip
            // `system::STATE` (the default parent) and the data directory itself, because the
            // deployment will set their permissions.
            let closed = nearest
                .ancestors()
                .filter(|path| {
                    *path != paths.directory.as_path() && *path != Path::new(system::STATE)
                })
                .find(|path| !may_enter(path, account))?;
            Some(format!(
                "the account {} has no permission to enter {}",
                system::ACCOUNT,
                closed.display()
            ))
        }
    }
}

/// Returns whether `account`, which runs the nodes, may enter the directory `path`.
///
/// If this process is root, it runs `test -x` as the account, so that ACLs are checked too.
/// If this process is not root, or the account does not exist yet, only the mode bits are checked.
fn may_enter(path: &Path, account: Option<Account>) -> bool {
    match account {
        Some(Account { user, group }) if rustix::process::geteuid().is_root() => {
            let mut test = Command::new("test");
            let result = test.arg("-x").arg(path).current_dir("/").uid(user).gid(group).status();
            result.is_ok_and(|status| status.success())
        }
        account => fs::metadata(path).is_ok_and(|found| system::mode_allows_entry(&found, account)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    fn system_layout() -> Layout {
        Layout::System { cluster: "c".to_owned() }
    }

    #[test]
    fn a_directory_is_judged_like_in_a_deployment() {
        let folder = tempfile::tempdir().unwrap();
        let deep = folder.path().join("a/b/n1");
        assert_eq!(nearest(&deep), folder.path());
        let state_of = |path: &Path, layout| {
            DirectoryState::of(&NodePaths { layout, ..NodePaths::in_test(path) }, &nearest(path))
        };
        assert_eq!(state_of(&deep, Layout::Own), DirectoryState::Free);
        fs::create_dir_all(&deep).unwrap();
        assert_eq!(state_of(&deep, system_layout()), DirectoryState::Free, "it is empty");
        fs::write(deep.join("thesis.tex"), "x").unwrap();
        assert_eq!(state_of(&deep, Layout::Own), DirectoryState::Held);
        let me = fs::metadata(&deep).unwrap().uid();
        if system::account().is_none_or(|account| account.user != me) {
            let DirectoryState::Unusable(why) = state_of(&deep, system_layout()) else {
                panic!("taken")
            };
            assert!(why.contains("another user"), "{why}");
        }
        let file = folder.path().join("file");
        fs::write(&file, "x").unwrap();
        assert!(matches!(state_of(&file, Layout::Own), DirectoryState::Unusable(_)));
        let link = folder.path().join("link");
        symlink(&deep, &link).unwrap();
        assert!(
            matches!(state_of(&link, system_layout()), DirectoryState::Unusable(_)),
            "symlinks are rejected"
        );
        assert_eq!(state_of(&link, Layout::Own), DirectoryState::Held);
        if !rustix::process::geteuid().is_root() {
            fs::set_permissions(&deep, fs::Permissions::from_mode(0o500)).unwrap();
            assert!(matches!(state_of(&deep.join("n2"), Layout::Own), DirectoryState::Unusable(_)));
        }
    }
}

//! Keeps an unprivileged user's cluster usable after `paxos-ctl` has run under `sudo`.
//!
//! The user cannot manage files or node processes that belong to root. So when `paxos-ctl` runs as
//! root, it starts each node as the owner of the node's data directory. It also makes that user the
//! owner of new files.
//!
//! A malicious user could try to become the owner of a system file by placing a link to it in the
//! data directory. To prevent this, symlinks are never followed, and files with more than one hard
//! link are skipped. The owner is always changed through an open file descriptor.

use crate::host::error::NEEDS_ROOT;
use crate::host::process::user_of;
use crate::host::service::Service;
use crate::host::system::{home_of, user_name};
use crate::host::unit::is_low_port;
use crate::host::{Layout, NodePaths};
use paxos_ssh_interface::transport::pki::no_follow::{Account, Confined};
use std::os::unix::fs::{MetadataExt, chown, fchown};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The maximum nesting depth of files in a node's data directory or in the keys directory.
const DEPTH_MAX: usize = 3;

/// Returns the unprivileged owner of `directory`. Returns `None` if this process is not root, if
/// root owns the directory, or if the parent directory has a different owner.
fn owner_of(directory: &Path) -> Option<Account> {
    if !rustix::process::geteuid().is_root() {
        return None;
    }
    let metadata = fs::metadata(directory).ok().filter(|metadata| metadata.uid() != 0)?;
    let parent = fs::metadata(directory.parent()?).ok()?;
    let account = Account { user: metadata.uid(), group: metadata.gid() };
    (parent.uid() == metadata.uid()).then_some(account)
}

/// Returns the account under which to start the node when `paxos-ctl` runs as root. This is the
/// owner of the data directory. Returns `None` if the node listens on a port below 1024, because
/// the node must then run as root.
pub(super) fn runs_as(paths: &NodePaths) -> Option<Account> {
    if paths.listen.iter().any(|address| is_low_port(address)) {
        return None;
    }
    owner_of(&paths.directory)
}

/// Recursively changes the owner of the entries `names` in `directory`, to match the owner of
/// `directory` itself. Only files and directories that belong to root are changed.
pub(crate) fn restore_owner(directory: &Path, names: &[&str]) {
    let Some(owner) = owner_of(directory) else { return };
    let Ok(folder) = Confined::open_own(directory) else { return };
    for name in names {
        // Ignore errors. If a later command cannot access the file, that command reports it.
        let _ = chown_recursively(&folder, name, owner, DEPTH_MAX);
    }
}

fn chown_recursively(
    folder: &Confined,
    name: &str,
    owner: Account,
    depth: usize,
) -> io::Result<()> {
    let user = Some(owner.user);
    let group = Some(owner.group);
    if let Ok(inner) = folder.folder(name) {
        let open_path = inner.held_path();
        if fs::metadata(&open_path)?.uid() == 0 {
            chown(&open_path, user, group)?;
        }
        let names = if depth == 0 { Vec::new() } else { inner.names()? };
        for name in names.iter().filter_map(|name| name.to_str()) {
            let _ = chown_recursively(&inner, name, owner, depth - 1);
        }
        return Ok(());
    }
    let file = folder.file(name)?;
    let metadata = file.metadata()?;
    if metadata.uid() == 0 && metadata.nlink() == 1 { fchown(&file, user, group) } else { Ok(()) }
}

/// Returns the name of the user who runs `pid`, but only if this process lacks permission to signal
/// `pid`.
pub(crate) fn other_user(pid: u32) -> Option<String> {
    let me = rustix::process::geteuid();
    let other = user_of(pid).filter(|user| !me.is_root() && *user != me.as_raw());
    other.map(user_name)
}

pub(crate) fn this_user() -> String {
    user_name(rustix::process::geteuid().as_raw())
}

/// Returns a hint on how to fix a permission error on one of the service's files.
pub(crate) fn hint(service: Service<'_>) -> Option<String> {
    let is_pod = matches!(service, Service::Node(NodePaths { layout: Layout::Image, .. }));
    if is_pod || rustix::process::geteuid().is_root() {
        return None;
    }
    if service.is_system_wide() {
        return Some(match service {
            Service::Node(_) => NEEDS_ROOT.to_owned(),
            Service::Sidecar(paths) => format!(
                "set ansible_become: true for {}, or install without root: paxos_sidecar_dir",
                paths.name
            ),
        });
    }
    let directory = service.directory();
    let nearest_existing =
        directory.ancestors().find_map(|path| Some((path, fs::metadata(path).ok()?)));
    let (path, metadata) = nearest_existing?;
    let directory = directory.display();
    let me = this_user();
    Some(if metadata.uid() == rustix::process::geteuid().as_raw() {
        format!(
            "some files belong to another user, possibly after a run with sudo; restore their \
             ownership: sudo chown -R {me} {directory}"
        )
    } else {
        format!(
            "{} belongs to {}, but you are {me}; run paxos-ctl as that user, or take ownership: \
             sudo chown -R {me} {directory}",
            path.display(),
            user_name(metadata.uid())
        )
    })
}

/// Returns the home directory of the user who owns `directory`.
pub(crate) fn home_of_owner(directory: &Path) -> Option<PathBuf> {
    home_of(fs::metadata(directory).ok()?.uid())
}

/// Returns the name of the user who owns `directory`, or `None` if its metadata cannot be read.
pub(crate) fn user_of_directory(directory: &Path) -> Option<String> {
    fs::metadata(directory).ok().map(|found| user_name(found.uid()))
}

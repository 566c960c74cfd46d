//! Installs a node's keys, settings and executable on this host.

use super::command_link::CommandLink;
use super::local::context;
use crate::host::error::HostError;
use crate::host::service::Service;
use crate::host::watch::Watched;
use crate::host::{Layout, NodePaths, executable, in_keys, mount, names, started, system};
use paxos_ssh_interface::files::is_out_of_space;
use paxos_ssh_interface::transport::pki::certify::{self, Certificate};
use paxos_ssh_interface::transport::pki::identity::{BUNDLE, HOST_CERTIFICATE, PEER_CERTIFICATE};
use paxos_ssh_interface::transport::pki::no_follow::{self, Confined};
use paxos_ssh_interface::transport::pki::node_key;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// Creates and opens the node's data directory. For a system-wide installation, it first creates
/// the service account and the shared directories.
fn prepare(paths: &NodePaths) -> Result<Confined, HostError> {
    if !matches!(paths.layout, Layout::System { .. }) {
        let made = private_directory(&paths.directory).and_then(|()| paths.open());
        return context(paths, "create its directory", made);
    }
    let account = context(paths, "prepare the host", system::prepare(paths))?;
    let taken = system::take_directory(&paths.directory, account);
    context(paths, format!("take ownership of {}", paths.directory.display()), taken)
}

/// Creates a directory and its missing parents, accessible only to their owner.
pub(super) fn private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Opens the keys directory inside the node's data directory, creating both if necessary.
fn keys(paths: &NodePaths) -> Result<Confined, HostError> {
    let made = prepare(paths)?.make_folder(names::KEYS);
    context(paths, format!("create {}", paths.path(names::KEYS).display()), made)
}

/// Generates the node's key pair unless it exists, and returns the public key.
pub(crate) fn ensure_node_key(paths: &NodePaths, comment: &str) -> Result<String, HostError> {
    let key = node_key::ensure(&keys(paths)?, comment);
    Ok(certify::public_line(&context(paths, "generate its key", key)?))
}

/// Like `ensure_node_key`, but for the key that the node gets in a key rotation.
pub(crate) fn next_node_key(paths: &NodePaths, comment: &str) -> Result<String, HostError> {
    let key = node_key::ensure_next(&keys(paths)?, comment);
    Ok(certify::public_line(&context(paths, "generate its next key", key)?))
}

/// Completes a key rotation by replacing the node's key with its next key.
pub(crate) fn settle_node_key(paths: &NodePaths) -> Result<(), HostError> {
    context(paths, "switch to its next key", node_key::settle(&keys(paths)?))
}

/// A placeholder file that reserves disk space in the keys directory.
///
/// If the disk is full, the file is deleted to make space for a new trust bundle (the CA keys and
/// revocations), so that revocations still reach the node. The space must be enough for two copies
/// of the bundle: the file that is installed here, and a copy that the node saves for itself.
const RESERVE: &str = ".reserve";
const RESERVE_BYTES: usize = 256 << 10;

/// Creates the `RESERVE` file if it is missing and the disk has space for it.
pub(super) fn keep_reserve(paths: &NodePaths) {
    if let Ok(keys) = keys(paths)
        && keys.has(RESERVE).is_ok_and(|has| !has)
    {
        let _disk_full = keys.write(RESERVE, &vec![0; RESERVE_BYTES], 0o600);
    }
}

/// Atomically writes the node's file `name`.
pub(crate) fn receive(
    paths: &NodePaths,
    name: &str,
    mode: u32,
    bytes: &[u8],
) -> Result<(), HostError> {
    check_certificate_dates(paths, name, bytes)?;
    let directory = prepare(paths)?;
    context(paths, "record its active settings and keys", started::note_first(paths))?;
    let write = || {
        let path = paths.path(name);
        let (above, file) = no_follow::split(&path)?;
        let folder = match above.strip_prefix(&paths.directory).map(Path::to_str) {
            Ok(Some("")) => directory,
            Ok(below) => directory.make_folder(below.unwrap_or_default())?,
            // The file is outside the data directory, in a directory that only root can write to.
            Err(_elsewhere) => Confined::open(above)?.owned_by(directory.owner()),
        };
        let mut written = folder.write(file, bytes, mode);
        if name == in_keys(BUNDLE) {
            if written.as_ref().is_err_and(is_out_of_space) && folder.remove(RESERVE).is_ok() {
                written = folder.write(file, bytes, mode);
            } else {
                keep_reserve(paths);
            }
        }
        written
    };
    context(paths, format!("write {name}"), write())
}

/// Rejects a node certificate that, according to this host's clock:
///
/// * is not valid yet, or
/// * has expired and would replace a valid certificate.
///
/// Files other than the node's certificates are always accepted.
fn check_certificate_dates(paths: &NodePaths, name: &str, bytes: &[u8]) -> Result<(), HostError> {
    if ![HOST_CERTIFICATE, PEER_CERTIFICATE].iter().any(|file| name == in_keys(file)) {
        return Ok(());
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let dates = |bytes: &[u8]| {
        let certificate = Certificate::from_openssh(str::from_utf8(bytes).ok()?.trim()).ok()?;
        Some(certificate.valid_after()..certificate.valid_before())
    };
    let old = paths.read(name).ok().flatten().and_then(|old| dates(&old));
    let reason = match dates(bytes) {
        Some(new) if now < new.start => "is not valid yet",
        Some(new) if now >= new.end && old.is_some_and(|old| old.contains(&now)) => "has expired",
        _ => return Ok(()),
    };
    let reason = format!("the new certificate {reason} according to the host's clock");
    let hint =
        ctl_hint!("correct the clock on this machine or on the host, then run `{}`", "deploy");
    Err(HostError::new(paths, format!("write {name}"), reason, hint))
}

/// Appends a chunk to a file that only the node's account may read. An `offset` of 0 starts a new
/// file.
pub(crate) fn receive_part(
    paths: &NodePaths,
    name: &str,
    offset: u64,
    bytes: &[u8],
) -> Result<(), HostError> {
    let directory = prepare(paths)?;
    let write = || {
        if offset == 0 {
            return directory.write(name, bytes, 0o600);
        }
        let mut file = directory.append(name)?;
        let length = file.metadata()?.len();
        if length != offset {
            let message =
                format!("the file has {length} bytes, but the next chunk starts at {offset}");
            return Err(io::Error::other(message));
        }
        io::Write::write_all(&mut file, bytes)?;
        file.sync_data()
    };
    context(paths, format!("write {name}"), write())
}

/// Installs the local file `source` as the executable, and reports progress to `watched`.
pub(crate) fn receive_executable(
    service: Service<'_>,
    source: &Path,
    watched: &Watched,
) -> Result<(), HostError> {
    check_not_noexec(service, "install the binary")?;
    context(service, "create its directory", private_directory(&service.upload_directory()))?;
    let target = service.executable();
    let name = service.name();
    let copied = executable::copy(source, &target, |sent, total| watched.sent(&name, sent, total));
    context(service, format!("copy {} to {}", source.display(), target.display()), copied)
}

/// Makes `executable`, which is already on the host, the current version of a system-wide
/// installation.
pub(crate) fn adopt(paths: &NodePaths, executable: &Path) -> Result<(), HostError> {
    if paths.layout == Layout::Own {
        return Ok(());
    }
    context(paths, "activate the new binary", make_current(executable))
}

/// Fails if the service's binary would be on a file system that is mounted with `noexec`.
pub(super) fn check_not_noexec(service: Service<'_>, what: &str) -> Result<(), HostError> {
    let variable = match service {
        Service::Node(NodePaths { layout: Layout::Own, .. }) => "paxos_data_dir",
        Service::Node(_) => return Ok(()),
        Service::Sidecar(_) => "paxos_sidecar_dir",
    };
    let directory = service.upload_directory();
    let existing = directory.ancestors().find(|path| path.is_dir());
    let Some(reason) = existing.and_then(mount::noexec) else { return Ok(()) };
    let name = service.name();
    let hint =
        format!("mount it without noexec, or give {name} a {variable} on another file system");
    Err(HostError::new(service, what, reason, hint))
}

/// Makes an executable below [`system::VERSIONS`] the current version.
fn make_current(executable: &Path) -> io::Result<()> {
    system::open_version(executable)?;
    CommandLink::of_host().point_at_nodes()?;
    // Switch `CURRENT` last. Once it points to this version, later deployments consider the version
    // installed, and would not repeat the steps above.
    system::replace_link(executable.parent().unwrap_or(executable), Path::new(system::CURRENT))
}

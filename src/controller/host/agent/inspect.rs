//! Inspects a node's files and process on this host, and reads the log of a node or a sidecar.
//! Nothing is changed.

use super::directory::nearest;
use super::local::context;
use super::ownership;
use super::ports::{missing, new_port_conflicts, port_conflicts};
use super::remains::{SURVEY_VERSION, survey};
use super::service::under_systemd;
use crate::host::error::HostError;
use crate::host::found::{FileState, OtherBinary};
use crate::host::mount::{Mount, MountKind};
use crate::host::node_command::run_on_node;
use crate::host::process::start_time;
use crate::host::protocol::Digest;
use crate::host::reach::capture::capture;
use crate::host::service::Service;
use crate::host::started::{self, Outdated, awaits_deployment, has_log};
use crate::host::{HostState, Layout, NodePaths, executable, names, system, unit, unless_missing};
use paxos_ssh_client::endpoint::NodeEndpoint;
use paxos_ssh_interface::command::words::logs::LOG_LINES_MAX;
use paxos_ssh_interface::transport::pki::node_key;
use paxos_ssh_server::config::{Environment, Loaded};
use paxos_ssh_server::telemetry::log_file::{read_end, rotated_names};
use std::collections::VecDeque;
use std::error::Error;
use std::io::{self, BufRead};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// How long a node may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

const JOURNAL_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of bytes to read from the end of a log.
const TAIL_BYTES_MAX: u64 = 4 << 20;

/// The size limit of [`names::USER_CERTIFICATES`], which is the same as that of the record.
const USER_CERTIFICATES_BYTES_MAX: usize = 16 << 20;

/// Returns the node's state on this host, including the contents of `files`. If `wanted` is given,
/// the node's executable is compared with that checksum.
pub(crate) fn find(
    paths: &NodePaths,
    files: &[String],
    wanted: Option<&Digest>,
) -> Result<HostState, HostError> {
    let process = Service::Node(paths).pid();
    let other_user = process.and_then(ownership::other_user);
    let opened = unless_hidden(unless_missing(paths.open()), other_user.as_ref());
    let directory = context(paths, format!("open {}", paths.directory.display()), opened)?;
    let read = |name: &String| read_file(paths, name, other_user.as_ref());
    let settings_index = files.iter().position(|name| name == names::SETTINGS);
    let files: Vec<Option<Vec<u8>>> = files.iter().map(read).collect::<Result<_, _>>()?;
    let log = directory.as_ref().map_or(Ok(false), |directory| has_log(paths, directory));
    let log = context(paths, "look for its log", unless_hidden(log, other_user.as_ref()))?;

    // A pod's process may start before the node is deployed, and then waits for its files.
    let (running, waiting) =
        if awaits_deployment(paths) { (None, process) } else { (process, None) };
    let key = directory.as_ref().map(|directory| {
        let keys = unless_missing(directory.folder(names::KEYS))?;
        keys.map_or(Ok(None), |keys| node_key::line_in_use(&keys))
    });
    let key = unless_hidden(key.transpose(), other_user.as_ref());
    let node_key = context(paths, "read its public key", key)?.flatten();

    let executable = match (&other_user, wanted) {
        (None, Some(wanted)) => executable::compare(&paths.executable(), running, wanted),
        _ => Ok(FileState::Absent),
    };
    let other_binary = match (&executable, wanted) {
        (Ok(FileState::Differs), Some(wanted)) => other_binary(paths, wanted),
        _ => None,
    };
    let outdated = match (running, &other_user) {
        (Some(_), None) => started::outdated(paths),
        _ => Ok(Outdated::default()),
    };

    let conflicts = match running {
        None => port_conflicts(&paths.listen, &paths.node),
        // A running node holds its current ports itself, so check only the new ports for conflicts.
        // The current ports come from the settings file. If the caller did not request that file,
        // skip the check.
        Some(_) => listens_on(paths, settings_index.and_then(|index| files[index].as_deref()))
            .map_or_else(Vec::new, |now| new_port_conflicts(&paths.listen, &now, &paths.node)),
    };

    Ok(HostState {
        directory: directory.is_some(),
        log,
        genesis: directory.is_some_and(|directory| directory.has(names::GENESIS).unwrap_or(false)),
        running,
        waiting,
        began: process.and_then(start_time),
        executable: context(paths, "compare the executable", executable)?,
        other_binary,
        node_key,
        files,
        held: conflicts,
        outdated: context(paths, "check its active settings and keys", outdated)?,
        other_user,
        would_log_in_memory: !log && is_log_in_memory(paths),
    })
}

/// Describes the node's installed binary, unless its checksum is `wanted`.
fn other_binary(paths: &NodePaths, wanted: &Digest) -> Option<OtherBinary> {
    let is_wanted = |path: &Path| executable::sha256(path).is_ok_and(|sum| sum == *wanted);
    let mut installed = paths.executable();
    if is_wanted(&installed) {
        return None;
    }
    // The clusters of a host share the installed binary, so it may be meant for another cluster.
    // Prefer the binary with which this node was last started.
    if let Layout::System { cluster } = &paths.layout {
        let started = Path::new(system::SETTINGS).join(unit::program_name(cluster));
        if is_wanted(&started) {
            return None;
        }
        if started.exists() {
            installed = started;
        }
    }
    executable::describe(&installed)
}

/// Reads a file of the node. Some names are virtual files, whose contents are computed here. See
/// `names`.
fn read_file(
    paths: &NodePaths,
    name: &str,
    other_user: Option<&String>,
) -> Result<Option<Vec<u8>>, HostError> {
    if name == names::CLUSTER_VERSION {
        return Ok(Some(survey::<u16>(paths, SURVEY_VERSION)?.to_be_bytes().into()));
    }
    if name == names::INSTALLED_CLUSTERS {
        let clusters = super::installed::clusters().into_iter().map(|cluster| cluster.name);
        return Ok(Some(Vec::from_iter(clusters).join("\n").into()));
    }
    if name == names::USER_CERTIFICATES {
        let joined = unless_hidden(unless_missing(user_certificates(paths)), other_user);
        return context(paths, "read the certificates of users", joined);
    }
    if name == names::LOCK_HELD {
        return Ok(crate::host::lock::is_held(&paths.path(names::LOCK)).then(Vec::new));
    }
    if let Some(found) = system::look_up(name) {
        return context(paths, "look up its accounts", found);
    }
    context(paths, format!("read {name}"), unless_hidden(paths.read(name), other_user))
}

/// Returns the contents of [`names::USER_CERTIFICATES`]. An unreadable file is skipped, because it
/// must not hold up a revocation.
fn user_certificates(paths: &NodePaths) -> io::Result<Vec<u8>> {
    let keys = paths.open()?.folder(names::KEYS)?;
    let mut joined = Vec::new();
    for name in keys.names()?.iter().filter_map(|name| name.to_str()) {
        if name.starts_with(names::USER_FILE_PREFIX)
            && let Ok((line, _mode)) = keys.read(name)
            && joined.len() + line.len() < USER_CERTIFICATES_BYTES_MAX
        {
            joined.extend(line);
            joined.push(b'\n');
        }
    }
    Ok(joined)
}

fn is_log_in_memory(paths: &NodePaths) -> bool {
    Mount::of(&nearest(&paths.path(names::LOG))).is_ok_and(|mount| mount.kind == MountKind::Memory)
}

/// Returns the addresses in `paths.listen` that the running node does not use yet, and that are not
/// assigned to this host. The node could not bind them after a restart.
pub(super) fn missing_addresses(paths: &NodePaths) -> Vec<String> {
    let settings = paths.read(names::SETTINGS).ok().flatten();
    match listens_on(paths, settings.as_deref()) {
        Some(now) if Service::Node(paths).pid().is_some() => missing(&paths.listen, &now),
        _ => Vec::new(),
    }
}

/// Returns the listen addresses in `settings`. Returns `None` for a pod, which gets its address
/// from Kubernetes.
fn listens_on(paths: &NodePaths, settings: Option<&[u8]>) -> Option<Vec<String>> {
    if paths.layout == Layout::Image {
        return None;
    }
    Some(Loaded::parse(settings?, &Environment::default()).ok()?.settings.listen)
}

/// Replaces a permission error with the default value if the node runs as another user, whose files
/// this process cannot read.
fn unless_hidden<T: Default>(read: io::Result<T>, other_user: Option<&String>) -> io::Result<T> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && other_user.is_some() => {
            Ok(T::default())
        }
        read => read,
    }
}

/// Queries the node's status over its local socket and returns the JSON response.
pub(crate) fn status(paths: &NodePaths) -> Result<String, HostError> {
    let query = || -> Result<String, Box<dyn Error>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (path, _held) = paths.open()?.socket(names::SOCKET)?;
        let endpoint = NodeEndpoint::Socket(path);
        let output =
            runtime.block_on(run_on_node(&endpoint, "paxos status -o json", STATUS_TIMEOUT))?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    query().map_err(|reason| {
        let hint = ctl_hint!(
            "check that the node is running, and read its log: `{}`",
            "logs" + paths.node
        );
        HostError::new(paths, "query its status", reason.to_string(), hint)
    })
}

/// Returns the last `lines` lines of the service's output.
pub(crate) fn log_tail(service: Service<'_>, lines: usize) -> Result<Vec<String>, HostError> {
    if let (Service::Sidecar(_), Some((_, unit))) = (service, under_systemd(service)) {
        return context(service, "read its log", tail_of_journal(&unit.name, lines));
    }
    let path = service.directory().join(service.log_name());
    context(service, format!("read {}", path.display()), tail_of_files(service, lines))
}

fn tail_of_journal(unit: &str, lines: usize) -> io::Result<Vec<String>> {
    let mut journalctl = Command::new("journalctl");
    journalctl.args(["--quiet", "--no-pager", "--output=cat", "--unit", unit]);
    journalctl.arg(format!("--lines={}", lines.min(LOG_LINES_MAX)));
    let text = capture(&mut journalctl, JOURNAL_TIMEOUT)
        .map_err(|error| io::Error::other(format!("journalctl {error}")))?;
    last_lines(&text[text.len().saturating_sub(TAIL_BYTES_MAX as usize)..], lines)
}

/// Returns the last `lines` lines of the current and the rotated log files.
fn tail_of_files(service: Service<'_>, lines: usize) -> io::Result<Vec<String>> {
    let open = |name: &str| service.open()?.file(name);
    let name = service.log_name();
    let log = unless_missing(open(name))?;
    let rotated = rotated_names(name).into_iter().map_while(|name| open(&name).ok());
    let (bytes, _) = read_end(log.into_iter().chain(rotated), TAIL_BYTES_MAX)?;
    last_lines(&bytes[..], lines)
}

/// Returns the last `lines` lines of `text`. The final newline is optional.
pub(crate) fn last_lines(text: impl BufRead, lines: usize) -> io::Result<Vec<String>> {
    let mut last = VecDeque::new();
    for line in text.split(b'\n') {
        last.push_back(String::from_utf8_lossy(&line?).into_owned());
        if last.len() > lines {
            last.pop_front();
        }
    }
    Ok(last.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_of_a_log_is_returned() {
        let folder = tempfile::tempdir().unwrap();
        let paths = NodePaths::in_test(folder.path());
        std::fs::write(paths.path("paxos.log.2"), "1\n").unwrap();
        std::fs::write(paths.path("paxos.log.1"), "2\n3\n").unwrap();
        std::fs::write(paths.path("paxos.log"), "4\n").unwrap();
        let tail = |lines| log_tail(Service::Node(&paths), lines).unwrap();
        assert_eq!(tail(3), ["2", "3", "4"]);
        assert_eq!(tail(9).len(), 4);
        assert_eq!(last_lines(&b"1\n2\n3"[..], 2).unwrap(), ["2", "3"]);
    }
}

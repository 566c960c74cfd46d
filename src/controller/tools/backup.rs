//! Downloads a snapshot of the cluster's store to a local file.
//!
//! Followers are preferred as the source, to keep load off the leader. Without a quorum, `--local`
//! saves a single node's possibly stale data.

use crate::apply::rotation::commands::KeyManager;
use crate::desired::NodeSpec;
use crate::facts::cluster::Cluster;
use crate::facts::observe::client::{Contact, NodeClient, QUERY_TIMEOUT};
use crate::host::node_command::run_on_node;
use paxos_ssh_client::endpoint::{AskError, ChannelEvent, NodeEndpoint};
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::command::words::line::ParsedCommand;
use paxos_ssh_interface::command::words::request::{Consistency, SnapshotCommand, Verb};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::Path;
use std::time::{Duration, SystemTime};

/// A download is abandoned if the node sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for notifying a node of a finished backup. It can be short, because the backup file has
/// already been saved and the notification is optional.
const CONFIRM_TIMEOUT: Duration = QUERY_TIMEOUT;

/// Limit on the captured stderr. A node's error message is normally a line or two.
const STDERR_BYTES_MAX: usize = 64 << 10;

/// Writes a snapshot to the open `file` and returns the source node. The path is used only in error
/// messages. The snapshot is synced to disk but not validated.
pub fn save_to<'a>(
    cluster: &'a Cluster,
    consistency: Consistency,
    file: (&mut File, &Path),
) -> Result<&'a NodeSpec, Failure> {
    let renewed = renew_operator(cluster);
    // Ignore a failed renewal if the existing certificate is still usable.
    let client = cluster.node_client().map_err(|failure| renewed.err().unwrap_or(failure))?;
    let (nodes, no_source) = sources(cluster, &client, consistency);
    if nodes.is_empty() {
        return Err(no_source);
    }
    let endpoints = nodes.iter().map(|node| client.endpoint(&Contact::of(node)));
    let source = client.run(copy_from_any(&endpoints.collect::<Vec<_>>(), consistency, file))?;
    Ok(nodes[source])
}

/// Tries the nodes in order until one sends a complete snapshot, and returns that node's index.
pub async fn copy_from_any(
    nodes: &[NodeEndpoint],
    consistency: Consistency,
    (file, path): (&mut File, &Path),
) -> Result<usize, Failure> {
    let mut failures = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        file.set_len(0).and_then(|()| file.rewind()).map_err(|error| write_error(path, &error))?;
        match copy(node, consistency, file, path).await {
            Ok(()) => return Ok(index),
            // This is a local write error, so trying another node would not help.
            Err(DownloadError::Local(failure)) => return Err(failure),
            Err(DownloadError::Remote(failure)) => {
                let message = format!("{}: {}", node.name(), failure.message);
                failures.push(failure.with_message(message));
            }
        }
    }
    // Prefer any other error to `NotFound`, which only means that a node stores no data.
    let last = failures.into_iter().max_by_key(|failure| failure.code != Code::NotFound);
    Err(last.unwrap_or_else(|| Failure::usage("no node was specified", "specify a node")))
}

/// Notifies the nodes of a successful backup, so that they update their last-backup metric. It is
/// harmless if one node misses the notification, because the alert for overdue backups uses the
/// newest timestamp that any node reports.
pub async fn confirm(nodes: &[NodeEndpoint]) {
    let nodes = nodes.iter().filter(|node| !node.forces_command());
    let requests = nodes.map(|node| run_on_node(node, "paxos snapshot confirm", CONFIRM_TIMEOUT));
    futures::future::join_all(requests).await;
}

/// Calls [`confirm`] for all nodes that store data.
pub fn confirm_at(cluster: &Cluster) {
    let Ok(client) = cluster.node_client() else { return };
    let learners = cluster.topology.nodes.iter().filter(|node| node.learner);
    let endpoints = learners.map(|node| client.endpoint(&Contact::of(node)));
    client.run(confirm(&endpoints.collect::<Vec<_>>()));
}

/// Renews the operator's certificate if it is due, so that scheduled backups keep working.
fn renew_operator(cluster: &Cluster) -> Result<(), Failure> {
    let now = SystemTime::now();
    if !cluster.existing_keys()?.operator_is_current(now)? {
        KeyManager::of(cluster).issuer()?.0.ensure_operator(now)?;
    }
    Ok(())
}

/// Returns the nodes that can supply a snapshot, best first, and the error to report if the list is
/// empty.
fn sources<'a>(
    cluster: &'a Cluster,
    client: &NodeClient,
    consistency: Consistency,
) -> (Vec<&'a NodeSpec>, Failure) {
    let all: Vec<&NodeSpec> = cluster.topology.nodes.iter().collect();
    let responses = client.query(&all, QUERY_TIMEOUT);
    // Prefer followers. With local consistency, prefer the most up-to-date node instead.
    let rank = |status: &StatusReport| {
        let leads = u64::from(status.state == "leader");
        let behind = u64::MAX - status.applied_slot;
        if consistency == Consistency::Local { (behind, leads) } else { (leads, behind) }
    };
    let keeps_store = |status: &StatusReport| status.roles.iter().any(|role| role == "learner");
    let mut sources: Vec<((u64, u64), &NodeSpec)> = Vec::new();
    let mut why = "the inventory has no learner".to_owned();
    for node in all {
        match responses.get(&node.name) {
            Some(Ok(status)) if keeps_store(status) => sources.push((rank(status), node)),
            Some(Err(error)) => why = format!("no learner responds ({error})"),
            _ => {}
        }
    }
    sources.sort_by_key(|(rank, _)| *rank);
    let failure = Failure::new(Code::NoQuorum, why, ctl_hint!("see what is down: {}", "status"));
    (sources.into_iter().map(|(_, node)| node).collect(), failure)
}

/// Why a copy stopped early.
enum DownloadError {
    /// The file cannot be written.
    Local(Failure),
    /// The node did not send a complete snapshot.
    Remote(Failure),
}

async fn copy(
    endpoint: &NodeEndpoint,
    consistency: Consistency,
    file: &mut File,
    path: &Path,
) -> Result<(), DownloadError> {
    let broken = |why: String| {
        let hint = ctl_hint!("nothing is lost; see {}, and back up again", "status");
        DownloadError::Remote(Failure::new(Code::NoQuorum, why, hint))
    };
    let cannot_write = |error: io::Error| DownloadError::Local(write_error(path, &error));
    let verb = Verb::Snapshot(SnapshotCommand::Save { consistency });
    let command = ParsedCommand { verb, timeout: QUERY_TIMEOUT, format: None }.to_line();
    let stream = endpoint.ask(&command, endpoint.with_start_time(QUERY_TIMEOUT)).await;
    let stream = stream.map_err(|error| match error {
        AskError::Denied(why) => {
            let hint = ctl_hint!("get a new certificate: {}", "keys issue NAME --role backup");
            DownloadError::Remote(Failure::new(Code::Denied, why, hint))
        }
        other => broken(other.to_string()),
    })?;

    let mut input = stream.input;
    let mut output = stream.output;
    // If the connection is already closed, the read below reports it.
    let _ = input.end().await;
    let mut stderr = Vec::new();
    loop {
        let Ok(event) = tokio::time::timeout(IDLE_TIMEOUT, output.next()).await else {
            return Err(broken(format!("it sent nothing for {} s", IDLE_TIMEOUT.as_secs())));
        };
        match event {
            ChannelEvent::Stdout(bytes) => file.write_all(&bytes).map_err(cannot_write)?,
            ChannelEvent::Stderr(bytes) => {
                let space = STDERR_BYTES_MAX.saturating_sub(stderr.len());
                stderr.extend_from_slice(&bytes[..bytes.len().min(space)]);
            }
            ChannelEvent::Exit(0) => return file.sync_all().map_err(cannot_write),
            ChannelEvent::Exit(_) => {
                let text = String::from_utf8_lossy(&stderr);
                let reported = Failure::from_text(&text).map(Failure::received);
                return Err(
                    reported.map_or_else(|| broken(text.trim().to_owned()), DownloadError::Remote)
                );
            }
            ChannelEvent::Closed(reason) => return Err(broken(reason)),
        }
    }
}

pub(crate) fn write_error(path: &Path, error: &io::Error) -> Failure {
    let message = format!("cannot write {}: {error}", path.display());
    Failure::new(
        Code::Internal,
        message,
        "choose a directory with enough free space for the backup",
    )
}

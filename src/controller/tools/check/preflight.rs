//! Runs `paxos-ctl check`: inspects all hosts, tests logins between them, and builds the report.
//!
//! Hosts are inspected in parallel, and an unreachable host does not stop the others. The only
//! lasting change is that the binary is installed on each host, at its deployment path. Running
//! nodes are not disturbed.
//!
//! The check costs one SSH login per host, plus one handshake in each direction for every pair of
//! hosts.

use super::clocks::{Offset, grade_clocks};
use super::links::{DialResults, grade_links};
use super::machine::{grade_host, grade_unexamined};
use super::occupied::{KnownCluster, grade_cluster, grade_port, no_address};
use super::report::{Grade, HostReport, Report, Row};
use crate::desired::NodeSpec;
use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::placement::homes::elsewhere;
use crate::host::NodePaths;
use crate::host::agent::test_listener::LISTEN_TIMEOUT;
use crate::host::error::HostError;
use crate::host::examine::{Examined, Unexamined};
use crate::host::probed::{Dial, Disk};
use crate::host::wait::in_parallel;
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::identity::host_principal;
use paxos_ssh_interface::wire::error::Failure;
use std::time::{Duration, Instant};

/// How long after the start of the test listeners a test login may still begin. A *test listener*
/// is a temporary SSH server that stands in for a node that is not running. It exits after
/// [`LISTEN_TIMEOUT`], so this limit leaves 15 seconds for the logins to finish.
const DIAL_WITHIN: Duration = LISTEN_TIMEOUT.saturating_sub(Duration::from_secs(15));

struct ExaminedHost<'a> {
    node: &'a NodeSpec,
    paths: NodePaths,
    examined: Examined,
}

/// The results of each node's logins.
type TriedFrom<'a> = Vec<(&'a str, DialResults)>;

/// Checks every host and returns the report. Host problems appear in the report; this fails if the
/// controller's own files cannot be read.
pub fn check(cluster: &Cluster, on_step: StepCallback<'_>) -> Result<Report, Failure> {
    let keys = cluster.open_keys()?;
    let state = cluster.state()?;
    let ca_keys = keys.iter().flat_map(|keys| keys.host_ca_keys());
    let ca_keys: Vec<String> = ca_keys.map(|key| certify::public_line(&key)).collect();
    let nodes: Vec<&NodeSpec> = cluster.topology.nodes.iter().collect();
    on_step(&format!("inspect {}", counted(nodes.len(), "host")))?;
    let examined = in_parallel(&nodes, |&node| {
        let paths = NodePaths::of(node);
        let executable = cluster.executable(state.as_ref(), node);
        let examined = cluster.host.examine(&paths, &executable);
        examined.map(|examined| ExaminedHost { node, paths, examined })
    });
    let subjects: Vec<&ExaminedHost<'_>> = examined.iter().flatten().collect();
    let (refused, tried) = try_logins(cluster, &subjects, &ca_keys, on_step)?;
    let known = KnownCluster {
        cluster: &cluster.topology.cluster,
        state: state.as_ref(),
        keys: keys.as_ref(),
    };
    Ok(build_report(cluster, &examined, &refused, &tried, known))
}

/// Tests logins between all pairs of hosts, using temporary listeners for nodes that are not
/// running. Returns the errors of listeners that could not start, and the login results.
fn try_logins<'a>(
    cluster: &Cluster,
    subjects: &[&ExaminedHost<'a>],
    ca_keys: &[String],
    on_step: StepCallback<'_>,
) -> Result<(Vec<HostError>, TriedFrom<'a>), Failure> {
    let callers = subjects.iter().filter_map(|subject| subject.examined.probed.caller.clone().ok());
    let callers: Vec<String> = callers.collect();
    let began = Instant::now();
    let listening = in_parallel(subjects, |subject| listening(cluster, subject, ca_keys, &callers));
    let dials: Vec<&Dial> = listening.iter().flatten().flatten().collect();
    if dials.len() > 1 || subjects.len() > 1 {
        on_step(&format!("test the logins between {}", counted(dials.len(), "node")))?;
    }

    let tried = in_parallel(subjects, |subject| {
        let others = dials.iter().filter(|dial| dial.node != subject.node.name);
        let others: Vec<Dial> = others.map(|dial| (*dial).clone()).collect();
        if began.elapsed() > DIAL_WITHIN {
            DialResults::TooLate
        } else if others.is_empty() {
            DialResults::Dialled(Vec::new())
        } else {
            let dialled = cluster.host.dial(&subject.paths, &others);
            dialled.map_or_else(DialResults::Failed, DialResults::Dialled)
        }
    });

    in_parallel(subjects, |subject| {
        if dials.iter().any(|dial| dial.test_listener && dial.node == subject.node.name) {
            // Ignore a failure to stop the listener. It exits anyway when the controller's helper
            // process (the agent) on that host exits.
            let _ = cluster.host.stop_listener(&subject.paths);
        }
    });
    let names = subjects.iter().map(|subject| subject.node.name.as_str());
    let tried = names.zip(tried).collect();
    Ok((listening.into_iter().filter_map(Result::err).collect(), tried))
}

/// Returns the connection target for a node, and starts a test listener if the node is not running.
/// Returns `None` if another process has the port.
fn listening(
    cluster: &Cluster,
    subject: &ExaminedHost<'_>,
    ca_keys: &[String],
    callers: &[String],
) -> Result<Option<Dial>, HostError> {
    let node = subject.node;
    let found = &subject.examined.probed.found;
    let name = &cluster.topology.cluster;
    let test_listener = found.running.is_none();
    let ca_keys = if !test_listener {
        ca_keys.to_vec()
    } else if found.held.is_empty() {
        vec![cluster.host.test_listener(&subject.paths, name, callers)?]
    } else {
        return Ok(None);
    };
    Ok(Some(Dial { test_listener, ..dial_of(node, name, ca_keys) }))
}

fn dial_of(node: &NodeSpec, cluster: &str, ca_keys: Vec<String>) -> Dial {
    Dial {
        node: node.name.clone(),
        host: node.host.clone(),
        port: node.port,
        principal: host_principal(&node.name, cluster),
        ca_keys,
        test_listener: false,
    }
}

/// Tests only the logins between hosts (the `link` check), on a cluster whose nodes are running,
/// and returns the failures. Skips pairs of nodes that share a host, and pairs in which neither
/// node is a proposer, acceptor or learner.
pub fn failed_links(cluster: &Cluster) -> Result<Vec<Row>, Failure> {
    let keys = cluster.open_keys()?;
    let ca_keys = keys.iter().flat_map(|keys| keys.host_ca_keys());
    let ca_keys: Vec<String> = ca_keys.map(|key| certify::public_line(&key)).collect();
    let nodes: Vec<&NodeSpec> = cluster.topology.nodes.iter().collect();
    let tried = in_parallel(&nodes, |&from| {
        let needs_test = |to: &&&NodeSpec| {
            let shares_host = to.host == from.host && to.connection == from.connection;
            !(shares_host || (to.roles().is_empty() && from.roles().is_empty()))
        };
        let dial = |to: &&NodeSpec| dial_of(to, &cluster.topology.cluster, ca_keys.clone());
        let dials: Vec<Dial> = nodes.iter().filter(needs_test).map(dial).collect();
        let dialled = if dials.is_empty() {
            Ok(Vec::new())
        } else {
            cluster.host.dial(&NodePaths::of(from), &dials)
        };
        (from.name.as_str(), dialled.map_or_else(DialResults::Failed, DialResults::Dialled))
    });
    let mut rows = grade_links(&nodes, &tried);
    rows.retain(|row| row.verdict == Grade::Fail);
    Ok(rows)
}

fn build_report(
    cluster: &Cluster,
    examined: &[Result<ExaminedHost<'_>, Unexamined>],
    refused: &[HostError],
    tried: &[(&str, DialResults)],
    known: KnownCluster<'_>,
) -> Report {
    let subjects: Vec<&ExaminedHost<'_>> = examined.iter().flatten().collect();
    let offsets = subjects.iter().map(|subject| {
        let name = subject.node.name.as_str();
        (name, Offset::of(&subject.examined))
    });
    let clocks = grade_clocks(&offsets.collect::<Vec<_>>());
    let nodes: Vec<&NodeSpec> = cluster.topology.nodes.iter().collect();
    let seen = subjects.iter().map(|subject| (subject.node, &subject.examined.probed.found));
    let elsewhere = elsewhere(cluster, &seen.collect::<Vec<_>>());
    let links = grade_links(&nodes, tried);

    let mut rows: Vec<Row> = Vec::new();
    for (node, examined) in nodes.iter().zip(examined) {
        let of_node = |row: &&Row| row.node == node.name;
        match examined {
            Err(unexamined) => rows.extend(grade_unexamined(node, unexamined)),
            Ok(ExaminedHost { examined: Examined { probed, .. }, paths, .. }) => {
                let refused = refused.iter().find(|error| error.node == node.name);
                rows.extend(grade_host(node, probed));
                // If a running node gets new listen addresses, check that its host has them.
                let missing = probed.found.running.map(|_| cluster.host.missing_addresses(paths));
                let first_missing = missing.transpose().map(|all| all.into_iter().flatten().next());
                rows.push(match first_missing {
                    Ok(Some(address)) => no_address(node, address),
                    Ok(None) => grade_port(node, &probed.found, refused),
                    Err(error) => Row::failed(&node.name, "port", &error),
                });
                rows.push(match elsewhere.iter().find(|e| e.concerns(&node.name)) {
                    Some(elsewhere) => {
                        let detail = elsewhere.to_string();
                        let remedy = elsewhere.hint();
                        Row::new(Grade::Fail, &node.name, "cluster", detail, remedy)
                    }
                    None => grade_cluster(node, &probed.found, known),
                });
                rows.extend(clocks.iter().filter(of_node).cloned());
            }
        }
        rows.extend(links.iter().filter(of_node).cloned());
    }
    // The row for the controller's own clock belongs to no node.
    let of_none = |row: &&Row| cluster.topology.node(&row.node).is_none();
    rows.extend(clocks.iter().filter(of_none).cloned());

    let hosts = nodes.iter().zip(examined);
    let hosts = hosts.map(|(node, examined)| host_report(node, examined.as_ref().ok()));
    Report::new(&cluster.topology.cluster, hosts.collect(), rows)
}

fn counted(number: usize, what: &str) -> String {
    match number {
        1 => format!("1 {what}"),
        number => format!("{number} {what}s"),
    }
}

fn host_report(node: &NodeSpec, subject: Option<&ExaminedHost<'_>>) -> HostReport {
    let probed = subject.map(|subject| &subject.examined.probed);
    let offset = subject.map(|subject| Offset::of(&subject.examined));
    let seconds = |micros: i64| micros as f64 / 1e6;
    let p99 = |disk: &Disk| {
        let syncs = disk.syncs.as_ref()?.as_ref().ok()?;
        Some(syncs.p99_micros as f64 / 1e6)
    };
    HostReport {
        node: node.name.clone(),
        address: node.address(),
        examined: subject.is_some(),
        architecture: probed.map(|probed| probed.architecture.clone()),
        libc: probed.and_then(|probed| probed.libc.clone()),
        clock_offset_seconds: offset.map(|offset| seconds(offset.micros)),
        clock_uncertainty_seconds: offset.map(|offset| seconds(offset.uncertain)),
        sync_p99_seconds: probed.and_then(|probed| p99(&probed.disk)),
        free_bytes: probed.map(|probed| probed.disk.free_bytes),
        memory_bytes: probed.and_then(|probed| probed.memory),
        open_files: probed.and_then(|probed| probed.open_files),
        pid: probed.and_then(|probed| probed.found.running),
    }
}

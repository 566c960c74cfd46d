//! Collects the observed state that the planner needs from the local keys directory, the hosts and
//! the running nodes. Nothing is changed.

use super::access::{AccessLists, look_up};
use super::cluster::Cluster;
use super::found::{Facts, MemberOptions, NodeFacts};
use super::observe::client::{NodeClient, QUERY_TIMEOUT, access_reports, leader};
use super::observe::faults::ClusterFaults;
use super::observe::membership::{Membership, has_outdated_log, vote_waits, voteless};
use super::old_releases::{must_be_supported, why_too_old};
use super::omitted;
use super::placement::homes::{drop_replaced, elsewhere, must_not_be_elsewhere};
use super::placement::host_records::recorded_paths;
use super::placement::locate::{Evidence, Owner, found_elsewhere, listed, owner};
use super::programs::{self, CommonBinary, is_managed, keeps};
use super::settings_file::{addresses_text, can_reload_to, settings};
use super::sidecar_files::inspect;
use super::sidecars::warn_about_unknown;
use super::state::ClusterState;
use super::trust::{CatchUp, compare as compare_trust, nodes_of};
use crate::desired::{Connection, Desired, NodeSpec};
use crate::host::agent::ports::SettingsOwner;
use crate::host::error::HostError;
use crate::host::executable::build_of;
use crate::host::found::FileState;
use crate::host::wait::in_parallel;
use crate::host::{HostState, Layout, NodePaths, Wanted, in_keys, names};
use crate::keys::{ClusterKeys, KeyFile, SshTarget};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::command::show::access::AccessReport;
use paxos_ssh_interface::transport::pki::certify::PublicKey;
use paxos_ssh_interface::wire::build::Build;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::config::{Environment, Loaded, overlaps};
use paxos_ssh_server::network::peers::routes::ADDRESSES;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// The timeout for resolving a host name. After a timeout, the name is assumed to be valid.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Collects all the facts for a plan. If `limit` is given, only the sidecars in it are inspected.
/// Fails if a required file exists but cannot be read.
pub fn gather(
    cluster: &Cluster,
    desired: &Desired,
    mut options: MemberOptions,
    limit: Option<&BTreeSet<String>>,
) -> Result<Facts, Failure> {
    let removals = omitted::take_removals(&mut options);
    let mut facts = of_nodes(cluster, options)?;
    facts.voters_on_hosts = cluster.voters_on_hosts();
    let nodes = &cluster.topology.nodes;
    let members = facts.members();

    // For each reachable node, look up its Unix accounts, and check that its address resolves.
    let results = in_parallel(nodes, |node| {
        let found = &facts.nodes[&node.name];
        if found.unreachable.is_some() {
            return (None, None);
        }
        let named = desired.logins.accounts.get(&node.name).into_iter().flatten();
        let named = Vec::from_iter(named.map(|(who, _)| who.clone()));
        let numbered = Vec::from_iter(found.lists.accounts().map(|(who, _)| who));
        let unresolved = members.as_ref().and_then(|members| unresolved(node, members));
        let numbers = look_up(&*cluster.host, &NodePaths::of(node), &named, &numbered);
        // Ignore a failed lookup if the inventory lists no Unix accounts for this node. The
        // deployment can then only remove access, and the numeric UIDs and GIDs are enough for
        // that.
        let numbers = numbers
            .or_else(|why| if named.is_empty() { Ok(Some([].into())) } else { Err(why.into()) });
        (numbers.transpose(), unresolved)
    });
    for (node, (accounts, dns_error)) in nodes.iter().zip(results) {
        let found = facts.nodes.entry(node.name.clone()).or_default();
        found.accounts = accounts;
        found.unresolved = dns_error;
    }
    for node in nodes.iter().filter(|node| node.dials_out()) {
        let found = facts.nodes.entry(node.name.clone()).or_default();
        found.has_addresses = found.unreachable.is_none() && has_addresses(cluster, node);
    }
    if nodes.iter().any(|node| node.tuning.contains_key("limits")) {
        // Collect the names in issued certificates, so that the plan can warn about an unknown user
        // in the setting `limits`. Ignore read errors, because at worst they cause a false warning.
        let issued = facts.catch_up.as_ref().and_then(|it| it.keys.issued().ok());
        facts.issued_names = issued.into_iter().flatten().filter_map(|it| it.person).collect();
    }
    for (name, found) in &facts.nodes {
        // A node outside `limit` keeps its installed binary, so that binary caps the cluster
        // version.
        if let Some(installed) = &found.other_binary
            && limit.is_some_and(|limit| !limit.contains(name))
        {
            facts.newest_version = facts.newest_version.min(Some(installed.cluster_versions.1));
        }
    }

    let keys = facts.catch_up.as_ref().map(|it| it.keys.clone());
    if let Some(keys) = &keys {
        facts.unknown_sidecars = warn_about_unknown(cluster, keys, &facts.access);
    }
    let common = facts.common_binary.as_ref().and_then(|it| it.file.as_deref());
    facts.sidecars = inspect(cluster, keys, &desired.sidecars, limit, common);
    let notes = omitted::spare(cluster, &removals, &mut facts)?;
    facts.unknown_sidecars.extend(notes);
    Ok(facts)
}

/// Returns whether the node's host has a readable file with the inventory's addresses.
fn has_addresses(cluster: &Cluster, node: &NodeSpec) -> bool {
    let wanted = Wanted { executable: None, files: &[in_keys(ADDRESSES)] };
    cluster.host.find(&NodePaths::of(node), &wanted).is_ok_and(|found| {
        compare(found.files.first(), &addresses_text(&cluster.topology)) == FileState::Same
    })
}

/// Returns the DNS error if the node has a new address that the controller must connect to
/// directly, but cannot resolve.
fn unresolved(node: &NodeSpec, members: &Membership) -> Option<String> {
    let address = node.address();
    let (sender, response) = std::sync::mpsc::sync_channel(1);
    let is_known = members.member(&node.name).is_some_and(|member| member.address == address);
    if is_known || node.dials_out() || node.connection.proxy_command().is_some() {
        return None;
    }
    std::thread::spawn(move || {
        sender.send(paxos_ssh_interface::names::resolve_address(&address).err())
    });
    Some(response.recv_timeout(RESOLVE_TIMEOUT).ok()??.to_string())
}

/// Collects the facts that depend only on the topology. Unlike `gather`, this skips sidecars,
/// account lookups and address resolution.
pub fn of_nodes(cluster: &Cluster, options: MemberOptions) -> Result<Facts, Failure> {
    let facts = with_bundles_from_log(cluster, options, &BTreeMap::new())?;
    // A node may have refused a trust bundle from the replicated log. Only its status response
    // reveals such a bundle, so collect the facts again with these bundles included.
    let unmerged =
        |(node, it): (&String, &AccessReport)| Some((node.clone(), it.unmerged_bundle.clone()?));
    let from_log: BTreeMap<String, String> = facts.access.iter().filter_map(unmerged).collect();
    if from_log.is_empty() {
        return Ok(facts);
    }
    with_bundles_from_log(cluster, facts.options, &from_log)
}

/// Does the work of `of_nodes`. `from_log` maps each node to the trust bundle that it has refused.
fn with_bundles_from_log(
    cluster: &Cluster,
    options: MemberOptions,
    from_log: &BTreeMap<String, String>,
) -> Result<Facts, Failure> {
    let keys = cluster.open_keys().or_else(|failure| {
        // The keys may be unreadable because the command runs as the wrong user. If the nodes are
        // installed under another home directory, report that instead of the read error.
        must_not_be_elsewhere(cluster, &cluster.named_nodes(&[])?).and(Err(failure))
    })?;
    let state = cluster.state()?;
    must_not_run_elsewhere(cluster, &options.replace)?;
    let leaving = inspect_leaving(cluster, &options);
    let mut facts = Facts { state, keys: keys.is_some(), options, leaving, ..Facts::default() };
    if facts.state.is_none() {
        // Validate the client configuration now, to avoid creating a cluster that no client can
        // reach.
        SshTarget::check_all(&cluster.keys_dir, &cluster.ssh_targets())?;
    }

    let results = inspect_hosts(cluster, &facts);
    let seen = cluster.topology.nodes.iter().zip(&results);
    let seen: Vec<(&NodeSpec, &HostState)> =
        seen.filter_map(|(node, found)| Some((node, found.as_ref().ok()?))).collect();
    facts.elsewhere = elsewhere(cluster, &seen);
    drop_replaced(&mut facts.elsewhere, &facts.options.replace);
    must_not_be_a_second_cluster(cluster, &seen)?;
    facts.catch_up = keys.map(|keys| compare_trust(&keys, &seen, from_log)).transpose()?;
    if let Some(CatchUp { keys, .. }) = &mut facts.catch_up {
        let records = cluster.read_records(keys, &nodes_of(&seen), &[]);
        *keys = keys.with_certificates(records.texts())?;
    }
    let keys = facts.catch_up.as_ref().map(|it| it.keys.clone());
    if let Some(keys) = &keys {
        facts.operator = keys.operator_is_current(SystemTime::now())?;
        facts.own_cas = keys.trust_bundle().ca_keys.iter().map(|own| own.key.clone()).collect();
        facts.unrevoked = unrevoked_keys(cluster, keys, &facts.options.remove)?;
    }

    for (node, found) in cluster.topology.nodes.iter().zip(results) {
        let found = match found {
            Ok(found) => of_node(cluster, keys.as_ref(), facts.state.as_ref(), node, &found)?,
            Err(error) if node.connection != Connection::Local => {
                let why = format!("cannot {}: {}", error.what, error.reason);
                NodeFacts { unreachable: Some((why, error.hint)), ..NodeFacts::default() }
            }
            Err(error) => return Err(Failure::from(error)),
        };
        facts.nodes.insert(node.name.clone(), found);
    }
    if let Some(keys) = keys
        && facts.operator
    {
        query_running_nodes(cluster, &keys, &mut facts)?;
    } else if let Some(state) = &facts.state {
        // The operator cannot log in to the nodes until the deployment has issued a certificate, so
        // query the nodes through their hosts.
        let is_running = |node: &&NodeSpec| facts.nodes[&node.name].running.is_some();
        let running = cluster.topology.nodes.iter().filter(is_running);
        let statuses = cluster.statuses_via_hosts(state, &Vec::from_iter(running));
        facts.reported = statuses.iter().max_by_key(|it| it.chosen_slot).map(Membership::from);
    }
    if facts.options.ignores_binaries {
        facts.nodes.values_mut().for_each(|found| found.executable = FileState::Same);
    } else {
        check_binaries(cluster, &mut facts);
    }

    Ok(facts)
}

/// Returns an unrevoked key of each node in `removed` that has one.
fn unrevoked_keys(
    cluster: &Cluster,
    keys: &ClusterKeys,
    removed: &[String],
) -> Result<BTreeMap<String, PublicKey>, Failure> {
    let mut unrevoked = BTreeMap::new();
    if removed.is_empty() {
        return Ok(unrevoked);
    }
    let mut members = cluster.unlisted_members()?;
    // Ignore members that have the ID of a node in the inventory. By reporting such an ID, a
    // compromised node could get the key of a remaining node revoked.
    members.retain(|(_, id)| cluster.topology.nodes.iter().all(|node| node.id.0 != *id));
    for name in removed {
        let ids: Vec<u64> =
            members.iter().filter(|(member, _)| member == name).map(|(_, id)| *id).collect();
        let certified = match ids[..] {
            [id] => keys.certified_key(NodeId(id))?,
            _ => None,
        };
        if let Some(key) = keys.unrevoked_key(name).or(certified) {
            unrevoked.insert(name.clone(), key);
        }
    }
    Ok(unrevoked)
}

/// Builds the facts about one node from `found`, the state of its host.
fn of_node(
    cluster: &Cluster,
    keys: Option<&ClusterKeys>,
    state: Option<&ClusterState>,
    node: &NodeSpec,
    found: &HostState,
) -> Result<NodeFacts, Failure> {
    let settings = settings(cluster, state, node)?;
    must_be_accepted(node, &settings)?;
    check_http_port(node, &cluster.topology.nodes)?;

    let mut facts = with_keys(keys, node, found)?;
    // The last of the files is the installed settings file.
    let installed = found.files.last().and_then(Option::as_deref);
    facts.occupant = SettingsOwner::other_than(&node.name, installed);
    facts.installed_settings = installed.map(|it| String::from_utf8_lossy(it).into());
    facts.settings = compare(found.files.last(), &settings);
    if facts.restarts_to_move() {
        facts.missing_addresses = cluster.host.missing_addresses(&NodePaths::of(node))?;
    }
    facts.settings_reload = facts.settings == FileState::Differs && can_reload_to(found, &settings);
    leave_to_kubernetes(node, &mut facts);
    Ok(NodeFacts { settings_text: settings, lists: AccessLists::of(found), ..facts })
}

/// Marks a pod's binary and settings as up to date. Kubernetes provides both, and restarts the pod
/// when the image changes.
fn leave_to_kubernetes(node: &NodeSpec, facts: &mut NodeFacts) {
    if node.layout == Layout::Image {
        facts.executable = FileState::Same;
        facts.settings = FileState::Same;
        facts.settings_outdated = false;
        facts.installed_settings = None;
    }
}

/// Checks that the node would accept the generated settings file. Inventory validation checks
/// individual settings, but the node also checks the file as a whole.
fn must_be_accepted(node: &NodeSpec, settings: &str) -> Result<(), Failure> {
    Loaded::parse(settings.as_bytes(), &Environment::default()).map(drop).map_err(|problems| {
        let what: Vec<String> = problems.into_iter().map(|problem| problem.what).collect();
        let message = format!("invalid settings for {}: {}", node.name, what.join("; "));
        Failure::new(Code::BadSettings, message, "correct the inventory")
    })
}

/// Checks that the node's HTTP port is not the SSH port of any node on the same host. Otherwise the
/// HTTP server could take that port while the other node restarts.
fn check_http_port(node: &NodeSpec, all: &[NodeSpec]) -> Result<(), Failure> {
    let Some(http) = node.http.as_ref().and_then(|http| http.parse().ok()) else { return Ok(()) };
    let conflicts = |other: &&NodeSpec| {
        other.host == node.host && other.listen.iter().any(|listen| overlaps(http, listen))
    };
    let Some(other) = all.iter().find(conflicts) else { return Ok(()) };
    let message =
        format!("paxos_http of {} conflicts with the SSH port of {}", node.name, other.name);
    Err(Failure::new(Code::BadSettings, message, "choose a different port in the inventory"))
}

/// Refuses to replace a node that is still running at a different location than the inventory
/// specifies. After the replacement, the running node would be unable to vote.
fn must_not_run_elsewhere(cluster: &Cluster, replaced: &[String]) -> Result<(), Failure> {
    let mut running = found_elsewhere(cluster, replaced);
    running.retain(|stray| stray.evidence == Evidence::Runs);
    running.retain(|stray| cluster.topology.node(&stray.name).is_some());
    if running.is_empty() {
        return Ok(());
    }
    let message = format!("{}, so it cannot be replaced; nothing was changed", listed(&running));
    let hint = "use the inventory that the cluster was deployed with, or stop the node there first";
    Err(Failure::new(Code::BadSettings, message, hint))
}

/// Fails if the inventory lists different pods than the last deployment, and no node has a log.
///
/// The operator is then probably creating a second cluster, for example in another namespace, but
/// is still using the first cluster's keys directory. Without this check, the new pods would be
/// treated as members of the first cluster that have lost their logs.
fn must_not_be_a_second_cluster(
    cluster: &Cluster,
    seen: &[(&NodeSpec, &HostState)],
) -> Result<(), Failure> {
    let first = seen.iter().find_map(|(node, _)| {
        let recorded = recorded_paths(cluster, &node.name)?.connection.pod()?.clone();
        (node.connection.pod()? != &recorded).then_some(recorded)
    });
    let Some(first) = first else { return Ok(()) };
    if seen.iter().any(|(_, found)| found.log) {
        return Ok(());
    }
    let message = format!(
        "the keys in {} belong to a cluster {} that runs in other pods ({}); nothing was changed",
        cluster.keys_dir.display(),
        cluster.topology.cluster,
        first.to_command("get pod")
    );
    let hint =
        "to deploy a second cluster, keep those keys and choose another directory with --keys-dir";
    Err(Failure::new(Code::BadSettings, message, hint))
}

/// Inspects the hosts of the nodes to remove. Skips nodes whose host is not recorded.
fn inspect_leaving(
    cluster: &Cluster,
    options: &MemberOptions,
) -> BTreeMap<String, Result<HostState, String>> {
    let known = options.remove.iter().filter_map(|name| recorded_paths(cluster, name));
    let known: Vec<NodePaths> = known.collect();
    let found = in_parallel(&known, |paths| match paths.connection {
        Connection::Kubectl(_) => Err("Kubernetes would restart its pod".to_owned()),
        _ => match owner(cluster, paths).map_err(|error| error.to_string())? {
            (found, Owner::ThisNode) => Ok(found),
            // Another node has taken over the directory, so nothing is left to stop or delete.
            (_, Owner::OtherNode(_)) => Ok(HostState::default()),
            (_, Owner::OtherCluster(_) | Owner::OtherRoot(_)) => {
                Err(format!("{} holds a node of another cluster", paths.directory.display()))
            }
        },
    });
    known.into_iter().map(|paths| paths.node).zip(found).collect()
}

/// Inspects all hosts in parallel. In each result, `files` holds the key files followed by the
/// settings file.
fn inspect_hosts(cluster: &Cluster, facts: &Facts) -> Vec<Result<HostState, HostError>> {
    let files = [names::of_trust(), vec![names::SETTINGS.to_owned()]].concat();
    in_parallel(&cluster.topology.nodes, |node| {
        let executable = cluster.executable(facts.state.as_ref(), node);
        let is_compared = node.layout != Layout::Image && !facts.options.ignores_binaries;
        let executable = is_compared.then_some(executable.as_path());
        let wanted = Wanted { executable, files: &files };
        cluster.host.find(&NodePaths::of(node), &wanted)
    })
}

fn compare(found: Option<&Option<Vec<u8>>>, wanted: &str) -> FileState {
    match found {
        Some(Some(bytes)) if bytes == wanted.as_bytes() => FileState::Same,
        Some(Some(_)) => FileState::Differs,
        _ => FileState::Absent,
    }
}

/// Builds a node's facts, including the state of its keys. The caller fills in the settings and the
/// access lists.
fn with_keys(
    keys: Option<&ClusterKeys>,
    node: &NodeSpec,
    found: &HostState,
) -> Result<NodeFacts, Failure> {
    let mut facts = NodeFacts { uncertified: true, ..NodeFacts::from(found) };
    let Some(line) = &found.node_key else { return Ok(facts) };
    facts.keys = FileState::Differs;
    let Some(keys) = keys else { return Ok(facts) };
    facts.revoked = keys.is_revoked(line);
    facts.uncertified = !keys.node_is_current(&node.name, node.id, line, SystemTime::now())?;
    let is_installed = |files: Vec<KeyFile>| files.iter().all(|file| file.is_in(found));
    if !facts.uncertified
        && !keys.needs_merge
        && is_installed(keys.credentials_for(&node.name, found)?)
    {
        facts.keys = FileState::Same;
    }
    Ok(facts)
}

/// Queries the status of the running nodes and adds the results to `facts`.
fn query_running_nodes(
    cluster: &Cluster,
    keys: &ClusterKeys,
    facts: &mut Facts,
) -> Result<(), Failure> {
    let node_client = NodeClient::new(keys, &cluster.topology.cluster)?;
    let mut running = cluster.contacts();
    running.retain(|node| facts.nodes.get(&node.name).is_some_and(|n| n.running.is_some()));
    let responses = node_client.query_all(&running, QUERY_TIMEOUT);
    must_be_supported(responses.values().flatten())?;

    facts.leader = leader(&responses);
    facts.reported = Membership::reported(&responses);
    if let Some(members) = facts.reported.clone() {
        let found = ClusterFaults::reported(members, &responses, |_| false);
        facts.faulty = found.faulty_nodes();
    }
    facts.access = access_reports(&responses);
    let leader_status =
        facts.leader.iter().filter_map(|leader| responses.get(leader)?.as_ref().ok());
    let down =
        leader_status.flat_map(|status| &status.members).filter(|member| member.state == "down");
    facts.down = down.map(|member| member.name.clone()).collect();

    facts.voteless = voteless(&responses, facts.leader.as_deref());
    let is_outdated = |name: &&String| {
        responses.get(*name).is_some_and(|own| own.as_ref().is_ok_and(has_outdated_log))
    };
    facts.outdated = facts.voteless.iter().filter(is_outdated).cloned().collect();
    facts.vote_waits = vote_waits(&responses);
    // If a node is stopped on its host but the leader reports it as connected, the leader must be
    // connected to a clone: another process with the same node identity. Remove such a node from
    // `voteless` (the nodes that cannot vote), because the leader's report is about the clone.
    facts.voteless.retain(|name| {
        let is_stopped = |it: &NodeFacts| it.running.is_none() && it.unreachable.is_none();
        let is_connected = facts.leader.is_some() && !facts.down.contains(name);
        !(is_connected && facts.nodes.get(name).is_some_and(is_stopped))
    });

    let epoch = keys.trust_bundle().epoch;
    for (name, found) in &mut facts.nodes {
        let response = responses.get(name).and_then(|response| response.as_ref().ok());
        found.version = response.map(|status| status.version.clone());
        let active = response.and_then(|status| status.bundle.as_ref());
        found.behind =
            active.is_some_and(|bundle| bundle.epoch < epoch || bundle.problem.is_some());
    }
    let version = responses.values().flatten().filter_map(|status| status.cluster_version);
    facts.version = version.max();
    Ok(())
}

/// Determines which binary each node will run. Marks the nodes that keep their binary, and those
/// whose desired binary cannot be installed. Also finds the newest cluster version that all the
/// binaries support. An unreadable binary is reported later, when it is uploaded.
fn check_binaries(cluster: &Cluster, facts: &mut Facts) {
    let mut builds = BTreeMap::from([(cluster.own_binary.clone(), Some(Build::own().clone()))]);
    let read = |path: &PathBuf| build_of(path);
    facts.common_binary = CommonBinary::find(cluster, facts);
    let mut newest = Vec::new();
    for node in &cluster.topology.nodes {
        let executable = facts.executable(cluster, node);
        let Some(build) = builds.entry(executable.clone()).or_insert_with_key(read) else {
            continue;
        };
        let Some(found) = facts.nodes.get_mut(&node.name) else { continue };
        if let Some(installed) = &found.other_binary
            && node.binary.is_none()
            && keeps(cluster, installed)
        {
            newest.push(installed.cluster_versions.1);
            found.keeps_binary = true;
            found.executable = FileState::Same;
            continue;
        }
        newest.push(build.cluster_versions.1);
        let is_new = is_managed(node) && !found.log && found.unreachable.is_none();
        let common = if is_new { facts.common_binary.as_ref() } else { None };
        if common.is_some_and(|it| it.file.is_some()) {
            found.executable = programs::compare(cluster, node, &executable);
        }
        if let Some(CommonBinary { build: Build { version, .. }, .. }) = common
            && *version != build.version
        {
            found.incompatible = Some(format!(
                "is release {}, but most nodes run {version}. Supply their binary with `upgrade \
                 --binary FILE`, or upgrade them first",
                build.version
            ));
            continue;
        }
        let is_sent = found.executable != FileState::Same && found.unreachable.is_none();
        found.incompatible = match facts.version {
            Some(version) if is_sent && !build.runs(version) => Some(format!(
                "supports cluster versions {} to {} ({}), but the cluster is at version {version}",
                build.cluster_versions.0, build.cluster_versions.1, build.version
            )),
            _ => why_too_old(&build.version),
        };
    }
    facts.newest_version = newest.into_iter().min();
}

//! Reads and raises the cluster version.
//!
//! The cluster version is stored in the replicated log. It is raised one step at a time, and only
//! when every member's binary supports the new version. Afterwards, binaries that do not support
//! the new version are refused, so a rollback to such a binary is impossible.
//!
//! After an upgrade, the operator therefore decides when to raise the version. A new cluster has no
//! earlier binary to roll back to, so its first complete deployment raises the version
//! automatically. Nodes raise a cluster below version 8 to that version by themselves, possibly at
//! the same time as the controller.

use crate::apply::nodes::NodeManager;
use crate::apply::nodes::exclusive::ClusterLock;
use crate::facts::cluster::Cluster;
use crate::facts::observe::client::{NodeResponse, QUERY_TIMEOUT};
use crate::facts::observe::membership::Membership;
use crate::facts::old_releases::must_be_supported;
use crate::host::wait::{in_parallel, poll_unless_stopped};
use crate::host::{NodePaths, Wanted, names};
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a first deployment waits for all nodes to learn of its raise, and how often it asks.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(5);
const SPREAD_POLL: Duration = Duration::from_millis(50);

/// Returns the highest cluster version that any node reports.
pub(crate) fn cluster_version(responses: &BTreeMap<String, NodeResponse>) -> Result<u16, Failure> {
    let version = |status: &StatusReport| status.cluster_version;
    responses.values().flatten().filter_map(version).max().ok_or_else(|| {
        let why = responses.iter().find_map(|(node, response)| {
            response.as_ref().err().map(|error| format!(" ({node}: {error})"))
        });
        let message = "no learner reports the cluster version".to_owned();
        let hint = ctl_hint!("see {}", "status");
        Failure::new(Code::NoQuorum, message + &why.unwrap_or_default(), hint)
    })
}

/// Returns the cluster version that the nodes report. If no node reports a version, reads the
/// version from the nodes' disks instead.
///
/// The fallback must read the disks of a phase-1 quorum of acceptors. Such a quorum overlaps the
/// quorum that accepted the last version change, so at least one of the disks holds the latest
/// version. The fallback must also read the disk of at least one learner.
pub(super) fn reported_or_stored_version(cluster: &Cluster) -> Result<u16, Failure> {
    let members = Membership::from(&cluster.deployed_state()?);
    let responses = NodeManager::of(cluster)?.query_all();
    must_be_supported(responses.values().flatten())?;
    let mut message = match cluster_version(&responses) {
        Ok(version) => return Ok(version),
        Err(failure) => failure.message,
    };

    let nodes = &cluster.topology.nodes;
    let files = &[names::CLUSTER_VERSION.to_owned()];
    let wanted = Wanted { executable: None, files };
    let found = in_parallel(nodes, |node| cluster.host.find(&NodePaths::of(node), &wanted));
    let mut stored = BTreeMap::new();
    for (name, found) in nodes.iter().map(|node| node.name.as_str()).zip(found) {
        match found.as_ref().map(|it| (it.running, it.files.first().and_then(Option::as_deref))) {
            // Fail early if a node is running but does not respond. The deployment would later need
            // a rolling restart for that node, which is impossible without a quorum.
            Ok((Some(_), _)) if !responses.get(name).is_some_and(Result::is_ok) => {
                let hint =
                    ctl_hint!("if the nodes hang or keep crashing, stop them first: {}", "stop");
                return Err(Failure::new(Code::NoQuorum, message, hint));
            }
            // The version file was read. It consists of two big-endian bytes.
            Ok((_, Some(&[high, low]))) => _ = stored.insert(name, u16::from_be_bytes([high, low])),
            Ok(_) => {
                message += &format!("\n  {name}: its binary cannot read the version from disk")
            }
            Err(error) => message += &format!("\n  {name}: {}", error.reason),
        }
    }

    let disks_read =
        |role| members.having(role).iter().filter(|it| stored.contains_key(*it)).count();
    let is_known = disks_read("acceptor") >= members.phase1 && disks_read("learner") > 0;
    let hint = ctl_hint!("the version was found on too few disks; start a learner: {}", "start");
    let version = if is_known { stored.into_values().max() } else { None };
    version.ok_or_else(|| Failure::new(Code::NoQuorum, message, hint))
}

/// Returns the cluster version, and a flag that is true if all nodes respond and none supports a
/// newer version.
pub fn version(cluster: &Cluster) -> Result<(u16, bool), Failure> {
    let responses = NodeManager::of(cluster)?.query_all();
    must_be_supported(responses.values().flatten())?;
    let version = cluster_version(&responses)?;
    let supports_no_newer = |status: &StatusReport| status.cluster_versions.1 <= version;
    let is_newest =
        responses.values().all(|response| response.as_ref().is_ok_and(supports_no_newer));
    Ok((version, is_newest))
}

/// Raises the cluster version to `next`. Does nothing if that version has been reached.
///
/// Fails if another `paxos-ctl` process has locked the hosts, or if no leader accepts the request.
/// Also fails if any member is missing from the inventory, does not respond, or does not support
/// `next`.
pub fn raise_version(cluster: &Cluster, next: u16) -> Result<(), Failure> {
    let _exclusive = ClusterLock::of_all(cluster, "raise the cluster version")?;
    NodeManager::of(cluster)?.raise(next)?;
    let mut state = cluster.deployed_state()?;
    // If this completes a new cluster's pending automatic raise, record that in the state file.
    if state.clear_reached_raise(Some(next)) {
        // Opening the keys directory locks it, so that no other controller can write the state file
        // at the same time.
        let _lock = cluster.open_or_make_keys()?;
        state.save(&cluster.keys_dir)?;
    }
    Ok(())
}

impl NodeManager<'_> {
    /// Raises the cluster version step by step up to `wanted`, or as far as all nodes support. The
    /// caller must hold the host locks.
    pub(super) fn raise_up_to(&self, wanted: u16) -> Result<(), Failure> {
        let responses = self.query_all();
        let supported = responses.values().flatten().map(|status| status.cluster_versions.1);
        let newest = supported.fold(wanted, u16::min);
        (cluster_version(&responses)? + 1..=newest).try_for_each(|next| self.raise(next))?;
        // Wait briefly for all nodes to learn of the raise, because until then they report that
        // they are degraded. A timeout is ignored, because a node may be unhealthy for another
        // reason.
        let is_healthy = |status: &StatusReport| status.health == "healthy";
        poll_unless_stopped(Duration::ZERO, SPREAD_TIMEOUT, SPREAD_POLL, || {
            Ok(self.query_all().values().flatten().all(is_healthy).then_some(()))
        })?;
        Ok(())
    }

    /// Implements [`raise_version`]: checks that every member supports `next`, and then sends the
    /// request to one node after another until it succeeds.
    fn raise(&self, next: u16) -> Result<(), Failure> {
        let responses = self.query_all();
        let version = cluster_version(&responses)?;
        if version >= next {
            return Ok(());
        }

        let members =
            Membership::reported(&responses).into_iter().flat_map(|reported| reported.members);
        let unlisted = members.map(|member| member.name).find(|name| !responses.contains_key(name));
        if let Some(name) = unlisted {
            let message = format!("cannot query member {name}: it is not in the inventory");
            let hint = "put it back into the inventory, then raise the version";
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        for (node, response) in &responses {
            let why = match response {
                Ok(status) if status.cluster_versions.1 >= next => continue,
                Ok(status) => format!("its binary, {}, is too old", status.version),
                Err(error) => format!("it does not respond: {error}"),
            };
            let message = format!("{node} keeps the cluster at version {version}: {why}");
            let hint =
                ctl_hint!("upgrade all nodes; once they all respond, run: {}", "upgrade --raise");
            return Err(Failure::new(Code::BadSettings, message, hint));
        }

        let command = format!("paxos version raise {next}");
        let mut last = "no node was contacted".to_owned();
        for node in &self.cluster.topology.nodes {
            match self.client.run_command(node, &command, QUERY_TIMEOUT) {
                Ok(()) => return Ok(()),
                Err(why) => last = format!("{}: {why}", node.name),
            }
        }
        // The nodes refuse the request if they have meanwhile raised the version further.
        if cluster_version(&self.query_all()).is_ok_and(|version| version >= next) {
            return Ok(());
        }
        let message = format!("the cluster version was not raised to {next}: {last}");
        let hint = ctl_hint!("see {}, and raise it again", "status");
        Err(Failure::new(Code::UnknownOutcome, message, hint))
    }
}

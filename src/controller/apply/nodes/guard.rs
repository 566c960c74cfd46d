//! Before a command restarts, replaces or demotes a node, checks that the cluster can keep serving
//! requests without that node.

use super::{CATCH_UP_TIMEOUT, NodeManager};
use crate::desired::NodeSpec;
use crate::facts::cluster::Cluster;
use crate::facts::observe::client::NodeClient;
use crate::facts::observe::faults::{ClusterFaults, rolling_order};
use crate::facts::observe::membership::Membership;
use crate::host::wait::{in_parallel, poll_unless_stopped};
use crate::host::{Halt, HostState};
use paxos_ssh_core::paxos::members::change::RoleSet;
use paxos_ssh_core::paxos::members::margin::{Estimate, Impairment};
use paxos_ssh_interface::command::show::margin::{Cause, MemberFault};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How long to wait for temporary problems to clear before deciding whether a node may be
/// disrupted. This allows an election or a reconnect to finish, and outdated fault reports to
/// expire. While a node is catching up, the wait is extended to [`CATCH_UP_TIMEOUT`].
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long nodes may take to detect a stalled link: a connection that delivers small messages but
/// loses large ones.
const DETECTION_TIME: Duration = Duration::from_secs(15);

/// The timeout for the status queries of `stop` and `kill`, which must not wait for hung nodes.
const WARNING_TIMEOUT: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What a command is about to do to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disruption {
    Restart,
    /// The node, whose log is lost, is stopped and started with an empty log.
    Replace,
    /// The node keeps only these roles.
    Demote(RoleSet),
}

impl NodeManager<'_> {
    /// Checks that `node` may be disrupted. Fails if the disruption would make a working cluster
    /// unavailable. A restart also fails the check if the node's log is damaged, because the node
    /// would lose its votes.
    ///
    /// On success, returns the cluster's current faults, if they could be determined.
    pub(crate) fn must_spare(
        &self,
        node: &str,
        disruption: Disruption,
    ) -> Result<Option<ClusterFaults>, Failure> {
        if self.cluster.force {
            return Ok(None);
        }
        // Poll until the disruption is safe, or until temporary problems have had time to clear.
        // The `match` below then decides from the last result.
        let begun = Instant::now();
        let mut last_health = None;
        poll_unless_stopped(SETTLE_TIMEOUT, CATCH_UP_TIMEOUT, POLL_INTERVAL, || {
            last_health = self.query_faults()?;
            let Some(health) = &last_health else { return Ok(Some(())) };
            let catches_up = |it: &MemberFault| matches!(it.cause, Cause::Lagging | Cause::NoStore);
            // If the cluster appears to be down, keep polling, because an election may be about to
            // finish. If it is still down after `SETTLE_TIMEOUT`, the disruption is allowed, since
            // it cannot cause an outage. A node that is itself faulty does not need this wait.
            let is_safe = (health.may_serve() || health.availability().is_faulty(node))
                && keeps_serving(health, node, disruption);
            let is_settled =
                begun.elapsed() >= SETTLE_TIMEOUT && !health.faults.iter().any(catches_up);
            Ok((is_safe || is_settled).then_some(()))
        })?;

        let is_restart = disruption == Disruption::Restart;
        match &last_health {
            None if is_restart => {
                let cluster = &self.cluster.topology.cluster;
                let message =
                    format!("no node reports the members of {cluster}; {node} was not restarted");
                let hint = ctl_hint!("see {}, or add --force", "status");
                Err(Failure::new(Code::NoQuorum, message, hint))
            }
            Some(health) if is_restart && health.has(node, Cause::LogDamaged) => {
                Err(votes_not_on_disk(node))
            }
            Some(health) if health.may_serve() && !keeps_serving(health, node, disruption) => {
                Err(refusal(health, node, disruption))
            }
            _ => Ok(last_health),
        }
    }

    /// Pauses after `node` has been restarted, if it had a stalled link before the restart.
    ///
    /// A restart clears the report of a stalled link, but may not fix the link. The pause gives the
    /// nodes time to detect the fault again. Otherwise `node` would wrongly count as healthy when
    /// the next node is stopped.
    pub(crate) fn recheck_links(
        &self,
        node: &str,
        before: Option<&ClusterFaults>,
    ) -> Result<(), Failure> {
        if before.is_some_and(|it| it.has_stalled_link(node)) {
            // Do not stop waiting at the first report. Several of the node's links may be stalled,
            // and they are reported at different times.
            poll_unless_stopped(Duration::ZERO, DETECTION_TIME, POLL_INTERVAL, || Ok(None::<()>))?;
        }
        Ok(())
    }
}

/// Sorts the nodes into the order for a rolling operation: faulty nodes first, and a healthy leader
/// last.
pub(crate) fn sort_for_rolling(nodes: &mut [&NodeSpec], found: Option<&ClusterFaults>) {
    let Some(found) = found else { return };
    let faulty = found.faulty_nodes();
    nodes.sort_by_key(|node| rolling_order(&node.name, &faulty, found.leader.as_deref()));
}

/// Returns whether the cluster, with the faults `found`, could serve requests after the disruption.
fn keeps_serving(found: &ClusterFaults, node: &str, disruption: Disruption) -> bool {
    let now = found.availability();
    let Disruption::Demote(roles) = disruption else { return now.can_spare(node) };
    let mut after = found.clone();
    after.members.set_roles(node, roles);
    // Assume that members whose state is unknown are healthy. This is safe because the leader
    // checks that it can reach the remaining members before it accepts the demotion.
    after.faults.retain(|fault| fault.cause != Cause::Unknown);
    let after = after.availability();
    // A negative `configured_margin` means that the new configuration is invalid: it could not work
    // even if all nodes were healthy. Let it pass here, because the leader refuses it with a more
    // specific message.
    after.configured_margin() < 0 || after.serves(now.estimate_without(node))
}

/// Builds the error for a disruption that would cause an outage.
fn refusal(found: &ClusterFaults, node: &str, disruption: Disruption) -> Failure {
    let faults = || found.faults.iter().filter(|fault| fault.node != node);
    let why = Vec::from_iter(faults().map(MemberFault::to_string)).join("; ");
    let remedies = Vec::from_iter(faults().map(MemberFault::remedy).collect::<BTreeSet<_>>());
    let outcome = match disruption {
        Disruption::Restart => "was not restarted",
        Disruption::Replace => "was not replaced",
        Disruption::Demote(_) => "keeps its roles",
    };
    let message = format!("{node} {outcome}, because the cluster cannot spare it: {why}");
    let hint = format!(
        "{}; then repeat the command. To accept an outage instead, add --force",
        remedies.join("; ")
    );
    Failure::new(Code::NoQuorum, message, hint)
}

fn votes_not_on_disk(node: &str) -> Failure {
    let message = format!(
        "{node} would not start again, so it was not stopped: its log was deleted or is damaged"
    );
    let hint = ctl_hint!(
        "wait until {} no longer reports the damage; if the whole log was deleted, run {}",
        "status",
        "deploy --replace {node}"
    );
    Failure::new(Code::BadSettings, message, hint)
}

/// Fails if `node` runs, but its log is damaged or gone.
fn must_have_log(cluster: &Cluster, node: &NodeSpec, found: &ClusterFaults) -> Result<(), Failure> {
    // A node takes some seconds to notice that its log is gone, so inspect its host too. Skip a
    // node that has no vote, because it may have started without a log.
    let is_deleted = || {
        let lacks_log = |host: HostState| {
            // If the whole directory is missing, the node may just use a different directory than
            // the inventory lists.
            let runs_here = host.running.is_some() && host.directory;
            runs_here && host.other_user.is_none() && !host.log && !host.genesis
        };
        !found.has(&node.name, Cause::NoVote) && cluster.inspect(node).is_ok_and(lacks_log)
    };
    if !found.has(&node.name, Cause::LogDamaged) && !is_deleted() {
        return Ok(());
    }
    let node = &node.name;
    let message = format!(
        "nothing was stopped: the log of {node} was deleted or is damaged, so {node} would not \
         start again, and its memory may hold the only copy of the data"
    );
    let hint = ctl_hint!(
        "save the data with {}, and see PaxosLogDamaged in docs/runbooks.md; to stop the node \
         anyway, run {}",
        "backup rescued.snapshot --local",
        "kill {node}"
    );
    Err(Failure::new(Code::BadSettings, message, hint))
}

/// Checks the consequences of stopping `nodes`, and returns warnings about them. Refuses a graceful
/// stop of a node whose log is damaged. Finds nothing if the nodes cannot be queried. For `kill`,
/// reads nothing from the nodes' disks.
pub fn check_before_stop(
    cluster: &Cluster,
    nodes: &[&NodeSpec],
    how: Halt,
) -> Result<Vec<String>, Failure> {
    let keys = cluster.existing_keys();
    let Ok(client) = keys.and_then(|keys| NodeClient::new(&keys, &cluster.topology.cluster)) else {
        return Ok(Vec::new());
    };
    let responses = client.query_all(&cluster.contacts(), WARNING_TIMEOUT);
    let Some(members) = Membership::reported(&responses) else { return Ok(Vec::new()) };
    let found = ClusterFaults::reported(members, &responses, |_| false);
    let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();

    if how == Halt::Gently {
        in_parallel(nodes, |node| must_have_log(cluster, node, &found))
            .into_iter()
            .collect::<Result<(), Failure>>()?;
    }
    let damaged = names.iter().filter(|name| found.has(name, Cause::LogDamaged));
    let mut warnings = Vec::from_iter(damaged.map(|name| {
        format!("{}, so {name} will not start again", MemberFault::new(name, Cause::LogDamaged))
    }));

    // Predict the availability of the cluster once the nodes are stopped.
    let mut after = found.availability();
    after.impairments.retain(|(_, it)| *it != Impairment::Unconfirmed);
    after.impairments.extend(names.iter().map(|name| (*name, Impairment::Unavailable)));
    // An operator who stops all nodes expects the outage.
    let stops_all = nodes.len() == cluster.topology.nodes.len();
    if !stops_all && found.may_serve() && !after.serves(Estimate::Cautious) {
        let outage = format!("without {}, the cluster has too few healthy nodes", names.join(", "));
        let parts = [outage].into_iter().chain(found.faults.iter().map(MemberFault::to_string));
        warnings.push(Vec::from_iter(parts).join("; "));
    }
    Ok(warnings)
}

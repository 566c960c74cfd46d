//! Blockers: problems that prevent a deployment, each with a message and a hint.
//!
//! [`crate::plan`] detects them. Some stop the whole deployment, and others only
//! exclude one node. A cluster is "formed" once its first deployment has fixed its identity and
//! initial members.

use crate::desired::NodeSpec;
use crate::facts::found::{Facts, NodeFacts};
use crate::facts::placement::homes::Elsewhere;
use crate::facts::trust::IF_KEYS_ARE_LOST;
use crate::host::found::PortHolder;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::fmt;

/// The hint for a formed cluster whose files are lost.
const GIVE_UP: &str = "to discard the cluster and its data, destroy it first";

/// A property of a member that cannot be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attribute {
    Id,
    ProposerId,
}

impl fmt::Display for Attribute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Attribute::Id => "paxos_id",
            Attribute::ProposerId => "paxos_proposer_id",
        })
    }
}

/// A problem that prevents all or part of a deployment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Blocker {
    /// A host could not be inspected.
    OutOfReach {
        node: String,
        why: String,
        hint: String,
        /// Whether the cluster is already formed. Forming it requires all hosts to be reachable.
        formed: bool,
    },
    /// Nodes were found installed at a different location than this `paxos-ctl` expects.
    Elsewhere(Elsewhere),
    /// No node has a log any more.
    AllLogsLost {
        cluster: String,
        nodes: Vec<String>,
        /// Whether any node is still running and holds the data in memory.
        running: bool,
    },
    /// Another process is listening on the node's port.
    PortHeld(String, PortHolder),
    /// The node's listen address does not exist on its host.
    NoAddress { node: String, address: String },
    /// The binary to install is too old, or does not support the cluster version. Holds the node's
    /// name and the reason.
    Unfit(String, String),
    /// Nodes already have logs, but the controller has no state file for their cluster.
    FormedElsewhere(Vec<String>),
    /// The cluster was formed and its keys are gone.
    KeysGone,
    /// A new node has the id of a former member.
    IdUsed(String, u64),
    /// The inventory lists none of the current members, so no node can be asked to add the new
    /// nodes.
    OnlyNewNodes(Vec<String>),
    /// The inventory changes a node attribute that cannot be changed.
    Changed(String, Attribute),
    /// A member has lost its log.
    LogLost(String),
    /// An acceptor cannot vote, because its log is outdated or was recreated.
    NoVote(String),
    /// A node's directory belongs to another node.
    Occupied(String, String),
    /// A node whose key is revoked.
    KeyRevoked(String),
    /// A step that the cluster would refuse.
    Refused(Failure),
    /// An inventory entry, such as a sidecar, was skipped because of an error. Holds the affected
    /// host, if any, and the error.
    Skipped(Option<String>, Failure),
    /// The node was declared lost by `paxos-ctl recover`.
    GivenUp {
        node: String,
        /// The time of the recovery, in RFC 3339 format.
        at: String,
    },
}

impl Blocker {
    /// Returns whether this blocks the whole deployment, and not just one node or entry.
    pub fn stops_everything(&self) -> bool {
        if let Blocker::Elsewhere(elsewhere) = self {
            return elsewhere.is_certain();
        }
        !matches!(
            self,
            Blocker::LogLost(_)
                | Blocker::Skipped(..)
                | Blocker::NoVote(_)
                | Blocker::Occupied(..)
                | Blocker::KeyRevoked(_)
                | Blocker::GivenUp { .. }
                | Blocker::IdUsed(..)
                | Blocker::OutOfReach { formed: true, .. }
        )
    }

    /// Returns the error code with which the command fails.
    pub fn failure_code(&self) -> Code {
        match self {
            Blocker::OutOfReach { .. } => Code::Internal,
            Blocker::Refused(failure) | Blocker::Skipped(_, failure) => failure.code,
            _ => Code::BadSettings,
        }
    }

    pub fn to_failure(&self) -> Failure {
        Failure::new(self.failure_code(), self.to_string(), self.hint())
    }

    /// Returns the affected node, if the blocker concerns a single node.
    pub fn node(&self) -> Option<&str> {
        match self {
            Blocker::OutOfReach { node, .. }
            | Blocker::GivenUp { node, .. }
            | Blocker::NoAddress { node, .. }
            | Blocker::PortHeld(node, _)
            | Blocker::Unfit(node, _)
            | Blocker::IdUsed(node, _)
            | Blocker::Changed(node, _)
            | Blocker::Occupied(node, _)
            | Blocker::KeyRevoked(node)
            | Blocker::LogLost(node)
            | Blocker::NoVote(node) => Some(node),
            Blocker::Skipped(host, _) => host.as_deref(),
            Blocker::FormedElsewhere(_)
            | Blocker::Elsewhere(_)
            | Blocker::AllLogsLost { .. }
            | Blocker::KeysGone
            | Blocker::Refused(_)
            | Blocker::OnlyNewNodes(_) => None,
        }
    }

    /// Returns whether `node` is among the affected nodes.
    pub fn concerns(&self, node: &str) -> bool {
        match self {
            Blocker::Elsewhere(elsewhere) => elsewhere.concerns(node),
            Blocker::AllLogsLost { nodes, .. } => nodes.iter().any(|name| name == node),
            blocker => blocker.node() == Some(node),
        }
    }

    pub fn hint(&self) -> String {
        self.describe().1
    }

    /// Returns the message and the hint.
    fn describe(&self) -> (String, String) {
        let newest_copy = "use the newest copy of the keys directory";
        match self {
            Blocker::Elsewhere(elsewhere) => (elsewhere.to_string(), elsewhere.hint()),
            Blocker::PortHeld(node, holder) => describe_held_port(node, holder),
            Blocker::NoAddress { node, address } => (
                format!("{node} cannot listen on {address}: its host has no such address"),
                format!("correct paxos_address or paxos_listen of {node}"),
            ),
            Blocker::OutOfReach { node, why, hint, .. } => {
                (format!("the host of {node} is unreachable: {why}"), hint.clone())
            }
            Blocker::AllLogsLost { cluster, nodes, running } => {
                describe_lost_logs(cluster, nodes, *running)
            }
            Blocker::Unfit(node, why) => (
                format!("the binary for {node} is incompatible: it {why}"),
                ctl_hint!(
                    "{newest_copy}, or a newer binary: {}, or paxos_binary",
                    "upgrade --binary FILE"
                ),
            ),
            Blocker::FormedElsewhere(nodes) => describe_formed_elsewhere(nodes),
            Blocker::KeysGone => describe_lost_credentials(),
            Blocker::IdUsed(node, id) => describe_used_id(node, *id),
            Blocker::OnlyNewNodes(members) => describe_new_nodes(members),
            Blocker::Changed(node, what) => (
                format!("the {what} of {node} differs between the inventory and the cluster"),
                format!("restore the {what} of {node}; it cannot be changed"),
            ),
            Blocker::Occupied(node, by) => describe_occupied(node, by),
            Blocker::KeyRevoked(node) => (
                format!("the key of {node} is revoked, so the other nodes reject it"),
                ctl_hint!(
                    "to let {node} rejoin, create a new key for it: {}",
                    "keys rotate --node {node}"
                ),
            ),
            Blocker::GivenUp { node, at } => (
                format!("{node} was declared lost when the cluster was recovered, at {at}"),
                format!(
                    "remove {node} from the inventory; if its host is back, stop the node and \
                     delete its data: its log is outdated, and the other nodes refuse it"
                ),
            ),
            Blocker::Refused(it) | Blocker::Skipped(_, it) => (it.message.clone(), it.hint.clone()),
            Blocker::LogLost(node) => describe_lost_log(node),
            Blocker::NoVote(node) => describe_no_vote(node),
        }
    }
}

/// Replaces the `LogLost` blockers with one `AllLogsLost` if every member has lost its log. The
/// hint of `LogLost` would be wrong, because it assumes that the other nodes still work.
pub(super) fn merge_lost_log_blockers(blockers: &mut Vec<Blocker>, facts: &Facts) {
    let lost = |blocker: &Blocker| match blocker {
        Blocker::LogLost(node) => Some(node.clone()),
        _ => None,
    };
    let all: Vec<String> = blockers.iter().filter_map(lost).collect();
    let members = facts.members().map(|members| members.members);
    let are_lost = members.is_some_and(|members| members.iter().all(|m| all.contains(&m.name)));
    if !all.is_empty() && are_lost {
        let running = facts.nodes.values().any(|node| node.running.is_some());
        blockers.retain(|blocker| !matches!(blocker, Blocker::LogLost(_)));
        let cluster = facts.state.iter().map(|state| state.cluster.clone()).collect();
        blockers.push(Blocker::AllLogsLost { cluster, nodes: all, running });
    }
}

fn describe_formed_elsewhere(nodes: &[String]) -> (String, String) {
    let message = format!(
        "{} already have logs of an existing cluster, but no local state.yaml describes it; \
         creating the cluster again could split it",
        nodes.join(", ")
    );
    let hint = format!(
        "restore state.yaml in the keys directory, or specify the directory that has it with \
         --keys-dir; {IF_KEYS_ARE_LOST}; {GIVE_UP}"
    );
    (message, hint)
}

fn describe_lost_credentials() -> (String, String) {
    let message =
        "the cluster exists, but its credentials are gone; the nodes would reject new ones";
    let hint = format!(
        "restore the keys directory from your copy of it, or specify it with --keys-dir; \
         {IF_KEYS_ARE_LOST}; {GIVE_UP}"
    );
    (message.to_owned(), hint)
}

fn describe_no_vote(node: &str) -> (String, String) {
    let message = format!("{node} cannot vote, because its log is outdated or was lost");
    let hint = ctl_hint!(
        "find the cause in its status, then let it rejoin as a new voter: {}",
        "deploy --replace {node}"
    );
    (message, hint)
}

fn describe_used_id(node: &str, id: u64) -> (String, String) {
    let message = format!("{node} is not a member, and its id, {id}, cannot be reused");
    let hint = format!(
        "take {node} out of the inventory; to add its host again, give it a name and a paxos_id \
         that have never been used, and an empty paxos_data_dir"
    );
    (message, hint)
}

fn describe_lost_log(node: &str) -> (String, String) {
    let message = format!(
        "{node} was part of the cluster and its log is gone; it cannot vote again, because its \
         promises are lost"
    );
    let hint = ctl_hint!(
        "never restore an old copy of its log, because {node} may have voted since. With a quorum \
         of other acceptors the cluster works without {node}. To let {node} rejoin as a new voter \
         with an empty log: {}; if the quorum is lost for good: {}",
        "deploy --replace {node}",
        "recover"
    );
    (message, hint)
}

fn describe_lost_logs(cluster: &str, nodes: &[String], running: bool) -> (String, String) {
    let hint = if running {
        format!(
            "the running nodes hold the data in memory only; {}",
            from_backup_hint(cluster, true)
        )
    } else {
        format!(
            "if the disk with their directories is not mounted, mount it; if the inventory lists \
             the wrong hosts or directories, correct it; otherwise {}",
            from_backup_hint(cluster, false)
        )
    };
    (format!("the logs of all nodes are gone ({})", nodes.join(", ")), hint)
}

/// Returns instructions for recreating the cluster from a backup.
///
/// If `can_save` is true, the instructions are three shell commands: back up a running node,
/// destroy the cluster, and restore the backup. The commands are chained with `&&`, so that the
/// cluster is not destroyed if the backup fails.
pub(crate) fn from_backup_hint(cluster: &str, can_save: bool) -> String {
    let destroy = ctl_hint!("{}", "destroy --confirm {cluster}");
    if can_save {
        ctl_hint!(
            "save the data, and recreate the cluster from it:\n  {} &&\n  {destroy} &&\n  {}",
            "backup rescued.snapshot --local",
            "restore rescued.snapshot"
        )
    } else {
        format!(
            "only a backup has the data. Destroy the cluster, and then restore a backup or deploy \
             an empty cluster:\n  {destroy}"
        )
    }
}

fn describe_new_nodes(members: &[String]) -> (String, String) {
    let names = members.join(", ");
    let list = members.join(",");
    let message = format!(
        "the inventory has none of the cluster's members ({names}), so no node can add the others"
    );
    let hint = format!(
        "put the members back into the inventory, alongside the new hosts, and deploy; then take \
         them out, and deploy with --remove {list}"
    );
    (message, hint)
}

fn describe_occupied(node: &str, by: &str) -> (String, String) {
    let message = format!("cannot install {node}, because {by} is installed in the same location");
    let hint = ctl_hint!(
        "give {node} another host or paxos_data_dir; or, to replace {by} with it, take {node} out \
         of the inventory until {by} and its data are removed: {}",
        "deploy --remove {by} --purge"
    );
    (message, hint)
}

/// Returns the message and hint for another process that holds a node's address.
fn describe_held_port(node: &str, holder: &PortHolder) -> (String, String) {
    let PortHolder { address, process, node: other } = holder;
    let by = match (process, other) {
        (Some((pid, _)), Some(other)) => format!(
            " by {} of cluster {} in {} (pid {pid})",
            other.name,
            other.cluster,
            other.directory.display()
        ),
        (Some((pid, name)), None) => format!(" by {name} (pid {pid})"),
        (None, _) => String::new(),
    };
    let hint = match (process, other) {
        (_, Some(other)) => format!(
            "give {node} another paxos_port, or stop the other node with the inventory of its \
             cluster, as user {}",
            other.user
        ),
        (Some((pid, name)), None) => {
            format!("stop {name} (pid {pid}), or give {node} another paxos_port")
        }
        (None, None) => format!("stop the process on that port, or give {node} another paxos_port"),
    };
    (format!("{node} cannot listen on {address}: the port is in use{by}"), hint)
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe().0)
    }
}

/// Returns the problem that prevents deploying `node`, if any.
pub(crate) fn blocker(node: &NodeSpec, found: &NodeFacts, facts: &Facts) -> Option<Blocker> {
    let name = node.name.clone();
    let state = facts.state.as_ref();
    if let Some(recovery) = state.and_then(|state| state.lost(&node.name)) {
        return Some(Blocker::GivenUp { node: name, at: recovery.at.clone() });
    }
    if let Some((why, hint)) = &found.unreachable {
        let why = why.clone();
        let hint = hint.clone();
        let formed = state.is_some();
        return Some(Blocker::OutOfReach { node: name, why, hint, formed });
    }
    if let Some(failure) = facts.catch_up.as_ref().and_then(|it| it.strangers.get(&node.name)) {
        return Some(Blocker::Skipped(Some(name), failure.clone()));
    }
    // The remaining problems can occur only in a cluster that is already formed.
    let members = facts.members()?;
    if let Some(other) = &found.occupant {
        return Some(Blocker::Occupied(name, other.clone()));
    }
    if members.member(&node.name).is_none() && facts.had_id(node.id) {
        return Some(Blocker::IdUsed(name, node.id.0));
    }
    if found.revoked {
        return Some(Blocker::KeyRevoked(name));
    }
    if let Some(what) = changed(node, facts) {
        return Some(Blocker::Changed(name, what));
    }
    let is_lost = facts.has_lost_log(&node.name, found) && !facts.options.replace.contains(&name);
    is_lost.then_some(Blocker::LogLost(name))
}

/// Returns an attribute of `node` that differs from the cluster and that a deployment cannot
/// change.
fn changed(node: &NodeSpec, facts: &Facts) -> Option<Attribute> {
    let state = facts.state.as_ref()?;
    let known = state.known().members.into_iter().find(|member| member.name == node.name)?;
    if node.id.0 != known.id {
        return Some(Attribute::Id);
    }
    let formed = state.node(&node.name)?.proposer?;
    (u64::from(node.proposer?.value()) != formed).then_some(Attribute::ProposerId)
}

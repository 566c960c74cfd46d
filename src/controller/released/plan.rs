//! Backward-compatible versions of a deployment plan and of its input, the facts collected from the
//! hosts. These types omit the fields that later releases added, such as those for permissions and
//! sidecars.
//!
//! A node's *genesis* is the file with the cluster's id and initial members. The *trust bundle* is
//! the signed list of trusted CAs, and its *epoch* is its version number. The *cluster version*
//! determines which data formats the nodes may write.

use super::inventory::Inventory;
use crate::facts::found as facts;
use crate::facts::observe::membership::Membership;
use crate::facts::placement::homes::Elsewhere;
use crate::facts::state::ClusterState;
use crate::host::HostState;
use crate::host::found::{FileState, PortHolder};
use crate::keys::newer::Newer;
use crate::paxos::members::change::RoleSet;
use crate::plan::{Blocker, MemberOptions, planner, step};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub use crate::facts::gather;

/// Plans the steps that bring the cluster from the state in `facts` to the state in `inventory`.
pub fn plan(inventory: &Inventory, facts: &Facts) -> Plan {
    let step::Plan { steps, blockers, notes, .. } =
        planner::plan_nodes(&inventory.topology(), &facts.clone().current());
    let steps = steps
        .into_iter()
        .filter_map(|it| Some(Step { action: Action::of(it.action)?, nodes: it.nodes }));
    Plan { steps: steps.collect(), blockers, notes }
}

/// The steps of a deployment, and the problems that block it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// The steps, in execution order.
    pub steps: Vec<Step>,
    /// The problems that block all or part of the deployment.
    pub blockers: Vec<Blocker>,
    /// Remarks for the operator.
    pub notes: Vec<String>,
}

impl Plan {
    /// Returns whether the plan has no steps.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Restricts the plan to the nodes in `only`. Cluster-wide steps and blockers are kept.
    pub fn limited(mut self, only: Option<&BTreeSet<String>>) -> Plan {
        if let Some(only) = only {
            let nodes = self.steps.iter().flat_map(|step| &step.nodes);
            let left_out: Vec<&String> = nodes.filter(|node| !only.contains(*node)).collect();
            self.steps = self.steps.iter().filter_map(|step| step.without(&left_out)).collect();
            self.blockers.retain(|blocker| {
                blocker.stops_everything() || blocker.node().is_none_or(|n| only.contains(n))
            });
        }
        self
    }

    /// Returns the first blocker that prevents the whole deployment.
    pub fn stopper(&self) -> Option<&Blocker> {
        self.blockers.iter().find(|blocker| blocker.stops_everything())
    }
}

/// One step of a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step<A = Action> {
    /// The action.
    pub action: A,
    /// The nodes that the action applies to. Empty for a cluster-wide action.
    pub nodes: Vec<String>,
}

impl<A> From<A> for Step<A> {
    fn from(action: A) -> Step<A> {
        Step { action, nodes: Vec::new() }
    }
}

impl Step {
    fn current(&self) -> step::Step {
        step::Step { action: self.action.clone().current(), nodes: self.nodes.clone() }
    }

    fn without(&self, left_out: &[&String]) -> Option<Step> {
        Some(Step { action: self.action.clone(), nodes: self.current().without(left_out)?.nodes })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.action {
            Action::Install(what) => {
                write!(f, "{}: install {}", self.nodes.join(", "), what.join(", "))
            }
            _ => self.current().fmt(f),
        }
    }
}

/// The action that a deployment step performs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Creates the root key, the CAs and the trust bundle.
    CreateKeys,
    /// Uploads the executable. On a host that is managed over SSH, the controller then runs this
    /// executable to perform all later steps.
    SendProgram,
    /// Creates each node's key on its host, and certifies these keys.
    Certify,
    /// Creates or renews the operator's key and certificate.
    IssueOperator,
    /// Permanently records the cluster's id and initial members.
    Form,
    /// Writes these files to a node's host.
    Install(Vec<&'static str>),
    /// Installs the genesis file on a node.
    GiveGenesis,
    /// Starts a stopped node.
    Start,
    /// Makes a running node reload its keys.
    Reload,
    /// Makes a running node reload its settings.
    ReloadSettings,
    /// Waits until the nodes respond and have a leader.
    Wait,
    /// Restarts a node so that newly installed files take effect.
    Restart,
    /// Raises the cluster version of a new cluster, once all its nodes run.
    Raise(u16),
    /// Registers a node as a member of a running cluster.
    AddMember,
    /// Starts a node that joins an existing cluster with an empty log.
    StartNew,
    /// Gives a member these roles, once it has caught up.
    SetRoles(RoleSet),
    /// Readmits an acceptor whose log was lost, as a new voter.
    Replace,
    /// Moves a node to this address.
    Move(String),
    /// Sets the quorum sizes for phases 1 and 2.
    SetQuorums(u16, u16),
    /// Removes a member from the cluster.
    RemoveMember,
    /// Stops a node that has been removed from the cluster.
    Retire {
        /// Whether to delete the node's data.
        purge: bool,
    },
}

impl Action {
    fn of(action: step::Action) -> Option<Action> {
        Some(match action {
            step::Action::CreateKeys => Action::CreateKeys,
            step::Action::SendProgram => Action::SendProgram,
            step::Action::Certify => Action::Certify,
            step::Action::IssueOperator => Action::IssueOperator,
            step::Action::Form => Action::Form,
            step::Action::GiveGenesis => Action::GiveGenesis,
            step::Action::Start => Action::Start,
            step::Action::Reload => Action::Reload,
            step::Action::ReloadSettings => Action::ReloadSettings,
            step::Action::Wait => Action::Wait,
            step::Action::Restart => Action::Restart,
            step::Action::Raise(version) => Action::Raise(version),
            step::Action::AddMember => Action::AddMember,
            step::Action::StartNew => Action::StartNew,
            step::Action::SetRoles(roles) => Action::SetRoles(roles),
            step::Action::Replace => Action::Replace,
            step::Action::Move(address) => Action::Move(address),
            step::Action::SetQuorums(phase1, phase2) => Action::SetQuorums(phase1, phase2),
            step::Action::RemoveMember => Action::RemoveMember,
            step::Action::Retire { purge } => Action::Retire { purge },
            step::Action::Install { keys, settings } => {
                let parts = [keys.then_some("keys and certificates"), settings.map(|_| "settings")];
                Action::Install(parts.into_iter().flatten().collect())
            }
            step::Action::SetAccess(_)
            | step::Action::Sidecar(..)
            | step::Action::Merge(_)
            | step::Action::InheritRevocations(_) => {
                return None;
            }
        })
    }

    fn current(self) -> step::Action {
        match self {
            Action::CreateKeys => step::Action::CreateKeys,
            Action::SendProgram => step::Action::SendProgram,
            Action::Certify => step::Action::Certify,
            Action::IssueOperator => step::Action::IssueOperator,
            Action::Form => step::Action::Form,
            Action::GiveGenesis => step::Action::GiveGenesis,
            Action::Start => step::Action::Start,
            Action::Reload => step::Action::Reload,
            Action::ReloadSettings => step::Action::ReloadSettings,
            Action::Wait => step::Action::Wait,
            Action::Restart => step::Action::Restart,
            Action::Raise(version) => step::Action::Raise(version),
            Action::AddMember => step::Action::AddMember,
            Action::StartNew => step::Action::StartNew,
            Action::SetRoles(roles) => step::Action::SetRoles(roles),
            Action::Replace => step::Action::Replace,
            Action::Move(address) => step::Action::Move(address),
            Action::SetQuorums(phase1, phase2) => step::Action::SetQuorums(phase1, phase2),
            Action::RemoveMember => step::Action::RemoveMember,
            Action::Retire { purge } => step::Action::Retire { purge },
            Action::Install(_) => step::Action::Install { keys: true, settings: None },
        }
    }
}

/// The state of a node, as found on its host.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeFacts {
    /// Whether the node has a write-ahead log.
    pub log: bool,
    /// Whether the node has a genesis file from which it has not yet created its log.
    pub genesis_waiting: bool,
    /// The node's pid, if it is running.
    pub running: Option<u32>,
    /// Whether the process is waiting for its keys and genesis file. It continues automatically
    /// once they are installed.
    pub waits: bool,
    /// The state of the installed executable.
    pub executable: FileState,
    /// The state of the settings file.
    pub settings: FileState,
    /// Whether the node can apply all its new settings without a restart.
    pub settings_reload: bool,
    /// Whether some new settings must be left out of the settings file for now, because an older
    /// binary that does not support them might still read the file.
    pub settings_wait: bool,
    /// The state of the node's keys and certificates.
    pub keys: FileState,
    /// Whether the node is running with an outdated trust bundle.
    pub behind: bool,
    /// Whether the node's key is revoked.
    pub revoked: bool,
    /// Set if the host's trust bundle is newer than the controller's, or has the same epoch but
    /// different contents.
    pub newer_bundle: Option<Newer>,
    /// The reason why the executable to be installed cannot run in this cluster, if any.
    pub unfit: Option<String>,
    /// The node's listen addresses that are in use by other processes.
    pub held: Vec<PortHolder>,
    /// Whether the settings file has changes that need a restart.
    pub settings_outdated: bool,
    /// Whether the running node has not yet loaded the installed keys.
    pub keys_outdated: bool,
    /// The name of a different node whose settings were found in this node's directory, if any.
    pub occupant: Option<String>,
    /// The error message and hint, if the host could not be inspected.
    pub out_of_reach: Option<(String, String)>,
}

impl From<&HostState> for NodeFacts {
    fn from(found: &HostState) -> NodeFacts {
        NodeFacts::of(found.into())
    }
}

impl NodeFacts {
    /// Converts from the current `facts::NodeFacts`. This type has no field for listen addresses
    /// that do not exist on the host (`missing_addresses`). Those addresses are added to `held`
    /// instead, as if a process with pid 0 were using them.
    fn of(found: facts::NodeFacts) -> NodeFacts {
        let process = || Some((0, "no such address".to_owned()));
        let missing = found.missing_addresses.into_iter();
        let missing = missing.map(|address| PortHolder { address, process: process(), node: None });
        NodeFacts {
            held: missing.chain(found.held).collect(),
            log: found.log,
            genesis_waiting: found.genesis_waiting,
            running: found.running,
            waits: found.is_waiting,
            executable: found.executable,
            settings: found.settings,
            settings_reload: found.settings_reload,
            settings_wait: found.settings_deferred,
            keys: found.keys,
            behind: found.behind,
            revoked: found.revoked,
            newer_bundle: found.newer_bundle,
            unfit: found.incompatible,
            settings_outdated: found.settings_outdated,
            keys_outdated: found.keys_outdated,
            occupant: found.occupant,
            out_of_reach: found.unreachable,
        }
    }

    fn current(mut self) -> facts::NodeFacts {
        let missing = self.held.extract_if(.., |holder| matches!(holder.process, Some((0, _))));
        facts::NodeFacts {
            missing_addresses: missing.map(|holder| holder.address).collect(),

            log: self.log,
            genesis_waiting: self.genesis_waiting,
            running: self.running,
            is_waiting: self.waits,
            executable: self.executable,
            settings: self.settings,
            settings_reload: self.settings_reload,
            settings_deferred: self.settings_wait,
            keys: self.keys,
            behind: self.behind,
            revoked: self.revoked,
            newer_bundle: self.newer_bundle,
            incompatible: self.unfit,
            held: self.held,
            settings_outdated: self.settings_outdated,
            keys_outdated: self.keys_outdated,
            occupant: self.occupant,
            unreachable: self.out_of_reach,
            ..Default::default()
        }
    }
}

/// The observed state from which a plan is computed.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// The controller's saved state, if it has created the cluster.
    pub state: Option<ClusterState>,
    /// Whether the cluster's keys exist.
    pub keys: bool,
    /// Whether the operator's certificate exists and has enough validity left.
    pub operator: bool,
    /// The state of each node in the inventory, by name.
    pub nodes: BTreeMap<String, NodeFacts>,
    /// The leader, if a node reported one.
    pub leader: Option<String>,
    /// The members, if a node reported them.
    pub told: Option<Membership>,
    /// The acceptors that were reported as unable to vote.
    pub voteless: Vec<String>,
    /// The cluster version, if a node reported it.
    pub version: Option<u16>,
    /// Nodes of this cluster that are already installed, but not in the location where this
    /// deployment would install them.
    pub elsewhere: Vec<Elsewhere>,
    /// The membership changes that the operator explicitly requested.
    pub options: MemberOptions,
    /// For each node to remove, the state of its host or the error from inspecting the host. Nodes
    /// whose host is unknown are omitted.
    pub leaving: BTreeMap<String, Result<HostState, String>>,
}

impl Facts {
    pub(super) fn of(facts: facts::Facts) -> Facts {
        let nodes = facts.nodes.into_iter().map(|(name, found)| (name, NodeFacts::of(found)));
        Facts {
            nodes: nodes.collect(),
            state: facts.state,
            keys: facts.keys,
            operator: facts.operator,
            leader: facts.leader,
            told: facts.reported,
            voteless: facts.voteless,
            version: facts.version,
            elsewhere: facts.elsewhere,
            options: facts.options,
            leaving: facts.leaving,
        }
    }

    fn current(self) -> facts::Facts {
        facts::Facts {
            nodes: self.nodes.into_iter().map(|(name, found)| (name, found.current())).collect(),
            state: self.state,
            keys: self.keys,
            operator: self.operator,
            leader: self.leader,
            reported: self.told,
            voteless: self.voteless,
            version: self.version,
            elsewhere: self.elsewhere,
            options: self.options,
            leaving: self.leaving,
            ..Default::default()
        }
    }
}

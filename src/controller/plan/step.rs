//! The steps that make up a deployment. The `Display` text of a step appears in the printed plan,
//! in the journal of `paxos-ctl` runs, and in the progress view.

use super::access::{Access, Change};
use super::blocker::Blocker;
use crate::facts::found::Facts;
use crate::facts::sidecars::Sidecar;
use crate::host::found::FileState;
use crate::host::sidecar::call::Setup;
use crate::keys::inherited::Inheritance;
use paxos_ssh_core::paxos::members::change::RoleSet;
use paxos_ssh_interface::transport::pki::rights::Rights;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

/// The steps of a deployment, and any problems that block it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// The steps, in execution order.
    pub steps: Vec<Step>,
    /// Problems that exclude a node or stop the whole deployment.
    pub blockers: Vec<Blocker>,
    /// Remarks for the operator.
    pub notes: Vec<String>,
    /// The settings that each step changes, keyed by the step's description.
    pub settings: BTreeMap<String, Vec<Change>>,
    pub unfinished: Unfinished,
}

/// Work that earlier runs began and did not complete.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Unfinished {
    /// Messages about interrupted work that this deployment will not finish. Each tells the
    /// operator how to continue that work.
    pub notes: Vec<String>,
    /// Whether a key operation was interrupted. A rotation that the operator paused with `--until`
    /// does not count.
    pub has_key_operation: bool,
    /// Whether a deployment was interrupted.
    pub has_deployment: bool,
}

impl Plan {
    /// Returns the settings, quotas and rate limits that `step` changes.
    pub fn settings_changed_by(&self, step: &Step) -> &[Change] {
        self.settings.get(&step.to_string()).map_or(&[], Vec::as_slice)
    }

    /// Returns whether the plan has no steps.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Inserts a step that must run as soon as the keys exist and the hosts are locked.
    pub fn insert_early(&mut self, step: Step) {
        let is_earlier = |it: &Step| matches!(it.action, Action::CreateKeys | Action::SendProgram);
        self.steps.insert(self.steps.iter().take_while(|it| is_earlier(it)).count(), step);
    }

    /// Restricts the plan to the nodes in `only`, plus the cluster-wide steps.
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

    /// Returns a step that reinstalls missing or damaged `paxos` binaries, if needed.
    ///
    /// `paxos-ctl` inspects a remote host by running the binary there. Without a working binary,
    /// the facts about that host are incomplete, so the plan must be computed again after this
    /// step.
    pub fn repair(&self, facts: &Facts) -> Option<Step> {
        let sending = self.steps.iter().filter(|step| step.action == Action::SendProgram);
        let mut nodes = Vec::from_iter(sending.flat_map(|step| step.nodes.clone()));
        nodes.retain(|node| {
            let found = &facts.nodes[node];
            found.log && [found.executable, found.keys] == [FileState::Absent; 2]
        });
        (!nodes.is_empty()).then_some(Step { action: Action::SendProgram, nodes })
    }

    /// Returns the first blocker that stops the whole deployment.
    pub fn fatal_blocker(&self) -> Option<&Blocker> {
        self.blockers.iter().find(|blocker| blocker.stops_everything())
    }
}

/// What a step of a deployment does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Makes the root key, the CAs and the bundle.
    CreateKeys,
    /// Uploads the `paxos` binary. On a remote host, `paxos-ctl` runs this binary to execute all
    /// later steps.
    SendProgram,
    /// Signs the trust bundle of this epoch, which merges the local bundle with those of the hosts.
    Merge(u64),
    /// When a backup is restored, revokes what the original cluster had revoked.
    InheritRevocations(Inheritance),
    /// Creates each node's key on its host, and certifies these keys.
    Certify,
    /// Makes or renews the operator's key and certificate.
    IssueOperator,
    /// Permanently records the cluster's ID and initial members.
    Form,
    /// Writes a node's certificates and trust bundle, and its settings file if `settings` is set.
    /// `keys` is true if the certificates or the bundle on the host are outdated.
    Install { keys: bool, settings: Option<String> },
    /// Writes the access control lists.
    SetAccess(Box<Access>),
    /// Installs a node's genesis file, which holds the cluster's ID and initial members.
    GiveGenesis,
    /// Writes the file with the addresses of all nodes in the inventory.
    SendAddresses,
    /// Restarts nodes at their new addresses ahead of their `Move` steps. It does so only if the
    /// cluster has no quorum, or if the plan raises the cluster version, which needs a response
    /// from every node.
    RestartToMove,
    /// Starts a node that is not running.
    Start,
    /// Makes a running node reload its keys.
    Reload,
    /// Makes a running node reload its settings.
    ReloadSettings,
    /// Waits until the nodes respond and have a leader.
    Wait,
    /// Restarts a node so that it uses the newly installed files.
    Restart,
    /// Raises the cluster version of a new cluster, once all its nodes run.
    Raise(u16),
    /// Registers a node as a member of a running cluster.
    AddMember,
    /// Starts a node with an empty log in an existing cluster.
    StartNew,
    /// Gives a member these roles, once it has caught up.
    SetRoles(RoleSet),
    /// Lets an acceptor that has lost its log vote again. The cluster treats it as a new voter.
    Replace,
    /// Moves a node to this address.
    Move(String),
    /// Sets how many acceptors make a quorum in phase 1 and 2.
    SetQuorums(u16, u16),
    /// Removes a member from the cluster.
    RemoveMember,
    /// Stops a node that has been removed from the cluster.
    Retire {
        /// Whether its data is deleted.
        purge: bool,
    },
    /// Revokes the keys of nodes that have been removed from the cluster.
    RevokeKey,
    /// Performs an action on a sidecar. The last field lists the permission changes that the action
    /// causes.
    Sidecar(Box<Sidecar>, SidecarAction, Vec<Change>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SidecarAction {
    /// Uploads this binary.
    SendProgram(PathBuf),
    /// Issues a certificate with these permissions for the sidecar's key.
    Certify(Rights),
    /// Writes the certificate, `known_hosts` and `ssh_config`. With `reload`, waits until a running
    /// sidecar has loaded them.
    Install {
        reload: bool,
    },
    /// Starts the sidecar, or restarts it if it already `runs`.
    Start {
        setup: Setup,
        runs: bool,
    },
    /// Replaces the file of etcd users with this text, without a restart.
    SetUsers(String),
    Remove,
    Revoke,
    /// Delivers the revocation of the sidecar's earlier certificates. `Certify` signs that
    /// revocation when it issues a certificate with fewer permissions.
    RevokeOld,
}

impl Action {
    /// Returns whether the action starts nodes or needs them to be connected.
    pub(crate) fn needs_links(&self) -> bool {
        use Action::{Raise, ReloadSettings, Restart, RestartToMove, Start, Wait};
        matches!(self, RestartToMove | Start | ReloadSettings | Wait | Restart | Raise(_))
            || self.changes_members()
    }

    /// Returns whether the action is part of a membership change.
    pub(crate) fn changes_members(&self) -> bool {
        use Action::{
            AddMember, Move, RemoveMember, Replace, Retire, SetQuorums, SetRoles, StartNew,
        };
        let joins = matches!(self, AddMember | StartNew | SetRoles(_) | Replace);
        joins || matches!(self, Move(_) | SetQuorums(..) | RemoveMember | Retire { .. })
    }
}

/// One step of a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The action.
    pub action: Action,
    /// The target nodes. Empty for a cluster-wide step.
    pub nodes: Vec<String>,
}

impl From<Action> for Step {
    fn from(action: Action) -> Step {
        Step { action, nodes: Vec::new() }
    }
}

impl Step {
    /// Returns a step for one node.
    pub(crate) fn of(action: Action, node: &str) -> Step {
        Step { action, nodes: vec![node.to_owned()] }
    }

    pub fn of_sidecar(&self) -> Option<(&Sidecar, &SidecarAction)> {
        let Action::Sidecar(sidecar, action, _) = &self.action else { return None };
        Some((sidecar, action))
    }

    /// Returns the permission changes that the step makes.
    pub fn changes(&self) -> &[Change] {
        match &self.action {
            Action::SetAccess(access) => &access.changes,
            Action::Sidecar(.., changes) => changes,
            _ => &[],
        }
    }

    /// Returns the step without the `left_out` nodes, or `None` if no target node remains. A change
    /// to the cluster version or quorum sizes affects all nodes, so it yields `None` if any node is
    /// left out.
    pub(crate) fn without(&self, left_out: &[&String]) -> Option<Step> {
        let mut step = self.clone();
        step.nodes.retain(|node| !left_out.contains(&node));
        let is_over = match self.action {
            Action::Raise(_) | Action::SetQuorums(..) => !left_out.is_empty(),
            _ => step.nodes.is_empty() && !self.nodes.is_empty(),
        };
        (!is_over).then_some(step)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.nodes.join(", ");
        match &self.action {
            Action::CreateKeys => {
                f.write_str("create the root key, the three CAs and the trust bundle")
            }
            Action::SendProgram => write!(f, "copy the binary to {nodes}"),
            Action::Merge(epoch) => write!(f, "sign the merged trust bundle {epoch}"),
            Action::InheritRevocations(_) => f.write_str(
                "revoke the keys and certificates that the original cluster had revoked",
            ),
            Action::Certify => write!(f, "issue the certificates of {nodes}"),
            Action::IssueOperator => {
                f.write_str("issue the certificate of the admin user \"operator\"")
            }
            Action::Form => f.write_str("create the cluster's ID and first list of members"),
            Action::Install { keys, settings } => {
                let files = match (keys, settings) {
                    (true, Some(_)) => "keys, certificates and settings",
                    (true, None) => "keys and certificates",
                    (false, _) => "settings",
                };
                write!(f, "{nodes}: install {files}")
            }
            Action::SetAccess(_) => write!(f, "{nodes}: set the permissions of users"),
            Action::GiveGenesis => {
                write!(f, "{nodes}: install the cluster's ID and first list of members")
            }
            Action::SendAddresses => write!(f, "send the addresses of all nodes to {nodes}"),
            Action::RestartToMove => {
                write!(f, "{nodes}: restart early at the new address, if the cluster needs it")
            }
            Action::Start => write!(f, "{nodes}: start"),
            Action::Reload => write!(f, "{nodes}: reload keys and certificates"),
            Action::ReloadSettings => write!(f, "{nodes}: reload settings"),
            Action::Wait => write!(f, "wait for {nodes} to reach a leader"),
            Action::Restart => write!(f, "{nodes}: restart to use the new files"),
            Action::Raise(version) => {
                write!(f, "enable the features of this release (cluster version {version})")
            }
            Action::AddMember => write!(f, "{nodes}: add as a member"),
            Action::StartNew => write!(f, "{nodes}: start with an empty log"),
            Action::SetRoles(roles) => {
                let roles = roles.to_string().replace(',', ", ");
                write!(f, "{nodes}: catch up and become {roles}")
            }
            Action::Replace => write!(f, "{nodes}: catch up, and rejoin as a new voter"),
            Action::Move(address) => write!(f, "{nodes}: move to {address}"),
            Action::SetQuorums(phase1, phase2) => {
                write!(f, "set the quorum sizes to {phase1} for phase 1 and {phase2} for phase 2")
            }
            Action::RemoveMember => write!(f, "{nodes}: remove from the cluster"),
            Action::Retire { purge: false } => write!(f, "{nodes}: stop, and keep its data"),
            Action::Retire { purge: true } => write!(f, "{nodes}: stop and delete its data"),
            Action::RevokeKey => write!(f, "{nodes}: revoke its key"),
            Action::Sidecar(_, action, _) => {
                let what = match action {
                    SidecarAction::SendProgram(_) => "copy the binary",
                    SidecarAction::Certify(rights) => {
                        &format!("issue its certificate with the permissions {rights}")
                    }
                    SidecarAction::Install { .. } => {
                        "install its certificate, known_hosts and ssh_config"
                    }
                    SidecarAction::Start { runs, .. } => &format!(
                        "{}start, and wait until it reaches a node",
                        if *runs { "re" } else { "" }
                    ),
                    SidecarAction::SetUsers(_) => "set the permissions of its etcd users",
                    SidecarAction::Remove => "stop it and delete its files",
                    SidecarAction::Revoke => "revoke its certificates",
                    SidecarAction::RevokeOld => {
                        "revoke its old certificates, once it has logged in with the new one"
                    }
                };
                write!(f, "sidecar {nodes}: {what}")
            }
        }
    }
}

//! The observed state of a cluster, which the planner compares with the inventory. It covers the
//! files and processes on the hosts, the nodes' status reports, and the controller's saved state.
//!
//! A *genesis* file holds the initial cluster configuration, from which a new node initialises its
//! log. A *trust bundle* holds the CA keys and revocations, and is versioned by an epoch.

use super::access::{AccessLists, AccountIds};
use super::observe::membership::Membership;
use super::placement::homes::Elsewhere;
use super::programs::CommonBinary;
use super::sidecar_files::SidecarFacts;
use super::state::{ClusterState, GenesisDelivery};
use super::trust::CatchUp;
use super::voters::VoterLimit;
use crate::host::HostState;
use crate::host::found::{FileState, OtherBinary, PortHolder};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::command::show::access::AccessReport;
use paxos_ssh_interface::transport::pki::certify::PublicKey;
use paxos_ssh_interface::wire::build::Build;
use paxos_ssh_interface::wire::error::Failure;
use std::collections::{BTreeMap, BTreeSet};

/// The observed state of one node and its host.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeFacts {
    /// Whether the node has a write-ahead log.
    pub log: bool,
    /// Whether the node has no log, and would create it on a file system in memory.
    pub would_log_in_memory: bool,
    /// Whether the node has a genesis file that it has not consumed yet.
    pub genesis_waiting: bool,
    /// The node's pid, if it is running.
    pub running: Option<u32>,
    /// Whether the node's process is waiting for its keys and genesis file. It continues
    /// automatically once they are installed.
    pub is_waiting: bool,
    /// How the node's executable compares with the desired executable.
    pub executable: FileState,
    /// The installed executable, if it differs from the desired one and the node has a log. Any
    /// binary on a host without a log may be left over from another cluster.
    pub other_binary: Option<Build>,
    /// Whether the host keeps `other_binary`. `executable` is then `Same`.
    pub keeps_binary: bool,
    /// The version that the node reports, if it responds.
    pub version: Option<String>,
    /// How the installed settings file compares with `settings_text`.
    pub settings: FileState,
    /// The desired contents of the settings file.
    pub settings_text: String,
    /// The contents of the installed settings file, unless Kubernetes manages that file.
    pub installed_settings: Option<String>,
    /// Whether the settings have changed, and the node can reload all the changes without a
    /// restart.
    pub settings_reload: bool,
    /// Whether the host is known to have the file with the inventory's addresses. This is checked
    /// only for outbound-only nodes.
    pub has_addresses: bool,
    /// How the node's installed keys and certificates compare with the desired files.
    pub keys: FileState,
    /// Whether the node needs new certificates.
    pub uncertified: bool,
    /// The access lists installed on the node.
    pub lists: AccessLists,
    /// The UIDs and GIDs of the accounts in the installed and the desired access lists. `None` if
    /// the host cannot look them up.
    pub accounts: Option<Result<AccountIds, Failure>>,
    /// The DNS error, if the controller must connect to the node's new address but cannot resolve
    /// it.
    pub unresolved: Option<String>,
    /// Whether the running node still uses an older trust bundle than the controller's.
    pub behind: bool,
    /// Whether the node's key is revoked.
    pub revoked: bool,
    /// The reason, if any, why the desired executable is incompatible with this cluster.
    pub incompatible: Option<String>,
    /// The node's listen addresses that other processes are using.
    pub held: Vec<PortHolder>,
    /// The node's new listen addresses that its host does not have.
    pub missing_addresses: Vec<String>,
    /// Whether the installed settings file has changes that take effect only after a restart.
    pub settings_outdated: bool,
    /// Whether the running node has not loaded the installed keys yet.
    pub keys_outdated: bool,
    /// The name of a different node whose settings were found in this node's directory.
    pub occupant: Option<String>,
    /// The error message and a hint, if the host could not be inspected.
    pub unreachable: Option<(String, String)>,
}

impl From<&HostState> for NodeFacts {
    fn from(found: &HostState) -> NodeFacts {
        let has_other_binary = found.log && found.executable == FileState::Differs;
        let other_binary = found.other_binary.as_ref().map(OtherBinary::build);
        NodeFacts {
            other_binary: if has_other_binary { other_binary } else { None },
            log: found.log,
            would_log_in_memory: found.would_log_in_memory,
            genesis_waiting: found.genesis,
            running: found.running,
            is_waiting: found.waiting.is_some(),
            executable: found.executable,
            held: found.held.clone(),
            settings_outdated: found.outdated.settings,
            keys_outdated: found.outdated.keys,
            ..NodeFacts::default()
        }
    }
}

impl NodeFacts {
    /// Returns whether the running node must restart to use a new binary or new settings.
    pub(crate) fn needs_restart(&self) -> bool {
        let has_settings = self.settings == FileState::Same || self.settings_reload;
        let is_same = self.executable == FileState::Same && has_settings;
        self.running.is_some() && (!is_same || self.settings_outdated)
    }

    /// Returns whether changing this node's address would require a restart. That is the case if
    /// the node is running and its settings file changes too.
    pub(crate) fn restarts_to_move(&self) -> bool {
        self.running.is_some() && self.settings != FileState::Same
    }

    /// Returns whether the running node needs new settings and can apply them without a restart.
    pub(crate) fn needs_settings(&self) -> bool {
        self.running.is_some() && self.settings != FileState::Same && !self.needs_restart()
    }

    /// Returns whether the running node must be told to reload its keys or access lists. Returns
    /// false if the node needs a restart, which loads them anyway.
    pub(crate) fn needs_reload(&self, has_new_lists: bool) -> bool {
        let is_behind = self.keys != FileState::Same || self.keys_outdated || self.behind;
        self.running.is_some() && (is_behind || has_new_lists) && !self.needs_restart()
    }
}

/// Destructive changes, which an operator must request explicitly, and the scope of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberOptions {
    /// The members to remove. The operator has already deleted them from the inventory.
    pub remove: Vec<String>,
    /// Whether to delete the data of the removed members.
    pub purge: bool,
    /// The nodes that have lost their log and should rejoin with an empty log.
    pub replace: Vec<String>,
    /// Whether this command resumes an earlier run, which may already have made some of these
    /// changes.
    pub is_resumed: bool,
    /// Whether the command installs no binary. The installed binaries are then not read, and count
    /// as up to date.
    pub ignores_binaries: bool,
}

/// All the observed state that the planner needs.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// The controller's saved state, if the cluster has been deployed.
    pub state: Option<ClusterState>,
    /// Whether the cluster's keys exist.
    pub keys: bool,
    /// The result of updating the controller's trust bundle, in memory, from the bundles on the
    /// hosts. The other facts are based on the updated bundle.
    pub catch_up: Option<CatchUp>,
    /// The binary that most nodes run, unless it is the desired one.
    pub common_binary: Option<CommonBinary>,
    /// The limit on the number of voters that most hosts have, if they agree on one.
    pub voters_on_hosts: Option<VoterLimit>,
    /// Who may use each running node.
    pub access: BTreeMap<String, AccessReport>,
    /// Whether the operator's certificate exists and does not need renewal.
    pub operator: bool,
    /// The state of each node in the inventory, by name.
    pub nodes: BTreeMap<String, NodeFacts>,
    pub sidecars: Vec<Result<SidecarFacts, Failure>>,
    /// A note for each connected or installed sidecar that is not in `sidecars`.
    pub unknown_sidecars: Vec<String>,
    /// The leader, if a node reported one.
    pub leader: Option<String>,
    /// The members, if a node reported them.
    pub reported: Option<Membership>,
    /// The members that the leader reports as down.
    pub down: Vec<String>,
    /// The members with a health problem. A rolling restart begins with these members. When a plan
    /// chooses which nodes should vote, it prefers the healthy ones.
    pub faulty: BTreeSet<String>,
    /// The users that this keys directory has issued certificates for. The list serves to check the
    /// user names in the inventory's rate limits, and is left empty if there are no such limits.
    pub issued_names: BTreeSet<String>,
    /// The keys of the cluster's own CAs.
    pub own_cas: Vec<PublicKey>,
    /// The acceptors that currently cannot vote, as reported by the nodes.
    pub voteless: Vec<String>,
    /// Those of `voteless` whose own status confirms that their log is lost or outdated.
    pub outdated: Vec<String>,
    /// For each node that waits to check its log with its peers, its reason and its advice.
    pub vote_waits: Vec<String>,
    /// The cluster version, if a node reported it.
    pub version: Option<u16>,
    /// The newest cluster version that the desired binaries of all nodes support, if it is known.
    pub newest_version: Option<u16>,
    /// Nodes that were found under a different directory, user or machine than the controller
    /// expects.
    pub elsewhere: Vec<Elsewhere>,
    /// The destructive changes that the operator has requested.
    pub options: MemberOptions,
    /// The host state of each node to remove, or the reason why it is unavailable. A node is
    /// omitted if the controller has no record of its host.
    pub leaving: BTreeMap<String, Result<HostState, String>>,
    /// The keys of the nodes to remove, if they are still valid.
    pub unrevoked: BTreeMap<String, PublicKey>,
}

impl Facts {
    /// Returns the members reported by the nodes, falling back to the saved state. Returns `None`
    /// before the first deployment.
    pub(crate) fn members(&self) -> Option<Membership> {
        let state = self.state.as_ref()?;
        Some(self.reported.clone().unwrap_or_else(|| state.into()))
    }

    /// Returns whether `id`, which the inventory assigns to a new node, belonged to a former
    /// member.
    ///
    /// The saved state may be outdated, and still list a removed member with this ID. That case is
    /// recognized only if the cluster has a leader. Without a leader, the nodes' reports may be
    /// outdated too, so they do not prove that the member was removed.
    pub(crate) fn had_id(&self, id: NodeId) -> bool {
        self.state.as_ref().is_some_and(|state| {
            let is_recorded = || state.known().members.iter().any(|member| member.id == id.0);
            state.had_id(id) || (self.leader.is_some() && is_recorded())
        })
    }

    /// Returns whether a node must first be added as a member, or be given a new log, before it can
    /// take part in the cluster.
    pub(crate) fn needs_join(&self, node: &str, found: &NodeFacts) -> bool {
        let Some(members) = self.members() else { return false };
        let founder = self.state.as_ref().and_then(|state| state.node(node));
        // Whether the node is an initial member that has yet to receive its genesis file.
        let awaits_genesis =
            founder.is_some_and(|founder| founder.genesis == GenesisDelivery::Pending);
        // An initial member creates its log from the genesis file, so having that file is enough. A
        // node that joined later must already have a log.
        let joined_later = self.state.is_some() && founder.is_none();
        let has_log = found.log || (found.genesis_waiting && !joined_later);
        members.member(node).is_none() || !(has_log || awaits_genesis)
    }

    /// Returns whether a member has lost its log and needs the operator's approval to start with an
    /// empty log.
    ///
    /// There are two reasons to require approval. An acceptor with an empty log has forgotten its
    /// promises. And if the node is still running, a restart discards the data in its memory.
    pub(crate) fn has_lost_log(&self, node: &str, found: &NodeFacts) -> bool {
        let Some(members) = self.members() else { return false };
        let Some(member) = members.member(node) else { return false };
        let founder = self.state.as_ref().and_then(|state| state.node(node));
        // Only initial members have a record of their first start. Assume that a later member has
        // had a log if it is an acceptor or is running.
        let had_log = match founder {
            Some(founder) => founder.genesis == GenesisDelivery::Given,
            None => member.has("acceptor") || found.running.is_some(),
        };
        had_log && !found.log && !found.genesis_waiting
    }
}

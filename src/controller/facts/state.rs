//! The controller's saved state for a cluster, stored as `state.yaml` in the keys directory.
//!
//! A new node initialises its log from a *genesis* file, which holds the initial configuration and
//! the node's *voter generation* (a random ID of its log).
//!
//! A node that may have voted must never get the same genesis again. Otherwise, a node that has
//! lost its log would create an empty log with the same ID. The cluster would still count its
//! votes, although it has forgotten its Paxos promises. To prevent this, the state is saved durably
//! before any genesis is delivered, and each delivery is recorded before the node first starts. A
//! node that joins later or has lost its log gets a new voter generation.
//!
//! Once the cluster exists, its replicated log is the authority on members and quorums. The state
//! only caches the last reported membership. A deployment uses this copy if no node is running.

use crate::desired::{NodeSpec, Topology, role_names};
use crate::host::program::Program;
use crate::host::unless_missing;
use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId, ProposerId, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{
    Configuration, ConfigurationNumber, Genesis, Member, Roles,
};
use paxos_ssh_core::paxos::members::change::RoleSet;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_interface::advice::Advise;
use paxos_ssh_interface::command::show::report::{MemberReport, StatusReport};
use paxos_ssh_interface::files::yaml;
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::wire::build::is_too_old;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::formats::log::genesis::{GenesisFile, Restored, encode_genesis};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use thiserror::Error;

/// The name of the state file in the keys directory.
pub const STATE: &str = "state.yaml";

/// The file that lists the IDs of removed members, one per line. It is separate from [`STATE`],
/// because older controllers reject a state file with unknown fields.
pub(crate) const REMOVED: &str = "removed-ids";

/// The name of a temporary file that holds the backup during a restore. It is needed if the backup
/// is compressed or is read from a pipe, and is kept until the restore is complete.
pub const UNPACKED_BACKUP: &str = "restore.snapshot";

/// The prefix of additional lines in [`REMOVED`]. Each holds the name of a member that was removed
/// by the latest membership change.
const LAST_REMOVED: &str = "last ";

/// The version of the file format.
const STATE_VERSION: u32 = 1;

/// The pipeline window (α) of a new cluster: the maximum number of undecided slots, and therefore
/// of writes in flight. It is large enough for a thousand clients, and small enough for a new
/// leader to complete the open slots within a second.
const WINDOW: u32 = 4096;

/// Whether a node has been given its genesis file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GenesisDelivery {
    /// The node has never been started, so its genesis can safely be delivered, even repeatedly.
    Pending,
    /// The node has its genesis and may have been started. It must never get that genesis again.
    Given,
}

/// A member of the cluster's initial configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Founder {
    /// The node's name.
    pub name: String,
    /// The node's ID.
    pub id: u64,
    /// The node's address, as `host:port`.
    pub address: String,
    /// The node's proposer ID, if it is a proposer.
    pub proposer: Option<u64>,
    /// The node's voter generation as 16 hexadecimal digits, if it is an acceptor.
    pub generation: Option<String>,
    /// Whether the node is a learner, and therefore stores the key-value data.
    pub learner: bool,
    /// Whether the node has been given its genesis file.
    pub genesis: GenesisDelivery,
}

/// A record of a recovery from quorum loss. See [`crate::apply::recover`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoveryRecord {
    /// The number of the new configuration, which contains only the surviving nodes.
    pub configuration: u64,
    /// The surviving node whose log the cluster continues from.
    pub from: String,
    /// The nodes that were lost.
    pub lost: Vec<String>,
    /// When the record was written, in RFC 3339 format.
    pub at: String,
    /// The acceptors of the new configuration.
    pub acceptors: Vec<String>,
    /// The new quorum size for phase 1.
    pub phase1: u16,
    /// The new quorum size for phase 2.
    pub phase2: u16,
    /// Whether the surviving nodes had every acknowledged write.
    pub loses_nothing: bool,
    /// Whether the recovery has completed or has been superseded by another recovery.
    pub done: bool,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KnownMember {
    /// The member's node ID.
    pub id: u64,
    /// The member's name.
    pub name: String,
    /// The member's address, as `host:port`.
    pub address: String,
    /// The member's roles: any of `proposer`, `acceptor` and `learner`.
    pub roles: Vec<String>,
}

/// The members of a cluster and the sizes of its quorums.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KnownMembers {
    /// How many acceptors must promise.
    pub phase1: u16,
    /// How many acceptors must accept.
    pub phase2: u16,
    /// All members, sorted by ID.
    pub members: Vec<KnownMember>,
}

impl From<&StatusReport> for KnownMembers {
    fn from(status: &StatusReport) -> KnownMembers {
        let member = |member: &MemberReport| KnownMember {
            id: member.id.0,
            name: member.name.clone(),
            address: member.address.clone(),
            roles: member.roles.clone(),
        };
        let size = |size: u64| u16::try_from(size).unwrap_or(u16::MAX);
        let mut members: Vec<KnownMember> = status.members.iter().map(member).collect();
        members.sort_by_key(|member| member.id);
        let phase1 = size(status.quorum.phase1);
        let phase2 = size(status.quorum.phase2);
        KnownMembers { phase1, phase2, members }
    }
}

impl From<&Configuration> for KnownMembers {
    fn from(configuration: &Configuration) -> KnownMembers {
        let member = |(id, member): (&NodeId, &Member)| KnownMember {
            id: id.0,
            name: member.name.clone(),
            address: member.address.clone(),
            roles: role_names(RoleSet::of(member.roles)),
        };
        let size = |size: usize| u16::try_from(size).unwrap_or(u16::MAX);
        let quorums = configuration.quorums();
        KnownMembers {
            phase1: size(quorums.phase1()),
            phase2: size(quorums.phase2()),
            members: configuration.members().iter().map(member).collect(),
        }
    }
}

/// A cluster's initial configuration, and the controller's records of later changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterState {
    version: u32,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster ID, as 32 hexadecimal digits.
    pub cluster_id: String,
    window: u32,
    phase1: u16,
    phase2: u16,
    /// The founding nodes, in the order of the inventory.
    pub nodes: Vec<Founder>,
    /// The binary selected by the last upgrade or rollback, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<Program>,
    /// The binary that the cluster ran before its current binary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Program>,
    /// Whether the last change of binary was a rollback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_back: bool,
    /// The cluster version that the first deployment still has to set. The cluster version
    /// determines which data formats the nodes may write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raise_to: Option<u16>,
    /// The backup that the cluster was restored from, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
    /// The cluster's recoveries from quorum loss, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recoveries: Vec<RecoveryRecord>,
    /// The last reported membership, if it has changed since the cluster was created or recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<KnownMembers>,
    /// The number of voters, if set with `paxos-ctl scale`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<u16>,
    /// The revision at which a restored cluster starts, which is higher than the backup's revision.
    /// `None` if the cluster was not restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The ids of members that were removed; see [`REMOVED`].
    #[serde(skip)]
    pub(crate) removed: BTreeSet<u64>,
    /// The names of the members that the last membership change removed. The cluster allows these
    /// names to be reused only after one more membership change.
    #[serde(skip)]
    pub(crate) last_removed: Vec<String>,
}

/// Why the state cannot be used.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "each error message explains its fields")]
pub enum StateError {
    /// The file cannot be read or written.
    #[error("cannot {what} the controller's state {path}: {reason}; {}", self.hint())]
    File { what: &'static str, path: PathBuf, reason: String },
    /// The file's contents are invalid.
    #[error("the controller's state {path} is not usable: {reason}; {}", self.hint())]
    Malformed { path: PathBuf, reason: String },
    /// The recorded nodes do not form a valid genesis.
    #[error("cannot create the cluster's initial configuration (genesis): {0}")]
    Genesis(String),
}

impl Advise for StateError {
    fn hint(&self) -> String {
        match self {
            Self::File { .. } => "check its owner and the disk".into(),
            Self::Malformed { .. } => {
                "restore the file from a backup. Do not delete it: it prevents the cluster from \
                 being initialised twice"
                    .into()
            }
            Self::Genesis(_) => "correct the inventory".into(),
        }
    }
}

impl Founder {
    /// Parses the node's voter generation. Returns `None` if the node is not an acceptor.
    pub fn voter(&self) -> Result<Option<VoterGeneration>, StateError> {
        let Some(text) = &self.generation else { return Ok(None) };
        let wrong = |error| {
            StateError::Genesis(format!("invalid voter generation for {}: {error}", self.name))
        };
        Ok(Some(VoterGeneration(u64::from_str_radix(text, 16).map_err(wrong)?)))
    }
}

impl ClusterState {
    /// Loads the state. Returns `None` if there is no state file, and fails if it is unusable.
    pub fn load(directory: &Path, cluster: &str) -> Result<Option<ClusterState>, StateError> {
        let path = directory.join(STATE);
        let failed = |reason| StateError::File { what: "read", path: path.clone(), reason };
        let text = unless_missing(std::fs::read_to_string(&path));
        let Some(text) = text.map_err(|error| failed(error.to_string()))? else { return Ok(None) };
        let malformed = |reason: String| StateError::Malformed { path: path.clone(), reason };
        let mut state: ClusterState =
            yaml::deserialize(&text).map_err(|error| malformed(error.to_string()))?;
        if state.version != STATE_VERSION {
            return Err(malformed(format!(
                "its version is {}, not {STATE_VERSION}",
                state.version
            )));
        }
        if state.cluster != cluster {
            return Err(malformed(format!(
                "it belongs to cluster {}, not {cluster}",
                state.cluster
            )));
        }
        state.genesis().map_err(|error| malformed(error.to_string()))?;
        // A binary that is too old to be installed does not count as selected, so that a deployment
        // replaces it with the controller's own.
        state.program.take_if(|program| is_too_old(&program.version));
        let removed = std::fs::read_to_string(directory.join(REMOVED)).unwrap_or_default();
        state.removed = removed.lines().filter_map(|line| line.parse().ok()).collect();
        let names = removed.lines().filter_map(|line| line.strip_prefix(LAST_REMOVED));
        state.last_removed = names.map(str::to_owned).collect();
        Ok(Some(state))
    }

    /// Creates the state of a new cluster, without saving it. `draw` supplies random numbers.
    pub fn founded(
        topology: &Topology,
        cluster_id: ClusterId,
        mut draw: impl FnMut() -> u64,
    ) -> ClusterState {
        let mut founder = |node: &NodeSpec| Founder {
            name: node.name.clone(),
            id: node.id.0,
            address: node.address(),
            proposer: node.proposer.map(|id| u64::from(id.value())),
            generation: node.acceptor.then(|| format!("{:016x}", draw())),
            learner: node.learner,
            genesis: GenesisDelivery::Pending,
        };
        ClusterState {
            version: STATE_VERSION,
            cluster: topology.cluster.clone(),
            cluster_id: format!("{:032x}", cluster_id.0),
            window: WINDOW,
            phase1: topology.quorums.phase1() as u16,
            phase2: topology.quorums.phase2() as u16,
            nodes: topology.nodes.iter().map(&mut founder).collect(),
            program: None,
            previous: None,
            is_back: false,
            raise_to: None,
            backup: None,
            recoveries: Vec::new(),
            changed: None,
            voters: None,
            revision: None,
            removed: BTreeSet::new(),
            last_removed: Vec::new(),
        }
    }

    /// Saves the state atomically and durably. If this fails, the old state file is left intact.
    pub fn save(&self, directory: &Path) -> Result<(), StateError> {
        let path = directory.join(STATE);
        let failed =
            |reason: String| StateError::File { what: "write", path: path.clone(), reason };
        let text = serde_saphyr::to_string(self).map_err(|error| failed(error.to_string()))?;
        let text = format!(
            "# Written by paxos-ctl. Keep it with the keys: \
             it is what keeps a second genesis from being handed out.\n{text}"
        );
        if !self.removed.is_empty() {
            let names = self.last_removed.iter().map(|name| format!("{LAST_REMOVED}{name}\n"));
            let ids: String =
                self.removed.iter().map(|id| format!("{id}\n")).chain(names).collect();
            let written = certify::write_file(&directory.join(REMOVED), ids.as_bytes(), 0o600);
            written.map_err(|error| failed(error.to_string()))?;
        }
        certify::write_file(&path, text.as_bytes(), 0o600)
            .map_err(|error| failed(error.to_string()))
    }

    /// Returns the founding node with this name.
    pub fn node(&self, name: &str) -> Option<&Founder> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Returns the recovery that declared this node lost, if any.
    pub fn lost(&self, name: &str) -> Option<&RecoveryRecord> {
        self.recoveries.iter().find(|recovery| recovery.lost.iter().any(|lost| lost == name))
    }

    /// Returns the founding nodes that no recovery has declared lost. For the current members, use
    /// `known`.
    pub fn members(&self) -> impl Iterator<Item = &Founder> {
        self.nodes.iter().filter(|node| self.lost(&node.name).is_none())
    }

    /// Returns the acceptors as of the last recovery, or the initial acceptors if there has been no
    /// recovery.
    pub fn acceptors(&self) -> impl Iterator<Item = &Founder> {
        let last = self.recoveries.last();
        self.members().filter(move |node| match last {
            Some(recovery) => recovery.acceptors.contains(&node.name),
            None => node.generation.is_some(),
        })
    }

    /// Returns the most recent membership that the controller has recorded.
    pub fn known(&self) -> KnownMembers {
        self.changed.clone().unwrap_or_else(|| self.base_members())
    }

    /// Returns the membership after the last recovery, or else the initial membership.
    fn base_members(&self) -> KnownMembers {
        let member = |node: &Founder| {
            let acceptor = self.acceptors().any(|voter| voter.name == node.name);
            let proposer = node.proposer.is_some();
            let learner = node.learner;
            KnownMember {
                id: node.id,
                name: node.name.clone(),
                address: node.address.clone(),
                roles: role_names(RoleSet { proposer, acceptor, learner }),
            }
        };
        let (phase1, phase2) = self.quorums();
        let mut members: Vec<KnownMember> = self.members().map(member).collect();
        members.sort_by_key(|member| member.id);
        KnownMembers { phase1, phase2, members }
    }

    /// Returns a copy of the state in which the members of `configuration` replace the founding
    /// nodes in `nodes`. The copy keeps only the recoveries that are newer than `configuration`.
    pub(crate) fn with_members(&self, configuration: &Configuration) -> ClusterState {
        let node = |(id, member): (&NodeId, &Member)| Founder {
            name: member.name.clone(),
            id: id.0,
            address: member.address.clone(),
            proposer: member.roles.proposer.map(|id| u64::from(id.value())),
            generation: member.roles.acceptor.map(|generation| format!("{:016x}", generation.0)),
            learner: member.roles.learner,
            genesis: GenesisDelivery::Given,
        };
        let KnownMembers { phase1, phase2, members } = KnownMembers::from(configuration);
        let voters = members.iter().filter(|m| m.roles.iter().any(|role| role == "acceptor"));
        // Add a placeholder recovery, without lost nodes, so that the last entry of `recoveries`
        // always holds the number, acceptors and quorum sizes of the newest configuration.
        let last = RecoveryRecord {
            configuration: configuration.number.0,
            from: String::new(),
            lost: Vec::new(),
            at: String::new(),
            acceptors: voters.map(|member| member.name.clone()).collect(),
            phase1,
            phase2,
            loses_nothing: true,
            done: true,
        };
        let later = |recovery: &&RecoveryRecord| recovery.configuration > last.configuration;
        let later: Vec<RecoveryRecord> = self.recoveries.iter().filter(later).cloned().collect();
        ClusterState {
            phase1,
            phase2,
            nodes: configuration.members().iter().map(node).collect(),
            recoveries: [vec![last], later].concat(),
            changed: None,
            ..self.clone()
        }
    }

    /// Returns a copy of the state in which the last recorded members replace the founding nodes in
    /// `nodes`. The voter generations of these members are unknown, so the copy uses zero as a
    /// placeholder.
    pub(crate) fn with_known_members(&self) -> ClusterState {
        let KnownMembers { phase1, phase2, members } = self.known();
        let node = |(proposer, member): (u64, KnownMember)| {
            let has = |role: &str| member.roles.iter().any(|has| has == role);
            Founder {
                proposer: has("proposer").then_some(proposer),
                generation: has("acceptor").then(|| format!("{:016x}", 0)),
                learner: has("learner"),
                genesis: GenesisDelivery::Given,
                id: member.id,
                name: member.name,
                address: member.address,
            }
        };
        // The proposer IDs are unknown too, so each member's position stands in for its ID.
        let nodes = (0..).zip(members).map(node).collect();
        let recoveries = Vec::new();
        let changed = None;
        ClusterState { phase1, phase2, nodes, recoveries, changed, ..self.clone() }
    }

    /// Records the current membership, and returns whether it differs from the previous record.
    pub(crate) fn record_members(&mut self, members: KnownMembers) -> bool {
        if members != self.known() {
            let names = self.known().members.into_iter().map(|member| member.name);
            let is_gone = |name: &String| members.members.iter().all(|it| it.name != *name);
            self.last_removed = names.filter(is_gone).collect();
        }
        // `removed` gains the IDs of the previous members, and loses those of the current members.
        self.removed.extend(self.known().members.iter().map(|member| member.id));
        self.removed.retain(|id| members.members.iter().all(|member| member.id != *id));
        // Store the membership only if it differs from `base_members`.
        let changed = (members != self.base_members()).then_some(members);
        let is_new = changed != self.changed;
        self.changed = changed;
        is_new
    }

    /// Returns whether `id` belongs to a founding node or to a removed member.
    pub(crate) fn had_id(&self, id: NodeId) -> bool {
        self.removed.contains(&id.0) || self.nodes.iter().any(|founder| founder.id == id.0)
    }

    /// Returns the phase 1 and phase 2 quorum sizes of the last recovery, or else the initial
    /// sizes.
    pub fn quorums(&self) -> (u16, u16) {
        let last = self.recoveries.last();
        last.map_or((self.phase1, self.phase2), |recovery| (recovery.phase1, recovery.phase2))
    }

    /// Records that a node has its genesis. The state must be saved before the node is started.
    pub fn mark_given(&mut self, name: &str) {
        for node in self.nodes.iter_mut().filter(|node| node.name == name) {
            node.genesis = GenesisDelivery::Given;
        }
    }

    /// Clears `raise_to` if the cluster's `version` has reached it. Returns whether it was cleared.
    pub(crate) fn clear_reached_raise(&mut self, version: Option<u16>) -> bool {
        self.raise_to.take_if(|due| Some(*due) <= version).is_some()
    }

    /// Builds the cluster's genesis. Fails if the founding nodes do not form a valid configuration,
    /// which means that the state file was edited.
    pub fn genesis(&self) -> Result<Genesis, StateError> {
        let wrong = |error: &dyn std::fmt::Display| StateError::Genesis(error.to_string());
        let mut members = BTreeMap::new();
        for node in &self.nodes {
            let proposer = node.proposer.map(ProposerId::new).transpose().map_err(|e| wrong(&e))?;
            let roles = Roles { proposer, acceptor: node.voter()?, learner: node.learner };
            let name = node.name.clone();
            let address = node.address.clone();
            if members.insert(NodeId(node.id), Member { name, address, roles }).is_some() {
                return Err(StateError::Genesis(format!("two nodes have id {}", node.id)));
            }
        }
        let acceptors = self.nodes.iter().filter(|node| node.generation.is_some()).count();
        let acceptors = u16::try_from(acceptors).map_err(|e| wrong(&e))?;
        let quorums = QuorumSystem::flexible(acceptors, self.phase1, self.phase2);
        let quorums = quorums.map_err(|e| wrong(&e))?;
        let configuration = Configuration::new(ConfigurationNumber(1), members, quorums);
        let cluster = u128::from_str_radix(&self.cluster_id, 16).map_err(|e| wrong(&e))?;
        Ok(Genesis {
            cluster: ClusterId(cluster),
            configuration: configuration.map_err(|e| wrong(&e))?,
            window: self.window,
        })
    }

    /// Returns the contents of a founding node's genesis file. Fails if `name` is not a founding
    /// node, or if [`ClusterState::genesis`] fails.
    pub fn genesis_file(&self, name: &str) -> Result<String, StateError> {
        let node = self.node(name);
        let node =
            node.ok_or_else(|| StateError::Genesis(format!("{name} is not one of its nodes")))?;
        let restored = self.backup.as_ref().map(|backup| backup.holds.clone());
        self.genesis_text(node.voter()?, restored)
    }

    /// Returns the contents of a genesis file.
    ///
    /// If the node will create its log after the first deployment, the caller must pass a new
    /// random `generation`. The cluster can then distinguish the new log from any log that the node
    /// had before.
    pub(crate) fn genesis_text(
        &self,
        generation: Option<VoterGeneration>,
        restored: Option<Restored>,
    ) -> Result<String, StateError> {
        let file = GenesisFile { genesis: self.genesis()?, generation, restored };
        let revision = if file.restored.is_some() { self.revision } else { None };
        encode_genesis(&file, revision).map_err(|error| StateError::Genesis(error.to_string()))
    }
}

/// The backup that a new cluster is restored from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backup {
    /// The backup's path on the controller's machine.
    pub file: PathBuf,
    /// The backup's metadata, which is included in the genesis file.
    pub holds: Restored,
}

impl From<StateError> for Failure {
    fn from(error: StateError) -> Failure {
        let code = match &error {
            StateError::File { .. } => Code::Internal,
            _ => Code::BadSettings,
        };
        Failure::of(code, &error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::planner::tests::three_nodes;
    use paxos_ssh_server::formats::log::genesis::decode_genesis;
    use std::os::unix::fs::PermissionsExt;

    fn formed() -> ClusterState {
        let mut last = u64::MAX - 5;
        ClusterState::founded(&three_nodes(), ClusterId(u128::MAX - 3), || {
            last += 1;
            last
        })
    }

    #[test]
    fn a_saved_state_loads_unchanged_and_gives_the_same_genesis() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(ClusterState::load(folder.path(), "c").unwrap(), None);
        let mut state = formed();
        state.mark_given("n2");
        state.save(folder.path()).unwrap();
        let back = ClusterState::load(folder.path(), "c").unwrap();
        assert_eq!(back.as_ref(), Some(&state));
        assert_eq!(state.node("n2").unwrap().genesis, GenesisDelivery::Given);
        assert_eq!(state.node("n1").unwrap().genesis, GenesisDelivery::Pending);
        let (file, _) = decode_genesis(&state.genesis_file("n3").unwrap()).unwrap();
        assert_eq!(file.genesis, state.genesis().unwrap());
        assert_eq!(file.generation, Some(VoterGeneration(u64::MAX - 2)));
        assert_eq!(file.genesis.cluster, ClusterId(u128::MAX - 3));
        assert!(file.genesis.configuration.is_voter(NodeId(3), VoterGeneration(u64::MAX - 2)));
    }

    #[test]
    fn a_write_that_fails_leaves_the_old_one_whole() {
        let folder = tempfile::tempdir().unwrap();
        let mut state = formed();
        state.save(folder.path()).unwrap();
        let mode = std::fs::metadata(folder.path().join(STATE)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        // A directory in place of the state file makes the rename fail, even for root.
        let other = tempfile::tempdir().unwrap();
        std::fs::create_dir(other.path().join(STATE)).unwrap();
        assert!(matches!(state.save(other.path()), Err(StateError::File { what: "write", .. })));
        let left: Vec<_> = std::fs::read_dir(other.path()).unwrap().flatten().collect();
        assert_eq!(left.len(), 1, "no half-written file stays behind: {left:?}");
        state.mark_given("n1");
        state.save(folder.path()).unwrap();
        assert_eq!(ClusterState::load(folder.path(), "c").unwrap(), Some(state));
    }

    #[test]
    fn a_damaged_or_foreign_file_is_refused_and_not_taken_for_none() {
        let folder = tempfile::tempdir().unwrap();
        let state = formed();
        state.save(folder.path()).unwrap();
        let path = folder.path().join(STATE);
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(ClusterState::load(folder.path(), "d").is_err());
        let damaged = [
            String::new(),
            text[..text.len() / 2].to_owned(),
            text.replace("version: 1", "version: 2"),
            text.replace("phase1: 2", "phase1: 1"),
            text.replace("genesis: pending", "genesis: perhaps"),
            text.replace("id: 3", "id: 2"),
        ];
        for damage in damaged {
            assert_ne!(damage, text);
            std::fs::write(&path, &damage).unwrap();
            assert!(ClusterState::load(folder.path(), "c").is_err(), "{damage}");
        }
    }
}

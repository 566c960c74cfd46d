//! Parses and validates an Ansible inventory, producing the desired cluster: its nodes, roles,
//! addresses and quorums.
//!
//! Validation is a pure function of the files' contents, and reports all errors at once with line
//! numbers. The inventory describes only the desired state. Once a cluster exists, its replicated
//! log determines which nodes vote.
//!
//! Parsing, with the same rules as Ansible:
//!
//! * [`files`] finds the files, and [`yaml`] parses them.
//! * `ansible` has Ansible list the other kinds of inventory, and `listing` reads the result
//!   with the help of `python_json`.
//! * [`groups`] resolves each host's variables, using `hosts`, `membership` and `names`.
//! * `values` converts values to the required types, and `spelling` checks the names.
//!
//! Interpreting the variables:
//!
//! * `access` and `pods` read how to connect to a host.
//! * `addresses` reads a node's addresses, and [`tuning`] reads its other settings.
//! * `people` reads the public keys that may log in.
//! * `sidecars` reads which hosts get a sidecar.
//!
//! In addition, `limit` selects hosts by a pattern, [`problem`] defines the errors, and [`init`]
//! generates a new inventory.

mod access;
mod addresses;
mod ansible;
pub(crate) mod etcd_port;
pub mod files;
pub mod groups;
mod hosts;
pub mod init;
mod limit;
mod listing;
pub(crate) mod logins;
mod membership;
mod names;
pub mod people;
mod pods;
pub mod problem;
mod python_json;
pub(crate) mod sidecars;
mod spelling;
pub mod tuning;
mod values;
pub use paxos_ssh_interface::files::yaml;

use super::host::NodePaths;
use crate::host::Layout;
pub use crate::host::connection::Connection;
use crate::host::system::settings_path;
use access::Access;
use addresses::host_port;
use groups::{Host, Origin, Sources, Tree};
use logins::Logins;
use paxos_ssh_core::paxos::ballot::{NodeId, ProposerId};
use paxos_ssh_core::paxos::members::change::{RoleSet, is_node_name};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_interface::files::environment;
use people::PEOPLE;
pub use people::PlainKey;
use problem::{Fault, InventoryError, Problem};
use sidecars::{SIDECARS, SidecarHost, SidecarSpec};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use tuning::{SETTINGS, Tuning};
use values::FileLine;

/// The default port of a node's SSH server.
pub const PORT_DEFAULT: u16 = 7022;

/// The inventory variables for nodes. A `paxos_*` variable that is neither in this list nor a
/// sidecar variable is an error.
const VARIABLES: [&str; 20] = [
    "paxos_cluster",
    "paxos_id",
    "paxos_proposer_id",
    "paxos_address",
    "paxos_port",
    "paxos_listen",
    tuning::DIALS_OUT.1,
    "paxos_data_dir",
    "paxos_binary",
    "paxos_zone",
    "paxos_connections_max",
    "paxos_quorum_phase1",
    "paxos_quorum_phase2",
    "paxos_http",
    PEOPLE,
    logins::ACCOUNTS,
    logins::USER_CAS,
    SETTINGS,
    tuning::QUOTAS,
    tuning::LIMITS,
];

const PROPOSERS: &str = "paxos_proposers";
const ACCEPTORS: &str = "paxos_acceptors";
const LEARNERS: &str = "paxos_learners";
const CLIENTS: &str = "paxos_clients";
const GROUPS: [&str; 4] = [PROPOSERS, ACCEPTORS, LEARNERS, CLIENTS];

/// The desired configuration of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSpec {
    /// The node's name, as used in the inventory, in certificates and in messages.
    pub name: String,
    /// The node's ID, which never changes.
    pub id: NodeId,
    /// The node's proposer ID, if it is a proposer.
    pub proposer: Option<ProposerId>,
    /// Whether the node is an acceptor, and therefore votes.
    pub acceptor: bool,
    /// Whether the node is a learner, and therefore stores the key-value data.
    pub learner: bool,
    /// The host name or IP address at which others reach the node.
    pub host: String,
    /// The port of the node's SSH server.
    pub port: u16,
    /// The addresses that the node's SSH server binds.
    pub listen: Vec<String>,
    /// The node's data directory. The path is absolute, except that it may start with `~/` on a
    /// remote host.
    pub data_dir: PathBuf,
    /// How the controller connects to the node's host.
    pub connection: Connection,
    /// The layout of the node's files on its host.
    pub layout: Layout,
    /// The executable to install instead of the controller's own.
    pub binary: Option<PathBuf>,
    /// The maximum number of concurrent SSH connections, if the inventory sets it.
    pub connections_max: Option<u64>,
    /// Additional node settings, mainly from `paxos_settings`.
    pub tuning: Tuning,
    /// The address for health checks and metrics over HTTP (`IP:PORT` or `off`), if the inventory
    /// sets it.
    pub http: Option<String>,
    /// The node's failure zone. Voters are spread across zones.
    pub zone: Option<String>,
    /// The inventory groups of the node's host.
    pub groups: BTreeSet<String>,
}

impl NodeSpec {
    /// Returns `host:port`, with brackets around an IPv6 address.
    pub fn address(&self) -> String {
        host_port(&self.host, self.port)
    }

    /// Returns the names of the node's roles, as shown in its status. The list is empty for a node
    /// that is only in the group `paxos_clients`.
    pub fn roles(&self) -> Vec<String> {
        role_names(self.role_set())
    }

    /// Returns whether `paxos_dials_out` is set, which means that some peers cannot open
    /// connections to the node.
    pub(crate) fn dials_out(&self) -> bool {
        self.tuning.contains_key(tuning::DIALS_OUT.0)
    }

    /// Returns whether the node's log must survive a reboot. A node on this machine or at a
    /// loopback address is exempt, because it serves for trials and tests. So is a pod, whose
    /// volume the manifests choose.
    pub(crate) fn needs_disk(&self) -> bool {
        let is_loopback = self.host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
        self.connection.login().is_some() && !is_loopback && self.host != "localhost"
    }

    pub(crate) fn role_set(&self) -> RoleSet {
        let NodeSpec { acceptor, learner, .. } = *self;
        RoleSet { proposer: self.proposer.is_some(), acceptor, learner }
    }
}

/// Returns the names of the roles, in the order used in a node's status.
pub(crate) fn role_names(RoleSet { proposer, acceptor, learner }: RoleSet) -> Vec<String> {
    let roles = [("proposer", proposer), ("acceptor", acceptor), ("learner", learner)];
    roles.into_iter().filter(|(_, has)| *has).map(|(name, _)| name.to_owned()).collect()
}

/// The complete, validated contents of an inventory. Each command reads the inventory once.
#[derive(Debug, Clone)]
pub struct Desired {
    /// The machines and their roles.
    pub topology: Topology,
    pub(crate) sidecars: Vec<SidecarSpec>,
    pub logins: Logins,
    /// The users and applications that log in with a listed public key instead of a certificate.
    pub people: Vec<PlainKey>,
}

/// The part of an inventory that every command needs: the machines and their roles, but no access
/// permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// The path of the inventory file, for use in messages.
    pub file: PathBuf,
    pub(crate) origin: Origin,
    /// The cluster's name.
    pub cluster: String,
    /// The nodes, in the order of the inventory. The list is never empty.
    pub nodes: Vec<NodeSpec>,
    pub sidecars: Vec<SidecarHost>,
    /// The quorum system of the acceptors.
    pub quorums: QuorumSystem,
    /// The quorum sizes for phases 1 and 2, if the inventory sets them explicitly.
    pub sizes: [Option<u64>; 2],
    /// Warnings for the operator, with file names and line numbers.
    pub warnings: Vec<String>,
}

impl Topology {
    /// Returns whether the inventory assigns roles through groups such as `paxos_acceptors`.
    pub fn has_role_groups(&self) -> bool {
        let is_role_group = |group: &String| GROUPS.contains(&group.as_str());
        self.nodes.iter().any(|node| node.groups.iter().any(is_role_group))
    }

    /// Returns the node with this name.
    pub fn node(&self, name: &str) -> Option<&NodeSpec> {
        self.nodes.iter().find(|node| node.name == name)
    }
}

impl Desired {
    /// Returns the values of `paxos_binary` of all nodes and sidecars.
    pub fn binaries(&self) -> Vec<PathBuf> {
        let of_nodes = self.topology.nodes.iter().map(|node| &node.binary);
        let of_sidecars = self.sidecars.iter().map(|sidecar| &sidecar.host.binary);
        of_nodes.chain(of_sidecars).flatten().cloned().collect()
    }

    /// Parses and validates an inventory. `state_home` is the base path for the default data
    /// directories of local nodes.
    pub fn from_sources(sources: &Sources, state_home: &Path) -> Result<Desired, InventoryError> {
        let (tree, problems) = groups::read(sources);
        let broken = !problems.is_empty();
        let file = sources.file.clone();
        let state_home = state_home.to_owned();
        let origin = sources.origin;
        let mut checker = Checker { file, origin, problems, warnings: Vec::new(), state_home };
        checker.check_spelling(&tree);
        // Skip further checks after a parse error, because they would report the unparsed variables
        // as missing.
        let desired = if broken { None } else { checker.cluster(&tree) };
        let mut problems = checker.problems;
        problems.sort_by(|a, b| (&a.file, a.line).cmp(&(&b.file, b.line)));
        deduplicate(&mut problems);
        match desired {
            Some(desired) if problems.is_empty() => Ok(desired),
            _ => Err(InventoryError { problems }),
        }
    }
}

/// Removes duplicate messages. An error in a group variable is otherwise reported once for each
/// host in the group.
fn deduplicate(messages: &mut Vec<impl ToString>) {
    let mut seen = BTreeSet::new();
    messages.retain(|message| seen.insert(message.to_string()));
}

/// Returns the user's directory for persistent state: `$XDG_STATE_HOME`, or `~/.local/state` by
/// default.
pub fn state_directory() -> PathBuf {
    let absolute = |name: &str| environment::path(name).filter(|path| path.is_absolute());
    let home = || absolute("HOME").unwrap_or_else(|| PathBuf::from("/var/lib"));
    absolute("XDG_STATE_HOME").unwrap_or_else(|| home().join(".local/state"))
}

/// A node, and where its IDs, address and directory are defined. Used to report duplicates.
struct LocatedNode {
    node: NodeSpec,
    id_at: FileLine,
    proposer_at: FileLine,
    address_at: FileLine,
    directory_at: FileLine,
}

/// Reads the variables of an inventory, and collects all problems instead of stopping at the first.
/// A method returns `None` for a value that is unset or invalid. Parameters named `ours` hold the
/// hosts that are nodes, and those named `wanted` describe the valid values for an error message.
pub(super) struct Checker {
    file: PathBuf,
    origin: Origin,
    problems: Vec<Problem>,
    warnings: Vec<String>,
    pub(super) state_home: PathBuf,
}

impl Checker {
    pub(super) fn problem(&mut self, (file, line): FileLine, fault: Fault) {
        self.problems.push(Problem { file, line, fault: self.showable(fault) });
    }

    /// Keeps a value that may come from an encrypted file out of a message.
    pub(super) fn showable(&self, fault: Fault) -> Fault {
        if self.origin.has_vault { fault.concealed() } else { fault }
    }

    /// Records a warning. If several hosts produce the same warning, it is shown only once.
    pub(super) fn warn(&mut self, (file, line): FileLine, warning: impl std::fmt::Display) {
        let line = if line == 0 { String::new() } else { format!(":{line}") };
        self.warnings.push(format!("{}{line}: {warning}", file.display()));
    }

    fn cluster(&mut self, tree: &Tree) -> Option<Desired> {
        let ours: Vec<&Host> = tree.hosts.iter().filter(|host| is_node(host)).collect();
        let cluster = self.cluster_name(tree, &ours)?;
        // If the inventory has no role groups, every node has all three roles.
        let by_groups = tree.groups.keys().any(|group| GROUPS.contains(&group.as_str()));
        let mut located = Vec::new();
        for host in &ours {
            located.extend(self.node(host, &cluster, by_groups));
        }
        self.check_unique(&located);
        self.warn_about_plain_groups(tree, &ours);
        let sizes = self.quorum_sizes(&ours);
        if located.len() < ours.len() {
            return None;
        }

        let mut nodes: Vec<NodeSpec> = located.into_iter().map(|located| located.node).collect();
        tuning::add_zones(&mut nodes);
        self.leader_zones(&ours, &nodes);
        let explicit_sizes = sizes.clone().map(|size| size.map(|(size, _)| size));
        let quorums = self.quorums(&nodes, sizes)?;
        let file = self.file.clone();
        let people = self.people(&ours);
        let logins = self.logins(&ours, &nodes);
        let specs = self.sidecars(tree, &cluster);
        let sidecars = specs.iter().map(|spec| spec.host.clone()).collect();
        let mut warnings = std::mem::take(&mut self.warnings);
        deduplicate(&mut warnings);
        let origin = self.origin;
        let topology = Topology {
            file,
            origin,
            cluster,
            nodes,
            sidecars,
            quorums,
            sizes: explicit_sizes,
            warnings,
        };
        Some(Desired { topology, sidecars: specs, logins, people })
    }

    /// Returns `paxos_cluster`, and checks that it is the same on all nodes.
    fn cluster_name(&mut self, tree: &Tree, ours: &[&Host]) -> Option<String> {
        let mut first: Option<(String, &str)> = None;
        for host in ours {
            if !host.variables.contains_key("paxos_cluster") {
                self.missing(host, "paxos_cluster", "set it under all: vars:");
                continue;
            }
            let Some((name, at)) = self.text(host, "paxos_cluster") else { continue };
            match &first {
                None => {
                    if !is_node_name(&name) {
                        self.problem(at, Fault::Name(name.clone(), "cluster"));
                    }
                    first = Some((name, &host.name));
                }
                Some((other, _)) if *other == name => {}
                Some((other, other_host)) => {
                    let fault = Fault::SeveralClusters {
                        host: host.name.clone(),
                        cluster: name,
                        other_host: (*other_host).to_owned(),
                        other: other.clone(),
                    };
                    self.problem(at, fault);
                }
            }
        }
        if ours.is_empty() {
            // A common cause is a missing `all:`, which makes these keys look like group names.
            let misplaced = ["hosts", "vars", "children"].into_iter().find_map(|section| {
                let line = tree.groups.get(section).filter(|line| **line > 0)?;
                Some((*line, Fault::NotInGroup(section)))
            });
            let (line, fault) = misplaced.unwrap_or((0, Fault::NoNodes));
            self.problem((self.file.clone(), line), fault);
        }
        first.map(|(name, _)| name)
    }

    fn node(&mut self, host: &Host, cluster: &str, by_groups: bool) -> Option<LocatedNode> {
        let here = (self.file.clone(), host.line);
        if !is_node_name(&host.name) {
            self.problem(here.clone(), Fault::Name(host.name.clone(), "node"));
        }
        let in_group = |group: &str| !by_groups || host.groups.contains(group);
        let id = self.id(host);
        let Access { connection, layout, data_dir, directory_at, address } =
            self.access(host, cluster);
        let (proposer, proposer_at) =
            self.proposer(host, in_group(PROPOSERS), id.as_ref().map(|(id, _)| *id));
        let (address, address_at) = self.address(host, &connection, address);
        let port = self.number(host, "paxos_port", 1..=65_535, "a port, 1 to 65535");
        let (port, port_at) = match port {
            Some((port, at)) => (port as u16, Some(at)),
            None => (PORT_DEFAULT, None),
        };
        let listen = self.listen(host, &connection, &address, port);
        let binary = self.path(host, "paxos_binary", true).map(|(path, _)| path);
        let zone = self.text(host, "paxos_zone").map(|(zone, _)| zone);
        let (tuning, connections_max) = self.tuning(host);
        let http = self.http(host);

        let (id, id_at) = id?;
        let node = NodeSpec {
            name: host.name.clone(),
            id: NodeId(id),
            proposer,
            acceptor: in_group(ACCEPTORS),
            learner: in_group(LEARNERS),
            host: address,
            port,
            listen,
            data_dir,
            connection,
            layout,
            binary,
            connections_max,
            tuning,
            http,
            zone,
            groups: host.groups.clone(),
        };
        let address_at = port_at.or(address_at).unwrap_or_else(|| here.clone());
        let proposer_at = proposer_at.unwrap_or_else(|| id_at.clone());
        let directory_at = directory_at.unwrap_or(here);
        Some(LocatedNode { node, id_at, proposer_at, address_at, directory_at })
    }

    fn id(&mut self, host: &Host) -> Option<(u64, FileLine)> {
        if !host.variables.contains_key("paxos_id") {
            let hint = "give each host a unique number that never changes and is never reused";
            self.missing(host, "paxos_id", hint);
            return None;
        }
        self.number(host, "paxos_id", 1..=u64::MAX, "a whole number, 1 or higher")
    }

    fn missing(&mut self, host: &Host, variable: &'static str, hint: &'static str) {
        let hint = if host.is_group {
            "Ansible assigns the host's variables to the group with the same name; rename the \
             host or the group"
        } else {
            hint
        };
        let fault = Fault::Missing { host: host.name.clone(), variable, hint };
        self.problem((self.file.clone(), host.line), fault);
    }

    /// Returns the host's proposer ID, which defaults to its node ID, and the location of
    /// `paxos_proposer_id` if that is set. The variable is validated even if the host is not a
    /// proposer.
    fn proposer(
        &mut self,
        host: &Host,
        proposes: bool,
        id: Option<u64>,
    ) -> (Option<ProposerId>, Option<FileLine>) {
        let configured =
            self.number(host, "paxos_proposer_id", 0..=u64::MAX, "a whole number, 0 to 99");
        let at = configured.as_ref().map(|(_, at)| at.clone());
        let Some(number) = configured.map(|(number, _)| number).or(id) else { return (None, at) };
        match ProposerId::new(number) {
            _ if !proposes && at.is_none() => (None, None),
            Ok(id) => (proposes.then_some(id), at),
            Err(_) => {
                let fault = Fault::ProposerId { host: host.name.clone(), id: number };
                let id_at = || host.variables.get("paxos_id").map(|s| (s.file.clone(), s.line));
                let line = at.clone().or_else(id_at);
                self.problem(line.unwrap_or((self.file.clone(), host.line)), fault);
                (None, at)
            }
        }
    }

    fn check_unique(&mut self, located: &[LocatedNode]) {
        let mut ids = BTreeMap::new();
        let mut proposers = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        let mut directories = BTreeMap::new();
        for LocatedNode { node, id_at, proposer_at, address_at, directory_at } in located {
            let second = node.name.clone();
            if let Some(first) = ids.insert(node.id, second.clone()) {
                let fault = Fault::IdTwice { id: node.id.0, first, second: second.clone() };
                self.problem(id_at.clone(), fault);
            } else if let Some(id) = node.proposer
                && let Some(first) = proposers.insert(id, second.clone())
            {
                let id = id.value();
                let fault = Fault::ProposerIdTwice { id, first, second: second.clone() };
                self.problem(proposer_at.clone(), fault);
            }
            let address = node.address();
            if let Some(first) = addresses.insert(address.clone(), second.clone()) {
                let fault = Fault::AddressTwice { address, first, second: second.clone() };
                self.problem(address_at.clone(), fault);
            }
            // For a system-wide installation, the settings file must be unique on its host. Two
            // nodes of one cluster would share that file, even with different data directories.
            let directory = match &node.layout {
                Layout::Own | Layout::Image => node.data_dir.clone(),
                Layout::System { cluster } => settings_path(cluster),
            };
            let on_one_host = (node.connection.clone(), directory.clone());
            if let Some(first) = directories.insert(on_one_host, second.clone()) {
                let directory = directory.display().to_string();
                let fault = Fault::DirectoryTwice { directory, first, second };
                self.problem(directory_at.clone(), fault);
            }
        }
    }

    /// Reads the quorum sizes for phases 1 and 2, which must be the same on all hosts. Returns each
    /// size with the location of its last definition.
    fn quorum_sizes(&mut self, ours: &[&Host]) -> [Option<(u64, FileLine)>; 2] {
        let mut sizes = [None, None];
        let names = ["paxos_quorum_phase1", "paxos_quorum_phase2"];
        for (name, size) in names.into_iter().zip(&mut sizes) {
            let mut first: Option<(Option<u64>, String)> = None;
            for host in ours {
                let given = self.number(host, name, 1..=65_535, "a number of acceptors");
                let value = given.as_ref().map(|(value, _)| *value);
                match &first {
                    Some((other, other_host)) if *other != value => {
                        let fault = Fault::Differs {
                            host: host.name.clone(),
                            variable: name,
                            other_host: other_host.clone(),
                        };
                        let at = given.clone().map(|(_, at)| at);
                        self.problem(at.unwrap_or((self.file.clone(), host.line)), fault);
                    }
                    Some(_) => {}
                    None => first = Some((value, host.name.clone())),
                }
                *size = given.or(size.take());
            }
        }
        sizes
    }

    fn quorums(
        &mut self,
        nodes: &[NodeSpec],
        [phase1, phase2]: [Option<(u64, FileLine)>; 2],
    ) -> Option<QuorumSystem> {
        let whole_file = (self.file.clone(), 0);
        let has = |role: fn(&NodeSpec) -> bool| nodes.iter().any(role);
        let roles = [
            ("an acceptor", ACCEPTORS, has(|node| node.acceptor)),
            ("a proposer", PROPOSERS, has(|node| node.proposer.is_some())),
            ("a learner", LEARNERS, has(|node| node.learner)),
        ];
        for (role, group, _) in roles.into_iter().filter(|(_, _, present)| !present) {
            // Report a missing role only if there is no other error, which could be the real cause.
            // For example, a node with an invalid proposer ID does not count as a proposer.
            if self.problems.is_empty() {
                self.problem(whole_file.clone(), Fault::NoRole { role, group });
            }
        }

        let count = nodes.iter().filter(|node| node.acceptor).count();
        let count = u16::try_from(count).unwrap_or(u16::MAX);
        let majority = QuorumSystem::majority(count).ok()?;
        let at = phase2.as_ref().or(phase1.as_ref()).map(|(_, at)| at.clone());
        let size = |given: Option<(u64, FileLine)>, default: usize| {
            given.map_or(default as u16, |(size, _)| u16::try_from(size).unwrap_or(u16::MAX))
        };
        let first = size(phase1, majority.phase1());
        let second = size(phase2, majority.phase2());
        match QuorumSystem::flexible(count, first, second) {
            Ok(system) => Some(system),
            Err(error) => {
                self.problem(at.unwrap_or(whole_file), Fault::Quorum(error));
                None
            }
        }
    }
}

/// Returns whether a host is a node: it is in a role group, or has any of the `VARIABLES`.
///
/// For a host with a sidecar, only the variable `paxos_id` counts. Such a host inherits variables
/// like `paxos_cluster` from the group `all` even if it runs no node.
fn is_node(host: &Host) -> bool {
    let node_variables =
        if host.groups.contains(SIDECARS) { &["paxos_id"][..] } else { &VARIABLES };
    host.variables.keys().any(|name| node_variables.contains(&name.as_str()))
        || host.groups.iter().any(|group| GROUPS.contains(&group.as_str()))
}

impl NodePaths {
    /// Returns the file locations for a node of the inventory.
    pub fn of(node: &NodeSpec) -> NodePaths {
        NodePaths {
            node: node.name.clone(),
            directory: node.data_dir.clone(),
            listen: node.listen.clone(),
            layout: node.layout.clone(),
            supervised: node.connection != Connection::Local,
            connection: node.connection.clone(),
        }
    }
}

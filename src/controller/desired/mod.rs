//! Reads an inventory into a checked cluster: its nodes, their roles, addresses and quorums.
//!
//! A pure function of the files' text. All mistakes are reported at once, with line numbers. An
//! inventory is only the desired cluster: once a cluster is formed, its log says which nodes vote.
//!
//! * Reading, as Ansible does: [`files`] finds the files, [`yaml`] parses them, and [`groups`]
//!   builds hosts with their variables, with `hosts`, `membership` and `names`.
//! * Interpreting: `values` and [`scalars`] convert values; `access` and `pods` say how a host is
//!   reached, `addresses` where its node listens, `people` which plain keys may log in, and
//!   [`tuning`] which settings nodes get, `sidecars` which hosts get a sidecar. `limit` selects
//!   hosts by a pattern.
//! * Writing: [`problem`] describes mistakes, and [`init`] writes a first inventory.

mod access;
mod addresses;
pub(crate) mod etcd_port;
pub mod files;
pub mod groups;
mod hosts;
pub mod init;
mod limit;
pub(crate) mod logins;
mod membership;
mod names;
mod people;
mod pods;
pub mod problem;
pub mod scalars;
pub(crate) mod sidecars;
pub mod tuning;
mod values;
pub use crate::files::yaml;

use super::host::NodePaths;
use crate::controller::host::Layout;
pub use crate::controller::host::connection::Connection;
use crate::controller::host::system::settings_path;
use crate::paxos::ballot::{NodeId, ProposerId};
use crate::paxos::members::change::{RoleSet, is_node_name};
use crate::paxos::quorum::QuorumSystem;
use access::Access;
use addresses::host_port;
use groups::{Host, Sources, Tree};
use logins::Logins;
use names::{OURS, misspelt, nearest};
use people::PEOPLE;
pub use people::PlainKey;
use problem::{Fault, InventoryError, Problem};
use sidecars::{SIDECARS, SidecarHost, SidecarSpec};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use tuning::{SETTINGS, Tuning};
use values::At;

/// The port of a node's SSH server where the inventory says nothing.
pub const PORT_DEFAULT: u16 = 7022;

/// The variables of a node. Any other name that begins with `paxos_` is a mistake.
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

/// One node as the inventory wants it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSpec {
    /// Its name in the inventory, in its certificates and for operators.
    pub name: String,
    /// Its id, which never changes.
    pub id: NodeId,
    /// Under which id it proposes, if it does.
    pub proposer: Option<ProposerId>,
    /// Whether it votes.
    pub acceptor: bool,
    /// Whether it keeps a store.
    pub learner: bool,
    /// Name or address at which others reach it.
    pub host: String,
    /// The port of its SSH server.
    pub port: u16,
    /// The addresses that its SSH server binds.
    pub listen: Vec<String>,
    /// Everything it keeps; absolute.
    pub data_dir: PathBuf,
    /// How its host is reached.
    pub connection: Connection,
    /// How its host is laid out.
    pub layout: Layout,
    /// The executable to install instead of the controller's own.
    pub binary: Option<PathBuf>,
    /// SSH connections at a time, where the inventory limits them.
    pub connections_max: Option<u64>,
    /// Further settings.
    pub tuning: Tuning,
    /// Where it serves health and metrics over HTTP, where the inventory says so: `IP:PORT` or
    /// `off`.
    pub http: Option<String>,
    /// Where it stands: voters are spread over zones.
    pub zone: Option<String>,
    /// The groups that its host is in.
    pub groups: BTreeSet<String>,
}

impl NodeSpec {
    /// `host:port`, with brackets around an IPv6 address.
    pub fn address(&self) -> String {
        host_port(&self.host, self.port)
    }

    /// Names of its roles as in the status; none for a client.
    pub fn roles(&self) -> Vec<String> {
        role_names(self.role_set())
    }

    /// Whether some peers cannot dial it.
    pub(crate) fn dials_out(&self) -> bool {
        self.tuning.contains_key(tuning::DIALS_OUT.0)
    }

    pub(crate) fn role_set(&self) -> RoleSet {
        let NodeSpec { acceptor, learner, .. } = *self;
        RoleSet { proposer: self.proposer.is_some(), acceptor, learner }
    }
}

/// In the order of a node's status.
pub(crate) fn role_names(RoleSet { proposer, acceptor, learner }: RoleSet) -> Vec<String> {
    let roles = [("proposer", proposer), ("acceptor", acceptor), ("learner", learner)];
    roles.into_iter().filter(|(_, has)| *has).map(|(name, _)| name.to_owned()).collect()
}

/// All that an inventory says. It is read once for each command.
#[derive(Debug, Clone)]
pub struct Desired {
    /// The machines and their roles.
    pub topology: Topology,
    pub(crate) sidecars: Vec<SidecarSpec>,
    pub(crate) logins: Logins,
    /// People and applications with plain keys.
    pub people: Vec<PlainKey>,
}

/// The part of it that every command gets: the machines and their roles, without any rights.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// The inventory's file, for messages.
    pub file: PathBuf,
    /// The cluster's name.
    pub cluster: String,
    /// In the order of the file; at least one.
    pub nodes: Vec<NodeSpec>,
    pub(crate) sidecars: Vec<SidecarHost>,
    /// The quorums among its acceptors.
    pub quorums: QuorumSystem,
    /// The sizes for phase 1 and 2, as far as they are written there.
    pub sizes: [Option<u64>; 2],
    /// Warnings for the operator, with files and lines.
    pub notes: Vec<String>,
}

impl Topology {
    #[cfg(test)]
    pub(crate) fn of(text: &str) -> Result<Topology, String> {
        let sources = Sources { file: "i.yaml".into(), text: text.into(), ..Sources::default() };
        let desired = Desired::from_sources(&sources, Path::new("/state"));
        desired.map(|desired| desired.topology).map_err(|error| error.to_string())
    }

    /// Whether its groups say which nodes have which roles.
    pub fn has_role_groups(&self) -> bool {
        let is_one = |group: &String| GROUPS.contains(&group.as_str());
        self.nodes.iter().any(|node| node.groups.iter().any(is_one))
    }

    /// The node with this name.
    pub fn node(&self, name: &str) -> Option<&NodeSpec> {
        self.nodes.iter().find(|node| node.name == name)
    }
}

impl Desired {
    /// Checks the texts of an inventory. `state_home` holds the directories of local nodes.
    pub fn from_sources(sources: &Sources, state_home: &Path) -> Result<Desired, InventoryError> {
        let (tree, problems) = groups::read(sources);
        let broken = !problems.is_empty();
        let (file, state_home) = (sources.file.clone(), state_home.to_owned());
        let mut checker = Checker { file, problems, notes: Vec::new(), state_home };
        checker.spelling(&tree);
        // With half of the file unread, whatever else is missing may be in the other half.
        let desired = if broken { None } else { checker.cluster(&tree) };
        let mut problems = checker.problems;
        problems.sort_by(|a, b| (&a.file, a.line).cmp(&(&b.file, b.line)));
        keep_first(&mut problems);
        desired.filter(|_| problems.is_empty()).ok_or(InventoryError { problems })
    }
}

/// Drops repetitions: the hosts of a group share its variables, and so their mistakes.
fn keep_first(messages: &mut Vec<impl ToString>) {
    let mut seen = BTreeSet::new();
    messages.retain(|message| seen.insert(message.to_string()));
}

/// Where programs keep what must survive: `$XDG_STATE_HOME`, else `~/.local/state`.
pub fn state_directory() -> PathBuf {
    let absolute = |name: &str| {
        let path = std::env::var_os(name).map(PathBuf::from);
        path.filter(|path| path.is_absolute())
    };
    let home = || absolute("HOME").unwrap_or_else(|| PathBuf::from("/var/lib"));
    absolute("XDG_STATE_HOME").unwrap_or_else(|| home().join(".local/state"))
}

/// A node with the lines that gave it its numbers.
struct Placed {
    node: NodeSpec,
    id_at: At,
    proposer_at: At,
    address_at: At,
    directory_at: At,
}

pub(super) struct Checker {
    file: PathBuf,
    problems: Vec<Problem>,
    notes: Vec<String>,
    pub(super) state_home: PathBuf,
}

impl Checker {
    pub(super) fn problem(&mut self, (file, line): At, fault: Fault) {
        self.problems.push(Problem { file, line, fault });
    }

    /// Records a warning. It is shown once, however many hosts share it.
    pub(super) fn note(&mut self, (file, line): At, warning: impl std::fmt::Display) {
        self.notes.push(format!("{}:{line}: {warning}", file.display()));
    }

    /// Names that are nearly those of variables or groups that count here.
    fn spelling(&mut self, tree: &Tree) {
        let ansibles: Vec<&str> = access::used().collect();
        // Names that only look like those of sidecars are the user's own, as in earlier releases.
        let variables = [&VARIABLES[..], &sidecars::VARIABLES, &etcd_port::VARIABLES].concat();
        let groups = [&GROUPS[..], &[SIDECARS]].concat();
        for (name, file, line) in &tree.given {
            let meant = misspelt(name, &VARIABLES).or_else(|| misspelt(name, &ansibles));
            let is_unknown = name.starts_with(OURS) && !variables.contains(&name.as_str());
            if meant.is_some() || is_unknown {
                let nearest = meant.map(str::to_owned).or_else(|| nearest(name, &variables));
                let fault = Fault::UnknownVariable { name: name.clone(), nearest };
                self.problem((file.clone(), *line), fault);
            }
        }
        for (name, line) in &tree.groups {
            let meant = misspelt(name, &GROUPS);
            let is_unknown = name.starts_with(OURS) && !groups.contains(&name.as_str());
            if meant.is_some() || is_unknown {
                let nearest = meant.map(str::to_owned).or_else(|| nearest(name, &groups));
                let fault = Fault::UnknownGroup { name: name.clone(), nearest };
                self.problem((self.file.clone(), *line), fault);
            }
        }
    }

    fn cluster(&mut self, tree: &Tree) -> Option<Desired> {
        let ours: Vec<&Host> = tree.hosts.iter().filter(|host| is_ours(host)).collect();
        let cluster = self.cluster_name(tree, &ours)?;
        let by_groups = tree.groups.keys().any(|group| GROUPS.contains(&group.as_str()));
        let mut placed = Vec::new();
        for host in &ours {
            placed.extend(self.node(host, &cluster, by_groups));
        }
        self.unique(&placed);
        let sizes = self.quorum_sizes(&ours);
        if placed.len() < ours.len() {
            return None;
        }
        let mut nodes: Vec<NodeSpec> = placed.into_iter().map(|placed| placed.node).collect();
        tuning::add_zones(&mut nodes);
        self.leader_zones(&ours, &nodes);
        let written = sizes.clone().map(|size| size.map(|(size, _)| size));
        let quorums = self.quorums(&nodes, sizes)?;
        let (file, people) = (self.file.clone(), self.people(&ours));
        let logins = self.logins(&ours, &nodes);
        let specs = self.sidecars(tree, &cluster);
        let sidecars = specs.iter().map(|spec| spec.host.clone()).collect();
        let mut notes = std::mem::take(&mut self.notes);
        keep_first(&mut notes);
        let topology = Topology { file, cluster, nodes, sidecars, quorums, sizes: written, notes };
        Some(Desired { topology, sidecars: specs, logins, people })
    }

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
            let misplaced = ["hosts", "vars", "children"].into_iter().find_map(|section| {
                let line = tree.groups.get(section).filter(|line| **line > 0)?;
                Some((*line, Fault::NotInGroup(section)))
            });
            let (line, fault) = misplaced.unwrap_or((0, Fault::NoNodes));
            self.problem((self.file.clone(), line), fault);
        }
        first.map(|(name, _)| name)
    }

    fn node(&mut self, host: &Host, cluster: &str, by_groups: bool) -> Option<Placed> {
        let here = (self.file.clone(), host.line);
        if !is_node_name(&host.name) {
            self.problem(here.clone(), Fault::Name(host.name.clone(), "node"));
        }
        let in_group = |group: &str| !by_groups || host.groups.contains(group);
        let id = self.id(host);
        let Access { connection, layout, data_dir, directory_at, address } =
            self.access(host, cluster);
        let proposer = self.proposer(host, in_group(PROPOSERS), id.as_ref().map(|(id, _)| *id));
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
        let (proposer, proposer_at) = proposer;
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
        Some(Placed { node, id_at, proposer_at, address_at, directory_at })
    }

    fn id(&mut self, host: &Host) -> Option<(u64, At)> {
        if !host.variables.contains_key("paxos_id") {
            let hint = "give each host a number of its own that never changes and is never reused";
            self.missing(host, "paxos_id", hint);
            return None;
        }
        self.number(host, "paxos_id", 1..=u64::MAX, "a whole number from 1 on")
    }

    /// Reports a missing variable. It may be in an encrypted file, which was skipped.
    fn missing(&mut self, host: &Host, variable: &'static str, hint: &'static str) {
        let hint = if host.is_group {
            "Ansible gives its variables to the group with the same name; rename one"
        } else {
            hint
        };
        let fault = Fault::Missing { host: host.name.clone(), variable, hint };
        self.problem((self.file.clone(), host.line), fault);
        for file in &host.encrypted {
            self.problem((file.clone(), 0), Fault::PassedOver { variable });
        }
    }

    fn proposer(
        &mut self,
        host: &Host,
        proposes: bool,
        id: Option<u64>,
    ) -> (Option<ProposerId>, Option<At>) {
        let own = self.number(host, "paxos_proposer_id", 0..=u64::MAX, "a whole number, 0 to 99");
        let at = own.as_ref().map(|(_, at)| at.clone());
        let Some(wanted) = own.map(|(wanted, _)| wanted).or(id) else { return (None, at) };
        match ProposerId::new(wanted) {
            _ if !proposes && at.is_none() => (None, None),
            Ok(id) => (proposes.then_some(id), at),
            Err(_) => {
                let fault = Fault::ProposerId { host: host.name.clone(), id: wanted };
                let id_at = || host.variables.get("paxos_id").map(|s| (s.file.clone(), s.line));
                let line = at.clone().or_else(id_at);
                self.problem(line.unwrap_or((self.file.clone(), host.line)), fault);
                (None, at)
            }
        }
    }

    fn unique(&mut self, placed: &[Placed]) {
        let mut ids = BTreeMap::new();
        let mut proposers = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        let mut directories = BTreeMap::new();
        for Placed { node, id_at, proposer_at, address_at, directory_at } in placed {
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
            // The system layout exists only once on a host.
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

    /// Sizes that the inventory gives, with the line of the last.
    fn quorum_sizes(&mut self, ours: &[&Host]) -> [Option<(u64, At)>; 2] {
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
        [phase1, phase2]: [Option<(u64, At)>; 2],
    ) -> Option<QuorumSystem> {
        let start = (self.file.clone(), 0);
        let has = |role: fn(&NodeSpec) -> bool| nodes.iter().any(role);
        let roles = [
            ("an acceptor", ACCEPTORS, has(|node| node.acceptor)),
            ("a proposer", PROPOSERS, has(|node| node.proposer.is_some())),
            ("a learner", LEARNERS, has(|node| node.learner)),
        ];
        for (role, group, _) in roles.into_iter().filter(|(_, _, present)| !present) {
            // A proposer whose id is out of range was complained about already.
            if self.problems.is_empty() {
                self.problem(start.clone(), Fault::NoRole { role, group });
            }
        }
        let count = nodes.iter().filter(|node| node.acceptor).count();
        let count = u16::try_from(count).unwrap_or(u16::MAX);
        let majority = QuorumSystem::majority(count).ok()?;
        let at = phase2.as_ref().or(phase1.as_ref()).map(|(_, at)| at.clone());
        let size = |given: Option<(u64, At)>, default: usize| {
            given.map_or(default as u16, |(size, _)| u16::try_from(size).unwrap_or(u16::MAX))
        };
        let first = size(phase1, majority.phase1());
        let second = size(phase2, majority.phase2());
        match QuorumSystem::flexible(count, first, second) {
            Ok(system) => Some(system),
            Err(error) => {
                self.problem(at.unwrap_or(start), Fault::Quorum(error));
                None
            }
        }
    }
}

/// Whether a host is a node: a variable or a group of nodes applies to it. The host of a sidecar
/// gets such variables from `all`, so of these only its id counts.
fn is_ours(host: &Host) -> bool {
    let counting = if host.groups.contains(SIDECARS) { &["paxos_id"][..] } else { &VARIABLES };
    host.variables.keys().any(|name| counting.contains(&name.as_str()))
        || host.groups.iter().any(|group| GROUPS.contains(&group.as_str()))
}

impl NodePaths {
    /// The paths of a node of an inventory.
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

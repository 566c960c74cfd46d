//! Combines host state and node status reports into the table or JSON output of `paxos-ctl status`.
//!
//! The JSON fields are a stable interface. Fields may be added, but must not change meaning.

use crate::desired::{NodeSpec, Topology};
use crate::facts::observe::client::{NodeResponse, leader};
use crate::facts::observe::faults::has_quorum;
use crate::facts::observe::membership::vote_waits;
use crate::facts::placement::homes::Elsewhere;
use crate::host::HostState;
use crate::plan::Blocker;
use paxos_ssh_interface::command::show::report::{
    HISTORIES_RUNBOOK, JsonId, MEMBERS_UNREACHABLE, StatusReport, status_exit, table,
};
use paxos_ssh_interface::wire::error::Failure;
use serde::Serialize;
use std::collections::BTreeMap;

const NOT_RUNNING: &str = "it is not running";

/// One node in the output of `status`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NodeOverview {
    /// The node's name.
    pub name: String,
    /// The node's host, as given in the inventory.
    pub host: String,
    /// The node's ID.
    pub id: JsonId,
    /// The node's process ID, or null if no process was found.
    pub pid: Option<u32>,
    /// Whether the node's process is running.
    pub running: bool,
    /// Whether the host is reachable. If it is not, `pid` and `running` are not meaningful.
    pub host_reached: bool,
    /// The node's state, such as `leader` or `follower`, or null if it does not respond.
    pub state: Option<String>,
    /// The roles that the node reports, or its roles in the inventory if it does not respond.
    pub roles: Vec<String>,
    /// The node's address, as `host:port`.
    pub address: String,
    /// The node's data directory.
    pub directory: String,
    /// The slot up to which the node knows that all log entries are chosen (committed).
    pub chosen_slot: Option<u64>,
    /// The last slot that the node has applied.
    pub applied_slot: Option<u64>,
    /// Why the node is unresponsive or unhealthy, or null if it is healthy.
    pub error: Option<String>,
    /// Whether `error` only repeats that some nodes are down, which the summary already says.
    #[serde(skip)]
    pub is_error_redundant: bool,
    /// Whether the node is still reading its log at startup, and so does not respond yet.
    pub starting: bool,
    /// Whether the node is waiting for `deploy` to install its credentials.
    pub waiting: bool,
    /// Whether the node is installed under another user or home directory, where this `paxos-ctl`
    /// does not manage it.
    pub elsewhere: bool,
}

/// The output of `status`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Overview {
    /// The cluster's name.
    pub cluster: String,
    /// The leader's name.
    pub leader: Option<String>,
    /// The cluster's health: `healthy`, `degraded` or `no_quorum`.
    pub health: String,
    /// Why the cluster is not healthy. Empty if it is healthy.
    pub why: String,
    /// The suggested next command.
    pub next: String,
    /// Whether the cluster may exist. False if neither the keys directory nor any host has a trace
    /// of it.
    pub exists: bool,
    /// Every node of the inventory.
    pub nodes: Vec<NodeOverview>,
}

/// The raw observations from hosts and nodes. Maps are keyed by node name.
#[derive(Debug, Default)]
pub struct Observed {
    /// The state of each host, or why it is unknown.
    pub found: BTreeMap<String, Result<HostState, String>>,
    /// Each node's status report, or the error from querying it.
    pub responses: BTreeMap<String, NodeResponse>,
    /// The startup progress of nodes that do not respond yet.
    pub starting: BTreeMap<String, String>,
    /// Nodes installed under another user or home directory.
    pub elsewhere: Vec<Elsewhere>,
    /// False if neither this machine nor any host has files for the cluster.
    pub exists: bool,
    /// Problems that would block a deployment.
    pub blockers: Vec<Blocker>,
    /// An error that would prevent a deployment from even being planned.
    pub failure: Option<Failure>,
}

/// The condition of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    /// The node is installed under another user or home directory.
    Elsewhere,
    /// The node is running, but its log was deleted.
    WithoutLog,
    Starting,
    Unresponsive,
    /// The node reports itself as unhealthy.
    Unhealthy,
    Healthy,
}

impl Observed {
    /// Returns whether any node has a quorum, even if its requests fail.
    pub(super) fn has_quorum(&self) -> bool {
        self.responses.values().flatten().any(has_quorum)
    }

    fn on_host(&self, node: &str) -> Option<&HostState> {
        self.found.get(node)?.as_ref().ok()
    }

    fn status(&self, node: &str) -> Option<&StatusReport> {
        self.responses.get(node)?.as_ref().ok()
    }

    /// Returns the blocker that keeps a deployment from starting this node.
    fn blocker(&self, node: &str) -> Option<&Blocker> {
        self.blockers.iter().find(|blocker| blocker.concerns(node))
    }

    /// Returns the node's actual location if it differs from the expected location.
    fn elsewhere(&self, node: &str) -> Option<Elsewhere> {
        let elsewhere = self.elsewhere.iter().find(|elsewhere| elsewhere.concerns(node))?;
        Some(Elsewhere { nodes: vec![node.to_owned()], ..elsewhere.clone() })
    }

    /// Returns whether a node's only problem is that it cannot reach members that do not respond to
    /// `paxos-ctl` either.
    fn explains(&self, status: &StatusReport) -> bool {
        let is_down = |name: &str| self.found.contains_key(name) && self.status(name).is_none();
        let mut missing =
            status.members.iter().filter(|it| ["suspect", "down"].contains(&&*it.state));
        status.why.starts_with(MEMBERS_UNREACHABLE)
            && !status.why.contains(';')
            && self.condition(&status.node) == Condition::Unhealthy
            && missing.all(|member| is_down(&member.name))
    }

    fn condition(&self, node: &str) -> Condition {
        let without_log = |found: &HostState| {
            found.running.is_some() && found.other_user.is_none() && !found.log && !found.genesis
        };
        if self.elsewhere(node).is_some() {
            return Condition::Elsewhere;
        }
        if self.on_host(node).is_some_and(without_log) {
            return Condition::WithoutLog;
        }
        match self.status(node) {
            Some(status) if status.health == "healthy" => Condition::Healthy,
            Some(_) => Condition::Unhealthy,
            None if self.starting.contains_key(node) => Condition::Starting,
            None => Condition::Unresponsive,
        }
    }
}

/// Builds the overview, including the overall health and the suggested next command.
pub(crate) fn overview(topology: &Topology, seen: &Observed) -> Overview {
    let nodes = topology.nodes.iter().map(|spec| node_overview(spec, seen));
    let nodes: Vec<NodeOverview> = nodes.collect();
    let serving = seen.responses.values().flatten().any(|status| status.health != "no_quorum");
    let conditions = nodes.iter().map(|node| seen.condition(&node.name));
    let conditions: Vec<Condition> = conditions.collect();
    let names_in = |wanted: Condition| {
        let named = nodes.iter().zip(&conditions).filter(|(_, condition)| **condition == wanted);
        named.map(|(node, _)| node.name.as_str()).collect::<Vec<_>>()
    };

    let mut why: Vec<String> = seen.elsewhere.iter().map(ToString::to_string).collect();
    for (condition, what) in [
        (Condition::WithoutLog, "running although the log was deleted"),
        (Condition::Starting, "starting"),
        (Condition::Unresponsive, "not responding"),
    ] {
        let names = names_in(condition);
        if !names.is_empty() {
            why.push(format!("{} {what}", is_are(&names)));
        }
    }

    // `serving` is true if any node serves requests. `why` is empty if every node responds, has its
    // log, and is where the controller expects it.
    let (health, why, next) = match (serving, why.is_empty()) {
        _ if !seen.exists => ("no_quorum", never_deployed(topology), how_to_create()),
        (true, true) if names_in(Condition::Unhealthy).is_empty() => {
            ("healthy", String::new(), String::new())
        }
        (true, true) => (
            "degraded",
            format!("{} not healthy", is_are(&names_in(Condition::Unhealthy))),
            link_advice(seen).unwrap_or_else(|| "see the nodes' errors".to_owned()),
        ),
        (true, false) => ("degraded", why.join("; "), advice(&nodes, seen)),
        (false, _) if seen.has_quorum() => {
            why.insert(0, "there is a leader, but requests fail at every node".to_owned());
            ("no_quorum", why.join("; "), "see the nodes' errors".to_owned())
        }
        (false, true) => (
            "no_quorum",
            "no leader: an election is in progress, or nodes cannot reach each other".to_owned(),
            advice(&nodes, seen),
        ),
        (false, false) => (
            "no_quorum",
            format!("no node reaches a quorum; {}", why.join("; ")),
            advice(&nodes, seen),
        ),
    };
    let next = history_advice(seen).unwrap_or(next);

    let leader = if serving || seen.has_quorum() { leader(&seen.responses) } else { None };
    let cluster = topology.cluster.clone();
    let health = health.to_owned();
    let exists = seen.exists;
    Overview { cluster, leader, health, why, next, exists, nodes }
}

fn how_to_create() -> String {
    let keys = "specify its keys directory with --keys-dir";
    ctl_hint!("{} creates it; if it exists, {keys}", "deploy")
}

fn never_deployed(topology: &Topology) -> String {
    format!(
        "cluster {} is unknown: it was never deployed from here, and is not installed on its hosts",
        topology.cluster
    )
}

fn node_overview(spec: &NodeSpec, seen: &Observed) -> NodeOverview {
    let name = &spec.name;
    let on_host = seen.found.get(name);
    let found = seen.on_host(name);
    let elsewhere = seen.elsewhere(name);
    // If the node is installed under another home directory, its files are not where we looked.
    // Take its pid and directory from the process that listens on its port.
    let holder = found.and_then(|found| found.held.iter().find(|holder| holder.node.is_some()));
    let port_holder = if elsewhere.is_some() { holder } else { None };
    let pid = found.and_then(|found| found.running);
    let pid = pid.or_else(|| port_holder?.process.as_ref().map(|(pid, _)| *pid));
    let directory = port_holder.and_then(|holder| Some(&holder.node.as_ref()?.directory));
    let status = seen.status(name);
    let error = match seen.condition(name) {
        Condition::Elsewhere => elsewhere.as_ref().map(ToString::to_string),
        Condition::WithoutLog => Some(format!(
            "it is running, but its log in {} was deleted: its data will be lost when it stops",
            spec.data_dir.display()
        )),
        Condition::Starting => seen.starting.get(name).cloned(),
        Condition::Healthy | Condition::Unhealthy => {
            status.map(|status| status.why.clone()).filter(|why| !why.is_empty())
        }
        Condition::Unresponsive => Some(why_unresponsive(name, pid, seen)),
    };
    let is_error_redundant =
        error.as_deref() == Some(NOT_RUNNING) || status.is_some_and(|it| seen.explains(it));
    NodeOverview {
        name: name.clone(),
        host: spec.host.clone(),
        id: JsonId(spec.id.0),
        pid,
        running: pid.is_some(),
        host_reached: on_host.is_some_and(Result::is_ok),
        state: status.map(|status| status.state.clone()),
        roles: status.map_or_else(|| spec.roles(), |status| status.roles.clone()),
        address: spec.address(),
        directory: directory.unwrap_or(&spec.data_dir).display().to_string(),
        chosen_slot: status.map(|status| status.chosen_slot),
        applied_slot: status.map(|status| status.applied_slot),
        error,
        is_error_redundant,
        starting: seen.starting.contains_key(name),
        waiting: found.is_some_and(|found| found.waiting.is_some()),
        elsewhere: elsewhere.is_some(),
    }
}

fn why_unresponsive(name: &str, pid: Option<u32>, seen: &Observed) -> String {
    match (seen.found.get(name), seen.responses.get(name), pid) {
        (Some(Err(error)), _, None) => error.clone(),
        (Some(Ok(found)), _, _) if found.waiting.is_some() => {
            "it is waiting for credentials".to_owned()
        }
        _ if !seen.exists => "it is not installed on its host".to_owned(),
        (_, _, None) => match seen.blocker(name) {
            Some(blocker) => format!("{NOT_RUNNING}: {blocker}"),
            None => NOT_RUNNING.to_owned(),
        },
        (_, Some(Err(error)), _) => error.clone(),
        _ => "it was not queried: the operator key is missing".to_owned(),
    }
}

fn is_are(names: &[&str]) -> String {
    match names {
        [] => "no node is".to_owned(),
        [one] => format!("{one} is"),
        many => format!("{} are", many.join(", ")),
    }
}

/// Returns advice if nodes have different histories. It takes precedence over other advice, because
/// such nodes also report each other as down, which looks like a network problem.
fn history_advice(seen: &Observed) -> Option<String> {
    let mut statuses = seen.responses.values().flatten();
    let differ = statuses.any(|status| status.differing_history_slot.is_some());
    differ.then(|| format!("some nodes have different histories: {HISTORIES_RUNBOOK}"))
}

/// Returns advice to check the network if one node reports a peer as down, although that peer
/// responds to `paxos-ctl`.
fn link_advice(seen: &Observed) -> Option<String> {
    let mut members = seen.responses.values().flatten().flat_map(|status| &status.members);
    members.any(|it| it.state == "down" && seen.status(&it.name).is_some()).then(|| {
        ctl_hint!("some running nodes cannot connect to each other; find out why: {}", "check")
    })
}

/// Returns advice for unresponsive nodes. Never suggests an action that `deploy` would refuse.
fn advice(nodes: &[NodeOverview], seen: &Observed) -> String {
    if let Some(elsewhere) = seen.elsewhere.first() {
        return elsewhere.hint();
    }
    if let Some(failure) = &seen.failure {
        return failure.hint.clone();
    }
    if let Some(fatal) = seen.blockers.iter().find(|blocker| blocker.stops_everything()) {
        return fatal.hint();
    }

    let is_stopped = |node: &&NodeOverview| node.host_reached && !node.running;
    let is_unblocked = |node: &&NodeOverview| seen.blocker(&node.name).is_none();
    let mut advice = Vec::new();
    let startable: Vec<&NodeOverview> =
        nodes.iter().filter(is_stopped).filter(is_unblocked).collect();
    let is_new = |node: &&NodeOverview| seen.on_host(&node.name).is_some_and(|found| !found.log);
    if startable.iter().any(is_new) {
        advice.push(ctl_hint!("install and start the new nodes: {}", "deploy"));
    } else if !startable.is_empty() {
        advice.push(ctl_hint!("start the stopped nodes: {}", "start"));
    }
    let is_unreachable = |node: &NodeOverview| {
        !node.host_reached && node.state.is_none() && seen.blocker(&node.name).is_none()
    };
    if nodes.iter().any(is_unreachable) {
        advice.push(ctl_hint!("find out why hosts cannot be reached: {}", "check"));
    }
    let is_silent = |node: &NodeOverview| {
        let has_failed = seen.responses.get(&node.name).is_some_and(Result::is_err);
        node.running && has_failed && !node.starting && !node.waiting
    };
    if nodes.iter().any(is_silent) {
        advice.push(ctl_hint!(
            "some running nodes do not respond; test their ports with {}, and see {}",
            "check",
            "logs"
        ));
    }
    advice.extend(link_advice(seen));
    if !seen.starting.is_empty() {
        advice.push("wait until the starting nodes have read their logs".to_owned());
    }
    advice.extend(vote_waits(&seen.responses));
    advice.extend(seen.blockers.iter().map(Blocker::hint));
    if advice.is_empty() {
        ctl_hint!("{} shows the log of a node", "logs NODE")
    } else {
        advice.join("\n")
    }
}

impl Overview {
    /// Returns the exit code: 0 if healthy, 2 if degraded, and 69 without a quorum.
    pub fn exit(&self) -> u8 {
        status_exit(&self.health)
    }

    pub fn to_table(&self) -> String {
        let leader = self.leader.as_deref().unwrap_or("none known");
        let health = if self.exists { self.health.as_str() } else { "unknown" };
        let mut text = format!("cluster {}, leader {leader}, {health}\n", self.cluster);
        for (label, lines) in [("why", &self.why), ("next", &self.next)] {
            for line in lines.lines() {
                text.push_str(&format!("{label}: {line}\n"));
            }
        }
        let number = |value: Option<u64>| value.map_or("-".to_owned(), |value| value.to_string());
        let rows = self.nodes.iter().map(|node| {
            [
                node.name.clone(),
                node.id.0.to_string(),
                node.pid.map_or("-".to_owned(), |pid| pid.to_string()),
                match (&node.state, node.running) {
                    (Some(state), _) => state.clone(),
                    (None, _) if node.elsewhere => "elsewhere".to_owned(),
                    (None, true) if node.starting => "starting".to_owned(),
                    (None, true) => "silent".to_owned(),
                    (None, false) if node.waiting => "waiting".to_owned(),
                    (None, false) if !node.host_reached || !self.exists => "unknown".to_owned(),
                    (None, false) => "stopped".to_owned(),
                },
                if node.roles.is_empty() { "client".to_owned() } else { node.roles.join(",") },
                node.address.clone(),
                number(node.chosen_slot),
                number(node.applied_slot),
            ]
        });
        text.push('\n');
        let head = ["NAME", "ID", "PID", "STATE", "ROLES", "ADDRESS", "CHOSEN", "APPLIED"];
        text.push_str(&table(head, rows));
        let mut errors: Vec<(Vec<&str>, &str)> = Vec::new();
        for node in self.nodes.iter().filter(|node| !node.is_error_redundant) {
            let Some(error) = node.error.as_deref() else { continue };
            // Nodes that respond often report the same problem of the cluster. Print that once.
            match errors.iter_mut().find(|(_, known)| *known == error && node.state.is_some()) {
                Some((names, _)) => names.push(&node.name),
                None => errors.push((vec![&node.name], error)),
            }
        }
        for (names, error) in errors {
            text.push_str(&format!("{}: {error}\n", names.join(", ")));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::placement::homes::Location;
    use crate::host::found::{OtherNode, PortHolder};
    use crate::plan::blocker::Attribute;
    use crate::plan::planner::tests::three_nodes;
    use paxos_ssh_interface::internal::status::sample;

    /// Returns observations of three deployed nodes. Only the nodes in `running` have a process.
    fn seen(
        running: &[&str],
        responses: impl IntoIterator<Item = (String, NodeResponse)>,
    ) -> Observed {
        let found = |name: &str| HostState {
            running: running.contains(&name).then_some(77),
            directory: true,
            log: true,
            ..HostState::default()
        };
        Observed {
            found: ["n1", "n2", "n3"].map(|name| (name.to_owned(), Ok(found(name)))).into(),
            responses: responses.into_iter().collect(),
            exists: true,
            ..Observed::default()
        }
    }

    fn response(health: &str) -> NodeResponse {
        let mut status = sample();
        status.health = health.to_owned();
        status.leader.take_if(|_| health == "no_quorum");
        status.why = if health == "healthy" { String::new() } else { "n3 is gone".to_owned() };
        Ok(status)
    }

    fn all_healthy() -> [(String, NodeResponse); 3] {
        ["n1", "n2", "n3"].map(|name| (name.to_owned(), response("healthy")))
    }

    #[test]
    fn failing_requests_are_an_outage_but_not_a_lost_quorum() {
        let failing = StatusReport { health: "no_quorum".to_owned(), ..sample() };
        let seen = seen(&["n1"], [("n1".to_owned(), Ok(failing.clone()))]);
        let overview = overview(&three_nodes(), &seen);
        assert_eq!((overview.exit(), seen.has_quorum()), (69, true));
        assert!(overview.why.starts_with("there is a leader, but"), "{}", overview.why);
        let mut without_learner = failing.clone();
        without_learner.members.iter_mut().for_each(|it| it.roles.retain(|it| it != "learner"));
        assert!(!has_quorum(&without_learner));
        assert!(!has_quorum(&StatusReport { node: "removed".to_owned(), ..failing }));
    }

    #[test]
    fn health_follows_from_what_the_nodes_can_still_serve() {
        let silent = || Err("it did not answer within 5s".to_owned());
        let table = [
            ([response("healthy"), response("healthy"), response("healthy")], "healthy", 0),
            ([response("degraded"), response("degraded"), silent()], "degraded", 2),
            ([response("healthy"), response("healthy"), silent()], "degraded", 2),
            ([response("no_quorum"), silent(), silent()], "no_quorum", 69),
            ([silent(), silent(), silent()], "no_quorum", 69),
        ];
        for (responses, health, exit) in table {
            let names = ["n1", "n2", "n3"].map(str::to_owned);
            let seen = seen(&["n1", "n2"], names.into_iter().zip(responses));
            let overview = overview(&three_nodes(), &seen);
            assert_eq!((overview.health.as_str(), overview.exit()), (health, exit));
            assert_eq!(overview.why.is_empty(), health == "healthy", "{}", overview.why);
            assert_eq!(overview.leader.is_some(), health != "no_quorum");
        }
    }

    #[test]
    fn the_advice_is_what_deploy_would_say() {
        let lost = || Blocker::LogLost("n2".to_owned());
        let changed = Blocker::Changed("n1".to_owned(), Attribute::Id);
        let damaged = Failure::new(
            paxos_ssh_interface::wire::error::Code::BadSettings,
            "it is damaged",
            "fix it",
        );
        let table = [
            (&["n1", "n3"][..], Ok(vec![lost()]), lost().hint()),
            (&["n1", "n3"], Ok(vec![]), "start the stopped nodes: paxos-ctl start".to_owned()),
            (
                &["n1"],
                Ok(vec![lost()]),
                format!("start the stopped nodes: paxos-ctl start\n{}", lost().hint()),
            ),
            (&["n1"], Ok(vec![lost(), changed.clone()]), changed.hint()),
            (&["n1"], Err(damaged), "fix it".to_owned()),
            (&["n1", "n2", "n3"], Ok(vec![]), "paxos-ctl logs NODE shows the log of a node".into()),
        ];
        for (running, deployment, next) in table {
            let mut seen = seen(running, [("n1".to_owned(), response("degraded"))]);
            (seen.blockers, seen.failure) = match deployment {
                Ok(blockers) => (blockers, None),
                Err(failure) => (Vec::new(), Some(failure)),
            };
            let overview = overview(&three_nodes(), &seen);
            assert_eq!(overview.next, next);
            let table = overview.to_table();
            assert!(
                next.lines().all(|line| table.contains(&format!("\nnext: {line}\n"))),
                "{table}"
            );
            let shown = overview.nodes[1].error.as_deref().unwrap_or_default();
            let blocked = seen.blocker("n2").is_some();
            assert_eq!(shown.contains("its log is gone"), blocked);
        }
    }

    #[test]
    fn a_node_whose_log_was_deleted_under_it_is_not_healthy() {
        let mut seen = seen(&["n1", "n2", "n3"], all_healthy());
        let deleted = HostState { running: Some(77), ..HostState::default() };
        seen.found.insert("n2".to_owned(), Ok(deleted.clone()));
        let shown = overview(&three_nodes(), &seen);
        assert_eq!((shown.health.as_str(), shown.exit()), ("degraded", 2));
        assert!(shown.why.contains("n2 is running although the log was deleted"), "{}", shown.why);
        assert!(shown.nodes[1].error.as_deref().is_some_and(|error| error.contains("deleted")));
        assert_eq!(shown.nodes[0].error, None);
        // A new node that has a genesis file but has not created its log yet is healthy.
        let begins = HostState { genesis: true, ..deleted };
        seen.found.insert("n2".to_owned(), Ok(begins));
        assert_eq!(overview(&three_nodes(), &seen).health, "healthy");
    }

    #[test]
    fn a_node_that_is_not_known_to_be_stopped_is_not_to_be_started() {
        let mut cut = response("degraded").unwrap();
        (cut.members[0].name, cut.members[0].state) = ("n3".to_owned(), "down".to_owned());
        let responses = all_healthy().into_iter().chain([("n1".to_owned(), Ok(cut))]);
        let mut seen = seen(&["n1", "n2", "n3"], responses);
        let next = |seen: &Observed| overview(&three_nodes(), seen).next;
        assert!(next(&seen).starts_with("some running nodes cannot connect"), "{}", next(&seen));
        seen.responses.remove("n3");
        seen.found.insert("n3".to_owned(), Err("no route to host".to_owned()));
        assert_eq!(next(&seen), "find out why hosts cannot be reached: paxos-ctl check");
    }

    #[test]
    fn a_running_node_that_cannot_be_reached_calls_for_a_check() {
        for blocked in [&["n3"][..], &["n1", "n2", "n3"]] {
            let mut seen = seen(&["n1", "n2", "n3"], all_healthy());
            for name in blocked {
                seen.responses.insert((*name).to_owned(), Err("timed out".to_owned()));
            }
            let next = overview(&three_nodes(), &seen).next;
            assert!(next.contains("test their ports with paxos-ctl check"), "{next}");
        }
    }

    #[test]
    fn a_node_that_reads_its_log_starts() {
        let refused = ("n2".to_owned(), Err("Connection refused".to_owned()));
        let mut seen = seen(&["n1", "n2", "n3"], all_healthy().into_iter().chain([refused]));
        seen.starting.insert("n2".to_owned(), "starting, 40 % read".to_owned());
        let shown = overview(&three_nodes(), &seen);
        assert_eq!((shown.health.as_str(), shown.why.as_str()), ("degraded", "n2 is starting"));
        let table = shown.to_table();
        assert!(table.contains("n2: starting, 40 % read"), "{table}");
        assert!(!table.contains("refused") && !table.contains("silent"), "{table}");
    }

    #[test]
    fn a_cluster_of_which_nothing_is_known_is_not_called_stopped() {
        let found = ["n1", "n2", "n3"].map(|name| (name.to_owned(), Ok(HostState::default())));
        let seen = Observed { found: found.into(), ..Observed::default() };
        let shown = overview(&three_nodes(), &seen);
        assert_eq!(shown.exit(), 69);
        let table = shown.to_table();
        assert!(table.contains("never deployed") && table.contains("unknown"), "{table}");
        assert!(!table.contains("stopped") && !table.contains("starts"), "{table}");
    }

    #[test]
    fn nodes_of_another_home_are_shown_where_they_are() {
        let mut seen = seen(&[], all_healthy());
        let node = OtherNode {
            cluster: "c".to_owned(),
            name: "n1".to_owned(),
            directory: "/a/paxos/c/n1".into(),
            user: "ana".to_owned(),
        };
        let process = Some((78, "paxos".to_owned()));
        let holder = PortHolder { address: "127.0.0.1:1".to_owned(), process, node: Some(node) };
        let there = HostState { held: vec![holder], ..HostState::default() };
        seen.found.insert("n1".to_owned(), Ok(there));
        let location = Location::User("ana".to_owned());
        let elsewhere = Elsewhere { nodes: vec!["n1".to_owned()], place: location };
        seen.elsewhere = vec![elsewhere.clone()];
        let shown = overview(&three_nodes(), &seen);
        assert_eq!((shown.exit(), shown.next), (2, elsewhere.hint()));
        let node = &shown.nodes[0];
        assert_eq!((node.pid, node.running, &*node.directory), (Some(78), true, "/a/paxos/c/n1"));
        assert_eq!(node.error, Some(elsewhere.to_string()));
    }

    #[test]
    fn a_stopped_node_is_reported_once() {
        let table = |why: &str| {
            let responses = ["n1", "n2"].map(|name| {
                let mut status = StatusReport { why: why.to_owned(), ..sample() };
                status.node = name.to_owned();
                status.members[2].name = "n3".to_owned();
                (name.to_owned(), Ok(status))
            });
            overview(&three_nodes(), &seen(&["n1", "n2"], responses)).to_table()
        };
        let only_missing = table(&format!("{MEMBERS_UNREACHABLE} (missing: n3)"));
        assert!(only_missing.contains("why: n3 is not responding"), "{only_missing}");
        assert!(only_missing.lines().last().unwrap().starts_with("n3    3"), "{only_missing}");
        // Any other problem is still shown, once for all nodes that have it.
        let why = format!("{MEMBERS_UNREACHABLE} (missing: n3); the disk is full");
        assert!(table(&why).ends_with(&format!("\nn1, n2: {why}\n")), "{}", table(&why));
    }

    #[test]
    fn the_fields_are_those_of_the_contract() {
        let seen = seen(&["n1"], [("n1".to_owned(), response("healthy"))]);
        let overview = overview(&three_nodes(), &seen);
        let json = serde_json::to_value(&overview).unwrap();
        for field in ["cluster", "leader", "health", "nodes"] {
            assert!(json.get(field).is_some(), "{field}");
        }
        let fields = [
            "name",
            "host",
            "id",
            "pid",
            "running",
            "state",
            "roles",
            "address",
            "directory",
            "chosen_slot",
            "applied_slot",
            "error",
        ];
        for field in fields {
            assert!(json["nodes"][2].get(field).is_some(), "{field}");
        }
        assert_eq!(json["nodes"][0]["running"], true);
        assert_eq!(json["nodes"][2]["running"], false);
        assert_eq!(json["nodes"][2]["error"], "it is not running");
        assert!(overview.to_table().contains("n3    3   -    stopped"), "{}", overview.to_table());
    }
}

//! A *history* records what the clients experienced and what the nodes reported during one run.
//! Times are in milliseconds. `scripts/nemesis --generated` writes these types as JSON.

use super::plan::{END, Plan, STEP, seconds};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::observe::status::Health;
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A request or a probe is slow if it takes longer than this many milliseconds.
pub const SLOW: u64 = 1_500;

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub struct History {
    /// The age of the nodes when the clients started. All other times are relative to that start.
    pub started: u64,
    /// One sample for each `STEP`, beginning at time 0.
    pub samples: Vec<Sample>,
    /// The finished requests, in the order in which they finished.
    pub requests: Vec<Request>,
    /// What exit codes, endpoints and metrics reported about the service, in the order in which
    /// these reports ended.
    pub claims: Vec<Claim>,
    /// The results of the client programs and libraries. The checker compares them with `requests`,
    /// which were sent directly to the nodes.
    pub clients: Vec<ClientHistory>,
    /// The number of idle watches that delivered neither their initial event nor an error.
    pub silent_watches: u64,
    /// Whether real processes ran on a machine that had hardly any idle CPU time.
    pub is_machine_busy: bool,
}

/// The state of all nodes at one time.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Sample {
    pub at: u64,
    #[serde(deserialize_with = "optional_node")]
    pub leader: Option<NodeId>,
    /// The number of the leader's ballot, or 0 without a leader.
    pub ballot: u64,
    /// Whether a batch of the leader is waiting for links that are busy but still deliver data.
    /// Only the simulator can observe this.
    pub is_replicating: Option<bool>,
    /// The report of each node, or `None` if its process is paused or has exited.
    pub reports: Vec<Option<Report>>,
}

/// The status of one node.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Report {
    #[serde(with = "HealthName")]
    pub health: Health,
    /// The explanation of `health` in the status.
    pub why: String,
    pub is_ready: bool,
    pub has_leader: bool,
    /// The last slot that the node knows to be chosen.
    pub chosen: u64,
    /// Whether the node's client has failed to renew its lease in time.
    pub has_lost_lock: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    Read,
    Write,
    /// A write of the generated load. The other two operations are small.
    Load,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Request {
    #[serde(deserialize_with = "node")]
    pub node: NodeId,
    pub operation: Operation,
    pub sent: u64,
    pub ended: u64,
    pub outcome: Outcome,
    /// The revision of a small write to the key that the real clients watch.
    pub revision: Option<u64>,
}

/// What one real client experienced.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct ClientHistory {
    pub name: String,
    pub route: Route,
    pub requests: Vec<Request>,
    /// The time and revision of each event of its watch.
    pub events: Vec<(u64, u64)>,
    /// The warnings and errors of its watch, with their times.
    pub warnings: Vec<(u64, String)>,
    pub lost_lock: Option<(u64, String)>,
}

/// How a real client reaches the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Route {
    /// The client cannot fail over.
    FirstNode,
    AnyNode,
    /// Like `AnyNode`, but a request gets one attempt, at a node that reports a quorum.
    Relay,
    Sidecar,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Succeeded,
    /// The node did not admit the request.
    Refused(String),
    Failed(String),
}

/// One statement by an exit code, a readiness endpoint or a metric about whether requests are being
/// served.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Claim {
    pub name: String,
    pub source: Source,
    pub began: u64,
    pub ended: u64,
    pub serves: bool,
    /// Only the controller reports this.
    #[serde(default)]
    pub is_healthy: bool,
}

/// The process that makes a claim. A node's claim is about that node, and the other claims are
/// about the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    Node(#[serde(deserialize_with = "node")] NodeId),
    Controller,
    Sidecar,
}

#[derive(Deserialize)]
#[serde(remote = "Health", rename_all = "snake_case")]
enum HealthName {
    Healthy,
    Degraded,
    NoQuorum,
}

fn node<'a, D: Deserializer<'a>>(number: D) -> Result<NodeId, D::Error> {
    u64::deserialize(number).map(NodeId)
}

fn optional_node<'a, D: Deserializer<'a>>(number: D) -> Result<Option<NodeId>, D::Error> {
    Ok(Option::deserialize(number)?.map(NodeId))
}

impl Operation {
    pub const SMALL: [Operation; 2] = [Operation::Read, Operation::Write];

    /// The interval at which each node gets a small request of this kind.
    pub fn interval(self) -> u64 {
        if self == Operation::Read { 500 } else { 1_000 }
    }

    pub fn name(self) -> &'static str {
        match self {
            Operation::Read => "read",
            Operation::Write => "small write",
            Operation::Load => "load write",
        }
    }
}

impl Request {
    pub fn succeeded_within(&self, millis: u64) -> bool {
        self.outcome == Outcome::Succeeded && self.ended - self.sent <= millis
    }
}

impl Sample {
    pub fn report(&self, node: NodeId) -> Option<&Report> {
        self.reports[node.0 as usize - 1].as_ref()
    }

    pub fn is_healthy(&self, node: NodeId) -> bool {
        self.report(node).is_some_and(|report| report.health == Health::Healthy)
    }

    pub fn is_ready(&self, node: NodeId) -> bool {
        self.report(node).is_some_and(|report| report.is_ready)
    }
}

impl History {
    /// Checks that a history from a file covers the whole plan. An incomplete one could pass only
    /// because it lacks the violations.
    pub fn validate(&self, plan: &Plan) -> Result<(), String> {
        let size = plan.cluster.size();
        let is_complete = |(step, sample): (u64, &Sample)| {
            sample.at == step * STEP && sample.reports.len() as u64 == size
        };
        if self.end() < END || !(0..).zip(&self.samples).all(is_complete) {
            return Err(format!("the history lacks a sample of {size} nodes for each {STEP} ms"));
        }
        let has_requests =
            |node: &NodeId| self.requests.iter().any(|request| request.node == *node);
        match plan.cluster.nodes().find(|node| !has_requests(node)) {
            Some(node) => Err(format!("the history has no requests at {node}")),
            None => Ok(()),
        }
    }

    pub fn end(&self) -> u64 {
        self.samples.last().map_or(0, |sample| sample.at)
    }

    /// Returns the samples from `first` to `last`, inclusive.
    pub fn between(&self, first: u64, last: u64) -> &[Sample] {
        let range = first.div_ceil(STEP) as usize..=(last.min(self.end()) / STEP) as usize;
        self.samples.get(range).unwrap_or_default()
    }

    /// Returns the samples of the `length` milliseconds up to `last`.
    pub fn window(&self, last: u64, length: u64) -> &[Sample] {
        self.between(last.saturating_sub(length), last)
    }

    pub fn requests_at(&self, node: NodeId, kind: Operation) -> impl Iterator<Item = &Request> {
        self.requests
            .iter()
            .filter(move |request| (request.node, request.operation) == (node, kind))
    }

    /// Returns whether a node got small requests throughout a period, and served each in `millis`.
    /// One request may be missing.
    pub fn all_succeed(
        &self,
        node: NodeId,
        operation: Operation,
        period: RangeInclusive<u64>,
        millis: u64,
    ) -> bool {
        let sent =
            || self.requests_at(node, operation).filter(|request| period.contains(&request.sent));
        let planned = (period.end() - period.start()) / operation.interval();
        sent().count() as u64 + 1 >= planned
            && sent().all(|request| request.succeeded_within(millis))
    }

    /// Returns the start and end of each period in which no request that `counts` selects ended at
    /// `node`.
    pub fn gaps(&self, node: NodeId, counts: impl Fn(&Request) -> bool) -> Vec<(u64, u64)> {
        let counted =
            self.requests.iter().filter(|request| request.node == node && counts(request));
        let mut last = 0;
        let ends = counted.map(|request| request.ended).chain([self.end()]);
        // With real processes, the last requests may end after the last sample.
        ends.map(|end| (std::mem::replace(&mut last, end).min(end), end)).collect()
    }

    /// Returns a time and a line of text for each change of a fault, the leader, a status, a claim
    /// or the outcome of requests.
    pub fn timeline(&self, plan: &Plan) -> Vec<(u64, String)> {
        let (mut lines, mut states) = (Vec::new(), BTreeMap::new());
        // Adds a line only if the subject's state has changed.
        let mut show = |at: u64, subject: String, state: String, detail: &str| {
            if states.get(&subject) != Some(&state) {
                lines.push((at, format!("{subject}: {detail}")));
                states.insert(subject, state);
            }
        };
        for sample in &self.samples {
            let mut show_state =
                |subject, state: &str| show(sample.at, subject, state.to_owned(), state);
            for fault in plan.faults.iter().filter(|fault| sample.at >= fault.begins) {
                show_state(
                    format!("FAULT {fault}"),
                    if fault.is_active(sample.at) { "on" } else { "off" },
                );
            }
            show_state(
                "LEADER".to_owned(),
                &sample.leader.map_or("none".to_owned(), |leader| leader.to_string()),
            );
            for node in plan.cluster.nodes() {
                let status = sample.report(node).map_or("no response".to_owned(), |report| {
                    let ready = if report.is_ready { "ready" } else { "NOT READY" };
                    let lock = if report.has_lost_lock { ", lock lost" } else { "" };
                    format!("{:?}, {ready}{lock}  {}", report.health, report.why)
                });
                // A status whose figures alone have changed is not shown again.
                let words = status.split(' ').filter(|word| !word.starts_with(char::is_numeric));
                show(sample.at, format!("{node} status"), words.collect(), status.trim_end());
            }
        }
        for Claim { name, ended, serves, .. } in &self.claims {
            let state = if *serves { "serves" } else { "DOES NOT SERVE" };
            show(*ended, name.clone(), state.to_owned(), state);
        }
        for ClientHistory { name, warnings, lost_lock, .. } in &self.clients {
            for (at, text) in warnings.iter().chain(lost_lock) {
                show(*at, format!("{name} reports"), text.clone(), text);
            }
        }
        let node_requests = self.requests.iter().map(|request| (request.node.to_string(), request));
        let client_requests = self.clients.iter().flat_map(|client| {
            client.requests.iter().map(|request| (client.name.clone(), request))
        });
        for (sender, request) in node_requests.chain(client_requests) {
            let (state, error) = match &request.outcome {
                Outcome::Succeeded if request.succeeded_within(SLOW) => ("fast", ""),
                Outcome::Succeeded => ("slow", ""),
                Outcome::Refused(error) => ("refused", error.as_str()),
                Outcome::Failed(error) => ("failing", error.as_str()),
            };
            let subject = format!("{sender} {}s", request.operation.name());
            let detail = format!("{state} ({})  {error}", seconds(request.ended - request.sent));
            show(request.ended, subject, state.to_owned(), detail.trim_end());
        }
        lines
    }
}

//! What the clients experienced and what the nodes reported during one run.

use super::plan::{Plan, STEP, seconds};
use paxos_ssh::node::observe::status::Health;
use paxos_ssh::paxos::ballot::NodeId;
use std::collections::BTreeMap;

/// A request or a probe is slow if it takes longer than this many milliseconds.
pub const SLOW: u64 = 1_500;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct History {
    /// The simulation time at which the clients started. All other times are relative to it.
    pub started: u64,
    /// One sample for each `STEP`, beginning at time 0.
    pub samples: Vec<Sample>,
    /// The finished requests, in the order in which they finished.
    pub requests: Vec<Request>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Sample {
    pub at: u64,
    pub leader: Option<NodeId>,
    /// Whether the leader has a batch in flight, and needs links that are busy but moving for it.
    pub is_replicating: bool,
    /// The report of each node, or `None` if its process is paused or has exited.
    pub reports: Vec<Option<Report>>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    pub health: Health,
    pub why: String,
    pub is_ready: bool,
    /// The last slot that the node knows to be chosen.
    pub chosen: u64,
    /// Whether the node's client has failed to renew its lease in time.
    pub has_lost_lock: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Read,
    Write,
    /// A write of the generated load. The other two operations are small.
    Load,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Request {
    pub node: NodeId,
    pub operation: Operation,
    pub sent: u64,
    pub ended: u64,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    Succeeded,
    /// The node did not admit the request.
    Refused(String),
    Failed(String),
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

    /// Returns the periods between the ends of those requests at a node that `counts` selects.
    pub fn gaps(&self, node: NodeId, counts: impl Fn(&Request) -> bool) -> Vec<(u64, u64)> {
        let counted = self.requests.iter().filter(|it| it.node == node && counts(it));
        let mut last = 0;
        let ends = counted.map(|it| it.ended).chain([self.end()]);
        ends.map(|end| (std::mem::replace(&mut last, end), end)).collect()
    }

    /// Describes every change of a fault, the leader, a status, readiness or request outcomes.
    pub fn timeline(&self, plan: &Plan) -> Vec<(u64, String)> {
        let (mut lines, mut states) = (Vec::new(), BTreeMap::new());
        let mut show = |at: u64, subject: String, state: String, detail: &str| {
            if states.get(&subject) != Some(&state) {
                lines.push((at, format!("{subject}: {detail}")));
                states.insert(subject, state);
            }
        };
        for sample in &self.samples {
            let mut plain =
                |subject, state: &str| show(sample.at, subject, state.to_owned(), state);
            for fault in plan.faults.iter().filter(|fault| sample.at >= fault.begins) {
                plain(
                    format!("FAULT {fault}"),
                    if fault.is_active(sample.at) { "on" } else { "off" },
                );
            }
            plain(
                "LEADER".to_owned(),
                &sample.leader.map_or("none".to_owned(), |it| it.to_string()),
            );
            for node in plan.cluster.nodes() {
                let status = sample.report(node).map_or("no response".to_owned(), |it| {
                    let ready = if it.is_ready { "ready" } else { "NOT READY" };
                    let lock = if it.has_lost_lock { ", lock lost" } else { "" };
                    format!("{:?}, {ready}{lock}  {}", it.health, it.why)
                });
                // A status whose figures alone have changed is not shown again.
                let words = status.split(' ').filter(|it| !it.starts_with(char::is_numeric));
                show(sample.at, format!("{node} status"), words.collect(), status.trim_end());
            }
        }
        for request in &self.requests {
            let (state, error) = match &request.outcome {
                Outcome::Succeeded if request.succeeded_within(SLOW) => ("fast", ""),
                Outcome::Succeeded => ("slow", ""),
                Outcome::Refused(error) => ("refused", error.as_str()),
                Outcome::Failed(error) => ("failing", error.as_str()),
            };
            let subject = format!("{} {}s", request.node, request.operation.name());
            let detail = format!("{state} ({})  {error}", seconds(request.ended - request.sent));
            show(request.ended, subject, state.to_owned(), detail.trim_end());
        }
        lines
    }
}

//! Defines the eight checks of `paxos-ctl verify` and their results. The checks that need no
//! protocol event trace are implemented here, as pure functions of the observations.
//!
//! Each result has lines of evidence that describe what was observed on which node. A line that
//! reports a problem starts with "wrong: ", and any such line fails the check.

use crate::facts::observe::client::NodeResponse;
use crate::facts::observe::membership::{MemberRoles, Membership};
use paxos_ssh_interface::command::show::report::{StatusReport, table};
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

/// Maximum failed requests to list per node.
pub(super) const FAILED_SHOWN: usize = 3;

/// The maximum number of characters of a node's output that a line of evidence quotes.
const OUTPUT_CHARS_MAX: usize = 240;

/// One of the fixed checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// Each proposer reports its status, and its logs can be read.
    ProposerReachable,
    /// Each proposer serves a write and a read.
    ClientRequest,
    /// Requests sent during a leadership transfer wait and then succeed.
    NoLeader,
    /// Exactly one proposer wins an election with a quorum, and all nodes agree on the winner.
    Election,
    /// The leader and each acceptor record both Paxos phases.
    ProposerAcceptor,
    /// The leader reports itself as leader, and no node starts an election.
    LeaderKnows,
    /// Each acceptor receives requests from a proposer.
    AcceptorReceives,
    /// Every learner learns what was accepted.
    AcceptorLearner,
}

impl Check {
    /// All checks, in report order.
    pub const ALL: [Check; 8] = [
        Check::ProposerReachable,
        Check::ClientRequest,
        Check::NoLeader,
        Check::Election,
        Check::ProposerAcceptor,
        Check::LeaderKnows,
        Check::AcceptorReceives,
        Check::AcceptorLearner,
    ];

    /// Returns the name used in text and JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Check::ProposerReachable => "proposer-reachable",
            Check::ClientRequest => "client-request",
            Check::NoLeader => "no-leader",
            Check::Election => "election",
            Check::ProposerAcceptor => "proposer-acceptor",
            Check::LeaderKnows => "leader-knows",
            Check::AcceptorReceives => "acceptor-receives",
            Check::AcceptorLearner => "acceptor-learner",
        }
    }

    /// Returns whether the check makes the leader resign.
    pub fn disturbs(self) -> bool {
        matches!(self, Check::NoLeader | Check::Election)
    }
}

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// The check's name.
    pub check: &'static str,
    /// Whether the check found no problem. Also true for a skipped check, because skipping does not
    /// make the command fail.
    pub pass: bool,
    /// Whether the check did not run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skipped: bool,
    /// What was seen.
    pub evidence: Vec<String>,
}

impl Verdict {
    /// Returns the result for a skipped check.
    pub fn skipped(check: Check, why: &str) -> Verdict {
        Verdict { check: check.name(), pass: true, skipped: true, evidence: vec![why.to_owned()] }
    }
}

/// Formats the results as a table.
pub fn report(verdicts: &[Verdict]) -> String {
    let outcome = |verdict: &Verdict| match (verdict.skipped, verdict.pass) {
        (true, _) => "skipped",
        (false, true) => "pass",
        (false, false) => "FAIL",
    };
    let rows = verdicts.iter().flat_map(|verdict| {
        verdict.evidence.iter().enumerate().map(|(at, line)| match at {
            0 => [verdict.check.to_owned(), outcome(verdict).to_owned(), line.clone()],
            _ => [String::new(), String::new(), line.clone()],
        })
    });
    let mut text = table(["CHECK", "RESULT", "WHAT WAS SEEN"], rows);
    let count = |wanted: &str| verdicts.iter().filter(|v| outcome(v) == wanted).count();
    let passed = count("pass");
    let failed = count("FAIL");
    let skipped = count("skipped");
    text.push_str(&format!("\n{passed} passed, {failed} failed, {skipped} skipped\n"));
    if failed > 0 {
        text += &ctl_hint!("next: \"{}\" shows what is down, ", "status");
        text += &ctl_hint!("and \"{}\" starts it; then verify again\n", "start");
    }
    text
}

/// Collects the evidence for one check.
#[derive(Debug, Default)]
pub(super) struct Findings {
    wrong: bool,
    evidence: Vec<String>,
}

impl Findings {
    /// Records an observation.
    pub(super) fn saw(&mut self, text: impl Into<String>) {
        self.evidence.push(text.into());
    }

    /// Records a problem, which fails the check.
    pub(super) fn wrong(&mut self, text: impl AsRef<str>) {
        self.wrong = true;
        self.evidence.push(format!("wrong: {}", text.as_ref()));
    }

    /// Unwraps the result of reading a node's protocol events. An error is recorded as a problem.
    pub(super) fn read<T>(&mut self, node: &str, read: Result<T, impl Display>) -> Option<T> {
        let unread =
            |error| self.wrong(format!("{node}: cannot read its recorded events: {error}"));
        read.map_err(unread).ok()
    }

    pub(super) fn verdict(self, check: Check) -> Verdict {
        let mut evidence = self.evidence;
        if evidence.is_empty() {
            evidence.push("no node has a role that this check applies to".to_owned());
        }
        Verdict { check: check.name(), pass: !self.wrong, skipped: false, evidence }
    }
}

impl Membership {
    /// Returns the proposer if there is exactly one, in which case leadership cannot be
    /// transferred.
    pub fn sole_proposer(&self) -> Option<&str> {
        match *self.having("proposer") {
            [only] => Some(only),
            _ => None,
        }
    }

    /// Returns the proposers' names, separated by commas.
    pub(super) fn proposers_named(&self) -> String {
        self.having("proposer").join(", ")
    }
}

/// A node's error response with `-o json`.
#[derive(Deserialize)]
struct FailureResponse {
    error: Failure,
}

/// A command that was sent to a node, and its result.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeCommand {
    /// The node's name.
    pub node: String,
    /// The command.
    pub command: String,
    /// The exit status, or `None` if the node did not respond. `stderr` then holds the reason.
    pub exit: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
    /// The time from request to response.
    pub took: Duration,
}

impl NodeCommand {
    /// Returns whether the command succeeded.
    pub fn done(&self) -> bool {
        self.exit == Some(0)
    }

    /// Returns the command's output or error as a single, truncated line.
    pub fn words(&self) -> String {
        let reported =
            serde_json::from_str::<FailureResponse>(&self.stdout).map(|reported| reported.error);
        let reported =
            reported.map(|Failure { code, message, .. }| format!("{message} ({})", code.name()));
        let output = match (&reported, self.stderr.trim().is_empty()) {
            (Ok(reported), _) => reported,
            (Err(_), true) => &self.stdout,
            (Err(_), false) => &self.stderr,
        };
        let line = output.split_whitespace().collect::<Vec<_>>().join(" ");
        match line.char_indices().nth(OUTPUT_CHARS_MAX) {
            Some((end, _)) => format!("{}…", &line[..end]),
            None => line,
        }
    }

    /// Describes the failed command as a line of evidence.
    pub(super) fn failure(&self) -> String {
        let exit = self.exit.map_or("no response".to_owned(), |exit| format!("exit {exit}"));
        format!("{}: {}: {exit}: {}", self.node, self.command, self.words())
    }
}

/// Formats a duration in milliseconds.
pub(super) fn ms(span: Duration) -> String {
    format!("{:.1} ms", span.as_secs_f64() * 1e3)
}

/// A proposer's responses to the status, health and log commands.
#[derive(Debug, Clone)]
pub(super) struct ProposerResponses {
    pub node: String,
    pub status: NodeResponse,
    /// The result of `paxos health`.
    pub health: NodeCommand,
    pub log: NodeCommand,
    pub recorder: NodeCommand,
}

/// Checks that each proposer reports its status and logs, and that the leader's members, roles and
/// quorum sizes match the inventory.
pub(super) fn proposer_reachable(roster: &Membership, reaches: &[ProposerResponses]) -> Verdict {
    let mut findings = Findings::default();
    let reported = || reaches.iter().filter_map(|reach| reach.status.as_ref().ok());
    // If there is no leader, use the first node that responded.
    if let Some(status) =
        reported().find(|status| status.state == "leader").or_else(|| reported().next())
    {
        compare(&mut findings, roster, status);
    }
    for reach in reaches {
        let node = &reach.node;
        match &reach.status {
            Ok(status) => {
                let leader = status.leader.as_deref().unwrap_or("no node");
                let state = &status.state;
                findings.saw(format!("{node}: status: {state}, {leader} leads"));
            }
            Err(error) => findings.wrong(format!("{node}: no status: {error}")),
        }
        // This check only tests that the node responds. Accept any exit status, because
        // `paxos health` also exits with an error if the cluster is unhealthy.
        match reach.health.exit {
            Some(_) if !reach.health.stdout.trim().is_empty() => {
                findings.saw(format!("{node}: health: {}", reach.health.stdout.trim()));
            }
            _ => findings.wrong(reach.health.failure()),
        }
        for (command, is_log) in [(&reach.log, true), (&reach.recorder, false)] {
            let what = if is_log { "log" } else { "recorder" };
            let lines = command.stdout.lines().count();
            if command.done() {
                findings.saw(format!("{node}: {what}: {lines} lines could be read"))
            } else if is_log && command.exit == Some(Code::NotFound.exit().into()) {
                findings.saw(format!("{node}: log: collected by the node's supervisor"))
            } else {
                findings.wrong(command.failure())
            }
        }
    }
    findings.verdict(Check::ProposerReachable)
}

/// Records each difference between the inventory and the membership in `status`.
fn compare(findings: &mut Findings, wanted: &Membership, status: &StatusReport) {
    let node = &status.node;
    let reported = Membership::from(status);
    let sizes =
        [("phase 1", reported.phase1, wanted.phase1), ("phase 2", reported.phase2, wanted.phase2)];
    for (phase, reported, wanted) in
        sizes.into_iter().filter(|(_, reported, wanted)| reported != wanted)
    {
        findings.wrong(format!(
            "{node}: its {phase} quorum is {reported} acceptors; the inventory says {wanted}"
        ));
    }
    for difference in reported.differences(wanted) {
        match difference {
            (Some(MemberRoles { name, .. }), None) => {
                findings.wrong(format!("{node}: {name} is in the inventory, but is not a member"));
            }
            (Some(wanted), Some(reported)) if wanted.roles != reported.roles => {
                let name = &reported.name;
                let wanted = wanted.roles_text(", ");
                let reported = reported.roles_text(", ");
                findings
                    .wrong(format!("{node}: {name} is {reported}; the inventory says {wanted}"));
            }
            (None, Some(MemberRoles { name, .. })) => {
                findings.wrong(format!("{node}: {name} is a member, but is not in the inventory"));
            }
            _ => {}
        }
    }
}

/// A write and a read through one proposer.
#[derive(Debug, Clone)]
pub(super) struct Exchange {
    pub value: String,
    pub put: NodeCommand,
    pub get: NodeCommand,
}

/// Checks that each proposer serves a write and a read.
pub(super) fn client_request(exchanges: &[Exchange]) -> Verdict {
    let mut findings = Findings::default();
    for Exchange { value, put, get } in exchanges {
        for command in [put, get] {
            if !command.done() {
                findings.wrong(command.failure());
            }
        }
        let node = &put.node;
        if put.done() {
            findings.saw(format!("{node}: put completed in {}: {}", ms(put.took), put.words()));
        }
        if get.done() {
            let read = get.stdout.trim_end();
            if read == value {
                findings.saw(format!("{node}: get completed in {}: {read}", ms(get.took)))
            } else {
                findings.wrong(format!("{node}: get: {read} instead of {value}"))
            }
        }
    }
    findings.verdict(Check::ClientRequest)
}

/// One sample of a proposer's election counter, or the error from reading it.
pub(super) type ElectionCount = Result<u64, String>;

/// A node's reported state and leader, or the error from querying it.
pub(super) type StateAndLeader = Result<(String, Option<String>), String>;

/// Samples collected while monitoring the leader.
#[derive(Debug, Clone, Default)]
pub(super) struct LeaderWatch {
    /// The leader when monitoring began.
    pub leader: Option<String>,
    pub span: Duration,
    /// For each proposer, the samples of its state and reported leader.
    pub states: BTreeMap<String, Vec<StateAndLeader>>,
    /// For each proposer, the samples of how many elections it has started.
    pub elections: BTreeMap<String, Vec<ElectionCount>>,
    pub writes: Vec<NodeCommand>,
}

/// Checks that the leader reports itself as leader, and that no node starts an election.
pub(super) fn leader_knows(roster: &Membership, watch: &LeaderWatch) -> Verdict {
    let mut findings = Findings::default();
    let Some(leader) = &watch.leader else {
        findings.wrong(format!("{}: none of them reports a leader", roster.proposers_named()));
        return findings.verdict(Check::LeaderKnows);
    };
    for (node, states) in &watch.states {
        // Whether a sample is an error, or contradicts that `leader` is the leader.
        let disagrees = |state: &&StateAndLeader| match state {
            Ok((state, led_by)) => {
                (state == "leader") != (node == leader) || led_by.as_ref() != Some(leader)
            }
            Err(_) => true,
        };
        match states.iter().find(disagrees) {
            None if node == leader => {
                findings
                    .saw(format!("{node}: reports itself as the leader, {} times", states.len()));
            }
            None => {}
            Some(Ok((state, led_by))) => {
                let led_by = led_by.as_deref().unwrap_or("no node");
                findings.wrong(format!(
                    "{node}: reports that it is {state} and that {led_by} leads; expected \
                     {leader} to lead"
                ));
            }
            Some(Err(error)) if node == leader => {
                findings.wrong(format!("{node}: no status: {error}"));
            }
            // Do not fail this check for an unresponsive follower, because `proposer_reachable`
            // already reports that problem.
            Some(Err(error)) => findings.saw(format!("{node}: state unknown: {error}")),
        }
    }

    for (node, counts) in &watch.elections {
        let known: Vec<u64> = counts.iter().flatten().copied().collect();
        let error = counts.iter().find_map(|count| count.as_ref().err());
        // Compare the successful samples, even if some queries failed.
        match (known.first(), known.last()) {
            (Some(first), Some(last)) if first == last => {
                findings.saw(format!("{node}: elections_started stays at {first}"));
            }
            (Some(first), Some(last)) => findings.wrong(format!(
                "{node}: elections_started went from {first} to {last} while {leader} led"
            )),
            _ if error.is_none() => findings.wrong(format!("{node}: its metrics were not read")),
            _ => {}
        }
        match error {
            Some(error) if node == leader => {
                findings.wrong(format!("{node}: no metrics: {error}"));
            }
            Some(error) => findings.saw(format!("{node}: some reads failed: {error}")),
            None => {}
        }
    }

    let failed: Vec<&NodeCommand> = watch.writes.iter().filter(|write| !write.done()).collect();
    failed.iter().take(FAILED_SHOWN).for_each(|write| findings.wrong(write.failure()));
    let done = watch.writes.len() - failed.len();
    let span = watch.span.as_secs_f64();
    match done {
        0 => findings.wrong(format!("{leader}: no write completed in {span:.1} s")),
        _ => findings.saw(format!("{leader}: {done} writes completed in {span:.1} s")),
    }
    findings.verdict(Check::LeaderKnows)
}

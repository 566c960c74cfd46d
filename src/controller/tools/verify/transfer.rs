//! Checks that a leadership transfer only delays the requests that are in flight, and does not make
//! them fail. As in [`super::verdict`], the functions only evaluate observations and do no I/O.
//!
//! The controller starts the transfer by sending a resign command to the leader. At some unknown
//! moment before the response arrives, the cluster has no leader for up to a few milliseconds. To
//! be sure of testing that moment, at least one request must be in flight at all times between the
//! command and its response. All times come from the controller's clock.

use super::verdict::{Check, FAILED_SHOWN, Findings, NodeCommand, Verdict, ms};
use crate::facts::observe::membership::Membership;
use std::collections::BTreeMap;
use std::time::Duration;

/// A request sent shortly before, during or after a leadership transfer. The times of all requests
/// are measured from the same starting point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timed {
    /// When the request was sent.
    pub sent: Duration,
    /// When the response arrived, if it did.
    pub answered: Option<Duration>,
    /// Whether the request succeeded.
    pub ok: bool,
    /// The error message, or the reason why no response arrived.
    pub text: String,
}

impl Timed {
    fn waited(&self) -> Option<Duration> {
        Some(self.answered?.saturating_sub(self.sent))
    }

    fn failed(&self) -> bool {
        !self.ok || self.answered.is_none()
    }
}

/// The observations of a leadership transfer.
#[derive(Debug, Clone, Default)]
pub(super) struct Transfer {
    /// The leader before the transfer.
    pub before: Option<String>,
    /// Why the leader was not asked to resign. Set if the cluster might have been unable to elect a
    /// successor.
    pub refused: Option<String>,
    /// The resign command and its result, if it was sent.
    pub resigned: Option<NodeCommand>,
    /// The start and end times of the resign command, or zero if it was not sent.
    pub span: (Duration, Duration),
    /// The leader after the transfer.
    pub after: Option<String>,
    /// The requests, grouped by the node they were sent to.
    pub requests: BTreeMap<String, Vec<Timed>>,
    /// Nodes to which no request could be sent, and why not.
    pub unreached: BTreeMap<String, String>,
}

impl Transfer {
    /// Returns whether the leader was asked to resign and did.
    pub(super) fn moved(&self) -> bool {
        self.resigned.as_ref().is_some_and(NodeCommand::done)
    }

    /// Returns whether the result is conclusive. Any failure is conclusive. If the transfer and all
    /// requests succeeded, the result is conclusive only if a request was certainly in flight when
    /// leadership moved.
    pub(super) fn is_conclusive(&self) -> bool {
        let mut requests = self.requests.values().flatten();
        !self.moved()
            || !self.unreached.is_empty()
            || requests.any(Timed::failed)
            || self.was_in_flight()
    }

    /// Returns whether a request was certainly in flight when leadership moved. The exact moment is
    /// unknown, so the requests together must cover the whole duration of the resign command.
    fn was_in_flight(&self) -> bool {
        let (begun, ended) = self.span;
        let answered = |request: &Timed| Some((request.sent, request.answered?));
        let mut spans: Vec<_> = self.requests.values().flatten().filter_map(answered).collect();
        if self.resigned.is_none() {
            return !spans.is_empty();
        }
        spans.sort_unstable();
        // Find how far past `begun` the requests reach without a gap.
        let covered = spans.into_iter().fold(begun, |covered, (sent, answered)| {
            if sent <= covered { covered.max(answered) } else { covered }
        });
        covered >= ended
    }

    /// Returns whether the request overlapped with the resign command.
    fn overlaps(&self, request: &Timed) -> bool {
        let (begun, ended) = self.span;
        self.resigned.is_none()
            || request.sent <= ended && request.answered.is_some_and(|at| at >= begun)
    }
}

/// The text of an error that clients must never see. It is in lower case for a case-insensitive
/// search.
const FORBIDDEN_ERROR: &str = "not the leader";

/// Checks that requests succeed during a leadership transfer.
pub(super) fn no_leader(roster: &Membership, transfer: &Transfer) -> Verdict {
    let mut findings = Findings::default();
    let mut node = roster.proposers_named();
    match (&transfer.before, &transfer.resigned, roster.sole_proposer()) {
        (None, ..) => findings.wrong(format!("{node}: there is no leader that could resign")),
        (Some(before), _, Some(only)) if before == only => findings.saw(format!(
            "{only} is the only proposer, so leadership cannot move; it was not asked to resign"
        )),
        (Some(before), Some(command), _) => {
            node.clone_from(before);
            check_resignation(&mut findings, before, command, transfer.after.as_ref());
        }
        (Some(before), None, _) => match &transfer.refused {
            Some(why) => {
                findings.wrong(why);
                return findings.verdict(Check::NoLeader);
            }
            None => findings.wrong(format!("{before} was not asked to resign")),
        },
    }
    for (node, why) in &transfer.unreached {
        findings.wrong(format!("{node}: no request could be sent to it: {why}"));
    }
    for (node, requests) in &transfer.requests {
        check_requests(&mut findings, node, requests, transfer);
    }
    // If a node was unreachable, the check has already failed above, so there is no need to report
    // it as inconclusive too.
    if transfer.unreached.is_empty() && !transfer.was_in_flight() {
        findings
            .wrong(format!("{node}: inconclusive: no request was in flight during the transfer"));
    }
    findings.verdict(Check::NoLeader)
}

fn check_resignation(
    findings: &mut Findings,
    before: &str,
    command: &NodeCommand,
    after: Option<&String>,
) {
    let took = ms(command.took);
    if command.stdout.to_lowercase().contains(FORBIDDEN_ERROR)
        || command.stderr.to_lowercase().contains(FORBIDDEN_ERROR)
    {
        findings.wrong(format!("{} responded with \"Not the leader\"", command.failure()));
    }
    match after {
        _ if !command.done() => findings.wrong(command.failure()),
        None => findings.wrong(format!("{before} resigned, and there has been no leader since")),
        Some(after) if after == before => {
            findings.wrong(format!("{before} was asked to resign, but is still the leader"));
        }
        Some(after) => findings.saw(format!("{before} resigned; {after} took over after {took}")),
    }
}

/// Checks the requests sent to one node.
fn check_requests(findings: &mut Findings, node: &str, requests: &[Timed], transfer: &Transfer) {
    let begun = transfer.span.0;
    let failed: Vec<&Timed> = requests.iter().filter(|request| request.failed()).collect();
    for request in failed.iter().take(FAILED_SHOWN) {
        let text = &request.text;
        let when = match request.sent.checked_sub(begun) {
            Some(after) => format!("{} after the resignation", ms(after)),
            None => format!("{} before the resignation", ms(begun.saturating_sub(request.sent))),
        };
        let how = match (&request.answered, text.to_lowercase().contains(FORBIDDEN_ERROR)) {
            (_, true) => "got \"Not the leader\"",
            (Some(_), false) => "was refused",
            (None, false) => "got no response",
        };
        findings.wrong(format!("{node}: a request sent {when} {how}: {text}"));
    }
    if failed.len() > FAILED_SHOWN {
        findings.wrong(format!("{node}: {} more such requests", failed.len() - FAILED_SHOWN));
    }
    if failed.is_empty() && !requests.is_empty() {
        let overlapping: Vec<&Timed> =
            requests.iter().filter(|request| transfer.overlaps(request)).collect();
        let all = requests.len();
        let count = overlapping.len();
        let longest = overlapping.iter().filter_map(|request| request.waited()).max();
        let waited = longest.map_or(String::new(), |longest| {
            format!("; the longest of these waited {}", ms(longest))
        });
        findings.saw(format!(
            "{node}: {all} requests answered, {count} of them during the transfer{waited}"
        ));
    }
}

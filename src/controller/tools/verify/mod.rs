//! `paxos-ctl verify`: runs eight checks of the Paxos roles against a live cluster.
//!
//! The command makes the leader resign, but does not stop any node. Test keys are written under
//! [`PREFIX`] and deleted at the end. Nodes are queried in parallel and with deadlines. All queries
//! go through the [`Nodes`] trait, so that tests can simulate faulty nodes.
//!
//! Each node keeps its recent protocol events in a buffer called the *recorder*, and the module
//! `recorded` parses these events. `streams` sends the requests. [`verdict`], [`transfer`] and
//! `traces` evaluate the results.

mod parse;
mod recorded;
mod run_lock;
pub mod streams;
mod traces;
pub mod transfer;
pub mod verdict;

use crate::facts::observe::client::{NodeResponse, QUERY_TIMEOUT, ROUND_TRIP, leader};
use crate::facts::observe::membership::Membership;
use crate::host::wait::{becomes_true, poll_until};
use parse::{elections, recording, status};
use paxos_ssh_interface::command::words::logs::LOG_LINES_MAX;
use recorded::{Mark, Recording, after, mark, reaches};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use traces::{Campaigns, Probe, acceptor_learner, acceptor_receives, election, proposer_acceptor};
use transfer::{Timed, Transfer, no_leader};
use verdict::{
    Check, Exchange, Findings, LeaderWatch, NodeCommand, ProposerResponses, Verdict,
    client_request, leader_knows, proposer_reachable,
};

/// The prefix of all keys that `verify` writes.
pub const PREFIX: &str = "_verify/";

/// The maximum number of leadership transfers. One check needs a request to be in progress during a
/// transfer, so the transfer is repeated until that happens.
const TRANSFERS_MAX: usize = 8;

/// Request timeout, long enough for a request to wait through a few elections.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time limits of the checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    /// How long to wait for a leader to be elected.
    pub leader: Duration,
    /// How long to wait for all nodes to reflect an election or a write. Allows for slow disks and
    /// networks.
    pub settle: Duration,
    /// How long the cluster is monitored to check that the leader does not change.
    pub watch: Duration,
}

impl Default for Pace {
    /// `watch` is ten times the shortest election timeout (250 ms). A follower that does not hear
    /// from the leader starts an election after one timeout, so the check has ample time to see it.
    fn default() -> Pace {
        Pace {
            leader: Duration::from_secs(10),
            settle: Duration::from_secs(5),
            watch: Duration::from_millis(2500),
        }
    }
}

/// How many events to request from a recorder initially.
const EVENTS_FIRST: usize = 1024;

/// If the fetched events do not reach back far enough, the number of requested events is multiplied
/// by this factor.
const EVENTS_MORE: usize = 8;

/// The command that prints a node's recorded events.
const RECORDER: &str = "paxos logs --protocol -o json";

/// Search terms for events about phase 1 and leader changes. The node searches its whole recorder
/// for these terms, and sends only the matching events.
const HISTORY: [&str; 3] = ["prepare", "promise", "leads"];

/// Maximum number of keys from earlier runs to delete. An interrupted run may leave a few behind.
const EARLIER_MAX: usize = 1000;

/// Maximum concurrent deletes.
const DELETES_AT_ONCE: usize = 16;

/// Maximum number of nodes to send requests to during a leadership transfer.
const STREAMS_MAX: usize = 16;

/// A command for a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ask {
    /// The node's name.
    pub node: String,
    /// The command line.
    pub command: String,
}

impl Ask {
    fn of(node: &str, command: impl Into<String>) -> Ask {
        Ask { node: node.to_owned(), command: command.into() }
    }
}

/// A continuous stream of requests to one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stream {
    /// The node's name.
    pub node: String,
    /// The key that the requests write and read.
    pub key: String,
}

/// The results of a command and of the requests that ran during it.
#[derive(Debug, Clone, Default)]
pub struct ResultsUnderLoad {
    /// The result of the command.
    pub asked: NodeCommand,
    /// The command's start and end times, measured from the same instant as the times in
    /// `requests`.
    pub span: (Duration, Duration),
    /// The results of the requests, by node.
    pub requests: BTreeMap<String, Vec<Timed>>,
    /// Nodes to which no request could be sent, and why not.
    pub unreached: BTreeMap<String, String>,
}

/// The user interrupted the checks. Holds the prefix under which keys may remain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interrupted(pub String);

/// The interface through which the checks send commands to nodes.
pub trait Nodes {
    /// Runs the commands concurrently, each with timeout `limit`. Returns the results in order.
    fn ask(&self, requests: &[Ask], limit: Duration) -> Vec<NodeCommand>;

    /// Runs one command while `streams` send requests before, during and after it.
    fn ask_meanwhile(&self, ask: &Ask, streams: &[Stream], limit: Duration) -> ResultsUnderLoad;

    /// Returns whether the user has interrupted the run.
    fn interrupted(&self) -> bool {
        false
    }
}

/// Runs the eight checks. `roster` is the expected membership, and `run` is a unique ID for this
/// run's keys. `passive` skips the checks that make the leader resign. Fails if interrupted, after
/// trying to delete the keys.
pub fn verify(
    nodes: &dyn Nodes,
    roster: &Membership,
    run: &str,
    passive: bool,
    pace: Pace,
) -> Result<Vec<Verdict>, Interrupted> {
    let checker = Checks { nodes, roster, run, pace, keys: RefCell::default() };
    let verdicts = checker.checks(passive);
    checker.clean_up();
    verdicts
}

struct Checks<'a> {
    nodes: &'a dyn Nodes,
    roster: &'a Membership,
    run: &'a str,
    pace: Pace,
    /// The keys to delete at the end.
    keys: RefCell<BTreeSet<String>>,
}

/// The check results for one leadership transfer.
struct CheckedTransfer {
    /// The result of `Check::NoLeader`: requests waited for the new leader instead of failing.
    waited: Verdict,
    /// The result of `Check::Election`.
    elected: Verdict,
    /// Whether the transfer resulted in a new leader.
    is_new: bool,
    /// False if the transfer must be repeated, because it may not have overlapped with a request.
    is_conclusive: bool,
}

impl Checks<'_> {
    fn checks(&self, passive: bool) -> Result<Vec<Verdict>, Interrupted> {
        let mut verdicts = BTreeMap::new();
        self.find_earlier();
        verdicts.insert(Check::ProposerReachable, proposer_reachable(self.roster, &self.reach()));
        self.check_interrupt()?;
        verdicts.insert(Check::ClientRequest, client_request(&self.exchange()));
        self.check_interrupt()?;
        let mut elected = false;
        if passive {
            for check in Check::ALL.into_iter().filter(|check| check.disturbs()) {
                verdicts
                    .insert(check, Verdict::skipped(check, "--passive does not change the leader"));
            }
        } else {
            let moved = self.transfer_leadership();
            elected = moved.is_new;
            verdicts.insert(Check::NoLeader, moved.waited);
            verdicts.insert(Check::Election, moved.elected);
        }
        self.check_interrupt()?;
        let [phases, heard, learned] = self.probe(elected);
        verdicts.insert(Check::ProposerAcceptor, phases);
        verdicts.insert(Check::AcceptorReceives, heard);
        verdicts.insert(Check::AcceptorLearner, learned);
        self.check_interrupt()?;
        verdicts.insert(Check::LeaderKnows, leader_knows(self.roster, &self.watch()));
        self.check_interrupt()?;
        Ok(Check::ALL.into_iter().filter_map(|check| verdicts.remove(&check)).collect())
    }

    fn check_interrupt(&self) -> Result<(), Interrupted> {
        if self.nodes.interrupted() {
            Err(Interrupted(format!("{PREFIX}{}/", self.run)))
        } else {
            Ok(())
        }
    }

    /// Polls `poll` until it returns true, `limit` passes, or the user interrupts.
    fn settle(&self, limit: Duration, mut poll: impl FnMut() -> bool) {
        becomes_true(limit, POLL_INTERVAL, || poll() || self.nodes.interrupted());
    }

    fn all_nodes(&self) -> Vec<&str> {
        self.roster.members.iter().map(|node| node.name.as_str()).collect()
    }

    fn proposers(&self) -> Vec<&str> {
        self.roster.having("proposer")
    }

    /// Runs the same command on each named node.
    fn each(&self, names: &[&str], command: &str) -> BTreeMap<String, NodeCommand> {
        let requests: Vec<Ask> = names.iter().map(|name| Ask::of(name, command)).collect();
        let output = self.nodes.ask(&requests, QUERY_TIMEOUT);
        output.into_iter().map(|output| (output.node.clone(), output)).collect()
    }

    fn request(&self, node: &str, args: &str) -> NodeCommand {
        let request =
            Ask::of(node, format!("paxos {args} --timeout {}s", REQUEST_TIMEOUT.as_secs()));
        let mut output = self.nodes.ask(&[request], REQUEST_TIMEOUT + ROUND_TRIP);
        output.pop().unwrap_or_default()
    }

    fn statuses(&self, names: &[&str]) -> BTreeMap<String, NodeResponse> {
        let output = self.each(names, "paxos status -o json");
        output.into_iter().map(|(name, output)| (name, status(&output))).collect()
    }

    /// Fetches each node's recent events, going back at least to the position that `marks` holds
    /// for that node. For a node without such a position, fetches all recorded events.
    fn recordings(
        &self,
        names: &[&str],
        marks: &BTreeMap<String, Option<Mark>>,
    ) -> BTreeMap<String, Recording> {
        let mut recordings = BTreeMap::new();
        let mut names = names.to_vec();
        let mut lines = EVENTS_FIRST;
        loop {
            let output = self.each(&names, &format!("{RECORDER} --lines {lines}"));
            for (name, output) in output {
                let recording = recording(&output);
                let mark = marks.get(&name).copied().flatten().flatten();
                let is_enough = lines >= LOG_LINES_MAX
                    || recording.as_ref().map_or(true, |events| reaches(events, mark));
                if is_enough {
                    names.retain(|other| *other != name);
                    recordings.insert(name, recording);
                }
            }
            if names.is_empty() || lines >= LOG_LINES_MAX {
                return recordings;
            }
            lines = lines.saturating_mul(EVENTS_MORE).min(LOG_LINES_MAX);
        }
    }

    /// Returns the recorded events of phase 1 and of leader changes.
    fn histories(&self, names: &[&str]) -> BTreeMap<String, Recording> {
        let mut histories: BTreeMap<String, Recording> = BTreeMap::new();
        for word in HISTORY {
            let command = format!("{RECORDER} --lines {LOG_LINES_MAX} --grep {word}");
            for (name, output) in self.each(names, &command) {
                let history = histories.entry(name).or_insert_with(|| Ok(Vec::new()));
                match (&mut *history, recording(&output)) {
                    (Ok(events), Ok(more)) => events.extend(more),
                    (Ok(_), Err(error)) => *history = Err(error),
                    (Err(_), _) => {}
                }
            }
        }
        for events in histories.values_mut().flatten() {
            events.sort_by_key(|event| event.seq);
        }
        histories
    }

    /// Returns the position of each node's newest event, or `None` if the query fails.
    fn marks(&self, names: &[&str]) -> BTreeMap<String, Option<Mark>> {
        let output = self.each(names, &format!("{RECORDER} --lines 1"));
        let mark = |output: &NodeCommand| recording(output).and_then(|events| mark(&events)).ok();
        output.into_iter().map(|(name, output)| (name, mark(&output))).collect()
    }

    /// Returns a unique key for a check and node, and registers it for cleanup.
    fn key(&self, what: &str, node: &str) -> String {
        let key = format!("{PREFIX}{}/{what}/{node}", self.run);
        self.keys.borrow_mut().insert(key.clone());
        key
    }

    /// Queries the status, health, log and recorder of each proposer.
    fn reach(&self) -> Vec<ProposerResponses> {
        const COMMANDS: [&str; 4] = [
            "paxos status -o json",
            "paxos health",
            "paxos logs --lines 10",
            "paxos logs --protocol -o json --lines 10",
        ];
        let names = self.proposers();
        let all = |name: &&str| COMMANDS.map(|args| Ask::of(name, args));
        let requests: Vec<Ask> = names.iter().flat_map(all).collect();
        let outputs = self.nodes.ask(&requests, QUERY_TIMEOUT);
        let responses = |[output, health, log, recorder]: &[NodeCommand; 4]| ProposerResponses {
            node: output.node.clone(),
            status: status(output),
            health: health.clone(),
            log: log.clone(),
            recorder: recorder.clone(),
        };
        outputs.as_chunks().0.iter().map(responses).collect()
    }

    /// Writes a key through each proposer, and reads it back.
    fn exchange(&self) -> Vec<Exchange> {
        let names = self.proposers();
        let timeout = format!("--timeout {}s", REQUEST_TIMEOUT.as_secs());
        let keys: Vec<String> = names.iter().map(|name| self.key("client", name)).collect();
        let value = |name: &str| format!("through-{name}");
        let send = |command: &dyn Fn(&str, &str) -> String| -> Vec<NodeCommand> {
            let requests = names.iter().zip(&keys);
            let requests = requests
                .map(|(name, key)| Ask::of(name, format!("{} {timeout}", command(name, key))));
            self.nodes.ask(&requests.collect::<Vec<_>>(), REQUEST_TIMEOUT + ROUND_TRIP)
        };
        let puts = send(&|name, key| format!("paxos put {key} {}", value(name)));
        let gets = send(&|_, key| format!("paxos get {key}"));
        let exchange = |((name, put), get): ((&&str, NodeCommand), NodeCommand)| Exchange {
            value: value(name),
            put,
            get,
        };
        names.iter().zip(puts).zip(gets).map(exchange).collect()
    }

    /// Waits until a node reports a leader, and returns the leader's name.
    fn leader(&self) -> Option<String> {
        let names = self.proposers();
        let poll = || Ok::<_, !>(leader(&self.statuses(&names)));
        poll_until(self.pace.leader, POLL_INTERVAL, poll).unwrap_or_default()
    }

    /// Transfers leadership while other nodes are handling requests. Repeats the transfer if it was
    /// so fast that it may not have overlapped with any request.
    fn transfer_leadership(&self) -> CheckedTransfer {
        for _ in 1..TRANSFERS_MAX {
            let moved = self.transfer_once();
            // Never retry a failed check, because that could hide the failure.
            if moved.is_conclusive || !moved.elected.pass || self.nodes.interrupted() {
                return moved;
            }
        }
        self.transfer_once()
    }

    fn transfer_once(&self) -> CheckedTransfer {
        let mut transfer = Transfer { before: self.leader(), ..Transfer::default() };
        let sole_proposer = self.roster.sole_proposer();
        let marks = match sole_proposer {
            None => self.marks(&self.proposers()),
            // With only one proposer, leadership cannot be transferred. Set no starting positions,
            // so that the check searches all recorded events for that proposer's earlier election.
            Some(_) => BTreeMap::new(),
        };

        if let Some(before) = transfer.before.clone() {
            transfer.refused = if sole_proposer.is_none() { self.blocker(&before) } else { None };
            if let Some(why) = &transfer.refused {
                let waited = no_leader(self.roster, &transfer);
                let mut findings = Findings::default();
                findings.wrong(why);
                let elected = findings.verdict(Check::Election);
                return CheckedTransfer { waited, elected, is_new: false, is_conclusive: true };
            }
            // A sole proposer cannot resign, so send it a harmless query instead.
            let command = match sole_proposer {
                None => format!("paxos leader resign --timeout {}s", REQUEST_TIMEOUT.as_secs()),
                Some(_) => "paxos leader".to_owned(),
            };
            let request = Ask::of(&before, command);
            let limit = REQUEST_TIMEOUT + ROUND_TRIP;
            let done = self.nodes.ask_meanwhile(&request, &self.streams(&before), limit);
            transfer.requests = done.requests;
            transfer.unreached = done.unreached;
            if sole_proposer.is_none() {
                transfer.resigned = Some(done.asked);
                transfer.span = done.span;
            }
        }

        let mut elected = election(self.roster, &Campaigns::default());
        self.settle(self.pace.settle, || {
            let campaigns = self.campaigns(transfer.before.clone(), &marks);
            transfer.after = leader(&campaigns.statuses);
            elected = election(self.roster, &campaigns);
            elected.pass
        });
        let waited = no_leader(self.roster, &transfer);
        let is_new = transfer.moved();
        let is_conclusive = transfer.is_conclusive();
        CheckedTransfer { waited, elected, is_new, is_conclusive }
    }

    /// Returns the reason, if any, why the leader `before` must not resign. If enough acceptors are
    /// up for writes but not for an election, resigning would cause an outage.
    fn blocker(&self, before: &str) -> Option<String> {
        match self.statuses(&[before]).remove(before) {
            Some(Ok(status)) => {
                let quorum = &status.quorum;
                let reached = quorum.reachable;
                let all = quorum.acceptors;
                let needed = quorum.phase1;
                (reached < needed).then(|| {
                    ctl_hint!(
                        "{before} was not asked to resign: it reaches {reached} of {all} \
                         acceptors, and an election needs promises from {needed}; start or repair \
                         the others, which `{}` lists",
                        "status"
                    )
                })
            }
            Some(Err(error)) => Some(format!(
                "{before} was not asked to resign, because it does not report which nodes it \
                 reaches: {error}"
            )),
            None => None,
        }
    }

    /// Returns request streams for the followers, or for the leader if it is the only node.
    fn streams(&self, leader: &str) -> Vec<Stream> {
        let mut names = self.all_nodes();
        if names.len() > 1 {
            names.retain(|name| *name != leader);
        }
        names.truncate(STREAMS_MAX);
        let stream = |name| Stream { node: String::from(name), key: self.key("waits", name) };
        names.into_iter().map(stream).collect()
    }

    /// Collects each proposer's events since `marks`, and each node's status. `before` is the
    /// leader before the transfer.
    fn campaigns(
        &self,
        before: Option<String>,
        marks: &BTreeMap<String, Option<Mark>>,
    ) -> Campaigns {
        let mut recordings = self.recordings(&self.proposers(), marks);
        for (name, mark) in marks {
            let Some(recording) = recordings.get_mut(name) else { continue };
            match (&mut *recording, mark) {
                (Ok(events), Some(mark)) => *recording = after(events, *mark),
                (Ok(_), None) => *recording = Err("it did not respond earlier".to_owned()),
                (Err(_), _) => {}
            }
        }
        Campaigns { before, recordings, statuses: self.statuses(&self.all_nodes()) }
    }

    /// Writes through the leader for the duration `pace.watch`, while sampling each proposer's
    /// state and election counter.
    fn watch(&self) -> LeaderWatch {
        let names = self.proposers();
        let mut watch = LeaderWatch { leader: self.leader(), ..LeaderWatch::default() };
        let Some(leader) = watch.leader.clone() else { return watch };
        let key = self.key("watch", &leader);
        let begun = Instant::now();
        self.settle(self.pace.watch, || {
            watch.writes.push(self.request(&leader, &format!("put {key} {}", watch.writes.len())));
            for (name, status) in self.statuses(&names) {
                let state = status.map(|status| (status.state, status.leader));
                watch.states.entry(name).or_default().push(state);
            }
            for (name, output) in self.each(&names, "paxos metrics") {
                watch.elections.entry(name).or_default().push(elections(&output));
            }
            watch.span = begun.elapsed();
            false
        });
        watch
    }

    /// Makes a test write and traces it through the leader, acceptors and learners. `elected` is
    /// true if this run has just caused an election.
    fn probe(&self, elected: bool) -> [Verdict; 3] {
        let all_nodes = self.all_nodes();
        let mut probe = Probe {
            leader: self.leader(),
            marks: self.marks(&all_nodes),
            value: format!("seen-{}", self.run),
            elected,
            ..Probe::default()
        };
        let Some(leader) = probe.leader.clone() else { return self.evaluate(&probe) };
        let key = self.key("probe", &leader);

        // The checks need all events of a slot, but read only those after the recorder positions in
        // `marks`. They would thus miss some events of slots that are already in flight. Make an
        // extra write to get past those slots, and examine only the slots after it.
        probe.write = self.request(&leader, &format!("put {key} marked-{}", self.run));
        if !probe.write.done() {
            return self.evaluate(&probe);
        }
        let before = self.chosen(&leader);
        probe.write = self.request(&leader, &format!("put {key} {}", probe.value));
        if !probe.write.done() {
            return self.evaluate(&probe);
        }

        // Determine the range of slots only once. If each poll extended the range to include other
        // clients' new writes, even a healthy learner might always appear to be behind.
        self.settle(self.pace.settle, || {
            let slots = before.zip(self.chosen(&leader)).map(|(before, last)| (before + 1, last));
            probe.slots = slots.filter(|(first, last)| first <= last);
            probe.slots.is_some()
        });

        let mut voters = self.roster.having("acceptor");
        if !voters.contains(&&*leader) {
            voters.push(&leader);
        }
        let mut verdicts = self.evaluate(&probe);
        self.settle(self.pace.settle, || {
            probe.history = self.histories(&voters);
            probe.recordings = self.recordings(&all_nodes, &probe.marks);
            probe.statuses = self.statuses(&all_nodes);
            probe.reads = self.each(
                &self.roster.having("learner"),
                &format!("paxos get {key} --consistency local"),
            );
            verdicts = self.evaluate(&probe);
            verdicts.iter().all(|verdict| verdict.pass)
        });
        verdicts
    }

    /// Returns the last slot of the node's chosen prefix.
    fn chosen(&self, node: &str) -> Option<u64> {
        let status = self.statuses(&[node]).remove(node)?;
        Some(status.ok()?.chosen_slot)
    }

    fn evaluate(&self, probe: &Probe) -> [Verdict; 3] {
        [
            proposer_acceptor(self.roster, probe),
            acceptor_receives(self.roster, probe),
            acceptor_learner(self.roster, probe),
        ]
    }

    /// Finds leftover keys from earlier runs, and adds them to the keys to delete.
    fn find_earlier(&self) {
        let command = format!("paxos list {PREFIX} --keys-only --limit {EARLIER_MAX}");
        let listed = self.each(&self.proposers(), &command);
        let lines =
            listed.values().find(|output| output.done()).map_or("", |output| &*output.stdout);
        // Skip keys that contain special characters. `verify` did not write them, and they would be
        // unsafe to put in the command line of `paxos delete`.
        let plain = |c: char| c.is_ascii_alphanumeric() || "_/.-".contains(c);
        let keys = lines.lines().filter(|key| key.starts_with(PREFIX) && key.chars().all(plain));
        self.keys.borrow_mut().extend(keys.map(str::to_owned));
    }

    /// Deletes the test keys. Leftovers are harmless, and the next run deletes them.
    fn clean_up(&self) {
        let names = self.proposers();
        let statuses = self.statuses(&names);
        let responsive = statuses.iter().find(|(_, status)| status.is_ok()).map(|(name, _)| name);
        let Some(node) = leader(&statuses).or_else(|| responsive.cloned()) else { return };
        let keys = self.keys.borrow();
        let timeout = REQUEST_TIMEOUT.as_secs();
        let delete =
            |key: &String| Ask::of(&node, format!("paxos delete {key} --timeout {timeout}s"));
        let requests: Vec<Ask> = keys.iter().map(delete).collect();
        for requests in requests.chunks(DELETES_AT_ONCE) {
            let _ = self.nodes.ask(requests, REQUEST_TIMEOUT + ROUND_TRIP);
        }
    }
}

//! A fake cluster for `paxos-ctl verify`, with one injected fault.
//!
//! The fake responds to commands and records protocol events like real nodes, but runs no protocol.
//! It can therefore show faults that cannot be induced in a real node, such as responding "Not the
//! leader", leading without votes, or disagreeing with all peers.

use paxos_ssh_controller::facts::observe::membership::{MemberRoles, Membership};
use paxos_ssh_controller::tools::verify::transfer::Timed;
use paxos_ssh_controller::tools::verify::verdict::NodeCommand;
use paxos_ssh_controller::tools::verify::{Ask, Nodes, ResultsUnderLoad, Stream};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// A fault of the fake cluster. The first field, if there is one, is the affected node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The cluster is healthy.
    None,
    /// The node does not respond.
    Unresponsive(&'static str),
    /// The node responds, but denies access to its logs.
    DeniesLogs(&'static str),
    /// Client requests fail on the node.
    RejectsRequests(&'static str),
    /// The node returns wrong results for reads.
    ReturnsStaleValues(&'static str),
    /// During a leader change, the node responds "Not the leader".
    RespondsNotTheLeader(&'static str),
    /// During a leader change, requests fail on the node.
    FailsDuringTransfer(&'static str),
    /// The node never responds to requests that arrived during a leader change.
    HangsDuringTransfer(&'static str),
    /// The leader ignores the request to resign.
    IgnoresResign,
    /// The leader was elected with only one promise.
    LeadsWithoutQuorum,
    /// The node acts as a second leader.
    SecondLeader(&'static str),
    /// The node campaigns forever without winning.
    CampaignsWithoutBackoff(&'static str),
    /// The first node reports the second as the leader.
    ReportsWrongLeader(&'static str, &'static str),
    /// The leader reports that it is a follower.
    LeaderReportsFollower,
    /// The node campaigns although there is a leader.
    Campaigns(&'static str),
    /// The leader keeps starting elections.
    LeaderCampaigns,
    /// The node receives no messages from proposers.
    ReceivesNothing(&'static str),
    /// The node's responses do not reach the leader.
    ResponsesLost(&'static str),
    /// The node learns no chosen values.
    LearnsNothing(&'static str),
    /// The node learns values but does not apply them.
    DoesNotApply(&'static str),
    /// The node stores a wrong value.
    StoresWrongValue(&'static str),
    /// Not a fault: other clients write all the time, and learners learn a moment later.
    ConcurrentWrites,
    /// Too few acceptors are reachable to elect a leader.
    TooFewReachable,
    /// No request happens to be in flight when leadership moves.
    NoRequestInFlight,
    /// No request can be sent to the node.
    Unreachable(&'static str),
    /// The leader resigns and is elected again.
    LeaderReelected,
    /// The leader resigns, and no node takes over.
    NoSuccessor,
    /// The winner of the election does not record that it leads.
    WinNotRecorded,
    /// A leader that votes records no vote of its own.
    LeaderVoteNotRecorded,
    /// The node learns what is chosen, but is never asked to vote.
    ReceivesOnlyChosen(&'static str),
    /// Only the first acceptor accepts.
    OnlyOneAccepts,
    /// The node campaigns although there is a leader, and sometimes returns no metrics.
    CampaignsWithFlakyMetrics(&'static str),
    /// The phase 1 quorum is larger than in the inventory.
    LargerQuorums,
    /// The node has more roles than the inventory gives it.
    ExtraRoles(&'static str),
    /// The node is in the inventory but is not a member.
    MissingMember(&'static str),
    /// There is a member that is not in the inventory.
    UnlistedMember,
}

pub(super) struct FakeCluster {
    fault: Fault,
    pub(super) membership: Membership,
    pub(super) state: RefCell<State>,
    /// The number of commands after which the user interrupts the run.
    pub(super) interrupt_after: usize,
}

#[derive(Default)]
pub(super) struct State {
    leader: String,
    ballot_counter: u64,
    ballot: u64,
    /// The last chosen slot.
    slot: u64,
    metrics_polls: u64,
    /// The number of elections that each node has started.
    elections: BTreeMap<String, u64>,
    pub(super) values: BTreeMap<String, String>,
    /// The protocol events of each node.
    events: BTreeMap<String, Vec<Value>>,
    /// All commands that the cluster has received.
    pub(super) commands: Vec<String>,
    event_count: u64,
}

impl State {
    /// Records a protocol event at `node`, as `paxos logs --protocol` would show it. `event` is
    /// `sent`, `received` or `local`, and `slots` are the first and the last slot.
    fn record(&mut self, node: &str, event: &str, what: &str, peers: &[&str], slots: (u64, u64)) {
        self.event_count += 1;
        let node_events = self.events.entry(node.to_owned()).or_default();
        // Timestamps run backwards, to prove that no check depends on them.
        let event = json!({
            "at": format!("2026-11-25T00:00:00.{:06}Z", 999_999 - self.event_count), "node": node,
            "seq": node_events.len(), "event": event, "what": what, "peers": peers,
            "ballot": self.ballot.to_string(), "first": slots.0, "last": slots.1,
        });
        node_events.push(event);
    }
}

const ROLES: [&str; 3] = ["proposer", "acceptor", "learner"];

/// Builds a cluster with majority quorums. Each node is given as its name and the initials of its
/// roles, such as `"pal"` for proposer, acceptor and learner.
pub(super) fn membership(nodes: &[(&str, &str)]) -> Membership {
    let member = |(name, roles): &(&str, &str)| MemberRoles {
        name: (*name).to_owned(),
        address: "h:1".to_owned(),
        roles: ROLES
            .into_iter()
            .filter(|role| roles.contains(&role[..1]))
            .map(str::to_owned)
            .collect(),
    };
    let members: Vec<MemberRoles> = nodes.iter().map(member).collect();
    let majority = members.iter().filter(|node| node.has("acceptor")).count() / 2 + 1;
    Membership { members, phase1: majority, phase2: majority }
}

/// Three proposers, three acceptors, two learners and a client.
pub(super) fn separate_roles() -> Membership {
    membership(&[
        ("p1", "p"),
        ("p2", "p"),
        ("p3", "p"),
        ("a1", "a"),
        ("a2", "a"),
        ("a3", "a"),
        ("l1", "l"),
        ("l2", "l"),
        ("c1", ""),
    ])
}

impl FakeCluster {
    /// Creates a cluster in which the first proposer has been elected.
    pub(super) fn new(membership: Membership, fault: Fault) -> FakeCluster {
        let cluster = FakeCluster {
            fault,
            membership,
            state: RefCell::default(),
            interrupt_after: usize::MAX,
        };
        let first = cluster.proposers()[0].clone();
        cluster.elect(&first);
        cluster
    }

    /// Returns the nodes that have this role.
    fn names(&self, role: &str) -> Vec<String> {
        self.membership.having(role).into_iter().map(str::to_owned).collect()
    }

    fn proposers(&self) -> Vec<String> {
        self.names("proposer")
    }

    /// Records one phase of Paxos: the request from the leader and the responses of the acceptors,
    /// each at both its sender and its receiver.
    fn record_phase(&self, leader: &str, (request, response): (&str, &str), slots: (u64, u64)) {
        let mut state = self.state.borrow_mut();
        let acceptors = self.names("acceptor");
        let others: Vec<&str> =
            acceptors.iter().map(String::as_str).filter(|name| *name != leader).collect();
        let leader_is_acceptor = acceptors.iter().any(|name| name == leader);
        if leader_is_acceptor && self.fault != Fault::LeaderVoteNotRecorded {
            state.record(leader, "sent", response, &[leader], slots);
        }
        if others.is_empty() {
            return;
        }
        state.record(leader, "sent", request, &others, slots);
        for acceptor in others {
            if self.fault.affects(Fault::ReceivesNothing, acceptor)
                || self.fault.affects(Fault::Unresponsive, acceptor)
            {
                continue;
            }
            if self.fault.affects(Fault::ReceivesOnlyChosen, acceptor) {
                state.record(acceptor, "received", "chosen", &[leader], slots);
                continue;
            }
            state.record(acceptor, "received", request, &[leader], slots);
            if self.fault == Fault::OnlyOneAccepts && response == "accepted" && acceptor != "a1" {
                continue;
            }
            state.record(acceptor, "sent", response, &[leader], slots);
            let loses_promises = self.fault == Fault::LeadsWithoutQuorum && response == "promise";
            if !self.fault.affects(Fault::ResponsesLost, acceptor)
                && (!loses_promises || acceptor == "a1")
            {
                state.record(leader, "received", response, &[acceptor], slots);
            }
        }
    }

    /// Records an election that `winner` wins.
    fn elect(&self, winner: &str) {
        {
            let mut state = self.state.borrow_mut();
            state.ballot_counter += 1;
            state.ballot = state.ballot_counter * 100 + 1;
            *state.elections.entry(winner.to_owned()).or_default() += 1;
            let slots = (state.slot + 1, state.slot + 1);
            state.record(winner, "local", "campaigns", &[], slots);
        }
        let next = self.state.borrow().slot + 1;
        self.record_phase(winner, ("prepare", "promise"), (next, next));
        let mut state = self.state.borrow_mut();
        if self.fault != Fault::WinNotRecorded {
            state.record(winner, "local", "leads", &[], (next, next));
        }
        state.leader = winner.to_owned();
        for other in self.proposers().iter().filter(|other| *other != winner) {
            if self.fault.affects(Fault::SecondLeader, other) {
                state.record(other, "local", "campaigns", &[], (next, next));
                state.record(other, "received", "promise", &["a1", "a2"], (next, next));
                state.record(other, "local", "leads", &[], (next, next));
            } else if self.fault.affects(Fault::CampaignsWithoutBackoff, other) {
                state.record(other, "local", "campaigns", &[], (next, next));
            } else {
                state.record(other, "local", "follows", &[winner], (next, next));
            }
        }
    }

    /// Stores a value, and records how it is accepted and learned.
    fn write(&self, key: &str, value: &str) {
        let (leader, slot) = {
            let mut state = self.state.borrow_mut();
            state.slot += 1;
            state.values.insert(key.to_owned(), value.to_owned());
            (state.leader.clone(), state.slot)
        };
        self.record_phase(&leader, ("accept", "accepted"), (slot, slot));
        let mut state = self.state.borrow_mut();
        let learning_lag = u64::from(self.fault == Fault::ConcurrentWrites);
        let slot = slot - learning_lag.min(slot - 1);
        for node in self.membership.members.iter().map(|member| member.name.as_str()) {
            if !self.fault.affects(Fault::LearnsNothing, node) {
                state.record(node, "local", "learned", &[], (slot, slot));
            }
        }
    }

    /// Returns the output of `paxos status -o json`.
    fn status(&self, node: &str) -> Value {
        let state = self.state.borrow();
        let member = self.membership.members.iter().find(|member| member.name == node).unwrap();
        let leads = state.leader == node;
        let node_state = match member.roles.first().map(String::as_str) {
            _ if leads && self.fault != Fault::LeaderReportsFollower => "leader",
            Some("proposer") => "follower",
            Some(other) => other,
            None => "client",
        };
        let reported_leader = match self.fault {
            Fault::ReportsWrongLeader(faulty, wrong_leader) if faulty == node => wrong_leader,
            _ => &state.leader,
        };
        let apply_lag = u64::from(self.fault.affects(Fault::DoesNotApply, node));
        let reported_leader = (!reported_leader.is_empty()).then_some(reported_leader);
        let reachable = if self.fault == Fault::TooFewReachable { 1 } else { 3 };
        let extra_quorum = usize::from(self.fault == Fault::LargerQuorums);
        let mut members: Vec<Value> =
            self.membership.members.iter().filter_map(|member| self.member_json(member)).collect();
        if self.fault == Fault::UnlistedMember {
            members.push(
                self.member_json(&MemberRoles { name: "x4".to_owned(), ..member.clone() }).unwrap(),
            );
        }
        json!({
            "cluster": "made-up", "cluster_id": null, "node": node, "id": "1", "roles": [],
            "state": node_state, "leader": reported_leader,
            "ballot": {"number": state.ballot.to_string(), "counter": 1, "proposer": 1},
            "chosen_slot": state.slot, "applied_slot": state.slot - apply_lag, "revision": null,
            "quorum": {"phase1": self.membership.phase1 + extra_quorum,
                       "phase2": self.membership.phase2,
                       "acceptors": 3, "reachable": reachable, "unreachable_members": []},
            "members": members, "health": "healthy", "why": "", "next": "", "uptime_seconds": 1.0,
            "version": "0",
        })
    }

    /// Returns a member's entry in the status JSON.
    fn member_json(&self, member: &MemberRoles) -> Option<Value> {
        let has_extra_roles = self.fault.affects(Fault::ExtraRoles, &member.name);
        let roles: Vec<&str> =
            ROLES.into_iter().filter(|role| has_extra_roles || member.has(role)).collect();
        (!self.fault.affects(Fault::MissingMember, &member.name)).then(|| {
            json!({
                "name": member.name, "id": "1", "roles": roles, "address": "h:1", "state": "up",
                "rtt_seconds": null, "chosen_slot": null, "applied_slot": null,
                "last_heard_seconds": null,
            })
        })
    }

    /// Returns the output of `paxos metrics`. A node that keeps campaigning reports a higher number
    /// of elections at each poll.
    fn metrics(&self, node: &str) -> String {
        let mut state = self.state.borrow_mut();
        state.metrics_polls += 1;
        let is_flaky = self.fault.affects(Fault::CampaignsWithFlakyMetrics, node);
        // Three nodes are polled in turn, so this hides every second poll of one node.
        if is_flaky && (state.metrics_polls - 1) / 3 % 2 == 1 {
            return String::new();
        }
        let counted = state.elections.get(node).copied().unwrap_or_default();
        let leads = self.fault == Fault::LeaderCampaigns && state.leader == node;
        let campaigns = leads || is_flaky || self.fault.affects(Fault::Campaigns, node);
        let extra_elections = if campaigns { state.metrics_polls } else { 0 };
        format!("paxos_is_leader 1\npaxos_elections_started_total {}\n", counted + extra_elections)
    }

    /// Returns the exit code and standard output of a `paxos` command on this node.
    fn respond(&self, node: &str, args: &[&str]) -> (i32, String) {
        let protocol = args.contains(&"--protocol");
        match args[1] {
            "status" => (0, self.status(node).to_string()),
            "health" => (0, "healthy\n".to_owned()),
            "logs" if self.fault.affects(Fault::DeniesLogs, node) => {
                let error = json!({"code": "denied", "message": "may not", "hint": "x"});
                (77, json!({"ok": false, "error": error}).to_string())
            }
            "logs" if protocol => {
                let value_of =
                    |flag| args.iter().position(|arg| *arg == flag).map(|at| args[at + 1]);
                let lines: usize = value_of("--lines").unwrap().parse().unwrap();
                let leads = self.state.borrow().leader == node;
                if leads && self.fault == Fault::ConcurrentWrites {
                    self.write("theirs", "x");
                }
                let state = self.state.borrow();
                let events = state.events.get(node).into_iter().flatten();
                let events: Vec<String> = events.map(|event| format!("{event}\n")).collect();
                let pattern = value_of("--grep");
                let is_match = |line: &&String| pattern.is_none_or(|text| line.contains(text));
                let matching: Vec<&String> = events.iter().filter(is_match).collect();
                let last = &matching[matching.len().saturating_sub(lines)..];
                (0, last.iter().map(|line| line.as_str()).collect())
            }
            "logs" => (0, "a line\n".to_owned()),
            "metrics" => (0, self.metrics(node)),
            "leader" => (0, format!("{}\n", self.state.borrow().leader)),
            _ if self.fault.affects(Fault::RejectsRequests, node) => {
                (69, "nobody serves it".to_owned())
            }
            "put" => {
                self.write(args[2], args[3]);
                (0, format!("revision {}\n", self.state.borrow().slot))
            }
            "get" if self.fault.affects(Fault::ReturnsStaleValues, node) => (0, "old\n".to_owned()),
            "get" if self.fault.affects(Fault::StoresWrongValue, node) => (0, "other\n".to_owned()),
            "get" => match self.state.borrow().values.get(args[2]) {
                Some(value) => (0, format!("{value}\n")),
                None => (3, String::new()),
            },
            "list" => {
                let state = self.state.borrow();
                (0, state.values.keys().map(|key| format!("{key}\n")).collect())
            }
            "delete" => {
                self.state.borrow_mut().values.remove(args[2]);
                (0, String::new())
            }
            other => panic!("{other} was not expected"),
        }
    }
}

impl Fault {
    /// Returns whether this fault is of the given kind and affects `node`.
    fn affects(self, kind: fn(&'static str) -> Fault, node: &str) -> bool {
        ["p1", "p2", "p3", "a1", "a2", "a3", "l1", "l2", "c1"]
            .into_iter()
            .any(|name| name == node && self == kind(name))
    }
}

impl Nodes for FakeCluster {
    fn ask(&self, requests: &[Ask], _limit: Duration) -> Vec<NodeCommand> {
        let run_one = |request: &Ask| {
            self.state.borrow_mut().commands.push(request.command.clone());
            let args: Vec<&str> = request.command.split(' ').collect();
            assert_eq!(args[0], "paxos");
            let (node, command) = (request.node.clone(), request.command.clone());
            if self.fault.affects(Fault::Unresponsive, &node) {
                let stderr = "it did not respond within 5s".to_owned();
                return NodeCommand { node, command, stderr, ..NodeCommand::default() };
            }
            let (exit, stdout) = self.respond(&node, &args);
            NodeCommand { node, command, exit: Some(exit), stdout, ..NodeCommand::default() }
        };
        requests.iter().map(run_one).collect()
    }

    fn interrupted(&self) -> bool {
        self.state.borrow().commands.len() > self.interrupt_after
    }

    /// Runs a command, normally `paxos leader resign`, while clients send requests to all nodes.
    /// The command takes from 10 ms to 50 ms on a made-up clock, and each node gets one request.
    fn ask_meanwhile(&self, ask: &Ask, streams: &[Stream], limit: Duration) -> ResultsUnderLoad {
        let ms = Duration::from_millis;
        if ask.command.contains("resign") && self.fault != Fault::IgnoresResign {
            let next = self.proposers().into_iter().find(|name| *name != ask.node).unwrap();
            let is_reelected = self.fault == Fault::LeaderReelected;
            self.elect(if is_reelected { &ask.node } else { &next });
            if self.fault == Fault::NoSuccessor {
                self.state.borrow_mut().leader.clear();
            }
        }
        let leader_query = Ask { node: ask.node.clone(), command: "paxos leader".to_owned() };
        let asked = NodeCommand {
            command: ask.command.clone(),
            ..self.ask(&[leader_query], limit).remove(0)
        };
        self.state.borrow_mut().commands.push(ask.command.clone());
        let timed_request = |node: &str| {
            let (answered, ok, text) = match self.fault {
                Fault::RespondsNotTheLeader(faulty) if faulty == node => {
                    (Some(ms(30)), false, "Not the leader, ask p2")
                }
                Fault::FailsDuringTransfer(faulty) if faulty == node => {
                    (Some(ms(30)), false, "nobody leads (no_quorum)")
                }
                Fault::HangsDuringTransfer(faulty) | Fault::Unresponsive(faulty)
                    if faulty == node =>
                {
                    (None, false, "x")
                }
                _ => (Some(ms(60)), true, ""),
            };
            let sent = if self.fault == Fault::NoRequestInFlight { ms(20) } else { ms(5) };
            Timed { sent, answered, ok, text: text.to_owned() }
        };
        let mut under_load =
            ResultsUnderLoad { asked, span: (ms(10), ms(50)), ..ResultsUnderLoad::default() };
        for Stream { node, .. } in streams {
            match self.fault.affects(Fault::Unreachable, node) {
                true => _ = under_load.unreached.insert(node.clone(), "refused".to_owned()),
                false => _ = under_load.requests.insert(node.clone(), vec![timed_request(node)]),
            }
        }
        under_load
    }
}

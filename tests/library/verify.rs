//! Runs the eight checks of `paxos-ctl verify` against a fake cluster. All must pass when it is
//! healthy. When a node misbehaves, the matching check must fail and identify that node.
//!
//! The fake responds and records events like real nodes, but runs no protocol. It can therefore
//! show faults that cannot be induced in a real node, such as responding "Not the leader", leading
//! without votes, or disagreeing with all peers.

use paxos_ssh::internal::controller::membership::{MemberRoles, Membership};
use paxos_ssh::internal::controller::verify::transfer::Timed;
use paxos_ssh::internal::controller::verify::verdict::{Check, NodeCommand, Verdict, report};
use paxos_ssh::internal::controller::verify::{
    Ask, Interrupted, Nodes, Pace, ResultsUnderLoad, Stream, verify,
};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The fake nodes answer at once; the leader is checked at least three times.
const PACE: Pace =
    Pace { leader: Duration::ZERO, settle: Duration::ZERO, watch: Duration::from_millis(400) };

/// A fault of the fake cluster. The first field, if there is one, is the affected node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The cluster is healthy.
    None,
    /// The node does not respond.
    Silent(&'static str),
    /// The node responds, but denies access to its logs.
    Secretive(&'static str),
    /// Client requests fail on the node.
    Refuses(&'static str),
    /// The node returns wrong results for reads.
    Forgets(&'static str),
    /// During a leader change, the node responds "Not the leader".
    SaysNotTheLeader(&'static str),
    /// During a leader change, requests fail on the node.
    FailsMeanwhile(&'static str),
    /// The node never responds to requests that arrived during a leader change.
    DropsMeanwhile(&'static str),
    /// The leader ignores the request to resign.
    Clings,
    /// The leader was elected with only one promise.
    LeadsWithoutVotes,
    /// The node acts as a second leader.
    LeadsToo(&'static str),
    /// The node campaigns forever without winning.
    KeepsTrying(&'static str),
    /// The first node reports the second as the leader.
    Follows(&'static str, &'static str),
    /// The leader reports that it is a follower.
    DoesNotKnow,
    /// The node campaigns although there is a leader.
    Campaigns(&'static str),
    /// The leader keeps starting elections.
    LeaderCampaigns,
    /// The node receives no messages from proposers.
    Deaf(&'static str),
    /// The node's responses do not reach the leader.
    Mute(&'static str),
    /// The node learns no chosen values.
    Ignorant(&'static str),
    /// The node learns values but does not apply them.
    Lags(&'static str),
    /// The node stores a wrong value.
    Corrupts(&'static str),
    /// Not a fault: other clients write all the time, and learners learn a moment later.
    Busy,
    /// Too few acceptors are reachable to elect a leader.
    FewReached,
    /// No request happens to be in flight when leadership moves.
    NothingUnderWay,
    /// No request can be sent to the node.
    Unreachable(&'static str),
    /// The leader resigns and is elected again.
    WinsAgain,
    /// The leader resigns, and no node takes over.
    NobodyWins,
    /// The winner of the election does not record that it leads.
    WinsUnseen,
    /// A leader that votes records no vote of its own.
    NoOwnVotes,
    /// The node learns what is chosen, but is never asked to vote.
    HearsOnlyChosen(&'static str),
    /// Only the first acceptor accepts.
    FewAccept,
    /// The node campaigns although there is a leader, and sometimes returns no metrics.
    CampaignsInSecret(&'static str),
    /// Quorums are larger than the inventory says.
    OtherQuorums,
    /// The node has more roles than the inventory gives it.
    OtherRoles(&'static str),
    /// The node is in the inventory but is not a member.
    NoMember(&'static str),
    /// There is a member that the inventory does not name.
    Stowaway,
}

/// The fake cluster.
struct Stand {
    fault: Fault,
    roster: Membership,
    state: RefCell<State>,
    /// The number of requests after which the user interrupts the run.
    patience: usize,
}

#[derive(Default)]
struct State {
    leader: String,
    counter: u64,
    ballot: u64,
    slot: u64,
    looks: u64,
    elections: BTreeMap<String, u64>,
    values: BTreeMap<String, String>,
    recorders: BTreeMap<String, Vec<Value>>,
    commands: Vec<String>,
    moment: u64,
}

impl State {
    fn record(&mut self, node: &str, event: &str, what: &str, peers: &[&str], run: (u64, u64)) {
        self.moment += 1;
        let recorder = self.recorders.entry(node.to_owned()).or_default();
        // Timestamps run backwards, to prove that no check depends on them.
        let event = json!({
            "at": format!("2026-11-25T00:00:00.{:06}Z", 999_999 - self.moment), "node": node,
            "seq": recorder.len(), "event": event, "what": what, "peers": peers,
            "ballot": self.ballot.to_string(), "first": run.0, "last": run.1,
        });
        recorder.push(event);
    }
}

const ROLES: [&str; 3] = ["proposer", "acceptor", "learner"];

fn roster(nodes: &[(&str, &str)]) -> Membership {
    let member = |(name, roles): &(&str, &str)| MemberRoles {
        name: (*name).to_owned(),
        address: "h:1".to_owned(),
        roles: ROLES.into_iter().filter(|r| roles.contains(&r[..1])).map(str::to_owned).collect(),
    };
    let members: Vec<MemberRoles> = nodes.iter().map(member).collect();
    let majority = members.iter().filter(|node| node.has("acceptor")).count() / 2 + 1;
    Membership { members, phase1: majority, phase2: majority }
}

/// Three proposers, three acceptors, two learners and a client.
fn apart() -> Membership {
    roster(&[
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

impl Stand {
    fn new(roster: Membership, fault: Fault) -> Stand {
        let stand = Stand { fault, roster, state: RefCell::default(), patience: usize::MAX };
        let first = stand.proposers()[0].clone();
        stand.elect(&first);
        stand
    }

    fn names(&self, role: &str) -> Vec<String> {
        self.roster.having(role).into_iter().map(str::to_owned).collect()
    }

    fn proposers(&self) -> Vec<String> {
        self.names("proposer")
    }

    /// Records a request from the leader and the acceptors' responses, on both sides.
    fn phase(&self, leader: &str, words: (&str, &str), run: (u64, u64)) {
        let mut state = self.state.borrow_mut();
        let acceptors = self.names("acceptor");
        let others: Vec<&str> =
            acceptors.iter().map(String::as_str).filter(|name| *name != leader).collect();
        let votes = acceptors.iter().any(|name| name == leader);
        if votes && self.fault != Fault::NoOwnVotes {
            state.record(leader, "sent", words.1, &[leader], run);
        }
        if others.is_empty() {
            return;
        }
        state.record(leader, "sent", words.0, &others, run);
        for acceptor in others {
            if self.fault.is(Fault::Deaf, acceptor) || self.fault.is(Fault::Silent, acceptor) {
                continue;
            }
            if self.fault.is(Fault::HearsOnlyChosen, acceptor) {
                state.record(acceptor, "received", "chosen", &[leader], run);
                continue;
            }
            state.record(acceptor, "received", words.0, &[leader], run);
            if self.fault == Fault::FewAccept && words.1 == "accepted" && acceptor != "a1" {
                continue;
            }
            state.record(acceptor, "sent", words.1, &[leader], run);
            let alone = self.fault == Fault::LeadsWithoutVotes && words.1 == "promise";
            if !self.fault.is(Fault::Mute, acceptor) && (!alone || acceptor == "a1") {
                state.record(leader, "received", words.1, &[acceptor], run);
            }
        }
    }

    fn elect(&self, winner: &str) {
        {
            let mut state = self.state.borrow_mut();
            state.counter += 1;
            state.ballot = state.counter * 100 + 1;
            *state.elections.entry(winner.to_owned()).or_default() += 1;
            let run = (state.slot + 1, state.slot + 1);
            state.record(winner, "local", "campaigns", &[], run);
        }
        let next = self.state.borrow().slot + 1;
        self.phase(winner, ("prepare", "promise"), (next, next));
        let mut state = self.state.borrow_mut();
        if self.fault != Fault::WinsUnseen {
            state.record(winner, "local", "leads", &[], (next, next));
        }
        state.leader = winner.to_owned();
        for other in self.proposers().iter().filter(|other| *other != winner) {
            if self.fault.is(Fault::LeadsToo, other) {
                state.record(other, "local", "campaigns", &[], (next, next));
                state.record(other, "received", "promise", &["a1", "a2"], (next, next));
                state.record(other, "local", "leads", &[], (next, next));
            } else if self.fault.is(Fault::KeepsTrying, other) {
                state.record(other, "local", "campaigns", &[], (next, next));
            } else {
                state.record(other, "local", "follows", &[winner], (next, next));
            }
        }
    }

    fn write(&self, key: &str, value: &str) {
        let (leader, slot) = {
            let mut state = self.state.borrow_mut();
            state.slot += 1;
            state.values.insert(key.to_owned(), value.to_owned());
            (state.leader.clone(), state.slot)
        };
        self.phase(&leader, ("accept", "accepted"), (slot, slot));
        let mut state = self.state.borrow_mut();
        let late = u64::from(self.fault == Fault::Busy);
        let slot = slot - late.min(slot - 1);
        for node in self.roster.members.iter().map(|role| role.name.as_str()) {
            if !self.fault.is(Fault::Ignorant, node) {
                state.record(node, "local", "learned", &[], (slot, slot));
            }
        }
    }

    fn status(&self, node: &str) -> Value {
        let state = self.state.borrow();
        let role = self.roster.members.iter().find(|role| role.name == node).unwrap();
        let leads = state.leader == node;
        let word = match role.roles.first().map(String::as_str) {
            _ if leads && self.fault != Fault::DoesNotKnow => "leader",
            Some("proposer") => "follower",
            Some(other) => other,
            None => "client",
        };
        let named = match self.fault {
            Fault::Follows(who, whom) if who == node => whom,
            _ => &state.leader,
        };
        let behind = u64::from(self.fault.is(Fault::Lags, node));
        let named = (!named.is_empty()).then_some(named);
        let reachable = if self.fault == Fault::FewReached { 1 } else { 3 };
        let larger = usize::from(self.fault == Fault::OtherQuorums);
        let mut members: Vec<Value> =
            self.roster.members.iter().filter_map(|role| self.member(role)).collect();
        if self.fault == Fault::Stowaway {
            members
                .push(self.member(&MemberRoles { name: "x4".to_owned(), ..role.clone() }).unwrap());
        }
        json!({
            "cluster": "made-up", "cluster_id": null, "node": node, "id": "1", "roles": [],
            "state": word, "leader": named,
            "ballot": {"number": state.ballot.to_string(), "counter": 1, "proposer": 1},
            "chosen_slot": state.slot, "applied_slot": state.slot - behind, "revision": null,
            "quorum": {"phase1": self.roster.phase1 + larger, "phase2": self.roster.phase2,
                       "acceptors": 3, "reachable": reachable, "unreachable_members": []},
            "members": members, "health": "healthy", "why": "", "next": "", "uptime_seconds": 1.0,
            "version": "0",
        })
    }

    /// Returns a member's entry in the status JSON.
    fn member(&self, role: &MemberRoles) -> Option<Value> {
        let more = self.fault.is(Fault::OtherRoles, &role.name);
        let roles: Vec<&str> = ROLES.into_iter().filter(|word| more || role.has(word)).collect();
        (!self.fault.is(Fault::NoMember, &role.name)).then(|| {
            json!({
                "name": role.name, "id": "1", "roles": roles, "address": "h:1", "state": "up",
                "rtt_seconds": null, "chosen_slot": null, "applied_slot": null,
                "last_heard_seconds": null,
            })
        })
    }

    fn metrics(&self, node: &str) -> String {
        let mut state = self.state.borrow_mut();
        state.looks += 1;
        let secret = self.fault.is(Fault::CampaignsInSecret, node);
        // Three nodes are polled in turn, so this hides every second poll of one node.
        if secret && (state.looks - 1) / 3 % 2 == 1 {
            return String::new();
        }
        let counted = state.elections.get(node).copied().unwrap_or_default();
        let leads = self.fault == Fault::LeaderCampaigns && state.leader == node;
        let campaigns = leads || secret || self.fault.is(Fault::Campaigns, node);
        let more = if campaigns { state.looks } else { 0 };
        format!("paxos_is_leader 1\npaxos_elections_started_total {}\n", counted + more)
    }

    fn answer(&self, node: &str, words: &[&str]) -> (i32, String) {
        let protocol = words.contains(&"--protocol");
        match words[1] {
            "status" => (0, self.status(node).to_string()),
            "health" => (0, "healthy\n".to_owned()),
            "logs" if self.fault.is(Fault::Secretive, node) => (
                77,
                json!({"ok": false, "error": {"code": "denied", "message": "may not", "hint": "x"}})
                    .to_string(),
            ),
            "logs" if protocol => {
                let after =
                    |flag| words.iter().position(|word| *word == flag).map(|at| words[at + 1]);
                let lines: usize = after("--lines").unwrap().parse().unwrap();
                let leads = self.state.borrow().leader == node;
                if leads && self.fault == Fault::Busy {
                    self.write("theirs", "x");
                }
                let state = self.state.borrow();
                let events = state.recorders.get(node).into_iter().flatten();
                let events: Vec<String> = events.map(|event| format!("{event}\n")).collect();
                let text = after("--grep");
                let wanted = |line: &&String| text.is_none_or(|text| line.contains(text));
                let wanted: Vec<&String> = events.iter().filter(wanted).collect();
                let last = &wanted[wanted.len().saturating_sub(lines)..];
                (0, last.iter().map(|line| line.as_str()).collect())
            }
            "logs" => (0, "a line\n".to_owned()),
            "metrics" => (0, self.metrics(node)),
            "leader" => (0, format!("{}\n", self.state.borrow().leader)),
            _ if self.fault.is(Fault::Refuses, node) => (69, "nobody serves it".to_owned()),
            "put" => {
                self.write(words[2], words[3]);
                (0, format!("revision {}\n", self.state.borrow().slot))
            }
            "get" if self.fault.is(Fault::Forgets, node) => (0, "old\n".to_owned()),
            "get" if self.fault.is(Fault::Corrupts, node) => (0, "other\n".to_owned()),
            "get" => match self.state.borrow().values.get(words[2]) {
                Some(value) => (0, format!("{value}\n")),
                None => (3, String::new()),
            },
            "list" => {
                let state = self.state.borrow();
                (0, state.values.keys().map(|key| format!("{key}\n")).collect())
            }
            "delete" => {
                self.state.borrow_mut().values.remove(words[2]);
                (0, String::new())
            }
            other => panic!("{other} was not expected"),
        }
    }
}

impl Fault {
    /// Returns whether this fault is of the given kind and affects `node`.
    fn is(self, kind: fn(&'static str) -> Fault, node: &str) -> bool {
        ["p1", "p2", "p3", "a1", "a2", "a3", "l1", "l2", "c1"]
            .into_iter()
            .any(|name| name == node && self == kind(name))
    }
}

impl Nodes for Stand {
    fn ask(&self, asks: &[Ask], _limit: Duration) -> Vec<NodeCommand> {
        let one = |ask: &Ask| {
            self.state.borrow_mut().commands.push(ask.command.clone());
            let words: Vec<&str> = ask.command.split(' ').collect();
            assert_eq!(words[0], "paxos");
            let (node, command) = (ask.node.clone(), ask.command.clone());
            if self.fault.is(Fault::Silent, &node) {
                let stderr = "it did not respond within 5s".to_owned();
                return NodeCommand { node, command, stderr, ..NodeCommand::default() };
            }
            let (exit, stdout) = self.answer(&node, &words);
            NodeCommand { node, command, exit: Some(exit), stdout, ..NodeCommand::default() }
        };
        asks.iter().map(one).collect()
    }

    fn interrupted(&self) -> bool {
        self.state.borrow().commands.len() > self.patience
    }

    fn ask_meanwhile(&self, ask: &Ask, streams: &[Stream], limit: Duration) -> ResultsUnderLoad {
        let at = Duration::from_millis;
        if ask.command.contains("resign") && self.fault != Fault::Clings {
            let next = self.proposers().into_iter().find(|name| *name != ask.node).unwrap();
            let again = self.fault == Fault::WinsAgain;
            self.elect(if again { &ask.node } else { &next });
            if self.fault == Fault::NobodyWins {
                self.state.borrow_mut().leader.clear();
            }
        }
        let leader = Ask { node: ask.node.clone(), command: "paxos leader".to_owned() };
        let asked =
            NodeCommand { command: ask.command.clone(), ..self.ask(&[leader], limit).remove(0) };
        self.state.borrow_mut().commands.push(ask.command.clone());
        let request = |node: &str| {
            let (answered, ok, text) = match self.fault {
                Fault::SaysNotTheLeader(who) if who == node => {
                    (Some(at(30)), false, "Not the leader, ask p2")
                }
                Fault::FailsMeanwhile(who) if who == node => {
                    (Some(at(30)), false, "nobody leads (no_quorum)")
                }
                Fault::DropsMeanwhile(who) | Fault::Silent(who) if who == node => {
                    (None, false, "x")
                }
                _ => (Some(at(60)), true, ""),
            };
            let sent = if self.fault == Fault::NothingUnderWay { at(20) } else { at(5) };
            Timed { sent, answered, ok, text: text.to_owned() }
        };
        let mut meanwhile =
            ResultsUnderLoad { asked, span: (at(10), at(50)), ..ResultsUnderLoad::default() };
        for Stream { node, .. } in streams {
            match self.fault.is(Fault::Unreachable, node) {
                true => _ = meanwhile.unreached.insert(node.clone(), "refused".to_owned()),
                false => _ = meanwhile.requests.insert(node.clone(), vec![request(node)]),
            }
        }
        meanwhile
    }
}

fn run(roster: Membership, fault: Fault, passive: bool) -> (Vec<Verdict>, Stand) {
    let stand = Stand::new(roster, fault);
    let verdicts = verify(&stand, &stand.roster, "1", passive, PACE);
    (verdicts.expect("nobody interrupts it"), stand)
}

fn failed(verdicts: &[Verdict]) -> BTreeSet<&'static str> {
    verdicts.iter().filter(|verdict| !verdict.pass).map(|verdict| verdict.check).collect()
}

#[track_caller]
fn demand_green(verdicts: &[Verdict]) {
    assert!(failed(verdicts).is_empty(), "{}", report(verdicts));
    let names: Vec<&str> = verdicts.iter().map(|verdict| verdict.check).collect();
    assert_eq!(names, Check::ALL.map(Check::name));
    assert!(verdicts.iter().all(|verdict| !verdict.evidence.is_empty()));
}

/// Asserts that exactly the expected checks fail, each with all its strings in one line of
/// evidence.
#[track_caller]
fn demand_red(fault: Fault, expected: &[(Check, &[&str])]) {
    demand_red_of(apart(), fault, expected);
}

/// Like `demand_red`, for the given members. Returns the commands that the cluster received.
#[track_caller]
fn demand_red_of(roster: Membership, fault: Fault, expected: &[(Check, &[&str])]) -> Vec<String> {
    let (verdicts, stand) = run(roster, fault, false);
    let wanted: BTreeSet<&str> = expected.iter().map(|(check, _)| check.name()).collect();
    assert_eq!(failed(&verdicts), wanted, "{fault:?}\n{}", report(&verdicts));
    for (check, words) in expected {
        let verdict = verdicts.iter().find(|verdict| verdict.check == check.name()).unwrap();
        let told = verdict.evidence.iter().filter(|line| line.starts_with("wrong: "));
        let all = |line: &&String| words.iter().all(|word| line.contains(word));
        assert!(told.clone().any(|line| all(&line)), "{fault:?}: {words:?}\n{}", report(&verdicts));
    }
    stand.state.take().commands
}

#[test]
fn a_healthy_cluster_of_separate_roles_passes_and_is_left_as_it_was() {
    let (verdicts, stand) = run(apart(), Fault::None, false);
    demand_green(&verdicts);
    assert!(verdicts.iter().all(|verdict| !verdict.skipped));
    let state = stand.state.borrow();
    assert!(state.values.is_empty(), "all keys are deleted: {:?}", state.values);
    let puts = state.commands.iter().filter(|command| command.contains(" put "));
    assert!(puts.clone().count() > 4 && puts.clone().all(|put| put.contains(" put _verify/1/")));
    assert!(state.commands.iter().any(|command| command.contains("leader resign")));
}

#[test]
fn a_healthy_cluster_of_all_role_nodes_passes() {
    let all = roster(&[("p1", "pal"), ("p2", "pal"), ("p3", "pal")]);
    demand_green(&run(all, Fault::None, false).0);
}

#[test]
fn one_node_alone_passes_and_is_not_asked_to_resign() {
    let (verdicts, stand) = run(roster(&[("p1", "pal")]), Fault::None, false);
    demand_green(&verdicts);
    assert!(!stand.state.borrow().commands.iter().any(|command| command.contains("resign")));
    let waits = verdicts.iter().find(|verdict| verdict.check == "no-leader").unwrap();
    assert!(waits.evidence[0].contains("p1 is the only proposer"), "{:?}", waits.evidence);
}

#[test]
fn a_passive_run_skips_what_moves_the_leader() {
    let (verdicts, stand) = run(apart(), Fault::None, true);
    demand_green(&verdicts);
    let skipped: Vec<&str> =
        verdicts.iter().filter(|verdict| verdict.skipped).map(|verdict| verdict.check).collect();
    assert_eq!(skipped, ["no-leader", "election"]);
    assert!(!stand.state.borrow().commands.iter().any(|command| command.contains("resign")));
    let json = serde_json::to_value(&verdicts).unwrap();
    assert_eq!(json[0]["check"], "proposer-reachable");
    assert_eq!(json[0].get("skipped"), None);
    assert_eq!(json[2]["skipped"], true);
    assert!(report(&verdicts).ends_with("\n6 passed, 0 failed, 2 skipped\n"));
}

#[test]
fn proposer_reachable_fails_for_one_that_hides_its_logs() {
    let expected: &[(Check, &[&str])] = &[
        (Check::ProposerReachable, &["p3", "paxos logs", "may not (denied)"]),
        (Check::Election, &["p3", "cannot read its recorded events"]),
    ];
    demand_red(Fault::Secretive("p3"), expected);
}

#[test]
fn a_silent_proposer_is_named_by_all_that_ask_it() {
    let expected: &[(Check, &[&str])] = &[
        (Check::ProposerReachable, &["p3", "status", "did not respond"]),
        (Check::ClientRequest, &["p3", "put", "no response"]),
        (Check::NoLeader, &["p3", "got no response"]),
        (Check::Election, &["p3"]),
    ];
    demand_red(Fault::Silent("p3"), expected);
}

#[test]
fn client_request_fails_for_one_that_refuses_or_forgets() {
    demand_red(Fault::Refuses("p3"), &[(Check::ClientRequest, &["p3", "put", "exit 69"])]);
    demand_red(Fault::Forgets("p3"), &[(Check::ClientRequest, &["p3", "old instead of"])]);
}

#[test]
fn no_leader_fails_when_requests_do_not_wait() {
    let check = Check::NoLeader;
    demand_red(Fault::SaysNotTheLeader("p3"), &[(check, &["p3", "Not the leader"])]);
    demand_red(Fault::FailsMeanwhile("l1"), &[(check, &["l1", "was refused", "no_quorum"])]);
    demand_red(Fault::DropsMeanwhile("c1"), &[(check, &["c1", "got no response"])]);
    demand_red(
        Fault::Unreachable("c1"),
        &[(check, &["c1", "no request could be sent", "refused"])],
    );
}

#[test]
fn no_leader_is_inconclusive_if_no_request_was_in_flight() {
    let nothing: &[&str] = &["no request was in flight"];
    let commands = demand_red_of(apart(), Fault::NothingUnderWay, &[(Check::NoLeader, nothing)]);
    let resigned = commands.iter().filter(|command| command.contains("resign"));
    assert_eq!(resigned.count(), 8, "it is tried a few times");
}

#[test]
fn the_leader_is_not_asked_to_resign_if_no_other_could_be_elected() {
    let why: &[&str] = &["p1 was not asked to resign", "reaches 1 of 3", "promises from 2"];
    let expected = [(Check::NoLeader, why), (Check::Election, why)];
    let commands = demand_red_of(apart(), Fault::FewReached, &expected);
    assert!(!commands.iter().any(|command| command.contains("resign")));
}

#[test]
fn an_election_without_a_new_leader_is_no_transfer() {
    let again: &[(Check, &[&str])] = &[
        (Check::NoLeader, &["p1 was asked to resign, but is still the leader"]),
        (Check::Election, &["p1 resigned and won again"]),
    ];
    demand_red(Fault::WinsAgain, again);
    let none: &[&str] = &["p1, p2, p3: none of them reports a leader"];
    let nobody: &[(Check, &[&str])] = &[
        (Check::NoLeader, &["p1 resigned, and there has been no leader since"]),
        (Check::Election, &["reports no node as the leader"]),
        (Check::ProposerAcceptor, none),
        (Check::LeaderKnows, none),
        (Check::AcceptorReceives, none),
        (Check::AcceptorLearner, none),
    ];
    demand_red(Fault::NobodyWins, nobody);
}

#[test]
fn proposer_reachable_fails_for_a_cluster_that_is_not_the_inventory_s() {
    let check = Check::ProposerReachable;
    let quorum: &[&str] = &["p1: its phase 1 quorum is 3 acceptors; the inventory says 2"];
    demand_red(Fault::OtherQuorums, &[(check, quorum)]);
    let roles: &[&str] = &["p1: l1 is proposer, acceptor, learner; the inventory says learner"];
    demand_red(Fault::OtherRoles("l1"), &[(check, roles)]);
    demand_red(
        Fault::NoMember("c1"),
        &[(check, &["p1: c1 is in the inventory, but is not a member"])],
    );
    demand_red(Fault::Stowaway, &[(check, &["p1: x4 is a member, but is not in the inventory"])]);
}

#[test]
fn the_vote_of_a_leader_is_checked_and_not_assumed() {
    let two = || roster(&[("p1", "pal"), ("p2", "pal")]);
    demand_green(&run(two(), Fault::None, false).0);
    let expected: &[(Check, &[&str])] = &[
        (Check::Election, &["p2", "promises from p1; 2 are needed"]),
        (Check::ProposerAcceptor, &["p2 leads and votes, and recorded no Promise of its own"]),
        (Check::AcceptorReceives, &["p2", "accepted nothing"]),
        (Check::AcceptorLearner, &["was accepted by p1; 2 are needed"]),
    ];
    demand_red_of(two(), Fault::NoOwnVotes, expected);
}

#[test]
fn an_acceptor_that_is_told_and_never_asked_is_named() {
    let expected: &[(Check, &[&str])] = &[
        (Check::ProposerAcceptor, &["p2 sent Accept to a3", "not seen"]),
        (Check::AcceptorReceives, &["a3", "no Prepare or Accept"]),
    ];
    demand_red(Fault::HearsOnlyChosen("a3"), expected);
}

#[test]
fn acceptor_learner_fails_where_no_quorum_accepted() {
    let expected: &[(Check, &[&str])] = &[
        (Check::ProposerAcceptor, &["a2 sent no Accepted to p2"]),
        (Check::AcceptorLearner, &["accepted by a1; 2 are needed"]),
    ];
    demand_red(Fault::FewAccept, expected);
}

#[test]
fn after_an_election_both_phases_are_seen_or_something_is_wrong() {
    let expected: &[(Check, &[&str])] = &[
        (Check::Election, &["p1, p2, p3: none recorded becoming the leader"]),
        (Check::ProposerAcceptor, &["p2: won the latest election"]),
    ];
    demand_red(Fault::WinsUnseen, expected);
    let (verdicts, _) = run(apart(), Fault::WinsUnseen, true);
    demand_green(&verdicts);
    let phases = verdicts.iter().find(|verdict| verdict.check == "proposer-acceptor").unwrap();
    assert!(phases.evidence[0].starts_with("phase 1: not seen"), "{:?}", phases.evidence);
}

#[test]
fn a_cluster_on_which_others_write_passes() {
    demand_green(&run(apart(), Fault::Busy, false).0);
}

#[test]
fn an_interrupted_run_has_no_verdicts_and_cleans_up() {
    let mut stand = Stand::new(apart(), Fault::None);
    stand.patience = 20;
    let stopped = verify(&stand, &stand.roster, "1", false, PACE);
    assert_eq!(stopped, Err(Interrupted("_verify/1/".to_owned())));
    let state = stand.state.borrow();
    assert!(state.values.is_empty(), "all keys are deleted: {:?}", state.values);
    assert!(!state.commands.iter().any(|command| command.contains("resign")));
}

#[test]
fn keys_left_by_an_earlier_run_are_deleted() {
    let stand = Stand::new(apart(), Fault::None);
    for key in ["_verify/0/probe/p1", "theirs", "_verify/a b"] {
        stand.state.borrow_mut().values.insert(key.to_owned(), "x".to_owned());
    }
    demand_green(&verify(&stand, &stand.roster, "1", true, PACE).expect("nobody interrupts it"));
    let state = stand.state.borrow();
    assert_eq!(state.values.keys().collect::<Vec<_>>(), ["_verify/a b", "theirs"]);
}

#[test]
fn a_leader_that_does_not_resign_fails_both_checks() {
    let expected: &[(Check, &[&str])] = &[
        (Check::NoLeader, &["p1", "is still the leader"]),
        (Check::Election, &["p1, p2, p3: none recorded becoming the leader"]),
    ];
    demand_red(Fault::Clings, expected);
}

#[test]
fn election_fails_without_votes_without_agreement_and_with_two_winners() {
    let check = Check::Election;
    let missing: &[&str] = &["p2", "promises from a1", "2 are needed"];
    let phases: &[&str] = &["a3 sent Promise to p2"];
    let expected = [(check, missing), (Check::ProposerAcceptor, phases)];
    demand_red(Fault::LeadsWithoutVotes, &expected);
    demand_red(Fault::LeadsToo("p3"), &[(check, &["several", "p2", "p3"])]);
    demand_red(Fault::KeepsTrying("p3"), &[(check, &["p3", "did not back off"])]);
    demand_red(
        Fault::Follows("a2", "p3"),
        &[(check, &["a2", "reports p3 as the leader", "p2 won"])],
    );
}

#[test]
fn leader_knows_fails_for_a_leader_in_doubt_and_for_a_rival() {
    let check = Check::LeaderKnows;
    demand_red(Fault::DoesNotKnow, &[(check, &["p2", "follower"])]);
    demand_red(Fault::LeaderCampaigns, &[(check, &["p2", "elections_started went from"])]);
    demand_red(Fault::Campaigns("p3"), &[(check, &["p3", "elections_started went from"])]);
    demand_red(Fault::CampaignsInSecret("p3"), &[(check, &["p3", "elections_started went from"])]);
}

#[test]
fn an_acceptor_that_does_not_hear_or_is_not_heard_is_named() {
    let deaf: &[(Check, &[&str])] = &[
        (Check::ProposerAcceptor, &["p2 sent Accept to a3", "not seen"]),
        (Check::AcceptorReceives, &["a3", "no Prepare or Accept"]),
    ];
    demand_red(Fault::Deaf("a3"), deaf);
    demand_red(
        Fault::Mute("a3"),
        &[(Check::ProposerAcceptor, &["a3 sent Accepted to p2", "not seen"])],
    );
}

#[test]
fn a_silent_acceptor_is_named_by_the_checks_of_acceptors() {
    let expected: &[(Check, &[&str])] = &[
        (Check::NoLeader, &["a3"]),
        (Check::Election, &["a3"]),
        (Check::ProposerAcceptor, &["a3"]),
        (Check::AcceptorReceives, &["a3"]),
    ];
    demand_red(Fault::Silent("a3"), expected);
}

#[test]
fn acceptor_learner_fails_for_a_learner_that_does_not_learn_apply_or_keep() {
    let check = Check::AcceptorLearner;
    demand_red(Fault::Ignorant("l2"), &[(check, &["l2", "did not learn slot"])]);
    demand_red(Fault::Lags("l2"), &[(check, &["l2", "applied up to slot"])]);
    demand_red(Fault::Corrupts("l2"), &[(check, &["l2", "other instead of"])]);
}

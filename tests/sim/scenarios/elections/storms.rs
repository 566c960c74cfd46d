//! Checks that elections do not repeat endlessly on flapping links, or on lossy links with high
//! latency.
//!
//! The production election policy is compared with a naive baseline (`Policy::Prototype`), using
//! the same Paxos core, links and seeds. In the baseline, each node checks for a leader every two
//! seconds without jitter, any node that has no leader starts an election, and all timeouts are
//! five seconds. The test measures how long nothing is chosen despite a steady load, and how often
//! a leader is elected.

use crate::runner::Runner;
use crate::trace::Trace;
use paxos_ssh::paxos::ballot::{ClusterId, Incarnation, NodeId, ProposerId, VoterGeneration};
use paxos_ssh::paxos::configuration::{Configuration, ConfigurationNumber, Genesis, Member, Roles};
use paxos_ssh::paxos::effects::{Effects, Note, Token};
use paxos_ssh::paxos::message::{Message, Statement};
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::record::{Record, Recovered};
use paxos_ssh::paxos::replica::{Replica, Start};
use paxos_ssh::paxos::timing::Timing;
use std::collections::{BTreeMap, BTreeSet};
use support::random::Random;

/// The length of one clock tick of the Paxos core.
const TICK_MICROS: u64 = 10_000;

/// The length of a full simulation: ten minutes. Normal test runs use `SHORT_TICKS`, which is one
/// minute.
const TICKS: u64 = 60_000;
const SHORT_TICKS: u64 = 6_000;

/// A run with at least this many seeds uses full-length simulations.
const WHOLE_FROM: u64 = 20;
const FEW_SEEDS: u64 = 4;

/// A period counts as leaderless if nothing is chosen for more than this many ticks. This is more
/// than twice the duration of a write on the slowest link.
const MISSING_TICKS: u64 = 100;

/// The production policy's leaderless time, excluding the first election, must be lower than the
/// baseline's by this factor.
const TIMES_BETTER: u64 = 20;

/// How the links misbehave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Links {
    /// Each link alternates between up and down every 50 ms to 2 s.
    Flap,
    /// Each link has a one-way delay of 200 ms and loses 5% of messages.
    Long,
}

impl Links {
    /// Returns the unavoidable leaderless ticks of the first election. On high-latency links these
    /// are three round trips: pre-vote, phase 1 and phase 2. With seven nodes, they alone would
    /// exceed the limit set by `TIMES_BETTER`.
    fn first_election(self) -> u64 {
        match self {
            Links::Flap => 0,
            Links::Long => 3 * 40,
        }
    }
}

/// The election policy: production (`Program`) or the naive baseline (`Prototype`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Policy {
    Program,
    Prototype,
}

/// How often a baseline node checks for a leader, in ticks.
const LOOKS_EVERY: u64 = 200;

impl Policy {
    fn timing(self, links: Links) -> Timing {
        match (self, links) {
            // The timeouts that `node::state::timeouts` would compute for these links.
            (Policy::Program, Links::Flap) => Timing { heartbeat: 5, election: 25, request: 12 },
            (Policy::Program, Links::Long) => Timing { heartbeat: 5, election: 400, request: 200 },
            (Policy::Prototype, _) => Timing { heartbeat: 100, election: 500, request: 500 },
        }
    }
}

/// The results of one simulation.
#[derive(Debug, Clone, Copy, Default)]
struct Outcome {
    /// Ticks without a leader.
    missing: u64,
    /// The number of successful elections.
    leaders: u64,
}

struct Storm {
    links: Links,
    policy: Policy,
    random: Random,
    micros: u64,
    nodes: BTreeMap<NodeId, (Replica<u64>, Effects<u64>)>,
    /// The messages in flight, keyed by arrival time and then by send order.
    queue: BTreeMap<(u64, u64), (NodeId, NodeId, Message<u64>)>,
    sent: u64,
    down: BTreeSet<(NodeId, NodeId)>,
    /// When each link changes next.
    changes: BTreeMap<(NodeId, NodeId), u64>,
    chosen: u64,
    leaders: u64,
}

fn genesis(count: u64) -> Genesis {
    let member = |id: u64| {
        let roles = Roles {
            proposer: ProposerId::new(id).ok(),
            acceptor: Some(VoterGeneration(id)),
            learner: true,
        };
        (NodeId(id), Member { name: format!("n{id}"), address: String::new(), roles })
    };
    let quorums = QuorumSystem::majority(count as u16).unwrap();
    let members = (1..=count).map(member).collect();
    let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
    Genesis { cluster: ClusterId(1), configuration, window: 64 }
}

impl Storm {
    fn new(seed: u64, count: u64, links: Links, policy: Policy) -> Storm {
        // Use the same seed for the links under both policies.
        let mut random = Random::new(seed);
        let nodes = (1..=count).map(|id| {
            let mut recovered = Recovered::default();
            let (genesis, generation) = (genesis(count), Some(VoterGeneration(id)));
            recovered.replay(Record::Genesis { genesis, generation }).unwrap();
            let end = recovered.end;
            let start = Start {
                id: NodeId(id),
                incarnation: Incarnation(seed * 100 + id),
                seed: seed * 1_000 + id,
                timing: policy.timing(links),
                recovered,
            };
            (NodeId(id), (Replica::new(start).unwrap(), Effects::new(end)))
        });
        let nodes = nodes.collect();
        let mut changes = BTreeMap::new();
        for a in 1..=count {
            for b in a + 1..=count {
                changes.insert((NodeId(a), NodeId(b)), random.between(50_000, 2_000_000));
            }
        }
        Storm {
            links,
            policy,
            random,
            micros: 0,
            nodes,
            queue: BTreeMap::new(),
            sent: 0,
            down: BTreeSet::new(),
            changes,
            chosen: 0,
            leaders: 0,
        }
    }

    fn flap(&mut self) {
        let now = self.micros;
        for (link, at) in &mut self.changes {
            while *at <= now {
                *at += self.random.between(50_000, 2_000_000);
                if !self.down.remove(link) {
                    self.down.insert(*link);
                }
            }
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: Message<u64>) {
        let is_down = self.down.contains(&(from.min(to), from.max(to)));
        let is_pre_vote = matches!(message, Message::Statement(Statement::PreVoteRequest { .. }));
        let delay = match self.links {
            Links::Flap if is_down => return,
            Links::Flap => self.random.between(200, 1_000),
            Links::Long if self.random.per_mille(50) => return,
            Links::Long => self.random.between(195_000, 205_000),
        };
        // The baseline campaigns without a pre-vote.
        if self.policy == Policy::Program || !is_pre_vote {
            self.sent += 1;
            self.queue.insert((self.micros + delay, self.sent), (from, to, message));
        }
    }

    /// Calls `what` on a replica and performs the resulting effects. Disk writes are instantaneous.
    fn act(&mut self, id: NodeId, what: impl FnOnce(&mut Replica<u64>, &mut Effects<u64>)) {
        let (replica, effects) = self.nodes.get_mut(&id).unwrap();
        what(replica, effects);
        replica.flush(effects);
        replica.persisted(effects.end(), effects);
        drop(effects.take_records());
        let (statements, pledges) = (effects.take_statements(), effects.take_pledges());
        let chosen = effects.take_chosen().last().map_or(0, |(slot, _)| slot.0);
        self.chosen = self.chosen.max(chosen);
        let led = |note: &Note| matches!(note, Note::Leading(_));
        self.leaders += effects.take_notes().iter().filter(|note| led(note)).count() as u64;
        drop((effects.take_rejected(), effects.take_reads(), effects.take_log_reads()));
        for said in statements {
            for to in said.to {
                self.send(id, to, said.statement.clone().into());
            }
        }
        for held in pledges {
            for to in held.to {
                self.send(id, to, held.pledge.clone().into());
            }
        }
    }

    fn tick(&mut self, tick: u64) {
        let until = tick * TICK_MICROS;
        while let Some(next) = self.queue.first_entry() {
            if next.key().0 > until {
                break;
            }
            let ((at, _), (from, to, message)) = next.remove_entry();
            self.micros = at;
            self.act(to, |replica, effects| replica.step(from, message, effects));
        }
        self.micros = until;
        if self.links == Links::Flap {
            self.flap();
        }
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in ids {
            let looks = self.policy == Policy::Prototype && tick.is_multiple_of(LOOKS_EVERY);
            self.act(id, |replica, effects| {
                replica.tick(effects);
                if looks && replica.status().leader.is_none() {
                    replica.campaign(effects);
                }
                if replica.is_leading() && tick.is_multiple_of(10) {
                    replica.propose(Token(tick), tick, effects);
                }
            });
        }
    }

    fn run(mut self, ticks: u64) -> Outcome {
        let (mut missing, mut last) = (0, (0, 0));
        for tick in 1..=ticks {
            self.tick(tick);
            if self.chosen > last.0 || tick == ticks {
                let gap = tick - last.1;
                missing += if gap > MISSING_TICKS { gap } else { 0 };
                last = (self.chosen, tick);
            }
        }
        Outcome { missing, leaders: self.leaders }
    }
}

pub fn elections_do_not_storm(runner: &Runner) {
    let seeds = runner.seeds(FEW_SEEDS);
    let is_whole = seeds.end - seeds.start >= WHOLE_FROM;
    let ticks = if is_whole { TICKS } else { SHORT_TICKS };
    // A replay needs `WHOLE_FROM` seeds, because fewer seeds would select the short simulation.
    let runner =
        Runner { seeds_per_replay: if is_whole { WHOLE_FROM } else { 1 }, ..runner.clone() };
    let mut wrong = Vec::new();
    for links in [Links::Flap, Links::Long] {
        for count in [3, 5, 7] {
            let sum = |policy| {
                let run = |seed, _: &Trace| Storm::new(seed, count, links, policy).run(ticks);
                let outcomes = runner.for_each_seed(FEW_SEEDS, run);
                outcomes.iter().fold(Outcome::default(), |sum, one| Outcome {
                    missing: sum.missing + one.missing,
                    leaders: sum.leaders + one.leaders,
                })
            };
            let (ours, theirs) = (sum(Policy::Program), sum(Policy::Prototype));
            let all = (seeds.end - seeds.start) * ticks;
            let tell = |outcome: Outcome| {
                let percent = outcome.missing as f64 * 100.0 / all as f64;
                let hours = all as f64 * TICK_MICROS as f64 / 3.6e9;
                let leaders = outcome.leaders as f64 / hours;
                format!("{percent:.2} % of the time without a leader, {leaders:.0} an hour")
            };
            println!("{links:?}, {count} nodes: {}; prototype: {}", tell(ours), tell(theirs));
            let avoidable =
                ours.missing.saturating_sub((seeds.end - seeds.start) * links.first_election());
            if is_whole && avoidable * TIMES_BETTER > theirs.missing {
                wrong.push(format!("{links:?}, {count} nodes: {ours:?} beside {theirs:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "[elections] {}", wrong.join("\n"));
}

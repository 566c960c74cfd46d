//! Checks that elections do not repeat endlessly on flapping links, or on lossy links with high
//! latency.
//!
//! The production election policy is compared with a naive baseline (`Policy::Baseline`), using
//! the same Paxos core, links and seeds. In the baseline, each node checks for a leader every two
//! seconds without jitter, any node that has no leader starts an election, and all timeouts are
//! five seconds. The test measures how long nothing is chosen despite a steady load, and how often
//! a leader is elected.
//!
//! The test drives bare Paxos replicas in a small simulator of its own, and does not use `World`.

use crate::runner::Runner;
use crate::trace::Trace;
use paxos_ssh_core::paxos::ballot::{ClusterId, Incarnation, NodeId, ProposerId, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{
    Configuration, ConfigurationNumber, Genesis, Member, Roles,
};
use paxos_ssh_core::paxos::effects::{Effects, Note, Token};
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_core::paxos::replica::{Replica, Start};
use paxos_ssh_core::paxos::timing::Timing;
use std::collections::{BTreeMap, BTreeSet};
use support::random::Random;

/// The length of one clock tick of the Paxos core.
const TICK_MICROS: u64 = 10_000;

/// The length of a full simulation: ten minutes. Normal test runs use `SHORT_TICKS`, which is one
/// minute.
const FULL_TICKS: u64 = 60_000;
const SHORT_TICKS: u64 = 6_000;

/// A run with at least this many seeds uses full-length simulations.
const FULL_LENGTH_SEEDS_MIN: u64 = 20;
const DEFAULT_SEEDS: u64 = 4;

/// A period counts as leaderless if nothing is chosen for more than this many ticks. This is more
/// than twice the duration of a write on the slowest link.
const LEADERLESS_AFTER_TICKS: u64 = 100;

/// The production policy's leaderless time, excluding the first election, must be lower than the
/// baseline's by this factor.
const TIMES_BETTER: u64 = 20;

/// How the links misbehave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Links {
    /// Each link alternates between up and down every 50 ms to 2 s.
    Flapping,
    /// Each link has a one-way delay of 200 ms and loses 5% of messages.
    HighLatency,
}

impl Links {
    /// Returns the unavoidable leaderless ticks of the first election. On high-latency links these
    /// are three round trips: pre-vote, phase 1 and phase 2. With seven nodes, they alone would
    /// exceed the limit set by `TIMES_BETTER`.
    fn first_election_ticks(self) -> u64 {
        match self {
            Links::Flapping => 0,
            // A round trip of 400 ms is 40 ticks.
            Links::HighLatency => 3 * 40,
        }
    }
}

/// The election policy under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Policy {
    Production,
    Baseline,
}

/// How often a baseline node checks for a leader, in ticks.
const LEADER_CHECK_TICKS: u64 = 200;

impl Policy {
    fn timing(self, links: Links) -> Timing {
        match (self, links) {
            // The timeouts that `node::state::timeouts` would compute for these links.
            (Policy::Production, Links::Flapping) => {
                Timing { heartbeat: 5, election: 25, request: 12 }
            }
            (Policy::Production, Links::HighLatency) => {
                Timing { heartbeat: 5, election: 400, request: 200 }
            }
            (Policy::Baseline, _) => Timing { heartbeat: 100, election: 500, request: 500 },
        }
    }
}

/// The results of one simulation.
#[derive(Debug, Clone, Copy, Default)]
struct Outcome {
    /// Ticks without a leader.
    leaderless_ticks: u64,
    /// The number of successful elections.
    elections: u64,
}

/// A cluster of replicas and the links between them.
struct Simulation {
    links: Links,
    policy: Policy,
    random: Random,
    now_micros: u64,
    nodes: BTreeMap<NodeId, (Replica<u64>, Effects<u64>)>,
    /// The messages in flight, keyed by arrival time and then by send order.
    in_flight: BTreeMap<(u64, u64), (NodeId, NodeId, Message<u64>)>,
    /// The number of messages sent so far.
    sent: u64,
    down_links: BTreeSet<(NodeId, NodeId)>,
    /// When each link changes next.
    next_flap_micros: BTreeMap<(NodeId, NodeId), u64>,
    /// The highest slot that is chosen.
    chosen: u64,
    elections: u64,
}

/// Returns the initial configuration: `count` nodes with all roles, and majority quorums.
pub fn genesis(count: u64) -> Genesis {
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

impl Simulation {
    fn new(seed: u64, count: u64, links: Links, policy: Policy) -> Simulation {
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
        let mut next_flap_micros = BTreeMap::new();
        for a in 1..=count {
            for b in a + 1..=count {
                next_flap_micros.insert((NodeId(a), NodeId(b)), random.between(50_000, 2_000_000));
            }
        }
        Simulation {
            links,
            policy,
            random,
            now_micros: 0,
            nodes,
            in_flight: BTreeMap::new(),
            sent: 0,
            down_links: BTreeSet::new(),
            next_flap_micros,
            chosen: 0,
            elections: 0,
        }
    }

    /// Toggles every link whose next change is due.
    fn flap(&mut self) {
        let now = self.now_micros;
        for (link, at) in &mut self.next_flap_micros {
            while *at <= now {
                *at += self.random.between(50_000, 2_000_000);
                if !self.down_links.remove(link) {
                    self.down_links.insert(*link);
                }
            }
        }
    }

    /// Queues a message with a random delay, unless the link drops it.
    fn send(&mut self, from: NodeId, to: NodeId, message: Message<u64>) {
        let is_down = self.down_links.contains(&(from.min(to), from.max(to)));
        let is_pre_vote = matches!(message, Message::Statement(Statement::PreVoteRequest { .. }));
        let delay = match self.links {
            Links::Flapping if is_down => return,
            Links::Flapping => self.random.between(200, 1_000),
            Links::HighLatency if self.random.per_mille(50) => return,
            Links::HighLatency => self.random.between(195_000, 205_000),
        };
        // The baseline campaigns without a pre-vote.
        if self.policy == Policy::Production || !is_pre_vote {
            self.sent += 1;
            self.in_flight.insert((self.now_micros + delay, self.sent), (from, to, message));
        }
    }

    /// Calls `action` on a replica and performs the resulting effects. Disk writes are
    /// instantaneous.
    fn with_replica(
        &mut self,
        id: NodeId,
        action: impl FnOnce(&mut Replica<u64>, &mut Effects<u64>),
    ) {
        let (replica, effects) = self.nodes.get_mut(&id).unwrap();
        action(replica, effects);
        replica.flush(effects);
        replica.persisted(effects.end(), effects);
        // No node restarts, so the log is not needed.
        drop(effects.take_records());
        let (statements, pledges) = (effects.take_statements(), effects.take_pledges());
        let chosen = effects.take_chosen().last().map_or(0, |(slot, _)| slot.0);
        self.chosen = self.chosen.max(chosen);
        let is_election = |note: &Note| matches!(note, Note::Leading(_));
        self.elections +=
            effects.take_notes().iter().filter(|note| is_election(note)).count() as u64;
        drop((effects.take_rejected(), effects.take_reads(), effects.take_log_reads()));
        for outgoing in statements {
            for to in outgoing.to {
                self.send(id, to, outgoing.statement.clone().into());
            }
        }
        for outgoing in pledges {
            for to in outgoing.to {
                self.send(id, to, outgoing.pledge.clone().into());
            }
        }
    }

    /// Delivers the messages that are due, and advances every replica's clock. A leader proposes a
    /// value every ten ticks.
    fn tick(&mut self, tick: u64) {
        let until = tick * TICK_MICROS;
        while let Some(next) = self.in_flight.first_entry() {
            if next.key().0 > until {
                break;
            }
            let ((at, _), (from, to, message)) = next.remove_entry();
            self.now_micros = at;
            self.with_replica(to, |replica, effects| replica.step(from, message, effects));
        }
        self.now_micros = until;
        if self.links == Links::Flapping {
            self.flap();
        }
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in ids {
            let checks_leader =
                self.policy == Policy::Baseline && tick.is_multiple_of(LEADER_CHECK_TICKS);
            self.with_replica(id, |replica, effects| {
                replica.tick(effects);
                if checks_leader && replica.status().leader.is_none() {
                    replica.campaign(effects);
                }
                if replica.is_leading() && tick.is_multiple_of(10) {
                    replica.propose(Token(tick), tick, effects);
                }
            });
        }
    }

    fn run(mut self, ticks: u64) -> Outcome {
        let (mut leaderless_ticks, mut last_chosen, mut last_progress_tick) = (0, 0, 0);
        for tick in 1..=ticks {
            self.tick(tick);
            if self.chosen > last_chosen || tick == ticks {
                let gap = tick - last_progress_tick;
                leaderless_ticks += if gap > LEADERLESS_AFTER_TICKS { gap } else { 0 };
                (last_chosen, last_progress_tick) = (self.chosen, tick);
            }
        }
        Outcome { leaderless_ticks, elections: self.elections }
    }
}

/// Runs both policies with 3, 5 and 7 nodes on both kinds of link. In a full-length run, production
/// must beat the baseline by the factor `TIMES_BETTER`. A short run only prints the results.
pub fn elections_do_not_storm(runner: &Runner) {
    let seeds = runner.seeds(DEFAULT_SEEDS);
    let is_full_length = seeds.end - seeds.start >= FULL_LENGTH_SEEDS_MIN;
    let ticks = if is_full_length { FULL_TICKS } else { SHORT_TICKS };
    // A replay needs `FULL_LENGTH_SEEDS_MIN` seeds, because fewer seeds would select the short
    // simulation.
    let runner = Runner {
        seeds_per_replay: if is_full_length { FULL_LENGTH_SEEDS_MIN } else { 1 },
        ..runner.clone()
    };
    let mut failures = Vec::new();
    for links in [Links::Flapping, Links::HighLatency] {
        for count in [3, 5, 7] {
            let sum = |policy| {
                let run = |seed, _: &Trace| Simulation::new(seed, count, links, policy).run(ticks);
                let outcomes = runner.for_each_seed(DEFAULT_SEEDS, run);
                outcomes.iter().fold(Outcome::default(), |sum, outcome| Outcome {
                    leaderless_ticks: sum.leaderless_ticks + outcome.leaderless_ticks,
                    elections: sum.elections + outcome.elections,
                })
            };
            let (production, baseline) = (sum(Policy::Production), sum(Policy::Baseline));
            let total_ticks = (seeds.end - seeds.start) * ticks;
            let describe = |outcome: Outcome| {
                let percent = outcome.leaderless_ticks as f64 * 100.0 / total_ticks as f64;
                let hours = total_ticks as f64 * TICK_MICROS as f64 / 3.6e9;
                let elections = outcome.elections as f64 / hours;
                format!("leaderless {percent:.2} % of the time, {elections:.0} elections an hour")
            };
            println!(
                "{links:?}, {count} nodes: {}; baseline: {}",
                describe(production),
                describe(baseline)
            );
            let avoidable = production
                .leaderless_ticks
                .saturating_sub((seeds.end - seeds.start) * links.first_election_ticks());
            if is_full_length && avoidable * TIMES_BETTER > baseline.leaderless_ticks {
                failures
                    .push(format!("{links:?}, {count} nodes: {production:?} against {baseline:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "[elections] {}", failures.join("\n"));
}

//! Injects one partial failure at one node while clients use the cluster. The healthy nodes must
//! keep serving, and the leader's status must report the failure. `docs/internals/testing.md` lists
//! the exact rules.
//!
//! The seed determines the cluster, the fault, the faulty node and the load.

use super::catalogue::{Fault, end_faults};
use super::clients::{Clients, TTL};
use crate::checks::violated;
use crate::runner::Runner;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{LARGE_VALUE_SEGMENT_BYTES, NodeRoles, Params};
use crate::world::requests::{Pending, put};
use bytes::Bytes;
use paxos_ssh::node::observe::status::Health;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::message::DiskHealth;
use paxos_ssh::store::outcome::Outcome;
use std::time::Duration;
use support::random::Random;

/// 1 Gbit/s.
const BYTES_PER_SECOND: u64 = 125_000_000;

const FAULT_LASTS: Duration = Duration::from_secs(20);

/// The longest allowed interruption of service: 5 s plus five election timeouts.
const SERVED_WITHIN: Duration = Duration::from_millis(6_250);

const UNREADY_WITHIN: Duration = Duration::from_secs(10);

const REPORTED_WITHIN: Duration = Duration::from_secs(15);

const HEALTHY_WITHIN: Duration = Duration::from_secs(30);

/// The interval between large writes. Their sizes (`LARGE_BYTES`) are chosen to saturate a
/// throttled link.
const LARGE_EVERY: Duration = Duration::from_millis(500);
const LARGE_BYTES: (u64, u64) = (100_000, 300_000);
const LARGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The limit on the bytes sent over a follower's throttled link, as a percentage of the bytes
/// written.
const RECEIVED_MAX: u64 = 120;

/// With five voters, a healthy leader may also crash this long after the fault begins. It restarts
/// after `CRASH_MICROS`.
const CRASH_AT: Duration = Duration::from_secs(7);
const CRASH_MICROS: u64 = 2_000_000;

/// Starts a cluster, and returns it with its leader. It has three nodes or, with `has_sites`, four
/// nodes (two per site) plus a witness.
pub(super) fn cluster(seed: u64, has_sites: bool, trace: &Trace) -> (World, NodeId) {
    let mut params = Params::fault_free(if has_sites { 5 } else { 3 });
    (params.bytes_per_second, params.segment_bytes) =
        (Some(BYTES_PER_SECOND), LARGE_VALUE_SEGMENT_BYTES);
    if has_sites {
        params.roles[4] = NodeRoles::ACCEPTOR;
    }
    let mut world = World::new(seed, params, trace);
    let leader = world.run_until_version_raised();
    (world, leader)
}

struct Trial {
    world: World,
    fault: Fault,
    victim: NodeId,
    clients: Vec<Clients>,
    large: Bytes,
    next_large: Duration,
    large_bytes: u64,
    large_writes: Vec<Pending<Outcome>>,
    large_written: Duration,
    /// The leader that was crashed in addition to the fault.
    crashed: Option<NodeId>,
}

impl Trial {
    fn work(&mut self) {
        let Trial { world, clients, victim, .. } = self;
        clients.iter_mut().for_each(|clients| clients.work(world));
        for write in self.large_writes.extract_if(.., |write| write.is_finished()) {
            if let Some(Ok(_)) = write.take() {
                self.large_written = world.now();
            }
        }
        let sound = clients.iter().map(|it| it.at).find(|at| at != victim && world.is_up(*at));
        if let Some(at) = sound.filter(|_| world.now() >= self.next_large) {
            let value = put("large", self.large.clone());
            self.large_writes.push(world.send_write(at, value, None, LARGE_TIMEOUT));
            self.next_large = world.now() + LARGE_EVERY;
            self.large_bytes += self.large.len() as u64;
        }
    }

    fn fail(&self, check: &str, what: &str) -> ! {
        let whys = self.world.nodes.keys().map(|at| self.world.status_at(*at).map(|it| it.why));
        let (fault, victim, whys) = (self.fault, self.victim, whys.collect::<Vec<_>>());
        violated(check, &format!("{fault:?} at {victim}: {what}; the nodes say {whys:?}"))
    }

    fn judge_service(&self) {
        let now = self.world.now();
        if now > self.large_written + SERVED_WITHIN {
            self.fail("liveness", "no large write succeeds");
        }
        for Clients { at, read, written, renewed, .. } in &self.clients {
            let is_sound = *at != self.victim && Some(*at) != self.crashed;
            if is_sound && now > *read.min(written) + SERVED_WITHIN {
                self.fail("liveness", &format!("{at} serves no requests"));
            }
            if is_sound && now > *renewed + TTL {
                self.fail("leases", &format!("a lock that is held at {at} is lost"));
            }
            if now > *read + UNREADY_WITHIN && self.is_ready(*at) {
                self.fail("health", &format!("{at} is ready, and serves no read"));
            }
        }
    }

    fn is_ready(&self, at: NodeId) -> bool {
        let (driver, status) = (&self.world.nodes[&at].driver, self.world.status_at(at));
        driver.as_ref().is_some_and(|driver| driver.keeps_up())
            && status
                .is_some_and(|it| it.health != Health::NoQuorum && it.disk == DiskHealth::Healthy)
    }

    fn judge_report(&self) {
        let Some(leader) = self.world.newest_leader() else { self.fail("liveness", "none leads") };
        let status = self.world.status_at(leader).expect("it runs");
        let machine = if leader == self.victim {
            "this node".into()
        } else {
            format!("node{}", self.victim.0)
        };
        let is_named = status.why.contains(&machine) && self.fault.is_described_by(&status.why);
        if status.health == Health::Healthy || !is_named {
            self.fail("health", &format!("the leader {leader} does not name the fault"));
        }
    }

    fn run_fault(&mut self, may_crash: bool) {
        let (began, written) = (self.world.now(), self.large_bytes);
        self.fault.begin(&mut self.world, self.victim, FAULT_LASTS);
        let (mut has_followed, mut has_led) = (false, false);
        while self.world.now() < began + FAULT_LASTS {
            self.work();
            self.fault.rest(&mut self.world, self.victim);
            self.judge_service();
            let (age, leader) = (self.world.now() - began, self.world.newest_leader());
            let leads = leader == Some(self.victim);
            if leads
                && has_followed
                && matches!(self.fault, Fault::LargePacketsLost | Fault::LaneCut)
            {
                self.fail("elections", "a node whose large values arrive nowhere is elected");
            }
            (has_followed, has_led) = (has_followed | !leads, has_led | leads);
            if may_crash && age >= CRASH_AT && self.crashed.is_none() && !leads {
                self.crashed = leader.filter(|it| self.world.crash_for(*it, CRASH_MICROS));
            }
            // After a crash, the new leader needs its own time to report the fault, so it is
            // checked only at the end.
            if age >= REPORTED_WITHIN && self.crashed.is_none() {
                self.judge_report();
            }
        }
        self.judge_report();
        let given = self.world.network.downlink_bytes.get(&self.victim).copied().unwrap_or(0);
        let percent = given * 100 / (self.large_bytes - written);
        if percent > RECEIVED_MAX && !has_led {
            self.fail("liveness", &format!("the line was given {percent} % of what was written"));
        }
    }

    fn run_until_healthy(&mut self, limit: Duration) {
        let bound = self.world.now() + limit;
        let is_well = |trial: &Trial, at: &NodeId| {
            let status = trial.world.status_at(*at);
            status.is_some_and(|it| it.health == Health::Healthy) && trial.is_ready(*at)
        };
        loop {
            self.work();
            self.world.run_for(Duration::from_millis(100));
            if self.world.nodes.keys().all(|at| is_well(self, at)) {
                return;
            }
            if self.world.now() >= bound {
                self.fail("health", "without the fault, not all nodes are healthy and ready");
            }
        }
    }
}

fn judged(seed: u64, fault: Fault, (mut world, leader): (World, NodeId), at_leader: bool) -> Stats {
    let random = &mut Random::new(seed ^ 0xFA17);
    let count = world.nodes.len() as u64;
    let follower = NodeId((leader.0 + random.below(count - 1)) % count + 1);
    let stores = (1..=count.min(4)).map(NodeId);
    let clients = stores.map(|at| Clients::start(&mut world, at)).collect();
    let mut trial = Trial {
        large_written: world.now(),
        world,
        fault,
        victim: if at_leader { leader } else { follower },
        clients,
        large: Bytes::from(vec![7; random.between(LARGE_BYTES.0, LARGE_BYTES.1) as usize]),
        next_large: Duration::ZERO,
        large_bytes: 0,
        large_writes: Vec::new(),
        crashed: None,
    };
    (0..random.between(5, 20)).for_each(|_| trial.run_until_healthy(Duration::ZERO));
    trial.run_fault(count == 5 && random.per_mille(500));
    end_faults(&mut trial.world);
    trial.run_until_healthy(HEALTHY_WITHIN);
    let mut stats = Stats { seeds: 1, simulated: trial.world.now(), ..trial.world.stats };
    *stats.faults.entry("half-dead node").or_default() += 1;
    stats
}

/// Runs one simulation with a random fault, cluster and faulty node.
pub fn history(seed: u64, trace: &Trace) -> Stats {
    let random = &mut Random::new(seed ^ 0x4EA1);
    let fault = Fault::ALL[random.below(Fault::ALL.len() as u64) as usize];
    judged(seed, fault, cluster(seed, random.per_mille(500), trace), random.per_mille(500))
}

/// Tests each fault at the leader and at a follower, in both kinds of cluster.
pub fn each_fault_is_survived_and_reported(runner: &Runner) {
    let faults = Fault::ALL.len() as u64;
    runner.for_each_seed(4 * faults, |seed, trace| {
        let (fault, round) = (Fault::ALL[(seed % faults) as usize], seed / faults);
        judged(seed, fault, cluster(seed, round % 4 >= 2, trace), round % 2 == 0);
    });
}

/// The leader must step down even though its election timeout has grown to seconds, because
/// heartbeats queue behind large values.
pub fn a_leader_behind_a_full_router_queue_gives_way(runner: &Runner) {
    runner.for_each_seed(10, |seed, trace| {
        let (mut world, leader) = cluster(seed, false, trace);
        world.network.router_queue_micros = 400_000;
        judged(seed, Fault::ThinLine, (world, leader), true);
    });
}

/// The followers' messages are lost when the leader first tells one of them to take over, so
/// that attempt fails. The leader must ask again, and its successor must report why it left.
pub fn a_slow_leader_repeats_its_transfer_and_is_reported(runner: &Runner) {
    runner.for_each_seed(5, |seed, trace| {
        let (mut world, leader) = cluster(seed, false, trace);
        let [first, second] = [0, 1].map(|step| NodeId((leader.0 + step) % 3 + 1));
        world.write_at(leader, put("small", "v")).expect("nothing is wrong yet");
        Fault::ThinLine.begin(&mut world, leader, FAULT_LASTS);
        world.send_write(leader, put("large", vec![7; 1_000_000]), None, FAULT_LASTS);
        let bound = world.now() + SERVED_WITHIN;
        let is_transferring = world.run(bound, |world| {
            let driver = world.nodes[&leader].driver.as_ref().expect("it runs");
            driver.replica().expect("it is a member").is_transferring()
        });
        assert!(is_transferring, "[liveness] the leader stays: {:?}", world.statuses());
        let links = [(first, second), (second, first), (first, leader), (second, leader)];
        links.into_iter().for_each(|link| world.network.cut(link));
        world.run_for(Duration::from_millis(700));
        assert_eq!(world.newest_leader(), Some(leader), "the first attempt must fail");
        links.into_iter().for_each(|link| world.network.restore(link));
        let bound = world.now() + Duration::from_secs(2);
        let report = format!("node{} stepped down as leader", leader.0);
        while !world.status_at(first).expect("it runs").why.contains(&report) {
            assert!(world.now() < bound, "[liveness] no step-down: {:?}", world.statuses());
            world.run_for(Duration::from_millis(100));
        }
        assert_ne!(world.newest_leader(), Some(leader));
    });
}

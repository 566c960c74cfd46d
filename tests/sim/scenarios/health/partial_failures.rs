//! Injects one partial failure at one node while clients use the cluster. The healthy nodes must
//! keep serving, and the leader's status must report the failure. `docs/internals/testing.md` lists
//! the exact rules.
//!
//! The seed determines the cluster, the fault, the faulty node and the load.
//!
//! A *partial failure* leaves the node running but degraded, for example with a slow disk or a
//! throttled link. A node is *ready* if it tells load balancers that it can serve requests.

use super::clients::{NodeClients, TTL};
use super::faults::{Fault, end_faults};
use crate::checks::violated;
use crate::runner::Runner;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{LARGE_VALUE_SEGMENT_BYTES, NodeRoles, Params};
use crate::world::requests::{Pending, put};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::message::DiskHealth;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::node::observe::status::Health;
use std::time::Duration;
use support::random::Random;

/// 1 Gbit/s.
const BYTES_PER_SECOND: u64 = 125_000_000;

const FAULT_DURATION: Duration = Duration::from_secs(20);

/// The longest allowed interruption of service: 5 s plus five election timeouts.
const SERVED_WITHIN: Duration = Duration::from_millis(6_250);

/// A node that has served no read for this long must not be ready.
const UNREADY_WITHIN: Duration = Duration::from_secs(10);

/// The time within which the leader's status must report a fault.
const REPORTED_WITHIN: Duration = Duration::from_secs(15);

/// The time within which all nodes must be healthy after the fault ends.
const HEALTHY_WITHIN: Duration = Duration::from_secs(30);

/// The interval between large writes. Their sizes (`LARGE_BYTES`) are chosen to saturate a
/// throttled link.
const LARGE_WRITE_INTERVAL: Duration = Duration::from_millis(500);
const LARGE_BYTES: (u64, u64) = (100_000, 300_000);
const LARGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The limit on the bytes sent over a follower's throttled link, as a percentage of the bytes
/// written.
const RECEIVED_PERCENT_MAX: u64 = 120;

/// With five voters, a healthy leader may also crash this long after the fault begins. It restarts
/// after `CRASH_MICROS`.
const CRASH_AT: Duration = Duration::from_secs(7);
const CRASH_MICROS: u64 = 2_000_000;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Layout {
    ThreeNodes,
    /// Four nodes with all roles, and a fifth that only votes.
    FourNodesAndWitness,
}

/// The node that gets the fault.
#[derive(Clone, Copy, PartialEq)]
enum Target {
    Leader,
    Follower,
}

/// Starts a cluster, and returns it with its leader.
pub(super) fn start_cluster(seed: u64, layout: Layout, trace: &Trace) -> (World, NodeId) {
    let has_witness = layout == Layout::FourNodesAndWitness;
    let mut params = Params::fault_free(if has_witness { 5 } else { 3 });
    (params.bytes_per_second, params.segment_bytes) =
        (Some(BYTES_PER_SECOND), LARGE_VALUE_SEGMENT_BYTES);
    if has_witness {
        params.roles[4] = NodeRoles::ACCEPTOR;
    }
    let mut world = World::new(seed, params, trace);
    let leader = world.run_until_version_raised();
    (world, leader)
}

/// One simulation with one fault. Each learner has clients that send small requests, and one more
/// client writes large values through a node without the fault.
struct Trial {
    world: World,
    fault: Fault,
    faulty_node: NodeId,
    clients: Vec<NodeClients>,
    large_value: Bytes,
    next_large_write: Duration,
    large_bytes_sent: u64,
    large_writes: Vec<Pending<Outcome>>,
    /// When a large write last succeeded.
    last_large_write: Duration,
    /// The leader that was crashed in addition to the fault.
    crashed: Option<NodeId>,
}

impl Trial {
    fn send_requests(&mut self) {
        let Trial { world, clients, faulty_node, .. } = self;
        clients.iter_mut().for_each(|clients| clients.step(world));
        for write in self.large_writes.extract_if(.., |write| write.is_finished()) {
            if let Some(Ok(_)) = write.take() {
                self.last_large_write = world.now();
            }
        }
        let unaffected = clients
            .iter()
            .map(|client| client.node)
            .find(|at| at != faulty_node && world.is_up(*at));
        if let Some(at) = unaffected.filter(|_| world.now() >= self.next_large_write) {
            let value = put("large", self.large_value.clone());
            self.large_writes.push(world.send_write(at, value, None, LARGE_TIMEOUT));
            self.next_large_write = world.now() + LARGE_WRITE_INTERVAL;
            self.large_bytes_sent += self.large_value.len() as u64;
        }
    }

    fn fail(&self, check: &str, message: &str) -> ! {
        let statuses =
            self.world.nodes.keys().map(|at| self.world.status_at(*at).map(|status| status.why));
        let (fault, faulty_node, statuses) =
            (self.fault, self.faulty_node, statuses.collect::<Vec<_>>());
        violated(
            check,
            &format!("{fault:?} at {faulty_node}: {message}; the nodes report {statuses:?}"),
        )
    }

    /// Checks that the unaffected nodes serve requests, and that no node is ready without serving
    /// reads.
    fn check_service(&self) {
        let now = self.world.now();
        if now > self.last_large_write + SERVED_WITHIN {
            self.fail("liveness", "no large write succeeds");
        }
        for NodeClients { node: at, last_read, last_write, last_renewal, .. } in &self.clients {
            let is_unaffected = *at != self.faulty_node && Some(*at) != self.crashed;
            if is_unaffected && now > *last_read.min(last_write) + SERVED_WITHIN {
                self.fail("liveness", &format!("{at} serves no requests"));
            }
            if is_unaffected && now > *last_renewal + TTL {
                self.fail("leases", &format!("a lock that is held at {at} is lost"));
            }
            if now > *last_read + UNREADY_WITHIN && self.is_ready(*at) {
                self.fail("health", &format!("{at} is ready, and serves no read"));
            }
        }
    }

    fn is_ready(&self, at: NodeId) -> bool {
        let (driver, status) = (&self.world.nodes[&at].driver, self.world.status_at(at));
        driver.as_ref().is_some_and(|driver| driver.keeps_up())
            && status.is_some_and(|status| {
                status.health != Health::NoQuorum && status.disk == DiskHealth::Healthy
            })
    }

    /// Checks that the leader's status reports the faulty node and the kind of fault.
    fn check_leader_status(&self) {
        let Some(leader) = self.world.newest_leader() else {
            self.fail("liveness", "there is no leader")
        };
        let status = self.world.status_at(leader).expect("the node is running");
        let node_name = if leader == self.faulty_node {
            "this node".into()
        } else {
            format!("node{}", self.faulty_node.0)
        };
        let is_reported =
            status.why.contains(&node_name) && self.fault.is_described_by(&status.why);
        if status.health == Health::Healthy || !is_reported {
            self.fail("health", &format!("the leader {leader} does not report the fault"));
        }
    }

    /// Injects the fault, and checks the cluster for `FAULT_DURATION`. With `may_crash`, a healthy
    /// leader also crashes at `CRASH_AT`.
    fn run_fault(&mut self, may_crash: bool) {
        let (began, sent_before) = (self.world.now(), self.large_bytes_sent);
        self.fault.begin(&mut self.world, self.faulty_node, FAULT_DURATION);
        // Whether the faulty node has been a follower, and the leader, since the fault began.
        let (mut has_followed, mut has_led) = (false, false);
        while self.world.now() < began + FAULT_DURATION {
            self.send_requests();
            self.fault.run_period(&mut self.world, self.faulty_node);
            self.check_service();
            let (age, leader) = (self.world.now() - began, self.world.newest_leader());
            let leads = leader == Some(self.faulty_node);
            if leads
                && has_followed
                && matches!(self.fault, Fault::LargePacketsLost | Fault::OutgoingLargePacketsLost)
            {
                self.fail("elections", "a node that cannot send large values was elected");
            }
            (has_followed, has_led) = (has_followed | !leads, has_led | leads);
            if may_crash && age >= CRASH_AT && self.crashed.is_none() && !leads {
                self.crashed = leader.filter(|leader| self.world.crash_for(*leader, CRASH_MICROS));
            }
            // After a crash, the new leader needs its own time to report the fault, so it is
            // checked only at the end.
            if age >= REPORTED_WITHIN && self.crashed.is_none() {
                self.check_leader_status();
            }
        }
        self.check_leader_status();
        // A throttled follower must not be sent the same values repeatedly.
        let received =
            self.world.network.downlink_bytes.get(&self.faulty_node).copied().unwrap_or(0);
        let percent = received * 100 / (self.large_bytes_sent - sent_before);
        if percent > RECEIVED_PERCENT_MAX && !has_led {
            self.fail("liveness", &format!("the link carried {percent} % of the bytes written"));
        }
    }

    /// Runs for at least 100 ms, and until all nodes are healthy and ready. Fails after `limit`.
    fn run_until_healthy(&mut self, limit: Duration) {
        let deadline = self.world.now() + limit;
        let is_healthy = |trial: &Trial, at: &NodeId| {
            let status = trial.world.status_at(*at);
            status.is_some_and(|status| status.health == Health::Healthy) && trial.is_ready(*at)
        };
        loop {
            self.send_requests();
            self.world.run_for(Duration::from_millis(100));
            if self.world.nodes.keys().all(|at| is_healthy(self, at)) {
                return;
            }
            if self.world.now() >= deadline {
                self.fail("health", "without the fault, not all nodes are healthy and ready");
            }
        }
    }
}

/// Runs a cluster before, during and after one fault.
fn run_trial(
    seed: u64,
    fault: Fault,
    (mut world, leader): (World, NodeId),
    target: Target,
) -> Stats {
    let random = &mut Random::new(seed ^ 0xFA17);
    let count = world.nodes.len() as u64;
    let follower = NodeId((leader.0 + random.below(count - 1)) % count + 1);
    // Node 5, if it exists, is the witness.
    let learners = (1..=count.min(4)).map(NodeId);
    let clients = learners.map(|at| NodeClients::start(&mut world, at)).collect();
    let mut trial = Trial {
        last_large_write: world.now(),
        world,
        fault,
        faulty_node: if target == Target::Leader { leader } else { follower },
        clients,
        large_value: Bytes::from(vec![7; random.between(LARGE_BYTES.0, LARGE_BYTES.1) as usize]),
        next_large_write: Duration::ZERO,
        large_bytes_sent: 0,
        large_writes: Vec::new(),
        crashed: None,
    };
    // For 0.5 to 2 s before the fault, the cluster must stay healthy under the load.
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
    let layout =
        if random.per_mille(500) { Layout::FourNodesAndWitness } else { Layout::ThreeNodes };
    let target = if random.per_mille(500) { Target::Leader } else { Target::Follower };
    run_trial(seed, fault, start_cluster(seed, layout, trace), target)
}

/// Tests each fault at the leader and at a follower, in both kinds of cluster.
pub fn each_fault_is_survived_and_reported(runner: &Runner) {
    let faults = Fault::ALL.len() as u64;
    runner.for_each_seed(4 * faults, |seed, trace| {
        let (fault, round) = (Fault::ALL[(seed % faults) as usize], seed / faults);
        let layout = if round % 4 >= 2 { Layout::FourNodesAndWitness } else { Layout::ThreeNodes };
        let target = if round % 2 == 0 { Target::Leader } else { Target::Follower };
        run_trial(seed, fault, start_cluster(seed, layout, trace), target);
    });
}

/// The leader must step down even though its election timeout has grown to seconds, because
/// heartbeats queue behind large values.
pub fn a_leader_behind_a_full_router_queue_gives_way(runner: &Runner) {
    runner.for_each_seed(10, |seed, trace| {
        let (mut world, leader) = start_cluster(seed, Layout::ThreeNodes, trace);
        world.network.router_queue_micros = 400_000;
        run_trial(seed, Fault::LowBandwidth, (world, leader), Target::Leader);
    });
}

/// The followers' messages are lost when the leader first tells one of them to take over, so
/// that attempt fails. The leader must ask again, and its successor must report why it left.
pub fn a_slow_leader_repeats_its_transfer_and_is_reported(runner: &Runner) {
    runner.for_each_seed(5, |seed, trace| {
        let (mut world, leader) = start_cluster(seed, Layout::ThreeNodes, trace);
        let [first, second] = [0, 1].map(|step| NodeId((leader.0 + step) % 3 + 1));
        world.write_at(leader, put("small", "v")).expect("no fault is active yet");
        Fault::LowBandwidth.begin(&mut world, leader, FAULT_DURATION);
        world.send_write(leader, put("large", vec![7; 1_000_000]), None, FAULT_DURATION);
        let deadline = world.now() + SERVED_WITHIN;
        let is_transferring = world.run(deadline, |world| {
            let driver = world.nodes[&leader].driver.as_ref().expect("the node is running");
            driver.replica().expect("the node is a member").is_transferring()
        });
        assert!(is_transferring, "[liveness] no transfer began: {:?}", world.statuses());
        let links = [(first, second), (second, first), (first, leader), (second, leader)];
        links.into_iter().for_each(|link| world.network.cut(link));
        world.run_for(Duration::from_millis(700));
        assert_eq!(world.newest_leader(), Some(leader), "the first attempt must fail");
        links.into_iter().for_each(|link| world.network.restore(link));
        let deadline = world.now() + Duration::from_secs(2);
        let report = format!("node{} stepped down as leader", leader.0);
        while !world.status_at(first).expect("the node is running").why.contains(&report) {
            assert!(world.now() < deadline, "[liveness] no step-down: {:?}", world.statuses());
            world.run_for(Duration::from_millis(100));
        }
        assert_ne!(world.newest_leader(), Some(leader));
    });
}

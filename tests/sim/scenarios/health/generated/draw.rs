//! Draws a plan from a seed.

use super::oracle::requires_service;
use super::plan::{CLIENT_HOST, END, LEADER, ROUND_TRIP_MAX, STEP};
use super::plan::{Clients, Cluster, Direction, Fault, Kind, Load, Plan, Target};
use crate::world::params::NEWEST_VERSION;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::store::command::VALUE_BYTES_MAX;
use support::random::Random;

pub const LOAD_BYTES_MAX: u64 = 50_000_000;

/// The limit on the writers' requests, which keeps a run cheap.
const WRITES_MAX: u64 = 700;

const BYTES_PER_SECOND_MIN: u64 = 10_000;

/// The range of times at which a fault begins.
const BEGINS: (u64, u64) = (2_000, 10_000);

/// The range of lengths of the active and the inactive phase of an intermittent fault.
const PHASE: (u64, u64) = (STEP, 10_000);

/// Tests and the manual replay these seeds. They use only the basic draws, which never change.
const REPLAYED: [u64; 15] = [
    30_195, 30_302, 30_515, 30_810, 30_881, 31_281, 50_032, 50_237, 50_510, 50_844, 60_295, 60_999,
    70_487, 71_748, 71_758,
];

/// A plan that requires service at no node checks only the reports. Most of these plans are drawn
/// again, and this many in 1,000 are kept.
const KEPT_WITHOUT_SERVICE: u64 = 100;

/// Delays and syncs of this length make a request take much of its timeout.
const NEAR_TIMEOUT: (u64, u64) = (700, 2_500);

/// This many plans in 1,000 have a fault that leaves the clients' node working, but badly.
const GRAY_FOR_CLIENTS: u64 = 200;

/// A write waits for up to two such syncs, so it is slow, but finishes in time.
const GRAY_SYNC: (u64, u64) = (1_100, 1_900);

const BETWEEN_RESTARTS: (u64, u64) = (5_000, 30_000);

/// This is more than a sidecar serves with its default settings.
const IDLE_WATCHES_MAX: u64 = 500;

/// Draws a number whose logarithm is uniformly distributed. It uses rejection sampling, because
/// floating-point functions may differ between platforms.
fn logarithmic((least, most): (u64, u64), random: &mut Random) -> u64 {
    loop {
        let octave = least << random.below(u64::from((most / least).ilog2()) + 1);
        let number = octave + random.below(octave);
        if number <= most && random.below(number) < octave {
            return number;
        }
    }
}

fn pick<T: Copy>(choices: &[T], random: &mut Random) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

impl Plan {
    pub fn draw(seed: u64) -> Plan {
        // The streams of consecutive seeds overlap unless the seed is mixed first.
        let random = &mut Random::new(Random::new(seed).next());
        let is_basic = REPLAYED.contains(&seed);
        let count = |random: &mut Random| match random.per_mille(100) {
            true => 0,
            false => pick(&[1, 1, 2], random),
        };
        let mut plan = Plan::draw_with(count, is_basic, random);
        if is_basic || plan.faults.is_empty() {
            return plan;
        }
        while !requires_service(&plan) && !random.per_mille(KEPT_WITHOUT_SERVICE) {
            plan = Plan::draw_with(|random| pick(&[1, 1, 2], random), false, random);
        }
        if plan.cluster.size() > 1 && random.per_mille(GRAY_FOR_CLIENTS) {
            plan.make_gray(random);
        }
        plan
    }

    /// Replaces the faults with a constant one that slows down all nodes, or that starves one
    /// follower of data. Clients must then decide whether to stay. Other draws rarely test that.
    fn make_gray(&mut self, random: &mut Random) {
        while self.load.bytes_per_second() < 4 * BYTES_PER_SECOND_MIN {
            self.load = Load::draw(&self.cluster, random);
        }
        let (direction, begins) = (Direction::Incoming, self.faults[0].begins);
        let follower = Target::Node(NodeId(random.between(2, self.cluster.size())));
        let (kind, target) = match random.below(3) {
            0 => {
                (Kind::SlowSyncs { millis: random.between(GRAY_SYNC.0, GRAY_SYNC.1) }, Target::All)
            }
            1 => (Kind::LossBySize { bytes_max: random.between(500, 1_400) }, follower),
            _ => {
                let bytes_per_second = self.load.bytes_per_second() / 4;
                (Kind::LowBandwidth { bytes_per_second, queue_millis: 50 }, follower)
            }
        };
        self.faults = vec![Fault { kind, target, direction, begins, phases: None }];
        self.clients = Clients::draw(self, random);
    }

    fn draw_with(faults: fn(&mut Random) -> usize, is_basic: bool, random: &mut Random) -> Plan {
        let cluster = Cluster::draw(is_basic, random);
        let (load, clients) = (Load::draw(&cluster, random), Clients::undisturbed(LEADER));
        let mut plan = Plan { cluster, faults: Vec::new(), load, clients };
        let count = faults(random);
        while plan.faults.len() < count {
            let mut fault = Fault::draw(&plan.cluster, &plan.load, random);
            if !is_basic {
                fault.vary(random);
            }
            plan.faults.push(fault);
            if !plan.is_bearable() || (fault.kind.is_of_network() && plan.cluster.size() == 1) {
                plan.faults.pop();
            }
        }
        plan.clients = Clients::draw(&plan, random);
        plan
    }

    /// Returns whether both quorums, a proposer and a learner keep their logs.
    fn is_bearable(&self) -> bool {
        let (cluster, is_intact) = (&self.cluster, |node| !self.deletes_log_of(node));
        cluster.voters().filter(|node| is_intact(*node)).count() as u64 >= cluster.election_quorum()
            && cluster.proposers().any(is_intact)
            && cluster.learners().any(is_intact)
    }
}

impl Cluster {
    fn draw(is_basic: bool, random: &mut Random) -> Cluster {
        let mut acceptors = pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5], random);
        let mut witnesses = if random.per_mille(400) { random.below(acceptors) } else { 0 };
        let mut separate = (0, 0);
        if !is_basic && random.per_mille(150) {
            (acceptors, witnesses) = (3, 3);
            separate = (pick(&[1, 2, 2], random), pick(&[1, 2, 2], random));
        }
        let (mut phase1, mut phase2) = (acceptors / 2 + 1, acceptors / 2 + 1);
        if random.per_mille(300) {
            phase1 = random.between(1, acceptors);
            phase2 = random.between(acceptors + 1 - phase1, acceptors);
        }
        let count = if random.per_mille(500) { 1 } else { random.between(2, acceptors.max(2)) };
        let far = logarithmic((2, ROUND_TRIP_MAX / 2), random);
        let shares: Vec<u64> = (0..count).map(|_| random.between(far / 2, far)).collect();
        let size = acceptors + separate.0 + separate.1;
        let sites = (0..).zip(shares).cycle().take(size as usize).collect();
        // A new version must not change the plans of the seeds that draw an old one.
        let older = random.between(1, 5) as u16;
        let version = match random.below(1_000) {
            ..300 => older,
            300..400 => 6,
            _ => NEWEST_VERSION,
        };
        Cluster { acceptors, witnesses, separate, phase1, phase2, sites, version }
    }
}

impl Kind {
    /// The kinds that have a wide range of severities are twice as likely as the others. Bandwidth
    /// is drawn relative to `traffic`, because a limit far above the traffic has no effect.
    fn draw(traffic: u64, random: &mut Random) -> Kind {
        let least = (traffic / 16).max(BYTES_PER_SECOND_MIN);
        match random.below(13) {
            0 | 1 => Kind::LowBandwidth {
                bytes_per_second: logarithmic((least, 2 * traffic.max(least)), random),
                queue_millis: logarithmic((10, 400), random),
            },
            2 | 3 => Kind::RandomLoss { per_mille: logarithmic((5, 500), random) },
            4 => Kind::LossBySize { bytes_max: random.between(500, 1_400) },
            5 | 6 => Kind::Delay { millis: logarithmic((20, 3_000), random) },
            7 => Kind::Cut,
            8 | 9 => Kind::SlowSyncs { millis: logarithmic((50, 5_000), random) },
            10 => Kind::HangingSyncs,
            11 => Kind::Pause,
            _ => Kind::DeletedLog,
        }
    }
}

impl Fault {
    /// Adds the draws that are not basic.
    fn vary(&mut self, random: &mut Random) {
        match random.below(15) {
            0 | 1 => self.kind = Kind::Crash,
            2 => {
                let pause = logarithmic(BETWEEN_RESTARTS, random) / STEP * STEP;
                (self.kind, self.phases) = (Kind::Restart, Some((STEP, pause)));
            }
            _ => {}
        }
        if let Kind::Delay { millis } | Kind::SlowSyncs { millis } = &mut self.kind
            && random.per_mille(400)
        {
            *millis = random.between(NEAR_TIMEOUT.0, NEAR_TIMEOUT.1);
        }
    }

    fn draw(cluster: &Cluster, load: &Load, random: &mut Random) -> Fault {
        let count = cluster.size();
        let kind = Kind::draw(load.bytes_per_second() * (count - 1), random);
        let is_leader = count == 1 || random.per_mille(500);
        let one = if is_leader { LEADER } else { NodeId(random.between(2, count)) };
        let other = NodeId((one.0 + random.below(count - 1)) % count + 1);
        let target = match random.below(4) {
            0 => Target::All,
            1 if one != other => Target::Pair(one, other),
            _ => Target::Node(one),
        };
        let direction = pick(&[Direction::Outgoing, Direction::Incoming, Direction::Both], random);
        let begins = random.between(BEGINS.0, BEGINS.1) / STEP * STEP;
        let is_intermittent = kind != Kind::DeletedLog && random.per_mille(333);
        let mut phase = || logarithmic(PHASE, random) / STEP * STEP;
        Fault {
            kind,
            target,
            direction,
            begins,
            phases: is_intermittent.then(|| (phase(), phase())),
        }
    }
}

impl Clients {
    /// The clients mostly start at a node that has a fault, because they must then leave it.
    fn draw(plan: &Plan, random: &mut Random) -> Clients {
        let any_node = NodeId(random.between(1, plan.cluster.size()));
        let first_node = match plan.faults.first().map(|fault| fault.target) {
            Some(Target::Node(one)) if random.per_mille(750) => one,
            Some(Target::Pair(one, other)) if random.per_mille(750) => pick(&[one, other], random),
            _ => any_node,
        };
        let fault = random.per_mille(250).then(|| {
            let mut faults =
                std::iter::repeat_with(|| Fault::draw(&plan.cluster, &plan.load, random));
            let fault = faults.find(|it| it.kind.is_of_network()).expect("the draws never end");
            let target = match fault.target {
                Target::All => Target::Node(CLIENT_HOST),
                _ => Target::Pair(CLIENT_HOST, first_node),
            };
            Fault { target, ..fault }
        });
        let sidecar_restart = random.per_mille(300).then(|| random.between(BEGINS.0, END / 2));
        let idle_watches =
            if random.per_mille(150) { random.between(1, IDLE_WATCHES_MAX) } else { 0 };
        Clients { first_node, fault, sidecar_restart, idle_watches }
    }
}

impl Load {
    fn draw(cluster: &Cluster, random: &mut Random) -> Load {
        let (count, stores) = (random.between(1, 16), Vec::from_iter(cluster.learners()));
        let writers = (0..count).map(|_| pick(&stores, random)).collect();
        // The range extends beyond the limit, so that some runs use exactly the largest value.
        let limit = VALUE_BYTES_MAX as u64;
        let value_bytes = logarithmic((100, limit + limit / 8), random).min(limit);
        let bytes = logarithmic((LOAD_BYTES_MAX / 8, LOAD_BYTES_MAX), random);
        let writes_each = (WRITES_MAX.min(bytes / value_bytes) / count).max(1);
        let interval = logarithmic((STEP, 3_000), random).max(END.div_ceil(writes_each));
        Load { writers, value_bytes, interval: interval.next_multiple_of(STEP) }
    }
}

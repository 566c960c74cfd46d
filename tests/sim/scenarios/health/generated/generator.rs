//! Generates a random *plan* from a seed: the cluster, the faults and the load of one run. Times
//! are in milliseconds, and a pair of constants is an inclusive range. Adding, removing or
//! reordering a random draw changes the plans of existing seeds.

use super::oracle::requires_service;
use super::plan::{CLIENT_HOST, END, LEADER, ROUND_TRIP_MAX, STEP};
use super::plan::{ClientHost, Direction, Fault, Kind, Load, Plan, Site, Target, Topology};
use crate::world::params::NEWEST_VERSION;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::command::VALUE_BYTES_MAX;
use paxos_ssh_core::store::versions::SERVING_VERSION;
use support::random::Random;

/// The limit on the bytes that the writers send in one run.
pub const LOAD_BYTES_MAX: u64 = 50_000_000;

/// The limit on the writers' requests, which keeps a run cheap.
const WRITES_MAX: u64 = 700;

const BYTES_PER_SECOND_MIN: u64 = 10_000;

/// The range of times at which a fault begins.
const BEGINS: (u64, u64) = (2_000, 10_000);

/// The range of lengths of the active and the inactive phase of an intermittent fault.
const PHASE: (u64, u64) = (STEP, 10_000);

/// A plan that requires service at no node checks only the reports. Most of these plans are drawn
/// again, and this many in 1,000 are kept.
const KEPT_WITHOUT_SERVICE_PER_MILLE: u64 = 100;

/// Delays and syncs of this length make a request take much of its timeout.
const NEAR_TIMEOUT: (u64, u64) = (700, 2_500);

/// This many plans in 1,000 have a *gray failure*: the nodes keep working, but badly.
const GRAY_FAILURE_PER_MILLE: u64 = 200;

/// The sync time in a gray failure. A write waits for up to two such syncs, so it is slow, but
/// finishes in time.
const GRAY_SYNC: (u64, u64) = (1_100, 1_900);

const BETWEEN_RESTARTS: (u64, u64) = (5_000, 30_000);

/// More watches than a sidecar serves with its default settings.
const IDLE_WATCHES_MAX: u64 = 500;

/// Draws a number whose logarithm is uniformly distributed. It uses rejection sampling, because
/// floating-point functions may differ between platforms.
fn log_uniform((min, max): (u64, u64), random: &mut Random) -> u64 {
    loop {
        let octave = min << random.below(u64::from((max / min).ilog2()) + 1);
        let number = octave + random.below(octave);
        // Accept it with a probability inversely proportional to its size within the octave.
        if number <= max && random.below(number) < octave {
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
        let fault_count = |random: &mut Random| match random.per_mille(100) {
            true => 0,
            false => pick(&[1, 1, 2], random),
        };
        let mut plan = Plan::draw_with(fault_count, random);
        if plan.faults.is_empty() {
            return plan;
        }
        while !requires_service(&plan) && !random.per_mille(KEPT_WITHOUT_SERVICE_PER_MILLE) {
            plan = Plan::draw_with(|random| pick(&[1, 1, 2], random), random);
        }
        if plan.cluster.size() > 1 && random.per_mille(GRAY_FAILURE_PER_MILLE) {
            plan.make_gray_failure(random);
        }
        plan
    }

    /// Replaces the faults with a constant one that slows down all nodes, or that starves one
    /// follower of data. Clients must then decide whether to stay. Other draws rarely test that.
    fn make_gray_failure(&mut self, random: &mut Random) {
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
        self.clients = ClientHost::draw(self, random);
    }

    fn draw_with(fault_count: fn(&mut Random) -> usize, random: &mut Random) -> Plan {
        let cluster = Topology::draw(random);
        let (load, clients) = (Load::draw(&cluster, random), ClientHost::undisturbed(LEADER));
        let mut plan = Plan { cluster, faults: Vec::new(), load, clients };
        let count = fault_count(random);
        while plan.faults.len() < count {
            let mut fault = Fault::draw(&plan.cluster, &plan.load, random);
            fault.vary(random);
            plan.faults.push(fault);
            // Draw again if the fault destroys too many logs, or needs a link that does not exist.
            if !plan.keeps_enough_logs()
                || (fault.kind.is_network_fault() && plan.cluster.size() == 1)
            {
                plan.faults.pop();
            }
        }
        plan.clients = ClientHost::draw(&plan, random);
        plan
    }

    /// Returns whether both quorums, a proposer and a learner keep their logs.
    fn keeps_enough_logs(&self) -> bool {
        let (cluster, is_intact) = (&self.cluster, |node| !self.deletes_log_of(node));
        cluster.voters().filter(|node| is_intact(*node)).count() as u64 >= cluster.election_quorum()
            && cluster.proposers().any(is_intact)
            && cluster.learners().any(is_intact)
    }
}

impl Topology {
    fn draw(random: &mut Random) -> Topology {
        let mut acceptors = pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5], random);
        let mut witnesses = if random.per_mille(400) { random.below(acceptors) } else { 0 };
        let (mut separate_proposers, mut separate_learners) = (0, 0);
        if random.per_mille(150) {
            (acceptors, witnesses) = (3, 3);
            separate_proposers = pick(&[1, 2, 2], random);
            separate_learners = pick(&[1, 2, 2], random);
        }
        let (mut phase1, mut phase2) = (acceptors / 2 + 1, acceptors / 2 + 1);
        if random.per_mille(300) {
            // Flexible quorums: any two sizes for which the quorums intersect.
            phase1 = random.between(1, acceptors);
            phase2 = random.between(acceptors + 1 - phase1, acceptors);
        }
        let site_count =
            if random.per_mille(500) { 1 } else { random.between(2, acceptors.max(2)) };
        // The round trip between two sites is the sum of their shares.
        let share_max = log_uniform((2, ROUND_TRIP_MAX / 2), random);
        let shares: Vec<u64> =
            (0..site_count).map(|_| random.between(share_max / 2, share_max)).collect();
        let size = acceptors + separate_proposers + separate_learners;
        let sites = (0..).zip(shares).map(|(id, round_trip_share)| Site { id, round_trip_share });
        let sites = sites.cycle().take(size as usize).collect();
        let version = if random.per_mille(250) { SERVING_VERSION } else { NEWEST_VERSION };
        Topology {
            acceptors,
            witnesses,
            separate_proposers,
            separate_learners,
            phase1,
            phase2,
            sites,
            version,
        }
    }
}

impl Kind {
    /// The kinds that have a wide range of severities are twice as likely as the others. Bandwidth
    /// is drawn relative to `traffic`, because a limit far above the traffic has no effect.
    fn draw(traffic: u64, random: &mut Random) -> Kind {
        let min = (traffic / 16).max(BYTES_PER_SECOND_MIN);
        match random.below(13) {
            0 | 1 => Kind::LowBandwidth {
                bytes_per_second: log_uniform((min, 2 * traffic.max(min)), random),
                queue_millis: log_uniform((10, 400), random),
            },
            2 | 3 => Kind::RandomLoss { per_mille: log_uniform((5, 500), random) },
            4 => Kind::LossBySize { bytes_max: random.between(500, 1_400) },
            5 | 6 => Kind::Delay { millis: log_uniform((20, 3_000), random) },
            7 => Kind::Cut,
            8 | 9 => Kind::SlowSyncs { millis: log_uniform((50, 5_000), random) },
            10 => Kind::HangingSyncs,
            11 => Kind::Pause,
            _ => Kind::DeletedLog,
        }
    }
}

impl Fault {
    /// Sometimes turns the fault into a crash or repeated restarts, or moves its delay close to the
    /// request timeout.
    fn vary(&mut self, random: &mut Random) {
        match random.below(15) {
            0 | 1 => self.kind = Kind::Crash,
            2 => {
                let pause = log_uniform(BETWEEN_RESTARTS, random) / STEP * STEP;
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

    fn draw(cluster: &Topology, load: &Load, random: &mut Random) -> Fault {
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
        let mut phase = || log_uniform(PHASE, random) / STEP * STEP;
        Fault {
            kind,
            target,
            direction,
            begins,
            phases: is_intermittent.then(|| (phase(), phase())),
        }
    }
}

impl ClientHost {
    /// The clients usually start at a node that has a fault, so that they have to fail over.
    fn draw(plan: &Plan, random: &mut Random) -> ClientHost {
        let any_node = NodeId(random.between(1, plan.cluster.size()));
        let first_node = match plan.faults.first().map(|fault| fault.target) {
            Some(Target::Node(one)) if random.per_mille(750) => one,
            Some(Target::Pair(one, other)) if random.per_mille(750) => pick(&[one, other], random),
            _ => any_node,
        };
        let fault = random.per_mille(250).then(|| {
            let mut faults =
                std::iter::repeat_with(|| Fault::draw(&plan.cluster, &plan.load, random));
            let fault =
                faults.find(|fault| fault.kind.is_network_fault()).expect("the draws never end");
            let target = match fault.target {
                Target::All => Target::Node(CLIENT_HOST),
                _ => Target::Pair(CLIENT_HOST, first_node),
            };
            Fault { target, ..fault }
        });
        let sidecar_restart = random.per_mille(300).then(|| random.between(BEGINS.0, END / 2));
        let idle_watches =
            if random.per_mille(150) { random.between(1, IDLE_WATCHES_MAX) } else { 0 };
        ClientHost { first_node, fault, sidecar_restart, idle_watches }
    }
}

impl Load {
    fn draw(cluster: &Topology, random: &mut Random) -> Load {
        let (count, learners) = (random.between(1, 16), Vec::from_iter(cluster.learners()));
        let writers = (0..count).map(|_| pick(&learners, random)).collect();
        // The range extends beyond the limit, so that some runs use exactly the largest value.
        let limit = VALUE_BYTES_MAX as u64;
        let value_bytes = log_uniform((100, limit + limit / 8), random).min(limit);
        let bytes = log_uniform((LOAD_BYTES_MAX / 8, LOAD_BYTES_MAX), random);
        let writes_each = (WRITES_MAX.min(bytes / value_bytes) / count).max(1);
        let interval = log_uniform((STEP, 3_000), random).max(END.div_ceil(writes_each));
        Load { writers, value_bytes, interval: interval.next_multiple_of(STEP) }
    }
}

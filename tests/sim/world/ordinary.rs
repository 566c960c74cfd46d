//! Generates the parameters of the default scenario. It starts with the random `Shape` that other
//! scenarios also use, and adds more clients, scripted fault sequences (`Episode`) and final tests
//! (`Aftermath`). Each addition is chosen independently, so that the additions combine with each
//! other and with all kinds of faults.
//!
//! Each `_PER_MILLE` constant is a probability per simulation, in parts per thousand.

use crate::checks::versions::BUDGETS;
use crate::world::aftermath::Aftermath;
use crate::world::episodes::Episode;
use crate::world::faults::Kind;
use crate::world::shape::{COORDINATION, Changes, Mix, Shape};
use paxos_ssh::paxos::ballot::NodeId;
use support::random::Random;

/// From cluster version 4: the probabilities of a client that replays watches, of a full outage,
/// and of a deposed leader that returns.
const REPLAY_PER_MILLE: u64 = 150;
const OUTAGE_PER_MILLE: u64 = 150;
const COMEBACK_PER_MILLE: u64 = 300;

/// The probability that other faults are made rare if there are episodes, because an episode needs
/// a working cluster.
const QUIET_PER_MILLE: u64 = 600;
const QUIET_FAULT_EVERY_MILLIS: u64 = 2_000;

/// The probabilities of a client that undoes changes, and of a client that sends forbidden
/// requests.
const UNDO_PER_MILLE: u64 = 150;
const INTRUDER_PER_MILLE: u64 = 400;

/// The probabilities of write bursts, and of CPU starvation if slots are applied on background
/// threads.
const CROWD_PER_MILLE: u64 = 350;
const STARVED_PER_MILLE: u64 = 400;

/// The probability of each [`Aftermath`], if the other parameters allow it.
const AUDIT_PER_MILLE: u64 = 700;
const ROT_PER_MILLE: u64 = 270;
const LARGE_USER_PER_MILLE: u64 = 220;

/// The probability of a multi-site cluster, and the range of round-trip times from each node to a
/// central hub.
const SITES_PER_MILLE: u64 = 150;
const SITE_MILLIS: (u64, u64) = (3, 15);

/// If the membership changes: the probability that operators request changes concurrently and right
/// after elections.
const HASTY_PER_MILLE: u64 = 600;

/// If the membership changes: the number of backups that operators take.
const BACKUPS: u64 = 16;

/// If the membership is fixed: the probability that operators start promotions and abandon them.
const HALF_PROMOTION_PER_MILLE: u64 = 600;

/// The probability of adding membership changes to a shape that has none. Half of these add and
/// remove learners.
const MORE_CHANGES_PER_MILLE: u64 = 200;

/// The probability of a lossless network with only a few kinds of faults. Such a cluster makes
/// enough progress for faults to coincide with snapshots, full stores and membership changes.
const NARROWED_PER_MILLE: u64 = 200;

/// If the cluster can fail over: the probability that a leader is partitioned while it has
/// proposals in flight.
const STRANDING_PER_MILLE: u64 = 400;

/// With at least three acceptors and a fixed membership: the probability that silent data loss is
/// the main fault. The quorums are then sized to tolerate it at one acceptor.
const FORGETFUL_PER_MILLE: u64 = 250;

impl Shape {
    /// Returns the parameters that the default scenario and `--hunt` use for `seed`.
    pub fn ordinary(seed: u64) -> Shape {
        let random = &mut Random::new(seed);
        let mut shape = Shape { judges_conduct: true, ..Shape::draw(random) };
        if shape.version >= COORDINATION {
            shape.draw_episodes(random);
            shape.draw_loads(random);
            shape.draw_surroundings(random);
        }
        shape.draw_forgetfulness(random);
        shape.draw_aftermath(random);
        shape
    }

    fn draw_forgetfulness(&mut self, random: &mut Random) {
        let acceptors = self.roles.iter().filter(|mix| mix.accepts).count() as u16;
        if acceptors < 3 || self.changes.is_some() || !random.per_mille(FORGETFUL_PER_MILLE) {
            return;
        }
        self.roles.extend((acceptors == 3).then_some(Mix::ACCEPTOR));
        let share_two = (acceptors + 2).div_ceil(2);
        (self.phase1, self.phase2) = (share_two, share_two);
        self.kinds.retain(|_| random.per_mille(100));
        self.kinds.extend([Kind::Forget; 6]);
        self.fault_every_millis = self.fault_every_millis.min(300);
    }

    fn draw_episodes(&mut self, random: &mut Random) {
        let (load, raised) = (&mut self.coordination, self.raised_after_millis);
        if random.per_mille(REPLAY_PER_MILLE) {
            (load.replayers, load.transactors) = (1, load.transactors.max(1));
        }
        if random.per_mille(OUTAGE_PER_MILLE) {
            load.lessees = 3;
            self.episodes.push((random.between(raised + 1_000, 5_500), Episode::Outage));
        }
        let proposers = self.roles.iter().filter(|mix| mix.proposes).count();
        let acceptors = self.roles.iter().filter(|mix| mix.accepts).count();
        let has_successor = proposers > 1 && acceptors > self.phase1.max(self.phase2).into();
        if has_successor && random.per_mille(COMEBACK_PER_MILLE) {
            (load.readers, load.transactors) = (3, load.transactors.max(1));
            for millis in (raised + 1_000..7_000).step_by(1_500) {
                self.episodes.push((millis + random.below(500), Episode::Comeback));
            }
        }
        if has_successor && self.large_every.is_none() && random.per_mille(STRANDING_PER_MILLE) {
            for millis in (raised + 1_500..7_000).step_by(1_800) {
                self.episodes.push((millis + random.below(500), Episode::Stranding));
            }
        }
        if !self.episodes.is_empty() && random.per_mille(QUIET_PER_MILLE) {
            self.fault_every_millis = QUIET_FAULT_EVERY_MILLIS;
        }
    }

    fn draw_loads(&mut self, random: &mut Random) {
        let (load, raised) = (&mut self.coordination, self.raised_after_millis);
        if random.per_mille(UNDO_PER_MILLE) {
            (load.undoers, load.transactors) = (1, load.transactors.max(1));
        }
        load.intruders = random.per_mille(INTRUDER_PER_MILLE).into();
        if self.large_every.is_none() && random.per_mille(CROWD_PER_MILLE) {
            for _ in 0..random.between(1, 4) {
                self.episodes.push((random.between(raised + 500, 7_000), Episode::Crowd));
            }
        }
    }

    fn draw_operators(&mut self, random: &mut Random) {
        let may_change = self.roles.len() >= 3 && !self.kinds.contains(&Kind::Forget);
        if self.changes.is_none() && may_change && random.per_mille(MORE_CHANGES_PER_MILLE) {
            self.change_members(random);
            if self.changes == Some(Changes::Replacement) {
                self.changes = Some(Changes::Learners);
            }
        }
        self.are_operators_hasty =
            self.changes == Some(Changes::Any) && random.per_mille(HASTY_PER_MILLE);
        if self.changes.is_some() {
            self.episodes.extend((0..BACKUPS).map(|_| (random.below(8_000), Episode::Backups)));
        } else if self.cloned.is_none() && random.per_mille(HALF_PROMOTION_PER_MILLE) {
            for (id, _) in (1..).zip(&self.roles).filter(|(_, mix)| !mix.accepts) {
                self.episodes
                    .push((random.between(500, 2_000), Episode::HalfPromotion(NodeId(id))));
            }
        }
    }

    fn draw_surroundings(&mut self, random: &mut Random) {
        if random.per_mille(NARROWED_PER_MILLE) {
            self.loss_per_mille = 0;
            self.fault_every_millis = self.fault_every_millis.max(900);
            self.kinds.retain(|_| random.per_mille(300));
            self.kinds.extend([Kind::Absence, Kind::Crash]);
        }
        self.draw_operators(random);
        if random.per_mille(SITES_PER_MILLE) {
            let draw = |_| random.between(SITE_MILLIS.0, SITE_MILLIS.1);
            self.site_millis = self.roles.iter().map(draw).collect();
        }
        if self.speed.large_slot_every.is_some() && random.per_mille(STARVED_PER_MILLE) {
            self.episodes.push((random.between(300, 1_500), Episode::Starvation));
        }
    }

    fn draw_aftermath(&mut self, random: &mut Random) {
        if self.large_every.is_some() {
            return;
        }
        self.aftermath.extend(random.per_mille(AUDIT_PER_MILLE).then_some(Aftermath::Audit));
        if !self.slow_disks.is_empty() {
            return;
        }
        if random.per_mille(ROT_PER_MILLE) {
            self.aftermath.push(Aftermath::Rot);
        } else if self.version >= BUDGETS
            && self.store_limit.is_none()
            && random.per_mille(LARGE_USER_PER_MILLE)
        {
            self.aftermath.push(Aftermath::LargeUser);
        }
    }
}

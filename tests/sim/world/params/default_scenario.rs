//! Generates the parameters of the default scenario. It starts with the random `Params` that other
//! scenarios also use, and adds more clients, scripted fault sequences (`Episode`) and final tests
//! (`FinalTest`). Each addition is chosen independently, so that the additions combine with each
//! other and with all kinds of faults.
//!
//! Each `_PER_MILLE` constant is a probability per simulation, in parts per thousand. Episodes
//! start at times in milliseconds within the fault phase, which lasts eight seconds.

use crate::world::faults::FaultKind;
use crate::world::faults::episodes::Episode;
use crate::world::faults::long_delays::LongDelay;
use crate::world::final_tests::FinalTest;
use crate::world::params::{MemberChanges, NodeRoles, Params};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::versions::LATE_WRITES_VERSION;
use support::random::Random;

/// From cluster version 4: the probabilities of a client that replays watches, of a full outage,
/// and of a paused leader that returns after it was replaced.
const REPLAY_PER_MILLE: u64 = 150;
const OUTAGE_PER_MILLE: u64 = 150;
const PAUSED_LEADER_PER_MILLE: u64 = 300;

/// The probability that other faults are made rare if there are episodes, because an episode needs
/// a working cluster.
const RARE_FAULTS_PER_MILLE: u64 = 600;
const RARE_FAULT_EVERY_MILLIS: u64 = 2_000;

/// The probabilities of a client that undoes changes, and of a client that sends forbidden
/// requests.
const UNDO_PER_MILLE: u64 = 150;
const FORBIDDEN_REQUESTS_PER_MILLE: u64 = 400;

/// The probabilities of write bursts, and of CPU starvation if slots are applied on background
/// threads.
const WRITE_BURST_PER_MILLE: u64 = 350;
const STARVED_PER_MILLE: u64 = 400;

/// The probability of each [`FinalTest`], if the other parameters allow it.
const LOG_RECOVERY_PER_MILLE: u64 = 700;
const BIT_ROT_PER_MILLE: u64 = 270;
const EXPENSIVE_USER_PER_MILLE: u64 = 220;

/// From cluster version 8: the probability of a final [`LongDelay`], and the value that derives the
/// seed of its random numbers.
const LONG_DELAY_PER_MILLE: u64 = 120;
const LONG_DELAY_STREAM: u64 = 0x1A7E << 48;

/// The probability of a multi-site cluster, and the range of round-trip times from each node to a
/// central hub.
const SITES_PER_MILLE: u64 = 150;
const SITE_MILLIS: (u64, u64) = (3, 15);

/// If the membership changes: the probability that operators request changes concurrently and right
/// after elections.
const CONCURRENT_CHANGES_PER_MILLE: u64 = 600;

/// If the membership changes: the number of backups that operators take.
const BACKUPS: u64 = 16;

/// If the membership is fixed: the probability that operators start promotions and abandon them.
const UNFINISHED_PROMOTION_PER_MILLE: u64 = 600;

/// The probability of adding membership changes to parameters that have none. Half of these add and
/// remove learners.
const MORE_CHANGES_PER_MILLE: u64 = 200;

/// The probability of a lossless network with only a few kinds of faults. Such a cluster makes
/// enough progress for faults to coincide with snapshots, full stores and membership changes.
const FEW_FAULT_KINDS_PER_MILLE: u64 = 200;

/// If the cluster can fail over: the probability that a leader is partitioned while it has
/// proposals in flight.
const ISOLATED_LEADER_PER_MILLE: u64 = 400;

/// With at least three acceptors and a fixed membership: the probability that silent data loss is
/// the main fault. The quorums are then sized to tolerate it at one acceptor.
const SILENT_LOSS_PER_MILLE: u64 = 250;

/// The probability that nodes recognise a boot, which they cannot on every system.
const BOOTS_PER_MILLE: u64 = 500;

/// If no disk loses data silently: the probability that data directories are copied. Such copies
/// are restored when they are outdated, or moved without loss.
const COPIES_PER_MILLE: u64 = 200;

/// The probability of `FinalTest::SecondHistory`, if the other parameters allow it.
const SECOND_HISTORY_PER_MILLE: u64 = 600;

/// The probability that a lagging node soon cannot be compared with its peers.
const FEW_CHECKSUMS_PER_MILLE: u64 = 250;

impl Params {
    /// Returns the parameters for `seed`. The search for deliberate bugs (`--hunt`) uses them too.
    pub fn for_default_scenario(seed: u64) -> Params {
        let random = &mut Random::new(seed);
        let mut params = Params { checks_each_step: true, ..Params::draw(random) };
        params.draw_episodes(random);
        params.draw_extra_load(random);
        params.draw_environment(random);
        params.draw_silent_loss(random);
        params.draw_final_tests(random);
        params.draw_long_delay(&mut Random::new(seed ^ LONG_DELAY_STREAM));
        params.draw_rollbacks(random);
        params
    }

    /// Adds disks that are rolled back, both recognisably and not.
    fn draw_rollbacks(&mut self, random: &mut Random) {
        self.recognises_boots = random.per_mille(BOOTS_PER_MILLE);
        let may_copy = !self.fault_kinds.contains(&FaultKind::SilentLoss)
            && self.member_changes != Some(MemberChanges::Replacement)
            && self.cloned_node.is_none();
        if may_copy && random.per_mille(COPIES_PER_MILLE) {
            // A copy waits for its witnesses, so none of them may lose its own data.
            self.fault_kinds.retain(|kind| *kind != FaultKind::Damage);
            self.episodes.push((random.between(1_000, 4_000), Episode::RestoredCopy));
            if random.per_mille(500) {
                self.episodes.push((random.between(500, 7_000), Episode::MovedDirectories));
            }
        }
        let is_quick = self.large_value_every.is_none() && self.slow_disks.is_empty();
        if is_quick && random.per_mille(SECOND_HISTORY_PER_MILLE) {
            self.final_tests.push(FinalTest::SecondHistory);
        }
        if random.per_mille(FEW_CHECKSUMS_PER_MILLE) {
            self.checksums_kept = super::FEW_CHECKSUMS;
        }
    }

    fn draw_silent_loss(&mut self, random: &mut Random) {
        let acceptors = self.roles.iter().filter(|node| node.accepts).count() as u16;
        if acceptors < 3
            || self.member_changes.is_some()
            || !random.per_mille(SILENT_LOSS_PER_MILLE)
        {
            return;
        }
        // With three acceptors, quorums that share two of them leave none that may fail. Add a
        // fourth.
        self.roles.extend((acceptors == 3).then_some(NodeRoles::ACCEPTOR));
        // The smallest size at which any two quorums share two acceptors.
        let quorum = (acceptors + 2).div_ceil(2);
        (self.phase1, self.phase2) = (quorum, quorum);
        // Keep a tenth of the other faults.
        self.fault_kinds.retain(|_| random.per_mille(100));
        // Listing a fault several times makes it more likely.
        self.fault_kinds.extend([FaultKind::SilentLoss; 6]);
        self.fault_every_millis = self.fault_every_millis.min(300);
    }

    /// Adds outages and leader changes, with the clients that would notice an error in them.
    fn draw_episodes(&mut self, random: &mut Random) {
        let load = &mut self.coordination;
        if random.per_mille(REPLAY_PER_MILLE) {
            load.replaying_watchers = 1;
            load.transaction_clients = load.transaction_clients.max(1);
        }
        if random.per_mille(OUTAGE_PER_MILLE) {
            load.lease_holders = 3;
            self.episodes.push((random.between(1_000, 5_500), Episode::Outage));
        }
        let proposers = self.roles.iter().filter(|node| node.proposes).count();
        let acceptors = self.roles.iter().filter(|node| node.accepts).count();
        let can_fail_over = proposers > 1 && acceptors > self.phase1.max(self.phase2).into();
        if can_fail_over && random.per_mille(PAUSED_LEADER_PER_MILLE) {
            load.impatient_readers = 3;
            load.transaction_clients = load.transaction_clients.max(1);
            for millis in (1_000..7_000).step_by(1_500) {
                self.episodes.push((millis + random.below(500), Episode::PausedLeaderReturns));
            }
        }
        if can_fail_over
            && self.large_value_every.is_none()
            && random.per_mille(ISOLATED_LEADER_PER_MILLE)
        {
            for millis in (1_500..7_000).step_by(1_800) {
                self.episodes.push((millis + random.below(500), Episode::IsolatedLeaderReturns));
            }
        }
        if !self.episodes.is_empty() && random.per_mille(RARE_FAULTS_PER_MILLE) {
            self.fault_every_millis = RARE_FAULT_EVERY_MILLIS;
        }
    }

    fn draw_extra_load(&mut self, random: &mut Random) {
        let load = &mut self.coordination;
        if random.per_mille(UNDO_PER_MILLE) {
            load.undo_clients = 1;
            load.transaction_clients = load.transaction_clients.max(1);
        }
        load.forbidden_clients = random.per_mille(FORBIDDEN_REQUESTS_PER_MILLE).into();
        if self.large_value_every.is_none() && random.per_mille(WRITE_BURST_PER_MILLE) {
            for _ in 0..random.between(1, 4) {
                self.episodes.push((random.between(500, 7_000), Episode::WriteBurst));
            }
        }
    }

    /// Adds membership changes, backups and unfinished promotions.
    fn draw_operators(&mut self, random: &mut Random) {
        let may_change =
            self.roles.len() >= 3 && !self.fault_kinds.contains(&FaultKind::SilentLoss);
        if self.member_changes.is_none() && may_change && random.per_mille(MORE_CHANGES_PER_MILLE) {
            self.enable_member_changes(random);
            // Half of the draws select the replacement of a voter. Change the learners instead.
            if self.member_changes == Some(MemberChanges::Replacement) {
                self.member_changes = Some(MemberChanges::Learners);
            }
        }
        self.has_concurrent_changes = self.member_changes == Some(MemberChanges::Any)
            && random.per_mille(CONCURRENT_CHANGES_PER_MILLE);
        if self.member_changes.is_some() {
            self.episodes.extend((0..BACKUPS).map(|_| (random.below(8_000), Episode::Backups)));
        } else if self.cloned_node.is_none() && random.per_mille(UNFINISHED_PROMOTION_PER_MILLE) {
            for (id, _) in (1..).zip(&self.roles).filter(|(_, node)| !node.accepts) {
                let millis = random.between(500, 2_000);
                self.episodes.push((millis, Episode::UnfinishedPromotion(NodeId(id))));
            }
        }
    }

    /// Varies the mix of faults, the operators, the distances between nodes, and CPU starvation.
    fn draw_environment(&mut self, random: &mut Random) {
        if random.per_mille(FEW_FAULT_KINDS_PER_MILLE) {
            self.loss_per_mille = 0;
            self.fault_every_millis = self.fault_every_millis.max(900);
            self.fault_kinds.retain(|_| random.per_mille(300));
            self.fault_kinds.extend([FaultKind::LongCrash, FaultKind::Crash]);
        }
        self.draw_operators(random);
        if random.per_mille(SITES_PER_MILLE) {
            let draw = |_| random.between(SITE_MILLIS.0, SITE_MILLIS.1);
            self.site_millis = self.roles.iter().map(draw).collect();
        }
        if self.speed.large_slot_every.is_some() && random.per_mille(STARVED_PER_MILLE) {
            self.episodes.push((random.between(300, 1_500), Episode::CpuStarvation));
        }
    }

    fn draw_long_delay(&mut self, random: &mut Random) {
        if self.version >= LATE_WRITES_VERSION && random.per_mille(LONG_DELAY_PER_MILLE) {
            self.final_tests.push(FinalTest::LongDelay(LongDelay::draw(random)));
        }
    }

    fn draw_final_tests(&mut self, random: &mut Random) {
        // Simulations with large values get no final tests, and those with slow disks get only the
        // first.
        if self.large_value_every.is_some() {
            return;
        }
        if random.per_mille(LOG_RECOVERY_PER_MILLE) {
            self.final_tests.push(FinalTest::LogRecovery);
        }
        if !self.slow_disks.is_empty() {
            return;
        }
        if random.per_mille(BIT_ROT_PER_MILLE) {
            self.final_tests.push(FinalTest::BitRot);
        } else if self.store_limit.is_none() && random.per_mille(EXPENSIVE_USER_PER_MILLE) {
            self.final_tests.push(FinalTest::ExpensiveUser);
        }
    }
}

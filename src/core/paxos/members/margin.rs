//! Computes a cluster's *margin*, which is how many more nodes it can lose, and whether a given
//! node can be stopped.
//!
//! Nodes use this for their status and metrics, and `paxos-ctl` uses it before it stops a node. The
//! result never affects which values are chosen.
//!
//! To serve requests, a cluster needs:
//!
//! * A working proposer with direct links to enough working acceptors. The current leader needs a
//!   phase-2 quorum. Any other proposer must be elected first, so it also needs a phase-1 quorum.
//! * A working learner. It needs no direct link to the leader, because other nodes relay for it.

use super::change::RoleSet;

/// If links are broken, computing the exact margin requires a search of all subsets of the
/// acceptors. With more acceptors than this, the search is skipped, and the result is a lower
/// bound.
const SEARCHED_ACCEPTORS_MAX: usize = 9;

/// The effect of a fault on a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Impairment<'a> {
    /// The member performs none of its roles.
    Unavailable,
    /// The member cannot act as an acceptor.
    NoVote,
    /// The member cannot act as a learner.
    NoStore,
    /// The member still works, but has a fault. A cautious estimate counts it as failed.
    Unreliable,
    /// The member may be working, but that could not be confirmed.
    Unconfirmed,
    /// The link between the member and this peer fails in at least one direction.
    NoLinkTo(&'a str),
}

/// Whether unreliable and unconfirmed members count as working.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Estimate {
    Optimistic,
    Cautious,
}

/// A cluster's configuration and its known faults. Members are identified by name.
#[derive(Debug, Clone)]
pub struct Availability<'a> {
    /// The number of acceptors needed to elect a leader.
    pub phase1: usize,
    /// The number of acceptors needed to choose a value.
    pub phase2: usize,
    pub leader: Option<&'a str>,
    pub members: Vec<(&'a str, RoleSet)>,
    pub impairments: Vec<(&'a str, Impairment<'a>)>,
}

/// The members that currently perform each role.
#[derive(Default)]
struct Working<'a> {
    proposers: Vec<&'a str>,
    acceptors: Vec<&'a str>,
    learners: Vec<&'a str>,
}

impl<'a> Availability<'a> {
    /// Returns how many more nodes can fail, in the worst case, while the rest can still elect a
    /// leader and serve requests. A negative result means that too few nodes are working already:
    /// -2 means that two more are needed.
    pub fn margin(&self) -> i64 {
        let working = self.working(Estimate::Cautious);
        let spare_votes = |proposer: &&str| {
            self.votes(proposer, &working.acceptors) as i64 - self.election_quorum() as i64
        };
        let mut spare: Vec<i64> = working.proposers.iter().map(spare_votes).collect();
        spare.sort_unstable_by(|a, b| b.cmp(a));
        // The spare votes of a proposer that has a link to every working acceptor.
        let fully_linked = working.acceptors.len() as i64 - self.election_quorum() as i64;
        // `spare` holds each proposer's spare votes: the acceptors that it reaches, minus those
        // that an election needs. It is sorted highest first.
        //
        // If `k` nodes fail, at least one of the first `k + 1` proposers survives. That proposer
        // had at least `spare[k]` spare votes, and has lost at most `k` votes. It can therefore be
        // elected if `spare[k] >= k`. The largest such `k` is a lower bound on the margin, and is
        // exact if no link is broken.
        let bound = spare.iter().zip(0..).map(|(spare, k)| (*spare).min(k)).max();
        let mut margin = bound.unwrap_or(fully_linked.min(-1));
        // If some proposer has a broken link, the bound may be too low, so search for the exact
        // value.
        if margin >= 0
            && spare.last() < Some(&fully_linked)
            && working.acceptors.len() <= SEARCHED_ACCEPTORS_MAX
        {
            margin = self.failures_to_prevent_election(&working) - 1;
        }
        margin.min(working.learners.len() as i64 - 1)
    }

    /// Returns the margin that the cluster has without any faults.
    pub fn configured_margin(&self) -> i64 {
        let (acceptors, proposers, learners) = self.configured_spares();
        acceptors.min(proposers).min(learners)
    }

    /// Returns whether the cluster serves requests, or will after an election.
    pub fn serves(&self, estimate: Estimate) -> bool {
        self.serves_with(&self.working(estimate), self.leader)
    }

    /// Returns whether `node` can be restarted without causing an avoidable outage.
    ///
    /// An outage is unavoidable if the configuration has no spare node for one of `node`'s roles.
    /// For example, restarting the only learner always causes an outage. Such a role is ignored,
    /// and only the node's other roles are checked. If the cluster is already down, the result is
    /// true.
    pub fn can_spare(&self, node: &str) -> bool {
        let Some(&(node, _)) = self.members.iter().find(|(name, _)| *name == node) else {
            return true;
        };
        let now = self.working(Estimate::Optimistic);
        let mut after = self.working(self.estimate_without(node));
        let (mut spare_acceptors, spare_proposers, spare_learners) = self.configured_spares();
        if self.leader.is_some_and(|it| it != node && now.proposers.contains(&it)) {
            // The current leader keeps running, so a phase-2 quorum is enough.
            spare_acceptors += (self.election_quorum() - self.phase2) as i64;
        }
        let mut has_role = false;
        // For each role, work out who performs it while `node` is stopped.
        for (now, after, spares) in [
            (&now.acceptors, &mut after.acceptors, spare_acceptors),
            (&now.proposers, &mut after.proposers, spare_proposers),
            (&now.learners, &mut after.learners, spare_learners),
        ] {
            has_role |= now.contains(&node);
            if now.contains(&node) && spares > 0 {
                after.retain(|name| *name != node);
            } else if now.contains(&node) {
                // The role has no spare, so `node` is treated as if it kept running. Unreliable
                // members count as working too. Only unconfirmed members may be left out.
                let is_confirmed = |it| !self.impairments.contains(&(it, Impairment::Unconfirmed));
                *after = now
                    .iter()
                    .copied()
                    .filter(|it| *it == node || after.contains(it) || is_confirmed(*it))
                    .collect();
            } else {
                // `node` does not perform this role, so stopping it changes nothing.
                after.clone_from(now);
            }
        }
        !has_role
            || !self.serves_with(&now, self.leader)
            || self.serves_with(&after, self.leader.filter(|leader| *leader != node))
    }

    /// Returns the estimate to use when deciding whether `node` can be stopped. If `node` is faulty
    /// itself, the estimate is optimistic, so other unreliable members count as working. With a
    /// cautious estimate, two unreliable nodes could each prevent the other from being stopped for
    /// repair.
    pub fn estimate_without(&self, node: &str) -> Estimate {
        if self.is_faulty(node) { Estimate::Optimistic } else { Estimate::Cautious }
    }

    /// Returns whether the node itself has a known fault, as opposed to one of its links.
    pub fn is_faulty(&self, node: &str) -> bool {
        self.impairments.iter().any(|(name, impairment)| {
            *name == node
                && !matches!(impairment, Impairment::Unconfirmed | Impairment::NoLinkTo(_))
        })
    }

    /// Returns how many working acceptors `node` has a link to, including itself.
    pub fn acceptors_reached_by(&self, node: &str, estimate: Estimate) -> usize {
        self.votes(node, &self.working(estimate).acceptors)
    }

    /// Returns how many acceptors a new leader needs, both to be elected and to choose values.
    pub fn election_quorum(&self) -> usize {
        self.phase1.max(self.phase2)
    }

    /// Returns how many acceptors, proposers and learners are configured beyond the minimum.
    fn configured_spares(&self) -> (i64, i64, i64) {
        let count = |has: fn(RoleSet) -> bool| {
            self.members.iter().filter(|(_, roles)| has(*roles)).count() as i64
        };
        let acceptors = count(|it| it.acceptor) - self.election_quorum() as i64;
        (acceptors, count(|it| it.proposer) - 1, count(|it| it.learner) - 1)
    }

    fn working(&self, estimate: Estimate) -> Working<'a> {
        let mut working = Working::default();
        for &(name, roles) in &self.members {
            let has = |impairment| self.impairments.contains(&(name, impairment));
            let is_doubtful = has(Impairment::Unreliable) || has(Impairment::Unconfirmed);
            if has(Impairment::Unavailable) || (is_doubtful && estimate == Estimate::Cautious) {
                continue;
            }
            working.proposers.extend(roles.proposer.then_some(name));
            working.acceptors.extend((roles.acceptor && !has(Impairment::NoVote)).then_some(name));
            working.learners.extend((roles.learner && !has(Impairment::NoStore)).then_some(name));
        }
        working
    }

    fn are_linked(&self, a: &str, b: &str) -> bool {
        let broken = [(a, Impairment::NoLinkTo(b)), (b, Impairment::NoLinkTo(a))];
        !self.impairments.iter().any(|it| broken.contains(it))
    }

    fn votes(&self, proposer: &str, acceptors: &[&str]) -> usize {
        acceptors.iter().filter(|acceptor| self.are_linked(proposer, acceptor)).count()
    }

    fn serves_with(&self, working: &Working<'_>, leader: Option<&str>) -> bool {
        let can_lead = |proposer: &&str| {
            let needed =
                if leader == Some(*proposer) { self.phase2 } else { self.election_quorum() };
            self.votes(proposer, &working.acceptors) >= needed
        };
        !working.learners.is_empty() && working.proposers.iter().any(can_lead)
    }

    /// Returns the smallest number of node failures that prevents any election.
    ///
    /// For every set of failed acceptors, this counts those acceptors plus the proposers that could
    /// still be elected, because those proposers would have to fail too. The result is the lowest
    /// count.
    fn failures_to_prevent_election(&self, working: &Working<'_>) -> i64 {
        // A set of working acceptors is a bit mask. Each proposer gets two masks: its own acceptor,
        // if it has one, and the acceptors to which it has a link.
        let mask = |includes: &dyn Fn(&str) -> bool| -> u32 {
            let acceptors = working.acceptors.iter().enumerate();
            acceptors.map(|(bit, acceptor)| u32::from(includes(acceptor)) << bit).sum()
        };
        let masks = |proposer: &&str| {
            (mask(&|it| it == *proposer), mask(&|it| self.are_linked(proposer, it)))
        };
        let proposers: Vec<(u32, u32)> = working.proposers.iter().map(masks).collect();
        let failures = |failed: u32| {
            let electable = proposers.iter().filter(|(own, voters)| {
                own & failed == 0
                    && (voters & !failed).count_ones() as usize >= self.election_quorum()
            });
            i64::from(failed.count_ones()) + electable.count() as i64
        };
        (0..1 << working.acceptors.len()).map(failures).min().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::Impairment::{NoLinkTo, NoStore, NoVote, Unavailable, Unconfirmed, Unreliable};
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

    fn clusters() -> impl Strategy<Value = Availability<'static>> {
        let role = || proptest::bool::weighted(0.85);
        let roles = vec((role(), role(), role()), 0..NAMES.len());
        let faults = vec((0..420usize, 0..420usize, 0..16usize), 0..8);
        (roles, faults, 0..16usize, 0..NAMES.len()).prop_map(|(roles, faults, size, leader)| {
            let set = |(proposer, acceptor, learner)| RoleSet { proposer, acceptor, learner };
            let roles = roles.into_iter().map(set).chain([RoleSet::ALL]);
            let members: Vec<_> = NAMES.into_iter().zip(roles).collect();
            let acceptors = members.iter().filter(|(_, roles)| roles.acceptor).count();
            let phase1 = if size < acceptors { size + 1 } else { acceptors / 2 + 1 };
            let name = |at: usize| NAMES[at % members.len()];
            let fault = |(node, peer, kind): (usize, usize, usize)| {
                let own = [Unavailable, NoVote, NoStore, Unreliable].get(kind).copied();
                (name(node), own.unwrap_or(NoLinkTo(name(peer))))
            };
            let faults = faults.into_iter().map(fault);
            let impairments = faults.filter(|(node, it)| *it != NoLinkTo(node)).collect();
            let phase2 = acceptors + 1 - phase1;
            let leader = Some(NAMES[leader]);
            Availability { phase1, phase2, leader, members, impairments }
        })
    }

    /// A straightforward reference implementation of whether the cluster serves requests. `failed`
    /// is a bit mask of the members that are down.
    fn serves(cluster: &Availability<'static>, failed: u32, leader: Option<&str>) -> bool {
        let has = |name, fault| cluster.impairments.contains(&(name, fault));
        let left = cluster.members.iter().enumerate().filter(|(at, _)| (failed >> at) & 1 == 0);
        let mut left: Vec<_> = left.map(|(_, member)| *member).collect();
        left.retain(|&(name, _)| !has(name, Unavailable) && !has(name, Unreliable));
        left.iter().any(|&(name, roles)| roles.learner && !has(name, NoStore))
            && left.iter().any(|&(p, roles)| {
                let voters = left.iter().filter(|&&(a, roles)| {
                    roles.acceptor
                        && !has(a, NoVote)
                        && !has(a, NoLinkTo(p))
                        && !has(p, NoLinkTo(a))
                });
                let votes = voters.count();
                let is_elected = leader == Some(p) || votes >= cluster.phase1;
                roles.proposer && is_elected && votes >= cluster.phase2
            })
    }

    fn brute_force_margin(cluster: &Availability<'static>) -> i64 {
        let fatal = (0..1 << cluster.members.len()).filter(|it| !serves(cluster, *it, None));
        i64::from(fatal.map(u32::count_ones).min().unwrap()) - 1
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3_000))]

        #[test]
        fn the_margin_matches_brute_force(mut cluster in clusters()) {
            assert_eq!(cluster.margin().max(-1), brute_force_margin(&cluster));
            cluster.impairments.clear();
            assert_eq!(cluster.configured_margin(), brute_force_margin(&cluster));
        }

        #[test]
        fn only_avoidable_outages_are_refused(mut cluster in clusters()) {
            cluster.impairments.retain(|(_, it)| *it != Unreliable);
            let healthy = Availability { impairments: Vec::new(), ..cluster.clone() };
            let leader = cluster.leader.filter(|it| !cluster.is_faulty(it));
            for (at, (node, _)) in cluster.members.iter().enumerate() {
                assert!(healthy.can_spare(node));
                let [before, after] = [0, 1 << at].map(|it| serves(&cluster, it, cluster.leader));
                if !before || after {
                    assert!(cluster.can_spare(node), "{node}");
                } else if serves(&healthy, 1 << at, leader) {
                    assert!(!cluster.can_spare(node), "{node}");
                }
            }
        }
    }

    #[test]
    fn only_a_repair_may_rely_on_doubtful_nodes() {
        let spared = |impairments| {
            let members = ["a", "b", "c"].map(|name| (name, RoleSet::ALL)).to_vec();
            let it = Availability { phase1: 2, phase2: 2, leader: Some("a"), members, impairments };
            (it.margin(), ["a", "b", "c"].map(|name| it.can_spare(name)))
        };
        assert_eq!(spared(vec![("c", Unreliable)]), (0, [false, false, true]));
        assert_eq!(spared(vec![("b", Unreliable), ("c", Unreliable)]), (-1, [false, true, true]));
        assert_eq!(spared(vec![("b", Unreliable), ("c", Unavailable)]), (-1, [false, false, true]));
        assert_eq!(spared(vec![("b", Unconfirmed), ("c", Unconfirmed)]), (-1, [false; 3]));
    }
}

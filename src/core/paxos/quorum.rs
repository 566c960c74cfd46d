//! Quorum sizes for phase 1 (elections) and phase 2 (writes).
//!
//! Every phase-1 quorum must intersect every phase-2 quorum, which holds if
//! `phase1 + phase2 > acceptors` (Howard, Malkhi, Spiegelman, "Flexible Paxos", §4.1). A
//! [`QuorumSystem`] that violates this rule cannot be constructed, so no other code checks it. This
//! module deals only with counts; the configuration lists the acceptors.

use std::fmt;

/// Quorum sizes for a fixed number of acceptors. The constructors check that the quorums intersect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct QuorumSystem {
    acceptors: u16,
    phase1: u16,
    phase2: u16,
}

/// The reason why quorum sizes are invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuorumError {
    /// There are no acceptors.
    NoAcceptors,
    /// A size is zero or above the number of acceptors.
    OutOfRange {
        /// How many acceptors there are.
        acceptors: u16,
        /// The requested phase-1 size.
        phase1: u16,
        /// The requested phase-2 size.
        phase2: u16,
    },
    /// A phase-1 quorum and a phase-2 quorum might not intersect.
    Disjoint {
        /// How many acceptors there are.
        acceptors: u16,
        /// The requested phase-1 size.
        phase1: u16,
        /// The requested phase-2 size.
        phase2: u16,
    },
}

impl fmt::Display for QuorumError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            QuorumError::NoAcceptors => {
                write!(f, "there is no acceptor; a cluster needs at least one")
            }
            QuorumError::OutOfRange { acceptors, phase1, phase2 } => write!(
                f,
                "quorum sizes phase1={phase1} phase2={phase2} are invalid for {acceptors} \
                 acceptors; each must be between 1 and {acceptors}"
            ),
            QuorumError::Disjoint { acceptors, phase1, phase2 } => write!(
                f,
                "quorums phase1={phase1} and phase2={phase2} of {acceptors} acceptors might not \
                 intersect; phase1 + phase2 must be above {acceptors}"
            ),
        }
    }
}

impl std::error::Error for QuorumError {}

impl QuorumSystem {
    /// Creates a quorum system that requires a majority in both phases.
    pub fn majority(acceptors: u16) -> Result<QuorumSystem, QuorumError> {
        let half_and_one = acceptors / 2 + 1;
        QuorumSystem::flexible(acceptors, half_and_one, half_and_one)
    }

    /// Creates a quorum system with custom sizes.
    ///
    /// # Errors
    /// Fails if there are no acceptors, a size is out of range, or the quorums might not intersect.
    pub fn flexible(acceptors: u16, phase1: u16, phase2: u16) -> Result<QuorumSystem, QuorumError> {
        if acceptors == 0 {
            return Err(QuorumError::NoAcceptors);
        }
        let fits = |size: u16| (1..=acceptors).contains(&size);
        if !fits(phase1) || !fits(phase2) {
            return Err(QuorumError::OutOfRange { acceptors, phase1, phase2 });
        }
        if u32::from(phase1) + u32::from(phase2) <= u32::from(acceptors) {
            return Err(QuorumError::Disjoint { acceptors, phase1, phase2 });
        }
        Ok(QuorumSystem { acceptors, phase1, phase2 })
    }

    /// Returns the number of acceptors.
    pub fn acceptors(self) -> usize {
        usize::from(self.acceptors)
    }

    /// Returns the number of promises needed to become leader.
    pub fn phase1(self) -> usize {
        usize::from(self.phase1)
    }

    /// Returns the number of votes needed to choose a value.
    pub fn phase2(self) -> usize {
        usize::from(self.phase2)
    }

    /// Returns how many acceptors must confirm that a node is still the leader before it serves a
    /// linearizable read.
    ///
    /// Any set of this size intersects every phase-1 quorum. If a newer leader has been elected, at
    /// least one acceptor in the set has promised to that leader, and will not confirm.
    pub fn confirmation(self) -> usize {
        self.acceptors() - self.phase1() + 1
    }

    /// Returns how many acceptors must be reachable before a node starts an election. This is the
    /// larger of the two quorum sizes, because the node needs to both win and get values chosen.
    pub fn campaign(self) -> usize {
        self.phase1().max(self.phase2())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks by brute force whether, among `n` members, every subset of size `a` intersects every
    /// subset of size `b`.
    fn all_subsets_meet(n: u16, a: u16, b: u16) -> bool {
        let subsets = |size: u16| (0u32..1 << n).filter(move |s| s.count_ones() == u32::from(size));
        subsets(a).all(|x| subsets(b).all(|y| x & y != 0))
    }

    #[test]
    fn exactly_the_intersecting_sizes_are_accepted() {
        for n in 1..=6u16 {
            for a in 1..=n {
                for b in 1..=n {
                    let made = QuorumSystem::flexible(n, a, b);
                    assert_eq!(made.is_ok(), all_subsets_meet(n, a, b), "n={n} a={a} b={b}");
                    if let Ok(system) = made {
                        let confirmation = system.confirmation() as u16;
                        assert!(all_subsets_meet(n, a, confirmation), "n={n} a={a}");
                        assert!(
                            confirmation == 1 || !all_subsets_meet(n, a, confirmation - 1),
                            "n={n} a={a}: the confirmation quorum is not minimal"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn sizes_out_of_range_are_refused() {
        assert_eq!(QuorumSystem::majority(0), Err(QuorumError::NoAcceptors));
        assert!(matches!(QuorumSystem::flexible(3, 4, 1), Err(QuorumError::OutOfRange { .. })));
        assert!(matches!(QuorumSystem::flexible(3, 3, 0), Err(QuorumError::OutOfRange { .. })));
        let huge = QuorumSystem::flexible(u16::MAX, u16::MAX, u16::MAX);
        assert!(huge.is_ok());
    }
}

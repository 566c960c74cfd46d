//! Compares and merges the revocations of trust bundles.
//!
//! Revocations form a grow-only set (Shapiro and others, "Conflict-free Replicated Data Types",
//! 2011). A node refuses a bundle that lacks one of its revocations, and `paxos-ctl` replaces two
//! bundles that have diverged with their union.
//!
//! Each revocation is one *line* of a bundle. The order of the lines matters only for
//! [revoked names](super::revoked_names), because a node enforces only the last line for a name. If
//! two bundles have revoked the same name independently, neither line covers the other. The union
//! then ends with a new line for that name, which stands for both.

use super::bundle::{CaRole, fingerprint};
use super::revoked_names::RevokedName;
use super::trust_bundle::{Bundle, Revocation};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// Why a newer bundle must not replace the active one.
#[derive(Debug, thiserror::Error)]
pub enum Regression {
    #[error(
        "it lacks the line \"revoked {0}\" of the active bundle, so it was signed with an outdated \
         copy of the keys directory"
    )]
    LacksRevocation(Revocation),
    #[error("it has no {0} CA that is not revoked")]
    NoCa(CaRole),
}

impl Bundle {
    /// Returns a revocation that `other` has and this bundle lacks.
    pub fn lacks_revocation_of<'a>(&self, other: &'a Bundle) -> Option<&'a Revocation> {
        let own: HashSet<&Revocation> = self.revocations.iter().collect();
        other.revocations.iter().find(|line| !own.contains(line))
    }

    /// Checks that this bundle keeps the revocations of `active`, and a usable CA for each role.
    pub fn check_against(&self, active: &Bundle) -> Result<(), Regression> {
        if let Some(line) = self.lacks_revocation_of(active) {
            return Err(Regression::LacksRevocation(line.clone()));
        }
        let has_ca = |bundle: &Bundle, role| {
            bundle.ca_keys(role).any(|key| bundle.revokes_key(&fingerprint(key)).is_none())
        };
        let lost = CaRole::ALL.into_iter().find(|it| has_ca(active, *it) && !has_ca(self, *it));
        lost.map_or(Ok(()), |role| Err(Regression::NoCa(role)))
    }
}

/// The revocations of one name in one bundle.
#[derive(Default)]
struct NameHistory<'a> {
    /// The revocations that an operator has signed, without those that merges have added.
    signed: BTreeSet<&'a RevokedName>,
    /// The name's last line, which is the one that nodes enforce.
    last: Option<&'a RevokedName>,
}

/// Returns the union of the bundles' revocations. What it revokes depends neither on the order of
/// the bundles, nor on which of them were merged before.
pub fn merged_revocations(bundles: &[&Bundle]) -> Vec<Revocation> {
    // For each revoked name, its history in each bundle, by the bundle's index.
    let mut names: BTreeMap<&str, BTreeMap<usize, NameHistory<'_>>> = BTreeMap::new();
    for (index, bundle) in bundles.iter().enumerate() {
        for line in bundle.revocations.iter().filter_map(Revocation::as_name) {
            let history = names.entry(&line.name).or_default().entry(index).or_default();
            if !line.is_from_merge() {
                history.signed.insert(line);
            }
            history.last = Some(line);
        }
    }

    // Reuse a name's last line if the bundles that have all of its signed revocations agree on that
    // line. Otherwise derive a new line from all of them.
    let last_line = |(name, histories): (&&str, &BTreeMap<usize, NameHistory<'_>>)| {
        let all_signed: BTreeSet<_> = histories.values().flat_map(|it| it.signed.clone()).collect();
        let complete = histories.values().filter(|it| it.signed == all_signed);
        let candidates: BTreeSet<_> = complete.filter_map(|history| history.last).collect();
        match Vec::from_iter(candidates)[..] {
            [last] => Revocation::Name(last.clone()),
            _ => Revocation::Name(RevokedName::from_merge(name, all_signed)),
        }
    };
    let last_lines: Vec<Revocation> = names.iter().map(last_line).collect();

    // List all other lines once, and put the last lines at the end, where they take effect.
    let mut seen: HashSet<&Revocation> = last_lines.iter().collect();
    let others = bundles.iter().flat_map(|it| &it.revocations).filter(|line| seen.insert(line));
    others.chain(&last_lines).cloned().collect()
}

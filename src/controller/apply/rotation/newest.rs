//! Checks that the local keys directory is up to date, by comparing its trust bundle with those on
//! the hosts. A trust bundle is the signed list of trusted CAs and revocations, and nodes use the
//! bundle with the highest epoch (version number).
//!
//! An outdated directory lacks recent revocations. If a new bundle were created from it and got the
//! highest epoch, nodes would accept revoked keys again. `paxos-ctl` therefore runs this check
//! before signing a bundle, and never overwrites a newer bundle. Unreachable hosts cannot be
//! checked, so some risk remains.
//!
//! A compromised node might falsely claim to have newer keys, in order to stop `paxos-ctl` from
//! signing the bundle that revokes the node. A claim is therefore believed only if a signed bundle
//! proves it, or if a majority of the reachable hosts make such a claim.

use super::commands::KeyManager;
use crate::host::NodePaths;
use crate::host::wait::in_parallel;
use crate::keys::ClusterKeys;
use crate::keys::issued::Coverage;
use crate::keys::newer::newer;
use crate::wire::build::REVOKED_NAMES_VERSION;
use crate::wire::error::{Code, Failure};
use crate::wire::show::report::StatusReport;

pub use crate::keys::newer::Newer;

/// The hint in the error that reports an outdated keys directory.
pub(super) const NEWEST_COPY: &str = "use the newest copy of the keys directory (--keys-dir)";

/// The result of checking one host, which is `Some` if the host claims to have newer keys than the
/// keys directory. The flag is true if the host proves its claim with a bundle signed by a known
/// root key. An unproven claim could come from a compromised node.
type NewerClaim = Option<(Newer, bool)>;

/// Decides whether the keys directory is outdated, and if so returns a host with newer keys and its
/// claim. One proven claim is enough. Unproven claims must come from a majority of the reachable
/// hosts.
fn credible_claim<T>(claims: Vec<(T, NewerClaim)>) -> Option<(T, Newer)> {
    let is_agreed = claims.iter().filter(|(_, claim)| claim.is_some()).count() * 2 > claims.len();
    let mut found = claims.into_iter().filter_map(|(of, claim)| Some((of, claim?)));
    let (of, (newer, _)) = found.find(|(_, (_, is_proven))| *is_proven || is_agreed)?;
    Some((of, newer))
}

/// What the hosts reported when their keys were compared with the keys directory.
pub(crate) struct KeysComparison {
    pub(crate) reached_any_host: bool,
    /// The status of each node that responded.
    statuses: Vec<StatusReport>,
}

impl KeysComparison {
    /// Returns which certificates are affected when a person is revoked by name.
    ///
    /// If the nodes support it, the bundle lists the person's name, which revokes all of the
    /// person's certificates. Otherwise the bundle revokes only the certificates recorded in this
    /// keys directory, and misses any that were issued from another copy of the directory.
    pub(super) fn coverage(&self, keys: &ClusterKeys) -> Coverage {
        let nodes = || self.statuses.iter();
        // Older binaries reject a bundle that lists revoked names. A compromised node could trick
        // us into signing such a bundle by reporting too high a cluster version. Therefore also
        // check that the binary of every responding node supports revoked names.
        let is_raised = nodes().any(|node| node.cluster_version >= Some(REVOKED_NAMES_VERSION))
            && nodes().all(|node| node.cluster_versions.1 >= REVOKED_NAMES_VERSION);
        if is_raised || keys.trust_bundle().revoked_names().next().is_some() {
            Coverage::AllCopies
        } else {
            Coverage::Recorded
        }
    }
}

impl KeyManager<'_> {
    /// Fails if the keys directory is outdated. Queries the running nodes as well as the files on
    /// their hosts, because a node may have received a bundle only through the replicated log.
    pub(crate) fn must_be_newest(&self, keys: &ClusterKeys) -> Result<KeysComparison, Failure> {
        let nodes = &self.cluster.topology.nodes;
        let here = keys.trust_bundle().epoch;
        let claims = in_parallel(nodes, |node| {
            let found = self.inspect(node).ok()?;
            if let Some(newer) = newer(keys, &found) {
                return Some((Some((newer, newer != Newer::Root)), None));
            }
            let status =
                found.running.and_then(|_| self.cluster.host.status(&NodePaths::of(node)).ok());
            let bundle = status.as_ref().and_then(|status| status.bundle.as_ref());
            let there = bundle.map_or(0, |bundle| bundle.epoch);
            Some(((there > here).then_some((Newer::Bundle { there, here }, false)), status))
        });
        let (mut inspected, mut statuses) = (Vec::new(), Vec::new());
        for (node, reply) in nodes.iter().zip(claims) {
            let Some((claim, status)) = reply else { continue };
            inspected.push((node, claim));
            statuses.extend(status);
        }
        let compared = KeysComparison { reached_any_host: !inspected.is_empty(), statuses };
        let Some((node, newer)) = credible_claim(inspected) else { return Ok(compared) };
        let message = format!("{}: {newer}; nothing was signed", node.name);
        Err(Failure::new(Code::BadSettings, message, NEWEST_COPY))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::newer::ignore_minority_roots;

    #[test]
    fn newer_keys_need_one_proof_or_claims_from_a_majority() {
        let proven = Newer::Bundle { there: 3, here: 2 };
        let credible =
            |claims: Vec<NewerClaim>| credible_claim((1..).zip(claims).collect()).map(|(of, _)| of);
        assert_eq!(credible(vec![None, Some((proven, true)), None]), Some(2));
        // An unproven claim from a minority is ignored, because it may come from a compromised
        // node.
        let root = Some((Newer::Root, false));
        assert_eq!(credible(vec![None, root, None]), None);
        assert_eq!(credible(vec![None, Some((proven, false))]), None);
        // Unproven claims from a majority mean that our keys are outdated.
        assert_eq!(credible(vec![None, root, Some((proven, false))]), Some(2));
        assert_eq!(credible(vec![root]), Some(1));
        assert_eq!(credible(Vec::new()), None);
        let mut facts = [Some(Newer::Root), None, Some(proven)];
        ignore_minority_roots(facts.iter_mut());
        assert_eq!(facts, [None, None, Some(proven)]);
        let mut facts = [Some(Newer::Root), None, Some(Newer::Root)];
        ignore_minority_roots(facts.iter_mut());
        assert_eq!(facts, [Some(Newer::Root), None, Some(Newer::Root)]);
    }
}

//! Merges the local trust bundle (the signed list of CAs and revocations) with the bundles on the
//! hosts. They can diverge, because each operator may have a separate copy of the keys directory.
//! "This copy" is the local one, and a bundle's *epoch* is its version number. This module does no
//! I/O, and expects bundles whose signatures have been verified.
//!
//! Revocations are merged by union. The CAs of each role are taken from a single bundle. Normally
//! this is the hosts' newest bundle that lists no revoked CA for the role. The local bundle is used
//! instead if this copy has changed the role's CAs at a later epoch.

use paxos_ssh_interface::transport::pki::bundle::{Ca, CaRole, fingerprint};
use paxos_ssh_interface::transport::pki::revocations::merged_revocations;
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// What a copy of the keys directory knows about its own past. Keys are given as fingerprints.
#[derive(Debug, Clone, Default)]
pub(crate) struct OwnHistory {
    /// For each epoch whose bundle this copy signed for a revocation, one of the added lines.
    pub(super) revocations: BTreeMap<u64, String>,
    /// The CAs that unfinished rotations of this copy have created.
    pub(super) created: BTreeSet<String>,
}

/// No bundle has a list of CAs for `role` that this copy can use without breaking connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Conflict {
    pub(crate) role: CaRole,
    /// The merge, with only the unrevoked local CAs for the roles in conflict.
    pub(super) merged: Box<Bundle>,
}

fn cas_of(bundle: &Bundle, role: CaRole) -> Vec<&Ca> {
    bundle.ca_keys.iter().filter(|ca| ca.role == role).collect()
}

/// Returns the fingerprints of the CAs' keys.
fn prints(cas: &[&Ca]) -> BTreeSet<String> {
    cas.iter().map(|ca| fingerprint(&ca.key)).collect()
}

/// The inputs for choosing the CAs. `revoked` has the revocations of all bundles.
struct Merge<'a> {
    local: &'a Bundle,
    history: &'a OwnHistory,
    hosts: &'a [&'a Bundle],
    revoked: HashSet<&'a Revocation>,
    /// The epoch since which the local bundle has listed the same CAs. Revocations that were signed
    /// offline raise the epoch, but do not make the list any newer.
    cas_since: u64,
}

impl<'a> Merge<'a> {
    fn is_revoked(&self, print: &str) -> bool {
        self.revoked.contains(&Revocation::Fingerprint(print.to_owned()))
    }

    /// Returns whether a host's bundle may supply the CAs for `role`.
    fn is_candidate(&self, bundle: &Bundle, role: CaRole) -> bool {
        let theirs = cas_of(bundle, role);
        // Ignore a bundle that this copy has signed in order to add a revocation. Its CAs were
        // taken from the local bundle, so its higher epoch does not make them any newer.
        let is_own = theirs == cas_of(self.local, role)
            && (self.history.revocations.get(&bundle.epoch))
                .is_some_and(|own| bundle.revocations.iter().any(|it| it.to_string() == *own));
        !is_own && !theirs.is_empty() && !prints(&theirs).iter().any(|it| self.is_revoked(it))
    }

    /// Chooses the CAs of a role. Returns `None` if there is a [`Conflict`].
    fn choose(&self, role: CaRole) -> Option<Vec<&'a Ca>> {
        let candidates = self.hosts.iter().copied().filter(|it| self.is_candidate(it, role));
        let highest = candidates.max_by_key(|it| (it.epoch, prints(&cas_of(it, role))));
        let ours = cas_of(self.local, role);
        // A local list with a revoked CA is unusable, so only a host can supply the CAs.
        if prints(&ours).iter().any(|print| self.is_revoked(print)) {
            return highest.map(|it| cas_of(it, role));
        }

        let Some(highest) = highest else { return Some(ours) };
        let theirs = cas_of(highest, role);
        // The local CAs, apart from those that an unfinished rotation of this copy has created.
        let inherited = &prints(&ours) - &self.history.created;
        if highest.epoch >= self.cas_since {
            // Keep the local list if it only adds the new CA of this copy's rotation.
            let only_adds = ours.len() > theirs.len() && inherited == prints(&theirs);
            return Some(if only_adds { ours } else { theirs });
        }

        // A host already has the local list, in a bundle that is newer than `highest`.
        if self.hosts.iter().any(|it| it.epoch > highest.epoch && cas_of(it, role) == ours) {
            return Some(ours);
        }

        // The local list is newer than the hosts', and is accepted on two conditions. It must keep
        // the hosts' signing CA. And some host must list each CA in `inherited`, because a CA that
        // no host lists may have been added with a stolen root key.
        let on_hosts = Vec::from_iter(self.hosts.iter().flat_map(|it| cas_of(it, role)));
        let signer = highest.ca_keys(role).next().map(fingerprint)?;
        (prints(&ours).contains(&signer) && inherited.is_subset(&prints(&on_hosts))).then_some(ours)
    }
}

/// Returns the bundle to continue with. `hosts` has the bundles of the hosts that were reached.
///
/// The result is `local` or a host's bundle, if that bundle already has all the revocations and the
/// chosen CAs. Otherwise it is a new bundle with a higher epoch than any of them, which the caller
/// must sign.
pub(crate) fn merge(
    local: &Bundle,
    history: &OwnHistory,
    hosts: &[&Bundle],
) -> Result<Bundle, Conflict> {
    let all = [&[local], hosts].concat();
    let revocations = merged_revocations(&all);
    // Go back past the epochs in which this copy has only added revocations.
    let mut epochs = (1..=local.epoch).rev();
    let cas_since = epochs.find(|epoch| !history.revocations.contains_key(epoch)).unwrap_or(1);
    let merge = Merge { local, history, hosts, revoked: revocations.iter().collect(), cas_since };

    let mut ca_keys = Vec::new();
    let mut conflict = None;
    for role in CaRole::ALL {
        let chosen = merge.choose(role).unwrap_or_else(|| {
            conflict.get_or_insert(role);
            cas_of(local, role)
        });
        let unrevoked = chosen.into_iter().filter(|ca| !merge.is_revoked(&fingerprint(&ca.key)));
        ca_keys.extend(unrevoked.cloned());
    }

    // A new bundle revokes the CAs that were not chosen, so that they cannot come back.
    let listed: Vec<&Ca> = all.iter().flat_map(|it| &it.ca_keys).collect();
    let dropped = &prints(&listed) - &prints(&Vec::from_iter(&ca_keys));
    let dropped: Vec<String> = dropped.into_iter().filter(|it| !merge.is_revoked(it)).collect();

    let highest = all.iter().copied().max_by_key(|it| it.epoch).unwrap_or(local);
    let epoch = highest.epoch.saturating_add(1);
    let mut merged = Bundle { epoch, ca_keys, revocations, ..local.clone() };
    // No new bundle is needed if the highest one already has the chosen CAs and all revocations,
    // and is the only bundle with its epoch.
    if conflict.is_none()
        && all.iter().all(|it| it.epoch < highest.epoch || *it == highest)
        && CaRole::ALL.into_iter().all(|role| cas_of(highest, role) == cas_of(&merged, role))
        && highest.lacks_revocation_of(&merged).is_none()
    {
        return Ok(highest.clone());
    }
    merged.revocations.extend(dropped.into_iter().map(Revocation::Fingerprint));
    match conflict {
        Some(role) => Err(Conflict { role, merged: Box::new(merged) }),
        None => Ok(merged),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::ClusterId;
    use paxos_ssh_interface::transport::pki::bundle::CaStage;
    use paxos_ssh_interface::transport::pki::certify::{self, PublicKey};
    use paxos_ssh_interface::transport::pki::revoked_names::RevokedName;
    use rand::rngs::StdRng;
    use rand::seq::{IndexedRandom, SliceRandom};
    use rand::{RngExt, SeedableRng};

    const SEEDS: u64 = 500;
    const NAMES: [&str; 2] = ["alice", "bob"];

    fn new_key() -> PublicKey {
        certify::new_key("test").unwrap().public_key().clone()
    }

    fn first_bundle() -> Bundle {
        let ca = |role| Ca { role, stage: CaStage::Current, key: new_key() };
        let cluster = "c".into();
        let cluster_id = ClusterId(1);
        let ca_keys = CaRole::ALL.map(ca).into();
        Bundle { epoch: 1, cluster, cluster_id, ca_keys, revocations: Vec::new() }
    }

    /// A copy of the keys directory.
    #[derive(Clone)]
    struct Directory {
        bundle: Bundle,
        history: OwnHistory,
    }

    impl Directory {
        fn of(bundle: &Bundle) -> Directory {
            Directory { bundle: bundle.clone(), history: OwnHistory::default() }
        }

        fn revoke(&mut self, random: &mut StdRng) {
            self.bundle.epoch += 1;
            let line = match NAMES.get(random.random_range(0..=NAMES.len())) {
                Some(name) => Revocation::Name(RevokedName::new(name, self.bundle.epoch)),
                None => Revocation::Serial(CaRole::Operator, random.random()),
            };
            self.history.revocations.insert(self.bundle.epoch, line.to_string());
            self.bundle.revocations.push(line);
        }

        /// Takes the next step of a rotation. Release 0.5.0 does not revoke the CA that it drops.
        fn rotate(&mut self, role: CaRole, is_released: bool) {
            let Bundle { epoch, ca_keys, revocations, .. } = &mut self.bundle;
            *epoch += 1;
            let own: Vec<usize> =
                (0..ca_keys.len()).filter(|at| ca_keys[*at].role == role).collect();
            match own[..] {
                [old, new] if ca_keys[new].stage == CaStage::Next => {
                    (ca_keys[old].stage, ca_keys[new].stage) =
                        (CaStage::Retiring, CaStage::Current);
                }
                [old, _] => {
                    let print = fingerprint(&ca_keys.remove(old).key);
                    revocations.extend((!is_released).then_some(Revocation::Fingerprint(print)));
                }
                _ => ca_keys.push(Ca { role, stage: CaStage::Next, key: new_key() }),
            }
        }

        fn catch_up(&mut self, other: &Bundle) {
            self.bundle = merge(&self.bundle, &self.history, &[other]).unwrap();
        }
    }

    fn all_cas(bundle: &Bundle) -> BTreeSet<String> {
        prints(&Vec::from_iter(&bundle.ca_keys))
    }

    /// A person's name, and the stamps in the certificate.
    type Issued = (&'static str, Option<String>);

    /// Returns the bundle's lines other than names, and the certificates that it revokes by name.
    fn effect(bundle: &Bundle, issued: &BTreeSet<Issued>) -> (BTreeSet<String>, BTreeSet<Issued>) {
        let lines = bundle.revocations.iter().filter(|line| line.as_name().is_none());
        let is_revoked = |it: &&Issued| bundle.revokes_name(it.0, it.1.as_deref()).is_some();
        (
            lines.map(ToString::to_string).collect(),
            issued.iter().filter(is_revoked).cloned().collect(),
        )
    }

    /// Returns three copies that have revoked, issued and sometimes merged, and their certificates.
    fn diverge(random: &mut StdRng) -> (Vec<Directory>, BTreeSet<Issued>) {
        let mut copies = vec![Directory::of(&first_bundle()); 3];
        let mut issued = BTreeSet::new();
        for _ in 0..random.random_range(1..12) {
            let other = copies.choose(random).unwrap().bundle.clone();
            let copy = &mut copies[random.random_range(0..3)];
            if random.random_bool(0.7) {
                copy.revoke(random)
            } else {
                copy.catch_up(&other)
            }
            issued.extend(NAMES.map(|name| (name, copy.bundle.revocation_stamps(name))));
        }
        (copies, issued)
    }

    #[test]
    fn the_order_and_repetition_of_merges_do_not_change_what_is_revoked() {
        for seed in 0..SEEDS {
            let random = &mut StdRng::seed_from_u64(seed);
            let (copies, issued) = diverge(random);
            let mut effects = BTreeSet::new();
            for _ in 0..4 {
                let mut order =
                    [copies.clone(), copies[..random.random_range(0..=3)].to_vec()].concat();
                order.shuffle(random);
                while order.len() > 1 {
                    let other = order.remove(random.random_range(0..order.len()));
                    let at = random.random_range(0..order.len());
                    order[at].catch_up(&other.bundle);
                }
                effects.insert(effect(&order[0].bundle, &issued));
            }
            assert_eq!(effects.len(), 1, "seed {seed}: {effects:#?}");
        }
    }

    #[test]
    fn a_merge_restores_no_certificate_and_nodes_accept_it() {
        for seed in 0..SEEDS {
            let (copies, issued) = diverge(&mut StdRng::seed_from_u64(seed));
            let hosts = Vec::from_iter(copies[1..].iter().map(|it| &it.bundle));
            let merged = merge(&copies[0].bundle, &copies[0].history, &hosts).unwrap();
            let (_, revoked) = effect(&merged, &issued);
            for Directory { bundle, .. } in &copies {
                assert_eq!(merged.lacks_revocation_of(bundle), None, "seed {seed}");
                assert!(merged == *bundle || merged.epoch > bundle.epoch, "seed {seed}");
                // A certificate may be valid again only if its issuer had seen every revocation.
                for (name, stamps) in effect(bundle, &issued).1.difference(&revoked) {
                    let seen = Vec::from_iter(stamps.iter().flat_map(|it| it.split(',')));
                    let mut lines = bundle.revoked_names().filter(|it| it.name == *name);
                    let has_seen = |line: &RevokedName| {
                        line.is_from_merge() || seen.iter().any(|it| line.to_string().ends_with(it))
                    };
                    assert!(lines.all(has_seen), "seed {seed}: {name} {stamps:?}");
                }
            }
        }
    }

    #[test]
    fn a_ca_that_only_the_local_bundle_lists_stays_only_if_this_copy_created_it() {
        let first = first_bundle();
        let hosts = [&first];
        let mut local = Directory::of(&first);
        local.rotate(CaRole::Operator, false);
        let created = &all_cas(&local.bundle) - &all_cas(&first);
        let conflict = merge(&local.bundle, &local.history, &hosts).unwrap_err();
        assert_eq!(conflict.role, CaRole::Operator);
        local.history.created = created;
        assert_eq!(merge(&local.bundle, &local.history, &hosts), Ok(local.bundle));
    }

    /// One copy rotates CAs. Another is made at some point, and then signs revocations that reach
    /// no host. One host lies, by presenting any bundle that was ever signed.
    #[test]
    fn a_merge_never_restores_a_dropped_ca() {
        let mut merges = 0;
        for seed in 0..SEEDS {
            let random = &mut StdRng::seed_from_u64(seed);
            let role = *CaRole::ALL[1..].choose(random).unwrap();
            let is_released = random.random();
            let mut timeline = vec![Directory::of(&first_bundle())];
            for _ in 0..random.random_range(1..10) {
                let mut next = timeline[timeline.len() - 1].clone();
                if random.random_bool(0.7) {
                    next.rotate(role, is_released)
                } else {
                    next.revoke(random)
                }
                timeline.push(next);
            }
            let newest = &timeline[timeline.len() - 1].bundle;
            let mut signed = Vec::from_iter(timeline.iter().map(|it| it.bundle.clone()));
            let mut local = timeline.choose(random).unwrap().clone();
            for _ in 0..random.random_range(0..12) {
                local.revoke(random);
                signed.push(local.bundle.clone());
            }
            let lie = signed.choose(random).unwrap();
            let mut hosts = [newest, newest, lie];
            let merged = merge(&local.bundle, &local.history, &hosts);
            let merged = merged.unwrap_or_else(|conflict| panic!("seed {seed}: {conflict:?}"));
            assert_eq!(all_cas(&merged), all_cas(newest), "seed {seed}");
            assert_eq!(merged.lacks_revocation_of(&local.bundle), None, "seed {seed}");
            merges += u64::from(!signed.contains(&merged));
            hosts.reverse();
            let again = merge(&merged, &local.history, &hosts);
            assert_eq!(again.as_ref(), Ok(&merged), "seed {seed}");
        }
        assert!(merges > SEEDS / 2, "only {merges} cases needed a merge");
    }
}

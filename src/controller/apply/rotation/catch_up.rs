//! Brings the keys directory up to date with the hosts, before a command signs or delivers
//! anything. Each operator may have a separate copy of that directory, so the hosts may hold a
//! newer *trust bundle* (the signed list of CAs and revocations) than this copy, and certificates
//! that its [record](crate::keys::record) lacks.
//!
//! This needs no lock on the hosts. If another operator signs a bundle in the meantime, the nodes
//! refuse whichever bundle lacks a revocation, and the next command merges the two.

use super::commands::KeyManager;
use crate::facts::old_releases::must_be_supported;
use crate::facts::record::HostRecords;
use crate::facts::trust::{CatchUp, Hosts, compare, nodes_of};
use crate::host::NodePaths;
use crate::host::wait::in_parallel;
use crate::keys::Issuer;
use crate::keys::newer::bundles_in;
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use paxos_ssh_interface::wire::build::is_too_old;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;

/// What a command has learned from the hosts.
pub struct HostsReport {
    pub catch_up: CatchUp,
    pub reached_any_host: bool,
    pub records: HostRecords,
    /// The newest genuine trust bundle of each host.
    pub bundles: Vec<Bundle>,
}

impl HostsReport {
    /// Fails if another copy of the keys directory is in the middle of a CA rotation.
    pub(super) fn must_own_rotation(&self) -> Result<(), Failure> {
        let Some(role) = self.catch_up.foreign_rotation else { return Ok(()) };
        let message = format!(
            "another copy of the keys directory is replacing the {role} CA, and this copy lacks \
             the new key"
        );
        let hint = ctl_hint!(
            "finish the rotation with \"keys resume\" in that copy, and copy it here; if that copy \
             is lost, end the rotation: {}",
            "keys repair"
        );
        Err(Failure::new(Code::BadSettings, message, hint))
    }
}

impl KeyManager<'_> {
    /// Reads the trust bundles and the records of all reachable hosts, and catches up with them.
    /// Before a bundle is delivered, the caller must also call [`Issuer::merge`].
    pub fn catch_up(&self, issuer: &mut Issuer) -> Result<HostsReport, Failure> {
        self.catch_up_for(issuer, &[])
    }

    /// Like [`KeyManager::catch_up`], for a command that signs certificates for `users`.
    pub(super) fn catch_up_for(
        &self,
        issuer: &mut Issuer,
        users: &[&str],
    ) -> Result<HostsReport, Failure> {
        self.cluster.with_hosts(&self.cluster.named_nodes(&[])?, |hosts| {
            let (statuses, from_log) = self.query_nodes(hosts);
            // Refuse an unsupported release only if most nodes report one. Otherwise a compromised
            // host could block its own revocation by claiming to be old.
            let too_old = statuses.iter().filter(|status| is_too_old(&status.version)).count();
            if 2 * too_old > self.cluster.topology.nodes.len() {
                must_be_supported(&statuses)?;
            }
            let mut catch_up = compare(issuer.keys(), hosts, &from_log)?;
            if let Some(stuck) = &catch_up.stuck {
                return Err(stuck.to_failure());
            }
            issuer.continue_with(catch_up.keys.clone())?;
            let keys = issuer.keys();
            let records = self.cluster.read_records(keys, &nodes_of(hosts), users);
            issuer.merge_certificates(records.texts())?;
            for node in &self.cluster.topology.nodes {
                issuer.learn_node_key(&node.name, node.id)?;
            }
            // An ssh_config that cannot be written must not hold up a revocation.
            let _ = issuer.adopt_ssh_configs(&self.cluster.ssh_targets());
            let bundles = hosts.iter().filter_map(|(_, found)| {
                let genuine = bundles_in(found).into_iter().filter_map(|it| keys.verify(it));
                genuine.max_by_key(|bundle| bundle.epoch)
            });
            let bundles = bundles.collect();
            catch_up.keys = keys.clone();
            Ok(HostsReport { catch_up, reached_any_host: !hosts.is_empty(), records, bundles })
        })
    }

    /// Returns the statuses of the running nodes. Also returns, by node name, each trust bundle
    /// that the node found in the replicated log but refused to use.
    pub(super) fn query_nodes(
        &self,
        hosts: &Hosts<'_>,
    ) -> (Vec<StatusReport>, BTreeMap<String, String>) {
        let responses = in_parallel(hosts, |(node, found)| {
            found.running.and_then(|_| self.cluster.host.status(&NodePaths::of(node)).ok())
        });
        let mut statuses = Vec::new();
        let mut from_log = BTreeMap::new();
        for ((node, _), status) in hosts.iter().zip(responses) {
            let Some(status) = status else { continue };
            if let Some(bundle) = status.access.as_ref().and_then(|it| it.unmerged_bundle.clone()) {
                from_log.insert(node.name.clone(), bundle);
            }
            statuses.push(status);
        }
        (statuses, from_log)
    }
}

impl Issuer {
    /// Signs the merged trust bundle, if this copy and the hosts have diverged.
    pub fn merge(&mut self) -> Result<(), Failure> {
        self.sign_merge().map_err(|error| {
            let failure = Failure::from(error);
            let message = format!(
                "the trust bundles of this keys directory and the hosts must be merged, but {}",
                failure.message
            );
            let hint = failure.hint.clone() + &ctl_hint!("; then merge them: {}", "keys resume");
            failure.with_message(message).with_hint(hint)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::rotate::Goal;
    use super::super::test_cluster::{
        TestCluster, copy_of_keys, file, installed, silent, switch_keys,
    };
    use super::*;
    use crate::host::in_keys;
    use crate::keys::tests::{issuer, key_line};
    use paxos_ssh_interface::transport::pki::bundle::{CaRole, fingerprint};
    use paxos_ssh_interface::transport::pki::certify::new_key;
    use paxos_ssh_interface::transport::pki::identity;
    use std::collections::BTreeSet;
    use std::fs;

    const NODES: [&str; 3] = ["n1", "n2", "n3"];

    fn set_offline(fixture: &TestCluster, offline: bool) {
        NODES.iter().for_each(|node| fixture.at(node, |host| host.offline = offline));
    }

    #[test]
    fn a_copy_that_is_behind_adopts_the_bundle_without_the_root_key() {
        let mut fixture = TestCluster::new();
        let mut other = copy_of_keys(&fixture);
        fixture.revoke("operator").unwrap();
        let before = installed(&fixture);
        switch_keys(&mut fixture, &mut other);
        fs::remove_file(fixture.folder.path().join("root")).unwrap();
        fixture.resume().unwrap();
        assert_eq!((fixture.keys().trust_bundle(), &installed(&fixture)), (&before, &before));
    }

    #[test]
    fn revocations_that_were_signed_offline_do_not_undo_a_rotation() {
        let mut fixture = TestCluster::new();
        let mut other = copy_of_keys(&fixture);
        NODES.iter().for_each(|node| fixture.at(node, |host| host.running = false));
        fixture.manager().rotate(CaRole::Operator, Goal::Done, &mut silent).unwrap();
        let rotated = installed(&fixture);
        switch_keys(&mut fixture, &mut other);
        set_offline(&fixture, true);
        while fixture.keys().trust_bundle().epoch <= rotated.epoch {
            fixture.revoke("operator").unwrap_err();
        }
        let offline = fixture.keys().trust_bundle().clone();
        set_offline(&fixture, false);
        // This copy lacks the new operator CA, so the command may fail after the delivery.
        let _ = fixture.resume();
        let merged = installed(&fixture);
        let operator_cas = |it: &Bundle| Vec::from_iter(it.ca_keys(CaRole::Operator).cloned());
        assert_eq!(operator_cas(&merged), operator_cas(&rotated));
        assert_eq!([&rotated, &offline].map(|it| merged.lacks_revocation_of(it)), [None, None]);
    }

    #[test]
    fn a_renewal_without_the_root_key_names_the_merge_and_delivers_no_bundle() {
        let mut fixture = TestCluster::new();
        let mut other = copy_of_keys(&fixture);
        // In each copy, the second command revokes a certificate that the other does not know.
        (0..2).for_each(|_| _ = fixture.revoke("operator").unwrap());
        let before = installed(&fixture);
        switch_keys(&mut fixture, &mut other);
        set_offline(&fixture, true);
        (0..2).for_each(|_| _ = fixture.revoke("operator").unwrap_err());
        set_offline(&fixture, false);
        fs::remove_file(fixture.folder.path().join("root")).unwrap();
        let certificates = fixture.each(file(identity::HOST_CERTIFICATE));
        let renewal = fixture.renew(&NODES).unwrap();
        let [missed] = &renewal.missed[..] else { panic!("{:?}", renewal.missed) };
        assert!(missed.why.message.contains("must be merged"), "{missed:?}");
        assert_eq!(installed(&fixture), before);
        assert_ne!(fixture.each(file(identity::HOST_CERTIFICATE)), certificates);
    }

    #[test]
    fn a_host_cannot_get_a_new_key_certified_by_a_renewal() {
        let fixture = TestCluster::new();
        fixture.at("n3", |host| host.running = false);
        fixture.revoke("n3").unwrap();
        fixture.at("n3", |host| host.key = Some(key_line()));
        let issued = fixture.keys().issued().unwrap().len();
        let renewal = fixture.renew(&[]).unwrap();
        assert_eq!(Vec::from_iter(renewal.missed.iter().map(|it| &it.name)), ["n3"]);
        fixture.resume().unwrap_err();
        assert_eq!(fixture.keys().issued().unwrap().len(), issued);
    }

    /// The thief signs a bundle with a further CA, or one that revokes the new root key.
    #[test]
    fn a_retired_root_key_does_not_mislead_an_outdated_copy() {
        for is_copied_during_rotation in [false, true] {
            let mut fixture = TestCluster::new();
            let stolen = copy_of_keys(&fixture);
            let mut outdated = copy_of_keys(&fixture);
            NODES.iter().for_each(|node| fixture.at(node, |host| host.running = false));
            fixture.manager().rotate(CaRole::Root, Goal::Learned, &mut silent).unwrap();
            if is_copied_during_rotation {
                outdated = copy_of_keys(&fixture);
            }
            fixture.resume().unwrap();
            let genuine = installed(&fixture);
            let mut thief = issuer(stolen.path());
            thief.begin_rotation(CaRole::Operator).unwrap();
            thief.inherit(&BTreeSet::from([fingerprint(fixture.keys().root())])).unwrap();
            let text = fs::read(stolen.path().join(identity::BUNDLE)).unwrap();
            fixture.at("n2", |host| host.files.insert(in_keys(identity::BUNDLE), text));
            fixture.at("n3", |host| host.offline = !is_copied_during_rotation);
            fixture.at("n1", |host| host.running = true);
            switch_keys(&mut fixture, &mut outdated);
            let before = fixture.keys().trust_bundle().clone();
            let result = fixture.manager().issuer().map(drop);
            assert_eq!(result.is_ok(), is_copied_during_rotation, "{result:?}");
            let expected = if is_copied_during_rotation { &genuine } else { &before };
            assert_eq!(fixture.keys().trust_bundle(), expected);
        }
    }

    #[test]
    fn a_bundle_from_a_retired_root_key_is_ignored() {
        let fixture = TestCluster::new();
        let stolen = copy_of_keys(&fixture);
        NODES.iter().for_each(|node| fixture.at(node, |host| host.running = false));
        fixture.manager().rotate(CaRole::Root, Goal::Done, &mut silent).unwrap();
        let before = installed(&fixture);
        let mut thief = issuer(stolen.path());
        let mut victim = fingerprint(fixture.keys().root());
        for _ in 0..=before.epoch {
            thief.inherit(&BTreeSet::from([victim])).unwrap();
            victim = fingerprint(new_key("any").unwrap().public_key());
        }
        let text = fs::read(stolen.path().join(identity::BUNDLE)).unwrap();
        fixture.at("n2", |host| host.files.insert(in_keys(identity::BUNDLE), text));
        fixture.resume().unwrap();
        assert_eq!((fixture.keys().trust_bundle(), &installed(&fixture)), (&before, &before));
    }
}

//! Implements `keys repair`, which gives all nodes a working trust bundle (the signed list of CAs
//! and revocations) and matching certificates. It needs only the root key and SSH logins on the
//! hosts. [`keys::repair`](crate::keys::repair) decides what the repaired bundle contains.
//!
//! All nodes change at once, because there may be no CA that they could trust in the meantime. An
//! interrupted repair is finished by repeating it, and by restarting a node if the error says so.

use super::ca_step::{RENEW_DUE, delivery_step};
use super::commands::KeyManager;
use super::delivery::{Delivered, Missed, unfinished};
use super::holders::Holders;
use super::sidecars;
use crate::apply::nodes::exclusive::ClusterLock;
use crate::apply::nodes::{NodeManager, STARTUP_TIMEOUT};
use crate::desired::NodeSpec;
use crate::facts::cluster::StepCallback;
use crate::facts::trust::{Hosts, NEWEST_COPY, Stuck, must_be_one_cluster, offered_bundles};
use crate::host::wait::poll_until;
use crate::host::{NodePaths, names};
use crate::keys::newer::text_in;
use crate::keys::repair::{Signer, Source, TrustRepair};
use crate::keys::{ClusterKeys, Issuer};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::identity;
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeSet;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The command's name in the journal and in the hosts' locks.
pub const REPAIR: &str = "keys repair";

/// What a repair will do.
pub struct Repair {
    pub(crate) trust: TrustRepair,
    /// The nodes that would refuse the repaired bundle, because they follow another root key.
    pub(crate) reset: Vec<String>,
    /// The users who need new files afterwards.
    pub holders: Holders,
}

impl Repair {
    /// Describes the changes, one per line.
    pub fn changes(&self) -> Vec<String> {
        let TrustRepair { created, dropped, taken_over, .. } = &self.trust;
        let mut lines = Vec::new();
        for role in created {
            lines.push(format!(
                "create a new {role} CA, because this directory lacks the key of the current one"
            ));
        }
        lines.extend(dropped.iter().map(|(print, role)| format!("revoke the {role} CA {print}")));
        for (line, Source { node, signer }) in taken_over {
            lines.push(format!(
                "take over from a retired root key: revoked {line} (on {node}, signed by {signer})"
            ));
        }
        lines.extend(self.reset.iter().map(|node| reset_step(node)));
        lines.extend([RENEW_DUE.to_owned(), delivery_step(self.trust.epoch())]);
        lines
    }
}

fn reset_step(node: &str) -> String {
    format!("{node}: discard the trust bundle of another root key, and restart the node if it runs")
}

impl KeyManager<'_> {
    /// Reads the hosts and plans the repair, without changing anything.
    pub fn plan_repair(&self, issuer: &Issuer) -> Result<Repair, Failure> {
        let nodes = self.cluster.named_nodes(&[])?;
        let mut repair = self.cluster.with_hosts(&nodes, |hosts| self.plan_for(issuer, hosts))?;
        self.must_agree_on_time()?;
        // Try the host CA first, because its holders include those of the operator CA.
        let mut roles = [CaRole::Host, CaRole::Operator].into_iter();
        if let Some(role) = roles.find(|role| repair.trust.changes(*role)) {
            let keys = repair.trust.applied_to(issuer.keys());
            let records = self.cluster.read_records(&keys, &self.nodes_not_left_out(), &[]);
            let keys = keys.with_certificates(records.texts())?;
            repair.holders = self.holders(&keys, role)?;
            if repair.trust.changes(CaRole::Operator) {
                repair.holders.note_unconfirmed(&keys)?;
            }
        }
        Ok(repair)
    }

    /// Plans the repaired trust bundle from the bundles on the `reached` hosts, and finds the nodes
    /// that must be reset before they accept it. Leaves `holders` empty.
    fn plan_for(&self, issuer: &Issuer, reached: &Hosts<'_>) -> Result<Repair, Failure> {
        let keys = issuer.keys();
        let strangers = must_be_one_cluster(keys, reached)?;
        let mut hosts = reached.to_vec();
        hosts.retain(|(node, _)| !strangers.contains_key(&node.name));
        let (_, from_log) = self.query_nodes(&hosts);
        let texts = offered_bundles(&hosts, &from_log);
        let by_text = keys.verify_all(&texts).ok_or(Stuck::Conflict(CaRole::Root).to_failure())?;
        let verified = Vec::from_iter(by_text.values());
        let mut trust = issuer.plan_repair(&verified)?;

        // Examine the bundles that did not verify. `retired` collects those that a revoked root key
        // has signed. `ahead` collects the nodes with a bundle which claims that this directory's
        // root key was replaced, although no verified bundle lists the new key. These nodes are not
        // reset.
        let mut retired = Vec::new();
        let mut ahead = Vec::new();
        let mut reset = Vec::new();
        for ((node, found), texts) in hosts.iter().zip(&texts) {
            let is_left_out = self.left_out.contains(&node.name);
            let mut is_ahead = false;
            for text in texts.iter().filter(|text| !by_text.contains_key(*text)) {
                match issuer.signer_of(text, &verified, &trust.root)? {
                    Signer::Retired { .. } if is_left_out => {}
                    Signer::Retired { signer, bundle } => {
                        retired.push((bundle, Source { node: node.name.clone(), signer }));
                    }
                    Signer::Successor { is_proven: true } => return Err(outdated(&node.name)),
                    Signer::Successor { is_proven: false } => is_ahead = true,
                    Signer::Unknown => {}
                }
            }
            if is_left_out {
                continue;
            }
            let lists_root = |bundle: &Bundle| {
                bundle.roots(&trust.root).iter().any(|it| it.key_data() == trust.root.key_data())
            };
            let active = text_in(found, names::BUNDLE).or(text_in(found, identity::BUNDLE));
            let follows_other_root =
                active.is_some_and(|text| !by_text.get(text).is_some_and(lists_root));
            if is_ahead {
                ahead.push(node.name.as_str());
            } else if follows_other_root {
                reset.push(node.name.clone());
            }
        }

        let counted = hosts.iter().filter(|(node, _)| !self.left_out.contains(&node.name)).count();
        must_be_minority(&ahead, counted)?;
        trust.take_over(&retired);
        if CaRole::ALL.into_iter().any(|role| trust.changes(role)) {
            self.must_reach_all(reached)?;
            self.must_list_all_members()?;
        }
        Ok(Repair { trust, reset, holders: Holders::default() })
    }

    /// Fails if a host was not reached, because dropping a CA would lock its node out.
    fn must_reach_all(&self, reached: &Hosts<'_>) -> Result<(), Failure> {
        let mut missing =
            Vec::from_iter(self.cluster.topology.nodes.iter().map(|it| it.name.clone()));
        missing.retain(|name| reached.iter().all(|(node, _)| node.name != *name));
        if missing.iter().all(|name| self.left_out.contains(name)) {
            return Ok(());
        }
        let names = missing.join(",");
        let message = format!("cannot reach the hosts of {names}; nothing was signed");
        let hint = ctl_hint!(
            "retry when they are back, or lock those nodes out until the next repair: {}",
            "keys repair --force {names}"
        );
        Err(Failure::new(Code::Internal, message, hint))
    }

    /// Carries out a repair, and releases the keys directory.
    pub fn repair(
        &self,
        mut issuer: Issuer,
        repair: &Repair,
        on_step: StepCallback<'_>,
    ) -> Result<Vec<Delivered>, Failure> {
        let _exclusive = ClusterLock::leaving_out(self.cluster, REPAIR, self.left_out)?;
        if repair.trust.changes(CaRole::Host) || repair.trust.changes(CaRole::Operator) {
            sidecars::forget_deliveries(self.cluster, issuer.keys())?;
        }
        on_step(&format!("sign trust bundle {}", repair.trust.epoch()))?;
        let signed = issuer.begin_repair(&repair.trust)?;
        on_step(RENEW_DUE)?;
        // This is the last moment at which certificates from the dropped CAs can be verified.
        let records = self.cluster.read_records(issuer.keys(), &self.nodes_not_left_out(), &[]);
        issuer.merge_certificates(records.texts())?;
        sidecars::merge_certificates(self.cluster, &issuer, |it| !self.leaves_out(it))?;
        let mut certified = self.certify_outdated(&issuer)?;
        issuer.finish_repair(&signed)?;

        // Continue after a failed reset, so that the other hosts still get the repaired bundle.
        let mut missed = Vec::new();
        for name in &repair.reset {
            on_step(&reset_step(name))?;
            if let Err(why) = self.reset(issuer.keys(), self.cluster.known_node(name)?) {
                missed.push(Missed { name: name.clone(), why });
            }
        }
        if !repair.reset.is_empty() {
            // A host with an unknown root key got no certificates above.
            certified = self.certify_outdated(&issuer)?;
        }

        on_step(&delivery_step(repair.trust.epoch()))?;
        let (delivered, undelivered) = self.deliver_to_reachable(issuer.keys(), on_step)?;
        missed.extend(undelivered.into_iter().map(|it| self.with_restart_hint(it)));
        if !missed.is_empty() {
            return Err(certified.add_signing_error(incomplete(repair.trust.epoch(), missed)));
        }
        certified.must_be_complete()?;
        self.resume_node_rotations(&mut issuer, on_step)?;
        Ok(delivered)
    }

    /// Adds the advice for a node that an interrupted repair has reset, but not restarted. Its
    /// files look repaired, while its process still follows the other root key.
    fn with_restart_hint(&self, mut missed: Missed) -> Missed {
        if let Some(node) = self.cluster.topology.node(&missed.name) {
            missed.why.hint.push_str(&ctl_hint!(
                "; if an earlier repair was interrupted, restart the node: {}",
                "restart" + node.name
            ));
        }
        missed
    }

    /// Replaces a node's root key and its saved bundle, which the node reads only when it starts.
    fn reset(&self, keys: &ClusterKeys, node: &NodeSpec) -> Result<(), Failure> {
        let host = &self.cluster.host;
        let paths = NodePaths::of(node);
        let bundle = keys.bundle_file();
        let is_running = self.cluster.is_running(node)?;
        host.receive(&paths, names::BUNDLE, 0o600, bundle.text.as_bytes())?;
        self.install(node, &[bundle, keys.root_file()])?;
        if is_running {
            NodeManager::of(self.cluster)?.stop_and_start(node)?;
            // Ask through the host, because the node may lack valid certificates. If the node does
            // not respond, the delivery reports that.
            poll_until(STARTUP_TIMEOUT, POLL_INTERVAL, || {
                Ok::<_, Failure>(host.status(&paths).ok())
            })?;
        }
        Ok(())
    }
}

/// Fails if at least half of the `counted` nodes claim that the root key was replaced. `ahead`
/// lists the nodes that make this claim.
fn must_be_minority(ahead: &[&str], counted: usize) -> Result<(), Failure> {
    let Some(first) = ahead.first() else { return Ok(()) };
    if ahead.len() * 2 < counted {
        return Ok(());
    }
    let mut failure = outdated(first);
    if ahead.len() < counted {
        let names = ahead.join(",");
        failure.hint = ctl_hint!(
            "{NEWEST_COPY}; if nobody has replaced the root key, leave out the hosts that claim \
             so: {}",
            "keys repair --force {names}"
        );
    }
    Err(failure)
}

/// Builds the error for a repair that has not reached the `missed` nodes.
fn incomplete(epoch: u64, missed: Vec<Missed>) -> Failure {
    let message = format!("trust bundle {epoch} is signed, but not every node was repaired");
    let names: BTreeSet<&str> = missed.iter().map(|it| it.name.as_str()).collect();
    let names = Vec::from_iter(names).join(",");
    let last = ctl_hint!(
        "then repeat: {}; or leave those nodes out: {}",
        "keys repair",
        "keys repair --force {names}"
    );
    unfinished(&message, missed.into_iter().map(|it| it.why), last)
}

fn outdated(node: &str) -> Failure {
    Stuck::UnknownRoot(node.to_owned()).to_failure()
}

#[cfg(test)]
mod tests {
    use super::super::rotate::Goal;
    use super::super::test_cluster::{
        TestCluster, copy_of_keys, file, installed, silent, switch_keys,
    };
    use super::*;
    use crate::keys::DAY;
    use crate::keys::issued::Target;
    use crate::keys::issuer::ca_file;
    use crate::keys::tests::{issue, issuer, key_line};
    use paxos_ssh_interface::transport::pki::bundle::{Ca, CaStage, fingerprint};
    use paxos_ssh_interface::transport::pki::certify::{self, Certificate, PrivateKey};
    use paxos_ssh_interface::transport::pki::revoked_names::RevokedName;
    use paxos_ssh_interface::transport::pki::trust_bundle::Revocation;
    use std::fs;
    use std::time::SystemTime;

    /// Returns a cluster of stopped nodes, with the user alice and the revoked user bob.
    fn stopped_cluster() -> TestCluster {
        let fixture = TestCluster::new();
        for node in fixture.cluster.node_names() {
            fixture.at(&node, |host| host.running = false);
        }
        for name in ["alice", "bob"] {
            issue(&issuer(fixture.folder.path()), name, DAY, SystemTime::now());
        }
        fixture.revoke("bob").unwrap();
        fixture
    }

    fn repair(fixture: &TestCluster) -> Result<Repair, Failure> {
        let manager = fixture.manager();
        let issuer = manager.open_issuer()?;
        let repair = manager.plan_repair(&issuer)?;
        manager.repair(issuer, &repair, &mut silent).map(|_| repair)
    }

    fn is_trusted(fixture: &TestCluster, name: &str) -> bool {
        let keys = fixture.keys();
        keys.is_trusted(CaRole::Operator, &keys.person(name).unwrap().1)
    }

    /// Checks that every host has one CA per role, certificates from them, and all revocations.
    fn assert_repaired(fixture: &TestCluster, before: &Bundle) {
        let after = installed(fixture);
        let keys = fixture.keys();
        assert_eq!((after.ca_keys.len(), after.lacks_revocation_of(before)), (4, None));
        for ca in &before.ca_keys {
            assert_ne!(after.ca_keys(ca.role).any(|it| *it == ca.key), keys.revokes(&ca.key));
        }
        let certificates = [
            (CaRole::Host, identity::HOST_CERTIFICATE),
            (CaRole::Peer, identity::PEER_CERTIFICATE),
        ];
        for (role, name) in certificates {
            for text in fixture.each(file(name)) {
                let certificate = Certificate::from_openssh(str::from_utf8(&text).unwrap().trim());
                assert!(keys.is_trusted(role, &certificate.unwrap()));
            }
        }
        assert_eq!(keys.rotating().unwrap(), None);
        assert!(is_trusted(fixture, "operator") && !is_trusted(fixture, "bob"));
        assert!(fixture.renew(&["n1"]).unwrap().missed.is_empty());
    }

    #[test]
    fn trust_is_restored_at_every_stage_of_every_rotation() {
        let goals = [Goal::Learned, Goal::Switched, Goal::Done];
        for (role, goal) in CaRole::ALL.into_iter().flat_map(|role| goals.map(|it| (role, it))) {
            for (is_backup, has_cas) in [(true, true), (true, false), (false, true), (false, false)]
            {
                println!("{role} {goal:?}, from the backup: {is_backup}, with CA keys: {has_cas}");
                let mut fixture = stopped_cluster();
                let mut backup = copy_of_keys(&fixture);
                if fixture.manager().rotate(role, goal, &mut silent).unwrap().is_paused {
                    fixture.manager().resume(goal, false, &mut silent).unwrap();
                }
                if is_backup {
                    switch_keys(&mut fixture, &mut backup);
                }
                if !has_cas {
                    for lost in &CaRole::ALL[1..] {
                        fs::remove_file(fixture.folder.path().join(ca_file(*lost))).unwrap();
                    }
                }
                let before = installed(&fixture);
                let has_missed = |it| is_backup && goal == Goal::Done && role == it;
                if has_missed(CaRole::Root) {
                    assert_eq!(repair(&fixture).err().unwrap().code, Code::BadSettings);
                    assert_eq!(installed(&fixture), before);
                    continue;
                }
                let created = repair(&fixture).unwrap().trust.created;
                assert_eq!(created.is_empty(), has_cas && !has_missed(role));
                assert_repaired(&fixture, &before);
                assert!(is_trusted(&fixture, "alice"));
            }
        }
    }

    #[test]
    fn either_of_two_copies_that_have_replaced_the_same_ca_restores_trust() {
        for role in CaRole::ALL {
            let mut fixture = stopped_cluster();
            let mut other = copy_of_keys(&fixture);
            // The first copy reaches only n1, and the second only the other hosts.
            for away in [&["n2", "n3"][..], &["n1"]] {
                let away = Vec::from_iter(away.iter().map(ToString::to_string));
                away.iter().for_each(|node| fixture.at(node, |host| host.offline = true));
                let manager = fixture.manager().leaving_out(&away).unwrap();
                manager.rotate(role, Goal::Done, &mut silent).unwrap();
                manager.resume(Goal::Done, false, &mut silent).unwrap();
                away.iter().for_each(|node| fixture.at(node, |host| host.offline = false));
                switch_keys(&mut fixture, &mut other);
            }
            for _ in 0..2 {
                let before = fixture.keys().trust_bundle().clone();
                repair(&fixture).unwrap();
                assert_repaired(&fixture, &before);
                switch_keys(&mut fixture, &mut other);
            }
        }
    }

    #[test]
    fn only_a_retired_root_key_gets_revocations_taken_over_and_nobody_adds_a_ca() {
        for signer in ["root", "people/bob", "people/alice", "peer-authority", "plain"] {
            let fixture = stopped_cluster();
            let path = fixture.folder.path().join(signer);
            if signer == "plain" {
                let key = certify::new_key("plain").unwrap();
                certify::write_private_key(&path, &key).unwrap();
                let target = Target::Fingerprint(fingerprint(key.public_key()));
                fixture.manager().revoke(&target, "", false, &mut silent).unwrap();
            }
            let key = certify::load_private_key(&path).unwrap();
            if signer == "peer-authority" {
                fixture.manager().rotate(CaRole::Peer, Goal::Done, &mut silent).unwrap();
            }
            fixture.manager().rotate(CaRole::Root, Goal::Done, &mut silent).unwrap();
            let before = installed(&fixture);
            let ca = |role, key: &PrivateKey| Ca {
                role,
                stage: CaStage::Current,
                key: key.public_key().clone(),
            };
            let ca_keys = vec![ca(CaRole::Root, &key), ca(CaRole::Operator, &key)];
            let victim = Revocation::KeyId("victim".to_owned());
            let cas =
                before.ca_keys.iter().filter(|it| signer == "root" || it.role != CaRole::Root);
            let cas = cas.map(|it| Revocation::Fingerprint(fingerprint(&it.key)));
            let revocations = cas.chain([victim.clone()]).collect();
            let forged = Bundle { epoch: u64::MAX, ca_keys, revocations, ..before.clone() };
            let text = forged.sign(&key).unwrap().into_bytes();
            fixture.at("n3", |host| host.files.insert(names::BUNDLE.to_owned(), text));
            let repair = repair(&fixture).unwrap();
            let mut taken_over = repair.changes();
            taken_over.retain(|line| line.starts_with("take over"));
            let print = fingerprint(key.public_key());
            let expected = format!(
                "take over from a retired root key: revoked {victim} (on n3, signed by {print})"
            );
            assert_eq!(taken_over, Vec::from_iter((signer == "root").then_some(expected)));
            assert_eq!(repair.reset, ["n3"]);
            let after = installed(&fixture);
            assert_eq!(after.epoch, before.epoch + 1);
            assert!(after.ca_keys.iter().all(|ca| before.ca_keys.contains(ca)));
            let saved = fixture.at("n3", |host| host.files[names::BUNDLE].clone());
            assert_eq!(saved, fixture.keys().bundle_file().text.into_bytes());
        }
    }

    #[test]
    fn a_retired_root_key_does_not_choose_the_last_line_of_a_name() {
        let fixture = stopped_cluster();
        let key = certify::load_private_key(&fixture.folder.path().join("root")).unwrap();
        let ca_keys = installed(&fixture).ca_keys;
        fixture.manager().rotate(CaRole::Root, Goal::Done, &mut silent).unwrap();
        let mut forged = Bundle { ca_keys, ..installed(&fixture) };
        let earlier = forged.revoked_names().find(|it| it.name == "bob").unwrap().clone();
        forged.revocations.extend([RevokedName::new("bob", 1), earlier].map(Revocation::Name));
        let text = forged.sign(&key).unwrap().into_bytes();
        fixture.at("n3", |host| host.files.insert(names::BUNDLE.to_owned(), text));
        assert_eq!(repair(&fixture).unwrap().trust.taken_over.len(), 1);
        let after = installed(&fixture);
        assert_eq!(after.lacks_revocation_of(&forged), None);
        let stamps = forged.revocation_stamps("bob");
        assert!(after.revokes_name("bob", stamps.as_deref()).is_some());
    }

    #[test]
    fn neither_a_revoked_nor_an_unknown_node_key_is_certified() {
        let fixture = stopped_cluster();
        fixture.revoke("n2").unwrap();
        fixture.revoke("n3").unwrap();
        fixture.at("n3", |host| host.key = Some(key_line()));
        fs::remove_file(fixture.folder.path().join(ca_file(CaRole::Peer))).unwrap();
        let before = fixture.each(file(identity::PEER_CERTIFICATE));
        assert!(repair(&fixture).err().unwrap().message.contains("never certified"));
        let after = fixture.each(file(identity::PEER_CERTIFICATE));
        assert_eq!([0, 1, 2].map(|at| after[at] != before[at]), [true, false, false]);
    }

    #[test]
    fn no_ca_is_dropped_while_a_host_is_unreachable() {
        let fixture = stopped_cluster();
        fs::remove_file(fixture.folder.path().join(ca_file(CaRole::Peer))).unwrap();
        let before = installed(&fixture);
        fixture.at("n2", |host| host.offline = true);
        assert!(repair(&fixture).err().unwrap().hint.contains("keys repair --force n2"));
        assert_eq!((fixture.keys().trust_bundle(), &installed(&fixture)), (&before, &before));
    }
}

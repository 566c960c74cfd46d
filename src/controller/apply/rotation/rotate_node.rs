//! Replaces one node's private key without downtime.
//!
//! 1. Record the old public key in the operator's keys directory.
//! 2. Generate a new key on the node's host. The node still uses the old key.
//! 3. Certify the new key and deliver the certificates, which makes the node switch keys.
//! 4. Test logins to and from the node, because the next step cannot be undone.
//! 5. Revoke the old key. Connections that were authenticated with it are closed and
//!    re-established.
//!
//! The node is not restarted. The new private key must never leave its host, and the old key must
//! not be revoked before the node has switched.
//!
//! Every step is idempotent, so any operator who has the keys directory can resume an interrupted
//! rotation. The record from step 1 marks the rotation as unfinished, and the certificates on the
//! host show which key is in use (see [`node_key`](paxos_ssh_interface::transport::pki::node_key)).
//!
//! Another command, such as a certificate renewal, may run before the rotation is resumed. If the
//! node has not switched yet, that command issues certificates for the old key. This is harmless,
//! because the resumed rotation repeats step 3.

use super::commands::{KeyManager, Signing};
use super::delivery::{Delivered, DeliveryState};
use super::holders::Holders;
use crate::apply::nodes::exclusive::ClusterLock;
use crate::desired::NodeSpec;
use crate::facts::cluster::StepCallback;
use crate::host::NodePaths;
use crate::keys::ca_stages::Phase;
use crate::keys::files::{make_directory, parse_public, read_key, write_text};
use crate::keys::issued::{Revoked, Target};
use crate::keys::issuer::Issuer;
use crate::keys::{ClusterKeys, KeysError};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{self, PublicKey};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::fs;
use std::time::{Instant, SystemTime};

/// The file in `nodes/NAME/` that holds the old public key during a rotation.
pub(super) const REPLACED: &str = "replaced.pub";

/// The recorded reason for revoking the old key.
const REASON: &str = "replaced by another key of the node";

// The descriptions of the steps.
const GENERATE: &str = "generate a new key on its host";
const CERTIFY: &str = "issue the certificates for its new key";
const SWITCH: &str = "switch to its new key";
const PROVE: &str = "test logins with its new key";
const SETTLE: &str = "delete its old key";
const REVOKE: &str = "revoke its old key";

/// A node whose key was replaced.
pub struct Replaced {
    /// The fingerprint of the node's new key.
    pub key: String,
    /// The revocation of the old key.
    pub revoked: Revoked,
    pub delivered: Vec<Delivered>,
    /// The users whose `known_hosts` still accepts the old key.
    pub holders: Holders,
}

impl ClusterKeys {
    /// Returns the node's old key if a key rotation is in progress.
    pub(crate) fn replaced(&self, node: &str) -> Result<Option<PublicKey>, KeysError> {
        read_key(&self.node_path(node, REPLACED))
    }
}

impl KeyManager<'_> {
    /// Generates a new key on the node's host and revokes the old key, or continues an unfinished
    /// rotation. If a step fails, [`KeyManager::resume`] continues from there.
    pub fn rotate_node(&self, name: &str, on_step: StepCallback<'_>) -> Result<Replaced, Failure> {
        let node = self.cluster.known_node(name)?;
        let (mut issuer, report) = self.issuer()?;
        report.must_own_rotation()?;
        let under_way = issuer.keys().rotating()?;
        // A CA rotation must be finished first, unless only the last stage of a rollback is left.
        if let Some((role, _)) = under_way.filter(|(_, phase)| *phase != Phase::DroppingNew) {
            let message = format!("the {role} CA is being replaced; {name} keeps its key");
            let hint = ctl_hint!("finish that first: {}", "keys resume");
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        issuer.prepare(Signing::NodeKey)?;
        let _exclusive = ClusterLock::of_all(self.cluster, "keys rotate")?;
        issuer.merge()?;
        if issuer.keys().replaced(name)?.is_none() {
            on_step(&format!("{name}: record the old key"))?;
            let path = issuer.keys().node_path(name, REPLACED);
            let key = parse_public(&path, &self.installed_key(node)?)?;
            make_directory(&issuer.keys().node_path(name, ""))?;
            write_text(&path, &certify::public_line(&key))?;
        }
        self.replace_node_key(&mut issuer, node, on_step)
    }

    /// Returns the steps of [`KeyManager::rotate_node`], and the users who will need new files.
    /// Changes nothing.
    pub fn preview_node_rotation(&self, name: &str) -> Result<(Vec<String>, Holders), Failure> {
        self.cluster.known_node(name)?;
        let steps = [GENERATE, CERTIFY, SWITCH, PROVE, SETTLE, REVOKE];
        let holders = self.holders(&self.cluster.current_keys()?.0, CaRole::Host)?;
        Ok((steps.map(|step| format!("{name}: {step}")).into(), holders))
    }

    /// Continues all unfinished rotations of node keys. Skips the nodes that the operator has
    /// excluded with `--force`.
    pub(super) fn resume_node_rotations(
        &self,
        issuer: &mut Issuer,
        on_step: StepCallback<'_>,
    ) -> Result<Vec<Replaced>, Failure> {
        let mut replaced = Vec::new();
        for node in self.nodes_not_left_out() {
            if issuer.keys().replaced(&node.name)?.is_some() {
                replaced.push(self.replace_node_key(issuer, node, on_step)?);
            }
        }
        Ok(replaced)
    }

    /// Returns the public key that the node uses, in OpenSSH format.
    fn installed_key(&self, node: &NodeSpec) -> Result<String, Failure> {
        self.key_of(node)?.ok_or_else(|| {
            let message = format!("{} is not installed, and has no key to replace", node.name);
            Failure::new(Code::NotFound, message, "deploy creates its first key")
        })
    }

    /// Runs steps 2 to 5 of the rotation, which are listed in the module comment.
    fn replace_node_key(
        &self,
        issuer: &mut Issuer,
        node: &NodeSpec,
        on_step: StepCallback<'_>,
    ) -> Result<Replaced, Failure> {
        let name = &node.name;
        let paths = NodePaths::of(node);
        let host = &self.cluster.host;
        let record = issuer.keys().node_path(name, REPLACED);
        let mut line = self.installed_key(node)?;
        let mut key = parse_public(&record, &line)?;
        let old = issuer.keys().replaced(name)?;

        // Step 2. Generate a new key only if the node still uses the old key. Otherwise an earlier
        // run has already made the node switch.
        if old.is_some_and(|old| old.key_data() == key.key_data()) {
            on_step(&format!("{name}: {GENERATE}"))?;
            line = host.next_node_key(&paths, name)?;
            key = parse_public(&record, &line)?;
        }

        // Step 3.
        on_step(&format!("{name}: {CERTIFY}"))?;
        let now = SystemTime::now();
        issuer.ensure_node(name, node.id, &line, now)?;
        if issuer.ensure_operator(now)? {
            on_step("issue the certificate of the admin user \"operator\"")?;
        }
        self.record_on_hosts(issuer.keys(), on_step)?;
        on_step(&format!("{name}: {SWITCH}"))?;
        let reached = self.deliver_to(issuer.keys(), node, Some(&line), false)?;

        // Step 4.
        let is_running = reached == DeliveryState::Active;
        if is_running {
            on_step(&format!("{name}: {PROVE}"))?;
            let client = self.strict_client(issuer.keys())?;
            let others = self.cluster.named_nodes(&[])?;
            let proven = self.prove_logins(&client, issuer.keys(), &[node], &others);
            proven.map_err(|why| {
                let message = format!("{why}; its old key was not revoked");
                let hint = ctl_hint!("correct it and continue: {}", "keys resume");
                Failure::new(Code::Internal, message, hint)
            })?;
        }

        // Step 5.
        on_step(&format!("{name}: {SETTLE}"))?;
        host.settle_node_key(&paths)?;
        on_step(&format!("{name}: {REVOKE}"))?;
        // Also revoke any earlier key that is still valid, such as that of a lost disk.
        let mut earlier = issuer.keys().node_keys(name)?;
        earlier.retain(|it| it.key_data() != key.key_data() && !issuer.keys().revokes(it));
        let earlier = earlier.iter().map(certify::print).collect();
        let old = Target::File(record.clone());
        let revoked = issuer.revoke_for(&old, earlier, REASON.into(), now)?;
        let delivered = self.deliver(issuer.keys(), on_step)?;
        if is_running {
            let client = self.strict_client(issuer.keys())?;
            self.wait_connected(&client, node, &self.nodes_not_left_out(), Instant::now())?;
        }
        fs::remove_file(&record).map_err(KeysError::file("remove", &record))?;
        let holders = self.holders(issuer.keys(), CaRole::Host)?;
        Ok(Replaced { key: certify::print(&key), revoked, delivered, holders })
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{TestCluster, silent};
    use super::*;

    /// Runs `work` and simulates killing the controller at step number `step`. Returns false if the
    /// work finished first.
    fn killed_at(step: usize, work: impl FnOnce(StepCallback<'_>)) -> bool {
        let mut steps = 0;
        let mut on_step = |_: &str| {
            steps += 1;
            // Unwinding acts like a kill: it stops the work and releases the locks.
            if steps == step {
                std::panic::resume_unwind(Box::new("killed"));
            }
            Ok(())
        };
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&mut on_step))).is_err()
    }

    #[test]
    fn the_key_of_a_node_is_replaced_after_an_interruption_at_any_step() {
        let mut step = 1;
        loop {
            let fixture = TestCluster::new();
            fixture.at("n2", |host| host.running = false);
            let key = || fixture.at("n2", |host| host.key.clone()).unwrap();
            let old = key();
            if !killed_at(step, |on_step| _ = fixture.manager().rotate_node("n2", on_step).unwrap())
            {
                break;
            }
            fixture.resume().unwrap();
            if step == 1 {
                // The rotation was not recorded yet, so there was nothing to resume.
                assert_eq!(key(), old);
                fixture.manager().rotate_node("n2", &mut silent).unwrap();
            }
            assert_ne!(key(), old, "killed at {step}");
            let keys = fixture.keys();
            assert_eq!(keys.trust_bundle().epoch, 2, "killed at {step}");
            assert!(keys.is_revoked(&old) && !keys.is_revoked(&key()), "killed at {step}");
            assert!(keys.node_serials("n2", &key()).unwrap().is_some(), "killed at {step}");
            assert_eq!(keys.replaced("n2").unwrap(), None, "killed at {step}");
            assert_eq!(fixture.at("n2", |host| host.next.clone()), None, "killed at {step}");
            step += 1;
        }
        assert!(step > 6, "it has more steps than {step}");
    }

    #[test]
    fn a_node_revoked_during_its_rotation_loses_both_keys() {
        let fixture = TestCluster::new();
        fixture.at("n2", |host| host.running = false);
        let old = fixture.at("n2", |host| host.key.clone()).unwrap();
        assert!(killed_at(4, |on_step| _ = fixture.manager().rotate_node("n2", on_step).unwrap()));
        let next = fixture.at("n2", |host| host.next.clone()).unwrap();
        fixture.revoke("n2").unwrap();
        assert!(fixture.keys().is_revoked(&old) && fixture.keys().is_revoked(&next));
        let failure = fixture.resume().unwrap_err();
        assert!(failure.message.contains("is revoked"), "{}", failure.message);
    }
}

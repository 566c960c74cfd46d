//! Tests key reloading on a running node: which certificates and trust bundles are loaded or
//! rejected, and what persists across a restart.
//!
//! A *trust bundle* is a list of CAs and revocations, signed by the cluster's root key. Its *epoch*
//! is its version number. A bundle reaches a node as a file in its keys directory, or through the
//! replicated log. The node saves its active bundle in its data directory, so that it never goes
//! back to an older bundle.

use super::node_files::{HOUR, NodeFiles};
use Status::{Healthy, WithProblem};
use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId};
use paxos_ssh_interface::transport::pki::bundle::{Ca, CaRole, CaStage, Replay};
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use paxos_ssh_interface::transport::pki::{certify, identity};
use paxos_ssh_server::network::keyring::{Keyring, ReloadError};
use std::collections::BTreeMap;
use std::fs;
use std::time::SystemTime;

/// The epoch of the active bundle, and whether the node reports a problem with its keys directory.
#[derive(Debug, PartialEq)]
enum Status {
    Healthy(u64),
    WithProblem(u64),
}

fn status(keyring: &Keyring) -> Status {
    let standing = keyring.standing(SystemTime::now());
    match standing.problem {
        None => Healthy(standing.epoch),
        Some(_) => WithProblem(standing.epoch),
    }
}

#[derive(Debug, PartialEq)]
struct Counts {
    loaded: u64,
    rejected: u64,
}

/// Counts the reloads of the keys directory.
fn reloads(keyring: &Keyring) -> Counts {
    Counts {
        loaded: counter_value(keyring, "reloads"),
        rejected: counter_value(keyring, "reloads_refused"),
    }
}

/// Counts the bundles from the log. A bundle published under an old epoch is not counted.
fn log_bundles(keyring: &Keyring) -> Counts {
    let loaded = counter_value(keyring, "bundles_from_log");
    Counts { loaded, rejected: counter_value(keyring, "bundles_from_log_refused") }
}

fn counter_value(keyring: &Keyring, counter: &str) -> u64 {
    keyring
        .totals()
        .iter()
        .find_map(|(name, _, value)| (*name == counter).then_some(*value))
        .unwrap()
}

/// Simulates a bundle arriving through the replicated log.
fn publish(keyring: &Keyring, epoch: u64, signed: &[u8]) {
    if let Some(verified) = keyring.succession().judge(epoch, signed) {
        keyring.take_published(verified);
    }
}

#[test]
fn a_newer_bundle_and_new_certificates_are_loaded() {
    let node = NodeFiles::new();
    let keyring = node.open_keyring();
    keyring.set_members(BTreeMap::from([(NodeId(1), "node1".to_owned())]));
    node.write_bundle(&node.bundle(2, &[5]));
    node.write_certificates(20);
    keyring.reload().unwrap();
    let standing = keyring.standing(SystemTime::now());
    assert_eq!((standing.epoch, standing.revocations, standing.problem), (2, 1, None));
    assert_eq!((standing.host.serial, standing.peer.serial), (20, 21));
    assert!((3500..=3600).contains(&standing.host.remaining_seconds), "{:?}", standing.host);
    assert_eq!(keyring.keys().load().host_certificate.serial(), 20);
    assert_eq!(reloads(&keyring), Counts { loaded: 1, rejected: 0 });
    let levels = keyring.levels(SystemTime::now());
    assert!(levels.iter().any(|(name, _, value)| (*name, *value) == ("bundle_epoch", 2)));
    // The member list is not stored in any file, but must survive the reload.
    let after_expiry = SystemTime::now() + 2 * HOUR;
    let certificate = keyring.keys().load().peer_certificate.clone();
    let accepted = keyring.trust().load().accept_certificate(
        &certificate,
        "::1".parse().unwrap(),
        after_expiry,
    );
    assert!(accepted.is_ok(), "{accepted:?}");
    // Reloading the same bundle is not an error.
    keyring.reload().unwrap();
    assert_eq!(status(&keyring), Healthy(2));
    assert_eq!(reloads(&keyring), Counts { loaded: 2, rejected: 0 });
}

#[test]
fn an_invalid_bundle_is_rejected_and_the_active_bundle_stays() {
    let node = NodeFiles::new();
    node.write_bundle(&node.bundle(5, &[1]));
    let keyring = node.open_keyring();
    let rejection = |bundle: &Bundle| {
        node.write_bundle(bundle);
        let error = keyring.reload().unwrap_err();
        assert_eq!(status(&keyring), WithProblem(5), "{error}");
        match error {
            ReloadError::Replay { source, .. } => source,
            other => panic!("unexpected error: {other}"),
        }
    };
    assert_eq!(rejection(&node.bundle(4, &[])), Replay::Older { epoch: 4, active: 5 });
    assert_eq!(rejection(&node.bundle(5, &[2])), Replay::Twice { epoch: 5 });
    let other = Bundle { cluster_id: ClusterId(8), ..node.bundle(6, &[]) };
    assert_eq!(rejection(&other), Replay::OtherCluster { epoch: 6 });
    // A bundle signed by another root key is rejected, even if that key is installed with it.
    let unknown_root = certify::new_key("").unwrap();
    fs::write(node.key_file(identity::BUNDLE), node.bundle(6, &[]).sign(&unknown_root).unwrap())
        .unwrap();
    assert!(matches!(keyring.reload(), Err(ReloadError::Files(_))));
    let root = fs::read(node.key_file(identity::ROOT)).unwrap();
    let line = certify::public_line(unknown_root.public_key());
    fs::write(node.key_file(identity::ROOT), line).unwrap();
    assert!(matches!(keyring.reload(), Err(ReloadError::OtherRoot { .. })));
    assert_eq!(status(&keyring), WithProblem(5));
    assert_eq!(reloads(&keyring), Counts { loaded: 0, rejected: 5 });
    fs::write(node.key_file(identity::ROOT), root).unwrap();
    node.write_bundle(&node.bundle(6, &[1]));
    keyring.reload().unwrap();
    assert_eq!(status(&keyring), Healthy(6));
    assert_eq!(reloads(&keyring), Counts { loaded: 1, rejected: 5 });
}

#[test]
fn one_damaged_file_fails_the_whole_reload() {
    let node = NodeFiles::new();
    let keyring = node.open_keyring();
    let names = [
        identity::BUNDLE,
        identity::ROOT,
        identity::PEOPLE,
        identity::MEMBERS,
        identity::HOST_CERTIFICATE,
        identity::PEER_CERTIFICATE,
        identity::NODE_KEY,
    ];
    for name in names {
        node.write_bundle(&node.bundle(2, &[]));
        let before = fs::read(node.key_file(name)).ok();
        fs::write(node.key_file(name), "damaged").unwrap();
        let error = keyring.reload().unwrap_err();
        assert!(error.to_string().contains(name), "{name}: {error}");
        assert_eq!(status(&keyring), WithProblem(1), "{name}");
        match before {
            Some(bytes) => fs::write(node.key_file(name), bytes).unwrap(),
            None => fs::remove_file(node.key_file(name)).unwrap(),
        }
    }
    keyring.reload().unwrap();
    assert_eq!(status(&keyring), Healthy(2));
}

#[test]
fn the_active_bundle_survives_a_restart() {
    let node = NodeFiles::new();
    let keyring = node.open_keyring();
    node.write_bundle(&node.bundle(3, &[9]));
    keyring.reload().unwrap();
    drop(keyring);
    // While the node is down, its bundle is replaced: by an older one, an unreadable one, or none.
    let replacements: [fn(&NodeFiles); 3] = [
        |node| node.write_bundle(&node.bundle(2, &[])),
        |node| fs::write(node.key_file(identity::BUNDLE), "damaged").unwrap(),
        |node| fs::remove_file(node.key_file(identity::BUNDLE)).unwrap(),
    ];
    for replace in replacements {
        replace(&node);
        let keyring = node.open_keyring();
        assert_eq!(status(&keyring), WithProblem(3));
        assert_eq!(reloads(&keyring), Counts { loaded: 0, rejected: 1 });
        assert_eq!(keyring.trust().load().trust_bundle().revocations.len(), 1);
    }
    node.write_bundle(&node.bundle(3, &[9]));
    assert_eq!(status(&node.open_keyring()), Healthy(3));
    node.write_bundle(&node.bundle(4, &[9]));
    assert_eq!(status(&node.open_keyring()), Healthy(4));
    node.write_bundle(&node.bundle(3, &[9]));
    assert_eq!(
        status(&node.open_keyring()),
        WithProblem(4),
        "a bundle loaded at startup is saved too"
    );
}

/// The node must start even if its saved bundle is truncated or belongs to a previous cluster.
#[test]
fn an_unusable_saved_bundle_is_replaced() {
    let node = NodeFiles::new();
    let unknown_root = certify::new_key("").unwrap();
    let signed = node.bundle(9, &[]).sign(&node.root).unwrap();
    let foreign = node.bundle(9, &[]).sign(&unknown_root).unwrap();
    for saved in ["", &signed[..signed.len() / 2], &foreign] {
        fs::write(node.saved_bundle_path(), saved).unwrap();
        assert_eq!(status(&node.open_keyring()), Healthy(1), "{saved:?}");
    }
    assert_eq!(
        fs::read(node.saved_bundle_path()).unwrap(),
        fs::read(node.key_file(identity::BUNDLE)).unwrap()
    );
}

/// A revocation must take effect even if the bundle cannot be saved.
#[test]
fn a_bundle_that_cannot_be_saved_still_becomes_active() {
    let node = NodeFiles::new();
    // A directory at this path makes the write fail as a full disk would, even for root.
    fs::create_dir(node.saved_bundle_path()).unwrap();
    fs::write(node.saved_bundle_path().join("x"), "x").unwrap();
    let keyring = node.open_keyring();
    node.write_bundle(&node.bundle(2, &[1]));
    keyring.reload().unwrap();
    assert_eq!(status(&keyring), Healthy(2));
}

#[test]
fn a_bundle_that_drops_a_revocation_or_has_no_host_ca_is_rejected_from_any_source() {
    let node = NodeFiles::new();
    let mut without_ca = node.bundle(9, &[7]);
    let host_ca = certify::print(node.host.public_key());
    without_ca.revocations.push(Revocation::Fingerprint(host_ca));
    for (invalid, reason) in [(node.bundle(9, &[8]), "operator 7"), (without_ca, "no host CA")] {
        node.write_bundle(&node.bundle(2, &[7]));
        let keyring = node.open_keyring();
        publish(&keyring, 9, invalid.sign(&node.root).unwrap().as_bytes());
        assert_eq!(status(&keyring), Healthy(2));
        assert_eq!(log_bundles(&keyring), Counts { loaded: 0, rejected: 1 });
        node.write_bundle(&invalid);
        assert!(keyring.reload().unwrap_err().to_string().contains(reason));
        assert_eq!(status(&keyring), WithProblem(2));
        assert_eq!(status(&node.open_keyring()), WithProblem(2), "after a restart");
    }
}

#[test]
fn a_newer_bundle_from_the_log_is_loaded_and_stored() {
    let node = NodeFiles::new();
    let keyring = node.open_keyring();
    let signed = node.bundle(4, &[9]).sign(&node.root).unwrap();
    publish(&keyring, 4, signed.as_bytes());
    assert_eq!(status(&keyring), Healthy(4));
    assert_eq!(log_bundles(&keyring), Counts { loaded: 1, rejected: 0 });
    assert_eq!(keyring.standing(SystemTime::now()).in_log, Some(4));
    assert_eq!((keyring.signed_bundle().epoch, &keyring.signed_bundle().text), (4, &signed));
    // Bundles that must be rejected: wrong signer, wrong cluster, truncated, and outdated.
    let unknown_root = certify::new_key("").unwrap();
    let other = Bundle { cluster_id: ClusterId(8), ..node.bundle(6, &[]) };
    let invalid_bundles = [
        node.bundle(6, &[]).sign(&unknown_root).unwrap(),
        other.sign(&node.root).unwrap(),
        signed[..signed.len() / 2].to_owned(),
        // An old bundle, published under a newer epoch than its own.
        node.bundle(3, &[]).sign(&node.root).unwrap(),
    ];
    for (bundle, count) in invalid_bundles.iter().zip(1..) {
        publish(&keyring, 6, bundle.as_bytes());
        assert_eq!(status(&keyring), Healthy(4));
        assert_eq!(log_bundles(&keyring), Counts { loaded: 1, rejected: count });
    }
    publish(&keyring, 3, b"nobody looks at it");
    assert_eq!(status(&keyring), Healthy(4));
    assert_eq!(log_bundles(&keyring), Counts { loaded: 1, rejected: 4 });
    drop(keyring);
    assert_eq!(
        status(&node.open_keyring()),
        WithProblem(4),
        "the keys directory has an older bundle"
    );
}

#[test]
fn after_a_rotation_the_old_root_key_is_not_trusted() {
    use CaStage::{Current, Next, Retiring};
    let node = NodeFiles::new();
    let (old, new) = (node.root.clone(), certify::new_key("").unwrap());
    let keyring = node.open_keyring();
    // A rotation takes three bundles: they announce the new key, switch to it, and revoke the old
    // key.
    let announcing = node.bundle_with_roots(2, &[(&old, Current), (&new, Next)]);
    let only_new = node.bundle_with_roots(2, &[(&new, Current)]);
    publish(&keyring, 2, only_new.as_bytes());
    assert_eq!(
        log_bundles(&keyring),
        Counts { loaded: 0, rejected: 1 },
        "no bundle has announced the new root key"
    );
    publish(&keyring, 2, announcing.as_bytes());
    // The next root key comes with the files or through the log.
    let switching = node.bundle_with_roots(3, &[(&new, Current), (&old, Retiring)]);
    node.write_root_and_bundle(&new, &switching);
    keyring.reload().unwrap();
    assert_eq!(status(&keyring), Healthy(3));
    let mut revoking_old = node.bundle(4, &[]);
    let (role, key) = (CaRole::Root, new.public_key().clone());
    revoking_old.ca_keys.push(Ca { role, stage: Current, key });
    revoking_old.revocations.push(Revocation::Fingerprint(certify::print(old.public_key())));
    let revoking_old = revoking_old.sign(&new).unwrap();
    publish(&keyring, 4, revoking_old.as_bytes());
    assert_eq!(status(&keyring), Healthy(4));
    assert_eq!(log_bundles(&keyring), Counts { loaded: 2, rejected: 1 });
    // The old root key is useless now, and so is an old copy of the keys.
    let forged = node.bundle_with_roots(9, &[(&old, Current)]);
    publish(&keyring, 9, forged.as_bytes());
    assert_eq!(status(&keyring), Healthy(4));
    assert_eq!(log_bundles(&keyring), Counts { loaded: 2, rejected: 2 });
    node.write_root_and_bundle(&old, &forged);
    assert!(matches!(keyring.reload(), Err(ReloadError::RevokedRoot { .. })));
    assert_eq!(status(&keyring), WithProblem(4));
    drop(keyring);
    let keyring = node.open_keyring();
    assert_eq!(status(&keyring), WithProblem(4), "the old root key is rejected at startup too");
    publish(&keyring, 9, forged.as_bytes());
    assert_eq!(status(&keyring), WithProblem(4));
    assert_eq!(log_bundles(&keyring), Counts { loaded: 0, rejected: 1 });
    node.write_root_and_bundle(&new, &revoking_old);
    keyring.reload().unwrap();
    assert_eq!(status(&keyring), Healthy(4));
}

#[test]
fn a_node_that_missed_a_rotation_starts_with_the_delivered_root_key() {
    let node = NodeFiles::new();
    drop(node.open_keyring());
    let new = certify::new_key("").unwrap();
    node.write_root_and_bundle(&new, &node.bundle_with_roots(7, &[(&new, CaStage::Current)]));
    assert_eq!(status(&node.open_keyring()), Healthy(7));
    // The node also ignores a bundle that another cluster left in its data directory.
    let mut foreign = Bundle { cluster_id: ClusterId(8), ..node.bundle(9, &[]) };
    let (role, key) = (CaRole::Root, node.host.public_key().clone());
    foreign.ca_keys.push(Ca { role, stage: CaStage::Current, key });
    fs::write(node.saved_bundle_path(), foreign.sign(&node.host).unwrap()).unwrap();
    assert_eq!(status(&node.open_keyring()), Healthy(7));
}

#[test]
fn an_untrusted_bundle_with_a_high_epoch_does_not_block_later_valid_bundles() {
    use CaStage::{Current, Next, Retiring};
    let node = NodeFiles::new();
    let (old, new) = (node.root.clone(), certify::new_key("").unwrap());
    let keyring = node.open_keyring();
    let mut succession = keyring.succession();
    let untrusted = node.bundle(u64::MAX, &[]).sign(&new).unwrap();
    assert!(succession.judge(u64::MAX, untrusted.as_bytes()).is_none());
    assert!(succession.judge(u64::MAX, b"not even text: \xff").is_none());
    // A node that is catching up validates the whole chain of bundles before it activates any.
    let announcing = node.bundle_with_roots(2, &[(&old, Current), (&new, Next)]);
    let switching = node.bundle_with_roots(3, &[(&new, Current), (&old, Retiring)]);
    let only_new = node.bundle_with_roots(4, &[(&new, Current)]);
    let mut last = None;
    for (epoch, signed) in [(2, &announcing), (3, &switching), (4, &only_new)] {
        last = succession.judge(epoch, signed.as_bytes());
        assert!(last.is_some(), "epoch {epoch}");
    }
    let forged = node.bundle_with_roots(5, &[(&old, Current)]);
    assert!(succession.judge(5, forged.as_bytes()).is_none(), "the old root key is not trusted");
    assert!(succession.judge(4, only_new.as_bytes()).is_none(), "the same epoch is ignored");
    assert_eq!(status(&keyring), Healthy(1));
    // The keys directory may be only partly updated.
    fs::write(node.key_file(identity::PEOPLE), "damaged").unwrap();
    keyring.take_published(last.unwrap());
    assert_eq!(status(&keyring), Healthy(4));
    assert_eq!(log_bundles(&keyring), Counts { loaded: 1, rejected: 3 });
    assert_eq!(keyring.standing(SystemTime::now()).in_log, Some(4));
}

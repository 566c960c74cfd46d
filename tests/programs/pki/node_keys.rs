//! Tests how a node loads its key, its certificates and the trust bundle from its keys directory.

use crate::pki::fixtures::cas::{HOUR, TestCas, localhost, new_key, now, validity};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::pki::identity::{
    NodeKeys, PeerExpiry, Principal, Refusal, Trust, TrustError,
};
use paxos_ssh_interface::transport::pki::no_follow::Confined;
use paxos_ssh_interface::transport::pki::{certify, identity, node_key};
use russh::keys::PublicKey;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Fills a node's keys directory as the controller does, and returns the node's public key.
fn fill_keys_directory(cas: &TestCas, directory: &Path) -> PublicKey {
    let public_key = node_key::ensure(&Confined::open(directory).unwrap(), "node1").unwrap();
    let host = certify::host_certificate(&cas.host, &public_key, "node1", "local", 1, validity());
    let peer = certify::peer_certificate(&cas.peer, &public_key, NodeId(1), "local", 2, validity());
    let write = |name: &str, text: &str| fs::write(directory.join(name), text).unwrap();
    write(identity::HOST_CERTIFICATE, &certify::certificate_line(&host.unwrap()));
    let peer = certify::certificate_line(&peer.unwrap());
    write(identity::PEER_CERTIFICATE, &peer);
    write(identity::MEMBERS, &peer);
    write(identity::ROOT, &certify::public_line(cas.root.public_key()));
    write(identity::BUNDLE, &cas.bundle().sign(&cas.root).unwrap());
    public_key
}

#[test]
fn a_keys_directory_can_be_loaded() {
    let directory = tempfile::tempdir().unwrap();
    let cas = TestCas::new();
    let public_key = fill_keys_directory(&cas, directory.path());
    let again = node_key::ensure(&Confined::open(directory.path()).unwrap(), "").unwrap();
    assert_eq!(again, public_key, "the existing key was replaced");
    let keys = NodeKeys::load(directory.path()).unwrap();
    assert_eq!(keys.host_key.public_key().key_data(), public_key.key_data());

    // The file `people` lists the keys that need no certificate, with their permissions.
    let bob_key = new_key();
    let people =
        format!("# people\n\nbob read,write:/x/ {}", certify::public_line(bob_key.public_key()));
    fs::write(directory.path().join(identity::PEOPLE), people).unwrap();
    let trust = Trust::load(directory.path()).unwrap();
    assert_eq!((trust.epoch(), trust.cluster()), (1, "local"));
    assert!(trust.accept_certificate(&keys.peer_certificate, localhost(), now()).is_ok());
    assert!(trust.accept_key(bob_key.public_key(), localhost(), now()).is_ok());
    // A malformed line makes the whole directory invalid.
    fs::write(directory.path().join(identity::PEOPLE), "bob root ssh-ed25519 AAAA").unwrap();
    assert!(matches!(Trust::load(directory.path()), Err(TrustError::Malformed { .. })));
}

/// russh itself rejects expired certificates, so such a member cannot present its certificate.
#[test]
fn a_member_whose_certificate_has_expired_may_log_in_with_its_key_alone() {
    let directory = tempfile::tempdir().unwrap();
    let cas = TestCas::new();
    let public_key = fill_keys_directory(&cas, directory.path());
    let trust = Trust::load(directory.path()).unwrap();
    let after_expiry = validity().before + HOUR;
    assert!(matches!(
        trust.accept_key(&public_key, localhost(), after_expiry),
        Err(Refusal::Expired { .. })
    ));
    let trust = trust.with_members(BTreeMap::from([(NodeId(1), "node1".to_owned())]));
    let accepted = trust.accept_key(&public_key, localhost(), after_expiry);
    assert_eq!(accepted, Ok(Principal::Node { id: NodeId(1) }));
    let strict = trust.with_peer_expiry(PeerExpiry::Enforce);
    assert!(matches!(
        strict.accept_key(&public_key, localhost(), after_expiry),
        Err(Refusal::Expired { .. })
    ));
}

#[test]
fn keys_that_others_can_read_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    fill_keys_directory(&TestCas::new(), directory.path());
    let path = directory.path().join(identity::NODE_KEY);
    let set_mode = |mode| fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    for exposed in [0o640, 0o604, 0o644, 0o660] {
        set_mode(exposed);
        let loaded = NodeKeys::load(directory.path());
        assert!(matches!(loaded, Err(TrustError::Exposed { .. })), "{exposed:o}");
    }
    set_mode(0o400);
    NodeKeys::load(directory.path()).unwrap();
}

#[test]
fn certificates_for_another_key_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let cas = TestCas::new();
    fill_keys_directory(&cas, directory.path());
    fs::remove_file(directory.path().join(identity::NODE_KEY)).unwrap();
    node_key::ensure(&Confined::open(directory.path()).unwrap(), "another").unwrap();
    let loaded = NodeKeys::load(directory.path());
    assert!(matches!(loaded, Err(TrustError::Malformed { .. })));
}

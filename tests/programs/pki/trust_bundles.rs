//! Tests the trust bundle, the signed file that lists a cluster's CAs and revocations. Also tests
//! that OpenSSH can read the bundle's signature, and our keys and certificates.

use crate::pki::fixtures::cas::{
    HOST_SERIAL, TestCas, USER_SERIAL, localhost, new_key, now, refusal, ssh_keygen,
};
use paxos_ssh_interface::transport::pki::bundle::{
    BundleError, Ca, CaRole, CaStage, NAMESPACE, fingerprint,
};
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::identity::{ListedKey, Refusal, Trust};
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use russh::keys::ssh_key::LineEnding;
use std::fs;
use std::process::Command;

#[test]
fn a_bundle_needs_a_valid_signature_of_the_root_key_and_a_known_format() {
    let cas = TestCas::new();
    let mut bundle = cas.bundle();
    bundle.ca_keys.push(Ca {
        role: CaRole::Peer,
        stage: CaStage::Next,
        key: new_key().public_key().clone(),
    });
    bundle.revocations = vec![
        Revocation::Serial(CaRole::Operator, 17),
        Revocation::KeyId("mallory@local/3".to_owned()),
        Revocation::Fingerprint(fingerprint(new_key().public_key())),
    ];
    let signed = bundle.sign(&cas.root).unwrap();
    let root = cas.root.public_key();
    assert_eq!(Bundle::verify(&signed, root).unwrap(), bundle);

    let is_forged =
        |text: &str| matches!(Bundle::verify(text, root), Err(BundleError::Forged { .. }));
    assert!(is_forged(&signed.replace("epoch 1", "epoch 2")));
    assert!(is_forged(&signed.replace("mallory@local/3", "mallory@local/4")));
    assert!(is_forged(&bundle.sign(&cas.operator).unwrap()));
    let text = &signed[..signed.find("-----BEGIN").unwrap()];
    assert!(matches!(Bundle::verify(text, root), Err(BundleError::Unsigned)));
    // Signed by the root key, but in another signature namespace.
    let signature = cas.root.sign("file", Default::default(), text.as_bytes()).unwrap();
    assert!(is_forged(&format!("{text}{}", signature.to_pem(LineEnding::LF).unwrap())));
    // Signed by root, but not a bundle that this version understands.
    for (from, to) in [
        ("paxos-trust-bundle 1", "paxos-trust-bundle 2"),
        ("epoch 1", "epoch 0"),
        ("authority host", "authority gossip"),
        ("revoked key-id", "revoked colour"),
        ("cluster local\n", ""),
    ] {
        let text = text.replace(from, to);
        let signature = cas.root.sign(NAMESPACE, Default::default(), text.as_bytes()).unwrap();
        let signed = format!("{text}{}", signature.to_pem(LineEnding::LF).unwrap());
        let result = Bundle::verify(&signed, root);
        assert!(matches!(result, Err(BundleError::Malformed { .. })), "{to:?}: {result:?}");
    }
    // A newline in a key ID would add a line to the bundle's text.
    let mut injected = bundle.clone();
    injected.revocations = vec![Revocation::KeyId("a\nrevoked key SHA256:x".to_owned())];
    assert!(injected.sign(&cas.root).is_err(), "a key ID with a newline was signed");
}

#[test]
fn a_ca_is_trusted_in_every_stage_of_its_rotation() {
    let cas = TestCas::new();
    let certificate = cas.peer_certificate(&new_key(), 1);
    for stage in [CaStage::Current, CaStage::Next, CaStage::Retiring] {
        let mut bundle = cas.bundle();
        let peer_ca = &mut bundle.ca_keys[1];
        peer_ca.stage = stage;
        let trust = Trust::from_bundle(bundle, Vec::new());
        assert!(trust.accept_certificate(&certificate, localhost(), now()).is_ok(), "{stage:?}");
    }
}

#[test]
fn revocation_works_by_serial_key_id_and_fingerprint() {
    let cas = TestCas::new();
    let alice_key = new_key();
    let alice = cas.alice_certificate(&alice_key, "admin");
    let alice_fingerprint = fingerprint(alice_key.public_key());
    for revocation in [
        Revocation::Serial(CaRole::Operator, USER_SERIAL),
        Revocation::KeyId("alice@local/5".to_owned()),
        Revocation::Fingerprint(alice_fingerprint.clone()),
        Revocation::Fingerprint(fingerprint(cas.operator.public_key())),
    ] {
        let trust = cas.trust_with_revocation(revocation.clone());
        assert!(matches!(refusal(&trust, &alice), Refusal::Revoked(_)), "{revocation:?}");
    }
    for unrelated in [
        Revocation::Serial(CaRole::Peer, USER_SERIAL),
        Revocation::Serial(CaRole::Operator, USER_SERIAL + 1),
        Revocation::KeyId("alice@local/6".to_owned()),
    ] {
        let trust = cas.trust_with_revocation(unrelated);
        assert!(trust.accept_certificate(&alice, localhost(), now()).is_ok());
    }
    let host = cas.host_certificate(&new_key());
    let trust = cas.trust_with_revocation(Revocation::Serial(CaRole::Host, HOST_SERIAL));
    let result = trust.accept_host(&host, "node1.local.paxos", now());
    assert!(matches!(result, Err(Refusal::Revoked(_))));

    // A revoked fingerprint also applies to a key that is listed without a certificate.
    let listed = ListedKey {
        name: "alice".to_owned(),
        rights: "admin".parse().unwrap(),
        key: alice_key.public_key().clone(),
    };
    let mut bundle = cas.bundle();
    bundle.revocations.push(Revocation::Fingerprint(alice_fingerprint));
    let trust = Trust::from_bundle(bundle, vec![listed]);
    let result = trust.accept_key(alice_key.public_key(), localhost(), now());
    assert!(matches!(result, Err(Refusal::Revoked(_))));
}

#[test]
fn ssh_keygen_reads_our_keys_and_certificates() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let cas = TestCas::new();
    let alice_key = new_key();
    certify::write_private_key(&path("alice"), &alice_key).unwrap();
    let output = ssh_keygen(&["-y", "-f"], &[&path("alice")]);
    let ours = certify::public_line(alice_key.public_key());
    let base64_key = |line: &str| line.split_whitespace().nth(1).map(str::to_owned);
    assert_eq!(base64_key(&output), base64_key(&ours));
    let certificate = cas.alice_certificate(&alice_key, "admin,write:/app1/");
    fs::write(path("alice-cert.pub"), certify::certificate_line(&certificate)).unwrap();
    let output = ssh_keygen(&["-L", "-f"], &[&path("alice-cert.pub")]);
    for part in
        ["user certificate", "\"alice@local/5\"", "person:local:alice", "right:local:write:/app1/"]
    {
        assert!(output.contains(part), "{part} is not in {output}");
    }
}

#[test]
fn ssh_keygen_verifies_the_signature_of_a_bundle() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let cas = TestCas::new();
    let signed = cas.bundle().sign(&cas.root).unwrap();
    let (text, signature) = signed.split_at(signed.find("-----BEGIN").unwrap());
    fs::write(path("text"), text).unwrap();
    fs::write(path("text.sig"), signature).unwrap();
    let root = certify::public_line(cas.root.public_key());
    fs::write(path("signers"), format!("root {root}")).unwrap();
    let args = ["-Y", "verify", "-I", "root", "-n", NAMESPACE, "-f"];
    let output = Command::new("ssh-keygen")
        .args(args)
        .arg(path("signers"))
        .arg("-s")
        .arg(path("text.sig"))
        .stdin(fs::File::open(path("text")).unwrap())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

//! Tests which certificates a node or a client accepts, with a test for each reason to reject one.
//!
//! A certificate's principals are `node:CLUSTER:ID` for a peer, `NODE.CLUSTER.paxos` for a host,
//! and `person:CLUSTER:NAME` with `right:CLUSTER:PERMISSION` for a user.

use crate::pki::fixtures::cas::{
    HOUR, TestCas, USER_SERIAL, grant, localhost, new_key, now, refusal, ssh_keygen, validity,
};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::certify::{PersonGrant, Validity};
use paxos_ssh_interface::transport::pki::identity::{
    ListedKey, PeerExpiry, Principal, Refusal, Trust,
};
use paxos_ssh_interface::transport::pki::logins::CaPrincipal;
use paxos_ssh_interface::transport::pki::trust_bundle::Revocation;
use russh::keys::ssh_key::EcdsaCurve;
use russh::keys::ssh_key::certificate::{Builder, CertType};
use russh::keys::{Algorithm, Certificate, PrivateKey, PublicKey};
use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

fn ecdsa_key() -> PrivateKey {
    let curve = Algorithm::Ecdsa { curve: EcdsaCurve::NistP256 };
    PrivateKey::random(&mut rand::rng(), curve).unwrap()
}

/// Signs a certificate with any principals and critical options. It uses the SSH library directly,
/// because our own signer would refuse to create most of these certificates.
fn sign_arbitrary(
    ca: &PrivateKey,
    subject: &PublicKey,
    kind: CertType,
    principals: &[&str],
    options: &[(&str, &str)],
) -> Certificate {
    let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap().as_secs();
    let (after, before) = (seconds(validity().after), seconds(validity().before));
    let subject = subject.key_data().clone();
    let mut builder =
        Builder::new_with_random_nonce(&mut rand::rng(), subject, after, before).unwrap();
    builder.serial(9).unwrap().key_id("forged").unwrap().cert_type(kind).unwrap();
    if principals.is_empty() {
        builder.all_principals_valid().unwrap();
    }
    for principal in principals {
        builder.valid_principal(*principal).unwrap();
    }
    for (option, value) in options {
        builder.critical_option(*option, *value).unwrap();
    }
    builder.sign(ca).unwrap()
}

#[test]
fn a_peer_certificate_identifies_its_node() {
    let cas = TestCas::new();
    let certificate = cas.peer_certificate(&new_key(), 2);
    let accepted = cas.trust().accept_certificate(&certificate, localhost(), now());
    assert_eq!(accepted, Ok(Principal::Node { id: NodeId(2) }));
    assert_eq!(certificate.key_id(), "node:local:2/3");
}

#[test]
fn a_user_has_the_permissions_in_the_certificate() {
    let cas = TestCas::new();
    let certificate = cas.alice_certificate(&ecdsa_key(), "write:/app1/,read");
    assert_eq!(certificate.key_id(), "alice@local/5");
    let accepted = cas.trust().accept_certificate(&certificate, localhost(), now()).unwrap();
    let Principal::Person { name, serial, rights, force_command } = accepted else {
        panic!("not a person: {accepted:?}")
    };
    assert_eq!((name.as_str(), serial, force_command), ("alice", Some(USER_SERIAL), None));
    assert!(rights.may_write(b"/app1/x") && !rights.may_write(b"/app10") && !rights.admin());
}

#[test]
fn an_unknown_ca_is_refused() {
    let cas = TestCas::new();
    let certificate = TestCas::new().peer_certificate(&new_key(), 2);
    assert!(matches!(refusal(&cas.trust(), &certificate), Refusal::UnknownCa { .. }));
    let certificate = TestCas::new().alice_certificate(&new_key(), "admin");
    assert!(matches!(refusal(&cas.trust(), &certificate), Refusal::UnknownCa { .. }));
    let certificate = TestCas::new().host_certificate(&new_key());
    let result = cas.trust().accept_host(&certificate, "node1.local.paxos", now());
    assert!(matches!(result, Err(Refusal::UnknownCa { .. })));
}

#[test]
fn each_ca_can_only_sign_its_own_kind_of_certificate() {
    let cas = TestCas::new();
    let trust = cas.trust();
    let key = new_key();
    let subject = key.public_key();
    // The operator CA cannot certify nodes.
    let node = sign_arbitrary(&cas.operator, subject, CertType::User, &["node:local:1"], &[]);
    assert!(matches!(refusal(&trust, &node), Refusal::WrongPrincipal { .. }));
    let both = ["person:local:eve", "right:local:admin", "node:local:1"];
    let both = sign_arbitrary(&cas.operator, subject, CertType::User, &both, &[]);
    assert!(matches!(refusal(&trust, &both), Refusal::WrongPrincipal { .. }));
    // The peer CA cannot certify users.
    let person = ["person:local:eve", "right:local:admin"];
    let person = sign_arbitrary(&cas.peer, subject, CertType::User, &person, &[]);
    assert!(matches!(refusal(&trust, &person), Refusal::WrongPrincipal { .. }));
    // A certificate of the host CA does not allow a login.
    let node = sign_arbitrary(&cas.host, subject, CertType::User, &["node:local:1"], &[]);
    assert!(matches!(refusal(&trust, &node), Refusal::UnknownCa { .. }));
    // Only the host CA can certify hosts.
    for ca in [&cas.peer, &cas.operator, &cas.root] {
        let host = sign_arbitrary(ca, subject, CertType::Host, &["node1.local.paxos"], &[]);
        let result = trust.accept_host(&host, "node1.local.paxos", now());
        assert!(matches!(result, Err(Refusal::UnknownCa { .. })), "{result:?}");
    }
    // The root key signs only trust bundles.
    let node = sign_arbitrary(&cas.root, subject, CertType::User, &["node:local:1"], &[]);
    assert!(matches!(refusal(&trust, &node), Refusal::UnknownCa { .. }));
}

#[test]
fn our_signer_refuses_invalid_user_names() {
    let cas = TestCas::new();
    let key = new_key();
    for name in ["node:local:1", "", "a b", "-x", "a,b", "a/b", "é"] {
        let result = certify::person_certificate(
            &cas.operator,
            key.public_key(),
            &grant(name, "admin"),
            "local",
            1,
            validity(),
        );
        assert!(result.is_err(), "{name:?}");
    }
}

#[test]
fn user_and_host_certificates_are_not_interchangeable() {
    let cas = TestCas::new();
    let key = new_key();
    let host = sign_arbitrary(&cas.peer, key.public_key(), CertType::Host, &["node:local:1"], &[]);
    assert!(matches!(refusal(&cas.trust(), &host), Refusal::WrongType { .. }));
    let person = ["person:local:eve", "right:local:admin"];
    let person = sign_arbitrary(&cas.operator, key.public_key(), CertType::Host, &person, &[]);
    assert!(matches!(refusal(&cas.trust(), &person), Refusal::WrongType { .. }));
    let user =
        sign_arbitrary(&cas.host, key.public_key(), CertType::User, &["node1.local.paxos"], &[]);
    let result = cas.trust().accept_host(&user, "node1.local.paxos", now());
    assert!(matches!(result, Err(Refusal::WrongType { .. })));
}

#[test]
fn principals_must_be_well_formed_and_belong_to_this_cluster() {
    let cas = TestCas::new();
    let key = new_key();
    let invalid: [&[&str]; 8] = [
        &[],
        &["node:other:1"],
        &["node:local:"],
        &["node:local:01"],
        &["node:local:+1"],
        &["node:local:1x"],
        &["node:local:1", "node:local:2"],
        &["*"],
    ];
    for principals in invalid {
        let node = sign_arbitrary(&cas.peer, key.public_key(), CertType::User, principals, &[]);
        let result = refusal(&cas.trust(), &node);
        assert!(matches!(result, Refusal::WrongPrincipal { .. }), "{principals:?}: {result:?}");
    }
    let invalid: [&[&str]; 5] = [
        &[],
        &["alice"],
        &["person:other:alice", "right:local:admin"],
        &["person:local:alice", "person:local:bob", "right:local:admin"],
        &["person:local:al:ice", "right:local:admin"],
    ];
    for principals in invalid {
        let person =
            sign_arbitrary(&cas.operator, key.public_key(), CertType::User, principals, &[]);
        let result = refusal(&cas.trust(), &person);
        assert!(matches!(result, Refusal::WrongPrincipal { .. }), "{principals:?}: {result:?}");
    }
    for principals in [&["person:local:alice"][..], &["person:local:alice", "right:local:root"]] {
        let person =
            sign_arbitrary(&cas.operator, key.public_key(), CertType::User, principals, &[]);
        let result = refusal(&cas.trust(), &person);
        assert!(matches!(result, Refusal::WrongRights { .. }), "{principals:?}: {result:?}");
    }
}

#[test]
fn a_host_certificate_must_have_exactly_the_name_that_was_dialled() {
    let cas = TestCas::new();
    let key = new_key();
    let trust = cas.trust();
    let host = cas.host_certificate(&key);
    assert_eq!(trust.accept_host(&host, "node1.local.paxos", now()), Ok(()));
    for other in ["node2.local.paxos", "node1.other.paxos", "node1", ""] {
        let result = trust.accept_host(&host, other, now());
        assert!(matches!(result, Err(Refusal::WrongPrincipal { .. })), "{other:?}");
    }
    for principals in [&[][..], &["*.local.paxos"], &["*"]] {
        let host = sign_arbitrary(&cas.host, key.public_key(), CertType::Host, principals, &[]);
        let result = trust.accept_host(&host, "node1.local.paxos", now());
        assert!(matches!(result, Err(Refusal::WrongPrincipal { .. })), "{principals:?}");
    }
}

#[test]
fn validity_is_checked_to_the_second() {
    let cas = TestCas::new();
    let trust = cas.trust();
    let certificates =
        [cas.peer_certificate(&new_key(), 1), cas.alice_certificate(&new_key(), "admin")];
    let second = Duration::from_secs(1);
    for certificate in &certificates {
        let verify_at = |time| trust.accept_certificate(certificate, localhost(), time);
        let Validity { after, before } = validity();
        assert!(matches!(verify_at(after - second), Err(Refusal::NotYetValid { .. })));
        assert!(verify_at(after).is_ok());
        assert!(verify_at(before - second).is_ok());
        assert!(
            matches!(verify_at(before), Err(Refusal::Expired { since, .. }) if since.is_zero())
        );
        assert!(matches!(verify_at(UNIX_EPOCH), Err(Refusal::NotYetValid { .. })));
    }
    let host = cas.host_certificate(&new_key());
    let verify_at = |time| trust.accept_host(&host, "node1.local.paxos", time);
    assert!(verify_at(validity().before - second).is_ok());
    assert!(matches!(verify_at(validity().before), Err(Refusal::Expired { .. })));
    assert!(matches!(verify_at(validity().after - second), Err(Refusal::NotYetValid { .. })));
}

#[test]
fn an_expired_member_is_tolerated_and_reported_by_default() {
    let cas = TestCas::new();
    let certificate = cas.peer_certificate(&new_key(), 2);
    let host = cas.host_certificate(&new_key());
    let after_expiry = validity().before + HOUR;
    let members =
        BTreeMap::from([(NodeId(1), "node1".to_owned()), (NodeId(2), "node2".to_owned())]);
    let trust = cas.trust().with_members(members.clone());
    assert!(trust.accept_certificate(&certificate, localhost(), after_expiry).is_ok());
    // `overdue` returns how long ago a member's certificate expired.
    let with_certificate = trust.clone().with_member_certificates(vec![certificate.clone()]);
    assert_eq!(with_certificate.overdue(NodeId(2), after_expiry), Some(HOUR));
    assert_eq!(with_certificate.overdue(NodeId(2), now()), None);
    assert_eq!(with_certificate.overdue(NodeId(1), after_expiry), None);
    assert!(trust.accept_host(&host, "node1.local.paxos", after_expiry).is_ok());

    let strict = trust.clone().with_peer_expiry(PeerExpiry::Enforce);
    let result = strict.accept_certificate(&certificate, localhost(), after_expiry);
    assert!(matches!(result, Err(Refusal::Expired { .. })));
    let result = strict.accept_host(&host, "node1.local.paxos", after_expiry);
    assert!(matches!(result, Err(Refusal::Expired { .. })));

    // The tolerance does not apply to former members, users, or certificates that are not yet
    // valid.
    let former = cas.peer_certificate(&new_key(), 3);
    let result = trust.accept_certificate(&former, localhost(), after_expiry);
    assert!(matches!(result, Err(Refusal::Expired { .. })));
    let result = trust.accept_certificate(
        &cas.alice_certificate(&new_key(), "admin"),
        localhost(),
        after_expiry,
    );
    assert!(matches!(result, Err(Refusal::Expired { .. })));
    let result = trust.accept_certificate(&certificate, localhost(), validity().after - HOUR);
    assert!(matches!(result, Err(Refusal::NotYetValid { .. })));

    let revoked = cas.trust_with_revocation(Revocation::KeyId(certificate.key_id().to_owned()));
    let result =
        revoked.with_members(members).accept_certificate(&certificate, localhost(), after_expiry);
    assert!(matches!(result, Err(Refusal::Revoked(_))));
}

#[test]
fn unknown_critical_options_are_refused() {
    let cas = TestCas::new();
    let key = new_key();
    let subject = key.public_key();
    let person = ["person:local:alice", "right:local:admin"];
    let unknown = [("verify-required", "")];
    let alice = sign_arbitrary(&cas.operator, subject, CertType::User, &person, &unknown);
    assert!(matches!(refusal(&cas.trust(), &alice), Refusal::CriticalOption { .. }));
    // A node runs no commands, so a certificate that would restrict them cannot be honoured.
    let force = [("force-command", "paxos status")];
    for options in [&unknown, &force] {
        let node = sign_arbitrary(&cas.peer, subject, CertType::User, &["node:local:1"], options);
        assert!(matches!(refusal(&cas.trust(), &node), Refusal::CriticalOption { .. }));
    }
    // A host certificate is rejected if it has any critical option.
    let source = [("source-address", "127.0.0.1")];
    for options in [&unknown, &force, &source] {
        let name = ["node1.local.paxos"];
        let host = sign_arbitrary(&cas.host, subject, CertType::Host, &name, options);
        let result = cas.trust().accept_host(&host, "node1.local.paxos", now());
        assert!(matches!(result, Err(Refusal::CriticalOption { .. })));
    }
}

#[test]
fn source_address_and_force_command_are_honoured() {
    let cas = TestCas::new();
    let grant = PersonGrant {
        source_addresses: Some("10.0.0.0/8,192.168.1.7".to_owned()),
        force_command: Some("paxos status".to_owned()),
        ..grant("alice", "read")
    };
    let alice = cas.user_certificate(&new_key(), &grant);
    let login_from =
        |source: &str| cas.trust().accept_certificate(&alice, source.parse().unwrap(), now());
    let accepted = login_from("10.3.4.5").unwrap();
    assert!(matches!(accepted,
        Principal::Person { force_command: Some(command), .. } if command == "paxos status"));
    assert!(login_from("::ffff:192.168.1.7").is_ok());
    assert!(matches!(login_from("192.168.1.8"), Err(Refusal::WrongSource { .. })));
    assert!(matches!(login_from("2001:db8::1"), Err(Refusal::WrongSource { .. })));
    // A list that is not understood allows nothing, not everything.
    let key = new_key();
    let invalid = [("source-address", "*")];
    let node =
        sign_arbitrary(&cas.peer, key.public_key(), CertType::User, &["node:local:1"], &invalid);
    assert!(matches!(refusal(&cas.trust(), &node), Refusal::WrongSource { .. }));
}

#[test]
fn a_certificate_that_was_altered_is_refused() {
    let cas = TestCas::new();
    let bytes = cas.alice_certificate(&new_key(), "read").to_bytes().unwrap();
    let principal = b"person:local:alice";
    let position = bytes.windows(principal.len()).position(|window| window == principal).unwrap();
    let mut altered = bytes.clone();
    altered[position + "person:local:".len()] = b'b';
    let altered = Certificate::from_bytes(&altered).unwrap();
    assert_eq!(altered.valid_principals()[0], "person:local:blice");
    assert!(matches!(refusal(&cas.trust(), &altered), Refusal::BadSignature(_)));

    // Change `node1` to `node2` in a host certificate.
    let host = cas.host_certificate(&new_key()).to_bytes().unwrap();
    let position = host.windows(5).rposition(|window| window == b"node1").unwrap();
    let mut altered = host;
    altered[position + "node".len()] = b'2';
    let altered = Certificate::from_bytes(&altered).unwrap();
    let result = cas.trust().accept_host(&altered, "node2.local.paxos", now());
    assert!(matches!(result, Err(Refusal::BadSignature(_))), "{result:?}");
}

#[test]
fn nodes_must_have_ed25519_keys() {
    let cas = TestCas::new();
    let key = ecdsa_key();
    let node = cas.peer_certificate(&key, 1);
    assert!(matches!(refusal(&cas.trust(), &node), Refusal::Algorithm { .. }));
    let result = cas.trust().accept_host(&cas.host_certificate(&key), "node1.local.paxos", now());
    assert!(matches!(result, Err(Refusal::Algorithm { .. })));
}

#[test]
fn rsa_is_accepted_for_users_and_cas_unless_the_key_is_short_or_the_ca_signs_with_sha_1() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let read = |name: &str| fs::read_to_string(path(name)).unwrap();
    let public = |name: &str| PublicKey::from_openssh(read(&format!("{name}.pub")).trim()).unwrap();
    for bits in ["1024", "2048"] {
        ssh_keygen(&["-q", "-t", "rsa", "-b", bits, "-N", "", "-f"], &[&path(bits)]);
    }
    let cas = TestCas::new();
    let check = |result: Result<Principal, Refusal>, fault: &str| match result {
        Ok(_) => assert_eq!(fault, ""),
        Err(refusal) => {
            assert!(matches!(refusal, Refusal::Algorithm { .. }), "{refusal}");
            assert!(!fault.is_empty() && refusal.to_string().contains(fault), "{refusal}");
        }
    };

    for (bits, fault) in [("2048", ""), ("1024", "1024 bits")] {
        let rights = "read".parse().unwrap();
        let listed = ListedKey { name: "bob".to_owned(), rights, key: public(bits) };
        let trust = Trust::from_bundle(cas.bundle(), vec![listed]);
        check(trust.accept_key(&public(bits), localhost(), now()), fault);
    }

    for (ca, signature, user, fault) in [
        ("2048", "rsa-sha2-512", "2048", ""),
        ("2048", "rsa-sha2-256", "2048", ""),
        ("2048", "ssh-rsa", "2048", "SHA-1"),
        ("1024", "rsa-sha2-512", "2048", "the CA of"),
        ("2048", "rsa-sha2-512", "1024", "the key of"),
    ] {
        let flags = ["-q", "-I", "bob", "-n", "reader", "-t", signature, "-s"];
        ssh_keygen(&flags, &[&path(ca), &path(&format!("{user}.pub"))]);
        let certificate = Certificate::from_openssh(read(&format!("{user}-cert.pub")).trim());
        let listed = CaPrincipal {
            ca: "co".to_owned(),
            principal: "reader".to_owned(),
            rights: "read".parse().unwrap(),
            key: public(ca),
        };
        let trust = cas.trust().with_user_cas(vec![listed]);
        check(trust.accept_certificate(&certificate.unwrap(), localhost(), now()), fault);
    }
}

#[test]
fn only_listed_keys_are_accepted_without_a_certificate() {
    let cas = TestCas::new();
    let (listed, other) = (new_key(), new_key());
    let bob = ListedKey {
        name: "bob".to_owned(),
        rights: "read".parse().unwrap(),
        key: listed.public_key().clone(),
    };
    let trust = Trust::from_bundle(cas.bundle(), vec![bob]);
    let accepted = trust.accept_key(listed.public_key(), localhost(), now()).unwrap();
    assert!(matches!(&accepted, Principal::Person { name, serial: None, rights, .. }
        if name == "bob" && rights.may_read(b"x") && !rights.may_write(b"x")));
    let result = trust.accept_key(other.public_key(), localhost(), now());
    assert!(matches!(result, Err(Refusal::UnknownKey(_))));
    // A CA's own key cannot be used to log in.
    for ca in [&cas.operator, &cas.peer, &cas.root] {
        assert!(trust.accept_key(ca.public_key(), localhost(), now()).is_err());
    }
}

//! Tests the directory in which `paxos-ctl` keeps a cluster's keys, and the certificates that it
//! issues from there.
//!
//! The directory holds a root key, three CAs (for hosts, peers and operators), and the *trust
//! bundle*, a list of those CAs that the root key signs. The `ensure_…` methods of `Issuer` return
//! whether they had to issue a new certificate.

use paxos_ssh_controller::desired::PlainKey;
use paxos_ssh_controller::host::wait::poll_until;
use paxos_ssh_controller::internal::{credentials, people_line};
use paxos_ssh_controller::keys::issuer::Issuer;
use paxos_ssh_controller::keys::signers::nobody as no_passphrase_prompt;
use paxos_ssh_controller::keys::{ClusterKeys, KeysError, OPERATOR, SshTarget};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::pki::certify::{IssueError, PersonGrant};
use paxos_ssh_interface::transport::pki::identity::{NodeKeys, Principal, Trust, TrustError};
use paxos_ssh_interface::transport::pki::no_follow::Confined;
use paxos_ssh_interface::transport::pki::{certify, identity, node_key};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(24 * 3600);

fn now() -> SystemTime {
    SystemTime::now()
}

fn open_issuer(directory: &Path) -> Issuer {
    Issuer::open_or_init(directory, "local", no_passphrase_prompt).unwrap()
}

fn new_public_key() -> String {
    certify::public_line(certify::new_key("").unwrap().public_key())
}

fn read_grant(name: &str) -> PersonGrant {
    PersonGrant {
        name: name.to_owned(),
        rights: "read".parse().unwrap(),
        source_addresses: None,
        force_command: None,
    }
}

fn target(name: &str, port: u16) -> SshTarget {
    SshTarget { name: name.to_owned(), host: "127.0.0.1".to_owned(), port, proxy_command: None }
}

/// Returns the path and contents of every file under `directory`.
fn all_files(directory: &Path) -> BTreeSet<(String, Vec<u8>)> {
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(all_files(&path));
        } else {
            files.insert((path.display().to_string(), fs::read(&path).unwrap()));
        }
    }
    files
}

#[test]
fn opening_the_directory_again_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().join("keys/local");
    assert!(ClusterKeys::open(&directory, "local").unwrap().is_none());
    assert!(!directory.exists(), "opening for reading creates nothing");
    let public_key = new_public_key();
    let first = open_issuer(&directory);
    assert!(first.ensure_operator(now()).unwrap());
    assert!(first.ensure_node("node1", NodeId(1), &public_key, now()).unwrap());
    let cluster_id = first.keys().cluster_id();
    first.write_ssh_config(&[target("node1", 7101)]).unwrap();
    drop(first);
    let before = all_files(&directory);

    let again = open_issuer(&directory);
    assert!(!again.ensure_operator(now()).unwrap());
    assert!(!again.ensure_node("node1", NodeId(1), &public_key, now()).unwrap());
    again.write_ssh_config(&[target("node1", 7101)]).unwrap();
    assert_eq!(again.keys().cluster_id(), cluster_id);
    assert_eq!(all_files(&directory), before);
}

#[test]
fn private_keys_are_accessible_only_to_their_owner() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().join("local");
    open_issuer(&directory).ensure_operator(now()).unwrap();
    assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700);
    let mut private_keys = 0;
    for (path, text) in all_files(&directory) {
        if String::from_utf8_lossy(&text).contains("PRIVATE KEY") {
            let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
            assert_eq!(mode, 0o600, "{path}");
            private_keys += 1;
        }
    }
    assert_eq!(private_keys, 5, "the root, three CAs and the operator have keys");
}

#[test]
fn a_private_key_that_others_can_read_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let issuer = open_issuer(directory.path());
    issuer.ensure_operator(now()).unwrap();
    let expose = |name: &str| {
        let path = directory.path().join(name);
        fs::set_permissions(path, PermissionsExt::from_mode(0o644)).unwrap();
    };
    expose("peer-authority");
    let error = issuer.ensure_node("node1", NodeId(1), &new_public_key(), now()).unwrap_err();
    assert!(matches!(&error, KeysError::Load(TrustError::Exposed { .. })), "{error}");
    assert!(error.to_string().contains("chmod 600"), "{error}");
    assert_eq!(Failure::from(error).code, Code::BadSettings);
    expose("people/operator");
    assert!(matches!(issuer.keys().person(OPERATOR), Err(KeysError::Load(_))));
    assert!(matches!(issuer.ensure_operator(now()), Err(KeysError::Load(_))));
}

#[test]
fn an_interrupted_initialisation_is_resumed() {
    let directory = tempfile::tempdir().unwrap();
    let root = {
        open_issuer(directory.path());
        fs::read(directory.path().join("root")).unwrap()
    };
    // Simulate a crash before the trust bundle was written, when nothing refers to the keys yet.
    for name in ["bundle", "known_hosts", "peer-authority", "peer-authority.pub"] {
        fs::remove_file(directory.path().join(name)).unwrap();
    }
    let issuer = open_issuer(directory.path());
    assert_eq!(fs::read(directory.path().join("root")).unwrap(), root);
    assert!(issuer.ensure_node("node1", NodeId(1), &new_public_key(), now()).unwrap());
}

#[test]
fn initialised_keys_whose_bundle_is_missing_are_not_recreated() {
    let directory = tempfile::tempdir().unwrap();
    open_issuer(directory.path());
    fs::remove_file(directory.path().join("bundle")).unwrap();
    let opened = ClusterKeys::open(directory.path(), "local");
    assert!(matches!(opened, Err(KeysError::Incomplete { .. })));
    let opened = Issuer::open_or_init(directory.path(), "local", no_passphrase_prompt);
    assert!(matches!(opened, Err(KeysError::Incomplete { .. })));
}

#[test]
fn the_keys_of_another_cluster_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    open_issuer(directory.path());
    let opened = ClusterKeys::open(directory.path(), "other");
    assert!(matches!(opened, Err(KeysError::OtherCluster { .. })));
    assert!(matches!(
        Issuer::open_or_init(directory.path(), "other", no_passphrase_prompt),
        Err(KeysError::OtherCluster { .. })
    ));
    let missing = ClusterKeys::open_existing(&directory.path().join("none"), "local");
    assert!(matches!(missing, Err(KeysError::Missing { .. })));
}

#[test]
fn a_ca_that_is_not_in_the_bundle_cannot_sign() {
    let directory = tempfile::tempdir().unwrap();
    let issuer = open_issuer(directory.path());
    let unknown_key = certify::new_key("").unwrap();
    let path = directory.path().join("operator-authority");
    certify::write_private_key(&path, &unknown_key).unwrap();
    assert!(matches!(issuer.ensure_operator(now()), Err(KeysError::NoSigner { .. })));
}

#[test]
fn an_open_issuer_locks_the_directory() {
    let directory = tempfile::tempdir().unwrap();
    let first = open_issuer(directory.path());
    let second = Issuer::open_or_init(directory.path(), "local", no_passphrase_prompt);
    assert!(matches!(&second, Err(KeysError::Busy { .. })));
    assert_eq!(Failure::from(second.unwrap_err()).code, Code::Busy);
    assert!(
        ClusterKeys::open(directory.path(), "local").unwrap().is_some(),
        "reading needs no lock"
    );
    drop(first);
    // A child process that another test is starting keeps a copy of the lock until its `exec`.
    let try_open =
        || Ok::<_, ()>(Issuer::open_or_init(directory.path(), "local", no_passphrase_prompt).ok());
    let reopened = poll_until(Duration::from_secs(10), Duration::from_millis(1), try_open);
    assert!(matches!(reopened, Ok(Some(_))), "the lock was not released");
}

#[test]
fn a_node_can_authenticate_peers_and_users_with_the_files_issued_to_it() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = tempfile::tempdir().unwrap();
    let issuer = open_issuer(directory.path());
    for (name, id) in [("node1", 1), ("node2", 2)] {
        fs::create_dir(nodes.path().join(name)).unwrap();
        let public =
            node_key::ensure(&Confined::open(&nodes.path().join(name)).unwrap(), name).unwrap();
        let public_key = certify::public_line(&public);
        issuer.ensure_node(name, NodeId(id), &public_key, now()).unwrap();
    }
    // Install the files of node1, with a plain key (one without a certificate) for bob.
    let bob = certify::new_key("").unwrap();
    let key = certify::public_line(bob.public_key());
    let plain = PlainKey { name: "bob".to_owned(), rights: "read".to_owned(), key };
    let node1 = nodes.path().join("node1");
    fs::write(node1.join("people"), people_line(&plain).unwrap() + "\n").unwrap();
    for file in credentials(issuer.keys(), "node1").unwrap() {
        fs::write(node1.join(file.name), &file.text).unwrap();
    }
    let keys = NodeKeys::load(&node1).unwrap();
    let trust = Trust::load(&node1).unwrap();
    let source = "127.0.0.1".parse().unwrap();
    let principal = trust.accept_certificate(&keys.peer_certificate, source, now());
    assert_eq!(principal, Ok(Principal::Node { id: NodeId(1) }));
    trust.accept_host(&keys.host_certificate, "node1.local.paxos", now()).unwrap();
    assert!(trust.accept_key(bob.public_key(), source, now()).is_ok());
    issuer.ensure_operator(now()).unwrap();
    let (_, operator) = issuer.keys().person(OPERATOR).unwrap();
    let principal = trust.accept_certificate(&operator, source, now()).unwrap();
    assert!(matches!(principal, Principal::Person { rights, .. } if rights.admin()));
    let members = fs::read_to_string(node1.join(identity::MEMBERS)).unwrap();
    assert_eq!(members.lines().count(), 2);
    // Lifetimes differ, so that the certificates do not all expire in the same hour.
    let (_, node2) = members.split_once('\n').unwrap();
    let node2 = certify::Certificate::from_openssh(node2.trim()).unwrap();
    assert_ne!(node2.valid_before(), keys.peer_certificate.valid_before());
}

#[test]
fn certificates_are_reissued_before_they_expire_and_when_the_key_changes() {
    let directory = tempfile::tempdir().unwrap();
    let issuer = open_issuer(directory.path());
    let public_key = new_public_key();
    let ensure = |id, public_key: &str, when| {
        issuer.ensure_node("node1", NodeId(id), public_key, when).unwrap()
    };
    assert!(ensure(1, &public_key, now()));
    assert!(!ensure(1, &public_key, now() + 50 * DAY));
    assert!(ensure(1, &public_key, now() + 61 * DAY), "less than 30 days are left");
    assert!(ensure(1, &new_public_key(), now()), "the node has another key");
    assert!(ensure(2, &new_public_key(), now()), "the node has another id");
    // The operator's certificate has a shorter lifetime.
    assert!(issuer.ensure_operator(now()).unwrap());
    assert!(!issuer.ensure_operator(now() + 22 * DAY).unwrap());
    assert!(issuer.ensure_operator(now() + 24 * DAY).unwrap());
}

#[test]
fn operator_certificates_match_the_request_and_serials_never_repeat() {
    let directory = tempfile::tempdir().unwrap();
    let issuer = open_issuer(directory.path());
    let lifetime = Duration::from_secs(8 * 3600);
    let alice = issuer.issue(&read_grant("alice"), lifetime, None, now()).unwrap();
    let again = issuer.issue(&read_grant("alice"), lifetime, None, now()).unwrap();
    assert_ne!(alice.serial, again.serial);
    assert_eq!(again.key_id, format!("alice@local/{}", again.serial));
    let (key, certificate) = issuer.keys().person("alice").unwrap();
    assert_eq!(certificate.public_key(), key.public_key().key_data(), "the key was reused");
    assert_eq!(certificate.serial(), again.serial);

    // If the user supplies a public key, no private key is stored.
    let own_key = new_public_key();
    let bob = issuer.issue(&read_grant("bob"), lifetime, Some(&own_key), now()).unwrap();
    assert_eq!(bob.key, None);
    assert!(!directory.path().join("people/bob").exists());
    let issue_log = fs::read_to_string(directory.path().join("issued")).unwrap();
    let ids: Vec<_> =
        issue_log.lines().map(|public_key| public_key.split(' ').nth(1).unwrap()).collect();
    assert_eq!(ids, [alice.key_id, again.key_id, bob.key_id]);
}

#[test]
fn an_invalid_name_lifetime_or_public_key_gets_no_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let issuer = open_issuer(directory.path());
    let lifetime = Duration::from_secs(8 * 3600);
    for name in ["../root", "node:local:1", "a/b", ""] {
        let result = issuer.issue(&read_grant(name), lifetime, None, now());
        assert!(matches!(result, Err(KeysError::Issue(IssueError::Name(_)))), "{name:?}");
    }
    for invalid in [Duration::ZERO, 400 * DAY] {
        let result = issuer.issue(&read_grant("alice"), invalid, None, now());
        assert!(matches!(result, Err(KeysError::Lifetime(_))));
    }
    let result = issuer.issue(&read_grant("alice"), lifetime, Some("ssh-rsa nonsense"), now());
    assert!(matches!(result, Err(KeysError::Malformed { .. })));
}

/// A plain key is a public key without a certificate. Each takes one line in a node's `people`
/// file, so no field may be able to inject another field or line.
#[test]
fn a_plain_key_with_an_invalid_name_permission_or_key_is_rejected() {
    let key = new_public_key();
    let two_lines = format!("{}\neve admin {}", key.trim(), new_public_key());
    for (name, rights, key) in [
        ("bob", "root", key.as_str()),
        ("bob", "read admin", &key),
        ("node:local:1", "admin", &key),
        ("#bob", "admin", &key),
        ("bob", "read", "no key"),
        ("bob", "read", &two_lines),
    ] {
        let plain =
            PlainKey { name: name.to_owned(), rights: rights.to_owned(), key: key.to_owned() };
        assert!(people_line(&plain).is_err(), "{name} {rights} {key}");
    }
}

/// OpenSSH accepts a keyword in quotes, but Paramiko rejects the whole file.
#[test]
fn every_line_of_the_ssh_config_starts_with_a_plain_keyword() {
    let directory = tempfile::tempdir().unwrap();
    let issuer = open_issuer(directory.path());
    issuer.write_ssh_config(&[target("node1", 7101), target("node2", 7102)]).unwrap();
    let config = fs::read_to_string(directory.path().join("ssh_config")).unwrap();
    assert!(config.contains("\nMatch host any exec "), "{config}");
    for keyword in config.lines().filter_map(|line| line.split_whitespace().next()) {
        assert!(keyword == "#" || keyword.chars().all(char::is_alphanumeric), "{keyword}");
    }
}

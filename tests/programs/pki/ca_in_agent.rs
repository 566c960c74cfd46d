//! Tests `paxos-ctl keys` with a CA key that is held in an `ssh-agent` instead of a file.
//!
//! The root key signs the trust bundle, so revocations and rotations need it. The operator CA signs
//! the certificates of users, and the host CA those of nodes. A rotation with `--until switched`
//! stops when the new CA signs, but the old CA is still trusted.

use crate::fixtures::keys::SshAgent;
use crate::pki::fixtures::keys_directory::{BAD_SETTINGS, DENIED, KeysDirectory};
use paxos_ssh_controller::keys::ClusterKeys;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use support::run;

/// Generates a key without a passphrase in the keys directory.
fn supply_key(keys: &KeysDirectory, name: &str) {
    let mut generate = Command::new("ssh-keygen");
    run(generate.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(keys.path(name)), b"").expect(0);
}

#[test]
fn rotating_a_key_in_an_agent_writes_no_unprotected_key() {
    let keys = KeysDirectory::initialised();
    let agent = SshAgent::start(keys.folder.path());
    let with_agent = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    for (role, name) in [("operator", "operator-authority"), ("root", "root")] {
        agent.add(&[], &keys.path(name));
        fs::remove_file(keys.path(name)).unwrap();
        let (rotate, new, epoch) = (["rotate", "--ca", role], format!("{name}.new"), keys.epoch());
        let output = keys.ctl(&rotate, &with_agent, BAD_SETTINGS);
        assert!(output.contains("ssh-keygen -t ed25519") && output.contains(&new), "{output}");
        assert!(!keys.path(&new).exists() && keys.epoch() == epoch);

        supply_key(&keys, &new);
        agent.add(&[], &keys.path(&new));
        keys.add_passphrase(&new);
        keys.ctl(&rotate, &with_agent, 0);
        assert!(keys.path(name).exists() && !keys.can_decrypt(name, ""));
    }
}

#[test]
fn the_root_key_can_be_in_an_agent() {
    let keys = KeysDirectory::initialised();
    let agent = SshAgent::start(keys.folder.path());
    let with_agent = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    for name in ["alice", "bob"] {
        keys.ctl(&["issue", name, "--role", "read"], &[], 0);
    }
    let root = keys.path("root");
    agent.add(&[], &root);
    fs::remove_file(&root).unwrap();
    let output = keys.ctl(&["revoke", "alice"], &[], BAD_SETTINGS);
    assert!(output.contains("was not found in") && output.contains("ssh-add"), "{output}");
    assert_eq!(keys.epoch(), 1);
    let output = keys.ctl(&["revoke", "alice"], &with_agent, 0);
    assert!(output.contains("n1: not installed yet"), "{output}");
    assert_eq!(keys.epoch(), 2);
    // Rotate the root key. The old key in the agent signs the new key, which is in a file.
    // The rotation publishes three bundles.
    supply_key(&keys, "root.new");
    keys.ctl(&["rotate", "--ca", "root"], &with_agent, 0);
    assert_eq!(keys.epoch(), 5);
    fs::remove_file(&root).unwrap();
    let output = keys.ctl(&["revoke", "bob"], &with_agent, BAD_SETTINGS);
    assert!(output.contains("does not hold it"), "{output}");
    assert_eq!(keys.epoch(), 5);
}

#[test]
fn the_operator_ca_can_be_in_an_agent() {
    let keys = KeysDirectory::initialised();
    let agent = SshAgent::start(keys.folder.path());
    let with_agent = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    let ca = keys.path("operator-authority");
    agent.add(&[], &ca);
    fs::remove_file(&ca).unwrap();
    let issue = ["issue", "alice", "--role", "read"];
    let output = keys.ctl(&issue, &[], BAD_SETTINGS);
    assert!(output.contains("the operator key") && output.contains("ssh-add"), "{output}");
    assert!(!keys.path("issued").exists(), "a certificate was issued");
    keys.ctl(&issue, &with_agent, 0);
    let on_disk = ClusterKeys::open_existing(&keys.directory, "c").unwrap();
    let signer = on_disk.trust_bundle().ca_keys(CaRole::Operator).next().unwrap().clone();
    let (_, certificate) = on_disk.person("alice").unwrap();
    assert_eq!(certificate.signature_key(), signer.key_data());
    certificate.verify_signature().unwrap();
    // Remove the key from the agent.
    agent.add(&["-d"], &keys.path("operator-authority.pub"));
    let output = keys.ctl(&issue, &with_agent, BAD_SETTINGS);
    assert!(output.contains("does not hold it"), "{output}");
}

#[test]
fn no_certificate_is_issued_if_the_agent_declines_to_sign() {
    let keys = KeysDirectory::initialised();
    let agent = SshAgent::start(keys.folder.path());
    let with_agent = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    // The agent also holds an unrelated key, whose comment is not valid UTF-8.
    let unrelated = keys.folder.path().join("odd");
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-t", "ed25519", "-N", "", "-C"]).arg(OsStr::from_bytes(b"caf\xe9"));
    run(keygen.arg("-f").arg(&unrelated), b"").expect(0);
    agent.add(&[], &unrelated);
    // The agent requires confirmation for each use, and its askpass program declines.
    let ca = keys.path("operator-authority");
    agent.add(&["-c"], &ca);
    fs::remove_file(&ca).unwrap();
    let output = keys.ctl(&["issue", "alice", "--role", "read"], &with_agent, DENIED);
    assert!(
        output.contains("the request was declined") && output.contains("ssh-add -l"),
        "{output}"
    );
    assert!(!keys.path("people/alice-cert.pub").exists());
}

#[test]
fn a_revocation_is_not_recorded_if_the_agent_declines_to_sign() {
    let keys = KeysDirectory::initialised();
    let agent = SshAgent::start(keys.folder.path());
    keys.ctl(&["issue", "alice", "--role", "read"], &[], 0);
    let root = keys.path("root");
    agent.add(&["-c"], &root);
    fs::remove_file(&root).unwrap();
    let with_agent = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    let output = keys.ctl(&["revoke", "alice"], &with_agent, DENIED);
    assert!(output.contains("the request was declined"), "{output}");
    assert!(!keys.path("revoked").exists() && keys.epoch() == 1);
}

#[test]
fn a_rotation_can_finish_but_not_roll_back_without_the_old_ca() {
    let keys = KeysDirectory::initialised();
    let agent = SshAgent::start(keys.folder.path());
    let with_agent = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    let ca = keys.path("host-authority");
    agent.add(&[], &ca);
    fs::remove_file(&ca).unwrap();
    supply_key(&keys, "host-authority.new");
    let rotate = ["rotate", "--ca", "host"];
    keys.ctl(&["rotate", "--ca", "host", "--until", "switched"], &with_agent, 0);
    // From here on the agent is not used, so the old CA's key is unavailable.
    let before = keys.epoch();
    let output = keys.ctl(&["rollback"], &[], BAD_SETTINGS);
    assert!(output.contains("the host key"), "{output}");
    assert_eq!(keys.epoch(), before);
    keys.ctl(&rotate, &[], 0);
    assert!(keys.can_decrypt("host-authority", ""), "the new CA key is not in its file");
}

#[test]
fn a_rotation_deletes_the_old_key_file_even_if_the_new_key_is_in_an_agent() {
    let keys = KeysDirectory::initialised();
    let agent = SshAgent::start(keys.folder.path());
    let with_agent = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    keys.ctl(&["rotate", "--ca", "host", "--until", "switched"], &[], 0);
    let new = keys.path("host-authority.new");
    agent.add(&[], &new);
    fs::remove_file(&new).unwrap();
    let public = keys.read("host-authority.new.pub");
    keys.ctl(&["resume"], &with_agent, 0);
    assert_eq!(keys.read("host-authority.pub"), public);
    assert!(!keys.path("host-authority").exists(), "the old CA key was left behind");
}

//! Tests `paxos-ctl keys` with CA keys that are protected by a passphrase. The commands have no
//! terminal, so they get the passphrase from an askpass program (`SSH_ASKPASS`), as OpenSSH does.

use crate::fixtures::keys::SshAgent;
use crate::pki::fixtures::keys_directory::{
    BAD_SETTINGS, KeysDirectory, PASSPHRASE, askpass_environment,
};
use paxos_ssh_interface::transport::pki::certify::{load_key_file, print as fingerprint};
use std::fs;
use std::process::Command;
use support::run;

/// Runs `paxos-ctl keys` with an askpass program that prints `passphrase`.
#[track_caller]
fn ctl_with_passphrase(keys: &KeysDirectory, passphrase: &str, args: &[&str], code: i32) -> String {
    keys.ctl(args, &askpass_environment(&keys.write_askpass(passphrase)), code)
}

#[test]
fn a_missing_or_wrong_passphrase_issues_no_certificate() {
    let keys = KeysDirectory::initialised();
    keys.add_passphrase("operator-authority");
    let issue = ["issue", "alice", "--role", "read"];
    let output = keys.ctl(&issue, &[], BAD_SETTINGS);
    assert!(output.contains("has a passphrase") && output.contains("ssh-add"), "{output}");
    let output = ctl_with_passphrase(&keys, "wrong", &issue, BAD_SETTINGS);
    assert!(output.contains("3 incorrect passphrase attempts"), "{output}");
    let prompts = keys.take_prompts();
    assert_eq!(prompts.len(), 3, "{prompts:?}");
    assert!(
        prompts[0].contains("operator-authority") && prompts[1].contains("Wrong passphrase"),
        "{prompts:?}"
    );
    assert!(!keys.path("issued").exists(), "a certificate was issued");
}

#[test]
fn a_ca_with_a_passphrase_can_issue_certificates_and_be_rotated() {
    let keys = KeysDirectory::initialised();
    keys.add_passphrase("operator-authority");
    let issue = ["issue", "alice", "--role", "read"];
    let ctl = |args: &[&str]| ctl_with_passphrase(&keys, PASSPHRASE, args, 0);
    ctl(&issue);
    ctl(&["issue", "bob", "--role", "read"]);
    keys.take_prompts();

    // Each command prompts only once, and a new CA key gets the old key's passphrase.
    ctl(&["rotate", "--operators"]);
    assert_eq!(keys.take_prompts().len(), 1);
    let old = fingerprint(load_key_file(&keys.path("operator-authority")).unwrap().public_key());
    ctl(&["rotate", "--ca", "operator", "--until", "switched"]);
    assert_eq!(keys.take_prompts().len(), 1, "there was a second prompt for the new key");
    ctl(&["resume"]);
    let new = fingerprint(load_key_file(&keys.path("operator-authority")).unwrap().public_key());
    assert_ne!(old, new);
    assert!(keys.can_decrypt("operator-authority", PASSPHRASE));
    assert!(!keys.can_decrypt("operator-authority", ""));

    // There is no prompt for a key that an agent holds.
    let agent = SshAgent::start(keys.folder.path());
    let mut add = Command::new("ssh-add");
    add.arg(keys.path("operator-authority")).env("SSH_AUTH_SOCK", &agent.socket);
    add.env("SSH_ASKPASS", keys.write_askpass(PASSPHRASE)).env("SSH_ASKPASS_REQUIRE", "force");
    run(&mut add, b"").expect(0);
    keys.take_prompts();
    keys.ctl(&issue, &[("SSH_AUTH_SOCK", &agent.socket)], 0);
}

#[test]
fn a_key_with_a_passphrase_is_not_replaced_by_one_without() {
    let keys = KeysDirectory::initialised();
    // Start a rotation, which creates the new key without a passphrase. Only then protect the old
    // key.
    keys.ctl(&["rotate", "--ca", "host", "--until", "learned"], &[], 0);
    keys.add_passphrase("host-authority");
    let rotate = ["rotate", "--ca", "host"];
    let output = keys.ctl(&rotate, &[], BAD_SETTINGS);
    assert!(output.contains("SSH_ASKPASS"), "{output}");
    ctl_with_passphrase(&keys, PASSPHRASE, &rotate, 0);
    assert!(
        keys.can_decrypt("host-authority", PASSPHRASE) && !keys.can_decrypt("host-authority", "")
    );
}

#[test]
fn a_command_that_cannot_sign_changes_nothing() {
    let keys = KeysDirectory::initialised();
    keys.ctl(&["issue", "alice", "--role", "read"], &[], 0);
    keys.add_passphrase("root");
    for role in ["root", "operator"] {
        let output = keys.ctl(&["rotate", "--ca", role], &[], BAD_SETTINGS);
        assert!(output.contains("root has a passphrase"), "{output}");
        assert!(!keys.path("root.new").exists() && !keys.path("operator-authority.new").exists());
    }
    keys.ctl(&["revoke", "alice"], &[], BAD_SETTINGS);
    assert!(!keys.path("revoked").exists(), "the failed revocation was recorded");
    assert_eq!(keys.epoch(), 1);
}

#[test]
fn a_missing_key_does_not_prevent_prompts_for_the_others() {
    let keys = KeysDirectory::initialised();
    keys.add_passphrase("root");
    // Imitate an interrupted replacement of the node's key. Resuming it needs the root key and the
    // host CA, but the key of the host CA is missing.
    fs::create_dir(keys.path("nodes/n1")).unwrap();
    fs::write(keys.path("nodes/n1/replaced.pub"), keys.read("host-authority.pub")).unwrap();
    fs::rename(keys.path("host-authority"), keys.folder.path().join("aside")).unwrap();
    let output = ctl_with_passphrase(&keys, PASSPHRASE, &["resume"], 3);
    assert!(output.contains("has no key to replace"), "{output}");
    let prompts = keys.take_prompts();
    assert!(prompts.len() == 1 && prompts[0].contains("root"), "{prompts:?}");
}

/// A scheduled renewal has no terminal, but may have an askpass program.
#[test]
fn a_renewal_gets_a_passphrase_from_a_program() {
    let keys = KeysDirectory::initialised();
    keys.ctl(&["issue", "app", "--role", "read", "--valid", "60s"], &[], 0);
    keys.add_passphrase("operator-authority");
    let output = ctl_with_passphrase(&keys, PASSPHRASE, &["renew", "--person", "app", "--yes"], 0);
    assert!(output.contains("renewed the certificates of app"), "{output}");
}

#[test]
fn the_output_of_a_failed_passphrase_program_is_ignored() {
    let keys = KeysDirectory::initialised();
    keys.add_passphrase("operator-authority");
    let program = keys.write_askpass(PASSPHRASE);
    let text = fs::read_to_string(&program).unwrap();
    fs::write(&program, format!("{text}exit 1\n")).unwrap();
    let with_askpass = askpass_environment(&program);
    let output = keys.ctl(&["issue", "alice", "--role", "read"], &with_askpass, BAD_SETTINGS);
    assert!(output.contains("exit status: 1"), "{output}");
    assert_eq!(keys.take_prompts().len(), 1);
}

//! Tests what `keys rotate` and `keys repair` do with keys that the operator has supplied or
//! protected. A CA's *successor* is the key that replaces it, in a file with the suffix `.new`.

use crate::fixtures::keys::SshAgent;
use crate::pki::fixtures::keys_directory::{
    BAD_SETTINGS, KeysDirectory, PASSPHRASE, askpass_environment,
};
use paxos_ssh_controller::keys::ClusterKeys;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{self, load_key_file, load_private_key};
use paxos_ssh_interface::transport::pki::trust_bundle::Revocation;
use std::fs;
use std::process::Command;
use support::run;

const ROTATE: &[&str] = &["rotate", "--ca", "host"];
const REPAIR: &[&str] = &["repair", "--yes"];

/// Generates the host CA's successor, and returns the key's fingerprint and the file's content.
fn supply_successor(keys: &KeysDirectory) -> (String, String) {
    let (mut generate, path) = (Command::new("ssh-keygen"), keys.path("host-authority.new"));
    run(generate.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&path), b"").expect(0);
    (certify::print(load_key_file(&path).unwrap().public_key()), keys.read("host-authority.new"))
}

fn host_ca(keys: &KeysDirectory) -> String {
    let keys = ClusterKeys::open_existing(&keys.directory, "c").unwrap();
    certify::print(keys.signing_key(CaRole::Host).unwrap())
}

/// Revokes the host CA in the bundle, as a conflict with another copy of the directory does.
fn revoke_host_ca(keys: &KeysDirectory) {
    let opened = ClusterKeys::open_existing(&keys.directory, "c").unwrap();
    let mut bundle = opened.trust_bundle().clone();
    bundle.revocations.push(Revocation::Fingerprint(host_ca(keys)));
    let root = load_private_key(&keys.path("root")).unwrap();
    fs::write(keys.path("bundle"), bundle.sign(&root).unwrap()).unwrap();
}

#[test]
fn a_supplied_successor_becomes_the_ca_and_is_never_deleted() {
    for command in [ROTATE, REPAIR] {
        let keys = KeysDirectory::initialised();
        let (print, first) = supply_successor(&keys);
        keys.ctl(&["resume"], &[], 0);
        if command == REPAIR {
            fs::remove_file(keys.path("host-authority")).unwrap();
        }
        keys.ctl(command, &[], 0);
        assert_eq!(host_ca(&keys), print, "{command:?}");

        // Abandon a second supplied key, and then replace the first one.
        let (_, second) = supply_successor(&keys);
        keys.ctl(&[ROTATE, &["--until", "learned"]].concat(), &[], 0);
        keys.ctl(if command == REPAIR { REPAIR } else { &["rollback"] }, &[], 0);
        keys.ctl(ROTATE, &[], 0);
        keys.ctl(ROTATE, &[], 0);
        let files = fs::read_dir(&keys.directory).unwrap().map(|entry| entry.unwrap().path());
        let texts = Vec::from_iter(files.filter_map(|path| fs::read_to_string(path).ok()));
        assert!(texts.contains(&first) && texts.contains(&second), "{command:?}");
        let private_keys = texts.iter().filter(|text| text.contains("PRIVATE KEY")).count();
        assert_eq!(private_keys, CaRole::ALL.len() + 2, "a generated key was not deleted");
    }
}

#[test]
fn a_repair_gives_the_new_key_the_passphrase_of_the_revoked_one() {
    let keys = KeysDirectory::initialised();
    keys.add_passphrase("host-authority");
    let (old, askpass) = (host_ca(&keys), keys.write_askpass(PASSPHRASE));
    keys.ctl(REPAIR, &[], BAD_SETTINGS);
    assert_eq!(host_ca(&keys), old, "a key with a passphrase is not lost");
    revoke_host_ca(&keys);
    keys.ctl(REPAIR, &askpass_environment(&askpass), 0);
    assert_ne!(host_ca(&keys), old);
    assert!(keys.can_decrypt("host-authority", PASSPHRASE));
    assert!(!keys.can_decrypt("host-authority", ""));
}

#[test]
fn a_repair_writes_no_unprotected_key_for_a_ca_in_an_agent() {
    let keys = KeysDirectory::initialised();
    let agent = SshAgent::start(keys.folder.path());
    let with_agent = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    let move_to_agent = |name: &str| {
        agent.add(&[], &keys.path(name));
        fs::remove_file(keys.path(name)).unwrap();
    };
    move_to_agent("host-authority");
    revoke_host_ca(&keys);
    let output = keys.ctl(REPAIR, &with_agent, BAD_SETTINGS);
    assert!(output.contains("ssh-keygen -t ed25519"), "{output}");
    let (print, _) = supply_successor(&keys);
    move_to_agent("host-authority.new");
    keys.ctl(REPAIR, &with_agent, 0);
    assert_eq!(host_ca(&keys), print);
    assert!(!keys.path("host-authority").exists() && !keys.path("host-authority.new").exists());
}

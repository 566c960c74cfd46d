//! Tests that `paxos-ctl keys init` adopts CA keys that an operator has put into the keys
//! directory, and rejects invalid ones.

use crate::fixtures::keys::SshAgent;
use crate::pki::fixtures::keys_directory::{
    BAD_SETTINGS, KeysDirectory, PASSPHRASE, askpass_environment,
};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use support::run;

/// Creates a key pair in the keys directory with `ssh-keygen`.
fn generate_key(keys: &KeysDirectory, name: &str, algorithm: &str, passphrase: &str) {
    let mut command = Command::new("ssh-keygen");
    command.args(["-q", "-t", algorithm, "-N", passphrase, "-f"]).arg(keys.path(name));
    run(&mut command, b"").expect(0);
}

#[test]
fn existing_keys_are_imported_even_with_a_passphrase_or_from_an_agent() {
    let keys = KeysDirectory::empty();
    fs::create_dir(&keys.directory).unwrap();
    fs::set_permissions(&keys.directory, fs::Permissions::from_mode(0o700)).unwrap();
    generate_key(&keys, "root", "ed25519", PASSPHRASE);
    generate_key(&keys, "peer-authority", "ed25519", "");
    let agent = SshAgent::start(keys.folder.path());
    agent.add(&[], &keys.path("peer-authority"));
    fs::remove_file(keys.path("peer-authority")).unwrap();
    let askpass = keys.write_askpass(PASSPHRASE);
    let [program, required] = askpass_environment(&askpass);
    // Without the agent, the peer CA cannot sign.
    let output = keys.ctl(&["init"], &[program, required], BAD_SETTINGS);
    assert!(output.contains("the peer key"), "{output}");
    assert!(!keys.path("bundle").exists(), "a bundle lists a CA that cannot sign");
    let public = keys.read("peer-authority.pub");
    keys.ctl(&["init"], &[program, required, ("SSH_AUTH_SOCK", &agent.socket)], 0);
    assert_eq!(keys.epoch(), 1);
    assert!(keys.read("bundle").contains(public.split(' ').nth(1).unwrap()));
    assert!(keys.can_decrypt("root", PASSPHRASE) && !keys.path("peer-authority").exists());
}

#[test]
fn invalid_cas_are_not_imported() {
    let keys = KeysDirectory::empty();
    fs::create_dir(&keys.directory).unwrap();
    let expect_init_error = |reason: &str| {
        let output = keys.ctl(&["init"], &[], BAD_SETTINGS);
        assert!(output.contains(reason), "{output}");
        assert!(!keys.path("bundle").exists());
    };
    let replace_root_key = |algorithm: &str| {
        let _may_not_exist =
            (fs::remove_file(keys.path("root")), fs::remove_file(keys.path("root.pub")));
        generate_key(&keys, "root", algorithm, "");
    };
    replace_root_key("ecdsa");
    expect_init_error("ed25519");
    replace_root_key("ed25519");
    fs::copy(keys.path("root"), keys.path("host-authority")).unwrap();
    expect_init_error("it is also the root key");
    fs::remove_file(keys.path("host-authority")).unwrap();
    fs::remove_file(keys.path("host-authority.pub")).unwrap();
    let public = keys.read("root.pub");
    replace_root_key("ed25519");
    fs::write(keys.path("root.pub"), public).unwrap();
    expect_init_error("it is not the public key of");
    for name in ["root", "root.pub"] {
        fs::remove_file(keys.path(name)).unwrap();
    }
    std::os::unix::fs::symlink("/nowhere/root", keys.path("root")).unwrap();
    expect_init_error("a broken symbolic link");
}

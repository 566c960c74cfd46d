//! Tests that our own client honours OpenSSH's `RevokedHostKeys` option. The option names a file
//! with either a list of keys, or a binary key revocation list (KRL) from `ssh-keygen -k`.

use crate::fixtures::commands::{exit_code, text};
use crate::fixtures::ssh_nodes::SshNodes;
use paxos_ssh_client::cluster::Opens;
use paxos_ssh_client::ssh_config::SshConfig;
use paxos_ssh_interface::transport::pki::certify::{certificate_line, public_line};
use russh::keys::PublicKey;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// The exit code of `paxos` if the node was accepted.
const OK: i32 = 0;

/// The exit code if the node's host key is revoked, so that no node is available.
const REVOKED: i32 = 69;

/// The exit code if the file cannot be read.
const BAD_FILE: i32 = 78;

/// Starts the nodes with `RevokedHostKeys` in the `ssh_config`. Also returns the path that the
/// option names, where no file exists yet.
fn start_with_revocation_file() -> (SshNodes, PathBuf) {
    let nodes = SshNodes::start();
    let file = nodes.directory.path().join("revoked");
    let original = fs::read_to_string(nodes.config()).unwrap();
    fs::write(nodes.config(), format!("RevokedHostKeys {}\n{original}", file.display())).unwrap();
    (nodes, file)
}

#[test]
fn revoked_host_keys_are_refused_in_every_format() {
    let (nodes, file) = start_with_revocation_file();
    let (folder, certificate) = (nodes.directory.path(), &nodes.host_certificates[0]);
    // The host key of node1, and the CA that signed the certificates of both nodes.
    let [key, ca] = [certificate.public_key(), certificate.signature_key()]
        .map(|key| public_line(&PublicKey::from(key.clone())));
    fs::write(folder.join("ca"), &ca).unwrap();
    fs::write(folder.join("other"), public_line(nodes.operator_ca.public_key())).unwrap();
    // Connects to node1 and to node2, and checks the exit code for each.
    let expect = |exits: [_; 2], case: &str| {
        for (node, exit) in ["node1", "node2"].into_iter().zip(exits) {
            let output = nodes.run(&["--to", node, "status", "--timeout", "60s"], b"");
            assert_eq!(exit_code(&output), exit, "{case}: {output:?}");
            assert_eq!(text(&output.stderr).contains("RevokedHostKeys"), exit != OK, "{output:?}");
        }
    };
    expect([BAD_FILE, BAD_FILE], "a missing file");
    // `ssh-keygen` stores these serial numbers as a bitmap.
    let every_other = |from: u64| {
        (from..1030)
            .step_by(2)
            .map(|serial| format!("serial: {serial}"))
            .collect::<Vec<_>>()
            .join("\n")
    };
    // If a case has a `krl_ca`, then `ssh-keygen` converts its lines to a KRL for the CA in that
    // file. The certificates of node1 and node2 have the serial numbers 1001 and 1002.
    for (lines, krl_ca, exits) in [
        (String::new(), None, [OK, OK]),
        (format!("# stolen\r\n\r\n  {key}"), None, [REVOKED, OK]),
        (certificate_line(certificate), None, [REVOKED, OK]),
        (ca.clone(), None, [REVOKED, REVOKED]),
        (format!("node1 {key}"), None, [BAD_FILE, BAD_FILE]),
        (format!("key: {key}"), Some("ca"), [REVOKED, OK]),
        (format!("sha1: {key}"), Some("ca"), [REVOKED, OK]),
        (format!("sha256: {ca}"), Some("ca"), [REVOKED, REVOKED]),
        (format!("id: {}", certificate.key_id()), Some("none"), [REVOKED, OK]),
        ("serial: 1001".to_owned(), Some("ca"), [REVOKED, OK]),
        ("serial: 1001".to_owned(), Some("other"), [OK, OK]),
        ("serial: 1-1001".to_owned(), Some("ca"), [REVOKED, OK]),
        (every_other(991), Some("ca"), [REVOKED, OK]),
        (every_other(1002), Some("ca"), [OK, REVOKED]),
    ] {
        fs::write(&file, &lines).unwrap();
        if let Some(ca) = krl_ca {
            fs::rename(&file, folder.join("lines")).unwrap();
            let mut keygen = Command::new("ssh-keygen");
            keygen.current_dir(folder).args(["-q", "-k", "-f", "revoked", "-s", ca, "lines"]);
            assert!(keygen.status().unwrap().success(), "{lines}");
        }
        expect(exits, &lines);
    }
    let krl = fs::read(&file).unwrap();
    fs::write(&file, &krl[..krl.len() - 1]).unwrap();
    expect([BAD_FILE, BAD_FILE], "a truncated KRL");
}

#[test]
fn a_running_client_notices_changes_to_the_file() {
    let (nodes, file) = start_with_revocation_file();
    let key = public_line(&PublicKey::from(nodes.host_certificates[0].public_key().clone()));
    fs::write(&file, "").unwrap();
    let node = SshConfig::load(&nodes.config()).unwrap().node("node1", None).unwrap();
    fs::write(&file, key).unwrap();
    let refusal = nodes.runtime.block_on(node.open(Duration::from_secs(60))).err().unwrap();
    assert!(refusal.contains("RevokedHostKeys"), "a running client missed the change: {refusal}");
    assert_eq!(exit_code(&nodes.run(&["put", "k", "v"], b"")), 0, "node2 was not used instead");
    fs::remove_file(&file).unwrap();
    let refusal = nodes.runtime.block_on(node.open(Duration::from_secs(60))).err().unwrap();
    assert!(refusal.contains("RevokedHostKeys"), "a running client forgot the change: {refusal}");
}

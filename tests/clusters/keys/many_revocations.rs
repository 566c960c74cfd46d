//! Tests that thousands of revocations take little space and reach backups, and that revoking still
//! works when the trust bundle has outgrown the cluster's log.

use super::fixtures::is_accepted;
use crate::coordination::one_node;
use crate::permit;
use paxos_ssh_interface::transport::pki::bundle::{CaRole, fingerprint};
use paxos_ssh_interface::transport::pki::certify::load_private_key;
use paxos_ssh_interface::transport::pki::revoked_names::RevokedName;
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use std::fs;
use std::ops::Range;
use support::Cluster;

/// Returns a fingerprint that stands for the key of a user.
fn print_of(user: u64) -> String {
    format!("SHA256:{user:042}A")
}

/// Signs a bundle with the three lines that `keys revoke NAME` adds, for each of the `users`.
fn revoke_in_keys_directory(cluster: &Cluster, users: Range<u64>) {
    let root = load_private_key(&cluster.path("keys/root")).unwrap();
    let path = cluster.path("keys/bundle");
    let signed = fs::read_to_string(&path).unwrap();
    let mut bundle = Bundle::verify(&signed, root.public_key()).unwrap();
    bundle.epoch += 1;
    for user in users {
        bundle.revocations.extend([
            Revocation::Serial(CaRole::Operator, (1 << 52) + user),
            Revocation::Name(RevokedName::new(&format!("application-{user}"), user + 1)),
            Revocation::Fingerprint(print_of(user)),
        ]);
    }
    fs::write(path, bundle.sign(&root).unwrap()).unwrap();
}

/// Issues a certificate and revokes it. Returns the key's fingerprint and the command's output.
fn issue_and_revoke(cluster: &Cluster, name: &str) -> (String, String) {
    cluster.keys(&["issue", name, "--role", "read"]).expect(0);
    assert!(is_accepted(cluster, "keys", name));
    let key = load_private_key(&cluster.path(&format!("keys/people/{name}"))).unwrap();
    let output = cluster.keys(&["revoke", name]).expect(0).output();
    assert!(!is_accepted(cluster, "keys", name));
    (fingerprint(key.public_key()), output)
}

#[test]
fn five_thousand_revocations_are_in_a_small_backup_and_more_go_through_the_hosts() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    // The restore must be able to follow the chain of bundles across this rotation.
    cluster.keys(&["rotate", "--ca", "root"]).expect(0);
    revoke_in_keys_directory(&cluster, 0..5000);
    let mut prints = vec![print_of(0), print_of(4999)];
    for name in ["a", "b", "c", "d", "e", "f"] {
        let (print, output) = issue_and_revoke(&cluster, name);
        assert!(!output.contains("through the hosts only"), "{output}");
        prints.push(print);
    }
    let backup = cluster.path("backup").display().to_string();
    let ctl_with_backup = |verb: &str, flags: &[&str]| {
        let mut command = std::process::Command::new(&cluster.program);
        command.env("XDG_STATE_HOME", cluster.path("state")).args([verb, &backup]);
        command.arg(cluster.path("inventory.yaml")).arg("--keys-dir").arg(cluster.path("keys"));
        support::run(command.args(flags), b"")
    };
    ctl_with_backup("backup", &[]).expect(0);
    // The store holds three bundles, and a second copy of the last one.
    let copies = fs::metadata(&backup).unwrap().len()
        / fs::metadata(cluster.path("keys/bundle")).unwrap().len();
    assert!(copies <= 4, "the backup has {copies} copies of the revocations");

    revoke_in_keys_directory(&cluster, 5000..7000);
    let (_, output) = issue_and_revoke(&cluster, "g");
    assert!(output.contains("through the hosts only"), "{output}");

    cluster.ctl(&["destroy", "--confirm", support::CLUSTER]).expect(0);
    let plan = ctl_with_backup("restore", &["--dry-run"]).expect(2).output();
    assert!(!plan.contains("unrelated root keys"), "the chain is broken");
    for print in prints {
        assert!(plan.contains(&print), "{print} is not revoked by the restore");
    }
}

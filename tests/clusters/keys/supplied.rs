//! Tests that `destroy` keeps the keys that an operator supplied, and deletes the generated keys.

use crate::permit;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::process::Command;
use support::{ALL_ROLES, CLUSTER, Cluster, CommandOutput, Quorums, free_port, inventory, run};

/// The supplied private keys, with their passphrases.
const SUPPLIED: [(&str, &str); 3] =
    [("operator-authority", ""), ("people/alice", "secret"), ("root", "")];

/// Returns an undeployed cluster whose keys directory has the supplied keys.
fn with_supplied_keys() -> Cluster {
    let cluster = Cluster::undeployed(vec!["node1"]);
    let text = inventory(&[("node1", ALL_ROLES)], &[free_port()], Quorums::Majority);
    fs::write(cluster.path("inventory.yaml"), text).unwrap();
    fs::DirBuilder::new().recursive(true).mode(0o700).create(cluster.path("keys/people")).unwrap();
    for (name, passphrase) in SUPPLIED {
        let mut command = Command::new("ssh-keygen");
        command.args(["-q", "-t", "ed25519", "-a", "1", "-N", passphrase, "-f"]);
        run(command.arg(cluster.path("keys").join(name)), b"").expect(0);
    }
    cluster
}

/// Lists the files in the keys directory, sorted.
fn files(cluster: &Cluster) -> Vec<String> {
    let mut find = Command::new("find");
    let found = run(find.arg(cluster.path("keys")).args(["-type", "f", "-printf", "%P\n"]), b"");
    let mut files = Vec::from_iter(found.expect(0).stdout().lines().map(str::to_owned));
    files.sort();
    files
}

#[test]
fn destroy_keeps_exactly_the_supplied_keys() {
    let cluster = with_supplied_keys();
    let mut expected = files(&cluster);
    expected.insert(0, ".gitignore".to_owned());
    let contents = || SUPPLIED.map(|(name, _)| fs::read(cluster.path("keys").join(name)).unwrap());
    let before = contents();
    cluster.keys(&["init"]).expect(0);
    cluster.keys(&["issue", "bob", "--role", "read"]).expect(0);
    // A generated key stays a generated key when it gets a passphrase.
    let mut protect = Command::new("ssh-keygen");
    protect.args(["-q", "-p", "-a", "1", "-N", "secret", "-f"]);
    run(protect.arg(cluster.path("keys/host-authority")), b"").expect(0);
    for _ in 0..2 {
        let output = cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0).stdout();
        assert_eq!(files(&cluster), expected);
        assert_eq!(contents(), before);
        assert!(SUPPLIED.iter().all(|(name, _)| output.contains(name)), "{output}");
    }
}

#[test]
fn a_kept_ca_does_not_bring_a_revoked_certificate_back() {
    let _permit = permit::ordinary();
    let cluster = with_supplied_keys();
    let ca = || fs::read(cluster.path("keys/operator-authority")).unwrap();
    let supplied = ca();
    cluster.deploy().expect(0);
    cluster.keys(&["issue", "bob", "--role", "read"]).expect(0);
    // The directory that destroys the cluster does not know of the revocation.
    run(Command::new("cp").arg("-a").args(["keys", "old"].map(|it| cluster.path(it))), b"")
        .expect(0);
    cluster.keys(&["revoke", "bob"]).expect(0);
    fs::remove_dir_all(cluster.path("keys")).unwrap();
    fs::rename(cluster.path("old"), cluster.path("keys")).unwrap();
    cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0);
    let retired = files(&cluster).into_iter().find(|name| name.ends_with("-operator-authority"));
    assert_eq!(fs::read(cluster.path("keys").join(retired.unwrap())).unwrap(), supplied);
    cluster.keys(&["init"]).expect(0);
    assert_ne!(ca(), supplied);
}

/// Copies the keys directory, and returns a function that runs `paxos-ctl` with that copy.
fn copy_of_keys(cluster: &Cluster) -> impl Fn(&[&str]) -> CommandOutput {
    let copy = cluster.path("copy");
    run(Command::new("cp").arg("-a").arg(cluster.path("keys")).arg(&copy), b"").expect(0);
    move |args| {
        let original = cluster.ctl_command(args);
        let mut command = Command::new(original.get_program());
        for argument in original.get_args() {
            command.arg(if argument == cluster.path("keys") { copy.as_os_str() } else { argument });
        }
        command.envs(original.get_envs().filter_map(|(name, value)| Some((name, value?))));
        run(&mut command, b"")
    }
}

#[test]
fn an_old_copy_with_the_same_root_key_does_not_destroy_the_next_cluster() {
    let _permit = permit::ordinary();
    let cluster = with_supplied_keys();
    cluster.deploy().expect(0);
    let with_old_copy = copy_of_keys(&cluster);
    cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0);
    cluster.deploy().expect(0);
    with_old_copy(&["destroy", "--confirm", CLUSTER]).expect(77);
    cluster.ctl(&["status"]).expect(0);
}

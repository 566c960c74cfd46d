//! Tests that a private key never appears in the output of `paxos-ctl` or in the journals of its
//! runs, even if another program prints the key or a user passes it as an argument.

use crate::coordination::one_node;
use crate::permit;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use support::run;

/// A fake `kubectl` that fails after it has echoed the Kubernetes Secret from its input, verbatim
/// and in base64. It also prints the fourth line of the key file `$KEY` in fragments.
const KUBECTL: &str = "#!/bin/sh
secret=$(cat)
{
    printf '%s\\n' \"$secret\" | base64
    printf 'error when applying patch: %s\\n' \"$secret\"
    sed -n 4p \"$KEY\" | fold -w 20 | tr '\\n' ' '
    printf '\\nsecrets \"paxos-client\" is forbidden\\n'
} >&2
exit 1
";

#[test]
fn a_private_key_is_in_no_error_and_no_journal() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    cluster.keys(&["issue", "app", "--role", "write"]).expect(0);
    let (key_file, kubectl) = (cluster.path("keys/people/app"), cluster.path("kubectl"));
    let key = fs::read_to_string(&key_file).unwrap();
    fs::write(&kubectl, KUBECTL).unwrap();
    fs::set_permissions(&kubectl, fs::Permissions::from_mode(0o755)).unwrap();

    // `--secret` makes `paxos-ctl` pass the key to `kubectl`.
    let mut renew = Command::new(support::paxos_ctl());
    let path = format!("{}:{}", cluster.path("").display(), std::env::var("PATH").unwrap());
    renew.env("PATH", path).env("KEY", &key_file).env("XDG_STATE_HOME", cluster.path("state"));
    renew.args(["keys", "renew", "--secret", "app=shop/paxos-client", "--keys-dir"]);
    let mut printed = run(renew.arg(cluster.path("keys")).arg(cluster.path("inventory.yaml")), b"")
        .expect(1)
        .output();
    assert!(printed.contains("is forbidden"), "{printed}");
    // Pass the key itself where its path is expected.
    printed += &cluster.keys(&["revoke", "--", &key]).output();
    printed += &cluster.keys(&["diagnose", &key]).output();

    for journal in fs::read_dir(cluster.path("keys/runs")).unwrap() {
        printed += &fs::read_to_string(journal.unwrap().path()).unwrap();
    }
    let key_fragment = &key.lines().nth(3).unwrap()[..20];
    assert!(!printed.contains(key_fragment), "{printed}");
}

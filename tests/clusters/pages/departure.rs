//! Runs the manual's procedure for a colleague who leaves, and checks that the colleague's copy of
//! the keys directory is then worthless.

use super::shell::Shell;
use super::transcript;
use crate::{exit, permit};

pub(super) const MANUAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/run/keys.md");

/// Deploys the cluster and the users that the procedure's example names. The colleague carol then
/// issues a certificate that only her copy `old` knows, and copies the nodes' private keys.
const SETUP: [&str; 10] = [
    "export PATH=$PWD/target/release:$PATH PAXOS_INVENTORY=inventory/my.yaml",
    "sed 's/paxos_cluster: local/paxos_cluster: my/' inventory/local.yaml > inventory/my.yaml",
    "paxos-ctl deploy --yes",
    "for name in alice carol; do ssh-keygen -q -t ed25519 -N '' -f $name; done",
    "paxos-ctl keys issue alice --role read --public-key alice.pub",
    "paxos-ctl keys issue carol --role admin --public-key carol.pub",
    "paxos-ctl keys issue shop --role write:shop/ --valid 90d --write-to shop",
    "cp -a keys/my old && cp carol old/people/",
    "paxos-ctl keys issue hidden --role admin --keys-dir old",
    "for n in 1 2 3; do cp home/.local/state/paxos/my/node$n/keys/node_key old/nodes/node$n/; done",
];

/// The procedure from the manual of release 0.7.0, which has no `keys rotate --all`.
const SEPARATE_ROTATIONS: [&str; 14] = [
    "paxos-ctl keys revoke carol",
    "paxos-ctl keys rotate --ca root",
    "paxos-ctl keys rotate --ca peer",
    "paxos-ctl keys rotate --ca host --until learned",
    "paxos-ctl keys renew --write-to alice=alice-files --files-in '~/paxos'",
    "paxos-ctl keys renew --write-to shop=shop",
    "paxos-ctl keys resume",
    "paxos-ctl keys rotate --ca operator --until switched",
    "paxos-ctl keys revoke operator",
    "paxos-ctl keys revoke shop",
    "paxos-ctl keys issue shop --role write:shop/ --valid 90d --write-to shop",
    "paxos-ctl keys renew --write-to alice=alice-files",
    "paxos-ctl keys resume",
    "for node in node1 node2 node3; do paxos-ctl keys rotate --node $node; done",
];

/// Returns a command that logs in to node1 with exactly this key and certificate.
fn login(key: &str, certificate: &str) -> String {
    format!(
        "sed -e 's|IdentityFile.*|IdentityFile {key}|' -e 's|CertificateFile.*|CertificateFile \
         {certificate}|' keys/my/ssh_config > login && ssh -F login node1 paxos version"
    )
}

pub(super) fn expect(shell: &mut Shell, command: &str, expected: i32) -> String {
    let (code, output) = shell.run(command);
    assert_eq!(code, expected, "`{command}` printed:\n{output}");
    output
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn the_copy_of_a_colleague_who_has_left_is_worthless() {
    let manual = std::fs::read_to_string(MANUAL).unwrap();
    let (_, section) = manual.split_once("### When a colleague leaves\n").unwrap();
    let steps = transcript::steps(section.split("\n#").next().unwrap());
    let confirmed = |command: &str| command.replace(" --all", " --all --yes");
    let commands = Vec::from_iter(steps.iter().map(|step| confirmed(step.command)));
    assert!(commands.len() > 3, "the commands were not found");
    assert_makes_the_copy_worthless(commands.iter().map(String::as_str));
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn separate_rotations_also_make_a_copy_worthless() {
    assert_makes_the_copy_worthless(SEPARATE_ROTATIONS);
}

fn assert_makes_the_copy_worthless<'a>(procedure: impl IntoIterator<Item = &'a str>) {
    let _permit = permit::ordinary();
    let shell = &mut Shell::open();
    for command in SETUP {
        expect(shell, command, 0);
    }
    let people = ["operator", "carol", "shop", "hidden"];
    let old_login =
        |name| login(&format!("old/people/{name}"), &format!("old/people/{name}-cert.pub"));
    for name in people {
        expect(shell, &old_login(name), 0);
    }

    for command in procedure {
        expect(shell, command, 0);
    }
    expect(shell, "paxos -F shop/ssh_config put shop/k v", 0);
    expect(shell, &login("alice", "keys/my/people/alice-cert.pub"), 0);
    expect(shell, "paxos-ctl plan", 0);

    // No old key logs in, not even with a current certificate. Certificates are not secret.
    for name in people {
        expect(shell, &old_login(name), exit::SSH_FAILED);
        let current = format!("keys/my/people/{name}-cert.pub");
        expect(shell, &login(&format!("old/people/{name}"), &current), exit::SSH_FAILED);
    }
    // The nodes have revoked the old root key, the old CAs and the old node keys.
    let trust = expect(shell, "ssh -F keys/my/ssh_config node1 paxos trust", 0);
    let list =
        "for key in old/root old/*-authority old/nodes/*/node_key; do ssh-keygen -lf $key; done";
    let keys = expect(shell, list, 0);
    assert_eq!(keys.lines().count(), 7, "{keys}");
    for print in keys.lines().map(|line| line.split(' ').nth(1).unwrap()) {
        assert!(trust.contains(&format!("key {print}")), "{print}: {trust}");
    }
    // The old operator CA certifies nobody, and no client trusts the old host CA.
    let sign = "ssh-keygen -q -t ed25519 -N '' -f new && ssh-keygen -q -s old/operator-authority \
        -I new -n person:my:new,right:my:admin -V -5m:+1h new.pub";
    expect(shell, sign, 0);
    expect(shell, &login("new", "new-cert.pub"), exit::SSH_FAILED);
    let search = "grep -F \"$(cut -d' ' -f2 old/host-authority.pub)\" shop/known_hosts \
        alice-files/known_hosts";
    expect(shell, search, 1);
    // The old root key changes no trust, even through the hosts.
    for command in ["keys repair", "keys revoke shop", "keys rotate --ca root", "deploy"] {
        expect(shell, &format!("paxos-ctl {command} --keys-dir old --yes"), exit::BAD_SETTINGS);
    }
    assert_eq!(expect(shell, "ssh -F keys/my/ssh_config node1 paxos trust", 0), trust);
}

//! Tests user certificates that an external CA, such as a company's SSH CA, has signed with
//! `ssh-keygen`. The inventory variable `paxos_user_cas` lists such a CA (here named `co`), and
//! maps the principals of its certificates to permissions.

use crate::coordination::{Background, one_node, sh, shell};
use crate::{exit, permit};
use std::fs;
use support::{CLUSTER, Cluster};

/// The permissions under test, each with the principal that has it.
const PERMISSIONS: [(&str, &str); 5] = [
    ("read", "reader"),
    ("write:app/", "writer"),
    ("compact", "compactor"),
    ("backup", "saver"),
    ("admin", "sre"),
];

/// Sets the inventory's only external CA to the key in `key_file`, with the principals of
/// [`PERMISSIONS`].
fn set_ca(cluster: &Cluster, key_file: &str) {
    let key = fs::read_to_string(cluster.path(key_file)).unwrap();
    let principals = PERMISSIONS
        .map(|(permission, principal)| format!("{principal}: \"{permission}\""))
        .join(", ");
    let line =
        format!("    paxos_user_cas: {{co: {{key: {key:?}, principals: {{{principals}}}}}}}\n");
    cluster.edit_inventory(|text| {
        let kept = text.split_inclusive('\n').filter(|line| !line.contains("paxos_user_cas"));
        kept.collect::<String>().replace("  vars:\n", &format!("  vars:\n{line}"))
    });
}

/// Creates one node that trusts the CA `ca`, and an SSH config file `own` without an identity.
fn cluster_with_ca() -> Cluster {
    let cluster = one_node();
    sh(&cluster, "for key in ca other; do ssh-keygen -q -t ed25519 -N '' -f $key; done").expect(0);
    set_ca(&cluster, "ca.pub");
    let pid = cluster.pid("node1");
    cluster.deploy().expect(0);
    assert_eq!(cluster.pid("node1"), pid, "the node was not restarted");
    assert!(cluster.deploy().expect(0).stdout().contains("nothing to do"));
    let config = cluster.ctl(&["ssh-config", "--own-key"]).expect(0).stdout();
    assert!(!config.contains("Identit") && !config.contains("CertificateFile"), "{config}");
    fs::write(cluster.path("own"), config).unwrap();
    cluster
}

/// Creates the key `name` and signs it with these `ssh-keygen` flags (`-s` is the CA, `-I` the key
/// ID, and `-n` the principals). Returns a command prefix that runs `paxos` over SSH with that key.
fn sign_user_key(cluster: &Cluster, name: &str, flags: &str) -> String {
    let keygen =
        format!("ssh-keygen -q -t ed25519 -N '' -f {name} && ssh-keygen -q {flags} {name}.pub");
    sh(cluster, &keygen).expect(0);
    format!("ssh -F own -o BatchMode=yes -o IdentitiesOnly=yes -i {name} node1 paxos")
}

/// Checks every command of `tests/golden/rights.txt`, both with a certificate from the external CA
/// and with one from `paxos-ctl keys issue`.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of a company's CA"]
fn external_and_issued_certificates_grant_the_same_permissions() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_ca();
    sh(&cluster, "paxos put app/k v").expect(0);
    let table =
        include_str!("../../golden/rights.txt").lines().filter(|line| !line.starts_with('#'));
    for (column, (permission, principal)) in PERMISSIONS.into_iter().enumerate() {
        sign_user_key(&cluster, principal, &format!("-s ca -I bob -n {principal},unlisted"));
        let external = fs::read_to_string(cluster.path("own")).unwrap();
        let external = format!("{external}  IdentityFile {principal}\n");
        fs::write(cluster.path("theirs"), external).unwrap();
        let issued =
            cluster.keys(&["issue", principal, "--role", permission, "--json"]).expect(0).json();
        for row in table.clone() {
            // A row has a `+` or `-` and a space for each of the five permissions, and then the
            // command.
            let (is_allowed, args) =
                (row.as_bytes()[2 * column] == b'+', &row[2 * PERMISSIONS.len()..]);
            for config in ["theirs", issued["ssh_config"].as_str().unwrap()] {
                let result =
                    sh(&cluster, &format!("set -f; w='{args}'; paxos -F {config} $w >/dev/null"));
                assert_eq!(
                    result.code() != exit::DENIED,
                    is_allowed,
                    "{permission}, {config}: {args}: {}",
                    result.output()
                );
            }
        }
    }
}

#[test]
fn only_a_valid_user_certificate_with_a_listed_principal_is_accepted() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_ca();
    // The cluster's own CAs use principals like these. From an external CA, they must mean nothing.
    let internal = format!("node:{CLUSTER}:1,person:{CLUSTER}:eve,right:{CLUSTER}:admin");
    // Each certificate is refused, and `keys diagnose` gives the reason.
    for (name, flags, reason) in [
        ("another", "-s other -I eve -n sre", "not a trusted peer or operator CA"),
        ("nameless", "-s ca -I eve", "a principal that is listed for co"),
        ("past", "-s ca -I eve -n sre -V -2h:-1h", "expired"),
        ("host", "-s ca -I eve -n sre -h", "not a trusted host CA"),
        ("ours", &format!("-s ca -I eve -n {internal}"), "a principal that is listed for co"),
        ("wild", "-s ca -I eve -n '*'", "a principal that is listed for co"),
        ("far", "-s ca -I eve -n sre -O source-address=192.0.2.1", "may be used from"),
        ("odd", "-s ca -I eve -n sre -O critical:new=1", "critical option"),
    ] {
        sh(&cluster, &format!("{} status", sign_user_key(&cluster, name, flags)))
            .expect(exit::SSH_FAILED);
        let file = cluster.path(name).display().to_string();
        let diagnosis = cluster
            .keys(&["diagnose", &file, "--from", "127.0.0.1"])
            .expect(exit::REJECTED)
            .output();
        assert!(diagnosis.contains(reason), "{name}: {diagnosis}");
    }
    let mixed = sign_user_key(&cluster, "mixed", &format!("-s ca -I eve -n reader,{internal}"));
    sh(&cluster, &format!("{mixed} put k v")).expect(exit::DENIED);

    // A valid certificate combines the permissions of its principals. Control characters in its key
    // ID are escaped in the history, in `keys diagnose` and in the node's log.
    let bob =
        sign_user_key(&cluster, "bob", "-s ca -I \"$(printf 'b\\033[2J\\nob')\" -n reader,writer");
    sh(&cluster, &format!("{bob} put app/k v && {bob} list")).expect(0);
    assert!(sh(&cluster, "paxos history app/k").stdout().contains("  ca:co/b%1B[2J%0Aob  "));
    let diagnosis =
        cluster.keys(&["diagnose", &cluster.path("bob").display().to_string()]).expect(0);
    assert!(
        diagnosis.stdout().contains("co of paxos_user_cas") && !diagnosis.stdout().contains('\x1b')
    );
    assert!(
        !fs::read_to_string(cluster.directory("node1").join("paxos.log")).unwrap().contains('\x1b')
    );
}

#[test]
fn a_connection_is_closed_on_expiry_revocation_or_removal_of_the_ca() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_ca();
    let watch = |name, validity| {
        let ssh =
            sign_user_key(&cluster, name, &format!("-s ca -I {name} -n reader -V {validity}"));
        let watch =
            Background::start(&mut shell(&cluster, &format!("exec {ssh} watch k --progress")));
        assert!(watch.next_line().starts_with("progress"));
        watch
    };
    let [mut revoked, mut kept, mut expiring] =
        [("revoked", "-1m:+1h"), ("kept", "-1m:+1h"), ("brief", "-1m:+8s")]
            .map(|(name, validity)| watch(name, validity));
    cluster.keys(&["revoke", &cluster.path("revoked.pub").display().to_string()]).expect(0);
    assert_eq!(
        (revoked.wait_for_exit(), expiring.wait_for_exit()),
        (Some(exit::SSH_FAILED), Some(exit::SSH_FAILED))
    );
    assert!(kept.process.0.try_wait().unwrap().is_none(), "the third watch is still running");
    // Replace the CA in the inventory.
    set_ca(&cluster, "other.pub");
    cluster.deploy().expect(0);
    assert_eq!(kept.wait_for_exit(), Some(exit::SSH_FAILED));
}

#[test]
fn revoke_accepts_an_external_certificate_but_not_one_of_another_cluster() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_ca();
    let revoke = |file| cluster.keys(&["revoke", &cluster.path(file).display().to_string()]);
    let bob = sign_user_key(&cluster, "bob", "-s ca -I bob -n sre");
    sh(&cluster, &format!("{bob} status")).expect(0);
    revoke("bob-cert.pub").expect(0);
    sh(&cluster, &format!("{bob} status")).expect(exit::SSH_FAILED);
    // This certificate has the principals of a cluster named `far`.
    sign_user_key(&cluster, "eve", "-s other -I eve -n person:far:eve,right:far:admin");
    revoke("eve-cert.pub").expect(exit::REJECTED);
}

#[test]
fn an_rsa_ca_signs_an_rsa_key_which_works_until_it_is_revoked() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_ca();
    sh(&cluster, "for key in rsa bob; do ssh-keygen -q -t rsa -b 2048 -N '' -f $key; done")
        .expect(0);
    set_ca(&cluster, "rsa.pub");
    cluster.deploy().expect(0);
    let put = "ssh -F own -o BatchMode=yes -o IdentitiesOnly=yes -i bob node1 paxos put app/k v";
    sh(&cluster, "ssh-keygen -q -s rsa -t rsa-sha2-256 -I bob -n writer bob.pub").expect(0);
    sh(&cluster, put).expect(0);
    let key = cluster.path("bob.pub").display().to_string();
    cluster.keys(&["revoke", &key]).expect(0);
    sh(&cluster, put).expect(255);
}

#[test]
fn a_plan_refuses_a_ca_of_the_cluster_and_one_that_nodes_do_not_accept() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    sh(&cluster, "ssh-keygen -q -t rsa -b 1024 -N '' -f rsa").expect(0);
    let root = cluster.directory("node1").join("keys/root.pub").display().to_string();
    // A short RSA key, a private key, and the cluster's own root key.
    for (file, reason) in
        [("rsa.pub", "2,048 to 8,192 bits"), ("rsa", "something else"), (&root, "of this cluster")]
    {
        set_ca(&cluster, file);
        let refusal = cluster.ctl(&["plan"]);
        assert!(refusal.code() != 0 && refusal.output().contains(reason), "{}", refusal.output());
        assert!(!refusal.output().contains("PRIVATE KEY"));
    }
}

//! Tests user certificates that `ssh-keygen` signed with an external CA.

use crate::coordination::{Running, shell};
use crate::permit;
use std::fs;
use support::{ALL_ROLES, CLUSTER, Cluster, CommandOutput, Quorums, run};

/// The permissions under test, each with the principal that has it.
const RIGHTS: [(&str, &str); 5] = [
    ("read", "reader"),
    ("write:app/", "writer"),
    ("compact", "compactor"),
    ("backup", "saver"),
    ("admin", "sre"),
];

#[track_caller]
fn sh(cluster: &Cluster, script: &str) -> CommandOutput {
    run(&mut shell(cluster, script), b"")
}

fn list_ca(cluster: &Cluster, key_file: &str) {
    let key = fs::read_to_string(cluster.path(key_file)).unwrap();
    let principals =
        RIGHTS.map(|(right, principal)| format!("{principal}: \"{right}\"")).join(", ");
    let line =
        format!("    paxos_user_cas: {{co: {{key: {key:?}, principals: {{{principals}}}}}}}\n");
    cluster.edit_inventory(|text| {
        let kept = text.split_inclusive('\n').filter(|line| !line.contains("paxos_user_cas"));
        kept.collect::<String>().replace("  vars:\n", &format!("  vars:\n{line}"))
    });
}

/// Creates one node that trusts the CA `ca`, and an SSH config file `own` without an identity.
fn with_company() -> Cluster {
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    sh(&cluster, "for key in ca other; do ssh-keygen -q -t ed25519 -N '' -f $key; done").expect(0);
    list_ca(&cluster, "ca.pub");
    let pid = cluster.pid("node1");
    cluster.deploy().expect(0);
    assert_eq!(cluster.pid("node1"), pid, "no restart");
    assert!(cluster.deploy().expect(0).stdout().contains("nothing to do"));
    let config = cluster.ctl(&["ssh-config", "--own-key"]).expect(0).stdout();
    assert!(!config.contains("Identit") && !config.contains("CertificateFile"), "{config}");
    fs::write(cluster.path("own"), config).unwrap();
    cluster
}

/// Creates the key `name` and signs it with these `ssh-keygen` flags. Returns a command prefix that
/// runs `paxos` over SSH with that key.
fn certified(cluster: &Cluster, name: &str, flags: &str) -> String {
    let make =
        format!("ssh-keygen -q -t ed25519 -N '' -f {name} && ssh-keygen -q {flags} {name}.pub");
    sh(cluster, &make).expect(0);
    format!("ssh -F own -o BatchMode=yes -o IdentitiesOnly=yes -i {name} node1 paxos")
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of a company's CA"]
fn its_people_have_the_same_rights_as_ours() {
    let _permit = permit::ordinary();
    let cluster = with_company();
    sh(&cluster, "paxos put app/k v").expect(0);
    let table = include_str!("../../golden/rights.txt").lines().filter(|it| !it.starts_with('#'));
    for (column, (right, principal)) in RIGHTS.into_iter().enumerate() {
        certified(&cluster, principal, &format!("-s ca -I bob -n {principal},unlisted"));
        let theirs = fs::read_to_string(cluster.path("own")).unwrap();
        let theirs = format!("{theirs}  IdentityFile {principal}\n");
        fs::write(cluster.path("theirs"), theirs).unwrap();
        let ours = cluster.keys(&["issue", principal, "--role", right, "--json"]).expect(0).json();
        for row in table.clone() {
            let (is_allowed, words) = (row.as_bytes()[2 * column] == b'+', &row[10..]);
            for config in ["theirs", ours["ssh_config"].as_str().unwrap()] {
                let ran =
                    sh(&cluster, &format!("set -f; w='{words}'; paxos -F {config} $w >/dev/null"));
                assert_eq!(
                    ran.code() != 77,
                    is_allowed,
                    "{right}, {config}: {words}: {}",
                    ran.output()
                );
            }
        }
    }
}

#[test]
fn only_a_valid_user_certificate_with_a_listed_principal_gets_in() {
    let _permit = permit::ordinary();
    let cluster = with_company();
    let own = format!("node:{CLUSTER}:1,person:{CLUSTER}:eve,right:{CLUSTER}:admin");
    for (name, flags, why) in [
        ("another", "-s other -I eve -n sre", "not a trusted peer or operator CA"),
        ("nameless", "-s ca -I eve", "a principal that is listed for co"),
        ("past", "-s ca -I eve -n sre -V -2h:-1h", "expired"),
        ("host", "-s ca -I eve -n sre -h", "not a trusted host CA"),
        ("ours", &format!("-s ca -I eve -n {own}"), "a principal that is listed for co"),
        ("wild", "-s ca -I eve -n '*'", "a principal that is listed for co"),
        ("far", "-s ca -I eve -n sre -O source-address=192.0.2.1", "may be used from"),
        ("odd", "-s ca -I eve -n sre -O critical:new=1", "critical option"),
    ] {
        sh(&cluster, &format!("{} status", certified(&cluster, name, flags))).expect(255);
        let file = cluster.path(name).display().to_string();
        let told = cluster.keys(&["diagnose", &file, "--from", "127.0.0.1"]).expect(3).output();
        assert!(told.contains(why), "{name}: {told}");
    }
    let mixed = certified(&cluster, "mixed", &format!("-s ca -I eve -n reader,{own}"));
    sh(&cluster, &format!("{mixed} put k v")).expect(77);

    let bob =
        certified(&cluster, "bob", "-s ca -I \"$(printf 'b\\033[2J\\nob')\" -n reader,writer");
    sh(&cluster, &format!("{bob} put app/k v && {bob} list")).expect(0);
    assert!(sh(&cluster, "paxos history app/k").stdout().contains("  ca:co/b%1B[2J%0Aob  "));
    let told = cluster.keys(&["diagnose", &cluster.path("bob").display().to_string()]).expect(0);
    assert!(told.stdout().contains("co of paxos_user_cas") && !told.stdout().contains('\x1b'));
    assert!(
        !fs::read_to_string(cluster.directory("node1").join("paxos.log")).unwrap().contains('\x1b')
    );
}

#[test]
fn a_connection_ends_by_expiry_by_revocation_and_with_its_entry() {
    let _permit = permit::ordinary();
    let cluster = with_company();
    let watch = |name, dates| {
        let ssh = certified(&cluster, name, &format!("-s ca -I {name} -n reader -V {dates}"));
        let watch = Running::start(&mut shell(&cluster, &format!("exec {ssh} watch k --progress")));
        assert!(watch.line().starts_with("progress"));
        watch
    };
    let [mut revoked, mut kept, mut brief] =
        [("revoked", "-1m:+1h"), ("kept", "-1m:+1h"), ("brief", "-1m:+8s")]
            .map(|it| watch(it.0, it.1));
    cluster.keys(&["revoke", &cluster.path("revoked.pub").display().to_string()]).expect(0);
    assert_eq!((revoked.exit(), brief.exit()), (Some(255), Some(255)));
    assert!(kept.process.0.try_wait().unwrap().is_none());
    list_ca(&cluster, "other.pub");
    cluster.deploy().expect(0);
    assert_eq!(kept.exit(), Some(255));
}

#[test]
fn its_certificate_revokes_the_key_and_that_of_another_cluster_is_refused() {
    let _permit = permit::ordinary();
    let cluster = with_company();
    let revoke = |file| cluster.keys(&["revoke", &cluster.path(file).display().to_string()]);
    let bob = certified(&cluster, "bob", "-s ca -I bob -n sre");
    sh(&cluster, &format!("{bob} status")).expect(0);
    revoke("bob-cert.pub").expect(0);
    sh(&cluster, &format!("{bob} status")).expect(255);
    certified(&cluster, "eve", "-s other -I eve -n person:far:eve,right:far:admin");
    revoke("eve-cert.pub").expect(3);
}

#[test]
fn a_plan_refuses_a_ca_of_the_cluster_and_one_that_nodes_cannot_verify() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    sh(&cluster, "ssh-keygen -q -t rsa -b 2048 -N '' -f rsa").expect(0);
    let root = cluster.directory("node1").join("keys/root.pub").display().to_string();
    for (file, why) in
        [("rsa.pub", "paxos_accounts"), ("rsa", "something else"), (&root, "of this cluster")]
    {
        list_ca(&cluster, file);
        let refusal = cluster.ctl(&["plan"]);
        assert!(refusal.code() != 0 && refusal.output().contains(why), "{}", refusal.output());
        assert!(!refusal.output().contains("PRIVATE KEY"));
    }
}

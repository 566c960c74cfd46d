//! Checks that the system call filter of the systemd units allows every call that a node and a
//! sidecar make. A blocked call fails with ENOSYS, which the program may not even report.

use crate::coordination::shell;
use crate::etcd::certificates;
use crate::etcd::services::one_node;
use crate::permit;
use paxos_ssh_controller::host::unit;
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use support::skip::skip;
use support::{free_port, poll_until, run};

/// A shell script that runs a node and a sidecar under strace, uses their features, and stops them.
/// strace writes a table of each process's system calls to `node.calls` and `sidecar.calls`.
const WORKLOAD: &str = r#"
    set -e
    traced() { name=$1; shift; exec strace -D -f -c -U name -o "$name.calls" "$@" >>log 2>&1; }
    ready() { for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; false; }
    traced node "$NODE/paxos" node --config "$NODE/config.yaml" & node=$!
    traced sidecar paxos sidecar --ssh-config "$PAXOS_SSH_CONFIG" --socket "$PWD/cli" \
        --api-socket "$PWD/api" --etcd-listen "$ETCD" --etcd-cert server.pem \
        --etcd-key server.key --etcd-client-ca ca.pem & sidecar=$!
    trap 'kill $sidecar $node; wait' EXIT
    ready paxos --socket cli put first 1
    for number in 1 2 3 4; do head -c 1000000 /dev/zero | paxos put "large/$number" -; done
    paxos --socket cli list large/ >/dev/null
    paxos --socket cli lock job -- true
    paxos --socket cli watch first --initial --limit 1
    paxos export >exported
    ssh -F "$PAXOS_SSH_CONFIG" node1 paxos import <exported
    paxos delete --prefix large/
    paxos snapshot save backup
    for command in status metrics logs 'config reload' 'compact 2' 'history first'; do
        paxos $command >/dev/null
    done
    (sleep 2; printf q) | TERM=xterm ssh -tt -F "$PAXOS_SSH_CONFIG" node1 paxos top >/dev/null
    curl -fsS --noproxy '*' --unix-socket api http://paxos/v1/kv/first
    curl -fsS --noproxy '*' --cacert ca.pem --cert client.pem --key client.key \
        -d '{"key":"aw==","value":"dg=="}' "https://$ETCD/v3/kv/put"
"#;

/// Returns the system calls that `name` stands for. The name is a call, or a group like `@default`.
fn expand(name: &str) -> BTreeSet<String> {
    if !name.starts_with('@') {
        return BTreeSet::from([name.to_owned()]);
    }
    let listed = run(Command::new("systemd-analyze").args(["syscall-filter", name]), b"");
    let listed = listed.expect(0).stdout();
    let members = listed.lines().skip(1).map(str::trim);
    members.filter(|line| !line.is_empty() && !line.starts_with('#')).flat_map(expand).collect()
}

/// Returns the calls that a unit allows, as in systemd.exec(5). A filter with `~` removes calls.
fn allowed_by(unit: &str) -> BTreeSet<String> {
    let mut allowed = BTreeSet::new();
    for filter in unit.lines().filter_map(|line| line.strip_prefix("SystemCallFilter=")) {
        let named = BTreeSet::from_iter(filter.trim_start_matches('~').split(' ').flat_map(expand));
        allowed = if filter.starts_with('~') { &allowed - &named } else { &allowed | &named };
    }
    allowed
}

#[test]
fn the_units_allow_every_system_call_of_a_node_and_a_sidecar() {
    let is_missing = |program: &&str| Command::new(program).arg("--version").output().is_err();
    if let Some(program) = ["strace", "systemd-analyze", "curl"].into_iter().find(is_missing) {
        return skip(&format!("{program} is not installed"));
    }
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "client");
    cluster.ctl(&["stop", "--yes"]).expect(0);
    let mut workload = shell(&cluster, WORKLOAD);
    workload.env("NODE", cluster.directory("node1"));
    run(workload.env("ETCD", format!("127.0.0.1:{}", free_port())), b"").expect(0);

    let calls_of = |name: &str| {
        let summary = || fs::read_to_string(cluster.path(&format!("{name}.calls"))).ok();
        let summary = poll_until("strace has written its table", || {
            summary().filter(|text| text.contains("total"))
        });
        // The table has two header lines, and a line of dashes before the total.
        let names =
            summary.lines().map(str::trim).skip(2).take_while(|line| !line.starts_with('-'));
        BTreeSet::from_iter(names.map(str::to_owned))
    };
    let calls = &calls_of("node") | &calls_of("sidecar");
    // Make sure that strace recorded the calls at all.
    assert!(calls.contains("setpriority") && calls.contains("fdatasync"), "{calls:?}");
    assert_eq!(&calls - &allowed_by(&unit::template()), BTreeSet::new());
}

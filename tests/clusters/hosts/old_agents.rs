//! Tests that `paxos-ctl` stops, replaces and recovers a node over SSH without any call to the
//! node's installed binary, if that binary is of a release that is no longer supported.

use super::data_directories::{ctl, deploy};
use crate::deployment::next_release::{self, THIS_VERSION};
use crate::{exit, permit};
use std::fs;
use std::process::Command;
use support::{CLUSTER, Cluster, NODES, poll_until, run};

const OLD_VERSION: &str = "0.6.0";

/// Replaces node1's binary with a script of the old release. As an agent, it greets and then exits.
/// It cannot read a log or run a node. With `is_running`, a node of that release runs meanwhile.
fn install_old_release(cluster: &Cluster, is_running: bool) -> String {
    let binary = next_release::relabelled(cluster, OLD_VERSION, 9);
    let installed = cluster.directory("node1").join("paxos");
    let install = |from, to| {
        run(Command::new("install").args(["-m", "755"]).arg(from).arg(to), b"").expect(0);
    };
    ctl(cluster, &["stop", "node1"]).expect(0);
    if is_running {
        install(&binary, &installed);
        cluster.start_node("node1");
        poll_until("the old node responds", || release_of_node1(cluster));
    }
    let agent = cluster.path("old-agent");
    install(&binary, &agent);
    let script = format!(
        "#!/bin/sh\n# paxos-build/1 version={OLD_VERSION} cluster-versions=1-8;\n\
         [ \"$1\" = become-agent ] && exec {} become-agent </dev/null\n",
        agent.display()
    );
    let script_file = cluster.path("old-script");
    fs::write(&script_file, &script).unwrap();
    install(&script_file, &installed);
    script
}

fn release_of_node1(cluster: &Cluster) -> Option<String> {
    let output = cluster.paxos("node1", "status -o json").stdout();
    let status: serde_json::Value = serde_json::from_str(&output).ok()?;
    Some(status["version"].as_str()?.to_owned())
}

fn files_of_node1(cluster: &Cluster) -> Vec<String> {
    let entries = fs::read_dir(cluster.directory("node1")).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

fn assert_continues(cluster: &Cluster) {
    assert_eq!(release_of_node1(cluster).as_deref(), Some(THIS_VERSION));
    assert_eq!(cluster.paxos("node1", "get key --timeout 20s").expect(0).stdout(), "value\n");
}

#[test]
fn a_running_old_node_is_stopped_and_then_deployed() {
    let _permit = permit::ordinary();
    let cluster = deploy(&["node1"], "ssh");
    let script = install_old_release(&cluster, true);
    let refused = ctl(&cluster, &["deploy", "--yes"]).expect(exit::BAD_SETTINGS).output();
    assert!(refused.contains("node1 runs release 0.6.0"), "{refused}");

    ctl(&cluster, &["stop", "--yes"]).expect(0);
    assert_eq!(cluster.pid("node1"), None);
    // The operator may still choose to upgrade with the controller of an intermediate release.
    assert_eq!(fs::read_to_string(cluster.directory("node1").join("paxos")).unwrap(), script);
    assert!(!files_of_node1(&cluster).iter().any(|name| name.contains("agent")));

    ctl(&cluster, &["deploy", "--yes"]).expect(0);
    assert_continues(&cluster);
}

#[test]
fn an_old_node_is_recovered_whether_or_not_it_runs() {
    let _permit = permit::ordinary();
    for is_running in [false, true] {
        let cluster = deploy(&NODES, "ssh");
        install_old_release(&cluster, is_running);
        cluster.destroy_node("node2");
        cluster.destroy_node("node3");
        let recover = ["recover", "--lost", "node2,node3", "--from", "node1", "--confirm", CLUSTER];
        ctl(&cluster, &recover).expect(0);
        assert_continues(&cluster);
    }
}

/// The controller's own binary may not run on the host, for example if it was built for macOS.
#[test]
fn the_binary_of_the_inventory_is_the_temporary_agent() {
    let _permit = permit::ordinary();
    let cluster = deploy(&["node1"], "ssh");
    install_old_release(&cluster, false);
    // Only the start of this file looks like a binary, so it cannot run.
    let mut broken = fs::read(support::paxos_ctl()).unwrap();
    broken.truncate(64);
    broken.extend(format!("paxos-build/1 version={THIS_VERSION} cluster-versions=1-9;").bytes());
    let binary = cluster.path("broken");
    fs::write(&binary, broken).unwrap();
    ctl(&cluster, &["stop", "--yes"]).expect(0);
    let variable = format!("vars: {{paxos_binary: {}, ", binary.display());
    cluster.edit_inventory(|text| text.replace("vars: {", &variable));
    assert_ne!(ctl(&cluster, &["stop", "--yes"]).code(), 0);
}

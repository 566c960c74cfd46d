//! Tests how the local `paxos` command chooses a cluster on a machine that has two.

use crate::coordination::{one_node, shell};
use crate::{exit, permit};
use support::{CLUSTER, CommandOutput, free_port, run};

#[test]
fn paxos_never_turns_to_another_cluster() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sh = |script: &str| -> CommandOutput {
        let mut command = shell(&cluster, script);
        command.env_remove("PAXOS_SSH_CONFIG").env("XDG_STATE_HOME", cluster.path("state"));
        run(&mut command, b"")
    };
    sh("paxos put k production; paxos snapshot save saved").expect(0);
    let inventory = format!(
        "all:\n  vars: {{paxos_cluster: drill, ansible_connection: local, paxos_http: 'off'}}\n  \
         hosts:\n    d1: {{paxos_id: 1, paxos_port: {}}}\n",
        free_port()
    );
    std::fs::write(cluster.path("drill.yaml"), inventory).unwrap();
    let notice = format!("set PAXOS_CLUSTER={CLUSTER}");
    for (command, status) in [("plan", 2), ("restore saved --yes", 0)] {
        let plan = sh(&format!("paxos-ctl {command} drill.yaml --keys-dir drill")).expect(status);
        assert!(plan.stdout().contains(&notice), "{plan:?}");
    }
    assert!(!cluster.ctl(&["plan"]).expect(0).stdout().contains("PAXOS_CLUSTER"));
    sh("paxos --cluster drill put k drill").expect(0);

    // Variables may be combined only if they agree, and a flag overrides them.
    let socket =
        format!("PAXOS_SOCKET={}", cluster.directory("node1").join("paxos.sock").display());
    let config = "PAXOS_SSH_CONFIG=ssh_config";
    for variable in ["", socket.as_str(), config] {
        let read = sh(&format!("{variable} PAXOS_CLUSTER={CLUSTER} paxos get k"));
        assert_eq!(read.expect(0).stdout(), "production\n");
    }
    let drill = "PAXOS_CLUSTER=drill";
    for (one, other) in [(config, socket.as_str()), (config, drill), (socket.as_str(), drill)] {
        let refused = sh(&format!("{one} {other} paxos get k")).expect(exit::USAGE);
        assert!(refused.output().contains("different targets"), "{refused:?}");
        let read = sh(&format!("{one} {other} paxos --cluster drill get k"));
        assert_eq!(read.expect(0).stdout(), "drill\n");
    }

    // `stop` without a name does not stop the whole cluster unasked.
    cluster.ctl(&["stop"]).expect(exit::USAGE);
    assert!(cluster.pid("node1").is_some());
    cluster.ctl(&["stop", "--yes"]).expect(0);
    let refused = sh("paxos put k lost").expect(exit::USAGE);
    assert!(refused.output().contains("several clusters"), "{refused:?}");
    sh(&format!("PAXOS_CLUSTER={CLUSTER} paxos put k lost --timeout 1s")).expect(exit::NO_QUORUM);
    assert_eq!(sh("paxos --cluster drill get k").expect(0).stdout(), "drill\n");

    // Once the second cluster is gone, `paxos` needs no flag.
    sh("paxos-ctl destroy drill.yaml --keys-dir drill --confirm drill").expect(0);
    sh("paxos status").expect(exit::NO_QUORUM);
}

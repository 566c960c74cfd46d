//! Tests a personal ssh configuration that includes the `ssh_config` of a cluster.

use crate::fixtures::keys::local_target;
use crate::fixtures::ssh_nodes::SshNodes;
use paxos_ssh_controller::keys::issuer::Issuer;
use paxos_ssh_controller::keys::signers::nobody;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;
use support::{CommandOutput, free_port, paxos_ctl, run};

/// Returns the lines that the manual recommends, with `included` as the cluster's `ssh_config`.
fn lines_of_manual(included: &Path) -> String {
    let page = include_str!("../../../docs/reference/ssh-config.md");
    let (_, section) = page.split_once("## Use ssh without -F").unwrap();
    let lines = section.split("```").nth(1).unwrap().trim_start_matches("text");
    lines.replace("~/paxos/ssh_config", included.to_str().unwrap())
}

fn ssh(config: &Path, args: &[&str]) -> CommandOutput {
    run(Command::new("ssh").arg("-F").arg(config).args(["-o", "BatchMode=yes"]).args(args), b"")
}

#[test]
fn the_lines_in_the_manual_reach_a_node_and_leave_its_host_alone() {
    let nodes = SshNodes::start();
    let config = nodes.directory.path().join("personal");
    let own_lines = "Compression yes\nHost node1\n  Port 2222\n";
    fs::write(&config, lines_of_manual(&nodes.config()) + own_lines).unwrap();
    ssh(&config, &["my@node1", "paxos", "put", "key", "value"]).expect(0);
    let host = ssh(&config, &["-G", "node1"]).expect(0).stdout();
    assert!(host.contains("\nport 2222\n") && host.contains("\ncompression yes\n"), "{host}");
    assert!(!host.contains("hostkeyalias"), "{host}");
}

#[test]
fn paxos_ctl_reports_an_include_that_hides_a_host() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let issuer = Issuer::open_or_init(&path("issued"), "my", nobody).unwrap();
    issuer.ensure_operator(SystemTime::now()).unwrap();
    let generated = issuer.write_ssh_config(&[local_target("h1", free_port())]).unwrap();
    let inventory = format!(
        "all:\n  vars: {{paxos_cluster: my, ansible_ssh_common_args: -F {}}}\n  hosts:\n    \
         h1: {{paxos_id: 1, paxos_address: 127.0.0.1}}\n",
        path("personal").display()
    );
    fs::write(path("inventory.yaml"), inventory).unwrap();
    let check = |lines: &str| {
        // No sshd listens on this port.
        let host = format!("Host h1\n  HostName 127.0.0.1\n  Port {}\n", free_port());
        fs::write(path("personal"), format!("{lines}{host}")).unwrap();
        let mut command = Command::new(paxos_ctl());
        command.arg("check").arg(path("inventory.yaml")).arg("--keys-dir").arg(path("keys"));
        run(command.env("XDG_STATE_HOME", path("state")), b"").output()
    };
    let hidden = check(&format!("Include {}\n", generated.display()));
    assert!(hidden.contains("to the node h1.my.paxos"), "{hidden}");
    assert!(hidden.contains("\"Match user my\""), "{hidden}");
    let advised = check(&lines_of_manual(&generated));
    assert!(advised.contains("Connection refused"), "{advised}");
}

//! Checks reads and writes over `ssh`, and the errors for invalid commands.

use crate::exit::{NOT_FOUND, REJECTED, USAGE};
use paxos_ssh_core::store::command::REQUEST_ID_BYTES_MAX;
use std::process::Command;
use support::{Cluster, NODES, run};

/// The maximum size of a value, 1.5 MiB.
const VALUE_BYTES_MAX: usize = 3 << 19;

pub fn a_write_is_visible_on_every_node(cluster: &Cluster) {
    for (round, writer) in NODES.into_iter().enumerate() {
        let value = format!("v{round}");
        cluster.ssh(writer, &format!("paxos put k {value}")).expect(0);
        for reader in NODES {
            let got = cluster.ssh(reader, "paxos get k").expect(0);
            assert_eq!(got.stdout(), format!("{value}\n"), "written at {writer}, read at {reader}");
        }
    }
    // The same conditional write succeeds once, and then fails because the value has changed.
    let put = "paxos put k v9 --if-value v2 -o json";
    assert_eq!(cluster.ssh("node2", put).expect(0).json()["ok"], true);
    let repeated = cluster.ssh("node2", put).expect(REJECTED).json();
    assert_eq!(repeated["error"]["code"], "condition_failed");
    cluster.ssh("node3", "paxos delete k").expect(0);
    cluster.ssh("node1", "paxos get k").expect(NOT_FOUND);
}

pub fn a_retry_on_another_node_returns_the_original_result(cluster: &Cluster) {
    let put = "paxos put once v --request-id r1 -o json";
    let first = cluster.ssh("node1", put).expect(0).json();
    let retry = cluster.ssh("node2", put).expect(0).json();
    assert_eq!(retry["revision"], first["revision"], "the retry was applied a second time");
    // Reusing the request ID for a different write is an error.
    let reused = cluster.ssh("node3", "paxos put once other --request-id r1 -o json").expect(USAGE);
    assert_eq!(reused.json()["error"]["code"], "usage");
    assert_eq!(cluster.ssh("node3", "paxos get once").expect(0).stdout(), "v\n");
}

pub fn the_length_of_a_request_id_is_limited(cluster: &Cluster) {
    let longest = "r".repeat(REQUEST_ID_BYTES_MAX);
    cluster.ssh("node3", &format!("paxos put long v --request-id {longest}")).expect(0);
    cluster.ssh("node3", &format!("paxos put long v --request-id {longest}r")).expect(USAGE);
}

pub fn values_from_standard_input_keep_every_byte(cluster: &Cluster) {
    let every_byte: Vec<u8> = (0..=255).collect();
    // An arbitrary pattern of the maximum size.
    let longest: Vec<u8> = (0..VALUE_BYTES_MAX).map(|index| (index * index / 7) as u8).collect();
    for value in [b"{\"a\": 1}\n".as_slice(), b"", b"no end of line", &every_byte, &longest] {
        cluster.ssh_input("node1", "paxos put k -", value).expect(0);
        let got = cluster.ssh("node3", "paxos get k --raw").expect(0);
        assert!(got.stdout == value, "{} bytes became {}", value.len(), got.stdout.len());
    }
    // Run the command through a local shell, as an operator would.
    let config = cluster.ssh_config();
    let line = "echo '{\"a\": 1}' | ssh -F \"$1\" -o BatchMode=yes node1 paxos put k -";
    run(Command::new("sh").args(["-c", line, "sh"]).arg(&config), b"").expect(0);
    assert_eq!(cluster.ssh("node2", "paxos get k --raw").expect(0).stdout(), "{\"a\": 1}\n");
}

pub fn oversized_keys_and_values_are_refused(cluster: &Cluster) {
    let value = vec![b'x'; VALUE_BYTES_MAX + 1];
    let put = cluster.ssh_input("node1", "paxos put large -", &value).expect(USAGE);
    assert!(put.output().contains("too_large"), "{}", put.output());
    let key = "k".repeat(5000);
    cluster.ssh("node1", &format!("paxos put {key} v")).expect(USAGE);
    cluster.ssh("node1", "paxos get large").expect(NOT_FOUND);
}

pub fn invalid_commands_change_nothing(cluster: &Cluster) {
    let before = cluster.ssh("node1", "paxos list --keys-only -o json").expect(0).json();
    for command in [
        "paxos frobnicate",
        "paxos",
        "paxos put",
        "paxos put k",
        "paxos put k two words",
        "paxos get k --nonsense",
        "paxos put k v --timeout never",
        "cat /etc/passwd",
        "bash",
        "paxos put k 'no end",
    ] {
        // Bypass the local shell, so that the node itself must report the syntax error.
        let result = run(cluster.ssh_with(&cluster.ssh_config()).args(["node1", command]), b"");
        assert_eq!(result.code(), USAGE, "{command}: {}", result.output());
        assert!(
            result.output().contains("hint") || result.output().contains("help"),
            "{}",
            result.output()
        );
    }
    let error = cluster.ssh("node1", "paxos frobnicate -o json").expect(USAGE).json();
    assert_eq!(error["ok"], false);
    assert_eq!(error["error"]["code"], "usage");
    let after = cluster.ssh("node1", "paxos list --keys-only -o json").expect(0).json();
    assert_eq!(after["revision"], before["revision"]);
}

pub fn a_login_without_a_command_prints_help(cluster: &Cluster) {
    // Without a terminal, with a forced terminal, and with the default.
    for flags in [&["-T"][..], &["-tt"], &[]] {
        let mut ssh = cluster.ssh_with(&cluster.ssh_config());
        let result = run(ssh.args(flags).arg("node1"), b"").expect(USAGE);
        assert!(
            result.output().contains("ssh NODE paxos status"),
            "{flags:?}: {}",
            result.output()
        );
    }
}

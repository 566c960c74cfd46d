//! Tests user names and permissions that are easy to misread, such as `local` and `*`.

use crate::coordination::{one_node, shell};
use crate::{exit, permit};
use support::{Cluster, run};

/// The history records a client of the node's socket as `local`. A user with that name is a
/// different client, so the two writes are both applied although they have the same request ID.
#[test]
fn a_user_named_local_is_distinct_from_a_client_of_the_local_socket() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let issued = cluster.keys(&["issue", "local", "--role", "write", "--json"]).expect(0).json();
    let (config, socket) = (&issued["ssh_config"], cluster.directory("node1").join("paxos.sock"));
    let script = format!(
        "paxos -F {config} put k 1 --request-id same && \
         paxos --socket {socket:?} put k 2 --request-id same && paxos history k"
    );
    let history = run(&mut shell(&cluster, &script), b"").expect(0).stdout();
    assert!(history.contains(" person:local ") && history.contains(" local "), "{history}");
}

/// In YAML, a key that starts with `%` or `*` must be quoted.
#[test]
fn the_error_for_an_unquoted_group_suggests_quotes() {
    let cluster = Cluster::undeployed(Vec::new());
    for (accounts, key) in [("\n      %ops: admin", "%ops"), (" {a: read, *: none}", "*")] {
        let text = format!("all:\n  vars:\n    paxos_accounts:{accounts}\n");
        std::fs::write(cluster.path("inventory.yaml"), text).unwrap();
        let output = cluster.ctl(&["plan"]).expect(exit::BAD_SETTINGS).output();
        assert!(output.contains(&format!("write \"{key}\"")), "{output}");
    }
}

/// Permissions name literal prefixes, so `*` is not a wildcard. The warning suggests what was
/// meant.
#[test]
fn a_star_in_a_permission_causes_a_warning() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let output = cluster.keys(&["issue", "app", "--role", "write:/a/*,read:*"]).expect(0).output();
    assert!(
        output.contains("use write:/a/\n") && output.contains("all keys, use read\n"),
        "{output}"
    );
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJdD7y3aLq454yWBdwLWbieU1ebz9/cu7/QEXn9OIeZJ";
    let variables = format!(
        "  vars:
    paxos_people: {{ada: {{rights: 'read:b*', key: {key}}}}}
    paxos_accounts: {{'*': 'read:c/*'}}
"
    );
    let sidecar = "paxos_sidecars: {hosts: {node1: {paxos_sidecar_rights: 'read:d/*'}}}\n";
    cluster.edit_inventory(|text| text.replace("  vars:\n", &variables) + sidecar);
    let output = cluster.ctl(&["plan"]).expect(exit::CHANGES_PENDING).output();
    for suggestion in ["use read-prefix:b", "use read:c/", "use read:d/"] {
        assert!(output.contains(suggestion), "{suggestion}: {output}");
    }
}

//! Tests user names and permissions that are easy to misread, such as `local` and `*`.

use crate::coordination::shell;
use crate::permit;
use support::{ALL_ROLES, Cluster, Quorums, run};

#[test]
fn a_person_named_local_is_not_the_owner_of_the_node() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    let issued = cluster.keys(&["issue", "local", "--role", "write", "--json"]).expect(0).json();
    let (config, socket) = (&issued["ssh_config"], cluster.directory("node1").join("paxos.sock"));
    let script = format!(
        "paxos -F {config} put k 1 --request-id same && \
         paxos --socket {socket:?} put k 2 --request-id same && paxos history k"
    );
    let history = run(&mut shell(&cluster, &script), b"").expect(0).stdout();
    assert!(history.contains(" person:local ") && history.contains(" local "), "{history}");
}

#[test]
fn a_group_without_quotes_gets_the_advice_to_quote_it() {
    let cluster = Cluster::undeployed(Vec::new());
    for (accounts, key) in [("\n      %ops: admin", "%ops"), (" {a: read, *: none}", "*")] {
        let text = format!("all:\n  vars:\n    paxos_accounts:{accounts}\n");
        std::fs::write(cluster.path("inventory.yaml"), text).unwrap();
        let said = cluster.ctl(&["plan"]).expect(78).output();
        assert!(said.contains(&format!("write \"{key}\"")), "{said}");
    }
}

#[test]
fn a_star_in_a_right_gets_a_warning_wherever_it_is_given() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    let said = cluster.keys(&["issue", "app", "--role", "write:/a/*,read:*"]).expect(0).output();
    assert!(said.contains("use write:/a/\n") && said.contains("all keys, use read\n"), "{said}");
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJdD7y3aLq454yWBdwLWbieU1ebz9/cu7/QEXn9OIeZJ";
    let variables = format!(
        "  vars:
    paxos_people: {{ada: {{rights: 'read:b*', key: {key}}}}}
    paxos_accounts: {{'*': 'read:c/*'}}
"
    );
    let sidecar = "paxos_sidecars: {hosts: {node1: {paxos_sidecar_rights: 'read:d/*'}}}\n";
    cluster.edit_inventory(|text| text.replace("  vars:\n", &variables) + sidecar);
    let said = cluster.ctl(&["plan"]).expect(2).output();
    for meant in ["use read-prefix:b", "use read:c/", "use read:d/"] {
        assert!(said.contains(meant), "{meant}: {said}");
    }
}

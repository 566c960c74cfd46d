//! Tests `group_vars` and `host_vars` files, and the ways to declare groups and hosts.

use super::load;
use paxos_ssh::internal::controller::{InventoryError, Topology};
use std::path::Path;

/// Writes an inventory and its variable files to a temporary directory, and loads them.
fn inventory(text: &str, files: &[(&str, &str)]) -> Result<Topology, InventoryError> {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    };
    write("hosts.yml", text);
    files.iter().for_each(|(name, text)| write(name, text));
    Topology::load(&folder.path().join("hosts.yml"))
}

fn port(text: &str, files: &[(&str, &str)], node: &str) -> u16 {
    let inventory = inventory(text, files).unwrap_or_else(|error| panic!("{error}"));
    inventory.node(node).unwrap_or_else(|| panic!("no {node}")).port
}

const ONE: &str = "\
web:
  vars: {paxos_cluster: c, ansible_connection: local}
  hosts: {db1.example.org: {paxos_id: 1}}
";

#[test]
fn files_of_variables_have_many_names() {
    for name in [
        // There is no group `all` in the inventory.
        "group_vars/all",
        "group_vars/all.yml",
        "group_vars/all/any name.yaml",
        "group_vars/all/deeper/a.json",
        "group_vars/web/ports",
        "group_vars/web.json",
        "host_vars/db1.example.org",
        "host_vars/db1.example.org.yml",
        "host_vars/db1.example.org/main.yml",
    ] {
        assert_eq!(
            port(ONE, &[(name, "{\"paxos_port\": 7451}")], "db1.example.org"),
            7451,
            "{name}"
        );
    }
}

#[test]
fn of_several_files_ansible_takes_the_first_name_and_all_of_a_folder() {
    let files = [
        ("group_vars/web/b.yml", "paxos_port: 3"),
        ("group_vars/web/a.yml", "paxos_port: 2"),
        ("group_vars/web.yml", "paxos_port: 4"),
        ("group_vars/all.yml", "paxos_port: 5"),
        ("group_vars/web/c.yml~", "paxos_port: 6"),
        ("group_vars/web/.d.yml", "paxos_port: 7"),
        ("group_vars/web/e.txt", "paxos_port: 8"),
    ];
    assert_eq!(port(ONE, &files, "db1.example.org"), 3);
}

#[test]
fn encrypted_files_and_those_of_no_host_or_group_are_skipped() {
    let vault = "$ANSIBLE_VAULT;1.1;AES256\n33323334\n";
    let files = [
        ("group_vars/webshop.yml", vault),
        ("group_vars/README", "Who owns what: ask ada: or bob\n"),
        ("host_vars/gone.yml", "paxos_prot: [\n"),
        ("group_vars/web/vault.yml", vault),
        ("group_vars/web/vars.yml", "paxos_port: 7451\n"),
    ];
    assert_eq!(port(ONE, &files, "db1.example.org"), 7451);
    // The error mentions the encrypted file, because the missing variable may be in it.
    let text = ONE.replace("{paxos_id: 1}", "");
    let error = inventory(&text, &files).unwrap_err().to_string();
    assert!(error.contains("has no paxos_id"), "{error}");
    let passed_over = "web/vault.yml: skipped this file because it is encrypted with ansible-vault";
    assert!(error.contains(passed_over), "{error}");
}

#[test]
fn a_link_to_a_folder_above_ends() {
    let folder = tempfile::tempdir().unwrap();
    let inside = folder.path().join("group_vars/web");
    std::fs::create_dir_all(&inside).unwrap();
    std::os::unix::fs::symlink(&inside, inside.join("again")).unwrap();
    std::fs::write(folder.path().join("hosts.yml"), ONE).unwrap();
    let error = Topology::load(&folder.path().join("hosts.yml")).unwrap_err().to_string();
    assert!(error.contains("more than 16 levels of nested directories"), "{error}");
}

#[test]
fn the_group_with_the_higher_priority_wins() {
    let text = |priority: &str| {
        format!(
            "all:\n  vars: {{paxos_cluster: gp, ansible_connection: local}}\n  children:\n    \
             a: {{vars: {{paxos_port: 1, ansible_group_priority: {priority}}}, hosts: {{n1: \
             {{paxos_id: 1}}}}}}\n    \
             b: {{vars: {{paxos_port: 2}}, hosts: {{n1: }}}}\n"
        )
    };
    for (priority, port) in [("10", 1), ("'2'", 1), ("1", 2), ("0", 2), ("-3", 2)] {
        let inventory = load(&text(priority)).unwrap();
        assert_eq!(inventory.nodes[0].port, port, "{priority}");
    }
    let error = load(&text("high")).unwrap_err().to_string();
    assert!(error.contains("i.yaml:4: ansible_group_priority is \"high\""), "{error}");
}

#[test]
fn hosts_and_groups_come_in_many_forms() {
    let text = "\
x-local: &local {ansible_connection: local, paxos_cluster: c}
all:
  vars:
    <<: *local
  children:
    east: {children: {db: , web: {}}}
    west: {children: db}
  hosts: lone
db:
  hosts:
    db[:1]: {paxos_port: 5}
    db[0:1]: ~
    'db[a:b]:2222': {paxos_port: 6, ansible_connection: ssh}
web: {hosts: web1}
lone: ~
ungrouped: {vars: {paxos_port: 9}}
east: {vars: {paxos_zone: east}}
db: &once {vars: {paxos_port: 1}}
";
    // A group may appear several times, but not twice in the same YAML mapping.
    let error = load(text).unwrap_err().to_string();
    assert!(error.contains("i.yaml:18: duplicate key \"db\""), "{error}");
    let text = text.replace("db: &once", "unused: &once").replace("lone: ~\n", "");
    let ids = "paxos_ids: {hosts: {db0: {paxos_id: 1}}}\n";
    assert!(load(&format!("{text}{ids}")).unwrap_err().to_string().contains("unknown group"));
    let mut ids = String::from("ids:\n  hosts:\n");
    for (name, id) in ["db0", "db1", "dba", "dbb", "web1", "lone"].iter().zip(1..) {
        ids.push_str(&format!("    {name}: {{paxos_id: {id}, paxos_address: 127.0.0.{id}}}\n"));
    }
    let inventory = load(&format!("{text}{ids}")).unwrap();
    let port = |name: &str| inventory.node(name).unwrap().port;
    assert_eq!((port("db0"), port("dba"), port("web1"), port("lone")), (5, 6, 7022, 7022));
    let dba = inventory.node("dba").unwrap();
    assert_eq!(dba.connection.login().unwrap().port, Some(2222));
    assert_eq!(dba.zone.as_deref(), Some("east"));
    assert_eq!(inventory.matching("west,!dbb").unwrap().len(), 3);
}

#[test]
fn a_host_in_no_group_is_ungrouped() {
    let text = "\
all:
  vars: {paxos_cluster: c, ansible_connection: local}
  hosts: {lone: {paxos_id: 1}, both: {paxos_id: 2}}
ungrouped: {vars: {paxos_port: 9}, hosts: {both: }}
web: {hosts: {both: }}
";
    let inventory = load(text).unwrap();
    assert_eq!(inventory.node("lone").unwrap().port, 9);
    assert_eq!(inventory.node("both").unwrap().port, 7022);
}

/// Where a group and a host share a name, Ansible gives the host's variables to the group.
#[test]
fn a_host_with_the_name_of_a_group_is_explained() {
    let text = "\
all: {vars: {paxos_cluster: c}, children: {db: {hosts: {x: }}}}
core: {hosts: {db: {paxos_id: 1}}}
";
    let error = load(text).unwrap_err().to_string();
    assert!(
        error.contains("host db has no paxos_id; Ansible assigns the host's variables to"),
        "{error}"
    );
    let text = "db: {vars: {paxos_cluster: c}, hosts: {db: {paxos_id: 1}}}\n";
    assert_eq!(load(text).unwrap().nodes.len(), 1, "in its group it has them");
}

#[test]
fn more_comments_than_a_parser_would_keep_are_skipped() {
    let comments = "    # one of many\n".repeat(500);
    let text = ONE.replace("  hosts:", &format!("{comments}  hosts:"));
    assert_eq!(load(&text).unwrap().file, Path::new("inventory/i.yaml"));
}

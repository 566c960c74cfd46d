//! Tests the groups and hosts of an inventory, and the variable files in `group_vars` and
//! `host_vars` next to it. The rules for names and precedence are those of Ansible.

use super::load;
use paxos_ssh_controller::desired::Topology;
use paxos_ssh_controller::desired::problem::InventoryError;
use std::path::Path;

/// Writes an inventory and its variable files to a temporary directory, and loads them.
fn load_with_files(text: &str, files: &[(&str, &str)]) -> Result<Topology, InventoryError> {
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

/// Returns a node's `paxos_port`, which shows which variable file took effect.
fn port_of(text: &str, files: &[(&str, &str)], node: &str) -> u16 {
    let inventory = load_with_files(text, files).unwrap_or_else(|error| panic!("{error}"));
    inventory.node(node).unwrap_or_else(|| panic!("no {node}")).port
}

const ONE_HOST: &str = "\
web:
  vars: {paxos_cluster: c, ansible_connection: local}
  hosts: {db1.example.org: {paxos_id: 1}}
";

#[test]
fn the_groups_of_a_host_determine_its_roles() {
    let text = "\
all:
  vars: {paxos_cluster: c}
  hosts:
    web1: {http_port: 80}
  children:
    paxos_proposers: {hosts: {a: {paxos_id: 1}}}
    paxos_acceptors: {hosts: {a: , 'w[1:2]': }}
    paxos_learners: {children: {stores: {hosts: {a: , r: {paxos_id: 7}}}}}
    paxos_clients: {hosts: {k: {paxos_id: 9}}}
    others:
      hosts:
        w1: {paxos_id: 500}
        w2: {paxos_id: 501}
        web1: {paxos_id: 10}
";
    let inventory = load(text).unwrap();
    let roles = |name: &str| inventory.node(name).unwrap().roles().join(",");
    assert_eq!(roles("a"), "proposer,acceptor,learner");
    assert_eq!(roles("w1"), "acceptor");
    assert_eq!(roles("r"), "learner");
    assert_eq!(roles("k"), "");
    assert_eq!(roles("web1"), "", "a host in none of the groups is a client");
    assert_eq!(inventory.quorums.acceptors(), 3);
    assert!(inventory.node("w1").unwrap().connection.login().is_some());
    assert_eq!(inventory.node("w1").unwrap().address(), "w1:7022");
    assert_eq!(inventory.node("w1").unwrap().listen, ["0.0.0.0:7022", "[::]:7022"]);
}

#[test]
fn hosts_outside_the_cluster_are_ignored() {
    let text = "\
web:
  hosts: {'w[1:9]': {http_port: 80, secret: !vault abc}}
db:
  vars: {paxos_cluster: c, ansible_connection: local, x: '{{ y }}'}
  hosts:
    d1:
      paxos_id: 1
      paxos_address: '[::1]'
      paxos_listen: ['::1', '127.0.0.1:9']
";
    let inventory = load(text).unwrap();
    assert_eq!(inventory.nodes.len(), 1);
    assert_eq!(inventory.nodes[0].address(), "[::1]:7022");
    assert_eq!(inventory.nodes[0].listen, ["[::1]:7022", "127.0.0.1:9"]);
    assert_eq!(inventory.nodes[0].data_dir, Path::new("/state/paxos/c/d1"));
}

#[test]
fn variable_files_are_found_under_every_name_that_ansible_accepts() {
    for name in [
        // The group `all` exists even though the inventory does not declare it.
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
            port_of(ONE_HOST, &[(name, "{\"paxos_port\": 7451}")], "db1.example.org"),
            7451,
            "{name}"
        );
    }
}

#[test]
fn a_folder_hides_a_file_of_the_same_name_and_its_last_file_wins() {
    let files = [
        ("group_vars/web/b.yml", "paxos_port: 3"),
        ("group_vars/web/a.yml", "paxos_port: 2"),
        ("group_vars/web.yml", "paxos_port: 4"),
        ("group_vars/all.yml", "paxos_port: 5"),
        // Backup files, hidden files and unknown extensions are ignored.
        ("group_vars/web/c.yml~", "paxos_port: 6"),
        ("group_vars/web/.d.yml", "paxos_port: 7"),
        ("group_vars/web/e.txt", "paxos_port: 8"),
    ];
    assert_eq!(port_of(ONE_HOST, &files, "db1.example.org"), 3);
}

#[test]
fn files_for_unknown_hosts_or_groups_are_skipped() {
    let vault = "$ANSIBLE_VAULT;1.1;AES256\n33323334\n";
    let files = [
        ("group_vars/webshop.yml", vault),
        ("group_vars/README", "Who owns what: ask ada: or bob\n"),
        ("host_vars/gone.yml", "paxos_prot: [\n"),
        ("group_vars/web/vars.yml", "paxos_port: 7451\n"),
    ];
    assert_eq!(port_of(ONE_HOST, &files, "db1.example.org"), 7451);
}

#[test]
fn a_symlink_loop_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let inside = folder.path().join("group_vars/web");
    std::fs::create_dir_all(&inside).unwrap();
    std::os::unix::fs::symlink(&inside, inside.join("again")).unwrap();
    std::fs::write(folder.path().join("hosts.yml"), ONE_HOST).unwrap();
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
fn anchors_ranges_and_nested_groups_are_supported() {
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
    // Group names that start with `paxos_` are reserved.
    let ids = "paxos_ids: {hosts: {db0: {paxos_id: 1}}}\n";
    assert!(load(&format!("{text}{ids}")).unwrap_err().to_string().contains("unknown group"));
    // Give every host an id, which makes the inventory valid.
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
    assert_eq!(
        load(text).unwrap().nodes.len(),
        1,
        "a host in the group of its own name keeps its variables"
    );
}

#[test]
fn hundreds_of_consecutive_comments_are_accepted() {
    let comments = "    # one of many\n".repeat(500);
    let text = ONE_HOST.replace("  hosts:", &format!("{comments}  hosts:"));
    assert_eq!(load(&text).unwrap().file, Path::new("inventory/i.yaml"));
}

//! Tests that permissions change only through a deployment, and exactly as its plan shows.
//!
//! The inventory grants permissions to plain public keys (`paxos_people`), to the principals of an
//! external CA (`paxos_user_cas`) and to the users of a sidecar. A deployment installs the first
//! two on each node as the access lists `people` and `user_cas`.

use super::fixtures::pids;
use crate::coordination::{one_node, shell};
use crate::{exit, permit};
use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use support::random::Random;
use support::terminal::TerminalProcess;
use support::{Cluster, run};

/// Creates a one-node cluster, and the SSH key pairs `key0`, `key1` and `key2`.
fn cluster_with_key_pairs() -> Cluster {
    let cluster = one_node();
    let keygen = "for key in key0 key1 key2; do ssh-keygen -q -t ed25519 -N '' -f $key; done";
    run(&mut shell(&cluster, keygen), b"").expect(0);
    cluster
}

/// Returns the public key `NAME.pub` as a quoted YAML string.
fn public_key(cluster: &Cluster, name: &str) -> String {
    format!("{:?}", fs::read_to_string(cluster.path(&format!("{name}.pub"))).unwrap().trim())
}

/// Sets an inventory variable for all hosts to a YAML mapping with these entries.
fn set_variable(cluster: &Cluster, variable: &str, entries: &str) {
    cluster.edit_inventory(|text| {
        let others: String =
            text.split_inclusive('\n').filter(|line| !line.contains(variable)).collect();
        others.replacen("  vars:\n", &format!("  vars:\n    {variable}: {{{entries}}}\n"), 1)
    });
}

/// Returns the `paxos_user_cas` entry for the CA `co`, whose key is `key0`.
fn company_ca(cluster: &Cluster, principals: &str) -> String {
    format!("co: {{key: {}, principals: {{{principals}}}}}", public_key(cluster, "key0"))
}

/// Returns the text of an access list on node1.
fn installed_list(cluster: &Cluster, list: &str) -> String {
    fs::read_to_string(cluster.directory("node1").join("keys").join(list)).unwrap_or_default()
}

/// The inventory may be a pipe, which can be read only once. A second read would block forever.
#[test]
fn each_command_opens_the_inventory_once() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_key_pairs();
    set_variable(&cluster, "paxos_user_cas", &company_ca(&cluster, "dev: read"));
    let (file, saved) = (cluster.path("inventory.yaml"), cluster.path("kept.yaml"));
    let text = fs::read_to_string(&file).unwrap()
        + "paxos_sidecars:\n  hosts: {app: {paxos_sidecar_rights: read}}\n";
    for command in ["deploy --yes", "plan", "status", "keys renew", "start", "scale 1 --yes"] {
        // Replace the inventory with a named pipe that is written once.
        fs::rename(&file, &saved).unwrap();
        run(Command::new("mkfifo").arg(&file), b"").expect(0);
        let (pipe, text) = (file.clone(), text.clone());
        std::thread::spawn(move || fs::write(pipe, text));
        let result = match &command.split(' ').collect::<Vec<_>>()[..] {
            ["keys", args @ ..] => cluster.keys(args),
            args => cluster.ctl(args),
        };
        fs::rename(&saved, &file).unwrap();
        result.expect(0);
        assert!(installed_list(&cluster, "user_cas").starts_with("co dev read "), "{command}");
        assert!(cluster.directory("sidecar@app").exists(), "{command}");
    }
}

#[test]
fn only_a_deployment_changes_the_access_lists() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_key_pairs();
    set_variable(&cluster, "paxos_user_cas", &company_ca(&cluster, "dev: read"));
    cluster.deploy().expect(0);
    let lists = || ["people", "user_cas"].map(|list| installed_list(&cluster, list));
    let before = lists();
    // Change the inventory without deploying it. No other command may install these changes.
    set_variable(&cluster, "paxos_user_cas", &company_ca(&cluster, "dev: admin"));
    let eve = format!("eve: {{rights: admin, key: {}}}", public_key(&cluster, "key1"));
    set_variable(&cluster, "paxos_people", &eve);
    cluster.keys(&["issue", "bob", "--role", "read"]).expect(0);
    for command in ["renew", "revoke bob", "rotate --node node1", "rotate --ca peer", "resume"] {
        cluster.keys(&command.split(' ').collect::<Vec<_>>()).expect(0);
        assert_eq!(lists(), before, "keys {command}");
    }
    for command in ["stop", "start"] {
        cluster.ctl(&[command, "--yes"]).expect(0);
        assert_eq!(lists(), before, "{command}");
    }
}

#[test]
fn a_removal_is_deployed_although_another_entry_is_invalid() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_key_pairs();
    set_variable(&cluster, "paxos_user_cas", &company_ca(&cluster, "dev: read, sre: admin"));
    cluster.deploy().expect(0);
    // Remove the principal `sre`, and add an invalid entry: one of the cluster's own CAs.
    let invalid = format!(
        "own: {{key: {}, principals: {{x: read}}}}",
        public_key(&cluster, "keys/peer-authority")
    );
    set_variable(
        &cluster,
        "paxos_user_cas",
        &format!("{invalid}, {}", company_ca(&cluster, "dev: read")),
    );
    let output = cluster.deploy().expect(1).output();
    assert!(output.contains("own in paxos_user_cas is a CA of this cluster"), "{output}");
    let list = installed_list(&cluster, "user_cas");
    assert!(list.starts_with("co dev read ") && list.lines().count() == 1, "{list}");
    assert!(output.contains("\n    - principal sre of CA co (SHA256:"), "{output}");
}

/// One operator's `deploy` waits at its confirmation prompt, while a colleague renames a user or
/// changes a password. The first plan is then outdated, and must be refused.
#[test]
fn a_late_confirmation_does_not_undo_the_deployment_of_a_colleague() {
    let _permit = permit::ordinary();
    let (cluster, port) = (cluster_with_key_pairs(), support::free_port());
    let [old, new] = ["old-password", "new-password"].map(|name| cluster.path(name));
    fs::write(&old, "old").unwrap();
    fs::write(&new, "new").unwrap();
    cluster.edit_inventory(|nodes| {
        format!(
            "{nodes}paxos_sidecars:\n  hosts:\n    app: {{paxos_sidecar_rights: write, \
             paxos_sidecar_etcd_port: {port}, paxos_sidecar_settings: {{timeout: 5s}}, \
             paxos_sidecar_users: {{leaked: {{rights: write, password_file: {old:?}}}}}}}\n"
        )
    });
    cluster.deploy().expect(0);
    for (from, to) in [("leaked:", "web:"), ("old-password", "new-password")] {
        cluster.edit_inventory(|text| text.replace("{timeout: 5s}", "{timeout: 9s}"));
        let mut waiting = TerminalProcess::start(cluster.ctl_command(&["deploy"]));
        waiting.until_shown("~ setting timeout: 5s -> 9s");
        cluster.edit_inventory(|text| {
            text.replace("{timeout: 9s}", "{timeout: 5s}").replace(from, to)
        });
        cluster.deploy().expect(0);
        waiting.press(b"yes\n");
        let (exit_code, _, stderr) = waiting.finish();
        assert_eq!(exit_code, Some(exit::BUSY), "{from}: {stderr}");
        cluster.ctl(&["plan"]).expect(0);
    }
}

/// Returns the permissions installed on the host, keyed as in a plan, such as `person NAME`.
fn installed_permissions(cluster: &Cluster) -> BTreeMap<String, String> {
    let mut rights = BTreeMap::new();
    // In each line of a list, the name is in the given column, and the permissions follow it.
    for (list, kind, column) in [("people", "person", 0), ("user_cas", "principal", 1)] {
        for line in installed_list(cluster, list).lines() {
            let fields: Vec<&str> = line.split(' ').collect();
            rights.insert(format!("{kind} {}", fields[column]), fields[column + 1].to_owned());
        }
    }
    let users = fs::read(cluster.directory("sidecar@app").join("etcd_users.yaml"));
    let users: BTreeMap<String, BTreeMap<String, String>> =
        serde_json::from_slice(&users.unwrap_or_else(|_| "{}".into())).unwrap();
    rights
        .extend(users.iter().map(|(name, user)| (format!("user {name}"), user["rights"].clone())));
    let path = cluster.directory("sidecar@app").join("key-cert.pub");
    let certificate = run(Command::new("ssh-keygen").arg("-Lf").arg(path), b"").stdout();
    // The sidecar's own permission is a principal of its certificate: `right:CLUSTER:PERMISSION`.
    let principal =
        certificate.lines().find_map(|line| line.trim().strip_prefix("right:")?.split_once(':'));
    rights.extend(principal.map(|(_cluster, right)| ("sidecar app".to_owned(), right.to_owned())));
    rights
}

/// Writes an inventory with random permissions, and returns the permissions.
fn write_random_permissions(cluster: &Cluster, random: &mut Random) -> BTreeMap<String, String> {
    let mut expected = BTreeMap::new();
    // Gives `key1` and `key2` a random permission each (or none, in two of five cases), and records
    // it. Returns the YAML entries, whose values `entry` formats from the name and the permission.
    let mut entries = |kind: &str, entry: &dyn Fn(&str, &str) -> String| {
        let chosen = ["key1", "key2"].into_iter().filter_map(|name| {
            let rights = *["read", "write:a/", "admin"].get(random.below(5) as usize)?;
            expected.insert(format!("{kind} {name}"), rights.to_owned());
            Some(format!("{name}: {}", entry(name, &format!("{rights:?}"))))
        });
        chosen.collect::<Vec<_>>().join(", ")
    };
    let person = |name: &str, rights: &str| {
        format!("{{rights: {rights}, key: {}}}", public_key(cluster, name))
    };
    set_variable(cluster, "paxos_people", &entries("person", &person));
    let principals = entries("principal", &|_, rights| rights.to_owned());
    let cas = if principals.is_empty() { principals } else { company_ca(cluster, &principals) };
    set_variable(cluster, "paxos_user_cas", &cas);
    let password = cluster.path("password");
    fs::write(&password, "secret").unwrap();
    let users =
        entries("user", &|_, rights| format!("{{rights: {rights}, password_file: {password:?}}}"));
    // The sidecar `app` is listed only if it has users.
    let mut hosts = String::new();
    if !users.is_empty() {
        let rights = ["read", "write"][random.below(2) as usize];
        expected.insert("sidecar app".to_owned(), rights.to_owned());
        hosts = format!(
            "app: {{paxos_sidecar_rights: {rights}, paxos_sidecar_etcd_port: {}, \
             paxos_sidecar_users: {{{users}}}}}",
            support::free_port()
        );
    }
    cluster.edit_inventory(|text| {
        let nodes = text.split("paxos_sidecars:").next().unwrap();
        format!("{nodes}paxos_sidecars:\n  hosts: {{{hosts}}}\n")
    });
    expected
}

/// Each round tests the transition from the previous inventory to a new one.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of access lists"]
fn for_random_inventories_a_deployment_installs_exactly_what_the_plan_showed() {
    let _permit = permit::ordinary();
    let (cluster, mut random, mut planned) =
        (cluster_with_key_pairs(), Random::new(1), BTreeMap::new());
    for round in 0..16 {
        let expected = write_random_permissions(&cluster, &mut random);
        let plan = cluster.ctl(&["plan", "-o", "json"]).json();
        // Apply the plan's changes to `planned`, which accumulates the changes of all rounds.
        for change in plan["access"].as_array().unwrap() {
            // The first two words, such as `person key1`, identify who gets the permission.
            let who = Vec::from_iter(change["who"].as_str().unwrap().split(' ').take(2)).join(" ");
            assert_eq!(
                planned.remove(&who).as_deref(),
                change["before"].as_str(),
                "{round}: {plan}"
            );
            planned.extend(change["after"].as_str().map(|rights| (who, rights.to_owned())));
        }
        let deployed = cluster.ctl(&["deploy", "--yes", "-o", "json"]).expect(0).json();
        assert_eq!(deployed["steps"], plan["steps"], "{round}");
        assert_eq!(
            (&installed_permissions(&cluster), &expected),
            (&planned, &planned),
            "{round}: {plan}"
        );
        cluster.ctl(&["plan"]).expect(0);
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of access lists"]
fn a_plain_key_is_added_changed_and_revoked_without_a_restart() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let before = pids(&cluster);
    let key = cluster.path("backup");
    let mut keygen = Command::new("ssh-keygen");
    run(keygen.args(["-q", "-t", "ed25519", "-N", "", "-C", "backup", "-f"]).arg(&key), b"")
        .expect(0);
    let line = fs::read_to_string(key.with_extension("pub")).unwrap();
    // Log in with the plain key, without a certificate.
    let config = cluster.path("ssh_config.plain");
    let text = fs::read_to_string(cluster.ssh_config()).unwrap();
    let people = cluster.path("keys/people/operator").display().to_string();
    let text = text.lines().filter(|line| !line.trim_start().starts_with("CertificateFile"));
    let text = text.map(|line| line.replace(&people, &key.display().to_string()) + "\n");
    fs::write(&config, text.collect::<String>()).unwrap();
    let ssh = |args: &[&str]| run(cluster.ssh_with(&config).arg("node2").args(args), b"");
    ssh(&["paxos", "health"]).expect(exit::SSH_FAILED);
    // Lists the key in the inventory with these permissions, and deploys the change.
    let grant = |rights: &str| {
        let key = line.trim();
        set_variable(
            &cluster,
            "paxos_people",
            &format!("backup: {{rights: \"{rights}\", key: \"{key}\"}}"),
        );
        cluster.ctl(&["plan"]).expect(exit::CHANGES_PENDING);
        cluster.deploy().expect(0);
        cluster.ctl(&["plan"]).expect(0);
    };
    grant("write:/app1/");
    ssh(&["paxos", "put", "/app1/k", "v"]).expect(0);
    ssh(&["paxos", "put", "/app10/k", "v"]).expect(exit::DENIED);
    grant("read");
    ssh(&["paxos", "put", "/app1/k", "v"]).expect(exit::DENIED);
    assert_eq!(ssh(&["paxos", "get", "/app1/k"]).expect(0).stdout(), "v\n");
    // Revoking another user does not affect the plain key.
    cluster.keys(&["issue", "alice", "--role", "write"]).expect(0);
    cluster.keys(&["revoke", "alice"]).expect(0);
    ssh(&["paxos", "health"]).expect(0);
    cluster.keys(&["revoke", &key.with_extension("pub").display().to_string()]).expect(0);
    ssh(&["paxos", "health"]).expect(exit::SSH_FAILED);
    assert_eq!(pids(&cluster), before, "no node was restarted");
}

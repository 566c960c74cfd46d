//! Tests that permissions change only through a deployment plan, and exactly as the plan shows.

use crate::coordination::shell;
use crate::permit;
use std::collections::BTreeMap;
use std::fs;
use support::random::Random;
use support::terminal::TerminalProcess;
use support::{ALL_ROLES, Cluster, Quorums, run};

/// One node, and the keys `key0` to `key2`.
fn founded() -> Cluster {
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    let make = "for key in key0 key1 key2; do ssh-keygen -q -t ed25519 -N '' -f $key; done";
    run(&mut shell(&cluster, make), b"").expect(0);
    cluster
}

fn key(cluster: &Cluster, name: &str) -> String {
    format!("{:?}", fs::read_to_string(cluster.path(&format!("{name}.pub"))).unwrap().trim())
}

/// Sets a variable of all hosts to a mapping with these entries.
fn set(cluster: &Cluster, variable: &str, entries: &str) {
    cluster.edit_inventory(|text| {
        let kept: String = text.split_inclusive('\n').filter(|it| !it.contains(variable)).collect();
        kept.replacen("  vars:\n", &format!("  vars:\n    {variable}: {{{entries}}}\n"), 1)
    });
}

fn company(cluster: &Cluster, principals: &str) -> String {
    format!("co: {{key: {}, principals: {{{principals}}}}}", key(cluster, "key0"))
}

fn installed(cluster: &Cluster, list: &str) -> String {
    fs::read_to_string(cluster.directory("node1").join("keys").join(list)).unwrap_or_default()
}

/// The inventory may be a pipe, which can be read only once. A second read would block forever.
#[test]
fn each_command_opens_the_inventory_once() {
    let _permit = permit::ordinary();
    let cluster = founded();
    set(&cluster, "paxos_user_cas", &company(&cluster, "dev: read"));
    let (file, kept) = (cluster.path("inventory.yaml"), cluster.path("kept.yaml"));
    let text = fs::read_to_string(&file).unwrap()
        + "paxos_sidecars:\n  hosts: {app: {paxos_sidecar_rights: read}}\n";
    for command in ["deploy --yes", "plan", "status", "keys renew", "start", "scale 1 --yes"] {
        fs::rename(&file, &kept).unwrap();
        run(std::process::Command::new("mkfifo").arg(&file), b"").expect(0);
        let (pipe, text) = (file.clone(), text.clone());
        std::thread::spawn(move || fs::write(pipe, text));
        let ran = match &command.split(' ').collect::<Vec<_>>()[..] {
            ["keys", words @ ..] => cluster.keys(words),
            words => cluster.ctl(words),
        };
        fs::rename(&kept, &file).unwrap();
        ran.expect(0);
        assert!(installed(&cluster, "user_cas").starts_with("co dev read "), "{command}");
        assert!(cluster.directory("sidecar@app").exists(), "{command}");
    }
}

#[test]
fn commands_without_a_plan_leave_the_lists_as_they_are() {
    let _permit = permit::ordinary();
    let cluster = founded();
    set(&cluster, "paxos_user_cas", &company(&cluster, "dev: read"));
    cluster.deploy().expect(0);
    let lists = || ["people", "user_cas"].map(|list| installed(&cluster, list));
    let before = lists();
    set(&cluster, "paxos_user_cas", &company(&cluster, "dev: admin"));
    let eve = format!("eve: {{rights: admin, key: {}}}", key(&cluster, "key1"));
    set(&cluster, "paxos_people", &eve);
    cluster.keys(&["issue", "bob", "--role", "read"]).expect(0);
    for command in ["renew", "revoke bob", "rotate --node node1", "rotate --ca peer", "resume"] {
        cluster.keys(&command.split(' ').collect::<Vec<_>>()).expect(0);
        assert_eq!(lists(), before, "keys {command}");
    }
    for command in ["stop", "start"] {
        cluster.ctl(&[command]).expect(0);
        assert_eq!(lists(), before, "{command}");
    }
}

#[test]
fn a_removal_is_delivered_although_another_entry_is_at_fault() {
    let _permit = permit::ordinary();
    let cluster = founded();
    set(&cluster, "paxos_user_cas", &company(&cluster, "dev: read, sre: admin"));
    cluster.deploy().expect(0);
    let own =
        format!("own: {{key: {}, principals: {{x: read}}}}", key(&cluster, "keys/peer-authority"));
    set(&cluster, "paxos_user_cas", &format!("{own}, {}", company(&cluster, "dev: read")));
    let said = cluster.deploy().expect(1).output();
    assert!(said.contains("own in paxos_user_cas is a CA of this cluster"), "{said}");
    let list = installed(&cluster, "user_cas");
    assert!(list.starts_with("co dev read ") && list.lines().count() == 1, "{list}");
    assert!(said.contains("\n    - principal sre of CA co (SHA256:"), "{said}");
}

#[test]
fn a_late_confirmation_does_not_undo_the_deployment_of_a_colleague() {
    let _permit = permit::ordinary();
    let (cluster, port) = (founded(), support::free_port());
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
        let mut late = TerminalProcess::start(cluster.ctl_command(&["deploy"]));
        late.until_shown("~ setting timeout: 5s -> 9s");
        cluster.edit_inventory(|it| it.replace("{timeout: 9s}", "{timeout: 5s}").replace(from, to));
        cluster.deploy().expect(0);
        late.press(b"yes\n");
        let (exit, _, errors) = late.finish();
        assert_eq!(exit, Some(75), "{from}: {errors}");
        cluster.ctl(&["plan"]).expect(0);
    }
}

/// Returns the permissions installed on the host, keyed as in a plan, such as `person NAME`.
fn rights_on_host(cluster: &Cluster) -> BTreeMap<String, String> {
    let mut rights = BTreeMap::new();
    for (list, kind, at) in [("people", "person", 0), ("user_cas", "principal", 1)] {
        for line in installed(cluster, list).lines() {
            let words: Vec<&str> = line.split(' ').collect();
            rights.insert(format!("{kind} {}", words[at]), words[at + 1].to_owned());
        }
    }
    let users = fs::read(cluster.directory("sidecar@app").join("etcd_users.yaml"));
    let users: BTreeMap<String, BTreeMap<String, String>> =
        serde_json::from_slice(&users.unwrap_or_else(|_| "{}".into())).unwrap();
    rights
        .extend(users.iter().map(|(name, user)| (format!("user {name}"), user["rights"].clone())));
    let mut show = std::process::Command::new("ssh-keygen");
    let shown =
        run(show.arg("-Lf").arg(cluster.directory("sidecar@app").join("key-cert.pub")), b"")
            .stdout();
    let own = shown.lines().find_map(|line| line.trim().strip_prefix("right:")?.split_once(':'));
    rights.extend(own.map(|(_cluster, own)| ("sidecar app".to_owned(), own.to_owned())));
    rights
}

/// Writes an inventory with random permissions, and returns the permissions.
fn write_random_rights(cluster: &Cluster, random: &mut Random) -> BTreeMap<String, String> {
    let mut wanted = BTreeMap::new();
    let mut entries = |kind: &str, entry: &dyn Fn(&str, &str) -> String| {
        let some = ["key1", "key2"].into_iter().filter_map(|name| {
            let rights = *["read", "write:a/", "admin"].get(random.below(5) as usize)?;
            wanted.insert(format!("{kind} {name}"), rights.to_owned());
            Some(format!("{name}: {}", entry(name, &format!("{rights:?}"))))
        });
        some.collect::<Vec<_>>().join(", ")
    };
    let person =
        |name: &str, rights: &str| format!("{{rights: {rights}, key: {}}}", key(cluster, name));
    set(cluster, "paxos_people", &entries("person", &person));
    let principals = entries("principal", &|_, rights| rights.to_owned());
    let cas = if principals.is_empty() { principals } else { company(cluster, &principals) };
    set(cluster, "paxos_user_cas", &cas);
    let password = cluster.path("password");
    fs::write(&password, "secret").unwrap();
    let users = entries("user", &|_, it| format!("{{rights: {it}, password_file: {password:?}}}"));
    let mut hosts = String::new();
    if !users.is_empty() {
        let rights = ["read", "write"][random.below(2) as usize];
        wanted.insert("sidecar app".to_owned(), rights.to_owned());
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
    wanted
}

/// Each round tests the transition from the previous inventory to a new one.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of access lists"]
fn for_random_inventories_the_hosts_get_what_the_plan_showed_and_nothing_is_left() {
    let _permit = permit::ordinary();
    let (cluster, mut random, mut shown) = (founded(), Random::new(1), BTreeMap::new());
    for round in 0..16 {
        let wanted = write_random_rights(&cluster, &mut random);
        let plan = cluster.ctl(&["plan", "-o", "json"]).json();
        for change in plan["access"].as_array().unwrap() {
            let who = Vec::from_iter(change["who"].as_str().unwrap().split(' ').take(2)).join(" ");
            assert_eq!(shown.remove(&who).as_deref(), change["before"].as_str(), "{round}: {plan}");
            shown.extend(change["after"].as_str().map(|rights| (who, rights.to_owned())));
        }
        let done = cluster.ctl(&["deploy", "--yes", "-o", "json"]).expect(0).json();
        assert_eq!(done["steps"], plan["steps"], "{round}");
        assert_eq!((&rights_on_host(&cluster), &wanted), (&shown, &shown), "{round}: {plan}");
        cluster.ctl(&["plan"]).expect(0);
    }
}

//! Copies each form of tenant name from `paxos users` into `paxos_limits`.

use super::{company_config, config_for, new_key, with_company, with_variable};
use crate::coordination::{sh, shell};
use crate::etcd::users::log_in;
use crate::etcd::{Server, block_on};
use crate::permit;
use paxos_ssh::internal::etcd::messages::{Done, PutRequest};
use paxos_ssh::internal::etcd::methods::Method;
use serde_json::{Value, json};
use std::fs;
use support::{ALL_ROLES, Cluster, free_port, poll_until};

/// The users of each sidecar, and how a table shows their names.
const USERS: [(&str, &str); 3] =
    [("batch", "batch"), ("team/a", "team/a"), ("\u{202e}odd", r"\xE2\x80\xAEodd")];

enum Client<'a> {
    /// The connection flags of the `paxos` command.
    Flags(String),
    /// A sidecar and one of its users.
    Via(&'a Server, &'a str),
}

impl Client<'_> {
    /// Writes a value that exhausts a limit of one byte per second. Returns false if it is refused.
    fn writes(&self, cluster: &Cluster) -> bool {
        let value = "v".repeat(1000);
        match self {
            Client::Flags(flags) => {
                sh(cluster, &format!("paxos {flags} put k {value}")).code() == 0
            }
            Client::Via(sidecar, user) => block_on(async {
                let client = log_in(&sidecar.grpc().await, user, "secret").await.unwrap();
                let put = PutRequest { key: "k".into(), value: value.into(), ..Default::default() };
                client.call::<Done>(Method::Put, &put).await.is_ok()
            }),
        }
    }
}

/// Deploys a node that accepts the plain keys `listed` and `keyed`.
fn with_people() -> Cluster {
    let cluster = with_company(&[("node1", ALL_ROLES)], |cluster| {
        let person = |name| (name, json!({"rights": "write", "key": new_key(cluster, name)}));
        format!("paxos_people: {}", Value::from_iter(["listed", "keyed"].map(person)))
    });
    let user = |(name, _)| (name, json!({"rights": "write", "password_file": "password"}));
    fs::write(cluster.path("users"), Value::from_iter(USERS.map(user)).to_string()).unwrap();
    fs::write(cluster.path("password"), "secret\n").unwrap();
    cluster
}

fn issued_config(cluster: &Cluster, name: &str) -> String {
    cluster.keys(&["issue", name, "--role", "write"]).expect(0);
    format!("keys/people/{name}.ssh_config")
}

fn sidecar(cluster: &Cluster, config: &str) -> Server {
    let address = format!("127.0.0.1:{}", free_port());
    let flags = "--socket=off --api-socket=off --etcd-users=$PWD/users --etcd-listen";
    let mut command = shell(cluster, &format!("exec paxos sidecar {flags} {address} 2>>sidecars"));
    Server::listening(command.env("PAXOS_CFG__SSH_CONFIG", cluster.path(config)), address)
}

fn limits<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let limits: Value = names.map(|name| (name, json!({"bytes_per_second": 1}))).collect();
    format!("paxos_limits: {limits}")
}

#[test]
fn every_name_that_users_prints_takes_a_limit_and_appears_in_the_logs() {
    let _permit = permit::ordinary();
    let cluster = &with_people();
    let company = |file, key_id| company_config(cluster, file, key_id, "node1");
    let sidecars = [
        ("app", issued_config(cluster, "app")),
        ("keyed", config_for(cluster, "keyed", "node1")),
        ("ca:company/apps/web", company("web", "apps/web")),
    ];
    let sidecars = sidecars.map(|(name, config)| (name, sidecar(cluster, &config)));
    let direct = [
        ("ci", issued_config(cluster, "ci")),
        ("person:local", issued_config(cluster, "local")),
        ("listed", config_for(cluster, "listed", "node1")),
        ("ca:company/bob", company("bob", "bob")),
        (r"ca:company/CORP\\tom", company("tom", r"CORP\tom")),
        ("ca:company/a/b:%20#{c}", company("odd", "a/b: #{c}")),
    ];
    let direct = direct.map(|(name, it)| (name.to_owned(), Client::Flags(format!("-F {it}"))));
    let (mut tenants, socket) = (Vec::from(direct), cluster.directory("node1").join("paxos.sock"));
    tenants.push(("local".to_owned(), Client::Flags(format!("--socket {}", socket.display()))));
    for (name, sidecar) in &sidecars {
        let via = |(user, shown)| (format!("via:{name}/{shown}"), Client::Via(sidecar, user));
        tenants.extend(USERS.map(via));
    }
    for (name, client) in &tenants {
        assert!(client.writes(cluster), "{name}");
    }
    poll_until("`users` shows every name", || {
        let table = sh(cluster, "paxos users").expect(0).stdout();
        tenants.iter().all(|(name, _)| table.contains(&format!("\n{name} "))).then_some(())
    });

    let limits = limits(tenants.iter().map(|(name, _)| name.as_str()));
    cluster.edit_inventory(|text| with_variable(&text, &limits));
    let deployed = cluster.deploy().expect(0).output();
    assert!(!deployed.contains("may never apply"), "{deployed}");
    std::thread::scope(|scope| {
        for (name, client) in &tenants {
            scope.spawn(move || {
                assert_eq!(
                    [client.writes(cluster), client.writes(cluster)],
                    [true, false],
                    "{name}"
                );
            });
        }
    });
    let has = |log: &str, name: &str| log.contains(name) || log.contains(&format!("{name:?}"));
    poll_until("the logs show every name", || {
        let node = cluster.ctl(&["logs", "--lines", "500"]).expect(0).stdout();
        let node: String = node.lines().filter(|line| line.contains("tenant")).collect();
        let sidecars = fs::read_to_string(cluster.path("sidecars")).unwrap();
        let mut names = tenants.iter().map(|(name, _)| name);
        names
            .all(|it| has(&node, it) && (!it.starts_with("via:") || has(&sidecars, it)))
            .then_some(())
    });
}

#[test]
fn a_limit_that_cannot_match_gets_a_warning() {
    let _permit = permit::ordinary();
    let cluster = with_people();
    let cases = [
        ("operator", None),
        ("operatr", Some("did you mean \"operator\"")),
        ("via:listed/anyone", None),
        ("via:listed/*", Some("not a wildcard")),
        ("via:local/root", Some("has no sidecar users")),
        ("ca:company/anyone", None),
        ("ca:company/*", Some("not a wildcard")),
        ("ca:company/Bob Smith", Some("percent-encoded")),
        ("ca:other/bob", Some("no such CA")),
        ("via:ca:other/bob/batch", Some("no such CA")),
        ("unix:1004@node1", None),
        ("unix:1004@node9", Some("unix:UID@NODE")),
        ("unix:alice@node1", Some("numeric UID")),
        ("sidecar@app", None),
        ("app", Some("did you mean \"sidecar@app\"")),
        ("via:sidecar@app/batch", None),
        ("via:sidecar@app/other", Some("no such user")),
        ("via:app/batch", Some("did you mean \"via:sidecar@app/batch\"")),
        ("batch", Some("did you mean \"via:sidecar@app/batch\"")),
    ];
    let user = json!({"rights": "write", "password_file": cluster.path("password")});
    let app = json!({
        "paxos_sidecar_rights": "write",
        "paxos_sidecar_etcd_port": free_port(),
        "paxos_sidecar_users": {"batch": user},
    });
    cluster.edit_inventory(|text| {
        let text = with_variable(&text, &limits(cases.iter().map(|(name, _)| *name)));
        let text = with_variable(&text, "paxos_quotas: {'jobs/*': 1MiB, logs/: 1MiB}");
        format!("{text}paxos_sidecars:\n  hosts:\n    app: {app}\n")
    });
    let plan = cluster.ctl(&["plan"]).output();
    let quotas = [("jobs/*", Some("the prefix \"jobs/\"")), ("logs/", None)];
    for (name, expected) in cases.into_iter().chain(quotas) {
        let warning = plan.lines().find(|line| line.contains(&format!("\"{name}\" may never")));
        assert_eq!(warning.is_some(), expected.is_some(), "{name}: {plan}");
        assert!(
            warning.zip(expected).is_none_or(|(line, text)| line.contains(text)),
            "{warning:?}"
        );
    }
}

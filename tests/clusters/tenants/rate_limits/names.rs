//! Tests that every form of tenant name that `paxos users` prints can be pasted into
//! `paxos_limits`, and that `paxos-ctl plan` warns about a name that can never match.

use super::fixture::{
    deploy_with_company_ca, new_key, with_variable, write_company_ssh_config, write_ssh_config,
};
use crate::coordination::{sh, shell};
use crate::etcd::{Server, block_on, log_in};
use crate::permit;
use paxos_ssh_server::etcd::messages::{Done, PutRequest};
use paxos_ssh_server::etcd::methods::Method;
use serde_json::{Value, json};
use std::fs;
use support::{ALL_ROLES, Cluster, free_port, poll_until};

/// The users of each sidecar, and how `paxos users` prints their names.
const USERS: [(&str, &str); 3] =
    [("batch", "batch"), ("team/a", "team/a"), ("\u{202e}odd", r"\xE2\x80\xAEodd")];

/// How a tenant connects.
enum Tenant<'a> {
    /// With the `paxos` command and these flags.
    Direct(String),
    /// Through the etcd API of this sidecar, as this user.
    ViaSidecar(&'a Server, &'a str),
}

impl Tenant<'_> {
    /// Writes a value that exhausts a limit of one byte per second. Returns false if it is refused.
    fn try_write(&self, cluster: &Cluster) -> bool {
        let value = "v".repeat(1000);
        match self {
            Tenant::Direct(flags) => {
                sh(cluster, &format!("paxos {flags} put k {value}")).code() == 0
            }
            Tenant::ViaSidecar(sidecar, user) => block_on(async {
                let client = log_in(&sidecar.grpc().await, user, "secret").await.unwrap();
                let put = PutRequest { key: "k".into(), value: value.into(), ..Default::default() };
                client.call::<Done>(Method::Put, &put).await.is_ok()
            }),
        }
    }
}

/// Deploys a node that accepts the plain SSH keys `listed` and `keyed`, and writes the users file
/// for the sidecars.
fn deploy_cluster() -> Cluster {
    let cluster = deploy_with_company_ca(&[("node1", ALL_ROLES)], |cluster| {
        let person = |name| (name, json!({"rights": "write", "key": new_key(cluster, name)}));
        format!("paxos_people: {}", Value::from_iter(["listed", "keyed"].map(person)))
    });
    let user = |(name, _)| (name, json!({"rights": "write", "password_file": "password"}));
    fs::write(cluster.path("users"), Value::from_iter(USERS.map(user)).to_string()).unwrap();
    fs::write(cluster.path("password"), "secret\n").unwrap();
    cluster
}

/// Issues a certificate from the cluster's own CA, and returns the path of its SSH configuration.
fn issue_certificate(cluster: &Cluster, name: &str) -> String {
    cluster.keys(&["issue", name, "--role", "write"]).expect(0);
    format!("keys/people/{name}.ssh_config")
}

/// Starts a sidecar that logs in with this SSH configuration, and logs to the file `sidecars`.
fn start_sidecar(cluster: &Cluster, config: &str) -> Server {
    let address = format!("127.0.0.1:{}", free_port());
    let flags = "--socket=off --api-socket=off --etcd-users=$PWD/users --etcd-listen";
    let mut command = shell(cluster, &format!("exec paxos sidecar {flags} {address} 2>>sidecars"));
    Server::start(command.env("PAXOS_CFG__SSH_CONFIG", cluster.path(config)), address)
}

/// Returns the inventory line that limits each of these tenants to one byte per second.
fn limits_variable<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let limits: Value = names.map(|name| (name, json!({"bytes_per_second": 1}))).collect();
    format!("paxos_limits: {limits}")
}

#[test]
fn every_tenant_name_can_be_given_a_limit_and_appears_in_the_logs() {
    let _permit = permit::ordinary();
    let cluster = &deploy_cluster();
    let company = |file, key_id| write_company_ssh_config(cluster, file, key_id, "node1");
    // Each entry of both lists has the expected tenant name and an SSH configuration.
    let sidecars = [
        ("app", issue_certificate(cluster, "app")),
        ("keyed", write_ssh_config(cluster, "keyed", "node1")),
        ("ca:company/apps/web", company("web", "apps/web")),
    ];
    let sidecars = sidecars.map(|(name, config)| (name, start_sidecar(cluster, &config)));
    let direct = [
        ("ci", issue_certificate(cluster, "ci")),
        ("person:local", issue_certificate(cluster, "local")),
        ("listed", write_ssh_config(cluster, "listed", "node1")),
        ("ca:company/bob", company("bob", "bob")),
        (r"ca:company/CORP\\tom", company("tom", r"CORP\tom")),
        ("ca:company/a/b:%20#{c}", company("odd", "a/b: #{c}")),
    ];
    let direct =
        direct.map(|(name, config)| (name.to_owned(), Tenant::Direct(format!("-F {config}"))));
    let (mut tenants, socket) = (Vec::from(direct), cluster.directory("node1").join("paxos.sock"));
    tenants.push(("local".to_owned(), Tenant::Direct(format!("--socket {}", socket.display()))));
    for (name, sidecar) in &sidecars {
        let via =
            |(user, shown)| (format!("via:{name}/{shown}"), Tenant::ViaSidecar(sidecar, user));
        tenants.extend(USERS.map(via));
    }
    // A tenant appears in `paxos users` after its first request.
    for (name, tenant) in &tenants {
        assert!(tenant.try_write(cluster), "{name}");
    }
    poll_until("`users` shows every name", || {
        let table = sh(cluster, "paxos users").expect(0).stdout();
        tenants.iter().all(|(name, _)| table.contains(&format!("\n{name} "))).then_some(())
    });

    let limits = limits_variable(tenants.iter().map(|(name, _)| name.as_str()));
    cluster.edit_inventory(|text| with_variable(&text, &limits));
    let deployed = cluster.deploy().expect(0).output();
    assert!(!deployed.contains("may never apply"), "{deployed}");
    // Each tenant's first write exhausts its limit, so the second is refused.
    std::thread::scope(|scope| {
        for (name, tenant) in &tenants {
            scope.spawn(move || {
                assert_eq!(
                    [tenant.try_write(cluster), tenant.try_write(cluster)],
                    [true, false],
                    "{name}"
                );
            });
        }
    });
    // The node logs every limited tenant, and a sidecar logs its own users.
    let mentions = |log: &str, name: &str| log.contains(name) || log.contains(&format!("{name:?}"));
    poll_until("the logs show every name", || {
        let node_log = cluster.ctl(&["logs", "--lines", "500"]).expect(0).stdout();
        let node_log: String = node_log.lines().filter(|line| line.contains("tenant")).collect();
        let sidecar_log = fs::read_to_string(cluster.path("sidecars")).unwrap();
        let mut names = tenants.iter().map(|(name, _)| name);
        names
            .all(|name| {
                mentions(&node_log, name)
                    && (!name.starts_with("via:") || mentions(&sidecar_log, name))
            })
            .then_some(())
    });
}

#[test]
fn a_limit_that_cannot_match_gets_a_warning() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster();
    // Each case has a name in `paxos_limits`, and a part of the expected warning, if any.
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
        let text = with_variable(&text, &limits_variable(cases.iter().map(|(name, _)| *name)));
        let text = with_variable(&text, "paxos_quotas: {'jobs/*': 1MiB, logs/: 1MiB}");
        format!("{text}paxos_sidecars:\n  hosts:\n    app: {app}\n")
    });
    let plan = cluster.ctl(&["plan"]).output();
    // Prefixes in `paxos_quotas` get the same kind of warning.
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

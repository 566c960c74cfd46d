//! Sidecars that `paxos-ctl` runs for the group `paxos_sidecars`, here on this machine.
//! `scripts/testbed sidecars` runs them over ssh and under systemd.

use crate::etcd::certificates;
use crate::permit;
use serde_json::Value;
use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::{
    ALL_ROLES, CLUSTER, Cluster, CommandOutput, Quorums, free_port, inventory, poll_until, run,
};

const APP: &str = "app: {paxos_sidecar_rights: \"write:/app/\"}";

/// Deploys one node, and a sidecar for each of `hosts`.
fn deployed(hosts: &[&str]) -> Cluster {
    let cluster = Cluster::undeployed(vec!["node1"]);
    let nodes = inventory(&[("node1", ALL_ROLES)], &[free_port()], Quorums::Majority);
    cluster.deploy_inventory(&with_sidecars(&nodes, hosts));
    cluster
}

fn with_sidecars(inventory: &str, hosts: &[&str]) -> String {
    let nodes = inventory.split("paxos_sidecars:").next().unwrap_or_default();
    format!("{nodes}paxos_sidecars:\n  hosts: {{{}}}\n", hosts.join(", "))
}

fn set_sidecars(cluster: &Cluster, hosts: &[&str]) {
    cluster.edit_inventory(|text| with_sidecars(&text, hosts));
}

fn directory(cluster: &Cluster, host: &str) -> PathBuf {
    cluster.directory(&format!("sidecar@{host}"))
}

/// `paxos WORDS…` at the sidecar of a host.
fn ask(cluster: &Cluster, host: &str, words: &str) -> CommandOutput {
    let directory = directory(cluster, host);
    let mut command = Command::new(directory.join("paxos"));
    run(command.arg("--socket").arg(directory.join("paxos.sock")).args(words.split(' ')), b"")
}

/// The status of the first sidecar.
fn first(cluster: &Cluster) -> Value {
    cluster.ctl(&["status", "-o", "json"]).expect(0).json()["sidecars"][0].clone()
}

fn runs(pid: &Value) -> bool {
    Path::new(&format!("/proc/{pid}/exe")).exists()
}

fn key_states(cluster: &Cluster, person: &str) -> Vec<Value> {
    let list = cluster.keys(&["list", "-o", "json"]).expect(0).json();
    let issued = list["issued"].as_array().unwrap().iter();
    issued.filter(|one| one["person"] == person).map(|one| one["state"].clone()).collect()
}

/// Issues a certificate for the sidecar `app` that is valid for one day, and so is due for renewal.
fn make_due(cluster: &Cluster, rights: &str) {
    issue_for_app(cluster, rights, "1d");
}

fn issue_for_app(cluster: &Cluster, rights: &str, lifetime: &str) {
    let key = cluster.path("keys/people/sidecar@app.pub");
    let words = ["issue", "sidecar@app", "--role", rights, "--valid", lifetime, "--public-key"];
    cluster.keys(&[&words[..], &[key.to_str().unwrap()]].concat()).expect(0);
}

#[test]
fn a_sidecar_is_stopped_and_started_only_by_its_full_name() {
    let _permit = permit::ordinary();
    let cluster = deployed(&["node1: {paxos_sidecar_rights: write}"]);
    let (node, sidecar) = (cluster.pid("node1"), first(&cluster)["pid"].clone());
    cluster.ctl(&["stop", "sidecar@node1", "sidecar@typo"]).expect(64);
    cluster.ctl(&["start", "sidecar@node1"]).expect(0);
    assert!(runs(&sidecar));
    cluster.ctl(&["restart", "sidecar@node1"]).expect(0);
    assert!(!runs(&sidecar));
    cluster.ctl(&["stop", "sidecar@node1"]).expect(0);
    cluster.ctl(&["start", "node1"]).expect(0);
    assert_eq!(first(&cluster)["health"], "stopped");
    cluster.ctl(&["start", "sidecar@node1"]).expect(0);
    ask(&cluster, "node1", "put k v").expect(0);
    assert_eq!(cluster.pid("node1"), node);
}

#[test]
fn a_sidecar_follows_the_inventory() {
    let _permit = permit::ordinary();
    let cluster = deployed(&[APP]);
    ask(&cluster, "app", "put /app/k v").expect(0);
    ask(&cluster, "app", "put /other v").expect(77);
    cluster.ctl(&["plan"]).expect(0);
    let before = first(&cluster);
    assert_eq!(before["health"], "ready", "{before}");
    assert_eq!(before["version"], env!("CARGO_PKG_VERSION"));
    assert!(!directory(&cluster, "app").join("token").exists(), "it has no port");

    // Changing permissions and adding a node do not restart the sidecar.
    set_sidecars(&cluster, &["app: {paxos_sidecar_rights: write}"]);
    let second = format!("  hosts:\n    node2: {{paxos_id: 2, paxos_port: {}}}\n", free_port());
    cluster.edit_inventory(|text| text.replacen("  hosts:\n", &second, 1));
    assert!(
        cluster.deploy().expect(0).stdout().contains("sidecar app: certify its key for write\n")
    );
    ask(&cluster, "app", "put /other v").expect(0);
    let ssh_config = fs::read_to_string(directory(&cluster, "app").join("ssh_config")).unwrap();
    assert!(ssh_config.contains("\nHost node2\n"), "{ssh_config}");
    assert_eq!(first(&cluster)["pid"], before["pid"]);

    let port = free_port();
    let host = format!("app: {{paxos_sidecar_rights: write, paxos_sidecar_etcd_port: {port}}}");
    set_sidecars(&cluster, &[&host]);
    let said = cluster.ctl(&["deploy", "--yes", "--limit", "app"]).expect(0).output();
    let path = directory(&cluster, "app").join("token");
    let token = fs::read_to_string(&path).unwrap();
    assert!(token.trim().len() == 64 && !said.contains(token.trim()), "{said}");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    TcpStream::connect(("127.0.0.1", port)).unwrap();
    let pid = first(&cluster)["pid"].clone();
    assert!(runs(&pid) && !runs(&before["pid"]));

    set_sidecars(&cluster, &[]);
    cluster.deploy().expect(0);
    assert!(!runs(&pid) && !directory(&cluster, "app").exists());
    assert_eq!(key_states(&cluster, "sidecar@app"), ["revoked", "revoked"]);
    cluster.ctl(&["plan"]).expect(0);
    assert_eq!(first(&cluster), Value::Null);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of sidecars on hosts"]
fn a_sidecar_gets_renewed_certificates_and_new_cas_while_it_runs() {
    let _permit = permit::ordinary();
    let cluster = deployed(&[APP]);
    let pid = first(&cluster)["pid"].clone();
    let renew = || cluster.keys(&["renew", "-o", "json"]).expect(0).json()["renewed"].clone();
    assert_eq!(renew(), serde_json::json!([]));
    make_due(&cluster, "write:/app/");
    assert_eq!(renew(), serde_json::json!(["sidecar@app"]));
    cluster.ctl(&["plan"]).expect(0);
    for ca in ["operator", "host"] {
        cluster.keys(&["rotate", "--ca", ca]).expect(0);
        ask(&cluster, "app", "put /app/k v").expect(0);
    }
    cluster.ctl(&["plan"]).expect(0);
    assert_eq!(first(&cluster)["pid"], pid);
}

#[test]
fn narrowing_permissions_revokes_the_old_certificate_once_the_root_key_is_available() {
    let _permit = permit::ordinary();
    let cluster = deployed(&["app: {paxos_sidecar_rights: write}"]);
    let (root, offline) = (cluster.path("keys/root"), cluster.path("offline"));
    fs::rename(&root, &offline).unwrap();
    set_sidecars(&cluster, &[APP]);
    let said = cluster.deploy().expect(0).output();
    assert!(said.contains("keys revoke sidecar@app@"), "{said}");
    ask(&cluster, "app", "put /other v").expect(77);

    fs::rename(&offline, &root).unwrap();
    assert!(cluster.deploy().expect(0).stdout().contains("revoke its old certificate"));
    assert_eq!(key_states(&cluster, "sidecar@app"), ["revoked", "valid"]);
    ask(&cluster, "app", "put /app/k v").expect(0);
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
fn permissions_are_narrowed_although_the_host_of_a_node_is_unreachable() {
    let _permit = permit::ordinary();
    let cluster = deployed(&["app: {paxos_sidecar_rights: write}"]);
    set_sidecars(&cluster, &[APP]);
    // Nothing listens on this host's SSH port.
    let gone = format!(
        "  hosts:\n    gone: {{paxos_id: 2, paxos_port: {}, ansible_connection: ssh, \
         ansible_host: 127.0.0.1, ansible_port: {}}}\n",
        free_port(),
        free_port()
    );
    cluster.edit_inventory(|text| text.replacen("  hosts:\n", &gone, 1));
    let said = cluster.ctl(&["deploy", "--yes", "--limit", "app"]).expect(0).output();
    assert!(said.contains("warning: gone may accept sidecar@app@"), "{said}");
    assert_eq!(key_states(&cluster, "sidecar@app"), ["revoked", "valid"]);
    ask(&cluster, "app", "put /other v").expect(77);
}

/// Issues a certificate with `rights` from another copy of the keys directory, and returns it.
fn from_another_copy(cluster: &Cluster, rights: &str) -> String {
    let (keys, saved) = (cluster.path("keys"), cluster.path("saved"));
    run(Command::new("cp").arg("-a").arg(&keys).arg(&saved), b"").expect(0);
    make_due(cluster, rights);
    let text = fs::read_to_string(keys.join("people/sidecar@app-cert.pub")).unwrap();
    fs::remove_dir_all(&keys).unwrap();
    fs::rename(saved, keys).unwrap();
    text
}

#[test]
fn a_stale_copy_of_the_keys_signs_only_the_current_permissions() {
    let _permit = permit::ordinary();
    let cluster = deployed(&[APP]);
    let installed = directory(&cluster, "app").join("key-cert.pub");
    let superseded = fs::read_to_string(&installed).unwrap();
    let issued = || {
        let list = cluster.keys(&["list", "-o", "json"]).expect(0).json();
        let all = list["issued"].as_array().unwrap().iter();
        all.filter(|one| one["person"] == "sidecar@app").cloned().collect::<Vec<_>>()
    };
    // The other copy has narrowed, widened or replaced the permissions.
    for (command, stale, current) in [
        (&["renew"][..], "write", "write:a/"),
        (&["renew"], "read:b/", "write:b/"),
        (&["renew"], "read:b/", "write:c/"),
        (&["rotate", "--operators"], "write", "write:a/"),
    ] {
        make_due(&cluster, stale);
        fs::write(&installed, from_another_copy(&cluster, current)).unwrap();
        let before = issued();
        cluster.keys(command).expect(0);
        let mut signed = issued();
        signed.retain(|one| before.iter().all(|old| old["serial"] != one["serial"]));
        let is_current = |one: &Value| one["rights"] == current;
        assert!(!signed.is_empty() && signed.iter().all(is_current), "{command:?}: {signed:?}");
        ask(&cluster, "app", &format!("{}k v", current.replace("write:", "put "))).expect(0);
    }

    // A host that was restored from a backup does not get its old permissions renewed.
    make_due(&cluster, "write:c/");
    fs::write(&installed, superseded).unwrap();
    let before = issued().len();
    assert!(cluster.keys(&["renew"]).expect(0).output().contains("no permission in common"));
    assert_eq!(issued().len(), before);
}

#[test]
fn conflicting_permissions_fail_a_command_that_must_replace_the_certificate() {
    let _permit = permit::ordinary();
    let cluster = deployed(&[APP]);
    let installed = directory(&cluster, "app").join("key-cert.pub");
    // In the first case the host's certificate expires soon, and in the second it loses its CA.
    for (lifetime, command, exit) in
        [("1d", &["renew"][..], 78), ("90d", &["rotate", "--ca", "operator"], 1)]
    {
        issue_for_app(&cluster, "write:b/", lifetime);
        fs::copy(cluster.path("keys/people/sidecar@app-cert.pub"), &installed).unwrap();
        make_due(&cluster, "write:c/");
        let said = cluster.keys(command).expect(exit).output();
        assert!(said.contains("must be replaced") && said.contains("--limit app"), "{said}");
        cluster.ctl(&["deploy", "--yes", "--limit", "app"]).expect(0);
        cluster.keys(&["renew"]).expect(0);
        ask(&cluster, "app", "put /app/k v").expect(0);
    }
}

#[test]
fn a_stale_copy_of_the_keys_does_not_renew_a_sidecar_that_it_cannot_read() {
    let _permit = permit::ordinary();
    let cluster = deployed(&[APP]);
    let [installed, owner] =
        ["key-cert.pub", "owner"].map(|it| directory(&cluster, "app").join(it));
    issue_for_app(&cluster, "write:/app/", "2m");
    fs::write(installed, from_another_copy(&cluster, "write")).unwrap();
    // A host with another owner refuses every request.
    let ours = fs::read(&owner).unwrap();
    fs::write(&owner, "host app of cluster 7\n").unwrap();
    let before = key_states(&cluster, "sidecar@app").len();
    for command in [&["rotate", "--operators"][..], &["renew", "--person", "sidecar@app"]] {
        assert_ne!(cluster.keys(command).code(), 0, "{command:?}");
        assert_eq!(key_states(&cluster, "sidecar@app").len(), before, "{command:?}");
    }
    fs::write(&owner, ours).unwrap();
    cluster.keys(&["renew"]).expect(0);
    assert_eq!(key_states(&cluster, "sidecar@app").len(), before + 1);
    ask(&cluster, "app", "put /other v").expect(0);
}

#[test]
fn a_sidecar_that_is_not_installed_blocks_neither_a_renewal_nor_a_rotation() {
    let _permit = permit::ordinary();
    let cluster = deployed(&[APP]);
    make_due(&cluster, "write:/app/");
    cluster.ctl(&["stop", "sidecar@app"]).expect(0);
    fs::remove_dir_all(directory(&cluster, "app")).unwrap();
    for command in [&["renew"][..], &["rotate", "--ca", "host"]] {
        let said = cluster.keys(command).expect(0).output();
        assert!(said.contains("it is not installed on its host"), "{said}");
    }
    cluster.deploy().expect(0);
    ask(&cluster, "app", "put /app/k v").expect(0);
}

#[test]
fn a_revoked_sidecar_stays_revoked_until_it_is_installed_again() {
    let _permit = permit::ordinary();
    let cluster = deployed(&[APP]);
    cluster.keys(&["revoke", "sidecar@app"]).expect(0);
    assert_eq!(first(&cluster)["health"], "revoked");
    let said = cluster.keys(&["renew"]).expect(0).output();
    assert!(said.contains("sidecar app: warning: it is not renewed"), "{said}");
    assert!(cluster.deploy().expect(78).output().contains("take app out of the group"));
    assert_eq!(key_states(&cluster, "sidecar@app"), ["revoked"]);
    for hosts in [&[][..], &[APP]] {
        set_sidecars(&cluster, hosts);
        cluster.deploy().expect(0);
    }
    ask(&cluster, "app", "put /app/k v").expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of sidecars on hosts"]
fn a_sidecar_that_fails_stops_neither_nodes_nor_other_sidecars() {
    let _permit = permit::ordinary();
    let cluster = deployed(&[]);
    cluster.kill("node1");
    // Nothing listens on this host's SSH port.
    let gone = format!(
        "gone: {{paxos_sidecar_rights: read, ansible_connection: ssh, ansible_host: 127.0.0.1, \
         ansible_port: {}}}",
        free_port()
    );
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let busy = format!("busy: {{paxos_sidecar_rights: read, paxos_sidecar_http: {port}}}");
    set_sidecars(&cluster, &[&gone, &busy, APP]);
    let said = cluster.deploy().expect(1).output();
    assert!(said.contains("sidecar gone: cannot reach its host"), "{said}");
    assert!(said.contains("sidecar busy: it exited right after starting"), "{said}");
    ask(&cluster, "app", "put /app/k v").expect(0);
    let status = cluster.ctl(&["status", "-o", "json"]).expect(0).json();
    let health: Vec<&Value> = (0..3).map(|at| &status["sidecars"][at]["health"]).collect();
    assert_eq!(health, ["unknown", "stopped", "ready"]);
    let left = cluster.ctl(&["destroy", "--confirm", CLUSTER, "-o", "json"]).expect(0).json();
    assert_eq!(left["left_sidecars"].as_array().map(Vec::len), Some(1), "{left}");
    assert!(!cluster.directories().exists() && !cluster.path("keys").exists());
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of sidecars on hosts"]
fn destroy_leaves_foreign_files_and_the_sidecar_of_another_cluster() {
    let _permit = permit::ordinary();
    let cluster = deployed(&[APP, "node1: {paxos_sidecar_rights: read}"]);
    let status = cluster.ctl(&["status", "-o", "json"]).expect(0).json();
    let pid = |name: &str| {
        let mut all = status["sidecars"].as_array().unwrap().iter();
        all.find(|one| one["name"] == name).unwrap()["pid"].clone()
    };
    let notes = directory(&cluster, "node1").join("notes.txt");
    fs::write(&notes, "mine").unwrap();
    let owner = directory(&cluster, "app").join("owner");
    let ours = fs::read(&owner).unwrap();
    fs::write(&owner, "host app of cluster 7\n").unwrap();
    cluster.ctl(&["plan"]).expect(78);
    let said = cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0).stdout();
    assert!(said.contains("not removed: sidecar app") && said.contains("notes.txt"), "{said}");
    assert!(runs(&pid("app")) && !runs(&pid("node1")));
    assert_eq!(fs::read_dir(directory(&cluster, "node1")).unwrap().count(), 1);

    // The keys are gone, but the sidecar's owner record still identifies its cluster.
    fs::write(&owner, ours).unwrap();
    cluster.run_suggested(&said, "destroy").expect(0);
    assert!(!runs(&pid("app")) && !directory(&cluster, "app").exists());
    assert!(notes.exists() && !cluster.path("keys").exists());
}

#[test]
fn the_inventory_gives_sidecars_tls_users_and_a_list_of_members() {
    let _permit = permit::ordinary();
    let cluster = deployed(&[]);
    certificates::make(&cluster, "other");
    fs::write(cluster.path("password"), "first-secret\n").unwrap();
    let (root, ports) = (cluster.path("").display().to_string(), [free_port(), free_port()]);
    let host = |name: &str, port: u16, key: &str| {
        format!(
            "{name}: {{paxos_sidecar_rights: write, paxos_sidecar_etcd_port: {port}, \
             paxos_sidecar_etcd_address: 127.0.0.1, paxos_sidecar_etcd_cert: {root}server.pem, \
             paxos_sidecar_etcd_key: {root}{key}.key, \
             paxos_sidecar_etcd_advertise: \"https://127.0.0.1:{port}\", \
             paxos_sidecar_users: {{app: {{rights: read, password_file: {root}password}}}}}}"
        )
    };
    let (one, two) = (host("one", ports[0], "server"), host("two", ports[1], "server"));
    set_sidecars(&cluster, &[&one, &two.replace("rights: read", "rights: write")]);
    assert!(cluster.deploy().output().contains("the same rights and users"));
    set_sidecars(&cluster, &[&one, &two]);
    assert!(!cluster.deploy().expect(0).output().contains("first-secret"));
    cluster.ctl(&["plan"]).expect(0);
    let post = |path: &str, body: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "--cacert", &format!("{root}ca.pem"), "-d", body]);
        run(curl.arg(format!("https://127.0.0.1:{}/v3/{path}", ports[1])), b"").json()
    };
    let members =
        poll_until("it serves", || post("cluster/member/list", "")["members"].as_array().cloned());
    assert_eq!(members.len(), 2);
    let logs_in = |password: &str| {
        let login = format!(r#"{{"name": "app", "password": "{password}"}}"#);
        post("auth/authenticate", &login)["token"].is_string()
    };
    assert!(logs_in("first-secret"));
    let copy = directory(&cluster, "one").join("etcd_key.pem");
    assert_eq!(fs::metadata(copy).unwrap().permissions().mode() & 0o777, 0o600);

    fs::write(cluster.path("password"), "second").unwrap();
    cluster.deploy().expect(0);
    poll_until("it has the new password", || logs_in("second").then_some(()));
    let pid = first(&cluster)["pid"].clone();
    set_sidecars(&cluster, &[&host("one", ports[0], "other"), &two]);
    assert!(cluster.deploy().output().contains("is not the key of"));
    assert!(runs(&pid), "a wrong file stops no sidecar");
    let waiting = one.replacen('{', "{paxos_sidecar_etcd_await_import: yes, ", 1);
    set_sidecars(&cluster, &[&waiting, &two]);
    cluster.deploy().expect(0);
    poll_until("it waits", || (first(&cluster)["health"] == "awaits_import").then_some(()));
    set_sidecars(&cluster, &[]);
    cluster.deploy().expect(0);
    assert!(!directory(&cluster, "one").exists());
}

/// Deploys a sidecar with TLS and these users. Each password is in a file named after its user.
fn deploy_with_users(cluster: &Cluster, port: u16, users: &[&str]) -> CommandOutput {
    let root = cluster.path("").display().to_string();
    let users = users.iter().map(|it| format!("{it}: {{rights: read, password_file: {root}{it}}}"));
    let host = format!(
        "app: {{paxos_sidecar_rights: write, paxos_sidecar_etcd_port: {port}, \
         paxos_sidecar_etcd_address: 127.0.0.1, paxos_sidecar_etcd_cert: {root}server.pem, \
         paxos_sidecar_etcd_key: {root}server.key, paxos_sidecar_users: {{{}}}}}",
        Vec::from_iter(users).join(", ")
    );
    set_sidecars(cluster, &[&host]);
    cluster.deploy()
}

fn with_ann_and_bob() -> (Cluster, u16) {
    let (cluster, port) = (deployed(&[]), free_port());
    certificates::make(&cluster, "other");
    for user in ["ann", "bob"] {
        fs::write(cluster.path(user), user).unwrap();
    }
    deploy_with_users(&cluster, port, &["ann", "bob"]).expect(0);
    poll_until("it serves", || gets_in(&cluster, port, "ann").then_some(()));
    (cluster, port)
}

fn gets_in(cluster: &Cluster, port: u16, user: &str) -> bool {
    let login = format!(r#"{{"name": "{user}", "password": "{user}"}}"#);
    let mut curl = Command::new("curl");
    curl.args(["-sf", "--noproxy", "*", "-d", &login, "--cacert"]).arg(cluster.path("ca.pem"));
    run(curl.arg(format!("https://127.0.0.1:{port}/v3/auth/authenticate")), b"").code() == 0
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of sidecars on hosts"]
fn a_renewal_copies_tls_files_from_where_the_deployment_took_them() {
    let _permit = permit::ordinary();
    let (cluster, port) = with_ann_and_bob();
    let before = first(&cluster);
    // A new CA signs the new certificate.
    certificates::make(&cluster, "other");
    assert!(!gets_in(&cluster, port, "ann"));
    assert!(first(&cluster)["warnings"].to_string().contains("server.pem differs from its copy"));
    cluster.edit_inventory(|text| text.replace("server.", "other."));
    cluster.keys(&["renew"]).expect(0);
    assert!(gets_in(&cluster, port, "ann"), "the renewal waits until the certificate is served");
    let after = first(&cluster);
    assert_eq!((&after["pid"], &after["warnings"]), (&before["pid"], &serde_json::json!([])));

    let mut expire = Command::new("openssl");
    expire.args("x509 -in server.pem -signkey server.key -days 0 -out old.pem".split(' '));
    run(expire.current_dir(cluster.path("")), b"").expect(0);
    let copy = directory(&cluster, "app").join("etcd_cert.pem");
    let sound = fs::read(&copy).unwrap();
    let for_clients = "echo extendedKeyUsage=clientAuth >usage; sign server ca -extfile usage";
    certificates::openssl(&cluster, for_clients);
    assert!(cluster.keys(&["renew"]).expect(1).output().contains("without serverAuth"));
    fs::copy(cluster.path("old.pem"), cluster.path("server.pem")).unwrap();
    poll_until("it expires", || {
        first(&cluster)["warnings"].to_string().contains("expired").then_some(())
    });
    assert!(cluster.keys(&["renew"]).expect(1).output().contains("server.pem has expired"));
    assert_eq!(fs::read(&copy).unwrap(), sound);
    fs::copy(cluster.path("old.pem"), copy).unwrap();
    assert_eq!(first(&cluster)["health"], "not_ready");
}

#[test]
fn a_user_is_removed_although_the_password_of_another_is_missing() {
    let _permit = permit::ordinary();
    let (cluster, port) = with_ann_and_bob();
    let said = deploy_with_users(&cluster, port, &["bob", "eve"]).expect(1).output();
    assert!(said.contains("\n    - user ann: read\n") && !said.contains("+ user eve"), "{said}");
    poll_until("ann is refused", || (!gets_in(&cluster, port, "ann")).then_some(()));
    assert!(gets_in(&cluster, port, "bob"));
}

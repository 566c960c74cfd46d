//! Tests how `paxos-ctl` deploys the TLS files, users and member list of a sidecar's etcd port.

use super::fixture::{deploy_cluster, is_running, set_sidecars, sidecar_directory, sidecar_status};
use crate::etcd::certificates;
use crate::permit;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use support::{Cluster, CommandOutput, free_port, poll_until, run};

#[test]
fn the_inventory_gives_sidecars_tls_users_and_a_list_of_members() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[]);
    certificates::make(&cluster, "other");
    fs::write(cluster.path("password"), "first-secret\n").unwrap();
    let (root, ports) = (cluster.path("").display().to_string(), [free_port(), free_port()]);
    // Returns an inventory entry. `key` names the TLS key, which must be `server` to be valid.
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
    // Members of one etcd cluster must have the same users. A deployment prints no password.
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
    let members = poll_until("the sidecar serves", || {
        post("cluster/member/list", "")["members"].as_array().cloned()
    });
    assert_eq!(members.len(), 2);
    let accepts_password = |password: &str| {
        let login = format!(r#"{{"name": "app", "password": "{password}"}}"#);
        post("auth/authenticate", &login)["token"].is_string()
    };
    assert!(accepts_password("first-secret"));
    let installed = sidecar_directory(&cluster, "one").join("etcd_key.pem");
    assert_eq!(fs::metadata(installed).unwrap().permissions().mode() & 0o777, 0o600);

    // A deployment installs a changed password.
    fs::write(cluster.path("password"), "second").unwrap();
    cluster.deploy().expect(0);
    poll_until("the sidecar has the new password", || accepts_password("second").then_some(()));
    // A key that does not match the certificate is rejected before anything is stopped.
    let pid = sidecar_status(&cluster)["pid"].clone();
    set_sidecars(&cluster, &[&host("one", ports[0], "other"), &two]);
    assert!(cluster.deploy().output().contains("is not the key of"));
    assert!(is_running(&pid), "a wrong file stops no sidecar");
    // The status shows when a sidecar waits for an import.
    let waiting = one.replacen('{', "{paxos_sidecar_etcd_await_import: yes, ", 1);
    set_sidecars(&cluster, &[&waiting, &two]);
    cluster.deploy().expect(0);
    poll_until("the sidecar waits for an import", || {
        (sidecar_status(&cluster)["health"] == "awaits_import").then_some(())
    });
    set_sidecars(&cluster, &[]);
    cluster.deploy().expect(0);
    assert!(!sidecar_directory(&cluster, "one").exists());
}

/// Deploys a sidecar with TLS and these users. Each password is in a file named after its user.
fn deploy_with_users(cluster: &Cluster, port: u16, users: &[&str]) -> CommandOutput {
    let root = cluster.path("").display().to_string();
    let users =
        users.iter().map(|user| format!("{user}: {{rights: read, password_file: {root}{user}}}"));
    let host = format!(
        "app: {{paxos_sidecar_rights: write, paxos_sidecar_etcd_port: {port}, \
         paxos_sidecar_etcd_address: 127.0.0.1, paxos_sidecar_etcd_cert: {root}server.pem, \
         paxos_sidecar_etcd_key: {root}server.key, paxos_sidecar_users: {{{}}}}}",
        Vec::from_iter(users).join(", ")
    );
    set_sidecars(cluster, &[&host]);
    cluster.deploy()
}

/// Deploys a sidecar with the users `ann` and `bob`. Returns the cluster and the etcd port.
fn deploy_with_ann_and_bob() -> (Cluster, u16) {
    let (cluster, port) = (deploy_cluster(&[]), free_port());
    certificates::make(&cluster, "other");
    for user in ["ann", "bob"] {
        fs::write(cluster.path(user), user).unwrap();
    }
    deploy_with_users(&cluster, port, &["ann", "bob"]).expect(0);
    poll_until("the sidecar serves", || can_log_in(&cluster, port, "ann").then_some(()));
    (cluster, port)
}

/// Logs in over TLS, with the user's name as the password. Trusts only the current `ca.pem`.
fn can_log_in(cluster: &Cluster, port: u16, user: &str) -> bool {
    let login = format!(r#"{{"name": "{user}", "password": "{user}"}}"#);
    let mut curl = Command::new("curl");
    curl.args(["-sf", "--noproxy", "*", "-d", &login, "--cacert"]).arg(cluster.path("ca.pem"));
    run(curl.arg(format!("https://127.0.0.1:{port}/v3/auth/authenticate")), b"").code() == 0
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of sidecars on hosts"]
fn a_renewal_copies_valid_tls_files_from_the_paths_of_the_last_deployment() {
    let _permit = permit::ordinary();
    let (cluster, port) = deploy_with_ann_and_bob();
    let before = sidecar_status(&cluster);
    // Create a new CA and a new server certificate. The sidecar still serves the old one.
    certificates::make(&cluster, "other");
    assert!(!can_log_in(&cluster, port, "ann"));
    assert!(
        sidecar_status(&cluster)["warnings"]
            .to_string()
            .contains("server.pem differs from its copy")
    );
    // The renewal ignores this change to the inventory, which has not been deployed.
    cluster.edit_inventory(|text| text.replace("server.", "other."));
    cluster.keys(&["renew"]).expect(0);
    assert!(can_log_in(&cluster, port, "ann"), "the renewal waits until the certificate is served");
    let after = sidecar_status(&cluster);
    assert_eq!((&after["pid"], &after["warnings"]), (&before["pid"], &serde_json::json!([])));

    // A renewal fails, and installs nothing, if the source certificate is for clients only or has
    // expired.
    let mut expire = Command::new("openssl");
    expire.args("x509 -in server.pem -signkey server.key -days 0 -out old.pem".split(' '));
    run(expire.current_dir(cluster.path("")), b"").expect(0);
    let installed = sidecar_directory(&cluster, "app").join("etcd_cert.pem");
    let valid_certificate = fs::read(&installed).unwrap();
    let for_clients = "echo extendedKeyUsage=clientAuth >usage; sign server ca -extfile usage";
    certificates::openssl(&cluster, for_clients);
    assert!(cluster.keys(&["renew"]).expect(1).output().contains("without serverAuth"));
    fs::copy(cluster.path("old.pem"), cluster.path("server.pem")).unwrap();
    poll_until("the certificate has expired", || {
        sidecar_status(&cluster)["warnings"].to_string().contains("expired").then_some(())
    });
    assert!(cluster.keys(&["renew"]).expect(1).output().contains("server.pem has expired"));
    assert_eq!(fs::read(&installed).unwrap(), valid_certificate);
    // A sidecar whose installed certificate has expired is reported as not ready.
    fs::copy(cluster.path("old.pem"), installed).unwrap();
    assert_eq!(sidecar_status(&cluster)["health"], "not_ready");
}

#[test]
fn a_user_is_removed_although_the_password_of_another_is_missing() {
    let _permit = permit::ordinary();
    let (cluster, port) = deploy_with_ann_and_bob();
    // Eve has no password file, so the deployment fails with exit code 1.
    let output = deploy_with_users(&cluster, port, &["bob", "eve"]).expect(1).output();
    assert!(
        output.contains("\n    - user ann: read\n") && !output.contains("+ user eve"),
        "{output}"
    );
    poll_until("ann is refused", || (!can_log_in(&cluster, port, "ann")).then_some(()));
    assert!(can_log_in(&cluster, port, "bob"));
}

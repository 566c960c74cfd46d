//! Tests scheduled certificate renewal: its output for scripts, availability during a renewal, and
//! the Kubernetes job.

use crate::fixtures::commands::ONE_NODE_INVENTORY;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::certify::{PublicKey, Validity, certificate_line};
use paxos_ssh_interface::transport::pki::identity::{HOST_CERTIFICATE, PEER_CERTIFICATE};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};
use support::{CLUSTER, Cluster, CommandOutput, NODES, paxos_ctl, poll_until, run};

const HOUR: Duration = Duration::from_secs(3600);

/// The remaining validity of the certificates when renewal begins. Renewal must finish within this
/// time, even on a busy machine.
const SHORT_VALIDITY: Duration = Duration::from_secs(25);

/// A folder with an inventory and a keys directory, for a cluster whose one node is not deployed.
struct Workspace {
    folder: tempfile::TempDir,
}

impl Workspace {
    fn new() -> Workspace {
        let workspace = Workspace { folder: tempfile::tempdir().unwrap() };
        fs::write(workspace.path("i.yaml"), ONE_NODE_INVENTORY).unwrap();
        workspace.keys(&["init"]).expect(0);
        workspace
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Runs `paxos-ctl keys ARGS…`.
    fn keys(&self, args: &[&str]) -> CommandOutput {
        let mut command = self.command(Path::new(env!("CARGO_BIN_EXE_paxos-ctl")), "keys");
        run(command.arg("keys").args(args), b"")
    }

    /// Builds a command that uses this workspace's inventory and the keys directory `keys`.
    fn command(&self, program: &Path, keys: &str) -> Command {
        let mut command = Command::new(program);
        command.env("PAXOS_INVENTORY", self.path("i.yaml")).env("PAXOS_KEYS_DIR", self.path(keys));
        command.env("XDG_STATE_HOME", self.folder.path()).env_remove("SSH_AUTH_SOCK");
        command
    }
}

/// Returns the time until the next renewal is due, according to the JSON result of `keys renew`.
fn time_until_next_due(result: &Value) -> Duration {
    let next_due = result["next_due"].as_str().unwrap_or_else(|| panic!("no next_due: {result}"));
    let next_due = humantime::parse_rfc3339(next_due).unwrap();
    next_due.duration_since(SystemTime::now()).unwrap_or_default()
}

#[test]
fn renew_reports_renewed_and_failed_certificates_and_the_next_due_time() {
    let workspace = Workspace::new();
    workspace.keys(&["issue", "app", "--role", "write", "--valid", "30d"]).expect(0);
    // The certificate is backdated by five minutes, so it is already in the last third of its
    // validity, and due for renewal.
    workspace.keys(&["issue", "short", "--role", "read", "--valid", "60s"]).expect(0);
    let renew =
        |people: &str| workspace.keys(&["renew", "--yes", "--person", people, "-o", "json"]);
    let result = renew("app").expect(0).json();
    assert_eq!(
        (&result["ok"], &result["renewed"], &result["failed"]),
        (&json!(true), &json!([]), &json!([]))
    );
    // The certificate for 30 days is due in slightly less than 20 days.
    assert_eq!(time_until_next_due(&result).as_secs() / (24 * 3600), 19, "{result}");
    assert_eq!(renew("app,short").expect(0).json()["renewed"], json!(["short"]));
    let text = workspace.keys(&["renew", "--person", "app"]).expect(0).stdout();
    assert!(text.contains("no certificate is due") && text.contains("the next one is"), "{text}");

    workspace.keys(&["revoke", "short"]).expect(0);
    let result = renew("short,app").expect(78).json();
    assert_eq!((&result["ok"], &result["renewed"]), (&json!(false), &json!([])));
    assert_eq!(result["failed"].as_array().map(Vec::len), Some(1), "{result}");
    assert_eq!(result["failed"][0]["name"], "short");
    assert_eq!(result["error"]["code"], "bad_settings");
    assert!(result["error"]["hint"].as_str().unwrap().contains("keys renew"), "{result}");
    assert_eq!(time_until_next_due(&result), Duration::ZERO);
    let text = workspace.keys(&["renew", "--person", "short"]).expect(78).output();
    assert!(text.contains("the certificate of short is revoked"), "{text}");
    // An unknown user is not found (3), and a malformed `--secret` is a usage error (64).
    workspace.keys(&["renew", "--person", "nobody"]).expect(3);
    workspace.keys(&["renew", "--secret", "app"]).expect(64);
    let renew_all = workspace.keys(&["renew", "--yes"]).expect(0);
    assert!(!renew_all.stdout().is_empty());
}

#[test]
fn schedule_prints_or_installs_systemd_units() {
    let workspace = Workspace::new();
    workspace.keys(&["issue", "app", "--role", "write"]).expect(0);
    let printed = workspace.keys(&["schedule", "--secret", "app=shop/client"]).expect(0).stdout();
    for part in ["# paxos-renew-c.service\n", "# paxos-renew-c.timer\n", "--secret=app=shop/client"]
    {
        assert!(printed.contains(part), "{part}: {printed}");
    }
    let folder = workspace.folder.path().display().to_string();
    let output = workspace.keys(&["schedule", "--into", &folder]).expect(0).stdout();
    assert!(output.contains("systemctl enable --now paxos-renew-c.timer"), "{output}");
    let service = fs::read_to_string(workspace.path("paxos-renew-c.service")).unwrap();
    // The unit's command works from any directory.
    let line = service.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    let args = shell_words::split(line).unwrap();
    let mut command = Command::new(&args[0]);
    command.args(&args[1..]).current_dir("/").env("XDG_STATE_HOME", workspace.folder.path());
    run(command.env_remove("PAXOS_INVENTORY").env_remove("PAXOS_KEYS_DIR"), b"").expect(0);
    workspace.keys(&["schedule", "--person", "nobody"]).expect(3);
    workspace.keys(&["schedule", "--into", "/nowhere"]).expect(1);
}

#[test]
fn a_second_schedule_keeps_the_users_of_the_first_unless_it_replaces_them() {
    let workspace = Workspace::new();
    let folder = workspace.folder.path().display().to_string();
    let schedule =
        |flags: &[&str]| workspace.keys(&[&["schedule", "--into", &folder], flags].concat());
    let service = || fs::read_to_string(workspace.path("paxos-renew-c.service")).unwrap();
    for name in ["app", "shop"] {
        workspace.keys(&["issue", name, "--role", "write"]).expect(0);
    }
    schedule(&["--write-to", "app=/srv/100% $app"]).expect(0);
    let first = service();
    let output = schedule(&["--person", "shop"]).expect(64).output();
    assert!(output.contains("'--write-to=app=/srv/100% $app'"), "{output}");
    assert_eq!(service(), first);
    schedule(&["--person", "shop", "--write-to=app=/srv/100% $app"]).expect(0);
    schedule(&["--person", "shop", "--replace"]).expect(0);
    assert!(!service().contains("app="), "{}", service());
}

/// Gives every node certificates that expire at `expiry`, on its host and in the keys directory.
fn certify_until(cluster: &Cluster, expiry: SystemTime) {
    let keys = cluster.path("keys");
    let ca = |name: &str| certify::load_private_key(&keys.join(name)).expect("the file exists");
    let (host, peer) = (ca("host-authority"), ca("peer-authority"));
    let validity = Validity { after: SystemTime::now() - HOUR, before: expiry };
    for (node, id) in NODES.into_iter().zip(1..) {
        let on_controller = keys.join("nodes").join(node);
        let line = fs::read_to_string(on_controller.join("node_key.pub")).expect("the file exists");
        let key = PublicKey::from_openssh(line.trim()).expect("the file has a public key");
        // The serial numbers are arbitrary.
        let host = certify::host_certificate(&host, &key, node, CLUSTER, 90, validity);
        let peer = certify::peer_certificate(&peer, &key, NodeId(id), CLUSTER, 91, validity);
        let on_host = cluster.directory(node).join("keys");
        for (name, certificate) in [(HOST_CERTIFICATE, host), (PEER_CERTIFICATE, peer)] {
            let text = certificate_line(&certificate.expect("signing succeeds"));
            fs::write(on_controller.join(name), &text).expect("the directory is writable");
            fs::write(on_host.join(name), &text).expect("the directory is writable");
        }
        // The node reloads its certificates.
        cluster.signal(node, Signal::HUP);
    }
}

/// Returns the seconds until a node's host certificate expires.
fn seconds_until_expiry(cluster: &Cluster, node: &str) -> Option<i64> {
    cluster.status(node)?["certificates"]["host"]["remaining_seconds"].as_i64()
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of renewal"]
fn expiring_certificates_are_renewed_and_no_write_fails() {
    let cluster = Cluster::start();
    let pids = || NODES.map(|node| cluster.pid(node));
    let pids_before = pids();
    let expiry = SystemTime::now() + SHORT_VALIDITY;
    certify_until(&cluster, expiry);
    for node in NODES {
        poll_until("the node uses its short-lived certificate", || {
            seconds_until_expiry(&cluster, node).filter(|seconds| *seconds < 60)
        });
    }
    let stop = AtomicBool::new(false);
    let writes = std::thread::scope(|threads| {
        // Each write is a login of its own, and ssh refuses a node whose certificate has expired.
        let writer = threads.spawn(|| {
            let mut writes = 0;
            while !stop.load(Ordering::Relaxed) {
                writes += 1;
                let node = NODES[writes % NODES.len()];
                let put = cluster.ssh(node, &format!("paxos put /writes {writes}"));
                if put.code() != 0 {
                    return Err(format!("write {writes} at {node}: {}", put.output()));
                }
            }
            Ok(writes)
        });
        let result = cluster.keys(&["renew", "--yes", "-o", "json"]);
        poll_until("the old certificates have expired", || {
            (writer.is_finished() || SystemTime::now() > expiry + Duration::from_secs(2))
                .then_some(())
        });
        stop.store(true, Ordering::Relaxed);
        let result = result.expect(0).json();
        assert_eq!((&result["renewed"], &result["failed"]), (&json!(NODES), &json!([])));
        writer.join().expect("the writer does not panic")
    });
    println!("{} writes while certificates were renewed and expired", writes.unwrap());
    assert!(NODES.iter().all(|node| seconds_until_expiry(&cluster, node) > Some(30 * 24 * 3600)));
    assert_eq!(pids(), pids_before, "a node was restarted");
    let again = cluster.keys(&["renew", "--yes", "-o", "json"]).expect(0).json();
    assert_eq!(again["renewed"], json!([]));
    assert!(time_until_next_due(&again) > 20 * 24 * HOUR, "{again}");
}

/// Runs the script `with-keys` from the Kubernetes example. A directory stands in for the job's
/// persistent volume, and `keys.tar` for the Secret with the CA keys.
#[test]
fn the_kubernetes_job_keeps_its_state_between_runs_and_its_ca_keys_off_the_volume() {
    let workspace = Workspace::new();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("k8s/examples/renewal.yaml");
    let objects: Vec<Value> =
        serde_saphyr::from_multiple(&fs::read_to_string(file).unwrap()).unwrap();
    let script = objects.iter().find_map(|object| object.pointer("/data/with-keys")?.as_str());
    fs::write(workspace.path("with-keys"), script.unwrap()).unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-C").arg(workspace.path("keys")).arg("-cf").arg(workspace.path("keys.tar"));
    run(tar.args(["--exclude=./runs", "."]), b"").expect(0);
    let volume = workspace.path("volume");
    let job = |args: &[&str]| {
        // Each job gets a new home, because a pod's in-memory files are lost when it exits.
        let home = tempfile::tempdir().unwrap();
        let mut command = workspace.command(Path::new("sh"), "volume");
        command.arg(workspace.path("with-keys")).arg(paxos_ctl()).arg("keys").args(args);
        run(command.env("HOME", home.path()).env("KEYS_TAR", workspace.path("keys.tar")), b"")
            .expect(0)
    };
    job(&["issue", "one", "--role", "read"]);
    // The volume has only dangling links to the CA keys, which were in the job's memory.
    for name in ["root", "host-authority", "peer-authority", "operator-authority"] {
        let metadata = fs::symlink_metadata(volume.join(name)).unwrap();
        assert!(metadata.is_symlink() && !volume.join(name).exists(), "{name} is on the volume");
    }
    let users_with_certificates = || {
        let result = job(&["list", "-o", "json"]).json();
        let people = result["issued"].as_array().unwrap().iter();
        let people = people.filter_map(|entry| Some(entry["person"].as_str()?.to_owned()));
        people.collect::<Vec<_>>()
    };
    assert_eq!(users_with_certificates(), ["one"]);
    // Later jobs can use a new CA, although the Secret still has the old one.
    job(&["rotate", "--ca", "operator", "--until", "switched"]);
    job(&["resume"]);
    job(&["issue", "two", "--role", "read"]);
    assert_eq!(users_with_certificates().last().map(String::as_str), Some("two"));
}

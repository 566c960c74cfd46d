//! Tests scheduled certificate renewal: its output for scripts, availability during a renewal, and
//! the Kubernetes job.

use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::transport::pki::certify::{self, PublicKey, Validity, certificate_line};
use paxos_ssh::transport::pki::identity::{HOST_CERTIFICATE, PEER_CERTIFICATE};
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
const SHORT_LIFE: Duration = Duration::from_secs(25);

/// The keys of a cluster whose one node is not installed yet.
struct Scene {
    folder: tempfile::TempDir,
}

impl Scene {
    fn new() -> Scene {
        let scene = Scene { folder: tempfile::tempdir().unwrap() };
        let text = "all:\n  vars: {paxos_cluster: c, ansible_connection: local}\n  hosts:\n    \
                    n1: {paxos_id: 1, paxos_port: 1}\n";
        fs::write(scene.path("i.yaml"), text).unwrap();
        scene.keys(&["init"]).expect(0);
        scene
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// `paxos-ctl keys WORDS…`.
    fn keys(&self, words: &[&str]) -> CommandOutput {
        let mut command = self.command(Path::new(env!("CARGO_BIN_EXE_paxos-ctl")), "keys");
        run(command.arg("keys").args(words), b"")
    }

    /// Builds a command that uses this scene's inventory and the keys directory `keys`.
    fn command(&self, program: &Path, keys: &str) -> Command {
        let mut command = Command::new(program);
        command.env("PAXOS_INVENTORY", self.path("i.yaml")).env("PAXOS_KEYS_DIR", self.path(keys));
        command.env("XDG_STATE_HOME", self.folder.path()).env_remove("SSH_AUTH_SOCK");
        command
    }
}

fn left(told: &Value) -> Duration {
    let next_due = told["next_due"].as_str().unwrap_or_else(|| panic!("no time: {told}"));
    let next_due = humantime::parse_rfc3339(next_due).unwrap();
    next_due.duration_since(SystemTime::now()).unwrap_or_default()
}

#[test]
fn the_last_line_gives_a_script_the_result() {
    let scene = Scene::new();
    scene.keys(&["issue", "app", "--role", "write", "--valid", "30d"]).expect(0);
    // The certificate is backdated by five minutes, so it is already in the last third of its life.
    scene.keys(&["issue", "short", "--role", "read", "--valid", "60s"]).expect(0);
    let renew = |people: &str| scene.keys(&["renew", "--yes", "--person", people, "-o", "json"]);
    let told = renew("app").expect(0).json();
    assert_eq!(
        (&told["ok"], &told["renewed"], &told["failed"]),
        (&json!(true), &json!([]), &json!([]))
    );
    assert_eq!(left(&told).as_secs() / (24 * 3600), 19, "{told}");
    assert_eq!(renew("app,short").expect(0).json()["renewed"], json!(["short"]));
    let text = scene.keys(&["renew", "--person", "app"]).expect(0).stdout();
    assert!(text.contains("no certificate is due") && text.contains("the next one is"), "{text}");

    scene.keys(&["revoke", "short"]).expect(0);
    let told = renew("short,app").expect(78).json();
    assert_eq!((&told["ok"], &told["renewed"]), (&json!(false), &json!([])));
    assert_eq!(told["failed"].as_array().map(Vec::len), Some(1), "{told}");
    assert_eq!(told["failed"][0]["name"], "short");
    assert_eq!(told["error"]["code"], "bad_settings");
    assert!(told["error"]["hint"].as_str().unwrap().contains("keys renew"), "{told}");
    assert_eq!(left(&told), Duration::ZERO);
    let text = scene.keys(&["renew", "--person", "short"]).expect(78).output();
    assert!(text.contains("the certificate of short is revoked"), "{text}");
    scene.keys(&["renew", "--person", "nobody"]).expect(3);
    scene.keys(&["renew", "--secret", "app"]).expect(64);
    let audited = scene.keys(&["renew", "--yes"]).expect(0);
    assert!(!audited.stdout().is_empty());
}

#[test]
fn a_schedule_is_printed_or_installed() {
    let scene = Scene::new();
    scene.keys(&["issue", "app", "--role", "write"]).expect(0);
    let printed = scene.keys(&["schedule", "--secret", "app=shop/client"]).expect(0).stdout();
    for part in ["# paxos-renew-c.service\n", "# paxos-renew-c.timer\n", "--secret=app=shop/client"]
    {
        assert!(printed.contains(part), "{part}: {printed}");
    }
    let folder = scene.folder.path().display().to_string();
    let said = scene.keys(&["schedule", "--into", &folder]).expect(0).stdout();
    assert!(said.contains("systemctl enable --now paxos-renew-c.timer"), "{said}");
    let service = fs::read_to_string(scene.path("paxos-renew-c.service")).unwrap();
    // The unit's command works from any directory.
    let line = service.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    let words = shell_words::split(line).unwrap();
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).current_dir("/").env("XDG_STATE_HOME", scene.folder.path());
    run(command.env_remove("PAXOS_INVENTORY").env_remove("PAXOS_KEYS_DIR"), b"").expect(0);
    scene.keys(&["schedule", "--person", "nobody"]).expect(3);
    scene.keys(&["schedule", "--into", "/nowhere"]).expect(1);
}

/// Gives every node certificates that expire at `end`, on its host and in the keys directory.
fn certify_until(cluster: &Cluster, end: SystemTime) {
    let keys = cluster.path("keys");
    let ca = |name: &str| certify::load_private_key(&keys.join(name)).expect("it is there");
    let (host, peer) = (ca("host-authority"), ca("peer-authority"));
    let validity = Validity { after: SystemTime::now() - HOUR, before: end };
    for (node, id) in NODES.into_iter().zip(1..) {
        let here = keys.join("nodes").join(node);
        let line = fs::read_to_string(here.join("node_key.pub")).expect("it is there");
        let key = PublicKey::from_openssh(line.trim()).expect("it is a key");
        let host = certify::host_certificate(&host, &key, node, CLUSTER, 90, validity);
        let peer = certify::peer_certificate(&peer, &key, NodeId(id), CLUSTER, 91, validity);
        let there = cluster.directory(node).join("keys");
        for (name, made) in [(HOST_CERTIFICATE, host), (PEER_CERTIFICATE, peer)] {
            let text = certificate_line(&made.expect("it is signed"));
            fs::write(here.join(name), &text).expect("the directory is writable");
            fs::write(there.join(name), &text).expect("the directory is writable");
        }
        cluster.signal(node, Signal::HUP);
    }
}

/// Returns the seconds until a node's host certificate expires.
fn remaining(cluster: &Cluster, node: &str) -> Option<i64> {
    cluster.status(node)?["certificates"]["host"]["remaining_seconds"].as_i64()
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of renewal"]
fn certificates_that_end_soon_are_renewed_and_no_write_fails() {
    let cluster = Cluster::start();
    let pids = || NODES.map(|node| cluster.pid(node));
    let before = pids();
    let end = SystemTime::now() + SHORT_LIFE;
    certify_until(&cluster, end);
    for node in NODES {
        poll_until("the node uses them", || remaining(&cluster, node).filter(|left| *left < 60));
    }
    let over = AtomicBool::new(false);
    let writes = std::thread::scope(|threads| {
        // Each write is a login of its own, and ssh refuses a node whose certificate has expired.
        let writer = threads.spawn(|| {
            let mut writes = 0;
            while !over.load(Ordering::Relaxed) {
                writes += 1;
                let node = NODES[writes % NODES.len()];
                let put = cluster.ssh(node, &format!("paxos put /writes {writes}"));
                if put.code() != 0 {
                    return Err(format!("write {writes} at {node}: {}", put.output()));
                }
            }
            Ok(writes)
        });
        let told = cluster.keys(&["renew", "--yes", "-o", "json"]);
        poll_until("the old certificates have expired", || {
            (writer.is_finished() || SystemTime::now() > end + Duration::from_secs(2)).then_some(())
        });
        over.store(true, Ordering::Relaxed);
        let told = told.expect(0).json();
        assert_eq!((&told["renewed"], &told["failed"]), (&json!(NODES), &json!([])));
        writer.join().expect("the writer does not panic")
    });
    println!("{} writes while certificates were renewed and expired", writes.unwrap());
    assert!(NODES.iter().all(|node| remaining(&cluster, node) > Some(30 * 24 * 3600)));
    assert_eq!(pids(), before, "no node was restarted");
    let again = cluster.keys(&["renew", "--yes", "-o", "json"]).expect(0).json();
    assert_eq!(again["renewed"], json!([]));
    assert!(left(&again) > 20 * 24 * HOUR, "{again}");
}

/// Runs the script from the Kubernetes example, with a directory in place of the volume.
#[test]
fn a_job_continues_with_the_keys_directory_of_the_last_one() {
    let scene = Scene::new();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("k8s/examples/renewal.yaml");
    let objects: Vec<Value> =
        serde_saphyr::from_multiple(&fs::read_to_string(file).unwrap()).unwrap();
    let script = objects.iter().find_map(|object| object.pointer("/data/with-keys")?.as_str());
    fs::write(scene.path("with-keys"), script.unwrap()).unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-C").arg(scene.path("keys")).arg("-cf").arg(scene.path("keys.tar"));
    run(tar.args(["--exclude=./runs", "."]), b"").expect(0);
    let volume = scene.path("volume");
    let job = |words: &[&str]| {
        // Each job gets a new home, because a pod's in-memory files are lost when it exits.
        let home = tempfile::tempdir().unwrap();
        let mut command = scene.command(Path::new("sh"), "volume");
        command.arg(scene.path("with-keys")).arg(paxos_ctl()).arg("keys").args(words);
        run(command.env("HOME", home.path()).env("KEYS_TAR", scene.path("keys.tar")), b"").expect(0)
    };
    job(&["issue", "one", "--role", "read"]);
    for name in ["root", "host-authority", "peer-authority", "operator-authority"] {
        let found = fs::symlink_metadata(volume.join(name)).unwrap();
        assert!(found.is_symlink() && !volume.join(name).exists(), "{name} left the memory");
    }
    let names = || {
        let told = job(&["list", "-o", "json"]).json();
        let people = told["issued"].as_array().unwrap().iter();
        let people = people.filter_map(|one| Some(one["person"].as_str()?.to_owned()));
        people.collect::<Vec<_>>()
    };
    assert_eq!(names(), ["one"]);
    // A new CA is not in the Secret yet.
    job(&["rotate", "--ca", "operator"]);
    job(&["issue", "two", "--role", "read"]);
    assert_eq!(names().last().map(String::as_str), Some("two"));
}

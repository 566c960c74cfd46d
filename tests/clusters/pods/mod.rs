//! Tests nodes in simulated pods, which `paxos-ctl` manages through `kubectl`.
//!
//! Each pod is a directory. Its container is a process in separate namespaces, whose file system
//! holds the binary, its libraries, a ConfigMap and a volume. The node is PID 1, so the container's
//! other processes die with it. A fake `kubelet` restarts the node, and a fake `kubectl` runs
//! commands in the container.

use crate::permit;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use support::skip::skip;
use support::{CLUSTER, ChildGuard, Cluster, CommandOutput, free_port, paxos_ctl, poll_until, run};

const PODS: [&str; 3] = ["paxos-0", "paxos-1", "paxos-2"];

/// The UID and GID of the containers when the tests run as root.
const OWNER: u32 = 65_532;

const SOCKET: &str = "/var/lib/paxos/paxos.sock";

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/pods");

/// The pods and their cluster. `kubelets` is dropped first, so that killed nodes are not restarted.
struct Pods {
    kubelets: Vec<ChildGuard>,
    cluster: Cluster,
}

fn are_possible() -> bool {
    let own = if rustix::process::geteuid().is_root() { "--mount" } else { "--map-root-user" };
    let mut probe = Command::new("unshare");
    let probe = probe.args([own, "--mount", "--pid", "--fork", "--mount-proc", "nsenter", "-V"]);
    probe.output().is_ok_and(|output| output.status.success())
}

impl Pods {
    /// Starts three pods whose nodes wait for keys. Returns `None` if namespaces are unavailable.
    fn started() -> Option<Pods> {
        if !are_possible() {
            skip("no namespaces can be made here, or there is no nsenter");
            return None;
        }
        let mut pods = Pods { kubelets: Vec::new(), cluster: Cluster::undeployed(PODS.into()) };
        let ports = PODS.map(|_| free_port());
        let hosts = PODS.iter().zip(1..).zip(ports);
        let hosts: String = hosts
            .map(|((pod, id), port)| format!("    {pod}: {{paxos_id: {id}, paxos_port: {port}}}\n"))
            .collect();
        pods.write_inventory(&hosts);
        pods.copy_script("kubectl");
        for (pod, port) in PODS.iter().zip(ports) {
            pods.make(pod, &settings(pod, port, ports));
            pods.run_kubelet(pod);
        }
        Some(pods)
    }

    fn write_inventory(&self, hosts: &str) {
        // A context may have any name.
        let text = format!(
            "all:\n  vars:\n    paxos_cluster: {CLUSTER}\n    \
             ansible_connection: kubernetes.core.kubectl\n    ansible_kubectl_namespace: demo\n    \
             ansible_kubectl_context: --its-name\n    paxos_address: 127.0.0.1\n  hosts:\n{hosts}"
        );
        fs::write(self.cluster.path("inventory.yaml"), text).unwrap();
    }

    fn copy_script(&self, name: &str) {
        let folder = self.cluster.path("bin");
        fs::create_dir_all(&folder).unwrap();
        fs::copy(Path::new(FOLDER).join(name), folder.join(name)).unwrap();
    }

    fn folder(&self, pod: &str) -> PathBuf {
        self.cluster.path("bin/demo").join(pod)
    }

    /// Creates a pod's file system: the image contents, the ConfigMap and the volume.
    fn make(&self, pod: &str, settings: &str) {
        let root = self.folder(pod).join("root");
        for name in ["proc", "usr/bin", "etc/paxos/..1", "var/lib/paxos"] {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        let program = root.join("usr/bin/paxos");
        let copy = |from: &Path, to: &Path| {
            fs::create_dir_all(to.parent().unwrap()).unwrap();
            // Copy in another process, because a file that is open for writing cannot be executed.
            assert!(Command::new("cp").arg("-L").arg(from).arg(to).status().unwrap().success());
        };
        copy(paxos_ctl(), &program);
        let libraries = Command::new("ldd").arg(&program).output().unwrap().stdout;
        let libraries = String::from_utf8(libraries).unwrap();
        for library in libraries.split_whitespace().filter(|word| word.starts_with('/')) {
            copy(Path::new(library), &root.join(&library[1..]));
        }
        // Use the same layout as the kubelet's mounts.
        fs::write(root.join("etc/paxos/..1/config.yaml"), settings).unwrap();
        symlink("..1", root.join("etc/paxos/..data")).unwrap();
        symlink("..data/config.yaml", root.join("etc/paxos/config.yaml")).unwrap();
        let volume = root.join("var/lib/paxos");
        fs::set_permissions(&volume, fs::Permissions::from_mode(0o2775)).unwrap();
        if rustix::process::geteuid().is_root() {
            chown(&volume, None, Some(OWNER)).unwrap();
            fs::set_permissions(&volume, fs::Permissions::from_mode(0o2775)).unwrap();
        }
    }

    fn run_kubelet(&mut self, pod: &str) {
        let mut kubelet = Command::new(Path::new(FOLDER).join("kubelet"));
        let kubelet = kubelet.arg(self.folder(pod)).stdin(Stdio::null());
        self.kubelets.push(ChildGuard(kubelet.spawn().unwrap()));
    }

    fn pid(&self, pod: &str) -> Option<String> {
        fs::read_to_string(self.folder(pod).join("pid")).ok()
    }

    /// Returns a `PATH` in which the fake `kubectl` comes first.
    fn path(&self) -> OsString {
        let others = std::env::var_os("PATH").unwrap();
        let folders = std::env::split_paths(&others);
        std::env::join_paths([self.cluster.path("bin")].into_iter().chain(folders)).unwrap()
    }

    #[track_caller]
    fn ctl(&self, words: &[&str]) -> CommandOutput {
        run(self.cluster.ctl_command(words).env("PATH", self.path()), b"")
    }

    /// `paxos-ctl keys WORDS…`.
    #[track_caller]
    fn keys(&self, words: &[&str]) -> CommandOutput {
        let mut command = self.cluster.ctl_command(&["keys"]);
        let inventory = self.cluster.path("inventory.yaml");
        let mut plain = Command::new(command.get_program());
        plain.arg("--keys-dir").arg(self.cluster.path("keys")).arg("keys").args(words);
        command = plain;
        run(command.env("PAXOS_INVENTORY", inventory).env("PATH", self.path()), b"")
    }

    /// Asserts that the hosts pass `paxos-ctl check`. Speed checks are ignored, because they would
    /// measure the test machine.
    #[track_caller]
    fn must_pass_a_check(&self) {
        let report = self.ctl(&["check"]);
        for check in ["reach", "program", "directory", "port", "cluster", "link"] {
            let rows = report.stdout();
            let rows = rows.lines().filter(|line| line.split_whitespace().nth(1) == Some(check));
            let verdicts = rows.map(|line| line.split_whitespace().nth(2));
            assert_eq!(
                verdicts.collect::<Vec<_>>(),
                [Some("pass"); 3],
                "{check}: {}",
                report.output()
            );
        }
    }

    /// Checks that the certificate of an application's sidecar is renewed into a Secret.
    #[track_caller]
    fn must_renew_into_a_secret(&self) {
        // The certificate is backdated by five minutes, so it is already in the last third of its
        // life.
        self.keys(&["issue", "app", "--role", "write", "--valid", "60s"]).expect(0);
        let renew = |secret: &str| self.keys(&["renew", "--secret", secret, "-o", "json"]);
        let told = renew("app=paxos-client").expect(0).json();
        assert_eq!(told["renewed"], json!(["app"]), "{told}");
        let applied = fs::read(self.cluster.path("bin/demo/applied.json")).unwrap();
        let applied: Value = serde_json::from_slice(&applied).unwrap();
        assert_eq!(applied["metadata"]["name"], "paxos-client");
        let certificate = self.cluster.path("keys/people/app-cert.pub");
        let certificate = BASE64_STANDARD.encode(fs::read(certificate).unwrap());
        assert_eq!(applied["data"]["app-cert.pub"], certificate);
        let told = renew("app=nowhere/paxos-client").expect(1).json();
        assert_eq!((&told["failed"][0]["name"], &told["renewed"]), (&json!("app"), &json!([])));
        let why = told["failed"][0]["message"].as_str().unwrap();
        assert!(why.contains("namespaces \"nowhere\" not found"), "{why}");
        assert_eq!(told["nodes"][2]["reached"], "active", "{told}");
    }

    /// Runs a command on a node with the standard OpenSSH client.
    #[track_caller]
    fn ssh(&self, pod: &str, words: &str) -> CommandOutput {
        let mut ssh = self.cluster.ssh_with(&self.cluster.path("keys/ssh_config"));
        run(ssh.arg(pod).args(words.split(' ')).env("PATH", self.path()), b"")
    }
}

impl Drop for Pods {
    fn drop(&mut self) {
        for pod in PODS.iter().filter(|_| std::thread::panicking()) {
            let log = fs::read_to_string(self.folder(pod).join("log")).unwrap_or_default();
            let skipped = log.lines().count().saturating_sub(40);
            let last: Vec<&str> = log.lines().skip(skipped).collect();
            eprintln!("--- the last of what {pod} printed\n{}", last.join("\n"));
        }
    }
}

/// A node's settings, as a ConfigMap has them.
fn settings(pod: &str, port: u16, ports: [u16; 3]) -> String {
    let mut text = format!(
        "cluster: {CLUSTER}\nnode: {pod}\nlisten: [\"127.0.0.1:{port}\"]\n\
         data_dir: /var/lib/paxos\nkeys_dir: /var/lib/paxos/keys\nhttp: \"off\"\n"
    );
    let mut peers = String::new();
    for ((name, id), port) in PODS.iter().zip(1..).zip(ports) {
        if *name == pod {
            text.push_str(&format!("id: {id}\n"));
        } else {
            peers.push_str(&format!(
                "- {{name: {name}, id: {id}, address: \"127.0.0.1:{port}\"}}\n"
            ));
        }
    }
    format!("{text}peers:\n{peers}")
}

/// Files below a folder that hold a private key.
fn private_keys(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap().flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(private_keys(&path));
        } else if fs::read(&path).is_ok_and(|bytes| bytes.starts_with(b"-----BEGIN OPENSSH")) {
            found.push(path);
        }
    }
    found
}

#[test]
fn pods_that_wait_for_their_keys_become_a_cluster_and_live_on() {
    let _permit = permit::ordinary();
    let Some(pods) = Pods::started() else { return };
    poll_until("all containers run", || {
        PODS.iter().all(|pod| pods.pid(pod).is_some()).then_some(())
    });
    let waiting = pods.ctl(&["status"]).expect(69);
    assert_eq!(
        waiting.stdout().matches("it is waiting for credentials").count(),
        3,
        "{}",
        waiting.output()
    );

    let plan = pods.ctl(&["plan"]).expect(2).stdout();
    for done_by_others in ["send the program", "settings", ": start", ": restart"] {
        assert!(!plan.contains(done_by_others), "{plan}");
    }
    pods.must_pass_a_check();
    pods.ctl(&["deploy", "--yes"]).expect(0);
    pods.ctl(&["plan"]).expect(0);
    pods.must_pass_a_check();
    for pod in PODS {
        let volume = pods.folder(pod).join("root/var/lib/paxos");
        assert_eq!(private_keys(&volume), [volume.join("keys/node_key")], "its own and no other");
    }
    pods.ssh("paxos-0", "paxos put k before").expect(0);
    pods.ctl(&["status"]).expect(0);

    pods.keys(&["rotate", "--authority", "peer"]).expect(0);
    pods.keys(&["issue", "bob", "--role", "read"]).expect(0);
    pods.keys(&["revoke", "bob"]).expect(0);
    pods.must_renew_into_a_secret();
    // Ignore the exit code, because a leader change on a busy machine fails another check.
    let verified = pods.ctl(&["verify", "--passive"]).stdout();
    assert!(verified.contains("\nproposer-reachable  pass"), "{verified}");
    let before = pods.pid("paxos-1").unwrap();
    pods.ctl(&["restart", "paxos-1"]).expect(0);
    assert_ne!(pods.pid("paxos-1").unwrap(), before);
    assert_eq!(pods.ssh("paxos-1", "paxos get k").expect(0).stdout(), "before\n");
    pods.ctl(&["plan"]).expect(0);

    let logs = pods.ctl(&["logs", "paxos-1", "-n", "500"]).expect(0).stdout();
    assert_eq!(logs.matches(" ready ").count(), 2, "{logs}");
    let versions = pods.ctl(&["exec", "--", "paxos", "version"]).expect(0).stdout();
    assert_eq!(versions.lines().filter(|line| line.starts_with("paxos-")).count(), 3, "{versions}");
    let shell = pods.ctl(&["exec", "--limit", "paxos-0", "--", "ls"]).expect(1).output();
    assert!(shell.contains("kubectl --context --its-name --namespace demo debug"), "{shell}");
    for (words, instead) in [
        (&["stop"][..], "scale statefulset/paxos --replicas=0"),
        (&["kill", "paxos-1"], "delete --force --grace-period=0 pod paxos-1"),
        (&["logs", "-f"], "logs --follow --container paxos paxos-0"),
        (&["rollback", "--yes"], "change the image in your manifests"),
        (&["destroy", "--confirm", CLUSTER], "delete statefulset/paxos"),
        (&["destroy", "--confirm", CLUSTER], "delete pvc data-paxos-0 data-paxos-1"),
    ] {
        let refused = pods.ctl(words).expect(64).output();
        assert!(refused.contains(instead), "{words:?}: {refused}");
    }
    pods.ctl(&["status"]).expect(0);
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of pods"]
fn a_slow_kubectl_deploys_and_a_pod_survives_its_fs_group() {
    let _permit = permit::ordinary();
    let Some(pods) = Pods::started() else { return };
    poll_until("all containers run", || {
        PODS.iter().all(|pod| pods.pid(pod).is_some()).then_some(())
    });
    let status =
        || pods.ctl(&["exec", "--limit", "paxos-0", "--", "paxos", "--socket", SOCKET, "status"]);
    poll_until("it says why it waits", || {
        status().output().contains("is waiting for credentials").then_some(())
    });
    fs::write(pods.cluster.path("bin/slow"), "2").unwrap();
    let deployed = pods.ctl(&["deploy", "--yes"]).expect(0).output();
    assert!(deployed.contains("raise the cluster version"), "{deployed}");
    fs::remove_file(pods.cluster.path("bin/slow")).unwrap();

    let key = pods.folder("paxos-1").join("root/var/lib/paxos/keys/node_key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o660)).unwrap();
    pods.ctl(&["restart", "paxos-1"]).expect(0);
    assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of pods"]
fn a_problem_of_a_pod_is_reported_with_its_remedy() {
    let _permit = permit::ordinary();
    let Some(pods) = Pods::started() else { return };
    // One working pod is enough, so each of the others gets a different problem.
    let hosts = ["paxos-0", "paxos-1", "paxos-2", "paxos-3"].into_iter().zip(1..);
    let hosts = hosts.map(|(pod, id)| format!("    {pod}: {{paxos_id: {id}, paxos_port: {id}}}\n"));
    pods.write_inventory(&hosts.collect::<String>());
    fs::remove_file(pods.folder("paxos-1").join("root/usr/bin/paxos")).unwrap();
    fs::write(pods.folder("paxos-2").join("hangs"), "").unwrap();
    poll_until("the first runs", || pods.pid("paxos-0"));
    let status = pods.ctl(&["status"]).expect(69).stdout();
    for (pod, part) in [
        ("paxos-0", "it is waiting for credentials"),
        ("paxos-1", "executable file not found"),
        ("paxos-2", "timed out waiting for a response"),
        ("paxos-3", "pods \"paxos-3\" not found"),
    ] {
        let line = status.lines().find(|line| line.starts_with(&format!("{pod}: ")));
        assert!(line.is_some_and(|line| line.contains(part)), "{pod}: {status}");
    }
    let absent = pods.ctl(&["exec", "--limit", "paxos-3", "--", "paxos", "version"]);
    let absent = absent.expect(1).output();
    assert!(absent.contains("not found; ") && !absent.contains("exit 1"), "{absent}");
    let empty = pods.cluster.path("nothing but a shell");
    fs::create_dir(&empty).unwrap();
    symlink("/bin/sh", empty.join("sh")).unwrap();
    let without = run(pods.cluster.ctl_command(&["deploy", "--yes"]).env("PATH", empty), b"");
    assert!(
        without.code() != 0 && without.output().contains("install kubectl"),
        "{}",
        without.output()
    );
}

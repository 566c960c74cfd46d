//! Three simulated Kubernetes pods, each of which runs a node.
//!
//! Each pod is a directory. Its container is a process in separate namespaces, whose file system
//! holds the binary, its libraries, a ConfigMap and a volume. The node is PID 1, so the container's
//! other processes die with it. The script `kubelet` in this folder restarts the node, and the
//! script `kubectl` runs commands in the container.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use support::skip::skip;
use support::{CLUSTER, ChildGuard, Cluster, CommandOutput, free_port, paxos_ctl, poll_until, run};

pub const PODS: [&str; 3] = ["paxos-0", "paxos-1", "paxos-2"];

/// The UID and GID of the containers when the tests run as root.
const OWNER: u32 = 65_532;

/// The folder with the fake `kubectl` and `kubelet`.
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/pods");

/// The pods and their cluster. `kubelets` is dropped first, so that killed nodes are not restarted.
pub struct Pods {
    kubelets: Vec<ChildGuard>,
    pub cluster: Cluster,
}

fn namespaces_are_available() -> bool {
    let user_flag =
        if rustix::process::geteuid().is_root() { "--mount" } else { "--map-root-user" };
    let mut probe = Command::new("unshare");
    let probe =
        probe.args([user_flag, "--mount", "--pid", "--fork", "--mount-proc", "nsenter", "-V"]);
    probe.output().is_ok_and(|output| output.status.success())
}

impl Pods {
    /// Starts three pods whose nodes wait for keys. Returns `None` if namespaces are unavailable.
    pub fn start() -> Option<Pods> {
        if !namespaces_are_available() {
            skip("namespaces cannot be created, or nsenter is not installed");
            return None;
        }
        let mut pods = Pods { kubelets: Vec::new(), cluster: Cluster::undeployed(PODS.into()) };
        let ports = PODS.map(|_| free_port());
        pods.write_inventory(PODS.into_iter().zip(ports));
        pods.copy_script("kubectl");
        for (pod, port) in PODS.iter().zip(ports) {
            pods.create_file_system(pod, &settings(pod, port, ports));
            pods.run_kubelet(pod);
        }
        Some(pods)
    }

    /// Writes an inventory with these pods and ports.
    pub fn write_inventory<'a>(&self, pods: impl Iterator<Item = (&'a str, u16)>) {
        let hosts: String = pods
            .zip(1..)
            .map(|((pod, port), id)| format!("    {pod}: {{paxos_id: {id}, paxos_port: {port}}}\n"))
            .collect();
        // The context's name looks like a flag, to check that `paxos-ctl` passes it safely.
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
        fs::copy(Path::new(SCRIPTS).join(name), folder.join(name)).unwrap();
    }

    /// Returns the pod's directory. Its subdirectory `root` is the container's file system.
    pub fn folder(&self, pod: &str) -> PathBuf {
        self.cluster.path("bin/demo").join(pod)
    }

    /// Creates a pod's file system: the image contents, the ConfigMap and the volume.
    fn create_file_system(&self, pod: &str, settings: &str) {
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
        // A real kubelet also mounts a ConfigMap as symbolic links through `..data`.
        fs::write(root.join("etc/paxos/..1/config.yaml"), settings).unwrap();
        symlink("..1", root.join("etc/paxos/..data")).unwrap();
        symlink("..data/config.yaml", root.join("etc/paxos/config.yaml")).unwrap();
        // The volume is group-writable and setgid, as in a pod with an `fsGroup`.
        let volume = root.join("var/lib/paxos");
        fs::set_permissions(&volume, fs::Permissions::from_mode(0o2775)).unwrap();
        if rustix::process::geteuid().is_root() {
            chown(&volume, None, Some(OWNER)).unwrap();
            fs::set_permissions(&volume, fs::Permissions::from_mode(0o2775)).unwrap();
        }
    }

    fn run_kubelet(&mut self, pod: &str) {
        let mut kubelet = Command::new(Path::new(SCRIPTS).join("kubelet"));
        let kubelet = kubelet.arg(self.folder(pod)).stdin(Stdio::null());
        self.kubelets.push(ChildGuard(kubelet.spawn().unwrap()));
    }

    /// Returns the PID of the pod's node, if its container is running.
    pub fn pid(&self, pod: &str) -> Option<String> {
        fs::read_to_string(self.folder(pod).join("pid")).ok()
    }

    /// Waits until the containers of all pods are running.
    pub fn wait_until_running(&self) {
        poll_until("all containers run", || {
            PODS.iter().all(|pod| self.pid(pod).is_some()).then_some(())
        });
    }

    /// Returns a `PATH` in which the fake `kubectl` comes first.
    fn search_path(&self) -> OsString {
        let others = std::env::var_os("PATH").unwrap();
        let folders = std::env::split_paths(&others);
        std::env::join_paths([self.cluster.path("bin")].into_iter().chain(folders)).unwrap()
    }

    /// Runs `paxos-ctl ARGS…` with the fake `kubectl`.
    #[track_caller]
    pub fn ctl(&self, args: &[&str]) -> CommandOutput {
        run(self.cluster.ctl_command(args).env("PATH", self.search_path()), b"")
    }

    /// Runs `paxos-ctl keys ARGS…` with the fake `kubectl`.
    #[track_caller]
    pub fn keys(&self, args: &[&str]) -> CommandOutput {
        self.subcommand("keys", args)
    }

    /// Runs `paxos-ctl GROUP ARGS…`, where the first argument is a subcommand of the group.
    #[track_caller]
    pub fn subcommand(&self, group: &str, args: &[&str]) -> CommandOutput {
        let inventory = self.cluster.path("inventory.yaml");
        let mut command = Command::new(&self.cluster.program);
        command.arg("--keys-dir").arg(self.cluster.path("keys")).arg(group).args(args);
        run(command.env("PAXOS_INVENTORY", inventory).env("PATH", self.search_path()), b"")
    }

    /// Runs a command on a node with the standard OpenSSH client.
    #[track_caller]
    pub fn ssh(&self, pod: &str, args: &str) -> CommandOutput {
        let mut ssh = self.cluster.ssh_with(&self.cluster.path("keys/ssh_config"));
        run(ssh.arg(pod).args(args.split(' ')).env("PATH", self.search_path()), b"")
    }
}

/// Prints the ends of the logs if a test fails.
impl Drop for Pods {
    fn drop(&mut self) {
        for pod in PODS.iter().filter(|_| std::thread::panicking()) {
            let log = fs::read_to_string(self.folder(pod).join("log")).unwrap_or_default();
            let skipped = log.lines().count().saturating_sub(40);
            let last: Vec<&str> = log.lines().skip(skipped).collect();
            eprintln!("--- the end of {pod}'s log\n{}", last.join("\n"));
        }
    }
}

/// Returns the settings file of a pod's node, as it would be stored in a ConfigMap.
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

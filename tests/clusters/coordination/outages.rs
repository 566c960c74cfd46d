//! Tests how long-running operations, such as watches, survive outages, compactions, restores and
//! new clusters. Every combination of a [`ClientKind`] and an [`Operation`] must recover from each
//! [`Event`], or fail with an error that names the cause. [`expected_error`] encodes the table in
//! `docs/reference/outages.md`.
//!
//! Each test starts a one-node cluster with all combinations running, causes one event, changes the
//! data, and checks what each client has logged. To cut the clients off, the node is restarted on
//! another port. The test itself uses the node's local socket.

use super::{Background, sh, shell};
use crate::permit;
use ClientKind::{Command, Python, Rust, SidecarCommand, SidecarHttp, SidecarPython};
use Operation::{Lock, Observe, Register, View, Watch};
use paxos_ssh_client::{Client, Error, KeyRange, LockOptions, WatchOptions};
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::Write;
use std::sync::LazyLock;
use std::time::Duration;
use support::skip::has_python_client;
use support::{
    ALL_ROLES, COMMAND_TIMEOUT, Cluster, Quorums, free_port, inventory, poll_until, poll_within,
};
use tokio::runtime::Runtime;

const NODE: &str = "node1";
const TTL_SECONDS: u64 = 4;
// Parts of the expected error messages.
const REPLACED: &str = "the cluster was replaced";
/// Advances the revision further than the clients do during a test.
const MANY_WRITES: &str = "seq 200 | sed 's/^/put other /' | paxos batch --window 200";

/// The `paxos` command or a client library, connected directly or through a sidecar (a local
/// proxy). `SidecarHttp` is `curl` on the sidecar's HTTP API.
#[derive(Debug, Clone, Copy, PartialEq)]
enum ClientKind {
    Command,
    Rust,
    Python,
    SidecarCommand,
    SidecarPython,
    SidecarHttp,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Operation {
    Watch,
    /// Keeps a local copy of a key up to date.
    View,
    /// Waits for a lock.
    Lock,
    /// Follows the leader of an election.
    Observe,
    /// Keeps a key present while a service runs.
    Register,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    Outage,
    Compaction,
    Restore,
    /// The cluster is destroyed and deployed again.
    NewCluster,
}

/// The clients that can run on this machine.
static KINDS: LazyLock<Vec<ClientKind>> = LazyLock::new(|| {
    let mut kinds = vec![Command, Rust, SidecarCommand, SidecarHttp];
    if has_python_client() {
        kinds.extend([Python, SidecarPython]);
    }
    kinds
});

/// Returns all combinations. The HTTP API offers no views or registrations.
fn combinations() -> impl Iterator<Item = (ClientKind, Operation)> {
    let of_kind = |kind| [Watch, View, Lock, Observe, Register].map(|operation| (kind, operation));
    KINDS
        .iter()
        .copied()
        .flat_map(of_kind)
        .filter(|pair| !matches!(pair, (SidecarHttp, View | Register)))
}

/// Returns part of the error with which the operation must fail, or `None` if it must recover.
fn expected_error(kind: ClientKind, operation: Operation, event: Event) -> Option<&'static str> {
    match (kind, operation, event) {
        (_, Watch, Event::Compaction) => Some("the history is compacted"),
        (_, Watch, Event::Restore | Event::NewCluster) | (SidecarHttp, Lock, Event::NewCluster) => {
            Some(REPLACED)
        }
        // An HTTP client manages its own lease, so the sidecar cannot queue again for it.
        (SidecarHttp, Lock, Event::Outage) => Some("the lease or lock is lost"),
        _ => None,
    }
}

/// Runs the operation with the Rust client, and logs everything that it receives.
async fn run_in_rust(client: Client, operation: Operation, mut log: &File) -> Result<(), Error> {
    let ttl = Duration::from_secs(TTL_SECONDS);
    match operation {
        Watch => {
            let options = WatchOptions::default().initial();
            let mut events = client.watch(KeyRange::key("k"), options).await?;
            while let Some(event) = events.next().await {
                writeln!(log, "{:?}", event?).unwrap();
            }
        }
        View => {
            let mut view = client.view("k");
            loop {
                view.changed().await?;
                writeln!(log, "{:?}", view.items()).unwrap();
            }
        }
        Lock => {
            let lock = client.lock("locks/Rust", LockOptions::default().ttl(ttl)).await?;
            writeln!(log, "token {}", lock.token()).unwrap();
        }
        Observe => {
            let mut leaders = client.observe("election");
            while let Some(leader) = leaders.next().await {
                writeln!(log, "{:?}", leader?).unwrap();
            }
        }
        Register => {
            let _registration = client.register("services/Rust", "up", ttl).await?;
            std::future::pending::<()>().await;
        }
    }
    Ok(())
}

/// Returns the `paxos` or `curl` command that runs the operation.
fn command_line(kind: ClientKind, operation: Operation) -> String {
    const CURL: &str = "curl -sSN --noproxy '*' --unix-socket http.sock http://localhost/v1";
    let route = if kind == Command { "-F ssh_config" } else { "--socket sidecar.sock" };
    let paxos = format!("env -u PAXOS_SSH_CONFIG paxos {route} --timeout 20s -o json");
    match (kind, operation) {
        (SidecarHttp, Watch) => format!("{CURL}/watch/k'?initial=true&timeout=20s'"),
        (SidecarHttp, Lock) => format!(
            "{CURL}/lease'?ttl=1h&id=b001' http://localhost/v1/lock/locks/{kind:?}'?lease=b001' \
             -d ''"
        ),
        (SidecarHttp, Observe) => format!("{CURL}/election/election'?timeout=20s'"),
        (_, Watch) => format!("{paxos} watch k --initial"),
        (_, View) => format!("{paxos} watch k -- cat"),
        (_, Lock) => format!("{paxos} lock locks/{kind:?} --ttl {TTL_SECONDS}s"),
        (_, Observe) => format!("{paxos} elect election --observe"),
        (_, Register) => {
            format!("{paxos} register services/{kind:?} up --ttl {TTL_SECONDS}s -- cat")
        }
    }
}

/// A cluster and its clients. Each combination logs what it receives to the file `KIND.OPERATION`.
struct Fixture {
    processes: Vec<Background>,
    python_clients: Vec<Background>,
    runtime: Runtime,
    cluster: Cluster,
    /// The port that the clients know.
    port: u16,
    /// The port on which the node listens while the clients are cut off.
    hidden_port: u16,
}

fn inventory_at(port: u16) -> String {
    inventory(&[(NODE, ALL_ROLES)], &[port], Quorums::Majority)
}

impl Fixture {
    fn deploy() -> Fixture {
        let (cluster, port, hidden_port) =
            (Cluster::undeployed(vec![NODE]), free_port(), free_port());
        cluster.deploy_inventory(&inventory_at(port));
        Fixture {
            processes: Vec::new(),
            python_clients: Vec::new(),
            runtime: Runtime::new().unwrap(),
            cluster,
            port,
            hidden_port,
        }
    }

    /// Runs a script in which `paxos` uses the node's local socket, and returns its output.
    #[track_caller]
    fn run_as_admin(&self, script: &str) -> String {
        let socket = self.cluster.directory(NODE).join("paxos.sock");
        let paxos = format!("command paxos --socket {} --timeout 20s \"$@\"", socket.display());
        let script = format!("set -e; unset PAXOS_SSH_CONFIG; paxos() {{ {paxos}; }}; {script}");
        sh(&self.cluster, &script).expect(0).stdout()
    }

    #[track_caller]
    fn wait_for_count(&self, prefix: &str, count: usize) {
        poll_until(&format!("{prefix} has {count} keys"), || {
            let counted = self.run_as_admin(&format!("paxos list {prefix} --count"));
            (counted.trim() == count.to_string()).then_some(())
        });
    }

    fn log(&self, kind: ClientKind, operation: Operation) -> Option<String> {
        fs::read_to_string(self.cluster.path(&format!("{kind:?}.{operation:?}"))).ok()
    }

    #[track_caller]
    fn wait_for_log(&self, kind: ClientKind, operation: Operation, text: &str) -> String {
        poll_within(COMMAND_TIMEOUT / 2, &format!("{kind:?}.{operation:?} shows {text:?}"), || {
            self.log(kind, operation).filter(|log| log.contains(text))
        })
    }

    fn start_clients(&mut self) {
        // `KINDS` reports a missing Python client only for the first test that reads it.
        has_python_client();
        let cluster = &self.cluster;
        let sidecar = "paxos sidecar --ssh-config ssh_config --socket $PWD/sidecar.sock \
                       --api-socket $PWD/http.sock 2>sidecar.log";
        self.processes.push(Background::sh(cluster, sidecar));
        let ready = "env -u PAXOS_SSH_CONFIG paxos --socket sidecar.sock health --ready";
        poll_until("the sidecar is ready", || (sh(cluster, ready).code() == 0).then_some(()));
        let client = Client::open(cluster.ssh_config()).unwrap();
        for (kind, operation) in combinations() {
            let log = format!("{kind:?}.{operation:?}");
            match kind {
                Rust => {
                    let client = client.with_timeout(Duration::from_secs(20));
                    let mut log = File::create(cluster.path(&log)).unwrap();
                    self.runtime.spawn(async move {
                        if let Err(error) = Box::pin(run_in_rust(client, operation, &log)).await {
                            writeln!(log, "error: {error}").unwrap();
                        }
                    });
                }
                Command | SidecarCommand | SidecarHttp => {
                    let line = format!("{} >{log} 2>&1", command_line(kind, operation));
                    self.processes.push(Background::sh(cluster, &line));
                }
                // One process runs all operations of a Python client.
                Python | SidecarPython if operation == Watch => {
                    let root = env!("CARGO_MANIFEST_DIR");
                    let line = format!("exec python3 -B \"$0\" {kind:?} {TTL_SECONDS}");
                    let mut python = shell(cluster, &line);
                    python.arg(format!("{root}/tests/clusters/coordination/outages.py"));
                    python.env("PYTHONPATH", format!("{root}/examples"));
                    self.python_clients.push(Background::start(&mut python));
                }
                Python | SidecarPython => {}
            }
        }
    }

    /// Writes the initial data and takes all locks with the lease `a001`. Then starts the clients,
    /// and waits until each has seen the data, joined its lock's queue or registered its key.
    fn with_clients(mut self) -> Fixture {
        self.run_as_admin("paxos lease grant 1h --id a001");
        self.run_as_admin("paxos put k old-value; paxos elect election old-value --lease a001");
        for kind in KINDS.iter() {
            self.run_as_admin(&format!("paxos lock locks/{kind:?} --lease a001"));
        }
        self.start_clients();
        for (kind, operation) in combinations() {
            match operation {
                Watch | View | Observe => _ = self.wait_for_log(kind, operation, "old-value"),
                Lock => self.wait_for_count(&format!("locks/{kind:?}/"), 2),
                Register => self.wait_for_count(&format!("services/{kind:?}"), 1),
            }
        }
        self
    }

    /// Restarts the node on another port, and waits until it serves requests.
    fn move_node(&self, from: u16, to: u16) {
        self.cluster.kill(NODE);
        let path = self.cluster.directory(NODE).join("config.yaml");
        let settings = fs::read_to_string(&path).unwrap();
        fs::write(path, settings.replace(&format!(":{from}"), &format!(":{to}"))).unwrap();
        self.cluster.start_node(NODE);
        self.run_as_admin("paxos list --limit 1");
    }

    /// Pauses or resumes the Python clients. They start an `ssh` process for every retry, which
    /// would slow down the node's startup and other tests.
    fn signal_python(&self, signal: Signal) {
        for client in &self.python_clients {
            client.signal(signal);
        }
    }

    fn disconnect(&self) {
        self.signal_python(Signal::STOP);
        self.move_node(self.port, self.hidden_port);
    }

    fn reconnect(&self) {
        self.signal_python(Signal::STOP);
        self.move_node(self.hidden_port, self.port);
        self.signal_python(Signal::CONT);
    }

    /// Destroys the cluster, and runs `paxos-ctl` to create one that the clients cannot reach yet.
    fn replace_cluster(&self, arguments: &[&str]) {
        self.signal_python(Signal::STOP);
        self.cluster.ctl(&["destroy", "--confirm", support::CLUSTER]).expect(0);
        self.cluster.edit_inventory(|_| inventory_at(self.hidden_port));
        self.cluster.ctl(arguments).expect(0);
    }

    /// Makes the changes that the clients must notice: a new value, a new leader and free locks.
    fn change_data(&self) {
        self.run_as_admin("paxos put k new-value; paxos lease revoke a001 || true");
        self.run_as_admin(
            "paxos lease grant 1h --id a002; paxos elect election new-value --lease a002",
        );
    }

    /// Waits until every client has either recovered from `event` or logged the expected error.
    fn check(&self, event: Event) {
        for (kind, operation) in combinations() {
            match (expected_error(kind, operation, event), operation) {
                (Some(cause), _) => {
                    let log = self.wait_for_log(kind, operation, cause);
                    assert!(log.contains("error") && !log.contains("new-value"), "{log}");
                }
                (None, Watch | View | Observe) => {
                    _ = self.wait_for_log(kind, operation, "new-value")
                }
                (None, Lock) => _ = self.wait_for_log(kind, operation, "token"),
                (None, Register) => {
                    // The key may have survived the event, so check that it is still maintained.
                    let key = format!("services/{kind:?}");
                    self.wait_for_count(&key, 1);
                    self.run_as_admin(&format!("paxos delete {key} || true"));
                    self.wait_for_count(&key, 1);
                }
            }
        }
    }
}

impl Drop for Fixture {
    /// Prints the logs if the test has failed.
    fn drop(&mut self) {
        for (kind, operation) in combinations().filter(|_| std::thread::panicking()) {
            eprintln!("{kind:?}.{operation:?}: {}", self.log(kind, operation).unwrap_or_default());
        }
    }
}

#[test]
fn clients_handle_an_outage_that_is_longer_than_the_ttl() {
    let _permit = permit::ordinary();
    let fixture = Fixture::deploy().with_clients();
    fixture.disconnect();
    fixture.signal_python(Signal::CONT);
    // Nothing renews the HTTP client's lease, so its TTL is long and its expiry is simulated.
    fixture.run_as_admin("paxos lease revoke b001");
    // Wait until the other clients' leases have expired, and only the locks of `a001` are left.
    fixture.wait_for_count("services/", 0);
    fixture.wait_for_count("locks/", KINDS.len());
    fixture.change_data();
    fixture.reconnect();
    fixture.check(Event::Outage);
}

#[test]
fn clients_handle_a_compaction() {
    let _permit = permit::ordinary();
    let fixture = Fixture::deploy().with_clients();
    fixture.disconnect();
    fixture.change_data();
    fixture.run_as_admin("paxos compact $(paxos put other v -o json | tr -dc 0-9)");
    // A restarted node applies its last entry only after an election. Add more entries, so that no
    // watch can catch up before the compaction is applied again.
    fixture.run_as_admin("for n in 1 2 3; do paxos put other $n; done");
    fixture.reconnect();
    fixture.check(Event::Compaction);
}

#[test]
fn clients_handle_a_restore() {
    let _permit = permit::ordinary();
    let fixture = Fixture::deploy().with_clients();
    let backup = fixture.cluster.path("backup").display().to_string();
    fixture.cluster.ctl(&["backup", &backup]).expect(0);
    fixture.replace_cluster(&["restore", &backup, "--yes"]);
    fixture.change_data();
    fixture.reconnect();
    fixture.check(Event::Restore);
}

#[test]
#[ignore = "long, so .ci/run runs it; see clients_handle_a_restore"]
fn clients_handle_a_new_cluster_with_a_higher_revision() {
    let _permit = permit::ordinary();
    let fixture = Fixture::deploy().with_clients();
    fixture.replace_cluster(&["deploy", "--yes"]);
    // These leases get the IDs that the old cluster assigned first. No client may adopt one.
    fixture.run_as_admin("for n in $(seq 8); do paxos lease grant 1h; done >leases");
    fixture.change_data();
    fixture.run_as_admin(MANY_WRITES);
    fixture.reconnect();
    fixture.check(Event::NewCluster);
    assert_eq!(fixture.run_as_admin("paxos export services/ | grep -f leases || true"), "");
}

#[test]
#[ignore = "long, so .ci/run runs it; see clients_handle_a_restore"]
fn clients_handle_a_new_cluster_with_a_lower_revision() {
    let _permit = permit::ordinary();
    let fixture = Fixture::deploy();
    fixture.run_as_admin(MANY_WRITES);
    let fixture = fixture.with_clients();
    fixture.replace_cluster(&["deploy", "--yes"]);
    fixture.reconnect();
    fixture.change_data();
    fixture.check(Event::NewCluster);
}

#[test]
#[ignore = "long: the Rust client waits 30 s for new credentials"]
fn clients_with_old_credentials_report_that_the_new_cluster_is_not_trusted() {
    let _permit = permit::ordinary();
    let fixture = Fixture::deploy();
    // Give the clients a copy of the credentials, which the new deployment does not replace.
    fixture.run_as_admin("cp -a keys copied; sed -i 's,/keys/,/copied/,' ssh_config");
    let fixture = fixture.with_clients();
    fixture.replace_cluster(&["deploy", "--yes"]);
    fixture.reconnect();
    for operation in [Watch, Lock, Observe] {
        for kind in [Command, Rust] {
            fixture.wait_for_log(kind, operation, "is not trusted");
        }
        if KINDS.contains(&Python) {
            fixture.wait_for_log(Python, operation, "verification failed");
        }
    }
    fixture.run_as_admin("grep 'is not trusted' sidecar.log");
}

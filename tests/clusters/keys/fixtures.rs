//! Fixtures for the tests of keys and certificates. They log in with particular credentials, run
//! `paxos-ctl` with another keys directory, and show whether nodes or clients were disturbed.

use crate::exit;
use paxos_ssh_controller::keys::Issuer;
use paxos_ssh_controller::keys::signers::nobody;
use paxos_ssh_interface::transport::pki::certify::PersonGrant;
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};
use support::{CLUSTER, ChildGuard, Cluster, CommandOutput, paxos_ctl, poll_until, run};

/// Returns the PID of each node. If the PIDs stay the same, no node was restarted.
pub fn pids(cluster: &Cluster) -> Vec<Option<u32>> {
    cluster.nodes.iter().map(|node| cluster.pid(node)).collect()
}

/// Returns the epoch of each node's active trust bundle.
pub fn epochs(cluster: &Cluster) -> Vec<Value> {
    let epoch = |node: &&str| cluster.status(node).map(|status| status["bundle"]["epoch"].clone());
    cluster.nodes.iter().map(|node| epoch(node).unwrap_or_default()).collect()
}

/// Copies the keys directory, as a second operator of the cluster would.
pub fn copy_keys_directory(cluster: &Cluster, copy: &Path) {
    run(Command::new("cp").arg("-a").arg(cluster.path("keys")).arg(copy), b"").expect(0);
}

/// Runs `paxos-ctl ARGS` with `keys` as its keys directory.
pub fn ctl_with_keys(cluster: &Cluster, keys: &Path, args: &[&str]) -> CommandOutput {
    let mut command = Command::new(paxos_ctl());
    command.env("XDG_STATE_HOME", cluster.path("state")).args(args);
    run(command.arg("-i").arg(cluster.path("inventory.yaml")).arg("--keys-dir").arg(keys), b"")
}

/// Returns whether the node accepts a certificate of `name` from the keys directory `directory`.
pub fn is_accepted(cluster: &Cluster, directory: &str, name: &str) -> bool {
    let config = cluster.path(directory).join(format!("people/{name}.ssh_config"));
    run(cluster.ssh_with(&config).args(["node1", "paxos", "version"]), b"").code() == 0
}

/// Builds an `ssh` command that logs in with the certificate that was issued to `person`.
pub fn ssh_as(cluster: &Cluster, person: &str) -> Command {
    let people = cluster.path("keys").join("people");
    let text = fs::read_to_string(cluster.ssh_config()).unwrap();
    let config = cluster.path(&format!("ssh_config.{person}"));
    let operator = people.join("operator").display().to_string();
    let their_key = people.join(person).display().to_string();
    fs::write(&config, text.replace(&operator, &their_key)).unwrap();
    cluster.ssh_with(&config)
}

/// An open connection to a node: `ssh NODE paxos batch`, which executes one request per input line.
pub struct Batch {
    child: ChildGuard,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Batch {
    /// Logs in as `person`, and makes a first write.
    pub fn start(cluster: &Cluster, person: &str, node: &str) -> Batch {
        let mut command = ssh_as(cluster, person);
        command.arg(node).args(["paxos", "batch"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("ssh starts");
        let input = child.stdin.take().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let mut batch = Batch { child: ChildGuard(child), input, output };
        batch.assert_can_write();
        batch
    }

    /// Asserts that a write on this connection succeeds.
    #[track_caller]
    pub fn assert_can_write(&mut self) {
        self.input.write_all(b"put /k v\n").unwrap();
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        assert!(line.contains("\"ok\":true"), "{line:?}");
    }

    /// Waits until the node closes the connection, and returns the exit code of `ssh`.
    #[track_caller]
    pub fn wait_for_disconnect(&mut self) -> i32 {
        let status = poll_until("ssh has exited", || self.child.0.try_wait().unwrap());
        let mut rest = String::new();
        self.output.read_to_string(&mut rest).unwrap();
        assert_eq!(rest, "", "there is no further response");
        status.code().unwrap_or(-1)
    }
}

/// Runs `keys rotate` for the CA `role` (or for `root`), with JSON output and these further flags.
pub fn rotate(cluster: &Cluster, role: &str, flags: &[&str]) -> CommandOutput {
    let args = [&["rotate", "--ca", role, "-o", "json"], flags].concat();
    cluster.keys(&args)
}

/// Logs in to node1 with the file `to` of the keys directory in place of the file `from`.
pub fn login_with(cluster: &Cluster, from: &str, to: &str) -> CommandOutput {
    let text = fs::read_to_string(cluster.ssh_config()).unwrap();
    let keys = cluster.path("keys");
    let path = |name: &str| keys.join(name).display().to_string();
    assert!(text.contains(&path(from)), "{text}");
    let config = cluster.path("ssh_config.other");
    fs::write(&config, text.replace(&path(from), &path(to))).unwrap();
    run(cluster.ssh_with(&config).args(["node1", "paxos", "health"]), b"")
}

/// Runs `work` while writing through node2, with a new login for each write. No write may fail.
/// Returns the number of writes.
pub fn while_writing(cluster: &Cluster, work: impl FnOnce()) -> usize {
    /// Stops the writer even if `work` panics, so that its thread can be joined.
    struct StopOnDrop<'a>(&'a AtomicBool);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (should_stop, writes) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|threads| {
        let _stop = StopOnDrop(&should_stop);
        threads.spawn(|| {
            while !should_stop.load(Ordering::Relaxed) {
                let next = writes.fetch_add(1, Ordering::Relaxed) + 1;
                let put = format!("paxos put /writes {next} --request-id rotation-{next}");
                let first = cluster.ssh("node2", &put);
                // A connection that uses the old certificate is closed when the old CA is dropped.
                // The client retries, and the write is not applied twice.
                if first.code() == exit::SSH_FAILED {
                    cluster.ssh("node2", &put).expect(0);
                } else {
                    first.expect(0);
                }
            }
        });
        work();
    });
    writes.into_inner()
}

/// Issues a certificate as release 0.6.0 does, which leaves the name's wider certificates valid.
/// The name must already have a key.
pub fn issue_without_revoking(cluster: &Cluster, name: &str, role: &str, lifetime: Duration) {
    let keys = cluster.path("keys");
    let key = fs::read_to_string(keys.join(format!("people/{name}.pub"))).unwrap();
    let grant = PersonGrant {
        name: name.to_owned(),
        rights: role.parse().unwrap(),
        source_addresses: None,
        force_command: None,
    };
    let issuer = Issuer::open_or_init(&keys, CLUSTER, nobody).unwrap();
    issuer.issue(&grant, lifetime, Some(&key), SystemTime::now()).unwrap();
}

//! Tests that running clients and sidecars move to renewed certificates and to new CAs without
//! losing a request, a lock or an event, and that they lose all three without a renewal.
//!
//! All clients log in as the user `app`, with the files in the keys directory.

mod workloads;

use crate::coordination::{Background, one_node, sh, shell};
use crate::{exit, permit};
use paxos_ssh_client::Client;
use paxos_ssh_client::endpoint::NodeEndpoint;
use paxos_ssh_interface::transport::client::credentials::load_certificate;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use support::skip::has_python_client;
use support::{Cluster, poll_until, poll_within};
use workloads::Report;

const CONFIG: &str = "keys/people/app.ssh_config";
const SOCKET: &str = "sidecar.sock";

const CLIENTS: [&str; 5] = ["rust", "rust-sidecar", "python", "python-sidecar", "commands"];

/// The lifetime of a first certificate. It is long enough to start all clients on a busy machine.
const BRIEF: &str = "20s";

/// The exit code of a rotation that waits until the users have their new files.
const ROTATION_PAUSED: i32 = 2;

fn issue(cluster: &Cluster, lifetime: &str) {
    cluster.keys(&["issue", "app", "--role", "write", "--valid", lifetime]).expect(0);
}

fn expiry(cluster: &Cluster) -> SystemTime {
    let certificate = load_certificate(&cluster.path("keys/people/app-cert.pub")).unwrap();
    UNIX_EPOCH + Duration::from_secs(certificate.valid_before())
}

fn wait_until(time: SystemTime) {
    let has_come = || (SystemTime::now() >= time).then_some(());
    poll_within(Duration::from_secs(120), "the time has come", has_come);
}

/// Renews the certificate of `app` if it is due.
fn renew(cluster: &Cluster) {
    cluster.keys(&["renew", "--person", "app"]).expect(0);
}

fn rotate(cluster: &Cluster, ca: &str) {
    let mut output = cluster.keys(&["rotate", "--ca", ca]);
    // A rotation has three steps, so it can pause twice.
    for _ in 0..2 {
        if output.code() == ROTATION_PAUSED {
            renew(cluster);
            output = cluster.keys(&["resume"]);
        }
    }
    output.expect(0);
}

/// Starts `paxos batch` over SSH and through the sidecar.
fn start_batches(cluster: &Cluster) -> [Background; 2] {
    [format!("-F {CONFIG}"), format!("--socket {SOCKET}")].map(|route| {
        let mut batch =
            Background::start(&mut shell(cluster, &format!("exec paxos {route} batch")));
        assert_can_write(&mut batch);
        batch
    })
}

/// Sends a put to the batch, and returns the response.
#[track_caller]
fn write_in(batch: &mut Background) -> String {
    writeln!(batch.process.0.stdin.as_mut().unwrap(), "put batch value").unwrap();
    batch.next_line()
}

#[track_caller]
fn assert_can_write(batch: &mut Background) {
    let response = write_in(batch);
    assert!(response.contains("\"ok\":true"), "{response}");
}

/// Returns the number of the clients' locks that are held.
fn locks_held(cluster: &Cluster) -> usize {
    let count = |name| {
        let shown = cluster.paxos("node1", &format!("lock locks/{name} --show -o json"));
        shown.json()["holders"].as_array().unwrap().len()
    };
    CLIENTS.into_iter().map(count).sum()
}

/// Stops the workloads even if the test panics, so that their threads can be joined.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `scenario` while all [`CLIENTS`] work, and returns their reports in the same order.
fn while_clients_work(cluster: &Cluster, scenario: impl FnOnce()) -> [Report; 5] {
    let config = &cluster.path(CONFIG);
    let socket = &cluster.path(SOCKET);
    let sidecar = format!(
        "exec paxos sidecar --ssh-config {} --socket {} --api-socket {}",
        config.display(),
        socket.display(),
        cluster.path("http.sock").display()
    );
    let _sidecar = Background::start(&mut shell(cluster, &sidecar));
    poll_until("the sidecar serves", || {
        (sh(cluster, &format!("paxos --socket {SOCKET} list")).code() == 0).then_some(())
    });
    let direct = Client::open(config).unwrap();
    let indirect = Client::from_endpoints(vec![NodeEndpoint::Socket(socket.clone())]);
    let stop = &AtomicBool::new(false);
    std::thread::scope(|threads| {
        let stopper = StopOnDrop(stop);
        let clients = [
            threads.spawn(|| workloads::rust(&direct, CLIENTS[0], stop)),
            threads.spawn(|| workloads::rust(&indirect, CLIENTS[1], stop)),
            threads.spawn(|| workloads::python("ssh", config, CLIENTS[2], stop)),
            threads.spawn(|| workloads::python("socket", socket, CLIENTS[3], stop)),
            threads.spawn(|| workloads::commands(cluster, config, CLIENTS[4], stop)),
        ];
        for name in CLIENTS {
            poll_until(&format!("{name} has written"), || {
                (sh(cluster, &format!("paxos get {name}/key")).code() != exit::NOT_FOUND)
                    .then_some(())
            });
        }
        scenario();
        drop(stopper);
        clients.map(|client| client.join().unwrap())
    })
}

fn assert_nothing_is_lost(reports: &[Report]) {
    for (name, report) in CLIENTS.iter().zip(reports) {
        let (writes, events) = (report.written.len(), report.seen.len());
        eprintln!("{name}: {writes} writes, {events} events, lost: {:?}", report.losses());
    }
    assert!(reports.iter().all(|report| report.losses().is_empty()), "a client has lost something");
}

#[test]
fn a_renewal_and_a_new_ca_for_users_lose_nothing() {
    let _permit = permit::ordinary();
    if !has_python_client() {
        return;
    }
    let cluster = one_node();
    issue(&cluster, BRIEF);
    let first_expiry = expiry(&cluster);
    let reports = while_clients_work(&cluster, || {
        let mut batches = start_batches(&cluster);
        issue(&cluster, "1h");
        wait_until(first_expiry + Duration::from_secs(1));
        batches.iter_mut().for_each(assert_can_write);
        drop(batches);
        rotate(&cluster, "operator");
        assert_eq!(locks_held(&cluster), CLIENTS.len());
    });
    assert_nothing_is_lost(&reports);
}

#[test]
#[ignore = "long, so .ci/run runs it; see a_renewal_and_a_new_ca_for_users_lose_nothing"]
fn every_client_loses_its_access_when_its_certificate_expires() {
    let _permit = permit::ordinary();
    if !has_python_client() {
        return;
    }
    let cluster = one_node();
    issue(&cluster, BRIEF);
    let reports = while_clients_work(&cluster, || {
        let [mut over_ssh, mut through_sidecar] = start_batches(&cluster);
        wait_until(expiry(&cluster));
        assert_ne!(over_ssh.wait_for_exit(), Some(0));
        poll_until("the locks have expired", || (locks_held(&cluster) == 0).then_some(()));
        // A sidecar runs each line as a request of its own, so its batch stays open.
        let response = write_in(&mut through_sidecar);
        assert!(response.contains("\"ok\":false"), "{response}");
    });
    for (name, report) in CLIENTS.iter().zip(reports) {
        let losses = report.losses();
        for kind in ["request:", "watch:", "lock:"] {
            assert!(losses.iter().any(|loss| loss.starts_with(kind)), "{name}: {losses:?}");
        }
    }
}

#[test]
fn a_missing_or_repeated_event_counts_as_a_loss() {
    for (seen, is_loss) in [(vec![1, 2], false), (vec![2], true), (vec![1, 1, 2], true)] {
        let report = Report { written: vec![1, 2], seen, errors: Vec::new() };
        assert_eq!(!report.losses().is_empty(), is_loss, "{report:?}");
    }
}

#[test]
#[ignore = "not in CI: it takes eight minutes; see a_renewal_and_a_new_ca_for_users_lose_nothing"]
fn ten_renewals_and_a_rotation_of_every_ca_lose_nothing() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    issue(&cluster, "60s");
    // Renews five times, each in the last third of the lifetime, and outlives each old certificate.
    let renew_five_times = || {
        let mut batches = start_batches(&cluster);
        for _ in 0..5 {
            let old_expiry = expiry(&cluster);
            wait_until(old_expiry - Duration::from_secs(20));
            renew(&cluster);
            let lifetime = expiry(&cluster).duration_since(SystemTime::now()).unwrap();
            assert!(expiry(&cluster) > old_expiry && lifetime <= Duration::from_secs(60));
            wait_until(old_expiry + Duration::from_secs(1));
            batches.iter_mut().for_each(assert_can_write);
        }
    };
    let reports = while_clients_work(&cluster, || {
        renew_five_times();
        for ca in ["host", "peer", "operator", "root"] {
            renew(&cluster);
            rotate(&cluster, ca);
        }
        renew_five_times();
        assert_eq!(locks_held(&cluster), CLIENTS.len());
    });
    assert_nothing_is_lost(&reports);
}

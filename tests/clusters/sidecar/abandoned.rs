//! Tests what becomes of a lock when its client gives up on a request, or the request fails.

use super::http_client::{encode_request, exchange};
use super::{Response, Sidecar};
use crate::coordination::{Background, one_node, sh};
use crate::{exit, permit};
use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::io::Write;
use std::os::unix::net::UnixStream;
use support::{Cluster, poll_until};

/// The ways to release the lock of the client with a given lease.
#[derive(Debug, Clone, Copy)]
enum Release {
    Key,
    Prefix,
    Txn,
    Revoke,
    EtcdUnlock,
    EtcdResign,
    EtcdRange,
    Command,
    Batch,
}

/// The ways to acquire a free lock.
#[derive(Debug, Clone, Copy)]
enum Acquire {
    Lock,
    Election,
    EtcdLock,
    /// The transaction of `concurrency.Mutex` in etcd's Go client.
    EtcdTxn,
    Command,
    Batch,
}

/// A sidecar that also serves etcd's API.
struct Apis(Sidecar);

/// A request whose client gives up when this is dropped.
enum Open {
    Connection { _stream: UnixStream },
    Process { _child: Background },
}

fn encoded(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Returns the key of the client whose lease is `lease`. Each client has its own lock.
fn key_of(lease: u64) -> String {
    format!("job{lease}/{lease:x}")
}

impl Apis {
    fn start(cluster: &Cluster) -> Apis {
        let socket = cluster.path("sidecar/etcd.sock");
        Apis(Sidecar::start(cluster, &["--etcd-socket", socket.to_str().unwrap()]))
    }

    fn etcd_socket(&self) -> UnixStream {
        poll_until("etcd's API is served", || {
            UnixStream::connect(self.0.folder.join("etcd.sock")).ok()
        })
    }

    fn send_to_etcd(&self, method: &str, body: &Value) -> UnixStream {
        let request =
            encode_request(&format!("POST /v3/{method}"), "", body.to_string().as_bytes());
        let mut stream = self.etcd_socket();
        stream.write_all(&request).unwrap();
        stream
    }

    fn grant(&self, lease: u64) -> Response {
        self.0.request(&format!("POST /v1/lease?ttl=1h&id={lease:x}&timeout=30s"))
    }

    fn acquire(&self, how: Acquire, lease: u64) {
        let (name, key) = (format!("job{lease}"), encoded(&key_of(lease)));
        let etcd = |method, body: Value| {
            let target = format!("POST /v3/{method}");
            exchange(self.etcd_socket(), &target, "", body.to_string().as_bytes()).expect(200);
        };
        let http = |kind| {
            self.0.request(&format!("POST /v1/{kind}/{name}?lease={lease:x}")).expect(200);
        };
        let command = format!("lock {name} --lease {lease:x}");
        match how {
            Acquire::Lock => http("lock"),
            Acquire::Election => http("election"),
            Acquire::EtcdLock => etcd("lock/lock", json!({"name": encoded(&name), "lease": lease})),
            Acquire::EtcdTxn => etcd(
                "kv/txn",
                json!({
                    "compare": [{"key": key, "target": "CREATE", "create_revision": 0}],
                    "success": [{"request_put": {"key": key, "lease": lease}}],
                }),
            ),
            Acquire::Command => {
                let args: Vec<_> = command.split(' ').map(str::as_bytes).collect();
                self.0.paxos(&args, b"").expect(0);
            }
            Acquire::Batch => {
                let output = self.0.paxos(&[b"batch"], format!("{command}\n").as_bytes());
                assert_eq!(output.expect(0).json()["ok"], true);
            }
        }
    }

    /// Sends a release without waiting for its response.
    fn begin_release(
        &self,
        how: Release,
        lease: u64,
        token: u64,
        batch: Option<Background>,
    ) -> Open {
        let key = key_of(lease);
        let http = |target: &str, body: &str| self.0.send(target, "", body.as_bytes());
        let _stream = match how {
            Release::Key => http(&format!("DELETE /v1/kv/{key}?timeout=60s"), ""),
            Release::Prefix => http(&format!("DELETE /v1/kv?prefix=job{lease}/&timeout=60s"), ""),
            Release::Txn => {
                let txn = json!({"then": [{"op": "delete", "key": key}]});
                http("POST /v1/txn?timeout=60s", &txn.to_string())
            }
            Release::Revoke => http(&format!("DELETE /v1/lease/{lease:x}?timeout=60s"), ""),
            Release::EtcdUnlock => self.send_to_etcd("lock/unlock", &json!({"key": encoded(&key)})),
            Release::EtcdResign => {
                let leader = json!({"leader": {"key": encoded(&key), "rev": token}});
                self.send_to_etcd("election/resign", &leader)
            }
            Release::EtcdRange => {
                self.send_to_etcd("kv/deleterange", &json!({"key": encoded(&key)}))
            }
            Release::Command => {
                let mut command = self.0.paxos_command();
                command.args(["delete", &key, "--timeout", "10m"]);
                return Open::Process { _child: Background::start(&mut command) };
            }
            Release::Batch => {
                let mut batch = batch.unwrap();
                let input = batch.process.0.stdin.as_mut().unwrap();
                writeln!(input, "delete {key} --timeout 60s").unwrap();
                return Open::Process { _child: batch };
            }
        };
        Open::Connection { _stream }
    }

    /// Starts a batch, and waits until it is served.
    fn open_batch(&self) -> Background {
        let mut batch = Background::start(self.0.paxos_command().arg("batch"));
        writeln!(batch.process.0.stdin.as_mut().unwrap(), "# comment\n\nget none").unwrap();
        batch.next_line();
        batch
    }

    fn wait_for_requests(&self, count: usize) {
        poll_until(&format!("{count} requests are in progress"), || {
            let in_progress = self.0.metric("paxos_sidecar_requests_in_progress");
            (in_progress == count.to_string()).then_some(())
        });
    }
}

fn has_key(cluster: &Cluster, node: &str, key: &str) -> bool {
    cluster.ssh(node, &format!("paxos list {key} --count")).expect(0).stdout() != "0\n"
}

/// Each client sends a release to a node that hangs, gives up, and locks again with the same lease
/// through another node. Then the first node resumes, and finds the releases in its input.
#[test]
fn a_release_in_a_hung_node_does_not_free_the_next_lock() {
    use Release::{EtcdRange, EtcdResign, EtcdUnlock, Key, Prefix, Revoke, Txn};
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let apis = Apis::start(&cluster);
    let status = apis.0.paxos(&[b"status", b"-o", b"json"], b"").json();
    let hung = *cluster.nodes.iter().find(|node| status["node"] == **node).unwrap();
    let other = *cluster.nodes.iter().find(|node| **node != hung).unwrap();
    cluster.ssh(other, &format!("paxos leader transfer {other}")).expect(0);

    let releases = [Key, Prefix, Txn, Revoke, EtcdUnlock, EtcdResign, EtcdRange];
    let releases = [&[Release::Batch, Release::Command], &releases[..]].concat();
    let acquires = [
        Acquire::Lock,
        Acquire::Election,
        Acquire::EtcdLock,
        Acquire::EtcdTxn,
        Acquire::Command,
        Acquire::Batch,
    ];
    let pairs = releases.iter().flat_map(|release| acquires.map(|acquire| (*release, acquire)));
    let clients: Vec<(u64, (Release, Acquire))> = (0x100..).zip(pairs).collect();
    let mut held = Vec::new();
    for (lease, (release, _)) in &clients {
        let target = format!("POST /v1/lease?ttl=1h&id={lease:x}&lock=job{lease}");
        let token = apis.0.request(&target).expect(200).json()["token"].as_u64().unwrap();
        held.push((token, matches!(release, Release::Batch).then(|| apis.open_batch())));
    }

    cluster.signal(hung, Signal::STOP);
    let begin = |((lease, (release, _)), (token, batch)): (&(u64, (Release, Acquire)), _)| {
        apis.begin_release(*release, *lease, token, batch)
    };
    let open: Vec<Open> = clients.iter().zip(held).map(begin).collect();
    poll_until("the sidecar has failed over", || {
        (apis.0.request("GET /v1/kv/none?timeout=2s").status == 404).then_some(())
    });
    drop(open);
    for (lease, (release, acquire)) in &clients {
        // Half of the clients repeat the release. The others find their key still in place.
        if matches!(release, Revoke) {
            apis.0.request(&format!("DELETE /v1/lease/{lease:x}"));
            apis.grant(*lease).expect(200);
        } else if lease % 2 == 0 {
            apis.0.request(&format!("DELETE /v1/kv/{}", key_of(*lease)));
        }
        apis.acquire(*acquire, *lease);
    }

    cluster.signal(hung, Signal::CONT);
    cluster.wait_healthy();
    cluster.ssh(hung, "paxos put after 1 --timeout 30s").expect(0);
    apis.wait_for_requests(0);
    let keys = cluster.ssh(other, "paxos list job --keys-only").expect(0).stdout();
    let lost: Vec<_> = clients.iter().filter(|it| !keys.contains(&key_of(it.0))).collect();
    assert!(lost.is_empty(), "these clients have lost their locks: {lost:?}");
}

#[test]
fn a_cancelled_delete_can_be_retried_and_is_applied_once() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let apis = Apis::start(&cluster);
    let key = key_of(0x100);
    let delete = |timeout: &str| {
        let target = format!("DELETE /v1/kv/{key}?timeout={timeout}");
        apis.0.request_with(&target, "Idempotency-Key: release\r\n", b"")
    };
    apis.grant(0x100).expect(200);
    apis.acquire(Acquire::Lock, 0x100);
    cluster.signal("node1", Signal::STOP);
    delete("1s").expect(504);
    cluster.kill("node1");
    cluster.start_node("node1");
    cluster.wait_healthy();
    // This cancels the delete, whose outcome the sidecar does not know.
    apis.acquire(Acquire::Lock, 0x100);
    delete("20s").expect(200);
    assert!(!has_key(&cluster, "node1", &key));
    apis.acquire(Acquire::Lock, 0x100);
    delete("20s").expect(200);
    assert!(has_key(&cluster, "node1", &key), "the delete was applied twice");
}

#[test]
fn a_release_is_not_sent_once_its_client_has_gone() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let apis = Apis::start(&cluster);
    let releases = [Release::Key, Release::Revoke, Release::EtcdUnlock, Release::Command];
    let clients: Vec<(u64, Release)> = (0x100..).zip(releases).collect();
    for (lease, _) in &clients {
        apis.grant(*lease).expect(200);
        apis.acquire(Acquire::Lock, *lease);
    }
    cluster.kill("node1");
    for (lease, release) in &clients {
        let open = apis.begin_release(*release, *lease, 0, None);
        apis.wait_for_requests(1);
        drop(open);
        apis.wait_for_requests(0);
    }
    cluster.start_node("node1");
    apis.0.request_with("PUT /v1/kv/after?timeout=30s", "", b"1").expect(200);
    for (lease, release) in &clients {
        assert!(has_key(&cluster, "node1", &key_of(*lease)), "{release:?}");
    }
}

#[test]
fn a_batch_may_delete_and_lock_one_key_again_and_again() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let apis = Apis::start(&cluster);
    apis.grant(0xa1).expect(200);
    let round = "lock job --lease a1\n# comment\n\nnonsense\ndelete job/a1\n";
    let input = [round.repeat(20), "delete none\n".repeat(1000), round.to_owned()].concat();
    // The sidecar refuses this last delete, because it has no line end.
    let input = input + "delete job/a1";
    let output = apis.0.paxos(&[b"batch", b"--window=64"], input.as_bytes()).stdout();
    assert_eq!(output.lines().count(), 21 * 3 + 1001);
    // Every delete has had its response, so none of them holds up a lock.
    apis.acquire(Acquire::Lock, 0xa1);
    apis.0.request("POST /v1/lock/job?lease=a1&wait=0s").expect(200);
}

#[track_caller]
fn assert_told_to_revoke(error: &Value, lease: &str) {
    assert_eq!(error["code"], "unknown_outcome", "{error}");
    let hint = error["hint"].as_str().unwrap();
    assert!(hint.contains("lease revoke") && hint.contains(lease), "{error}");
    assert!(!error.to_string().contains("nothing was changed"), "{error}");
}

#[test]
fn a_wait_that_cannot_leave_the_queue_reports_that_and_leaves_later() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let apis = Apis::start(&cluster);
    for lease in 0xa1..=0xa5 {
        apis.grant(lease).expect(200);
    }
    apis.0.request("POST /v1/lock/job?lease=a1").expect(200);
    let wait = |kind, lease| {
        apis.0.send(&format!("POST /v1/{kind}/job?lease={lease}&wait=6s&timeout=3s"), "", b"")
    };
    let waiters = [("a2", wait("lock", "a2")), ("a3", wait("election", "a3"))];
    let etcd = apis.send_to_etcd("lock/lock", &json!({"name": encoded("job"), "lease": 0xa4}));
    let mut command = apis.0.paxos_command();
    command.args("lock job --lease a5 --wait 6s --timeout 3s -o json".split(' '));
    let mut command = Background::start(&mut command);
    let queued =
        || apis.0.request("GET /v1/kv?prefix=job/&count&timeout=30s").json()["count"].clone();
    poll_until("all are in the queue", || (queued() == 5).then_some(()));

    cluster.kill("node1");
    drop(etcd);
    for (lease, waiter) in waiters {
        assert_told_to_revoke(&Response::read(waiter).expect(504).json()["error"], lease);
    }
    let output: Value = serde_json::from_str(&command.next_line()).unwrap();
    assert_told_to_revoke(&output["error"], "a5");
    assert_eq!(command.wait_for_exit(), Some(exit::UNKNOWN_OUTCOME));

    cluster.start_node("node1");
    poll_until("the sidecar's waiters have left", || (queued() == 2).then_some(()));
    let hint = output["error"]["hint"].as_str().unwrap();
    sh(&cluster, &format!("paxos {}", &hint[hint.find("lease revoke").unwrap()..])).expect(0);
    assert_eq!(sh(&cluster, "paxos list job/ --keys-only").stdout(), "job/a1\n");
}

#[test]
fn a_repeated_wait_takes_over_the_key_and_a_shutdown_reports_that_it_stays() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let apis = Apis::start(&cluster);
    for lease in [0xa1, 0xa2] {
        apis.grant(lease).expect(200);
    }
    apis.0.request("POST /v1/lock/job?lease=a1").expect(200);
    let first = apis.0.send("POST /v1/lock/job?lease=a2&wait=5s&timeout=3s", "", b"");
    poll_until("the waiter is in the queue", || has_key(&cluster, "node1", "job/a2").then_some(()));
    cluster.kill("node1");
    Response::read(first).expect(504);
    let second = apis.0.send("POST /v1/lock/job?lease=a2", "", b"");
    cluster.start_node("node1");
    apis.0.request_with("PUT /v1/kv/after?timeout=30s", "", b"1").expect(200);
    apis.0.signal(Signal::TERM);
    assert_told_to_revoke(&Response::read(second).expect(504).json()["error"], "a2");
    assert!(has_key(&cluster, "node1", "job/a2"));
}

//! Exhausts each pool (a bounded resource shared by tenants) and checks that other tenants still
//! work.

use super::bystander;
use super::loads::Load::{self, Calls, Commands, Flood, Unread, Watches};
use super::loads::Rig;
use crate::etcd::{block_on, put};
use crate::permit;
use paxos_ssh::internal::etcd::frames::Format;
use paxos_ssh::internal::etcd::messages::{Contend, Empty, RangeRequest};
use paxos_ssh::internal::etcd::methods::Method;
use rustix::process::Signal;
use std::time::Duration;
use support::poll_within;

/// How long a load may take to fill its pool on a slow machine.
const FILL_MAX: Duration = Duration::from_secs(120);

const BATCH: &str = "node1 paxos batch --window=1024 --timeout=60s";
const IMPATIENT: &str = "node1 paxos batch --window=1024 --timeout=2s";
const IN_ORDER: &str = "node1 paxos batch --window=1";
const RATE: Setup = With("paxos_limits: {noisy: {writes_per_second: 10}}");
const SMALL_STORE: Setup = With("paxos_settings: {store_bytes_max: 32MiB}");

enum Setup {
    Plain,
    /// Adds this line to the inventory.
    With(&'static str),
    /// Stores this number of 1 MiB values.
    Values(usize),
    /// Stores ten thousand small values.
    Keys,
    /// Removes the quorum until the pool is full, so that requests pile up.
    Stalled,
}
use Setup::{Keys, Plain, Stalled, Values, With};

/// Each row has a process, one of its pools, and the setup and load that fill the pool.
#[rustfmt::skip]
const ROWS: &[(&str, &str, Setup, Load)] = &[
    ("node1", "connections", With("paxos_connections_max: 24"), Commands(30, BATCH, |_| None)),
    ("node1", "buffers", Values(8), Commands(16, BATCH, |n| first(n, 8, "list noisy/"))),
    ("node1", "request_memory", Stalled, Flood(70, BATCH, |n| (n == 0).then(|| large_put(n)))),
    ("node2", "watches", Plain, Watches(10, 60, 4000)),
    ("node1", "watch_keys", Plain, Watches(20, 220, 4000)),
    ("node1", "writes", Stalled, Flood(5, BATCH, |n| first(n, 2000, "put noisy/k v"))),
    ("node1", "reads", Stalled, Flood(17, BATCH, |n| first(n, 2000, "get noisy/k"))),
    ("node1", "renewals", Stalled, Flood(66, BATCH, |n| first(n, 1024, "lease renew 1"))),
    ("node1", "large_reads", Keys, Calls(2, 100, Method::Range, sorted_read)),
    ("node1", "large_messages", Values(1), Flood(4, BATCH, |n| first(n, 50, "get noisy/0"))),
    ("node1", "imports", Plain, Commands(3, "node1 paxos import", exported)),
    ("node1", "copies", Values(16), Commands(3, "node1 paxos snapshot save", |_| None)),
    ("node1", "views", Plain, Flood(65, "-tt node1 paxos top", |_| None)),
    ("node1", "request_ids", SMALL_STORE, Flood(1, BATCH, |n| named(format!("{n:0128}")))),
    ("node1", "sessions", Plain, Flood(1, BATCH, |n| named(format!("session-{n:032x}-0-0")))),
    ("node1", "outcomes", SMALL_STORE, Flood(1, BATCH, unacknowledged)),
    ("node1", "store", SMALL_STORE, Flood(1, IN_ORDER, ever_smaller)),
    ("node1", "leases", SMALL_STORE, Flood(1, BATCH, |n| first(n, 70_000, "lease grant 1h"))),
    ("node1", "quota", With("paxos_quotas: {noisy/: 2MiB}"), Flood(1, IN_ORDER, ever_smaller)),
    ("node1", "rate", RATE, Flood(5, IMPATIENT, |n| named(n.to_string()))),
    ("sidecar", "connections", Plain, Calls(64, 1, Method::Range, whole_read)),
    ("sidecar", "waits", Plain, Watches(60, 1, 1)),
    ("sidecar", "watches", Plain, Watches(50, 601, 1)),
    ("sidecar", "requests", Keys, Calls(2, 500, Method::Range, sorted_read)),
    ("sidecar", "request_memory", Plain, Calls(4, 70, Method::Lock, large_lock)),
    ("sidecar", "buffers", Values(1), Unread(5, whole_read)),
    ("sidecar", "large_messages", Values(6), Calls(4, 1, Method::Range, whole_read)),
    ("sidecar", "questions", Plain, Calls(2, 200, Method::Status, empty)),
];

fn first(number: usize, count: usize, line: &str) -> Option<String> {
    (number < count).then(|| line.to_owned())
}

fn large_put(number: usize) -> String {
    format!("put noisy/{number} {}", "x".repeat(1 << 20))
}

fn named(id: String) -> Option<String> {
    Some(format!("put noisy/k v --request-id={id}"))
}

fn unacknowledged(number: usize) -> Option<String> {
    named(format!("session-{:032x}-{}-0", number / 8000, number % 8000))
}

/// Generates puts of decreasing size, so that even the last free bytes are used.
fn ever_smaller(number: usize) -> Option<String> {
    let bytes = [1 << 20, 30_000, 1000, 1].get(number / 40)?;
    Some(format!("put noisy/{number} {}", "x".repeat(*bytes)))
}

fn exported(number: usize) -> Option<String> {
    (number < 10_000).then(|| format!(r#"{{"key":"noisy/{number}","value":"{number}"}}"#))
}

fn of_noisy() -> RangeRequest {
    RangeRequest { key: "noisy/".into(), range_end: "noisy0".into(), ..Default::default() }
}

fn empty() -> Vec<u8> {
    Format::Grpc.encode(&Empty {})
}

fn whole_read() -> Vec<u8> {
    Format::Grpc.encode(&of_noisy())
}

fn sorted_read() -> Vec<u8> {
    Format::Grpc.encode(&RangeRequest { sort_order: 2, sort_target: 4, limit: 1, ..of_noisy() })
}

/// Builds a large lock request. While it waits, its whole size is charged to the pool.
fn large_lock() -> Vec<u8> {
    let value = vec![0; 1 << 20].into();
    Format::Grpc.encode(&Contend { name: "noisy/job".into(), lease: 0, value })
}

#[test]
fn each_pool_has_a_row() {
    let _permit = permit::ordinary();
    let rig = Rig::new("", "node1");
    for (process, kind) in [("node1", "node"), ("sidecar", "sidecar")] {
        let rows = ROWS.iter().filter(|row| row.0.starts_with(kind));
        let mut listed: Vec<&str> = rows.map(|row| row.1).collect();
        listed.sort_unstable();
        assert_eq!(rig.pools(process).into_keys().collect::<Vec<_>>(), listed);
    }
}

/// `PAXOS_TEST_POOL="sidecar waits"` runs one row.
#[test]
#[ignore = "slow: a cluster for each pool"]
fn a_tenant_that_fills_a_pool_stops_no_other() {
    let _permit = permit::exclusive();
    let wanted = std::env::var("PAXOS_TEST_POOL").unwrap_or_default();
    let rows = ROWS.iter().filter(|row| format!("{} {}", row.0, row.1).contains(&wanted));
    for (process, pool, setup, load) in rows {
        println!("{process} {pool}");
        let node = if *process == "node2" { "node2" } else { "node1" };
        let rig = Rig::new(if let With(line) = setup { line } else { "" }, node);
        block_on(async {
            prepare(&rig, setup).await;
            let _load = rig.start(load).await;
            poll_within(FILL_MAX, "the pool is full", || {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "a look is costly; this has a deadline"
                )]
                std::thread::sleep(Duration::from_millis(300));
                rig.pools(process).remove(*pool).filter(|count| *count > 0)
            });
            rig.cluster.signal("node2", Signal::CONT);
            bystander::is_served(&rig).await;
        });
    }
}

async fn prepare(rig: &Rig, setup: &Setup) {
    match setup {
        Plain | With(_) => {}
        Values(count) => {
            let client = rig.connect("noisy").await;
            for number in 0..*count {
                put(&client, &format!("noisy/{number}"), vec![b'x'; 1 << 20]).await;
            }
        }
        Keys => {
            let lines = (0..).map_while(exported).collect::<Vec<_>>().join("\n");
            rig.cluster.ssh_input("node1", "paxos import", lines.as_bytes()).expect(0);
        }
        Stalled => {
            rig.cluster.signal("node2", Signal::STOP);
            // While there is a leader, part of the load could be served, and the pool would not
            // fill.
            poll_within(FILL_MAX, "no node leads", || {
                rig.cluster.status("node1").filter(|status| status["leader"].is_null())
            });
        }
    }
}

//! Exhausts each pool (a bounded resource that tenants share, such as connections or buffers) with
//! the tenant `noisy`, and checks that the tenant `quiet` can still work.

use super::bystander;
use super::fixture::TwoTenants;
use super::loads::Load::{self, Calls, Commands, UnreadCommands, UnreadRanges, Watches};
use crate::etcd::{block_on, put};
use crate::permit;
use paxos_ssh_server::etcd::frames::Format;
use paxos_ssh_server::etcd::messages::{Contend, Empty, RangeRequest};
use paxos_ssh_server::etcd::methods::Method;
use rustix::process::Signal;
use std::time::Duration;
use support::poll_within;

/// How long a load may take to fill its pool on a slow machine.
const FILL_TIMEOUT: Duration = Duration::from_secs(120);

// Arguments for `ssh`. `paxos batch` runs the commands on its input, `--window` of them at once.
const BATCH: &str = "node1 paxos batch --window=1024 --timeout=60s";
const SHORT_BATCH: &str = "node1 paxos batch --window=1024 --timeout=2s";
const SERIAL_BATCH: &str = "node1 paxos batch --window=1";
const RATE_LIMIT: Setup = Variable("paxos_limits: {noisy: {writes_per_second: 10}}");
const SMALL_STORE: Setup = Variable("paxos_settings: {store_bytes_max: 32MiB}");

/// What a scenario needs before its load starts.
enum Setup {
    Plain,
    /// Adds this line to the inventory.
    Variable(&'static str),
    /// Stores this number of 1 MiB values.
    LargeValues(usize),
    /// Stores ten thousand small values.
    SmallValues,
    /// Removes the quorum until the pool is full, so that requests pile up.
    NoQuorum,
}
use Setup::{LargeValues, NoQuorum, Plain, SmallValues, Variable};

/// Each scenario has a process, one of its pools, and the setup and load that fill the pool.
#[rustfmt::skip]
const SCENARIOS: &[(&str, &str, Setup, Load)] = &[
    ("node1", "connections", Variable("paxos_connections_max: 24"),
        UnreadCommands { count: 30, args: BATCH, input: |_| None }),
    ("node1", "buffers", LargeValues(8),
        UnreadCommands { count: 16, args: BATCH, input: |n| repeat(n, 8, "list noisy/") }),
    ("node1", "request_memory", NoQuorum,
        Commands { count: 70, args: BATCH, input: |n| (n == 0).then(|| large_put(n)) }),
    ("node2", "watches", Plain, Watches { connections: 10, each: 60, key_length: 4000 }),
    ("node1", "watch_keys", Plain, Watches { connections: 20, each: 220, key_length: 4000 }),
    ("node1", "writes", NoQuorum,
        Commands { count: 5, args: BATCH, input: |n| repeat(n, 2000, "put noisy/k v") }),
    ("node1", "reads", NoQuorum,
        Commands { count: 17, args: BATCH, input: |n| repeat(n, 2000, "get noisy/k") }),
    ("node1", "renewals", NoQuorum,
        Commands { count: 66, args: BATCH, input: |n| repeat(n, 1024, "lease renew 1") }),
    ("node1", "large_reads", SmallValues,
        Calls { connections: 2, each: 100, method: Method::Range, request: sorted_read }),
    ("node1", "large_messages", LargeValues(1),
        Commands { count: 4, args: BATCH, input: |n| repeat(n, 50, "get noisy/0") }),
    ("node1", "imports", Plain,
        UnreadCommands { count: 3, args: "node1 paxos import", input: import_line }),
    ("node1", "copies", LargeValues(16),
        UnreadCommands { count: 3, args: "node1 paxos snapshot save", input: |_| None }),
    ("node1", "views", Plain, Commands { count: 65, args: "-tt node1 paxos top", input: |_| None }),
    ("node1", "request_ids", SMALL_STORE,
        Commands { count: 1, args: BATCH, input: |n| put_with_id(format!("{n:0128}")) }),
    ("node1", "sessions", Plain, Commands { count: 1, args: BATCH, input: put_in_new_session }),
    ("node1", "outcomes", SMALL_STORE,
        Commands { count: 1, args: BATCH, input: unacknowledged_put }),
    ("node1", "store", SMALL_STORE,
        Commands { count: 1, args: SERIAL_BATCH, input: shrinking_put }),
    ("node1", "leases", SMALL_STORE,
        Commands { count: 1, args: BATCH, input: |n| repeat(n, 70_000, "lease grant 1h") }),
    ("node1", "quota", Variable("paxos_quotas: {noisy/: 2MiB}"),
        Commands { count: 1, args: SERIAL_BATCH, input: shrinking_put }),
    ("node1", "rate", RATE_LIMIT,
        Commands { count: 5, args: SHORT_BATCH, input: |n| put_with_id(n.to_string()) }),
    ("sidecar", "connections", Plain,
        Calls { connections: 64, each: 1, method: Method::Range, request: full_read }),
    ("sidecar", "waits", Plain, Watches { connections: 60, each: 1, key_length: 1 }),
    ("sidecar", "watches", Plain, Watches { connections: 50, each: 601, key_length: 1 }),
    ("sidecar", "requests", SmallValues,
        Calls { connections: 2, each: 500, method: Method::Range, request: sorted_read }),
    ("sidecar", "request_memory", Plain,
        Calls { connections: 4, each: 70, method: Method::Lock, request: large_lock }),
    ("sidecar", "buffers", LargeValues(1), UnreadRanges { connections: 5, request: full_read }),
    ("sidecar", "large_messages", LargeValues(6),
        Calls { connections: 4, each: 1, method: Method::Range, request: full_read }),
    ("sidecar", "questions", Plain,
        Calls { connections: 2, each: 200, method: Method::Status, request: empty_request }),
];

/// Generates an input of `count` identical lines. Here and below, `number` is the line number.
fn repeat(number: usize, count: usize, line: &str) -> Option<String> {
    (number < count).then(|| line.to_owned())
}

fn large_put(number: usize) -> String {
    format!("put noisy/{number} {}", "x".repeat(1 << 20))
}

fn put_with_id(id: String) -> Option<String> {
    Some(format!("put noisy/k v --request-id={id}"))
}

/// A request ID of the form `session-NONCE-SEQUENCE-ACKNOWLEDGED` puts the request in a session.
fn put_in_new_session(number: usize) -> Option<String> {
    put_with_id(format!("session-{number:032x}-0-0"))
}

/// Generates 8,000 puts per session that acknowledge no result, so the store must keep them all.
fn unacknowledged_put(number: usize) -> Option<String> {
    put_with_id(format!("session-{:032x}-{}-0", number / 8000, number % 8000))
}

/// Generates puts of decreasing size, so that even the last free bytes are used.
fn shrinking_put(number: usize) -> Option<String> {
    let bytes = [1 << 20, 30_000, 1000, 1].get(number / 40)?;
    Some(format!("put noisy/{number} {}", "x".repeat(*bytes)))
}

/// Generates 10,000 small keys in the input format of `paxos import`.
fn import_line(number: usize) -> Option<String> {
    (number < 10_000).then(|| format!(r#"{{"key":"noisy/{number}","value":"{number}"}}"#))
}

fn noisy_prefix() -> RangeRequest {
    RangeRequest { key: "noisy/".into(), range_end: "noisy0".into(), ..Default::default() }
}

fn empty_request() -> Vec<u8> {
    Format::Grpc.encode(&Empty {})
}

fn full_read() -> Vec<u8> {
    Format::Grpc.encode(&noisy_prefix())
}

/// Builds a read of the key with the largest value (descending order, by value). Its response is
/// small, but it must scan the whole prefix.
fn sorted_read() -> Vec<u8> {
    Format::Grpc.encode(&RangeRequest { sort_order: 2, sort_target: 4, limit: 1, ..noisy_prefix() })
}

/// Builds a large lock request. While it waits, its whole size is charged to the pool.
fn large_lock() -> Vec<u8> {
    let value = vec![0; 1 << 20].into();
    Format::Grpc.encode(&Contend { name: "noisy/job".into(), lease: 0, value })
}

#[test]
fn every_pool_in_the_metrics_has_a_scenario() {
    let _permit = permit::ordinary();
    let tenants = TwoTenants::start("", "node1");
    for (process, kind) in [("node1", "node"), ("sidecar", "sidecar")] {
        let scenarios = SCENARIOS.iter().filter(|(name, ..)| name.starts_with(kind));
        let mut listed: Vec<&str> = scenarios.map(|(_, pool, ..)| *pool).collect();
        listed.sort_unstable();
        assert_eq!(tenants.pool_full_counts(process).into_keys().collect::<Vec<_>>(), listed);
    }
}

/// `PAXOS_TEST_POOL="sidecar waits"` runs only that scenario.
#[test]
#[ignore = "slow: a cluster for each pool"]
fn a_tenant_that_fills_a_pool_does_not_block_another() {
    let _permit = permit::exclusive();
    let filter = std::env::var("PAXOS_TEST_POOL").unwrap_or_default();
    let scenarios = SCENARIOS
        .iter()
        .filter(|(process, pool, ..)| format!("{process} {pool}").contains(&filter));
    for (process, pool, setup, load) in scenarios {
        println!("{process} {pool}");
        let node = if *process == "node2" { "node2" } else { "node1" };
        let tenants = TwoTenants::start(if let Variable(line) = setup { line } else { "" }, node);
        block_on(async {
            prepare(&tenants, setup).await;
            let _load = load.start(&tenants).await;
            poll_within(FILL_TIMEOUT, "the pool is full", || {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "fetching the metrics is costly, and the poll has a deadline"
                )]
                std::thread::sleep(Duration::from_millis(300));
                tenants.pool_full_counts(process).remove(*pool).filter(|count| *count > 0)
            });
            // This restores the quorum after `NoQuorum`, and has no effect otherwise.
            tenants.cluster.signal("node2", Signal::CONT);
            bystander::assert_is_served(&tenants).await;
        });
    }
}

async fn prepare(tenants: &TwoTenants, setup: &Setup) {
    match setup {
        Plain | Variable(_) => {}
        LargeValues(count) => {
            let client = tenants.connect("noisy").await;
            for number in 0..*count {
                put(&client, &format!("noisy/{number}"), vec![b'x'; 1 << 20]).await;
            }
        }
        SmallValues => {
            let lines = (0..).map_while(import_line).collect::<Vec<_>>().join("\n");
            tenants.cluster.ssh_input("node1", "paxos import", lines.as_bytes()).expect(0);
        }
        NoQuorum => {
            tenants.cluster.signal("node2", Signal::STOP);
            // While there is a leader, part of the load could be served, and the pool would not
            // fill.
            poll_within(FILL_TIMEOUT, "there is no leader", || {
                tenants.cluster.status("node1").filter(|status| status["leader"].is_null())
            });
        }
    }
}

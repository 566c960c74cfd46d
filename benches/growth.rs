//! Measures how CPU time and memory grow with the number of tenants, quotas, hosts and
//! certificates. Each row compares two sizes that differ by a factor of ten, so a ratio well above
//! ten means superlinear cost.
//!
//! Run with `cargo bench --bench growth`. To select parts, append `--` and any of
//! `people tenants quotas sidecars founders list issue renew deploy`. `PAXOS_BENCH_PERCENT` scales
//! all sizes.
//!
//! Memory is the peak of the whole process. All hosts are on this machine.

#[allow(dead_code, reason = "other benches use more of it")]
mod measure;

use bytes::Bytes;
use futures::StreamExt;
use measure::{To, VALUE, connect, from_environment, of_process, pids, processor_time};
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::rpc::RpcClient;
use paxos_ssh_interface::command::words::request::Consistency;
use paxos_ssh_interface::transport::pki::certify::{
    Certificate, PersonGrant, Validity, certificate_line, new_key, person_certificate,
};
use paxos_ssh_interface::wire::client_request::ClientRequest;
use russh::keys::ssh_key::public::{Ed25519PublicKey, KeyData};
use russh::keys::{PrivateKey, PublicKey};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};
use support::{ALL_ROLES, CLUSTER, Cluster, Quorums, free_port, inventory};

const PARTS: [(&str, u64, &str); 9] = [
    ("people", 10_000, "`plan`: people with a key and a rate"),
    ("tenants", 10_000, "a node: tenants with a rate and 10 puts, then `users`"),
    ("quotas", 1_000, "a node: quotas with 100 puts, then `usage`"),
    ("sidecars", 1_000, "`plan`: hosts with a sidecar"),
    // Each initial member's settings list all the others, so their total size grows quadratically.
    ("founders", 1_000, "`plan`: nodes that form a cluster"),
    ("list", 10_000, "`keys list`: users in the record"),
    ("issue", 10_000, "`keys issue`: users in the record"),
    ("renew", 10_000, "`keys renew`: users in the record"),
    ("deploy", 10_000, "`deploy` without changes: users in the record"),
];

const NODE: &str = "node1";

/// The number of concurrent tenants, and of connections. A single connection would reach its
/// lifetime limit of channels.
const CHANNELS: usize = 8;

/// The timeout of a put.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A rate limit that is high enough never to delay a write.
const RATE: &str = "{writes_per_second: 100000}";

/// The first port for nodes that are planned but never started.
const FIRST_PORT: u16 = 20_000;

/// The exit code of a `plan` that has steps.
const CHANGES_PENDING: i32 = 2;

struct Cost {
    time: Duration,
    kibibytes: u64,
}

#[tokio::main]
async fn main() {
    let named: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    let all = PARTS.map(|(name, ..)| name);
    for name in &named {
        assert!(all.contains(&name.as_str()), "no part is named {name}; there are: {all:?}");
    }
    println!("| work | sizes | CPU s | ratio | MiB | ratio |\n|---|---|---|---|---|---|");
    for (part, size, what) in PARTS {
        if named.is_empty() || named.iter().any(|name| name == part) {
            let size = size * from_environment("PAXOS_BENCH_PERCENT", 100) / 100;
            let both = [cost(part, size / 10).await, cost(part, size).await];
            let [short, long] = both.each_ref().map(|it| it.time.as_secs_f64());
            let [small, large] = both.map(|it| it.kibibytes as f64 / 1024.0);
            let time = format!("{short:.2}; {long:.2} | {:.1}", long / short);
            let memory = format!("{small:.0}; {large:.0} | {:.1}", large / small);
            println!("| {what} | {}; {size} | {time} | {memory} |", size / 10);
        }
    }
}

async fn cost(part: &str, size: u64) -> Cost {
    match part {
        "people" => {
            let person = |at| format!("t{at}: {{rights: 'write:t{at}/', key: {}}}", public_key(at));
            let rates = mapping("paxos_limits", size, |at| format!("t{at}: {RATE}"));
            plan(&one_node(&(mapping("paxos_people", size, person) + &rates)))
        }
        "tenants" => {
            let rates = mapping("paxos_limits", size, |at| format!("via:operator/t{at}: {RATE}"));
            serve(&rates, size, 10, "users").await
        }
        "quotas" => {
            let quotas = mapping("paxos_quotas", size, |at| format!("t{at}/: 1MiB"));
            serve(&quotas, size, 100, "usage").await
        }
        "sidecars" => {
            let host = |at| format!("app{at}: {{paxos_sidecar_rights: 'write:t{at}/'}}");
            plan(&format!("{}paxos_sidecars:\n{}", one_node(""), mapping("hosts", size, host)))
        }
        "list" | "renew" => cost_of(with_record(size).keys_command(&[part]), 0),
        "issue" => cost_of(with_record(size).keys_command(&[part, "new", "--role", "read"]), 0),
        "deploy" => cost_of(with_record(size).ctl_command(&[part, "--yes"]), 0),
        _ => {
            let names: Vec<String> = (0..size).map(|at| format!("n{at}")).collect();
            let roles = [ALL_ROLES; 3].into_iter().chain(std::iter::repeat(""));
            let nodes: Vec<_> = names.iter().map(String::as_str).zip(roles).collect();
            let ports: Vec<u16> = (FIRST_PORT..).take(nodes.len()).collect();
            plan(&inventory(&nodes, &ports, Quorums::Majority))
        }
    }
}

fn mapping(name: &str, size: u64, entry: impl Fn(u64) -> String) -> String {
    let entries: Vec<String> = (0..size).map(entry).collect();
    format!("    {name}:\n      {}\n", entries.join("\n      "))
}

fn one_node(variables: &str) -> String {
    let text = inventory(&[(NODE, ALL_ROLES)], &[free_port()], Quorums::Majority);
    text.replace("  hosts:\n", &format!("{variables}  hosts:\n"))
}

fn public_key(number: u64) -> String {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    PublicKey::from(KeyData::Ed25519(Ed25519PublicKey(bytes))).to_openssh().expect("it has a text")
}

/// Measures the cost of `paxos-ctl plan` for a first deployment.
fn plan(inventory: &str) -> Cost {
    let cluster = Cluster::undeployed(Vec::new());
    std::fs::write(cluster.path("inventory.yaml"), inventory).expect("the directory is writable");
    cost_of(cluster.ctl_command(&["plan"]), CHANGES_PENDING)
}

/// Deploys a node whose keys directory and host have a record with this many users.
fn with_record(users: u64) -> Cluster {
    let cluster = Cluster::undeployed(vec![NODE]);
    cluster.deploy_inventory(&one_node(""));
    let keys = cluster.path("keys");
    let ca = PrivateKey::read_openssh_file(keys.join("operator-authority")).expect("it is a key");
    let operator = Certificate::read_file(&keys.join("people/operator-cert.pub"));
    let operator = PersonGrant::of(&operator.expect("it is a certificate"), CLUSTER);
    let operator = operator.expect("the operator is a user");
    let valid = Validity::starting(SystemTime::now(), Duration::from_hours(90 * 24));
    let mut record = std::fs::read_to_string(keys.join("certificates")).expect("it is text");
    for number in 0..users {
        let key = new_key("").expect("a key can be generated");
        let grant = PersonGrant { name: format!("user{number}"), ..operator.clone() };
        let signed = person_certificate(&ca, key.public_key(), &grant, CLUSTER, number, valid);
        record.push_str(&certificate_line(&signed.expect("the grant is valid")));
    }
    std::fs::write(keys.join("certificates"), record).expect("the directory is writable");
    // These commands also bring the host up to date.
    cluster.deploy().expect(0);
    assert!(cluster.deploy().expect(0).output().contains("nothing to do"));
    let listed = cluster.keys(&["list"]).expect(0).stdout();
    assert!(listed.contains(&format!("user{}", users - 1)), "the record has the users");
    cluster
}

/// Measures the cost of a `paxos-ctl` command, which must exit with the code `exit`.
fn cost_of(mut command: Command, exit: i32) -> Cost {
    let mut child = command.stdout(Stdio::null()).spawn().expect("it runs");
    // Memory must be sampled while the process runs. Its CPU time is readable until it is reaped.
    let mut kibibytes = 0;
    while let Some(peak) = of_process(child.id(), "status", "VmHWM:") {
        kibibytes = peak;
        support::pause();
    }
    let time = processor_time(&[child.id()]);
    assert_eq!(child.wait().expect("it was started").code(), Some(exit), "{command:?}");
    Cost { time, kibibytes }
}

/// Measures a node's cost from startup until each tenant has written under its own prefix and the
/// command `report` has listed them. Tenants open their channels as a sidecar's users do.
async fn serve(variables: &str, tenants: u64, puts: u64, report: &str) -> Cost {
    let cluster = Cluster::undeployed(vec![NODE]);
    cluster.deploy_inventory(&one_node(variables));
    let open = &connect(&cluster, CHANNELS, To::All, Consistency::Linearizable).await;
    let write = |tenant: u64| async move {
        let connection = &open[tenant as usize % CHANNELS].connection;
        let channel = connection.subsystem(&format!("paxos-rpc-2-for write t{tenant}")).await;
        let channel = channel.expect("the channel opens");
        let client = RpcClient::start(channel.sender, channel.receiver);
        let put = |at| {
            ClientRequest::put(Bytes::from(format!("t{tenant}/{at}")), Bytes::from_static(VALUE))
        };
        let calls = (0..puts).map(|at| client.submit(put(at), TIMEOUT));
        futures::future::try_join_all(calls).await.expect("the puts are within the limits");
    };
    futures::stream::iter(0..tenants).for_each_concurrent(CHANNELS, write).await;
    let listed = cluster.paxos(NODE, report).expect(0).stdout();
    assert!(report != "users" || listed.contains("via:operator/t"), "other tenants:\n{listed}");
    let pids = pids(&cluster);
    let kibibytes = of_process(pids[0], "status", "VmHWM:").expect("it runs");
    Cost { time: processor_time(&pids), kibibytes }
}

//! Runs every command that writes, under every kind of rate limit and over every route.
//!
//! A command that needs several requests must wait for the limit and finish, instead of failing
//! halfway. A single write fails with `busy`. Each combination is a [`Case`] with its own tenant
//! and prefix, so that all cases can wait for their limits concurrently.

use super::fixture::{deploy_with_company_ca, write_company_ssh_config};
use crate::coordination::{sh, shell};
use crate::etcd::{Server, block_on, put};
use crate::permit;
use serde_json::{Value, json};
use std::sync::Mutex;
use support::{ALL_ROLES, ChildGuard, Cluster, poll_until};

/// How the command reaches the cluster.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Route {
    /// The `paxos` client runs the command and connects to a node.
    Local,
    /// `ssh` runs the command on the node `edge`, which stores no data.
    Ssh,
    /// The command goes through the socket of a sidecar.
    Sidecar,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Expected {
    Finishes,
    /// The command finishes, but is not tested with [`Route::Ssh`], because a node cannot run it.
    FinishesExceptOverSsh,
    /// The command fails with `busy` and this exit code. The code is 75, except for `lock`, where
    /// 75 would mean that a held lock was lost.
    Busy(i32),
}

/// Shell functions for the scripts below. `$ID` is the case's ID, and `$P` is its key prefix.
///
/// - `limited ARGS` is `paxos ARGS` as the rate-limited tenant. Plain `paxos` has no limit.
/// - `keys COUNT VALUE` prints input for `paxos import`.
/// - `exhaust` delays the tenant's next write for longer than the default timeout.
/// - `has COUNT` checks the number of keys under the prefix.
const FUNCTIONS: &str = r#"set -e
    keys() { for n in $(seq $1); do printf '{"key":"%s%s","value":"%s"}\n' $P $n $2; done; }
    exhaust() { seq -f "then put x$P%g $LONG" 128 | limited txn; }
    has() { test "$(paxos list $P --count)" = $1; }
    LONG=$(printf %050d 0)
"#;

const GRANT_AND_EXHAUST: &str = "paxos lease grant 10m >$ID.data; exhaust";

/// Each entry has a preparation script, a script that runs the command and checks its effect, and
/// the expected result.
const COMMANDS: [(&str, &str, Expected); 11] = [
    ("", "keys 130 $LONG | limited import; has 130", Expected::Finishes),
    (
        "keys 130 v | paxos import; paxos delete --prefix $P | sed 's/.* //' >$ID.data",
        "limited undo $(cat $ID.data) --prefix $P --yes; has 130",
        Expected::Finishes,
    ),
    (
        "limited lease grant 10m; exhaust",
        "limited lease prune --user ca:company/$ID --yes | grep 'revoked 1 '",
        Expected::Finishes,
    ),
    ("exhaust", "limited lock ${P}l --at-least 5m; has 1", Expected::Finishes),
    ("exhaust", "limited elect ${P}l me --wait 5m", Expected::Finishes),
    (
        GRANT_AND_EXHAUST,
        "limited lock ${P}l --lease $(cat $ID.data) --wait 5m; has 1",
        Expected::Finishes,
    ),
    (
        "exhaust",
        "limited register ${P}k v -- paxos watch ${P}k --initial --limit 1",
        Expected::FinishesExceptOverSsh,
    ),
    (
        "exhaust",
        "limited import --from-etcd $ETCD $P --add; has 1",
        Expected::FinishesExceptOverSsh,
    ),
    ("exhaust", "limited put ${P}k v", Expected::Busy(75)),
    ("exhaust", "limited delete --prefix $P", Expected::Busy(75)),
    ("exhaust", "limited lock ${P}l --wait 1s", Expected::Busy(69)),
];

/// One command, with one rate limit and one route.
#[derive(Debug)]
struct Case {
    id: String,
    preparation: &'static str,
    command: &'static str,
    expected: Expected,
    /// The tenant's entry in `paxos_limits`.
    rate: Value,
    route: Route,
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (preparation, command, expected) in COMMANDS {
        // For a refusal, the delay must outlast the test even on a slow machine.
        let (writes, bytes) =
            if matches!(expected, Expected::Busy(_)) { (1, 10) } else { (20, 1500) };
        for rate in [
            json!({"writes_per_second": writes}),
            json!({"bytes_per_second": bytes}),
            json!({"writes_per_second": writes, "bytes_per_second": bytes}),
        ] {
            for route in [Route::Local, Route::Ssh, Route::Sidecar] {
                if (expected, route) != (Expected::FinishesExceptOverSsh, Route::Ssh) {
                    let id = format!("c{}", cases.len());
                    let rate = rate.clone();
                    cases.push(Case { id, preparation, command, expected, rate, route });
                }
            }
        }
    }
    cases
}

impl Case {
    /// Runs the case. `etcd` is the address of an etcd to import from. `preparing` lets one case
    /// prepare at a time, which spreads out the logins.
    fn check(&self, cluster: &Cluster, etcd: &str, preparing: &Mutex<()>) {
        let Case { id, preparation, command, expected, route, .. } = self;
        let guard = preparing.lock();
        let node = if *route == Route::Ssh { "edge" } else { "node1" };
        let config = write_company_ssh_config(cluster, id, id, node);
        let _sidecar = (*route == Route::Sidecar).then(|| {
            let start = format!("exec paxos sidecar --socket $PWD/{id}.sock --api-socket=off");
            let mut start = shell(cluster, &format!("{start} 2>{id}.log"));
            start.env("PAXOS_CFG__SSH_CONFIG", cluster.path(&config));
            let process = ChildGuard(start.spawn().unwrap());
            let socket = cluster.path(&format!("{id}.sock"));
            poll_until("the socket is open", || {
                std::os::unix::net::UnixStream::connect(&socket).ok()
            });
            process
        });
        let client = match route {
            Route::Local => format!("paxos -F {config}"),
            Route::Ssh => format!("ssh -F {config} -o BatchMode=yes edge paxos"),
            Route::Sidecar => format!("paxos --socket {id}.sock"),
        };
        let context = format!("ID={id} P={id}/ ETCD={etcd}; limited() {{ {client} \"$@\"; }}");
        let run = |script: &str| sh(cluster, &format!("{context}; {FUNCTIONS}{script}"));
        run(preparation).expect(0);
        drop(guard);
        let result = run(command);
        let is_expected = match expected {
            Expected::Busy(exit_code) => {
                result.code() == *exit_code && result.output().contains("its rate allows")
            }
            Expected::Finishes | Expected::FinishesExceptOverSsh => result.code() == 0,
        };
        assert!(is_expected, "{self:?}: exit {}: {}", result.code(), result.output());
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rate limits"]
fn multi_request_commands_finish_and_single_writes_are_refused() {
    let _permit = permit::ordinary();
    let mut cases = cases();
    let limits = cases.iter().map(|case| (format!("ca:company/{}", case.id), case.rate.clone()));
    let limits: Value = limits.collect();
    let nodes = [("node1", ALL_ROLES), ("edge", "")];
    let cluster = deploy_with_company_ca(&nodes, |_| format!("paxos_limits: {limits}"));
    let needs_etcd = |case: &Case| case.command.contains("$ETCD");
    let etcd = Server::etcd(&cluster, "http", &[]);
    match &etcd {
        None => cases.retain(|case| !needs_etcd(case)),
        Some(etcd) => block_on(async {
            for case in cases.iter().filter(|case| needs_etcd(case)) {
                put(&etcd.grpc().await, &format!("{}/k", case.id), "v").await;
            }
        }),
    }
    let (address, preparing) = (etcd.as_ref().map_or("", |etcd| &etcd.address), Mutex::new(()));
    std::thread::scope(|scope| {
        for case in &cases {
            scope.spawn(|| case.check(&cluster, address, &preparing));
        }
    });
}

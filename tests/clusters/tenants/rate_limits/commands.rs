//! Runs every command that writes, under every kind of rate limit and over every route. Each cell
//! of the table has its own tenant and prefix, so all cells wait for their limits concurrently.

use super::{company_config, with_company};
use crate::coordination::{sh, shell};
use crate::etcd::{Server, block_on, put};
use crate::permit;
use serde_json::{Value, json};
use std::sync::Mutex;
use support::{ALL_ROLES, ChildGuard, Cluster, poll_until};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Route {
    Local,
    /// The command runs on a node that stores no data.
    Ssh,
    Sidecar,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Expected {
    Finishes,
    /// The command finishes, but a node cannot run it.
    FinishesLocally,
    /// The command fails with `busy` and this exit status.
    Busy(i32),
}

/// Shell functions. `limited` is `paxos` for the cell's tenant, and `$P` is the cell's prefix.
/// `exhaust` delays the tenant's next write for longer than the default timeout.
const FUNCTIONS: &str = r#"set -e
    keys() { for n in $(seq $1); do printf '{"key":"%s%s","value":"%s"}\n' $P $n $2; done; }
    exhaust() { seq -f "then put x$P%g $LONG" 128 | limited txn; }
    has() { test "$(paxos list $P --count)" = $1; }
    LONG=$(printf %050d 0)
"#;

const LEASE: &str = "paxos lease grant 10m >$ID.data; exhaust";

/// The preparation, the command with a check of its effect, and the expected result.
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
    (LEASE, "limited lock ${P}l --lease $(cat $ID.data) --wait 5m; has 1", Expected::Finishes),
    (
        "exhaust",
        "limited register ${P}k v -- paxos watch ${P}k --initial --limit 1",
        Expected::FinishesLocally,
    ),
    ("exhaust", "limited import --from-etcd $ETCD $P --add; has 1", Expected::FinishesLocally),
    ("exhaust", "limited put ${P}k v", Expected::Busy(75)),
    ("exhaust", "limited delete --prefix $P", Expected::Busy(75)),
    ("exhaust", "limited lock ${P}l --wait 1s", Expected::Busy(69)),
];

#[derive(Debug)]
struct Cell {
    id: String,
    command: (&'static str, &'static str, Expected),
    rate: Value,
    route: Route,
}

fn cells() -> Vec<Cell> {
    let mut cells = Vec::new();
    for command @ (.., expected) in COMMANDS {
        // For a refusal, the delay must outlast the test even on a slow machine.
        let (writes, bytes) =
            if matches!(expected, Expected::Busy(_)) { (1, 10) } else { (20, 1500) };
        for rate in [
            json!({"writes_per_second": writes}),
            json!({"bytes_per_second": bytes}),
            json!({"writes_per_second": writes, "bytes_per_second": bytes}),
        ] {
            for route in [Route::Local, Route::Ssh, Route::Sidecar] {
                if (expected, route) != (Expected::FinishesLocally, Route::Ssh) {
                    let id = format!("c{}", cells.len());
                    cells.push(Cell { id, command, rate: rate.clone(), route });
                }
            }
        }
    }
    cells
}

impl Cell {
    /// Runs the cell. `preparing` lets one cell prepare at a time, which spreads out the logins.
    fn check(&self, cluster: &Cluster, etcd: &str, preparing: &Mutex<()>) {
        let Cell { id, command: (preparation, command, expected), route, .. } = self;
        let turn = preparing.lock();
        let node = if *route == Route::Ssh { "edge" } else { "node1" };
        let config = company_config(cluster, id, id, node);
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
        drop(turn);
        let ran = run(command);
        let is_expected = match expected {
            Expected::Busy(exit) => ran.code() == *exit && ran.output().contains("its rate allows"),
            Expected::Finishes | Expected::FinishesLocally => ran.code() == 0,
        };
        assert!(is_expected, "{self:?}: exit {}: {}", ran.code(), ran.output());
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rate limits"]
fn commands_with_several_requests_finish_and_single_writes_are_refused() {
    let _permit = permit::ordinary();
    let mut cells = cells();
    let limits = cells.iter().map(|cell| (format!("ca:company/{}", cell.id), cell.rate.clone()));
    let limits: Value = limits.collect();
    let nodes = [("node1", ALL_ROLES), ("edge", "")];
    let cluster = with_company(&nodes, |_| format!("paxos_limits: {limits}"));
    let needs_etcd = |cell: &Cell| cell.command.1.contains("$ETCD");
    let etcd = Server::etcd(&cluster, "http", &[]);
    match &etcd {
        None => cells.retain(|cell| !needs_etcd(cell)),
        Some(etcd) => block_on(async {
            for cell in cells.iter().filter(|cell| needs_etcd(cell)) {
                put(&etcd.grpc().await, &format!("{}/k", cell.id), "v").await;
            }
        }),
    }
    let (address, preparing) = (etcd.as_ref().map_or("", |it| &it.address), Mutex::new(()));
    std::thread::scope(|scope| {
        for cell in &cells {
            scope.spawn(|| cell.check(&cluster, address, &preparing));
        }
    });
}

//! Fails each request of each recipe in turn, and compares the command's report with what it has
//! written. The recipes run against a real node, through a client that injects the failure.

use super::{one_node, sh};
use crate::sidecar::Sidecar;
use crate::{exit, permit};
use bytes::Bytes;
use futures::future::BoxFuture;
use paxos_ssh_client::{Client, KeyRange, Op, Txn};
use paxos_ssh_interface::command::words::line::parse_command_line;
use paxos_ssh_interface::command::words::recipe::Recipe;
use paxos_ssh_interface::command::words::request::{Format, Verb};
use paxos_ssh_interface::recipes::command::{self, Console, Style};
use paxos_ssh_interface::recipes::{KvClient, PendingResponse};
use paxos_ssh_interface::wire::client_request::{Request, Response};
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use support::{ALL_ROLES, Cluster, Quorums, WAIT_TIMEOUT, free_port, inventory};
use tokio_util::sync::CancellationToken;

/// The number of keys under `k/`. An import or an undo needs three transactions for them.
const KEYS: usize = 260;

/// The commands. `REVISION` is the revision before the keys were written, and `LEASE` is a lease.
const COMMANDS: [&str; 13] = [
    "import",
    "import --prune k/",
    "undo --prefix k/ --to REVISION --yes",
    "lease prune 1h --yes",
    "delete --prefix k/",
    "delete --prefix k/ --dry-run",
    "lock job --wait 0s",
    "lock job --lease LEASE --wait 0s",
    "lock --show job",
    "elect job --observe --vacancies --limit 1",
    "watch k/000 --initial --limit 1",
    "history k/000",
    "export k/",
];

/// Returns the number of the recipe's kind. A new recipe needs an arm here, and a command above.
fn kind(recipe: &Recipe) -> Option<usize> {
    Some(match recipe {
        Recipe::Import { .. } => 0,
        Recipe::Undo(_) => 1,
        Recipe::Prune { .. } => 2,
        Recipe::Delete { .. } => 3,
        Recipe::Hold(_) => 4,
        Recipe::Take(..) => 5,
        Recipe::Show { .. } => 6,
        Recipe::Observe { .. } => 7,
        Recipe::Watch(_) => 8,
        Recipe::History(_) => 9,
        Recipe::Export { .. } => 10,
        // These run until they are stopped, and retry their requests.
        Recipe::Keep(_) | Recipe::Follow(_) | Recipe::Register(_) => return None,
        // `etcd/migration/failed_requests.rs` makes these fail.
        Recipe::FromEtcd(_) | Recipe::ToEtcd(_) => return None,
    })
}
const KINDS: usize = 11;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The request is refused with this code.
    Refused(Code),
    /// The request and all later ones are refused.
    Outage,
    /// The request is applied, but its response is lost.
    LostResponse,
    /// The user presses Ctrl-C after the request was applied, and before its response arrives.
    Interrupt,
    /// Just before the request, another client deletes the key `k/000`.
    Deletion,
}

const FAULTS: [Fault; 6] = [
    Fault::Refused(Code::NoSpace),
    Fault::Refused(Code::Denied),
    Fault::Refused(Code::Busy),
    Fault::Outage,
    Fault::LostResponse,
    Fault::Interrupt,
];

/// The client and the console of one run, in which the request with the number `failing` fails.
struct Run<'a> {
    client: &'a Client,
    fault: Fault,
    failing: usize,
    sent: AtomicUsize,
    input: Mutex<Option<Bytes>>,
    interrupt: CancellationToken,
}

impl KvClient for Run<'_> {
    fn send(&self, request: Request, _: Duration) -> PendingResponse<'_> {
        Box::pin(async move {
            let number = self.sent.fetch_add(1, Relaxed);
            let writes = request.properties().writes();
            let sending = async { KvClient::send(self.client, request, WAIT_TIMEOUT).await };
            let refused = |code| match writes {
                true => Failure::new(code, "refused; nothing was written", "nothing was changed"),
                false => Failure::new(code, "refused", "retry"),
            };
            match self.fault {
                Fault::Outage if number >= self.failing => Err(refused(Code::NoQuorum)),
                _ if number != self.failing => sending.await,
                Fault::Refused(code) => Err(refused(code)),
                Fault::Deletion => {
                    self.client.delete("k/000").await.unwrap();
                    sending.await
                }
                Fault::Interrupt => {
                    let response = sending.await;
                    self.interrupt.cancel();
                    tokio::task::yield_now().await;
                    response
                }
                Fault::Outage | Fault::LostResponse => {
                    sending.await?;
                    let code = if writes { Code::UnknownOutcome } else { Code::NoQuorum };
                    Err(Failure::new(code, "no response", "retry"))
                }
            }
        })
    }

    /// Limits how long a recipe retries. The requests themselves have a longer timeout.
    fn timeout(&self) -> Duration {
        Duration::from_millis(100)
    }

    fn is_one_node(&self) -> bool {
        true
    }
}

impl Console for Run<'_> {
    fn import_bytes_max(&self) -> usize {
        usize::MAX
    }

    fn print(&self, _: Bytes) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    fn read(&self) -> BoxFuture<'_, Result<Option<Bytes>, Failure>> {
        Box::pin(async { Ok(self.input.lock().unwrap().take()) })
    }

    fn stopped(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.interrupt.cancelled())
    }
}

fn import_lines(value: &str) -> String {
    let line = |key| format!("{}\n", json!({"key": format!("k/{key:03}"), "value": value}));
    (0..KEYS).map(line).chain([r#"{"export":"end"}"#.to_owned()]).collect()
}

async fn leases(client: &Client) -> Vec<String> {
    let Ok(Response::Leases { leases, .. }) =
        KvClient::send(client, Request::ListLeases, WAIT_TIMEOUT).await
    else {
        panic!("the leases cannot be listed")
    };
    let long_lived = leases.iter().filter(|lease| lease.ttl_seconds == 3600);
    long_lived.map(|lease| lease.id.to_string()).collect()
}

/// Returns the keys with their values, and the leases of the fixture.
async fn state(client: &Client) -> BTreeMap<Bytes, Bytes> {
    let keys = client.list("").await.unwrap().into_iter().map(|it| (it.key, it.value));
    keys.chain(leases(client).await.into_iter().map(|id| (id.into(), Bytes::new()))).collect()
}

/// Restores the keys and two leases, and returns the recipe of `command`.
async fn prepare(client: &Client, command: &str) -> Recipe {
    let clear = Op::Delete { keys: KeyRange::prefix(""), previous: false };
    let revision = client.txn(Txn::of(vec![clear])).await.unwrap().revision;
    client.import(import_lines("old").as_bytes()).await.unwrap();
    for _ in leases(client).await.len()..2 {
        KvClient::send(client, Request::grant(3600), WAIT_TIMEOUT).await.unwrap();
    }
    let line = format!("paxos {command}")
        .replace("REVISION", &revision.to_string())
        .replace("LEASE", &leases(client).await[0]);
    match parse_command_line(line.as_bytes()).unwrap().verb.at_terminal() {
        Verb::Recipe(recipe, _) => recipe,
        other => panic!("{other:?} is not a recipe"),
    }
}

/// Runs `command` with a fault, and describes a wrong report in `wrong`. Returns false if the
/// command has ended before the request with the number `failing`.
async fn check(
    client: &Client,
    (command, fault, failing): (&str, Fault, usize),
    wrong: &mut Vec<String>,
) -> bool {
    let recipe = prepare(client, command).await;
    let before = state(client).await;
    let input = Mutex::new(Some(import_lines("new").into()));
    let interrupt = CancellationToken::new();
    let run = Run { client, fault, failing, sent: AtomicUsize::new(0), input, interrupt };
    let ended = command::run(&run, &recipe, Style::Lines(Format::Table), &run).await;
    let after = state(client).await;

    let names = BTreeSet::from_iter(before.keys().chain(after.keys()));
    let changed = names.into_iter().filter(|it| before.get(*it) != after.get(*it)).count();
    let has_failed = run.sent.into_inner() > failing;
    // After a refusal, an import or an undo knows exactly what it has written.
    let refusal = match (&recipe, fault) {
        (Recipe::Import { .. } | Recipe::Undo(_), Fault::Refused(code)) => Some(code),
        _ => None,
    };
    let is_right = match &ended {
        Ok(exit) => *exit == 0 || changed == 0,
        Err(_) if !has_failed => false,
        Err(failure) if changed == 0 => refusal.is_none_or(|code| failure.code == code),
        Err(failure) => {
            let count = format!("({changed} of {KEYS} keys written)");
            matches!(failure.code, Code::UnknownOutcome | Code::Lost)
                && !failure.to_text().contains("nothing was")
                && (refusal.is_none() || failure.message.contains(&count))
        }
    };
    if !is_right {
        wrong.push(format!("{command}, {fault:?} at {failing}, {changed} changed: {ended:?}"));
    }
    has_failed
}

#[test]
fn a_recipe_that_has_written_never_reports_that_nothing_was_changed() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = Client::open(cluster.ssh_config()).unwrap().with_timeout(WAIT_TIMEOUT / 2);
        client.put("first", "revision").await.unwrap();
        let mut kinds = BTreeSet::new();
        let mut wrong = Vec::new();
        for command in COMMANDS {
            kinds.extend(kind(&prepare(&client, command).await));
            for fault in FAULTS {
                let mut failing = 0;
                while check(&client, (command, fault, failing), &mut wrong).await {
                    failing += 1;
                }
                assert!(failing > 0, "{command} sends no request");
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
        assert_eq!(kinds, (0..KINDS).collect());
    });
}

/// The other client may be a second import. If each deleted the keys that only the other one has,
/// the prefix would match neither input.
#[test]
fn a_pruning_import_restores_a_key_that_is_deleted_after_its_comparison() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = &Client::open(cluster.ssh_config()).unwrap().with_timeout(WAIT_TIMEOUT / 2);
        let recipe = prepare(client, "import --prune k/").await;
        let expected = state(client).await;
        client.put("k/surplus", "").await.unwrap();

        // Request 0 is the comparison, and request 1 deletes the surplus key.
        let input = Mutex::new(Some(import_lines("old").into()));
        let (sent, interrupt) = (AtomicUsize::new(0), CancellationToken::new());
        let run = Run { client, fault: Fault::Deletion, failing: 1, sent, input, interrupt };
        assert_eq!(command::run(&run, &recipe, Style::Lines(Format::Table), &run).await, Ok(0));
        assert!(state(client).await == expected, "the prefix differs from the input");
    });
}

#[test]
fn every_interface_reports_an_import_that_a_quota_has_stopped_as_incomplete() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(vec!["node1"]);
    let hosts = inventory(&[("node1", ALL_ROLES)], &[free_port()], Quorums::Majority);
    cluster.deploy_inventory(&hosts.replacen(
        "  vars:\n",
        "  vars:\n    paxos_quotas: {k/: 1MiB}\n",
        1,
    ));
    let sidecar = Sidecar::start(&cluster, &[]);
    let input = import_lines(&"v".repeat(5_000));
    std::fs::write(cluster.path("input"), &input).unwrap();
    let client = paxos_ssh_client::blocking::Client::open(cluster.ssh_config()).unwrap();
    let assert_partly_written = || assert!(client.delete_prefix("k/").unwrap() > 0);
    for paxos in ["paxos", "paxos --socket sidecar/paxos.sock", "ssh -F ssh_config node1 paxos"] {
        let output = sh(&cluster, &format!("{paxos} import < input")).expect(exit::UNKNOWN_OUTCOME);
        assert!(!output.output().contains("nothing was"), "{}", output.output());
        assert_partly_written();
    }
    let response = sidecar.request_with("POST /v1/import", "", input.as_bytes());
    assert_eq!(response.json()["error"]["code"], "unknown_outcome");
    assert_partly_written();
    assert!(matches!(client.import(b""), Err(paxos_ssh_client::Error::Invalid(_))));
    let error = client.import(input.as_bytes()).unwrap_err();
    assert!(matches!(error, paxos_ssh_client::Error::Other(_)), "{error:?}");
    assert_partly_written();
}

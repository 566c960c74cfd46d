//! Generates `python/tests/frames.jsonl`, with a sample of each frame that the Python client writes
//! or reads. `python/tests/test_frames.py` encodes and decodes them. Set `UPDATE_GOLDEN=1` to
//! rewrite the file.

use super::assert_up_to_date;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_interface::command::show::answer::{CommandResult, render_failure};
use paxos_ssh_interface::command::words::line::parse_command_line;
use paxos_ssh_interface::command::words::request::{Format, Verb};
use paxos_ssh_interface::wire::client_request::{
    ClientRequest, Event, Events, Item, Items, KeyRange, LeaseId, LeaseInfo, OpResult, Poll,
    Position, TxnResult,
};
use paxos_ssh_interface::wire::error::{Code, Failure, Reason};
use paxos_ssh_interface::wire::rpc::{self, ClusterId, ClusterTime};
use serde_json::{Value, json};
use std::time::Duration;

const ID: u64 = 1 << 32;
const TIMEOUT: Duration = Duration::from_secs(5);

/// A transaction with every kind of comparison and operation.
const TXN: &str = r#"{"if":[{"key":"k","absent":true},{"key":"k","absent":false},
    {"prefix":"p","is":"!=","revision":1},{"key":"a","before":"b","is":"<","version":2},
    {"key":"k","is":">","create_revision":3},{"key":"k","value_base64":"/w=="},
    {"key":"k","lease":"0"},{"key":"k","is":"==","lease":"ffffffffffffffff"}],
    "then":[{"op":"put","key":"a","value":"v","lease":"2a","prev":true},
    {"op":"delete","prefix":"d","prev":true},{"op":"get","key":"k","revision":4},
    {"op":"get","prefix":"p","after":"p1","limit":2,"keys_only":true},
    {"op":"txn","else":[{"op":"get","prefix":"","count":true},{"op":"delete","key":"e"},
    {"op":"put","key":"b","value":"","ttl_seconds":9}]}],
    "else":[{"op":"delete","prefix":"","all":true}]}"#;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn request_frame(request: &ClientRequest) -> String {
    let mut frame = Vec::new();
    rpc::put_request(ID, TIMEOUT, request, None, &mut frame);
    hex(&frame)
}

fn response_frame(result: Result<&Response, &Failure>) -> String {
    let mut frame = Vec::new();
    rpc::put_response(ID, result, &mut frame);
    hex(&frame)
}

/// Returns the frames for a command, and the JSON that the command prints for the same response.
fn exchange(name: &str, command: &str, response: Response) -> Value {
    let parsed = parse_command_line(format!("paxos {command}").as_bytes()).unwrap();
    let Verb::Data(data) = parsed.verb else { panic!("{command} is not one request") };
    let frames = (request_frame(&data.client_request), response_frame(Ok(&response)));
    let printed = CommandResult::of(data.client_request.request, response, false);
    let printed: Value = serde_json::from_slice(&printed.render(Format::Json)).unwrap();
    json!({"name": name, "request": frames.0, "response": frames.1, "json": printed})
}

fn item(key: &'static str, lease: Option<i64>) -> Item {
    let value = b"\xff".to_vec().into();
    let lease = lease.map(LeaseId);
    Item { key: key.into(), value, revision: 7, create_revision: 5, version: 2, lease }
}

fn found(items: Vec<Item>, more: bool) -> OpResult {
    OpResult::Get(Items { count: items.len() as u64, items, more })
}

fn applied(results: Vec<OpResult>) -> Response {
    Response::Txn(TxnResult { succeeded: true, revision: 7, results: Some(results) })
}

fn exchanges() -> Vec<Value> {
    let written = || Response::Written { revision: 7 };
    let lease = || Response::Lease(LeaseInfo::fresh(LeaseId(42), 9));
    let read = |name, fields: &str, more| {
        let command = format!(r#"txn '{{"then":[{{"op":"get",{fields}}}]}}'"#);
        exchange(name, &command, applied(vec![found(vec![item("k", Some(-1))], more)]))
    };
    let contend = |name, flags: &str, value: &'static str| {
        let own = Item { value: value.into(), ..item("n/2a", Some(42)) };
        let queue = found(vec![own], false);
        let results = vec![OpResult::Put { previous: None }, queue.clone(), queue];
        let command = format!("lease grant 9 --id 2a --note x --request-id r --lock n {flags}");
        exchange(name, &command, applied(results))
    };
    let nested = vec![
        OpResult::Get(Items { items: Vec::new(), count: 3, more: false }),
        OpResult::Delete { count: 0, previous: Vec::new() },
        OpResult::Put { previous: None },
    ];
    let results = vec![
        OpResult::Put { previous: Some(item("a", Some(42))) },
        OpResult::Delete { count: 1, previous: vec![item("d", None)] },
        found(vec![item("k", Some(-1))], false),
        found(vec![item("p2", None)], true),
        OpResult::Txn { succeeded: false, results: nested },
    ];
    let mut txn = exchange("txn", &format!("txn --request-id r '{TXN}'"), applied(results));
    txn["txn"] = serde_json::from_str(TXN).unwrap();
    let deleted = Response::Deleted { count: Some(2), revision: 7 };
    vec![
        exchange("put", "put k v --request-id r", written()),
        exchange("create", "put k v --if-revision 0 --request-id r", written()),
        exchange("cas", "put k v --if-revision 3 --request-id r", written()),
        exchange("put with lease", "put k v --lease 2a --request-id r", written()),
        exchange("put with ttl", "put k v --ttl 8.5 --request-id r", written()),
        exchange("delete", "delete k --request-id r", written()),
        exchange("delete prefix", "delete --prefix p --request-id r", deleted),
        exchange("compact", "compact 3 --request-id r", written()),
        exchange("count", "list p --count", Response::Counted { count: 2, revision: 7 }),
        exchange("revision", "txn {}", applied(Vec::new())),
        exchange("grant", "lease grant 9 --id 2a --note x --request-id r", lease()),
        exchange("renew", "lease renew 2a", lease()),
        exchange("revoke", "lease revoke 2a", written()),
        read("get", r#""key":"k""#, false),
        read("get at", r#""key":"k","revision":3"#, false),
        read("list", r#""prefix":"p","after":"p1","revision":3,"limit":2"#, true),
        contend("lock", "", ""),
        contend("semaphore", "--holders 3", "3"),
        contend("elect", "--value v", "v"),
        txn,
    ]
}

fn poll() -> Value {
    let keys = KeyRange::prefix("p");
    let from = Position { revision: 6, offset: 1 };
    let poll = Poll { watcher: 1, keys, from, previous: true, wait_millis: 10_000 };
    let deleted =
        Event { item: None, previous: Some(item("p", None)), ..Event::put(item("p", None)) };
    let events = vec![Event::put(item("p", Some(42))), deleted];
    let page = Response::Events(Events { events, next: Position::at(8) });
    let request = request_frame(&Request::Watch(poll).into());
    json!({"name": "poll", "request": request, "response": response_frame(Ok(&page))})
}

fn failures() -> impl Iterator<Item = Value> {
    let codes = Code::GENERAL.into_iter().chain(Code::EXACT);
    let plain = codes.map(|code| Failure::new(code, "message", "hint").with_revision(Some(7)));
    let reasons = [Reason::Replaced, Reason::RateLimited, Reason::Behind];
    let special = reasons.map(|reason| Failure::because(reason, reason.words().into(), "hint"));
    plain.chain(special).map(|failure| {
        let printed = render_failure(&failure, Format::Json);
        let printed: Value = serde_json::from_slice(&printed).unwrap();
        json!({"name": "failure", "response": response_frame(Err(&failure)), "json": printed})
    })
}

fn greetings() -> [Value; 3] {
    let cluster = Some(ClusterId(0xabc));
    let of_node = (cluster, Some(rpc::OFFERS_PUSH), Some(ClusterTime(9)));
    [(None, Some(rpc::OFFERS_PUSH), None), (cluster, None, None), of_node].map(
        |(cluster, flags, time)| {
            let frame = hex(&rpc::greeting(cluster, flags, time));
            let cluster_id = cluster.map(|id| id.to_string());
            json!({"name": "greeting", "response": frame, "cluster_id": cluster_id})
        },
    )
}

#[test]
fn the_samples_of_frames_for_the_python_client_are_up_to_date() {
    let samples = exchanges().into_iter().chain([poll()]).chain(failures()).chain(greetings());
    let lines: String = samples.map(|sample| format!("{sample}\n")).collect();
    assert_up_to_date("python/tests/frames.jsonl", &lines);
}

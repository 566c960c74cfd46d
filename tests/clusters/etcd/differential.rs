//! Sends the same random requests to etcd and to a sidecar, over gRPC and as JSON. All responses,
//! errors and events must be equal. `scripts/etcd-differential` runs a longer version.

use super::generate::{Generator, LEASES};
use super::users::log_in;
use super::{Gateway, Server, Stream, ask_for_progress, block_on, create};
use crate::{number_from_environment, permit};
use paxos_ssh::internal::etcd::client::Client;
use paxos_ssh::internal::etcd::frames::{Format, Message};
use paxos_ssh::internal::etcd::json::Json;
use paxos_ssh::internal::etcd::messages::{
    AtRevision, DeleteResponse, Done, Empty, Lease, LeasesResponse, PutRequest, PutResponse,
    RangeResponse, Renewed, TimeToLiveRequest, TimeToLiveResponse, TxnResponse, WatchCancel,
    WatchCreate, WatchRequest, WatchResponse,
};
use paxos_ssh::internal::etcd::methods::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;
use support::{ALL_ROLES, Cluster, Quorums, run};

/// Requests between two comparisons of the watches' events.
const ROUND: usize = 150;

/// The retry interval for progress requests, which etcd ignores while a watch catches up.
const PROGRESS_AGAIN: Duration = Duration::from_millis(50);

/// User names and their permissions. Each user's password is the user name.
const USERS: [(&str, &str); 4] = [
    ("root", "write,compact"),
    ("alice", "write-prefix:a,read-prefix:b,read-prefix:z"),
    ("bob", "write:a/,write-prefix:b,write-prefix:c,read-prefix:z"),
    ("carol", "write:a/,read-prefix:z"),
];
const ROOT: usize = 0;

struct Side {
    /// The auth tokens of [`USERS`]. Empty if the test runs without users.
    logins: Vec<String>,
    server: Server,
    grpc: Client,
    gateway: Gateway,
    stream: Option<Stream>,
    /// The events of the current round, by watch ID.
    events: BTreeMap<i64, Vec<Value>>,
}

fn as_json(message: &impl Json) -> Value {
    let mut text = Vec::new();
    message.write(&[], &mut text);
    serde_json::from_slice(&text).unwrap()
}

fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

/// Removes fields that identify the server or depend on timing, and sorts unordered lists.
fn normalise(value: &mut Value) {
    if let Some(object) = value.as_object_mut() {
        object.retain(|name, _| !["cluster_id", "member_id", "raft_term"].contains(&name.as_str()));
        // Only older etcd gateways send these fields. The sidecar sends them for Patroni.
        object.retain(|name, _| name != "grpc_code" && name != "http_code");
        let granted = object.get("grantedTTL").map(number);
        if let Some(ttl) = object.get_mut("TTL").filter(|ttl| number(ttl) > 0) {
            // A slow response reports a TTL that is some seconds shorter.
            let granted_now = (number(ttl) + 9) / 10;
            *ttl = json!(granted.map_or(granted_now, |granted| (number(ttl) < granted).into()));
        }
        for name in ["keys", "leases"] {
            object.get_mut(name).and_then(Value::as_array_mut).into_iter().for_each(|list| {
                list.sort_by_key(Value::to_string);
            });
        }
        object.values_mut().for_each(normalise);
    }
    value.as_array_mut().into_iter().flatten().for_each(normalise);
}

impl Side {
    async fn new(server: Server, users: &[(&str, &str)]) -> Side {
        let (grpc, gateway) = (server.grpc().await, server.gateway().await);
        let mut logins = Vec::new();
        for (name, _) in users {
            logins.extend(log_in(&grpc, name, name).await.unwrap().token);
        }
        Side { logins, server, grpc, gateway, stream: None, events: BTreeMap::new() }
    }

    fn act_as(&mut self, user: usize) {
        self.grpc.token = self.logins.get(user).cloned();
        self.gateway.header = self.grpc.token.clone().map(|login| ("authorization", login));
    }

    async fn call<A: Message>(&mut self, how: (Method, Format), request: &impl Message) -> Value {
        let mut answer = match how {
            (method, Format::Grpc) => match self.grpc.call::<A>(method, request).await {
                Ok(answer) => as_json(&answer),
                Err(status) => json!({"code": status.code, "message": status.message}),
            },
            (method, Format::Json) => {
                let path = format!("/v3/{}", method.json_paths()[0]);
                let (status, mut body) = self.gateway.post(&path, how.1.encode(request)).await;
                // Older etcd versions repeat the message in the `error` field.
                body.as_object_mut().unwrap().retain(|name, it| name != "error" || it.is_object());
                body["http"] = status.into();
                body
            }
        };
        normalise(&mut answer);
        answer
    }

    /// The next message that has no events.
    async fn control(&mut self) -> Value {
        loop {
            let message: WatchResponse = self.stream.as_mut().unwrap().next().await;
            if message.events.is_empty() {
                let mut message = as_json(&message);
                normalise(&mut message);
                return message;
            }
            let events = message.events.iter().map(as_json);
            self.events.entry(message.watch_id).or_default().extend(events);
        }
    }

    async fn tell(&mut self, request: &WatchRequest) -> Value {
        match &self.stream {
            Some(stream) => stream.send(request),
            None => self.stream = Some(Stream::open(&self.grpc, Method::Watch, request).await),
        }
        loop {
            let message = self.control().await;
            if message["created"] == true || message["canceled"] == true {
                return message;
            }
        }
    }

    /// Waits for a progress notification, which shows that all events up to `revision` have
    /// arrived.
    async fn catch_up(&mut self, revision: i64) {
        for _ in 0..1000 {
            self.stream.as_ref().unwrap().send(&ask_for_progress());
            if let Ok(message) = tokio::time::timeout(PROGRESS_AGAIN, self.control()).await {
                let header = json!({"revision": revision.to_string()});
                return assert_eq!(message, json!({"header": header, "watch_id": "-1"}));
            }
        }
        panic!("no progress was reported");
    }

    /// Collects the responses to a watch on the JSON gateway, until the watch is cancelled or
    /// delivers an event with revision `last`.
    async fn replay(&self, plan: &WatchCreate, last: i64) -> Vec<Value> {
        let (mut gateway, mut all) = (self.server.gateway().await, Vec::new());
        gateway.header.clone_from(&self.gateway.header);
        let body = Format::Json.encode(&create(plan.clone()));
        let (_, mut objects) = gateway.open("/v3/watch", body).await;
        while !all.last().is_some_and(|it: &Value| {
            it["canceled"] == true || number(&it["kv"]["mod_revision"]) == last
        }) {
            let mut message = objects.next().await.unwrap()["result"].take();
            normalise(&mut message);
            all.extend(message["events"].as_array().cloned().unwrap_or(vec![message]));
        }
        all
    }
}

struct Run {
    sides: [Side; 2],
    generator: Generator,
    compacted: i64,
    watches: Vec<i64>,
    /// Counts of requests and events, by kind and outcome.
    seen: BTreeMap<String, usize>,
    requests: usize,
}

impl Run {
    fn act_as(&mut self, user: usize) {
        self.sides.iter_mut().for_each(|side| side.act_as(user));
    }

    /// Avoids a documented difference from etcd: a lease without keys is restricted to its holder.
    async fn leave_empty_leases_to_root(&mut self, request: &impl Json) {
        let (mut root, text) = (self.sides[0].grpc.clone(), as_json(request).to_string());
        let Some(login) = self.sides[0].logins.get(ROOT) else { return };
        root.token = Some(login.clone());
        for id in LEASES.into_iter().filter(|id| text.contains(&format!("\"{id}\""))) {
            let asked = TimeToLiveRequest { id, keys: true };
            let lease: TimeToLiveResponse = root.call(Method::TimeToLive, &asked).await.unwrap();
            if lease.ttl > 0 && lease.keys.is_empty() {
                self.act_as(ROOT);
            }
        }
    }

    fn pick_user(&mut self) {
        if !self.sides[0].logins.is_empty() {
            let user = self.generator.below(USERS.len() as i64);
            self.act_as(user as usize);
        }
    }

    #[track_caller]
    fn compare(
        &mut self,
        kind: &str,
        request: &impl Json,
        (theirs, ours): (Value, Value),
    ) -> Value {
        let (request, count) = (as_json(request), self.requests);
        assert!(theirs == ours, "request {count}: {kind} {request}\netcd: {theirs}\nours: {ours}");
        let end = ours["message"].as_str().or(ours["cancel_reason"].as_str()).unwrap_or("ok");
        *self.seen.entry(format!("{kind}: {end}")).or_default() += 1;
        self.requests += 1;
        self.generator.revision = self.generator.revision.max(number(&ours["header"]["revision"]));
        ours
    }

    async fn both<A: Message>(&mut self, method: Method, request: &impl Message) -> Value {
        self.leave_empty_leases_to_root(request).await;
        let how = (method, if self.generator.one_in(2) { Format::Grpc } else { Format::Json });
        let [theirs, ours] = &mut self.sides;
        let answers = tokio::join!(theirs.call::<A>(how, request), ours.call::<A>(how, request));
        // A documented difference: the sidecar shows leases, but hides keys that the user may not
        // read.
        let is_denied = answers.0.to_string().contains("permission denied");
        if is_denied && [Method::TimeToLive, Method::Leases].contains(&method) {
            for key in answers.1["keys"].as_array().into_iter().flatten() {
                let read = theirs.gateway.post("/v3/kv/range", json!({"key": key}).to_string());
                assert_eq!(
                    read.await.0,
                    200,
                    "a lease shows {key}, which etcd keeps from the user"
                );
            }
            return answers.1;
        }
        self.compare(&format!("{method:?}"), request, answers)
    }

    async fn tell_both(&mut self, request: WatchRequest) -> Value {
        let [theirs, ours] = &mut self.sides;
        let answers = tokio::join!(theirs.tell(&request), ours.tell(&request));
        self.compare("Watch", &request, answers)
    }

    async fn watch(&mut self, plan: WatchCreate) {
        let answer = self.tell_both(create(plan)).await;
        self.watches.extend((answer["canceled"] != true).then(|| number(&answer["watch_id"])));
    }

    async fn step(&mut self) {
        self.pick_user();
        let it = self.generator.fresh();
        let (lease, keys) = (Lease { id: it.lease() }, it.one_in(2));
        macro_rules! send {
            ($method:ident, $answer:ty, $request:expr) => {{
                let request = $request;
                drop(Box::pin(self.both::<$answer>(Method::$method, &request)).await)
            }};
        }
        match it.below(100) {
            0..22 => send!(Put, PutResponse, it.put()),
            22..47 => send!(Range, RangeResponse, it.range()),
            47..52 => send!(Delete, DeleteResponse, it.delete()),
            52..82 => send!(Txn, TxnResponse, it.txn(2)),
            82..87 => {
                let grant = it.grant();
                self.act_as(ROOT);
                send!(Grant, Renewed, grant);
            }
            87..89 => send!(Revoke, Done, lease),
            89..91 => send!(KeepAlive, Renewed, lease),
            91..94 => {
                send!(TimeToLive, TimeToLiveResponse, TimeToLiveRequest { id: lease.id, keys })
            }
            94 => send!(Leases, LeasesResponse, Empty {}),
            _ => {
                let plan = it.watch(self.compacted);
                Box::pin(self.watch(plan)).await;
            }
        }
    }

    /// Compares the events of both servers. Ignores `prev_kv` at the compacted revision, where etcd
    /// has no previous value.
    fn compare_events(&mut self, what: &str, mut both: [Vec<Value>; 2]) {
        for event in both.iter_mut().flatten() {
            if number(&event["kv"]["mod_revision"]) == self.compacted {
                event.as_object_mut().unwrap().remove("prev_kv");
            }
        }
        assert_eq!(both[0], both[1], "{what}, after request {}", self.requests);
        *self.seen.entry("events".to_owned()).or_default() += both[0].len();
    }

    async fn round(&mut self) {
        self.pick_user();
        self.watch(WatchCreate { key: "z".into(), ..Default::default() }).await;
        for _ in 0..ROUND {
            self.step().await;
        }
        self.act_as(ROOT);
        // Advance the revision past the start revision of every watch.
        let last = PutRequest { key: "z".into(), ..Default::default() };
        for _ in 0..2 {
            self.both::<PutResponse>(Method::Put, &last).await;
        }
        let ([theirs, ours], revision) = (&mut self.sides, self.generator.revision);
        tokio::join!(theirs.catch_up(revision), ours.catch_up(revision));
        for watch_id in std::mem::take(&mut self.watches) {
            let cancel_request = Some(WatchCancel { watch_id });
            self.tell_both(WatchRequest { cancel_request, ..Default::default() }).await;
            let both =
                self.sides.each_mut().map(|it| it.events.remove(&watch_id).unwrap_or_default());
            self.compare_events(&format!("watch {watch_id}"), both);
        }
        self.sides.iter_mut().for_each(|side| side.stream = None);
        let compaction = AtRevision { revision: self.generator.recent() };
        if self.both::<Done>(Method::Compact, &compaction).await["code"].is_null() {
            self.compacted = compaction.revision;
        }
        let start_revision = self.generator.recent().min(revision);
        let plan = WatchCreate { start_revision, prev_kv: true, ..super::all_changes() };
        let [theirs, ours] = &self.sides;
        let both = tokio::join!(theirs.replay(&plan, revision), ours.replay(&plan, revision));
        self.compare_events("the watch at the gateway", both.into());
    }
}

/// Gives etcd these users, and starts a sidecar that has them too.
fn sidecar_like(etcd: &Server, cluster: &Cluster, users: &[(&str, &str)]) -> Server {
    if users.is_empty() {
        return Server::sidecar(cluster);
    }
    let etcdctl = |words: String| {
        let mut command = Command::new("etcdctl");
        run(command.args(["--endpoints", &etcd.address]).args(words.split(' ')), b"").expect(0);
    };
    let mut list = String::new();
    for (name, rights) in users {
        etcdctl(format!("user add {name}:{name}"));
        etcdctl(format!("role add {name}"));
        etcdctl(format!("user grant-role {name} {name}"));
        for (right, prefix) in rights.split(',').filter_map(|right| right.split_once(':')) {
            let right = if right.starts_with("read") { "read" } else { "readwrite" };
            etcdctl(format!("role grant-permission {name} --prefix {right} {prefix}"));
        }
        std::fs::write(cluster.path(name), name).unwrap();
        list += &format!("{name}: {{rights: \"{rights}\", password_file: {name}}}\n");
    }
    etcdctl("auth enable".to_owned());
    std::fs::write(cluster.path("users"), list).unwrap();
    Server::sidecar_with(cluster, &["--etcd-users", cluster.path("users").to_str().unwrap()])
}

#[test]
fn answers_are_those_of_etcd() {
    compare_with_etcd(&[]);
}

#[test]
#[ignore = "long, so .ci/run runs it; see answers_are_those_of_etcd"]
fn users_get_the_refusals_of_etcd() {
    compare_with_etcd(&USERS);
}

fn compare_with_etcd(users: &[(&str, &str)]) {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    let Some(etcd) = Server::etcd(&cluster, "http", &[]) else { return };
    let seed = number_from_environment("PAXOS_ETCD_SEED", 1);
    let requests = number_from_environment("PAXOS_ETCD_REQUESTS", 2000) as usize;
    block_on(async {
        let sidecar = sidecar_like(&etcd, &cluster, users);
        let sides = [Side::new(etcd, users).await, Side::new(sidecar, users).await];
        let (generator, (compacted, watches, seen)) =
            (Generator::new(seed.into(), !users.is_empty()), Default::default());
        let mut run = Run { sides, generator, compacted, watches, seen, requests: 0 };
        while run.requests < requests {
            Box::pin(run.round()).await;
        }
        println!("seed {seed}: {} requests without a difference: {:#?}", run.requests, run.seen);
        assert!(run.seen.len() > 20 && run.seen["events"] > 100, "the requests are too alike");
        let denied = run.seen.keys().filter(|end| end.ends_with("permission denied")).count();
        assert!(users.is_empty() || denied >= 5, "too few kinds of requests were refused");
    });
}

//! Sends each generated request to both etcd and the sidecar, and panics if their responses or
//! watch events differ.

use super::USERS;
use super::endpoint::{Endpoint, as_json, parse_integer};
use super::generator::{Generator, LEASES};
use crate::etcd::{all_changes, changes_of, create_request};
use paxos_ssh_server::etcd::frames::{Format, Message};
use paxos_ssh_server::etcd::json::Json;
use paxos_ssh_server::etcd::messages::{
    AtRevision, DeleteResponse, Done, Empty, Lease, LeasesResponse, PutRequest, PutResponse,
    RangeResponse, Renewed, TimeToLiveRequest, TimeToLiveResponse, TxnResponse, WatchCancel,
    WatchCreate, WatchRequest,
};
use paxos_ssh_server::etcd::methods::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Requests between two comparisons of the watches' events.
const REQUESTS_PER_ROUND: usize = 150;

/// The index of `root` in [`USERS`].
const ROOT: usize = 0;

/// The state of one run of the differential test.
pub struct Comparison {
    /// etcd, followed by the sidecar.
    endpoints: [Endpoint; 2],
    generator: Generator,
    /// The revision of the latest compaction.
    compacted: i64,
    /// The IDs of the open watches.
    watches: Vec<i64>,
    /// Counts of requests and events, by kind and outcome.
    pub outcomes: BTreeMap<String, usize>,
    /// The number of requests compared so far.
    pub requests: usize,
}

impl Comparison {
    pub fn new(etcd: Endpoint, sidecar: Endpoint, generator: Generator) -> Comparison {
        Comparison {
            endpoints: [etcd, sidecar],
            generator,
            compacted: 0,
            watches: Vec::new(),
            outcomes: BTreeMap::new(),
            requests: 0,
        }
    }

    fn act_as(&mut self, user: usize) {
        self.endpoints.iter_mut().for_each(|endpoint| endpoint.act_as(user));
    }

    /// Switches to root if `request` mentions a lease without keys. This avoids a documented
    /// difference: the sidecar restricts such a lease to its holder, and etcd does not.
    async fn act_as_root_for_empty_leases(&mut self, request: &impl Json) {
        let (mut root, text) = (self.endpoints[0].grpc.clone(), as_json(request).to_string());
        let Some(token) = self.endpoints[0].tokens.get(ROOT) else { return };
        root.token = Some(token.clone());
        for id in LEASES.into_iter().filter(|id| text.contains(&format!("\"{id}\""))) {
            let query = TimeToLiveRequest { id, keys: true };
            let lease: TimeToLiveResponse = root.call(Method::TimeToLive, &query).await.unwrap();
            if lease.ttl > 0 && lease.keys.is_empty() {
                self.act_as(ROOT);
            }
        }
    }

    fn pick_user(&mut self) {
        if !self.endpoints[0].tokens.is_empty() {
            let user = self.generator.below(USERS.len() as i64);
            self.act_as(user as usize);
        }
    }

    /// Asserts that both responses are equal, counts the outcome, and returns the response.
    #[track_caller]
    fn compare(
        &mut self,
        kind: &str,
        request: &impl Json,
        (etcd, sidecar): (Value, Value),
    ) -> Value {
        let (request, count) = (as_json(request), self.requests);
        assert!(
            etcd == sidecar,
            "request {count}: {kind} {request}\netcd: {etcd}\nsidecar: {sidecar}"
        );
        let outcome =
            sidecar["message"].as_str().or(sidecar["cancel_reason"].as_str()).unwrap_or("ok");
        *self.outcomes.entry(format!("{kind}: {outcome}")).or_default() += 1;
        self.requests += 1;
        self.generator.revision =
            self.generator.revision.max(parse_integer(&sidecar["header"]["revision"]));
        sidecar
    }

    /// Sends a request to both servers in a random format, and compares the responses.
    async fn call_both<Response: Message>(
        &mut self,
        method: Method,
        request: &impl Message,
    ) -> Value {
        self.act_as_root_for_empty_leases(request).await;
        let format = if self.generator.one_in(2) { Format::Grpc } else { Format::Json };
        let [etcd, sidecar] = &mut self.endpoints;
        let (expected, actual) = tokio::join!(
            etcd.call::<Response>(method, format, request),
            sidecar.call::<Response>(method, format, request)
        );
        // A documented difference: the sidecar shows leases, but hides keys that the user may not
        // read.
        let is_denied = expected.to_string().contains("permission denied");
        if is_denied && [Method::TimeToLive, Method::Leases].contains(&method) {
            for key in actual["keys"].as_array().into_iter().flatten() {
                let read = etcd.gateway.post("/v3/kv/range", json!({"key": key}).to_string());
                assert_eq!(
                    read.await.0,
                    200,
                    "a lease shows {key}, which etcd hides from the user"
                );
            }
            return actual;
        }
        self.compare(&format!("{method:?}"), request, (expected, actual))
    }

    async fn send_watch_request_to_both(&mut self, request: WatchRequest) -> Value {
        let [etcd, sidecar] = &mut self.endpoints;
        let responses =
            tokio::join!(etcd.send_watch_request(&request), sidecar.send_watch_request(&request));
        self.compare("Watch", &request, responses)
    }

    async fn create_watch(&mut self, watch: WatchCreate) {
        let response = self.send_watch_request_to_both(create_request(watch)).await;
        self.watches
            .extend((response["canceled"] != true).then(|| parse_integer(&response["watch_id"])));
    }

    /// Sends one random request as a random user.
    async fn send_random_request(&mut self) {
        self.pick_user();
        let generator = self.generator.begin_request();
        let (lease, keys) = (Lease { id: generator.lease() }, generator.one_in(2));
        // Takes the method, the type of its response, and the request.
        macro_rules! send {
            ($method:ident, $response:ty, $request:expr) => {{
                let request = $request;
                drop(Box::pin(self.call_both::<$response>(Method::$method, &request)).await)
            }};
        }
        match generator.below(100) {
            0..22 => send!(Put, PutResponse, generator.put()),
            22..47 => send!(Range, RangeResponse, generator.range()),
            47..52 => send!(Delete, DeleteResponse, generator.delete()),
            52..82 => send!(Txn, TxnResponse, generator.txn(2)),
            82..87 => {
                let grant = generator.grant();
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
                let watch = generator.watch(self.compacted);
                Box::pin(self.create_watch(watch)).await;
            }
        }
    }

    /// Compares the events of both servers. Ignores `prev_kv` at the compacted revision, where etcd
    /// has no previous value.
    fn compare_events(&mut self, what: &str, mut events: [Vec<Value>; 2]) {
        for event in events.iter_mut().flatten() {
            if parse_integer(&event["kv"]["mod_revision"]) == self.compacted {
                event.as_object_mut().unwrap().remove("prev_kv");
            }
        }
        assert_eq!(events[0], events[1], "{what}, after request {}", self.requests);
        *self.outcomes.entry("events".to_owned()).or_default() += events[0].len();
    }

    /// Sends random requests, compares the events of all watches, compacts the history, and then
    /// compares a replay of the history.
    pub async fn run_round(&mut self) {
        self.pick_user();
        // Every user may read `z`, so each round has at least one watch.
        self.create_watch(changes_of("z")).await;
        for _ in 0..REQUESTS_PER_ROUND {
            self.send_random_request().await;
        }
        self.act_as(ROOT);
        // Advance the revision past the start revision of every watch.
        let write_z = PutRequest { key: "z".into(), ..Default::default() };
        for _ in 0..2 {
            self.call_both::<PutResponse>(Method::Put, &write_z).await;
        }
        let ([etcd, sidecar], revision) = (&mut self.endpoints, self.generator.revision);
        tokio::join!(etcd.catch_up(revision), sidecar.catch_up(revision));
        // Cancel each watch, and compare the events that it has received.
        for watch_id in std::mem::take(&mut self.watches) {
            let cancel_request = Some(WatchCancel { watch_id });
            self.send_watch_request_to_both(WatchRequest { cancel_request, ..Default::default() })
                .await;
            let events = self
                .endpoints
                .each_mut()
                .map(|endpoint| endpoint.events.remove(&watch_id).unwrap_or_default());
            self.compare_events(&format!("watch {watch_id}"), events);
        }
        self.endpoints.iter_mut().for_each(|endpoint| endpoint.stream = None);
        let compaction = AtRevision { revision: self.generator.recent_revision() };
        if self.call_both::<Done>(Method::Compact, &compaction).await["code"].is_null() {
            self.compacted = compaction.revision;
        }
        // The replay uses the JSON gateway, and may start before the compacted revision.
        let start_revision = self.generator.recent_revision().min(revision);
        let watch = WatchCreate { start_revision, prev_kv: true, ..all_changes() };
        let [etcd, sidecar] = &self.endpoints;
        let events = tokio::join!(etcd.replay(&watch, revision), sidecar.replay(&watch, revision));
        self.compare_events("the watch at the gateway", events.into());
    }
}

//! A client for one of the two compared servers. It returns responses as JSON, without the fields
//! that may legitimately differ between the servers.

use crate::etcd::{Gateway, GrpcStream, Server, create_request, log_in, progress_request};
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::frames::{Format, Message};
use paxos_ssh_server::etcd::json::Json;
use paxos_ssh_server::etcd::messages::{WatchCreate, WatchRequest, WatchResponse};
use paxos_ssh_server::etcd::methods::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The retry interval for progress requests, which etcd ignores while a watch catches up.
const PROGRESS_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// etcd or the sidecar, with the test's connections to it.
pub struct Endpoint {
    /// An auth token for each user. Empty if the test runs without users.
    pub tokens: Vec<String>,
    server: Server,
    pub grpc: Client,
    pub gateway: Gateway,
    /// The gRPC stream that carries all watches of the current round.
    pub stream: Option<GrpcStream>,
    /// The events of the current round, by watch ID.
    pub events: BTreeMap<i64, Vec<Value>>,
}

pub fn as_json(message: &impl Json) -> Value {
    let mut text = Vec::new();
    message.write(&[], &mut text);
    serde_json::from_slice(&text).unwrap()
}

/// Parses a 64-bit integer, which etcd's JSON has as a string, or omits if it is zero.
pub fn parse_integer(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

/// Removes fields that identify the server or depend on timing, and sorts unordered lists.
fn normalise(value: &mut Value) {
    if let Some(object) = value.as_object_mut() {
        object.retain(|name, _| !["cluster_id", "member_id", "raft_term"].contains(&name.as_str()));
        // Only older etcd gateways send these fields. The sidecar keeps them for old clients.
        object.retain(|name, _| name != "grpc_code" && name != "http_code");
        let granted = object.get("grantedTTL").map(parse_integer);
        if let Some(ttl) = object.get_mut("TTL").filter(|ttl| parse_integer(ttl) > 0) {
            // The remaining TTL depends on timing. If the response has the granted TTL, keep only
            // whether the remaining one is smaller. Otherwise round it up to a multiple of ten
            // seconds.
            let rounded_up = (parse_integer(ttl) + 9) / 10;
            *ttl =
                json!(granted.map_or(rounded_up, |granted| (parse_integer(ttl) < granted).into()));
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

impl Endpoint {
    /// Connects to `server`, and logs in as each user.
    pub async fn new(server: Server, users: &[(&str, &str)]) -> Endpoint {
        let (grpc, gateway) = (server.grpc().await, server.gateway().await);
        let mut tokens = Vec::new();
        for (name, _) in users {
            tokens.extend(log_in(&grpc, name, name).await.unwrap().token);
        }
        Endpoint { tokens, server, grpc, gateway, stream: None, events: BTreeMap::new() }
    }

    /// Sends the following requests as the user with this index.
    pub fn act_as(&mut self, user: usize) {
        self.grpc.token = self.tokens.get(user).cloned();
        self.gateway.header = self.grpc.token.clone().map(|token| ("authorization", token));
    }

    /// Sends a request over gRPC or to the JSON gateway, and returns the response or the error.
    pub async fn call<Response: Message>(
        &mut self,
        method: Method,
        format: Format,
        request: &impl Message,
    ) -> Value {
        let mut response = match format {
            Format::Grpc => match self.grpc.call::<Response>(method, request).await {
                Ok(response) => as_json(&response),
                Err(status) => json!({"code": status.code, "message": status.message}),
            },
            Format::Json => {
                let path = format!("/v3/{}", method.json_paths()[0]);
                let (status, mut body) = self.gateway.post(&path, format.encode(request)).await;
                // Older etcd versions repeat the message in the `error` field.
                body.as_object_mut()
                    .unwrap()
                    .retain(|name, value| name != "error" || value.is_object());
                body["http"] = status.into();
                body
            }
        };
        normalise(&mut response);
        response
    }

    /// Returns the next watch response that has no events. Collects the events that precede it.
    async fn next_control_message(&mut self) -> Value {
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

    /// Creates or cancels a watch, and returns the server's confirmation.
    pub async fn send_watch_request(&mut self, request: &WatchRequest) -> Value {
        match &self.stream {
            Some(stream) => stream.send(request),
            None => self.stream = Some(GrpcStream::open(&self.grpc, Method::Watch, request).await),
        }
        loop {
            let message = self.next_control_message().await;
            if message["created"] == true || message["canceled"] == true {
                return message;
            }
        }
    }

    /// Waits for a progress notification, which shows that all events up to `revision` have
    /// arrived.
    pub async fn catch_up(&mut self, revision: i64) {
        for _ in 0..1000 {
            self.stream.as_ref().unwrap().send(&progress_request());
            if let Ok(message) =
                tokio::time::timeout(PROGRESS_RETRY_INTERVAL, self.next_control_message()).await
            {
                let header = json!({"revision": revision.to_string()});
                return assert_eq!(message, json!({"header": header, "watch_id": "-1"}));
            }
        }
        panic!("no progress was reported");
    }

    /// Collects the responses to a watch on the JSON gateway, until the watch is cancelled or
    /// delivers an event with revision `last`.
    pub async fn replay(&self, watch: &WatchCreate, last: i64) -> Vec<Value> {
        let (mut gateway, mut messages) = (self.server.gateway().await, Vec::new());
        gateway.header.clone_from(&self.gateway.header);
        let body = Format::Json.encode(&create_request(watch.clone()));
        let (_, mut objects) = gateway.open("/v3/watch", body).await;
        while !messages.last().is_some_and(|message: &Value| {
            message["canceled"] == true || parse_integer(&message["kv"]["mod_revision"]) == last
        }) {
            let mut message = objects.next().await.unwrap()["result"].take();
            normalise(&mut message);
            messages.extend(message["events"].as_array().cloned().unwrap_or(vec![message]));
        }
        messages
    }
}

//! The sidecar as an etcd of one member: the services Cluster and Maintenance, and the pages for
//! version and health.

use super::bodies::Answer;
use super::requests::{key_value, positive};
use super::{Etcd, MEMBER_ID, RAFT_TERM, TIMEOUT, in_time};
use crate::api::http::preferences::truth;
use crate::etcd::messages::{
    Alarm, AlarmRequest, AlarmResponse, AtRevision, Done, Empty, HashResponse, Member,
    MemberListResponse, MoveLeaderRequest, StatusResponse,
};
use crate::etcd::status::{Status, UNIMPLEMENTED};
use crate::recipes::watch::Pages;
use crate::store::range::KeyRange;
use crate::store::request::Consistency;
use crate::wire::show::probe::Probe;
use crate::wire::words::request::Verb;
use hyper::{Response, StatusCode, Uri};
use prost::Message;
use serde_json::json;
use std::sync::Arc;

/// The etcd whose answers these are. Kubernetes turns features off for other numbers.
const VERSION: &str = "3.5.30";
const CLUSTER_VERSION: &str = "3.5.0";

/// Values of `AlarmRequest`.
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;
const NO_SPACE: i32 = 1;

impl Etcd {
    /// The page at this path, if there is one. It needs no token.
    pub(super) async fn page(&self, target: &Uri) -> Option<Response<Answer>> {
        // As in etcd, `serializable=true` asks only whether the member answers.
        let mut parameters = target.query().unwrap_or_default().split('&');
        let is_local = parameters.any(|part| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            name == "serializable" && truth(value.as_bytes()) == Some(true)
        });
        let consistency = if is_local { Consistency::Local } else { Consistency::Linearizable };
        let is_ready = || async { self.run(Arc::default(), consistency).await };
        let (is_well, text) = match target.path() {
            "/version" => {
                (true, json!({"etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION}).to_string())
            }
            "/livez" => (true, "ok\n".to_owned()),
            "/readyz" | "/healthz" => match Box::pin(is_ready()).await {
                Ok(_) => (true, "ok\n".to_owned()),
                Err(failure) => (false, failure.message + "\n"),
            },
            "/health" => {
                let reason = Box::pin(is_ready()).await.err().map(|failure| failure.message);
                let is_well = reason.is_none();
                let (health, reason) = (is_well.to_string(), reason.unwrap_or_default());
                (is_well, json!({"health": health, "reason": reason}).to_string())
            }
            _ => return None,
        };
        let status = if is_well { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        Some(Answer::page(status, text))
    }

    pub(super) fn members(&self, url: &str) -> MemberListResponse {
        let (name, client_urls) = ("paxos".to_owned(), vec![url.to_owned()]);
        let members = vec![Member { id: MEMBER_ID, name, client_urls }];
        MemberListResponse { header: self.header(), members }
    }

    pub(super) async fn status(&self, _: Empty) -> Result<StatusResponse, Status> {
        let status = self.cluster.ask_in_turn(Verb::Status, TIMEOUT).await?.json;
        let has_leader = !status["leader"].is_null();
        let (bytes, slot) = (&status["store"]["bytes"], |name: &str| status[name].as_u64());
        let revision = slot("revision").unwrap_or(0).max(self.revision());
        Ok(StatusResponse {
            header: if revision > 0 { self.header_at(revision) } else { self.header() },
            version: VERSION.to_owned(),
            db_size: bytes.as_i64().unwrap_or(0),
            db_size_in_use: bytes.as_i64().unwrap_or(0),
            leader: if has_leader { MEMBER_ID } else { 0 },
            raft_index: slot("chosen_slot").unwrap_or(0),
            raft_applied_index: slot("applied_slot").unwrap_or(0),
            raft_term: RAFT_TERM,
            errors: (!has_leader).then(|| Status::NO_LEADER.message.into()).into_iter().collect(),
        })
    }

    /// The one alarm is that the store takes no more data. It ends by itself.
    pub(super) async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Status> {
        let mut alarms = Vec::new();
        if request.action == ACTIVATE && request.alarm != 0 {
            return Err(Status::fixed(UNIMPLEMENTED, "paxos: alarms cannot be raised by hand"));
        } else if request.action != DEACTIVATE && request.alarm <= NO_SPACE {
            let told = self.cluster.ask_in_turn(Verb::Probe(Probe::Ready), TIMEOUT).await?;
            let mut checks = told.json["checks"].as_array().into_iter().flatten();
            let is_full = checks.any(|check| check["name"] == "space" && check["why"] != "");
            alarms.extend(is_full.then_some(Alarm { member_id: MEMBER_ID, alarm: NO_SPACE }));
        }
        Ok(AlarmResponse { header: self.header(), alarms })
    }

    /// CRC-32C of all keys at a revision: equal at all sidecars, but not to etcd's.
    pub(super) async fn hash(&self, request: AtRevision) -> Result<HashResponse, Status> {
        let _turn = in_time(self.large_answers.acquire()).await?;
        self.begin().await?;
        let mut pages = Pages::new(KeyRange::prefix(""), positive(request.revision));
        let (cluster, mut hash) = (self.through(), crc32c::crc32c(b"keys"));
        while let Some(items) = pages.next(&cluster).await? {
            for item in items {
                hash =
                    crc32c::crc32c_append(hash, &key_value(item).encode_length_delimited_to_vec());
            }
        }
        Ok(HashResponse { header: self.header(), hash, compact_revision: -1 })
    }

    /// The only member leads already. As in etcd, the answer has no header.
    pub(super) fn move_leader(&self, request: MoveLeaderRequest) -> Result<Done, Status> {
        if request.target_id != MEMBER_ID {
            return Err(Status::BAD_TRANSFEREE);
        }
        Ok(Done::default())
    }
}

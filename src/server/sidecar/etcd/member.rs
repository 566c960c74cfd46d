//! Implements etcd's Cluster and Maintenance services, in which the sidecar presents itself as an
//! etcd member.

use super::requests::{key_value, positive};
use super::series::store_size;
use super::server::{Connection, ListenerState};
use super::{Etcd, RAFT_TERM, TIMEOUT};
use crate::etcd::members::member_url;
use crate::etcd::messages::{
    Alarm, AlarmRequest, AlarmResponse, AtRevision, Done, Empty, HashResponse, Member,
    MemberListResponse, MoveLeaderRequest, StatusResponse,
};
use crate::etcd::status::{Status, UNIMPLEMENTED};
use hyper::header::{HOST, HeaderMap};
use paxos_ssh_core::store::range::KeyRange;
use paxos_ssh_interface::command::show::probe::Probe;
use paxos_ssh_interface::command::words::request::Verb;
use paxos_ssh_interface::recipes::watch::Pages;
use prost::Message;
use sha2::{Digest, Sha256};
use std::net::SocketAddr;

/// The etcd version that the sidecar emulates and reports. Kubernetes disables features depending
/// on this number.
pub(super) const VERSION: &str = "3.5.30";

/// The values of the `action` and `alarm` fields of `AlarmRequest`.
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;
const NO_SPACE: i32 = 1;

/// Derives a member id from the member's URL, so that the id is the same on every sidecar and
/// across restarts.
pub(super) fn id_of(url: &str) -> u64 {
    let digest = Sha256::digest(url);
    let first_bytes: u64 = digest[..8].iter().fold(0, |id, byte| (id << 8) | u64::from(*byte));
    // Clear the top bit, because some clients store the id in a signed integer. Set the lowest bit,
    // because 0 means "no member".
    (first_bytes >> 1) | 1
}

/// Returns the URL that the client connected to, if the listener is bound to a wildcard address
/// such as `0.0.0.0`. The member list shows this URL, because clients cannot connect to a wildcard
/// address. Returns `None` if the listener has a specific address, or is configured with URLs to
/// advertise.
fn reached_url(
    Connection { listener, client_info, .. }: &Connection,
    headers: &HeaderMap,
) -> Option<String> {
    if !listener.members.is_empty() {
        return None;
    }
    let (scheme, address) = listener.url.split_once("://")?;
    address.parse::<SocketAddr>().ok().filter(|it| it.ip().is_unspecified())?;
    // Prefer the HTTP/1.1 `Host` header, which is correct even behind NAT.
    let named = headers.get(HOST).and_then(|it| it.to_str().ok());
    let (host, port) = client_info.reached.as_ref()?;
    named
        .and_then(|it| member_url(&format!("{scheme}://{it}")))
        .or_else(|| Some(format!("{scheme}://{host}:{port}")))
}

impl Etcd {
    /// Returns the ids and URLs of the etcd members that are shown to the clients of `listener`.
    /// The sidecar presents the first of these members as the leader.
    fn members_at<'a>(&self, listener: &'a ListenerState) -> Vec<(u64, &'a str)> {
        match &listener.members[..] {
            [] => vec![(self.member_id(), &listener.url)],
            urls => urls.iter().map(|url| (id_of(url), url.as_str())).collect(),
        }
    }

    pub(super) fn members(&self, at: &Connection, headers: &HeaderMap) -> MemberListResponse {
        let listener = &*at.listener;
        let reached = reached_url(at, headers);
        let member = |(id, url): (u64, &str)| {
            // A member is named after its advertised address. Without one, its name is `paxos`.
            let host = if listener.members.is_empty() {
                None
            } else {
                url.split_once("://").map(|(_, host)| host)
            };
            let url = reached.as_deref().unwrap_or(url);
            let name = host.unwrap_or("paxos").to_owned();
            let urls = vec![url.to_owned()];
            // A sidecar has no peer port, but some clients expect every member to have a peer URL.
            Member { id, name, peer_urls: urls.clone(), client_urls: urls }
        };
        let members = self.members_at(listener).into_iter().map(member).collect();
        MemberListResponse { header: self.header(), members }
    }

    pub(super) async fn status(
        &self,
        _: Empty,
        listener: &ListenerState,
    ) -> Result<StatusResponse, Status> {
        let status = self.cluster.query(&self.tenant, Verb::Status, TIMEOUT).await?.json;
        let has_leader = !status["leader"].is_null();
        // Never report 0, because `etcdctl endpoint status` divides by the size.
        let size = store_size(&self.cluster, &status).await;
        let bytes = size.map_or(0, |(bytes, _)| bytes.cast_signed()).max(1);
        let number = |name: &str| status[name].as_u64();
        let revision = number("revision").unwrap_or(0).max(self.revision());
        Ok(StatusResponse {
            header: if revision > 0 { self.header_at(revision) } else { self.header() },
            version: VERSION.to_owned(),
            db_size: bytes,
            db_size_in_use: bytes,
            leader: if has_leader { self.members_at(listener)[0].0 } else { 0 },
            raft_index: number("chosen_slot").unwrap_or(0),
            raft_applied_index: number("applied_slot").unwrap_or(0),
            raft_term: RAFT_TERM,
            errors: (!has_leader).then(|| Status::NO_LEADER.message.into()).into_iter().collect(),
        })
    }

    /// Serves `Alarm`. The only alarm is NOSPACE, which is active while the store is full and
    /// clears automatically.
    pub(super) async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Status> {
        let mut alarms = Vec::new();
        if request.action == ACTIVATE && request.alarm != 0 {
            return Err(Status::fixed(UNIMPLEMENTED, "paxos: alarms cannot be raised manually"));
        } else if request.action != DEACTIVATE && request.alarm <= NO_SPACE {
            let reply =
                self.cluster.query(&self.tenant, Verb::Probe(Probe::Ready), TIMEOUT).await?;
            let mut checks = reply.json["checks"].as_array().into_iter().flatten();
            let is_full = checks.any(|check| check["name"] == "space" && check["why"] != "");
            if is_full {
                alarms.push(Alarm { member_id: self.member_id(), alarm: NO_SPACE });
            }
        }
        Ok(AlarmResponse { header: self.header(), alarms })
    }

    /// Computes the CRC-32C of all keys at a revision. All sidecars return the same hash, but it
    /// differs from the hash that etcd would compute.
    pub(super) async fn hash(&self, request: AtRevision) -> Result<HashResponse, Status> {
        let _permit = self.large_response_permit().await?;
        self.ensure_first_revision().await?;
        let mut pages = Pages::new(KeyRange::prefix(""), positive(request.revision));
        let cluster = self.cluster_handle();
        let mut hash = crc32c::crc32c(b"keys");
        while let Some(items) = pages.next(&cluster).await? {
            for item in items {
                hash =
                    crc32c::crc32c_append(hash, &key_value(item).encode_length_delimited_to_vec());
            }
        }
        Ok(HashResponse { header: self.header(), hash, compact_revision: -1 })
    }

    /// Serves `MoveLeader` without moving leadership. The call succeeds only if its target is the
    /// member that the sidecar already presents as the leader. As in etcd, the response has no
    /// header.
    pub(super) fn move_leader(
        &self,
        request: MoveLeaderRequest,
        listener: &ListenerState,
    ) -> Result<Done, Status> {
        if request.target_id != self.members_at(listener)[0].0 {
            return Err(Status::BAD_TRANSFEREE);
        }
        Ok(Done::default())
    }
}

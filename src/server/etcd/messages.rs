//! The messages of etcd's API, with the field numbers and JSON names of etcd 3.5.
//!
//! If several etcd messages have the same fields, one Rust type represents all of them. For
//! example, every request without fields is [`Empty`], and every response with only a header is
//! [`Done`].
//!
//! Each field is written as `NUMBER name: kind`. `[kind]` is a repeated field, `one of NAMES` is an
//! enum with those variants, and `some of NAMES` is a repeated enum. `as` gives the JSON name.

use super::json::{Json, Names, read_field, write_field};
use bytes::Bytes;
use serde_json::Value;

const SORT_ORDERS: Names = &["NONE", "ASCEND", "DESCEND"];
const SORT_TARGETS: Names = &["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
const RELATIONS: Names = &["EQUAL", "GREATER", "LESS", "NOT_EQUAL"];
const TARGETS: Names = &["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
const EVENT_TYPES: Names = &["PUT", "DELETE"];
const FILTERS: Names = &["NOPUT", "NODELETE"];
const ALARM_ACTIONS: Names = &["GET", "ACTIVATE", "DEACTIVATE"];
const ALARMS: Names = &["NONE", "NOSPACE", "CORRUPT"];
const HEALTH: Names = &["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];
const PERMISSIONS: Names = &["READ", "WRITE", "READWRITE"];

// Keys.
messages! {
    Empty {}
    Header { 1 cluster_id: u64, 2 member_id: u64, 3 revision: i64, 4 raft_term: u64, }
    Done { 1 header: Header, }
    KeyValue {
        1 key: bytes, 2 create_revision: i64, 3 mod_revision: i64, 4 version: i64, 5 value: bytes,
        6 lease: i64,
    }
    RangeRequest {
        1 key: bytes, 2 range_end: bytes, 3 limit: i64, 4 revision: i64,
        5 sort_order: one of SORT_ORDERS, 6 sort_target: one of SORT_TARGETS, 7 serializable: bool,
        8 keys_only: bool, 9 count_only: bool, 10 min_mod_revision: i64, 11 max_mod_revision: i64,
        12 min_create_revision: i64, 13 max_create_revision: i64,
    }
    RangeResponse { 1 header: Header, 2 kvs: [KeyValue], 3 more: bool, 4 count: i64, }
    PutRequest {
        1 key: bytes, 2 value: bytes, 3 lease: i64, 4 prev_kv: bool, 5 ignore_value: bool,
        6 ignore_lease: bool,
    }
    PutResponse { 1 header: Header, 2 prev_kv: KeyValue, }
    DeleteRequest { 1 key: bytes, 2 range_end: bytes, 3 prev_kv: bool, }
    DeleteResponse { 1 header: Header, 2 deleted: i64, 3 prev_kvs: [KeyValue], }
    Compare {
        1 result: one of RELATIONS, 2 target: one of TARGETS, 3 key: bytes, 4 version: i64,
        5 create_revision: i64, 6 mod_revision: i64, 7 value: bytes, 8 lease: i64,
        64 range_end: bytes,
    }
    RequestOp {
        1 request_range: boxed RangeRequest, 2 request_put: boxed PutRequest,
        3 request_delete_range: boxed DeleteRequest, 4 request_txn: boxed TxnRequest,
    }
    ResponseOp {
        1 response_range: RangeResponse, 2 response_put: PutResponse,
        3 response_delete_range: DeleteResponse, 4 response_txn: TxnResponse,
    }
    TxnRequest { 1 compare: [Compare], 2 success: [RequestOp], 3 failure: [RequestOp], }
    TxnResponse { 1 header: Header, 2 succeeded: bool, 3 responses: [ResponseOp], }
    // etcd's `CompactionRequest` and `HashKVRequest`.
    AtRevision { 1 revision: i64, }
}

// Watches.
messages! {
    WatchRequest {
        1 create_request: WatchCreate, 2 cancel_request: WatchCancel, 3 progress_request: Empty,
    }
    WatchCreate {
        1 key: bytes, 2 range_end: bytes, 3 start_revision: i64, 4 progress_notify: bool,
        5 filters: some of FILTERS, 6 prev_kv: bool, 7 watch_id: i64, 8 fragment: bool,
    }
    WatchCancel { 1 watch_id: i64, }
    Event { 1 kind as "type": one of EVENT_TYPES, 2 kv: KeyValue, 3 prev_kv: KeyValue, }
    WatchResponse {
        1 header: Header, 2 watch_id: i64, 3 created: bool, 4 canceled: bool,
        5 compact_revision: i64, 6 cancel_reason: string, 7 fragment: bool, 11 events: [Event],
    }
}

// Leases, locks and elections.
messages! {
    GrantRequest { 1 ttl as "TTL": i64, 2 id as "ID": i64, }
    Lease { 1 id as "ID": i64, }
    // etcd's `LeaseGrantResponse` and `LeaseKeepAliveResponse`.
    Renewed { 1 header: Header, 2 id as "ID": i64, 3 ttl as "TTL": i64, }
    TimeToLiveRequest { 1 id as "ID": i64, 2 keys: bool, }
    TimeToLiveResponse {
        1 header: Header, 2 id as "ID": i64, 3 ttl as "TTL": i64,
        4 granted_ttl as "grantedTTL": i64, 5 keys: [bytes],
    }
    LeasesResponse { 1 header: Header, 2 leases: [Lease], }
    // etcd's `LockRequest` and `CampaignRequest`.
    Contend { 1 name: bytes, 2 lease: i64, 3 value: bytes, }
    LockResponse { 1 header: Header, 2 key: bytes, }
    UnlockRequest { 1 key: bytes, }
    LeaderKey { 1 name: bytes, 2 key: bytes, 3 rev: i64, 4 lease: i64, }
    CampaignResponse { 1 header: Header, 2 leader: LeaderKey, }
    // etcd's `ProclaimRequest` and `ResignRequest`.
    AsLeader { 1 leader: LeaderKey, 2 value: bytes, }
    LeaderRequest { 1 name: bytes, }
    LeaderResponse { 1 header: Header, 2 kv: KeyValue, }
}

// Membership, maintenance, authentication and health.
messages! {
    Member {
        1 id as "ID": u64, 2 name: string, 3 peer_urls as "peerURLs": [string],
        4 client_urls as "clientURLs": [string],
    }
    MemberListResponse { 1 header: Header, 2 members: [Member], }
    StatusResponse {
        1 header: Header, 2 version: string, 3 db_size as "dbSize": i64, 4 leader: u64,
        5 raft_index as "raftIndex": u64, 6 raft_term as "raftTerm": u64,
        7 raft_applied_index as "raftAppliedIndex": u64, 8 errors: [string],
        9 db_size_in_use as "dbSizeInUse": i64,
    }
    // The fields of a `StatusResponse` that an export needs. etcd reports its quota since 3.6.
    Capacity { 9 db_size_in_use as "dbSizeInUse": i64, 12 db_size_quota as "dbSizeQuota": i64, }
    AlarmRequest { 1 action: one of ALARM_ACTIONS, 3 alarm: one of ALARMS, }
    Alarm { 1 member_id as "memberID": u64, 2 alarm: one of ALARMS, }
    AlarmResponse { 1 header: Header, 2 alarms: [Alarm], }
    HashResponse { 1 header: Header, 2 hash: u32, 3 compact_revision: i64, }
    MoveLeaderRequest { 1 target_id as "targetID": u64, }
    AuthenticateRequest { 1 name: string, 2 password: string, }
    AuthenticateResponse { 1 header: Header, 2 token: string, }
    AuthStatusResponse { 1 header: Header, 2 enabled: bool, }
    HealthRequest { 1 service: string, }
    HealthResponse { 1 status: one of HEALTH, }
}

// Users and roles. Only `paxos import --from-etcd` uses these messages.
messages! {
    // etcd's `AuthUserGetRequest` and `AuthRoleGetRequest`.
    Named { 1 name: string, }
    // etcd's `AuthUserListResponse` (user names) and `AuthUserGetResponse` (role names).
    NameList { 2 names: [string], }
    Permission { 1 kind as "permType": one of PERMISSIONS, 2 key: bytes, 3 range_end: bytes, }
    // etcd's `AuthRoleGetResponse`.
    Role { 2 perm: [Permission], }
}

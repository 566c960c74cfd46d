//! The supported methods of etcd's API, with their gRPC paths and JSON gateway paths.

macro_rules! methods {
    ($($method:ident $grpc:literal $($json:literal)*,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Method { $($method),* }

        impl Method {
            pub(crate) const ALL: &[Method] = &[$(Method::$method),*];

            pub fn grpc_path(self) -> &'static str {
                match self { $(Method::$method => $grpc),* }
            }

            /// Returns the method's JSON gateway paths, relative to `/v3/`.
            pub fn json_paths(self) -> &'static [&'static str] {
                match self { $(Method::$method => &[$($json),*]),* }
            }
        }
    };
}

// Each line has the method's name, its gRPC path, and its JSON gateway paths, if any.
methods! {
    Range "/etcdserverpb.KV/Range" "kv/range",
    Put "/etcdserverpb.KV/Put" "kv/put",
    Txn "/etcdserverpb.KV/Txn" "kv/txn",
    Delete "/etcdserverpb.KV/DeleteRange" "kv/deleterange",
    Compact "/etcdserverpb.KV/Compact" "kv/compaction",
    Watch "/etcdserverpb.Watch/Watch" "watch",
    Grant "/etcdserverpb.Lease/LeaseGrant" "lease/grant",
    KeepAlive "/etcdserverpb.Lease/LeaseKeepAlive" "lease/keepalive",
    Revoke "/etcdserverpb.Lease/LeaseRevoke" "lease/revoke" "kv/lease/revoke",
    TimeToLive "/etcdserverpb.Lease/LeaseTimeToLive" "lease/timetolive" "kv/lease/timetolive",
    Leases "/etcdserverpb.Lease/LeaseLeases" "lease/leases" "kv/lease/leases",
    Lock "/v3lockpb.Lock/Lock" "lock/lock",
    Unlock "/v3lockpb.Lock/Unlock" "lock/unlock",
    Campaign "/v3electionpb.Election/Campaign" "election/campaign",
    Proclaim "/v3electionpb.Election/Proclaim" "election/proclaim",
    Leader "/v3electionpb.Election/Leader" "election/leader",
    Observe "/v3electionpb.Election/Observe" "election/observe",
    Resign "/v3electionpb.Election/Resign" "election/resign",
    MemberList "/etcdserverpb.Cluster/MemberList" "cluster/member/list",
    Status "/etcdserverpb.Maintenance/Status" "maintenance/status",
    Alarm "/etcdserverpb.Maintenance/Alarm" "maintenance/alarm",
    Defragment "/etcdserverpb.Maintenance/Defragment" "maintenance/defragment",
    Hash "/etcdserverpb.Maintenance/Hash" "maintenance/hash",
    HashKv "/etcdserverpb.Maintenance/HashKV" "maintenance/hashkv",
    MoveLeader "/etcdserverpb.Maintenance/MoveLeader" "maintenance/transfer-leadership",
    Authenticate "/etcdserverpb.Auth/Authenticate" "auth/authenticate",
    AuthStatus "/etcdserverpb.Auth/AuthStatus" "auth/status",
    HealthCheck "/grpc.health.v1.Health/Check",
    HealthWatch "/grpc.health.v1.Health/Watch",
}

impl Method {
    /// Returns whether the method has a streaming response.
    pub(crate) fn is_stream(self) -> bool {
        matches!(self, Method::Watch | Method::KeepAlive | Method::Observe | Method::HealthWatch)
    }
}

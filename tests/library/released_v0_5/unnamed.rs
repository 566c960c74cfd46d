//! The fields of structs that have no public path, but that a public field or function exposes.
//! Each entry starts with an expression whose type is such a struct.

use super::names::*;
use paxos_ssh::controller;

macro_rules! unnamed_types {
    ($($value:expr => { $($field:ident: $type:ty),* })*) => {$(
        const _: () = {
            fn check() {
                let it = &$value;
                $(let _: *const $type = &raw const it.$field;)*
            }
        };
    )*};
}

/// An expression with the type of one field of an enum variant.
macro_rules! field {
    ($variant:path, $field:tt) => {
        match any() {
            $variant { $field: value, .. } => value,
            _ => any(),
        }
    };
}

/// An expression with the result type of `Host::examine`.
macro_rules! examine {
    () => {
        HostHost::examine(any::<&dyn HostHost>(), any(), any())
    };
}

unnamed_types! {
    examine!().ok().unwrap() => { probed: _, asked: i64, answered: i64 }
    examine!().ok().unwrap().probed => { came: i64, left: i64, found: HostState,
        architecture: String, libc: Option<String>, memory: Option<u64>, open_files: Option<u64>,
        directory: _, disk: _, mount: Option<Mount>, caller: Result<String, String> }
    examine!().ok().unwrap().probed.disk => { at: PathBuf, free_bytes: u64, free_files: Option<u64>,
        syncs: Option<Result<_, String>> }
    examine!().ok().unwrap().probed.disk.syncs.unwrap().ok().unwrap() => { count: u64,
        p99_micros: u64, max_micros: u64 }
    examine!().err().unwrap() => { failed_at: _, error: _ }
    field!(AgentCallAnswer::Dialled, 0)[0] => { node: String, from: Option<IpAddr>, micros: u64,
        outcome: _, loses_large_packets: bool }
    field!(AgentCallCall::Dial, to)[0] => { node: String, host: String, port: u16,
        principal: String, ca_keys: Vec<String>, test_listener: bool }
    any::<Facts>().elsewhere[0] => { nodes: Vec<String>, place: _ }
    any::<ClusterState>().program.unwrap() => { version: String, sum: String,
        cluster_versions: (u16, u16) }
    controller::status::status(any()).ok().unwrap() => { cluster: String, leader: Option<String>,
        health: String, why: String, next: String, exists: bool, nodes: Vec<_> }
    controller::status::status(any()).ok().unwrap().nodes[0] => { name: String, host: String,
        id: JsonId, pid: Option<u32>, running: bool, host_reached: bool, state: Option<String>,
        roles: Vec<String>, address: String, directory: String, chosen_slot: Option<u64>,
        applied_slot: Option<u64>, error: Option<String>, starting: bool, waiting: bool,
        elsewhere: bool }
    any::<Http>().pages => { cluster: Arc<SidecarClusterCluster>,
        metrics: Arc<SidecarMetricsMetrics> }
    any::<ConsensusMetrics>().timeouts => { election: Seconds, heartbeat: Seconds, request: Seconds
        }
}

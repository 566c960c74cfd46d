//! The state shared by all accepted connections of a node.

use super::{PeerEvents, Sessions};
use crate::network::LocalNode;
use crate::network::call_backs::CallBacks;
use crate::network::counters::Counters;
use crate::network::processes::Processes;
use crate::tenants::buffers::BufferBudget;
use arc_swap::ArcSwap;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::log::warn;
use paxos_ssh_interface::transport::pki::identity::Trust;
use paxos_ssh_interface::transport::pki::live::LiveTrust;
use paxos_ssh_interface::transport::settings::Settings;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

pub(crate) struct ServerContext {
    pub(crate) local: LocalNode,
    pub(crate) settings: Arc<ArcSwap<Settings>>,
    pub(crate) trust: Arc<LiveTrust>,
    pub(crate) peers: Arc<dyn PeerEvents>,
    pub(crate) sessions: Arc<dyn Sessions>,
    pub(crate) counters: Arc<Counters>,
    /// Tracks the memory that the node uses for its clients' buffers.
    pub(crate) holdings: Arc<BufferBudget>,
    /// The state for call-backs. If this node cannot dial a peer, it can ask the peer to open the
    /// connection instead. If this field is not set, a peer's offer to call back is ignored.
    pub(in crate::network) call_backs: OnceLock<Arc<CallBacks>>,
    /// The IDs that identify this process and the peers' processes. Nodes exchange these IDs to
    /// detect two processes that claim to be the same node, as happens when a machine is cloned. If
    /// this field is not set, the server sends no ID to its peers.
    pub(in crate::network) processes: OnceLock<Arc<Processes>>,
}

impl ServerContext {
    /// Warns if member `id`, which has logged in with its plain key, has an expired certificate. By
    /// default such a member is still admitted, because rejecting members could cause an outage.
    pub(super) fn warn_if_overdue(
        &self,
        trust: &Trust,
        id: NodeId,
        source: SocketAddr,
        now: SystemTime,
    ) {
        if let Some(since) = trust.overdue(id, now) {
            self.counters.overdue_members.increment();
            warn!(%source, node = id.0, since = %rounded(since), "accepted an expired certificate");
        }
    }
}

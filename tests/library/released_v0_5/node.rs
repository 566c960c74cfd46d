//! The shapes of the items in `node` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::node;

functions! {
    identity(node::runtime::handle::ViewOrigin) -> ViewOrigin;
    identity(node::contacts::Contacts) -> Contacts;
    identity(node::recorder::Detail) -> RecorderDetail;
    identity(node::recorder::Peers) -> RecorderPeers;
    identity(node::recorder::Recalled) -> Recalled;
    identity(node::recorder::Recorded) -> Recorded;
    identity(node::report::Identity) -> ReportIdentity;
    identity(node::status::AutopilotStatus) -> AutopilotStatus;
    identity(node::status::Gossiped) -> Gossiped;
    identity(node::status::HttpStatus) -> HttpStatus;
    identity(node::status::MemberStatus) -> MemberStatus;
    identity(node::status::NodeState) -> NodeState;
    identity(node::status::NodeStatus) -> NodeStatus;
    identity(node::status::PeerState) -> PeerState;
    identity(node::status::RoleName) -> RoleName;
    identity(node::status::SnapshotStatus) -> SnapshotStatus;
    identity(node::status::StoreStatus) -> StoreStatus;
    identity(node::status::TransferStatus) -> TransferStatus;
    identity(node::trace::Traced) -> Traced;
    identity(node::clock::SystemWorld) -> SystemWorld;
    identity(node::gossip::GossipInbox) -> GossipInbox;
    identity(node::gossip::GossipTask) -> GossipTask;
    identity(node::gossip::GossipView) -> GossipView;
    identity(node::handle::Borrowed) -> Borrowed;
    identity(node::handle::NodeHandle) -> NodeHandle;
    NodeHandle::for_node(Arc<Inbox>, Arc<ArcSwapOption<DriverStoreView>>, Arc<_>,
        Arc<TelemetryMetricsMetrics>, Watchdog, Instant) -> NodeHandle;
    identity(node::handle::Sight) -> Sight;
    identity(node::inbox::Inbox) -> Inbox;
    identity(node::links::Arrivals) -> Arrivals;
    [L, P, W] identity(node::runner::Runner<L, P, W>) -> Runner<L, P, W>;
    identity(node::founding::FoundingError) -> FoundingError;
    identity(node::event::Lookup) -> Lookup;
    identity(node::event::Read) -> EventRead;
    identity(node::event::Recall) -> Recall;
    [T] identity(node::event::Reply<T>) -> EventReply<T>;
    identity(node::event::RequestError) -> RequestError;
    identity(node::event::TakeSnapshot) -> TakeSnapshot;
    identity(node::event::Trace) -> Trace;
    identity(node::event::Transfer) -> Transfer;
    identity(node::estimate::Measured) -> TimeoutsMeasured;
    identity(node::estimate::Smoothed) -> Smoothed;
}

implementations! {
    [L: Send, P: Send, W: Send] Driver<L, P, W>: [Send];
    [L: Send, P: Send, W: Send] Parts<L, P, W>: [Send];
    [L: Send, P: Send, W: Send] Runner<L, P, W>: [Send];
    [P: NodeWorldPeers] P: [StateWorldPeers];
}

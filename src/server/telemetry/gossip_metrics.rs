//! Metrics for the gossip protocol, which spreads the status of non-voting nodes.

use super::labelled::Labelled;
use super::metrics::register;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The gossip metrics of one node. Clones share the same underlying values.
#[derive(Debug, Clone)]
pub struct GossipMetrics {
    /// The number of non-voting nodes known through gossip, by state.
    pub nodes: Labelled<Gauge>,
    /// Messages sent.
    pub sent: Counter,
    /// Bytes sent.
    pub sent_bytes: Counter,
    /// Messages received.
    pub received: Counter,
    /// Bytes received.
    pub received_bytes: Counter,
    /// Messages dropped because a queue was full.
    pub dropped: Counter,
}

/// The states of another node, as `paxos members` shows them.
pub const STATES: [&str; 3] = ["up", "suspect", "unknown"];

impl Default for GossipMetrics {
    fn default() -> GossipMetrics {
        GossipMetrics {
            nodes: Labelled::new("state", STATES),
            sent: Counter::default(),
            sent_bytes: Counter::default(),
            received: Counter::default(),
            received_bytes: Counter::default(),
            dropped: Counter::default(),
        }
    }
}

impl GossipMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        register(r, "gossip_nodes", "non-voting nodes that reported their state", &self.nodes);
        register(r, "gossip_messages_sent", "gossip messages sent", &self.sent);
        register(r, "gossip_sent_bytes", "bytes of gossip sent", &self.sent_bytes);
        register(r, "gossip_messages_received", "gossip messages received", &self.received);
        register(r, "gossip_received_bytes", "bytes of gossip received", &self.received_bytes);
        register(
            r,
            "gossip_messages_dropped",
            "gossip messages dropped because a queue was full",
            &self.dropped,
        );
    }
}

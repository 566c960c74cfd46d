//! Metrics for the reachability and latency of each peer, as seen from this node.

use super::labelled::{Labelled, Seconds};
use super::metrics::register;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics of all peers, labelled by peer name.
#[derive(Debug)]
pub struct PeerMetrics {
    up: Labelled<Gauge>,
    suspected: Labelled<Gauge>,
    round_trip: Labelled<Seconds>,
}

/// The metrics of one peer.
#[derive(Debug, Clone)]
pub struct OnePeer {
    /// 1 while the peer is reachable.
    pub up: Gauge,
    /// 1 while the peer is connected but a response from it is overdue.
    pub suspected: Gauge,
    /// The smoothed round-trip time, or 0 before the first measurement.
    pub round_trip: Seconds,
}

impl Default for PeerMetrics {
    fn default() -> PeerMetrics {
        PeerMetrics {
            up: Labelled::new("peer", []),
            suspected: Labelled::new("peer", []),
            round_trip: Labelled::new("peer", []),
        }
    }
}

impl PeerMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        register(r, "peer_up", "1 while the member is reachable", &self.up);
        register(
            r,
            "peer_suspected",
            "1 while the member is connected but not responding",
            &self.suspected,
        );
        register(
            r,
            "peer_round_trip_seconds",
            "smoothed round-trip time to the member; 0 until it is measured",
            &self.round_trip,
        );
    }

    /// Exports metrics for exactly the peers in `names`, and stops exporting them for any other
    /// peer. Returns each peer's metrics, in the order of `names`.
    pub fn show(&self, names: &[&str]) -> Vec<OnePeer> {
        self.up.show(names.iter().copied());
        self.suspected.show(names.iter().copied());
        self.round_trip.show(names.iter().copied());
        let one = |name: &&str| OnePeer {
            up: self.up.of(name),
            suspected: self.suspected.of(name),
            round_trip: self.round_trip.of(name),
        };
        names.iter().map(one).collect()
    }
}

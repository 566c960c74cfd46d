//! The shapes of the items in `telemetry` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::telemetry;

functions! {
    identity(telemetry::metrics::GossipMetrics) -> GossipMetrics;
    identity(telemetry::metrics::PeerMetrics) -> PeerMetrics;
}

implementations! {
    [M: Sync + Send] Labelled<M>: [Send + Sync];
    [M: Debug] Labelled<M>: [Debug];
    [M: Clone] Labelled<M>: [Clone];
    [M: EncodeMetric + TypedMetric] Labelled<M>: [EncodeMetric];
}

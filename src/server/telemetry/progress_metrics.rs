//! Metrics for partial failures, in which a node is running but is slow or makes no progress.

use super::labelled::{Labelled, Seconds};
use super::metrics::register;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The node's event loop updates these metrics. The help texts in `register` describe each one.
#[derive(Debug, Clone, Default)]
pub struct ProgressMetrics {
    pub service_slow: Gauge,
    pub probe: ProbeTimes,
    pub applied_lag: Seconds,
    pub follower_lag_bytes: Gauge,
    pub configured_margin: Gauge,
    pub members_duplicated: Gauge,
    pub lanes_stalled: Gauge,
    pub disk_slow: Gauge,
    pub processor_short: Gauge,
    pub acceptors_missing: Gauge,
}

/// The duration of the latest health probe of each kind (read or write).
#[derive(Debug, Clone)]
pub struct ProbeTimes(pub Labelled<Seconds>);

impl Default for ProbeTimes {
    fn default() -> ProbeTimes {
        ProbeTimes(Labelled::new("kind", ["read", "write"]))
    }
}

impl ProgressMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        let help = "1 while slow reads or writes make this node degraded";
        register(r, "service_slow", help, &self.service_slow);
        let help = "duration of the last health probe, or of the probe in progress if longer";
        register(r, "probe_seconds", help, &self.probe.0);
        let help = "how long a chosen slot has been waiting to be applied";
        register(r, "applied_lag_seconds", help, &self.applied_lag);
        let help = "on the leader: bytes of chosen entries that the slowest follower is missing";
        register(r, "follower_lag_bytes", help, &self.follower_lag_bytes);
        let help = "node failures that the cluster tolerates when it is otherwise healthy";
        register(r, "quorum_margin_configured", help, &self.configured_margin);
        let help = "members that are running in two processes at once";
        register(r, "members_duplicated", help, &self.members_duplicated);
        let help = "members that respond but are not receiving large messages";
        register(r, "lanes_stalled", help, &self.lanes_stalled);
        let help = "1 if log syncs take far longer than on the other acceptors";
        register(r, "log_disk_slow", help, &self.disk_slow);
        let help = "1 if the node's thread was delayed for half of the last few seconds";
        register(r, "processor_short", help, &self.processor_short);
        let help = "acceptors that currently cannot vote, as far as this node knows";
        register(r, "acceptors_missing", help, &self.acceptors_missing);
    }
}

//! Metrics of faults that leave a node half alive.

use super::labelled::Seconds;
use super::metrics::register;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Set by the node's loop.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProgressMetrics {
    pub(crate) applied_lag: Seconds,
    pub(crate) lanes_stalled: Gauge,
}

impl ProgressMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        let help = "for how long the store has lacked a chosen slot";
        register(r, "applied_lag_seconds", help, &self.applied_lag);
        let help = "members that answer, and to which large messages do not get through";
        register(r, "lanes_stalled", help, &self.lanes_stalled);
    }
}

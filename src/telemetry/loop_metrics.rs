//! The watchdog's metrics.

use super::metrics::register;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Metrics of stalled loops. Cloning gives other handles to the same numbers.
#[derive(Debug, Clone, Default)]
pub struct LoopMetrics {
    /// Loops that are stalled now.
    pub stalled: Gauge,
    stalls: Family<LoopLabels, Counter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LoopLabels {
    r#loop: String,
}

impl LoopMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        register(r, "loop_stalled", "loops that are blocked now", &self.stalled);
        register(r, "loop_stalls", "times a loop stood still, by loop", &self.stalls);
    }

    /// Shows the loop from now on, if only with a zero.
    pub(super) fn know(&self, name: &str) {
        self.stalls(name);
    }

    /// Times that this loop stalled.
    pub fn stalls(&self, name: &str) -> Counter {
        self.stalls.get_or_create_owned(&LoopLabels { r#loop: name.to_owned() })
    }
}

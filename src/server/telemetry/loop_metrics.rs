//! The metrics of the watchdog, which detects stalled event loops and worker loops.

use super::metrics::register;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics for stalled loops. Clones share the same underlying values.
#[derive(Debug, Clone, Default)]
pub struct LoopMetrics {
    /// The number of loops that are currently stalled.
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
        register(r, "loop_stalls", "times a loop was blocked, by loop", &self.stalls);
    }

    /// Creates the stall counter for the loop called `name`, so that the counter is exported with
    /// the value 0 even before the loop's first stall.
    pub(super) fn init_series(&self, name: &str) {
        self.stalls(name);
    }

    /// Returns the stall counter of the loop called `name`.
    pub fn stalls(&self, name: &str) -> Counter {
        self.stalls.get_or_create_owned(&LoopLabels { r#loop: name.to_owned() })
    }
}

//! Metrics that show whether the settings file was reloaded successfully.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::time::{SystemTime, UNIX_EPOCH};

/// The metrics for settings reloads. Clones share the same underlying values.
#[derive(Debug, Clone, Default)]
pub struct ConfigMetrics {
    successful: Gauge,
    timestamp_seconds: Gauge,
    reloads: Family<ResultLabels, Counter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResultLabels {
    result: &'static str,
}

/// The values of the label `result`.
const RESULTS: [&str; 2] = ["failure", "success"];

impl ConfigMetrics {
    /// Creates the metrics. Startup counts as a successful load, because a process only starts with
    /// valid settings.
    pub(super) fn loaded() -> ConfigMetrics {
        let metrics = ConfigMetrics::default();
        metrics.successful.set(1);
        metrics.timestamp_seconds.set(now());
        for result in RESULTS {
            metrics.reloads.get_or_create_owned(&ResultLabels { result });
        }
        metrics
    }

    /// Counts a reload.
    pub fn reloaded(&self, is_successful: bool) {
        self.successful.set(i64::from(is_successful));
        if is_successful {
            self.timestamp_seconds.set(now());
        }
        let [failure, success] = RESULTS;
        let result = if is_successful { success } else { failure };
        self.reloads.get_or_create_owned(&ResultLabels { result }).inc();
    }

    pub(super) fn register(&self, r: &mut Registry) {
        let successful = "1 if the last reload of the settings file succeeded";
        r.register("config_last_reload_successful", successful, self.successful.clone());
        let timestamp = "when settings were last applied, as Unix time";
        r.register(
            "config_last_reload_timestamp_seconds",
            timestamp,
            self.timestamp_seconds.clone(),
        );
        r.register("config_reloads", "reloads of the settings, by result", self.reloads.clone());
    }
}

fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

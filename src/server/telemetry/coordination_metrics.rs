//! Metrics for the store's change history, watches, leases and quotas. All are 0 on a node that
//! stores no data.

use super::labelled::Labelled;
use super::metrics::register;
use arc_swap::ArcSwapOption;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The maximum number of quotas that get their own series.
const QUOTA_SERIES_MAX: usize = 100;

/// The used fraction of each quota (a limit on the bytes stored under a key prefix), labelled by
/// prefix.
///
/// If exporting prefixes is disabled, there is only one series, for the fullest quota. Its `prefix`
/// label is empty, which Prometheus treats as no label.
#[derive(Debug, Clone)]
pub struct QuotaRatios(Labelled<Gauge<f64, AtomicU64>>);

impl Default for QuotaRatios {
    fn default() -> QuotaRatios {
        QuotaRatios(Labelled::new("prefix", [""]))
    }
}

impl QuotaRatios {
    /// Replaces the exported values. Unless `by_prefix` is set, only the highest one is exported.
    pub fn set(&self, mut ratios: Vec<(&str, f64)>, by_prefix: bool) {
        if !by_prefix || ratios.is_empty() {
            ratios = vec![("", ratios.iter().map(|(_, ratio)| *ratio).fold(0.0, f64::max))];
        }
        ratios.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        ratios.truncate(QUOTA_SERIES_MAX);
        self.0.show(ratios.iter().map(|(prefix, _)| *prefix));
        for (prefix, ratio) in ratios {
            self.0.of(prefix).set(ratio);
        }
    }
}

/// The node's event loop updates these metrics. They are also shown by `paxos status`.
#[derive(Debug, Clone, Default)]
pub struct CoordinationMetrics {
    pub history_bytes: Gauge,
    pub history_bytes_max: Gauge,
    pub history_seconds: Gauge,
    pub history_short: Gauge,
    /// The client whose writes take up the largest part of the history. It is set only while the
    /// memory limit has shortened the history to less than half of `history_keep`. This field is
    /// not exported as a metric.
    pub history_crowded_by: Arc<ArcSwapOption<String>>,
    pub history_oldest_revision: Gauge,
    pub watchers: Gauge,
    pub watchers_lagging: Gauge,
    pub leases: Gauge,
    pub leases_expired: Counter,
    pub quotas: QuotaRatios,
}

impl CoordinationMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        for (name, help, gauge) in [
            ("history_bytes", "memory used by the history", &self.history_bytes),
            ("history_bytes_max", "memory limit of the history", &self.history_bytes_max),
            ("history_seconds", "age of the oldest change in the history", &self.history_seconds),
            (
                "history_short",
                "1 if the memory limit keeps the history under five minutes",
                &self.history_short,
            ),
            (
                "history_oldest_revision",
                "oldest revision that can be read",
                &self.history_oldest_revision,
            ),
            ("watchers", "watches on this node", &self.watchers),
            ("watchers_lagging", "watches more than five seconds behind", &self.watchers_lagging),
            ("leases", "leases in the cluster", &self.leases),
        ] {
            register(r, name, help, gauge);
        }
        register(r, "leases_expired", "leases that expired", &self.leases_expired);
        register(
            r,
            "quota_used_ratio",
            "used fraction of the fullest quota, or of each quota",
            &self.quotas.0,
        );
    }
}

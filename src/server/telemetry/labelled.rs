//! Two metric types: a lock-free metric family with a single label, and a gauge of seconds.

use arc_swap::ArcSwap;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// A gauge that holds a duration or a Unix timestamp, in seconds.
pub type Seconds = Gauge<f64, AtomicU64>;

/// A family with one metric for each value of a label. Clones share the same metrics.
///
/// Label values are declared in advance, so each series is exported as 0 before its first update.
/// Callers should keep the handle returned by [`Labelled::of`], which is as cheap to update as an
/// unlabelled metric. Scraping takes no lock.
#[derive(Debug, Clone)]
pub struct Labelled<M = Counter> {
    label: &'static str,
    shown: Arc<ArcSwap<BTreeMap<String, M>>>,
}

impl<M: Clone + Default> Labelled<M> {
    /// Creates a family with one series for each of `values`.
    pub fn new<'v>(label: &'static str, values: impl IntoIterator<Item = &'v str>) -> Labelled<M> {
        let labelled = Labelled { label, shown: Arc::default() };
        labelled.show(values);
        labelled
    }

    /// Replaces the set of exported label values with `values`. If a label value was already
    /// exported, its metric is kept. The series of label values that are not in `values` are
    /// removed. Must not be called concurrently.
    pub fn show<'v>(&self, values: impl IntoIterator<Item = &'v str>) {
        let shown = values.into_iter().map(|value| (value.to_owned(), self.of(value)));
        self.shown.store(Arc::new(shown.collect()));
    }

    /// Returns the metric for a label value. For an undeclared value, returns a new metric that is
    /// not exported.
    pub fn of(&self, value: &str) -> M {
        self.shown.load().get(value).cloned().unwrap_or_default()
    }
}

impl<M: EncodeMetric + TypedMetric> EncodeMetric for Labelled<M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), fmt::Error> {
        for (value, metric) in self.shown.load().iter() {
            metric.encode(encoder.encode_family(&[(self.label, value.as_str())])?)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::encoding::text;
    use prometheus_client::registry::Registry;

    #[test]
    fn values_are_shown_from_the_start_and_removed_when_no_longer_named() {
        let bytes: Labelled = Labelled::new("peer", ["node2", "node3"]);
        let mut registry = Registry::default();
        registry.register("bytes", "sent", bytes.clone());
        let samples = || {
            let mut page = String::new();
            text::encode(&mut page, &registry).unwrap();
            let samples = page.lines().filter(|line| !line.starts_with('#'));
            samples.map(str::to_owned).collect::<Vec<_>>()
        };
        let left = bytes.of("node2");
        let stays = bytes.of("node3");
        assert_eq!(samples(), ["bytes_total{peer=\"node2\"} 0", "bytes_total{peer=\"node3\"} 0"]);
        stays.inc_by(7);
        bytes.show(["node3", "node4"]);
        left.inc();
        stays.inc();
        assert_eq!(samples(), ["bytes_total{peer=\"node3\"} 8", "bytes_total{peer=\"node4\"} 0"]);
    }
}

//! Collectors for values that other modules maintain outside the metrics registry. Each scrape
//! reads the values through a callback.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use std::fmt;

/// A list of counters, each with its name (without the prefix), help text and value.
pub type Totals = Vec<(&'static str, &'static str, u64)>;

/// A collector that calls `totals` at each scrape and exports the results as counters.
pub(super) struct TotalsSource {
    pub(super) prefix: &'static str,
    pub(super) totals: Box<dyn Fn() -> Totals + Send + Sync>,
}

impl fmt::Debug for TotalsSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TotalsSource").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl Collector for TotalsSource {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for (name, help, value) in (self.totals)() {
            let name = format!("{}_{name}", self.prefix);
            let counter = ConstCounter::new(value);
            let metric = encoder.encode_descriptor(&name, help, None, MetricType::Counter)?;
            counter.encode(metric)?;
        }
        Ok(())
    }
}

/// A list of gauges, each with its name (without the prefix), help text and value.
pub type Levels = Vec<(&'static str, &'static str, i64)>;

/// A collector that calls `levels` at each scrape and exports the results as gauges.
pub(super) struct LevelsSource {
    pub(super) prefix: &'static str,
    pub(super) levels: Box<dyn Fn() -> Levels + Send + Sync>,
}

impl fmt::Debug for LevelsSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LevelsSource").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl Collector for LevelsSource {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for (name, help, value) in (self.levels)() {
            let name = format!("{}_{name}", self.prefix);
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?)?;
        }
        Ok(())
    }
}

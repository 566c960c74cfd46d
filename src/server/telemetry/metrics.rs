//! The registry of a node's metrics, grouped by the component that updates them.
//!
//! Each component holds its own group of metrics, and updates their atomic values directly. An
//! update therefore needs no lookup, lock or formatting. Names start with `paxos_`, and units are
//! seconds and bytes. The text encoder appends `_total` to counters. The time of an event is
//! exported as a timestamp, and not as the time that has elapsed since the event.
//!
//! A scrape only reads the current values. It never waits for another thread, the disk or a peer,
//! so it works even if one of those hangs. `docs/reference/metrics.md` describes every metric, and
//! a test checks that document against the exported metrics.

pub use super::api_metrics::{ApiMetrics, VerbMetrics};
pub use super::collected::{Levels, Totals};
use super::collected::{LevelsSource, TotalsSource};
pub use super::config_metrics::ConfigMetrics;
pub use super::consensus_metrics::{AutopilotMetrics, ConsensusMetrics};
use super::coordination_metrics::CoordinationMetrics;
pub use super::gossip_metrics::GossipMetrics;
pub use super::log_metrics::LogMetrics;
pub use super::loop_metrics::LoopMetrics;
pub use super::peer_metrics::PeerMetrics;
use super::process::Process;
use super::progress_metrics::ProgressMetrics;
use super::recent::Recent;
pub use super::text_format::to_prometheus;
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Metric, Registry};
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};

/// All metrics of a node.
#[derive(Debug)]
pub struct Metrics {
    /// Consensus metrics, updated by the node's event loop.
    pub consensus: ConsensusMetrics,
    /// Per-peer metrics, updated by the node's event loop.
    pub peers: PeerMetrics,
    /// Metrics updated by the gossip task.
    pub gossip: GossipMetrics,
    /// Write-ahead log metrics, updated by the log writer.
    pub log: LogMetrics,
    /// Request metrics, updated by the client API.
    pub api: ApiMetrics,
    /// Metrics about event loops that have stopped making progress, updated by the watchdog that
    /// monitors the loops.
    pub loops: LoopMetrics,
    /// Metrics updated when the settings are reloaded.
    pub config: ConfigMetrics,
    pub coordination: CoordinationMetrics,
    pub progress: ProgressMetrics,
    pub recent: Recent,
    /// The write lock is taken only during node startup.
    registry: RwLock<Registry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct BuildLabels {
    cluster: String,
    node: String,
    version: &'static str,
}

impl Metrics {
    /// Creates the metrics at process startup. `cluster` and `node` become labels of
    /// `paxos_build_info`.
    pub fn new(cluster: &str, node: &str) -> Metrics {
        let mut registry = Registry::with_prefix("paxos");
        let build = BuildLabels {
            cluster: cluster.to_owned(),
            node: node.to_owned(),
            version: env!("CARGO_PKG_VERSION"),
        };
        registry.register("build", "cluster, node and version of this process", Info::new(build));
        registry.register_collector(Box::new(Process::new()));
        let metrics = Metrics {
            consensus: ConsensusMetrics::default(),
            peers: PeerMetrics::default(),
            gossip: GossipMetrics::default(),
            log: LogMetrics::default(),
            api: ApiMetrics::default(),
            loops: LoopMetrics::default(),
            config: ConfigMetrics::loaded(),
            coordination: CoordinationMetrics::default(),
            progress: ProgressMetrics::default(),
            recent: Recent::default(),
            registry: RwLock::default(),
        };
        metrics.consensus.register(&mut registry);
        metrics.coordination.register(&mut registry);
        metrics.progress.register(&mut registry);
        metrics.peers.register(&mut registry);
        metrics.gossip.register(&mut registry);
        metrics.log.register(&mut registry);
        metrics.api.register(&mut registry);
        metrics.loops.register(&mut registry);
        metrics.config.register(&mut registry);
        super::resources::register(&mut registry, false);
        Metrics { registry: RwLock::new(registry), ..metrics }
    }

    fn registry(&self) -> RwLockWriteGuard<'_, Registry> {
        self.registry.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers an additional metric, exported as `paxos_NAME`.
    pub fn register(&self, name: &'static str, help: &'static str, metric: impl Metric) {
        self.registry().register(name, help, metric);
    }

    /// Registers counters that another module maintains, exported as `paxos_PREFIX_NAME_total`. The
    /// `totals` callback runs at each scrape and must not block.
    pub fn add_totals(
        &self,
        prefix: &'static str,
        totals: impl Fn() -> Totals + Send + Sync + 'static,
    ) {
        let source = TotalsSource { prefix, totals: Box::new(totals) };
        self.registry().register_collector(Box::new(source));
    }

    /// Registers gauges that another module maintains, exported as `paxos_PREFIX_NAME`. The
    /// `levels` callback runs at each scrape and must not block.
    pub fn add_levels(
        &self,
        prefix: &'static str,
        levels: impl Fn() -> Levels + Send + Sync + 'static,
    ) {
        let source = LevelsSource { prefix, levels: Box::new(levels) };
        self.registry().register_collector(Box::new(source));
    }

    /// Renders all metrics in the OpenMetrics text format.
    pub fn render(&self) -> String {
        let mut page = String::new();
        let registry = self.registry.read().unwrap_or_else(PoisonError::into_inner);
        text::encode(&mut page, &registry).expect("writing to a string cannot fail");
        page
    }
}

/// Registers a clone of `metric`, which shares its value with the original.
pub(super) fn register<M: Metric + Clone>(
    registry: &mut Registry,
    name: &str,
    help: &str,
    metric: &M,
) {
    registry.register(name, help, metric.clone());
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_page_shows_what_was_counted() {
        let metrics = Metrics::new("local", "node1");
        metrics.add_totals("ssh", || vec![("frames_sent", "Frames sent to peers", 10)]);
        metrics.add_levels("trust", || vec![("remaining_seconds", "until the end", -3)]);
        metrics.consensus.leader_changes.inc();
        metrics.consensus.chosen_slot.set(7);
        metrics.log.sync_seconds.observe(Duration::from_micros(120));
        metrics.log.sync_seconds.observe(Duration::from_secs(60));
        metrics.loops.init_series("runtime");
        metrics.loops.stalls("node").inc();
        metrics.loops.stalled.set(1);
        let put = metrics.api.verb("put", ["busy", "denied"]);
        put.answered(Ok(()), Duration::from_millis(1));
        put.answered(Err("busy"), Duration::from_millis(1));
        let page = metrics.render();
        let version = env!("CARGO_PKG_VERSION");
        for line in [
            &format!(
                "paxos_build_info{{cluster=\"local\",node=\"node1\",version=\"{version}\"}} 1"
            ),
            "# TYPE paxos_leader_changes counter",
            "paxos_leader_changes_total 1",
            "paxos_chosen_slot 7",
            "paxos_log_sync_seconds_count 2",
            "paxos_log_sync_seconds_sum 60.00012",
            "paxos_log_sync_seconds_bucket{le=\"0.0001\"} 0",
            "paxos_log_sync_seconds_bucket{le=\"0.00025\"} 1",
            "paxos_log_sync_seconds_bucket{le=\"+Inf\"} 2",
            "# TYPE paxos_ssh_frames_sent counter",
            "paxos_ssh_frames_sent_total 10",
            "# TYPE paxos_trust_remaining_seconds gauge",
            "paxos_trust_remaining_seconds -3",
            "paxos_api_requests_total{verb=\"put\",code=\"ok\"} 1",
            "paxos_api_requests_total{verb=\"put\",code=\"busy\"} 1",
            "paxos_api_requests_total{verb=\"put\",code=\"denied\"} 0",
            "paxos_api_request_seconds_count{verb=\"put\"} 2",
            "paxos_campaigns_total{cause=\"leader_silent\"} 0",
            "paxos_refusals_total{phase=\"2\"} 0",
            "paxos_config_reloads_total{result=\"failure\"} 0",
            "paxos_loop_stalls_total{loop=\"node\"} 1",
            "paxos_loop_stalls_total{loop=\"runtime\"} 0",
            "paxos_loop_stalled 1",
        ] {
            assert!(page.lines().any(|shown| shown == line), "{line} is missing in\n{page}");
        }
        assert!(page.ends_with("# EOF\n"));
    }

    /// Every metric name has the `paxos_` prefix, and durations are in seconds.
    #[test]
    fn names_follow_the_rules() {
        let page = Metrics::new("local", "node1").render();
        for line in page.lines().filter(|line| line.starts_with("# TYPE")) {
            let name = line.split(' ').nth(2).unwrap();
            assert!(name.starts_with("paxos_"), "{name}");
            assert!(!name.ends_with("_total") && !name.contains("millis"), "{name}");
            assert!(!line.ends_with("histogram") || name.ends_with("_seconds"), "{name}");
        }
    }
}

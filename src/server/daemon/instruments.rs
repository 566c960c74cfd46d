//! A node's metrics and health status, and the HTTP listener that serves them. The listener starts
//! before the rest of the node, so that startup can be monitored.

use crate::api;
use crate::api::health::{Health, Stage};
use crate::api::health_http::{self, Pages};
use crate::config::Settings;
use crate::network::counters::Counters;
use crate::node::observe::status::HttpStatus;
use crate::telemetry::metrics::Metrics;
use arc_swap::ArcSwapOption;
use paxos_ssh_interface::log::warn;
use std::sync::Arc;

/// A node's metrics, health and HTTP listener.
#[derive(Clone)]
pub(crate) struct Instruments {
    pub(crate) metrics: Arc<Metrics>,
    /// The transport's counters.
    pub(super) counters: Arc<Counters>,
    pub(crate) health: Arc<Health>,
    /// The status of the HTTP listener, or `None` if HTTP is disabled.
    pub(super) http: Arc<ArcSwapOption<HttpStatus>>,
}

impl Instruments {
    /// Creates the metrics and the health state, with `stage` as the initial startup stage. Starts
    /// the HTTP listener if one is configured.
    pub(crate) fn start(settings: &Settings, stage: Stage) -> Instruments {
        let metrics = Metrics::new(&settings.cluster, &settings.node);
        let counters = Arc::new(Counters::default());
        let http = Arc::new(ArcSwapOption::empty());
        counters.show_in(&metrics);
        health_http::show_in(&metrics, &http);
        api::show_in(&metrics);
        // The membership is unknown until the log has been read. Until then, export the per-peer
        // metrics for the peers that are listed in the settings.
        let peers: Vec<&str> = settings.peers.iter().map(|peer| peer.name.as_str()).collect();
        counters.show_peers(peers.iter().copied());
        metrics.peers.show(&peers);
        let metrics = Arc::new(metrics);
        let health = Arc::new(Health::new(stage));
        if let Some(address) = settings.http {
            let pages = Pages { health: Arc::clone(&health), metrics: Arc::clone(&metrics) };
            if let Err(error) = health_http::start(address, pages, Arc::clone(&http)) {
                warn!(%address, %error, "cannot start the HTTP thread for health and metrics");
                let address = address.to_string();
                let problem = Some(error.to_string());
                http.store(Some(Arc::new(HttpStatus { address, problem })));
            }
        }
        Instruments { metrics, counters, health, http }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::PeerHint;

    #[test]
    fn verbs_and_peers_are_on_the_page_before_the_log_is_read() {
        let peer = PeerHint { name: "n2".to_owned(), id: 2, address: "h:1".to_owned() };
        let settings = Settings { http: None, peers: vec![peer], ..Settings::default() };
        let stage = Stage::ReadsLog(Box::new(String::new));
        let page = Instruments::start(&settings, stage).metrics.render();
        for line in [
            "paxos_peer_up{peer=\"n2\"} 0",
            "paxos_peer_sent_bytes_total{peer=\"n2\"} 0",
            "paxos_api_requests_total{verb=\"put\",code=\"no_quorum\"} 0",
            "paxos_api_request_seconds_count{verb=\"get\"} 0",
        ] {
            assert!(page.lines().any(|shown| shown == line), "{line} is missing in\n{page}");
        }
    }
}

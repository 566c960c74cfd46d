//! The released paths in `paxos_ssh::telemetry`.

pub mod gossip_metrics {
    pub use paxos_ssh_protocol::telemetry::gossip_metrics::{GossipMetrics, STATES};
}
pub mod histogram {
    pub use paxos_ssh_protocol::telemetry::histogram::Histogram;
}
pub mod labelled {
    pub use paxos_ssh_protocol::telemetry::labelled::{Labelled, Seconds};
}
pub mod log_lines {
    pub use paxos_ssh_server::logging::lines::flush;
}
pub mod logging {
    pub use paxos_ssh_server::logging::{
        FILTER_VARIABLE, LogFilter, LogFormat, LoggingError, check, init,
    };
}
pub mod metrics {
    pub use paxos_ssh_protocol::telemetry::metrics::{
        ApiMetrics, AutopilotMetrics, ConfigMetrics, ConsensusMetrics, GossipMetrics, Levels,
        LogMetrics, LoopMetrics, Metrics, PeerMetrics, Totals, VerbMetrics, to_prometheus,
    };
}
pub mod peer_metrics {
    pub use paxos_ssh_protocol::telemetry::peer_metrics::{OnePeer, PeerMetrics};
}
pub mod phase_metrics {
    pub use paxos_ssh_protocol::telemetry::phase_metrics::{CampaignCause, PhaseMetrics};
}
pub mod snapshot_metrics {
    pub use paxos_ssh_protocol::telemetry::snapshot_metrics::SnapshotMetrics;
}
pub mod watchdog {
    pub use paxos_ssh_protocol::telemetry::watchdog::{
        Beat, LOOK_EVERY, STUCK_LONG, Stall, Watchdog, Watched, Watcher, Work,
    };
}

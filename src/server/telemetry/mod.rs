//! The log file, metrics and the watchdog.
//!
//! This module only observes. It makes no decisions and must never block the code that it observes.
//! Metrics are atomics, and log lines are queued for standard error, which `paxos-ctl` or the
//! service manager redirects to a file or the journal.
//!
//! * `log_file` rotates the log file, and `throttle` rate-limits log lines that clients can
//!   trigger.
//! * `metrics` is the registry, and each `*_metrics` module defines one group of metrics. `process`
//!   and `collected` compute their values at each scrape.
//! * `histogram` and `labelled` are metric types. `text_format` converts to the classic Prometheus
//!   format.
//! * `watchdog` detects stalled loops. `recent` keeps recent elections and connection changes for
//!   `paxos top`.

mod api_metrics;
mod collected;
mod config_metrics;
mod consensus_metrics;
pub mod coordination_metrics;
pub mod gossip_metrics;
pub mod histogram;
pub mod labelled;
pub mod log_file;
mod log_metrics;
mod loop_metrics;
pub mod metrics;
pub mod peer_metrics;
pub mod phase_metrics;
pub mod process;
pub mod progress_metrics;
pub mod recent;
pub mod resources;
pub mod snapshot_metrics;
mod text_format;
pub mod throttle;
pub mod watchdog;

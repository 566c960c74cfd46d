//! Logging, metrics and the watchdog.
//!
//! Nothing here decides anything, and nothing here may block the work that it observes: metrics are
//! atomics, and log lines go to standard error (which the controller or the service manager keeps).
//!
//! * `logging` sets up the subscriber, and `log_lines` writes its output on a thread.
//! * `log_file` rotates the file that lines go to, and `throttle` limits lines that clients cause.
//! * `metrics` is the registry. Each `*_metrics` file is one group in it; `process` and `collected`
//!   are read at each scrape.
//! * `histogram` and `labelled` are metric types, and `text_format` is the older Prometheus format.
//! * `watchdog` finds stalled loops. `recent` keeps the last elections for `paxos top`.

mod api_metrics;
mod collected;
mod config_metrics;
mod consensus_metrics;
pub(crate) mod coordination_metrics;
pub mod gossip_metrics;
pub mod histogram;
pub mod labelled;
pub(crate) mod log_file;
pub mod log_lines;
mod log_metrics;
pub mod logging;
mod loop_metrics;
pub mod metrics;
pub mod peer_metrics;
pub mod phase_metrics;
mod process;
pub(crate) mod progress_metrics;
pub(crate) mod recent;
pub(crate) mod resources;
pub mod snapshot_metrics;
mod text_format;
pub(crate) mod throttle;
pub mod watchdog;

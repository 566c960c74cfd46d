//! Runs a sidecar as a process: its logging, its threads, and the signals that stop it or make it
//! reload.

use super::stop::LOG_FLUSH_TIMEOUT;
use crate::logging::lines;
use crate::logging::{self, LogFormat};
use crate::sidecar::settings::SidecarSettings;
use crate::telemetry::log_file;
use paxos_ssh_interface::log::info;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// How long to wait for the runtime's remaining tasks after all requests have finished.
const RUNTIME_STOP_MAX: Duration = Duration::from_secs(1);

/// Runs a sidecar until a signal stops it.
pub fn run(settings: SidecarSettings) -> Result<(), Failure> {
    let ended = serve(settings);
    // Flush pending log messages, because the logging thread dies with the process.
    lines::flush(LOG_FLUSH_TIMEOUT);
    ended
}

fn serve(settings: SidecarSettings) -> Result<(), Failure> {
    logging::init(LogFormat::Text, "info")
        .map_err(|error| Failure::of(Code::BadSettings, &error))?;
    lines::rotate(log_file::SIDECAR_LOG.as_ref(), log_file::SIDECAR_BYTES_MAX);
    super::disable_huge_pages();
    let internal = |error: std::io::Error| {
        let hint = "check the limits of threads and open files (ulimit -a)";
        Failure::new(Code::Internal, format!("cannot start: {error}"), hint)
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(internal)?;
    let ended = runtime.block_on(async {
        let stopped = stop_signal().map_err(internal)?;
        let hangups = signal(SignalKind::hangup()).map_err(internal)?;
        crate::sidecar::run_until(settings, Some(hangups), stopped).await
    });
    runtime.shutdown_timeout(RUNTIME_STOP_MAX);
    ended
}

/// Installs handlers for SIGTERM and SIGINT, and returns a future that completes when either signal
/// arrives.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => info!("stopping (SIGTERM)"),
            _ = interrupt.recv() => info!("stopping (SIGINT)"),
        }
    })
}

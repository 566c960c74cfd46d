//! Runs a node or a [`sidecar`] as a process, until a signal stops it.
//!
//! The entry points are neither generic nor async. Otherwise the whole request path would be
//! compiled with the code that calls them, which is not fully optimised.
//!
//! A node's startup order matters:
//!
//! 1. Health and metrics are served first, so that a slow startup can be monitored.
//! 2. The log is opened. Its lock guarantees that no other process is running as this node.
//! 3. On the first start, the genesis file (the cluster's ID and initial membership) is written to
//!    the log, before the node sends any message.
//! 4. The SSH server starts listening before the node connects to its peers.
//! 5. The local socket is created last, because clients that find it assume that the node is ready.
//!
//! Submodules:
//!
//! * `open` reads the keys and the log, and `assemble` builds the node from them.
//! * `threads` assigns tasks to threads, and `instruments` serves health and metrics.
//! * `live_settings` applies changed settings, and `stop` shuts the node down.
//! * `pod` contains the behaviour specific to Kubernetes.
//! * `sd_notify` reports to systemd.

mod assemble;
mod instruments;
mod live_settings;
mod log_identity;
mod open;
mod pod;
mod sd_notify;
pub mod sidecar;
mod sockets;
mod stop;
mod threads;

pub use sd_notify::START_TIMEOUT;
pub use stop::STOP_LIMIT;

use crate::api::health::Stage;
use crate::api::local;
use crate::api::server::Api;
use crate::config::{Settings, SettingsError};
use crate::disk::files::Storage;
use crate::logging::lines;
use crate::logging::{self, LogFormat};
use crate::network::keyring::Keyring;
use crate::network::server::Server;
use crate::node::observe::status::RUNTIME_LOOP;
use crate::node::start::genesis::may_pass;
use crate::telemetry::watchdog::{Beat, Watchdog, Watched, Work};
use assemble::{Assembled, assemble, follow_members, hints};
use instruments::Instruments;
use live_settings::SettingsReloader;
use open::{prepare, wait_for_keys, wait_for_log};
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::files::pod::is_in_pod;
use paxos_ssh_interface::files::waiting;
use paxos_ssh_interface::log::{error, info};
use paxos_ssh_interface::wire::build::Build;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::start_lines::{READY, STARTS};
use sd_notify::{LogProgress, Notifier, REPORT_INTERVAL};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use stop::{LOG_FLUSH_TIMEOUT, Running, StopSignals};
use threads::{Threads, spawn_vital};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// How often each async runtime sends a heartbeat to the watchdog.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// How long a runtime may delay a ready task before the watchdog reports a stall. The limit is
/// generous: even expensive work, such as a handshake or a large response, occupies a runtime for
/// only milliseconds.
const RUNTIME_STALL_LIMIT: Duration = Duration::from_secs(2);

/// Runs a node whose log is on `disk`. A node normally fails to start if its keys or its genesis
/// file are missing. With `waits_for_keys`, it waits for them instead.
///
/// All log lines have been written when this function returns.
pub fn run(config: &Path, waits_for_keys: bool, disk: Arc<dyn Storage>) -> Result<(), Failure> {
    let outcome = run_node(config, waits_for_keys, disk);
    if let Err(failure) = &outcome {
        error!("{}", failure.message);
    }
    lines::flush(LOG_FLUSH_TIMEOUT);
    outcome
}

fn run_node(config: &Path, waits_for_keys: bool, disk: Arc<dyn Storage>) -> Result<(), Failure> {
    disable_huge_pages();
    let log = logging::init(LogFormat::Text, "info")
        .map_err(|error| Failure::of(Code::BadSettings, &error))?;
    let in_pod = |failure, is_of_settings| match waits_for_keys && is_in_pod() {
        true => pod::with_hint_for_pods(failure, is_of_settings),
        false => failure,
    };
    // If the settings are valid except that they do not list this host as a member, `start` is
    // `Err` with those settings. The node then waits to be added, instead of exiting.
    let start = match SettingsReloader::open(config, log) {
        Ok(live) => Ok(live),
        Err(error) => match pod::hostless_settings(config) {
            Some(hostless) if waits_for_keys => Err(hostless),
            _ => return Err(in_pod(settings_failure(&error), true)),
        },
    };
    let threads = Threads::start()
        .map_err(|error| in_pod(internal("cannot start the runtime", &error), false))?;
    let outcome = match start {
        Ok(live) => threads.run(serve(&threads, live, waits_for_keys, disk)),
        Err(hostless) => threads.run(pod::wait_for_membership(config, &hostless)),
    };
    threads.shut_down();
    outcome.map_err(|failure| in_pod(failure, false))
}

/// Disables transparent huge pages for this process, to save memory. If the kernel's setting is
/// `always`, touching a few bytes can allocate a whole huge page.
///
/// Only daemons call this function. A client command may start the user's programs, which would
/// inherit the setting.
fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_thp_disable(true);
}

/// Converts a settings error into a failure. The failure's exit code tells the supervisor whether
/// to restart the node. The node is restarted only if a transient disk error prevented it from
/// reading the settings.
fn settings_failure(error: &SettingsError) -> Failure {
    match error {
        SettingsError::Read { path, source }
            if may_pass(source) && source.kind() != std::io::ErrorKind::PermissionDenied =>
        {
            let what = format!("cannot read the settings {}: {source}", path.display());
            Failure::new(Code::Internal, what, "check the disk that holds this file")
        }
        _ => Failure::from(error),
    }
}

fn internal(what: &str, error: &dyn std::fmt::Display) -> Failure {
    let hint = "read the log lines above this one, check the limits of threads and open files \
                (ulimit -a), and start the node again";
    Failure::new(Code::Internal, format!("{what}: {error}"), hint)
}

/// Starts serving health and metrics, then waits for the keys if `waits_for_keys` is set.
async fn begin(
    settings: &Settings,
    waits_for_keys: bool,
    notifier: &Notifier,
    progress: &Arc<LogProgress>,
) -> Instruments {
    let reads_log = || {
        let progress = Arc::clone(progress);
        Stage::ReadsLog(Box::new(move || progress.describe()))
    };
    // Start the HTTP listener before the first disk access, which may hang.
    let instruments = Instruments::start(settings, reads_log());
    if waits_for_keys {
        let report = |missing: &str| {
            info!(missing, "waiting for paxos-ctl deploy");
            notifier.status(&format!("waiting for paxos-ctl deploy: {missing}"));
            instruments.health.enter(Stage::WaitsForKeys(missing.to_owned()));
            let note =
                format!("this node is waiting for credentials from paxos-ctl deploy: {missing}");
            waiting::write(&settings.data_dir, &note);
        };
        pod::protect_private_keys(&settings.keys_dir);
        wait_for_keys(settings, report).await;
        waiting::remove(&settings.data_dir);
        instruments.health.enter(reads_log());
    }
    instruments
}

async fn serve(
    threads: &Threads,
    live: SettingsReloader,
    waits_for_keys: bool,
    disk: Arc<dyn Storage>,
) -> Result<(), Failure> {
    let settings = live.settings();
    // `paxos-ctl` sends SIGHUP after it delivers files. Install the handler before reading the
    // keys, so that the signal triggers a reload instead of killing the process.
    let hangup = listen_for(SignalKind::hangup())?;
    let stop_signals = StopSignals::listen(threads.workers())?;
    info!(node = %settings.node, version = Build::own().version, "{STARTS}");
    let notifier = Arc::new(Notifier::from_environment());
    let progress = LogProgress::new(Arc::clone(&notifier), REPORT_INTERVAL);
    let instruments = begin(&settings, waits_for_keys, &notifier, &progress).await;
    let health = Arc::clone(&instruments.health);

    let begun = Instant::now();
    notifier.status("reading its log");
    wait_for_log(&settings.data_dir.join("log")).await;
    let waited = begun.elapsed();
    let startup = prepare(&settings, &instruments, progress, disk)?;
    let read = begun.elapsed() - waited;
    info!(waited = %rounded(waited), took = %rounded(read), "the log was read");

    let inbox = Arc::clone(&startup.inbox);
    let watchdog = startup.watchdog.clone();
    let keyring = Arc::clone(&startup.keyring);
    let assembled = Box::pin(assemble(&settings, startup, instruments, threads.server())).await?;
    let Assembled { handle, api, server, links, runner, contacts } = assembled;
    let socket = sockets::bind_own(&settings, threads)?;
    let accounts = sockets::bind_for_accounts(&settings, &keyring, &server, threads);
    live.connect(&handle, &runner, &server, &links, socket.connections());

    let stop = CancellationToken::new();
    let watcher =
        watchdog.start().map_err(|error| internal("cannot start the watchdog", &error))?;
    spread_and_watch(&server, threads, &watchdog);
    threads.workers().spawn(reload_on_sighup(hangup, Arc::clone(&keyring), live));
    let node = spawn_vital(async move {
        let driver = Box::pin(runner.run()).await;
        // Dropping the driver flushes the write-ahead log, which blocks on the disk.
        tokio::task::spawn_blocking(move || drop(driver)).await
    });
    follow_members(contacts, hints(&settings), links, keyring);
    let listening = Vec::from_iter(server.addresses().iter().map(ToString::to_string)).join(",");
    let server = threads.server().spawn(server.run(stop.clone()));
    let beat = watchdog.watch(local::watched());
    let socket = threads.workers().spawn(sockets::serve(socket, accounts, Api::clone(&api), beat));

    let version = &Build::own().version;
    // Enable graceful shutdown before reporting that the node is ready, because a stop signal may
    // arrive immediately after that report.
    let stop_signal = stop_signals.node_runs();
    health.enter(Stage::Runs(handle.clone()));
    info!(node = %settings.node, addresses = %listening, version, "{READY}");
    notifier.ready(&format!("{} {version} listens on {listening}", settings.node));

    let _ = stop_signal.await;
    handle.begin_stopping();
    notifier.stopping();
    api.close_views().await;
    let ended = Running { handle, inbox, stop, server, socket, node }.shut_down().await;
    drop(watcher);
    ended
}

/// Gives the SSH server the threads on which to serve clients, and registers each async runtime
/// with the watchdog.
fn spread_and_watch(server: &Server, threads: &Threads, watchdog: &Watchdog) {
    let heartbeat = |name| send_heartbeats(watchdog.watch(watched_runtime(name)));
    threads.server().spawn(heartbeat(RUNTIME_LOOP.to_owned()));
    let Some(clients) = threads.clients() else { return };
    server.serve_on(Arc::clone(clients));
    for (number, runtime) in (1..).zip(clients.runtimes()) {
        runtime.spawn(heartbeat(format!("{RUNTIME_LOOP} of clients {number}")));
    }
}

fn watched_runtime(name: String) -> Watched {
    Watched {
        name,
        limit: RUNTIME_STALL_LIMIT,
        next: "clients and peer links are stalled; check the machine's load, and restart this \
            node if it does not recover",
    }
}

/// Sends heartbeats to the watchdog as long as the runtime makes progress.
async fn send_heartbeats(beat: Beat) {
    let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
    loop {
        beat.busy(Work::Waiting);
        heartbeat.tick().await;
    }
}

fn listen_for(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| internal("cannot listen for signals", &error))
}

/// Reloads keys and settings on each SIGHUP, which `paxos-ctl` sends after it delivers new files.
/// The result appears in the log, the status and the metrics.
async fn reload_on_sighup(mut hangup: Signal, keyring: Arc<Keyring>, live: SettingsReloader) {
    while hangup.recv().await.is_some() {
        let keyring = Arc::clone(&keyring);
        let live = live.clone();
        // Reloading does blocking file I/O, so keep it off the async runtime's threads.
        let reloaded =
            tokio::task::spawn_blocking(move || (keyring.reload().is_ok(), live.reload()));
        if let Err(error) = reloaded.await {
            error!(%error, "keys and settings were not loaded");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;

    #[test]
    fn a_transient_error_in_reading_settings_allows_a_restart() {
        let unread = |kind: io::ErrorKind| {
            let path = "config.yaml".into();
            let source = kind.into();
            settings_failure(&SettingsError::Read { path, source }).code
        };
        assert_eq!(unread(io::ErrorKind::TimedOut), Code::Internal);
        assert_eq!(unread(io::ErrorKind::NotFound), Code::BadSettings);
    }
}

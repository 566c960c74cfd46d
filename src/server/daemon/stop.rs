//! Stops a node: transfers leadership first, and gives every step a timeout.

use super::{internal, listen_for};
use crate::logging::lines;
use crate::node::runtime::handle::NodeHandle;
use crate::node::runtime::inbox::Inbox;
use paxos_ssh_interface::log::{error, info, warn};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::signal::unix::SignalKind;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;

/// How long a node may take to transfer its leadership and exit. The transfer takes milliseconds,
/// but the final fsync can take seconds on a slow disk.
pub const STOP_LIMIT: Duration = Duration::from_secs(20);

/// The timeout for flushing log messages before the process exits.
pub(super) const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a leader that is shutting down waits for another node to take over. This is far longer
/// than a leadership transfer takes, and shorter than the stop timeout of any process supervisor,
/// such as systemd.
const TRANSFER_MAX: Duration = Duration::from_secs(2);

/// The timeout for stopping the consensus driver and flushing the write-ahead log. Waiting longer
/// for a hung disk is pointless, because the supervisor would kill the process. Unflushed records
/// were never acknowledged, so losing them is safe.
const NODE_STOP_MAX: Duration = Duration::from_secs(10);

/// How long async tasks get to finish. Shutdown may wait this long twice: first for the connections
/// to close, and then for the Tokio runtimes to shut down.
pub(super) const STOP_GRACE: Duration = Duration::from_secs(2);

/// The timeout for the whole shutdown. The timeouts of the individual steps run on the main thread,
/// so they cannot fire if that thread is blocked. This timeout therefore runs on a worker thread.
const STOP_MAX: Duration = Duration::from_secs(
    TRANSFER_MAX.as_secs() + NODE_STOP_MAX.as_secs() + 2 * STOP_GRACE.as_secs(),
);

// Shutdown must finish within `STOP_LIMIT`, after which `paxos-ctl` considers the node hung.
const _: () = assert!(STOP_MAX.as_secs() + LOG_FLUSH_TIMEOUT.as_secs() < STOP_LIMIT.as_secs());

/// The parts of a running node that are needed to stop it.
pub(crate) struct Running {
    pub(crate) handle: NodeHandle,
    pub(super) inbox: Arc<Inbox>,
    /// Cancelling this token stops the SSH server's task, `server`.
    pub(crate) stop: CancellationToken,
    pub(super) server: JoinHandle<()>,
    pub(crate) socket: JoinHandle<()>,
    /// The driver's task, which completes when the write-ahead log has been flushed.
    pub(crate) node: JoinHandle<Result<(), JoinError>>,
}

impl Running {
    /// Transfers leadership, then stops each component with a timeout.
    pub(crate) async fn shut_down(self) -> Result<(), Failure> {
        let Running { handle, inbox, stop, server, socket, node } = self;
        transfer_leadership(&handle).await;
        socket.abort();
        stop.cancel();
        if tokio::time::timeout(STOP_GRACE, server).await.is_err() {
            warn!("timed out waiting for connections to close; dropping them");
        }
        inbox.close();
        let ended = match tokio::time::timeout(NODE_STOP_MAX, node).await {
            Ok(Ok(Ok(()))) => Ok(()),
            Ok(_) => Err(internal("the node's thread did not exit cleanly", &"see the log")),
            Err(_elapsed) => Err(internal(
                "exiting without waiting for the node's thread",
                &format!("it did not stop within {NODE_STOP_MAX:?}; no acknowledged write is lost"),
            )),
        };
        if ended.is_ok() {
            info!("stopped");
        }
        ended
    }
}

/// The signals that stop a node. In a container the node is PID 1, which ignores these signals
/// unless it has handlers. The handlers are therefore installed early in startup.
pub(crate) struct StopSignals {
    /// A task that completes when a signal arrives.
    received: JoinHandle<()>,
    /// Whether startup has finished.
    runs: Arc<AtomicBool>,
}

impl StopSignals {
    /// Installs the signal handlers. Until [`StopSignals::node_runs`] is called, a signal makes the
    /// process exit immediately, for two reasons. A node that is still starting has no leadership
    /// to transfer. It might also be stuck in a disk read, which would block a graceful shutdown.
    pub(crate) fn listen(workers: &Handle) -> Result<StopSignals, Failure> {
        let mut terminate = listen_for(SignalKind::terminate())?;
        let mut interrupt = listen_for(SignalKind::interrupt())?;
        let runs = Arc::new(AtomicBool::new(false));
        let node_runs = Arc::clone(&runs);
        let received = workers.spawn(async move {
            tokio::select! {
                _ = terminate.recv() => info!("stopping (SIGTERM)"),
                _ = interrupt.recv() => info!("stopping (SIGINT)"),
            }
            if !node_runs.load(Ordering::SeqCst) {
                info!("stopped during startup");
                exit_process(0);
            }
            tokio::spawn(async {
                tokio::time::sleep(STOP_MAX).await;
                error!("the node's thread is blocked; exiting without waiting for it");
                exit_process(Code::Internal.exit());
            });
        });
        Ok(StopSignals { received, runs })
    }

    /// Switches to graceful shutdown, and returns a task that completes when a stop signal arrives.
    pub(super) fn node_runs(self) -> JoinHandle<()> {
        self.runs.store(true, Ordering::SeqCst);
        self.received
    }
}

#[expect(
    clippy::exit,
    clippy::disallowed_methods,
    reason = "the node's thread, which would return from main, is blocked"
)]
fn exit_process(exit: u8) {
    lines::flush(LOG_FLUSH_TIMEOUT);
    std::process::exit(exit.into());
}

/// If this node is the leader, transfers leadership to another node. Clients then do not have to
/// wait for an election after this node has stopped.
async fn transfer_leadership(handle: &NodeHandle) {
    let status = handle.node_status();
    if status.leader.as_ref().is_none_or(|(leader, _)| *leader != status.id) {
        return;
    }
    if status.members.len() < 2 {
        return;
    }
    match handle.transfer_leadership(None, Instant::now() + TRANSFER_MAX).await {
        Ok(leader) => info!(%leader, "leadership handed over"),
        Err(error) => warn!(%error, "stopping without handing over leadership"),
    }
}

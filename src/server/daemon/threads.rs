//! Assigns a node's tasks to threads.
//!
//! Waking another thread costs about as much as serving a small request. The process's main thread,
//! called the *node's thread*, therefore runs both the protocol driver and the peer connections. On
//! a machine with few CPUs, it also runs the SSH server.
//!
//! *Workers*, one per CPU, handle signals and the local socket, which must stay responsive even if
//! the node's thread is blocked. If there are spare CPUs, the workers also accept SSH connections,
//! and pass client connections to [`ClientThreads`].

use super::stop::{LOG_FLUSH_TIMEOUT, STOP_GRACE};
use crate::logging::lines;
use crate::network::client_threads::ClientThreads;
use paxos_ssh_interface::log::error;
use std::io;
use std::sync::Arc;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

/// The number of CPUs reserved for the node's thread and the log writer.
const RESERVED_CPUS: usize = 2;

/// The minimum and maximum number of client threads. One thread is started per spare CPU, or none
/// if that would be fewer than the minimum.
///
/// With a single client thread, handing work to it would cost more than it saves. More threads than
/// the maximum would not help, because the protocol driver becomes the bottleneck.
const CLIENT_THREADS: (usize, usize) = (2, 16);

/// The threads of a node's process.
pub(crate) struct Threads {
    node: Runtime,
    workers: Runtime,
    clients: Option<Arc<ClientThreads>>,
}

impl Threads {
    /// Starts the workers. The calling thread becomes the node's thread.
    pub(crate) fn start() -> io::Result<Threads> {
        let node = Builder::new_current_thread().enable_all().build()?;
        let workers = Builder::new_multi_thread().enable_all().build()?;
        let spare = workers.metrics().num_workers().saturating_sub(RESERVED_CPUS);
        let (least, most) = CLIENT_THREADS;
        let clients =
            (spare >= least).then(|| ClientThreads::start(spare.min(most), node.handle()));
        Ok(Threads { node, workers, clients: clients.transpose()?.map(Arc::new) })
    }

    /// The runtime for tasks that must continue while the node's thread is blocked.
    pub(super) fn workers(&self) -> &Handle {
        self.workers.handle()
    }

    /// Returns the runtime that accepts SSH connections. If there are no client threads, this
    /// runtime also serves the connections.
    pub(super) fn server(&self) -> &Handle {
        if self.clients.is_some() { self.workers.handle() } else { self.node.handle() }
    }

    pub(super) fn clients(&self) -> Option<&Arc<ClientThreads>> {
        self.clients.as_ref()
    }

    /// Runs the tasks of the node's thread until `future` completes.
    pub(crate) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.node.block_on(future)
    }

    /// Shuts down both runtimes, cancelling their tasks.
    pub(crate) fn shut_down(self) {
        self.workers.shutdown_timeout(STOP_GRACE / 2);
        self.node.shutdown_timeout(STOP_GRACE / 2);
    }
}

tokio::task_local! {
    /// Set only inside tasks that were spawned by [`spawn_vital`], so that the panic hook can
    /// recognize them.
    static VITAL: ();
}

/// Spawns a task that is essential to the node. If the task panics, the process aborts without
/// running destructors, and the supervisor restarts it. In contrast, a panic in a connection's task
/// only closes that connection.
pub(super) fn spawn_vital<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default(info);
        if VITAL.try_with(|()| ()).is_ok() {
            error!("the node's thread panicked; exiting");
            lines::flush(LOG_FLUSH_TIMEOUT);
            std::process::abort();
        }
    }));
    tokio::spawn(VITAL.scope((), task))
}

//! Assigns a node's tasks to threads.
//!
//! Waking another thread costs about as much as serving a small request. So the *node's thread*,
//! the first one of the process, runs the driver and the links to peers as tasks, and on a small
//! machine the SSH server as well.
//!
//! *Workers*, one for each processor, handle signals and the local socket, which must be answered
//! when the node's thread is blocked. With processors to spare they run the SSH server, so that
//! encryption is spread over them.

use super::stop::{LOG_LINES_MAX, STOP_GRACE};
use crate::telemetry::log_lines;
use std::io;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tracing::error;

/// With at least this many workers, the workers run the SSH server. The node's thread and the log's
/// writer keep two processors busy, and a single further one gains less than the wake-ups cost.
const SERVING_WORKERS_MIN: usize = 4;

/// See the module's documentation.
pub(crate) struct Threads {
    node: Runtime,
    workers: Runtime,
}

impl Threads {
    /// Starts the workers. The calling thread becomes the node's thread.
    pub(crate) fn start() -> io::Result<Threads> {
        let node = Builder::new_current_thread().enable_all().build()?;
        Ok(Threads { node, workers: Builder::new_multi_thread().enable_all().build()? })
    }

    /// The runtime for tasks that must continue while the node's thread is blocked.
    pub(super) fn workers(&self) -> &Handle {
        self.workers.handle()
    }

    /// The runtime for the SSH server and its connections.
    pub(super) fn server(&self) -> &Handle {
        let are_many = self.workers.metrics().num_workers() >= SERVING_WORKERS_MIN;
        if are_many { self.workers.handle() } else { self.node.handle() }
    }

    /// Runs the tasks of the node's thread until `life` ends.
    pub(crate) fn run<T>(&self, life: impl Future<Output = T>) -> T {
        self.node.block_on(life)
    }

    /// Ends all tasks.
    pub(crate) fn end(self) {
        self.workers.shutdown_timeout(STOP_GRACE / 2);
        self.node.shutdown_timeout(STOP_GRACE / 2);
    }
}

tokio::task_local! {
    /// Set while a task of [`spawn_vital`] runs.
    static VITAL: ();
}

/// Spawns a task that the node cannot work without. If it panics, the process ends before anything
/// is dropped, and its supervisor starts it again. A panic in the task of a connection ends only
/// that connection.
pub(super) fn spawn_vital<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default(info);
        if VITAL.try_with(|()| ()).is_ok() {
            error!("the node's thread panicked; the process ends");
            log_lines::flush(LOG_LINES_MAX);
            std::process::abort();
        }
    }));
    tokio::spawn(VITAL.scope((), task))
}

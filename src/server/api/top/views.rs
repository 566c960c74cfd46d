//! The resources shared by all `paxos top` sessions on a node. Each session is called a *view*. The
//! number of views is limited, and one low-priority thread renders all of them.

use crate::tenants::Resource;
use crate::tenants::revocable::RevocablePool;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// The maximum number of open views per node. Each view draws one frame per second.
pub(super) const VIEWS_MAX: usize = 64;

/// How long a node waits during shutdown, so that each view can restore the user's terminal.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// The open views of a node.
#[derive(Debug)]
pub(in crate::api) struct Views {
    pub(super) permits: Arc<RevocablePool>,
    /// A view scans the store in order to list the distributed locks. This mutex ensures that only
    /// one view scans at a time.
    pub(super) scan: Arc<Mutex<()>>,
    pub(super) stopping: CancellationToken,
}

impl Default for Views {
    fn default() -> Views {
        Views {
            permits: RevocablePool::new(Resource::Views, VIEWS_MAX),
            scan: Arc::default(),
            stopping: CancellationToken::new(),
        }
    }
}

impl Views {
    /// Closes all views, and waits briefly for their final output to be sent.
    pub(in crate::api) async fn close(&self) {
        let are_open = !self.permits.is_unused();
        self.stopping.cancel();
        if are_open {
            tokio::time::sleep(CLOSE_TIMEOUT).await;
        }
    }
}

/// The timeout for a job on the rendering thread. It is long because the thread has the lowest
/// priority, and gets about 1% of the CPU on a busy machine.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(60);

/// After each job, the rendering thread sleeps for the job's duration multiplied by this factor.
/// The sleep is capped at `COOLDOWN_MAX`, so that each of `VIEWS_MAX` views can still get one frame
/// per second.
const COOLDOWN_FACTOR: u32 = 8;
const COOLDOWN_MAX: Duration = Duration::from_millis(500 / VIEWS_MAX as u64);

/// Runs `work` and then sleeps, in order to spread the rendering over time. All views receive new
/// data at the same moment. Without the sleep, their frames would be rendered in one burst, which
/// would delay client requests.
#[expect(clippy::disallowed_methods, reason = "the thread does nothing else")]
fn run_with_cooldown(work: impl FnOnce()) {
    let started = Instant::now();
    work();
    std::thread::sleep(COOLDOWN_MAX.min(started.elapsed() * COOLDOWN_FACTOR));
}

/// Runs `work` on the shared rendering thread, so that views never use more than one CPU. Returns
/// `None` if the thread cannot be started or the work times out.
pub(super) async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    static QUEUE: LazyLock<mpsc::Sender<Box<dyn FnOnce() + Send>>> = LazyLock::new(|| {
        let (queue, mut waiting) = mpsc::channel::<Box<dyn FnOnce() + Send>>(VIEWS_MAX);
        // If the thread cannot start, `waiting` is dropped, and sending to the queue fails.
        let _ = std::thread::Builder::new().name("top".into()).spawn(move || {
            // On Linux, this sets the priority of the calling thread only; see setpriority(2).
            if cfg!(target_os = "linux") {
                let _ = rustix::process::setpriority_process(None, 19);
            }
            while let Some(work) = waiting.blocking_recv() {
                run_with_cooldown(work);
            }
        });
        queue
    });
    let (done, result) = oneshot::channel();
    let working = async {
        QUEUE.send(Box::new(move || drop(done.send(work())))).await.ok()?;
        result.await.ok()
    };
    tokio::time::timeout(BACKGROUND_TIMEOUT, working).await.ok().flatten()
}

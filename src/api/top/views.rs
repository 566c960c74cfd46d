//! What the open views of a node share: their places, and one thread.

use crate::tenants::Resource;
use crate::tenants::loans::Loans;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Views that a node draws at once. Each draws a frame in every second.
pub(super) const VIEWS_MAX: usize = 64;

/// How long a stopping node gives its views to restore their terminals.
const CLOSE_LIMIT: Duration = Duration::from_millis(100);

/// The open views of a node.
#[derive(Debug)]
pub(in crate::api) struct Views {
    pub(super) places: Arc<Loans>,
    /// Held during the one search for locks.
    pub(super) scan: Arc<Mutex<()>>,
    pub(super) stopping: CancellationToken,
}

impl Default for Views {
    fn default() -> Views {
        Views {
            places: Loans::new(Resource::Views, VIEWS_MAX),
            scan: Arc::default(),
            stopping: CancellationToken::new(),
        }
    }
}

impl Views {
    /// Ends them, and waits while their last bytes leave.
    pub(in crate::api) async fn close(&self) {
        let are_open = !self.places.is_unused();
        self.stopping.cancel();
        if are_open {
            tokio::time::sleep(CLOSE_LIMIT).await;
        }
    }
}

/// The views' thread has the lowest priority, and a busy machine leaves it a hundredth of the time.
const BACKGROUND_LIMIT: Duration = Duration::from_secs(60);

/// That thread rests so many times as long as it has worked, but lets each view have its frame in
/// every second.
const REST_TIMES: u32 = 8;
const REST_MAX: Duration = Duration::from_millis(500 / VIEWS_MAX as u64);

/// Views get their figures at the same moment. In one burst, their frames would hold up requests.
#[expect(clippy::disallowed_methods, reason = "the thread does nothing else")]
fn work_and_rest(work: impl FnOnce()) {
    let started = Instant::now();
    work();
    std::thread::sleep(REST_MAX.min(started.elapsed() * REST_TIMES));
}

/// Runs work on the one thread of all views, so that they never take more than one processor. None
/// if that thread cannot be started, or has not done the work in time.
pub(super) async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    static QUEUE: LazyLock<mpsc::Sender<Box<dyn FnOnce() + Send>>> = LazyLock::new(|| {
        let (queue, mut waiting) = mpsc::channel::<Box<dyn FnOnce() + Send>>(VIEWS_MAX);
        let _else_the_queue_closes =
            std::thread::Builder::new().name("top".into()).spawn(move || {
                // On Linux a thread has a priority of its own; see setpriority(2).
                if cfg!(target_os = "linux") {
                    let _only_a_hint = rustix::process::setpriority_process(None, 19);
                }
                while let Some(work) = waiting.blocking_recv() {
                    work_and_rest(work);
                }
            });
        queue
    });
    let (done, result) = oneshot::channel();
    let working = async {
        QUEUE.send(Box::new(move || drop(done.send(work())))).await.ok()?;
        result.await.ok()
    };
    tokio::time::timeout(BACKGROUND_LIMIT, working).await.ok().flatten()
}

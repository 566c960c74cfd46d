//! A pool of threads that serve client connections on machines with spare CPUs.
//!
//! Each thread has its own runtime, so a connection never moves between threads. Connections from
//! peers stay on the node's main thread, which also runs the consensus protocol.
//!
//! Waking another thread costs as much as serving a small request, so wake-ups are *deferred*. A
//! thread first runs all of its tasks that are ready. Only then does it wake the threads for which
//! those tasks have queued requests or responses. One wake-up thus delivers a whole batch.

use paxos_ssh_interface::transport::settings::PEER_VERSION_LINE;
use std::cell::{OnceCell, RefCell};
use std::future::poll_fn;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

/// How long to wait for a new connection's SSH version string, which shows whether the connection
/// comes from a peer or a client. Peers and OpenSSH send the string immediately. If a client
/// expects the server to send its version string first, that client's login is delayed by this
/// time.
const VERSION_LINE_WAIT: Duration = Duration::from_millis(50);

thread_local! {
    /// This thread's mailbox. It is only set on client threads.
    static MAILBOX: OnceCell<Arc<Mailbox>> = const { OnceCell::new() };
    /// This thread's deferred wake-ups. It is only set while [`flush_wakes`] runs on the thread.
    static DEFERRED: RefCell<Option<DeferredWakes>> = const { RefCell::new(None) };
}

/// The threads that serve client connections. They exit when this value is dropped.
pub struct ClientThreads {
    node: Handle,
    runtimes: Vec<Handle>,
    /// The number of client connections so far, which selects the next thread.
    connections: AtomicUsize,
    _running: DropGuard,
}

impl ClientThreads {
    /// Starts `count` threads, at least one. `node` is the runtime of the node's main thread.
    pub fn start(count: usize, node: &Handle) -> io::Result<ClientThreads> {
        let stop = CancellationToken::new();
        let running = stop.clone().drop_guard();
        let start = |number| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let handle = runtime.handle().clone();
            let stop = stop.clone();
            std::thread::Builder::new().name(format!("clients-{number}")).spawn(move || {
                let mailbox = MAILBOX.with(|own| Arc::clone(own.get_or_init(Arc::default)));
                runtime.spawn(flush_wakes());
                runtime.spawn(async move { mailbox.serve().await });
                runtime.block_on(stop.cancelled());
            })?;
            Ok(handle)
        };
        let runtimes = (1..=count.max(1)).map(start).collect::<io::Result<_>>()?;
        node.spawn(flush_wakes());
        let node = node.clone();
        let connections = AtomicUsize::new(0);
        Ok(ClientThreads { node, runtimes, connections, _running: running })
    }

    pub fn runtimes(&self) -> &[Handle] {
        &self.runtimes
    }

    /// Selects the runtime for a new connection, based on its SSH version string. Peers are served
    /// on the node's main thread, and clients are distributed round-robin over the client threads.
    ///
    /// A client could imitate a peer's version string. That would only change which thread serves
    /// the client, and would not grant any permissions.
    pub(super) async fn runtime_for(&self, stream: &TcpStream) -> &Handle {
        let mut line = [0; PEER_VERSION_LINE.len()];
        // After a timeout or an error, `line` does not match, so the connection counts as a client.
        let _ = tokio::time::timeout(VERSION_LINE_WAIT, stream.peek(&mut line)).await;
        if line == PEER_VERSION_LINE.as_bytes() {
            return &self.node;
        }
        &self.runtimes[self.connections.fetch_add(1, Ordering::Relaxed) % self.runtimes.len()]
    }
}

/// This thread's deferred wake-ups, and the waker of the task that performs them.
struct DeferredWakes {
    wakers: Vec<Waker>,
    flusher: Waker,
}

/// Defers waking `waker` until all tasks that are ready on this thread have run. Returns `false` if
/// this thread does not defer wake-ups. The caller must then wake `waker` itself.
pub fn defer_wake(waker: &Waker) -> bool {
    DEFERRED.with_borrow_mut(|deferred| {
        let Some(deferred) = deferred else { return false };
        if !deferred.wakers.iter().any(|known| known.will_wake(waker)) {
            deferred.wakers.push(waker.clone());
            deferred.flusher.wake_by_ref();
        }
        true
    })
}

/// Performs the deferred wake-ups. A single-threaded runtime polls tasks in the order in which they
/// were woken, so this task runs after all tasks that were already ready.
async fn flush_wakes() {
    // Installs `next` as this thread's list, and wakes the tasks on the previous list.
    fn replace(next: Option<DeferredWakes>) {
        DEFERRED
            .replace(next)
            .into_iter()
            .flat_map(|deferred| deferred.wakers)
            .for_each(Waker::wake);
    }
    // When this task is dropped, perform the remaining wake-ups and stop deferring.
    struct FlushOnDrop;
    impl Drop for FlushOnDrop {
        fn drop(&mut self) {
            replace(None);
        }
    }
    let _guard = FlushOnDrop;
    poll_fn(|context| {
        replace(Some(DeferredWakes { wakers: Vec::new(), flusher: context.waker().clone() }));
        Poll::Pending
    })
    .await
}

type Job = Box<dyn FnOnce() + Send>;

/// A queue through which other threads pass responses to one client thread. Each job is a closure
/// that delivers a response. The queue holds at most one job per request in flight.
#[derive(Default)]
pub struct Mailbox(Mutex<(Vec<Job>, Option<Waker>)>);

impl Mailbox {
    /// Returns the current thread's mailbox, or `None` if this is not a client thread.
    pub fn own() -> Option<Arc<Mailbox>> {
        MAILBOX.with(|own| own.get().cloned())
    }

    pub fn is_own(self: &Arc<Mailbox>) -> bool {
        MAILBOX.with(|own| own.get().is_some_and(|own| Arc::ptr_eq(own, self)))
    }

    fn lock(&self) -> MutexGuard<'_, (Vec<Job>, Option<Waker>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues `job` to run on the mailbox's thread.
    pub fn post(&self, job: Job) {
        let reader = {
            let (jobs, reader) = &mut *self.lock();
            jobs.push(job);
            reader.take()
        };
        // Defer the wake-up of the mailbox's thread if possible, and otherwise wake it now.
        if let Some(reader) = reader
            && !defer_wake(&reader)
        {
            reader.wake();
        }
    }

    async fn serve(&self) {
        let mut batch = Vec::new();
        poll_fn(|context| {
            {
                let (jobs, reader) = &mut *self.lock();
                std::mem::swap(jobs, &mut batch);
                *reader = Some(context.waker().clone());
            }
            batch.drain(..).for_each(|job| job());
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;
    use tokio::sync::oneshot;

    fn thread_name() -> String {
        std::thread::current().name().unwrap_or_default().to_owned()
    }

    #[tokio::test]
    async fn peers_stay_on_the_nodes_thread_and_clients_take_turns() {
        let threads = ClientThreads::start(2, &Handle::current()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut names = Vec::new();
        for line in ["SSH-2.0-OpenSSH_9.2p1\r\n", PEER_VERSION_LINE, "", "SSH-2.0-paxos\r\n"] {
            let mut far = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            far.write_all(line.as_bytes()).await.unwrap();
            let (near, _) = listener.accept().await.unwrap();
            let runtime = threads.runtime_for(&near).await;
            names.push(runtime.spawn(async { thread_name() }).await.unwrap());
        }
        assert_eq!(names, ["clients-1", &thread_name(), "clients-2", "clients-1"]);
    }

    #[tokio::test]
    async fn a_job_runs_on_the_thread_of_its_mailbox() {
        let threads = ClientThreads::start(1, &Handle::current()).unwrap();
        let mailbox = threads.runtimes()[0].spawn(async { Mailbox::own() }).await.unwrap().unwrap();
        assert!(!mailbox.is_own() && Mailbox::own().is_none());
        for _ in 0..100 {
            let (done, ran) = oneshot::channel();
            mailbox.post(Box::new(move || done.send(thread_name()).unwrap()));
            let ran = tokio::time::timeout(Duration::from_secs(60), ran).await;
            assert_eq!(ran.unwrap().unwrap(), "clients-1");
        }
    }
}

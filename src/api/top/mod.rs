//! `ssh -t node paxos top`: the node runs the view for its client, with that client's rights.
//!
//! [`samples`] gathers the figures of the members, once for all views. [`lists`] reads the data of
//! the further tabs.
//!
//! What must never happen: a view changes the cluster, or shows a key that its client may not read.

mod lists;
mod samples;

use super::access::Access;
use super::execute::Executor;
use super::load::places::Places;
use super::node::Backend;
use super::{complain, send};
use crate::top::report::{Event, Report};
use crate::top::{self, Input, Screen, Source};
use crate::transport::server::session::{Output, Pty, Stdin};
use crate::wire::failure::{Code, Failure};
use crate::wire::show::event::Moment;
use crate::wire::words::request::Format;
use crate::wire::words::top::{Tab, TopQuery};
use bytes::Bytes;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

pub(super) use samples::Samples;

/// Views that a node draws at once. Each draws a frame in every second.
const VIEWS_MAX: usize = 64;

/// How long a stopping node gives its views to restore their terminals.
const CLOSE_LIMIT: Duration = Duration::from_millis(100);

/// For the data of a tab; the next frame is due soon after.
const LIST_LIMIT: Duration = Duration::from_secs(1);

/// The open views of a node.
#[derive(Debug)]
pub(super) struct Views {
    places: Places,
    /// Held during the one search for locks.
    scan: Arc<Mutex<()>>,
    stopping: CancellationToken,
}

impl Default for Views {
    fn default() -> Views {
        Views {
            places: Places::new(VIEWS_MAX),
            scan: Arc::default(),
            stopping: CancellationToken::new(),
        }
    }
}

impl Views {
    /// Ends them, and waits while their last bytes leave.
    pub(super) async fn close(&self) {
        let are_open = !self.places.is_unused();
        self.stopping.cancel();
        if are_open {
            tokio::time::sleep(CLOSE_LIMIT).await;
        }
    }
}

fn stopping() -> Failure {
    let hint = "connect to another node; paxos-ctl top changes nodes by itself";
    Failure::new(Code::NoQuorum, "this node is stopping", hint)
}

fn displaced() -> Failure {
    let message = "you have more than half of this node's views, and another user wants one";
    Failure::new(Code::Busy, message, "close some, or connect to another node")
}

/// This node, as one client may see it.
struct ForClient<'a, B> {
    executor: &'a Executor<B>,
    access: &'a Access,
}

impl<B: Backend> Source for ForClient<'_, B> {
    async fn report(&self, query: &TopQuery) -> Result<Report, Failure> {
        let ForClient { executor, access } = *self;
        let moment =
            |at: SystemTime| Moment::since_epoch(at.duration_since(UNIX_EPOCH).unwrap_or_default());
        // In a task: a view that waits for its client does not poll this future, and the other
        // views would wait for its turn.
        let (samples, backend) = (Arc::clone(&executor.samples), executor.backend().clone());
        let gathered = tokio::spawn(async move { samples.of_cluster(&backend).await }).await;
        let (node, peers) = gathered.map_err(|_| stopping())?;
        let events = executor.samples.recent().all().into_iter();
        let mut report = Report {
            at: moment(SystemTime::now()),
            node,
            peers,
            events: events.map(|event| Event { at: moment(event.at), text: event.text }).collect(),
            protocol: None,
            keys: None,
            locks: None,
            refused: None,
        };
        let (prefix, deadline) = (&query.prefix, Instant::now() + LIST_LIMIT);
        let filled = match query.tab {
            Tab::Overview => Ok(()),
            Tab::Protocol => {
                let events = lists::protocol(executor.backend(), access, deadline).await;
                events.map(|events| report.protocol = Some(events))
            }
            Tab::Keys => {
                let keys = lists::keys(executor, access, prefix, deadline).await;
                keys.map(|keys| report.keys = Some(keys))
            }
            Tab::Locks => {
                let locks = lists::locks(executor, access, prefix, deadline).await;
                locks.map(|locks| report.locks = Some(locks))
            }
        };
        Ok(Report { refused: filled.err(), ..report })
    }
}

/// The terminal of an SSH client.
struct Remote<'a> {
    pty: Pty,
    stdin: Stdin,
    output: &'a Output,
    stopping: &'a CancellationToken,
    /// Another user needs this view's place.
    lost: &'a CancellationToken,
}

impl Screen for Remote<'_> {
    fn size(&self) -> (u32, u32) {
        *self.pty.size.borrow()
    }

    async fn input(&mut self) -> Input {
        tokio::select! {
            biased;
            () = self.output.gone() => Input::End(Ok(Code::Interrupted.exit())),
            () = self.stopping.cancelled() => Input::End(Err(stopping())),
            () = self.lost.cancelled() => Input::End(Err(displaced())),
            Ok(()) = self.pty.size.changed() => Input::Resized,
            keys = self.stdin.next() => keys.map_or(Input::End(Ok(0)), Input::Keys),
        }
    }

    async fn write(&mut self, bytes: Bytes) -> bool {
        // A view that lost its place still restores its terminal, if its client reads.
        tokio::select! {
            biased;
            sent = send(self.output, bytes) => sent.is_ok(),
            () = self.lost.cancelled() => false,
        }
    }

    async fn draw<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        in_background(work).await
    }
}

/// The views' thread has the lowest priority, and a busy machine leaves it a hundredth of the time.
const BACKGROUND_LIMIT: Duration = Duration::from_secs(60);

/// Runs work on the one thread of all views, so that they never take more than one processor. None
/// if that thread cannot be started, or has not done the work in time.
async fn in_background<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    static QUEUE: LazyLock<mpsc::Sender<Box<dyn FnOnce() + Send>>> = LazyLock::new(|| {
        let (queue, mut waiting) = mpsc::channel::<Box<dyn FnOnce() + Send>>(VIEWS_MAX);
        let _else_the_queue_closes =
            std::thread::Builder::new().name("top".into()).spawn(move || {
                // On Linux a thread has a priority of its own; see setpriority(2).
                if cfg!(target_os = "linux") {
                    let _only_a_hint = rustix::process::setpriority_process(None, 19);
                }
                while let Some(work) = waiting.blocking_recv() {
                    work();
                    std::thread::yield_now();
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

/// Runs the view, or prints one frame. Answers the exit status.
pub(super) async fn serve<B: Backend>(
    (executor, access): (&Executor<B>, &Access),
    (query, format): (&TopQuery, Format),
    (pty, stdin, output): (Option<Pty>, Stdin, &Output),
) -> Result<u8, Failure> {
    let (node, views) = (ForClient { executor, access }, &executor.views);
    if format == Format::Json {
        let _gone = send(output, top::json(&node, query).await?.into()).await;
        return Ok(0);
    }
    let place = views.places.take(access.name(), Instant::now() + LIST_LIMIT).await;
    let place = place.ok_or_else(|| {
        let message = format!("{VIEWS_MAX} views are open at this node");
        Failure::new(Code::Busy, message, "close one, or connect to another node")
    })?;
    let query = TopQuery { no_color: query.no_color || output.wants_no_color(), ..query.clone() };
    if let Some(pty) = pty.clone().filter(|pty| top::can_show(&pty.term)) {
        stdin.set_raw();
        let mut screen =
            Remote { pty, stdin, output, stopping: &views.stopping, lost: &place.lost };
        return top::show(&node, query, &mut screen).await;
    }
    let _gone = send(output, top::one_frame(&node, query).await?.into()).await;
    if pty.is_none() {
        let note = b"paxos: this is one frame; for the live view use ssh -t\n";
        let _gone = complain(output, Bytes::from_static(note)).await;
    }
    Ok(0)
}

//! `ssh -t node paxos top`: the node renders the live dashboard for a client, with that client's
//! permissions. Each open dashboard is called a *view*.
//!
//! * [`samples`] collects the members' statistics, which all views share.
//! * [`lists`] reads the data for the protocol, keys and locks tabs.
//! * [`users`] collects each user's statistics from all nodes, and [`census`] sums them.
//!
//! A view must never modify the cluster, or show a key that its client may not read.

mod census;
mod lists;
pub(super) mod samples;
mod users;
pub(super) mod views;

use super::access::Access;
use super::executor::Executor;
use super::node::Backend;
use super::{send, send_stderr};
use crate::network::server::session::{Output, Pty, Stdin};
use crate::top::report::{Event, Report};
use crate::top::{self, Input, Screen, Source};
use bytes::Bytes;
use paxos_ssh_interface::command::show::event::Moment;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::command::words::top::{Tab, TopQuery};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio_util::sync::CancellationToken;
use views::{VIEWS_MAX, in_background};

/// The timeout for reading a tab's data. It is short because the next refresh is due soon.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

fn stopping() -> Failure {
    let hint = "connect to another node; `paxos-ctl top` fails over automatically";
    Failure::new(Code::NoQuorum, "this node is stopping", hint)
}

fn evicted() -> Failure {
    let message = "this view was closed to admit another user, because you have the most views \
        open on this node";
    Failure::new(Code::Busy, message, "close some views, or connect to another node")
}

/// The data source of one view. It returns only the data that the view's client is permitted to
/// see.
struct NodeSource<'a, B> {
    executor: &'a Executor<B>,
    access: &'a Access,
}

impl<B: Backend> Source for NodeSource<'_, B> {
    async fn report(&self, query: &TopQuery) -> Result<Report, Failure> {
        let NodeSource { executor, access } = *self;
        let moment =
            |at: SystemTime| Moment::since_epoch(at.duration_since(UNIX_EPOCH).unwrap_or_default());
        // Collect the statistics in a separate task, because that takes a lock which all views
        // share. This future is suspended whenever the client stops reading output. If it held the
        // lock itself, one slow client could block all other views.
        let samples = Arc::clone(&executor.samples);
        let backend = executor.backend().clone();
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
            key: None,
            locks: None,
            users: None,
            refused: None,
        };
        let prefix = &query.prefix;
        let deadline = Instant::now() + LIST_TIMEOUT;
        let filled = match query.tab {
            Tab::Overview => Ok(()),
            Tab::Protocol => {
                let events = lists::protocol(executor.backend(), access, deadline).await;
                events.map(|events| report.protocol = Some(events))
            }
            Tab::Keys => {
                let keys = lists::keys(executor, access, prefix, deadline).await;
                let listed = keys.map(|keys| report.keys = Some(keys));
                match &query.key {
                    None => listed,
                    Some(key) => {
                        lists::key(executor, access, key, deadline).await.map(|it| report.key = it)
                    }
                }
            }
            Tab::Users => {
                let users = executor.users(access, top::report::ROWS_MAX, deadline).await;
                users.map(|users| report.users = Some(users))
            }
            Tab::Locks => {
                let locks = lists::locks(executor, access, prefix, deadline).await;
                locks.map(|locks| report.locks = Some(locks))
            }
        };
        // If only the tab's data is unavailable, show the error in the report, and keep the view
        // open.
        Ok(Report { refused: filled.err(), ..report })
    }
}

/// The terminal of an SSH client.
struct Remote<'a> {
    pty: Pty,
    stdin: Stdin,
    output: &'a Output,
    stopping: &'a CancellationToken,
    /// Cancelled when this view is evicted. That happens if the node has reached its maximum number
    /// of views, and another user needs one.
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
            () = self.lost.cancelled() => Input::End(Err(evicted())),
            Ok(()) = self.pty.size.changed() => Input::Resized,
            keys = self.stdin.next() => keys.map_or(Input::End(Ok(0)), Input::Keys),
        }
    }

    async fn write(&mut self, bytes: Bytes) -> bool {
        // Try the write before checking for eviction. An evicted view still has to send the escape
        // sequences that restore the client's terminal.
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

/// Runs the live view, or prints a single frame if there is no suitable terminal. Returns the exit
/// status.
pub(super) async fn serve<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    query: &TopQuery,
    format: Format,
    pty: Option<Pty>,
    stdin: Stdin,
    output: &Output,
) -> Result<u8, Failure> {
    let node = NodeSource { executor, access };
    let views = &executor.views;
    if format == Format::Json {
        let _gone = send(output, top::json(&node, query).await?.into()).await;
        return Ok(0);
    }
    let permit = views.permits.take(access.tenant(), CancellationToken::new());
    let permit = permit.ok_or_else(|| {
        let message = format!("{VIEWS_MAX} views are already open on this node");
        Failure::new(Code::Busy, message, "close one, or connect to another node")
    })?;
    let query = TopQuery { no_color: query.no_color || output.wants_no_color(), ..query.clone() };
    if let Some(pty) = pty.clone().filter(|pty| top::can_show(&pty.term)) {
        stdin.set_raw();
        let mut screen =
            Remote { pty, stdin, output, stopping: &views.stopping, lost: &permit.lost };
        return top::show(&node, query, &mut screen).await;
    }
    let _gone = send(output, top::one_frame(&node, query).await?.into()).await;
    if pty.is_none() {
        let note = b"paxos: this is one frame; for the live view use ssh -t\n";
        let _gone = send_stderr(output, Bytes::from_static(note)).await;
    }
    Ok(0)
}

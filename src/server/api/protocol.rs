//! Reads the Paxos protocol events that the node records in a ring buffer, and formats them for
//! clients, replacing node ids with names.

use super::executor::{Attempt, failure, with_deadline};
use super::node::Backend;
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::recorder::Recorded;
use crate::node::observe::story;
use crate::node::state::events::RequestError;
use paxos_ssh_interface::command::show::event::{Columns, ProtocolEvent};
use paxos_ssh_interface::command::words::logs::LogQuery;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::Failure;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

/// Reads events page by page.
pub(super) struct EventReader<'a, B> {
    backend: &'a B,
    /// The number of the next event to read.
    next: u64,
}

/// One page of events.
pub(super) struct EventPage {
    /// The events, each with its sequence number.
    pub(super) events: Vec<(u64, Recorded)>,
    /// The number of events that the ring buffer overwrote before they were read.
    pub(super) lost: u64,
    /// The sequence number after that of the node's newest event.
    end: u64,
    /// The number of the next event to read.
    next: u64,
}

impl EventPage {
    /// Returns whether more events have already been recorded after this page.
    pub(super) fn has_more(&self) -> bool {
        self.next < self.end
    }
}

impl<'a, B: Backend> EventReader<'a, B> {
    /// Creates a reader that starts at the oldest event still kept.
    pub(super) fn new(backend: &'a B) -> EventReader<'a, B> {
        EventReader { backend, next: 0 }
    }

    /// Reads the next page, which is empty if there are no new events.
    pub(super) async fn read(&mut self, deadline: Instant) -> Result<EventPage, Failure> {
        let overdue = || {
            RequestError::NoQuorum("timed out waiting for the node's recorded events".to_owned())
        };
        let recalled = with_deadline(deadline, self.backend.recall(self.next), overdue).await;
        let recalled = recalled.map_err(|error| failure(error, Attempt::Other))?;
        let lost = recalled.first.saturating_sub(self.next);
        self.next = recalled.next();
        let next = self.next;
        let end = recalled.end;
        let events = (recalled.first..).zip(recalled.events).collect();
        Ok(EventPage { lost, next, end, events })
    }

    /// Reads all events recorded so far, and returns the last `lines` events that match `wanted`.
    pub(super) async fn last(
        &mut self,
        lines: usize,
        wanted: impl Fn(&(u64, Recorded)) -> bool,
        deadline: Instant,
    ) -> Result<VecDeque<(u64, Recorded)>, Failure> {
        let mut last = VecDeque::new();
        let mut until = None;
        loop {
            let page = self.read(deadline).await?;
            // Read only the events that existed when the first page was read. Otherwise new events
            // could keep this loop running for ever.
            let until = *until.get_or_insert(page.end);
            for recorded in page.events.into_iter().filter(&wanted) {
                last.push_back(recorded);
                if last.len() > lines {
                    last.pop_front();
                }
            }
            if page.next >= until {
                return Ok(last);
            }
        }
    }
}

/// Formats events for output.
pub(super) struct EventFormatter {
    format: Format,
    columns: Columns,
    status: Arc<NodeStatus>,
}

impl EventFormatter {
    /// Creates a formatter that takes the node names from `status`.
    pub(super) fn new(format: Format, status: Arc<NodeStatus>) -> EventFormatter {
        // Add the node's own name explicitly, because it is not in the member list until the
        // cluster is initialized.
        let mut names: BTreeSet<&str> = [status.node.as_str()].into();
        names.extend(status.members.iter().map(|member| member.name.as_str()));
        let columns = Columns::for_names(names);
        EventFormatter { format, columns, status }
    }

    /// Formats an event as a line, including the newline.
    pub(super) fn line(&self, recorded: &(u64, Recorded)) -> String {
        let event = self.event(recorded);
        match self.format {
            Format::Json => event.to_json(),
            Format::Table => event.to_line(self.columns),
        }
    }

    /// Converts a recorded event, replacing node ids with names.
    pub(super) fn event(&self, (seq, recorded): &(u64, Recorded)) -> ProtocolEvent {
        story::to_event((*seq, recorded), &self.status.node, |id| {
            let member = self.status.members.iter().find(|member| member.id == id);
            member.map_or_else(|| id.to_string(), |member| member.name.clone())
        })
    }

    /// Returns whether an event matches the query. `--grep` is matched against the formatted line.
    pub(super) fn wants(&self, query: &LogQuery, recorded: &(u64, Recorded)) -> bool {
        query.grep.is_none() || query.wants(&self.line(recorded))
    }
}

//! Traces how a slot was chosen, by collecting the protocol events that each member recorded for
//! it.
//!
//! Each member is queried once, and responses are collected until a deadline. The result lists the
//! members that did not respond. The trace does not wait for disconnected members.

use super::recorder::Recorder;
use super::story;
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::trace_call::{EVENTS_MAX, TraceMessage};
use crate::node::requests::table::{Expiring, Table};
use crate::node::state::events::{RequestError, Trace};
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_interface::command::show::event::ProtocolEvent;
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of concurrent traces. Traces are requested by hand, so there are few.
const TRACES_MAX: usize = 64;

/// The longest wait for a member's response. It allows for a few round trips even between
/// continents.
const TRACE_WAIT_MAX: Duration = Duration::from_secs(2);

/// The events that the members recorded for a slot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Traced {
    /// The events, grouped by member and ordered within each group.
    pub events: Vec<ProtocolEvent>,
    /// The names of the members that did not respond.
    pub silent: Vec<String>,
    /// The members that may have recorded events for the slot, but have since discarded them.
    pub forgotten: Vec<String>,
}

struct PendingTrace {
    trace: Trace,
    /// The members that have been queried and have not responded yet.
    awaited: BTreeSet<NodeId>,
    traced: Traced,
}

impl Expiring for PendingTrace {
    const NAME: &'static str = "traces in progress";
    const WAITING_MAX: usize = TRACES_MAX;

    fn is_expired(&self, now: Duration) -> bool {
        self.trace.deadline <= now
    }
}

/// The traces that are waiting for responses.
#[derive(Default)]
pub(crate) struct Traces {
    pending: Table<PendingTrace>,
    last_token: u64,
}

impl Traces {
    /// Returns the number of pending traces, and its limit.
    pub(crate) fn depth(&self) -> Depth {
        self.pending.depth()
    }

    /// Starts a trace for a client.
    pub(crate) fn begin(
        &mut self,
        mut trace: Trace,
        node: &Node<impl World>,
        recorder: &Recorder,
        network: &mut Network<impl Peers>,
    ) {
        if self.pending.is_full() {
            (trace.reply)(Err(RequestError::Busy(format!(
                "{TRACES_MAX} traces are already in progress on this node; try again shortly"
            ))));
            return;
        }
        trace.deadline = trace.deadline.min(node.now() + TRACE_WAIT_MAX);
        let mut traced = Traced { events: about(trace.slot, node, recorder), ..Traced::default() };
        if recorder.forgot(trace.slot) {
            traced.forgotten.push(node.name(node.id()));
        }
        let mut awaited = BTreeSet::new();
        let members = node.newest().into_iter().flat_map(Configuration::members);
        for (id, member) in members.filter(|(id, _)| **id != node.id()) {
            match network.peers.link(*id) {
                Some(true) => _ = awaited.insert(*id),
                // Two nodes without a Paxos role never connect to each other, so this missing link
                // is normal. Skip the member without listing it as unresponsive. It has few events
                // to contribute anyway.
                None if member.roles.is_client() => {}
                _ => traced.silent.push(member.name.clone()),
            }
        }
        if awaited.is_empty() {
            (trace.reply)(Ok(traced));
            return;
        }
        self.last_token += 1;
        let token = self.last_token;
        let to: Vec<NodeId> = awaited.iter().copied().collect();
        let request = TraceMessage::Ask { token, slot: trace.slot.0 };
        self.pending.insert(token, PendingTrace { trace, awaited, traced });
        network.send(&to, PeerMessage::Trace(request));
    }

    /// Handles a trace request or response from a member.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: TraceMessage,
        node: &Node<impl World>,
        recorder: &Recorder,
        network: &mut Network<impl Peers>,
    ) {
        if !node.is_member(from) {
            return;
        }
        match message {
            TraceMessage::Ask { token, slot } => {
                let slot = Slot(slot);
                let events = about(slot, node, recorder);
                let forgot = recorder.forgot(slot);
                let response = TraceMessage::Told { token, events, forgot };
                network.send(&[from], PeerMessage::Trace(response));
            }
            TraceMessage::Told { token, events, forgot } => {
                let Some(pending) = self.pending.get_mut(&token) else { return };
                if !pending.awaited.remove(&from) {
                    return;
                }
                pending.traced.events.extend(events);
                pending.traced.forgotten.extend(forgot.then(|| node.name(from)));
                if pending.awaited.is_empty() {
                    self.end(token, node);
                }
            }
        }
    }

    /// Completes the traces whose deadline has passed, with the responses received so far.
    pub(crate) fn expire(&mut self, now: Duration, node: &Node<impl World>) {
        let tokens = self.pending.tokens(|pending| pending.is_expired(now));
        tokens.into_iter().for_each(|token| self.end(token, node));
    }

    fn end(&mut self, token: u64, node: &Node<impl World>) {
        let Some(PendingTrace { trace, awaited, mut traced }) = self.pending.remove(&token) else {
            return;
        };
        traced.silent.extend(awaited.iter().map(|id| node.name(*id)));
        (trace.reply)(Ok(traced));
    }
}

/// Returns the events that this node recorded for a slot.
fn about(slot: Slot, node: &Node<impl World>, recorder: &Recorder) -> Vec<ProtocolEvent> {
    let me = node.name(node.id());
    let about = recorder.about(slot, EVENTS_MAX);
    about.map(|recorded| story::to_event(recorded, &me, |id| node.name(id))).collect()
}

//! Handles the responses that the key-value clients receive. Each response is reported to the
//! checks, and may cause a retry or a request for the next page of a listing.
//!
//! A write goes either to a key that is written only once, or to a *register*: a shared key whose
//! operations are checked for linearizability.

use super::{Client, InFlight, Listing, WriteRequest, decode_value, encode_value};
use crate::checks::acknowledged::Acknowledged;
use crate::checks::linearizable::{self};
use crate::checks::violated;
use crate::world::World;
use crate::world::node::SimNode;
use crate::world::requests::Pending;
use bytes::Bytes;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::Request as StoreRequest;
use paxos_ssh_server::formats::peer::store_call::Found;
use paxos_ssh_server::node::state::events::{Event, RequestError};
use std::time::Duration;

/// How long a client waits beyond the timeout, in case the node is paused.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The most pages that a client reads from one listing.
const PAGES_MAX: u64 = 8;

/// What a client knows about one attempt to send a request.
enum Attempt<T> {
    NoResponse,
    Succeeded(T),
    /// The request was definitely not applied.
    Refused,
    /// The request was rejected for lack of space.
    Full,
    /// The outcome is unknown.
    Unknown,
}

impl<T: Send + 'static> Attempt<T> {
    /// Takes the response from `pending`, if it has arrived, and classifies it.
    fn poll(pending: &Pending<T>) -> Attempt<T> {
        match pending.take() {
            Some(Ok(response)) => Attempt::Succeeded(response),
            Some(Err(RequestError::NoSpace { .. })) => Attempt::Full,
            Some(Err(RequestError::Busy(why))) if why.contains("store_bytes_max") => Attempt::Full,
            Some(Err(
                RequestError::UnknownOutcome(_) | RequestError::TooLate | RequestError::Internal(_),
            )) => Attempt::Unknown,
            Some(Err(_)) => Attempt::Refused,
            // The node crashed and dropped the reply callback.
            None if pending.is_finished() => Attempt::Unknown,
            None => Attempt::NoResponse,
        }
    }
}

impl Listing {
    /// Checks that a page continues the previous page. Returns whether to read another page.
    fn check_page(&mut self, found: &Found, acknowledged: &mut Acknowledged) -> bool {
        acknowledged.check_read(self.min_revision, found.revision);
        let after = self.previous_page.as_ref().map(|(key, _)| key.clone()).unwrap_or_default();
        acknowledged.check_listing(&after, found);
        let last = found.records.last().map(|record| record.key.clone());
        let last = last.or(self.previous_page.as_ref().map(|(key, _)| key.clone()));
        // Stop if the revision has changed. A real node would fail the listing in this case.
        let is_same_revision =
            self.previous_page.as_ref().is_none_or(|(_, revision)| *revision == found.revision);
        self.previous_page = last.map(|key| (key, found.revision));
        self.page += 1;
        is_same_revision && !found.ended && self.page < PAGES_MAX
    }
}

impl World {
    /// Handles the response to a pending request, if it has arrived. Returns the request that is
    /// pending afterwards.
    pub(super) fn poll_response(
        &mut self,
        client: &mut Client,
        in_flight: InFlight,
    ) -> Option<InFlight> {
        let wait_micros = (self.request_timeout() + GRACE_PERIOD).as_micros() as u64;
        let is_late = self.now_micros() - client.sent_at > wait_micros;
        match in_flight {
            InFlight::Write { request, response } => match Attempt::poll(&response) {
                Attempt::NoResponse if !is_late => Some(InFlight::Write { request, response }),
                attempt => {
                    // A store without space for another request id has rejected the write.
                    let is_full = matches!(attempt, Attempt::Succeeded(Outcome::RequestIdsFull));
                    let attempt = if is_full { Attempt::Full } else { attempt };
                    self.handle_write_attempt(client, request, attempt);
                    None
                }
            },
            InFlight::Read { min_revision, register, history_entry, response } => {
                match Attempt::poll(&response) {
                    Attempt::NoResponse if !is_late => {
                        Some(InFlight::Read { min_revision, register, history_entry, response })
                    }
                    Attempt::Succeeded((revision, value)) => {
                        client.completed.reads += 1;
                        self.checks.acknowledged.check_read(min_revision, revision);
                        let decode = |(value, modified)| Some((decode_value(&value)?, modified));
                        let decoded = value.and_then(decode);
                        client.last_read.insert(register, decoded);
                        let value = decoded.map(|(value, _)| value);
                        let (read, now) = (linearizable::Operation::Read(value), self.now_micros());
                        self.checks.registers.end(history_entry, read, now);
                        None
                    }
                    // A read that failed or timed out is abandoned.
                    _ => None,
                }
            }
            InFlight::Page { min_revision, after, response } => match Attempt::poll(&response) {
                Attempt::NoResponse if !is_late => {
                    Some(InFlight::Page { min_revision, after, response })
                }
                Attempt::Succeeded(found) => {
                    client.completed.lists += 1;
                    self.checks.acknowledged.check_read(min_revision, found.revision);
                    self.checks.acknowledged.check_listing(&after, &found);
                    None
                }
                _ => None,
            },
            InFlight::List { mut listing, response } => {
                let machine = listing.machine;
                let has_more_pages = match Attempt::poll(&response) {
                    Attempt::NoResponse if !is_late => {
                        return Some(InFlight::List { listing, response });
                    }
                    Attempt::Succeeded(found) => {
                        client.completed.lists += 1;
                        listing.check_page(&found, &mut self.checks.acknowledged)
                    }
                    _ => false,
                };
                let is_same_process = |node: &SimNode| node.process_id == listing.process_id;
                if !self.nodes.get(&machine).is_some_and(is_same_process) {
                    return None;
                }
                if !has_more_pages || !self.is_awake(machine) {
                    // Let the node release the state that it keeps for this listing.
                    self.deliver_event(machine, Event::Leave(listing.token));
                    return None;
                }
                client.sent_at = self.now_micros();
                let (response, reply) = Pending::new();
                let event = listing.next_page_event(self.default_deadline(machine), reply);
                self.deliver_event(machine, event);
                Some(InFlight::List { listing, response })
            }
        }
    }

    /// Handles the result of one write attempt.
    fn handle_write_attempt(
        &mut self,
        client: &mut Client,
        mut request: WriteRequest,
        attempt: Attempt<Outcome>,
    ) {
        // A request that reuses the id of a completed request only needs its outcome compared.
        if let Some(expected_outcome) = &request.expected_outcome {
            if let Attempt::Succeeded(outcome) = attempt {
                self.checks.sessions.check_repeated_response(
                    &request.key,
                    expected_outcome,
                    &outcome,
                );
            }
            return;
        }
        // A rejection for lack of space counts as a completed write if a store really is short of
        // space. Otherwise a cluster with full stores would seem to be stuck.
        client.completed.writes +=
            u64::from(matches!(attempt, Attempt::Full) && self.is_half_full());
        match attempt {
            Attempt::Succeeded(outcome) => self.handle_write_outcome(client, request, &outcome),
            // No attempt of this write can have been applied.
            Attempt::Refused | Attempt::Full if !request.may_be_applied => match request.register {
                Some((history_entry, _)) => self.checks.registers.discard(history_entry),
                None => self.checks.acknowledged.record_rejection(&request.key),
            },
            Attempt::Refused | Attempt::Full | Attempt::Unknown | Attempt::NoResponse => {
                request.may_be_applied = true;
                // Only a write with a request id is safe to retry.
                if request.request_id.is_some() && self.random.per_mille(900) {
                    client.retry = Some(request);
                }
            }
        }
    }

    /// Returns whether a store uses more than half of its limit, beyond which new request ids may
    /// be rejected.
    fn is_half_full(&self) -> bool {
        let mut stores = self.nodes.values().filter_map(SimNode::store);
        self.params.store_limit.is_some_and(|limit| stores.any(|store| 2 * store.memory() > limit))
    }

    /// Reports an acknowledged write to the checks.
    fn handle_write_outcome(
        &mut self,
        client: &mut Client,
        request: WriteRequest,
        outcome: &Outcome,
    ) {
        // `revision` is the new revision, or `None` if the write changed nothing.
        let may_fail = |condition: &Condition| *condition != Condition::Always;
        let revision = match (outcome, &request.operation) {
            (Outcome::Written { revision }, Operation::Request(StoreRequest::Put { .. }))
            | (Outcome::Deleted { revision }, Operation::Request(StoreRequest::Delete { .. })) => {
                Some(*revision)
            }
            (Outcome::NotFound, Operation::Request(StoreRequest::Delete { .. })) => None,
            (
                Outcome::ConditionFailed { .. },
                Operation::Request(StoreRequest::Put { condition, .. })
                | Operation::Request(StoreRequest::Delete { condition, .. }),
            ) if may_fail(condition) => None,
            (other, requested) => {
                violated("sessions", &format!("{requested:?} got the outcome {other:?}"))
            }
        };
        client.completed.writes += 1;
        self.maybe_reuse_request_id(client, &request, outcome);
        // A write that is not for a register is the only put of its key.
        let Some((history_entry, mut operation)) = request.register else {
            let Some(revision) = revision else {
                violated("sessions", "an unconditional put failed");
            };
            let value = encode_value(request.value, self.params.large_value_every);
            self.checks.acknowledged.record_write(&request.key, value, revision);
            return;
        };
        if let Some(revision) = revision {
            self.checks.acknowledged.record_change(revision);
        }
        // For operations that can fail, record whether the client was told that they took effect.
        if let linearizable::Operation::WriteIf { result, .. }
        | linearizable::Operation::Delete { result }
        | linearizable::Operation::DeleteIf { result, .. } = &mut operation
        {
            *result = Some(revision.is_some());
        }
        let now = self.now_micros();
        self.checks.registers.end(history_entry, operation, now);
    }

    /// Occasionally schedules a retry of a completed request, or a different request with the same
    /// id.
    fn maybe_reuse_request_id(
        &mut self,
        client: &mut Client,
        request: &WriteRequest,
        outcome: &Outcome,
    ) {
        if request.request_id.is_none() || client.is_probe {
            return;
        }
        let key = Bytes::from_static(b"nobody's");
        let different_operation = Operation::delete(key, Condition::Always);
        // 8% of the writes are repeated, and 2% are followed by a different request.
        let (operation, expected_outcome) = match self.random.below(1_000) {
            0..80 => (request.operation.clone(), *outcome),
            80..100 => (different_operation, Outcome::RequestIdReused),
            _ => return,
        };
        client.retry = Some(WriteRequest {
            key: request.key.clone(),
            value: request.value,
            operation,
            request_id: request.request_id.clone(),
            register: None,
            may_be_applied: false,
            expected_outcome: Some(expected_outcome),
        });
    }
}

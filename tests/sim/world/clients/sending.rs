//! Generates and sends the requests of the key-value clients. They write unique keys once each, and
//! list those keys. They also read and modify a few shared keys, called *registers*, which are
//! checked for linearizability.

use super::{Client, InFlight, Listing, ReadResult, WriteRequest, encode_value};
use crate::checks::linearizable::{self};
use crate::checks::{Machine, violated};
use crate::world::World;
use crate::world::requests::Pending;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_interface::command::show::answer::Record;
use paxos_ssh_server::formats::peer::store_call::{Found, Query};
use paxos_ssh_server::internal::node::caller;
use paxos_ssh_server::node::driver::StoreView;
use paxos_ssh_server::node::state::events::{Event, Lookup, Read, Reply, RequestError, Write};
use std::sync::Arc;
use std::time::Duration;

/// The number of registers.
const REGISTERS: u64 = 3;

/// The page size of a listing. It is small, so that listings have many pages.
const PAGE_SIZE: u64 = 3;

/// The prefix of the keys that are written only once.
const UNIQUE_KEY_PREFIX: &[u8] = b"c";

/// A kind of request.
enum RequestKind {
    UniqueWrite,
    RegisterWrite,
    Read,
    List,
}

fn register_key(register: u64) -> Bytes {
    Bytes::from(format!("r{register}"))
}

/// Returns the error for a node that dropped its store during a read.
fn no_store_error() -> RequestError {
    RequestError::NoQuorum("this node keeps no store any more".to_owned())
}

impl Listing {
    /// Builds the request for the next page.
    pub(super) fn next_page_event(&self, deadline: Duration, reply: Reply<Found>) -> Event {
        let query = Query::List {
            prefix: Bytes::from_static(UNIQUE_KEY_PREFIX),
            after: self.previous_page.as_ref().map(|(key, _)| key.clone()),
            keys_only: false,
            limit: PAGE_SIZE,
        };
        let (token, page, linearizable) = (self.token, self.page, true);
        Event::Lookup(Lookup { token, page, linearizable, deadline, query, reply })
    }
}

impl World {
    /// Sends a retry or a new request, unless the chosen node is unavailable.
    pub(super) fn send_next_request(&mut self, id: u64, client: &mut Client) {
        let machine = client.fixed_machine.unwrap_or_else(|| self.random_machine());
        // Skip a paused node half of the time. Otherwise, send the request and let it wait.
        if !self.is_up(machine) || (!self.is_awake(machine) && self.random.per_mille(500)) {
            return;
        }
        // After the faults are healed, clients use only current members.
        if !self.faults_enabled && !self.is_member(machine) {
            return;
        }
        client.sent_at = self.now_micros();
        self.clients.last_number += 1;
        let in_flight = if let Some(request) = client.retry.take() {
            self.checks.sessions.count_retry();
            self.start_write(id, machine, request)
        } else {
            match self.choose_request_kind(client) {
                RequestKind::UniqueWrite => {
                    let request = self.new_unique_write(id);
                    self.start_write(id, machine, request)
                }
                RequestKind::RegisterWrite => {
                    let request = self.new_register_write(id, client);
                    self.start_write(id, machine, request)
                }
                RequestKind::Read => self.start_read(machine),
                RequestKind::List => self.start_listing(machine),
            }
        };
        client.in_flight = Some(in_flight);
    }

    /// Chooses the kind of the client's next request.
    fn choose_request_kind(&mut self, client: &Client) -> RequestKind {
        let completed = client.completed;
        // A client that is tied to one node only writes. If it is a probe, which tests that the
        // node serves every kind of request, it also reads and lists once after its first write.
        if client.fixed_machine.is_some() {
            return match client.is_probe && completed.writes > 0 {
                true if completed.reads == 0 => RequestKind::Read,
                true if completed.lists == 0 => RequestKind::List,
                _ => RequestKind::UniqueWrite,
            };
        }
        match self.random.below(1_000) {
            0..400 => RequestKind::UniqueWrite,
            400..650 => RequestKind::RegisterWrite,
            650..880 => RequestKind::Read,
            _ => RequestKind::List,
        }
    }

    /// Generates a write of a key that is never written again.
    fn new_unique_write(&mut self, id: u64) -> WriteRequest {
        let number = self.clients.last_number;
        let key = Bytes::from(format!("c{id}-{number}"));
        let value = encode_value(number, self.params.large_value_every);
        let condition = Condition::Always;
        WriteRequest {
            key: key.clone(),
            value: number,
            operation: Operation::put(key, value, condition),
            request_id: self.random.per_mille(500).then(|| format!("id{number}")),
            register: None,
            may_be_applied: false,
            expected_outcome: None,
        }
    }

    /// Generates a put or a delete of a register, which may be conditional.
    fn new_register_write(&mut self, id: u64, client: &Client) -> WriteRequest {
        let number = self.clients.last_number;
        let register = self.random.below(REGISTERS);
        let key = register_key(register);
        let value = encode_value(number, self.params.large_value_every);
        let put = |condition| Operation::put(key.clone(), value, condition);
        let last_read = client.last_read.get(&register).copied().flatten();
        // A conditional request expects the register to hold what this client last read.
        let holds = last_read.map(|(number_read, _)| number_read);
        let condition = match last_read {
            None => Condition::Absent,
            // Values are unique, so comparing the revision is equivalent to comparing the value.
            Some((_, revision)) if self.random.per_mille(500) => Condition::Revision(revision),
            Some((number_read, _)) => {
                Condition::Value(encode_value(number_read, self.params.large_value_every))
            }
        };
        let delete = |condition| Operation::delete(key.clone(), condition);
        // `recorded` is the same operation, in the form that the linearizability checker uses.
        let (operation, recorded) = match self.random.below(8) {
            0..4 => (put(Condition::Always), linearizable::Operation::Write(number)),
            4..6 => {
                let recorded =
                    linearizable::Operation::WriteIf { holds, value: number, result: None };
                (put(condition), recorded)
            }
            6 if last_read.is_some() => {
                (delete(condition), linearizable::Operation::DeleteIf { holds, result: None })
            }
            _ => {
                let recorded = linearizable::Operation::Delete { result: None };
                (delete(Condition::Always), recorded)
            }
        };
        let history_entry = self.checks.registers.begin(register, recorded, self.now_micros());
        WriteRequest {
            key,
            value: number,
            operation,
            request_id: self.random.per_mille(600).then(|| format!("id{id}-{number}")),
            register: Some((history_entry, recorded)),
            may_be_applied: false,
            expected_outcome: None,
        }
    }

    fn start_write(&mut self, id: u64, machine: Machine, request: WriteRequest) -> InFlight {
        self.checks.validity.record_operation(&request.operation);
        let (response, reply) = Pending::new();
        let write = Write {
            caller: caller(&format!("client{id}")),
            operation: request.operation.clone(),
            request_id: request.request_id.clone(),
            sent_after: None,
            deadline: self.default_deadline(machine),
            reply,
        };
        self.deliver_event(machine, Event::Write(write));
        let is_store_full = |error: &RequestError| {
            matches!(error, RequestError::NoSpace { .. })
                && error.to_string().contains("store_bytes_max")
        };
        if response.has_failed_with(is_store_full) {
            self.check_full_store(machine);
        }
        InFlight::Write { request, response }
    }

    /// Checks that a store that is reported as full is filled with data, not with request ids. The
    /// data must reach seven eighths of the limit.
    fn check_full_store(&self, machine: Machine) {
        let store = self.nodes[&machine].store();
        let Some((store, limit)) = store.zip(self.params.store_limit) else { return };
        let (_, request_id_bytes) = store.request_ids();
        let data = store.memory() - request_id_bytes;
        if data < limit - limit / 8 {
            violated("space", &format!("{machine} is full with {data} of {limit} bytes used"));
        }
    }

    /// Starts a read of a random register.
    fn start_read(&mut self, machine: Machine) -> InFlight {
        let min_revision = self.checks.acknowledged.revision();
        let deadline = self.default_deadline(machine);
        let register = self.random.below(REGISTERS);
        let key = register_key(register);
        let now = self.now_micros();
        // The value `None` is a placeholder until the response arrives.
        let history_entry =
            self.checks.registers.begin(register, linearizable::Operation::Read(None), now);
        let (response, respond) = Pending::<ReadResult>::new();
        let event = if let Some(views) = self.published_store(machine) {
            // The node calls `reply` once its own store is recent enough for a linearizable read.
            let reply = Box::new(move |read_barrier: Result<(), RequestError>| {
                let Some(view) = views.load_full() else { return respond(Err(no_store_error())) };
                let found = view.get(&key).map(|found| (found.value, found.mod_revision));
                respond(read_barrier.map(|()| (view.revision(), found)));
            });
            Event::Read(Read { deadline, reply })
        } else {
            // The node has no store, so it forwards the read to a peer.
            let reply = Box::new(move |found: Result<Found, RequestError>| {
                respond(found.map(|found| {
                    let record = found.records.into_iter().next();
                    let value = record.and_then(|record| Some((record.value?, record.revision)));
                    (found.revision, value)
                }));
            });
            let token = self.next_lookup_token(machine);
            let (page, linearizable, query) = (0, true, Query::Get { key });
            Event::Lookup(Lookup { token, page, linearizable, query, deadline, reply })
        };
        self.deliver_event(machine, event);
        InFlight::Read { min_revision, register, history_entry, response }
    }

    /// Starts a listing of the write-once keys: page by page at a node without a store, and a
    /// single random page at other nodes.
    fn start_listing(&mut self, machine: Machine) -> InFlight {
        let min_revision = self.checks.acknowledged.revision();
        let deadline = self.default_deadline(machine);
        let (response, respond) = Pending::<Found>::new();
        let Some(views) = self.published_store(machine) else {
            let (token, process_id) =
                (self.next_lookup_token(machine), self.nodes[&machine].process_id);
            let listing =
                Listing { min_revision, machine, process_id, token, page: 0, previous_page: None };
            let event = listing.next_page_event(deadline, respond);
            self.deliver_event(machine, event);
            return InFlight::List { listing, response };
        };
        // Start the page after a random name that has the form of a unique key.
        let number = self.random.below(self.clients.last_number.max(1));
        let after = Bytes::from(format!("c{}-{number}", self.random.below(8)));
        let from = after.clone();
        let reply = Box::new(move |read_barrier: Result<(), RequestError>| {
            let Some(view) = views.load_full() else { return respond(Err(no_store_error())) };
            let rows = view.list(UNIQUE_KEY_PREFIX, Some(&from), PAGE_SIZE as usize);
            let ended = rows.len() < PAGE_SIZE as usize;
            let records = rows.into_iter().map(|(key, found)| Record::new(key, found)).collect();
            respond(read_barrier.map(|()| Found { revision: view.revision(), records, ended }));
        });
        self.deliver_event(machine, Event::Read(Read { deadline, reply }));
        InFlight::Page { min_revision, after, response }
    }

    /// Returns the handle through which a node publishes its store, if it has a store.
    fn published_store(&self, machine: Machine) -> Option<Arc<ArcSwapOption<StoreView>>> {
        let views = self.nodes[&machine].driver.as_ref()?.views();
        views.load().is_some().then_some(views)
    }
}

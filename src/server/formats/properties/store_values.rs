//! Random generators of requests, responses, failures and log commands, for the property tests.

use super::generate::{Generate, Source, conversions, generators, not_empty};
use bytes::Bytes;
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::events::{Event, Events, Poll, Position};
use paxos_ssh_core::store::history::lookback::{Change, Changes, Lookback};
use paxos_ssh_core::store::import::{ImportSize, ImportStep, Imported};
use paxos_ssh_core::store::leases::filter::LeaseFilter;
use paxos_ssh_core::store::leases::holders::LeaseHolder;
use paxos_ssh_core::store::leases::scope::{LoginName, Requester, Scope};
use paxos_ssh_core::store::leases::{LeaseInfo, Renewal};
use paxos_ssh_core::store::locks::{Contender, HOLDERS_MAX};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::range::{Detail, Item, Items, KeyRange, LeaseId, RangeRead, SortBy};
use paxos_ssh_core::store::request::{At, Consistency, Page, Record, Request, Response, Scan};
use paxos_ssh_core::store::txn::{Attach, Compare, Op, OpResult, Relation, Target, Txn, TxnResult};
use paxos_ssh_core::store::upkeep::{HistoryLimit, Upkeep};
use paxos_ssh_core::store::usage::{Usage, UsagePart};
use paxos_ssh_core::store::view::KeyValue;
use paxos_ssh_interface::command::words::request::TIMEOUT_MAX;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::{Credit, RequestFrame};
use std::sync::Arc;
use std::time::Duration;

conversions! {
    LeaseId = LeaseId;
    Scope = Scope::new;
    SessionId = SessionId;
}

// Requests. Each type lists its variants and fields. `field = function` selects a custom generator.
generators! {
    struct RequestFrame { id, timeout = timeout, client_request, credit = no_credit }
    struct Credit { pages, bytes }
    struct ClientRequest { request, request_id, sent_after }
    enum Request {
        Put { key = not_empty, value, condition, lease },
        Get { key = not_empty, consistency, at },
        Delete { key = not_empty, condition },
        List(scan),
        DeleteRange(keys),
        Txn { txn = valid_txn, consistency },
        Watch(poll),
        GrantLease { id, ttl_seconds, note },
        RenewLease(id),
        RevokeLease(id),
        ShowLease { id, keys },
        ListLeases,
        FindEmptyLeases { ttl_seconds, after },
        FindLeases(filter, after),
        CountLeases,
        Usage(prefix),
        History(lookback),
        Compact(revision),
        Begin,
        Import(part),
        ImportStep(step),
        Contend { contender, ttl_seconds, note },
    }
    enum Condition { Always, Absent, Value(value), Revision(revision) }
    enum Attach { None, Lease(id), Ttl(seconds), Keep }
    enum Consistency { Local, Linearizable }
    enum At { Newest, AtLeast(revision), Revision(revision) }
    enum Detail { Values, Keys, Count }
    enum KeyRange { Key(key = not_empty), Prefix(prefix), Between(start, end), From(start) }
    struct Scan { prefix, after, limit, detail, consistency, at }
    struct Poll { watcher, keys, from, previous, wait_millis }
    struct Position { revision, offset }
    struct LeaseFilter { user, ttl_seconds, with_keys }
    struct Lookback { keys, from, last, since_millis, user, values, previous_values }

    struct Txn { compares, then, otherwise }
    struct Compare { keys, relation, target }
    enum Relation { Equal, NotEqual, Less, Greater }
    enum Target { Revision(at), CreateRevision(at), Version(count), Value(value), Lease(id) }
    enum Op {
        Put { key = not_empty, value, lease, previous },
        Delete { keys, previous },
        Get(read),
        Txn(nested),
    }
    struct RangeRead { keys, after, revision, limit, detail, sort_by, descending, created, changed }
    enum SortBy { Key, Version, CreateRevision, Revision, Value }

    struct Imported { revision, is_first, leases, items }
    struct ImportSize { keys, bytes }
    enum ImportStep {
        Check(size),
        Begin(prefix),
        Adopt { revision, leases },
        Complete(prefix),
        Find(prefix),
        CompleteFrom { prefix, source },
        FindSources(prefix),
    }
}

// Responses.
generators! {
    enum Response {
        Written { revision },
        Value(stored),
        Missing,
        Listed(page),
        Counted { count, revision },
        Deleted { count, revision },
        Txn(result),
        Events(page),
        Changes(page),
        Usage(usage),
        LeaseCounts(counts),
        Lease(lease),
        Leases { leases, count },
        ImportRoom { needed_bytes, free_bytes, cluster_version },
        ImportSources { sources, revision },
        ImportFound { is_complete, revision },
    }
    struct KeyValue { value, create_revision, mod_revision, version }
    struct Page { revision, items, more }
    struct Record { key = not_empty, value, revision, create_revision, version }
    struct TxnResult { succeeded, revision, results }
    enum OpResult {
        Put { previous },
        Delete { count, previous },
        Get(items),
        Txn { succeeded, results },
    }
    struct Items { items, count, more }
    struct Item { key = not_empty, value, revision, create_revision, version, lease }
    struct Events { events, next }
    struct Changes { changes, next, last, first, first_age_millis, room, store_room }
    struct Change { key, revision, age_millis, user, login, item, previous }
    struct Usage { revision, total, parts, leases = not_encoded, quotas = not_encoded }
    struct UsagePart { name, keys, bytes }
    struct LeaseInfo { id, ttl_seconds, remaining_seconds, keys, more_keys, holder }
    struct LeaseHolder { age_seconds, user, note, login }

}

impl Generate for Failure {
    fn generate(source: &mut Source) -> Failure {
        Failure::decoded(source.any(), source.any(), not_empty(source), source.any())
    }
}

impl Generate for Code {
    fn generate(source: &mut Source) -> Code {
        let codes = Code::GENERAL.into_iter().chain(Code::EXACT);
        let all: Vec<&str> = codes.map(Code::exact_name).collect();
        let name = source.pick(&all);
        source.record::<Code>(name, &all);
        Code::from_exact_name(name).expect("every code has an exact name")
    }
}

// Commands.
generators! {
    struct Command {
        session, sequence, acknowledged_below, principal, requester, request_id, operation,
    }
    struct Requester { user, scope, login }
    enum Operation {
        Request(request),
        OpenSession { nonce },
        CloseSession,
        RaiseVersion { to },
        PublishBundle { epoch, signed },
        RefuseId,
    }
    enum Upkeep {
        Version(version),
        DropRequestIds,
        RevisionJump(revision),
        Compact(revision),
        EndLeases,
        HistoryLimit(limit),
    }
    struct HistoryLimit { node, bytes }
    struct Renewal { batch, leases }
}

/// Only a watch poll can have flow-control credit, which has a property test of its own.
fn no_credit(_: &mut Source) -> Option<Credit> {
    None
}

fn timeout(source: &mut Source) -> Duration {
    Duration::from_millis(source.any()).min(TIMEOUT_MAX)
}

fn valid_txn(source: &mut Source) -> Arc<Txn> {
    Arc::new(source.such_that(|txn: &Txn| txn.check().is_ok()))
}

impl Generate for LoginName {
    fn generate(source: &mut Source) -> LoginName {
        LoginName::new(not_empty::<String>(source).as_bytes()).expect("within the limits")
    }
}

impl Generate for Contender {
    fn generate(source: &mut Source) -> Contender {
        let (name, holders): (Bytes, u64) = source.any();
        let holders = holders.clamp(1, HOLDERS_MAX);
        Contender::from_fields(&name, source.any(), source.any(), holders)
            .expect("within the limits")
    }
}

/// Generates an event whose new and previous items both have the event's key.
impl Generate for Event {
    fn generate(source: &mut Source) -> Event {
        let key: Bytes = not_empty(source);
        let with_key = |item: Option<Item>| item.map(|item| Item { key: key.clone(), ..item });
        let item = with_key(source.any());
        let previous = with_key(source.any());
        Event { key, revision: source.any(), item, previous, user: source.any() }
    }
}

/// The generator for a field that is not encoded. Decoding sets such a field to its default value,
/// so only that value survives a round trip.
fn not_encoded<T: Default>(_: &mut Source) -> T {
    T::default()
}

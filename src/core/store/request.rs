//! Client requests and their responses. Command-line arguments, binary frames and HTTP requests are
//! all converted to a [`Request`], which the store executes.
//!
//! Other code inspects requests only through [`Request::properties`] and [`Request::parts`]. Both
//! match exhaustively, so a new variant does not compile until both handle it.

#![deny(clippy::wildcard_enum_match_arm)]

use super::command::{
    Condition, KEY_BYTES_MAX, LARGE_VALUE_BYTES_MAX, LimitError, VALUE_BYTES_MAX,
};
use super::events::{Events, Poll};
use super::history::lookback::{Change, Changes, Lookback};
use super::import::{ImportStep, Imported};
use super::leases::LeaseInfo;
use super::leases::filter::{self, LeaseCount};
use super::leases::holders::{LeaseHolder, NOTE_BYTES_MAX};
use super::locks::Contender;
use super::outcome::TxnOutcome;
use super::parts::{PART_BYTES, limit, put_parts, read_parts, txn_parts};
use super::range::{Detail, Item, KeyRange, KeyValue, LeaseId};
use super::txn::{Attach, Op, OpResult, Txn, TxnResult};
use bytes::Bytes;
use std::sync::Arc;

pub use super::leases::filter::LeaseFilter;
pub use super::listing::{Page, Record};
pub use super::range::At;
pub use super::usage::Usage;

pub use super::parts::Part;

/// The maximum size of a transaction's keys and values: the largest value plus space for keys.
pub const TXN_BYTES_MAX: usize = LARGE_VALUE_BYTES_MAX + (64 << 10);

/// The maximum size of a put, including its condition. Unchanged since the first release.
const PUT_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + 2 * KEY_BYTES_MAX;

/// A client's request to the key-value store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Store a value.
    Put {
        /// The key to write.
        key: Bytes,
        /// Its new value.
        value: Bytes,
        /// The condition that the key must meet.
        condition: Condition,
        /// The lease to attach the key to.
        lease: Attach,
    },
    /// Read a value.
    Get {
        /// The key to read.
        key: Bytes,
        /// How fresh the value must be.
        consistency: Consistency,
        /// The revision to read at.
        at: At,
    },
    /// Remove a key.
    Delete {
        /// The key to remove.
        key: Bytes,
        /// The condition that the key must meet.
        condition: Condition,
    },
    /// Read many keys.
    List(Scan),
    /// Remove all keys of a range, in one revision.
    DeleteRange(KeyRange),
    /// Execute a transaction.
    Txn {
        /// The transaction.
        txn: Arc<Txn>,
        /// How fresh the data must be, if the transaction is read-only.
        consistency: Consistency,
    },
    /// Wait for the next events of a watch.
    Watch(Poll),
    /// Create a lease.
    GrantLease {
        /// The lease's ID, or `None` to let the cluster allocate one.
        id: Option<LeaseId>,
        /// How long the lease lasts without a renewal.
        ttl_seconds: u64,
        /// A note in which the client describes itself. It may be empty, and is stored only at
        /// cluster version 5 and later. The note is ignored when detecting duplicate requests.
        note: String,
    },
    /// Reset a lease to its full time to live.
    RenewLease(LeaseId),
    /// Revoke a lease, and remove its keys.
    RevokeLease(LeaseId),
    /// Get information about a lease.
    ShowLease {
        /// The lease's ID.
        id: LeaseId,
        /// Whether to list the attached keys.
        keys: bool,
    },
    /// List all leases.
    ListLeases,
    /// List the next page of leases that have the given time to live and no keys.
    FindEmptyLeases {
        /// The time to live with which the leases were granted.
        ttl_seconds: u64,
        /// The last lease of the previous page.
        after: Option<LeaseId>,
    },
    /// List the next page of leases that match a filter, starting after the given lease.
    FindLeases(Box<LeaseFilter>, Option<LeaseId>),
    /// Count the leases of each user. This is a local read, so the counts may be stale.
    CountLeases,
    /// Report the number and size of the keys under this prefix. Only readable keys are counted.
    Usage(Bytes),
    /// List past changes.
    History(Box<Lookback>),
    /// Drop the history before this revision.
    Compact(u64),
    /// Increment the revision without changing a key, but only if the history is still empty. This
    /// makes a new store behave like etcd, which starts at revision 1 instead of 0.
    Begin,
    /// Import keys from another store, preserving their revisions.
    Import(Arc<Imported>),
    /// Perform an import step other than writing keys.
    ImportStep(ImportStep),
    /// Atomically create a lease and join the queue of a lock. The response is the result of the
    /// [`Contender::join`] transaction.
    Contend {
        /// The entry to add to the queue. Its lease and its key must not exist yet.
        contender: Box<Contender>,
        /// The lease's time to live, as in [`Request::GrantLease`].
        ttl_seconds: u64,
        /// The client's description of itself, which may be empty.
        note: String,
    },
}

/// The response to a successful request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The write was applied.
    Written {
        /// The store's revision after the write.
        revision: u64,
    },
    /// The key's value and metadata.
    Value(KeyValue),
    /// The key does not exist. Clients receive this as an error.
    Missing,
    /// A page of keys, in order.
    Listed(Page),
    /// The result of counting keys.
    Counted {
        /// The number of keys.
        count: u64,
        /// The revision at which they were counted.
        revision: u64,
    },
    /// A range of keys was deleted.
    Deleted {
        /// The number of deleted keys, or `None` if the deletion's history has been compacted.
        count: Option<u64>,
        /// The store's revision afterwards.
        revision: u64,
    },
    /// The result of a transaction.
    Txn(TxnResult),
    /// The next events of a watch.
    Events(Events),
    /// Past changes.
    Changes(Changes),
    /// The space used by the keys under a prefix.
    Usage(Box<Usage>),
    /// The number of leases for each certificate and sidecar user.
    LeaseCounts(Vec<LeaseCount>),
    /// One lease.
    Lease(LeaseInfo),
    /// A list of leases.
    Leases {
        /// As many leases as fit in the response.
        leases: Vec<LeaseInfo>,
        /// The total number of leases in the store.
        count: u64,
    },
    /// Whether an import fits into the store.
    ImportRoom {
        /// The memory that the import needs.
        needed_bytes: u64,
        /// The memory available for more data on the responding node.
        free_bytes: u64,
        /// The cluster version.
        cluster_version: u16,
    },
    /// The imports that are complete.
    ImportSources {
        /// For each import, the addresses of the store it copied. Empty if none were recorded.
        sources: Vec<Bytes>,
        /// The store's current revision.
        revision: u64,
    },
    /// Whether an import is complete.
    ImportFound {
        /// True if a completed import was found.
        is_complete: bool,
        /// The store's current revision.
        revision: u64,
    },
}

/// Returns the approximate size of the keys and values in `results`.
pub fn bytes_of_results(results: &[OpResult]) -> usize {
    let bytes_of = |result: &OpResult| match result {
        OpResult::Put { previous } => previous.iter().map(Item::bytes).sum(),
        OpResult::Delete { previous, .. } => previous.iter().map(Item::bytes).sum(),
        OpResult::Get(found) => found.items.iter().map(Item::bytes).sum(),
        OpResult::Txn { results, .. } => bytes_of_results(results),
    };
    results.iter().map(|result| PART_BYTES + bytes_of(result)).sum()
}

impl Response {
    /// Returns the approximate size of the response's keys and values.
    #[inline]
    pub fn bytes(&self) -> usize {
        let of_record = |record: &Record| {
            PART_BYTES + record.key.len() + record.value.as_ref().map_or(0, Bytes::len)
        };
        match self {
            Response::Value(stored) => stored.value.len(),
            Response::Listed(page) => page.items.iter().map(of_record).sum(),
            Response::Txn(result) => {
                bytes_of_results(result.results.as_deref().unwrap_or_default())
            }
            Response::Events(page) => page.events.iter().map(super::events::Event::bytes).sum(),
            Response::Changes(page) => page.changes.iter().map(Change::bytes).sum(),
            Response::LeaseCounts(counts) => counts.iter().map(filter::bytes_of).sum(),
            Response::ImportSources { sources, .. } => sources.iter().map(Bytes::len).sum(),
            Response::Usage(usage) => usage.bytes(),
            Response::Lease(lease) => lease.keys.iter().map(|key| PART_BYTES + key.len()).sum(),
            Response::Leases { leases, .. } => {
                let holders = leases.iter().flat_map(|lease| &lease.holder);
                leases.len() * 2 * PART_BYTES + holders.map(LeaseHolder::bytes).sum::<usize>()
            }
            Response::Written { .. }
            | Response::Missing
            | Response::Counted { .. }
            | Response::ImportRoom { .. }
            | Response::ImportFound { .. }
            | Response::Deleted { .. } => 0,
        }
    }
}

macro_rules! kinds {
    ($($kind:ident),*) => {
        /// A client command that works on keys. Each client interface matches on it exhaustively.
        /// Some commands, such as `Lock` and `Export`, consist of several requests.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Kind { $($kind),* }

        impl Kind {
            /// All commands, in the order of the help text.
            pub const ALL: &[Kind] = &[$(Kind::$kind),*];
        }
    };
}

kinds!(
    Put, Get, Delete, List, Txn, Watch, History, Undo, Lease, Compact, Lock, Elect, Register,
    Export, Import
);

/// The placeholder key for requests that have no key.
static NO_KEY: Bytes = Bytes::new();

impl Request {
    /// Creates a linearizable transaction request.
    pub fn txn(txn: Txn) -> Request {
        Request::Txn { txn: Arc::new(txn), consistency: Consistency::Linearizable }
    }

    /// Creates a request for a lease with an automatically allocated ID and no note.
    pub fn grant(ttl_seconds: u64) -> Request {
        Request::GrantLease { id: None, ttl_seconds, note: String::new() }
    }

    /// Creates a request that grants the contender's lease and joins the lock's queue.
    pub fn contend(contender: Contender, ttl_seconds: u64, note: &str) -> Request {
        Request::Contend { contender: Box::new(contender), ttl_seconds, note: note.to_owned() }
    }

    /// Returns the note of a request that grants a lease, or an empty string for other requests.
    pub fn note(&self) -> &str {
        if let Request::GrantLease { note, .. } | Request::Contend { note, .. } = self {
            note
        } else {
            ""
        }
    }

    /// Returns whether this is a per-user or usage query.
    pub fn is_about_tenants(&self) -> bool {
        matches!(self, Request::FindLeases(..) | Request::CountLeases | Request::Usage(_))
    }

    /// Returns the command that the request belongs to, and how the request is executed.
    #[inline]
    pub fn properties(&self) -> Properties<'_> {
        // `written` is for writes whose response is only a revision, and `computed` for writes
        // whose response needs more data.
        let written = Effect::Write { respond: Some(|revision| Response::Written { revision }) };
        let computed = Effect::Write { respond: None };
        let fresh = Consistency::Linearizable;
        let is_large = |value: &Bytes| value.len() > VALUE_BYTES_MAX;
        let compares_large = |when: &Condition| matches!(when, Condition::Value(v) if is_large(v));
        let (kind, is_plain, key, effect) = match self {
            Request::Put { key, value, condition, lease } => {
                let is_plain =
                    *lease == Attach::None && !is_large(value) && !compares_large(condition);
                (Kind::Put, is_plain, key, written)
            }
            Request::Get { key, consistency, at: At::Newest } => {
                (Kind::Get, true, key, Effect::Read(*consistency))
            }
            Request::Get { key, consistency, .. } => {
                (Kind::Get, false, key, Effect::Query(*consistency))
            }
            Request::Delete { key, condition } => {
                (Kind::Delete, !compares_large(condition), key, written)
            }
            Request::List(scan) if scan.at == At::Newest && scan.detail != Detail::Count => {
                (Kind::List, true, &scan.prefix, Effect::Stream(scan))
            }
            Request::List(scan) => {
                (Kind::List, false, &scan.prefix, Effect::Query(scan.consistency))
            }
            Request::DeleteRange(keys) => (Kind::Delete, false, keys.start(), computed),
            Request::Txn { txn, .. } if txn.may_write() => (Kind::Txn, false, &NO_KEY, computed),
            Request::Txn { consistency, .. } => {
                (Kind::Txn, false, &NO_KEY, Effect::Query(*consistency))
            }
            Request::Watch(poll) => (Kind::Watch, false, poll.keys.start(), Effect::Watch(poll)),
            Request::GrantLease { .. } => (Kind::Lease, false, &NO_KEY, computed),
            Request::Contend { .. } => (Kind::Lease, false, &NO_KEY, computed),
            Request::RenewLease(id) => (Kind::Lease, false, &NO_KEY, Effect::Renew(*id)),
            Request::RevokeLease(_) => (Kind::Lease, false, &NO_KEY, written),
            Request::ShowLease { .. }
            | Request::ListLeases
            | Request::FindEmptyLeases { .. }
            | Request::FindLeases(..) => (Kind::Lease, false, &NO_KEY, Effect::Query(fresh)),
            Request::History(query) => {
                // Past changes are immutable, so a local read suffices if the query sets `last`.
                let consistency = if query.last.is_some() { Consistency::Local } else { fresh };
                (Kind::History, false, query.keys.start(), Effect::Query(consistency))
            }
            Request::Usage(prefix) => (Kind::List, false, prefix, Effect::Query(fresh)),
            Request::CountLeases => {
                (Kind::Lease, false, &NO_KEY, Effect::Query(Consistency::Local))
            }
            Request::Compact(_) => (Kind::Compact, false, &NO_KEY, written),
            Request::Begin => (Kind::Txn, false, &NO_KEY, written),
            Request::Import(_) => (Kind::Import, false, &NO_KEY, written),
            Request::ImportStep(step) => {
                let effect = if step.writes() { written } else { Effect::Query(fresh) };
                (Kind::Import, false, &NO_KEY, effect)
            }
        };
        Properties { kind, is_plain, key, effect }
    }

    /// Calls `visit` with everything that the request may access, in both branches of a
    /// transaction. Permission checks, size limits and admission control are based on these parts.
    #[inline]
    pub fn parts<'a>(&'a self, visit: &mut impl FnMut(Part<'a>)) {
        let mut write = |key: &'a Bytes, condition: &'a Condition| {
            visit(Part::Writes(KeyRange::Key(key)));
            if let Condition::Value(value) = condition {
                visit(Part::Compares(value));
            }
        };
        match self {
            Request::Put { key, value, condition, lease } => {
                write(key, condition);
                put_parts(key, value, *lease, visit);
            }
            Request::Delete { key, condition } => write(key, condition),
            Request::Get { key, at, .. } => read_parts(KeyRange::Key(key), *at, visit),
            Request::List(scan) => {
                read_parts(KeyRange::Prefix(&scan.prefix), scan.at, visit);
                scan.after.iter().for_each(|after| visit(Part::KeySized(after)));
            }
            Request::DeleteRange(keys) => visit(Part::Writes(keys.borrowed())),
            Request::Txn { txn, .. } => txn_parts(txn, visit),
            Request::Watch(poll) => visit(Part::Reads(poll.keys.borrowed())),
            Request::GrantLease { ttl_seconds, .. } => visit(Part::Grants(*ttl_seconds)),
            Request::Contend { contender, ttl_seconds, .. } => contender.parts(*ttl_seconds, visit),
            Request::RenewLease(id) | Request::RevokeLease(id) => visit(Part::UsesLease(*id)),
            Request::ShowLease { .. } | Request::ListLeases => visit(Part::ReadsLeases),
            // These two requests, and `FindLeases` with a filter, only read. They are marked
            // `PrunesLeases` because that part requires the admin permission: they search the
            // leases of all users, in order to count them or to select those to revoke.
            // `FindLeases` without a filter is a plain listing, so read permission is enough.
            Request::FindEmptyLeases { .. } | Request::CountLeases => visit(Part::PrunesLeases),
            Request::FindLeases(filter, _) if **filter == LeaseFilter::ALL => {
                visit(Part::ReadsLeases)
            }
            Request::FindLeases(filter, _) => {
                visit(Part::PrunesLeases);
                filter.user.iter().for_each(|user| visit(Part::KeySized(user.as_bytes())));
            }
            Request::History(query) => {
                read_parts(
                    query.keys.borrowed(),
                    query.last.map_or(At::Newest, At::AtLeast),
                    visit,
                );
                query.user.iter().for_each(|user| visit(Part::KeySized(user.as_bytes())));
            }
            // No read permission is needed, because the store omits the unreadable keys.
            Request::Usage(prefix) => visit(Part::KeySized(prefix)),
            Request::Compact(_) => visit(Part::Compacts),
            Request::Begin => {}
            Request::ImportStep(step) => step.parts(visit),
            Request::Import(part) => {
                visit(Part::Imports);
                part.leases.iter().for_each(|(_, seconds)| visit(Part::Grants(*seconds)));
                for Item { key, value, .. } in &part.items {
                    visit(Part::Writes(KeyRange::Key(key)));
                    visit(Part::Adds(key, value));
                }
            }
        }
    }

    /// Returns whether the request grants, renews or revokes a lease, or attaches a key to one.
    pub fn is_about_leases(&self) -> bool {
        let mut is_about = false;
        self.parts(&mut |part| is_about |= matches!(part, Part::Grants(_) | Part::UsesLease(_)));
        is_about
    }

    /// Builds a transaction's response from its outcome alone. This works only if the executed
    /// branch consists of puts that do not request the previous value. Otherwise it returns `None`,
    /// and the results must be computed from the history.
    pub fn response_to(&self, outcome: TxnOutcome) -> Option<Response> {
        let TxnOutcome { revision, succeeded, .. } = outcome;
        let Request::Txn { txn, .. } = self else { return None };
        let result = |operation: &Op| {
            matches!(operation, Op::Put { previous: false, .. })
                .then_some(OpResult::Put { previous: None })
        };
        let results = Some(txn.branch(succeeded).iter().map(result).collect::<Option<_>>()?);
        Some(Response::Txn(TxnResult { succeeded, revision, results }))
    }

    /// Returns the total size of the request's keys and values.
    pub fn bytes(&self) -> usize {
        let mut bytes = 0;
        self.parts(&mut |part| bytes += part.bytes());
        bytes
    }

    /// Checks the length of each key and value, and the total size of the request.
    pub fn check_lengths(&self, value_bytes_max: usize) -> Result<(), LimitError> {
        let mut bytes = 0;
        let mut checked = Ok(());
        self.parts(&mut |part| {
            bytes += part.bytes();
            if checked.is_ok() {
                checked = part.check_length(value_bytes_max);
            }
        });
        checked?;
        limit("note", self.note().len(), NOTE_BYTES_MAX)?;
        let bytes_max =
            if self.properties().kind == Kind::Txn { TXN_BYTES_MAX } else { PUT_BYTES_MAX };
        limit("request", bytes, bytes_max)
    }
}

/// The properties of a request. See [`Request::properties`].
#[derive(Debug, Clone, Copy)]
pub struct Properties<'a> {
    pub kind: Kind,
    /// Whether the request is a simple put, get, delete or list, which has an encoding of its own.
    pub is_plain: bool,
    /// The key or prefix to show in messages. Empty if the request has none.
    pub key: &'a Bytes,
    pub effect: Effect<'a>,
}

/// How a request is executed.
#[derive(Debug, Clone, Copy)]
pub enum Effect<'a> {
    /// The request goes through the log, and is safe to retry only with a request ID.
    Write {
        /// Builds the response from the outcome's revision. `None` if the response needs more data.
        respond: Option<fn(u64) -> Response>,
    },
    /// The request is served from the current value of one key.
    Read(Consistency),
    /// The request is served page by page, from one view of the store.
    Stream(&'a Scan),
    /// The request is served from one view of the store and its history.
    Query(Consistency),
    /// The request waits for changes.
    Watch(&'a Poll),
    /// The renewal goes through the log in a batch with other renewals, and is safe to repeat.
    Renew(LeaseId),
}

impl<'a> Properties<'a> {
    pub fn writes(&self) -> bool {
        matches!(self.effect, Effect::Write { .. })
    }

    /// Returns the parameters of the scan, if the request streams keys.
    pub fn scan(&self) -> Option<&'a Scan> {
        let Effect::Stream(scan) = self.effect else { return None };
        Some(scan)
    }
}

/// The parameters for listing keys in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Scan {
    /// The prefix of the keys. An empty prefix matches every key.
    pub prefix: Bytes,
    /// If set, only keys after this key are listed.
    pub after: Option<Bytes>,
    /// The maximum number of keys, or `None` for no limit.
    pub limit: Option<u64>,
    /// How much data to return for each key.
    pub detail: Detail,
    /// How fresh the data must be.
    pub consistency: Consistency,
    /// The revision to read at.
    pub at: At,
}

impl Scan {
    /// Creates a linearizable listing at the latest revision.
    pub fn new(prefix: Bytes, after: Option<Bytes>, limit: Option<u64>, detail: Detail) -> Scan {
        Scan { prefix, after, limit, detail, ..Scan::default() }
    }
}

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consistency {
    /// Reads this node's state without contacting other nodes. The result may be stale.
    Local,
    /// Sees every write that was acknowledged before the request arrived.
    #[default]
    Linearizable,
}

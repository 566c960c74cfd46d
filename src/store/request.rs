//! What clients ask of the data, and what they get. Words, frames and HTTP all translate to
//! [`Request`], and the store executes it.
//!
//! All that other code may know of a request stands in [`Request::facts`] and [`Request::parts`].
//! Those matches have no default arm, so a new request does not compile until both are stated.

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
use super::versions::{CONTEND_VERSION, HISTORY_VERSION};
use bytes::Bytes;
use std::sync::Arc;

pub use super::leases::filter::LeaseFilter;
pub use super::range::At;
pub use super::usage::Usage;

pub(crate) use super::parts::Part;

/// Bytes of the keys and values of a transaction: the longest value, and room for keys.
pub(crate) const TXN_BYTES_MAX: usize = LARGE_VALUE_BYTES_MAX + (64 << 10);

/// Bytes of a put with the value that it compares, as they could be in the first release.
const PUT_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + 2 * KEY_BYTES_MAX;

/// A request about keys.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    /// Store a value.
    Put {
        /// The key to write.
        key: Bytes,
        /// Its new value.
        value: Bytes,
        /// What must hold of the key.
        condition: Condition,
        /// The lease that the key ends with.
        lease: Attach,
    },
    /// Read a value.
    Get {
        /// The key to read.
        key: Bytes,
        /// How fresh the value must be.
        consistency: Consistency,
        /// At which revision.
        at: At,
    },
    /// Remove a key.
    Delete {
        /// The key to remove.
        key: Bytes,
        /// What must hold of the key.
        condition: Condition,
    },
    /// Read many keys.
    List(Scan),
    /// Remove all keys of a range, in one revision.
    DeleteRange(KeyRange),
    /// Compare, and then write and read.
    Txn {
        /// The transaction.
        txn: Arc<Txn>,
        /// How fresh the store must be, if it only reads.
        consistency: Consistency,
    },
    /// Wait for the next events of a watch.
    Watch(Poll),
    /// Make a lease.
    GrantLease {
        /// Its id; without one the cluster picks it.
        id: Option<LeaseId>,
        /// How long it lasts without a renewal.
        ttl_seconds: u64,
        /// What the client says of itself; empty for nothing. It is kept from cluster version 5 on,
        /// and a repetition may have another.
        note: String,
    },
    /// Give a lease its whole time again.
    RenewLease(LeaseId),
    /// End a lease, and remove its keys.
    RevokeLease(LeaseId),
    /// Tell of a lease.
    ShowLease {
        /// Which.
        id: LeaseId,
        /// With its keys.
        keys: bool,
    },
    /// Tell of all leases.
    ListLeases,
    /// Tell of the next leases that have this time to live and no key.
    FindEmptyLeases {
        /// What a renewal gives them.
        ttl_seconds: u64,
        /// The last one that was found before.
        after: Option<LeaseId>,
    },
    /// The same for any filter.
    FindLeases(Box<LeaseFilter>, Option<LeaseId>),
    /// Count the leases of each tenant, in any store.
    CountLeases,
    /// Sum up the keys under this prefix that the client may read.
    Usage(Bytes),
    /// Tell of past changes.
    History(Box<Lookback>),
    /// Drop the history before this revision.
    Compact(u64),
    /// Make a revision without a change if the history ends at the newest one, as in a new store.
    /// An empty etcd is at revision 1, and its newest revision can always be watched.
    Begin,
    /// Add keys of another store, with their revisions.
    Import(Arc<Imported>),
    /// Another step of an import.
    ImportStep(ImportStep),
    /// Make the lease of a contender and join the queue of its lock, both or neither. The response
    /// is that to [`Contender::join`].
    Contend {
        /// Its lease and its key must not exist.
        contender: Box<Contender>,
        /// As for [`Request::GrantLease`].
        ttl_seconds: u64,
        /// The same.
        note: String,
    },
}

/// What a request gets that succeeds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Response {
    /// The change is made.
    Written {
        /// The store's revision with the change in it.
        revision: u64,
    },
    /// What the key holds.
    Value(KeyValue),
    /// The key does not exist; clients get a failure for it.
    Missing,
    /// Keys in order.
    Listed(Page),
    /// How many keys there are.
    Counted {
        /// Their number.
        count: u64,
        /// The revision at which they were counted.
        revision: u64,
    },
    /// A range is removed.
    Deleted {
        /// How many keys it had; none if the history no longer tells.
        count: Option<u64>,
        /// The store's revision afterwards.
        revision: u64,
    },
    /// What a transaction did.
    Txn(TxnResult),
    /// The next events of a watch.
    Events(Events),
    /// Past changes.
    Changes(Changes),
    /// What some keys take.
    Usage(Box<Usage>),
    /// Certificates, the users that they speak for, and the numbers of their leases.
    LeaseCounts(Vec<LeaseCount>),
    /// One lease.
    Lease(LeaseInfo),
    /// All leases.
    Leases {
        /// As many as fit into an answer.
        leases: Vec<LeaseInfo>,
        /// How many there are.
        count: u64,
    },
    /// Whether an import fits into the store.
    ImportRoom {
        /// The memory that it would take.
        needed_bytes: u64,
        /// The memory that the data leaves at the node that answers.
        free_bytes: u64,
        /// The store's.
        cluster_version: u16,
    },
    /// The imports that are complete.
    ImportSources {
        /// Where the source of each was serving; empty if that is not recorded.
        sources: Vec<Bytes>,
        /// The store's.
        revision: u64,
    },
    /// Whether an import is complete.
    ImportFound {
        /// It is.
        is_complete: bool,
        /// The store's.
        revision: u64,
    },
}

/// About the bytes of their keys and values.
pub(crate) fn bytes_of_results(results: &[OpResult]) -> usize {
    let of = |result: &OpResult| match result {
        OpResult::Put { previous } => previous.iter().map(Item::bytes).sum(),
        OpResult::Delete { previous, .. } => previous.iter().map(Item::bytes).sum(),
        OpResult::Get(found) => found.items.iter().map(Item::bytes).sum(),
        OpResult::Txn { results, .. } => bytes_of_results(results),
    };
    results.iter().map(|result| PART_BYTES + of(result)).sum()
}

impl Response {
    /// About the bytes of its keys and values.
    pub(crate) fn bytes(&self) -> usize {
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
        /// A verb about keys. Each interface has one exhaustive match over it. The last ones are
        /// made of several requests.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Kind { $($kind),* }

        impl Kind {
            /// All of them, in the order of help.
            pub(crate) const ALL: &[Kind] = &[$(Kind::$kind),*];
        }
    };
}

kinds!(
    Put, Get, Delete, List, Txn, Watch, History, Undo, Lease, Compact, Lock, Elect, Register,
    Export, Import
);

/// The key of a request that names none.
static NO_KEY: Bytes = Bytes::new();

impl Request {
    /// A transaction that sees all writes before it.
    pub fn txn(txn: Txn) -> Request {
        Request::Txn { txn: Arc::new(txn), consistency: Consistency::Linearizable }
    }

    /// A lease whose id the cluster picks, without a note.
    pub fn grant(ttl_seconds: u64) -> Request {
        Request::GrantLease { id: None, ttl_seconds, note: String::new() }
    }

    /// The lease of a contender, and its place in the queue.
    pub fn contend(contender: Contender, ttl_seconds: u64, note: &str) -> Request {
        Request::Contend { contender: Box::new(contender), ttl_seconds, note: note.to_owned() }
    }

    /// The note of a grant; empty for all other requests.
    pub(crate) fn note(&self) -> &str {
        if let Request::GrantLease { note, .. } | Request::Contend { note, .. } = self {
            note
        } else {
            ""
        }
    }

    /// Whether only programs that know tenants can read it, whatever the cluster version is.
    pub(crate) fn is_about_tenants(&self) -> bool {
        matches!(self, Request::FindLeases(..) | Request::CountLeases | Request::Usage(_))
    }

    /// Makes it a request that programs of cluster version 4 can read.
    pub(crate) fn drop_note(&mut self) {
        if let Request::GrantLease { note, .. } = self {
            note.clear();
        }
    }

    /// Which verb the request belongs to, and which way it takes.
    pub(crate) fn facts(&self) -> Facts<'_> {
        const NEW: u16 = HISTORY_VERSION;
        let written = Effect::Write { respond: Some(|revision| Response::Written { revision }) };
        let (computed, fresh) = (Effect::Write { respond: None }, Consistency::Linearizable);
        let is_large = |value: &Bytes| value.len() > VALUE_BYTES_MAX;
        let compares_large = |when: &Condition| matches!(when, Condition::Value(v) if is_large(v));
        let version = |is_new: bool| if is_new { NEW } else { 1 };
        let (kind, cluster_version, key, effect) = match self {
            Request::Put { key, value, condition, lease } => {
                let is_new = *lease != Attach::None || is_large(value) || compares_large(condition);
                (Kind::Put, version(is_new), key, written)
            }
            Request::Get { key, consistency, at: At::Newest } => {
                (Kind::Get, 1, key, Effect::Read(*consistency))
            }
            Request::Get { key, consistency, .. } => {
                (Kind::Get, NEW, key, Effect::Query(*consistency))
            }
            Request::Delete { key, condition } => {
                (Kind::Delete, version(compares_large(condition)), key, written)
            }
            Request::List(scan) if scan.at == At::Newest && scan.detail != Detail::Count => {
                (Kind::List, 1, &scan.prefix, Effect::Stream(scan))
            }
            Request::List(scan) => (Kind::List, NEW, &scan.prefix, Effect::Query(scan.consistency)),
            Request::DeleteRange(keys) => (Kind::Delete, NEW, keys.start(), computed),
            Request::Txn { txn, .. } if txn.may_write() => (Kind::Txn, NEW, &NO_KEY, computed),
            Request::Txn { consistency, .. } => {
                (Kind::Txn, NEW, &NO_KEY, Effect::Query(*consistency))
            }
            Request::Watch(poll) => (Kind::Watch, NEW, poll.keys.start(), Effect::Watch(poll)),
            Request::GrantLease { .. } => (Kind::Lease, NEW, &NO_KEY, computed),
            Request::Contend { .. } => (Kind::Lease, CONTEND_VERSION, &NO_KEY, computed),
            Request::RenewLease(id) => (Kind::Lease, NEW, &NO_KEY, Effect::Renew(*id)),
            Request::RevokeLease(_) => (Kind::Lease, NEW, &NO_KEY, written),
            Request::ShowLease { .. }
            | Request::ListLeases
            | Request::FindEmptyLeases { .. }
            | Request::FindLeases(..) => (Kind::Lease, NEW, &NO_KEY, Effect::Query(fresh)),
            Request::History(asked) => {
                // Any store that has the last revision gives the same page.
                let consistency = if asked.last.is_some() { Consistency::Local } else { fresh };
                (Kind::History, NEW, asked.keys.start(), Effect::Query(consistency))
            }
            Request::Usage(prefix) => (Kind::List, NEW, prefix, Effect::Query(fresh)),
            Request::CountLeases => (Kind::Lease, NEW, &NO_KEY, Effect::Query(Consistency::Local)),
            Request::Compact(_) => (Kind::Compact, NEW, &NO_KEY, written),
            Request::Begin => (Kind::Txn, NEW, &NO_KEY, written),
            Request::Import(_) => (Kind::Import, NEW, &NO_KEY, written),
            Request::ImportStep(step) => {
                let effect = if step.writes() { written } else { Effect::Query(fresh) };
                (Kind::Import, step.cluster_version(), &NO_KEY, effect)
            }
        };
        Facts { kind, cluster_version, key, effect }
    }

    /// Calls `visit` with everything that the request may touch, in both branches of a transaction.
    /// Rights, limits and admission follow from these parts.
    pub(crate) fn parts<'a>(&'a self, visit: &mut impl FnMut(Part<'a>)) {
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
                scan.after.iter().for_each(|after| visit(Part::After(after)));
            }
            Request::DeleteRange(keys) => visit(Part::Writes(keys.borrowed())),
            Request::Txn { txn, .. } => txn_parts(txn, visit),
            Request::Watch(poll) => visit(Part::Reads(poll.keys.borrowed())),
            Request::GrantLease { ttl_seconds, .. } => visit(Part::Grants(*ttl_seconds)),
            Request::Contend { contender, ttl_seconds, .. } => contender.parts(*ttl_seconds, visit),
            Request::RenewLease(id) | Request::RevokeLease(id) => visit(Part::UsesLease(*id)),
            Request::ShowLease { .. } | Request::ListLeases => visit(Part::ReadsLeases),
            Request::FindEmptyLeases { .. } | Request::CountLeases => visit(Part::PrunesLeases),
            Request::FindLeases(filter, _) => {
                visit(Part::PrunesLeases);
                filter.user.iter().for_each(|user| visit(Part::After(user.as_bytes())));
            }
            Request::History(asked) => {
                read_parts(
                    asked.keys.borrowed(),
                    asked.last.map_or(At::Newest, At::AtLeast),
                    visit,
                );
                asked.user.iter().for_each(|user| visit(Part::After(user.as_bytes())));
            }
            // The store leaves out what the client may not read.
            Request::Usage(prefix) => visit(Part::After(prefix)),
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

    /// Whether it makes a lease, renews or revokes one, or attaches a key to one.
    pub(crate) fn is_about_leases(&self) -> bool {
        let mut is_about = false;
        self.parts(&mut |part| is_about |= matches!(part, Part::Grants(_) | Part::UsesLease(_)));
        is_about
    }

    /// The response to a transaction, unless its results must be computed from the history.
    pub(crate) fn response_to(&self, outcome: TxnOutcome) -> Option<Response> {
        let TxnOutcome { revision, succeeded, .. } = outcome;
        let Request::Txn { txn, .. } = self else { return None };
        let result = |operation: &Op| {
            matches!(operation, Op::Put { previous: false, .. })
                .then_some(OpResult::Put { previous: None })
        };
        let results = Some(txn.branch(succeeded).iter().map(result).collect::<Option<_>>()?);
        Some(Response::Txn(TxnResult { succeeded, revision, results }))
    }

    /// Bytes of its keys and values.
    pub(crate) fn bytes(&self) -> usize {
        let mut bytes = 0;
        self.parts(&mut |part| bytes += part.bytes());
        bytes
    }

    /// Checks the length of each key and value, and of all together.
    pub(crate) fn check_lengths(&self, value_bytes_max: usize) -> Result<(), LimitError> {
        let (mut bytes, mut checked) = (0, Ok(()));
        self.parts(&mut |part| {
            bytes += part.bytes();
            if checked.is_ok() {
                checked = part.check_length(value_bytes_max);
            }
        });
        checked?;
        limit("note", self.note().len(), NOTE_BYTES_MAX)?;
        let most = if self.facts().kind == Kind::Txn { TXN_BYTES_MAX } else { PUT_BYTES_MAX };
        limit("request", bytes, most)
    }
}

/// See [`Request::facts`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Facts<'a> {
    pub(crate) kind: Kind,
    /// The first cluster version at which all nodes know the request.
    pub(crate) cluster_version: u16,
    /// The key or the prefix that messages name; empty if there is none.
    pub(crate) key: &'a Bytes,
    pub(crate) effect: Effect<'a>,
}

/// The way that a request takes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Effect<'a> {
    /// Goes through the log, and can be repeated only under a request id.
    Write {
        /// Makes the response from the number in the outcome; none if that takes more.
        respond: Option<fn(u64) -> Response>,
    },
    /// Is answered from what its key holds now.
    Read(Consistency),
    /// Is answered page by page, from one view of the store.
    Stream(&'a Scan),
    /// Is answered from one view and its history.
    Query(Consistency),
    /// Waits for changes.
    Watch(&'a Poll),
    /// Goes through the log with others of its kind, and does no harm twice.
    Renew(LeaseId),
}

impl<'a> Facts<'a> {
    pub(crate) fn writes(&self) -> bool {
        matches!(self.effect, Effect::Write { .. })
    }

    /// The keys that it streams.
    pub(crate) fn scan(&self) -> Option<&'a Scan> {
        let Effect::Stream(scan) = self.effect else { return None };
        Some(scan)
    }
}

/// Which keys to read, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Scan {
    /// What they start with; empty for all.
    pub prefix: Bytes,
    /// Only keys after this one.
    pub after: Option<Bytes>,
    /// At most so many; none for all.
    pub limit: Option<u64>,
    /// How much of each.
    pub detail: Detail,
    /// How fresh they must be.
    pub consistency: Consistency,
    /// At which revision.
    pub at: At,
}

/// Which reads will do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consistency {
    /// What this node has applied, without a question to another.
    Local,
    /// At least everything acknowledged before the request arrived.
    #[default]
    Linearizable,
}

/// A key with what is stored under it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The key.
    pub key: Bytes,
    /// The value; none where only keys were asked for.
    pub value: Option<Bytes>,
    /// When it was last changed; what `--if-revision` compares.
    pub revision: u64,
    /// When it came into being.
    pub create_revision: u64,
    /// How often it was written since; 1 at first.
    pub version: u64,
}

impl Record {
    pub(crate) fn of(item: Item, has_value: bool) -> Record {
        let Item { key, value, revision, create_revision, version, .. } = item;
        Record { key, value: has_value.then_some(value), revision, create_revision, version }
    }

    /// As the store keeps it.
    pub fn new(key: Bytes, stored: KeyValue) -> Record {
        Record {
            key,
            value: Some(stored.value),
            revision: stored.mod_revision,
            create_revision: stored.create_revision,
            version: stored.version,
        }
    }
}

impl From<Record> for KeyValue {
    fn from(Record { value, revision, create_revision, version, .. }: Record) -> KeyValue {
        KeyValue {
            value: value.unwrap_or_default(),
            create_revision,
            mod_revision: revision,
            version,
        }
    }
}

/// Keys in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// The store's revision at which all of them were read.
    pub revision: u64,
    /// The keys.
    pub items: Vec<Record>,
    /// Whether a limit cut the list; the last item's key is where to go on.
    pub more: bool,
}

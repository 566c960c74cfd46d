//! An encoding that covers every type of request and response.
//!
//! A *mirror* is a copy of the definition of a type from the `store` module. `#[serde(remote)]`
//! derives the original type's encoding from the mirror. A mirror must list every variant, so a new
//! request type does not compile until it has an encoding.
//!
//! RPC frames and log commands keep their older, dedicated formats for put, get, delete and list.
//! All requests that were added in cluster version 4 or later use the mirrors. (The cluster version
//! determines which formats nodes may write.)
//!
//! Variants are encoded by name and fields by position, so fields must not be reordered.
//!
//! Cluster versions 5 and 6 added fields at the end of some types. Such a field is omitted from the
//! encoding if it is empty.

use crate::store::command::Condition;
use crate::store::events::{Event, Events, Poll, Position};
use crate::store::history::lookback::{Change, Changes, Lookback};
use crate::store::import::{ImportSize, ImportStep, Imported};
use crate::store::leases::LeaseInfo;
use crate::store::leases::filter::{LeaseCount, LeaseFilter};
use crate::store::leases::holders::LeaseHolder;
use crate::store::locks::Contender;
use crate::store::range::{Detail, Item, Items, KeyRange, LeaseId, RangeRead, SortBy};
use crate::store::request::{At, Consistency, Page, Record, Request, Response, Scan};
use crate::store::txn::{Attach, Compare, Op, OpResult, Relation, Target, Txn, TxnResult};
use crate::store::usage::{LeaseUsage, QuotaUsage, Usage, UsagePart};
use crate::store::view::KeyValue;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;

/// A type that has a mirror, or a container of such a type.
trait Mirrored: Sized {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error>;
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error>;
}

/// Implements serde's traits for a `Mirrored` type, so that it can be used in a `Vec` or `Option`.
struct ViaMirror<T>(T);

impl<T: Mirrored> Serialize for ViaMirror<&T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.write(to)
    }
}

impl<'de, T: Mirrored> Deserialize<'de> for ViaMirror<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<ViaMirror<T>, D::Error> {
        T::read(from).map(ViaMirror)
    }
}

impl<T: Mirrored> Mirrored for Vec<T> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter().map(ViaMirror))
    }

    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<T>, D::Error> {
        Ok(Vec::<ViaMirror<T>>::deserialize(from)?.into_iter().map(|one| one.0).collect())
    }
}

impl<T: Mirrored> Mirrored for Option<T> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.as_ref().map(ViaMirror).serialize(to)
    }

    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Option<T>, D::Error> {
        Ok(Option::<ViaMirror<T>>::deserialize(from)?.map(|one| one.0))
    }
}

impl<T: Mirrored> Mirrored for Arc<T> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        T::write(self, to)
    }

    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<T>, D::Error> {
        T::read(from).map(Arc::new)
    }
}

impl<T: Mirrored> Mirrored for Box<T> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        T::write(self, to)
    }

    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Box<T>, D::Error> {
        T::read(from).map(Box::new)
    }
}

// A lease and its TTL in seconds, as an import lists them.
impl Mirrored for (LeaseId, u64) {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        (self.0.0, self.1).serialize(to)
    }

    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<(LeaseId, u64), D::Error> {
        Deserialize::deserialize(from).map(|(id, seconds)| (LeaseId(id), seconds))
    }
}

impl Mirrored for Contender {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let (name, lease, value, holders) = self.fields();
        (name, lease.0, value, holders).serialize(to)
    }

    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Contender, D::Error> {
        let (name, lease, value, holders): (Bytes, _, _, _) = Deserialize::deserialize(from)?;
        Contender::from_fields(&name, LeaseId(lease), value, holders)
            .ok_or_else(|| serde::de::Error::custom("invalid number of lock holders"))
    }
}

impl Mirrored for Arc<str> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self)
    }

    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<str>, D::Error> {
        String::deserialize(from).map(Arc::from)
    }
}

/// Encodes a field through its mirror, when the field is annotated with `#[serde(with = "via")]`.
mod via {
    use super::{Deserializer, Mirrored, Serializer};

    pub(super) fn serialize<S: Serializer>(it: &impl Mirrored, to: S) -> Result<S::Ok, S::Error> {
        it.write(to)
    }

    pub(super) fn deserialize<'de, T: Mirrored, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        T::read(from)
    }
}

/// Defines mirrors and implements `Mirrored` for the original types. The syntax is
/// `enum Mirror for Type = "Type" { … }`, or the same with `struct`.
macro_rules! mirrors {
    ($($visibility:vis enum $mirror:ident for $kind:ty = $name:literal $body:tt)*) => {$(
        #[derive(Serialize, Deserialize)]
        #[serde(remote = $name)]
        $visibility enum $mirror $body
        mirrors!($mirror, $kind);
    )*};
    ($($visibility:vis struct $mirror:ident for $kind:ty = $name:literal $body:tt)*) => {$(
        #[derive(Serialize, Deserialize)]
        #[serde(remote = $name)]
        $visibility struct $mirror $body
        mirrors!($mirror, $kind);
    )*};
    ($mirror:ident, $kind:ty) => {
        impl Mirrored for $kind {
            fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                $mirror::serialize(self, to)
            }

            fn read<'de, D: Deserializer<'de>>(from: D) -> Result<$kind, D::Error> {
                $mirror::deserialize(from)
            }
        }
    };
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "LeaseId")]
struct LeaseIdMirror(i64);
mirrors!(LeaseIdMirror, LeaseId);

mirrors! {
    pub enum RequestMirror for Request = "Request" {
        Put {
            key: Bytes,
            value: Bytes,
            #[serde(with = "via")] condition: Condition,
            #[serde(with = "via")] lease: Attach,
        },
        Get {
            key: Bytes,
            #[serde(with = "via")] consistency: Consistency,
            #[serde(with = "via")] at: At,
        },
        Delete { key: Bytes, #[serde(with = "via")] condition: Condition },
        List(#[serde(with = "via")] Scan),
        DeleteRange(#[serde(with = "via")] KeyRange),
        Txn {
            #[serde(with = "via")] txn: Arc<Txn>,
            #[serde(with = "via")] consistency: Consistency,
        },
        Watch(#[serde(with = "via")] Poll),
        GrantLease {
            #[serde(with = "via")] id: Option<LeaseId>,
            ttl_seconds: u64,
            #[serde(default, skip_serializing_if = "String::is_empty")] note: String,
        },
        RenewLease(#[serde(with = "via")] LeaseId),
        RevokeLease(#[serde(with = "via")] LeaseId),
        ShowLease { #[serde(with = "via")] id: LeaseId, keys: bool },
        ListLeases,
        FindEmptyLeases { ttl_seconds: u64, #[serde(with = "via")] after: Option<LeaseId> },
        FindLeases(#[serde(with = "via")] Box<LeaseFilter>, #[serde(with = "via")] Option<LeaseId>),
        CountLeases,
        Usage(Bytes),
        History(#[serde(with = "via")] Box<Lookback>),
        Compact(u64),
        Begin,
        Import(#[serde(with = "via")] Arc<Imported>),
        ImportStep(#[serde(with = "via")] ImportStep),
        Contend {
            #[serde(with = "via")] contender: Box<Contender>,
            ttl_seconds: u64,
            note: String,
        },
    }

    enum ImportStepMirror for ImportStep = "ImportStep" {
        Check(#[serde(with = "via")] ImportSize),
        Begin(Bytes),
        Adopt { revision: u64, #[serde(with = "via")] leases: Vec<(LeaseId, u64)> },
        Complete(Bytes),
        Find(Option<Bytes>),
        CompleteFrom { prefix: Bytes, source: Bytes },
        FindSources(Option<Bytes>),
    }

    pub enum ResponseMirror for Response = "Response" {
        Written { revision: u64 },
        Value(#[serde(with = "via")] KeyValue),
        Missing,
        Listed(#[serde(with = "via")] Page),
        Counted { count: u64, revision: u64 },
        Deleted { count: Option<u64>, revision: u64 },
        Txn(#[serde(with = "via")] TxnResult),
        Events(#[serde(with = "via")] Events),
        Changes(#[serde(with = "via")] Changes),
        Lease(#[serde(with = "via")] LeaseInfo),
        Leases { #[serde(with = "via")] leases: Vec<LeaseInfo>, count: u64 },
        Usage(#[serde(with = "via")] Box<Usage>),
        LeaseCounts(Vec<LeaseCount>),
        ImportRoom { needed_bytes: u64, free_bytes: u64, cluster_version: u16 },
        ImportSources { sources: Vec<Bytes>, revision: u64 },
        ImportFound { is_complete: bool, revision: u64 },
    }

    enum ConditionMirror for Condition = "Condition" { Always, Absent, Value(Bytes), Revision(u64) }
    enum ConsistencyMirror for Consistency = "Consistency" { Local, Linearizable }
    enum AtMirror for At = "At" { Newest, AtLeast(u64), Revision(u64) }
    enum DetailMirror for Detail = "Detail" { Values, Keys, Count }
    enum SortByMirror for SortBy = "SortBy" { Key, Version, CreateRevision, Revision, Value }
    enum RelationMirror for Relation = "Relation" { Equal, NotEqual, Less, Greater }

    enum KeyRangeMirror for KeyRange = "KeyRange" {
        Key(Bytes),
        Prefix(Bytes),
        Between(Bytes, Bytes),
        From(Bytes),
    }

    enum AttachMirror for Attach = "Attach" {
        None,
        Lease(#[serde(with = "via")] LeaseId),
        Ttl(u64),
        Keep,
    }

    enum TargetMirror for Target = "Target" {
        Revision(u64),
        CreateRevision(u64),
        Version(u64),
        Value(Bytes),
        Lease(#[serde(with = "via")] LeaseId),
    }

    enum OpMirror for Op = "Op" {
        Put {
            key: Bytes,
            value: Option<Bytes>,
            #[serde(with = "via")] lease: Attach,
            previous: bool,
        },
        Delete { #[serde(with = "via")] keys: KeyRange, previous: bool },
        Get(#[serde(with = "via")] RangeRead),
        Txn(#[serde(with = "via")] Txn),
    }

    enum OpResultMirror for OpResult = "OpResult" {
        Put { #[serde(with = "via")] previous: Option<Item> },
        Delete { count: u64, #[serde(with = "via")] previous: Vec<Item> },
        Get(#[serde(with = "via")] Items),
        Txn { succeeded: bool, #[serde(with = "via")] results: Vec<OpResult> },
    }
}

mirrors! {
    struct ScanMirror for Scan = "Scan" {
        prefix: Bytes,
        after: Option<Bytes>,
        limit: Option<u64>,
        #[serde(with = "via")] detail: Detail,
        #[serde(with = "via")] consistency: Consistency,
        #[serde(with = "via")] at: At,
    }

    struct TxnMirror for Txn = "Txn" {
        #[serde(with = "via")] compares: Vec<Compare>,
        #[serde(with = "via")] then: Vec<Op>,
        #[serde(with = "via")] otherwise: Vec<Op>,
    }

    struct CompareMirror for Compare = "Compare" {
        #[serde(with = "via")] keys: KeyRange,
        #[serde(with = "via")] relation: Relation,
        #[serde(with = "via")] target: Target,
    }

    struct RangeReadMirror for RangeRead = "RangeRead" {
        #[serde(with = "via")] keys: KeyRange,
        after: Option<Bytes>,
        revision: Option<u64>,
        limit: Option<u64>,
        #[serde(with = "via")] detail: Detail,
        #[serde(with = "via")] sort_by: SortBy,
        descending: bool,
        created: (u64, u64),
        changed: (u64, u64),
    }

    pub struct PollMirror for Poll = "Poll" {
        watcher: u64,
        #[serde(with = "via")] keys: KeyRange,
        #[serde(with = "via")] from: Position,
        previous: bool,
        wait_millis: u64,
    }

    struct PositionMirror for Position = "Position" { revision: u64, offset: u64 }

    struct KeyValueMirror for KeyValue = "KeyValue" {
        value: Bytes, create_revision: u64, mod_revision: u64, version: u64
    }

    struct RecordMirror for Record = "Record" {
        key: Bytes, value: Option<Bytes>, revision: u64, create_revision: u64, version: u64
    }

    struct PageMirror for Page = "Page" {
        revision: u64, #[serde(with = "via")] items: Vec<Record>, more: bool
    }

    struct ItemMirror for Item = "Item" {
        key: Bytes, value: Bytes, revision: u64, create_revision: u64, version: u64,
        #[serde(with = "via")] lease: Option<LeaseId>,
    }

    struct ImportedMirror for Imported = "Imported" {
        revision: u64,
        is_first: bool,
        #[serde(with = "via")] leases: Vec<(LeaseId, u64)>,
        #[serde(with = "via")] items: Vec<Item>,
    }

    struct ImportSizeMirror for ImportSize = "ImportSize" { keys: u64, bytes: u64 }

    struct ItemsMirror for Items = "Items" {
        #[serde(with = "via")] items: Vec<Item>, count: u64, more: bool
    }

    struct TxnResultMirror for TxnResult = "TxnResult" {
        succeeded: bool, revision: u64, #[serde(with = "via")] results: Option<Vec<OpResult>>
    }

    struct EventMirror for Event = "Event" {
        key: Bytes,
        revision: u64,
        #[serde(with = "via")] item: Option<Item>,
        #[serde(with = "via")] previous: Option<Item>,
        #[serde(with = "via")] user: Arc<str>,
    }

    struct EventsMirror for Events = "Events" {
        #[serde(with = "via")] events: Vec<Event>, #[serde(with = "via")] next: Position
    }

    struct LookbackMirror for Lookback = "Lookback" {
        #[serde(with = "via")] keys: KeyRange,
        #[serde(with = "via")] from: Option<Position>,
        last: Option<u64>,
        since_millis: Option<u64>,
        user: Option<String>, values: bool, previous_values: bool,
    }

    struct ChangeMirror for Change = "Change" {
        key: Bytes,
        revision: u64,
        age_millis: u64,
        #[serde(with = "via")] user: Arc<str>,
        login: Option<String>,
        #[serde(with = "via")] item: Option<Item>,
        #[serde(with = "via")] previous: Option<Item>,
    }

    struct ChangesMirror for Changes = "Changes" {
        #[serde(with = "via")] changes: Vec<Change>,
        #[serde(with = "via")] next: Option<Position>,
        last: u64,
        first: u64,
        first_age_millis: u64,
        room: u64,
        store_room: u64,
    }

    struct LeaseInfoMirror for LeaseInfo = "LeaseInfo" {
        #[serde(with = "via")] id: LeaseId,
        ttl_seconds: u64, remaining_seconds: u64, keys: Vec<Bytes>, more_keys: bool,
        #[serde(with = "via", default, skip_serializing_if = "Option::is_none")]
        holder: Option<LeaseHolder>,
    }

    struct LeaseFilterMirror for LeaseFilter = "LeaseFilter" {
        user: Option<String>, ttl_seconds: Option<u64>, with_keys: bool
    }
    struct UsageMirror for Usage = "Usage" {
        revision: u64,
        #[serde(with = "via")] total: UsagePart,
        #[serde(with = "via")] parts: Vec<UsagePart>,
        #[serde(skip)] leases: Option<LeaseUsage>,
        #[serde(skip)] quotas: Vec<QuotaUsage>,
    }
    struct UsagePartMirror for UsagePart = "UsagePart" { name: Bytes, keys: u64, bytes: u64 }
    struct LeaseHolderMirror for LeaseHolder = "LeaseHolder" {
        age_seconds: u64, user: Option<String>, note: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")] login: Option<String>,
    }
}

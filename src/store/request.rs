//! What clients ask of the data, and what they get. Words, frames and HTTP all translate to
//! [`Request`], and the store executes it.
//!
//! All that other code may know of a request stands in [`Request::facts`]. That match has no
//! default arm, so a new request does not compile until its facts are stated.

#![deny(clippy::wildcard_enum_match_arm)]

use super::command::Condition;
use super::view::KeyValue;
use bytes::Bytes;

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
    },
    /// Read a value.
    Get {
        /// The key to read.
        key: Bytes,
        /// How fresh the value must be.
        consistency: Consistency,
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
    /// Keys in order.
    Listed(Page),
}

macro_rules! kinds {
    ($($kind:ident),*) => {
        /// A request without its arguments. Each interface has one exhaustive match over it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Kind { $($kind),* }

        impl Kind {
            /// All of them, in the order of help.
            pub(crate) const ALL: &[Kind] = &[$(Kind::$kind),*];
        }
    };
}

kinds!(Put, Get, Delete, List);

impl Request {
    /// All that admission, rights, retries and limits need to know of the request.
    pub(crate) fn facts(&self) -> Facts<'_> {
        let written = |revision| Response::Written { revision };
        let (kind, cluster_version, effect) = match self {
            Request::Put { key, value, condition } => (
                Kind::Put,
                1,
                Effect::Write { key, adds: Some(value), condition, respond: written },
            ),
            Request::Get { key, consistency } => (
                Kind::Get,
                1,
                Effect::Read { key, consistency: *consistency, respond: Response::Value },
            ),
            Request::Delete { key, condition } => {
                (Kind::Delete, 1, Effect::Write { key, adds: None, condition, respond: written })
            }
            Request::List(scan) => (Kind::List, 1, Effect::Stream(scan)),
        };
        Facts { kind, cluster_version, effect }
    }
}

/// See [`Request::facts`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Facts<'a> {
    pub(crate) kind: Kind,
    /// The first cluster version at which all nodes know the request.
    pub(crate) cluster_version: u16,
    pub(crate) effect: Effect<'a>,
}

/// What a request does. This decides the right that it needs and the way that it takes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Effect<'a> {
    /// Goes through the log, and can be repeated only under a request id.
    Write {
        key: &'a Bytes,
        /// The value that the key gets; it counts against the store's limit.
        adds: Option<&'a Bytes>,
        condition: &'a Condition,
        /// Makes the response from the number in the outcome.
        respond: fn(u64) -> Response,
    },
    /// Is answered from what one key holds.
    Read { key: &'a Bytes, consistency: Consistency, respond: fn(KeyValue) -> Response },
    /// Is answered page by page, from one view of the store.
    Stream(&'a Scan),
}

impl<'a> Facts<'a> {
    pub(crate) fn writes(&self) -> bool {
        match self.effect {
            Effect::Write { .. } => true,
            Effect::Read { .. } | Effect::Stream(_) => false,
        }
    }

    /// The key that the request names, or the prefix.
    pub(crate) fn key(&self) -> &'a Bytes {
        match self.effect {
            Effect::Write { key, .. } | Effect::Read { key, .. } => key,
            Effect::Stream(scan) => &scan.prefix,
        }
    }

    /// The value that it adds to the store.
    pub(crate) fn adds(&self) -> Option<&'a Bytes> {
        match self.effect {
            Effect::Write { adds, .. } => adds,
            Effect::Read { .. } | Effect::Stream(_) => None,
        }
    }

    /// The value that its condition compares.
    pub(crate) fn compares(&self) -> Option<&'a Bytes> {
        match self.effect {
            Effect::Write { condition: Condition::Value(value), .. } => Some(value),
            Effect::Write { .. } | Effect::Read { .. } | Effect::Stream(_) => None,
        }
    }

    /// The keys that it streams.
    pub(crate) fn scan(&self) -> Option<&'a Scan> {
        match self.effect {
            Effect::Stream(scan) => Some(scan),
            Effect::Write { .. } | Effect::Read { .. } => None,
        }
    }
}

/// Which keys to read, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scan {
    /// What they start with; empty for all.
    pub prefix: Bytes,
    /// Only keys after this one.
    pub after: Option<Bytes>,
    /// At most so many; none for all.
    pub limit: Option<u64>,
    /// Without values.
    pub keys_only: bool,
    /// How fresh they must be.
    pub consistency: Consistency,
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

//! Commands that are made of several requests, as types. `src/recipes/` runs them.

use super::operands::{check_key_length, parse_key};
use crate::store::locks::HOLDERS_MAX;
use crate::store::range::{KeyRange, LeaseId};
use crate::store::request::Request;
use crate::wire::error::Failure;
use bytes::Bytes;
use std::path::PathBuf;
use std::time::Duration;

/// What the words of a verb about keys mean.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Meaning {
    Request(Request),
    Recipe(Recipe),
}

impl From<Request> for Meaning {
    fn from(request: Request) -> Meaning {
        Meaning::Request(request)
    }
}

impl From<Recipe> for Meaning {
    fn from(recipe: Recipe) -> Meaning {
        Meaning::Recipe(recipe)
    }
}

/// A command that takes several requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Recipe {
    Watch(WatchPlan),
    /// Renews a lease until it is ended.
    Keep(LeaseId),
    /// Counts the leases of so many seconds that have no key, and revokes them if confirmed.
    Prune {
        ttl_seconds: u64,
        is_confirmed: bool,
    },
    /// Takes a lock under a lease of its own, and holds it.
    Hold(HoldPlan),
    /// Takes a lock under the client's lease, and leaves it to that.
    Take(LockPlan, LeaseId),
    /// Follows the leader of an election.
    Observe {
        name: Bytes,
        limit: Option<u64>,
    },
    Export {
        prefix: Bytes,
        revision: Option<u64>,
        /// A backup to read instead of the cluster.
        file: Option<Bytes>,
    },
    Import {
        /// Keys that had a lease are written too, without one.
        with_leased: bool,
    },
    FromEtcd(Box<EtcdSource>),
}

/// An etcd to import from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EtcdSource {
    pub(crate) endpoint: String,
    pub(crate) prefix: Bytes,
    /// The file with its CAs.
    pub(crate) authorities: Option<PathBuf>,
    /// The files with the client's certificate and key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    /// A user, and the file with the password.
    pub(crate) login: Option<(String, PathBuf)>,
}

impl Recipe {
    /// Whether its output is more than one answer.
    pub(crate) fn is_stream(&self) -> bool {
        !matches!(self, Recipe::Take(..))
    }

    /// The verb under which it is counted.
    pub(crate) fn verb(&self) -> &'static str {
        match self {
            Recipe::Watch(_) => "watch",
            Recipe::Keep(_) | Recipe::Prune { .. } => "lease",
            Recipe::Hold(HoldPlan { lock, .. }) | Recipe::Take(lock, _) if lock.value.is_none() => {
                "lock"
            }
            Recipe::Hold(_) | Recipe::Take(..) | Recipe::Observe { .. } => "elect",
            Recipe::Export { .. } => "export",
            Recipe::Import { .. } | Recipe::FromEtcd(_) => "import",
        }
    }
}

/// What to watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WatchPlan {
    pub(crate) keys: KeyRange,
    /// The first revision whose changes are wanted; none for the next one.
    pub(crate) from: Option<u64>,
    /// The keys come first as they were before that, as puts.
    pub(crate) initial: bool,
    pub(crate) previous: bool,
    /// Ends after so many events.
    pub(crate) limit: Option<u64>,
    /// Says how far it has come, at the start and while nothing changes.
    pub(crate) progress: bool,
}

/// Which lock to take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LockPlan {
    pub(crate) name: Bytes,
    /// What a candidate of an election proclaims.
    pub(crate) value: Option<Bytes>,
    pub(crate) holders: u64,
    /// None waits without a limit.
    pub(crate) wait: Option<Duration>,
}

impl LockPlan {
    /// Refuses what no key can be made of, before a lease is granted for it.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        // A slash, a sign and sixteen digits follow the name.
        const SUFFIX_BYTES: usize = 18;
        parse_key(&self.name)?;
        check_key_length(self.name.len() + SUFFIX_BYTES)?;
        let most = if self.value.is_some() { 1 } else { HOLDERS_MAX };
        if !(1..=most).contains(&self.holders) {
            let message = format!("it cannot have {} holders", self.holders);
            return Err(Failure::usage(message, format!("name 1 to {most}")));
        }
        Ok(())
    }
}

/// A lock, and for how long it is held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HoldPlan {
    pub(crate) lock: LockPlan,
    pub(crate) ttl_seconds: u64,
    pub(crate) at_least: Duration,
    /// Without one the lock is held until standard input ends.
    pub(crate) command: Vec<Vec<u8>>,
}

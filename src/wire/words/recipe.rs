//! Commands that are made of several requests, as types. `src/recipes/` runs them.

use super::operands::{check_key_length, parse_key};
use crate::store::history::lookback::Lookback;
use crate::store::history::undo::Goal;
use crate::store::locks::HOLDERS_MAX;
use crate::store::range::{KeyRange, LeaseId};
use crate::store::request::LeaseFilter;
use crate::store::request::Request;
use crate::wire::client_request::Contender;
use crate::wire::error::{Code, Failure};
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
    /// Runs a command with the state of some keys, and again after changes.
    Follow(FollowPlan),
    /// Keeps a key while a command runs.
    Register(Box<RegisterPlan>),
    History(Box<HistoryPlan>),
    Undo(UndoPlan),
    /// Deletes a range and says how to undo that, or only says what it would do.
    Delete {
        keys: KeyRange,
        is_dry: bool,
    },
    /// Renews a lease until it is ended.
    Keep(LeaseId),
    /// Counts some leases, and revokes them if confirmed.
    Prune {
        filter: LeaseFilter,
        is_confirmed: bool,
    },
    /// Takes a lock under a lease of its own, and holds it.
    Hold(HoldPlan),
    /// Takes a lock under the client's lease, and leaves it to that.
    Take(LockPlan, LeaseId),
    /// Tells who holds a lock, and who waits.
    Show {
        name: Bytes,
        /// It has one leader, whatever its values are.
        is_election: bool,
    },
    /// Follows the leader of an election.
    Observe {
        name: Bytes,
        limit: Option<u64>,
        /// It also says when there is none.
        vacancies: bool,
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
    /// Into a store that is in use.
    pub(crate) adds: bool,
    pub(crate) is_dry_run: bool,
    /// A file with certificates of its clients, for a dry run.
    pub(crate) clients: Option<PathBuf>,
}

impl Recipe {
    /// Whether its output is more than one answer.
    pub(crate) fn is_stream(&self) -> bool {
        !matches!(self, Recipe::Take(..) | Recipe::Show { .. })
    }

    /// How a command ends with this failure.
    pub(crate) fn ending(&self, failure: &Failure) -> Ending {
        let exit = match (self, failure.code) {
            (Recipe::Hold(HoldPlan { lock, .. }) | Recipe::Take(lock, _), Code::NotAcquired) => {
                return lock.conflict;
            }
            // Their own status would say that the lock was lost.
            (Recipe::Hold(_), Code::NoSpace | Code::Busy) => Code::NoQuorum.exit(),
            (_, code) => code.exit(),
        };
        Ending { exit, is_quiet: false }
    }

    /// The verb under which it is counted.
    pub(crate) fn verb(&self) -> &'static str {
        match self {
            Recipe::Watch(_) | Recipe::Follow(_) => "watch",
            Recipe::Register(_) => "register",
            Recipe::History(_) => "history",
            Recipe::Undo(_) => "undo",
            Recipe::Delete { .. } => "delete",
            Recipe::Keep(_) | Recipe::Prune { .. } => "lease",
            Recipe::Hold(HoldPlan { lock, .. }) | Recipe::Take(lock, _) if lock.value.is_none() => {
                "lock"
            }
            Recipe::Show { is_election: false, .. } => "lock",
            Recipe::Hold(_) | Recipe::Take(..) | Recipe::Show { .. } | Recipe::Observe { .. } => {
                "elect"
            }
            Recipe::Export { .. } => "export",
            Recipe::Import { .. } | Recipe::FromEtcd(_) => "import",
        }
    }
}

/// How a command ends that has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ending {
    pub(crate) exit: u8,
    /// The failure is not printed.
    pub(crate) is_quiet: bool,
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

/// A command that follows some keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FollowPlan {
    pub(crate) keys: KeyRange,
    /// It also runs for one key that does not exist.
    pub(crate) runs_if_absent: bool,
    /// Ends after so many runs have succeeded.
    pub(crate) limit: Option<u64>,
    pub(crate) command: Vec<Vec<u8>>,
}

/// A key that follows a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RegisterPlan {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) ttl_seconds: u64,
    /// A line for the shell, and the pause between its runs.
    pub(crate) check: Option<(Vec<u8>, Duration)>,
    pub(crate) command: Vec<Vec<u8>>,
}

/// Which past changes to list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HistoryPlan {
    pub(crate) asked: Lookback,
    /// Ends after so many changes.
    pub(crate) limit: Option<u64>,
}

/// What to undo.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UndoPlan {
    pub(crate) goal: Goal,
    pub(crate) prefix: Bytes,
    pub(crate) is_confirmed: bool,
    pub(crate) skips_changed: bool,
    /// A file for the old values.
    pub(crate) save: Option<PathBuf>,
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
    /// Its client may take `--timeout` for that limit.
    pub(crate) explains_wait: bool,
    /// For a lock that is not acquired.
    pub(crate) conflict: Ending,
}

impl LockPlan {
    /// For one holder, who waits without a limit.
    pub(crate) fn new(name: Bytes, value: Option<Bytes>) -> LockPlan {
        let conflict = Ending { exit: Code::NotAcquired.exit(), is_quiet: false };
        LockPlan { name, value, holders: 1, wait: None, explains_wait: false, conflict }
    }

    pub(crate) fn contender(&self, lease: LeaseId) -> Contender {
        match &self.value {
            Some(value) => Contender::new(&self.name, lease, value.clone()),
            None => Contender::among(&self.name, lease, self.holders),
        }
    }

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
    /// What others are told about the holder; none leaves that to the program that holds it.
    pub(crate) note: Option<String>,
    /// Without one the lock is held until standard input ends.
    pub(crate) command: Vec<Vec<u8>>,
    /// Signals go to the command's whole process group.
    pub(crate) signals_group: bool,
    /// While it waits, the signals of a reload do not end it.
    pub(crate) ignores_reload: bool,
}

//! The parsed form of *recipes*: commands such as `lock` and `watch` that need several requests.
//! The code that runs them is in `src/interface/recipes/`.

use super::operands::{check_key_length, parse_key};
use crate::wire::client_request::Contender;
use crate::wire::error::{Code, Failure};
use bytes::Bytes;
use paxos_ssh_core::store::history::lookback::Lookback;
use paxos_ssh_core::store::history::undo::Goal;
use paxos_ssh_core::store::locks::HOLDERS_MAX;
use paxos_ssh_core::store::range::{KeyRange, LeaseId};
use paxos_ssh_core::store::request::LeaseFilter;
use paxos_ssh_core::store::request::Request;
use std::path::PathBuf;
use std::time::Duration;

/// The result of parsing a data command: either a single request or a recipe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestOrRecipe {
    Request(Request),
    Recipe(Recipe),
}

impl From<Request> for RequestOrRecipe {
    fn from(request: Request) -> RequestOrRecipe {
        RequestOrRecipe::Request(request)
    }
}

impl From<Recipe> for RequestOrRecipe {
    fn from(recipe: Recipe) -> RequestOrRecipe {
        RequestOrRecipe::Recipe(recipe)
    }
}

/// A command that needs several requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recipe {
    Watch(WatchPlan),
    /// Runs a child command with the current values of the watched keys, and again after changes.
    Follow(FollowPlan),
    /// Keeps a key in the store for as long as a child command runs.
    Register(Box<RegisterPlan>),
    History(Box<HistoryPlan>),
    Undo(UndoPlan),
    /// Deletes a range of keys and prints how to undo the deletion. A dry run only counts the keys.
    Delete {
        keys: KeyRange,
        is_dry: bool,
    },
    /// Keeps renewing a lease until the command is interrupted.
    Keep(LeaseId),
    /// Counts the leases that match a filter, and revokes them if `--yes` was given.
    Prune {
        filter: LeaseFilter,
        is_confirmed: bool,
    },
    /// Acquires a lock with a new lease, and keeps running while it holds the lock.
    Hold(HoldPlan),
    /// Acquires a lock with an existing lease, and returns. The lock lasts as long as the lease.
    Take(LockPlan, LeaseId),
    /// Shows the holders and waiters of a lock.
    Show {
        name: Bytes,
        /// Whether `name` is an election rather than a lock. This determines the meaning of the
        /// value in each contender's key. For a lock, the value may give the number of holders
        /// allowed. For an election, it is the value that the candidate publishes, and there is
        /// always at most one holder.
        is_election: bool,
    },
    /// Prints each successive leader of an election.
    Observe {
        name: Bytes,
        limit: Option<u64>,
        /// Whether to also report when the election has no leader.
        vacancies: bool,
    },
    Export {
        prefix: Bytes,
        revision: Option<u64>,
        /// A backup to read instead of the cluster.
        file: Option<Bytes>,
    },
    Import {
        /// Whether to also import keys that had a lease. They are written without a lease.
        with_leased: bool,
        prune: Option<PrunePlan>,
    },
    FromEtcd(Box<EtcdSource>),
    ToEtcd(Box<EtcdSource>),
}

/// The options of `import --prune`, which makes the keys under a prefix equal to the input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrunePlan {
    pub prefix: Bytes,
    /// Whether to only show the changes.
    pub is_dry: bool,
}

/// The options of `import --from-etcd`. `export --to-etcd` uses this type too, but only the prefix
/// and the connection options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdSource {
    pub endpoint: String,
    pub prefix: Bytes,
    /// The file with the CA certificates that verify the etcd server.
    pub authorities: Option<PathBuf>,
    /// The files with the client's certificate and key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// An etcd user name, and the file with that user's password.
    pub login: Option<(String, PathBuf)>,
    /// Whether to add the keys to a store that already holds data.
    pub adds: bool,
    pub is_dry_run: bool,
    /// A file with the certificates of etcd's clients, which a dry run checks.
    pub clients: Option<PathBuf>,
}

impl Recipe {
    /// Returns whether the recipe streams its output, rather than producing a single response.
    pub fn is_stream(&self) -> bool {
        !matches!(self, Recipe::Take(..) | Recipe::Show { .. })
    }

    /// Returns the exit status for `failure`, and whether to suppress its message.
    pub fn exit_behavior(&self, failure: &Failure) -> ExitBehavior {
        let exit = match (self, failure.code) {
            (Recipe::Hold(HoldPlan { lock, .. }) | Recipe::Take(lock, _), Code::NotAcquired) => {
                return lock.conflict;
            }
            // Other commands exit with status 75 for these errors. For `lock`, status 75 must mean
            // only that the lock was lost, so use 69, the status of `NoQuorum`.
            (Recipe::Hold(_), Code::NoSpace | Code::Busy) => Code::NoQuorum.exit(),
            (_, code) => code.exit(),
        };
        ExitBehavior { exit, is_quiet: false }
    }

    /// Returns the subcommand name under which this recipe is counted in metrics.
    pub fn verb(&self) -> &'static str {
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
            Recipe::Export { .. } | Recipe::ToEtcd(_) => "export",
            Recipe::Import { .. } | Recipe::FromEtcd(_) => "import",
        }
    }
}

/// How a failed command exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExitBehavior {
    pub exit: u8,
    /// Whether to suppress the error message.
    pub is_quiet: bool,
}

/// The options of a `watch` that prints events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchPlan {
    pub keys: KeyRange,
    /// The first revision whose changes are reported, or `None` to start at the next revision.
    pub from: Option<u64>,
    /// Whether to first report the keys that existed before the start revision, as put events.
    pub initial: bool,
    /// Whether events include the key's previous value.
    pub previous: bool,
    /// The number of events after which the watch exits.
    pub limit: Option<u64>,
    /// Whether to report the current revision at the start and while there are no changes.
    pub progress: bool,
}

/// The options of a `watch` that runs a child command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowPlan {
    pub keys: KeyRange,
    /// Whether to run the command even if the single watched key does not exist.
    pub runs_if_absent: bool,
    /// The number of successful runs after which the watch exits.
    pub limit: Option<u64>,
    /// The minimum time from the end of one run to the start of the next.
    pub min_interval: Duration,
    pub command: Vec<Vec<u8>>,
}

/// The options of `register`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterPlan {
    pub key: Bytes,
    pub value: Bytes,
    pub ttl_seconds: u64,
    /// A shell command that serves as a health check.
    pub check: Option<(Vec<u8>, CheckSchedule)>,
    /// Whether the key stays registered after SIGTERM or SIGINT.
    pub keeps_until_exit: bool,
    /// How long the key stays removed after SIGTERM or SIGINT. If the child command has not exited
    /// by then, the key is registered again.
    pub drain_time: Duration,
    pub command: Vec<Vec<u8>>,
}

/// When the health check of a registration runs, and when it removes the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckSchedule {
    /// The pause between two runs.
    pub interval: Duration,
    /// The number of consecutive failures after which the key is removed.
    pub failures: u64,
}

impl Default for CheckSchedule {
    fn default() -> CheckSchedule {
        CheckSchedule { interval: Duration::from_secs(2), failures: 1 }
    }
}

/// The options of `history`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryPlan {
    pub query: Lookback,
    /// The maximum number of changes to list.
    pub limit: Option<u64>,
}

/// The options of `undo`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndoPlan {
    pub(crate) goal: Goal,
    pub(crate) prefix: Bytes,
    /// Whether `--yes` was given. Otherwise the keys are only counted.
    pub(crate) is_confirmed: bool,
    /// Whether to skip keys that have changed again, instead of failing.
    pub(crate) skips_changed: bool,
    /// A file in which to save the old values first.
    pub(crate) save: Option<PathBuf>,
}

/// The options for acquiring a lock or campaigning in an election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockPlan {
    pub name: Bytes,
    /// The value that a candidate publishes in an election, or `None` for a plain lock.
    pub value: Option<Bytes>,
    /// The number of clients that may hold the lock at the same time.
    pub holders: u64,
    /// How long to wait for the lock, or `None` to wait indefinitely.
    pub wait: Option<Duration>,
    /// Whether to tell the user that `--timeout` does not limit the wait for the lock.
    pub explains_wait: bool,
    /// How the command exits if the lock is not acquired.
    pub conflict: ExitBehavior,
}

impl LockPlan {
    /// Creates the options for an exclusive lock, with no limit on the wait.
    pub fn new(name: Bytes, value: Option<Bytes>) -> LockPlan {
        let conflict = ExitBehavior { exit: Code::NotAcquired.exit(), is_quiet: false };
        LockPlan { name, value, holders: 1, wait: None, explains_wait: false, conflict }
    }

    pub(crate) fn contender(&self, lease: LeaseId) -> Contender {
        match &self.value {
            Some(value) => Contender::new(&self.name, lease, value.clone()),
            None => Contender::among(&self.name, lease, self.holders),
        }
    }

    /// Validates the name and the number of holders. Checking them early avoids creating a lease
    /// for a lock that can never be acquired.
    pub fn check(&self) -> Result<(), Failure> {
        // The lock's key is the name, a slash, and the lease id (a sign and up to 16 digits).
        const SUFFIX_BYTES: usize = 18;
        parse_key(&self.name)?;
        check_key_length(self.name.len() + SUFFIX_BYTES)?;
        let most = if self.value.is_some() { 1 } else { HOLDERS_MAX };
        if !(1..=most).contains(&self.holders) {
            let message = format!("invalid number of holders: {}", self.holders);
            return Err(Failure::usage(message, format!("use 1 to {most}")));
        }
        Ok(())
    }
}

/// The options of `lock` and `elect` when they hold the lock with their own lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldPlan {
    pub lock: LockPlan,
    pub ttl_seconds: u64,
    /// The minimum time to hold the lock, even if the child command exits sooner.
    pub at_least: Duration,
    /// A description of the holder that other clients can see, or `None` for the default text.
    pub note: Option<String>,
    /// The child command. If it is empty, the lock is held until standard input is closed.
    pub command: Vec<Vec<u8>>,
    /// Whether signals are forwarded to the child command's whole process group.
    pub signals_group: bool,
    /// Whether to ignore SIGHUP, SIGUSR1 and SIGUSR2 while waiting for the lock.
    pub ignores_reload: bool,
}

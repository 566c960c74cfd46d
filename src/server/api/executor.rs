//! The state shared by all client requests on a node: the node handle, the resource pools and the
//! metrics.
//!
//! The methods that run data requests are in [`data`](super::data), and those for other commands
//! are in [`execute`](super::execute).

use super::last_backup::LastBackup;
use super::load::workers::Workers;
use super::node::Backend;
use super::register_verb_metrics;
use super::top::samples::Samples;
use super::top::views::Views;
use crate::node::rollback::problems;
use crate::node::state::events::RequestError;
use crate::telemetry::coordination_metrics::CoordinationMetrics;
use crate::telemetry::metrics::{Metrics, VerbMetrics};
use crate::tenants::Resource;
use crate::tenants::pool::Pool;
use crate::tenants::revocable::RevocablePool;
use paxos_ssh_interface::command::words::request::Consistency;
use paxos_ssh_interface::wire::error::{Code, Failure, REPORT_DEFECT, Reason};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, Semaphore};

/// The maximum number of concurrent backups. Each backup costs memory: it reads the store as it was
/// when the backup started, so the old values of overwritten keys must be kept until it ends.
/// `disk::engine::old_views` limits that memory.
pub(super) const BACKUPS_MAX: usize = 2;

/// The maximum number of concurrent large imports per tenant (a user of the cluster). A second
/// tenant may import at the same time, so a pool allows at most two large imports in total.
const IMPORTS_MAX: usize = 1;

/// The maximum number of truncated responses whose rest is fetched at the same time.
const COMPLETIONS_MAX: usize = 2;

/// How long the API keeps waiting for the node's response after a request's deadline has passed.
/// Normally the node itself responds at the deadline. This extra timeout matters only if the node
/// fails to do so, for example because its thread is stuck.
pub(super) const GRACE: Duration = Duration::from_secs(1);

const TRY_LATER: &str = "nothing was changed; try again a little later";

const RETRY_WITH_ID: &str = "the request may have been applied, or may still be; to retry safely, \
    use the same --request-id, on any node";

/// Runs requests.
#[derive(Debug)]
pub(super) struct Executor<B> {
    backend: B,
    pub(super) log_path: PathBuf,
    /// Ensures that only one request reads the settings file at a time.
    pub(super) settings_lock: Arc<Mutex<()>>,
    /// The permits for backups in progress.
    pub(super) backups: Arc<RevocablePool>,
    /// The threads that parse large requests and encode large responses.
    pub(super) workers: Workers,
    /// The permits for large imports, which are held entirely in memory.
    pub(super) imports: Arc<Pool>,
    /// The permits for admins, who must not wait for hours behind rate-limited imports.
    pub(super) admin_imports: Arc<Pool>,
    /// The permits for fetching the rest of a truncated response.
    pub(super) completions: Semaphore,
    /// The request metrics of each command, by command name.
    verbs: Vec<(&'static str, VerbMetrics)>,
    pub(super) coordination: CoordinationMetrics,
    pub(super) last_backup: LastBackup,
    /// The members' statistics for `paxos top`.
    pub(super) samples: Arc<Samples>,
    /// The open `paxos top` sessions.
    pub(super) views: Views,
}

impl<B: Backend> Executor<B> {
    pub(super) fn new(
        backend: B,
        metrics: &Metrics,
        log_path: PathBuf,
        samples: Samples,
    ) -> Executor<B> {
        let verbs = register_verb_metrics(&metrics.api);
        let coordination = metrics.coordination.clone();
        let settings_lock = Arc::default();
        let backups = RevocablePool::new(Resource::Copies, BACKUPS_MAX);
        let data_dir = log_path.parent().unwrap_or(&log_path);
        let last_backup = LastBackup::load(data_dir, metrics.api.last_backup.clone());
        let samples = Arc::new(samples);
        let views = Views::default();
        Executor {
            backend,
            log_path,
            settings_lock,
            backups,
            workers: Workers::default(),
            imports: Pool::new(Resource::Imports, IMPORTS_MAX),
            admin_imports: Pool::new(Resource::Imports, IMPORTS_MAX),
            completions: Semaphore::new(COMPLETIONS_MAX),
            verbs,
            coordination,
            last_backup,
            samples,
            views,
        }
    }

    /// Records the result and latency of a request in the metrics.
    pub(super) fn count(&self, verb: &'static str, started: Instant, failure: Option<&Failure>) {
        if let Some((_, metrics)) = self.verbs.iter().find(|(name, _)| *name == verb) {
            let code = failure.map_or(Ok(()), |failure| Err(failure.code.general().name()));
            metrics.answered(code, started.elapsed());
        }
    }

    /// Returns a read-only view of the store with the requested consistency.
    pub(super) async fn view(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<B::View, Failure> {
        let overdue = || RequestError::NoQuorum("the node did not respond to a read".to_owned());
        let view = with_deadline(deadline, self.backend.view(consistency, deadline), overdue).await;
        view.map_err(|error| failure(error, Attempt::Read))
    }

    pub(super) fn backend(&self) -> &B {
        &self.backend
    }
}

/// Runs `work`, and fails with the error from `overdue` once `deadline` and `GRACE` have passed.
pub(super) async fn with_deadline<T, E>(
    deadline: Instant,
    work: impl Future<Output = Result<T, E>>,
    overdue: impl FnOnce() -> E,
) -> Result<T, E> {
    let limit = tokio::time::Instant::from_std(deadline + GRACE);
    match tokio::time::timeout_at(limit, work).await {
        Ok(result) => result,
        Err(_elapsed) => Err(overdue()),
    }
}

/// The kind of operation that failed, which determines the hint in the error.
#[derive(Clone, Copy)]
pub(super) enum Attempt {
    /// A read. The hint suggests `--consistency local`, which needs no quorum.
    Read,
    LeadershipTransfer,
    MemberChange,
    Other,
}

/// Converts the node's error into an error for the client, with a hint on what to do next.
pub(super) fn failure(error: RequestError, attempt: Attempt) -> Failure {
    match error {
        RequestError::NoQuorum(text)
            if [problems::REFUSAL, problems::OUTDATED].contains(&&*text) =>
        {
            Failure::new(
                Code::NoQuorum,
                text,
                "nothing was changed; use another node, and run \"paxos status\" on this one",
            )
        }
        RequestError::NoQuorum(text) => Failure::new(
            Code::NoQuorum,
            text,
            match attempt {
                Attempt::Read => {
                    "\"paxos status\" shows what is missing; --consistency local reads without it"
                }
                // The transfer request may have reached the leader, and can still take effect after
                // the deadline.
                Attempt::LeadershipTransfer => {
                    "leadership may have moved, or may still move; check \"paxos leader\""
                }
                _ => "nothing was changed; \"paxos status\" shows what is missing",
            },
        ),
        RequestError::UnknownOutcome(text) => Failure::new(
            Code::UnknownOutcome,
            text,
            match attempt {
                Attempt::MemberChange => {
                    "retry the command; it does nothing if the change has already been applied"
                }
                _ => RETRY_WITH_ID,
            },
        ),
        RequestError::TooLate => Failure::because(Reason::Late, error.to_string(), RETRY_WITH_ID),
        RequestError::Busy(text) => Failure::new(Code::Busy, text, TRY_LATER),
        RequestError::RateLimited => {
            Failure::because(Reason::RateLimited, error.to_string(), TRY_LATER)
        }
        RequestError::Behind => {
            Failure::because(Reason::Behind, error.to_string(), "continue on another node")
        }
        RequestError::NoSpace { message, hint } => {
            let hint = hint.as_deref().unwrap_or("delete keys, and try again");
            Failure::new(Code::NoSpace, message, hint)
        }
        RequestError::Internal(text) => {
            Failure::new(Code::Internal, text, format!("see \"paxos logs\", and {REPORT_DEFECT}"))
        }
    }
}

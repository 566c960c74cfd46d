//! What all requests at a node share: the node itself, the pools and the counters.
//!
//! [`data`](super::data) runs requests about keys with it, and [`execute`](super::execute) the
//! others.

use super::last_backup::LastBackup;
use super::load::workers::Workers;
use super::node::Backend;
use super::numbers;
use super::top::samples::Samples;
use super::top::views::Views;
use crate::node::state::events::RequestError;
use crate::telemetry::coordination_metrics::CoordinationMetrics;
use crate::telemetry::metrics::{Metrics, VerbMetrics};
use crate::tenants::Resource;
use crate::tenants::loans::Loans;
use crate::tenants::pool::Pool;
use crate::wire::error::{Code, Failure, REPORT_DEFECT};
use crate::wire::words::request::Consistency;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// How many clients get a copy at once. Each copy keeps rows in memory that were changed since it
/// was begun; `disk::old_views` bounds that.
pub(super) const COPIES_MAX: usize = 2;

/// Large imports of one tenant at once; with the reserve a node has two.
const IMPORTS_MAX: usize = 1;

/// The node keeps deadlines itself and says what became of the request; only if it does not say
/// anything for this much longer (its thread is stuck, say) is the request given up here.
pub(super) const GRACE: Duration = Duration::from_secs(1);

/// Runs requests.
#[derive(Debug)]
pub(super) struct Executor<B> {
    backend: B,
    pub(super) log_path: PathBuf,
    /// Held by the one request that reads the settings file.
    pub(super) settings_turn: Arc<Mutex<()>>,
    /// Each client that copies the store holds one of these.
    pub(super) copies: Arc<Loans>,
    /// For parsing large requests and encoding large answers.
    pub(super) workers: Workers,
    /// For large imports, which are in memory as a whole.
    pub(super) imports: Arc<Pool>,
    verbs: Vec<(&'static str, VerbMetrics)>,
    pub(super) coordination: CoordinationMetrics,
    pub(super) last_backup: LastBackup,
    pub(super) samples: Arc<Samples>,
    pub(super) views: Views,
}

impl<B: Backend> Executor<B> {
    pub(super) fn new(
        backend: B,
        metrics: &Metrics,
        log_path: PathBuf,
        samples: Samples,
    ) -> Executor<B> {
        let (verbs, coordination) = (numbers(&metrics.api), metrics.coordination.clone());
        let (settings_turn, copies) = (Arc::default(), Loans::new(Resource::Copies, COPIES_MAX));
        let data_dir = log_path.parent().unwrap_or(&log_path);
        let last_backup = LastBackup::load(data_dir, metrics.api.last_backup.clone());
        let (samples, views) = (Arc::new(samples), Views::default());
        Executor {
            backend,
            log_path,
            settings_turn,
            copies,
            workers: Workers::default(),
            imports: Pool::new(Resource::Imports, IMPORTS_MAX),
            verbs,
            coordination,
            last_backup,
            samples,
            views,
        }
    }

    /// Counts an answer.
    pub(super) fn count(&self, verb: &'static str, started: Instant, failure: Option<&Failure>) {
        if let Some((_, metrics)) = self.verbs.iter().find(|(name, _)| *name == verb) {
            let code = failure.map_or(Ok(()), |failure| Err(failure.code.general().name()));
            metrics.answered(code, started.elapsed());
        }
    }

    /// The store, as fresh as asked.
    pub(super) async fn view(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<B::View, Failure> {
        let overdue = || RequestError::NoQuorum("the node did not answer a read".to_owned());
        let view = in_time(deadline, self.backend.view(consistency, deadline), overdue).await;
        view.map_err(|error| failure(error, Attempt::Read))
    }

    pub(super) fn backend(&self) -> &B {
        &self.backend
    }
}

pub(super) async fn in_time<T, E>(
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

/// What a client tried, as far as the advice after a failure depends on it.
#[derive(Clone, Copy)]
pub(super) enum Attempt {
    /// A read that `--consistency local` would serve without a quorum.
    Read,
    LeadershipTransfer,
    MemberChange,
    Other,
}

/// The node's word on a request that it could not grant.
pub(super) fn failure(error: RequestError, attempt: Attempt) -> Failure {
    match error {
        RequestError::NoQuorum(text) => Failure::new(
            Code::NoQuorum,
            text,
            match attempt {
                Attempt::Read => {
                    "\"paxos status\" shows what is missing; --consistency local reads without it"
                }
                // The wish may have reached the leader, and be granted after its deadline.
                Attempt::LeadershipTransfer => {
                    "leadership may have moved meanwhile, or still move: see \"paxos leader\""
                }
                _ => "nothing was changed; \"paxos status\" shows what is missing",
            },
        ),
        RequestError::UnknownOutcome(text) => Failure::new(
            Code::UnknownOutcome,
            text,
            match attempt {
                Attempt::MemberChange => {
                    "repeat the command: it does nothing if the change is in force"
                }
                _ => {
                    "it may have happened: look before you repeat it, \
                     or repeat it under the --request-id that it had"
                }
            },
        ),
        RequestError::Busy(text) => {
            Failure::new(Code::Busy, text, "nothing was changed; try again a little later")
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

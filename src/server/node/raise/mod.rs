//! Raises the cluster version to [`SERVING_VERSION`], the lowest version at which nodes accept
//! writes and queries. The module `held` holds those requests until then.
//!
//! Every log begins at cluster version 1, and an upgraded or restored cluster may be at any
//! version. All stores must change their rules at the same slot, so the version is raised through
//! the log, with the command that an operator would use. A raise has no effect unless it names the
//! next version. Any number of nodes and operators may therefore raise at the same time.
//!
//! A node that does not know the cluster to be at that version takes two steps:
//!
//! 1. It queries a store for the version, with a linearizable read. This avoids needless writes.
//!    The cluster may already be at that version without this node knowing, because the node is
//!    lagging or has no log to learn the version from.
//! 2. If the version is too low, it proposes all missing raises at once. The outcome of the last
//!    one is the resulting version. If raises were reordered, the node repeats this step.
//!
//! A node without a store takes the same steps, because in a rolling upgrade it may be the only
//! node that knows that the cluster must be raised.

pub(crate) mod held;

use crate::node::requests::job::Job;
use crate::node::requests::submit::ProposalQueue;
use crate::node::requests::write_window::Demand;
use crate::node::state::caller::Caller;
use crate::node::state::events::{Reply, Write};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::store::answer::{Answer, Purpose};
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::{Outcome, Refusal};
use paxos_ssh_core::store::request::Request;
use paxos_ssh_core::store::txn::Txn;
use paxos_ssh_core::store::versions::SERVING_VERSION;
use paxos_ssh_interface::log::info;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The timeout of each step. Lost messages are resent within that time.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause after a step has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The result of a step, once it has finished: the cluster version, or `None` if the step failed.
type StepResult = Arc<OnceLock<Option<u16>>>;

/// The progress of this node's attempts to raise the cluster version.
#[derive(Default)]
pub(crate) struct Raise {
    step: Option<StepResult>,
    /// No query is sent before this time.
    retry_at: Duration,
}

impl Raise {
    /// Starts the next step if one is due. Returns a query that the caller must send to a store.
    pub(crate) fn advance(
        &mut self,
        node: &mut Node<impl World>,
        proposals: &mut ProposalQueue,
    ) -> Option<Job> {
        if node.applied.is_raised() {
            return None;
        }
        let Some(step) = &self.step else {
            let has_leader = node.replica()?.passes_on_to().is_some();
            let is_due = has_leader && node.is_member(node.id()) && node.now() >= self.retry_at;
            return is_due.then(|| self.query_version(node.now()));
        };
        let result = *step.get()?;
        self.step = None;
        match result {
            Some(version @ SERVING_VERSION..) => node.applied.learn_version(version),
            Some(version) => self.propose_raises(version, node, proposals),
            None => self.retry_at = node.now() + RETRY_PAUSE,
        }
        None
    }

    /// Begins a step, and returns the callback that ends it. `version_in` extracts the cluster
    /// version from the step's response.
    fn begin_step<T: 'static>(&mut self, version_in: fn(T) -> Option<u16>) -> Reply<T> {
        let result = Arc::clone(self.step.insert(StepResult::default()));
        Box::new(move |response| _ = result.set(response.ok().and_then(version_in)))
    }

    /// Builds a query that asks a store whether it would accept an empty transaction. The response
    /// includes the store's cluster version.
    fn query_version(&mut self, now: Duration) -> Job {
        let reply = self.begin_step(|answer: Answer| match answer {
            Answer::Passed { cluster_version }
            | Answer::Refused(Refusal::Version(cluster_version)) => Some(cluster_version),
            _ => None,
        });
        let purpose = Purpose::Check { request_id: None };
        let request = Request::txn(Txn::default());
        Job::new(request, purpose, Caller::named(""), now + STEP_TIMEOUT, reply)
    }

    fn propose_raises(
        &mut self,
        from: u16,
        node: &mut Node<impl World>,
        proposals: &mut ProposalQueue,
    ) {
        info!(from, to = SERVING_VERSION, "raising the cluster version");
        let now = node.now();
        for to in from + 1..=SERVING_VERSION {
            // Only the outcome of the last raise ends the step.
            let reply: Reply<Outcome> = if to < SERVING_VERSION {
                Box::new(|_| ())
            } else {
                self.begin_step(|outcome: Outcome| match outcome {
                    Outcome::ClusterVersion(version) => Some(version),
                    _ => None,
                })
            };
            let write = Write {
                caller: Caller::named(""),
                operation: Operation::RaiseVersion { to },
                request_id: None,
                sent_after: None,
                deadline: now + STEP_TIMEOUT,
                reply,
            };
            let demand = Demand::of(&write.operation, 0, node);
            match proposals.check_backlog(&write, demand, now) {
                Ok(()) => proposals.write(write, demand, now, node),
                Err(error) => (write.reply)(Err(error)),
            }
        }
    }
}

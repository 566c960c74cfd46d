//! The driver's part in the requests of cluster version 4.

use super::Driver;
use crate::disk::Log;
use crate::node::requests::compaction::HistoryBudget;
use crate::node::requests::questions::{Answer, Job, Next, refusal_as_outcome};
use crate::node::state::event::Asked;
use crate::node::state::world::{Peers, World};
use crate::store::answer::Question;
use crate::store::history::HISTORY_VERSION;
use crate::telemetry::coordination_metrics::CoordinationMetrics;
use std::time::Duration;

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Sets `history_bytes_max`.
    pub fn set_history_limit(&mut self, bytes: u64) {
        self.history_limit = bytes;
    }

    pub(super) fn on_ask(&mut self, asked: Asked, now: Duration) {
        if asked.request.facts().writes() {
            return self.on_write(self.questions.submission(asked), now);
        }
        let Asked { request, deadline, reply, .. } = asked;
        let reply =
            Box::new(move |answer: Result<Answer, _>| reply(answer.map(refusal_as_outcome)));
        self.ask_store(Job { question: Question { request, applied: None }, deadline, reply });
    }

    pub(super) fn ask_store(&mut self, job: Job) {
        self.questions.ask(job, &self.node, (&mut self.handout.requests, &mut self.upstream));
    }

    /// Goes on with what replies left to do. Says whether there was anything.
    pub(super) fn follow_replies(&mut self) -> bool {
        let mail = self.questions.take_mail();
        let has_mail = !mail.is_empty();
        for next in mail {
            match next {
                Next::Ask(job) => self.ask_store(job),
                Next::Answer(job) => self.questions.answer(job, &self.node, &mut self.upstream),
                Next::Write(write) => {
                    self.knows_new_version = true;
                    self.on_write(write, self.now());
                }
            }
        }
        has_mail
    }

    pub(super) fn history_budget(&self) -> Option<HistoryBudget<'_>> {
        let memory = self.admission.store(&self.node);
        Some(HistoryBudget::new(self.store()?, self.history_limit, memory))
    }

    pub(super) fn tick_questions(&mut self, now: Duration) {
        self.node.applied.free_history();
        let Driver { node, questions, .. } = self;
        questions.renewals.expire(now, || node.why_unanswered());
        if let Some((store, replica)) = node.applied.store().zip(node.replica()) {
            questions.watches.tick(store, replica.passes_on_to().is_some(), now);
        }
    }

    /// Shows history, watches and leases.
    pub(crate) fn measure(&self, metrics: &CoordinationMetrics) {
        let count = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let has_history = self.store().is_some_and(|s| s.cluster_version() >= HISTORY_VERSION);
        let (budget, now) = (self.history_budget().filter(|_| has_history), self.node.time());
        let of_budget =
            |number: &dyn Fn(&HistoryBudget<'_>) -> u64| count(budget.as_ref().map_or(0, number));
        metrics.history_bytes.set(of_budget(&|budget| budget.bytes()));
        metrics.history_bytes_max.set(of_budget(&|budget| budget.bytes_max));
        metrics.history_seconds.set(of_budget(&|budget| budget.age(now).as_secs()));
        metrics.history_short.set(of_budget(&|budget| budget.is_short(now).into()));
        let store = self.store();
        metrics.history_oldest_revision.set(count(store.map_or(0, |s| s.history().oldest())));
        let (watchers, lagging) = self.questions.watches.counts();
        metrics.watchers.set(count(watchers as u64));
        metrics.watchers_lagging.set(count(lagging as u64));
        let leases = store.map(|store| store.leases()).unwrap_or_default();
        metrics.leases.set(count(leases.count));
        metrics.leases_expired.inc_by(leases.expired.saturating_sub(metrics.leases_expired.get()));
    }
}

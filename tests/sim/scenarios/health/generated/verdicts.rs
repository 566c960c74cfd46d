//! Checks that exit codes, readiness pages and metrics agree with the service that the nodes give.

use super::checker::{CLEARLY_FAST, OUTAGE, RECOVERY_LEAD, REPORTED_WITHIN, UNREADY_WITHIN};
use super::checker::{Checker, Finding};
use super::history::{Claim, Operation, Sample, Source};
use paxos_ssh::paxos::ballot::NodeId;

/// A node's status and a claim about the same moment may be recorded this far apart.
const SAMPLING: u64 = 2_000;

impl Checker<'_> {
    pub fn false_verdict(&self) -> Option<Finding> {
        self.history.claims.iter().find_map(|claim| {
            let what = self.contradiction(claim)?;
            Some((claim.ended, format!("{} reports {what}", claim.name)))
        })
    }

    fn contradiction(&self, claim: &Claim) -> Option<&'static str> {
        let nodes = match claim.source {
            Source::Node(node) => vec![node],
            Source::Controller | Source::Sidecar => self.plan.cluster.nodes().collect(),
        };
        if claim.serves && nodes.iter().all(|node| self.is_out_of_service(*node, claim)) {
            return Some("service, although reads have long been failing");
        }
        let is_excused = claim.source == Source::Sidecar
            && (self.plan.clients.fault.is_some() || self.sidecar_restarts_near(claim.began));
        if !claim.serves && !is_excused && nodes.iter().all(|node| self.is_in_service(*node, claim))
        {
            return Some("no service, although all requests succeed");
        }
        if claim.source != Source::Controller || claim.ended + SAMPLING > self.history.end() {
            return None;
        }
        let around = self.around(claim, SAMPLING, SAMPLING);
        let is_always = |node: &NodeId, is_healthy| {
            around.iter().all(|sample| sample.is_healthy(*node) == is_healthy)
        };
        if claim.is_healthy {
            nodes.iter().any(|it| is_always(it, false)).then_some("healthy, although a node is not")
        } else {
            nodes.iter().all(|it| is_always(it, true)).then_some("a fault, although no node does")
        }
    }

    fn around(&self, claim: &Claim, before: u64, after: u64) -> &[Sample] {
        self.history.between(claim.began.saturating_sub(before), claim.ended + after)
    }

    /// Returns whether a node's reads have failed for so long that every interface must know. The
    /// exception of `/readyz` for load applies here too.
    fn is_out_of_service(&self, node: NodeId, claim: &Claim) -> bool {
        let covers = |(began, ended): &(u64, u64)| {
            began + REPORTED_WITHIN <= claim.began && claim.ended + RECOVERY_LEAD <= *ended
        };
        let samples = self.around(claim, UNREADY_WITHIN, 0);
        let knows = |it: &Sample| {
            it.report(node).is_some_and(|report| !report.is_ready) && !self.is_replicating(it)
        };
        // A paused node that answers for itself has just resumed, and cannot know yet.
        let is_gone = claim.source != Source::Node(node)
            && samples.iter().all(|it| it.report(node).is_none());
        self.gaps(node, Operation::Read).iter().any(covers)
            && (is_gone || samples.iter().all(knows))
    }

    fn is_in_service(&self, node: NodeId, claim: &Claim) -> bool {
        let period = claim.began.saturating_sub(OUTAGE)..=claim.ended + RECOVERY_LEAD;
        let ballot = self.around(claim, OUTAGE, 0).first().map(|sample| sample.ballot);
        let is_stable = |it: &Sample| it.is_ready(node) && Some(it.ballot) == ballot;
        self.history.all_succeed(node, Operation::Read, period, CLEARLY_FAST)
            && self.around(claim, OUTAGE, RECOVERY_LEAD).iter().all(is_stable)
    }
}

//! Checks *claims*: what exit codes, readiness endpoints and metrics report must agree with the
//! service that the nodes give. All times are in milliseconds. A node's claim is about that node. A
//! claim by the controller (`paxos-ctl`) or by the sidecar (the clients' local proxy) is about all
//! nodes.

use super::checker::{CLEARLY_FAST, OUTAGE, RECOVERY_LEAD, REPORTED_WITHIN, UNREADY_WITHIN};
use super::checker::{Checker, Finding};
use super::history::{Claim, Operation, Sample, Source};
use paxos_ssh_core::paxos::ballot::NodeId;

/// A node's status and a claim about the same moment may be recorded this far apart.
const SAMPLING_SKEW: u64 = 2_000;

impl Checker<'_> {
    /// Returns the first claim that the history contradicts.
    pub fn check_claims(&self) -> Option<Finding> {
        self.history.claims.iter().find_map(|claim| {
            let contradiction = self.contradiction(claim)?;
            Some((claim.ended, format!("{} reports {contradiction}", claim.name)))
        })
    }

    /// Describes what is false about a claim, or returns `None` if the claim is acceptable.
    fn contradiction(&self, claim: &Claim) -> Option<&'static str> {
        let nodes = match claim.source {
            Source::Node(node) => vec![node],
            Source::Controller | Source::Sidecar => self.plan.cluster.nodes().collect(),
        };
        if claim.serves && nodes.iter().all(|node| self.is_out_of_service(*node, claim)) {
            return Some("service, although reads have long been failing");
        }
        // A sidecar may report no service because of its own link, or because it restarts.
        let is_excused = claim.source == Source::Sidecar
            && (self.plan.clients.fault.is_some() || self.sidecar_restarts_near(claim.began));
        if !claim.serves && !is_excused && nodes.iter().all(|node| self.is_in_service(*node, claim))
        {
            return Some("no service, although all requests succeed");
        }
        // The remaining check is that the controller's health agrees with the nodes' health.
        if claim.source != Source::Controller || claim.ended + SAMPLING_SKEW > self.history.end() {
            return None;
        }
        let samples = self.samples_around(claim, SAMPLING_SKEW, SAMPLING_SKEW);
        let is_always = |node: &NodeId, is_healthy| {
            samples.iter().all(|sample| sample.is_healthy(*node) == is_healthy)
        };
        if claim.is_healthy {
            nodes
                .iter()
                .any(|node| is_always(node, false))
                .then_some("healthy, although a node is not")
        } else {
            nodes
                .iter()
                .all(|node| is_always(node, true))
                .then_some("a fault, although no node does")
        }
    }

    fn samples_around(&self, claim: &Claim, before: u64, after: u64) -> &[Sample] {
        self.history.between(claim.began.saturating_sub(before), claim.ended + after)
    }

    /// Returns whether a node's reads have failed for so long that every interface must report it.
    /// As with `/readyz`, reads that only wait for slow replication do not count.
    fn is_out_of_service(&self, node: NodeId, claim: &Claim) -> bool {
        let covers = |(began, ended): &(u64, u64)| {
            began + REPORTED_WITHIN <= claim.began && claim.ended + RECOVERY_LEAD <= *ended
        };
        let samples = self.samples_around(claim, UNREADY_WITHIN, 0);
        let is_aware = |sample: &Sample| {
            sample.report(node).is_some_and(|report| !report.is_ready)
                && !self.is_replicating(sample)
        };
        // A node without reports was paused or down, which other processes must notice. If the
        // claim is its own, the node has only just resumed, and cannot know yet.
        let is_gone = claim.source != Source::Node(node)
            && samples.iter().all(|sample| sample.report(node).is_none());
        self.gaps(node, Operation::Read).iter().any(covers)
            && (is_gone || samples.iter().all(is_aware))
    }

    /// Returns whether a node was ready and served all reads quickly around the time of a claim,
    /// without a leader change.
    fn is_in_service(&self, node: NodeId, claim: &Claim) -> bool {
        let period = claim.began.saturating_sub(OUTAGE)..=claim.ended + RECOVERY_LEAD;
        let ballot = self.samples_around(claim, OUTAGE, 0).first().map(|sample| sample.ballot);
        let is_stable = |sample: &Sample| sample.is_ready(node) && Some(sample.ballot) == ballot;
        self.history.all_succeed(node, Operation::Read, period, CLEARLY_FAST)
            && self.samples_around(claim, OUTAGE, RECOVERY_LEAD).iter().all(is_stable)
    }
}

//! Sends membership change requests to the cluster. Also waits until a change is safe, for example
//! until a new member has caught up.
//!
//! Any node accepts such a request and forwards it to the leader. Requests are idempotent:
//! requesting a change that is already in effect succeeds.
//!
//! In this module, a *learner* is a node that applies the log to its *store*, a copy of the
//! key-value data.

use crate::apply::nodes::NodeManager;
use crate::apply::nodes::guard::Disruption;
use crate::desired::NodeSpec;
use crate::facts::observe::client::{NodeResponse, QUERY_TIMEOUT, ROUND_TRIP, leader};
use crate::facts::observe::membership::{Membership, newest};
use crate::host::node_command::run_on_node;
use crate::host::reach::run::CommandOutput;
use crate::host::wait::{STOP_GRACE, poll_unless_stopped, poll_while_advancing};
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::command::words::line::ParsedCommand;
use paxos_ssh_interface::command::words::request::{Format, Verb};
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The learner role alone, which is enough for a node to receive the log.
const LEARNER: RoleSet = RoleSet { learner: true, acceptor: false, proposer: false };

/// Timeout for a membership change, including any elections and leadership transfers.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to keep retrying a change that the leader rejects. A rejection can be temporary,
/// because the leader needs a few heartbeats to notice that a node is up and has caught up.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(15);

/// How long to wait for a node that is catching up, if its status shows no progress. The limit is
/// generous because the status does not change while the node loads a snapshot, which can be
/// several gigabytes.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// How long to wait for the remaining learners to make progress after a node is removed. They must
/// catch up before the removed node's data is deleted. On timeout, the command fails and keeps the
/// data.
///
/// A learner that is loading a large snapshot can exceed this limit. That does no harm, because the
/// operator can resume the command later.
const LEARNER_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The response to a membership change request.
#[derive(Deserialize)]
struct ChangeResponse {
    /// The member that must be restarted for the change to take effect, if any.
    #[serde(default)]
    restart: Option<String>,
    #[serde(default)]
    error: Option<Failure>,
}

/// Parses the response of `node`. Returns the member that must be restarted, if any.
fn parse_response(node: &str, output: &CommandOutput) -> Result<Option<String>, Failure> {
    match serde_json::from_slice::<ChangeResponse>(&output.stdout) {
        Ok(ChangeResponse { error: Some(failure), .. }) => Err(failure.received()),
        Ok(ChangeResponse { restart, .. }) => Ok(restart),
        Err(error) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let message = format!("unexpected response from {node} ({error}): {}", stderr.trim());
            let hint = "check that the nodes and paxos-ctl have the same version";
            Err(Failure::new(Code::Internal, message, hint))
        }
    }
}

/// Returns whether the failure may be temporary, so that the request should be retried.
fn is_retryable(failure: &Failure, waited: Duration) -> bool {
    match failure.code {
        Code::NoQuorum | Code::UnknownOutcome | Code::Busy => true,
        Code::ConditionFailed => waited < REFUSAL_TIMEOUT,
        _ => false,
    }
}

/// Describes a shortage of up-to-date learners. Entries that were truncated from the logs survive
/// only in the learners' stores, so enough learners must have applied them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct LearnerShortage {
    /// The highest slot that any node has truncated from its log.
    dropped: u64,
    /// The number of learners that have durably applied the slot `dropped`.
    holding: usize,
    needed: usize,
    /// A value that changes whenever a learner makes progress. It is used to detect a stall. The
    /// fields are:
    ///
    /// 1. The number of learners that have applied the slot `dropped`.
    /// 2. The sum of the applied slot numbers of the learners that are still behind.
    /// 3. The total snapshot bytes received by the learners that are still behind.
    progress: (usize, u64, u64),
}

/// Checks whether enough learners would still hold the data without the node `leaving`. Returns
/// `None` if so, and otherwise describes the shortage.
///
/// A learner holds the data if it has durably applied all entries that were truncated from the
/// logs. The required number of such learners is the size of a write (phase-2) quorum, capped at
/// the number of remaining learners. As an exception, one learner is enough if no log has been
/// truncated.
fn learner_shortage(
    members: &Membership,
    responses: &BTreeMap<String, NodeResponse>,
    leaving: &str,
) -> Option<LearnerShortage> {
    let first_kept = responses.values().flatten().map(|status| status.log_first_slot).max();
    let dropped = first_kept.unwrap_or(0).saturating_sub(1);
    let mut staying = members.having("learner");
    staying.retain(|name| *name != leaving);
    let needed = if dropped == 0 { 1 } else { members.phase2.min(staying.len()).max(1) };
    let holds = |status: &&StatusReport| {
        status.revision.is_some() && status.applied_slot.min(status.durable_slot) >= dropped
    };
    let responding = staying.iter().filter_map(|name| responses.get(*name)?.as_ref().ok());
    let (holding, behind): (Vec<&StatusReport>, Vec<&StatusReport>) = responding.partition(holds);
    let slots = behind.iter().map(|status| status.applied_slot.min(status.durable_slot)).sum();
    let transfers = behind.iter().filter_map(|status| status.snapshot_transfer.as_ref());
    let holding = holding.len();
    let bytes = transfers.map(|t| t.received_bytes).sum();
    (holding < needed).then_some(LearnerShortage {
        dropped,
        holding,
        needed,
        progress: (holding, slots, bytes),
    })
}

impl NodeManager<'_> {
    /// Makes a membership change, with retries. Returns the member that must be restarted, if any.
    pub(crate) fn change(&self, change: MemberChange) -> Result<Option<String>, Failure> {
        let begun = Instant::now();
        let mut last = None;
        let poll = || match self.request(&change) {
            Err(failure) if is_retryable(&failure, begun.elapsed()) => {
                last = Some(failure);
                Ok(None)
            }
            response => response.map(Some),
        };
        let changed = poll_unless_stopped(STOP_GRACE, CHANGE_TIMEOUT, POLL_INTERVAL, poll)?;
        changed.ok_or_else(|| {
            let why = last.map_or_else(String::new, |failure| format!(": {}", failure.message));
            let message = format!("the membership change timed out after {CHANGE_TIMEOUT:?}{why}");
            Failure::new(Code::NoQuorum, message, ctl_hint!("check {}, then retry", "status"))
        })
    }

    /// Like [`NodeManager::change`], but sends the request only once and ignores temporary
    /// failures. The change may take effect later.
    pub(super) fn try_change_once(&self, change: &MemberChange) -> Result<(), Failure> {
        match self.request(change) {
            Err(failure) if !is_retryable(&failure, Duration::ZERO) => Err(failure),
            _ => Ok(()),
        }
    }

    fn request(&self, change: &MemberChange) -> Result<Option<String>, Failure> {
        let verb = Verb::ChangeMembers(change.clone());
        let request = ParsedCommand { verb, timeout: QUERY_TIMEOUT, format: Some(Format::Json) };
        let line = String::from_utf8_lossy(&request.to_line()).into_owned();
        let responses = self.query_all();
        let Some(node) = self.request_target(&responses) else {
            let message = "no node in the inventory reports a leader";
            return Err(Failure::new(Code::NoQuorum, message, ctl_hint!("see {}", "status")));
        };
        let output = self.send(node, &line).map_err(|why| {
            let message = format!("{}: {why}", node.name);
            Failure::new(Code::UnknownOutcome, message, ctl_hint!("see {}", "status"))
        })?;
        parse_response(&node.name, &output)
    }

    /// Sends a command to a node, trying each of its known addresses.
    fn send(&self, node: &NodeSpec, line: &str) -> Result<CommandOutput, String> {
        let mut last = "it has no address".to_owned();
        for contact in self.cluster.contacts().iter().filter(|contact| contact.name == node.name) {
            let endpoint = self.client.endpoint(contact);
            match self.client.run(run_on_node(&endpoint, line, QUERY_TIMEOUT + ROUND_TRIP)) {
                Ok(output) => return Ok(output),
                Err(why) => last = why,
            }
        }
        Err(last)
    }

    /// Picks the node to send a request to: the leader if it is in the inventory, otherwise a node
    /// that knows the leader.
    fn request_target(&self, responses: &BTreeMap<String, NodeResponse>) -> Option<&NodeSpec> {
        let rank = |node: &&NodeSpec| {
            let status = responses.get(&node.name)?.as_ref().ok()?;
            let leader = status.leader.as_ref()?;
            Some((*leader == node.name, status.chosen_slot))
        };
        let nodes = self.cluster.topology.nodes.iter();
        nodes.filter(|node| rank(node).is_some()).max_by_key(rank)
    }

    /// Asks `node` to transfer leadership if it is the leader. Errors are ignored, because the
    /// caller stops the node either way.
    pub(super) fn transfer_leadership(&self, node: &NodeSpec) {
        if leader(&self.query_all()).as_ref() == Some(&node.name) {
            let _ = self.send(node, "paxos leader resign");
        }
    }

    /// Adds `node` to the members.
    pub(super) fn add(&self, node: &NodeSpec) -> Result<(), Failure> {
        let name = node.name.clone();
        self.change(MemberChange::Add {
            name: name.clone(),
            id: node.id,
            address: node.address(),
        })?;
        if node.role_set() != RoleSet::default() {
            // A new member has no roles. Make it a learner before it starts, so that it receives
            // the log and opens a store.
            self.change(MemberChange::Promote { name, to: LEARNER })?;
        }
        Ok(())
    }

    /// Lets an acceptor with a new log vote again, once it has caught up.
    pub(super) fn replace(&self, node: &NodeSpec) -> Result<(), Failure> {
        self.wait_responsive(&[node])?;
        self.wait_for_log(node)?;
        self.change(MemberChange::Replace { name: node.name.clone() }).map(|_restart| ())
    }

    /// Removes `node` from the cluster. Succeeds if it is not a member.
    pub(crate) fn remove(&self, node: &str) -> Result<(), Failure> {
        self.let_stores_catch_up(node)?;
        self.must_spare(node, Disruption::Demote(RoleSet::default()))?;
        match self.change(MemberChange::Remove { name: node.to_owned() }) {
            // An earlier run of `paxos-ctl` has already removed the node.
            Err(failure) if failure.code == Code::NotFound => Ok(()),
            removed => removed.map(|_restart| ()),
        }
    }

    fn roles_of(&self, node: &str) -> Result<RoleSet, Failure> {
        let members = Membership::reported(&self.query_all());
        let member = members.as_ref().and_then(|members| members.member(node));
        member.map(|member| member.role_set()).ok_or_else(|| {
            let message = format!("{node} is not a member of the cluster");
            Failure::new(Code::NotFound, message, "deploy again")
        })
    }

    /// Sets a member's roles to exactly `wanted`. The member must catch up before it becomes an
    /// acceptor or proposer.
    pub(super) fn set_roles(&self, node: &NodeSpec, wanted: RoleSet) -> Result<(), Failure> {
        let name = || node.name.clone();
        let demote = || {
            if !wanted.learner {
                self.let_stores_catch_up(&node.name)?;
            }
            self.must_spare(&node.name, Disruption::Demote(wanted))?;
            self.change(MemberChange::Demote { name: name(), to: wanted })
        };
        // `has.with(wanted)` is the union of the two sets of roles.
        let only_loses_roles = |has: RoleSet| has != wanted && has.with(wanted) == has;
        if self.roles_of(&node.name).is_ok_and(only_loses_roles) {
            // There is no need to wait for the node. It may even be down.
            return demote().map(|_restart| ());
        }
        self.wait_responsive(&[node])?;
        let mut has = self.roles_of(&node.name)?;
        // A member without roles receives no log, so it must become a learner to catch up.
        if has == RoleSet::default() && wanted != has {
            self.promote(node, LEARNER)?;
            has = LEARNER;
        }
        let gains_roles = has.with(wanted) != has;
        // Also wait if the roles stay the same. A plan uses such a step to let a node with an empty
        // log catch up.
        if gains_roles || wanted == has {
            self.wait_for_log(node)?;
        }
        if gains_roles {
            self.promote(node, wanted)?;
            has = has.with(wanted);
        }
        if has != wanted {
            demote()?;
        }
        Ok(())
    }

    fn promote(&self, node: &NodeSpec, to: RoleSet) -> Result<(), Failure> {
        let restart = self.change(MemberChange::Promote { name: node.name.clone(), to })?;
        if restart.as_ref() != Some(&node.name) {
            return Ok(());
        }
        // A new learner needs a restart, because a node opens its store only at startup, and only
        // if its own log lists it as a learner. So wait until the promotion has reached the node's
        // log before restarting it.
        self.wait_with_progress(node, "learn its roles", |status| {
            status.roles.iter().any(|role| role == "learner")
        })?;
        let responses = self.client.query(&[node], QUERY_TIMEOUT);
        if responses.values().flatten().any(|status| status.log_first_slot > 1) {
            let name = &node.name;
            let message = format!(
                "{name} is now a learner, but cannot build its store because its log has been \
                 truncated"
            );
            let clear = "stop it, remove log/ and store/ from its data directory";
            let hint = ctl_hint!(
                "{clear}, and let it rejoin with an empty log: {}",
                "deploy --replace {name}"
            );
            return Err(Failure::new(Code::ConditionFailed, message, hint));
        }
        self.restart(node)
    }

    /// Waits until a member has applied every slot chosen before this call. Returns at once for a
    /// member without roles, which receives no log.
    fn wait_for_log(&self, node: &NodeSpec) -> Result<(), Failure> {
        let chosen = newest(&self.query_all()).map_or(0, |status| status.chosen_slot);
        if self.roles_of(&node.name)? == RoleSet::default() {
            return Ok(());
        }
        self.wait_with_progress(node, "catch up", |status| status.applied_slot >= chosen)
    }

    /// Polls a node's status until `is_done` holds. Fails if the node stops making progress. `what`
    /// completes the error message "NODE did not ...".
    fn wait_with_progress(
        &self,
        node: &NodeSpec,
        what: &str,
        is_done: impl Fn(&StatusReport) -> bool,
    ) -> Result<(), Failure> {
        let mut progress = (0, 0, None);
        let poll = || {
            let responses = self.client.query(&[node], QUERY_TIMEOUT);
            let Some(status) = responses.values().flatten().next() else { return Some(progress) };
            let received = status.snapshot_transfer.as_ref().map(|t| (t.slot, t.received_bytes));
            progress = (status.chosen_slot, status.applied_slot, received);
            (!is_done(status)).then_some(progress)
        };
        let Err((slot, ..)) = poll_while_advancing(STALL_TIMEOUT, POLL_INTERVAL, poll)? else {
            return Ok(());
        };
        let message =
            format!("{} did not {what}: stuck at slot {slot} for {STALL_TIMEOUT:?}", node.name);
        let hint = ctl_hint!("check its log: {}; then retry", "logs" + node.name);
        Err(Failure::new(Code::Busy, message, hint))
    }

    /// Queries the members and returns the shortage of learners that removing `leaving` would
    /// cause, or `None` if there is none. An unknown membership counts as a shortage.
    fn learner_shortage(&self, leaving: &str) -> Option<LearnerShortage> {
        match self.query_members() {
            Ok((Some(members), responses)) => learner_shortage(&members, &responses, leaving),
            _ => Some(LearnerShortage::default()),
        }
    }

    /// Waits for the learners other than `leaving` to catch up. If they stop making progress, this
    /// returns without an error. That is safe because the leader makes its own check, and rejects
    /// the membership change if it could lose data.
    fn let_stores_catch_up(&self, leaving: &str) -> Result<(), Failure> {
        if self.roles_of(leaving).is_ok_and(|roles| roles.learner) {
            let shortage = || self.learner_shortage(leaving).map(|shortage| shortage.progress);
            let _ = poll_while_advancing(REFUSAL_TIMEOUT, POLL_INTERVAL, shortage)?;
        }
        Ok(())
    }

    /// Waits until enough other learners have applied the truncated log entries, so that the data
    /// of `leaving` can be deleted.
    pub(super) fn wait_until_stored(&self, leaving: &str) -> Result<(), Failure> {
        let mut last = LearnerShortage::default();
        let shortage = || {
            last = self.learner_shortage(leaving)?;
            Some(last.progress)
        };
        poll_while_advancing(LEARNER_TIMEOUT, POLL_INTERVAL, shortage)?.map_err(|_| {
            let LearnerShortage { dropped, holding, needed, .. } = last;
            let message = format!(
                "the data of {leaving} was not deleted: the logs are truncated up to slot \
                 {dropped}, and only {holding} responding learners have those entries ({} needed)",
                needed.max(1)
            );
            let start = ctl_hint!("start the learners that {} shows as missing", "status");
            let hint = ctl_hint!("{start}, and continue when they have caught up: {}", "resume");
            Failure::new(Code::Busy, message, hint)
        })
    }

    /// Waits until a quorum of the current acceptors has durably stored every entry chosen so far.
    ///
    /// Each entry was stored by a quorum when it was chosen. But a member of that quorum may have
    /// been removed since, which can leave too few copies among the current acceptors.
    pub(super) fn wait_until_durable(&self) -> Result<(), Failure> {
        let responses = self.query_all();
        let members = newest(&responses).into_iter().flat_map(|status| &status.members);
        let chosen = members.filter_map(|member| member.chosen_slot).max().unwrap_or(0);
        let held = || -> Result<Option<()>, Failure> {
            let (Some(members), responses) = self.query_members()? else { return Ok(None) };
            let holds = |name: &&str| {
                let status = responses.get(*name).and_then(|response| response.as_ref().ok());
                status.is_some_and(|status| status.durable_slot >= chosen)
            };
            let holding = members.having("acceptor").iter().filter(|name| holds(name)).count();
            Ok((holding >= members.phase2).then_some(()))
        };
        poll_unless_stopped(STOP_GRACE, STALL_TIMEOUT, POLL_INTERVAL, held)?.ok_or_else(|| {
            let message = format!(
                "too few acceptors hold the log up to slot {chosen} after {STALL_TIMEOUT:?}; no \
                 node was stopped"
            );
            Failure::new(Code::Busy, message, ctl_hint!("check {}, then retry", "status"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::observe::membership::MemberRoles;
    use paxos_ssh_interface::internal::status::sample;

    #[test]
    fn answers_of_nodes_are_understood() {
        let parse = |text: &str| {
            parse_response("n1", &CommandOutput { stdout: text.into(), ..CommandOutput::default() })
        };
        let done = r#"{"ok":true,"configuration":5,"restart":"n4"}"#;
        assert_eq!(parse(done).unwrap().as_deref(), Some("n4"));
        assert_eq!(parse(r#"{"ok":true,"configuration":5,"restart":null}"#).unwrap(), None);
        let refused = r#"{"ok":false,"error":{"code":"busy","message":"m","hint":"h"}}"#;
        assert_eq!(parse(refused).unwrap_err().code, Code::Busy);
        assert_eq!(parse("").unwrap_err().code, Code::Internal);
    }

    #[test]
    fn data_is_deleted_only_when_enough_learners_hold_what_the_logs_dropped() {
        let member = |name: &str, role: &str| MemberRoles {
            name: name.to_owned(),
            address: String::new(),
            roles: vec![role.to_owned()],
        };
        let members = [member("a", "acceptor"), member("l1", "learner"), member("l2", "learner")];
        let members = Membership { phase1: 2, phase2: 2, members: members.into() };
        let holding = |log_first_slot, second: Option<(u64, u64, Option<u64>)>| {
            let learner = |(applied_slot, durable_slot, revision)| StatusReport {
                applied_slot,
                durable_slot,
                revision,
                log_first_slot: 1,
                ..sample()
            };
            let responses = [
                ("a", Some(StatusReport { log_first_slot, ..sample() })),
                ("l1", Some(learner((100, 100, Some(9))))),
                ("l2", second.map(learner)),
            ];
            let responses = responses.into_iter().filter_map(|(n, s)| Some((n.to_owned(), Ok(s?))));
            learner_shortage(&members, &responses.collect(), "gone")
                .map(|shortage| shortage.holding)
        };
        assert_eq!(holding(101, Some((100, 100, Some(9)))), None);
        assert_eq!(holding(101, None), Some(1), "it does not respond");
        assert_eq!(holding(101, Some((99, 100, Some(9)))), Some(1), "it is behind");
        assert_eq!(holding(101, Some((100, 99, Some(9)))), Some(1), "a crash would lose a slot");
        assert_eq!(holding(101, Some((100, 100, None))), Some(1), "it has no store");
        assert_eq!(holding(1, None), None, "no log is truncated");
    }

    #[test]
    fn a_refusal_is_taken_for_final_after_a_while() {
        let failure = |code| Failure::new(code, "m", "h");
        assert!(is_retryable(&failure(Code::ConditionFailed), Duration::ZERO));
        assert!(!is_retryable(&failure(Code::ConditionFailed), REFUSAL_TIMEOUT));
        assert!(is_retryable(&failure(Code::UnknownOutcome), CHANGE_TIMEOUT));
        assert!(!is_retryable(&failure(Code::Usage), Duration::ZERO));
    }
}

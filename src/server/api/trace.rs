//! `paxos trace`: shows how the value of a log slot was chosen. The client specifies either a slot
//! number or a key. A key selects the slot of its latest write. Both forms require the admin
//! permission.

use super::access::Access;
use super::executor::{Attempt, Executor, failure, with_deadline};
use super::node::{Backend, Reads};
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::recorder::EVENTS_MAX;
use crate::node::observe::status::RoleName;
use crate::node::state::events::RequestError;
use crate::node::state::revision_slots::TRACEABLE_WRITES_MAX;
use bytes::Bytes;
use paxos_ssh_core::store::request::Consistency;
use paxos_ssh_interface::command::show::answer::{CommandResult, not_found};
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::command::show::trace::TraceReport;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::Instant;

/// The action that the error message names if the client lacks the admin permission.
const ACTION: &str = "read protocol traces";

impl<B: Backend> Executor<B> {
    pub(super) async fn trace(
        &self,
        access: &Access,
        slot: u64,
        deadline: Instant,
    ) -> Result<CommandResult, Failure> {
        access.check_admin(ACTION)?;
        let traced = with_deadline(deadline, self.backend().trace(slot, deadline), overdue).await;
        let traced = traced.map_err(|error| failure(error, Attempt::Other))?;
        let status = self.backend().status();
        let report =
            TraceReport::new(slot, traced.events, (traced.silent, traced.forgotten), status.phase2);
        if report.is_empty() {
            Err(not_traced(&report, &status))
        } else {
            Ok(CommandResult::Trace(Box::new(report)))
        }
    }

    /// Traces the slot that holds the latest write of `key`.
    pub(super) async fn trace_key(
        &self,
        access: &Access,
        key: Bytes,
        deadline: Instant,
    ) -> Result<CommandResult, Failure> {
        // Checked first, so that the error does not reveal whether the key exists.
        access.check_admin(ACTION)?;
        let status = self.backend().status();
        if !status.roles.contains(&RoleName::Learner) {
            return Err(not_a_learner(&status));
        }
        // After a linearizable read, this node has applied every write that was acknowledged.
        let view = self.view(Consistency::Linearizable, deadline).await?;
        let record = with_deadline(deadline, view.get(&key), overdue).await;
        let record = record.map_err(|error| failure(error, Attempt::Other))?;
        let revision = record.ok_or_else(|| not_found(&key))?.revision;
        drop(view);
        let slot =
            with_deadline(deadline, self.backend().find_slot(revision, deadline), overdue).await;
        let slot = slot.map_err(|error| failure(error, Attempt::Other))?;
        let slot = slot.ok_or_else(|| unknown_slot(&key, revision, &status))?;
        self.trace(access, slot.0, deadline).await
    }
}

fn overdue() -> RequestError {
    RequestError::NoQuorum("timed out waiting for the node's recorded events".to_owned())
}

fn not_a_learner(status: &NodeStatus) -> Failure {
    let learners = status.members.iter().filter(|it| it.roles.contains(&RoleName::Learner));
    let names: Vec<&str> = learners.map(|member| member.name.as_str()).collect();
    let message = format!("{} cannot trace a key, because it stores no data", status.node);
    let hint = format!("send the command to a learner, with ssh or --to: {}", names.join(","));
    Failure::new(Code::NotFound, message, hint)
}

fn unknown_slot(key: &[u8], revision: u64, status: &NodeStatus) -> Failure {
    let node = &status.node;
    let key = printable(key);
    let message = format!("{node} does not know which slot wrote \"{key}\" (revision {revision})");
    let hint = format!(
        "trace a newer write, or try another learner; a node knows the slots of its last \
         {TRACEABLE_WRITES_MAX} writes, except for data from a snapshot, a backup or etcd"
    );
    Failure::new(Code::NotFound, message, hint)
}

/// Builds the error for a slot that has no recorded events.
fn not_traced(report: &TraceReport, status: &NodeStatus) -> Failure {
    let slot = report.slot;
    let chosen = status.chosen.0;
    let silent = if report.silent.is_empty() {
        String::new()
    } else {
        format!(" ({} did not respond)", report.silent.join(", "))
    };
    let message = format!("no member has recorded events for slot {slot}{silent}");
    let hint = if slot > chosen {
        format!("slots up to {chosen} are chosen so far; trace one of those")
    } else {
        format!(
            "trace a newer slot: each node keeps only its last {EVENTS_MAX} events since it \
             started; slots up to {chosen} are chosen"
        )
    };
    Failure::new(Code::NotFound, message, hint)
}

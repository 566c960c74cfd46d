//! Decides when the copy of a node's log and store is written and removed. The node sets them aside
//! before it follows a history that it cannot compare with its own (see `rollback::gap`).

use crate::disk::snapshots::Snapshots;
use crate::disk::snapshots::set_aside::SetAsideRequest;
use crate::node::health::lag::newest_chosen;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_interface::log::warn;
use std::time::Duration;

/// How long the copy is kept.
const KEPT_FOR: Duration = Duration::from_hours(7 * 24);

/// The delay before a failed copy is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SetAside {
    /// The wall-clock time of the copy on disk, if there may be one.
    made_at: Option<Duration>,
    /// The last slot of the copy that is being written.
    writing: Option<Slot>,
    /// When the last attempt failed, and why.
    failure: Option<(Duration, String)>,
    /// Whether the node has not caught up since it made the copy. All its later data is then from
    /// its peers, and must not replace the copy.
    is_catching_up: bool,
    /// The node's data up to this slot needs no new copy.
    pub(super) covered: Slot,
}

impl SetAside {
    pub(super) fn new(disk: &dyn Snapshots) -> SetAside {
        SetAside { made_at: disk.set_aside_at(), ..SetAside::default() }
    }

    /// Starts a copy, once the node has applied all chosen entries.
    pub(super) fn begin(&mut self, node: &Node<impl World>, disk: &mut dyn Snapshots) {
        let slot = node.applied.slot();
        let is_early = self.failure.as_ref().is_some_and(|(at, _)| node.now() < *at + RETRY_AFTER);
        if self.writing.is_some() || is_early || slot < node.history.last() {
            return;
        }
        if self.is_catching_up {
            self.covered = slot;
            return;
        }
        let Some(snapshot) = node.applied.snapshot_or_head() else { return };
        let request = SetAsideRequest::Write(Box::new(snapshot), node.wall());
        if !planted!(NothingSetAside) && disk.set_aside(request) {
            (self.writing, self.made_at) = (Some(slot), Some(node.wall()));
        } else {
            self.finish(slot);
        }
    }

    fn finish(&mut self, slot: Slot) {
        self.covered = self.covered.max(slot);
        self.is_catching_up = true;
    }

    /// Notices when the node has caught up with a leader.
    pub(super) fn observe_progress(
        &mut self,
        node: &Node<impl World>,
        network: &Network<impl Peers>,
    ) {
        if self.is_catching_up
            && let Some(replica) = node.replica()
        {
            let status = replica.status();
            self.is_catching_up =
                status.leader.is_none() || status.chosen < newest_chosen(&status, network);
        }
    }

    pub(super) fn ended(&mut self, result: Result<(), String>, now: Duration) {
        let Some(slot) = self.writing.take() else { return };
        self.failure = result.err().map(|why| (now, why));
        if let Some((_, why)) = &self.failure {
            warn!(why, "cannot set the log and store aside; retrying");
            return;
        }
        self.finish(slot);
    }

    /// Removes the copy if it has expired, or if the log needs the space.
    pub(super) fn tick(
        &mut self,
        has_space: bool,
        node: &Node<impl World>,
        disk: &mut dyn Snapshots,
    ) {
        // A copy that is still needed fails again sooner than this.
        self.failure
            .take_if(|(at, _)| self.writing.is_none() && node.now() > *at + 2 * RETRY_AFTER);
        let is_due =
            |made_at: &mut Duration| !has_space || node.wall() >= made_at.saturating_add(KEPT_FOR);
        if self.writing.is_none() && self.made_at.take_if(is_due).is_some() {
            disk.set_aside(SetAsideRequest::Remove);
        }
    }

    /// Returns a description and a hint for the operator, while the copy keeps the node waiting.
    pub(super) fn problem(&self) -> Option<(String, String)> {
        let why = "this node is far behind, and sets its log and store aside before it catches up";
        match &self.failure {
            Some((_, error)) => Some((format!("{why}: {error}"), "check its disk".to_owned())),
            None => {
                self.writing.map(|_| (why.to_owned(), "wait until it has caught up".to_owned()))
            }
        }
    }
}

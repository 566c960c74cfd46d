//! Makes a node refuse reads and writes once it has been removed from the cluster, and prevents its
//! id from being reused.
//!
//! The leader ignores requests from a removed node. If the node did not refuse requests, its
//! clients would wait until their deadlines before failing over. A write that the node has already
//! forwarded to the leader may still be applied, so its outcome must be reported as unknown.
//!
//! After a restart, a node determines from its log whether it has been removed.

use crate::node::state::events::RequestError;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber, Genesis};
use paxos_ssh_core::paxos::replica::Replica;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::Duration;

/// Whether this node knows that it was removed, and since when.
#[derive(Debug)]
pub(crate) enum Removal {
    /// The node is joining, and has not yet seen the configuration that adds it.
    NeverMember,
    Member,
    /// When the node learned of its removal, on its own clock.
    Removed(Duration),
}

impl Removal {
    /// Derives the state from the log at startup.
    ///
    /// A node counts as removed if the newest configuration in its log does not list it. The
    /// exception is a log that holds only the cluster's first configuration, because every joining
    /// node starts with such a log.
    ///
    /// The result is temporarily wrong if a joining node restarts while it catches up, and its
    /// newest configuration is one from before it was added. The node then considers itself
    /// removed, and refuses requests until it receives the configuration that adds it.
    pub(crate) fn at_start(node: &Node<impl World>) -> Removal {
        match node.newest() {
            Some(newest) if newest.member(node.id()).is_some() => Removal::Member,
            Some(newest) if newest.number > ConfigurationNumber(1) => {
                Removal::Removed(Duration::ZERO)
            }
            _ => Removal::NeverMember,
        }
    }

    /// Updates the state from the newest configuration.
    pub(crate) fn update(&mut self, node: &Node<impl World>) {
        let Some(newest) = node.newest() else { return };
        let is_listed = || newest.removed().contains(&node.id());
        if newest.member(node.id()).is_some() {
            *self = Removal::Member;
        } else if matches!(self, Removal::Member)
            || (matches!(self, Removal::NeverMember) && is_listed())
        {
            *self = Removal::Removed(node.now());
        }
    }

    /// Returns whether the node already knew of its removal at `time`.
    pub(crate) fn was_known_at(&self, time: Duration) -> bool {
        matches!(self, Removal::Removed(since) if *since <= time)
    }
}

/// Prevents the ids of removed nodes from being reused, because certificates, votes and sessions
/// refer to these ids.
///
/// Each new configuration lists all removed ids. A configuration that was chosen below cluster
/// version 4 has no such list, so the first configuration and the recent ones are searched too.
pub(crate) struct RemovedIds {
    /// The members of the cluster's first configuration.
    founders: Vec<NodeId>,
}

impl RemovedIds {
    pub(crate) fn new(genesis: Option<&Genesis>) -> RemovedIds {
        let founders =
            genesis.into_iter().flat_map(|genesis| genesis.configuration.members().keys());
        RemovedIds { founders: founders.copied().collect() }
    }

    /// Adds the list of removed ids to `next`. Fails if `next` reuses a removed id for a new
    /// member.
    pub(crate) fn record(
        &self,
        next: Configuration,
        node: &Node<impl World>,
    ) -> Result<Configuration, Failure> {
        let Some(known) = node.replica().map(Replica::configurations) else { return Ok(next) };
        let newest = known.newest();
        let mut ever = known.members();
        ever.extend(self.founders.iter().chain(newest.removed()));
        let mut joining = next.members().keys().filter(|id| newest.member(**id).is_none());
        if let Some(id) = joining.find(|id| ever.contains(id)) {
            let message = format!("id {} belonged to a node that was removed", id.0);
            let hint = "give the node an id that has never been used, and an empty data directory";
            return Err(Failure::new(Code::ConditionFailed, message, hint));
        }
        Ok(next.with_removed(ever))
    }
}

/// Builds the error for a request that was definitely not applied.
pub(crate) fn refusal() -> RequestError {
    let why = "this node was removed from the cluster; nothing was applied: use another node";
    RequestError::NoQuorum(why.to_owned())
}

/// Builds the error for a write that had already been forwarded.
pub(crate) fn unknown_outcome() -> RequestError {
    let why = "this node was removed from the cluster while the write was in flight";
    RequestError::unknown_outcome(why)
}

//! Membership changes, which a client can request at any node.
//!
//! The node that received the request keeps resending it to the leader until the change takes
//! effect, the change is refused, or the client's deadline passes. The leader keeps no state per
//! request. Each time it receives the request, it checks whether the newest configuration already
//! includes the change. It is therefore safe to repeat a command. A request also survives a change
//! of leader, which is necessary when the request removes the leader.
//!
//! A request changes the membership at most once. The leader first responds with the number of the
//! current configuration. The node includes that number when it resends the request, and the leader
//! proposes the change only if that configuration is still the newest. A delayed request thus
//! cannot undo a later change.

mod address_check;
pub(crate) mod autopilot;
mod autopilot_rules;
mod checks;
pub mod contacts;

use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::member_call::{ChangeProgress, MemberMessage};
use crate::node::requests::removal::RemovedIds;
use crate::node::requests::table::{Expiring, Table};
use crate::node::state::events::{ChangeMembers, RequestError};
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use address_check::unreached;
use checks::{new_voter_with_bad_disk, reason_to_refuse, silent};
use contacts::{ContactList, Contacts};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber, Member};
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::leadership_transfer::Stays;
use paxos_ssh_core::paxos::members::change::{ChangeError, MemberChange};
use paxos_ssh_interface::command::show::answer::MembersChanged;
use paxos_ssh_interface::command::words::member_words::refusal;
use paxos_ssh_interface::log::info;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::Duration;
use tokio::sync::watch;

/// The maximum number of pending requests on one node. Changes are made one at a time and take a
/// fraction of a second, so a long queue means that a client is sending requests in a loop.
const CHANGES_WAITING_MAX: usize = 16;

/// How often the leader is polled for the progress of a change. A change takes a few round trips.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A pending membership change requested by a client of this node.
struct PendingChange {
    request: ChangeMembers,
    /// The configuration that the change is based on, as reported by the leader. The leader
    /// proposes the change only after this number is sent back to it. So while this is `None`,
    /// nothing has been changed.
    follows: Option<ConfigurationNumber>,
    /// When the leader was last polled.
    tried: Option<Duration>,
    /// Why the request is still waiting, for the timeout message.
    why: String,
}

impl Expiring for PendingChange {
    const NAME: &'static str = "membership changes";
    const WAITING_MAX: usize = CHANGES_WAITING_MAX;

    fn is_expired(&self, now: Duration) -> bool {
        self.request.deadline <= now
    }
}

/// The membership changes that are pending on this node.
pub(crate) struct Members {
    contacts: ContactList,
    removed: RemovedIds,
    waiting: Table<PendingChange>,
    /// The last change that this node proposed as leader, with the resulting configuration number.
    proposed: Option<(ConfigurationNumber, MemberChange)>,
}

impl Members {
    /// Builds the state from the log at startup.
    pub(crate) fn new(node: &Node<impl World>, removed: RemovedIds) -> Members {
        Members {
            contacts: ContactList::new(node),
            removed,
            waiting: Table::default(),
            proposed: None,
        }
    }

    /// Subscribes to the list of nodes to stay connected to.
    pub(crate) fn contacts(&self) -> watch::Receiver<Contacts> {
        self.contacts.subscribe()
    }

    /// Returns the number of pending requests, and its limit.
    pub(crate) fn depth(&self) -> Depth {
        self.waiting.depth()
    }

    /// Handles a client's request for a membership change.
    pub(crate) fn request(
        &mut self,
        request: ChangeMembers,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        if node.replica().is_none() {
            (request.reply)(Err(RequestError::no_genesis()));
        } else if self.waiting.is_full() {
            (request.reply)(Err(RequestError::Busy(format!(
                "{CHANGES_WAITING_MAX} membership changes are already queued on this node; \
                 nothing was changed: try again shortly"
            ))));
        } else {
            // The leader copies the token into its responses. The token is random because a counter
            // would start over after a restart, and a late response could then match the wrong
            // request.
            let token = node.random();
            let waiting = PendingChange { request, follows: None, tried: None, why: String::new() };
            self.waiting.insert(token, waiting);
            self.poll_leader(token, node, network);
        }
    }

    /// Handles a membership message from a peer.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: MemberMessage,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        match message {
            MemberMessage::Known(known) => self.contacts.on_known(from, known, node, network),
            // Ignore non-members: a removed node may not know of its removal yet.
            MemberMessage::BecomeVoter | MemberMessage::Change { .. } | MemberMessage::Space(_)
                if !node.is_member(from) => {}
            MemberMessage::Space(space) => {
                network.peers.on_space_report(from, space, node.now());
            }
            MemberMessage::BecomeVoter => node.become_voter(),
            MemberMessage::Change { token, follows, change } => {
                // Only the leader responds. The sender will learn who leads, and retry there.
                if let Some(progress) = self.lead(follows, &change, node, network) {
                    let progress = MemberMessage::Progress { token, progress };
                    network.send(&[from], PeerMessage::Members(progress));
                }
            }
            MemberMessage::Progress { token, progress } => {
                self.on_progress(token, progress, node, network);
            }
        }
    }

    /// Updates the contact list, and polls the leader about pending changes.
    pub(crate) fn tick(&mut self, node: &mut Node<impl World>, network: &mut Network<impl Peers>) {
        self.contacts.tick(node, network);
        let now = node.now();
        let is_due = |waiting: &PendingChange| {
            waiting.tried.is_none_or(|tried| now.saturating_sub(tried) >= POLL_INTERVAL)
        };
        let due = self.waiting.tokens(is_due);
        due.into_iter().for_each(|token| self.poll_leader(token, node, network));
    }

    /// Polls the leader, which may be this node, for the progress of a change.
    fn poll_leader(
        &mut self,
        token: u64,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let leader = node.replica().and_then(|replica| replica.status().leader);
        let Some(waiting) = self.waiting.get_mut(&token) else { return };
        waiting.tried = Some(node.now());
        let Some(leader) = leader else {
            waiting.why = "no leader is known".to_owned();
            return;
        };
        let follows = waiting.follows;
        let change = waiting.request.change.clone();
        if leader != node.id() {
            let request = MemberMessage::Change { token, follows, change };
            network.send(&[leader], PeerMessage::Members(request));
        } else if let Some(progress) = self.lead(follows, &change, node, network) {
            self.on_progress(token, progress, node, network);
        }
    }

    /// Handles the leader's report on the progress of a change.
    fn on_progress(
        &mut self,
        token: u64,
        progress: ChangeProgress,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let Some(waiting) = self.waiting.get_mut(&token) else { return };
        let outcome = match progress {
            ChangeProgress::Follows(number) => {
                // Keep the number from the first response. A response to a retry could have a newer
                // number, which would let this request undo a change that was made in between.
                if waiting.follows.is_none() {
                    waiting.follows = Some(number);
                    self.poll_leader(token, node, network);
                }
                return;
            }
            ChangeProgress::Waits(why) => {
                waiting.why = why;
                return;
            }
            ChangeProgress::Done(changed) => Ok(changed),
            ChangeProgress::Refused(failure) => Err(failure),
        };
        if let Some(waiting) = self.waiting.remove(&token) {
            (waiting.request.reply)(Ok(outcome));
        }
    }

    /// Fails the requests whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Duration) {
        for waiting in self.waiting.take_overdue(now) {
            let PendingChange { request, follows, why, .. } = waiting;
            let why = if why.is_empty() { "the leader did not respond" } else { &why };
            (request.reply)(Err(match follows {
                None => RequestError::NoQuorum(format!(
                    "timed out before the members were changed ({why}); try again"
                )),
                Some(_) => RequestError::UnknownOutcome(format!(
                    "the members may have been changed, or may still be ({why})"
                )),
            }));
        }
    }

    /// Advances a change by one step and returns its progress, or `None` if this node is not the
    /// leader.
    pub(crate) fn lead(
        &mut self,
        follows: Option<ConfigurationNumber>,
        change: &MemberChange,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> Option<ChangeProgress> {
        let replica = node.replica().filter(|replica| replica.is_leading())?;
        let Some(leads_in) = replica.leads_in() else {
            return Some(waits("the leader has just been elected"));
        };
        let newest = replica.configurations().newest();
        let number = newest.number;
        // To add a voter, the configuration needs its *voter generation*, the id of its log. Trust
        // the generation that a node last reported only while the node is responding, because a
        // silent node may have lost its log since.
        let responds = |id: NodeId| id == node.id() || network.responds(id, node.now());
        let voter = |id| if responds(id) { replica.generation_of(id) } else { None };
        let next = match change.next(replica.configurations(), voter) {
            Ok(Some(next)) => match self.removed.record(next, node) {
                Ok(next) => next,
                Err(failure) => return Some(ChangeProgress::Refused(failure)),
            },
            // `Ok(None)` means that the newest configuration already includes the change. The
            // change is done once that configuration has elected a leader.
            Ok(None) if leads_in == number && !replica.is_changing() => {
                let changed = MembersChanged { configuration: number, restart: None };
                return Some(ChangeProgress::Done(changed));
            }
            Ok(None) => return Some(waits("a leader is being elected among the new members")),
            Err(ChangeError::NoVoter(id)) => return Some(make_voter(id, node, network)),
            Err(error) => return Some(ChangeProgress::Refused(refusal(&error))),
        };
        if replica.is_changing() && !planted!(TwoChangesAtOnce) {
            // Wait if the change in progress is this very change. Refuse it otherwise.
            let is_this = self.proposed.as_ref() == Some(&(next.number, change.clone()));
            return Some(if is_this {
                waits("the acceptors are voting on the new members")
            } else {
                ChangeProgress::Refused(overtaken("another change is in progress"))
            });
        }
        if follows.is_some_and(|before| before != number) {
            let why = format!("another change came first: see configuration {}", number.0);
            return Some(ChangeProgress::Refused(overtaken(&why)));
        }
        if let Some(failure) = reason_to_refuse(&next, node, network) {
            return Some(ChangeProgress::Refused(failure));
        }
        if let Some(progress) = unreached(&next, node, network) {
            return Some(progress);
        }
        if let Some(name) = new_voter_with_bad_disk(&next, node, network) {
            return Some(waits(&format!("the disk of {name} is full or stalled")));
        }
        Some(match follows {
            None => ChangeProgress::Follows(number),
            Some(_) => self.propose(next, change, node),
        })
    }

    /// Proposes the configuration `next`. If this node is not a proposer in `next`, starts a
    /// leadership transfer instead.
    fn propose(
        &mut self,
        next: Configuration,
        change: &MemberChange,
        node: &mut Node<impl World>,
    ) -> ChangeProgress {
        let me = node.id();
        let Some((replica, effects)) = node.protocol() else { return waits("the node has no log") };
        let number = next.number;
        let proposes = |member: &Member| member.roles.proposer.is_some();
        if !next.member(me).is_some_and(proposes) {
            return match replica.request_transfer(None, effects) {
                Ok(()) => waits("leadership is moving to one of the remaining proposers"),
                Err(stays) => waits(&format!("leadership must move first: {}", obstacle(stays))),
            };
        }
        match replica.propose_configuration(next, effects) {
            Ok(()) => {
                info!(
                    configuration = number.0,
                    change = change.to_string(),
                    "proposing a membership change"
                );
                self.proposed = Some((number, change.clone()));
                waits("the acceptors are voting on the new members")
            }
            Err(refused) => waits(&refused.to_string()),
        }
    }
}

fn waits(why: &str) -> ChangeProgress {
    ChangeProgress::Waits(why.to_owned())
}

/// Describes why leadership cannot be transferred yet.
fn obstacle(stays: Stays) -> String {
    match stays {
        Stays::NoLeader | Stays::NoSuccessor => "no other proposer can lead now".to_owned(),
        Stays::Unelectable { heard, needed } => {
            format!("an election needs {needed} acceptors, but only {heard} responded")
        }
    }
}

/// Builds the refusal for a change that conflicts with another change.
fn overtaken(why: &str) -> Failure {
    let message = format!("the members were not changed: {why}");
    Failure::new(Code::Busy, message, "check \"paxos members\", then retry the command")
}

/// Instructs a node to prepare its log for voting, and returns the progress to report.
fn make_voter(
    id: NodeId,
    node: &mut Node<impl World>,
    network: &mut Network<impl Peers>,
) -> ChangeProgress {
    if let Some((replica, _)) = node.protocol() {
        // Send the node a heartbeat, because its response carries its voter generation.
        replica.greet(id);
    }
    if id == node.id() {
        node.become_voter();
    } else if network.responds(id, node.now()) {
        network.send(&[id], PeerMessage::Members(MemberMessage::BecomeVoter));
    } else {
        return ChangeProgress::Refused(silent(id, &node.name(id), node, network));
    }
    waits(&format!("{} is becoming a voter", node.name(id)))
}

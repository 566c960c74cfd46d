//! Changes of the members, as clients of any node ask for them.
//!
//! The node that took the request asks the leader, again and again, until the change is in force,
//! is refused, or the client's deadline passes. The leader remembers no request: it compares the
//! change with the newest configuration each time. So a change of leader in the middle does no
//! harm, also when the change itself brings it about, and repeating a command does none.
//!
//! A request changes the members once at most. The leader first names the configuration that the
//! change would follow, and proposes it for that one alone: a question that comes late cannot undo
//! what was decided since.

mod address_check;
pub(crate) mod autopilot;
mod autopilot_rules;
mod checks;
pub mod contacts;

use crate::node::requests::removal::RemovedIds;
use crate::node::requests::table::{Table, Waits};
use crate::node::state::events::{ChangeMembers, RequestError};
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::paxos::ballot::NodeId;
use crate::paxos::configuration::{Configuration, ConfigurationNumber, Member};
use crate::paxos::depths::Depth;
use crate::paxos::leadership_transfer::Stays;
use crate::paxos::members::change::{ChangeError, MemberChange};
use crate::store::versions::SNAPSHOTS_VERSION;
use crate::wire::error::{Code, Failure};
use crate::wire::peer::envelope::PeerMessage;
use crate::wire::peer::member_call::{ChangeProgress, MemberMessage, MembersChanged};
use crate::wire::words::member_words::refusal;
use address_check::unreached;
use checks::{idle_voter, objection, silent};
use contacts::{ContactList, Contacts};
use std::time::Duration;
use tokio::sync::watch;
use tracing::info;

/// Requests that may wait at one node. One change is made at a time, within a fraction of a second:
/// more than a few mean that a program asks in a loop.
const CHANGES_WAITING_MAX: usize = 16;

/// How often the leader is asked how a change stands. A change takes a few round trips.
const ASK_EVERY: Duration = Duration::from_millis(20);

/// A request of a client of this node.
struct Waiting {
    asked: ChangeMembers,
    /// Which configuration the change follows, once the leader has said so. It may have been made
    /// from then on.
    follows: Option<ConfigurationNumber>,
    tried: Option<Duration>,
    /// What it waits for.
    why: String,
}

impl Waits for Waiting {
    const NAME: &'static str = "changes of the members";
    const WAITING_MAX: usize = CHANGES_WAITING_MAX;

    fn is_over(&self, now: Duration) -> bool {
        self.asked.deadline <= now
    }
}

/// The changes of the members that wait at this node.
pub(crate) struct Members {
    contacts: ContactList,
    removed: RemovedIds,
    waiting: Table<Waiting>,
    /// What this node, leading, proposed last.
    proposed: Option<(ConfigurationNumber, MemberChange)>,
}

impl Members {
    /// As the log of a node that starts says.
    pub(crate) fn new(node: &Node<impl World>, removed: RemovedIds) -> Members {
        Members {
            contacts: ContactList::new(node),
            removed,
            waiting: Table::default(),
            proposed: None,
        }
    }

    /// Whether the members can change, as far as this node knows the cluster's version.
    pub(crate) fn may_change(&self, node: &Node<impl World>) -> Option<bool> {
        self.contacts.may_change(node)
    }

    /// The nodes to keep links to.
    pub(crate) fn contacts(&self) -> watch::Receiver<Contacts> {
        self.contacts.subscribe()
    }

    /// Whether the cluster's version allows messages about the members.
    pub(crate) fn may_tell(&self, node: &Node<impl World>) -> bool {
        self.contacts.may_change(node) == Some(true)
    }

    /// How many requests wait.
    pub(crate) fn depth(&self) -> Depth {
        self.waiting.depth()
    }

    /// A client of this node wants other members.
    pub(crate) fn request(
        &mut self,
        asked: ChangeMembers,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        if node.replica().is_none() {
            (asked.reply)(Err(RequestError::no_genesis()));
        } else if self.contacts.may_change(node) == Some(false) {
            (asked.reply)(Ok(Err(too_old())));
        } else if self.waiting.is_full() {
            (asked.reply)(Err(RequestError::Busy(format!(
                "{CHANGES_WAITING_MAX} changes of the members wait at this node already; nothing \
                 was changed: try again shortly"
            ))));
        } else {
            // Random, so that answers to an earlier life of this process match no request.
            let token = node.random();
            let waiting = Waiting { asked, follows: None, tried: None, why: String::new() };
            self.waiting.insert(token, waiting);
            self.ask(token, node, network);
        }
    }

    /// Another node says something about the members.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: MemberMessage,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        self.contacts.heard();
        match message {
            MemberMessage::Known(known) => self.contacts.on_known(from, known, node, network),
            // A node that was removed may not know it yet.
            MemberMessage::BecomeVoter | MemberMessage::Change { .. } | MemberMessage::Space(_)
                if !node.is_member(from) => {}
            MemberMessage::Space(space) => {
                network.outlook.told_of_space(from, space, node.now());
            }
            MemberMessage::BecomeVoter => node.become_voter(),
            MemberMessage::Change { token, follows, change } => {
                // A node that does not lead says nothing: the one that asks learns who does.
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

    /// A tick passed.
    pub(crate) fn tick(&mut self, node: &mut Node<impl World>, network: &mut Network<impl Peers>) {
        self.contacts.tick(node, network);
        let now = node.now();
        let is_due = |waiting: &Waiting| {
            waiting.tried.is_none_or(|tried| now.saturating_sub(tried) >= ASK_EVERY)
        };
        let due = self.waiting.tokens(is_due);
        due.into_iter().for_each(|token| self.ask(token, node, network));
    }

    /// Asks the leader, be it this node or another, how a change stands.
    fn ask(&mut self, token: u64, node: &mut Node<impl World>, network: &mut Network<impl Peers>) {
        let leader = node.replica().and_then(|replica| replica.status().leader);
        let may_change = self.contacts.may_change(node) == Some(true);
        let Some(waiting) = self.waiting.get_mut(&token) else { return };
        waiting.tried = Some(node.now());
        let Some(leader) = leader.filter(|_| may_change) else {
            waiting.why = if may_change {
                "no leader is known".to_owned()
            } else {
                "this node does not know the cluster's version yet".to_owned()
            };
            return;
        };
        let (follows, change) = (waiting.follows, waiting.asked.change.clone());
        if leader != node.id() {
            let asked = MemberMessage::Change { token, follows, change };
            network.send(&[leader], PeerMessage::Members(asked));
        } else if let Some(progress) = self.lead(follows, &change, node, network) {
            self.on_progress(token, progress, node, network);
        }
    }

    /// The leader says how a change stands.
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
                // The first answer counts: later ones may be to a repetition of the question.
                if waiting.follows.is_none() {
                    waiting.follows = Some(number);
                    self.ask(token, node, network);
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
            (waiting.asked.reply)(Ok(outcome));
        }
    }

    /// Refuses the requests whose time is up.
    pub(crate) fn expire(&mut self, now: Duration) {
        for waiting in self.waiting.take_overdue(now) {
            let Waiting { asked, follows, why, .. } = waiting;
            let why = if why.is_empty() { "the leader did not answer" } else { &why };
            (asked.reply)(Err(match follows {
                None => RequestError::NoQuorum(format!(
                    "the members were not changed before the deadline ({why}); try again"
                )),
                Some(_) => RequestError::UnknownOutcome(format!(
                    "the members may have been changed, or may still be ({why})"
                )),
            }));
        }
    }

    /// Makes a change, as leader, one step further; none on a node that does not lead.
    pub(crate) fn lead(
        &mut self,
        follows: Option<ConfigurationNumber>,
        change: &MemberChange,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> Option<ChangeProgress> {
        let replica = node.replica().filter(|replica| replica.is_leading())?;
        let Some(leads_in) = replica.leads_in() else {
            return Some(waits("the leader was elected just now"));
        };
        let newest = replica.configurations().newest();
        let number = newest.number;
        // What a silent node said last may be of a log that is lost by now.
        let answers = |id: NodeId| id == node.id() || network.answers(id, node.now());
        let voter = |id| replica.generation_of(id).filter(|_| answers(id));
        let next = match change.next(replica.configurations(), voter) {
            Ok(Some(next)) => match self.removed.record(next, node) {
                Ok(next) => next,
                Err(failure) => return Some(ChangeProgress::Refused(failure)),
            },
            Ok(None) if leads_in == number && !replica.is_changing() => {
                let changed = MembersChanged { configuration: number, restart: None };
                return Some(ChangeProgress::Done(changed));
            }
            Ok(None) => return Some(waits("a leader is being elected among the new members")),
            Err(ChangeError::NoVoter(id)) => return Some(make_voter(id, node, network)),
            Err(error) => return Some(ChangeProgress::Refused(refusal(&error))),
        };
        if replica.is_changing() && !planted!(TwoChangesAtOnce) {
            let is_this = self.proposed.as_ref() == Some(&(next.number, change.clone()));
            return Some(if is_this {
                waits("the acceptors vote on the new members")
            } else {
                ChangeProgress::Refused(overtaken("another change is under way"))
            });
        }
        if follows.is_some_and(|before| before != number) {
            let why = format!("another change came first: see configuration {}", number.0);
            return Some(ChangeProgress::Refused(overtaken(&why)));
        }
        if let Some(failure) = objection(&next, node, network) {
            return Some(ChangeProgress::Refused(failure));
        }
        if let Some(progress) = unreached(&next, node, network) {
            return Some(progress);
        }
        if let Some(name) = idle_voter(&next, node, network) {
            return Some(waits(&format!("the disk of {name} is full, or does not finish a write")));
        }
        Some(match follows {
            None => ChangeProgress::Follows(number),
            Some(_) => self.propose(next, change, node),
        })
    }

    /// Proposes a configuration, or hands leadership over first if this node does not lead in it.
    fn propose(
        &mut self,
        next: Configuration,
        change: &MemberChange,
        node: &mut Node<impl World>,
    ) -> ChangeProgress {
        let me = node.id();
        let Some((replica, effects)) = node.protocol() else { return waits("it has no log") };
        let number = next.number;
        let proposes = |member: &Member| member.roles.proposer.is_some();
        if !next.member(me).is_some_and(proposes) {
            return match replica.request_transfer(None, effects) {
                Ok(()) => waits("leadership moves to a proposer that stays"),
                Err(stays) => waits(&format!("leadership must move first: {}", obstacle(stays))),
            };
        }
        match replica.propose_configuration(next, effects) {
            Ok(()) => {
                info!(configuration = number.0, ?change, "proposes other members");
                self.proposed = Some((number, change.clone()));
                waits("the acceptors vote on the new members")
            }
            Err(refused) => waits(&refused.to_string()),
        }
    }
}

fn waits(why: &str) -> ChangeProgress {
    ChangeProgress::Waits(why.to_owned())
}

/// Why leadership cannot move yet.
fn obstacle(stays: Stays) -> String {
    match stays {
        Stays::NoLeader | Stays::NoSuccessor => "no other proposer can lead now".to_owned(),
        Stays::Unelectable { heard, needed } => {
            format!("an election takes {needed} acceptors, and {heard} answer")
        }
    }
}

fn too_old() -> Failure {
    let message = format!("members change only from cluster version {SNAPSHOTS_VERSION} on");
    Failure::new(Code::ConditionFailed, message, "raise the version: `paxos-ctl upgrade --raise`")
}

fn overtaken(why: &str) -> Failure {
    let message = format!("the members were not changed: {why}");
    Failure::new(Code::Busy, message, "look at \"paxos members\", and repeat the command")
}

/// Has a node become a voter, and says what the change waits for.
fn make_voter(
    id: NodeId,
    node: &mut Node<impl World>,
    network: &mut Network<impl Peers>,
) -> ChangeProgress {
    if let Some((replica, _)) = node.protocol() {
        // Its answer to a heartbeat says which voter it is.
        replica.greet(id);
    }
    if id == node.id() {
        node.become_voter();
    } else if network.answers(id, node.now()) {
        network.send(&[id], PeerMessage::Members(MemberMessage::BecomeVoter));
    } else {
        return ChangeProgress::Refused(silent(&node.name(id), node));
    }
    waits(&format!("{} becomes a voter", node.name(id)))
}

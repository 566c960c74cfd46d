//! The encoding of peer messages about membership: member lists, requests for membership changes,
//! and reports that a node is low on memory or disk space.
//!
//! These messages are not part of Paxos, and may be lost or duplicated. They can request a
//! membership change, but a change takes effect only through the replicated log.

use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_interface::command::show::answer::MembersChanged;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde::{Deserialize, Serialize};

const MEMBERS: &str = "membership message";

/// The format version. There is only one so far.
const VERSION: u8 = 1;

// The *kind* byte identifies a message's type. Its values must be unique among all peer messages,
// including those of other modules.
const KNOWN: u8 = 64;
const CHANGE: u8 = 65;
const PROGRESS: u8 = 66;
const BECOME_VOTER: u8 = 67;
const SPACE: u8 = 68;

/// This module decodes the kinds from `FIRST_KIND` to [`LAST_KIND`].
pub(super) const FIRST_KIND: u8 = KNOWN;
pub(super) const LAST_KIND: u8 = SPACE;

// The kinds of `WireChange`.
const ADD: u8 = 0;
const PROMOTE: u8 = 1;
const DEMOTE: u8 = 2;
const REMOVE: u8 = 3;
const REPLACE: u8 = 4;
const ADDRESS: u8 = 5;
const QUORUMS: u8 = 6;

// The kinds of `WireProgress`.
const FOLLOWS: u8 = 0;
const WAITS: u8 = 1;
const DONE: u8 = 2;
const REFUSED: u8 = 3;

// The bits in a set of roles.
const LEARNER: u64 = 1;
const ACCEPTOR: u64 = 2;
const PROPOSER: u64 = 4;

/// A member's identity and address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberAddress {
    /// The member's node id.
    pub id: NodeId,
    /// The member's name.
    pub name: String,
    /// The member's address, as `host:port`.
    pub address: String,
}

/// The sender's view of the cluster's membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownMembers {
    /// The newest configuration that the sender knows.
    pub configuration: ConfigurationNumber,
    /// The slot up to which the sender knows that all slots are chosen.
    pub chosen: Slot,
    /// Whether the sender keeps a copy of the key-value store.
    pub keeps_store: bool,
    /// The members of `configuration` that have a Paxos role.
    pub members: Vec<MemberAddress>,
}

/// A node's remaining capacity for data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberSpace {
    /// The memory used by the node's store, in bytes, or 0 if the node stores no data.
    pub store_bytes: u64,
    /// The memory limit of the node's store, in bytes, or 0 if the node stores no data.
    pub store_bytes_max: u64,
    /// Whether the node's disk has enough free space for the next log segment.
    pub has_disk: bool,
}

/// The state of a membership change at the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeProgress {
    /// The change is valid, but has not been started. Holds the number of the configuration that
    /// would be changed. To start the change, the requesting node must resend
    /// `MemberMessage::Change` with this number in the field `follows`.
    Follows(ConfigurationNumber),
    /// The change is in progress or cannot be proposed yet, for the given reason.
    Waits(String),
    /// The change has taken effect.
    Done(MembersChanged),
    /// The change is refused.
    Refused(Failure),
}

/// A peer message about membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberMessage {
    /// The members that the sender knows.
    Known(KnownMembers),
    /// Asks the leader to change the membership.
    Change {
        /// A request id, which the leader copies into its response.
        token: u64,
        /// The number of the configuration to change. It is `None` in the first request, and the
        /// leader responds with the number to use. The leader changes only the configuration with
        /// this number. A successful change creates a new number, so a retried request cannot take
        /// effect twice.
        follows: Option<ConfigurationNumber>,
        /// The requested change.
        change: MemberChange,
    },
    /// The leader's response to `Change`.
    Progress {
        /// The request's token.
        token: u64,
        /// The state of the change.
        progress: ChangeProgress,
    },
    /// Tells a node to create a *voter generation*, in preparation for its promotion to acceptor. A
    /// voter generation is a random id of the node's log. A vote counts only if it carries the
    /// generation listed in the configuration, so a node that loses its log cannot keep voting.
    BecomeVoter,
    /// Reports the sender's capacity. A node sends it while it is low on memory or disk space, and
    /// for a short time after the shortage has ended.
    Space(MemberSpace),
}

/// Fields: id, name, address.
#[derive(Serialize, Deserialize)]
struct WireAddress<'a>(u64, &'a str, &'a str);

/// Fields: configuration number, chosen slot, `keeps_store`, members.
#[derive(Serialize, Deserialize)]
struct WireKnown<'a>(u64, u64, bool, #[serde(borrow)] Vec<WireAddress<'a>>);

/// Fields: kind, name, address, and two integers. Depending on the kind, the integers hold a node
/// id, a bit set of roles, or the two quorum sizes.
#[derive(Serialize, Deserialize)]
struct WireChange<'a>(u8, &'a str, &'a str, u64, u64);

/// The encoded form of `MemberMessage::Change`. Fields: token, `follows`, change.
#[derive(Serialize, Deserialize)]
struct WireChangeRequest<'a>(u64, Option<u64>, #[serde(borrow)] WireChange<'a>);

/// Fields: token, kind, configuration number, and three strings. The strings depend on the kind:
///
/// * `WAITS`: the first string is the reason for waiting.
/// * `DONE`: the first string is the member to restart, if any.
/// * `REFUSED`: the strings are the error code, the message and the hint.
#[derive(Serialize, Deserialize)]
struct WireProgress<'a>(u64, u8, u64, &'a str, &'a str, &'a str);

fn bits(roles: RoleSet) -> u64 {
    let bit = |has: bool, bit: u64| if has { bit } else { 0 };
    bit(roles.learner, LEARNER) | bit(roles.acceptor, ACCEPTOR) | bit(roles.proposer, PROPOSER)
}

fn roles(bits: u64) -> Result<RoleSet, DecodeError> {
    let has = |bit: u64| bits & bit != 0;
    if bits <= LEARNER | ACCEPTOR | PROPOSER {
        Ok(RoleSet { learner: has(LEARNER), acceptor: has(ACCEPTOR), proposer: has(PROPOSER) })
    } else {
        Err(DecodeError::invalid(MEMBERS, "it contains an unknown role"))
    }
}

impl<'a> From<&'a MemberChange> for WireChange<'a> {
    fn from(change: &'a MemberChange) -> WireChange<'a> {
        match change {
            MemberChange::Add { name, id, address } => WireChange(ADD, name, address, id.0, 0),
            MemberChange::Promote { name, to } => WireChange(PROMOTE, name, "", bits(*to), 0),
            MemberChange::Demote { name, to } => WireChange(DEMOTE, name, "", bits(*to), 0),
            MemberChange::Remove { name } => WireChange(REMOVE, name, "", 0, 0),
            MemberChange::Replace { name } => WireChange(REPLACE, name, "", 0, 0),
            MemberChange::Address { name, address } => WireChange(ADDRESS, name, address, 0, 0),
            MemberChange::Quorums { phase1, phase2 } => {
                WireChange(QUORUMS, "", "", u64::from(*phase1), u64::from(*phase2))
            }
        }
    }
}

impl WireChange<'_> {
    fn check(self) -> Result<MemberChange, DecodeError> {
        let WireChange(kind, name, address, first, second) = self;
        let name = name.to_owned();
        let address = address.to_owned();
        let size = |size| u16::try_from(size).map_err(|error| DecodeError::invalid(MEMBERS, error));
        Ok(match kind {
            ADD => MemberChange::Add { name, id: NodeId(first), address },
            PROMOTE => MemberChange::Promote { name, to: roles(first)? },
            DEMOTE => MemberChange::Demote { name, to: roles(first)? },
            REMOVE => MemberChange::Remove { name },
            REPLACE => MemberChange::Replace { name },
            ADDRESS => MemberChange::Address { name, address },
            QUORUMS => MemberChange::Quorums { phase1: size(first)?, phase2: size(second)? },
            _ => return Err(DecodeError::invalid(MEMBERS, "it requests an unknown change")),
        })
    }
}

fn wire_progress(token: u64, progress: &ChangeProgress) -> WireProgress<'_> {
    match progress {
        ChangeProgress::Follows(number) => WireProgress(token, FOLLOWS, number.0, "", "", ""),
        ChangeProgress::Waits(why) => WireProgress(token, WAITS, 0, why, "", ""),
        ChangeProgress::Done(MembersChanged { configuration, restart }) => {
            let restart = restart.as_deref().unwrap_or_default();
            WireProgress(token, DONE, configuration.0, restart, "", "")
        }
        ChangeProgress::Refused(Failure { code, message, hint, .. }) => {
            WireProgress(token, REFUSED, 0, code.general().name(), message, hint)
        }
    }
}

impl WireProgress<'_> {
    fn check(self) -> Result<MemberMessage, DecodeError> {
        let WireProgress(token, kind, number, first, message, hint) = self;
        let configuration = ConfigurationNumber(number);
        let text = first.to_owned();
        let progress = match kind {
            FOLLOWS => ChangeProgress::Follows(configuration),
            WAITS => ChangeProgress::Waits(text),
            DONE => {
                let restart = Some(text).filter(|name| !name.is_empty());
                ChangeProgress::Done(MembersChanged { configuration, restart })
            }
            REFUSED if !hint.is_empty() => {
                // A newer node may send an error code that this version does not know.
                let code = Code::from_name(first).unwrap_or(Code::Internal);
                ChangeProgress::Refused(Failure::new(code, message, hint))
            }
            _ => return Err(DecodeError::invalid(MEMBERS, "its progress state is unknown")),
        };
        Ok(MemberMessage::Progress { token, progress })
    }
}

pub(super) fn encode_members(message: &MemberMessage, out: &mut Vec<u8>) {
    match message {
        MemberMessage::Known(KnownMembers { configuration, chosen, keeps_store, members }) => {
            let members = members.iter();
            let members = members.map(|at| WireAddress(at.id.0, &at.name, &at.address)).collect();
            let fields = WireKnown(configuration.0, chosen.0, *keeps_store, members);
            encode(VERSION, KNOWN, &fields, out);
        }
        MemberMessage::Change { token, follows, change } => {
            let follows = follows.map(|number| number.0);
            encode(VERSION, CHANGE, &WireChangeRequest(*token, follows, change.into()), out);
        }
        MemberMessage::Progress { token, progress } => {
            encode(VERSION, PROGRESS, &wire_progress(*token, progress), out);
        }
        MemberMessage::BecomeVoter => encode(VERSION, BECOME_VOTER, &(), out),
        MemberMessage::Space(MemberSpace { store_bytes, store_bytes_max, has_disk }) => {
            encode(VERSION, SPACE, &(store_bytes, store_bytes_max, has_disk), out);
        }
    }
}

pub(super) fn decode_members(input: &[u8]) -> Result<MemberMessage, DecodeError> {
    let (kind, fields) = split(MEMBERS, VERSION, input)?;
    Ok(match kind {
        KNOWN => {
            let WireKnown(configuration, chosen, keeps_store, members) = decode(MEMBERS, fields)?;
            let member = |WireAddress(id, name, address)| MemberAddress {
                id: NodeId(id),
                name: name.to_owned(),
                address: address.to_owned(),
            };
            MemberMessage::Known(KnownMembers {
                configuration: ConfigurationNumber(configuration),
                chosen: Slot(chosen),
                keeps_store,
                members: members.into_iter().map(member).collect(),
            })
        }
        CHANGE => {
            let WireChangeRequest(token, follows, change) = decode(MEMBERS, fields)?;
            let follows = follows.map(ConfigurationNumber);
            MemberMessage::Change { token, follows, change: change.check()? }
        }
        PROGRESS => decode::<WireProgress>(MEMBERS, fields)?.check()?,
        BECOME_VOTER => {
            decode::<()>(MEMBERS, fields)?;
            MemberMessage::BecomeVoter
        }
        SPACE => {
            let (store_bytes, store_bytes_max, has_disk) = decode(MEMBERS, fields)?;
            MemberMessage::Space(MemberSpace { store_bytes, store_bytes_max, has_disk })
        }
        found => return Err(DecodeError::Kind { what: MEMBERS, found }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(message: &MemberMessage) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_members(message, &mut bytes);
        bytes
    }

    #[test]
    fn the_layout_is_stable() {
        let address = |id, name: &str, address: &str| MemberAddress {
            id: NodeId(id),
            name: name.to_owned(),
            address: address.to_owned(),
        };
        let known = KnownMembers {
            configuration: ConfigurationNumber(2),
            chosen: Slot(7),
            keeps_store: true,
            members: vec![address(3, "a", "b")],
        };
        let change = MemberChange::Quorums { phase1: 3, phase2: 1 };
        let change = MemberMessage::Change { token: 9, follows: None, change };
        let progress = ChangeProgress::Follows(ConfigurationNumber(2));
        let space = MemberSpace { store_bytes: 9, store_bytes_max: 10, has_disk: true };
        let layouts: [(MemberMessage, &[u8]); 5] = [
            (
                MemberMessage::Known(known),
                &[1, 64, 0x94, 2, 7, 0xc3, 0x91, 0x93, 3, 0xa1, b'a', 0xa1, b'b'],
            ),
            (change, &[1, 65, 0x93, 9, 0xc0, 0x95, 6, 0xa0, 0xa0, 3, 1]),
            (
                MemberMessage::Progress { token: 9, progress },
                &[1, 66, 0x96, 9, 0, 2, 0xa0, 0xa0, 0xa0],
            ),
            (MemberMessage::BecomeVoter, &[1, 67, 0xc0]),
            (MemberMessage::Space(space), &[1, 68, 0x93, 9, 10, 0xc3]),
        ];
        for (message, layout) in layouts {
            assert_eq!(encoded(&message), layout, "{message:?}");
            assert_eq!(decode_members(layout), Ok(message));
        }
    }

    #[test]
    fn changes_and_their_progress_round_trip() {
        let name = || "node4".to_owned();
        let address = || "h:7022".to_owned();
        let to = RoleSet { learner: true, acceptor: false, proposer: true };
        let follows = Some(ConfigurationNumber(4));
        let changes = [
            MemberChange::Add { name: name(), id: NodeId(4), address: address() },
            MemberChange::Promote { name: name(), to },
            MemberChange::Demote { name: name(), to: RoleSet::default() },
            MemberChange::Remove { name: name() },
            MemberChange::Replace { name: name() },
            MemberChange::Address { name: name(), address: address() },
        ];
        let changes = changes.map(|change| MemberMessage::Change { token: 1, follows, change });
        let done = |restart| MembersChanged { configuration: ConfigurationNumber(5), restart };
        let progress = [
            ChangeProgress::Waits("for something".to_owned()),
            ChangeProgress::Done(done(None)),
            ChangeProgress::Done(done(Some(name()))),
            ChangeProgress::Refused(Failure::new(Code::Busy, "no", "wait")),
        ];
        let progress = progress.map(|progress| MemberMessage::Progress { token: 1, progress });
        for message in changes.into_iter().chain(progress) {
            assert_eq!(decode_members(&encoded(&message)), Ok(message));
        }
    }

    #[test]
    fn invalid_messages_are_refused() {
        let change = |kind, first| {
            let mut bytes = Vec::new();
            let change = WireChange(kind, "n", "", first, 0);
            encode(VERSION, CHANGE, &WireChangeRequest(1, None, change), &mut bytes);
            decode_members(&bytes)
        };
        for refused in [change(PROMOTE, 8), change(QUORUMS, 1 << 16), change(QUORUMS + 1, 0)] {
            assert!(matches!(refused, Err(DecodeError::Invalid { .. })), "{refused:?}");
        }
        let mut bytes = Vec::new();
        encode(VERSION, PROGRESS, &WireProgress(1, REFUSED, 0, "busy", "no", ""), &mut bytes);
        assert!(decode_members(&bytes).is_err(), "a refusal has a hint");
    }
}

//! The file for an unsafe recovery, which forces a new configuration after a permanent loss of
//! quorum; see [`paxos_ssh_core::paxos::members::unsafe_recovery`]. `paxos-ctl` writes the file for
//! one surviving node. That node applies it, and the cluster continues from that node's log.
//!
//! The file is YAML so that operators can read it. Votes are stored as base64-encoded log records.

use super::members::{self, MemberText};
use super::record::{decode_record, encode_record};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
use paxos_ssh_core::paxos::members::unsafe_recovery::UnsafeRecovery;
use paxos_ssh_core::paxos::message::Vote;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_interface::advice::Advise;
use paxos_ssh_interface::files::yaml;
use serde::{Deserialize, Serialize};

/// The file's name in the data directory.
pub const RECOVERY_FILE: &str = "decree.yaml";

/// The format version. There is only one so far.
const RECOVERY_VERSION: u32 = 1;

/// Why a recovery file cannot be used.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("cannot use the recovery file: {0}; {hint}", hint = self.hint())]
pub struct RecoveryFileError(String);

impl Advise for RecoveryFileError {
    fn hint(&self) -> String {
        "use the file that the controller wrote, unchanged".into()
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RecoveryText {
    version: u32,
    cluster_id: String,
    /// The last slot that the recovered cluster keeps from the old log.
    last: u64,
    configuration: u64,
    phase1: u16,
    phase2: u16,
    members: Vec<MemberText>,
    /// The ids of removed nodes. This field requires cluster version 4.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    removed: Vec<u64>,
    votes: Vec<String>,
}

/// Encodes a recovery file as YAML.
///
/// # Errors
/// Fails if the value cannot be serialized. This never happens for a value that [`decode_recovery`]
/// could have returned.
pub fn encode_recovery(recovery: &UnsafeRecovery<Bytes>) -> Result<String, RecoveryFileError> {
    let (phase1, phase2) = members::sizes(&recovery.configuration).map_err(RecoveryFileError)?;
    let text = RecoveryText {
        version: RECOVERY_VERSION,
        cluster_id: recovery.cluster.to_string(),
        last: recovery.last.0,
        configuration: recovery.configuration.number.0,
        phase1,
        phase2,
        members: members::texts(&recovery.configuration),
        removed: recovery.configuration.removed().iter().map(|id| id.0).collect(),
        votes: recovery
            .votes
            .iter()
            .map(|vote| BASE64_STANDARD.encode(encode_vote(vote)))
            .collect(),
    };
    serde_saphyr::to_string(&text).map_err(|error| RecoveryFileError(error.to_string()))
}

/// Parses a recovery file.
///
/// # Errors
/// Fails if the text is not YAML in the expected format, or has an invalid configuration or vote.
pub fn decode_recovery(text: &str) -> Result<UnsafeRecovery<Bytes>, RecoveryFileError> {
    let text: RecoveryText =
        yaml::deserialize(text).map_err(|error| RecoveryFileError(error.to_string()))?;
    if text.version != RECOVERY_VERSION {
        let found = text.version;
        return Err(RecoveryFileError(format!("unsupported version {found} (expected 1)")));
    }
    let number = ConfigurationNumber(text.configuration);
    let sizes = (text.phase1, text.phase2);
    let configuration = members::configuration(number, sizes, text.members);
    let mut votes = Vec::new();
    for vote in &text.votes {
        let bytes = BASE64_STANDARD.decode(vote);
        let bytes = bytes
            .map_err(|error| RecoveryFileError(format!("invalid base64 in a vote: {error}")))?;
        votes.push(decode_vote(&Bytes::from(bytes)).map_err(RecoveryFileError)?);
    }
    Ok(UnsafeRecovery {
        cluster: members::cluster_id(&text.cluster_id).map_err(RecoveryFileError)?,
        configuration: configuration
            .map_err(RecoveryFileError)?
            .with_removed(text.removed.into_iter().map(NodeId)),
        last: Slot(text.last),
        votes,
    })
}

/// Encodes a vote as a log record.
pub fn encode_vote(vote: &Vote<Bytes>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_record(&Record::Accepted(vote.clone()), &mut bytes);
    bytes
}

/// Decodes a vote from a log record.
///
/// # Errors
/// Fails if the bytes are not a valid `Accepted` record.
pub fn decode_vote(bytes: &Bytes) -> Result<Vote<Bytes>, String> {
    match decode_record(bytes) {
        Ok(Record::Accepted(vote)) => Ok(vote),
        Ok(_) => Err("a record among the votes is not a vote".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::{
        Ballot, Incarnation, NodeId, ProposalNumber, VoterGeneration,
    };
    use paxos_ssh_core::paxos::ballot::{ClusterId, ProposerId};
    use paxos_ssh_core::paxos::configuration::{Configuration, Member, Roles};
    use paxos_ssh_core::paxos::message::Entry;
    use paxos_ssh_core::paxos::message::Payload;
    use paxos_ssh_core::paxos::quorum::QuorumSystem;
    use std::sync::Arc;

    fn recovery() -> UnsafeRecovery<Bytes> {
        let roles = Roles {
            proposer: ProposerId::new(1).ok(),
            acceptor: Some(VoterGeneration(u64::MAX - 1)),
            learner: true,
        };
        let member = Member { name: "n1".into(), address: "127.0.0.1:1".into(), roles };
        let members = [(NodeId(1), member)].into();
        let majority = QuorumSystem::majority(1);
        let number = ConfigurationNumber(2);
        let payload = Payload::Command(Bytes::from_static(b"\x00\xffx"));
        let vote = Vote {
            slot: Slot(9),
            ballot: Ballot { number: ProposalNumber::from_raw(301), incarnation: Incarnation(7) },
            entry: Arc::new(Entry { payload, ..Entry::noop() }),
        };
        UnsafeRecovery {
            cluster: ClusterId(u128::MAX - 1),
            configuration: Configuration::new(number, members, majority.unwrap()).unwrap(),
            last: Slot(u64::MAX - 9),
            votes: vec![vote],
        }
    }

    #[test]
    fn a_recovery_file_round_trips() {
        let text = encode_recovery(&recovery()).unwrap();
        assert_eq!(decode_recovery(&text).as_ref(), Ok(&recovery()), "{text}");
    }

    #[test]
    fn an_edited_recovery_file_is_refused() {
        let text = encode_recovery(&recovery()).unwrap();
        let edits = [
            String::new(),
            text[..text.len() / 2].to_owned(),
            text.replace("version: 1", "version: 2"),
            text.replace("phase1: 1", "phase1: 0"),
            text.replace("votes:\n- ", "votes:\n- !"),
            text.replace("last:", "more: 1\nlast:"),
        ];
        for edited in edits {
            assert_ne!(edited, text);
            assert!(decode_recovery(&edited).is_err(), "{edited}");
        }
    }
}

//! The genesis file, which bootstraps a new cluster with its id and initial members. The controller
//! (`paxos-ctl`) delivers it once to each initial member, which consumes it at startup.
//!
//! The file is YAML so that operators can read it. The controller must never write it for a cluster
//! that has already been formed. As a safeguard, a node rejects a genesis file that does not match
//! its existing log.

use super::members::{self, MemberText};
use paxos_ssh_core::paxos::ballot::{Slot, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{ConfigurationNumber, Genesis};
use paxos_ssh_interface::advice::Advise;
use paxos_ssh_interface::files::yaml;
use serde::{Deserialize, Serialize};

/// The format version. There is only one so far.
const GENESIS_VERSION: u32 = 1;

/// The valid range of the *window*, the number of log slots that may be in flight. With a window of
/// 1, writes are not pipelined. A new leader must recover every slot that was in flight, which
/// would take seconds if the window were much larger than this maximum.
const WINDOW_RANGE: std::ops::RangeInclusive<u32> = 1..=1 << 20;

/// The file name of the backup that a node loads when a cluster is restored. The backup is in the
/// same directory as the genesis file.
pub const BACKUP_FILE: &str = "restore.snapshot";

/// Describes the backup that a cluster is restored from, which determines where its log begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restored {
    /// The last slot that the backup includes. The new log starts at the next slot.
    pub slot: u64,
    /// The cluster's clock at `slot`, in nanoseconds since the cluster was created.
    pub time: u64,
    /// The initial cluster version, which determines the formats that nodes may write.
    pub cluster_version: u16,
    /// The digest of the backup's rows, 16 hexadecimal digits.
    pub digest: String,
}

impl Restored {
    /// Returns the last slot that the backup includes, or `None` if the next slot would overflow.
    pub fn last_slot(&self) -> Option<Slot> {
        (self.slot < u64::MAX).then_some(Slot(self.slot))
    }
}

/// The contents of a genesis file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GenesisFile {
    /// The cluster's id, initial configuration and window.
    pub genesis: Genesis,
    /// The voter generation of the node that receives this file, or `None` if that node is not an
    /// acceptor. A voter generation is a random id that is stored in the node's log and included in
    /// its votes. A node that loses its log also loses the id, and so cannot vote as the same
    /// acceptor.
    pub generation: Option<VoterGeneration>,
    /// The backup that the cluster is restored from, or `None` if the cluster starts empty.
    pub restored: Option<Restored>,
}

/// The error for an invalid genesis file.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("the genesis is not usable: {0}; {hint}", hint = self.hint())]
pub struct GenesisError(String);

impl Advise for GenesisError {
    fn hint(&self) -> String {
        "use the file that the controller wrote, unchanged".into()
    }
}

/// The YAML form of the file. Random ids of 64 bits or more are hexadecimal strings, because some
/// YAML parsers lose precision on such large numbers.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct GenesisText {
    version: u32,
    cluster_id: String,
    window: u32,
    generation: Option<String>,
    phase1: u16,
    phase2: u16,
    /// Present only if the cluster is restored from a backup. An old release that cannot restore
    /// backups rejects the file because of this unknown field. That is intended: if it ignored the
    /// field, it would start with an empty store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restored: Option<Restored>,
    /// The revision at which the store of a restored cluster continues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    members: Vec<MemberText>,
}

/// Encodes a genesis file as YAML. `revision` is where a restored cluster continues.
///
/// # Errors
/// Passes on serializer errors, which do not occur for any value that [`decode_genesis`] accepts.
pub fn encode_genesis(file: &GenesisFile, revision: Option<u64>) -> Result<String, GenesisError> {
    let configuration = &file.genesis.configuration;
    let (phase1, phase2) = members::sizes(configuration).map_err(GenesisError)?;
    let text = GenesisText {
        version: GENESIS_VERSION,
        cluster_id: file.genesis.cluster.to_string(),
        window: file.genesis.window,
        generation: file.generation.map(members::generation_text),
        phase1,
        phase2,
        restored: file.restored.clone(),
        revision,
        members: members::texts(configuration),
    };
    serde_saphyr::to_string(&text).map_err(|error| GenesisError(error.to_string()))
}

/// Parses a genesis file. Also returns the revision at which a restored cluster continues.
///
/// # Errors
/// Fails if the text is not YAML in the expected format, or if the configuration is invalid.
pub fn decode_genesis(text: &str) -> Result<(GenesisFile, Option<u64>), GenesisError> {
    let text: GenesisText =
        yaml::deserialize(text).map_err(|error| GenesisError(error.to_string()))?;
    if text.version != GENESIS_VERSION {
        let found = text.version;
        return Err(GenesisError(format!("unsupported version {found} (expected 1)")));
    }
    if !WINDOW_RANGE.contains(&text.window) {
        return Err(GenesisError(format!("window {} is not within {WINDOW_RANGE:?}", text.window)));
    }
    if text.restored.as_ref().is_some_and(|restored| restored.last_slot().is_none()) {
        return Err(GenesisError("the backup's slot number is too large".to_owned()));
    }
    let first = ConfigurationNumber(1);
    let sizes = (text.phase1, text.phase2);
    let configuration = members::configuration(first, sizes, text.members).map_err(GenesisError)?;
    let cluster = members::cluster_id(&text.cluster_id).map_err(GenesisError)?;
    let genesis = Genesis { cluster, configuration, window: text.window };
    let generation = text.generation.as_deref().map(members::read_generation).transpose();
    let generation = generation.map_err(GenesisError)?;
    Ok((GenesisFile { genesis, generation, restored: text.restored }, text.revision))
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId, ProposerId};
    use paxos_ssh_core::paxos::configuration::{Configuration, Member, Roles};
    use paxos_ssh_core::paxos::quorum::QuorumSystem;

    fn file() -> GenesisFile {
        let member = |id: u64| {
            let roles = Roles {
                proposer: Some(ProposerId::new(id).unwrap()),
                acceptor: Some(VoterGeneration(u64::MAX - id)),
                learner: true,
            };
            let name = format!("node{id}");
            (NodeId(id), Member { name, address: format!("127.0.0.1:{id}"), roles })
        };
        let members = (1..=3).map(member).collect();
        let quorums = QuorumSystem::majority(3).unwrap();
        let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
        let genesis = Genesis { cluster: ClusterId(u128::MAX - 7), configuration, window: 4096 };
        GenesisFile { genesis, generation: Some(VoterGeneration(u64::MAX - 1)), restored: None }
    }

    fn restored() -> GenesisFile {
        let digest = "00ab".to_owned();
        let backup = Restored { slot: 9, time: u64::MAX, cluster_version: 3, digest };
        GenesisFile { restored: Some(backup), ..file() }
    }

    #[test]
    fn a_genesis_round_trips() {
        let text = encode_genesis(&file(), None).unwrap();
        assert_eq!(decode_genesis(&text), Ok((file(), None)), "{text}");
        assert!(!text.contains("restored"), "older versions do not know this field");
        let text = encode_genesis(&restored(), None).unwrap();
        assert_eq!(decode_genesis(&text), Ok((restored(), None)), "{text}");
    }

    #[test]
    fn an_invalid_genesis_is_refused() {
        let good = encode_genesis(&restored(), None).unwrap();
        for (from, to, complaint) in [
            ("version: 1", "version: 2", "version 2"),
            ("window: 4096", "window: 0", "window 0"),
            ("phase2: 2", "phase2: 1", "intersect"),
            ("id: 2", "id: 1", "listed twice"),
            ("proposer: 2", "proposer: 100", "out of range"),
            ("window: 4096", "windows: 4096", "windows"),
            ("slot: 9", "slot: 18446744073709551615", "slot number is too large"),
        ] {
            assert!(good.contains(from), "{from} is not in\n{good}");
            let error = decode_genesis(&good.replace(from, to)).unwrap_err().to_string();
            assert!(error.contains(complaint), "{to}: {error}");
        }
        assert!(decode_genesis("").is_err());
    }
}

//! The encoding of the records in a node's write-ahead log.
//!
//! The `disk` module frames each record with a length and a checksum; this module defines the bytes
//! inside. The *genesis* holds the cluster's id and initial configuration. A *checkpoint*
//! summarises the Paxos state of all earlier records, so that older log segments can be deleted.

use super::configuration::{WireConfiguration, WireGenesis};
use super::entry::{WireBallot, WireEntry, WireVote};
use bytes::Bytes;
use paxos_ssh_core::codec::flat;
use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use paxos_ssh_core::paxos::ballot::{Slot, VoterGeneration};
use paxos_ssh_core::paxos::checkpoint::Checkpoint;
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use serde::{Deserialize, Serialize};

const RECORD: &str = "log record";

/// The format version of records. There is only one so far.
const RECORD_VERSION: u8 = 1;

const GENESIS: u8 = 0;
const PROMISED: u8 = 1;
const ACCEPTED: u8 = 2;
const LEARNED: u8 = 3;
const CHOSEN: u8 = 4;
const TRUNCATION_POINT: u8 = 5;
const FENCED: u8 = 6;
/// Records of the kinds `INSTALLED`, `CHECKPOINT` and `VOTER` may be written only after the cluster
/// has been upgraded to [`paxos_ssh_interface::wire::build::SNAPSHOTS_VERSION`].
const INSTALLED: u8 = 7;
const CHECKPOINT: u8 = 8;
const VOTER: u8 = 9;

/// The genesis record. Fields: genesis, voter generation (a random id of this acceptor's log).
#[derive(Serialize, Deserialize)]
struct WireGenesisRecord<'a>(#[serde(borrow)] WireGenesis<'a>, Option<u64>);

/// Fields: slot, entry.
#[derive(Serialize, Deserialize)]
struct WireLearned<'a>(u64, #[serde(borrow)] WireEntry<'a>);

/// Fields: the first slot to which the configuration applies, the configuration.
#[derive(Serialize, Deserialize)]
struct WireGoverning<'a>(u64, #[serde(borrow)] WireConfiguration<'a>);

/// Fields: the last slot in a snapshot, the configurations that apply to later slots.
#[derive(Serialize, Deserialize)]
pub(crate) struct WirePoint<'a>(u64, #[serde(borrow)] Vec<WireGoverning<'a>>);

/// A checkpoint. Its fields are:
///
/// 1. the genesis,
/// 2. the voter generation,
/// 3. whether the acceptor is fenced (barred from voting),
/// 4. the promised ballot,
/// 5. the slot up to which the log may be truncated,
/// 6. the slot up to which all slots are chosen, and the configurations for later slots.
#[derive(Serialize, Deserialize)]
struct WireCheckpoint<'a>(
    #[serde(borrow)] WireGenesis<'a>,
    Option<u64>,
    bool,
    WireBallot,
    u64,
    #[serde(borrow)] WirePoint<'a>,
);

impl<'a> WirePoint<'a> {
    fn new(slot: Slot, configurations: &'a [(Slot, Configuration)]) -> WirePoint<'a> {
        let governing = configurations.iter();
        WirePoint(slot.0, governing.map(|(first, c)| WireGoverning(first.0, c.into())).collect())
    }

    pub(crate) fn check(self) -> Result<SnapshotPoint, DecodeError> {
        let WirePoint(slot, governing) = self;
        let governing = governing.into_iter().map(|WireGoverning(first, configuration)| {
            configuration.check().map(|configuration| (Slot(first), configuration))
        });
        let configurations = governing.collect::<Result<Vec<_>, _>>()?;
        // The configurations must be in order, and the first must apply to the slot after `slot`.
        let is_sorted = configurations.is_sorted_by(|(a, _), (b, _)| a < b);
        let next = slot.checked_add(1);
        let governs_next = configurations.first().is_some_and(|(first, _)| Some(first.0) <= next);
        if !is_sorted || !governs_next {
            return Err(DecodeError::invalid(RECORD, "the next slot has no configuration"));
        }
        Ok(SnapshotPoint { slot: Slot(slot), configurations })
    }
}

impl<'a> From<&'a SnapshotPoint> for WirePoint<'a> {
    fn from(point: &'a SnapshotPoint) -> WirePoint<'a> {
        WirePoint::new(point.slot, &point.configurations)
    }
}

/// Appends the checkpoint to `out`, in the form of a record.
pub fn encode_checkpoint(checkpoint: &Checkpoint, out: &mut Vec<u8>) {
    let fields = WireCheckpoint(
        (&checkpoint.genesis).into(),
        checkpoint.generation.map(|generation| generation.0),
        checkpoint.fenced,
        checkpoint.promised.into(),
        checkpoint.truncation_point.0,
        WirePoint::new(checkpoint.chosen, &checkpoint.configurations),
    );
    encode(RECORD_VERSION, CHECKPOINT, &fields, out);
}

/// Decodes a checkpoint.
///
/// # Errors
/// Fails if the input is not a valid checkpoint of a known version.
pub fn decode_checkpoint(input: &Bytes) -> Result<Checkpoint, DecodeError> {
    let (kind, fields) = split(RECORD, RECORD_VERSION, input)?;
    if kind != CHECKPOINT {
        return Err(DecodeError::Kind { what: "checkpoint", found: kind });
    }
    let WireCheckpoint(genesis, generation, fenced, promised, truncation_point, point) =
        decode(RECORD, fields)?;
    let SnapshotPoint { slot, configurations } = point.check()?;
    Ok(Checkpoint {
        genesis: genesis.check()?,
        generation: generation.map(VoterGeneration),
        fenced,
        promised: promised.into(),
        chosen: slot,
        truncation_point: Slot(truncation_point),
        configurations,
    })
}

/// Appends the record to `out`.
pub fn encode_record(record: &Record<Bytes>, out: &mut Vec<u8>) {
    let version = RECORD_VERSION;
    match record {
        Record::Genesis { genesis, generation } => {
            let fields =
                WireGenesisRecord(genesis.into(), generation.map(|generation| generation.0));
            encode(version, GENESIS, &fields, out);
        }
        Record::Promised(ballot) => encode(version, PROMISED, &WireBallot::from(*ballot), out),
        Record::Accepted(vote) => flat::encode(version, ACCEPTED, &WireVote::from(vote), out),
        Record::Learned { slot, entry } => {
            encode(version, LEARNED, &WireLearned(slot.0, WireEntry::from(&**entry)), out);
        }
        Record::Chosen(slot) => flat::encode(version, CHOSEN, &slot.0, out),
        Record::TruncationPoint(slot) => encode(version, TRUNCATION_POINT, &slot.0, out),
        Record::Installed(point) => encode(version, INSTALLED, &WirePoint::from(point), out),
        Record::Voter(generation) => encode(version, VOTER, &generation.0, out),
        Record::Fenced => encode(version, FENCED, &(), out),
    }
}

/// Decodes a record. If the record contains a command, its bytes are not copied but refer to the
/// buffer of `input`.
///
/// # Errors
/// Fails if the input is not a valid record of a known version.
pub fn decode_record(input: &Bytes) -> Result<Record<Bytes>, DecodeError> {
    let (kind, fields) = split(RECORD, RECORD_VERSION, input)?;
    match kind {
        GENESIS => {
            let WireGenesisRecord(genesis, generation) = decode(RECORD, fields)?;
            let generation = generation.map(VoterGeneration);
            Ok(Record::Genesis { genesis: genesis.check()?, generation })
        }
        PROMISED => Ok(Record::Promised(decode::<WireBallot>(RECORD, fields)?.into())),
        ACCEPTED => Ok(Record::Accepted(flat::decode::<WireVote>(RECORD, fields)?.check(input)?)),
        LEARNED => {
            let WireLearned(slot, entry) = decode(RECORD, fields)?;
            Ok(Record::Learned { slot: Slot(slot), entry: entry.check(input)? })
        }
        CHOSEN => Ok(Record::Chosen(Slot(decode(RECORD, fields)?))),
        TRUNCATION_POINT => Ok(Record::TruncationPoint(Slot(decode(RECORD, fields)?))),
        INSTALLED => Ok(Record::Installed(decode::<WirePoint<'_>>(RECORD, fields)?.check()?)),
        VOTER => Ok(Record::Voter(VoterGeneration(decode(RECORD, fields)?))),
        FENCED => decode::<()>(RECORD, fields).map(|()| Record::Fenced),
        found => Err(DecodeError::Kind { what: RECORD, found }),
    }
}

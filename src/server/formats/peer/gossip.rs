//! The encoding of gossip messages, which spread the status of non-voting nodes. Each message is
//! the body of a frame on a dedicated gossip connection.
//!
//! If a message is too long or any part of it is invalid, the whole message is rejected.

use bytes::Bytes;
use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use paxos_ssh_core::gossip::message::{AgedRecord, Ages, Buckets, Digest, GossipMessage, Version};
use paxos_ssh_core::gossip::record::{
    ADDRESS_BYTES_MAX, Health, PROGRAM_BYTES_MAX, Record, Report, Stamp,
};
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const GOSSIP: &str = "gossip message";

/// The maximum size of a received message. Nodes send at most three quarters of this size.
pub const GOSSIP_BYTES_MAX: usize = 16 << 10;

/// The format version. There is only one so far.
const VERSION: u8 = 1;

// The bytes that identify the kind of a message. No other peer message uses these values, so no
// other message can be mistaken for gossip.
const DIGEST: u8 = 72;
const VERSIONS: u8 = 73;
const RECORDS: u8 = 74;

const HEALTHY: u8 = 0;
const DEGRADED: u8 = 1;
const NO_QUORUM: u8 = 2;

/// Identifies one version of a node's status record. Fields: node id, the node's incarnation (which
/// changes at each restart), version number, age of the record.
#[derive(Serialize, Deserialize)]
struct WireVersion(u64, u64, u64, u32);

/// The ages of the status records in some buckets of the gossip table. A record's age is the time
/// since its node was last known to be alive.
///
/// Fields: a bit mask that selects the buckets, the unit of the ages in seconds, and one byte per
/// record with its age.
#[derive(Serialize, Deserialize)]
struct WireAges<'a>(u32, u32, #[serde(borrow)] &'a serde_bytes::Bytes);

/// Fields: record version, health, address, software version, applied slot.
#[derive(Serialize, Deserialize)]
struct WireRecord<'a>(WireVersion, u8, &'a str, &'a str, Option<u64>);

fn wire(id: NodeId, stamp: Stamp, age: u32) -> WireVersion {
    WireVersion(id.0, stamp.incarnation, stamp.version, age)
}

fn wire_record(aged: &AgedRecord) -> WireRecord<'_> {
    let Record { id, stamp, report } = &*aged.record;
    let health = match report.health {
        Health::Healthy => HEALTHY,
        Health::Degraded => DEGRADED,
        Health::NoQuorum => NO_QUORUM,
    };
    let applied = report.applied.map(|slot| slot.0);
    WireRecord(wire(*id, *stamp, aged.age), health, &report.address, &report.program, applied)
}

impl WireVersion {
    fn read(self) -> Version {
        let WireVersion(id, incarnation, version, age) = self;
        Version { id: NodeId(id), stamp: Stamp { incarnation, version }, age }
    }
}

impl WireRecord<'_> {
    fn check(self) -> Result<AgedRecord, DecodeError> {
        let WireRecord(version, health, address, program, applied) = self;
        let Version { id, stamp, age } = version.read();
        let health = match health {
            HEALTHY => Health::Healthy,
            DEGRADED => Health::Degraded,
            NO_QUORUM => Health::NoQuorum,
            found => return Err(DecodeError::Kind { what: "health", found }),
        };
        if address.len() > ADDRESS_BYTES_MAX || program.len() > PROGRAM_BYTES_MAX {
            return Err(DecodeError::invalid(GOSSIP, "a string is too long"));
        }
        let address = address.to_owned();
        let program = program.to_owned();
        let report = Report { health, address, program, applied: applied.map(Slot) };
        Ok(AgedRecord { record: Arc::new(Record { id, stamp, report }), age })
    }
}

/// Encodes a message as the body of a frame.
pub fn encode_gossip(message: &GossipMessage) -> Bytes {
    let mut out = Vec::new();
    match message {
        GossipMessage::Digest(Digest(digest)) => {
            let digest = digest.map(u32::to_be_bytes).concat();
            encode(VERSION, DIGEST, &serde_bytes::Bytes::new(&digest), &mut out);
        }
        GossipMessage::Versions { buckets, versions, ages } => {
            let versions =
                versions.iter().map(|version| wire(version.id, version.stamp, version.age));
            let versions: Vec<WireVersion> = versions.collect();
            let ages = WireAges(ages.buckets.0, ages.unit, serde_bytes::Bytes::new(&ages.ages));
            encode(VERSION, VERSIONS, &(buckets.0, versions, ages), &mut out);
        }
        GossipMessage::Records { records, wanted } => {
            let records: Vec<WireRecord<'_>> = records.iter().map(wire_record).collect();
            let wanted: Vec<u64> = wanted.iter().map(|id| id.0).collect();
            encode(VERSION, RECORDS, &(records, wanted), &mut out);
        }
    }
    Bytes::from(out)
}

/// Decodes a message.
///
/// # Errors
/// Fails if the input is too long, or is not a valid message of a known version.
pub fn decode_gossip(input: &Bytes) -> Result<GossipMessage, DecodeError> {
    if input.len() > GOSSIP_BYTES_MAX {
        let why = format!("it has {} bytes, but the limit is {GOSSIP_BYTES_MAX}", input.len());
        return Err(DecodeError::invalid(GOSSIP, why));
    }
    let (kind, fields) = split(GOSSIP, VERSION, input)?;
    Ok(match kind {
        DIGEST => {
            let bytes: &serde_bytes::Bytes = decode(GOSSIP, fields)?;
            let (numbers, rest) = bytes.as_chunks::<4>();
            let digest = numbers.iter().map(|number| u32::from_be_bytes(*number));
            let digest = <[u32; _]>::try_from(digest.collect::<Vec<_>>());
            match digest {
                Ok(digest) if rest.is_empty() => GossipMessage::Digest(Digest(digest)),
                _ => return Err(DecodeError::invalid(GOSSIP, "its digest has the wrong length")),
            }
        }
        VERSIONS => {
            let (buckets, versions, ages): (u32, Vec<WireVersion>, WireAges<'_>) =
                decode(GOSSIP, fields)?;
            let WireAges(aged, unit, ages) = ages;
            GossipMessage::Versions {
                buckets: Buckets(buckets),
                versions: versions.into_iter().map(WireVersion::read).collect(),
                ages: Ages { buckets: Buckets(aged), unit, ages: ages.to_vec() },
            }
        }
        RECORDS => {
            let (records, wanted): (Vec<WireRecord<'_>>, Vec<u64>) = decode(GOSSIP, fields)?;
            let records = records.into_iter().map(WireRecord::check);
            GossipMessage::Records {
                records: records.collect::<Result<_, _>>()?,
                wanted: wanted.into_iter().map(NodeId).collect(),
            }
        }
        found => return Err(DecodeError::Kind { what: GOSSIP, found }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::gossip::message::{RECORDS_MAX, VERSIONS_MAX};
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn record(address: &str, program: &str, applied: Option<u64>) -> AgedRecord {
        let stamp = Stamp { incarnation: 5, version: 6 };
        let address = address.to_owned();
        let program = program.to_owned();
        let report =
            Report { health: Health::Degraded, address, program, applied: applied.map(Slot) };
        AgedRecord { record: Arc::new(Record { id: NodeId(4), stamp, report }), age: 7 }
    }

    #[test]
    fn the_layout_is_stable() {
        let mut digest = vec![1, 72, 0xc4, 128, 0, 0, 0, 9];
        digest.resize(4 + 128, 0);
        let mut numbers = [0; 32];
        numbers[0] = 9;
        let stamp = Stamp { incarnation: 5, version: 6 };
        let versions = vec![Version { id: NodeId(4), stamp, age: 7 }];
        let ages = Ages { buckets: Buckets(2), unit: 1, ages: vec![3, 255] };
        let records = vec![record("h:1", "0.1", Some(8))];
        let layouts: [(GossipMessage, &[u8]); 3] = [
            (GossipMessage::Digest(Digest(numbers)), &digest),
            (
                GossipMessage::Versions { buckets: Buckets(1), versions, ages },
                &[1, 73, 0x93, 1, 0x91, 0x94, 4, 5, 6, 7, 0x93, 2, 1, 0xc4, 2, 3, 255],
            ),
            (
                GossipMessage::Records { records, wanted: vec![NodeId(9)] },
                b"\x01\x4a\x92\x91\x95\x94\x04\x05\x06\x07\x01\xa3h:1\xa30.1\x08\x91\x09",
            ),
        ];
        for (message, layout) in layouts {
            assert_eq!(encode_gossip(&message), layout, "{message:?}");
            assert_eq!(decode_gossip(&Bytes::copy_from_slice(layout)), Ok(message));
        }
    }

    #[test]
    fn what_a_node_sends_fits_and_longer_texts_and_messages_are_refused() {
        let most = |bytes: usize| "a".repeat(bytes);
        let records = |address: usize, program: usize| {
            let record = record(&most(address), &most(program), Some(u64::MAX));
            let mut inner = (*record.record).clone();
            inner.id = NodeId(u64::MAX);
            inner.stamp = Stamp { incarnation: u64::MAX, version: u64::MAX };
            let record = AgedRecord { record: Arc::new(inner), age: u32::MAX };
            let wanted = vec![NodeId(u64::MAX); RECORDS_MAX];
            encode_gossip(&GossipMessage::Records { records: vec![record; RECORDS_MAX], wanted })
        };
        let longest = records(ADDRESS_BYTES_MAX, PROGRAM_BYTES_MAX);
        assert!(longest.len() <= GOSSIP_BYTES_MAX * 3 / 4, "{}", longest.len());
        assert!(decode_gossip(&longest).is_ok());
        assert!(decode_gossip(&records(ADDRESS_BYTES_MAX + 1, 0)).is_err());
        assert!(decode_gossip(&records(0, PROGRAM_BYTES_MAX + 1)).is_err());
        let versions = |count| {
            let stamp = Stamp { incarnation: u64::MAX, version: u64::MAX };
            let versions = vec![Version { id: NodeId(u64::MAX), stamp, age: u32::MAX }; count];
            let ages = Ages { buckets: Buckets(u32::MAX), unit: 1, ages: vec![255; 200] };
            encode_gossip(&GossipMessage::Versions { buckets: Buckets(1), versions, ages })
        };
        assert!(decode_gossip(&versions(VERSIONS_MAX)).is_ok());
        let error = decode_gossip(&versions(600)).unwrap_err().to_string();
        assert!(error.contains("the limit is 16384"), "{error}");
    }

    fn messages() -> impl Strategy<Value = GossipMessage> {
        let stamp = || {
            let numbers = (any::<u64>(), any::<u64>());
            numbers.prop_map(|(incarnation, version)| Stamp { incarnation, version })
        };
        let version = (any::<u64>(), stamp(), any::<u32>());
        let version = version.prop_map(|(id, stamp, age)| Version { id: NodeId(id), stamp, age });
        let ages = (any::<u32>(), any::<u32>(), vec(any::<u8>(), 0..200));
        let ages =
            ages.prop_map(|(buckets, unit, ages)| Ages { buckets: Buckets(buckets), unit, ages });
        let health =
            prop_oneof![Just(Health::Healthy), Just(Health::Degraded), Just(Health::NoQuorum)];
        let report = (health, ".{0,60}", ".{0,16}", any::<Option<u64>>());
        let report = report.prop_map(|(health, address, program, applied)| Report {
            health,
            address,
            program,
            applied: applied.map(Slot),
        });
        let record = (any::<u64>(), stamp(), report, any::<u32>());
        let record = record.prop_map(|(id, stamp, report, age)| AgedRecord {
            record: Arc::new(Record { id: NodeId(id), stamp, report }),
            age,
        });
        let wanted = vec(any::<u64>().prop_map(NodeId), 0..RECORDS_MAX);
        prop_oneof![
            any::<[u32; 32]>().prop_map(|digest| GossipMessage::Digest(Digest(digest))),
            (any::<u32>(), vec(version, 0..VERSIONS_MAX), ages).prop_map(
                |(buckets, versions, ages)| {
                    GossipMessage::Versions { buckets: Buckets(buckets), versions, ages }
                }
            ),
            (vec(record, 0..RECORDS_MAX), wanted)
                .prop_map(|(records, wanted)| GossipMessage::Records { records, wanted }),
        ]
    }

    proptest! {
        #[test]
        fn messages_come_back_whole_or_not_at_all(message in messages(), cut in 0..99_usize) {
            let encoded = encode_gossip(&message);
            prop_assert_eq!(decode_gossip(&encoded), Ok(message));
            prop_assert!(decode_gossip(&encoded.slice(..encoded.len() * cut / 99)).is_err());
        }

        #[test]
        fn any_bytes_are_read_or_refused(kind in 72..75_u8, rest in vec(any::<u8>(), 0..300)) {
            let bytes = Bytes::from([&[1, kind][..], &rest].concat());
            if let Ok(message) = decode_gossip(&bytes) {
                prop_assert_eq!(decode_gossip(&encode_gossip(&message)), Ok(message));
            }
        }
    }
}

//! The encoding of a snapshot file's header, which precedes the store's rows.

use super::record::WirePoint;
use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use paxos_ssh_core::paxos::ballot::{ClusterId, ClusterTime};
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use serde::{Deserialize, Serialize};

const HEAD: &str = "snapshot header";

/// The format version. There is only one so far.
const VERSION: u8 = 1;

/// The type tag in the header of a regularly scheduled snapshot or a backup.
const SCHEDULED: u8 = 0;

/// The type tag in the header of an unscheduled snapshot, which a node takes to replace a damaged
/// one. This type of header has the additional field `FileHead::counted`.
const UNSCHEDULED: u8 = 1;

/// The header of a snapshot file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileHead {
    /// The cluster that the snapshot belongs to.
    pub cluster: ClusterId,
    /// The cluster's clock (the latest timestamp in the log) at the snapshot's last slot.
    pub time: ClusterTime,
    /// The cluster version, which determines the formats that nodes may write.
    pub cluster_version: u16,
    /// Whether the snapshot contains the key-value store. A node that stores no data saves only the
    /// trust bundles, which are the signed lists of trusted CAs.
    pub has_store: bool,
    /// The snapshot's position in the log.
    pub point: SnapshotPoint,
    /// How many bytes of log entries have been counted towards the next scheduled snapshot. A node
    /// that loads this snapshot continues counting from this value. It is 0 except in an
    /// unscheduled snapshot.
    pub counted: u64,
}

/// Fields: cluster id (big-endian), time, cluster version, `has_store`, position in the log.
#[derive(Serialize, Deserialize)]
struct WireHead<'a>(
    #[serde(with = "serde_bytes")] [u8; 16],
    u64,
    u16,
    bool,
    #[serde(borrow)] WirePoint<'a>,
);

/// Appends the encoded header to `out`.
pub fn encode_head(head: &FileHead, out: &mut Vec<u8>) {
    let FileHead { cluster, time, cluster_version, has_store, point, counted } = head;
    let cluster = cluster.0.to_be_bytes();
    let fields = WireHead(cluster, time.0, *cluster_version, *has_store, point.into());
    match counted {
        0 => encode(VERSION, SCHEDULED, &fields, out),
        _ => encode(VERSION, UNSCHEDULED, &(fields, counted), out),
    }
}

/// Decodes a snapshot header.
///
/// # Errors
/// Fails if the input is not a valid header of a known version.
pub fn decode_head(input: &[u8]) -> Result<FileHead, DecodeError> {
    let (head, counted) = match split(HEAD, VERSION, input)? {
        (SCHEDULED, fields) => (decode(HEAD, fields)?, 0),
        (UNSCHEDULED, fields) => decode(HEAD, fields)?,
        (found, _) => return Err(DecodeError::Kind { what: HEAD, found }),
    };
    let WireHead(cluster, time, cluster_version, has_store, point) = head;
    Ok(FileHead {
        cluster: ClusterId(u128::from_be_bytes(cluster)),
        time: ClusterTime(time),
        cluster_version,
        has_store,
        point: point.check()?,
        counted,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::{NodeId, ProposerId, Slot, VoterGeneration};
    use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber, Member, Roles};
    use paxos_ssh_core::paxos::quorum::QuorumSystem;
    use std::collections::BTreeMap;

    #[test]
    fn a_head_round_trips_and_keeps_its_layout() {
        let proposer = Some(ProposerId::new(1).unwrap());
        let roles = Roles { proposer, acceptor: Some(VoterGeneration(2)), learner: true };
        let member = Member { name: "n".into(), address: "a".into(), roles };
        let members = BTreeMap::from([(NodeId(3), member)]);
        let quorums = QuorumSystem::majority(1).unwrap();
        let configuration = Configuration::new(ConfigurationNumber(4), members, quorums).unwrap();
        let head = FileHead {
            cluster: ClusterId(5),
            time: ClusterTime(6),
            cluster_version: 3,
            has_store: true,
            point: SnapshotPoint { slot: Slot(7), configurations: vec![(Slot(1), configuration)] },
            counted: 0,
        };
        let mut bytes = Vec::new();
        encode_head(&head, &mut bytes);
        let cluster = [0_u8; 15].into_iter().chain([5]);
        let expected: Vec<u8> = [1, 0, 0x95, 0xc4, 16]
            .into_iter()
            .chain(cluster)
            .chain([6, 3, 0xc3, 0x92, 7, 0x91, 0x92, 1])
            .chain([0x94, 4, 0x91, 0x96, 3, 0xa1, b'n', 0xa1, b'a', 1, 2, 0xc3, 1, 1])
            .collect();
        assert_eq!(bytes, expected);
        assert_eq!(decode_head(&bytes), Ok(head.clone()));
        let extra = FileHead { counted: 9, ..head };
        let mut longer = Vec::new();
        encode_head(&extra, &mut longer);
        assert_eq!(longer, [&[1, 1, 0x92], &expected[2..], &[9]].concat());
        assert_eq!(decode_head(&longer), Ok(extra));
        for cut in 0..bytes.len() {
            assert!(decode_head(&bytes[..cut]).is_err(), "{cut} bytes");
        }
    }
}

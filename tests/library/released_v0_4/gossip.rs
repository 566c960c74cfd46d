//! The shapes of the items in `gossip`.

use super::names::*;
use paxos_ssh::gossip;

structs! {
    Seen { record: Arc<GossipRecordRecord>, state: State, age: u64 }
    AgedRecord { record: Arc<GossipRecordRecord>, age: u32 }
    Ages { buckets: Buckets, unit: u32, ages: Vec<u8> }
    Buckets { 0: u32 }
    MessageDigest { 0: [u32; 32] }
    Version { id: NodeId, stamp: Stamp, age: u32 }
    GossipRecordRecord { id: NodeId, stamp: Stamp, report: RecordReport }
    RecordReport { health: RecordHealth, address: String, program: String, applied: Option<Slot> }
    Stamp { incarnation: u64, version: u64 }
}

enums! {
    GossipMessage { Digest { 0: MessageDigest }, Versions { buckets: Buckets,
        versions: Vec<Version>, ages: Ages }, Records { records: Vec<AgedRecord>,
        wanted: Vec<NodeId> } }
    RecordHealth { Healthy, Degraded, NoQuorum }
    State { Up, Suspect, Unknown }
}

constants! {
    gossip::ROUND_SECONDS: u64;
    gossip::message::RECORDS_MAX: usize;
    gossip::message::VERSIONS_MAX: usize;
    gossip::record::ADDRESS_BYTES_MAX: usize;
    gossip::record::PROGRAM_BYTES_MAX: usize;
}

functions! {
    Gossip::new(NodeId, u64, u64) -> Gossip;
    Gossip::set_members(&mut Gossip, BTreeMap<NodeId, bool>) -> ();
    Gossip::linked(&mut Gossip, NodeId, bool) -> bool;
    Gossip::report(&mut Gossip, RecordReport) -> ();
    Gossip::tick(&mut Gossip) -> Option<(NodeId, GossipMessage)>;
    Gossip::step(&mut Gossip, NodeId, GossipMessage) -> Option<GossipMessage>;
    Gossip::seen(&Gossip) -> _;
    Patience::with(usize) -> Patience;
    Patience::judge(Patience, u64) -> State;
}

traits! {
    Gossip: [Clone + Send + Sync + Debug];
    Seen AgedRecord GossipMessage GossipRecordRecord RecordReport: [Clone + Eq + PartialEq + Send +
        Sync + Debug];
    Ages: [Clone + Default + Eq + PartialEq + Send + Sync + Debug];
    Buckets: [Clone + Copy + Default + Eq + PartialEq + Send + Sync + Debug];
    MessageDigest Version RecordHealth Patience State: [Clone + Copy + Eq + PartialEq + Send + Sync
        + Debug];
    Stamp: [Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + Debug];
}

//! The released paths in `paxos_ssh::gossip`.

pub use paxos_ssh_protocol::gossip::ROUND_SECONDS;

pub mod exchange {
    pub use paxos_ssh_protocol::gossip::exchange::{Gossip, Seen};
}
pub mod message {
    pub use paxos_ssh_protocol::gossip::message::{
        AgedRecord, Ages, Buckets, Digest, GossipMessage, RECORDS_MAX, VERSIONS_MAX, Version,
    };
}
pub mod record {
    pub use paxos_ssh_protocol::gossip::record::{
        ADDRESS_BYTES_MAX, FailureTimeouts as Patience, Health, PROGRAM_BYTES_MAX, Record, Report,
        Stamp, State,
    };
}

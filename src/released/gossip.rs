//! The released paths in `paxos_ssh::gossip`.

pub use paxos_ssh_server::gossip::ROUND_SECONDS;

pub mod exchange {
    pub use paxos_ssh_server::gossip::exchange::{Gossip, Seen};
}
pub mod message {
    pub use paxos_ssh_server::gossip::message::{
        AgedRecord, Ages, Buckets, Digest, GossipMessage, RECORDS_MAX, VERSIONS_MAX, Version,
    };
}
pub mod record {
    pub use paxos_ssh_server::gossip::record::{
        ADDRESS_BYTES_MAX, Health, PROGRAM_BYTES_MAX, Patience, Record, Report, Stamp, State,
    };
}

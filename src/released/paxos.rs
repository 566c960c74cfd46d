//! The released paths in `paxos_ssh::paxos`.

pub use crate::paxos::members::{change as member_change, reconfiguration, unsafe_recovery};

pub mod acceptor {
    pub use paxos_ssh_protocol::paxos::acceptor::Acceptor;
}
pub mod ballot {
    pub use paxos_ssh_protocol::paxos::ballot::{
        Ballot, BallotError, COUNTER_JUMP_MAX, ClusterId, ClusterTime, Incarnation, NodeId,
        PROPOSERS_PER_COUNTER, ProposalNumber, ProposerId, Slot, VoterGeneration,
    };
}
pub mod checkpoint {
    pub use paxos_ssh_protocol::paxos::checkpoint::{Checkpoint, Summary};
}
pub mod configuration {
    pub use paxos_ssh_protocol::paxos::configuration::{
        Configuration, ConfigurationError, ConfigurationNumber, Configurations, Genesis, Member,
        Roles,
    };
}
pub mod depths {
    pub use paxos_ssh_protocol::paxos::depths::Depth;
}
pub mod effects {
    pub use paxos_ssh_protocol::paxos::effects::{
        ConfirmedRead, Effects, LogRead, Note, Offence, Outgoing, PendingPledge as Held,
        PendingPledge, Rejection, StepDown, Token,
    };
}
pub mod election {
    pub use paxos_ssh_protocol::paxos::election::Election;
}
pub mod lanes {
    pub use paxos_ssh_protocol::paxos::lanes::BulkLane;
}
pub mod leadership_transfer {
    pub use paxos_ssh_protocol::paxos::leadership_transfer::Stays;
}
pub mod learner {
    pub use paxos_ssh_protocol::paxos::learner::Learner;
}
pub mod members {
    pub mod change {
        pub use paxos_ssh_protocol::paxos::members::change::{
            ChangeError, MEMBERS_MAX, MemberChange, RoleSet, is_node_name,
        };
    }
    pub mod reconfiguration {
        pub use paxos_ssh_protocol::paxos::members::reconfiguration::ChangeRefused;
    }
    pub mod unsafe_recovery {
        pub use paxos_ssh_protocol::paxos::members::unsafe_recovery::{
            UnsafeRecovery, UnsafeRecoveryError, is_known_chosen, known_chosen, recovery_records,
        };
    }
}
pub mod message {
    pub use paxos_ssh_protocol::paxos::message::{
        DiskHealth, Entry, Message, Payload, Pledge, RequestNumber, Statement, Value, Vote,
    };
}
pub mod proposer {
    pub use paxos_ssh_protocol::paxos::proposer::{BATCHES_IN_FLIGHT_MAX, Proposer};

    pub mod mark {
        pub use paxos_ssh_protocol::paxos::proposer::mark::{Leadership, Mark};
    }
    pub mod stamps {}
}
pub mod quorum {
    pub use paxos_ssh_protocol::paxos::quorum::{QuorumError, QuorumSystem};
}
pub mod record {
    pub use paxos_ssh_protocol::paxos::record::{LogPosition, Record, Recovered, ReplayError};
}
pub mod replica {
    pub use paxos_ssh_protocol::paxos::replica::{Replica, Start, Status};
}
pub mod rollback {
    pub use paxos_ssh_protocol::paxos::rollback::{HighestPledge, Memory};
}
pub mod snapshot {
    pub use paxos_ssh_protocol::paxos::snapshot::SnapshotPoint;
}
pub mod timing {
    pub use paxos_ssh_protocol::paxos::timing::{Jitter, Timing};
}

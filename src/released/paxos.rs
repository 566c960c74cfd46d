//! The released paths in `paxos_ssh::paxos`.

pub use crate::paxos::members::{change as member_change, reconfiguration, unsafe_recovery};

pub mod acceptor {
    pub use paxos_ssh_server::paxos::acceptor::Acceptor;
}
pub mod ballot {
    pub use paxos_ssh_server::paxos::ballot::{
        Ballot, BallotError, COUNTER_JUMP_MAX, ClusterId, ClusterTime, Incarnation, NodeId,
        PROPOSERS_PER_COUNTER, ProposalNumber, ProposerId, Slot, VoterGeneration,
    };
}
pub mod checkpoint {
    pub use paxos_ssh_server::paxos::checkpoint::{Checkpoint, Summary};
}
pub mod configuration {
    pub use paxos_ssh_server::paxos::configuration::{
        Configuration, ConfigurationError, ConfigurationNumber, Configurations, Genesis, Member,
        Roles,
    };
}
pub mod depths {
    pub use paxos_ssh_server::paxos::depths::Depth;
}
pub mod effects {
    pub use paxos_ssh_server::paxos::effects::{
        ConfirmedRead, Effects, LogRead, Note, Offence, Outgoing, PendingPledge as Held,
        PendingPledge, Rejection, StepDown, Token,
    };
}
pub mod election {
    pub use paxos_ssh_server::paxos::election::Election;
}
pub mod lanes {
    pub use paxos_ssh_server::paxos::lanes::BulkLane;
}
pub mod leadership_transfer {
    pub use paxos_ssh_server::paxos::leadership_transfer::Stays;
}
pub mod learner {
    pub use paxos_ssh_server::paxos::learner::Learner;
}
pub mod members {
    pub mod change {
        pub use paxos_ssh_server::paxos::members::change::{
            ChangeError, MEMBERS_MAX, MemberChange, RoleSet, is_node_name,
        };
    }
    pub mod reconfiguration {
        pub use paxos_ssh_server::paxos::members::reconfiguration::ChangeRefused;
    }
    pub mod unsafe_recovery {
        pub use paxos_ssh_server::paxos::members::unsafe_recovery::{
            UnsafeRecovery, UnsafeRecoveryError, is_known_chosen, known_chosen, recovery_records,
        };
    }
}
pub mod message {
    pub use paxos_ssh_server::paxos::message::{
        DiskHealth, Entry, Message, Payload, Pledge, RequestNumber, Statement, Value, Vote,
    };
}
pub mod proposer {
    pub use paxos_ssh_server::paxos::proposer::{BATCHES_IN_FLIGHT_MAX, Proposer};

    pub mod mark {
        pub use paxos_ssh_server::paxos::proposer::mark::{Leadership, Mark};
    }
    pub mod stamps {}
}
pub mod quorum {
    pub use paxos_ssh_server::paxos::quorum::{QuorumError, QuorumSystem};
}
pub mod record {
    pub use paxos_ssh_server::paxos::record::{LogPosition, Record, Recovered, ReplayError};
}
pub mod replica {
    pub use paxos_ssh_server::paxos::replica::{Replica, Start, Status};
}
pub mod rollback {
    pub use paxos_ssh_server::paxos::rollback::{HighestPledge, Memory};
}
pub mod snapshot {
    pub use paxos_ssh_server::paxos::snapshot::SnapshotPoint;
}
pub mod timing {
    pub use paxos_ssh_server::paxos::timing::{Jitter, Timing};
}

//! Random generators of Paxos messages and log records, for the property tests.

use super::generate::{Generate, Source, conversions, generators};
use crate::formats::log::snapshot_head::FileHead;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::checkpoint::Checkpoint;
use paxos_ssh_core::paxos::configuration::{
    Configuration, ConfigurationNumber, Genesis, Member, Roles,
};
use paxos_ssh_core::paxos::message::{
    DiskHealth, Entry, Message, Payload, Pledge, StateReport, Statement, Vote,
};
use paxos_ssh_core::paxos::proposer::mark::{Leadership, Mark};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use std::collections::{BTreeMap, BTreeSet};

// Each line names a type, and the function that builds it from a generated number.
conversions! {
    ClusterId = ClusterId;
    ClusterTime = ClusterTime;
    ConfigurationNumber = ConfigurationNumber;
    Incarnation = Incarnation;
    NodeId = NodeId;
    ProposalNumber = ProposalNumber::from_raw;
    Slot = Slot;
    VoterGeneration = VoterGeneration;
}

generators! {
    enum Message<Bytes> { Pledge(pledge), Statement(statement) }
    enum Pledge<Bytes> {
        Promise { ballot, generation, first_unchosen, votes, part, parts },
        Accepted { ballot, generation, first, last },
    }
    enum Statement<Bytes> {
        Prepare { ballot, configuration, first },
        Accept { ballot, configuration, first, entries, chosen },
        Refused { ballot, promised, hears },
        Chosen { ballot, chosen },
        Heartbeat { ballot, round, chosen, configuration },
        HeartbeatAck { ballot, round, generation, promised, hears, disk, chosen },
        PreVoteRequest { round },
        PreVoteAnswer { round, generation, promised, hears, chosen },
        TransferLeadership { ballot },
        RequestTransfer { to },
        Forward { commands, hops },
        ReadIndexRequest { origin, token, hops },
        ReadIndex { origin, token, index },
        Fetch { first },
        Fetched { first, entries, chosen, truncation_point, more },
        StateRequest { incarnation, seal, first },
        StateReport(report),
    }
    struct StateReport<Bytes> { incarnation, seal, first, generation, promised, chosen, votes,
        last }
    enum DiskHealth { Healthy, Stalled, Full }
    struct Ballot { number, incarnation }

    enum Record<Bytes> {
        Genesis { genesis, generation },
        Promised(ballot),
        Accepted(vote),
        Learned { slot, entry },
        Chosen(slot),
        TruncationPoint(slot),
        Installed(point),
        Voter(generation),
        Fenced,
    }
    struct Genesis { cluster, configuration, window }
    struct Vote<Bytes> { slot, ballot, entry }
    struct Entry<Bytes> { stamp, payload }
    enum Payload<Bytes> { Noop, Command(bytes), Configuration(members), TruncationPoint(slot) }
    struct Mark { leadership, applied }
    struct Leadership { configuration, ballot }
    struct FileHead { cluster, time, cluster_version, has_store, point, counted }
}

impl Generate for Configuration {
    fn generate(source: &mut Source) -> Configuration {
        let (first, others): (NodeId, Vec<NodeId>) = source.any();
        let ids: BTreeSet<NodeId> = others.into_iter().take(5).chain([first]).collect();
        let mut members = BTreeMap::new();
        for (index, id) in (0..).zip(ids) {
            // One member has all roles, so that the configuration is valid.
            let [proposes, votes, learner] = if id == first { [true; 3] } else { source.any() };
            let proposer = proposes.then(|| ProposerId::new(index).expect("a small number"));
            let roles = Roles { proposer, acceptor: votes.then(|| source.any()), learner };
            members.insert(id, Member { name: format!("n{index}"), address: source.any(), roles });
        }
        let acceptors = members.values().filter(|it| it.roles.acceptor.is_some()).count() as u16;
        // Pick sizes whose sum exceeds the number of acceptors, so that the quorums intersect.
        let phase1 = 1 + source.below(acceptors.into()) as u16;
        let phase2 = acceptors - source.below(phase1.into()) as u16;
        let quorums = QuorumSystem::flexible(acceptors, phase1, phase2).expect("they intersect");
        let removed: Vec<NodeId> = source.any();
        Configuration::new(source.any(), members, quorums)
            .expect("all roles are present")
            .with_removed(removed)
    }
}

/// Generates a valid `SnapshotPoint`. Its configurations are sorted by the slot at which they take
/// effect, and one of them is in effect for the first slot after the snapshot.
impl Generate for SnapshotPoint {
    fn generate(source: &mut Source) -> SnapshotPoint {
        let slot = source.such_that(|slot: &Slot| slot.0 < u64::MAX);
        let mut configurations: BTreeMap<Slot, Configuration> = source.any();
        configurations.insert(Slot(source.any::<u64>().min(slot.0 + 1)), source.any());
        SnapshotPoint { slot, configurations: configurations.into_iter().collect() }
    }
}

impl Generate for Checkpoint {
    fn generate(source: &mut Source) -> Checkpoint {
        let SnapshotPoint { slot: chosen, configurations } = source.any();
        let ((genesis, generation, fenced), (promised, truncation_point)) = source.any();
        Checkpoint {
            genesis,
            generation,
            fenced,
            promised,
            chosen,
            truncation_point,
            configurations,
        }
    }
}

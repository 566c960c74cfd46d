//! The shapes of the items in `paxos` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::paxos;

structs! {
    BulkLane { receipts: u64, is_waiting: bool, received_bytes: u64, is_in_message: bool,
        socket_bytes: u64, snapshot_bytes: u64, breaks: u8, consensus_receipts: u64,
        is_consensus_overdue: bool; .. }
}

functions! {
    [V] identity(paxos::effects::Held<V>) -> PendingPledge<V>;
    identity(paxos::member_change::ChangeError) -> ChangeError;
    identity(paxos::member_change::MemberChange) -> MemberChange;
    identity(paxos::member_change::RoleSet) -> RoleSet;
    identity(paxos::reconfiguration::ChangeRefused) -> ChangeRefused;
    [V] identity(paxos::unsafe_recovery::UnsafeRecovery<V>) -> UnsafeRecovery<V>;
    identity(paxos::unsafe_recovery::UnsafeRecoveryError) -> UnsafeRecoveryError;
    [V: MessageValue] Replica::is_transferring(&Replica<V>) -> bool;
}

opaque_results! {
    Configuration::acceptors(&Configuration) -> [Iterator<Item = NodeId>];
    Configuration::voters(&Configuration) -> [Iterator<Item = (NodeId, VoterGeneration)>];
    Configuration::learners(&Configuration) -> [Iterator<Item = NodeId>];
    Configuration::counting_learners(&Configuration) -> [Iterator<Item = NodeId>];
    Configuration::participants(&Configuration) -> [Iterator<Item = NodeId>];
    Configurations::known(&Configurations) -> [Iterator<Item = &'static Configuration>];
    Configurations::from(&Configurations, Slot) -> [Iterator<Item = &'static Configuration>];
}

traits! {
    Bytes: [MessageValue];
}

implementations! {
    [V: Sync + Send] Acceptor<V>: [Send + Sync];
    [V: Debug] Acceptor<V>: [Debug];
    [V: Clone] Acceptor<V>: [Clone];
    [V: PartialEq] Acceptor<V>: [PartialEq];
    [V: Eq] Acceptor<V>: [Eq];
    [V: Hash] Acceptor<V>: [Hash];
    [V: Sync + Send] Effects<V>: [Send + Sync];
    [V: Debug] Effects<V>: [Debug];
    [V: Clone] Effects<V>: [Clone];
    [V: PartialEq] Effects<V>: [PartialEq];
    [V: Eq] Effects<V>: [Eq];
    [V: Send + Sync] Outgoing<V>: [Send];
    [V: Sync + Send] Outgoing<V>: [Sync];
    [V: Debug] Outgoing<V>: [Debug];
    [V: Clone] Outgoing<V>: [Clone];
    [V: PartialEq] Outgoing<V>: [PartialEq];
    [V: Eq] Outgoing<V>: [Eq];
    [V: Sync + Send] PendingPledge<V>: [Send + Sync];
    [V: Debug] PendingPledge<V>: [Debug];
    [V: Clone] PendingPledge<V>: [Clone];
    [V: PartialEq] PendingPledge<V>: [PartialEq];
    [V: Eq] PendingPledge<V>: [Eq];
    [V: Hash] PendingPledge<V>: [Hash];
    [V: Sync + Send] Learner<V>: [Send + Sync];
    [V: Debug] Learner<V>: [Debug];
    [V: Clone] Learner<V>: [Clone];
    [V: PartialEq] Learner<V>: [PartialEq];
    [V: Eq] Learner<V>: [Eq];
    [V: Hash] Learner<V>: [Hash];
    [V: Sync + Send] UnsafeRecovery<V>: [Send + Sync];
    [V: Debug] UnsafeRecovery<V>: [Debug];
    [V: Clone] UnsafeRecovery<V>: [Clone];
    [V: PartialEq] UnsafeRecovery<V>: [PartialEq];
    [V: Eq] UnsafeRecovery<V>: [Eq];
    [V: Send] MessageEntry<V>: [Send];
    [V: Sync] MessageEntry<V>: [Sync];
    [V: Debug] MessageEntry<V>: [Debug];
    [V: Clone] MessageEntry<V>: [Clone];
    [V: PartialEq] MessageEntry<V>: [PartialEq];
    [V: Eq] MessageEntry<V>: [Eq];
    [V: Hash] MessageEntry<V>: [Hash];
    [V: Send + Sync] Message<V>: [Send];
    [V: Sync + Send] Message<V>: [Sync];
    [V: Debug] Message<V>: [Debug];
    [V: Clone] Message<V>: [Clone];
    [V: PartialEq] Message<V>: [PartialEq];
    [V: Eq] Message<V>: [Eq];
    [V: Hash] Message<V>: [Hash];
    [V] Message<V>: [From<Pledge<V>> + From<Statement<V>>];
    [V: Send] Payload<V>: [Send];
    [V: Sync] Payload<V>: [Sync];
    [V: Debug] Payload<V>: [Debug];
    [V: Clone] Payload<V>: [Clone];
    [V: PartialEq] Payload<V>: [PartialEq];
    [V: Eq] Payload<V>: [Eq];
    [V: Hash] Payload<V>: [Hash];
    [V: Sync + Send] Pledge<V>: [Send + Sync];
    [V: Debug] Pledge<V>: [Debug];
    [V: Clone] Pledge<V>: [Clone];
    [V: PartialEq] Pledge<V>: [PartialEq];
    [V: Eq] Pledge<V>: [Eq];
    [V: Hash] Pledge<V>: [Hash];
    [V: Send + Sync] Statement<V>: [Send];
    [V: Sync + Send] Statement<V>: [Sync];
    [V: Debug] Statement<V>: [Debug];
    [V: Clone] Statement<V>: [Clone];
    [V: PartialEq] Statement<V>: [PartialEq];
    [V: Eq] Statement<V>: [Eq];
    [V: Hash] Statement<V>: [Hash];
    [This: MessageValue] This: [Clone + Debug + Eq + Hash];
    [] u64: [MessageValue];
    [V: Sync + Send] Vote<V>: [Send + Sync];
    [V: Debug] Vote<V>: [Debug];
    [V: Clone] Vote<V>: [Clone];
    [V: PartialEq] Vote<V>: [PartialEq];
    [V: Eq] Vote<V>: [Eq];
    [V: Hash] Vote<V>: [Hash];
    [V: Send + Sync] Proposer<V>: [Send];
    [V: Sync + Send] Proposer<V>: [Sync];
    [V: Debug] Proposer<V>: [Debug];
    [V: Clone] Proposer<V>: [Clone];
    [V: PartialEq] Proposer<V>: [PartialEq];
    [V: Eq] Proposer<V>: [Eq];
    [V: Hash] Proposer<V>: [Hash];
    [V: Sync + Send] PaxosRecordRecord<V>: [Send + Sync];
    [V: Debug] PaxosRecordRecord<V>: [Debug];
    [V: Clone] PaxosRecordRecord<V>: [Clone];
    [V: PartialEq] PaxosRecordRecord<V>: [PartialEq];
    [V: Eq] PaxosRecordRecord<V>: [Eq];
    [V: Hash] PaxosRecordRecord<V>: [Hash];
    [V: Sync + Send] Recovered<V>: [Send + Sync];
    [V: Debug] Recovered<V>: [Debug];
    [V: Clone] Recovered<V>: [Clone];
    [V: PartialEq] Recovered<V>: [PartialEq];
    [V: Eq] Recovered<V>: [Eq];
    [V: Hash] Recovered<V>: [Hash];
    [V] Recovered<V>: [Default];
    [V: Send + Sync] Replica<V>: [Send];
    [V: Sync + Send] Replica<V>: [Sync];
    [V: Debug] Replica<V>: [Debug];
    [V: Clone] Replica<V>: [Clone];
    [V: PartialEq] Replica<V>: [PartialEq];
    [V: Eq] Replica<V>: [Eq];
    [V: Hash] Replica<V>: [Hash];
    [V: Sync + Send] Start<V>: [Send + Sync];
    [V: Debug] Start<V>: [Debug];
    [V: Clone] Start<V>: [Clone];
}

//! The shapes of the items in `paxos`.

use super::names::*;
use paxos_ssh::paxos;

structs! {
    Ballot { number: ProposalNumber, incarnation: Incarnation }
    ClusterId { 0: u128 }
    ClusterTime { 0: u64 }
    Incarnation { 0: u64 }
    NodeId { 0: u64 }
    Slot { 0: u64 }
    VoterGeneration { 0: u64 }
    Checkpoint { genesis: Genesis, generation: Option<VoterGeneration>, fenced: bool,
        promised: Ballot, chosen: Slot, truncation_point: Slot, configurations: Vec<(Slot,
        Configuration)> }
    Configuration { number: ConfigurationNumber; .. }
    ConfigurationNumber { 0: u64 }
    Genesis { cluster: ClusterId, configuration: Configuration, window: u32 }
    Member { name: String, address: String, roles: Roles }
    Roles { proposer: Option<ProposerId>, acceptor: Option<VoterGeneration>, learner: bool }
    Depth { queue: &'static str, length: usize, limit: usize }
    ConfirmedRead { token: Token, index: Slot }
    LogRead { to: NodeId, first: Slot, chosen: Slot, pieces: u32 }
    [V] Outgoing<V> { to: Vec<NodeId>, statement: Statement<V> }
    [V] PendingPledge<V> { after: LogPosition, to: Vec<NodeId>, pledge: Pledge<V> }
    Token { 0: u64 }
    BulkLane { receipts: u64, is_waiting: bool, received_bytes: u64, is_in_message: bool,
        socket_bytes: u64, snapshot_bytes: u64, breaks: u8; .. }
    RoleSet { proposer: bool, acceptor: bool, learner: bool }
    [V] UnsafeRecovery<V> { cluster: ClusterId, configuration: Configuration, last: Slot,
        votes: Vec<Vote<V>> }
    [V] MessageEntry<V> { stamp: ClusterTime, payload: Payload<V> }
    [V] Vote<V> { slot: Slot, ballot: Ballot, entry: Arc<MessageEntry<V>> }
    Leadership { configuration: ConfigurationNumber, ballot: Ballot }
    Mark { leadership: Leadership, applied: Slot }
    LogPosition { 0: u64 }
    [V] Recovered<V> { genesis: Option<Genesis>, generation: Option<VoterGeneration>, fenced: bool,
        promised: Ballot, chosen: Slot, truncation_point: Slot, is_cut: bool, missing: Option<Slot>,
        votes: BTreeMap<Slot, Vote<V>>, configurations: Vec<(Slot, Configuration)>,
        learned: BTreeMap<Slot, Arc<MessageEntry<V>>>, end: LogPosition }
    [V] Start<V> { id: NodeId, incarnation: Incarnation, seed: u64, timing: Timing,
        recovered: Recovered<V> }
    Status { leading: Option<Ballot>, campaigning: bool, leader: Option<NodeId>, ballot: Ballot,
        promised: Ballot, chosen: Slot, in_flight: usize, queued: usize, disk: DiskHealth,
        fenced: bool }
    HighestPledge { generation: VoterGeneration, ballot: Ballot, last: Slot }
    SnapshotPoint { slot: Slot, configurations: Vec<(Slot, Configuration)> }
    Timing { heartbeat: u32, election: u32, request: u32 }
}

enums! {
    BallotError { ProposerId { 0: u64 }, Exhausted }
    ConfigurationError { Quorum { 0: QuorumError }, AcceptorCount { members: usize, quorums: usize
        }, ProposerTwice { 0: ProposerId }, NameTwice { 0: String }, NoProposer, NoLearner }
    Note { PreVoting, Campaigning { 0: Ballot }, CampaignLost { 0: Ballot }, Leading { 0: Ballot },
        Proposed { last: Slot, commands: u64 }, ReadRound, SteppedDown { 0: Ballot, 1: StepDown },
        Following { 0: NodeId, 1: Ballot }, LeaderLost { 0: NodeId }, Refused { 0: NodeId,
        1: Offence }, ProposerClash { 0: Ballot }, Fenced { by: NodeId, ballot: Ballot, last: Slot
        }, PromisedItself { ballot: Ballot, first_unchosen: Slot, votes: u32 }, AcceptedItself {
        ballot: Ballot, generation: VoterGeneration, first: Slot, last: Slot } }
    Offence { ForeignBallot, ImplausibleBallot, Stranger, StaleGeneration, Malformed, Contradiction
        }
    Rejection { NoLeader, QueueFull }
    StepDown { QuorumLost, Superseded, Transferred, Fenced }
    Stays { NoLeader, NoSuccessor, Unelectable { heard: usize, needed: usize } }
    ChangeError { BadName { 0: String }, BadAddress { 0: String }, Unknown { 0: String,
        1: Vec<String> }, IdTaken { 0: NodeId, 1: String }, NameTaken { 0: String, 1: NodeId },
        Elsewhere { name: String, now: String, asked: String }, TooManyMembers, TooManyProposers,
        LacksRoles { 0: String, 1: RoleSet }, NoAcceptor { 0: String }, NoVoter { 0: NodeId }, Sizes
        { acceptors: u16, sizes: (u16, u16), fitting: (u16, u16) }, Invalid { 0: ConfigurationError
        } }
    MemberChange { Add { name: String, id: NodeId, address: String }, Promote { name: String,
        to: RoleSet }, Demote { name: String, to: RoleSet }, Remove { name: String }, Replace {
        name: String }, Address { name: String, address: String }, Quorums { phase1: u16,
        phase2: u16 } }
    ChangeRefused { NotLeading, JustElected, Changing, Outdated { 0: ConfigurationNumber },
        LeavesLeader }
    UnsafeRecoveryError { NoGenesis, OtherCluster { 0: ClusterId }, NoVoter { 0: NodeId,
        1: Option<VoterGeneration> }, Fenced, HoldsMore { holds: Slot, known: Slot }, Outdated {
        known: ConfigurationNumber, wanted: ConfigurationNumber } }
    DiskHealth { Healthy, Stalled, Full }
    [V] Message<V> { Pledge { 0: Pledge<V> }, Statement { 0: Statement<V> } }
    [V] Payload<V> { Noop, Command { 0: V }, Configuration { 0: Configuration }, TruncationPoint {
        0: Slot } }
    [V] Pledge<V> { Promise { ballot: Ballot, generation: VoterGeneration, first_unchosen: Slot,
        votes: Vec<Vote<V>>, part: u32, parts: u32 }, Accepted { ballot: Ballot,
        generation: VoterGeneration, first: Slot, last: Slot } }
    QuorumError { NoAcceptors, OutOfRange { acceptors: u16, phase1: u16, phase2: u16 }, Disjoint {
        acceptors: u16, phase1: u16, phase2: u16 } }
    [V] PaxosRecordRecord<V> { Genesis { genesis: Genesis, generation: Option<VoterGeneration> },
        Promised { 0: Ballot }, Accepted { 0: Vote<V> }, Learned { slot: Slot,
        entry: Arc<MessageEntry<V>> }, Chosen { 0: Slot }, TruncationPoint { 0: Slot }, Installed {
        0: SnapshotPoint }, Voter { 0: VoterGeneration }, Fenced }
    ReplayError { NoGenesis { 0: LogPosition }, GenesisTwice { 0: LogPosition }, VoteBelowPromise {
        0: LogPosition }, ChosenWithoutValue { 0: LogPosition, 1: Slot } }
}

constants! {
    Ballot::ZERO: Ballot;
    paxos::ballot::COUNTER_JUMP_MAX: u64;
    paxos::ballot::PROPOSERS_PER_COUNTER: u64;
    paxos::members::change::MEMBERS_MAX: usize;
    RoleSet::ALL: RoleSet;
    paxos::proposer::BATCHES_IN_FLIGHT_MAX: usize;
}

functions! {
    [V: MessageValue] Acceptor::promised(&Acceptor<V>) -> Ballot;
    [V: MessageValue] Acceptor::generation(&Acceptor<V>) -> VoterGeneration;
    [V: MessageValue] Acceptor::vote(&Acceptor<V>, Slot) -> Option<&Vote<V>>;
    [V: MessageValue] Acceptor::open_votes(&Acceptor<V>) -> usize;
    Ballot::is_plausible_after(Ballot, Ballot) -> bool;
    ProposalNumber::from_raw(u64) -> ProposalNumber;
    ProposalNumber::value(ProposalNumber) -> u64;
    ProposalNumber::counter(ProposalNumber) -> u64;
    ProposalNumber::proposer(ProposalNumber) -> ProposerId;
    ProposalNumber::next_for(ProposalNumber, ProposerId) -> Result<ProposalNumber, BallotError>;
    ProposerId::new(u64) -> Result<ProposerId, BallotError>;
    ProposerId::value(ProposerId) -> u8;
    Slot::next(Slot) -> Slot;
    Slot::previous(Slot) -> Slot;
    Summary::after(Checkpoint) -> Summary;
    Summary::checkpoint(&Summary) -> Option<&Checkpoint>;
    Summary::is_complete(&Summary) -> bool;
    [V] Summary::note(&mut Summary, &PaxosRecordRecord<V>) -> ();
    Configuration::new(ConfigurationNumber, BTreeMap<NodeId, Member>, QuorumSystem)
        -> Result<Configuration, ConfigurationError>;
    Configuration::succeeds(&Configuration, &Configuration) -> bool;
    Configuration::members(&Configuration) -> &BTreeMap<NodeId, Member>;
    Configuration::member(&Configuration, NodeId) -> Option<&Member>;
    Configuration::quorums(&Configuration) -> QuorumSystem;
    Configuration::acceptors(&Configuration) -> _;
    Configuration::voters(&Configuration) -> _;
    Configuration::learners(&Configuration) -> _;
    Configuration::keeps_store(&Configuration, NodeId) -> bool;
    Configuration::counting_learners(&Configuration) -> _;
    Configuration::participants(&Configuration) -> _;
    Configuration::takes_part(&Configuration, NodeId) -> bool;
    Configuration::proposer(&Configuration, ProposerId) -> Option<NodeId>;
    Configuration::is_voter(&Configuration, NodeId, VoterGeneration) -> bool;
    Configurations::new(&Genesis) -> Configurations;
    [T0: IntoIterator<Item = (Slot, Configuration)>] Configurations::of(u32, T0) -> Configurations;
    Configurations::window(&Configurations) -> u64;
    Configurations::governing(&Configurations, Slot) -> &Configuration;
    Configurations::newest(&Configurations) -> &Configuration;
    Configurations::known(&Configurations) -> _;
    Configurations::member(&Configurations, NodeId) -> Option<&Member>;
    Configurations::members(&Configurations) -> BTreeSet<NodeId>;
    Configurations::participants(&Configurations) -> &BTreeSet<NodeId>;
    Configurations::clients(&Configurations) -> &BTreeSet<NodeId>;
    Configurations::is_voter(&Configurations, NodeId, VoterGeneration) -> bool;
    Configurations::is_proposer(&Configurations, NodeId, ProposerId) -> bool;
    Configurations::from(&Configurations, Slot) -> _;
    Configurations::after(&Configurations, Slot) -> Vec<(Slot, Configuration)>;
    Configurations::chosen(&mut Configurations, Slot, Configuration) -> ();
    Roles::is_client(&Roles) -> bool;
    Depth::new(&'static str, usize, usize) -> Depth;
    [V] Effects::new(LogPosition) -> Effects<V>;
    [V] Effects::end(&Effects<V>) -> LogPosition;
    [V] Effects::awaited(&Effects<V>) -> LogPosition;
    [V] Effects::take_records(&mut Effects<V>) -> Vec<PaxosRecordRecord<V>>;
    [V] Effects::take_statements(&mut Effects<V>) -> Vec<Outgoing<V>>;
    [V] Effects::take_pledges(&mut Effects<V>) -> Vec<PendingPledge<V>>;
    [V] Effects::take_chosen(&mut Effects<V>) -> Vec<(Slot, Arc<MessageEntry<V>>)>;
    [V] Effects::take_rejected(&mut Effects<V>) -> Vec<(Token, Rejection)>;
    [V] Effects::take_reads(&mut Effects<V>) -> Vec<ConfirmedRead>;
    [V] Effects::take_log_reads(&mut Effects<V>) -> Vec<LogRead>;
    [V] Effects::take_notes(&mut Effects<V>) -> Vec<Note>;
    [V: MessageValue] Learner::chosen(&Learner<V>) -> Slot;
    MemberChange::check(&MemberChange) -> Result<(), ChangeError>;
    MemberChange::member(&MemberChange) -> Option<&str>;
    [T0: Fn(NodeId) -> Option<VoterGeneration>] MemberChange::next(&MemberChange, &Configurations,
        T0) -> Result<Option<Configuration>, ChangeError>;
    RoleSet::of(Roles) -> RoleSet;
    RoleSet::with(RoleSet, RoleSet) -> RoleSet;
    paxos::members::change::is_node_name(&str) -> bool;
    [V] paxos::members::unsafe_recovery::is_known_chosen(&Vote<V>) -> bool;
    [V] paxos::members::unsafe_recovery::known_chosen(Slot, Arc<MessageEntry<V>>) -> Vote<V>;
    [V: MessageValue] paxos::members::unsafe_recovery::recovery_records(&Recovered<V>, NodeId,
        &UnsafeRecovery<V>) -> Result<Vec<PaxosRecordRecord<V>>, UnsafeRecoveryError>;
    [V] MessageEntry::noop() -> MessageEntry<V>;
    [V: MessageValue] MessageEntry::weight(&MessageEntry<V>) -> usize;
    identity(RequestNumber) -> (u64, u64);
    [This: MessageValue] This::weight(&This) -> usize;
    [This: MessageValue] This::request(&This) -> Option<RequestNumber>;
    [This: MessageValue] This::is_urgent(&This) -> bool;
    [This: MessageValue] This::goes_alone(&This) -> bool;
    [This: MessageValue] This::take_ticks_left(&mut This) -> Option<u64>;
    [This: MessageValue] This::marked(Option<&This>, Mark) -> Option<This>;
    [V: MessageValue] Proposer::is_transferring(&Proposer<V>) -> bool;
    [V: MessageValue] Proposer::leading(&Proposer<V>) -> Option<Ballot>;
    [V: MessageValue] Proposer::preparing(&Proposer<V>) -> Option<Ballot>;
    [V: MessageValue] Proposer::highest(&Proposer<V>) -> Ballot;
    [V: MessageValue] Proposer::queued(&Proposer<V>) -> usize;
    [V: MessageValue] Proposer::in_flight(&Proposer<V>) -> usize;
    QuorumSystem::majority(u16) -> Result<QuorumSystem, QuorumError>;
    QuorumSystem::flexible(u16, u16, u16) -> Result<QuorumSystem, QuorumError>;
    QuorumSystem::acceptors(QuorumSystem) -> usize;
    QuorumSystem::phase1(QuorumSystem) -> usize;
    QuorumSystem::phase2(QuorumSystem) -> usize;
    QuorumSystem::confirmation(QuorumSystem) -> usize;
    QuorumSystem::campaign(QuorumSystem) -> usize;
    [V] Recovered::after(Checkpoint, LogPosition) -> Recovered<V>;
    [V] Recovered::members(&Recovered<V>) -> Option<&Configuration>;
    [V] Recovered::members_since(&Recovered<V>) -> Option<Slot>;
    [V: Clone] Recovered::check(&Recovered<V>) -> Result<(), ReplayError>;
    [V: Clone] Recovered::replay(&mut Recovered<V>, PaxosRecordRecord<V>) -> Result<(),
        ReplayError>;
    [V: MessageValue] Replica::is_outdated(&Replica<V>) -> bool;
    [V: MessageValue] Replica::fetch_after_snapshot(&mut Replica<V>, NodeId, &mut Effects<V>) -> ();
    [V: MessageValue] Replica::is_client(&Replica<V>) -> bool;
    [V: MessageValue] Replica::greet(&mut Replica<V>, NodeId) -> ();
    [V: MessageValue] Replica::allow_direct_reads(&mut Replica<V>) -> ();
    [V: MessageValue] Replica::passes_on_to(&Replica<V>) -> Option<NodeId>;
    [V: MessageValue] Replica::expect_long_lines(&mut Replica<V>, bool) -> ();
    [V: MessageValue] Replica::transfer_leadership(&mut Replica<V>, NodeId, &mut Effects<V>)
        -> Result<(), Stays>;
    [V: MessageValue] Replica::request_transfer(&mut Replica<V>, Option<NodeId>, &mut Effects<V>)
        -> Result<(), Stays>;
    [V: MessageValue] Replica::successor(&Replica<V>) -> Option<NodeId>;
    [V: MessageValue] Replica::is_leading(&Replica<V>) -> bool;
    [V: MessageValue] Replica::followed_by(&Replica<V>) -> Vec<NodeId>;
    [V: MessageValue] Replica::governing(&Replica<V>) -> &Configuration;
    [V: MessageValue] Replica::is_changing(&Replica<V>) -> bool;
    [V: MessageValue] Replica::propose_configuration(&mut Replica<V>, Configuration, &mut
        Effects<V>) -> Result<(), ChangeRefused>;
    [V: MessageValue] Replica::propose_truncation(&mut Replica<V>, Slot, &mut Effects<V>) -> ();
    [V: MessageValue] Replica::leads_in(&Replica<V>) -> Option<ConfigurationNumber>;
    [V: MessageValue] Replica::generation_of(&Replica<V>, NodeId) -> Option<VoterGeneration>;
    [V: MessageValue] Replica::become_voter(&mut Replica<V>, VoterGeneration, &mut Effects<V>)
        -> ();
    [V: MessageValue] Replica::depths(&Replica<V>) -> Vec<Depth>;
    [V: MessageValue] Replica::retime(&mut Replica<V>, Timing) -> ();
    [V: MessageValue] Replica::expect_syncs(&mut Replica<V>, u32) -> ();
    [V: MessageValue] Replica::linked(&mut Replica<V>, NodeId) -> ();
    [V: MessageValue] Replica::unlinked(&mut Replica<V>, NodeId) -> ();
    [V: MessageValue] Replica::backlog(&mut Replica<V>, BTreeSet<NodeId>) -> ();
    [V: MessageValue] Replica::disk_full(&mut Replica<V>, bool) -> ();
    [V: MessageValue] Replica::suspect(&mut Replica<V>, NodeId, &mut Effects<V>) -> ();
    [V: MessageValue] Replica::observe_time(&mut Replica<V>, ClusterTime) -> ();
    [V: MessageValue] Replica::new(Start<V>) -> Option<Replica<V>>;
    [V: MessageValue] Replica::step(&mut Replica<V>, NodeId, Message<V>, &mut Effects<V>) -> ();
    [V: MessageValue] Replica::persisted(&mut Replica<V>, LogPosition, &mut Effects<V>) -> ();
    [V: MessageValue] Replica::campaign(&mut Replica<V>, &mut Effects<V>) -> ();
    [V: MessageValue] Replica::propose(&mut Replica<V>, Token, V, &mut Effects<V>) -> ();
    [V: MessageValue] Replica::read(&mut Replica<V>, Token, &mut Effects<V>) -> ();
    [V: MessageValue] Replica::flush(&mut Replica<V>, &mut Effects<V>) -> ();
    [V: MessageValue] Replica::tick(&mut Replica<V>, &mut Effects<V>) -> ();
    [V: MessageValue] Replica::reseed(&mut Replica<V>, u64) -> ();
    [V: MessageValue] Replica::configurations(&Replica<V>) -> &Configurations;
    [V: MessageValue] Replica::status(&Replica<V>) -> Status;
    [V: MessageValue] Replica::invariants(&Replica<V>) -> ();
    [V: MessageValue] Replica::fence(&mut Replica<V>, NodeId, HighestPledge, &mut Effects<V>) -> ();
    [V: MessageValue] Replica::snapshot_point(&Replica<V>) -> SnapshotPoint;
    [V: MessageValue] Replica::truncate(&mut Replica<V>, Slot, &mut Effects<V>) -> ();
    [V: MessageValue] Replica::truncation_point(&Replica<V>) -> Slot;
    [V: MessageValue] Replica::needs_snapshot(&Replica<V>) -> Option<NodeId>;
    [V: MessageValue] Replica::install(&mut Replica<V>, SnapshotPoint, &mut Effects<V>) -> bool;
    [V: MessageValue] Replica::told(&mut Replica<V>, NodeId, Slot, ConfigurationNumber) -> ();
    [V] HighestPledge::of(&Pledge<V>) -> HighestPledge;
    HighestPledge::max(HighestPledge, HighestPledge) -> HighestPledge;
    [V] Memory::new(&Recovered<V>) -> Memory;
    Memory::reborn(&mut Memory, VoterGeneration) -> ();
    [V] Memory::pledged(&mut Memory, &Pledge<V>) -> ();
    Memory::bears_out(&Memory, HighestPledge) -> bool;
    Jitter::new(u64) -> Jitter;
    Jitter::up_to(&mut Jitter, u32) -> u32;
}

traits! {
    Ballot ProposalNumber Slot: [Clone + Copy + Default + Eq + Ord + PartialEq + PartialOrd + Send +
        Sync + Hash + Display + Debug];
    BallotError ChangeRefused QuorumError: [Clone + Copy + Eq + PartialEq + Send + Sync + ErrorError
        + Display + Debug];
    ClusterId NodeId: [Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + Hash +
        Display + Debug];
    ClusterTime Incarnation LogPosition: [Clone + Copy + Default + Eq + Ord + PartialEq + PartialOrd
        + Send + Sync + Hash + Debug];
    ProposerId VoterGeneration ConfigurationNumber Offence Token Leadership: [Clone + Copy + Eq +
        Ord + PartialEq + PartialOrd + Send + Sync + Hash + Debug];
    Checkpoint Configuration Configurations Genesis Member Election MemberChange SnapshotPoint
        Jitter: [Clone + Eq + PartialEq + Send + Sync + Hash + Debug];
    Summary: [Clone + Default + Send + Sync + Debug];
    ConfigurationError ChangeError UnsafeRecoveryError ReplayError: [Clone + Eq + PartialEq + Send +
        Sync + ErrorError + Display + Debug];
    Roles BulkLane DiskHealth: [Clone + Copy + Default + Eq + PartialEq + Send + Sync + Hash +
        Debug];
    Depth Stays Status: [Clone + Copy + Eq + PartialEq + Send + Sync + Debug];
    ConfirmedRead LogRead Note Rejection StepDown Mark QuorumSystem HighestPledge Timing: [Clone +
        Copy + Eq + PartialEq + Send + Sync + Hash + Debug];
    RoleSet: [Clone + Copy + Default + Eq + PartialEq + Send + Sync + Hash + Display + Debug];
    Memory: [Send + Sync + Debug];
}

impl<This: MessageValue> MessageValue for Implementor<This, 0> {
    fn weight(&self) -> usize {
        any()
    }
}

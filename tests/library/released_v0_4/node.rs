//! The shapes of the items in `node`.

use super::names::*;
use paxos_ssh::node;

structs! {
    [L, P, W] Parts<L, P, W> { id: NodeId, cluster: String, log: L, recovered: Recovered<Bytes>,
        peers: P, world: W, bounds: TimeoutBounds, metrics: ConsensusMetrics, judge: Judge,
        snapshots: Box<dyn Snapshots>, loaded: Option<SnapshotsLoaded>, snapshot_after: u64 }
    NodeEventChangeMembers { change: MemberChange, deadline: Duration,
        reply: EventReply<Result<MembersChanged, FailureFailure>> }
    NodeEventWrite { principal: String, operation: Operation, request_id: Option<String>,
        deadline: Duration, reply: EventReply<CommandOutcome> }
    NodeLinksDepartures { links: Arc<PeersPeers>, arrivals: Arc<Arrivals> }
    Contacts { links: Vec<PeerAddress>, members: BTreeMap<NodeId, String> }
    Recalled { first: u64, events: Vec<Recorded>, end: u64 }
    Recorded { at: Duration, direction: Direction, what: What, peers: RecorderPeers,
        ballot: Option<ProposalNumber>, first: Option<Slot>, last: Option<Slot>,
        detail: RecorderDetail }
    ReportIdentity { cluster: String, cluster_id: Option<ClusterId>, node: String, id: NodeId }
    AutopilotStatus { mode: AutopilotMode, decision: String, last_change: Option<(Duration, String)>
        }
    Gossiped { record: Arc<GossipRecordRecord>, state: PeerState, age: Duration }
    HttpStatus { address: String, problem: Option<String> }
    MemberStatus { name: String, id: NodeId, roles: Vec<RoleName>, address: String,
        state: PeerState, round_trip: Option<Duration>, chosen: Option<Slot>, applied: Option<Slot>,
        last_heard: Option<Duration>, error: Option<String> }
    NodeStatus { cluster: String, cluster_id: Option<ClusterId>, node: String, id: NodeId,
        roles: Vec<RoleName>, state: NodeState, leader: Option<(NodeId, String)>, ballot: Ballot,
        chosen: Slot, applied: Slot, durable: Slot, revision: Option<u64>, phase1: usize,
        phase2: usize, acceptors: usize, reachable: usize, voteless: Vec<String>,
        members: Vec<MemberStatus>, gossip: Arc<BTreeMap<NodeId, Gossiped>>, disk: DiskHealth,
        snapshots: SnapshotStatus, store: Option<StoreStatus>, no_space: Option<String>,
        autopilot: Option<AutopilotStatus>, stopping: bool, http: Option<HttpStatus>,
        health: RecordHealth, is_ailing: bool, why: String, next: String, uptime: Duration,
        age: Duration, stalled: Vec<Stall>, keys: Option<KeyringStanding>, version: &'static str,
        cluster_version: Option<u16> }
    SnapshotStatus { slot: Option<Slot>, age: Duration, bytes: Option<u64>, log_first: Slot,
        transfer: Option<TransferStatus>, differing: Vec<String> }
    StoreStatus { bytes: u64, bytes_max: u64 }
    TransferStatus { from: String, slot: Slot, received_bytes: u64, bytes: u64 }
    Traced { events: Vec<ProtocolEvent>, silent: Vec<String>, forgotten: Vec<String> }
    RuntimeLinksDepartures { links: Arc<PeersPeers>, arrivals: Arc<Arrivals> }
    [L, P, W] Runner<L, P, W> { driver: Driver<L, P, W>, inbox: Arc<Inbox>,
        identity: ReportIdentity, status: Arc<ArcSwap<NodeStatus>>,
        metrics: Arc<TelemetryMetricsMetrics>, beat: Beat }
    Asked { caller: Caller, request: StoreRequestRequest, request_id: Option<String>,
        deadline: Duration, reply: EventReply<Answered> }
    StateEventChangeMembers { change: MemberChange, deadline: Duration,
        reply: EventReply<Result<MembersChanged, ErrorFailure>> }
    Lookup { token: u64, linearizable: bool, page: u64, query: StoreCallQuery, deadline: Duration,
        reply: EventReply<Found> }
    EventRead { deadline: Duration, reply: EventReply<()> }
    Recall { since: u64, reply: EventReply<Recalled> }
    TakeSnapshot { reply: EventReply<Option<Snapshot>> }
    Trace { slot: Slot, deadline: Duration, reply: EventReply<Traced> }
    Transfer { to: Option<NodeId>, deadline: Duration, reply: EventReply<NodeId> }
    TimeoutsMeasured { round_trip: Smoothed, gap: Smoothed, sync: Smoothed }
    AppliedSlot { work: u64, deliver: Box<dyn FnOnce() + Send>; .. }
}

enums! {
    RebuildError { Log { 0: String }, Unread { slot: Slot, source: LogError }, NoSnapshot {
        before: Slot, chosen: Slot }, Version { version: u16, runs: (u16, u16) } }
    NodeEventEvent { Peer { 0: NodeId, 1: Message<Bytes> }, RollbackCheck { 0: NodeId,
        1: HighestPledge }, Persisted { 0: LogPosition, 1: Duration }, DiskFull { 0: bool },
        ReadBack { 0: ReadBack }, LinkUp { 0: NodeId }, LinkDown { peer: NodeId, refused: bool,
        error: String }, Write { 0: NodeEventWrite }, Read { 0: EventRead }, Lookup { 0: Lookup },
        Leave { 0: u64 }, StoreCall { 0: NodeId, 1: WireStoreCallStoreCall }, StoreAnswer {
        0: NodeId, 1: WireStoreCallStoreAnswer }, Transfer { 0: Transfer }, ChangeMembers {
        0: NodeEventChangeMembers }, Members { 0: NodeId, 1: WireMemberCallMemberMessage },
        TakeSnapshot { 0: TakeSnapshot }, Recall { 0: Recall }, Trace { 0: Trace }, TraceMessage {
        0: NodeId, 1: TraceMessage }, SnapshotMessage { 0: NodeId, 1: SnapshotMessage }, Snapshot {
        0: SnapshotEvent }, Timeouts { 0: Timeouts }, StoreLimit { 0: StoreLimit }, Autopilot {
        0: AutopilotSettings }, Tick }
    RecorderDetail { None, Votes { 0: u32, 1: u32, 2: u32 }, Promised { 0: ProposalNumber,
        1: Option<ProposalNumber> }, Commands { 0: u32 }, StepDown { 0: StepDown }, Offence {
        0: Offence }, DryRun { 0: bool } }
    RecorderPeers { None, One { 0: NodeId }, Many { 0: Box<[NodeId]> } }
    NodeState { Leader, Follower, Candidate, Acceptor, Learner, Client }
    PeerState { Up, Suspect, Down, Unknown }
    RoleName { Proposer, Acceptor, Learner }
    Sight { Here { 0: Arc<DriverStoreView> }, Elsewhere { 0: Borrowed } }
    FoundingError { Io { action: &'static str, path: PathBuf, source: IoError }, Genesis {
        path: PathBuf, source: GenesisError }, OtherCluster { path: PathBuf, wanted: String,
        found: String }, RecoveryFile { path: PathBuf, source: RecoveryFileError }, UnsafeRecovery {
        path: PathBuf, source: UnsafeRecoveryError }, Backup { 0: SnapshotError }, Slow {
        0: Duration }, Replay { 0: ReplayError } }
    StateEventEvent { Peer { 0: NodeId, 1: Message<Bytes> }, RollbackCheck { 0: NodeId,
        1: HighestPledge }, Persisted { 0: LogPosition, 1: Duration }, DiskFull { 0: bool },
        ReadBack { 0: ReadBack }, LinkUp { 0: NodeId }, LinkDown { peer: NodeId, refused: bool,
        error: String }, Write { 0: StateEventWrite }, Ask { 0: Asked }, View {
        0: EventReply<Option<Arc<DriverStoreView>>> }, Read { 0: EventRead }, Lookup { 0: Lookup },
        Leave { 0: u64 }, StoreCall { 0: NodeId, 1: PeerStoreCallStoreCall }, StoreAnswer {
        0: NodeId, 1: PeerStoreCallStoreAnswer }, Transfer { 0: Transfer }, ChangeMembers {
        0: StateEventChangeMembers }, Members { 0: NodeId, 1: PeerMemberCallMemberMessage },
        Condition { 0: NodeId, 1: ConditionCondition }, Sites { 0: NodeId, 1: SiteMessage },
        TakeSnapshot { 0: TakeSnapshot }, Recall { 0: Recall }, Trace { 0: Trace }, TraceMessage {
        0: NodeId, 1: TraceMessage }, SnapshotMessage { 0: NodeId, 1: SnapshotMessage }, Snapshot {
        0: SnapshotEvent }, Timeouts { 0: Timeouts }, StoreLimit { 0: StoreLimit }, HistoryLimit {
        0: u64 }, HistoryKeep { 0: Duration }, TenantLimits { 0: TenantLimits }, Autopilot {
        0: AutopilotSettings }, Leader { 0: LeaderSettings }, Resume, Tick; _ }
    RequestError { NoQuorum { 0: String }, UnknownOutcome { 0: String }, Busy { 0: String }, NoSpace
        { 0: String }, Internal { 0: String } }
}

constants! {
    node::observe::recorder::EVENTS_MAX: usize;
    node::observe::recorder::RECALL_EVENTS_MAX: usize;
    node::observe::status::NODE_LOOP: &str;
    node::observe::status::RUNTIME_LOOP: &str;
    node::runtime::inbox::CLIENT_EVENTS_MAX: usize;
    node::runtime::inbox::PEER_EVENTS_MAX: usize;
    node::snapshots::schedule::SNAPSHOT_AFTER: u64;
    node::start::genesis::GENESIS_FILE: &str;
    node::start::restored::SNAPSHOTS: &str;
    node::state::backlog::TURN_WORK_MAX: u64;
    node::state::world::TICK: Duration;
}

functions! {
    [L: Log, P: StateWorldPeers, W: World] Driver::status(&Driver<L, P, W>, &ReportIdentity)
        -> NodeStatus;
    [L: Log, P: StateWorldPeers, W: World] Driver::keeps_up(&Driver<L, P, W>) -> bool;
    [L: Log, P: StateWorldPeers, W: World] Driver::set_history_limit(&mut Driver<L, P, W>, u64)
        -> ();
    [L: Log, P: StateWorldPeers, W: World] Driver::placement_text(&Driver<L, P, W>)
        -> Option<String>;
    [L: Log, P: StateWorldPeers, W: World] Driver::set_pacing(&mut Driver<L, P, W>, u64,
        Option<u64>) -> ();
    [L: Log, P: StateWorldPeers, W: World] Driver::has_work(&mut Driver<L, P, W>) -> bool;
    [L: Log, P: StateWorldPeers, W: World] Driver::turn_work(&Driver<L, P, W>) -> u64;
    [L: Log, P: StateWorldPeers, W: World] Driver::new(Parts<L, P, W>) -> Result<Driver<L, P, W>,
        RebuildError>;
    [L: Log, P: StateWorldPeers, W: World] Driver::set_large_store(&mut Driver<L, P, W>, u64) -> ();
    [L: Log, P: StateWorldPeers, W: World] Driver::views(&Driver<L, P, W>)
        -> Arc<ArcSwapOption<DriverStoreView>>;
    [L: Log, P: StateWorldPeers, W: World] Driver::bundles(&Driver<L, P, W>)
        -> WatchReceiver<Option<Published>>;
    [L: Log, P: StateWorldPeers, W: World] Driver::contacts(&Driver<L, P, W>)
        -> WatchReceiver<Contacts>;
    [L: Log, P: StateWorldPeers, W: World] Driver::replica(&Driver<L, P, W>)
        -> Option<&Replica<Bytes>>;
    [L: Log, P: StateWorldPeers, W: World] Driver::store(&Driver<L, P, W>)
        -> Option<&Store<MemoryEngine>>;
    [L: Log, P: StateWorldPeers, W: World] Driver::applied(&Driver<L, P, W>) -> Slot;
    [L: Log, P: StateWorldPeers, W: World] Driver::upstream(&Driver<L, P, W>) -> Option<NodeId>;
    [L: Log, P: StateWorldPeers, W: World] Driver::pending(&Driver<L, P, W>) -> usize;
    [L: Log, P: StateWorldPeers, W: World] Driver::depths(&Driver<L, P, W>) -> Vec<Depth>;
    [L: Log, P: StateWorldPeers, W: World] Driver::timing(&Driver<L, P, W>) -> Timing;
    [L: Log, P: StateWorldPeers, W: World] Driver::now(&Driver<L, P, W>) -> Duration;
    [L: Log, P: StateWorldPeers, W: World] Driver::name(&Driver<L, P, W>, NodeId) -> String;
    [L: Log, P: StateWorldPeers, W: World] Driver::take_notes(&mut Driver<L, P, W>) -> Vec<Note>;
    [L: Log, P: StateWorldPeers, W: World] Driver::take_in(&mut Driver<L, P, W>, StateEventEvent)
        -> ();
    [L: Log, P: StateWorldPeers, W: World] Driver::finish(&mut Driver<L, P, W>) -> ();
    [L: Log, P: StateWorldPeers, W: World] Driver::handle(&mut Driver<L, P, W>, NodeEventEvent)
        -> ();
    identity(Judge) -> Box<dyn FnMut(u64, &[u8]) -> Option<Published> + Send>;
    RebuildError::code(&RebuildError) -> FailureCode;
    identity(DriverStoreView) -> ViewView<<MemoryEngine as Engine>::Snapshot>;
    node::links::lane(&PeerPeerMessage, usize) -> Lane;
    RecorderPeers::as_slice(&RecorderPeers) -> &[NodeId];
    Recalled::next(&Recalled) -> u64;
    NodeStatus::disk_hangs(&NodeStatus) -> bool;
    NodeStatus::state_of(&NodeStatus, &MemberStatus) -> PeerState;
    NodeStatus::own_health(&NodeStatus) -> RecordHealth;
    NodeStatus::lag(&NodeStatus) -> u64;
    NodeStatus::seen(NodeStatus, Duration, Vec<Stall>) -> NodeStatus;
    NodeStatus::with_keys(NodeStatus, KeyringStanding) -> NodeStatus;
    NodeStatus::with_settings(NodeStatus, &SettingsLiveStanding) -> NodeStatus;
    [T0: Fn(NodeId) -> String] node::observe::story::to_event((u64, &Recorded), &str, T0)
        -> ProtocolEvent;
    SystemWorld::start() -> SystemWorld;
    SystemWorld::started(&SystemWorld) -> Instant;
    GossipTask::new(GossipMetrics) -> GossipTask;
    GossipTask::inbox(&GossipTask) -> Arc<GossipInbox>;
    GossipTask::view(&GossipTask) -> Arc<GossipView>;
    GossipTask::run(GossipTask, NodeHandle, GossipLinks, Vec<SocketAddr>).awaited -> ();
    identity(GossipView) -> ArcSwap<BTreeMap<NodeId, Gossiped>>;
    Borrowed::look_up(&Borrowed, StoreCallQuery).awaited -> Result<Found, RequestError>;
    NodeHandle::new(Arc<Inbox>, Arc<ArcSwapOption<DriverStoreView>>, Arc<ArcSwap<NodeStatus>>,
        Arc<TelemetryMetricsMetrics>, Watchdog, Instant) -> NodeHandle;
    NodeHandle::with_keyring(NodeHandle, Arc<Keyring>) -> NodeHandle;
    NodeHandle::with_http(NodeHandle, Arc<ArcSwapOption<HttpStatus>>) -> NodeHandle;
    NodeHandle::with_gossip(NodeHandle, Arc<GossipView>) -> NodeHandle;
    NodeHandle::begin_stopping(&NodeHandle) -> ();
    NodeHandle::bundle(&NodeHandle) -> Option<Arc<SignedBundle>>;
    NodeHandle::sight(&NodeHandle, bool, Instant).awaited -> Result<Sight, RequestError>;
    NodeHandle::take_snapshot(&NodeHandle, bool, Instant).awaited -> Result<Option<SnapshotStream>,
        RequestError>;
    NodeHandle::status(&NodeHandle) -> Arc<NodeStatus>;
    NodeHandle::transfer(&NodeHandle, Option<NodeId>, Instant).awaited -> Result<NodeId,
        RequestError>;
    NodeHandle::recall(&NodeHandle, u64).awaited -> Result<Recalled, RequestError>;
    NodeHandle::trace(&NodeHandle, u64, Instant).awaited -> Result<Traced, RequestError>;
    NodeHandle::metrics(&NodeHandle) -> String;
    NodeHandle::change_members(&NodeHandle, MemberChange, Instant).awaited
        -> Result<Result<MembersChanged, FailureFailure>, RequestError>;
    NodeHandle::write(&NodeHandle, &str, Operation, Option<String>, Instant).awaited
        -> Result<CommandOutcome, RequestError>;
    NodeHandle::set_settings(&NodeHandle, Arc<SettingsLiveLiveSettings>) -> ();
    NodeHandle::settings(&NodeHandle) -> Option<Arc<SettingsLiveLiveSettings>>;
    Inbox::close(&Inbox) -> ();
    Inbox::arrived(&Inbox).awaited -> ();
    Inbox::push_own(&Inbox, NodeEventEvent) -> ();
    Inbox::push_peer(&Inbox, NodeEventEvent) -> bool;
    Inbox::push_client(&Inbox, NodeEventEvent) -> Result<(), NodeEventEvent>;
    Inbox::take(&Inbox, &mut Vec<NodeEventEvent>) -> bool;
    Arrivals::new(Arc<Inbox>, Arc<GossipInbox>, Arc<TelemetryMetricsMetrics>) -> Arrivals;
    Arrivals::attach(&Arrivals, Arc<PeersPeers>) -> ();
    node::runtime::links::lane(&BodyPeerMessage, usize) -> Lane;
    [L: Log, P: StateWorldPeers, W: World] Runner::run(Runner<L, P, W>).awaited -> Driver<L, P, W>;
    node::runtime::runner::watched() -> Watched;
    node::settings::transport(&PaxosSshSettingsSettings) -> TransportSettingsSettings;
    FoundingError::code(&FoundingError) -> FailureCode;
    node::start::genesis::found((&Path, NodeId), &mut DiskLog, &mut Recovered<Bytes>,
        &StdSyncMpscReceiver<LogEvent>, &Arc<dyn Storage>) -> Result<(), FoundingError>;
    node::start::genesis::may_pass(&IoError) -> bool;
    node::start::unsafe_recovery::take_up(&Path, NodeId, &mut DiskLog, &mut Recovered<Bytes>,
        &StdSyncMpscReceiver<LogEvent>) -> Result<(), FoundingError>;
    Caller::new(&str, Option<&[KeyRange]>) -> Caller;
    Caller::claiming(&str, &str) -> Caller;
    Caller::leave(&Caller) -> ();
    identity(Answered) -> Result<RequestResponse, OutcomeOutcome>;
    StateEventEvent::message(NodeId, BodyPeerMessage) -> StateEventEvent;
    StateEventEvent::report(NodeId, ConditionReport) -> Option<StateEventEvent>;
    [T] identity(EventReply<T>) -> Box<dyn FnOnce(Result<T, RequestError>) + Send>;
    Smoothed::add(&mut Smoothed, Duration) -> ();
    Smoothed::steady(Duration) -> Smoothed;
    Smoothed::mean(&Smoothed) -> Option<Duration>;
    Smoothed::bound(&Smoothed) -> Duration;
    node::state::timeouts::hung(&Timeouts, &TimeoutsMeasured) -> u32;
    node::state::timeouts::timing(&Timeouts, &TimeoutsMeasured) -> Timing;
    [This: StateWorldPeers] This::send(&mut This, &[NodeId], BodyPeerMessage) -> ();
    [This: StateWorldPeers] This::report(&mut This, &[NodeId], &ConditionReport) -> ();
    [This: StateWorldPeers] This::takes_reports(&This, NodeId) -> bool;
    [This: StateWorldPeers] This::has_expired_certificate(&This) -> bool;
    [This: StateWorldPeers] This::backlogged(&This) -> BTreeSet<NodeId>;
    [This: StateWorldPeers] This::bulk_lane(&This, NodeId) -> Option<BulkLane>;
    [This: StateWorldPeers] This::reach(&This, &PeerAddress) -> Option<Reach>;
    [This: StateWorldPeers] This::dialled_by(&This, NodeId) -> Option<Vec<(NodeId, String)>>;
    identity(SlotTask) -> Box<dyn FnOnce() -> AppliedSlot + Send>;
    [This: World] This::now(&This) -> Duration;
    [This: World] This::steady(&This) -> Duration;
    [This: World] This::wall(&This) -> Duration;
    [This: World] This::random(&mut This) -> u64;
    [This: World] This::offload(&This, Box<dyn FnOnce() + Send>) -> ();
    [This: World] This::offload_slot(&This, SlotTask) -> ();
    [This: World] This::offload_gently(&This, Box<dyn FnOnce() + Send>) -> ();
    [This: NodeWorldPeers] This::send(&mut This, &[NodeId], PeerPeerMessage) -> ();
    [This: NodeWorldPeers] This::backlogged(&This) -> BTreeSet<NodeId>;
    [This: NodeWorldPeers] This::reach(&This, &PeerAddress) -> Option<Reach>;
}

traits! {
    RebuildError: [Send + Sync + ErrorError + Display + Debug];
    NodeEventChangeMembers NodeEventEvent NodeEventWrite Asked StateEventChangeMembers Lookup
        EventRead Recall TakeSnapshot Trace Transfer StateEventWrite AppliedSlot: [Send];
    ViewOrigin ReportIdentity MemberStatus NodeStatus Caller: [Clone + Send + Sync + Debug];
    NodeLinksDepartures: [Send + Sync + NodeWorldPeers];
    Contacts: [Clone + Default + Send + Sync + Debug];
    RecorderDetail NodeState PeerState RoleName: [Clone + Copy + Eq + PartialEq + Send + Sync +
        Debug];
    RecorderPeers Recorded AutopilotStatus Gossiped HttpStatus TransferStatus: [Clone + Eq +
        PartialEq + Send + Sync + Debug];
    Recalled SnapshotStatus Traced: [Clone + Default + Eq + PartialEq + Send + Sync + Debug];
    StoreStatus: [Clone + Copy + Default + Eq + PartialEq + Send + Sync + Debug];
    SystemWorld: [Clone + Copy + Send + Sync + World + Debug];
    GossipInbox: [Send + Sync + Debug];
    GossipTask Borrowed: [Send + Sync];
    NodeHandle: [Clone + Send + Sync + Backend];
    Sight: [Send + Sync + Reads];
    Inbox: [Default + Send + Sync];
    Arrivals: [Send + Sync + PeerEvents];
    RuntimeLinksDepartures: [Send + Sync + StateWorldPeers];
    FoundingError: [From<ReplayError> + Send + Sync + ErrorError + Display + Debug];
    StateEventEvent: [From<NodeEventEvent> + Send];
    RequestError: [Clone + Eq + PartialEq + Send + Sync + ErrorError + Display + Debug];
    TimeoutsMeasured Smoothed: [Clone + Copy + Default + Send + Sync + Debug];
}

impl<This: StateWorldPeers> StateWorldPeers for Implementor<This, 15> {
    fn send(&mut self, _: &[NodeId], _: BodyPeerMessage) {
        any()
    }
}

impl<This: World> World for Implementor<This, 0> {
    fn now(&self) -> Duration {
        any()
    }
    fn random(&mut self) -> u64 {
        any()
    }
}

impl<This: NodeWorldPeers> NodeWorldPeers for Implementor<This, 17> {
    fn send(&mut self, _: &[NodeId], _: PeerPeerMessage) {
        any()
    }
}

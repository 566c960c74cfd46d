//! The shapes of the items in `store`.

use super::names::*;
use paxos_ssh::store;

type MemoryStore = Store<MemoryEngine>;

structs! {
    CommandCommand { session: SessionId, sequence: u64, acknowledged_below: u64, principal: String,
        request_id: Option<String>, operation: Operation }
    SessionId { 0: u64 }
    Batch { applied: Slot, changes: Vec<EngineChange> }
    EngineChange { space: Space, key: Bytes, value: Option<Bytes> }
    EventsEvent { key: Bytes, revision: u64, item: Option<Item>, previous: Option<Item>,
        user: Arc<str>; .. }
    Events { events: Vec<EventsEvent>, next: Position }
    Poll { watcher: u64, keys: KeyRange, from: Position, previous: bool, wait_millis: u64 }
    LookbackChange { key: Bytes, revision: u64, age_millis: u64, user: Arc<str>,
        login: Option<String>, item: Option<Item>, previous: Option<Item>; .. }
    Changes { changes: Vec<LookbackChange>, next: Option<Position>, last: u64, first: u64,
        first_age_millis: u64, room: u64, store_room: u64; .. }
    Lookback { keys: KeyRange, from: Option<Position>, last: Option<u64>, since_millis: Option<u64>,
        user: Option<String>, values: bool, previous_values: bool; .. }
    Part { 0: Vec<(Bytes, UndoStep)> }
    UndoStep { wanted: Option<Item>, present: Option<(u64, usize)>, verdict: UndoVerdict }
    Imported { revision: u64, is_first: bool, leases: Vec<(LeaseId, u64)>, items: Vec<Item>; .. }
    LeaseInfo { id: LeaseId, ttl_seconds: u64, remaining_seconds: u64, keys: Vec<Bytes>,
        more_keys: bool, holder: Option<LeaseHolder>; .. }
    Item { key: Bytes, value: Bytes, revision: u64, create_revision: u64, version: u64,
        lease: Option<LeaseId>; .. }
    Items { items: Vec<Item>, count: u64, more: bool; .. }
    KeyValue { value: Bytes, create_revision: u64, mod_revision: u64, version: u64 }
    LeaseId { 0: i64 }
    Position { revision: u64, offset: u64 }
    RangeRead { keys: KeyRange, after: Option<Bytes>, revision: Option<u64>, limit: Option<u64>,
        detail: RangeDetail, sort_by: SortBy, descending: bool, created: (u64, u64), changed: (u64,
        u64); .. }
    Page { revision: u64, items: Vec<RequestRecord>, more: bool }
    RequestRecord { key: Bytes, value: Option<Bytes>, revision: u64, create_revision: u64,
        version: u64 }
    Scan { prefix: Bytes, after: Option<Bytes>, limit: Option<u64>, detail: RangeDetail,
        consistency: Consistency, at: At; .. }
    Compare { keys: KeyRange, relation: Relation, target: Target }
    Txn { compares: Vec<Compare>, then: Vec<Op>, otherwise: Vec<Op> }
    TxnResult { succeeded: bool, revision: u64, results: Option<Vec<OpResult>>; .. }
    HistoryLimit { bytes: u64; .. }
}

enums! {
    StoreAnswerAnswer { Response { 0: RequestResponse }, Refused { 0: OutcomeRefusal }, Passed {
        cluster_version: u16 }, NoSpace { 0: String }; _ }
    CommandCondition { Always, Absent, Value { 0: Bytes }, Revision { 0: u64 } }
    LimitError { TooLong { what: &'static str, bytes: usize, bytes_max: usize }, EmptyKey }
    Operation { OpenSession { nonce: u128 }, CloseSession, Put { key: Bytes, value: Bytes,
        condition: CommandCondition }, Delete { key: Bytes, condition: CommandCondition },
        RaiseVersion { to: u16 }, PublishBundle { epoch: u64, signed: Bytes } }
    CommandOutcome { SessionOpened { 0: SessionId }, SessionClosed, Put { revision: u64 }, Deleted {
        revision: u64 }, NotFound, ConditionFailed { revision: Option<u64> }, SessionUnknown,
        SequenceAcknowledged, WindowFull, RequestIdReused, ClusterVersion { 0: u16 }, BundleEpoch {
        0: u64 }, RequestIdsFull }
    Space { Meta, Keys, Sessions, Outcomes, Nonces, Expiries, Requests, RequestAges, Bundles }
    Goal { Revision { 0: u64 }, To { 0: u64 } }
    UndoVerdict { Restore, Delete, Done, Leased, Changed }
    ImportStep { Check { 0: ImportSize }, Begin { 0: Bytes }, Adopt { revision: u64,
        leases: Vec<(LeaseId, u64)> }, Complete { 0: Bytes }, Find { 0: Option<Bytes> },
        CompleteFrom { prefix: Bytes, source: Bytes }, FindSources { 0: Option<Bytes> }; _ }
    LocksStanding { Holds { 0: u64 }, Waits { 0: KeyRange }, Unknown, Gone }
    Budget { ComparedRows, ComparedBytes, KeptBytes; _ }
    OutcomeOutcome { SessionOpened { 0: SessionId }, SessionClosed, Written { revision: u64 },
        Deleted { revision: u64 }, Txn { 0: TxnOutcome }, Granted { 0: LeaseId }, Refused {
        0: OutcomeRefusal }, NotFound, ConditionFailed { revision: Option<u64> }, SessionUnknown,
        SequenceAcknowledged, WindowFull, RequestIdReused, ClusterVersion { 0: u16 }, BundleEpoch {
        0: u64 }, RequestIdsFull; _ }
    OutcomeRefusal { Compacted { oldest: u64 }, Future { newest: u64 }, NoLease, LeaseExists, NoKey,
        NoSession, Version { 0: u16 }, OverBudget { 0: Budget }, ForeignLease { 0: LeaseId }; _ }
    At { Newest, AtLeast { 0: u64 }, Revision { 0: u64 } }
    RangeDetail { Values, Keys, Count }
    [B] KeyRange<B> { Key { 0: B }, Prefix { 0: B }, Between { 0: B, 1: B }, From { 0: B } }
    SortBy { Key, Version, CreateRevision, Revision, Value }
    Consistency { Local, Linearizable }
    StoreRequestRequest { Put { key: Bytes, value: Bytes, condition: CommandCondition, lease: Attach
        }, Get { key: Bytes, consistency: Consistency, at: At }, Delete { key: Bytes,
        condition: CommandCondition }, List { 0: Scan }, DeleteRange { 0: KeyRange }, Txn {
        txn: Arc<Txn>, consistency: Consistency }, Watch { 0: Poll }, GrantLease {
        id: Option<LeaseId>, ttl_seconds: u64, note: String }, RenewLease { 0: LeaseId },
        RevokeLease { 0: LeaseId }, ShowLease { id: LeaseId, keys: bool }, ListLeases,
        FindEmptyLeases { ttl_seconds: u64, after: Option<LeaseId> }, FindLeases {
        0: Box<LeaseFilter>, 1: Option<LeaseId> }, CountLeases, Usage { 0: Bytes }, History {
        0: Box<Lookback> }, Compact { 0: u64 }, Begin, Import { 0: Arc<Imported> }, ImportStep {
        0: ImportStep }, Contend { contender: Box<Contender>, ttl_seconds: u64, note: String }; _ }
    RequestResponse { Written { revision: u64 }, Value { 0: KeyValue }, Missing, Listed { 0: Page },
        Counted { count: u64, revision: u64 }, Deleted { count: Option<u64>, revision: u64 }, Txn {
        0: TxnResult }, Events { 0: Events }, Changes { 0: Changes }, Usage { 0: Box<Usage> },
        LeaseCounts { 0: Vec<(String, Option<String>, u64)> }, Lease { 0: LeaseInfo }, Leases {
        leases: Vec<LeaseInfo>, count: u64 }, ImportRoom { needed_bytes: u64, free_bytes: u64,
        cluster_version: u16 }, ImportSources { sources: Vec<Bytes>, revision: u64 }, ImportFound {
        is_complete: bool, revision: u64 }; _ }
    Attach { None, Lease { 0: LeaseId }, Ttl { 0: u64 }, Keep }
    Op { Put { key: Bytes, value: Option<Bytes>, lease: Attach, previous: bool }, Delete {
        keys: KeyRange, previous: bool }, Get { 0: RangeRead }, Txn { 0: Txn } }
    OpResult { Put { previous: Option<Item> }, Delete { count: u64, previous: Vec<Item> }, Get {
        0: Items }, Txn { succeeded: bool, results: Vec<OpResult> } }
    Relation { Equal, NotEqual, Less, Greater }
    Target { Revision { 0: u64 }, CreateRevision { 0: u64 }, Version { 0: u64 }, Value { 0: Bytes },
        Lease { 0: LeaseId } }
    Upkeep { Version { 0: u16 }, DropRequestIds, RevisionJump { 0: u64 }, Compact { 0: u64 },
        EndLeases, HistoryLimit { 0: HistoryLimit }; _ }
}

constants! {
    store::bundles::BUNDLES_MAX: usize;
    store::bundles::BUNDLES_VERSION: u16;
    store::command::KEY_BYTES_MAX: usize;
    store::command::PRINCIPAL_BYTES_MAX: usize;
    store::command::REQUEST_ID_BYTES_MAX: usize;
    store::command::SCOPED_ID_BYTES_MAX: usize;
    store::command::SESSION_WINDOW: usize;
    SessionId::NONE: SessionId;
    store::command::VALUE_BYTES_MAX: usize;
    store::cost::COMPARED_BYTES_MAX: u64;
    store::cost::COMPARED_ROWS_MAX: u64;
    store::cost::KEPT_BYTES_MAX: u64;
    store::cost::LARGE_WORK: u64;
    Space::COUNT: usize;
    Space::ALL: [Space; 9];
    store::sessions::REQUEST_IDS_FULL: u64;
    store::sessions::REQUEST_IDS_MAX: u64;
    store::sessions::REQUEST_ID_KEPT_MIN: u64;
    store::sessions::REQUEST_ID_PROPOSED_MAX: u64;
    store::sessions::SESSIONS_MAX: u64;
    store::sessions::SESSION_TTL: u64;
    store::sessions::TIMED_IDS_VERSION: u16;
}

functions! {
    RowsDigest::add(&mut RowsDigest, Space, &[u8]) -> ();
    RowsDigest::value(RowsDigest) -> u64;
    [T0: Iterator<Item = Bytes>] store::bundles::place_to_drop(T0) -> usize;
    [T0: ReadEngine] store::bundles::published(&T0) -> Vec<(u64, Bytes)>;
    store::bundles::rows_of(&[(u64, Bytes)]) -> Vec<EngineChange>;
    CommandCommand::check_limits(&CommandCommand) -> Result<(), LimitError>;
    Operation::check_limits(&Operation) -> Result<(), LimitError>;
    CommandOutcome::numbers(&CommandOutcome) -> (u8, u64);
    CommandOutcome::from_numbers(u8, u64) -> Option<CommandOutcome>;
    [This: Engine] This::applied(&This) -> Slot;
    [This: Engine] This::bytes(&This) -> u64;
    [This: Engine] This::count(&This) -> u64;
    [This: Engine] This::bytes_of(&This, Space) -> u64;
    [This: Engine] This::prefetch(&This, Space, &[&[u8]]) -> ();
    [This: Engine] This::commit(&mut This, Batch) -> ();
    [This: Engine] This::write(&mut This, Space, &[u8], Option<&[u8]>) -> ();
    [This: Engine, T0: FnOnce(Option<&[u8]>) -> EngineRow] This::write_key(&mut This, &[u8], T0)
        -> (Option<EngineRow>, EngineRow);
    [This: Engine] This::snapshot(&This) -> This::Snapshot;
    [This: ReadEngine] This::get(&This, Space, &[u8]) -> Option<Bytes>;
    [T, This: ReadEngine, T0: FnOnce(&[u8]) -> T] This::peek(&This, Space, &[u8], T0) -> Option<T>;
    [T, This: ReadEngine, T0: FnOnce(&[u8]) -> T] This::peek_first(&This, Space, T0) -> Option<T>;
    [T, This: ReadEngine, T0: FnOnce(&[u8]) -> T] This::peek_from(&This, Space, &[u8], T0)
        -> Option<T>;
    [This: ReadEngine] This::range(&This, Space, Bound<&[u8]>) -> _;
    [This: ReadEngine] This::keys(&This, Space, Bound<&[u8]>) -> _;
    [This: ReadEngine] This::shared(&This, Space, &[u8]) -> Option<EngineRow>;
    [This: ReadEngine] This::count_before(&This, Space, &[u8]) -> u64;
    [This: ReadEngine] This::count_between(&This, Space, &[u8], Option<&[u8]>) -> u64;
    [This: ReadEngine, T0: FnMut(&[u8], &EngineRow) -> bool] This::scan(&This, Space, Bound<&[u8]>,
        T0) -> ();
    identity(EngineRow) -> Arc<[u8]>;
    store::has_layout(Space, &[u8], &[u8]) -> bool;
    Lookback::new(KeyRange) -> Lookback;
    Lookback::after(&Lookback, &Changes) -> Option<Lookback>;
    Part::txn(&Part) -> Txn;
    Part::remove_changed(&mut Part, &[OpResult]) -> Vec<Bytes>;
    Undo::new(Goal, Bytes) -> Undo;
    Undo::read(&Undo) -> Option<&Lookback>;
    Undo::take(&mut Undo, Changes) -> ();
    Undo::steps(&Undo) -> &BTreeMap<Bytes, UndoStep>;
    Undo::parts(&Undo) -> Vec<Part>;
    Contender::new(&[u8], LeaseId, Bytes) -> Contender;
    Contender::among(&[u8], LeaseId, u64) -> Contender;
    Contender::key(&Contender) -> &Bytes;
    Contender::join(&Contender) -> Txn;
    Contender::look(&Contender) -> Txn;
    Contender::judge(&mut Contender, &TxnResult) -> LocksStanding;
    store::locks::trusted_millis(u64) -> u64;
    [E: Engine] Store::new(E) -> Store<E>;
    [E: Engine] Store::load(E) -> Result<Store<E>, &'static str>;
    [E: Engine] Store::with_rows(Store<E>, E) -> Store<E>;
    [E: Engine] Store::begin_anew(Store<E>, u16) -> Store<E>;
    [E: Engine] Store::applied(&Store<E>) -> Slot;
    [E: Engine] Store::revision(&Store<E>) -> u64;
    [E: Engine] Store::cluster_version(&Store<E>) -> u16;
    [E: Engine] Store::bundle(&Store<E>) -> Option<(u64, Bytes)>;
    [E: Engine] Store::bundles(&Store<E>) -> Vec<(u64, Bytes)>;
    [E: Engine] Store::bytes(&Store<E>) -> u64;
    [E: Engine] Store::memory(&Store<E>) -> u64;
    [E: Engine] Store::request_ids(&Store<E>) -> (u64, u64);
    [E: Engine] Store::changes_after(&Store<E>, u64) -> _;
    [E: Engine] Store::lease(&Store<E>, LeaseId) -> Option<LeaseInfo>;
    [E: Engine] Store::history_memory(&Store<E>) -> u64;
    [E: Engine] Store::work(&Store<E>) -> u64;
    MemoryStore::memory_of(&[u8], &[u8]) -> u64;
    [E: Engine] Store::growth(&Store<E>, &[u8], &[u8]) -> u64;
    [E: Engine] Store::prefetch(&Store<E>, &[&[u8]]) -> ();
    [E: Engine] Store::time(&Store<E>) -> ClusterTime;
    [E: Engine] Store::digest(&Store<E>) -> u64;
    [E: Engine] Store::session_of(&Store<E>, &str, u128) -> Option<SessionId>;
    [E: Engine] Store::view(&Store<E>) -> ViewView<E::Snapshot>;
    [E: Engine] Store::outcome(&Store<E>, &str, SessionId, u64) -> Option<CommandOutcome>;
    [E: Engine] Store::apply(&mut Store<E>, Slot, ClusterTime, Option<&CommandCommand>)
        -> Option<CommandOutcome>;
    [T0: AsRef<[u8]>] KeyRange::key(T0) -> KeyRange;
    [T0: AsRef<[u8]>] KeyRange::prefix(T0) -> KeyRange;
    [B: AsRef<[u8]>] KeyRange::contains(&KeyRange<B>, &[u8]) -> bool;
    Position::at(u64) -> Position;
    RangeRead::new(KeyRange) -> RangeRead;
    RequestRecord::new(Bytes, KeyValue) -> RequestRecord;
    StoreRequestRequest::txn(Txn) -> StoreRequestRequest;
    StoreRequestRequest::grant(u64) -> StoreRequestRequest;
    StoreRequestRequest::contend(Contender, u64, &str) -> StoreRequestRequest;
    [T0: AsRef<[u8]>] Compare::absent(T0) -> Compare;
    [T0: AsRef<[u8]>] Compare::revision(T0, u64) -> Compare;
    [T0: AsRef<[u8]>] Compare::create_revision(T0, u64) -> Compare;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] Compare::value(T0, T1) -> Compare;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] Op::put(T0, T1) -> Op;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] Op::put_with(T0, T1, Attach) -> Op;
    [T0: AsRef<[u8]>] Op::delete(T0) -> Op;
    [T0: AsRef<[u8]>] Op::get(T0) -> Op;
    Txn::of(Vec<Op>) -> Txn;
    [S: ReadEngine] ViewView::rows(&ViewView<S>) -> &S;
    [S: ReadEngine] ViewView::get(&ViewView<S>, &[u8]) -> Option<KeyValue>;
    [S: ReadEngine] ViewView::list(&ViewView<S>, &[u8], Option<&[u8]>, usize) -> Vec<(Bytes,
        KeyValue)>;
    [S: ReadEngine] ViewView::revision(&ViewView<S>) -> u64;
    [S: ReadEngine] ViewView::applied(&ViewView<S>) -> Slot;
    [S: ReadEngine] ViewView::time(&ViewView<S>) -> ClusterTime;
    [S: ReadEngine] ViewView::count(&ViewView<S>) -> u64;
    [S: ReadEngine] ViewView::sessions(&ViewView<S>) -> u64;
}

traits! {
    RowsDigest ImportSize At RangeDetail SortBy Consistency Attach: [Clone + Copy + Default + Eq +
        PartialEq + Send + Sync + Debug];
    StoreAnswerAnswer: [Clone + Eq + From<Result<RequestResponse, OutcomeRefusal>> + PartialEq +
        Send + Sync + Debug];
    Question Batch EngineChange EventsEvent Events Poll LookbackChange Changes Lookback ImportStep
        LeaseInfo Contender LocksStanding Item RangeRead StoreRequestRequest Compare Op OpResult
        Target TxnResult: [Clone + Eq + PartialEq + Send + Sync + Debug];
    CommandCommand CommandCondition Operation: [Clone + Eq + PartialEq + Send + Sync + Hash +
        Debug];
    LimitError: [Clone + Eq + PartialEq + Send + Sync + ErrorError + Display + Debug];
    CommandOutcome: [Clone + Eq + From<OutcomeOutcome> + From<OutcomeCode> + PartialEq + Send + Sync
        + Hash + Debug];
    SessionId Space: [Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + Hash +
        Debug];
    Goal UndoVerdict Budget OutcomeRefusal TxnOutcome OutcomeCode Relation: [Clone + Copy + Eq +
        PartialEq + Send + Sync + Debug];
    Part UndoStep: [Clone + Send + Sync + Debug];
    Undo: [Send + Sync + Debug];
    Imported Items LeaseFilter Page Scan Usage Txn: [Clone + Default + Eq + PartialEq + Send + Sync
        + Debug];
    OutcomeOutcome: [Clone + Copy + Eq + From<OutcomeRefusal> + PartialEq + Send + Sync + Debug];
    KeyValue: [Clone + Eq + From<RequestRecord> + PartialEq + Send + Sync + Debug];
    LeaseId: [Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + Hash + Display +
        Debug];
    Position: [Clone + Copy + Default + Eq + Ord + PartialEq + PartialOrd + Send + Sync + Debug];
    RequestRecord: [Clone + Eq + PartialEq + Send + Sync + Serialize + Debug];
    RequestResponse: [Clone + Eq + From<RpcReply> + PartialEq + Send + Sync + Debug];
    HistoryLimit Upkeep: [Clone + Copy + Eq + PartialEq + Send + Sync + Hash + Debug];
}

impl<This: Engine> Engine for Implementor<This, 0> {
    const ROW_OVERHEAD: u64 = This::ROW_OVERHEAD;
    type Snapshot = This::Snapshot;
    fn applied(&self) -> Slot {
        any()
    }
    fn bytes(&self) -> u64 {
        any()
    }
    fn count(&self) -> u64 {
        any()
    }
    fn commit(&mut self, _: Batch) {
        any()
    }
    fn snapshot(&self) -> Self::Snapshot {
        any()
    }
}

impl<This: ReadEngine> ReadEngine for Implementor<This, 0> {
    fn get(&self, _: Space, _: &[u8]) -> Option<Bytes> {
        any()
    }
    fn peek<T>(&self, _: Space, _: &[u8], _: impl FnOnce(&[u8]) -> T) -> Option<T> {
        any()
    }
    fn peek_first<T>(&self, _: Space, _: impl FnOnce(&[u8]) -> T) -> Option<T> {
        any()
    }
    fn range(&self, _: Space, _: Bound<&[u8]>) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        std::iter::empty()
    }
}

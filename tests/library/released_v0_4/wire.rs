//! The shapes of the items in `wire`.

use super::names::*;
use paxos_ssh::wire;

structs! {
    Build { version: String, cluster_versions: (u16, u16) }
    ErrorFailure { code: ErrorCode, message: String, hint: String, revision: Option<u64>; .. }
    FailureFailure { code: FailureCode, message: String, hint: String, revision: Option<u64> }
    Frame { kind: FrameKind, body: Bytes }
    FrameHello { protocol: (u16, u16), cluster: String, node: u64, software: String }
    GenesisFile { genesis: Genesis, generation: Option<VoterGeneration>, restored: Option<Restored>
        }
    Restored { slot: u64, time: u64, cluster_version: u16, digest: String }
    FileHead { cluster: ClusterId, time: ClusterTime, cluster_version: u16, has_store: bool,
        point: SnapshotPoint, counted: u64 }
    Offer { calls_back: bool, dialled: Vec<(NodeId, String)> }
    Ticket { 0: u128 }
    MemberCallKnownMembers { configuration: ConfigurationNumber, chosen: Slot, keeps_store: bool,
        members: Vec<MemberAddress> }
    MemberAddress { id: NodeId, name: String, address: String }
    MemberSpace { store_bytes: u64, store_bytes_max: u64, has_disk: bool }
    MembersChanged { configuration: ConfigurationNumber, restart: Option<String> }
    Found { revision: u64, records: Vec<RequestRecord>, ended: bool }
    BatchLine { id: Option<String>, request: Result<WireRequestRequest, FailureFailure> }
    WireRequestRequest { verb: Verb, timeout: Duration, format: Option<Format> }
    RpcRequest { id: u64, timeout: Duration, call: RpcCall }
    Moment { 0: u64 }
    ProtocolEvent { at: Moment, node: String, seq: Option<u64>, event: Direction, what: What,
        peers: Vec<String>, ballot: Option<JsonId>, counter: Option<u64>, proposer: Option<u8>,
        first: Option<u64>, last: Option<u64>, votes: Option<u64>, promised: Option<JsonId>,
        detail: Option<String> }
    ProbeCheck { name: String, passed: bool, why: String }
    ProbeReport { checks: Vec<ProbeCheck> }
    AutopilotReport { mode: String, decision: String, last_change: Option<String>,
        last_change_seconds: Option<f64> }
    BallotReport { number: JsonId, counter: u64, proposer: u8 }
    BundleReport { epoch: u64, revocations: u64, problem: Option<String>, in_log: Option<u64> }
    CertificateReport { serial: JsonId, remaining_seconds: i64 }
    CertificatesReport { host: CertificateReport, peer: CertificateReport }
    GossipReport { health: String, address: String, version: String, applied_slot: Option<u64>,
        last_heard_seconds: f64 }
    HealthReport { health: String, why: String, stalled: Vec<StallReport> }
    HttpReport { address: String, problem: Option<String> }
    JsonId { 0: u64 }
    MemberReport { name: String, id: JsonId, roles: Vec<String>, address: String, state: String,
        rtt_seconds: Option<f64>, chosen_slot: Option<u64>, applied_slot: Option<u64>,
        last_heard_seconds: Option<f64>, gossip: Option<GossipReport> }
    QuorumReport { phase1: u64, phase2: u64, acceptors: u64, reachable: u64,
        unreachable_members: Vec<UnreachableMember> }
    SnapshotReport { slot: u64, age_seconds: f64, bytes: Option<u64> }
    SnapshotTransferReport { from: String, slot: u64, received_bytes: u64, bytes: u64 }
    StallReport { name: String, for_seconds: f64, what: String }
    StatusReport { cluster: String, cluster_id: Option<String>, node: String, id: JsonId,
        roles: Vec<String>, state: String, leader: Option<String>, ballot: BallotReport,
        chosen_slot: u64, applied_slot: u64, durable_slot: u64, revision: Option<u64>,
        quorum: QuorumReport, voteless: Vec<String>, members: Vec<MemberReport>, health: String,
        why: String, next: String, stalled: Vec<StallReport>, bundle: Option<BundleReport>,
        certificates: Option<CertificatesReport>, http: Option<HttpReport>,
        snapshot: Option<SnapshotReport>, snapshot_transfer: Option<SnapshotTransferReport>,
        store: Option<StoreReport>, log_first_slot: u64, stores_differing: Vec<String>,
        autopilot: Option<AutopilotReport>, age_seconds: f64, uptime_seconds: f64, version: String,
        cluster_version: Option<u16>, cluster_versions: (u16, u16) }
    StoreReport { bytes: u64, bytes_max: u64 }
    UnreachableMember { name: String, since_seconds: Option<f64>, error: Option<String> }
    ChangeReport { key: String, before: String, after: String, in_force: String }
    ChangesReport { file: String, changes: Vec<ChangeReport> }
    SettingHelp { key: String, meaning: String, value: String, default: Option<String>,
        least: Option<String>, most: Option<String>, bounds_reason: Option<String>,
        variable: String, reloads: bool }
    SettingReport { key: String, value: String, source: String, next_start: Option<String> }
    SettingsReport { file: String, problem: Option<String>, settings: Vec<SettingReport> }
    SnapshotFileReport { cluster_id: String, members: Vec<String>, cluster_version: u16, slot: u64,
        revision: Option<u64>, keys: u64, bytes: u64, digest: String }
    LearnedReport { node: String, after_seconds: Option<f64> }
    ProposalReport { ballot: JsonId, proposer: String }
    TraceReport { slot: u64, events: Vec<ProtocolEvent>, summary: TraceSummary, silent: Vec<String>,
        forgotten: Vec<String> }
    TraceSummary { chosen: bool, ballot: Option<JsonId>, proposer: Option<String>,
        voters: Vec<String>, proposals: Vec<ProposalReport>, learned: Vec<LearnedReport> }
    FlagSpec { long: &'static str, short: Option<&'static str>, value: Option<&'static str>,
        summary: &'static str }
    Sorted { verb: Option<&'static VerbSpec>, flags: Vec<(&'static FlagSpec, Vec<u8>)>,
        operands: Vec<Vec<u8>> }
    VerbSpec { name: &'static str, forms: &'static [&'static str], summary: &'static str,
        flags: &'static [FlagSpec], operands: (usize, usize), details: &'static str }
    LogQuery { lines: usize, protocol: bool, grep: Option<String>, follow: bool,
        node: Option<String> }
}

enums! {
    DecodeError { Short { what: &'static str }, Version { what: &'static str, found: u8, known: u8
        }, Kind { what: &'static str, found: u8 }, Malformed { what: &'static str, why: String },
        Trailing { what: &'static str }, Invalid { what: &'static str, why: String } }
    WireAnswerAnswer { Status { 0: Box<StatusReport> }, Health { 0: HealthReport }, Probed {
        0: ProbeReport }, Members { 0: Vec<MemberReport> }, MembersChanged { 0: MembersChanged },
        Written { key: Bytes, revision: u64 }, Value { record: RequestRecord, raw: bool }, Listed {
        0: Page }, Leader { name: String, id: u64 }, Text { name: &'static str, text: String },
        Lines { 0: Vec<String> }, Events { 0: Vec<ProtocolEvent> }, Trace { 0: Box<TraceReport> },
        Snapshot { 0: SnapshotReport }, SnapshotFile { 0: Box<SnapshotFileReport> }, Settings {
        0: Box<SettingsReport> }, SettingHelp { 0: Box<SettingHelp> }, SettingChanges {
        report: ChangesReport, taken_up: bool } }
    ErrorCode { Internal, NotFound, ConditionFailed, NotAcquired, Usage, TooLarge, Corrupt,
        NoQuorum, UnknownOutcome, Busy, NoSpace, Denied, SessionExpired, BadSettings, Interrupted,
        Compacted, FutureRevision, Lost, NoLease; _ }
    FailureCode { Internal, NotFound, ConditionFailed, NotAcquired, Usage, TooLarge, Corrupt,
        NoQuorum, UnknownOutcome, Busy, NoSpace, Denied, SessionExpired, BadSettings, Interrupted }
    FrameError { Oversized { 0: u64 }, Undersized { 0: u64 }, Version { 0: u8 }, Kind { 0: u8 },
        Hello { 0: String } }
    FrameKind { Hello, Message, Request, Answer }
    PieceError { Kind { 0: u8 }, Oversized { 0: u32 } }
    PieceKind { Command, Stdin, StdinEnd, Interrupt, Stdout, Stderr, Exit }
    WireMemberCallChangeProgress { Follows { 0: ConfigurationNumber }, Waits { 0: String }, Done {
        0: MembersChanged }, Refused { 0: FailureFailure } }
    WireMemberCallMemberMessage { Known { 0: MemberCallKnownMembers }, Change { token: u64,
        follows: Option<ConfigurationNumber>, change: MemberChange }, Progress { token: u64,
        progress: WireMemberCallChangeProgress }, BecomeVoter, Space { 0: MemberSpace } }
    PeerPeerMessage { Paxos { 0: Message<Bytes> }, RollbackCheck { 0: HighestPledge }, Call {
        0: WireStoreCallStoreCall }, Answer { 0: WireStoreCallStoreAnswer }, Trace { 0: TraceMessage
        }, Snapshot { 0: SnapshotMessage }, Members { 0: WireMemberCallMemberMessage } }
    BodyPeerMessage { Paxos { 0: Message<Bytes> }, RollbackCheck { 0: HighestPledge }, Call {
        0: PeerStoreCallStoreCall }, Answer { 0: PeerStoreCallStoreAnswer }, Trace { 0: TraceMessage
        }, Snapshot { 0: SnapshotMessage }, Members { 0: PeerMemberCallMemberMessage } }
    ConditionReport { Condition { 0: ConditionCondition }, Padding { 0: usize }, Sites {
        0: SiteMessage }; _ }
    PeerMemberCallChangeProgress { Follows { 0: ConfigurationNumber }, Waits { 0: String }, Done {
        0: MembersChanged }, Refused { 0: ErrorFailure } }
    PeerMemberCallMemberMessage { Known { 0: MemberCallKnownMembers }, Change { token: u64,
        follows: Option<ConfigurationNumber>, change: MemberChange }, Progress { token: u64,
        progress: PeerMemberCallChangeProgress }, BecomeVoter, Space { 0: MemberSpace } }
    SiteMessage { Survey { are_lines_long: bool }, Probe { 0: u64 }, Echo { 0: u64 }, Distances {
        0: Distances }, Placed { 0: Placed }; _ }
    SnapshotMessage { Ask { slot: Option<Slot>, offset: u64 }, Piece { slot: Slot, file_bytes: u64,
        offset: u64, checksum: u32, bytes: Bytes }, Held { slot: Slot, digest: u64 } }
    StoreCallQuery { Get { key: Bytes }, List { prefix: Bytes, after: Option<Bytes>, limit: u64,
        keys_only: bool } }
    PeerStoreCallStoreAnswer { Outcomes { nonce: u128, session: SessionId, outcomes: Vec<(u64,
        OutcomeCode)> }, Found { token: u64, page: u64, found: Found }, Answered { token: u64,
        answer: StoreAnswerAnswer }, Unreadable { token: u64, page: u64, busy: bool, why: String };
        _ }
    PeerStoreCallStoreCall { AskOutcomes { nonce: u128, session: SessionId, sequences: Vec<u64> },
        Read { token: u64, page: u64, linearizable: bool, patience: Duration, query: StoreCallQuery
        }, Ask { token: u64, patience: Duration, question: Question }, Keep { token: u64 }, Leave {
        token: u64 }; _ }
    TraceMessage { Ask { token: u64, slot: u64 }, Told { token: u64, events: Vec<ProtocolEvent>,
        forgot: bool } }
    SnapshotVerb { Newest, Check { file: Bytes }, Save { consistency: Consistency } }
    ValueSource { Given { 0: Bytes }, Stdin }
    Verb { Status, Health, Probe { 0: Probe }, Members, ChangeMembers { 0: MemberChange }, Put {
        key: Bytes, value: ValueSource, condition: CommandCondition, request_id: Option<String> },
        Get { key: Bytes, raw: bool, consistency: Consistency }, Delete { key: Bytes,
        condition: CommandCondition, request_id: Option<String> }, List { prefix: Bytes,
        after: Option<Bytes>, limit: Option<u64>, keys_only: bool, consistency: Consistency }, Batch
        { window: usize, raw: bool }, Leader, Transfer { to: Option<String> }, Metrics {
        0: MetricsFormat }, Logs { 0: LogQuery }, Trace { slot: u64 }, Config { 0: ConfigVerb },
        Snapshot { 0: SnapshotVerb }, Version, RaiseVersion { to: u16 }, Trust, PublishTrust, Help {
        0: Option<&'static VerbSpec> } }
    RpcCall { Put { key: Bytes, value: Bytes, condition: CommandCondition,
        request_id: Option<String> }, Delete { key: Bytes, condition: CommandCondition,
        request_id: Option<String> }, Get { key: Bytes, consistency: Consistency }, List {
        prefix: Bytes, after: Option<Bytes>, limit: Option<u64>, keys_only: bool,
        consistency: Consistency } }
    RpcReply { Written { revision: u64 }, Value { value: Bytes, revision: u64, create_revision: u64,
        version: u64 }, Listed { 0: Page } }
    LineId { Given { 0: String }, Number { 0: u64 } }
    Direction { Sent, Received, Local }
    What { Prepare, Promise, Accept, Accepted, Refused, PreVoteRequest, PreVoteAnswer,
        TransferLeadership, RequestTransfer, Fetch, Fetched, Chosen, Forward, PreVoting, Campaigns,
        CampaignLost, Leads, StepsDown, Follows, LeaderLost, Learned, RefusedMessage, ProposerClash,
        Fenced, Autopilot }
    Probe { Live, Ready, Startup }
    WireStoreCallStoreAnswer { Outcomes { nonce: u128, session: SessionId, outcomes: Vec<(u64,
        CommandOutcome)> }, Found { token: u64, page: u64, found: Found }, Unreadable { token: u64,
        page: u64, busy: bool, why: String } }
    WireStoreCallStoreCall { AskOutcomes { nonce: u128, session: SessionId, sequences: Vec<u64> },
        Read { token: u64, page: u64, linearizable: bool, patience: Duration, query: StoreCallQuery
        }, Keep { token: u64 }, Leave { token: u64 } }
    WordsError { Unclosed { 0: char }, Backslash, Return }
    ConfigVerb { Show, Explain { key: String }, Check { file: Bytes }, Diff, Reload }
    Format { Table, Json }
    MetricsFormat { OpenMetrics, Prometheus }
}

constants! {
    wire::agent_frame::FRAME_BYTES_MAX: usize;
    wire::build::CLUSTER_VERSIONS: (u16, u16);
    wire::build::SNAPSHOTS_VERSION: u16;
    ErrorCode::GENERAL: [ErrorCode; 15];
    FailureCode::ALL: [FailureCode; 15];
    wire::frame::BODY_BYTES_MAX: usize;
    wire::frame::FRAME_BYTES_MAX: usize;
    wire::frame::FRAME_VERSION: u8;
    wire::frame::GOSSIP_PROTOCOL: u16;
    wire::frame::HEADER_BYTES: usize;
    wire::frame::PROTOCOL_VERSIONS: (u16, u16);
    wire::local::HEADER_BYTES: usize;
    wire::local::PIECE_BYTES_MAX: usize;
    wire::local::SOCKET_NAME: &str;
    wire::log::genesis::BACKUP_FILE: &str;
    wire::log::recovery_file::RECOVERY_FILE: &str;
    wire::peer::call_back::LINE_BYTES: usize;
    wire::peer::gossip::GOSSIP_BYTES_MAX: usize;
    wire::peer::store_call::LISTED_MAX: usize;
    wire::peer::store_call::SEQUENCES_MAX: usize;
    wire::peer::trace_call::EVENTS_MAX: usize;
    wire::request::LIST_LIMIT_MAX: u64;
    Probe::ALL: [Probe; 3];
    wire::words::grammar::COMMON_FLAGS: &[FlagSpec];
    wire::words::grammar::VERBS: &[VerbSpec];
    wire::words::logs::GREP_BYTES_MAX: usize;
    wire::words::logs::LOG_LINES_DEFAULT: usize;
    wire::words::logs::LOG_LINES_MAX: usize;
    wire::words::request::BATCH_WINDOW_MAX: usize;
    wire::words::request::ID_BYTES_MAX: usize;
    wire::words::request::LINE_BYTES_MAX: usize;
    wire::words::request::LIST_ANSWER_BYTES_MAX: usize;
    wire::words::request::TIMEOUT_DEFAULT: Duration;
    wire::words::request::TIMEOUT_MAX: Duration;
}

functions! {
    [T: DeserializeOwned, T0: FnMut(&mut [u8]) -> IoResult<()>] wire::agent_frame::read_frame(T0)
        -> IoResult<T>;
    [T0: IoWrite, T1: Serialize] wire::agent_frame::write_frame(&mut T0, &T1) -> IoResult<()>;
    WireAnswerAnswer::exit(&WireAnswerAnswer) -> u8;
    WireAnswerAnswer::render(&WireAnswerAnswer, Format) -> Bytes;
    wire::answer::not_found(&[u8]) -> FailureFailure;
    wire::answer::render_failure(&FailureFailure, Format) -> Bytes;
    wire::answer::write_line(&mut Vec<u8>, Option<&LineId>, Result<&WireAnswerAnswer,
        &FailureFailure>) -> ();
    Build::own() -> &'static Build;
    Build::of(&[u8]) -> Option<Build>;
    Build::runs(&Build, u16) -> bool;
    wire::build::knows_new_settings(&[u8]) -> bool;
    wire::build::knows_newest_settings(&[u8]) -> bool;
    wire::command::decode_command(&Bytes) -> Result<CommandCommand, DecodeError>;
    wire::command::encode_command(&CommandCommand) -> Bytes;
    ErrorCode::general(ErrorCode) -> ErrorCode;
    ErrorCode::name(ErrorCode) -> &'static str;
    ErrorCode::from_name(&str) -> Option<ErrorCode>;
    ErrorCode::exit(ErrorCode) -> u8;
    [T0: Into<String>, T1: Into<String>] ErrorFailure::new(ErrorCode, T0, T1) -> ErrorFailure;
    [T0: Into<String>, T1: Into<String>] ErrorFailure::usage(T0, T1) -> ErrorFailure;
    ErrorFailure::to_text(&ErrorFailure) -> String;
    ErrorFailure::from_text(&str) -> Option<ErrorFailure>;
    ErrorFailure::told(ErrorCode, &str, &str) -> ErrorFailure;
    wire::error::health_exit(&str) -> u8;
    wire::error::status_exit(&str) -> u8;
    FailureCode::name(FailureCode) -> &'static str;
    FailureCode::from_name(&str) -> Option<FailureCode>;
    FailureCode::exit(FailureCode) -> u8;
    [T0: Into<String>, T1: Into<String>] FailureFailure::new(FailureCode, T0, T1) -> FailureFailure;
    FailureFailure::told(FailureCode, &str, &str) -> FailureFailure;
    [T0: Into<String>, T1: Into<String>] FailureFailure::usage(T0, T1) -> FailureFailure;
    FailureFailure::to_text(&FailureFailure) -> String;
    FailureFailure::from_text(&str) -> Option<FailureFailure>;
    FrameDecoder::new() -> FrameDecoder;
    FrameDecoder::next(&mut FrameDecoder, &mut &[u8]) -> Result<Option<Frame>, FrameError>;
    FrameDecoder::awaited(&FrameDecoder) -> usize;
    FrameHello::common_protocol(&FrameHello, &FrameHello) -> Option<u16>;
    wire::frame::decode_hello(&[u8]) -> Result<FrameHello, FrameError>;
    wire::frame::encode_hello(&FrameHello) -> Bytes;
    wire::frame::frame_header(FrameKind, usize) -> [u8; 6];
    wire::frame::put_frame(&mut BytesMut, FrameKind, &[u8]) -> ();
    wire::grammar::named(&[u8]) -> Result<&'static VerbSpec, FailureFailure>;
    wire::grammar::sort(&[Vec<u8>]) -> Result<Sorted, FailureFailure>;
    SocketPath::new(&Path) -> IoResult<SocketPath>;
    SocketPath::path(&SocketPath) -> &Path;
    wire::local::parse_piece_header([u8; 5]) -> Result<(PieceKind, usize), PieceError>;
    wire::local::piece_header(PieceKind, usize) -> [u8; 5];
    wire::log::command::publishes_bundle(&Bytes) -> bool;
    wire::log::command::refuses_request_id(&Bytes) -> bool;
    wire::log::command::request_in(&Bytes) -> Option<StoreRequestRequest>;
    wire::log::command::request_number(&[u8]) -> Option<(u64, u64)>;
    wire::log::command::written_key(&[u8]) -> Option<&[u8]>;
    Restored::last_slot(&Restored) -> Option<Slot>;
    wire::log::genesis::decode_genesis(&str) -> Result<GenesisFile, GenesisError>;
    wire::log::genesis::encode_genesis(&GenesisFile) -> Result<String, GenesisError>;
    wire::log::marks::decode_upkeep(&[u8]) -> Result<Upkeep, DecodeError>;
    wire::log::marks::encode_upkeep(Upkeep) -> Bytes;
    wire::log::marks::marked(Mark, &[u8]) -> Bytes;
    wire::log::marks::renewed_leases(&[u8]) -> Option<Vec<LeaseId>>;
    wire::log::marks::revision_jump(u64) -> Bytes;
    wire::log::marks::split_mark(&[u8]) -> (Option<Mark>, &[u8]);
    wire::log::record::decode_checkpoint(&Bytes) -> Result<Checkpoint, DecodeError>;
    wire::log::record::decode_record(&Bytes) -> Result<PaxosRecordRecord<Bytes>, DecodeError>;
    wire::log::record::encode_checkpoint(&Checkpoint, &mut Vec<u8>) -> ();
    wire::log::record::encode_record(&PaxosRecordRecord<Bytes>, &mut Vec<u8>) -> ();
    wire::log::recovery_file::decode_recovery(&str) -> Result<UnsafeRecovery<Bytes>,
        RecoveryFileError>;
    wire::log::recovery_file::decode_vote(&Bytes) -> Result<Vote<Bytes>, String>;
    wire::log::recovery_file::encode_recovery(&UnsafeRecovery<Bytes>) -> Result<String,
        RecoveryFileError>;
    wire::log::recovery_file::encode_vote(&Vote<Bytes>) -> Vec<u8>;
    wire::log::snapshot_head::decode_head(&[u8]) -> Result<FileHead, DecodeError>;
    wire::log::snapshot_head::encode_head(&FileHead, &mut Vec<u8>) -> ();
    wire::member_words::refusal(&ChangeError) -> FailureFailure;
    wire::peer::body::decode_peer(&Bytes) -> Result<BodyPeerMessage, DecodeError>;
    wire::peer::body::encode_peer(&BodyPeerMessage, u16) -> Bytes;
    Ticket::line(Ticket) -> String;
    Ticket::from_line(&[u8]) -> Option<Ticket>;
    wire::peer::call_back::decode_offer(&Bytes) -> Result<Offer, DecodeError>;
    wire::peer::call_back::encode_offer(&Offer) -> Bytes;
    wire::peer::condition::decode_report(&Bytes) -> Result<ConditionReport, DecodeError>;
    wire::peer::condition::encode_report(&ConditionReport) -> Bytes;
    wire::peer::decode_peer(&Bytes) -> Result<PeerPeerMessage, DecodeError>;
    wire::peer::encode_peer(&PeerPeerMessage) -> Bytes;
    wire::peer::gossip::decode_gossip(&Bytes) -> Result<GossipMessage, DecodeError>;
    wire::peer::gossip::encode_gossip(&GossipMessage) -> Bytes;
    MembersChanged::to_text(&MembersChanged) -> String;
    wire::peer::message::decode_message(&Bytes) -> Result<Message<Bytes>, DecodeError>;
    wire::peer::message::encode_message(&Message<Bytes>) -> Bytes;
    wire::report::mebibytes(u64) -> String;
    wire::report::members_table(&[MemberReport]) -> String;
    [const N: usize, T0: IntoIterator<Item = [String; N]>] wire::report::table([&str; N], T0)
        -> String;
    WireRequestRequest::to_words(&WireRequestRequest) -> Vec<Vec<u8>>;
    WireRequestRequest::to_line(&WireRequestRequest) -> Vec<u8>;
    Verb::reads_stdin(&Verb) -> bool;
    Verb::is_endless(&Verb) -> bool;
    Verb::name(&Verb) -> &'static str;
    Verb::is_repeatable(&Verb) -> bool;
    Verb::wants_keys(&Verb) -> bool;
    Verb::is_write(&Verb) -> bool;
    wire::request::check_key_length(usize) -> Result<(), FailureFailure>;
    wire::request::check_value_length(usize) -> Result<(), FailureFailure>;
    wire::request::parse(&[Vec<u8>]) -> Result<WireRequestRequest, FailureFailure>;
    wire::request::parse_batch_line(&[u8], Duration) -> Option<BatchLine>;
    wire::request::parse_command(&[u8]) -> Result<WireRequestRequest, (FailureFailure, Format)>;
    wire::request::parse_timeout(&[u8]) -> Result<Duration, FailureFailure>;
    wire::request::split_id(&[u8]) -> Result<(Option<String>, &[u8]), FailureFailure>;
    wire::request::value_too_large(&str) -> FailureFailure;
    RpcCall::put(Bytes, Bytes) -> RpcCall;
    RpcCall::delete(Bytes) -> RpcCall;
    RpcCall::into_verb(RpcCall) -> Result<Verb, FailureFailure>;
    RpcCall::is_repeatable(&RpcCall) -> bool;
    wire::rpc::decode_answer(&Bytes) -> Result<(u64, Result<RpcReply, FailureFailure>),
        DecodeError>;
    wire::rpc::decode_request(&Bytes) -> Result<RpcRequest, DecodeError>;
    wire::rpc::encode_answer(u64, Result<&RpcReply, &FailureFailure>, &mut Vec<u8>) -> ();
    wire::rpc::encode_request(&RpcRequest, &mut Vec<u8>) -> ();
    wire::show::answer::not_found(&[u8]) -> ErrorFailure;
    wire::show::answer::render_failure(&ErrorFailure, Format) -> Bytes;
    wire::show::answer::write_record(&mut Vec<u8>, &RequestRecord) -> ();
    wire::show::answer::write_row(&mut Vec<u8>, &RequestRecord) -> ();
    wire::show::escape::harmless(&str) -> String;
    wire::show::escape::one_line(&str) -> String;
    wire::show::escape::printable(&[u8]) -> String;
    wire::show::escape::visible(&[u8]) -> String;
    wire::show::escape::visible_value(&[u8]) -> String;
    ['a, T0: IntoIterator<Item = &'a str>] Columns::for_names(T0) -> Columns;
    Moment::since_epoch(Duration) -> Moment;
    Moment::time_of_day(Moment) -> String;
    ProtocolEvent::to_line(&ProtocolEvent, Columns) -> String;
    ProtocolEvent::to_json(&ProtocolEvent) -> String;
    ProtocolEvent::covers(&ProtocolEvent, u64) -> bool;
    What::covers(What, Option<u64>, Option<u64>, u64) -> bool;
    What::word(What) -> &'static str;
    ProbeCheck::new(&str, Option<String>) -> ProbeCheck;
    Probe::flag(Probe) -> &'static str;
    ProbeReport::passed(&ProbeReport) -> bool;
    ProbeReport::word(&ProbeReport) -> &'static str;
    ProbeReport::exit(&ProbeReport) -> u8;
    ProbeReport::lines(&ProbeReport) -> String;
    SnapshotReport::to_text(&SnapshotReport) -> String;
    StatusReport::to_table(&StatusReport) -> String;
    ChangesReport::to_table(&ChangesReport) -> String;
    SettingHelp::to_text(&SettingHelp) -> String;
    SettingsReport::to_table(&SettingsReport) -> String;
    SnapshotFileReport::to_text(&SnapshotFileReport) -> String;
    [M: SerializeMap] SnapshotFileReport::write_fields(&SnapshotFileReport, &mut M) -> Result<(),
        M::Error>;
    TraceReport::new(u64, Vec<ProtocolEvent>, (Vec<String>, Vec<String>), usize) -> TraceReport;
    TraceReport::is_empty(&TraceReport) -> bool;
    TraceReport::to_table(&TraceReport) -> String;
    Sorted::has(&Sorted, &str) -> bool;
    Sorted::value(&Sorted, &str) -> Option<&[u8]>;
    wire::words::grammar::asks_for_json(&[Vec<u8>]) -> bool;
    wire::words::grammar::forms(&VerbSpec) -> Vec<String>;
    wire::words::grammar::named(&[u8]) -> Result<&'static VerbSpec, ErrorFailure>;
    ['c, T0: Iterator<Item = &'c str>] wire::words::grammar::nearest(&str, T0) -> Option<&'c str>;
    wire::words::grammar::sort(&[Vec<u8>]) -> Result<Sorted, ErrorFailure>;
    wire::words::grammar::verb(&[u8]) -> Option<&'static VerbSpec>;
    wire::words::help::about(&VerbSpec) -> String;
    wire::words::help::no_shell() -> &'static str;
    wire::words::help::overview() -> String;
    ['a, T0: IntoIterator<Item = &'a [u8]>] wire::words::join(T0) -> Vec<u8>;
    LogQuery::wants(&LogQuery, &str) -> bool;
    wire::words::member_words::refusal(&ChangeError) -> ErrorFailure;
    wire::words::request::check_key_length(usize) -> Result<(), ErrorFailure>;
    wire::words::request::parse_timeout(&[u8]) -> Result<Duration, ErrorFailure>;
    wire::words::request::split_id(&[u8]) -> Result<(Option<String>, &[u8]), ErrorFailure>;
    wire::words::split(&[u8]) -> Result<Vec<Vec<u8>>, WordsError>;
    wire::words::split_line(&[u8]) -> Result<Vec<Vec<u8>>, WordsError>;
}

traits! {
    DecodeError FrameError: [Clone + Eq + PartialEq + Send + Sync + ErrorError + Display + Debug];
    WireAnswerAnswer: [Clone + PartialEq + Send + Sync + Debug];
    Build Frame FrameHello GenesisFile FileHead WireMemberCallChangeProgress Offer ConditionReport
        PeerMemberCallChangeProgress MemberCallKnownMembers MemberAddress MembersChanged SiteMessage
        SnapshotMessage StoreCallQuery TraceMessage BatchLine WireRequestRequest SnapshotVerb
        ValueSource Verb RpcCall RpcReply RpcRequest LineId ProbeReport ConfigVerb: [Clone + Eq +
        PartialEq + Send + Sync + Debug];
    ErrorCode FrameKind Ticket: [Clone + Copy + Eq + PartialEq + Send + Sync + Hash + Debug];
    ErrorFailure: [Clone + Eq + From<HostError> + From<InventoryError> + From<KeysError> +
        From<Misfit> + From<StateError> + PartialEq + Send + Sync + Serialize + Deserialize<'static>
        + Debug];
    FailureCode: [Clone + Copy + Eq + From<ErrorCode> + PartialEq + Send + Sync + Serialize +
        Deserialize<'static> + Hash + Debug];
    FailureFailure: [Clone + Eq + From<HostError> + From<InventoryError> + From<KeysError> +
        From<Misfit> + From<StateError> + From<ErrorFailure> + PartialEq + Send + Sync + Serialize +
        Deserialize<'static> + Debug];
    FrameDecoder: [Default + Send + Sync + Debug];
    PieceError WordsError: [Clone + Copy + Eq + PartialEq + Send + Sync + ErrorError + Display +
        Debug];
    PieceKind MemberSpace Placed Probe VerbSpec: [Clone + Copy + Eq + PartialEq + Send + Sync +
        Debug];
    SocketPath: [Send + Sync + Debug];
    GenesisError RecoveryFileError: [Eq + PartialEq + Send + Sync + ErrorError + Display + Debug];
    Restored ProtocolEvent ProbeCheck BallotReport BundleReport HttpReport ProposalReport: [Clone +
        Eq + PartialEq + Send + Sync + Serialize + Deserialize<'static> + Debug];
    WireMemberCallMemberMessage: [Clone + Eq + From<PeerMemberCallMemberMessage> + PartialEq + Send
        + Sync + Debug];
    PeerPeerMessage: [Clone + Eq + From<BodyPeerMessage> + PartialEq + Send + Sync + Debug];
    BodyPeerMessage: [Clone + Eq + From<PeerPeerMessage> + PartialEq + Send + Sync + Debug];
    ConditionCondition Distances Found LogQuery: [Clone + Default + Eq + PartialEq + Send + Sync +
        Debug];
    PeerMemberCallMemberMessage: [Clone + Eq + From<WireMemberCallMemberMessage> + PartialEq + Send
        + Sync + Debug];
    PeerStoreCallStoreAnswer: [Clone + Eq + From<WireStoreCallStoreAnswer> + PartialEq + Send + Sync
        + Debug];
    PeerStoreCallStoreCall: [Clone + Eq + From<WireStoreCallStoreCall> + PartialEq + Send + Sync +
        Debug];
    Columns Format MetricsFormat: [Clone + Copy + Default + Eq + PartialEq + Send + Sync + Debug];
    Direction What: [Clone + Copy + Eq + PartialEq + Send + Sync + Serialize + Deserialize<'static>
        + Hash + Debug];
    Moment: [Clone + Copy + Default + Eq + Ord + PartialEq + PartialOrd + Send + Sync + Serialize +
        Deserialize<'static> + Hash + Debug];
    AutopilotReport GossipReport HealthReport MemberReport QuorumReport SnapshotReport
        SnapshotTransferReport StallReport StatusReport UnreachableMember LearnedReport
        TraceReport: [Clone + PartialEq + Send + Sync + Serialize + Deserialize<'static> + Debug];
    CertificateReport CertificatesReport JsonId StoreReport: [Clone + Copy + Eq + PartialEq + Send +
        Sync + Serialize + Deserialize<'static> + Debug];
    ChangeReport ChangesReport SettingHelp SettingReport SettingsReport SnapshotFileReport: [Clone +
        Eq + PartialEq + Send + Sync + Serialize + Debug];
    TraceSummary: [Clone + Default + PartialEq + Send + Sync + Serialize + Deserialize<'static> +
        Debug];
    WireStoreCallStoreAnswer: [Clone + Eq + From<PeerStoreCallStoreAnswer> + PartialEq + Send + Sync
        + Debug];
    WireStoreCallStoreCall: [Clone + Eq + From<PeerStoreCallStoreCall> + PartialEq + Send + Sync +
        Debug];
    FlagSpec Sorted: [Eq + PartialEq + Send + Sync + Debug];
}

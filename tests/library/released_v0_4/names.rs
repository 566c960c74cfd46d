//! A short, unique name for each type. Where names clash, they start with that of their module.

pub(super) use super::checks::*;
pub(super) use arc_swap::{ArcSwap, ArcSwapOption};
pub(super) use bytes::{Bytes, BytesMut};
pub(super) use clap::Command as ClapCommand;
pub(super) use hyper::http::{
    Request as HyperHttpRequest, Response as HyperHttpResponse, StatusCode,
};
pub(super) use paxos_ssh::api::Api;
pub(super) use paxos_ssh::api::access::Access as AccessAccess;
pub(super) use paxos_ssh::api::backend::{Backend, Reads};
pub(super) use paxos_ssh::api::connections::{Connections, HttpPermit};
pub(super) use paxos_ssh::api::health::{Health as HealthHealth, Stage};
pub(super) use paxos_ssh::api::health_http::Pages;
pub(super) use paxos_ssh::api::http::{
    Answer as HttpAnswer, Limits, Listener, Request as ApiHttpRequest, Response as ApiHttpResponse,
    Service as HttpService,
};
pub(super) use paxos_ssh::api::local::LocalSocket;
pub(super) use paxos_ssh::api::socket::{Access as SocketAccess, Socket, SocketError};
pub(super) use paxos_ssh::cli::output::Written;
pub(super) use paxos_ssh::client::backoff::Backoff;
pub(super) use paxos_ssh::client::blocking::{
    Client as BlockingClient, Lease as BlockingLease, Lock as BlockingLock,
    Registration as BlockingRegistration, View as BlockingView, Watch as BlockingWatch,
};
pub(super) use paxos_ssh::client::cluster::{Cluster as ClientClusterCluster, Open, Opens};
pub(super) use paxos_ssh::client::door::{ChannelEvent, ChannelGone};
pub(super) use paxos_ssh::client::endpoint::{
    AskError, CommandStream, NodeEndpoint, OpenEndpoint, StreamInput, StreamOutput,
};
pub(super) use paxos_ssh::client::first::First;
pub(super) use paxos_ssh::client::rpc::{CallError, Receives, RpcClient, Sends};
pub(super) use paxos_ssh::client::ssh_config::{
    ConfigError, HostBlock, Node as SshConfigNode, SshConfig,
};
pub(super) use paxos_ssh::client::{
    Client as ClientClient, Entry as ClientEntry, Error as ClientError, History, HistoryOptions,
    Lease as ClientLease, LeaseHolder, Lock as ClientLock, LockOptions,
    Registration as ClientRegistration, View as ClientView, Watch as ClientWatch, WatchOptions,
};
pub(super) use paxos_ssh::config::autopilot::{AutopilotMode, AutopilotSettings};
pub(super) use paxos_ssh::config::definitions::{
    Definition as ConfigDefinitionsDefinition, Otherwise,
};
pub(super) use paxos_ssh::config::kind::{
    Bounds, Field as ConfigKindField, Kind as ConfigKindKind,
};
pub(super) use paxos_ssh::config::leader::LeaderSettings;
pub(super) use paxos_ssh::config::live::{
    Change as ConfigLiveChange, LiveSettings as ConfigLiveLiveSettings,
    Standing as ConfigLiveStanding,
};
pub(super) use paxos_ssh::config::tenants::TenantLimits;
pub(super) use paxos_ssh::config::{
    Environment, Loaded as ConfigLoaded, Location, PeerHint, Problem as ConfigProblem, QuorumSizes,
    Settings as ConfigSettings, SettingsError, Source, SshSettings, StoreLimit, TimeoutBounds,
    Timeouts,
};
pub(super) use paxos_ssh::controller::bench::BenchOptions;
pub(super) use paxos_ssh::controller::bench::latencies::Latencies;
pub(super) use paxos_ssh::controller::bench::load::{
    Client as LoadClient, Counted as LoadCounted, Kind as LoadKind, Load, Measured as LoadMeasured,
};
pub(super) use paxos_ssh::controller::bench::loops::{
    Client as LoopsClient, Counted as LoopsCounted, Measured as LoopsMeasured,
};
pub(super) use paxos_ssh::controller::bench::report::{
    BenchReport, FailedRequests, HistogramRow, LeftKeys, RequestReport,
};
pub(super) use paxos_ssh::controller::check::report::{
    Grade, HostReport, Report as ReportReport, Row as ReportRow,
};
pub(super) use paxos_ssh::controller::cluster::{
    Cluster as ControllerClusterCluster, Progress, Say,
};
pub(super) use paxos_ssh::controller::host::agent::local::LocalHost;
pub(super) use paxos_ssh::controller::host::agent::systemd::{Service as SystemdService, Systemd};
pub(super) use paxos_ssh::controller::host::agent_call::{
    Answer as AgentCallAnswer, Call as AgentCallCall, Digest as AgentCallDigest,
    Hello as AgentCallHello,
};
pub(super) use paxos_ssh::controller::host::connection::Connection as ConnectionConnection;
pub(super) use paxos_ssh::controller::host::lock::{Busy, HostLock, LockOwner, Locks};
pub(super) use paxos_ssh::controller::host::mount::{Mount, MountKind};
pub(super) use paxos_ssh::controller::host::pod::Pod;
pub(super) use paxos_ssh::controller::host::process::Identity as ProcessIdentity;
pub(super) use paxos_ssh::controller::host::reach::bootstrap::{Bootstrap, Machine};
pub(super) use paxos_ssh::controller::host::reach::child::Tethered;
pub(super) use paxos_ssh::controller::host::reach::connect_error::ConnectError;
pub(super) use paxos_ssh::controller::host::reach::host_pool::HostPool;
pub(super) use paxos_ssh::controller::host::reach::login::Login;
pub(super) use paxos_ssh::controller::host::reach::pod_host::PodHost;
pub(super) use paxos_ssh::controller::host::reach::remote::RemoteHost;
pub(super) use paxos_ssh::controller::host::reach::run::CommandOutput;
pub(super) use paxos_ssh::controller::host::remains::Remains;
pub(super) use paxos_ssh::controller::host::started::Outdated;
pub(super) use paxos_ssh::controller::host::{
    Halt, Halted, Host as HostHost, HostError, HostState, Layout, NodePaths, Wanted,
};
pub(super) use paxos_ssh::controller::inventory::groups::{
    Host as GroupsHost, Setting as GroupsSetting, Sources, Tree, Variables,
};
pub(super) use paxos_ssh::controller::inventory::problem::{
    Fault, InventoryError, Problem as ProblemProblem,
};
pub(super) use paxos_ssh::controller::inventory::tuning::Tuning;
pub(super) use paxos_ssh::controller::inventory::{Inventory, NodeSpec, PlainKey};
pub(super) use paxos_ssh::controller::keys::issuer::Issuer;
pub(super) use paxos_ssh::controller::keys::newest::Newer;
pub(super) use paxos_ssh::controller::keys::people::IssuedPerson;
pub(super) use paxos_ssh::controller::keys::schedule::Unit;
pub(super) use paxos_ssh::controller::keys::signers::{AskPassphrase, Passphrase, Unasked};
pub(super) use paxos_ssh::controller::keys::{
    ClusterKeys, ConfigFiles, KeyFile, KeysError, SshTarget,
};
pub(super) use paxos_ssh::controller::kubernetes::{ApplicationSecret, Misfit};
pub(super) use paxos_ssh::controller::membership::{MemberRoles, Membership};
pub(super) use paxos_ssh::controller::nodes::NodeManager;
pub(super) use paxos_ssh::controller::plan::{
    Action as PlanAction, Facts, FileState, MemberOptions, NodeFacts, OtherNode, Plan, PortHolder,
    Step as PlanStep,
};
pub(super) use paxos_ssh::controller::recover::survivors::Decision;
pub(super) use paxos_ssh::controller::restore::Backup;
pub(super) use paxos_ssh::controller::state::{
    ClusterState, Founder, Handout, KnownMember, KnownMembers as StateKnownMembers, RecoveryRecord,
    StateError,
};
pub(super) use paxos_ssh::controller::verify::transfer::Timed;
pub(super) use paxos_ssh::controller::verify::verdict::{
    Check as VerdictCheck, NodeCommand, Verdict as VerdictVerdict,
};
pub(super) use paxos_ssh::controller::verify::{
    Ask as VerifyAsk, Interrupted, Meanwhile, Nodes, Pace, Stream,
};
pub(super) use paxos_ssh::disk::engine::MemoryEngine;
pub(super) use paxos_ssh::disk::files::{Handle, Kernel, Storage};
pub(super) use paxos_ssh::disk::log::memory::{MemoryDisk, MemoryLog};
pub(super) use paxos_ssh::disk::log::reader::Reader;
pub(super) use paxos_ssh::disk::log::writer::{
    Failure as WriterFailure, Step as WriterStep, Writer,
};
pub(super) use paxos_ssh::disk::log::{DiskLog, LogSettings};
pub(super) use paxos_ssh::disk::snapshots::backup::{BackupFile, SnapshotStream};
pub(super) use paxos_ssh::disk::snapshots::reader::{Checked, SnapshotError};
pub(super) use paxos_ssh::disk::snapshots::thread::DiskSnapshots;
pub(super) use paxos_ssh::disk::snapshots::worker::SnapshotWorker;
pub(super) use paxos_ssh::disk::snapshots::{
    Loaded as SnapshotsLoaded, NoSnapshots, PieceWanted, RebuildStep, Snapshot, SnapshotEvent,
    SnapshotHead, SnapshotPiece, Snapshots, StoreView as SnapshotsStoreView,
};
pub(super) use paxos_ssh::disk::writer::{Removal, Spare};
pub(super) use paxos_ssh::disk::{Log, LogDamage, LogError, LogEvent, LogOwner, ReadBack};
pub(super) use paxos_ssh::files::encoding::{Decoder, NotUtf8};
pub(super) use paxos_ssh::files::file_lock::FileLock;
pub(super) use paxos_ssh::files::yaml::{
    Entry as YamlEntry, Form, Node as YamlNode, ParseError, Scalar, Value as YamlValue, YamlFault,
};
pub(super) use paxos_ssh::gossip::exchange::{Gossip, Seen};
pub(super) use paxos_ssh::gossip::message::{
    AgedRecord, Ages, Buckets, Digest as MessageDigest, GossipMessage, Version,
};
pub(super) use paxos_ssh::gossip::record::{
    Health as RecordHealth, Patience, Record as GossipRecordRecord, Report as RecordReport, Stamp,
    State,
};
pub(super) use paxos_ssh::node::driver::{
    Driver, Judge, Parts, RebuildError, StoreView as DriverStoreView,
};
pub(super) use paxos_ssh::node::event::{
    ChangeMembers as NodeEventChangeMembers, Event as NodeEventEvent, Write as NodeEventWrite,
};
pub(super) use paxos_ssh::node::handle::ViewOrigin;
pub(super) use paxos_ssh::node::links::Departures as NodeLinksDepartures;
pub(super) use paxos_ssh::node::members::contacts::Contacts;
pub(super) use paxos_ssh::node::observe::recorder::{
    Detail as RecorderDetail, Peers as RecorderPeers, Recalled, Recorded,
};
pub(super) use paxos_ssh::node::observe::report::Identity as ReportIdentity;
pub(super) use paxos_ssh::node::observe::status::{
    AutopilotStatus, Gossiped, HttpStatus, MemberStatus, NodeState, NodeStatus, PeerState,
    RoleName, SnapshotStatus, StoreStatus, TransferStatus,
};
pub(super) use paxos_ssh::node::observe::trace::Traced;
pub(super) use paxos_ssh::node::runtime::clock::SystemWorld;
pub(super) use paxos_ssh::node::runtime::gossip::{GossipInbox, GossipTask, GossipView};
pub(super) use paxos_ssh::node::runtime::handle::{Borrowed, NodeHandle, Sight};
pub(super) use paxos_ssh::node::runtime::inbox::Inbox;
pub(super) use paxos_ssh::node::runtime::links::{Arrivals, Departures as RuntimeLinksDepartures};
pub(super) use paxos_ssh::node::runtime::runner::Runner;
pub(super) use paxos_ssh::node::start::genesis::FoundingError;
pub(super) use paxos_ssh::node::state::caller::Caller;
pub(super) use paxos_ssh::node::state::event::{
    Answered, Asked, ChangeMembers as StateEventChangeMembers, Event as StateEventEvent, Lookup,
    Read as EventRead, Recall, Reply as EventReply, RequestError, TakeSnapshot, Trace, Transfer,
    Write as StateEventWrite,
};
pub(super) use paxos_ssh::node::state::timeouts::{Measured as TimeoutsMeasured, Smoothed};
pub(super) use paxos_ssh::node::state::world::{
    AppliedSlot, Peers as StateWorldPeers, SlotTask, World,
};
pub(super) use paxos_ssh::node::world::Peers as NodeWorldPeers;
pub(super) use paxos_ssh::paxos::acceptor::Acceptor;
pub(super) use paxos_ssh::paxos::ballot::{
    Ballot, BallotError, ClusterId, ClusterTime, Incarnation, NodeId, ProposalNumber, ProposerId,
    Slot, VoterGeneration,
};
pub(super) use paxos_ssh::paxos::checkpoint::{Checkpoint, Summary};
pub(super) use paxos_ssh::paxos::configuration::{
    Configuration, ConfigurationError, ConfigurationNumber, Configurations, Genesis, Member, Roles,
};
pub(super) use paxos_ssh::paxos::depths::Depth;
pub(super) use paxos_ssh::paxos::effects::{
    ConfirmedRead, Effects, LogRead, Note, Offence, Outgoing, PendingPledge, Rejection, StepDown,
    Token,
};
pub(super) use paxos_ssh::paxos::election::Election;
pub(super) use paxos_ssh::paxos::lanes::BulkLane;
pub(super) use paxos_ssh::paxos::leadership_transfer::Stays;
pub(super) use paxos_ssh::paxos::learner::Learner;
pub(super) use paxos_ssh::paxos::members::change::{ChangeError, MemberChange, RoleSet};
pub(super) use paxos_ssh::paxos::members::reconfiguration::ChangeRefused;
pub(super) use paxos_ssh::paxos::members::unsafe_recovery::{UnsafeRecovery, UnsafeRecoveryError};
pub(super) use paxos_ssh::paxos::message::{
    DiskHealth, Entry as MessageEntry, Message, Payload, Pledge, RequestNumber, Statement,
    Value as MessageValue, Vote,
};
pub(super) use paxos_ssh::paxos::proposer::Proposer;
pub(super) use paxos_ssh::paxos::proposer::mark::{Leadership, Mark};
pub(super) use paxos_ssh::paxos::quorum::{QuorumError, QuorumSystem};
pub(super) use paxos_ssh::paxos::record::{
    LogPosition, Record as PaxosRecordRecord, Recovered, ReplayError,
};
pub(super) use paxos_ssh::paxos::replica::{Replica, Start, Status};
pub(super) use paxos_ssh::paxos::rollback::{HighestPledge, Memory};
pub(super) use paxos_ssh::paxos::snapshot::SnapshotPoint;
pub(super) use paxos_ssh::paxos::timing::{Jitter, Timing};
pub(super) use paxos_ssh::settings::definitions::Definition as SettingsDefinitionsDefinition;
pub(super) use paxos_ssh::settings::kind::{Field as SettingsKindField, Kind as SettingsKindKind};
pub(super) use paxos_ssh::settings::live::{
    Change as SettingsLiveChange, LiveSettings as SettingsLiveLiveSettings,
    Standing as SettingsLiveStanding,
};
pub(super) use paxos_ssh::settings::{
    Loaded as SettingsLoaded, Settings as PaxosSshSettingsSettings,
};
pub(super) use paxos_ssh::sidecar::ask::{Action as AskAction, Ask as AskAsk, Headers};
pub(super) use paxos_ssh::sidecar::cluster::{
    Cluster as SidecarClusterCluster, ClusterHealth, Told,
};
pub(super) use paxos_ssh::sidecar::http::Http;
pub(super) use paxos_ssh::sidecar::metrics::{Metrics as SidecarMetricsMetrics, Way};
pub(super) use paxos_ssh::sidecar::settings::{
    Setting as SettingsSetting, Settings as SidecarSettingsSettings, Values,
};
pub(super) use paxos_ssh::sidecar::target::{Observed, Query as TargetQuery, Resource};
pub(super) use paxos_ssh::store::RowsDigest;
pub(super) use paxos_ssh::store::answer::{Answer as StoreAnswerAnswer, Question};
pub(super) use paxos_ssh::store::command::{
    Command as CommandCommand, Condition as CommandCondition, LimitError, Operation,
    Outcome as CommandOutcome, SessionId,
};
pub(super) use paxos_ssh::store::engine::{
    Batch, Change as EngineChange, Engine, ReadEngine, Row as EngineRow, Space,
};
pub(super) use paxos_ssh::store::events::{Event as EventsEvent, Events, Poll};
pub(super) use paxos_ssh::store::history::lookback::{Change as LookbackChange, Changes, Lookback};
pub(super) use paxos_ssh::store::history::undo::{
    Goal, Part, Step as UndoStep, Undo, Verdict as UndoVerdict,
};
pub(super) use paxos_ssh::store::import::{ImportSize, ImportStep, Imported};
pub(super) use paxos_ssh::store::leases::LeaseInfo;
pub(super) use paxos_ssh::store::locks::{Contender, Standing as LocksStanding};
pub(super) use paxos_ssh::store::machine::Store;
pub(super) use paxos_ssh::store::outcome::code::OutcomeCode;
pub(super) use paxos_ssh::store::outcome::{
    Budget, Outcome as OutcomeOutcome, Refusal as OutcomeRefusal, TxnOutcome,
};
pub(super) use paxos_ssh::store::range::{
    At, Detail as RangeDetail, Item, Items, KeyRange, KeyValue, LeaseId, Position, RangeRead,
    SortBy,
};
pub(super) use paxos_ssh::store::request::{
    Consistency, LeaseFilter, Page, Record as RequestRecord, Request as StoreRequestRequest,
    Response as RequestResponse, Scan, Usage,
};
pub(super) use paxos_ssh::store::txn::{
    Attach, Compare, Op, OpResult, Relation, Target, Txn, TxnResult,
};
pub(super) use paxos_ssh::store::upkeep::{HistoryLimit, Upkeep};
pub(super) use paxos_ssh::store::view::View as ViewView;
pub(super) use paxos_ssh::telemetry::gossip_metrics::GossipMetrics;
pub(super) use paxos_ssh::telemetry::histogram::Histogram;
pub(super) use paxos_ssh::telemetry::labelled::{Labelled, Seconds};
pub(super) use paxos_ssh::telemetry::logging::{LogFilter, LogFormat, LoggingError};
pub(super) use paxos_ssh::telemetry::metrics::{
    ApiMetrics, AutopilotMetrics, ConfigMetrics, ConsensusMetrics, Levels, LogMetrics, LoopMetrics,
    Metrics as TelemetryMetricsMetrics, Totals, VerbMetrics,
};
pub(super) use paxos_ssh::telemetry::peer_metrics::{OnePeer, PeerMetrics};
pub(super) use paxos_ssh::telemetry::phase_metrics::{CampaignCause, PhaseMetrics};
pub(super) use paxos_ssh::telemetry::snapshot_metrics::SnapshotMetrics;
pub(super) use paxos_ssh::telemetry::watchdog::{Beat, Stall, Watchdog, Watched, Watcher, Work};
pub(super) use paxos_ssh::transport::client::config_text::{Subject, Unbalanced, Unwritable};
pub(super) use paxos_ssh::transport::client::credentials::CredentialsError;
pub(super) use paxos_ssh::transport::client::{
    ChannelError, ChannelReceiver, ChannelSender, ClientIdentity, Connection as ClientConnection,
    DialError, Endpoint, ExecChannel, HostCheck,
};
pub(super) use paxos_ssh::transport::counters::{Counter as CountersCounter, Counters};
pub(super) use paxos_ssh::transport::identity::{NodeKeys, Refusal as IdentityRefusal, TrustError};
pub(super) use paxos_ssh::transport::peers::gossip::{GossipArrival, GossipLinks};
pub(super) use paxos_ssh::transport::peers::routes::Reach;
pub(super) use paxos_ssh::transport::peers::{PeerAddress, Peers as PeersPeers, PeersOptions};
pub(super) use paxos_ssh::transport::pki::bundle::{
    Bundle, BundleError, Ca, CaRole, CaStage, Replay, Revocation, Signature as BundleSignature,
};
pub(super) use paxos_ssh::transport::pki::ca_key::{Agent, AgentKey, CaKey, Signing};
pub(super) use paxos_ssh::transport::pki::certify::{IssueError, PersonGrant, Validity};
pub(super) use paxos_ssh::transport::pki::diagnosis::{CertificateFacts, Diagnosis, Presented};
pub(super) use paxos_ssh::transport::pki::identity::{ListedKey, PeerExpiry, Principal, Trust};
pub(super) use paxos_ssh::transport::pki::keyring::{
    CertificateLife, Keyring, Numbers, ReloadError, SignedBundle, Standing as KeyringStanding,
};
pub(super) use paxos_ssh::transport::pki::live::LiveTrust;
pub(super) use paxos_ssh::transport::pki::no_follow::{Account, Confined};
pub(super) use paxos_ssh::transport::pki::rights::{Rights, RightsError};
pub(super) use paxos_ssh::transport::pki::source::AddressList;
pub(super) use paxos_ssh::transport::pki::succession::{Published, Succession};
pub(super) use paxos_ssh::transport::server::session::{
    AttachedInput, AttachedOutput, Attachment, ExecRequest, ExecSession, Gone, Output, OutputEvent,
    Pty,
};
pub(super) use paxos_ssh::transport::server::{
    BindError, LinkDown, PeerEvents, Server, ServerOptions, Sessions,
};
pub(super) use paxos_ssh::transport::session::Stdin;
pub(super) use paxos_ssh::transport::settings::Settings as TransportSettingsSettings;
pub(super) use paxos_ssh::transport::{Lane, LocalNode};
pub(super) use paxos_ssh::wire::DecodeError;
pub(super) use paxos_ssh::wire::answer::Answer as WireAnswerAnswer;
pub(super) use paxos_ssh::wire::build::Build;
pub(super) use paxos_ssh::wire::error::{Code as ErrorCode, Failure as ErrorFailure};
pub(super) use paxos_ssh::wire::failure::{Code as FailureCode, Failure as FailureFailure};
pub(super) use paxos_ssh::wire::frame::{
    Frame, FrameDecoder, FrameError, FrameKind, Hello as FrameHello,
};
pub(super) use paxos_ssh::wire::local::{PieceError, PieceKind, SocketPath};
pub(super) use paxos_ssh::wire::log::genesis::{GenesisError, GenesisFile, Restored};
pub(super) use paxos_ssh::wire::log::recovery_file::RecoveryFileError;
pub(super) use paxos_ssh::wire::log::snapshot_head::FileHead;
pub(super) use paxos_ssh::wire::member_call::{
    ChangeProgress as WireMemberCallChangeProgress, MemberMessage as WireMemberCallMemberMessage,
};
pub(super) use paxos_ssh::wire::peer::PeerMessage as PeerPeerMessage;
pub(super) use paxos_ssh::wire::peer::body::PeerMessage as BodyPeerMessage;
pub(super) use paxos_ssh::wire::peer::call_back::{Offer, Ticket};
pub(super) use paxos_ssh::wire::peer::condition::{
    Condition as ConditionCondition, Report as ConditionReport,
};
pub(super) use paxos_ssh::wire::peer::member_call::{
    ChangeProgress as PeerMemberCallChangeProgress, KnownMembers as MemberCallKnownMembers,
    MemberAddress, MemberMessage as PeerMemberCallMemberMessage, MemberSpace, MembersChanged,
};
pub(super) use paxos_ssh::wire::peer::sites::{Distances, Placed, SiteMessage};
pub(super) use paxos_ssh::wire::peer::snapshot_call::SnapshotMessage;
pub(super) use paxos_ssh::wire::peer::store_call::{
    Found, Query as StoreCallQuery, StoreAnswer as PeerStoreCallStoreAnswer,
    StoreCall as PeerStoreCallStoreCall,
};
pub(super) use paxos_ssh::wire::peer::trace_call::TraceMessage;
pub(super) use paxos_ssh::wire::request::{
    BatchLine, Request as WireRequestRequest, SnapshotVerb, ValueSource, Verb,
};
pub(super) use paxos_ssh::wire::rpc::{Call as RpcCall, Reply as RpcReply, Request as RpcRequest};
pub(super) use paxos_ssh::wire::show::answer::LineId;
pub(super) use paxos_ssh::wire::show::event::{Columns, Direction, Moment, ProtocolEvent, What};
pub(super) use paxos_ssh::wire::show::probe::{Check as ProbeCheck, Probe, ProbeReport};
pub(super) use paxos_ssh::wire::show::report::{
    AutopilotReport, BallotReport, BundleReport, CertificateReport, CertificatesReport,
    GossipReport, HealthReport, HttpReport, JsonId, MemberReport, QuorumReport, SnapshotReport,
    SnapshotTransferReport, StallReport, StatusReport, StoreReport, UnreachableMember,
};
pub(super) use paxos_ssh::wire::show::settings_report::{
    ChangeReport, ChangesReport, SettingHelp, SettingReport, SettingsReport,
};
pub(super) use paxos_ssh::wire::show::snapshot_file::SnapshotFileReport;
pub(super) use paxos_ssh::wire::show::trace::{
    LearnedReport, ProposalReport, TraceReport, TraceSummary,
};
pub(super) use paxos_ssh::wire::store_call::{
    StoreAnswer as WireStoreCallStoreAnswer, StoreCall as WireStoreCallStoreCall,
};
pub(super) use paxos_ssh::wire::words::WordsError;
pub(super) use paxos_ssh::wire::words::grammar::{FlagSpec, Sorted, VerbSpec};
pub(super) use paxos_ssh::wire::words::logs::LogQuery;
pub(super) use paxos_ssh::wire::words::verb::{ConfigVerb, Format, MetricsFormat};
pub(super) use prometheus_client::encoding::EncodeMetric;
pub(super) use prometheus_client::metrics::TypedMetric;
pub(super) use prometheus_client::metrics::counter::Counter as CounterCounter;
pub(super) use prometheus_client::metrics::gauge::Gauge;
pub(super) use prometheus_client::registry::Metric;
pub(super) use russh::Error as RusshError;
pub(super) use russh::keys::ssh_key::{
    Certificate, PrivateKey, PublicKey, Signature as SshKeySignature,
};
pub(super) use rustix::process::Signal;
pub(super) use serde::de::DeserializeOwned;
pub(super) use serde::ser::SerializeMap;
pub(super) use serde::{Deserialize, Deserializer, Serialize};
pub(super) use serde_bytes::ByteBuf;
pub(super) use serde_json::Value as SerdeJsonValue;
pub(super) use signature::Signer;
pub(super) use std::borrow::Cow;
pub(super) use std::collections::{BTreeMap, BTreeSet};
pub(super) use std::convert::identity;
pub(super) use std::error::Error as ErrorError;
pub(super) use std::ffi::{OsStr, OsString};
pub(super) use std::fmt::{Debug, Display};
pub(super) use std::fs::File;
pub(super) use std::hash::Hash;
pub(super) use std::io::{Error as IoError, Read as IoRead, Result as IoResult, Write as IoWrite};
pub(super) use std::net::{IpAddr, SocketAddr};
pub(super) use std::ops::{Bound, Deref};
pub(super) use std::os::fd::OwnedFd;
pub(super) use std::path::{Path, PathBuf};
pub(super) use std::pin::Pin;
pub(super) use std::process::{Child, Command as ProcessCommand};
pub(super) use std::str::{FromStr, Utf8Error};
pub(super) use std::sync::Arc;
pub(super) use std::sync::atomic::AtomicU64;
pub(super) use std::sync::mpsc::Receiver as StdSyncMpscReceiver;
pub(super) use std::time::{Duration, Instant, SystemTime};
pub(super) use tokio::net::UnixStream;
pub(super) use tokio::net::unix::OwnedWriteHalf;
pub(super) use tokio::sync::mpsc::{Receiver as TokioSyncMpscReceiver, Sender};
pub(super) use tokio::sync::watch::Receiver as WatchReceiver;
pub(super) use tokio_util::sync::CancellationToken;
pub(super) use zeroize::Zeroizing;

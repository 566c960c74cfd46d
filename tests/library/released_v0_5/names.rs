//! A short, unique name for each type. Where names clash, they start with that of their module.

pub(super) use super::checks::*;
pub(super) use arc_swap::ArcSwapOption;
pub(super) use bytes::Bytes;
pub(super) use futures::Stream as FuturesStream;
pub(super) use paxos_ssh::api::Api;
pub(super) use paxos_ssh::api::backend::{Backend, Reads};
pub(super) use paxos_ssh::api::http::{Listener, Service as HttpService};
pub(super) use paxos_ssh::api::socket::Socket;
pub(super) use paxos_ssh::client::blocking::{View as BlockingView, Watch as BlockingWatch};
pub(super) use paxos_ssh::client::cluster::{Cluster as ClientClusterCluster, Opens};
pub(super) use paxos_ssh::client::door::{ChannelEvent, ChannelGone};
pub(super) use paxos_ssh::client::endpoint::{
    AskError, CommandStream, NodeEndpoint, OpenEndpoint, StreamInput, StreamOutput,
};
pub(super) use paxos_ssh::client::first::First;
pub(super) use paxos_ssh::client::rpc::{Receives, Sends};
pub(super) use paxos_ssh::client::{
    Error as ClientError, View as ClientView, Watch as ClientWatch,
};
pub(super) use paxos_ssh::config::autopilot::{AutopilotMode, AutopilotSettings};
pub(super) use paxos_ssh::config::definitions::Otherwise;
pub(super) use paxos_ssh::config::kind::Bounds;
pub(super) use paxos_ssh::config::{
    Environment, Location, PeerHint, Problem as ConfigProblem, QuorumSizes, SettingsError, Source,
    SshSettings, StoreLimit, TimeoutBounds, Timeouts,
};
pub(super) use paxos_ssh::controller::bench::load::{Client as LoadClient, Kind as LoadKind, Load};
pub(super) use paxos_ssh::controller::bench::loops::Client as LoopsClient;
pub(super) use paxos_ssh::controller::deploy::Deployer;
pub(super) use paxos_ssh::controller::host::agent::local::LocalHost;
pub(super) use paxos_ssh::controller::host::agent::systemd::{Service as SystemdService, Systemd};
pub(super) use paxos_ssh::controller::host::agent_call::{
    Answer as AgentCallAnswer, Call as AgentCallCall,
};
pub(super) use paxos_ssh::controller::host::connection::Connection as ConnectionConnection;
pub(super) use paxos_ssh::controller::host::lock::LockOwner;
pub(super) use paxos_ssh::controller::host::mount::Mount;
pub(super) use paxos_ssh::controller::host::reach::bootstrap::{Bootstrap, Machine};
pub(super) use paxos_ssh::controller::host::reach::child::Tethered;
pub(super) use paxos_ssh::controller::host::reach::connect_error::ConnectError;
pub(super) use paxos_ssh::controller::host::reach::host_pool::HostPool;
pub(super) use paxos_ssh::controller::host::reach::login::Login;
pub(super) use paxos_ssh::controller::host::reach::pod_host::PodHost;
pub(super) use paxos_ssh::controller::host::reach::remote::RemoteHost;
pub(super) use paxos_ssh::controller::host::reach::run::CommandOutput;
pub(super) use paxos_ssh::controller::host::remains::Remains;
pub(super) use paxos_ssh::controller::host::{Host as HostHost, HostState, Wanted};
pub(super) use paxos_ssh::controller::inventory::{Inventory, PlainKey};
pub(super) use paxos_ssh::controller::keys::issuer::Issuer;
pub(super) use paxos_ssh::controller::keys::newest::Newer;
pub(super) use paxos_ssh::controller::keys::schedule::Unit;
pub(super) use paxos_ssh::controller::kubernetes::ApplicationSecret;
pub(super) use paxos_ssh::controller::membership::{MemberRoles, Membership};
pub(super) use paxos_ssh::controller::nodes::NodeManager;
pub(super) use paxos_ssh::controller::plan::{Facts, NodeFacts, Step as PlanStep};
pub(super) use paxos_ssh::controller::restore::Backup;
pub(super) use paxos_ssh::controller::state::{
    ClusterState, Founder, KnownMembers as StateKnownMembers,
};
pub(super) use paxos_ssh::disk::Log;
pub(super) use paxos_ssh::disk::engine::MemoryEngine;
pub(super) use paxos_ssh::disk::files::{Handle, Storage};
pub(super) use paxos_ssh::disk::log::memory::{MemoryDisk, MemoryLog};
pub(super) use paxos_ssh::disk::log::reader::Reader;
pub(super) use paxos_ssh::disk::log::writer::{
    Failure as WriterFailure, Step as WriterStep, Writer,
};
pub(super) use paxos_ssh::disk::snapshots::Snapshots;
pub(super) use paxos_ssh::disk::snapshots::backup::{BackupFile, SnapshotStream};
pub(super) use paxos_ssh::disk::snapshots::reader::{Checked, SnapshotError};
pub(super) use paxos_ssh::disk::snapshots::thread::DiskSnapshots;
pub(super) use paxos_ssh::disk::snapshots::worker::SnapshotWorker;
pub(super) use paxos_ssh::disk::writer::{Removal, Spare};
pub(super) use paxos_ssh::files::encoding::{Decoder, NotUtf8};
pub(super) use paxos_ssh::files::file_lock::FileLock;
pub(super) use paxos_ssh::files::yaml::{
    Entry as YamlEntry, Form, Node as YamlNode, ParseError, Scalar, Value as YamlValue, YamlFault,
};
pub(super) use paxos_ssh::gossip::exchange::{Gossip, Seen};
pub(super) use paxos_ssh::gossip::record::Health as RecordHealth;
pub(super) use paxos_ssh::node::driver::{Driver, Parts, StoreView as DriverStoreView};
pub(super) use paxos_ssh::node::handle::ViewOrigin;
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
pub(super) use paxos_ssh::node::runtime::links::Arrivals;
pub(super) use paxos_ssh::node::runtime::runner::Runner;
pub(super) use paxos_ssh::node::start::genesis::FoundingError;
pub(super) use paxos_ssh::node::state::event::{
    Lookup, Read as EventRead, Recall, Reply as EventReply, RequestError, TakeSnapshot, Trace,
    Transfer,
};
pub(super) use paxos_ssh::node::state::timeouts::{Measured as TimeoutsMeasured, Smoothed};
pub(super) use paxos_ssh::node::state::world::Peers as StateWorldPeers;
pub(super) use paxos_ssh::node::world::Peers as NodeWorldPeers;
pub(super) use paxos_ssh::paxos::acceptor::Acceptor;
pub(super) use paxos_ssh::paxos::ballot::{NodeId, Slot, VoterGeneration};
pub(super) use paxos_ssh::paxos::configuration::{Configuration, Configurations};
pub(super) use paxos_ssh::paxos::effects::{Effects, Outgoing, PendingPledge};
pub(super) use paxos_ssh::paxos::lanes::BulkLane;
pub(super) use paxos_ssh::paxos::learner::Learner;
pub(super) use paxos_ssh::paxos::members::change::{ChangeError, MemberChange, RoleSet};
pub(super) use paxos_ssh::paxos::members::reconfiguration::ChangeRefused;
pub(super) use paxos_ssh::paxos::members::unsafe_recovery::{UnsafeRecovery, UnsafeRecoveryError};
pub(super) use paxos_ssh::paxos::message::{
    Entry as MessageEntry, Message, Payload, Pledge, Statement, Value as MessageValue, Vote,
};
pub(super) use paxos_ssh::paxos::proposer::Proposer;
pub(super) use paxos_ssh::paxos::record::{Record as PaxosRecordRecord, Recovered};
pub(super) use paxos_ssh::paxos::replica::{Replica, Start};
pub(super) use paxos_ssh::settings::Settings as PaxosSshSettingsSettings;
pub(super) use paxos_ssh::sidecar::ask::Headers;
pub(super) use paxos_ssh::sidecar::cluster::Cluster as SidecarClusterCluster;
pub(super) use paxos_ssh::sidecar::http::Http;
pub(super) use paxos_ssh::sidecar::metrics::Metrics as SidecarMetricsMetrics;
pub(super) use paxos_ssh::store::command::Outcome as CommandOutcome;
pub(super) use paxos_ssh::store::engine::{Engine, ReadEngine, Space};
pub(super) use paxos_ssh::store::events::Event as EventsEvent;
pub(super) use paxos_ssh::store::history::lookback::Change as LookbackChange;
pub(super) use paxos_ssh::store::leases::LeaseInfo;
pub(super) use paxos_ssh::store::machine::Store;
pub(super) use paxos_ssh::store::outcome::code::OutcomeCode;
pub(super) use paxos_ssh::store::range::{
    At, Detail as RangeDetail, Item, Items, KeyRange, KeyValue, LeaseId, Position, RangeRead,
    SortBy,
};
pub(super) use paxos_ssh::store::request::{Consistency, Page, Record as RequestRecord};
pub(super) use paxos_ssh::store::txn::{
    Attach, Compare, Op, OpResult, Relation, Target, Txn, TxnResult,
};
pub(super) use paxos_ssh::store::view::View as ViewView;
pub(super) use paxos_ssh::telemetry::gossip_metrics::GossipMetrics;
pub(super) use paxos_ssh::telemetry::labelled::{Labelled, Seconds};
pub(super) use paxos_ssh::telemetry::metrics::{
    ConsensusMetrics, Metrics as TelemetryMetricsMetrics,
};
pub(super) use paxos_ssh::telemetry::peer_metrics::PeerMetrics;
pub(super) use paxos_ssh::telemetry::watchdog::Watchdog;
pub(super) use paxos_ssh::transport::client::config_text::{Subject, Unbalanced, Unwritable};
pub(super) use paxos_ssh::transport::client::credentials::CredentialsError;
pub(super) use paxos_ssh::transport::identity::{NodeKeys, Refusal as IdentityRefusal, TrustError};
pub(super) use paxos_ssh::transport::peers::gossip::{GossipArrival, GossipLinks};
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
pub(super) use paxos_ssh::transport::server::{PeerEvents, Sessions};
pub(super) use paxos_ssh::transport::session::Stdin;
pub(super) use paxos_ssh::wire::error::Failure as ErrorFailure;
pub(super) use paxos_ssh::wire::failure::Failure as FailureFailure;
pub(super) use paxos_ssh::wire::log::genesis::{GenesisError, GenesisFile, Restored};
pub(super) use paxos_ssh::wire::log::recovery_file::RecoveryFileError;
pub(super) use paxos_ssh::wire::log::snapshot_head::FileHead;
pub(super) use paxos_ssh::wire::peer::member_call::{
    KnownMembers as MemberCallKnownMembers, MemberAddress, MemberSpace, MembersChanged,
};
pub(super) use paxos_ssh::wire::peer::sites::{Distances, Placed, SiteMessage};
pub(super) use paxos_ssh::wire::peer::snapshot_call::SnapshotMessage;
pub(super) use paxos_ssh::wire::peer::store_call::{Found, Query as StoreCallQuery};
pub(super) use paxos_ssh::wire::peer::trace_call::TraceMessage;
pub(super) use paxos_ssh::wire::request::{SnapshotVerb, ValueSource, Verb};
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
pub(super) use paxos_ssh::wire::words::grammar::{FlagSpec, Sorted, VerbSpec};
pub(super) use paxos_ssh::wire::words::logs::LogQuery;
pub(super) use paxos_ssh::wire::words::verb::{ConfigVerb, Format, MetricsFormat};
pub(super) use prometheus_client::encoding::EncodeMetric;
pub(super) use prometheus_client::metrics::TypedMetric;
pub(super) use russh::keys::ssh_key::public::KeyData;
pub(super) use russh::keys::ssh_key::{
    PrivateKey, PublicKey, Signature as SshKeySignature, SigningKey,
};
pub(super) use signature::{Error as SignatureError, Signer};
pub(super) use std::convert::identity;
pub(super) use std::fmt::{Debug, Display};
pub(super) use std::fs::File;
pub(super) use std::hash::Hash;
pub(super) use std::net::IpAddr;
pub(super) use std::ops::{Bound, Deref};
pub(super) use std::path::PathBuf;
pub(super) use std::str::FromStr;
pub(super) use std::sync::Arc;
pub(super) use std::time::Instant;
pub(super) use tokio::io::{AsyncRead, AsyncWrite};
pub(super) use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

//! The shapes of the items in `controller`.

use super::names::*;
use paxos_ssh::controller;

structs! {
    BenchOptions { clients: usize, puts_percent: u8, rate: Option<u32>, length: Duration,
        value_bytes: usize, keys: u64 }
    LoadCounted { latencies: Latencies, failures: BTreeMap<&'static str, (u64, FailureFailure)> }
    Load { puts_percent: u8, keys: u64, from: Instant, length: Duration, is_stopped: fn() -> bool }
    LoadMeasured { puts: LoadCounted, gets: LoadCounted, unsent: u64, took: Duration }
    LoopsCounted { latencies: Latencies, failures: BTreeMap<&'static str, (u64, ErrorFailure)> }
    LoopsMeasured { puts: LoopsCounted, gets: LoopsCounted, unsent: u64, took: Duration }
    BenchReport { cluster: String, nodes: Vec<String>, clients: u64, rate: Option<u32>, keys: u64,
        value_bytes: u64, measured_seconds: f64, interrupted: bool, unsent: u64,
        requests: Vec<RequestReport>, left: Option<LeftKeys> }
    FailedRequests { code: String, count: u64, message: String }
    HistogramRow { up_to_seconds: f64, count: u64 }
    LeftKeys { prefix: String, reason: String, hint: String }
    RequestReport { kind: String, answered: u64, per_second: f64, failed: Vec<FailedRequests>,
        p50_seconds: f64, p90_seconds: f64, p99_seconds: f64, p999_seconds: f64,
        longest_seconds: f64, histogram: Vec<HistogramRow> }
    HostReport { node: String, address: String, examined: bool, architecture: Option<String>,
        libc: Option<String>, clock_offset_seconds: Option<f64>,
        clock_uncertainty_seconds: Option<f64>, sync_p99_seconds: Option<f64>,
        free_bytes: Option<u64>, memory_bytes: Option<u64>, open_files: Option<u64>,
        pid: Option<u32> }
    ReportReport { ok: bool, cluster: String, hosts: Vec<HostReport>, rows: Vec<ReportRow> }
    ReportRow { node: String, check: &'static str, verdict: Grade, detail: String,
        remedy: Option<String> }
    ControllerClusterCluster { inventory: Inventory, file: PathBuf, keys_dir: PathBuf,
        tool: PathBuf, binary: Option<PathBuf>, backup: Option<Backup>, host: Arc<dyn HostHost>,
        ask: AskPassphrase }
    HostError { node: String, what: String, reason: String, hint: String }
    HostState { directory: bool, log: bool, genesis: bool, running: Option<u32>,
        waiting: Option<u32>, began: Option<u64>, executable: FileState, node_key: Option<String>,
        files: Vec<Option<Vec<u8>>>, held: Vec<PortHolder>, other_user: Option<String>,
        outdated: Outdated }
    NodePaths { node: String, directory: PathBuf, listen: Vec<String>, layout: Layout,
        supervised: bool, connection: ConnectionConnection }
    ['a] Wanted<'a> { executable: Option<&'a Path>, files: &'a [String] }
    LocalHost { locks: Locks, watched: _ }
    ['a] SystemdService<'a> { cluster: &'a str, directory: &'a Path, listen: &'a [String],
        executable: &'a Path }
    AgentCallHello { protocol: u32, version: String }
    Busy { who: String, renewed_seconds: u64, took_it: bool }
    LockOwner { who: String, run: String, force: bool, comes_again: bool }
    Mount { name: String, kind: MountKind, noexec: bool }
    Pod { name: String, namespace: Option<String>, container: String, context: Option<String>,
        kubeconfig: Option<String> }
    ProcessIdentity { executable: PathBuf, any_version: bool, settings: PathBuf, pid_file: PathBuf }
    Bootstrap { machine: Machine, found: Option<PathBuf>; .. }
    Machine { system: String, architecture: String, user: String, home: PathBuf }
    ConnectError { reason: String, hint: String }
    Login { host: String, port: Option<u16>, user: Option<String>, key: Option<PathBuf>,
        arguments: Vec<String>, becomes_root: bool }
    CommandOutput { exit: Option<i32>, stdout: Vec<u8>, stderr: Vec<u8> }
    Remains { cluster_id: Option<String>, generation: Option<u64>, fenced: bool, configuration: u64,
        members: Option<ByteBuf>, chosen: u64, last: u64, learned: Vec<u64>, votes: Vec<ByteBuf>,
        left_out: Vec<u64>, idle: Option<Duration> }
    Outdated { settings: bool, keys: bool }
    Inventory { file: PathBuf, cluster: String, nodes: Vec<NodeSpec>, quorums: QuorumSystem,
        sizes: [Option<u64>; 2], people: Vec<PlainKey>, notes: Vec<String> }
    NodeSpec { name: String, id: NodeId, proposer: Option<ProposerId>, acceptor: bool,
        learner: bool, host: String, port: u16, listen: Vec<String>, data_dir: PathBuf,
        connection: ConnectionConnection, layout: Layout, binary: Option<PathBuf>,
        connections_max: Option<u64>, tuning: Tuning, http: Option<String>, zone: Option<String>,
        groups: BTreeSet<String> }
    PlainKey { name: String, rights: String, key: String }
    GroupsHost { name: String, line: u64, variables: Variables, groups: BTreeSet<String>,
        encrypted: Vec<PathBuf>, is_group: bool }
    GroupsSetting { file: PathBuf, line: u64, value: YamlValue }
    Sources { file: PathBuf, text: String, group_files: Vec<(String, PathBuf, String)>,
        host_files: Vec<(String, PathBuf, String)> }
    Tree { hosts: Vec<GroupsHost>, groups: BTreeMap<String, u64>, given: Vec<(String, PathBuf, u64)>
        }
    InventoryError { problems: Vec<ProblemProblem> }
    ProblemProblem { file: PathBuf, line: u64, fault: Fault }
    ConfigFiles { known_hosts: PathBuf, key: PathBuf, certificate: PathBuf, config: PathBuf }
    KeyFile { name: &'static str, mode: u32, text: String }
    SshTarget { name: String, host: String, port: u16, proxy_command: Option<Vec<String>> }
    IssuedPerson { serial: u64, key_id: String, key: Option<PathBuf>, certificate: PathBuf,
        valid_before: SystemTime }
    Unit { name: String, text: String }
    ApplicationSecret { application: String, namespace: Option<String>, name: String }
    MemberRoles { name: String, address: String, roles: Vec<String> }
    Membership { phase1: usize, phase2: usize, members: Vec<MemberRoles> }
    Facts { state: Option<ClusterState>, keys: bool, operator: bool, nodes: BTreeMap<String,
        NodeFacts>, leader: Option<String>, told: Option<Membership>, voteless: Vec<String>,
        version: Option<u16>, elsewhere: Vec<_>, options: MemberOptions, leaving: BTreeMap<String,
        Result<HostState, String>> }
    MemberOptions { remove: Vec<String>, purge: bool, replace: Vec<String>, is_resumed: bool }
    NodeFacts { log: bool, genesis_waiting: bool, running: Option<u32>, waits: bool,
        executable: FileState, settings: FileState, settings_reload: bool, settings_wait: bool,
        keys: FileState, behind: bool, revoked: bool, newer_bundle: Option<Newer>,
        unfit: Option<String>, held: Vec<PortHolder>, settings_outdated: bool, keys_outdated: bool,
        occupant: Option<String>, out_of_reach: Option<(String, String)> }
    OtherNode { cluster: String, name: String, directory: PathBuf, user: String }
    Plan { steps: Vec<PlanStep>, blockers: Vec<_>, notes: Vec<String> }
    PortHolder { address: String, process: Option<(u32, String)>, node: Option<OtherNode> }
    [A] PlanStep<A> { action: A, nodes: Vec<String> }
    Decision { recovery: UnsafeRecovery<Bytes>, taken_over: u64, empty: u64, loses_nothing: bool }
    Backup { file: PathBuf, holds: Restored }
    ClusterState { cluster: String, cluster_id: String, nodes: Vec<Founder>, program: Option<_>,
        previous: Option<_>, is_back: bool, raise_to: Option<u16>, backup: Option<Backup>,
        recoveries: Vec<RecoveryRecord>, changed: Option<StateKnownMembers>, voters: Option<u16>; ..
        }
    Founder { name: String, id: u64, address: String, proposer: Option<u64>,
        generation: Option<String>, learner: bool, genesis: Handout }
    KnownMember { id: u64, name: String, address: String, roles: Vec<String> }
    StateKnownMembers { phase1: u16, phase2: u16, members: Vec<KnownMember> }
    RecoveryRecord { configuration: u64, from: String, lost: Vec<String>, at: String,
        acceptors: Vec<String>, phase1: u16, phase2: u16, loses_nothing: bool, done: bool }
    VerifyAsk { node: String, command: String }
    Interrupted { 0: String }
    Meanwhile { asked: NodeCommand, span: (Duration, Duration), requests: BTreeMap<String,
        Vec<Timed>>, unreached: BTreeMap<String, String> }
    Pace { leader: Duration, settle: Duration, watch: Duration }
    Stream { node: String, key: String }
    Timed { sent: Duration, answered: Option<Duration>, ok: bool, text: String }
    NodeCommand { node: String, command: String, exit: Option<i32>, stdout: String, stderr: String,
        took: Duration }
    VerdictVerdict { check: &'static str, pass: bool, skipped: bool, evidence: Vec<String> }
}

enums! {
    LoadKind { Put, Get }
    Grade { Pass, Warn, Fail }
    Halt { Gently, AtOnce }
    Halted { WasNotRunning, Stopped { 0: u32 }, StillRunning { 0: u32 } }
    Layout { Own, System { cluster: String }, Image }
    AgentCallAnswer { Done, Found { 0: Box<HostState> }, Line { 0: String }, Lines { 0: Vec<String>
        }, Pid { 0: u32 }, Halted { 0: Halted }, Held { 0: Option<Busy> }, Left { 0: Vec<PathBuf> },
        Probed { 0: Box<_> }, Dialled { 0: Vec<_> }, Told { 0: Option<u32> }, Surveyed {
        0: Box<Remains> }, Failed { what: String, reason: String, hint: String } }
    AgentCallCall { Find { paths: NodePaths, executable: Option<AgentCallDigest>, files: Vec<String>
        }, EnsureNodeKey { paths: NodePaths, comment: String }, Receive { paths: NodePaths,
        name: String, mode: u32, bytes: Vec<u8> }, ReceivePart { paths: NodePaths, name: String,
        offset: u64, bytes: Vec<u8> }, Adopt { paths: NodePaths, executable: PathBuf }, Start {
        0: NodePaths }, Halt { 0: NodePaths, 1: Halt }, LogTail { 0: NodePaths, 1: usize }, Acquire
        { 0: NodePaths, 1: LockOwner }, Renew { 0: NodePaths }, Release { 0: NodePaths }, Remove {
        0: NodePaths }, Probe { 0: NodePaths }, Listen { paths: NodePaths, cluster: String,
        callers: Vec<String> }, Unlisten { 0: NodePaths }, Dial { paths: NodePaths, to: Vec<_> },
        Reload { 0: NodePaths }, Status { 0: NodePaths }, Survey { 0: NodePaths }, NextNodeKey {
        paths: NodePaths, comment: String }, SettleNodeKey { 0: NodePaths } }
    ConnectionConnection { Local, Ssh { 0: Login }, Kubectl { 0: Pod } }
    MountKind { Disk, Memory, Network, Program }
    Fault { Unreadable { 0: String }, Yaml { 0: YamlFault }, Twice { 0: String }, Limit {
        what: &'static str, max: usize }, EncryptedFile, Shape { what: String, found: &'static str,
        wanted: &'static str }, GroupKey { group: String, key: String }, GroupLoop { 0: String },
        Range { 0: String }, TooManyHosts { 0: usize }, UnknownVariable { name: String,
        nearest: Option<String> }, UnknownGroup { name: String, nearest: Option<String> }, Person {
        name: String, reason: String }, Value { variable: String, value: String, wanted: &'static
        str }, NoEffect { variable: &'static str, value: String, wanted: &'static str }, Setting {
        0: String }, SetElsewhere { key: String, instead: &'static str }, Template {
        variable: String, value: String }, Encrypted { variable: String }, NotInKubeconfig {
        variable: &'static str }, LostLetter { variable: String, value: String }, PassedOver {
        variable: &'static str }, Missing { host: String, variable: &'static str, hint: &'static str
        }, NoNodes, NotInGroup { 0: &'static str }, SeveralClusters { host: String, cluster: String,
        other_host: String, other: String }, Name { 0: String, 1: &'static str }, IdTwice { id: u64,
        first: String, second: String }, ProposerId { host: String, id: u64 }, ProposerIdTwice {
        id: u8, first: String, second: String }, AddressTwice { address: String, first: String,
        second: String }, DirectoryTwice { directory: String, first: String, second: String },
        Differs { host: String, variable: &'static str, other_host: String }, Quorum {
        0: QuorumError }, NoRole { role: &'static str, group: &'static str } }
    KeysError { Missing { cluster: String, directory: PathBuf }, OtherCluster { directory: PathBuf,
        found: String, wanted: String }, Incomplete { directory: PathBuf, missing: &'static str },
        Malformed { path: PathBuf, reason: String }, Busy { directory: PathBuf, pid: Option<u32> },
        File { what: &'static str, path: PathBuf, source: IoError }, Lifetime { 0: Duration },
        PlainKey { name: String, reason: String }, Path { 0: PathBuf }, SshConfig { 0: Unwritable },
        NoSigner { role: CaRole, print: String, paths: Vec<PathBuf>, agent: String }, Locked {
        path: PathBuf, why: String, next: &'static str }, Interrupted, NotIssued { 0: String },
        RanOut { 0: String }, Rejected { 0: String }, Ambiguous { 0: String }, RevokedCa {
        print: String, role: CaRole }, RevokedKey { name: String, print: String, next: &'static str
        }, Bundle { path: PathBuf, source: BundleError }, Load { 0: TrustError }, Issue {
        0: IssueError } }
    Newer { Bundle { there: u64, here: u64 }, Root }
    Unasked { Nobody { 0: String }, Interrupted }
    Misfit { NoPod { 0: String }, Number { found: String, name: String, last: usize }, Name {
        0: String }, Value { variable: &'static str, host: String, found: String, wanted: String } }
    PlanAction { CreateKeys, SendProgram, Certify, IssueOperator, Form, Install { 0: Vec<&'static
        str> }, GiveGenesis, Start, Reload, ReloadSettings, Wait, Restart, Raise { 0: u16 },
        AddMember, StartNew, SetRoles { 0: RoleSet }, Replace, Move { 0: String }, SetQuorums {
        0: u16, 1: u16 }, RemoveMember, Retire { purge: bool } }
    FileState { Absent, Differs, Same }
    Handout { Pending, Given }
    StateError { File { what: &'static str, path: PathBuf, reason: String }, Malformed {
        path: PathBuf, reason: String }, Genesis { 0: String } }
    VerdictCheck { ProposerReachable, ClientRequest, NoLeader, Election, ProposerAcceptor,
        LeaderKnows, AcceptorReceives, AcceptorLearner }
}

constants! {
    controller::agent::AGENT: &str;
    controller::bench::PREFIX: &str;
    controller::host::agent::background::DAEMONISE: &str;
    controller::host::agent::background::SUPERVISE: &str;
    controller::host::agent::lifecycle::STOP_LIMIT: Duration;
    controller::host::agent::remains::SURVEY: &str;
    controller::host::agent_call::PROTOCOL: u32;
    controller::host::lock::RENEW_EVERY: Duration;
    controller::host::lock::TTL: Duration;
    controller::host::names::ALL: [&str; 14];
    controller::host::names::BACKUP: &str;
    controller::host::names::BUNDLE: &str;
    controller::host::names::EXECUTABLE: &str;
    controller::host::names::GENESIS: &str;
    controller::host::names::KEYS: &str;
    controller::host::names::KEY_FILES: [&str; 6];
    controller::host::names::LOCK: &str;
    controller::host::names::LOG: &str;
    controller::host::names::OUTPUT: &str;
    controller::host::names::PID: &str;
    controller::host::names::SETTINGS: &str;
    controller::host::names::SOCKET: &str;
    controller::host::names::STARTED: &str;
    controller::host::names::UNSAFE_RECOVERY: &str;
    controller::host::pod::CONTAINER: &str;
    controller::host::pod::KUBECTL: &str;
    controller::host::pod::PROGRAM: &str;
    controller::host::pod::SETTINGS: &str;
    controller::host::pod::VOLUME: &str;
    controller::host::process::SUPERVISED: &str;
    controller::host::reach::login::SSH: &str;
    controller::host::reach::tunnel::TUNNEL: &str;
    controller::host::remains::VOTES_BYTES_MAX: usize;
    controller::host::system::ACCOUNT: &str;
    controller::host::system::CURRENT: &str;
    controller::host::system::PROGRAM: &str;
    controller::host::system::SETTINGS: &str;
    controller::host::system::STATE: &str;
    controller::host::system::VERSIONS: &str;
    controller::host::unit::DROP_IN: &str;
    controller::host::unit::FILES_MAX: u32;
    controller::host::unit::MARK: &str;
    controller::host::unit::SERVE: &str;
    controller::host::unit::START_TIMEOUT: Duration;
    controller::host::unit::STOP_TIMEOUT: Duration;
    controller::host::unit::TEMPLATE: &str;
    controller::inventory::PORT_DEFAULT: u16;
    controller::inventory::files::FOLDER_DEPTH_MAX: usize;
    controller::inventory::groups::VAULT_MARK: &str;
    controller::inventory::init::CLUSTER_DEFAULT: &str;
    controller::keys::OPERATOR: &str;
    controller::state::STATE: &str;
    controller::verify::PREFIX: &str;
    VerdictCheck::ALL: [VerdictCheck; 8];
}

functions! {
    ['a] controller::backup::save(&'a ControllerClusterCluster, &Path, Consistency) -> Result<&'a
        NodeSpec, FailureFailure>;
    controller::bench::bench(&ControllerClusterCluster, &[String], &BenchOptions, fn() -> bool,
        Progress<'_>) -> Result<BenchReport, FailureFailure>;
    controller::bench::clean(&ControllerClusterCluster, &[String], Progress<'_>) -> Result<u64,
        FailureFailure>;
    Latencies::add(&mut Latencies, Duration) -> ();
    Latencies::merge(&mut Latencies, &Latencies) -> ();
    Latencies::count(&Latencies) -> u64;
    Latencies::longest(&Latencies) -> Duration;
    Latencies::percentile(&Latencies, f64) -> Duration;
    Latencies::histogram(&Latencies) -> Vec<(Duration, u64)>;
    [This: LoadClient] This::request(&mut This, LoadKind, u64).awaited -> Result<(),
        FailureFailure>;
    [C: LoadClient] controller::bench::load::closed_loop(Vec<C>, Load).awaited -> LoadMeasured;
    [C: LoadClient + Clone] controller::bench::load::open_loop(Vec<C>, u32, Load).awaited
        -> LoadMeasured;
    [This: LoopsClient] This::request(&mut This, LoadKind, u64).awaited -> Result<(), ErrorFailure>;
    [C: LoopsClient] controller::bench::loops::closed_loop(Vec<C>, Load).awaited -> LoopsMeasured;
    [C: LoopsClient + Clone] controller::bench::loops::open_loop(Vec<C>, u32, Load).awaited
        -> LoopsMeasured;
    BenchReport::to_text(&BenchReport) -> String;
    Grade::name(Grade) -> &'static str;
    ReportReport::new(&str, Vec<HostReport>, Vec<ReportRow>) -> ReportReport;
    ReportReport::to_text(&ReportReport) -> String;
    ControllerClusterCluster::node_names(&ControllerClusterCluster) -> Vec<String>;
    ControllerClusterCluster::ssh_targets(&ControllerClusterCluster) -> Vec<SshTarget>;
    ControllerClusterCluster::without_kubectl(&ControllerClusterCluster, &mut [SshTarget]) -> ();
    ControllerClusterCluster::check(&ControllerClusterCluster, Progress<'_>) -> Result<ReportReport,
        FailureFailure>;
    ControllerClusterCluster::known(&ControllerClusterCluster, &str) -> Result<&NodeSpec,
        FailureFailure>;
    ControllerClusterCluster::named(&ControllerClusterCluster, &[String]) -> Result<Vec<&NodeSpec>,
        FailureFailure>;
    ControllerClusterCluster::keys(&ControllerClusterCluster) -> Result<Option<ClusterKeys>,
        FailureFailure>;
    ControllerClusterCluster::open_or_init_keys(&ControllerClusterCluster) -> Result<Issuer,
        FailureFailure>;
    ['a] identity(Progress<'a>) -> &'a mut dyn FnMut(&str) -> Result<(), FailureFailure>;
    ['a] identity(Say<'a>) -> &'a mut dyn FnMut(&str) -> Result<(), ErrorFailure>;
    controller::deploy::destroy::destroy(&ControllerClusterCluster, &str, Say<'_>)
        -> Result<Vec<PathBuf>, ErrorFailure>;
    controller::deploy::restore::form_from(&mut ControllerClusterCluster, Backup) -> Result<(),
        ErrorFailure>;
    controller::deploy::restore::is_begun(&ControllerClusterCluster) -> Result<bool, ErrorFailure>;
    controller::destroy::destroy(&ControllerClusterCluster, &str, Progress<'_>)
        -> Result<Vec<PathBuf>, FailureFailure>;
    controller::gather::facts(&ControllerClusterCluster) -> Result<Facts, FailureFailure>;
    controller::gather::facts_for(&ControllerClusterCluster, MemberOptions) -> Result<Facts,
        FailureFailure>;
    [This: HostHost] This::call(&This, AgentCallCall) -> Result<AgentCallAnswer, HostError>;
    [This: HostHost] This::receive_executable(&This, &NodePaths, &Path) -> Result<(), HostError>;
    [This: HostHost] This::fetch_executable(&This, &NodePaths, Option<u32>, &Path) -> Result<(),
        HostError>;
    [This: HostHost] This::architecture(&This, &NodePaths) -> Option<String>;
    [This: HostHost] This::missing_addresses(&This, &NodePaths) -> Result<Vec<String>, HostError>;
    [This: HostHost] This::examine(&This, &NodePaths, &Path) -> Result<_, _>;
    NodePaths::of(&NodeSpec) -> NodePaths;
    NodePaths::path(&NodePaths, &str) -> PathBuf;
    NodePaths::open(&NodePaths) -> IoResult<Confined>;
    NodePaths::read(&NodePaths, &str) -> IoResult<Option<Vec<u8>>>;
    NodePaths::executable(&NodePaths) -> PathBuf;
    NodePaths::identity(&NodePaths) -> ProcessIdentity;
    controller::host::agent::background::become_daemon(&Path, &[OsString]) -> IoError;
    controller::host::agent::background::become_service(&Path, &Path) -> IoError;
    [T0: IoRead, T1: IoWrite] controller::host::agent::serve(T0, T1) -> IoResult<()>;
    Systemd::running() -> Option<Systemd>;
    [T0: Into<PathBuf>, T1: Into<PathBuf>, T2: Into<PathBuf>] Systemd::new(T0, T1, T2) -> Systemd;
    Systemd::forget(&Systemd, &str) -> IoResult<()>;
    Systemd::remove_template(&Systemd) -> IoResult<()>;
    Systemd::start(&Systemd, &SystemdService<'_>, &ProcessIdentity) -> IoResult<u32>;
    Systemd::stop(&Systemd, &str) -> IoResult<bool>;
    AgentCallCall::subject(&AgentCallCall) -> (&NodePaths, Cow<'static, str>);
    identity(AgentCallDigest) -> [u8; 32];
    ConnectionConnection::login(&ConnectionConnection) -> Option<&Login>;
    ConnectionConnection::pod(&ConnectionConnection) -> Option<&Pod>;
    ConnectionConnection::proxy_command(&ConnectionConnection) -> Option<Vec<String>>;
    ConnectionConnection::shared_proxy_command(&ConnectionConnection) -> Option<Vec<String>>;
    controller::host::executable::sha256(&Path) -> IoResult<AgentCallDigest>;
    HostLock::acquire(&Path, &LockOwner, u64) -> IoResult<Result<HostLock, Busy>>;
    HostLock::renew(&HostLock) -> IoResult<bool>;
    HostLock::release(HostLock) -> ();
    Locks::acquire(&Locks, &Path, &LockOwner) -> IoResult<Option<Busy>>;
    Locks::renew(&Locks, &Path) -> IoResult<bool>;
    Locks::renew_all(&Locks) -> ();
    Locks::release(&Locks, &Path) -> ();
    Mount::of(&Path) -> IoResult<Mount>;
    [S: AsRef<str>] Pod::exec(&Pod, &[S]) -> Vec<String>;
    Pod::proxy_command(&Pod) -> Vec<String>;
    Pod::command(&Pod, &str) -> String;
    Pod::to_command(&Pod, &str) -> String;
    Pod::stateful_set(&Pod) -> Option<&str>;
    Pod::address(&Pod) -> String;
    Pod::of_set(&Pod, &str, &str) -> String;
    controller::host::pod::is_label(&str) -> bool;
    controller::host::pod::is_pod_name(&str) -> bool;
    ProcessIdentity::find(&ProcessIdentity) -> Option<u32>;
    ProcessIdentity::find_beneath(&ProcessIdentity) -> Option<u32>;
    ProcessIdentity::end_all(&ProcessIdentity, Duration) -> IoResult<bool>;
    ProcessIdentity::is_process(&ProcessIdentity, u32) -> bool;
    ProcessIdentity::signal(&ProcessIdentity, u32, Signal) -> IoResult<bool>;
    ProcessIdentity::wait_gone(&ProcessIdentity, u32, Duration) -> bool;
    controller::host::process::catches_hangup(u32) -> bool;
    controller::host::process::ignores_hangup() -> bool;
    Bootstrap::look(&mut Bootstrap, &Path) -> Result<(bool, bool), ConnectError>;
    [T0: Fn(u64, u64)] Bootstrap::put(&mut Bootstrap, &Path, &AgentCallDigest, &Path, T0)
        -> Result<(), ConnectError>;
    Bootstrap::open(&Login, bool, &[PathBuf]) -> Result<Bootstrap, ConnectError>;
    Tethered::new(Child) -> Tethered;
    Tethered::must_have_succeeded(&mut Tethered) -> Result<(), String>;
    [T0: AsRef<OsStr>] controller::host::reach::child::deaf(T0) -> ProcessCommand;
    controller::host::reach::child::end_all() -> ();
    ConnectError::is_crowded(&ConnectError) -> bool;
    HostPool::watched(_) -> HostPool;
    Login::words(&Login) -> Vec<OsString>;
    Login::words_of_master(&Login) -> Vec<OsString>;
    Login::words_with(&Login, &[&str]) -> Vec<OsString>;
    Login::to_command(&Login) -> String;
    Login::proxy_command(&Login) -> Vec<String>;
    Login::shared_proxy_command(&Login) -> Vec<String>;
    Login::is_behind_another(&Login) -> Result<bool, String>;
    controller::host::reach::login::forget_shared() -> ();
    controller::host::reach::run::run(&ConnectionConnection, bool, &str) -> Result<CommandOutput,
        String>;
    [T0: IoRead + Send + 'static, T1: IoWrite] controller::host::reach::tunnel::run(u16, T0, T1)
        -> IoResult<()>;
    Remains::of(&Recovered<Bytes>) -> Remains;
    controller::host::started::note(&NodePaths) -> IoResult<()>;
    controller::host::started::note_first(&NodePaths) -> IoResult<()>;
    controller::host::started::note_keys(&NodePaths) -> IoResult<()>;
    controller::host::started::outdated(&NodePaths) -> IoResult<Outdated>;
    controller::host::system::account() -> Option<Account>;
    controller::host::system::account_of(&Layout) -> IoResult<Option<Account>>;
    controller::host::system::adopt(&Path) -> IoResult<()>;
    controller::host::system::is_version(&Path) -> bool;
    controller::host::system::open_version(&Path) -> IoResult<()>;
    controller::host::system::prepare(&NodePaths) -> IoResult<Account>;
    controller::host::system::remove_shared() -> IoResult<bool>;
    controller::host::system::replace_link(&Path, &Path) -> IoResult<()>;
    controller::host::system::settings_path(&str) -> PathBuf;
    controller::host::system::take_directory(&Path, Account) -> IoResult<Confined>;
    controller::host::system::version_path(&str, &AgentCallDigest) -> PathBuf;
    controller::host::unit::drop_in(&str, &Path, &[String]) -> Option<String>;
    controller::host::unit::drop_in_folder(&str) -> String;
    controller::host::unit::name(&str) -> String;
    controller::host::unit::program_name(&str) -> String;
    controller::host::unit::program_path(&str) -> PathBuf;
    controller::host::unit::template() -> String;
    [T: Sync, R: Send, T0: Fn(&T) -> R + Sync] controller::host::wait::in_parallel(&[T], T0)
        -> Vec<R>;
    [T, E, T0: FnMut() -> Result<Option<T>, E>] controller::host::wait::poll_until(Duration,
        Duration, T0) -> Result<Option<T>, E>;
    Inventory::load(&Path) -> Result<Inventory, InventoryError>;
    Inventory::from_sources(&Sources, &Path) -> Result<Inventory, InventoryError>;
    Inventory::has_role_groups(&Inventory) -> bool;
    Inventory::node(&Inventory, &str) -> Option<&NodeSpec>;
    Inventory::matching(&Inventory, &str) -> Result<BTreeSet<String>, FailureFailure>;
    NodeSpec::address(&NodeSpec) -> String;
    NodeSpec::roles(&NodeSpec) -> Vec<String>;
    controller::inventory::files::gather(&Path) -> Result<Sources, Box<ProblemProblem>>;
    identity(Variables) -> BTreeMap<String, Arc<GroupsSetting>>;
    controller::inventory::groups::names_in(&Sources) -> (Vec<String>, Vec<String>);
    controller::inventory::groups::read(&Sources) -> (Tree, Vec<ProblemProblem>);
    controller::inventory::init::inventory_text(&str, &[String]) -> Result<String, FailureFailure>;
    controller::inventory::state_directory() -> PathBuf;
    identity(Tuning) -> BTreeMap<&'static str, String>;
    controller::inventory::tuning::put(&Tuning, &mut SerdeJsonValue) -> ();
    ClusterKeys::trust(&ClusterKeys, &Path, &[PlainKey]) -> Result<Trust, KeysError>;
    ClusterKeys::signing_key(&ClusterKeys, CaRole) -> Result<&PublicKey, KeysError>;
    ClusterKeys::is_revoked(&ClusterKeys, &str) -> bool;
    ClusterKeys::node_is_current(&ClusterKeys, &str, NodeId, &str, SystemTime) -> Result<bool,
        KeysError>;
    ClusterKeys::config_files(&ClusterKeys, &str) -> ConfigFiles;
    ClusterKeys::revoked_nodes(&ClusterKeys) -> Result<Vec<PublicKey>, KeysError>;
    ClusterKeys::known_hosts(&ClusterKeys) -> Result<String, KeysError>;
    ClusterKeys::ssh_config(&ClusterKeys, &[SshTarget], &str, &ConfigFiles) -> Result<String,
        KeysError>;
    ClusterKeys::person(&ClusterKeys, &str) -> Result<(PrivateKey, Certificate), KeysError>;
    ClusterKeys::has_person(&ClusterKeys, &str) -> Result<bool, KeysError>;
    ClusterKeys::operator_is_current(&ClusterKeys, SystemTime) -> Result<bool, KeysError>;
    ClusterKeys::open(&Path, &str) -> Result<Option<ClusterKeys>, KeysError>;
    ClusterKeys::open_existing(&Path, &str) -> Result<ClusterKeys, KeysError>;
    ClusterKeys::directory(&ClusterKeys) -> &Path;
    ClusterKeys::cluster_id(&ClusterKeys) -> ClusterId;
    ClusterKeys::root(&ClusterKeys) -> &PublicKey;
    ClusterKeys::had_root(&ClusterKeys, &PublicKey) -> bool;
    ClusterKeys::bundle(&ClusterKeys) -> &Bundle;
    ClusterKeys::host_ca_keys(&ClusterKeys) -> Vec<PublicKey>;
    ClusterKeys::root_file(&ClusterKeys) -> KeyFile;
    ClusterKeys::bundle_file(&ClusterKeys) -> KeyFile;
    ClusterKeys::node_files(&ClusterKeys, &str, &[PlainKey]) -> Result<Vec<KeyFile>, KeysError>;
    ConfigFiles::in_folder(&Path, &str) -> ConfigFiles;
    KeysError::code(&KeysError) -> FailureCode;
    SshTarget::check_all(&Path, &[SshTarget]) -> Result<(), KeysError>;
    controller::keys::default_directory(&Path, &str) -> PathBuf;
    Issuer::begin_rotation(&mut Issuer, CaRole) -> Result<(), KeysError>;
    Issuer::open_or_init(&Path, &str, AskPassphrase) -> Result<Issuer, KeysError>;
    Issuer::keys(&Issuer) -> &ClusterKeys;
    Issuer::write_ssh_config_of(&Issuer, &str, Option<&Path>, &[SshTarget]) -> Result<PathBuf,
        KeysError>;
    Issuer::write_ssh_config(&Issuer, &[SshTarget]) -> Result<PathBuf, KeysError>;
    Issuer::ensure_node(&Issuer, &str, NodeId, &str, SystemTime) -> Result<bool, KeysError>;
    Issuer::ensure_operator(&Issuer, SystemTime) -> Result<bool, KeysError>;
    Issuer::issue(&Issuer, &PersonGrant, Duration, Option<&str>, SystemTime) -> Result<IssuedPerson,
        KeysError>;
    controller::keys::schedule::units(&str, &str, &Path, &[String]) -> [Unit; 2];
    identity(AskPassphrase) -> fn(&Path, bool) -> Result<Passphrase, Unasked>;
    identity(Passphrase) -> Zeroizing<Vec<u8>>;
    controller::keys::signers::nobody(&Path, bool) -> Result<Passphrase, Unasked>;
    controller::kubernetes::manifests(&Inventory, Option<&str>) -> Result<Vec<SerdeJsonValue>,
        Misfit>;
    controller::kubernetes::secret(&ClusterKeys, &[NodeSpec], &str, &str) -> Result<SerdeJsonValue,
        FailureFailure>;
    controller::kubernetes::yaml(&[SerdeJsonValue]) -> Result<String, String>;
    MemberRoles::has(&MemberRoles, &str) -> bool;
    Membership::having(&Membership, &str) -> Vec<&str>;
    [T0: Fn(&str) -> bool] Membership::can_spare(&Membership, &str, T0) -> Result<(), String>;
    Membership::sole_proposer(&Membership) -> Option<&str>;
    Membership::told(&BTreeMap<String, Result<StatusReport, String>>) -> Option<Membership>;
    ['a] NodeManager::new(&'a ControllerClusterCluster) -> Result<NodeManager<'a>, FailureFailure>;
    ['a] NodeManager::leader(&NodeManager<'a>) -> Result<&'a NodeSpec, FailureFailure>;
    ['a] NodeManager::wait_answers(&NodeManager<'a>, &[&NodeSpec]) -> Result<(), FailureFailure>;
    controller::nodes::restart(&ControllerClusterCluster, &[String], bool, Progress<'_>)
        -> Result<Vec<String>, FailureFailure>;
    controller::nodes::wait_until_it_serves(&ControllerClusterCluster) -> Result<(),
        FailureFailure>;
    Plan::is_empty(&Plan) -> bool;
    Plan::limited(Plan, Option<&BTreeSet<String>>) -> Plan;
    Plan::stopper(&Plan) -> Option<&_>;
    controller::plan::plan(&Inventory, &Facts) -> Plan;
    controller::recover::survivors::as_logged(&ClusterState, &BTreeMap<String, Remains>)
        -> ClusterState;
    controller::recover::survivors::decide(&ClusterState, &BTreeMap<String, Remains>, &str,
        &[String]) -> Result<Decision, String>;
    controller::recover::survivors::is_quorum(&ClusterState, &BTreeMap<String, Remains>) -> bool;
    controller::recover::survivors::loses_nothing(&ClusterState, &BTreeMap<String, Remains>)
        -> bool;
    controller::recover::survivors::ranking(&ClusterState, &BTreeMap<String, Remains>)
        -> Vec<String>;
    controller::recover::survivors::votes(&ClusterState, &str, &Remains) -> bool;
    controller::restore::form_from(&mut ControllerClusterCluster, Backup) -> Result<(),
        FailureFailure>;
    controller::restore::is_begun(&ControllerClusterCluster) -> Result<bool, FailureFailure>;
    controller::settings_file::settings_text(&Inventory, Option<&ClusterState>, &NodeSpec)
        -> Result<String, String>;
    ClusterState::load(&Path, &str) -> Result<Option<ClusterState>, StateError>;
    ClusterState::save(&ClusterState, &Path) -> Result<(), StateError>;
    ClusterState::node(&ClusterState, &str) -> Option<&Founder>;
    ClusterState::lost(&ClusterState, &str) -> Option<&RecoveryRecord>;
    ClusterState::members(&ClusterState) -> _;
    ClusterState::acceptors(&ClusterState) -> _;
    ClusterState::known(&ClusterState) -> StateKnownMembers;
    ClusterState::quorums(&ClusterState) -> (u16, u16);
    ClusterState::mark_given(&mut ClusterState, &str) -> ();
    ClusterState::genesis(&ClusterState) -> Result<Genesis, StateError>;
    ClusterState::genesis_file(&ClusterState, &str) -> Result<String, StateError>;
    [T0: FnMut() -> u64] ClusterState::form(&Inventory, ClusterId, T0) -> ClusterState;
    Founder::voter(&Founder) -> Result<Option<VoterGeneration>, StateError>;
    controller::status::is_known(&ControllerClusterCluster) -> bool;
    controller::status::status(&ControllerClusterCluster) -> Result<_, FailureFailure>;
    [This: Nodes] This::ask(&This, &[VerifyAsk], Duration) -> Vec<NodeCommand>;
    [This: Nodes] This::ask_meanwhile(&This, &VerifyAsk, &[Stream], Duration) -> Meanwhile;
    [This: Nodes] This::interrupted(&This) -> bool;
    VerdictCheck::name(VerdictCheck) -> &'static str;
    VerdictCheck::disturbs(VerdictCheck) -> bool;
    NodeCommand::done(&NodeCommand) -> bool;
    NodeCommand::words(&NodeCommand) -> String;
    VerdictVerdict::skipped(VerdictCheck, &str) -> VerdictVerdict;
    controller::verify::verdict::report(&[VerdictVerdict]) -> String;
    controller::verify::verify(&dyn Nodes, &Membership, &str, bool, Pace)
        -> Result<Vec<VerdictVerdict>, Interrupted>;
    controller::verify::verify_cluster(&ControllerClusterCluster, bool)
        -> Result<Vec<VerdictVerdict>, FailureFailure>;
}

traits! {
    BenchOptions Systemd ClusterKeys: [Clone + Send + Sync + Debug];
    Latencies CommandOutput MemberOptions NodeFacts Plan NodeCommand: [Clone + Default + Eq +
        PartialEq + Send + Sync + Debug];
    LoadCounted LoadMeasured LoopsCounted LoopsMeasured Sources Tree Facts Meanwhile: [Clone +
        Default + Send + Sync + Debug];
    LoadKind: [Clone + Copy + Eq + PartialEq + Send + Sync + Debug];
    Load: [Clone + Copy + Send + Sync + Debug];
    BenchReport FailedRequests HistogramRow LeftKeys RequestReport HostReport ReportReport: [Clone +
        PartialEq + Send + Sync + Serialize + Debug];
    Grade: [Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + Serialize + Debug];
    ReportRow VerdictVerdict: [Clone + Eq + PartialEq + Send + Sync + Serialize + Debug];
    ControllerClusterCluster Tethered: [Send + Sync];
    Halt Halted MountKind Handout: [Clone + Copy + Eq + PartialEq + Send + Sync + Serialize +
        Deserialize<'static> + Debug];
    HostError StateError: [Send + Sync + ErrorError + Display + Debug];
    HostState Remains: [Clone + Default + Eq + PartialEq + Send + Sync + Serialize +
        Deserialize<'static> + Debug];
    Layout NodePaths AgentCallHello Busy LockOwner Mount OtherNode PortHolder Backup ClusterState
        Founder KnownMember StateKnownMembers RecoveryRecord: [Clone + Eq + PartialEq + Send + Sync
        + Serialize + Deserialize<'static> + Debug];
    LocalHost: [Default + Send + Sync + HostHost + Debug];
    AgentCallAnswer AgentCallCall: [Clone + PartialEq + Send + Sync + Serialize +
        Deserialize<'static> + Debug];
    ConnectionConnection: [Clone + Default + Eq + Ord + PartialEq + PartialOrd + Send + Sync +
        Serialize + Deserialize<'static> + Hash + Display + Debug];
    HostLock Issuer Unasked: [Send + Sync + Debug];
    Locks: [Default + Send + Sync + Debug];
    Pod Login: [Clone + Eq + Ord + PartialEq + PartialOrd + Send + Sync + Serialize +
        Deserialize<'static> + Hash + Debug];
    ProcessIdentity Machine ConnectError Inventory NodeSpec PlainKey ConfigFiles KeyFile SshTarget
        IssuedPerson Unit MemberRoles Membership PlanAction Decision VerifyAsk Interrupted Stream
        Timed: [Clone + Eq + PartialEq + Send + Sync + Debug];
    Bootstrap: [Send];
    HostPool PodHost RemoteHost: [Send + Sync + HostHost];
    Outdated FileState: [Clone + Copy + Default + Eq + PartialEq + Send + Sync + Serialize +
        Deserialize<'static> + Debug];
    GroupsHost GroupsSetting: [Clone + PartialEq + Send + Sync + Debug];
    Fault: [Clone + Eq + From<YamlFault> + PartialEq + Send + Sync + ErrorError + Display + Debug];
    InventoryError Misfit: [Clone + Eq + PartialEq + Send + Sync + ErrorError + Display + Debug];
    ProblemProblem: [Clone + Eq + PartialEq + Send + Sync + Display + Debug];
    KeysError: [From<Unwritable> + From<TrustError> + From<IssueError> + Send + Sync + ErrorError +
        Display + Debug];
    Newer: [Clone + Copy + Eq + PartialEq + Send + Sync + Display + Debug];
    ApplicationSecret: [Clone + Eq + PartialEq + Send + Sync + FromStr + Display + Debug];
    Pace: [Clone + Copy + Default + Eq + PartialEq + Send + Sync + Debug];
    VerdictCheck: [Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + Debug];
}

impl<This: LoadClient + Sync> LoadClient for Implementor<This, 0> {
    async fn request(&mut self, _: LoadKind, _: u64) -> Result<(), FailureFailure> {
        any()
    }
}

impl<This: LoopsClient + Sync> LoopsClient for Implementor<This, 0> {
    async fn request(&mut self, _: LoadKind, _: u64) -> Result<(), ErrorFailure> {
        any()
    }
}

impl<This: HostHost> HostHost for Implementor<This, 0> {
    fn call(&self, _: AgentCallCall) -> Result<AgentCallAnswer, HostError> {
        any()
    }
    fn receive_executable(&self, _: &NodePaths, _: &Path) -> Result<(), HostError> {
        any()
    }
}

impl<This: Nodes> Nodes for Implementor<This, 0> {
    fn ask(&self, _: &[VerifyAsk], _: Duration) -> Vec<NodeCommand> {
        any()
    }
    fn ask_meanwhile(&self, _: &VerifyAsk, _: &[Stream], _: Duration) -> Meanwhile {
        any()
    }
}

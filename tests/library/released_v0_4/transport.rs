//! The shapes of the items in `transport`.

use super::names::*;
use paxos_ssh::transport;

structs! {
    LocalNode { id: NodeId, cluster: String, cluster_id: String }
    Endpoint { host: String, port: u16, host_principal: String, check: HostCheck,
        by_way_of: Option<Vec<String>> }
    ExecChannel { sender: ChannelSender, receiver: ChannelReceiver }
    Subject { what: &'static str, next: &'static str }
    Unbalanced {}
    Counters { accepted: CountersCounter, accept_errors: CountersCounter,
        authenticated: CountersCounter, refused_keys: CountersCounter,
        overdue_members: CountersCounter, disowned: CountersCounter,
        unauthenticated_ended: CountersCounter, unauthenticated_cut: CountersCounter,
        connections_refused: CountersCounter, refused_requests: CountersCounter,
        stdin_overflows: CountersCounter, peer_protocol_errors: CountersCounter,
        gossip_refused: CountersCounter, frames_received: CountersCounter,
        bytes_received: CountersCounter, frames_sent: CountersCounter, bytes_sent: CountersCounter,
        frames_dropped_full: CountersCounter, frames_dropped_down: CountersCounter,
        links_up: CountersCounter, links_down: CountersCounter, dials_failed: CountersCounter,
        rekeys: CountersCounter; .. }
    NodeKeys { host_key: Arc<PrivateKey>, host_certificate: Certificate, peer_key: Arc<PrivateKey>,
        peer_certificate: Certificate }
    PeerAddress { id: NodeId, name: String, address: String }
    PeersOptions { local: LocalNode, settings: TransportSettingsSettings, trust: Arc<LiveTrust>,
        keys: Arc<ArcSwap<NodeKeys>>, counters: Arc<Counters>, watchdog: Watchdog }
    GossipArrival { from: NodeId, body: Bytes, replies: Sender<Bytes> }
    Bundle { epoch: u64, cluster: String, cluster_id: ClusterId, ca_keys: Vec<Ca>,
        revocations: Vec<Revocation> }
    Ca { role: CaRole, stage: CaStage, key: PublicKey }
    PersonGrant { name: String, rights: Rights, source_addresses: Option<String>,
        force_command: Option<String> }
    Validity { after: SystemTime, before: SystemTime }
    CertificateFacts { key_id: String, serial: u64, host: bool, signer: String, ca: Option<String>,
        principals: Vec<String>, valid_after: u64, valid_before: u64, options: Vec<(String, String)>
        }
    Diagnosis { key: String, certificate: Option<CertificateFacts>, revoked_by: Option<String>,
        source: IpAddr, verdict: Result<String, IdentityRefusal> }
    ListedKey { name: String, rights: Rights, key: PublicKey }
    CertificateLife { serial: u64, remaining_seconds: i64 }
    SignedBundle { epoch: u64, text: String }
    KeyringStanding { epoch: u64, revocations: u64, host: CertificateLife, peer: CertificateLife,
        problem: Option<String>, in_log: Option<u64> }
    Account { user: u32, group: u32 }
    LinkDown { refused: bool, error: String }
    ServerOptions { local: LocalNode, settings: TransportSettingsSettings, trust: Arc<LiveTrust>,
        keys: Arc<ArcSwap<NodeKeys>>, peers: Arc<dyn PeerEvents>, sessions: Arc<dyn Sessions>,
        counters: Arc<Counters>, watchdog: Watchdog }
    ExecSession { principal: Principal, source: SocketAddr, request: ExecRequest, pty: Option<Pty>,
        stdin: Stdin, output: Output }
    Gone {}
    Pty { term: String, size: WatchReceiver<(u32, u32)> }
    TransportSettingsSettings { login_grace: Duration, dial_timeout: Duration,
        unauthenticated_max: usize, unauthenticated_per_source_max: usize, connections_max: usize,
        channels_max: usize, channels_lifetime_max: u64, auth_attempts_max: usize,
        refusal_delay: Duration, outbox_bytes_max: usize, send_timeout: Duration,
        client_keepalive: Duration, client_silence_max: Duration, peer_keepalive: Duration,
        keepalive_max: usize, rekey_bytes: usize, redial_min: Duration, redial_max: Duration }
}

enums! {
    Lane { Consensus, Bulk, Snapshots }
    ChannelError { Gone { target: String, reason: String }, Refused { target: String, what: String }
        }
    ClientIdentity { Certificate { key: Arc<PrivateKey>, certificate: Box<Certificate> }, Key {
        0: Arc<PrivateKey> }, Agent { socket: PathBuf, key: Option<PublicKey>,
        certificate: Option<Box<Certificate>> } }
    DialError { Address { 0: String }, Resolve { host: String, source: IoError }, Connect {
        target: String, attempts: Vec<(SocketAddr, IoError)> }, Timeout { target: String,
        stage: &'static str, limit: Duration }, Host { target: String, reason: String }, TurnedAway
        { target: String, reason: String }, Denied { target: String, presented: String }, Agent {
        socket: String, reason: String }, Program { target: String, program: String, source: IoError
        }, Broken { target: String, stage: &'static str, source: RusshError } }
    HostCheck { Trust { 0: Arc<LiveTrust> }, Authorities { believed: Vec<PublicKey>,
        revoked: Vec<PublicKey> } }
    CredentialsError { Read { what: &'static str, path: PathBuf, source: IoError }, Malformed {
        what: &'static str, path: PathBuf, reason: String }, Exposed { path: PathBuf, mode: u32 },
        Encrypted { path: PathBuf }, NoKey, NoCa { path: PathBuf, host: String } }
    IdentityRefusal { UnknownCa { key_id: String, ca: String, role: &'static str, cluster: String },
        BadSignature { 0: String }, WrongType { key_id: String, found: &'static str,
        wanted: &'static str }, WrongPrincipal { key_id: String, found: Vec<String>, wanted: String
        }, WrongRights { key_id: String, source: RightsError }, NotYetValid { key_id: String,
        wait: Duration }, Expired { key_id: String, since: Duration }, CriticalOption {
        key_id: String, option: String }, WrongSource { key_id: String, allowed: String,
        source_ip: IpAddr }, Revoked { 0: String }, Algorithm { what: String, algorithm: String },
        UnknownKey { 0: String } }
    TrustError { Read { path: PathBuf, source: IoError }, Exposed { path: PathBuf, mode: u32 },
        Malformed { path: PathBuf, reason: String }, Bundle { path: PathBuf, source: BundleError } }
    Reach { Reached, Unreached, Trying }
    BundleError { Unsigned, Forged { root: String }, Malformed { line: usize, reason: String },
        Signing { 0: String } }
    CaRole { Root, Host, Peer, Operator }
    CaStage { Current, Next, Retiring }
    Replay { Older { epoch: u64, active: u64 }, Twice { epoch: u64 }, OtherCluster { epoch: u64 } }
    Revocation { Serial { 0: CaRole, 1: u64 }, KeyId { 0: String }, Fingerprint { 0: String } }
    CaKey { Here { 0: Box<PrivateKey> }, InAgent { 0: AgentKey } }
    IssueError { Library { what: String, reason: String }, Refused { what: String, reason: String },
        Name { 0: String }, Source { 0: String }, Write { path: PathBuf, source: IoError }, Load {
        0: TrustError } }
    Presented { Key { 0: PublicKey }, Certificate { 0: Box<Certificate> } }
    PeerExpiry { Warn, Enforce }
    Principal { Node { id: NodeId }, Person { name: String, serial: Option<u64>, rights: Rights,
        force_command: Option<String> }, Local }
    ReloadError { Files { 0: TrustError }, Replay { path: PathBuf, source: Replay }, RevokedRoot {
        path: PathBuf }, OtherRoot { path: PathBuf } }
    RightsError { Unknown { 0: String }, EmptyPrefix { 0: String }, Unprintable { 0: String },
        Nothing }
    BindError { Resolve { address: String, source: IoError }, Bind { address: SocketAddr,
        source: IoError }, None }
    ExecRequest { Exec { 0: Vec<u8> }, Shell, Subsystem { 0: String } }
    OutputEvent { Stdout { 0: Bytes }, Stderr { 0: Bytes }, Exit { 0: u32 } }
}

constants! {
    Lane::ALL: [Lane; 3];
    transport::RPC_SUBSYSTEM: &str;
    transport::client::INBOX_BYTES_MAX: usize;
    transport::client::config_text::ANY_NODE: &str;
    transport::identity::BUNDLE: &str;
    transport::identity::HOST_CERTIFICATE: &str;
    transport::identity::MEMBERS: &str;
    transport::identity::NODE_KEY: &str;
    transport::identity::PEER_CERTIFICATE: &str;
    transport::identity::PEOPLE: &str;
    transport::identity::ROOT: &str;
    transport::peers::gossip::GOSSIP_SUBSYSTEM: &str;
    CaRole::ALL: [CaRole; 4];
    transport::pki::bundle::NAMESPACE: &str;
    transport::pki::certify::BACKDATE: Duration;
    transport::pki::keyring::KEPT: &str;
    transport::pki::node_key::NEXT_NODE_KEY: &str;
    transport::server::session::EXIT_UNFINISHED: u32;
    transport::settings::CLIENT_WINDOW_BYTES: u32;
    transport::settings::PACKET_BYTES: u32;
    transport::settings::WINDOW_BYTES: u32;
}

functions! {
    Lane::subsystem(Lane) -> &'static str;
    transport::certify::load_key_file(&Path) -> Result<PrivateKey, TrustError>;
    transport::certify::load_private_key(&Path) -> Result<PrivateKey, TrustError>;
    ChannelReceiver::next(&mut ChannelReceiver).awaited -> ChannelEvent;
    ChannelSender::send(&ChannelSender, Bytes).awaited -> Result<(), ChannelGone>;
    ChannelSender::eof(&ChannelSender).awaited -> Result<(), ChannelGone>;
    ChannelSender::interrupt(&ChannelSender).awaited -> Result<(), ChannelGone>;
    [T0: AsRef<[u8]>] ClientConnection::exec(&ClientConnection, T0).awaited -> Result<ExecChannel,
        ChannelError>;
    ClientConnection::subsystem(&ClientConnection, &str).awaited -> Result<ExecChannel,
        ChannelError>;
    ClientConnection::close(&ClientConnection).awaited -> ();
    ClientConnection::cut(&ClientConnection) -> ();
    ClientConnection::closed(&ClientConnection).awaited -> String;
    DialError::is_refused(&DialError) -> bool;
    ExecChannel::send(&ExecChannel, Bytes).awaited -> Result<(), ChannelGone>;
    ExecChannel::eof(&ExecChannel).awaited -> Result<(), ChannelGone>;
    ExecChannel::next(&mut ExecChannel).awaited -> ChannelEvent;
    HostCheck::by(Vec<PublicKey>) -> HostCheck;
    Subject::path(Subject, &str) -> Result<String, Unwritable>;
    Subject::word(Subject, &str) -> Result<String, Unwritable>;
    Subject::command(Subject, &[String]) -> Result<String, Unwritable>;
    transport::client::config_text::arguments(&str) -> Result<Vec<String>, Unbalanced>;
    transport::client::config_text::escape_tokens(&str) -> String;
    [T0: Fn(char) -> Option<String>] transport::client::config_text::expand_tokens(&str, T0)
        -> String;
    [T0: Fn(&str) -> Option<String>] transport::client::config_text::expand_variables(&str, T0)
        -> Result<String, String>;
    transport::client::config_text::split_line(&str) -> Option<(String, &str)>;
    transport::client::credentials::load_host_check(&[PathBuf], &str) -> Result<HostCheck,
        CredentialsError>;
    transport::client::credentials::load_identity(Option<&Path>, Option<&Path>, Option<&Path>)
        -> Result<ClientIdentity, CredentialsError>;
    transport::client::dial(&Endpoint, &ClientIdentity, &TransportSettingsSettings).awaited
        -> Result<ClientConnection, DialError>;
    transport::client::parse_address(&str) -> Result<(String, u16), DialError>;
    CountersCounter::value(&CountersCounter) -> u64;
    Counters::all(&Counters) -> Vec<(&'static str, &'static str, u64)>;
    Counters::show_in(&Arc<Counters>, &TelemetryMetricsMetrics) -> ();
    ['p, T0: Iterator<Item = &'p str> + Clone] Counters::show_peers(&Counters, T0) -> ();
    NodeKeys::load(&Path) -> Result<NodeKeys, TrustError>;
    NodeKeys::load_confined(&Confined) -> Result<NodeKeys, TrustError>;
    NodeKeys::peer_certificate_expired(&NodeKeys, SystemTime) -> bool;
    IdentityRefusal::kind(&IdentityRefusal) -> &'static str;
    PeersPeers::start(PeersOptions, Arc<dyn PeerEvents>) -> PeersPeers;
    PeersPeers::send(&PeersPeers, NodeId, Lane, Bytes) -> ();
    PeersPeers::backlogged(&PeersPeers) -> BTreeSet<NodeId>;
    PeersPeers::set_members(&PeersPeers, Vec<PeerAddress>) -> ();
    PeersPeers::share_call_backs(&PeersPeers, &Server) -> ();
    PeersPeers::set_dials_out(&PeersPeers, bool) -> ();
    PeersPeers::settings(&PeersPeers) -> &Arc<ArcSwap<TransportSettingsSettings>>;
    PeersPeers::gossip_links(&PeersPeers) -> GossipLinks;
    PeersPeers::name(&PeersPeers, NodeId) -> Option<String>;
    PeersPeers::nudge(&PeersPeers, NodeId) -> ();
    GossipLinks::send(&mut GossipLinks, PeerAddress, Bytes) -> ();
    Bundle::ca_keys(&Bundle, CaRole) -> _;
    Bundle::revokes_issue(&Bundle, CaRole, u64, &str) -> Option<&Revocation>;
    Bundle::revokes_key(&Bundle, &str) -> Option<&Revocation>;
    Bundle::may_become(&Bundle, &Bundle) -> Result<(), Replay>;
    [T0: Signing] Bundle::sign(&Bundle, &T0) -> Result<String, BundleError>;
    [T0: Signing] Bundle::signature(&Bundle, &T0) -> Result<BundleSignature, BundleError>;
    Bundle::signed_by(&Bundle, &[BundleSignature]) -> Result<String, BundleError>;
    Bundle::verify(&str, &PublicKey) -> Result<Bundle, BundleError>;
    Bundle::verify_by_any(&str, &[&PublicKey]) -> Result<Bundle, BundleError>;
    Bundle::verify_own(&str, &PublicKey) -> Result<Bundle, BundleError>;
    ['a] Bundle::roots(&'a Bundle, &'a PublicKey) -> Vec<&'a PublicKey>;
    CaRole::name(CaRole) -> &'static str;
    CaRole::from_name(&str) -> Option<CaRole>;
    transport::pki::bundle::fingerprint(&PublicKey) -> String;
    Agent::look(&Path) -> Result<Agent, String>;
    Agent::key(&Agent, &PublicKey) -> Option<AgentKey>;
    [This: Signing] This::refusal(&This) -> Option<String>;
    PersonGrant::of(&Certificate, &str) -> Option<PersonGrant>;
    Validity::starting(SystemTime, Duration) -> Validity;
    transport::pki::certify::ca_comment(CaRole, &str) -> String;
    transport::pki::certify::certificate_line(&Certificate) -> String;
    [T0: Signing] transport::pki::certify::host_certificate(&T0, &PublicKey, &str, &str, u64,
        Validity) -> Result<Certificate, IssueError>;
    transport::pki::certify::new_key(&str) -> Result<PrivateKey, IssueError>;
    [T0: Signing] transport::pki::certify::peer_certificate(&T0, &PublicKey, NodeId, &str, u64,
        Validity) -> Result<Certificate, IssueError>;
    [T0: Signing] transport::pki::certify::person_certificate(&T0, &PublicKey, &PersonGrant, &str,
        u64, Validity) -> Result<Certificate, IssueError>;
    transport::pki::certify::print(&PublicKey) -> String;
    transport::pki::certify::public_line(&PublicKey) -> String;
    transport::pki::certify::with_passphrase(&PrivateKey, &[u8], &PrivateKey) -> Result<PrivateKey,
        IssueError>;
    transport::pki::certify::write_file(&Path, &[u8], u32) -> Result<(), IssueError>;
    transport::pki::certify::write_private_key(&Path, &PrivateKey) -> Result<(), IssueError>;
    Presented::parse(&str) -> Result<Presented, String>;
    transport::pki::diagnosis::diagnose(&Trust, &Presented, Option<IpAddr>, SystemTime)
        -> Diagnosis;
    ListedKey::parse(&str) -> Result<Option<ListedKey>, String>;
    ListedKey::check_algorithm(&ListedKey) -> Result<(), IdentityRefusal>;
    Principal::label(&Principal) -> String;
    Trust::new(Bundle, Vec<ListedKey>) -> Trust;
    Trust::load(&Path) -> Result<Trust, TrustError>;
    Trust::with_members(Trust, BTreeMap<NodeId, String>) -> Trust;
    Trust::with_member_certificates(Trust, Vec<Certificate>) -> Trust;
    Trust::with_peer_expiry(Trust, PeerExpiry) -> Trust;
    Trust::epoch(&Trust) -> u64;
    Trust::cluster(&Trust) -> &str;
    Trust::bundle(&Trust) -> &Bundle;
    Trust::overdue(&Trust, NodeId, SystemTime) -> Option<Duration>;
    Trust::accept_certificate(&Trust, &Certificate, IpAddr, SystemTime) -> Result<Principal,
        IdentityRefusal>;
    Trust::accept_key(&Trust, &PublicKey, IpAddr, SystemTime) -> Result<Principal, IdentityRefusal>;
    Trust::accept_host(&Trust, &Certificate, &str, SystemTime) -> Result<(), IdentityRefusal>;
    transport::pki::identity::accept_host(&Certificate, &[PublicKey], &str, SystemTime)
        -> Result<(), IdentityRefusal>;
    transport::pki::identity::check_person_key(&PublicKey) -> Result<(), IdentityRefusal>;
    transport::pki::identity::host_principal(&str, &str) -> String;
    transport::pki::identity::is_person_name(&str) -> bool;
    transport::pki::identity::node_principal(NodeId, &str) -> String;
    transport::pki::identity::person_principal(&str, &str) -> String;
    transport::pki::identity::right_principal(&str, &str) -> String;
    Keyring::open(&Path, &Path) -> Result<Keyring, TrustError>;
    Keyring::trust(&Keyring) -> &Arc<LiveTrust>;
    Keyring::keys(&Keyring) -> &Arc<ArcSwap<NodeKeys>>;
    Keyring::set_members(&Keyring, BTreeMap<NodeId, String>) -> ();
    Keyring::reload(&Keyring) -> Result<(), ReloadError>;
    Keyring::succession(&Keyring) -> Succession;
    Keyring::take_published(&Keyring, Published) -> ();
    Keyring::signed_bundle(&Keyring) -> Arc<SignedBundle>;
    Keyring::standing(&Keyring, SystemTime) -> KeyringStanding;
    Keyring::show_in(&Arc<Keyring>, &TelemetryMetricsMetrics) -> ();
    Keyring::totals(&Keyring) -> Numbers<u64>;
    Keyring::levels(&Keyring, SystemTime) -> Numbers<i64>;
    [T] identity(Numbers<T>) -> Vec<(&'static str, &'static str, T)>;
    LiveTrust::new(Trust) -> LiveTrust;
    LiveTrust::load(&LiveTrust) -> Arc<Trust>;
    LiveTrust::replace(&LiveTrust, Trust) -> ();
    Confined::open(&Path) -> IoResult<Confined>;
    Confined::open_own(&Path) -> IoResult<Confined>;
    Confined::owned_by(Confined, Option<Account>) -> Confined;
    Confined::owner(&Confined) -> Option<Account>;
    Confined::path(&Confined) -> &Path;
    Confined::held_path(&Confined) -> PathBuf;
    Confined::take(&Confined, Account) -> IoResult<()>;
    Confined::names(&Confined) -> IoResult<Vec<PathBuf>>;
    Confined::folder(&Confined, &str) -> IoResult<Confined>;
    Confined::make_folder(&Confined, &str) -> IoResult<Confined>;
    Confined::has(&Confined, &str) -> IoResult<bool>;
    Confined::file(&Confined, &str) -> IoResult<File>;
    Confined::read(&Confined, &str) -> IoResult<(Vec<u8>, u32)>;
    Confined::read_optional(&Confined, &str) -> IoResult<Option<Vec<u8>>>;
    Confined::create(&Confined, &str, u32) -> IoResult<File>;
    Confined::write(&Confined, &str, &[u8], u32) -> IoResult<()>;
    Confined::append(&Confined, &str) -> IoResult<File>;
    Confined::socket(&Confined, &str) -> IoResult<(PathBuf, OwnedFd)>;
    Confined::rename(&Confined, &str, &str) -> IoResult<()>;
    Confined::sync(&Confined) -> IoResult<()>;
    Confined::remove(&Confined, &str) -> IoResult<()>;
    transport::pki::no_follow::read(&Path) -> IoResult<Vec<u8>>;
    transport::pki::no_follow::split(&Path) -> IoResult<(&Path, &str)>;
    transport::pki::node_key::ensure(&Confined, &str) -> Result<PublicKey, IssueError>;
    transport::pki::node_key::ensure_next(&Confined, &str) -> Result<PublicKey, IssueError>;
    transport::pki::node_key::line_in_use(&Confined) -> IoResult<Option<String>>;
    transport::pki::node_key::settle(&Confined) -> Result<(), IssueError>;
    Rights::all() -> Rights;
    ['a, T0: IntoIterator<Item = &'a str>] Rights::from_words(T0) -> Result<Rights, RightsError>;
    Rights::admin(&Rights) -> bool;
    Rights::may_read(&Rights, &[u8]) -> bool;
    Rights::may_write(&Rights, &[u8]) -> bool;
    Rights::may_list(&Rights, &[u8]) -> bool;
    Rights::words(&Rights) -> Vec<String>;
    AddressList::contains(&AddressList, IpAddr) -> bool;
    Succession::judge(&mut Succession, u64, &[u8]) -> Option<Published>;
    [This: PeerEvents] This::frame(&This, NodeId, Lane, Bytes) -> ();
    [This: PeerEvents] This::bulk_arrived(&This, NodeId, Lane, usize) -> ();
    [This: PeerEvents] This::greeted(&This, NodeId, Lane) -> ();
    [This: PeerEvents] This::came_from(&This, NodeId, IpAddr) -> ();
    [This: PeerEvents] This::speaks(&This, NodeId, u16) -> ();
    [This: PeerEvents] This::gossip(&This, GossipArrival) -> ();
    [This: PeerEvents] This::link_up(&This, NodeId, Lane) -> ();
    [This: PeerEvents] This::link_down(&This, NodeId, Lane, LinkDown) -> ();
    Server::bind(&[String], ServerOptions).awaited -> Result<Server, BindError>;
    Server::addresses(&Server) -> Vec<SocketAddr>;
    Server::settings(&Server) -> &Arc<ArcSwap<TransportSettingsSettings>>;
    Server::run(Server, CancellationToken).awaited -> ();
    [This: Sessions] This::start(&This, ExecSession) -> ();
    AttachedInput::push(&AttachedInput<'_>, &[u8]).awaited -> ();
    AttachedInput::end(&AttachedInput<'_>) -> ();
    AttachedInput::interrupt(&AttachedInput<'_>) -> ();
    AttachedOutput::next(&mut AttachedOutput<'_>).awaited -> Option<OutputEvent>;
    Attachment::streams(&mut Attachment) -> (AttachedInput<'_>, AttachedOutput<'_>);
    Attachment::push(&Attachment, &[u8]).awaited -> ();
    Attachment::end(&Attachment) -> ();
    Attachment::interrupt(&Attachment) -> ();
    Attachment::next(&mut Attachment).awaited -> Option<OutputEvent>;
    ExecSession::detached(Principal, SocketAddr, ExecRequest) -> (ExecSession, Attachment);
    Output::stdout(&Output, Bytes).awaited -> Result<(), Gone>;
    Output::stderr(&Output, Bytes).awaited -> Result<(), Gone>;
    Output::finish(Output, u32).awaited -> ();
    Output::gone(&Output).awaited -> ();
    Stdin::next(&mut Stdin).awaited -> Option<Bytes>;
}

traits! {
    Lane: [Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + Hash + Debug];
    LocalNode NodeKeys BundleSignature PersonGrant Presented Trust Output Pty: [Clone + Send + Sync
        + Debug];
    ChannelError DialError CredentialsError TrustError BundleError BindError: [Send + Sync +
        ErrorError + Display + Debug];
    ChannelReceiver: [Send + Sync + Receives];
    ChannelSender: [Clone + Send + Sync + Sends];
    ClientIdentity HostCheck: [Clone + Send + Sync];
    ClientConnection ExecChannel PeersPeers PeersOptions GossipLinks Server ServerOptions: [Send +
        Sync];
    Endpoint: [Clone + Send + Sync + Display];
    Subject: [Clone + Copy + Send + Sync + Debug];
    Unbalanced: [Eq + PartialEq + Send + Sync + Display + Debug];
    Unwritable IdentityRefusal Replay RightsError: [Clone + Eq + PartialEq + Send + Sync +
        ErrorError + Display + Debug];
    CountersCounter Counters: [Default + Send + Sync + Debug];
    PeerAddress Bundle Ca CertificateFacts Diagnosis ListedKey Principal SignedBundle
        KeyringStanding Published LinkDown ExecRequest OutputEvent: [Clone + Eq + PartialEq + Send +
        Sync + Debug];
    GossipArrival Agent AgentKey Keyring LiveTrust Confined Succession Attachment ExecSession
        Stdin: [Send + Sync + Debug];
    Reach Validity CertificateLife Account: [Clone + Copy + Eq + PartialEq + Send + Sync + Debug];
    CaRole: [Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + Hash + Display +
        Debug];
    CaStage: [Clone + Copy + Eq + PartialEq + Send + Sync + Display + Debug];
    Revocation: [Clone + Eq + PartialEq + Send + Sync + Display + Debug];
    CaKey: [Send + Sync + Signing + Signer<SshKeySignature> + Debug];
    IssueError ReloadError: [From<TrustError> + Send + Sync + ErrorError + Display + Debug];
    PeerExpiry: [Clone + Copy + Default + Eq + PartialEq + Send + Sync + Debug];
    Rights: [Clone + Default + Eq + PartialEq + Send + Sync + FromStr + Display + Debug];
    AddressList: [Clone + Eq + PartialEq + Send + Sync + FromStr + Debug];
    Gone: [Clone + Copy + Eq + PartialEq + Send + Sync + ErrorError + Display + Debug];
    TransportSettingsSettings: [Clone + Default + Send + Sync + Debug];
}

impl<This: PeerEvents> PeerEvents for Implementor<This, 0> {
    fn frame(&self, _: NodeId, _: Lane, _: Bytes) {
        any()
    }
    fn link_up(&self, _: NodeId, _: Lane) {
        any()
    }
    fn link_down(&self, _: NodeId, _: Lane, _: LinkDown) {
        any()
    }
}

impl<This: Sessions> Sessions for Implementor<This, 0> {
    fn start(&self, _: ExecSession) {
        any()
    }
}

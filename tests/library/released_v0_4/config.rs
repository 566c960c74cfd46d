//! The shapes of the items in `config`.

use super::names::*;
use paxos_ssh::config;

structs! {
    Environment { variables: Vec<(String, String)>, host: Option<String>, memory: Option<u64> }
    ConfigLoaded { settings: ConfigSettings; .. }
    PeerHint { name: String, id: u64, address: String }
    ConfigProblem { place: Location, what: String }
    QuorumSizes { phase1: usize, phase2: usize }
    ConfigSettings { cluster: String, node: String, id: u64, members: Vec<PeerHint>,
        peers: Vec<PeerHint>, listen: Vec<String>, dials_out: bool, http: Option<SocketAddr>,
        data_dir: PathBuf, keys_dir: PathBuf, quorum: QuorumSizes, log_level: String,
        log_file_bytes_max: usize, election_timeout: TimeoutBounds, heartbeat_interval: Duration,
        request_timeout: TimeoutBounds, connections_max: usize, local_connections_max: usize,
        log_segment: usize, store_bytes_max: usize, is_store_limit_given: bool,
        history_bytes_max: usize, history_keep: Duration, tenants: TenantLimits,
        autopilot: AutopilotSettings, leader: LeaderSettings, ssh: SshSettings; .. }
    SshSettings { login_timeout: Duration, logins_max: usize, logins_per_source_max: usize,
        keys_per_login_max: usize, refusal_delay: Duration, sessions_max: usize,
        client_keepalive: Duration, client_timeout: Duration, peer_keepalive: Duration,
        peer_keepalives_max: usize, dial_timeout: Duration, redial_pause: TimeoutBounds,
        send_timeout: Duration, send_queue: usize }
    StoreLimit { bytes: u64, is_default: bool }
    TimeoutBounds { min: Duration, max: Duration }
    Timeouts { election: TimeoutBounds, heartbeat: Duration, request: TimeoutBounds }
    AutopilotSettings { mode: AutopilotMode, dead_after: Duration, zones: BTreeMap<String, String> }
    ConfigDefinitionsDefinition { key: &'static str, kind: ConfigKindKind, otherwise: Otherwise,
        reloads: bool, meaning: &'static str; .. }
    [T] Bounds<T> { least: T, most: T, why: &'static str }
    LeaderSettings { moves: bool, zone: String; .. }
    ConfigLiveChange { definition: &'static ConfigDefinitionsDefinition, before: String,
        after: String; .. }
    ConfigLiveStanding { loaded: ConfigLoaded, waiting: Vec<ConfigLiveChange>,
        refused: Option<String>; .. }
}

enums! {
    Location { Line { 0: u64 }, Variable { 0: String }, File }
    SettingsError { Read { path: PathBuf, source: IoError }, Mistakes { path: PathBuf,
        problems: Vec<ConfigProblem> }, Unfinished { path: PathBuf } }
    Source { Default, File, Environment }
    AutopilotMode { Off, DryRun, On }
    Otherwise { Is { 0: &'static str }, Follows { 0: &'static str }, Needed }
    ConfigKindKind { Name { 0: ConfigKindField<String> }, Id { 0: ConfigKindField<u64> }, Path {
        0: ConfigKindField<PathBuf> }, Time { 0: ConfigKindField<Duration>, 1: Bounds<Duration> },
        Count { 0: ConfigKindField<usize>, 1: Bounds<usize> }, Size { 0: ConfigKindField<usize>,
        1: Bounds<usize> }, Addresses { 0: ConfigKindField<Vec<String>> }, Nodes {
        0: ConfigKindField<Vec<PeerHint>> }, Http { 0: ConfigKindField<Option<SocketAddr>> },
        LogLevel { 0: ConfigKindField<String> }, Switch { 0: ConfigKindField<bool> }, Autopilot {
        0: ConfigKindField<AutopilotMode> }, Zone { 0: ConfigKindField<String> }, Zones {
        0: ConfigKindField<BTreeMap<String, String>> }, Quotas, Rates; _ }
}

constants! {
    config::FILE_BYTES_MAX: u64;
    config::definitions::DEFINITIONS: &[ConfigDefinitionsDefinition];
    config::definitions::VARIABLE_PREFIX: &str;
}

functions! {
    Environment::of_process() -> Environment;
    Environment::of_no_host() -> Environment;
    ConfigLoaded::read(&Path, &Environment) -> Result<ConfigLoaded, SettingsError>;
    ConfigLoaded::parse(&[u8], &Environment) -> Result<ConfigLoaded, Vec<ConfigProblem>>;
    ConfigLoaded::fixed_values(&ConfigLoaded) -> String;
    ConfigLoaded::value(&ConfigLoaded, &ConfigDefinitionsDefinition) -> String;
    ConfigLoaded::source(&ConfigLoaded, &ConfigDefinitionsDefinition) -> Source;
    ConfigProblem::within(&ConfigProblem, &Path) -> String;
    ConfigSettings::load(&Path) -> Result<ConfigSettings, SettingsError>;
    ConfigSettings::store_limit(&ConfigSettings) -> StoreLimit;
    ConfigSettings::node_id(&ConfigSettings) -> NodeId;
    ConfigSettings::timeouts(&ConfigSettings) -> Timeouts;
    SettingsError::in_short(&SettingsError) -> String;
    Source::name(Source) -> &'static str;
    AutopilotMode::name(AutopilotMode) -> &'static str;
    ConfigDefinitionsDefinition::variable(&ConfigDefinitionsDefinition) -> String;
    ConfigDefinitionsDefinition::is_for_new_connections(&ConfigDefinitionsDefinition) -> bool;
    ConfigDefinitionsDefinition::is_only_compared(&ConfigDefinitionsDefinition) -> bool;
    config::definitions::named(&str) -> Option<&'static ConfigDefinitionsDefinition>;
    [T] identity(ConfigKindField<T>) -> fn(&mut ConfigSettings) -> &mut T;
    ConfigKindKind::wanted(&ConfigKindKind) -> &'static str;
    ConfigKindKind::bounds(&ConfigKindKind) -> Option<(String, String, &'static str)>;
    ConfigKindKind::show(&ConfigKindKind, &mut ConfigSettings) -> String;
    ConfigLiveLiveSettings::open(&Path, Environment) -> Result<ConfigLiveLiveSettings,
        SettingsError>;
    ConfigLiveLiveSettings::path(&ConfigLiveLiveSettings) -> &Path;
    ConfigLiveLiveSettings::standing(&ConfigLiveLiveSettings) -> Arc<ConfigLiveStanding>;
    [T0: Fn(&ConfigSettings) + Send + 'static]
        ConfigLiveLiveSettings::connect(&ConfigLiveLiveSettings, ConfigMetrics, T0) -> ();
    ConfigLiveLiveSettings::reload(&ConfigLiveLiveSettings) -> Result<Vec<ConfigLiveChange>,
        SettingsError>;
    ConfigLiveLiveSettings::compare(&ConfigLiveLiveSettings) -> Result<Vec<ConfigLiveChange>,
        SettingsError>;
    ConfigLiveLiveSettings::watch(&Arc<ConfigLiveLiveSettings>) -> IoResult<()>;
    config::read_some(&[YamlEntry]) -> Result<BTreeMap<&'static str, String>, Vec<ConfigProblem>>;
}

traits! {
    Environment: [Clone + Default + Send + Sync + Debug];
    ConfigLoaded Location PeerHint ConfigProblem SshSettings: [Clone + Eq + PartialEq + Send + Sync
        + Debug];
    QuorumSizes Source StoreLimit Otherwise: [Clone + Copy + Eq + PartialEq + Send + Sync + Debug];
    ConfigSettings AutopilotSettings LeaderSettings TenantLimits: [Clone + Default + Eq + PartialEq
        + Send + Sync + Debug];
    SettingsError: [Send + Sync + ErrorError + Display + Debug];
    TimeoutBounds AutopilotMode: [Clone + Copy + Default + Eq + PartialEq + Send + Sync + Debug];
    Timeouts: [Clone + Copy + Eq + From<TimeoutBounds> + PartialEq + Send + Sync + Debug];
    ConfigDefinitionsDefinition ConfigKindKind: [Clone + Copy + Send + Sync + Debug];
    ConfigLiveChange ConfigLiveStanding: [Clone + Send + Sync + Debug];
    ConfigLiveLiveSettings: [Send + Sync];
}

//! The shapes of the items in `settings`.

use super::names::*;
use paxos_ssh::settings;

structs! {
    SettingsLoaded { settings: PaxosSshSettingsSettings; .. }
    PaxosSshSettingsSettings { cluster: String, node: String, id: u64, members: Vec<PeerHint>,
        peers: Vec<PeerHint>, listen: Vec<String>, http: Option<SocketAddr>, data_dir: PathBuf,
        keys_dir: PathBuf, quorum: QuorumSizes, log_level: String, election_timeout: TimeoutBounds,
        heartbeat_interval: Duration, request_timeout: TimeoutBounds, connections_max: usize,
        local_connections_max: usize, log_segment: usize, store_bytes_max: usize,
        is_store_limit_given: bool, autopilot: AutopilotSettings, ssh: SshSettings }
    SettingsDefinitionsDefinition { key: &'static str, kind: SettingsKindKind, otherwise: Otherwise,
        reloads: bool, meaning: &'static str }
    SettingsLiveChange { definition: &'static SettingsDefinitionsDefinition, before: String,
        after: String }
    SettingsLiveStanding { loaded: SettingsLoaded, waiting: Vec<SettingsLiveChange>,
        refused: Option<String> }
}

enums! {
    SettingsKindKind { Name { 0: SettingsKindField<String> }, Id { 0: SettingsKindField<u64> }, Path
        { 0: SettingsKindField<PathBuf> }, Time { 0: SettingsKindField<Duration>,
        1: Bounds<Duration> }, Count { 0: SettingsKindField<usize>, 1: Bounds<usize> }, Size {
        0: SettingsKindField<usize>, 1: Bounds<usize> }, Addresses {
        0: SettingsKindField<Vec<String>> }, Nodes { 0: SettingsKindField<Vec<PeerHint>> }, Http {
        0: SettingsKindField<Option<SocketAddr>> }, LogLevel { 0: SettingsKindField<String> },
        Autopilot { 0: SettingsKindField<AutopilotMode> }, Zones {
        0: SettingsKindField<BTreeMap<String, String>> } }
}

constants! {
    settings::DEFINITIONS: &[SettingsDefinitionsDefinition];
}

functions! {
    SettingsLoaded::read(&Path, &Environment) -> Result<SettingsLoaded, SettingsError>;
    SettingsLoaded::parse(&[u8], &Environment) -> Result<SettingsLoaded, Vec<ConfigProblem>>;
    SettingsLoaded::fixed_values(&SettingsLoaded) -> String;
    SettingsLoaded::value(&SettingsLoaded, &SettingsDefinitionsDefinition) -> String;
    SettingsLoaded::source(&SettingsLoaded, &SettingsDefinitionsDefinition) -> Source;
    PaxosSshSettingsSettings::load(&Path) -> Result<PaxosSshSettingsSettings, SettingsError>;
    PaxosSshSettingsSettings::store_limit(&PaxosSshSettingsSettings) -> StoreLimit;
    PaxosSshSettingsSettings::http_address(&PaxosSshSettingsSettings) -> Option<SocketAddr>;
    PaxosSshSettingsSettings::node_id(&PaxosSshSettingsSettings) -> NodeId;
    PaxosSshSettingsSettings::timeouts(&PaxosSshSettingsSettings) -> Timeouts;
    SettingsDefinitionsDefinition::variable(&SettingsDefinitionsDefinition) -> String;
    SettingsDefinitionsDefinition::is_for_new_connections(&SettingsDefinitionsDefinition) -> bool;
    SettingsDefinitionsDefinition::is_only_compared(&SettingsDefinitionsDefinition) -> bool;
    settings::definitions::named(&str) -> Option<&'static SettingsDefinitionsDefinition>;
    [T] identity(SettingsKindField<T>) -> fn(&mut PaxosSshSettingsSettings) -> &mut T;
    SettingsKindKind::wanted(&SettingsKindKind) -> &'static str;
    SettingsKindKind::bounds(&SettingsKindKind) -> Option<(String, String, &'static str)>;
    SettingsKindKind::show(&SettingsKindKind, &mut PaxosSshSettingsSettings) -> String;
    SettingsLiveLiveSettings::open(&Path, Environment) -> Result<SettingsLiveLiveSettings,
        SettingsError>;
    SettingsLiveLiveSettings::path(&SettingsLiveLiveSettings) -> &Path;
    SettingsLiveLiveSettings::standing(&SettingsLiveLiveSettings) -> Arc<SettingsLiveStanding>;
    [T0: Fn(&PaxosSshSettingsSettings) + Send + 'static]
        SettingsLiveLiveSettings::connect(&SettingsLiveLiveSettings, ConfigMetrics, T0) -> ();
    SettingsLiveLiveSettings::reload(&SettingsLiveLiveSettings) -> Result<Vec<SettingsLiveChange>,
        SettingsError>;
    SettingsLiveLiveSettings::compare(&SettingsLiveLiveSettings) -> Result<Vec<SettingsLiveChange>,
        SettingsError>;
    SettingsLiveLiveSettings::watch(&Arc<SettingsLiveLiveSettings>) -> IoResult<()>;
    settings::report::changes(&SettingsLiveLiveSettings, &[SettingsLiveChange], bool)
        -> ChangesReport;
    settings::report::check(&Path) -> Result<String, SettingsError>;
    settings::report::explain(&str) -> Result<SettingHelp, FailureFailure>;
    settings::report::show(&SettingsLiveLiveSettings) -> SettingsReport;
}

traits! {
    SettingsLoaded: [Clone + Eq + PartialEq + Send + Sync + Debug];
    PaxosSshSettingsSettings: [Clone + Default + Eq + PartialEq + Send + Sync + Debug];
    SettingsDefinitionsDefinition SettingsKindKind: [Clone + Copy + Send + Sync + Debug];
    SettingsLiveChange SettingsLiveStanding: [Clone + Send + Sync + Debug];
    SettingsLiveLiveSettings: [Send + Sync];
}

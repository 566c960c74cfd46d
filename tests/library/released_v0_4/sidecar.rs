//! The shapes of the items in `sidecar`.

use super::names::*;
use paxos_ssh::sidecar;

structs! {
    AskAsk { verb: Verb, timeout: Duration, has_precondition: bool }
    ['a] Headers<'a> { if_match: Option<&'a [u8]>, if_none_match: Option<&'a [u8]>,
        idempotency_key: Option<&'a [u8]> }
    ClusterHealth { has_connected: bool, trouble: Option<String> }
    Told { text: Bytes, json: SerdeJsonValue }
    Http { pages: _, room: Arc<_>, timeout: Duration, token_file: Option<PathBuf> }
    SidecarMetricsMetrics { connected: Gauge, cluster_serves: Gauge,
        keys_last_reload_successful: Gauge, keys_reloads: CounterCounter, certificate_start: Gauge,
        certificate_expiry: Gauge, requests_in_progress: Gauge; .. }
    SettingsSetting { flag: &'static str, value: &'static str, default: &'static str,
        summary: &'static str }
    SidecarSettingsSettings { ssh_config: PathBuf, socket: Option<PathBuf>,
        api_socket: Option<PathBuf>, api_listen: Option<(SocketAddr, PathBuf)>,
        http: Option<SocketAddr>, access: SocketAccess, timeout: Duration, requests_max: usize,
        connections_max: usize }
}

enums! {
    AskAction { Read, Write { 0: Bytes }, Delete }
    Way { Socket, Http }
    Observed { Probe { 0: Probe }, Metrics }
    Resource { Key { 0: Vec<u8> }, Keys, Leader, Members, Observed { 0: Observed } }
}

constants! {
    sidecar::settings::SETTINGS: &[SettingsSetting];
    sidecar::settings::VARIABLE: &str;
}

functions! {
    sidecar::ask::about_key(Vec<u8>, AskAction, &str, Headers<'_>, Duration) -> Result<AskAsk,
        FailureFailure>;
    sidecar::ask::about_keys(&str, Duration) -> Result<AskAsk, FailureFailure>;
    sidecar::ask::revision_of(&[u8]) -> Option<u64>;
    sidecar::ask::timeout_alone(&str, Duration) -> Result<Duration, FailureFailure>;
    SidecarClusterCluster::client(&SidecarClusterCluster) -> ClientClient;
    SidecarClusterCluster::state(&SidecarClusterCluster) -> ClusterHealth;
    SidecarClusterCluster::keep(&SidecarClusterCluster).awaited -> ();
    SidecarClusterCluster::open(&Path, Arc<SidecarMetricsMetrics>) -> Result<SidecarClusterCluster,
        FailureFailure>;
    ClusterHealth::report(ClusterHealth, Probe) -> ProbeReport;
    sidecar::cluster::ask(&ClientClient, Verb, Duration).awaited -> Result<Told, FailureFailure>;
    sidecar::cluster::unasked(AskError) -> FailureFailure;
    sidecar::http::header_refusals(&[u8]) -> Vec<ErrorFailure>;
    SidecarMetricsMetrics::keys_in_use(&SidecarMetricsMetrics, Option<(u64, u64)>) -> ();
    SidecarMetricsMetrics::render(&SidecarMetricsMetrics) -> String;
    SidecarMetricsMetrics::answered(&SidecarMetricsMetrics, Way, Option<&FailureFailure>, Duration)
        -> ();
    sidecar::refusals(&str, &str, &[u8]) -> Vec<ErrorFailure>;
    [T0: Future<Output = ()>] sidecar::run(SidecarSettingsSettings, T0).awaited -> Result<(),
        FailureFailure>;
    SettingsSetting::key(&SettingsSetting) -> String;
    Values::add_file(&mut Values, &Path) -> Result<(), FailureFailure>;
    [T0: Iterator<Item = (String, String)>] Values::add_environment(&mut Values, T0) -> Result<(),
        FailureFailure>;
    Values::add(&mut Values, &str, String, String) -> Result<(), FailureFailure>;
    Values::settings(&Values) -> Result<SidecarSettingsSettings, FailureFailure>;
    TargetQuery::get(&TargetQuery, &str) -> Option<&[u8]>;
    TargetQuery::parse(&str, &[&'static str]) -> Result<TargetQuery, FailureFailure>;
    TargetQuery::is_on(&TargetQuery, &str) -> Result<bool, FailureFailure>;
    sidecar::target::place(&str) -> Result<Resource, FailureFailure>;
    sidecar::translates(&[u8]) -> usize;
}

traits! {
    AskAction AskAsk SidecarSettingsSettings Resource: [Clone + Eq + PartialEq + Send + Sync +
        Debug];
    SidecarClusterCluster Told: [Send + Sync];
    ClusterHealth: [Clone + Default + Eq + PartialEq + Send + Sync + Debug];
    Http: [Send + Sync + HttpService];
    SidecarMetricsMetrics Values: [Default + Send + Sync + Debug];
    Way Observed: [Clone + Copy + Eq + PartialEq + Send + Sync + Debug];
    SettingsSetting TargetQuery: [Eq + PartialEq + Send + Sync + Debug];
}

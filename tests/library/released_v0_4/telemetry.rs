//! The shapes of the items in `telemetry`.

use super::names::*;
use paxos_ssh::telemetry;

structs! {
    GossipMetrics { nodes: Labelled<Gauge>, sent: CounterCounter, sent_bytes: CounterCounter,
        received: CounterCounter, received_bytes: CounterCounter, dropped: CounterCounter }
    ApiMetrics { sessions: Gauge; .. }
    AutopilotMetrics { replacements: CounterCounter, dry_runs: CounterCounter }
    ConsensusMetrics { has_leader: Gauge, has_quorum: Gauge, quorum_margin: Gauge, members: Gauge,
        members_up: Gauge, is_leader: Gauge, leader_changes: CounterCounter,
        elections_started: CounterCounter, elections_won: CounterCounter,
        preemptions: CounterCounter, ballot_number: Gauge, chosen_slot: Gauge, applied_slot: Gauge,
        applied_lag: Gauge, revision: Gauge, keys: Gauge, store_bytes: Gauge,
        store_bytes_max: Gauge, slots_in_flight: Gauge, fenced: Gauge, requests_pending: Gauge,
        proposals: CounterCounter, read_rounds: CounterCounter, reads_confirmed: CounterCounter,
        messages_refused: CounterCounter, commit_seconds: Histogram, apply_seconds: Histogram,
        election_seconds: Histogram, phases: PhaseMetrics, snapshots: SnapshotMetrics, timeouts: _,
        autopilot: AutopilotMetrics }
    LogMetrics { sync_seconds: Histogram, written_bytes: CounterCounter, records: CounterCounter,
        queued_bytes: Gauge, segments: Gauge, bytes: Gauge, disk_full: Gauge,
        unreadable: CounterCounter }
    LoopMetrics { stalled: Gauge; .. }
    TelemetryMetricsMetrics { consensus: ConsensusMetrics, peers: PeerMetrics,
        gossip: GossipMetrics, log: LogMetrics, api: ApiMetrics, loops: LoopMetrics,
        config: ConfigMetrics; .. }
    OnePeer { up: Gauge, suspected: Gauge, round_trip: Seconds }
    PhaseMetrics { phase1_seconds: Histogram, phase2_seconds: Histogram, promises: CounterCounter,
        votes: CounterCounter; .. }
    SnapshotMetrics { slot: Gauge, taken: Seconds, bytes: Gauge, write_seconds: Histogram,
        failures: CounterCounter, installed: CounterCounter, sent_bytes: CounterCounter,
        received_bytes: CounterCounter, log_first_slot: Gauge, stores_differing: Gauge,
        stores_discarded: CounterCounter, single_store: Gauge }
    Stall { name: String, lasts: Duration, work: Work, next: &'static str }
    Watched { name: String, limit: Duration, next: &'static str }
}

enums! {
    LogFormat { Text, Json }
    LoggingError { Filter { filter: String, reason: String }, Thread { 0: IoError }, Twice }
    CampaignCause { Start, LeaderSilent, LeaderDown, Transfer, Preempted, Retry }
    Work { Idle, Waiting, News, Message, Request, Ticking, Answering, Publishing, Writing, Syncing,
        NewSegment, Reading, Snapshot, NoRoom, Dialling, Sending, Admitting, Crowded, Pausing,
        Panicked }
}

constants! {
    telemetry::gossip_metrics::STATES: [&str; 3];
    telemetry::logging::FILTER_VARIABLE: &str;
    telemetry::watchdog::LOOK_EVERY: Duration;
    telemetry::watchdog::STUCK_LONG: Duration;
}

functions! {
    Histogram::observe(&Histogram, Duration) -> ();
    Histogram::count(&Histogram) -> u64;
    Histogram::sum(&Histogram) -> Duration;
    ['v, M: Clone + Default, T0: IntoIterator<Item = &'v str>] Labelled::new(&'static str, T0)
        -> Labelled<M>;
    ['v, M: Clone + Default, T0: IntoIterator<Item = &'v str>] Labelled::show(&Labelled<M>, T0)
        -> ();
    [M: Clone + Default] Labelled::of(&Labelled<M>, &str) -> M;
    identity(Seconds) -> Gauge<f64, AtomicU64>;
    telemetry::log_lines::flush(Duration) -> ();
    LogFilter::set(&LogFilter, &str) -> Result<(), LoggingError>;
    telemetry::logging::check(&str) -> Result<(), String>;
    telemetry::logging::init(LogFormat, &str) -> Result<LogFilter, LoggingError>;
    [T0: IntoIterator<Item = &'static str>] ApiMetrics::verb(&ApiMetrics, &'static str, T0)
        -> VerbMetrics;
    ConfigMetrics::reloaded(&ConfigMetrics, bool) -> ();
    identity(Levels) -> Vec<(&'static str, &'static str, i64)>;
    LoopMetrics::stalls(&LoopMetrics, &str) -> CounterCounter;
    TelemetryMetricsMetrics::new(&str, &str) -> TelemetryMetricsMetrics;
    [T0: Metric] TelemetryMetricsMetrics::register(&TelemetryMetricsMetrics, &'static str, &'static
        str, T0) -> ();
    [T0: Fn() -> Totals + Send + Sync + 'static]
        TelemetryMetricsMetrics::add_totals(&TelemetryMetricsMetrics, &'static str, T0) -> ();
    [T0: Fn() -> Levels + Send + Sync + 'static]
        TelemetryMetricsMetrics::add_levels(&TelemetryMetricsMetrics, &'static str, T0) -> ();
    TelemetryMetricsMetrics::render(&TelemetryMetricsMetrics) -> String;
    identity(Totals) -> Vec<(&'static str, &'static str, u64)>;
    VerbMetrics::answered(&VerbMetrics, Result<(), &'static str>, Duration) -> ();
    telemetry::metrics::to_prometheus(&str) -> String;
    PeerMetrics::show(&PeerMetrics, &[&str]) -> Vec<OnePeer>;
    PhaseMetrics::refusals(&PhaseMetrics) -> [CounterCounter; 2];
    PhaseMetrics::campaigns(&PhaseMetrics, CampaignCause) -> CounterCounter;
    Beat::busy(&Beat, Work) -> ();
    Beat::goes_on(&Beat, Work) -> ();
    Beat::beside(&Beat, Watched) -> Beat;
    Beat::idle(&Beat) -> ();
    Watchdog::new(LoopMetrics) -> Watchdog;
    [T0: Fn() -> Duration + Send + Sync + 'static] Watchdog::with_clock(LoopMetrics, T0)
        -> Watchdog;
    Watchdog::watch(&Watchdog, Watched) -> Beat;
    Watchdog::stalls(&Watchdog) -> Vec<Stall>;
    Watchdog::start(&Watchdog) -> IoResult<Watcher>;
    Work::describe(Work) -> &'static str;
}

traits! {
    GossipMetrics AutopilotMetrics ConfigMetrics ConsensusMetrics LogMetrics LoopMetrics
        PhaseMetrics SnapshotMetrics Watchdog: [Clone + Default + Send + Sync + Debug];
    Histogram: [Clone + Default + Send + Sync + TypedMetric + EncodeMetric + Debug];
    LogFilter VerbMetrics OnePeer Watched: [Clone + Send + Sync + Debug];
    LogFormat: [Clone + Copy + Default + Eq + PartialEq + Send + Sync + Debug];
    LoggingError: [Send + Sync + ErrorError + Display + Debug];
    ApiMetrics PeerMetrics: [Default + Send + Sync + Debug];
    TelemetryMetricsMetrics Beat Watcher: [Send + Sync + Debug];
    CampaignCause Work: [Clone + Copy + Eq + PartialEq + Send + Sync + Debug];
    Stall: [Clone + Eq + PartialEq + Send + Sync + Debug];
}

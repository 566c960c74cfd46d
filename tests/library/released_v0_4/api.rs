//! The shapes of the items in `api`.

use super::names::*;
use paxos_ssh::api;

structs! {
    Pages { health: Arc<HealthHealth>, metrics: Arc<TelemetryMetricsMetrics> }
    Limits { connections_max: usize, body_bytes_max: usize }
}

enums! {
    Stage { WaitsForKeys { 0: String }, ReadsLog { 0: Box<dyn Fn() -> String + Send + Sync> }, Runs
        { 0: NodeHandle } }
    SocketAccess { Owner, Group, Everyone }
}

constants! {
    api::local::CONNECTIONS_MAX: usize;
}

functions! {
    [B: Backend] Api::new(B, Arc<TelemetryMetricsMetrics>, PathBuf) -> Api<B>;
    [B: Backend] Api::serve(&Api<B>, ExecSession).awaited -> ();
    AccessAccess::of(&Principal) -> AccessAccess;
    AccessAccess::name(&AccessAccess) -> &str;
    AccessAccess::may_read(&AccessAccess, &[u8]) -> bool;
    AccessAccess::read(&AccessAccess, &[u8]) -> Result<(), FailureFailure>;
    AccessAccess::list(&AccessAccess, &[u8]) -> Result<(), FailureFailure>;
    AccessAccess::write(&AccessAccess, &[u8]) -> Result<(), FailureFailure>;
    AccessAccess::administer(&AccessAccess, &str) -> Result<(), FailureFailure>;
    [This: Backend] This::write(&This, &str, Operation, Option<String>, Instant).awaited
        -> Result<CommandOutcome, RequestError>;
    [This: Backend] This::view(&This, Consistency, Instant).awaited -> Result<This::View,
        RequestError>;
    [This: Backend] This::take_snapshot(&This, Consistency, Instant).awaited
        -> Result<Option<SnapshotStream>, RequestError>;
    [This: Backend] This::status(&This) -> Arc<NodeStatus>;
    [This: Backend] This::transfer(&This, Option<NodeId>, Instant).awaited -> Result<NodeId,
        RequestError>;
    [This: Backend] This::change_members(&This, MemberChange, Instant).awaited
        -> Result<Result<MembersChanged, FailureFailure>, RequestError>;
    [This: Backend] This::recall(&This, u64).awaited -> Result<Recalled, RequestError>;
    [This: Backend] This::trace(&This, u64, Instant).awaited -> Result<Traced, RequestError>;
    [This: Backend] This::metrics(&This) -> String;
    [This: Backend] This::bundle(&This) -> Option<Arc<SignedBundle>>;
    [This: Backend] This::settings(&This) -> Option<Arc<SettingsLiveLiveSettings>>;
    [This: Reads] This::get(&This, &Bytes).awaited -> Result<Option<RequestRecord>, RequestError>;
    [This: Reads] This::list(&This, &Bytes, Option<&Bytes>, usize, bool).awaited -> Result<Found,
        RequestError>;
    [This: Reads] This::origin(&This) -> Option<ViewOrigin>;
    [This: Reads] This::here(&This) -> Option<Arc<DriverStoreView>>;
    Connections::new(usize) -> Arc<Connections>;
    Connections::set_max(&Connections, usize) -> ();
    Connections::enter(&Arc<Connections>).awaited -> HttpPermit;
    Connections::ended(&Connections).awaited -> ();
    HttpPermit::set_used(&HttpPermit) -> bool;
    HttpPermit::set_idle(&HttpPermit) -> ();
    HttpPermit::lost(&HttpPermit).awaited -> ();
    HealthHealth::new(Stage) -> HealthHealth;
    HealthHealth::enter(&HealthHealth, Stage) -> ();
    HealthHealth::report(&HealthHealth, Probe) -> ProbeReport;
    api::health_http::metrics_page(String, &ApiHttpRequest) -> ApiHttpResponse;
    api::health_http::probe_page(&ProbeReport, &ApiHttpRequest) -> ApiHttpResponse;
    api::health_http::show_in(&TelemetryMetricsMetrics, &Arc<ArcSwapOption<HttpStatus>>) -> ();
    api::health_http::start(SocketAddr, Pages, Arc<ArcSwapOption<HttpStatus>>) -> IoResult<()>;
    ['a] identity(HttpAnswer<'a>) -> Pin<Box<dyn Future<Output = ApiHttpResponse> + Send + 'a>>;
    [This: Listener] This::accept(&This).awaited -> IoResult<This::Stream>;
    identity(ApiHttpRequest) -> HyperHttpRequest<Bytes>;
    identity(ApiHttpResponse) -> HyperHttpResponse<Bytes>;
    [This: HttpService] This::answer(&This, ApiHttpRequest) -> HttpAnswer<'_>;
    [This: HttpService] This::refuse(&This, StatusCode, String) -> ApiHttpResponse;
    [T0: Listener] api::http::serve(T0, Limits, Arc<dyn HttpService>, CancellationToken).awaited
        -> ();
    [T0: Into<Bytes>] api::http::text(StatusCode, T0) -> ApiHttpResponse;
    [T0: Into<Bytes>] api::http::with_type(StatusCode, &'static str, T0) -> ApiHttpResponse;
    LocalSocket::bind(&Path) -> Result<LocalSocket, SocketError>;
    LocalSocket::bind_at(&Path, SocketAccess) -> Result<LocalSocket, SocketError>;
    LocalSocket::connections(&LocalSocket) -> &Arc<Connections>;
    LocalSocket::serve(LocalSocket, Arc<dyn Sessions>, Beat).awaited -> ();
    api::local::watched() -> Watched;
    api::show_in(&TelemetryMetricsMetrics) -> ();
    Socket::bind(&Path, SocketAccess) -> Result<Socket, SocketError>;
}

traits! {
    AccessAccess: [Clone + Send + Sync + Debug];
    Connections HttpPermit LocalSocket: [Send + Sync + Debug];
    HealthHealth Stage: [Send + Sync];
    Pages: [Send + Sync + HttpService];
    Limits: [Clone + Copy + Send + Sync + Debug];
    SocketAccess: [Clone + Copy + Default + Eq + PartialEq + Send + Sync + Debug];
    Socket: [Send + Sync + Listener + Debug];
    SocketError: [Send + Sync + ErrorError + Display + Debug];
}

impl<This: Backend + Sync> Backend for Implementor<This, 0> {
    type View = This::View;
    async fn write(
        &self,
        _: &str,
        _: Operation,
        _: Option<String>,
        _: Instant,
    ) -> Result<CommandOutcome, RequestError> {
        any()
    }
    async fn view(&self, _: Consistency, _: Instant) -> Result<Self::View, RequestError> {
        any()
    }
    async fn take_snapshot(
        &self,
        _: Consistency,
        _: Instant,
    ) -> Result<Option<SnapshotStream>, RequestError> {
        any()
    }
    fn status(&self) -> Arc<NodeStatus> {
        any()
    }
    async fn transfer(&self, _: Option<NodeId>, _: Instant) -> Result<NodeId, RequestError> {
        any()
    }
    async fn change_members(
        &self,
        _: MemberChange,
        _: Instant,
    ) -> Result<Result<MembersChanged, FailureFailure>, RequestError> {
        any()
    }
    async fn recall(&self, _: u64) -> Result<Recalled, RequestError> {
        any()
    }
    async fn trace(&self, _: u64, _: Instant) -> Result<Traced, RequestError> {
        any()
    }
    fn metrics(&self) -> String {
        any()
    }
    fn bundle(&self) -> Option<Arc<SignedBundle>> {
        any()
    }
}

impl<This: Reads + Sync> Reads for Implementor<This, 0> {
    async fn get(&self, _: &Bytes) -> Result<Option<RequestRecord>, RequestError> {
        any()
    }
    async fn list(
        &self,
        _: &Bytes,
        _: Option<&Bytes>,
        _: usize,
        _: bool,
    ) -> Result<Found, RequestError> {
        any()
    }
}

impl<This: Listener + Sync> Listener for Implementor<This, 0> {
    type Stream = This::Stream;
    async fn accept(&self) -> IoResult<Self::Stream> {
        any()
    }
}

impl<This: HttpService> HttpService for Implementor<This, 0> {
    fn answer(&self, _: ApiHttpRequest) -> HttpAnswer<'_> {
        any()
    }
}

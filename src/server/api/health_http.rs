//! Serves a node's health probes and metrics over HTTP: `/livez`, `/readyz`, `/startupz` and
//! `/metrics`. `/health` and `/healthz` are aliases of `/readyz`.
//!
//! The server has its own port, thread and async runtime, so Paxos traffic, clients and the disk
//! cannot delay a response. It runs until the process exits, so probes stay accurate during
//! shutdown.

use super::health::Health;
use super::http::preferences::{parse_bool, prefers};
use super::http::{self, Answer, Limits, Method, Request, Response, Service, StatusCode, header};
use crate::node::observe::status::HttpStatus;
use crate::telemetry::metrics::{Metrics, to_prometheus};
use arc_swap::ArcSwapOption;
use paxos_ssh_interface::command::show::probe::{Probe, ProbeReport};
use paxos_ssh_interface::files::descriptors;
use paxos_ssh_interface::log::{info, warn};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// The interval between attempts to bind the HTTP address. The address may be in use only briefly,
/// for example by this node's previous process while that process exits.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The connection limit. It can be low, because supervisors and Prometheus need only one or two
/// connections each.
const CONNECTIONS_MAX: u64 = 256;

/// The server uses at most `1 / DESCRIPTORS_ONE_IN` of the process's file descriptors, so that its
/// clients cannot keep peers and SSH clients from connecting.
const DESCRIPTORS_ONE_IN: u64 = 8;

/// The OpenMetrics media type, as Prometheus sends it in `Accept`.
const OPEN_METRICS: &str = "application/openmetrics-text";

/// The allowed methods. OPTIONS is included because HAProxy's health check uses it by default.
pub(crate) const METHODS: &str = "GET, HEAD, OPTIONS";

/// The response body for an unknown path.
pub(crate) const NOT_FOUND_BODY: &str =
    "available paths: /livez, /readyz (also /health and /healthz), /startupz and /metrics\n";

/// The handler of the health and metrics endpoints.
pub struct Pages {
    /// Evaluates the probes.
    pub health: Arc<Health>,
    /// The metrics served at `/metrics`.
    pub metrics: Arc<Metrics>,
}

/// Builds the response to a probe. The body is `ok` or `failed`; with `?verbose`, it is preceded by
/// one line per check.
pub fn probe_page(report: &ProbeReport, request: &Request) -> Response {
    let status = if report.passed() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let parameters = request.uri().query().unwrap_or_default().split('&');
    let mut parameters = parameters.map(|part| part.split_once('=').unwrap_or((part, "")));
    // An invalid value such as `?verbose=xyz` counts as true, because an error response would make
    // a healthy node fail the probe.
    let is_verbose = parameters
        .any(|(name, value)| name == "verbose" && parse_bool(value.as_bytes()) != Some(false));
    let body = if is_verbose { report.lines() } else { format!("{}\n", report.word()) };
    with_methods(http::text(status, body), request)
}

/// Builds the metrics response from the OpenMetrics text `page`. The text is converted to the
/// Prometheus format unless the client prefers OpenMetrics.
pub fn metrics_page(page: String, request: &Request) -> Response {
    let (media_type, page) = if prefers(request.headers(), OPEN_METRICS, "text/plain") {
        ("application/openmetrics-text; version=1.0.0; charset=utf-8", page)
    } else {
        ("text/plain; version=0.0.4; charset=utf-8", to_prometheus(&page))
    };
    let response = http::with_type(StatusCode::OK, media_type, page);
    with_methods(http::with_header(response, header::VARY, "Accept"), request)
}

/// Adds the `Allow` header if the request is an OPTIONS request.
fn with_methods(response: Response, request: &Request) -> Response {
    match *request.method() {
        Method::OPTIONS => http::with_header(response, header::ALLOW, METHODS),
        _ => response,
    }
}

impl Service for Pages {
    fn answer(&self, request: Request) -> Answer<'_> {
        Box::pin(std::future::ready(self.page(&request)))
    }
}

impl Pages {
    fn page(&self, request: &Request) -> Response {
        if !METHODS.split(", ").any(|method| method == request.method()) {
            let response = http::text(StatusCode::METHOD_NOT_ALLOWED, "use GET\n");
            return http::with_header(response, header::ALLOW, METHODS);
        }
        match request.uri().path() {
            "/livez" => self.probe(Probe::Live, request),
            "/readyz" | "/health" | "/healthz" => self.probe(Probe::Ready, request),
            "/startupz" => self.probe(Probe::Startup, request),
            "/metrics" => self.metrics(request),
            _ => http::text(StatusCode::NOT_FOUND, NOT_FOUND_BODY),
        }
    }

    fn probe(&self, probe: Probe, request: &Request) -> Response {
        probe_page(&self.health.report(probe), request)
    }

    fn metrics(&self, request: &Request) -> Response {
        metrics_page(self.metrics.render(), request)
    }
}

/// Registers a gauge that shows whether the HTTP server is listening, based on `status`.
pub fn show_in(metrics: &Metrics, status: &Arc<ArcSwapOption<HttpStatus>>) {
    let status = Arc::clone(status);
    metrics.add_levels("http", move || {
        let is_served = status.load().as_ref().is_some_and(|http| http.problem.is_none());
        let help = "1 while health and metrics are served over HTTP";
        vec![("listening", help, i64::from(is_served))]
    });
}

/// Starts the server on a new thread, which runs until the process exits. The server publishes its
/// address and any bind error in `status`.
///
/// # Errors
/// If the thread or its runtime cannot be created.
pub fn start(
    address: SocketAddr,
    pages: Pages,
    status: Arc<ArcSwapOption<HttpStatus>>,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let pages: Arc<dyn Service> = Arc::new(pages);
    let thread = std::thread::Builder::new().name("http".to_owned());
    thread.spawn(move || runtime.block_on(listen(address, pages, &status)))?;
    Ok(())
}

async fn listen(address: SocketAddr, pages: Arc<dyn Service>, status: &ArcSwapOption<HttpStatus>) {
    let publish = |problem: Option<String>| {
        let address = address.to_string();
        status.store(Some(Arc::new(HttpStatus { address, problem })));
    };
    let mut logged = None;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => {
                publish(None);
                info!(%address, "health and metrics are served over HTTP");
                let never = CancellationToken::new();
                let share = descriptors::limit() / DESCRIPTORS_ONE_IN;
                let connections_max = share.clamp(1, CONNECTIONS_MAX) as usize;
                let limits = Limits { connections_max, body_bytes_max: 0 };
                http::serve(listener, limits, Arc::clone(&pages), never).await;
            }
            Err(error) => {
                let problem = error.to_string();
                publish(Some(problem.clone()));
                if logged.as_ref() != Some(&problem) {
                    warn!(%address, %error, "health and metrics are not served over HTTP yet");
                    logged = Some(problem);
                }
            }
        }
        tokio::time::sleep(BIND_RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::health::Stage;
    use bytes::Bytes;

    fn fetch(method: Method, path: &str, accept: &str) -> (u16, String, String) {
        let stage = Stage::WaitsForKeys("there is no genesis.yaml".to_owned());
        let metrics = Arc::new(Metrics::new("local", "node1"));
        let pages = Pages { health: Arc::new(Health::new(stage)), metrics };
        let request = hyper::Request::builder().method(method).uri(path);
        let request = request.header(header::ACCEPT, accept).body(Bytes::new()).unwrap();
        let response = pages.page(&request);
        let media_type = response.headers()[header::CONTENT_TYPE].to_str().unwrap().to_owned();
        let body = String::from_utf8(response.body().to_vec()).unwrap();
        (response.status().as_u16(), media_type, body)
    }

    #[test]
    fn probes_are_answered_by_status_and_a_word_or_with_all_checks() {
        let body = |path: &str| {
            let (status, _, body) = fetch(Method::GET, path, "*/*");
            (status, body)
        };
        assert_eq!(body("/livez"), (200, "ok\n".to_owned()));
        assert_eq!(body("/readyz"), (503, "failed\n".to_owned()));
        assert_eq!(body("/livez?verbose"), (200, "[+]loops ok\nok\n".to_owned()));
        let (status, text) = body("/startupz?exclude=x&verbose=1");
        assert!(status == 200 && text.starts_with("[+]keys ok: waiting for paxos-ctl"), "{text}");
        for path in ["/health", "/healthz?a=%zz&&", "/readyz?verbose=0", "http://node/readyz?"] {
            assert_eq!(body(path), (503, "failed\n".to_owned()), "{path}");
        }
        assert_eq!(body("/status").0, 404);
        let options = |path| fetch(Method::OPTIONS, path, "*/*").0;
        assert_eq!((options("/livez"), options("/readyz")), (200, 503));
        assert_eq!(fetch(Method::POST, "/livez", "*/*").0, 405);
    }

    #[test]
    fn metrics_come_in_the_format_that_is_accepted() {
        // The `Accept` header that Prometheus 2.42 sends.
        let prometheus = "application/openmetrics-text;version=1.0.0,\
                          application/openmetrics-text;version=0.0.1;q=0.75,\
                          text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        let (status, media_type, body) = fetch(Method::GET, "/metrics", prometheus);
        assert_eq!((status, media_type.starts_with(OPEN_METRICS)), (200, true));
        assert!(body.ends_with("# EOF\n"));
        let (_, media_type, body) =
            fetch(Method::GET, "/metrics", &format!("{OPEN_METRICS};q=0, */*"));
        assert!(media_type.starts_with("text/plain; version=0.0.4"), "{media_type}");
        assert!(body.contains("# TYPE paxos_leader_changes_total counter"), "{body}");
    }

    #[tokio::test]
    async fn a_port_that_another_process_has_is_named_and_taken_when_it_is_free() {
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = other.local_addr().unwrap();
        let stage = Stage::WaitsForKeys(String::new());
        let metrics = Arc::new(Metrics::new("local", "node1"));
        let pages = Pages { health: Arc::new(Health::new(stage)), metrics };
        let status = Arc::new(ArcSwapOption::empty());
        start(address, pages, Arc::clone(&status)).unwrap();
        let mut poll = tokio::time::interval(Duration::from_millis(5));
        let problem = |status: &ArcSwapOption<HttpStatus>| {
            status.load().as_ref().map(|http: &Arc<HttpStatus>| http.problem.clone())
        };
        while problem(&status).is_none() {
            poll.tick().await;
        }
        assert!(problem(&status).flatten().is_some_and(|why| why.contains("in use")));
        drop(other);
        while problem(&status).flatten().is_some() {
            poll.tick().await;
        }
        assert!(tokio::net::TcpStream::connect(address).await.is_ok());
    }
}

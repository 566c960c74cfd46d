//! An HTTP client for a node's health endpoints, which also measures their latency.
//!
//! On a busy machine any response can be late. Each request is therefore repeated to a baseline
//! listener in the test process, which suffers the same CPU contention.

use paxos_ssh_server::config::Settings;
use std::fmt::Write as _;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use support::failover::Pauses;
use support::{Cluster, WAIT_TIMEOUT, poll_until, time_limits};

/// How much slower than the baseline a node may respond, in any state.
pub const DELAY_MAX: Duration = Duration::from_millis(100);

/// The percentage of responses that must be on time. The rest may hit a scheduling delay that the
/// baseline listener missed.
const ON_TIME_PERCENT: usize = 95;

/// The columns of the table in the manual.
const ENDPOINTS: [&str; 4] = ["/livez", "/readyz", "/startupz", "/metrics"];

/// An HTTP response.
pub struct Response {
    pub status: u16,
    pub body: String,
}

/// A client for one node.
pub struct Probe {
    pub address: SocketAddr,
    latencies: Pauses,
    baseline_latencies: Pauses,
}

impl Probe {
    pub fn new(cluster: &Cluster, node: &str) -> Probe {
        let settings = Settings::load(&cluster.directory(node).join("config.yaml"));
        let address = settings.expect("the settings are valid").http.expect("HTTP is enabled");
        Probe { address, latencies: Pauses::default(), baseline_latencies: Pauses::default() }
    }

    /// Sends a GET request to the node, and then to the baseline listener.
    pub fn get(&mut self, path: &str) -> io::Result<Response> {
        let request = format!("GET {path} HTTP/1.1\r\nHost: probe\r\nConnection: close\r\n\r\n");
        let text = exchange(self.address, &request, &mut self.latencies)?;
        exchange(baseline_listener(), &request, &mut self.baseline_latencies)?;
        let (head, body) = text.split_once("\r\n\r\n").expect("the response has a body");
        let status = head.split(' ').nth(1).and_then(|word| word.parse().ok());
        let status = status.unwrap_or_else(|| panic!("the response has no status: {head}"));
        Ok(Response { status, body: body.to_owned() })
    }

    /// Waits until the endpoint's verbose output contains `text`, and returns the HTTP status. That
    /// output has a line for each check, which starts with `[+]` if it passed, and `[-]` if not.
    #[track_caller]
    pub fn wait_for(&mut self, endpoint: &str, text: &str) -> u16 {
        let path = format!("{endpoint}?verbose");
        poll_until(&format!("{path} contains {text}"), || {
            let response = self.get(&path).ok()?;
            response.body.contains(text).then_some(response.status)
        })
    }

    /// Returns a Markdown table row with each endpoint's status and the names of its failed checks.
    #[track_caller]
    pub fn table_row(&mut self, state: &str) -> String {
        let mut row = format!("| {state} |");
        for endpoint in ENDPOINTS {
            let response = self.get(&format!("{endpoint}?verbose"));
            let Response { status, body } = response.expect("the node responds");
            let failed =
                body.lines().filter_map(|line| line.strip_prefix("[-]")?.split(':').next());
            let failed: Vec<String> = failed.map(|name| format!(" `{name}`")).collect();
            let _infallible = write!(row, " {status}{} |", failed.join(","));
        }
        row
    }

    /// Returns the node's latency minus the baseline's, at the percentile `ON_TIME_PERCENT`.
    pub fn delay(&self, label: &str) -> Duration {
        println!("{}", self.latencies.line(label));
        println!("{}", self.baseline_latencies.line("the baseline listener"));
        let baseline = self.baseline_latencies.percentile(ON_TIME_PERCENT);
        self.latencies.percentile(ON_TIME_PERCENT).saturating_sub(baseline)
    }

    /// Checks that nearly all responses so far were on time.
    #[track_caller]
    pub fn check_delay(&self, label: &str) {
        time_limits::check(label, self.delay(label), DELAY_MAX);
    }
}

/// Sends a request, reads the whole response, and records the latency.
fn exchange(address: SocketAddr, request: &str, latencies: &mut Pauses) -> io::Result<String> {
    let begun = Instant::now();
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    latencies.add(begun.elapsed());
    Ok(response)
}

/// Returns the address of the baseline listener, a thread that responds `ok` to every request.
fn baseline_listener() -> SocketAddr {
    static ADDRESS: OnceLock<SocketAddr> = OnceLock::new();
    *ADDRESS.get_or_init(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = listener.local_addr().expect("the socket is bound");
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let _head = lines.take_while(|line| !line.is_empty()).count();
                // The client notices a failed write.
                let _written = (&stream).write_all(b"ok");
            }
        });
        address
    })
}

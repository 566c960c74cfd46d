//! Load generators that send requests over many connections and measure their latency.
//!
//! * [`closed_loop`]: each client waits for a response before sending its next request. This
//!   measures maximum throughput. It understates stalls of the cluster: clients send nothing during
//!   a stall, so each records only one slow request.
//! * [`open_loop`]: requests are scheduled at a fixed rate, and latency is measured from the
//!   scheduled time. A stall affects every request scheduled during it, as it would for real users.
//!
//! A [`Client`] can use any protocol, so `benches/peers` also uses this module to benchmark other
//! systems.

use super::latencies::Latencies;
use futures::stream::{FuturesUnordered, StreamExt};
use paxos_ssh_interface::wire::error::Failure;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::collections::BTreeMap;
use std::future::Future;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Maximum in-flight requests per client in an open loop. Matches the node's per-connection limit.
const IN_FLIGHT_MAX: usize = 1024;

/// Maximum requests per client that may be queued for sending in an open loop.
const DUE_MAX: usize = 1024;

/// How often an open loop checks whether it should stop.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What a request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Writes a key.
    Put,
    /// Reads a key.
    Get,
}

/// One connection to a cluster.
pub trait Client: Send + 'static {
    /// Sends a request for key number `key`, and waits for the response.
    fn request(&mut self, kind: Kind, key: u64)
    -> impl Future<Output = Result<(), Failure>> + Send;
}

/// What is sent, and for how long.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// The percentage of requests that are puts.
    pub puts_percent: u8,
    /// The number of distinct keys.
    pub keys: u64,
    /// The start of the measurement. Earlier requests are warm-up and are not counted.
    pub from: Instant,
    /// The duration of the measurement.
    pub length: Duration,
    /// Returns whether to stop early. Checked before each request.
    pub is_stopped: fn() -> bool,
}

impl Load {
    fn end(&self) -> Instant {
        self.from + self.length
    }
}

/// The results of the requests of one kind.
#[derive(Debug, Clone, Default)]
pub struct Counted {
    /// The latencies of successful requests.
    pub latencies: Latencies,
    /// Failed requests by error code: their count, and the first failure.
    pub failures: BTreeMap<&'static str, (u64, Failure)>,
}

impl Counted {
    fn merge(&mut self, other: Counted) {
        self.latencies.merge(&other.latencies);
        for (code, (count, failure)) in other.failures {
            self.failures.entry(code).or_insert((0, failure)).0 += count;
        }
    }
}

/// The results of all requests.
#[derive(Debug, Clone, Default)]
pub struct Measured {
    /// The results of puts.
    pub puts: Counted,
    /// The results of gets.
    pub gets: Counted,
    /// Open-loop requests that were dropped because the client's queue was full.
    pub unsent: u64,
    /// The actual duration of the measurement, which is shorter than requested after an early stop.
    pub took: Duration,
}

/// A completed request.
struct CompletedRequest {
    kind: Kind,
    /// When the request was scheduled to be sent. The latency is measured from this time.
    due: Instant,
    latency: Duration,
    result: Result<(), Failure>,
}

impl Measured {
    fn add(&mut self, load: &Load, ended: CompletedRequest) {
        if ended.due < load.from {
            return;
        }
        let counted = match ended.kind {
            Kind::Put => &mut self.puts,
            Kind::Get => &mut self.gets,
        };
        match ended.result {
            Ok(()) => counted.latencies.add(ended.latency),
            Err(failure) => {
                counted.failures.entry(failure.code.name()).or_insert((0, failure)).0 += 1;
            }
        }
    }

    fn merge(&mut self, other: Measured) {
        self.puts.merge(other.puts);
        self.gets.merge(other.gets);
    }
}

/// Generates a client's requests. The sequence is pseudo-random and the same in every run.
struct Requests {
    random: StdRng,
    load: Load,
}

impl Requests {
    fn new(client: u64, load: Load) -> Requests {
        Requests { random: StdRng::seed_from_u64(client), load }
    }

    fn draw(&mut self) -> (Kind, u64) {
        let is_put = self.random.random_range(0..100) < self.load.puts_percent;
        let kind = if is_put { Kind::Put } else { Kind::Get };
        (kind, self.random.random_range(0..self.load.keys))
    }
}

async fn send(mut client: impl Client, (kind, key): (Kind, u64), due: Instant) -> CompletedRequest {
    let result = client.request(kind, key).await;
    CompletedRequest { kind, due, latency: due.elapsed(), result }
}

/// Runs a load in which each client sends its next request as soon as it gets a response.
pub async fn closed_loop<C: Client>(clients: Vec<C>, load: Load) -> Measured {
    let run = |(mut client, number): (C, u64)| async move {
        let mut measured = Measured::default();
        let mut requests = Requests::new(number, load);
        while Instant::now() < load.end() && !(load.is_stopped)() {
            let (kind, key) = requests.draw();
            let due = Instant::now();
            let result = client.request(kind, key).await;
            measured.add(&load, CompletedRequest { kind, due, latency: due.elapsed(), result });
        }
        measured
    };
    merge_results(clients.into_iter().zip(0..).map(run).collect(), load).await
}

/// Sends `rate` requests per second, round-robin across the clients, without waiting for responses.
pub async fn open_loop<C: Client + Clone>(clients: Vec<C>, rate: u32, load: Load) -> Measured {
    let (queues, due): (Vec<_>, Vec<_>) = clients.iter().map(|_| mpsc::channel(DUE_MAX)).unzip();
    let clock = tokio::task::spawn_blocking(move || schedule_requests(&queues, rate, load));
    let run = |((client, due), number)| send_when_due(client, due, Requests::new(number, load));
    let mut measured =
        merge_results(clients.into_iter().zip(due).zip(0..).map(run).collect(), load).await;
    measured.unsent = clock.await.expect("the clock does not panic");
    measured
}

/// Waits for all client tasks and merges their results.
async fn merge_results(clients: JoinSet<Measured>, load: Load) -> Measured {
    let mut all = Measured::default();
    for measured in clients.join_all().await {
        all.merge(measured);
    }
    all.took = load.from.elapsed().min(load.length);
    all
}

/// Queues each request for a client at its scheduled time. Returns how many were dropped because
/// the queue was full.
#[expect(
    clippy::disallowed_methods,
    reason = "runtime timers fire up to a millisecond late, which is longer than a request"
)]
fn schedule_requests(clients: &[mpsc::Sender<Instant>], rate: u32, load: Load) -> u64 {
    let begun = Instant::now();
    let mut unsent = 0;
    for (client, number) in clients.iter().cycle().zip(0_u64..) {
        let due = begun + Duration::from_secs_f64(number as f64 / f64::from(rate));
        let due = due.min(load.end());
        loop {
            if (load.is_stopped)() {
                return unsent;
            }
            let left = due.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            std::thread::sleep(left.min(POLL_INTERVAL));
        }
        if due == load.end() {
            break;
        }
        if client.try_send(due).is_err() && due >= load.from {
            unsent += 1;
        }
    }
    unsent
}

/// Runs one client of an open loop.
async fn send_when_due<C: Client + Clone>(
    client: C,
    mut due: mpsc::Receiver<Instant>,
    mut requests: Requests,
) -> Measured {
    let load = requests.load;
    let mut measured = Measured::default();
    let mut in_flight = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(ended) = in_flight.next() => measured.add(&load, ended),
            next = due.recv(), if in_flight.len() < IN_FLIGHT_MAX => match next {
                Some(due) if !(load.is_stopped)() => {
                    in_flight.push(send(client.clone(), requests.draw(), due));
                }
                _ => break,
            }
        }
    }
    while let Some(ended) = in_flight.next().await {
        measured.add(&load, ended);
    }
    measured
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_interface::wire::error::Code;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// A fake client that responds immediately, except during a stall from `from` until `to`.
    #[derive(Clone)]
    struct Stalling {
        from: Instant,
        to: Instant,
    }

    impl Client for Stalling {
        async fn request(&mut self, kind: Kind, key: u64) -> Result<(), Failure> {
            assert!(key < 10);
            if (self.from..self.to).contains(&Instant::now()) {
                tokio::time::sleep_until(self.to.into()).await
            } else {
                tokio::task::yield_now().await
            }
            match kind {
                Kind::Put => Ok(()),
                Kind::Get => Err(Failure::new(Code::Busy, "too much to do", "try again")),
            }
        }
    }

    fn load(millis: u64) -> Load {
        let length = Duration::from_millis(millis);
        Load { puts_percent: 100, keys: 10, from: Instant::now(), length, is_stopped: || false }
    }

    /// Returns two clients that stall for 600 ms.
    fn stalling() -> Vec<Stalling> {
        let from = Instant::now() + Duration::from_millis(50);
        vec![Stalling { from, to: from + Duration::from_millis(600) }; 2]
    }

    fn longer_than(latencies: &Latencies, millis: u64) -> u64 {
        let rows = latencies.histogram();
        let long = rows.iter().filter(|(up_to, _)| *up_to > Duration::from_millis(millis));
        long.map(|(_, count)| count).sum()
    }

    #[tokio::test]
    async fn a_stall_counts_for_each_request_that_was_due_meanwhile() {
        let open = open_loop(stalling(), 1000, load(800)).await;
        // 600 requests are scheduled during the stall, or fewer if the test is starved of CPU.
        assert!(longer_than(&open.puts.latencies, 100) >= 60, "{open:?}");
        assert!((200..=800).contains(&open.puts.latencies.count()), "{open:?}");
        assert_eq!((open.unsent, open.gets.latencies.count()), (0, 0));
        // Expect one slow request per client, or a few more if the test is starved of CPU.
        let closed = closed_loop(stalling(), load(800)).await;
        assert!((2..20).contains(&longer_than(&closed.puts.latencies, 100)), "{closed:?}");
        assert_eq!([open.took, closed.took], [Duration::from_millis(800); 2], "none was stopped");
    }

    #[tokio::test]
    async fn what_cannot_be_sent_is_counted() {
        let from = Instant::now();
        let client = Stalling { from, to: from + Duration::from_secs(1) };
        let measured = open_loop(vec![client], 40_000, load(100)).await;
        let sent = measured.puts.latencies.count();
        assert!(sent > 0 && measured.unsent > 0, "{measured:?}");
        assert!((2_049..=4_000).contains(&(sent + measured.unsent)), "{measured:?}");
    }

    #[tokio::test]
    async fn kinds_are_mixed_and_failures_counted_by_their_code() {
        let now = Instant::now();
        let load = Load { puts_percent: 25, ..load(500) };
        let measured = closed_loop(vec![Stalling { from: now, to: now }], load).await;
        let puts = measured.puts.latencies.count();
        let (failed, failure) = &measured.gets.failures["busy"];
        assert_eq!((measured.gets.latencies.count(), failure.code), (0, Code::Busy));
        let share = puts as f64 / (puts + failed) as f64;
        assert!((0.2..0.3).contains(&share), "{puts} puts and {failed} gets");
    }

    #[tokio::test]
    async fn a_load_that_is_stopped_keeps_what_it_has() {
        static STOPPED: AtomicBool = AtomicBool::new(false);
        let stop = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            STOPPED.store(true, Ordering::Relaxed);
        };
        let load = Load { is_stopped: || STOPPED.load(Ordering::Relaxed), ..load(60_000) };
        let from = Instant::now();
        let clients = || vec![Stalling { from, to: from }; 2];
        let (open, closed, ()) =
            tokio::join!(open_loop(clients(), 100, load), closed_loop(clients(), load), stop);
        for measured in [open, closed] {
            assert!(measured.puts.latencies.count() > 0 && measured.took < load.length);
        }
    }
}

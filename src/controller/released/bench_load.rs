//! The public API of `controller::bench::load`, the benchmark's load generator, as earlier releases
//! published it. It wraps the current implementation, and is kept for backward compatibility.

use super::wire_failure::Failure;
use crate::tools::bench::latencies::Latencies;
use crate::tools::bench::loops;
pub use crate::tools::bench::loops::{Kind, Load};
use crate::wire::error;
use std::collections::BTreeMap;
use std::time::Duration;

/// One connection to a cluster.
pub trait Client: Send + 'static {
    /// Sends a request for key number `key`, and waits for the response.
    fn request(&mut self, kind: Kind, key: u64)
    -> impl Future<Output = Result<(), Failure>> + Send;
}

/// The results of the requests of one kind.
#[derive(Debug, Clone, Default)]
pub struct Counted {
    /// The latencies of successful requests.
    pub latencies: Latencies,
    /// For each error code, the number of failed requests and the first failure.
    pub failures: BTreeMap<&'static str, (u64, Failure)>,
}

/// The results of all requests.
#[derive(Debug, Clone, Default)]
pub struct Measured {
    /// The results of puts.
    pub puts: Counted,
    /// The results of gets.
    pub gets: Counted,
    /// The number of requests that were due but not sent, because the client already had too many
    /// in flight. This happens only when sending at a fixed rate (`open_loop`).
    pub unsent: u64,
    /// The duration of the measurement. It is shorter than requested if the benchmark was
    /// interrupted.
    pub took: Duration,
}

#[derive(Clone)]
struct Adapter<C>(C);

impl<C: Client> loops::Client for Adapter<C> {
    async fn request(&mut self, kind: Kind, key: u64) -> Result<(), error::Failure> {
        self.0.request(kind, key).await.map_err(|failure| failure.current())
    }
}

fn released(loops::Measured { puts, gets, unsent, took }: loops::Measured) -> Measured {
    let [puts, gets] = [puts, gets].map(|loops::Counted { latencies, failures }| {
        let failures = failures.into_iter().map(|(code, (count, it))| (code, (count, it.into())));
        Counted { latencies, failures: failures.collect() }
    });
    Measured { puts, gets, unsent, took }
}

/// Runs a closed loop: each client waits for a response before it sends its next request.
pub async fn closed_loop<C: Client>(clients: Vec<C>, load: Load) -> Measured {
    released(loops::closed_loop(clients.into_iter().map(Adapter).collect(), load).await)
}

/// Runs an open loop: sends `rate` requests per second without waiting for earlier responses.
pub async fn open_loop<C: Client + Clone>(clients: Vec<C>, rate: u32, load: Load) -> Measured {
    released(loops::open_loop(clients.into_iter().map(Adapter).collect(), rate, load).await)
}

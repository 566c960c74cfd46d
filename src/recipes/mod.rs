//! What takes several requests: watches, leases that are kept alive, locks, export and import.
//!
//! Each is written once, against [`Ask`], and runs wherever requests can be made: in a node for
//! `ssh node paxos …`, in the local program, in a sidecar and in the Rust client.
//!
//! * [`watch`] follows changes, and reads keys page by page at one revision.
//! * [`mirror`] keeps a whole copy of some keys, and [`register`] keeps one key present.
//! * [`lease`] renews a lease, and knows by [`clock`] until when its holder may trust it.
//! * [`lock`] waits for a lock, and says when it is lost. [`queue`] tells who holds it.
//!   [`arrival`] is a contender's first step.
//! * [`history`] lists past changes, [`undo`] reverses them, and [`deletion`] says that it can.
//! * [`prune`] revokes leases without keys, or those of a tenant.
//! * [`transfer`] has the lines of `export` and `import`, and [`from_etcd`] copies an etcd.
//! * [`command`] runs them for a command, with its standard input and output.

mod arrival;
pub(crate) mod clock;
pub(crate) mod command;
mod deletion;
pub(crate) mod from_etcd;
pub(crate) mod history;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod mirror;
mod prune;
pub(crate) mod queue;
pub(crate) mod register;
pub(crate) mod transfer;
mod undo;
pub(crate) mod watch;

use crate::wire::client_request::{Request, Response, Txn, TxnResult};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use std::time::{Duration, Instant};

/// The pause before a request is made again is at most this, and at least half of it.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);

/// A way to the cluster.
pub(crate) trait Ask: Sync {
    /// Makes one request. A write is applied at most once.
    fn ask(
        &self,
        request: Request,
        timeout: Duration,
    ) -> impl Future<Output = Result<Response, Failure>> + Send;

    /// The time for an ordinary request.
    fn timeout(&self) -> Duration;

    /// Whether it reaches only one node. Then a recipe gives up when that has not served it for
    /// [`Ask::timeout`], so that its client can go to another.
    fn is_one_node(&self) -> bool {
        false
    }

    /// A watch or a waiter for a lock got no answer, and goes on trying.
    fn tries_again(&self, _failure: &Failure) {}

    /// Says something to a person, beside the output.
    fn tell(&self, _text: &str) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Tells a person of something that keeps a recipe waiting, or makes its output doubtful.
    fn warn(&self, text: &str) -> impl Future<Output = ()> + Send {
        async move { self.tell(&format!("warning: {text}")).await }
    }

    /// Resolves once the client for which a lease is renewed has shown that it is still there.
    fn holder_answers(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
}

pub(crate) async fn txn(cluster: &impl Ask, txn: Txn) -> Result<TxnResult, Failure> {
    match cluster.ask(Request::txn(txn), cluster.timeout()).await? {
        Response::Txn(result) => Ok(result),
        _ => Err(mismatch()),
    }
}

/// Whether the same request may succeed later.
fn is_passing(failure: &Failure) -> bool {
    matches!(
        failure.code,
        Code::NoQuorum | Code::Busy | Code::UnknownOutcome | Code::SessionExpired
    )
}

/// Makes a request that does no harm twice, until it has an answer. There is no limit for a
/// cluster that is down: a watch and a waiter last until their client ends them.
pub(crate) async fn insist(
    cluster: &impl Ask,
    request: Request,
    each: Duration,
) -> Result<Response, Failure> {
    let started = Instant::now();
    loop {
        match cluster.ask(request.clone(), each).await {
            Err(failure) if is_passing(&failure) => {
                if cluster.is_one_node() && started.elapsed() >= cluster.timeout() {
                    return Err(failure);
                }
                cluster.tries_again(&failure);
                pause().await;
            }
            answer => return answer,
        }
    }
}

async fn pause() {
    tokio::time::sleep(RETRY_PAUSE_MAX.mul_f64(rand::random_range(0.5..1.0))).await;
}

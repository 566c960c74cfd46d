//! Makes concurrent runs of `paxos-ctl verify` take turns, by means of a lock in the cluster.
//! Otherwise one run would change the leader, or delete keys, in the middle of another's checks.

use crate::facts::observe::client::{Contact, NodeClient, QUERY_TIMEOUT, leader};
use crate::host::wait::poll_until;
use paxos_ssh_client::endpoint::{ChannelEvent, CommandStream, NodeEndpoint};
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// The command that takes the lock. It waits for up to a second, and holds the lock until its
/// standard input closes. The lock's keys are not under [`super::PREFIX`], because each run deletes
/// the keys there.
const LOCK: &[u8] = b"paxos lock _verify.lock --wait 1s --ttl 10s -E 9";

/// The exit status of `LOCK` if another run holds the lock, as set with `-E`.
const HELD: u32 = 9;

/// How long to wait for other runs. A run on a healthy cluster takes a few seconds.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// How long to keep trying if the cluster cannot grant the lock. The other run may just have made
/// the leader resign.
const ELECTION_MAX: Duration = Duration::from_secs(1);

/// Holds the lock until it is dropped.
pub(super) struct RunLock<'a>(&'a NodeClient, CommandStream);

impl<'a> RunLock<'a> {
    /// Waits for the lock. Returns `None` if the cluster cannot grant one, for example without a
    /// quorum or below cluster version 4, which introduced locks. The checks must still run in that
    /// case.
    pub(super) fn wait(
        client: &'a NodeClient,
        contacts: &[Contact],
        is_interrupted: impl Fn() -> bool,
    ) -> Result<Option<RunLock<'a>>, Failure> {
        let mut last_held = Instant::now();
        // An attempt yields `None` to retry, `Some(None)` to continue without the lock, and
        // `Some(Some(_))` once it has the lock.
        let attempt = || {
            let leader = leader(&client.query_all(contacts, QUERY_TIMEOUT));
            let contact = contacts.iter().find(|it| Some(&it.name) == leader.as_ref());
            let endpoint = contact.map(|it| client.endpoint(it));
            Ok::<_, Failure>(
                match endpoint.map_or(Attempt::Unavailable, |it| client.run(try_lock(&it))) {
                    Attempt::Acquired(stream) => Some(Some(RunLock(client, stream))),
                    _ if is_interrupted() => Some(None),
                    Attempt::Held => {
                        last_held = Instant::now();
                        None
                    }
                    Attempt::Unavailable => (last_held.elapsed() > ELECTION_MAX).then_some(None),
                },
            )
        };
        if let Some(run_lock) = poll_until(WAIT_MAX, super::POLL_INTERVAL, attempt)? {
            return Ok(run_lock);
        }
        let message = format!("another verify is still running after {}", rounded(WAIT_MAX));
        Err(Failure::new(Code::Busy, message, "try again when it has finished"))
    }
}

enum Attempt {
    Acquired(CommandStream),
    Held,
    Unavailable,
}

async fn try_lock(endpoint: &NodeEndpoint) -> Attempt {
    let started = Instant::now();
    let limit = endpoint.with_start_time(QUERY_TIMEOUT);
    let Ok(mut stream) = endpoint.ask(LOCK, limit).await else { return Attempt::Unavailable };
    loop {
        match timeout((2 * limit).saturating_sub(started.elapsed()), stream.output.next()).await {
            // The command prints the fencing token once it has the lock.
            Ok(ChannelEvent::Stdout(_token)) => return Attempt::Acquired(stream),
            Ok(ChannelEvent::Exit(status)) if status == HELD => return Attempt::Held,
            Ok(ChannelEvent::Stderr(_)) => {}
            _ => return Attempt::Unavailable,
        }
    }
}

impl Drop for RunLock<'_> {
    fn drop(&mut self) {
        let RunLock(client, CommandStream { input, output }) = self;
        // Errors are ignored, because the lock expires anyway.
        let release = async {
            let _ = input.end().await;
            while !matches!(output.next().await, ChannelEvent::Exit(_) | ChannelEvent::Closed(_)) {}
        };
        let _ = client.run(async { timeout(QUERY_TIMEOUT, release).await });
    }
}

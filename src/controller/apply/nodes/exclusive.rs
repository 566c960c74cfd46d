//! Ensures that only one *run* (execution of a `paxos-ctl` command) at a time modifies a cluster's
//! hosts.
//!
//! Before changing anything, a run acquires the [`lock`](crate::host::lock) of every
//! reachable host, and holds it until the run finishes. If another run holds a lock, this run
//! releases its own locks and fails with an error that identifies the holder. A host with nothing
//! installed cannot be locked yet; [`ClusterLock::extend`] locks it after installation.
//!
//! Three commands change hosts without locking: `kill` (the last resort), `exec` (which runs
//! arbitrary commands) and `check` (which only uploads a binary).
//!
//! `keys revoke` also fails on a locked host: it exits with code 75 and revokes nothing. Because a
//! revocation is urgent and the holder may be hung, the operator can repeat the command with
//! `--take-over` to steal the locks. The previous holder never regains its locks, but
//! `paxos-ctl resume` can continue its work as a new run.
//!
//! A run that has lost a host's lock must not change that host. On SSH hosts, the agent (the helper
//! process of `paxos-ctl`) therefore checks the lock before each change. This protection has two
//! known gaps:
//!
//! * The lock can be lost between the check and the change; see
//!   [`lock`](crate::host::lock).
//! * Nodes on the local machine have no such check. If `paxos-ctl` is suspended until its lock
//!   expires, it still changes those nodes when it wakes up.

use crate::facts::cluster::Cluster;
use crate::facts::journal::user_at_host;
use crate::facts::placement::homes::must_not_be_elsewhere;
use crate::host::error::HostError;
use crate::host::interface::Host;
use crate::host::lock::{Busy, LockOwner, RENEW_EVERY, TTL};
use crate::host::wait::in_parallel;
use crate::host::{HostState, NodePaths};
use paxos_ssh_interface::wire::error::{Code, Failure};
use rand::RngExt;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;

/// A guard that holds the host locks until it is dropped.
pub struct ClusterLock {
    host: Arc<dyn Host>,
    all_paths: Vec<NodePaths>,
    holder: LockOwner,
    /// Dropping this sender stops the renewal thread.
    stop_sender: Option<SyncSender<()>>,
    renewer: Option<JoinHandle<()>>,
}

impl ClusterLock {
    /// Locks every reachable host for the command `what`. Fails if another run holds a lock, or if
    /// a lock file cannot be written. Also fails if a local node exists in a different place than
    /// expected, for example because it was deployed with another home directory.
    pub(crate) fn of_all(cluster: &Cluster, what: &str) -> Result<ClusterLock, Failure> {
        must_not_be_elsewhere(cluster, &cluster.named_nodes(&[])?)?;
        let mut exclusive = ClusterLock::claim(cluster, what, |_found| true);
        exclusive.extend()?;
        exclusive.keep_renewing();
        Ok(exclusive)
    }

    /// Like [`ClusterLock::of_all`], but only for hosts with an installed node. If a host's lock
    /// file cannot be written, continues without that lock, so that an operator can still act on a
    /// node whose disk is full.
    ///
    /// If `take_over` is set, steals the locks from the run that holds them. Further changes by
    /// that run are refused.
    pub fn of_installed(
        cluster: &Cluster,
        what: &str,
        take_over: bool,
    ) -> Result<ClusterLock, Failure> {
        must_not_be_elsewhere(cluster, &cluster.named_nodes(&[])?)?;
        ClusterLock::of_installed_unchecked(cluster, what, take_over)
    }

    /// Like [`ClusterLock::of_installed`], but skips the check for local nodes that exist in an
    /// unexpected place.
    pub(crate) fn of_installed_unchecked(
        cluster: &Cluster,
        what: &str,
        take_over: bool,
    ) -> Result<ClusterLock, Failure> {
        ClusterLock::lock_installed(cluster, what, take_over, &[])
    }

    /// Like [`ClusterLock::of_installed`], but continues if the host of a node in `left_out`
    /// reports that another run holds its lock.
    pub(crate) fn leaving_out(
        cluster: &Cluster,
        what: &str,
        left_out: &[String],
    ) -> Result<ClusterLock, Failure> {
        must_not_be_elsewhere(cluster, &cluster.named_nodes(&[])?)?;
        ClusterLock::lock_installed(cluster, what, false, left_out)
    }

    fn lock_installed(
        cluster: &Cluster,
        what: &str,
        take_over: bool,
        left_out: &[String],
    ) -> Result<ClusterLock, Failure> {
        let is_installed = |found: &HostState| found.directory || found.running.is_some();
        let mut exclusive = ClusterLock::claim(cluster, what, is_installed);
        exclusive.holder.force = take_over;
        for (paths, taken) in exclusive.all_paths.iter().zip(exclusive.acquire()) {
            if !left_out.contains(&paths.node) {
                // Fail only if another run holds the lock. Ignore a host that cannot be locked.
                taken.unwrap_or(Ok(()))?;
            }
        }
        exclusive.keep_renewing();
        Ok(exclusive)
    }

    /// Creates the guard for the reachable hosts that satisfy `wanted`, without locking them yet.
    fn claim(cluster: &Cluster, what: &str, wanted: fn(&HostState) -> bool) -> ClusterLock {
        let nodes = &cluster.topology.nodes;
        let reached = in_parallel(nodes, |node| cluster.inspect(node).is_ok_and(|f| wanted(&f)));
        let reached = nodes.iter().zip(reached).filter(|(_, reached)| *reached);
        let run = format!("{:016x}", rand::rng().random::<u64>());
        let who = format!("{}: {what}", user_at_host());
        ClusterLock {
            host: Arc::clone(&cluster.host),
            all_paths: reached.map(|(node, _)| NodePaths::of(node)).collect(),
            holder: LockOwner { who, run, force: false, comes_again: false },
            stop_sender: None,
            renewer: None,
        }
    }

    /// Acquires the locks again, to cover hosts that have been installed or reconnected in the
    /// meantime.
    pub fn extend(&self) -> Result<(), Failure> {
        self.acquire().into_iter().try_for_each(|taken| taken?)
    }

    /// Tries to lock each host, and returns one result per host. `Err` means that the host is
    /// unreachable or its lock file cannot be written. `Ok(Err(_))` means that another run holds
    /// the lock.
    fn acquire(&self) -> Vec<Result<Result<(), Failure>, HostError>> {
        let taken = in_parallel(&self.all_paths, |paths| self.host.acquire(paths, &self.holder));
        let check = |(paths, taken): (&NodePaths, Result<Option<Busy>, HostError>)| {
            taken.map(|busy| busy.map_or(Ok(()), |busy| Err(locked_error(paths, &busy))))
        };
        self.all_paths.iter().zip(taken).map(check).collect()
    }

    fn keep_renewing(&mut self) {
        let (stop_sender, stopped) = sync_channel::<()>(0);
        let host = Arc::clone(&self.host);
        let all_paths = self.all_paths.clone();
        self.stop_sender = Some(stop_sender);
        self.renewer = Some(std::thread::spawn(move || {
            while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(RENEW_EVERY) {
                // Ignore errors. If the lock of an SSH host is lost, the next change on that host
                // fails.
                in_parallel(&all_paths, |paths| host.renew(paths).is_ok());
            }
        }));
    }
}

/// Builds the error for a host that another run has locked.
fn locked_error(paths: &NodePaths, busy: &Busy) -> Failure {
    if busy.took_it {
        let message = format!("lost the lock on the host of {} to {}", paths.node, busy.who);
        let hint =
            ctl_hint!("see what the other run did ({}), then continue: {}", "audit", "resume");
        return Failure::new(Code::Busy, message, hint);
    }
    let message = format!(
        "the host of {} is locked by {} (renewed {} s ago)",
        paths.node, busy.who, busy.renewed_seconds
    );
    let hint =
        format!("wait until it is done; a lock expires {} s after its last renewal", TTL.as_secs());
    Failure::new(Code::Busy, message, hint)
}

impl Drop for ClusterLock {
    fn drop(&mut self) {
        self.stop_sender = None;
        if let Some(renewer) = self.renewer.take() {
            let _ = renewer.join();
        }
        in_parallel(&self.all_paths, |paths| self.host.release(paths));
    }
}

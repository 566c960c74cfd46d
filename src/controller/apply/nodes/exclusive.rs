//! One controller at a time works on the hosts of a cluster.
//!
//! Before it changes anything a run takes the [`lock`](crate::controller::host::lock) of each host
//! that it can reach, keeps it while it works, and releases it at its end. If another run has one
//! of them, this one fails, names the other, and releases all that it took: no run waits with half
//! of the hosts. A host on which nothing of ours is installed has no lock yet;
//! [`Exclusive::extend`] takes it once there is.
//!
//! Every command that changes hosts takes their locks, except `kill`, the last resort; `exec`,
//! whose effect is unknown; and `check`, which only adds a program. A revocation is urgent, and the
//! run that holds the locks may hang: then `keys revoke` names it (exit 75) and signs nothing, and
//! with `--take-over` it takes the locks. It never waits, because a person must judge how long a
//! deployment may take. A run that lost its locks never gets them back; `resume` continues it as a
//! new run.
//!
//! What must hold: a run that lost a host's lock changes nothing there. The agent enforces this on
//! hosts over SSH; see [`lock`](crate::controller::host::lock) for the remaining race. On this
//! machine nothing enforces it: a controller that was suspended beyond the lock's TTL continues.

use crate::controller::facts::cluster::Cluster;
use crate::controller::facts::journal::whoever_it_is;
use crate::controller::facts::placement::homes::must_not_be_elsewhere;
use crate::controller::host::error::HostError;
use crate::controller::host::interface::Host;
use crate::controller::host::lock::{Busy, LockOwner, RENEW_EVERY, TTL};
use crate::controller::host::wait::in_parallel;
use crate::controller::host::{HostState, NodePaths};
use crate::wire::error::{Code, Failure};
use rand::RngExt;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;

/// The hosts are held while this lives.
pub struct Exclusive {
    host: Arc<dyn Host>,
    all_paths: Vec<NodePaths>,
    holder: LockOwner,
    /// Dropped when it is over.
    until: Option<SyncSender<()>>,
    renewer: Option<JoinHandle<()>>,
}

impl Exclusive {
    /// Takes every host of the inventory that can be reached, for `what`. Fails when another run
    /// has one of them, it cannot be taken, or a node is elsewhere.
    pub(crate) fn of_all(cluster: &Cluster, what: &str) -> Result<Exclusive, Failure> {
        must_not_be_elsewhere(cluster, &cluster.named_nodes(&[])?)?;
        let mut exclusive = Exclusive::claim(cluster, what, |_found| true);
        exclusive.extend()?;
        exclusive.keep_renewing();
        Ok(exclusive)
    }

    /// Like [`Exclusive::of_all`], but only for hosts with an installed node. If a lock cannot be
    /// written, for example on a full disk, the work continues without it: the node may have to be
    /// stopped for that very reason.
    ///
    /// With `take_over` they are taken from the run that has them: it changes nothing there any
    /// more while this lives.
    pub(crate) fn of_installed(
        cluster: &Cluster,
        what: &str,
        take_over: bool,
    ) -> Result<Exclusive, Failure> {
        must_not_be_elsewhere(cluster, &cluster.named_nodes(&[])?)?;
        Exclusive::of_those_here(cluster, what, take_over)
    }

    /// Like [`Exclusive::of_installed`], but accepts that some nodes are elsewhere.
    pub(crate) fn of_those_here(
        cluster: &Cluster,
        what: &str,
        take_over: bool,
    ) -> Result<Exclusive, Failure> {
        let is_installed = |found: &HostState| found.directory || found.running.is_some();
        let mut exclusive = Exclusive::claim(cluster, what, is_installed);
        exclusive.holder.force = take_over;
        exclusive.take().into_iter().try_for_each(|taken| taken.unwrap_or(Ok(())))?;
        exclusive.keep_renewing();
        Ok(exclusive)
    }

    fn claim(cluster: &Cluster, what: &str, wanted: fn(&HostState) -> bool) -> Exclusive {
        let nodes = &cluster.topology.nodes;
        let reached = in_parallel(nodes, |node| cluster.look_at(node).is_ok_and(|f| wanted(&f)));
        let reached = nodes.iter().zip(reached).filter(|(_, reached)| *reached);
        let run = format!("{:016x}", rand::rng().random::<u64>());
        let who = format!("{}: {what}", whoever_it_is());
        Exclusive {
            host: Arc::clone(&cluster.host),
            all_paths: reached.map(|(node, _)| NodePaths::of(node)).collect(),
            holder: LockOwner { who, run, force: false, comes_again: false },
            until: None,
            renewer: None,
        }
    }

    /// Takes those hosts, too, on which something was installed since, and those whose connection
    /// was made anew.
    pub fn extend(&self) -> Result<(), Failure> {
        self.take().into_iter().try_for_each(|taken| taken?)
    }

    /// The result for each host: the outer error if it is unreachable, the inner one if another run
    /// holds its lock.
    fn take(&self) -> Vec<Result<Result<(), Failure>, HostError>> {
        let taken = in_parallel(&self.all_paths, |paths| self.host.acquire(paths, &self.holder));
        let judge = |(paths, taken): (&NodePaths, Result<Option<Busy>, HostError>)| {
            taken.map(|busy| busy.map_or(Ok(()), |busy| Err(at_work(paths, &busy))))
        };
        self.all_paths.iter().zip(taken).map(judge).collect()
    }

    fn keep_renewing(&mut self) {
        let (until, over) = sync_channel::<()>(0);
        let (host, all_paths) = (Arc::clone(&self.host), self.all_paths.clone());
        self.until = Some(until);
        self.renewer = Some(std::thread::spawn(move || {
            while let Err(RecvTimeoutError::Timeout) = over.recv_timeout(RENEW_EVERY) {
                // A run that lost a host gets an error when it changes something there.
                in_parallel(&all_paths, |paths| host.renew(paths).is_ok());
            }
        }));
    }
}

/// Names the run that has the host, and says when its lock expires.
fn at_work(paths: &NodePaths, busy: &Busy) -> Failure {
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

impl Drop for Exclusive {
    fn drop(&mut self) {
        self.until = None;
        if let Some(renewer) = self.renewer.take() {
            let _panicked = renewer.join();
        }
        in_parallel(&self.all_paths, |paths| self.host.release(paths));
    }
}

//! Wrappers that keep the functions of the controller (`paxos-ctl`) compatible with the public API
//! of earlier releases. Each wrapper calls the current implementation, and converts its errors to
//! the [`Failure`] type of those releases.

use super::cluster::Cluster;
use super::host_error::HostError;
use super::inventory::{Inventory, NodeSpec};
use super::plan::Facts;
use crate as current;
use crate::apply::kubernetes::Misfit;
use crate::desired::problem::InventoryError;
use crate::facts::state::StateError;
use crate::host::agent::systemd::{Service, Systemd};
use crate::host::found::FileState;
use crate::host::lock::HostLock;
use crate::host::process::Identity;
use crate::host::program::Program;
use crate::host::reach::bootstrap::Bootstrap;
use crate::host::reach::connect_error::{ConnectError, SshExit};
use crate::host::reach::login::Login;
use crate::host::unit;
use crate::keys::{ClusterKeys, KeysError};
use crate::plan::MemberOptions;
use crate::plan::blocker::Blocker;
use crate::released::wire_failure::{Code, Failure};
use crate::tools::bench::report::BenchReport;
use crate::tools::status::overview::Overview;
use crate::tools::verify::verdict::Verdict;
use crate::wire::error;
use crate::wire::words::verb::Consistency;
use serde_json::Value;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// A callback that receives a description of each step before the step runs. Returning an error
/// aborts the operation.
pub type Progress<'a> = &'a mut dyn FnMut(&str) -> Result<(), Failure>;

pub(super) fn adapt_progress(
    on_step: Progress<'_>,
) -> impl FnMut(&str) -> Result<(), error::Failure> {
    move |line| on_step(line).map_err(|failure| failure.current())
}

/// Copies the store to a file.
pub mod backup {
    use super::*;

    /// Writes a snapshot of the cluster's store to a new file. Returns the node that took the
    /// snapshot.
    pub fn save<'a>(
        cluster: &'a Cluster,
        path: &Path,
        consistency: Consistency,
    ) -> Result<&'a NodeSpec, Failure> {
        use current::tools::backup::{save_to, write_error};
        // Do not reuse an existing file: it may have a different owner or mode, or be a link.
        let _usually_missing = std::fs::remove_file(path);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let mut file = file.map_err(|error| write_error(path, &error))?;
        cluster.known(&save_to(&cluster.current(), consistency, (&mut file, path))?.name)
    }
}

/// Benchmarks a cluster.
pub mod bench {
    use super::*;

    pub use current::tools::bench::{BenchOptions, PREFIX, latencies, loops, report};

    pub use crate::released::bench_load as load;

    /// Runs a benchmark against the nodes in `names`, or against all nodes if `names` is empty. If
    /// `is_stopped` returns true, the benchmark stops early and reports the measurements taken so
    /// far.
    pub fn bench(
        cluster: &Cluster,
        names: &[String],
        options: &BenchOptions,
        is_stopped: fn() -> bool,
        on_step: Progress<'_>,
    ) -> Result<BenchReport, Failure> {
        Ok(current::tools::bench::run(
            &cluster.current(),
            names,
            options,
            is_stopped,
            &mut adapt_progress(on_step),
        )?)
    }

    /// Deletes the keys written by all benchmarks, including benchmarks that are still running.
    /// Returns the number of deleted keys.
    pub fn clean(
        cluster: &Cluster,
        names: &[String],
        on_step: Progress<'_>,
    ) -> Result<u64, Failure> {
        Ok(current::tools::bench::clean_up(
            &cluster.current(),
            names,
            &mut adapt_progress(on_step),
        )?)
    }
}

/// Executes deployment plans.
pub mod deploy {
    pub use crate::apply::deploy::Deployer;

    /// Removes a cluster.
    pub mod destroy {
        use super::super::*;

        /// Stops the cluster's processes and deletes its data and keys. Returns the files that were
        /// not deleted.
        pub fn destroy(
            cluster: &Cluster,
            confirm: &str,
            on_step: current::facts::cluster::StepCallback<'_>,
        ) -> Result<Vec<PathBuf>, error::Failure> {
            Ok(current::apply::deploy::destroy::destroy_and_report(
                &cluster.current(),
                confirm,
                on_step,
            )?
            .files)
        }
    }

    /// Restores a cluster from a backup.
    pub mod restore {
        use super::super::*;

        pub use current::facts::state::Backup;

        /// Makes the next deployment start or resume restoring the cluster from `backup`.
        pub fn form_from(cluster: &mut Cluster, backup: Backup) -> Result<(), error::Failure> {
            let mut changed = cluster.current();
            current::apply::deploy::restore::form_from(&mut changed, backup)?;
            cluster.backup = changed.backup;
            Ok(())
        }

        /// Returns whether a restore from a backup has been started or completed.
        pub fn is_begun(cluster: &Cluster) -> Result<bool, error::Failure> {
            current::apply::deploy::restore::is_begun(&cluster.current())
        }
    }
}

/// Removes a cluster.
pub mod destroy {
    use super::*;

    /// Stops the cluster's processes and deletes its data and keys. Returns the files that were
    /// kept because they do not belong to the cluster. It is safe to call this function again.
    ///
    /// Fails if `confirm` is not the cluster's name, if the keys directory or the inventory belongs
    /// to a different cluster, or if a process cannot be stopped or a file cannot be removed.
    pub fn destroy(
        cluster: &Cluster,
        confirm: &str,
        on_step: Progress<'_>,
    ) -> Result<Vec<PathBuf>, Failure> {
        Ok(deploy::destroy::destroy(cluster, confirm, &mut adapt_progress(on_step))?)
    }
}

/// Collects the current state of the hosts.
pub mod gather {
    use super::*;

    /// Collects all the state that a deployment plan depends on. Fails if some of that state exists
    /// but cannot be read.
    pub fn facts(cluster: &Cluster) -> Result<Facts, Failure> {
        facts_for(cluster, MemberOptions::default())
    }

    /// Like `facts`, but for a deployment that also removes or replaces the members given in
    /// `options`.
    pub fn facts_for(cluster: &Cluster, options: MemberOptions) -> Result<Facts, Failure> {
        let (people, cluster) =
            (super::super::keys::people_text(&cluster.inventory.people)?, cluster.current());
        let mut facts = current::facts::gather::of_nodes(&cluster, options)?;
        // In earlier releases, the field `keys` also covered the node's list of authorized public
        // keys (`people`). So report `keys` as different if only that list differs.
        for found in facts.nodes.values_mut() {
            if found.keys == FileState::Same && found.lists.people != people {
                found.keys = FileState::Differs;
            }
        }
        Ok(Facts::of(current::plan::planner::with_new_certificates(&cluster.topology, facts)))
    }
}

/// Generates Kubernetes manifests.
pub mod kubernetes {
    use super::*;

    pub use current::apply::kubernetes::{ApplicationSecret, Misfit, yaml};

    /// Returns the manifests for a cluster that runs in Kubernetes.
    pub fn manifests(inventory: &Inventory, image: Option<&str>) -> Result<Vec<Value>, Misfit> {
        current::apply::kubernetes::manifests(&inventory.topology(), image)
    }

    /// Returns a Secret called `name` that holds an application's credentials. The application's
    /// certificate must already have been issued.
    pub fn secret(
        keys: &ClusterKeys,
        nodes: &[NodeSpec],
        application: &str,
        name: &str,
    ) -> Result<Value, Failure> {
        Ok(current::apply::kubernetes::secret_for(keys, nodes, application, name)?)
    }
}

/// Queries and restarts nodes.
pub mod nodes {
    use super::*;

    use current::apply::nodes::NodeManager as Manager;

    /// A client for querying the nodes of a cluster.
    pub struct NodeManager<'a>(&'a Cluster);

    impl<'a> NodeManager<'a> {
        /// Creates a manager that authenticates with the local operator key.
        pub fn new(cluster: &'a Cluster) -> Result<NodeManager<'a>, Failure> {
            Manager::of(&cluster.current())?;
            Ok(NodeManager(cluster))
        }

        /// Returns the current leader.
        pub fn leader(&self) -> Result<&'a NodeSpec, Failure> {
            self.0.known(&Manager::of(&self.0.current())?.find_leader()?.name)
        }

        /// Waits until each of the nodes responds.
        pub fn wait_answers(&self, nodes: &[&NodeSpec]) -> Result<(), Failure> {
            Ok(Manager::of(&self.0.current())?.wait_responsive(nodes)?)
        }
    }

    /// Restarts nodes one at a time, with the leader last, and waits for each node to rejoin the
    /// cluster. Stops at the first failure without restarting the remaining nodes.
    pub fn restart(
        cluster: &Cluster,
        names: &[String],
        force: bool,
        on_step: Progress<'_>,
    ) -> Result<Vec<String>, Failure> {
        let cluster = current::facts::cluster::Cluster { force, ..cluster.current() };
        Ok(current::apply::nodes::rolling_restart(&cluster, names, &mut adapt_progress(on_step))?)
    }

    /// Waits until the running nodes respond and have a leader. Use this when resuming a deployment
    /// that made all its changes but was interrupted before the cluster was ready.
    pub fn wait_until_it_serves(cluster: &Cluster) -> Result<(), Failure> {
        Ok(current::apply::nodes::wait_until_serving(&cluster.current())?)
    }
}

/// Restores a cluster from a backup.
pub mod restore {
    use super::*;

    pub use deploy::restore::Backup;

    /// Makes the next deployment start or resume restoring the cluster from `backup`. Fails if the
    /// cluster already exists.
    pub fn form_from(cluster: &mut Cluster, backup: Backup) -> Result<(), Failure> {
        Ok(deploy::restore::form_from(cluster, backup)?)
    }

    /// Returns whether a restore from a backup has been started or completed.
    pub fn is_begun(cluster: &Cluster) -> Result<bool, Failure> {
        Ok(deploy::restore::is_begun(cluster)?)
    }
}

/// Reports the status of a cluster.
pub mod status {
    use super::*;

    /// Returns whether any part of the cluster exists.
    pub fn is_known(cluster: &Cluster) -> bool {
        current::tools::status::is_known(&cluster.current())
    }

    /// Returns the status of the hosts and nodes within five seconds, even if all of them are down.
    ///
    /// Fails if their health cannot be determined: either the hosts cannot be inspected from this
    /// machine, or the keys needed to query the running nodes are missing.
    pub fn status(cluster: &Cluster) -> Result<Overview, Failure> {
        Ok(current::tools::status::gather(&cluster.current())?.overview)
    }
}

/// Supports recovery after a cluster has lost its quorum, by choosing which surviving node's log
/// the cluster continues from.
pub mod survivors {
    use crate::facts::state::ClusterState;
    use crate::host::remains::Remains;
    use std::collections::BTreeMap;

    pub use crate::apply::recover::survivors::*;

    /// Plans an unsafe recovery that continues from the log of node `from` and drops the nodes in
    /// `lost`. If the recovery is impossible, the error explains why.
    pub fn decide(
        state: &ClusterState,
        survivors: &BTreeMap<String, Remains>,
        from: &str,
        lost: &[String],
    ) -> Result<Decision, String> {
        decide_with(state, survivors, from, lost, &Default::default())
    }
}

/// Tests a cluster's proposers, acceptors and learners.
pub mod verify {
    use super::*;

    pub use current::tools::verify::{
        Ask, Interrupted, Nodes, PREFIX, Pace, ResultsUnderLoad as Meanwhile, Stream, transfer,
        verdict, verify,
    };

    /// Runs the eight checks of `paxos-ctl verify` in order. If `passive` is set, skips the checks
    /// that change the leader. Fails if the keys needed to query the nodes are missing, or if the
    /// user interrupts the checks.
    pub fn verify_cluster(cluster: &Cluster, passive: bool) -> Result<Vec<Verdict>, Failure> {
        Ok(current::tools::verify::streams::verify_running(&cluster.current(), passive)?)
    }
}

impl KeysError {
    /// Returns the error code, which determines the exit status.
    pub fn code(&self) -> Code {
        self.failure_code().into()
    }
}

impl Program {
    /// Copies the executable `file` into `keys_dir`. Also copies the executables that were built
    /// from the same release for other CPU architectures. Existing copies are kept. A failure
    /// leaves no partial copy.
    pub fn keep(&self, file: &Path, keys_dir: &Path) -> Result<(), Failure> {
        Ok(self.store_copy(file, keys_dir)?)
    }

    /// Checks that the stored copy of the executable exists and is intact.
    pub fn check(&self, keys_dir: &Path) -> Result<(), Failure> {
        Ok(self.verify_copy(keys_dir)?)
    }
}

impl Blocker {
    /// Returns the error code for this problem. An unreachable host and an invalid inventory have
    /// different codes.
    pub fn code(&self) -> Code {
        self.failure_code().into()
    }

    /// Converts the blocker to a failure.
    pub fn failure(&self) -> Failure {
        self.to_failure().into()
    }
}

impl Bootstrap {
    /// Logs in to a host and inspects it. `candidates` lists the executables that could run as the
    /// agent (the controller's helper process on the host), in order of preference. If `private` is
    /// set, files that this session creates on the host are readable only by their owner.
    pub fn open(
        login: &Login,
        private: bool,
        candidates: &[PathBuf],
    ) -> Result<Bootstrap, ConnectError> {
        Ok(Bootstrap::log_in(login, private, candidates)?)
    }
}

impl HostLock {
    /// Releases the lock, unless another controller has taken it over.
    pub fn release(self) {}
}

impl Systemd {
    /// Installs or updates the unit, enables it at boot, and starts it. Returns the pid once the
    /// process is running the node's executable. A process that exits immediately is not an error
    /// here: the caller can find the cause in the node's log.
    ///
    /// # Errors
    /// Fails if a file cannot be written, or if an existing file was not created by the controller.
    /// Also fails if systemd rejects the request or cannot run the executable.
    pub fn start(&self, service: &Service<'_>, identity: &Identity) -> io::Result<u32> {
        let changed = self.install(service)?;
        self.launch(&unit::name(service.cluster), changed, identity)
    }

    /// Requests that the unit stop, without waiting. Returns whether the unit was running or
    /// waiting to restart.
    ///
    /// # Errors
    /// Fails if systemd is unreachable or rejects the request.
    pub fn stop(&self, cluster: &str) -> io::Result<bool> {
        self.begin_stop(&unit::name(cluster))
    }
}

impl ConnectError {
    /// Returns whether sshd closed the connection before authentication.
    pub fn is_crowded(&self) -> bool {
        let stderr = self.reason.strip_prefix("ssh ended: ");
        stderr.is_some_and(|stderr| SshExit::of(stderr, true) == SshExit::Throttled)
    }
}

impl From<HostError> for Failure {
    fn from(error: HostError) -> Failure {
        error::Failure::from(error).into()
    }
}

impl From<InventoryError> for Failure {
    fn from(error: InventoryError) -> Failure {
        error::Failure::from(error).into()
    }
}

impl From<KeysError> for Failure {
    fn from(error: KeysError) -> Failure {
        error::Failure::from(error).into()
    }
}

impl From<Misfit> for Failure {
    fn from(error: Misfit) -> Failure {
        error::Failure::from(error).into()
    }
}

impl From<StateError> for Failure {
    fn from(error: StateError) -> Failure {
        error::Failure::from(error).into()
    }
}

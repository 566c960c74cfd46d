//! The controller's functions as they were released: with the released [`Failure`].

use super::cluster::Cluster;
use super::host_error::HostError;
use super::inventory::{Inventory, NodeSpec};
use crate::controller as current;
use crate::controller::apply::kubernetes::Misfit;
use crate::controller::desired::problem::InventoryError;
use crate::controller::facts::state::StateError;
use crate::controller::host::agent::systemd::{Service, Systemd};
use crate::controller::host::found::FileState;
use crate::controller::host::lock::HostLock;
use crate::controller::host::process::Identity;
use crate::controller::host::program::Program;
use crate::controller::host::reach::bootstrap::Bootstrap;
use crate::controller::host::reach::connect_error::{ConnectError, SshEnd};
use crate::controller::host::reach::login::Login;
use crate::controller::host::unit;
use crate::controller::keys::{ClusterKeys, KeysError};
use crate::controller::plan::blocker::Blocker;
use crate::controller::plan::{Facts, MemberOptions};
use crate::controller::tools::bench::report::BenchReport;
use crate::controller::tools::status::overview::Overview;
use crate::controller::tools::verify::verdict::Verdict;
use crate::released::wire_failure::{Code, Failure};
use crate::wire::error;
use crate::wire::words::verb::Consistency;
use serde_json::Value;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Told each step before it is done. A failure ends the run there.
pub type Progress<'a> = &'a mut dyn FnMut(&str) -> Result<(), Failure>;

pub(super) fn saying(say: Progress<'_>) -> impl FnMut(&str) -> Result<(), error::Failure> {
    move |line| say(line).map_err(|failure| failure.current())
}

/// Copies the store to a file.
pub mod backup {
    use super::*;

    /// Writes a snapshot of the cluster's store to a new file, and answers the node that made it.
    pub fn save<'a>(
        cluster: &'a Cluster,
        path: &Path,
        consistency: Consistency,
    ) -> Result<&'a NodeSpec, Failure> {
        use current::tools::backup::{save_to, unwritten};
        // A file that is there may have another owner or mode, or be a link.
        let _usually_missing = std::fs::remove_file(path);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let mut file = file.map_err(|error| unwritten(path, &error))?;
        cluster.known(&save_to(&cluster.current(), consistency, (&mut file, path))?.name)
    }
}

/// Measures a cluster.
pub mod bench {
    use super::*;

    pub use current::tools::bench::{BenchOptions, PREFIX, latencies, loops, report};

    pub use crate::released::bench_load as load;

    /// Loads a cluster by way of these nodes, or of all, and reports how it answered. `is_stopped`
    /// ends the load early, and the report has what was measured until then.
    pub fn bench(
        cluster: &Cluster,
        names: &[String],
        options: &BenchOptions,
        is_stopped: fn() -> bool,
        say: Progress<'_>,
    ) -> Result<BenchReport, Failure> {
        Ok(current::tools::bench::run(
            &cluster.current(),
            names,
            options,
            is_stopped,
            &mut saying(say),
        )?)
    }

    /// Deletes the keys of all runs, including those still running. Returns their number.
    pub fn clean(cluster: &Cluster, names: &[String], say: Progress<'_>) -> Result<u64, Failure> {
        Ok(current::tools::bench::clean_up(&cluster.current(), names, &mut saying(say))?)
    }
}

/// Carries out plans.
pub mod deploy {
    pub use crate::controller::apply::deploy::Deployer;

    /// Removes a cluster.
    pub mod destroy {
        use super::super::*;

        /// Ends the cluster: its processes, its data and its keys. Gives the files that it left.
        pub fn destroy(
            cluster: &Cluster,
            confirm: &str,
            say: current::facts::cluster::Say<'_>,
        ) -> Result<Vec<PathBuf>, error::Failure> {
            Ok(current::apply::deploy::destroy::destroy_and_report(
                &cluster.current(),
                confirm,
                say,
            )?
            .files)
        }
    }

    /// Forms a cluster from a backup.
    pub mod restore {
        use super::super::*;

        pub use current::facts::state::Backup;

        /// Makes the next deployment form the cluster from this backup, or continue to.
        pub fn form_from(cluster: &mut Cluster, backup: Backup) -> Result<(), error::Failure> {
            let mut changed = cluster.current();
            current::apply::deploy::restore::form_from(&mut changed, backup)?;
            cluster.backup = changed.backup;
            Ok(())
        }

        /// Whether the cluster was formed, or began to be, from a backup.
        pub fn is_begun(cluster: &Cluster) -> Result<bool, error::Failure> {
            current::apply::deploy::restore::is_begun(&cluster.current())
        }
    }
}

/// Removes a cluster.
pub mod destroy {
    use super::*;

    /// Ends the cluster: its processes, its data and its keys. Gives what was left because it is
    /// not ours. Can be called again. Fails when the cluster's name was not confirmed, the keys
    /// directory is not the cluster's, the inventory does not describe the cluster of these keys, a
    /// process cannot be ended, or a file cannot be removed.
    pub fn destroy(
        cluster: &Cluster,
        confirm: &str,
        say: Progress<'_>,
    ) -> Result<Vec<PathBuf>, Failure> {
        Ok(deploy::destroy::destroy(cluster, confirm, &mut saying(say))?)
    }
}

/// Finds out what is on the hosts.
pub mod gather {
    use super::*;

    /// Looks at everything that a plan depends on. Fails when something is there and cannot be
    /// read.
    pub fn facts(cluster: &Cluster) -> Result<Facts, Failure> {
        facts_for(cluster, MemberOptions::default())
    }

    /// Like `facts`, for a deployment that does more than the inventory says.
    pub fn facts_for(cluster: &Cluster, options: MemberOptions) -> Result<Facts, Failure> {
        let (people, cluster) =
            (super::super::keys::people_text(&cluster.inventory.people)?, cluster.current());
        let mut facts = current::facts::gather::of_nodes(&cluster, options)?;
        // The list of people counted among a node's keys.
        for found in facts.nodes.values_mut() {
            if found.keys == FileState::Same && found.lists.people != people {
                found.keys = FileState::Differs;
            }
        }
        Ok(Facts::of(current::plan::planner::with_new_certificates(&cluster.topology, facts)))
    }
}

/// Writes manifests.
pub mod kubernetes {
    use super::*;

    pub use current::apply::kubernetes::{ApplicationSecret, Misfit, yaml};

    /// The manifests of a cluster whose hosts are pods.
    pub fn manifests(inventory: &Inventory, image: Option<&str>) -> Result<Vec<Value>, Misfit> {
        current::apply::kubernetes::manifests(&inventory.topology(), image)
    }

    /// The Secret `name` with the files of an application to which a certificate was issued.
    pub fn secret(
        keys: &ClusterKeys,
        nodes: &[NodeSpec],
        application: &str,
        name: &str,
    ) -> Result<Value, Failure> {
        Ok(current::apply::kubernetes::secret_for(keys, nodes, application, name)?)
    }
}

/// Asks and restarts nodes.
pub mod nodes {
    use super::*;

    use current::apply::nodes::NodeManager as Manager;

    /// Asks the nodes of a cluster.
    pub struct NodeManager<'a>(&'a Cluster);

    impl<'a> NodeManager<'a> {
        /// Asks as the operator whose key is here.
        pub fn new(cluster: &'a Cluster) -> Result<NodeManager<'a>, Failure> {
            Manager::of(&cluster.current())?;
            Ok(NodeManager(cluster))
        }

        /// The node that leads now.
        pub fn leader(&self) -> Result<&'a NodeSpec, Failure> {
            self.0.known(&Manager::of(&self.0.current())?.find_leader()?.name)
        }

        /// Waits until each of the nodes answers.
        pub fn wait_answers(&self, nodes: &[&NodeSpec]) -> Result<(), Failure> {
            Ok(Manager::of(&self.0.current())?.wait_for_answers(nodes)?)
        }
    }

    /// Restarts nodes one at a time, each only when the one before takes part again, the leader
    /// last. The first that fails ends it; those after it are left alone.
    pub fn restart(
        cluster: &Cluster,
        names: &[String],
        force: bool,
        say: Progress<'_>,
    ) -> Result<Vec<String>, Failure> {
        Ok(current::apply::nodes::restart_in_turn(
            &cluster.current(),
            names,
            force,
            &mut saying(say),
        )?)
    }

    /// Waits until the nodes that run answer and have a leader: a deployment that was killed may
    /// have left no more to do than that.
    pub fn wait_until_it_serves(cluster: &Cluster) -> Result<(), Failure> {
        Ok(current::apply::nodes::wait_until_serving(&cluster.current())?)
    }
}

/// Forms a cluster from a backup.
pub mod restore {
    use super::*;

    pub use deploy::restore::Backup;

    /// Makes the next deployment form the cluster from this backup, or continue to. Fails if the
    /// cluster exists.
    pub fn form_from(cluster: &mut Cluster, backup: Backup) -> Result<(), Failure> {
        Ok(deploy::restore::form_from(cluster, backup)?)
    }

    /// Whether the cluster was formed, or began to be, from a backup.
    pub fn is_begun(cluster: &Cluster) -> Result<bool, Failure> {
        Ok(deploy::restore::is_begun(cluster)?)
    }
}

/// Shows how a cluster is.
pub mod status {
    use super::*;

    /// Whether anything of the cluster exists.
    pub fn is_known(cluster: &Cluster) -> bool {
        current::tools::status::is_known(&cluster.current())
    }

    /// How the hosts and nodes are, in five seconds at most. Works with everything down. Fails when
    /// the inventory's hosts cannot be looked at from here, or nodes run and cannot be asked for
    /// want of keys: then nothing is known of their health.
    pub fn status(cluster: &Cluster) -> Result<Overview, Failure> {
        Ok(current::tools::status::gather(&cluster.current())?.overview)
    }
}

/// Chooses the log from which a cluster continues after it lost its quorum.
pub mod survivors {
    use crate::controller::facts::state::ClusterState;
    use crate::controller::host::remains::Remains;
    use std::collections::BTreeMap;

    pub use crate::controller::apply::recover::survivors::*;

    /// The unsafe recovery that continues from the log of `from`, without the nodes of `lost`. An
    /// error says why that cannot be.
    pub fn decide(
        state: &ClusterState,
        survivors: &BTreeMap<String, Remains>,
        from: &str,
        lost: &[String],
    ) -> Result<Decision, String> {
        decide_with(state, survivors, from, lost, &Default::default())
    }
}

/// Tests the roles of a cluster.
pub mod verify {
    use super::*;

    pub use current::tools::verify::{
        Ask, Interrupted, Meanwhile, Nodes, PREFIX, Pace, Stream, transfer, verdict, verify,
    };

    /// The eight checks of the roles of a cluster, in their order; with `passive` only those that
    /// leave the leader where it is. Fails when no node can be asked for want of keys, and when the
    /// user stops it.
    pub fn verify_cluster(cluster: &Cluster, passive: bool) -> Result<Vec<Verdict>, Failure> {
        Ok(current::tools::verify::streams::verify_running(&cluster.current(), passive)?)
    }
}

impl KeysError {
    /// The kind of failure, for the exit status.
    pub fn code(&self) -> Code {
        self.failure_code().into()
    }
}

impl Program {
    /// Stores a copy of this program from `file`, and of those of its release for other
    /// architectures, unless there is one. A failure leaves no partial copy.
    pub fn keep(&self, file: &Path, keys_dir: &Path) -> Result<(), Failure> {
        Ok(self.keep_in(file, keys_dir)?)
    }

    /// Whether its copy is there and whole.
    pub fn check(&self, keys_dir: &Path) -> Result<(), Failure> {
        Ok(self.check_in(keys_dir)?)
    }
}

impl Blocker {
    /// What kind of failure it is. That a host cannot be reached does not make the inventory wrong.
    pub fn code(&self) -> Code {
        self.failure_code().into()
    }

    /// The same as a failure.
    pub fn failure(&self) -> Failure {
        self.to_failure().into()
    }
}

impl Bootstrap {
    /// Logs in and looks. `candidates` are executables that may be the agent, the best first; with
    /// `private` only this user may read what is made.
    pub fn open(
        login: &Login,
        private: bool,
        candidates: &[PathBuf],
    ) -> Result<Bootstrap, ConnectError> {
        Ok(Bootstrap::log_in(login, private, candidates)?)
    }
}

impl HostLock {
    /// Releases it, unless another run has taken it.
    pub fn release(self) {}
}

impl Systemd {
    /// Installs the unit as far as it differs, has it start with the host from now on, starts it,
    /// and returns the pid once the process is the node. Also returns that of a process that has
    /// ended again by then, for its log says why.
    ///
    /// # Errors
    /// When a file cannot be written or is not ours, systemd refuses, or could not run the program.
    pub fn start(&self, service: &Service<'_>, identity: &Identity) -> io::Result<u32> {
        let changed = self.install(service)?;
        self.launch(&unit::name(service.cluster), changed, identity)
    }

    /// Tells the unit to stop, and does not wait. Says whether there was anything to stop: a
    /// process, or the wait before the next one.
    ///
    /// # Errors
    /// When systemd cannot be asked or refuses.
    pub fn stop(&self, cluster: &str) -> io::Result<bool> {
        self.begin_stop(&unit::name(cluster))
    }
}

impl ConnectError {
    /// Whether an sshd closed the connection before it authenticated us.
    pub fn is_crowded(&self) -> bool {
        let said = self.reason.strip_prefix("ssh ended: ");
        said.is_some_and(|said| SshEnd::of(said, true) == SshEnd::Crowded)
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

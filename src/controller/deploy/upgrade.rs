//! Another program for the whole cluster, and the way back.
//!
//! What the cluster is to run is written beside the keys first; then it is a deployment like any
//! other that finds executables that differ: sent to all, taken up one by one, the leader last.
//! After a controller was killed, another one deploys, or resumes, and comes to the same end.
//!
//! The cluster version stands in the log. It is raised last (see [`raise`](super::raise)), and from
//! then on a program that does not know it is refused, here before it is sent and by the node that
//! would run it. So the way back is open until the version is raised, and `upgrade` does that only
//! if it is told to.
//!
//! Which way the last step led is written down as well: a way back that failed in the middle is
//! gone to its end by the next `rollback`.
//!
//! What must never happen: a program that the cluster could not run is sent to all of it.

use super::program::Program;
use super::raise::cluster_version;
use crate::controller::cluster::Cluster;
use crate::controller::nodes::NodeManager;
use crate::controller::plan::facts::{Facts, FileState};
use crate::wire::failure::{Code, Failure};
use std::path::Path;

/// What the cluster would be upgraded to: a program that its members could run together with the
/// one that they run now.
pub fn upgradable_to(cluster: &Cluster, file: &Path) -> Result<Program, Failure> {
    let program = Program::of(file)?;
    must_run(cluster, &program)?;
    Ok(program)
}

/// The program that the cluster ran before its last upgrade; the way back may be under way, or
/// behind it. Nothing but another upgrade leads forward again.
pub fn previous(cluster: &Cluster) -> Result<Program, Failure> {
    let state = cluster.formed()?;
    let previous = if state.is_back { state.program } else { state.previous };
    let previous = previous.ok_or_else(|| {
        let name = &cluster.inventory.cluster;
        let message = format!("nothing is known of a program that cluster {name} ran before");
        let hint = "name the program instead: paxos-ctl upgrade --binary FILE";
        Failure::new(Code::NotFound, message, hint)
    })?;
    previous.check(&cluster.keys_dir)?;
    must_run(cluster, &previous)?;
    Ok(previous)
}

/// Whether an upgrade can be undone: there is a copy of the program that the nodes run now. `facts`
/// are those before the upgrade.
pub fn can_go_back(cluster: &Cluster, facts: &Facts) -> Result<bool, Failure> {
    Ok(cluster.formed()?.program.is_some() || runs_this_program(facts))
}

/// Refuses a program that does not know the version that the cluster is at.
fn must_run(cluster: &Cluster, program: &Program) -> Result<(), Failure> {
    if let Some(node) = cluster.inventory.nodes.iter().find(|node| node.binary.is_some()) {
        let message = format!("the inventory sets the program of {} with paxos_binary", node.name);
        let hint = "change paxos_binary and deploy, or take it out of the inventory";
        return Err(Failure::new(Code::BadSettings, message, hint));
    }
    cluster.formed()?;
    let version = cluster_version(&NodeManager::new(cluster)?.ask_all())?;
    let (oldest, newest) = program.cluster_versions;
    if (oldest..=newest).contains(&version) {
        return Ok(());
    }
    let message = format!(
        "{} runs clusters of version {oldest} to {newest}, and cluster {} is at version {version}",
        program.name(),
        cluster.inventory.cluster
    );
    let hint = if version > newest {
        format!(
            "a cluster version never falls, so a rollback is no longer possible: run a program \
             that knows version {version}"
        )
    } else {
        "upgrade to a program in between first".to_owned()
    };
    Err(Failure::new(Code::BadSettings, message, hint))
}

/// Writes down that the cluster is to run a program, of which `file` is a copy, and whether that is
/// the one that it ran before. `facts` are those before. When it fails, nothing has changed.
pub fn choose(
    cluster: &Cluster,
    program: &Program,
    file: &Path,
    is_back: bool,
    facts: &Facts,
) -> Result<(), Failure> {
    let keys_dir = &cluster.keys_dir;
    // Keeps another controller from doing the same.
    let _lock = cluster.open_or_init_keys()?;
    let mut state = cluster.formed()?;
    if state.program.as_ref() == Some(program) {
        return program.check(keys_dir);
    }
    program.keep(file, keys_dir)?;
    state.previous = match state.program.take() {
        Some(program) => Some(program),
        // A cluster that was never upgraded runs the program that deployed it: this one, if all
        // nodes have it.
        None if runs_this_program(facts) => {
            let program = Program::of(&cluster.tool)?;
            program.keep(&cluster.tool, keys_dir)?;
            Some(program)
        }
        None => None,
    };
    state.program = Some(program.clone());
    state.is_back = is_back;
    // From now on there is a program to go back to.
    state.raise_to = None;
    state.save(keys_dir)?;
    let kept: Vec<&Program> = state.program.iter().chain(&state.previous).collect();
    // What is left over costs space and no more.
    let _left = Program::forget_others(keys_dir, &kept);
    Ok(())
}

/// Whether all nodes have the program that runs here.
fn runs_this_program(facts: &Facts) -> bool {
    facts.nodes.values().all(|node| node.executable == FileState::Same)
}

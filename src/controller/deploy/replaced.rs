//! The program that a deployment or an upgrade replaces: names it, and takes a copy from the hosts
//! for `rollback`.
//!
//! A cluster that was never upgraded has no copy beside its keys, and the `paxos-ctl` that deployed
//! it is gone once a package manager has installed the next one.

use crate::controller::cluster::Cluster;
use crate::controller::host::found::FileState;
use crate::controller::host::{Layout, NodePaths};
use crate::controller::inventory::NodeSpec;
use crate::controller::plan::facts::{Facts, NodeFacts};
use crate::controller::program::{PROGRAMS, Program};
use crate::controller::release;
use crate::wire::error::{Code, Failure};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

/// The nodes whose program is not set by the inventory or an image, with their facts.
fn ours<'a>(cluster: &'a Cluster, facts: &'a Facts) -> Vec<(&'a NodeSpec, &'a NodeFacts)> {
    let nodes = cluster.inventory.nodes.iter();
    let nodes = nodes.filter(|node| node.binary.is_none() && node.layout != Layout::Image);
    let found = nodes.filter_map(|node| Some((node, facts.nodes.get(&node.name)?)));
    // A host without a log may have a program from another cluster, or from a check.
    found.filter(|(_, found)| found.log).collect()
}

/// Those of them that get another program.
fn changing<'a>(cluster: &'a Cluster, facts: &'a Facts) -> Vec<(&'a NodeSpec, &'a NodeFacts)> {
    let mut nodes = ours(cluster, facts);
    nodes.retain(|(_, found)| found.executable == FileState::Differs);
    nodes
}

/// For a plan: which program takes the place of which; none if none does.
pub(crate) fn change_of_program(cluster: &Cluster, facts: &Facts) -> Option<String> {
    let (state, nodes) = (facts.state.as_ref()?, changing(cluster, facts));
    let new = Program::of(&cluster.executable(Some(state), nodes.first()?.0)).ok()?.name();
    let versions = nodes.iter().filter_map(|(_, found)| found.version.as_deref());
    let versions: Vec<&str> = versions.collect::<BTreeSet<_>>().into_iter().collect();
    let old = if versions.is_empty() { "another one".to_owned() } else { versions.join(" and ") };
    Some(format!("the program changes from {old} to {new}"))
}

/// Whether the program that is about to be replaced must be taken from the hosts. A change that has
/// reached some nodes has taken it already.
pub(super) fn needs_copy(cluster: &Cluster, facts: &Facts) -> bool {
    let Some(state) = facts.state.as_ref().filter(|state| state.program.is_none()) else {
        return false;
    };
    let has_begun = ours(cluster, facts).iter().any(|(_, it)| it.executable == FileState::Same);
    !(changing(cluster, facts).is_empty() || (has_begun && state.previous.is_some()))
}

/// A program from the hosts, in a folder that is removed with this.
pub(super) struct Fetched {
    pub(super) program: Program,
    folder: Folder,
}

struct Folder(PathBuf);

impl Drop for Folder {
    fn drop(&mut self) {
        let _costs_only_space = fs::remove_dir_all(&self.0);
    }
}

impl Fetched {
    /// Takes the program from one host of each architecture. The inner error says why no host gave
    /// one; a deployment must then still be able to repair them.
    pub(super) fn from_hosts(
        cluster: &Cluster,
        facts: &Facts,
    ) -> Result<Result<Fetched, String>, Failure> {
        let folder = cluster.keys_dir.join(format!(".{PROGRAMS}-{}", std::process::id()));
        DirBuilder::new().recursive(true).mode(0o700).create(&folder).map_err(|error| {
            let message = format!("cannot make {}: {error}; nothing was changed", folder.display());
            Failure::new(Code::Internal, message, "make room where the keys are")
        })?;
        let (folder, mut nodes) = (Folder(folder), changing(cluster, facts));
        // A local node is sent the first program, whatever its architecture.
        nodes.sort_by_key(|(node, found)| {
            (node.connection.login().is_some(), found.running.is_none())
        });
        let (mut first, mut architectures) = (Err("no host has one".to_owned()), BTreeSet::new());
        for (node, found) in nodes {
            let paths = NodePaths::of(node);
            let architecture = cluster.host.architecture(&paths);
            let architecture = architecture.unwrap_or_else(|| std::env::consts::ARCH.to_owned());
            if architectures.contains(&architecture) {
                continue;
            }
            let name =
                if first.is_ok() { release::file_name(&architecture) } else { "paxos".into() };
            let file = folder.0.join(name);
            let fetched = cluster.host.fetch_executable(&paths, found.running, &file);
            let program = fetched.map_err(Failure::from).and_then(|()| Program::of(&file));
            if program.is_ok() {
                architectures.insert(architecture);
            } else {
                let _may_be_missing = fs::remove_file(&file);
            }
            first = first.or(program.map_err(|failure| failure.message));
        }
        Ok(first.map(|program| Fetched { program, folder }))
    }

    /// Stores it beside the keys.
    pub(super) fn keep(&self, cluster: &Cluster) -> Result<Program, Failure> {
        self.program.keep_in(&self.folder.0.join("paxos"), &cluster.keys_dir)?;
        Ok(self.program.clone())
    }
}

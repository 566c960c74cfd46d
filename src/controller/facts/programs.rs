//! Decides which binary a deployment gives each host.
//!
//! Each operator may have a separate copy of the keys directory, and only one copy records an
//! upgrade or a rollback. So a deployment leaves every working binary as it is, and gives a new
//! host the binary that most nodes run.

use super::cluster::Cluster;
use super::found::{Facts, NodeFacts};
use crate::desired::NodeSpec;
use crate::host::found::FileState;
use crate::host::wait::in_parallel;
use crate::host::{Layout, NodePaths, Wanted};
use paxos_ssh_interface::wire::build::{Build, is_too_old};
use std::path::{Path, PathBuf};

/// Returns whether a host without `paxos_binary` keeps its `installed` binary. Only `upgrade` and
/// `rollback` set `cluster.binary`.
pub(crate) fn keeps(cluster: &Cluster, installed: &Build) -> bool {
    cluster.binary.is_none() && !is_too_old(&installed.version)
}

/// Returns whether the release `version` is older than the release `other`. A pre-release such as
/// `0.8.0-rc1` comes before its release.
pub(crate) fn is_older(version: &str, other: &str) -> bool {
    fn order(version: &str) -> (Vec<u64>, bool, &str) {
        let version = version.split('+').next().unwrap_or_default();
        let (numbers, pre_release) = version.split_once('-').unwrap_or((version, ""));
        let numbers = numbers.split('.').map_while(|part| part.parse().ok()).collect();
        (numbers, pre_release.is_empty(), pre_release)
    }
    order(version) < order(other)
}

/// Returns whether a node's binary is set neither by the inventory nor by a container image.
pub(crate) fn is_managed(node: &NodeSpec) -> bool {
    node.binary.is_none() && node.layout != Layout::Image
}

/// Compares a node's binary with the local `file`.
pub(super) fn compare(cluster: &Cluster, node: &NodeSpec, file: &Path) -> FileState {
    let wanted = Wanted { executable: Some(file), files: &[] };
    cluster.host.find(&NodePaths::of(node), &wanted).map_or(FileState::Absent, |it| it.executable)
}

/// The binary that most nodes run, if it is not the one that the keys directory selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommonBinary {
    pub(crate) build: Build,
    /// The local file with its checksum, if there is one. A binary never comes from another host.
    pub(crate) file: Option<PathBuf>,
}

impl CommonBinary {
    pub(super) fn find(cluster: &Cluster, facts: &Facts) -> Option<CommonBinary> {
        let nodes = cluster.topology.nodes.iter().filter(|node| is_managed(node));
        let nodes = nodes.filter_map(|node| Some((node, facts.nodes.get(&node.name)?)));
        let nodes: Vec<(&NodeSpec, &NodeFacts)> = nodes.filter(|(_, found)| found.log).collect();
        let is_most = |count: usize| 2 * count > nodes.len();
        let kept = nodes.iter().filter_map(|(_, found)| found.other_binary.as_ref());
        let kept = Vec::from_iter(kept.filter(|installed| keeps(cluster, installed)));
        let build = *kept.iter().find(|it| is_most(kept.iter().filter(|one| one == it).count()))?;

        let previous = facts.state.as_ref().and_then(|state| state.previous.as_ref());
        let previous = previous.map(|program| program.path(&cluster.keys_dir));
        let file = previous.into_iter().chain([cluster.own_binary.clone()]).find(|file| {
            let states = in_parallel(&nodes, |(node, _)| compare(cluster, node, file));
            is_most(states.iter().filter(|state| **state == FileState::Same).count())
        });
        Some(CommonBinary { build: build.clone(), file })
    }
}

impl Facts {
    /// Returns the local path of the executable to install on a node.
    pub(crate) fn executable(&self, cluster: &Cluster, node: &NodeSpec) -> PathBuf {
        let common = self.common_binary.as_ref().and_then(|it| it.file.clone());
        let is_new = is_managed(node) && self.nodes.get(&node.name).is_some_and(|it| !it.log);
        match common {
            Some(file) if is_new => file,
            _ => cluster.executable(self.state.as_ref(), node),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_ordered_by_number_and_after_their_pre_releases() {
        let releases = ["0.7.0", "0.8.0-rc1", "0.8.0-rc2", "0.8.0", "0.10.0", "1.0.0"];
        for (here, version) in releases.into_iter().enumerate() {
            for (there, other) in releases.into_iter().enumerate() {
                assert_eq!(is_older(version, other), here < there, "{version}, {other}");
            }
        }
    }
}

//! Decides whether a deployment leaves a host's binary as it is.
//!
//! The controller records the binary that the last upgrade or rollback selected in its keys
//! directory, and each operator may have a separate copy of that directory. A host whose binary
//! differs from the locally selected one is therefore not necessarily outdated: another operator
//! may have upgraded the cluster or rolled it back. The decision for a host depends only on that
//! host's binary.

use super::cluster::Cluster;
use super::journal::{Run, runs};
use super::state::ClusterState;
use paxos_ssh_interface::wire::build::{Build, is_too_old};

/// Why a deployment would install a binary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    /// `upgrade`, `rollback` or the inventory names it.
    Explicit,
    /// An earlier upgrade or rollback selected it, and has not been completed.
    Unfinished,
    /// An earlier upgrade or rollback selected it, and was completed.
    Finished,
    /// It is the running `paxos-ctl`.
    Controller,
}

impl Choice {
    /// Returns the choice for the hosts without `paxos_binary`.
    pub(crate) fn of(cluster: &Cluster, state: Option<&ClusterState>) -> Choice {
        if cluster.binary.is_some() {
            return Choice::Explicit;
        }
        if state.is_none_or(|state| state.program.is_none()) {
            return Choice::Controller;
        }
        // Read the journals of earlier `paxos-ctl` runs, newest first. If they are unreadable, the
        // result is `Finished`, so the hosts keep their binaries.
        let runs = runs(&cluster.keys_dir).unwrap_or_default();
        // Find the newest run that shows whether the upgrade or rollback was completed. That is
        // either the upgrade or rollback itself, or a later successful deployment to all hosts,
        // which completes it.
        let is_decisive = |run: &&Run| match run.verb.as_str() {
            "upgrade" | "rollback" => true,
            "deploy" => run.is_done() && !run.words.iter().any(|it| it.starts_with("--limit")),
            _ => false,
        };
        match runs.iter().find(is_decisive) {
            Some(run) if !run.is_done() => Choice::Unfinished,
            _ => Choice::Finished,
        }
    }

    /// Returns whether a host keeps its `installed` binary, which differs from the `wanted` one.
    pub(crate) fn keeps(self, installed: &Build, wanted: &Build) -> bool {
        if is_too_old(&installed.version) {
            return false;
        }
        let installed = release_order(installed);
        let wanted = release_order(wanted);
        match self {
            Choice::Explicit => false,
            Choice::Unfinished => installed > wanted,
            Choice::Finished => true,
            Choice::Controller => installed >= wanted,
        }
    }
}

/// Returns a key that sorts releases from old to new. A pre-release such as `0.7.0-rc1` comes
/// before its release. Builds of one version are sorted by the newest cluster version that they
/// support.
fn release_order(build: &Build) -> (Vec<u64>, bool, &str, u16) {
    let version = build.version.split('+').next().unwrap_or_default();
    let (numbers, pre_release) = version.split_once('-').unwrap_or((version, ""));
    let numbers = numbers.split('.').map_while(|part| part.parse().ok()).collect();
    (numbers, pre_release.is_empty(), pre_release, build.cluster_versions.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Releases from old to new, each with its newest cluster version.
    const RELEASES: [(&str, u16); 7] = [
        ("0.7.0", 8),
        ("0.7.0", 9),
        ("0.8.0-rc1", 9),
        ("0.8.0-rc2", 9),
        ("0.8.0", 9),
        ("0.10.0", 9),
        ("1.0.0", 9),
    ];

    fn keeps(choice: Choice, installed: (&str, u16), wanted: (&str, u16)) -> bool {
        let build = |(version, newest): (&str, u16)| Build {
            version: version.to_owned(),
            cluster_versions: (1, newest),
        };
        choice.keeps(&build(installed), &build(wanted))
    }

    #[test]
    fn only_an_explicit_choice_installs_an_older_release() {
        for (here, installed) in RELEASES.into_iter().enumerate() {
            for (there, wanted) in RELEASES.into_iter().enumerate() {
                let kept =
                    [Choice::Explicit, Choice::Unfinished, Choice::Finished, Choice::Controller]
                        .map(|choice| keeps(choice, installed, wanted));
                let expected = [false, here > there, true, here >= there];
                assert_eq!(kept, expected, "{installed:?} is installed, {wanted:?} is wanted");
            }
        }
    }

    #[test]
    fn an_unsupported_release_is_always_replaced() {
        assert!(!keeps(Choice::Finished, ("0.6.0", 7), ("0.7.0", 8)));
    }
}

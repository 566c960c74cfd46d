//! Stores the number of voters that `paxos-ctl scale` has chosen on the nodes' hosts, so that a
//! deployment from another copy of the keys directory keeps it.
//!
//! The file is not signed, so a value counts only if most hosts have it.

use super::cluster::Cluster;
use super::found::Facts;
use super::observe::membership::Membership;
use crate::host::error::HostError;
use crate::host::wait::in_parallel;
use crate::host::{NodePaths, Wanted, in_keys};

const FILE: &str = "voters";

/// The content of the file if every node votes.
const ALL: &str = "all";

/// The limit on the number of voters. `None` means that every node votes.
pub type VoterLimit = Option<u16>;

fn to_text(limit: VoterLimit) -> String {
    format!("{}\n", limit.map_or(ALL.to_owned(), |voters| voters.to_string()))
}

fn parse(bytes: &[u8]) -> Option<VoterLimit> {
    match str::from_utf8(bytes).ok()?.trim() {
        ALL => Some(None),
        number => number.parse().ok().filter(|voters| *voters > 0).map(Some),
    }
}

impl Facts {
    /// Reads the hosts' limit, unless neither the state file nor the members show signs of one.
    pub(crate) fn add_voters_if_scaled(&mut self, cluster: &Cluster) {
        let has_learner = |it: &Membership| it.having("acceptor").len() < it.members.len();
        if self.voter_limit().is_some() || self.reported.as_ref().is_some_and(has_learner) {
            self.voters_on_hosts = cluster.voters_on_hosts();
        }
    }

    /// Returns the hosts' limit, or else the one in the state file.
    pub(crate) fn voter_limit(&self) -> VoterLimit {
        self.voters_on_hosts.unwrap_or_else(|| self.state.as_ref()?.voters)
    }
}

impl Cluster {
    /// Returns each node's paths and the limit in its file, for the hosts that have a node's log.
    /// Also returns the number of unreachable hosts.
    fn read_voters(&self) -> (Vec<(NodePaths, Option<VoterLimit>)>, usize) {
        let wanted = Wanted { executable: None, files: &[in_keys(FILE)] };
        let paths = Vec::from_iter(self.topology.nodes.iter().map(NodePaths::of));
        let found = in_parallel(&paths, |paths| self.host.find(paths, &wanted));
        let unreachable = found.iter().filter(|it| it.is_err()).count();
        let read = paths.into_iter().zip(found).filter_map(|(paths, found)| {
            let found = found.ok().filter(|it| it.log)?;
            Some((paths, found.files.iter().flatten().find_map(|bytes| parse(bytes))))
        });
        (read.collect(), unreachable)
    }

    /// Returns the limit that most hosts have, if they agree on one.
    pub(crate) fn voters_on_hosts(&self) -> Option<VoterLimit> {
        if self.topology.has_role_groups() {
            return None;
        }
        let (read, unreachable) = self.read_voters();
        let limits = || read.iter().filter_map(|(_, limit)| *limit);
        let count = |limit: &VoterLimit| limits().filter(|it| it == limit).count();
        limits().find(|limit| 2 * count(limit) > read.len() + unreachable)
    }

    /// Writes `limit` to the reachable hosts that lack it, and returns the errors.
    pub(crate) fn write_voters(&self, limit: VoterLimit) -> Vec<HostError> {
        let (mut outdated, _) = self.read_voters();
        outdated.retain(|(_, found)| *found != Some(limit));
        let text = to_text(limit);
        let results = in_parallel(&outdated, |(paths, _)| {
            self.host.receive(paths, &in_keys(FILE), 0o644, text.as_bytes())
        });
        results.into_iter().filter_map(Result::err).collect()
    }
}

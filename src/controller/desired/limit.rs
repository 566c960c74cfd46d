//! Implements `--limit PATTERN`, which selects hosts of an inventory using Ansible's pattern
//! syntax.
//!
//! A pattern is a list of terms separated by commas or colons. Each term is a host name or a group
//! name, in which `*` matches any characters and `?` matches one. A term with the prefix `!`
//! removes the matching hosts from the selection, and a term with `&` keeps only the matching
//! hosts. For example, `db*,&west` selects the `db` hosts in the group `west`. These two kinds of
//! terms are applied last, regardless of their position.
//!
//! A term that matches nothing is an error, because it is probably a typo. Ignoring a mistyped
//! exclusion would select more hosts than intended.

use super::Topology;
use super::membership::ALL;
use super::sidecars::SidecarHost;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeSet;
use wildmatch::WildMatch;

impl Topology {
    /// Returns the names of the nodes and `sidecars` that match `pattern`. Fails if a term matches
    /// nothing or the result is empty.
    pub fn hosts_matching(
        &self,
        sidecars: &[SidecarHost],
        pattern: &str,
    ) -> Result<BTreeSet<String>, Failure> {
        let parts = || pattern.split([',', ':']).map(str::trim).filter(|part| !part.is_empty());
        let is_filter = |part: &&str| part.starts_with(['!', '&']);
        let mut chosen = BTreeSet::new();
        // If every term has the prefix `!` or `&`, start with all hosts selected.
        if parts().all(|part| is_filter(&part)) {
            // `"$HOSTS,!db1"` must not select the other hosts if the variable is empty.
            if parts().count() < pattern.split([',', ':']).count() {
                let message = format!("--limit {pattern:?} has an empty term");
                return Err(Failure::usage(message, "name a node or group, or use the group all"));
            }
            chosen.extend(self.matching_term(sidecars, ALL)?);
        }
        for part in parts().filter(|part| !is_filter(part)) {
            chosen.extend(self.matching_term(sidecars, part)?);
        }
        for part in parts().filter(is_filter) {
            let matching_term = self.matching_term(sidecars, &part[1..])?;
            let keeps = part.starts_with('&');
            chosen.retain(|name| matching_term.contains(name) == keeps);
        }
        if chosen.is_empty() {
            let message = format!("--limit {pattern} selects no nodes");
            Err(Failure::new(Code::NotFound, message, "see the inventory for names and groups"))
        } else {
            Ok(chosen)
        }
    }

    fn matching_term(
        &self,
        sidecars: &[SidecarHost],
        part: &str,
    ) -> Result<BTreeSet<String>, Failure> {
        let glob = WildMatch::new(part);
        let fits = |(name, groups): &(&String, &BTreeSet<String>)| {
            part == ALL || glob.matches(name) || groups.iter().any(|group| glob.matches(group))
        };
        let nodes = self.nodes.iter().map(|node| (&node.name, &node.groups));
        let hosts = nodes.chain(sidecars.iter().map(|sidecar| (&sidecar.name, &sidecar.groups)));
        let found: BTreeSet<String> = hosts.filter(fits).map(|(name, _)| name.clone()).collect();
        if found.is_empty() {
            let names = self.nodes.iter().map(|node| node.name.as_str());
            let names = names.collect::<Vec<_>>().join(", ");
            let message = format!("--limit: \"{part}\" does not match any node or group");
            Err(Failure::new(Code::NotFound, message, format!("the nodes are {names}")))
        } else {
            Ok(found)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_ansibles() {
        let text = "all:\n  vars: {paxos_cluster: c, ansible_connection: local}\n  children:\n    \
                    east: {hosts: {db1: {paxos_id: 1, paxos_port: 1}, db2: {paxos_id: 2, \
                    paxos_port: 2}}}\n    \
                    west: {hosts: {db3: {paxos_id: 3, paxos_port: 3}, \
                    web1: {paxos_id: 4, paxos_port: 4}}}\n";
        let topology = Topology::of(text).unwrap();
        let table: [(&str, &[&str]); 11] = [
            ("db1", &["db1"]),
            ("db1,web1", &["db1", "web1"]),
            ("db1:db3", &["db1", "db3"]),
            ("east", &["db1", "db2"]),
            ("db*", &["db1", "db2", "db3"]),
            ("*1", &["db1", "web1"]),
            ("?*b2", &["db2"]),
            ("all,!west", &["db1", "db2"]),
            ("!db*", &["web1"]),
            ("db*,&west", &["db3"]),
            ("all", &["db1", "db2", "db3", "web1"]),
        ];
        for (pattern, expected) in table {
            let found = topology.hosts_matching(&[], pattern).unwrap();
            assert_eq!(found.iter().map(String::as_str).collect::<Vec<_>>(), expected, "{pattern}");
        }
        for unset in ["", " ", ",", ",!db1", ":&west"] {
            assert_eq!(topology.hosts_matching(&[], unset).unwrap_err().code, Code::Usage);
        }
        for typo in ["db9", "db1,eats", "east,&west", "!db9", "db1*1"] {
            assert_eq!(
                topology.hosts_matching(&[], typo).unwrap_err().code,
                Code::NotFound,
                "{typo}"
            );
        }
    }
}

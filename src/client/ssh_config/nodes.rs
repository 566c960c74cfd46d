//! Decides which hosts of an ssh_config are the nodes of the cluster.

use super::sections::{Fault, Location, Section, options_of};
use std::collections::BTreeSet;
use std::path::Path;

/// The names in the `Host` lines, without patterns, in the order of their first appearance.
#[derive(Default)]
pub(super) struct Names<'a> {
    /// The hosts whose `HostKeyAlias` has the form `NODE.CLUSTER.paxos`, like the principal in a
    /// node's host certificate.
    pub(super) nodes: Vec<&'a String>,
    /// The hosts without such an alias.
    pub(super) others: Vec<&'a String>,
}

/// The `HostKeyAlias` of a node.
struct Alias {
    cluster: String,
    at: Location,
}

fn alias_of(name: &str, sections: &[Section]) -> Option<Alias> {
    let setting = options_of(name, sections).find(|it| it.keyword == "hostkeyalias")?;
    let alias = setting.value().one;
    let mut labels = alias.rsplit('.');
    if labels.next() != Some("paxos") {
        return None;
    }
    Some(Alias { cluster: labels.next().unwrap_or_default().to_owned(), at: setting.at.clone() })
}

fn names_in(section: &Section) -> impl Iterator<Item = &String> {
    let names = section.patterns.iter().filter(|name| !name.contains(['*', '?', '!']));
    names.filter(|name| section.is_read_for(name))
}

/// Sorts the hosts into nodes and others.
///
/// A request must never fail over to another cluster, but an included file may be a personal
/// configuration that lists the nodes of several clusters. So if the main file has nodes, included
/// nodes of other clusters are ignored. If the main file has no nodes, all included nodes must
/// belong to one cluster.
pub(super) fn names<'a>(main_file: &Path, sections: &'a [Section]) -> Result<Names<'a>, Fault> {
    let mut seen = BTreeSet::new();
    let hosts = sections.iter().flat_map(names_in).filter(|name| seen.insert(*name));
    let hosts: Vec<_> = hosts.map(|name| (name, alias_of(name, sections))).collect();
    let aliases = hosts.iter().filter_map(|(_, alias)| alias.as_ref());
    let main_file_aliases = aliases.filter(|alias| *alias.at.path == *main_file);
    let mut clusters: BTreeSet<String> =
        main_file_aliases.map(|alias| alias.cluster.clone()).collect();
    let main_file_has_nodes = !clusters.is_empty();

    let mut names = Names::default();
    for (name, alias) in hosts {
        let Some(Alias { cluster, at }) = alias else {
            names.others.push(name);
            continue;
        };
        match clusters.first() {
            Some(_) if clusters.contains(&cluster) => names.nodes.push(name),
            Some(_) if main_file_has_nodes => {}
            Some(first) => {
                let reason = format!(
                    "the included files have nodes of the clusters {first} and {cluster}; use the \
                     ssh_config of one cluster"
                );
                return Err((at, reason));
            }
            None => {
                clusters.insert(cluster);
                names.nodes.push(name);
            }
        }
    }
    Ok(names)
}

//! Determines the inventory groups of each host, and the precedence of those groups' variables.
//!
//! The rules are the same as in Ansible. Every host is in the group `all`. A host that is in no
//! other group is also in `ungrouped`.
//!
//! If several groups of a host set the same variable, the most deeply nested group wins. At equal
//! depth, the group with the higher `ansible_group_priority` wins. If the priorities are equal too,
//! the group whose name sorts last wins.

use super::groups::Group;
use super::problem::Fault;
use std::collections::{BTreeMap, BTreeSet};

/// The implicit group that contains every host.
pub const ALL: &str = "all";

/// The implicit group of the hosts that have no group other than `all`.
pub const UNGROUPED: &str = "ungrouped";

/// The maximum nesting depth of groups, which equals the YAML parser's depth limit.
pub const GROUP_DEPTH_MAX: usize = super::yaml::DEPTH_MAX;

/// An error in the group hierarchy, with the name of the group that causes it.
type HierarchyError = (String, Fault);

/// The groups of every host.
#[derive(Debug, Default)]
pub struct HostGroups {
    /// Maps each host to its groups and their ancestors, from lowest to highest precedence. `all`
    /// is omitted.
    of: BTreeMap<String, Vec<String>>,
}

impl HostGroups {
    /// Computes the groups of every host, including the implicit group `ungrouped`.
    ///
    /// # Errors
    /// Fails if the groups form a cycle or are nested too deeply.
    pub(super) fn new(
        groups: &mut BTreeMap<String, Group>,
        hosts: &[String],
    ) -> Result<HostGroups, HierarchyError> {
        // For each host, the groups that list it directly.
        let mut direct: BTreeMap<&str, BTreeSet<String>> =
            hosts.iter().map(|host| (host.as_str(), BTreeSet::new())).collect();
        for (name, group) in groups.iter() {
            for host in &group.hosts {
                if let Some(direct) = direct.get_mut(host.as_str()) {
                    direct.insert(name.clone());
                }
            }
        }
        let mut order = GroupHierarchy::new(groups)?;

        // The groups that become children of `ungrouped`.
        let mut adopted = Vec::new();
        for host in hosts {
            let Some(direct) = direct.get_mut(host.as_str()) else { continue };
            let is_grouped = order.with_ancestors(direct).iter().any(|group| group != UNGROUPED);
            if is_grouped {
                direct.remove(UNGROUPED);
            } else if groups.contains_key(host) && !direct.contains(UNGROUPED) {
                // This host would normally be added to `ungrouped`. But if a group has the same
                // name as the host, Ansible adds that group to `ungrouped` instead. Reproduce this
                // quirk.
                adopted.push(host.clone());
            } else {
                direct.insert(UNGROUPED.to_owned());
            }
        }
        adopted.retain(|group| group != ALL && group != UNGROUPED);
        if !adopted.is_empty() {
            groups.entry(UNGROUPED.to_owned()).or_default().children.extend(adopted);
            order = GroupHierarchy::new(groups)?;
        }

        let sorted = |direct: &BTreeSet<String>| {
            let mut sorted: Vec<String> = order.with_ancestors(direct).into_iter().collect();
            let priority = |name: &String| groups.get(name).map_or(1, Group::priority);
            sorted.sort_by_key(|name| (order.depth(name), priority(name), name.clone()));
            sorted
        };
        let of = direct.iter().map(|(host, direct)| ((*host).to_owned(), sorted(direct)));
        Ok(HostGroups { of: of.collect() })
    }

    /// Returns a host's groups, from lowest to highest precedence.
    pub fn groups(&self, host: &str) -> &[String] {
        self.of.get(host).map_or(&[], Vec::as_slice)
    }

    /// Returns `all` and every group that contains at least one host.
    pub fn non_empty_groups(&self) -> BTreeSet<&str> {
        let groups = self.of.values().flatten().map(String::as_str);
        groups.chain([ALL]).collect()
    }
}

/// The depth and the ancestors of every group. `all` is not listed as an ancestor.
struct GroupHierarchy {
    depths: BTreeMap<String, usize>,
    ancestors: BTreeMap<String, BTreeSet<String>>,
}

impl GroupHierarchy {
    fn new(groups: &BTreeMap<String, Group>) -> Result<GroupHierarchy, HierarchyError> {
        // For each group that has not been visited, the number of its unvisited parents.
        let mut parents: BTreeMap<&str, usize> = groups.keys().map(|name| (&**name, 0)).collect();
        for child in groups.values().flat_map(|group| &group.children) {
            *parents.entry(child.as_str()).or_default() += 1;
        }
        let mut order = GroupHierarchy { depths: BTreeMap::new(), ancestors: BTreeMap::new() };
        let tops = parents.iter().filter(|(_, parents)| **parents == 0);
        let mut ready: Vec<&str> = tops.map(|(name, _)| *name).collect();
        // Visit the groups in topological order, so that each is processed once, after all its
        // parents.
        while let Some(name) = ready.pop() {
            parents.remove(name);
            let depth = order.depth(name);
            if depth > GROUP_DEPTH_MAX {
                let what = "levels of nested groups";
                return Err((name.to_owned(), Fault::Limit { what, max: GROUP_DEPTH_MAX }));
            }
            let mut above = order.ancestors.get(name).cloned().unwrap_or_default();
            if name != ALL {
                above.insert(name.to_owned());
            }
            for child in groups.get(name).into_iter().flat_map(|group| &group.children) {
                let deepest = order.depths.entry(child.clone()).or_default();
                *deepest = (*deepest).max(depth + 1);
                order.ancestors.entry(child.clone()).or_default().extend(above.iter().cloned());
                if let Some(left) = parents.get_mut(child.as_str()) {
                    *left -= 1;
                    if *left == 0 {
                        ready.push(child);
                    }
                }
            }
        }
        if parents.is_empty() {
            return Ok(order);
        }
        let name = group_in_cycle(groups, &parents);
        Err((name.clone(), Fault::GroupLoop(name)))
    }

    /// Returns the length of the longest path from `all` to the group.
    fn depth(&self, name: &str) -> usize {
        // Every other group is implicitly a child of `all`.
        let least = if name == ALL { 0 } else { 1 };
        self.depths.get(name).copied().unwrap_or(least).max(least)
    }

    fn with_ancestors(&self, direct: &BTreeSet<String>) -> BTreeSet<String> {
        let above = direct.iter().filter_map(|name| self.ancestors.get(name)).flatten();
        above.chain(direct).filter(|name| *name != ALL).cloned().collect()
    }
}

/// Returns a group that is part of a cycle.
///
/// `unsorted` holds the groups that the topological sort could not process. Each of them has a
/// parent in `unsorted`, so following parents must lead into a cycle.
fn group_in_cycle(groups: &BTreeMap<String, Group>, unsorted: &BTreeMap<&str, usize>) -> String {
    let mut parent_of: BTreeMap<&str, &str> = BTreeMap::new();
    for (name, group) in groups.iter().filter(|(name, _)| unsorted.contains_key(name.as_str())) {
        parent_of.extend(group.children.iter().map(|child| (child.as_str(), name.as_str())));
    }
    let mut name = unsorted.keys().next().copied().unwrap_or_default();
    for _ in 0..unsorted.len() {
        name = parent_of.get(name).copied().unwrap_or(name);
    }
    name.to_owned()
}

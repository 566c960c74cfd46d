//! Reports the names of variables and groups that are probably not what the user meant.

use super::groups::{Host, Tree};
use super::names::{PAXOS_PREFIX, misspelt, nearest};
use super::problem::Fault;
use super::sidecars::{self, SIDECARS};
use super::{ACCEPTORS, Checker, GROUPS, LEARNERS, PROPOSERS, VARIABLES, access, etcd_port};

impl Checker {
    /// Reports unknown or misspelt variable names and group names.
    pub(super) fn check_spelling(&mut self, tree: &Tree) {
        let ansible_variables: Vec<&str> = access::used_variables().collect();
        // These lists include the names for sidecars, but `misspelt` below is deliberately not
        // given those names. Otherwise it would reject a name such as `paxos-sidecars`, which
        // earlier releases accepted and an existing inventory may use for another purpose.
        let variables = [&VARIABLES[..], &sidecars::VARIABLES, &etcd_port::VARIABLES].concat();
        let groups = [&GROUPS[..], &[SIDECARS]].concat();
        for (name, file, line) in &tree.given {
            let meant = misspelt(name, &VARIABLES).or_else(|| misspelt(name, &ansible_variables));
            let is_unknown = name.starts_with(PAXOS_PREFIX) && !variables.contains(&name.as_str());
            if meant.is_some() || is_unknown {
                let nearest = meant.map(str::to_owned).or_else(|| nearest(name, &variables));
                let fault = Fault::UnknownVariable { name: name.clone(), nearest };
                self.problem((file.clone(), *line), fault);
            }
        }
        for (name, line) in &tree.groups {
            let meant = misspelt(name, &GROUPS);
            let is_unknown = name.starts_with(PAXOS_PREFIX) && !groups.contains(&name.as_str());
            if meant.is_some() || is_unknown {
                let nearest = meant.map(str::to_owned).or_else(|| nearest(name, &groups));
                let fault = Fault::UnknownGroup { name: name.clone(), nearest };
                self.problem((self.file.clone(), *line), fault);
            }
        }
    }

    /// Warns about a group such as `acceptors`, which lacks the prefix `paxos_`, unless its nodes
    /// are in the real role group too.
    pub(super) fn warn_about_plain_groups(&mut self, tree: &Tree, ours: &[&Host]) {
        for group in [PROPOSERS, ACCEPTORS, LEARNERS] {
            let plain = group.trim_start_matches(PAXOS_PREFIX);
            let lacks_role = |it: &&Host| it.groups.contains(plain) && !it.groups.contains(group);
            if let Some(line) = tree.groups.get(plain)
                && ours.iter().any(lacks_role)
            {
                let warning = format!("the group {plain} assigns no role; did you mean {group}?");
                self.warn((self.file.clone(), *line), warning);
            }
        }
    }
}

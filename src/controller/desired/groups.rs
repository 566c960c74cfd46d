//! Parses an Ansible inventory into hosts and groups, and resolves each host's variables.
//!
//! This module implements only Ansible's rules, and does not interpret the variables. It reads
//! only YAML inventories and does not expand templates. Each variable keeps its file and line for
//! error messages. Only `paxos_*` and `ansible_*` variables are kept, because the others are never
//! used and can be large.
//!
//! Variable precedence is the same as in Ansible, from lowest to highest:
//!
//! 1. The group `all` in the inventory file.
//! 2. Other groups in the inventory file, in the order defined in [`super::membership`].
//! 3. `group_vars/all`.
//! 4. Other files in `group_vars/`.
//! 5. The host in the inventory file.
//! 6. `host_vars/`.

use super::hosts::{self, HOSTS_MAX};
use super::membership::{ALL, HostGroups, UNGROUPED};
use super::names;
use super::problem::{Fault, Problem};
use super::yaml::{self, Entry, Form, Node, Scalar, Value};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The prefix of a file that is encrypted with `ansible-vault`.
pub const VAULT_MARK: &str = "$ANSIBLE_VAULT;";

/// The contents of all files of an inventory.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The path of the inventory file.
    pub file: PathBuf,
    /// The contents of the inventory file.
    pub text: String,
    /// The group name, path and contents of each file in `group_vars/`. For the same group, later
    /// files override earlier files.
    pub group_files: Vec<(String, PathBuf, String)>,
    /// The host name, path and contents of each file in `host_vars/`. For the same host, later
    /// files override earlier files.
    pub host_files: Vec<(String, PathBuf, String)>,
    /// The hosts and groups that Ansible has listed. If it is set, the texts above are not used.
    pub listed: Option<Tree>,
    pub origin: Origin,
}

/// Where an inventory's contents come from. The default describes plain YAML files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Origin {
    /// Whether reading the inventory runs `ansible-inventory`.
    pub needs_ansible: bool,
    /// Whether a program may have generated the contents. A missing host is then no sign that the
    /// operator wants it removed.
    pub is_dynamic: bool,
    /// Whether values may come from an encrypted file.
    pub has_vault: bool,
}

/// A variable's value and the location of its definition.
#[derive(Debug, Clone, PartialEq)]
pub struct Setting {
    /// The file that defines the variable.
    pub file: PathBuf,
    /// The line number of the definition.
    pub line: u64,
    /// The value.
    pub value: Value,
}

/// Variables by name. Values are reference-counted so that the hosts of a group can share them.
pub type Variables = BTreeMap<String, Arc<Setting>>;

/// A host with its resolved groups and variables.
#[derive(Debug, Clone, PartialEq)]
pub struct Host {
    /// The host's name in the inventory.
    pub name: String,
    /// The line on which the host first appears.
    pub line: u64,
    /// The host's variables, including those inherited from its groups.
    pub variables: Variables,
    /// The host's groups and their ancestors, excluding `all`.
    pub groups: BTreeSet<String>,
    /// Whether a group has the same name as the host. If so, Ansible assigns the host's variables
    /// to that group.
    pub is_group: bool,
}

/// A parsed inventory.
#[derive(Debug, Clone, Default)]
pub struct Tree {
    /// The hosts, in the order of the inventory file.
    pub hosts: Vec<Host>,
    /// Maps each group name to the line on which it first appears.
    pub groups: BTreeMap<String, u64>,
    /// The name, file and line of every variable definition, including definitions that apply to no
    /// host.
    pub given: Vec<(String, PathBuf, u64)>,
}

/// The variables defined directly for one group or host.
#[derive(Debug, Default)]
struct VariableScope {
    line: u64,
    variables: Variables,
    /// The variables from `group_vars/` or `host_vars/`. `variables` holds those from the inventory
    /// file itself.
    from_files: Variables,
}

/// A group as written in the inventory, before inheritance is resolved.
#[derive(Debug, Default)]
pub(super) struct Group {
    scope: VariableScope,
    priority: Option<i64>,
    pub(super) children: BTreeSet<String>,
    pub(super) hosts: BTreeSet<String>,
}

impl Group {
    /// Returns the group's priority. Among groups at the same depth, a higher priority takes
    /// precedence.
    pub(super) fn priority(&self) -> i64 {
        self.priority.unwrap_or(1)
    }
}

/// The variable that sets a group's priority. Ansible honours it only in the inventory file itself.
const PRIORITY: &str = "ansible_group_priority";

#[derive(Default)]
struct Reader {
    file: PathBuf,
    groups: BTreeMap<String, Group>,
    /// The hosts' names in the order of the file.
    order: Vec<String>,
    hosts: BTreeMap<String, VariableScope>,
    given: Vec<(String, PathBuf, u64)>,
    problems: Vec<Problem>,
}

/// Parses the inventory into hosts and groups. Returns a partial result together with any problems
/// found.
pub fn read(sources: &Sources) -> (Tree, Vec<Problem>) {
    if let Some(tree) = &sources.listed {
        return (tree.clone(), Vec::new());
    }
    let mut reader = Reader::new(sources);
    for (name, file, text) in &sources.group_files {
        if reader.groups.contains_key(name) {
            let content = reader.variables_file(file, text);
            let group = reader.groups.entry(name.clone()).or_default();
            group.scope.from_files.extend(content);
        }
    }
    for (name, file, text) in &sources.host_files {
        if reader.hosts.contains_key(name) {
            let content = reader.variables_file(file, text);
            reader.hosts.entry(name.clone()).or_default().from_files.extend(content);
        }
    }
    reader.finish()
}

/// Returns the names of the non-empty groups and the names of the hosts. These select the files to
/// read from `group_vars/` and `host_vars/`.
pub fn names_in(sources: &Sources) -> (Vec<String>, Vec<String>) {
    let mut reader = Reader::new(sources);
    let membership = HostGroups::new(&mut reader.groups, &reader.order).unwrap_or_default();
    (membership.non_empty_groups().into_iter().map(str::to_owned).collect(), reader.order)
}

impl Reader {
    /// Parses the inventory file, without `group_vars/` and `host_vars/`.
    fn new(sources: &Sources) -> Reader {
        let mut reader = Reader { file: sources.file.clone(), ..Reader::default() };
        reader.groups.insert(ALL.to_owned(), Group::default());
        reader.groups.insert(UNGROUPED.to_owned(), Group::default());
        match yaml::parse(&sources.text) {
            Err(error) => reader.problem(error.line, error.fault.into()),
            Ok(Node { value: Value::Map(entries), .. }) => {
                reader.check_duplicates(&entries, |_| true);
                for entry in &entries {
                    reader.group(&entry.key, entry.line, &entry.node);
                }
            }
            Ok(Node { value: Value::Null, .. }) => {}
            Ok(node) => reader.wrong_type(&node, "the inventory", "a mapping of groups"),
        }
        reader
    }

    fn problem(&mut self, line: u64, fault: Fault) {
        self.problems.push(Problem { file: self.file.clone(), line, fault });
    }

    fn wrong_type(&mut self, node: &Node, what: impl Into<String>, wanted: &'static str) {
        let fault = Fault::Shape { what: what.into(), found: node.value.kind(), wanted };
        self.problem(node.line, fault);
    }

    /// Reports each duplicate key for which `matters` returns true. Without this check, the later
    /// value would silently replace the earlier value.
    fn check_duplicates(&mut self, entries: &[Entry], matters: impl Fn(&str) -> bool) {
        let mut seen = BTreeSet::new();
        for entry in entries {
            if !seen.insert(&entry.key) && matters(&entry.key) {
                self.problem(entry.line, Fault::Twice(entry.key.clone()));
            }
        }
    }

    /// Returns the entries of a mapping. Treats null as an empty mapping, and reports any other
    /// type as a problem.
    fn entries<'a>(&mut self, node: &'a Node, what: &str) -> &'a [Entry] {
        match &node.value {
            Value::Map(entries) => entries,
            Value::Null => &[],
            _ => {
                self.wrong_type(node, what, "a mapping");
                &[]
            }
        }
    }

    /// Returns the entries of `hosts` or `children`. The value may be a mapping or a single name.
    fn members<'a>(&mut self, node: &'a Node, what: &str) -> Cow<'a, [Entry]> {
        if let Value::Scalar(Scalar { text, .. }) = &node.value {
            let nothing = Node { line: node.line, value: Value::Null };
            return vec![Entry { key: text.clone(), line: node.line, node: nothing }].into();
        }
        let entries = self.entries(node, what);
        self.check_duplicates(entries, |_| true);
        entries.into()
    }

    fn group(&mut self, name: &str, line: u64, node: &Node) {
        let group = self.groups.entry(name.to_owned()).or_default();
        if group.scope.line == 0 {
            group.scope.line = line;
        }
        let entries = self.entries(node, &format!("group {name}"));
        self.check_duplicates(entries, |_| true);
        let is_section = |key: &str| names::SECTIONS.contains(&key);
        let has_sections = entries.iter().any(|entry| is_section(&entry.key));
        for entry in entries {
            match entry.key.as_str() {
                "hosts" => self.hosts(name, &entry.node),
                "children" => self.children(name, &entry.node),
                "vars" => {
                    let what = format!("vars of group {name}");
                    for (variable, setting) in self.variables(&entry.node, &what) {
                        self.set(name, variable, setting);
                    }
                }
                // Ansible ignores unknown keys, and some inventories use such keys to hold YAML
                // anchors. So report an unknown key only if it looks like a misspelling of `hosts`,
                // `children` or `vars`, or like a variable that belongs under `vars`.
                key if names::is_section_typo(key) || has_sections && names::is_relevant(key) => {
                    let fault = Fault::GroupKey { group: name.to_owned(), key: key.to_owned() };
                    self.problem(entry.line, fault);
                }
                _ => {}
            }
        }
    }

    fn children(&mut self, name: &str, node: &Node) {
        for child in self.members(node, &format!("children of group {name}")).iter() {
            let group = self.groups.entry(name.to_owned()).or_default();
            group.children.insert(child.key.clone());
            self.group(&child.key, child.line, &child.node);
        }
    }

    fn hosts(&mut self, group: &str, node: &Node) {
        for entry in self.members(node, &format!("hosts of group {group}")).iter() {
            let variables = match &entry.node.value {
                // Ansible treats an empty string or an empty list as no variables.
                Value::Scalar(Scalar { text, .. }) if text.is_empty() => Variables::new(),
                Value::List(items) if items.is_empty() => Variables::new(),
                _ => self.variables(&entry.node, &format!("host {}", entry.key)),
            };
            let expanded = match hosts::expand(&entry.key) {
                Ok(expanded) if expanded.names.len() + self.order.len() > HOSTS_MAX => {
                    Err(Fault::TooManyHosts(HOSTS_MAX))
                }
                expanded => expanded,
            };
            match expanded {
                Ok(expanded) => self.add_hosts(group, entry.line, &expanded, &variables),
                Err(fault) => self.problem(entry.line, fault),
            }
        }
    }

    fn add_hosts(&mut self, group: &str, line: u64, hosts: &hosts::Hosts, variables: &Variables) {
        for name in &hosts.names {
            if !self.hosts.contains_key(name) {
                let mut host = VariableScope { line, ..VariableScope::default() };
                if let Some(port) = hosts.port {
                    let text = port.to_string();
                    let value = Value::Scalar(Scalar { text, form: Form::Plain });
                    let setting = Setting { file: self.file.clone(), line, value };
                    host.variables.insert("ansible_port".to_owned(), Arc::new(setting));
                }
                self.hosts.insert(name.clone(), host);
                self.order.push(name.clone());
            }
            self.groups.entry(group.to_owned()).or_default().hosts.insert(name.clone());
            for (variable, setting) in variables {
                self.set(name, variable.clone(), setting.clone());
            }
        }
    }

    /// Sets a variable on the group or host named `subject`. If both exist, the group gets the
    /// variable, as in Ansible.
    fn set(&mut self, subject: &str, variable: String, setting: Arc<Setting>) {
        let Some(group) = self.groups.get_mut(subject) else {
            let host = self.hosts.entry(subject.to_owned()).or_default();
            host.variables.insert(variable, setting);
            return;
        };
        if variable != PRIORITY {
            group.scope.variables.insert(variable, setting);
            return;
        }
        let (value, found) = match &setting.value {
            Value::Scalar(scalar) => (scalar.whole_or_truth(), scalar.text.clone()),
            Value::Null => return,
            other => (None, other.kind().to_owned()),
        };
        match value {
            Some(priority) => group.priority = Some(priority),
            None => {
                let fault = Fault::Value { variable, value: found, wanted: "a whole number" };
                self.problem(setting.line, fault);
            }
        }
    }

    fn variables(&mut self, node: &Node, what: &str) -> Variables {
        let mut variables = Variables::new();
        let entries = self.entries(node, what);
        self.check_duplicates(entries, names::is_relevant);
        for Entry { key, line, node } in
            entries.iter().filter(|entry| names::is_relevant(&entry.key))
        {
            self.given.push((key.clone(), self.file.clone(), *line));
            let setting =
                Setting { file: self.file.clone(), line: *line, value: node.value.clone() };
            variables.insert(key.clone(), Arc::new(setting));
        }
        variables
    }

    /// Parses a file from `group_vars/` or `host_vars/`.
    fn variables_file(&mut self, file: &Path, text: &str) -> Variables {
        let inventory = std::mem::replace(&mut self.file, file.to_owned());
        let variables = match yaml::parse(text) {
            Ok(node) => self.variables(&node, "the file"),
            Err(error) => {
                self.problem(error.line, error.fault.into());
                Variables::new()
            }
        };
        self.file = inventory;
        variables
    }

    fn finish(mut self) -> (Tree, Vec<Problem>) {
        let membership = match HostGroups::new(&mut self.groups, &self.order) {
            Ok(membership) => membership,
            Err((name, fault)) => {
                let line = self.groups.get(&name).map_or(0, |group| group.scope.line);
                self.problem(line, fault);
                return (Tree::default(), self.problems);
            }
        };
        let hosts = self.order.iter().map(|name| self.host(name, &membership)).collect();
        let lines = self.groups.iter().map(|(name, group)| (name.clone(), group.scope.line));
        (Tree { hosts, groups: lines.collect(), given: self.given }, self.problems)
    }

    /// Resolves a host's variables in the order of precedence that the module comment lists.
    fn host(&self, name: &str, membership: &HostGroups) -> Host {
        let groups = membership.groups(name);
        let names = std::iter::once(ALL).chain(groups.iter().map(String::as_str));
        let groups_of_host: Vec<&VariableScope> =
            names.filter_map(|group| self.groups.get(group)).map(|group| &group.scope).collect();
        let nothing = VariableScope::default();
        let own = self.hosts.get(name).unwrap_or(&nothing);
        let mut variables = Variables::new();
        let from_groups = groups_of_host.iter().map(|group| &group.variables);
        let from_files = groups_of_host.iter().map(|group| &group.from_files);
        for more in from_groups.chain(from_files).chain([&own.variables, &own.from_files]) {
            variables.extend(more.iter().map(|(name, setting)| (name.clone(), setting.clone())));
        }
        Host {
            name: name.to_owned(),
            line: own.line,
            variables,
            groups: groups.iter().cloned().collect(),
            is_group: self.groups.contains_key(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(text: &str) -> Sources {
        Sources { file: "i.yaml".into(), text: text.to_owned(), ..Sources::default() }
    }

    #[test]
    fn the_strongest_value_wins() {
        let text = "\
all:
  vars: {paxos_v: all, paxos_w: all}
  children:
    b:
      vars: {paxos_v: b}
      children:
        c:
          vars: {paxos_v: c}
          hosts:
            h1:
            h2: {paxos_v: own}
    a:
      vars: {paxos_v: a}
      hosts: {h1: , h3: }
";
        let mut all = sources(text);
        let value = |all: &Sources, host: &str, name: &str| {
            let (tree, problems) = read(all);
            assert_eq!(problems, []);
            let host = tree.hosts.iter().find(|found| found.name == host).unwrap();
            match &host.variables[name].value {
                Value::Scalar(scalar) => scalar.text.clone(),
                other => other.kind().to_owned(),
            }
        };
        assert_eq!(value(&all, "h1", "paxos_v"), "c");
        assert_eq!(value(&all, "h2", "paxos_v"), "own");
        assert_eq!(value(&all, "h3", "paxos_v"), "a");
        assert_eq!(value(&all, "h3", "paxos_w"), "all");
        let file = "paxos_w: file\npaxos_v: file".to_owned();
        all.group_files.push(("all".into(), "group_vars/all".into(), file));
        assert_eq!(value(&all, "h3", "paxos_w"), "file");
        all.host_files.push(("h2".into(), "host_vars/h2".into(), "paxos_v: host file".into()));
        assert_eq!(value(&all, "h2", "paxos_v"), "host file");
    }

    #[test]
    fn problems_have_their_line() {
        let table = [
            ("all:\n  host: {}\n", 2, "unexpected key"),
            ("all:\n  hosts: {}\n  ansible_user: ops\n", 3, "unexpected key"),
            ("all:\n  hosts: [a]\n", 2, "must be a mapping"),
            ("all:\n  hosts:\n    n[2:1]:\n", 3, "invalid host range"),
            ("all:\n  children: {a: {children: {b: {children: {a: }}}}}\n", 2, "descendant"),
            ("- a\n", 1, "must be a mapping"),
            ("all:\n  hosts: {a: b: c}\n", 2, "invalid YAML"),
            ("all:\n  hosts: {a: , a: }\n", 2, "duplicate key \"a\""),
        ];
        for (text, line, part) in table {
            let (_, problems) = read(&sources(text));
            let first = problems.first().map(|problem| (problem.line, problem.to_string()));
            let Some((at, message)) = first else { panic!("{text:?} was accepted") };
            assert_eq!((at, message.contains(part)), (line, true), "{text:?}: {message}");
        }
    }

    /// Ansible ignores unknown keys, so inventories use them for YAML anchors and custom data.
    #[test]
    fn keys_that_ansible_skips_are_skipped() {
        let text = "x-common: &c {ansible_user: ops}\nall: {hosts: {a: *c}, owner: ada}\n";
        let (tree, problems) = read(&sources(text));
        assert_eq!((problems, tree.hosts[0].variables.len()), (Vec::new(), 1));
    }
}

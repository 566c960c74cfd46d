//! Reads the JSON that `ansible-inventory --list` prints.
//!
//! Ansible has already resolved each host's variables, so only the groups are resolved here. The
//! JSON does not tell where a variable was defined, so errors give its host instead of a line.

use super::groups::{Group, Host, Setting, Tree, VAULT_MARK, Variables};
use super::hosts::HOSTS_MAX;
use super::membership::{ALL, HostGroups};
use super::names;
use super::problem::Fault;
use super::python_json;
use super::yaml::{Entry, Form, Node, Scalar, Value};
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value as Json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// What Ansible prints, from version 2.22, in place of any text that equals a value in a vault.
pub(super) const MASK: &str = "$REDACTED$";

#[derive(Deserialize)]
struct Listing {
    #[serde(rename = "_meta")]
    meta: Meta,
    #[serde(flatten)]
    groups: BTreeMap<String, ListedGroup>,
}

#[derive(Deserialize)]
struct Meta {
    hostvars: BTreeMap<String, HostVariables>,
}

/// The `paxos_*` and `ansible_*` variables of a host. The other values are skipped, so they take no
/// memory, and no limit on nesting applies to them.
#[derive(Default)]
struct HostVariables(Map<String, Json>);

impl<'de> Deserialize<'de> for HostVariables {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(HostVariables::default())
    }
}

impl<'de> Visitor<'de> for HostVariables {
    type Value = HostVariables;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the variables of a host")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        while let Some(name) = entries.next_key::<String>()? {
            if names::is_relevant(&name) {
                self.0.insert(name, entries.next_value()?);
            } else {
                entries.next_value::<IgnoredAny>()?;
            }
        }
        Ok(self)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListedGroup {
    #[serde(default)]
    hosts: Vec<Name>,
    #[serde(default)]
    children: Vec<Name>,
    #[serde(default)]
    vars: Map<String, Json>,
}

/// The name of a host or a group. Ansible wraps text from an untrusted source in an object.
#[derive(Deserialize)]
#[serde(untagged)]
enum Name {
    Plain(String),
    Unsafe {
        #[serde(rename = "__ansible_unsafe")]
        text: String,
    },
}

impl Name {
    fn text(&self) -> String {
        let (Name::Plain(text) | Name::Unsafe { text }) = self;
        text.clone()
    }
}

/// Returns whether `text` looks like the output of `ansible-inventory --list`. That output has the
/// key `_meta`, which no YAML inventory uses as a group name.
pub(super) fn is_listing(text: &str) -> bool {
    text.trim_start().starts_with('{') && text.contains("\"_meta\"")
}

/// Parses the listing of the inventory `file`.
pub(super) fn read(file: &Path, text: &str) -> Result<Tree, Fault> {
    let listing: Listing = serde_json::from_str(&python_json::to_standard(text))
        .map_err(|error| Fault::Listing(error.to_string()))?;
    if listing.groups.values().flat_map(|group| group.vars.keys()).any(|it| names::is_relevant(it))
    {
        let reason = "it has variables of groups, whose precedence only Ansible knows";
        return Err(Fault::Listing(reason.to_owned()));
    }

    let order = listing.hosts_in_order();
    if order.len() > HOSTS_MAX {
        return Err(Fault::TooManyHosts(HOSTS_MAX));
    }
    let mut groups = listing.hierarchy();
    let membership = HostGroups::new(&mut groups, &order).map_err(|(_, fault)| fault)?;
    let mut tree = Tree::default();
    tree.groups.extend(groups.into_keys().map(|name| (name, 0)));

    // Hosts share equal values, so that a mistake in a group's variable is reported only once.
    let mut settings: BTreeMap<(&String, String), Arc<Setting>> = BTreeMap::new();
    for name in order {
        let listed = listing.meta.hostvars.get(&name).into_iter().flat_map(|listed| &listed.0);
        let mut variables = Variables::new();
        for (variable, json) in listed {
            let setting = settings.entry((variable, json.to_string())).or_insert_with(|| {
                let file = format!("{} (host {})", file.display(), name.escape_debug());
                tree.given.push((variable.clone(), file.clone().into(), 0));
                Arc::new(Setting { file: file.into(), line: 0, value: value(json) })
            });
            variables.insert(variable.clone(), setting.clone());
        }
        let groups = membership.groups(&name).iter().cloned().collect();
        let is_group = tree.groups.contains_key(&name);
        tree.hosts.push(Host { name, line: 0, variables, groups, is_group });
    }
    Ok(tree)
}

impl Listing {
    /// Returns all hosts. The keys of the JSON are sorted, but its lists keep the order of the
    /// inventory.
    fn hosts_in_order(&self) -> Vec<String> {
        // Search depth-first, starting at `all`. The other groups wait lower on the stack, in case
        // they are not descendants of `all`.
        let mut pending = Vec::from_iter(self.groups.keys().rev().cloned());
        pending.push(ALL.to_owned());
        let mut visited = BTreeSet::new();
        let mut hosts = Vec::new();
        while let Some(name) = pending.pop() {
            if let Some(group) = self.groups.get(&name)
                && visited.insert(name)
            {
                hosts.extend(group.hosts.iter().map(Name::text));
                pending.extend(group.children.iter().rev().map(Name::text));
            }
        }
        hosts.extend(self.meta.hostvars.keys().cloned());
        let mut seen = BTreeSet::new();
        hosts.retain(|host| seen.insert(host.clone()));
        hosts
    }

    fn hierarchy(&self) -> BTreeMap<String, Group> {
        let mut groups: BTreeMap<String, Group> = BTreeMap::new();
        for (name, listed) in &self.groups {
            // An empty group appears only among the children of its parents.
            for child in &listed.children {
                groups.entry(child.text()).or_default();
            }
            let group = groups.entry(name.clone()).or_default();
            group.hosts.extend(listed.hosts.iter().map(Name::text));
            group.children.extend(listed.children.iter().map(Name::text));
        }
        groups
    }
}

/// Converts a value back to YAML. The JSON parser's nesting limit also bounds this recursion.
fn value(json: &Json) -> Value {
    let scalar = |text: &str, form| Value::Scalar(Scalar { text: text.to_owned(), form });
    let node = |json| Node { line: 0, value: value(json) };
    match json {
        Json::Null => Value::Null,
        // Ansible turns `off` into false. Some variables expect that word, and those that expect a
        // boolean accept it too.
        Json::Bool(false) => scalar("off", Form::Plain),
        Json::Bool(true) | Json::Number(_) => scalar(&json.to_string(), Form::Plain),
        Json::String(text) => scalar(text, Form::Quoted),
        Json::Array(items) => Value::List(items.iter().map(node).collect()),
        Json::Object(entries) if entries.contains_key("__ansible_vault") => {
            scalar(VAULT_MARK, Form::Vault)
        }
        Json::Object(entries) => match entries.get("__ansible_unsafe") {
            Some(text) => value(text),
            None => {
                let entries = entries.iter();
                Value::Map(
                    entries
                        .map(|(key, json)| Entry { key: key.clone(), line: 0, node: node(json) })
                        .collect(),
                )
            }
        },
    }
}

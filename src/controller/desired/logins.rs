//! Reads the inventory variables that let users access the cluster with credentials that they
//! already have: a Unix account on a host, or a certificate from their company's SSH CA.
//!
//! ```yaml
//! paxos_accounts: {"%ops": admin, deploy: "write:config/"}
//! paxos_user_cas:
//!   company: {key: "ssh-ed25519 AAAA…", principals: {sre: admin, dev: read}}
//! ```
//!
//! The accounts may differ between hosts, but all nodes must have the same CAs. An invalid entry
//! must cause an error, and must never be silently skipped.

use super::groups::{Host, Setting};
use super::people::have_same_value;
use super::problem::Fault;
use super::values::{FileLine, unusable};
use super::yaml::{Entry, Value};
use super::{Checker, NodeSpec};
use crate::host::Layout;
use paxos_ssh_interface::transport::pki::certify::PublicKey;
use paxos_ssh_interface::transport::pki::identity::is_person_name;
use paxos_ssh_interface::transport::pki::logins::{
    CaPrincipal, NONE, is_own_principal, is_verifiable,
};
use paxos_ssh_interface::transport::pki::rights::Rights;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const ACCOUNTS: &str = "paxos_accounts";
pub(super) const USER_CAS: &str = "paxos_user_cas";

const RIGHTS: &str = "admin, write, read, write:PREFIX, read:PREFIX, compact or backup, or a \
    comma-separated list of these";

/// The accounts that an entry of `paxos_accounts` applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grantee {
    User(String),
    Group(String),
    All,
}

impl Grantee {
    /// Parses the format produced by [`Grantee::to_text`].
    pub(crate) fn parse(text: &str) -> Option<Grantee> {
        match text.split_once(' ') {
            Some(("user", name)) => Some(Grantee::User(name.to_owned())),
            Some(("group", name)) => Some(Grantee::Group(name.to_owned())),
            _ => (text == "all").then_some(Grantee::All),
        }
    }

    /// Formats the value for a node's accounts file, as `user NAME`, `group NAME` or `all`.
    pub(crate) fn to_text(&self) -> String {
        match self {
            Grantee::User(name) => format!("user {name}"),
            Grantee::Group(name) => format!("group {name}"),
            Grantee::All => "all".to_owned(),
        }
    }

    /// Returns a copy in which the user or group name is replaced by `name`. `name` may also be a
    /// numeric UID or GID.
    pub(crate) fn with_name(&self, name: String) -> Grantee {
        match self {
            Grantee::User(_) => Grantee::User(name),
            Grantee::Group(_) => Grantee::Group(name),
            Grantee::All => Grantee::All,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Logins {
    /// The permissions of the Unix accounts on each node's host, by node name. `None` stands for
    /// the inventory value `none`, which is valid only for `*`. It stops accounts without any
    /// permission from querying the cluster's status, which they may do by default.
    pub(crate) accounts: BTreeMap<String, Vec<(Grantee, Option<Rights>)>>,
    pub user_cas: Vec<CaPrincipal>,
}

impl Checker {
    pub(super) fn logins(&mut self, hosts: &[&Host], nodes: &[NodeSpec]) -> Logins {
        let mut logins = Logins::default();

        let mut first: Option<&Host> = None;
        for (host, node) in hosts.iter().copied().zip(nodes) {
            let accounts = self.accounts(host);
            if matches!(node.layout, Layout::System { .. }) {
                logins.accounts.insert(host.name.clone(), accounts);
            } else if !accounts.is_empty() {
                self.warnings.push(format!(
                    "{ACCOUNTS} has no effect for {}: only a node installed by root serves the \
                     host's accounts",
                    host.name
                ));
            }
            match first {
                None => {
                    logins.user_cas = self.user_cas(host);
                    first = Some(host);
                }
                Some(first) if !have_same_value(first, host, USER_CAS) => {
                    let other_host = first.name.clone();
                    let variable = USER_CAS;
                    let fault = Fault::Differs { host: host.name.clone(), variable, other_host };
                    self.problem((self.file.clone(), host.line), fault);
                }
                Some(_) => {}
            }
        }
        logins
    }

    /// Returns the entries of a mapping, and reports duplicate keys as problems.
    pub(super) fn entries<'v>(
        &mut self,
        at: FileLine,
        what: &str,
        value: &'v Value,
    ) -> &'v [Entry] {
        let entries = match value {
            Value::Map(entries) => &entries[..],
            Value::Null => &[],
            other => {
                let what = what.to_owned();
                let found = other.kind();
                self.problem(at.clone(), Fault::Shape { what, found, wanted: "a mapping" });
                &[]
            }
        };
        let mut seen = BTreeSet::new();
        for entry in entries {
            if !seen.insert(&entry.key) {
                self.problem((at.0.clone(), entry.line), Fault::Twice(entry.key.clone()));
            }
        }
        entries
    }

    /// Reads a string or a list of strings. The items of a list are joined with commas.
    pub(super) fn joined_text(&mut self, at: &FileLine, what: &str, value: &Value) -> String {
        match value {
            Value::Scalar(scalar) => {
                if let Some(fault) = unusable(what, scalar) {
                    self.problem(at.clone(), fault);
                }
                scalar.text.trim().to_owned()
            }
            Value::List(items) => {
                let text = items.iter().map(|item| self.joined_text(at, what, &item.value));
                text.collect::<Vec<_>>().join(",")
            }
            Value::Null | Value::Map(_) => value.kind().to_owned(),
        }
    }

    pub(super) fn rights(&mut self, at: FileLine, what: &str, text: String) -> Rights {
        let rights = text.parse().unwrap_or_else(|_| {
            self.invalid(at.clone(), what, text, RIGHTS);
            Rights::default()
        });
        rights.warnings().iter().for_each(|warning| self.warn(at.clone(), warning));
        rights
    }

    fn accounts(&mut self, host: &Host) -> Vec<(Grantee, Option<Rights>)> {
        let Some(setting) = host.variables.get(ACCOUNTS) else { return Vec::new() };
        let Setting { file, line, value } = &**setting;
        let mut accounts = Vec::new();
        for Entry { key, line, node } in self.entries((file.clone(), *line), ACCOUNTS, value) {
            let at = (file.clone(), *line);
            let what = format!("{ACCOUNTS}: {key}");
            let name = key.strip_prefix('%').unwrap_or(key);
            if name.is_empty() || name.contains(|c: char| c.is_control() || ":/".contains(c)) {
                let wanted = "the name of an account, \"%GROUP\" or \"*\"";
                self.invalid(at.clone(), "a name in paxos_accounts", key.clone(), wanted);
            }
            let who = match key.as_str() {
                "*" => Grantee::All,
                _ if name == key => Grantee::User(name.to_owned()),
                _ => Grantee::Group(name.to_owned()),
            };
            let text = self.joined_text(&at, &what, &node.value);
            let is_none = who == Grantee::All && text == NONE;
            accounts.push((who, (!is_none).then(|| self.rights(at, &what, text))));
        }
        accounts
    }

    fn user_cas(&mut self, host: &Host) -> Vec<CaPrincipal> {
        let Some(setting) = host.variables.get(USER_CAS) else { return Vec::new() };
        let Setting { file, line, value } = &**setting;
        let mut all: Vec<CaPrincipal> = Vec::new();
        for entry in self.entries((file.clone(), *line), USER_CAS, value) {
            let at = (file.clone(), entry.line);
            let listed = self.user_ca(&at, entry).unwrap_or_default();
            let has_key = |it: &&CaPrincipal| listed.iter().any(|new| new.key == it.key);
            if let Some(other) = all.iter().find(has_key) {
                let what = format!("{USER_CAS}: {}", entry.key);
                let value = other.ca.clone();
                self.invalid(
                    at,
                    &what,
                    format!("the key of {value}"),
                    "a different key for each name",
                );
            }
            all.extend(listed);
        }
        all
    }

    fn user_ca(
        &mut self,
        at: &FileLine,
        Entry { key: ca, node, .. }: &Entry,
    ) -> Option<Vec<CaPrincipal>> {
        let what = format!("{USER_CAS}: {ca}");
        if !is_person_name(ca) {
            let wanted = "letters, digits and . _ @ + -";
            self.invalid(at.clone(), "a name in paxos_user_cas", ca.clone(), wanted);
        }
        let parts = self.entries(at.clone(), &what, &node.value);
        let part = |name: &str| parts.iter().find(|part| part.key == name);
        // The mapping must have exactly these two entries.
        let (Some(key), Some(principals), 2) = (part("key"), part("principals"), parts.len())
        else {
            let found = parts.iter().map(|part| part.key.as_str()).collect::<Vec<_>>().join(", ");
            self.invalid(at.clone(), &what, found, "a mapping with key and principals");
            return None;
        };
        let key =
            self.ca_key((at.0.clone(), key.line), &format!("{what}: key"), &key.node.value)?;

        let at = (at.0.clone(), principals.line);
        let what = format!("{what}: principals");
        let mut listed = Vec::new();
        for Entry { key: principal, line, node } in
            self.entries(at.clone(), &what, &principals.node.value)
        {
            let at = (at.0.clone(), *line);
            let is_forbidden = |c: char| c.is_whitespace() || c.is_control() || "*?".contains(c);
            if principal.is_empty()
                || principal.contains(is_forbidden)
                || is_own_principal(principal)
            {
                let wanted = "exact names without spaces or wildcards that do not start with \
                    node:, person: or right:";
                self.invalid(at.clone(), &what, principal.clone(), wanted);
            }
            let what = format!("{what}: {principal}");
            let text = self.joined_text(&at, &what, &node.value);
            let ca = ca.clone();
            let principal = principal.clone();
            let rights = self.rights(at, &what, text);
            listed.push(CaPrincipal { ca, principal, rights, key: key.clone() });
        }
        if listed.is_empty() {
            self.invalid(at, &what, String::new(), "a mapping from principals to their rights");
        }
        Some(listed)
    }

    /// Parses a CA's public key, which may have the `cert-authority` prefix used in
    /// `authorized_keys`. Errors do not show the value, because it might be a private key.
    fn ca_key(&mut self, at: FileLine, what: &str, value: &Value) -> Option<PublicKey> {
        let text = self.joined_text(&at, what, value);
        let line = text.strip_prefix("cert-authority ").unwrap_or(&text);
        let bare = line.split_whitespace().take(2).collect::<Vec<_>>().join(" ");
        match (PublicKey::from_openssh(&bare), bare.split(' ').next().unwrap_or_default()) {
            (Ok(key), _) if is_verifiable(&key) && !super::people::is_ml_dsa(&key) => {
                return Some(key);
            }
            (Ok(_), kind) | (_, kind @ ("ssh-rsa" | "ssh-dss")) => {
                let wanted = "Ed25519, ECDSA, or RSA with 2,048 to 8,192 bits";
                self.invalid(at, what, kind.to_owned(), wanted);
            }
            _ => {
                let wanted = "the line from the CA's .pub file, with an Ed25519, ECDSA or RSA key";
                self.invalid(at, what, "something else".to_owned(), wanted);
            }
        }
        None
    }
}

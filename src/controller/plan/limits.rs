//! Warns about quotas and rate limits that will probably never apply.
//!
//! Such settings are still deployed, because they may be intentional. For example:
//!
//! - A quota's key prefix contains `*`, which is not a wildcard. But a key may really contain `*`.
//! - A rate limit is for an unknown tenant (user). But the tenant may get a certificate later, or
//!   may have one from another operator.

use crate::desired::sidecars::{SidecarSpec, key_name};
use crate::desired::{Desired, tuning};
use crate::facts::found::Facts;
use crate::keys::OPERATOR;
use paxos_ssh_interface::command::show::escape::one_line;
use paxos_ssh_interface::command::words::grammar::nearest;
use paxos_ssh_interface::transport::pki::logins::account_user;
use paxos_ssh_interface::wire::client_request::{LOCAL, Tenant, person_name};
use paxos_ssh_server::config::tenant_name::{company_user, resolve_escaped, resolve_literal};
use std::collections::BTreeSet;

pub(super) fn warnings(desired: &Desired, facts: &Facts) -> Vec<String> {
    let names = |setting: &str| -> BTreeSet<String> {
        let nodes = desired.topology.nodes.iter();
        nodes.flat_map(|node| tuning::entries(&node.tuning, setting)).map(|it| it.0).collect()
    };
    let known = KnownTenants::new(desired, facts);
    let quotas = names("quotas").into_iter().filter_map(|prefix| quota_warning(&prefix));
    let rates = names("limits").into_iter().filter_map(|name| known.warning(&name));
    quotas.chain(rates).map(|text| format!("warning: {}", one_line(&text))).collect()
}

fn quota_warning(prefix: &str) -> Option<String> {
    let (start, _) = prefix.split_once('*')?;
    Some(format!(
        "the quota for \"{prefix}\" may never apply: * is not a wildcard; did you mean the prefix \
         \"{start}\"?"
    ))
}

fn users_of(sidecar: &SidecarSpec) -> impl Iterator<Item = &str> {
    sidecar.etcd.users.iter().flatten().map(|(name, _)| name.as_str())
}

/// The tenants that the inventory and the keys directory define.
struct KnownTenants<'a> {
    desired: &'a Desired,
    /// The names that can log in to a node, except for Unix accounts and users of a company CA.
    logins: BTreeSet<String>,
}

impl<'a> KnownTenants<'a> {
    fn new(desired: &'a Desired, facts: &Facts) -> KnownTenants<'a> {
        let people = facts.issued_names.iter().chain(desired.people.iter().map(|it| &it.name));
        let mut logins: BTreeSet<_> = people.map(|name| person_name(name).to_owned()).collect();
        logins.extend([OPERATOR, LOCAL].map(str::to_owned));
        logins.extend(desired.sidecars.iter().map(|it| key_name(&it.host.name)));
        logins.extend(desired.topology.nodes.iter().map(|it| format!("node:{}", it.id.0)));
        KnownTenants { desired, logins }
    }

    /// Returns a warning if `name` matches no known tenant. The name may be ambiguous: for example,
    /// a backslash may be literal or start an escape sequence. There is no warning if any of the
    /// interpretations matches.
    fn warning(&self, name: &str) -> Option<String> {
        let mut reason = "the user's name is too long";
        for tenant in resolve_escaped(name).into_iter().chain(resolve_literal(name)) {
            // Return without a warning as soon as one interpretation has no problem.
            reason = self.problem(&tenant)?;
        }
        let advice = match self.suggestion(name) {
            Some(meant) => format!("did you mean \"{meant}\"?"),
            None => paxos_hint!("use the name that \"{}\" shows", "users"),
        };
        Some(format!("the rate limit for \"{name}\" may never apply: {reason}; {advice}"))
    }

    /// Returns the reason why `tenant` probably does not exist.
    fn problem(&self, tenant: &Tenant) -> Option<&'static str> {
        let login = &*tenant.certificate;
        if tenant.to_string().contains('*') {
            return Some("* is not a wildcard");
        }
        if Tenant::of(&tenant.certificate, tenant.user.as_ref()) != *tenant {
            return Some("a client on a node's host has no sidecar users");
        }
        if let Some((ca, key_id)) = company_user(login) {
            if self.desired.logins.user_cas.iter().all(|it| it.ca != ca) {
                return Some("paxos_user_cas has no such CA");
            }
            let is_encoded = key_id.chars().all(|it| it.is_alphanumeric() || it.is_ascii_graphic());
            return (!is_encoded).then_some("the key ID must be percent-encoded");
        }
        if let Some(account) = login.strip_prefix("unix:") {
            let uid = account.split_once('@').and_then(|(uid, _)| uid.parse().ok());
            let mut nodes = self.desired.topology.nodes.iter();
            let exists =
                uid.is_some_and(|uid| nodes.any(|it| account_user(uid, &it.name) == login));
            return (!exists).then_some("an account is written unix:UID@NODE, with a numeric UID");
        }
        if !self.logins.contains(login) {
            return Some("neither the inventory nor the keys directory has such a certificate");
        }
        // A tenant may be a user who connects through a sidecar. Such a user can be checked only if
        // the sidecar is in the inventory, which lists its users. Otherwise, report no problem.
        let sidecar = self.desired.sidecars.iter().find(|it| key_name(&it.host.name) == login)?;
        let user = tenant.user.as_ref()?.as_str();
        users_of(sidecar).all(|it| it != user).then_some("paxos_sidecar_users has no such user")
    }

    /// Returns the known tenant that `name` abbreviates or misspells.
    fn suggestion(&self, name: &str) -> Option<String> {
        for sidecar in &self.desired.sidecars {
            let host = &sidecar.host.name;
            let is_meant = |user: &&str| name == *user || name == format!("via:{host}/{user}");
            if let Some(user) = users_of(sidecar).find(is_meant) {
                return Some(format!("via:{}/{user}", key_name(host)));
            } else if name == host {
                return Some(key_name(host));
            }
        }
        if name.contains(':') {
            return None;
        }
        let logins = self.logins.iter().map(String::as_str);
        nearest(name, logins).map(str::to_owned)
    }
}

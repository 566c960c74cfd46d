//! Plans changes to the nodes' access lists: people, Unix accounts and external user CAs.
//!
//! An invalid inventory entry is reported and skipped, and the other changes are still made. The
//! same deployment may be removing another user's access, and a typo must not delay that.

use crate::desired::Desired;
use crate::desired::logins::Grantee;
use crate::facts::access::{AccessLists, AccountIds};
use crate::facts::found::{Facts, NodeFacts};
use crate::host::found::FileState;
use paxos_ssh_interface::transport::pki::certify::{PublicKey, print, public_line};
use paxos_ssh_interface::transport::pki::identity::ListedKey;
use paxos_ssh_interface::transport::pki::logins::{CaPrincipal, NONE};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::{BTreeMap, BTreeSet};

/// The access lists to install on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Access {
    pub lists: AccessLists,
    /// Whether `lists` still contains account names that have to be resolved to UIDs and GIDs. The
    /// `paxos` binary on the host performs this lookup, so the binary must be installed first.
    pub has_names: bool,
    pub changes: Vec<Change>,
}

/// One change to display in a plan.
///
/// For a change of access, `who` is a person, account, principal or sidecar, and `before` and
/// `after` are the old and new permissions. For a changed setting, `who` is the setting's name, and
/// `before` and `after` are the old and new values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub who: String,
    pub before: Option<String>,
    pub after: Option<String>,
}

/// Maps each grantee to their permissions.
pub(super) type Grants = BTreeMap<String, String>;

pub(super) fn changes(before: &Grants, after: &Grants) -> Vec<Change> {
    let all = BTreeSet::from_iter(before.keys().chain(after.keys())).into_iter().map(|who| {
        let [before, after] = [before, after].map(|grants| grants.get(who).cloned());
        Change { who: who.clone(), before, after }
    });
    all.filter(|change| change.before != change.after).collect()
}

/// Returns the permissions that `lists` grant. The name of a person or principal in the result
/// includes a key fingerprint. Replacing a key therefore appears as a change in the plan, even if
/// the permissions stay the same.
fn grants(lists: &AccessLists, numbers: Option<&AccountIds>) -> Grants {
    let mut grants = Grants::new();
    let mut grant = |who: String, permissions: String| {
        grants
            .entry(who)
            .and_modify(|all| *all = format!("{all},{permissions}"))
            .or_insert(permissions);
    };
    for person in lists.people.lines().filter_map(|line| ListedKey::parse(line).ok()?) {
        grant(
            format!("person {} ({})", person.name, print(&person.key)),
            person.rights.to_string(),
        );
    }
    for entry in lists.user_cas.lines().flat_map(CaPrincipal::parse_all).flatten() {
        let who =
            format!("principal {} of CA {} ({})", entry.principal, entry.ca, print(&entry.key));
        grant(who, entry.rights.to_string());
    }
    // The lists hold numeric IDs. Show an account by its name, if `numbers` has that name.
    let names = BTreeMap::from_iter(numbers.into_iter().flatten().map(|(name, id)| (id, name)));
    for (who, permissions) in lists.accounts() {
        let who = match names.get(&who).copied().unwrap_or(&who) {
            Grantee::User(name) => format!("account {name}"),
            Grantee::Group(name) => format!("group {name}"),
            Grantee::All => "all accounts".to_owned(),
        };
        grant(who, permissions.to_owned());
    }
    grants
}

/// Returns the lists that all nodes share. Adds an error to `faults` for each skipped entry.
pub(super) fn of_cluster(
    desired: &Desired,
    facts: &Facts,
    faults: &mut Vec<Failure>,
) -> AccessLists {
    let people = desired.people.iter().flat_map(|person| person.line()).map(|line| line + "\n");
    let mut lists = AccessLists { people: people.collect(), ..AccessLists::default() };
    for CaPrincipal { ca, principal, rights: permissions, key } in &desired.logins.user_cas {
        if facts.own_cas.iter().map(PublicKey::key_data).any(|own| own == key.key_data()) {
            let message = format!("{ca} in paxos_user_cas is a CA of this cluster");
            let hint = "remove it from the inventory; its certificates are already accepted";
            faults.push(Failure::new(Code::Internal, message, hint));
        } else {
            lists.user_cas +=
                &format!("{ca} {principal} {permissions} {}\n", public_line(key).trim_end());
        }
    }
    faults.dedup();
    lists
}

/// Returns the access lists to install on a node: the cluster-wide `lists`, plus the node's own
/// Unix accounts. Returns `None` if the node already has these lists.
pub(super) fn of_node(
    desired: &Desired,
    (node, found): (&str, &NodeFacts),
    mut lists: AccessLists,
    faults: &mut Vec<Failure>,
) -> Option<Access> {
    for (who, permissions) in desired.logins.accounts.get(node).into_iter().flatten() {
        let permissions = permissions.as_ref().map_or(NONE.to_owned(), ToString::to_string);
        lists.accounts += &format!("{} {permissions}\n", who.to_text());
    }
    // `found.accounts` is `None` if the host's binary cannot look up accounts. If this deployment
    // replaces that binary, the names are resolved afterwards. Otherwise, if there is no successful
    // lookup, the installed list of accounts is kept.
    let numbers = found.accounts.iter().flatten().next();
    faults.extend(found.accounts.clone().and_then(Result::err));
    let has_names = found.accounts.is_none() && found.executable != FileState::Same;
    if !has_names {
        let resolved =
            numbers.map(|numbers| resolve_accounts(&lists, &found.lists, node, numbers, faults));
        lists.accounts = resolved.unwrap_or_else(|| found.lists.accounts.clone());
    }
    (lists != found.lists).then(|| {
        let changes = changes(&grants(&found.lists, numbers), &grants(&lists, numbers));
        Access { lists, has_names, changes }
    })
}

/// Returns the account list with names resolved to UIDs and GIDs.
///
/// A name may fail to resolve just because LDAP is down, and that account should keep its access.
/// The list that is currently `installed` on the node contains only IDs, so it does not show which
/// entry belongs to the unresolved name. This function therefore keeps every installed entry that
/// could belong to that name. Such an entry meets both of these conditions:
///
/// * Its permissions equal those configured for the unresolved name.
/// * No other name has resolved to its ID.
pub(crate) fn resolve_accounts(
    lists: &AccessLists,
    installed: &AccessLists,
    node: &str,
    numbers: &AccountIds,
    faults: &mut Vec<Failure>,
) -> String {
    let mut text = String::new();
    let resolved_ids = BTreeSet::from_iter(numbers.values());
    let mut unclaimed =
        Vec::from_iter(installed.accounts().filter(|(id, _)| !resolved_ids.contains(id)));
    for (who, permissions) in lists.accounts() {
        if let Some(number) = numbers.get(&who) {
            text += &format!("{} {permissions}\n", number.to_text());
        } else if let Grantee::User(name) | Grantee::Group(name) = &who {
            let kept = unclaimed.extract_if(.., |(id, installed_permissions)| {
                // A user's name can match only a UID, and a group's name only a GID.
                let is_same_kind = id.with_name(name.clone()) == who;
                is_same_kind && *installed_permissions == permissions
            });
            text.extend(kept.map(|(number, _)| format!("{} {permissions}\n", number.to_text())));
            let kind = if matches!(who, Grantee::User(_)) { "account" } else { "group" };
            let message = format!("{node}: its host has no {kind} {name:?}");
            let hint = "correct paxos_accounts (write a group as \"%GROUP\"), or create the user \
                or group on the host";
            faults.push(Failure::new(Code::Internal, message, hint));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_name_keeps_its_number_and_holds_back_no_removal() {
        let list = |text: &str| AccessLists { accounts: text.to_owned(), ..AccessLists::default() };
        let installed = list("user 1 admin\nuser 2 admin\nuser 3 read\n");
        let numbers = [(Grantee::User("bob".into()), Grantee::User("2".into()))].into();
        let mut faults = Vec::new();
        let text =
            resolve_accounts(&list("user ann admin\n"), &installed, "n1", &numbers, &mut faults);
        let shown = changes(&grants(&installed, Some(&numbers)), &grants(&list(&text), None));
        assert_eq!((&*text, faults.len()), ("user 1 admin\n", 1));
        assert_eq!(Vec::from_iter(shown.iter().map(|it| &it.who)), ["account 3", "account bob"]);
    }
}

//! Plans the deployment steps for sidecars. These steps run after the steps for nodes, and a
//! problem with a sidecar never prevents a node from being deployed.

use super::access::{Change, Grants, changes};
use super::blocker::Blocker;
use super::step::{Action, Plan, SidecarAction, Step};
use crate::desired::sidecars::{SIDECARS, SidecarSpec};
use crate::facts::found::Facts;
use crate::facts::old_releases::why_too_old;
use crate::facts::sidecar_files::{SidecarFacts, setup};
use crate::facts::sidecar_ports::PortSettings;
use crate::host::sidecar::call::SidecarState;
use crate::host::sidecar::copies::{CLIENT_CA, CLIENT_CRL};
use crate::host::sidecar::paths::TOKEN;
use paxos_ssh_interface::files::yaml;
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// Adds the steps that deploy the sidecars in `specs`, and the steps that remove all other
/// sidecars.
pub(super) fn add_sidecars(specs: &[SidecarSpec], facts: &Facts, plan: &mut Plan) {
    let unknown = facts.sidecars.iter().filter_map(|observed| observed.as_ref().err().cloned());
    plan.blockers.extend(unknown.map(|failure| Blocker::Skipped(None, failure)));
    let specs = BTreeMap::from_iter(specs.iter().map(|spec| (&*spec.host.name, spec)));
    let all = facts.sidecars.iter().flatten().map(|it| (it, specs.get(it.sidecar.name())));
    // Plan removals first, because a new sidecar may reuse a removed sidecar's port or directory.
    for (observed, _) in all.clone().filter(|(_, spec)| spec.is_none()) {
        remove(observed, plan);
    }
    plan.notes.extend(facts.unknown_sidecars.iter().cloned());
    for (observed, spec) in all {
        let first_step = plan.steps.len();
        if let Some(Err(mut failure)) = spec.map(|spec| deploy(observed, spec, plan)) {
            // If the error prevents a reduction of the sidecar's permissions, report that its old
            // certificates are still valid.
            let mut added = plan.steps.iter().skip(first_step).filter_map(Step::of_sidecar);
            let revokes = added.any(|(_, action)| *action == SidecarAction::RevokeOld);
            if observed.is_narrowed && !observed.has_lost_access && !revokes {
                failure = observed.sidecar.not_narrowed(failure);
            }
            plan.blockers.push(Blocker::Skipped(None, failure));
        }
        if spec.is_some() {
            warn_about_cas(observed, plan);
        }
    }
}

/// Adds a warning for each TLS client CA whose certificate restricts which clients the sidecar can
/// accept.
///
/// If the restriction excludes all clients, every plan shows the warning. Otherwise the warning is
/// shown only when the sidecar's binary or setup changes. That case arises from X.509 path length
/// constraints, which are common and only exclude clients with long certificate chains.
fn warn_about_cas(observed: &SidecarFacts, plan: &mut Plan) {
    let Ok(found) = &observed.found else { return };
    let wanted = observed.program.1.as_ref().ok().map(|program| &program.sum);
    let changes =
        !found.is_current || (found.program.as_ref() != wanted && observed.kept_binary.is_none());
    for warning in found.ca_warnings.iter().filter(|it| it.refuses_all || changes) {
        let name = observed.sidecar.name();
        plan.notes.push(format!("sidecar {}: warning: {}", name, warning.message));
    }
}

fn step(observed: &SidecarFacts, action: SidecarAction, changes: Vec<Change>) -> Step {
    let sidecar = &observed.sidecar;
    Step::of(Action::Sidecar(sidecar.clone().into(), action, changes), sidecar.name())
}

/// Returns the change, if any, to the permissions in the sidecar's certificate.
fn permission_changes(observed: &SidecarFacts, rights: Option<&Rights>) -> Vec<Change> {
    // Take the current permissions from the certificate on the host, if possible. Our keys
    // directory may be outdated, because another copy of the directory may have issued that
    // certificate.
    let installed =
        observed.found.as_ref().ok().and_then(|found| observed.sidecar.rights_in(&found.files));
    let current = installed.as_ref().or(observed.rights.as_ref());
    let [before, after] = [current, rights].map(|it| it.map(Rights::to_string));
    let who = format!("sidecar {}", observed.sidecar.name());
    Vec::from_iter((before != after).then_some(Change { who, before, after }))
}

/// Returns the error for a problem that only removing and reinstalling the sidecar can fix.
fn must_be_reinstalled(observed: &SidecarFacts, why: &str) -> Failure {
    let name = observed.sidecar.name();
    let copy = match observed.sidecar.record {
        Some(_) => "",
        None => "with the copy of the keys directory that installed it, ",
    };
    let hint = format!(
        "{copy}take {name} out of the group {SIDECARS} and deploy; then put it back and deploy \
         again, which gives it a new key and token"
    );
    Failure::new(Code::BadSettings, format!("sidecar {name}: {why}"), hint)
}

/// Adds the steps that bring one sidecar up to date. Some steps may be added despite an error.
fn deploy(observed: &SidecarFacts, spec: &SidecarSpec, plan: &mut Plan) -> Result<(), Failure> {
    let name = observed.sidecar.name();
    let paths = &observed.sidecar.paths;
    let refused = |why: &str| Err(must_be_reinstalled(observed, why));
    if spec.host.directory != paths.directory {
        let directory = paths.settings_directory();
        return refused(&format!("cannot move it from {} to a new directory", directory.display()));
    }
    let found = observed.found.clone()?;
    if observed.has_lost_access {
        return refused("its certificate is revoked");
    }
    let setup = setup(paths, spec);
    let rights = &spec.rights;

    // After an error such as an invalid TLS file, the sidecar is not restarted. The error is only
    // returned at the end, so that the plan still revokes the access of users who were removed from
    // the inventory.
    let fault = found.fault(name);
    let sends = fault.is_none() && needs_program(observed, found.program.as_ref())?;
    let starts = fault.is_none() && (found.pid.is_none() || sends || !found.is_current);
    // If an error prevents the restart, do not add permissions to the sidecar's certificate. The
    // sidecar keeps its old settings, so clients that the new settings exclude would get those
    // permissions too. Removing permissions is always allowed.
    let may_change = fault.is_none() || observed.rights.iter().all(|old| old.covers(&spec.rights));
    // `is_narrowed` means that an existing certificate of the sidecar has more permissions than the
    // inventory grants. The sidecar then gets a new certificate, and the old ones are revoked.
    let differs = observed.is_narrowed || observed.rights.as_ref() != Some(&spec.rights);
    let certifies = may_change && (!observed.is_certified || differs);
    let refuses_keys = found.report.as_ref().is_some_and(|report| report.refuses_keys);
    let installs = certifies || !observed.has_files || refuses_keys;

    // The plan shows each change of access at the step that makes it: `at_install` when the
    // certificate is installed, `at_once` when the existing etcd users are updated without a
    // restart, and `at_start` when the sidecar starts with its new settings.
    let at_install =
        if certifies { vec![] } else { permission_changes(observed, observed.rights.as_ref()) };
    let settings = found.settings.as_deref().unwrap_or_default();
    let installed = |users| grants(settings, found.group(), users);
    let users = remaining_users(&found.users, &setup.users);
    let at_once = changes(&installed(&found.users), &installed(&users));
    let wanted = grants(&setup.settings, setup.group.as_deref(), &setup.users);
    let mut at_start = changes(&installed(&users), &wanted);
    at_start.extend(changed_trust_files(&found));
    if found.is_current {
        at_start.clear();
    }
    if starts && found.changes_group(&setup) {
        plan.notes.extend(token_note(observed, settings));
    }

    let mut add = |is_due: bool, action, changes| {
        plan.steps.extend(is_due.then(|| step(observed, action, changes)))
    };
    add(!at_once.is_empty(), SidecarAction::SetUsers(users.unwrap_or_default()), at_once);
    add(sends, SidecarAction::SendProgram(observed.program.0.clone()), vec![]);
    add(
        certifies,
        SidecarAction::Certify(rights.clone()),
        permission_changes(observed, Some(rights)),
    );
    add(installs, SidecarAction::Install { reload: !starts }, at_install);
    add(starts, SidecarAction::Start { setup, runs: found.pid.is_some() }, at_start);
    add(certifies && observed.is_narrowed, SidecarAction::RevokeOld, vec![]);

    let trouble = found.report.map_or(Some("it does not respond".to_owned()), |it| it.trouble);
    if let Some(why) = trouble
        && !starts
        && !installs
    {
        plan.notes.push(format!("sidecar {name} is running, but serves no requests: {why}"));
    }
    fault.map_or(Ok(()), Err)
}

/// Returns the changes to the files that decide which client certificates the sidecar accepts.
fn changed_trust_files(found: &SidecarState) -> impl Iterator<Item = Change> {
    let changed = found.copies.iter().filter(|copy| copy.differs);
    changed.filter(|copy| [CLIENT_CA, CLIENT_CRL].contains(&&*copy.name)).map(|copy| {
        let after = Some(format!("a new copy of {}", copy.source.display()));
        Change { who: copy.name.clone(), before: None, after }
    })
}

/// Returns a note that tells the operator whether changing the sidecar's Unix group replaces its
/// access token. Returns `None` if the installed `settings` use no token.
fn token_note(observed: &SidecarFacts, settings: &str) -> Option<String> {
    let name = observed.sidecar.name();
    let file = PortSettings::parse(settings).token_file?;
    let is_replaced = observed.sidecar.paths.file(TOKEN).to_str() == Some(&file);
    Some(if is_replaced {
        format!(
            "sidecar {name} gets a new token because its group changes. The old token stops \
             working; clients must read the new one from {file}"
        )
    } else {
        format!(
            "sidecar {name} keeps its token, which members of its previous group may know. \
             Write a new token to {file}"
        )
    })
}

fn parse(users: &Option<String>) -> BTreeMap<String, Map<String, Value>> {
    users.as_ref().and_then(|text| yaml::deserialize(text).ok()).unwrap_or_default()
}

/// Returns the `installed` list of etcd users, reduced to the users that are also in the
/// inventory's list, `wanted`. Each user gets the permissions from the inventory, but keeps the
/// installed password.
fn remaining_users(installed: &Option<String>, wanted: &Option<String>) -> Option<String> {
    let mut users = parse(installed);
    let wanted = parse(&wanted.clone().or(installed.clone()));
    users.retain(|name, _| wanted.contains_key(name));
    for (name, user) in &mut users {
        user.insert("rights".to_owned(), wanted[name]["rights"].clone());
    }
    installed.as_ref().map(|_| format!("{:#}\n", json!(users)))
}

/// Returns the access that a sidecar grants with these settings, Unix group and users.
fn grants(settings: &str, group: Option<&str>, users: &Option<String>) -> Grants {
    let settings = PortSettings::parse(settings);
    let plain_ports = settings.plain_ports();
    let proof = if settings.token_file.is_some() { " with the token" } else { "" };
    // With a list of users, access is shown per user instead of per port.
    let port = if users.is_none() { settings.etcd_listen } else { None };
    let all = [
        (port.map(|at| format!("clients at {at}{proof}")), "the sidecar's rights"),
        (group.map(|group| format!("group {group}")), "the sidecar's rights"),
        (settings.etcd_client_ca.map(|_| "clients without a certificate".into()), "refused"),
        (settings.etcd_client_cert_auth.map(|_| "logins by certificate".into()), "refused"),
        (settings.etcd_client_crl.map(|_| "revoked certificates".into()), "refused"),
    ];
    let all = all.into_iter().filter_map(|(who, rights)| Some((who?, rights.to_owned())));
    let users = parse(users).into_iter().filter_map(|(name, user)| {
        let proof = if user.contains_key("password_file") { "" } else { " by certificate" };
        Some((format!("user {name}{proof}"), user.get("rights")?.as_str()?.to_owned()))
    });
    all.chain(plain_ports).chain(users).collect()
}

/// Returns whether the binary must be uploaded. `sum` is the checksum of the installed binary, if
/// there is one.
fn needs_program(observed: &SidecarFacts, sum: Option<&String>) -> Result<bool, Failure> {
    let program = observed.program.1.clone()?;
    if let Some(why) = why_too_old(&program.version) {
        let message = format!("sidecar {}: its binary {why}", observed.sidecar.name());
        return Err(Failure::new(Code::BadSettings, message, "set paxos_binary to a newer binary"));
    }
    Ok(sum != Some(&program.sum) && observed.kept_binary.is_none())
}

/// Plans a sidecar's removal. If its host is unreachable, its certificates are still revoked now,
/// and a later deployment deletes its files.
fn remove(observed: &SidecarFacts, plan: &mut Plan) {
    match &observed.found {
        Ok(found) => {
            let settings = found.settings.as_deref().unwrap_or_default();
            let before = grants(settings, found.group(), &found.users);
            let withdrawn = changes(&before, &Grants::new());
            plan.steps.push(step(observed, SidecarAction::Remove, withdrawn));
        }
        Err(Failure { message, .. }) if !observed.sidecar.has_login() => plan.notes.push(format!(
            "{message}, so it is revoked, but not uninstalled; to uninstall it, deploy with that \
             copy"
        )),
        Err(Failure { message, .. }) => plan.notes.push(format!(
            "{message}; a later deploy removes it. If the host is gone for good, delete {} once \
             its certificates are revoked",
            observed.record.display()
        )),
    }
    if observed.needs_revocation {
        plan.steps.push(step(observed, SidecarAction::Revoke, permission_changes(observed, None)));
    }
}

//! Converts etcd's users and roles into the user list of a *sidecar*, the proxy that serves etcd's
//! API after a migration. Also checks whether a sidecar would accept the clients' certificates.
//!
//! The conversion never grants more access than etcd does. A permission without an exact equivalent
//! is omitted, and a comment in the output explains why.

use super::source::{Source, read_error};
use paxos_ssh_interface::command::show::escape::{one_line, printable};
use paxos_ssh_interface::command::words::recipe::EtcdSource;
use paxos_ssh_interface::wire::client_request::KeyRange;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::etcd::members::{USER_BYTES_MAX, USERS_MAX};
use paxos_ssh_server::etcd::messages::{Empty, NameList, Named, Permission, Role};
use paxos_ssh_server::etcd::status::{Status, UNAVAILABLE};
use paxos_ssh_server::etcd::tls::{self, Pem};
use paxos_ssh_server::etcd::x509::CertFields;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;

/// The values of `Permission::kind`.
const READ: i32 = 0;
const WRITE: i32 = 1;
const READ_WRITE: i32 = 2;

const HEAD: &str = "# Users are not imported. These lines are for the file of --etcd-users; add a\n\
                    # password_file for each user that has a password.";

/// Converts an etcd permission into sidecar syntax, such as `read:/a/`. The error explains why
/// there is no exact equivalent.
fn convert_permission(Permission { kind, key, range_end }: &Permission) -> Result<String, String> {
    let left_out = |why: &str| {
        let end = if range_end.is_empty() { "" } else { "\" up to \"" };
        format!("left out \"{}{end}{}\": {why}", printable(key), printable(range_end))
    };
    let verb = match *kind {
        READ => "read",
        READ_WRITE => "write",
        _ => return Err(left_out("write-only permissions are not supported")),
    };
    // This range is etcd's notation for all keys.
    if matches!((&key[..], &range_end[..]), ([] | [0], [0])) {
        return Ok(verb.to_owned());
    }
    if KeyRange::Prefix(key).end().as_deref() != Some(range_end) {
        return Err(left_out("permissions apply to prefixes, and this is not a prefix"));
    }
    let kind = if key.ends_with(b"/") { "" } else { "-prefix" };
    let grant = str::from_utf8(key).map(|prefix| format!("{verb}{kind}:{prefix}")).ok();
    let grant = grant
        .filter(|grant| !grant.contains(|c: char| c == ',' || c.is_whitespace() || c.is_control()));
    grant.ok_or_else(|| left_out("a permission's prefix must be text without spaces or commas"))
}

/// Returns whether the key range of `outer` contains that of `inner`. In etcd, an empty `range_end`
/// means a single key, and a `range_end` of one zero byte means no upper bound.
fn includes(outer: &Permission, inner: &Permission) -> bool {
    let is_endless = |it: &Permission| *it.range_end == [0];
    let covers_start = outer.key <= inner.key || *outer.key == [0];
    let covers_end = if inner.range_end.is_empty() {
        outer.key == inner.key || is_endless(outer) || inner.key < outer.range_end
    } else {
        is_endless(outer) || (!is_endless(inner) && inner.range_end <= outer.range_end)
    };
    covers_start && covers_end
}

/// Upgrades `permission` to read-write if another permission in `all` grants the missing kind of
/// access to the same keys. For example, an etcd user may get read access to a prefix from one
/// role, and write access from another.
fn combined(permission: &Permission, all: &[Permission]) -> Permission {
    let missing_kind = if permission.kind == READ { WRITE } else { READ };
    let has_both = all
        .iter()
        .any(|it| [missing_kind, READ_WRITE].contains(&it.kind) && includes(it, permission));
    Permission { kind: if has_both { READ_WRITE } else { permission.kind }, ..permission.clone() }
}

/// The result of converting etcd's users.
#[derive(Default)]
pub(super) struct Users {
    /// The contents of the sidecar's users file, or `None` if etcd has no users.
    pub(super) text: Option<String>,
    /// The permissions of each user, by user name.
    pub(super) permissions: BTreeMap<String, String>,
    /// Whether some users or permissions could not be converted.
    pub(super) is_partial: bool,
}

/// Reads etcd's users and their roles, and converts them.
async fn list(source: &Source<'_>) -> Result<Users, Status> {
    let users: NameList = source.request("/etcdserverpb.Auth/UserList", &Empty {}).await?;
    let mut lines = Vec::new();
    let [name_max, rights_max] = USER_BYTES_MAX;
    let mut listed = BTreeMap::new();
    if users.names.len() > USERS_MAX {
        lines.push(format!("# A sidecar supports at most {USERS_MAX} users: remove the others."));
    }
    for name in users.names {
        let user = Named { name };
        let mut grants = BTreeSet::new();
        let shown = json!(user.name);
        let roles: NameList = source.request("/etcdserverpb.Auth/UserGet", &user).await?;
        let mut all = Vec::new();
        for name in roles.names {
            if name == "root" {
                grants.extend(["write", "compact"].map(String::from));
                continue;
            }
            let role: Role = source.request("/etcdserverpb.Auth/RoleGet", &Named { name }).await?;
            all.extend(role.perm);
        }
        for permission in &all {
            match convert_permission(&combined(permission, &all)) {
                Ok(grant) => _ = grants.insert(grant),
                Err(why) => lines.push(format!("# {shown}: {why}")),
            }
        }
        lines.push(match Vec::from_iter(grants).join(",") {
            rights if rights.is_empty() => format!("# {shown} has no permissions"),
            rights if user.name.len() > name_max || rights.len() > rights_max => {
                format!("# {shown} is left out: its name or its permissions are too long")
            }
            rights => {
                listed.insert(user.name, rights.clone());
                format!("{shown}: {{rights: {}}}", json!(rights))
            }
        });
    }
    let text = lines.iter().fold(HEAD.to_owned(), |all, line| all + "\n" + &one_line(line));
    Ok(Users {
        text: (!lines.is_empty()).then_some(text),
        // Each converted user has one line. Every other line reports an omission.
        is_partial: lines.len() > listed.len(),
        permissions: listed,
    })
}

pub(super) async fn report(source: &Source<'_>) -> Result<Users, Failure> {
    match list(source).await {
        Err(status) if status.code == UNAVAILABLE => Err(read_error(source.plan, &status)),
        Err(status) if status == Status::DENIED => {
            let text = "# Users are not imported. Only etcd's root may list them.".to_owned();
            Ok(Users { text: Some(text), is_partial: true, ..Users::default() })
        }
        // Ignore other errors, because some etcd-compatible servers do not implement users.
        listed => Ok(listed.unwrap_or_default()),
    }
}

/// Checks the certificates in `--client-certs`, and returns one report line for each. Fails if a
/// sidecar would refuse any of them.
pub(super) fn check_certificates(plan: &EtcdSource) -> Result<String, Failure> {
    let Some((file, authorities)) = plan.clients.as_ref().zip(plan.authorities.as_ref()) else {
        return Ok(String::new());
    };
    let hint = "fix that before the migration; --cacert must also contain the clients' CAs";
    let refused = |why| Failure::new(Code::BadSettings, why, hint);
    let verifier = Pem::read(authorities).and_then(|file| tls::client_verifier(&file, None));
    let verifier = verifier.map_err(refused)?;
    let certificates = Pem::read(file).and_then(|file| file.certificates()).map_err(refused)?;
    let mut lines = String::new();
    let mut faults = Vec::new();
    for certificate in &certificates {
        let Some(facts) = CertFields::of(certificate) else { continue };
        // Skip CA certificates, recognised by having issued another certificate in the file.
        if certificates
            .iter()
            .filter_map(|other| CertFields::of(other))
            .any(|it| facts.is_issuer_of(&it))
        {
            continue;
        }
        let name = facts.common_name.unwrap_or_default();
        let name = format!("the certificate of \"{}\"", printable(name.as_bytes()));
        match verifier.verify_client_cert(certificate, &certificates, UnixTime::now()) {
            _ if facts.has_short_key() => {
                faults.push(format!("{name} has an RSA key below 2,048 bits"))
            }
            Ok(_) => lines += &format!("\n{name} would be accepted"),
            Err(error) => {
                faults.push(format!("{name} {}", tls::fault(&error).unwrap_or(error.to_string())));
            }
        }
    }
    if faults.is_empty() { Ok(lines) } else { Err(refused(faults.join("; and "))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_equivalents_are_converted() {
        for (kind, key, end, expected) in [
            (READ, "/a/", "/a0", Some("read:/a/")),
            (READ_WRITE, "/a", "/b", Some("write-prefix:/a")),
            (READ_WRITE, "\0", "\0", Some("write")),
            (1, "/a/", "/a0", None),
            (READ, "/a", "", None),
            (READ, "/a", "/c", None),
            (READ, "/a", "\0", None),
            (READ, "a,admin", "a,admio", None),
        ] {
            let permission = Permission { kind, key: key.into(), range_end: end.into() };
            assert_eq!(convert_permission(&permission).ok().as_deref(), expected, "{permission:?}");
        }
    }
}

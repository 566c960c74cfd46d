//! Loads the users of the etcd API from a file, and reloads the file while the sidecar runs:
//!
//! ```yaml
//! patroni: {rights: "write:/service/", password_file: /etc/patroni/etcd-password}
//! kube-apiserver-etcd-client: {rights: "write:/registry/,write-prefix:compact_rev_key,compact"}
//! ```
//!
//! A client that logs in with a password receives a [login token](super::tokens). The token grants
//! nothing by itself: each call runs with the permissions that the user has at that sidecar and at
//! that moment.
//!
//! If a password file cannot be read, that user cannot log in with a password. The exception is
//! when the sidecar is out of file descriptors or memory: then the previous password stays valid.

use super::Etcd;
use super::tokens::Password;
use crate::etcd::members::USERS_MAX;
use crate::etcd::status::Status;
use crate::sidecar::token;
use arc_swap::ArcSwap;
use paxos_ssh_interface::command::show::escape::one_line;
use paxos_ssh_interface::files::encoding;
use paxos_ssh_interface::files::yaml::{self, Entry, Value};
use paxos_ssh_interface::log::info;
use paxos_ssh_interface::transport::pki::delegation::Delegation;
use paxos_ssh_interface::wire::error::{Code, Failure};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// What a valid login token stands for.
#[derive(Clone)]
pub(super) struct Login {
    /// The API handle that runs calls with the user's permissions.
    pub(super) etcd: Arc<Etcd>,
    pub(super) password: Arc<Password>,
}

/// How often the files are reloaded. This bounds the delay before a changed password or permission
/// takes effect.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before an invalid password file is read a second time, in case it was only partly
/// written.
const REREAD_DELAY: Duration = Duration::from_millis(200);

/// The entries of the users file by user name. Each has the permissions, the password file, and the
/// line number.
type Entries = BTreeMap<String, (Delegation, Option<PathBuf>, String)>;

/// A user's permissions and credentials, as loaded from the files.
#[derive(PartialEq)]
struct UserEntry {
    delegation: Delegation,
    /// `None` if the user can only authenticate with a certificate.
    password: Option<Arc<Password>>,
}

/// All users by name, each with the API handle that serves their calls.
type UserMap = BTreeMap<String, (UserEntry, Arc<Etcd>)>;

pub(super) struct Users {
    file: PathBuf,
    etcd: Arc<Etcd>,
    all: ArcSwap<UserMap>,
}

/// Parses an entry into the user's permissions and the path of the password file.
fn parse(Entry { key, node, .. }: &Entry) -> Result<(Delegation, Option<PathBuf>), String> {
    let Value::Map(fields) = &node.value else {
        return Err("expected {rights: RIGHTS} or {rights: RIGHTS, password_file: FILE}".to_owned());
    };
    let mut rights = None;
    let mut file = None;
    for field in fields {
        let target = match field.key.as_str() {
            "rights" if rights.is_none() => &mut rights,
            "password_file" if file.is_none() => &mut file,
            _ => return Err("only rights and password_file are allowed, once each".to_owned()),
        };
        let Value::Scalar(scalar) = &field.node.value else {
            return Err(format!("{} must be a string", field.key));
        };
        *target = Some(scalar.text.as_str());
    }
    let rights = rights.unwrap_or_default().parse().map_err(|error| format!("{error}"))?;
    Ok((Delegation::new(key, rights)?, file.map(PathBuf::from)))
}

fn unusable(file: &Path, why: &dyn std::fmt::Display) -> Failure {
    let message = format!("cannot load the users from {}: {why}", file.display());
    let hint = "write NAME: {rights: RIGHTS, password_file: FILE} for each user";
    Failure::new(Code::BadSettings, one_line(&message), hint)
}

async fn read(file: &Path) -> Result<Entries, Failure> {
    let unusable = |why: &dyn std::fmt::Display| unusable(file, why);
    let path = file.to_owned();
    let text = tokio::task::spawn_blocking(move || encoding::read_to_string(&path)).await;
    let text = text.map_err(|error| unusable(&error))?.map_err(|error| unusable(&error))?;
    let parsed = yaml::parse(&text);
    let parsed = parsed.map_err(|it| unusable(&format!("line {}: {}", it.line, it.fault)))?;
    let entries = match parsed.value {
        Value::Map(entries) if entries.len() <= USERS_MAX => entries,
        // Reject an empty file, because it may be in the middle of being rewritten.
        Value::Null => return Err(unusable(&"the file is empty; write {} to allow no users")),
        _ => return Err(unusable(&format!("expected a mapping of at most {USERS_MAX} users"))),
    };
    let mut users = BTreeMap::new();
    for entry in &entries {
        let at = |why: &str| unusable(&format!("line {}: {why}", entry.line));
        let (delegation, password_file) = parse(entry).map_err(|why| at(&why))?;
        // A relative path is resolved against the directory of the users file.
        let password_file = password_file.map(|path| file.with_file_name("").join(path));
        let listed = (delegation, password_file, entry.line.to_string());
        if users.insert(entry.key.clone(), listed).is_some() {
            return Err(at("this name is listed twice"));
        }
    }
    Ok(users)
}

/// Reads the password files, and returns the users with their passwords. If any file is
/// unusable, also returns the first error.
async fn with_passwords(
    entries: &Entries,
    before: &UserMap,
) -> (BTreeMap<String, UserEntry>, Option<String>) {
    let mut users = BTreeMap::new();
    let mut fault = None;
    for (name, (delegation, password_file, line)) in entries {
        let mut listed = UserEntry { delegation: delegation.clone(), password: None };
        if let Some(path) = password_file {
            match token::read_secret(path).await {
                Ok(secret) => {
                    listed.password = Some(Password::new(Some(delegation), secret).into())
                }
                Err(why) => {
                    let is_transient = matches!(
                        Errno::from_io_error(&why),
                        Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM)
                    );
                    if is_transient {
                        // Keep the previous password, unless the permissions have changed. The new
                        // permissions may be meant only for a new password.
                        let same = before.get(name).filter(|(it, _)| it.delegation == *delegation);
                        listed.password = same.and_then(|(it, _)| it.password.clone());
                    }
                    // Do not log the path. An operator may have put the password itself into
                    // `password_file` by mistake.
                    fault.get_or_insert(format!("line {line}: cannot use password_file: {why}"));
                }
            }
        }
        users.insert(name.clone(), listed);
    }
    (users, fault)
}

impl Users {
    /// Loads the users. Also returns a future that reloads the files until the sidecar stops.
    pub(super) async fn open(
        file: PathBuf,
        etcd: Arc<Etcd>,
    ) -> Result<(Arc<Users>, impl Future<Output = ()>), Failure> {
        let entries = read(&file).await?;
        let (listed, fault) = with_passwords(&entries, &UserMap::new()).await;
        if let Some(why) = fault {
            return Err(unusable(&file, &why));
        }
        let users = Arc::new(Users { file, etcd, all: ArcSwap::default() });
        users.install(listed);
        Ok((Arc::clone(&users), async move { users.keep_reloading(entries).await }))
    }

    async fn keep_reloading(&self, mut entries: Entries) {
        let Etcd { metrics, stop, .. } = &*self.etcd;
        let mut report_users = metrics.reloads("users", "keeping the previous users");
        let mut report_passwords =
            metrics.reloads("passwords", "that user cannot log in by password until this is fixed");
        while stop.run_until_cancelled(sleep(RELOAD_INTERVAL)).await.is_some() {
            report_users(
                read(&self.file).await.map(|new| entries = new).err().map(|it| it.message),
            );
            let (mut listed, mut fault) = with_passwords(&entries, &self.all.load_full()).await;
            if fault.is_some() {
                sleep(REREAD_DELAY).await;
                (listed, fault) = with_passwords(&entries, &self.all.load_full()).await;
            }
            self.install(listed);
            report_passwords(fault.map(|why| one_line(&format!("{}, {why}", self.file.display()))));
        }
    }

    /// Installs a new user list. Cancels the calls of users whose entry changed, and closes the
    /// connections of users who were removed.
    fn install(&self, listed: BTreeMap<String, UserEntry>) {
        let before = self.all.load_full();
        let mut all = UserMap::new();
        let is_kept = |name: &String| listed.get(name) == before.get(name).map(|(it, _)| it);
        if before.keys().chain(listed.keys()).all(is_kept) {
            return;
        }
        let outdated: Vec<_> = before.iter().filter(|(name, _)| !is_kept(name)).collect();

        for (name, listed) in listed {
            let kept = before.get(&name).filter(|(known, _)| *known == listed);
            let removed = before.get(&name).map(|(_, it)| it.removed.clone()).unwrap_or_default();
            let etcd = kept
                .map(|(_, etcd)| Arc::clone(etcd))
                .unwrap_or_else(|| Arc::new(self.etcd.for_user(&listed.delegation, removed)));
            all.insert(name, (listed, etcd));
        }
        info!(file = %self.file.display(), users = all.len(), "loaded the users");
        self.all.store(Arc::new(all));

        for (name, (_, etcd)) in outdated {
            etcd.revoked.cancel();
            if self.named(name).is_none() {
                etcd.removed.cancel();
            }
        }
    }

    pub(super) fn named(&self, name: &str) -> Option<Arc<Etcd>> {
        self.all.load().get(name).map(|(_, etcd)| Arc::clone(etcd))
    }

    /// Returns the API handle and the password of the user whose login token is `given`.
    pub(super) async fn with_login(&self, given: &[u8]) -> Result<Option<Login>, Status> {
        for (listed, etcd) in self.all.load_full().values() {
            if let Some(password) = &listed.password
                && password.has_token(&self.etcd.cluster, given).await?
            {
                return Ok(Some(Login { etcd: Arc::clone(etcd), password: Arc::clone(password) }));
            }
        }
        Ok(None)
    }
}

//! Authorizes client requests. Permissions (rights) are checked before anything is proposed, read
//! or returned.
//!
//! A client is identified either by its SSH credentials or, on a local socket, by its Unix account.
//! The permissions of Unix accounts come from `paxos_accounts` in the inventory, the YAML file from
//! which the cluster is deployed.

use crate::node::state::caller::Caller;
use paxos_ssh_core::store::leases::holders::Visibility;
use paxos_ssh_core::store::leases::scope::{LoginName, Scope};
use paxos_ssh_core::store::range::{KeyRange, RangeRead};
use paxos_ssh_core::store::request::{Part, Request};
use paxos_ssh_core::store::tenant::{LOCAL, Tenant, person_name};
use paxos_ssh_core::store::txn::{Op, Txn};
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::command::show::history::user_text;
use paxos_ssh_interface::command::words::recipe::Recipe;
use paxos_ssh_interface::command::words::verb::{SnapshotCommand, Verb};
use paxos_ssh_interface::recipes::remainder::as_search;
use paxos_ssh_interface::transport::pki::delegation::Delegation;
use paxos_ssh_interface::transport::pki::identity::{Principal, is_person_name};
use paxos_ssh_interface::transport::pki::logins::AccountAccess;
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::Arc;

/// A client's identity and permissions. Dropping the last clone marks the client as disconnected.
#[derive(Debug, Clone)]
pub struct Access {
    name: Arc<str>,
    grant: Grant,
    guard: Arc<DisconnectGuard>,
    /// For a local Unix account: its UID, and the permissions that the inventory grants it.
    account: Option<Arc<(u32, AccountAccess)>>,
}

/// The identity of a client on a local socket.
#[derive(Default)]
pub(crate) struct LocalClient {
    /// The login name that the client has reported, or the name of a sidecar's user.
    pub(crate) login: Option<LoginName>,
    /// The UID and its permissions. `None` for root and the node's own account, which are
    /// unrestricted.
    pub(crate) account: Option<(u32, AccountAccess)>,
}

#[derive(Debug)]
struct DisconnectGuard(Caller);

impl Drop for DisconnectGuard {
    fn drop(&mut self) {
        self.0.leave();
    }
}

#[derive(Debug, Clone)]
enum Grant {
    /// Full access, for root and the node's own account on this host. They could read the node's
    /// files anyway.
    Everything,
    /// The permissions granted to the client's key or account.
    Rights(Rights),
    /// For other nodes. They normally use the peer protocol; as clients they may only view the
    /// cluster's status.
    Nothing,
}

impl Access {
    /// Returns the access of an authenticated client.
    pub fn of(principal: &Principal) -> Access {
        Access::of_local(principal, LocalClient::default())
    }

    /// Returns the access of a proxy (such as a sidecar) that has logged in as `principal` and acts
    /// on behalf of `user`. A permission applies only if both the proxy and the user have it.
    pub(super) fn for_user(principal: &Principal, user: Delegation) -> Access {
        let mut principal = principal.clone();
        if let Principal::Person { rights, .. } = &mut principal {
            *rights = rights.common_with(&user.rights);
        }
        Access::of_local(&principal, LocalClient { login: Some(user.user), account: None })
    }

    pub(crate) fn of_local(principal: &Principal, client: LocalClient) -> Access {
        let (name, grant) = match principal {
            Principal::Local => (LOCAL.to_owned(), Grant::Everything),
            Principal::Node { id } => (format!("node:{}", id.0), Grant::Nothing),
            Principal::Person { name, rights, .. } => {
                (person_name(name).to_owned(), Grant::Rights(rights.clone()))
            }
        };
        // `writable` is `None` for all keys. `visibility` limits what is shown about lease holders.
        let reader =
            |readable: Option<Vec<KeyRange>>| Visibility::Reader(readable.as_ref().map(Scope::of));
        let (writable, visibility) = match &grant {
            Grant::Rights(rights) if !rights.admin() => {
                (rights.writable(), reader(rights.readable()))
            }
            Grant::Everything | Grant::Rights(_) => (None, Visibility::Admin),
            Grant::Nothing => (Some(Vec::new()), Visibility::Nothing),
        };
        let caller = Caller::with_visibility(&name, client.login, writable.as_deref(), visibility);
        let name = Arc::clone(caller.user());
        let account = client.account.map(Arc::new);
        Access { name, grant, guard: Arc::new(DisconnectGuard(caller)), account }
    }

    pub(super) fn is_local(&self) -> bool {
        self.account.is_some() || matches!(self.grant, Grant::Everything)
    }

    /// Checks whether a local Unix account may run a command.
    ///
    /// Some commands do not check permissions themselves. Without this check, every account on the
    /// host could run them. An account that is not listed in the inventory may run only the
    /// commands that the `match` below allows.
    pub(super) fn allow_verb(&self, verb: &Verb) -> Result<(), Failure> {
        use Verb::{Data, Health, Help, Leader, Members, Probe, Status, Version};
        let Some((_, allowance)) = self.account.as_deref() else { return Ok(()) };
        let may_write = self.may(Rights::may_write_any);
        let permission = match (allowance, verb) {
            // Reject an import at once if the account has no write permission at all. The per-key
            // check runs only after the input has been read, and until then the import could hold
            // one of the node's few permits for large imports.
            (_, Verb::Recipe(Recipe::Import { .. }, _)) if !may_write => "write",
            (AccountAccess::Rights(_), _)
            | (AccountAccess::Status, Status | Health | Probe(_) | Members | Leader)
            | (AccountAccess::Status, Version | Help(_))
            // Let these commands through. Each of their requests is authorized later, and that
            // check can report exactly which permission is missing.
            | (_, Data(_) | Verb::Recipe(..)) => return Ok(()),
            (_, Verb::Snapshot(SnapshotCommand::Newest | SnapshotCommand::Check { .. })) => "read",
            (_, Verb::Snapshot(_)) => "backup",
            (_, Verb::Logs(_) | Verb::Trace { .. } | Verb::TraceKey(_)) => "admin",
            (_, verb) if verb.is_write() && !verb.is_batch() => "admin",
            _ => "read",
        };
        let message = format!("{} may not use {}", self.display_name(), verb.name());
        Err(self.refuse(message, self.hint(permission, String::new())))
    }

    /// Returns the client's name for use in messages.
    fn display_name(&self) -> String {
        let login = self.caller().requester().login.as_ref();
        user_text(&self.name, login.map(LoginName::as_str))
    }

    /// Returns a hint on how to obtain `permission`. For a Unix account, the hint shows the line to
    /// add to the inventory. For a client with its own SSH key, returns the text `with_key`
    /// unchanged.
    fn hint(&self, permission: &str, with_key: String) -> String {
        let login = self.caller().requester().login.as_ref().map(LoginName::as_str);
        // A client with a login name but no Unix account is a user of a sidecar.
        let Some((uid, allowance)) = self.account.as_deref() else {
            let for_user =
                |_| format!("grant the {permission} permission to both the user and its sidecar");
            return login.map_or(with_key, for_user);
        };
        let name = login.filter(|it| is_person_name(it)).map_or(uid.to_string(), str::to_owned);
        let has_entry = matches!(allowance, AccountAccess::Rights(_));
        let addition = if has_entry { ", keeping the account's other permissions" } else { "" };
        format!(
            "use sudo, or add this under all: vars: in the inventory{addition}, and deploy: \
             paxos_accounts: {{\"{name}\": {permission}}}"
        )
    }

    /// Extends the hint of an `unknown_outcome` error if the client is a Unix account. The added
    /// text warns that a retry is safe only on this host. The same account on another host counts
    /// as a different user, and request ids are deduplicated per user, so a retry there could apply
    /// the write twice.
    pub(super) fn with_retry_warning(&self, mut failure: Failure) -> Failure {
        if self.account.is_some() && failure.code == Code::UnknownOutcome {
            failure.hint +=
                "; retry only on this host, because a Unix account's request ids are per host";
        }
        failure
    }

    /// Returns the user name under which writes are proposed. Sessions and request ids are scoped
    /// to this name.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn tenant(&self) -> &Tenant {
        self.caller().tenant()
    }

    pub(super) fn caller(&self) -> &Caller {
        &self.guard.0
    }

    /// Rejects a request unless the client has permission for everything that the request could
    /// touch. Access to an individual lease is not checked here. It depends on the keys attached to
    /// the lease, so the store checks it later.
    pub(super) fn allow(&self, request: &Request) -> Result<(), Failure> {
        if self.may(Rights::admin) {
            return Ok(());
        }
        let mut allowed = match request {
            Request::Usage(prefix) => self.check_usage(prefix),
            // The narrowed transaction is the one that runs.
            Request::Txn { txn, .. } if let Some(narrowed) = self.narrowed_search(txn) => {
                return self.allow(&Request::txn(narrowed));
            }
            // Even a transaction without keys reveals the store's revision.
            Request::Txn { .. } | Request::Begin | Request::ImportStep(_) => {
                self.require(Rights::may_read_any, "run transactions", "read")
            }
            _ => Ok(()),
        };
        request.parts(&mut |part| {
            if allowed.is_ok() {
                allowed = self.allow_part(part);
            }
        });
        allowed
    }

    /// If `txn` is a search for all keys that the client may read (see [`as_search`]), and the
    /// client is restricted, returns a transaction with one read for each readable range.
    pub(super) fn narrowed_search(&self, txn: &Txn) -> Option<Txn> {
        let read = as_search(txn)?;
        let Grant::Rights(rights) = &self.grant else { return None };
        let mut ranges = rights.readable()?;
        ranges.sort_by(|one, other| one.start().cmp(other.start()));
        let reads = ranges.into_iter().map(|keys| Op::Get(RangeRead { keys, ..read.clone() }));
        Some(Txn::of(reads.collect())).filter(|narrowed| narrowed.check().is_ok())
    }

    /// Checks that the client may query the storage used under `prefix`. Read permission for any
    /// range within the prefix is enough, even if that range contains no keys. For example, a
    /// client that may read `app/a/` may query `app/`.
    fn check_usage(&self, prefix: &[u8]) -> Result<(), Failure> {
        if self.may_read_some(prefix) { Ok(()) } else { self.check_list(prefix) }
    }

    /// Returns whether the client has read permission for any part of `prefix`.
    pub(super) fn may_read_some(&self, prefix: &[u8]) -> bool {
        let is_under = |keys: &KeyRange| keys.start().starts_with(prefix);
        self.may_list(prefix) || self.may(|rights| rights.readable().iter().flatten().any(is_under))
    }

    /// Returns whether the client may read every key under `prefix`.
    pub(super) fn may_list(&self, prefix: &[u8]) -> bool {
        self.may(|rights| rights.may_list(prefix))
    }

    fn allow_part(&self, part: Part<'_>) -> Result<(), Failure> {
        match part {
            Part::Reads(KeyRange::Key(key)) => self.check_read(key),
            Part::Reads(KeyRange::Prefix(prefix)) => self.check_list(prefix),
            Part::Writes(KeyRange::Key(key)) => self.check_write(key),
            Part::Reads(keys) if !self.may(|rights| rights.may_read_all(keys)) => {
                Err(self.denied_range("read", keys))
            }
            Part::Writes(keys) if !self.may(|rights| rights.may_write_all(keys)) => {
                Err(self.denied_range("write", keys))
            }
            Part::Grants(_) | Part::UsesLease(_) => {
                self.require(Rights::may_write_any, "use leases", "write")
            }
            Part::ReadsLeases => self.require(Rights::may_read_any, "view leases", "read"),
            Part::Compacts => self.require(Rights::may_compact, "compact the history", "compact"),
            Part::PrunesLeases => self.check_admin("prune leases"),
            Part::Imports => self.check_admin("import keys with their revisions"),
            // `Reads` and `Writes` have passed the guards above. The others need no permission.
            Part::Reads(_)
            | Part::Writes(_)
            | Part::Adds(..)
            | Part::Compares(_)
            | Part::KeySized(_)
            | Part::Revision(_) => Ok(()),
        }
    }

    pub(super) fn check_backup(&self) -> Result<(), Failure> {
        self.require(Rights::may_back_up, "take backups", "backup or admin")
    }

    fn require(
        &self,
        has: fn(&Rights) -> bool,
        what: &str,
        permission: &str,
    ) -> Result<(), Failure> {
        if self.may(has) {
            return Ok(());
        }
        // If several permissions would do, as in "backup or admin", suggest the first.
        let word = permission.split(' ').next().unwrap_or(permission);
        let hint = self.hint(word, format!("use a key with the {permission} permission"));
        Err(self.refuse(format!("{} may not {what}", self.display_name()), hint))
    }

    /// Returns whether the response must be filtered to remove keys that the client may not read.
    pub(super) fn filters_response(&self, request: &Request) -> bool {
        matches!(request, Request::ShowLease { keys: true, .. })
    }

    fn denied_range(&self, permission: &str, keys: KeyRange<&[u8]>) -> Failure {
        let start = printable(keys.start());
        let what = match keys {
            KeyRange::Key(_) | KeyRange::Prefix(_) => format!("everything under \"{start}\""),
            KeyRange::Between(_, end) => format!("from \"{start}\" up to \"{}\"", printable(end)),
            KeyRange::From(_) => format!("everything from \"{start}\" on"),
        };
        self.refuse(
            format!("{} may not {permission} {what}", self.display_name()),
            self.hint_for_keys(permission),
        )
    }

    /// Checks that the client may read `key`.
    ///
    /// # Errors
    /// `denied` if the permission is missing.
    pub(crate) fn check_read(&self, key: &[u8]) -> Result<(), Failure> {
        if self.may_read(key) { Ok(()) } else { Err(self.denied("read", key)) }
    }

    /// Checks that the client may read every key under `prefix`.
    ///
    /// # Errors
    /// `denied` if the permission is missing.
    pub(crate) fn check_list(&self, prefix: &[u8]) -> Result<(), Failure> {
        if self.may_list(prefix) {
            return Ok(());
        }
        let keys = match prefix {
            [] => "all keys".to_owned(),
            _ => format!("everything under \"{}\"", printable(prefix)),
        };
        let message = format!("{} may not list {keys}", self.display_name());
        Err(self.refuse(message, self.hint_for_keys("read")))
    }

    /// Returns whether the client may read `key`.
    pub fn may_read(&self, key: &[u8]) -> bool {
        self.may(|rights| rights.may_read(key))
    }

    /// Checks that the client may write `key`.
    ///
    /// # Errors
    /// `denied` if the permission is missing.
    pub(crate) fn check_write(&self, key: &[u8]) -> Result<(), Failure> {
        if self.may(|rights| rights.may_write(key)) {
            Ok(())
        } else {
            Err(self.denied("write", key))
        }
    }

    /// Checks that the client is an admin. `what` describes the action for the error message.
    ///
    /// # Errors
    /// `denied` if the permission is missing.
    pub(crate) fn check_admin(&self, what: &str) -> Result<(), Failure> {
        if self.may(Rights::admin) {
            return Ok(());
        }
        Err(self.refuse(
            format!("{} may not {what}: the admin permission is required", self.display_name()),
            self.hint(
                "admin",
                "use an admin's key (`paxos-ctl keys issue NAME --role admin`)".to_owned(),
            ),
        ))
    }

    pub(super) fn is_admin(&self) -> bool {
        self.may(Rights::admin)
    }

    /// Checks that the client may see protocol events in `paxos top`. A denial is not logged,
    /// because `top` repeats this check every second and would flood the log.
    pub(super) fn check_protocol_events(&self) -> Result<(), Failure> {
        if self.may(Rights::admin) {
            return Ok(());
        }
        let message = format!("{} may not view protocol events", self.display_name());
        Err(Failure::new(
            Code::Denied,
            message,
            self.hint("admin", "use a key with the admin permission".to_owned()),
        ))
    }

    /// Returns the prefix that `paxos top` should list, which is normally `wanted`. A client that
    /// requests all keys, but may list only some prefixes, gets the first of those prefixes. A
    /// denial is not logged.
    pub(super) fn visible_prefix(&self, wanted: &[u8]) -> Result<Vec<u8>, Failure> {
        let allowed = match &self.grant {
            _ if self.may(|rights| rights.may_list(wanted)) => return Ok(wanted.to_vec()),
            Grant::Rights(rights) => rights.listable_prefixes(),
            Grant::Everything | Grant::Nothing => Vec::new(),
        };
        let (what, hint) = match allowed.first() {
            Some(first) if wanted.is_empty() => return Ok(first.clone().into_bytes()),
            Some(_) => (
                format!("list everything under \"{}\"", printable(wanted)),
                format!("choose a prefix within {}", allowed.join(" or ")),
            ),
            None => (
                "read keys".to_owned(),
                self.hint("read", "use a key with the read permission".to_owned()),
            ),
        };
        Err(Failure::new(Code::Denied, format!("{} may not {what}", self.display_name()), hint))
    }

    fn may(&self, allows: impl FnOnce(&Rights) -> bool) -> bool {
        match &self.grant {
            Grant::Everything => true,
            Grant::Rights(rights) => allows(rights),
            Grant::Nothing => false,
        }
    }

    fn denied(&self, permission: &str, key: &[u8]) -> Failure {
        let message =
            format!("{} may not {permission} \"{}\"", self.display_name(), printable(key));
        self.refuse(message, self.hint_for_keys(permission))
    }

    fn hint_for_keys(&self, permission: &str) -> String {
        if self.account.is_none() && self.caller().requester().login.is_some() {
            return format!(
                "to allow this, grant {permission}:PREFIX to both the user and its sidecar"
            );
        }
        let hint = format!(
            "use a key with the {permission} permission, or with {permission}:PREFIX for a \
             matching prefix"
        );
        self.hint(permission, hint)
    }

    /// Records the denial in the user's statistics, and returns the failure.
    fn refuse(&self, message: String, hint: String) -> Failure {
        self.caller().activity().refused_by("denied", &format_args!("denied: {message}"));
        Failure::new(Code::Denied, message, hint)
    }
}

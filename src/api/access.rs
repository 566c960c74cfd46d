//! The client's identity, and what it may do. Checked before anything is proposed, read or shown.

use crate::node::state::caller::Caller;
use crate::store::leases::holders::Insight;
use crate::store::leases::scope::{LoginName, Scope};
use crate::store::range::KeyRange;
use crate::store::request::{Part, Request};
use crate::store::tenant::{LOCAL, Tenant};
use crate::transport::pki::delegation::Delegation;
use crate::transport::pki::identity::{Principal, is_person_name};
use crate::transport::pki::logins::Allowance;
use crate::transport::pki::rights::Rights;
use crate::wire::error::{Code, Failure};
use crate::wire::show::escape::printable;
use crate::wire::show::history::user_text;
use crate::wire::words::recipe::Recipe;
use crate::wire::words::verb::{SnapshotCommand, Verb};
use std::sync::Arc;

/// A client and its rights. When the last clone is dropped, the client counts as gone.
#[derive(Debug, Clone)]
pub struct Access {
    name: Arc<str>,
    grant: Grant,
    presence: Arc<Presence>,
    /// The number of its account on this host, and what the inventory allows that.
    account: Option<Arc<(u32, Allowance)>>,
}

/// What a local socket knows of its client.
#[derive(Default)]
pub(crate) struct LocalClient {
    pub(crate) login: Option<LoginName>,
    /// None for root and the node's own account.
    pub(crate) account: Option<(u32, Allowance)>,
}

#[derive(Debug)]
struct Presence(Caller);

impl Drop for Presence {
    fn drop(&mut self) {
        self.0.leave();
    }
}

#[derive(Debug, Clone)]
enum Grant {
    /// On the machine itself, as root or as the node's owner: may read the node's files anyhow.
    Everything,
    /// As issued.
    Rights(Rights),
    /// Peers speak frames; as clients they may look at the cluster's state and no more.
    Nothing,
}

impl Access {
    /// The rights of the client at the other end.
    pub fn of(principal: &Principal) -> Access {
        Access::of_local(principal, LocalClient::default())
    }

    /// The rights of a client that acts for a user: they can only be fewer than its own.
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
            // No other person can have this name, for theirs hold no colon.
            Principal::Person { name, rights, .. } if name == LOCAL => {
                (format!("person:{name}"), Grant::Rights(rights.clone()))
            }
            Principal::Person { name, rights, .. } => (name.clone(), Grant::Rights(rights.clone())),
        };
        let reader =
            |readable: Option<Vec<KeyRange>>| Insight::Reader(readable.as_ref().map(Scope::of));
        let (writable, insight) = match &grant {
            Grant::Rights(rights) if !rights.admin() => {
                (rights.writable(), reader(rights.readable()))
            }
            Grant::Everything | Grant::Rights(_) => (None, Insight::Admin),
            Grant::Nothing => (Some(Vec::new()), Insight::Nothing),
        };
        let caller = Caller::with_insight(&name, client.login, writable.as_deref(), insight);
        let (name, account) = (Arc::clone(caller.user()), client.account.map(Arc::new));
        Access { name, grant, presence: Arc::new(Presence(caller)), account }
    }

    pub(super) fn is_on_host(&self) -> bool {
        self.account.is_some() || matches!(self.grant, Grant::Everything)
    }

    /// An account without an entry may use a few verbs, by this list: some others check no right.
    pub(super) fn allow_verb(&self, verb: &Verb) -> Result<(), Failure> {
        use Verb::{Data, Health, Help, Leader, Members, Probe, Status, Version};
        let Some((_, allowance)) = self.account.as_deref() else { return Ok(()) };
        let may_write = self.may(Rights::may_write_any);
        let right = match (allowance, verb) {
            // It would take its turn, and read its input, before any key is judged.
            (_, Verb::Recipe(Recipe::Import { .. }, _)) if !may_write => "write",
            (Allowance::Rights(_), _)
            | (Allowance::Status, Status | Health | Probe(_) | Members | Leader)
            | (Allowance::Status, Version | Help(_))
            // Each of their requests is refused, with the right that it needs.
            | (_, Data(_) | Verb::Recipe(..)) => return Ok(()),
            (_, Verb::Snapshot(SnapshotCommand::Newest | SnapshotCommand::Check { .. })) => "read",
            (_, Verb::Snapshot(_)) => "backup",
            (_, Verb::Logs(_) | Verb::Trace { .. } | Verb::TraceKey(_)) => "admin",
            (_, verb) if verb.is_write() && !verb.is_batch() => "admin",
            _ => "read",
        };
        let message = format!("{} may not use {}", self.shown(), verb.name());
        Err(self.refuse(message, self.hint(right, String::new())))
    }

    /// The user for people.
    fn shown(&self) -> String {
        let login = self.caller().requester().login.as_ref();
        user_text(&self.name, login.map(LoginName::as_str))
    }

    /// How to get a right: for an account the line in the inventory, and else `with_key`.
    fn hint(&self, right: &str, with_key: String) -> String {
        let login = self.caller().requester().login.as_ref().map(LoginName::as_str);
        let Some((number, allowance)) = self.account.as_deref() else {
            let for_user = |_| format!("give the right {right} to both the user and its sidecar");
            return login.map_or(with_key, for_user);
        };
        let name = login.filter(|it| is_person_name(it)).map_or(number.to_string(), str::to_owned);
        let has_entry = matches!(allowance, Allowance::Rights(_));
        let beside = if has_entry { ", beside the rights that it has there" } else { "" };
        format!(
            "use sudo, or add this under all: vars: of the inventory{beside}, and deploy: \
             paxos_accounts: {{\"{name}\": {right}}}"
        )
    }

    /// An account is another user at each host.
    pub(super) fn advised(&self, mut failure: Failure) -> Failure {
        if self.account.is_some() && failure.code == Code::UnknownOutcome {
            failure.hint += "; an account's request id holds on this host only";
        }
        failure
    }

    /// The name under which changes are proposed; sessions and request ids belong to it.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn tenant(&self) -> &Tenant {
        self.caller().tenant()
    }

    pub(super) fn caller(&self) -> &Caller {
        &self.presence.0
    }

    /// Refuses a request unless the client has the right to all that it may touch. The right to
    /// a lease depends on its keys, so the store judges that.
    pub(super) fn allow(&self, request: &Request) -> Result<(), Failure> {
        if self.may(Rights::admin) {
            return Ok(());
        }
        let mut allowed = match request {
            Request::Usage(prefix) => self.check_usage(prefix),
            // Even one without keys shows the revision.
            Request::Txn { .. } | Request::Begin | Request::ImportStep(_) => {
                self.needs(Rights::may_read_any, "run transactions", "read")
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

    /// It takes the right to read some key under the prefix, whether that exists or not.
    fn check_usage(&self, prefix: &[u8]) -> Result<(), Failure> {
        let is_under = |keys: &KeyRange| keys.start().starts_with(prefix);
        if self.may(|rights| rights.readable().iter().flatten().any(is_under)) {
            return Ok(());
        }
        self.check_list(prefix)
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
                self.needs(Rights::may_write_any, "use leases", "write")
            }
            Part::ReadsLeases => self.needs(Rights::may_read_any, "look at leases", "read"),
            Part::Compacts => self.needs(Rights::may_compact, "compact the history", "compact"),
            Part::PrunesLeases => self.check_admin("prune leases"),
            Part::Imports => self.check_admin("import keys with their revisions"),
            Part::Reads(_)
            | Part::Writes(_)
            | Part::Adds(..)
            | Part::Compares(_)
            | Part::After(_)
            | Part::Revision(_) => Ok(()),
        }
    }

    pub(super) fn back_up(&self) -> Result<(), Failure> {
        self.needs(Rights::may_back_up, "take backups", "backup or admin")
    }

    fn needs(&self, has: fn(&Rights) -> bool, what: &str, right: &str) -> Result<(), Failure> {
        if self.may(has) {
            return Ok(());
        }
        let word = right.split(' ').next().unwrap_or(right);
        let hint = self.hint(word, format!("use a key with the right {right}"));
        Err(self.refuse(format!("{} may not {what}", self.shown()), hint))
    }

    /// Whether keys that the client may not read must be taken out of the answer.
    pub(super) fn filters_answer(&self, request: &Request) -> bool {
        matches!(request, Request::ShowLease { keys: true, .. })
    }

    fn denied_range(&self, right: &str, keys: KeyRange<&[u8]>) -> Failure {
        let start = printable(keys.start());
        let what = match keys {
            KeyRange::Key(_) | KeyRange::Prefix(_) => format!("everything under \"{start}\""),
            KeyRange::Between(_, end) => format!("from \"{start}\" up to \"{}\"", printable(end)),
            KeyRange::From(_) => format!("everything from \"{start}\" on"),
        };
        self.refuse(format!("{} may not {right} {what}", self.shown()), self.hint_for_keys(right))
    }

    /// # Errors
    /// `denied`.
    pub(crate) fn check_read(&self, key: &[u8]) -> Result<(), Failure> {
        if self.may_read(key) { Ok(()) } else { Err(self.denied("read", key)) }
    }

    /// # Errors
    /// `denied`, unless every key under the prefix may be read.
    pub(crate) fn check_list(&self, prefix: &[u8]) -> Result<(), Failure> {
        if self.may(|rights| rights.may_list(prefix)) {
            return Ok(());
        }
        let keys = match prefix {
            [] => "all keys".to_owned(),
            _ => format!("everything under \"{}\"", printable(prefix)),
        };
        let message = format!("{} may not list {keys}", self.shown());
        Err(self.refuse(message, self.hint_for_keys("read")))
    }

    /// Whether the key may be shown.
    pub fn may_read(&self, key: &[u8]) -> bool {
        self.may(|rights| rights.may_read(key))
    }

    /// # Errors
    /// `denied`.
    pub(crate) fn check_write(&self, key: &[u8]) -> Result<(), Failure> {
        if self.may(|rights| rights.may_write(key)) {
            Ok(())
        } else {
            Err(self.denied("write", key))
        }
    }

    /// # Errors
    /// `denied`.
    pub(crate) fn check_admin(&self, what: &str) -> Result<(), Failure> {
        if self.may(Rights::admin) {
            return Ok(());
        }
        Err(self.refuse(
            format!("{} may not {what}: it takes the right admin", self.shown()),
            self.hint(
                "admin",
                "ask with an admin's key (`paxos-ctl keys issue NAME --role admin`)".to_owned(),
            ),
        ))
    }

    /// For a view that asks every second, so a refusal is not logged.
    pub(super) fn see_protocol(&self) -> Result<(), Failure> {
        if self.may(Rights::admin) {
            return Ok(());
        }
        let message = format!("{} may not see the protocol's events", self.shown());
        Err(Failure::new(
            Code::Denied,
            message,
            self.hint("admin", "use a key with the right admin".to_owned()),
        ))
    }

    /// The prefix that a view lists: the wanted one, or without one the first that the client may
    /// list. A refusal is not logged either.
    pub(super) fn prefix_to_see(&self, wanted: &[u8]) -> Result<Vec<u8>, Failure> {
        let allowed = match &self.grant {
            _ if self.may(|rights| rights.may_list(wanted)) => return Ok(wanted.to_vec()),
            Grant::Rights(rights) => rights.listable_prefixes(),
            Grant::Everything | Grant::Nothing => Vec::new(),
        };
        let (what, hint) = match allowed.first() {
            Some(first) if wanted.is_empty() => return Ok(first.clone().into_bytes()),
            Some(_) => (
                format!("list everything under \"{}\"", printable(wanted)),
                format!("name a prefix within {}", allowed.join(" or ")),
            ),
            None => (
                "read keys".to_owned(),
                self.hint("read", "use a key with the right read".to_owned()),
            ),
        };
        Err(Failure::new(Code::Denied, format!("{} may not {what}", self.shown()), hint))
    }

    fn may(&self, allows: impl FnOnce(&Rights) -> bool) -> bool {
        match &self.grant {
            Grant::Everything => true,
            Grant::Rights(rights) => allows(rights),
            Grant::Nothing => false,
        }
    }

    fn denied(&self, right: &str, key: &[u8]) -> Failure {
        let message = format!("{} may not {right} \"{}\"", self.shown(), printable(key));
        self.refuse(message, self.hint_for_keys(right))
    }

    fn hint_for_keys(&self, right: &str) -> String {
        if self.account.is_none() && self.caller().requester().login.is_some() {
            return format!("if it needs them, give {right}:PREFIX to the user and to its sidecar");
        }
        let hint =
            format!("use a key with the right {right}, or {right}:PREFIX for a prefix of it");
        self.hint(right, hint)
    }

    fn refuse(&self, message: String, hint: String) -> Failure {
        self.caller().activity().refused_by("denied", &format_args!("denied: {message}"));
        Failure::new(Code::Denied, message, hint)
    }
}

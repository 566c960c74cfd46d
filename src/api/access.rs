//! The client's identity, and what it may do. Checked before anything is proposed, read or shown.

use crate::store::request::Effect;
use crate::transport::pki::identity::Principal;
use crate::transport::pki::rights::Rights;
use crate::wire::failure::{Code, Failure};
use crate::wire::show::escape::printable;
use std::sync::Arc;

/// A client and its rights.
#[derive(Debug, Clone)]
pub struct Access {
    name: Arc<str>,
    grant: Grant,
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
        match principal {
            Principal::Local => Access { name: "local".into(), grant: Grant::Everything },
            Principal::Node { id } => {
                Access { name: format!("node:{}", id.0).into(), grant: Grant::Nothing }
            }
            Principal::Person { name, rights, .. } => {
                Access { name: name.as_str().into(), grant: Grant::Rights(rights.clone()) }
            }
        }
    }

    /// The name under which changes are proposed; sessions and request ids belong to it.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn shared_name(&self) -> &Arc<str> {
        &self.name
    }

    /// Refuses a request with this effect unless the client has the right to it.
    pub(super) fn allow(&self, effect: Effect<'_>) -> Result<(), Failure> {
        match effect {
            Effect::Write { key, .. } => self.write(key),
            Effect::Read { key, .. } => self.read(key),
            Effect::Stream(scan) => self.list(&scan.prefix),
        }
    }

    /// # Errors
    /// `denied`.
    pub fn read(&self, key: &[u8]) -> Result<(), Failure> {
        if self.may_read(key) { Ok(()) } else { Err(self.denied("read", key)) }
    }

    /// # Errors
    /// `denied`, unless every key under the prefix may be read.
    pub fn list(&self, prefix: &[u8]) -> Result<(), Failure> {
        if self.may(|rights| rights.may_list(prefix)) {
            Ok(())
        } else {
            Err(self.denied("list", prefix))
        }
    }

    /// Whether the key may be shown.
    pub fn may_read(&self, key: &[u8]) -> bool {
        self.may(|rights| rights.may_read(key))
    }

    /// # Errors
    /// `denied`.
    pub fn write(&self, key: &[u8]) -> Result<(), Failure> {
        if self.may(|rights| rights.may_write(key)) {
            Ok(())
        } else {
            Err(self.denied("write", key))
        }
    }

    /// # Errors
    /// `denied`.
    pub fn administer(&self, what: &str) -> Result<(), Failure> {
        if self.may(Rights::admin) {
            return Ok(());
        }
        Err(self.refuse(
            format!("{} may not {what}: it takes the right admin", self.name),
            "ask with an admin's key (paxos-ctl keys issue NAME --role admin)".to_owned(),
        ))
    }

    fn may(&self, allows: impl FnOnce(&Rights) -> bool) -> bool {
        match &self.grant {
            Grant::Everything => true,
            Grant::Rights(rights) => allows(rights),
            Grant::Nothing => false,
        }
    }

    fn denied(&self, verb: &str, key: &[u8]) -> Failure {
        let shown = printable(key);
        let (what, right) = match (verb, key.is_empty()) {
            ("list", true) => ("all keys".to_owned(), "read"),
            ("list", false) => (format!("everything under \"{shown}\""), "read"),
            _ => (format!("\"{shown}\""), verb),
        };
        self.refuse(
            format!("{} may not {verb} {what}", self.name),
            format!("use a key with the right {right}, or {right}:PREFIX for a prefix of it"),
        )
    }

    fn refuse(&self, message: String, hint: String) -> Failure {
        tracing::info!(principal = %self.name, "denied: {message}");
        Failure::new(Code::Denied, message, hint)
    }
}

//! What one slot of the log asks of the store, and the session under which it is executed once.

use super::command::{
    Command, KEY_BYTES_MAX, LimitError, Operation, PRINCIPAL_BYTES_MAX, SCOPED_ID_BYTES_MAX,
    SessionId, VALUE_BYTES_MAX,
};
use super::request::{Facts, Request};
use bytes::Bytes;
use std::sync::Arc;

/// A [`Command`] that can hold every request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Proposal {
    pub(crate) session: SessionId,
    pub(crate) sequence: u64,
    pub(crate) acknowledged_below: u64,
    /// The owner of the session: usually the node that took the request.
    pub(crate) principal: String,
    /// The client that asked. The released layouts of put and delete do not carry it.
    pub(crate) user: Option<Arc<str>>,
    pub(crate) request_id: Option<String>,
    pub(crate) action: Action,
}

/// A client's write, or one of the other [`Operation`]s.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    Request(Request),
    OpenSession {
        nonce: u128,
    },
    CloseSession,
    RaiseVersion {
        to: u16,
    },
    PublishBundle {
        epoch: u64,
        signed: Bytes,
    },
    /// Takes the place of a forwarded write whose request id has no room. It uses up the write's
    /// number in its session, so no other copy of the write is executed.
    RefuseId,
}

impl Action {
    /// The facts of a client's request. No limit on load or space applies to the other actions.
    pub(crate) fn facts(&self) -> Option<Facts<'_>> {
        let Action::Request(request) = self else { return None };
        Some(request.facts())
    }

    /// Bytes of the key and the value that it writes.
    pub(crate) fn bytes(&self) -> usize {
        if let Action::PublishBundle { signed, .. } = self {
            return signed.len();
        }
        self.facts().map_or(0, |facts| facts.key().len() + facts.adds().map_or(0, Bytes::len))
    }

    fn check_limits(&self) -> Result<(), LimitError> {
        let Some(facts) = self.facts() else {
            return limit("trust bundle", self.bytes(), VALUE_BYTES_MAX);
        };
        limit("value", facts.adds().map_or(0, Bytes::len), VALUE_BYTES_MAX)?;
        if facts.key().is_empty() {
            return Err(LimitError::EmptyKey);
        }
        limit("key", facts.key().len(), KEY_BYTES_MAX)?;
        limit("value of the condition", facts.compares().map_or(0, Bytes::len), VALUE_BYTES_MAX)
    }
}

impl Proposal {
    /// Checks every length. The decoder calls this, and the store relies on it.
    pub(crate) fn check_limits(&self) -> Result<(), LimitError> {
        limit("principal's name", self.principal.len(), PRINCIPAL_BYTES_MAX)?;
        limit("user's name", self.user.as_deref().map_or(0, str::len), PRINCIPAL_BYTES_MAX)?;
        limit("request id", self.request_id.as_deref().map_or(0, str::len), SCOPED_ID_BYTES_MAX)?;
        self.action.check_limits()
    }
}

fn limit(what: &'static str, bytes: usize, bytes_max: usize) -> Result<(), LimitError> {
    if bytes > bytes_max {
        return Err(LimitError::TooLong { what, bytes, bytes_max });
    }
    Ok(())
}

impl Command {
    /// Checks every length.
    ///
    /// # Errors
    /// Names the part that is too long.
    pub fn check_limits(&self) -> Result<(), LimitError> {
        Proposal::from(self.clone()).check_limits()
    }
}

impl Operation {
    /// Checks the lengths of keys and values.
    ///
    /// # Errors
    /// Names the part that is too long.
    pub fn check_limits(&self) -> Result<(), LimitError> {
        Action::from(self.clone()).check_limits()
    }
}

impl From<Operation> for Action {
    fn from(operation: Operation) -> Action {
        match operation {
            Operation::Put { key, value, condition } => {
                Action::Request(Request::Put { key, value, condition })
            }
            Operation::Delete { key, condition } => {
                Action::Request(Request::Delete { key, condition })
            }
            Operation::OpenSession { nonce } => Action::OpenSession { nonce },
            Operation::CloseSession => Action::CloseSession,
            Operation::RaiseVersion { to } => Action::RaiseVersion { to },
            Operation::PublishBundle { epoch, signed } => Action::PublishBundle { epoch, signed },
        }
    }
}

impl Action {
    /// The same as the released type, if that can say it.
    pub(crate) fn into_operation(self) -> Option<Operation> {
        Some(match self {
            Action::Request(Request::Put { key, value, condition }) => {
                Operation::Put { key, value, condition }
            }
            Action::Request(Request::Delete { key, condition }) => {
                Operation::Delete { key, condition }
            }
            Action::Request(_) | Action::RefuseId => return None,
            Action::OpenSession { nonce } => Operation::OpenSession { nonce },
            Action::CloseSession => Operation::CloseSession,
            Action::RaiseVersion { to } => Operation::RaiseVersion { to },
            Action::PublishBundle { epoch, signed } => Operation::PublishBundle { epoch, signed },
        })
    }
}

impl From<Command> for Proposal {
    fn from(command: Command) -> Proposal {
        let Command { session, sequence, acknowledged_below, principal, request_id, operation } =
            command;
        let (user, action) = (None, operation.into());
        Proposal { session, sequence, acknowledged_below, principal, user, request_id, action }
    }
}

impl Proposal {
    /// The same as the released type, if that can say it.
    pub(crate) fn into_command(self) -> Option<Command> {
        let Proposal { session, sequence, acknowledged_below, principal, request_id, .. } = self;
        let operation = self.action.into_operation()?;
        Some(Command { session, sequence, acknowledged_below, principal, request_id, operation })
    }
}

//! What one slot of the log asks of the store, and the session under which it is executed once.

use super::command::{
    Command, LimitError, Operation, PRINCIPAL_BYTES_MAX, SCOPED_ID_BYTES_MAX, SessionId,
    VALUE_BYTES_MAX,
};
use super::request::{Facts, Request, limit};
use super::txn::Attach;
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
    /// The client that asked. The log carries it from cluster version 4 on.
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
        self.request().map(Request::facts)
    }

    /// Bytes of its keys and values.
    pub(crate) fn bytes(&self) -> usize {
        if let Action::PublishBundle { signed, .. } = self {
            return signed.len();
        }
        self.request().map_or(0, Request::bytes)
    }

    pub(crate) fn request(&self) -> Option<&Request> {
        let Action::Request(request) = self else { return None };
        Some(request)
    }

    fn check_limits(&self, value_bytes_max: usize) -> Result<(), LimitError> {
        let Some(request) = self.request() else {
            return limit("trust bundle", self.bytes(), VALUE_BYTES_MAX);
        };
        request.check_lengths(value_bytes_max)
    }
}

impl Proposal {
    /// Checks every length. The decoder calls this, and the store relies on it.
    pub(crate) fn check_limits(&self, value_bytes_max: usize) -> Result<(), LimitError> {
        limit("principal's name", self.principal.len(), PRINCIPAL_BYTES_MAX)?;
        limit("user's name", self.user.as_deref().map_or(0, str::len), PRINCIPAL_BYTES_MAX)?;
        limit("request id", self.request_id.as_deref().map_or(0, str::len), SCOPED_ID_BYTES_MAX)?;
        self.action.check_limits(value_bytes_max)
    }
}

impl Command {
    /// Checks every length.
    ///
    /// # Errors
    /// Names the part that is too long.
    pub fn check_limits(&self) -> Result<(), LimitError> {
        Proposal::from(self.clone()).check_limits(VALUE_BYTES_MAX)
    }
}

impl Operation {
    /// Checks the lengths of keys and values.
    ///
    /// # Errors
    /// Names the part that is too long.
    pub fn check_limits(&self) -> Result<(), LimitError> {
        Action::from(self.clone()).check_limits(VALUE_BYTES_MAX)
    }
}

impl From<Operation> for Action {
    fn from(operation: Operation) -> Action {
        match operation {
            Operation::Put { key, value, condition } => {
                Action::Request(Request::Put { key, value, condition, lease: Attach::None })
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
            Action::Request(Request::Put { key, value, condition, lease: Attach::None }) => {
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

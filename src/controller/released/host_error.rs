//! The backward-compatible version of `HostError`. It has no `is_disk_full` field, so the
//! conversion to the current type detects a full disk from the error text.

use crate::host::error::{self, older_agent_means_full_disk};
use crate::host::examine::Unexamined;
use crate::wire::error::Failure;
use thiserror::Error;

/// A failed operation on a host.
#[derive(Debug, Error)]
#[error("{node}: cannot {what}: {reason}")]
pub struct HostError {
    /// The name of the affected node.
    pub node: String,
    /// The operation that was attempted.
    pub what: String,
    /// The cause of the failure.
    pub reason: String,
    /// Advice on how to fix the problem.
    pub hint: String,
}

impl HostError {
    pub(super) fn of(current: error::HostError) -> HostError {
        let error::HostError { node, what, reason, hint, .. } = current;
        HostError { node, what, reason, hint }
    }

    pub(super) fn current(self) -> error::HostError {
        let HostError { node, what, reason, hint } = self;
        let is_disk_full = older_agent_means_full_disk(&reason);
        error::HostError { node, what, reason, hint, is_disk_full }
    }
}

impl From<HostError> for Failure {
    fn from(error: HostError) -> Failure {
        error.current().into()
    }
}

impl Unexamined<HostError> {
    pub(super) fn of(Unexamined { failed_at, error }: Unexamined) -> Self {
        Unexamined { failed_at, error: HostError::of(error) }
    }

    pub(super) fn current(self) -> Unexamined {
        Unexamined { failed_at: self.failed_at, error: self.error.current() }
    }
}

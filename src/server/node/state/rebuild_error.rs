//! Why a node cannot rebuild its store when it starts.

use crate::disk::LogError;
use crate::node::start::genesis::may_pass;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_interface::advice::Advise;
use paxos_ssh_interface::wire::error::Code;

/// The store cannot be rebuilt from the log.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// The log is corrupt or incomplete.
    #[error("cannot rebuild the store from the log: {0}; {hint}", hint = self.hint())]
    Log(String),
    /// Reading the log failed with an I/O error that may be transient.
    #[error("cannot read the log from slot {slot} to rebuild the store: {source}")]
    Unread {
        /// The first slot that could not be read.
        slot: Slot,
        /// The underlying error.
        source: LogError,
    },
    /// The log has been truncated, and no usable snapshot covers the removed entries.
    #[error(
        "the log begins at slot {}, and there is no usable snapshot of the earlier slots; {}",
        .before.next(), self.hint()
    )]
    NoSnapshot {
        /// The last slot that was truncated from the log.
        before: Slot,
        /// The last chosen slot in the log.
        chosen: Slot,
    },
    /// The cluster version is too new for this binary.
    #[error(
        "the cluster is at version {version}, but this binary supports cluster versions {} to {}; \
         {}",
        .runs.0, .runs.1, self.hint()
    )]
    Version {
        /// The cluster version.
        version: u16,
        /// The lowest and highest cluster versions that this binary supports.
        runs: (u16, u16),
    },
}

impl Advise for RebuildError {
    fn hint(&self) -> String {
        match self {
            Self::Log(_) => {
                "move log/ and store/ out of the data directory, and reinitialize this node: \
                 `paxos-ctl deploy --replace NODE`"
                    .into()
            }
            Self::NoSnapshot { before, chosen, .. } => format!(
                "copy a snapshot whose last slot is between {before} and {chosen} from another \
                 node's store/ directory, or move log/ and store/ out of the data directory and \
                 reinitialize this node: `paxos-ctl deploy --replace NODE`"
            ),
            Self::Version { .. } => {
                "run a newer binary on this node (`paxos-ctl deploy` reinstalls it)".into()
            }
            Self::Unread { source, .. } => source.hint(),
        }
    }
}

impl RebuildError {
    pub(super) fn unread(slot: Slot, source: LogError) -> RebuildError {
        match &source {
            LogError::Io { source: error, .. } if may_pass(error) => {
                RebuildError::Unread { slot, source }
            }
            _ => RebuildError::Log(format!("slots from {slot}: {source}")),
        }
    }

    /// Returns the code with which the process exits. After [`Code::Corrupt`] or
    /// [`Code::BadSettings`], the node is not restarted automatically.
    pub(crate) fn failure_code(&self) -> Code {
        match self {
            RebuildError::Log(_) | RebuildError::NoSnapshot { .. } => Code::Corrupt,
            RebuildError::Unread { .. } => Code::Internal,
            RebuildError::Version { .. } => Code::BadSettings,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_does_not_answer_is_no_damaged_log() {
        let code = |error: LogError| RebuildError::unread(Slot(3), error).failure_code();
        let io = |kind: std::io::ErrorKind| {
            code(LogError::Io { action: "read", path: "log".into(), source: kind.into() })
        };
        assert_eq!(io(std::io::ErrorKind::TimedOut), Code::Internal);
        assert_eq!(io(std::io::ErrorKind::NotFound), Code::Corrupt);
        assert_eq!(code(LogError::Missing { slot: Slot(3) }), Code::Corrupt);
    }
}

//! The error type for operations on a host, and its encoding in the responses of the agent (the
//! controller's helper process on that host).

use super::protocol::Answer;
use super::service::Service;
use paxos_ssh_interface::wire::error::{Code, Failure};
use thiserror::Error;

/// The hint for a login that may not write to the directories of the installation.
pub(crate) const NEEDS_ROOT: &str = "set ansible_become: true to install with sudo (become in \
    ansible.cfg is not used), or set paxos_data_dir to a directory that the login account owns, \
    such as ~/paxos";

/// An operation on a host failed.
#[derive(Debug, Clone, Error)]
#[error("{node}: cannot {what}: {reason}")]
pub struct HostError {
    /// The name of the affected node or sidecar.
    pub node: String,
    /// The operation that failed, as a verb phrase such as "write the file". The error message puts
    /// "cannot" in front of it.
    pub what: String,
    /// The cause of the failure.
    pub reason: String,
    /// Advice for the operator on how to fix the problem.
    pub hint: String,
    /// Whether the cause is a full disk or an exhausted disk quota.
    pub is_disk_full: bool,
}

impl HostError {
    pub(crate) fn new<'a>(
        service: impl Into<Service<'a>>,
        what: impl Into<String>,
        reason: impl Into<String>,
        hint: impl Into<String>,
    ) -> HostError {
        let node = service.into().name();
        let what = what.into();
        HostError { node, what, reason: reason.into(), hint: hint.into(), is_disk_full: false }
    }
}

impl From<HostError> for Answer {
    fn from(HostError { node: _, what, reason, hint, is_disk_full }: HostError) -> Answer {
        Answer::Failed { what, reason, hint, is_disk_full }
    }
}

impl Answer {
    /// Converts [`Answer::Failed`] back into a `HostError`. Returns any other response unchanged.
    pub(crate) fn into_result(self, service: Service<'_>) -> Result<Answer, HostError> {
        let Answer::Failed { what, reason, hint, is_disk_full } = self else { return Ok(self) };
        let hint = paxos_ssh_interface::advice::decode(&hint);
        Err(HostError { is_disk_full, ..HostError::new(service, what, reason, hint) })
    }
}

impl From<HostError> for Failure {
    fn from(error: HostError) -> Failure {
        Failure::new(Code::Internal, error.to_string(), error.hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::NodePaths;
    use crate::host::agent::local::context;
    use std::io::{self, ErrorKind};
    use std::path::Path;

    #[test]
    fn a_full_disk_is_recognised_whatever_the_message_says() {
        let paths = NodePaths::in_test(Path::new("/d"));
        for (kind, message, expected) in [
            (ErrorKind::StorageFull, "other words", true),
            (ErrorKind::QuotaExceeded, "Quota exceeded", true),
            (ErrorKind::ReadOnlyFilesystem, "/d/No space left is read-only", false),
        ] {
            let error = context(&paths, "write", Err::<(), _>(io::Error::new(kind, message)));
            let received =
                Answer::from(error.unwrap_err()).into_result(Service::Node(&paths)).unwrap_err();
            assert_eq!(received.is_disk_full, expected, "{message}");
        }
    }

    #[test]
    fn the_report_of_a_full_disk_keeps_its_format() {
        let sample = r#"{"Failed":{"what":"w","reason":"r","hint":"h","is_disk_full":true}}"#;
        let answer: Answer = serde_json::from_str(sample).unwrap();
        assert!(matches!(answer, Answer::Failed { is_disk_full: true, .. }));
    }
}

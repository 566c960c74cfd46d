//! The request and response types of a [`Call`](crate::host::protocol::Call) that
//! operates on a sidecar.
//!
//! The controller and the agent (its helper process on the host) may have different versions, so
//! every new field needs a default.

use super::paths::{ACCOUNT, SidecarPaths};
use super::report::Report;
use crate::host::found::OtherBinary;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The start of a comment line in the sidecar's settings file. The rest of the line is the Unix
/// group that owns the sockets.
///
/// This line is the only record of the group. Its text must not change, or every deployment would
/// treat the installed settings as outdated and restart the sidecar.
pub(crate) const GROUP_COMMENT: &str = "# The sockets belong to the group ";

/// Maps file names to file contents.
pub(crate) type Files = BTreeMap<String, String>;

/// A request to operate on a sidecar. The response is a [`SidecarState`] or a failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SidecarCall {
    #[serde(rename = "place")]
    pub(crate) paths: SidecarPaths,
    /// The accepted contents of the sidecar's `owner` file, which identifies the cluster and host
    /// that the sidecar was installed for. The agent refuses the call if the file exists and
    /// matches none of these values.
    pub(crate) owners: Vec<String>,
    pub(crate) action: Task,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Inspects the sidecar without changing anything. Given a `Setup`, it also checks whether the
    /// sidecar runs with that setup and with the installed binary.
    Look(Option<Setup>),
    /// Creates the sidecar's account, directories and key, unless they exist.
    Prepare { owner: String },
    /// Writes files. With `reload`, waits until a running sidecar uses them.
    Install {
        files: Files,
        reload: bool,
        /// Whether to also copy the TLS and password files into the sidecar's directory again.
        /// Their source paths are those recorded when the sidecar was last started.
        #[serde(default)]
        refresh: bool,
    },
    /// Starts or restarts the sidecar, and waits until it has reached a node.
    Start(Setup),
    /// Stops the sidecar and deletes its files.
    Remove,
    /// Stops the sidecar until its next start by the controller, and keeps its files.
    Stop,
    /// Like `Start`, but with the installed setup.
    Restart,
    /// Returns this many lines from the end of the sidecar's log.
    Log(usize),
}

/// The part of a sidecar's configuration that takes a restart to change.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Setup {
    /// The text of the settings file.
    pub(crate) settings: String,
    /// The Unix group that owns the sockets and the token file. `None` selects the sidecar's own
    /// group.
    pub(crate) group: Option<String>,
    pub(crate) needs_token: bool,
    /// The TLS and password files to copy into the sidecar's directory. Maps the name of each copy
    /// to its source path on the host.
    #[serde(default)]
    pub(crate) copies: BTreeMap<String, PathBuf>,
    /// The contents of the file that lists the etcd users.
    #[serde(default)]
    pub(crate) users: Option<String>,
}

/// The state of a sidecar on its host. Each task fills in only the fields that are relevant to it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SidecarState {
    /// The sidecar's public key in OpenSSH format.
    pub(crate) key: Option<String>,
    /// The sidecar's `ssh_config`, `known_hosts` and certificate.
    pub(crate) files: Files,
    /// The SHA-256 checksum of the installed binary, in hexadecimal.
    pub(crate) program: Option<String>,
    /// The version of the installed binary.
    pub(crate) binary: Option<OtherBinary>,
    pub(crate) pid: Option<u32>,
    /// Whether the sidecar runs the installed binary with the `Setup` given in the request.
    pub(crate) is_current: bool,
    /// The contents of the settings file.
    pub(crate) settings: Option<String>,
    pub(crate) users: Option<String>,
    pub(crate) copies: Vec<CopyState>,
    /// The source paths of the installed copies, as in [`Setup::copies`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sources: Option<BTreeMap<String, PathBuf>>,
    /// The warnings about the client CA file.
    pub(crate) ca_warnings: Vec<CaWarning>,
    /// The sidecar's own status report, or `None` if it does not respond.
    pub(crate) report: Option<Report>,
    /// The output of `uname -m`, for an SSH host.
    pub(crate) architecture: Option<String>,
    /// Whether the sidecar's directory exists but its binary is missing. The agent runs from that
    /// binary, so the sidecar could not be inspected.
    pub(crate) lacks_program: bool,
    /// The files that `Task::Remove` kept because `paxos-ctl` did not create them.
    pub(crate) left: Vec<String>,
    /// The lines that `Task::Log` requested.
    pub(crate) log: Vec<String>,
    /// The names of all clusters that are installed on the host, which the host's `paxos` command
    /// can connect to.
    pub installed_clusters: Vec<String>,
    /// Always true after an inspection. `paxos-ctl` 0.7.0 reads it to explain why it could not get
    /// a sidecar's log.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) supports_log: bool,
}

/// The state of the sidecar's copy of a TLS file or a password file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyState {
    pub name: String,
    pub source: PathBuf,
    // Whether the source is usable and the copy is missing or different.
    pub differs: bool,
    /// When the copied certificate expires, in seconds since the Unix epoch.
    pub expires: Option<u64>,
    /// The reason why the source file is unusable, if it is.
    pub fault: Option<String>,
}

/// A warning about one certificate in the client CA file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CaWarning {
    pub(crate) message: String,
    /// True if the sidecar refuses every client whose chain includes this CA certificate. False if
    /// it refuses only chains that exceed the certificate's path length limit.
    pub(crate) refuses_all: bool,
}

impl SidecarState {
    /// Returns the Unix group that owns the sockets and the token file, or `None` for the sidecar's
    /// own group.
    pub(crate) fn group(&self) -> Option<&str> {
        let mut lines = self.settings.as_ref()?.lines();
        lines.find_map(|line| line.strip_prefix(GROUP_COMMENT)?.strip_suffix('.'))
    }

    /// Returns whether `setup` gives an installed sidecar a different Unix group.
    pub(crate) fn changes_group(&self, setup: &Setup) -> bool {
        self.settings.is_some()
            && self.group().unwrap_or(ACCOUNT) != setup.group.as_deref().unwrap_or(ACCOUNT)
    }

    /// Combines the errors of all unusable source files into one failure for the sidecar on host
    /// `name`.
    pub(crate) fn fault(&self, name: &str) -> Option<Failure> {
        let faults = BTreeSet::from_iter(self.copies.iter().filter_map(|it| it.fault.as_deref()));
        if faults.is_empty() {
            return None;
        }
        let message = format!("sidecar {name}: {}", Vec::from_iter(faults).join("; "));
        let hint = format!("correct that on {name} or in the inventory, and repeat the command");
        Some(Failure::new(Code::Internal, message, hint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tasks_keep_their_format() {
        let tasks: Vec<Task> = serde_json::from_str(r#"["Stop","Restart"]"#).unwrap();
        assert_eq!(tasks, [Task::Stop, Task::Restart]);
    }

    #[test]
    fn the_state_keeps_its_format() {
        let sample = r##"{
            "settings": "# The sockets belong to the group apps.\n",
            "group_record": {"group": "apps", "settings": "s"},
            "sources": {"ca": "/etc/ca.pem"},
            "ca_warnings": [{"message": "m", "refuses_all": true}],
            "report": {"serial": 7, "tls_checksums": {"ca": 9}}
        }"##;
        let state: SidecarState = serde_json::from_str(sample).unwrap();
        assert_eq!(state.group(), Some("apps"));
        assert_eq!(state.sources.unwrap()["ca"].to_str(), Some("/etc/ca.pem"));
        assert!(state.ca_warnings[0].refuses_all);
        let report = state.report.unwrap();
        assert_eq!((report.serial, report.tls_checksums["ca"]), (Some(7), 9));
    }
}

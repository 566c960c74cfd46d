//! What a [`Call`](crate::controller::host::protocol::Call) about a sidecar carries, and its
//! answer.
//!
//! Controller and agent may be of different versions, so new fields need a default.

use super::paths::SidecarPaths;
use super::report::Report;
use crate::controller::host::connection::Connection;
use crate::wire::error::{Code, Failure};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Another word for the agent. Programs of 0.3.0 answer calls about sidecars only under this one.
pub(crate) const AGENT: &str = "become-sidecar-agent";

/// The hidden word that makes the program a sidecar under our own supervisor.
pub(crate) const SUPERVISED_SIDECAR: &str = "become-sidecar";

/// Starts a comment in the settings file. Programs up to 0.4.0 know the group only from this
/// comment, and restart a sidecar whose file differs from theirs, so it is still written.
pub(crate) const GROUP_NOTE: &str = "# The sockets belong to the group ";

/// Texts by the names of their files.
pub(crate) type Files = BTreeMap<String, String>;

/// A request. Its answer is a [`SidecarState`] or a failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SidecarCall {
    #[serde(skip)]
    pub(crate) connection: Connection,
    #[serde(rename = "place")]
    pub(crate) paths: SidecarPaths,
    /// A sidecar that has another owner than one of these is left alone.
    pub(crate) owners: Vec<String>,
    pub(crate) action: Task,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Changes nothing. With a setup, also compares that and the program.
    Look(Option<Setup>),
    /// Makes the account, the directories and the key, unless they are there.
    Prepare { owner: String },
    /// Writes files. With `reload`, waits until a running sidecar uses them.
    Install {
        files: Files,
        reload: bool,
        /// Also copies again from the sources that the last start recorded.
        #[serde(default)]
        refresh: bool,
    },
    /// Starts or restarts the sidecar, and waits until it has reached a node.
    Start(Setup),
    /// Stops it and deletes its files.
    Remove,
}

/// All that changes only with a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Setup {
    /// The text of the settings file.
    pub(crate) settings: String,
    /// The group of the sockets and the token, if not the sidecar's own.
    pub(crate) group: Option<String>,
    pub(crate) needs_token: bool,
    /// Files on the host, by the names of their copies in the sidecar's directory.
    #[serde(default)]
    pub(crate) copies: BTreeMap<String, PathBuf>,
    /// The text of its list of users.
    #[serde(default)]
    pub(crate) users: Option<String>,
}

/// The group with which the agent started a sidecar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupRecord {
    /// As in [`Setup`].
    pub(crate) group: Option<String>,
    /// The settings of that start. An older agent replaces the settings file and leaves this
    /// record, which then no longer applies.
    pub(crate) settings: String,
}

/// What is on the host. An action fills in only the fields that it is about.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SidecarState {
    /// The public line of its key.
    pub(crate) key: Option<String>,
    /// Its ssh_config, known_hosts and certificate.
    pub(crate) files: Files,
    /// SHA-256 of the installed program, in hexadecimal.
    pub(crate) program: Option<String>,
    pub(crate) pid: Option<u32>,
    /// Whether it runs the installed program with the setup that was asked about.
    pub(crate) is_current: bool,
    /// The texts of its settings and its users. Programs of 0.3.0 report neither, and no copies.
    pub(crate) settings: Option<String>,
    pub(crate) users: Option<String>,
    pub(crate) copies: Vec<CopyState>,
    /// Programs up to 0.4.0 neither write nor report it. Use [`SidecarState::group`].
    pub(crate) group_record: Option<GroupRecord>,
    /// None if it does not answer.
    pub(crate) report: Option<Report>,
    /// The `uname -m` of a host over ssh.
    pub(crate) architecture: Option<String>,
    /// Whether the host has its directory, and no program to answer for it.
    pub(crate) lacks_program: bool,
    /// Files that a removal left, because paxos-ctl did not create them.
    pub(crate) left: Vec<String>,
}

/// A copy of a TLS file or a password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyState {
    pub name: String,
    pub source: PathBuf,
    pub differs: bool,
    /// In seconds since 1970.
    pub expires: Option<u64>,
    /// Why the source cannot be used.
    pub fault: Option<String>,
}

impl SidecarState {
    /// The group of the sockets and the token, if not the sidecar's own.
    pub(crate) fn group(&self) -> Option<&str> {
        let settings = self.settings.as_ref()?;
        match &self.group_record {
            Some(record) if record.settings == *settings => record.group.as_deref(),
            _ => settings.lines().find_map(|line| line.strip_prefix(GROUP_NOTE)?.strip_suffix('.')),
        }
    }

    /// The sources that cannot be used, as one failure of the sidecar on this host.
    pub(crate) fn fault(&self, name: &str) -> Option<Failure> {
        let faults = BTreeSet::from_iter(self.copies.iter().filter_map(|it| it.fault.as_deref()));
        faults.first()?;
        let message = format!("sidecar {name}: {}", Vec::from_iter(faults).join("; "));
        let hint = format!("correct that on {name} or in the inventory, and repeat the command");
        Some(Failure::new(Code::Internal, message, hint))
    }
}

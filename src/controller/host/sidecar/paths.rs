//! Where the files of a sidecar are on its host, and the text of its systemd unit.
//!
//! With root they are apart from those of nodes, so that either can be upgraded and removed without
//! the other. Only root writes to the directories of the program and the settings.

use crate::controller::host::connection::Connection;
use crate::controller::host::process::Identity;
use crate::controller::host::unit::{FILES_MAX, HARDENING, MARK, STOP_TIMEOUT};
use crate::controller::host::{Layout, NodePaths, names};
use crate::wire::error::Code;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The account that runs sidecars, its group, and the name of their directories.
pub(crate) const ACCOUNT: &str = "paxos-sidecar";

pub(crate) const SETTINGS: &str = "sidecar.yaml";
/// Holds a [`GroupRecord`](super::call::GroupRecord). Every release removes a file with such a name
/// together with the settings.
pub(crate) const GROUP_RECORD: &str = ".sidecar.yaml.group";
pub(crate) const SSH_CONFIG: &str = "ssh_config";
pub(crate) const KNOWN_HOSTS: &str = "known_hosts";
pub(crate) const KEY: &str = "key";
pub(crate) const CERTIFICATE: &str = "key-cert.pub";
pub(crate) const TOKEN: &str = "token";
/// Names the cluster and the host that the sidecar belongs to.
pub(crate) const OWNER: &str = "owner";
pub(crate) const SOCKET: &str = "paxos.sock";
pub(crate) const HTTP_SOCKET: &str = "http.sock";
pub(crate) const ETCD_SOCKET: &str = "etcd.sock";
/// The output of a sidecar that systemd does not run.
pub(crate) const LOG: &str = crate::telemetry::log_file::OF_SIDECAR;
pub(crate) const PID: &str = "sidecar.pid";

/// All that a sidecar has in its directories, in the order of removal. The program is the agent, so
/// an interrupted removal can be repeated.
pub(crate) const ALL: [&str; 13] = [
    SOCKET,
    HTTP_SOCKET,
    ETCD_SOCKET,
    LOG,
    PID,
    KEY,
    TOKEN,
    CERTIFICATE,
    KNOWN_HOSTS,
    SSH_CONFIG,
    SETTINGS,
    OWNER,
    names::EXECUTABLE,
];

/// A sidecar on its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SidecarPaths {
    /// The name of its host in the inventory.
    pub(crate) name: String,
    pub(crate) cluster: String,
    /// The directory with all its files; none where root installs it.
    pub(crate) directory: Option<PathBuf>,
    /// Whether it is restarted after a crash.
    pub(crate) supervised: bool,
}

impl SidecarPaths {
    pub(crate) fn is_system_wide(&self) -> bool {
        self.directory.is_none()
    }

    fn below(&self, top: &str) -> PathBuf {
        self.directory.clone().unwrap_or_else(|| Path::new(top).join(ACCOUNT).join(&self.cluster))
    }

    /// The directory with its settings, keys and token.
    pub(crate) fn settings_directory(&self) -> PathBuf {
        self.below("/etc")
    }

    /// The directory with its sockets, the only one that it writes to.
    pub(crate) fn run_directory(&self) -> PathBuf {
        self.below("/run")
    }

    pub(crate) fn program_directory(&self) -> PathBuf {
        self.below("/opt")
    }

    /// A file in the directory of its settings.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.settings_directory().join(name)
    }

    pub(crate) fn program(&self) -> PathBuf {
        self.program_directory().join(names::EXECUTABLE)
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity {
            executable: self.program(),
            any_version: false,
            settings: self.file(SETTINGS),
            pid_file: self.run_directory().join(PID),
        }
    }

    /// For the code that copies programs and describes errors, which is written for nodes.
    pub(crate) fn as_node(&self, connection: &Connection) -> NodePaths {
        NodePaths {
            node: format!("sidecar {}", self.name),
            directory: self.program_directory(),
            listen: Vec::new(),
            layout: Layout::Own,
            supervised: self.supervised,
            connection: connection.clone(),
        }
    }

    pub(crate) fn unit_name(&self) -> String {
        format!("{ACCOUNT}@{}.service", self.cluster)
    }

    /// The unit of a sidecar whose sockets belong to this group.
    pub(crate) fn unit(&self, group: &str) -> String {
        let (cluster, name) = (&self.cluster, self.unit_name());
        let (program, settings) = (self.program(), self.file(SETTINGS));
        let (program, settings) = (program.display(), settings.display());
        let (bad_settings, stopping) = (Code::BadSettings.exit(), STOP_TIMEOUT.as_secs());
        format!(
            "{MARK}, which replaces it. Put your own settings into a drop-in:
# systemctl edit {name}

[Unit]
Description=Paxos sidecar for cluster {cluster}
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0

[Service]
Type=exec
User={ACCOUNT}
Group={group}
ExecStart={program} sidecar --config {settings}
Restart=on-failure
RestartSec=1
RestartPreventExitStatus={bad_settings}
TimeoutStopSec={stopping}
RuntimeDirectory={ACCOUNT}/{cluster}
RuntimeDirectoryMode=0750
# A container that mounts the directory still finds the sockets after a restart.
RuntimeDirectoryPreserve=yes
UMask=0077
LimitNOFILE={FILES_MAX}
{HARDENING}\
# It would also remove the shared memory of other programs of the group, such as PostgreSQL.
RemoveIPC=no

[Install]
WantedBy=multi-user.target
"
        )
    }
}

//! Defines the locations of a sidecar's files on its host, and generates its systemd unit.
//!
//! In a system-wide installation, sidecars and nodes use separate directories, so that they can be
//! upgraded and removed independently. Only root can write to the directories of the binary and the
//! settings.

use crate::host::connection::Connection;
use crate::host::names;
use crate::host::unit::{FILES_MAX, HARDENING, MARK, STOP_TIMEOUT, Unit};
use paxos_ssh_interface::wire::error::Code;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The name of the Unix account that runs sidecars. It is also used for the account's group, and
/// for directories such as `/etc/paxos-sidecar`.
pub(crate) const ACCOUNT: &str = "paxos-sidecar";

pub(crate) const SETTINGS: &str = "sidecar.yaml";
pub(crate) const SSH_CONFIG: &str = "ssh_config";
pub(crate) const KNOWN_HOSTS: &str = "known_hosts";
pub(crate) const KEY: &str = "key";
pub(crate) const CERTIFICATE: &str = "key-cert.pub";
pub(crate) const TOKEN: &str = "token";
/// The file that identifies the cluster and the host that the sidecar belongs to.
pub(crate) const OWNER: &str = "owner";
pub(crate) const SOCKET: &str = "paxos.sock";
pub(crate) const HTTP_SOCKET: &str = "http.sock";
pub(crate) const ETCD_SOCKET: &str = "etcd.sock";
/// The log file of a sidecar that does not run under systemd.
pub(crate) const LOG: &str = paxos_ssh_server::telemetry::log_file::SIDECAR_LOG;
pub(crate) const PID: &str = "sidecar.pid";

/// The sidecar's files, in the order in which they are deleted when the sidecar is removed. The
/// `paxos` binary comes last, because it is needed to retry an interrupted removal.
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

/// Identifies a sidecar and the locations of its files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SidecarPaths {
    /// The name of the sidecar's host in the inventory.
    pub(crate) name: String,
    pub(crate) cluster: String,
    /// The directory that holds all of the sidecar's files, or `None` for a system-wide
    /// installation.
    pub(crate) directory: Option<PathBuf>,
    /// Whether the sidecar is restarted after a crash.
    pub(crate) supervised: bool,
    /// How the controller reaches the host. This field is not sent to the host.
    #[serde(skip)]
    pub(crate) connection: Connection,
}

impl SidecarPaths {
    pub fn is_system_wide(&self) -> bool {
        self.directory.is_none()
    }

    /// Returns `TOP/paxos-sidecar/CLUSTER` for a system-wide installation, and otherwise the
    /// sidecar's single directory.
    fn below(&self, top: &str) -> PathBuf {
        self.directory.clone().unwrap_or_else(|| Path::new(top).join(ACCOUNT).join(&self.cluster))
    }

    /// Returns the directory of the sidecar's settings, keys and token.
    pub(crate) fn settings_directory(&self) -> PathBuf {
        self.below("/etc")
    }

    /// Returns the directory of the sidecar's sockets.
    pub(crate) fn run_directory(&self) -> PathBuf {
        self.below("/run")
    }

    /// Returns the directory that systemd creates for files that must survive a reboot.
    pub(crate) fn state_directory(&self) -> PathBuf {
        self.below("/var/lib")
    }

    pub(crate) fn program_directory(&self) -> PathBuf {
        self.below("/opt")
    }

    /// Returns the path of the file `name` in the settings directory.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.settings_directory().join(name)
    }

    pub(crate) fn program(&self) -> PathBuf {
        self.program_directory().join(names::EXECUTABLE)
    }

    /// Returns the advice for a problem with the sidecar's files or settings.
    pub(crate) fn correction_hint(&self) -> String {
        format!("correct that on {} or in the inventory, and repeat the command", self.name)
    }

    pub(crate) fn unit(&self) -> Unit {
        let name = format!("{ACCOUNT}@{}.service", self.cluster);
        Unit { file: name.clone().into(), name, link: None }
    }

    /// Returns the text of the sidecar's systemd unit. The sockets will belong to `group`.
    pub(crate) fn unit_text(&self, group: &str) -> String {
        let cluster = &self.cluster;
        let name = self.unit().name;
        let program = self.program();
        let settings = self.file(SETTINGS);
        let program = program.display();
        let settings = settings.display();
        let bad_settings = Code::BadSettings.exit();
        let stopping = STOP_TIMEOUT.as_secs();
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
StateDirectory={ACCOUNT}/{cluster}
StateDirectoryMode=0700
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

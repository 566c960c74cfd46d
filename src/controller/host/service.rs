//! Describes a *service*: a node or a sidecar on its host.
//!
//! [`Service`] has one method for each fact in which the two differ. The code that uploads the
//! binary, starts and stops the process, manages the systemd unit and reads the log uses only these
//! methods, and is the same for both.

use super::connection::Connection;
use super::process::Identity;
use super::sidecar::paths::{self as sidecar, SidecarPaths};
use super::unit::Unit;
use super::{Layout, NodePaths, names};
use paxos_ssh_interface::transport::pki::no_follow::Confined;
use std::io;
use std::path::PathBuf;

/// The hidden subcommand that runs a sidecar under the built-in supervisor.
pub const SUPERVISED_SIDECAR: &str = "become-sidecar";

/// A node or a sidecar.
#[derive(Debug, Clone, Copy)]
pub enum Service<'a> {
    Node(&'a NodePaths),
    Sidecar(&'a SidecarPaths),
}

impl<'a> From<&'a NodePaths> for Service<'a> {
    fn from(paths: &'a NodePaths) -> Service<'a> {
        Service::Node(paths)
    }
}

impl<'a> From<&'a SidecarPaths> for Service<'a> {
    fn from(paths: &'a SidecarPaths) -> Service<'a> {
        Service::Sidecar(paths)
    }
}

impl<'a> Service<'a> {
    /// Returns the name for messages, such as `n1` or `sidecar app1`.
    pub(crate) fn name(self) -> String {
        match self {
            Service::Node(node) => node.node.clone(),
            Service::Sidecar(sidecar) => format!("sidecar {}", sidecar.name),
        }
    }

    pub(crate) fn connection(self) -> &'a Connection {
        match self {
            Service::Node(node) => &node.connection,
            Service::Sidecar(sidecar) => &sidecar.connection,
        }
    }

    pub(crate) fn is_system_wide(self) -> bool {
        match self {
            Service::Node(node) => matches!(node.layout, Layout::System { .. }),
            Service::Sidecar(sidecar) => sidecar.is_system_wide(),
        }
    }

    /// Returns whether the process is restarted after a crash.
    pub(crate) fn is_supervised(self) -> bool {
        match self {
            Service::Node(node) => node.supervised,
            Service::Sidecar(sidecar) => sidecar.supervised,
        }
    }

    /// Returns the unit that runs the service, provided that its host has systemd.
    pub(crate) fn unit(self) -> Option<Unit> {
        match self {
            Service::Node(NodePaths {
                layout: Layout::System { cluster },
                supervised: true,
                ..
            }) => Some(Unit::of_node(cluster)),
            Service::Sidecar(sidecar) if sidecar.is_system_wide() => Some(sidecar.unit()),
            Service::Node(_) | Service::Sidecar(_) => None,
        }
    }

    pub(crate) fn executable(self) -> PathBuf {
        match self {
            Service::Node(node) => node.executable(),
            Service::Sidecar(sidecar) => sidecar.program(),
        }
    }

    /// Returns whether [`Service::executable`] is a symlink to one of several installed versions.
    pub(crate) fn has_versions(self) -> bool {
        matches!(self, Service::Node(_)) && self.is_system_wide()
    }

    /// Returns the arguments that start the service, up to the path of its settings file.
    pub(crate) fn arguments(self) -> &'static [&'static str] {
        match self {
            Service::Node(_) => &["node", "--config"],
            Service::Sidecar(sidecar) if sidecar.supervised => &[SUPERVISED_SIDECAR],
            Service::Sidecar(_) => &["sidecar", "--config"],
        }
    }

    /// Returns the working directory, which holds the pid file, the log file and the sockets.
    pub(crate) fn directory(self) -> PathBuf {
        match self {
            Service::Node(node) => node.directory.clone(),
            Service::Sidecar(sidecar) => sidecar.run_directory(),
        }
    }

    /// Returns the directory that a new binary is copied to.
    pub(crate) fn upload_directory(self) -> PathBuf {
        match self {
            Service::Node(node) => node.directory.clone(),
            Service::Sidecar(sidecar) => sidecar.program_directory(),
        }
    }

    /// Opens [`Service::directory`], whose contents are untrusted.
    pub(crate) fn open(self) -> io::Result<Confined> {
        match self {
            Service::Node(node) => node.open(),
            Service::Sidecar(sidecar) => Confined::open_own(&sidecar.run_directory()),
        }
    }

    /// Returns the name of the log file. Under systemd, a sidecar logs to the journal instead.
    pub(crate) fn log_name(self) -> &'static str {
        match self {
            Service::Node(_) => names::OUTPUT,
            Service::Sidecar(_) => sidecar::LOG,
        }
    }

    /// Returns the attributes that identify the service's process.
    pub(crate) fn identity(self) -> Identity {
        let (settings, pid_file) = match self {
            Service::Node(node) => (node.path(names::SETTINGS), names::PID),
            Service::Sidecar(paths) => (paths.file(sidecar::SETTINGS), sidecar::PID),
        };
        Identity {
            executable: self.executable(),
            any_version: self.has_versions(),
            settings,
            pid_file: self.directory().join(pid_file),
        }
    }

    /// Returns the pid if the service is running on this machine.
    pub(crate) fn pid(self) -> Option<u32> {
        self.identity().find()
    }
}

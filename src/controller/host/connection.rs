//! Describes how the controller connects to a node's host, and how it tunnels through that host to
//! the node.

use super::pod::Pod;
use super::reach::login::Login;
use serde::{Deserialize, Serialize};
use std::fmt;

/// How a node's host is reached.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Connection {
    /// The host is the controller's own machine.
    #[default]
    Local,
    /// The controller logs in through the host's sshd.
    Ssh(Login),
    /// The host is a container in a Kubernetes pod, reached with `kubectl exec`.
    Kubectl(Pod),
}

impl Connection {
    /// Returns the login parameters if the host is reached over SSH.
    pub fn login(&self) -> Option<&Login> {
        match self {
            Connection::Ssh(login) => Some(login),
            Connection::Local | Connection::Kubectl(_) => None,
        }
    }

    /// Returns the pod if the node runs in Kubernetes.
    pub fn pod(&self) -> Option<&Pod> {
        match self {
            Connection::Kubectl(pod) => Some(pod),
            Connection::Local | Connection::Ssh(_) => None,
        }
    }

    /// Returns the proxy command that connects to the node's port (see [`Login::proxy_command`]),
    /// or `None` if the port can be reached directly. A pod always needs a proxy, because its
    /// address works only inside Kubernetes.
    pub fn proxy_command(&self) -> Option<Vec<String>> {
        self.proxy_with(Login::proxy_command)
    }

    /// Like [`Connection::proxy_command`], but the command reuses this process's existing SSH
    /// connection to the host.
    pub fn shared_proxy_command(&self) -> Option<Vec<String>> {
        self.proxy_with(Login::shared_proxy_command)
    }

    fn proxy_with(&self, of_login: fn(&Login) -> Vec<String>) -> Option<Vec<String>> {
        match self {
            Connection::Local => None,
            // If the ssh configuration cannot be queried, assume that no proxy is needed. The error
            // can be ignored here, because the first SSH login will fail and report it.
            Connection::Ssh(login) => {
                login.is_behind_another().unwrap_or(false).then(|| of_login(login))
            }
            Connection::Kubectl(pod) => Some(pod.proxy_command()),
        }
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Connection::Local => "local",
            Connection::Ssh(_) => "ssh",
            Connection::Kubectl(_) => "kubectl",
        })
    }
}

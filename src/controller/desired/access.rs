//! Reads the inventory variables that define how to connect to a node's host and where to install
//! the node.
//!
//! The connection variables have the same meaning as in Ansible, so an existing Ansible inventory
//! reaches the same hosts here. Variables that would weaken the security of a login are not
//! supported.

use super::Checker;
use super::groups::Host;
use super::pods::USED_BY_KUBECTL;
use super::values::{FileLine, OptionValue};
use crate::host::connection::Connection;
use crate::host::reach::login::Login;
use crate::host::{Layout, pod, system};
use paxos_ssh_interface::files::home_path;
use std::path::{Path, PathBuf};

/// Each of the following arrays lists the variables that can set one Ansible option, from lowest to
/// highest precedence. The `ansible_paramiko_*` variables come last. They are read only for hosts
/// that use Ansible's paramiko connection plugin.
const CONNECTION: [&str; 1] = ["ansible_connection"];
const HOST: [&str; 3] = ["ansible_host", "ansible_ssh_host", "ansible_paramiko_host"];
const PORT: [&str; 3] = ["ansible_port", "ansible_ssh_port", "ansible_paramiko_port"];
const USER: [&str; 3] = ["ansible_user", "ansible_ssh_user", "ansible_paramiko_user"];
const KEY: [&str; 2] = ["ansible_private_key_file", "ansible_ssh_private_key_file"];
/// The length of `HOST`, `PORT` and `USER` without the final `ansible_paramiko_*` variable.
const SSH_NAMES: usize = 2;
/// The variables with extra `ssh` arguments, in the order in which they are passed. `ssh` uses the
/// first value given for an option.
const ARGUMENTS: [&str; 3] =
    ["ansible_ssh_args", "ansible_ssh_common_args", "ansible_ssh_extra_args"];
const PARAMIKO_PROXY: [&str; 1] = ["ansible_paramiko_proxy_command"];
const BECOME: [&str; 1] = ["ansible_become"];
const BECOME_METHOD: [&str; 1] = ["ansible_become_method"];
const BECOME_USER: [&str; 2] = ["ansible_become_user", "ansible_sudo_user"];

/// The Ansible connection plugin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plugin {
    Local,
    /// An SSH plugin. `Ssh(n)` reads the first `n` variables in each of `HOST`, `PORT` and `USER`.
    /// `n` is 3 for paramiko and 2 for the other plugins.
    Ssh(usize),
    Kubectl,
}

/// Returns all the Ansible variables that the controller reads.
pub(super) fn used_variables() -> impl Iterator<Item = &'static str> {
    let lists: [&[&'static str]; 11] = [
        &CONNECTION,
        &HOST,
        &PORT,
        &USER,
        &KEY,
        &ARGUMENTS,
        &PARAMIKO_PROXY,
        &BECOME,
        &BECOME_METHOD,
        &BECOME_USER,
        &USED_BY_KUBECTL,
    ];
    lists.into_iter().flatten().copied()
}

/// How to connect to a node's host, and where the node's files are on that host.
pub(super) struct Access {
    pub(super) connection: Connection,
    pub(super) layout: Layout,
    pub(super) data_dir: PathBuf,
    /// The file and line that set `paxos_data_dir`, if it is set.
    pub(super) directory_at: Option<FileLine>,
    /// The host's address, if the inventory sets it.
    pub(super) address: Option<(String, FileLine)>,
}

impl Checker {
    pub(super) fn access(&mut self, host: &Host, cluster: &str) -> Access {
        let plugin = self.plugin(host);
        let configured_dir = self.path(host, "paxos_data_dir", plugin == Plugin::Local);
        // A local node with a `paxos_address` does not use `ansible_host`.
        let uses_ansible_host =
            plugin != Plugin::Local || !host.variables.contains_key("paxos_address");
        let name_count = if let Plugin::Ssh(name_count) = plugin { name_count } else { SSH_NAMES };
        let address = uses_ansible_host.then(|| self.host_address(host, name_count)).flatten();
        let connection = match plugin {
            Plugin::Local => Connection::Local,
            Plugin::Ssh(_) => Connection::Ssh(self.login(host, name_count, address.as_ref())),
            Plugin::Kubectl => Connection::Kubectl(self.pod(host, address.as_ref())),
        };

        let as_root = |login: &Login| login.becomes_root || login.user.as_deref() == Some("root");
        let user_data_dir = || self.state_home.join("paxos").join(cluster).join(&host.name);
        let (default, layout) = match &connection {
            Connection::Local => (user_data_dir(), Layout::Own),
            // Install the node under the SSH user's account, instead of system-wide, if the
            // inventory sets a data directory and that user has no root access.
            Connection::Ssh(login) if configured_dir.is_some() && !as_root(login) => {
                (user_data_dir(), Layout::Own)
            }
            Connection::Ssh(_) => {
                let layout = Layout::System { cluster: cluster.to_owned() };
                (Path::new(system::STATE).join(cluster), layout)
            }
            Connection::Kubectl(_) => (pod::VOLUME.into(), Layout::Image),
        };
        let has_home = layout == Layout::Own;
        if !has_home
            && let Some((path, at)) = &configured_dir
            && path.starts_with("~")
        {
            let wanted = "an absolute path for a system-wide installation, because the node's \
                account has no home directory";
            self.invalid(at.clone(), "paxos_data_dir", path.display().to_string(), wanted);
        }
        let (data_dir, directory_at) = match configured_dir {
            Some((path, at)) => (path, Some(at)),
            None => (default, None),
        };

        // For a pod, `ansible_host` is the pod's name and not a network address.
        let address = if plugin == Plugin::Kubectl { None } else { address };
        Access { connection, layout, data_dir, directory_at, address }
    }

    fn plugin(&mut self, host: &Host) -> Plugin {
        let Some(OptionValue { name, scalar, at }) = self.option(host, &CONNECTION) else {
            return Plugin::Ssh(SSH_NAMES);
        };
        // Ansible accepts only lower-case plugin names. We also accept `Local` or `SSH`, because
        // their meaning is clear.
        let text = scalar.text.trim().to_ascii_lowercase();
        let builtin = ["ansible.builtin.", "ansible.legacy."];
        let plugin = builtin.iter().find_map(|prefix| text.strip_prefix(prefix));
        match plugin.unwrap_or(&text) {
            "local" => Plugin::Local,
            "ssh" | "smart" | "libssh" | "ansible.netcommon.libssh" => Plugin::Ssh(SSH_NAMES),
            "paramiko" | "paramiko_ssh" => Plugin::Ssh(HOST.len()),
            "kubectl" | "kubernetes.core.kubectl" | "community.kubernetes.kubectl" => {
                Plugin::Kubectl
            }
            _ => {
                let wanted = "local, ssh, paramiko, smart or kubernetes.core.kubectl; other \
                    connection plugins are not supported";
                self.invalid(at, name, scalar.text, wanted);
                Plugin::Ssh(SSH_NAMES)
            }
        }
    }

    /// Returns `ansible_host` or one of its aliases. This is the address of the sshd, and also the
    /// default address of the node.
    fn host_address(&mut self, host: &Host, name_count: usize) -> Option<(String, FileLine)> {
        let (address, at) = self.text_option(host, &HOST[..name_count])?;
        if address.chars().any(|c| c.is_whitespace() || c.is_control()) {
            self.invalid(at, HOST[0], address, "a host name or an address, without spaces");
            return None;
        }
        Some((address, at))
    }

    fn login(
        &mut self,
        host: &Host,
        name_count: usize,
        address: Option<&(String, FileLine)>,
    ) -> Login {
        let port = self.option(host, &PORT[..name_count]).and_then(|given| {
            let port = given.scalar.whole().and_then(|port| u16::try_from(port).ok());
            if port.is_none_or(|port| port == 0) {
                self.invalid(given.at, given.name, given.scalar.text, "a port, 1 to 65535");
            }
            port
        });
        let user = self.text_option(host, &USER[..name_count]).map(|(user, _)| user);
        let key = self.text_option(host, &KEY).map(|(key, _)| home_path::resolved(&key));
        let arguments = self.arguments(host, name_count == HOST.len());
        let becomes_root = self.becomes_root(host);
        let address = address.map_or(&host.name, |(address, _)| address).clone();
        Login { host: address, port, user, key, arguments, becomes_root }
    }

    /// Returns the extra arguments for `ssh`.
    fn arguments(&mut self, host: &Host, is_paramiko: bool) -> Vec<String> {
        let mut args = Vec::new();
        if is_paramiko && let Some((command, _)) = self.text_option(host, &PARAMIKO_PROXY) {
            args.extend(["-o".to_owned(), format!("ProxyCommand={command}")]);
        }
        for name in ARGUMENTS {
            let Some((text, at)) = self.text_option(host, &[name]) else { continue };
            match shell_words::split(&text) {
                Ok(split) => args.extend(split),
                Err(_unbalanced) => {
                    let wanted = "shell arguments with balanced quotes";
                    self.invalid(at, name, text, wanted);
                }
            }
        }
        args
    }

    /// Returns whether `ansible_become` is true. Only `sudo` to root is supported.
    fn becomes_root(&mut self, host: &Host) -> bool {
        let Some(OptionValue { name, scalar, at }) = self.option(host, &BECOME) else {
            return false;
        };
        match scalar.truth() {
            Some(true) => {}
            Some(false) => return false,
            None => {
                self.invalid(at, name, scalar.text, "true or false");
                return false;
            }
        }
        if let Some(OptionValue { name, scalar, at }) = self.option(host, &BECOME_METHOD)
            && !["sudo", "ansible.builtin.sudo", "ansible.legacy.sudo"].contains(&&*scalar.text)
        {
            let wanted = "sudo; other methods are not supported";
            self.invalid(at, name, scalar.text, wanted);
        }
        if let Some(OptionValue { name, scalar, at }) = self.option(host, &BECOME_USER)
            && scalar.text != "root"
        {
            self.invalid(at, name, scalar.text, "root; nodes run under a dedicated account");
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::desired::{NodeSpec, Topology};

    fn node(variables: &str) -> Result<NodeSpec, String> {
        let text = format!(
            "all:\n  vars: {{paxos_cluster: c}}\n  hosts:\n    n1: {{paxos_id: 1{variables}}}\n"
        );
        Ok(Topology::of(&text)?.nodes.remove(0))
    }

    #[test]
    fn a_host_over_ssh_is_laid_out_as_by_a_package() {
        let node = node(", ansible_host: db1, ansible_user: ops, ansible_become: yes").unwrap();
        assert_eq!(node.layout, Layout::System { cluster: "c".to_owned() });
        assert_eq!(node.data_dir, Path::new("/var/lib/paxos/c"));
        let login = node.connection.login().unwrap();
        assert_eq!((login.host.as_str(), login.user.as_deref()), ("db1", Some("ops")));
        assert!(login.becomes_root);
    }

    #[test]
    fn a_directory_of_ones_own_needs_no_root() {
        let own = node(", paxos_data_dir: /srv/n1, ansible_user: ops").unwrap();
        assert_eq!((own.layout, own.data_dir), (Layout::Own, "/srv/n1".into()));
        let root = node(", paxos_data_dir: /data/c, ansible_become: true").unwrap();
        assert_eq!(root.layout, Layout::System { cluster: "c".to_owned() });
        assert_eq!(root.data_dir, Path::new("/data/c"));
        let local = node(", ansible_connection: local").unwrap();
        assert_eq!((local.layout, local.connection), (Layout::Own, Connection::Local));
        assert_eq!(local.data_dir, Path::new("/state/paxos/c/n1"));
    }

    /// For a remote host, `~` must not be expanded to the controller's home directory.
    #[test]
    fn a_path_in_the_home_directory_is_left_to_the_host() {
        let there = node(", paxos_data_dir: ~/my data").unwrap();
        assert_eq!((there.layout, there.data_dir), (Layout::Own, "~/my data".into()));
        let here = node(", paxos_data_dir: ~/data, ansible_connection: Local").unwrap();
        assert!(here.data_dir.is_absolute() && here.data_dir.ends_with("data"));
    }

    #[test]
    fn arguments_for_ssh_are_split_as_by_a_shell() {
        let node = node(", ansible_ssh_common_args: \"-J 'a b' -o X=1\", ansible_port: 2222");
        let login = node.unwrap().connection.login().unwrap().clone();
        assert_eq!(login.arguments, ["-J", "a b", "-o", "X=1"]);
        assert_eq!(login.port, Some(2222));
    }

    #[test]
    fn values_that_do_not_fit_are_refused_with_their_line() {
        for (variables, message) in [
            (", ansible_become: perhaps", "ansible_become is \"perhaps\", but must be true"),
            (", ansible_become: true, ansible_become_method: su", "ansible_become_method is"),
            (", ansible_become: true, ansible_become_user: bob", "ansible_become_user is"),
            (", ansible_port: ssh", "ansible_port is \"ssh\", but must be a port"),
            (", ansible_ssh_port: 0", "ansible_ssh_port is \"0\", but must be a port"),
            (", ansible_ssh_common_args: \"-J 'a\"", "with balanced quotes"),
            (", ansible_host: [a]", "ansible_host is a list, but must be a single value"),
            (", ansible_host: a b", "without spaces"),
            (", ansible_user: no", "so write it in quotes"),
            (", paxos_data_dir: ~/", "an absolute path"),
            (", paxos_data_dir: ~/../data", "an absolute path"),
            (", paxos_data_dir: ~/data, ansible_become: true", "has no home"),
        ] {
            let error = node(variables).unwrap_err();
            assert!(error.contains(message) && error.contains("i.yaml:4"), "{error}");
        }
    }
}

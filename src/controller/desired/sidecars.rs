//! Reads the sidecar settings of the hosts in the inventory group `paxos_sidecars`. A sidecar is a
//! proxy that connects the applications on its host to the cluster.
//!
//! An inventory that was written for an earlier release cannot enable sidecars by accident. The
//! names of the group and its variables start with `paxos_`, and earlier releases rejected unknown
//! names with that prefix.

use super::Checker;
use super::access::Access;
use super::etcd_port::EtcdPort;
use super::groups::{Host, Tree};
use super::problem::Fault;
use super::tuning::find_unusable;
use crate::host::Layout;
use crate::host::connection::Connection;
use paxos_ssh_core::paxos::members::change::is_node_name;
use paxos_ssh_interface::files::yaml::Value;
use paxos_ssh_interface::transport::pki::identity::is_person_name;
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_server::sidecar::settings::Values;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

/// The group whose hosts get a sidecar.
pub(crate) const SIDECARS: &str = "paxos_sidecars";

const RIGHTS: &str = "paxos_sidecar_rights";
pub(super) const ETCD_PORT: &str = "paxos_sidecar_etcd_port";
pub(super) const ETCD_AUTH: &str = "paxos_sidecar_etcd_auth";
const GROUP: &str = "paxos_sidecar_group";
const HTTP: &str = "paxos_sidecar_http";
const DIRECTORY: &str = "paxos_sidecar_dir";
const SETTINGS: &str = "paxos_sidecar_settings";

/// The inventory variables that configure a sidecar. They have no effect on a host that is not in
/// `paxos_sidecars`.
pub(super) const VARIABLES: [&str; 7] =
    [RIGHTS, ETCD_PORT, ETCD_AUTH, GROUP, HTTP, DIRECTORY, SETTINGS];

/// The lowest port that a sidecar can listen on. Lower ports need `CAP_NET_BIND_SERVICE`, which a
/// sidecar does not have.
pub(super) const PORT_MIN: u16 = 1024;

/// A host that should run a sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarHost {
    pub(crate) name: String,
    pub(crate) connection: Connection,
    /// The directory for all of the sidecar's files, or `None` for a system-wide installation.
    pub(crate) directory: Option<PathBuf>,
    /// The executable to install on this host, or `None` to install the same executable as on the
    /// cluster's nodes.
    pub(crate) binary: Option<PathBuf>,
    pub(crate) groups: BTreeSet<String>,
}

/// The desired configuration of one sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SidecarSpec {
    pub(crate) host: SidecarHost,
    pub(crate) rights: Rights,
    /// Whether clients may use the etcd ports without a token.
    pub(crate) is_open: bool,
    pub(crate) etcd: EtcdPort,
    /// The Unix group that may use the sockets and read the token. With `None`, the sidecar runs
    /// in its own group, and only its account may use the sockets.
    pub(crate) unix_group: Option<String>,
    /// The address for health checks and metrics over HTTP.
    pub(crate) http: Option<SocketAddr>,
    /// Additional settings from `paxos_sidecar_settings`, by key.
    pub(crate) settings: BTreeMap<String, String>,
}

/// Returns the identity used in the certificate of the sidecar on `host`.
pub(crate) fn key_name(host: &str) -> String {
    format!("{}{host}", paxos_ssh_interface::command::show::access::SIDECAR_PREFIX)
}

impl Checker {
    pub(super) fn sidecars(&mut self, tree: &Tree, cluster: &str) -> Vec<SidecarSpec> {
        let mut system_wide = BTreeMap::new();
        let mut sidecars = Vec::new();
        for host in tree.hosts.iter().filter(|host| host.groups.contains(SIDECARS)) {
            let Some(sidecar) = self.sidecar(host, cluster) else { continue };
            if sidecar.host.directory.is_none()
                && let Some(first) = system_wide.insert(sidecar.host.connection.clone(), &host.name)
            {
                let value = format!("{first} and {}", host.name);
                let wanted = "different machines, because a machine can have only one system-wide \
                    sidecar per cluster";
                self.invalid((self.file.clone(), host.line), SIDECARS, value, wanted);
            }
            sidecars.push((host, sidecar));
        }
        self.list_members(&mut sidecars);
        sidecars.into_iter().map(|(_, sidecar)| sidecar).collect()
    }

    fn sidecar(&mut self, host: &Host, cluster: &str) -> Option<SidecarSpec> {
        self.check_names(host, cluster);
        let Access { connection, layout, .. } = self.access(host, cluster);
        let directory = self.sidecar_directory(host, cluster, &connection, &layout);

        let port = self.number(host, ETCD_PORT, PORT_MIN.into()..=65_535, "a port, 1024 to 65535");
        let is_open = self.parsed(host, ETCD_AUTH, "token or none", |text| match text {
            "token" => Some(false),
            "none" => Some(true),
            _ => None,
        });
        let is_open = is_open.unwrap_or(false);
        let port = port.and_then(|(port, _)| u16::try_from(port).ok());
        let etcd = self.etcd_port(host, port, is_open);

        let unix_group = if directory.is_some() {
            let wanted =
                "unset, because a sidecar installed without root serves only the login user";
            // Reject every value.
            self.parsed(host, GROUP, wanted, |_text| None)
        } else {
            self.parsed(host, GROUP, "the name of a group on the host", |text| {
                is_unix_name(text).then(|| text.to_owned())
            })
        };
        let wanted = "IP:PORT, a port on 127.0.0.1, or off; the port must be 1024 or higher";
        let http = self.parsed(host, HTTP, wanted, http_address).flatten();
        if !host.variables.contains_key(RIGHTS) {
            self.missing(
                host,
                RIGHTS,
                "set the permissions of its applications, such as write:/service/",
            );
        }

        let settings = host.variables.get(SETTINGS).and_then(|it| {
            let read = extra_settings(&it.value, it.line);
            read.map_err(|(line, fault)| self.problem((it.file.clone(), line), fault)).ok()
        });
        let settings = settings.unwrap_or_default();
        let binary = self.path(host, "paxos_binary", true).map(|(path, _)| path);
        let rights = self.text(host, RIGHTS).map(|(words, at)| self.rights(at, RIGHTS, words))?;
        let name = host.name.clone();
        let groups = host.groups.clone();
        let host = SidecarHost { name, connection, directory, binary, groups };

        Some(SidecarSpec { host, rights, is_open, etcd, unix_group, http, settings })
    }

    /// Checks that the host name and the cluster name are usable in file paths and in a
    /// certificate.
    fn check_names(&mut self, host: &Host, cluster: &str) {
        let here = (self.file.clone(), host.line);
        if !is_node_name(&host.name) || !is_person_name(&key_name(&host.name)) {
            let wanted = "a name of at most 56 lower-case letters, digits and . _ -";
            self.invalid(here.clone(), "the host of a sidecar", host.name.clone(), wanted);
        }
        if cluster == "sidecar" {
            let wanted = "a different name, because its nodes would share /run/paxos-sidecar with \
                all sidecars";
            self.invalid(here, "paxos_cluster", cluster.to_owned(), wanted);
        }
        let wanted = "the cluster of this inventory's nodes";
        // Called only to record an error if the host names a different cluster.
        self.parsed(host, "paxos_cluster", wanted, |text| (text == cluster).then_some(()));
    }

    /// Returns the sidecar's directory, or `None` for a system-wide installation.
    fn sidecar_directory(
        &mut self,
        host: &Host,
        cluster: &str,
        connection: &Connection,
        layout: &Layout,
    ) -> Option<PathBuf> {
        let given = self.path(host, DIRECTORY, *connection == Connection::Local);
        let base = match (connection, given) {
            (Connection::Kubectl(_), _) => {
                let wanted =
                    "local or ssh for a sidecar; a pod's sidecar is defined in its manifest";
                let at = (self.file.clone(), host.line);
                self.invalid(at, "ansible_connection", connection.to_string(), wanted);
                return None;
            }
            (Connection::Local, None) => self.state_home.join("paxos"),
            (Connection::Local, Some((path, _))) => path,
            (Connection::Ssh(login), Some((path, at))) => {
                if login.becomes_root || login.user.as_deref() == Some("root") {
                    let wanted = "unset when installing as root";
                    self.invalid(at, DIRECTORY, path.display().to_string(), wanted);
                } else if !path.is_absolute() {
                    self.invalid(at, DIRECTORY, path.display().to_string(), "an absolute path");
                }
                path
            }
            (Connection::Ssh(_), None) => {
                if *layout == Layout::Own && !host.variables.contains_key(DIRECTORY) {
                    self.missing(
                        host,
                        DIRECTORY,
                        "to install without root, set it to a directory that the login user owns",
                    );
                }
                return None;
            }
        };
        // Use a dedicated subdirectory, so that the sidecar never overwrites files of the user or
        // of a node.
        Some(base.join(cluster).join(key_name(&host.name)))
    }

    /// Parses a variable, if it is set. If `parse` returns `None`, records an inventory error.
    /// `wanted` describes the valid values for that error's message, as in "token or none".
    pub(super) fn parsed<T>(
        &mut self,
        host: &Host,
        variable: &str,
        wanted: &'static str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let (value, at) = self.text(host, variable)?;
        let parsed = parse(&value);
        if parsed.is_none() {
            self.problem(at, Fault::Value { variable: variable.to_owned(), value, wanted });
        }
        parsed
    }
}

/// Returns whether both `useradd` and systemd accept this name.
fn is_unix_name(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    text.len() < 32
        && text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text.chars().all(is_plain)
}

/// Parses `paxos_sidecar_http`. Returns `Some(None)` for `off`, and `None` for an invalid value.
fn http_address(text: &str) -> Option<Option<SocketAddr>> {
    if text == "off" {
        return Some(None);
    }
    let local = text.parse().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let address: SocketAddr = local.ok().or_else(|| text.parse().ok())?;
    (address.port() >= PORT_MIN).then_some(Some(address))
}

/// Validates `paxos_sidecar_settings` in the same way as the sidecar will. An error includes its
/// line number.
fn extra_settings(value: &Value, line: u64) -> Result<BTreeMap<String, String>, (u64, Fault)> {
    let wrong = |line, what: &str| (line, Fault::Setting(format!("{SETTINGS}: {what}")));
    let entries = match (find_unusable(SETTINGS, line, value), value) {
        (Some(fault), _) => return Err(fault),
        (None, Value::Map(entries)) => &entries[..],
        (None, Value::Null) => &[],
        (None, _) => return Err(wrong(line, "expected a mapping from settings to values")),
    };
    let mut values = Values::default();
    let mut settings = BTreeMap::new();
    for entry in entries {
        let key = entry.key.escape_debug().to_string();
        let Value::Scalar(scalar) = &entry.node.value else {
            return Err(wrong(entry.line, &format!("{key} must be a single value")));
        };
        let known = values.set(&key, scalar.text.clone(), key.clone());
        known.map_err(|it| wrong(entry.line, &format!("{}; {}", it.message, it.hint)))?;
        if let Some(instead) = set_elsewhere(&key) {
            return Err(wrong(entry.line, &format!("{key} cannot be set here; use {instead}")));
        }
        settings.insert(key, scalar.text.clone());
    }
    // Check the settings as a whole too.
    values.without_etcd().map_err(|it| wrong(line, &format!("{}; {}", it.message, it.hint)))?;
    Ok(settings)
}

/// Some settings are derived from a dedicated inventory variable, and must not appear in
/// `paxos_sidecar_settings`. If `key` is such a setting, returns the name of the variable.
fn set_elsewhere(key: &str) -> Option<&'static str> {
    match key {
        "ssh_config" | "socket" | "api_socket" | "etcd_socket" => Some(DIRECTORY),
        "http" => Some(HTTP),
        // The `etcd_*_max` limits have no inventory variable, so they may be set directly.
        _ if key.starts_with("etcd_") && !key.ends_with("_max") => {
            Some("the variables paxos_sidecar_etcd_*")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Desired, Sources, Topology};
    use super::*;
    use std::path::Path;

    fn with(groups: &str) -> Result<(Topology, Vec<SidecarSpec>), String> {
        let text = format!(
            "all:\n  vars: {{paxos_cluster: c}}\n  hosts:\n    n1: {{paxos_id: 1}}\n  \
             children:\n    {groups}\n"
        );
        let sources = Sources { file: "i.yaml".into(), text, ..Sources::default() };
        let read = Desired::from_sources(&sources, Path::new("/state"));
        read.map(|it| (it.topology, it.sidecars)).map_err(|error| error.to_string())
    }

    #[test]
    fn a_host_of_the_group_is_a_node_only_with_an_id() {
        let group = "paxos_sidecars: {vars: {paxos_sidecar_rights: read}, hosts: {n1: {}, db1: \
                     {paxos_sidecar_etcd_port: 2379}, me: {ansible_connection: local}}}";
        let (topology, sidecars) = with(group).unwrap();
        assert_eq!(topology.nodes.len(), 1);
        let [n1, db1, me] = &sidecars[..] else { panic!("{sidecars:?}") };
        assert_eq!((n1.etcd.listen.as_deref(), n1.http, &n1.host.directory), (None, None, &None));
        assert_eq!((db1.etcd.listen.as_deref(), db1.is_open), (Some("127.0.0.1:2379"), false));
        assert_eq!(me.host.directory, Some("/state/paxos/c/sidecar@me".into()));
    }

    #[test]
    fn groups_that_earlier_releases_accept_get_no_sidecars() {
        for name in ["sidecars", "paxos-sidecars", "Paxos_Sidecars"] {
            let (topology, sidecars) = with(&format!("{name}: {{hosts: {{n1: {{}}}}}}")).unwrap();
            assert_eq!((topology.nodes.len(), sidecars), (1, vec![]), "{name}");
        }
    }

    #[test]
    fn mistakes_are_refused_with_their_line() {
        for (variables, message) in [
            ("paxos_sidecar_etcd_port: 80", "a port, 1024 to 65535"),
            ("paxos_sidecar_etcd_auth: false", "token or none"),
            ("paxos_sidecar_group: \"a\\nUser=root\"", "the name of a group"),
            ("paxos_sidecar_group: app, ansible_connection: local", "without root"),
            ("paxos_sidecar_etcd_key: /k", "paxos_sidecar_etcd_cert"),
            ("paxos_sidecar_etcd_cert: c", "an absolute path on that host"),
            ("paxos_sidecar_etcd_advertise: \"db1:2379\"", "https://HOST:PORT"),
            ("paxos_sidecar_etcd_advertise: \"https://db1:1\"", "with users or a client CA"),
            ("paxos_sidecar_etcd_auth: none, paxos_sidecar_users: {}", "must authenticate"),
            ("paxos_sidecar_users: {a: {rights: read, password: x}}", "rights or password_file"),
            ("paxos_sidecar_users: {a: {}}", "admin, write, read"),
            ("paxos_sidecar_http: db1", "IP:PORT"),
            ("paxos_sidecar_dir: ~/x", "an absolute path"),
            ("paxos_sidecar_dir: /x, ansible_become: true", "when installing as root"),
            ("paxos_data_dir: /x", "paxos_sidecar_dir"),
            ("paxos_cluster: other", "the cluster of this inventory"),
            ("paxos_sidecar_right: read", "did you mean paxos_sidecar_rights?"),
            ("ansible_connection: kubectl", "its manifest"),
        ] {
            let host = format!("{{paxos_sidecar_rights: read, {variables}}}");
            let error = with(&format!("paxos_sidecars: {{hosts: {{db1: {host}}}}}")).unwrap_err();
            assert!(error.contains(message) && error.contains("i.yaml:6"), "{error}");
        }
        for host in ["{}", "{paxos_sidecar_rights: all}"] {
            let error = with(&format!("paxos_sidecars: {{hosts: {{db1: {host}}}}}")).unwrap_err();
            assert!(error.contains(RIGHTS), "{error}");
        }
    }
}

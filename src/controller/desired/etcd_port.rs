//! Reads the inventory variables for a sidecar's etcd API: its ports, TLS files, users and
//! advertised member list.
//!
//! ```yaml
//! paxos_sidecar_etcd_cert: /etc/etcd/server.crt
//! paxos_sidecar_etcd_key: /etc/etcd/server.key
//! paxos_sidecar_etcd_advertise: https://db1:2379
//! paxos_sidecar_users:
//!   patroni: {rights: "write:/service/", password_file: /etc/patroni/etcd-password}
//! ```
//!
//! The paths refer to files on the sidecar's host. Their contents never leave that host.

use super::Checker;
use super::groups::{Host, Setting};
use super::sidecars::{ETCD_AUTH, ETCD_PORT, PORT_MIN, SidecarSpec};
use super::values::FileLine;
use super::yaml::Entry;
use paxos_ssh_interface::transport::pki::delegation::Delegation;
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_server::etcd::members::{MEMBERS_MAX, USERS_MAX, member_url};
use paxos_ssh_server::etcd::ports::{Listen, Networks};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

const CERT: &str = "paxos_sidecar_etcd_cert";
const KEY: &str = "paxos_sidecar_etcd_key";
const CLIENT_CA: &str = "paxos_sidecar_etcd_client_ca";
const CLIENT_CRL: &str = "paxos_sidecar_etcd_client_crl";
const ADDRESS: &str = "paxos_sidecar_etcd_address";
const LISTEN: &str = "paxos_sidecar_etcd_listen";
const TRUST_NETWORK: &str = "paxos_sidecar_etcd_trust_network";
const CERT_AUTH: &str = "paxos_sidecar_etcd_client_cert_auth";
const ADVERTISE: &str = "paxos_sidecar_etcd_advertise";
const AWAIT_IMPORT: &str = "paxos_sidecar_etcd_await_import";
const USERS: &str = "paxos_sidecar_users";

pub(super) const VARIABLES: [&str; 11] = [
    CERT,
    KEY,
    CLIENT_CA,
    CLIENT_CRL,
    ADDRESS,
    LISTEN,
    TRUST_NETWORK,
    CERT_AUTH,
    ADVERTISE,
    AWAIT_IMPORT,
    USERS,
];

/// Dependencies between variables. In each pair, the first variable requires the second.
const DEPENDENCIES: [(&str, &str); 9] = [
    (CERT, KEY),
    (KEY, CERT),
    (CERT, ETCD_PORT),
    (CLIENT_CA, CERT),
    (CLIENT_CRL, CLIENT_CA),
    (CERT_AUTH, CLIENT_CA),
    (ADDRESS, CERT),
    (ADVERTISE, ETCD_PORT),
    (USERS, ETCD_PORT),
];

/// The configuration of one sidecar's etcd API.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EtcdPort {
    /// The paths of the TLS files, by the name of the corresponding sidecar setting.
    pub(crate) tls: BTreeMap<&'static str, PathBuf>,
    ports: Vec<Listen>,
    /// The value of the sidecar's `etcd_listen` setting.
    pub(crate) listen: Option<String>,
    /// A comma-separated list of the networks that may use a port without TLS.
    pub(crate) trusted: Option<String>,
    /// Whether the common name in a client certificate is ignored. By default, the common name is
    /// the client's user name.
    pub(crate) ignores_names: bool,
    pub(crate) advertised: Option<String>,
    /// The member list that this sidecar reports to etcd clients: the advertised URLs of all
    /// sidecars. Empty if this sidecar does not advertise a URL.
    pub(crate) members: Vec<String>,
    /// The value of the sidecar's `etcd_await_import` setting, which is a boolean or a key prefix.
    pub(crate) awaited_import: Option<String>,
    /// The permissions and optional password file of each etcd user, by user name.
    pub(crate) users: Option<BTreeMap<String, (Rights, Option<PathBuf>)>>,
}

impl EtcdPort {
    /// Returns whether clients authenticate as etcd users or with client certificates. If so, they
    /// do not need the access token that the sidecar otherwise requires from all clients.
    pub(crate) fn authenticates_clients(&self) -> bool {
        self.users.is_some()
            || (self.tls.contains_key("etcd_client_ca") && self.ports.iter().all(|it| it.is_tls))
    }
}

const ABSOLUTE: &str = "an absolute path on that host";

fn absolute(text: &str) -> Option<PathBuf> {
    Some(PathBuf::from(text)).filter(|path| path.is_absolute())
}

impl Checker {
    /// Reads a sidecar's etcd variables. `number` is the port from `paxos_sidecar_etcd_port`, and
    /// `is_open` means that `paxos_sidecar_etcd_auth` is `none`.
    pub(super) fn etcd_port(
        &mut self,
        host: &Host,
        number: Option<u16>,
        is_open: bool,
    ) -> EtcdPort {
        let has = |variable: &str| host.variables.contains_key(variable);
        for (variable, required) in DEPENDENCIES {
            // `LISTEN` includes the ports, so it replaces `ETCD_PORT`.
            let is_met = has(required) || (required == ETCD_PORT && has(LISTEN));
            if has(variable) && !is_met {
                self.missing(host, required, "another of the host's etcd variables requires it");
            }
        }
        let mut port = EtcdPort::default();
        for variable in [CERT, KEY, CLIENT_CA, CLIENT_CRL] {
            let file = self.parsed(host, variable, ABSOLUTE, absolute);
            port.tls.extend(file.map(|it| (variable.trim_start_matches("paxos_sidecar_"), it)));
        }
        self.listeners(host, number, &mut port);
        port.trusted = self.trusted_networks(host, &port.ports);
        if let Some((scalar, at)) = self.single(host, CERT_AUTH) {
            match scalar.truth() {
                Some(is_on) => port.ignores_names = !is_on,
                None => self.invalid(at, CERT_AUTH, scalar.text, "true or false"),
            }
        }

        let is_served = |url: &String| {
            port.ports.is_empty() || port.ports.iter().any(|it| url.starts_with(it.scheme()))
        };
        let wanted = "https://HOST:PORT for a port with TLS, or http://HOST:PORT for one without";
        port.advertised =
            self.parsed(host, ADVERTISE, wanted, |it| member_url(it).filter(is_served));
        port.awaited_import = self.text(host, AWAIT_IMPORT).map(|(text, _)| text);
        port.users = host.variables.get(USERS).map(|setting| self.sidecar_users(setting));

        let admits_any_remote_client =
            |it: &Listen| it.is_external() && it.is_tls && !has(CLIENT_CA);
        if is_open && (has(USERS) || port.ports.iter().any(admits_any_remote_client)) {
            let wanted = "unset, because etcd users and remote clients must authenticate";
            // A parser that accepts nothing reports the variable as invalid if it is set.
            self.parsed(host, ETCD_AUTH, wanted, |_text| None::<()>);
        }
        port
    }

    /// Reads a variable that is either a list or a string, and returns it as a comma-separated
    /// string.
    fn list_variable(&mut self, host: &Host, variable: &str) -> Option<(String, FileLine)> {
        let setting = host.variables.get(variable)?;
        let at = (setting.file.clone(), setting.line);
        Some((self.joined_text(&at, variable, &setting.value), at))
    }

    /// Sets the addresses to listen on, either from `LISTEN`, or from `ADDRESS` and the port
    /// `number`.
    fn listeners(&mut self, host: &Host, number: Option<u16>, port: &mut EtcdPort) {
        let is_tls = !port.tls.is_empty();
        let Some((text, at)) = self.list_variable(host, LISTEN) else {
            let default = if is_tls { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
            let ip = self.parsed(host, ADDRESS, "an IP address", |text| text.parse().ok());
            let address = number.map(|it| SocketAddr::new(ip.unwrap_or(default.into()), it));
            port.ports.extend(address.map(|address| Listen { address, is_tls }));
            port.listen = address.map(|it| it.to_string());
            return;
        };
        // Reject these two variables, by parsing them with a parser that accepts nothing.
        for variable in [ETCD_PORT, ADDRESS] {
            self.parsed(
                host,
                variable,
                "unset when paxos_sidecar_etcd_listen is set",
                |_| None::<()>,
            );
        }
        port.ports = Listen::list(&text, is_tls).unwrap_or_default();
        if port.ports.is_empty() || port.ports.iter().any(|it| it.address.port() < PORT_MIN) {
            let wanted = "up to 8 non-overlapping URLs such as https://10.0.0.1:2379, with ports \
                of 1024 or higher";
            self.invalid(at, LISTEN, text, wanted);
        } else if port.ports.iter().any(|it| it.is_tls) != is_tls {
            let wanted = "a list that has an https:// URL if paxos_sidecar_etcd_cert is set, and \
                none otherwise";
            self.invalid(at, LISTEN, text, wanted);
        }
        port.listen = Some(Vec::from_iter(port.ports.iter().map(Listen::to_string)).join(","));
    }

    fn trusted_networks(&mut self, host: &Host, ports: &[Listen]) -> Option<String> {
        let Some((text, at)) = self.list_variable(host, TRUST_NETWORK) else {
            if ports.iter().any(|it| it.is_external() && !it.is_tls) {
                self.missing(host, TRUST_NETWORK, "list the networks that may connect without TLS");
            }
            return None;
        };
        let wanted = match Networks::parse(&text) {
            Err(_) => {
                "network addresses such as 10.0.0.0/24, with no host bits set and not covering \
                 all addresses"
            }
            Ok(_) if ports.iter().all(|it| it.is_tls) => "unset, because all ports use TLS",
            Ok(_) => return Some(text),
        };
        self.invalid(at, TRUST_NETWORK, text, wanted);
        None
    }

    fn sidecar_users(&mut self, setting: &Setting) -> BTreeMap<String, (Rights, Option<PathBuf>)> {
        let at = (setting.file.clone(), setting.line);
        let entries = self.entries(at.clone(), USERS, &setting.value);
        if entries.len() > USERS_MAX {
            self.invalid(at, USERS, format!("{} users", entries.len()), "at most 64 users");
        }
        let user = |entry: &Entry| {
            (entry.key.clone(), self.sidecar_user(&(setting.file.clone(), entry.line), entry))
        };
        entries.iter().map(user).collect()
    }

    fn sidecar_user(&mut self, at: &FileLine, entry: &Entry) -> (Rights, Option<PathBuf>) {
        let what = format!("{USERS}: {}", entry.key);
        let mut rights_text = String::new();
        let mut file = None;
        for field in self.entries(at.clone(), &what, &entry.node.value) {
            match field.key.as_str() {
                "rights" => rights_text = self.joined_text(at, &what, &field.node.value),
                "password_file" => {
                    file = absolute(&self.joined_text(at, &what, &field.node.value));
                    if file.is_none() {
                        // Do not show the value, in case the operator entered the password instead
                        // of a path.
                        self.invalid(at.clone(), &what, "this password_file".to_owned(), ABSOLUTE);
                    }
                }
                other => self.invalid(at.clone(), &what, other.into(), "rights or password_file"),
            }
        }
        let rights = self.rights(at.clone(), &what, rights_text);
        if Delegation::new(&entry.key, rights.clone()).is_err() {
            let wanted = "a name of at most 64 bytes, with at most 4,096 bytes of rights";
            self.invalid(at.clone(), USERS, entry.key.clone(), wanted);
        }
        (rights, file)
    }

    /// Gives every sidecar that advertises a URL the list of all advertised URLs. Also checks that
    /// these sidecars have the same users and permissions, because a client may fail over to any of
    /// them.
    pub(super) fn list_members(&mut self, sidecars: &mut [(&Host, SidecarSpec)]) {
        let urls = sidecars.iter().filter_map(|(_, spec)| spec.etcd.advertised.clone());
        let urls: Vec<_> = urls.collect();
        let mut first = None;
        for (host, spec) in sidecars.iter_mut().filter(|(_, it)| it.etcd.advertised.is_some()) {
            let at = (self.file.clone(), host.line);
            let EtcdPort { users, advertised, .. } = &spec.etcd;
            let users = users.clone().map(|all| {
                all.into_iter().map(|(name, (rights, file))| (name, rights, file.is_some()))
            });
            // What clients can do at this sidecar. It must equal that of the first sidecar.
            let access = (spec.rights.clone(), users.map(Vec::from_iter));
            let (other, expected) = first.get_or_insert_with(|| (&host.name, access.clone()));
            if access != *expected {
                let wanted = "set only on hosts with the same rights and users, because clients \
                    fail over between them";
                self.invalid(at, ADVERTISE, format!("{other} and {}", host.name), wanted);
            } else if !spec.etcd.authenticates_clients() && !spec.is_open {
                let wanted = "set only with users or a client CA on every port, or with \
                    paxos_sidecar_etcd_auth: none, because each host generates a different token";
                self.invalid(at, ADVERTISE, advertised.clone().unwrap_or_default(), wanted);
            } else if urls.len() > MEMBERS_MAX {
                self.invalid(at, ADVERTISE, format!("on {} hosts", urls.len()), "on at most 64");
            } else if urls.iter().filter(|url| advertised.as_ref() == Some(url)).count() > 1 {
                let wanted = "a different URL for each host";
                self.invalid(at, ADVERTISE, advertised.clone().unwrap_or_default(), wanted);
            }
            spec.etcd.members.clone_from(&urls);
        }
    }
}

//! The settings of a sidecar. Each has a default, and comes from a flag, from the environment or
//! from a YAML file, in this order.
//!
//! One table makes the flags, the variables, the keys of the file and their help.

use super::etcd_settings::{AwaitedImport, Port};
use crate::api::socket::Access;
use crate::client::TIMEOUT_MAX;
use crate::files::{encoding, home_path};
use crate::wire::error::{Code, Failure};
use crate::wire::words::grammar;
use crate::wire::words::request::parse_timeout;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[doc(hidden)]
pub use crate::released::sidecar_types::Settings;

/// What names of environment variables begin with, before the key in capital letters.
pub const VARIABLE: &str = "PAXOS_CFG__";

/// Stands for a part of the sidecar that is not wanted.
const OFF: &str = "off";

/// The one flag whose value may be left out, and is then `true`.
pub(crate) const AWAIT_IMPORT: &str = "etcd-await-import";

/// It may be given several times, like `etcd-listen`.
pub(crate) const TRUST_NETWORK: &str = "etcd-trust-network";

/// One setting.
#[derive(Debug, PartialEq, Eq)]
pub struct Setting {
    /// Its flag, without the dashes before it; with `_` for `-` it is the key in a file.
    pub flag: &'static str,
    /// What its value is called in help.
    pub value: &'static str,
    /// Holds where it is not set.
    pub default: &'static str,
    /// What it does, in a line.
    pub summary: &'static str,
}

const fn setting(
    flag: &'static str,
    value: &'static str,
    default: &'static str,
    summary: &'static str,
) -> Setting {
    Setting { flag, value, default, summary }
}

/// Every setting, in the order of help.
pub const SETTINGS: &[Setting] = &[
    setting(
        "ssh-config",
        "FILE",
        "/etc/paxos-client/ssh_config",
        "names the nodes and the credentials; reloaded when these files change, and on SIGHUP",
    ),
    setting("socket", "PATH", "/run/paxos/paxos.sock", "the socket for the program paxos"),
    setting("api-socket", "PATH", "/run/paxos/http.sock", "the socket for the HTTP API"),
    setting("api-listen", "ADDRESS", OFF, "a loopback address for the HTTP API; needs token_file"),
    setting("etcd-socket", "PATH", OFF, "the socket for etcd's API, as gRPC and as JSON"),
    setting(
        "etcd-listen",
        "ADDRESS",
        OFF,
        "addresses or URLs for etcd's API: on loopback, or any with TLS or etcd_trust_network",
    ),
    setting(
        TRUST_NETWORK,
        "CIDR",
        OFF,
        "the only networks that ports without TLS serve; all traffic there is unencrypted",
    ),
    setting(
        "etcd-auth",
        "HOW",
        "token",
        "token, or none to give the sidecar's rights to every process that reaches etcd_listen",
    ),
    setting("etcd-cert", "FILE", OFF, "a certificate, with which etcd_listen speaks TLS"),
    setting("etcd-key", "FILE", OFF, "the key of that certificate"),
    setting("etcd-client-ca", "FILE", OFF, "each client needs a certificate of one of these CAs"),
    setting(
        "etcd-client-cert-auth",
        "BOOL",
        "true",
        "whether the name in a client's certificate logs that user in, without its password",
    ),
    setting("etcd-client-crl", "FILE", OFF, "the client certificates that are revoked"),
    setting("etcd-users", "FILE", OFF, "the users of etcd_listen, with rights and password files"),
    setting("etcd-advertise", "URL", OFF, "the URL of etcd_listen in the list of members"),
    setting("etcd-members", "URLS", OFF, "the URLs of all sidecars that advertise, with commas"),
    setting(
        AWAIT_IMPORT,
        "PREFIX",
        OFF,
        "wait for the port, and answer \"no leader\" until an import (of this prefix) is complete",
    ),
    setting(
        "token-file",
        "FILE",
        OFF,
        "the token for api_listen, and the password for etcd_listen; may be replaced at any time",
    ),
    setting(
        "http",
        "ADDRESS",
        OFF,
        "an address that serves only health and metrics, for probes and Prometheus",
    ),
    setting("access", "WHO", "group", "who may open the sockets: owner, group or everyone"),
    setting("timeout", "DURATION", "5s", "the default timeout of an HTTP request; at most 60s"),
    setting("requests-max", "N", "256", "the most requests in progress; further ones fail as busy"),
    setting(
        "connections-max",
        "N",
        "256",
        "the most connections to each socket and address; unless set, up to 8192 to etcd_listen",
    ),
];

/// Settings that can be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SidecarSettings {
    /// Names the nodes and the key.
    pub(crate) ssh_config: PathBuf,
    /// Where the program `paxos` connects.
    pub(crate) socket: Option<PathBuf>,
    /// Where the HTTP interface is served.
    pub(crate) api_socket: Option<PathBuf>,
    /// Where it is served over TCP, and the file with the token for that.
    pub(crate) api_listen: Option<(SocketAddr, PathBuf)>,
    /// Where health and metrics are served.
    pub(crate) http: Option<SocketAddr>,
    /// Who may open the sockets.
    pub(crate) access: Access,
    /// Of a request over HTTP that names none.
    pub(crate) timeout: Duration,
    /// Requests in progress.
    pub(crate) requests_max: usize,
    /// Connections to each socket and address.
    pub(crate) connections_max: usize,
    /// The same for the port of etcd's API; none for as many as open files and memory allow.
    pub(crate) port_connections_max: Option<usize>,
    /// Where etcd's API is served on this machine.
    pub(crate) etcd_socket: Option<PathBuf>,
    /// Where it is served over TCP, and to whom.
    pub(crate) etcd_port: Option<Port>,
    /// The import before which it is not served.
    pub(crate) etcd_import: Option<AwaitedImport>,
}

/// Where a value was written, for messages: `--timeout`, `PAXOS_CFG__TIMEOUT`, `timeout in FILE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Given {
    pub(super) text: String,
    place: String,
}

/// Values by flag, each from the place that wins.
#[derive(Debug, Default)]
pub struct Values(BTreeMap<&'static str, Given>);

impl Setting {
    /// Its key in a file.
    pub fn key(&self) -> String {
        self.flag.replace('-', "_")
    }
}

impl Values {
    /// Takes the values of a settings file: a key and a value on each line, as YAML.
    ///
    /// # Errors
    /// `bad_settings`, also for a key that does not exist.
    pub(crate) fn read_file(&mut self, path: &Path) -> Result<(), Failure> {
        let hint = "write NAME: VALUE on each line; \"paxos sidecar --help\" lists the settings";
        let unusable = |reason: &dyn std::fmt::Display| {
            let message = format!("the settings {} are not usable: {reason}", path.display());
            Failure::new(Code::BadSettings, message, hint)
        };
        let text = encoding::read_to_string(path).map_err(|error| unusable(&error))?;
        let values: BTreeMap<String, String> = if text.trim().is_empty() {
            BTreeMap::new()
        } else {
            serde_saphyr::from_str(&text).map_err(|error| unusable(&error))?
        };
        for (key, text) in values {
            self.set(&key, text, format!("{key} in {}", path.display()))?;
        }
        Ok(())
    }

    /// Takes what the environment says.
    ///
    /// # Errors
    /// `bad_settings` for a variable of no setting, which would be a slip.
    pub(crate) fn read_environment(
        &mut self,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<(), Failure> {
        for (name, text) in variables {
            if let Some(key) = name.strip_prefix(VARIABLE) {
                self.set(&key.to_ascii_lowercase(), text, name.clone())?;
            }
        }
        Ok(())
    }

    /// Takes a value that was written at `place`, instead of one from before.
    ///
    /// # Errors
    /// `bad_settings` for a key that does not exist.
    pub(crate) fn set(&mut self, key: &str, text: String, place: String) -> Result<(), Failure> {
        let Some(setting) = SETTINGS.iter().find(|setting| setting.key() == key) else {
            let keys: Vec<String> = SETTINGS.iter().map(Setting::key).collect();
            let near = grammar::nearest(key, keys.iter().map(String::as_str));
            let list = "\"paxos sidecar --help\" lists the settings";
            let hint = near.map_or(list.to_owned(), |near| format!("did you mean {near}? {list}"));
            let message = format!("{place} is no setting of a sidecar");
            return Err(Failure::new(Code::BadSettings, message, hint));
        };
        self.0.insert(setting.flag, Given { text, place });
        Ok(())
    }

    /// The settings, with defaults for what is not given.
    ///
    /// # Errors
    /// `bad_settings` names the value, where it was written, and what it should be.
    pub(crate) fn to_settings(&self) -> Result<SidecarSettings, Failure> {
        self.add_etcd(self.without_etcd()?)
    }

    /// The same with etcd's API turned off.
    pub(crate) fn without_etcd(&self) -> Result<SidecarSettings, Failure> {
        let path = |given: &Given| Ok(home_path::resolved(&given.text));
        let api_listen = self.optional("api-listen", loopback)?;
        let token_file = self.optional("token-file", path)?;
        let api_listen = match (api_listen, token_file) {
            (Some(address), Some(file)) => Some((address, file)),
            (Some(_), None) => {
                let message = "api_listen is set, and token_file is not: every process on this \
                               machine could use the sidecar's credentials";
                return Err(Failure::new(
                    Code::BadSettings,
                    message,
                    "set token_file, or use api_socket",
                ));
            }
            (None, _) => None,
        };
        let connections_max = count(&self.given("connections-max"))?;
        Ok(SidecarSettings {
            ssh_config: path(&self.given("ssh-config"))?,
            socket: self.optional("socket", path)?.filter(|at| self.is_wanted("socket", at)),
            api_socket: self
                .optional("api-socket", path)?
                .filter(|at| self.is_wanted("api-socket", at)),
            api_listen,
            http: self.optional("http", address)?,
            access: access(&self.given("access"))?,
            timeout: timeout(&self.given("timeout"))?,
            requests_max: count(&self.given("requests-max"))?,
            connections_max,
            port_connections_max: self.0.contains_key("connections-max").then_some(connections_max),
            etcd_socket: None,
            etcd_port: None,
            etcd_import: None,
        })
    }

    /// A sidecar for etcd's API does without a default socket whose directory is missing.
    fn is_wanted(&self, flag: &str, socket: &Path) -> bool {
        let is_for_etcd = ["etcd-socket", "etcd-listen"].iter().any(|it| self.is_on(it));
        !is_for_etcd || self.0.contains_key(flag) || socket.parent().is_some_and(Path::exists)
    }

    pub(super) fn is_on(&self, flag: &str) -> bool {
        self.given(flag).text != OFF
    }

    pub(super) fn given(&self, flag: &str) -> Given {
        self.0.get(flag).cloned().unwrap_or_else(|| {
            let setting = SETTINGS.iter().find(|setting| setting.flag == flag);
            let setting = setting.expect("every setting asked for is in the table");
            Given { text: setting.default.to_owned(), place: setting.key() }
        })
    }

    pub(super) fn optional<T>(
        &self,
        flag: &str,
        parse: impl FnOnce(&Given) -> Result<T, Failure>,
    ) -> Result<Option<T>, Failure> {
        let given = self.given(flag);
        (given.text != OFF).then(|| parse(&given)).transpose()
    }
}

impl Given {
    pub(super) fn wrong(&self, hint: impl Into<String>) -> Failure {
        let message = format!("{} is {:?}, which cannot be used", self.place, self.text);
        Failure::new(Code::BadSettings, message, hint)
    }
}

fn address(given: &Given) -> Result<SocketAddr, Failure> {
    given.text.parse().map_err(|_| given.wrong("write an address and a port, as 127.0.0.1:7023"))
}

fn loopback(given: &Given) -> Result<SocketAddr, Failure> {
    let address = address(given)?;
    if address.ip().is_loopback() {
        Ok(address)
    } else {
        Err(given.wrong("use a loopback address, as 127.0.0.1:7080: HTTP is not encrypted"))
    }
}

fn access(given: &Given) -> Result<Access, Failure> {
    match given.text.as_str() {
        "owner" => Ok(Access::Owner),
        "group" => Ok(Access::Group),
        "everyone" => Ok(Access::Everyone),
        _ => Err(given.wrong("write owner, group or everyone")),
    }
}

fn timeout(given: &Given) -> Result<Duration, Failure> {
    let parsed = parse_timeout(given.text.as_bytes()).ok();
    parsed.filter(|timeout| *timeout <= TIMEOUT_MAX).ok_or_else(|| {
        given.wrong(format!("write a duration of at most {TIMEOUT_MAX:?}, as 5s or 500ms"))
    })
}

fn count(given: &Given) -> Result<usize, Failure> {
    /// More than a process has file descriptors for.
    const COUNT_MAX: usize = 100_000;
    let count = given.text.parse().ok().filter(|count| (1..=COUNT_MAX).contains(count));
    count.ok_or_else(|| given.wrong(format!("write a whole number from 1 to {COUNT_MAX}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(pairs: &[(&str, &str)]) -> Result<SidecarSettings, Failure> {
        let mut values = Values::default();
        for (key, text) in pairs {
            values.set(key, (*text).to_owned(), format!("--{key}"))?;
        }
        values.to_settings()
    }

    #[test]
    fn every_default_can_be_used() {
        let settings = values(&[]).unwrap();
        assert_eq!(settings.ssh_config, Path::new("/etc/paxos-client/ssh_config"));
        assert_eq!(settings.socket.as_deref(), Some(Path::new("/run/paxos/paxos.sock")));
        assert_eq!((settings.api_listen, settings.http), (None, None));
        assert_eq!(settings.access, Access::Group);
    }

    #[test]
    fn a_later_place_wins_and_a_slip_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("sidecar.yaml");
        std::fs::write(&file, "requests_max: 7\ntimeout: 2s\nsocket: off\nhttp: 0.0.0.0:7023\n")
            .unwrap();
        let mut values = Values::default();
        values.read_file(&file).unwrap();
        let variables = [("PAXOS_CFG__TIMEOUT", "3s"), ("HOME", "/x")];
        let variables = variables.map(|(name, text)| (name.to_owned(), text.to_owned()));
        values.read_environment(variables.into_iter()).unwrap();
        let settings = values.to_settings().unwrap();
        assert_eq!((settings.requests_max, settings.timeout), (7, Duration::from_secs(3)));
        assert_eq!((settings.socket, settings.http.unwrap().port()), (None, 7023));
        std::fs::write(&file, "time_out: 2s\n").unwrap();
        let failure = values.read_file(&file).unwrap_err();
        assert!(failure.message.starts_with("time_out in "), "{failure:?}");
        assert!(failure.hint.starts_with("did you mean timeout?"), "{failure:?}");
    }

    #[test]
    fn values_that_cannot_be_used_are_refused_with_their_place() {
        for (key, text) in [
            ("timeout", "2m"),
            ("timeout", "x"),
            ("requests_max", "0"),
            ("access", "all"),
            ("http", "7023"),
            ("api_listen", "0.0.0.0:7080"),
        ] {
            let failure = values(&[("token_file", "/t"), (key, text)]).unwrap_err();
            assert_eq!(failure.code, Code::BadSettings);
            assert!(failure.message.starts_with(&format!("--{key} is ")), "{failure:?}");
        }
        let failure = values(&[("api_listen", "127.0.0.1:1")]).unwrap_err();
        assert!(failure.hint.contains("token_file"), "{failure:?}");
    }
}

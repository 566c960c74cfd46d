//! The settings of a sidecar. In order of precedence, a value comes from a flag, an environment
//! variable, a YAML file, or the default.
//!
//! The flags, variable names, file keys and help text are all generated from the `SETTINGS` table.

use super::etcd_settings::{AwaitedImport, Port};
use crate::api::socket::Access;
use paxos_ssh_client::TIMEOUT_MAX;
use paxos_ssh_interface::command::words::grammar;
use paxos_ssh_interface::command::words::request::parse_timeout;
use paxos_ssh_interface::files::yaml;
use paxos_ssh_interface::files::{encoding, home_path};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The prefix of the environment variables. It is followed by the setting's key in upper case.
pub const VARIABLE: &str = "PAXOS_CFG__";

/// The value that disables an optional feature.
const OFF: &str = "off";

/// The only flag whose value is optional. Without a value, it means `true`.
pub const AWAIT_IMPORT: &str = "etcd-await-import";

/// The flag for trusted networks. Like `etcd-listen`, it can be repeated.
pub const TRUST_NETWORK: &str = "etcd-trust-network";

/// Settings that keep clients out. An empty value is an error, because the sidecar would admit more
/// clients than intended if the setting counted as unset.
const RESTRICTIONS: [&str; 5] =
    ["access", "etcd-cert", "etcd-client-ca", "etcd-client-crl", "etcd-users"];

/// The definition of a setting.
#[derive(Debug, PartialEq, Eq)]
pub struct Setting {
    /// The flag's name without the leading dashes. Replacing `-` with `_` gives the key in a
    /// settings file.
    pub flag: &'static str,
    /// The placeholder for the value in the help text.
    pub value: &'static str,
    /// The default value.
    pub default: &'static str,
    /// A one-line description for the help text.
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

/// All settings, in the order in which the help text lists them.
pub const SETTINGS: &[Setting] = &[
    setting(
        "ssh-config",
        "FILE",
        "/etc/paxos-client/ssh_config",
        "the SSH config with the nodes and credentials; reloaded on file changes and on SIGHUP",
    ),
    setting("socket", "PATH", "/run/paxos/paxos.sock", "the socket for the paxos command"),
    setting("api-socket", "PATH", "/run/paxos/http.sock", "the socket for the HTTP API"),
    setting("api-listen", "ADDRESS", OFF, "a loopback address for the HTTP API; needs token_file"),
    setting("etcd-socket", "PATH", OFF, "the socket for etcd's API, as gRPC and as JSON"),
    setting(
        "etcd-listen",
        "ADDRESS",
        OFF,
        "addresses or URLs for etcd's API; non-loopback ones need TLS or etcd_trust_network",
    ),
    setting(
        TRUST_NETWORK,
        "CIDR",
        OFF,
        "the networks allowed to connect to ports without TLS; their traffic is unencrypted",
    ),
    setting(
        "etcd-auth",
        "HOW",
        "token",
        "authentication on etcd_listen: token, or none to give every client the sidecar's \
         permissions",
    ),
    setting("etcd-cert", "FILE", OFF, "the server certificate; enables TLS on etcd_listen"),
    setting("etcd-key", "FILE", OFF, "the private key for etcd_cert"),
    setting(
        "etcd-client-ca",
        "FILE",
        OFF,
        "require client certificates signed by one of these CAs",
    ),
    setting(
        "etcd-client-cert-auth",
        "BOOL",
        "true",
        "whether a client certificate authenticates the user named in it, without a password",
    ),
    setting("etcd-client-crl", "FILE", OFF, "the revocation list for client certificates"),
    setting(
        "etcd-users",
        "FILE",
        OFF,
        "the users of etcd_listen, with their permissions and password files",
    ),
    setting(
        "etcd-advertise",
        "URL",
        OFF,
        "the URL to advertise for this sidecar in the member list",
    ),
    setting(
        "etcd-members",
        "URLS",
        OFF,
        "the advertised URLs of all sidecars, separated by commas",
    ),
    setting(
        AWAIT_IMPORT,
        "PREFIX",
        OFF,
        "wait until the port is free, and return \"no leader\" until an import (of PREFIX) is \
         complete",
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
    setting(
        "access",
        "WHO",
        "auto",
        "who may open the sockets: owner, group, everyone, or auto (group in a setgid directory, \
         else owner)",
    ),
    setting("timeout", "DURATION", "5s", "the default timeout of an HTTP request; at most 60s"),
    setting(
        "requests-max",
        "N",
        "256",
        "the maximum number of requests in progress; further requests fail as busy",
    ),
    setting(
        "connections-max",
        "N",
        "256",
        "the connection limit per socket and address; if unset, etcd_listen allows up to 8192",
    ),
];

/// The parsed and validated settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarSettings {
    /// The ssh_config file that lists the nodes and the credentials.
    pub(crate) ssh_config: PathBuf,
    /// The Unix socket for the `paxos` command.
    pub(crate) socket: Option<PathBuf>,
    /// The Unix socket for the HTTP API.
    pub(crate) api_socket: Option<PathBuf>,
    /// The TCP address for the HTTP API, and the file with its bearer token.
    pub(crate) api_listen: Option<(SocketAddr, PathBuf)>,
    /// The TCP address for health probes and metrics.
    pub(crate) http: Option<SocketAddr>,
    /// Who may open the sockets.
    pub(crate) access: Access,
    /// The default timeout of an HTTP request.
    pub(crate) timeout: Duration,
    /// The maximum number of concurrent requests.
    pub(crate) requests_max: usize,
    /// The maximum number of connections per listener.
    pub(crate) connections_max: usize,
    /// The connection limit for each TCP port of the etcd API. If `None`, it is derived from the
    /// available file descriptors and memory.
    pub(crate) port_connections_max: Option<usize>,
    /// The Unix socket for the etcd API.
    pub(crate) etcd_socket: Option<PathBuf>,
    /// The TCP addresses and authentication settings of the etcd API.
    pub(crate) etcd_port: Option<Port>,
    /// The import that must complete before the etcd API is served.
    pub(crate) etcd_import: Option<AwaitedImport>,
}

/// An unparsed value and its origin. Error messages quote the origin, such as `--timeout`,
/// `PAXOS_CFG__TIMEOUT` or `timeout in FILE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SettingText {
    pub(super) text: String,
    origin: String,
}

/// The unparsed values by flag name, each from the source with the highest precedence.
#[derive(Debug, Default)]
pub struct Values(BTreeMap<&'static str, SettingText>);

impl Setting {
    /// Returns the setting's key in a settings file.
    pub fn key(&self) -> String {
        self.flag.replace('-', "_")
    }
}

impl Values {
    /// Loads the values from a settings file, which is a flat YAML mapping.
    ///
    /// # Errors
    /// `bad_settings` if the file cannot be read or parsed, or has an unknown key.
    pub fn read_file(&mut self, path: &Path) -> Result<(), Failure> {
        let hint = "write NAME: VALUE on each line; \"paxos sidecar --help\" lists the settings";
        let unusable = |reason: &dyn std::fmt::Display| {
            let message = format!("cannot load the settings from {}: {reason}", path.display());
            Failure::new(Code::BadSettings, message, hint)
        };
        let text = encoding::read_to_string(path).map_err(|error| unusable(&error))?;
        let values: BTreeMap<String, String> = if text.trim().is_empty() {
            BTreeMap::new()
        } else {
            yaml::deserialize(&text).map_err(|error| unusable(&error))?
        };
        for (key, text) in values {
            self.set(&key, text, format!("{key} in {}", path.display()))?;
        }
        Ok(())
    }

    /// Loads the values from environment variables.
    ///
    /// # Errors
    /// `bad_settings` if a variable has the prefix but matches no setting, which is probably a
    /// typo.
    pub fn read_environment(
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

    /// Loads certain environment variables that are set to the empty string. An empty variable
    /// normally counts as unset. That would be unsafe for a setting that restricts access, and
    /// wrong for `etcd_await_import`, where the empty string is a valid prefix.
    pub fn read_empty_variables(&mut self, is_empty: impl Fn(&str) -> bool) {
        // Unlike for `RESTRICTIONS`, an empty value is not always an error for these settings. The
        // code that uses each of them decides.
        let others = ["etcd-client-cert-auth", "token-file", AWAIT_IMPORT];
        for flag in RESTRICTIONS.into_iter().chain(others) {
            let origin = format!("{VARIABLE}{}", flag.replace('-', "_").to_ascii_uppercase());
            if is_empty(&origin) {
                self.0.insert(flag, SettingText { text: String::new(), origin });
            }
        }
    }

    /// Sets a value, overriding any earlier one. `origin` describes its origin for error messages.
    ///
    /// # Errors
    /// `bad_settings` if the key is unknown.
    pub fn set(&mut self, key: &str, text: String, origin: String) -> Result<(), Failure> {
        let Some(setting) = SETTINGS.iter().find(|setting| setting.key() == key) else {
            let keys: Vec<String> = SETTINGS.iter().map(Setting::key).collect();
            let near = grammar::nearest(key, keys.iter().map(String::as_str));
            let list = "\"paxos sidecar --help\" lists the settings";
            let hint = near.map_or(list.to_owned(), |near| format!("did you mean {near}? {list}"));
            let message = format!("{origin} is not a sidecar setting");
            return Err(Failure::new(Code::BadSettings, message, hint));
        };
        self.0.insert(setting.flag, SettingText { text, origin });
        Ok(())
    }

    /// Parses and validates the values, using defaults for missing settings.
    ///
    /// # Errors
    /// `bad_settings`, with the invalid value, its origin, and the expected format.
    pub fn to_settings(&self) -> Result<SidecarSettings, Failure> {
        self.add_etcd(self.without_etcd()?)
    }

    /// Like `to_settings`, but leaves the etcd API disabled.
    pub fn without_etcd(&self) -> Result<SidecarSettings, Failure> {
        let mut restrictions = RESTRICTIONS.iter().filter_map(|flag| self.0.get(flag));
        if let Some(SettingText { origin, .. }) = restrictions.find(|it| it.text.is_empty()) {
            let hint =
                "give it a value, or remove it to get the default, which may admit more clients";
            return Err(Failure::new(Code::BadSettings, format!("{origin} is empty"), hint));
        }
        let path = |given: &SettingText| Ok(home_path::resolved(&given.text));
        let api_listen = self.optional("api-listen", loopback)?;
        let token_file = self.optional("token-file", path)?;
        let api_listen = match (api_listen, token_file) {
            (Some(address), Some(file)) => Some((address, file)),
            (Some(_), None) => {
                let message = "api_listen is set, but token_file is not: any process on this \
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

    /// Returns whether to open `socket`, which is the socket for the `paxos` command or the HTTP
    /// API. The socket is skipped only if all of these are true:
    ///
    /// * The user asked for another socket or port, so the sidecar is useful without this one.
    /// * The socket's path was left at its default.
    /// * The directory of that path does not exist, or is not writable.
    fn is_wanted(&self, flag: &str, socket: &Path) -> bool {
        let listeners = ["socket", "api-socket", "api-listen", "etcd-socket", "etcd-listen"];
        let has_another = listeners.iter().any(|it| self.0.contains_key(it) && self.is_on(it));
        let is_writable = |folder| rustix::fs::access(folder, rustix::fs::Access::WRITE_OK).is_ok();
        !has_another || self.0.contains_key(flag) || socket.parent().is_some_and(is_writable)
    }

    /// Returns whether the setting has any value other than `off`.
    pub(super) fn is_on(&self, flag: &str) -> bool {
        self.given(flag).text != OFF
    }

    /// Returns the setting's value, or its default if it was not set.
    pub(super) fn given(&self, flag: &str) -> SettingText {
        self.0.get(flag).cloned().unwrap_or_else(|| {
            let setting = SETTINGS.iter().find(|setting| setting.flag == flag);
            let setting = setting.expect("the flag is listed in SETTINGS");
            SettingText { text: setting.default.to_owned(), origin: setting.key() }
        })
    }

    pub(super) fn optional<T>(
        &self,
        flag: &str,
        parse: impl FnOnce(&SettingText) -> Result<T, Failure>,
    ) -> Result<Option<T>, Failure> {
        let given = self.given(flag);
        (given.text != OFF).then(|| parse(&given)).transpose()
    }
}

impl SettingText {
    pub(super) fn invalid(&self, hint: impl Into<String>) -> Failure {
        let message = format!("invalid value {:?} for {}", self.text, self.origin);
        Failure::new(Code::BadSettings, message, hint)
    }
}

fn address(given: &SettingText) -> Result<SocketAddr, Failure> {
    given.text.parse().map_err(|_| given.invalid("use an address and port, such as 127.0.0.1:7023"))
}

fn loopback(given: &SettingText) -> Result<SocketAddr, Failure> {
    let address = address(given)?;
    if address.ip().is_loopback() {
        Ok(address)
    } else {
        Err(given.invalid(
            "use a loopback address such as 127.0.0.1:7080, because HTTP is not encrypted",
        ))
    }
}

fn access(given: &SettingText) -> Result<Access, Failure> {
    match given.text.as_str() {
        "auto" => Ok(Access::Auto),
        "owner" => Ok(Access::Owner),
        "group" => Ok(Access::Group),
        "everyone" => Ok(Access::Everyone),
        _ => Err(given.invalid("use owner, group, everyone or auto")),
    }
}

fn timeout(given: &SettingText) -> Result<Duration, Failure> {
    let parsed = parse_timeout(given.text.as_bytes()).ok();
    parsed.filter(|timeout| *timeout <= TIMEOUT_MAX).ok_or_else(|| {
        given.invalid(format!("use a duration of at most {TIMEOUT_MAX:?}, such as 5s or 500ms"))
    })
}

fn count(given: &SettingText) -> Result<usize, Failure> {
    /// A sanity limit, higher than the number of file descriptors that a process has.
    const COUNT_MAX: usize = 100_000;
    let count = given.text.parse().ok().filter(|count| (1..=COUNT_MAX).contains(count));
    count.ok_or_else(|| given.invalid(format!("use a whole number from 1 to {COUNT_MAX}")))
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
        assert_eq!(settings.access, Access::Auto);
    }

    #[test]
    fn a_later_source_wins_and_a_typo_is_reported() {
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
    fn invalid_values_are_rejected_with_their_origin() {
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
            assert!(failure.message.ends_with(&format!(" for --{key}")), "{failure:?}");
        }
        let failure = values(&[("api_listen", "127.0.0.1:1")]).unwrap_err();
        assert!(failure.hint.contains("token_file"), "{failure:?}");
    }
}

//! Parses and validates the sidecar's settings for the etcd API: listen addresses, TLS and
//! authentication.

use super::settings::{AWAIT_IMPORT, SettingText, SidecarSettings, TRUST_NETWORK, Values};
use crate::api::http::preferences::parse_bool;
use crate::api::socket::Access;
use crate::etcd::members::{MEMBERS_MAX, member_url};
use crate::etcd::ports::{Listen, Networks};
use paxos_ssh_interface::files::home_path;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::PathBuf;

/// Pairs of settings in which the first requires the second.
const NEEDS: [(&str, &str); 8] = [
    ("etcd-cert", "etcd-key"),
    ("etcd-key", "etcd-cert"),
    ("etcd-cert", "etcd-listen"),
    ("etcd-client-ca", "etcd-cert"),
    ("etcd-client-crl", "etcd-client-ca"),
    ("etcd-users", "etcd-listen"),
    ("etcd-advertise", "etcd-listen"),
    ("etcd-members", "etcd-advertise"),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AwaitedImport {
    /// The key prefix whose import the sidecar waits for, or `None` to accept any import.
    pub(super) prefix: Option<String>,
}

/// The settings that all TCP ports of the etcd API share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Port {
    /// The addresses to listen on. Never empty.
    pub(super) listens: Vec<Listen>,
    networks: Option<Networks>,
    /// Whether the common name in a client certificate authenticates that user without a password.
    pub(super) trusts_names: bool,
    pub(super) tls: Option<TlsFiles>,
    pub(super) login: AuthSetting,
    /// The URL at which other hosts reach this sidecar.
    pub(super) advertised: Option<String>,
    /// The sorted URLs of all sidecars in the etcd member list. Empty if this sidecar advertises no
    /// URL.
    pub(super) members: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TlsFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) client_ca: Option<PathBuf>,
    pub(super) client_crl: Option<PathBuf>,
}

/// The authentication that a client needs in addition to any TLS handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum AuthSetting {
    None,
    Token(PathBuf),
    Users(PathBuf),
}

impl Port {
    /// Returns the networks from which `listen` accepts clients, or `None` if there is no
    /// restriction. The networks are those given with `--etcd-trust-network`.
    ///
    /// TLS ports are never restricted, and unencrypted ports normally are. As an exception, an
    /// unencrypted loopback port is unrestricted if the networks were evidently meant for another
    /// port. This is assumed if they include no loopback range, and the sidecar also has an
    /// unencrypted external port.
    pub(super) fn networks_of(&self, listen: Listen) -> Option<Networks> {
        let is_extra_loopback =
            !listen.is_external() && self.listens.iter().any(|it| it.is_external() && !it.is_tls);
        self.networks
            .clone()
            .filter(|it| !listen.is_tls && (!is_extra_loopback || it.has_loopback()))
    }

    /// Returns the member URLs to report to clients of `listen`. The list is empty if those clients
    /// might be unable to use the URLs, for example because the scheme differs.
    pub(super) fn members_at(&self, listen: Listen) -> Vec<String> {
        let has_same_scheme =
            self.advertised.as_ref().is_some_and(|it| it.starts_with(listen.scheme()));
        let is_extra_loopback =
            !listen.is_external() && self.listens.iter().any(|it| it.is_external());
        if has_same_scheme && (listen.is_tls || !is_extra_loopback) {
            self.members.clone()
        } else {
            Vec::new()
        }
    }

    /// Returns the token file, if the port uses token authentication.
    pub(super) fn token(&self) -> Option<PathBuf> {
        let AuthSetting::Token(file) = &self.login else { return None };
        Some(file.clone())
    }
}

fn refused(message: impl Into<String>, hint: impl Into<String>) -> Failure {
    Failure::new(Code::BadSettings, message, hint)
}

fn url(given: &SettingText, text: &str) -> Result<String, Failure> {
    member_url(text).ok_or_else(|| given.invalid("write each URL as https://HOST:PORT"))
}

impl Values {
    /// Validates the settings of the etcd API, and adds them to `settings`.
    pub(super) fn add_etcd(&self, settings: SidecarSettings) -> Result<SidecarSettings, Failure> {
        if let Some((one, other)) = NEEDS.iter().find(|(a, b)| self.is_on(a) && !self.is_on(b)) {
            let [one, key] = [one, other].map(|flag| flag.replace('-', "_"));
            return Err(refused(
                format!("{one} is set, but {key} is not"),
                format!("also set --{other}"),
            ));
        }

        let tls = self.file("etcd-cert").zip(self.file("etcd-key")).map(|(certificate, key)| {
            let client_ca = self.file("etcd-client-ca");
            let client_crl = self.file("etcd-client-crl");
            TlsFiles { certificate, key, client_ca, client_crl }
        });
        let networks = self.optional(TRUST_NETWORK, |it| {
            Networks::parse(&it.text).map_err(|hint| it.invalid(hint))
        })?;
        let listens = self.listens(tls.is_some())?;
        let is_external = listens.iter().any(|it| it.is_external() && !it.is_tls);
        if tls.is_some() && !is_external && networks.as_ref().is_some_and(|it| !it.has_loopback()) {
            return Err(self.given(TRUST_NETWORK).invalid(
                "remove this setting: it does not apply to TLS ports, and would block the \
                 loopback port",
            ));
        }

        let login = self.login(&listens)?;
        let names = self.given("etcd-client-cert-auth");
        let trusts_names =
            parse_bool(names.text.as_bytes()).ok_or_else(|| names.invalid("use true or false"))?;
        let advertised = self.optional("etcd-advertise", |given| {
            let url = url(given, &given.text)?;
            let is_served = listens.iter().any(|it| url.starts_with(it.scheme()));
            is_served.then_some(url).ok_or_else(|| {
                given.invalid("https requires --etcd-cert, and http requires a port without TLS")
            })
        })?;
        let members = self.members(advertised.as_ref())?;

        // The sidecar's Unix sockets need no login, and grant all of the sidecar's permissions. If
        // per-user permissions are configured, let only the sockets' owner connect to them.
        // Otherwise users could bypass their restrictions by connecting to a socket.
        let access =
            if matches!(login, AuthSetting::Users(_)) { Access::Owner } else { settings.access };
        let port = Port { listens, networks, trusts_names, tls, login, advertised, members };
        let etcd_port = Some(port).filter(|port| !port.listens.is_empty());
        let etcd_socket = self.file("etcd-socket");
        let etcd_import = self.import()?;
        Ok(SidecarSettings { access, etcd_socket, etcd_port, etcd_import, ..settings })
    }

    /// Parses the listen addresses, and checks them against the TLS and trusted-network settings.
    fn listens(&self, has_certificate: bool) -> Result<Vec<Listen>, Failure> {
        let list = |it: &SettingText| {
            Listen::list(&it.text, has_certificate).map_err(|hint| it.invalid(hint))
        };
        let all = self.optional("etcd-listen", list)?.unwrap_or_default();
        let (flag, hint) = if all.iter().any(|it| it.is_tls) != has_certificate {
            ("etcd-listen", "use https:// together with --etcd-cert and --etcd-key")
        } else if self.is_on(TRUST_NETWORK) && all.iter().all(|it| it.is_tls) {
            (TRUST_NETWORK, "it applies only to ports without TLS: remove it, or add such a port")
        } else if !self.is_on(TRUST_NETWORK) && all.iter().any(|it| it.is_external() && !it.is_tls)
        {
            let hint = "use a loopback address such as 127.0.0.1:2379, enable TLS with \
                --etcd-cert and --etcd-key, or trust the clients' network with \
                --etcd-trust-network CIDR";
            ("etcd-listen", hint)
        } else {
            return Ok(all);
        };
        Err(self.given(flag).invalid(hint))
    }

    fn import(&self) -> Result<Option<AwaitedImport>, Failure> {
        let given = self.given(AWAIT_IMPORT);
        match given.text.to_ascii_lowercase().as_str() {
            "off" | "false" | "no" | "0" => Ok(None),
            _ if !self.is_on("etcd-socket") && !self.is_on("etcd-listen") => {
                Err(given.invalid("also set --etcd-listen or --etcd-socket"))
            }
            "on" | "true" | "yes" | "1" | "" => Ok(Some(AwaitedImport { prefix: None })),
            _ => Ok(Some(AwaitedImport { prefix: Some(given.text) })),
        }
    }

    fn file(&self, flag: &str) -> Option<PathBuf> {
        self.is_on(flag).then(|| home_path::resolved(&self.given(flag).text))
    }

    /// Selects the authentication method, and refuses settings that would leave a port unprotected.
    fn login(&self, listens: &[Listen]) -> Result<AuthSetting, Failure> {
        let is_external = listens.iter().any(|it| it.is_tls && it.is_external());
        let auth = self.given("etcd-auth");
        let has_ca = self.is_on("etcd-client-ca");
        match (auth.text.as_str(), self.file("etcd-users"), self.file("token-file")) {
            ("token", Some(users), _) => Ok(AuthSetting::Users(users)),
            ("token", None, Some(token)) => Ok(AuthSetting::Token(token)),
            ("none", Some(_), _) => Err(auth.invalid("remove either this setting or --etcd-users")),
            ("token" | "none", ..) if is_external && !has_ca => Err(refused(
                "etcd_listen is not a loopback address, and clients are not authenticated: any \
                 machine could use the sidecar's credentials",
                "set --etcd-client-ca, --etcd-users or --token-file, without --etcd-auth none",
            )),
            // Without a token or users, every port must require a client certificate.
            ("token", ..) if listens.iter().any(|it| !(it.is_tls && has_ca)) => Err(refused(
                "etcd_listen is set, but token_file is not: any process that can reach the port \
                 could use the sidecar's credentials",
                "use --token-file FILE, --etcd-socket or --etcd-auth none",
            )),
            ("token" | "none", ..) => Ok(AuthSetting::None),
            _ => Err(auth.invalid("use token or none")),
        }
    }

    fn members(&self, advertised: Option<&String>) -> Result<Vec<String>, Failure> {
        let listed = self.optional("etcd-members", |given| {
            let urls = given.text.split(',').map(|text| url(given, text));
            let mut urls = urls.collect::<Result<Vec<_>, _>>()?;
            urls.sort();
            urls.dedup();
            if urls.len() > MEMBERS_MAX || advertised.is_some_and(|own| !urls.contains(own)) {
                let hint =
                    format!("list at most {MEMBERS_MAX} URLs, including that of --etcd-advertise");
                return Err(given.invalid(hint));
            }
            if urls.windows(2).any(|two| two[0].starts_with("https") != two[1].starts_with("https"))
            {
                return Err(given.invalid("use the same scheme (http or https) for all members"));
            }
            Ok(urls)
        })?;
        Ok(listed.unwrap_or_else(|| advertised.cloned().into_iter().collect()))
    }
}

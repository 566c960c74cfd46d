//! Reads a cluster's nodes from an ssh_config file, such as the output of `paxos-ctl ssh-config`.
//!
//! The parser supports `Host` and the options for a node's address, host key verification and
//! client credentials. It ignores other options, but warns about those that affect which hosts are
//! trusted or how they are reached. It also ignores hosts that are not nodes.
//!
//! `Include` is followed. `Match` is an error, because it could change the connection's
//! destination. As an exception, `Match host any` is allowed. Generated files contain such blocks
//! so that `ssh any` connects to an available node.
//!
//! Quotes, tokens and variables have the same meaning as in OpenSSH; see
//! [`config_text`](paxos_ssh_interface::transport::client::config_text).

mod glob;
mod include;
mod nodes;
mod paths;
mod sections;
mod warnings;

use super::proxy_jump::{self, Hop};
use include::Includes;
use nodes::Names;
use paths::{account_token, expand_path_variables};
use paxos_ssh_interface::advice::Advise;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::files::{encoding, home_path};
use paxos_ssh_interface::transport::client::config_text::{
    ANY_NODE, arguments, escape_tokens, expand_tokens,
};
use paxos_ssh_interface::transport::client::credentials::{
    CredentialsError, load_certificate, load_host_check, load_identities, load_identity,
    with_suffix,
};
use paxos_ssh_interface::transport::client::revoked_hosts::RevokedHosts;
use paxos_ssh_interface::transport::client::{ClientIdentity, Endpoint, HostCheck, parse_address};
use sections::{Fault, Location, Section, Setting, Value, options_of, sections};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use thiserror::Error;

/// The maximum length of a chain of jump hosts. A longer chain is assumed to be a loop, which would
/// make `ssh` spawn itself for ever.
const JUMPS_MAX: usize = 16;

/// The option that marks a host as a node, as worded in error messages and warnings.
const NODE_ALIAS: &str = "HostKeyAlias of the form NODE.CLUSTER.paxos";

/// The address and credentials needed to connect to a node.
#[derive(Clone)]
pub struct Node {
    /// The name from the `Host` line.
    pub name: String,
    /// The node's address, and how to verify its host key.
    pub endpoint: Endpoint,
    /// The key and certificate to log in with.
    pub identity: ClientIdentity,
    /// Further identities to try if `identity` is rejected.
    #[doc(hidden)]
    pub others: Vec<ClientIdentity>,
    /// The host keys that the `RevokedHostKeys` option refuses.
    pub(super) revoked: RevokedHosts,
    /// The files that the credentials came from, or `None` if they are not to be reloaded.
    files: Option<Files>,
}

/// The credential files listed in a `Host` block.
#[derive(Debug, Clone)]
struct Files {
    known_hosts: Vec<PathBuf>,
    keys: Vec<PathBuf>,
    certificates: Vec<PathBuf>,
    agent: Option<PathBuf>,
    /// The `IdentitiesOnly` option: if keys are listed, do not offer the agent's other keys.
    identities_only: bool,
    /// The files and directories that the `Include` lines of the ssh_config refer to.
    included: Arc<[PathBuf]>,
}

impl Node {
    /// Creates a node that logs in with `identity` only.
    pub fn new(name: String, endpoint: Endpoint, identity: ClientIdentity) -> Node {
        let revoked = RevokedHosts::default();
        Node { name, endpoint, identity, others: Vec::new(), revoked, files: None }
    }

    /// Pins the current credentials, so that `reread` does not reload them.
    #[doc(hidden)]
    pub fn without_files(self) -> Node {
        Node { files: None, ..self }
    }

    /// Returns whether `reread` reloads the credentials.
    pub(super) fn has_files(&self) -> bool {
        self.files.is_some()
    }

    /// Returns another member of the same cluster, with the same credentials. Returns `None` if
    /// `address` is invalid.
    pub(super) fn peer(&self, name: &str, address: &str) -> Option<Node> {
        let (host, port) = parse_address(address).ok()?;
        // Host principals have the form `NODE.CLUSTER.paxos`.
        let domain = self.endpoint.host_principal.strip_prefix(&self.name)?;
        let host_principal = domain.starts_with('.').then(|| format!("{name}{domain}"))?;
        let endpoint = Endpoint { host, port, host_principal, ..self.endpoint.clone() };
        Some(Node { name: name.to_owned(), endpoint, ..self.clone() })
    }

    /// Returns the paths of the credential files, and of whatever the ssh_config includes. Some of
    /// them may not exist.
    #[doc(hidden)]
    pub fn files(&self) -> Vec<PathBuf> {
        let Some(files) = &self.files else { return Vec::new() };
        let keys = files.keys();
        // Without a `CertificateFile`, each key's certificate is expected next to the key.
        let implied: Vec<PathBuf> = if files.certificates.is_empty() {
            keys.iter().map(|key| with_suffix(key, "-cert.pub")).collect()
        } else {
            Vec::new()
        };
        let revoked = self.revoked.paths();
        [&files.known_hosts[..], &keys, &files.certificates, &implied, &revoked, &files.included]
            .concat()
    }

    /// Returns a copy with the credentials reloaded from their files, for processes that outlive a
    /// certificate. If a file cannot be read, for example while it is being rewritten, the copy
    /// keeps the previous credentials.
    pub fn reread(&self) -> Node {
        let mut node = self.clone();
        if let Some(files) = &self.files {
            let alias = &self.endpoint.host_principal;
            if let (Ok(check), Ok(identities)) = (files.host_check(alias), files.identities()) {
                node.endpoint.check = check;
                (node.identity, node.others) = identities;
            }
        }
        node
    }
}

impl Files {
    fn host_check(&self, alias: &str) -> Result<HostCheck, CredentialsError> {
        load_host_check(&self.known_hosts, alias)
    }

    fn keys(&self) -> Vec<PathBuf> {
        if self.keys.is_empty() { default_keys() } else { self.keys.clone() }
    }

    /// Loads the primary identity and the fallback identities. Fails only if no key is usable.
    fn identities(&self) -> Result<(ClientIdentity, Vec<ClientIdentity>), CredentialsError> {
        let agent = self.agent.as_deref();
        // If the only credential is a certificate, report an error in it instead of skipping it.
        if let ([], [only]) = (&self.keys[..], &self.certificates[..]) {
            load_certificate(only)?;
        }

        // `load(None)` loads the identities of the ssh-agent.
        let load = |key: Option<&Path>| load_identities(key, &self.certificates, agent);
        let mut all = if self.keys.is_empty() && agent.is_some() { load(None) } else { Vec::new() };
        match (&self.keys[..], &self.certificates[..]) {
            // A single key with a single certificate is clearly meant as a pair. If either file is
            // unusable, report the error instead of skipping the file.
            ([key], [certificate]) => all.push(load_identity(Some(key), Some(certificate), agent)),
            _ => all.extend(self.keys().iter().flat_map(|key| load(Some(key.as_path())))),
        }
        if !self.keys.is_empty() && !self.identities_only && all.iter().any(Result::is_ok) {
            all.extend(load(None));
        }
        // Put the usable identities first, so that an error is returned only if there are none.
        all.sort_by_key(Result::is_err);
        let mut all = all.into_iter();
        let first = all.next().unwrap_or(Err(CredentialsError::NoKey))?;
        Ok((first, all.flatten().collect()))
    }
}

/// An error from reading an ssh_config or loading a node from it.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the ssh_config {path}: {source}; {}", self.hint())]
    Read {
        /// The path of the ssh_config.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A line is invalid or unsupported.
    #[error("{path}:{line}: {reason}; {}", self.hint())]
    Line {
        /// The path of the ssh_config, or of the included file that has the line.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// The problem with the line.
        reason: String,
    },
    /// No `Host` has the requested name.
    #[error("{path} has no Host {name}; {}", self.hint())]
    Unknown {
        /// The path of the ssh_config.
        path: PathBuf,
        /// The requested name.
        name: String,
        /// The host names that the file defines.
        known: String,
    },
    /// A `Host` lacks a required option.
    #[error("Host {name} in {path} has no {option}; {}", self.hint())]
    Missing {
        /// The path of the ssh_config.
        path: PathBuf,
        /// The name of the `Host`.
        name: String,
        /// The missing option.
        option: &'static str,
    },
    /// A `Host` uses an option that only OpenSSH supports.
    #[error("Host {name} in {path} has {option}, which only ssh supports; {}", self.hint())]
    Unusable {
        /// The path of the ssh_config.
        path: PathBuf,
        /// The name of the `Host`.
        name: String,
        /// The unsupported option.
        option: &'static str,
    },
    /// A variable in a path cannot be expanded, or a `RevokedHostKeys` file cannot be used.
    #[error("Host {name} in {path}: {option} is {text:?}, and {reason}")]
    Expansion {
        /// The path of the ssh_config.
        path: PathBuf,
        /// The name of the `Host`.
        name: String,
        /// The option that contains the path.
        option: &'static str,
        /// The unexpanded path.
        text: String,
        /// The reason why the path cannot be used.
        reason: String,
    },
    /// The key, certificate or known-hosts files of a `Host` cannot be used.
    #[error("Host {name}: {source}")]
    Credentials {
        /// The name of the `Host`.
        name: String,
        /// The underlying error.
        source: CredentialsError,
    },
}

impl Advise for ConfigError {
    fn hint(&self) -> String {
        match self {
            Self::Read { .. } => ctl_hint!("print one with {}", "ssh-config"),
            Self::Line { .. } => {
                ctl_hint!("print a new one with {}, or use ssh itself", "ssh-config")
            }
            Self::Unknown { known, .. } => format!("it lists {known}"),
            Self::Missing { .. } => ctl_hint!("print a new one with {}", "ssh-config"),
            Self::Unusable { path, name, .. } => {
                format!("use: ssh -F {} {name} paxos", path.display())
            }
            Self::Expansion { option: "RevokedHostKeys", .. } => {
                "RevokedHostKeys must name a readable list of public keys or a KRL".to_owned()
            }
            Self::Expansion { .. } => ctl_hint!("print a new ssh_config with {}", "ssh-config"),
            Self::Credentials { source, .. } => source.hint(),
        }
    }
}

/// The options that apply to one host name, with tokens and variables not yet expanded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostBlock {
    /// The name from the `Host` line.
    pub name: String,
    host_name: Option<String>,
    port: Option<u16>,
    user: Option<String>,
    host_key_alias: Option<String>,
    known_hosts: Option<Vec<String>>,
    revoked_host_keys: Option<Vec<String>>,
    identity_files: Vec<String>,
    certificate_files: Vec<String>,
    identities_only: Option<bool>,
    identity_agent: Option<String>,
    /// The `ProxyCommand` value, which can be the literal `none`.
    proxy_command: Option<String>,
    proxy_use_fdpass: Option<bool>,
    /// The line of the `ProxyJump` option, and its hops in order.
    jumps: Option<(Location, Vec<Hop>)>,
}

/// A parsed file.
#[derive(Debug)]
pub struct SshConfig {
    path: PathBuf,
    included: Arc<[PathBuf]>,
    /// The nodes, in the order in which they appear in the file.
    pub hosts: Vec<HostBlock>,
    /// The names of the hosts that are neither nodes nor bastions.
    others: Vec<String>,
    /// Warnings about lines that this client ignores, although the user probably expects them to
    /// apply.
    #[doc(hidden)]
    pub warnings: Vec<String>,
}

impl SshConfig {
    /// Reads the file.
    ///
    /// # Errors
    /// [`ConfigError::Read`] and [`ConfigError::Line`].
    pub fn load(path: &Path) -> Result<SshConfig, ConfigError> {
        let text = encoding::read_to_string(path)
            .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        SshConfig::parse(path, &text)
    }

    fn parse(path: &Path, text: &str) -> Result<SshConfig, ConfigError> {
        let line_error = |(Location { path, line }, reason): Fault| ConfigError::Line {
            path: path.to_path_buf(),
            line,
            reason,
        };
        let mut includes = Includes::default();
        let sections = sections(path, text, Vec::new(), &mut includes).map_err(line_error)?;
        let Names { mut nodes, mut others } = nodes::names(path, &sections).map_err(line_error)?;
        // A host counts as a node if its `HostKeyAlias` has the form `NODE.CLUSTER.paxos`. If no
        // host has such an alias, treat all hosts except the bastions as nodes. The user then gets
        // an error about the missing alias, instead of an empty list of nodes.
        let lacks_aliases = nodes.is_empty();
        if lacks_aliases {
            nodes = std::mem::take(&mut others);
        }

        let block = |name: &String| {
            check_jump_loop(name, &sections)?;
            HostBlock::of(name, &sections)
        };
        let hosts: Result<Vec<_>, Fault> = nodes.into_iter().map(block).collect();
        let mut hosts = hosts.map_err(line_error)?;
        let bastions: BTreeSet<String> = hosts.iter().flat_map(HostBlock::bastions).collect();
        hosts.retain(|host| !lacks_aliases || !bastions.contains(&host.name));
        let others: Vec<String> =
            others.into_iter().filter(|name| !bastions.contains(*name)).cloned().collect();

        let warnings = warnings::find(&sections, &hosts, &others);
        let included = includes.sources.into_iter().collect();
        Ok(SshConfig { path: path.to_owned(), included, hosts, others, warnings })
    }

    /// Returns the options of the node `name`, if this client can connect with them.
    fn host(&self, name: &str) -> Result<&HostBlock, ConfigError> {
        let path = self.path.clone();
        let name = name.to_owned();
        match self.hosts.iter().find(|host| host.name == name) {
            // This client does not support `ProxyUseFdpass`. Reject it only together with a
            // `ProxyCommand`, because `ssh` ignores it otherwise.
            Some(host) if host.proxy_use_fdpass == Some(true) && host.command().is_some() => {
                Err(ConfigError::Unusable { path, name, option: "ProxyUseFdpass" })
            }
            Some(host) => Ok(host),
            None if name != ANY_NODE && self.others.contains(&name) => {
                Err(ConfigError::Missing { path, name, option: NODE_ALIAS })
            }
            None => {
                let known: Vec<&str> = self.hosts.iter().map(|host| host.name.as_str()).collect();
                let hint = if name == ANY_NODE { "; omit --to to use any of them" } else { "" };
                Err(ConfigError::Unknown { path, name, known: known.join(", ") + hint })
            }
        }
    }

    /// Returns whether every node's `HostKeyAlias` names `cluster`.
    #[doc(hidden)] // Internal.
    pub fn is_of_cluster(&self, cluster: &str) -> bool {
        let suffix = format!(".{cluster}.paxos");
        self.hosts
            .iter()
            .all(|it| it.host_key_alias.as_ref().is_some_and(|it| it.ends_with(&suffix)))
    }

    /// Returns the node `name`, with the credentials from its `Host` block loaded. `agent` is the
    /// socket of an ssh-agent.
    ///
    /// # Errors
    /// A [`ConfigError`] if the host is unknown, or its options or credentials cannot be used.
    pub fn node(&self, name: &str, agent: Option<&Path>) -> Result<Node, ConfigError> {
        let host = self.host(name)?;
        let missing = |option| {
            let path = self.path.clone();
            let name = name.to_owned();
            ConfigError::Missing { path, name, option }
        };
        let credentials = |source| ConfigError::Credentials { name: name.to_owned(), source };
        let alias = host.host_key_alias.clone().ok_or_else(|| missing("HostKeyAlias"))?;
        let known_hosts = host.known_hosts.as_ref().ok_or_else(|| missing("UserKnownHostsFile"))?;
        let bad_path = |option, text: &String, reason| {
            let path = self.path.clone();
            let name = name.to_owned();
            let text = text.clone();
            ConfigError::Expansion { path, name, option, text, reason }
        };
        let expand_path = |option, text: &String| {
            host.path(text).map_err(|reason| bad_path(option, text, reason))
        };

        let mut revoked = RevokedHosts::default();
        for text in host.revoked_host_keys.iter().flatten() {
            let added = revoked.add(expand_path("RevokedHostKeys", text)?);
            added.map_err(|error| bad_path("RevokedHostKeys", text, error.to_string()))?;
        }
        let paths = |option, texts: &[String]| -> Result<Vec<PathBuf>, ConfigError> {
            texts.iter().map(|text| expand_path(option, text)).collect()
        };
        let agent = match &host.identity_agent {
            Some(text) if text == "none" => None,
            Some(text) if text.starts_with('$') && !text.starts_with("${") => {
                environment::path(&text[1..])
            }
            Some(text) if text != "SSH_AUTH_SOCK" => Some(expand_path("IdentityAgent", text)?),
            _ => agent.map(Path::to_owned),
        };
        let files = Files {
            known_hosts: paths("UserKnownHostsFile", known_hosts)?,
            keys: paths("IdentityFile", &host.identity_files)?,
            certificates: paths("CertificateFile", &host.certificate_files)?,
            agent,
            identities_only: host.identities_only == Some(true),
            included: Arc::clone(&self.included),
        };

        let check = files.host_check(&alias).map_err(credentials)?;
        let (identity, others) = files.identities().map_err(credentials)?;
        let endpoint = Endpoint {
            host: host.address(),
            port: host.port(),
            host_principal: alias,
            check,
            by_way_of: host
                .command()
                .map(|command| host.proxy_args(command))
                .or_else(|| proxy_jump::command(&self.path, host.hops(), |it| host.token(it))),
        };
        Ok(Node { name: name.to_owned(), endpoint, identity, others, revoked, files: Some(files) })
    }
}

/// Returns the keys that `ssh` tries by default, starting with those that have a certificate.
fn default_keys() -> Vec<PathBuf> {
    let kinds = ["ed25519", "ecdsa", "ed25519_sk", "ecdsa_sk", "rsa", "mldsa44_ed25519"];
    let mut keys = kinds.map(|kind| home_path::resolved(&format!("~/.ssh/id_{kind}"))).to_vec();
    let is_certified = |key: &Path| with_suffix(key, "-cert.pub").is_file();
    keys.retain(|key| key.is_file() || is_certified(key));
    keys.sort_by_key(|key| !is_certified(key));
    keys
}

/// Checks that a host's `ProxyJump` chain has no loop. A loop is possible because `ssh` looks up
/// the first jump host in the same file, where a `ProxyJump` may apply to that host too.
fn check_jump_loop(name: &str, sections: &[Section]) -> Result<(), Fault> {
    let mut name = name.to_owned();
    for jump in 1..=JUMPS_MAX {
        let host = HostBlock::of(&name, sections)?;
        let (Some((at, _)), Some(hop)) = (&host.jumps, host.hops().first()) else { break };
        name = expand_tokens(&hop.host, |it| host.token(it));
        // Treat a very long name as a loop too, because token expansion can make the name grow on
        // each iteration.
        if jump == JUMPS_MAX || name.len() > usize::from(u8::MAX) {
            let reason = "this ProxyJump also applies to the bastion itself: put it below a Host \
                          line that names only the nodes";
            return Err((at.clone(), reason.to_owned()));
        }
    }
    Ok(())
}

impl HostBlock {
    fn of(name: &str, sections: &[Section]) -> Result<HostBlock, Fault> {
        let mut host = HostBlock { name: name.to_owned(), ..HostBlock::default() };
        for setting in options_of(name, sections) {
            host.set(setting).map_err(|reason| (setting.at.clone(), reason))?;
        }
        Ok(host)
    }

    /// Applies an option. As in OpenSSH, the first value wins, but keys and certificates
    /// accumulate.
    fn set(&mut self, setting: &Setting) -> Result<(), String> {
        let Value { text, all, one } = setting.value();
        let is = |word: &str| one.eq_ignore_ascii_case(word);
        match setting.keyword.as_str() {
            "hostname" => _ = self.host_name.get_or_insert(one),
            "port" => {
                let port = one.parse().map_err(|_| format!("invalid port \"{one}\""))?;
                self.port.get_or_insert(port);
            }
            "user" => _ = self.user.get_or_insert(one),
            "hostkeyalias" => _ = self.host_key_alias.get_or_insert(one),
            "userknownhostsfile" => _ = self.known_hosts.get_or_insert(all),
            "revokedhostkeys" => {
                self.revoked_host_keys.get_or_insert(if is("none") { Vec::new() } else { all });
            }
            "proxyusefdpass" => _ = self.proxy_use_fdpass.get_or_insert(is("yes") || is("true")),
            "identityfile" => self.identity_files.push(one),
            "certificatefile" => self.certificate_files.push(one),
            "identitiesonly" => _ = self.identities_only.get_or_insert(is("yes") || is("true")),
            "identityagent" => _ = self.identity_agent.get_or_insert(one),
            // As in OpenSSH, whichever of `ProxyJump` and `ProxyCommand` comes first wins.
            "proxyjump" if self.jumps.is_none() && self.proxy_command.is_none() => {
                let hops = if is("none") { Vec::new() } else { proxy_jump::hops(&one)? };
                self.jumps = Some((setting.at.clone(), hops));
            }
            "proxycommand" if self.hops().is_empty() => {
                arguments(text).map_err(|_| format!("{text:?} has unbalanced quotes"))?;
                self.proxy_command.get_or_insert(text.to_owned());
            }
            _ => {}
        }
        Ok(())
    }

    fn hops(&self) -> &[Hop] {
        self.jumps.as_ref().map(|(_, hops)| hops.as_slice()).unwrap_or_default()
    }

    fn command(&self) -> Option<&str> {
        self.proxy_command
            .as_deref()
            .filter(|text| !Value::of(text).one.eq_ignore_ascii_case("none"))
    }

    /// Returns the names that may be this host's bastions. Any word of a `ProxyCommand` is a
    /// candidate.
    fn bastions(&self) -> Vec<String> {
        let args = self.command().unwrap_or_default().split([' ', '\t', ',', '=', '"', '\'']);
        let hops = args.filter_map(Hop::parse).chain(self.hops().iter().cloned());
        let names = hops.map(|hop| expand_tokens(&hop.host, |it| self.token(it)));
        names.filter(|name| *name != self.name).collect()
    }

    fn address(&self) -> String {
        let name = |letter| (letter == 'h').then(|| self.name.clone());
        self.host_name.as_ref().map_or_else(|| self.name.clone(), |text| expand_tokens(text, name))
    }

    fn port(&self) -> u16 {
        self.port.unwrap_or(22)
    }

    /// Expands one of the `%` tokens that are common to all options.
    fn token(&self, letter: char) -> Option<String> {
        let account = || environment::text("USER").or_else(|| environment::text("LOGNAME"));
        match letter {
            'h' => Some(self.address()),
            'p' => Some(self.port().to_string()),
            'n' => Some(self.name.clone()),
            'k' => Some(self.host_key_alias.clone().unwrap_or_else(|| self.name.clone())),
            'r' => self.user.clone().or_else(account),
            _ => None,
        }
    }

    /// Expands `~`, tokens and environment variables in a path.
    fn path(&self, text: &str) -> Result<PathBuf, String> {
        let token = |letter| account_token(letter).or_else(|| self.token(letter));
        let text = expand_path_variables(text)?;
        Ok(home_path::resolved(&expand_tokens(&text, token)))
    }

    /// Converts a `ProxyCommand` into an argument list. A command with shell syntax is run by the
    /// user's shell, as in `ssh`. `%h` and `%p` are expanded later, when the command starts.
    fn proxy_args(&self, command: &str) -> Vec<String> {
        let token = |letter| match letter {
            'h' | 'p' => None,
            letter => self.token(letter).map(|value| escape_tokens(&value)),
        };
        // Double each `%%`, so that it survives this expansion and is left for the later one.
        let command = expand_tokens(&command.replace("%%", "%%%%"), token);
        let is_plain = !command.contains(|c| "|&;<>()$`\\*?[]#~{}!".contains(c));
        match shell_words::split(&command) {
            Ok(args) if is_plain => args,
            _ => {
                let shell = environment::text("SHELL");
                let shell = shell.unwrap_or_else(|| "/bin/sh".to_owned());
                vec![shell, "-c".to_owned(), format!("exec {command}")]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<SshConfig, ConfigError> {
        SshConfig::parse(Path::new("F"), text)
    }

    #[test]
    fn what_the_controller_prints_is_understood() {
        let config = parse(
            "\
# cluster local
Host node1
    HostName 127.0.0.1
    Port 7101
    HostKeyAlias node1.local.paxos
    UserKnownHostsFile \"/keys dir/known_hosts\"
    GlobalKnownHostsFile none
    StrictHostKeyChecking yes
    IdentitiesOnly yes
    IdentityFile /keys/operator
    CertificateFile=/keys/operator-cert.pub
    ProxyCommand ssh -W %h:%p 'a b'

Host node2
    HostKeyAlias node2.local.paxos
",
        )
        .unwrap();
        assert_eq!(
            config.hosts[0],
            HostBlock {
                name: "node1".into(),
                host_name: Some("127.0.0.1".into()),
                port: Some(7101),
                host_key_alias: Some("node1.local.paxos".into()),
                known_hosts: Some(vec!["/keys dir/known_hosts".into()]),
                identity_files: vec!["/keys/operator".into()],
                certificate_files: vec!["/keys/operator-cert.pub".into()],
                identities_only: Some(true),
                proxy_command: Some("ssh -W %h:%p 'a b'".into()),
                ..HostBlock::default()
            }
        );
        assert_eq!(config.hosts[1].name, "node2");
    }

    fn block(text: &str) -> HostBlock {
        parse(&format!("Host a\n{text}\n")).unwrap().hosts.remove(0)
    }

    #[test]
    fn tokens_mean_what_they_mean_to_ssh() {
        let host = block("HostName %h.example\nPort 7\nHostKeyAlias k\nUser bob");
        assert_eq!(host.address(), "a.example");
        let path = |text: &str| host.path(text).unwrap();
        assert_eq!(path("/100%% done/%n-%h-%p-%k-%r"), Path::new("/100% done/a-a.example-7-k-bob"));
        assert_eq!(path("/100% done/$x"), Path::new("/100% done/$x"), "as ssh does not read it");
        let home = environment::text("HOME").unwrap();
        assert_eq!(path("${HOME}/%%d"), Path::new(&home).join("%d"));
        assert_eq!(path("%d/x"), path("~/x"));
        assert!(host.path("/${PAXOS_HAS_NO_VALUE}/x").unwrap_err().contains("has no value"));
    }

    #[test]
    fn a_proxy_command_is_what_a_shell_makes_of_it() {
        let args = |command: &str| {
            let host = block(&format!("User bob\nProxyCommand {command}"));
            host.proxy_args(host.proxy_command.as_ref().unwrap())
        };
        assert_eq!(args("ssh -W %h:%p %r@'b c' 1%%"), ["ssh", "-W", "%h:%p", "bob@b c", "1%%"]);
        let shell = args("nc %h %p 2>/dev/null # %%%n");
        assert_eq!(shell[1..], ["-c", "exec nc %h %p 2>/dev/null # %%a"]);
        assert!(parse("Host a\nProxyCommand ssh 'b\n").is_err());
    }

    #[test]
    fn what_stands_for_any_node_is_no_node() {
        let text =
            "\"Match\" host any exec \"x\"\n Port 1\nHost a\n Port 2\nMatch host any\n Port 3";
        let config = parse(text).unwrap();
        assert_eq!(config.hosts.len(), 1);
        assert_eq!(config.hosts[0].port, Some(2));
        assert!(parse("Match host a\n").is_err());
        assert!(parse("Host a\n Port 2\nMatch all\n Port 3\n").is_ok());
        let unknown = config.node("any", None).err().unwrap().to_string();
        assert!(unknown.contains("omit --to"), "{unknown}");
    }

    #[test]
    fn what_would_change_the_destination_is_refused() {
        for (text, message) in [
            ("Host\n", "F:1: Host \"\" is not a list of names"),
            ("ProxyJump b\nHost a\n", "F:1: this ProxyJump also applies to the bastion"),
            ("Include /%h\n", "F:1: Include \"/%h\": %h is not supported"),
            ("Include ~bob/x\n", "F:1: Include \"~bob/x\": this path is not supported"),
            ("Host a\nPort x\n", "F:2: invalid port \"x\""),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.starts_with(message), "{error}");
        }
        let node = |text| parse(text).unwrap().node("a", None).err().unwrap().to_string();
        assert!(node("Host a\n").starts_with("Host a in F has no HostKeyAlias"));
        assert!(node("Host b\nHost c\n").starts_with("F has no Host a; it lists b, c"));
    }

    #[test]
    fn a_private_key_is_refused_without_being_quoted() {
        let key = concat!("-----BEGIN OPENSSH PRIVATE", " KEY-----\nQyNTUxOQAAACDx3kTfW0pLq8\n");
        let error = parse(key).err().unwrap().to_string();
        assert!(error.starts_with("F:1: this is a private key"), "{error}");
    }
}

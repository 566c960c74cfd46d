//! Generates the known_hosts and ssh_config files with which OpenSSH connects to a cluster.

use super::record::has_listed_ca;
use super::{ClusterKeys, KNOWN_HOSTS, KeysError, OPERATOR, has_left, own_lines};
use paxos_ssh_interface::transport::client::SILENT_AFTER;
use paxos_ssh_interface::transport::client::config_text::{ANY_NODE, Subject, escape_tokens};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{self, Certificate, PublicKey};
use paxos_ssh_interface::transport::pki::identity;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// How a node is reached, for the ssh_config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshTarget {
    /// The node's name.
    pub name: String,
    /// Name or address of its host.
    pub host: String,
    /// Port of its SSH server.
    pub port: u16,
    /// The `ProxyCommand`, if the node is reached through another host. `ProxyJump` would not work,
    /// because ssh would look up the bastion in the generated ssh_config, which does not define it.
    pub proxy_command: Option<Vec<String>>,
}

/// The paths of an ssh_config and of the files that it references.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigFiles {
    /// The file with the trusted host CAs.
    pub known_hosts: PathBuf,
    /// The private key.
    pub key: PathBuf,
    /// Its certificate.
    pub certificate: PathBuf,
    /// The ssh_config itself.
    pub config: PathBuf,
}

impl ConfigFiles {
    /// Returns the files of a person, all in one folder.
    pub fn in_folder(folder: &Path, person: &str) -> ConfigFiles {
        ConfigFiles {
            known_hosts: folder.join(KNOWN_HOSTS),
            key: folder.join(person),
            certificate: folder.join(format!("{person}-cert.pub")),
            config: folder.join(CONFIG),
        }
    }
}

/// The name of the operator's ssh_config.
const CONFIG: &str = "ssh_config";

/// The key types that nodes accept, also in certificates and on security keys. The first pattern
/// includes ML-DSA. `ssh` must offer no others, because a node closes the connection if it cannot
/// parse a key.
///
/// These are patterns, because `ssh` rejects a name that it does not know. For the same reason, the
/// option is written with its older name, which every version accepts.
const KEY_TYPES: &str = "*ssh-*ed25519*,*ecdsa-sha2-*,rsa-sha2-*";

impl ClusterKeys {
    /// Returns the files of a person in the keys directory.
    pub fn config_files(&self, person: &str) -> ConfigFiles {
        let known_hosts = self.directory.join(KNOWN_HOSTS);
        let config = self.directory.join(CONFIG);
        let own = ConfigFiles::in_folder(&self.directory.join("people"), person);
        ConfigFiles { known_hosts, config, ..own }
    }

    /// Returns the revoked keys of nodes, including the keys that have been replaced.
    pub fn revoked_nodes(&self) -> Result<Vec<PublicKey>, KeysError> {
        self.revoked_nodes_where(|_, _| true)
    }

    /// Returns the revoked keys of nodes that clients would otherwise still accept.
    fn revoked_nodes_with_valid_certificate(&self) -> Result<Vec<PublicKey>, KeysError> {
        let now = SystemTime::now();
        self.revoked_nodes_where(|role, it| {
            has_listed_ca(&self.bundle, role, it) && has_left(it, now, Duration::ZERO)
        })
    }

    fn revoked_nodes_where(
        &self,
        is_wanted: impl Fn(CaRole, &Certificate) -> bool,
    ) -> Result<Vec<PublicKey>, KeysError> {
        let record = self.record()?;
        let certificates = record
            .all()
            .filter(|(subject, it)| subject.user().is_none() && is_wanted(subject.role(), it));
        let keys = BTreeSet::from_iter(certificates.map(|(_, it)| it.public_key().clone()));
        Ok(keys.into_iter().map(PublicKey::from).filter(|key| self.revokes(key)).collect())
    }

    /// Returns the content of known_hosts: the cluster's host CAs and revoked host keys. With this
    /// file, OpenSSH can verify a node even on the first connection. OpenSSH rejects a revoked key
    /// even if the key has a valid certificate.
    ///
    /// Fails if the record is unreadable. Also fails if known_hosts would be created at a
    /// path that ssh_config syntax cannot express, because no client could then use the file.
    pub fn known_hosts(&self) -> Result<String, KeysError> {
        let path = self.directory.join(KNOWN_HOSTS);
        if !path.exists() {
            config_path(&path)?;
        }
        let cluster = &self.bundle.cluster;
        let lines = self.bundle.ca_keys(CaRole::Host).map(|key| {
            let line = certify::public_line(key);
            let comment = certify::ca_comment(CaRole::Host, cluster);
            format!("@cert-authority *.{cluster}.paxos {} {comment}\n", line.trim_end())
        });
        let revoked = self.revoked_nodes_with_valid_certificate()?.into_iter().map(|key| {
            let line = certify::public_line(&key);
            format!("@revoked *.{cluster}.paxos {}\n", line.trim_end())
        });
        Ok(lines.chain(revoked).collect())
    }

    /// Returns an ssh_config with one `Host` entry per node. It also defines the host alias `any`,
    /// which connects to the first node that responds. None of its options apply to other hosts.
    pub fn ssh_config(
        &self,
        targets: &[SshTarget],
        person: &str,
        files: &ConfigFiles,
    ) -> Result<String, KeysError> {
        let identity = format!(
            "  IdentitiesOnly yes\n  IdentityFile {}\n  CertificateFile {}\n",
            config_path(&files.key)?,
            config_path(&files.certificate)?,
        );
        self.config_text(targets, &format!("as {person}"), &identity, files)
    }

    /// Returns whether an ssh_config refers to this keys directory.
    pub(super) fn is_named_in(&self, config: &str) -> Result<bool, KeysError> {
        Ok(config.contains(&config_path(&self.directory.join(KNOWN_HOSTS))?))
    }

    /// Returns a note for the plan if a deployment would overwrite an edit to the operator's
    /// ssh_config.
    pub fn note_on_edited_config(&self, targets: &[SshTarget]) -> Option<String> {
        let files = self.config_files(OPERATOR);
        own_lines::note(&files.config, &self.ssh_config(targets, OPERATOR, &files).ok()?)
    }

    /// Like `ssh_config`, but without identity options, so that `ssh` offers the user's default
    /// keys, if they have one of the [`KEY_TYPES`].
    pub fn ssh_config_for_own_key(
        &self,
        targets: &[SshTarget],
        files: &ConfigFiles,
    ) -> Result<String, KeysError> {
        let identity = format!("  PubkeyAcceptedKeyTypes {KEY_TYPES}\n");
        self.config_text(targets, "with your own key", &identity, files)
    }

    fn config_text(
        &self,
        targets: &[SshTarget],
        as_whom: &str,
        identity: &str,
        files: &ConfigFiles,
    ) -> Result<String, KeysError> {
        let cluster = &self.bundle.cluster;
        let common = format!(
            "  UserKnownHostsFile {}\n  GlobalKnownHostsFile none\n  StrictHostKeyChecking yes\n\
             {identity}  ServerAliveInterval {ALIVE_INTERVAL_S}\n  SendEnv NO_COLOR\n",
            config_path(&files.known_hosts)?,
        );
        let mut text = format!(
            "# How to reach the nodes of cluster {cluster}, {as_whom}. Written by paxos-ctl.\n"
        );
        let all_options: Result<Vec<String>, _> =
            targets.iter().map(|t| t.options(cluster)).collect();
        let all_options = all_options?;
        if targets.iter().all(|target| target.name != ANY_NODE) {
            let config = files.config.to_string_lossy();
            text.push_str(&any_node(targets, &all_options, &common, &config));
        }
        for (SshTarget { name, .. }, options) in targets.iter().zip(&all_options) {
            text.push_str(&format!("\nHost {name}\n{options}{common}"));
        }
        Ok(text)
    }
}

/// Returns the private key that the generated ssh_config of `person` names, unless that key is in a
/// keys directory.
pub(super) fn key_outside(config: &str, person: &str) -> Option<PathBuf> {
    let value = config.lines().rev().find_map(|line| line.strip_prefix("  IdentityFile "))?;
    let path = PathBuf::from(shell_words::split(value).ok()?.pop()?.replace("%%", "%"));
    (!path.ends_with(Path::new("people").join(person))).then_some(path)
}

fn config_path(path: &Path) -> Result<String, KeysError> {
    let text = path.to_str().ok_or_else(|| KeysError::Path(path.to_owned()))?;
    Ok(PATH.path(text)?)
}

const PATH: Subject = Subject { what: "the path", next: "move the keys to another folder" };

const ADDRESS: Subject = Subject { what: "the address", next: "change paxos_address" };

const ARGUMENT: Subject =
    Subject { what: "the argument of ssh", next: "change ansible_ssh_common_args" };

/// `ConnectTimeout` for direct connections. It is long enough for a busy node. Without it, ssh
/// would hang on a suspended node, whose kernel still accepts TCP connections.
const CONNECT_TIMEOUT_S: u32 = 10;

/// `ConnectTimeout` through a bastion. It leaves time to enter a passphrase or find a hardware
/// token.
const PROXY_TIMEOUT_S: u32 = 60;

/// `ServerAliveInterval`. After three unanswered keepalives, ssh exits with status 255.
const ALIVE_INTERVAL_S: u32 = 5;

/// Timeout for probing a node when resolving the alias `any`.
const PROBE_TIMEOUT_S: u32 = 2;

impl SshTarget {
    /// Checks that the path of the keys directory and the nodes' addresses can be expressed in
    /// ssh_config syntax. Runs before a cluster is created. The error shows the offending value and
    /// what to change.
    pub fn check_all(directory: &Path, targets: &[SshTarget]) -> Result<(), KeysError> {
        config_path(directory)?;
        targets.iter().try_for_each(|target| target.options("").map(drop))
    }

    /// Returns the ssh_config options for connecting to this node.
    fn options(&self, cluster: &str) -> Result<String, KeysError> {
        let SshTarget { name, host, port, proxy_command } = self;
        let alias = identity::host_principal(name, cluster);
        let host = ADDRESS.word(host)?;
        let limit = if proxy_command.is_some() { PROXY_TIMEOUT_S } else { CONNECT_TIMEOUT_S };
        let mut options = format!(
            "  HostName {host}\n  Port {port}\n  HostKeyAlias {alias}\n  ConnectTimeout {limit}\n"
        );
        if let Some(args) = proxy_command {
            options.push_str(&format!("  ProxyCommand {}\n", ARGUMENT.command(args)?));
        }
        Ok(options)
    }

    /// Returns a shell command that succeeds if the node responds. Returns `None` if an argument
    /// would need quoting, because OpenSSH versions parse quotes in `Match exec` differently.
    fn probe(&self, config: &str) -> Option<String> {
        let SshTarget { name, host, port, proxy_command } = self;
        let command = match proxy_command {
            // ssh-keyscan does not log in, so the user need not touch a hardware token.
            None if is_plain(host) => format!(
                "ssh-keyscan -T {PROBE_TIMEOUT_S} -p {port} -t ed25519 {host} 2>/dev/null \
                 | grep -q ed25519"
            ),
            Some(_) if is_plain(config) => format!(
                "exec ssh -F {config} -o BatchMode=yes -o ConnectTimeout={CONNECT_TIMEOUT_S} \
                 {name} paxos health 2>/dev/null"
            ),
            _ => return None,
        };
        Some(escape_tokens(&format!("sh -c '{command}'")))
    }

    /// Like `probe`, but the returned command takes only two round trips. It is available only for
    /// direct connections. It can fail even for a working node, if bash is missing or the host is
    /// slow to accept the connection.
    ///
    /// The command starts an SSH handshake and waits for the server's list of algorithms. A node
    /// that is suspended or rejecting connections never sends that list. To detect the list, the
    /// command reads up to the first `@`, which occurs in algorithm names such as
    /// `...@openssh.com`.
    fn quick_probe(&self) -> Option<String> {
        let SshTarget { host, port, proxy_command, .. } = self;
        let command = format!(
            "bash --norc -c 'exec < <(exec 3<>/dev/tcp/{host}/{port} && echo && \
             echo SSH-2.0-probe >&3 && read -rt {PROBE_TIMEOUT_S} -d @ <&3 && echo); \
             if read -t {}; then read; else kill $! ; false; fi' 2>/dev/null",
            SILENT_AFTER.as_secs_f32()
        );
        (proxy_command.is_none() && is_plain(host)).then(|| escape_tokens(&command))
    }
}

/// Returns whether `text` can appear in a shell command without quoting.
fn is_plain(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || "-._:/%~".contains(c))
}

/// Returns the ssh_config section that resolves [`ANY_NODE`] to the first node that responds.
///
/// An ssh_config cannot list several addresses for one host, and ssh needs the node's own name to
/// verify its certificate. The node must therefore be chosen before connecting. Each node gets a
/// block `Match host any exec PROBE`, which sets `HostName` if the probe succeeds. Once `HostName`
/// is set, the condition `host any` is false, so ssh skips the remaining blocks and their probes.
///
/// The quick probes of all nodes come first. They are followed by slower probes that need only
/// OpenSSH's tools and `grep`. If all probes fail, ssh tries the first node and reports its error.
fn any_node(targets: &[SshTarget], all_options: &[String], common: &str, config: &str) -> String {
    let Some(first) = all_options.first() else { return String::new() };
    let mut text = format!("\n# Any node: ssh {ANY_NODE} goes to the first one that answers.\n");
    let mut second_round = String::new();
    for (target, options) in targets.iter().zip(all_options) {
        let direct = if target.proxy_command.is_none() { "  ProxyCommand none\n" } else { "" };
        let probes = target.quick_probe().into_iter().chain(target.probe(config));
        // A node's first probe goes into the first round, and any other into the second.
        for (probe, round) in probes.zip([&mut text, &mut second_round]) {
            round.push_str(&format!("Match host {ANY_NODE} exec \"{probe}\"\n{options}{direct}"));
        }
    }
    text.push_str(&second_round);
    text.push_str(&format!("Match originalhost {ANY_NODE}\n{first}{common}"));
    text
}

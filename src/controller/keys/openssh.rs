//! The files of a cluster for OpenSSH's client: which host keys to trust, and how to reach the
//! nodes.

use super::files::read_key;
use super::nodes::NODE_KEY;
use super::{ClusterKeys, KNOWN_HOSTS, KeysError};
use crate::transport::client::SILENT_AFTER;
use crate::transport::client::config_text::{ANY_NODE, Subject, escape_tokens};
use crate::transport::pki::bundle::CaRole;
use crate::transport::pki::certify::{self, PublicKey};
use crate::transport::pki::identity;
use std::path::{Path, PathBuf};

/// How a node is reached, for the ssh_config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshTarget {
    /// The node's name.
    pub name: String,
    /// Name or address of its host.
    pub host: String,
    /// Port of its SSH server.
    pub port: u16,
    /// The command that makes the connection, if that leads through another host. No ProxyJump: ssh
    /// would use this file for the jump, and the bastion is not in it.
    pub proxy_command: Option<Vec<String>>,
}

/// The files that an ssh_config names, and its own path.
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
    /// The files of a person, all in one folder.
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
pub(super) const CONFIG: &str = "ssh_config";

impl ClusterKeys {
    /// The files of a person in the keys directory.
    pub fn config_files(&self, person: &str) -> ConfigFiles {
        let known_hosts = self.directory.join(KNOWN_HOSTS);
        let config = self.directory.join(CONFIG);
        let own = ConfigFiles::in_folder(&self.directory.join("people"), person);
        ConfigFiles { known_hosts, config, ..own }
    }

    /// The revoked keys of nodes, as far as they are here.
    pub fn revoked_nodes(&self) -> Result<Vec<PublicKey>, KeysError> {
        let mut revoked = Vec::new();
        for node in self.node_directories()? {
            revoked.extend(read_key(&node.join(NODE_KEY))?.filter(|key| self.revokes(key)));
        }
        Ok(revoked)
    }

    /// The known_hosts file: the host CAs of this cluster, and its revoked host keys. OpenSSH never
    /// trusts a host on first use, and rejects a revoked key whatever certificate it has. Fails
    /// when a node's key that is here cannot be read; or when the file is not there yet and no
    /// ssh_config could hold its path: no client would reach the cluster.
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
        let revoked = self.revoked_nodes()?.into_iter().map(|key| {
            let line = certify::public_line(&key);
            format!("@revoked *.{cluster}.paxos {}\n", line.trim_end())
        });
        Ok(lines.chain(revoked).collect())
    }

    /// An ssh_config with one `Host` per node, a name for any of them, and nothing that concerns
    /// other hosts.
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

    /// The same for people who bring their own key: `ssh` offers what it offers to any host.
    pub(crate) fn ssh_config_for_own_key(
        &self,
        targets: &[SshTarget],
        files: &ConfigFiles,
    ) -> Result<String, KeysError> {
        self.config_text(targets, "with your own key", "", files)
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
        let places: Result<Vec<String>, _> = targets.iter().map(|t| t.place(cluster)).collect();
        let places = places?;
        if targets.iter().all(|target| target.name != ANY_NODE) {
            let config = files.config.to_string_lossy();
            text.push_str(&any_node(targets, &places, &common, &config));
        }
        for (SshTarget { name, .. }, place) in targets.iter().zip(&places) {
            text.push_str(&format!("\nHost {name}\n{place}{common}"));
        }
        Ok(text)
    }
}

fn config_path(path: &Path) -> Result<String, KeysError> {
    let text = path.to_str().ok_or_else(|| KeysError::Path(path.to_owned()))?;
    Ok(PATH.path(text)?)
}

const PATH: Subject = Subject { what: "the path", next: "move the keys to another folder" };

const ADDRESS: Subject = Subject { what: "the address", next: "change paxos_address" };

const ARGUMENT: Subject =
    Subject { what: "the argument of ssh", next: "change ansible_ssh_common_args" };

/// How long a node may take from the first packet to the login. Far more than a busy one needs; a
/// suspended one accepts connections and then sends nothing.
const CONNECT_LIMIT_S: u32 = 10;

/// Through another host this includes a login there, for which a person may have to look for a
/// passphrase or a token.
const CONNECT_LIMIT_THROUGH_S: u32 = 60;

/// How often a silent node is asked for a sign of life. After three questions without an answer ssh
/// ends with 255.
const ALIVE_INTERVAL_S: u32 = 5;

/// How long a node may take to show its key when any node will do.
const PROBE_LIMIT_S: u32 = 2;

impl SshTarget {
    /// Checks, before a cluster is formed, that an ssh_config can hold the path of its keys in
    /// `directory` and the addresses of its nodes. The error names the path
    /// or the words, and what to change.
    pub fn check_all(directory: &Path, targets: &[SshTarget]) -> Result<(), KeysError> {
        config_path(directory)?;
        targets.iter().try_for_each(|target| target.place("").map(drop))
    }

    /// The options that say where the node is.
    fn place(&self, cluster: &str) -> Result<String, KeysError> {
        let SshTarget { name, host, port, proxy_command } = self;
        let (alias, host) = (identity::host_principal(name, cluster), ADDRESS.word(host)?);
        let limit = if proxy_command.is_some() { CONNECT_LIMIT_THROUGH_S } else { CONNECT_LIMIT_S };
        let mut place = format!(
            "  HostName {host}\n  Port {port}\n  HostKeyAlias {alias}\n  ConnectTimeout {limit}\n"
        );
        if let Some(words) = proxy_command {
            place.push_str(&format!("  ProxyCommand {}\n", ARGUMENT.command(words)?));
        }
        Ok(place)
    }

    /// A command that succeeds if the node answers; none where its words would need quotes, which
    /// OpenSSH's versions read differently there.
    fn probe(&self, config: &str) -> Option<String> {
        let SshTarget { name, host, port, proxy_command } = self;
        let command = match proxy_command {
            // Shows the key without a login, for which a person might have to touch a token.
            None if is_plain(host) => format!(
                "ssh-keyscan -T {PROBE_LIMIT_S} -p {port} -t ed25519 {host} 2>/dev/null \
                 | grep -q ed25519"
            ),
            Some(_) if is_plain(config) => format!(
                "exec ssh -F {config} -o BatchMode=yes -o ConnectTimeout={CONNECT_LIMIT_S} \
                 {name} paxos health 2>/dev/null"
            ),
            _ => return None,
        };
        Some(escape_tokens(&format!("sh -c '{command}'")))
    }

    /// The same in two round trips, for a node that is dialled directly. It fails without bash, and
    /// if the host does not accept the connection soon.
    ///
    /// The first `@` comes with the node's algorithms. One that is suspended or turns connections
    /// away sends none.
    fn quick_probe(&self) -> Option<String> {
        let SshTarget { host, port, proxy_command, .. } = self;
        let command = format!(
            "bash --norc -c 'exec < <(exec 3<>/dev/tcp/{host}/{port} && echo && \
             echo SSH-2.0-probe >&3 && read -rt {PROBE_LIMIT_S} -d @ <&3 && echo); \
             if read -t {}; then read; else kill $! ; false; fi' 2>/dev/null",
            SILENT_AFTER.as_secs_f32()
        );
        (proxy_command.is_none() && is_plain(host)).then(|| escape_tokens(&command))
    }
}

fn is_plain(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || "-._:/%~".contains(c))
}

/// The part of the file that gives [`ANY_NODE`] the address of the first node that answers.
///
/// Stock OpenSSH has no list of addresses for one name, and checks each node's certificate under
/// the node's own name, so the node has to be chosen before the connection begins: `Match … exec`
/// does that. Once a `HostName` is chosen, `Match host any` holds no longer and no other node is
/// asked. Nodes that fail the quick probe get a second, patient one, which needs only OpenSSH's
/// tools and `grep`. If none answers, ssh tries the first and says what is wrong with it.
///
/// The keyword is in quotes because programs of older releases refuse a `Match`; these they skip.
fn any_node(targets: &[SshTarget], places: &[String], common: &str, config: &str) -> String {
    let Some(first) = places.first() else { return String::new() };
    let mut text = format!("\n# Any node: ssh {ANY_NODE} goes to the first one that answers.\n");
    let mut second_round = String::new();
    for (target, place) in targets.iter().zip(places) {
        let direct = if target.proxy_command.is_none() { "  ProxyCommand none\n" } else { "" };
        let probes = target.quick_probe().into_iter().chain(target.probe(config));
        for (probe, round) in probes.zip([&mut text, &mut second_round]) {
            round.push_str(&format!("\"Match\" host {ANY_NODE} exec \"{probe}\"\n{place}{direct}"));
        }
    }
    text.push_str(&second_round);
    text.push_str(&format!("\"Match\" originalhost {ANY_NODE}\n{first}{common}"));
    text
}

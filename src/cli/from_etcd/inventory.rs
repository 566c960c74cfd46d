//! Generates the deployment configuration for a migration from etcd, as a host group in an
//! Ansible-style inventory. The group has one *sidecar* for each etcd member. A sidecar is a proxy
//! that serves the etcd API in place of that member, and forwards the requests to the Paxos
//! cluster.
//!
//! The generated configuration must never admit a client that etcd would refuse.

use super::installation::Installation;
use paxos_ssh_server::etcd::members::member_url;
use paxos_ssh_server::etcd::messages::Member;
use paxos_ssh_server::etcd::ports::Listen;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

/// The lowest port that a sidecar can bind, because it does not run as root.
const PORT_MIN: u16 = 1024;

/// The maximum length of a sidecar's host name in the inventory.
const NAME_BYTES_MAX: usize = 56;

/// The suffix that is appended to an etcd member's name to form its sidecar's name in the
/// inventory.
///
/// Users often name the new Paxos nodes after their etcd members. Without the suffix, a sidecar and
/// a node would then have the same name, and the inventory would treat them as one host. The
/// sidecar's address (`ansible_host`) would overwrite the node's address.
const HOST_SUFFIX: &str = "-api";

const ABOUT_HOSTS: [&str; 2] = [
    "    # Keep these names different from those of the nodes, even on the same machine.",
    "    # Add any login variables that a host needs, such as ansible_user.",
];

/// A client URL of an etcd member.
pub(super) struct Url {
    text: String,
    host: String,
    /// The address to listen on. If the URL has a host name other than `localhost`, this is the
    /// wildcard address.
    port: Listen,
}

impl Url {
    pub(super) fn parse(text: &str) -> Option<Url> {
        let text = member_url(text)?;
        let (scheme, rest) = text.split_once("://")?;
        let (host, number) = rest.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']).to_owned();
        let named = if host == "localhost" { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        let ip: IpAddr = host.parse().unwrap_or(named.into());
        let number: u16 = number.parse().ok().filter(|it| *it >= PORT_MIN)?;
        let port = Listen { address: (ip, number).into(), is_tls: scheme == "https" };
        Some(Url { text, host, port })
    }
}

/// Returns the member's client URLs, with loopback URLs last.
fn urls(member: &Member) -> Vec<Url> {
    let mut urls: Vec<_> = member.client_urls.iter().filter_map(|url| Url::parse(url)).collect();
    urls.sort_by_key(|url| !url.port.is_external());
    urls
}

/// Returns the addresses on which `member` listens for clients.
///
/// The exact addresses are known only for the etcd member that this command connected to, from that
/// member's command-line flags. For any other member, the addresses are guessed: they are those of
/// its advertised URLs, plus the loopback addresses of the connected member.
fn ports(etcd: &Installation, member: &Member) -> Vec<Listen> {
    let flag = etcd.flag("listen-client-urls").unwrap_or_default();
    let connected_ports: Vec<_> =
        flag.split(',').filter_map(|url| Some(Url::parse(url)?.port)).collect();
    if !connected_ports.is_empty()
        && etcd.list.header.as_ref().is_some_and(|it| it.member_id == member.id)
    {
        return connected_ports;
    }
    let mut guessed: Vec<_> = urls(member).iter().map(|url| url.port).collect();
    // If this member uses the same port as the connected one, assume that it is configured alike.
    let is_alike = |it: &Listen| {
        it.is_external()
            && connected_ports.iter().any(|other| other.address.port() == it.address.port())
    };
    if guessed.iter().any(is_alike) {
        guessed.extend(
            connected_ports
                .iter()
                .filter(|it| !it.is_external() || it.address.ip().is_unspecified()),
        );
    }
    // Put wildcard addresses first, and drop the addresses that overlap an earlier one.
    guessed.sort_by_key(|it| !it.address.ip().is_unspecified());
    let mut ports: Vec<Listen> = Vec::new();
    for port in guessed {
        if !ports.iter().any(|it| it.overlaps(port)) {
            ports.push(port);
        }
    }
    ports
}

pub(super) fn all_ports(etcd: &Installation) -> impl Iterator<Item = Listen> {
    etcd.list.members.iter().flat_map(|member| ports(etcd, member))
}

fn is_plain_name(name: &str) -> bool {
    let is_plain = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '.' | '_' | '-');
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(char::is_alphanumeric)
        && name.chars().all(is_plain)
}

/// Formats one `paxos_sidecar_etcd_*` variable as a line of YAML.
fn variable(name: &str, value: impl Into<Value>) -> String {
    format!("paxos_sidecar_etcd_{name}: {}", value.into())
}

/// Returns the inventory lines for the sidecars' TLS files.
fn tls(etcd: &Installation) -> Vec<String> {
    // Each entry has the sidecar's variable, etcd's flag, and whether the file is needed.
    let files = [
        ("cert", "cert-file", true),
        ("key", "key-file", true),
        ("client_ca", "trusted-ca-file", etcd.needs_certificates),
        ("client_crl", "client-crl-file", etcd.flag("client-crl-file").is_some()),
    ];
    let mut lines = vec!["# Check these paths for each host.".to_owned()];
    for (name, flag, _) in files.into_iter().filter(|(_, _, is_needed)| *is_needed) {
        lines.push(match etcd.flag(flag).filter(|path| path.starts_with('/')) {
            Some(path) => variable(name, path),
            None => {
                format!("{} # a guess at --{flag}", variable(name, format!("/etc/etcd/{name}.pem")))
            }
        });
    }
    if etcd.needs_certificates && etcd.flag("client-crl-file").is_none() {
        lines
            .push("# If etcd has a revocation list, add paxos_sidecar_etcd_client_crl.".to_owned());
    }
    if etcd.needs_certificates && etcd.checks_users {
        lines.push(variable("client_cert_auth", etcd.trusts_names));
    }
    lines
}

/// Returns the inventory lines for the sidecars' users.
fn users(etcd: &Installation) -> Vec<String> {
    let none = if etcd.users.permissions.is_empty() { " {}" } else { "" };
    let mut lines = vec![format!("paxos_sidecar_users:{none}")];
    if etcd.trusts_names {
        lines
            .push("  # Add a password_file for each user that logs in with a password.".to_owned());
    }
    for (number, (name, permissions)) in etcd.users.permissions.iter().enumerate() {
        let file = if is_plain_name(name) { name.clone() } else { format!("_{number}") };
        let password = format!(", password_file: /etc/etcd/passwords/{file}");
        let password = if etcd.trusts_names { "" } else { &password };
        lines.push(format!("  {}: {{rights: {}{password}}}", json!(name), json!(permissions)));
    }
    lines
}

/// Returns the variables that all sidecars share.
fn shared(etcd: &Installation) -> Vec<String> {
    let mut lines = vec![
        "paxos_sidecar_rights: write,compact".to_owned(),
        variable("await_import", etcd.awaited.clone()),
    ];
    if all_ports(etcd).any(|port| port.is_tls) {
        lines.extend(tls(etcd));
    }
    if all_ports(etcd).any(|port| port.is_external() && !port.is_tls) {
        let trusted_ips = etcd.list.members.iter().flat_map(urls).map(|url| url.port.address.ip());
        let trusted_ips =
            trusted_ips.filter(|ip| !ip.is_unspecified()).chain([Ipv4Addr::LOCALHOST.into()]);
        let trusted_ips = BTreeSet::from_iter(trusted_ips.map(|ip| ip.to_string()));
        lines.push(
            "# Only these networks may connect, unencrypted. Add those of your clients.".to_owned(),
        );
        lines.push(variable("trust_network", Vec::from_iter(trusted_ips)));
    }
    lines.extend(if etcd.checks_users { users(etcd) } else { vec![variable("auth", "none")] });
    lines
}

/// Returns the lines of the whole host group.
pub(super) fn lines(etcd: &Installation) -> Vec<String> {
    let head = ["# Add this group to the inventory.", "paxos_sidecars:", "  vars:"];
    let mut lines = Vec::from(head.map(String::from));
    lines.extend(shared(etcd).iter().map(|line| format!("    {line}")));
    lines.push("  hosts:".to_owned());
    lines.extend(ABOUT_HOSTS.map(String::from));
    let mut names = BTreeSet::new();
    for member in &etcd.list.members {
        let Some(url) = urls(member).into_iter().next() else { continue };
        let name = format!("{}{HOST_SUFFIX}", member.name);
        let is_usable = is_plain_name(&name) && names.insert(&member.name);
        let name = if is_usable { name } else { format!("etcd-{:x}", member.id) };
        let has_specific_host = !url.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
        let login = match url.port.is_external() && has_specific_host {
            true => format!("ansible_host: {}", json!(url.host)),
            false => "ansible_connection: local # if etcd runs on this machine".to_owned(),
        };
        let ports = ports(etcd, member);
        let mut listen = variable("listen", Vec::from_iter(ports.iter().map(Listen::to_string)));
        if ports.iter().any(|it| it.address.ip().is_unspecified()) {
            listen += " # on all interfaces: check that etcd is too";
        }
        let host_variables = [login, listen]
            .into_iter()
            .chain(has_specific_host.then(|| variable("advertise", url.text)));
        lines.push(format!("    {}:", json!(name)));
        lines.extend(host_variables.map(|line| format!("      {line}")));
    }
    lines
}

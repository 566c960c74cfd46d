//! Reports obstacles to a migration from etcd. After the migration, etcd's clients connect to
//! *sidecars*, proxies that serve etcd's API. An obstacle is any property of the etcd installation
//! that the operator must deal with first.

use super::installation::Installation;
use super::inventory::{self, Url};
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::show::escape::one_line;
use paxos_ssh_interface::command::show::fields::Fields;
use paxos_ssh_interface::wire::client_request::TXN_OPERATIONS_MAX;
use std::collections::BTreeSet;

/// Limits that are configurable in etcd, but fixed at etcd's defaults in the sidecar.
const LIMITS: [(&str, usize); 2] =
    [("max-txn-ops", TXN_OPERATIONS_MAX), ("max-request-bytes", 1536 << 10)];

const V2_KEYS: &str =
    "etcd has API v2 keys, which are neither copied nor served: move their clients to API v3 first";
const V2_UNKNOWN: &str =
    "cannot determine whether etcd has API v2 keys, which are neither copied nor served";
const ALARM: &str = "etcd has an alarm: see `etcdctl alarm list` before you trust its data";
const PLAIN: &str = "other hosts reach etcd unencrypted: add the networks of its clients to \
    paxos_sidecar_etcd_trust_network, because all others are refused";
const NO_CLIENT_AUTH: &str = "etcd's TLS port requires no certificate and no password, but a \
    sidecar requires one of them: set that up for the clients first";
const PARTIAL: &str = "not all users and permissions can be migrated: see the comments below";
const PASSWORDS: &str = "passwords cannot be read from etcd: write each password_file on each host";
const OTHER_URL: &str = "a member advertises no URL, or one that is not http(s)://HOST:PORT with \
    a port of at least 1024: the inventory omits that URL";
const TLS_UNKNOWN: &str = "etcd's TLS port was not tested, so the inventory requires client \
    certificates there: repeat the dry run against that port";
const HOST_NAMES: &str = "etcd runs with --client-cert-allowed-hostname, which a sidecar does not \
    support: a sidecar accepts every certificate from the CA, unless users are configured";
const SAME_URL: &str = "members advertise the same URL: give each host its own address in the \
                        inventory";
const WEBSOCKET: &str = "watches over WebSocket are not served: check that all clients use gRPC or \
                         plain HTTP requests";
const UNSEEN: &str = "not checked: etcd's environment and configuration file, and the settings of \
    other members; check --max-txn-ops, --max-request-bytes, --listen-client-urls, \
    --client-crl-file and --client-cert-allowed-hostname";

impl Installation {
    /// Returns a message for each obstacle.
    fn obstacles(&self) -> Vec<String> {
        let distinct_urls = BTreeSet::from_iter(self.list.members.iter().map(|it| &it.client_urls));
        let external: Vec<_> =
            inventory::all_ports(self).filter(|port| port.is_external()).collect();
        let has_client_auth = self.checks_users || self.needs_certificates;
        let has_unusable_url =
            |urls: &[String]| urls.is_empty() || urls.iter().any(|url| Url::parse(url).is_none());
        let checks = [
            (self.has_v2_keys == Some(true), V2_KEYS),
            (self.has_v2_keys.is_none(), V2_UNKNOWN),
            (self.has_alarm, ALARM),
            (self.list.members.is_empty(), "etcd did not list its members: add the hosts"),
            (self.list.members.iter().any(|it| has_unusable_url(&it.client_urls)), OTHER_URL),
            (external.iter().any(|port| !port.is_tls), PLAIN),
            (external.iter().any(|port| port.is_tls) && !has_client_auth, NO_CLIENT_AUTH),
            (self.checks_users && self.users.is_partial, PARTIAL),
            (self.checks_users && !self.trusts_names, PASSWORDS),
            (
                self.is_tls_unknown && inventory::all_ports(self).any(|port| port.is_tls),
                TLS_UNKNOWN,
            ),
            (self.flag("client-cert-allowed-hostname").is_some(), HOST_NAMES),
            (distinct_urls.len() < self.list.members.len(), SAME_URL),
        ];
        let raised_limits = LIMITS.into_iter().filter_map(|(name, most)| {
            let value = self.flag(name)?.parse().ok().filter(|it: &usize| *it > most)?;
            Some(format!("etcd runs with --{name} {value}, but a sidecar allows at most {most}"))
        });
        let applicable = checks.into_iter().filter(|(applies, _)| *applies);
        applicable.map(|(_, message)| message.to_owned()).chain(raised_limits).collect()
    }

    /// Builds the output of `paxos import --dry-run`. It starts with the summary in `fields` and
    /// `line`, and adds the obstacles, etcd's users, and a suggested inventory for the deployment.
    pub(super) fn report(self, fields: Fields, line: String) -> CommandResult {
        let obstacles = self.obstacles();
        let inventory =
            Vec::from_iter(inventory::lines(&self).iter().map(|it| one_line(it))).join("\n");
        let mut lines = vec![line];
        lines.extend(obstacles.iter().map(|it| format!("obstacle: {it}")));
        lines.extend([UNSEEN, WEBSOCKET].map(str::to_owned));
        lines.push(match self.checks_users {
            true => "etcd's authentication is on".to_owned(),
            false => "etcd's authentication is off".to_owned(),
        });
        lines.extend(self.users.text.clone());
        lines.push(inventory.clone());
        let obstacles = obstacles.into_iter().map(|it| Fields::default().with("message", it));
        let fields = fields
            .with_some("users", self.users.text)
            .with("checks_users", self.checks_users)
            .with("obstacles", Vec::from_iter(obstacles))
            .with("note", WEBSOCKET)
            .with("inventory", inventory);
        CommandResult::Short(fields, lines.join("\n"))
    }
}

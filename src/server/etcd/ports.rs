//! Parses the addresses on which the sidecar serves etcd's API, and the list of networks that may
//! connect without TLS.

use ipnet::IpNet;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;

/// The maximum number of ports per sidecar. Each port has its own connection limit.
const PORTS_MAX: usize = 8;

/// The maximum number of trusted networks. The list is scanned for every new connection.
const NETWORKS_MAX: usize = 256;

/// A listen address, and whether it uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listen {
    pub address: SocketAddr,
    pub is_tls: bool,
}

impl Listen {
    /// Parses a comma-separated list of addresses or URLs. An address without a scheme uses TLS if
    /// `has_certificate` is set. The error tells the user how to correct the input.
    pub fn list(text: &str, has_certificate: bool) -> Result<Vec<Listen>, String> {
        let parse = |text: &str| {
            let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
            let (is_tls, address) = match text.split_once("://") {
                Some((scheme @ ("http" | "https"), address)) => (scheme == "https", address),
                _ => (has_certificate, text.as_str()),
            };
            let local = address.strip_prefix("localhost:").map(|port| format!("127.0.0.1:{port}"));
            Some(Listen { address: local.as_deref().unwrap_or(address).parse().ok()?, is_tls })
        };
        let all = text.split(',').map(parse).collect::<Option<Vec<Listen>>>().ok_or(
            "use an address and port, such as 127.0.0.1:2379, or comma-separated URLs, such as \
             https://10.0.0.1:2379,http://127.0.0.1:2379",
        )?;
        let overlaps_earlier =
            |at: usize| all[..at].iter().any(|earlier| earlier.overlaps(all[at]));
        if all.len() > PORTS_MAX || (1..all.len()).any(overlaps_earlier) {
            return Err(format!("list at most {PORTS_MAX} addresses, which must not overlap"));
        }
        Ok(all)
    }

    /// Returns whether the two addresses cannot both be bound, like `0.0.0.0:2379` and
    /// `127.0.0.1:2379`. Such a pair must be rejected. Otherwise the sidecar would bind the first
    /// address, and could then wait forever for a port that it holds itself.
    pub fn overlaps(self, other: Listen) -> bool {
        // `::` includes every address, and `0.0.0.0` includes every IPv4 address.
        let includes = |outer: IpAddr, inner: IpAddr| {
            outer == inner || (outer.is_unspecified() && (outer.is_ipv6() || inner.is_ipv4()))
        };
        let ours = self.address;
        let theirs = other.address;
        ours.port() != 0
            && ours.port() == theirs.port()
            && (includes(ours.ip(), theirs.ip()) || includes(theirs.ip(), ours.ip()))
    }

    /// Returns whether the address is reachable from other hosts, that is, not a loopback address.
    pub fn is_external(self) -> bool {
        !self.address.ip().to_canonical().is_loopback()
    }

    pub fn scheme(self) -> &'static str {
        if self.is_tls { "https://" } else { "http://" }
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.scheme(), self.address)
    }
}

/// A set of IP address ranges. Parsing rejects a set that would admit everyone, that is, all IPv4
/// addresses or all global IPv6 addresses.
///
/// IPv4 addresses are stored in IPv4-mapped form, so `10.0.0.1` and `::ffff:10.0.0.1` are
/// equivalent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Networks(Vec<RangeInclusive<u128>>);

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Parses a CIDR block or a single address into a range of addresses.
fn network(text: &str) -> Result<RangeInclusive<u128>, String> {
    let block = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    let block = block.or(Err("use comma-separated networks, such as 10.0.0.0/24,fd00::/64"))?;
    if block.addr() != block.network() {
        let start = block.network().to_canonical();
        return Err(format!(
            "{text} has host bits set: use the network address {start}, or omit the prefix length"
        ));
    }
    Ok(number(block.network())..=number(block.broadcast()))
}

impl Networks {
    /// Parses a comma-separated list of CIDR blocks or single addresses. The error tells the user
    /// how to correct the input.
    pub fn parse(text: &str) -> Result<Networks, String> {
        let ranges = text.split(',').map(|it| network(it.trim()));
        let mut ranges = ranges.collect::<Result<Vec<_>, _>>()?;
        ranges.sort_by_key(|range| *range.start());
        let networks = Networks(ranges);
        if networks.0.len() > NETWORKS_MAX {
            return Err(format!("list at most {NETWORKS_MAX} networks"));
        } else if networks.covers(&network("0.0.0.0/0")?) || networks.covers(&network("2000::/3")?)
        {
            return Err(
                "this covers all addresses: list only the clients' networks, or use TLS".to_owned()
            );
        }
        Ok(networks)
    }

    /// Returns whether the ranges together include all of `whole`. The ranges must be sorted.
    fn covers(&self, whole: &RangeInclusive<u128>) -> bool {
        // Advances `next`, the first address that is not known to be covered.
        let past = |next: u128, range: &RangeInclusive<u128>| {
            if range.contains(&next) { range.end().saturating_add(1) } else { next }
        };
        self.0.iter().fold(*whole.start(), past) > *whole.end()
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(&number(address)))
    }

    /// Returns whether any of the ranges is a loopback range.
    pub(crate) fn has_loopback(&self) -> bool {
        self.0.iter().any(|range| Ipv6Addr::from_bits(*range.start()).to_canonical().is_loopback())
    }
}

//! An on-disk cache of resolved host names. For each peer, it holds the IP addresses that the
//! peer's name had when this node last connected to it. It also holds the addresses on which this
//! node last listened.
//!
//! The DNS server may itself depend on this cluster, so a node must be able to start without DNS.
//! An outdated address is harmless: if a different machine responds there, it fails the check of
//! the host certificate.

use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::log::warn;
use paxos_ssh_interface::names;
use paxos_ssh_interface::transport::client::parse_address;
use paxos_ssh_interface::transport::pki::certify::write_file;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The path of the cache file within the data directory. Each line has the form `ID NAME ADDRESS…`.
///
/// The file is in `store/` so that older releases, which do not know about it, handle it correctly.
/// They ignore unknown files in that directory, and delete the whole directory when the node is
/// removed.
const FILE: &str = "store/last-addresses";

/// For each node, the addresses of each of its host names.
type Known = BTreeMap<NodeId, BTreeMap<String, Vec<SocketAddr>>>;

#[derive(Default)]
struct State {
    known: Known,
    /// Whether `known` has changes that no write has picked up yet.
    is_changed: bool,
    /// Whether a background task is writing the file.
    is_writing: bool,
}

/// The cache file and its contents.
pub(super) struct LastAddresses {
    file: PathBuf,
    state: Mutex<State>,
}

impl LastAddresses {
    /// Loads the cache file, and registers its addresses as fallbacks for later name lookups. A
    /// missing or damaged file is tolerated.
    pub(super) fn load(data_dir: &Path) -> Arc<LastAddresses> {
        let file = data_dir.join(FILE);
        let known = parse(&std::fs::read_to_string(&file).unwrap_or_default());
        for (host, addresses) in known.values().flatten() {
            names::seed_cache(host, addresses.clone());
        }
        Arc::new(LastAddresses { file, state: Mutex::new(State { known, ..State::default() }) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Caches the IP addresses to which each `HOST:PORT` in `at` last resolved. If `node` is a
    /// peer, `at` is where the peer was reached. If `node` is this node, `at` holds its listen
    /// addresses. The file is written in the background.
    pub(super) fn record(self: &Arc<Self>, node: NodeId, at: &[&str]) {
        let resolved = |address: &&str| {
            let (host, _) = parse_address(address).ok()?;
            let mut addresses = names::cached_addresses(&host);
            // Name servers rotate the order of addresses. Sort them, so that a different order does
            // not look like a change and cause the file to be rewritten.
            addresses.sort_unstable();
            (!addresses.is_empty()).then_some((host, addresses))
        };
        let entry = at.iter().filter_map(resolved).collect::<BTreeMap<_, _>>();
        let mut state = self.state();
        if entry.is_empty() || state.known.get(&node) == Some(&entry) {
            return;
        }
        state.known.insert(node, entry);
        state.is_changed = true;
        if !std::mem::replace(&mut state.is_writing, true) {
            let this = Arc::clone(self);
            tokio::task::spawn_blocking(move || this.write());
        }
    }

    /// Removes a peer that has left the cluster. The peer's entry stays in the file until the file
    /// is next written.
    pub(super) fn forget(&self, peer: NodeId) {
        self.state().known.remove(&peer);
    }

    fn write(&self) {
        while let Some(text) = self.take_change() {
            if let Err(error) = write_file(&self.file, text.as_bytes(), 0o600) {
                warn!(%error, "cannot save peer addresses; DNS will be needed after a restart");
            }
        }
    }

    /// Returns the next text to write. If there is none, records that the writing task has ended.
    fn take_change(&self) -> Option<String> {
        let mut state = self.state();
        state.is_writing = std::mem::take(&mut state.is_changed);
        state.is_writing.then(|| text(&state.known))
    }
}

fn text(known: &Known) -> String {
    let mut text = String::new();
    for (id, hosts) in known {
        for (host, addresses) in hosts {
            let addresses: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
            text += &format!("{} {host} {}\n", id.0, addresses.join(" "));
        }
    }
    text
}

/// Parses the cache file, skipping malformed lines.
fn parse(text: &str) -> Known {
    let entry = |line: &str| {
        let mut fields = line.split_whitespace();
        let id = NodeId(fields.next()?.parse().ok()?);
        let host = fields.next()?.to_owned();
        Some((id, host, fields.map(|field| field.parse().ok()).collect::<Option<_>>()?))
    };
    let mut known = Known::new();
    for (id, host, addresses) in text.lines().filter_map(entry) {
        known.entry(id).or_default().insert(host, addresses);
    }
    known
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_lines_round_trip_and_others_are_skipped() {
        let valid = "2 node2.example 192.0.2.2:0 [fe80::1%2]:0\n";
        let known = parse(&format!("\n1\nx y 192.0.2.1:0\n{valid}3 node3 192.0."));
        assert_eq!(text(&known), valid);
    }
}

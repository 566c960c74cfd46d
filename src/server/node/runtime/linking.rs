//! Keeps the transport's list of peers up to date. The *driver* (the node's event loop) decides
//! which members to connect to, and this module passes each change on to the transport.
//!
//! The node also connects to the peers in a list that the controller (`paxos-ctl`) provides. This
//! matters for a node that accepts no incoming connections. If all other members are replaced while
//! it is down, it does not know the new members, and they cannot dial it. The list lets the node
//! find them. Being listed does not give a peer a role or a vote.

use crate::network::peers::{PeerAddress, Peers};
use crate::node::members::contacts::Contacts;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often the controller's list is read. This matches the interval for redialling a lost peer.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Sets up the initial connections, and returns a future that tracks changes until the driver
/// exits. The addresses in `hints` are used as long as the log lists no members.
pub(crate) fn keep_links(
    mut contacts: watch::Receiver<Contacts>,
    hints: Vec<PeerAddress>,
    links: Arc<Peers>,
) -> impl Future<Output = ()> {
    let first = contacts.borrow_and_update().links.clone();
    let mut known = if first.is_empty() { hints } else { first };
    links.set_members(known.clone());
    // The IDs of all current and former members. Entries with these IDs are skipped when the
    // controller's list is read, so that an outdated list cannot make this node reconnect to a
    // removed member.
    let mut ever_known: BTreeSet<_> = known.iter().map(|peer| peer.id).collect();
    let mut listed: Vec<PeerAddress> = Vec::new();
    async move {
        loop {
            let reading = async {
                tokio::time::sleep(POLL_INTERVAL).await;
                links.named_by_controller().await
            };
            tokio::select! {
                changed = contacts.changed() => {
                    let Ok(()) = changed else { return };
                    known.clone_from(&contacts.borrow_and_update().links);
                    ever_known.extend(known.iter().map(|peer| peer.id));
                    // A peer from the controller's list may just have become a known member. The
                    // driver ignored that peer's connection until now, so report the connection's
                    // state to the driver again.
                    for peer in listed.extract_if(.., |peer| ever_known.contains(&peer.id)) {
                        links.report_link(peer.id);
                    }
                }
                mut read = reading => {
                    read.retain(|peer| !ever_known.contains(&peer.id));
                    if read == listed {
                        continue;
                    }
                    listed = read;
                }
            }
            links.set_members([&known[..], &listed].concat());
        }
    }
}

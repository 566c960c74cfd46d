//! Keeps the transport's list of peers in sync with the nodes that the driver wants to be connected
//! to.
//!
//! While a node is down, all members that it knows may be replaced. Normally the node learns of the
//! new members when they dial it. A node that accepts no incoming connections cannot be dialled, so
//! it also connects to the nodes in a list provided by the controller (`paxos-ctl`). Being on that
//! list gives a node no role and no vote.

use crate::node::members::contacts::Contacts;
use crate::transport::peers::{PeerAddress, Peers};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often the controller's list is read. This matches the interval for redialling a lost peer.
const READ_EVERY: Duration = Duration::from_secs(2);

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
    // Remember former members, because an outdated controller list may still contain removed nodes.
    let mut ever_known: BTreeSet<_> = known.iter().map(|peer| peer.id).collect();
    let mut named: Vec<PeerAddress> = Vec::new();
    async move {
        loop {
            let reading = async {
                tokio::time::sleep(READ_EVERY).await;
                links.named_by_controller().await
            };
            tokio::select! {
                changed = contacts.changed() => {
                    let Ok(()) = changed else { return };
                    known.clone_from(&contacts.borrow_and_update().links);
                    ever_known.extend(known.iter().map(|peer| peer.id));
                    // These peers from the controller's list are now known to the driver. Report
                    // their connections again, because the driver did not track them before.
                    for peer in named.extract_if(.., |peer| ever_known.contains(&peer.id)) {
                        links.report_link(peer.id);
                    }
                }
                mut read = reading => {
                    read.retain(|peer| !ever_known.contains(&peer.id));
                    if read == named {
                        continue;
                    }
                    named = read;
                }
            }
            links.set_members([&known[..], &named].concat());
        }
    }
}

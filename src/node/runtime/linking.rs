//! Keeps the transport's list of peers in step with the node's contacts.
//!
//! A node that was away while all members that it knows were replaced learns of the new ones when
//! they dial it. A node that only dials out would never learn of them, so it also links to the
//! nodes that the controller has named. Such a link gives no role and no vote.

use crate::node::members::contacts::Contacts;
use crate::transport::peers::{PeerAddress, Peers};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often the controller's list is read: as often as a lost peer is dialled.
const READ_EVERY: Duration = Duration::from_secs(2);

/// Makes the first links at once; the future follows changes until the node's thread ends. `hints`
/// stand in while the log names no member.
pub(crate) fn keep_links(
    mut contacts: watch::Receiver<Contacts>,
    hints: Vec<PeerAddress>,
    links: Arc<Peers>,
) -> impl Future<Output = ()> {
    let first = contacts.borrow_and_update().links.clone();
    let mut known = if first.is_empty() { hints } else { first };
    links.set_members(known.clone());
    // The controller's list may be older than a removal.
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
                    // The node keeps no record of links to other nodes than its contacts.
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

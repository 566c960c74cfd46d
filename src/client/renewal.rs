//! Moves an open connection to a renewed certificate.
//!
//! A node closes a connection when its certificate expires. Requests would be retried on a new
//! connection, but a command such as `paxos batch` cannot be resumed. The client therefore polls
//! its certificate file, and presents each new certificate on the connection that it already has.

use super::ssh_config::Node;
use paxos_ssh_interface::transport::client::{ClientIdentity, Connection};
use paxos_ssh_interface::transport::pki::certify::Certificate;
use std::sync::{Arc, Weak};
use std::time::{Duration, UNIX_EPOCH};

/// The file is polled after a quarter of the certificate's remaining lifetime, within these limits.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(500);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The maximum number of attempts to present one certificate. A node may refuse it at first, for
/// example because the node has not loaded a new CA yet. Each attempt uses one of the connection's
/// limited channels.
const ATTEMPTS_MAX: u32 = 10;

/// Spawns tasks that keep the certificate of `connection` up to date with the files of `node`,
/// until the connection is dropped.
///
/// The connection may have logged in with any of the client's identities, so one task polls the
/// certificate of each. Presenting the wrong one is harmless: the node refuses a certificate for
/// any key other than the one that logged in.
pub(super) fn follow_files(connection: &Arc<Connection>, node: &Node) {
    if node.has_files() {
        for index in 0..certificates(node).count() {
            tokio::spawn(poll_files(Arc::downgrade(connection), node.clone(), index));
        }
    }
}

/// Returns the certificates of the main identity and of the fallback identities.
fn certificates(node: &Node) -> impl Iterator<Item = &Certificate> {
    std::iter::once(&node.identity).chain(&node.others).filter_map(ClientIdentity::certificate)
}

async fn poll_files(connection: Weak<Connection>, node: Node, index: usize) {
    let Some(mut in_use) = certificates(&node).nth(index).cloned() else { return };
    let mut offered = in_use.clone();
    let mut attempts = 0;
    loop {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let left = Duration::from_secs(in_use.valid_before()).checked_sub(now);
        // Once the certificate has expired, poll slowly. The node has closed the connection by
        // then, unless its clock differs from ours.
        let interval = left.map_or(POLL_INTERVAL_MAX, |left| left / 4);
        tokio::time::sleep(interval.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        let Some(connection) = connection.upgrade() else { return };
        let Some(newest) = certificates(&node.reread()).nth(index).cloned() else { continue };
        if newest != offered {
            offered = newest;
            attempts = 0;
        }
        if offered != in_use && attempts < ATTEMPTS_MAX {
            attempts += 1;
            if connection.renew(&offered).await {
                in_use = offered.clone();
            }
        }
    }
}

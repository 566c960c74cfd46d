//! Handles SIGHUP, which makes the sidecar reload its credentials and token file immediately, even
//! if they appear unchanged.

use super::cluster::Cluster;
use super::etcd::Token;
use super::token;
use paxos_ssh_interface::log::{info, warn};
use std::path::Path;
use tokio::signal::unix::Signal;

/// Handles each SIGHUP, and never returns. The etcd API keeps a copy of the token in `cache` for
/// one second. Each signal clears that copy immediately.
pub(super) async fn handle(
    mut hangups: Option<Signal>,
    cluster: &Cluster,
    (token_file, cache): (Option<&Path>, Option<Token>),
) {
    while let Some(hangups) = &mut hangups
        && hangups.recv().await.is_some()
    {
        if let Some(cache) = &cache {
            cache.clear_cache().await;
        }
        info!("reloading the ssh_config and the credentials (SIGHUP)");
        cluster.reload();
        let Some(file) = token_file else { continue };
        match token::read(file).await {
            Ok(_) => info!(file = %file.display(), "reloaded the token file"),
            Err(failure) => warn!("{}; {}", failure.message, failure.hint),
        }
    }
    std::future::pending().await
}

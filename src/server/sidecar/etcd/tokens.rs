//! Derives *login tokens* from passwords. A client gets a token from `Authenticate`, and sends it
//! with each call.
//!
//! A token depends only on the password, the user's name and the cluster's ID. It therefore
//! survives restarts, and works on every sidecar with the same password. It comes from a slow hash
//! function, so that a leaked token is of little help in guessing the password.
//!
//! Release 0.7.0 issues and accepts only *unsalted* tokens, which are SHA-256 digests. Below
//! [`SALTED_TOKENS_VERSION`], a sidecar issues those too, because its client may fail over to such
//! a sidecar. They are always accepted, because etcd's Go client ends a watch whose token is
//! refused.

use super::series::storing_nodes;
use crate::etcd::status::Status;
use crate::sidecar::cluster::Cluster;
use crate::tenants::Tenant;
use aws_lc_rs::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use paxos_ssh_core::store::versions::SALTED_TOKENS_VERSION;
use paxos_ssh_interface::command::words::request::Verb;
use paxos_ssh_interface::transport::pki::delegation::Delegation;
use paxos_ssh_interface::wire::client_request::{Request, Txn};
use paxos_ssh_interface::wire::rpc::ClusterId;
use sha2::{Digest, Sha256};
use std::num::NonZeroU32;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// The iterations of PBKDF2 that OWASP recommends for HMAC-SHA-256.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).expect("the number is not zero");

/// How long a login waits for the cluster's ID or version.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a cluster version below `SALTED_TOKENS_VERSION` is cached.
const VERSION_CACHED_FOR: Duration = Duration::from_secs(1);

fn digest(parts: &[&[u8]]) -> String {
    let start = Sha256::new().chain_update("etcd login\n");
    hex::encode(parts.iter().fold(start, Sha256::chain_update).finalize())
}

/// Returns the unsalted token for a password, without checking that the password is correct. `user`
/// is `None` for the secret that all clients of a port share.
pub(super) fn unsalted_token(user: Option<&str>, password: &[u8]) -> String {
    match user {
        Some(name) => unsalted_token_of_user(name, name, password),
        None => digest(&[password]),
    }
}

fn unsalted_token_of_user(name: &str, identity: &str, password: &[u8]) -> String {
    format!("{}.{}", hex::encode(name), digest(&[identity.as_bytes(), b"\0", password]))
}

/// A password, and the tokens that stand for it.
pub(super) struct Password {
    secret: Zeroizing<Vec<u8>>,
    /// Begins the salted token, and names its user.
    prefix: String,
    /// The accepted unsalted tokens. The first is the one to issue.
    unsalted: Vec<String>,
    /// The salted token for a cluster. It is computed once, when it is first needed, so clients
    /// cannot keep the CPU busy by sending invalid tokens.
    salted: Mutex<Option<(ClusterId, Shared<BoxFuture<'static, String>>)>>,
}

impl PartialEq for Password {
    fn eq(&self, other: &Password) -> bool {
        self.unsalted == other.unsalted
    }
}

impl Password {
    /// `user` is `None` for the secret that all clients of a port share.
    pub(super) fn new(user: Option<&Delegation>, secret: Vec<u8>) -> Password {
        let name = user.map(|user| user.user.as_str());
        let mut unsalted = vec![unsalted_token(name, &secret)];
        if let Some(user) = user {
            // Release 0.7.0 issues this one at cluster version 7, and while it knows no version.
            unsalted.push(unsalted_token_of_user(user.user.as_str(), &user.subsystem(), &secret));
        }
        let prefix = format!("pbkdf2.{}.", hex::encode(name.unwrap_or_default()));
        Password { secret: Zeroizing::new(secret), prefix, unsalted, salted: Mutex::default() }
    }

    /// Returns whether `given` is a token for this password.
    pub(super) async fn has_token(&self, cluster: &Cluster, given: &[u8]) -> Result<bool, Status> {
        let is_given = |token: &String| bool::from(token.as_bytes().ct_eq(given));
        if given.starts_with(self.prefix.as_bytes()) {
            return Ok(is_given(&self.salted_token(cluster).await?));
        }
        Ok(self.unsalted.iter().any(is_given))
    }

    async fn salted_token(&self, cluster: &Cluster) -> Result<String, Status> {
        // A sidecar learns the ID when it first reaches a node, even if the request fails.
        if cluster.id().is_none() {
            let mut read = Request::txn(Txn::default()).into();
            let _may_fail = Box::pin(cluster.send(None, &mut read, TIMEOUT)).await;
        }
        // etcd's Go client resumes a stream after this error, but not after `NO_LEADER`.
        let cluster = cluster.id().ok_or(Status::TIMED_OUT)?;
        let token = {
            let mut salted = self.salted.lock().unwrap_or_else(PoisonError::into_inner);
            salted.take_if(|(known, _)| *known != cluster);
            salted.get_or_insert_with(|| (cluster, self.derive(cluster).shared())).1.clone()
        };
        Ok(token.await)
    }

    fn derive(&self, cluster: ClusterId) -> BoxFuture<'static, String> {
        let prefix = self.prefix.clone();
        let secret = self.secret.clone();
        let task = tokio::task::spawn_blocking(move || {
            let salt = format!("{prefix}{cluster}");
            let mut hash = [0; 32];
            pbkdf2::derive(PBKDF2_HMAC_SHA256, ITERATIONS, salt.as_bytes(), &secret, &mut hash);
            prefix + &hex::encode(hash)
        });
        // The task is cancelled only at a shutdown. No token with the prefix is empty.
        task.map(Result::unwrap_or_default).boxed()
    }
}

/// Chooses between salted and unsalted tokens, by the cluster version.
#[derive(Default)]
pub(super) struct TokenIssuer {
    /// The cluster version, and when a node reported it.
    version: tokio::sync::Mutex<Option<(u64, Instant)>>,
}

impl TokenIssuer {
    /// Returns the token for a client that has proved that it knows `password`.
    pub(super) async fn issue(
        &self,
        cluster: &Cluster,
        password: &Password,
    ) -> Result<String, Status> {
        let is_salted = tokio::time::timeout(TIMEOUT, self.issues_salted_tokens(cluster)).await;
        if is_salted.map_err(|_| Status::TIMED_OUT)?? {
            password.salted_token(cluster).await
        } else {
            Ok(password.unsalted[0].clone())
        }
    }

    async fn issues_salted_tokens(&self, cluster: &Cluster) -> Result<bool, Status> {
        let needed = u64::from(SALTED_TOKENS_VERSION);
        let mut known = self.version.lock().await;
        if let Some((version, at)) = *known
            && (version >= needed || at.elapsed() < VERSION_CACHED_FOR)
        {
            return Ok(version >= needed);
        }
        // In an outage, use the last known version. A client may log in to resume a watch.
        let timeout = if known.is_some() { VERSION_CACHED_FOR } else { TIMEOUT };
        let reported = tokio::time::timeout(timeout, cluster_version(cluster)).await;
        let version = reported.ok().flatten().or(known.map(|(version, _)| version));
        let version = version.ok_or(Status::TIMED_OUT)?;
        *known = Some((version, Instant::now()));
        Ok(version >= needed)
    }
}

/// Returns the highest cluster version that a node reports.
async fn cluster_version(cluster: &Cluster) -> Option<u64> {
    let status = cluster.query(&Tenant::default(), Verb::Status, TIMEOUT).await.ok()?.json;
    let statuses = storing_nodes(cluster, &status).await;
    statuses.iter().filter_map(|it| it["cluster_version"].as_u64()).max()
}

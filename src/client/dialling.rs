//! Connects to a node, and distinguishes credential or configuration errors from an unreachable
//! node.
//!
//! A bastion (SSH jump host) counts failed logins per source address, and eventually blocks
//! everyone at that address. After a failed bastion login, this process therefore stays away from
//! the bastion for a while. During that time, connecting to any node through the same proxy command
//! fails immediately with the cached error.

use super::endpoint::AskError;
use super::renewal::follow_files;
use super::ssh_config::Node;
use paxos_ssh_interface::transport::client::{
    Connection, DialError, DialKeys, Dialler, StderrTail, dial_with,
};
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long to wait before retrying a failed bastion login.
///
/// For each failed login, sshd gives the source address a penalty of a few seconds, and it blocks
/// the address if the penalties accumulate (`PerSourcePenalties`). This delay is twice the default
/// penalty, so each penalty expires before the next is added.
const REFUSAL_TTL: Duration = Duration::from_secs(10);

/// The longest delay before a bastion login is retried. If several concurrent logins fail, sshd
/// adds a penalty for each. Each failure therefore extends the delay by [`REFUSAL_TTL`], up to
/// this limit.
const REFUSAL_TTL_MAX: Duration = Duration::from_secs(30);

/// Error messages from `ssh` that indicate that a retry would fail too.
const PERMANENT_ERRORS: [&str; 4] = [
    "Permission denied (",
    "Too many authentication failures",
    "Host key verification failed",
    "bad configuration options",
];

const NO_LOGIN: &str = "the login at the bastion failed";

/// Whether this process has ever logged in to a node. From then on, ssh-agent errors are treated as
/// temporary, and the login is retried. Otherwise a brief restart of the agent could make a
/// long-running client give up and lose its lease.
static HAS_LOGGED_IN: AtomicBool = AtomicBool::new(false);

/// Maps each proxy command whose login failed recently to the time when it may be retried, and to
/// the error message.
type Refusals = BTreeMap<Vec<String>, (Instant, String)>;

fn recent_refusals() -> MutexGuard<'static, Refusals> {
    static REFUSALS: Mutex<Refusals> = Mutex::new(BTreeMap::new());
    let mut refusals = REFUSALS.lock().unwrap_or_else(PoisonError::into_inner);
    refusals.retain(|_, (until, _)| Instant::now() < *until);
    refusals
}

fn record_refusal(proxy: &[String], reason: &str) {
    let mut refusals = recent_refusals();
    let now = Instant::now();
    let until = refusals.get(proxy).map_or(now, |(until, _)| *until) + REFUSAL_TTL;
    refusals.insert(proxy.to_vec(), (until.min(now + REFUSAL_TTL_MAX), reason.to_owned()));
}

/// Why a login failed.
pub(super) struct LoginError {
    pub(super) error: AskError,
    /// Whether the node's host key failed verification.
    pub(super) is_untrusted: bool,
}

impl From<AskError> for LoginError {
    fn from(error: AskError) -> LoginError {
        LoginError { error, is_untrusted: false }
    }
}

/// Reloads the credential files, connects and logs in.
pub(super) async fn dial(node: &Node, settings: &Settings) -> Result<Arc<Connection>, LoginError> {
    let node = &node.reread();
    let proxy = node.endpoint.by_way_of.as_ref();
    if let Some((_, reason)) = proxy.and_then(|proxy| recent_refusals().get(proxy).cloned()) {
        return Err(AskError::Denied(reason).into());
    }
    node.revoked.reload();
    let keys =
        DialKeys { identity: &node.identity, others: &node.others, revoked: Some(&node.revoked) };
    let mut stderr = StderrTail::default();
    let dialled = dial_with(Dialler::Client, &node.endpoint, keys, settings, &mut stderr).await;
    let is_untrusted = matches!(dialled, Err(DialError::Host { .. }));
    let error = match dialled {
        Ok(connection) => {
            HAS_LOGGED_IN.store(true, Ordering::Relaxed);
            let connection = Arc::new(connection);
            follow_files(&connection, node);
            return Ok(connection);
        }
        Err(error @ DialError::Agent { .. }) if HAS_LOGGED_IN.load(Ordering::Relaxed) => {
            error.to_string()
        }
        Err(error @ (DialError::Denied { .. } | DialError::Agent { .. })) => {
            return Err(AskError::Denied(error.to_string()).into());
        }
        // Report only the addresses and their errors. The caller adds the node's name and a hint.
        Err(DialError::Connect { attempts, .. }) if !attempts.is_empty() => {
            let causes = attempts.iter().map(|(address, error)| format!("{address}: {error}"));
            format!("cannot connect to {}", Vec::from_iter(causes).join(", "))
        }
        Err(error) => error.to_string(),
    };
    let stderr = stderr.text().await;
    let error = match proxy {
        Some(proxy) if PERMANENT_ERRORS.iter().any(|text| stderr.contains(text)) => {
            let reason = format!("{NO_LOGIN}: {stderr}");
            record_refusal(proxy, &reason);
            AskError::Denied(reason)
        }
        _ if stderr.is_empty() => AskError::Unreachable(error),
        _ => AskError::Unreachable(format!("{error}; the proxy command reported: {stderr}")),
    };
    Err(LoginError { error, is_untrusted })
}

/// Returns a bastion-specific error if the [`AskError::Denied`] messages in `reasons` include a
/// failed bastion login. The usual advice to replace the cluster key would not help in that case.
pub fn failure_at_bastion(reasons: &str) -> Option<Failure> {
    let hint = "check User, IdentityFile and UserKnownHostsFile for the bastion in the ssh_config";
    reasons.contains(NO_LOGIN).then(|| Failure::new(Code::Denied, reasons.to_owned(), hint))
}

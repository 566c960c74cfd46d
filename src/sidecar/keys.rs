//! Requests about data, for all interfaces. They go as calls over the open connection.

use super::cluster::Cluster;
use super::delegate::Delegate;
use crate::client::TIMEOUT_MAX;
use crate::recipes::Ask;
use crate::tenants::Tenant;
use crate::tenants::activity::Activity;
use crate::wire::client_request::{ClientRequest, Consistency, Request, Response};
use crate::wire::error::{Code, Failure};
use crate::wire::words::line::Line;
use crate::wire::words::verb::Verb;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Whether a command on the socket is one call. A list takes many. A command with a longer timeout
/// is for a node: calls are sent again until their deadline, and the cluster keeps request ids no
/// longer than that needs.
pub(super) fn is_call(line: &Line) -> bool {
    let Verb::Data(words) = &line.verb else { return false };
    words.listing().is_none() && line.timeout <= TIMEOUT_MAX
}

/// Runs a request, in at most [`TIMEOUT_MAX`]. No answer is older than one that was given before.
///
/// # Errors
/// The cluster's answer, `no_quorum`, `busy` or `denied` if nothing was written, and
/// `unknown_outcome` if it may have been.
pub(super) async fn ask(
    cluster: &Cluster,
    asked: &mut ClientRequest,
    timeout: Duration,
) -> Result<Response, Failure> {
    ask_for(cluster, None, asked, timeout).await
}

/// The same with the rights of a user, if there is one.
pub(super) async fn ask_for(
    cluster: &Cluster,
    user: Option<&Delegate>,
    asked: &mut ClientRequest,
    timeout: Duration,
) -> Result<Response, Failure> {
    let (client, floor) = (cluster.client_for(user), cluster.floor());
    let (least, started) = (floor.revision(), Instant::now());
    floor.apply_to(&mut asked.request);
    let mut answer = client.ask(asked, timeout).await;
    // A transaction cannot name a least revision, so a local one may have to be asked again.
    if matches!(&answer, Ok(Response::Txn(result)) if result.revision < least)
        && !asked.writes()
        && let Request::Txn { consistency: level @ Consistency::Local, .. } = &mut asked.request
    {
        *level = Consistency::Linearizable;
        answer = client.ask(asked, timeout.saturating_sub(started.elapsed())).await;
    }
    answer.inspect(|response| floor.raise(response))
}

/// Waits until the node in use has all that the sidecar has shown, and counts the node's revision
/// as shown. For commands whose output the sidecar passes on unread.
pub(super) async fn level_with_node(cluster: &Cluster, timeout: Duration) -> Result<(), Failure> {
    if !cluster.floor().is_understood.load(Ordering::Relaxed) {
        return Ok(());
    }
    let nothing = Request::Txn { txn: Arc::default(), consistency: Consistency::Local };
    match ask(cluster, &mut nothing.into(), timeout.min(TIMEOUT_MAX)).await {
        // A certificate that may read nothing is shown nothing.
        Err(failure) if failure.code != Code::Denied => Err(failure),
        _ => Ok(()),
    }
}

/// etcd's errors have fixed texts, so the cause of a refusal and its hint go to the log.
pub(super) fn log_refusal(tenant: &Tenant, Failure { code, message, hint, .. }: &Failure) {
    if matches!(code, Code::Denied | Code::NoSpace | Code::TooLarge | Code::Busy) {
        Activity::of(tenant).refused_by(code.name(), &format_args!("{message}; {hint}"));
    }
}

/// The cluster for a recipe, which outlasts a change of the sidecar's credentials.
pub(super) struct Through {
    pub(super) cluster: Arc<Cluster>,
    pub(super) user: Option<Arc<Delegate>>,
    pub(super) tenant: Tenant,
    pub(super) timeout: Duration,
}

impl Ask for Through {
    async fn ask(&self, request: Request, timeout: Duration) -> Result<Response, Failure> {
        let answer =
            ask_for(&self.cluster, self.user.as_deref(), &mut request.into(), timeout).await;
        answer.inspect_err(|failure| log_refusal(&self.tenant, failure))
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::words::line::of_command;

    #[test]
    fn requests_with_a_long_timeout_are_left_to_a_node() {
        for (line, expected) in [
            ("paxos get k", true),
            ("paxos --timeout 60s put k v", true),
            ("paxos --timeout 61s put k v", false),
            ("paxos --timeout 1h get k", false),
            ("paxos list", false),
        ] {
            let request = of_command(line.as_bytes()).unwrap();
            assert_eq!(is_call(&request), expected, "{line}");
        }
    }
}

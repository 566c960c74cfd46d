//! Requests about keys, for both interfaces. They go as calls over the open connection.

use super::cluster::Cluster;
use crate::client::TIMEOUT_MAX;
use crate::recipes::Ask;
use crate::wire::client_request::{ClientRequest, Request, Response};
use crate::wire::failure::Failure;
use crate::wire::show::shown::Shown;
use crate::wire::words::line::{Line, Subject};
use std::sync::Arc;
use std::time::Duration;

/// Whether a command on the socket is answered here. A list is for a node, and so is a command with
/// a longer timeout: calls are sent again until their deadline, and the cluster keeps request ids
/// no longer than that needs.
pub(super) fn is_call(line: &Line) -> bool {
    let Subject::Data(words) = &line.subject else { return false };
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
    let (client, floor) = cluster.client_and_floor();
    floor.apply_to(&mut asked.request);
    client.ask(asked, timeout).await.inspect(|response| floor.raise(response))
}

/// The same, as it is shown. `raw` leaves out the newline of a value.
pub(super) async fn run(
    cluster: &Cluster,
    mut asked: ClientRequest,
    raw: bool,
    timeout: Duration,
) -> Result<Shown, Failure> {
    let response = ask(cluster, &mut asked, timeout).await?;
    Ok(Shown::of(asked.request, response, raw))
}

/// The cluster for a recipe, which outlasts a change of the sidecar's keys.
pub(super) struct Through(pub(super) Arc<Cluster>, pub(super) Duration);

impl Ask for Through {
    async fn ask(&self, request: Request, timeout: Duration) -> Result<Response, Failure> {
        ask(&self.0, &mut request.into(), timeout).await
    }

    fn timeout(&self) -> Duration {
        self.1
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

//! Requests about keys, for both interfaces. They go as calls over the open connection.

use crate::client::{Client, TIMEOUT_MAX};
use crate::wire::client_request::ClientRequest;
use crate::wire::failure::Failure;
use crate::wire::show::answer::Answer;
use crate::wire::words::data;
use crate::wire::words::line::{Line, Subject};
use std::time::Duration;

/// Whether a command on the socket is answered here. A stream is for a node, and so is a command
/// with a longer timeout: calls are sent again until their deadline, and the cluster keeps request
/// ids no longer than that needs.
pub(super) fn is_call(line: &Line) -> bool {
    let Subject::Data(words) = &line.subject else { return false };
    words.asked.request.facts().scan().is_none() && line.timeout <= TIMEOUT_MAX
}

/// Runs a request, in at most [`TIMEOUT_MAX`]. `raw` leaves out the newline of a value.
///
/// # Errors
/// The cluster's answer, `no_quorum`, `busy` or `denied` if nothing was written, and
/// `unknown_outcome` if it may have been.
pub(super) async fn run(
    client: &Client,
    mut asked: ClientRequest,
    raw: bool,
    timeout: Duration,
) -> Result<Answer, Failure> {
    let response = client.ask(&mut asked, timeout).await?;
    Ok(data::answer(response, asked.request.facts().key().clone(), raw))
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

//! Runs a read or write from the sidecar's socket as an RPC call, for a command or a batch line.

use super::budget::{self, AS_TEXT, Budget, Budgeted, RequestLimits};
use super::cluster::Cluster;
use crate::tenants::memory::Charge;
use paxos_ssh_client::TIMEOUT_MAX;
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::recipes::key_leases;
use paxos_ssh_interface::wire::client_request::{ClientRequest, Request};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::Duration;

/// A request, and how its result will be printed.
pub(super) struct DataCall<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) budget: &'a Budget,
    pub(super) request: &'a ClientRequest,
    pub(super) format: Format,
    /// Whether a value is printed without a trailing newline.
    pub(super) raw: bool,
}

/// A result, and the memory that is reserved until it has been rendered.
pub(super) type Answer = (CommandResult, Option<Charge>);

impl DataCall<'_> {
    /// Runs the request.
    ///
    /// One call lasts at most `TIMEOUT_MAX`, because the cluster may later forget the request id by
    /// which it detects a retry. A longer `timeout` therefore allows further calls, but only while
    /// it is certain that nothing was written.
    pub(super) async fn run(&self, mut timeout: Duration) -> Result<Answer, Failure> {
        loop {
            match self.call(timeout.min(TIMEOUT_MAX)).await {
                Err(failure) if failure.code == Code::NoQuorum && timeout > TIMEOUT_MAX => {
                    timeout -= TIMEOUT_MAX;
                }
                result => return result,
            }
        }
    }

    async fn call(&self, timeout: Duration) -> Result<Answer, Failure> {
        let DataCall { cluster, budget, format, raw, .. } = *self;
        let mut call = self.request.clone();
        let limits = RequestLimits::of_call(timeout, AS_TEXT);
        // The JSON output of `get` includes the key's lease, which takes more than one request.
        if matches!((&call.request, format), (Request::Get { .. }, Format::Json)) {
            cluster.floor().apply_to(&mut call.request);
            let client = Budgeted::new(budget, cluster, limits);
            let answer = Box::pin(key_leases::get(&client, &call.request)).await?;
            return Ok((answer, client.into_reserved()));
        }
        let (mut response, reserved) = budget.send(cluster, &mut call, limits).await?;
        budget::complete(cluster, &call.request, &mut response, timeout).await?;
        Ok((CommandResult::of(call.request, response, raw), reserved))
    }
}

//! Runs text commands on the client's existing SSH connection. This is used for commands that have
//! no RPC equivalent, such as `paxos status`.

use super::cluster::{Cluster, NoChannel, Opens, QUEUED_REASON};
use super::endpoint::AskError;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::transport::client::{ChannelError, Connection, ExecChannel};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How many connections are tried for one command. Like sshd, a node limits the number of sessions
/// per connection. A command that the node refuses to start may therefore succeed on a new
/// connection.
const CONNECTIONS_TRIED_MAX: usize = 2;

/// A running command.
pub struct Command {
    /// The command's input and output.
    pub channel: ExecChannel,
    /// Keeps the connection open while the command runs, even if the client fails over to another
    /// node.
    pub connection: Arc<Connection>,
    /// The sequence number of `connection`. It is used to detect that the client has since switched
    /// to another connection.
    generation: u64,
}

impl<N: Opens> Cluster<N> {
    /// Starts a command on the current node, or on the next reachable node. `limit` applies to
    /// connecting and starting the command, not to its run time. A command that a node may have
    /// received is never retried.
    ///
    /// # Errors
    /// The [`AskError`] variant indicates whether a node may have received the command.
    pub(super) async fn command(&self, line: &[u8], limit: Duration) -> Result<Command, AskError> {
        let deadline = Instant::now() + limit;
        let mut refused = String::new();
        for _connection in 0..CONNECTIONS_TRIED_MAX {
            let channel = self.channel(deadline, Duration::ZERO).await;
            let (_client, connection, generation) = channel.map_err(|error| match error {
                NoChannel::Failed(reason) if self.is_refused() => AskError::Denied(reason),
                NoChannel::Failed(reason) => AskError::Unreachable(reason),
                NoChannel::Queued if self.is_refused() => {
                    AskError::Denied(QUEUED_REASON.to_owned())
                }
                NoChannel::Queued => AskError::Unreachable(QUEUED_REASON.to_owned()),
                NoChannel::NoTime => AskError::Unreachable("there was no time left".to_owned()),
            })?;
            let Some(connection) = connection else {
                let message = "this node accepts only RPC requests".to_owned();
                return Err(AskError::Unsendable(message));
            };
            let opened = tokio::time::timeout_at(deadline.into(), connection.stream(line)).await;
            // `None` if the node refused the command, which makes it safe to try another
            // connection.
            let broken = match opened {
                Ok(Ok(channel)) => return Ok(Command { channel, connection, generation }),
                Ok(Err(error @ ChannelError::Refused { .. })) => {
                    refused = error.to_string();
                    None
                }
                Ok(Err(error @ ChannelError::Gone { .. })) => Some(error.to_string()),
                Err(_elapsed) => {
                    Some(format!("the node did not accept the command within {}", rounded(limit)))
                }
            };
            self.fail_over(generation);
            if let Some(reason) = broken {
                return Err(AskError::Broken(reason));
            }
        }
        Err(AskError::Unreachable(refused))
    }

    /// Fails over from the node that ran `command`, unless another caller has already done so.
    pub(super) fn fail_over_from(&self, command: &Command) {
        self.fail_over(command.generation);
    }
}

//! Keeps the connections of status queries open, so that polling a node needs only one login.

use super::client::Contact;
use crate::host::node_command::{connect, run_on_connection};
use crate::host::reach::run::CommandOutput;
use paxos_ssh_client::endpoint::{NodeEndpoint, OpenEndpoint};
use paxos_ssh_interface::transport::client::Connection;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A connection that has been idle for longer is not used again. It may have broken unnoticed, and
/// a query on it would then time out although the node is reachable.
const IDLE_MAX: Duration = Duration::from_secs(2);

struct Idle {
    contact: Contact,
    connection: Arc<Connection>,
    since: Instant,
}

#[derive(Default)]
pub(super) struct Connections(Mutex<Vec<Idle>>);

impl Connections {
    fn lock(&self) -> MutexGuard<'_, Vec<Idle>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, contact: &Contact) -> Option<Arc<Connection>> {
        let mut all = self.lock();
        all.retain(|idle| idle.since.elapsed() < IDLE_MAX);
        let position = all.iter().position(|idle| idle.contact == *contact)?;
        Some(all.swap_remove(position).connection)
    }

    /// Runs a command that is safe to repeat. `endpoint` must be that of `contact`.
    pub(super) async fn run(
        &self,
        contact: &Contact,
        endpoint: &NodeEndpoint,
        command: &str,
        limit: Duration,
    ) -> Result<CommandOutput, String> {
        let run_and_keep = async |open: OpenEndpoint| {
            let connection = match &open {
                OpenEndpoint::Node(connection) => Some(Arc::clone(connection)),
                OpenEndpoint::Socket(..) => None,
            };
            let output = run_on_connection(open, command, limit).await?;
            let idle =
                |connection| Idle { contact: contact.clone(), connection, since: Instant::now() };
            self.lock().extend(connection.map(idle));
            Ok(output)
        };
        if let Some(connection) = self.take(contact) {
            let started = Instant::now();
            let result = run_and_keep(OpenEndpoint::Node(connection)).await;
            // A quick failure means that the node has closed the connection, as it does when it
            // restarts.
            if result.is_ok() || started.elapsed() >= limit {
                return result;
            }
        }
        run_and_keep(connect(endpoint, limit).await?).await
    }
}

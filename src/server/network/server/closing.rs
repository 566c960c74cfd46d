//! Logs why a connection has closed.

use crate::telemetry::throttle::throttled;
use paxos_ssh_interface::log::debug;
use std::net::SocketAddr;

/// Logs the result of russh's session.
pub(super) fn log(source: SocketAddr, ended: Result<(), russh::Error>) {
    match ended {
        Ok(()) => debug!(%source, "connection closed"),
        // russh parses an offered key before it calls the handler, and closes the connection if
        // that fails. The client therefore gets no chance to offer its next key.
        Err(russh::Error::SshKey(error)) => throttled!(
            warn,
            %source,
            reason = error.to_string(),
            "refused a key of an unknown type or format, and closed the connection; the client \
             must not offer that key: set IdentityFile and \"IdentitiesOnly yes\" in its ssh_config"
        ),
        Err(error) => debug!(%source, %error, "connection closed"),
    }
}

//! The errors from dialling a node and from opening a channel.

use crate::advice::rounded;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// Why a dial failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The address is not of the form `host:port`.
    #[error("invalid address \"{0}\"; use host:port, such as node1.example:7022 or [::1]:7022")]
    Address(String),
    /// Name resolution failed or timed out.
    #[error("cannot resolve {host}: {source}; check the host name and DNS")]
    Resolve {
        /// The host name.
        host: String,
        /// The resolver's error.
        source: io::Error,
    },
    /// The TCP connection failed at every address.
    #[error(
        "cannot connect to {target}: {}; check that the node is running and that no firewall \
         blocks the connection",
        attempts_text(attempts)
    )]
    Connect {
        /// The node that was dialled.
        target: String,
        /// Each address that was tried, with its error.
        attempts: Vec<(SocketAddr, io::Error)>,
    },
    /// The dial timed out.
    #[error(
        "{target} did not finish {stage} within {}; it is overloaded, stopped or unreachable",
        rounded(*limit)
    )]
    Timeout {
        /// The node that was dialled.
        target: String,
        /// The stage of the dial that timed out.
        stage: &'static str,
        /// The time limit.
        limit: Duration,
    },
    /// The host's identity could not be verified.
    #[error("{target} is not trusted: {reason}; nothing was sent to it")]
    Host {
        /// The node that was dialled.
        target: String,
        /// Why verification failed.
        reason: String,
    },
    /// The host disconnected before authentication began.
    #[error("{target} closed the connection: {reason}")]
    TurnedAway {
        /// The node that was dialled.
        target: String,
        /// The host's disconnect message.
        reason: String,
    },
    /// The host rejected the client's credentials.
    #[error("{target} refused {presented}; look for \"refused\" in `paxos-ctl logs`")]
    Denied {
        /// The node that was dialled.
        target: String,
        /// A description of the rejected key or certificate.
        presented: String,
    },
    /// The ssh-agent failed, or does not hold a usable key.
    #[error("cannot use the ssh-agent at {socket}: {reason}; check SSH_AUTH_SOCK and `ssh-add -l`")]
    Agent {
        /// The path of the agent's socket.
        socket: String,
        /// The error message.
        reason: String,
    },
    /// The proxy command could not be started.
    #[error("cannot reach {target}: cannot run {program}: {source}; check that it is on the PATH")]
    Program {
        /// The node that was dialled.
        target: String,
        /// The command line.
        program: String,
        /// The I/O error.
        source: io::Error,
    },
    /// The connection broke before it was ready.
    #[error("the connection to {target} broke during {stage}: {source}")]
    Broken {
        /// The node that was dialled.
        target: String,
        /// The stage of the dial that failed.
        stage: &'static str,
        /// The underlying error.
        source: russh::Error,
    },
}

fn attempts_text(attempts: &[(SocketAddr, io::Error)]) -> String {
    let texts: Vec<_> = attempts.iter().map(|(a, error)| format!("{a}: {error}")).collect();
    if texts.is_empty() { "the name has no address".to_string() } else { texts.join(", ") }
}

impl DialError {
    /// Returns whether every address refused the connection, meaning that no process is listening.
    pub fn is_refused(&self) -> bool {
        let refused = |e: &io::Error| e.kind() == io::ErrorKind::ConnectionRefused;
        matches!(self, DialError::Connect { attempts, .. }
            if !attempts.is_empty() && attempts.iter().all(|(_, error)| refused(error)))
    }
}

/// Why a channel could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ChannelError {
    /// The connection or the channel is gone.
    #[error("the connection to {target} was lost: {reason}")]
    Gone {
        /// The node that was dialled.
        target: String,
        /// Why it closed.
        reason: String,
    },
    /// The node rejected the request.
    #[error("{target} does not offer {what}")]
    Refused {
        /// The node that was dialled.
        target: String,
        /// A description of the request.
        what: String,
    },
}

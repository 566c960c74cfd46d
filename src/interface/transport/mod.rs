//! Outgoing SSH connections, and the keys and certificates that both ends check. Only this module
//! and the server's `network` use russh.
//!
//! * [`client`] is the SSH client that both nodes and client programs use to dial a node. It also
//!   parses ssh_config files.
//! * [`pki`] creates, stores and verifies keys, certificates and trust bundles (signed lists of CAs
//!   and revocations).
//! * `agent_messages` parses the responses of an ssh-agent.
//! * [`settings`] holds the limits and timeouts.
//! * [`socket`] wraps the TCP socket underneath SSH.
//! * [`shortcut`] writes small messages to a channel without waking its writer task.
//! * [`when_woken`] skips polls of a future that has not been woken.

mod agent_messages;
pub mod client;
pub mod pki;
pub mod settings;
pub mod shortcut;
pub mod socket;
pub mod when_woken;

/// The subsystem on which clients send binary frames instead of text commands.
pub const RPC_SUBSYSTEM: &str = "paxos-rpc-2";

/// The prefix of the subsystem request with which a client presents a renewed certificate on an
/// open connection. The rest of the subsystem name is the certificate in OpenSSH's text format. If
/// the node accepts the request, that certificate applies to the whole connection.
pub const RENEWAL_SUBSYSTEM: &str = "paxos-renew ";

//! The transport's limits and timeouts, and the russh configuration derived from them.
//!
//! Every russh setting that affects security or connection liveness is set explicitly. russh's
//! defaults accept passwords, offer SHA-1 and compression, leave Nagle's algorithm on, never detect
//! a dead peer, and delay each OpenSSH login by a second.

use super::pki::identity::NodeKeys;
use super::pki::key_types::PERSON_SIGNATURES;
use russh::keys::ssh_key::Algorithm;
use russh::{
    MethodKind, MethodSet, Preferred, SshId, cipher, client, compression, kex, mac, server,
};
use std::borrow::Cow;
use std::time::Duration;

/// The SSH window size of a channel. It allows 20 MB/s at a round-trip time of 50 ms.
pub const WINDOW_BYTES: u32 = 1 << 20;

/// The SSH window size that client programs grant for a node's responses.
pub const CLIENT_WINDOW_BYTES: u32 = 2 << 20;

/// The maximum SSH packet size. Larger packets do not fit in the CPU cache, and were slower on
/// every machine measured.
pub const PACKET_BYTES: u32 = 32 << 10;

/// The client side re-keys after this many bytes in one direction. SSH recommends re-keying after 1
/// GiB. This limit is lower, because more data may be sent before the key exchange starts.
const REKEY_BYTES: usize = 1 << 29;

/// The client side re-keys at least this often.
const REKEY_TIME: Duration = Duration::from_secs(3600);

/// The server re-keys after this many bytes. The limit is high because the server normally leaves
/// re-keying to the client, as sshd does. OpenSSH clients re-key after at most 64 GiB.
///
/// The limit matters for clients that never re-key, because the 32-bit packet sequence number must
/// not wrap while one key is in use. Even with the smallest packets (28 bytes), this limit is
/// reached before 2³² packets.
const LISTENER_REKEY_BYTES: usize = 80 << 30;

/// Like sshd, the server has no time limit for re-keying.
const LISTENER_REKEY_TIME: Duration = Duration::MAX;

/// The maximum number of messages that russh's client queues for one channel. Most queued messages
/// are window adjustments. A command's output adds only a few messages, because russh merges
/// consecutive data into one message, up to the window size.
const OUTPUT_MESSAGES_MAX: usize = 4096;

/// The number of extra authentication attempts that are added to `auth_attempts_max`. OpenSSH
/// clients first try the `none` method to discover the supported methods. russh counts this as an
/// attempt, whereas sshd does not.
const ATTEMPTS_WITHOUT_KEY: usize = 1;

/// The tunable limits and timeouts. The defaults suit a small cluster on a good network.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The time limit for authentication, like sshd's `LoginGraceTime`. It allows for a user having
    /// to find a passphrase or a security key.
    pub login_grace: Duration,
    /// The timeout for a dial, including name resolution, the handshake and authentication.
    pub dial_timeout: Duration,
    /// The limit on unauthenticated connections. At the limit, the oldest of them is closed. That
    /// connection is the least likely to be legitimate, because most clients authenticate within
    /// milliseconds.
    pub unauthenticated_max: usize,
    /// The limit on unauthenticated connections per IPv4 address or IPv6 /64 network.
    pub unauthenticated_per_source_max: usize,
    /// The limit on all connections. Further clients are disconnected with an error message.
    pub connections_max: usize,
    /// The limit on concurrent channels per connection, like sshd's `MaxSessions`.
    pub channels_max: usize,
    /// The limit on the total number of channels that one connection may ever open. It bounds
    /// memory use, because russh keeps about 3 KiB per channel until the connection closes. OpenSSH
    /// users are not affected, because OpenSSH opens a new connection if a channel is refused.
    pub channels_lifetime_max: u64,
    /// The limit on failed authentication attempts per connection, like sshd's `MaxAuthTries`.
    pub auth_attempts_max: usize,
    /// The delay before a key is rejected. It slows down guessing, but is short enough for an agent
    /// to try several keys quickly.
    pub refusal_delay: Duration,
    /// The size in bytes of the send queue of each connection to a peer. Frames that do not fit are
    /// dropped.
    pub outbox_bytes_max: usize,
    /// How long a write to a peer may make no progress before the connection is closed and
    /// redialled.
    pub send_timeout: Duration,
    /// The keepalive interval on idle client connections.
    pub client_keepalive: Duration,
    /// How long a client may be unresponsive before it is disconnected.
    pub client_silence_max: Duration,
    /// The keepalive interval on idle connections to peers.
    pub peer_keepalive: Duration,
    /// The number of unanswered keepalives after which a connection is considered dead.
    pub keepalive_max: usize,
    /// The client side re-keys after this many bytes. Only tests lower it.
    pub rekey_bytes: usize,
    /// The initial backoff for redialling a peer, after the immediate retries have failed. It
    /// doubles after each failure, with jitter.
    pub redial_min: Duration,
    /// The maximum backoff for redialling a peer.
    pub redial_max: Duration,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            login_grace: Duration::from_secs(120),
            dial_timeout: Duration::from_secs(5),
            unauthenticated_max: 256,
            unauthenticated_per_source_max: 128,
            connections_max: 2048,
            channels_max: 32,
            channels_lifetime_max: 10_000,
            auth_attempts_max: 6,
            refusal_delay: Duration::from_millis(250),
            outbox_bytes_max: 32 << 20,
            // This is enough to send the largest frame at 5 Mbit/s.
            send_timeout: Duration::from_secs(30),
            client_keepalive: Duration::from_secs(15),
            // This tolerates a laptop that sleeps briefly, or a pager that stops reading.
            client_silence_max: Duration::from_secs(120),
            peer_keepalive: Duration::from_secs(2),
            keepalive_max: 3,
            rekey_bytes: REKEY_BYTES,
            redial_min: Duration::from_millis(50),
            redial_max: Duration::from_secs(2),
        }
    }
}

/// The SSH version string. It omits the software version, which would only help attackers.
pub const VERSION_LINE: &str = "SSH-2.0-paxos";

/// The version string that a node sends when it dials a peer. It lets the server tell nodes from
/// clients before authentication, when it chooses the thread that will serve the connection.
pub const PEER_VERSION_LINE: &str = "SSH-2.0-paxos peer";

fn ssh_id() -> SshId {
    SshId::Standard(Cow::Borrowed(VERSION_LINE))
}

/// Returns the inactivity timeout for an outgoing connection. The timeout detects two problems that
/// keepalives miss:
///
/// * The connection stalls before authentication. russh's client sends no keepalives in that phase.
/// * A write blocks.
fn inactivity(keepalive: Duration, keepalive_max: usize) -> Duration {
    keepalive * u32::try_from(keepalive_max + 2).unwrap_or(u32::MAX)
}

/// The key exchange algorithms: a post-quantum algorithm first, and then widely supported ones. The
/// last four entries are extension markers. They let clients learn which signature algorithms are
/// accepted, and enable strict key exchange, which stops an attacker from deleting messages at the
/// start of a connection.
const KEX: &[kex::Name] = &[
    kex::MLKEM768X25519_SHA256,
    kex::CURVE25519,
    kex::CURVE25519_PRE_RFC_8731,
    kex::ECDH_SHA2_NISTP256,
    kex::EXTENSION_SUPPORT_AS_CLIENT,
    kex::EXTENSION_SUPPORT_AS_SERVER,
    kex::EXTENSION_OPENSSH_STRICT_KEX_AS_CLIENT,
    kex::EXTENSION_OPENSSH_STRICT_KEX_AS_SERVER,
];

/// The supported ciphers, all of which are AEAD ciphers. SSH selects the first cipher in the
/// client's list that the server supports. AES-128-GCM is first because, with hardware support, it
/// is three times as fast as ChaCha20.
const CIPHERS: &[cipher::Name] =
    &[cipher::AES_128_GCM, cipher::AES_256_GCM, cipher::CHACHA20_POLY1305];

/// AEAD ciphers need no MAC, but some clients fail unless both sides have a MAC in common.
const MACS: &[mac::Name] = &[mac::HMAC_SHA256_ETM, mac::HMAC_SHA512_ETM];

/// Compression is disabled. In the past, SSH compression has allowed decompression bombs before
/// authentication. The cluster's traffic would barely compress anyway.
const COMPRESSION: &[compression::Name] = &[compression::NONE];

fn preferred(key: Vec<Algorithm>, host_key_certificates: Vec<Algorithm>) -> Preferred {
    Preferred {
        kex: Cow::Borrowed(KEX),
        key: Cow::Owned(key),
        host_key_certificates: Cow::Owned(host_key_certificates),
        cipher: Cow::Borrowed(CIPHERS),
        mac: Cow::Borrowed(MACS),
        compression: Cow::Borrowed(COMPRESSION),
    }
}

impl Settings {
    /// Returns the russh configuration for one accepted connection, with the node's current keys.
    pub fn server(&self, keys: &NodeKeys) -> server::Config {
        let mut config = server::Config::default();
        config.server_id = ssh_id();
        config.methods = MethodSet::from(&[MethodKind::PublicKey][..]);
        config.auth_rejection_time = self.refusal_delay;
        // OpenSSH always tries the `none` method first, so delaying that rejection would delay
        // every command.
        config.auth_rejection_time_initial = Some(Duration::ZERO);
        config.keys = vec![(*keys.host_key).clone()];
        config.certificates = vec![keys.host_certificate.clone()];
        config.limits = russh::Limits {
            rekey_write_limit: LISTENER_REKEY_BYTES,
            rekey_read_limit: LISTENER_REKEY_BYTES,
            rekey_time_limit: LISTENER_REKEY_TIME,
        };
        config.window_size = WINDOW_BYTES;
        config.maximum_packet_size = PACKET_BYTES;
        // russh's channel queues are unused, because the callbacks consume the data without
        // waiting.
        config.channel_buffer_size = 1;
        // `connection.rs` enforces `channels_max` and logs refusals. russh's limit is higher,
        // because it also counts channels whose session has finished but that are not yet closed.
        config.max_channels = config.max_channels.max(self.channels_max.saturating_mul(2));
        // Keep this russh queue small. Each task that writes to the connection limits how many
        // bytes it buffers, but data that has moved into this shared queue is not covered by those
        // limits.
        config.event_buffer_size = 16;
        config.preferred = preferred(PERSON_SIGNATURES.to_vec(), Vec::new());
        config.max_auth_attempts = self.auth_attempts_max + ATTEMPTS_WITHOUT_KEY;
        // Disable russh's own timers. The kernel detects dead clients (see `keepalive.rs`), and the
        // login has a separate deadline.
        config.inactivity_timeout = None;
        config.keepalive_interval = None;
        config.keepalive_max = 0;
        // russh applies this option only in its own accept loop, which the node does not use. The
        // node's accept loop therefore sets `TCP_NODELAY` on each socket.
        config.nodelay = true;
        config
    }

    /// Returns the russh configuration with which a node dials a peer.
    pub(super) fn peer(&self) -> client::Config {
        let mut config = self.dialler(self.peer_keepalive, vec![Algorithm::Ed25519], WINDOW_BYTES);
        config.client_id = SshId::Standard(Cow::Borrowed(PEER_VERSION_LINE));
        config
    }

    /// Returns the russh configuration with which a client program dials a node.
    pub(super) fn client(&self) -> client::Config {
        self.dialler(self.client_keepalive, vec![Algorithm::Ed25519], CLIENT_WINDOW_BYTES)
    }

    fn dialler(
        &self,
        keepalive: Duration,
        host_keys: Vec<Algorithm>,
        window_size: u32,
    ) -> client::Config {
        let mut config = client::Config::default();
        config.client_id = ssh_id();
        config.limits = russh::Limits::new(self.rekey_bytes, self.rekey_bytes, REKEY_TIME);
        config.window_size = window_size;
        config.maximum_packet_size = PACKET_BYTES;
        config.channel_buffer_size = OUTPUT_MESSAGES_MAX;
        // The handshake may agree on a plain host key, but `verify_host` accepts only certificates.
        config.preferred = preferred(host_keys.clone(), host_keys);
        config.inactivity_timeout = Some(inactivity(keepalive, self.keepalive_max));
        config.keepalive_interval = Some(keepalive);
        config.keepalive_max = self.keepalive_max;
        config.nodelay = true;
        config
    }
}

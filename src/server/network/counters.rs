//! Monotonic counters of network events.
//!
//! They are plain atomics that are read when metrics are published. Only one counter affects the
//! node's behaviour: the consensus code uses the number of bytes received from a peer to monitor
//! the link to that peer.

use super::login_faults::LoginFaults;
use crate::telemetry::labelled::Labelled;
use crate::telemetry::metrics::Metrics;
use paxos_ssh_interface::transport::pki::refusal::Refusal;
use paxos_ssh_interface::transport::socket::Meter;
use prometheus_client::metrics::counter::Counter as Handle;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A monotonic counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Returns the current value.
    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub(super) fn increment(&self) {
        self.add(1);
    }
}

macro_rules! counters {
    ($($(#[doc = $help:literal])+ $name:ident,)+) => {
        /// All counters of one node's transport.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($(#[doc = $help])+ pub $name: Counter,)+
            /// The counters that have a Prometheus label.
            pub(super) labelled: LabelledCounters,
            pub login_faults: LoginFaults,
        }

        impl Counters {
            /// Returns the name, help text and value of each counter. The help text is the
            /// counter's doc comment without its leading space.
            pub fn all(&self) -> Vec<(&'static str, &'static str, u64)> {
                vec![$((stringify!($name), concat!($($help),+).trim_start(), self.$name.value()),)+]
            }
        }
    };
}

counters! {
    /// Connections accepted.
    accepted,
    /// Failures to accept a connection, such as running out of file descriptors.
    accept_errors,
    /// Connections that authenticated.
    authenticated,
    /// Keys and certificates that were refused.
    refused_keys,
    /// Connections from members that were accepted although their certificate had expired.
    overdue_members,
    /// Connections closed because the remote key or certificate is revoked or no longer trusted.
    disowned,
    /// Connections that closed before they authenticated.
    unauthenticated_ended,
    /// Connections closed because too many were unauthenticated, or authentication timed out.
    unauthenticated_cut,
    /// Connections closed immediately because the connection limit was reached.
    connections_refused,
    /// Unsupported requests from authenticated clients, such as forwarding or unknown subsystems.
    refused_requests,
    /// Channels closed because their client ignored flow control.
    stdin_overflows,
    /// Links from peers closed because of a protocol error.
    peer_protocol_errors,
    /// Gossip messages refused because a peer sent too many.
    gossip_refused,
    /// Frames received from peers.
    frames_received,
    /// Bytes of frames received from peers.
    bytes_received,
    /// Frames sent to peers.
    frames_sent,
    /// Bytes of frames sent to peers.
    bytes_sent,
    /// Frames dropped because a peer's queue was full.
    frames_dropped_full,
    /// Frames dropped because there was no link to the peer.
    frames_dropped_down,
    /// Links to peers that came up.
    links_up,
    /// Links to peers that went down.
    links_down,
    /// Failed attempts to connect to peers.
    dials_failed,
    /// Times that a link to a peer was rekeyed.
    rekeys,
}

impl Counters {
    /// Registers all counters with `metrics`.
    pub fn show_in(self: &Arc<Counters>, metrics: &Metrics) {
        let counted = Arc::clone(self);
        metrics.add_totals("ssh", move || counted.all());
        let LabelledCounters { refused, sent, received } = &self.labelled;
        metrics.register("ssh_logins_refused", "logins refused, by reason", refused.clone());
        metrics.register("peer_sent_bytes", "bytes sent to the member", sent.clone());
        metrics.register("peer_received_bytes", "bytes received from the member", received.clone());
    }

    /// Returns a meter for a connection with `peer`.
    pub(super) fn meter(self: &Arc<Counters>, peer: &str) -> Arc<dyn Meter> {
        Arc::new(Traffic {
            sent: self.labelled.sent.of(peer),
            received: self.labelled.received.of(peer),
            counters: Arc::clone(self),
        })
    }

    /// Counts a rejected key or certificate.
    pub(super) fn refuse_login(&self, why: &Refusal) {
        self.refused_keys.increment();
        self.labelled.refused.of(why.kind()).inc();
    }

    /// Sets the peers for which traffic metrics are exported.
    pub fn show_peers<'p>(&self, names: impl Iterator<Item = &'p str> + Clone) {
        self.labelled.sent.show(names.clone());
        self.labelled.received.show(names);
    }
}

/// The counters that are labelled by reason or by peer. See [`Counters::labelled`].
#[derive(Debug)]
pub(super) struct LabelledCounters {
    refused: Labelled,
    sent: Labelled,
    received: Labelled,
}

impl Default for LabelledCounters {
    fn default() -> LabelledCounters {
        LabelledCounters {
            refused: Labelled::new("reason", Refusal::KINDS),
            sent: Labelled::new("peer", []),
            received: Labelled::new("peer", []),
        }
    }
}

impl LabelledCounters {
    pub(super) fn received_from(&self, peer: &str) -> u64 {
        self.received.of(peer).get()
    }
}

/// Adds one connection's traffic to the counters for its peer.
#[derive(Debug)]
struct Traffic {
    sent: Handle,
    received: Handle,
    counters: Arc<Counters>,
}

impl Meter for Traffic {
    fn sent(&self, bytes: usize) {
        self.sent.inc_by(bytes as u64);
    }

    fn received(&self, bytes: usize) {
        self.received.inc_by(bytes as u64);
    }

    fn rekeyed(&self) {
        self.counters.rekeys.increment();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_texts_begin_with_a_word() {
        for (name, help, _) in Counters::default().all() {
            assert!(help.starts_with(|first: char| first.is_uppercase()), "{name}: {help:?}");
        }
    }
}

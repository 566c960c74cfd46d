//! Converts the node's settings to the form that the transport uses.

use crate::config::{Settings, SshSettings};
use paxos_ssh_interface::transport::settings::Settings as TransportSettings;

/// Returns the settings for the SSH server and for connections to peers.
pub(crate) fn transport(settings: &Settings) -> TransportSettings {
    let SshSettings {
        login_timeout,
        logins_max,
        logins_per_source_max,
        keys_per_login_max,
        refusal_delay,
        sessions_max,
        client_keepalive,
        client_timeout,
        peer_keepalive,
        peer_keepalives_max,
        dial_timeout,
        redial_pause,
        send_timeout,
        send_queue,
    } = settings.ssh;
    TransportSettings {
        login_grace: login_timeout,
        dial_timeout,
        unauthenticated_max: logins_max,
        unauthenticated_per_source_max: logins_per_source_max,
        connections_max: settings.connections_max,
        channels_max: sessions_max,
        auth_attempts_max: keys_per_login_max,
        refusal_delay,
        outbox_bytes_max: send_queue,
        send_timeout,
        client_keepalive,
        client_silence_max: client_timeout,
        peer_keepalive,
        keepalive_max: peer_keepalives_max,
        redial_min: redial_pause.min,
        redial_max: redial_pause.max,
        // The remaining fields are not configurable. They hold russh's buffer sizes and the
        // re-keying threshold.
        ..TransportSettings::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients and tests use the transport's defaults directly, so the node's defaults must match.
    #[test]
    fn the_defaults_are_those_of_the_transport() {
        let ours = format!("{:?}", transport(&Settings::default()));
        assert_eq!(ours, format!("{:?}", TransportSettings::default()));
    }
}

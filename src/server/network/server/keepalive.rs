//! Configures TCP keepalives to detect dead clients.
//!
//! russh's SSH keepalives are unsuitable, because they start before authentication, and OpenSSH
//! exits if it receives one while authenticating. A user who is slow to enter a passphrase would be
//! disconnected. TCP keepalives are invisible to SSH, and the client's kernel responds to them even
//! while the client process is suspended.

use paxos_ssh_interface::transport::settings::Settings;
use rustix::net::sockopt;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

/// The smallest keepalive interval that kernels accept.
const SECOND: Duration = Duration::from_secs(1);

/// The largest number of keepalive probes that Linux accepts. Capping the number does not shorten a
/// long timeout, because Linux ignores the number of probes when `TCP_USER_TIMEOUT` is set.
const PROBES_MAX: u32 = 127;

/// Makes the kernel close the connection if the client is unresponsive for
/// [`Settings::client_silence_max`]. A client is unresponsive if its host acknowledges no packets,
/// or if it stops reading while data is waiting for it.
pub(super) fn configure(socket: &impl AsFd, settings: &Settings) -> io::Result<()> {
    let every = settings.client_keepalive.max(SECOND);
    let silence = settings.client_silence_max.max(every * 2);
    // The first interval is the idle time before the first probe.
    let probes = silence.as_secs() / every.as_secs() - 1;
    sockopt::set_tcp_keepidle(socket, every)?;
    sockopt::set_tcp_keepintvl(socket, every)?;
    sockopt::set_tcp_keepcnt(socket, u32::try_from(probes).unwrap_or(u32::MAX).min(PROBES_MAX))?;
    sockopt::set_socket_keepalive(socket, true)?;
    // Keepalives cover only an idle connection. If sent data is unacknowledged, the kernel
    // retransmits it instead, by default for about 15 minutes. `TCP_USER_TIMEOUT` shortens that
    // time, but exists only on Linux.
    #[cfg(target_os = "linux")]
    {
        let silence = u32::try_from(silence.as_millis()).unwrap_or(u32::MAX);
        sockopt::set_tcp_user_timeout(socket, silence)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn all_keepalive_options_are_set() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        configure(&socket, &Settings::default()).unwrap();
        assert!(sockopt::socket_keepalive(&socket).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&socket).unwrap(), Duration::from_secs(15));
        assert_eq!(sockopt::tcp_keepintvl(&socket).unwrap(), Duration::from_secs(15));
        assert_eq!(sockopt::tcp_keepcnt(&socket).unwrap(), 7);
        #[cfg(target_os = "linux")]
        assert_eq!(sockopt::tcp_user_timeout(&socket).unwrap(), 120_000);
    }

    #[test]
    fn every_timeout_that_can_be_set_has_keepalives() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        for (every, silence) in [(15, 3600_u32), (1, 129), (1, 86_400), (3600, 86_400), (1, 2)] {
            let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let settings = Settings {
                client_keepalive: Duration::from_secs(every),
                client_silence_max: Duration::from_secs(silence.into()),
                ..Settings::default()
            };
            configure(&socket, &settings).unwrap();
            assert!(sockopt::socket_keepalive(&socket).unwrap());
            #[cfg(target_os = "linux")]
            assert_eq!(sockopt::tcp_user_timeout(&socket).unwrap(), silence * 1000);
        }
    }
}

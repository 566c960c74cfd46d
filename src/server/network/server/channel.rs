//! The state of one channel of an accepted connection, and backpressure on its input. Without
//! backpressure, the server would have to abort a `batch` command whose input is a large file.
//!
//! An SSH server normally slows a client down by not extending the channel's flow-control window.
//! That is not possible here. The server bypasses russh's per-channel queue (see
//! [`super::connection`]), so russh extends the window as soon as data arrives. However, after each
//! extension, russh asks the server's connection handler for the window size to use next time. That
//! size applies to all channels of the connection.
//!
//! While any channel has too much unread input, the handler returns [`TRICKLE_WINDOW`], which is
//! two bytes. Each time the client has sent two more bytes, russh asks the handler again. This
//! gives the handler the chance to restore the full window once the input has been read.
//!
//! The server also pauses between socket reads, so that the client sends only a few hundred of
//! these tiny packets per second. The connection's other channels keep working, although their
//! input may be slowed too. The buffered input never exceeds twice the full window size.

use super::session::Lifecycle;
use super::session::Variables;
use super::stdin::StdinFeed;
use super::terminal::{Keyboard, Terminal};
use crate::network::peers::inbound::Link;
use paxos_ssh_interface::transport::socket::{LOW_MEMORY_PAUSE, THROTTLE_PAUSE};
use russh::ChannelWriteHalf;
use russh::server::Msg;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The exit status of a session that is aborted because its client ignored flow control. The `busy`
/// error uses the same status.
pub(super) const EXIT_OVERFLOW: u32 = 75;

/// The window size during backpressure. russh extends a window when less than half of it remains.
/// With a size of 1, half would round down to 0, and the window would never be extended again.
pub(super) const TRICKLE_WINDOW: u32 = 2;

pub(super) struct ServerChannel {
    /// The channel's write half, until a session or a link takes it.
    pub write: Option<ChannelWriteHalf<Msg>>,
    pub terminal: Option<Terminal>,
    pub variables: Variables,
    /// Wakes the writer when the client extends the window. See [`super::window_reserve`].
    pub granted: Option<Arc<Notify>>,
    pub purpose: Purpose,
}

pub(super) enum Purpose {
    /// The channel is open, but the client has not requested a command or subsystem yet.
    Idle,
    /// The channel runs a client's command or subsystem.
    Session { stdin: StdinFeed, life: Lifecycle, keyboard: Option<Keyboard> },
    /// The channel carries frames from another node.
    Link(Link),
}

impl ServerChannel {
    /// Returns how long to pause after each socket read. This is zero unless the channel needs
    /// backpressure.
    #[inline]
    pub(super) fn pause(&self) -> Duration {
        match &self.purpose {
            Purpose::Session { stdin, life, .. } if stdin.needs_backpressure() => {
                // Pause longer if the client's memory budget is also under pressure.
                if life.holder.has_backpressure() { LOW_MEMORY_PAUSE } else { THROTTLE_PAUSE }
            }
            Purpose::Link(link) => link.pause(),
            Purpose::Session { .. } | Purpose::Idle => Duration::ZERO,
        }
    }
}

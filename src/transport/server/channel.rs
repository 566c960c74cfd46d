//! One channel of an accepted connection, and how a client that sends too fast is held back.
//!
//! russh's queue for a channel is not used (see [`super::connection`]), so russh grants new window
//! as soon as data arrives. But it asks what the window should be, once per grant and for the whole
//! connection, and the answer holds for the grant after. While any channel's input is clogged, the
//! answer is [`TRICKLE_WINDOW`] bytes: the client may send two bytes, which arrive, which makes
//! russh ask again. Slowing the socket's reads makes that a few hundred small packets a second, the
//! other channels go on, and no more than two windows ever wait. Without it a `batch` fed by a
//! large file would have to be cut off.

use super::session::Life;
use super::stdin::StdinFeed;
use super::terminal::{Keyboard, Terminal};
use crate::transport::peers::inbound::Link;
use crate::transport::socket::{BRAKE_PAUSE, TIGHT_BRAKE_PAUSE};
use russh::ChannelWriteHalf;
use russh::server::Msg;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Exit status of a session whose client ignored flow control; what `busy` means in the command
/// grammar.
pub(super) const EXIT_OVERFLOW: u32 = 75;

/// Window while input is clogged: the least for which russh still asks again (it grants when less
/// than half is left).
pub(super) const TRICKLE_WINDOW: u32 = 2;

pub(super) struct GuestChannel {
    pub write: Option<ChannelWriteHalf<Msg>>,
    pub terminal: Option<Terminal>,
    /// Whether the client has sent the variable `NO_COLOR`.
    pub no_color: bool,
    /// Wakes the writer when the client grants window; see [`super::window_reserve`].
    pub granted: Option<Arc<Notify>>,
    pub purpose: Purpose,
}

pub(super) enum Purpose {
    /// Opened, nothing asked for yet.
    Idle,
    /// A request, and the session that answers it.
    Session { stdin: StdinFeed, life: Life, keyboard: Option<Keyboard> },
    /// Frames of a peer.
    Link(Link),
}

impl GuestChannel {
    /// Time to leave the client unread after each read; none unless it must be held back.
    pub(super) fn pause(&self) -> Duration {
        match &self.purpose {
            Purpose::Session { stdin, life, .. } if stdin.is_clogged() => {
                if life.holder.is_tight() { TIGHT_BRAKE_PAUSE } else { BRAKE_PAUSE }
            }
            Purpose::Link(link) => link.pause(),
            Purpose::Session { .. } | Purpose::Idle => Duration::ZERO,
        }
    }
}

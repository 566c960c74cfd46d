//! Closes the sessions of a client that has lost its access, for example through a revocation.
//!
//! A *live view* is a full-screen command such as `paxos top`, which switches the user's terminal
//! to the alternate screen. Simply aborting the connection would leave the terminal on that screen,
//! with no explanation. The server therefore first sends each live view a terminal reset and an
//! error message. The connection stays open briefly for this purpose, but serves no further
//! requests.

use super::session::Lifecycle;
use super::stdin::RawMode;
use paxos_ssh_interface::command::show::answer::render_failure;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use russh::ChannelId;
use russh::server::Handle;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// The time allowed for sending the error message, and for the client to display it, before the
/// connection is aborted.
const MESSAGE_TIMEOUT: Duration = Duration::from_millis(300);

/// Resets the colours and returns to the normal screen.
const RESET_SCREEN: &[u8] = b"\x1b[0m\x1b[?1049l";

struct Open {
    id: ChannelId,
    life: Lifecycle,
    /// A session in raw terminal mode is taken to be a live view.
    mode: RawMode,
}

#[derive(Default)]
struct State {
    open: Vec<Open>,
    handle: Option<Handle>,
    is_dismissed: bool,
}

/// The sessions of one connection.
#[derive(Default)]
pub(super) struct OpenSessions(Mutex<State>);

impl OpenSessions {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder of this lock panics")
    }

    /// Registers a session. Returns `false` if the connection's sessions have already been closed,
    /// in which case the new session must not start.
    pub(super) fn enter(
        &self,
        id: ChannelId,
        life: &Lifecycle,
        mode: RawMode,
        handle: Handle,
    ) -> bool {
        let mut state = self.lock();
        state.open.retain(|open| !open.life.is_closed());
        state.open.push(Open { id, life: life.clone(), mode });
        state.handle = Some(handle);
        !state.is_dismissed
    }

    /// Closes all sessions, and returns the channels that were showing a live view.
    pub(super) fn close(&self) -> Vec<ChannelId> {
        let mut state = self.lock();
        state.is_dismissed = true;
        let views = state.open.iter().filter(|open| !open.life.is_closed() && open.mode.is_set());
        let views = views.map(|open| open.id).collect();
        state.open.drain(..).for_each(|open| open.life.close());
        views
    }

    /// Closes all sessions and sends the reason `why` to live views. The caller may abort the
    /// connection once this returns.
    pub(super) async fn dismiss(&self, why: &str) {
        let views = self.close();
        let Some(handle) = self.lock().handle.take() else { return };
        if views.is_empty() {
            return;
        }
        let message = format!("this node no longer trusts your key: {why}");
        let failure = Failure::new(Code::Denied, message, "ask the operator for a new key");
        let reason = super::terminal::to_screen(render_failure(&failure, Format::Table));
        let output = [RESET_SCREEN, &reason].concat();
        let sending = async {
            // Errors are ignored, because the connection is about to be aborted anyway.
            for id in views {
                let _ = handle.data(id, output.clone()).await;
                let _ = handle.exit_status_request(id, Code::Denied.exit().into()).await;
                let _ = handle.eof(id).await;
                let _ = handle.close(id).await;
            }
            // Wait for the full timeout, so that the client has time to display the message.
            std::future::pending::<()>().await;
        };
        let _ = tokio::time::timeout(MESSAGE_TIMEOUT, sending).await;
    }
}

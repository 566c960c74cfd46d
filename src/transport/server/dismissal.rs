//! Ends the sessions of a client that is no longer trusted.
//!
//! Its connection is cut. That would leave the terminal of a live view on the alternate screen,
//! without a reason, so such a session gets last words first. No session is served meanwhile.

use super::session::Life;
use super::stdin::RawMode;
use crate::wire::error::{Code, Failure};
use crate::wire::show::answer::render_failure;
use crate::wire::words::request::Format;
use russh::ChannelId;
use russh::server::Handle;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// For the last words to be sent, and for the client to show them before it sees the cut.
const LAST_WORDS_TIME: Duration = Duration::from_millis(300);

/// Resets the colours and returns to the normal screen.
const RESET_SCREEN: &[u8] = b"\x1b[0m\x1b[?1049l";

struct Open {
    id: ChannelId,
    life: Life,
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
pub(super) struct Sessions(Mutex<State>);

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder of this lock panics")
    }

    /// False if the client was dismissed: then the session must not start.
    pub(super) fn enter(&self, id: ChannelId, life: &Life, mode: RawMode, handle: Handle) -> bool {
        let mut state = self.lock();
        state.open.retain(|open| !open.life.is_closed());
        state.open.push(Open { id, life: life.clone(), mode });
        state.handle = Some(handle);
        !state.is_dismissed
    }

    /// Ends all. Answers the channels that had a live view.
    pub(super) fn close(&self) -> Vec<ChannelId> {
        let mut state = self.lock();
        state.is_dismissed = true;
        let views = state.open.iter().filter(|open| !open.life.is_closed() && open.mode.is_set());
        let views = views.map(|open| open.id).collect();
        state.open.drain(..).for_each(|open| open.life.close());
        views
    }

    /// Ends all, and returns when the connection may be cut.
    pub(super) async fn dismiss(&self, why: &str) {
        let views = self.close();
        let Some(handle) = self.lock().handle.take().filter(|_| !views.is_empty()) else { return };
        let message = format!("this node no longer trusts your key: {why}");
        let failure = Failure::new(Code::Denied, message, "ask the operator for a new one");
        let reason = super::terminal::to_screen(render_failure(&failure, Format::Table));
        let words = [RESET_SCREEN, &reason].concat();
        let saying = async {
            for id in views {
                let _gone = handle.data(id, words.clone()).await;
                let _gone = handle.exit_status_request(id, Code::Denied.exit().into()).await;
                let _gone = handle.eof(id).await;
                let _gone = handle.close(id).await;
            }
            std::future::pending::<()>().await;
        };
        let _time_is_up = tokio::time::timeout(LAST_WORDS_TIME, saying).await;
    }
}

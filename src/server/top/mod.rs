//! `paxos top`: a live view of a cluster in a terminal.
//!
//! This code runs either inside a node, for `ssh -t node paxos top`, or in the local binaries. The
//! two cases differ only in their implementations of [`Source`] and [`Screen`].
//!
//! * [`report`] defines the data for one frame. [`load`] computes rates and percentiles from
//!   successive reports.
//! * [`view`] holds the UI state, [`keyboard`] decodes key presses, and [`selection`] sorts the
//!   rows.
//! * [`frame`] draws the screen by calling [`overview`], [`tabs`] and [`detail`]. These use
//!   [`grid`] for tables and [`shorten`] to fit text.
//! * [`paint`] converts a drawn frame to terminal output.
//!
//! Invariant: stored keys, values and names can never inject control sequences into the terminal.

mod detail;
mod frame;
mod grid;
mod keyboard;
mod load;
mod overview;
mod paint;
pub mod report;
mod selection;
mod shorten;
mod tabs;
#[cfg(test)]
mod tests;
mod view;

use bytes::Bytes;
use futures::future::{Either, maybe_done, select};
use paint::Painter;
use paxos_ssh_interface::command::words::top::{Tab, TopQuery};
use paxos_ssh_interface::wire::error::{Code, Failure};
use report::Report;
use std::time::Duration;
use view::{Next, View};

/// The interval between data refreshes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum interval between frames, however fast key presses arrive.
const FRAME_PAUSE: Duration = Duration::from_millis(20);

/// Switches to the alternate screen. The cursor is deliberately left visible, because a hidden
/// cursor would stay hidden if the node that runs `top` were killed.
const ENTER: &[u8] = b"\x1b[?1049h";

/// Resets the colours and returns to the normal screen.
const LEAVE: &[u8] = b"\x1b[0m\x1b[?1049l";

/// Provides the data to display.
#[expect(async_fn_in_trait, reason = "no generic caller needs its futures to be `Send`")]
pub trait Source {
    /// Fetches the data for one frame. Implementations must enforce their own timeout and be
    /// cancel-safe.
    async fn report(&self, query: &TopQuery) -> Result<Report, Failure>;
}

/// An input event from the terminal.
pub enum Input {
    Keys(Bytes),
    Resized,
    /// The view must exit with the given status or error.
    End(Result<u8, Failure>),
}

/// A terminal in raw mode.
#[expect(async_fn_in_trait, reason = "no generic caller needs its futures to be `Send`")]
pub trait Screen {
    /// Returns the numbers of columns and rows, or 0 if they are unknown.
    fn size(&self) -> (u32, u32);

    /// Waits for the next input event. This method is cancel-safe.
    async fn input(&mut self) -> Input;

    /// Writes to the terminal. Returns false if the terminal has been closed.
    async fn write(&mut self, bytes: Bytes) -> bool;

    /// Runs the drawing closure `work`. Returns `None` if the closure could not be run.
    async fn draw<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T>;
}

/// Returns whether a terminal with this `TERM` value supports cursor movement.
pub fn can_show(term: &str) -> bool {
    term != "dumb"
}

/// Shows the live view until the user quits, and returns the exit status.
pub async fn show<S: Screen>(
    source: &impl Source,
    query: TopQuery,
    screen: &mut S,
) -> Result<u8, Failure> {
    let view = View::new(source.report(&query).await?, query);
    screen.write(Bytes::from_static(ENTER)).await;
    let ended = event_loop(source, view, screen).await;
    screen.write(Bytes::from_static(LEAVE)).await;
    ended
}

async fn event_loop<S: Screen>(
    source: &impl Source,
    mut view: View,
    screen: &mut S,
) -> Result<u8, Failure> {
    let fetch = |query: TopQuery, after: Duration| {
        Box::pin(maybe_done(async move {
            tokio::time::sleep(after).await;
            source.report(&query).await
        }))
    };
    let mut painter = Painter::default();
    let mut requested = view.query.clone();
    let mut next = fetch(requested.clone(), REFRESH_INTERVAL);
    loop {
        // Keep polling `next`, which fetches the next report, while the frame is written. Other
        // `top` sessions on the node may be waiting for the same fetch, so a slow terminal must not
        // pause it.
        let painted = match select(Box::pin(send_frame(screen, painter, view)), &mut next).await {
            Either::Left((painted, _)) => painted,
            Either::Right(((), painting)) => painting.await,
        };
        // `send_frame` moves the painter and the view into the drawing closure, and returns them.
        let Some(returned) = painted? else { return Ok(0) };
        (painter, view) = returned;

        tokio::select! {
            () = &mut next => {
                match next.as_mut().take_output().expect("the future has completed") {
                    // The client's SSH key was rejected, for example after a revocation. Do not
                    // retry.
                    Err(failure) if failure.code == Code::Denied => {
                        let what = "your key is no longer accepted and may have been revoked";
                        let message = format!("{what}: {}", failure.message);
                        return Err(failure.with_message(message));
                    }
                    report => view.update(report),
                }
                next = fetch(requested.clone(), REFRESH_INTERVAL);
            }
            input = screen.input() => match input {
                Input::End(ended) => return ended,
                Input::Resized => painter = Painter::default(),
                Input::Keys(keys) => match view.press_all(&keys) {
                    Next::Quit => return Ok(0),
                    Next::Redraw => painter = Painter::default(),
                    Next::Continue => {}
                },
            },
        }
        if view.query != requested {
            requested = view.query.clone();
            next = fetch(requested.clone(), Duration::ZERO);
        }
    }
}

/// Draws and sends one frame. Returns `None` if the terminal has been closed.
async fn send_frame<S: Screen>(
    screen: &mut S,
    mut painter: Painter,
    mut view: View,
) -> Result<Option<(Painter, View)>, Failure> {
    let size = screen.size();
    let drawn = S::draw(move || (painter.changes(&mut view, size), painter, view)).await;
    let (changes, painter, view) = drawn.ok_or_else(cannot_draw)?;
    if !screen.write(changes.into()).await {
        return Ok(None);
    }
    tokio::time::sleep(FRAME_PAUSE).await;
    Ok(Some((painter, view)))
}

fn cannot_draw() -> Failure {
    let hint =
        paxos_hint!("check the machine's load and its limit on threads, or use {}", "status");
    Failure::new(Code::Internal, "cannot draw the view", hint)
}

/// Fetches a report, and fails if the node refused to provide the data for the requested tab.
async fn report_or_error(source: &impl Source, query: &TopQuery) -> Result<Report, Failure> {
    let mut report = source.report(query).await?;
    report.refused.take().map_or(Ok(report), Err)
}

/// Renders one frame as plain text. For the overview tab this takes a second, because request rates
/// are computed from two reports that are fetched a second apart.
pub async fn one_frame(source: &impl Source, query: TopQuery) -> Result<String, Failure> {
    let mut view = View::new(report_or_error(source, &query).await?, query);
    if view.query.tab == Tab::Overview {
        tokio::time::sleep(REFRESH_INTERVAL).await;
        view.update(Ok(report_or_error(source, &view.query).await?));
    }
    Ok(paint::printed(&mut view))
}

/// Returns the data for one frame as a line of JSON. If the tab's data is unavailable, the
/// `refused` field contains the error.
pub async fn json(source: &impl Source, query: &TopQuery) -> Result<String, Failure> {
    #[derive(serde::Serialize)]
    struct JsonOutput {
        ok: bool,
        #[serde(flatten)]
        report: Report,
    }
    let output = JsonOutput { ok: true, report: source.report(query).await? };
    Ok(serde_json::to_string(&output).expect("a report always serializes") + "\n")
}

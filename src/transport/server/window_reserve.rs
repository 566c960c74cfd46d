//! Detects that the process reading an OpenSSH client's output has exited, for example when the
//! user quits a pager.
//!
//! OpenSSH reports this only to servers that identify themselves as OpenSSH (`chan_send_eow2` in
//! its `nchan.c`), so this server has to infer it from the SSH window. After the reader exits, the
//! client discards output in two ways:
//!
//! * Output that was already buffered is discarded without a window adjustment. A server that has
//!   used the whole window would therefore wait forever.
//! * Output that arrives later is discarded, and its window space is returned to the server
//!   (`channel_input_data` in `channels.c`).
//!
//! The server therefore keeps the end of the window (half a packet) in reserve. When only the
//! reserve is left, the server sends single bytes of output as *probes*. If the reader has only
//! paused, the client buffers each probe and the window shrinks. If the reader has exited, the
//! client restores the window after each probe.

use russh::ChannelWriteHalf;
use russh::server::Msg;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The interval between probes. At this rate the 16 KiB reserve lasts about two hours, after which
/// the session is closed.
const PROBE_EVERY: Duration = Duration::from_millis(500);

/// If only the reserve has been left for this long, the server sends one early byte, before the
/// regular probes start. A client whose reader has exited only returns window space when another
/// packet arrives, and the early byte provides that packet. Without it, the output would stall
/// until the next probe after each full window.
const PROMPT_AFTER: Duration = Duration::from_millis(10);

/// The number of probes after which the window is compared with its earlier size. An unchanged
/// window means that the reader has exited. A reader that had resumed would have enlarged the
/// window by at least one pipe page.
const PROBES_COMPARED: u32 = 6;

/// The window counts as unchanged if it differs by at most this many bytes. The adjustments for the
/// latest probes may still be missing, because OpenSSH only sends them with its next packet.
const PROBES_LATE: usize = 2;

/// Returns whether the client is OpenSSH. Other clients get no reserve, because they might not
/// extend the window until it is exhausted.
pub(super) fn is_needed_for(version_line: &[u8]) -> bool {
    version_line.starts_with(b"SSH-2.0-OpenSSH")
}

/// The part of a channel's window that is kept back for a probe.
pub(super) struct WindowReserve {
    granted: Arc<Notify>,
    /// The client's maximum packet size, or 0 before the first write.
    packet: usize,
    /// The window size before the current series of probes, and the number of probes sent since.
    probed: Option<(usize, u32)>,
    /// Whether the early byte (see `PROMPT_AFTER`) has been sent since the window ran out.
    has_prompted: bool,
}

impl WindowReserve {
    pub(super) fn new(granted: Arc<Notify>) -> WindowReserve {
        WindowReserve { granted, packet: 0, probed: None, has_prompted: false }
    }

    /// Returns whether a series of probes is in progress. No other writer may use the window during
    /// that time.
    pub(super) fn is_probing(&self) -> bool {
        self.probed.is_some()
    }

    /// Waits until output may be sent, and returns the allowed number of bytes. Returns `None` if
    /// the reader has exited or the reserve is used up.
    pub(super) async fn room(&mut self, write: &ChannelWriteHalf<Msg>) -> Option<usize> {
        let mut probe_at =
            Instant::now() + if self.has_prompted { PROBE_EVERY } else { PROMPT_AFTER };
        loop {
            // russh reports the available window capped at the maximum packet size.
            let window = write.writable_packet_size().await;
            self.packet = self.packet.max(window);
            if window == self.packet {
                (self.probed, self.has_prompted) = (None, false);
                return Some((window / 2).max(1));
            }
            if timeout_at(probe_at, self.granted.notified()).await.is_err() {
                if !std::mem::replace(&mut self.has_prompted, true) {
                    if window > 0 {
                        return Some(1);
                    }
                    probe_at += PROBE_EVERY;
                    continue;
                }
                let (before, sent) = self.probed.unwrap_or((window, 0));
                let is_due = sent == PROBES_COMPARED;
                self.probed = Some(if is_due { (window, 1) } else { (before, sent + 1) });
                let is_gone = is_due && window.abs_diff(before) <= PROBES_LATE;
                return (window > 0 && !is_gone).then_some(1);
            }
        }
    }
}

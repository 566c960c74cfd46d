//! Detects that the process reading an OpenSSH client's output has exited. For example, in
//! `ssh node paxos logs | less`, this *reader* is `less`.
//!
//! OpenSSH reports the reader's exit only to servers that identify themselves as OpenSSH
//! (`chan_send_eow2` in its `nchan.c`). This server has to infer it from the SSH flow-control
//! window. After the reader exits, the client discards all output:
//!
//! * For output that it had already buffered, the client sends no window adjustment. A server that
//!   has used the whole window would therefore wait forever.
//! * For output that arrives later, the client does send a window adjustment (`channel_input_data`
//!   in `channels.c`).
//!
//! The server therefore leaves part of the window unused. This *reserve* is half the maximum packet
//! size. When only the reserve is left, the server sends the output one byte at a time, and each
//! byte acts as a *probe*. If the reader has only paused, the client buffers each probe and the
//! window shrinks. If the reader has exited, the client discards each probe and adjusts the window,
//! so the window keeps its size.

use russh::ChannelWriteHalf;
use russh::server::Msg;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The interval between probes. At this rate the 16 KiB reserve lasts about two hours, after which
/// the session is closed.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Once only the reserve is left, the server waits this long and then sends one *early byte*,
/// before the regular probes start.
///
/// If the reader has exited, the client may have a window adjustment pending, which it sends only
/// when the next packet arrives. The early byte is that packet. Without it, the output would stall
/// for `PROBE_INTERVAL` each time the window ran down to the reserve.
const PROMPT_AFTER: Duration = Duration::from_millis(10);

/// After this many probes, the window is compared with its size before the probes:
///
/// * If it has shrunk, the reader is still paused.
/// * If it is unchanged, the reader has exited.
/// * If it has grown, the reader has resumed. Reading frees at least one memory page of the pipe,
///   which is far more than the probes have used.
const PROBES_COMPARED: u32 = 6;

/// The window counts as unchanged if it differs by at most this many bytes. This tolerance is
/// needed because OpenSSH delays a window adjustment until its next packet, so the adjustments for
/// the latest probes may not have arrived yet.
const PROBES_LATE: usize = 2;

/// Returns whether the client is OpenSSH. The server keeps no reserve for other clients. They might
/// extend the window only when it is completely used up, so a reserve could stall their output.
pub(super) fn is_needed_for(version_line: &[u8]) -> bool {
    version_line.starts_with(b"SSH-2.0-OpenSSH")
}

/// The part of a channel's window that is kept back for a probe.
pub(super) struct WindowReserve {
    /// Notified when the client extends the window.
    granted: Arc<Notify>,
    /// The client's maximum packet size, or 0 before the first write.
    packet: usize,
    /// The window size before the current series of probes, and the number of probes sent since.
    probed: Option<(usize, u32)>,
    /// Whether the early byte (see `PROMPT_AFTER`) has been sent since the window ran down to the
    /// reserve.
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
    pub(super) async fn capacity(&mut self, write: &ChannelWriteHalf<Msg>) -> Option<usize> {
        let mut probe_at =
            Instant::now() + if self.has_prompted { PROBE_INTERVAL } else { PROMPT_AFTER };
        loop {
            // russh reports the available window capped at the maximum packet size.
            let window = write.writable_packet_size().await;
            self.packet = self.packet.max(window);
            // A whole packet fits. Use at most half of it, which leaves the reserve.
            if window == self.packet {
                self.probed = None;
                self.has_prompted = false;
                return Some((window / 2).max(1));
            }
            if timeout_at(probe_at, self.granted.notified()).await.is_err() {
                // The window was not extended in time. The first such timeout sends the early byte.
                if !std::mem::replace(&mut self.has_prompted, true) {
                    if window > 0 {
                        return Some(1);
                    }
                    probe_at += PROBE_INTERVAL;
                    continue;
                }
                // Each later timeout sends a probe; see `PROBES_COMPARED`.
                let (before, sent) = self.probed.unwrap_or((window, 0));
                let is_due = sent == PROBES_COMPARED;
                self.probed = Some(if is_due { (window, 1) } else { (before, sent + 1) });
                let is_gone = is_due && window.abs_diff(before) <= PROBES_LATE;
                return (window > 0 && !is_gone).then_some(1);
            }
        }
    }
}

//! Detects that the reader of an OpenSSH client's output is gone, as after `q` in a pager.
//!
//! OpenSSH reports that only to servers that call themselves OpenSSH (`chan_send_eow2` in its
//! `nchan.c`). It drops the output that it holds and never grants that part of the window again, so
//! a server that has used the whole window waits for ever. But it returns the window of all later
//! data at once (`channel_input_data` in `channels.c`).
//!
//! So the last half packet of the window is kept back, and sent byte by byte. A client whose reader
//! only pauses keeps these bytes; one whose reader is gone returns each of them.

use russh::ChannelWriteHalf;
use russh::server::Msg;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// At this pace the reserve of 16 KiB lasts two hours. The session ends with it.
const PROBE_EVERY: Duration = Duration::from_millis(500);

/// The window is compared after so many probes. If all of them were returned and nothing else, the
/// reader is gone: one that continues frees at least a page of its pipe.
const PROBES_COMPARED: u32 = 6;

/// Probes that may be under way: OpenSSH sends an adjustment only with its next packet.
const PROBES_LATE: usize = 2;

/// Whether the client with this version line is OpenSSH. Others may grant window only when they
/// have none left.
pub(super) fn is_needed_for(version_line: &[u8]) -> bool {
    version_line.starts_with(b"SSH-2.0-OpenSSH")
}

/// The part of a channel's window that is kept back for a probe.
pub(super) struct WindowReserve {
    granted: Arc<Notify>,
    /// The client's largest packet; 0 before the first write.
    packet: usize,
    /// The window before the first probe of this series, and the probes since.
    probed: Option<(usize, u32)>,
}

impl WindowReserve {
    pub(super) fn new(granted: Arc<Notify>) -> WindowReserve {
        WindowReserve { granted, packet: 0, probed: None }
    }

    /// Whether it compares the window, which no other writer may use meanwhile.
    pub(super) fn is_probing(&self) -> bool {
        self.probed.is_some()
    }

    /// Waits until some bytes may be sent, and returns how many; none if the reader is gone.
    pub(super) async fn room(&mut self, write: &ChannelWriteHalf<Msg>) -> Option<usize> {
        let probe_at = Instant::now() + PROBE_EVERY;
        loop {
            // russh shows the window only up to the size of a packet.
            let window = write.writable_packet_size().await;
            self.packet = self.packet.max(window);
            if window == self.packet {
                self.probed = None;
                return Some((window / 2).max(1));
            }
            if timeout_at(probe_at, self.granted.notified()).await.is_err() {
                let (before, sent) = self.probed.unwrap_or((window, 0));
                let is_due = sent == PROBES_COMPARED;
                self.probed = Some(if is_due { (window, 1) } else { (before, sent + 1) });
                let is_gone = is_due && window.abs_diff(before) <= PROBES_LATE;
                return (window > 0 && !is_gone).then_some(1);
            }
        }
    }
}

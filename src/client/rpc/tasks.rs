//! The two tasks of an RPC channel. One writes the queued requests, and the other reads responses.

use super::{Receives, Sends, Shared};
use crate::rpc_error::RpcError;
use bytes::Bytes;
use paxos_ssh_interface::transport::client::ChannelEvent;
use paxos_ssh_interface::transport::shortcut::next_queued;
use paxos_ssh_interface::transport::when_woken::when_woken;
use paxos_ssh_interface::wire::frame::{FrameDecoder, FrameKind};
use paxos_ssh_interface::wire::rpc::{self, RequestFrame};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The writer combines requests into writes of about this many bytes.
const WRITE_BYTES: usize = 64 << 10;

pub(super) async fn write(
    sender: &mut impl Sends,
    (queue, mut requests): (mpsc::Sender<RequestFrame>, mpsc::Receiver<RequestFrame>),
    shared: &Shared,
) {
    let writing = async {
        while let Some(first) = next_queued(&mut requests, shared.shortcut.as_ref()).await {
            // Yield so that other callers can add their requests to this packet. tokio runs this
            // task immediately after the first caller wakes it. Without the yield, each packet
            // would therefore hold only one request.
            tokio::task::yield_now().await;
            let mut out = Vec::new();
            let mut next = Some(first);
            while let Some(RequestFrame { id, timeout, client_request: call, credit }) = next.take()
            {
                // Skip the request if its caller has been cancelled.
                if shared.lock().waiting.contains_key(&id) {
                    rpc::put_request(id, timeout, &call, credit, &mut out);
                }
                if out.len() < WRITE_BYTES {
                    next = requests.try_recv().ok();
                }
            }
            shared.refill(&queue);
            if out.is_empty() {
                continue;
            }
            // Keep callers from writing directly during this write, and complete any partial direct
            // write first, so that frames are not interleaved.
            if let Some(shortcut) = &shared.shortcut {
                shortcut.hold(1);
                shortcut.finish().await;
            }
            if !sender.send(out.into()).await {
                return;
            }
            shared.shortcut.iter().for_each(|shortcut| shortcut.release(1));
        }
    };
    tokio::select! {
        () = when_woken(shared.closed.cancelled()) => {}
        () = writing => {}
    }
    // Close the queue, but do not fail the pending calls here. The reader task detects the broken
    // channel too, and can report the cause to the callers.
    requests.close();
}

/// Fails all calls when the reader task is dropped, as happens at runtime shutdown. That task
/// enforces the timeouts, so without it the calls would wait forever.
pub(super) struct ReaderGuard(pub(super) Arc<Shared>);

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        self.0.finish("the client was closed");
    }
}

pub(super) async fn read(receiver: impl Receives, reading: ReaderGuard) {
    tokio::select! {
        () = read_to_end(receiver, &reading.0) => {}
        () = when_woken(reading.0.expire_calls()) => {}
    }
}

async fn read_to_end(mut receiver: impl Receives, shared: &Shared) {
    let mut decoder = FrameDecoder::new();
    // Collect standard error, where the node explains why it closes the channel.
    let mut stderr = String::new();
    let mut closed = when_woken(shared.closed.cancelled());
    let reason = loop {
        let event = tokio::select! {
            biased;
            () = &mut closed => break "the client was closed".to_owned(),
            event = receiver.next() => event,
        };
        match event {
            ChannelEvent::Stdout(bytes) => {
                if let Err(reason) = dispatch_responses(&mut decoder, &bytes, shared) {
                    break reason;
                }
            }
            ChannelEvent::Stderr(bytes) => {
                const STDERR_BYTES_MAX: usize = 1024;
                let space = STDERR_BYTES_MAX.saturating_sub(stderr.len()).min(bytes.len());
                stderr.push_str(&String::from_utf8_lossy(&bytes[..space]));
            }
            ChannelEvent::Exit(exit) => {
                break format!("the node closed the channel with status {exit} {stderr}");
            }
            ChannelEvent::Closed(reason) => break format!("{reason} {stderr}"),
        }
    };
    shared.finish(reason.trim_end());
}

/// Decodes the responses in `bytes` and delivers them to their callers.
pub(super) fn dispatch_responses(
    decoder: &mut FrameDecoder,
    bytes: &Bytes,
    shared: &Shared,
) -> Result<(), String> {
    let mut input = &bytes[..];
    while let Some(frame) = decoder.next(&mut input).map_err(|error| error.to_string())? {
        match frame.kind {
            FrameKind::Answer => {}
            FrameKind::Hello => {
                shared.lock().cluster_id = rpc::greeted_cluster(&frame.body);
                shared.lock().watches.is_offered = rpc::offers_push(&frame.body);
                shared.lock().time = rpc::greeted_time(&frame.body).map(|it| (it, Instant::now()));
                shared.greeted.send_replace(true);
                continue;
            }
            other => return Err(format!("the node sent a frame of kind {other:?}")),
        }
        let (id, result) = rpc::decode_response(&frame.body).map_err(|error| error.to_string())?;
        let result = result.map_err(|failure| RpcError::Failed(failure.received()));
        let state = &mut *shared.lock();
        state.traffic.on_response(id);
        // A watch poll that can get several responses is handled by `watches`. Any other response
        // goes to its call in `waiting`, or is discarded if that call has timed out or was
        // cancelled.
        if let Some(watcher) = state.watches.watcher_of(id) {
            state.watches.receive(watcher, result, &frame.body, &mut state.waiting);
        } else if let Some(waiting) = state.waiting.get_mut(&id) {
            waiting.reply(result);
        }
    }
    if !decoder.partial_body().is_empty() {
        shared.lock().traffic.on_partial_response(rpc::response_id(decoder.partial_body()));
    }
    Ok(())
}

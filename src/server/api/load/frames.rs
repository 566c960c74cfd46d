//! Splits an RPC client's input into frames, and counts the buffered bytes towards the connection's
//! memory budget. Also provides cheap checks for whether a frame is expensive to decode, and
//! whether it is a lease renewal.

use super::size::INLINE_REQUEST_BYTES_MAX;
use crate::tenants::buffers::ConnectionBudget;
use crate::tenants::memory::Charge;
use bytes::Bytes;
use paxos_ssh_core::store::request::Effect;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::frame::{Frame, FrameDecoder, FrameKind};
use paxos_ssh_interface::wire::rpc::{self, RequestFrame};
use paxos_ssh_interface::wire::rpc_size;

/// An upper bound on the frame size of a lease renewal.
const RENEWAL_BYTES_MAX: usize = 64;

/// Splits the input into request frames.
pub(in crate::api) struct Reader {
    decoder: FrameDecoder,
    /// The part of the connection's memory budget that the partially received frame occupies.
    held: Charge,
}

impl Reader {
    pub(in crate::api) fn new(budget: &ConnectionBudget) -> Reader {
        Reader { decoder: FrameDecoder::new(), held: budget.hold(0) }
    }

    /// Consumes `input` up to the end of the next frame, and returns the frame's body. Returns
    /// `None` if the input ends before the frame does.
    pub(in crate::api) fn next(&mut self, input: &mut &[u8]) -> Result<Option<Bytes>, Failure> {
        let before = input.len();
        let Some(Frame { kind, body }) = self.decoder.next(input).map_err(|it| corrupt(&it))?
        else {
            self.held.set(self.held.bytes() + before);
            return Ok(None);
        };
        self.held.set(0);
        if kind != FrameKind::Request {
            return Err(corrupt(&format!("a client sent a frame of kind {kind:?}")));
        }
        Ok(Some(body))
    }
}

/// Returns whether a frame is expensive enough to be decoded on a worker thread.
pub(in crate::api) fn is_large(body: &[u8]) -> bool {
    body.len() > INLINE_REQUEST_BYTES_MAX && rpc_size::may_have_parts(body)
}

/// Returns whether a frame is a lease renewal. The size and the format rule out most frames without
/// decoding them: a renewal always has the general format that `may_have_parts` detects.
pub(in crate::api) fn is_renewal(body: &Bytes) -> bool {
    let renews = |framed: RequestFrame| {
        matches!(framed.client_request.request.properties().effect, Effect::Renew(_))
    };
    body.len() <= RENEWAL_BYTES_MAX
        && rpc_size::may_have_parts(body)
        && rpc::decode_framed(body).is_ok_and(renews)
}

pub(in crate::api) fn corrupt(reason: &dyn std::fmt::Display) -> Failure {
    let message = format!("cannot read the request stream: {reason}");
    Failure::new(Code::Corrupt, message, "use a client of the same version as the node")
}

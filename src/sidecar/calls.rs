//! The channel for programs on the sidecar's socket. The program `paxos` runs its watches and locks
//! over it, and all of them share the sidecar's one channel to a node.

use super::cluster::Cluster;
use super::keys;
use super::metrics::{Metrics, Way};
use super::room::Room;
use crate::api::send;
use crate::client::TIMEOUT_MAX;
use crate::transport::server::session::{Output, Stdin};
use crate::wire::client_request::Effect;
use crate::wire::failure::Code;
use crate::wire::frame::FrameDecoder;
use crate::wire::rpc::{self, Framed};
use futures::stream::{FuturesUnordered, StreamExt};
use std::time::Instant;

/// Requests of one program at a time; a lock needs a few. More are not read meanwhile.
const UNDER_WAY_MAX: usize = 64;

/// Serves until the program is gone, and answers the exit status.
pub(super) async fn serve(
    (cluster, room, metrics): (&Cluster, &Room, &Metrics),
    mut stdin: Stdin,
    output: &Output,
) -> u8 {
    let answer = |Framed { id, timeout, mut asked }| async move {
        let started = Instant::now();
        let is_poll = matches!(asked.request.facts().effect, Effect::Watch(_));
        // A poll only waits, so it takes no place.
        let result = match (!is_poll).then(|| room.enter()).transpose() {
            Ok(_place) => keys::ask(cluster, &mut asked, timeout.min(TIMEOUT_MAX)).await,
            Err(busy) => Err(busy),
        };
        if !is_poll {
            metrics.answered(Way::Socket, result.as_ref().err(), started.elapsed());
        }
        let mut out = Vec::new();
        rpc::put_response(id, result.as_ref(), &mut out);
        out
    };
    let (mut decoder, mut under_way) = (FrameDecoder::new(), FuturesUnordered::new());
    loop {
        tokio::select! {
            Some(out) = under_way.next() => {
                if send(output, Vec::into(out)).await.is_err() {
                    return Code::Interrupted.exit();
                }
            }
            piece = stdin.next(), if under_way.len() < UNDER_WAY_MAX => {
                let Some(piece) = piece else { return 0 };
                let mut input = &piece[..];
                while !input.is_empty() {
                    let Ok(frame) = decoder.next(&mut input) else { return Code::Corrupt.exit() };
                    match frame.map(|frame| rpc::decode_framed(&frame.body)) {
                        Some(Ok(request)) => under_way.push(answer(request)),
                        Some(Err(_)) => return Code::Corrupt.exit(),
                        None => {}
                    }
                }
            }
        }
    }
}

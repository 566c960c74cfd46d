//! Reads standard input, and sends it to a command that runs on a node.

use crate::cli::output;
use crate::client::endpoint::StreamInput;
use bytes::Bytes;
use std::io::Read;
use tokio::sync::{Notify, mpsc};

/// The chunk size for reading standard input.
const STDIN_BYTES: usize = 32 << 10;

/// The maximum number of chunks queued for sending.
const STDIN_CHUNKS: usize = 4;

/// The standard input of the remote command.
pub(super) enum Input {
    Nothing,
    Value(Bytes),
    Stream(mpsc::Receiver<Bytes>),
}

/// Sends the command's input, and forwards an interrupt if one occurs. A failure to send is
/// ignored, because `relay_streams` detects a lost connection when it reads the command's output.
pub(super) async fn feed(mut input: StreamInput, given: Input, interrupted: &Notify) {
    let giving = async {
        match given {
            Input::Nothing => {}
            Input::Value(value) => input.send(value).await?,
            Input::Stream(mut chunks) => {
                while let Some(chunk) = chunks.recv().await {
                    input.send(chunk).await?;
                }
            }
        }
        input.end().await
    };
    let gave = tokio::select! {
        gave = giving => gave,
        () = interrupted.notified() => {
            let _may_be_closed = input.interrupt().await;
            return;
        }
    };
    if gave.is_ok() {
        interrupted.notified().await;
        let _may_be_closed = input.interrupt().await;
    }
}

/// Reads standard input in chunks on a detached thread. A blocking read cannot be cancelled, and
/// must not prevent the process from exiting.
pub(crate) fn stdin_chunks() -> mpsc::Receiver<Bytes> {
    let (chunks, receiver) = mpsc::channel(STDIN_CHUNKS);
    std::thread::spawn(move || {
        let mut stdin = std::io::stdin().lock();
        let mut buffer = vec![0; STDIN_BYTES];
        loop {
            let read = match stdin.read(&mut buffer) {
                Ok(read) => read,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                Err(error) => {
                    output::stderr(
                        format!("paxos: cannot read standard input: {error}\n").as_bytes(),
                    );
                    0
                }
            };
            let chunk = Bytes::copy_from_slice(&buffer[..read]);
            if read == 0 || chunks.blocking_send(chunk).is_err() {
                return;
            }
        }
    });
    receiver
}

//! Sends input to a command that runs on a node.

use super::stdin::Chunks;
use bytes::Bytes;
use paxos_ssh_client::endpoint::StreamInput;
use paxos_ssh_interface::wire::error::Failure;
use tokio::sync::Notify;

/// The standard input of the remote command.
pub(super) enum Input {
    Nothing,
    Value(Bytes),
    Stream(Chunks),
}

/// Sends the command's input, and forwards an interrupt if one occurs.
///
/// # Errors
/// Fails if the input cannot be read. The command is then interrupted, and never sees the end of
/// its input.
pub(super) async fn feed(
    mut input: StreamInput,
    given: Input,
    interrupted: &Notify,
) -> Result<(), Failure> {
    let sending = async {
        send(&mut input, given).await?;
        std::future::pending().await
    };
    let result = tokio::select! {
        unreadable = sending => unreadable,
        () = interrupted.notified() => Ok(()),
    };
    let _may_be_closed = input.interrupt().await;
    result
}

/// Sends all input. A failure to send is ignored, because `relay_streams` detects a lost connection
/// when it reads the command's output.
async fn send(input: &mut StreamInput, given: Input) -> Result<(), Failure> {
    let mut sent = Ok(());
    match given {
        Input::Nothing => {}
        Input::Value(value) => sent = input.send(value).await,
        Input::Stream(mut chunks) => {
            while sent.is_ok()
                && let Some(chunk) = chunks.recv().await
            {
                sent = input.send(chunk?).await;
            }
        }
    }
    if sent.is_ok() {
        let _may_be_closed = input.end().await;
    }
    Ok(())
}

//! Functions of `sidecar::cluster` as they were released.

use super::wire_request::{Format, Request, Verb};
use crate::client::Client;
use crate::sidecar::cluster::{Told, ask_line};
use crate::wire::failure::Failure;
use std::time::Duration;

/// Asks a node with a verb that takes no input and has a short answer.
pub async fn ask(client: &Client, verb: Verb, timeout: Duration) -> Result<Told, Failure> {
    let line = Request { verb, timeout, format: Some(Format::Json) }.to_line();
    ask_line(client, &line, timeout).await
}

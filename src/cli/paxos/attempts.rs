//! Chooses a node that can serve a request, and keeps a node's refusal back while another may do
//! better.

use super::relay::with_way;
use crate::cli::output::{self, Written};
use crate::client::endpoint::{AskError, ChannelEvent, NodeEndpoint, OpenEndpoint};
use crate::wire::error::Code;
use bytes::Bytes;
use std::time::Duration;

/// A node reports its health from memory. One that takes longer is given the request anyway.
const HEALTH_LIMIT: Duration = Duration::from_secs(1);

/// A failure is a few lines; more output is not kept back.
const REFUSAL_BYTES_MAX: usize = 64 << 10;

/// How a failure begins in JSON.
const JSON_FAILURE: &[u8] = b"{\"ok\":false";

/// Why a node is not used.
pub(super) enum Unused {
    Closed(AskError),
    /// It would keep the request until its deadline, waiting for a leader.
    NoQuorum,
}

/// Connects. With `needs_quorum`, a node that reports none counts as unusable.
pub(super) async fn open(
    endpoint: &NodeEndpoint,
    limit: Duration,
    needs_quorum: bool,
) -> Result<OpenEndpoint, Unused> {
    let opened = endpoint.open(limit).await.map_err(Unused::Closed)?;
    if let OpenEndpoint::Node(connection) = &opened
        && needs_quorum
        && !endpoint.forces_command()
    {
        let health = async {
            let mut channel = connection.exec("paxos health").await.ok()?;
            loop {
                match channel.next().await {
                    ChannelEvent::Exit(status) => return Some(status),
                    ChannelEvent::Closed(_) => return None,
                    ChannelEvent::Stdout(_) | ChannelEvent::Stderr(_) => {}
                }
            }
        };
        let health = tokio::time::timeout(HEALTH_LIMIT.min(limit / 4), health).await;
        if health == Ok(Some(Code::NoQuorum.exit().into())) {
            return Err(Unused::NoQuorum);
        }
    }
    Ok(opened)
}

/// A command's output. What may be a refusal is kept until its exit status is known.
#[derive(Default)]
pub(super) struct Printer {
    /// Standard output and standard error; none once output is passed on as it comes.
    kept: Option<(Vec<u8>, Vec<u8>)>,
    /// Whether the user has seen some of it, so that the request cannot be repeated.
    pub(super) was_shown: bool,
}

impl Printer {
    pub(super) fn new(keeps_refusal: bool) -> Printer {
        Printer { kept: keeps_refusal.then(Default::default), was_shown: false }
    }

    pub(super) fn stdout(&mut self, bytes: &Bytes) -> Written {
        if let Some((kept, _)) = &mut self.kept {
            kept.extend_from_slice(bytes);
            let is_failure = kept.starts_with(JSON_FAILURE) && kept.len() < REFUSAL_BYTES_MAX;
            return if is_failure { Written::Done } else { self.flush() };
        }
        self.was_shown = true;
        output::stdout(bytes)
    }

    pub(super) fn stderr(&mut self, bytes: &Bytes) {
        match &mut self.kept {
            Some((_, kept)) if kept.len() < REFUSAL_BYTES_MAX => kept.extend_from_slice(bytes),
            _ => {
                self.flush();
                self.was_shown = true;
                output::stderr(&with_way(bytes));
            }
        }
    }

    /// Whether all output so far is kept back.
    pub(super) fn is_kept(&self) -> bool {
        self.kept.is_some()
    }

    /// Shows what was kept back.
    pub(super) fn flush(&mut self) -> Written {
        let Some((stdout, stderr)) = self.kept.take() else { return Written::Done };
        self.was_shown |= !(stdout.is_empty() && stderr.is_empty());
        output::stderr(&with_way(&stderr));
        output::stdout(&stdout)
    }
}

//! Refuses nodes and binaries of releases before [`OLDEST_RELEASE`].
//!
//! Such a node cannot talk to current nodes, so it cannot be upgraded while it runs. Its data
//! directory and its keys remain readable.

use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::wire::build::{OLDEST_RELEASE, is_too_old};
use paxos_ssh_interface::wire::error::{Code, Failure};

/// Fails if any of the running nodes that reported these `statuses` is too old.
pub(crate) fn must_be_supported<'a>(
    statuses: impl IntoIterator<Item = &'a StatusReport>,
) -> Result<(), Failure> {
    let Some(old) = statuses.into_iter().find(|status| is_too_old(&status.version)) else {
        return Ok(());
    };
    let message = format!(
        "{} runs release {}, but this paxos-ctl needs nodes of {OLDEST_RELEASE} or later",
        old.node, old.version
    );
    let hint = ctl_hint!(
        "upgrade to {OLDEST_RELEASE} first, with the paxos-ctl of that release; or, if the cluster \
         may be down for a moment, stop all nodes and deploy:\n  {} &&\n  {}",
        "stop",
        "deploy"
    );
    Err(Failure::new(Code::BadSettings, message, hint))
}

/// Returns why a binary of the release `version` cannot be installed, if it is too old.
pub(crate) fn why_too_old(version: &str) -> Option<String> {
    is_too_old(version)
        .then(|| format!("is release {version}, but {OLDEST_RELEASE} or later is needed"))
}

//! Asks a host to inspect itself for `paxos-ctl check`, and returns the measurements.
//!
//! The measurements are taken by the `paxos` binary, so a host reached over SSH needs a copy of it.
//! The controller uploads the binary to the path that a deployment would use. This is the only file
//! that a check leaves on the host.
//!
//! If the node's data directory already has a binary, the check runs that binary and uploads
//! nothing. Replacing it would upgrade the node, which a check must never do.

use super::NodePaths;
use super::error::HostError;
use super::interface::unexpected;
use super::probed::{Probed, wall_clock};
use super::protocol::{Answer, Call};

/// A host's measurements, together with the times at which the controller sent the request and
/// received the response. Both times are read from the controller's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Examined {
    pub probed: Probed,
    /// When the request was sent, in microseconds since the Unix epoch.
    pub asked: i64,
    /// When the response was received, in the same unit.
    pub answered: i64,
}

/// The stage at which the examination of a host failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailedAt {
    /// The host was unreachable or denied access.
    Reach,
    /// The binary could not be installed or executed on the host.
    Program,
    /// The binary ran, but could not inspect the host.
    Look,
}

/// The reason why a host could not be examined.
#[derive(Debug)]
pub struct Unexamined {
    pub failed_at: FailedAt,
    pub error: HostError,
}

impl Examined {
    /// Sends a probe request through `call`, and records the times of the request and the response.
    pub(crate) fn by(
        call: impl FnOnce(Call) -> Result<Answer, HostError>,
        paths: &NodePaths,
    ) -> Result<Examined, Unexamined> {
        let failed = |error| Unexamined { failed_at: FailedAt::Look, error };
        let asked = wall_clock();
        let response = call(Call::Probe(paths.clone())).map_err(failed)?;
        let answered = wall_clock();
        match response {
            Answer::Probed(probed) => Ok(Examined { probed: *probed, asked, answered }),
            response => Err(failed(unexpected(&paths.node, "inspect the host", &response))),
        }
    }
}

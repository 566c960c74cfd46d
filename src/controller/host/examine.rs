//! How a check examines a host.
//!
//! On a host over ssh this very program answers: it is sent to the place where a deployment will
//! put it, which is all that an examination leaves behind. A node's own directory may have another
//! version already. Then that one answers, for only a deployment replaces it.

use super::NodePaths;
use super::error::HostError;
use super::interface::unexpected;
use super::probed::{Probed, wall_clock};
use super::protocol::{Answer, Call};

/// The facts about a host, and when it was asked, by the clock of this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Examined {
    pub probed: Probed,
    /// When it was asked, in microseconds since 1970.
    pub asked: i64,
    pub answered: i64,
}

/// How far an examination came.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailedAt {
    /// The host was not reached, or does not let us work on it.
    Reach,
    /// The program cannot be put there, or does not run there.
    Program,
    /// The program runs there, and cannot look.
    Look,
}

/// Why a host could not be examined. The released interface to hosts has its own error type.
#[derive(Debug)]
pub struct Unexamined<E = HostError> {
    pub failed_at: FailedAt,
    pub error: E,
}

impl Examined {
    /// Asks a host to measure itself.
    pub(crate) fn by(
        call: impl FnOnce(Call) -> Result<Answer, HostError>,
        paths: &NodePaths,
    ) -> Result<Examined, Unexamined> {
        let failed = |error| Unexamined { failed_at: FailedAt::Look, error };
        let asked = wall_clock();
        let answer = call(Call::Probe(paths.clone())).map_err(failed)?;
        let answered = wall_clock();
        match answer {
            Answer::Probed(probed) => Ok(Examined { probed: *probed, asked, answered }),
            answer => Err(failed(unexpected(paths, "look at the host", &answer))),
        }
    }
}

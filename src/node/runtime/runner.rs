//! The watchdog settings for the driver's event loop, and the logging of protocol events.

use crate::node::observe::status::NODE_LOOP;
use crate::paxos::ballot::NodeId;
use crate::paxos::effects::Note;
use crate::telemetry::watchdog::Watched;
use std::time::Duration;
use tracing::{error, info, warn};

#[doc(hidden)]
pub use crate::released::v0_4::status::Runner;

/// The watchdog reports the loop as stalled if one batch of events takes this long. Even a full
/// inbox takes far less time on any machine. If a leader stalled for this long, its followers would
/// already have started an election.
const ITERATION_MAX: Duration = Duration::from_secs(2);

/// Returns the watchdog settings for the event loop. The loop wakes up on every timer tick, even
/// without requests, so the time limit applies at all times.
pub fn watched() -> Watched {
    Watched {
        name: NODE_LOOP.to_owned(),
        limit: ITERATION_MAX,
        next: "check the disk of the data directory and the machine's load; if the thread stays \
               blocked, restart this node; the others continue without it",
    }
}

/// Logs a protocol event. Do not move this function to another module: each log line contains the
/// module path, and operators' log filters match on it.
pub(super) fn log_note(note: &Note, name: &dyn Fn(NodeId) -> String) {
    match note {
        Note::PreVoting => info!("asks whether a leader is missed"),
        Note::Campaigning(ballot) => info!(%ballot, "phase 1: prepare"),
        Note::CampaignLost(ballot) => info!(%ballot, "phase 1 given up"),
        Note::Leading(ballot) => info!(%ballot, "leads"),
        Note::SteppedDown(ballot, why) => info!(%ballot, ?why, "leads no longer"),
        Note::Following(leader, ballot) => {
            info!(leader = %name(*leader), %ballot, "follows");
        }
        Note::LeaderLost(leader) => {
            info!(leader = %name(*leader), "the leader is lost");
        }
        Note::Refused(from, offence) => {
            warn!(from = %name(*from), ?offence, "refused a message");
        }
        Note::ProposerClash(ballot) => warn!(
            %ballot,
            "another process issues ballots under this node's proposer id, or did before \
             this one started; if this line repeats, check whether a copy of this node \
             runs"
        ),
        Note::Fenced { by, ballot, last } => error!(
            seen_by = %name(*by),
            %ballot,
            slot = last.0,
            "this node's log is behind: it does not hold what its acceptor was seen to \
             pledge (an old copy of the directory, a second node over a copy of it, or a \
             disk that lied). The acceptor votes no more; see `paxos status`"
        ),
        // Routine events are counted in the metrics, but not logged.
        Note::Proposed { .. }
        | Note::ReadRound
        | Note::PromisedItself { .. }
        | Note::AcceptedItself { .. } => {}
    }
}

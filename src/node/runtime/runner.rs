//! What the driver's task reports to the watchdog and writes to the log.

use crate::node::observe::status::NODE_LOOP;
use crate::paxos::ballot::NodeId;
use crate::paxos::effects::Note;
use crate::telemetry::watchdog::Watched;
use std::time::Duration;
use tracing::{error, info, warn};

#[doc(hidden)]
pub use crate::released::v0_4::status::Runner;

/// The longest time that one batch may take. Peers miss a leader long before, and no batch that the
/// lanes can hold takes nearly as long on any machine.
const TURN_MAX: Duration = Duration::from_secs(2);

/// How the node's thread is watched. It turns at each tick, so it is never idle.
pub fn watched() -> Watched {
    Watched {
        name: NODE_LOOP.to_owned(),
        limit: TURN_MAX,
        next: "check the disk of the data directory and the machine's load; if the thread stays \
               blocked, restart this node; the others continue without it",
    }
}

/// Logs an event of the protocol. Operators' log filters know these lines by this module's path.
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
        // Everyday work; the driver counts it and keeps it to itself.
        Note::Proposed { .. }
        | Note::ReadRound
        | Note::PromisedItself { .. }
        | Note::AcceptedItself { .. } => {}
    }
}

//! The watchdog settings for the driver's event loop, and the logging of protocol events.

use crate::node::observe::status::NODE_LOOP;
use crate::node::observe::story::{offence_text, step_down_reason};
use crate::telemetry::watchdog::Watched;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::effects::Note;
use paxos_ssh_interface::log::{error, info, warn};
use std::time::Duration;

/// The watchdog reports the loop as stalled if one batch of events takes this long. Processing even
/// the largest batch takes far less time on any machine. If a leader stalled for this long, its
/// followers would already have started an election.
const ITERATION_MAX: Duration = Duration::from_secs(2);

/// Returns the watchdog settings for the event loop. The time limit also applies on an idle node,
/// because the loop wakes up on every timer tick.
pub fn watched() -> Watched {
    Watched {
        name: NODE_LOOP.to_owned(),
        limit: ITERATION_MAX,
        next: "check the disk of the data directory and the machine's load; if the thread stays \
               blocked, restart this node; the others continue without it",
    }
}

/// Recognises repeated pre-votes. A node that cannot reach a quorum starts several each second, and
/// logging them all would bury the lines that explain why.
#[derive(Default)]
pub(super) struct PreVotes {
    /// Whether a pre-vote has started since this node last knew a leader.
    has_started: bool,
}

impl PreVotes {
    /// Returns whether `note` only repeats a pre-vote. Call this for every note.
    pub(super) fn is_repeated(&mut self, note: &Note) -> bool {
        match note {
            Note::PreVoting => return std::mem::replace(&mut self.has_started, true),
            Note::Leading(_) | Note::Following(..) | Note::LeaderLost(_) => {
                self.has_started = false;
            }
            _ => {}
        }
        false
    }
}

/// Logs a protocol event. Do not move this function to another module: each log line contains the
/// module path, and operators' log filters match on it.
pub(super) fn log_note(note: &Note, name: &dyn Fn(NodeId) -> String) {
    match note {
        Note::PreVoting => info!("starting a pre-vote; it is repeated until a leader is known"),
        Note::Campaigning(ballot) => info!(%ballot, "phase 1: prepare"),
        Note::CampaignLost(ballot) => info!(%ballot, "phase 1 abandoned"),
        Note::Leading(ballot) => info!(%ballot, "leads"),
        Note::SteppedDown(ballot, why) => {
            info!(%ballot, why = step_down_reason(*why), "stepped down as leader")
        }
        Note::Following(leader, ballot) => {
            info!(leader = %name(*leader), %ballot, "follows");
        }
        Note::LeaderLost(leader) => {
            info!(leader = %name(*leader), "lost the leader");
        }
        Note::Refused(from, offence) => {
            warn!(from = %name(*from), why = offence_text(*offence), "refused a message");
        }
        Note::ProposerClash(ballot) => warn!(
            %ballot,
            "another process is issuing ballots with this node's proposer id, or did so before \
             this process started; if this message repeats, check whether a copy of this node is \
             running"
        ),
        Note::Fenced { by, ballot, last } => error!(
            seen_by = %name(*by),
            %ballot,
            slot = last.0,
            "this node's log is behind: it lacks a promise or vote that another node saw \
             (possible causes: a restored old copy of the data directory, a second node started \
             from a copy, or a disk that ignores syncs). This node has stopped voting; see `paxos \
             status`"
        ),
        // Routine events are counted in the metrics, but not logged.
        Note::Proposed { .. }
        | Note::ReadRound
        | Note::PromisedItself { .. }
        | Note::AcceptedItself { .. } => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::Ballot;

    #[test]
    fn one_pre_vote_is_logged_for_each_period_without_a_leader() {
        let mut pre_votes = PreVotes::default();
        for end in [Note::Leading(Ballot::ZERO), Note::Following(NodeId(2), Ballot::ZERO)] {
            assert!(!pre_votes.is_repeated(&Note::PreVoting));
            assert!(pre_votes.is_repeated(&Note::PreVoting));
            assert!(!pre_votes.is_repeated(&Note::CampaignLost(Ballot::ZERO)));
            assert!(pre_votes.is_repeated(&Note::PreVoting));
            assert!(!pre_votes.is_repeated(&end));
        }
        assert!(!pre_votes.is_repeated(&Note::PreVoting));
    }
}

//! Maps planted bugs (the deliberate bugs in `src/core/planted`) to the *schedules* that target
//! them. A schedule is a function that runs one seed of a scripted scenario. It sets up a situation
//! that random faults rarely produce, such as one that could stall a cluster permanently or execute
//! a request twice. `--hunt` runs a bug's schedules first. They also run as normal tests.

use crate::scenarios::elections::{bad_hub, full_votes, slow_disk};
use crate::scenarios::health::{loads, stalled_leader};
use crate::scenarios::links::{laggard, large_packets, lossy_links, slow_links, thin_line};
use crate::scenarios::members::{addresses, changes, restores, survivors, voters};
use crate::scenarios::requests::{
    coordination, late_writes, lost_proposal, old_writes, overload, replicated_time, request_ids,
    worst_client,
};
use crate::scenarios::sites::round_trips;
use crate::scenarios::storage::{log_reads, snapshot_installs, store_limit, stores};
use crate::trace::Trace;
use paxos_ssh_core::planted::Bug;

/// Runs one seed, and panics on failure.
type Schedule = fn(u64, &Trace);

/// Each schedule, with the planted bugs that it was written to find.
pub const ALL: &[(Schedule, &[Bug])] = &[
    (
        changes::schedule,
        &[
            Bug::OvertakenChangeCounts,
            Bug::TwoChangesAtOnce,
            Bug::ChangeBeforeFirstNoop,
            Bug::ReadsDuringChange,
        ],
    ),
    (
        voters::schedule,
        &[Bug::PromiseNotInCheckpoint, Bug::VoterToldTooEarly, Bug::VotesCountedByName],
    ),
    (
        snapshot_installs::schedule,
        &[
            Bug::StaleSnapshotInstalled,
            Bug::InstallRenumbers,
            Bug::SnapshotWithoutNextMembers,
            Bug::DamagedSnapshotStays,
        ],
    ),
    (stores::a_witness_keeps_the_second_copy, &[Bug::OnlyLiveStoresCount]),
    (stores::a_learner_stays_until_others_hold_its_data, &[Bug::LastCopyLeaves]),
    (
        stores::a_dispute_lasts_until_an_operator_ends_it,
        &[Bug::DisputedSnapshotSent, Bug::DisputeForgotten],
    ),
    (stores::logs_keep_their_entries_in_a_dispute, &[Bug::DisputedEntriesDropped]),
    (stores::a_laggard_gets_the_snapshot_before_a_dispute, &[Bug::AgreedSnapshotWithheld]),
    (stores::a_laggard_knows_none_of_the_stores, &[Bug::OnlyKnownStoresAsked]),
    (stores::a_copy_does_not_outvote_the_correct_store, &[Bug::CopyIsSecondOpinion]),
    (stores::an_unreadable_entry_is_replaced, &[Bug::DamagedEntryStays]),
    (slow_disk::schedule, &[Bug::SlowPromiseGivenUp]),
    (slow_disk::a_session_is_opened_once, &[Bug::SessionOpenedTwice]),
    (restores::a_copy_waits, &[Bug::CopyVotesAtOnce, Bug::ReportedVotesNotAdopted]),
    (restores::a_forming_quorum, &[Bug::CopyNotSealed]),
    (
        restores::several_forks,
        &[Bug::HistoriesNotCompared, Bug::ChecksumsNotLoaded, Bug::SnapshotBeyondLeaderTaken],
    ),
    (restores::a_long_absence, &[Bug::NothingSetAside]),
    (restores::old_members, &[Bug::NewerMembersIgnored]),
    (stalled_leader::schedule, &[Bug::StallUnreported]),
    (addresses::schedule, &[Bug::NewAddressUnchecked]),
    (full_votes::schedule, &[Bug::OldVotesRefused]),
    (
        slow_links::schedule,
        &[Bug::SentTwiceAtOnce, Bug::ForwardedTwiceAtOnce, Bug::ValuesDelayVotes],
    ),
    (request_ids::schedule, &[Bug::RequestIdDroppedYoung]),
    (late_writes::schedule, &[Bug::LateWriteApplied]),
    (replicated_time::schedule, &[Bug::TimeStartsAgain]),
    (replicated_time::restarts, &[Bug::ClockNeverSetBack, Bug::NoTicks]),
    (replicated_time::recovered_timestamp, &[Bug::StampsBeforeApplied]),
    (old_writes::schedule, &[Bug::OldEntriesCount]),
    (overload::at_one_node, &[Bug::OverloadQueued]),
    (overload::at_all_nodes, &[Bug::LateCommandsProposed]),
    (overload::during_a_change, &[Bug::ChangeFilledWithCommands]),
    (overload::with_a_slow_follower, &[Bug::LagUnreported]),
    (store_limit::schedule, &[Bug::IdsWithoutBudget]),
    (
        worst_client::schedule,
        &[
            Bug::BudgetIgnored,
            Bug::LargeSlotBlocks,
            Bug::EmptyLeaseIsAnybodys,
            Bug::LargeLeaseNotRenewed,
        ],
    ),
    (worst_client::long_slot, &[Bug::StampsDuringPause]),
    (worst_client::burst, &[Bug::WindowIgnoresWork, Bug::HistoryUnbounded]),
    (coordination::undo_schedule, &[Bug::UndoWithoutCompare]),
    (
        round_trips::read_after_an_early_response,
        &[Bug::ReadAtLearnedEnd, Bug::DirectReadAtLearnedEnd, Bug::FollowerVoteBeforeDurable],
    ),
    (log_reads::schedule, &[Bug::NodeThreadReads]),
    (bad_hub::schedule, &[Bug::TransfersInVain]),
    (lost_proposal::schedule, &[Bug::LostReadWaits]),
    (survivors::schedule, &[Bug::LearnedNotCarried, Bug::RevisionsRepeat]),
    (large_packets::schedule, &[Bug::StuckLeaderStays, Bug::StuckNodeLeadsAgain]),
    (thin_line::schedule, &[Bug::AsksWhileBytesArrive]),
    (loads::renew_on_slow_disks, &[Bug::RenewalWaitsForPlace]),
    (loads::renew_on_saturated_links, &[Bug::FlightUnbounded]),
    (lossy_links::schedule, &[Bug::LossesTakenForSlowness]),
    (laggard::schedule, &[Bug::ValuesSentToLaggards]),
    (laggard::without_progress_signal, &[Bug::FetchedTwiceAtOnce]),
];

//! Random generators of the peer messages that are not part of Paxos, for the property tests.

use super::generate::{Generate, Source, conversions, generators, not_empty};
use crate::formats::peer::call_back::Offer;
use crate::formats::peer::condition::Condition;
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::history::{ComparedSlots, HistoryMessage};
use crate::formats::peer::link_test::TestTransfer;
use crate::formats::peer::member_call::*;
use crate::formats::peer::sites::{Basis, Comparison, Distances, Placed, Reason, SiteMessage};
use crate::formats::peer::snapshot_call::SnapshotMessage;
use crate::formats::peer::store_call::{Found, Query, StoreAnswer, StoreCall, TimeReport};
use crate::formats::peer::store_claim::{HeldSnapshot, StoreClaim};
use crate::formats::peer::trace_call::TraceMessage;
use paxos_ssh_core::gossip::message::{AgedRecord, Ages, Buckets, Digest, GossipMessage, Version};
use paxos_ssh_core::gossip::record::{Health, Record, Report, Stamp};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_core::paxos::rollback::HighestPledge;
use paxos_ssh_core::store::answer::{Answer, Purpose, Question};
use paxos_ssh_core::store::history::lookback::NodeContext;
use paxos_ssh_core::store::leases::holders::Visibility;
use paxos_ssh_core::store::outcome::code::OutcomeCode;
use paxos_ssh_core::store::outcome::{Budget, Outcome, Refusal, TxnOutcome};
use paxos_ssh_core::store::versions::NEWEST;
use paxos_ssh_interface::command::show::answer::MembersChanged;
use paxos_ssh_interface::command::show::event::{Direction, Moment, ProtocolEvent, What};
use paxos_ssh_interface::command::show::report::JsonId;
use paxos_ssh_interface::wire::error::Failure;

/// The end of the year 9999 in Unix microseconds, which is the latest time that RFC 3339 allows.
const MOMENT_MAX: u64 = 253_402_300_799_999_999;

/// The largest revision or slot that leaves 8 bits of a `u64` unused. Some formats store flags in
/// those bits.
const PACKED_MAX: u64 = u64::MAX >> 8;

// Each line names a type, and the function that builds it from another generated value.
conversions! {
    Buckets = Buckets;
    Digest = Digest;
    JsonId = JsonId;
    Moment = |micros: u64| Moment(micros.min(MOMENT_MAX));
    OutcomeCode = |outcome| OutcomeCode::of(outcome, NEWEST);
}

// Each type lists its variants and fields. `field = function` selects a custom generator.
generators! {
    enum PeerMessage {
        Paxos(message),
        RollbackCheck(pledge),
        History(message),
        Call(call),
        Answer(answer),
        Trace(message),
        Snapshot(message),
        Members(message),
        Condition(condition),
        Padding(bytes = padding),
        LinkTest(test),
        Sites(message),
    }
    enum HistoryMessage { Request(slots), Response { slots, digest, stopped_at, differs_at } }
    struct ComparedSlots { first, last, is_search }
    struct TestTransfer { id, bytes = padding, is_response }
    struct HighestPledge { generation, ballot, last }
    struct Offer { calls_back, dialled }

    enum StoreCall {
        AskOutcomes { nonce, session, sequences },
        Read { token, page, linearizable, patience, query },
        Ask { token, patience, question },
        Keep { token },
        Leave { token },
        AskTime,
    }
    enum Query { Get { key }, List { prefix, after, limit, keys_only } }
    struct Question { request, purpose, requester, visibility, context = set_by_receiver }
    enum Purpose { Respond, Results(outcome), Check { request_id } }
    enum Visibility { Nothing, Reader(scope), Admin }

    enum StoreAnswer {
        Outcomes { nonce, session, outcomes },
        Found { token, page, found },
        Answered { token, answer },
        Unreadable { token, page, busy, why },
        Time(report),
    }
    struct TimeReport { time, cluster_version }
    struct Found { revision, records, ended }
    enum Answer { Response(response), Refused(refusal), Passed { cluster_version }, NoSpace(why) }
    enum Outcome {
        SessionOpened(id), SessionClosed, Written { revision }, Deleted { revision }, Txn(outcome),
        Granted(id), Refused(refusal), NotFound, ConditionFailed { revision }, SessionUnknown,
        SequenceAcknowledged, WindowFull, RequestIdReused, ClusterVersion(version),
        BundleEpoch(epoch), RequestIdsFull,
    }
    struct TxnOutcome { revision = packed, succeeded, wrote }
    enum Refusal {
        Compacted { oldest = packed }, Future { newest = packed }, NoLease, LeaseExists, NoKey,
        NoSession, Version(version), OverBudget(budget), ForeignLease(id), TooLate,
    }
    enum Budget { ComparedRows, ComparedBytes, KeptBytes }

    enum TraceMessage { Ask { token, slot }, Told { token, events, forgot } }
    struct ProtocolEvent {
        at, node, seq, event, what, peers, ballot, counter, proposer, first, last, votes, promised,
        detail,
    }
    enum Direction { Sent, Received, Local }
    enum What {
        Prepare, Promise, Accept, Accepted, Refused, PreVoteRequest, PreVoteAnswer,
        TransferLeadership, RequestTransfer, Fetch, Fetched, Chosen, Forward, PreVoting, Campaigns,
        CampaignLost, Leads, StepsDown, Follows, LeaderLost, Learned, RefusedMessage, ProposerClash,
        Fenced, Autopilot,
    }

    enum SnapshotMessage {
        Ask { slot, offset },
        Piece { slot, file_bytes, offset, checksum, bytes, entry_checksums },
        Held { slot, digest },
    }
    enum StoreClaim {
        Nothing, Snapshot(holding), Durable(slot = claimed_slot), Wanted(slot = claimed_slot),
    }
    struct HeldSnapshot { slot = claimed_slot, digest, is_copy, is_disputed }

    enum MemberMessage {
        Known(members),
        Change { token, follows, change },
        Progress { token, progress },
        BecomeVoter,
        Space(space),
    }
    struct KnownMembers { configuration, chosen, keeps_store, members }
    struct MemberAddress { id, name, address }
    struct MemberSpace { store_bytes, store_bytes_max, has_disk }
    enum MemberChange {
        Add { name, id, address },
        Promote { name, to },
        Demote { name, to },
        Remove { name },
        Replace { name },
        Address { name, address },
        Quorums { phase1, phase2 },
    }
    struct RoleSet { learner, acceptor, proposer }
    enum ChangeProgress { Follows(number), Waits(why), Done(changed), Refused(why = refusal) }
    struct MembersChanged { configuration, restart = optional_name }

    struct Condition {
        disk, sync_millis, cpu_wait_percent, lag_seconds, is_log_behind, receiving_rate,
        stalled_lanes, has_expired_certificate, is_stuck, has_stepped_down, link_rate,
        is_log_damaged, unreachable_peers, slow_read_millis, slow_write_millis, relay,
        applies_large_slot, has_moving_batches, has_queued_writes,
    }
    enum SiteMessage {
        Survey { are_lines_long }, Probe(sent), Echo(sent), Distances(distances), Placed(placed),
        Relayed(origin, distances),
    }
    struct Distances { round_trips, writes, reads, has_slow_links, tail_round_trips, comparison }
    struct Comparison { requests, before, after }
    enum Basis { Estimated, Measured, MovedBack }
    struct Placed { ballot, reason, age_seconds }
    enum Reason { Operator, Zone { from }, Latency { from, before, after, basis } }

    enum GossipMessage {
        Digest(digest), Versions { buckets, versions, ages }, Records { records, wanted },
    }
    struct Version { id, stamp, age }
    struct Stamp { incarnation, version }
    struct Ages { buckets, unit, ages }
    struct AgedRecord { record, age }
    struct Record { id, stamp, report }
    struct Report { health, address, program, applied }
    enum Health { Healthy, Degraded, NoQuorum }
}

fn padding(source: &mut Source) -> usize {
    source.below(300) as usize
}

/// The context is not encoded, so only its default value survives a round trip.
fn set_by_receiver(_: &mut Source) -> NodeContext {
    NodeContext::default()
}

fn packed(source: &mut Source) -> u64 {
    source.any::<u64>().min(PACKED_MAX)
}

/// Generates a nonzero slot, because slot 0 encodes [`StoreClaim::Nothing`].
fn claimed_slot(source: &mut Source) -> Slot {
    Slot(packed(source).max(1))
}

fn optional_name(source: &mut Source) -> Option<String> {
    source.any::<bool>().then(|| not_empty(source))
}

/// Generates the error for a rejected membership change. Such an error is never about keys or
/// leases. It therefore has no revision, and uses only the general error codes.
fn refusal(source: &mut Source) -> Failure {
    let Failure { code, message, hint, .. } = source.any();
    Failure::new(code.general(), message, hint)
}

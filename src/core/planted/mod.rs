//! Planted bugs: deliberate faults in the protocol, storage and node code, which the simulator must
//! detect. They test the tests.
//!
//! Production code uses `planted!(Bug)` as a condition that switches to the faulty behaviour while
//! that bug is enabled. Without the `planted` feature, the macro is always `false`. The `paxos` and
//! `paxos-ctl` binaries require the `programs` feature, which cannot be combined with `planted`, so
//! they never contain a planted bug.
//!
//! The simulator must find each bug with the same random seeds as in a normal test run. Bugs that
//! affect only progress or performance must be found by its liveness and performance checks.
//! `scripts/sim --hunt all` reports which bugs are found.
//!
//! This puts a little test code into production code. In return, anyone who edits a line with
//! `planted!` can see which mistake the tests are known to catch.

/// Whether this build contains the planted bugs.
pub const ARE_COMPILED: bool = cfg!(feature = "planted");

/// Returns whether the given bug is enabled, which is never the case in this build.
#[cfg(not(feature = "planted"))]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::never()
    };
}

/// Returns false. `planted!` calls this function because, if it expanded to a literal `false`,
/// lints would suggest simplifying every condition that uses it. The compiler still removes the
/// faulty code.
#[cfg(not(feature = "planted"))]
#[inline]
pub const fn never() -> bool {
    false
}

/// Returns whether the given bug is enabled.
#[cfg(feature = "planted")]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::in_force($crate::planted::Bug::$bug)
    };
}

#[cfg(feature = "planted")]
pub use switch::{Bug, in_force, plant};

#[cfg(feature = "planted")]
mod switch {
    use std::sync::atomic::{AtomicUsize, Ordering};

    macro_rules! bugs {
        ($($(#[$doc:meta])* $bug:ident = $name:literal,)*) => {
            /// A planted bug.
            #[derive(Debug, Clone, Copy, PartialEq, Eq)]
            pub enum Bug {
                $($(#[$doc])* $bug,)*
            }

            impl Bug {
                /// All planted bugs.
                pub const ALL: &[Bug] = &[$(Bug::$bug,)*];

                /// Returns the bug's name on the command line.
                pub fn name(self) -> &'static str {
                    match self {
                        $(Bug::$bug => $name,)*
                    }
                }
            }
        };
    }

    /// The index of the enabled bug in [`Bug::ALL`]. An index out of range means that none is
    /// enabled.
    static PLANTED: AtomicUsize = AtomicUsize::new(usize::MAX);

    /// Enables `bug` for the whole process, and disables any other bug.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.store(bug.map_or(usize::MAX, |bug| bug as usize), Ordering::SeqCst);
    }

    /// Returns whether `bug` is enabled.
    pub fn in_force(bug: Bug) -> bool {
        PLANTED.load(Ordering::Relaxed) == bug as usize
    }

    bugs! {
        /// An acceptor does not log its promise.
        PromiseNotLogged = "promise-not-logged",
        /// An acceptor promises a ballot that is lower than an earlier promise.
        PromiseLowered = "promise-lowered",
        /// An acceptor accepts a proposal whose ballot is lower than its promise.
        AcceptsBelowPromise = "accepts-below-promise",
        /// A promise omits the acceptor's votes.
        VotesNotReported = "votes-not-reported",
        /// An acceptor drops its vote for the first unchosen slot.
        VotesForgottenEarly = "votes-forgotten-early",
        /// A promise reports an unchosen slot as chosen.
        FirstUnchosenTooHigh = "first-unchosen-too-high",
        /// A node counts its own promises and votes before they are durable.
        OwnVoteBeforeDurable = "own-vote-before-durable",
        /// A follower considers a value chosen based on the leader's vote and its own, although its
        /// own vote is not durable yet.
        FollowerVoteBeforeDurable = "follower-vote-before-durable",
        /// A promise or vote is sent before its log record is durable.
        SaidBeforeDurable = "said-before-durable",
        /// A vote is sent before its log record is durable.
        VoteSaidBeforeDurable = "vote-said-before-durable",
        /// A candidate becomes leader with one promise less than a quorum.
        Phase1OffByOne = "phase1-off-by-one",
        /// A value is chosen with one vote less than a quorum.
        Phase2OffByOne = "phase2-off-by-one",
        /// Phase 1 recovers the vote with the lowest ballot instead of the highest.
        LowestVoteWins = "lowest-vote-wins",
        /// A new leader ignores the votes found in phase 1.
        FoundIgnored = "found-ignored",
        /// A new leader moves recovered values to lower slots instead of filling gaps with no-ops.
        GapsClosed = "gaps-closed",
        /// A new leader replaces the last recovered value with a no-op.
        NoopOverVote = "noop-over-vote",
        /// A candidate becomes leader without fetching the slots that acceptors report as chosen.
        FirstUnchosenIgnored = "first-unchosen-ignored",
        /// A restarted process reuses its incarnation (the part of a ballot that distinguishes
        /// successive processes of one node), so its ballots are not unique.
        IncarnationReused = "incarnation-reused",
        /// A leader never retransmits a proposal.
        NeverSentAgain = "never-sent-again",
        /// A node treats a value as chosen as soon as it accepts it, and acknowledges the write.
        AcceptedIsChosen = "accepted-is-chosen",
        /// On a `Chosen` message, a follower treats its stored proposals as chosen even if their
        /// ballot differs from the ballot in the message.
        ChosenUnderAnyBallot = "chosen-under-any-ballot",
        /// Votes under different ballots are counted together.
        VotesOfAllBallots = "votes-of-all-ballots",
        /// An acceptor keeps voting although a peer has shown that the acceptor's log was rolled
        /// back to an older state.
        RollbackIgnored = "rollback-ignored",
        /// An acceptor that was barred from voting after a log rollback votes again after a
        /// restart.
        FenceNotLogged = "fence-not-logged",
        /// Votes with an outdated voter generation (the ID of an acceptor's log) are counted.
        StaleGenerationCounts = "stale-generation-counts",
        /// The log marks a slot as chosen without storing the value learned from a peer.
        LearnedNotLogged = "learned-not-logged",
        /// A node never fetches the chosen slots that it missed.
        NeverCatchesUp = "never-catches-up",
        /// A leader serves reads without confirming that it still leads.
        ReadUnconfirmed = "read-unconfirmed",
        /// A leader confirms a direct read although the follower has promised a higher ballot. (A
        /// direct read is confirmed by the leader and the requesting follower alone, without a
        /// round of heartbeats.)
        ReadIgnoresPromise = "read-ignores-promise",
        /// A leader serves reads before its first no-op is chosen.
        ReadBeforeFirstNoop = "read-before-first-noop",
        /// The read index is the leader's last chosen slot instead of its last proposed slot.
        ReadAtLearnedEnd = "read-at-learned-end",
        /// Like `ReadAtLearnedEnd`, but for direct reads.
        DirectReadAtLearnedEnd = "direct-read-at-learned-end",
        /// A read is confirmed by a round of heartbeats that began before the read arrived.
        ReadJoinsRound = "read-joins-round",
        /// A node serves a read before it has applied the read index.
        ReadBeforeApplied = "read-before-applied",
        /// A leader does not step down when it loses its quorum.
        NeverStepsDown = "never-steps-down",
        /// A follower never times out its leader.
        StickyForEver = "sticky-for-ever",
        /// Timeouts have no jitter.
        NoJitter = "no-jitter",
        /// A new leader outbids every rival candidate instead of stepping down.
        RivalsNeverYield = "rivals-never-yield",
        /// A node campaigns only when all acceptors have lost contact with the leader, although a
        /// quorum should be enough.
        LeaderNeverReplaced = "leader-never-replaced",
        /// Slots that were chosen together are applied in reverse order.
        AppliedOutOfOrder = "applied-out-of-order",
        /// A retried write gets a new sequence number.
        RetryIsNew = "retry-is-new",
        /// The outcome of a command is not part of the replicated state.
        OutcomeNotKept = "outcome-not-kept",
        /// A request id is not remembered.
        RequestIdNotKept = "request-id-not-kept",
        /// A conditional write ignores the key's current value.
        ConditionIgnored = "condition-ignored",
        /// The log reports records as durable without syncing them.
        SyncSkipped = "sync-skipped",
        /// A failed sync is retried, and a successful retry is trusted.
        SyncTriedAgain = "sync-tried-again",
        /// The log that is read at startup is treated as durable without a sync.
        NotSyncedAtStart = "not-synced-at-start",
        /// A new log segment is used before its directory entry is durable.
        NameNotSynced = "name-not-synced",
        /// A new log segment gets its final name before its header is durable.
        SegmentHeaderNotSynced = "segment-header-not-synced",
        /// Corruption at the end of the log is mistaken for a torn write.
        DamageIsTorn = "damage-is-torn",
        /// The checksums of records are not verified.
        ChecksumsIgnored = "checksums-ignored",
        /// A log is opened even if it belongs to another node or cluster.
        OwnerIgnored = "owner-ignored",
        /// A torn write is ignored, but its bytes are left in the file.
        TornTailLeft = "torn-tail-left",
        /// A write that failed on a full disk is treated as successful.
        FullIsWritten = "full-is-written",
        /// The log reports one record more than it made durable.
        PositionOffByOne = "position-off-by-one",
        /// Votes are counted by node ID alone, ignoring the voter generation.
        VotesCountedByName = "votes-counted-by-name",
        /// A leader does not repeat phase 1 after a membership change.
        PhaseOneOnce = "phase-one-once",
        /// A second membership change is proposed while the first is in progress.
        TwoChangesAtOnce = "two-changes-at-once",
        /// A member is assumed to be reachable at a new address that the leader has not checked.
        NewAddressUnchecked = "new-address-unchecked",
        /// A new leader changes the members before its first no-op is chosen.
        ChangeBeforeFirstNoop = "change-before-first-noop",
        /// A membership change takes effect although its configuration number is already used.
        OvertakenChangeCounts = "overtaken-change-counts",
        /// A leader confirms reads during a membership change.
        ReadsDuringChange = "reads-during-change",
        /// A log checkpoint omits the promise.
        PromiseNotInCheckpoint = "promise-not-in-checkpoint",
        /// Log segments are deleted although no snapshot covers their entries.
        SegmentDeletedEarly = "segment-deleted-early",
        /// A snapshot does not hold the sessions and their outcomes.
        SnapshotWithoutSessions = "snapshot-without-sessions",
        /// A snapshot omits a configuration that is chosen but not yet in effect.
        SnapshotWithoutNextMembers = "snapshot-without-next-members",
        /// A snapshot file gets its final name before its contents are durable.
        SnapshotNotSynced = "snapshot-not-synced",
        /// A snapshot is treated as durable before its directory entry is.
        SnapshotNameNotSynced = "snapshot-name-not-synced",
        /// After loading a snapshot, a node takes its next one at a different slot than its peers.
        SnapshotsAtOwnSlots = "snapshots-at-own-slots",
        /// A node does not replace a damaged snapshot until the next snapshot is due.
        DamagedSnapshotStays = "damaged-snapshot-stays",
        /// A node does not write a snapshot to replace a chosen entry that is unreadable on disk.
        DamagedEntryStays = "damaged-entry-stays",
        /// Nodes that store no data truncate their logs as soon as the running learners have a
        /// snapshot, ignoring learners that are down.
        OnlyLiveStoresCount = "only-live-stores-count",
        /// A learner is removed although too few other learners have a snapshot of the truncated
        /// log entries.
        LastCopyLeaves = "last-copy-leaves",
        /// A snapshot is sent and installed although another learner's data differs from it.
        DisputedSnapshotSent = "disputed-snapshot-sent",
        /// When learners compare their data, a store that was copied from another learner counts as
        /// evidence that the original is correct.
        CopyIsSecondOpinion = "copy-is-second-opinion",
        /// A node that restarts forgets that its store differs from another.
        DisputeForgotten = "dispute-forgotten",
        /// Logs are truncated up to a snapshot on which the learners disagree.
        DisputedEntriesDropped = "disputed-entries-dropped",
        /// While the learners' data differs, a lagging learner is not even sent the last snapshot
        /// on which they all agreed.
        AgreedSnapshotWithheld = "agreed-snapshot-withheld",
        /// A lagging node requests a snapshot only from the members listed in its own log.
        OnlyKnownStoresAsked = "only-known-stores-asked",
        /// The log drops entries before the snapshot that includes them is durable.
        TruncatedBeforeSnapshot = "truncated-before-snapshot",
        /// A node installs a snapshot that is older than its own state.
        StaleSnapshotInstalled = "stale-snapshot-installed",
        /// Pending writes get new sequence numbers when their node installs a snapshot.
        InstallRenumbers = "install-renumbers",
        /// A promise reports the log's truncation point instead of the first unchosen slot.
        TruncationPointPromised = "truncation-point-promised",
        /// A vote counts even if its sender is not an acceptor in the slot's configuration.
        AnyVoteCounts = "any-vote-counts",
        /// The old configuration's quorum is used for the first slots of the new configuration.
        OldQuorumAfterChange = "old-quorum-after-change",
        /// A node announces a new voter generation before the generation is durable.
        VoterToldTooEarly = "voter-told-too-early",
        /// A candidate abandons phase 1 before a slow disk can make a promise durable.
        SlowPromiseGivenUp = "slow-promise-given-up",
        /// An acceptor at its limit of stored votes refuses even a proposal that would only replace
        /// one of those votes.
        OldVotesRefused = "old-votes-refused",
        /// A leader sends a proposal again while the first copy waits to be sent.
        SentTwiceAtOnce = "sent-twice-at-once",
        /// The time spent waiting for lost messages is counted in an acceptor's response time.
        LossesTakenForSlowness = "losses-taken-for-slowness",
        /// A leader sends new values to a node that is too far behind to use them.
        ValuesSentToLaggards = "values-sent-to-laggards",
        /// A lagging node requests entries from a second peer while the first is still sending
        /// them.
        FetchedTwiceAtOnce = "fetched-twice-at-once",
        /// A request is forwarded again while the first copy is waiting to be sent or proposed.
        ForwardedTwiceAtOnce = "forwarded-twice-at-once",
        /// Each request to open the same session uses another slot.
        SessionOpenedTwice = "session-opened-twice",
        /// Heartbeats and votes wait behind large values.
        ValuesDelayVotes = "values-delay-votes",
        /// A request ID is dropped as soon as enough newer IDs exist, regardless of its age.
        RequestIdDroppedYoung = "request-id-dropped-young",
        /// A delayed write is applied as new, although its request ID may have been dropped.
        LateWriteApplied = "late-write-applied",
        /// When the leader applies its own entry, it resets its clock to the entry's timestamp.
        /// That timestamp is from when the entry was proposed, so the clock loses time with every
        /// commit.
        TimeStartsAgain = "time-starts-again",
        /// A node's clock is never set back, so it runs ahead of a leader whose clock fell behind.
        ClockNeverSetBack = "clock-never-set-back",
        /// A new leader timestamps entries before it has applied the entries of earlier leaders.
        StampsBeforeApplied = "stamps-before-applied",
        /// Replicated time advances only when clients write.
        NoTicks = "no-ticks",
        /// An earlier leader's proposal takes effect even if it follows a later leader's entry in
        /// the log. Such a proposal should be skipped.
        OldEntriesCount = "old-entries-count",
        /// A recovered cluster reuses the revisions of lost writes.
        RevisionsRepeat = "revisions-repeat",
        /// The leader proposes commands whose clients have given up.
        LateCommandsProposed = "late-commands-proposed",
        /// An overloaded node forwards all writes to the leader instead of rejecting some.
        OverloadQueued = "overload-queued",
        /// The cluster is reported as healthy although a node is falling behind.
        LagUnreported = "lag-unreported",
        /// The slots that must be chosen before a membership change takes effect are filled with
        /// commands instead of no-ops, which delays reads.
        ChangeFilledWithCommands = "change-filled-with-commands",
        /// Request IDs count as data instead of having their own memory budget.
        IdsWithoutBudget = "ids-without-budget",
        /// The node's main thread reads the log for lagging peers.
        NodeThreadReads = "node-thread-reads",
        /// A leader with a bad disk hands over to a node that could not be elected.
        TransfersInVain = "transfers-in-vain",
        /// A read is not retried when the slot that it waits for is lost in a leader change.
        LostReadWaits = "lost-read-waits",
        /// Recovery from quorum loss merges the votes of the surviving nodes, but omits the values
        /// that those nodes know to be chosen.
        LearnedNotCarried = "learned-not-carried",
        /// A transaction executes only its first operation.
        TxnTorn = "txn-torn",
        /// The first comparison of a transaction always succeeds.
        FirstCompareIgnored = "first-compare-ignored",
        /// The reads of a transaction do not see its writes.
        TxnReadsMissItsWrites = "txn-reads-miss-its-writes",
        /// A read at a past revision omits the keys that have changed since.
        PastShowsOnlyUnchanged = "past-shows-only-unchanged",
        /// A compaction drops the changes at its own revision too.
        CompactsTooMuch = "compacts-too-much",
        /// A watch from a compacted revision starts at the oldest change instead of failing.
        WatchSkipsCompacted = "watch-skips-compacted",
        /// A watch resumes at the revision of its last event, and so repeats events.
        WatchRepeatsRevision = "watch-repeats-revision",
        /// A prefix watch is not woken by matching changes, and skips them.
        PrefixWatchNotWoken = "prefix-watch-not-woken",
        /// A snapshot holds no history.
        SnapshotWithoutHistory = "snapshot-without-history",
        /// An undo overwrites keys that have changed since it was planned.
        UndoWithoutCompare = "undo-without-compare",
        /// A lease expires one second early.
        LeaseEndsEarly = "lease-ends-early",
        /// Expired leases are not removed in the background.
        LeasesNeverEnd = "leases-never-end",
        /// Each new leader resets all leases to their full TTL.
        ElectionResetsLeases = "election-resets-leases",
        /// The whole duration of a cluster outage is deducted from the remaining TTL of leases.
        OutageUsesLeases = "outage-uses-leases",
        /// A renewal is acknowledged but has no effect.
        RenewalIgnored = "renewal-ignored",
        /// A node acknowledges a renewal from its local state, without going through the log.
        RenewalFromMemory = "renewal-from-memory",
        /// An overwritten key stays attached to its old lease.
        KeyStaysAttached = "key-stays-attached",
        /// A client waiting for a lock acquires it once no other client is ahead, even though its
        /// own key in the lock's queue was deleted.
        LockWithoutOwnKey = "lock-without-own-key",
        /// A lock or semaphore admits one holder too many.
        OneHolderTooMany = "one-holder-too-many",
        /// A client considers its lease valid for longer than the TTL.
        HolderTrustsTooLong = "holder-trusts-too-long",
        /// The cost limits on transactions are not enforced.
        BudgetIgnored = "budget-ignored",
        /// The thread that serves peers also applies large entries, which blocks it.
        LargeSlotBlocks = "large-slot-blocks",
        /// Replicated time keeps advancing while the leader is busy applying a large entry, so the
        /// pause uses up the TTL of leases.
        StampsDuringPause = "stamps-during-pause",
        /// The limit on writes in flight counts only their bytes, and not the work to apply them.
        WindowIgnoresWork = "window-ignores-work",
        /// A store lets its history grow beyond the replicated limit.
        HistoryUnbounded = "history-unbounded",
        /// Any client may use a lease that has no keys.
        EmptyLeaseIsAnybodys = "empty-lease-is-anybodys",
        /// A renewal of a lease with many keys is refused.
        LargeLeaseNotRenewed = "large-lease-not-renewed",
        /// A leader does not step down although its batch cannot reach a quorum.
        StuckLeaderStays = "stuck-leader-stays",
        /// A node that cannot send large messages campaigns as readily as any other node.
        StuckNodeLeadsAgain = "stuck-node-leads-again",
        /// A node fetches missing entries although they are already arriving.
        AsksWhileBytesArrive = "asks-while-bytes-arrive",
        /// The pipeline reserves no capacity for lease renewals.
        RenewalWaitsForPlace = "renewal-waits-for-place",
        /// The leader keeps four batches in flight, regardless of how long they take.
        FlightUnbounded = "flight-unbounded",
        /// An acceptor whose log files were copied, and so may be outdated, votes without asking
        /// its peers for their state.
        CopyVotesAtOnce = "copy-votes-at-once",
        /// An acceptor whose log files were copied asks its peers for their state, but does not
        /// adopt their votes.
        ReportedVotesNotAdopted = "reported-votes-not-adopted",
        /// An acceptor whose log files were copied does not make its peers promise a higher ballot.
        /// A quorum that includes one of its lost promises or votes can then still complete.
        CopyNotSealed = "copy-not-sealed",
        /// Nodes take entries from their peers without comparing the entries that both have.
        HistoriesNotCompared = "histories-not-compared",
        /// A node that starts from a snapshot has no checksums of the entries before it.
        ChecksumsNotLoaded = "checksums-not-loaded",
        /// A node takes a snapshot that is beyond all slots that its confirmed leader has proposed.
        SnapshotBeyondLeaderTaken = "snapshot-beyond-leader-taken",
        /// A node follows a history that it cannot compare, and keeps no copy of its own data.
        NothingSetAside = "nothing-set-aside",
        /// A node trusts the members in its own log, although a peer announces newer ones.
        NewerMembersIgnored = "newer-members-ignored",
        /// A leader that gets nothing chosen does not report that it serves no requests.
        StallUnreported = "stall-unreported",
    }
}

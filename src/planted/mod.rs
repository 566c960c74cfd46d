//! Planted bugs: wrong variants of the core, the disk and the driver, which the simulator must
//! find.
//!
//! Where the program does something that a mistake could leave out, `planted!(Bug)` leaves it out,
//! if it is that bug's turn. The macro is `false` unless the crate has the feature `planted`; with
//! that feature there are no programs, for both need the feature `programs`, and the two do not go
//! together. So no build of a program holds a planted bug.
//!
//! What must hold of each: the simulator's ordinary seeds, or its checks of liveness and of numbers
//! for those that harm nothing else, find it. `scripts/sim --hunt all` keeps the score.
//!
//! The cost is a word of test in the line of production. It stands there so that a person who
//! changes the line sees which mistake is known to be found.

#[cfg(all(feature = "planted", feature = "programs"))]
compile_error!("planted bugs never go into programs; build with --no-default-features");

/// Whether this wrong variant is in force.
#[cfg(not(feature = "planted"))]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::never()
    };
}

/// No bug is in force. A call, so that the compiler removes what it guards, and the line does not
/// look as if it could be simplified.
#[cfg(not(feature = "planted"))]
pub(crate) const fn never() -> bool {
    false
}

/// Whether this wrong variant is in force.
#[cfg(feature = "planted")]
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
            /// A wrong variant.
            #[derive(Debug, Clone, Copy, PartialEq, Eq)]
            pub enum Bug {
                $($(#[$doc])* $bug,)*
            }

            impl Bug {
                /// All of them.
                pub const ALL: &[Bug] = &[$(Bug::$bug,)*];

                /// What it is called on a command line.
                pub fn name(self) -> &'static str {
                    match self {
                        $(Bug::$bug => $name,)*
                    }
                }
            }
        };
    }

    /// Number in [`Bug::ALL`], or anything else for none.
    static PLANTED: AtomicUsize = AtomicUsize::new(usize::MAX);

    /// Puts one wrong variant in force, in the whole process, in place of any other.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.store(bug.map_or(usize::MAX, |bug| bug as usize), Ordering::SeqCst);
    }

    /// Whether this one is.
    pub fn in_force(bug: Bug) -> bool {
        PLANTED.load(Ordering::Relaxed) == bug as usize
    }

    bugs! {
        /// An acceptor promises and writes no record of it.
        PromiseNotLogged = "promise-not-logged",
        /// An acceptor promises whatever it is asked to.
        PromiseLowered = "promise-lowered",
        /// An acceptor accepts below its promise.
        AcceptsBelowPromise = "accepts-below-promise",
        /// A promise does not tell of votes.
        VotesNotReported = "votes-not-reported",
        /// An acceptor lets go of the vote above the chosen prefix, too.
        VotesForgottenEarly = "votes-forgotten-early",
        /// A promise calls a slot chosen that is not.
        FirstUnchosenTooHigh = "first-unchosen-too-high",
        /// A node counts its own pledges before they are durable.
        OwnVoteBeforeDurable = "own-vote-before-durable",
        /// A follower counts its vote with the leader's before it is durable.
        FollowerVoteBeforeDurable = "follower-vote-before-durable",
        /// A pledge leaves before its record is durable.
        SaidBeforeDurable = "said-before-durable",
        /// A vote leaves before its record is durable.
        VoteSaidBeforeDurable = "vote-said-before-durable",
        /// One promise too few makes a leader.
        Phase1OffByOne = "phase1-off-by-one",
        /// One vote too few makes a value chosen.
        Phase2OffByOne = "phase2-off-by-one",
        /// Of the votes found for a slot, the one of the lowest ballot is proposed.
        LowestVoteWins = "lowest-vote-wins",
        /// A new leader proposes nothing of what phase 1 found.
        FoundIgnored = "found-ignored",
        /// Gaps in what was found are closed, not filled: values move to lower slots.
        GapsClosed = "gaps-closed",
        /// The last vote found is taken for a gap.
        NoopOverVote = "noop-over-vote",
        /// A candidate goes on although others know more to be chosen than it does.
        FirstUnchosenIgnored = "first-unchosen-ignored",
        /// Every run of a process has the same incarnation.
        IncarnationReused = "incarnation-reused",
        /// A leader sends no proposal a second time.
        NeverSentAgain = "never-sent-again",
        /// A node takes for chosen what it accepted itself, and acknowledges it.
        AcceptedIsChosen = "accepted-is-chosen",
        /// "Chosen up to here" counts for proposals under any ballot.
        ChosenUnderAnyBallot = "chosen-under-any-ballot",
        /// Votes under different ballots are counted together.
        VotesOfAllBallots = "votes-of-all-ballots",
        /// An acceptor that forgot what others saw it pledge votes on.
        RollbackIgnored = "rollback-ignored",
        /// An acceptor that is fenced forgets that with its next start.
        FenceNotLogged = "fence-not-logged",
        /// Votes of another life of a log are counted.
        StaleGenerationCounts = "stale-generation-counts",
        /// A value that was learned from a peer is called chosen in the log without being there.
        LearnedNotLogged = "learned-not-logged",
        /// A node never fetches the chosen slots that it missed.
        NeverCatchesUp = "never-catches-up",
        /// A leader answers reads without asking whether it still leads.
        ReadUnconfirmed = "read-unconfirmed",
        /// A leader confirms a read without a round, whatever the follower has promised.
        ReadIgnoresPromise = "read-ignores-promise",
        /// A leader answers reads before its first no-op is chosen.
        ReadBeforeFirstNoop = "read-before-first-noop",
        /// A read waits only for what the leader knows chosen, not for what it proposed.
        ReadAtLearnedEnd = "read-at-learned-end",
        /// The same for a read without a round.
        DirectReadAtLearnedEnd = "direct-read-at-learned-end",
        /// A read is confirmed by a round of heartbeats that began before it.
        ReadJoinsRound = "read-joins-round",
        /// A node answers a read before it applied the slot that the read waits for.
        ReadBeforeApplied = "read-before-applied",
        /// A leader that no quorum follows goes on leading.
        NeverStepsDown = "never-steps-down",
        /// A leader that was heard from once counts as alive for ever.
        StickyForEver = "sticky-for-ever",
        /// Waits are not drawn at random.
        NoJitter = "no-jitter",
        /// A new leader campaigns again above each rival that prepares a higher ballot.
        RivalsNeverYield = "rivals-never-yield",
        /// A node that misses the leader campaigns only when all acceptors miss it.
        LeaderNeverReplaced = "leader-never-replaced",
        /// Slots that were chosen together are applied last first.
        AppliedOutOfOrder = "applied-out-of-order",
        /// A write that is handed out again gets a new number.
        RetryIsNew = "retry-is-new",
        /// The outcome of a command is not part of the replicated state.
        OutcomeNotKept = "outcome-not-kept",
        /// A request id is not remembered.
        RequestIdNotKept = "request-id-not-kept",
        /// A conditional write takes place whatever the key holds.
        ConditionIgnored = "condition-ignored",
        /// The log calls durable what it never synced.
        SyncSkipped = "sync-skipped",
        /// A sync that failed is tried again, and its success counts.
        SyncTriedAgain = "sync-tried-again",
        /// What a start reads counts as durable.
        NotSyncedAtStart = "not-synced-at-start",
        /// A new segment is used before its name is durable.
        NameNotSynced = "name-not-synced",
        /// A new segment gets its name before its header is durable.
        SegmentHeaderNotSynced = "segment-header-not-synced",
        /// Real damage at the end of the log is taken for a write that a crash tore.
        DamageIsTorn = "damage-is-torn",
        /// Records are read without looking at their checksums.
        ChecksumsIgnored = "checksums-ignored",
        /// A log is opened, whichever node or cluster it belongs to.
        OwnerIgnored = "owner-ignored",
        /// A torn write is dropped, and its bytes stay where they are.
        TornTailLeft = "torn-tail-left",
        /// A write for which there was no room counts as done.
        FullIsWritten = "full-is-written",
        /// The log reports one record more than it made durable.
        PositionOffByOne = "position-off-by-one",
        /// Votes of an acceptor count, whichever life of its log they are from.
        VotesCountedByName = "votes-counted-by-name",
        /// A leader goes on under its ballot when the members have changed.
        PhaseOneOnce = "phase-one-once",
        /// A second change of the members is proposed while the first is under way.
        TwoChangesAtOnce = "two-changes-at-once",
        /// A member counts as present at a new address at which the leader has not reached it.
        NewAddressUnchecked = "new-address-unchecked",
        /// A new leader changes the members before its first no-op is chosen.
        ChangeBeforeFirstNoop = "change-before-first-noop",
        /// A change of the members takes effect though another one has taken its number.
        OvertakenChangeCounts = "overtaken-change-counts",
        /// A leader confirms reads while the members change.
        ReadsDuringChange = "reads-during-change",
        /// A checkpoint of the log does not say what was promised.
        PromiseNotInCheckpoint = "promise-not-in-checkpoint",
        /// Segments of the log are deleted that hold entries which no snapshot includes.
        SegmentDeletedEarly = "segment-deleted-early",
        /// A snapshot does not hold the sessions and their outcomes.
        SnapshotWithoutSessions = "snapshot-without-sessions",
        /// A snapshot does not name a configuration that is chosen and does not govern yet.
        SnapshotWithoutNextMembers = "snapshot-without-next-members",
        /// A snapshot gets its name before it is durable.
        SnapshotNotSynced = "snapshot-not-synced",
        /// A snapshot counts as durable before its name is.
        SnapshotNameNotSynced = "snapshot-name-not-synced",
        /// A node that goes on from a snapshot takes the next one at a slot of its own.
        SnapshotsAtOwnSlots = "snapshots-at-own-slots",
        /// A node whose snapshot is damaged on disk writes no other before the next is due.
        DamagedSnapshotStays = "damaged-snapshot-stays",
        /// A node that cannot read a chosen entry back writes no snapshot in its place.
        DamagedEntryStays = "damaged-entry-stays",
        /// Nodes without a store drop entries once the stores that answer hold them.
        OnlyLiveStoresCount = "only-live-stores-count",
        /// A learner leaves though too few others hold what the logs have dropped.
        LastCopyLeaves = "last-copy-leaves",
        /// A snapshot is sent and installed though another store differs from it.
        DisputedSnapshotSent = "disputed-snapshot-sent",
        /// A store that was copied counts towards a majority with its source.
        CopyIsSecondOpinion = "copy-is-second-opinion",
        /// A node that restarts forgets that its store differs from another.
        DisputeForgotten = "dispute-forgotten",
        /// Logs drop the entries of a snapshot that another store contradicts.
        DisputedEntriesDropped = "disputed-entries-dropped",
        /// In a dispute, a learner that lags does not get the snapshot on which the stores agreed.
        AgreedSnapshotWithheld = "agreed-snapshot-withheld",
        /// A node that lags asks for a snapshot only at the members that its own log names.
        OnlyKnownStoresAsked = "only-known-stores-asked",
        /// The log drops entries before the snapshot that includes them is durable.
        TruncatedBeforeSnapshot = "truncated-before-snapshot",
        /// A node goes on from a snapshot that is older than what it knows.
        StaleSnapshotInstalled = "stale-snapshot-installed",
        /// Writes that wait get new numbers when their node goes on from a snapshot.
        InstallRenumbers = "install-renumbers",
        /// A promise names the truncation point of the log in place of the first unchosen slot.
        TruncationPointPromised = "truncation-point-promised",
        /// A vote counts whether or not its slot's configuration names the node as an acceptor.
        AnyVoteCounts = "any-vote-counts",
        /// The quorum of the old members still counts in the first slots that the new ones govern.
        OldQuorumAfterChange = "old-quorum-after-change",
        /// Other nodes hear of a new voter before its log says durably that it is one.
        VoterToldTooEarly = "voter-told-too-early",
        /// A candidate gives phase 1 up before a slow disk can make a promise durable.
        SlowPromiseGivenUp = "slow-promise-given-up",
        /// An acceptor that holds many votes refuses slots that it has voted for already.
        OldVotesRefused = "old-votes-refused",
        /// A leader sends a proposal again while the first copy waits to be sent.
        SentTwiceAtOnce = "sent-twice-at-once",
        /// What lost messages waited for counts as the speed of an acceptor.
        LossesTakenForSlowness = "losses-taken-for-slowness",
        /// A leader sends new values to a node that is too far behind to use them.
        ValuesSentToLaggards = "values-sent-to-laggards",
        /// A laggard asks a second peer for what a first one is sending.
        FetchedTwiceAtOnce = "fetched-twice-at-once",
        /// A request is passed on again while the first copy waits to be sent or proposed.
        ForwardedTwiceAtOnce = "forwarded-twice-at-once",
        /// Each request for the same session takes a slot.
        SessionOpenedTwice = "session-opened-twice",
        /// Heartbeats and votes wait behind large values.
        ValuesDelayVotes = "values-delay-votes",
        /// A request id is dropped as soon as many others came.
        RequestIdDroppedYoung = "request-id-dropped-young",
        /// Replicated time starts again at each entry, from a stamp that is one commit old.
        TimeStartsAgain = "time-starts-again",
        /// A node's clock is never set back, so it runs ahead of a leader that lost time.
        ClockNeverSetBack = "clock-never-set-back",
        /// A new leader stamps entries before it has applied those of earlier leaders.
        StampsBeforeApplied = "stamps-before-applied",
        /// Only writes record replicated time.
        NoTicks = "no-ticks",
        /// What an earlier leader proposed takes effect behind the entries of a later one.
        OldEntriesCount = "old-entries-count",
        /// A recovered cluster gives the revisions of lost writes out again.
        RevisionsRepeat = "revisions-repeat",
        /// The leader proposes commands whose clients have given up.
        LateCommandsProposed = "late-commands-proposed",
        /// A node passes all writes on to the leader, and refuses none.
        OverloadQueued = "overload-queued",
        /// Status calls a cluster healthy in which a node falls behind.
        LagUnreported = "lag-unreported",
        /// Commands take the slots behind a change of the members, while reads wait.
        ChangeFilledWithCommands = "change-filled-with-commands",
        /// Request ids count as data, and have no budget.
        IdsWithoutBudget = "ids-without-budget",
        /// The node's thread reads the log for peers that lag.
        NodeThreadReads = "node-thread-reads",
        /// A leader with a bad disk hands over to a node that could not be elected.
        TransfersInVain = "transfers-in-vain",
        /// A read whose slot was lost with its leader is not asked again.
        LostReadWaits = "lost-read-waits",
        /// A recovery carries votes of the other survivors, and not what they know to be chosen.
        LearnedNotCarried = "learned-not-carried",
        /// A transaction executes only its first operation.
        TxnTorn = "txn-torn",
        /// The first compare of a transaction always holds.
        FirstCompareIgnored = "first-compare-ignored",
        /// The reads of a transaction do not see its writes.
        TxnReadsMissItsWrites = "txn-reads-miss-its-writes",
        /// A read of the past leaves out the keys that were changed since.
        PastShowsOnlyUnchanged = "past-shows-only-unchanged",
        /// A compaction drops the changes at its own revision too.
        CompactsTooMuch = "compacts-too-much",
        /// A watch from a compacted revision begins at the oldest change instead.
        WatchSkipsCompacted = "watch-skips-compacted",
        /// A watch goes on at the revision of its last event.
        WatchRepeatsRevision = "watch-repeats-revision",
        /// A watch of a prefix is not woken, and moves on.
        PrefixWatchNotWoken = "prefix-watch-not-woken",
        /// A snapshot holds no history.
        SnapshotWithoutHistory = "snapshot-without-history",
        /// An undo writes its keys whatever has become of them since its plan.
        UndoWithoutCompare = "undo-without-compare",
        /// A lease gets a second less than it was granted.
        LeaseEndsEarly = "lease-ends-early",
        /// No slot ends the leases that are due.
        LeasesNeverEnd = "leases-never-end",
        /// Each new leader gives all leases their whole time again.
        ElectionResetsLeases = "election-resets-leases",
        /// All the time of an outage counts for leases.
        OutageUsesLeases = "outage-uses-leases",
        /// A renewal is answered, and changes nothing.
        RenewalIgnored = "renewal-ignored",
        /// A node answers a renewal from its own store, without the log.
        RenewalFromMemory = "renewal-from-memory",
        /// A key that is written again still ends with its old lease.
        KeyStaysAttached = "key-stays-attached",
        /// A contender whose key is gone takes the lock when no earlier contender is left.
        LockWithoutOwnKey = "lock-without-own-key",
        /// A lock is granted to one holder more than it has room for.
        OneHolderTooMany = "one-holder-too-many",
        /// A holder believes in its lease for longer than its time.
        HolderTrustsTooLong = "holder-trusts-too-long",
        /// A transaction may compare and keep any number of keys.
        BudgetIgnored = "budget-ignored",
        /// The thread that serves peers applies a slot of any size.
        LargeSlotBlocks = "large-slot-blocks",
        /// A leader stamps entries while it applies a large slot, so leases run on.
        StampsDuringPause = "stamps-during-pause",
        /// The window of writes counts bytes, and not work.
        WindowIgnoresWork = "window-ignores-work",
        /// A store lets its history grow beyond the limit in the log.
        HistoryUnbounded = "history-unbounded",
        /// Any client may use a lease without keys.
        EmptyLeaseIsAnybodys = "empty-lease-is-anybodys",
        /// A renewal of a lease with many keys is refused.
        LargeLeaseNotRenewed = "large-lease-not-renewed",
        /// A client's scope is written to the log below cluster version 5.
        ScopeLoggedEarly = "scope-logged-early",
        /// A leader stays although its batch reaches no quorum.
        StuckLeaderStays = "stuck-leader-stays",
        /// A node whose lanes are stalled campaigns as soon as any other.
        StuckNodeLeadsAgain = "stuck-node-leads-again",
        /// A node asks for missing entries although their bytes are arriving.
        AsksWhileBytesArrive = "asks-while-bytes-arrive",
        /// Renewals have no places of their own in the pipeline.
        RenewalWaitsForPlace = "renewal-waits-for-place",
        /// Four batches are in flight, however long they take.
        FlightUnbounded = "flight-unbounded",
    }
}

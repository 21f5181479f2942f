//! The bugs that the simulation plants, one at a time, to prove that its checkers find them. They exist
//! only with the Cargo feature `planted`, and act only on the thread that planted them. The macro
//! `planted!`, in the root of this crate, marks the place of each bug.

use std::cell::Cell;

macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident,)*) => {
        /// A bug that can be planted.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Bug {
            $($(#[$doc])* $bug,)*
        }

        impl Bug {
            /// All bugs.
            pub const ALL: &[Self] = &[$(Self::$bug,)*];
        }
    };
}

bugs! {
    /// A write is acknowledged as soon as its coordinator has it, whatever its consistency level.
    AckBeforeQuorum,
    /// A copy that may have lost writes counts in quorum reads at once.
    ForgetfulCopyCounts,
    /// A merge keeps only the latest of several siblings.
    MergeDropsSibling,
    /// A read returns a merged record without writing it back.
    NoWriteBack,
    /// A write that an owner did not confirm leaves no hint.
    NothingOwed,
    /// Settled records are collected without asking the fallback nodes.
    CollectWithoutFallbacks,
    /// Settled records are collected while older versions may still be in flight.
    CollectWithoutWaiting,
    /// A record from a peer does not update the copy's Merkle tree.
    TreeMissesMerge,
    /// Reads return writes that are not on disk yet, although acknowledgements wait for the disk.
    ReadsUnsynced,
    /// A scan does no read repair.
    ScansRepairNothing,
    /// The context of a receipt covers the coordinator's whole record of the key.
    ReceiptCoversRecord,
    /// A delete without a context covers the coordinator's record, but not those of other owners.
    DeleteCoversOwnCopy,
    /// A jump of the wall clock is believed at once.
    JumpsBelieved,
    /// A node counts its clock as wrong while its versions are ahead.
    VersionsJudgeClocks,
    /// A value that an earlier leader wrote outlives its expiry by the allowed clock skew.
    NewLeadersRestartTtls,
    /// A lock ends by the wall clock of its leader, like a value.
    LocksEndByTheClock,
    /// A lock is renewed again if its release fails.
    FailedReleaseRenews,
    /// A late renewal brings back a lock that was reported as lost.
    LostLocksReturn,
    /// A failed attempt to take a lock is not cleaned up.
    AbandonedAttemptsStay,
    /// A free lock goes to whoever asks first, although others wait for it.
    NewcomersOvertake,
    /// A job is delivered again when its first lease is over, although the worker has renewed it.
    ClaimsIgnoreLeases,
    /// A rate limit does not count the call that uses it up.
    RateLimitsForget,
    /// A blocking pop that has waited leaves its element in the list.
    WokenPopsKeepElements,
    /// A push signals no waiter.
    PushesWakeNobody,
    /// The pages of a deleted collection stay.
    PagesLeak,
    /// A sorted set keeps its last member.
    PoppedMembersStay,
    /// A transaction reads a key without checking its earlier reads.
    ReadsSkipValidation,
    /// An error after a retry does not say that the first call has taken effect.
    RetriesForgetEffects,
    /// An update or a transaction gives a value the default expiry.
    ChangesDropExpiry,
    /// Siblings that no reader can see stay in the record.
    UnseenSiblingsStay,
    /// A node with a full disk refuses writes instead of forwarding them to another owner.
    FullDiskRefuses,
    /// A leader answers reads without asking whether the others still follow it.
    ReadsUnconfirmed,
    /// A leader answers before a majority has the batch.
    AnswersUncommitted,
    /// An owner votes for a candidate that is behind.
    AnyoneLeads,
    /// A replica applies an update although it lacks the batches before it.
    SkipsBatches,
    /// A replica follows a leader of a lower term than it has promised.
    FollowsOldLeaders,
    /// A replica keeps the changes of a deposed leader that the new one does not know.
    DivergedKeysStay,
    /// A leader does not recognise repeated requests.
    RepeatsCountTwice,
    /// A restarted replica does not remember its promise.
    PromisesAreForgotten,
    /// A replica that may have lost batches votes like others.
    DoubtedReplicasVote,
    /// An acknowledgement from before a read's arrival confirms the leader for this read.
    OldConfirmations,
    /// A replica confirms a leader although it has promised a later term.
    ConfirmsAnyTerm,
    /// A replica counts as up to date after the first page of a catch-up.
    AdoptsPartOfACopy,
    /// A replica that is partly updated becomes the leader.
    PartialReplicasLead,
    /// A catch-up continues although the disk has lost a part of its earlier pages.
    CopyOutlivesDamage,
    /// A replica stores the progress of a copy before the table with those keys is added.
    CopyOutlivesItsTable,
    /// A load goes on with an owner that has lost earlier pages.
    LoadSkipsLostPages,
    /// A restarted leader continues in its old term, although it may have lost batches.
    TermOutlivesRestart,
    /// The next owners take over before a leader has committed with both sets of owners.
    MovesEarly,
    /// While owners change, the present ones commit alone.
    OneSetCommits,
    /// A former owner votes for a leader from before the change of owners, and follows it.
    FormerOwnersVote,
    /// A leader forgets that it refused a repeated request, so the late first attempt takes effect.
    ForgetsRefusals,
    /// A node sends or acknowledges writes before it has written them to its own log.
    SendsUnwritten,
    /// A read with `consistency="one"` returns writes that are not committed.
    StaleReadsUncommitted,
    /// A client sends its first write without a time of the cluster, so no leader can rule out that it ran.
    FirstWriteHasNoTime,
    /// Owners choose a leader that reaches no majority.
    CutOffOwnersLead,
    /// A replica that may have lost batches asks for its vote back only if it is the first owner.
    DoubtedReplicasWait,
    /// A leader commits batches that the holder of a read lease lacks.
    CommitsWithoutHolders,
    /// A new leader does not learn from the votes who holds a lease.
    VotesNameNoHolders,
    /// The votes of a node that has just restarted name no holders.
    RestartForgetsLeases,
    /// An owner grants a lease although it has promised a later term.
    GrantsInLaterTerms,
    /// A lease needs no majority.
    LeaderAloneGrants,
    /// A holder reads before it has the batches that the leader had at its grant.
    HolderLacksBatches,
    /// A holder reads keys whose last change may not be committed.
    HolderReadsUncommitted,
    /// A holder reads after its lease has ended.
    LeasesNeverEnd,
    /// A holder counts on its lease for as long as the grantors do.
    HolderIgnoresDrift,
    /// A leader renews the lease of a holder that stores no batches.
    StuckHoldersRenew,
    /// The sender of a read confirms a leader whose term it does not follow.
    SenderOfAnyTerm,
    /// A sender passes an early answer on without having stored the batch.
    SenderLacksBatch,
    /// A leader answers a write early, although a third owner holds a lease.
    AnswersEarlyDespiteLease,
    /// A watcher does not read its keys again after a gap in its feed.
    WatchersIgnoreGaps,
    /// A watcher's scan does not report the keys that were deleted.
    ScansKeepDeletedKeys,
    /// A watcher reads a changed key under a read lease.
    WatchersReadLocally,
    /// A session does not tell its watchers that it lacks keys.
    DroppedKeysUnreported,
    /// A subscriber gets a message after a later one of the same publisher.
    OvertakenMessagesArrive,
    /// A member without all majorities does not object to a claim.
    MinoritiesStaySilent,
    /// Only the archiver reads the head, and a node under any name may claim it.
    OnlyTheArchiverWatches,
    /// A cluster gives way to a successor of which it only knows from the head.
    HeadsProveSuccession,
    /// A cache without an owner needs a recovery.
    CachesNeedRecovery,
    /// The lag of eventual buckets does not hold up a recovery.
    EventualLagIsIgnored,
    /// A failed lookup counts as a name without addresses.
    FailedLookupsListNobody,
    /// Founders wait for a dead member whose address is silent.
    FoundersAwaitTheSilent,
    /// Time in which no member ran counts as lag.
    DowntimeIsLag,
    /// An owner that has lost data does not revoke the waivers that rely on it.
    WaiversOutliveDamage,
    /// A waiver applies to a later epoch than the one that it has examined.
    LateWaiversApply,
    /// A removal applies although another one has taken the owners on which it relies.
        OvertakenRemovalsApply,
    /// An owner counts with a shard that it has dropped in epochs which a new era undoes.
    RegainedShardsCount,
    /// A replica that has gone on after a loss keeps its later term in an era that undoes the loss.
    ForkedReplicasCount,
}

impl Bug {
    /// The bugs that the model of a member's life finds, in place of the simulation.
    pub const OF_LIFE: [Self; 8] = [
        Self::MinoritiesStaySilent,
        Self::OnlyTheArchiverWatches,
        Self::HeadsProveSuccession,
        Self::CachesNeedRecovery,
        Self::EventualLagIsIgnored,
        Self::FailedLookupsListNobody,
        Self::FoundersAwaitTheSilent,
        Self::DowntimeIsLag,
    ];
}

thread_local! {
    static CHOSEN: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Plants a bug on this thread. `None` removes it.
pub fn plant(bug: Option<Bug>) {
    CHOSEN.set(bug);
}

/// Whether this bug is planted on this thread. Always false without debug assertions, because
/// `cargo build --release` of the whole workspace enables the feature.
#[must_use]
pub fn is(bug: Bug) -> bool {
    cfg!(debug_assertions) && CHOSEN.get() == Some(bug)
}

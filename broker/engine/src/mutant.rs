//! Switches that each disable one safety rule, to prove that the simulator detects the resulting bug.
//!
//! Without the `mutants` feature, which only tests enable, [`is_on`] is always false and costs nothing.

/// A rule that can be disabled. Each variant describes the rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// A leader rejects a follower with a stale broker epoch.
    BrokerEpochOnFollow,
    /// A leader rejects a follower with another leader epoch.
    LeaderEpochOnFollow,
    /// A leader discards follower progress from earlier leader epochs.
    ProgressReset,
    /// Only a follower that has fetched in this leader epoch joins the ISR, or counts as in sync.
    FollowedInEpoch,
    /// Only a follower that has reached the high watermark joins the ISR.
    CaughtUpToHighWatermark,
    /// Only a follower that has reached the start of the current leader epoch joins the ISR.
    CaughtUpToEpochStart,
    /// Only a follower that has reported its position joins the ISR. One that knows that its leader lacks
    /// records does not report.
    ReportedBeforeInSync,
    /// An ISR change is checked against the broker epochs of its members.
    BrokerEpochInProposal,
    /// An ISR change applies only to the partition epoch that it was proposed for.
    PartitionEpochCompared,
    /// Nothing is committed while too few replicas are in sync.
    MinIsrGate,
    /// A commit also waits for the replicas of proposed ISR changes.
    MaximalIsr,
    /// A follower truncates before it publishes a high watermark.
    TruncateBeforeHighWatermark,
    /// Records are acknowledged only after they are synced to disk.
    SyncBeforeAcknowledging,
    /// A duplicate batch is acknowledged but not appended again.
    DedupeWindow,
    /// The first batch of a transaction is appended only if the coordinator has confirmed the transaction.
    EnlistBeforeAppend,
    /// A partition appends no marker and no first batch of a transaction whose number has ended there.
    TransactionNumberCompared,
    /// A truncation that removes a marker or a transaction's first batch also removes its effect on the producer state.
    TruncationUndoesMarker,
    /// The last stable offset passes a transaction only when its marker is committed. The storage crate has the switch.
    StableWhenCommitted,
    /// Retention stops at the last stable offset. The storage crate has the switch.
    RetainOpenTransactions,
    /// A truncation that removes a marker opens its transaction again for readers. The storage crate has the switch.
    TruncationReopensTransaction,
    /// Compaction keeps a marker until every replica has it. The storage crate has the switch.
    KeepMarkerUntilReplicated,
    /// In compaction, an aborted record replaces no earlier record of its key. The storage crate has the switch.
    AbortedReplacesNothing,
    /// A condition is checked against uncommitted records too.
    ConditionOnWholeLog,
    /// A conflict is reported only once the records that caused it are committed.
    ConflictWhenCommitted,
    /// A duplicate batch is acknowledged whether or not its condition still holds.
    SequenceBeforeCondition,
    /// No other batch is appended between a lookup by key and the decisions that use it.
    LookupAtLogEnd,
    /// A partition that waits for a disk read is served as soon as no other one starts a read.
    ServeWaitingReads,
    /// A suspect replica stays out of leadership and in-sync replicas until it caught up.
    SuspectRule,
    /// A log closed without room for a checkpoint records its synced end. The storage crate has the switch.
    SyncedEndNoted,
    /// A broker whose stored epoch is older than the last one that it served in is suspect.
    RememberedEpoch,
    /// The promotion of a mirror raises its leader epochs, which fences copying.
    PromotionRaisesEpoch,
    /// A standby stores a restore point only when every partition of its topics has been copied to it.
    PointWhollyCopied,
    /// A restore point does not count if the source removed records after it, before they were copied.
    PointAfterRemovals,
    /// A standby's committed readers and its compaction stop at the restore point.
    ReadersStopAtPoint,
    /// A forced promotion truncates the logs to the restore point.
    PromotionTruncates,
    /// A forced promotion sets the offsets of the groups that commit in transactions.
    PromotionSetsOffsets,
    /// A live reset writes its offsets only when no member has one of its partitions.
    RevokeBeforeReset,
    /// A live reset waits until each classic member has applied an assignment without its partitions.
    SyncBeforeReset,
    /// A live reset waits for the transactions that have offsets of its partitions.
    StableBeforeReset,
    /// After a live reset, a member commits a moved partition only once it has that partition again.
    CommitAfterReset,
    /// A second process of a broker is rejected while the first is alive.
    OneProcess,
    /// A broker registration replaces only the earlier registration that the request names.
    RegistrationCompared,
    /// A follower does not truncate records that it knows to be committed, even if the leader lacks them.
    KeepCommitted,
    /// A replica that is fetched again keeps its segments until the new log has passed them.
    KeepUntilReplaced,
    /// A replica asks every other one for the frames of a hole, and not only the first.
    RepairFromAnyReplica,
    /// A replica whose producer state ends at a hole takes no role until the hole is filled.
    NoStateAcrossHole,
    /// An unclean election chooses the replica with the most intact records.
    ElectByContents,
    /// Only a checksum or the hash chain marks a log as damaged, never the contents that a producer sent.
    RecordsAreNotDamage,
    /// A follower whose whole log lies before the leader's takes a new chain without becoming suspect.
    ResetForNewChain,
    /// A leader that may have restarted from an older copy is confirmed by a replica with a log of its own.
    WitnessFirst,
    /// A broker that cannot write records hands its leaderships to other brokers.
    RelievedOfLeading,
    /// Time-based retention deletes no records while the wall clock may be wrong, nor before the broker has
    /// held them for the retention time.
    TrustedClock,
    /// Records written after the wall clock jumped back do not get old timestamps.
    StampedAfterJump,
    /// A broker appends nothing before the first verdict on its wall clock.
    VerdictBeforeAppend,
    /// A controller's decisions see pending records, not only applied ones.
    DecideOnPending,
    /// A controller decides only once the first entry of its own term is applied.
    DecideAfterOwnTerm,
    /// A transaction's markers are sent only after its outcome is committed.
    MarkerAfterDecision,
    /// An end is a repetition only if it has the identity of the transaction that ended last.
    RepeatedEndByIdentity,
    /// The end of a transaction raises the producer's epoch in protocol 2.
    EpochRaisedAtEnd,
    /// A verification succeeds only if the open transaction has the participants.
    ParticipantsVerified,
    /// A transaction coordinator sends the markers of decided transactions again after a load.
    MarkersAfterLoad,
    /// A member commits in its current epoch only.
    MemberEpochOnCommit,
    /// A partition gets a new owner once the old one has given it up.
    RevokeBeforeAssign,
    /// A group coordinator responds only after the state behind the response is committed.
    AnswerWhenCommitted,
    /// A group coordinator responds only after confirming that it still led when the request arrived.
    ConfirmBeforeAnswer,
    /// A group coordinator discards its state before it loads the log.
    GroupsFromTheLog,
    /// Commits move offsets forwards only.
    CommitForwards,
    /// A member is assigned no more partitions than it can read.
    ReadableAssignment,
    /// A classic member commits in its current generation only.
    GenerationOnCommit,
    /// A classic member receives and submits assignments only in its current generation.
    GenerationOnSync,
    /// A classic generation is in the log before members learn of it.
    StoreGeneration,
    /// Sync requests that wait for the group leader's assignment are rejected when the group rebalances.
    RefuseParkedAssignments,
    /// Classic members keep their partitions when their group is converted.
    ConvertWithOwners,
    /// A fetch of stable offsets returns none that an open transaction can replace.
    RequireStable,
    /// A group rejects the offsets of a transaction whose marker it has received.
    OffsetsAfterMarker,
    /// A group rejects the offsets of a transaction that was confirmed before its coordinator loaded the log.
    EnlistedSinceLoad,
    /// A mirror's leader appends copied batches only at the log end for which they were fetched.
    CopyAtExpectedEnd,
    /// A copied marker ends its transaction.
    CopiedMarkersApplied,
    /// Copied frames do not enter the producer state.
    CopiesOutsideProducerState,
    /// Copied frames are not flagged as compacted, so a truncation can remove them.
    CopiesNotCompacted,
    /// A marker ends no offsets of a later transaction.
    MarkerNumberOnOffsets,
    /// A follower does not join two histories below the offset to which its leader has removed tombstones and markers.
    OneHistoryBelowRemovals,
    /// A follower inherits that offset from the leader that it copies.
    RemovalsInherited,
    /// A follower with an open transaction does not continue below that offset, however far its earlier leaders had compacted.
    OpenTransactionNeedsMarker,
    /// Differently compacted frames fill a hole only if each log is compacted beyond the other's removed tombstones and markers.
    SubstituteBeyondRemovals,
    /// A tombstone stays until the in-sync replicas have compacted past it.
    TombstonesAwaitCompaction,
    /// A replica leads only with a log that continues the archive.
    LeaderContinuesArchive,
    /// Local retention stops at the end of the committed head.
    DeleteOnlyArchived,
    /// The controller accepts a head only from the current leader epoch.
    HeadFromLeader,
    /// An archived object lists its aborted transactions. The archive's crate has the switch.
    AbortedInFooter,
    /// No append waits for an upload.
    AppendWithoutBucket,
    /// A leader removes the objects that earlier leaders left behind. The archive's crate has the switch.
    OrphansRemoved,
    /// An object is removed only once a catalog without it is stored.
    RemoveAfterCatalog,
    /// No commit marker is written while a cut is taken.
    CommitsHeldForCut,
    /// Topics that share transactions are cut together.
    LinkedTopicsCutTogether,
    /// Compaction stops at the head's end and at the stored cut.
    CompactBelowCut,
    /// A share group's acknowledgement succeeds only once its state is committed.
    AcknowledgedWhenCommitted,
    /// A coordinator stores a share partition's state only for the leader that loaded it last.
    ShareWriteFenced,
    /// Only the member that holds a record's lock acknowledges it.
    OnlyHolderAcknowledges,
    /// Records between the stored runs of a share partition are available.
    ShareGapsAvailable,
    /// A `read_committed` share group acquires no aborted record.
    AbortedNotAcquired,
    /// A rejected record is stored as finished only after its dead letter is appended.
    LetterBeforeFinished,
}

impl Mutant {
    /// The rules of groups.
    pub const GROUP_MUTANTS: &'static [Mutant] = &[
        Mutant::MemberEpochOnCommit,
        Mutant::RevokeBeforeAssign,
        Mutant::AnswerWhenCommitted,
        Mutant::ConfirmBeforeAnswer,
        Mutant::GroupsFromTheLog,
        Mutant::CommitForwards,
        Mutant::ReadableAssignment,
    ];

    /// The rules of repair by range.
    pub const REPAIR_MUTANTS: &'static [Mutant] = &[Mutant::RepairFromAnyReplica, Mutant::NoStateAcrossHole];

    /// The rules of the transaction coordinator.
    pub const TRANSACTION_COORDINATOR_MUTANTS: &'static [Mutant] = &[
        Mutant::MarkerAfterDecision,
        Mutant::RepeatedEndByIdentity,
        Mutant::EpochRaisedAtEnd,
        Mutant::ParticipantsVerified,
        Mutant::MarkersAfterLoad,
    ];

    /// The rules of logs with transactions.
    pub const TRANSACTIONAL_LOG_MUTANTS: &'static [Mutant] = &[
        Mutant::EnlistBeforeAppend,
        Mutant::TransactionNumberCompared,
        Mutant::TruncationUndoesMarker,
        Mutant::StableWhenCommitted,
        Mutant::RetainOpenTransactions,
        Mutant::TruncationReopensTransaction,
        Mutant::KeepMarkerUntilReplicated,
        Mutant::AbortedReplacesNothing,
    ];

    /// The rules of groups with classic members.
    pub const CLASSIC_GROUP_MUTANTS: &'static [Mutant] = &[
        Mutant::AnswerWhenCommitted,
        Mutant::GenerationOnCommit,
        Mutant::GenerationOnSync,
        Mutant::StoreGeneration,
        Mutant::RefuseParkedAssignments,
    ];

    /// The rules of groups that have both classic and other members.
    pub const MIXED_GROUP_MUTANTS: &'static [Mutant] = &[Mutant::ConvertWithOwners];

    /// The rules of offsets in transactions.
    pub const TRANSACTIONAL_OFFSET_MUTANTS: &'static [Mutant] = &[
        Mutant::RequireStable,
        Mutant::OffsetsAfterMarker,
        Mutant::EnlistedSinceLoad,
        Mutant::MarkerNumberOnOffsets,
    ];

    /// The rules of a mirror's log.
    pub const MIRROR_LOG_MUTANTS: &'static [Mutant] = &[
        Mutant::CopyAtExpectedEnd,
        Mutant::CopiedMarkersApplied,
        Mutant::CopiesOutsideProducerState,
        Mutant::CopiesNotCompacted,
    ];

    /// The rules of a standby's restore points.
    pub const STANDBY_MUTANTS: &'static [Mutant] = &[
        Mutant::PointWhollyCopied,
        Mutant::PointAfterRemovals,
        Mutant::ReadersStopAtPoint,
        Mutant::PromotionTruncates,
        Mutant::PromotionSetsOffsets,
    ];

    /// The rules of pausing and moving a running group.
    pub const HOLD_MUTANTS: &'static [Mutant] = &[
        Mutant::RevokeBeforeReset,
        Mutant::SyncBeforeReset,
        Mutant::StableBeforeReset,
        Mutant::CommitAfterReset,
    ];

    /// The rules of the archive.
    pub const ARCHIVE_MUTANTS: &'static [Mutant] = &[
        Mutant::LeaderContinuesArchive,
        Mutant::DeleteOnlyArchived,
        Mutant::HeadFromLeader,
        Mutant::AbortedInFooter,
        Mutant::AppendWithoutBucket,
        Mutant::OrphansRemoved,
        Mutant::RemoveAfterCatalog,
        Mutant::CommitsHeldForCut,
        Mutant::LinkedTopicsCutTogether,
        Mutant::CompactBelowCut,
    ];

    /// The rules of copying compacted logs.
    pub const COMPACTED_COPY_MUTANTS: &'static [Mutant] = &[
        Mutant::OneHistoryBelowRemovals,
        Mutant::RemovalsInherited,
        Mutant::OpenTransactionNeedsMarker,
        Mutant::SubstituteBeyondRemovals,
        Mutant::TombstonesAwaitCompaction,
    ];

    /// The rules of replication and of the controller.
    pub const ALL: &'static [Mutant] = &[
        Mutant::BrokerEpochOnFollow,
        Mutant::LeaderEpochOnFollow,
        Mutant::ProgressReset,
        Mutant::FollowedInEpoch,
        Mutant::CaughtUpToHighWatermark,
        Mutant::CaughtUpToEpochStart,
        Mutant::ReportedBeforeInSync,
        Mutant::BrokerEpochInProposal,
        Mutant::PartitionEpochCompared,
        Mutant::MinIsrGate,
        Mutant::MaximalIsr,
        Mutant::TruncateBeforeHighWatermark,
        Mutant::SyncBeforeAcknowledging,
        Mutant::DedupeWindow,
        Mutant::ConditionOnWholeLog,
        Mutant::ConflictWhenCommitted,
        Mutant::SequenceBeforeCondition,
        Mutant::LookupAtLogEnd,
        Mutant::ServeWaitingReads,
        Mutant::SuspectRule,
        Mutant::SyncedEndNoted,
        Mutant::RememberedEpoch,
        Mutant::OneProcess,
        Mutant::RegistrationCompared,
        Mutant::KeepCommitted,
        Mutant::KeepUntilReplaced,
        Mutant::ElectByContents,
        Mutant::RecordsAreNotDamage,
        Mutant::ResetForNewChain,
        Mutant::WitnessFirst,
        Mutant::RelievedOfLeading,
        Mutant::TrustedClock,
        Mutant::StampedAfterJump,
        Mutant::VerdictBeforeAppend,
        Mutant::DecideOnPending,
        Mutant::DecideAfterOwnTerm,
    ];
}

#[cfg(feature = "mutants")]
mod switch {
    use std::cell::Cell;

    use super::Mutant;

    std::thread_local! {
        static ACTIVE_MUTANT: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    /// Disables this rule, or none, in every machine that this thread drives.
    pub fn set(mutant: Option<Mutant>) {
        ACTIVE_MUTANT.set(mutant);
    }

    /// Whether this rule is disabled.
    pub fn is_on(mutant: Mutant) -> bool {
        ACTIVE_MUTANT.get() == Some(mutant)
    }
}

#[cfg(feature = "mutants")]
pub use switch::set;

/// Whether this rule is disabled.
#[inline(always)]
pub fn is_on(_mutant: Mutant) -> bool {
    cfg_select! {
        feature = "mutants" => switch::is_on(_mutant),
        _ => false,
    }
}

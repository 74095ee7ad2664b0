//! Counters that show which situations the runs reach.

/// Counts the situations that a run exercised.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Events handled.
    pub steps: u64,
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// Frames that consumers read.
    pub consumed: u64,
    /// Failed writes, which may have been appended.
    pub unknown: u64,
    /// Batches sent again on another stream.
    pub resent: u64,
    /// Conditional appends that were acknowledged.
    pub conditions_met: u64,
    /// Conditional appends that conflicted.
    pub conflicts: u64,
    /// Attempts of conditional appends that were abandoned before they reached the leader.
    pub abandoned_attempts: u64,
    /// Partition leader elections.
    pub elections: u64,
    /// Elections while writes were pending.
    pub elections_under_way: u64,
    /// Unclean shutdowns.
    pub crashes: u64,
    /// Crashes by power loss.
    pub power_losses: u64,
    /// Disks replaced by empty ones.
    pub wipes: u64,
    /// Disks rolled back to a snapshot.
    pub put_back: u64,
    /// Rollbacks that only other replicas could detect.
    pub put_back_unnoticed: u64,
    /// Runs that ended early, because no replica could detect a rollback.
    pub beyond_promise: u64,
    /// Restarted leaders' requests to be replaced by a follower with a longer log.
    pub handovers: u64,
    /// Starts with a copy of a broker's disk.
    pub second_processes: u64,
    /// Clean shutdowns.
    pub rolls: u64,
    /// Failed syncs and writes.
    pub disk_faults: u64,
    /// Times that a disk was full, hung or slow.
    pub disk_troubles: u64,
    /// Runs in which that stopped a leader's writes in the recovered cluster.
    pub reliefs: u64,
    /// Runs in which a slow broker left the ISRs of the recovered cluster.
    pub slow_reliefs: u64,
    /// Bits flipped.
    pub flips: u64,
    /// Frames damaged together with frames of the partition's other replicas.
    pub replicas_damaged: u64,
    /// Segments of the recovered cluster that were damaged, while a copy of each frame was left.
    pub segments_damaged: u64,
    /// Compacted partitions that had such damage on all replicas at once.
    pub compacted_damaged: u64,
    /// Damaged segments that were replaced by repaired copies.
    pub segments_repaired: u64,
    /// Logs that were opened again, because holes had hidden their state.
    pub reopened_after_repair: u64,
    /// Partitions in which an operator gave up holes that no replica could fill.
    pub holes_given_up: u64,
    /// Lookups by time that ended at a malformed batch.
    pub malformed_found: u64,
    /// Offline partitions that got a leader at the end of the run.
    pub unclean_elections: u64,
    /// Links that were cut.
    pub cuts: u64,
    /// ISR changes that leaders proposed.
    pub in_sync_changes: u64,
    /// Raft elections.
    pub controller_elections: u64,
    /// Metadata snapshots installed.
    pub snapshots: u64,
    /// Topics created, altered and deleted.
    pub topic_changes: u64,
    /// Topics that were deleted, and could be undeleted.
    pub soft_deletions: u64,
    /// Topics that were undeleted.
    pub undeletions: u64,
    /// Topics that were set aside, or undeleted under another name.
    pub renames: u64,
    /// Soft-deleted topics that were purged or expired.
    pub purges: u64,
    /// Salvages that left a gap to the archive.
    pub gaps_refilled: u64,
    /// Reassignments started.
    pub reassignments: u64,
    /// Blocks of producer ids allocated.
    pub id_blocks: u64,
    /// Runs with groups.
    pub with_groups: u64,
    /// Runs in which a coordinator moved.
    pub with_coordinator_move: u64,
    /// Runs in which a member was fenced.
    pub with_fenced_member: u64,
    /// Runs in which a partition changed its owner.
    pub with_rebalance: u64,
    /// Coordinator failovers.
    pub coordinator_moves: u64,
    /// Heartbeats rejected as fenced or unknown.
    pub members_fenced: u64,
    /// Members that a coordinator removed.
    pub members_removed: u64,
    /// Times that a member got partitions.
    pub rebalances: u64,
    /// Offsets committed.
    pub commits: u64,
    /// Commits rejected for a stale epoch or an unknown member.
    pub stale_commits: u64,
    /// Assignments that members of the classic group got.
    pub classic_assignments: u64,
    /// Times that a group with members changed its protocol.
    pub conversions: u64,
    /// Runs with transactions.
    pub with_transactions: u64,
    /// Transactions that their coordinator committed.
    pub transactions_committed: u64,
    /// Transactions that their coordinator aborted, for any cause.
    pub transactions_aborted: u64,
    /// Transactions that timed out.
    pub transaction_timeouts: u64,
    /// Transactions that another producer or an operator aborted.
    pub transactions_fenced: u64,
    /// Failovers of the transaction coordinator.
    pub transaction_coordinator_moves: u64,
    /// Times that a transactional id used up its epochs, and got a new producer id.
    pub epoch_overflows: u64,
    /// Batches and offsets that were refused because they arrived after their transaction's end.
    pub late_requests_refused: u64,
    /// Markers that were sent to a participant again.
    pub markers_repeated: u64,
    /// Truncations of logs with transactions.
    pub transactional_cuts: u64,
    /// Aborted records that committed reads passed over.
    pub aborted_records_skipped: u64,
    /// Committed records that reads no longer found, because compaction had removed them.
    pub compacted_records_skipped: u64,
    /// Records that the read-process-write loop copied in committed transactions.
    pub inputs_copied: u64,
    /// Fetches of the loop's offset that had to wait for a transaction.
    pub unstable_offsets: u64,
    /// Pipelined batches that waited while the coordinator confirmed an earlier one.
    pub batches_behind_enlistment: u64,
    /// Batches that a shard postponed, or rejected for too few replicas, while later ones were in flight.
    pub pipelines_postponed: u64,
    /// Commits of offsets that were confirmed before their group coordinator loaded its log, and arrived after that.
    pub commits_stalled_over_load: u64,
    /// Trims that asked to delete records of a transaction without a committed marker.
    pub trims_beyond_stable_offset: u64,
    /// Trims that asked for a log start inside a batch.
    pub trims_inside_batch: u64,
    /// Empty replicas that copied the batch around their log start.
    pub trimmed_batches_copied: u64,
    /// Transactions that were open when one of their topics was deleted.
    pub open_at_topic_deletion: u64,
    /// Transactions that were being ended when one of their topics was deleted.
    pub ending_at_topic_deletion: u64,
    /// Runs in which an offline partition excused transactions from ending.
    pub transactions_blocked: u64,
    /// Runs in which damage hid committed records from the checks of transactions.
    pub transactions_unchecked: u64,
    /// Times that a broker's wall clock was set wrong, or right again.
    pub clock_jumps: u64,
    /// Times that a leader allowed a follower to drop tombstones.
    pub tombstone_releases: u64,
    /// Follow requests that a leader accepted after it had removed tombstones or markers.
    pub follows_after_removals: u64,
    /// Moves of the compacted partition whose replicas compact at different times.
    pub compacted_moves: u64,
    /// Leader changes while the new replica of such a move was copying.
    pub leader_changes_during_copies: u64,
    /// Accepted gaps of records that a mirror's source had deleted.
    pub trimmed_gaps: u64,
    /// Accepted gaps in which the source may have removed tombstones.
    pub compacted_gaps: u64,
    /// Copies that halted after an unclean election at the source.
    pub diverged_copies: u64,
    /// Runs with a planned promotion.
    pub planned_promotions: u64,
    /// Runs with a forced promotion.
    pub forced_promotions: u64,
    /// Transactions that a promotion aborted.
    pub aborted_by_promotion: u64,
    /// Partitions that a promotion truncated.
    pub truncated_by_promotion: u64,
    /// Log truncations.
    pub truncations: u64,
    /// Runs that ended with an offline partition.
    pub ended_offline: u64,
    /// Partitions at the end of the run.
    pub partitions: u64,
    /// Offline partitions at the end of the run.
    pub partitions_offline: u64,
    /// Heads of archives that were committed.
    pub archive_heads: u64,
    /// Heads whose start retention has raised.
    pub archives_expired: u64,
    /// Heads that replaced the objects of a compacted topic.
    pub archives_replaced: u64,
    /// Objects removed from the bucket.
    pub objects_removed: u64,
    /// Elected replicas that dropped their log for the archive.
    pub leaders_restarted: u64,
    /// Downloads for a new leader whose topic is whole on disk.
    pub refills: u64,
    /// Catalogs that were restored.
    pub restores: u64,
    /// Open transactions in the restored partitions.
    pub aborted_by_restore: u64,
    /// Syncs that went to a broker's journal.
    pub journal_commits: u64,
    /// Write-backs of the journal's frames for a log that was not open.
    pub write_backs: u64,
}

macro_rules! sum_fields {
    ($into:ident, $from:ident: $($field:ident),* $(,)?) => { $($into.$field += $from.$field;)* };
}

impl Coverage {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        sum_fields!(self, other: steps, acknowledged, consumed, unknown, resent, elections, elections_under_way, crashes, power_losses,
            wipes, put_back, put_back_unnoticed, beyond_promise, handovers, second_processes, rolls, disk_faults, disk_troubles,
            reliefs, slow_reliefs, flips,
            replicas_damaged, malformed_found, unclean_elections, cuts, in_sync_changes, controller_elections, snapshots,
            segments_damaged, compacted_damaged, segments_repaired, reopened_after_repair, holes_given_up, topic_changes, reassignments,
            soft_deletions, undeletions, renames, purges, gaps_refilled,
            id_blocks, with_groups, with_coordinator_move, with_fenced_member, with_rebalance, coordinator_moves, members_fenced,
            members_removed, rebalances, commits, stale_commits, classic_assignments, conversions, conditions_met, conflicts,
            abandoned_attempts, clock_jumps, tombstone_releases, truncations, ended_offline, partitions, partitions_offline,
            follows_after_removals, compacted_moves, leader_changes_during_copies, with_transactions, transactions_committed,
            transactions_aborted, transaction_timeouts, transactions_fenced, transaction_coordinator_moves, epoch_overflows,
            late_requests_refused, markers_repeated, transactional_cuts, aborted_records_skipped, compacted_records_skipped,
            inputs_copied, unstable_offsets, transactions_blocked, transactions_unchecked, batches_behind_enlistment,
            pipelines_postponed, commits_stalled_over_load, trims_beyond_stable_offset, trims_inside_batch, trimmed_batches_copied,
            open_at_topic_deletion, ending_at_topic_deletion, trimmed_gaps, compacted_gaps, diverged_copies, planned_promotions,
            forced_promotions, aborted_by_promotion, truncated_by_promotion,
            archive_heads, archives_expired, archives_replaced, objects_removed,
            leaders_restarted, refills, restores, aborted_by_restore, journal_commits, write_backs);
    }
}

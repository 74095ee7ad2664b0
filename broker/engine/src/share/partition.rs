//! A share partition on its leader: its writes, its dead letters, and changes of its log and its settings.

use std::iter::once;
use std::ops::Range;
use std::sync::Arc;

use quire_protocol::Offset;

use super::runs::{Phase, Runs, UNBOUNDED};
use super::{RejectCause, ShareState};
use crate::Time;
use crate::group_config::ShareConfig;
use crate::mutant::{self, Mutant};

/// One group's records in one partition, from one load on. `M` identifies a holder, and is cheap to clone.
///
/// A call costs time for each run, batch and acknowledged range, and none for each record. After any change the caller
/// asks for [`take_write`](Self::take_write), [`due_letters`](Self::due_letters), [`deadline`](Self::deadline) and
/// [`next_read`](Self::next_read).
#[derive(Debug)]
pub struct SharePartition<M> {
    pub(super) config: ShareConfig,
    pub(super) runs: Runs<M>,
    pub(super) log_start: Offset,
    /// The revision in memory.
    pub(super) revision: Revision,
    /// The revision of the last write. That write is in flight while this is above `committed`.
    written: Revision,
    committed: Revision,
    /// How many records have reached the delivery limit since [`take_given_up`](Self::take_given_up).
    pub(super) given_up: u64,
    /// The records that were deleted unfinished since [`take_deleted`](Self::take_deleted).
    deleted: Option<DeletedRecords>,
    /// Whether a native member has acquired or renewed a lock since the last write.
    pub(super) has_unstored_locks: bool,
}

/// Counts the changes of the stored state since the load. Revisions of different loads are unrelated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revision(u64);

/// Consecutive records whose dead letters must be appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueLetters {
    /// The first offset. Retention or compaction may have removed the records.
    pub first: Offset,
    /// The offset after the last.
    pub end: Offset,
    /// How often each record was delivered.
    pub deliveries: u16,
    /// Why the records were rejected.
    pub cause: RejectCause,
    /// The error of the last delivery, if a native member had it.
    pub error: Option<Arc<str>>,
}

/// Records that retention or a trim has deleted while they waited for a delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedRecords {
    /// From the first of them to the end of the last.
    pub offsets: Range<Offset>,
    /// How many of these offsets were waiting.
    pub count: u64,
}

impl Revision {
    pub(super) const LOADED: Revision = Revision(0);

    pub(super) fn next(self) -> Revision {
        Revision(self.0 + 1)
    }
}

impl<M: Clone + PartialEq> SharePartition<M> {
    /// Continues from a committed state.
    pub fn new(now: Time, state: &ShareState, config: ShareConfig) -> SharePartition<M> {
        let mut partition = SharePartition {
            config,
            runs: Runs::load(now, state),
            log_start: Offset::ZERO,
            revision: Revision::LOADED,
            written: Revision::LOADED,
            committed: Revision::LOADED,
            given_up: 0,
            deleted: None,
            has_unstored_locks: false,
        };
        partition.drop_letters_without_topic();
        partition
    }

    /// The group's settings.
    pub fn config(&self) -> &ShareConfig {
        &self.config
    }

    /// The first unfinished offset. It may not be committed yet.
    pub fn start(&self) -> Offset {
        self.runs.start()
    }

    /// Applies changed settings. Existing locks keep their deadlines, and an available record that is beyond a lowered
    /// delivery limit is delivered once more.
    pub fn reconfigure(&mut self, config: ShareConfig) {
        self.config = config;
        self.drop_letters_without_topic();
    }

    /// Finishes the records below the first readable offset. Rejected records still get their dead letters.
    pub fn on_log_start(&mut self, log_start: Offset) {
        self.log_start = self.log_start.max(log_start);
        // A member has an acquired record, although the log has deleted it.
        for (part, phase) in self.runs.within(Offset::ZERO..log_start) {
            if matches!(phase, Phase::Available(_) | Phase::Postponed { .. }) {
                let deleted = self.deleted.get_or_insert(DeletedRecords { offsets: part.clone(), count: 0 });
                deleted.offsets.end = deleted.offsets.end.max(part.end);
                deleted.count += part.end.since(part.start);
            }
        }
        self.finish(once(Offset::ZERO..log_start), |phase| {
            !matches!(phase, Phase::Rejected { .. } | Phase::Finished)
        });
    }

    /// Forgets the offsets that the log has lost, as in an unclean election, because new records will reuse them.
    /// `log_end` is never a high watermark: a new leader's can be below records that were delivered.
    pub fn truncate(&mut self, log_end: Offset) {
        if log_end < self.runs.in_flight_end() {
            self.runs.truncate(log_end);
            self.revision = self.revision.next();
        }
    }

    /// Makes a write due if native members' locks have changed, and returns the revision that has them. An acquisition causes no write
    /// by itself, because most locks end sooner than a write would.
    pub fn store_locks(&mut self) -> Revision {
        if std::mem::take(&mut self.has_unstored_locks) {
            self.revision = self.revision.next();
        }
        self.revision
    }

    /// Returns the bytes of the error texts that wait for their dead letters.
    pub fn error_bytes(&self) -> usize {
        let length = |phase: &Phase<M>| match phase {
            Phase::Rejected { error: Some(error), .. } => error.len(),
            _ => 0,
        };
        self.runs.all().iter().map(|run| length(&run.phase)).sum()
    }

    /// Returns the state to store, if it has changed and no write is in flight. If the write is fenced or its outcome is
    /// unknown, the caller fails the waiting acknowledgements, drops this value, and loads again.
    pub fn take_write(&mut self, now: Time) -> Option<ShareState> {
        if self.written > self.committed || self.is_stored() {
            return None;
        }
        self.written = self.revision;
        self.has_unstored_locks = false;
        Some(self.runs.to_stored(now))
    }

    /// Returns how many records have reached the delivery limit since the last call. The caller stores the number with the state
    /// that it has just taken, so that a failover counts no record twice.
    pub fn take_given_up(&mut self) -> u64 {
        std::mem::take(&mut self.given_up)
    }

    /// Returns the records that were deleted unfinished since the last call. The caller stores them with the state that it has just taken.
    pub fn take_deleted(&mut self) -> Option<DeletedRecords> {
        self.deleted.take()
    }

    /// Notes that the write in flight is committed.
    pub fn on_committed(&mut self) {
        self.committed = self.written;
    }

    /// Whether an acknowledgement that returned `revision` has succeeded.
    pub fn is_committed(&self, revision: Revision) -> bool {
        revision <= self.committed || mutant::is_on(Mutant::AcknowledgedWhenCommitted)
    }

    /// Whether every change is committed.
    pub fn is_stored(&self) -> bool {
        self.revision == self.committed
    }

    /// The records whose rejection is committed, in ascending order. They are due until
    /// [`on_letters_appended`](Self::on_letters_appended), so the caller keeps one append in flight.
    pub fn due_letters(&self) -> impl Iterator<Item = DueLetters> {
        self.runs.all().iter().filter_map(|run| match run.phase {
            Phase::Rejected { deliveries, cause, ref error, stored_by } if stored_by <= self.committed => {
                Some(DueLetters { first: run.first, end: run.end, deliveries, cause, error: error.clone() })
            }
            _ => None,
        })
    }

    /// Finishes the records of `due` that lie below `end`, because their dead letters are committed.
    pub fn on_letters_appended(&mut self, due: &[DueLetters], end: Offset) {
        let appended = due.iter().map(|letters| letters.first..letters.end.min(end));
        self.finish(appended, |phase| matches!(phase, Phase::Rejected { .. }));
    }

    /// Applies changes, and begins a revision unless all of them are locks.
    pub(super) fn apply(&mut self, changes: Vec<(Range<Offset>, Phase<M>)>) {
        if changes.iter().any(|(_, phase)| !matches!(phase, Phase::Acquired { .. })) {
            self.revision = self.revision.next();
        }
        self.has_unstored_locks |= changes
            .iter()
            .any(|(_, phase)| matches!(phase, Phase::Acquired { member, .. } if member.is_native));
        self.runs.set(changes);
    }

    fn drop_letters_without_topic(&mut self) {
        if self.config.dead_letter_topic.is_none() {
            self.finish(once(Offset::ZERO..UNBOUNDED), |phase| matches!(phase, Phase::Rejected { .. }));
        }
    }

    fn finish(&mut self, ranges: impl Iterator<Item = Range<Offset>>, selects: impl Fn(&Phase<M>) -> bool) {
        let selected =
            ranges.flat_map(|offsets| self.runs.within(offsets)).filter(|(_, phase)| selects(phase));
        let changes = selected.map(|(part, _)| (part, Phase::Finished)).collect();
        self.apply(changes);
    }
}

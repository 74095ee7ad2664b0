//! Remembers which topics and groups recent commits had in common, so that they share their restore points.
//!
//! Nothing new is stored: a coordinator finds the commits in its log. If compaction or a limit has removed some, the report says so.

use std::collections::BTreeMap;

use quire_protocol::cut::{Participants, TransactionLinks};
use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{ProducerEpoch, Timestamp};

use super::record::TransactionRecord;
use super::request::{Participant, TransactionState};

/// Topics stay linked this long after their last common commit. It is several times the usual interval of points.
const RETENTION_MS: i64 = 3_600_000;
/// The most topics and groups in all links together.
const PARTICIPANTS_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct RecentLinks {
    /// The time of each combination's last commit.
    committed: BTreeMap<Participants, Timestamp>,
    participants: usize,
    /// Commits up to this time may be missing.
    complete_after: Timestamp,
}

impl RecentLinks {
    /// Notes a record's transaction, if the record decides a commit.
    pub(super) fn add(&mut self, record: &TransactionRecord) {
        if record.marker().is_none_or(|marker| marker.outcome != TransactionOutcome::Commit) {
            return;
        }
        let participants = summarize_participants(&record.participants);
        let count = participants.count();
        if count > 1 && self.committed.insert(participants, record.updated_at).is_none() {
            self.participants += count;
        }
        if self.participants > PARTICIPANTS_MAX {
            // The older half goes at once, so that this is rare.
            let mut times = Vec::from_iter(self.committed.values().copied());
            times.sort_unstable();
            self.forget_up_to(times[times.len() / 2]);
        }
    }

    /// Notes a record of the log. `has_earlier` says that the log had an earlier record of its transactional id.
    pub(super) fn replay(&mut self, record: &TransactionRecord, has_earlier: bool) {
        let is_first = record.state == TransactionState::Empty && record.producer.epoch == ProducerEpoch(0);
        if !has_earlier && !is_first {
            self.complete_after = self.complete_after.max(record.updated_at);
        }
        self.add(record);
    }

    pub(super) fn expire(&mut self, now: Timestamp) {
        self.forget_up_to(Timestamp(now.0.saturating_sub(RETENTION_MS)));
    }

    pub(super) fn report(&self, unsettled: Participants) -> TransactionLinks {
        let committed = self.committed.keys().cloned().collect();
        TransactionLinks { committed, unsettled, complete_after: self.complete_after }
    }

    fn forget_up_to(&mut self, time: Timestamp) {
        for (participants, last) in self.committed.extract_if(.., |_, last| *last <= time) {
            self.participants -= participants.count();
            self.complete_after = self.complete_after.max(last);
        }
    }
}

pub(super) fn summarize_participants<'a>(all: impl IntoIterator<Item = &'a Participant>) -> Participants {
    let mut summary = Participants::default();
    for participant in all {
        match participant {
            Participant::Partition(id) => summary.topics.insert(id.topic),
            Participant::Group(group) => summary.groups.insert(group.clone()),
        };
    }
    summary
}

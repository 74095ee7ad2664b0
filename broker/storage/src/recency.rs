//! Estimates which part of a log is still in the page cache, by bytes written since and not by time.
//!
//! All logs of the process share the page cache, so a write to any log ages every byte. Each log keeps a few
//! marks that pair its own count of written bytes with the total.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use quire_protocol::limits;
use quire_protocol::sync::lock;

/// Bytes written to all logs between two marks of one log.
const MARK_STEP_BYTES: u64 = limits::RECENT_BYTES / 64;
/// Bytes written to all logs of this process.
static BYTES_WRITTEN_TOTAL: AtomicU64 = AtomicU64::new(0);

/// How recent the bytes are that were written to one log since it was opened.
#[derive(Debug, Default)]
pub(crate) struct WriteRecency {
    /// Marks that record how recent the log's written bytes are, oldest first.
    marks: Mutex<VecDeque<WriteMark>>,
    /// The total of written bytes at which the next mark is due.
    due_at: AtomicU64,
}

#[derive(Debug, Clone, Copy)]
struct WriteMark {
    written_to_all: u64,
    written: u64,
}

impl WriteRecency {
    /// Records a write of `bytes` to this log, which had `written` before.
    pub(crate) fn record_write(&self, written: u64, bytes: u64) {
        self.add_mark(BYTES_WRITTEN_TOTAL.fetch_add(bytes, Ordering::Relaxed), written);
    }

    /// Returns the point, in this log's `written` bytes, from which data is likely in the page cache.
    pub(crate) fn recent_from(&self, written: u64) -> u64 {
        self.recent_from_at(BYTES_WRITTEN_TOTAL.load(Ordering::Relaxed), written)
    }

    /// Drops all marks, so that nothing written so far counts as recent.
    pub(crate) fn clear_marks(&self) {
        *self.lock_marks() = VecDeque::new();
        self.due_at.store(0, Ordering::Relaxed);
    }

    fn add_mark(&self, written_to_all: u64, written: u64) {
        if written_to_all < self.due_at.load(Ordering::Relaxed) {
            return;
        }
        self.due_at.store(written_to_all + MARK_STEP_BYTES, Ordering::Relaxed);
        let mut marks = self.lock_marks();
        marks.retain(|mark| mark.is_recent(written_to_all));
        marks.push_back(WriteMark { written_to_all, written });
    }

    fn recent_from_at(&self, written_to_all: u64, written: u64) -> u64 {
        let marks = self.lock_marks();
        let oldest = marks.iter().find(|mark| mark.is_recent(written_to_all));
        let from = oldest.map_or(written, |mark| mark.written);
        from.max(written.saturating_sub(limits::LOG_RECENT_BYTES))
    }

    fn lock_marks(&self) -> MutexGuard<'_, VecDeque<WriteMark>> {
        lock(&self.marks)
    }
}

impl WriteMark {
    fn is_recent(&self, written_to_all: u64) -> bool {
        written_to_all.saturating_sub(self.written_to_all) <= limits::RECENT_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_log_written_alone_is_recent_up_to_its_own_bound() {
        let recency = WriteRecency::default();
        let mut written = 0;
        while written < 3 * limits::LOG_RECENT_BYTES {
            recency.add_mark(written, written);
            written += 1 << 20;
        }
        assert_eq!(recency.recent_from_at(written, written), written - limits::LOG_RECENT_BYTES);
    }

    #[test]
    fn logs_share_the_budget_of_recent_bytes() {
        const LOG_COUNT: u64 = 500;
        let logs: Vec<WriteRecency> = (0..LOG_COUNT).map(|_| WriteRecency::default()).collect();
        let mut written_to_all = 0;
        let mut written = 0;
        while written < 16 << 20 {
            for log in &logs {
                log.add_mark(written_to_all, written);
                written_to_all += 64 * 1024;
            }
            written += 64 * 1024;
        }
        let recent = logs.iter().map(|log| written - log.recent_from_at(written_to_all, written));
        let recent: u64 = recent.sum();
        let most = limits::RECENT_BYTES + MARK_STEP_BYTES;
        assert!((limits::RECENT_BYTES / 2..=most).contains(&recent), "{recent} of {written_to_all}");
        assert!(logs.iter().all(|log| log.lock_marks().len() <= 66), "a few marks each");
    }

    #[test]
    fn writes_to_other_logs_age_a_log_but_not_its_next_record() {
        let recency = WriteRecency::default();
        recency.add_mark(0, 0);
        assert_eq!(recency.recent_from_at(100, 100), 0);
        assert_eq!(recency.recent_from_at(limits::RECENT_BYTES + 1, 100), 100);
        recency.add_mark(limits::RECENT_BYTES + 1, 100);
        assert_eq!(recency.recent_from_at(limits::RECENT_BYTES + 51, 150), 100);
        recency.clear_marks();
        assert_eq!(recency.recent_from_at(limits::RECENT_BYTES + 51, 150), 150);
        recency.add_mark(limits::RECENT_BYTES + 51, 150);
        assert_eq!(recency.recent_from_at(limits::RECENT_BYTES + 61, 160), 150);
    }
}

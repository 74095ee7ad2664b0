//! Replica progress, and the rule that derives the high watermark from it.

use quire_protocol::Offset;
use quire_protocol::topic_config::Sync;

use crate::mutant::{self, Mutant};

/// One replica's log end and durable end. The leader's copy never goes back within a follow request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The log end offset: the next offset to be written.
    pub log_end: Offset,
    /// The offset up to which the log is synced to disk.
    pub durable_end: Offset,
}

impl Progress {
    /// Returns the end of what is safe on this replica: synced with `sync = always`, otherwise appended.
    pub fn safe_end(&self, sync: Sync) -> Offset {
        match sync {
            Sync::Always if mutant::is_on(Mutant::SyncBeforeAcknowledging) => self.log_end,
            Sync::Always => self.durable_end,
            Sync::Interval => self.log_end,
        }
    }
}

/// The rule by which offsets are committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitRule {
    /// The topic's sync policy, which decides whether a batch must be on disk to count as replicated.
    pub sync: Sync,
    /// The minimum ISR size for committing.
    pub min_insync_replicas: u32,
}

/// Returns the lowest safe end, or `None` if any replica's is unknown.
pub(super) fn committed_end(safe_ends: impl Iterator<Item = Option<Offset>>) -> Option<Offset> {
    safe_ends.reduce(|lowest, safe_end| Some(lowest?.min(safe_end?))).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_replica_decides_and_an_unknown_one_holds_everything_back() {
        let ends = |ends: &[Option<u64>]| committed_end(ends.iter().map(|end| end.map(Offset)));
        assert_eq!(ends(&[Some(8), Some(5)]), Some(Offset(5)));
        assert_eq!(ends(&[Some(8), None, Some(5)]), None);
        assert_eq!(ends(&[Some(8)]), Some(Offset(8)));
        assert_eq!(ends(&[None]), None);
    }

    #[test]
    fn safe_end_depends_on_the_sync_mode() {
        let progress = Progress { log_end: Offset(9), durable_end: Offset(4) };
        assert_eq!(progress.safe_end(Sync::Always), Offset(4));
        assert_eq!(progress.safe_end(Sync::Interval), Offset(9));
    }
}

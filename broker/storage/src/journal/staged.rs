//! Frames that wait in memory for their commit, so that the journal's thread need not read them back and check them again.
//!
//! All logs of a broker share one budget. A log that finds the budget used up keeps no copy, and syncs its own segment instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::ring::COMMIT_BYTES_MAX;

/// Room for the commit that is being written, and for the next commit (bytes).
const BUDGET_BYTES: usize = 2 * COMMIT_BYTES_MAX as usize;
/// Frames of `sync=interval` stay for a whole interval, so they leave half of the budget to frames that producers wait for.
const UNAWAITED_BYTES_MAX: usize = BUDGET_BYTES / 2;

/// Counts the staged bytes of all logs.
#[derive(Debug, Default)]
pub(super) struct StagingBudget {
    used_bytes: AtomicUsize,
}

/// A copy of consecutive frames of one log. Dropping the copy returns its bytes to the budget.
pub(crate) struct StagedFrames {
    budget: Arc<StagingBudget>,
    /// The copy grows only while all logs together stay within this (bytes).
    used_bytes_max: usize,
    /// This copy's share of the budget.
    allocated_bytes: usize,
    bytes: Vec<u8>,
}

impl StagedFrames {
    pub(super) fn new(budget: Arc<StagingBudget>, is_awaited: bool) -> StagedFrames {
        let used_bytes_max = if is_awaited { BUDGET_BYTES } else { UNAWAITED_BYTES_MAX };
        StagedFrames { budget, used_bytes_max, allocated_bytes: 0, bytes: Vec::new() }
    }

    /// Lets `copy` append `len` bytes. Returns `false`, and appends nothing, if they exceed the budget.
    #[must_use]
    pub(crate) fn try_extend(&mut self, len: usize, copy: impl FnOnce(&mut Vec<u8>)) -> bool {
        // The budget counts allocated bytes. Doubling keeps many small appends cheap.
        let end = self.bytes.len() + len;
        if end > self.allocated_bytes {
            let wanted = end.max(2 * self.allocated_bytes);
            let more = wanted - self.allocated_bytes;
            let within_budget = |used: usize| Some(used + more).filter(|total| *total <= self.used_bytes_max);
            if self.budget.used_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, within_budget).is_err()
            {
                return false;
            }
            self.bytes.reserve_exact(wanted - self.bytes.len());
            self.allocated_bytes = wanted;
        }

        copy(&mut self.bytes);
        assert_eq!(self.bytes.len(), end, "the copy has the announced length");
        true
    }

    pub(crate) fn remove_last(&mut self, len: usize) {
        self.bytes.truncate(self.bytes.len() - len);
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn len(&self) -> u64 {
        self.bytes.len() as u64
    }
}

impl Drop for StagedFrames {
    fn drop(&mut self) {
        self.budget.used_bytes.fetch_sub(self.allocated_bytes, Ordering::Relaxed);
    }
}

impl std::fmt::Debug for StagedFrames {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StagedFrames({} bytes)", self.bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_share_the_budget_and_a_drop_frees_it() {
        let budget = Arc::new(StagingBudget::default());
        let half = vec![7; BUDGET_BYTES / 2];
        let [mut first, mut second, mut third] =
            [(); 3].map(|()| StagedFrames::new(Arc::clone(&budget), true));
        assert!(first.try_extend(half.len(), |out| out.extend(&half)));
        assert!(!StagedFrames::new(Arc::clone(&budget), false).try_extend(1, |out| out.extend(b"x")));
        assert!(second.try_extend(half.len(), |out| out.extend(&half)));

        assert!(!third.try_extend(1, |out| out.extend(b"x")));
        assert_eq!(third.len(), 0);

        drop(first);
        assert!(third.try_extend(3, |out| out.extend(b"xyz")));
        assert_eq!(third.as_bytes(), b"xyz");
    }
}

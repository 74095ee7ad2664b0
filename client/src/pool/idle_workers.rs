//! Reports workers that are idle although the pool's partitions have a backlog.

use std::time::{Duration, Instant};

use crate::telemetry::warning_limit::WarningLimit;

/// The time between two checks of the workers.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The warning needs this many checks in a row, because the pool reads little until it has measured the handler.
const CHECKS_BEFORE_WARNING: u32 = 5;

/// The limit that keeps a partition from reading more records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadLimit {
    RecordsInHand,
    BytesInHand,
    /// A drain could not finish more records in time.
    DrainTimeout,
}

#[derive(Debug, Default)]
pub(super) struct IdleWorkers {
    checks_in_a_row: u32,
    warnings: WarningLimit,
}

impl ReadLimit {
    pub(super) fn setting_to_raise(self) -> &'static str {
        match self {
            ReadLimit::RecordsInHand => "records_in_hand",
            ReadLimit::BytesInHand => "bytes_in_hand",
            ReadLimit::DrainTimeout => "drain_timeout and rebalance_timeout",
        }
    }
}

impl IdleWorkers {
    /// Takes the result of one check, and returns the limit to warn of.
    pub(super) fn on_check(&mut self, now: Instant, limit: Option<ReadLimit>) -> Option<ReadLimit> {
        self.checks_in_a_row = if limit.is_some() { self.checks_in_a_row.saturating_add(1) } else { 0 };
        if self.checks_in_a_row < CHECKS_BEFORE_WARNING {
            return None;
        }
        self.warnings.allow(now).and(limit)
    }
}

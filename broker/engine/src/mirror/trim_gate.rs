//! Keeps a standby from trimming the input that a job has not processed at the restore point.
//!
//! Kafka Streams deletes the input that it has committed. A failover sets a job back to the offsets of the point, so the records from
//! there on must still exist. A trim that is older than the point is followed anyway, because the source had lost those records too.

use quire_protocol::{Offset, Timestamp};

use super::CopyContext;

/// Covers the difference between the clocks of a leader and the controller.
const CLOCK_MARGIN_MS: i64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct TrimGate {
    /// The source's log started here, or later, when the stored point was taken.
    allowed: Offset,
    /// A later log start, and the time at which the source reported it.
    waiting: Option<(Offset, Timestamp)>,
}

impl TrimGate {
    pub(super) fn on_source_start(&mut self, context: &CopyContext<'_>, start: Offset) {
        let point_time = context.mirror.point.as_ref().and_then(|point| point.time);
        let is_before_point =
            |seen_at: Timestamp| point_time > Some(Timestamp(seen_at.0.saturating_add(CLOCK_MARGIN_MS)));
        if let Some((start, _)) = self.waiting.take_if(|(_, seen_at)| is_before_point(*seen_at)) {
            self.allowed = start;
        }
        if start > self.allowed && context.is_wall_trusted {
            self.waiting.get_or_insert((start, context.wall));
        }
    }

    /// Returns the offset up to which the log may be trimmed.
    pub(super) fn limit(&self, context: &CopyContext<'_>) -> Offset {
        let groups = context.mirror.point.iter().flat_map(|point| point.groups.values());
        let needed = groups.filter_map(|offsets| offsets.get(&context.partition)).map(|it| it.offset).min();
        needed.map_or(Offset::MAX, |needed| needed.max(self.allowed))
    }
}

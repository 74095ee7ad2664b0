//! Delays a standby's trims until its restore point is newer than they are.
//!
//! Kafka Streams deletes the input that it has committed. A failover sets a job back to the offsets of the point, so the records from
//! there on must still exist.

use quire_protocol::{Offset, Timestamp};

use super::CopyContext;
use crate::controller::mirrors::TopicMirror;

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
    pub(super) fn limit(&self, mirror: &TopicMirror) -> Offset {
        if mirror.point.as_ref().is_some_and(|point| !point.groups.is_empty()) {
            self.allowed
        } else {
            Offset::MAX
        }
    }
}

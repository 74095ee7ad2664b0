//! Keeps retention near its limits, although it deletes whole segments.
//!
//! A busy log seals its segments often enough. A quiet log would collect small segments that way, and a segment from before a lowered
//! retention is too large already. So the oldest segment is *split* once it holds records that are overdue:
//!
//! ```text
//!   before   ├─ before the log start ─┬──── expired ────┬─────────── kept ───────────┤
//!   after             dropped         ├──── one part ───┼── part ──┼── part ──┼─ part ┤
//! ```
//! A split removes no record of the log. Retention then deletes the expired part by its usual rules.

use std::time::Duration;

use quire_protocol::ids::{Offset, Timestamp};
use quire_protocol::limits;

use super::Log;

/// A smaller segment does not end for its span of time, because copying it again costs less than the files of many (bytes).
const SMALL_SEGMENT_BYTES: u64 = 1024 * 1024;
/// A segment that was sealed in time exceeds its span by less than this (ms), because its age is checked periodically.
const SPAN_TOLERANCE_MS: u64 = 20_000;

/// The retention that a log's segments must fit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SplitSettings {
    /// The limit by age, if segments must follow one.
    pub age: Option<AgeLimit>,
    /// The limit by size, if segments must follow one.
    pub size: Option<SizeLimit>,
}

/// A retention by age, at one time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgeLimit {
    now: Timestamp,
    /// Records that were appended before this time have expired.
    expired_before: Timestamp,
    span_ms: u64,
}

/// A retention by size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeLimit {
    /// The size that the log keeps (bytes).
    pub retention_bytes: u64,
    /// The size of a segment, and so the most by which the log may exceed its limit (bytes).
    pub segment_bytes: u64,
}

/// The inputs of a split. The same split is not repeated, because one large frame can leave a part as large as its source.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Split {
    settings: SplitSettings,
    log_start: Offset,
    /// The bytes by which the log exceeds its limit.
    excess_bytes: u64,
}

impl AgeLimit {
    /// `span` is the longest span of append times in a segment, and so the time for which a record may outlast `retention`.
    pub fn new(now: Timestamp, retention: Duration, span: Duration) -> AgeLimit {
        let retention_ms = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
        AgeLimit {
            now,
            expired_before: Timestamp(now.0.saturating_sub(retention_ms)),
            span_ms: u64::try_from(span.as_millis()).unwrap_or(u64::MAX),
        }
    }

    fn is_overdue(&self, appended_at: Timestamp) -> bool {
        ms_between(appended_at, self.expired_before) > self.span_ms
    }

    /// Whether a segment of `bytes`, whose first frame is from `first`, must end at the time `at`.
    fn ends_segment(&self, first: Timestamp, at: Timestamp, bytes: u64) -> bool {
        bytes >= SMALL_SEGMENT_BYTES && ms_between(first, at) > self.span_ms
    }
}

impl Split {
    /// Whether retention may delete the frame with this append time, which ends at `end_position` of the oldest segment.
    pub(crate) fn has_expired(&self, appended_at: Timestamp, end_position: u64) -> bool {
        end_position <= self.excess_bytes
            || self.settings.age.is_some_and(|age| appended_at < age.expired_before)
    }

    /// Whether a part of `bytes`, whose first frame is from `first`, ends before the frame of `frame_bytes` from `appended_at`.
    pub(crate) fn ends_part(
        &self,
        (first, bytes): (Timestamp, u64),
        (appended_at, frame_bytes): (Timestamp, u64),
    ) -> bool {
        self.settings.size.is_some_and(|size| bytes + frame_bytes > size.segment_bytes)
            || self.settings.age.is_some_and(|age| age.ends_segment(first, appended_at, bytes))
    }
}

impl Log {
    /// Seals the active segment if it is too large or too old for the retention. Call this with each check of retention.
    pub fn seal_for_retention(&mut self, settings: &SplitSettings) {
        let segments = self.segments();
        let Some(last) = segments.last().filter(|last| !last.is_empty()) else { return };

        let is_too_large = settings.size.is_some_and(|size| last.position() > size.segment_bytes);
        // A small segment is sealed only when it must be split.
        let is_too_old = settings.age.zip(last.first_append_time()).is_some_and(|(age, first)| {
            age.ends_segment(first, age.now, last.position()) || segments.len() == 1 && age.is_overdue(first)
        });
        if is_too_large || is_too_old {
            self.seal_active();
        }
    }

    /// Returns the split of the oldest segment, if one is due. The first `settled` segments may be copied.
    pub(super) fn due_split(&self, settings: &SplitSettings, settled: usize) -> Option<Split> {
        let (segments, log_start) = (self.segments(), self.start_offset());
        let (listed, oldest) = self.manifest.segments[..settled].first().zip(segments.first())?;
        // A deletion that is under way has removed its segments for readers, and not yet from the manifest.
        if listed.name != oldest.name() || oldest.is_empty() || oldest.end() <= log_start {
            return None;
        }
        let previous = self.compacting.last_split;

        let excess_bytes =
            settings.size.map_or(0, |size| self.size_bytes().saturating_sub(size.retention_bytes));
        let is_too_large =
            settings.size.is_some_and(|size| excess_bytes.min(oldest.position()) > size.segment_bytes)
                && previous
                    .is_none_or(|split| (split.log_start, split.settings.size) != (log_start, settings.size));

        let previous_age = previous.and_then(|split| split.settings.age);
        let is_too_long = settings.age.zip(oldest.first_append_time()).is_some_and(|(age, first)| {
            let last = oldest.last_append_time();
            age.is_overdue(first)
                && last >= age.expired_before
                && ms_between(first, last) > age.span_ms.saturating_add(SPAN_TOLERANCE_MS)
                && previous_age
                    .is_none_or(|before| before.expired_before.0.abs_diff(age.expired_before.0) > age.span_ms)
        });

        // A log near its limit of segments is merged instead.
        let has_room = segments.len() < limits::SEGMENTS_MAX / 2;
        let split = Split { settings: *settings, log_start, excess_bytes };
        (has_room && (is_too_large || is_too_long)).then_some(split)
    }
}

/// Returns the time from `earlier` to `later` (ms); 0 if a clock was set back in between.
fn ms_between(earlier: Timestamp, later: Timestamp) -> u64 {
    u64::try_from(later.0.saturating_sub(earlier.0)).unwrap_or(0)
}

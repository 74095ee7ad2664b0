//! Which segments are old or many enough to go, and how a whole log goes.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::ids::{Offset, Timestamp};

use crate::disk::Disk;
use crate::log::Log;
use crate::manifest;
use crate::segment::Segment;

/// The clocks by which retention tells how old records are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionClocks {
    /// The wall clock, by which append times are.
    pub wall: Timestamp,
    /// For how long the owner has run, by a clock that never jumps; `None` if append times alone count. Records that the owner
    /// appended meanwhile are no older, and those whose append time lies in the future age by it.
    pub uptime: Option<Duration>,
}

impl From<Timestamp> for RetentionClocks {
    fn from(wall: Timestamp) -> RetentionClocks {
        RetentionClocks { wall, uptime: None }
    }
}

impl RetentionClocks {
    fn uptime_ms(self) -> Option<u64> {
        self.uptime.map(|uptime| u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX - 1))
    }
}

/// A segment that seems older than it can be by more than this (ms) was appended by a clock that was behind.
const BEHIND_MS_MIN: i64 = 60_000;

/// Records that are no part of a log any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retained {
    /// The log start before.
    pub from: Offset,
    /// The log start now.
    pub to: Offset,
    /// Why.
    pub reason: RetentionReason,
}

/// Why records are deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetentionReason {
    /// All of them were appended longer ago than the topic keeps records.
    Time,
    /// The log was larger than the topic allows.
    Size,
    /// Some for the one reason, some for the other.
    TimeAndSize,
    /// The owner said where the log starts: a follower's leader has deleted them.
    LogStart,
    /// Somebody asked for it.
    Request,
}

impl fmt::Display for RetentionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RetentionReason::Time => "time",
            RetentionReason::Size => "size",
            RetentionReason::TimeAndSize => "time and size",
            RetentionReason::LogStart => "deleted by the leader",
            RetentionReason::Request => "request",
        })
    }
}

impl Log {
    /// Marks whole sealed segments for deletion: those whose newest record was appended longer ago than `retention`,
    /// and the oldest while the log is larger than `retention_bytes`. Nothing at or beyond the high watermark goes. An
    /// active segment that has become too old, or of which nothing is to be kept, is sealed: its turn comes the next
    /// time. Segments before the log start are deleted too, whatever the limits are. The next jobs do all of this.
    pub fn retain(
        &mut self,
        now: impl Into<RetentionClocks>,
        retention: Option<Duration>,
        retention_bytes: Option<u64>,
    ) {
        let now = now.into();
        self.note_growth(now, true);
        if retention.is_some() {
            self.correct_active(now);
        }
        let (log_start, high_watermark) = (self.start_offset(), self.high_watermark());
        let segments = self.segments();
        let is_older = |at: usize| {
            retention
                .is_some_and(|retention| u128::from(age_ms(&segments[at..], now)) > retention.as_millis())
        };
        let is_last_expired = segments.last().is_some_and(|last| {
            !last.is_empty()
                && last.end() <= high_watermark
                && (last.end() <= log_start || is_older(segments.len() - 1))
        });
        if is_last_expired || self.is_active_old(now.wall) {
            self.seal_active();
        }
        let mut excess = retention_bytes.map_or(0, |most| self.size_bytes().saturating_sub(most));
        let (mut keep_from, mut is_for_time, mut is_for_size) = (None, false, false);
        // The last one stays: the log goes on from it.
        for (at, segment) in segments.iter().enumerate().take(segments.len().saturating_sub(1)) {
            let len = segment.position();
            // An empty one holds nothing worth its files, whatever is kept.
            let is_over_size = excess >= len;
            if segment.end() > high_watermark || !(is_over_size || segment.end() <= log_start || is_older(at))
            {
                break;
            }
            is_for_size |= is_over_size && len > 0;
            is_for_time |= !is_over_size && segment.end() > log_start;
            excess = excess.saturating_sub(len);
            keep_from = Some(segment.end());
        }
        if let Some(offset) = keep_from {
            let reason = match (is_for_time, is_for_size) {
                (true, true) => RetentionReason::TimeAndSize,
                (false, true) => RetentionReason::Size,
                (_, false) => RetentionReason::Time,
            };
            self.retain_from_segment(offset, reason);
        }
    }

    /// Takes note of when records were appended, by the clock that never jumps. A follower, which may lead later, calls this now and
    /// then in the place of [`Log::retain`]. Unless what came since the last look is new, it may be as old as it says.
    pub fn note_growth(&mut self, now: RetentionClocks, is_new: bool) {
        let Some(uptime_ms) = now.uptime_ms() else { return };
        // Logs are looked at soon after they were opened.
        let looked_at_ms = self.looks_at_ages(uptime_ms).unwrap_or(uptime_ms);
        let looked_at_ms = Some(looked_at_ms).filter(|_| is_new);
        let segments = self.segments();
        let written = segments.iter().rev().filter(|segment| !segment.is_empty());
        let _ = written.take_while(|segment| segment.note_growth(looked_at_ms)).count();
    }

    /// Gives the active segment the right time if its last record was appended by a clock that was behind, and seals it, so that it
    /// keeps the time over a restart.
    fn correct_active(&mut self, now: RetentionClocks) {
        let segments = self.segments();
        let Some(last) = segments.last().filter(|last| !last.is_empty()) else { return };
        let Some(age_ms_max) = now.uptime_ms().and_then(|uptime_ms| last.age_ms_max(uptime_ms)) else {
            return;
        };
        let appended_at = now.wall.0.saturating_sub(i64::try_from(age_ms_max).unwrap_or(i64::MAX));
        if appended_at.saturating_sub(last.last_append_time().0) > BEHIND_MS_MIN {
            last.set_last_append_time(Timestamp(appended_at));
            self.seal_active();
        }
    }

    fn is_active_old(&self, now: Timestamp) -> bool {
        let age_ms = i64::try_from(self.segment_age_ms()).unwrap_or(i64::MAX);
        self.oldest_active_append_time().is_some_and(|oldest| now.0.saturating_sub(oldest.0) > age_ms)
    }
}

/// How long ago the newest record of the first of these segments was appended, at least (ms).
///
/// A record that the owner appended itself is no older than the time since the look before that, whatever its append time says.
/// Where the append time lies in the future, the clock was wrong. Such a segment is older than the one behind it, and than the time
/// for which it was known to be there.
fn age_ms(segments: &[Arc<Segment>], now: RetentionClocks) -> u64 {
    let since =
        |segment: &Segment| u64::try_from(now.wall.0.saturating_sub(segment.last_append_time().0)).ok();
    let (segment, uptime_ms) = (&segments[0], now.uptime_ms());
    if let Some(age) = since(segment) {
        let age_max = uptime_ms.and_then(|uptime_ms| segment.age_ms_max(uptime_ms));
        return age_max.map_or(age, |age_max| age.min(age_max));
    }
    let known_for = uptime_ms.map_or(0, |uptime_ms| segment.known_for_ms(uptime_ms));
    let behind = segments[1..].iter().filter(|behind| !behind.is_empty()).find_map(|behind| since(behind));
    known_for.max(behind.unwrap_or(0))
}

/// Deletes the log in `dir` and the directory. A crash in between leaves a directory that no log opens from; call it
/// again. Two may do it at the same time.
///
/// # Errors
/// If a file can not be removed. What is not there is no error.
pub fn remove_log(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let names = or_gone(disk.list(dir))?;
    // The manifest last: what is half deleted is refused at open, and not taken for an empty log.
    for name in names.iter().filter(|name| *name != manifest::FILE_NAME) {
        or_gone(disk.remove(&dir.join(name)))?;
    }
    if names.iter().any(|name| name == manifest::FILE_NAME) {
        or_gone(disk.remove(&dir.join(manifest::FILE_NAME)))?;
    }
    or_gone(disk.remove_dir(dir))?;
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => or_gone(disk.sync_dir(parent)),
        _ => Ok(()),
    }
}

/// What is gone already needs no removing.
pub(crate) fn or_gone<T: Default>(done: io::Result<T>) -> io::Result<T> {
    match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        done => done,
    }
}

//! Time-based and size-based retention, and the deletion of a whole log.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quire_protocol::ids::{Offset, Timestamp};

use crate::disk::Disk;
use crate::log::Log;
use crate::manifest;
use crate::reader::LogReader;
use crate::segment::Segment;

/// The clocks that retention uses to compute the age of records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionClocks {
    /// The wall clock, which append times come from.
    pub wall: Timestamp,
    /// The owner's monotonic uptime; `None` to use append times alone. It caps the age of records that this
    /// process appended, and ages records whose append time is in the future.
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

/// A segment older than the uptime allows by more than this (ms) was stamped by a clock that was behind.
const CLOCK_LAG_MS_MIN: i64 = 60_000;

/// A range of records that was deleted from a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeletedRange {
    /// The previous log start.
    pub from: Offset,
    /// The new log start.
    pub to: Offset,
    /// Why the records were deleted.
    pub reason: RetentionReason,
}

/// Why records are deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetentionReason {
    /// The records were older than the topic's retention time.
    Time,
    /// The log was larger than the topic allows.
    Size,
    /// Some were too old, and others exceeded the size limit.
    TimeAndSize,
    /// The partition's leader has deleted the records, so this follower does too.
    LogStart,
    /// A client requested the deletion.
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

/// The offsets that [`Log::retain_copied`] exchanges with the owner of the records' copy.
#[derive(Debug, Default)]
pub(crate) struct DeletionGate {
    wanted: AtomicU64,
    permitted: AtomicU64,
}

impl LogReader {
    /// Returns the offset below which [`Log::retain_copied`] waits to delete records.
    pub fn awaited_permission(&self) -> Option<Offset> {
        let gate = &self.shared().deletion_gate;
        let permitted = Offset(gate.permitted.load(Ordering::Acquire)).max(self.log_start());
        Some(Offset(gate.wanted.load(Ordering::Acquire))).filter(|wanted| *wanted > permitted)
    }

    /// Lets [`Log::retain_copied`] delete the records below `end`.
    pub fn permit_deletion(&self, end: Offset) {
        self.shared().deletion_gate.permitted.fetch_max(end.0, Ordering::AcqRel);
    }
}

impl Log {
    /// Schedules the deletion of sealed segments: those wholly older than `retention`, the oldest while the
    /// log exceeds `retention_bytes`, and all before the log start. Nothing at or above the last stable offset is
    /// deleted. An active segment that is too old or fully expired is sealed now and deleted later.
    pub fn retain(
        &mut self,
        now: impl Into<RetentionClocks>,
        retention: Option<Duration>,
        retention_bytes: Option<u64>,
    ) {
        self.retain_below(Offset::MAX, Offset::MAX, now.into(), retention, retention_bytes);
    }

    /// Like [`Log::retain`], for records that have a copy elsewhere up to `end`. It deletes a segment only after
    /// [`LogReader::permit_deletion`] has confirmed that copy, and asks for that through [`LogReader::awaited_permission`].
    pub fn retain_copied(
        &mut self,
        end: Offset,
        now: RetentionClocks,
        retention: Option<Duration>,
        retention_bytes: Option<u64>,
    ) {
        let reader = self.reader();
        let gate = &reader.shared().deletion_gate;
        let permitted = Offset(gate.permitted.load(Ordering::Acquire));
        let wanted = self.retain_below(end, permitted, now, retention, retention_bytes);
        gate.wanted.store(wanted.0, Ordering::Release);
        // A permission that was not used expires, because the copy may be lost before retention needs it again.
        gate.permitted.fetch_min(wanted.0, Ordering::AcqRel);
    }

    /// Returns the offset to which the log start would move if everything was `permitted`.
    fn retain_below(
        &mut self,
        end: Offset,
        permitted: Offset,
        now: RetentionClocks,
        retention: Option<Duration>,
        retention_bytes: Option<u64>,
    ) -> Offset {
        self.record_segment_growth(now);
        if retention.is_some() {
            self.fix_active_append_time(now);
        }
        let log_start = self.start_offset();
        let deletable_end = self.deletable_end().min(end.max(log_start));
        let segments = self.segments();
        let is_older = |at: usize| {
            retention
                .is_some_and(|retention| u128::from(age_ms(&segments[at..], now)) > retention.as_millis())
        };
        let is_last_expired = segments.last().is_some_and(|last| {
            !last.is_empty()
                && last.end() <= deletable_end
                && (last.end() <= log_start || is_older(segments.len() - 1))
        });
        if is_last_expired || self.is_active_expired(now.wall) {
            self.seal_active();
        }
        let mut excess = retention_bytes.map_or(0, |most| self.size_bytes().saturating_sub(most));
        let (mut keep_from, mut is_for_time, mut is_for_size) = (None, false, false);
        let mut wanted = log_start;
        // The last segment stays, because the log continues from it.
        for (at, segment) in segments.iter().enumerate().take(segments.len().saturating_sub(1)) {
            let len = segment.position();
            // Always true for an empty segment, which is not worth its files.
            let is_over_size = excess >= len;
            if segment.end() > deletable_end || !(is_over_size || segment.end() <= log_start || is_older(at))
            {
                break;
            }
            excess = excess.saturating_sub(len);
            wanted = wanted.max(segment.end());
            if segment.end() <= permitted.max(log_start) {
                is_for_size |= is_over_size && len > 0;
                is_for_time |= !is_over_size && segment.end() > log_start;
                keep_from = Some(segment.end());
            }
        }
        if let Some(offset) = keep_from {
            let reason = match (is_for_time, is_for_size) {
                (true, true) => RetentionReason::TimeAndSize,
                (false, true) => RetentionReason::Size,
                (_, false) => RetentionReason::Time,
            };
            self.delete_to_boundary(offset, reason);
        }
        wanted
    }

    /// Records when segments grew, by the monotonic clock. A follower, which may lead later, calls this
    /// periodically instead of [`Log::retain`].
    pub fn record_segment_growth(&mut self, now: RetentionClocks) {
        self.resume_key_indexing();
        let Some(uptime_ms) = now.uptime_ms() else { return };
        // The first check comes soon after the log is opened.
        let checked_at_ms = self.record_age_check(uptime_ms).unwrap_or(uptime_ms);
        self.check_growth(Some(checked_at_ms));
    }

    /// Lets the records since the last check age by their append times alone. Call it after an append of copies, which can be much older
    /// than their arrival. Otherwise each new replica would start their retention again.
    pub fn age_by_append_times(&mut self) {
        self.check_growth(None);
    }

    fn check_growth(&self, checked_at_ms: Option<u64>) {
        let segments = self.segments();
        let written = segments.iter().rev().filter(|segment| !segment.is_empty());
        let _ = written.take_while(|segment| segment.check_growth(checked_at_ms)).count();
    }

    /// Corrects the active segment's last append time if it came from a clock that was behind, and seals the
    /// segment so that the correction survives a restart.
    fn fix_active_append_time(&mut self, now: RetentionClocks) {
        let segments = self.segments();
        let Some(last) = segments.last().filter(|last| !last.is_empty()) else { return };
        let Some(age_ms_max) = now.uptime_ms().and_then(|uptime_ms| last.age_ms_max(uptime_ms)) else {
            return;
        };
        let appended_at = now.wall.0.saturating_sub(i64::try_from(age_ms_max).unwrap_or(i64::MAX));
        if appended_at.saturating_sub(last.last_append_time().0) > CLOCK_LAG_MS_MIN {
            last.set_last_append_time(Timestamp(appended_at));
            self.seal_active();
        }
    }

    fn is_active_expired(&self, now: Timestamp) -> bool {
        let age_ms = i64::try_from(self.segment_age_ms()).unwrap_or(i64::MAX);
        self.oldest_active_append_time().is_some_and(|oldest| now.0.saturating_sub(oldest.0) > age_ms)
    }
}

/// Returns a lower bound on the age (ms) of the newest record in the first of `segments`.
///
/// A record that this process appended is no older than the time since the preceding check, whatever its
/// append time says. An append time in the future came from a wrong clock. Such a segment is at least as old
/// as the next one, and as the time since it was first seen.
fn age_ms(segments: &[Arc<Segment>], now: RetentionClocks) -> u64 {
    let since =
        |segment: &Segment| u64::try_from(now.wall.0.saturating_sub(segment.last_append_time().0)).ok();
    let (segment, uptime_ms) = (&segments[0], now.uptime_ms());
    if let Some(age) = since(segment) {
        let age_max = uptime_ms.and_then(|uptime_ms| segment.age_ms_max(uptime_ms));
        return age_max.map_or(age, |age_max| age.min(age_max));
    }
    let known_for = uptime_ms.map_or(0, |uptime_ms| segment.observed_for_ms(uptime_ms));
    let behind = segments[1..].iter().filter(|behind| !behind.is_empty()).find_map(|behind| since(behind));
    known_for.max(behind.unwrap_or(0))
}

/// Deletes the log in `dir`, and the directory. A crash leaves a directory that cannot be opened as a log;
/// call this again. Concurrent calls are safe.
///
/// # Errors
/// If a file cannot be removed. A missing file is not an error.
pub fn remove_log(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let names = ignore_not_found(disk.list(dir))?;
    // The manifest is removed last, so that a half-deleted log fails to open instead of looking empty.
    for name in names.iter().filter(|name| *name != manifest::FILE_NAME) {
        ignore_not_found(disk.remove(&dir.join(name)))?;
    }
    if names.iter().any(|name| name == manifest::FILE_NAME) {
        ignore_not_found(disk.remove(&dir.join(manifest::FILE_NAME)))?;
    }
    ignore_not_found(disk.remove_dir(dir))?;
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => ignore_not_found(disk.sync_dir(parent)),
        _ => Ok(()),
    }
}

pub(crate) fn ignore_not_found<T: Default>(done: io::Result<T>) -> io::Result<T> {
    match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        done => done,
    }
}

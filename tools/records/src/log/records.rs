//! Reads records from a log's files and writes them as `quire consume` does.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::ops::Range;

use bytes::Bytes;
use quire_client::{ConsumeError, Position};
use quire_cluster::catalog;
use quire_command::advice;
use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, Palette, counted, thousands};
use quire_command::position::time_range;
use quire_command::record_format::RecordView;
use quire_protocol::batch::{BatchHeader, Records, RecordsError};
use quire_protocol::frame::FrameHeader;
use quire_protocol::transaction::{IsolationLevel, TransactionOutcome};
use quire_protocol::{Offset, PartitionIndex, Timestamp};
use quire_storage::disk::Disk;
use quire_storage::each_frame_with_aside;
use quire_storage::inspect::{
    InspectError, LogReport, TransactionOutcomes, VerifyReport, highest_deleted_timestamp, inspect,
    verify_each_frame,
};

use super::directory::FoundLog;
use super::{describe_missing_log, is_absent, verify};
use crate::consume::{OutputFormat, RecordWriter};

/// Writes the records of each log, or those in one segment. Exit code 1 if a log is damaged or missing, or a batch is unreadable.
pub(super) fn run(disk: &dyn Disk, logs: &[FoundLog], segment: Option<&str>) -> Result<Exit, Failure> {
    let mut writer = RecordWriter::new(OutputFormat::Json { parse: false });
    let mut exit = Exit::Done;
    for log in logs.iter().filter(|log| log.partition != Some(catalog::METADATA)) {
        let report = match inspect(disk, &log.path) {
            Ok(report) => Some(report),
            Err(error) if is_absent(&error) && logs.len() > 1 => None,
            Err(error) => return Err(error.into()),
        };
        let Some(partition) = log.partition.or(report.as_ref().and_then(|report| report.partition)) else {
            return Err(Failure::failed(format!("{}: its manifest is damaged or missing", log.title()))
                .hint("keep the directory where its broker had it: the path has the partition too"));
        };
        let topic = log.topic.clone().unwrap_or_else(|| partition.topic.to_string());
        let isolation = IsolationLevel::ReadUncommitted;
        let records = LogRecords { disk, log, topic: &topic, partition: partition.partition, isolation };
        let wanted = match (segment, &report) {
            (Some(segment), Some(report)) => segment_range(report, segment)?,
            _ => Position::Beginning..Position::End,
        };
        if !records.write(wanted, &mut writer)? {
            exit = Exit::Failed;
        }
    }
    writer.out.flush()?;
    output::note(&counted(writer.records, "record"));
    Ok(writer.skipped.exit_code(exit))
}

fn segment_range(report: &LogReport, file_name: &str) -> Result<Range<Position>, Failure> {
    let at = segment_index(report, file_name)?;
    let end = report.segments.get(at + 1).map_or(Position::End, |next| Position::Offset(next.base_offset));
    Ok(Position::Offset(report.segments[at].base_offset)..end)
}

pub(super) fn segment_index(report: &LogReport, file_name: &str) -> Result<usize, Failure> {
    let found = report.segments.iter().position(|segment| segment.file_name == file_name);
    found.ok_or_else(|| {
        Failure::failed(format!("{file_name} is not a segment of this log"))
            .hint(format!("see what there is: {}", advice!("log inspect {}", report.directory.display())))
    })
}

pub(super) struct LogRecords<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) log: &'a FoundLog,
    /// The topic name to print with each record.
    pub(super) topic: &'a str,
    pub(super) partition: PartitionIndex,
    pub(super) isolation: IsolationLevel,
}

impl LogRecords<'_> {
    /// Writes the records in `wanted`, and returns whether the log is intact.
    pub(super) fn write(&self, wanted: Range<Position>, writer: &mut RecordWriter) -> Result<bool, Failure> {
        match self.write_range(wanted, writer) {
            Ok(read) => Ok(self.report_damage(&read)),
            Err(ReadError::Log(error)) if is_absent(&error) => {
                if self.log.is_held {
                    output::note(describe_missing_log(self.log).trim_end());
                }
                Ok(!self.log.is_held)
            }
            Err(ReadError::Log(error)) => Err(error.into()),
            Err(ReadError::Output(failure)) => Err(failure),
        }
    }

    /// Returns whether retention or a trim has deleted a record with this timestamp or a later one. The export reports unreadable logs.
    pub(super) fn has_deleted_since(&self, time: Timestamp) -> bool {
        let Ok(report) = inspect(self.disk, &self.log.path) else { return false };
        if report.log_start == Offset::ZERO {
            return false;
        }

        // A trim leaves its newest records in the first segment.
        let mut first = None;
        drop(self.read(&mut |header, batch| {
            first = first.or_else(|| first_at_time(header, batch, Offset::ZERO, time));
            Ok(())
        }));
        let base = report.segments.first().map_or(report.log_start, |first| first.base_offset);
        // Without the deleted timestamps, assume that they rose towards the oldest record.
        let in_deleted_segments = highest_deleted_timestamp(self.disk, &self.log.path, base)
            .map_or(base > Offset::ZERO && first == Some(base), |highest| highest >= time);
        in_deleted_segments || first.is_some_and(|first| first < report.log_start)
    }

    /// Returns the selected offsets that only the archive has.
    pub(super) fn wanted_in_archive(
        &self,
        archived: Range<Offset>,
        wanted: Range<Position>,
    ) -> Result<Range<Offset>, Failure> {
        match self.resolve_in_archive(archived, wanted) {
            Ok(offsets) => Ok(offsets),
            // The export has reported this log already.
            Err(ReadError::Log(_)) => Ok(Offset::ZERO..Offset::ZERO),
            Err(ReadError::Output(failure)) => Err(failure),
        }
    }

    fn resolve_in_archive(
        &self,
        archived: Range<Offset>,
        wanted: Range<Position>,
    ) -> Result<Range<Offset>, ReadError> {
        let only_archived = archived.start..archived.end.min(self.start_offset()?);
        if only_archived.is_empty() {
            return Ok(only_archived);
        }

        // The end of a range is not raised to the log start, so this resolves a position that lies in the archive too.
        let resolve = |position| self.resolve_range(Position::Beginning, position).map(|range| range.end);
        let start = match wanted.start {
            Position::Beginning => Offset::ZERO,
            // A time may lie in the archive, unless the disk has an earlier record.
            Position::Timestamp(_)
                if resolve(wanted.start)? == resolve(Position::Timestamp(Timestamp(i64::MIN)))? =>
            {
                Offset::ZERO
            }
            position => resolve(position)?,
        };
        // A late record of the range can be anywhere in the archive.
        let end = if matches!(wanted.end, Position::Timestamp(_)) {
            only_archived.end
        } else {
            resolve(wanted.end)?
        };
        Ok(start.max(only_archived.start)..end.min(only_archived.end))
    }

    fn write_range(
        &self,
        wanted: Range<Position>,
        writer: &mut RecordWriter,
    ) -> Result<ReadOutcome, ReadError> {
        let times = time_range(wanted.start, wanted.end);
        let range =
            self.resolve_range(wanted.start, if times.until.is_some() { Position::End } else { wanted.end })?;
        let (mut outcomes, mut undecided) = (None, 0);
        let read = self.read(&mut |header, batch| {
            if header.base_offset >= range.end || header.last_offset() < range.start {
                return Ok(());
            }
            if header.is_transactional && self.isolation == IsolationLevel::ReadCommitted {
                // Only a log with transactions is read twice.
                let outcomes = match &outcomes {
                    Some(outcomes) => outcomes,
                    None => &*outcomes.insert(self.transaction_outcomes()?),
                };
                let outcome = outcomes.outcome_of(header);
                undecided += if outcome.is_none() { u64::from(header.record_count) } else { 0 };
                if outcome != Some(TransactionOutcome::Commit) {
                    return Ok(());
                }
            }
            let records = match Records::open(header, batch) {
                Ok(records) => records,
                Err(error) => {
                    return writer.skipped.count_or_fail(self.malformed_batch_error(header, &error));
                }
            };
            for record in records {
                let record = match record {
                    Ok(record) if record.offset >= range.end => break,
                    Ok(record) => record,
                    Err(error) => {
                        return writer.skipped.count_or_fail(self.malformed_batch_error(header, &error));
                    }
                };
                if record.offset < range.start || !times.contains(record.timestamp) {
                    continue;
                }
                writer.write_view(&RecordView {
                    topic: self.topic,
                    partition: self.partition.0,
                    offset: record.offset.0,
                    timestamp: record.timestamp.0,
                    key: record.key.as_deref(),
                    value: record.value.as_deref(),
                    headers: &record.headers,
                    decoded: None,
                })?;
                // Stop before decoding the rest of the batch, which may be malformed.
                if record.offset.0 + 1 == range.end.0 && record.offset < header.last_offset() {
                    break;
                }
            }
            Ok(())
        })?;
        if undecided > 0 {
            output::note(&format!(
                "{}: left out {} of transactions without an outcome in this log; --uncommitted writes them",
                self.log.title(),
                counted(undecided, "record")
            ));
        }
        Ok(read)
    }

    fn transaction_outcomes(&self) -> Result<TransactionOutcomes, InspectError> {
        let mut outcomes = TransactionOutcomes::default();
        self.each_frame(&mut |frame, batch| {
            outcomes.apply(frame, &batch);
            Ok(())
        })?;
        Ok(outcomes)
    }

    /// The error of a batch with a correct checksum and malformed records: its producer wrote it so.
    fn malformed_batch_error(&self, header: &BatchHeader, error: &RecordsError) -> ConsumeError {
        ConsumeError::UnreadableBatch {
            topic: self.topic.into(),
            partition: self.partition,
            base_offset: header.base_offset,
            last_offset: header.last_offset(),
            why: error.to_string(),
        }
    }

    /// Resolves positions to offsets. Timestamps and positions relative to the end need an extra pass.
    fn resolve_range(&self, from: Position, until: Position) -> Result<Range<Offset>, ReadError> {
        let is_known = |position| matches!(position, Position::Beginning | Position::Offset(_));
        let mut times = [(from, None), (until, None)].map(|(position, found)| match position {
            Position::Timestamp(time) => (Some(time), found),
            _ => (None, found),
        });
        let (start, mut read) = (self.start_offset()?, None);
        let count_back = |position| if let Position::BeforeEnd(records) = position { records } else { 0 };
        let mut newest = NewestOffsets::new(count_back(from).max(count_back(until)));
        let counts_committed = newest.records_max > 0 && self.isolation == IsolationLevel::ReadCommitted;
        let outcomes = counts_committed.then(|| self.transaction_outcomes()).transpose()?;
        if !is_known(from) || !(is_known(until) || until == Position::End) {
            read = Some(self.read(&mut |header, batch| {
                for (time, found) in &mut times {
                    if let (Some(time), None) = (*time, *found) {
                        *found = first_at_time(header, batch, start, time);
                    }
                }
                let is_hidden = |outcomes: &TransactionOutcomes| {
                    outcomes.outcome_of(header) != Some(TransactionOutcome::Commit)
                };
                if !(header.is_transactional && outcomes.as_ref().is_some_and(is_hidden)) {
                    newest.add(header, batch);
                }
                Ok(())
            })?);
        }
        let end = read.as_ref().map_or(Offset::MAX, |read| read.report.end_offset);
        let offset = |position, found: Option<Offset>| match position {
            Position::Beginning => start,
            Position::End => end,
            Position::Offset(offset) => offset,
            Position::BeforeEnd(records) => newest.before_end(records, end),
            Position::Timestamp(_) => found.unwrap_or(end),
        };
        Ok(offset(from, times[0].1).max(start)..offset(until, times[1].1))
    }

    /// The first offset that may be read. Deleted records before it may still be in the first segment.
    fn start_offset(&self) -> Result<Offset, ReadError> {
        Ok(inspect(self.disk, &self.log.path)?.log_start)
    }

    /// Passes every intact batch to `each`, except markers.
    fn read(
        &self,
        each: &mut dyn FnMut(&BatchHeader, &Bytes) -> Result<(), Failure>,
    ) -> Result<ReadOutcome, ReadError> {
        let (mut failed, mut committed) = (None, Offset::ZERO);
        let mut take = |frame: &FrameHeader, batch: Bytes| {
            committed = committed.max(frame.durable_floor);
            let header = BatchHeader::parse(&batch)
                .map_err(|error| Failure::failed(format!("{}: {error}", self.log.title())));
            header.and_then(|header| if header.is_control { Ok(()) } else { each(&header, &batch) }).map_err(
                |failure| {
                    failed = Some(failure);
                    io::Error::other("not written")
                },
            )
        };
        let report = self.each_frame(&mut take);
        match failed {
            Some(failure) => Err(ReadError::Output(failure)),
            None => Ok(ReadOutcome { report: report?, committed }),
        }
    }

    /// Includes segments that a replica set aside during a refetch: they may hold a record's only copy.
    fn each_frame(
        &self,
        each: &mut dyn FnMut(&FrameHeader, Bytes) -> io::Result<()>,
    ) -> Result<VerifyReport, InspectError> {
        let (path, partition) = (&self.log.path, self.log.partition);
        let with_aside =
            partition.map_or(Ok(None), |partition| each_frame_with_aside(self.disk, path, partition, each));
        match with_aside.map_err(|source| InspectError::Io { path: path.clone(), source })? {
            Some(end_offset) => {
                let report = verify_each_frame(self.disk, path, partition, &mut |_, _| Ok(()))?;
                Ok(VerifyReport { end_offset, ..report })
            }
            None => verify_each_frame(self.disk, path, partition, each),
        }
    }

    /// Reports damage, and records that may not be committed. Returns whether the log is intact.
    fn report_damage(&self, ReadOutcome { report, committed }: &ReadOutcome) -> bool {
        if let Some(finding) = &report.finding {
            output::note(verify::describe_finding(self.log, finding, Palette::stderr()).trim_end());
        }
        let point = report.log.closed_at.or(report.log.recovery_point);
        let committed = point.map_or(Offset::ZERO, |point| point.high_watermark).max(*committed);
        if committed < report.end_offset {
            output::note(&format!(
                "{}: records from offset {} on may not have been acknowledged",
                self.log.title(),
                thousands(committed.0)
            ));
        }
        report.is_intact()
    }
}

/// The offsets of a log's last records. Compaction and markers leave gaps, so a position before the end is not a difference.
struct NewestOffsets {
    records_max: u64,
    offsets: VecDeque<Offset>,
}

impl NewestOffsets {
    fn new(records_max: u64) -> NewestOffsets {
        NewestOffsets { records_max, offsets: VecDeque::new() }
    }

    fn add(&mut self, header: &BatchHeader, batch: &Bytes) {
        if self.records_max == 0 {
            return;
        }
        match header.is_whole() {
            true => self.offsets.extend((header.base_offset.0..=header.last_offset().0).map(Offset)),
            false => self.offsets.extend(
                Records::open(header, batch).into_iter().flatten().flatten().map(|record| record.offset),
            ),
        }
        self.offsets.drain(..(self.offsets.len() as u64).saturating_sub(self.records_max) as usize);
    }

    fn before_end(&self, records: u64, end: Offset) -> Offset {
        let index = (self.offsets.len() as u64).checked_sub(records);
        index.map_or(Offset::ZERO, |index| self.offsets.get(index as usize).copied().unwrap_or(end))
    }
}

/// Returns the batch's first offset from `start` on with a timestamp at or after `time`. As in the broker, an
/// unreadable record matches if the batch's max timestamp does.
fn first_at_time(header: &BatchHeader, batch: &Bytes, start: Offset, time: Timestamp) -> Option<Offset> {
    let is_late_enough = header.max_timestamp >= time;
    if header.last_offset() < start || !is_late_enough && header.max_timestamp != Timestamp::NONE {
        return None;
    }
    let mut unread = header.base_offset.max(start);
    let Ok(records) = Records::open(header, batch) else { return is_late_enough.then_some(unread) };
    for record in records {
        match record {
            Ok(record) if record.offset < start => {}
            Ok(record) if record.timestamp >= time => return Some(record.offset),
            Ok(record) => unread = Offset(record.offset.0 + 1),
            Err(_) => return (is_late_enough && unread <= header.last_offset()).then_some(unread),
        }
    }
    None
}

struct ReadOutcome {
    report: VerifyReport,
    /// The frame headers show that every record before this offset was committed.
    committed: Offset,
}

/// Why a log was not read to its end.
enum ReadError {
    Log(InspectError),
    Output(Failure),
}

impl From<InspectError> for ReadError {
    fn from(error: InspectError) -> ReadError {
        ReadError::Log(error)
    }
}

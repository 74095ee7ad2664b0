//! Compares one partition: chooses the offsets that both sides hold, reads them, and accounts for all others.

use std::io;
use std::ops::Range;
use std::time::Duration;

use quire_client::{IsolationLevel, Offset};
use quire_command::failure::describe_io;
use quire_command::output::counted;

use super::batches::BatchDecoder;
use super::keys::{KEYS_IN_MEMORY, KeyTable};
use super::logs::{Bounds, MirrorLog, ReadError, SourceLog};
use super::records::{Difference, Step, compare_next};
use super::report::PartitionReport;

/// How often a comparison starts while retention overtakes it.
const ATTEMPTS_MAX: u32 = 5;
/// Compaction continues while the later records are read, so each round reads those that arrived during the previous one.
const LATER_RECORDS_ROUNDS: u32 = 3;
const OVERLAP_WAIT: Duration = Duration::from_millis(500);
const PROGRESS_RECORDS: u64 = 4096;

/// The point at which a partition stopped copying.
#[derive(Debug, Clone, Copy)]
pub(super) struct Promotion {
    pub offset: Offset,
    pub is_forced: bool,
}

pub(super) struct PartitionComparison<'a> {
    pub source: SourceLog<'a>,
    pub mirror: MirrorLog<'a>,
    pub is_compacted: bool,
    pub is_caught_up: bool,
    pub promotion: Option<Promotion>,
    /// Receives the offset that the comparison has reached.
    pub on_progress: &'a mut (dyn FnMut(Offset) + Send),
}

impl PartitionComparison<'_> {
    pub(super) async fn run(mut self) -> PartitionReport {
        let mut why = "one side deletes records faster than they can be compared".to_owned();
        for attempt in 1..=ATTEMPTS_MAX {
            let may_wait = self.is_caught_up && self.promotion.is_none() && attempt < ATTEMPTS_MAX;
            match self.attempt().await {
                // Kafka Streams trims its topics to the newest records, which are copied and committed a moment later.
                Ok(report) if report.has_no_overlap && may_wait => tokio::time::sleep(OVERLAP_WAIT).await,
                Ok(report) => return report,
                Err(ReadError::Trimmed) => {}
                Err(ReadError::Failed(failure)) => {
                    why = failure;
                    break;
                }
            }
        }
        PartitionReport { errors: vec![why], ..PartitionReport::default() }
    }

    async fn attempt(&mut self) -> Result<PartitionReport, ReadError> {
        // In this order, a mirror that follows its source is never ahead of it.
        let mirror = self.mirror.bounds().await?;
        let (offsets, mut report) = plan(self.source.bounds().await?, mirror, self.promotion);
        if offsets.is_empty() {
            return Ok(report);
        }
        let committed = self.compare(offsets.clone(), IsolationLevel::ReadCommitted, &mut report).await?;
        report.records = committed.equal;
        let mut difference = committed.difference;
        // Uncommitted reads, which are the default of Kafka's Java client, also return aborted records.
        if let Some(span) = committed.aborted_span.filter(|_| difference.is_none()) {
            match self.is_compacted {
                true => {
                    report.notes.push("aborted records were not compared: compaction removes them".to_owned())
                }
                false => {
                    difference =
                        self.compare(span, IsolationLevel::ReadUncommitted, &mut report).await?.difference
                }
            }
        }
        report.equal_up_to = (difference.is_none() && !report.has_unreadable).then_some(offsets.end.0);
        report.difference = difference.or(report.difference);
        Ok(report)
    }

    async fn compare(
        &mut self,
        offsets: Range<Offset>,
        isolation: IsolationLevel,
        report: &mut PartitionReport,
    ) -> Result<Pass, ReadError> {
        let mut decoder = BatchDecoder::new(offsets.clone());
        let mut records = self.mirror.read(offsets.clone(), isolation).await?;
        let (mut keys, mut pass) = (KeyTable::new(KEYS_IN_MEMORY), Pass::default());
        let (mut source, mut mirror) = (None, None);
        for step in 1_u64.. {
            if source.is_none() {
                source = self.source.next(&mut decoder, isolation).await?;
            }
            if mirror.is_none() {
                mirror = records.next().await?;
            }
            match compare_next(&mut source, &mut mirror, self.is_compacted) {
                None => break,
                Some(Step::Equal) => pass.equal += 1,
                Some(Step::Keyless) => pass.keyless += 1,
                Some(Step::Keyed(key, state)) => {
                    pass.equal += u64::from(state.source == state.mirror);
                    pass.has_one_sided |= state.source != state.mirror;
                    keys.add(&key, state).map_err(temporary_file_error)?;
                }
                Some(Step::Different(difference)) => {
                    return Ok(Pass { difference: Some(difference), ..pass });
                }
            }
            if step.is_multiple_of(PROGRESS_RECORDS) {
                (self.on_progress)(decoder.remaining.start);
                tokio::task::yield_now().await;
            }
        }
        if let Some(offset) = decoder.unreadable.or(records.unreadable).filter(|_| !report.has_unreadable) {
            report.has_unreadable = true;
            report.errors.push(format!(
                "batches with malformed records were not compared, the first at offset {offset}"
            ));
        }
        if pass.keyless > 0 {
            let records = counted(pass.keyless, "record");
            report.notes.push(format!(
                "only the mirror has {records} without a key: Kafka's compaction removes such records"
            ));
        }
        if pass.has_one_sided {
            pass.difference = self.compare_last_values(keys, offsets.end, report).await?;
        }
        Ok(Pass { aborted_span: decoder.aborted_span, ..pass })
    }

    /// Reads both sides beyond `end` first, because a record there lets compaction remove a value before it.
    async fn compare_last_values(
        &mut self,
        mut keys: KeyTable,
        end: Offset,
        report: &mut PartitionReport,
    ) -> Result<Option<Difference>, ReadError> {
        let (mut source, mut mirror, isolation) = (end..end, end..end, IsolationLevel::ReadCommitted);
        let mut add = |key: Option<_>| key.map_or(Ok(()), |key: bytes::Bytes| keys.add_rewritten(&key));
        for _ in 0..LATER_RECORDS_ROUNDS {
            source = source.end..self.source.bounds().await?.last_stable.max(source.end);
            mirror = mirror.end..self.mirror.bounds().await?.last_stable.max(mirror.end);
            if source.is_empty() && mirror.is_empty() {
                break;
            }
            let mut decoder = BatchDecoder::new(source.clone());
            while let Some(record) = self.source.next(&mut decoder, isolation).await? {
                add(record.key).map_err(temporary_file_error)?;
            }
            let mut records = self.mirror.read(mirror.clone(), isolation).await?;
            while let Some(record) = records.next().await? {
                add(record.key).map_err(temporary_file_error)?;
            }
        }
        let differing = tokio::task::block_in_place(|| keys.finish()).map_err(temporary_file_error)?;
        if differing.rewritten > 0 {
            let keys = counted(differing.rewritten, "key");
            report.notes.push(format!(
                "not compared: {keys} that compaction removed for records from offset {end} on"
            ));
        }
        Ok(differing.first)
    }
}

/// The result of one read of both sides.
#[derive(Default)]
struct Pass {
    equal: u64,
    keyless: u64,
    has_one_sided: bool,
    aborted_span: Option<Range<Offset>>,
    difference: Option<Difference>,
}

/// Returns the offsets to compare, and a report that accounts for the others.
pub(super) fn plan(
    source: Bounds,
    mirror: Bounds,
    promotion: Option<Promotion>,
) -> (Range<Offset>, PartitionReport) {
    let copied_end = promotion.map_or(mirror.end, |promotion| promotion.offset);
    let (start, common_end) = (source.start.max(mirror.start), source.end.min(copied_end));
    let end = common_end.min(source.last_stable).min(mirror.last_stable);
    let mut report = PartitionReport { from: Some(start.0), ..PartitionReport::default() };
    let skipped = |from: Offset, to: Offset, why: &str| {
        (from < to).then(|| format!("offsets {from} to {} were not compared: {why}", to.0 - 1))
    };
    report.notes.extend(skipped(mirror.start, start.min(copied_end), "the source has deleted them"));
    // Until its promotion, a mirror deletes only records that the source has deleted.
    let list = if promotion.is_some() { &mut report.notes } else { &mut report.errors };
    list.extend(skipped(source.start, start.min(common_end), "the mirror has deleted them"));
    report.notes.extend(skipped(end.max(start), common_end, "a transaction is open"));
    let difference = |message| Some(Difference { offset: common_end.0, message });
    match promotion {
        Some(_) if source.end > copied_end => {
            report.difference =
                difference(format!("the source continues beyond the promotion offset, up to {}", source.end));
        }
        Some(Promotion { is_forced: true, .. }) => {
            report.notes.extend(skipped(
                source.end,
                copied_end,
                "the source ends before the forced promotion's offset",
            ));
        }
        _ if source.end < copied_end => {
            report.difference =
                difference(format!("the source ends there, but the mirror copied up to {copied_end}"));
        }
        _ => report.notes.extend(skipped(copied_end.max(start), source.end, "they are not copied yet")),
    }
    if start >= end && source.start < source.end {
        report.has_no_overlap = true;
        report.errors.push("none of the source's records could be compared".to_owned());
    }
    (start..end, report)
}

fn temporary_file_error(error: io::Error) -> ReadError {
    let (folder, cause) = (std::env::temp_dir(), describe_io(&error));
    ReadError::Failed(format!(
        "a temporary file in {} failed: {cause}; TMPDIR chooses the folder",
        folder.display()
    ))
}

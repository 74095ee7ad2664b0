//! `quire consume --group`: consumes as a member of a consumer group.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use quire_client::{Client, ConsumeError, GroupConsumer, GroupPartition, Position};
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, counted};
use quire_command::signals::StopSignals;
use quire_protocol::ErrorCode;

use crate::stdout_buffer::StdoutBuffer;
use quire_command::position::reject_time_as_offset;

use super::at_end::CaughtUpNotice;
use super::availability::report_outages;
use super::ends::EndOffsets;
use super::losses::{EarlierLosses, warn_of_deleted_start};
use super::{
    ConsumeArgs, OutputFormat, RECORDS_PER_STOP_CHECK, ReadRange, RecordSelection, RecordWriter, StopReason,
    note_stop,
};

const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// The time between commits while standard output is blocked.
const BLOCKED_COMMIT_INTERVAL: Duration = Duration::from_millis(100);

/// How often `--no-follow` checks whether the group has reached the end.
const END_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a member may take to leave after a second Ctrl-C.
pub(super) const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Consumes until stopped or `--count` is reached, and commits the records written to standard output.
pub(super) async fn consume(
    client: &Client,
    args: &ConsumeArgs,
    range: &ReadRange,
    selection: &RecordSelection,
    group: &str,
) -> Result<Exit, Failure> {
    // Without this check, the member would wait silently for an unknown topic.
    let topic = client.admin().describe_topic_metadata(&args.topic).await;
    let topic = topic.map_err(|error| connect::topic_failure(&args.topic, error))?;
    if matches!(range.from, Position::Offset(_)) {
        let ends = topic.partitions.iter().map(|partition| (partition.partition, Position::End));
        let ends = client.admin().list_offsets(&args.topic, ends).await?;
        reject_time_as_offset(range.from, |from| ends.iter().any(|end| end.offset >= from))?;
    }
    if let Position::Timestamp(from) = range.from {
        warn_of_deleted_start(client, group, &topic, from).await;
    }
    let ends = match args.no_follow {
        true => Some(EndOffsets::fetch(client, group, &topic, args.isolation()).await?),
        false => None,
    };
    let losses = EarlierLosses::fetch(client, group, &args.topic).await;
    let has_lost = Arc::new(AtomicBool::new(false));
    let on_loss = Arc::clone(&has_lost);
    let (assigned_topic, revoked_topic) = (args.topic.clone(), args.topic.clone());
    let mut builder = client
        .consumer()
        .group(group)
        .topics([&args.topic])
        .from(range.from)
        .isolation_level(args.isolation())
        .client_name("quire consume")
        // A record counts as processed only once it is written.
        .commit_manually()
        .reading_retries()
        .on_assigned(move |partitions| {
            output::note(&format!("reading {}", format_partitions(partitions, &assigned_topic)))
        })
        .on_revoked(move |partitions| {
            let lost = partitions.iter().any(|partition| partition.is_lost);
            on_loss.fetch_or(lost, Ordering::Relaxed);
            let verb = if lost { "lost" } else { "gave up" };
            output::note(&format!("{verb} {}", format_partitions(partitions, &revoked_topic)));
        });
    if let Some(timeout) = args.session_timeout {
        builder = builder.session_timeout(timeout);
    }
    if let Some(instance_id) = &args.instance_id {
        builder = builder.instance_id(instance_id);
    }
    if let Some(rack) = &args.rack {
        builder = builder.rack(rack);
    }
    // Handle signals before joining, so that the member always leaves the group.
    let mut stop = StopSignals::listen_with_hangup()?;
    let mut consumer = builder.build()?;
    let form = OutputFormat::new(args.format.as_ref(), args.json, args.parse_json);
    let mut writer = RecordWriter::with_output(form, StdoutBuffer::default());
    // A task of its own, because a check that is not polled could hold a connection's lock while records keep this one busy.
    let outages = tokio::spawn(report_outages(client.clone(), args.topic.clone()));
    let mut gaps = 0;
    let ending =
        write_group_records(&mut consumer, &mut writer, args, selection, ends.as_ref(), &mut stop, &mut gaps)
            .await;
    outages.abort();
    let drained = match ending {
        Ok(StopReason::Interrupted) => Ok(writer.out.pending_records() == 0),
        _ => writer.out.drain(&mut stop).await,
    };
    // A slow coordinator can delay the exit. Allow time to leave, or the group waits for this member.
    stop.exit_on_ctrl_c_after(LEAVE_TIMEOUT);
    let had_lost = has_lost.load(Ordering::Relaxed);
    // Commit only if all output was written. Otherwise the previous commit stands.
    let committed = match drained {
        Ok(true) if !selection.was_registry_unavailable() => consumer.commit_sync().await,
        _ => Ok(()),
    };
    gaps += consumer.monitor().stats().truncations;
    let left = consumer.leave().await;
    let written = counted(writer.records - writer.out.pending_records(), "record");
    let loss = losses.check(gaps > 0).await;
    let ending = match (ending.and_then(|ending| drained.map(|_| ending).map_err(Failure::from)), &loss) {
        (Err(Failure::OutputClosed), Some(loss)) => return Err(loss.clone()),
        (Err(Failure::OutputClosed), None) => return Ok(writer.skipped.exit_code(Exit::Done)),
        (ending, _) => ending?,
    };
    note_stop(client, &written, ending, args, range).await;
    let mut exit = Exit::Done;
    match committed {
        // The final commit also reports commits that were rejected when partitions were lost earlier.
        Err(error) if had_lost && is_fencing_error(error.code()) => {
            output::note("offsets of lost partitions were not committed: the group gets those records again");
            exit = Exit::Failed;
        }
        Err(error) if writer.records > 0 => return Err(error.into()),
        _ => {}
    }
    if let Err(error) = left {
        output::note(&format!("could not leave the group: {error}"));
    }
    if ending == StopReason::Interrupted {
        exit = Exit::Interrupted;
    }
    let exit = writer.skipped.exit_code(selection.exit_code(exit));
    loss.map_or(Ok(exit), Err)
}

fn is_fencing_error(code: Option<ErrorCode>) -> bool {
    matches!(
        code,
        Some(ErrorCode::StaleMemberEpoch | ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMember)
    )
}

/// The only other topic that the member reads is its group's retry topic.
fn format_partitions(partitions: &[GroupPartition], topic: &str) -> String {
    let (own, retries): (Vec<_>, Vec<_>) =
        partitions.iter().partition(|partition| *partition.topic == *topic);
    let named = Vec::from_iter(own.iter().map(|partition| partition.id.partition.to_string())).join(", ");
    let noun = if own.len() == 1 { "partition" } else { "partitions" };
    match (own.is_empty(), retries.is_empty()) {
        (_, true) => format!("{noun} {named}"),
        (true, false) => "the group's retries".to_owned(),
        (false, false) => format!("{noun} {named} and the group's retries"),
    }
}

/// Tracks the last commit, to decide when the next is due.
struct LastCommit {
    /// The time of the last commit, or of the start.
    at: Instant,
    /// The number of records that had been read at that point.
    records: u64,
}

impl LastCommit {
    fn is_due(&self, interval: Duration, records: u64) -> bool {
        let has_waited = self.at.elapsed() >= interval || (self.records == 0 && interval < COMMIT_INTERVAL);
        records != self.records && has_waited
    }

    fn commit(&mut self, consumer: &mut GroupConsumer, records: u64) {
        consumer.commit();
        *self = LastCommit { at: Instant::now(), records };
    }
}

/// Like [`super::write_records`], for a group. A non-retriable error on any partition ends it. `gaps` counts the offsets that
/// were out of range, after which it continues.
async fn write_group_records(
    consumer: &mut GroupConsumer,
    writer: &mut RecordWriter<StdoutBuffer>,
    args: &ConsumeArgs,
    selection: &RecordSelection,
    ends: Option<&EndOffsets<'_>>,
    stop: &mut StopSignals,
    gaps: &mut u64,
) -> Result<StopReason, Failure> {
    let mut pace = LastCommit { at: Instant::now(), records: 0 };
    // Includes filtered records, whose offsets are committed too.
    let mut read = 0_u64;
    let mut at_end = CaughtUpNotice::new(ends.is_none());
    loop {
        let mut is_due = pace.is_due(COMMIT_INTERVAL, read);
        if is_due || writer.out.is_full() {
            if !writer.out.drain(stop).await? {
                return Ok(StopReason::Interrupted);
            }
            // Commit early, because the next write may block for a long time.
            is_due |= writer.out.would_block() && pace.is_due(BLOCKED_COMMIT_INTERVAL, read);
        }
        if is_due {
            pace.commit(consumer, read);
        }
        let next = match consumer.next().now_or_never() {
            Some(next) => next,
            None => {
                if !writer.out.drain(stop).await? {
                    return Ok(StopReason::Interrupted);
                }
                if pace.records != read {
                    pace.commit(consumer, read);
                }
                tokio::select! {
                    next = consumer.next() => next,
                    () = stop.stop() => return Ok(StopReason::Interrupted),
                    () = output::stdout_closed() => return Err(Failure::OutputClosed),
                    is_over = has_reached_end(ends) => match is_over {
                        true => return Ok(StopReason::End),
                        false => continue,
                    },
                    () = at_end.tick() => {
                        let lag = consumer.lag();
                        at_end.notify_if(!lag.is_empty() && lag.iter().all(|lag| lag.records == 0));
                        continue;
                    }
                }
            }
        };
        match next {
            Ok(record) => {
                read += 1;
                let record = record.into_origin(consumer.group());
                let selected = selection.select(&record).await;
                if selection.was_registry_unavailable() {
                    return Err(Failure::failed("the schema registry is unavailable")
                        .hint("the group gets this record again, with the others since its last commit"));
                }
                if let Some(decoded) = selected {
                    writer.write(&record, &decoded)?;
                    writer.out.end_record();
                }
            }
            // Warn and continue.
            Err(error) if error.is_retriable() || matches!(error, ConsumeError::OffsetOutOfRange { .. }) => {
                let skipped = describe_skipped(&error).map(|skipped| format!("\n  {skipped}"));
                *gaps += u64::from(skipped.is_some());
                output::note(&format!("warning: {error}{}", skipped.unwrap_or_default()));
            }
            Err(error) => {
                writer.skipped.count_or_fail(error)?;
                // Commit the position after the skipped batch too.
                read += 1;
            }
        }
        if args.count == Some(writer.records) {
            return Ok(StopReason::Count);
        }
        if read.is_multiple_of(RECORDS_PER_STOP_CHECK) && stop.stop().now_or_never().is_some() {
            return Ok(StopReason::Interrupted);
        }
    }
}

/// Waits briefly, then returns whether the group has reached `ends`. Never returns without `ends`.
async fn has_reached_end(ends: Option<&EndOffsets<'_>>) -> bool {
    let Some(ends) = ends else { return std::future::pending().await };
    tokio::time::sleep(END_POLL_INTERVAL).await;
    ends.are_reached().await
}

/// Describes where the group resumes after an out-of-range offset, and how many records it missed.
fn describe_skipped(error: &ConsumeError) -> Option<String> {
    let ConsumeError::OffsetOutOfRange { offset, log_start, high_watermark, .. } = error else { return None };
    Some(match log_start.0.checked_sub(offset.0).filter(|skipped| *skipped > 0) {
        // "Up to", because compaction may have removed some offsets earlier.
        Some(skipped) => format!(
            "up to {} had been deleted before the group read them; going on at {log_start}",
            counted(skipped, "record")
        ),
        None => format!("the log ends before that; going on at {high_watermark}"),
    })
}

#[cfg(test)]
mod tests {
    use quire_client::{Offset, PartitionIndex};

    use super::*;

    #[test]
    fn out_of_range_warning_counts_missed_records() {
        let out_of_range = |offset| ConsumeError::OffsetOutOfRange {
            topic: "t".into(),
            partition: PartitionIndex(0),
            offset: Offset(offset),
            log_start: Offset(1_500),
            high_watermark: Offset(2_000),
        };
        let message = |offset| describe_skipped(&out_of_range(offset)).expect("it is of that kind");
        assert_eq!(
            message(0),
            "up to 1,500 records had been deleted before the group read them; going on at 1500"
        );
        assert_eq!(
            message(1_499),
            "up to 1 record had been deleted before the group read them; going on at 1500"
        );
        assert_eq!(message(2_001), "the log ends before that; going on at 2000");
    }
}

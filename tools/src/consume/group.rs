//! Reading as a member of a group.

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

use crate::outlet::Outlet;
use crate::position::refuse_time_in_digits;

use super::at_end::AtEnd;
use super::ends::Ends;
use super::{ConsumeArgs, Ending, Form, RECORDS_BETWEEN_LOOKS, RecordWriter, describe};

/// Between two commits of a group, while records keep coming.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// The same, while whoever reads the output holds it up.
const BLOCKED_COMMIT_INTERVAL: Duration = Duration::from_millis(100);

/// Between two looks whether a group has processed what there was.
const END_LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// How long a member may take to leave after a second Ctrl-C.
const LEAVE_TIME: Duration = Duration::from_secs(1);

/// As a member of a group: until it is stopped, or has so many records. What was written is committed.
pub(super) async fn consume(client: &Client, args: &ConsumeArgs, group: &str) -> Result<Exit, Failure> {
    // A name that nobody has would be waited for in silence.
    let topic = client.admin().describe_topic_metadata(&args.topic).await;
    let topic = topic.map_err(|error| connect::about_topic(&args.topic, error))?;
    if matches!(args.from.0, Position::Offset(_)) {
        let ends = topic.partitions.iter().map(|partition| (partition.partition, Position::End));
        let ends = client.admin().list_offsets(&args.topic, ends).await?;
        refuse_time_in_digits(args.from.0, |from| ends.iter().any(|end| end.offset >= from))?;
    }
    let ends = match args.no_follow {
        true => Some(Ends::of(client, group, &topic).await?),
        false => None,
    };
    let has_lost = Arc::new(AtomicBool::new(false));
    let on_loss = Arc::clone(&has_lost);
    let mut builder = client
        .consumer()
        .group(group)
        .topics([&args.topic])
        .from(args.from.0)
        .session_timeout(args.session_timeout)
        .client_name("quire consume")
        // Processed is what was written, and that is known here.
        .commit_manually()
        .on_assigned(|partitions| output::note(&format!("reading {}", group_partitions(partitions))))
        .on_revoked(move |partitions| {
            let lost = partitions.iter().any(|partition| partition.is_lost);
            on_loss.fetch_or(lost, Ordering::Relaxed);
            let verb = if lost { "lost" } else { "gave up" };
            output::note(&format!("{verb} {}", group_partitions(partitions)));
        });
    if let Some(instance_id) = &args.instance_id {
        builder = builder.instance_id(instance_id);
    }
    if let Some(rack) = &args.rack {
        builder = builder.rack(rack);
    }
    // Before it joins: whoever has joined leaves.
    let mut stop = StopSignals::listen_to_all()?;
    let mut consumer = builder.build()?;
    let form = Form::new(args.format.as_ref(), args.json, args.parse_json);
    let mut writer = RecordWriter::to(form, Outlet::default());
    let ending = pump_group(&mut consumer, &mut writer, args, ends.as_ref(), &mut stop).await;
    let let_out = match ending {
        Ok(Ending::Interrupted) => Ok(writer.out.waiting() == 0),
        _ => writer.out.let_out(&mut stop).await,
    };
    // Ending takes as long as the coordinator lets it wait. Others wait for a member that does not leave.
    stop.force_after(LEAVE_TIME);
    let had_lost = has_lost.load(Ordering::Relaxed);
    // What is out is processed, whatever ended it; what is not is not, and how far that is was committed before it.
    let committed = match let_out {
        Ok(true) => consumer.commit_sync().await,
        Ok(false) | Err(_) => Ok(()),
    };
    let left = consumer.leave().await;
    let written = counted(writer.records - writer.out.waiting(), "record");
    let ending = ending?;
    let_out?;
    output::note(&format!("{written}, {}", describe(ending, args)));
    match committed {
        // The last commit also reports those that were refused at an earlier loss, after which the member went on.
        Err(error) if had_lost && is_fencing(error.code()) => {
            output::note("offsets of lost partitions were not committed: the group gets those records again");
        }
        Err(error) if writer.records > 0 => return Err(error.into()),
        _ => {}
    }
    if let Err(error) = left {
        output::note(&format!("could not leave the group: {error}"));
    }
    Ok(writer.skipped.exit(if ending == Ending::Interrupted { Exit::Interrupted } else { Exit::Done }))
}

fn is_fencing(code: Option<ErrorCode>) -> bool {
    matches!(
        code,
        Some(ErrorCode::StaleMemberEpoch | ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMember)
    )
}

fn group_partitions(partitions: &[GroupPartition]) -> String {
    let named: Vec<_> = partitions.iter().map(|partition| partition.id.partition.to_string()).collect();
    let noun = if named.len() == 1 { "partition" } else { "partitions" };
    format!("{noun} {}", named.join(", "))
}

/// When what is out was committed last.
struct CommitPace {
    /// Or when it began, before the first.
    at: Instant,
    /// So many records were out then.
    records: u64,
}

impl CommitPace {
    fn is_due(&self, interval: Duration, records: u64) -> bool {
        let has_waited = self.at.elapsed() >= interval || (self.records == 0 && interval < COMMIT_INTERVAL);
        records != self.records && has_waited
    }

    fn commit(&mut self, consumer: &mut GroupConsumer, records: u64) {
        consumer.commit();
        *self = CommitPace { at: Instant::now(), records };
    }
}

/// As [`pump`], of a group; an error of one partition that may not pass ends it.
async fn pump_group(
    consumer: &mut GroupConsumer,
    writer: &mut RecordWriter<Outlet>,
    args: &ConsumeArgs,
    ends: Option<&Ends<'_>>,
    stop: &mut StopSignals,
) -> Result<Ending, Failure> {
    let mut pace = CommitPace { at: Instant::now(), records: 0 };
    // Also those that are not wanted: they are processed too.
    let mut read = 0_u64;
    let mut at_end = AtEnd::new(ends.is_none());
    loop {
        let mut is_due = pace.is_due(COMMIT_INTERVAL, read);
        if is_due || writer.out.is_full() {
            if !writer.out.let_out(stop).await? {
                return Ok(Ending::Interrupted);
            }
            // The next piece may wait for its reader for long.
            is_due |= writer.out.would_block() && pace.is_due(BLOCKED_COMMIT_INTERVAL, read);
        }
        if is_due {
            pace.commit(consumer, read);
        }
        let next = match consumer.next().now_or_never() {
            Some(next) => next,
            None => {
                if !writer.out.let_out(stop).await? {
                    return Ok(Ending::Interrupted);
                }
                if pace.records != read {
                    pace.commit(consumer, read);
                }
                tokio::select! {
                    next = consumer.next() => next,
                    () = stop.stop() => return Ok(Ending::Interrupted),
                    () = output::closed() => return Err(Failure::OutputClosed),
                    is_over = is_over(ends) => match is_over {
                        true => return Ok(Ending::End),
                        false => continue,
                    },
                    () = at_end.look() => {
                        let lag = consumer.lag();
                        at_end.tell_if(!lag.is_empty() && lag.iter().all(|lag| lag.records == 0));
                        continue;
                    }
                }
            }
        };
        match next {
            Ok(record) => {
                read += 1;
                if args.filter.is_met_by(&record) {
                    writer.write(&record)?;
                    writer.out.end_record();
                }
            }
            // Told, and gone on behind.
            Err(error) if error.is_retriable() || matches!(error, ConsumeError::OffsetOutOfRange { .. }) => {
                let skipped = skipped(&error).map(|skipped| format!("\n  {skipped}"));
                output::note(&format!("warning: {error}{}", skipped.unwrap_or_default()));
            }
            Err(error) => {
                writer.skipped.note(error)?;
                // The position behind the batch is committed like that of a record.
                read += 1;
            }
        }
        if args.count == Some(writer.records) {
            return Ok(Ending::Count);
        }
        if read.is_multiple_of(RECORDS_BETWEEN_LOOKS) && stop.stop().now_or_never().is_some() {
            return Ok(Ending::Interrupted);
        }
    }
}

/// Looks a moment later whether the group has processed what there was; never where it follows.
async fn is_over(ends: Option<&Ends<'_>>) -> bool {
    let Some(ends) = ends else { return std::future::pending().await };
    tokio::time::sleep(END_LOOK_INTERVAL).await;
    ends.are_reached().await
}

/// Where a group goes on that retention went ahead of, and what that cost it.
fn skipped(error: &ConsumeError) -> Option<String> {
    let ConsumeError::OffsetOutOfRange { offset, log_start, high_watermark, .. } = error else { return None };
    Some(match log_start.0.checked_sub(offset.0).filter(|skipped| *skipped > 0) {
        // Compaction may have taken some of them before.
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
    fn a_group_is_told_how_much_it_missed() {
        let out_of_range = |offset| ConsumeError::OffsetOutOfRange {
            topic: "t".into(),
            partition: PartitionIndex(0),
            offset: Offset(offset),
            log_start: Offset(1_500),
            high_watermark: Offset(2_000),
        };
        let told = |offset| skipped(&out_of_range(offset)).expect("it is of that kind");
        assert_eq!(
            told(0),
            "up to 1,500 records had been deleted before the group read them; going on at 1500"
        );
        assert_eq!(
            told(1_499),
            "up to 1 record had been deleted before the group read them; going on at 1500"
        );
        assert_eq!(told(2_001), "the log ends before that; going on at 2000");
    }
}

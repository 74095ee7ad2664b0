//! Produces the records of a window as a job.
//!
//! `--from` takes a time, so a command can continue exactly only between two timestamps. After Stop, the job therefore still
//! sends the remaining records of its current millisecond, within limits.

use std::time::Duration;

use quire_client::{ConsumeError, ConsumedRecord, Replay, SendError, Speed, Timestamp};
use quire_command::failure::Failure;
use quire_command::output::{counted, thousands};
use quire_command::replay::copy::Copy;
use quire_command::replay::to_origin::OriginSender;
use quire_command::time;
use tokio::time::{Instant, interval};

use super::selection::{Selection, Window};
use crate::command_line::CommandLine;
use crate::jobs::Job;

const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// After Stop, a job finishes the records of its current millisecond, so that a continuation repeats none. These limits bound that.
const RECORDS_AFTER_STOP_MAX: u64 = 10_000;
const TIME_AFTER_STOP_MAX: Duration = Duration::from_secs(3);

pub enum Destination {
    Topic(Box<Copy>),
    Origin(Box<OriginSender>),
}

/// Tracks where a command would continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Continuation {
    from: Timestamp,
    /// The number of records from that time on that the job has already passed on.
    repeated: u64,
}

/// Returns the sentence with the count. `command` builds the command for a selection.
pub async fn run(
    job: &Job,
    selection: Selection,
    mut replay: Replay,
    mut destination: Destination,
    command: impl FnOnce(&Selection) -> CommandLine,
) -> Result<String, Failure> {
    let (mut reached, mut unreadable) = (Continuation { from: selection.window.from, repeated: 0 }, 0);
    let ending = send_all(job, &mut replay, &mut destination, &mut reached, &mut unreadable).await;
    let finished = destination.finish().await;
    job.report(String::new(), None);
    let mut summary = format!("{}.", destination.summary());
    if let Destination::Origin(sender) = &destination
        && let Some(unconfirmed) = sender.describe_unconfirmed()
    {
        summary += &format!(" {unconfirmed}.");
    }
    let ending = ending.and_then(|ending| Ok(finished.map(|()| ending)?));
    let ending = ending.map_err(|failure| {
        let hints = [format!("before it, {summary}"), destination.describe_reached(reached.from)];
        hints.into_iter().fold(failure, Failure::hint)
    });
    if let Some(Continuation { from, repeated }) = ending? {
        job.set_continuation(command(&selection.with_window(Window { from, ..selection.window })));
        if repeated > 0 {
            summary += &format!(
                " The command below sends the last {} again, because it can start only at a new timestamp.",
                counted(repeated, "record")
            );
        }
    }
    let mut problems = destination.problems();
    problems
        .extend((unreadable > 0).then(|| format!("unreadable batches skipped: {}", thousands(unreadable))));
    if problems.is_empty() {
        Ok(summary)
    } else {
        Err(problems.into_iter().fold(Failure::failed(summary), Failure::hint))
    }
}

/// Returns where to continue if the job was stopped before the end.
async fn send_all(
    job: &Job,
    replay: &mut Replay,
    destination: &mut Destination,
    continuation: &mut Continuation,
    unreadable: &mut u64,
) -> Result<Option<Continuation>, Failure> {
    let (control, records_max) = (replay.control(), replay.records_max());
    let (mut reports, mut stopped_at, mut records_after_stop) =
        (interval(REPORT_INTERVAL), None::<Instant>, 0);
    loop {
        tokio::task::coop::consume_budget().await;
        let next = tokio::select! {
            biased;
            _ = reports.tick() => {
                if stopped_at.is_some_and(|at| at.elapsed() > TIME_AFTER_STOP_MAX) {
                    return Ok(Some(*continuation));
                }
                let (played, at) = (control.position().handed_out, time::show(continuation.from));
                let progress = format!("{}, of at most {}; at {at}", destination.summary(), thousands(records_max));
                job.report(progress, Some(played as f64 / records_max.max(1) as f64));
                continue;
            }
            () = job.stop_requested(), if stopped_at.is_none() => {
                stopped_at = Some(Instant::now());
                control.set_speed(Speed::FlatOut).expect("flat out is valid");
                continue;
            }
            acknowledged = destination.next_ack() => {
                acknowledged?;
                continue;
            }
            next = replay.next() => next,
        };
        let record = match next {
            None => return Ok(None),
            Some(Err(ConsumeError::UnreadableBatch { .. })) => {
                *unreadable += 1;
                continue;
            }
            Some(record) => record?,
        };
        records_after_stop += u64::from(stopped_at.is_some());
        if !continuation.admit(record.timestamp, records_after_stop) {
            return Ok(Some(*continuation));
        }
        destination.enqueue(record).await?;
    }
}

impl Continuation {
    /// Moves to the next record, and returns whether the job sends it. `records_after_stop` includes this record.
    fn admit(&mut self, timestamp: Timestamp, records_after_stop: u64) -> bool {
        if timestamp > self.from {
            *self = Continuation { from: timestamp, repeated: 0 };
        }
        let is_admitted =
            records_after_stop == 0 || (self.repeated > 0 && records_after_stop <= RECORDS_AFTER_STOP_MAX);
        self.repeated += u64::from(is_admitted);
        is_admitted
    }
}

impl Destination {
    async fn enqueue(&mut self, record: ConsumedRecord) -> Result<(), Failure> {
        match self {
            Destination::Topic(copy) => Ok(copy.enqueue(record).await?),
            Destination::Origin(sender) => sender.enqueue(&record).await,
        }
    }

    async fn next_ack(&mut self) -> Result<(), SendError> {
        match self {
            Destination::Topic(copy) => copy.next_ack().await,
            Destination::Origin(sender) => sender.next_ack().await,
        }
    }

    async fn finish(&mut self) -> Result<(), SendError> {
        match self {
            Destination::Topic(copy) => copy.finish().await,
            Destination::Origin(sender) => sender.finish().await,
        }
    }

    fn summary(&self) -> String {
        match self {
            Destination::Topic(copy) => copy.summary(),
            Destination::Origin(sender) => sender.summary(),
        }
    }

    /// Says how far a failed job got. One `--from` cannot continue it, because partitions fail at different times.
    fn describe_reached(&mut self, reached: Timestamp) -> String {
        let mut text = format!(
            "the job had read the window up to {}; records that failed can be earlier",
            time::show(reached)
        );
        if let Destination::Origin(sender) = self {
            for next in sender.next_offsets(false).iter().take(super::changes::ORIGINS_SHOWN_MAX) {
                text += &format!("; partition {} continues at offset {}", next.partition, next.next_offset);
            }
        }
        text
    }

    /// Says which records were not sent although the job went on.
    fn problems(&self) -> Vec<String> {
        let Destination::Origin(sender) = self else { return Vec::new() };
        let failures = sender.origins().filter_map(|(topic, partition, summary)| {
            Some(format!("{topic}, partition {partition}: {}", summary.describe_failure()?))
        });
        failures.take(super::changes::ORIGINS_SHOWN_MAX).chain(sender.describe_skipped()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stops after `before_stop` records. Returns the number of sent records, and the continuation.
    fn stop(times: &[i64], before_stop: u64) -> (usize, i64, u64) {
        let mut continuation = Continuation { from: Timestamp(5), repeated: 0 };
        let admitted = |(time, number): &(&i64, u64)| {
            continuation.admit(Timestamp(**time), number.saturating_sub(before_stop))
        };
        let sent = times.iter().zip(1..).take_while(admitted).count();
        (sent, continuation.from.0, continuation.repeated)
    }

    #[test]
    fn a_job_stops_before_the_next_higher_timestamp() {
        let times = [5, 7, 7, 2, 7, 9];
        assert_eq!(
            [0, 1, 2, 5].map(|before_stop| stop(&times, before_stop)),
            [(0, 5, 0), (1, 7, 0), (5, 9, 0), (5, 9, 0)]
        );
    }

    #[test]
    fn a_job_stops_among_endless_equal_timestamps_and_counts_the_repeats() {
        assert_eq!(stop(&[7; 20_000], 3), (10_003, 7, 10_003));
    }
}

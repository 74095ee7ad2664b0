//! Produces the records of a window as a job. After Stop or a failure, the job shows the command that sends the rest.

use std::time::Duration;

use quire_client::{Compression, ConsumeError, ConsumedRecord, Offset, PartitionIndex, Replay, SendError};
use quire_command::failure::Failure;
use quire_command::output::{counted, thousands};
use quire_command::replay::continuation::Continuation;
use quire_command::replay::copied::CopiedRecords;
use quire_command::replay::copy::Copy;
use quire_command::replay::to_origin::OriginSender;
use quire_command::time;
use quire_protocol::CollectBTree;
use tokio::time::interval;

use super::selection::{Selection, Window};
use crate::command_line::CommandLine;
use crate::jobs::Job;

const REPORT_INTERVAL: Duration = Duration::from_millis(250);

pub enum Destination {
    Topic(Box<Copy>, Box<CopiedRecords>),
    Origin(Box<OriginSender>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    EndOfWindow,
    Stopped,
}

/// Returns the sentence with the count. `command` builds the command for the part that remains.
pub async fn run(
    job: &Job,
    selection: &Selection,
    mut replay: Replay,
    mut destination: Destination,
    command: impl FnOnce(&Continuation) -> CommandLine,
) -> Result<String, Failure> {
    let mut unreadable = 0;
    let ending = send_all(job, selection.window, &mut replay, &mut destination, &mut unreadable).await;
    let finished = destination.finish().await;
    job.report(String::new(), None);
    let mut summary = format!("{}.", destination.summary());
    if let Destination::Origin(sender) = &destination
        && let Some(unconfirmed) = sender.describe_unconfirmed()
    {
        summary += &format!(" {unconfirmed}.");
    }

    let ending = ending.and_then(|ending| Ok(finished.map(|()| ending)?));
    if ending != Ok(Ending::EndOfWindow)
        && let Some(rest) = destination.continuation(&replay, selection.window)
    {
        job.set_continuation(command(&rest));
        if rest.repeats > 0 {
            summary += &format!(" The command below may send {} again.", counted(rest.repeats, "record"));
        }
    }
    ending.map_err(|failure| failure.hint(format!("before it, {summary}")))?;

    let mut problems = destination.problems();
    problems
        .extend((unreadable > 0).then(|| format!("unreadable batches skipped: {}", thousands(unreadable))));
    if problems.is_empty() {
        Ok(summary)
    } else {
        Err(problems.into_iter().fold(Failure::failed(summary), Failure::hint))
    }
}

async fn send_all(
    job: &Job,
    window: Window,
    replay: &mut Replay,
    destination: &mut Destination,
    unreadable: &mut u64,
) -> Result<Ending, Failure> {
    let control = replay.control();
    let records_max = replay.records_max();
    let mut clock = window.from;
    let mut reports = interval(REPORT_INTERVAL);
    loop {
        tokio::task::coop::consume_budget().await;
        let next = tokio::select! {
            biased;
            _ = reports.tick() => {
                let progress = format!("{}, of at most {}; at {}", destination.summary(), thousands(records_max), time::show(clock));
                job.report(progress, Some(control.position().handed_out as f64 / records_max.max(1) as f64));
                continue;
            }
            () = job.stop_requested() => return Ok(Ending::Stopped),
            acknowledged = destination.next_ack() => {
                acknowledged?;
                continue;
            }
            next = replay.next() => next,
        };
        match next {
            None => return Ok(Ending::EndOfWindow),
            Some(Err(ConsumeError::UnreadableBatch { .. })) => *unreadable += 1,
            Some(record) => {
                clock = clock.max(replay.play_time());
                destination.enqueue(record?, replay.compression()).await?;
            }
        }
    }
}

impl Destination {
    async fn enqueue(&mut self, record: ConsumedRecord, compression: Compression) -> Result<(), Failure> {
        match self {
            Destination::Topic(copy, copied) => match copied.should_skip(&record) {
                true => Ok(copy.skip(&record).await?),
                false => Ok(copy.enqueue(record, compression).await?),
            },
            Destination::Origin(sender) => sender.enqueue(&record).await,
        }
    }

    async fn next_ack(&mut self) -> Result<(), SendError> {
        match self {
            Destination::Topic(copy, _) => copy.next_ack().await,
            Destination::Origin(sender) => sender.next_ack().await,
        }
    }

    async fn finish(&mut self) -> Result<(), SendError> {
        match self {
            Destination::Topic(copy, _) => copy.finish().await,
            Destination::Origin(sender) => sender.finish().await,
        }
    }

    fn summary(&self) -> String {
        match self {
            Destination::Topic(copy, _) => copy.summary(),
            Destination::Origin(sender) => sender.summary(),
        }
    }

    fn continuation(&mut self, replay: &Replay, window: Window) -> Option<Continuation> {
        match self {
            Destination::Topic(copy, copied) => {
                Continuation::after(copy, copied, replay.ranges(), window.times())
            }
            Destination::Origin(sender) => {
                let next = sender
                    .next_offsets(false)
                    .into_iter()
                    .map(|next| (PartitionIndex(next.partition), Offset(next.next_offset)));
                Continuation::at(&next.collect_map(), replay.ranges(), window.times())
            }
        }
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

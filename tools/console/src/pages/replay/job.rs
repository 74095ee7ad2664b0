//! Produces the records of a replay as a job. After Stop or a failure, the job shows the command that sends the rest.

use std::time::Duration;

use quire_client::{Compression, ConsumeError, ConsumedRecord, Replay, SendError};
use quire_command::failure::Failure;
use quire_command::output::{counted, thousands};
use quire_command::replay::continuation::Continuation;
use quire_command::replay::copied::CopiedRecords;
use quire_command::replay::copy::Copy;
use quire_command::replay::newer_values::{NewerValues, enqueue_unless_outdated};
use quire_command::replay::to_origin::OriginSender;
use quire_command::time;
use tokio::time::interval;

use super::selection::Window;
use crate::command_line::CommandLine;
use crate::jobs::Job;

const REPORT_INTERVAL: Duration = Duration::from_millis(250);

pub enum Destination {
    Topic(Box<Copy>, Box<CopiedRecords>, Option<Box<NewerValues>>, Window),
    Origin(Box<OriginSender>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    End,
    Stopped,
}

/// Returns the sentence with the count. `command` builds the command for the part that remains, given the options that select it.
pub async fn run(
    job: &Job,
    mut replay: Replay,
    mut destination: Destination,
    command: impl FnOnce(Vec<(&'static str, String)>) -> CommandLine,
) -> Result<String, Failure> {
    let mut unreadable = 0;
    let ending = send_all(job, &mut replay, &mut destination, &mut unreadable).await;
    let finished = destination.finish().await;
    let stored = destination.store_progress(ending == Ok(Ending::End)).await;
    job.report(String::new(), None);
    let mut summary = format!("{}.", destination.summary());
    if let Destination::Origin(sender) = &destination
        && let Some(unconfirmed) = sender.describe_unconfirmed()
    {
        summary += &format!(" {unconfirmed}.");
    }

    let ending = stored.and(ending).and_then(|ending| Ok(finished.map(|()| ending)?));
    match &destination {
        _ if ending == Ok(Ending::End) => {}
        Destination::Origin(_) => job.set_continuation(command(Vec::new())),
        Destination::Topic(copy, copied, _, window) => {
            if let Some(rest) = Continuation::after(copy, copied, replay.ranges(), window.times()) {
                job.set_continuation(command(rest.options()));
                if rest.repeats > 0 {
                    summary +=
                        &format!(" The command below may send {} again.", counted(rest.repeats, "record"));
                }
            }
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
    replay: &mut Replay,
    destination: &mut Destination,
    unreadable: &mut u64,
) -> Result<Ending, Failure> {
    let control = replay.control();
    let records_max = replay.records_max();
    let mut clock = if let Destination::Topic(.., window) = destination { Some(window.from) } else { None };
    let mut reports = interval(REPORT_INTERVAL);
    loop {
        tokio::task::coop::consume_budget().await;
        let next = tokio::select! {
            biased;
            _ = reports.tick() => {
                let at = clock.map(|clock| format!("; at {}", time::show(clock))).unwrap_or_default();
                let progress = format!("{}, of at most {}{at}", destination.summary(), thousands(records_max));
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
            None => return Ok(Ending::End),
            Some(Err(ConsumeError::UnreadableBatch { .. })) => {
                *unreadable += 1;
                if let Destination::Origin(sender) = destination {
                    sender.progress_mut().mark_incomplete();
                }
            }
            Some(record) => {
                clock = clock.map(|clock| clock.max(replay.play_time()));
                let (record, compression) = (record?, replay.compression());
                // The first read of a large destination takes long, and Stop must end it.
                if let Destination::Topic(_, _, Some(newer), _) = destination
                    && !newer.has_read()
                {
                    tokio::select! {
                        read = newer.read_before_replay(&record.topic) => read?,
                        () = job.stop_requested() => return Ok(Ending::Stopped),
                    }
                }
                destination.enqueue(record, compression).await?;
            }
        }
    }
}

impl Destination {
    async fn enqueue(&mut self, record: ConsumedRecord, compression: Compression) -> Result<(), Failure> {
        match self {
            Destination::Topic(copy, copied, newer, _) => match copied.should_skip(&record) {
                true => Ok(copy.skip(&record).await?),
                false => enqueue_unless_outdated(copy, newer.as_deref_mut(), record, compression).await,
            },
            Destination::Origin(sender) => sender.enqueue(&record).await,
        }
    }

    async fn next_ack(&mut self) -> Result<(), SendError> {
        match self {
            Destination::Topic(copy, ..) => copy.next_ack().await,
            Destination::Origin(sender) => sender.next_ack().await,
        }
    }

    async fn finish(&mut self) -> Result<(), SendError> {
        match self {
            Destination::Topic(copy, ..) => copy.finish().await,
            Destination::Origin(sender) => sender.finish().await,
        }
    }

    fn summary(&self) -> String {
        match self {
            Destination::Topic(copy, ..) => copy.summary(),
            Destination::Origin(sender) => sender.summary(),
        }
    }

    /// Stores which dead letters were sent back.
    async fn store_progress(&mut self, has_reached_end: bool) -> Result<(), Failure> {
        let Destination::Origin(sender) = self else { return Ok(()) };
        if has_reached_end {
            sender.progress_mut().mark_end();
        }
        sender.progress_mut().store().await
    }

    /// Says which records were not sent although the job went on.
    fn problems(&self) -> Vec<String> {
        let sender = match self {
            Destination::Origin(sender) => sender,
            Destination::Topic(_, _, newer, _) => {
                let incomplete = newer.as_ref().filter(|newer| newer.is_incomplete());
                return Vec::from_iter(incomplete.and_then(|newer| newer.describe_left_out()));
            }
        };
        let failures = sender.origins().filter_map(|(topic, partition, summary)| {
            Some(format!("{topic}, partition {partition}: {}", summary.describe_failure()?))
        });
        let failures = failures.take(super::send_back::ORIGINS_SHOWN_MAX);
        failures.chain(sender.describe_skipped()).chain(sender.describe_unsent()).collect()
    }
}

//! Produces the records of a replay as a job. After Stop or a failure, the job shows the command that sends the rest.

use std::time::Duration;

use quire_client::{ConsumeError, Replay};
use quire_command::failure::Failure;
use quire_command::output::{counted, thousands};
use quire_command::replay::continuation::Continuation;
use quire_command::replay::copied::CopiedRecords;
use quire_command::replay::copy::Copy;
use quire_command::replay::newer_values::{NewerValues, enqueue_unless_outdated};
use quire_command::time;
use tokio::time::interval;

use super::selection::Window;
use crate::command_line::CommandLine;
use crate::jobs::Job;

const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The topic that gets the records of a window.
pub struct Destination {
    pub copy: Box<Copy>,
    pub copied: Box<CopiedRecords>,
    pub newer: Option<Box<NewerValues>>,
    pub window: Window,
    /// The count of the preview. The replay knows only its offsets, which include records of other times.
    pub records_max: Option<u64>,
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
    let Destination { mut copy, copied, newer, window, .. } = destination;
    let finished = copy.finish().await;
    job.report(String::new(), None);
    let mut summary = format!("{}.", copy.summary());

    let ending = ending.and_then(|ending| Ok(finished.map(|()| ending)?));
    if ending != Ok(Ending::End)
        && let Some(rest) = Continuation::after(&copy, &copied, replay.ranges(), window.times())
    {
        job.set_continuation(command(rest.options()));
        if rest.repeats > 0 {
            summary += &format!(" The command below may send {} again.", counted(rest.repeats, "record"));
        }
    }
    ending.map_err(|failure| failure.hint(format!("before it, {summary}")))?;

    let incomplete = newer.filter(|newer| newer.is_incomplete());
    let mut problems = Vec::from_iter(incomplete.and_then(|newer| newer.describe_left_out()));
    problems
        .extend((unreadable > 0).then(|| format!("unreadable batches skipped: {}", thousands(unreadable))));
    problems.extend(copy.describe_repeats());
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
    let Destination { copy, copied, newer, window, records_max } = destination;
    let control = replay.control();
    let records_max = records_max.unwrap_or(replay.records_max());
    let mut clock = window.from;
    let mut reports = interval(REPORT_INTERVAL);
    loop {
        tokio::task::coop::consume_budget().await;
        let next = tokio::select! {
            biased;
            _ = reports.tick() => {
                let progress = format!("{}, of at most {}; at {}", copy.summary(), thousands(records_max), time::show(clock));
                job.report(progress, Some(control.position().handed_out as f64 / records_max.max(1) as f64));
                continue;
            }
            () = job.stop_requested() => return Ok(Ending::Stopped),
            acknowledged = copy.next_ack() => {
                acknowledged?;
                continue;
            }
            next = replay.next() => next,
        };
        match next {
            None => return Ok(Ending::End),
            Some(Err(ConsumeError::UnreadableBatch { .. })) => *unreadable += 1,
            Some(record) => {
                clock = clock.max(replay.play_time());
                let (record, compression) = (record?, replay.compression());
                // The first read of a large destination takes long, and Stop must end it.
                if let Some(newer) = newer
                    && !newer.has_read()
                {
                    tokio::select! {
                        read = newer.read_before_replay(&record.topic) => read?,
                        () = job.stop_requested() => return Ok(Ending::Stopped),
                    }
                }
                match copied.should_skip(&record) {
                    true => copy.skip(&record).await?,
                    false => enqueue_unless_outdated(copy, newer.as_deref_mut(), record, compression).await?,
                }
            }
        }
    }
}

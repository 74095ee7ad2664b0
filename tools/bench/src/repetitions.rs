//! Runs the repetitions of one plan, and prints a line for each.

use quire_command::failure::Failure;
use quire_command::{output, time};

use super::args::Plan;
use super::load::layout::Topics;
use super::progress::{ProgressLine, RunLength};
use super::report::{Run, Scenario};
use super::run::{Bench, PreparedTopics};
use super::{table, warm_up};

/// Runs every repetition, each on new topics unless it only consumes. `topics` tracks them for cleanup. The
/// remaining repetitions are left out once `is_decided` accepts those so far.
///
/// # Errors
/// If a repetition cannot be run.
pub async fn run_repetitions(
    bench: &Bench<'_>,
    topics: &mut Option<Topics>,
    is_decided: impl Fn(&[Run]) -> bool,
) -> Result<Vec<Run>, Failure> {
    let settings = &bench.plan.settings;
    let mut runs = Vec::with_capacity(settings.repeat as usize);
    let mut prepared: Option<PreparedTopics> = None;
    for number in 1..=settings.repeat as usize {
        let line = ProgressLine::new(&format!("{number:>3}/{}", settings.repeat), progress_goal(bench.plan));
        let _memory = match settings.page_cache_warm_up_bytes {
            0 => None,
            bytes => {
                line.set_status(&format!("making {} of memory ready", output::bytes(bytes)));
                Some(warm_up::prefault_memory(bytes).await?)
            }
        };
        let mut current = match prepared.take() {
            Some(prepared) => prepared,
            None => {
                let names = bench.topics(&format!("quire-bench-{:x}-{number}", time::now().0));
                bench.prepare(names, topics, &line).await?
            }
        };
        let run = bench.run_repetition(&mut current, &line).await?;
        drop(line);
        output::note(&table::format_repetition(number, settings.repeat, &run));
        runs.push(run);
        if settings.scenario == Scenario::Consume && number < settings.repeat as usize {
            prepared = Some(current);
        } else {
            bench.tear_down(current).await;
            *topics = None;
            // Brokers that have stopped would fail the next repetition, and lose the report of this one.
            if is_decided(&runs) || runs.iter().any(|run| run.is_stalled) {
                break;
            }
        }
    }
    Ok(runs)
}

fn progress_goal(plan: &Plan) -> RunLength {
    match plan.duration {
        Some(duration) => RunLength::Time(duration),
        None => RunLength::Records(plan.settings.count.unwrap_or(0)),
    }
}

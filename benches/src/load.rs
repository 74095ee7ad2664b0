//! Quire's half of a paired measurement: one repetition of `quire bench`, configured by its flags.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use quire::bench::args::{LoadArgs, Plan};
use quire::bench::measure::Clock;
use quire::bench::payload::RecordContents;
use quire::bench::progress::{ProgressLine, RunLength};
use quire::bench::run::{Bench, PreparedTopic};
use quire::bench::summary;

pub use quire::bench::report::{Latency, LatencyKind, Run, Scenario};

use crate::broker::{BrokerProcess, TOPIC};

/// A topic and connected producers, ready to be measured.
#[derive(Debug)]
pub struct PreparedLoad {
    plan: Plan,
    contents: Arc<RecordContents>,
    clock: Clock,
    prepared: PreparedTopic,
}

#[derive(Parser)]
#[command(no_binary_name = true)]
struct BenchFlags {
    #[command(flatten)]
    load: LoadArgs,
}

impl PreparedLoad {
    /// Creates the topic, and fills it if the scenario consumes.
    ///
    /// # Errors
    /// If the flags are invalid, or the broker rejects the topic.
    pub async fn prepare(broker: &BrokerProcess, scenario: Scenario, flags: &str) -> Result<PreparedLoad> {
        let args = BenchFlags::try_parse_from(flags.split_whitespace())?.load;
        let plan = args.plans(scenario, None)?.pop().context("flags make a plan")?;
        let (contents, clock) = (Arc::new(RecordContents::new(&plan.contents)), Clock::start());
        let bench =
            Bench { plan: &plan, target: &broker.bench_target()?, contents: Arc::clone(&contents), clock };
        let prepared = bench.prepare(TOPIC, &progress_line(&plan)).await?;
        Ok(PreparedLoad { plan, contents, clock, prepared })
    }

    /// Measures once.
    ///
    /// # Errors
    /// If a record fails or does not arrive.
    pub async fn run(&mut self, broker: &BrokerProcess) -> Result<Run> {
        let PreparedLoad { plan, contents, clock, prepared } = self;
        let bench =
            Bench { plan, target: &broker.bench_target()?, contents: Arc::clone(contents), clock: *clock };
        let run = bench.run_repetition(prepared, &progress_line(plan)).await?;
        ensure!(run.failed == 0, "{} records failed", run.failed);
        Ok(run)
    }
}

/// Measures once, on a new broker with its data in `dir`.
///
/// # Errors
/// As [`PreparedLoad::prepare`] and [`PreparedLoad::run`].
pub async fn run_on_new_broker(dir: &Path, scenario: Scenario, flags: &str) -> Result<Run> {
    let broker = BrokerProcess::start(dir).await?;
    PreparedLoad::prepare(&broker, scenario, flags).await?.run(&broker).await
}

/// Returns a run's latency distribution of this kind.
///
/// # Errors
/// If the run's scenario has none.
pub fn latency(run: &Run, kind: LatencyKind) -> Result<&Latency> {
    run.latencies.iter().find(|latency| latency.kind == kind).context("no latency was measured")
}

/// Formats the median CPU time of these runs.
pub fn format_cpu_costs(runs: &[Run]) -> String {
    let summary = summary::summarize(runs);
    let [client, broker] = [summary.client_cpu_seconds_per_gb, summary.broker_cpu_seconds_per_gb]
        .map(|spread| spread.map_or(f64::NAN, |spread| spread.median));
    format!("processor time a GB: client {client:.2} s, broker {broker:.2} s")
}

fn progress_line(plan: &Plan) -> ProgressLine {
    let length = plan.duration.map_or(RunLength::Records(plan.settings.count.unwrap_or(0)), RunLength::Time);
    ProgressLine::new("", length)
}

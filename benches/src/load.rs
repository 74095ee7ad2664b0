//! Quire's half of a paired measurement: one repetition of `quire bench`, configured by its flags.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use quire::bench::args::{LoadArgs, Plan};
use quire::bench::measure::Clock;
use quire::bench::payload::RecordContents;
use quire::bench::progress::{ProgressLine, RunLength};
use quire::bench::run::{Bench, PreparedTopics};

pub use quire::bench::report::{Latency, LatencyKind, Run, Scenario};

use crate::broker::{BrokerProcess, TOPIC};

/// A topic and connected producers, ready to be measured.
#[derive(Debug)]
pub struct PreparedLoad {
    plan: Plan,
    contents: Arc<RecordContents>,
    clock: Clock,
    prepared: PreparedTopics,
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
        let prepared = bench.prepare(bench.topics(TOPIC), &mut None, &progress_line(&plan)).await?;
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

fn progress_line(plan: &Plan) -> ProgressLine {
    let length = plan.duration.map_or(RunLength::Records(plan.settings.count.unwrap_or(0)), RunLength::Time);
    ProgressLine::new("", length)
}

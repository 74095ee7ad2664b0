//! Selects benchmarks by name, runs them in sequence, and prints their results.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use bytesize::ByteSize;
use clap::Parser;
use tempfile::TempDir;

use crate::row::{ResultRow, TABLE_HEAD};

/// Measures every bar beside the bare operation that bounds it.
///
/// Where a figure is bytes, a run moves --bytes; where it is a rate of syncs or a latency, a run takes --seconds, or a
/// part of --bytes. Nothing else should run on the machine meanwhile.
#[derive(Debug, Parser)]
pub struct Options {
    /// Only bars with one of these in their name
    filters: Vec<String>,
    /// Bytes that a run moves
    #[arg(long, default_value = "8GiB")]
    bytes: ByteSize,
    /// How long a run of a latency takes, in seconds
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Pairs of runs
    #[arg(long, default_value_t = 5)]
    pairs: usize,
    /// A folder on the disk to measure; needs three times --bytes [default: cargo's target folder]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// One JSON object a line, on standard output
    #[arg(long)]
    json: bool,
    /// Only name the bars
    #[arg(long)]
    list: bool,
    /// Only see that every bar can be measured, in small runs
    #[arg(long)]
    test: bool,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

/// The settings that all benchmarks share.
#[derive(Debug)]
pub struct Settings {
    /// The folder for brokers' data and baseline files.
    pub dir: TempDir,
    /// Bytes per run.
    pub bytes: u64,
    /// The length of a run that measures a latency or a sync rate.
    pub time: Duration,
    /// Pairs of runs.
    pub pairs: usize,
}

impl Settings {
    /// Returns the `quire bench` flags for a run of [`Settings::time`].
    pub fn time_flags(&self) -> String {
        format!("--duration {}ms --warm-up {}ms", self.time.as_millis(), self.time.as_millis() / 10)
    }
}

/// A benchmark that yields one or more result rows.
pub struct Measurement {
    /// The names of the benchmark's rows.
    pub names: Vec<String>,
    run: Box<MeasureFn>,
}

type MeasureFn = dyn Fn(&Settings) -> Result<Vec<ResultRow>>;

impl Measurement {
    /// Creates a benchmark whose `run` yields rows with these names.
    pub fn new(
        names: impl IntoIterator<Item = impl Into<String>>,
        run: impl Fn(&Settings) -> Result<Vec<ResultRow>> + 'static,
    ) -> Measurement {
        Measurement { names: names.into_iter().map(Into::into).collect(), run: Box::new(run) }
    }

    fn matches_filters(&self, filters: &[String]) -> bool {
        let matches = |filter: &String| self.names.iter().any(|name| name.contains(filter.as_str()));
        filters.is_empty() || filters.iter().any(matches)
    }
}

const SMOKE_TEST_BYTES: u64 = 8 << 20;
const SMOKE_TEST_TIME: Duration = Duration::from_millis(100);

/// Runs the benchmarks that the command line selects.
///
/// # Errors
/// If one of them cannot run. A missed goal is a result, not an error.
pub fn run(measurements: &[Measurement]) -> Result<()> {
    let options = Options::parse();
    let chosen = || measurements.iter().filter(|measurement| measurement.matches_filters(&options.filters));
    if options.list {
        chosen().flat_map(|measurement| &measurement.names).for_each(|name| println!("{name}"));
        return Ok(());
    }
    let settings = prepare_settings(&options)?;
    let mut table = Vec::new();
    for measurement in chosen() {
        let names = measurement.names.join(", ");
        let rows = (measurement.run)(&settings).with_context(|| format!("measuring {names}"))?;
        for row in rows {
            match (options.test, options.json) {
                (true, _) => println!("{}: can be measured", row.name),
                (false, true) => println!("{}", row.to_json()),
                (false, false) => println!("{}\n", row.to_text()),
            }
            table.push(row.to_markdown());
        }
    }
    if !options.json && !options.test && !table.is_empty() {
        println!("{TABLE_HEAD}\n{}", table.join("\n"));
    }
    Ok(())
}

fn prepare_settings(options: &Options) -> Result<Settings> {
    let parent =
        options.dir.clone().unwrap_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../target"));
    std::fs::create_dir_all(&parent)?;
    let dir = tempfile::Builder::new().prefix("bench-").tempdir_in(parent)?;
    Ok(match options.test {
        true => Settings { dir, bytes: SMOKE_TEST_BYTES, time: SMOKE_TEST_TIME, pairs: 1 },
        false => Settings {
            dir,
            bytes: options.bytes.as_u64(),
            time: Duration::from_secs_f64(options.seconds),
            pairs: options.pairs,
        },
    })
}

/// Runs `work` on half of the cores, as the `quire` binary does.
///
/// # Errors
/// If the runtime cannot start, or `work` fails.
pub fn block_on(work: impl Future<Output = Result<()>>) -> Result<()> {
    let processors = std::thread::available_parallelism()?.get();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(processors.div_ceil(2)).enable_all().build()?.block_on(work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_matches_a_substring_of_any_row_name() {
        let measurement = Measurement::new(["lone-p50", "lone-p99"], |_| Ok(Vec::new()));
        for (filters, is_chosen) in [
            (vec![], true),
            (vec!["lone"], true),
            (vec!["p99"], true),
            (vec!["produce"], false),
            (vec!["produce", "p50"], true),
        ] {
            let filters: Vec<_> = filters.into_iter().map(str::to_owned).collect();
            assert_eq!(measurement.matches_filters(&filters), is_chosen, "{filters:?}");
        }
    }

    #[test]
    fn options_accept_cargos_bench_flag() {
        let options =
            Options::try_parse_from(["bars", "produce", "--bytes", "512MiB", "--bench"]).expect("valid");
        assert_eq!((options.bytes.as_u64(), options.pairs), (512 << 20, 5));
    }
}

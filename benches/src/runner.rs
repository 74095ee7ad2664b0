//! Selects benchmarks by name, runs them in sequence, and prints their results.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use bytesize::ByteSize;
use clap::Parser;
use tempfile::TempDir;

use crate::bar::{Bar, Pairs, TABLE_HEAD};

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
    /// Returns how many items of `item_bytes` fill the fraction `part` of a run's bytes.
    pub fn count(&self, item_bytes: u64, part: f64) -> u64 {
        (self.bytes as f64 * part) as u64 / item_bytes
    }

    /// Collects the pairs. `pair` measures Quire and then the baseline.
    pub async fn repeat(&self, mut pair: impl AsyncFnMut() -> Result<(f64, f64)>) -> Result<Pairs> {
        let mut pairs = Pairs::new();
        for _ in 0..self.pairs {
            pairs.push(pair().await?);
        }
        Ok(pairs)
    }
}

fn matches_filters(name: &str, filters: &[String]) -> bool {
    filters.is_empty() || filters.iter().any(|filter| name.contains(filter.as_str()))
}

const SMOKE_TEST_BYTES: u64 = 8 << 20;
const SMOKE_TEST_TIME: Duration = Duration::from_millis(100);

/// Runs the benchmarks that the command line selects.
///
/// # Errors
/// If one of them cannot run. A missed goal is a result, not an error.
pub fn run(bars: &[Bar]) -> Result<()> {
    let options = Options::parse();
    let chosen = bars.iter().filter(|bar| matches_filters(bar.name, &options.filters));
    if options.list {
        chosen.for_each(|bar| println!("{}", bar.name));
        return Ok(());
    }
    let settings = prepare_settings(&options)?;
    if !options.json && !options.test {
        println!("{TABLE_HEAD}");
    }
    for bar in chosen {
        let pairs = (bar.measure)(&settings).with_context(|| format!("measuring {}", bar.name))?;
        let outcome = bar.evaluate(&pairs)?;
        match (options.test, options.json) {
            (true, _) => println!("{}: can be measured", bar.name),
            (false, true) => println!("{}", serde_json::to_string(&outcome)?),
            (false, false) => println!("{}", bar.format_row(&outcome)),
        }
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
    fn filter_matches_a_substring_of_the_name() {
        for (filters, is_chosen) in [
            (vec![], true),
            (vec!["lone"], true),
            (vec!["p99"], true),
            (vec!["produce"], false),
            (vec!["produce", "p99"], true),
        ] {
            let filters: Vec<_> = filters.into_iter().map(str::to_owned).collect();
            assert_eq!(matches_filters("lone-p99", &filters), is_chosen, "{filters:?}");
        }
    }

    #[test]
    fn options_accept_cargos_bench_flag() {
        let options =
            Options::try_parse_from(["bars", "produce", "--bytes", "512MiB", "--bench"]).expect("valid");
        assert_eq!((options.bytes.as_u64(), options.pairs), (512 << 20, 5));
    }
}

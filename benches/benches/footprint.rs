//! The footprint of an idle broker: time to ready, memory, disk and CPU, each against its goal.
//!
//! The broker and its consumers are child processes of this binary. Arguments select rows by name: `cargo
//! bench -p quire-benches --bench footprint -- disk CPU`.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use quire_benches::runner::block_on;
use quire_broker::Broker;
use quire_client::{Client, NewTopic, Position, Profile, Record};
use quire_protocol::PartitionIndex;
use tokio::task::JoinSet;

/// The `quire` binary's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of starts whose median is reported.
const STARTUP_RUNS: usize = 5;
/// How long a process idles before its memory and CPU are measured.
const SETTLE_TIME: Duration = Duration::from_secs(12);
/// How long the broker's CPU usage is measured.
const CPU_SAMPLE_TIME: Duration = Duration::from_secs(10);

const PARTITIONS: u32 = 10_000;
const CONSUMERS: usize = 1000;
const CONSUMER_PROCESSES: usize = 4;
const CONSUMER_PARTITIONS: u32 = 10;
/// Records per partition, so that every stream of every consumer has been used.
const RECORDS_PER_PARTITION: usize = 16;
const RECORD_BYTES: usize = 1024;
const TOPIC: &str = "idle";

const SERVE_COMMAND: &str = "serve";
const CONSUME_COMMAND: &str = "consume";

/// Filters on row names. A row is shown if its name contains one of them, or if there are none.
struct RowFilter(Vec<String>);

impl RowFilter {
    fn matches_any(&self, names: &[&str]) -> bool {
        self.0.is_empty() || names.iter().any(|name| self.0.iter().any(|wanted| name.contains(wanted)))
    }

    fn print_row(&self, name: &str, figure: f64, bar: f64, unit: &str) {
        if self.matches_any(&[name]) {
            let verdict = if figure <= bar { "reached" } else { "MISSED" };
            println!("{name:<48} {figure:>9.2} {unit:<5} bar {bar:>6} {unit:<5} {verdict}");
        }
    }
}

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).filter(|argument| !argument.starts_with("--")).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [SERVE_COMMAND, dir] => return run_broker(Path::new(dir)),
        [CONSUME_COMMAND, profile, clients] => return read_and_idle(Path::new(profile), clients.parse()?),
        _ => {}
    }
    let rows = RowFilter(arguments);
    measure_empty_broker(&rows)?;
    measure_idle_partitions(&rows)?;
    measure_consumers(&rows)
}

fn measure_empty_broker(rows: &RowFilter) -> Result<()> {
    let (ready, memory) = ("ready on an empty directory", "memory, fresh");
    if !rows.matches_any(&[ready, memory]) {
        return Ok(());
    }
    let mut starts = Vec::new();
    for _ in 0..STARTUP_RUNS {
        let folder = tempfile::tempdir()?;
        let broker = ChildProcess::serve(folder.path())?;
        starts.push((broker.ready_in, broker.memory_mib()?));
    }
    rows.print_row(ready, median(starts.iter().map(|start| start.0.as_secs_f64() * 1e3)), 100.0, "ms");
    rows.print_row(memory, median(starts.iter().map(|start| start.1)), 50.0, "MiB");
    Ok(())
}

fn measure_idle_partitions(rows: &RowFilter) -> Result<()> {
    let names = [
        "disk, 10,000 idle partitions",
        "ready with 10,000 idle partitions",
        "memory, 10,000 idle partitions",
        "CPU of a core, 10,000 idle partitions",
    ];
    if !rows.matches_any(&names) {
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    let broker = ChildProcess::serve(folder.path())?;
    let created = Instant::now();
    block_on(async {
        let client = Client::connect_with(broker.profile(folder.path())?).await?;
        client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
        Ok(())
    })?;
    println!("# created in {:.2} s", created.elapsed().as_secs_f64());
    broker.stop()?;
    rows.print_row(names[0], disk_mib(folder.path())?, 64.0, "MiB");
    let mut starts = Vec::new();
    for _ in 1..STARTUP_RUNS {
        let broker = ChildProcess::serve(folder.path())?;
        starts.push(broker.ready_in.as_secs_f64());
        broker.stop()?;
    }
    let broker = ChildProcess::serve(folder.path())?;
    starts.push(broker.ready_in.as_secs_f64());
    rows.print_row(names[1], median(starts), 3.0, "s");
    std::thread::sleep(SETTLE_TIME);
    rows.print_row(names[3], broker.cpu_percent(CPU_SAMPLE_TIME)?, 1.0, "%");
    rows.print_row(names[2], broker.memory_mib()?, 500.0, "MiB");
    Ok(())
}

fn measure_consumers(rows: &RowFilter) -> Result<()> {
    let names = ["memory, 1,000 idle consumers of 10", "CPU of a core, 1,000 idle consumers of 10"];
    if !rows.matches_any(&names) {
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    let broker = ChildProcess::serve(folder.path())?;
    let profile = broker.profile(folder.path())?;
    block_on(async {
        let client = Client::connect_with(profile).await?;
        client.admin().create_topic(NewTopic::new(TOPIC).partitions(CONSUMER_PARTITIONS)).await?;
        let producer = client.producer().build();
        let value = Bytes::from(vec![7; RECORD_BYTES]);
        for partition in
            (0..CONSUMER_PARTITIONS).cycle().take(RECORDS_PER_PARTITION * CONSUMER_PARTITIONS as usize)
        {
            let record = Record { value: Some(value.clone()), ..Record::default() };
            producer.send_to(TOPIC, PartitionIndex(partition), record).await?;
        }
        Ok(())
    })?;
    let clients = (CONSUMERS / CONSUMER_PROCESSES).to_string();
    let path = profile_path(folder.path());
    let consuming: Vec<ChildProcess> = (0..CONSUMER_PROCESSES)
        .map(|_| ChildProcess::start(&[CONSUME_COMMAND, &path, &clients]))
        .collect::<Result<_>>()?;
    std::thread::sleep(SETTLE_TIME);
    rows.print_row(names[1], broker.cpu_percent(CPU_SAMPLE_TIME)?, 1.0, "%");
    rows.print_row(names[0], broker.memory_mib()?, 500.0, "MiB");
    consuming.into_iter().try_for_each(ChildProcess::stop)
}

/// A child process: a broker or a set of consumers.
struct ChildProcess {
    child: Child,
    /// The time from its start until it reported that it is ready.
    ready_in: Duration,
}

impl ChildProcess {
    fn start(arguments: &[&str]) -> Result<ChildProcess> {
        let started = Instant::now();
        let mut command = Command::new(env::current_exe()?);
        let mut child = command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut line = String::new();
        BufReader::new(child.stdout.take().context("it is piped")?).read_line(&mut line)?;
        if line.trim() != "ready" {
            let _ = child.kill();
            bail!("{arguments:?} ended with {:?}", child.wait()?);
        }
        Ok(ChildProcess { child, ready_in: started.elapsed() })
    }

    fn serve(dir: &Path) -> Result<ChildProcess> {
        ChildProcess::start(&[SERVE_COMMAND, &dir.display().to_string()])
    }

    /// Loads the profile of the broker that serves `dir`.
    fn profile(&self, dir: &Path) -> Result<Profile> {
        Ok(Profile::load_file(Path::new(&profile_path(dir)))?)
    }

    /// Returns resident memory, including the mapped binary.
    fn memory_mib(&self) -> Result<f64> {
        let usage = quire::bench::process::usage_of_process(self.child.id()).context("it has ended")?;
        Ok(usage.memory_bytes as f64 / 1024.0 / 1024.0)
    }

    /// Returns the CPU usage over the next `time`, in percent of one core.
    fn cpu_percent(&self, time: Duration) -> Result<f64> {
        let (before, started) = (self.cpu_time()?, Instant::now());
        std::thread::sleep(time);
        Ok((self.cpu_time()? - before).as_secs_f64() / started.elapsed().as_secs_f64() * 100.0)
    }

    /// Returns the CPU time of the broker's threads so far.
    fn cpu_time(&self) -> Result<Duration> {
        let mut used = Duration::ZERO;
        for thread in fs::read_dir(format!("/proc/{}/task", self.child.id()))? {
            // The thread may have exited.
            let Ok(text) = fs::read_to_string(thread?.path().join("schedstat")) else { continue };
            used += Duration::from_nanos(text.split(' ').next().context("no time")?.parse()?);
        }
        Ok(used)
    }

    fn stop(mut self) -> Result<()> {
        drop(self.child.stdin.take());
        ensure!(self.child.wait()?.success(), "a process of the bench failed");
        Ok(())
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs a broker until standard input closes.
fn run_broker(dir: &Path) -> Result<()> {
    block_on(async {
        let broker = Broker::builder().data_dir(dir.join("data")).start().await?;
        quire::embedded::profile(&broker).save(Path::new(&profile_path(dir)))?;
        println!("ready");
        tokio::task::spawn_blocking(wait_for_stdin_eof).await??;
        ensure!(broker.shutdown().await.clean, "the broker did not stop cleanly");
        Ok(())
    })
}

/// Connects `clients` consumers, reads the whole topic with each, and idles until standard input closes.
fn read_and_idle(profile: &Path, clients: usize) -> Result<()> {
    let profile = Profile::load_file(profile)?;
    block_on(async {
        let mut readings = JoinSet::new();
        let mut consumers = Vec::with_capacity(clients);
        for _ in 0..clients {
            // Connect a few at a time, because the broker limits concurrent handshakes.
            if readings.len() >= 16 {
                consumers.extend(readings.join_next().await);
            }
            readings.spawn(read_whole_topic(profile.clone()));
        }
        consumers.extend(readings.join_all().await.into_iter().map(Ok));
        let consumers = consumers.into_iter().map(|read| read?).collect::<Result<Vec<_>>>()?;
        println!("ready");
        tokio::task::spawn_blocking(wait_for_stdin_eof).await??;
        drop(consumers);
        Ok(())
    })
}

async fn read_whole_topic(profile: Profile) -> Result<(Client, quire_client::Consumer)> {
    let client = Client::connect_with(profile).await?;
    let mut consumer = client.consumer().topic(TOPIC).from(Position::Beginning).follow(true).build().await?;
    for _ in 0..RECORDS_PER_PARTITION * CONSUMER_PARTITIONS as usize {
        consumer.next().await.context("it follows")??;
    }
    Ok((client, consumer))
}

fn wait_for_stdin_eof() -> Result<()> {
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

fn profile_path(dir: &Path) -> String {
    dir.join("profile.toml").display().to_string()
}

/// Returns the disk space allocated under `dir`, metadata and certificates included.
fn disk_mib(dir: &Path) -> Result<f64> {
    fn allocated_blocks(path: &Path) -> Result<u64> {
        let metadata = fs::symlink_metadata(path)?;
        let mut sum = metadata.blocks();
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                sum += allocated_blocks(&entry?.path())?;
            }
        }
        Ok(sum)
    }
    // The reserve is free space that the broker keeps from other programs.
    let blocks = allocated_blocks(&dir.join("data"))? - allocated_blocks(&dir.join("data/reserve"))?;
    // `blocks` counts 512 bytes, whatever the file system's block size.
    Ok(blocks as f64 * 512.0 / 1024.0 / 1024.0)
}

fn median(figures: impl IntoIterator<Item = f64>) -> f64 {
    quire::bench::summary::spread(&Vec::from_iter(figures)).expect("there were starts").median
}

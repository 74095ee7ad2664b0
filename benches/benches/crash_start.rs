//! The start of a broker that was killed under full load, with some data and with ten times as much.
//!
//! `cargo bench -p quire-benches --bench crash_start`; `QUIRE_MEGABYTES` changes the smaller amount. Linux only.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quire_benches::broker::{BrokerProcess, TOPIC};
use quire_benches::runner::block_on;
use quire_benches::{child, incompressible_bytes};
use quire_client::{Client, NewTopic, Record};
use quire_protocol::PartitionIndex;

/// The `quire` binary's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PARTITIONS: u32 = 300;
const MEGABYTES_DEFAULT: usize = 600;
const RECORD_BYTES: usize = 250_000;
const TIME_RATIO_MAX: f64 = 2.0;

fn main() -> Result<()> {
    if child::serve_if_child()? {
        return Ok(());
    }
    let megabytes = std::env::var("QUIRE_MEGABYTES").map_or(Ok(MEGABYTES_DEFAULT), |count| count.parse())?;
    block_on(compare(megabytes))
}

async fn compare(megabytes: usize) -> Result<()> {
    let small = measure(megabytes).await?;
    let large = measure(10 * megabytes).await?;

    let ratio = large.as_secs_f64() / small.as_secs_f64();
    let verdict = if ratio <= TIME_RATIO_MAX { "reached" } else { "MISSED" };
    println!("ten times the data takes {ratio:.2} times as long   bar {TIME_RATIO_MAX}   {verdict}");
    Ok(())
}

/// Returns the time from the kill until every partition has acknowledged a new record.
async fn measure(megabytes: usize) -> Result<Duration> {
    let mut broker = BrokerProcess::start(&std::env::temp_dir()).await?;
    let client = Client::connect_with(broker.profile()?).await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
    produce(client, megabytes * 1_000_000 / RECORD_BYTES, RECORD_BYTES).await?;

    let killed = Instant::now();
    broker.kill_and_restart().await?;
    produce(Client::connect_with(broker.profile()?).await?, PARTITIONS as usize, 1).await?;
    let took = killed.elapsed();

    // Unlike the time, these counts do not depend on the machine's other load.
    let counters = std::fs::read_to_string(format!("/proc/{}/io", broker.pid()?))?;
    let megabytes_of = |name: &str| -> Result<u64> {
        let bytes =
            counters.lines().find_map(|line| line.strip_prefix(name)).context("the kernel counts it")?;
        Ok(bytes.trim().parse::<u64>()? / 1_000_000)
    };
    println!(
        "{megabytes:>6} MB in {PARTITIONS} partitions: the start takes {took:.2?}, reads {} MB and writes {} MB",
        megabytes_of("rchar:")?,
        megabytes_of("wchar:")?
    );
    Ok(took)
}

/// Writes records to the partitions in turn.
async fn produce(client: Client, records: usize, record_bytes: usize) -> Result<()> {
    let producer = client.producer().build();
    let value = incompressible_bytes(record_bytes, 1);
    for partition in (0..PARTITIONS).cycle().take(records) {
        let record = Record { value: Some(value.clone()), ..Record::default() };
        // The flush reports any failure.
        drop(producer.enqueue_to(TOPIC, PartitionIndex(partition), record).await?);
    }
    Ok(producer.flush().await?)
}

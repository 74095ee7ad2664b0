//! How exactly a replay keeps the recorded pace, for dense records and for a whole day at 3,600 times the speed.
//!
//! `cargo bench -p quire-benches --bench replay_pace`

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quire_benches::broker::BrokerProcess;
use quire_benches::child;
use quire_benches::runner::block_on;
use quire_client::{Client, NewTopic, Record, Speed, Timestamp};
use quire_protocol::PartitionIndex;

/// The `quire` binary's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PARTITIONS: u32 = 8;
const P99_ERROR_MAX: Duration = Duration::from_millis(20);

/// Evenly spaced records, and the speed at which they are replayed.
struct Recording {
    topic: &'static str,
    records: u32,
    spacing: Duration,
    speed: u32,
}

const RECORDINGS: [Recording; 3] = [
    Recording { topic: "dense", records: 2000, spacing: Duration::from_millis(1), speed: 1 },
    Recording { topic: "dense-and-fast", records: 20_000, spacing: Duration::from_millis(1), speed: 10 },
    Recording { topic: "day", records: 1440, spacing: Duration::from_secs(60), speed: 3600 },
];

fn main() -> Result<()> {
    if child::serve_if_child()? {
        return Ok(());
    }
    block_on(async {
        let broker = BrokerProcess::start(&std::env::temp_dir()).await?;
        let client = Client::connect_with(broker.profile()?).await?;
        for recording in &RECORDINGS {
            produce(&client, recording).await?;
            measure(&client, recording).await?;
        }
        Ok(())
    })
}

async fn produce(client: &Client, recording: &Recording) -> Result<()> {
    client.admin().create_topic(NewTopic::new(recording.topic).partitions(PARTITIONS)).await?;
    let producer = client.producer().build();
    for number in 0..recording.records {
        let timestamp = Timestamp((recording.spacing * number).as_millis() as i64);
        let record = Record { timestamp: Some(timestamp), ..Record::from_value("value") };
        drop(producer.enqueue_to(recording.topic, PartitionIndex(number % PARTITIONS), record).await?);
    }
    Ok(producer.close().await?)
}

async fn measure(client: &Client, recording: &Recording) -> Result<()> {
    let Recording { topic, records, speed, .. } = *recording;
    let mut replay = client.replay().topic(topic).speed(Speed::Times(speed.into())).build().await?;
    let mut errors = Vec::new();
    let mut start = None;
    while let Some(record) = replay.next().await {
        let now = Instant::now();
        let due = *start.get_or_insert(now) + Duration::from_millis(record?.timestamp.0 as u64) / speed;
        errors.push(now.max(due) - now.min(due));
    }
    ensure!(errors.len() == records as usize, "{} of {records} records were replayed", errors.len());

    // The last record's error shows whether the delays add up.
    let last = errors[errors.len() - 1];
    errors.sort_unstable();
    let p99 = errors[errors.len() * 99 / 100];
    let verdict = if p99 <= P99_ERROR_MAX { "reached" } else { "MISSED" };
    println!(
        "{topic} at {speed}×: the p99 is off by {p99:.1?}, the last record by {last:.1?}   bar {P99_ERROR_MAX:?}   {verdict}"
    );
    Ok(())
}

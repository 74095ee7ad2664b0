//! A Rust member of a share group that accepts a backlog. `benches/racing/run share --rust-worker` sets it beside Java's share consumer.
//!
//! The arguments are the group, its topic, the number of records in the topic, the number of workers, and the time in milliseconds. It
//! connects with the default profile, and prints the records accepted in a second. Without arguments it does nothing.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quire_client::{Attempt, Client};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [group, topic, records, workers, millis] = &arguments[..] else { return Ok(()) };
    let (records, duration) = (records.parse::<u64>()?, Duration::from_millis(millis.parse()?));

    let client = Client::builder().connect().await?;
    let member = client.share_group(group).topics([topic]).workers(workers.parse()?);
    let pool = member.start(async |_: Attempt| Ok(())).await?;
    let joining = Instant::now();
    while pool.stats().processed == 0 {
        ensure!(
            joining.elapsed() < Duration::from_secs(60),
            "the member has accepted no record: {:?}",
            pool.shutdown().await
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    // The measurement ends before the backlog does.
    let (started, before) = (Instant::now(), pool.stats().processed);
    while started.elapsed() < duration && pool.stats().processed < records / 20 * 19 {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let rate = (pool.stats().processed - before) as f64 / started.elapsed().as_secs_f64();

    let stats = pool.shutdown().await?;
    ensure!(stats.lost_records == 0, "{stats:?}");
    println!("{rate:.0}");
    Ok(())
}

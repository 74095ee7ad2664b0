//! A real broker on real file systems that lose power, fail write-back, or fill up. Acknowledged records
//! survive, and the broker recovers automatically where it can.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quire_client::{Client, NewTopic, Offset, PartitionIndex, Position, Record};
use quire_engine::{Random, SplitMix64};
use quire_storage::disk::{Disk, OpenMode, OsDisk};
use quire_test_support::eventually;
use quire_tests::load::{self, ProducerControl, TOPIC};
use quire_tests::power_loss::{LossyDisk, SmallDisk};
use quire_tests::process::start_standalone;

use crate::support::TIMEOUT;

const MIB: u64 = 1024 * 1024;
const PARTITIONS: u32 = 4;
const POWER_LOSSES: u32 = 8;
/// Maximum number of records acknowledged between two power losses.
const ACKNOWLEDGED_MAX: u64 = 6_000;

fn record(counter: u64, bytes: usize) -> Record {
    let value = format!("{counter}:{}", "y".repeat(bytes));
    Record { value: Some(value.into()), ..Record::default() }
}

/// Reads the record numbers of partition 0 by offset, waiting for log recovery.
async fn read_record_numbers(client: &Client, topic: &str) -> Result<BTreeMap<Offset, u64>> {
    // Only a successful read shows that the log is open.
    eventually(async || read(client, topic).await).await
}

async fn read(client: &Client, topic: &str) -> Result<BTreeMap<Offset, u64>> {
    let consumer = client.consumer().topic(topic).partitions([PartitionIndex(0)]);
    let mut consumer = consumer.from(Position::Beginning).until(Position::End).build().await?;
    let mut found = BTreeMap::new();
    while let Some(record) = consumer.next().await {
        let record = record?;
        let value = record.value.context("every record has a value")?;
        let number = std::str::from_utf8(&value)?.split(':').next().context("a number")?.parse()?;
        found.insert(record.offset, number);
    }
    Ok(found)
}

fn ensure_acked_present(acknowledged: &[(u64, Offset)], found: &BTreeMap<Offset, u64>) -> Result<()> {
    for (number, offset) in acknowledged {
        let there = found.get(offset);
        ensure!(there == Some(number), "{number} was acknowledged at {offset}, found {there:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs root and loop devices"]
async fn acked_records_survive_power_loss() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut disk = LossyDisk::new(folder.path(), 512 * MIB)?;
    let mut broker = start_standalone(disk.path(), Vec::new()).await?;
    let client = broker.client().await?;
    let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).config("segment.bytes", "1048576");
    client.admin().create_topic(topic).await?;

    let (load, producers) = ProducerControl::start(&client, PARTITIONS);
    let mut random = SplitMix64::new(0x0ff);
    for loss in 0..POWER_LOSSES {
        let more = 1 + random.next_u64() % ACKNOWLEDGED_MAX;
        load.wait_for(more).await.with_context(|| format!("loss {loss}\n{}", broker.log_tail()))?;
        // Alternates whether the syncs in progress can finish. The page cache is lost either way.
        if loss % 2 == 0 {
            disk.cut_power(broker.pid())?;
        }
        broker.kill()?;
        if loss % 2 == 1 {
            disk.cut_power(None)?;
        }
        disk.restore_power()?;
        broker.start()?;
    }
    load.stop.store(true, Ordering::Relaxed);

    let client = broker.client().await?;
    let mut all = 0;
    for (partition, producer) in (0..PARTITIONS).zip(producers) {
        let account = producer.await??;
        let found = load::read_partition(&client, partition).await?;
        load::check_acked_records(partition, &account, &found).with_context(|| broker.log_tail())?;
        all += account.sent;
    }
    println!("{POWER_LOSSES} power losses, {all} records acknowledged, none lost");
    broker.terminate().await?;
    Ok(())
}

/// Tests the harness: a disk that loses nothing would prove nothing.
#[test]
#[ignore = "slow; needs root and loop devices"]
fn power_loss_drops_unsynced_data() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut disk = LossyDisk::new(folder.path(), 64 * MIB)?;
    std::fs::write(disk.path().join("synced"), b"kept")?;
    std::fs::File::open(disk.path().join("synced"))?.sync_all()?;
    std::fs::File::open(disk.path())?.sync_all()?;
    std::fs::write(disk.path().join("unsynced"), b"lost")?;
    disk.cut_power(None)?;
    disk.restore_power()?;
    assert_eq!(std::fs::read(disk.path().join("synced"))?, b"kept");
    let unsynced = std::fs::read(disk.path().join("unsynced"));
    assert!(unsynced.as_ref().map_or(true, |bytes| bytes != b"lost"), "{unsynced:?}");
    Ok(())
}

/// After a sync fails for lack of space, the log resumes once there is space, and survives a kill and a power
/// loss. That needs a new file: this file system loses later writes to the file whose sync failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs root and loop devices"]
async fn acked_records_survive_failed_write_back() -> Result<()> {
    survive_failed_write_back(|_| Ok(())).await
}

/// Some kernels cannot read the pages of the failed write-back after their eviction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs root and loop devices"]
async fn acked_records_survive_eviction_after_failed_write_back() -> Result<()> {
    survive_failed_write_back(LossyDisk::evict_files).await
}

async fn survive_failed_write_back(after_failure: fn(&LossyDisk) -> Result<()>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut disk = LossyDisk::with_small_device(folder.path(), 256 * MIB, 160 * MIB)?;
    let mut broker = start_standalone(disk.path(), Vec::new()).await?;
    let client = broker.client().await?;
    client.admin().create_topic(NewTopic::new("failing").partitions(1)).await?;
    let producer = client.producer().delivery_timeout(Duration::from_secs(5)).build();
    let mut acknowledged = Vec::new();
    let mut refused = None;
    for counter in 0..4000 {
        if counter == 200 {
            disk.fill_device(2 * MIB)?;
        }
        match producer.send_to("failing", PartitionIndex(0), record(counter, 16 * 1024)).await {
            Ok(metadata) => acknowledged.push((counter, metadata.offset)),
            Err(error) => {
                refused = Some((counter, error));
                break;
            }
        }
    }
    let (at, error) = refused.context("the device is full, and every record was acknowledged")?;
    ensure!(at >= 200, "refused before the device was full: {error}");
    after_failure(&disk)?;
    disk.free_device()?;
    let (before, end) = (acknowledged.len(), Instant::now() + TIMEOUT);
    let mut counter = 10_000;
    while acknowledged.len() < before + 100 {
        ensure!(Instant::now() < end, "it did not go on\n{}", broker.log_tail());
        counter += 1;
        if let Ok(metadata) = producer.send_to("failing", PartitionIndex(0), record(counter, 64 * 1024)).await
        {
            acknowledged.push((counter, metadata.offset));
        }
    }
    broker.kill()?;
    broker.start()?;
    let client = broker.client().await?;
    ensure_acked_present(&acknowledged, &read_record_numbers(&client, "failing").await?)
        .with_context(|| broker.log_tail())?;
    disk.cut_power(broker.pid())?;
    broker.kill()?;
    disk.restore_power()?;
    broker.start()?;
    let client = broker.client().await?;
    ensure_acked_present(&acknowledged, &read_record_numbers(&client, "failing").await?)
        .with_context(|| format!("after the power loss\n{}", broker.log_tail()))?;
    println!(
        "{before} records acknowledged before the sync that failed at record {at}, {} after it, none lost",
        acknowledged.len() - before
    );
    Ok(broker.kill()?)
}

/// Writes fail with a retriable error while the disk is full.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs root and tmpfs mounts"]
async fn a_broker_on_a_full_disk_serves_reads_and_resumes_by_itself() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let disk = SmallDisk::new(folder.path(), 64 * MIB)?;
    let mut broker = start_standalone(disk.path(), Vec::new()).await?;
    let client = broker.client().await?;
    client.admin().create_topic(NewTopic::new("full").partitions(1)).await?;
    let producer = client.producer().delivery_timeout(Duration::from_secs(2)).build();
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        let filler = disk.fill()?;
        let mut refused = None;
        for counter in 0..4000 {
            let number = round * 10_000 + counter;
            match producer.send_to("full", PartitionIndex(0), record(number, 32 * 1024)).await {
                Ok(metadata) => acknowledged.push((number, metadata.offset)),
                Err(error) => {
                    refused = Some(error);
                    break;
                }
            }
        }
        let error = refused.context("a full disk took every record")?;
        println!("round {round}: {} records acknowledged, then: {error}", acknowledged.len());
        ensure_acked_present(&acknowledged, &read_record_numbers(&client, "full").await?)
            .with_context(|| broker.log_tail())?;
        drop(filler);
        let metadata = tokio::time::timeout(TIMEOUT, async {
            loop {
                let sent =
                    producer.send_to("full", PartitionIndex(0), record(round * 10_000 + 9_999, 10)).await;
                if let Ok(metadata) = sent {
                    break metadata;
                }
            }
        });
        let metadata = metadata.await.with_context(|| format!("it did not resume\n{}", broker.log_tail()))?;
        acknowledged.push((round * 10_000 + 9_999, metadata.offset));
    }
    ensure_acked_present(&acknowledged, &read_record_numbers(&client, "full").await?)?;
    Ok(broker.kill()?)
}

/// For another user's files (say, from a backup), the kernel reports every page as cached. Trusting that
/// would block threads that must not wait for the disk.
#[test]
#[ignore = "needs root"]
fn files_of_another_user_do_not_count_as_cached() -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "this test needs root to become another user");
    let folder = tempfile::tempdir()?;
    std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(0o755))?;
    let path = folder.path().join("segment");
    std::fs::write(&path, [7; 10_000])?;
    let is_resident = move || -> Result<bool> {
        let file = OsDisk.open(&path, OpenMode::Read)?;
        let map = file.map(10_000)?.context("it can be mapped")?;
        Ok(map.is_resident(&(0..10_000)))
    };
    ensure!(is_resident()?, "it was just written");
    let as_nobody = std::thread::spawn(move || {
        let nobody = rustix::process::Uid::from_raw(65_534);
        rustix::thread::set_thread_res_uid(nobody, nobody, nobody)?;
        is_resident()
    });
    ensure!(!as_nobody.join().expect("it does not panic")?, "residency is unknown to another user");
    Ok(())
}

//! The stored forms of feature level 7: dead letters with origins, a share partition's details, deleted timestamps, and a hold with
//! fetch marks.
//!
//! 0.2.0 wrote these fixtures, through `fixtures/write-level-7`.

use std::time::Duration;

use anyhow::{Context, Result};
use quire_client::{Attempt, Client, DeadLetter, HandlerError, Offset, Position, Timestamp};
use quire_cluster::catalog::Catalog;
use quire_storage::disk::OsDisk;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::levels::{Folders, check_floor, check_numbers, offsets_of};
use crate::support::TIMEOUT;

const HIGHEST_DELETED: Timestamp = Timestamp(1_357_034_400_000 + 9 * 60_000);

#[tokio::test]
async fn a_killed_broker_opens_from_its_metadata_log() -> Result<()> {
    check_directory(&Folders::unpack(10, "level-7/killed")?).await
}

#[tokio::test]
async fn a_stopped_broker_opens_from_its_snapshot() -> Result<()> {
    check_directory(&Folders::unpack(10, "level-7/stopped")?).await
}

#[tokio::test]
async fn a_live_reset_continues_and_its_fetch_mark_is_no_offset() -> Result<()> {
    let folders = Folders::unpack(10, "level-7/killed")?;
    let (mut node, client) = folders.start_broker().await?;
    assert!(client.admin().group_report("undone").await?.pending_change.is_some());
    assert_eq!(offsets_of(&client, "undone").await?, [Offset(7)], "only the offset in another topic is left");

    client.close().await;
    node.terminate().await?;
    Ok(())
}

async fn check_directory(folders: &Folders) -> Result<()> {
    let catalog = Catalog::read(&OsDisk, &folders.data().join("metadata"))?;
    let letters = catalog.image().topic_named("dlq.workers").context("the dead-letter topic")?;
    assert_eq!(Vec::from_iter(letters.letter_origins()), ["jobs"]);

    let (mut node, client) = folders.start_broker().await?;
    check_floor(&client).await?;
    check_dead_letter(&client).await?;
    check_deleted_timestamps(&client).await?;
    check_lost_delivery(&client).await?;

    client.close().await;
    node.terminate().await?;
    Ok(())
}

async fn check_dead_letter(client: &Client) -> Result<()> {
    check_numbers(client, "jobs", 0..10).await?;
    let mut letters = client.consumer().topic("dlq.workers").from(Position::Beginning).build().await?;
    let record = letters.try_next().await?.context("a letter")?;
    let letter = DeadLetter::parse(&record).context("its headers")?;
    assert_eq!((&*letter.topic, letter.offset, record.value_str()), ("jobs", Offset(3), Some("3")));
    Ok(())
}

/// Without the stored timestamp, every read of this empty topic from a time would fail.
async fn check_deleted_timestamps(client: &Client) -> Result<()> {
    let read_from = async |time| -> Result<_> {
        let consumer = client.consumer().topic("trimmed").from(Position::Timestamp(time));
        Ok(consumer.until(Position::End).build().await?.try_next().await?)
    };
    assert!(read_from(Timestamp(HIGHEST_DELETED.0 + 1)).await?.is_none());
    let error = read_from(HIGHEST_DELETED).await.expect_err("a record of that time was deleted");
    assert!(error.to_string().contains("deleted"), "{error}");
    Ok(())
}

/// The first delivery was lost, so it uses up neither of the job's two attempts.
async fn check_lost_delivery(client: &Client) -> Result<()> {
    let (numbers, mut delivered) = mpsc::unbounded_channel();
    let fail = move |job: Attempt| {
        let _ = numbers.send(job.number());
        async { Err::<(), _>(HandlerError::retry_after(Duration::from_millis(1), "the job fails")) }
    };
    let pool = client.share_group("crashers").topics(["crashing"]).start(fail).await?;
    for number in [2, 3] {
        assert_eq!(timeout(TIMEOUT, delivered.recv()).await?, Some(number));
    }
    pool.shutdown().await?;
    Ok(())
}

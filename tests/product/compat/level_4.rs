//! The stored forms of feature level 4: the journal, soft deletions, protected topics, groups' holds, and the restore points of a standby
//! and of the archive.
//!
//! 0.1.4 wrote these fixtures, through `fixtures/write-level-4`. The mirror's source no longer exists.

use std::fs;

use anyhow::{Context, Result};
use quire_client::archive::RestoreOptions;
use quire_client::mirror::TopicSelection;
use quire_client::{Client, Offset, Timestamp};
use quire_cluster::catalog::Catalog;
use quire_storage::disk::OsDisk;
use tokio::time::timeout;

use super::levels::{Folders, append, check_floor, check_numbers, check_transactions, offsets_of};
use crate::support::{TIMEOUT, until};

/// The first checkpoint in the bucket, as `quire archive points --json` lists it.
const POINT_BEFORE_DELETIONS: Timestamp = Timestamp(1_798_746_959_355);

#[tokio::test]
async fn a_broker_that_lost_power_opens_from_its_journal() -> Result<()> {
    let folders = Folders::unpack(6, "level-4/killed")?;
    // Only the journal has synced the last frame, so a power loss can leave zeros in its place.
    let topic = read_catalog(&folders)?.topic_named("journaled").context("the topic exists")?;
    let segment = folders.data().join(format!("topics/{topic}/0/00000000000000000000-00000000.log"));
    let mut bytes = fs::read(&segment)?;
    let last_frame = bytes.windows(4).rposition(|magic| magic == b"QFRM").context("it has frames")?;
    bytes[last_frame..].fill(0);
    fs::write(&segment, bytes)?;

    check_directory(&folders).await
}

#[tokio::test]
async fn a_stopped_broker_opens_from_its_snapshot() -> Result<()> {
    check_directory(&Folders::unpack(6, "level-4/stopped")?).await
}

#[tokio::test]
async fn the_bucket_restores_a_cluster_and_a_topic_of_an_earlier_point() -> Result<()> {
    let folders = Folders::unpack(6, "level-4/killed")?;
    fs::remove_dir_all(folders.data())?;
    let (mut node, client) = folders.start_broker().await?;
    let report = client.admin().restore_archive(&folders.bucket(), None, None, |_| ()).await?;
    assert!(report.errors.is_empty() && report.topics == 2, "{report:?}");
    check_archived_topics(&client).await?;

    let mut options = RestoreOptions::default();
    options.cluster_id = Some(report.cluster_id);
    options.at = Some(POINT_BEFORE_DELETIONS);
    options.topic = Some("deleted".to_owned());
    let report = client.admin().restore_archive_with(&folders.bucket(), options, |_| ()).await?;
    assert!(report.errors.is_empty(), "{report:?}");
    check_numbers(&client, "deleted", 0..10).await?;
    assert_eq!(offsets_of(&client, "billing").await?, [Offset(6)]);

    client.close().await;
    node.terminate().await?;
    Ok(())
}

async fn check_directory(folders: &Folders) -> Result<()> {
    check_soft_deletion(folders)?;
    let (mut node, client) = folders.start_broker().await?;
    check_floor(&client).await?;

    check_numbers(&client, "journaled", 0..10).await?;
    check_archived_topics(&client).await?;
    check_groups(&client).await?;
    check_standby(&client).await?;

    client.close().await;
    node.terminate().await?;
    Ok(())
}

fn read_catalog(folders: &Folders) -> Result<Catalog> {
    Ok(Catalog::read(&OsDisk, &folders.data().join("metadata"))?)
}

/// Reads the metadata without a broker, which would remove a topic that was deleted so long ago.
fn check_soft_deletion(folders: &Folders) -> Result<()> {
    let catalog = read_catalog(folders)?;
    let held: Vec<_> = catalog.held().filter_map(|partition| catalog.topic(partition.topic)).collect();
    assert!(held.contains(&"deleted") && !held.contains(&"purged"), "{held:?}");
    assert_eq!(catalog.topic_named("deleted"), None);
    Ok(())
}

async fn check_archived_topics(client: &Client) -> Result<()> {
    let refusal = client.admin().delete_topic("protected").await.expect_err("it is protected");
    assert!(refusal.to_string().contains("deletion.protection.enable"), "{refusal}");
    check_numbers(client, "protected", 0..10).await?;
    check_numbers(client, "renamed", 0..10).await
}

async fn check_groups(client: &Client) -> Result<()> {
    let admin = client.admin();
    assert!(admin.group_report("paused").await?.pause.is_some());
    admin.resume_group("paused").await?.wait().await?;
    let mut member = client.consumer().group("paused").topics(["protected"]).build()?;
    assert_eq!(timeout(TIMEOUT, member.next()).await??.offset, Offset(3));
    member.leave().await?;

    let reset = admin.group_report("rewound").await?.last_reset.context("the reset can be undone")?;
    assert_eq!(Vec::from_iter(reset.previous.iter().map(|previous| previous.offset)), [Some(Offset(8))]);
    assert_eq!(offsets_of(client, "rewound").await?, [Offset(2)]);

    let share = admin.group_report("workers").await?.share.context("it is a share group")?;
    assert_eq!(Vec::from_iter(share.partitions.values().map(|partition| partition.given_up)), [1]);
    Ok(())
}

async fn check_standby(client: &Client) -> Result<()> {
    let admin = client.admin();
    let selection = TopicSelection::Named(vec!["standby".to_owned()]);
    let mirror = admin.describe_mirrors(&selection).await?.remove(0);
    assert_eq!(mirror.partitions[0].restore_offset, Some(Offset(6)), "{mirror:?}");

    until("the mirror is promoted", async || {
        Ok(admin.force_promote_mirrors(&selection).await?.waiting_for.is_empty())
    })
    .await?;
    check_transactions(client, "standby").await?;
    assert_eq!(append(client, "standby", "third").await?, Offset(6));
    Ok(())
}

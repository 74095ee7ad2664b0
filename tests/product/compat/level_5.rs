//! The stored forms of feature level 5: renamed topics, the notes of undeletions, a standby's selection, a source's notes about
//! copies, and an archive that a return has rewound.
//!
//! 0.1.5 wrote these fixtures, through `fixtures/write-level-5`. The other cluster no longer exists.

use std::fs;

use anyhow::{Context, Result};
use quire_client::mirror::TopicSelection;
use quire_client::{Client, Offset, PartitionIndex};
use quire_cluster::catalog::Catalog;
use quire_protocol::TopicPartition;
use quire_storage::disk::OsDisk;

use super::levels::{Folders, append, check_floor, check_numbers, check_transactions};

#[tokio::test]
async fn a_killed_broker_opens_from_its_metadata_log() -> Result<()> {
    check_directory(&Folders::unpack(7, "level-5/killed")?).await
}

#[tokio::test]
async fn a_stopped_broker_opens_from_its_snapshot() -> Result<()> {
    check_directory(&Folders::unpack(7, "level-5/stopped")?).await
}

#[tokio::test]
async fn the_bucket_restores_renamed_topics_and_no_record_that_the_return_dropped() -> Result<()> {
    let folders = Folders::unpack(7, "level-5/killed")?;
    fs::remove_dir_all(folders.data())?;
    let (mut node, client) = folders.start_broker().await?;

    let report = client.admin().restore_archive(&folders.bucket(), None, None, |_| ()).await?;
    assert!(report.errors.is_empty() && report.topics == 4, "{report:?}");
    check_archived_topics(&client).await?;

    client.close().await;
    node.terminate().await?;
    Ok(())
}

async fn check_directory(folders: &Folders) -> Result<()> {
    check_metadata(folders)?;
    let (mut node, client) = folders.start_broker().await?;
    check_floor(&client).await?;

    check_archived_topics(&client).await?;
    check_undeletions(&client).await?;
    check_selection(&client).await?;

    let remains = client.admin().purge_topic_with_remains("copied").await?;
    assert_eq!(remains.standbys.len(), 1, "the purge names the cluster that has a copy: {remains:?}");

    client.close().await;
    node.terminate().await?;
    Ok(())
}

/// Reads the metadata without a broker, which would remove a topic that was deleted so long ago.
fn check_metadata(folders: &Folders) -> Result<()> {
    let catalog = Catalog::read(&OsDisk, &folders.data().join("metadata"))?;
    assert!(catalog.held().any(|partition| catalog.topic(partition.topic) == Some("followed-deleted")));
    assert_eq!(catalog.topic_named("followed-deleted"), None);

    let topic = catalog.topic_named("returned").context("the topic exists")?;
    let archived = catalog.archived_offsets(TopicPartition { topic, partition: PartitionIndex(0) });
    assert_eq!(archived, Some(Offset(0)..Offset(10)));
    Ok(())
}

async fn check_archived_topics(client: &Client) -> Result<()> {
    for topic in ["copied", "renamed", "replaced", "returned"] {
        check_numbers(client, topic, 0..10).await?;
    }
    Ok(())
}

async fn check_undeletions(client: &Client) -> Result<()> {
    let undeleted = client.admin().list_deleted_topics().await?.undeleted;
    let named = |name| undeleted.iter().find(|topic| topic.name == name).context("the undeletion is noted");
    assert_eq!(named("renamed")?.set_aside, None);

    let replaced = named("replaced")?;
    assert_eq!(replaced.end_offsets.get(&PartitionIndex(0)), Some(&Offset(10)));
    check_transactions(client, replaced.set_aside.as_deref().context("the newer topic was set aside")?)
        .await?;
    assert_eq!(append(client, "replaced", "10").await?, Offset(10));
    Ok(())
}

async fn check_selection(client: &Client) -> Result<()> {
    for (topic, is_followed) in [("followed-kept", true), ("returned", false)] {
        let selection = TopicSelection::Named(vec![topic.to_owned()]);
        let mirror = client.admin().describe_mirrors(&selection).await?.remove(0);
        assert_eq!(mirror.is_followed, is_followed, "{mirror:?}");
    }
    check_numbers(client, "followed-kept", 0..10).await
}

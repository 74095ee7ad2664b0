//! The stored forms of feature level 3: share groups, mirrors, the archive, exact trims, negative offsets and permissions for hosts.
//!
//! 0.1.3 wrote these fixtures, through `fixtures/write-level-3`. The mirrors' source no longer exists.

use anyhow::{Context, Result};
use quire_client::acl::{AclBinding, Operation, ResourceType};
use quire_client::mirror::{MirrorState, TopicSelection};
use quire_client::{Client, Offset, Position};
use tokio::time::timeout;

use super::levels::{Folders, append, check_floor, check_numbers, check_transactions, offsets_of};
use crate::support::{TIMEOUT, until};

#[tokio::test]
async fn a_killed_broker_opens() -> Result<()> {
    check_directory("level-3/killed").await
}

#[tokio::test]
async fn a_stopped_broker_opens_from_its_snapshot() -> Result<()> {
    check_directory("level-3/stopped").await
}

#[tokio::test]
async fn the_bucket_restores_a_cluster() -> Result<()> {
    let folders = Folders::unpack(5, "level-3/killed")?;
    std::fs::remove_dir_all(folders.data())?;
    let (mut node, client) = folders.start_broker().await?;
    let report = client.admin().restore_archive(&folders.bucket(), None, None, |_| ()).await?;
    assert!(report.errors.is_empty() && report.moment.is_some(), "{report:?}");
    assert_eq!(report.topics, 5);
    check_archived_state(&client).await?;
    check_archive_continues(&client).await?;
    client.close().await;
    node.terminate().await?;
    Ok(())
}

async fn check_directory(fixture: &str) -> Result<()> {
    let folders = Folders::unpack(5, fixture)?;
    let (mut node, client) = folders.start_broker().await?;
    check_floor(&client).await?;
    check_archived_state(&client).await?;
    check_finished_records(&client).await?;
    check_negative_offset(&client).await?;
    check_mirrors(&client).await?;
    check_archive_continues(&client).await?;
    client.close().await;
    node.terminate().await?;
    Ok(())
}

/// Checks the state that both a data directory and a restore provide.
async fn check_archived_state(client: &Client) -> Result<()> {
    let admin = client.admin();
    check_numbers(client, "history", 0..3).await?;
    let history = admin.describe_archive(&["history"]).await?.topics.remove(0).partitions.remove(0);
    assert!(history.local_start >= Some(Offset(2)), "the older records are only in the bucket: {history:?}");
    check_numbers(client, "trimmed", 4..10).await?;
    check_numbers(client, "jobs", 0..10).await?;
    check_transactions(client, "ledger").await?;
    assert_eq!(client.latest("state", "0").await?.context("the key exists")?.value_str(), Some("8"));
    assert_eq!(offsets_of(client, "billing").await?, [Offset(2)]);

    assert_eq!(offsets_of(client, "workers").await?, [Offset(3)]);
    let share = admin.group_report("workers").await?.share.context("it is a share group")?;
    assert_eq!(share.delivery_limit, 7);
    assert!(!share.starts_at_end);

    let permission = AclBinding::new("ann", Operation::Read, ResourceType::Topic, "jobs");
    assert_eq!(admin.list_permissions_of("ann").await?.bindings, [permission.with_host("192.0.2.0/24")]);
    Ok(())
}

/// After the share group's start offset, all records but 3 and 7 are finished.
async fn check_finished_records(client: &Client) -> Result<()> {
    let share = client.admin().group_report("workers").await?.share.context("it is a share group")?;
    assert_eq!(Vec::from_iter(share.partitions.values().map(|partition| partition.finished)), [5]);
    Ok(())
}

/// The group has committed −2, so its member starts at the log start and not at the end.
async fn check_negative_offset(client: &Client) -> Result<()> {
    let mut member = client.consumer().group("rewound").topics(["trimmed"]).from(Position::End).build()?;
    let first = timeout(TIMEOUT, member.next()).await.context("the member starts at the end")??;
    assert_eq!(first.offset, Offset(4));
    Ok(member.leave().await?)
}

async fn check_mirrors(client: &Client) -> Result<()> {
    let admin = client.admin();
    let named = |topic: &str| TopicSelection::Named(vec![topic.to_owned()]);
    let promoted = admin.describe_mirrors(&named("promoted")).await?.remove(0);
    assert_eq!(promoted.state, MirrorState::Writable);
    assert_eq!(promoted.partitions[0].promotion_offset, Some(Offset(10)));
    check_numbers(client, "promoted", 0..10).await?;
    assert_eq!(offsets_of(client, "moved").await?, [Offset(6)]);
    assert_eq!(append(client, "promoted", "10").await?, Offset(10));

    let copying = admin.describe_mirrors(&named("copying")).await?.remove(0);
    assert_eq!(copying.state, MirrorState::Copying);
    assert_eq!(copying.source, "old");
    check_transactions(client, "copying").await?;
    until("the mirror is promoted", async || {
        Ok(admin.force_promote_mirrors(&named("copying")).await?.waiting_for.is_empty())
    })
    .await?;
    assert_eq!(append(client, "copying", "third").await?, Offset(6));
    Ok(())
}

/// The current broker adds an object to a manifest that the release wrote.
async fn check_archive_continues(client: &Client) -> Result<()> {
    append(client, "history", "3").await?;
    client.admin().checkpoint_archive(TIMEOUT, |_| ()).await?;
    let status = client.admin().describe_archive(&["history"]).await?;
    assert_eq!(status.topics[0].partitions[0].offsets, Offset(0)..Offset(4));
    check_numbers(client, "history", 0..4).await
}

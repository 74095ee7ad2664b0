//! The stored forms of feature level 1: users, a rotation of the authority, defaults for new topics, and a classic group of Kafka's.
//!
//! 0.1.1 wrote this fixture, through `fixtures/write-level-1`.

use anyhow::Result;
use quire_client::{NewTopic, Offset};
use quire_test_support::unpack_fixture;
use quire_tests::process::start_standalone;

use super::levels::{append, check_floor, check_numbers, offsets_of};

#[tokio::test]
async fn a_killed_broker_opens_from_its_metadata_log() -> Result<()> {
    let data = unpack_fixture(9, "level-1/killed/data")?;
    let mut node = start_standalone(data.path(), Vec::new()).await?;
    let client = node.client().await?;
    let admin = client.admin();
    check_floor(&client).await?;

    check_numbers(&client, "numbers", 0..10).await?;
    assert_eq!(append(&client, "numbers", "10").await?, Offset(10));
    assert_eq!(offsets_of(&client, "classic").await?, [Offset(4)]);

    assert!(admin.is_password("billing", "the password of billing").await?);
    assert!(admin.find_user("revoked").await?.is_some_and(|user| user.is_revoked()));
    assert_eq!(admin.find_user("deleted").await?, None);
    assert!(admin.describe_authority().await?.next_name.is_some(), "the rotation goes on");

    let topic = admin.create_topic(NewTopic::with_defaults("later")).await?;
    assert_eq!((topic.partitions.len(), topic.config["segment.bytes"].as_str()), (3, "2097152"));

    client.close().await;
    node.terminate().await?;
    Ok(())
}

//! A profile's file changes under a running client.

use anyhow::Result;
use quire_client::{Acl, AclOperation, Client};
use quire_test_support::wait_until;
use quire_testing::TestBroker;

use crate::support::record;

#[tokio::test]
async fn a_revoked_client_continues_with_its_new_file() -> Result<()> {
    let broker = TestBroker::with_topic("t", 1).await;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("shop.toml");
    let admin = broker.client().admin();
    admin.create_user("shop").await?.save(&file)?;
    admin
        .add_acl(Acl { principal: "shop".into(), operation: AclOperation::Produce, prefix: "t".into() })
        .await?;
    let producer = Client::builder().profile_file(&file).connect().await?.producer().build();
    producer.send("t", record("a")).await?;

    admin.revoke_user("shop").await?;
    wait_until("it is refused", async || producer.send("t", record("b")).await.is_err()).await;
    admin.renew_user("shop").await?.save(&file)?;
    wait_until("it is accepted", async || producer.send("t", record("c")).await.is_ok()).await;
    Ok(())
}

#[tokio::test]
async fn a_damaged_file_is_ignored_and_another_cluster_is_refused() -> Result<()> {
    let (mut ours, theirs) = tokio::join!(TestBroker::start(), TestBroker::start());
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("profile.toml");
    ours.profile().save(&file)?;
    let admin = Client::builder().profile_file(&file).connect().await?.admin();

    std::fs::write(&file, "address = ")?;
    ours.restart().await;
    wait_until("it reconnects", async || admin.list_topics().await.is_ok()).await;

    theirs.profile().save(&file)?;
    ours.stop().await;
    let error = async || admin.list_topics().await.expect_err("its cluster is stopped").to_string();
    wait_until("it asks for a restart", async || error().await.contains("restart the program")).await;
    Ok(())
}

//! The stored forms of feature level 6: events, brokers' marks, topics' origins and former names, kept old passwords, reserved names,
//! and the issuers of join tokens.
//!
//! 0.1.6 wrote these fixtures, through `fixtures/write-level-6`.

use anyhow::{Context, Result};
use quire_client::{BrokerId, Offset};
use quire_cluster::catalog::Catalog;
use quire_engine::controller::Image;
use quire_engine::controller::image::origin::Origin;
use quire_storage::disk::OsDisk;

use super::levels::{Folders, append, check_floor, check_numbers};

const ORIGINS: [(&str, Origin); 4] = [
    ("new", Origin::New),
    ("successor", Origin::Successor),
    ("undeleted", Origin::Undeleted),
    ("restored", Origin::Restored),
];

#[tokio::test]
async fn a_broker_opens_from_its_metadata_log() -> Result<()> {
    check_directory(&Folders::unpack(8, "level-6/log")?).await
}

#[tokio::test]
async fn a_broker_opens_from_its_snapshot() -> Result<()> {
    check_directory(&Folders::unpack(8, "level-6/snapshot")?).await
}

async fn check_directory(folders: &Folders) -> Result<()> {
    // A broker would not show the old password and the join token, because they expire.
    let catalog = Catalog::read(&OsDisk, &folders.data().join("metadata"))?;
    check_topics_and_marks(catalog.image())?;
    check_credentials(catalog.image())?;

    let (mut node, client) = folders.start_broker().await?;
    let admin = client.admin();
    check_floor(&client).await?;
    for (topic, _) in ORIGINS {
        check_numbers(&client, topic, 0..10).await?;
    }
    assert_eq!(append(&client, "successor", "10").await?, Offset(10));
    assert!(admin.is_password("billing", "the new password of billing").await?);

    let [event] = catalog.image().events() else { panic!("the fixture has one event") };
    assert_eq!(event.check, "power-loss-or-copy");
    let findings = admin.cluster_report().await?.findings;
    assert!(findings.iter().any(|finding| finding.summary == event.summary), "{findings:?}");

    client.close().await;
    node.terminate().await?;
    Ok(())
}

fn check_topics_and_marks(image: &Image) -> Result<()> {
    for (topic, origin) in ORIGINS {
        assert_eq!(image.topic_named(topic).context(topic)?.stored_origin, Some(origin), "{topic}");
    }
    assert!(image.former_name("purged").is_some() && image.former_name("new").is_none());
    assert!(image.marks().drained.contains(&BrokerId(1)));
    Ok(())
}

fn check_credentials(image: &Image) -> Result<()> {
    let user = |name| image.logins().user(name).context(name);
    assert!(user("billing")?.old_password.is_some());
    assert!(user("reserved")?.is_reserved);
    assert!(user("revoked")?.is_revoked());

    let (_, token) = image.tokens().next().context("a join token")?;
    assert_eq!(token.issuer.as_ref().map(|issuer| &*issuer.principal), Some("admin"));
    Ok(())
}

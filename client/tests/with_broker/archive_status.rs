//! Enabling the archive, and its status.

use std::path::Path;

use anyhow::Result;
use quire_broker::{Broker, Config};
use quire_client::{Acl, AclOperation, Admin, Client, ErrorCode, NewTopic, Profile};
use quire_node::config::BucketUrl;
use quire_test_support::{EmbeddedCluster, wait_until};

use crate::support::{connect, record};

/// Starts a broker for each bucket.
async fn start(buckets: &[Option<&Path>]) -> Result<EmbeddedCluster> {
    let configure = |index: usize, builder: quire_broker::Builder| {
        let mut config = Config::new("unused");
        config.archive.url = buckets[index].map(|path| BucketUrl::Directory(path.into()));
        config.tls.anonymous = true;
        builder.config(config)
    };
    EmbeddedCluster::start(buckets.len(), configure).await
}

/// Connects a user who may only manage the topic `t`.
async fn connect_guest(broker: &Broker, admin: &Admin) -> Result<Admin> {
    admin
        .add_acl(Acl { principal: "anonymous".into(), operation: AclOperation::Manage, prefix: "t".into() })
        .await?;
    let profile = Profile::new(format!("quire://{}", broker.address()))
        .authority_pem(broker.credentials().authority_pem);
    Ok(Client::connect_with(profile).await?.admin())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_is_not_shared_is_refused() -> Result<()> {
    let (first, second) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let cluster = start(&[Some(first.path()), Some(second.path())]).await?;
    let admin = connect(&cluster.brokers[0]).await.admin();
    let error = admin.enable_archive().await.expect_err("the probe is missing").to_string();
    assert!(error.contains("one shared directory"), "{error}");
    assert!(!admin.describe_archive(&[]).await?.is_enabled);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_administrators_enable_and_others_see_their_topics() -> Result<()> {
    let cluster = start(&[None]).await?;
    let broker = &cluster.brokers[0];
    let admin = connect(broker).await.admin();
    for name in ["t", "u"] {
        admin.create_topic(NewTopic::new(name).config("remote.storage.enable", "true")).await?;
    }
    let error = admin.enable_archive().await.expect_err("there is no bucket").to_string();
    assert!(error.contains("no archive.url"), "{error}");
    let guest = connect_guest(broker, &admin).await?;
    assert_eq!(
        Vec::from_iter(guest.describe_archive(&[]).await?.topics.into_iter().map(|it| it.name)),
        ["t"]
    );
    let errors = [guest.describe_archive(&["u"]).await.err(), guest.enable_archive().await.err()];
    assert_eq!(errors.map(|error| error?.code()), [Some(ErrorCode::NotAuthorized); 2]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_administrators_see_the_address_of_a_failed_bucket() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let bucket = dir.path().join("private");
    let cluster = start(&[Some(bucket.as_path())]).await?;
    let client = connect(&cluster.brokers[0]).await;
    let admin = client.admin();
    let guest = connect_guest(&cluster.brokers[0], &admin).await?;
    admin.enable_archive().await?;
    std::fs::rename(&bucket, dir.path().join("away"))?;
    std::fs::write(&bucket, "")?;
    let topic = NewTopic::new("t").partitions(1).config("remote.storage.enable", "true");
    admin.create_topic(topic.config("archive.interval.ms", "100")).await?;
    client.producer().build().send("t", record("a")).await.expect("acknowledged");
    for (user, mentions) in [(&admin, 2), (&guest, 0)] {
        let mut problems = Vec::new();
        wait_until("the broker and the partition report the outage", async || {
            let status = user.describe_archive(&[]).await?;
            problems = status.problems;
            problems.extend(status.topics[0].partitions[0].problem.clone());
            Ok(problems.iter().filter(|it| it.contains("cannot use the bucket")).count() == 2)
        })
        .await?;
        assert_eq!(problems.iter().filter(|it| it.contains("private")).count(), mentions, "{problems:?}");
    }
    Ok(())
}

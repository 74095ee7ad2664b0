//! A mirror's client against Quire's own Kafka listener.

use std::time::Duration;

use anyhow::{Context, Result};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{FindCoordinatorRequest, OffsetCommitRequest};
use quire_broker::Config;
use quire_node::mirror_source::{FetchLimits, GroupOffset, OffsetSpec, Source};
use quire_protocol::Offset;
use quire_test_support::HANG_TIMEOUT;

use super::logins::start_with_sections;
use super::records::{TOPIC, batch};
use super::{start_with_topic, str_bytes};
use crate::support::TestBroker;

/// In `options`, `@` stands for a folder with the authority and an administrator's certificate and key.
fn source(broker: &TestBroker, options: &str) -> Result<Source> {
    let (own, dir) = (broker.broker.credentials(), broker.dir.path());
    for (name, pem) in [("ca", own.authority_pem), ("certificate", own.certificate_pem), ("key", own.key_pem)]
    {
        std::fs::write(dir.join(name), format!("\u{feff}{}", pem.replace('\n', "\r\n")))?;
    }
    let at = broker.broker.kafka_address().context("it listens")?;
    let options = options.replace('@', &dir.display().to_string());
    let config =
        Config::parse(&format!("mirror.sources.old = {{ bootstrap = ['{at}'], {options} }}"), "a test", [])?;
    Ok(Source::new("old", config.mirror_sources["old"].clone()))
}

async fn expect_error(broker: &TestBroker, options: &str, expected: &str) -> Result<()> {
    let error = source(broker, options)?.acls().await.err().context("it fails")?.to_string();
    assert!(error.starts_with("source old") && error.contains(expected), "{options}: {error}");
    Ok(())
}

#[tokio::test]
async fn source_logs_in_or_names_the_cause() -> Result<()> {
    let broker = start_with_sections("sasl_tls", "").await?;
    let save = |password: &[u8]| std::fs::write(broker.dir.path().join("password"), password);
    let login = "ca_file = '@/ca', user = 'billing', password_file = '@/password'";
    let mechanisms = ["PLAIN", "scram-sha-256", "SCRAM-SHA-512"].into_iter().cycle();
    for (mechanism, (_, password)) in mechanisms.zip(quire_test_support::saved_variants("pencil")) {
        save(&password)?;
        let source = source(&broker, &format!("{login}, sasl_mechanism = '{mechanism}'"))?;
        assert_eq!(source.metadata(None).await?.brokers.len(), 1);
    }
    let users = source(&broker, &login.replace("billing", "admin"))?.scram_users().await?;
    assert_eq!(users["billing"], ["SCRAM-SHA-256", "SCRAM-SHA-512"]);
    for (password, expected) in [
        (&b"pencil"[..], "lacks a permission on the cluster"),
        (b"pen", "the password is wrong"),
        (b"\n", "it is empty"),
        (b"p\0e\0", "UTF-8"),
        (b"billing\npencil", "several lines"),
    ] {
        save(password)?;
        expect_error(&broker, login, expected).await?;
    }
    expect_error(&broker, "tls = false", "set tls = true").await?;
    expect_error(&broker, "tls = true", "set ca_file").await?;
    expect_error(&broker, "ca_file = '@/ca'", "set user and password_file").await?;

    let broker = start_with_sections("mtls", "").await?;
    expect_error(&broker, "ca_file = '@/ca'", "set certificate_file").await?;
    assert_eq!(
        source(&broker, "ca_file = '@/ca', certificate_file = '@/certificate', key_file = '@/key'")?
            .quotas()
            .await?,
        []
    );
    Ok(())
}

#[tokio::test]
async fn source_reads_records_settings_and_group_offsets() -> Result<()> {
    let (broker, mut client) = start_with_topic(&[("retention.ms", "123456789")]).await?;
    expect_error(&broker, "ca_file = '@/ca'", "set tls = false").await?;
    let sent = batch(1, &["a", "b"]);
    client.produce(sent.clone()).await?;
    let (source, topics) = (source(&broker, "tls = false")?, [TOPIC, "absent"].map(String::from));
    let metadata = source.metadata(Some(&topics)).await?;
    assert_eq!(metadata.topics["absent"].error, 3);
    for (spec, offset) in [(OffsetSpec::Earliest, 0), (OffsetSpec::Latest, 2), (OffsetSpec::LastStable, 2)] {
        assert_eq!(source.offsets(&metadata, &topics, spec).await[TOPIC][0], Ok(Offset(offset)));
    }
    let settings = source.topic_settings(&topics).await?[TOPIC].clone()?;
    assert_eq!(settings["retention.ms"], "123456789");
    assert_eq!(settings["cleanup.policy"], "delete");

    let (partition, leader) = metadata.partition(TOPIC, 0).context("it exists")?;
    let mut connection = source.connect(leader.context("it has a leader")?).await?;
    assert_eq!(connection.cluster_id().await?, metadata.cluster_id);
    assert_eq!(
        connection.epoch_ends(&[(partition.clone(), partition.leader_epoch)]).await?,
        [Ok(Some(Offset(2)))]
    );
    let from = |offset| [(partition.clone(), Offset(offset))];
    let limits = FetchLimits { wait: Duration::ZERO, bytes_max: 1, partition_bytes_max: 1 };
    let fetched = connection.fetch(&from(0), limits).await?.partitions.remove(0).1?;
    // The broker sets the leader epoch, which ends at byte 16.
    assert_eq!((fetched.high_watermark, &fetched.records[16..]), (Offset(2), &sent[16..]));
    assert_eq!(connection.fetch(&from(2), limits).await?.partitions, []);
    assert_eq!(connection.fetch_committed(&from(0), limits).await?.partitions, [(0, Ok(fetched))]);

    let commit = OffsetCommitRequestPartition::default()
        .with_committed_offset(1)
        .with_committed_metadata(Some("note".into()));
    let commit =
        OffsetCommitRequestTopic::default().with_name(str_bytes(TOPIC).into()).with_partitions(vec![commit]);
    let commit =
        OffsetCommitRequest::default().with_group_id(str_bytes("readers").into()).with_topics(vec![commit]);
    client.call(3, &FindCoordinatorRequest::default().with_key("readers".into())).await?;
    let committing = async {
        while client.call(8, &commit).await?.topics[0].partitions[0].error_code != 0 {}
        anyhow::Ok(())
    };
    tokio::time::timeout(HANG_TIMEOUT, committing).await??;
    let groups = source.groups(&metadata).await.groups;
    let expected = [Ok(vec![GroupOffset {
        topic: TOPIC.into(),
        index: 0,
        offset: Ok(Offset(1)),
        metadata: "note".into(),
    }])];
    assert_eq!(source.group_offsets(&groups).await, expected);
    assert_eq!(source.group_offsets_of(&groups, &[partition]).await, expected);
    assert_eq!(source.subscriptions(&groups).await.remove(0)?.members, 0);
    Ok(())
}

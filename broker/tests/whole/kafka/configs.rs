//! Settings of topics and brokers, more partitions, and log directories.

use std::assert_matches;

use anyhow::{Result, ensure};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    AlterConfigsRequest, CreatePartitionsRequest, DescribeConfigsRequest, DescribeLogDirsRequest,
    IncrementalAlterConfigsRequest, alter_configs_request as whole,
    incremental_alter_configs_request as some,
};
use quire_protocol::rpc::control::{TopicDefaultsRequest, request, response};

use super::batches::keyed_batch;
use super::records::{TOPIC, batch};
use super::{Client, metadata_request, start_connected, start_with_topic, str_bytes, topic_name};
use crate::support::RawClient;

pub(super) const TOPIC_RESOURCE: (i8, &str) = (2, TOPIC);
const BROKER_RESOURCE: (i8, &str) = (4, "1");

pub(super) fn describe_request((kind, name): (i8, &str)) -> DescribeConfigsRequest {
    let resource =
        DescribeConfigsResource::default().with_resource_type(kind).with_resource_name(str_bytes(name));
    DescribeConfigsRequest::default().with_resources(vec![resource.with_configuration_keys(None)])
}

pub(super) fn alter_request(
    (kind, name): (i8, &str),
    operation: i8,
    key: &str,
    value: &str,
) -> IncrementalAlterConfigsRequest {
    let config = some::AlterableConfig::default()
        .with_config_operation(operation)
        .with_name(str_bytes(key))
        .with_value(Some(str_bytes(value)));
    let resource =
        some::AlterConfigsResource::default().with_resource_type(kind).with_resource_name(str_bytes(name));
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource.with_configs(vec![config])])
}

pub(super) fn create_partitions_request(count: i32) -> CreatePartitionsRequest {
    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(TOPIC))
        .with_count(count)
        .with_assignments(None);
    CreatePartitionsRequest::default().with_topics(vec![topic])
}

impl Client {
    /// Returns `KEY=VALUE` for the settings from one source.
    pub(super) async fn describe_settings(&mut self, of: (i8, &str), source: i8) -> Result<Vec<String>> {
        let result = self.call(4, &describe_request(of)).await?.results.remove(0);
        ensure!(result.error_code == 0, "{:?}", result.error_message);
        let configs = result.configs.into_iter().filter(|config| config.config_source == source);
        Ok(configs.map(|config| format!("{}={}", config.name, config.value.expect("never null"))).collect())
    }

    pub(super) async fn alter_configs(&mut self, settings: &[String]) -> Result<()> {
        let pairs = settings.iter().filter_map(|setting| setting.split_once('='));
        let configs = pairs.map(|(key, value)| {
            whole::AlterableConfig::default().with_name(str_bytes(key)).with_value(Some(str_bytes(value)))
        });
        let resource =
            whole::AlterConfigsResource::default().with_resource_type(2).with_resource_name(str_bytes(TOPIC));
        let response = self
            .call(
                2,
                &AlterConfigsRequest::default()
                    .with_resources(vec![resource.with_configs(configs.collect())]),
            )
            .await?;
        ensure!(response.responses[0].error_code == 0, "{response:?}");
        Ok(())
    }
}

/// Terraform's provider creates, reads, replaces and reads again, and compares the topic's own settings with its plan.
#[tokio::test]
async fn topic_overrides_are_exactly_the_settings_that_were_set() -> Result<()> {
    let (_broker, mut client) =
        start_with_topic(&[("flush.ms", "1000"), ("retention.ms", "604800000")]).await?;
    let settings = client.describe_settings(TOPIC_RESOURCE, 1).await?;
    assert_eq!(settings, ["flush.ms=1000", "retention.ms=604800000"], "a default value too");
    let others = client.describe_settings(TOPIC_RESOURCE, 5).await?;
    assert!(others.contains(&"sync=always".to_owned()));
    assert!(others.contains(&"compression.type=producer".to_owned()));
    client.alter_configs(&others).await?;
    let settings = client.describe_settings(TOPIC_RESOURCE, 1).await?;
    assert_eq!(settings, others, "all can be sent back, and what is not named is reset");
    // Kafka's way to say "never".
    let never = ["delete.retention.ms", "max.compaction.lag.ms", "retention.ms", "segment.ms"]
        .map(|key| format!("{key}={}", i64::MAX));
    client.alter_configs(&never).await?;
    assert_eq!(client.describe_settings(TOPIC_RESOURCE, 1).await?, never);
    assert_eq!(client.produce(batch(1, &["a"])).await?.error_code, 0);
    Ok(())
}

/// One rejected setting makes MirrorMaker 2 use the defaults, so a compacted topic would expire in a week.
#[tokio::test]
async fn every_value_that_kafka_accepts_is_read_back() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    let settings = [
        ("cleanup.policy", " delete , compact", "delete,compact"),
        ("max.message.bytes", "2147483647", "2147483647"),
        ("min.cleanable.dirty.ratio", "0", "0.0"),
        ("min.insync.replicas", "2", "2"),
        ("preallocate", "TRUE", "true"),
        ("segment.ms", "+100", "100"),
    ];
    let described = settings.map(|(key, _, value)| format!("{key}={value}"));
    client.create_topic(TOPIC, &settings.map(|(key, value, _)| (key, value))).await?;
    assert_eq!(client.describe_settings(TOPIC_RESOURCE, 1).await?, described);
    assert_eq!(client.produce(keyed_batch()?).await?.error_code, 0, "one replica is enough");
    client.alter_configs(&[]).await?;
    assert_eq!(client.describe_settings(TOPIC_RESOURCE, 1).await?, [""; 0]);
    client.alter_configs(&settings.map(|(key, value, _)| format!("{key}={value}"))).await?;
    assert_eq!(client.describe_settings(TOPIC_RESOURCE, 1).await?, described);
    Ok(())
}

/// MirrorMaker 2 copies every setting that is not read-only, and Kafka rejects a topic with an unknown one.
#[tokio::test]
async fn settings_that_kafka_4_rejects_are_described_as_read_only() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    let settings = [
        ("sync", "interval"),
        ("segment.bytes", "65536"),
        ("max.compaction.lag.ms", "-1"),
        ("message.format.version", "2.8"),
    ];
    client.create_topic(TOPIC, &settings).await?;
    let configs = client.call(4, &describe_request(TOPIC_RESOURCE)).await?.results.remove(0).configs;
    let read_only: Vec<_> = configs.iter().filter(|one| one.read_only).map(|one| one.name.as_str()).collect();
    assert_eq!(read_only, ["message.format.version", "segment.bytes", "sync"], "only those that are set");
    assert_eq!(
        client.describe_settings(TOPIC_RESOURCE, 1).await?[0],
        format!("max.compaction.lag.ms={}", i64::MAX)
    );
    Ok(())
}

#[tokio::test]
async fn incremental_alter_configs_changes_or_only_validates() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    let mut before = String::new();
    for (operation, key, value, error, after) in [
        (2, "cleanup.policy", "compact", 0, "cleanup.policy=delete,compact"),
        (3, "cleanup.policy", "delete", 0, "cleanup.policy=compact"),
        (0, "preallocate", "true", 0, "cleanup.policy=compact preallocate=true"),
        (1, "cleanup.policy", "", 0, "preallocate=true"),
        (1, "preallocate", "", 0, ""),
        (2, "retention.ms", "5", 40, ""),
        (0, "flush.ms", "soon", 40, ""),
        (0, "colour", "red", 40, ""),
        (9, "sync", "always", 42, ""),
    ] {
        for (validate_only, expected) in [(true, before.as_str()), (false, after)] {
            let response = client
                .call(
                    1,
                    &alter_request(TOPIC_RESOURCE, operation, key, value).with_validate_only(validate_only),
                )
                .await?;
            assert_eq!(response.responses[0].error_code, error, "{key}");
            assert_eq!(client.describe_settings(TOPIC_RESOURCE, 1).await?.join(" "), expected);
        }
        before = after.to_owned();
    }
    Ok(())
}

#[tokio::test]
async fn topic_defaults_are_readable_but_not_alterable_for_one_broker() -> Result<()> {
    let (broker, mut client) = start_connected().await?;
    let set = [("partitions", "3"), ("retention.ms", "1h")]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into();
    let request = request::Body::TopicDefaults(TopicDefaultsRequest { set, unset: Vec::new() });
    let response = RawClient::connect(&broker.broker).await?.rpc(request).await?;
    ensure!(matches!(response, response::Body::TopicDefaults(_)), "{response:?}");
    for of in [BROKER_RESOURCE, (4, "")] {
        assert_eq!(client.describe_settings(of, 3).await?, ["log.retention.ms=3600000", "num.partitions=3"]);
    }
    assert_eq!(client.call(9, &metadata_request(TOPIC, true)).await?.topics[0].partitions.len(), 3);
    let settings = client.describe_settings(TOPIC_RESOURCE, 3).await?;
    assert_eq!(settings, ["retention.ms=3600000"], "MirrorMaker 2 copies it");
    for (key, hint) in [
        ("auto.create.topics.enable", "kafka.auto_create_topics in quire.toml"),
        ("log.retention.ms", "quire cluster defaults --set retention.ms="),
    ] {
        let rejected =
            client.call(1, &alter_request(BROKER_RESOURCE, 0, key, "1")).await?.responses.remove(0);
        assert!(rejected.error_code == 42 && rejected.error_message.is_some_and(|why| why.contains(hint)));
    }
    Ok(())
}

#[tokio::test]
async fn the_limits_on_timestamps_have_defaults_under_kafkas_names() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    let keys = ["log.message.timestamp.after.max.ms", "log.message.timestamp.before.max.ms"];
    for key in keys {
        assert_eq!(client.call(1, &alter_request((4, ""), 0, key, "5000")).await?.responses[0].error_code, 0);
    }
    assert_eq!(client.describe_settings((4, ""), 3).await?, keys.map(|key| format!("{key}=5000")));

    client.call(9, &metadata_request(TOPIC, true)).await?;
    let inherited = client.describe_settings(TOPIC_RESOURCE, 3).await?;
    assert_eq!(inherited, ["message.timestamp.after.max.ms=5000", "message.timestamp.before.max.ms=5000"]);
    Ok(())
}

#[tokio::test]
async fn synonyms_list_every_overridden_value_by_precedence() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    client.call(9, &metadata_request(TOPIC, true)).await?;
    let rate = "leader.replication.throttled.rate";
    for (resource, key, default_key) in
        [(TOPIC_RESOURCE, "retention.ms", "log.retention.ms"), (BROKER_RESOURCE, rate, rate)]
    {
        for request in
            [alter_request((4, ""), 0, default_key, "7200000"), alter_request(resource, 0, key, "3600000")]
        {
            assert_eq!(client.call(1, &request).await?.responses[0].error_code, 0);
        }

        let described = client.call(4, &describe_request(resource).with_include_synonyms(true)).await?;
        let entry =
            described.results[0].configs.iter().find(|entry| entry.name.as_str() == key).expect("it is set");
        let synonyms = Vec::from_iter(
            entry.synonyms.iter().map(|it| (it.name.as_str(), it.value.as_deref(), it.source)),
        );
        assert_eq!(
            synonyms[..2],
            [(key, Some("3600000"), entry.config_source), (default_key, Some("7200000"), 3)]
        );
        assert_matches!(synonyms[2..], [(_, _, 5)], "the built-in default is last: {synonyms:?}");
    }
    Ok(())
}

#[tokio::test]
async fn partitions_are_added_and_shown_with_their_sizes() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    assert_eq!(client.call(3, &create_partitions_request(2)).await?.results[0].error_code, 3);
    client.create_topic(TOPIC, &[]).await?;
    for (request, error) in [
        (create_partitions_request(9).with_validate_only(true), 0),
        (create_partitions_request(2), 0),
        (create_partitions_request(2), 37),
        (create_partitions_request(1), 37),
    ] {
        assert_eq!(client.call(3, &request).await?.results[0].error_code, error, "{request:?}");
    }
    client.produce(batch(1, &["a"])).await?;
    for version in 1..=4 {
        let all = DescribeLogDirsRequest::default().with_topics(None);
        let dir = client.call(version, &all).await?.results.remove(0);
        let has_records =
            dir.topics[0].partitions.iter().map(|one| one.partition_size > 0).collect::<Vec<_>>();
        assert_eq!(has_records, [true, false]);
        assert!(version < 4 || (0 < dir.usable_bytes && dir.usable_bytes < dir.total_bytes), "{dir:?}");
    }
    Ok(())
}

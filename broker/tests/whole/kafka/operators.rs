//! Elections, reassignments with throttles, the brokers' defaults, and features.

use anyhow::Result;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterPartitionReassignmentsRequest, ApiVersionsRequest, BrokerId,
    ElectLeadersRequest, ListConfigResourcesRequest, alter_configs_request,
};
use quire_test_support::wait_until;

use super::cluster::start_three_brokers;
use super::configs::{TOPIC_RESOURCE, alter_request, describe_request};
use super::records::{TOPIC, batch};
use super::{Client, start_connected, str_bytes, topic_name};

const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";

impl Client {
    /// Returns the error code of one partition of [`TOPIC`].
    pub(super) async fn elect(&mut self, kind: i8, partition: i32) -> Result<i16> {
        let topic = TopicPartitions::default().with_topic(topic_name(TOPIC)).with_partitions(vec![partition]);
        let request = ElectLeadersRequest::default().with_election_type(kind);
        let response = self.call(2, &request.with_topic_partitions(Some(vec![topic]))).await?;
        Ok(response.replica_election_results[0].partition_result[0].error_code)
    }

    /// Reassigns partition 0 of [`TOPIC`], and returns the error code.
    pub(super) async fn reassign(&mut self, replicas: Option<&[i32]>, may_resize: bool) -> Result<i16> {
        let replicas = replicas.map(|ids| ids.iter().copied().map(BrokerId).collect());
        let topic = ReassignableTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![ReassignablePartition::default().with_replicas(replicas)]);
        let request = AlterPartitionReassignmentsRequest::default()
            .with_allow_replication_factor_change(may_resize)
            .with_topics(vec![topic]);
        Ok(self.call(1, &request).await?.responses[0].partitions[0].error_code)
    }

    /// Sets or deletes one setting, and returns the error code.
    pub(super) async fn alter_broker(&mut self, broker: &str, key: &str, value: Option<&str>) -> Result<i16> {
        let request = alter_request((4, broker), value.is_none().into(), key, value.unwrap_or_default());
        Ok(self.call(1, &request).await?.responses[0].error_code)
    }

    pub(super) async fn config_resources(&mut self, kinds: &[i8]) -> Result<Vec<String>> {
        let request = ListConfigResourcesRequest::default().with_resource_types(kinds.into());
        let resources = self.call(1, &request).await?.config_resources;
        Ok(resources.iter().map(|one| format!("{} {}", one.resource_type, one.resource_name)).collect())
    }

    /// Returns the leader, the replicas and the ISR of partition 0.
    async fn placement(&mut self) -> Result<(i32, Vec<i32>, Vec<i32>)> {
        let partition = self.topic_metadata(TOPIC).await?.partitions.remove(0);
        let ids = |ids: Vec<BrokerId>| ids.into_iter().map(|id| id.0).collect();
        Ok((partition.leader_id.0, ids(partition.replica_nodes), ids(partition.isr_nodes)))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_throttle_holds_a_reassignment_back_until_it_is_removed() -> Result<()> {
    let (_brokers, mut clients, _) = start_three_brokers().await?;
    let client = &mut clients[0];
    for (replicas, may_resize, error) in [
        (None, true, 85),
        (Some(&[1, 9][..]), true, 39),
        (Some(&[1][..]), true, 39),
        (Some(&[1, 2][..]), false, 38),
        (Some(&[1, 2][..]), true, 0),
    ] {
        assert_eq!(client.reassign(replicas, may_resize).await?, error, "{replicas:?}");
    }
    // The removal of a replica starts a new leader epoch, so the first attempts may fail.
    let record = "x".repeat(10_000);
    for _ in 0..20 {
        wait_until("an append", async || Ok(client.produce(batch(1, &[&record])).await?.error_code == 0))
            .await?;
    }
    client
        .call(1, &alter_request(TOPIC_RESOURCE, 0, "follower.replication.throttled.replicas", "0:3"))
        .await?;
    assert_eq!(client.alter_broker("3", FOLLOWER_RATE, Some("100")).await?, 0);
    // Broker 3 may still have its old log, which lacks the records.
    assert_eq!(client.reassign(Some(&[3, 2]), false).await?, 0);
    assert_eq!(client.reassign(Some(&[2, 3]), false).await?, 0);
    assert_eq!(client.reassign(None, true).await?, 0);
    assert_eq!(client.placement().await?, (1, vec![1, 2], vec![1, 2]));
    assert_eq!(client.reassign(Some(&[3, 2, 1]), true).await?, 0);
    // Without the throttle, the copy takes a few milliseconds.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert_eq!(client.placement().await?, (1, vec![3, 2, 1], vec![2, 1]));
    assert_eq!(
        [client.elect(0, 0).await?, client.elect(1, 0).await?, client.elect(0, 7).await?],
        [80, 84, 3]
    );
    // Broker 1 made the change, and broker 3 applies it later.
    let rate = [format!("{FOLLOWER_RATE}=100")];
    wait_until(
        "broker 3 has its rate",
        async || Ok(clients[2].describe_settings((4, "3"), 2).await? == rate),
    )
    .await?;

    assert_eq!(clients[2].alter_broker("3", FOLLOWER_RATE, None).await?, 0);
    assert_eq!(clients[2].describe_settings((4, "3"), 2).await?, [""; 0]);
    let client = &mut clients[0];
    wait_until("the copy", async || Ok(client.placement().await?.2.len() == 3)).await?;
    assert_eq!([client.elect(0, 0).await?, client.elect(0, 0).await?], [0, 84]);
    assert_eq!(client.placement().await?.0, 3);
    Ok(())
}

#[tokio::test]
async fn an_unclean_election_leaves_a_sole_replica_that_leads_alone() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    client.create_topic(TOPIC, &[]).await?;
    let before = client.topic_metadata(TOPIC).await?.partitions;
    assert_eq!(client.elect(1, 0).await?, 84);
    assert_eq!(client.topic_metadata(TOPIC).await?.partitions, before);
    let all = ElectLeadersRequest::default().with_election_type(1).with_topic_partitions(None);
    assert_eq!(client.call(2, &all).await?.replica_election_results, []);
    Ok(())
}

#[tokio::test]
async fn a_throttle_rate_is_listed_only_while_it_is_set() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    for name in quire_engine::controller::image::throttles::RATE_NAMES {
        for (broker, rate) in [("1", Some("1000")), ("1", None), ("", Some("2000")), ("", None)] {
            assert_eq!(client.alter_broker(broker, name, rate).await?, 0);

            let described = client.call(4, &describe_request((4, "1"))).await?;
            let listed = described.results[0].configs.iter().find(|config| config.name.as_str() == name);
            assert_eq!(listed.and_then(|config| config.value.as_deref()), rate, "{name} of {broker:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn the_brokers_defaults_are_listed_as_they_were_set() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    let settings = [
        ("default.replication.factor", "3"),
        (FOLLOWER_RATE, "1000"),
        ("log.cleanup.policy", "delete,compact"),
        ("log.retention.ms", "3600000"),
        ("min.insync.replicas", "2"),
        ("num.partitions", "2"),
    ];
    for (key, value) in settings {
        assert_eq!(client.alter_broker("", key, Some(value)).await?, 0, "{key}");
    }
    for (broker, key, value, error) in [
        ("", "log.retention.ms", "soon", 42),
        ("", "log.roll.ms", "1", 42),
        ("", "num.io.threads", "4", 42),
        ("", FOLLOWER_RATE, "-1", 42),
        ("9", FOLLOWER_RATE, "1", 42),
        ("one", FOLLOWER_RATE, "1", 42),
    ] {
        assert_eq!(client.alter_broker(broker, key, Some(value)).await?, error, "{key}={value}");
    }
    let only_validated = alter_request((4, ""), 0, "log.retention.ms", "5").with_validate_only(true);
    assert_eq!(client.call(1, &only_validated).await?.responses[0].error_code, 0);
    assert_eq!(client.alter_broker("1", "log.retention.ms", None).await?, 0, "the broker has no own value");
    for broker in ["", "1"] {
        let expected = settings.map(|(key, value)| format!("{key}={value}"));
        assert_eq!(client.describe_settings((4, broker), 3).await?, expected);
    }
    client.create_topic(TOPIC, &[]).await?;
    assert!(client.describe_settings(TOPIC_RESOURCE, 3).await?.contains(&"retention.ms=3600000".to_owned()));
    assert_eq!(client.config_resources(&[]).await?, ["4 1".to_owned(), format!("2 {TOPIC}")]);

    let kept = alter_configs_request::AlterableConfig::default()
        .with_name(str_bytes("num.partitions"))
        .with_value(Some(str_bytes("4")));
    let all = alter_configs_request::AlterConfigsResource::default().with_resource_type(4);
    client
        .call(2, &AlterConfigsRequest::default().with_resources(vec![all.with_configs(vec![kept])]))
        .await?;
    assert_eq!(client.describe_settings((4, ""), 3).await?, ["num.partitions=4"]);
    Ok(())
}

#[tokio::test]
async fn features_show_the_level_that_the_cluster_uses() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    let request = ApiVersionsRequest::default();
    let before = client.call(4, &request).await?;
    assert!(before.supported_features.iter().map(|it| it.name.as_str()).eq([
        "group.version",
        "quire.feature.level",
        "share.version",
        "transaction.version"
    ]));
    assert_eq!(client.alter_broker("1", FOLLOWER_RATE, Some("1")).await?, 0);
    let after = client.call(3, &request).await?;
    assert!(after.supported_features.is_empty(), "version 3 cannot express a range from 0");
    assert!(after.finalized_features_epoch > before.finalized_features_epoch);
    for response in [before, after] {
        assert_eq!(
            Vec::from_iter(response.finalized_features.iter().map(|it| it.max_version_level)),
            [1, 7, 2, 2]
        );
    }
    Ok(())
}

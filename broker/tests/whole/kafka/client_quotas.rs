//! DescribeClientQuotas and AlterClientQuotas, and the quota on partitions as Kafka's clients see it.

use anyhow::Result;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use quire_protocol::acl::{AclBinding, Operation, ResourceType};

use super::acls::Setup;
use super::configs::create_partitions_request;
use super::{Client, metadata_request, start_connected, start_with_topic, str_bytes};

const POLICY_VIOLATION: i16 = 44;

fn entry(entity: &[(&str, Option<&str>)], key: &str, value: f64) -> EntryData {
    let parts = entity.iter().map(|(entity_type, name)| {
        EntityData::default().with_entity_type(str_bytes(entity_type)).with_entity_name(name.map(str_bytes))
    });
    let operation = OpData::default().with_key(str_bytes(key)).with_value(value);
    EntryData::default().with_entity(parts.collect()).with_ops(vec![operation])
}

async fn alter(client: &mut Client, entries: &[EntryData], validate_only: bool) -> Result<Vec<i16>> {
    let request =
        AlterClientQuotasRequest::default().with_entries(entries.to_vec()).with_validate_only(validate_only);
    Ok(client.call(1, &request).await?.entries.iter().map(|entry| entry.error_code).collect())
}

/// Returns the error code, and the values of the matching entities.
async fn describe(
    client: &mut Client,
    filter: &[(&str, i8, Option<&str>)],
    strict: bool,
) -> Result<(i16, Vec<f64>)> {
    let components = filter.iter().map(|(entity_type, match_type, name)| {
        ComponentData::default()
            .with_entity_type(str_bytes(entity_type))
            .with_match_type(*match_type)
            .with_match(name.map(str_bytes))
    });
    let request =
        DescribeClientQuotasRequest::default().with_components(components.collect()).with_strict(strict);
    let response = client.call(1, &request).await?;
    let values = response.entries.into_iter().flatten().flat_map(|entry| entry.values);
    Ok((response.error_code, values.map(|value| value.value).collect()))
}

#[tokio::test]
async fn valid_entries_are_stored_beside_invalid_ones_and_filters_select_them() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    let entries = [
        entry(&[("ip", None)], "connection_creation_rate", 1.0),
        entry(&[("user", None)], "request_percentage", 2.5),
        entry(&[("user", Some("billing"))], "max_connections", 3.0),
        entry(&[("client-id", Some("app")), ("user", Some("billing"))], "producer_byte_rate", 4.0),
        entry(&[("user", Some("reports"))], "producer_byte_rate", 0.5),
        entry(&[("group", None)], "producer_byte_rate", 1.0),
    ];
    assert_eq!(alter(&mut client, &entries, true).await?, [0, 0, 0, 0, 42, 42]);
    assert_eq!(describe(&mut client, &[], false).await?, (0, vec![]));
    assert_eq!(alter(&mut client, &entries, false).await?, [0, 0, 0, 0, 42, 42]);
    assert_eq!(describe(&mut client, &[], false).await?, (0, vec![1.0, 2.5, 3.0, 4.0]));
    assert_eq!(describe(&mut client, &[("user", 0, Some("billing"))], false).await?, (0, vec![3.0, 4.0]));
    assert_eq!(describe(&mut client, &[("user", 2, None)], true).await?, (0, vec![2.5, 3.0]));
    assert_eq!(describe(&mut client, &[("user", 1, None)], false).await?, (0, vec![2.5]));
    assert_eq!(describe(&mut client, &[("user", 2, None), ("ip", 2, None)], false).await?.0, 42);
    assert_eq!(describe(&mut client, &[("group", 2, None)], false).await?.0, 35);
    Ok(())
}

#[tokio::test]
async fn listing_and_changing_quotas_need_their_permissions_on_the_cluster() -> Result<()> {
    let setup = Setup::start().await?;
    let mut client = Client::connect(&setup.broker).await?;
    let entries = [entry(&[("user", Some("billing"))], "producer_byte_rate", 1.0)];
    let on_cluster =
        |operation| AclBinding::new("anonymous", operation, ResourceType::Cluster, AclBinding::CLUSTER_NAME);
    assert_eq!(describe(&mut client, &[], false).await?.0, 31);
    setup.change(&on_cluster(Operation::DescribeConfigs), false).await?;
    assert_eq!(alter(&mut client, &entries, false).await?, [31]);
    assert_eq!(describe(&mut client, &[], false).await?, (0, vec![]));
    setup.change(&on_cluster(Operation::AlterConfigs), false).await?;
    assert_eq!(alter(&mut client, &entries, false).await?, [0]);
    Ok(())
}

#[tokio::test]
async fn creating_auto_creating_and_growing_stop_at_the_quota_of_partitions() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    let quota = [entry(&[("user", Some("admin"))], "max_partitions", 2.0)];
    assert_eq!(alter(&mut client, &quota, false).await?, [0]);
    for validate_only in [true, false] {
        let grown = client.call(3, &create_partitions_request(3).with_validate_only(validate_only)).await?;
        assert_eq!(grown.results[0].error_code, POLICY_VIOLATION);
    }
    for (name, code) in [("second", 0), ("third", POLICY_VIOLATION)] {
        assert_eq!(client.call(12, &metadata_request(name, true)).await?.topics[0].error_code, code);
    }
    let error = client.create_topic("third", &[]).await.expect_err("the quota is used up").to_string();
    assert!(error.contains("quota of 2 partitions, and its topics have 2"), "{error}");
    Ok(())
}

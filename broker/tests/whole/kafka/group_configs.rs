//! The settings of groups.

use anyhow::Result;
use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{AlterConfigsRequest, ListConfigResourcesRequest};
use quire_protocol::acl::Operation::{AlterConfigs, Write};
use quire_protocol::acl::ResourceType::{Group, Topic};

use super::acls::{Setup, entry};
use super::configs::alter_request;
use super::{Client, start_connected, str_bytes};

const MAILERS: (i8, &str) = (32, "mailers");
const SOURCE_GROUP: i8 = 8;
const LIMIT: &str = "share.delivery.count.limit";

async fn alter(client: &mut Client, operation: i8, key: &str, value: &str) -> Result<i16> {
    Ok(client.call(1, &alter_request(MAILERS, operation, key, value)).await?.responses[0].error_code)
}

async fn list(client: &mut Client) -> Result<Vec<String>> {
    let listed = client.call(1, &ListConfigResourcesRequest::default().with_resource_types(vec![32])).await?;
    Ok(listed.config_resources.iter().map(|one| one.resource_name.to_string()).collect())
}

#[tokio::test]
async fn settings_are_set_replaced_and_deleted() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    assert!(client.describe_settings(MAILERS, 5).await?.contains(&format!("{LIMIT}=5")));
    assert_eq!(alter(&mut client, 0, "share.auto.offset.reset", " earliest").await?, 0);
    assert_eq!(alter(&mut client, 0, LIMIT, "1").await?, 40);
    client.call(1, &alter_request(MAILERS, 0, LIMIT, "4").with_validate_only(true)).await?;
    assert_eq!(client.describe_settings(MAILERS, SOURCE_GROUP).await?, ["share.auto.offset.reset=earliest"]);
    assert_eq!(list(&mut client).await?, ["mailers"]);

    let config = AlterableConfig::default().with_name(str_bytes(LIMIT)).with_value(Some(str_bytes("3")));
    let resource =
        AlterConfigsResource::default().with_resource_type(32).with_resource_name(str_bytes("mailers"));
    client
        .call(2, &AlterConfigsRequest::default().with_resources(vec![resource.with_configs(vec![config])]))
        .await?;
    assert_eq!(client.describe_settings(MAILERS, SOURCE_GROUP).await?, [format!("{LIMIT}=3")]);
    assert_eq!(alter(&mut client, 1, LIMIT, "").await?, 0);
    assert_eq!(list(&mut client).await?, [""; 0]);
    Ok(())
}

#[tokio::test]
async fn naming_a_dead_letter_topic_needs_write_on_it() -> Result<()> {
    let (setup, key) = (Setup::start().await?, "errors.deadletterqueue.topic.name");
    let mut client = Client::connect(&setup.broker).await?;
    assert_eq!(alter(&mut client, 0, key, "dlq.mail").await?, 30);
    let on_group = entry(AlterConfigs, Group, "mailers");
    for binding in [&on_group, &entry(Write, Topic, "*"), &entry(Write, Topic, "dlq.other").denied()] {
        setup.change(binding, false).await?;
    }
    for (topic, expected) in [("dlq.other", 29), (" dlq.other\n", 29), ("", 0), ("dlq.mail", 0)] {
        assert_eq!(alter(&mut client, 0, key, topic).await?, expected, "{topic:?}");
    }
    assert_eq!(list(&mut client).await?, ["mailers"]);
    setup.change(&on_group, true).await?;
    assert_eq!(list(&mut client).await?, [""; 0]);
    Ok(())
}

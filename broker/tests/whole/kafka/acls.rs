//! Kafka's ACL requests, and the operation that each request of a client needs.

use std::assert_matches;

use anyhow::Result;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    CreateAclsRequest, DeleteAclsRequest, DeleteGroupsRequest, DescribeAclsRequest, DescribeGroupsRequest,
    FetchRequest, MetadataRequest,
};
use quire_broker::{Broker, Config};
use quire_protocol::acl::Operation::{
    self, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write,
};
use quire_protocol::acl::{AclBinding, ResourceType};
use quire_protocol::rpc::control;
use quire_protocol::rpc::control::{
    Acl, AclOperation, ChangeAclBindingsRequest, ChangeAclRequest, ListAclsRequest, ListAclsResponse,
    request, response,
};
use uuid::Uuid;

use super::configs::{TOPIC_RESOURCE, alter_request, create_partitions_request, describe_request};
use super::groups::{GROUP, commit_request, connect_to_coordinator, fetch_committed, group_id};
use super::records::{TOPIC, batch, fetch_request};
use super::{Client, str_bytes, topic_name};
use crate::support::{RawClient, TIMEOUT, TestBroker};

/// A broker with a topic, whose Kafka clients are `anonymous`, and its native administrator.
pub(super) struct Setup {
    pub(super) broker: TestBroker,
    admin: RawClient,
}

impl Setup {
    pub(super) async fn start() -> Result<Setup> {
        let dir = tempfile::tempdir()?;
        let (mut config, free) = (Config::new(dir.path()), "127.0.0.1:0".parse()?);
        (config.network.listen, config.network.peer_listen, config.admin_listen) = (free, free, None);
        config.kafka.listen_at(free)?;
        let broker = TestBroker { broker: Broker::from_config(config).await?, dir };
        let admin = RawClient::connect(&broker.broker).await?;
        admin.create_topic(TOPIC, &[]).await?;
        Ok(Setup { broker, admin })
    }

    pub(super) async fn change(&self, entry: &AclBinding, remove: bool) -> Result<()> {
        let request = ChangeAclBindingsRequest { bindings: vec![entry.into()], remove };
        let response = self.admin.rpc(request::Body::ChangeAclBindings(request)).await?;
        anyhow::ensure!(matches!(response, response::Body::ChangeAclBindings(_)), "{response:?}");
        Ok(())
    }

    async fn list(&self) -> Result<ListAclsResponse> {
        match self.admin.rpc(request::Body::ListAcls(ListAclsRequest::default())).await? {
            response::Body::ListAcls(listed) => Ok(listed),
            other => anyhow::bail!("{other:?}"),
        }
    }
}

pub(super) fn entry(operation: Operation, resource_type: ResourceType, name: &str) -> AclBinding {
    AclBinding::new("anonymous", operation, resource_type, name)
}

pub(super) fn creation(principal: &str, host: &str) -> AclCreation {
    AclCreation::default()
        .with_resource_type(2)
        .with_resource_name(str_bytes("t"))
        .with_resource_pattern_type(3)
        .with_principal(str_bytes(principal))
        .with_host(str_bytes(host))
        .with_operation(Read.code())
        .with_permission_type(2)
}

pub(super) fn filter(principal: &str, operation: i8) -> DeleteAclsFilter {
    DeleteAclsFilter::default()
        .with_resource_type_filter(1)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(1)
        .with_principal_filter(Some(str_bytes(principal)))
        .with_host_filter(None)
        .with_operation(operation)
        .with_permission_type(1)
}

/// Returns the error code, and the name, pattern type and operation of each entry of a principal.
pub(super) async fn describe(client: &mut Client, principal: &str) -> Result<(i16, Vec<(String, i8, i8)>)> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(1)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(1)
        .with_principal_filter(Some(str_bytes(principal)))
        .with_host_filter(None)
        .with_operation(1)
        .with_permission_type(1);
    let response = client.call(3, &request).await?;
    let entries = response.resources.iter().flat_map(|resource| {
        resource
            .acls
            .iter()
            .map(|acl| (resource.resource_name.to_string(), resource.pattern_type, acl.operation))
    });
    Ok((response.error_code, entries.collect()))
}

#[tokio::test]
async fn each_request_on_a_topic_needs_kafkas_operation() -> Result<()> {
    let setup = Setup::start().await?;
    let mut client = Client::connect(&setup.broker).await?;
    for (operation, expected) in [
        (Describe, vec!["offsets"]),
        (Write, vec!["offsets", "produce"]),
        (Read, vec!["offsets", "fetch"]),
        (DescribeConfigs, vec!["settings"]),
        (AlterConfigs, vec!["settings", "alter"]),
        (Alter, vec!["offsets", "partitions"]),
        (Delete, vec!["offsets", "trim"]),
    ] {
        let granted = entry(operation, ResourceType::Topic, TOPIC);
        setup.change(&granted, false).await?;
        let alter = alter_request(TOPIC_RESOURCE, 0, "retention.ms", "86400000");
        let codes = [
            ("offsets", client.list_offset(7, -1).await?.0),
            ("produce", client.produce(batch(1, &["a"])).await?.error_code),
            ("fetch", client.fetch(0).await?.error_code),
            ("settings", client.call(4, &describe_request(TOPIC_RESOURCE)).await?.results[0].error_code),
            ("alter", client.call(1, &alter).await?.responses[0].error_code),
            ("partitions", client.call(3, &create_partitions_request(2)).await?.results[0].error_code),
            ("trim", client.delete_records(TOPIC, &[(0, -1)]).await?[0].0),
        ];
        let allowed: Vec<_> = codes.iter().filter(|(_, code)| *code != 29).map(|(what, _)| *what).collect();
        assert_eq!(allowed, expected, "{operation:?}: {codes:?}");
        setup.change(&granted, true).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_denial_ends_a_long_poll_and_shows_in_authorized_operations() -> Result<()> {
    let setup = Setup::start().await?;
    let mut client = Client::connect(&setup.broker).await?;
    setup.change(&entry(Read, ResourceType::Topic, "*"), false).await?;
    let metadata = MetadataRequest::default()
        .with_topics(Some(vec![MetadataRequestTopic::default().with_name(Some(topic_name(TOPIC)))]))
        .with_include_topic_authorized_operations(true);
    assert_eq!(client.call(9, &metadata).await?.topics[0].topic_authorized_operations, (1 << 3) | (1 << 8));
    assert_eq!(client.fetch(0).await?.error_code, 0);
    client.send(11, &fetch_request(11, Uuid::nil(), 0).with_max_wait_ms(600_000)).await?;
    setup.change(&entry(Read, ResourceType::Topic, TOPIC).denied(), false).await?;
    tokio::time::timeout(TIMEOUT, client.read::<FetchRequest>(11)).await??;
    assert_eq!(client.fetch(0).await?.error_code, 29);
    assert_eq!(client.call(9, &metadata).await?.topics[0].topic_authorized_operations, 1 << 8);
    Ok(())
}

#[tokio::test]
async fn read_on_a_group_commits_from_outside_unless_alter_is_denied() -> Result<()> {
    let setup = Setup::start().await?;
    let on_group = |operation| entry(operation, ResourceType::Group, GROUP);
    setup.change(&entry(Read, ResourceType::Topic, TOPIC), false).await?;
    setup.change(&on_group(Describe), false).await?;
    let mut client = connect_to_coordinator(&setup.broker).await?;
    let commit = async |client: &mut Client, offset| {
        anyhow::Ok(client.call(7, &commit_request(offset)).await?.topics[0].partitions[0].error_code)
    };
    assert_eq!(commit(&mut client, 1).await?, 30);
    setup.change(&on_group(Read), false).await?;
    assert_eq!(commit(&mut client, 2).await?, 0);
    setup.change(&on_group(Alter).denied(), false).await?;
    assert_eq!(commit(&mut client, 3).await?, 30);
    assert_eq!(fetch_committed(&mut client, 7, TOPIC).await?.1, 2);

    // Describing needs no permission on the group's topics.
    setup.change(&entry(Read, ResourceType::Topic, TOPIC), true).await?;
    let describe = DescribeGroupsRequest::default()
        .with_groups(vec![group_id()])
        .with_include_authorized_operations(true);
    let described = client.call(5, &describe).await?.groups.remove(0);
    assert_eq!((described.error_code, described.authorized_operations), (0, (1 << 3) | (1 << 8)));
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group_id()]);
    assert_eq!(client.call(2, &delete).await?.results[0].error_code, 30);
    setup.change(&entry(Read, ResourceType::Topic, TOPIC), false).await?;
    assert_eq!(client.call(2, &delete).await?.results[0].error_code, 30);
    setup.change(&on_group(Delete), false).await?;
    assert_eq!(client.call(2, &delete).await?.results[0].error_code, 0);
    Ok(())
}

#[tokio::test]
async fn removing_read_from_join_does_not_allow_deleting_more_groups() -> Result<()> {
    let setup = Setup::start().await?;
    let join = Acl {
        principal: "anonymous".into(),
        operation: AclOperation::Join.into(),
        group_prefix: GROUP.into(),
        ..Acl::default()
    };
    setup.admin.rpc(request::Body::ChangeAcl(ChangeAclRequest { acl: Some(join), remove: false })).await?;
    let consume = entry(Read, ResourceType::Topic, TOPIC);
    setup.change(&consume, false).await?;
    let mut client = connect_to_coordinator(&setup.broker).await?;
    // The group belongs to another user. Its owner could delete it in any case.
    let topic_id = client
        .call(12, &MetadataRequest::default().with_topics(None))
        .await?
        .topics
        .iter()
        .find(|it| it.name == Some(topic_name(TOPIC)))
        .map(|it| it.topic_id.as_bytes().to_vec());
    let offset = control::CommittedOffset { topic_id: topic_id.expect("it is listed"), ..Default::default() };
    let reset =
        control::ResetOffsetsRequest { group: GROUP.into(), offsets: vec![offset], ..Default::default() };
    assert_matches!(
        setup.admin.rpc(request::Body::ResetOffsets(reset)).await?,
        response::Body::ResetOffsets(_)
    );
    setup.change(&consume, true).await?;

    let administer = entry(Alter, ResourceType::Cluster, AclBinding::CLUSTER_NAME);
    setup.change(&administer, false).await?;
    let remove = DeleteAclsRequest::default().with_filters(vec![filter("User:anonymous", Read.code())]);
    assert_eq!(client.call(3, &remove).await?.filter_results[0].matching_acls.len(), 1);
    setup.change(&administer, true).await?;

    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group_id()]);
    assert_eq!(client.call(2, &delete).await?.results[0].error_code, 30);
    setup.change(&consume, false).await?;
    assert_eq!(client.call(2, &delete).await?.results[0].error_code, 0);
    Ok(())
}

#[tokio::test]
async fn kafkas_requests_see_and_delete_roles() -> Result<()> {
    let setup = Setup::start().await?;
    let mut client = Client::connect(&setup.broker).await?;
    let create = CreateAclsRequest::default().with_creations(vec![
        creation("User:a", "*"),
        creation("User:b", "127.0.0.1/33"),
        creation("Group:a", "*"),
    ]);
    let delete = |filters| DeleteAclsRequest::default().with_filters(filters);
    let on_cluster = |operation| entry(operation, ResourceType::Cluster, AclBinding::CLUSTER_NAME);
    assert_eq!(describe(&mut client, "User:a").await?.0, 31);
    setup.change(&on_cluster(Describe), false).await?;
    assert_eq!(describe(&mut client, "User:a").await?, (0, Vec::new()));
    assert!(client.call(3, &create).await?.results.iter().all(|result| result.error_code == 31));
    assert_eq!(client.call(3, &delete(vec![filter("User:a", 1)])).await?.filter_results[0].error_code, 31);

    setup.change(&on_cluster(Alter), false).await?;
    let created = client.call(3, &create).await?.results;
    assert_eq!(created.iter().map(|result| result.error_code).collect::<Vec<_>>(), [0, 42, 0]);
    assert!(created[1].error_message.as_ref().is_some_and(|message| message.contains("write a subnet")));
    assert_eq!(describe(&mut client, "Group:a").await?.1, [("t".to_owned(), 3, Read.code())]);
    assert_eq!(setup.list().await?.acls, []);

    let join = Acl {
        principal: "c".into(),
        operation: AclOperation::Join.into(),
        group_prefix: "g".into(),
        ..Acl::default()
    };
    setup.admin.rpc(request::Body::ChangeAcl(ChangeAclRequest { acl: Some(join), remove: false })).await?;
    let both = [Read, Delete].map(|operation| ("g".to_owned(), 4, operation.code()));
    assert_eq!(describe(&mut client, "User:c").await?.1, both);
    let deleted = client.call(3, &delete(vec![filter("User:c", Delete.code()), filter("User:a", 1)])).await?;
    assert!(
        deleted.filter_results.iter().all(|result| (result.error_code, result.matching_acls.len()) == (0, 1))
    );
    assert_eq!(describe(&mut client, "User:c").await?.1, both[..1]);
    assert_eq!(setup.list().await?.acls, []);

    let flood = delete(vec![filter("User:c", 1); quire_protocol::limits::ACL_FILTERS_MAX + 1]);
    assert_eq!(client.call(3, &flood).await?.filter_results[0].error_code, 42);
    assert_eq!(describe(&mut client, "User:c").await?.1.len(), 1);
    Ok(())
}

#[tokio::test]
async fn an_entry_for_a_host_applies_only_to_its_clients() -> Result<()> {
    let setup = Setup::start().await?;
    let mut client = Client::connect(&setup.broker).await?;
    let read = |host| entry(Read, ResourceType::Topic, TOPIC).with_host(host);
    for (added, code) in [(read("127.0.0.2"), 29), (read("127.0.0.0/8"), 0), (read("127.0.0.2").denied(), 0)]
    {
        setup.change(&added, false).await?;
        assert_eq!(client.fetch(0).await?.error_code, code, "{added:?}");
    }
    client.send(11, &fetch_request(11, Uuid::nil(), 0).with_max_wait_ms(600_000)).await?;
    setup.change(&read("127.0.0.1").denied(), false).await?;
    tokio::time::timeout(TIMEOUT, client.read::<FetchRequest>(11)).await??;
    assert_eq!(client.fetch(0).await?.error_code, 29);

    setup.change(&entry(Alter, ResourceType::Cluster, AclBinding::CLUSTER_NAME), false).await?;
    let of_host = filter("User:anonymous", 1).with_host_filter(Some(str_bytes("127.0.0.1")));
    let deleted = client.call(3, &DeleteAclsRequest::default().with_filters(vec![of_host])).await?;
    assert_eq!(
        Vec::from_iter(deleted.filter_results[0].matching_acls.iter().map(|it| it.host.as_str())),
        ["127.0.0.1"]
    );
    assert_eq!(client.fetch(0).await?.error_code, 0);
    Ok(())
}

#[tokio::test]
async fn a_refused_lookup_of_a_coordinator_names_the_narrower_permission_too() -> Result<()> {
    let setup = Setup::start().await?;
    let request = kafka_protocol::messages::FindCoordinatorRequest::default().with_key(str_bytes("g"));
    let message =
        Client::connect(&setup.broker).await?.call(3, &request).await?.error_message.unwrap_or_default();
    assert!(
        message.contains("needs just 'describe'") && message.ends_with("member --exact-group g"),
        "{message:?}"
    );
    Ok(())
}

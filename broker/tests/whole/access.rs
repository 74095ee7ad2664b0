//! Authorization: every request and stream without the needed permission is rejected, with advice.

use std::assert_matches;

use anyhow::{Context, Result, bail};
use quire_broker::Broker;
use quire_protocol::ErrorCode;
use quire_protocol::acl::{AclBinding, Operation, ResourceType};
use quire_protocol::rpc::control::{
    self, AclOperation, ClusterStatusRequest, CreateTopicRequest, DescribeTopicsRequest, HelloRequest,
    ListTopicsRequest, request, response,
};
use quire_protocol::stream::{Answer, Start};

use crate::support::{RawClient, expect_failure};

/// Starts a broker that allows anonymous clients, and connects an administrator and an anonymous client.
pub async fn start_with_anonymous() -> Result<(Broker, tempfile::TempDir, RawClient, RawClient)> {
    let dir = tempfile::tempdir()?;
    let broker = Broker::builder().data_dir(dir.path()).shards(1).anonymous(true).start().await?;
    let admin = RawClient::connect(&broker).await?;
    let anonymous =
        RawClient::connect_as(broker.address(), &broker.credentials().authority_pem, None).await?;
    let hello = HelloRequest { version_min: 1, version_max: 1, ..HelloRequest::default() };
    match anonymous.rpc(request::Body::Hello(hello)).await? {
        response::Body::Hello(hello) if hello.principal == "anonymous" => {}
        other => bail!("unexpected response {other:?}"),
    }
    Ok((broker, dir, admin, anonymous))
}

#[tokio::test]
async fn a_client_of_an_unsupported_release_is_refused_at_its_hello() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = Broker::builder().data_dir(dir.path()).shards(1).start().await?;
    let client = RawClient::connect_without_hello(broker.address(), &broker.credentials()).await?;
    let hello = |version: &str| {
        let hello = HelloRequest { version_min: 1, version_max: 1, ..HelloRequest::default() };
        client.rpc(request::Body::Hello(HelloRequest { client_version: version.into(), ..hello }))
    };

    let response::Body::Error(refusal) = hello("0.1.6").await? else { bail!("the client was admitted") };
    assert!(!refusal.error_code().is_retriable() && refusal.message.contains("upgrade"), "{refusal:?}");
    let status = client.rpc(request::Body::ClusterStatus(ClusterStatusRequest::default())).await?;
    assert_eq!(crate::support::error_code(status)?, ErrorCode::InvalidRequest);
    assert_matches!(hello("0.2.0").await?, response::Body::Hello(_));
    Ok(())
}

fn change_acl_request(operation: AclOperation, prefix: &str, remove: bool) -> request::Body {
    let acl = control::Acl {
        principal: "anonymous".into(),
        operation: operation.into(),
        topic_prefix: prefix.into(),
        ..control::Acl::default()
    };
    request::Body::ChangeAcl(control::ChangeAclRequest { acl: Some(acl), remove })
}

fn create_topic_request(name: &str) -> request::Body {
    request::Body::CreateTopic(CreateTopicRequest {
        name: name.into(),
        partitions: 1,
        ..CreateTopicRequest::default()
    })
}

async fn list_topic_names(client: &RawClient) -> Result<Vec<String>> {
    match client.rpc(request::Body::ListTopics(ListTopicsRequest {})).await? {
        response::Body::ListTopics(listed) => Ok(listed.topics.into_iter().map(|t| t.name).collect()),
        other => bail!("unexpected response {other:?}"),
    }
}

#[tokio::test]
async fn every_request_is_rejected_without_permission() -> Result<()> {
    let (_broker, _dir, admin, anonymous) = start_with_anonymous().await?;
    let flights = admin.create_topic("flights", &[]).await?;

    for body in [
        create_topic_request("mine"),
        request::Body::DeleteTopic(control::DeleteTopicRequest { name: "flights".into() }),
        request::Body::AlterTopic(control::AlterTopicRequest {
            name: "flights".into(),
            ..Default::default()
        }),
        request::Body::ClusterStatus(ClusterStatusRequest::default()),
        request::Body::DismissEvents(control::DismissEventsRequest::default()),
        request::Body::DrainBroker(control::DrainBrokerRequest::default()),
        request::Body::RemoveBroker(control::RemoveBrokerRequest { broker_id: 7 }),
        request::Body::PlanRebalance(control::PlanRebalanceRequest::default()),
        request::Body::Reassign(control::ReassignRequest { topic: "flights".into(), ..Default::default() }),
        request::Body::ElectLeaders(control::ElectLeadersRequest::default()),
        request::Body::ListAcls(control::ListAclsRequest::default()),
        change_acl_request(AclOperation::Administer, "", false),
        request::Body::ListOffsets(control::ListOffsetsRequest {
            with_ages: false,
            read_committed: false,
            topic_id: flights.topic.as_bytes().to_vec(),
            partitions: Vec::new(),
        }),
    ] {
        assert_eq!(anonymous.rpc_error(body.clone()).await?, ErrorCode::NotAuthorized, "{body:?}");
    }
    let (_stream, rejected) = anonymous.produce(flights).await?;
    assert_eq!(expect_failure(rejected)?.code, ErrorCode::NotAuthorized);
    let (_stream, rejected) = anonymous.consume(flights, Start::Beginning, 1024).await?;
    assert_eq!(expect_failure(rejected)?.code, ErrorCode::NotAuthorized);

    let visible = list_topic_names(&anonymous).await?;
    assert_eq!(visible, Vec::<String>::new(), "topics without a permission are hidden");
    let request =
        DescribeTopicsRequest { names: vec!["flights".into(), "flight".into()], with_log_state: true };
    let response::Body::DescribeTopics(described) =
        anonymous.rpc(request::Body::DescribeTopics(request)).await?
    else {
        bail!("topics are described one by one")
    };
    for topic in described.topics {
        let error = topic.error.context("it is rejected")?;
        assert_eq!(error.error_code(), ErrorCode::NotAuthorized, "alike whether it exists or not");
        assert_eq!(topic.suggestion, "");
    }
    Ok(())
}

#[tokio::test]
async fn permission_covers_its_operation_and_prefix_until_revoked() -> Result<()> {
    let (_broker, _dir, admin, anonymous) = start_with_anonymous().await?;
    let (flights, secret) =
        (admin.create_topic("flights", &[]).await?, admin.create_topic("secret", &[]).await?);
    admin.rpc(change_acl_request(AclOperation::Consume, "fl", false)).await?;
    assert_eq!(list_topic_names(&anonymous).await?, ["flights"]);
    let (_stream, opened) = anonymous.consume(flights, Start::Beginning, 1024).await?;
    assert_matches!(opened, Answer::Opened(_));
    let (_stream, rejected) = anonymous.consume(secret, Start::Beginning, 1024).await?;
    assert_eq!(expect_failure(rejected)?.code, ErrorCode::NotAuthorized);
    let (_stream, rejected) = anonymous.produce(flights).await?;
    let rejected = expect_failure(rejected)?;
    assert_eq!(
        rejected.message,
        "\"anonymous\" may not produce to topic \"flights\"; an administrator grants the permission with: \
         quire acl add anonymous produce --topic flights"
    );
    admin.rpc(change_acl_request(AclOperation::Manage, "own.", false)).await?;
    anonymous.create_topic("own.things", &[]).await?;
    assert_eq!(anonymous.rpc_error(create_topic_request("others")).await?, ErrorCode::NotAuthorized);

    admin.rpc(change_acl_request(AclOperation::Consume, "fl", true)).await?;
    let (_stream, rejected) = anonymous.consume(flights, Start::Beginning, 1024).await?;
    assert_eq!(expect_failure(rejected)?.code, ErrorCode::NotAuthorized);
    let code = admin.rpc_error(change_acl_request(AclOperation::Consume, "fl", true)).await?;
    assert_eq!(code, ErrorCode::InvalidRequest);
    Ok(())
}

async fn grant(
    admin: &RawClient,
    operation: Operation,
    resource_type: ResourceType,
    name: &str,
) -> Result<()> {
    let entry = AclBinding::new("anonymous", operation, resource_type, name);
    let request = control::ChangeAclBindingsRequest { bindings: vec![(&entry).into()], remove: false };
    match admin.rpc(request::Body::ChangeAclBindings(request)).await? {
        response::Body::ChangeAclBindings(_) => Ok(()),
        other => bail!("unexpected response {other:?}"),
    }
}

#[tokio::test]
async fn describe_on_the_cluster_shows_the_status_but_no_plan_or_restart_warnings() -> Result<()> {
    let (_broker, _dir, admin, anonymous) = start_with_anonymous().await?;
    grant(&admin, Operation::Describe, ResourceType::Cluster, AclBinding::CLUSTER_NAME).await?;
    let status = anonymous.rpc(request::Body::ClusterStatus(ClusterStatusRequest::default())).await?;
    assert_matches!(status, response::Body::ClusterStatus(_));
    for body in [
        request::Body::PlanRebalance(control::PlanRebalanceRequest::default()),
        request::Body::CheckInSync(control::CheckInSyncRequest::default()),
    ] {
        assert_eq!(anonymous.rpc_error(body.clone()).await?, ErrorCode::NotAuthorized, "{body:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_reset_that_deletes_offsets_needs_delete_on_the_group() -> Result<()> {
    let (_broker, _dir, admin, anonymous) = start_with_anonymous().await?;
    let flights = admin.create_topic("flights", &[]).await?;
    grant(&admin, Operation::Read, ResourceType::Topic, "flights").await?;
    grant(&admin, Operation::Read, ResourceType::Group, "billing").await?;
    let forget = vec![control::TopicPartitions {
        topic_id: flights.topic.as_bytes().to_vec(),
        partitions: vec![0],
        ..Default::default()
    }];
    let reset = control::ResetOffsetsRequest { group: "billing".into(), forget, ..Default::default() };
    let reset = request::Body::ResetOffsets(reset);
    assert_eq!(anonymous.rpc_error(reset.clone()).await?, ErrorCode::NotAuthorized);
    grant(&admin, Operation::Delete, ResourceType::Group, "billing").await?;
    // The coordinator may still be loading.
    match anonymous.rpc(reset).await? {
        response::Body::Error(error) => assert_ne!(error.error_code(), ErrorCode::NotAuthorized),
        done => assert_matches!(done, response::Body::ResetOffsets(_)),
    }
    Ok(())
}

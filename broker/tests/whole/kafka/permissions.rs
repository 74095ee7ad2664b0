//! A client without permissions learns and changes nothing.

use anyhow::Result;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DescribeGroupsRequest, DescribeLogDirsRequest, FetchRequest, InitProducerIdRequest,
    OffsetDeleteRequest, ProduceRequest,
};
use quire_broker::{Broker, Config};
use quire_protocol::rpc::control::{Acl, AclOperation, ChangeAclRequest, request};
use tokio::io::AsyncWriteExt;
use uuid::Uuid;

use super::Client;
use super::configs::{TOPIC_RESOURCE, alter_request, create_partitions_request, describe_request};
use super::groups::group_id;
use super::large_requests::{error_codes, frame, request_with};
use super::records::{TOPIC, batch, fetch_request};
use super::sharing::budget_used;
use crate::support::{RawClient, TIMEOUT, TestBroker};

#[tokio::test]
async fn anonymous_clients_have_no_permissions_until_they_are_given() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (mut config, free) = (Config::new(dir.path()), "127.0.0.1:0".parse()?);
    (config.network.listen, config.network.peer_listen, config.admin_listen) = (free, free, Some(free));
    assert!(config.kafka.listen_at("0.0.0.0:9092".parse()?).is_err());
    config.kafka.listen_at(free)?;
    let broker = TestBroker { broker: Broker::from_config(config).await?, dir };
    let admin = RawClient::connect(&broker.broker).await?;
    admin.create_topic(TOPIC, &[]).await?;
    let mut client = Client::connect(&broker).await?;
    // Announced requests must not hold the produce memory.
    let mut greedy = Client::connect(&broker).await?;
    let long = request_with(7, Uuid::nil(), vec![vec![0; 15 << 20]; 2]);
    let bytes = frame(&long)?;
    let (start, end) = bytes.split_at(bytes.len() - 1);
    greedy.stream.write_all(start).await?;
    assert_eq!(budget_used(&broker, "produce").await?, 0);
    greedy.stream.write_all(end).await?;
    assert_eq!(error_codes(&greedy.read::<ProduceRequest>(7).await?), [[29, 29]]);

    let of_topic = [
        client.topic_metadata(TOPIC).await?.error_code,
        client.produce(batch(1, &["a"])).await?.error_code,
        client.fetch(0).await?.error_code,
        client.list_offset(7, -1).await?.0,
        client.epoch_end_offset(1).await?.0,
        client.call(4, &describe_request(TOPIC_RESOURCE)).await?.results[0].error_code,
        client.call(1, &alter_request(TOPIC_RESOURCE, 0, "retention.ms", "1")).await?.responses[0].error_code,
        client.call(3, &create_partitions_request(1)).await?.results[0].error_code,
        client.delete_records(TOPIC, &[(0, -1)]).await?[0].0,
    ];
    assert_eq!(of_topic, [29; 9]);
    assert_eq!(client.describe_page(&[TOPIC], 9, None).await?.0, [format!("{TOPIC} error 29")]);
    assert_eq!(client.describe_page(&[], 9, None).await?.0, [""; 0]);
    assert_eq!(client.describe_producers(&[0]).await?[0].error_code, 29);
    assert_eq!(client.describe_quorum(2).await?.error_code, 31);
    let of_group = [
        client.call(5, &DescribeGroupsRequest::default().with_groups(vec![group_id()])).await?.groups[0]
            .error_code,
        client.call(2, &DeleteGroupsRequest::default().with_groups_names(vec![group_id()])).await?.results[0]
            .error_code,
        client.call(0, &OffsetDeleteRequest::default().with_group_id(group_id())).await?.error_code,
    ];
    assert_eq!(of_group, [30; 3]);
    let of_cluster = [
        client.elect(0, 0).await?,
        client.write_marker((1, 0), false, 0).await?,
        client.elect(1, 0).await?,
        client.reassign(Some(&[1]), true).await?,
        client.alter_broker("", "log.retention.ms", Some("1")).await?,
        client.alter_broker("1", "leader.replication.throttled.rate", Some("1")).await?,
    ];
    assert_eq!(of_cluster, [31; 6]);
    assert_eq!(client.config_resources(&[2]).await?, [""; 0]);
    assert_eq!(client.call(4, &InitProducerIdRequest::default()).await?.error_code, 31);
    let dir = client.call(4, &DescribeLogDirsRequest::default().with_topics(None)).await?.results.remove(0);
    assert_eq!((dir.topics.len(), &*dir.log_dir, dir.total_bytes), (0, "data", -1));

    // A long poll ends when its permission is revoked.
    let acl =
        Acl { principal: "anonymous".into(), operation: AclOperation::Consume.into(), ..Acl::default() };
    let change =
        |remove| admin.rpc(request::Body::ChangeAcl(ChangeAclRequest { acl: Some(acl.clone()), remove }));
    change(false).await?;
    assert_eq!(client.fetch(0).await?.error_code, 0);
    let mut internal = fetch_request(11, Uuid::nil(), 0);
    internal.topics[0].topic = super::topic_name(quire_protocol::OFFSETS_TOPIC);
    assert_eq!(client.call(11, &internal).await?.responses[0].partitions[0].error_code, 29);
    let session = client.call(11, &fetch_request(11, Uuid::nil(), 0).with_session_epoch(0)).await?.session_id;
    client.send(11, &fetch_request(11, Uuid::nil(), 0).with_max_wait_ms(30_000)).await?;
    change(true).await?;
    tokio::time::timeout(TIMEOUT, client.read::<FetchRequest>(11)).await??;
    assert_eq!(client.fetch(0).await?.error_code, 29);
    let incremental = FetchRequest::default().with_session_id(session).with_session_epoch(1);
    assert_eq!(client.call(11, &incremental).await?.responses[0].partitions[0].error_code, 29);

    // Kafka Streams purges the topics that it may create.
    for (operation, error) in
        [(AclOperation::Produce, 29), (AclOperation::Consume, 29), (AclOperation::Manage, 0)]
    {
        let acl = Some(Acl { operation: operation.into(), ..acl.clone() });
        admin.rpc(request::Body::ChangeAcl(ChangeAclRequest { acl, remove: false })).await?;
        assert_eq!(client.delete_records(TOPIC, &[(0, -1)]).await?[0].0, error, "{operation:?}");
    }
    Ok(())
}

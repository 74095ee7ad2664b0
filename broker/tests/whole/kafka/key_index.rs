//! A topic with a key index, which Kafka's clients write to and configure.

use std::assert_matches;
use std::num::NonZeroU32;

use anyhow::{Context, Result, bail};
use quire_protocol::batch::{ProducerIdentity, number};
use quire_protocol::condition::{AppendCondition, ConditionalAttempt, Conflict};
use quire_protocol::rpc::control::{
    DescribeTopicsRequest, FindIdsRequest, ReadKeyRequest, Topic, request, response,
};
use quire_protocol::stream::{Acks, Answer, ConditionHeader, ProduceHeader};
use quire_protocol::{
    ErrorCode, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, TopicId,
    TopicPartition,
};

use super::batches::keyed_batch;
use super::configs::{TOPIC_RESOURCE, create_partitions_request};
use super::records::TOPIC;
use super::start_with_topic;
use crate::support::{RawClient, error_code, expect_failure};

const INVALID_PARTITIONS: i16 = 37;

async fn describe_topic(client: &RawClient) -> Result<Topic> {
    let describe = DescribeTopicsRequest { names: vec![TOPIC.into()], ..DescribeTopicsRequest::default() };
    match client.rpc(request::Body::DescribeTopics(describe)).await? {
        response::Body::DescribeTopics(mut described) => Ok(described.topics.remove(0)),
        other => bail!("{other:?}"),
    }
}

#[tokio::test]
async fn records_of_kafkas_producers_count_for_conditions_and_reads() -> Result<()> {
    let (broker, mut kafka) = start_with_topic(&[("key.index.enable", "true")]).await?;
    let native = RawClient::connect(&broker.broker).await?;
    let topic = describe_topic(&native).await?;
    let (id, leader_epoch) =
        (TopicId::from_slice(&topic.id).context("an id")?, topic.partitions[0].leader_epoch);
    let producer = ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(0) };
    let append_after = async |last: Option<u64>, sequence, acks| {
        let partition = TopicPartition { topic: id, partition: PartitionIndex(0) };
        let header = ProduceHeader {
            partition,
            leader_epoch: LeaderEpoch(leader_epoch),
            acks,
            producer: Some(producer),
        };
        let condition = AppendCondition::KeyOffset { key: "k".into(), offset: last.map(Offset) };
        let attempt = ConditionalAttempt { condition, first_attempt_at: None, partition_count: None };
        let (mut stream, opened) = native.open(&ConditionHeader::encode_opening(&header, &attempt)).await?;
        if !matches!(opened, Answer::Opened(_)) {
            return Ok(opened);
        }
        let mut batch = keyed_batch()?;
        number(&mut batch, producer, Sequence(sequence));
        stream.send.write_all(&batch).await?;
        let answer = stream.next_response().await?;
        assert_eq!(stream.recv.read(&mut [0]).await?, None, "the stream ends after one batch");
        anyhow::Ok(answer)
    };
    let is_acked_at =
        |answer, offset| matches!(answer, Answer::Ack(ack) if ack.base_offset == Offset(offset));
    assert_eq!(expect_failure(append_after(None, 0, Acks::Leader).await?)?.code, ErrorCode::InvalidRequest);
    assert!(is_acked_at(append_after(None, 0, Acks::All).await?, 0));
    assert_eq!(kafka.produce(keyed_batch()?).await?.base_offset, 1);
    assert!(is_acked_at(append_after(None, 0, Acks::All).await?, 0), "a retry does not conflict");
    assert_eq!(
        append_after(Some(0), 1, Acks::All).await?,
        Answer::Conflict(Conflict { current: Some(Offset(1)) })
    );

    let read = async |leader_epoch, key: &[u8]| {
        let request = ReadKeyRequest {
            topic_id: topic.id.clone(),
            partition: 0,
            leader_epoch,
            key: key.into(),
            from: None,
            partition_count: 1,
        };
        native.rpc(request::Body::ReadKey(request)).await
    };
    let last = read(leader_epoch, b"k").await?;
    assert_matches!(&last, response::Body::ReadKey(page) if page.records[0].offset == 1);
    assert_eq!(error_code(read(leader_epoch + 1, b"k").await?)?, ErrorCode::NotLeader);
    assert_eq!(error_code(read(leader_epoch, &[0; 4097]).await?)?, ErrorCode::InvalidRequest);
    assert!(is_acked_at(append_after(Some(1), 1, Acks::All).await?, 2));
    Ok(())
}

#[tokio::test]
async fn a_batch_for_the_end_of_a_partition_is_refused_if_the_topic_grows_before_it_arrives() -> Result<()> {
    let (broker, mut kafka) = start_with_topic(&[]).await?;
    let native = RawClient::connect(&broker.broker).await?;
    let topic = describe_topic(&native).await?;
    let id = TopicId::from_slice(&topic.id).context("an id")?;
    let producer = ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(0) };
    let header = ProduceHeader {
        partition: TopicPartition { topic: id, partition: PartitionIndex(0) },
        leader_epoch: LeaderEpoch(topic.partitions[0].leader_epoch),
        acks: Acks::All,
        producer: Some(producer),
    };
    let attempt = ConditionalAttempt {
        condition: AppendCondition::EndOffset(Offset::ZERO),
        first_attempt_at: None,
        partition_count: NonZeroU32::new(1),
    };
    let (mut stream, opened) = native.open(&ConditionHeader::encode_opening(&header, &attempt)).await?;
    assert_matches!(opened, Answer::Opened(_));

    assert_eq!(kafka.call(3, &create_partitions_request(2)).await?.results[0].error_code, 0);
    let mut batch = keyed_batch()?;
    number(&mut batch, producer, Sequence::ZERO);
    stream.send.write_all(&batch).await?;
    assert_eq!(expect_failure(stream.next_response().await?)?.code, ErrorCode::NotLeader);
    Ok(())
}

#[tokio::test]
async fn a_lookup_of_ids_is_limited_and_needs_the_current_leader() -> Result<()> {
    let (broker, _kafka) = start_with_topic(&[("key.index.enable", "true")]).await?;
    let native = RawClient::connect(&broker.broker).await?;
    let topic = describe_topic(&native).await?;
    let current = topic.partitions[0].leader_epoch;
    for (leader_epoch, ids, code) in [
        (current, vec![vec![1]; 1025], ErrorCode::InvalidRequest),
        (current, vec![vec![1; 4097]], ErrorCode::InvalidRequest),
        (current, vec![Vec::new()], ErrorCode::InvalidRequest),
        (current + 1, vec![vec![1]], ErrorCode::NotLeader),
    ] {
        let request = FindIdsRequest { topic_id: topic.id.clone(), partition: 0, leader_epoch, ids };
        assert_eq!(error_code(native.rpc(request::Body::FindIds(request)).await?)?, code);
    }
    Ok(())
}

#[tokio::test]
async fn the_setting_is_described_to_kafkas_clients_and_is_no_override_for_released_ones() -> Result<()> {
    let (broker, mut kafka) = start_with_topic(&[("key.index.enable", "true")]).await?;
    assert_eq!(kafka.describe_settings(TOPIC_RESOURCE, 1).await?, ["key.index.enable=true"]);
    assert_eq!(kafka.call(3, &create_partitions_request(2)).await?.results[0].error_code, INVALID_PARTITIONS);

    let described = describe_topic(&RawClient::connect(&broker.broker).await?).await?;
    assert!(described.overrides.keys().eq(["retention.ms"]) && described.has_key_index);
    assert_eq!(
        (&*described.overrides["retention.ms"], &*described.inherited),
        ("-1", &["retention.ms".to_owned()][..])
    );

    kafka.alter_configs(&["key.index.enable=false".to_owned()]).await?;
    assert_eq!(kafka.call(3, &create_partitions_request(2)).await?.results[0].error_code, 0);
    Ok(())
}

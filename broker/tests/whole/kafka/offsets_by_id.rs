//! Commits and fetches that name topics by id. `kafka-protocol` cannot encode these requests.

use anyhow::Result;
use kafka_protocol::messages::{
    DeleteTopicsRequest, InitProducerIdResponse, OffsetCommitRequest, OffsetFetchRequest,
};
use quire_test_support::wait_until;
use uuid::Uuid;

use super::groups::{GROUP, start_with_coordinator};
use super::records::TOPIC;
use super::transaction_coordinator::{self, ID, init_when_ready};
use super::{Client, topic_name};

const UNKNOWN_TOPIC_ID: i16 = 100;

fn text(text: &str) -> Vec<u8> {
    [&[text.len() as u8 + 1], text.as_bytes()].concat()
}

/// The end of both commit requests: no member, and an offset for partition 0 without a leader epoch or metadata.
fn memberless_offset(topic: Uuid, offset: i64) -> Vec<u8> {
    [
        &[0xff; 4][..],
        &[1, 0, 2],
        topic.as_bytes(),
        &[2, 0, 0, 0, 0],
        &offset.to_be_bytes(),
        &[0xff; 4],
        &[0; 4],
    ]
    .concat()
}

impl Client {
    /// Commits an offset, in a transaction if there is a producer. Returns the error code.
    async fn commit_by_id(
        &mut self,
        producer: Option<&InitProducerIdResponse>,
        topic: Uuid,
        offset: i64,
    ) -> Result<i16> {
        let rest = memberless_offset(topic, offset);
        match producer {
            None => self.send_bytes(8, 10, true, &[text(GROUP), rest].concat()).await?,
            Some(it) => {
                let producer =
                    [&it.producer_id.0.to_be_bytes()[..], &it.producer_epoch.to_be_bytes()].concat();
                self.send_bytes(28, 6, true, &[text(ID), text(GROUP), producer, rest].concat()).await?;
            }
        }
        // Both responses have the same fields.
        let response = self.read::<OffsetCommitRequest>(10).await?;
        assert_eq!(response.topics[0].topic_id, topic);
        Ok(response.topics[0].partitions[0].error_code)
    }

    /// Fetches the stable offset of partition 0 of these topics, or all offsets. Returns each with its id and error code.
    async fn fetch_by_id(&mut self, topics: Option<&[Uuid]>) -> Result<Vec<(Uuid, i16, i64)>> {
        let mut list = vec![topics.map_or(0, |topics| topics.len() as u8 + 1)];
        for topic in topics.unwrap_or_default() {
            list.extend(topic.as_bytes().iter().chain(&[2, 0, 0, 0, 0, 0]));
        }
        self.send_bytes(9, 10, true, &[&[2][..], &text(GROUP), &[0], &[0xff; 4], &list, &[0, 1, 0]].concat())
            .await?;
        let topics = self.read::<OffsetFetchRequest>(10).await?.groups.remove(0).topics;
        Ok(topics
            .iter()
            .map(|it| (it.topic_id, it.partitions[0].error_code, it.partitions[0].committed_offset))
            .collect())
    }
}

/// A consumer committed its position in a deleted topic, and then skipped the first records of the new one.
#[tokio::test]
async fn an_offset_of_a_deleted_topic_is_not_stored_for_its_successor() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    let old = client.topic_metadata(TOPIC).await?.topic_id;
    client.call(5, &DeleteTopicsRequest::default().with_topic_names(vec![topic_name(TOPIC)])).await?;
    let new = client.create_topic(TOPIC, &[]).await?.topic_id;
    let producer = init_when_ready(&mut client).await?;
    for unknown in [old, Uuid::nil()] {
        for producer in [None, Some(&producer)] {
            assert_eq!(client.commit_by_id(producer, unknown, 5).await?, UNKNOWN_TOPIC_ID);
        }
        assert_eq!(
            client.fetch_by_id(Some(&[unknown, new])).await?,
            [(unknown, UNKNOWN_TOPIC_ID, -1), (new, 0, -1)]
        );
    }
    assert_eq!(client.commit_by_id(None, new, 6).await?, 0);
    assert_eq!(client.fetch_by_id(Some(&[new])).await?, [(new, 0, 6)]);
    assert_eq!(client.commit_by_id(Some(&producer), new, -2).await?, 0);
    assert_eq!(client.fetch_by_id(None).await?, [(new, 88, -1)], "the offset is unstable");
    assert_eq!(transaction_coordinator::commit(&mut client, &producer).await?, 0);
    wait_until("the marker", async || Ok(client.fetch_by_id(None).await? == [(new, 0, -2)])).await
}

//! WriteTxnMarkers, with which administrators abort hanging transactions. Coordinators send their markers over the brokers' own
//! connections.

use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{TopicName, WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use quire_handlers::hanging_transactions;
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::transaction::{TransactionErrorKind, TransactionNumber};
use quire_protocol::{ProducerEpoch, ProducerId};

use super::client::Client;
use super::errors::{self, RequestKind};
use super::partitions;

const TRANSACTION_COORDINATOR_FENCED: i16 = 52;

/// Handles the partitions one after another, because Kafka's tool names only one.
pub(super) async fn write(client: &Client, request: WriteTxnMarkersRequest) -> WriteTxnMarkersResponse {
    let is_authorized = hanging_transactions::authorize(&client.caller).is_ok();
    let mut markers = Vec::new();
    for marker in &request.markers {
        let mut topics = Vec::new();
        for topic in &marker.topics {
            let mut results = Vec::new();
            for index in &topic.partition_indexes {
                let error_code = match is_authorized {
                    true => abort(client, marker, &topic.name, *index).await.err().unwrap_or(errors::NONE),
                    false => errors::CLUSTER_AUTHORIZATION_FAILED,
                };
                let result = WritableTxnMarkerPartitionResult::default().with_partition_index(*index);
                results.push(result.with_error_code(error_code));
            }
            topics.push(
                WritableTxnMarkerTopicResult::default()
                    .with_name(topic.name.clone())
                    .with_partitions(results),
            );
        }
        markers.push(
            WritableTxnMarkerResult::default().with_producer_id(marker.producer_id).with_topics(topics),
        );
    }
    WriteTxnMarkersResponse::default().with_markers(markers)
}

/// Succeeds also if no transaction is open, as in Kafka.
async fn abort(
    client: &Client,
    marker: &WritableTxnMarker,
    topic: &TopicName,
    index: i32,
) -> Result<(), i16> {
    // Only a coordinator can know that a transaction is committed.
    let (false, Ok(id), Ok(epoch)) = (
        marker.transaction_result,
        u64::try_from(marker.producer_id.0),
        u16::try_from(marker.producer_epoch),
    ) else {
        return Err(errors::INVALID_REQUEST);
    };
    let producer = ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(epoch) };
    let (partition, _) = partitions::find_in_image(&client.caller.image(), topic, index)
        .map_err(|failure| failure.error_code)?;
    // DescribeProducers shows the last ended number as the coordinator epoch, and -1 before the first marker.
    let last_ended = TransactionNumber(marker.coordinator_epoch.try_into().unwrap_or(0));
    match hanging_transactions::abort(&client.caller, partition, producer, Some(last_ended)).await {
        Ok(_) => Ok(()),
        Err(error) if error.transaction == Some(TransactionErrorKind::InvalidState) => {
            Err(TRANSACTION_COORDINATOR_FENCED)
        }
        Err(error) => Err(errors::error_code(error.code, RequestKind::Produce)),
    }
}

//! TxnOffsetCommit.

use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestPartition;
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use quire_engine::controller::Image;
use quire_engine::group::CoordinatorError;
use quire_engine::group::request::{Commit, OffsetToCommit};
use quire_engine::transaction::request::{Enlistment, TransactionalProducer};
use quire_handlers::authorized::ToConsume;
use quire_handlers::groups::GroupAction;
use quire_handlers::transactional_offsets::{AuthorizedCommit, CommitError};
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::{ProducerEpoch, ProducerId, TopicId};

use super::classic_group::member_identity;
use super::client::Client;
use super::errors::{self, TransactionRequest};
use super::{offset_commit, partitions};

/// The first version that adds the group to the transaction, without AddOffsetsToTxn.
const ADDS_GROUP_VERSION: i16 = 5;
/// The first version whose clients handle GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH.
const CONSUMER_ERRORS_VERSION: i16 = 6;
/// The first version with topic ids.
const TOPIC_ID_VERSION: i16 = 6;

/// Stores offsets that take effect if the transaction commits, one result each.
pub(super) async fn commit(
    client: &Client,
    request: TxnOffsetCommitRequest,
    version: i16,
) -> TxnOffsetCommitResponse {
    // The error codes are in request order.
    let (mut codes, for_all) = match store(client, &request, version).await {
        Ok(codes) => (codes.into_iter(), errors::UNKNOWN_SERVER_ERROR),
        Err(error) => (Vec::new().into_iter(), error_code(error, version)),
    };
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(codes.next().unwrap_or(for_all))
        });
        TxnOffsetCommitResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_name(topic.name)
            .with_topic_id(topic.topic_id)
    });
    TxnOffsetCommitResponse::default().with_topics(topics.collect())
}

/// Returns each partition's error code. Fails without the permission for the transactional id or the group.
async fn store(
    client: &Client,
    request: &TxnOffsetCommitRequest,
    version: i16,
) -> Result<Vec<i16>, CommitError> {
    let group = request.group_id.as_str();
    let instance = request.group_instance_id.as_ref();
    let has_member =
        request.generation_id_or_member_epoch >= 0 || !request.member_id.is_empty() || instance.is_some();
    let mut commit = Commit {
        group: group.into(),
        sender: has_member.then(|| {
            member_identity(client, &request.member_id, request.generation_id_or_member_epoch, instance)
        }),
        offsets: Vec::new(),
        may_rewind: true,
        principal: client.caller.principal.as_str().into(),
    };
    // A negative id or epoch becomes one that no producer has.
    let producer = ProducerIdentity {
        id: ProducerId(request.producer_id.0 as u64),
        epoch: ProducerEpoch(request.producer_epoch as u16),
    };
    let sender =
        TransactionalProducer { transactional_id: request.transactional_id.as_str().into(), producer };
    let authorized =
        AuthorizedCommit::authorize(&client.caller, sender, GroupAction::of_transactional(&commit), group)?;

    let image = client.caller.image();
    let mut rejections = Vec::new();
    for topic in &request.topics {
        let id = (version >= TOPIC_ID_VERSION).then_some(topic.topic_id);
        let found =
            partitions::authorize_either::<ToConsume>(client, &topic.name, id).map(|topic| topic.id());
        for partition in &topic.partitions {
            let checked = found.and_then(|topic| to_offset(&image, topic, partition));
            rejections.push(checked.as_ref().err().copied());
            commit.offsets.extend(checked);
        }
    }
    let enlistment = if version >= ADDS_GROUP_VERSION { Enlistment::Add } else { Enlistment::Verify };
    let outcomes = if commit.offsets.is_empty() {
        Ok(Vec::new())
    } else if client.check_coordinator_known(group).is_err() {
        Err(errors::NOT_COORDINATOR)
    } else {
        authorized.send(enlistment, commit).await.map_err(|error| error_code(error, version))
    };
    let for_all = outcomes.as_ref().err().copied().unwrap_or(errors::UNKNOWN_SERVER_ERROR);
    let mut sent = outcomes.into_iter().flatten().map(|(_, outcome)| offset_commit::error_code(outcome));
    Ok(rejections.into_iter().map(|rejection| rejection.or_else(|| sent.next()).unwrap_or(for_all)).collect())
}

fn to_offset(
    image: &Image,
    topic: TopicId,
    request: &TxnOffsetCommitRequestPartition,
) -> Result<OffsetToCommit, i16> {
    let plain = OffsetCommitRequestPartition::default()
        .with_partition_index(request.partition_index)
        .with_committed_offset(request.committed_offset)
        .with_committed_leader_epoch(request.committed_leader_epoch)
        .with_committed_metadata(request.committed_metadata.clone());
    offset_commit::to_offset_commit(image, topic, &plain)
}

fn error_code(error: CommitError, version: i16) -> i16 {
    let request = TransactionRequest::TxnOffsetCommit(version);
    match error {
        CommitError::Transaction(error) => request.error_code(&error),
        CommitError::GroupNotAuthorized(_) => errors::GROUP_AUTHORIZATION_FAILED,
        CommitError::Group(error) if error.transaction_kind().is_some() => request.error_code(&error.into()),
        // Older producers know only the classic protocol's code for a member that is behind.
        CommitError::Group(
            CoordinatorError::UnknownGroup { .. } | CoordinatorError::StaleConsumerEpoch { .. },
        ) if version < CONSUMER_ERRORS_VERSION => errors::ILLEGAL_GENERATION,
        CommitError::Group(error) => errors::group_error_code(&error),
    }
}

//! DescribeTransactions and ListTransactions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_protocol::messages::describe_transactions_response::{
    TopicData, TransactionState as DescribedTransaction,
};
use kafka_protocol::messages::list_transactions_response::TransactionState as ListedTransaction;
use kafka_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ListTransactionsRequest,
    ListTransactionsResponse, TopicName, TransactionalId,
};
use quire_engine::controller::image::acls::Resource;
use quire_engine::transaction::request::{
    Participant, TransactionDescription, TransactionFilter, TransactionState,
};
use quire_handlers::describe::is_permitted;
use quire_handlers::{groups, topic_pattern, transactions};
use quire_protocol::acl::Operation;
use quire_protocol::{CollectBTree, ProducerId, limits};
use quire_shard::error::RequestError;

use crate::client::Client;
use crate::errors::{self, TransactionRequest};
use crate::metadata::str_bytes;

const INVALID_REGULAR_EXPRESSION: i16 = 128;

/// The names of Kafka's states. A filter may have the last two, in which no transactional id is ever shown.
const STATES: [(&str, Option<TransactionState>); 8] = [
    ("Empty", Some(TransactionState::Empty)),
    ("Ongoing", Some(TransactionState::Ongoing)),
    ("PrepareCommit", Some(TransactionState::PrepareCommit)),
    ("PrepareAbort", Some(TransactionState::PrepareAbort)),
    ("CompleteCommit", Some(TransactionState::CompleteCommit)),
    ("CompleteAbort", Some(TransactionState::CompleteAbort)),
    ("PrepareEpochFence", None),
    ("Dead", None),
];

/// Handles DescribeTransactions, with one result for each distinct transactional id.
pub(crate) async fn describe(
    client: &Client,
    mut request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut seen = BTreeSet::new();
    request.transactional_ids.retain(|id| seen.insert(id.clone()));
    let mut results = Vec::new();
    let mut participants = 0;
    for id in request.transactional_ids {
        let described = match participants < limits::KAFKA_DESCRIBED_PARTICIPANTS_MAX {
            true => describe_id(client, &id)
                .await
                .map_err(|error| TransactionRequest::Describe.error_code(&error)),
            false => Err(errors::POLICY_VIOLATION),
        };
        let result = match described {
            Ok(description) => {
                participants += description.participants.len();
                encode_description(client, &description)
            }
            Err(error_code) => DescribedTransaction::default().with_error_code(error_code),
        };
        results.push(result.with_transactional_id(id));
    }
    DescribeTransactionsResponse::default().with_transaction_states(results)
}

/// Lists the transactional ids that this broker coordinates.
pub(crate) async fn list(client: &Client, request: ListTransactionsRequest) -> ListTransactionsResponse {
    let mut names = request.state_filters.iter().collect_set();
    let mut states = Vec::new();
    names.retain(|name| {
        let known = STATES.iter().find(|(known, _)| *known == name.as_str());
        states.extend(known.and_then(|(_, state)| *state));
        known.is_none()
    });
    let response =
        ListTransactionsResponse::default().with_unknown_state_filters(names.into_iter().cloned().collect());
    if states.is_empty() && !request.state_filters.is_empty() {
        return response;
    }
    let filter = TransactionFilter {
        states,
        producers: request.producer_id_filters.iter().map(|id| ProducerId(id.0 as u64)).collect_set(),
        older_than: request.duration_filter.try_into().ok().map(Duration::from_millis),
    };
    match list_matching(client, filter, request.transactional_id_pattern.as_deref().unwrap_or_default()).await
    {
        Ok(listed) => response.with_transaction_states(listed.iter().map(encode_listing).collect()),
        Err(error_code) => response.with_error_code(error_code),
    }
}

async fn describe_id(
    client: &Client,
    transactional_id: &str,
) -> Result<TransactionDescription, RequestError> {
    client.check_transaction_coordinator_known(transactional_id)?;
    transactions::describe(&client.caller, transactional_id).await
}

/// An empty pattern matches every id. Fails with Kafka's error code.
async fn list_matching(
    client: &Client,
    filter: TransactionFilter,
    pattern: &str,
) -> Result<Vec<TransactionDescription>, i16> {
    let listed = transactions::list(&client.caller, filter).await.map_err(|error| {
        match TransactionRequest::Describe.error_code(&error) {
            // Admin clients ask every broker, and do not expect this code.
            errors::NOT_COORDINATOR => errors::COORDINATOR_LOAD_IN_PROGRESS,
            error_code => error_code,
        }
    })?;
    if pattern.is_empty() {
        return Ok(listed);
    }
    topic_pattern::select_matching(&client.caller, pattern, listed, |one| &one.transactional_id)
        .await
        .map_err(|_| INVALID_REGULAR_EXPRESSION)
}

/// A group is shown as its partition of the offsets topic, as in Kafka.
fn encode_description(client: &Client, description: &TransactionDescription) -> DescribedTransaction {
    let image = client.caller.image();
    let mut topics = BTreeMap::<&str, BTreeSet<i32>>::new();
    for participant in &description.participants {
        let id = match participant {
            Participant::Partition(id) => Some(*id),
            Participant::Group(group) => groups::partition_of(&client.caller, group).ok(),
        };
        if let Some(id) = id
            && let Some(topic) = image.topic(id.topic)
        {
            topics.entry(&topic.name).or_default().insert(id.partition.0 as i32);
        }
    }
    topics.retain(|name, _| is_permitted(&client.caller, &image, Operation::Describe, Resource::Topic(name)));
    let topics = topics.into_iter().map(|(name, indexes)| {
        TopicData::default().with_topic(TopicName(str_bytes(name))).with_partitions(Vec::from_iter(indexes))
    });
    DescribedTransaction::default()
        .with_transaction_state(state_name(description.state).into())
        .with_transaction_timeout_ms(description.timeout.as_millis() as i32)
        .with_transaction_start_time_ms(description.started_at.map_or(-1, |at| at.0))
        .with_producer_id((description.producer.id.0 as i64).into())
        .with_producer_epoch(description.producer.epoch.0 as i16)
        .with_topics(topics.collect())
}

fn encode_listing(description: &TransactionDescription) -> ListedTransaction {
    ListedTransaction::default()
        .with_transactional_id(TransactionalId(str_bytes(&description.transactional_id)))
        .with_producer_id((description.producer.id.0 as i64).into())
        .with_transaction_state(state_name(description.state).into())
}

fn state_name(state: TransactionState) -> &'static str {
    STATES.iter().find(|(_, named)| *named == Some(state)).expect("every state has a name").0
}

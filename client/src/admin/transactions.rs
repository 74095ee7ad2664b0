//! Lists, describes and aborts transactions.

use std::fmt;
use std::time::Duration;

use futures_util::future::join_all;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{BrokerId, PartitionIndex, TRANSACTIONS_TOPIC, Timestamp};

use super::each_broker::with_broker_timeout;
use super::{Admin, OpenTransaction, unexpected_response};
use crate::error::Error;
use crate::group::coordinator::{Coordinator, wrong_response_error};

/// The state of a transactional id, by Kafka's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TransactionState {
    /// The producer has not begun a transaction since it started.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// The commit is decided, and its markers are being written.
    PrepareCommit,
    /// The abort is decided, and its markers are being written.
    PrepareAbort,
    /// The last transaction was committed.
    CompleteCommit,
    /// The last transaction was aborted.
    CompleteAbort,
}

/// Selects transactional ids. The default selects all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TransactionFilter {
    states: Vec<TransactionState>,
    producers: Vec<u64>,
    older_than: Option<Duration>,
}

/// The result of [`Admin::list_transactions`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transactions {
    /// The descriptions, without partitions and groups, ordered by transactional id.
    pub transactions: Vec<TransactionDescription>,
    /// Why transactional ids may be missing.
    pub unknown: Vec<String>,
}

/// A transactional id, and its open or last transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// The transactional id.
    pub transactional_id: String,
    /// The current producer id.
    pub producer_id: u64,
    /// The current producer epoch.
    pub producer_epoch: u32,
    /// The principal that started the producer.
    pub principal: String,
    /// The state.
    pub state: TransactionState,
    /// How long a transaction may stay open.
    pub timeout: Duration,
    /// When the open or last transaction began.
    pub started_at: Option<Timestamp>,
    /// How long ago it began, by the coordinator's clock.
    pub age: Option<Duration>,
    /// The topics and partitions of the transaction that is open or being ended, as far as the user may describe them.
    pub partitions: Vec<(String, PartitionIndex)>,
    /// The groups whose offsets that transaction commits.
    pub groups: Vec<String>,
    /// The coordinator.
    pub coordinator: BrokerId,
    /// The markers that a decided transaction waits for, by reason: at most 1,000, as far as the user may describe their topics and
    /// groups.
    pub missing_markers: Vec<MissingMarkers>,
}

/// Partitions and groups that do not have a transaction's marker yet, for one reason. The coordinator keeps retrying.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingMarkers {
    /// The topics and partitions.
    pub partitions: Vec<(String, PartitionIndex)>,
    /// The groups.
    pub groups: Vec<String>,
    /// Why the last attempt failed; `None` until the first attempt has a result.
    pub reason: Option<String>,
}

impl TransactionState {
    /// Every state.
    pub const ALL: &[TransactionState] = &[
        TransactionState::Empty,
        TransactionState::Ongoing,
        TransactionState::PrepareCommit,
        TransactionState::PrepareAbort,
        TransactionState::CompleteCommit,
        TransactionState::CompleteAbort,
    ];

    /// Returns the name that the command line uses, such as `prepare-commit`.
    pub fn name(self) -> &'static str {
        match self {
            TransactionState::Empty => "empty",
            TransactionState::Ongoing => "ongoing",
            TransactionState::PrepareCommit => "prepare-commit",
            TransactionState::PrepareAbort => "prepare-abort",
            TransactionState::CompleteCommit => "complete-commit",
            TransactionState::CompleteAbort => "complete-abort",
        }
    }

    fn encode(self) -> i32 {
        i32::from(match self {
            TransactionState::Empty => control::TransactionState::Empty,
            TransactionState::Ongoing => control::TransactionState::Ongoing,
            TransactionState::PrepareCommit => control::TransactionState::PrepareCommit,
            TransactionState::PrepareAbort => control::TransactionState::PrepareAbort,
            TransactionState::CompleteCommit => control::TransactionState::CompleteCommit,
            TransactionState::CompleteAbort => control::TransactionState::CompleteAbort,
        })
    }
}

impl fmt::Display for TransactionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl TransactionFilter {
    /// Only ids in one of these states.
    #[must_use]
    pub fn states(mut self, states: impl IntoIterator<Item = TransactionState>) -> TransactionFilter {
        self.states = states.into_iter().collect();
        self
    }

    /// Only ids with one of these producer ids.
    #[must_use]
    pub fn producer_ids(mut self, producers: impl IntoIterator<Item = u64>) -> TransactionFilter {
        self.producers = producers.into_iter().collect();
        self
    }

    /// Only ids whose transaction began longer ago than this.
    #[must_use]
    pub fn older_than(mut self, age: Duration) -> TransactionFilter {
        self.older_than = Some(age);
        self
    }
}

impl Admin {
    /// Lists the transactional ids that the user may describe. It does not enable transactions in the cluster.
    ///
    /// # Errors
    /// If no broker is reachable.
    pub async fn list_transactions(&self, filter: &TransactionFilter) -> Result<Transactions, Error> {
        let request = control::ListTransactionsRequest {
            states: filter.states.iter().map(|state| state.encode()).collect(),
            producer_ids: filter.producers.clone(),
            older_than_ms: filter.older_than.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
        };
        let mut all = Transactions::default();
        let brokers = self.list_coordinators(TRANSACTIONS_TOPIC, &mut all.unknown).await?;
        let asked: Vec<_> =
            brokers.iter().map(|broker| self.list_transactions_at(*broker, request.clone())).collect();
        for (broker, listed) in brokers.iter().zip(join_all(asked).await) {
            match listed {
                Ok(listed) => all.transactions.extend(listed),
                Err(error) => all.unknown.push(format!("broker {broker}: {error}")),
            }
        }
        all.transactions.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
        // Two brokers may report an id while its coordinator changes.
        all.transactions.dedup_by(|a, b| a.transactional_id == b.transactional_id);
        Ok(all)
    }

    /// Describes a transactional id.
    ///
    /// # Errors
    /// If the id is unknown, the user may not describe it, or its coordinator does not respond.
    pub async fn describe_transaction(
        &self,
        transactional_id: &str,
    ) -> Result<TransactionDescription, Error> {
        let request = control::DescribeTransactionRequest { transactional_id: transactional_id.to_owned() };
        let (what, body) = ("describe transaction", request::Body::DescribeTransaction(request));
        match self.ask_transaction_coordinator(transactional_id, what, body).await? {
            response::Body::DescribeTransaction(description) => decode_description(description),
            _ => Err(wrong_response_error(what)),
        }
    }

    /// Aborts the open transaction of a transactional id, and fences its producer.
    ///
    /// # Errors
    /// If the id is unknown, it has no open transaction, the user may not write with it, or its coordinator does not respond.
    pub async fn abort_transaction(&self, transactional_id: &str) -> Result<(), Error> {
        let request = control::AbortTransactionRequest { transactional_id: transactional_id.to_owned() };
        let (what, body) = ("abort transaction", request::Body::AbortTransaction(request));
        match self.ask_transaction_coordinator(transactional_id, what, body).await? {
            response::Body::AbortTransaction(_) => Ok(()),
            _ => Err(wrong_response_error(what)),
        }
    }

    /// Aborts a transaction from [`Admin::open_transactions`] in its partition only, and returns whether it was still open. This is for
    /// a transaction that its coordinator has ended or forgotten. **It tears any other**, whose remaining partitions may commit.
    ///
    /// # Errors
    /// If the user is not an administrator, the producer has a later epoch by now, or the partition's leader does not respond.
    pub async fn abort_hanging_transaction(
        &self,
        topic: &str,
        open: &OpenTransaction,
    ) -> Result<bool, Error> {
        let (what, metadata) = ("abort hanging transaction", self.client.metadata());
        let topic = metadata.refresh(&*metadata.topic(topic).await?).await?;
        let connection = metadata.leader(&topic, open.partition).await?;
        let body = request::Body::AbortHangingTransaction(control::AbortHangingTransactionRequest {
            topic_id: topic.id.as_bytes().to_vec(),
            partition: open.partition.0,
            producer: Some(control::TransactionProducer { id: open.producer_id, epoch: open.producer_epoch }),
        });
        match connection.rpc(what, body).await? {
            response::Body::AbortHangingTransaction(response) => Ok(response.was_open),
            _ => Err(unexpected_response(&connection, what)),
        }
    }

    async fn ask_transaction_coordinator(
        &self,
        transactional_id: &str,
        what: &'static str,
        body: request::Body,
    ) -> Result<response::Body, Error> {
        let coordinator =
            Coordinator::of_transactional_id(self.client.clone(), transactional_id.to_owned(), false);
        coordinator.send_with_retries(self.client.brokers().config().request_timeout, what, body).await
    }

    async fn list_transactions_at(
        &self,
        broker: BrokerId,
        request: control::ListTransactionsRequest,
    ) -> Result<Vec<TransactionDescription>, Error> {
        let (what, metadata) = ("list transactions", self.client.metadata());
        let sent = async {
            metadata.broker(broker).await?.rpc(what, request::Body::ListTransactions(request)).await
        };
        let timed_out = |after| Error::TimedOut { address: "it".to_owned(), what, after };
        let response = with_broker_timeout(metadata, broker, sent).await.map_err(timed_out)?;
        match response? {
            response::Body::ListTransactions(listed) => {
                listed.transactions.into_iter().map(decode_description).collect()
            }
            _ => Err(wrong_response_error(what)),
        }
    }
}

fn decode_description(description: control::TransactionDescription) -> Result<TransactionDescription, Error> {
    let malformed = || wrong_response_error("describe transaction");
    let producer = description.producer.ok_or_else(malformed)?;
    let state = TransactionState::ALL.iter().find(|state| state.encode() == description.state);
    let missing_markers = description.missing_markers.into_iter().map(|missing| MissingMarkers {
        partitions: decode_partitions(&missing.partitions),
        groups: missing.groups,
        reason: missing.reason,
    });
    Ok(TransactionDescription {
        transactional_id: description.transactional_id,
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        principal: description.principal,
        state: *state.ok_or_else(malformed)?,
        timeout: Duration::from_millis(description.timeout_ms.into()),
        started_at: description.started_at.map(Timestamp),
        age: description.age_ms.map(Duration::from_millis),
        partitions: decode_partitions(&description.partitions),
        groups: description.groups,
        coordinator: BrokerId(description.broker_id),
        missing_markers: missing_markers.collect(),
    })
}

fn decode_partitions(topics: &[control::TopicPartitions]) -> Vec<(String, PartitionIndex)> {
    let partitions = topics.iter().flat_map(|entry| {
        entry.partitions.iter().map(|partition| (entry.topic.clone(), PartitionIndex(*partition)))
    });
    let mut partitions: Vec<_> = partitions.collect();
    partitions.sort();
    partitions
}

//! The requests to a transaction coordinator, and their responses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::batch::{Marker, ProducerIdentity};
use quire_protocol::cut::TransactionLinks;
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{ProducerId, Timestamp, TopicPartition};

use crate::restore_point::PointId;

/// A partition or group that gets a marker when the transaction ends.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Participant {
    /// A partition that the transaction writes to.
    Partition(TopicPartition),
    /// A group whose offsets the transaction commits.
    Group(Arc<str>),
}

/// Which of Kafka's transaction protocols a request follows. Native clients follow the second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionProtocol {
    /// KIP-98: the client adds participants, and keeps its epoch across transactions.
    V1,
    /// KIP-890: brokers add participants, and the end of each transaction raises the epoch.
    V2,
}

/// A producer that acts for a transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionalProducer {
    pub transactional_id: Arc<str>,
    /// The producer id and epoch that the client has.
    pub producer: ProducerIdentity,
}

/// Whether a request may add participants to a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Enlistment {
    /// Adds them, and begins a transaction if none is open.
    Add,
    /// Fails unless the open transaction has all of them.
    Verify,
}

/// A request to a transaction coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Gives the transactional id to a new producer, and aborts its open transaction. The response is [`Response::Producer`].
    Init {
        transactional_id: Arc<str>,
        /// How long each transaction may stay open.
        timeout: Duration,
        /// The identity of a producer that asks for its own next epoch.
        previous: Option<ProducerIdentity>,
        /// An unused producer id, in case one is needed.
        spare: ProducerId,
        /// The principal that sends the request.
        principal: Arc<str>,
    },
    /// Adds or verifies participants. The response is [`Response::Enlisted`].
    Enlist {
        sender: TransactionalProducer,
        participants: Vec<Participant>,
        /// Whether they may be added.
        enlistment: Enlistment,
    },
    /// Commits or aborts. The response is [`Response::Producer`], with the identity for the next transaction.
    End {
        sender: TransactionalProducer,
        /// Whether to commit or abort.
        outcome: TransactionOutcome,
        /// The protocol of the request.
        protocol: TransactionProtocol,
        /// An unused producer id, in case the epochs are used up.
        spare: ProducerId,
    },
    /// Aborts the open transaction for an operator, and fences its producer. The response is [`Response::Done`].
    Abort { transactional_id: Arc<str> },
    /// Times out the open transaction of a producer whose group has removed it as dead, if that transaction has this identity or is the
    /// producer's next one. Only the broker sends it. The response is [`Response::Done`].
    Abandon(TransactionalProducer),
    /// Describes a transactional id. The response is [`Response::Transactions`], with one element.
    Describe { transactional_id: Arc<str> },
    /// Lists transactional ids, without their participants. The response is [`Response::Transactions`].
    List(TransactionFilter),
    /// Holds back the markers of new commits for a point. The response is [`Response::Done`], once earlier commits have all their markers.
    /// It does not wait for markers that have failed: the release reports their participants.
    HoldCommits(PointId),
    /// Ends the hold, and fails unless it has lasted until now. The response is [`Response::Links`].
    ReleaseCommits(PointId),
    /// Reports on markers that the coordinator has asked for. The response is [`Response::Done`].
    MarkerResult {
        /// The markers, for any of the participants.
        markers: Markers,
        /// The result for all of them.
        result: MarkerOutcome,
    },
}

/// The marker of one transaction, for some of its participants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Markers {
    pub transactional_id: Arc<str>,
    pub marker: Marker,
    pub participants: Vec<Participant>,
}

/// `Ok` if a marker is committed. Otherwise the reason, for operators; the marker may be committed all the same.
pub type MarkerOutcome = Result<MarkerStatus, Arc<str>>;

/// The state of a participant that needs a marker no longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkerStatus {
    /// The participant has the marker.
    Written,
    /// The partition has a later transaction or epoch of the producer.
    Superseded,
}

/// Selects transactional ids. The default selects all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TransactionFilter {
    /// Only ids in these states; empty: in any.
    pub states: Vec<TransactionState>,
    /// Only ids with these producer ids; empty: with any.
    pub producers: BTreeSet<ProducerId>,
    /// Only ids whose transaction began longer ago than this.
    pub older_than: Option<Duration>,
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The producer's identity from now on.
    Producer(ProducerIdentity),
    /// The number of the open transaction, which durably has the participants.
    Enlisted(TransactionNumber),
    /// Descriptions, sorted by transactional id.
    Transactions(Vec<TransactionDescription>),
    /// The topics and groups that share transactions.
    Links(TransactionLinks),
    /// The request was carried out.
    Done,
}

/// The state of a transactional id, by Kafka's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionState {
    /// The producer has not begun a transaction since it was initialized.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// The commit is decided, and markers are being written.
    PrepareCommit,
    /// The abort is decided, and markers are being written.
    PrepareAbort,
    /// The last transaction was committed.
    CompleteCommit,
    /// The last transaction was aborted.
    CompleteAbort,
}

/// A transactional id as operators see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionDescription {
    pub transactional_id: Arc<str>,
    /// The current producer id and epoch.
    pub producer: ProducerIdentity,
    /// The principal that initialized the producer.
    pub principal: Arc<str>,
    pub state: TransactionState,
    /// How long a transaction may stay open.
    pub timeout: Duration,
    /// When the open or last transaction began.
    pub started_at: Option<Timestamp>,
    /// The participants of the transaction that is open or being ended.
    pub participants: Vec<Participant>,
    /// The participants whose marker is not known to be committed, each with the reason of its last failure.
    pub missing_markers: BTreeMap<Participant, Option<Arc<str>>>,
}

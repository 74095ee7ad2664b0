//! Maps our errors to Kafka's error codes.
//!
//! Clients decide by the code whether to retry, and expect only a short list of codes in each kind of
//! response. `errors/tests.rs` has these lists.

mod share;
mod transactions;

use std::collections::BTreeMap;

use kafka_protocol::protocol::StrBytes;
use quire_engine::group::CoordinatorError;
use quire_protocol::ErrorCode;

pub(super) use self::transactions::TransactionRequest;
use quire_shard::error::RequestError;

use quire_handlers::authorized::TopicDenial;

pub(super) const NONE: i16 = 0;
pub(super) const UNKNOWN_SERVER_ERROR: i16 = -1;
pub(super) const OFFSET_OUT_OF_RANGE: i16 = 1;
const CORRUPT_MESSAGE: i16 = 2;
pub(super) const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
pub(super) const LEADER_NOT_AVAILABLE: i16 = 5;
pub(super) const NOT_LEADER_OR_FOLLOWER: i16 = 6;
pub(super) const REQUEST_TIMED_OUT: i16 = 7;
pub(super) const OFFSET_METADATA_TOO_LARGE: i16 = 12;
pub(super) const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
pub(super) const COORDINATOR_NOT_AVAILABLE: i16 = 15;
pub(super) const NOT_COORDINATOR: i16 = 16;
pub(super) const INVALID_TOPIC: i16 = 17;
const NOT_ENOUGH_REPLICAS: i16 = 19;
pub(super) const ILLEGAL_GENERATION: i16 = 22;
pub(super) const INVALID_GROUP_ID: i16 = 24;
pub(super) const UNKNOWN_MEMBER_ID: i16 = 25;
pub(super) const INVALID_COMMIT_OFFSET_SIZE: i16 = 28;
pub(super) const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
pub(super) const GROUP_AUTHORIZATION_FAILED: i16 = 30;
pub(super) const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;
pub(super) const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
pub(super) const ILLEGAL_SASL_STATE: i16 = 34;
pub(super) const UNSUPPORTED_VERSION: i16 = 35;
pub(super) const INVALID_PARTITIONS: i16 = 37;
pub(super) const INVALID_REPLICATION_FACTOR: i16 = 38;
pub(super) const INVALID_REPLICA_ASSIGNMENT: i16 = 39;
pub(super) const INVALID_CONFIG: i16 = 40;
const NOT_CONTROLLER: i16 = 41;
pub(super) const INVALID_REQUEST: i16 = 42;
pub(super) const POLICY_VIOLATION: i16 = 44;
pub(super) const INVALID_TXN_STATE: i16 = 48;
pub(super) const KAFKA_STORAGE_ERROR: i16 = 56;
pub(super) const SASL_AUTHENTICATION_FAILED: i16 = 58;
pub(super) const NON_EMPTY_GROUP: i16 = 68;
pub(super) const GROUP_ID_NOT_FOUND: i16 = 69;
pub(super) const LISTENER_NOT_FOUND: i16 = 72;
pub(super) const FENCED_LEADER_EPOCH: i16 = 74;
pub(super) const UNKNOWN_LEADER_EPOCH: i16 = 75;
pub(super) const UNSUPPORTED_COMPRESSION_TYPE: i16 = 76;
pub(super) const OFFSET_NOT_AVAILABLE: i16 = 78;
pub(super) const MEMBER_ID_REQUIRED: i16 = 79;
pub(super) const PREFERRED_LEADER_NOT_AVAILABLE: i16 = 80;
pub(super) const ELIGIBLE_LEADERS_NOT_AVAILABLE: i16 = 83;
pub(super) const ELECTION_NOT_NEEDED: i16 = 84;
pub(super) const NO_REASSIGNMENT_IN_PROGRESS: i16 = 85;
pub(super) const UNSTABLE_OFFSET_COMMIT: i16 = 88;
pub(super) const UNKNOWN_TOPIC_ID: i16 = 100;
const STALE_MEMBER_EPOCH: i16 = 113;
pub(super) const SHARE_SESSION_NOT_FOUND: i16 = 122;
pub(super) const INVALID_SHARE_SESSION_EPOCH: i16 = 123;
pub(super) const SHARE_SESSION_LIMIT_REACHED: i16 = 133;

/// The kind of request that failed. Kafka's error code can depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestKind {
    Produce,
    Fetch,
    /// ListOffsets.
    Offsets,
    DeleteRecords,
    /// Creating, altering or deleting a topic.
    Topic,
    /// Automatic topic creation by a Metadata request.
    Metadata,
    /// FindCoordinator.
    Coordinator,
    /// A request to a group's coordinator.
    Group,
    /// InitProducerId.
    ProducerId,
}

/// The error for one topic or resource of a request.
#[derive(Debug, Clone)]
pub(super) struct Failure {
    pub(super) error_code: i16,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn new(error_code: i16, message: impl Into<String>) -> Failure {
        Failure { error_code, message: message.into() }
    }

    /// Converts the error of a request that needs a permission on the cluster.
    pub(super) fn of_cluster(error: RequestError) -> Failure {
        match error.code {
            ErrorCode::NotAuthorized => Failure::new(CLUSTER_AUTHORIZATION_FAILED, error.message),
            _ => error.into(),
        }
    }

    /// Returns the error code and error message of a response.
    pub(super) fn code_and_message(failure: Option<Failure>) -> (i16, Option<StrBytes>) {
        failure.map_or((NONE, None), |failure| {
            (failure.error_code, Some(StrBytes::from_string(failure.message)))
        })
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Failure {
        Failure::new(error_code(error.code, RequestKind::Topic), error.message)
    }
}

/// The outcome of a whole request, which each of its results repeats.
pub(super) struct SharedFailure(pub(super) Option<Failure>);

impl SharedFailure {
    /// Only the first result gets the message, or a request of short elements would cause a long response.
    pub(super) fn code_and_message(&mut self) -> (i16, Option<StrBytes>) {
        let Some(Failure { error_code, message }) = &mut self.0 else { return (NONE, None) };
        (*error_code, Some(std::mem::take(message)).filter(|text| !text.is_empty()).map(Into::into))
    }
}

/// Pairs each change with its key, in request order. A key that occurs more than once yields one error.
pub(super) fn reject_duplicates<T, K: Ord>(
    changes: Vec<T>,
    key: impl Fn(&T) -> K,
) -> Vec<(K, Result<T, Failure>)> {
    let mut counts = BTreeMap::<K, usize>::new();
    changes.iter().for_each(|change| *counts.entry(key(change)).or_default() += 1);
    let checked = changes.into_iter().filter_map(|change| match counts.remove_entry(&key(&change))? {
        (key, 1) => Some((key, Ok(change))),
        (key, _) => Some((key, Err(Failure::new(INVALID_REQUEST, "the request has a name twice")))),
    });
    checked.collect()
}

pub(super) fn denial_code(denial: TopicDenial) -> i16 {
    match denial {
        TopicDenial::UnknownId => UNKNOWN_TOPIC_ID,
        TopicDenial::NotAuthorized => TOPIC_AUTHORIZATION_FAILED,
        TopicDenial::UnknownName => UNKNOWN_TOPIC_OR_PARTITION,
        TopicDenial::Internal => INVALID_TOPIC,
    }
}

pub(super) fn error_code(code: ErrorCode, kind: RequestKind) -> i16 {
    match code {
        ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode::OffsetOutOfRange => OFFSET_OUT_OF_RANGE,
        ErrorCode::RecordTooLarge => 10,
        ErrorCode::CorruptBatch => CORRUPT_MESSAGE,
        ErrorCode::InvalidBatch => 87,
        // Consumers report this code to the application. They would silently retry any other.
        ErrorCode::CorruptLog if kind == RequestKind::Fetch => CORRUPT_MESSAGE,
        ErrorCode::CorruptLog
        | ErrorCode::MemoryFull
        | ErrorCode::DiskFull
        | ErrorCode::StorageFailed
        | ErrorCode::TimedOut
        | ErrorCode::LeadershipLost
        | ErrorCode::NotLeader
        | ErrorCode::FencedLeaderEpoch
        | ErrorCode::ShuttingDown
        | ErrorCode::Unavailable
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::FencedBrokerEpoch
        | ErrorCode::PartitionChanged
        | ErrorCode::IneligibleReplica
        | ErrorCode::NotCoordinator
        | ErrorCode::CoordinatorLoading => retriable_code(code, kind),
        // The internal topic cannot be created until brokers are back or have capacity.
        ErrorCode::InvalidReplicaCount | ErrorCode::LimitExceeded if kind == RequestKind::Coordinator => {
            retriable_code(code, kind)
        }
        // This broker's registration has not reached the controller. Other brokers can assign ids too.
        ErrorCode::UnknownBroker if kind == RequestKind::ProducerId => retriable_code(code, kind),
        // The topic is compacted, or a mirror.
        ErrorCode::NotPossible if matches!(kind, RequestKind::DeleteRecords | RequestKind::Produce) => {
            POLICY_VIOLATION
        }
        // The handlers validate only the group id.
        ErrorCode::InvalidRequest if matches!(kind, RequestKind::Coordinator | RequestKind::Group) => {
            INVALID_GROUP_ID
        }
        ErrorCode::TopicAlreadyExists => 36,
        ErrorCode::InvalidTopicName => INVALID_TOPIC,
        ErrorCode::InvalidConfig => INVALID_CONFIG,
        ErrorCode::InvalidRequest | ErrorCode::NotPossible | ErrorCode::UnknownBroker => INVALID_REQUEST,
        ErrorCode::UnsupportedVersion => UNSUPPORTED_VERSION,
        ErrorCode::NotAuthorized => match kind {
            RequestKind::Coordinator | RequestKind::Group => GROUP_AUTHORIZATION_FAILED,
            RequestKind::ProducerId => CLUSTER_AUTHORIZATION_FAILED,
            _ => TOPIC_AUTHORIZATION_FAILED,
        },
        ErrorCode::LimitExceeded if kind == RequestKind::Group => 81,
        ErrorCode::LimitExceeded => POLICY_VIOLATION,
        ErrorCode::Internal => UNKNOWN_SERVER_ERROR,
        ErrorCode::InvalidPartitionCount => INVALID_PARTITIONS,
        ErrorCode::InvalidReplicaCount => INVALID_REPLICATION_FACTOR,
        // Clients treat 46 (duplicate sequence) as success. But an unknown producer may have started in
        // mid-sequence: its earlier batches are not tracked, and may be in no log.
        ErrorCode::OutOfOrderSequence | ErrorCode::DuplicateSequence => 45,
        ErrorCode::UnknownProducerId => 59,
        ErrorCode::FencedProducerEpoch => 47,
        ErrorCode::UnknownGroup => GROUP_ID_NOT_FOUND,
        ErrorCode::UnknownMember => UNKNOWN_MEMBER_ID,
        ErrorCode::FencedMemberEpoch | ErrorCode::StaleMemberEpoch => ILLEGAL_GENERATION,
        ErrorCode::GroupNotEmpty => NON_EMPTY_GROUP,
        ErrorCode::InstanceInUse => 82,
        ErrorCode::OffsetGoesBack => INVALID_REQUEST,
    }
}

/// Returns a code that makes clients retry the request.
fn retriable_code(code: ErrorCode, kind: RequestKind) -> i16 {
    let is_storage = matches!(code, ErrorCode::DiskFull | ErrorCode::StorageFailed | ErrorCode::CorruptLog);
    match (kind, code) {
        // The request may have taken effect. Clients treat every other code as "not done".
        (RequestKind::Produce | RequestKind::Topic, _) if code.is_outcome_unknown() => REQUEST_TIMED_OUT,
        (RequestKind::Produce, ErrorCode::MemoryFull) | (RequestKind::DeleteRecords, ErrorCode::TimedOut) => {
            REQUEST_TIMED_OUT
        }
        (RequestKind::Produce, ErrorCode::NotEnoughReplicas) => NOT_ENOUGH_REPLICAS,
        (RequestKind::Fetch | RequestKind::Offsets, ErrorCode::FencedLeaderEpoch) => FENCED_LEADER_EPOCH,
        (RequestKind::Offsets, ErrorCode::Unavailable) => OFFSET_NOT_AVAILABLE,
        (
            RequestKind::Produce | RequestKind::Fetch | RequestKind::Offsets | RequestKind::DeleteRecords,
            _,
        ) => match is_storage {
            true => KAFKA_STORAGE_ERROR,
            false => NOT_LEADER_OR_FOLLOWER,
        },
        (RequestKind::Topic, _) => NOT_CONTROLLER,
        (RequestKind::Metadata, _) => LEADER_NOT_AVAILABLE,
        (RequestKind::Group, ErrorCode::CoordinatorLoading) | (RequestKind::ProducerId, _) => {
            COORDINATOR_LOAD_IN_PROGRESS
        }
        (RequestKind::Group, ErrorCode::NotCoordinator | ErrorCode::NotLeader | ErrorCode::ShuttingDown) => {
            NOT_COORDINATOR
        }
        // Another replica of the offsets partition takes over.
        (RequestKind::Group, _) if is_storage => NOT_COORDINATOR,
        (RequestKind::Group | RequestKind::Coordinator, _) => COORDINATOR_NOT_AVAILABLE,
    }
}

pub(super) fn group_error_code(rejection: &CoordinatorError) -> i16 {
    match rejection {
        CoordinatorError::NotCoordinator => NOT_COORDINATOR,
        CoordinatorError::Loading | CoordinatorError::Busy => COORDINATOR_LOAD_IN_PROGRESS,
        // The change does not fit into a batch, so a retry cannot succeed.
        CoordinatorError::NotAppended { code: ErrorCode::LimitExceeded | ErrorCode::RecordTooLarge } => {
            UNKNOWN_SERVER_ERROR
        }
        CoordinatorError::NotAppended { code } => retriable_code(*code, RequestKind::Group),
        CoordinatorError::Unknown | CoordinatorError::Unconfirmed | CoordinatorError::Unreadable(_) => {
            COORDINATOR_NOT_AVAILABLE
        }
        CoordinatorError::NotSubscribed { .. } => UNKNOWN_TOPIC_OR_PARTITION,
        CoordinatorError::UnknownGroup { .. }
        | CoordinatorError::WrongType { .. }
        | CoordinatorError::NotConvertible { .. } => GROUP_ID_NOT_FOUND,
        CoordinatorError::UnknownMember { .. } => UNKNOWN_MEMBER_ID,
        // Listeners on two brokers can give one client two principals. The client rejoins as a new member.
        CoordinatorError::WrongPrincipal { .. } => UNKNOWN_MEMBER_ID,
        CoordinatorError::FencedMemberEpoch { .. } | CoordinatorError::StaleMemberEpoch { .. } => {
            ILLEGAL_GENERATION
        }
        CoordinatorError::StaleConsumerEpoch { .. } => STALE_MEMBER_EPOCH,
        CoordinatorError::MemberIdRequired { .. } => MEMBER_ID_REQUIRED,
        CoordinatorError::Rebalancing { .. } => 27,
        CoordinatorError::OtherProtocol { .. } => 23,
        // Only commits from consumers outside the group get this rejection.
        CoordinatorError::GroupNotEmpty { .. } => UNKNOWN_MEMBER_ID,
        CoordinatorError::PendingOffsets { .. } => NON_EMPTY_GROUP,
        CoordinatorError::TransactionEnded { .. } | CoordinatorError::FencedProducer { .. } => {
            TransactionRequest::TxnOffsetCommit(0).error_code(&rejection.clone().into())
        }
        CoordinatorError::InstanceInUse { .. } => 82,
        CoordinatorError::InvalidName(_) => INVALID_GROUP_ID,
        CoordinatorError::Invalid(_)
        | CoordinatorError::CannotHold { .. }
        | CoordinatorError::ControlCharacter { .. }
        | CoordinatorError::TooLong { .. } => INVALID_REQUEST,
        CoordinatorError::TooMany { .. } => 81,
    }
}

#[cfg(test)]
mod tests;

//! Checks the error codes against the way clients handle them.

use super::*;

/// How clients treat the codes in one kind of response. The lists are read from the sources of Java's client 4.1, librdkafka 2.16,
/// franz-go 1.17, sarama 1.43 and 1.62, and KafkaJS 2.2.
struct RetryRules {
    kind: RequestKind,
    /// A temporary condition gets one of these: every client that retries the request at all retries after them.
    retry: &'static [i16],
    /// A permanent condition gets none of these: some client would retry until it times out, or forever.
    some_retry: &'static [i16],
}

/// Retriable by the protocol's own table, which Java's client, franz-go and KafkaJS follow.
const RETRIABLE: &[i16] =
    &[2, 3, 5, 6, 7, 9, 13, 14, 15, 16, 19, 20, 41, 51, 56, 70, 71, 72, 74, 75, 78, 80, 83, 84, 88, 89, 100];

const CLIENT_RETRY_RULES: [RetryRules; 9] = [
    RetryRules { kind: RequestKind::Produce, retry: &[3, 5, 6, 7, 19, 20, 56], some_retry: RETRIABLE },
    // Java's consumer throws IllegalStateException after error codes 5, 7 and 19.
    RetryRules { kind: RequestKind::Fetch, retry: &[3, 6, 9, 56, 74, 75, 78, 100], some_retry: RETRIABLE },
    RetryRules { kind: RequestKind::Offsets, retry: &[5, 6, 9, 56, 74, 75, 78], some_retry: RETRIABLE },
    RetryRules { kind: RequestKind::DeleteRecords, retry: &[5, 6, 7, 56], some_retry: RETRIABLE },
    // Admin clients retry nothing else. Kafka Streams terminates after 5 and 56.
    RetryRules { kind: RequestKind::Topic, retry: &[41], some_retry: &[41] },
    // sarama retries no other error codes, and KafkaJS only code 5.
    RetryRules { kind: RequestKind::Metadata, retry: &[3, 5], some_retry: RETRIABLE },
    // sarama and KafkaJS retry no other error codes.
    RetryRules { kind: RequestKind::Coordinator, retry: &[15], some_retry: RETRIABLE },
    RetryRules { kind: RequestKind::Group, retry: &[14, 15, 16], some_retry: RETRIABLE },
    // After 15 and 16, Java's idempotent producer looks for a transaction coordinator, and fails.
    RetryRules { kind: RequestKind::ProducerId, retry: &[14], some_retry: RETRIABLE },
];

/// Conditions that clear without a change to the request.
const TEMPORARY_ERRORS: [ErrorCode; 15] = [
    ErrorCode::MemoryFull,
    ErrorCode::DiskFull,
    ErrorCode::StorageFailed,
    ErrorCode::NotLeader,
    ErrorCode::FencedLeaderEpoch,
    ErrorCode::ShuttingDown,
    ErrorCode::TimedOut,
    ErrorCode::NotEnoughReplicas,
    ErrorCode::Unavailable,
    ErrorCode::LeadershipLost,
    ErrorCode::FencedBrokerEpoch,
    ErrorCode::PartitionChanged,
    ErrorCode::IneligibleReplica,
    ErrorCode::NotCoordinator,
    ErrorCode::CoordinatorLoading,
];

/// These may or may not be permanent. Kafka responds with retriable codes too.
const MAYBE_PERMANENT_ERRORS: [ErrorCode; 4] =
    [ErrorCode::UnknownTopic, ErrorCode::UnknownPartition, ErrorCode::CorruptBatch, ErrorCode::CorruptLog];

#[test]
fn clients_retry_after_a_temporary_condition() {
    for RetryRules { kind, retry, .. } in CLIENT_RETRY_RULES {
        for code in TEMPORARY_ERRORS {
            let error_code = error_code(code, kind);
            // A second attempt could fail because the first one took effect. Kafka leaves that to the application too.
            let expected = if kind == RequestKind::Topic && code.is_outcome_unknown() { &[7] } else { retry };
            assert!(expected.contains(&error_code), "{code} about {kind:?} is {error_code}");
        }
    }
}

#[test]
fn clients_give_up_after_a_permanent_condition() {
    let permanent = ErrorCode::ALL
        .iter()
        .filter(|code| !TEMPORARY_ERRORS.contains(code) && !MAYBE_PERMANENT_ERRORS.contains(code));
    for code in permanent {
        for RetryRules { kind, some_retry, .. } in CLIENT_RETRY_RULES {
            let error_code = error_code(*code, kind);
            assert!(error_code != NONE, "{code} about {kind:?}");
            assert_eq!(
                some_retry.contains(&error_code),
                is_internal_rejection(*code, kind),
                "{code} about {kind:?}"
            );
        }
    }
}

/// Whether the controller rejected a request of the broker's own. The client's request is not at fault.
fn is_internal_rejection(code: ErrorCode, kind: RequestKind) -> bool {
    match kind {
        RequestKind::Coordinator => matches!(code, ErrorCode::InvalidReplicaCount | ErrorCode::LimitExceeded),
        RequestKind::ProducerId => code == ErrorCode::UnknownBroker,
        _ => false,
    }
}

#[test]
fn error_codes_match_kafka() {
    for (code, kind, expected) in [
        (ErrorCode::Unavailable, RequestKind::Offsets, 78),
        (ErrorCode::NotEnoughReplicas, RequestKind::Produce, 19),
        (ErrorCode::DiskFull, RequestKind::Produce, 56),
        (ErrorCode::FencedLeaderEpoch, RequestKind::Produce, 6),
        (ErrorCode::FencedLeaderEpoch, RequestKind::Fetch, 74),
        (ErrorCode::CorruptLog, RequestKind::Produce, 56),
        (ErrorCode::CorruptLog, RequestKind::Fetch, 2),
        (ErrorCode::CorruptLog, RequestKind::Group, 16),
        (ErrorCode::CoordinatorLoading, RequestKind::Group, 14),
        (ErrorCode::NotEnoughReplicas, RequestKind::Group, 15),
        (ErrorCode::NotAuthorized, RequestKind::Coordinator, 30),
        (ErrorCode::NotAuthorized, RequestKind::Metadata, 29),
        (ErrorCode::InvalidRequest, RequestKind::Coordinator, 24),
        (ErrorCode::NotPossible, RequestKind::DeleteRecords, 44),
        (ErrorCode::NotPossible, RequestKind::Produce, 44),
    ] {
        assert_eq!(error_code(code, kind), expected, "{code} about {kind:?}");
    }
}

/// librdkafka resends a batch under a new sequence number if the code says that it was not written.
#[test]
fn unknown_produce_outcome_maps_to_request_timed_out() {
    for code in ErrorCode::ALL.iter().filter(|code| code.is_outcome_unknown()) {
        assert_eq!(error_code(*code, RequestKind::Produce), REQUEST_TIMED_OUT, "{code}");
    }
}

#[test]
fn transaction_codes_depend_on_the_request_and_its_version() {
    use TransactionRequest::*;
    use quire_protocol::transaction::TransactionErrorKind::*;
    for (kind, request, expected) in [
        // KAFKA-20785: Streams survives a commit after the timeout only if the code is PRODUCER_FENCED.
        (Fenced, EndTxn(2), 90),
        (Fenced, EndTxn(1), 47),
        (Fenced, InitProducerId(4), 90),
        (Fenced, InitProducerId(3), 47),
        (Fenced, TxnOffsetCommit(5), 47),
        (InvalidState, TxnOffsetCommit(3), 48),
        (InvalidState, TxnOffsetCommit(4), 120),
        (InvalidState, EndTxn(5), 48),
        (Concurrent, AddPartitionsToTxn(0), 51),
        (Concurrent, TxnOffsetCommit(3), 14),
        (UnknownId, Describe, 105),
        (UnknownId, EndTxn(3), 49),
        (NotAuthorized, FindCoordinator, 53),
    ] {
        assert_eq!(
            request.error_code(&RequestError::of_transaction(kind, "")),
            expected,
            "{kind:?} in {request:?}"
        );
    }
    for code in TEMPORARY_ERRORS {
        for request in
            [InitProducerId(0), AddPartitionsToTxn(0), AddOffsetsToTxn(0), TxnOffsetCommit(0), EndTxn(0)]
        {
            let error_code = request.error_code(&RequestError::new(code, ""));
            assert!([14, 15, 16].contains(&error_code), "{code} in {request:?} is {error_code}");
        }
    }
}

#[test]
fn members_retry_unless_the_change_can_never_be_appended() {
    for code in ErrorCode::ALL.iter().copied() {
        let error_code = group_error_code(&CoordinatorError::NotAppended { code });
        let is_too_large = matches!(code, ErrorCode::LimitExceeded | ErrorCode::RecordTooLarge);
        assert_eq!([14, 15, 16].contains(&error_code), !is_too_large, "{code} is {error_code}");
    }
}

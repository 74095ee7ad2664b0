//! Checks the error codes against the way clients handle them.

use super::*;

/// How clients treat the codes in one kind of response. The lists are read from the sources of Java's client 4.1, librdkafka 2.16,
/// franz-go 1.17, sarama 1.43 and 1.62, and KafkaJS 2.2.
struct Clients {
    about: About,
    /// A temporary condition gets one of these: every client that retries the request at all retries after them.
    retry: &'static [i16],
    /// A permanent condition gets none of these: some client would retry until it times out, or forever.
    some_retry: &'static [i16],
}

/// Retriable by the protocol's own table, which Java's client, franz-go and KafkaJS follow.
const RETRIABLE: &[i16] =
    &[2, 3, 5, 6, 7, 9, 13, 14, 15, 16, 19, 20, 41, 51, 56, 70, 71, 72, 74, 75, 78, 80, 83, 84, 88, 89, 100];

const CLIENTS: [Clients; 9] = [
    Clients { about: About::Produce, retry: &[3, 5, 6, 7, 19, 20, 56], some_retry: RETRIABLE },
    // Java's consumer throws IllegalStateException after 5, 7 and 19.
    Clients { about: About::Fetch, retry: &[3, 6, 9, 56, 74, 75, 78, 100], some_retry: RETRIABLE },
    Clients { about: About::Offsets, retry: &[5, 6, 9, 56, 74, 75, 78], some_retry: RETRIABLE },
    Clients { about: About::DeleteRecords, retry: &[5, 6, 7, 56], some_retry: RETRIABLE },
    // Admin clients retry nothing else. Kafka Streams terminates after 5 and 56.
    Clients { about: About::Topic, retry: &[41], some_retry: &[41] },
    // sarama retries nothing else, and KafkaJS only 5.
    Clients { about: About::Metadata, retry: &[3, 5], some_retry: RETRIABLE },
    // sarama and KafkaJS retry nothing else.
    Clients { about: About::Coordinator, retry: &[15], some_retry: RETRIABLE },
    Clients { about: About::Group, retry: &[14, 15, 16], some_retry: RETRIABLE },
    // After 15 and 16, Java's idempotent producer looks for a transaction coordinator, and fails.
    Clients { about: About::ProducerId, retry: &[14], some_retry: RETRIABLE },
];

/// Conditions that clear without a change to the request.
const TEMPORARY: [ErrorCode; 15] = [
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
const UNCERTAIN: [ErrorCode; 4] =
    [ErrorCode::UnknownTopic, ErrorCode::UnknownPartition, ErrorCode::CorruptBatch, ErrorCode::CorruptLog];

#[test]
fn clients_retry_after_a_temporary_condition() {
    for Clients { about, retry, .. } in CLIENTS {
        for code in TEMPORARY {
            let number = number(code, about);
            // A second attempt could fail because the first one took effect. Kafka leaves that to the application too.
            let expected = if about == About::Topic && code.is_outcome_unknown() { &[7] } else { retry };
            assert!(expected.contains(&number), "{code} about {about:?} is {number}");
        }
    }
}

#[test]
fn clients_give_up_after_a_permanent_condition() {
    let permanent =
        ErrorCode::ALL.iter().filter(|code| !TEMPORARY.contains(code) && !UNCERTAIN.contains(code));
    for code in permanent {
        for Clients { about, some_retry, .. } in CLIENTS {
            let number = number(*code, about);
            assert!(number != NONE, "{code} about {about:?}");
            assert_eq!(
                some_retry.contains(&number),
                is_internal_step(*code, about),
                "{code} about {about:?}"
            );
        }
    }
}

/// Whether the controller rejected a request that the broker made on its own. The client's request is not at
/// fault.
fn is_internal_step(code: ErrorCode, about: About) -> bool {
    match about {
        About::Coordinator => matches!(code, ErrorCode::InvalidReplicaCount | ErrorCode::LimitExceeded),
        About::ProducerId => code == ErrorCode::UnknownBroker,
        _ => false,
    }
}

#[test]
fn codes_that_clients_act_on_are_kafkas() {
    for (code, about, expected) in [
        (ErrorCode::Unavailable, About::Offsets, 78),
        (ErrorCode::NotEnoughReplicas, About::Produce, 19),
        (ErrorCode::DiskFull, About::Produce, 56),
        (ErrorCode::FencedLeaderEpoch, About::Produce, 6),
        (ErrorCode::FencedLeaderEpoch, About::Fetch, 74),
        (ErrorCode::CorruptLog, About::Produce, 56),
        (ErrorCode::CorruptLog, About::Fetch, 2),
        (ErrorCode::CorruptLog, About::Group, 16),
        (ErrorCode::CoordinatorLoading, About::Group, 14),
        (ErrorCode::NotEnoughReplicas, About::Group, 15),
        (ErrorCode::NotAuthorized, About::Coordinator, 30),
        (ErrorCode::NotAuthorized, About::Metadata, 29),
        (ErrorCode::InvalidRequest, About::Coordinator, 24),
        (ErrorCode::NotPossible, About::DeleteRecords, 44),
    ] {
        assert_eq!(number(code, about), expected, "{code} about {about:?}");
    }
}

/// librdkafka resends a batch under a new sequence number if the code says that it was not written.
#[test]
fn a_producer_learns_that_the_outcome_is_unknown() {
    for code in ErrorCode::ALL.iter().filter(|code| code.is_outcome_unknown()) {
        assert_eq!(number(*code, About::Produce), REQUEST_TIMED_OUT, "{code}");
    }
}

#[test]
fn members_retry_unless_the_change_can_never_be_appended() {
    for code in ErrorCode::ALL.iter().copied() {
        let number = of_group(&GroupRefusal::NotAppended { code });
        let is_too_large = matches!(code, ErrorCode::LimitExceeded | ErrorCode::RecordTooLarge);
        assert_eq!([14, 15, 16].contains(&number), !is_too_large, "{code} is {number}");
    }
}

//! The protocol's error codes. Each has a stable number, a name, a retriable flag, and advice for users.

use std::fmt;

use crate::advice::Sentence;
use crate::command;

macro_rules! error_codes {
    ($($number:literal $variant:ident $name:literal $retriable:literal $advice:literal)*) => {
        /// A stable error number. The meaning of a number never changes; numbers are never reused.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[repr(u16)]
        pub enum ErrorCode {
            $(#[doc = $advice] $variant = $number,)*
        }

        impl ErrorCode {
            /// Every code, in the order of their numbers.
            pub const ALL: &'static [ErrorCode] = &[$(ErrorCode::$variant,)*];

            /// The code of this number, or `None` if this version does not know it.
            pub fn from_number(number: u16) -> Option<ErrorCode> {
                match number { $($number => Some(ErrorCode::$variant),)* _ => None }
            }

            /// The number as it is sent.
            pub fn number(self) -> u16 {
                self as u16
            }

            /// The name as users see it, e.g. `UNKNOWN_TOPIC`.
            pub fn name(self) -> &'static str {
                match self { $(ErrorCode::$variant => $name,)* }
            }

            /// Whether the same request may succeed later, unchanged.
            pub fn is_retriable(self) -> bool {
                match self { $(ErrorCode::$variant => $retriable,)* }
            }

            /// A sentence that says what to do.
            pub fn advice(self) -> &'static str {
                match self { $(ErrorCode::$variant => $advice,)* }
            }
        }
    };
}

error_codes! {
    1  UnknownTopic         "UNKNOWN_TOPIC"          false "Check the name, or create the topic."
    2  UnknownPartition     "UNKNOWN_PARTITION"      false "Use a partition number below the topic's partition count."
    3  OffsetOutOfRange     "OFFSET_OUT_OF_RANGE"    false "Start from an offset in the range that the message names."
    4  RecordTooLarge       "RECORD_TOO_LARGE"       false "Send smaller records, or raise the topic's max.message.bytes."
    5  CorruptBatch         "CORRUPT_BATCH"          true  "The batch was damaged in transit; send it again."
    6  InvalidBatch         "INVALID_BATCH"          false "The client built a batch that the broker does not accept; update the client."
    7  MemoryFull           "MEMORY_FULL"            true  "The broker's produce memory is in use; retry after a pause, \
        or raise memory.produce_bytes."
    8  DiskFull             "DISK_FULL"              true  "Free space on the broker's disk, or lower retention; produce resumes by itself."
    9  StorageFailed        "STORAGE_FAILED"         true  "The broker's disk failed a write; whether the records were kept is unknown. \
        Restart the broker after checking its disk."
    10 CorruptLog           "CORRUPT_LOG"            false "The partition's log is damaged. To see what is affected, run \
        'quire archive verify' for an archived object, or 'quire log verify' on the broker's data directory. \
        As a last resort for a local log, 'quire topic elect --unclean' gives up the damaged records."
    11 NotLeader            "NOT_LEADER"             true  "Another broker leads the partition; refresh metadata and retry there."
    12 FencedLeaderEpoch    "FENCED_LEADER_EPOCH"    true  "The request names an older leadership; refresh metadata and retry."
    13 TopicAlreadyExists   "TOPIC_ALREADY_EXISTS"   false "Use the existing topic, or choose another name."
    14 InvalidTopicName     "INVALID_TOPIC_NAME"     false "Use 1 to 249 letters, digits, '.', '_' or '-', other than '.' and '..'."
    15 InvalidConfig        "INVALID_CONFIG"         false "Correct the key or the value that the message names."
    16 InvalidRequest       "INVALID_REQUEST"        false "The broker does not accept this request; correct what the message names, \
        or update the client."
    17 UnsupportedVersion   "UNSUPPORTED_VERSION"    false "Use a client and a broker whose protocol versions overlap."
    18 NotAuthorized        "NOT_AUTHORIZED"         false "Use a profile whose principal has this permission."
    19 ShuttingDown         "SHUTTING_DOWN"          true  "The broker is stopping; retry when it or another one is back."
    20 TimedOut             "TIMED_OUT"              true  "No response came in time; whether the request took effect is unknown."
    21 LimitExceeded        "LIMIT_EXCEEDED"         true  "Close what is not needed, or raise the limit that the message names."
    22 Internal             "INTERNAL"               false "This is a defect in the broker; its log says more."
    23 InvalidPartitionCount "INVALID_PARTITION_COUNT" false "Give a partition count in the range that the message names; \
        it can grow but not shrink."
    24 NotEnoughReplicas    "NOT_ENOUGH_REPLICAS"    true  "Too few in-sync replicas; retry when brokers are back, \
        or lower min.insync.replicas."
    25 Unavailable          "UNAVAILABLE"            true  "Retry after a pause; if it lasts, check the status of the cluster."
    26 InvalidReplicaCount  "INVALID_REPLICA_COUNT"  false "Ask for at most as many replicas as there are brokers."
    27 LeadershipLost       "LEADERSHIP_LOST"        true  "The broker stopped leading before the records were replicated; \
        whether they were kept is unknown. Refresh metadata and retry at the new leader."
    28 FencedBrokerEpoch    "FENCED_BROKER_EPOCH"    true  "The broker has registered again, so its earlier requests are void; \
        it retries by itself."
    29 PartitionChanged     "PARTITION_CHANGED"      true  "The partition has changed since the request was made; describe it again, \
        and retry if the request is still needed."
    30 IneligibleReplica    "INELIGIBLE_REPLICA"     true  "The broker cannot hold or lead the partition now; retry when it is back."
    31 UnknownBroker        "UNKNOWN_BROKER"         false "Use the id of a broker that 'quire cluster status' shows."
    32 NotPossible          "NOT_POSSIBLE"           false "Resolve the obstacle that the message names, then repeat the request."
    33 OutOfOrderSequence   "OUT_OF_ORDER_SEQUENCE"  false "The batch was not appended, \
        because earlier batches of its producer are missing from the log. Send it again as a new record if it is still wanted."
    34 DuplicateSequence    "DUPLICATE_SEQUENCE"     false "The batch is in the log already, but its offset is no longer known; \
        do not send it again."
    35 UnknownProducerId    "UNKNOWN_PRODUCER_ID"    false "The partition has no state for this producer. Use a new producer, \
        and read the partition to see which earlier records it has."
    36 FencedProducerEpoch  "FENCED_PRODUCER_EPOCH"  false "Another producer has taken over this one's id; use a new producer."
    37 NotCoordinator       "NOT_COORDINATOR"        true  "Another broker coordinates the group; look it up again and retry there."
    38 CoordinatorLoading   "COORDINATOR_LOADING"    true  "The group's coordinator has just moved and is loading the group; \
        retry after a pause."
    39 UnknownGroup         "UNKNOWN_GROUP"          false "Check the name: 'quire group list' shows the groups."
    40 UnknownMember        "UNKNOWN_MEMBER"         false "The member left, or its session timed out: it must join again."
    41 FencedMemberEpoch    "FENCED_MEMBER_EPOCH"    false "The member's generation is over, and its partitions belong to others: \
        it must join again."
    42 StaleMemberEpoch     "STALE_MEMBER_EPOCH"     true  "The member's generation has moved on; heartbeat, then retry with the new one."
    43 GroupNotEmpty        "GROUP_NOT_EMPTY"        false "Stop the group's consumers first: this needs a group without members."
    44 InstanceInUse        "INSTANCE_IN_USE"        false "Another member uses this instance id; give each consumer its own, \
        or wait until the session of a crashed one has ended."
    45 OffsetGoesBack       "OFFSET_GOES_BACK"       false "A later offset is committed already; commits only move forwards. To go back, \
        stop the group and reset its offsets."
}

impl ErrorCode {
    /// Whether a request that failed with this code may still have taken effect.
    pub fn is_outcome_unknown(self) -> bool {
        matches!(self, ErrorCode::StorageFailed | ErrorCode::TimedOut | ErrorCode::LeadershipLost)
    }
}

impl ErrorCode {
    /// Returns [`ErrorCode::advice`] with its commands.
    #[doc(hidden)]
    pub fn advice_sentence(self) -> Sentence {
        let advised = match self {
            ErrorCode::CorruptLog => {
                vec![command!("archive verify"), command!("log verify"), command!("topic elect --unclean")]
            }
            ErrorCode::UnknownBroker => vec![command!("cluster status")],
            ErrorCode::UnknownGroup => vec![command!("group list")],
            _ => Vec::new(),
        };
        Sentence::restore(self.advice(), advised)
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_advised_command_is_a_value() {
        for code in ErrorCode::ALL {
            assert_eq!(
                code.advice_sentence().commands().count(),
                code.advice().matches("quire ").count(),
                "{code}"
            );
        }
    }

    #[test]
    fn numbers_are_stable_and_lead_back_to_their_code() {
        for (index, code) in ErrorCode::ALL.iter().enumerate() {
            assert_eq!(code.number() as usize, index + 1, "numbers are dense and in order");
            assert_eq!(ErrorCode::from_number(code.number()), Some(*code));
            assert!(code.advice().ends_with('.'), "{code}: advice is a sentence");
        }
        assert_eq!(ErrorCode::from_number(0), None);
        assert_eq!(ErrorCode::from_number(u16::MAX), None);
    }
}

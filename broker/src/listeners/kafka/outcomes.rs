//! The error codes in each kind of answer, for the metrics.

use kafka_protocol::{ResponseError, messages};

/// The different error codes of one answer; empty if all of it succeeded.
#[derive(Debug, Default)]
pub(super) struct Errors(pub(super) Vec<i16>);

/// An answer that can list its errors.
pub(super) trait HasErrors {
    fn errors(&self) -> Errors;
}

impl Errors {
    pub(super) fn add(&mut self, code: i16) {
        if code != 0 && !self.0.contains(&code) {
            self.0.push(code);
        }
    }
}

/// Kafka's name of an error code. `CLOSED` stands for a request that ended its connection.
pub(crate) fn code_name(code: Option<i16>) -> String {
    let Some(code) = code else { return "CLOSED".to_owned() };
    let Some(error) = ResponseError::try_from_code(code) else { return "NONE".to_owned() };
    let mut name = String::new();
    for letter in format!("{error:?}").chars() {
        name.extend((letter.is_ascii_uppercase() && !name.is_empty()).then_some('_'));
        name.push(letter.to_ascii_uppercase());
    }
    name
}

/// Each bracket is a path through nested lists to an `error_code`; the empty one is the answer's own.
macro_rules! error_codes {
    (@add $errors:ident $item:ident) => { $errors.add($item.error_code) };
    (@add $errors:ident $item:ident $list:ident $($rest:ident)*) => {
        for item in &$item.$list {
            error_codes!(@add $errors item $($rest)*);
        }
    };
    ($($answer:ident $([$($list:ident)*])+;)+) => {$(
        impl HasErrors for messages::$answer {
            fn errors(&self) -> Errors {
                let mut errors = Errors::default();
                $(error_codes!(@add errors self $($list)*);)+
                errors
            }
        }
    )+};
}

error_codes! {
    AlterConfigsResponse [responses];
    ApiVersionsResponse [];
    CreatePartitionsResponse [results];
    CreateTopicsResponse [topics];
    DeleteGroupsResponse [results];
    DeleteRecordsResponse [topics partitions];
    DeleteTopicsResponse [responses];
    DescribeClusterResponse [];
    DescribeConfigsResponse [results];
    DescribeGroupsResponse [groups];
    DescribeLogDirsResponse [] [results];
    FindCoordinatorResponse [] [coordinators];
    HeartbeatResponse [];
    IncrementalAlterConfigsResponse [responses];
    InitProducerIdResponse [];
    JoinGroupResponse [];
    LeaveGroupResponse [] [members];
    ListGroupsResponse [];
    ListOffsetsResponse [topics partitions];
    ListPartitionReassignmentsResponse [];
    MetadataResponse [] [topics] [topics partitions];
    OffsetCommitResponse [topics partitions];
    OffsetDeleteResponse [] [topics partitions];
    OffsetFetchResponse [] [topics partitions] [groups] [groups topics partitions];
    OffsetForLeaderEpochResponse [topics partitions];
    ProduceResponse [responses partition_responses];
    SaslAuthenticateResponse [];
    SaslHandshakeResponse [];
    SyncGroupResponse [];
}

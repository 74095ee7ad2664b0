//! Collects the error codes of each kind of response, for metrics.

use kafka_protocol::{ResponseError, messages};

/// The distinct error codes of one response; empty if all of it succeeded.
#[derive(Debug, Default)]
pub(super) struct ErrorCodes(pub(super) Vec<i16>);

/// A response that can list its error codes.
pub(super) trait HasErrors {
    fn errors(&self) -> ErrorCodes;
}

impl ErrorCodes {
    pub(super) fn add(&mut self, code: i16) {
        if code != 0 && !self.0.contains(&code) {
            self.0.push(code);
        }
    }
}

/// Returns Kafka's name for an error code, or `CLOSED` for a request that ended its connection.
pub fn code_name(code: Option<i16>) -> String {
    let Some(code) = code else { return "CLOSED".to_owned() };
    let Some(error) = ResponseError::try_from_code(code) else { return "NONE".to_owned() };
    let mut name = String::new();
    for letter in format!("{error:?}").chars() {
        name.extend((letter.is_ascii_uppercase() && !name.is_empty()).then_some('_'));
        name.push(letter.to_ascii_uppercase());
    }
    name
}

/// Each bracket is a path through nested lists to an `error_code`; the empty path is the top-level code.
macro_rules! error_codes {
    (@add $errors:ident $item:ident) => { $errors.add($item.error_code) };
    (@add $errors:ident $item:ident $list:ident $($rest:ident)*) => {
        for item in &$item.$list {
            error_codes!(@add $errors item $($rest)*);
        }
    };
    ($($response:ident $([$($list:ident)*])+;)+) => {$(
        impl HasErrors for messages::$response {
            fn errors(&self) -> ErrorCodes {
                let mut errors = ErrorCodes::default();
                $(error_codes!(@add errors self $($list)*);)+
                errors
            }
        }
    )+};
}

impl HasErrors for messages::AddPartitionsToTxnResponse {
    fn errors(&self) -> ErrorCodes {
        let mut errors = ErrorCodes::default();
        let results = self.results_by_topic_v3_and_below.iter().flat_map(|topic| &topic.results_by_partition);
        results.for_each(|result| errors.add(result.partition_error_code));
        errors
    }
}

error_codes! {
    AddOffsetsToTxnResponse [];
    AlterClientQuotasResponse [entries];
    AlterConfigsResponse [responses];
    AlterPartitionReassignmentsResponse [] [responses partitions];
    AlterShareGroupOffsetsResponse [] [responses partitions];
    AlterUserScramCredentialsResponse [results];
    ApiVersionsResponse [];
    ConsumerGroupDescribeResponse [groups];
    ConsumerGroupHeartbeatResponse [];
    CreateAclsResponse [results];
    CreatePartitionsResponse [results];
    CreateTopicsResponse [topics];
    DeleteAclsResponse [filter_results];
    DeleteGroupsResponse [results];
    DeleteRecordsResponse [topics partitions];
    DeleteShareGroupOffsetsResponse [] [responses];
    DeleteTopicsResponse [responses];
    DescribeAclsResponse [];
    DescribeClientQuotasResponse [];
    DescribeClusterResponse [];
    DescribeConfigsResponse [results];
    DescribeGroupsResponse [groups];
    DescribeLogDirsResponse [] [results];
    DescribeProducersResponse [topics partitions];
    DescribeQuorumResponse [] [topics partitions];
    DescribeShareGroupOffsetsResponse [groups] [groups topics partitions];
    DescribeTopicPartitionsResponse [topics];
    DescribeTransactionsResponse [transaction_states];
    ElectLeadersResponse [] [replica_election_results partition_result];
    DescribeUserScramCredentialsResponse [] [results];
    EndTxnResponse [];
    FindCoordinatorResponse [] [coordinators];
    HeartbeatResponse [];
    IncrementalAlterConfigsResponse [responses];
    InitProducerIdResponse [];
    JoinGroupResponse [];
    LeaveGroupResponse [] [members];
    ListConfigResourcesResponse [];
    ListGroupsResponse [];
    ListOffsetsResponse [topics partitions];
    ListPartitionReassignmentsResponse [];
    ListTransactionsResponse [];
    MetadataResponse [] [topics] [topics partitions];
    OffsetCommitResponse [topics partitions];
    OffsetDeleteResponse [] [topics partitions];
    OffsetFetchResponse [] [topics partitions] [groups] [groups topics partitions];
    OffsetForLeaderEpochResponse [topics partitions];
    ProduceResponse [responses partition_responses];
    SaslAuthenticateResponse [];
    SaslHandshakeResponse [];
    ShareGroupDescribeResponse [groups];
    ShareGroupHeartbeatResponse [];
    SyncGroupResponse [];
    TxnOffsetCommitResponse [topics partitions];
    WriteTxnMarkersResponse [markers topics partitions];
}

//! A scripted broker and random messages, for the tests of this crate and of the broker.

pub mod generator;
pub mod mock;

use std::ops::RangeInclusive;

use bytes::Bytes;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable};

use crate::Call;
use crate::schema::Schema;

pub struct CallEntry {
    pub key: i16,
    pub schema: &'static Schema,
    pub versions: RangeInclusive<i16>,
    /// Decodes a response, and encodes it again.
    pub round_trip: fn(&mut Bytes, i16) -> Option<Vec<u8>>,
}

/// Lists every request that the client sends.
// Only callers compile an inline function, so the program does not pay for these encoders.
#[inline]
pub fn all_calls() -> [CallEntry; 22] {
    fn entry<Q: Call>() -> CallEntry {
        let round_trip = |bytes: &mut Bytes, version| {
            let mut again = Vec::new();
            Q::Response::decode(bytes, version).ok()?.encode(&mut again, version).ok().map(|()| again)
        };
        CallEntry { key: Q::KEY, schema: Q::RESPONSE, versions: Q::SENT_VERSIONS, round_trip }
    }
    [
        entry::<ApiVersionsRequest>(),
        entry::<SaslHandshakeRequest>(),
        entry::<SaslAuthenticateRequest>(),
        entry::<MetadataRequest>(),
        entry::<FetchRequest>(),
        entry::<ListOffsetsRequest>(),
        entry::<OffsetForLeaderEpochRequest>(),
        entry::<OffsetFetchRequest>(),
        entry::<ListGroupsRequest>(),
        entry::<DescribeGroupsRequest>(),
        entry::<ConsumerGroupDescribeRequest>(),
        entry::<DescribeConfigsRequest>(),
        entry::<DescribeAclsRequest>(),
        entry::<DescribeUserScramCredentialsRequest>(),
        entry::<DescribeClientQuotasRequest>(),
        entry::<ProduceRequest>(),
        entry::<InitProducerIdRequest>(),
        entry::<CreateTopicsRequest>(),
        entry::<DeleteTopicsRequest>(),
        entry::<DeleteRecordsRequest>(),
        entry::<DescribeLogDirsRequest>(),
        entry::<DescribeClusterRequest>(),
    ]
}

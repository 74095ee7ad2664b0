//! Checks the schemas against the decoder: only requests that pass reach it, and it decodes them fully.

mod served;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable};
use quire_engine::rng::{Random, SplitMix64};
use quire_kafka::schema::{SchemaError, check};
use quire_kafka::testing::generator::{corrupt_bytes, random_message};

use super::super::api::{APIS, Api};
use super::super::{offset_commit, produce};

fn check_body(api: &Api, version: i16, body: &[u8]) -> Result<BytesMut, SchemaError> {
    check(api.schema, version, body.into())
}

fn api_named(name: &str) -> &'static Api {
    APIS.iter().find(|api| api.name == name).expect("it is served")
}

/// Decodes a request. Returns the bytes left and the re-encoded request, or `None` if decoding fails.
type RoundTrip = fn(Bytes, i16) -> Option<(usize, Vec<u8>)>;

fn round_trip<Q: Decodable + Encodable>(mut bytes: Bytes, version: i16) -> Option<(usize, Vec<u8>)> {
    let decoded = Q::decode(&mut bytes, version).ok()?;
    let mut again = Vec::new();
    decoded.encode(&mut again, version).ok()?;
    Some((bytes.len(), again))
}

fn round_trip_for(api: &Api) -> RoundTrip {
    match api.name {
        "Produce" => round_trip::<ProduceRequest>,
        "Fetch" => round_trip::<FetchRequest>,
        "ListOffsets" => round_trip::<ListOffsetsRequest>,
        "Metadata" => round_trip::<MetadataRequest>,
        "OffsetCommit" => round_trip::<OffsetCommitRequest>,
        "TxnOffsetCommit" => round_trip::<TxnOffsetCommitRequest>,
        "OffsetFetch" => round_trip::<OffsetFetchRequest>,
        "FindCoordinator" => round_trip::<FindCoordinatorRequest>,
        "JoinGroup" => round_trip::<JoinGroupRequest>,
        "Heartbeat" => round_trip::<HeartbeatRequest>,
        "LeaveGroup" => round_trip::<LeaveGroupRequest>,
        "SyncGroup" => round_trip::<SyncGroupRequest>,
        "ConsumerGroupHeartbeat" => round_trip::<ConsumerGroupHeartbeatRequest>,
        "ConsumerGroupDescribe" => round_trip::<ConsumerGroupDescribeRequest>,
        "ApiVersions" => round_trip::<ApiVersionsRequest>,
        "CreateTopics" => round_trip::<CreateTopicsRequest>,
        "DeleteTopics" => round_trip::<DeleteTopicsRequest>,
        "DeleteRecords" => round_trip::<DeleteRecordsRequest>,
        "InitProducerId" => round_trip::<InitProducerIdRequest>,
        "AddPartitionsToTxn" => round_trip::<AddPartitionsToTxnRequest>,
        "AddOffsetsToTxn" => round_trip::<AddOffsetsToTxnRequest>,
        "EndTxn" => round_trip::<EndTxnRequest>,
        "DescribeTransactions" => round_trip::<DescribeTransactionsRequest>,
        "ListTransactions" => round_trip::<ListTransactionsRequest>,
        "DescribeCluster" => round_trip::<DescribeClusterRequest>,
        "DescribeQuorum" => round_trip::<DescribeQuorumRequest>,
        "DescribeProducers" => round_trip::<DescribeProducersRequest>,
        "WriteTxnMarkers" => round_trip::<WriteTxnMarkersRequest>,
        "DescribeTopicPartitions" => round_trip::<DescribeTopicPartitionsRequest>,
        "DescribeGroups" => round_trip::<DescribeGroupsRequest>,
        "ListGroups" => round_trip::<ListGroupsRequest>,
        "OffsetForLeaderEpoch" => round_trip::<OffsetForLeaderEpochRequest>,
        "DescribeConfigs" => round_trip::<DescribeConfigsRequest>,
        "AlterConfigs" => round_trip::<AlterConfigsRequest>,
        "DescribeLogDirs" => round_trip::<DescribeLogDirsRequest>,
        "CreatePartitions" => round_trip::<CreatePartitionsRequest>,
        "DeleteGroups" => round_trip::<DeleteGroupsRequest>,
        "IncrementalAlterConfigs" => round_trip::<IncrementalAlterConfigsRequest>,
        "ListPartitionReassignments" => round_trip::<ListPartitionReassignmentsRequest>,
        "ElectLeaders" => round_trip::<ElectLeadersRequest>,
        "AlterPartitionReassignments" => round_trip::<AlterPartitionReassignmentsRequest>,
        "ListConfigResources" => round_trip::<ListConfigResourcesRequest>,
        "OffsetDelete" => round_trip::<OffsetDeleteRequest>,
        "SaslHandshake" => round_trip::<SaslHandshakeRequest>,
        "SaslAuthenticate" => round_trip::<SaslAuthenticateRequest>,
        "DescribeClientQuotas" => round_trip::<DescribeClientQuotasRequest>,
        "AlterClientQuotas" => round_trip::<AlterClientQuotasRequest>,
        "DescribeUserScramCredentials" => round_trip::<DescribeUserScramCredentialsRequest>,
        "AlterUserScramCredentials" => round_trip::<AlterUserScramCredentialsRequest>,
        "DescribeAcls" => round_trip::<DescribeAclsRequest>,
        "CreateAcls" => round_trip::<CreateAclsRequest>,
        "DeleteAcls" => round_trip::<DeleteAclsRequest>,
        "ShareGroupHeartbeat" => round_trip::<ShareGroupHeartbeatRequest>,
        "ShareGroupDescribe" => round_trip::<ShareGroupDescribeRequest>,
        "ShareFetch" => round_trip::<ShareFetchRequest>,
        "ShareAcknowledge" => round_trip::<ShareAcknowledgeRequest>,
        "DescribeShareGroupOffsets" => round_trip::<DescribeShareGroupOffsetsRequest>,
        "AlterShareGroupOffsets" => round_trip::<AlterShareGroupOffsetsRequest>,
        "DeleteShareGroupOffsets" => round_trip::<DeleteShareGroupOffsetsRequest>,
        other => panic!("no codec for {other}"),
    }
}

/// Returns whether our own decoder accepts a request; `None` for the versions that `kafka-protocol` decodes.
fn decodes_by_hand(api: &Api, version: i16, body: &[u8]) -> Option<bool> {
    ((api.name, version) == ("OffsetCommit", 1))
        .then(|| offset_commit::decode_v1(Bytes::copy_from_slice(body)).is_some())
}

fn random_request(api: &Api, version: i16, random: &mut SplitMix64) -> Vec<u8> {
    random_message(api.schema, version, random, false)
}

#[test]
fn request_that_matches_its_schema_is_decoded_completely() {
    let mut random = SplitMix64::new(1);
    for api in APIS {
        for version in api.since..=api.until {
            for _ in 0..1000 {
                let bytes = random_request(api, version, &mut random);
                let name = api.name;
                // librdkafka sends bytes after the last field of a Metadata request.
                let longer = [&bytes[..], &[0, 1, 0xff][..random.next_u64() as usize % 4]].concat();
                assert_eq!(check_body(api, version, &longer), Ok(bytes[..].into()), "{name} {version}");
                if let Some(is_decoded) = decodes_by_hand(api, version, &bytes) {
                    assert!(is_decoded, "{name} {version}");
                    continue;
                }
                let decoded = round_trip_for(api)(bytes.clone().into(), version);
                assert_eq!(decoded, Some((0, bytes)), "{name} {version}");
            }
        }
    }
}

#[test]
fn produce_parser_agrees_with_the_decoder() {
    let api = &APIS[0];
    let mut random = SplitMix64::new(3);
    let mut compared_topics = 0;
    for version in (api.since..=api.until).cycle().take(5000) {
        let mut bytes = random_request(api, version, &mut random);
        if random.next_u64().is_multiple_of(2) {
            corrupt_bytes(&mut bytes, &mut random);
        }
        let ours = produce::request::parse(bytes[..].into(), version);
        let Ok(bytes) = check_body(api, version, &bytes) else {
            assert!(ours.is_err(), "version {version}: {bytes:?}");
            continue;
        };
        let ours = ours.expect("it matches the schema");
        let theirs = ProduceRequest::decode(&mut Bytes::from(bytes), version).expect("it matches the schema");
        assert_eq!(
            (ours.acks, ours.timeout_ms, ours.topics.len()),
            (theirs.acks, theirs.timeout_ms, theirs.topic_data.len())
        );
        for ((target, batches), topic) in ours.topics.into_iter().zip(theirs.topic_data) {
            let batches: Vec<_> = batches.into_iter().map(|batch| (batch.index, batch.bytes)).collect();
            let expected = topic
                .partition_data
                .into_iter()
                .map(|data| (data.index, data.records.unwrap_or_default().into()));
            assert_eq!((target.name, target.id, batches), (topic.name, topic.topic_id, expected.collect()));
            compared_topics += 1;
        }
    }
    assert!(compared_topics > 100, "{compared_topics}");
}

#[test]
fn fields_that_only_kafkas_parser_reads_are_rewritten() {
    let cases: &[(&str, i16, &[u8], &[u8])] = &[
        ("Metadata", 1, b"\xff\xff\xff\xf0", b"\xff\xff\xff\xff"),
        ("InitProducerId", 0, b"\x80\0wait", b"\xff\xffwait"),
        ("DeleteGroups", 0, b"\0\0\0\x02\0\x02a\xe9\0\x01b?", b"\0\0\0\x02\0\x04a\xef\xbf\xbd\0\x01b"),
        ("DeleteGroups", 2, b"\x03\x02\xff\x02\xfe\0", b"\x03\x04\xef\xbf\xbd\x04\xef\xbf\xbd\0"),
        ("DescribeTopicPartitions", 0, b"\x01most\0\x02tfrom\0\0", b"\x01most\x01\x02tfrom\0\0"),
        // Tagged fields out of order, and twice.
        ("ListGroups", 3, b"\x03\x09\0\x08\0\x08\0", b"\x03\x09\0\x08\0\x08\0"),
    ];
    for (name, version, given, expected) in cases {
        let api = api_named(name);
        assert_eq!(check_body(api, *version, given), Ok((*expected).into()), "{name} {version}");
        assert!(round_trip_for(api)(Bytes::from_static(expected), *version).is_some(), "{name} {version}");
    }
    let too_long = [&[0, 0, 0, 1, 0x40, 0][..], &[0xff; 0x4000]].concat();
    assert!(check_body(api_named("DeleteGroups"), 0, &too_long).is_err());
}

/// The decoder stores each unknown tagged field in a tree.
#[test]
fn unknown_tagged_fields_count_as_memory() {
    let api = api_named("Metadata");
    // 4,095 topics with an empty name each.
    let request = |topic: &[u8]| [&[0x80, 0x20][..], &topic.repeat(4095), &[0; 4]].concat();
    assert!(check_body(api, 9, &request(&[1, 0])).is_ok());
    assert!(
        check_body(api, 9, &request(&[1, 1, 7, 0])).is_err_and(|why| why.to_string().contains("more memory"))
    );
}

#[test]
fn manual_lists_every_supported_api() {
    let manual = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/kafka-clients.md"))
        .expect("it is there");
    for Api { name, since, until, .. } in APIS {
        let entry =
            if since == until { format!(" {name} {since}") } else { format!(" {name} {since}–{until}") };
        assert!(manual.contains(&entry), "{entry}");
    }
}

/// The decoder allocates for every count and length before it sees the bytes.
#[test]
fn damaged_requests_take_no_memory() {
    // The limit holds for the whole process, so no other test may run in it.
    if std::env::var_os("QUIRE_TEST_ALONE").is_none() {
        let mut alone = std::process::Command::new(std::env::current_exe().expect("it runs"));
        alone.arg("damaged_requests_take_no_memory").env("QUIRE_TEST_ALONE", "1");
        let ran = alone.output().expect("it starts");
        assert!(String::from_utf8_lossy(&ran.stdout).contains(" 1 passed; 0 failed"), "{ran:?}");
        return;
    }
    let limit = crate::ALLOCATOR.allocated() + (512 << 20);
    crate::ALLOCATOR.set_limit(limit).expect("less is allocated");
    let mut random = SplitMix64::new(2);
    let mut passed = 0;
    let mut rejected = 0;
    let mut decoded = 0;
    for api in APIS {
        for version in api.since..=api.until {
            for _ in 0..1000 {
                let mut bytes = random_request(api, version, &mut random);
                corrupt_bytes(&mut bytes, &mut random);
                match check_body(api, version, &bytes) {
                    Ok(bytes) => {
                        passed += 1;
                        assert_ne!(
                            decodes_by_hand(api, version, &bytes),
                            Some(false),
                            "{} {version}",
                            api.name
                        );
                        if let Some((left, _)) = round_trip_for(api)(bytes.into(), version) {
                            assert_eq!(left, 0, "{} {version}", api.name);
                            decoded += 1;
                        }
                    }
                    Err(_) => rejected += 1,
                }
            }
        }
    }
    crate::ALLOCATOR.set_limit(usize::MAX).expect("that is no limit");
    assert!(
        passed > 1000 && rejected > 1000 && decoded > 100,
        "{passed} requests matched their schema and {rejected} did not; {decoded} were decoded"
    );
}

/// A megabyte of empty names would be decoded to a hundred times as much.
#[test]
fn many_small_elements_are_rejected() {
    let api = api_named("Metadata");
    let names = 4_000_000_u32;
    let mut bytes = names.to_be_bytes().to_vec();
    bytes.resize(4 + 2 * names as usize, 0);
    let rejected = check_body(api, 1, &bytes).expect_err("it would take too much memory");
    let message = rejected.to_string();
    assert_eq!(message, "topics: decoding would take far more memory than the request has bytes");
    let names = 70_000_u32;
    let mut bytes = names.to_be_bytes().to_vec();
    (0..names).for_each(|_| bytes.extend_from_slice(b"\0\x1da name of thirty characters.."));
    let rejected = check_body(api, 1, &bytes).expect_err("its response would be far longer");
    assert_eq!(rejected.to_string(), "topics: the request has more than 65536 elements");
}

//! Checks the typed requests against scripted brokers. `tests/whole/kafka/mirror_source.rs` uses a real one.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use kafka_protocol::messages::describe_groups_response::*;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::list_offsets_response::*;
use kafka_protocol::messages::metadata_response::*;
use kafka_protocol::messages::offset_fetch_response::*;
use kafka_protocol::messages::{ApiKey, FetchRequest, FetchResponse, OffsetFetchRequest};
use kafka_protocol::protocol::Decodable;
use quire_engine::rng::{Random, SplitMix64};
use quire_kafka::Call;
use quire_kafka::testing::all_calls;
use quire_kafka::testing::generator::{corrupt_bytes, random_message};
use quire_kafka::testing::mock::{MockRequest, serve};
use quire_protocol::{TopicId, limits};
use tokio::net::TcpListener;

use super::session::{FetchSession, SessionOptions};
use super::*;
use crate::config::HostPort;

const LIMITS: FetchLimits = FetchLimits { wait: Duration::ZERO, bytes_max: 4096, partition_bytes_max: 1024 };
const BY_NAME: SessionOptions =
    SessionOptions { is_enabled: true, uses_topic_ids: false, partition_bytes_max: 1 };

/// Returns a source with one scripted broker, its address, and the count of its connections.
async fn start(
    is_old: bool,
    respond: impl FnMut(&MockRequest) -> Option<Vec<u8>> + Send + 'static,
) -> (Source, HostPort, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at: HostPort = listener.local_addr().unwrap().to_string().parse().unwrap();
    let respond = Arc::new(Mutex::new(respond));
    let connections = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&connections);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            count.fetch_add(1, Relaxed);
            socket.set_nodelay(true).unwrap();
            let respond = Arc::clone(&respond);
            tokio::spawn(serve(socket, is_old, move |request| respond.lock().unwrap()(request)));
        }
    });
    (Source::new("old", SourceSettings::plaintext(vec![at.clone()])), at, connections)
}

fn partition(index: u32) -> SourcePartition {
    SourcePartition { topic: "topic".into(), topic_id: None, index, leader_epoch: 0 }
}

fn group(name: &str, at: &HostPort) -> SourceGroup {
    SourceGroup {
        name: name.into(),
        coordinator: at.clone(),
        protocol_type: String::new(),
        state: None,
        kind: None,
    }
}

fn wanted(offsets: &[(u32, u64)]) -> Vec<(SourcePartition, Offset)> {
    offsets.iter().map(|(index, offset)| (partition(*index), Offset(*offset))).collect()
}

/// Each result has a partition's index and the length of its records, whose bytes are that index.
fn fetch_response(session: i32, results: &[(i32, usize)]) -> FetchResponse {
    let partitions = results.iter().map(|(index, len)| {
        PartitionData::default()
            .with_partition_index(*index)
            .with_high_watermark(9)
            .with_records(Some(vec![*index as u8; *len].into()))
    });
    let topic = FetchableTopicResponse::default()
        .with_topic(wire_name("topic"))
        .with_partitions(partitions.collect());
    FetchResponse::default().with_session_id(session).with_responses(vec![topic])
}

/// Returns the request's session id and epoch, its listed partitions, and its forgotten ones.
fn exchange(
    session: &mut FetchSession,
    wanted: &[(SourcePartition, Offset)],
    response: FetchResponse,
) -> String {
    let request = session
        .next_request(wanted, SessionOptions { uses_topic_ids: wanted[0].0.topic_id.is_some(), ..BY_NAME });
    let _ = session.on_response(&request, response);
    let listed: Vec<_> =
        request.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.partition).collect();
    let forgotten: Vec<_> =
        request.forgotten_topics_data.iter().flat_map(|topic| &topic.partitions).collect();
    format!("{}/{} {listed:?} {forgotten:?}", request.session_id, request.session_epoch)
}

#[test]
fn session_lists_only_changes() {
    let session = &mut FetchSession::default();
    let idle = || fetch_response(7, &[]);
    let mut now = wanted(&[(0, 0), (1, 0)]);
    assert_eq!(exchange(session, &now, fetch_response(0, &[]).with_throttle_time_ms(1)), "0/0 [0, 1] []");
    assert_eq!(exchange(session, &now, fetch_response(7, &[(0, 0), (1, 0)])), "0/0 [0, 1] []");
    assert_eq!(exchange(session, &now, idle()), "7/1 [] []");
    now[1].1 = Offset(5);
    assert_eq!(exchange(session, &now, idle()), "7/2 [1] []");
    now = wanted(&[(1, 5), (2, 0)]);
    assert_eq!(exchange(session, &now, idle()), "7/3 [2] [0]");
    now[0].0.leader_epoch = 1;
    assert_eq!(exchange(session, &now, fetch_response(7, &[(99, 0)])), "7/4 [1] []");
    assert_eq!(exchange(session, &now, fetch_response(8, &[(1, 0), (2, 0)])), "7/0 [1, 2] []");
    now[0].0.topic_id = Some(TopicId([1; 16]));
    assert_eq!(exchange(session, &now[..1], idle()), "8/0 [1] []");
}

#[test]
fn served_partitions_move_to_the_end_without_a_session() {
    let session = &mut FetchSession::default();
    let all = wanted(&[(0, 0), (1, 0), (2, 0)]);
    assert_eq!(exchange(session, &all, fetch_response(0, &[(0, 1), (1, 0), (2, 1)])), "0/0 [0, 1, 2] []");
    assert_eq!(exchange(session, &all, fetch_response(0, &[(1, 1), (0, 0), (2, 0)])), "0/0 [1, 0, 2] []");
    assert_eq!(exchange(session, &all, fetch_response(0, &[])), "0/0 [0, 2, 1] []");
}

#[tokio::test]
async fn oversized_batch_and_lost_session_fail_no_partition() {
    for (is_old, len, kept) in
        [(true, 17 << 20, 1024), (false, 17 << 20, 1024), (false, limits::BATCH_BYTES_MAX, 16 << 20)]
    {
        let respond = move |request: &MockRequest| match request.decode::<FetchRequest>().session_epoch {
            0 => request.reply(fetch_response(7, &[(0, 3), (1, len), (2, 5)])),
            _ => request.reply(FetchResponse::default().with_error_code(70)),
        };
        let (source, at, _) = start(is_old, respond).await;
        let mut connection = source.connect(&at).await.unwrap();
        for _ in 0..2 {
            let result = connection.fetch(&wanted(&[(2, 0), (1, 0), (0, 0)]), LIMITS).await.unwrap();
            let records: Vec<_> = result.partitions.into_iter().map(|(_, it)| it.unwrap().records).collect();
            assert!(records == [vec![2; 5], vec![1; kept], vec![0; 3]]);
        }
    }
}

#[tokio::test]
async fn missing_repeated_and_negative_results_fail_only_their_partition() {
    let respond = |request: &MockRequest| {
        let results = [(3, 9), (1, 9), (1, 8), (2, -5), (77, 9)];
        let mut fetched = fetch_response(0, &results.map(|(index, _)| (index, 0)));
        fetched.responses[0].partitions[3].high_watermark = -5;
        let listed = results.map(|(index, offset)| {
            ListOffsetsPartitionResponse::default().with_partition_index(index).with_offset(offset)
        });
        let listed =
            ListOffsetsTopicResponse::default().with_name(wire_name("topic")).with_partitions(listed.into());
        match request.key {
            ApiKey::Fetch => request.reply(fetched),
            _ => request.reply(ListOffsetsResponse::default().with_topics(vec![listed])),
        }
    };
    let (source, at, _) = start(false, respond).await;
    let mut connection = source.connect(&at).await.unwrap();
    let all = [0, 1, 2, 3].map(partition);
    let expected = [Err(NO_VALID_RESULT), Err(NO_VALID_RESULT), Err(NO_VALID_RESULT), Ok(Offset(9))];
    assert_eq!(connection.list_offsets(&all, OffsetSpec::Latest).await.unwrap(), expected);
    let fetched = connection.fetch(&all.map(|it| (it, Offset(0))), LIMITS).await.unwrap().partitions;
    assert_eq!(Vec::from_iter(fetched.into_iter().map(|(_, it)| it.map(|it| it.high_watermark))), expected);
}

#[tokio::test]
async fn metadata_is_checked_and_an_address_of_another_cluster_is_not_used() {
    let respond = |request: &MockRequest| {
        request.reply(MetadataResponse::default().with_cluster_id(Some("b\x1b".into())))
    };
    let (starting, other, _) = start(false, respond).await;
    assert!(starting.metadata(None).await.unwrap_err().to_string().contains("it lists no brokers"));
    let topics = [("topic", [1, 0]), ("gap", [0, i32::MAX]), ("twice", [0, 0])].map(|(name, indexes)| {
        let partitions = indexes.map(|index| {
            MetadataResponsePartition::default().with_partition_index(index).with_leader_id(index.into())
        });
        MetadataResponseTopic::default().with_name(Some(wire_name(name))).with_partitions(partitions.into())
    });
    let broker =
        MetadataResponseBroker::default().with_host(wire_name(&other.host)).with_port(other.port.into());
    let response = MetadataResponse::default()
        .with_cluster_id(Some("a".into()))
        .with_brokers(vec![broker])
        .with_topics(topics.into());
    let (source, ..) = start(false, move |request| request.reply(response.clone())).await;
    let names = ["absent", "gap", "topic", "twice"].map(String::from);
    let metadata = source.metadata(Some(&names)).await.unwrap();
    assert_eq!(Vec::from_iter(metadata.topics.values().map(|topic| topic.error)), [-1, -1, 0, -1]);
    assert_eq!(source.metadata(Some(&names)).await.unwrap(), metadata);
    let offsets = &source.offsets(&metadata, &names, OffsetSpec::Latest).await["topic"];
    assert!(offsets[0].clone().unwrap_err().to_string().contains("it leads to cluster b?, not a"));
    assert_eq!(
        offsets[1].clone().unwrap_err().to_string(),
        "source old: the partition has no leader (LEADER_NOT_AVAILABLE)"
    );
}

#[tokio::test]
async fn old_broker_gives_each_group_its_own_result_over_a_reused_connection() {
    let mut requests = 0;
    let respond =
        move |request: &MockRequest| {
            let number: i64 = request.decode::<OffsetFetchRequest>().group_id.parse().ok()?;
            let commits = [(0, number, 0), (1, -1, 88), (2, -1, 0)].map(|(index, offset, code)| {
                OffsetFetchResponsePartition::default()
                    .with_partition_index(index)
                    .with_committed_offset(offset)
                    .with_error_code(code)
            });
            let topics = vec![OffsetFetchResponseTopic::default().with_partitions(commits.into())];
            let response = OffsetFetchResponse::default()
                .with_topics(topics)
                .with_error_code(if number == 7 { 30 } else { 0 });
            requests += 1;
            // The broker closes the connection once.
            request.reply(response).filter(|_| requests != 300)
        };
    let (source, at, connections) = start(true, respond).await;
    let groups: Vec<_> = (0..600).map(|number| group(&format!("{number:0100}"), &at)).collect();
    let results = source.group_offsets(&groups).await;
    assert_eq!((results.len(), connections.load(Relaxed)), (600, 2));
    for (result, number) in results.into_iter().zip(0..) {
        let expected = match number {
            7 => Err(Some(ResponseError::GroupAuthorizationFailed)),
            _ => Ok(vec![Ok(Offset(number)), Err(ResponseError::UnstableOffsetCommit)]),
        };
        assert_eq!(
            result.map(|commits| commits.iter().map(|it| it.offset).collect()).map_err(|error| error.code()),
            expected
        );
    }
}

#[test]
fn random_fetch_responses_give_ordered_offsets_for_requested_partitions() {
    let mut random = SplitMix64::new(1);
    let mut session = FetchSession::default();
    let mut valid = 0;
    for round in 0..10_000 {
        let all = wanted(&[(0, 0), (1, 0), (2, 0)][round % 3..]);
        let request = session.next_request(&all, BY_NAME);
        let bytes = random_message(FetchRequest::RESPONSE, 11, &mut random, true);
        let response = FetchResponse::decode(&mut &bytes[..], 11).unwrap().with_error_code(0);
        for (position, result) in session.on_response(&request, response).unwrap().partitions {
            assert!(position < all.len());
            let Ok(Fetched { log_start, last_stable, high_watermark, .. }) = result else { continue };
            assert!(log_start.max(last_stable) <= high_watermark && high_watermark <= Offset::MAX);
            valid += 1;
        }
    }
    assert!(valid > 20, "{valid}");
}

#[tokio::test]
async fn unreadable_subscription_has_unknown_topics() {
    let respond = |request: &MockRequest| {
        let groups = [("whole", b"\0\x03\0\0\0\x01\0\x01t.."), ("cut", b"\0\x03\xff\0\0\0\0\x01t..")].map(
            |(name, bytes)| {
                let member = DescribedGroupMember::default().with_member_metadata(bytes[..].into());
                DescribedGroup::default()
                    .with_group_id(wire_name(name))
                    .with_protocol_type("consumer".into())
                    .with_members(vec![member])
            },
        );
        request.reply(DescribeGroupsResponse::default().with_groups(groups.into()))
    };
    let (source, at, _) = start(false, respond).await;
    let expected =
        [None, Some(["t".to_owned()].into())].map(|topics| Ok(Subscription { members: 1, topics }));
    assert_eq!(source.subscriptions(&[group("cut", &at), group("whole", &at)]).await, expected);
}

/// The tasks are spawned, which also checks that every request can move between threads.
#[tokio::test]
async fn random_responses_cause_no_panic_and_no_control_characters() {
    let mut failures = 0;
    for seed in 0..2 {
        let mut random = SplitMix64::new(seed);
        let respond = move |request: &MockRequest| {
            let call = all_calls().into_iter().find(|call| call.key == request.key as i16)?;
            let mut bytes = random_message(call.schema, request.version, &mut random, true);
            // The throttle time stays 0.
            let mut rest = bytes.split_off(4);
            if random.next_u64().is_multiple_of(4) {
                corrupt_bytes(&mut rest, &mut random);
            }
            Some([vec![0; 4], rest].concat())
        };
        let (_, at, _) = start(seed == 0, respond).await;
        for _ in 0..100 {
            let errors = tokio::spawn(send_every_request(at.clone())).await.unwrap();
            assert!(
                errors.iter().flatten().all(|error| !error.to_string().contains(char::is_control)),
                "{errors:?}"
            );
            failures += errors.iter().flatten().count();
        }
    }
    assert!(failures > 0, "{failures}");
}

async fn send_every_request(at: HostPort) -> Vec<Option<SourceError>> {
    let source = Source::new("old", SourceSettings::plaintext(vec![at.clone()]));
    let topics = ["topic".to_owned()];
    let all = wanted(&[(0, 0), (1, 0)]);
    let groups = [group("topic", &at), SourceGroup { kind: Some("consumer".into()), ..group("", &at) }];
    let topic = SourceTopic {
        partitions: vec![SourceLeader { leader: Some(0), leader_epoch: 0 }],
        ..SourceTopic::default()
    };
    let metadata = SourceMetadata {
        cluster_id: String::new(),
        brokers: [(0, at.clone())].into(),
        topics: [(topics[0].clone(), topic)].into(),
    };
    let mut connection = source.connect(&at).await.unwrap();
    vec![
        connection.fetch(&all, LIMITS).await.err(),
        connection.fetch(&all, LIMITS).await.err(),
        connection.epoch_ends(&[(partition(0), 0)]).await.err(),
        connection.list_offsets(&[partition(0)], OffsetSpec::Earliest).await.err(),
        source.offsets(&metadata, &topics, OffsetSpec::Latest).await["topic"][0].clone().err(),
        source.groups(&metadata).await.failures.pop(),
        source.group_offsets(&groups).await.remove(1).err(),
        source.group_offsets_of(&groups, &[partition(0)]).await.remove(1).err(),
        source.subscriptions(&groups).await.remove(1).err(),
        source.topic_settings(&topics).await.err(),
        source.acls().await.err(),
        source.scram_users().await.err(),
        source.quotas().await.err(),
        source.cluster_operations().await.err(),
        // This must be the last request, because later ones would connect to the random addresses in its response.
        source.metadata(None).await.err(),
    ]
}

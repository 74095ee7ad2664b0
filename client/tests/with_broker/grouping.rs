//! Consumer groups: assignment, commits and redelivery.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_client::{
    Client, ClientConfig, ConsumeError, ConsumedRecord, ErrorCode, GroupConsumer, GroupConsumerBuilder,
    GroupState, NewTopic, Offset, Position, Record, RecordAcks, TopicAlteration, TopicPartition,
};
use quire_test_support::{HANG_TIMEOUT, wait_until};
use quire_testing::TestBroker;
use tokio::time::timeout;

use crate::support::{TIMEOUT, record};

pub fn member_builder(client: &Client, group: &str) -> GroupConsumerBuilder {
    client.consumer().group(group).topics(["t"]).commit_interval(Duration::from_millis(20))
}

fn join_group(client: &Client, group: &str) -> GroupConsumer {
    member_builder(client, group).build().expect("settings that hold")
}

/// Produces this many numbered records, spread over the partitions.
async fn produce_records(client: &Client, count: u32) {
    let producer = client.producer().build();
    for number in 0..count {
        let numbered = Record { key: Some(number.to_string().into()), ..record(number.to_string()) };
        drop(producer.enqueue("t", numbered).await.expect("room"));
    }
    producer.close().await.expect("acknowledged");
}

async fn start_with_records(partitions: u32, records: u32) -> TestBroker {
    let rig = TestBroker::with_topic("t", partitions).await;
    produce_records(rig.client(), records).await;
    rig
}

async fn next_record(consumer: &mut GroupConsumer) -> ConsumedRecord {
    timeout(TIMEOUT, consumer.next()).await.expect("in time").expect("a record")
}

fn partition_and_offset(record: &ConsumedRecord) -> (u32, u64) {
    (record.partition.0, record.offset.0)
}

async fn read_positions(consumer: &mut GroupConsumer, count: usize) -> Vec<(u32, u64)> {
    let mut places = Vec::new();
    while places.len() < count {
        places.push(partition_and_offset(&next_record(consumer).await));
    }
    places
}

/// Polls the member until this many partitions are assigned to it.
async fn until_assigned(consumer: &mut GroupConsumer, count: usize) {
    let assigned = async {
        while consumer.assignment().len() != count {
            // Records that arrive meanwhile are discarded.
            let _ = timeout(Duration::from_millis(5), consumer.next()).await;
        }
    };
    let is_assigned = timeout(TIMEOUT, assigned).await.is_ok();
    assert!(is_assigned, "expected {count} partitions, and got {:?}", consumer.assignment());
}

async fn committed_offsets(client: &Client, group: &str) -> BTreeMap<TopicPartition, Offset> {
    let described = client.admin().describe_group(group).await.expect("it is there");
    described.offsets.into_iter().map(|offset| (offset.id, offset.offset)).collect()
}

async fn committed_records(client: &Client, group: &str) -> u64 {
    committed_offsets(client, group).await.values().map(|offset| offset.0).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn member_resumes_at_the_committed_offset() {
    let rig = start_with_records(3, 100).await;
    let mut first = join_group(rig.client(), "g");
    let mut seen = read_positions(&mut first, 40).await;
    first.commit_sync().await.expect("committed");
    assert_eq!(committed_records(rig.client(), "g").await, 40);
    first.leave().await.expect("it leaves");
    let mut second = join_group(rig.client(), "g");
    seen.extend(read_positions(&mut second, 60).await);
    let unique: BTreeSet<_> = seen.iter().copied().collect();
    assert_eq!((seen.len(), unique.len()), (100, 100), "nothing twice, nothing missing");
    second.commit_sync().await.expect("committed");
    second.leave().await.expect("it leaves");
    // A new group starts at the beginning, unless it is configured to start at the end.
    let mut other = join_group(rig.client(), "other");
    assert_eq!(read_positions(&mut other, 100).await.len(), 100);
    let mut late =
        member_builder(rig.client(), "late").from(Position::End).build().expect("settings that hold");
    until_assigned(&mut late, 3).await;
    produce_records(rig.client(), 1).await;
    let place = partition_and_offset(&next_record(&mut late).await);
    assert!(!unique.contains(&place), "{place:?} was there before");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_counts_as_processed_when_the_next_one_is_asked_for() {
    let rig = start_with_records(1, 3).await;
    let mut consumer = join_group(rig.client(), "g");
    read_positions(&mut consumer, 2).await;
    consumer.leave().await.expect("it leaves");
    assert_eq!(committed_records(rig.client(), "g").await, 1, "the second one is in hand");
}

/// Rebalancing is incremental: partitions that stay with their member are read without a pause.
#[tokio::test(flavor = "multi_thread")]
async fn members_share_partitions_and_rebalance_incrementally() {
    let rig = TestBroker::with_topic("t", 4).await;
    let events = Arc::new(Mutex::new(Vec::new()));
    let note = |what: &'static str| {
        let events = Arc::clone(&events);
        move |partitions: &[quire_client::GroupPartition]| {
            assert!(partitions.iter().all(|partition| !partition.is_lost && &*partition.topic == "t"));
            let ids: BTreeSet<_> = partitions.iter().map(|partition| partition.id.partition.0).collect();
            events.lock().expect("no panics").push((what, ids));
        }
    };
    let mut first = member_builder(rig.client(), "g")
        .on_assigned(note("assigned"))
        .on_revoked(note("revoked"))
        .build()
        .expect("settings that hold");
    until_assigned(&mut first, 4).await;
    let mut second = join_group(rig.client(), "g");
    let (mut kept, mut taken) = (BTreeSet::new(), BTreeSet::new());
    tokio::join!(until_assigned(&mut first, 2), until_assigned(&mut second, 2));
    kept.extend(first.assignment().iter().map(|partition| partition.id.partition.0));
    taken.extend(second.assignment().iter().map(|partition| partition.id.partition.0));
    assert!(kept.is_disjoint(&taken) && kept.len() + taken.len() == 4, "{kept:?} {taken:?}");
    let seen_events = events.lock().expect("no panics").clone();
    assert_eq!(seen_events[0], ("assigned", BTreeSet::from([0, 1, 2, 3])));
    assert_eq!(seen_events[1..], [("revoked", taken.clone())], "what stays is not given up first");

    let described = rig.client().admin().describe_group("g").await.expect("it is there");
    assert_eq!((described.summary.state, described.members.len()), (GroupState::Stable, 2));
    assert_eq!(described.assignor, "sticky");
    let ids: BTreeSet<_> = described.members.iter().map(|member| member.id.as_str()).collect();
    assert_eq!(ids, BTreeSet::from([first.member(), second.member()]));

    produce_records(rig.client(), 200).await;
    let (mut by_first, mut by_second) = (Vec::new(), Vec::new());
    let read = async {
        while by_first.len() + by_second.len() < 200 {
            tokio::select! {
                record = first.next() => by_first.push(partition_and_offset(&record.expect("a record"))),
                record = second.next() => by_second.push(partition_and_offset(&record.expect("a record"))),
            }
        }
    };
    timeout(TIMEOUT, read).await.expect("in time");
    assert!(by_first.iter().all(|(partition, _)| kept.contains(partition)));
    assert!(by_second.iter().all(|(partition, _)| taken.contains(partition)));
    let unique: BTreeSet<_> = by_first.iter().chain(&by_second).collect();
    assert_eq!(unique.len(), 200);
    // The partitions of a leaving member are reassigned at once.
    second.commit_sync().await.expect("committed");
    second.leave().await.expect("it leaves");
    until_assigned(&mut first, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_and_members_outlive_a_restart_of_the_broker() {
    let mut rig = start_with_records(2, 50).await;
    let mut consumer = join_group(rig.client(), "g");
    let mut seen = read_positions(&mut consumer, 30).await;
    consumer.commit_sync().await.expect("committed");
    rig.restart().await;
    let client = rig.connect().await;
    assert_eq!(committed_records(&client, "g").await, 30);
    // The member keeps its id and session.
    let described = client.admin().describe_group("g").await.expect("it is there");
    assert_eq!(described.members.len(), 1);
    seen.extend(read_positions(&mut consumer, 20).await);
    assert_eq!(seen.iter().collect::<BTreeSet<_>>().len(), 50);
    assert_eq!(seen.len(), 50, "nothing came twice");
    consumer.commit_sync().await.expect("committed");
    assert_eq!(committed_records(&client, "g").await, 50);
}

#[tokio::test(flavor = "multi_thread")]
async fn static_member_rejoins_without_a_rebalance() {
    let rig = TestBroker::with_topic("t", 2).await;
    let instance =
        |name: &str| member_builder(rig.client(), "g").instance_id(name).build().expect("settings that hold");
    let (mut a, mut b) = (instance("a"), instance("b"));
    tokio::join!(until_assigned(&mut a, 1), until_assigned(&mut b, 1));
    let had = a.assignment();
    a.leave().await.expect("it leaves");
    let described = rig.client().admin().describe_group("g").await.expect("it is there");
    assert_eq!(described.members.iter().filter(|member| member.is_away).count(), 1, "{described:?}");
    let mut again = instance("a");
    until_assigned(&mut again, 1).await;
    assert_eq!((again.assignment(), b.assignment().len()), (had, 1));
    // A second member with this instance id waits until a crashed one would be detected, then is rejected.
    let mut twice = member_builder(rig.client(), "g")
        .instance_id("b")
        .session_timeout(Duration::from_secs(1))
        .build()
        .expect("settings that hold");
    let refused = timeout(TIMEOUT, twice.next()).await.expect("in time").expect_err("it is taken");
    assert_eq!(refused.code(), Some(ErrorCode::InstanceInUse), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_stops_polling_leaves_and_rejoins() {
    let rig = start_with_records(2, 40).await;
    let lost = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&lost);
    let mut slow = member_builder(rig.client(), "g")
        .poll_interval(Duration::from_millis(300))
        .on_revoked(move |partitions| {
            *counted.lock().expect("no panics") +=
                partitions.iter().filter(|partition| partition.is_lost).count();
        })
        .build()
        .expect("settings that hold");
    read_positions(&mut slow, 5).await;
    let mut other = join_group(rig.client(), "g");
    until_assigned(&mut other, 2).await;
    // The member lost its partitions: it gets an error, and then reads only its new assignment.
    let error = slow.commit_sync().await.expect_err("it is no member");
    assert_eq!(error.code(), Some(ErrorCode::UnknownMember), "{error}");
    tokio::join!(until_assigned(&mut slow, 1), until_assigned(&mut other, 1));
    assert_eq!(*lost.lock().expect("no panics"), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_is_paused_and_resumed_and_read_again_from_where_one_seeks() {
    let rig = start_with_records(2, 60).await;
    let mut consumer =
        member_builder(rig.client(), "g").commit_manually().build().expect("settings that hold");
    until_assigned(&mut consumer, 2).await;
    let first = next_record(&mut consumer).await.partition;
    assert!(consumer.pause("t", first) && !consumer.pause("t", quire_client::PartitionIndex(9)));
    let paused = consumer.lag().into_iter().find(|lag| lag.partition == first).expect("it is read");
    assert!(paused.is_paused);
    let ends = rig.client().admin().list_offsets("t", [(first, Position::End)]).await.expect("asked");
    let others = 60 - ends[0].offset.0 as usize;
    while consumer.lag().iter().any(|lag| lag.partition != first && lag.records > 0) {
        assert_ne!(next_record(&mut consumer).await.partition, first, "it is paused");
    }
    assert!(timeout(Duration::from_millis(100), consumer.next()).await.is_err());
    assert!(others > 0 && consumer.resume("t", first));
    let resumed = next_record(&mut consumer).await;
    assert_eq!((resumed.partition, resumed.offset), (first, paused.position));
    while consumer.lag().iter().any(|lag| lag.records > 0) {
        next_record(&mut consumer).await;
    }
    consumer.commit_sync().await.expect("committed");
    assert!(consumer.seek("t", first, Offset(0)));
    assert_eq!(partition_and_offset(&next_record(&mut consumer).await), (first.0, 0));
    // The committed offset does not go back.
    consumer.commit_sync().await.expect("no error");
    assert_eq!(committed_records(rig.client(), "g").await, 60);
}

/// A cancelled poll must not count as waiting for a record.
#[tokio::test(flavor = "multi_thread")]
async fn only_a_pending_poll_keeps_an_idle_member() {
    let rig = TestBroker::with_topic("t", 2).await;
    let lost = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&lost);
    let poll_interval = Duration::from_millis(300);
    let mut consumer = member_builder(rig.client(), "g")
        .poll_interval(poll_interval)
        .on_revoked(move |partitions| *counted.lock().expect("no panics") += partitions.len())
        .build()
        .expect("settings that hold");
    until_assigned(&mut consumer, 2).await;
    assert!(timeout(5 * poll_interval, consumer.next()).await.is_err(), "there is none");
    assert_eq!((*lost.lock().expect("no panics"), consumer.assignment().len()), (0, 2));
    let mut other = join_group(rig.client(), "g");
    until_assigned(&mut other, 2).await;
}

/// Otherwise the coordinator would wait for a member that left while its join was in flight.
#[tokio::test(flavor = "multi_thread")]
async fn leaving_during_a_join_removes_the_member() {
    let rig = TestBroker::with_topic("t", 1).await;
    let mut first = join_group(rig.client(), "g");
    until_assigned(&mut first, 1).await;
    for wait in 0..8 {
        let mut consumer = join_group(rig.client(), "g");
        let _ = timeout(Duration::from_millis(wait), consumer.next()).await;
        consumer.leave().await.expect("it leaves");
        let described = rig.client().admin().describe_group("g").await.expect("it is there");
        let members: Vec<_> = described.members.iter().map(|member| member.id.as_str()).collect();
        assert_eq!(members, [first.member()]);
    }
}

/// A seek is not a poll, so it must not mark the current record as processed.
#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_one_seeks_away_from_is_not_processed() {
    let rig = start_with_records(1, 10).await;
    let mut consumer = join_group(rig.client(), "g");
    assert_eq!(read_positions(&mut consumer, 3).await, [(0, 0), (0, 1), (0, 2)]);
    assert!(consumer.seek("t", quire_client::PartitionIndex(0), Offset(2)));
    consumer.leave().await.expect("it leaves");
    assert_eq!(committed_records(rig.client(), "g").await, 2);
}

/// The offset must not be treated as a log truncation, which would redeliver everything.
#[tokio::test(flavor = "multi_thread")]
async fn a_seek_beyond_the_end_is_an_error_and_reading_continues_at_the_end() {
    let rig = start_with_records(1, 10).await;
    let mut consumer = join_group(rig.client(), "g");
    read_positions(&mut consumer, 10).await;
    let partition = quire_client::PartitionIndex(0);
    for (is_paused, end) in [(false, 10), (true, 11)] {
        assert!(!is_paused || consumer.pause("t", partition));
        assert!(consumer.seek("t", partition, Offset(1000)));
        assert!(!is_paused || consumer.resume("t", partition));
        let error = timeout(TIMEOUT, consumer.next()).await.expect("in time").expect_err("there is none");
        assert_matches!(error, ConsumeError::OffsetOutOfRange { .. }, "{error}");
        produce_records(rig.client(), 1).await;
        assert_eq!(partition_and_offset(&next_record(&mut consumer).await), (0, end));
        consumer.commit_sync().await.expect("committed");
        assert_eq!(committed_records(rig.client(), "g").await, end + 1);
    }
}

/// The longest timeout must not overflow the clock.
#[tokio::test(flavor = "multi_thread")]
async fn maximum_timeouts_do_not_overflow() {
    let rig = start_with_records(1, 3).await;
    let patient = member_builder(rig.client(), "g")
        .session_timeout(Duration::MAX)
        .rebalance_timeout(Duration::MAX)
        .poll_interval(Duration::MAX)
        .commit_interval(Duration::MAX);
    let mut consumer = patient.build().expect("settings that hold");
    read_positions(&mut consumer, 3).await;
    consumer.leave().await.expect("it leaves");
    assert_eq!(committed_records(rig.client(), "g").await, 2, "the third was not done with");
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_commits_are_all_that_is_committed() {
    let rig = start_with_records(1, 10).await;
    let mut consumer =
        member_builder(rig.client(), "g").commit_manually().build().expect("settings that hold");
    read_positions(&mut consumer, 4).await;
    consumer.commit();
    read_positions(&mut consumer, 3).await;
    consumer.leave().await.expect("it leaves");
    assert_eq!(committed_records(rig.client(), "g").await, 4);
    let mut again = join_group(rig.client(), "g");
    assert_eq!(partition_and_offset(&next_record(&mut again).await), (0, 4));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_listed_described_moved_and_deleted() {
    let rig = start_with_records(2, 20).await;
    let admin = rig.client().admin();
    assert_eq!(admin.list_groups().await.expect("asked").groups, []);
    let refused = admin.describe_group("g").await.expect_err("there is none");
    assert_eq!(refused.code(), Some(ErrorCode::UnknownGroup), "{refused}");
    let mut consumer = join_group(rig.client(), "g");
    read_positions(&mut consumer, 20).await;
    consumer.commit_sync().await.expect("committed");
    let described = admin.describe_group("g").await.expect("it is there");
    let progress = admin.group_progress(&described).await.expect("asked");
    assert_eq!(progress.len(), 2);
    for partition in &progress {
        let log = partition.log.as_ref().expect("its leader answers");
        assert_eq!((log.lag, log.behind, log.lost, partition.member), (0, None, 0, Some(0)));
        assert_eq!(Some(log.end), partition.committed);
    }
    let offsets: BTreeMap<_, _> = progress.iter().map(|partition| (partition.id, Offset(3))).collect();
    let refused = admin.reset_group("g", &offsets, &BTreeSet::new()).await.expect_err("it has a member");
    assert_eq!(refused.code(), Some(ErrorCode::GroupNotEmpty), "{refused}");
    let refused = admin.delete_group("g").await.expect_err("it has a member");
    assert_eq!(refused.code(), Some(ErrorCode::GroupNotEmpty), "{refused}");
    consumer.leave().await.expect("it leaves");

    admin.reset_group("g", &offsets, &BTreeSet::new()).await.expect("it is empty");
    assert_eq!(committed_offsets(rig.client(), "g").await, offsets);
    let described = admin.describe_group("g").await.expect("it is there");
    for partition in admin.group_progress(&described).await.expect("asked") {
        let log = partition.log.expect("its leader answers");
        assert_eq!(log.lag, log.end.0 - 3);
        assert!(log.behind.is_some_and(|behind| behind < TIMEOUT) && log.retention_in.is_some(), "{log:?}");
    }
    // A partition without a commit has lag too, from its beginning.
    let forget = progress[1].id;
    admin.reset_group("g", &BTreeMap::new(), &BTreeSet::from([forget])).await.expect("it is empty");
    let described = admin.describe_group("g").await.expect("it is there");
    let after = admin.group_progress(&described).await.expect("asked");
    let log = after[1].log.as_ref().expect("its leader answers");
    assert_eq!((after[1].committed, log.lag, log.lost), (None, log.end.0, 0));
    assert!(log.behind.is_some_and(|behind| behind < TIMEOUT) && log.retention_in.is_some(), "{log:?}");
    admin.reset_group("g", &offsets, &BTreeSet::new()).await.expect("it is empty");
    let listed = wait_until("all coordinators have loaded", async || {
        Some(admin.list_groups().await.expect("asked")).filter(|listed| listed.unknown.is_empty())
    })
    .await;
    let names: Vec<_> = listed.groups.iter().map(|group| (group.name.as_str(), group.state)).collect();
    assert_eq!(names, [("g", GroupState::Empty)]);
    let mut again = join_group(rig.client(), "g");
    assert_eq!(next_record(&mut again).await.offset, Offset(3));
    again.leave().await.expect("it leaves");
    admin.delete_group("g").await.expect("it is empty");
    let refused = admin.describe_group("g").await.expect_err("it is gone");
    assert_eq!(refused.code(), Some(ErrorCode::UnknownGroup), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_progress_of_all_groups_equals_that_of_each() {
    let rig = start_with_records(2, 20).await;
    let admin = rig.client().admin();
    let topic = admin.describe_topic_at_leaders("t").await.expect("it is there");
    let first = &topic.partitions[0];
    let id = TopicPartition { topic: topic.id, partition: first.partition };
    for (name, offset) in [("behind", Offset(3)), ("done", first.high_watermark)] {
        admin.reset_group(name, &BTreeMap::from([(id, offset)]), &BTreeSet::new()).await.expect("it is new");
    }
    let without_times = |mut all: Vec<quire_client::GroupProgress>| {
        for log in all.iter_mut().flat_map(|progress| &mut progress.log) {
            log.behind = log.behind.map(|_| Duration::ZERO);
            log.retention_in = log.retention_in.map(|_| Duration::ZERO);
        }
        all
    };
    wait_until("all partitions of the new offsets topic are loaded", async || {
        admin.all_group_reports().await.expect("asked").unknown.is_empty().then_some(())
    })
    .await;
    let mut ages = quire_client::RecordAges::default();
    // The second round uses the ages of the first, and "done" has lag by then.
    for _ in 0..2 {
        let groups = admin.all_group_reports().await.expect("asked");
        assert_eq!((groups.reports.len(), groups.unknown.len()), (2, 0));
        let topics = admin.describe_all_topics().await.expect("asked");
        assert!(topics.contains(&admin.describe_topic_at_leaders("t").await.expect("it is there")));
        let all = admin.progress_of_groups(&groups.reports, &topics, &mut ages).await;
        for (group, progress) in groups.reports.iter().zip(all) {
            let alone = admin.group_progress(&group.description).await.expect("asked");
            assert_eq!(without_times(progress), without_times(alone));
        }
        produce_records(rig.client(), 20).await;
    }
}

/// The topic may be created after the group, grow, and be deleted.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_follows_its_topics() {
    let rig = TestBroker::start().await;
    let admin = rig.client().admin();
    let mut consumer = join_group(rig.client(), "g");
    assert!(timeout(Duration::from_millis(200), consumer.next()).await.is_err());
    admin.create_topic(NewTopic::new("t").partitions(1)).await.expect("created");
    until_assigned(&mut consumer, 1).await;
    produce_records(rig.client(), 5).await;
    assert_eq!(read_positions(&mut consumer, 5).await.len(), 5);
    admin.alter_topic(TopicAlteration::new("t").partitions(3)).await.expect("altered");
    until_assigned(&mut consumer, 3).await;
    admin.delete_topic("t").await.expect("deleted");
    until_assigned(&mut consumer, 0).await;
    assert_eq!(committed_offsets(rig.client(), "g").await, BTreeMap::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_topic_is_internal() {
    let rig = TestBroker::with_topic("t", 1).await;
    let mut consumer = join_group(rig.client(), "g");
    until_assigned(&mut consumer, 1).await;
    let admin = rig.client().admin();
    let producer = rig.client().producer().build();
    let refused = producer.send("__consumer_offsets", record("x")).await.expect_err("the topic is internal");
    assert_eq!(refused.code(), Some(ErrorCode::NotAuthorized), "{refused}");
    let refused = admin.delete_topic("__consumer_offsets").await.expect_err("it stays");
    assert_eq!(refused.code(), Some(ErrorCode::NotPossible), "{refused}");
    let refused =
        admin.create_topic(NewTopic::new("__transaction_state")).await.expect_err("such names are taken");
    assert_eq!(refused.code(), Some(ErrorCode::NotPossible), "{refused}");
}

/// Records produced between two members must be read even if the first one committed no record.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_began_at_the_end_skips_nothing_after_that() {
    let rig = start_with_records(2, 10).await;
    let late = || member_builder(rig.client(), "late").from(Position::End).commit_manually();
    let mut first = late().build().expect("settings that hold");
    until_assigned(&mut first, 2).await;
    first.leave().await.expect("it leaves");
    produce_records(rig.client(), 7).await;
    rig.client().admin().alter_topic(TopicAlteration::new("t").partitions(4)).await.expect("altered");
    produce_records(rig.client(), 20).await;
    let mut second = late().build().expect("settings that hold");
    let places = read_positions(&mut second, 27).await;
    assert!(places.iter().any(|(partition, _)| *partition >= 2), "{places:?}");
    let more = timeout(Duration::from_millis(300), second.next()).await;
    assert!(more.is_err(), "what was there before the group is not its own: {more:?}");
}

/// Otherwise each member in turn would be assigned more partitions than it can read, and fail.
#[tokio::test(flavor = "multi_thread")]
async fn members_are_given_no_more_than_they_can_read() {
    let rig = TestBroker::with_topic("t", 5).await;
    let unassigned = async || {
        let report = rig.client().admin().group_report("g").await.expect("it is there");
        report.unassigned.len()
    };
    let mut members = Vec::new();
    for (assigned, left) in [(2, 3), (2, 1), (1, 0)] {
        let config = ClientConfig { partition_streams: 4, ..ClientConfig::default() };
        let client = Client::connect_configured(rig.profile(), config).await.expect("connected");
        let mut joined = join_group(&client, "g");
        until_assigned(&mut joined, assigned).await;
        assert_eq!(unassigned().await, left);
        members.push((client, joined));
    }
    produce_records(rig.client(), 100).await;
    let mut seen = BTreeSet::new();
    let read_all = async {
        while seen.len() < 100 {
            for (_, member) in &mut members {
                if let Ok(record) = timeout(Duration::from_millis(5), member.next()).await {
                    seen.insert(partition_and_offset(&record.expect("no member fails")));
                }
            }
        }
    };
    timeout(HANG_TIMEOUT, read_all).await.expect("every partition is somebody's");
}

/// Workers finish records in any order.
#[tokio::test(flavor = "multi_thread")]
async fn acks_are_committed_up_to_the_first_gap() {
    let rig = start_with_records(1, 6).await;
    let acks = RecordAcks::new();
    let mut consumer =
        member_builder(rig.client(), "g").commit_acknowledged(&acks).build().expect("settings that hold");
    let mut records = Vec::new();
    for _ in 0..6 {
        records.push(next_record(&mut consumer).await);
    }
    for place in [1, 2, 5] {
        acks.ack(&records[place]);
    }
    consumer.commit_sync().await.expect("there is nothing to commit but where it began");
    assert_eq!((committed_records(rig.client(), "g").await, acks.outstanding()), (0, 3));
    acks.ack(&records[0]);
    consumer.commit_sync().await.expect("committed");
    assert_eq!(committed_records(rig.client(), "g").await, 3);
    acks.ack(&records[3]);
    consumer.leave().await.expect("it leaves");
    assert_eq!(committed_records(rig.client(), "g").await, 4, "leaving commits what was acknowledged");
}

#[tokio::test(flavor = "multi_thread")]
async fn finished_records_are_committed_on_revocation() {
    let rig = start_with_records(2, 20).await;
    let (acks, in_hand) = (RecordAcks::new(), Arc::new(Mutex::new(Vec::<ConsumedRecord>::new())));
    let (finishing, unfinished) = (acks.clone(), Arc::clone(&in_hand));
    let mut first = member_builder(rig.client(), "g")
        .commit_interval(Duration::from_secs(3600))
        .commit_acknowledged(&acks)
        .on_revoked(move |_| {
            unfinished.lock().expect("no panics").iter().for_each(|record| finishing.ack(record))
        })
        .build()
        .expect("settings that hold");
    for _ in 0..20 {
        let record = next_record(&mut first).await;
        in_hand.lock().expect("no panics").push(record);
    }
    let mut second = join_group(rig.client(), "g");
    tokio::join!(until_assigned(&mut first, 1), until_assigned(&mut second, 1));
    let given_up = second.assignment()[0].id;
    let read = in_hand
        .lock()
        .expect("no panics")
        .iter()
        .filter(|record| record.partition == given_up.partition)
        .count();
    let committed = committed_offsets(rig.client(), "g").await;
    assert_eq!(committed[&given_up], Offset(read as u64), "nothing of it comes twice");
}

#[tokio::test(flavor = "multi_thread")]
async fn start_position_may_be_set_before_the_group() {
    let rig = start_with_records(1, 3).await;
    let consumer = rig.client().consumer().topic("t").from(Position::Offset(Offset(2))).group("g");
    let mut consumer = consumer.start().await.expect("settings that hold");
    let record = timeout(TIMEOUT, consumer.try_next()).await.expect("in time").expect("no error");
    assert_eq!(record.map(|record| record.offset), Some(Offset(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn group_start_reports_an_unknown_topic() {
    let rig = TestBroker::with_topic("t", 1).await;
    let refused = rig.client().consumer().group("g").topics(["nowhere"]).start().await;
    assert_eq!(refused.expect_err("it is not there").code(), Some(ErrorCode::UnknownTopic));
}

/// A start position that is set before the group must not be ignored.
#[tokio::test]
async fn start_offset_that_looks_like_a_time_is_rejected() {
    let rig = TestBroker::with_topic("t", 2).await;
    let client = rig.client();
    produce_records(client, 10).await;
    let from = Position::Offset(Offset(1_371_081_600_000));
    let mut consumer = member_builder(client, "g").from(from).build().expect("settings that hold");
    let error = timeout(TIMEOUT, consumer.next()).await.expect("in time").expect_err("it is a time");
    assert_eq!(error.code(), Some(ErrorCode::OffsetOutOfRange));
    assert!(error.to_string().contains("2013-06-13T00:00:00Z"), "{error}");
}

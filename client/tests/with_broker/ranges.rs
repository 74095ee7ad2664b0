//! Groups that process a range and then end, and settings that cannot take effect.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use quire_client::{
    Acks, Client, ConsumeError, ConsumedRecord, ConsumerBuilder, GroupConsumer, NewTopic, Offset, Position,
    Record, RecordAcks, Timestamp,
};
use quire_test_support::HANG_TIMEOUT;
use quire_testing::TestBroker;
use tokio::time::timeout;

use crate::support::{partition, read_to_end, record_at};

/// Three partitions with the records 0 to 29 in turn, whose timestamps are their numbers.
async fn thirty_records() -> TestBroker {
    let rig = TestBroker::with_topic("t", 3).await;
    let producer = rig.client().producer().build();
    for number in 0..30u32 {
        let record = record_at(number.to_string(), number.into());
        drop(producer.enqueue_to("t", partition(number % 3), record).await.expect("room"));
    }
    producer.close().await.expect("acknowledged");
    rig
}

fn between(client: &Client, from: i64, until: i64) -> ConsumerBuilder {
    let [from, until] = [from, until].map(|time| Position::Timestamp(Timestamp(time)));
    client.consumer().topic("t").from(from).until(until)
}

fn numbers(records: &[ConsumedRecord]) -> Vec<i64> {
    let mut numbers = Vec::from_iter(records.iter().map(|record| record.timestamp.0));
    numbers.sort_unstable();
    numbers
}

async fn committed(client: &Client, group: &str) -> Vec<u64> {
    let described = client.admin().describe_group(group).await.expect("it exists");
    described.offsets.iter().map(|committed| committed.offset.0).collect()
}

async fn read_range(member: &mut GroupConsumer) -> Vec<ConsumedRecord> {
    let mut records = Vec::new();
    while let Some(record) =
        timeout(HANG_TIMEOUT, member.try_next()).await.expect("it ends").expect("readable")
    {
        records.push(record);
    }
    records
}

#[tokio::test(flavor = "multi_thread")]
async fn member_returns_the_records_of_a_plain_consumer_and_commits_them() {
    let rig = thirty_records().await;
    let (client, all) = (rig.client(), || rig.client().consumer().topic("t"));
    let ranges = [
        (between(client, 9, 21), [7, 7, 7]),
        (between(client, 10, 11), [4, 4, 3]),
        (all().from(Position::Offset(Offset(2))).until(Position::Offset(Offset(5))), [5, 5, 5]),
        (all().until(Position::BeforeEnd(4)).end_offsets([(partition(1), Offset(1))]), [6, 1, 6]),
        (all().until(Position::End).partitions([partition(2)]), [0, 0, 10]),
        (all().follow(false), [10, 10, 10]),
    ];
    for (number, (range, ends)) in ranges.into_iter().enumerate() {
        let expected = numbers(&read_to_end(range.clone().build().await.expect("built")).await);
        let name = format!("g{number}");
        let mut member = range.clone().group(&name).start().await.expect("it starts");
        assert_eq!(numbers(&read_range(&mut member).await), expected, "{name}");
        assert_eq!(committed(client, &name).await, ends, "{name}");
        assert_eq!(member.next().await, Err(ConsumeError::EndOfRange));
        member.leave().await.expect("it leaves");

        let mut again = range.group(&name).start().await.expect("it starts");
        assert_eq!(read_range(&mut again).await, [], "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pools_share_a_range_and_end_by_themselves() {
    let rig = thirty_records().await;
    // This record arrives late, behind records that are not in the range.
    rig.client().producer().build().send_to("t", partition(0), record_at("late", 20)).await.expect("sent");
    let handled = Arc::new(Mutex::new(Vec::new()));
    let run = || {
        let handled = Arc::clone(&handled);
        let handler = async move |record: quire_client::Attempt| {
            handled.lock().expect("no panic").push(ConsumedRecord::clone(&record));
            Ok(())
        };
        let member = between(rig.client(), 9, 21).group("g").session_timeout(Duration::from_secs(3));
        timeout(HANG_TIMEOUT, member.workers(4).run(handler, std::future::pending::<()>()))
    };

    let (first, second) = tokio::join!(run(), run());
    assert!([first, second].into_iter().all(|it| it.expect("it ends").expect("no error").has_finished_range));
    assert_eq!(numbers(&handled.lock().expect("no panic")), Vec::from_iter((9..21).chain([20])));
    assert_eq!(committed(rig.client(), "g").await, [11, 7, 7]);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_finishes_the_range_of_one_that_has_stopped() {
    let rig = thirty_records().await;
    let start = || between(rig.client(), 0, 21).group("g").session_timeout(Duration::from_secs(3)).start();
    let mut first = start().await.expect("it starts");
    first.next().await.expect("a record");

    let mut second = start().await.expect("it starts");
    let waited = timeout(Duration::from_millis(500), second.next()).await;
    assert!(waited.is_err(), "it has no partition, but the range is not processed: {waited:?}");
    first.leave().await.expect("it leaves");
    assert_eq!(numbers(&read_range(&mut second).await), Vec::from_iter(0..21));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_to_read_commits_the_whole_range() {
    let rig = thirty_records().await;
    let (client, range) = (rig.client(), |name| between(rig.client(), 9, 21).group(name));
    let read = async {
        let member = range("stream").start().await.expect("it starts");
        let slowly = async |record| {
            tokio::time::sleep(Duration::from_millis(20)).await;
            drop(record);
            Ok(())
        };
        member.try_for_each_concurrent(32, slowly).await.expect("readable");

        let mut member = range("batches").start().await.expect("it starts");
        while member.next_batch_within(100, Duration::MAX).await != Err(ConsumeError::EndOfRange) {}

        let acks = RecordAcks::new();
        let member = range("acks").commit_acknowledged(&acks).start().await.expect("it starts");
        assert_eq!(member.map(|record| acks.ack(&record.expect("readable"))).count().await, 12);

        rig.create_topic(NewTopic::new("copy")).await;
        let mut producer = client.producer().transactional("copy").start().await.expect("it starts");
        let copy =
            producer.transform(range("transform"), std::future::pending(), async |record, transaction| {
                transaction.enqueue("copy", Record::from(record)).await
            });
        copy.await.expect("it ends without an error");
    };
    timeout(HANG_TIMEOUT, read).await.expect("they end");

    let copies = read_to_end(client.consumer().topic("copy").build().await.expect("built")).await;
    assert_eq!(numbers(&copies), Vec::from_iter(9..21));
    for name in ["stream", "batches", "acks", "transform"] {
        assert_eq!(committed(client, name).await, [7, 7, 7], "{name}");
    }
}

/// Otherwise the member would report success for a range that it has not read, or skip the group's unread records.
#[tokio::test(flavor = "multi_thread")]
async fn range_is_refused_if_the_group_is_outside_it_or_its_records_are_deleted() {
    let rig = thirty_records().await;
    let start = |from, until, name| between(rig.client(), from, until).group(name).start();
    read_range(&mut start(9, 15, "g").await.expect("it starts")).await;
    for (from, until, setting) in [(0, 6, "after `until`"), (21, 27, "before `from`")] {
        let error = start(from, until, "g").await.expect_err(setting);
        assert!(error.to_string().contains(setting), "{error}");
    }

    rig.client().admin().trim_topic("t", [(partition(0), Offset(5))]).await.expect("trimmed");
    assert_matches!(start(9, 21, "new").await, Err(ConsumeError::TimeOutOfRange { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_that_cannot_take_effect_fails_the_start_by_its_name() {
    let rig = TestBroker::with_topic("t", 2).await;
    let (client, second, first) = (rig.client(), Duration::from_secs(1), [(partition(0), Offset(0))]);
    let plain = || client.consumer().topic("t");
    let range = || plain().until(Position::End);
    let mut refusals = Vec::new();

    let stored = async |_| Ok::<_, String>(None);
    for (setting, group) in [
        ("merge_by_time", plain().merge_by_time(true).group("g")),
        ("partitions", plain().partitions([partition(0)]).group("g")),
        ("start_offsets", plain().start_offsets(first).group("g")),
        ("start_offsets", range().group("g").start_offsets(stored)),
        ("follow", range().follow(true).group("g")),
        ("topics", plain().group("g").topics(["other"])),
        ("commit_manually", range().group("g").commit_manually()),
        ("commit_manually", plain().group("g").commit_manually().commit_interval(second)),
    ] {
        refusals.push((setting, group.clone().start().await.expect_err(setting).to_string()));
        refusals.push((setting, group.workers(1).build(async |_| Ok(())).expect_err(setting).to_string()));
    }
    for (setting, group) in
        [("until", range().group("g")), ("drain_timeout", plain().group("g").drain_timeout(second))]
    {
        refusals.push((setting, group.build().expect_err(setting).to_string()));
    }
    for (setting, producer) in
        [("acks", client.producer().acks(Acks::None)), ("idempotent", client.producer().idempotent(false))]
    {
        refusals.push((setting, producer.transactional("id").build().expect_err(setting).to_string()));
    }
    let lazy = Client::builder().profile(rig.profile()).wait_for_broker(second).connect_lazy();
    refusals.push(("wait_for_broker", lazy.expect_err("it does not wait").to_string()));

    for (setting, message) in refusals {
        assert!(message.contains(setting), "{setting}: {message}");
    }
}

/// A program passes all of its checkpoints, and a chosen partition may have none yet.
#[tokio::test(flavor = "multi_thread")]
async fn offsets_need_not_name_a_chosen_partition() {
    let rig = TestBroker::with_topic("t", 2).await;
    let first = [(partition(0), Offset(0))];
    let second = || rig.client().consumer().topic("t").partitions([partition(1)]);
    second().start_offsets(first).build().await.expect("it starts at `from`");
    second().end_offsets(first).build().await.expect("it stops at `until`");
}

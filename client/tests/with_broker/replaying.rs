//! Replay against a real broker: order, filters, dry runs and pace.

use std::time::{Duration, Instant};

use quire_client::{Client, ConsumeError, Header, Position, Record, Replay, ReplayBuilder, Speed, Timestamp};
use quire_test_support::HANG_TIMEOUT;
use quire_testing::TestBroker;
use tokio::time::timeout;

use crate::support::{partition, record_at};

/// Record n in one of eight partitions, at n milliseconds, with a key and a header.
async fn produce_recording(client: &Client, records: u64) {
    let producer = client.producer().build();
    for number in 0..records {
        let record = Record {
            key: Some(format!("key{}", number % 3).into()),
            headers: vec![Header { key: "tens".into(), value: Some((number / 10).to_string().into()) }],
            ..record_at(number.to_string(), number as i64)
        };
        let to = partition((number * 7 % 8) as u32);
        drop(producer.enqueue_to("t", to, record).await.expect("room"));
    }
    producer.close().await.expect("acknowledged");
}

fn replay_builder(rig: &TestBroker) -> ReplayBuilder {
    rig.client().replay().topic("t")
}

async fn collect_timestamps(mut replay: Replay) -> Vec<i64> {
    let mut times = Vec::new();
    while let Some(record) = timeout(HANG_TIMEOUT, replay.next()).await.expect("it goes on") {
        times.push(record.expect("a record").timestamp.0);
    }
    times
}

async fn replay_unpaced(replay: ReplayBuilder) -> Vec<i64> {
    collect_timestamps(replay.speed(Speed::FlatOut).build().await.expect("built")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn matching_records_come_in_timestamp_order() {
    let rig = TestBroker::with_topic("t", 8).await;
    produce_recording(rig.client(), 1000).await;
    let at = |time| Position::Timestamp(Timestamp(time));
    assert_eq!(replay_unpaced(replay_builder(&rig)).await, (0..1000).collect::<Vec<_>>());
    let part = replay_builder(&rig).from(at(100)).until(at(200));
    assert_eq!(replay_unpaced(part.clone()).await, (100..200).collect::<Vec<_>>());
    assert_eq!(replay_unpaced(part.clone().records_max(3)).await, [100, 101, 102]);
    let keys: Vec<_> = (100..200).filter(|time| time % 3 < 2).collect();
    assert_eq!(replay_unpaced(part.clone().key("key0").key("key1")).await, keys);
    assert_eq!(replay_unpaced(part.clone().header("tens", "12")).await, (120..130).collect::<Vec<_>>());
    assert_eq!(replay_unpaced(part.clone().header("tens", "12").key("key1")).await, [121, 124, 127]);
    assert_eq!(replay_unpaced(part.clone().header("tens", "12").header("tens", "13")).await, [0; 0]);
    let odd = replay_unpaced(part.partitions([1, 3, 5, 7].map(partition))).await;
    assert_eq!(odd, (100..200).filter(|time| time % 2 == 1).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn extent_and_rehearsal_describe_a_replay() {
    let rig = TestBroker::with_topic("t", 8).await;
    let nothing = replay_builder(&rig).extent().await.expect("the topic is there");
    assert_eq!((nothing.records_max, nothing.first, nothing.last), (0, None, None));
    produce_recording(rig.client(), 1000).await;
    let at = |time| Position::Timestamp(Timestamp(time));
    let part = replay_builder(&rig).from(at(100)).until(at(200));
    let extent = part.extent().await.expect("it can be read");
    assert_eq!(
        (extent.records_max, extent.first, extent.last),
        (100, Some(Timestamp(100)), Some(Timestamp(199)))
    );
    assert_eq!(part.clone().build().await.expect("built").records_max(), 100);

    let part = part.header("tens", "12").key("key1").speed(Speed::Times(0.5));
    let rehearsal = part.rehearse().await.expect("it can be read");
    assert_eq!(
        (rehearsal.records, rehearsal.first, rehearsal.last, rehearsal.takes),
        (3, Some(Timestamp(121)), Some(Timestamp(127)), Duration::from_millis(12))
    );
    let hurried = part.max_gap(Duration::from_millis(2)).rehearse().await.expect("it can be read");
    assert_eq!(hurried.takes, Duration::from_millis(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_speed_is_rejected_before_any_request() {
    let rig = TestBroker::start().await;
    for wrong in [0.0, -3.0, f64::NAN, f64::INFINITY] {
        let built = replay_builder(&rig).speed(Speed::Times(wrong)).build().await;
        let Err(ConsumeError::InvalidSettings(why)) = built else { panic!("{wrong} is no speed: {built:?}") };
        assert!(why.contains("above 0"), "{why}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn it_ends_where_the_topic_ended_when_it_was_built() {
    let rig = TestBroker::with_topic("t", 8).await;
    produce_recording(rig.client(), 100).await;
    let replay = replay_builder(&rig).speed(Speed::FlatOut).build().await.expect("built");
    produce_recording(rig.client(), 100).await;
    assert_eq!(collect_timestamps(replay).await, (0..100).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_partitions_replay_within_tiny_memory_though_one_is_idle_and_one_slow() {
    const SHARE_BYTES: usize = 4096;
    let rig = TestBroker::with_topic("t", 100).await;
    let producer = rig.client().producer().batch_bytes(4096).build();
    // Partition 99 has only the oldest record. Each record of partition 98 far exceeds its memory share, so
    // it is fetched while all others wait.
    let times = |number: u32| if number == 98 { 0..40 } else { 0..20 };
    producer.send_to("t", partition(99), record_at("oldest", 0)).await.expect("acknowledged");
    for number in 0..99u32 {
        for time in times(number) {
            let length = if number == 98 { 60_000 } else { 1000 };
            let at = 1000 + i64::from(time) * 1000 + i64::from(number);
            let record = record_at(vec![7; length], at);
            drop(producer.enqueue_to("t", partition(number), record).await.expect("room"));
        }
    }
    producer.close().await.expect("acknowledged");
    let mut replay = replay_builder(&rig).speed(Speed::FlatOut).memory_bytes(1).build().await.expect("built");
    let (mut times, mut held_max) = (Vec::new(), 0);
    while let Some(record) = timeout(HANG_TIMEOUT, replay.next()).await.expect("it never gets stuck") {
        times.push(record.expect("a record").timestamp.0);
        held_max = held_max.max(replay.buffered_bytes());
    }
    assert_eq!(times.len(), 1 + 98 * 20 + 40);
    assert!(times.is_sorted(), "one stream, in order of time");
    // Each partition's share, one frame more, and one of 60,000 bytes and its own in hand.
    let bound = 100 * 2 * SHARE_BYTES + 2 * 60_500;
    assert!(held_max <= bound, "{held_max} bytes are held, of {bound}");
    println!("{held_max} bytes held at most, of {bound}");
}

/// Returns the median of the timing error.
async fn pace_error(rig: &TestBroker, speed: f64) -> Duration {
    let mut replay = replay_builder(rig).speed(Speed::Times(speed)).build().await.expect("built");
    let mut errors = Vec::new();
    let mut start = None;
    while let Some(record) = replay.next().await {
        let record = record.expect("a record");
        let now = Instant::now();
        let start = *start.get_or_insert(now);
        let due = start + Duration::from_secs_f64(record.timestamp.0 as f64 / 1000.0 / speed);
        errors.push(now.max(due) - now.min(due));
    }
    errors.sort_unstable();
    errors[errors.len() / 2]
}

/// A busy machine delays some records, but a wrong pace moves most of them, in each of three runs. The benchmark `replay_pace`
/// measures the p99.
#[tokio::test(flavor = "multi_thread")]
async fn the_pace_is_kept_by_the_wall_clock() {
    const ERROR_MAX: Duration = Duration::from_millis(100);
    for (speed, records) in [(1.0, 2000), (10.0, 20_000)] {
        let rig = TestBroker::with_topic("t", 8).await;
        produce_recording(rig.client(), records).await;
        let mut best = Duration::MAX;
        for _ in 0..3 {
            best = best.min(pace_error(&rig, speed).await);
            if best < ERROR_MAX {
                break;
            }
        }
        assert!(best < ERROR_MAX, "{speed} times: the median error is {best:?}");
    }
}

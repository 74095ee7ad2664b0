//! The worker pool: order, rebalances, shutdown, retries and dead letters.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quire_client::{
    Attempt, Backoff, Client, ClientConfig, Compression, ConsumeError, ConsumedRecord, DeadLetter,
    GroupConsumerBuilder, HandlerError, NewTopic, Offset, PoolStats, Record, WorkerPool,
};
use quire_protocol::rng::{Random, SplitMix64};
use quire_test_support::wait_within;
use quire_testing::TestBroker;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::support::{Relay, TIMEOUT, fast_retry_config, partition, read_to_end};

const MILLISECOND: Duration = Duration::from_millis(1);
const QUICK_BACKOFF: Backoff = Backoff { first: MILLISECOND, longest: MILLISECOND };

/// A short session makes heartbeats, and so rebalances, quick.
pub fn group(client: &Client) -> GroupConsumerBuilder {
    let group = client.consumer().group("g").topics(["t"]);
    group.commit_interval(20 * MILLISECOND).session_timeout(Duration::from_secs(3))
}

/// Produces a record with each of these keys.
pub async fn produce_keys(client: &Client, keys: impl IntoIterator<Item = impl ToString>) {
    let producer = client.producer().build();
    for key in keys {
        drop(producer.enqueue("t", Record::new(key.to_string(), "v")).await.expect("room"));
    }
    producer.close().await.expect("acknowledged");
}

pub async fn committed_records(client: &Client) -> u64 {
    let described = client.admin().describe_group("g").await.expect("it exists");
    described.offsets.iter().map(|committed| committed.offset.0).sum()
}

async fn until_stats(pool: &WorkerPool, what: &str, is_reached: impl Fn(&PoolStats) -> bool) -> PoolStats {
    wait_within(TIMEOUT, what, async || Some(pool.stats()).filter(&is_reached)).await
}

async fn dead_letters(client: &Client, topic: &str) -> Vec<ConsumedRecord> {
    read_to_end(client.consumer().topic(topic).build().await.expect("it exists")).await
}

fn has_key(record: &ConsumedRecord, key: &str) -> bool {
    record.key.as_deref() == Some(key.as_bytes())
}

/// Counts the handlers whose future exists.
#[derive(Clone, Default)]
struct LiveHandlers(Arc<AtomicUsize>);

struct LiveHandler(LiveHandlers);

impl LiveHandlers {
    fn enter(&self) -> LiveHandler {
        self.0.fetch_add(1, Ordering::SeqCst);
        LiveHandler(self.clone())
    }

    fn count(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }
}

impl Drop for LiveHandler {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The records that all members have processed.
#[derive(Default)]
struct Ledger {
    running_keys: BTreeSet<Option<Bytes>>,
    running_max: usize,
    overlaps: usize,
    offsets_by_key: BTreeMap<Option<Bytes>, Vec<Offset>>,
}

#[tokio::test(flavor = "multi_thread")]
async fn rebalances_and_shutdowns_under_load_repeat_and_overlap_nothing() {
    const RECORDS: u64 = 20_000;
    let rig = TestBroker::with_topic("t", 4).await;
    let mut rng = SplitMix64::new(1);
    produce_keys(rig.client(), (0..RECORDS).map(|_| rng.below(40))).await;
    let ledger = Arc::new(Mutex::new(Ledger::default()));
    let start = async |is_slow: bool| {
        let ledger = Arc::clone(&ledger);
        let handler = async move |record: Attempt| {
            {
                let mut ledger = ledger.lock().unwrap();
                ledger.overlaps += usize::from(!ledger.running_keys.insert(record.key.clone()));
                ledger.running_max = ledger.running_max.max(ledger.running_keys.len());
            }
            if is_slow || record.offset.0.is_multiple_of(200) {
                sleep(MILLISECOND * (1 + record.offset.0 * 7 % 30) as u32).await;
            }
            let mut ledger = ledger.lock().unwrap();
            ledger.running_keys.remove(&record.key);
            if record.offset.0.is_multiple_of(17) && record.number() == 1 {
                return Err(HandlerError::retry("once"));
            }
            ledger.offsets_by_key.entry(record.key.clone()).or_default().push(record.offset);
            Ok(())
        };
        let pool = group(rig.client()).workers(8).records_in_hand(100).backoff(QUICK_BACKOFF);
        pool.start(handler).await.expect("it starts")
    };
    let first = start(true).await;
    until_stats(&first, "the first member works", |stats| stats.processed > 20).await;
    let second = start(true).await;
    until_stats(&second, "the second member takes over partitions", |stats| stats.processed > 20).await;
    let (first, second) = tokio::try_join!(first.shutdown(), second.shutdown()).expect("both leave");
    let processed = first.processed + second.processed;
    assert!(processed < RECORDS, "the members were busy until the end");
    assert_eq!(committed_records(rig.client()).await, processed);
    assert_eq!((first.incomplete_drains, second.incomplete_drains), (0, 0));

    let last = start(false).await;
    until_stats(&last, "all is processed", |stats| processed + stats.processed >= RECORDS).await;
    last.shutdown().await.expect("it leaves");
    assert_eq!(committed_records(rig.client()).await, RECORDS);
    let ledger = ledger.lock().unwrap();
    assert_eq!(ledger.offsets_by_key.values().map(Vec::len).sum::<usize>() as u64, RECORDS);
    assert!(ledger.offsets_by_key.values().all(|offsets| offsets.is_sorted_by(|a, b| a < b)));
    assert_eq!(ledger.overlaps, 0);
    assert!((5..=16).contains(&ledger.running_max), "more keys than partitions: {}", ledger.running_max);
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_panics_and_timeouts_are_retried_and_become_dead_letters() {
    let rig = TestBroker::with_topic("t", 1).await;
    produce_keys(rig.client(), ["error", "panic", "hang", "dead", "flaky", "fine"]).await;
    let pool =
        group(rig.client()).workers(4).attempts(3).backoff(QUICK_BACKOFF).attempt_timeout(20 * MILLISECOND);
    let started = pool.start(async |record| {
        match record.key.as_deref().unwrap_or_default() {
            b"error" => _ = "x".parse::<u32>()?,
            b"panic" => panic!("a bug"),
            b"hang" => pending().await,
            b"dead" => return Err(HandlerError::dead("malformed")),
            b"flaky" if record.number() < 3 => return Err("not yet".into()),
            _ => {}
        }
        Ok(())
    });
    let pool = started.await.expect("it starts");
    until_stats(&pool, "all are finished", |stats| stats.processed + stats.dead == 6).await;
    let handle = pool.handle();
    handle.stop();
    let stats = pool.run_until(pending::<()>()).await.expect("it leaves");
    assert_eq!((stats.processed, stats.retried, stats.dead, stats.in_hand), (2, 8, 4, 0));
    assert_eq!(committed_records(rig.client()).await, 6);
    let show = |record: &ConsumedRecord| {
        let DeadLetter { topic, offset, group, attempts, error, .. } =
            DeadLetter::parse(record).expect("headers");
        format!("{topic} {offset} {group} {attempts} {error}")
    };
    let letters: BTreeSet<_> = dead_letters(rig.client(), "dlq.g").await.iter().map(show).collect();
    assert_eq!(
        Vec::from_iter(letters),
        [
            "t 0 g 3 invalid digit found in string",
            "t 1 g 3 the handler panicked: a bug",
            "t 2 g 3 the handler did not finish within 20ms",
            "t 3 g 1 malformed"
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_hot_key_holds_up_commits_but_no_other_key() {
    let rig = TestBroker::with_topic("t", 1).await;
    produce_keys(rig.client(), (0..2000).map(|n| if n % 40 == 5 { "hot".into() } else { n.to_string() }))
        .await;
    let (open, mut gate) = watch::channel(false);
    let started = group(rig.client()).workers(2).records_in_hand(64).start(async move |record| {
        if has_key(&record, "hot") {
            gate.wait_for(|is_open| *is_open).await?;
        }
        Ok(())
    });
    let pool = started.await.expect("it starts");
    let stats =
        until_stats(&pool, "the others pass", |stats| stats.processed == 1950 && stats.lag == 1995).await;
    assert_eq!((stats.in_hand, stats.running, stats.partitions), (50, 1, 1));
    wait_within(TIMEOUT, "the commit reaches the hot key", async || {
        (committed_records(rig.client()).await == 5).then_some(())
    })
    .await;
    open.send_replace(true);
    assert_eq!(pool.shutdown().await.expect("it leaves").processed, 2000, "the drain finishes the hot key");
    assert_eq!(committed_records(rig.client()).await, 2000);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_pool_stays_a_member_and_cancels_handlers_after_the_drain_timeout() {
    let rig = TestBroker::with_topic("t", 2).await;
    produce_keys(rig.client(), 0..100).await;
    let (live, losses) = (LiveHandlers::default(), Arc::new(AtomicUsize::new(0)));
    let (handlers, lost) = (live.clone(), Arc::clone(&losses));
    let member = group(rig.client()).poll_interval(900 * MILLISECOND).commit_interval(TIMEOUT).on_revoked(
        move |revoked| {
            lost.fetch_add(revoked.iter().filter(|partition| partition.is_lost).count(), Ordering::SeqCst);
        },
    );
    let started =
        member.workers(4).attempt_timeout(TIMEOUT).records_in_hand(2).drain_timeout(400 * MILLISECOND).start(
            async move |_| {
                let _live = handlers.enter();
                pending().await
            },
        );
    let stuck = started.await.expect("it starts");
    wait_within(TIMEOUT, "both partitions hang", async || live.count() == 2).await;
    let mut next = group(rig.client()).build().expect("valid settings");
    let repeated = timeout(TIMEOUT, next.next()).await.expect("in time").expect("a record");
    assert_eq!((repeated.offset, live.count()), (Offset(0), 1), "the handler ends before the release");
    assert_eq!(stuck.shutdown().await.expect("it leaves").incomplete_drains, 2);
    assert_eq!((live.count(), losses.load(Ordering::SeqCst)), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn poll_interval_is_the_default_time_limit_of_an_attempt() {
    let rig = TestBroker::with_topic("t", 1).await;
    produce_keys(rig.client(), ["a"]).await;
    let started =
        group(rig.client()).poll_interval(500 * MILLISECOND).workers(1).start(async |_| pending().await);
    until_stats(&started.await.expect("it starts"), "the attempt fails", |stats| stats.retried > 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_member_cancels_its_handlers_and_rejoins() {
    let rig = TestBroker::with_topic("t", 1).await;
    produce_keys(rig.client(), ["a"]).await;
    let relay = Relay::start(rig.address()).await;
    let profile = rig.profile().at(relay.address.to_string());
    let config = ClientConfig { request_timeout: Duration::from_secs(2), ..fast_retry_config() };
    let client = Client::connect_configured(profile, config).await.expect("connected");
    let (live, (open, mut gate)) = (LiveHandlers::default(), watch::channel(false));
    let handlers = live.clone();
    let started = group(&client).session_timeout(Duration::from_secs(1)).workers(1).start(async move |_| {
        let _live = handlers.enter();
        gate.wait_for(|is_open| *is_open).await?;
        Ok(())
    });
    let pool = started.await.expect("it starts");
    wait_within(TIMEOUT, "the handler runs", async || live.count() == 1).await;
    relay.set_cut(true);
    wait_within(TIMEOUT, "the handler is cancelled", async || live.count() == 0).await;
    open.send_replace(true);
    relay.set_cut(false);
    until_stats(&pool, "the record is processed again", |stats| stats.processed >= 1).await;
    assert!(pool.stats().lost_partitions >= 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_is_too_large_for_a_copy_gets_a_letter_with_its_position() {
    let rig = TestBroker::with_topic("t", 1).await;
    let small = NewTopic::new("small").config("max.message.bytes", "4096");
    rig.client().admin().create_topic(small).await.expect("created");
    let mut rng = SplitMix64::new(1);
    let incompressible: Vec<u8> = (0..1000).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    // The first record exceeds even the limit of its own topic, unless it is compressed.
    let producer = rig.client().producer().compression(Compression::Lz4).build();
    for value in [vec![0; 2 << 20], incompressible] {
        producer.send("t", Record::new("k", value)).await.expect("acknowledged");
    }
    let handler = async |_: Attempt| Err(HandlerError::dead("malformed"));
    let pool =
        group(rig.client()).workers(2).dead_letter_topic("small").start(handler).await.expect("it starts");
    until_stats(&pool, "both are letters", |stats| stats.dead == 2).await;
    pool.shutdown().await.expect("it leaves");
    let letters = dead_letters(rig.client(), "small").await;
    assert_eq!(
        Vec::from_iter(letters.iter().map(|it| it.value.as_ref().map(Bytes::len))),
        [Some(2 << 20), None]
    );
    assert_eq!(DeadLetter::parse(&letters[1]).map(|letter| letter.offset), Some(Offset(1)));

    // This record exceeds a request.
    producer.send("t", Record::new("k", vec![0; 5 << 20])).await.expect("acknowledged");
    let pool = group(rig.client()).workers(2).start(handler).await.expect("it starts");
    until_stats(&pool, "the default topic takes it", |stats| stats.dead == 1).await;
    let letter = dead_letters(rig.client(), "dlq.g").await.remove(0);
    assert_eq!(
        (DeadLetter::parse(&letter).map(|letter| letter.offset), letter.value),
        (Some(Offset(2)), None)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_are_reported_at_the_start() {
    let rig = TestBroker::with_topic("t", 1).await;
    let compacted = NewTopic::new("compacted").config("cleanup.policy", "compact");
    rig.client().admin().create_topic(compacted).await.expect("created");
    let member = || group(rig.client());
    for (pool, expected) in [
        (member().topics(["tt"]).workers(1), "UNKNOWN_TOPIC"),
        (member().workers(0), "more than 0"),
        (member().workers(1).attempts(0), "more than 0"),
        (member().commit_manually().workers(1), "commits by itself"),
        (member().workers(1).dead_letter_topic("t"), "its own dead-letter topic"),
        (member().workers(1).dead_letter_topic("compacted"), "it is compacted"),
        (member().workers(1).dead_letter_topic("a b"), "\"a b\" cannot be used"),
    ] {
        let error = pool.start(async |_| Ok(())).await.expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert!(rig.client().admin().describe_topic("dlq.g").await.is_err(), "a failed start creates nothing");
}

/// Starts a broker whose group `g` has committed offset 1, and whose log holds only the offsets 3 and 4.
pub async fn start_with_retention_gap() -> TestBroker {
    let rig = TestBroker::with_topic("t", 1).await;
    produce_keys(rig.client(), 0..3).await;
    produce_keys(rig.client(), 3..5).await;
    let mut consumer = group(rig.client()).build().expect("valid settings");
    timeout(TIMEOUT, consumer.next()).await.expect("in time").expect("a record");
    consumer.commit();
    consumer.leave().await.expect("it leaves");
    let log_starts =
        rig.client().admin().trim_topic("t", [(partition(0), Offset(3))]).await.expect("trimmed");
    assert_eq!(log_starts[&partition(0)], Offset(3));
    rig
}

#[tokio::test(flavor = "multi_thread")]
async fn pool_continues_behind_a_retention_gap_and_reports_it_at_its_end() {
    let rig = start_with_retention_gap().await;
    let unlimited = group(rig.client()).workers(usize::MAX).attempts(u32::MAX).bytes_in_hand(usize::MAX);
    let started =
        unlimited.drain_timeout(Duration::MAX).attempt_timeout(Duration::MAX).start(async |_| Ok(()));
    let pool = started.await.expect("it starts");
    let stats = until_stats(&pool, "the rest is processed", |stats| stats.processed == 2).await;
    assert_matches!(stats.last_read_error, Some(ConsumeError::OffsetOutOfRange { .. }));
    assert_eq!(stats.read_errors, 1);
    assert_eq!(pool.shutdown().await.err(), stats.last_read_error.map(quire_client::PoolError::Skipped));
    assert_eq!(committed_records(rig.client()).await, 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn statistics_show_the_handlers_error_and_idle_workers() {
    let rig = TestBroker::with_topic("t", 1).await;
    produce_keys(rig.client(), (0..100).map(|_| "one key")).await;
    let pool = group(rig.client()).workers(8).attempts(u32::MAX).records_in_hand(10);
    let pool = pool.start(async |_| Err("column cents is missing".into())).await.expect("it starts");

    let stats = until_stats(&pool, "the limit is counted", |stats| {
        stats.retried > 0 && !stats.limited_time.is_zero()
    })
    .await;
    assert_eq!((stats.last_handler_error.as_deref(), stats.rebalances), (Some("column cents is missing"), 1));
}

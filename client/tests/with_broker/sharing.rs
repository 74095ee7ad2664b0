//! Members of a share group: acknowledgements, locks, shutdown, and failures.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quire_client::quota::{QuotaChange, QuotaEntity, QuotaKind};
use quire_client::{
    Attempt, Backoff, Client, DeadLetter, GroupProgress, HandlerError, NewTopic, PoolStats, Record,
    ShareGroupBuilder, WorkerPool,
};
use quire_test_support::wait_within;
use quire_testing::TestBroker;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::support::{TIMEOUT, ThreeBrokers, create_when_ready, read_to_end};
use crate::workers::produce_keys;

const MILLISECOND: Duration = Duration::from_millis(1);
const SHORT_LOCK: (&str, &str) = ("share.record.lock.duration.ms", "2000");
/// Longer than the short lock.
const LONG_JOB: Duration = Duration::from_secs(3);

/// Makes the group start at the beginning, notice changes soon, and have these settings.
pub async fn configure_group(client: &Client, group: &str, settings: &[(&str, &str)]) {
    let usual = [("share.auto.offset.reset", "earliest"), ("share.heartbeat.interval.ms", "200")];
    let set = usual.iter().chain(settings).map(|(name, value)| (name.to_string(), value.to_string()));
    client.admin().alter_group_config(group, set, []).await.expect("set");
}

async fn start_with_jobs(jobs: usize, settings: &[(&str, &str)]) -> TestBroker {
    let broker = TestBroker::with_topic("t", 1).await;
    configure_group(broker.client(), "g", settings).await;
    produce_keys(broker.client(), 0..jobs).await;
    broker
}

fn member(client: &Client, workers: usize) -> ShareGroupBuilder {
    client
        .share_group("g")
        .topics(["t"])
        .workers(workers)
        .backoff(Backoff { first: MILLISECOND, longest: MILLISECOND })
}

/// Starts a member that accepts every record, and reports its offset and its delivery count.
fn start_reporting(member: ShareGroupBuilder) -> (WorkerPool, mpsc::UnboundedReceiver<(u64, u32)>) {
    let (sender, attempts) = mpsc::unbounded_channel();
    let pool = member.build(async move |job: Attempt| Ok(sender.send((job.offset.0, job.number()))?));
    (pool.expect("it starts"), attempts)
}

async fn receive(attempts: &mut mpsc::UnboundedReceiver<(u64, u32)>, count: usize) -> BTreeSet<(u64, u32)> {
    let mut received = BTreeSet::new();
    for _ in 0..count {
        assert!(received.insert(timeout(TIMEOUT, attempts.recv()).await.expect("in time").expect("it runs")));
    }
    received
}

pub async fn until_stats(
    pool: &WorkerPool,
    what: &str,
    is_reached: impl Fn(&PoolStats) -> bool,
) -> PoolStats {
    wait_within(TIMEOUT, what, async || Some(pool.stats()).filter(&is_reached)).await
}

async fn locked_records(client: &Client) -> u64 {
    let share = client.admin().group_report("g").await.expect("described").share.expect("a share group");
    share.partitions.values().filter_map(|partition| partition.acquired).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn results_accept_release_and_reject() {
    let letters = [("errors.deadletterqueue.topic.name", "dlq.t")];
    let broker = start_with_jobs(4, &[]).await;
    broker.create_topic(NewTopic::new("dlq.t").config("errors.deadletterqueue.group.enable", "true")).await;
    configure_group(broker.client(), "g", &letters).await;

    let (sender, mut attempts) = mpsc::unbounded_channel();
    let handler = async move |job: Attempt| {
        sender.send((job.offset.0, job.number()))?;
        assert!(job.topic_id().is_some());
        match (job.key_str(), job.number()) {
            (Some("0"), _) | (Some("1"), 2) => Ok(()),
            (Some("2"), _) => Err(HandlerError::dead("no such customer")),
            _ => Err("the database is down".into()),
        }
    };
    let pool = member(broker.client(), 2).start(handler).await.expect("it starts");
    let expected = [(0, 1), (1, 1), (1, 2), (2, 1), (3, 1), (3, 2), (3, 3), (3, 4), (3, 5)];
    assert_eq!(receive(&mut attempts, expected.len()).await, expected.into());

    let read_letters = async || {
        read_to_end(broker.client().consumer().topic("dlq.t").build().await.expect("it exists")).await
    };
    let letters =
        wait_within(TIMEOUT, "two letters", async || Some(read_letters().await).filter(|all| all.len() == 2))
            .await;
    let origin = |letter| DeadLetter::parse(letter).map(|letter| (letter.offset.0, letter.attempts));
    assert_eq!(letters.iter().filter_map(origin).collect::<BTreeSet<_>>(), [(2, 1), (3, 5)].into());
    let stats = pool.shutdown().await.expect("it stops");
    assert_eq!(
        (stats.processed, stats.retried, stats.dead, stats.lost_records, stats.in_hand),
        (2, 5, 2, 0, 0)
    );
    assert_eq!(stats.last_handler_error.as_deref(), Some("the database is down"));
}

#[tokio::test(flavor = "multi_thread")]
async fn members_share_one_partition_and_run_each_job_once() {
    const JOBS: usize = 5000;
    let broker = start_with_jobs(JOBS, &[]).await;
    let (sender, mut attempts) = mpsc::unbounded_channel();
    let handler = async move |job: Attempt| Ok(sender.send((job.offset.0, job.number()))?);
    let pools =
        [1, 8, 64].map(|workers| member(broker.client(), workers).build(handler.clone()).expect("it starts"));

    assert_eq!(receive(&mut attempts, JOBS).await, (0..JOBS as u64).map(|offset| (offset, 1)).collect());
    let mut processed = 0;
    for pool in pools {
        processed += pool.shutdown().await.expect("it stops").processed;
    }
    assert_eq!(processed, JOBS as u64);
}

/// The runtime has one thread, which the handler blocks.
#[tokio::test]
async fn lock_is_renewed_while_a_handler_blocks_the_runtime() {
    let broker = start_with_jobs(1, &[SHORT_LOCK, ("share.session.timeout.ms", "2000")]).await;
    let handler = async |job: Attempt| {
        assert_eq!(job.number(), 1);
        std::thread::sleep(LONG_JOB);
        Ok(())
    };
    let pool = member(broker.client(), 2).start(handler).await.expect("it starts");
    until_stats(&pool, "the job is accepted", |stats| stats.processed == 1).await;
    let stats = pool.shutdown().await.expect("it stops");
    assert_eq!((stats.retried, stats.lost_records, stats.rebalances), (0, 0, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn back_off_outlasts_the_lock_and_occupies_no_worker() {
    let broker = start_with_jobs(2, &[SHORT_LOCK]).await;
    let (sender, mut attempts) = mpsc::unbounded_channel();
    let handler = async move |job: Attempt| {
        sender.send((job.offset.0, Instant::now()))?;
        if (job.offset.0, job.number()) == (0, 1) {
            Err(HandlerError::retry_after(LONG_JOB, "later"))
        } else {
            Ok(())
        }
    };
    let pool = member(broker.client(), 1).start(handler).await.expect("it starts");
    until_stats(&pool, "both jobs are accepted", |stats| stats.processed == 2).await;

    let [first, other, again] = [(); 3].map(|()| attempts.try_recv().expect("an attempt"));
    assert_eq!([first.0, other.0, again.0], [0, 1, 0]);
    assert!(again.1 >= first.1 + LONG_JOB);
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_member_holds_one_record_for_each_worker_and_returns_them_uncounted() {
    let broker = start_with_jobs(10, &[]).await;
    let busy = member(broker.client(), 3)
        .drain_timeout(Duration::ZERO)
        .start(async |_| pending().await)
        .await
        .expect("it starts");
    until_stats(&busy, "all workers run", |stats| stats.running == 3).await;

    let (_other, mut attempts) = start_reporting(member(broker.client(), 1));
    assert_eq!(receive(&mut attempts, 7).await, (3..10).map(|offset| (offset, 1)).collect());
    wait_within(TIMEOUT, "three locks remain", async || locked_records(broker.client()).await == 3).await;

    let stats = busy.shutdown().await.expect("it stops");
    assert_eq!((stats.processed, stats.incomplete_drains), (0, 3));
    assert_eq!(receive(&mut attempts, 3).await, (0..3).map(|offset| (offset, 1)).collect());
}

/// A broker would withhold the failing record's last delivery, and all records behind it, until the long job has ended.
#[tokio::test(flavor = "multi_thread")]
async fn failing_record_is_given_up_beside_a_long_job() {
    let broker = start_with_jobs(2, &[]).await;
    let handler = async |job: Attempt| match job.offset.0 {
        0 => pending().await,
        1 => Err("the address is unknown".into()),
        _ => Ok(()),
    };
    let pool =
        member(broker.client(), 2).drain_timeout(Duration::ZERO).start(handler).await.expect("it starts");
    until_stats(&pool, "it is given up", |stats| stats.dead == 1).await;
    produce_keys(broker.client(), [2]).await;
    until_stats(&pool, "the next job is accepted", |stats| stats.processed == 1).await;

    let share =
        broker.client().admin().group_report("g").await.expect("described").share.expect("a share group");
    assert_eq!(share.partitions.values().map(|partition| partition.given_up).sum::<u64>(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_member_takes_no_record() {
    let broker = start_with_jobs(0, &[]).await;
    let (paused, mut paused_attempts) = start_reporting(member(broker.client(), 4));
    paused.handle().pause();
    until_stats(&paused, "it has the partition", |stats| stats.partitions == 1).await;

    produce_keys(broker.client(), 0..20).await;
    let (other, mut attempts) = start_reporting(member(broker.client(), 1));
    receive(&mut attempts, 20).await;
    other.shutdown().await.expect("it stops");

    produce_keys(broker.client(), [20]).await;
    paused.handle().resume();
    assert_eq!(receive(&mut paused_attempts, 1).await, [(20, 1)].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_delays_the_fetches() {
    const BYTES: usize = 100_000;
    let broker = start_with_jobs(0, &[]).await;
    let quota =
        QuotaChange::new(QuotaEntity::client_id("quire-client")).set(QuotaKind::ConsumeBytes, BYTES as u64);
    broker.client().admin().alter_quota(&quota).await.expect("set");
    let producer = broker.client().producer().build();
    for _ in 0..4 {
        producer.send("t", Record::from_value(vec![0; BYTES])).await.expect("acknowledged");
    }

    let started = Instant::now();
    let (_pool, mut attempts) = start_reporting(member(broker.client(), 4));
    receive(&mut attempts, 4).await;
    assert!(started.elapsed() >= Duration::from_secs(1), "{:?}", started.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn consumer_group_refuses_the_member() {
    let broker = start_with_jobs(1, &[]).await;
    let mut consumer = crate::workers::group(broker.client()).start().await.expect("it starts");
    timeout(TIMEOUT, consumer.next()).await.expect("in time").expect("a record");

    let refused = timeout(TIMEOUT, member(broker.client(), 1).run(async |_| Ok(()), pending::<()>())).await;
    let error = refused.expect("in time").expect_err("the name is taken").to_string();
    assert!(error.contains("share group"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_job_is_finished_although_a_broker_is_killed() {
    const JOBS: usize = 600;
    let mut trio = ThreeBrokers::start().await;
    let client = trio.client(&[0, 1, 2]).await;
    create_when_ready(&client, NewTopic::new("t").partitions(3).replicas(3)).await;
    configure_group(&client, "g", &[]).await;
    produce_keys(&client, 0..JOBS).await;

    let finished = Arc::new(Mutex::new(BTreeSet::new()));
    let of_handler = Arc::clone(&finished);
    let handler = async move |job: Attempt| {
        sleep(10 * MILLISECOND).await;
        of_handler.lock().expect("no panic").insert(job.key.clone());
        Ok(())
    };
    // Two workers take turns at three leaders.
    let pool = member(&client, 2).start(handler).await.expect("it starts");
    until_stats(&pool, "some jobs are accepted", |stats| stats.processed >= 100).await;
    trio.kill(&[0]);
    wait_within(2 * TIMEOUT, "all jobs have run", async || finished.lock().expect("no panic").len() == JOBS)
        .await;
    wait_within(2 * TIMEOUT, "the group has stored that all jobs are finished", async || {
        let report = client.admin().group_report("g").await.ok()?;
        let progress = client.admin().group_progress(&report.description).await.ok()?;
        let is_finished = |partition: &GroupProgress| partition.log.as_ref().is_ok_and(|log| log.lag == 0);
        (progress.len() == 3 && progress.iter().all(is_finished)).then_some(())
    })
    .await;
}

//! Loops that do synchronous work for each record of a backlog, and await nothing else.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use quire_client::{Client, GroupConsumer, GroupConsumerBuilder, Speed};
use quire_testing::TestBroker;
use tokio::time::timeout;

use crate::support::TIMEOUT;
use crate::workers::{committed_records, group, produce_keys};

/// With [`WORK`] for each record, the backlog lasts for a minute.
const BACKLOG: usize = 12_000;
const WORK: Duration = Duration::from_millis(5);

async fn start_with_backlog() -> TestBroker {
    let rig = TestBroker::with_topic("t", 2).await;
    produce_keys(rig.client(), 0..BACKLOG).await;
    rig
}

/// Each commit uses one of the 128 units of tokio's budget, which only a yield refills.
async fn busy_member_hands_a_partition_over(client: Client) {
    let members = client.consumer().group("g").topics(["t"]).commit_interval(WORK / 2);
    let mut first = members.clone().start().await.expect("it starts");
    let mut second = None;
    let mut processed = BTreeSet::new();
    while second.is_none() || first.assignment().len() == 2 {
        assert!(processed.len() < BACKLOG / 2, "the member keeps both partitions");
        let record = first.next().await.expect("a record");
        assert!(processed.insert((record.partition, record.offset)));
        std::thread::sleep(WORK);
        if processed.len() == 300 {
            second = Some(members.clone().build().expect("it starts"));
        }
    }

    let mut second = second.expect("it has started");
    let record = timeout(TIMEOUT, second.next()).await.expect("in time").expect("a record");
    let before = processed.iter().filter(|(partition, _)| *partition == record.partition).count();
    assert_eq!(record.offset.0, before as u64, "no record is repeated or skipped");
}

#[tokio::test]
async fn busy_member_rebalances_on_one_thread() {
    let rig = start_with_backlog().await;
    busy_member_hands_a_partition_over(rig.client().clone()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_member_rebalances_in_main() {
    let rig = start_with_backlog().await;
    busy_member_hands_a_partition_over(rig.client().clone()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn busy_member_rebalances_in_a_task() {
    let rig = start_with_backlog().await;
    tokio::spawn(busy_member_hands_a_partition_over(rig.client().clone())).await.expect("it passes");
}

/// Returns a member of group `g`, and the `is_lost` of each partition that its listener receives.
fn with_listener(member: GroupConsumerBuilder) -> (GroupConsumer, Arc<Mutex<Vec<bool>>>) {
    let losses = Arc::new(Mutex::new(Vec::new()));
    let of_listener = Arc::clone(&losses);
    let member = member.on_revoked(move |revoked| {
        of_listener.lock().expect("no panic").extend(revoked.iter().map(|partition| partition.is_lost));
    });
    (member.build().expect("it starts"), losses)
}

#[tokio::test]
async fn member_that_blocks_its_runtime_for_longer_than_a_session_stays_in_its_group() {
    let rig = start_with_backlog().await;
    let (mut member, losses) = with_listener(group(rig.client()));
    let first = member.next().await.expect("a record");

    member.commit();
    std::thread::sleep(Duration::from_millis(4500));
    assert_eq!(committed_records(rig.client()).await, first.offset.0 + 1);
    timeout(TIMEOUT, member.next()).await.expect("in time").expect("a record");
    assert_eq!((losses.lock().expect("no panic").len(), member.monitor().stats().rebalances), (0, 1));
}

#[tokio::test]
async fn member_that_blocked_for_its_poll_interval_delivers_nothing_from_its_buffer() {
    let rig = start_with_backlog().await;
    let (mut member, losses) = with_listener(group(rig.client()).poll_interval(Duration::from_secs(1)));
    member.next().await.expect("a record");

    std::thread::sleep(Duration::from_millis(2500));
    timeout(TIMEOUT, member.next()).await.expect("in time").expect("a record");
    assert_eq!(losses.lock().expect("no panic")[..2], [true, true], "the record is from the expired session");
}

/// The revocation waits among the member's events, in front of the loss.
#[tokio::test]
async fn member_that_is_fenced_during_a_rebalance_has_lost_all_its_partitions() {
    let rig = start_with_backlog().await;
    let members = group(rig.client()).rebalance_timeout(Duration::from_secs(3));
    let (mut busy, losses) = with_listener(members.clone());
    while busy.assignment().len() < 2 {
        busy.next().await.expect("a record");
    }

    let mut other = members.build().expect("it starts");
    timeout(TIMEOUT, other.next()).await.expect("the busy member is fenced").expect("a record");
    drop(other);
    timeout(TIMEOUT, busy.next()).await.expect("in time").expect("a record");
    assert_eq!(losses.lock().expect("no panic")[..2], [true, true]);
}

async fn assert_other_tasks_run(mut records: impl Stream + Unpin) {
    assert!(records.next().await.is_some());
    let timer = tokio::spawn(tokio::time::sleep(WORK));
    for _ in 0..40 {
        std::thread::sleep(WORK);
        assert!(records.next().await.is_some());
    }
    assert!(timer.is_finished());
}

#[tokio::test]
async fn consumers_and_replays_let_other_tasks_run() {
    let rig = start_with_backlog().await;
    for is_merged in [false, true] {
        let consumer = rig.client().consumer().topic("t").merge_by_time(is_merged);
        assert_other_tasks_run(consumer.build().await.expect("it starts")).await;
    }
    let replay = rig.client().replay().topic("t").speed(Speed::Times(1e9));
    assert_other_tasks_run(replay.build().await.expect("it starts")).await;
}

fn with_largest_settings(client: &Client, name: &str) -> GroupConsumerBuilder {
    let endless = Duration::MAX;
    let member = client.consumer().group(name).topics(["t"]).memory_bytes(usize::MAX);
    let member = member.retry_timeout(endless).session_timeout(endless).rebalance_timeout(endless);
    member.poll_interval(endless).commit_interval(endless).drain_timeout(endless)
}

#[tokio::test]
async fn members_and_pools_work_with_the_largest_settings() {
    let rig = TestBroker::with_topic("t", 2).await;
    produce_keys(rig.client(), 0..10).await;

    let acks = quire_client::RecordAcks::new();
    let member = with_largest_settings(rig.client(), "member").commit_acknowledged(&acks);
    let mut member = member.start().await.expect("it starts");
    let batch = timeout(TIMEOUT, member.next_batch(usize::MAX)).await.expect("in time").expect("records");
    batch.iter().for_each(|record| acks.ack(record));
    member.leave().await.expect("it leaves");

    let pool = with_largest_settings(rig.client(), "pool").workers(usize::MAX).attempts(u32::MAX);
    let pool = pool.attempt_timeout(Duration::MAX).records_in_hand(usize::MAX).bytes_in_hand(usize::MAX);
    let pool = pool.backoff(quire_client::Backoff { first: Duration::MAX, longest: Duration::MAX });
    let pool = pool.start(async |_| Err("the database is down".into())).await.expect("it starts");
    quire_test_support::wait_until("all records wait", async || (pool.stats().retried == 10).then_some(()))
        .await;
    pool.run_until(async {}).await.expect("it stops");
}

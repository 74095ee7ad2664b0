//! Exactly once under faults: the consume-transform-produce loop, and transactions while brokers are killed.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use quire_client::{
    Client, ConsumedRecord, GroupConsumerBuilder, NewTopic, Offset, SendError, Transaction, TransactionError,
    TransformError,
};
use quire_test_support::wait_within;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::support::{KillableBroker, TIMEOUT, ThreeBrokers, create_when_ready, partition, record};
use crate::transactions::{committed_values, start_producer};

/// An instance that copies `t` to `out`.
struct Copier {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), TransformError<SendError>>>,
    handled: Arc<AtomicUsize>,
}

impl Copier {
    async fn start(client: &Client, id: &str, commit_interval: Duration) -> Copier {
        let (mut producer, input) =
            (start_producer(client, id).await, input(client).commit_interval(commit_interval));
        let ((stop, stopped), handled) = (oneshot::channel(), Arc::new(AtomicUsize::new(0)));
        let counter = Arc::clone(&handled);
        let task = tokio::spawn(async move {
            let stop = async { drop(stopped.await) };
            producer
                .transform(input, stop, async move |read, transaction| {
                    transaction.send("out", record(read.value.unwrap_or_default())).await?;
                    counter.fetch_add(1, Ordering::Relaxed);
                    Ok(())
                })
                .await
        });
        Copier { stop, task, handled }
    }

    async fn wait_until_handled(&self, count: usize) {
        wait_within(TIMEOUT, "records are handled", async || self.handled.load(Ordering::Relaxed) >= count)
            .await;
    }

    async fn stop(self) -> Result<(), TransformError<SendError>> {
        drop(self.stop);
        self.task.await.expect("no panic")
    }
}

const OFTEN: Duration = Duration::from_millis(20);
const NEVER: Duration = Duration::from_secs(50);

fn input(client: &Client) -> GroupConsumerBuilder {
    client.consumer().group("copy").topics(["t"])
}

async fn start_with_topics() -> KillableBroker {
    let rig = KillableBroker::with_topic(2).await;
    rig.client.admin().create_topic(NewTopic::new("out")).await.expect("created");
    rig
}

fn numbers(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| format!("{number:03}")).collect()
}

/// Writes the numbers to both partitions of `t`, in one transaction.
async fn write_input(client: &Client, range: std::ops::Range<u32>) {
    let mut producer = start_producer(client, "source").await;
    let transaction = producer.transaction().await.expect("it begins");
    for (number, value) in range.clone().zip(numbers(range)) {
        transaction.enqueue_to("t", partition(number % 2), record(value)).await.expect("room");
    }
    transaction.commit().await.expect("committed");
}

async fn wait_for_output(client: &Client, count: u32) {
    let is_complete = |values: &Vec<String>| values.len() >= count as usize;
    let values = wait_within(TIMEOUT, "the output is committed", async || {
        Some(committed_values(client, "out").await).filter(is_complete)
    })
    .await;
    assert_eq!(values, numbers(0..count));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loop_commits_before_a_revocation_and_when_stopped() {
    let rig = start_with_topics().await;
    write_input(&rig.client, 0..10).await;
    let first = Copier::start(&rig.client, "first", NEVER).await;
    first.wait_until_handled(10).await;
    assert!(committed_values(&rig.client, "out").await.is_empty());
    let second = Copier::start(&rig.client, "second", NEVER).await;
    wait_for_output(&rig.client, 10).await;

    write_input(&rig.client, 10..20).await;
    first.wait_until_handled(15).await;
    second.wait_until_handled(5).await;
    let handled = [Arc::clone(&first.handled), Arc::clone(&second.handled)];
    first.stop().await.expect("committed");
    second.stop().await.expect("committed");
    assert_eq!(committed_values(&rig.client, "out").await, numbers(0..20));
    assert_eq!(handled.map(|count| count.load(Ordering::Relaxed)), [15, 5], "no transaction was aborted");
}

/// risingwave#24720: the lag must reach 0 behind a final marker.
#[tokio::test(flavor = "multi_thread")]
async fn the_loop_continues_the_work_of_dropped_and_fenced_instances() {
    let rig = start_with_topics().await;
    write_input(&rig.client, 0..10).await;
    let dropped = Copier::start(&rig.client, "dropped", NEVER).await;
    dropped.wait_until_handled(10).await;
    dropped.task.abort();

    let zombie = Copier::start(&rig.client, "copier", NEVER).await;
    zombie.wait_until_handled(10).await;
    let successor = Copier::start(&rig.client, "copier", OFTEN).await;
    let ended = zombie.task.await.expect("no panic");
    assert_matches!(ended, Err(TransformError::Transaction(TransactionError::Fenced { .. })));
    wait_for_output(&rig.client, 10).await;
    wait_within(TIMEOUT, "the offsets pass the markers", async || {
        let offsets = rig.client.admin().describe_group("copy").await.ok()?.offsets;
        (offsets.iter().map(|it| it.offset).collect::<Vec<_>>() == [Offset(6); 2]).then_some(())
    })
    .await;
    successor.stop().await.expect("committed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handlers_error_aborts_and_a_lost_partition_is_read_again() {
    let rig = start_with_topics().await;
    write_input(&rig.client, 0..10).await;
    let (mut producer, mut handled) = (start_producer(&rig.client, "copier").await, 0);
    let failing = producer.transform(
        input(&rig.client).commit_interval(NEVER),
        std::future::pending(),
        async |read, transaction| {
            transaction.send("out", record(read.value.unwrap_or_default())).await.expect("acknowledged");
            handled += 1;
            if handled < 4 { Ok(()) } else { Err("the fourth") }
        },
    );
    assert_matches!(failing.await, Err(TransformError::Handler("the fourth")));
    assert!(committed_values(&rig.client, "out").await.is_empty());

    let impatient = input(&rig.client).commit_interval(OFTEN).poll_interval(Duration::from_secs(1));
    let (admin, mut is_first) = (rig.client.admin(), true);
    let stalling =
        producer.transform(impatient, wait_for_output(&rig.client, 10), async |read, transaction| {
            transaction.send("out", record(read.value.unwrap_or_default())).await?;
            if std::mem::take(&mut is_first) {
                wait_within(TIMEOUT, "the member leaves", async || {
                    admin.describe_group("copy").await.ok()?.members.is_empty().then_some(())
                })
                .await;
            }
            Ok::<(), SendError>(())
        });
    stalling.await.expect("it goes back by itself");
    assert_eq!(committed_values(&rig.client, "out").await, numbers(0..10));
}

#[tokio::test(flavor = "multi_thread")]
async fn open_transactions_commit_after_their_coordinator_and_a_leader_are_killed() {
    let mut trio = ThreeBrokers::start().await;
    let client = trio.client(&[0, 1, 2]).await;
    create_when_ready(&client, NewTopic::new("t").partitions(3).replicas(3)).await;
    let (mut producer, admin) = (start_producer(&client, "bank").await, client.admin());
    let (mut expected, mut killed) = (Vec::new(), None);
    for round in 0..2 {
        wait_within(TIMEOUT, "all replicas are in sync", async || {
            for topic in ["t", "__transaction_state"] {
                let partitions = admin.describe_topic(topic).await.ok()?.partitions;
                partitions.iter().all(|it| it.in_sync_replicas.len() == 3).then_some(())?;
            }
            Some(())
        })
        .await;
        let transaction = producer.transaction().await.expect("it begins");
        for half in ["before", "after"] {
            for index in 0..3 {
                let value = format!("{round} {half} {index}");
                transaction
                    .send_to("t", partition(index), record(value.clone()))
                    .await
                    .expect("acknowledged");
                expected.push(value);
            }
            if half == "before" {
                let coordinator = admin.describe_transaction("bank").await.expect("described").coordinator;
                let leaders = admin.describe_topic("t").await.expect("described").partitions;
                let mut leaders = leaders.iter().filter_map(|it| it.leader);
                let victim = match killed {
                    None => coordinator,
                    Some(restarted) => leaders.find(|leader| *leader != restarted).expect("another leads"),
                };
                trio.kill(&[victim.0 as usize - 1]);
                killed = Some(victim);
            }
        }
        transaction.commit().await.expect("committed");
        expected.sort();
        assert_eq!(committed_values(&client, "t").await, expected);
        if let (0, Some(victim)) = (round, killed) {
            trio.restart(victim.0 as usize - 1);
        }
    }
}

/// Copies the values 000 to 004. The handler takes longer than the transaction timeout for 003, before or after its output.
async fn copy_with_a_slow_record(
    client: &Client,
    is_slow_after_output: bool,
) -> Result<(), TransformError<SendError>> {
    const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(2);
    let source = client.producer().build();
    for value in numbers(0..5) {
        source.send_to("t", partition(0), record(value)).await.expect("acknowledged");
    }

    let mut producer = client
        .producer()
        .transactional("slow")
        .timeout(TRANSACTION_TIMEOUT)
        .start()
        .await
        .expect("it starts");
    let handler = async |read: ConsumedRecord, transaction: &Transaction<'_>| {
        let delay = if read.offset == Offset(3) { 2 * TRANSACTION_TIMEOUT } else { Duration::ZERO };
        tokio::time::sleep(if is_slow_after_output { Duration::ZERO } else { delay }).await;
        transaction.send("out", record(read.value.unwrap_or_default())).await?;
        tokio::time::sleep(if is_slow_after_output { delay } else { Duration::ZERO }).await;
        Ok(())
    };
    let output = client.consumer().topic("out").follow(true).build().await.expect("it starts");
    let copied = output.take(5).for_each(|_| async {});
    timeout(2 * TIMEOUT, producer.transform(input(client), copied, handler)).await.expect("it ends")
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_record_gets_a_transaction_of_its_own() {
    let rig = start_with_topics().await;
    copy_with_a_slow_record(&rig.client, false).await.expect("it gets past the record");
    wait_for_output(&rig.client, 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn record_that_is_too_slow_alone_ends_the_transform() {
    let rig = start_with_topics().await;
    let error = copy_with_a_slow_record(&rig.client, true).await.expect_err("no transaction can commit it");
    let text = error.to_string();
    assert!(
        text.contains("offset 3 of partition 0 of \"t\"") && text.ends_with("transaction timeout"),
        "{text}"
    );
    assert_eq!(committed_values(&rig.client, "out").await, numbers(0..3));
}

#[tokio::test(flavor = "multi_thread")]
async fn producer_names_the_record_for_which_the_handler_failed() {
    let rig = start_with_topics().await;
    write_input(&rig.client, 0..4).await;
    let mut producer = start_producer(&rig.client, "failing").await;
    let handler = async |read: ConsumedRecord, _: &Transaction<'_>| {
        if read.value_str() == Some("003") { Err("odd") } else { Ok(()) }
    };
    let ended = producer.transform(input(&rig.client), std::future::pending(), handler).await;
    assert_matches!(ended, Err(TransformError::Handler("odd")));
    assert_eq!(
        producer.failed_record().map(|record| (record.partition, record.offset)),
        Some((partition(1), Offset(1)))
    );
}

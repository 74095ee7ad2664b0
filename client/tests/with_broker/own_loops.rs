//! Loops that applications write themselves: batches, chosen commits, errors that are not fatal, and drained revocations.

use std::assert_matches;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use quire_client::{
    ConsumeError, ConsumedRecord, GroupConsumer, Offset, Position, RecordAcks, TransformError,
};
use quire_testing::TestBroker;
use tokio::time::timeout;

use crate::support::{TIMEOUT, partition, read_to_end};
use crate::workers::{committed_records, group, produce_keys, start_with_retention_gap};

async fn read_batches(consumer: &mut GroupConsumer, count: usize) -> Vec<ConsumedRecord> {
    let mut records = Vec::new();
    while records.len() < count {
        let batch = timeout(TIMEOUT, consumer.next_batch(count - records.len())).await;
        records.extend(batch.expect("in time").expect("records"));
    }
    records
}

#[tokio::test(flavor = "multi_thread")]
async fn chosen_offsets_are_committed() {
    let rig = TestBroker::with_topic("t", 1).await;
    produce_keys(rig.client(), 0..10).await;
    let mut consumer = group(rig.client()).commit_manually().start().await.expect("it starts");
    let records = read_batches(&mut consumer, 8).await;
    consumer.commit_record(&records[2]).await.expect("committed");
    assert_eq!(committed_records(rig.client()).await, 3);
    let chosen = [6, 5].map(|offset| ("t", partition(0), Offset(offset)));
    consumer.commit_offsets(chosen).await.expect("committed");
    for (index, offset, expected) in [(0, 9, "has read up to offset 8"), (1, 0, "not assigned")] {
        let offsets = [("t", partition(0), Offset(7)), ("t", partition(index), Offset(offset))];
        let error = consumer.commit_offsets(offsets).await.expect_err(expected);
        assert!(error.to_string().contains(expected), "{error}");
    }
    consumer.leave().await.expect("it leaves");
    let mut next = group(rig.client()).start().await.expect("it starts");
    assert_eq!(read_batches(&mut next, 1).await[0].offset, Offset(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_group_reports_that_its_start_offset_was_deleted() {
    let rig = start_with_retention_gap().await;
    let new = rig.client().consumer().group("new").topics(["t"]).from(Position::Offset(Offset(1)));
    let mut member = new.start().await.expect("it starts");
    let gap = timeout(TIMEOUT, member.next()).await.expect("in time").expect_err("a gap");
    assert_matches!(gap, ConsumeError::OffsetOutOfRange { offset: Offset(1), .. }, "{gap}");
    assert_eq!(read_batches(&mut member, 1).await[0].offset, Offset(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn transform_continues_behind_a_retention_gap_and_reports_it_at_its_end() {
    let rig = start_with_retention_gap().await;
    let mut producer = rig.client().producer().transactional("copy").start().await.expect("it starts");
    let handled = tokio::sync::Notify::new();
    let transform = producer.transform(group(rig.client()), handled.notified(), async |_, _| {
        handled.notify_one();
        Ok::<_, ConsumeError>(())
    });
    let ended = timeout(TIMEOUT, transform).await.expect("in time");
    assert_matches!(ended, Err(TransformError::Skipped(ConsumeError::OffsetOutOfRange { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_gap_is_not_fatal_but_a_mistyped_topic_is() {
    let rig = start_with_retention_gap().await;
    let mut member = group(rig.client()).start().await.expect("it starts");
    let gap = timeout(TIMEOUT, member.next_batch(10)).await.expect("in time").expect_err("a gap");
    assert!(!gap.is_fatal());
    assert_eq!(read_batches(&mut member, 1).await[0].offset, Offset(3));
    let mistyped = group(rig.client()).topics(["tt"]).start().await.expect_err("no such topic");
    assert!(mistyped.is_fatal());

    let following = rig.client().consumer().topic("t").from(Position::Offset(Offset(3))).memory_bytes(1);
    // The consumer buffers one batch, so it has not fetched the later ones when they are deleted.
    let producer = rig.client().producer().build();
    for _ in 0..6 {
        producer.send("t", quire_client::Record::new("k", vec![0; 200_000])).await.expect("acknowledged");
    }
    let mut consumer = following.build().await.expect("it starts");
    rig.client().admin().trim_topic("t", [(partition(0), Offset(10))]).await.expect("trimmed");
    let gap = loop {
        if let Err(error) =
            timeout(TIMEOUT, consumer.next()).await.expect("in time").expect("a gap before the end")
        {
            break error;
        }
    };
    assert_eq!(consumer.recover(mistyped.clone()), Err(mistyped));
    consumer.recover(gap).expect("it is not fatal");
    assert_eq!(read_to_end(consumer).await.iter().map(|record| record.offset.0).collect::<Vec<_>>(), [10]);
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_and_leaving_wait_for_acknowledgements() {
    let rig = TestBroker::with_topic("t", 2).await;
    produce_keys(rig.client(), 0..20).await;
    let acks = RecordAcks::new();
    let draining = group(rig.client()).commit_acknowledged(&acks).drain_timeout(TIMEOUT);
    let mut first = draining.start().await.expect("it starts");
    let records = read_batches(&mut first, 20).await;
    let mut second = group(rig.client()).start().await.expect("it starts");
    let revoked = async {
        loop {
            assert!(timeout(Duration::from_millis(20), first.next()).await.is_err());
            assert_eq!(first.assignment().len(), 2, "no partition is released yet");
            if let Some(paused) = first.lag().iter().find(|lag| lag.is_paused) {
                return paused.partition;
            }
        }
    };
    let revoked = timeout(TIMEOUT, revoked).await.expect("in time");
    assert!(!first.resume("t", revoked));
    let (moved, kept): (Vec<_>, Vec<_>) = records.iter().partition(|record| record.partition == revoked);
    let take_over = async {
        moved.iter().for_each(|record| acks.ack(record));
        rig.client()
            .producer()
            .build()
            .send_to("t", revoked, Default::default())
            .await
            .expect("acknowledged");
        read_batches(&mut second, 1).await.remove(0)
    };
    tokio::select! {
        biased;
        polled = first.next() => panic!("the revoked partition is still read: {polled:?}"),
        record = take_over => assert_eq!(record.offset.0, moved.len() as u64, "nothing is repeated"),
    }
    let (left, ()) =
        tokio::join!(biased; first.leave(), async { kept.iter().for_each(|record| acks.ack(record)) });
    left.expect("it leaves");
    assert_eq!(committed_records(rig.client()).await, 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn loop_continues_through_a_deletion_and_an_undeletion() {
    let rig = TestBroker::with_topic("t", 1).await;
    produce_keys(rig.client(), 0..3).await;
    let mut member = rig.client().consumer().group("g").topics(["t"]).start().await.expect("it starts");
    read_batches(&mut member, 3).await;
    member.commit_sync().await.expect("committed");

    let operator = async {
        rig.client().admin().delete_topic("t").await.expect("deleted");
        // The fetcher needs a moment to notice the deletion.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let deleted = rig.client().admin().list_deleted_topics().await.expect("listed").topics.remove(0);
        rig.client().admin().undelete_topic(deleted.id, "t").await.expect("undeleted");
        produce_keys(rig.client(), 3..4).await;
    };
    let service = async {
        loop {
            match member.next().await {
                Ok(record) => return record.offset,
                Err(error) => assert!(!error.is_fatal(), "{error}"),
            }
        }
    };
    assert_eq!(tokio::join!(operator, timeout(TIMEOUT, service)).1, Ok(Offset(3)));
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_value_from_a_stream_is_an_error_and_a_slow_handler_is_none() {
    const POLL_INTERVAL: Duration = Duration::from_secs(1);
    let rig = TestBroker::with_topic("t", 1).await;
    produce_keys(rig.client(), 0..10).await;
    let member = group(rig.client()).poll_interval(POLL_INTERVAL).start().await.expect("it starts");

    let cache = &std::sync::Mutex::new(Vec::new());
    let handlers = member.map(async |next| {
        let record = next?;
        match record.offset.0 {
            0 => tokio::time::sleep(2 * POLL_INTERVAL).await,
            4 => cache.lock().expect("no panic").push(record.value.clone()),
            _ => {}
        }
        Ok::<_, ConsumeError>(())
    });
    let ended = timeout(TIMEOUT, handlers.buffer_unordered(4).try_collect::<()>()).await;

    let error = ended.expect("in time").expect_err("the value is cached");
    assert_matches!(&error, ConsumeError::ValueKept { record, .. } if record.offset == Offset(4), "{error}");
    assert!(error.is_fatal());
    assert_eq!(committed_records(rig.client()).await, 4);
}

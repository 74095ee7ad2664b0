use std::task::Waker;

use futures_util::FutureExt;
use quire_protocol::LeaderEpoch;

use super::*;
use crate::client::Client;
use crate::consumer::ReadOptions;
use crate::fixtures::{partition_to_read, test_partition};
use crate::metadata::tests::led_by;

const HOUR: Duration = Duration::from_secs(3600);

/// Returns positions in leader epoch 0, which all records here have.
fn test_offsets(of: &[(u32, u64)]) -> Offsets {
    let reached = |offset| ReadPosition { offset: Offset(offset), last_epoch: Some(LeaderEpoch(0)) };
    of.iter().map(|(partition, offset)| (test_partition(*partition), reached(*offset))).collect()
}

/// Returns a consumer that reads partitions 0 and 1 from the start. The test plays its task and its fetchers.
pub(super) fn test_consumer(is_manual: bool) -> GroupConsumer {
    let client = Client::unconnected();
    let reading = ReadOptions {
        memory_bytes: 4 << 20,
        retry_timeout: HOUR,
        rack: None,
        isolation: crate::IsolationLevel::ReadCommitted,
    };
    let mut assigned = AssignedPartitions::new(client.clone(), reading);
    let topic = Arc::new(led_by(7, &[None, None]));
    assigned.add(&[0, 1].map(|partition| partition_to_read(&topic, partition, 0)));
    GroupConsumer {
        member: "m".into(),
        coordinator: Arc::new(Coordinator::new(client, "g".into())),
        assigned,
        events: mpsc::unbounded_channel().1,
        commands: None,
        session_deadline: None,
        session: Arc::default(),
        deferred_event: None,
        commit_result: None,
        is_paused: false,
        stored_offsets: None,
        time_slice: TimeSlice::default(),
        polls: Arc::new(PollTracker::new(Instant::now())),
        poll_timer: Interval::new(HOUR),
        commit_timer: Interval::new(HOUR),
        is_manual,
        processed: Offsets::new(),
        current: Vec::new(),
        held: HeldRecords::new(HOUR),
        open_batch: OpenBatch::default(),
        deferred_error: None,
        drain_timeout: None,
        drains: Vec::new(),
        acks: None,
        on_assigned: None,
        on_revoked: None,
        failure: None,
        range: None,
        transactional: TransactionalState::new(Duration::ZERO),
    }
}

impl GroupConsumer {
    fn poll_now(&mut self) -> Poll<Result<ConsumedRecord, ConsumeError>> {
        self.poll_record(&mut Context::from_waker(Waker::noop()))
    }

    /// Polls all available records, and returns their offsets.
    fn drain(&mut self) -> Vec<u64> {
        let mut offsets = Vec::new();
        while let Poll::Ready(record) = self.poll_now() {
            offsets.push(record.expect("nothing fails").offset.0);
        }
        offsets
    }

    /// Returns all available records as a stream adapter gets them.
    fn read_ahead(&mut self) -> Vec<ConsumedRecord> {
        let mut records = Vec::new();
        // The consumer also returns `Pending` to yield.
        for _ in 0..2 {
            while let Poll::Ready(next) =
                Pin::new(&mut *self).poll_next(&mut Context::from_waker(Waker::noop()))
            {
                records.push(next.expect("a group has no end").expect("nothing fails"));
            }
        }
        records
    }
}

/// Returns a consumer that has streamed the offsets 0 to 5 of partition 0, and the records at 2 and 4, which are still in use.
fn streaming_consumer() -> (GroupConsumer, Vec<ConsumedRecord>) {
    let mut consumer = test_consumer(false);
    consumer.assigned.receive(test_partition(0), 0, 2, |_| true);
    let mut records = consumer.read_ahead();
    records.retain(|record| [2, 4].contains(&record.offset.0));
    assert_eq!((records.len(), consumer.read_ahead().len()), (2, 0));
    (consumer, records)
}

#[tokio::test]
async fn streamed_record_counts_as_processed_at_the_request_after_its_drop() {
    let (mut consumer, mut records) = streaming_consumer();
    for (before, after) in [(2, 4), (4, 6)] {
        records.remove(0);
        assert_eq!(consumer.take_auto_commit(), test_offsets(&[(0, before)]), "its handler may be cancelled");
        consumer.read_ahead();
        assert_eq!(consumer.take_auto_commit(), test_offsets(&[(0, after)]));
    }
    assert_eq!(consumer.take_auto_commit(), Offsets::new());
}

#[tokio::test]
async fn revocation_commits_no_streamed_record_that_is_in_use() {
    let (mut consumer, _records) = streaming_consumer();
    let (commands, mut commanded) = mpsc::unbounded_channel();
    consumer.commands = Some(commands);
    consumer.release(0, [test_partition(0)].collect_set());
    let Ok(Command::Released(_, _, offsets)) = commanded.try_recv() else { panic!("nothing was released") };
    assert_eq!(offsets, test_offsets(&[(0, 2)]));
}

#[tokio::test]
async fn streamed_record_holds_no_commit_back_after_an_explicit_commit_or_a_seek_before_it() {
    let (mut consumer, _records) = streaming_consumer();
    assert_eq!(consumer.take_processed(), test_offsets(&[(0, 6)]));
    consumer.assigned.receive(test_partition(0), 6, 1, |_| true);
    assert_eq!(consumer.drain(), [6, 7, 8]);
    assert_eq!(consumer.take_auto_commit(), test_offsets(&[(0, 9)]));

    let (mut consumer, _records) = streaming_consumer();
    assert!(consumer.seek("t", PartitionIndex(0), Offset(0)));
    assert_eq!(consumer.held.limit(&mut test_offsets(&[(0, 6)])), Offsets::new());
}

/// Otherwise a group would lag forever after compaction has removed the last records of a partition.
#[tokio::test]
async fn offsets_without_a_record_are_committed() {
    let mut consumer = test_consumer(false);
    consumer.assigned.receive(test_partition(0), 0, 2, |delta| delta == 0);
    assert_eq!(consumer.drain(), [0, 3]);
    assert_eq!(consumer.take_auto_commit(), test_offsets(&[(0, 6)]));
    assert_eq!(consumer.take_auto_commit(), Offsets::new(), "once");
    // This must also hold if the group receives no record at all.
    consumer.assigned.receive(test_partition(0), 6, 1, |_| false);
    consumer.assigned.receive(test_partition(1), 0, 3, |_| false);
    assert_eq!(consumer.drain(), Vec::<u64>::new());
    assert_eq!(consumer.take_auto_commit(), test_offsets(&[(0, 9), (1, 9)]));
    // Neither the current record nor the records that a seek skipped are committed.
    consumer.assigned.receive(test_partition(0), 9, 1, |_| true);
    assert!(consumer.poll_now().is_ready());
    assert!(consumer.seek("t", PartitionIndex(1), Offset(20)));
    assert_eq!(consumer.take_auto_commit(), Offsets::new());
}

#[tokio::test]
async fn manual_mode_commits_no_gap_after_uncommitted_records() {
    let mut consumer = test_consumer(true);
    consumer.assigned.receive(test_partition(0), 0, 2, |delta| delta == 0);
    consumer.assigned.receive(test_partition(1), 0, 2, |_| false);
    assert_eq!(consumer.drain(), [0, 3]);
    assert_eq!(consumer.take_auto_commit(), test_offsets(&[(1, 6)]));
    assert_eq!(consumer.take_processed(), test_offsets(&[(0, 6)]));
    consumer.assigned.receive(test_partition(0), 6, 1, |_| false);
    assert_eq!(consumer.drain(), Vec::<u64>::new());
    assert_eq!(consumer.take_auto_commit(), test_offsets(&[(0, 9)]));
}

#[tokio::test]
async fn batch_counts_as_processed_at_the_next_request() {
    let mut consumer = test_consumer(false);
    consumer.assigned.receive(test_partition(0), 0, 1, |_| true);
    consumer.assigned.receive(test_partition(1), 0, 1, |_| true);
    assert_eq!(consumer.next_batch(5).await.expect("records").len(), 5);
    assert_eq!(consumer.skip_gaps(), Offsets::new(), "the batch's records are no gaps");
    assert_eq!(consumer.processed, Offsets::new());
    assert_eq!(consumer.next_batch(5).await.expect("records").len(), 1, "it does not wait for more");
    assert_eq!(consumer.take_auto_commit(), test_offsets(&[(0, 3), (1, 2)]));
}

/// Returns a consumer whose open batch has the offsets 0 to 2 of both partitions, with the channel of its events.
fn consumer_with_open_batch() -> (GroupConsumer, mpsc::UnboundedSender<Event>) {
    let mut consumer = test_consumer(false);
    let events;
    (events, consumer.events) = mpsc::unbounded_channel();
    for partition in [0, 1] {
        consumer.assigned.receive(test_partition(partition), 0, 1, |_| true);
    }
    assert!(consumer.next_batch_within(9, HOUR).now_or_never().is_none());
    (consumer, events)
}

#[tokio::test(start_paused = true)]
async fn open_batch_keeps_its_deadline_and_does_not_count_as_returned() {
    let (mut consumer, _events) = consumer_with_open_batch();
    assert_eq!(consumer.take_processed(), Offsets::new());
    assert!(consumer.lag().iter().all(|lag| lag.position == Offset(0)));
    assert!(consumer.take_chosen_offsets([("t", PartitionIndex(0), Offset(1))]).is_err());

    tokio::time::advance(HOUR).await;
    let batch = consumer.next_batch_within(9, HOUR).now_or_never().expect("it is due");
    assert_eq!(batch.expect("records").len(), 6);
    assert_eq!(consumer.take_processed(), test_offsets(&[(0, 3), (1, 3)]));
}

#[tokio::test]
async fn revocation_ends_an_open_batch_unless_the_member_is_paused() {
    for (is_paused, records) in [(false, 6), (true, 3)] {
        let (mut consumer, events) = consumer_with_open_batch();
        events.send(Event::Release(0, [test_partition(0)].collect_set())).expect("the consumer exists");
        if is_paused {
            consumer.pause_all();
            assert!(consumer.next_batch_within(9, Duration::ZERO).now_or_never().is_none());
            consumer.resume_all();
        }
        let wait_max = if is_paused { Duration::ZERO } else { HOUR };
        let batch = consumer.next_batch_within(9, wait_max).now_or_never().expect("it has ended");
        assert_eq!(batch.expect("records").len(), records);
    }
}

#[tokio::test]
async fn revocation_after_the_lease_commits_unless_the_member_was_fenced() {
    for (incarnation, expected) in [(0, test_offsets(&[(0, 2)])), (1, Offsets::new())] {
        let (mut consumer, _records) = streaming_consumer();
        let (commands, mut commanded) = mpsc::unbounded_channel();
        consumer.commands = Some(commands);
        consumer.session.publish(incarnation, Some(Instant::now()));

        consumer.release(0, [test_partition(0)].collect_set());
        let Ok(Command::Released(_, _, offsets)) = commanded.try_recv() else {
            panic!("nothing was released")
        };
        assert_eq!(offsets, expected);
    }
}

#[tokio::test]
async fn fenced_member_returns_no_open_batch() {
    let (mut consumer, _events) = consumer_with_open_batch();
    consumer.session.publish(1, None);
    assert!(consumer.next_batch_within(9, Duration::ZERO).now_or_never().is_none());
    assert_eq!((consumer.drain(), consumer.take_processed()), (Vec::new(), Offsets::new()));
}

#[tokio::test]
async fn commit_does_not_pass_an_unreadable_batch_before_its_error_is_returned() {
    let mut consumer = test_consumer(true);
    // The position is at offset 3, as if the offsets 1 and 2 had been unreadable.
    consumer.assigned.receive(test_partition(0), 0, 1, |delta| delta == 0);
    assert_eq!(consumer.next_batch(5).await.expect("a record").len(), 1);
    consumer.deferred_error = Some(ConsumeError::UnreadableBatch {
        topic: "t".into(),
        partition: PartitionIndex(0),
        base_offset: Offset(1),
        last_offset: Offset(2),
        why: String::new(),
    });
    assert_eq!(consumer.take_processed(), test_offsets(&[(0, 1)]));
    assert!(consumer.next_batch(5).await.is_err());
    assert_eq!(consumer.take_processed(), test_offsets(&[(0, 3)]));
}

#[tokio::test]
async fn chosen_offsets_have_their_leader_epoch_and_release_the_gap_behind_them() {
    let mut consumer = test_consumer(true);
    consumer.assigned.receive(test_partition(0), 0, 2, |delta| delta == 0);
    assert_eq!(consumer.next_batch(5).await.expect("records").len(), 2);
    for (offset, gaps) in [(1, Offsets::new()), (4, test_offsets(&[(0, 6)]))] {
        let chosen = consumer.take_chosen_offsets([("t", PartitionIndex(0), Offset(offset))]);
        assert_eq!(chosen, Ok(test_offsets(&[(0, offset)])));
        assert_eq!(consumer.skip_gaps(), gaps);
    }
}

/// Otherwise the transaction would commit the output of these records without any offset, and they would be processed again.
#[tokio::test]
async fn a_truncation_of_returned_records_aborts_their_transaction() {
    let mut consumer = test_consumer(true);
    consumer.assigned.receive(test_partition(0), 0, 1, |_| true);
    assert_eq!(consumer.drain(), [0, 1, 2]);
    let (topic, partition, offset, end) = ("t".into(), PartitionIndex(0), Offset(3), Offset(2));
    let truncated = ConsumeError::Truncated { topic, partition, offset, end, leader_epoch: None };
    assert!(consumer.rewind_to_divergence(&truncated));
    assert_eq!(consumer.monitor().stats().truncations, 1);
    let error = consumer.take_transaction_offsets(&Arc::default()).expect_err("its offsets are gone");
    assert!(crate::TransactionError::Aborted(error.into()).is_retriable());
}

/// After the process was suspended, the application can run before the background task does.
#[tokio::test]
async fn no_record_is_delivered_after_the_session_deadline_until_it_is_extended() {
    let mut consumer = test_consumer(false);
    consumer.assigned.receive(test_partition(0), 0, 1, |_| true);
    consumer.on_event(Event::SessionDeadline(Some(Instant::now())));
    assert!(consumer.poll_now().is_pending());
    assert!(consumer.poll_transform_event(&mut Context::from_waker(Waker::noop())).is_pending());

    consumer.on_event(Event::SessionDeadline(Some(Instant::now() + HOUR)));
    assert_eq!(consumer.drain(), [0, 1, 2]);
}

#[tokio::test]
async fn transaction_commits_no_offset_past_a_seek() {
    let mut consumer = test_consumer(true);
    consumer.assigned.receive(test_partition(0), 0, 2, |_| true);
    assert_eq!(consumer.drain().len(), 6);
    assert!(consumer.seek("t", PartitionIndex(0), Offset(2)));
    assert_eq!(consumer.take_transaction_offsets(&Arc::default()), Ok(test_offsets(&[(0, 2)])));
}

#[tokio::test]
async fn error_of_a_cancelled_commit_is_returned_by_the_next_commit_or_by_leave() {
    for leaves in [false, true] {
        let (commands, mut commanded) = mpsc::unbounded_channel();
        let mut consumer = test_consumer(true);
        consumer.commands = Some(commands);
        assert!(consumer.commit_sync().now_or_never().is_none());

        tokio::spawn(async move {
            let mut result = Err(left_group_error());
            while let Some(Command::Commit(_, Some(reply)) | Command::Leave(_, reply)) =
                commanded.recv().await
            {
                let _ = reply.send(std::mem::replace(&mut result, Ok(())));
            }
        });
        let result = if leaves { consumer.leave().await } else { consumer.commit_sync().await };
        assert_eq!(result, Err(left_group_error()), "leaves: {leaves}");
    }
}

//! Appends with a condition: of batches that race, one wins, and a retry never conflicts with itself.

use quire_engine::producer::ProducerOwner;
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::condition::{AppendCondition, ConditionalAttempt, ID_HEADER};
use quire_protocol::replicate::LeaderMessage;
use quire_protocol::topic_config::CleanupPolicy;
use quire_protocol::{ProducerEpoch, ProducerId, Sequence};
use quire_storage::KeyLookupError;

use super::leaderships::leader_assignment;
use super::suspects::{OTHER, last_follow, two_replicas};
use super::*;
use crate::leader::conditional::GROUP_BATCHES_MAX;
use crate::task::key_lookup::KeyLookupDone;
use Answer::{Acked, Conflict, Failed, Pending};

/// One attempt to send a batch.
#[derive(Clone)]
struct Attempt {
    user: &'static str,
    producer: Option<u64>,
    sequence: u32,
    keys: Vec<&'static str>,
    value_len: usize,
    compression: Compression,
    acks: Acks,
    condition: Option<AppendCondition>,
    first_attempt_at: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    Pending,
    Acked(u64),
    Conflict(Option<u64>),
    Failed(ErrorCode),
}

fn ordinary(key: &'static str) -> Attempt {
    Attempt {
        user: "ada",
        producer: None,
        sequence: 0,
        keys: vec![key],
        value_len: 1,
        compression: Compression::None,
        acks: Acks::All,
        condition: None,
        first_attempt_at: None,
    }
}

fn if_key(producer: u64, key: &'static str, offset: Option<u64>) -> Attempt {
    let condition = AppendCondition::KeyOffset { key: key.into(), offset: offset.map(Offset) };
    Attempt { producer: Some(producer), condition: Some(condition), ..ordinary(key) }
}

fn if_end(producer: u64, end: u64) -> Attempt {
    let condition = AppendCondition::EndOffset(Offset(end));
    Attempt { producer: Some(producer), condition: Some(condition), ..ordinary("other") }
}

/// Its records have no keys.
fn if_new(producer: u64, ids: &[&'static str]) -> Attempt {
    Attempt {
        producer: Some(producer),
        condition: Some(AppendCondition::NewIds),
        keys: ids.to_vec(),
        ..ordinary("")
    }
}

impl Attempt {
    fn retried_since(&self, high_watermark: u64) -> Attempt {
        Attempt { first_attempt_at: Some(high_watermark), ..self.clone() }
    }
}

fn indexed() -> TopicConfig {
    TopicConfig { has_key_index: true, ..TopicConfig::default() }
}

fn answers<const N: usize>(streams: &mut [Stream; N]) -> [Answer; N] {
    streams.each_mut().map(|stream| match &stream.take_replies()[..] {
        [] => Pending,
        [Ok(ack)] => Acked(ack.base_offset.0),
        [Err(RequestError { conflict: Some(conflict), .. })] => Conflict(conflict.current.map(|at| at.0)),
        [Err(error)] => Failed(error.code),
        more => panic!("one batch has one reply: {more:?}"),
    })
}

impl Rig {
    /// Creates a rig with the key `k` at offset 0, whose index has answered a lookup.
    fn with_key(config: TopicConfig) -> Rig {
        let mut rig = Rig::new(config);
        assert_eq!(rig.decide([if_key(99, "k", None)]), [Acked(0)]);
        rig
    }

    /// As [`Rig::with_key`], in leader epoch 2, with a follower that has caught up and is silent from now on.
    fn with_key_and_follower() -> Rig {
        let mut rig = Rig::with_key(indexed());
        rig.assign(leader_assignment(2, &[OTHER]));
        rig.catch_up_follower(2, 1);
        assert_eq!(rig.decide([if_key(98, "k", None)]), [Conflict(Some(0))]);
        rig
    }

    fn attempt_event(&self, stream: &Stream, attempt: Attempt) -> Event {
        let mut builder = BatchBuilder::new(attempt.compression);
        for key in attempt.keys {
            let key = Some(key.into());
            let value = Some(vec![0; attempt.value_len].into());
            let mut record = Record { key, value, ..Record::default() };
            if attempt.condition == Some(AppendCondition::NewIds) {
                let id = record.key.take().expect("set above");
                record = record.with_header(ID_HEADER, id);
            }
            builder.push(&record, Timestamp(1)).expect("it fits");
        }
        let producer = |id| ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(0) };
        let numbering = attempt.producer.map(|id| (producer(id), Sequence(attempt.sequence)));
        let batch = builder.finish_numbered(numbering).expect("it compresses");
        let permit = self.budget.clone().try_acquire_owned().expect("a large budget");
        let mut request = produce_request(&self.handle(), &batch, stream.acks, permit, stream.reply.clone());
        request.permit = request.permit.owned_by(ProducerOwner::of(attempt.user));
        let first_attempt_at = attempt.first_attempt_at.map(Offset);
        request.condition = attempt.condition.map(|condition| {
            Box::new(ConditionalAttempt { condition, first_attempt_at, partition_count: None })
        });
        Event::Produce(PARTITION, request)
    }

    /// Sends each attempt on a stream of its own, in one round, and runs no task.
    fn send<const N: usize>(&mut self, attempts: [Attempt; N]) -> [Stream; N] {
        let streams = attempts.each_ref().map(|attempt| Stream::new(attempt.acks));
        let events = streams.iter().zip(attempts).map(|(stream, sent)| self.attempt_event(stream, sent));
        self.run_round(events.collect::<Vec<_>>());
        streams
    }

    fn send_and_run<const N: usize>(&mut self, attempts: [Attempt; N]) -> [Stream; N] {
        let streams = self.send(attempts);
        self.run_all();
        streams
    }

    fn decide<const N: usize>(&mut self, attempts: [Attempt; N]) -> [Answer; N] {
        answers(&mut self.send_and_run(attempts))
    }

    /// Runs the oldest lookup, and keeps its result from the shard.
    fn run_lookup(&mut self) -> Box<KeyLookupDone> {
        let at = self.tasks.iter().position(|(_, task)| matches!(task, Task::LookUpKeys(_)));
        let (_, task) = self.tasks.remove(at.expect("a lookup is due")).expect("just found");
        let TaskDone::KeysLookedUp(done) = task.run() else { unreachable!() };
        done
    }

    fn deliver_lookup(&mut self, done: Box<KeyLookupDone>) {
        self.apply(Event::Done(PARTITION, TaskDone::KeysLookedUp(done)));
    }

    fn finish_lookup(&mut self) {
        let done = self.run_lookup();
        self.deliver_lookup(done);
    }

    fn log_end(&self) -> u64 {
        self.handle().reader().end_offset().0
    }

    /// Fills several segments, and lets retention delete everything.
    fn fill_and_expire(&mut self) {
        for _ in 0..8 {
            self.produce_once(&"x".repeat(20_000));
        }
        self.expire_records();
    }

    fn expire_records(&mut self) {
        for _ in 0..6 {
            self.advance_and_run(Duration::from_secs(61));
        }
        assert_eq!(self.read_offsets(), [0; 0], "retention has deleted everything");
    }
}

fn short_retention() -> TopicConfig {
    TopicConfig { segment_bytes: 64 * 1024, retention: Some(Duration::from_secs(60)), ..indexed() }
}

#[test]
fn one_of_the_batches_that_race_on_a_key_wins_in_one_lookup() {
    let conflicts = Arc::new(::metrics::atomics::AtomicU64::new(0));
    let mut counters = Arc::into_inner(ShardMetrics::none()).expect("just created");
    counters.append_conflicts = ::metrics::Counter::from_arc(conflicts.clone());
    let mut rig = Rig::unopened(SimDisk::new(1), indexed(), LeaderEpoch(1));
    rig.shard.metrics = Arc::new(counters);
    rig.open();
    assert_eq!(rig.decide([ordinary("k")]), [Acked(0)]);
    let two_keys = Attempt { keys: vec!["k", "new", "k", "last"], ..if_key(1, "k", Some(0)) };
    let mut streams = rig.send([
        two_keys,
        if_key(2, "k", Some(0)),
        if_key(3, "new", None),
        if_key(4, "absent", Some(0)),
        if_key(5, "k", Some(3)),
        if_end(6, 6),
        if_end(7, 6),
    ]);
    rig.finish_lookup();
    assert_eq!(rig.log_end(), 7, "one lookup decides them all");
    rig.run_all();
    let lost = |at| Conflict(Some(at));
    let expected = [Acked(1), lost(3), lost(2), Conflict(None), Acked(5), Acked(6), lost(7)];
    assert_eq!(answers(&mut streams), expected);
    assert_eq!((conflicts.load(std::sync::atomic::Ordering::Relaxed), rig.memory_in_use()), (4, 0));
}

#[test]
fn condition_on_the_end_needs_no_index_and_no_lookup() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut streams = rig.send([if_end(1, 1), if_end(2, 1), if_end(3, 9)]);
    assert_eq!(rig.log_end(), 2);
    rig.run_all();
    assert_eq!(answers(&mut streams), [Acked(1), Conflict(Some(2)), Conflict(Some(2))]);
    let mut many = rig.send::<{ GROUP_BATCHES_MAX + 1 }>(std::array::from_fn(|_| if_end(2, 0)));
    assert!(answers(&mut many).iter().all(|answer| *answer == Conflict(Some(2))), "no group is left over");
    assert_eq!(
        rig.decide([if_key(4, "k", None), if_end(2, 2)]),
        [Failed(ErrorCode::InvalidRequest), Acked(2)],
        "a conflict consumes no sequence number"
    );
}

#[test]
fn a_lookup_decompresses_no_waiting_batch() {
    let mut rig = Rig::with_key(indexed());
    let compressed = Attempt { compression: Compression::Lz4, value_len: 10_000, ..if_key(2, "k", Some(1)) };
    let mut streams = rig.send([if_key(1, "k", Some(0)), compressed, if_key(3, "k", Some(1))]);
    let done = rig.run_lookup();
    assert_eq!(done.batches.iter().map(|(_, written)| written.keys.len()).collect::<Vec<_>>(), [1, 0]);
    rig.deliver_lookup(done);
    rig.run_all();
    assert_eq!(answers(&mut streams), [Acked(1), Acked(2), Conflict(Some(2))]);
}

#[test]
fn conditional_batch_needs_a_producer_id_and_an_acknowledgement() {
    let mut rig = Rig::with_key(indexed());
    let attempts = [Attempt { producer: None, ..if_end(1, 1) }, Attempt { acks: Acks::None, ..if_end(1, 1) }];
    assert_eq!(rig.decide(attempts), [Failed(ErrorCode::InvalidRequest); 2]);
}

#[test]
fn conflict_waits_until_the_winner_is_committed_whatever_its_acks() {
    let mut rig = Rig::with_key_and_follower();
    let by_leader = |attempt| Attempt { acks: Acks::Leader, ..attempt };
    let mut winner = rig.send_and_run([by_leader(if_key(1, "k", Some(0)))]);
    let mut losers =
        rig.send_and_run([if_key(2, "k", Some(0)), by_leader(if_key(3, "k", Some(0))), if_end(4, 1)]);
    assert_eq!((answers(&mut winner), answers(&mut losers)), ([Acked(1)], [Pending; 3]));
    assert_eq!(rig.memory_in_use(), 0);
    rig.catch_up_follower(2, 2);
    assert_eq!(answers(&mut losers), [Conflict(Some(1)), Conflict(Some(1)), Conflict(Some(2))]);
}

/// The winner is truncated, so its rival must not get a conflict.
#[test]
fn conflict_with_a_truncated_batch_is_never_reported() {
    let mut rig = Rig::with_key_and_follower();
    let mut streams = rig.send_and_run([if_key(1, "k", Some(0)), if_key(2, "k", Some(0))]);
    rig.shard.take_outgoing();
    rig.assign(two_replicas(Some(OTHER), 3, true));
    assert_eq!(answers(&mut streams), [Failed(ErrorCode::LeadershipLost), Failed(ErrorCode::NotLeader)]);
    let Some(Outgoing::Connect(uplink)) = rig.shard.take_outgoing().pop() else { panic!("it follows") };
    rig.apply(Event::LinkUp { leader: OTHER });
    let slot = last_follow(&uplink).expect("it asks with what it has").slot;
    let message = LeaderMessage::Diverging { slot, epoch: LeaderEpoch(1), end: Offset(1) };
    rig.apply_and_run(Event::FromLeader { leader: OTHER, message, frames: FetchedFrames::default() });
    rig.assign(Assignment::alone(BrokerId(0), LeaderEpoch(4)));
    let retries = [if_key(2, "k", Some(0)), if_key(1, "k", Some(0)).retried_since(1)];
    assert_eq!(rig.decide(retries), [Acked(1), Conflict(Some(1))]);
}

#[test]
fn new_leader_epoch_on_the_same_broker_acknowledges_the_winner_and_rejects_the_rest() {
    let mut rig = Rig::with_key_and_follower();
    let mut decided = rig.send_and_run([if_key(1, "k", Some(0)), if_key(2, "k", Some(0))]);
    let mut undecided = rig.send([if_key(3, "new", None), if_key(4, "k", Some(1))]);
    let late = rig.run_lookup();
    rig.assign(leader_assignment(3, &[OTHER]));
    assert_eq!(answers(&mut decided), [Pending, Failed(ErrorCode::FencedLeaderEpoch)]);
    assert_eq!(answers(&mut undecided), [Failed(ErrorCode::FencedLeaderEpoch); 2]);
    // The late result is of other batches, and must not pass for this lookup's.
    let mut retry = rig.send([if_key(4, "k", Some(1))]);
    rig.deliver_lookup(late);
    assert_eq!(rig.log_end(), 2);
    rig.run_all();
    rig.catch_up_follower(3, 3);
    assert_eq!((answers(&mut decided), answers(&mut retry)), ([Acked(1), Pending], [Acked(2)]));
    assert_eq!(rig.memory_in_use(), 0);
}

#[test]
fn retry_is_acknowledged_as_a_duplicate_in_any_position() {
    let mut rig = Rig::with_key(indexed());
    let by_key = if_key(1, "k", Some(0));
    let by_end = if_end(2, 2);
    let twice = [by_key.clone(), by_key.retried_since(1), by_end.retried_since(1), by_end.clone()];
    assert_eq!(rig.decide(twice), [Acked(1), Acked(1), Acked(2), Acked(2)]);
    assert_eq!(rig.decide([ordinary("k")]), [Acked(3)]);
    // The index is off after the restart, so only the sequence number can decide.
    let mut rig = Rig::on_disk(rig.disk.fork(2), TopicConfig::default());
    assert_eq!(rig.decide([by_key.retried_since(1), by_end.retried_since(1)]), [Acked(1), Acked(2)]);
    assert_eq!(rig.log_end(), 4);
}

#[test]
fn attempt_that_arrives_after_its_retry_conflicted_is_not_appended() {
    let mut rig = Rig::with_key(indexed());
    let attempt = if_end(1, 2);
    assert_eq!(rig.decide([attempt.retried_since(1)]), [Conflict(Some(1))]);
    assert_eq!(rig.decide([ordinary("k")]), [Acked(1)]);
    assert_eq!(rig.decide([attempt]), [Conflict(Some(1))], "although its condition holds by now");
}

/// The earlier leader may hold the first attempt, and can be elected again until it has followed.
#[test]
fn conflict_of_a_retry_waits_until_the_in_sync_replicas_follow() {
    let mut rig = Rig::with_key(indexed());
    rig.assign(leader_assignment(2, &[OTHER]));
    let mut streams = rig.send_and_run([if_key(1, "k", None), if_key(2, "k", None).retried_since(1)]);
    assert_eq!(answers(&mut streams), [Conflict(Some(0)), Pending]);
    rig.catch_up_follower(2, 1);
    assert_eq!(answers(&mut streams), [Pending, Conflict(Some(0))]);
}

#[test]
fn retry_whose_attempt_may_have_been_deleted_has_an_unknown_outcome() {
    let mut rig = Rig::new(short_retention());
    rig.fill_and_expire();
    let unknown = Failed(ErrorCode::UnknownProducerId);
    let end = rig.log_end();
    let retries = [if_key(1, "k", None).retried_since(0), if_end(2, 0).retried_since(0)];
    assert_eq!(rig.decide(retries), [unknown, unknown], "neither a second append nor a conflict");
    assert_eq!(rig.decide([if_key(3, "k", None).retried_since(end)]), [Acked(end)]);
    rig.fill_and_expire();
    let end_now = rig.log_end();
    let retries = [if_key(3, "k", None).retried_since(end), if_key(4, "k", None).retried_since(end + 1)];
    assert_eq!(rig.decide(retries), [Acked(end), Acked(end_now)], "the state has followed the log since");
}

/// A replica that copies a compacted log has no snapshot of the producers, and finds them in the log.
#[test]
fn retry_is_a_duplicate_after_compaction_has_removed_its_record() {
    let config = TopicConfig { cleanup: CleanupPolicy::Compact, segment_bytes: 64 * 1024, ..indexed() };
    let mut rig = Rig::with_key(config.clone());
    let attempt = if_key(1, "k", Some(0));
    assert_eq!(rig.decide([attempt.clone()]), [Acked(1)]);
    for _ in 0..12 {
        rig.decide([Attempt { value_len: 20_000, ..ordinary("k") }]);
    }
    (0..3).for_each(|_| rig.advance_and_run(RETENTION_INTERVAL));
    let kept = rig.handle().reader().last_record_of_key(b"k", Offset(2)).expect("the index is ready");
    assert_eq!(kept, None, "compaction has removed the first two records");
    rig.close();
    rig.disk.remove(&test_store(&rig.disk).partition_dir(PARTITION).join("producers")).expect("a snapshot");
    let mut rig = Rig::on_disk(rig.disk.fork(2), config);
    assert_eq!(rig.decide([attempt.retried_since(1), if_key(2, "k", Some(13))]), [Acked(1), Acked(14)]);
}

#[test]
fn ordinary_and_conditional_batches_take_turns() {
    let mut rig = Rig::with_key(indexed());
    let mut first = rig.send([if_key(1, "k", Some(0)), ordinary("other")]);
    assert_eq!(rig.log_end(), 2, "the round's ordinary batch goes first");
    let mut second = rig.send([if_key(2, "k", Some(2)), ordinary("k")]);
    assert_eq!(rig.log_end(), 2, "appends pause during the lookup");
    rig.finish_lookup();
    assert_eq!(rig.log_end(), 4, "the paused batch goes before the next lookup");
    rig.run_all();
    assert_eq!(answers(&mut first), [Acked(2), Acked(1)]);
    assert_eq!(answers(&mut second), [Conflict(Some(3)), Acked(3)]);
}

/// A batch waited for the lookups of all earlier batches, however many of them one user had sent.
#[test]
fn users_take_turns_at_the_lookups() {
    let mut rig = Rig::with_key(indexed());
    let mut backlog =
        rig.send::<{ 3 * GROUP_BATCHES_MAX }>(std::array::from_fn(|at| if_key(100 + at as u64, "k", None)));
    let mut other = rig.send([Attempt { user: "bob", ..if_key(1, "k", Some(0)) }]);
    rig.finish_lookup();
    rig.finish_lookup();
    assert_eq!(rig.log_end(), 2, "the other user's batch is in the first group after its arrival");

    rig.run_all();
    assert_eq!(answers(&mut other), [Acked(1)]);
    assert!(answers(&mut backlog).iter().all(|answer| matches!(answer, Conflict(_))));
}

#[test]
fn building_index_is_a_retriable_error_and_pauses_no_producer() {
    let mut rig = Rig::with_key(indexed());
    let fail_lookup = |rig: &mut Rig| {
        let mut done = rig.run_lookup();
        done.offsets = Err(KeyLookupError::Building { indexed_to: Offset(0) });
        rig.deliver_lookup(done);
    };
    let mut refused = rig.send([if_key(1, "k", Some(0))]);
    fail_lookup(&mut rig);
    assert_eq!(answers(&mut refused), [Failed(ErrorCode::Unavailable)]);

    let mut refused = rig.send([if_key(1, "k", Some(0))]);
    rig.send([ordinary("other")]);
    assert_eq!(rig.log_end(), 2);
    fail_lookup(&mut rig);
    assert_eq!(answers(&mut refused), [Failed(ErrorCode::Unavailable)]);

    // The index is ready, but a record of the key overtakes the lookup.
    let mut overtaken = rig.send([if_key(1, "k", Some(0))]);
    let stale = rig.run_lookup();
    rig.send([ordinary("k")]);
    rig.deliver_lookup(stale);
    rig.send([ordinary("k")]);
    assert_eq!(rig.log_end(), 3, "the second lookup pauses appends");
    rig.run_all();
    assert_eq!(answers(&mut overtaken), [Conflict(Some(2))]);
}

#[test]
fn result_of_a_lookup_holds_while_the_batch_waits_for_space() {
    let mut rig = Rig::with_key(indexed());
    let large = Attempt { value_len: 900_000, ..if_key(2, "k", Some(1)) };
    let mut streams =
        rig.send([if_key(1, "k", Some(0)), large, if_key(3, "k", Some(2)), if_key(4, "k", Some(0))]);
    rig.finish_lookup();
    let mut paused = rig.send([ordinary("k")]);
    assert_eq!(rig.log_end(), 2, "the large batch waits for space");
    rig.run_all();
    assert_eq!(answers(&mut streams), [Acked(1), Acked(2), Acked(3), Conflict(Some(3))]);
    assert_eq!(answers(&mut paused), [Acked(4)]);
}

#[test]
fn batch_that_a_full_disk_rejects_causes_no_conflict() {
    let mut rig = Rig::with_key(indexed());
    let large = Attempt { value_len: 900_000, ..if_key(1, "k", Some(0)) };
    let mut streams = rig.send([large.clone(), if_key(2, "k", Some(0))]);
    rig.disk.set_capacity(Some(0));
    rig.run_all();
    assert_eq!((answers(&mut streams), rig.memory_in_use()), ([Failed(ErrorCode::DiskFull); 2], 0));
    rig.disk.set_capacity(None);
    rig.advance_and_run(RETENTION_INTERVAL);
    // The first attempt may still see the failed allocation.
    rig.decide([large.clone()]);
    assert_eq!(rig.decide([large, if_key(2, "k", Some(0))]), [Acked(1), Conflict(Some(1))]);
}

#[test]
fn record_that_retention_deletes_during_the_lookup_does_not_count() {
    let mut rig = Rig::with_key(short_retention());
    let mut streams = rig.send([if_key(1, "k", Some(0)), if_key(2, "k", None)]);
    let found = rig.run_lookup();
    rig.expire_records();
    rig.deliver_lookup(found);
    rig.run_all();
    assert_eq!(answers(&mut streams), [Conflict(None), Acked(1)]);
}

#[test]
fn shutdown_rejects_undecided_batches_and_waits_for_the_lookup() {
    let mut rig = Rig::with_key_and_follower();
    let mut decided = rig.send_and_run([ordinary("k"), if_key(1, "k", Some(0))]);
    let mut undecided = rig.send([if_key(2, "k", Some(1))]);
    let found = rig.run_lookup();
    let (done, mut closed) = oneshot::channel();
    rig.apply_and_run(Event::Close { done });
    assert_eq!(answers(&mut decided), [Pending, Failed(ErrorCode::ShuttingDown)]);
    assert_eq!(answers(&mut undecided), [Failed(ErrorCode::ShuttingDown)]);
    assert!(closed.try_recv().is_err(), "the lookup still reads the log");
    rig.deliver_lookup(found);
    rig.run_all();
    assert_eq!(closed.try_recv().map(|closed| closed.clean), Ok(1));
    assert_eq!(Rig::with_epoch(rig.disk.fork(2), indexed(), LeaderEpoch(3)).log_end(), 2);
}

#[test]
fn batch_of_a_stream_that_failed_during_the_lookup_is_dropped() {
    let mut rig = Rig::with_key(indexed());
    let mut streams = rig.send([if_key(1, "k", Some(0)), if_key(2, "k", Some(0))]);
    rig.apply(rig.attempt_event(&streams[0], Attempt { producer: None, ..if_end(1, 1) }));
    rig.run_all();
    assert_eq!(answers(&mut streams), [Failed(ErrorCode::InvalidRequest), Acked(1)]);
}

#[test]
fn damage_found_by_a_lookup_marks_the_log_corrupt() {
    let mut rig = Rig::with_key(indexed());
    assert_eq!(rig.decide([Attempt { value_len: 20_000, ..ordinary("large") }]), [Acked(1)]);
    let dir = test_store(&rig.disk).partition_dir(PARTITION);
    let names = rig.disk.list(&dir).expect("there");
    let segment = names.iter().find(|name| name.ends_with(".log")).expect("a segment");
    rig.disk.flip_bit(&dir.join(segment), 15_000, 1);
    assert_eq!(rig.decide([if_key(1, "large", None)]), [Failed(ErrorCode::CorruptLog)]);
    let PartitionState::Corrupt { what, .. } = (*rig.handle().state()).clone() else { panic!("it is found") };
    assert!(what.starts_with("found by looking up a key: "), "{what}");
}

#[test]
fn conditional_batch_waits_for_the_verdict_on_the_clock() {
    let mut rig = Rig::with_key(indexed());
    rig.now.awaits_verdict = true;
    let mut streams = rig.send_and_run([if_key(1, "k", Some(0))]);
    assert_eq!((answers(&mut streams), rig.log_end()), ([Pending], 1));
    rig.now.awaits_verdict = false;
    rig.advance_and_run(limits::CLOCK_VERDICT_POLL_INTERVAL);
    assert_eq!(answers(&mut streams), [Acked(1)]);
}

#[test]
fn a_batch_with_a_known_id_gets_the_offset_of_each_id_and_appends_nothing() {
    let mut rig = Rig::with_key(indexed());
    let racing = [if_new(1, &["a", "k"]), if_new(2, &["b", "a"]), if_new(3, &["c", "c"]), if_new(4, &["c"])];
    assert_eq!(rig.decide(racing), [Acked(1), Conflict(Some(1)), Failed(ErrorCode::InvalidBatch), Acked(3)]);

    let [mut stream] =
        rig.send_and_run([Attempt { compression: Compression::Lz4, ..if_new(5, &["c", "b", "k"]) }]);
    let [Err(RequestError { id_conflicts: Some(conflicts), .. })] = &stream.take_replies()[..] else {
        panic!("two ids are known")
    };
    let offsets: Vec<_> = conflicts.iter().map(|conflict| conflict.current).collect();
    assert_eq!(offsets, [Some(Offset(3)), None, Some(Offset(2))]);
    assert_eq!(rig.log_end(), 4);
}

#[test]
fn a_repeated_id_is_answered_only_once_its_first_record_is_committed() {
    let mut rig = Rig::with_key_and_follower();
    assert_eq!(rig.decide([if_new(1, &["a"]), if_new(2, &["a"])]), [Pending, Pending]);
    assert_eq!(rig.log_end(), 2);
}

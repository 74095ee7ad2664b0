//! Feeds inputs to a pipeline, and compares its actions as text.

use super::*;
use crate::producer::delivery::BatchCompletion;
use crate::retry::{Backoff, Jitter};
use proptest::prelude::*;
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record};
use quire_protocol::topic_config::MessageTimestampType;
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, Timestamp};

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// A pipeline with a manual clock.
struct PipelineFixture {
    pipeline: Pipeline,
    now: Instant,
}

impl PipelineFixture {
    fn new(acks: Acks) -> PipelineFixture {
        PipelineFixture::with(acks, true)
    }

    fn with(acks: Acks, is_idempotent: bool) -> PipelineFixture {
        let policy = DeliveryPolicy { acks, timeout: DELIVERY_TIMEOUT, is_idempotent };
        let retry = Retry::new(Backoff::default(), Jitter::from_seed(1));
        PipelineFixture { pipeline: Pipeline::new(policy, retry), now: Instant::now() }
    }

    fn with_open_stream(acks: Acks, window: u32) -> PipelineFixture {
        let mut script = PipelineFixture::new(acks);
        script.step(Input::Records);
        script.step(opened_input(window));
        script
    }

    fn step(&mut self, input: Input) -> Vec<String> {
        let mut actions = Vec::new();
        self.pipeline.handle(self.now, input, &mut actions);
        actions.iter().map(format_action).collect()
    }

    fn batch(&self, name: &'static str) -> Input {
        let completion =
            BatchCompletion::new("t".into(), PartitionIndex(0), MessageTimestampType::CreateTime);
        Input::Batch(ReadyBatch {
            bytes: Bytes::from_static(name.as_bytes()),
            completer: Completer::new(completion),
            memory: 1,
            created_at: self.now,
            records: 1,
            numbered: None,
            times_sent: 0,
            is_in_doubt: false,
            earlier_topics: Vec::new(),
        })
    }

    fn send(&mut self, name: &'static str) -> Vec<String> {
        self.step(self.batch(name))
    }

    /// Fails the stream, and waits until the pipeline opens the next.
    fn lose_stream(&mut self) {
        self.step(Input::Failed(connection_lost_error()));
        self.wait_for_deadline();
    }

    fn wait_for_deadline(&mut self) -> Vec<String> {
        self.now = self.pipeline.deadline().expect("something is due").max(self.now);
        self.step(Input::Tick)
    }
}

const TIMED_OUT_IN_FLIGHT: &str =
    "failed: not acknowledged within 30s; the outcome is unknown: the record may be stored";

fn format_action(action: &Action) -> String {
    match action {
        Action::Open => "open".into(),
        Action::Write(bytes) => format!("write {}", String::from_utf8_lossy(bytes)),
        Action::Abandon => "abandon".into(),
        Action::Finish => "finish".into(),
        Action::Complete { outcome: Ok(ack), .. } => format!("acked at {}", ack.base_offset),
        Action::Complete { outcome: Err(error), .. } => format!("failed: {error}"),
        Action::RefuseWaiting(error) => format!("refuse waiting: {error}"),
    }
}

fn opened_input(window: u32) -> Input {
    opened_for_topic(window, TopicId([1; 16]))
}

fn opened_for_topic(window: u32, topic: TopicId) -> Input {
    let opened = Opened {
        leader_epoch: LeaderEpoch(0),
        window,
        batch_bytes_max: 1 << 20,
        next_offset: Offset(0),
        log_start: Offset(0),
        high_watermark: Offset(0),
    };
    Input::Opened(AcceptedStream { opened, topic, producer: Some(ProducerId(7)) })
}

fn ack_input(offset: u64) -> Input {
    Input::Acked(Ack { base_offset: Offset(offset), ..placeholder_ack() })
}

fn broker_error(code: ErrorCode) -> Error {
    Error::broker(code, "no")
}

fn connection_lost_error() -> Error {
    Error::ConnectionLost { address: "a:1".into(), why: "gone".into() }
}

/// Builds a real batch, so that its sequence number can be read from the written bytes.
fn real_batch(script: &PipelineFixture, records: u32) -> Input {
    let Input::Batch(batch) = script.batch("") else { unreachable!() };
    let mut builder = BatchBuilder::new(Compression::None);
    let record = Record { value: Some("v".into()), ..Record::default() };
    (0..records).for_each(|_| builder.push(&record, Timestamp(1)).expect("a small record fits"));
    let bytes = builder.finish_numbered(script.pipeline.next_sequence()).expect("nothing to compress");
    Input::Batch(ReadyBatch { bytes, records, ..batch })
}

/// Formats each written batch as `producer.epoch:sequence`, and other actions as usual.
fn written_sequences(script: &mut PipelineFixture, input: Input) -> Vec<String> {
    let mut actions = Vec::new();
    script.pipeline.handle(script.now, input, &mut actions);
    let number = |action: &Action| {
        let Action::Write(bytes) = action else { return format_action(action) };
        let header = BatchHeader::check(bytes).expect("intact");
        let numbering = header.numbering().expect("consistent").expect("numbered");
        format!("{}.{}:{}", numbering.producer.id, numbering.producer.epoch, numbering.base_sequence)
    };
    actions.iter().map(number).collect()
}

fn with_three_batches_sent() -> PipelineFixture {
    let mut script = PipelineFixture::with_open_stream(Acks::All, 8);
    for (records, expected) in [(2, "7.0:0"), (3, "7.0:2"), (1, "7.0:5")] {
        let batch = real_batch(&script, records);
        assert_eq!(written_sequences(&mut script, batch), [expected]);
    }
    script
}

fn claimed_epoch(script: &PipelineFixture) -> u16 {
    script.pipeline.claim().expect("numbered").epoch.0
}

#[test]
fn a_batch_keeps_its_number_over_every_retry() {
    let mut script = with_three_batches_sent();
    script.step(ack_input(0));
    for _ in 0..3 {
        script.lose_stream();
        assert_eq!(written_sequences(&mut script, opened_input(8)), ["7.0:2", "7.0:5"]);
    }
    assert_eq!(claimed_epoch(&script), 0);
}

/// Three batches, of which the third waits for the window. The first expires and resets the stream.
fn first_batch_abandoned() -> PipelineFixture {
    let mut script = PipelineFixture::with_open_stream(Acks::All, 2);
    for (records, expected) in [(2, Some("7.0:0")), (3, Some("7.0:2")), (1, None)] {
        let batch = real_batch(&script, records);
        assert_eq!(written_sequences(&mut script, batch), expected.into_iter().collect::<Vec<_>>());
    }
    script.pipeline.in_flight[1].created_at += Duration::from_secs(10);
    script.pipeline.unsent[0].created_at += Duration::from_secs(10);
    assert_eq!(script.wait_for_deadline(), ["abandon", TIMED_OUT_IN_FLIGHT]);
    script.wait_for_deadline();
    assert_eq!(written_sequences(&mut script, opened_input(2)), ["7.0:2", "7.0:5"], "as before");
    script
}

/// A stale leader may reject batches that the new leader already has; renumbering them would duplicate them.
#[test]
fn after_a_gap_only_batches_sent_once_are_renumbered() {
    let mut script = first_batch_abandoned();
    let refused = Input::Failed(broker_error(ErrorCode::OutOfOrderSequence));
    assert_eq!(script.step(refused), ["abandon", &unknown_outcome_text("OUT_OF_ORDER_SEQUENCE"), "open"]);
    assert_eq!(claimed_epoch(&script), 1, "what is left of the lost ones is shut out");
    assert_eq!(written_sequences(&mut script, opened_input(8)), ["7.1:0"]);
    let batch = real_batch(&script, 1);
    assert_eq!(written_sequences(&mut script, batch), ["7.1:1"]);
}

#[test]
fn epoch_stays_if_abandoned_batch_was_appended() {
    let mut script = first_batch_abandoned();
    assert_eq!(script.step(ack_input(2)), ["acked at 2"]);
    assert_eq!(script.step(ack_input(5)), ["acked at 5"]);
    assert_eq!(claimed_epoch(&script), 0);
}

/// A stale leader of the deleted topic would acknowledge new batches as duplicates.
#[test]
fn stream_to_a_deleted_topic_is_abandoned() {
    let mut script = with_three_batches_sent();
    script.lose_stream();
    let again = opened_for_topic(8, TopicId([2; 16]));
    assert_eq!(
        written_sequences(&mut script, again),
        ["7.0:0", "7.0:2", "7.0:5"],
        "the new one knows no numbers"
    );
    script.lose_stream();
    assert_eq!(script.step(opened_input(8)), ["abandon"], "it was left");
    script.wait_for_deadline();
    let again = opened_for_topic(8, TopicId([2; 16]));
    assert_eq!(written_sequences(&mut script, again), ["7.0:0", "7.0:2", "7.0:5"]);
}

fn opened_after_undeletion() -> Input {
    let Input::Opened(mut stream) = opened_input(8) else { unreachable!() };
    stream.opened.leader_epoch = LeaderEpoch(1);
    Input::Opened(stream)
}

/// A refused stream to an undeleted topic begins a new producer epoch. If the next stream leads to the previous topic again, that topic
/// cannot recognize its batches.
#[test]
fn new_epoch_for_another_topic_does_not_repeat_batches() {
    let mut script = with_three_batches_sent();
    script.lose_stream();
    script.step(opened_for_topic(8, TopicId([2; 16])));
    script.lose_stream();
    assert_eq!(script.step(opened_after_undeletion()), ["abandon"]);
    script.wait_for_deadline();
    let actions = script.step(opened_for_topic(8, TopicId([2; 16])));
    assert_eq!(actions.len(), 3);
    assert!(
        actions.iter().all(|action| action.contains("whether it was appended is unknown")),
        "{actions:?}"
    );
}

#[test]
fn batch_is_not_sent_to_one_topic_under_two_numbers() {
    let mut script = with_three_batches_sent();
    script.lose_stream();
    script.step(opened_for_topic(8, TopicId([2; 16])));
    assert_eq!(script.step(ack_input(0)), ["acked at 0"]);
    let batch = real_batch(&script, 1);
    script.step(batch);
    script.lose_stream();

    assert_eq!(
        script.step(opened_after_undeletion()),
        ["abandon"],
        "the next stream has a new producer epoch"
    );
    script.wait_for_deadline();
    let actions = written_sequences(&mut script, opened_after_undeletion());
    assert!(
        actions[..2].iter().all(|action| action.contains("whether it was appended is unknown")),
        "{actions:?}"
    );
    assert_eq!(actions[2..], ["7.1:0"], "only the newest batch was never sent to this topic");
}

#[test]
fn ack_after_abandoned_batch_closes_the_gap() {
    let mut script = with_three_batches_sent();
    script.step(Input::Failed(broker_error(ErrorCode::RecordTooLarge)));
    script.step(opened_input(8));
    assert_eq!(script.step(ack_input(3)), ["acked at 3"]);
    let refused = script.step(Input::Failed(broker_error(ErrorCode::OutOfOrderSequence)));
    let failure = &unknown_outcome_text("OUT_OF_ORDER_SEQUENCE");
    assert_eq!(refused, ["abandon", failure], "what is missing now was acknowledged once");
}

/// Returns the text of a rejected batch that may be in the log.
fn unknown_outcome_text(answer: &str) -> String {
    format!(
        "failed: it had been sent before on a stream that was lost, and whether it was appended then is unknown: the leader \
         now answers {answer}: no (LEADERSHIP_LOST, retriable)"
    )
}

/// An out-of-order error advises resending, so it is wrong for a batch that may have been appended.
#[test]
fn resent_batches_fail_with_unknown_outcome() {
    let mut script = with_three_batches_sent();
    script.lose_stream();
    script.step(opened_input(8));
    let mut actions = Vec::new();
    let refused = Input::Failed(broker_error(ErrorCode::OutOfOrderSequence));
    script.pipeline.handle(script.now, refused, &mut actions);
    let is_unknown = |action: &Action| match action {
        Action::Complete { outcome: Err(error), .. } => {
            Some(error.code().is_some_and(ErrorCode::is_outcome_unknown))
        }
        _ => None,
    };
    assert_eq!(actions.iter().filter_map(is_unknown).collect::<Vec<_>>(), [true; 3]);
    let failure = &unknown_outcome_text("OUT_OF_ORDER_SEQUENCE");
    assert_eq!(actions.iter().map(format_action).collect::<Vec<_>>(), ["abandon", failure, failure, failure]);
}

/// The second stream has a smaller window, so it does not carry all batches of the first.
#[test]
fn batches_of_an_earlier_stream_are_not_renumbered() {
    let mut script = with_three_batches_sent();
    script.lose_stream();
    assert_eq!(written_sequences(&mut script, opened_input(1)), ["7.0:0"]);
    let failure = &unknown_outcome_text("OUT_OF_ORDER_SEQUENCE");
    let refused = script.step(Input::Failed(broker_error(ErrorCode::OutOfOrderSequence)));
    assert_eq!(refused, ["abandon", failure, failure, failure]);
    assert!(script.pipeline.is_empty());
}

#[test]
fn loss_of_acknowledged_records_is_reported_once() {
    let mut script = with_three_batches_sent();
    let refused = script.step(Input::Failed(broker_error(ErrorCode::OutOfOrderSequence)));
    assert_eq!(refused, ["abandon", "failed: no (OUT_OF_ORDER_SEQUENCE, not retriable)", "open"]);
    assert_eq!(written_sequences(&mut script, opened_input(8)), ["7.1:0", "7.1:3"]);
}

#[test]
fn abandoning_the_last_batch_bumps_the_epoch() {
    let mut script = PipelineFixture::with_open_stream(Acks::All, 8);
    let batch = real_batch(&script, 2);
    script.step(batch);
    script.wait_for_deadline();
    assert_eq!(claimed_epoch(&script), 1);
    script.wait_for_deadline();
    assert_eq!(script.step(Input::Records), ["open"]);
    script.step(opened_input(8));
    let batch = real_batch(&script, 2);
    assert_eq!(written_sequences(&mut script, batch), ["7.1:0"]);
}

/// A broker was paused for longer than the delivery timeout. It then accepted a stream of the old epoch, and rejected the next records.
#[test]
fn stream_that_is_opened_for_an_abandoned_epoch_is_given_up() {
    let mut script = with_three_batches_sent();
    script.lose_stream();
    assert!(script.pipeline.is_opening());

    assert_eq!(script.wait_for_deadline().last().map(String::as_str), Some("abandon"));
    assert_eq!(claimed_epoch(&script), 1);
    assert_eq!(script.step(Input::Records), ["open"]);
}

#[test]
fn unknown_producer_id_fails_resent_batches() {
    let mut script = with_three_batches_sent();
    script.lose_stream();
    script.step(opened_input(8));
    let batch = real_batch(&script, 4);
    script.step(batch);
    let failure = &unknown_outcome_text("UNKNOWN_PRODUCER_ID");
    let refused = script.step(Input::Failed(broker_error(ErrorCode::UnknownProducerId)));
    assert_eq!(refused, ["abandon", failure, failure, failure, "open"], "the fourth was sent once");
    assert_eq!(written_sequences(&mut script, opened_input(8)), ["7.1:0"]);
}

#[test]
fn fenced_producer_gets_a_new_id() {
    let mut script = with_three_batches_sent();
    let refused = script.step(Input::Failed(broker_error(ErrorCode::FencedProducerEpoch)));
    assert_eq!(refused, ["abandon", "open"]);
    let claim = script.pipeline.claim().expect("numbered");
    assert_eq!((claim.id, claim.used_up), (None, Some(ProducerId(7))));
}

#[test]
fn no_sequences_without_idempotence_or_acks() {
    for (acks, is_idempotent) in [(Acks::None, true), (Acks::All, false)] {
        let pipeline = PipelineFixture::with(acks, is_idempotent).pipeline;
        assert_eq!((pipeline.claim(), pipeline.next_sequence()), (None, None));
    }
}

#[test]
fn leaderless_backoff_is_capped() {
    let mut script = PipelineFixture::new(Acks::All);
    script.step(Input::Records);
    for _ in 0..20 {
        let error = Error::NoLeader { topic: "t".into(), partition: PartitionIndex(0), leader: None };
        script.step(Input::Refused(error));
        script.send("a");
        let due = script.pipeline.deadline().expect("a pause");
        assert!(due <= script.now + LEADERLESS_PAUSE_MAX);
        script.wait_for_deadline();
    }
}

/// A producer slept for 1.5 s after its partition had a new leader.
#[test]
fn backoff_from_an_unreachable_leader_is_capped_while_a_failover_is_likely() {
    let mut script = PipelineFixture::new(Acks::All);
    script.step(Input::Records);
    for attempt in 1..=FAILOVER_ATTEMPTS + 1 {
        script.step(Input::Refused(connection_lost_error()));
        script.send("a");
        let due = script.pipeline.deadline().expect("a pause");
        assert_eq!(due <= script.now + LEADERLESS_PAUSE_MAX, attempt <= FAILOVER_ATTEMPTS);
        script.wait_for_deadline();
    }
}

#[test]
fn batches_are_written_up_to_the_window_and_acknowledged_in_order() {
    let mut script = PipelineFixture::new(Acks::All);
    assert_eq!(script.step(Input::Records), ["open"]);
    assert_eq!(script.step(Input::Records), [""; 0], "one stream at a time");
    assert!(!script.pipeline.wants_batch());
    assert_eq!(script.step(opened_input(2)), [""; 0]);
    for name in ["a", "b", "c"] {
        script.send(name);
    }
    assert!(!script.pipeline.wants_batch() && !script.pipeline.is_idle());
    assert_eq!(script.step(ack_input(10)), ["acked at 10", "write c"]);
    assert_eq!(script.step(ack_input(11)), ["acked at 11"]);
    assert!(script.pipeline.wants_batch() && script.pipeline.is_idle());
    assert_eq!(script.step(ack_input(12)), ["acked at 12"]);
    assert!(script.pipeline.is_empty());
}

#[test]
fn a_lost_stream_is_opened_again_after_a_pause_and_resends_in_order() {
    let mut script = PipelineFixture::with_open_stream(Acks::All, 8);
    for name in ["a", "b", "c"] {
        script.send(name);
    }
    script.step(ack_input(0));
    assert_eq!(script.step(Input::Failed(connection_lost_error())), ["abandon"]);
    assert_eq!(script.step(Input::Records), [""; 0], "not before the pause is over");
    assert_eq!(script.wait_for_deadline(), ["open"]);
    assert_eq!(script.step(Input::Refused(connection_lost_error())), ["abandon"]);
    assert_eq!(script.wait_for_deadline(), ["open"]);
    assert_eq!(script.step(opened_input(8)), ["write b", "write c"]);
}

#[test]
fn non_retriable_error_fails_only_its_batch() {
    let mut script = PipelineFixture::with_open_stream(Acks::All, 8);
    for name in ["a", "b"] {
        script.send(name);
    }
    let refused = script.step(Input::Failed(broker_error(ErrorCode::RecordTooLarge)));
    assert_eq!(refused, ["abandon", "failed: no (RECORD_TOO_LARGE, not retriable)", "open"]);
    assert_eq!(script.step(opened_input(8)), ["write b"]);
}

#[test]
fn a_topic_that_is_gone_fails_everything_once_the_metadata_says_so() {
    let mut script = PipelineFixture::with_open_stream(Acks::All, 8);
    script.send("a");
    let gone = || broker_error(ErrorCode::UnknownTopic);
    assert_eq!(script.step(Input::Failed(gone())), ["abandon"], "it may have been created again");
    assert_eq!(script.wait_for_deadline(), ["open"]);
    let failure = "no (UNKNOWN_TOPIC, not retriable)";
    let expected = ["abandon".into(), format!("failed: {failure}"), format!("refuse waiting: {failure}")];
    assert_eq!(script.step(Input::Refused(gone())), expected);
    assert_eq!(script.step(Input::Records), ["open"], "later records try again");
}

#[test]
fn expired_batch_resets_the_stream_and_others_are_resent() {
    let mut script = PipelineFixture::with_open_stream(Acks::All, 8);
    script.send("a");
    script.now += Duration::from_secs(10);
    script.send("b");
    let failed = script.wait_for_deadline();
    assert_eq!(failed, ["abandon", TIMED_OUT_IN_FLIGHT], "nothing of it leaves any more");
    assert_eq!(script.wait_for_deadline(), ["open"]);
    assert_eq!(script.step(opened_input(8)), ["write b"]);
    assert_eq!(script.step(ack_input(5)), ["acked at 5"]);
}

#[test]
fn delivery_timeout_starts_again_at_the_end_of_a_hold() {
    let mut script = PipelineFixture::with_open_stream(Acks::All, 8);
    script.send("a");
    let held_until = script.now + 3 * DELIVERY_TIMEOUT;
    script.pipeline.hold_until(held_until);
    script.now = held_until;
    assert_eq!(script.step(Input::Tick), [""; 0]);
    assert_eq!(script.wait_for_deadline(), ["abandon", TIMED_OUT_IN_FLIGHT]);
    assert_eq!(script.now, held_until + DELIVERY_TIMEOUT);
}

#[test]
fn outcome_is_unknown_exactly_if_an_attempt_got_no_definite_response() {
    let not_leader = || broker_error(ErrorCode::NotLeader);
    let refused = || broker_error(ErrorCode::NotAuthorized);
    for ends_by_timeout in [true, false] {
        for (first_attempt, is_unknown) in [
            (Input::Failed(not_leader()), false),
            (Input::Lost(not_leader()), true),
            (Input::Failed(connection_lost_error()), true),
            (Input::Failed(broker_error(ErrorCode::ShuttingDown)), true),
        ] {
            let mut script = PipelineFixture::with_open_stream(Acks::All, 8);
            script.send("a");
            script.step(first_attempt);
            script.wait_for_deadline();
            script.step(opened_input(8));

            let mut actions = Vec::new();
            if ends_by_timeout {
                script.step(Input::Failed(not_leader()));
                script.pipeline.handle(script.now + DELIVERY_TIMEOUT, Input::Tick, &mut actions);
            } else {
                script.pipeline.handle(script.now, Input::Failed(refused()), &mut actions);
            }
            let error = actions.iter().find_map(|action| match action {
                Action::Complete { outcome, .. } => outcome.clone().err(),
                _ => None,
            });
            let error = error.expect("the batch has failed");
            assert_eq!(error.is_outcome_unknown(), is_unknown, "{error}");
            assert_eq!(error.to_string().contains("may be stored"), is_unknown, "{error}");
            assert_eq!(error.code().is_some_and(|code| !code.is_outcome_unknown()), !is_unknown, "{error}");
        }
    }
}

#[test]
fn timeout_reports_the_last_error() {
    let mut script = PipelineFixture::new(Acks::All);
    assert_eq!(script.send("a"), ["open"]);
    script.step(Input::Refused(connection_lost_error()));
    script.now += DELIVERY_TIMEOUT;
    let failed = script.step(Input::Tick);
    assert_eq!(
        failed,
        [
            "failed: not acknowledged within 30s: the connection to a:1 was lost: gone; the record was not stored"
        ]
    );
}

#[test]
fn without_acks_a_batch_is_done_when_it_is_written() {
    let mut script = PipelineFixture::with_open_stream(Acks::None, 8);
    assert_eq!(script.send("a"), ["write a"]);
    assert_eq!(script.step(Input::Written), [format!("acked at {}", Offset::MAX)]);
}

#[test]
fn an_idle_stream_is_finished_and_the_next_batch_opens_another() {
    let mut script = PipelineFixture::with_open_stream(Acks::All, 8);
    assert_eq!(script.wait_for_deadline(), ["finish"]);
    assert_eq!(script.step(Input::Records), ["open"]);
}

#[test]
fn stream_is_released_after_its_last_ack() {
    let mut script = PipelineFixture::with_open_stream(Acks::All, 8);
    script.send("a");
    assert!(script.pipeline.wants_batch() && script.pipeline.has_sent_on_stream());
    assert_eq!(script.step(Input::ReleaseRequested), [""; 0], "not before its answer");
    assert!(!script.pipeline.wants_batch(), "and nothing more is sent on it");
    assert_eq!(script.step(ack_input(1)), ["acked at 1", "finish"]);
    assert_eq!(script.step(Input::Records), ["open"]);
    script.step(opened_input(8));
    assert_eq!(script.step(Input::ReleaseRequested), ["finish"]);
}

#[test]
fn unexpected_ack_is_a_protocol_error() {
    let mut script = PipelineFixture::with_open_stream(Acks::All, 8);
    assert_eq!(script.step(ack_input(0)), ["abandon"]);
}

proptest! {
    /// For any inputs, every batch completes exactly once, and each stream carries batches in order.
    #[test]
    fn every_batch_ends_once_and_streams_carry_them_in_order(events in proptest::collection::vec(0u8..9, 1..300)) {
        let mut script = PipelineFixture::with(Acks::All, false);
        let (mut made, mut written, mut ended) = (0u64, 0, 0);
        let (mut is_open, mut on_stream): (bool, Vec<u64>) = (false, Vec::new());
        let mut wants_stream = false;
        for event in events {
            let input = match event {
                0 | 1 => {
                    made += 1;
                    let Input::Batch(batch) = script.batch("") else { unreachable!() };
                    Input::Batch(ReadyBatch { bytes: made.to_le_bytes().to_vec().into(), ..batch })
                }
                2 if wants_stream => { wants_stream = false; is_open = true; opened_input(3) }
                3 if wants_stream => { wants_stream = false; Input::Refused(connection_lost_error()) }
                4 | 5 if is_open && !on_stream.is_empty() => { on_stream.remove(0); ack_input(1) }
                6 if is_open => Input::Failed(connection_lost_error()),
                8 if is_open => Input::ReleaseRequested,
                7 => { script.now += Duration::from_secs(7); Input::Tick }
                _ => Input::Records,
            };
            let mut actions = Vec::new();
            script.pipeline.handle(script.now, input, &mut actions);
            for action in actions {
                match action {
                    Action::Open => { prop_assert!(!is_open); wants_stream = true; }
                    Action::Write(bytes) => {
                        let number = u64::from_le_bytes(bytes.as_ref().try_into().expect("eight bytes"));
                        prop_assert!(is_open && on_stream.last().is_none_or(|last| *last < number));
                        on_stream.push(number);
                        written += 1;
                        prop_assert!(on_stream.len() <= 3);
                    }
                    Action::Abandon | Action::Finish => { is_open = false; on_stream.clear(); }
                    Action::Complete { .. } => ended += 1,
                    Action::RefuseWaiting(_) => {}
                }
            }
            prop_assert!(ended <= made);
        }
        let mut actions = Vec::new();
        script.pipeline.abort(&SendError::Closed, &mut actions);
        ended += actions.iter().filter(|action| matches!(action, Action::Complete { .. })).count() as u64;
        prop_assert_eq!(ended, made);
        prop_assume!(written > 0);
    }
}

/// A transactional pipeline whose first transaction has two batches in flight.
fn in_transaction() -> PipelineFixture {
    let mut script = PipelineFixture::with_open_stream(Acks::All, 8);
    script.pipeline.is_transactional = true;
    assert_eq!(send_in_epoch(&mut script, 4), ["7.4:0"]);
    assert_eq!(send_in_epoch(&mut script, 4), ["7.4:2"]);
    script
}

fn send_in_epoch(script: &mut PipelineFixture, epoch: u16) -> Vec<String> {
    let epoch = quire_protocol::ProducerEpoch(epoch);
    script.pipeline.adopt_identity(ProducerIdentity { id: ProducerId(7), epoch });
    let batch = real_batch(script, 2);
    written_sequences(script, batch)
}

#[test]
fn the_next_transaction_starts_at_sequence_0_on_the_same_stream() {
    let mut script = in_transaction();
    script.step(ack_input(0));
    script.step(ack_input(2));
    assert_eq!(script.step(Input::Discard).len(), 1, "an abort keeps an idle stream");
    assert_eq!(send_in_epoch(&mut script, 5), ["7.5:0"]);
}

/// A renumbered batch would have the next transaction's epoch.
#[test]
fn a_transactions_batches_are_never_renumbered() {
    for code in [ErrorCode::OutOfOrderSequence, ErrorCode::UnknownProducerId, ErrorCode::FencedProducerEpoch]
    {
        let mut script = in_transaction();
        let error = broker_error(code);
        let (failed, refused) = (format!("failed: {error}"), format!("refuse waiting: {error}"));
        assert_eq!(script.step(Input::Failed(error)), ["abandon", &failed, &failed, &refused]);
        assert_eq!(claimed_epoch(&script), 4);
    }
}

#[test]
fn discarded_batches_in_flight_reset_their_stream() {
    let mut script = in_transaction();
    let failed = "failed: the record's transaction was aborted";
    assert_eq!(script.step(Input::Discard)[..3], ["abandon", failed, failed]);
    assert_eq!(script.step(Input::Records), ["open"]);
    assert!(script.step(opened_input(8)).is_empty(), "no batch is sent again");
    assert_eq!(send_in_epoch(&mut script, 5), ["7.5:0"]);
}

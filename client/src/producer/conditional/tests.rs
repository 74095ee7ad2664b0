//! The retry machine: scripts, and random runs against a model of the partition.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Numbering, Record};
use quire_protocol::frame::Chain;
use quire_protocol::stream::{Ack, Opened};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, ProducerId, Timestamp, limits};

use super::SendIfError;
use super::attempt::response_lost;
use super::machine::{Action, ConditionalProducer, Input};
use crate::producer::simulated::simulated_error;
use crate::retry::Backoff;

const TIMEOUT: Duration = Duration::from_secs(30);

struct Driver {
    producer: ConditionalProducer,
    now: Duration,
}

impl Driver {
    fn new() -> Driver {
        Driver { producer: ConditionalProducer::new(Backoff::default(), 1), now: Duration::ZERO }
    }

    /// Returns a producer with one acknowledged batch of two records, and a second append that has asked for its stream.
    fn in_second_append() -> Driver {
        let mut driver = Driver::new();
        assert_eq!(driver.start(), Action::RequestId);
        driver.handle(Input::ProducerId(ProducerId(7)));
        assert_eq!(driver.write(5, 0), (0, 0));
        assert_eq!(driver.handle(Input::Acked(ack(0))), Action::Done(Ok(ack(0))));
        assert_eq!(first_attempt_at(driver.start()), None);
        driver
    }

    fn handle(&mut self, input: Input) -> Action {
        self.producer.handle(self.now, input).expect("an action")
    }

    fn start(&mut self) -> Action {
        self.handle(Input::Append { batch: batch(), records: 2, timeout: TIMEOUT })
    }

    /// Opens the stream, and returns the producer epoch and the sequence number of the batch.
    fn write(&mut self, leader_epoch: u32, high_watermark: u64) -> (u16, u32) {
        let Action::Write(batch) = self.handle(opened(leader_epoch, high_watermark)) else {
            panic!("no write")
        };
        let numbering = numbering(&batch);
        (numbering.producer.epoch.0, numbering.base_sequence.0)
    }

    fn wait(&mut self) -> Action {
        self.now = self.producer.deadline().expect("an append is running");
        self.handle(Input::Tick)
    }

    /// Fails the attempt, and returns the action after the pause.
    fn retry_after(&mut self, code: Option<ErrorCode>) -> Action {
        assert_eq!(self.handle(Input::Failed(simulated_error(code))), Action::Pause);
        self.wait()
    }
}

fn batch() -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    (0..2).for_each(|_| builder.push(&Record::new("k", "v"), Timestamp(1)).expect("it fits"));
    builder.finish().expect("nothing to compress")
}

fn numbering(batch: &[u8]) -> Numbering {
    BatchHeader::check(batch).expect("its CRC is right").numbering().expect("valid").expect("numbered")
}

fn opened(leader_epoch: u32, high_watermark: u64) -> Input {
    let (leader_epoch, high_watermark) = (LeaderEpoch(leader_epoch), Offset(high_watermark));
    let (next_offset, log_start) = (high_watermark, Offset::ZERO);
    Input::Opened(Opened {
        leader_epoch,
        window: 1,
        batch_bytes_max: 1024,
        next_offset,
        log_start,
        high_watermark,
    })
}

fn ack(base_offset: u64) -> Ack {
    Ack {
        base_offset: Offset(base_offset),
        append_time: Timestamp(1),
        leader_epoch: LeaderEpoch(5),
        log_start: Offset::ZERO,
        replicas_on_disk: 1,
        chain: Chain::START,
    }
}

fn first_attempt_at(action: Action) -> Option<u64> {
    let Action::Open { first_attempt_at, .. } = action else { panic!("{action:?} opens no stream") };
    first_attempt_at.map(|offset| offset.0)
}

fn failure(action: Action) -> SendIfError {
    let Action::Done(Err(error)) = action else { panic!("{action:?} is no failure") };
    error
}

#[test]
fn a_conflict_keeps_the_sequence_number_unless_an_attempt_is_in_doubt() {
    let mut driver = Driver::in_second_append();
    assert_eq!(driver.write(5, 2), (0, 2));
    assert!(failure(driver.handle(Input::Conflict { current: Some(Offset(9)) })).is_conflict());
    driver.start();
    assert_eq!(driver.write(5, 9), (0, 2));
    driver.retry_after(None);
    assert_eq!(driver.write(5, 10), (0, 2));
    assert!(failure(driver.handle(Input::Conflict { current: None })).is_conflict());
    driver.start();
    assert_eq!(driver.write(5, 10), (1, 0));
}

#[test]
fn retries_name_the_first_attempt_in_doubt_and_avoid_a_deposed_leader() {
    let mut driver = Driver::in_second_append();
    driver.write(5, 10);
    assert_eq!(first_attempt_at(driver.retry_after(Some(ErrorCode::MemoryFull))), None, "it was rejected");
    driver.write(5, 20);
    assert_eq!(first_attempt_at(driver.retry_after(None)), Some(20));
    driver.write(6, 30);
    assert_eq!(first_attempt_at(driver.retry_after(Some(ErrorCode::LeadershipLost))), Some(20));
    assert_eq!(driver.handle(opened(5, 20)), Action::Pause);
    driver.wait();
    assert_eq!(driver.write(6, 32), (0, 2));
}

#[test]
fn a_broker_that_stops_or_removes_the_log_or_closes_the_connection_leaves_the_attempt_in_doubt() {
    for failure in [
        simulated_error(Some(ErrorCode::ShuttingDown)),
        simulated_error(Some(ErrorCode::UnknownTopic)),
        simulated_error(Some(ErrorCode::UnknownPartition)),
        response_lost(simulated_error(Some(ErrorCode::Unavailable))),
    ] {
        let mut driver = Driver::in_second_append();
        driver.write(5, 10);
        driver.handle(Input::Failed(failure));
        assert_eq!(first_attempt_at(driver.wait()), Some(10));
    }
}

#[test]
fn a_forgotten_producer_starts_again_only_if_no_attempt_is_in_doubt() {
    let mut driver = Driver::in_second_append();
    driver.write(5, 2);
    driver.retry_after(Some(ErrorCode::UnknownProducerId));
    assert_eq!(driver.write(5, 2), (1, 0));
    driver.retry_after(None);
    driver.write(5, 4);
    let unknown = failure(driver.handle(Input::Failed(simulated_error(Some(ErrorCode::UnknownProducerId)))));
    let SendIfError::OutcomeUnknown { cause } = &unknown else { panic!("{unknown}") };
    assert_eq!(cause.code(), Some(ErrorCode::UnknownProducerId));
    assert!(unknown.advice().starts_with("Look for the records"), "{}", unknown.advice());
}

#[test]
fn a_rejection_is_certain_and_a_fenced_id_is_replaced() {
    let mut driver = Driver::in_second_append();
    driver.write(5, 2);
    assert_eq!(driver.retry_after(Some(ErrorCode::FencedProducerEpoch)), Action::RequestId);
    driver.handle(Input::ProducerId(ProducerId(8)));
    assert_eq!(driver.write(5, 2), (0, 0));
    let rejected = failure(driver.handle(Input::Failed(simulated_error(Some(ErrorCode::RecordTooLarge)))));
    assert!(!rejected.is_outcome_unknown() && !rejected.is_conflict(), "{rejected}");
}

#[test]
fn retries_end_before_the_partition_can_forget_an_idle_producer() {
    let mut driver = Driver::new();
    driver.handle(Input::Append { batch: batch(), records: 2, timeout: Duration::MAX });
    assert_eq!(driver.producer.deadline(), Some(limits::PRODUCER_IDLE_TIME));
    assert!(!failure(driver.wait()).is_outcome_unknown(), "no attempt was written");
    let mut driver = Driver::in_second_append();
    driver.write(5, 2);
    assert!(failure(driver.wait()).is_outcome_unknown());
}

/// A partition that detects duplicates as a leader does. Its log holds the number of the append that each batch belongs to.
#[derive(Default)]
struct ModelPartition {
    log: Vec<usize>,
    last_batch: Option<Numbering>,
    offsets: BTreeMap<(u16, u32), u64>,
}

impl ModelPartition {
    fn receive(&mut self, batch: Numbering, append: usize, holds: bool) -> Input {
        let place = (batch.producer.epoch.0, batch.base_sequence.0);
        if self.last_batch.is_some_and(|last| batch.producer.epoch < last.producer.epoch) {
            return Input::Failed(simulated_error(Some(ErrorCode::FencedProducerEpoch)));
        }
        if let Some(offset) = self.offsets.get(&place) {
            return Input::Acked(ack(*offset));
        }
        if !holds {
            return Input::Conflict { current: None };
        }
        self.offsets.insert(place, self.log.len() as u64);
        self.last_batch = Some(batch);
        self.log.push(append);
        Input::Acked(ack(self.log.len() as u64 - 1))
    }
}

proptest! {
    /// Requests and responses are lost, and attempts arrive after their append has ended.
    #[test]
    fn an_acknowledgement_names_the_only_copy_of_its_own_batch(fates in prop::collection::vec((0..6u8, any::<bool>()), 1..80)) {
        let (mut driver, mut partition, mut delayed) = (Driver::new(), ModelPartition::default(), Vec::new());
        let (mut append, mut acknowledged, mut action) = (0, 0, driver.start());
        for (fate, holds) in fates {
            let batch = loop {
                action = match action {
                    Action::Write(batch) => break numbering(&batch),
                    Action::RequestId => driver.handle(Input::ProducerId(ProducerId(7))),
                    Action::Open { .. } => driver.handle(opened(5, 0)),
                    Action::Pause => driver.wait(),
                    Action::Done(outcome) => {
                        if let Ok(ack) = outcome {
                            prop_assert_eq!(partition.log[ack.base_offset.0 as usize], append);
                            acknowledged += 1;
                        }
                        append += 1;
                        driver.start()
                    }
                };
            };
            if fate == 0 && let Some((late, its_append)) = delayed.pop() {
                partition.receive(late, its_append, true);
            }
            action = match fate {
                0..=2 => driver.handle(partition.receive(batch, append, holds)),
                3 => {
                    partition.receive(batch, append, holds);
                    driver.handle(Input::Failed(simulated_error(None)))
                }
                _ => {
                    delayed.push((batch, append));
                    if fate == 4 { driver.handle(Input::Failed(simulated_error(None))) } else { driver.wait() }
                }
            };
        }
        let copies = partition.log.len();
        partition.log.sort_unstable();
        partition.log.dedup();
        prop_assert_eq!(partition.log.len(), copies);
        prop_assume!(acknowledged > 0);
    }
}

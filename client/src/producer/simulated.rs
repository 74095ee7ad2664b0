//! The producer's pipeline for the simulator, without a connection, a thread or a clock.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quire_protocol::batch::{BatchBuilder, Compression, Record};
use quire_protocol::stream::{Ack, Acks, Opened};
use quire_protocol::topic_config::MessageTimestampType;
use quire_protocol::{ErrorCode, PartitionIndex, ProducerEpoch, ProducerId, Timestamp, TopicId};

use crate::error::Error;
use crate::retry::{Backoff, Jitter, Retry};

pub use super::conditional::machine as conditional;

use super::delivery::{BatchCompletion, Completer};
use super::pipeline::{self, AcceptedStream, DeliveryPolicy, Pipeline, ReadyBatch};

/// One partition's idempotent sender with `Acks::All` and one-record batches. Times count from its creation.
#[derive(Debug)]
pub struct SimulatedPipeline {
    pipeline: Pipeline,
    origin: Instant,
    /// Records not yet batched, with their arrival times.
    waiting: VecDeque<(Duration, u64, Bytes)>,
    timeout: Duration,
    /// Batches in flight, with their tags.
    under_way: Vec<(Arc<BatchCompletion>, u64)>,
    actions: Vec<pipeline::Action>,
}

/// An event for the pipeline.
#[derive(Debug, Clone)]
pub enum Input {
    /// A record to send.
    Record {
        /// Identifies the record in [`Action::Ended`].
        tag: u64,
        /// The record's value.
        value: Bytes,
    },
    /// The broker accepted the stream.
    Opened {
        /// The broker's response.
        opened: Opened,
        /// The topic's id.
        topic: TopicId,
        /// The producer id.
        producer: ProducerId,
    },
    /// No stream could be opened: the broker's error code, or `None` if it is unreachable.
    Refused(Option<ErrorCode>),
    /// The oldest in-flight batch is acknowledged.
    Acked(Ack),
    /// The stream ended: the broker's error code, or `None` if it was lost.
    Failed(Option<ErrorCode>),
    /// Time passed.
    Tick,
}

/// An effect that the caller must perform.
#[derive(Debug, Clone)]
pub enum Action {
    /// Open a stream with this producer id and epoch.
    Open {
        /// The producer's id, if it has one.
        id: Option<ProducerId>,
        /// An id that can be used no more.
        used_up: Option<ProducerId>,
        /// The producer's epoch.
        epoch: ProducerEpoch,
    },
    /// Write a batch to the stream.
    Write(Bytes),
    /// Drop the stream and what is not yet written to it.
    Abandon,
    /// End the stream.
    Finish,
    /// A record was acknowledged or has failed.
    Ended {
        /// The record's tag.
        tag: u64,
        /// The result. After an error, only a record that was never written is certainly not appended.
        acked: Result<Ack, String>,
    },
}

impl SimulatedPipeline {
    /// Creates an empty pipeline; `seed` drives its backoff jitter.
    pub fn new(seed: u64, timeout: Duration) -> SimulatedPipeline {
        let policy = DeliveryPolicy { acks: Acks::All, timeout, is_idempotent: true };
        let retry = Retry::new(Backoff::default(), Jitter::from_seed(seed));
        SimulatedPipeline {
            pipeline: Pipeline::new(policy, retry),
            origin: Instant::now(),
            waiting: VecDeque::new(),
            timeout,
            under_way: Vec::new(),
            actions: Vec::new(),
        }
    }

    /// Returns when [`Input::Tick`] is due.
    pub fn deadline(&self) -> Option<Duration> {
        let pipeline = self.pipeline.deadline().map(|due| due.saturating_duration_since(self.origin));
        let waiting = self.waiting.front().map(|(came, ..)| *came + self.timeout);
        [pipeline, waiting].into_iter().flatten().min()
    }

    /// Handles one input, and returns the resulting actions.
    pub fn handle(&mut self, now: Duration, input: Input) -> Vec<Action> {
        let mut shown = Vec::new();
        match input {
            Input::Record { tag, value } => self.waiting.push_back((now, tag, value)),
            Input::Opened { opened, topic, producer } => {
                let established = AcceptedStream { opened, topic, producer: Some(producer) };
                self.step(now, pipeline::Input::Opened(established));
            }
            Input::Refused(code) => self.step(now, pipeline::Input::Refused(simulated_error(code))),
            Input::Acked(ack) => self.step(now, pipeline::Input::Acked(ack)),
            Input::Failed(code) => self.step(now, pipeline::Input::Failed(simulated_error(code))),
            Input::Tick => {
                let timeout = self.timeout;
                while let Some((_, tag, _)) = self.waiting.pop_front_if(|(came, ..)| *came + timeout <= now) {
                    shown.push(Action::Ended { tag, acked: Err(self.pipeline.timeout_error().to_string()) });
                }
                self.step(now, pipeline::Input::Tick);
            }
        }
        while self.pipeline.wants_batch()
            && let Some((_, tag, value)) = self.waiting.pop_front()
        {
            let batch = self.build_batch(now, tag, value);
            self.step(now, pipeline::Input::Batch(batch));
        }
        if !self.waiting.is_empty() {
            self.step(now, pipeline::Input::Records);
        }
        let actions = std::mem::take(&mut self.actions);
        shown.extend(actions.into_iter().flat_map(|action| self.convert_action(action)));
        shown
    }

    fn step(&mut self, now: Duration, input: pipeline::Input) {
        self.pipeline.handle(self.origin + now, input, &mut self.actions);
    }

    fn build_batch(&mut self, now: Duration, tag: u64, value: Bytes) -> ReadyBatch {
        let mut builder = BatchBuilder::new(Compression::None);
        let record = Record { value: Some(value), ..Record::default() };
        let at = Timestamp(i64::try_from(now.as_millis()).unwrap_or(i64::MAX));
        builder.push(&record, at).expect("one record fits into a batch");
        let bytes = builder.finish_numbered(self.pipeline.next_sequence()).expect("nothing to compress");
        let completer = Completer::new(BatchCompletion::new(
            "simulated".into(),
            PartitionIndex(0),
            MessageTimestampType::CreateTime,
        ));
        self.under_way.push((Arc::clone(completer.completion()), tag));
        let created_at = self.origin + now;
        ReadyBatch {
            bytes,
            completer,
            memory: 0,
            created_at,
            records: 1,
            numbered: None,
            times_sent: 0,
            is_in_doubt: false,
            earlier_topics: Vec::new(),
        }
    }

    fn convert_action(&mut self, action: pipeline::Action) -> Vec<Action> {
        match action {
            pipeline::Action::Open => {
                let claim = self.pipeline.claim().expect("its batches are numbered");
                vec![Action::Open { id: claim.id, used_up: claim.used_up, epoch: claim.epoch }]
            }
            pipeline::Action::Write(bytes) => vec![Action::Write(bytes)],
            pipeline::Action::Abandon => vec![Action::Abandon],
            pipeline::Action::Finish => vec![Action::Finish],
            pipeline::Action::Complete { completer, outcome, .. } => {
                let is_it = |(completion, _): &(Arc<BatchCompletion>, u64)| {
                    Arc::ptr_eq(completion, completer.completion())
                };
                let at = self.under_way.iter().position(is_it).expect("it is under way");
                let (_, tag) = self.under_way.swap_remove(at);
                vec![Action::Ended { tag, acked: outcome.map_err(|error| error.to_string()) }]
            }
            pipeline::Action::RefuseWaiting(error) => {
                let ended = |(_, tag, _)| Action::Ended { tag, acked: Err(error.to_string()) };
                self.waiting.drain(..).map(ended).collect()
            }
        }
    }
}

/// Returns the error for a broker's code, or for a lost connection.
pub fn simulated_error(code: Option<ErrorCode>) -> Error {
    match code {
        Some(code) => Error::broker(code, "refused"),
        None => Error::ConnectionLost { address: "the leader".to_owned(), why: "lost".to_owned() },
    }
}

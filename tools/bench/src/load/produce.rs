//! A benchmark producer, which sends at a fixed rate or as fast as possible and times each acknowledgement.

use std::sync::Arc;
use std::time::Duration;

use quire_command::schedule::Schedule;
use tokio::time::timeout_at;

use super::layout::Topics;
use super::outstanding::{Outcomes, Outstanding, Sent};
use super::sender::Sender;
use crate::measure::{BatchTotals, Clock, Meter, nanos};
use crate::pacer::DueSignal;
use crate::payload::{Phase, RecordGenerator, RecordStamp};

/// Work units between two yields to the runtime. A record costs one unit, plus one per `BYTES_PER_WORK`.
const WORK_PER_YIELD: u64 = 64;
const BYTES_PER_WORK: u64 = 4096;
/// After the end of a phase, a producer that is behind its schedule may still send for this long.
const LATE_SEND_TIME: Duration = Duration::from_millis(500);
/// After the end of a phase, its records may be on their way for this long.
pub const DRAIN_TIME: Duration = Duration::from_secs(3);

/// When a producer sends its records.
#[derive(Debug, Clone)]
pub enum Pace {
    /// Records are sent as soon as the client accepts them.
    FlatOut,
    /// Each record at its scheduled time, or at once if that has passed.
    Scheduled {
        /// The send times.
        schedule: Schedule,
        /// The start of the schedule (nanoseconds on the [`Clock`]).
        start_ns: u64,
        /// Signals how many records are due.
        gate: Arc<DueSignal>,
    },
}

/// One producer's instructions for a phase of the load.
#[derive(Debug, Clone)]
pub struct PhasePlan {
    /// The phase that the producer's records are stamped with.
    pub phase: Phase,
    /// When records are sent.
    pub pace: Pace,
    /// The phase ends after this many records.
    pub records: u64,
    /// The phase ends at this time, whatever the brokers do (nanoseconds on the [`Clock`]).
    pub until_ns: Option<u64>,
}

/// A producer with its own connection.
#[derive(Debug)]
pub struct LoadProducer {
    number: u32,
    sender: Sender,
    topics: Topics,
    own_topics: Vec<u32>,
    generator: RecordGenerator,
    next_sequence: u64,
    in_flight_max: usize,
    clock: Clock,
    meter: Arc<Meter>,
    outstanding: Outstanding,
    outcomes: Outcomes,
    /// Work units since the last yield.
    work: u64,
}

/// The arguments of [`LoadProducer::new`].
#[derive(Debug)]
pub struct LoadProducerParts {
    /// The producer's index among the producers.
    pub number: u32,
    /// The client's producer.
    pub sender: Sender,
    /// The benchmark's topics.
    pub topics: Topics,
    /// The numbers of the topics that this producer writes to in turn.
    pub own_topics: Vec<u32>,
    /// Generates the producer's records.
    pub generator: RecordGenerator,
    /// Limit on unacknowledged records.
    pub in_flight_max: usize,
    /// The clock for schedules and latencies.
    pub clock: Clock,
    /// The producer's counters.
    pub meter: Arc<Meter>,
}

impl LoadProducer {
    /// Creates a producer that starts at sequence 0.
    pub fn new(parts: LoadProducerParts) -> LoadProducer {
        let LoadProducerParts { number, sender, topics, own_topics, generator, in_flight_max, clock, meter } =
            parts;
        LoadProducer {
            number,
            sender,
            topics,
            own_topics,
            generator,
            next_sequence: 0,
            in_flight_max,
            clock,
            meter,
            outstanding: Outstanding::default(),
            outcomes: Outcomes::default(),
            work: 0,
        }
    }

    /// Returns the producer's counters.
    pub fn meter(&self) -> &Arc<Meter> {
        &self.meter
    }

    /// Returns the next sequence number, which equals the number of records enqueued or rejected so far.
    pub fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    /// Returns the outcomes of the producer's records.
    pub fn outcomes(&self) -> &Outcomes {
        &self.outcomes
    }

    /// Returns the totals of the batches that were sent. Only a producer over Kafka's protocol counts them.
    pub fn encoded_batches(&self) -> Option<BatchTotals> {
        match &self.sender {
            Sender::Kafka(producer) => Some(producer.encoded_batches()),
            Sender::Native(..) => None,
        }
    }

    /// Sends a phase's records and waits for each outcome, up to the phase's deadline. A non-retriable error ends the phase early.
    pub async fn run(&mut self, part: &PhasePlan) {
        let Some(until) = part.until_ns.map(|until_ns| self.clock.to_instant(until_ns)) else {
            self.send_all(part).await;
            return self.drain().await;
        };
        let _ = timeout_at((until + LATE_SEND_TIME).into(), self.send_all(part)).await;
        let is_late = timeout_at((until + DRAIN_TIME).into(), self.drain()).await.is_err();
        self.outcomes.is_stalled = is_late && self.clock.to_instant(self.outcomes.last_ns) < until;
        if is_late {
            self.outstanding.abandon(self.clock, &self.meter, &mut self.outcomes);
            self.outcomes.last_ns = self.clock.now_ns();
        }
    }

    /// Cancel safe: a record gets its sequence number only when the client has taken it.
    async fn send_all(&mut self, part: &PhasePlan) {
        let mut number = 0;
        while !self.is_over(part, number) {
            let since_ns = match &part.pace {
                Pace::FlatOut => None,
                Pace::Scheduled { schedule, start_ns, gate } => {
                    let due_ns = start_ns + nanos(schedule.due(self.number, number));
                    // More records have become due while this task waited for its turn.
                    if self.clock.now_ns() < due_ns {
                        self.wait_until_due(number, gate).await;
                    }
                    Some(due_ns)
                }
            };
            while self.outstanding.len() >= self.in_flight_max {
                self.wait_for_completions().await;
            }
            self.send(part.phase, since_ns.unwrap_or_else(|| self.clock.now_ns())).await;
            number += 1;
        }
    }

    async fn drain(&mut self) {
        while !self.outstanding.is_empty() {
            self.wait_for_completions().await;
        }
    }

    /// Closes the producer and its connection.
    pub async fn close(self) {
        self.sender.close().await;
    }

    fn is_over(&self, part: &PhasePlan, number: u64) -> bool {
        let is_fatal = self.outcomes.first_failure.as_ref().is_some_and(|error| !error.is_retriable());
        // A schedule has no records after the end, and may be a little late with its last ones.
        let is_past_end = matches!(part.pace, Pace::FlatOut)
            && part.until_ns.is_some_and(|until_ns| self.clock.now_ns() >= until_ns);
        is_fatal || number >= part.records || is_past_end
    }

    async fn wait_until_due(&mut self, number: u64, gate: &DueSignal) {
        while gate.due_count() <= number {
            tokio::select! {
                biased;
                () = gate.changed() => {}
                () = self.outstanding.wait_for_completions(self.clock, &self.meter, &mut self.outcomes) => {}
            }
        }
    }

    async fn wait_for_completions(&mut self) {
        self.outstanding.wait_for_completions(self.clock, &self.meter, &mut self.outcomes).await;
    }

    async fn send(&mut self, phase: Phase, since_ns: u64) {
        let sequence = self.next_sequence;
        let stamp = RecordStamp { producer: self.number, phase, sequence, time_ns: since_ns };
        let (record, bytes) = self.generator.generate(stamp);
        let topic = self.own_topics[(sequence % self.own_topics.len() as u64) as usize];
        let enqueued = {
            let mut enqueue = std::pin::pin!(self.sender.enqueue(&self.topics, topic, record));
            loop {
                tokio::select! {
                    biased;
                    enqueued = &mut enqueue => break enqueued,
                    () = self.outstanding.wait_for_completions(self.clock, &self.meter, &mut self.outcomes) => {}
                }
            }
        };
        self.next_sequence += 1;
        match enqueued {
            Ok((lane, delivery)) => self.outstanding.push(Sent { delivery, lane, sequence, bytes, since_ns }),
            Err(error) => self.outcomes.fail(sequence, error),
        }
        self.work += 1 + bytes / BYTES_PER_WORK;
        if self.work >= WORK_PER_YIELD {
            self.work = 0;
            // Enqueuing may never block. Yield, so that other tasks run and acks are timed promptly.
            tokio::task::yield_now().await;
            self.outstanding.collect_completed(self.clock, &self.meter, &mut self.outcomes).await;
        }
    }
}

/// Returns how many of `total` records `producer` sends.
pub fn records_for_producer(total: u64, producers: u32, producer: u32) -> u64 {
    let (each, rest) = (total / u64::from(producers), total % u64::from(producers));
    each + u64::from(u64::from(producer) < rest)
}

/// Returns how many of a producer's records are scheduled before `length` has passed.
pub fn count_due_before(schedule: Schedule, producer: u32, length: Duration) -> u64 {
    schedule.due_count(producer, length.saturating_sub(Duration::from_nanos(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_add_up() {
        for (total, producers) in [(0, 3), (2, 3), (10, 3), (2000, 7)] {
            let sum: u64 =
                (0..producers).map(|producer| records_for_producer(total, producers, producer)).sum();
            assert_eq!(sum, total);
        }
    }

    #[test]
    fn scheduled_record_count_matches_the_rate() {
        let schedule = Schedule::new(1000.0, 3);
        let sum: u64 =
            (0..3).map(|producer| count_due_before(schedule, producer, Duration::from_secs(2))).sum();
        assert_eq!(sum, 2000);
    }
}

//! Tracks the last frames of each producer. Compaction keeps them, so that a replica that rebuilds producer
//! state from the log finds each producer's next sequence number and can detect its retries. The last marker has
//! the producer's epoch and the number of its last transaction.

use std::collections::{BTreeMap, HashMap, VecDeque};

use quire_protocol::batch::BatchHeader;
use quire_protocol::frame::FrameHeader;
use quire_protocol::ids::{Offset, ProducerId, Timestamp};
use quire_protocol::limits;

use super::transactions::transactional_producer;

const RETRY_WINDOW_BATCHES: usize = limits::PRODUCE_WINDOW_BATCHES as usize;

/// The most recent producers of a log. Only those that have not expired need frames.
#[derive(Debug)]
pub(super) struct ActiveProducers {
    now: Timestamp,
    producers: HashMap<ProducerId, ProducerFrames>,
    /// The producers by the offset of their last frame.
    by_last: BTreeMap<Offset, ProducerId>,
}

#[derive(Debug)]
struct ProducerFrames {
    /// The base offsets of the last batches, oldest first.
    batches: VecDeque<Offset>,
    /// The offset of the last marker.
    marker: Option<Offset>,
    latest_append_time: Timestamp,
}

impl ActiveProducers {
    pub(super) fn new(now: Timestamp) -> ActiveProducers {
        ActiveProducers { now, producers: HashMap::new(), by_last: BTreeMap::new() }
    }

    pub(super) fn is_expired(&self, append_time: Timestamp) -> bool {
        self.age_ms(append_time) >= limits::PRODUCER_EXPIRY.as_millis() as i64
    }

    pub(super) fn record_batch(&mut self, frame: &FrameHeader, batch: &BatchHeader) {
        let Some(id) = producer_of(batch) else { return };
        let producer = self.producers.entry(id).or_insert_with(|| ProducerFrames {
            batches: VecDeque::new(),
            marker: None,
            latest_append_time: frame.append_time,
        });
        if let Some(last) = producer.batches.back().copied().max(producer.marker) {
            self.by_last.remove(&last);
        }
        producer.latest_append_time = producer.latest_append_time.max(frame.append_time);
        if batch.is_control {
            producer.marker = Some(frame.base_offset);
        } else {
            if producer.batches.len() == RETRY_WINDOW_BATCHES {
                producer.batches.pop_front();
            }
            producer.batches.push_back(frame.base_offset);
        }
        self.by_last.insert(frame.base_offset, id);
        // A partition tracks only this many producers, the most recent ones.
        if self.by_last.len() > limits::PRODUCERS_PER_PARTITION
            && let Some((_, oldest)) = self.by_last.pop_first()
        {
            self.producers.remove(&oldest);
        }
    }

    /// Whether the frame is its producer's last batch or last marker, or recent enough to be retried. If the producer has no such frame
    /// in the segments that were read, its frames in the earlier ones count as the last.
    pub(super) fn needs_frame(&self, frame: &FrameHeader, batch: &BatchHeader) -> bool {
        let Some(producer) = producer_of(batch).and_then(|id| self.active(id)) else { return false };
        if batch.is_control {
            return producer.marker.is_none_or(|last| last == frame.base_offset);
        }
        let is_last = producer.batches.back().is_none_or(|last| *last == frame.base_offset);
        let is_recent = self.age_ms(frame.append_time) < limits::PRODUCER_IDLE_TIME.as_millis() as i64;
        is_last || (is_recent && producer.batches.contains(&frame.base_offset))
    }

    /// Whether compaction keeps a marker of the producer at or after `from`.
    pub(super) fn has_later_marker(&self, id: ProducerId, from: Offset) -> bool {
        self.active(id).and_then(|producer| producer.marker).is_some_and(|last| last >= from)
    }

    fn active(&self, id: ProducerId) -> Option<&ProducerFrames> {
        self.producers.get(&id).filter(|producer| !self.is_expired(producer.latest_append_time))
    }

    fn age_ms(&self, append_time: Timestamp) -> i64 {
        self.now.0.saturating_sub(append_time.0)
    }
}

fn producer_of(batch: &BatchHeader) -> Option<ProducerId> {
    match batch.is_control {
        true => transactional_producer(batch),
        false => batch.numbering().ok()?.map(|numbering| numbering.producer.id),
    }
}

//! Tracks the last frames of each producer. Compaction keeps them, so that a replica that rebuilds producer
//! state from the log finds each producer's next sequence number and can detect its retries.

use std::collections::{BTreeMap, HashMap, VecDeque};

use quire_protocol::batch::BatchHeader;
use quire_protocol::frame::FrameHeader;
use quire_protocol::ids::{Offset, ProducerId, Timestamp};
use quire_protocol::limits;

const RETRY_WINDOW_BATCHES: usize = limits::PRODUCE_WINDOW_BATCHES as usize;

/// The producers of a log that have not expired.
#[derive(Debug)]
pub(super) struct ActiveProducers {
    now: Timestamp,
    /// The base offsets of each producer's last frames, oldest first.
    frames: HashMap<ProducerId, VecDeque<Offset>>,
    /// The producers by the offset of their last frame.
    by_last: BTreeMap<Offset, ProducerId>,
}

impl ActiveProducers {
    pub(super) fn new(now: Timestamp) -> ActiveProducers {
        ActiveProducers { now, frames: HashMap::new(), by_last: BTreeMap::new() }
    }

    /// Whether a producer that last wrote at this time has expired.
    pub(super) fn is_expired(&self, append_time: Timestamp) -> bool {
        self.age_ms(append_time) >= limits::PRODUCER_EXPIRY.as_millis() as i64
    }

    pub(super) fn record_batch(&mut self, frame: &FrameHeader, batch: &BatchHeader) {
        let Ok(Some(numbering)) = batch.numbering() else { return };
        if self.is_expired(frame.append_time) {
            return;
        }
        let id = numbering.producer.id;
        let frames = self.frames.entry(id).or_default();
        if let Some(last) = frames.back() {
            self.by_last.remove(last);
        }
        if frames.len() == RETRY_WINDOW_BATCHES {
            frames.pop_front();
        }
        frames.push_back(frame.base_offset);
        self.by_last.insert(frame.base_offset, id);
        // A partition tracks only this many producers, the most recent ones.
        if self.by_last.len() > limits::PRODUCERS_PER_PARTITION
            && let Some((_, oldest)) = self.by_last.pop_first()
        {
            self.frames.remove(&oldest);
        }
    }

    /// Whether the frame is its producer's last, or recent enough to be retried.
    pub(super) fn needs_frame(&self, frame: &FrameHeader, batch: &BatchHeader) -> bool {
        let Ok(Some(numbering)) = batch.numbering() else { return false };
        let Some(frames) = self.frames.get(&numbering.producer.id) else { return false };
        let is_last = frames.back() == Some(&frame.base_offset);
        let is_recent = self.age_ms(frame.append_time) < limits::PRODUCER_IDLE_TIME.as_millis() as i64;
        is_last || (is_recent && frames.contains(&frame.base_offset))
    }

    fn age_ms(&self, append_time: Timestamp) -> i64 {
        self.now.0.saturating_sub(append_time.0)
    }
}

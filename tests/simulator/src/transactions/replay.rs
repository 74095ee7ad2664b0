//! Replays one replica's frames without the product's tracker, and compares the replica's state with the result.

use std::collections::BTreeMap;

use quire_engine::producer::ProducerDescription;
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, ProducerId};
use quire_shard::PartitionHandle;
use quire_storage::{LogReader, ReadError};

use super::TransactionInvariant;
use super::batches::read_stored;

/// A violated invariant, and a description without the replica's name.
type Mismatch = (TransactionInvariant, String);

#[derive(Debug, Default)]
pub struct Replay {
    high_watermark: Offset,
    end: Offset,
    /// The first offset of each transaction without a marker.
    open: BTreeMap<ProducerId, Offset>,
    /// The first offset and the marker offset of each transaction whose marker is not committed.
    ended: Vec<(Offset, Offset)>,
    last_markers: BTreeMap<ProducerId, TransactionNumber>,
    /// The offset after the last marker.
    markers_end: Offset,
    /// The last stable offset at the last check, if the replica led.
    led: Option<(LeaderEpoch, Offset)>,
    /// Committed reads of this replica have been checked up to this offset.
    pub read_to: Offset,
}

impl Replay {
    /// Creates a replay that begins at the log start.
    pub fn new(reader: &LogReader) -> Replay {
        let start = reader.log_start();
        Replay { end: start, read_to: start, ..Replay::default() }
    }

    /// Whether the log has lost frames or its high watermark, so that it must be replayed from its start.
    pub fn is_cut(&self, reader: &LogReader) -> bool {
        reader.end_offset() < self.end || reader.high_watermark() < self.high_watermark
    }

    /// Applies the frames that were appended since the last call.
    pub fn advance(&mut self, reader: &LogReader) -> Result<(), ReadError> {
        for batch in read_stored(reader, self.end, reader.end_offset())? {
            let (Some(producer), offset) = (batch.producer, batch.frame.base_offset) else { continue };
            if let Some(marker) = batch.marker {
                self.markers_end = batch.frame.next_offset();
                self.last_markers.insert(producer, marker.number);
                self.ended.extend(self.open.remove(&producer).map(|first| (first, offset)));
            } else if !batch.records.is_empty() {
                self.open.entry(producer).or_insert(offset);
            }
        }
        (self.high_watermark, self.end) = (reader.high_watermark(), reader.end_offset());
        self.ended.retain(|(_, marker)| *marker >= self.high_watermark);
        Ok(())
    }

    /// Checks the open transactions of the log and of the producer state, and the last marker of each producer.
    pub fn check_state(&self, reader: &LogReader, producers: &[ProducerDescription]) -> Result<(), Mismatch> {
        let differs = |what: String| Err((TransactionInvariant::StateEqualsReplay, what));
        let tracked =
            reader.open_transactions().into_iter().map(|open| (open.producer.id, open.first_offset));
        let admitted = producers.iter().filter_map(|producer| Some((producer.id, producer.open_since?)));
        for (name, open) in [("log", tracked.collect_map()), ("producer state", admitted.collect_map())] {
            if open != self.open {
                return differs(format!("its {name} has {open:?} open, and a replay {:?}", self.open));
            }
        }
        for (id, number) in &self.last_markers {
            let known = producers.iter().find(|producer| producer.id == *id);
            if known.and_then(|known| known.last_ended) != Some(*number) {
                return differs(format!("the last marker of {id} is {number}, and its state is {known:?}"));
            }
        }
        Ok(())
    }

    /// Checks the last stable offset against the replay, its bounds, and its previous value.
    pub fn check_stable_offset(&mut self, handle: &PartitionHandle) -> Result<(), Mismatch> {
        let (reader, role) = (handle.reader(), handle.role());
        let (start, stable, high) = (reader.log_start(), reader.last_stable_offset(), self.high_watermark);
        let unstable = self.open.values().chain(self.ended.iter().map(|(first, _)| first));
        let expected = unstable.copied().fold(high, Offset::min);
        // A replica that copies the batch around the log start has its transaction open until the marker follows.
        let first = reader.frames_since(start).next().filter(|_| expected < start).and_then(Result::ok);
        let expected =
            if first.is_some_and(|(frame, _)| frame.base_offset == expected) { start } else { expected };
        let led = role.is_leading.then_some((role.leader_epoch, stable));
        let before = std::mem::replace(&mut self.led, led);
        let has_fallen = before.zip(led).is_some_and(|(before, led)| before.0 == led.0 && before.1 > led.1);
        // After a restart the high watermark may lie before a marker whose records retention has deleted.
        let is_held = stable == start && start > Offset::ZERO && self.markers_end > high;
        if start <= expected && (stable == expected || is_held) && !has_fallen {
            return Ok(());
        }
        let what = format!(
            "it is stable to {stable} in {start}..{high}, and a replay to {expected}; it led with {before:?}"
        );
        Err((TransactionInvariant::StableOffsetBounds, what))
    }
}

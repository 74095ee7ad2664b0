//! Reads for consumers that see only committed transactions.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use quire_protocol::batch::{self, BatchHeader, Marker, ProducerIdentity};
use quire_protocol::cut::PartitionCut;
use quire_protocol::ids::{Offset, ProducerId};
use quire_protocol::transaction::{AbortedTransaction, OpenTransaction};
use quire_protocol::{CollectBTree, frame};

use super::{LogReader, Residency, Result, Slice};
use crate::error::ReadError;
use crate::recovery::Corruption;
use crate::small_file::LoadError;
use crate::transactions::{AbortedEntry, Block};

impl LogReader {
    /// The lower of [`LogReader::decided_end`] and the limit that the owner has set.
    pub fn last_stable_offset(&self) -> Offset {
        self.shared.last_stable_offset()
    }

    /// The high watermark, or the first offset of the oldest transaction whose marker is not below the high watermark.
    pub fn decided_end(&self) -> Offset {
        self.shared.decided_end()
    }

    /// Returns the offset of the first frame of a transaction from `from` on, or else the log end. Blocks on the disk.
    ///
    /// # Errors
    /// As [`LogReader::read`].
    pub fn find_transaction(&self, from: Offset) -> Result<Offset> {
        if self.has_transactions() {
            for found in self.frames_since(from) {
                let (header, frame) = found?;
                if batch::is_transactional(&frame[frame::HEADER_LEN..]) {
                    return Ok(header.base_offset);
                }
            }
        }
        Ok(self.end_offset())
    }

    /// Whether the log may hold frames of transactions. If not, no record in it is aborted.
    pub fn has_transactions(&self) -> bool {
        self.shared.transactions.is_used()
    }

    /// The transactions without a marker before the log's end, oldest first.
    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        self.shared.transactions.lock().tracker.open().collect()
    }

    /// Returns the high watermark and the transactions that are open at it; `None` if damage hides them.
    pub fn cut(&self) -> Option<PartitionCut> {
        // The lock comes first, because the owner forgets a transaction once the high watermark has passed its marker.
        let state = self.shared.transactions.lock();
        let end = self.high_watermark();
        state.damage.is_none().then(|| PartitionCut { end, open: state.open_at(end) })
    }

    /// Whether the producer has a transaction of this epoch without a marker before the log's end.
    pub fn has_open_transaction(&self, producer: ProducerIdentity) -> bool {
        self.shared.transactions.lock().tracker.get(producer.id).is_some_and(|open| open.producer == producer)
    }

    /// Like [`LogReader::read`], but stops at the last stable offset if that is lower than `below`. Also returns, by first offset, the
    /// aborted transactions that have a record or their marker in the frames. The marker of each is in the frames or after them.
    /// A bridge that extends beyond the end of the read counts as a gap.
    ///
    /// # Errors
    /// As [`LogReader::read`]. Damage that hides the state of the log's transactions fails every such read.
    pub fn read_committed(
        &self,
        from: Offset,
        max_bytes: usize,
        below: Offset,
        residency: Residency,
    ) -> Result<(Slice, Vec<AbortedTransaction>)> {
        let transactions = &self.shared.transactions;
        loop {
            let generation = transactions.generation();
            let end = below.min(self.last_stable_offset());
            let mut slice = self.read(from, max_bytes, end, residency)?;
            // A standby's restore point can lie inside a bridge. A reader that stayed before it would repeat the read without waiting.
            if slice.bytes == 0
                && slice.next_offset < end
                && self.is_bridged(slice.next_offset..end, residency)?
            {
                slice.next_offset = end;
            }

            if !transactions.is_used() {
                return Ok((slice, Vec::new()));
            }
            let aborted = self.aborted_in(&slice, residency);
            // After a cut, retention or compaction, the index may lack the ranges of the frames that were read before it.
            if transactions.generation() == generation {
                return Ok((slice, aborted?));
            }
        }
    }

    /// Returns the aborted transactions that overlap `span`, by first offset. They may include some whose frames compaction has removed.
    pub(crate) fn aborted_between(
        &self,
        span: Range<Offset>,
        residency: Residency,
    ) -> Result<Vec<AbortedTransaction>> {
        let state = self.shared.transactions.lock();
        if let Some(Corruption { offset, segment, position, why, .. }) = state.damage.clone() {
            let what = format!("{why}; the outcome of later transactions is unknown");
            return Err(ReadError::Corrupt { offset, segment, position, what });
        }
        if span.is_empty() {
            return Ok(Vec::new());
        }
        let (mut found, missing) = state.aborted.search(&span);
        let generation = self.shared.transactions.generation();
        drop(state);
        if residency == Residency::Resident && !missing.is_empty() {
            return Err(ReadError::NotResident);
        }
        for block in &missing {
            found.extend(AbortedEntry::overlapping(&self.load_block(block, generation)?, &span));
        }
        found.sort_unstable_by_key(|range| range.first_offset);
        Ok(found)
    }

    /// Whether one committed bridge covers `offsets`.
    fn is_bridged(&self, offsets: Range<Offset>, residency: Residency) -> Result<bool> {
        let slice = self.read(offsets.start, 1, self.high_watermark(), residency)?;
        let Some((frame, batch)) = slice.batches().next() else { return Ok(false) };
        Ok(frame.next_offset() >= offsets.end
            && BatchHeader::parse(batch).is_ok_and(|header| header.is_bridge()))
    }

    /// Returns the aborted transactions with a record or a marker in the slice. An empty batch, or a control batch of another type, does
    /// not count: its marker may be gone, and a client would then drop the producer's later transactions too.
    fn aborted_in(&self, slice: &Slice, residency: Residency) -> Result<Vec<AbortedTransaction>> {
        let first = slice.batches().next().map_or(slice.next_offset, |(frame, _)| frame.base_offset);
        let mut aborted = self.aborted_between(first..slice.next_offset, residency)?;
        if aborted.is_empty() {
            return Ok(aborted);
        }
        let batches: BTreeSet<(ProducerId, Offset)> = slice
            .batches()
            .filter(|(_, batch)| batch::is_transactional(batch))
            .filter_map(|(frame, batch)| {
                let header = BatchHeader::parse(batch).ok().filter(|header| header.record_count > 0)?;
                if header.is_control && Marker::parse(&header, batch).is_none() {
                    return None;
                }
                Some((ProducerId(header.producer_id.try_into().ok()?), frame.base_offset))
            })
            .collect_set();
        aborted.retain(|range| {
            let own = (range.producer, range.first_offset)..=(range.producer, range.marker_offset);
            batches.range(own).next().is_some()
        });
        Ok(aborted)
    }

    /// Loads a block that the index listed in `generation`, from its file or else from the frames.
    fn load_block(&self, block: &Block, generation: u64) -> Result<Arc<[AbortedEntry]>> {
        let (disk, dir) = (&*self.shared.disk, self.shared.dir.as_path());
        let (entries, is_rebuilt) = match block.load(disk, dir) {
            Ok(entries) => (entries, false),
            Err(LoadError::Io(source)) => return Err(ReadError::Io { segment: block.file_name(), source }),
            Err(error) => {
                tracing::warn!(log = %dir.display(), file = block.file_name(), %error, "rebuilding a list of aborted transactions");
                (self.rebuild_block(block)?, true)
            }
        };
        let mut state = self.shared.transactions.lock();
        if self.shared.transactions.generation() == generation {
            match is_rebuilt {
                true => state.aborted.repair(block, entries.clone()),
                false => state.aborted.cache(block, entries.clone()),
            }
        }
        Ok(entries)
    }

    /// Repeats the replay if retention or compaction removes frames during it.
    fn rebuild_block(&self, block: &Block) -> Result<Arc<[AbortedEntry]>> {
        loop {
            let before = (self.log_start(), self.shared.swap_count());
            let rebuilt = block.rebuild(self);
            if before == (self.log_start(), self.shared.swap_count()) {
                return rebuilt;
            }
        }
    }
}

//! The unfinished records of one partition. All are linked in the order read, which gives the position to commit. Those with the same
//! key are linked too, and only the first of them is ready.
//!
//! A finished record takes no memory, so one record that keeps failing does not fill the pool.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};
use std::time::Duration;

use bytes::Bytes;
use quire_protocol::batch::Header;

use crate::consumer::{ConsumedRecord, ReadPosition};

/// The index of an unfinished record. It is reused after the record has finished.
pub(super) type Slot = u32;

/// The sum of the sizes of all records read before a record. Unlike an offset, it also grows across a truncation.
pub(super) type BytePosition = u64;

#[derive(Debug)]
pub(super) struct UnfinishedRecords {
    entries: Vec<Entry>,
    free: Vec<Slot>,
    oldest: Option<Slot>,
    newest: Option<Slot>,
    /// The keys with unfinished records, by their hashes. Keys with the same hash only share their order.
    keys: HashMap<u64, KeyQueue, BuildHasherDefault<KeyHash>>,
    /// The key of the record that was read last.
    last_key: Option<u64>,
    key_hasher: RandomState,
    /// The oldest ready record starts first, because a drain must finish all records below those that have started.
    ready: BinaryHeap<Reverse<(BytePosition, Slot)>>,
    /// The position up to which the partition was read.
    end: ReadPosition,
    next_byte_position: BytePosition,
    bytes: usize,
}

/// The unfinished records of one key.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyQueue {
    pub records: usize,
    /// The handler's time for the last of them that was measured.
    pub record_time: Option<Duration>,
    newest: Slot,
}

#[derive(Debug)]
struct Entry {
    /// `None` while a job has the record.
    record: Option<ConsumedRecord>,
    byte_position: BytePosition,
    /// The position to commit while this is the oldest record.
    before: ReadPosition,
    bytes: usize,
    failures: u32,
    key: Option<u64>,
    /// Whether an older record of its key is unfinished.
    is_blocked: bool,
    next_of_key: Option<Slot>,
    older: Option<Slot>,
    newer: Option<Slot>,
}

impl UnfinishedRecords {
    pub(super) fn new(start: ReadPosition) -> UnfinishedRecords {
        UnfinishedRecords {
            entries: Vec::new(),
            free: Vec::new(),
            oldest: None,
            newest: None,
            keys: HashMap::default(),
            last_key: None,
            key_hasher: RandomState::new(),
            ready: BinaryHeap::new(),
            end: start,
            next_byte_position: 0,
            bytes: 0,
        }
    }

    pub(super) fn records(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the position below which every record is finished.
    pub(super) fn committable(&self) -> ReadPosition {
        self.oldest.map_or(self.end, |slot| self.entry(slot).before)
    }

    pub(super) fn oldest_byte_position(&self) -> Option<BytePosition> {
        self.oldest.map(|slot| self.byte_position(slot))
    }

    pub(super) fn byte_position(&self, slot: Slot) -> BytePosition {
        self.entry(slot).byte_position
    }

    /// Returns the unfinished records with the key that was read last.
    pub(super) fn last_key_queue(&self) -> Option<&KeyQueue> {
        self.keys.get(&self.last_key?)
    }

    /// Stores the handler's time for this record with its key.
    pub(super) fn set_key_time(&mut self, slot: Slot, time: Duration) {
        if let Some(queue) = self.entry(slot).key.and_then(|key| self.keys.get_mut(&key)) {
            queue.record_time = Some(time);
        }
    }

    /// Adds a record that ends at `reached`.
    ///
    /// A record shares the buffer that it was received in, so a few waiting records could keep many buffers alive. A record is
    /// therefore copied if it is more than `shared_bytes_max` ahead of the oldest.
    #[inline]
    pub(super) fn push(
        &mut self,
        reached: ReadPosition,
        mut record: ConsumedRecord,
        shared_bytes_max: usize,
    ) {
        let (byte_position, bytes) = (self.next_byte_position, record_bytes(&record));
        if self.oldest_byte_position().is_some_and(|oldest| byte_position - oldest > shared_bytes_max as u64)
        {
            copy_buffers(&mut record);
        }
        let slot = self.free.pop().unwrap_or(self.entries.len() as Slot);
        let key = record.key.as_deref().map(|key| self.key_hasher.hash_one(key));
        let previous_of_key = key.and_then(|key| {
            let queue =
                self.keys.entry(key).or_insert(KeyQueue { records: 0, record_time: None, newest: slot });
            queue.records += 1;
            (queue.records > 1).then_some(std::mem::replace(&mut queue.newest, slot))
        });
        self.last_key = key;
        match previous_of_key {
            Some(previous) => self.entry_mut(previous).next_of_key = Some(slot),
            None => self.ready.push(Reverse((byte_position, slot))),
        }
        let older = self.newest.replace(slot);
        match older {
            Some(older) => self.entry_mut(older).newer = Some(slot),
            None => self.oldest = Some(slot),
        }
        let entry = Entry {
            record: Some(record),
            byte_position,
            before: std::mem::replace(&mut self.end, reached),
            bytes,
            failures: 0,
            key,
            is_blocked: previous_of_key.is_some(),
            next_of_key: None,
            older,
            newer: None,
        };
        match self.entries.get_mut(slot as usize) {
            Some(unused) => *unused = entry,
            None => self.entries.push(entry),
        }
        self.next_byte_position += bytes as u64;
        self.bytes += bytes;
    }

    /// Sets the position up to which the partition was read: forward over offsets without a record, or back after a truncation.
    pub(super) fn set_end(&mut self, end: ReadPosition) {
        if end.offset < self.end.offset {
            // The offsets from `end` on now belong to other records, which a commit must not skip.
            let beyond = self.entries.iter_mut().filter(|entry| entry.before.offset > end.offset);
            beyond.for_each(|entry| entry.before = end);
        }
        self.end = end;
    }

    pub(super) fn has_ready(&self, below: BytePosition) -> bool {
        self.ready.peek().is_some_and(|Reverse((byte_position, _))| *byte_position < below)
    }

    /// Takes up to `count` records that one worker can process in this order: ready ones, each followed by later ones of its key.
    /// Returns their slots, and each record with the number of its attempt.
    pub(super) fn take_ready(
        &mut self,
        count: usize,
        below: BytePosition,
    ) -> (Vec<Slot>, Vec<(ConsumedRecord, u32)>) {
        let count = count.min(self.records());
        let (mut slots, mut records) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let mut next_of_key = None;
        while slots.len() < count {
            let slot = match next_of_key.filter(|slot| self.byte_position(*slot) < below) {
                Some(slot) => slot,
                None if self.has_ready(below) => self.ready.pop().expect("a record is ready").0.1,
                None => break,
            };
            let entry = self.entry_mut(slot);
            let record = entry.record.take().expect("a key is in one job at a time");
            records.push((record, entry.failures.saturating_add(1)));
            slots.push(slot);
            next_of_key = entry.next_of_key;
        }
        (slots, records)
    }

    /// Takes back a record that its job did not start.
    pub(super) fn put_back(&mut self, slot: Slot, record: ConsumedRecord) {
        self.entry_mut(slot).record = Some(record);
        if !self.entry(slot).is_blocked {
            self.mark_ready(slot);
        }
    }

    /// Takes back a record whose attempt failed. The record and its key wait for [`UnfinishedRecords::mark_ready`].
    pub(super) fn put_back_failed(&mut self, slot: Slot, record: ConsumedRecord) {
        let entry = self.entry_mut(slot);
        entry.record = Some(record);
        entry.failures = entry.failures.saturating_add(1);
    }

    pub(super) fn mark_ready(&mut self, slot: Slot) {
        self.ready.push(Reverse((self.byte_position(slot), slot)));
    }

    /// Removes a record that a job has taken, and unblocks the next one of its key.
    pub(super) fn finish(&mut self, slot: Slot) {
        let Entry { bytes, key, next_of_key, older, newer, .. } = *self.entry(slot);
        match older {
            Some(older) => self.entry_mut(older).newer = newer,
            None => self.oldest = newer,
        }
        match newer {
            Some(newer) => self.entry_mut(newer).older = older,
            None => self.newest = older,
        }
        if let Some(next) = next_of_key {
            if let Some(queue) = key.and_then(|key| self.keys.get_mut(&key)) {
                queue.records -= 1;
            }
            self.entry_mut(next).is_blocked = false;
            if self.entry(next).record.is_some() {
                self.mark_ready(next);
            }
        } else if let Some(key) = key {
            self.keys.remove(&key);
        }
        self.bytes -= bytes;
        self.free.push(slot);
    }

    fn entry(&self, slot: Slot) -> &Entry {
        &self.entries[slot as usize]
    }

    fn entry_mut(&mut self, slot: Slot) -> &mut Entry {
        &mut self.entries[slot as usize]
    }
}

/// Returns the memory that a record takes while it is unfinished.
pub(crate) fn record_bytes(record: &ConsumedRecord) -> usize {
    let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let header_bytes = |header: &Header| size_of::<Header>() + header.key.len() + len(&header.value);
    size_of::<Entry>()
        + len(&record.key)
        + len(&record.value)
        + record.headers.iter().map(header_bytes).sum::<usize>()
}

fn copy_buffers(record: &mut ConsumedRecord) {
    let header_values = record.headers.iter_mut().map(|header| &mut header.value);
    for bytes in [&mut record.key, &mut record.value].into_iter().chain(header_values).flatten() {
        *bytes = Bytes::copy_from_slice(bytes);
    }
}

/// Uses a key's hash as it is, instead of hashing it again.
#[derive(Debug, Default)]
struct KeyHash(u64);

impl Hasher for KeyHash {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("the map's keys are of type u64");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::Offset;

    use super::*;
    use crate::fixtures::test_record;

    fn push(unfinished: &mut UnfinishedRecords, offset: u64) {
        unfinished.push(Offset(offset + 1).into(), test_record(0, offset), usize::MAX);
    }

    #[test]
    fn truncation_lowers_the_position_to_commit() {
        let mut unfinished = UnfinishedRecords::new(Offset(0).into());
        (0..4).for_each(|offset| push(&mut unfinished, offset));
        unfinished.set_end(Offset(1).into());
        push(&mut unfinished, 1);
        let (slots, _) = unfinished.take_ready(5, BytePosition::MAX);
        let finish = |slot| {
            unfinished.finish(slot);
            unfinished.committable().offset.0
        };
        assert_eq!(slots.into_iter().map(finish).collect::<Vec<_>>(), [1, 1, 1, 1, 2]);
    }

    #[test]
    fn records_far_ahead_of_the_oldest_do_not_share_their_buffer() {
        let buffer = Bytes::from(vec![0; 1000]);
        let mut unfinished = UnfinishedRecords::new(Offset(0).into());
        for offset in 0..3 {
            let record = ConsumedRecord { value: Some(buffer.clone()), ..test_record(0, offset) };
            unfinished.push(Offset(offset + 1).into(), record, 1500);
        }
        let (_, records) = unfinished.take_ready(3, BytePosition::MAX);
        let is_shared =
            |(record, _): &(ConsumedRecord, u32)| record.value.as_ref().unwrap().as_ptr() == buffer.as_ptr();
        assert_eq!(records.iter().map(is_shared).collect::<Vec<_>>(), [true, true, false]);
    }
}

//! Record contents: a stamp followed by incompressible bytes, both of which a consumer can verify.
//!
//! ```text
//! value   producer u32 | phase u32 | sequence u64 | time u64 (ns) | random bytes of the sequence's slot …
//! ```
//! All fields are little-endian. Size, key and slot (a block of random bytes) derive from seed, producer and sequence, so every
//! byte can be verified without storing records. Buffers are reused once the producer releases them, so generating a record
//! costs only the write of its stamp.
//!
//! Values from a user's file take the place of the random bytes. They follow a stamp only if a consumer needs one.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quire_client::{Compression, Record};
use quire_command::random::{hash, incompressible};

use super::size::RecordSize;
use super::values::Values;

/// Length of the prefix that identifies a value's producer and sequence. Shorter values have none.
pub const STAMP_LEN: usize = 24;
/// Total size of the slots without compression: small enough to stay in the CPU cache.
const SLOTS_BYTES: usize = 256 * 1024;
/// Limit on the total size of the slots with compression.
const SLOTS_BYTES_MAX: usize = 64 * 1024 * 1024;
const SLOTS_MIN: usize = 4;
const SLOTS_MAX: usize = 65_536;

/// The phase of the benchmark in which a record was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Phase {
    /// Filling the topic before any measurement.
    Prefill = 0,
    /// The warm-up.
    WarmUp = 1,
    /// The measurement.
    Measured = 2,
}

/// The header at the start of a record's value, which identifies and timestamps it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordStamp {
    /// The index of the record's producer.
    pub producer: u32,
    /// The phase in which the record was sent.
    pub phase: Phase,
    /// The record's sequence number within its producer, from 0.
    pub sequence: u64,
    /// Its scheduled send time, or its enqueue time without a schedule (nanoseconds on the load's clock).
    pub time_ns: u64,
}

impl RecordStamp {
    fn encode(self) -> [u8; STAMP_LEN] {
        let mut bytes = [0; STAMP_LEN];
        bytes[..4].copy_from_slice(&self.producer.to_le_bytes());
        bytes[4..8].copy_from_slice(&(self.phase as u32).to_le_bytes());
        bytes[8..16].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[16..].copy_from_slice(&self.time_ns.to_le_bytes());
        bytes
    }

    /// Decodes the stamp at the start of a value; `None` if there is none.
    pub fn decode(value: &[u8]) -> Option<RecordStamp> {
        let bytes: &[u8; STAMP_LEN] = value.first_chunk()?;
        let (words, _) = bytes.as_chunks::<8>();
        let [first, sequence, time] = [words[0], words[1], words[2]].map(u64::from_le_bytes);
        let phase = match first >> 32 {
            0 => Phase::Prefill,
            1 => Phase::WarmUp,
            2 => Phase::Measured,
            _ => return None,
        };
        Some(RecordStamp { producer: first as u32, phase, sequence, time_ns: time })
    }
}

/// The parameters that determine record contents.
#[derive(Debug, Clone)]
pub struct ContentSettings {
    /// The seed of all random choices.
    pub seed: u64,
    /// The distribution of value sizes.
    pub size: RecordSize,
    /// The user's values, which replace random ones of that size.
    pub values: Option<Values>,
    /// Whether the user's values get a stamp.
    pub stamps_values: bool,
    /// Distinct keys; 0 for records without a key.
    pub keys: u64,
    /// The batch compression. With compression, no bytes may repeat within a batch.
    pub compression: Compression,
    /// Largest batch (bytes).
    pub batch_bytes: usize,
    /// The number of partitions over which a producer spreads its records.
    pub partitions: u32,
}

/// Derives the key, size and bytes of every record of a run.
#[derive(Debug)]
pub struct RecordContents {
    seed: u64,
    size: RecordSize,
    values: Option<Values>,
    stamps_values: bool,
    keys: Vec<Bytes>,
    /// The slots, concatenated. Each is a block of random bytes as long as the largest value.
    slots: Vec<u8>,
    slot_bytes: usize,
    slot_count: u64,
}

impl RecordContents {
    /// Generates the keys, and the blocks of random bytes that fill the values.
    pub fn new(settings: &ContentSettings) -> RecordContents {
        let slot_bytes = settings.size.max();
        let wanted = match settings.compression {
            Compression::None => SLOTS_BYTES,
            _ => {
                (2 * settings.batch_bytes * settings.partitions as usize).clamp(SLOTS_BYTES, SLOTS_BYTES_MAX)
            }
        };
        let slot_count =
            if settings.values.is_some() { 0 } else { (wanted / slot_bytes).clamp(SLOTS_MIN, SLOTS_MAX) };
        RecordContents {
            seed: settings.seed,
            size: settings.size.clone(),
            values: settings.values.clone(),
            stamps_values: settings.stamps_values,
            keys: (0..settings.keys).map(|key| Bytes::from(format!("key-{key:08}"))).collect(),
            slots: incompressible(slot_count * slot_bytes, settings.seed),
            slot_bytes,
            slot_count: slot_count as u64,
        }
    }

    /// Returns whether every value has room for a stamp, so that a consumer can verify and time it.
    pub fn are_stamped(&self) -> bool {
        self.size.min() >= STAMP_LEN
    }

    /// Returns the length of a record's value (bytes).
    pub fn value_len(&self, producer: u32, sequence: u64) -> usize {
        match self.size.is_fixed() {
            true => self.slot_bytes,
            false => self.size.pick(hash(self.seed ^ u64::from(producer), sequence)),
        }
    }

    /// Returns the length of the longest value (bytes).
    pub fn value_len_max(&self) -> usize {
        self.values.as_ref().map_or(self.size.max(), |values| STAMP_LEN + values.len_max())
    }

    /// Returns the user's value for a record. Each producer reads the file in order, from a line of its own.
    fn users_value(&self, producer: u32, sequence: u64) -> Option<&Bytes> {
        Some(self.values.as_ref()?.get((hash(self.seed, producer.into()) >> 32) + sequence))
    }

    /// Returns a record's key.
    pub fn key(&self, producer: u32, sequence: u64) -> Option<&Bytes> {
        if self.keys.is_empty() {
            return None;
        }
        let random = hash(!self.seed ^ u64::from(producer), sequence);
        self.keys.get((random % self.keys.len() as u64) as usize)
    }

    /// Returns whether key and value are exactly those that the stamp implies.
    pub fn is_intact(&self, stamp: RecordStamp, key: Option<&[u8]>, value: &[u8]) -> bool {
        let RecordStamp { producer, sequence, .. } = stamp;
        let is_value_intact = match self.users_value(producer, sequence) {
            Some(expected) => value[STAMP_LEN..] == **expected,
            None => {
                value.len() == self.value_len(producer, sequence)
                    && value[STAMP_LEN..]
                        == self.slot(self.slot_of(producer, sequence))[STAMP_LEN..value.len()]
            }
        };
        is_value_intact && key == self.key(producer, sequence).map(|key| &**key)
    }

    /// Returns which block of random bytes fills a record; producers start at different blocks.
    fn slot_of(&self, producer: u32, sequence: u64) -> usize {
        (sequence.wrapping_add(u64::from(producer).wrapping_mul(7)) % self.slot_count) as usize
    }

    fn slot(&self, slot: usize) -> &[u8] {
        &self.slots[slot * self.slot_bytes..][..self.slot_bytes]
    }
}

/// Generates the records of one producer.
#[derive(Debug)]
pub struct RecordGenerator {
    contents: Arc<RecordContents>,
    /// Each slot's buffer, which is shared with the producer while it holds the record.
    slots: Vec<Bytes>,
}

impl RecordGenerator {
    /// Creates a generator with its own copy of every slot.
    pub fn new(contents: Arc<RecordContents>) -> RecordGenerator {
        let copy = |slot: u64| writable_copy(contents.slot(slot as usize)).freeze();
        RecordGenerator { slots: (0..contents.slot_count).map(copy).collect(), contents }
    }

    /// Returns the record for `stamp`, and the size of its key and value in bytes.
    pub fn generate(&mut self, stamp: RecordStamp) -> (Record, u64) {
        let RecordStamp { producer, sequence, .. } = stamp;
        let value = match self.contents.users_value(producer, sequence) {
            Some(value) if self.contents.stamps_values => [&stamp.encode(), &value[..]].concat().into(),
            Some(value) => value.clone(),
            None => self.stamped_value(
                self.contents.slot_of(producer, sequence),
                self.contents.value_len(producer, sequence),
                stamp,
            ),
        };
        let key = self.contents.key(producer, sequence).cloned();
        let bytes = value.len() + key.as_ref().map_or(0, Bytes::len);
        (Record { key, value: Some(value), ..Record::default() }, bytes as u64)
    }

    fn stamped_value(&mut self, slot: usize, length: usize, stamp: RecordStamp) -> Bytes {
        if !self.contents.are_stamped() {
            return self.slots[slot].slice(..length);
        }
        let lent = std::mem::take(&mut self.slots[slot]);
        // If the producer still holds the buffer, leave it and allocate a new one.
        let mut bytes = lent.try_into_mut().unwrap_or_else(|_| writable_copy(self.contents.slot(slot)));
        bytes[..STAMP_LEN].copy_from_slice(&stamp.encode());
        let whole = bytes.freeze();
        let value = whole.slice(..length);
        self.slots[slot] = whole;
        value
    }
}

/// Returns a copy in `BytesMut`'s shared representation, so that freezing and reclaiming do not allocate.
fn writable_copy(bytes: &[u8]) -> BytesMut {
    let mut copy = BytesMut::from(bytes);
    drop(copy.split_off(bytes.len()));
    copy
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_settings(size: &str, keys: u64) -> ContentSettings {
        ContentSettings {
            seed: 3,
            size: size.parse().expect(size),
            values: None,
            stamps_values: false,
            keys,
            compression: Compression::None,
            batch_bytes: 256 * 1024,
            partitions: 1,
        }
    }

    #[test]
    fn a_users_values_are_sent_as_they_are_unless_they_need_a_stamp() {
        let values = Values::new(vec!["a".into(), "b".into()]).ok();
        let generate = |stamps_values| {
            let settings = ContentSettings { values: values.clone(), stamps_values, ..test_settings("1", 0) };
            let contents = Arc::new(RecordContents::new(&settings));
            let mut generator = RecordGenerator::new(Arc::clone(&contents));
            (
                contents,
                [0, 1].map(|sequence| generator.generate(test_stamp(sequence)).0.value.expect("it has one")),
            )
        };
        let (_, mut plain) = generate(false);
        plain.sort();
        assert_eq!(plain, ["a", "b"]);

        let (contents, [first, second]) = generate(true);
        assert_eq!(RecordStamp::decode(&first), Some(test_stamp(0)));
        assert!(
            contents.is_intact(test_stamp(0), None, &first)
                && !contents.is_intact(test_stamp(0), None, &second)
        );
    }

    fn test_stamp(sequence: u64) -> RecordStamp {
        RecordStamp { producer: 5, phase: Phase::Measured, sequence, time_ns: 77 }
    }

    fn is_intact(contents: &RecordContents, record: &Record) -> bool {
        let value = record.value.as_deref().expect("the record has a value");
        let stamp = RecordStamp::decode(value).expect("the record has a value");
        contents.is_intact(stamp, record.key.as_deref(), value)
    }

    #[test]
    fn stamp_round_trips() {
        for phase in [Phase::Prefill, Phase::WarmUp, Phase::Measured] {
            let stamp = RecordStamp { phase, ..test_stamp(u64::MAX - 1) };
            assert_eq!(RecordStamp::decode(&stamp.encode()), Some(stamp));
        }
        assert_eq!(RecordStamp::decode(&[0; STAMP_LEN - 1]), None);
        assert_eq!(RecordStamp::decode(&[9; STAMP_LEN]), None);
    }

    #[test]
    fn records_are_intact_and_any_change_is_detected() {
        for (size, keys) in [("1KiB", 0), ("24..3000", 10), ("24", 1), ("100:9,70000:1", 0)] {
            let contents = Arc::new(RecordContents::new(&test_settings(size, keys)));
            let mut generator = RecordGenerator::new(Arc::clone(&contents));
            for sequence in 0..1000 {
                let (record, bytes) = generator.generate(test_stamp(sequence));
                assert!(is_intact(&contents, &record), "{size}: {sequence}");
                let lengths = [&record.key, &record.value].map(|part| part.as_ref().map_or(0, Bytes::len));
                assert_eq!(bytes as usize, lengths[0] + lengths[1]);
            }
        }
        let contents = Arc::new(RecordContents::new(&test_settings("100..200", 10)));
        let (record, _) = RecordGenerator::new(Arc::clone(&contents)).generate(test_stamp(1));
        let value = record.value.clone().expect("the record has a value").to_vec();
        for at in 24..value.len() {
            let mut altered = value.clone();
            altered[at] ^= 1;
            assert!(!is_intact(&contents, &Record { value: Some(altered.into()), ..record.clone() }), "{at}");
        }
        assert!(!is_intact(
            &contents,
            &Record { value: Some(value[..90].to_vec().into()), ..record.clone() }
        ));
        assert!(!is_intact(&contents, &Record { key: None, ..record }));
    }

    #[test]
    fn held_value_is_not_overwritten() {
        let contents = Arc::new(RecordContents::new(&test_settings("64KiB", 0)));
        let mut generator = RecordGenerator::new(Arc::clone(&contents));
        let held: Vec<_> = (0..20).map(|sequence| generator.generate(test_stamp(sequence)).0).collect();
        for (sequence, record) in held.iter().enumerate() {
            let value = record.value.as_deref().expect("the record has a value");
            assert_eq!(RecordStamp::decode(value).map(|stamp| stamp.sequence), Some(sequence as u64));
            assert!(is_intact(&contents, record));
        }
    }

    #[test]
    fn released_buffer_is_reused_without_a_copy() {
        let contents = Arc::new(RecordContents::new(&test_settings("64KiB", 0)));
        let mut generator = RecordGenerator::new(Arc::clone(&contents));
        let address = |record: Record| record.value.map(|value| value.as_ptr() as usize);
        let first = address(generator.generate(test_stamp(0)).0);
        assert_eq!(first, address(generator.generate(test_stamp(contents.slot_count)).0));
    }

    #[test]
    fn small_records_have_no_stamp() {
        let contents = Arc::new(RecordContents::new(&test_settings("8", 0)));
        assert!(!contents.are_stamped());
        let (record, bytes) = RecordGenerator::new(contents).generate(test_stamp(0));
        assert_eq!((record.value.map(|value| value.len()), bytes), (Some(8), 8));
    }

    #[test]
    fn compression_gets_enough_slots_to_avoid_repeats() {
        let settings =
            ContentSettings { compression: Compression::Zstd, partitions: 8, ..test_settings("1KiB", 0) };
        let contents = RecordContents::new(&settings);
        assert_eq!(contents.slot_count, 4096);
    }
}

//! Tracks the records that came through `Stream`, and that the application has not dropped yet. Automatic commits stop before them.
//!
//! Programs build and destructure `ConsumedRecord`, so it can get neither a field nor a destructor. Instead each record gets its own copy
//! of the topic's name, whose reference count shows whether the record still exists. The value refers to that copy too, because an
//! `async move` block that uses only the value captures only the value.
//!
//! A record that still exists may be in a slow handler or in a buffer, however long that takes. But a value that outlives its record, and
//! blocks the commits for longer than a record may take, is stored somewhere. The program gets an error for it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quire_protocol::{Offset, TopicPartition};

use super::commits::Offsets;
use crate::consumer::{ConsumeError, ConsumedRecord, ReadPosition, RecordPosition};
use crate::metadata::topic_ids::register_name;
use crate::telemetry::warning_limit::WarningLimit;

/// A record that exists for this long is probably stored, not being processed.
const STALL_WARNING_TIME: Duration = Duration::from_secs(300);

/// How often the oldest record is checked within the time that it may take.
const CHECKS_PER_LIMIT: u32 = 10;

#[derive(Debug)]
pub(super) struct HeldRecords {
    partitions: BTreeMap<TopicPartition, HeldInPartition>,
    /// How long the value of the oldest record may outlive the record.
    value_time_max: Duration,
    /// The oldest record, if only its value was left at the last check, and the first check that found it so.
    kept_value: Option<(TopicPartition, Offset, Instant)>,
    check_at: Instant,
    warnings: WarningLimit,
}

#[derive(Debug, Default)]
struct HeldInPartition {
    /// In the order of their offsets.
    records: VecDeque<HeldRecord>,
    /// Dropped records behind the first are removed when the queue has doubled, so that a request takes constant time on average.
    prune_at: usize,
}

#[derive(Debug)]
struct HeldRecord {
    /// The position from which the record is read again.
    position: ReadPosition,
    topic: Weak<str>,
    /// Alive while the tracked value is.
    value: Weak<()>,
    since: Instant,
}

/// A value that keeps its record's copy of the topic's name.
struct TrackedValue {
    bytes: Bytes,
    _topic: Arc<str>,
    _alive: Arc<()>,
}

impl HeldRecords {
    pub(super) fn new(value_time_max: Duration) -> HeldRecords {
        HeldRecords {
            partitions: BTreeMap::new(),
            value_time_max,
            kept_value: None,
            check_at: Instant::now(),
            warnings: WarningLimit::default(),
        }
    }

    /// Starts tracking a record that is about to be returned. `position` is that of the record itself.
    pub(super) fn track(&mut self, id: TopicPartition, position: ReadPosition, record: &mut ConsumedRecord) {
        record.topic = register_name(&record.topic, id.topic);
        let mut value = Weak::new();
        // Programs keep keys in maps, which must not stop the commits. But the key is the whole content of a tombstone.
        if let Some(content) = record.value.as_mut().or(record.key.as_mut()) {
            let (bytes, alive) = (std::mem::take(content), Arc::new(()));
            value = Arc::downgrade(&alive);
            let tracked = TrackedValue { bytes, _topic: Arc::clone(&record.topic), _alive: alive };
            *content = Bytes::from_owner(tracked);
        }

        let held =
            HeldRecord { position, topic: Arc::downgrade(&record.topic), value, since: Instant::now() };
        self.partitions.entry(id).or_default().records.push_back(held);
    }

    /// Counts the dropped records as processed. Only a request for a record may call this: a program that stops reading also drops
    /// the records of cancelled and failed handlers.
    pub(super) fn remove_dropped(&mut self) {
        self.partitions.retain(|_, HeldInPartition { records, prune_at }| {
            while records.pop_front_if(|record| record.is_dropped()).is_some() {}
            if records.len() >= *prune_at {
                records.retain(|record| !record.is_dropped());
                *prune_at = 2 * records.len();
            }
            !records.is_empty()
        });
    }

    /// Returns an error if the value of the oldest record has outlived the record for too long. Younger values may only be waiting for
    /// their turn, so their time does not count.
    pub(super) fn check_for_kept_value(&mut self, now: Instant) -> Option<ConsumeError> {
        if now < self.check_at {
            return None;
        }
        self.check_at = now + self.value_time_max / CHECKS_PER_LIMIT;

        let earlier = self.kept_value.take();
        let firsts = self
            .partitions
            .iter()
            .filter_map(|(id, held)| Some((*id, held.records.iter().find(|record| !record.is_dropped())?)));
        let (id, oldest) = firsts.min_by_key(|(_, record)| record.since)?;
        if !oldest.is_only_value() {
            return None;
        }

        let offset = oldest.position.offset;
        let since = earlier.filter(|(of, at, _)| (*of, *at) == (id, offset)).map_or(now, |(.., since)| since);
        if now - since < self.value_time_max {
            self.kept_value = Some((id, offset, since));
            return None;
        }
        let topic = Arc::from(&*oldest.topic.upgrade()?);
        Some(ConsumeError::ValueKept {
            record: RecordPosition { topic, partition: id.partition, offset },
            kept_for: now - since,
        })
    }

    /// Returns whether a record holds this partition's commits back.
    pub(super) fn holds(&self, id: TopicPartition) -> bool {
        self.partitions.get(&id).is_some_and(|held| !held.records.is_empty())
    }

    /// Lowers each offset to its partition's first held record. Returns the original offsets of those partitions.
    pub(super) fn limit(&self, offsets: &mut Offsets) -> Offsets {
        let mut postponed = Offsets::new();
        for (id, reached) in offsets {
            let first = self.partitions.get(id).and_then(|held| held.records.front());
            if let Some(first) = first.filter(|first| first.position.offset < reached.offset) {
                postponed.insert(*id, std::mem::replace(reached, first.position));
                self.warn_of_stall(*id, first);
            }
        }
        postponed
    }

    /// Forgets a partition's records from `offset` on, because they are returned again, here or to another member.
    pub(super) fn forget_from(&mut self, id: TopicPartition, offset: Offset) {
        if let Some(held) = self.partitions.get_mut(&id) {
            held.records.retain(|record| record.position.offset < offset);
        }
    }

    pub(super) fn clear(&mut self) {
        self.partitions.clear();
    }

    fn warn_of_stall(&self, id: TopicPartition, first: &HeldRecord) {
        if first.since.elapsed() >= STALL_WARNING_TIME
            && let Some(topic) = first.topic.upgrade()
            && self.warnings.allow(Instant::now()).is_some()
        {
            tracing::warn!(
                %topic, partition = %id.partition, offset = %first.position.offset,
                "commits wait until the program drops this record; to keep its value or its topic's name, copy the bytes"
            );
        }
    }
}

impl HeldRecord {
    fn is_dropped(&self) -> bool {
        self.topic.strong_count() == 0
    }

    /// Returns whether the record is dropped, and its value is not.
    fn is_only_value(&self) -> bool {
        self.value.strong_count() == 1 && self.topic.strong_count() == 1
    }
}

impl AsRef<[u8]> for TrackedValue {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{test_partition, test_record};

    const MINUTE: Duration = Duration::from_secs(60);

    fn tracked(
        held: &mut HeldRecords,
        offset: u64,
        key: Option<&str>,
        value: Option<&str>,
    ) -> ConsumedRecord {
        let [key, value] = [key, value].map(|text| text.map(|text| Bytes::from(text.to_owned())));
        let original = ConsumedRecord { key, value, ..test_record(0, offset) };
        let mut record = original.clone();
        held.track(test_partition(0), Offset(offset).into(), &mut record);
        assert_eq!((&record, record.topic_id()), (&original, Some(test_partition(0).topic)));
        record
    }

    fn holds(held: &mut HeldRecords) -> bool {
        held.remove_dropped();
        !held.partitions.is_empty()
    }

    #[test]
    fn a_record_is_held_by_itself_and_by_its_content_but_not_by_the_key_of_a_value() {
        let held = &mut HeldRecords::new(MINUTE);
        for (key, value) in [(None, None), (Some("k"), None), (None, Some("")), (Some("k"), Some("v"))] {
            let mut record = tracked(held, 0, key, value);
            (record.key, record.value) = (None, None);
            assert!(holds(held), "{key:?} {value:?}");
            drop(record);

            let kept = tracked(held, 1, key, value).value;
            assert_eq!(holds(held), value.is_some(), "{key:?} {value:?}");
            drop(kept);

            let kept = tracked(held, 2, key, value).key;
            assert_eq!(holds(held), key.is_some() && value.is_none(), "{key:?} {value:?}");
            drop(kept);
        }
    }

    #[test]
    fn only_the_oldest_value_that_outlives_its_record_for_too_long_is_an_error() {
        let held = &mut HeldRecords::new(MINUTE);
        let mut now = Instant::now();
        let mut check_after = |held: &mut HeldRecords, time| {
            now += time;
            held.check_for_kept_value(now)
        };
        let slow = tracked(held, 0, None, Some("v"));
        let mut values =
            VecDeque::from_iter((1..6).map(|offset| tracked(held, offset, None, Some("v")).value));
        for _ in 0..3 {
            assert_eq!(check_after(held, MINUTE), None, "a handler has the oldest record");
        }
        drop(slow);
        for _ in 0..4 {
            assert_eq!(
                [0, 1].map(|_| check_after(held, MINUTE / 2)),
                [None, None],
                "a queue of values moves"
            );
            values.pop_front();
        }

        assert_eq!(check_after(held, MINUTE), None);
        let record =
            RecordPosition { topic: "t".into(), partition: test_partition(0).partition, offset: Offset(5) };
        assert_eq!(check_after(held, MINUTE), Some(ConsumeError::ValueKept { record, kept_for: MINUTE }));
        assert!(holds(held), "the error releases no commit");
    }

    #[test]
    fn dropped_records_behind_a_held_one_take_no_memory() {
        let held = &mut HeldRecords::new(MINUTE);
        let _first = tracked(held, 0, None, None);
        for offset in 1..1000 {
            drop(tracked(held, offset, None, None));
            held.remove_dropped();
        }
        assert!(held.partitions[&test_partition(0)].records.len() <= 2);
    }
}

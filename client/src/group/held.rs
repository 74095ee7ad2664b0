//! Tracks the records that came through `Stream`, and that the application has not dropped yet. Automatic commits stop before them.
//!
//! Programs build and destructure `ConsumedRecord`, so it can get neither a field nor a destructor. Instead each record gets its own copy
//! of the topic's name, whose reference count shows whether the record still exists. The value refers to that copy too, because an
//! `async move` block that uses only the value captures only the value.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quire_protocol::{Offset, TopicPartition};

use super::commits::Offsets;
use crate::consumer::{ConsumedRecord, ReadPosition};
use crate::topic_ids::register_name;
use crate::warning_limit::WarningLimit;

/// A record that exists for this long is probably stored, not being processed.
const STALL_WARNING_TIME: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct HeldRecords {
    partitions: BTreeMap<TopicPartition, HeldInPartition>,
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
    since: Instant,
}

/// A value that keeps its record's copy of the topic's name.
struct TrackedValue {
    bytes: Bytes,
    _topic: Arc<str>,
}

impl HeldRecords {
    /// Starts tracking a record that is about to be returned. `position` is that of the record itself.
    pub(super) fn track(&mut self, id: TopicPartition, position: ReadPosition, record: &mut ConsumedRecord) {
        record.topic = register_name(&record.topic, id.topic);
        // Programs keep keys in maps, which must not stop the commits. But the key is the whole content of a tombstone.
        if let Some(content) = record.value.as_mut().or(record.key.as_mut()) {
            let tracked = TrackedValue { bytes: std::mem::take(content), _topic: Arc::clone(&record.topic) };
            *content = Bytes::from_owner(tracked);
        }

        let held = HeldRecord { position, topic: Arc::downgrade(&record.topic), since: Instant::now() };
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
        let held = &mut HeldRecords::default();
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
    fn dropped_records_behind_a_held_one_take_no_memory() {
        let held = &mut HeldRecords::default();
        let _first = tracked(held, 0, None, None);
        for offset in 1..1000 {
            drop(tracked(held, offset, None, None));
            held.remove_dropped();
        }
        assert!(held.partitions[&test_partition(0)].records.len() <= 2);
    }
}

//! Decodes the acquired records of a session's fetches.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::batch::{BatchHeader, RecordView, Records};
use quire_protocol::rpc::control::ShareFetchPartition;
use quire_protocol::{LeaderEpoch, Offset, TopicPartition};

use crate::consumer::{ConsumeError, ConsumedRecord};

/// The acquired offsets of one partition in one fetch.
#[derive(Debug, PartialEq)]
pub(super) struct AcquiredPartition {
    pub id: TopicPartition,
    /// Ascending.
    pub offsets: Vec<(Range<Offset>, Delivery)>,
    /// Each record with its delivery count.
    pub records: Vec<(ConsumedRecord, u32)>,
    /// Offsets whose records compaction has removed.
    pub gaps: Vec<Range<Offset>>,
    /// Offsets whose records are malformed.
    pub unreadable: Vec<(Range<Offset>, ConsumeError)>,
}

/// Identifies one delivery of a record, also to the partition's later leaders.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Delivery {
    /// The delivery count, including this delivery.
    pub number: u32,
    /// How many earlier deliveries ended with a crash or a lost lock.
    pub lost: u32,
    pub leader_epoch: LeaderEpoch,
}

/// Keeps the batches that the broker sends only once, although several fetches acquire their records.
#[derive(Default)]
pub(super) struct Decoder {
    kept: BTreeMap<TopicPartition, OpenBatch>,
}

struct OpenBatch {
    header: BatchHeader,
    bytes: Bytes,
    /// The records from `position` on, or why they cannot be read.
    records: Result<Peekable<Records>, String>,
    position: Offset,
}

impl Decoder {
    pub(super) fn drop_kept_batches(&mut self) {
        self.kept.clear();
    }

    /// Takes the partition's batches from the front of `batches`, which has the lengths that the response announced.
    ///
    /// # Errors
    /// If a batch is damaged, or the response contradicts itself.
    pub(super) fn decode(
        &mut self,
        id: TopicPartition,
        topic: &Arc<str>,
        fetched: &ShareFetchPartition,
        batches: &mut Bytes,
    ) -> Result<AcquiredPartition, String> {
        let mut open = Vec::new();
        match self.kept.remove(&id) {
            Some(kept) if fetched.starts_with_kept_batch => open.push(kept),
            None if fetched.starts_with_kept_batch => {
                return Err("it refers to a batch that it has not sent".into());
            }
            _ => {}
        }
        for length in &fetched.batch_lengths {
            open.push(OpenBatch::open(batches.split_to(*length as usize))?);
        }

        let mut acquired = AcquiredPartition {
            id,
            offsets: Vec::new(),
            records: Vec::new(),
            gaps: Vec::new(),
            unreadable: Vec::new(),
        };
        for range in &fetched.acquired {
            let offsets = Offset(range.first)..Offset(range.end);
            if offsets.is_empty() || acquired.offsets.last().is_some_and(|(last, _)| last.end > offsets.start)
            {
                return Err("its acquired offsets do not ascend".into());
            }
            let first = open.partition_point(|batch| batch.end() <= offsets.start);
            let delivery = Delivery {
                number: range.deliveries,
                lost: range.lost,
                leader_epoch: LeaderEpoch(fetched.leader_epoch),
            };
            acquired.add_range(topic, offsets, delivery, &mut open[first..]);
        }

        if fetched.keeps_last_batch {
            self.kept.extend(open.pop().map(|batch| (id, batch)));
        }
        Ok(acquired)
    }
}

impl Delivery {
    /// The number of this attempt among those that count towards the group's limit.
    pub(super) fn attempt(self) -> u32 {
        self.number.saturating_sub(self.lost)
    }
}

impl AcquiredPartition {
    /// Returns the delivery of an offset, if the fetch has acquired it.
    pub(super) fn delivery_of(&self, offset: Offset) -> Option<Delivery> {
        let (offsets, delivery) =
            self.offsets.get(self.offsets.partition_point(|(offsets, _)| offsets.end <= offset))?;
        (offsets.start <= offset).then_some(*delivery)
    }

    fn add_range(
        &mut self,
        topic: &Arc<str>,
        offsets: Range<Offset>,
        delivery: Delivery,
        batches: &mut [OpenBatch],
    ) {
        let mut next = offsets.start;
        for batch in batches.iter_mut().take_while(|batch| batch.header.base_offset < offsets.end) {
            batch.rewind_to(next);
            while let Some(RecordView { offset, timestamp, key, value, headers }) =
                batch.next_below(offsets.end)
            {
                if offset >= next {
                    self.add_gap(next..offset);
                    let (topic, partition) = (Arc::clone(topic), self.id.partition);
                    self.records.push((
                        ConsumedRecord { topic, partition, offset, timestamp, key, value, headers },
                        delivery.number,
                    ));
                    next = Offset(offset.0 + 1);
                }
            }

            let malformed = next.max(batch.header.base_offset)..batch.end().min(offsets.end);
            if let Err(why) = &batch.records
                && !malformed.is_empty()
            {
                let error = ConsumeError::UnreadableBatch {
                    topic: Arc::clone(topic),
                    partition: self.id.partition,
                    base_offset: batch.header.base_offset,
                    last_offset: batch.header.last_offset(),
                    why: why.clone(),
                };
                self.add_gap(next..malformed.start);
                next = malformed.end;
                self.unreadable.push((malformed, error));
            }
        }
        self.add_gap(next..offsets.end);
        self.offsets.push((offsets, delivery));
    }

    fn add_gap(&mut self, offsets: Range<Offset>) {
        if !offsets.is_empty() {
            self.gaps.push(offsets);
        }
    }
}

impl OpenBatch {
    fn open(bytes: Bytes) -> Result<OpenBatch, String> {
        let header = BatchHeader::check_stored(&bytes).map_err(|error| error.to_string())?;
        Ok(OpenBatch { records: open_records(&header, &bytes), position: header.base_offset, header, bytes })
    }

    fn end(&self) -> Offset {
        Offset(self.header.last_offset().0.saturating_add(1))
    }

    /// Starts again if the batch was read beyond this offset, as for a record that is delivered again.
    fn rewind_to(&mut self, offset: Offset) {
        if offset < self.position && self.position > self.header.base_offset {
            (self.records, self.position) =
                (open_records(&self.header, &self.bytes), self.header.base_offset);
        }
    }

    fn next_below(&mut self, end: Offset) -> Option<RecordView> {
        let records = self.records.as_mut().ok()?;
        match records.next_if(|next| !next.as_ref().is_ok_and(|record| record.offset >= end))? {
            Ok(record) => {
                self.position = Offset(record.offset.0.saturating_add(1));
                Some(record)
            }
            Err(error) => {
                self.records = Err(error.to_string());
                None
            }
        }
    }
}

fn open_records(header: &BatchHeader, bytes: &Bytes) -> Result<Peekable<Records>, String> {
    Records::open(header, bytes).map(Iterator::peekable).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quire_protocol::Timestamp;
    use quire_protocol::batch::{self, BatchBuilder, Compression, Record};
    use quire_protocol::rpc::control::AcquiredRecords;

    use super::*;
    use crate::fixtures::test_partition;

    /// Returns a batch of ten records, whose values are their offsets.
    fn test_batch(base: u64) -> Vec<u8> {
        let mut builder = BatchBuilder::new(Compression::Zstd);
        for offset in base..base + 10 {
            builder.push(&Record::from_value(offset.to_string()), Timestamp(5)).expect("it fits");
        }
        let mut bytes = builder.finish().expect("it is encoded").to_vec();
        batch::stamp(&mut bytes, Offset(base), LeaderEpoch(0));
        bytes
    }

    fn fetched(ranges: &[(u64, u64)], batches: &[Vec<u8>]) -> ShareFetchPartition {
        ShareFetchPartition {
            acquired: ranges
                .iter()
                .map(|&(first, end)| AcquiredRecords { first, end, deliveries: 1, lost: 0 })
                .collect(),
            batch_lengths: batches.iter().map(|batch| batch.len() as u32).collect(),
            keeps_last_batch: true,
            ..ShareFetchPartition::default()
        }
    }

    fn decode(
        decoder: &mut Decoder,
        fetched: &ShareFetchPartition,
        batches: &[Vec<u8>],
    ) -> Result<AcquiredPartition, String> {
        decoder.decode(test_partition(0), &"t".into(), fetched, &mut batches.concat().into())
    }

    fn values(acquired: &AcquiredPartition) -> String {
        acquired.records.iter().filter_map(|(record, _)| record.value_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn kept_batch_serves_later_and_earlier_offsets() {
        let (mut decoder, batches) = (Decoder::default(), [test_batch(0), test_batch(12)]);
        let first = decode(&mut decoder, &fetched(&[(1, 2), (9, 14)], &batches), &batches).expect("intact");
        assert_eq!((values(&first).as_str(), first.gaps), ("1 9 12 13", vec![Offset(10)..Offset(12)]));

        for (range, expected) in [((14, 16), "14 15"), ((13, 14), "13")] {
            let again = ShareFetchPartition { starts_with_kept_batch: true, ..fetched(&[range], &[]) };
            assert_eq!(values(&decode(&mut decoder, &again, &[]).expect("kept")), expected);
        }
    }

    proptest! {
        /// A sealed change stands for a producer's malformed records, and another for damage on the way.
        #[test]
        fn every_acquired_offset_is_accounted_for_once(at in 0usize..200, byte: u8, is_sealed: bool, first in 0u64..12, end in 1u64..14) {
            let mut batch = test_batch(0);
            let at = at % batch.len();
            batch[at] = byte;
            if is_sealed {
                batch::seal(&mut batch);
            }

            let batches = [batch];
            let Ok(acquired) = decode(&mut Decoder::default(), &fetched(&[(first, end)], &batches), &batches) else {
                return Err(TestCaseError::reject("not valid"));
            };
            let others = acquired.gaps.iter().chain(acquired.unreadable.iter().map(|(offsets, _)| offsets));
            let mut offsets: Vec<_> = others.flat_map(|offsets| offsets.start.0..offsets.end.0).collect();
            offsets.extend(acquired.records.iter().map(|(record, _)| record.offset.0));
            offsets.sort_unstable();
            prop_assert_eq!(offsets, Vec::from_iter(first..end));
        }
    }
}

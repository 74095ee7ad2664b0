//! Reads the topic back and checks contents, order, gaps, duplicates and the hash chain.

use std::collections::{BTreeMap, HashMap};

use futures_util::StreamExt;
use quire_client::{Chain, Client, Offset, Position};
use quire_command::failure::Failure;

use super::kafka::consumer::KafkaRecords;
use super::load::layout::Topics;
use super::load::produce::LoadProducer;
use super::payload::{RecordContents, RecordStamp};
use super::report::Verification;

/// The producers' view of what they sent, which the topic is checked against.
#[derive(Debug, Clone, Default)]
pub struct SentRecords {
    producers: Vec<SentState>,
    /// For each partition, the last acknowledged offset and the hash chain up to its batch.
    chains: BTreeMap<u32, (Offset, Chain)>,
}

#[derive(Debug, Clone, Default)]
struct SentState {
    /// One past the last sequence number sent.
    next_sequence: u64,
    /// Unacknowledged sequence numbers. These records may or may not be in the log.
    failed: Vec<u64>,
}

impl SentRecords {
    /// Collects the state of `producers`.
    pub fn of(producers: &[LoadProducer]) -> SentRecords {
        let mut sent = SentRecords::default();
        for producer in producers {
            let outcomes = producer.outcomes();
            let failed = [&outcomes.failed[..], &outcomes.unfinished].concat();
            sent.producers.push(SentState { next_sequence: producer.next_sequence(), failed });
            for (partition, newest) in &outcomes.chains {
                let known = sent.chains.entry(*partition).or_insert(*newest);
                if newest.0 > known.0 {
                    *known = *newest;
                }
            }
        }
        sent
    }
}

#[derive(Debug)]
struct Checker<'a> {
    contents: &'a RecordContents,
    sent: &'a SentRecords,
    /// For each producer, a bitmap of the sequence numbers seen.
    seen: Vec<Vec<u64>>,
    /// The highest sequence number seen, by producer and partition.
    newest: HashMap<(u32, u32), u64>,
    found: Verification,
}

impl<'a> Checker<'a> {
    fn new(contents: &'a RecordContents, sent: &'a SentRecords) -> Checker<'a> {
        let bits = |entry: &SentState| vec![0; entry.next_sequence.div_ceil(64) as usize];
        let seen = sent.producers.iter().map(bits).collect();
        Checker { contents, sent, seen, newest: HashMap::new(), found: Verification::default() }
    }

    /// Checks the next record of a partition.
    fn observe(&mut self, partition: u32, key: Option<&[u8]>, value: &[u8]) {
        self.found.records += 1;
        let known = RecordStamp::decode(value).filter(|stamp| {
            let entry = self.sent.producers.get(stamp.producer as usize);
            entry.is_some_and(|entry| stamp.sequence < entry.next_sequence)
        });
        let Some(stamp) = known.filter(|stamp| self.contents.is_intact(*stamp, key, value)) else {
            self.found.altered += 1;
            return;
        };
        let word = &mut self.seen[stamp.producer as usize][(stamp.sequence / 64) as usize];
        let bit = 1 << (stamp.sequence % 64);
        if *word & bit != 0 {
            self.found.duplicated += 1;
            return;
        }
        *word |= bit;
        let newest = self.newest.entry((stamp.producer, partition)).or_insert(stamp.sequence);
        if stamp.sequence < *newest {
            self.found.reordered += 1;
        }
        *newest = stamp.sequence.max(*newest);
    }

    /// Counts acknowledged records that were not seen as lost.
    fn finish(mut self) -> Verification {
        for (entry, seen) in self.sent.producers.iter().zip(&self.seen) {
            let is_seen = |sequence: u64| seen[(sequence / 64) as usize] & (1 << (sequence % 64)) != 0;
            let unseen = (0..entry.next_sequence).filter(|sequence| !is_seen(*sequence)).count();
            let excused = entry.failed.iter().filter(|sequence| !is_seen(**sequence)).count();
            self.found.lost += (unseen - excused) as u64;
        }
        let Verification { lost, duplicated, reordered, altered, .. } = self.found;
        self.found.is_clean = [lost, duplicated, reordered, altered] == [0; 4];
        self.found
    }
}

/// Reads and checks all topics.
///
/// # Errors
/// If one cannot be read to its end, which includes a checksum or hash chain mismatch.
pub async fn read_back(
    client: &Client,
    topics: &Topics,
    contents: &RecordContents,
    sent: &SentRecords,
) -> Result<Verification, Failure> {
    let mut checker = Checker::new(contents, sent);
    let mut chains = Vec::new();
    for (topic, name) in (0..).zip(topics.names.iter()) {
        let consumer = client.consumer().topic(&**name).from(Position::Beginning).until(Position::End);
        let mut consumer = consumer.build().await?;
        while let Some(record) = consumer.next().await {
            let record = record.map_err(|error| Failure::from(error).context("reading everything back"))?;
            let value = record.value.as_deref().unwrap_or_default();
            checker.observe(topics.lane(topic, record.partition), record.key.as_deref(), value);
        }
        chains.extend(consumer.chains().into_iter().map(|read| (topics.lane(topic, read.partition), read)));
    }
    let mut found = checker.finish();
    for (lane, read) in chains {
        found.chain_links += read.links;
        // A batch that failed for its producer may still have been appended after the last acknowledged one.
        let ends_there = sent.chains.get(&lane).filter(|(offset, _)| offset.0 + 1 == read.next_offset.0);
        found.is_clean &= ends_there.is_none_or(|(_, chain)| read.chain == Some(*chain));
    }
    Ok(found)
}

/// Checks the records of all topics, which were read over Kafka's protocol. That protocol has no hash chain.
///
/// # Errors
/// If a partition cannot be read to its end.
pub async fn check_records(
    mut records: KafkaRecords,
    contents: &RecordContents,
    sent: &SentRecords,
) -> Result<Verification, Failure> {
    let mut checker = Checker::new(contents, sent);
    while let Some(record) = records.next().await {
        let (lane, record) =
            record.map_err(|error| Failure::from(error).context("reading everything back"))?;
        checker.observe(lane, record.key.as_deref(), record.value.as_deref().unwrap_or_default());
    }
    Ok(checker.finish())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::payload::{ContentSettings, Phase, RecordGenerator};
    use super::*;
    use quire_client::{Compression, Record};

    const PRODUCERS: u32 = 2;
    const RECORDS_PER_PRODUCER: u64 = 100;

    fn test_contents() -> Arc<RecordContents> {
        Arc::new(RecordContents::new(&ContentSettings {
            values: None,
            stamps_values: false,
            seed: 1,
            size: "50..90".parse().expect("a size"),
            keys: 5,
            compression: Compression::None,
            batch_bytes: 1024,
            partitions: 2,
        }))
    }

    fn sent_records() -> SentRecords {
        let entry = SentState { next_sequence: RECORDS_PER_PRODUCER, failed: Vec::new() };
        SentRecords { producers: vec![entry; PRODUCERS as usize], chains: BTreeMap::new() }
    }

    /// Returns every record with its partition, in the order that a broker would.
    fn test_records(contents: &Arc<RecordContents>) -> Vec<(u32, Record)> {
        let mut generator = RecordGenerator::new(Arc::clone(contents));
        let all = (0..RECORDS_PER_PRODUCER)
            .flat_map(|sequence| (0..PRODUCERS).map(move |producer| (producer, sequence)));
        all.map(|(producer, sequence)| {
            let stamp = RecordStamp { producer, phase: Phase::Measured, sequence, time_ns: 5 };
            ((sequence % 2) as u32, generator.generate(stamp).0)
        })
        .collect()
    }

    fn check(sent: &SentRecords, change: impl FnOnce(&mut Vec<(u32, Record)>)) -> Verification {
        let contents = test_contents();
        let mut records = test_records(&contents);
        change(&mut records);
        let mut checker = Checker::new(&contents, sent);
        for (partition, record) in &records {
            let value = record.value.as_deref().expect("the record has a value");
            checker.observe(*partition, record.key.as_deref(), value);
        }
        checker.finish()
    }

    fn flip_bit(record: &mut Record, at: usize) {
        let mut value = record.value.take().expect("the record has a value").to_vec();
        value[at] ^= 1;
        record.value = Some(value.into());
    }

    #[test]
    fn complete_log_is_clean() {
        let found = check(&sent_records(), |_| {});
        assert_eq!(found, Verification { records: 200, is_clean: true, ..Verification::default() });
    }

    #[test]
    fn missing_record_is_lost_only_if_acknowledged() {
        let found = check(&sent_records(), |records| drop(records.remove(100)));
        assert_eq!((found.lost, found.records, found.is_clean), (1, 199, false));
        let mut excused = sent_records();
        excused.producers[0].failed = vec![50];
        assert!(check(&excused, |records| drop(records.remove(100))).is_clean);
        assert!(check(&excused, |_| {}).is_clean, "an unacknowledged record may be in the log");
    }

    #[test]
    fn duplicate_is_detected() {
        let found = check(&sent_records(), |records| records.push(records[7].clone()));
        assert_eq!((found.duplicated, found.is_clean), (1, false));
    }

    #[test]
    fn reordering_counts_only_within_a_producer_and_partition() {
        // Records 0 and 4 are producer 0's first two in partition 0. Record 1 has another producer.
        let found = check(&sent_records(), |records| records.swap(0, 4));
        assert_eq!((found.reordered, found.is_clean), (1, false));
        assert!(check(&sent_records(), |records| records.swap(0, 1)).is_clean);
        assert!(check(&sent_records(), |records| records.swap(0, 2)).is_clean, "of two partitions");
    }

    #[test]
    fn an_altered_byte_key_length_or_stamp_is_found() {
        let alter = |change: fn(&mut Record)| check(&sent_records(), |records| change(&mut records[3].1));
        for found in [
            alter(|record| flip_bit(record, 40)),
            alter(|record| flip_bit(record, 8)),
            alter(|record| flip_bit(record, 7)),
            alter(|record| record.key = Some("other".into())),
            alter(|record| {
                record.value = Some(record.value.as_ref().expect("the record has a value").slice(..49))
            }),
            alter(|record| record.value = Some("short".into())),
        ] {
            assert_eq!((found.altered, found.lost, found.is_clean), (1, 1, false), "{found:?}");
        }
    }

    #[test]
    fn record_that_was_never_sent_counts_as_altered() {
        let mut shorter = sent_records();
        shorter.producers[1].next_sequence -= 1;
        assert_eq!(check(&shorter, |_| {}).altered, 1);
        shorter.producers.pop();
        assert_eq!(check(&shorter, |_| {}).altered, 100);
    }
}

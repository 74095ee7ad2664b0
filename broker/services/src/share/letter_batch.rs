//! Builds dead letters as Kafka does. FORMAT.md of the protocol shows one.
//!
//! A record that cannot be read or does not fit gets a letter with only headers, because it must not hold its partition back forever.

use std::sync::Arc;

use bytes::Bytes;
use quire_engine::share::{DueLetters, RejectCause};
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Header, Record, Records};
use quire_protocol::dead_letter::{
    HEADERS, TIMESTAMP_HEADER, TRANSACTIONAL_HEADER, UNVERIFIED_HEADER, is_reserved_header, text_header,
};
use quire_protocol::retry::RetryMark;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Offset, PartitionIndex, Timestamp};

/// The fields that the letters of one batch share.
pub struct LetterBatch {
    pub(super) group: Arc<str>,
    /// Where the group has read the records.
    pub(super) topic: Arc<str>,
    pub(super) partition: PartitionIndex,
    /// The topics that a retry's mark may name.
    pub(super) origins: Vec<String>,
    pub(super) now: Timestamp,
    pub(super) bytes_max: usize,
    pub(super) isolation: IsolationLevel,
    pub(super) takes_copies: bool,
}

/// A record that a group has given up.
pub struct FailedRecord {
    pub offset: Offset,
    pub deliveries: u32,
    pub cause: Arc<str>,
    /// `None` if it was not read.
    pub original: Option<Original>,
}

pub struct Original {
    pub record: Record,
    /// Otherwise the record has only the headers of a retry.
    pub is_whole: bool,
    pub provenance: Provenance,
}

/// Where a letter's copy comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provenance {
    Log,
    /// The log, from a transaction that may have been aborted.
    Transaction,
    /// The request of a worker pool.
    Pool,
}

/// A batch with the letters of the first failed records.
pub struct BuiltLetters {
    pub batch: Bytes,
    pub letters: usize,
    /// The offset of the last of those records.
    pub last: Offset,
}

impl LetterBatch {
    /// Builds as many letters as fit, and at least one. `failed` is not empty.
    pub fn build(&self, failed: impl IntoIterator<Item = FailedRecord>) -> BuiltLetters {
        let mut builder = BatchBuilder::new(Compression::None);
        let mut last = Offset::ZERO;
        for failed in failed {
            let (bare, copy) = self.letters_of(&failed);
            let letter = copy.as_ref().unwrap_or(&bare);
            if builder.encoded_len() + BatchBuilder::record_len_max(letter) > self.bytes_max {
                if builder.is_empty() {
                    return BuiltLetters {
                        batch: self.build_oversized(letter, &bare),
                        letters: 1,
                        last: failed.offset,
                    };
                }
                break;
            }
            builder.push(letter, self.now).expect("the letter fits");
            last = failed.offset;
        }
        BuiltLetters { letters: builder.len(), batch: builder.finish().expect("the letters fit"), last }
    }

    /// As [`LetterBatch::build`], for a share partition. `batches` has the records that were read, in ascending order.
    pub(super) fn build_due(&self, due: &[DueLetters], batches: &[Bytes]) -> BuiltLetters {
        let opened = batches.iter().filter_map(|batch| {
            let header = BatchHeader::parse(batch).ok()?;
            let run = due.get(due.partition_point(|run| run.end <= header.base_offset))?;
            let may_be_aborted = header.is_transactional && self.isolation == IsolationLevel::ReadUncommitted;
            let provenance = if may_be_aborted { Provenance::Transaction } else { Provenance::Log };
            let is_due = run.first <= header.last_offset() && !header.is_control;
            let records = is_due.then(|| Records::open(&header, batch).ok())??;
            Some(records.flatten().map(move |record| (record, provenance)))
        });
        let mut originals = opened.flatten().peekable();

        let offsets = due.iter().flat_map(|run| (run.first.0..run.end.0).map(move |at| (run, Offset(at))));
        self.build(offsets.map(|(run, offset)| {
            while originals.next_if(|(record, _)| record.offset < offset).is_some() {}
            let original =
                originals.next_if(|(record, _)| record.offset == offset).map(|(view, provenance)| {
                    let record = Record {
                        key: view.key,
                        value: view.value,
                        timestamp: Some(view.timestamp),
                        headers: view.headers,
                    };
                    Original { record, is_whole: true, provenance }
                });
            // Kafka's clients send no error, and their programs match on Kafka's texts.
            let cause = run.error.clone().unwrap_or_else(|| match run.cause {
                RejectCause::Member => "Offset rejected by client.".into(),
                RejectCause::DeliveryLimit => "Offset delivery count exceeded the threshold.".into(),
            });
            FailedRecord { offset, deliveries: run.deliveries.into(), cause, original }
        }))
    }

    /// Returns the letter without a copy, and the letter with one if it may have one.
    fn letters_of(&self, failed: &FailedRecord) -> (Record, Option<Record>) {
        // A retry that fails again names the first record, so that any number of retries leave one letter.
        let original = failed.original.as_ref();
        let mark = original
            .and_then(|original| RetryMark::read(&self.topic, self.partition, &original.record.headers));
        let mark = mark.filter(|mark| mark.group == *self.group && self.origins.contains(&mark.topic));
        let (topic, partition, offset) = match &mark {
            Some(mark) => (mark.topic.as_str(), mark.partition, mark.offset),
            None => (&*self.topic, self.partition, failed.offset),
        };

        let has_provenance = |provenance| original.is_some_and(|original| original.provenance == provenance);
        let values: [&dyn ToString; 6] =
            [&topic, &partition.0, &offset.0, &self.group, &failed.deliveries, &failed.cause];
        let mut own =
            Vec::from_iter(has_provenance(Provenance::Pool).then(|| text_header(UNVERIFIED_HEADER, true)));
        own.extend(HEADERS.into_iter().zip(values).map(|(name, value)| text_header(name, value.to_string())));

        let copy = original.filter(|original| original.is_whole && self.takes_copies).map(
            |Original { record, .. }| {
                let mut headers: Vec<Header> = record
                    .headers
                    .iter()
                    .filter(|header| !is_reserved_header(&header.key))
                    .cloned()
                    .collect();
                let timestamp = mark.as_ref().and_then(|mark| mark.timestamp).or(record.timestamp);
                headers.extend(timestamp.map(|timestamp| text_header(TIMESTAMP_HEADER, timestamp.0)));
                headers.extend(own.iter().cloned());
                if has_provenance(Provenance::Transaction) {
                    headers.push(text_header(TRANSACTIONAL_HEADER, true));
                }
                Record { key: record.key.clone(), value: record.value.clone(), timestamp: None, headers }
            },
        );
        // The key goes too, because a key without a value is the copy of a tombstone.
        (Record { headers: own, ..Record::default() }, copy)
    }

    fn build_oversized(&self, letter: &Record, bare: &Record) -> Bytes {
        let encode = |letter: &Record, compression| {
            let mut builder = BatchBuilder::new(compression);
            builder.push(letter, self.now).and_then(|()| builder.finish())
        };
        match encode(letter, Compression::Zstd) {
            Ok(batch) if batch.len() <= self.bytes_max => batch,
            _ => encode(bare, Compression::None).expect("the headers fit any topic"),
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::batch::RecordView;
    use quire_protocol::rng::SplitMix64;

    use super::*;

    fn letters_from(topic: &str, partition: u32) -> LetterBatch {
        LetterBatch {
            group: "g".into(),
            topic: topic.into(),
            partition: PartitionIndex(partition),
            origins: vec!["t".into()],
            now: Timestamp(9),
            bytes_max: 1024,
            isolation: IsolationLevel::ReadUncommitted,
            takes_copies: true,
        }
    }

    /// Builds letters for these runs of a compressed batch. Also returns the offset after their records.
    fn build(letters: &LetterBatch, records: &[Record], runs: &[(u64, u64)]) -> (Vec<RecordView>, u64) {
        let mut originals = BatchBuilder::new(Compression::Gzip);
        records.iter().for_each(|record| originals.push(record, Timestamp(1)).expect("it fits"));
        let run = |&(first, end)| DueLetters {
            first: Offset(first),
            end: Offset(end),
            deliveries: 4,
            cause: RejectCause::Member,
            error: None,
        };

        let built =
            letters.build_due(&Vec::from_iter(runs.iter().map(run)), &[originals.finish().expect("it fits")]);
        assert!(built.batch.len() <= 1024);
        let records = Records::open(&BatchHeader::check(&built.batch).expect("a batch"), &built.batch)
            .expect("records");
        let records = Vec::from_iter(records.map(|record| record.expect("a record")));
        assert_eq!(records.len(), built.letters);
        (records, built.last.0 + 1)
    }

    fn show_headers(letter: &RecordView) -> String {
        let show = |header: &Header| {
            format!("{}={}", header.key, String::from_utf8_lossy(header.value.as_deref().unwrap_or_default()))
        };
        Vec::from_iter(letter.headers.iter().map(show)).join(" ")
    }

    #[test]
    fn letters_have_kafkas_headers_once_and_copy_the_records_that_exist() {
        let record =
            |value| Record::new("k", value).with_header("own", "1").with_header("__dlq.errors.offset", "99");
        let (letters, end) = build(&letters_from("t", 7), &["a", "b", "c"].map(record), &[(0, 1), (2, 4)]);
        assert_eq!(
            Vec::from_iter(letters.iter().map(|it| it.value.clone())),
            [Some("a".into()), Some("c".into()), None]
        );
        assert_eq!((letters[1].timestamp, end), (Timestamp(9), 4));
        assert_eq!(
            show_headers(&letters[1]),
            "own=1 quire.dead.timestamp=1 __dlq.errors.topic=t __dlq.errors.partition=7 __dlq.errors.offset=2 __dlq.errors.group=g \
             __dlq.errors.delivery.count=4 __dlq.errors.message=Offset rejected by client."
        );
    }

    #[test]
    fn the_letter_of_a_retry_names_the_first_record() {
        let mark = |group: &str, topic: &str| RetryMark {
            group: group.into(),
            topic: topic.into(),
            partition: PartitionIndex(7),
            offset: Offset(55),
            timestamp: Some(Timestamp(3)),
            is_exclusive: true,
        };
        let headers = |letters: &LetterBatch, mark: RetryMark| {
            let retry = Record { headers: mark.headers(), ..Record::new("k", "v") };
            show_headers(&build(letters, &[retry], &[(0, 1)]).0[0])
        };
        let first = "__dlq.errors.topic=t __dlq.errors.partition=7 __dlq.errors.offset=55 ";
        let retries = || letters_from("dlq.g.retries", 0);

        for letters in [retries(), letters_from("t", 7)] {
            assert!(
                headers(&letters, mark("g", "t")).starts_with(&format!("quire.dead.timestamp=3 {first}"))
            );
        }
        assert!(
            headers(&LetterBatch { takes_copies: false, ..retries() }, mark("g", "t")).starts_with(first)
        );
        assert!(headers(&letters_from("t", 7), mark("other", "t")).contains("offset=0 "));
        assert!(headers(&retries(), mark("g", "unlisted")).contains("topic=dlq.g.retries "));
    }

    #[test]
    fn an_oversized_record_is_compressed_or_left_out_of_its_letter() {
        let mut random = SplitMix64::new(1);
        let values =
            ["a".into(), vec![0; 5000].into(), (0..1000).map(|_| random.below(256) as u8).collect::<Bytes>()];
        let records = values.clone().map(|value| Record::new("k", value));
        for (first, value) in (0..).zip([Some(&values[0]), Some(&values[1]), None]) {
            let (letters, end) = build(&letters_from("t", 7), &records, &[(first, 4)]);
            assert_eq!((letters.len(), end), (1, first + 1));
            assert_eq!((letters[0].key.is_some(), letters[0].value.as_ref()), (value.is_some(), value));
        }
    }
}

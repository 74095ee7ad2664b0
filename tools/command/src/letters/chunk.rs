//! Decides which steps form the next transaction, and which progress it commits. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_client::{ConsumedRecord, Offset, PartitionIndex, Record, TopicDescription};
use quire_protocol::sent_letters::SentLetters;
use quire_protocol::{CollectBTree, limits};

use super::tally::{Evidence, Origin};

/// An open transaction holds back the readers of its partitions, so it takes at most this many letters.
pub(super) const STEPS_MAX: usize = 4000;
/// A transaction ends with the record that reaches this size.
pub(super) const BYTES_MAX: usize = 4 * 1024 * 1024;
/// More than the encoding of a batch with one record adds to its content.
const RECORD_OVERHEAD_BYTES: usize = 128;
const HEADER_OVERHEAD_BYTES: usize = 10;

/// A record to produce.
#[derive(Debug, Clone)]
pub(super) struct Write {
    pub topic: Arc<str>,
    pub partition: PartitionIndex,
    pub record: Record,
    pub bytes: usize,
    /// Whether the record may fit into its topic only if it is compressed.
    is_large: bool,
}

/// An outstanding letter that the run moves beyond.
#[derive(Debug, Clone)]
pub(super) struct Step {
    pub partition: PartitionIndex,
    pub offset: Offset,
    /// The letter as it would be appended again.
    pub letter: Write,
    pub outcome: Outcome,
}

#[derive(Debug, Clone)]
pub(super) enum Outcome {
    Retry {
        retry: Write,
        origin: Origin,
        evidence: Evidence,
    },
    GiveUp,
    /// The letter stays outstanding, at the end of its partition.
    PassOver,
}

/// Returns the size of the largest batch that a topic takes.
pub(super) fn size_limit(topic: &TopicDescription) -> usize {
    topic
        .config
        .get("max.message.bytes")
        .and_then(|bytes| bytes.parse().ok())
        .unwrap_or(limits::BATCH_BYTES_MAX)
}

impl Write {
    pub(super) fn new(topic: Arc<str>, partition: PartitionIndex, record: Record, bytes_max: usize) -> Write {
        let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
        let headers = record
            .headers
            .iter()
            .map(|header| header.key.len() + length(&header.value) + HEADER_OVERHEAD_BYTES);
        let bytes =
            RECORD_OVERHEAD_BYTES + length(&record.key) + length(&record.value) + headers.sum::<usize>();
        Write { topic, partition, record, bytes, is_large: bytes > bytes_max }
    }
}

impl Step {
    /// Passes a letter over. `bytes_max` is the limit of its topic.
    pub(super) fn passing(letter: ConsumedRecord, bytes_max: usize) -> Step {
        let (topic, partition, offset) = (Arc::clone(&letter.topic), letter.partition, letter.offset);
        let letter = Write::new(topic, partition, letter.into(), bytes_max);
        Step { partition, offset, letter, outcome: Outcome::PassOver }
    }

    pub(super) fn is_passing(&self) -> bool {
        matches!(self.outcome, Outcome::PassOver)
    }

    pub(super) fn retry(&self) -> Option<&Write> {
        if let Outcome::Retry { retry, .. } = &self.outcome { Some(retry) } else { None }
    }

    pub(super) fn write(&self) -> Option<&Write> {
        if self.is_passing() { Some(&self.letter) } else { self.retry() }
    }

    /// Returns the memory that the step needs.
    pub(super) fn bytes(&self) -> usize {
        self.letter.bytes.max(self.retry().map_or(0, |retry| retry.bytes))
    }
}

/// Returns how many of these steps the next transaction takes. It passes letters over only on the way to one that it finishes, which
/// is among the steps, or `follows` them.
///
/// The rejection of a large record aborts its transaction. So nothing is written before such a record: it has no other retry with it,
/// and retries are written before the letters that are passed over.
pub(super) fn length(steps: &[Step], steps_max: usize, follows: bool) -> usize {
    let needed = if follows {
        steps.len()
    } else {
        steps.iter().rposition(|it| !it.is_passing()).map_or(0, |at| at + 1)
    };

    let (mut bytes, mut has_retry) = (0, false);
    for (index, step) in steps.iter().enumerate().take(needed) {
        if index >= steps_max || bytes >= BYTES_MAX {
            return index;
        }
        if step.write().is_some_and(|write| write.is_large) {
            let is_written_first = index == 0 || (!has_retry && !step.is_passing());
            return if is_written_first { index + 1 } else { index };
        }
        bytes += step.bytes();
        has_retry |= step.retry().is_some();
    }
    needed
}

/// Returns the progress after these steps, for each partition of the dead-letter topic that they change.
pub(super) fn progress_after(
    steps: &[Step],
    topic: &str,
    finished: impl Fn(PartitionIndex) -> SentLetters,
) -> BTreeMap<PartitionIndex, SentLetters> {
    let mut passed = BTreeMap::<_, (Offset, u64)>::new();
    for step in steps {
        let (end, letters) = passed.entry(step.partition).or_default();
        assert!(step.offset >= *end, "the steps of a partition ascend");
        (*end, *letters) = (Offset(step.offset.0 + 1), *letters + 1);
    }
    let writes = steps.iter().filter_map(Step::write);
    let marked: BTreeSet<_> =
        writes.filter(|write| *write.topic == *topic).map(|write| write.partition).collect_set();

    let mut progress =
        passed.keys().chain(&marked).map(|partition| (*partition, finished(*partition))).collect_map();
    for (partition, sent) in &mut progress {
        if let Some((end, letters)) = passed.get(partition) {
            sent.finish_before(*end, *letters);
        }
        if marked.contains(partition) {
            sent.add_marker();
        }
    }
    progress
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a step: `p` passes a letter over, `r` retries it, and `g` gives it up. A capital has a large record.
    fn steps(kinds: &str) -> Vec<Step> {
        let step = |(offset, kind): (usize, char)| {
            let bytes_max = if kind.is_uppercase() { 0 } else { usize::MAX };
            let write =
                |topic: &str| Write::new(topic.into(), PartitionIndex(0), Record::from_value("v"), bytes_max);
            let outcome = match kind.to_ascii_lowercase() {
                'p' => Outcome::PassOver,
                'g' => Outcome::GiveUp,
                _ => Outcome::Retry {
                    retry: write("orders"),
                    origin: ("orders".into(), 0),
                    evidence: Evidence::Sufficient,
                },
            };
            Step {
                partition: PartitionIndex(0),
                offset: Offset(offset as u64),
                letter: write("dead"),
                outcome,
            }
        };
        kinds.chars().enumerate().map(step).collect()
    }

    #[test]
    fn letters_are_passed_over_only_before_one_that_is_finished() {
        assert_eq!(["ppp", "prpgpp", ""].map(|kinds| length(&steps(kinds), 9, false)), [0, 4, 0]);
        assert_eq!([length(&steps("ppp"), 9, true), length(&steps("pppr"), 2, false)], [3, 2]);
    }

    #[test]
    fn a_large_record_is_the_first_write_of_its_transaction() {
        assert_eq!(
            ["Rr", "ppRr", "rRr", "Pr", "pPr", "Gr"].map(|kinds| length(&steps(kinds), 9, false)),
            [1, 3, 1, 1, 1, 2]
        );
    }

    #[test]
    fn only_a_transaction_that_appends_letters_counts_a_marker() {
        let commit = |kinds| {
            let sent = &progress_after(&steps(kinds), "dead", |_| SentLetters::default())[&PartitionIndex(0)];
            (sent.next_offset().0, sent.metadata())
        };
        assert_eq!([commit("rg"), commit("prpr")], [(2, "sent".to_owned()), (4, "sent gaps=1".to_owned())]);
    }
}

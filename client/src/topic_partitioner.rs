//! Finds the hash by which a topic's producers choose partitions, from the newest keys in its logs.

use std::time::Duration;

use quire_protocol::PartitionIndex;
use quire_protocol::key_hash::{KeyHash, KeyHashCounts};
use quire_protocol::transaction::IsolationLevel;

use crate::client::Client;
use crate::error::Error;
use crate::offsets::{self, Lookup, RetryLimits};
use crate::position::Position;

/// The first round asks so many partitions, and each further round eight times as many.
const FIRST_ROUND_PARTITIONS: usize = 16;
/// No further round follows once so many keys were checked.
const KEYS_WANTED: u32 = 64;
/// Fewer keys fit some smaller partition count by chance.
const GROWTH_KEYS_MIN: u32 = 8;
const RETRY_LIMITS: RetryLimits =
    RetryLimits { time_max: Duration::from_secs(30), partial_after: Some(Duration::from_secs(2)) };

/// The partitioner of a topic's producers, judged by its newest keys. Returned by [`Client::topic_partitioner`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicPartitioner {
    partitions: u32,
    counts: KeyHashCounts,
    /// Whether every partition that was asked has responded.
    is_complete: bool,
}

impl Client {
    /// Asks the topic's leaders which hash fits the newest keys. It needs any permission on the topic, and reads no record.
    ///
    /// # Errors
    /// If the topic does not exist, or none of its leaders responds within 30 s.
    pub async fn topic_partitioner(&self, topic: &str) -> Result<TopicPartitioner, Error> {
        let partitions = offsets::current_topic(self, topic, RETRY_LIMITS.time_max).await?.partitions();
        let mut found = TopicPartitioner { partitions, counts: KeyHashCounts::default(), is_complete: true };
        if partitions == 1 {
            return Ok(found);
        }

        let lookup = Lookup { with_key_hashes: true, ..Position::Beginning.into() };
        let mut unasked = (0..partitions).map(|partition| (PartitionIndex(partition), lookup));
        let mut round = FIRST_ROUND_PARTITIONS;
        while found.counts.keys < KEYS_WANTED && unasked.len() > 0 {
            let asked = Vec::from_iter(unasked.by_ref().take(round));
            let isolation = IsolationLevel::ReadUncommitted;
            let (known, answers) =
                offsets::list_with_warnings(RETRY_LIMITS, self, topic, &asked, isolation).await?;
            let has_response = found.counts.keys > 0 || answers.iter().any(Result::is_ok);
            for answer in answers {
                match answer.map(|answer| answer.details.key_hashes) {
                    Ok(Some(counts)) => found.counts.add(&counts),
                    Err(error) if !has_response => return Err(error.into_error(&known)),
                    Ok(None) | Err(_) => found.is_complete = false,
                }
            }
            round *= 8;
        }
        Ok(found)
    }
}

impl TopicPartitioner {
    /// Returns the topic's partition count.
    pub fn partitions(&self) -> u32 {
        self.partitions
    }

    /// Returns whether the result rests on keys. It does not in a topic with one partition, or whose newest records have no keys.
    pub fn has_keys(&self) -> bool {
        self.counts.keys > 0
    }

    /// Returns the hash for a new record: [`KeyHash::Murmur2`] if nothing speaks against it. Returns `None` if no hash fits nine of ten
    /// keys, as with a custom partitioner, or with producers that use different ones. A single stray key is always tolerated.
    pub fn hash(&self) -> Option<KeyHash> {
        let KeyHashCounts { keys, fitting, fitting_after_growth } = self.counts;
        let best = |fitting: [u32; 3]| {
            // Of equal maxima, `max_by_key` returns the last.
            let (hash, count) =
                KeyHash::ALL.into_iter().zip(fitting).rev().max_by_key(|(_, count)| *count)?;
            (keys.saturating_sub(count) <= (keys / 10).max(1)).then_some(hash)
        };
        let after_growth =
            best(fitting_after_growth).filter(|hash| *hash == KeyHash::Murmur2 || keys >= GROWTH_KEYS_MIN);
        best(fitting).or(after_growth)
    }

    /// Returns the partitions that can have records of this key, in ascending order. Those are all, unless a hash fits every checked key.
    pub fn partitions_of(&self, key: &[u8]) -> Vec<PartitionIndex> {
        let fitting =
            KeyHash::ALL.into_iter().zip(self.counts.fitting).filter(|(_, count)| *count == self.counts.keys);
        let mut partitions = Vec::from_iter(fitting.map(|(hash, _)| hash.partition(key, self.partitions)));
        if partitions.is_empty() || (!self.is_complete && !self.has_keys()) {
            return (0..self.partitions).map(PartitionIndex).collect();
        }
        partitions.sort();
        partitions.dedup();
        partitions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result for 300 keys that `place` has put into a topic which now has `partitions` partitions.
    fn found_with(partitions: u32, place: impl Fn(usize, &[u8]) -> PartitionIndex) -> TopicPartitioner {
        let keys = Vec::from_iter((0..300).map(|number| format!("key-{number}")));
        let mut counts = KeyHashCounts::default();
        for partition in (0..partitions).map(PartitionIndex) {
            let own =
                keys.iter().enumerate().filter(|(number, key)| place(*number, key.as_bytes()) == partition);
            counts.add(&KeyHashCounts::of(&Vec::from_iter(own.map(|(_, key)| key)), partition, partitions));
        }
        TopicPartitioner { partitions, counts, is_complete: true }
    }

    #[test]
    fn each_hash_is_found_also_after_partitions_were_added() {
        for hash in KeyHash::ALL {
            let found = found_with(6, |_, key| hash.partition(key, 6));
            assert_eq!(
                (found.hash(), found.partitions_of(b"k")),
                (Some(hash), vec![hash.partition(b"k", 6)])
            );

            let grown = found_with(10, |_, key| hash.partition(key, 6));
            assert_eq!((grown.hash(), grown.partitions_of(b"k").len()), (Some(hash), 10));
        }
    }

    #[test]
    fn a_stray_key_keeps_the_hash_for_writes_and_makes_reads_look_everywhere() {
        let found =
            found_with(6, |number, key| KeyHash::Crc32.partition(if number < 9 { b"stray" } else { key }, 6));
        assert_eq!((found.hash(), found.partitions_of(b"k").len()), (Some(KeyHash::Crc32), 6));
    }

    #[test]
    fn mixed_producers_have_no_hash() {
        assert_eq!(found_with(6, |number, key| KeyHash::ALL[number % 2].partition(key, 6)).hash(), None);
        assert_eq!(found_with(6, |_, _| PartitionIndex(99)).hash(), Some(KeyHash::Murmur2), "it has no key");
    }
}

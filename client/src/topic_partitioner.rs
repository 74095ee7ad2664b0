//! Finds the hash by which a topic's producers choose partitions, from the newest keys in its logs.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use quire_protocol::PartitionIndex;
use quire_protocol::key_hash::{KeyHash, KeyHashCounts};
use quire_protocol::sync::lock;
use quire_protocol::transaction::IsolationLevel;

use crate::client::Client;
use crate::error::Error;
use crate::metadata::{KeySample, TopicMetadata};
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

/// A hash is clear once the chance that it fits the checked keys by accident is about one in two to this power.
const EVIDENCE_BITS_MIN: u32 = 16;
/// How long a sample is cached. Only a change of the topic's producers makes one with enough keys wrong.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(60);
/// An outdated sample with few keys costs reads of more partitions.
const SMALL_SAMPLE_AGE_MAX: Duration = Duration::from_secs(2);
/// How long a read or an append waits for a sample.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The partitioner of a topic's producers, judged by its newest keys. Returned by [`Client::topic_partitioner`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicPartitioner {
    partitions: u32,
    sample: KeySample,
}

impl Client {
    /// Asks the topic's leaders which hash fits the newest keys. It needs any permission on the topic, and reads no record.
    ///
    /// # Errors
    /// If the topic does not exist, or none of its leaders responds within 30 s.
    pub async fn topic_partitioner(&self, topic: &str) -> Result<TopicPartitioner, Error> {
        let partitions = offsets::current_topic(self, topic, RETRY_LIMITS.time_max).await?.partitions();
        Ok(TopicPartitioner { partitions, sample: self.sample_keys(topic, partitions, RETRY_LIMITS).await? })
    }

    /// As [`Client::topic_partitioner`], from the cache. If no leader has responded yet, a key can be in any partition.
    ///
    /// A cached sample does not hide the keys that the same producers have written since: their hash fits every sample, even an empty one.
    pub(crate) async fn cached_partitioner(&self, topic: &TopicMetadata) -> TopicPartitioner {
        let partitions = topic.partitions();
        let request = async {
            let once = RetryLimits { time_max: Duration::ZERO, partial_after: None };
            let sampled = Box::pin(self.sample_keys(&topic.name, partitions, once));
            tokio::time::timeout(SAMPLE_TIMEOUT, sampled).await.ok().and_then(Result::ok).unwrap_or_default()
        };
        let Some(cached) = topic.key_sample.get() else {
            let first = async || Mutex::new((request.await, Instant::now()));
            return TopicPartitioner {
                partitions,
                sample: lock(topic.key_sample.get_or_init(first).await).0,
            };
        };

        // One caller renews the sample, and the others use the old one meanwhile.
        let known = {
            let (sample, requested_at) = &mut *lock(cached);
            let known = TopicPartitioner { partitions, sample: *sample };
            let age_max = if known.has_enough_keys() { SAMPLE_AGE_MAX } else { SMALL_SAMPLE_AGE_MAX };
            if requested_at.elapsed() < age_max {
                return known;
            }
            *requested_at = Instant::now();
            known
        };
        let renewed = TopicPartitioner { partitions, sample: request.await };
        if !renewed.sample.is_complete && !renewed.has_keys() {
            return known;
        }
        lock(cached).0 = renewed.sample;
        renewed
    }

    async fn sample_keys(
        &self,
        topic: &str,
        partitions: u32,
        limits: RetryLimits,
    ) -> Result<KeySample, Error> {
        let mut found = KeySample { counts: KeyHashCounts::default(), is_complete: true };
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
                offsets::list_with_warnings(limits, self, topic, &asked, isolation).await?;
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
        self.sample.counts.keys > 0
    }

    /// Returns the hash for a new record: [`KeyHash::Murmur2`] if nothing speaks against it. Returns `None` if no hash fits nine of ten
    /// keys, as with a custom partitioner, or with producers that use different ones. A single stray key is always tolerated.
    pub fn hash(&self) -> Option<KeyHash> {
        let KeyHashCounts { keys, fitting, fitting_after_growth } = self.sample.counts;
        let after_growth = self
            .best_hash(fitting_after_growth)
            .filter(|hash| *hash == KeyHash::Murmur2 || keys >= GROWTH_KEYS_MIN);
        self.best_hash(fitting).or(after_growth)
    }

    /// Returns the partitions that can have records of this key, in ascending order. Those are all, unless a hash fits every checked key.
    pub fn partitions_of(&self, key: &[u8]) -> Vec<PartitionIndex> {
        let mut partitions =
            Vec::from_iter(self.hashes_of_all_keys().map(|hash| hash.partition(key, self.partitions)));
        if partitions.is_empty() || (!self.sample.is_complete && !self.has_keys()) {
            return (0..self.partitions).map(PartitionIndex).collect();
        }
        partitions.sort();
        partitions.dedup();
        partitions
    }

    /// Returns whether the keys are too many to fit a hash by chance.
    pub(crate) fn has_enough_keys(&self) -> bool {
        self.sample.counts.keys.saturating_mul(self.partitions.ilog2()) >= EVIDENCE_BITS_MIN
    }

    /// As [`TopicPartitioner::hash`], but `None` if the hash may fit by chance. An earlier partition count is no evidence, because
    /// every hash explains the keys of partition 0 with a count of one.
    pub(crate) fn clear_hash(&self) -> Option<KeyHash> {
        if self.has_enough_keys() { self.best_hash(self.sample.counts.fitting) } else { None }
    }

    /// Returns whether a hash that fits the topic puts the key into this partition.
    pub(crate) fn explains(&self, key: &[u8], partition: PartitionIndex) -> bool {
        self.hashes_of_all_keys()
            .chain(self.hash())
            .any(|hash| hash.partition(key, self.partitions) == partition)
    }

    /// Returns the hash with the highest count, if that is nine of ten keys.
    fn best_hash(&self, fitting: [u32; 3]) -> Option<KeyHash> {
        let keys = self.sample.counts.keys;
        // Of equal maxima, `max_by_key` returns the last.
        let (hash, count) = KeyHash::ALL.into_iter().zip(fitting).rev().max_by_key(|(_, count)| *count)?;
        (keys.saturating_sub(count) <= (keys / 10).max(1)).then_some(hash)
    }

    fn hashes_of_all_keys(&self) -> impl Iterator<Item = KeyHash> {
        let KeyHashCounts { keys, fitting, .. } = self.sample.counts;
        KeyHash::ALL.into_iter().zip(fitting).filter(move |(_, count)| *count == keys).map(|(hash, _)| hash)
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
        TopicPartitioner { partitions, sample: KeySample { counts, is_complete: true } }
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

    /// A custom partitioner's first keys can fit a hash, and its next conditional append must not be refused for that.
    #[test]
    fn a_few_keys_make_no_hash_clear() {
        let first =
            |count| {
                found_with(4, |number, key| {
                    if number < count { KeyHash::Crc32.partition(key, 4) } else { PartitionIndex(99) }
                })
            };
        assert_eq!([7, 8].map(|count| first(count).clear_hash()), [None, Some(KeyHash::Crc32)]);
    }

    #[test]
    fn mixed_producers_have_no_hash() {
        assert_eq!(found_with(6, |number, key| KeyHash::ALL[number % 2].partition(key, 6)).hash(), None);
        assert_eq!(found_with(6, |_, _| PartitionIndex(99)).hash(), Some(KeyHash::Murmur2), "it has no key");
    }
}

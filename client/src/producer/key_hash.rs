//! Chooses the hash for a topic's keys. A producer chooses once, before its first keyed record: a later change would reorder keys.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quire_protocol::TopicId;
use quire_protocol::key_hash::KeyHash;
use quire_protocol::sync::lock;
use tokio::time::timeout;

use super::admission::Backpressure;
use super::{Partitioner, ProducerInner};
use crate::error::Error;
use crate::metadata::TopicMetadata;

/// How long a record waits for the brokers' facts. The producer then chooses by its cached metadata.
const PREPARE_TIME_MAX: Duration = Duration::from_secs(5);
/// The same, for a call that refuses to wait in an outage.
const QUICK_PREPARE_TIME_MAX: Duration = Duration::from_secs(1);

/// A producer's choices, by topic name.
#[derive(Debug, Default)]
pub(super) struct ChosenHashes(Mutex<HashMap<Arc<str>, Arc<ChosenHash>>>);

/// A producer's choice for one topic.
#[derive(Debug)]
pub(super) struct ChosenHash {
    topic: TopicId,
    hash: OnceLock<KeyHash>,
    /// The lock is fair, so the records that wait for the choice keep their order.
    turn: tokio::sync::Mutex<()>,
}

impl ChosenHashes {
    pub(super) fn of(&self, topic: &TopicMetadata) -> Arc<ChosenHash> {
        let mut all = lock(&self.0);
        if let Some(known) = all.get(&topic.name).filter(|known| known.topic == topic.id) {
            return Arc::clone(known);
        }
        let new = Arc::new(ChosenHash { topic: topic.id, hash: OnceLock::new(), turn: Default::default() });
        all.insert(Arc::clone(&topic.name), Arc::clone(&new));
        new
    }

    pub(super) fn forget(&self, name: &str) {
        lock(&self.0).remove(name);
    }
}

impl ChosenHash {
    /// Returns `None` until [`ProducerInner::choose_hash`] has chosen. A topic with one partition needs no choice.
    #[inline]
    pub(super) fn get(&self, topic: &TopicMetadata) -> Option<KeyHash> {
        self.hash.get().copied().or((topic.partitions() == 1).then_some(KeyHash::Murmur2))
    }
}

impl ProducerInner {
    /// Returns the hash of [`Partitioner::KeyHash`] for this topic, or the one that [`Partitioner::Hash`] names.
    pub(super) async fn choose_hash(
        &self,
        chosen: &ChosenHash,
        topic: &TopicMetadata,
        backpressure: Backpressure,
    ) -> KeyHash {
        if let Some(hash) = chosen.get(topic) {
            return hash;
        }

        let _turn = chosen.turn.lock().await;
        if let Some(hash) = chosen.get(topic) {
            return hash;
        }
        let found = Box::pin(self.find_hash(topic, backpressure)).await;
        if found.is_none() {
            tracing::warn!(
                topic = %topic.name,
                "the topic's keys do not decide a partitioner, so this producer uses murmur2; if its other producers use another one, \
                 set the topic's key.partitioner"
            );
        }
        *chosen.hash.get_or_init(|| found.unwrap_or_default())
    }

    /// As [`ProducerInner::choose_hash`], but first waits for the brokers' check of the topic's older records.
    pub(super) async fn choose_checked_hash(&self, topic: &TopicMetadata) -> Result<KeyHash, Error> {
        let chosen = self.hashes.of(topic);
        let follows_topic = matches!(self.options.partitioner, Partitioner::KeyHash);
        if follows_topic
            && chosen.get(topic).is_none()
            && topic.partitioner.hash().is_none()
            && let Some(hash) = Box::pin(self.client.topic_partitioner(&topic.name)).await?.hash()
        {
            let _turn = chosen.turn.lock().await;
            chosen.hash.get_or_init(|| hash);
        }
        Ok(self.choose_hash(&chosen, topic, Backpressure::Wait).await)
    }

    async fn find_hash(&self, topic: &TopicMetadata, backpressure: Backpressure) -> Option<KeyHash> {
        let named = match self.options.partitioner {
            Partitioner::KeyHash => topic.partitioner.configured_hash(),
            Partitioner::Hash(hash) => Some(hash),
            Partitioner::RoundRobin | Partitioner::Custom(_) => return Some(KeyHash::default()),
        };

        // The cached metadata may be older than another producer's first keys.
        let mut prepared = None;
        if topic.partitioner.has_several_hashes() && self.client.outage().is_none() {
            let time_max =
                if backpressure == Backpressure::Wait { PREPARE_TIME_MAX } else { QUICK_PREPARE_TIME_MAX };
            let request = self.client.prepare_keys(topic, Some(named.unwrap_or_default()), named.is_none());
            prepared = timeout(time_max, request).await.ok().flatten();
        }

        let found = prepared.as_ref().unwrap_or(&topic.partitioner);
        named.or(found.hash())
    }
}

//! The stored facts about a topic's keys. They need [`Feature::KeyLayouts`](super::features::Feature).

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_protocol::key_hash::{KeyHash, KeyHashes};
use quire_protocol::key_layout::KeyLayout;
use quire_protocol::rpc::metadata as stored;
use quire_protocol::topic_config::KEY_PARTITIONER;
use quire_protocol::{CollectBTree, PartitionIndex, Timestamp, is_internal_topic};

use super::Topic;
use super::codec::{Codec, Decoded};

/// Where a topic's keys are. While a topic has these facts, its leaders check every new record. A mirror has only the earlier counts, and
/// all its partitions are unscanned.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicKeys {
    /// The layout of the records that were checked.
    pub layout: KeyLayout,
    /// The partitions whose older records are not checked yet.
    pub unscanned: BTreeSet<PartitionIndex>,
    /// The hash of the producer that is about to write the first key.
    pub named: Option<KeyHash>,
    /// When a single hash was left.
    pub decided_at: Option<Timestamp>,
    /// The hash that had long been the only one when a key broke it: two producers disagree.
    pub broken: Option<KeyHash>,
    /// The hashes that have left the set, and on which a broker with older metadata may still rely. No record breaks them meanwhile.
    pub retiring: KeyHashes,
}

impl Topic {
    /// Returns the layout of all the topic's keys, once it is known.
    pub fn key_layout(&self) -> Option<&KeyLayout> {
        self.keys.as_ref().filter(|keys| keys.unscanned.is_empty()).map(|keys| &keys.layout)
    }

    /// Returns the partition counts before the present one, as far as they are known.
    pub fn earlier_counts(&self) -> &[u32] {
        self.keys.as_ref().map_or(&[], |keys| &keys.layout.earlier_counts)
    }

    /// Keeps only the earlier counts, because leaders do not check the records that a mirror copies.
    pub(super) fn forget_checked_keys(&mut self) {
        if self.keys.is_some() {
            self.keys = Some(Arc::new(TopicKeys::before_scan(self, self.earlier_counts())));
        }
    }

    /// Whether leaders can check the topic's keys. They check no record of an internal topic, and none that a mirror copies.
    pub fn may_have_key_layout(&self) -> bool {
        !is_internal_topic(&self.name) && self.active_mirror().is_none()
    }

    /// Returns the hash that the setting `key.partitioner` names.
    pub fn configured_key_hash(&self) -> Option<KeyHash> {
        let name = self.notes.inert.get(KEY_PARTITIONER)?;
        KeyHash::ALL.into_iter().find(|hash| hash.name().eq_ignore_ascii_case(name.trim()))
    }
}

impl TopicKeys {
    /// Returns the facts of a topic none of whose records is checked. `counts` may come from another cluster, so they are filtered.
    pub(crate) fn before_scan(topic: &Topic, counts: &[u32]) -> TopicKeys {
        let possible = 1..topic.partitions.len() as u32;
        let counts = counts.iter().copied().filter(|count| possible.contains(count)).collect_set();
        TopicKeys {
            layout: KeyLayout { earlier_counts: counts.into_iter().collect(), ..KeyLayout::default() },
            unscanned: topic.partitions.iter().map(|partition| partition.index).collect_set(),
            ..TopicKeys::default()
        }
    }
}

impl Codec<stored::TopicKeys> for TopicKeys {
    fn to_proto(&self) -> stored::TopicKeys {
        let bits = |hash: Option<KeyHash>| hash.map_or(0, |hash| KeyHashes::from(hash).bits());
        stored::TopicKeys {
            hashes: self.layout.hashes.bits(),
            has_keys: self.layout.has_keys,
            earlier_counts: self.layout.earlier_counts.to_vec(),
            unscanned: self.unscanned.to_proto(),
            named: bits(self.named),
            decided_at: self.decided_at.to_proto(),
            broken: bits(self.broken),
            retiring: self.retiring.bits(),
        }
    }

    fn from_proto(keys: stored::TopicKeys) -> Decoded<TopicKeys> {
        let earlier_counts = keys.earlier_counts.into_iter().filter(|count| *count > 0).collect();
        Ok(TopicKeys {
            layout: KeyLayout {
                hashes: KeyHashes::from_bits(keys.hashes),
                has_keys: keys.has_keys,
                earlier_counts,
            },
            unscanned: Codec::from_proto(keys.unscanned)?,
            named: KeyHashes::from_bits(keys.named).only(),
            decided_at: keys.decided_at.map(Timestamp),
            broken: KeyHashes::from_bits(keys.broken).only(),
            retiring: KeyHashes::from_bits(keys.retiring),
        })
    }
}

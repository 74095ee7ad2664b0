//! Decides the facts about a topic's keys from the reports of its leaders.
//!
//! A new topic has the facts from its creation. Any other topic gets them from a scan:
//!
//! ```text
//!            BeginScan                              each partition was scanned, or no hash is left
//!  unknown ────────────► leaders check new records ───────────────────────────────────────────────► known
//! ```
//!
//! A mirror and a restored topic start in the middle, with the earlier partition counts of their source.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_protocol::key_hash::{KeyHash, KeyHashes};
use quire_protocol::rpc::controller as sent;
use quire_protocol::rpc::controller::keys_request::Report;
use quire_protocol::{PartitionIndex, Timestamp, TopicId, is_internal_topic};

use crate::controller::image::codec::{Codec, Decoded, message_codec, oneof_codec};
use crate::controller::image::keys::TopicKeys;
use crate::controller::image::records::DecodeError;
use crate::controller::{Feature, Image, Record};

/// A hash that has been the only one for this long is that of a producer. The keys of a custom partitioner fit a hash only briefly.
const SETTLED_AFTER_MS: i64 = 5 * 60 * 1000;

/// A report about the keys of one topic. It can be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeysRequest {
    pub id: TopicId,
    pub report: KeysReport,
}

/// A broker's report about a topic's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeysReport {
    /// The topic has no facts, and a leader is ready to scan its records.
    BeginScan,
    /// A producer is about to place keys with this hash.
    Named(KeyHash),
    /// A leader has checked records.
    Found(FoundKeys),
    /// No broker relies on these hashes any more.
    Retired(KeyHashes),
    /// A mirror's source has had these partition counts.
    SourceCounts(Vec<u32>),
}

/// The result of a leader's check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundKeys {
    /// The partition count that the leader knew. The report is void if the topic has grown, because producers may know the new count.
    pub partitions: u32,
    /// The hashes that fit the records.
    pub hashes: KeyHashes,
    /// Whether any of the records has a key.
    pub has_keys: bool,
    /// The partitions whose older records are all checked now.
    pub scanned: BTreeSet<PartitionIndex>,
    /// Brokers place dead letters without regard to their keys, so these show no disagreement of producers.
    pub are_dead_letters: bool,
}

/// Returns the record that gives a new, empty topic its facts.
pub(super) fn of_new_topic(image: &Image, id: TopicId, name: &str) -> Option<Record> {
    let is_checked = image.supports(Feature::KeyLayouts) && !is_internal_topic(name);
    let cluster_id = image.cluster_id.clone()?;
    is_checked.then(|| Record::TopicKeysChanged { cluster_id, id, keys: Arc::default() })
}

/// Returns no record if the report changes nothing.
pub fn decide(image: &Image, now: Timestamp, request: &KeysRequest) -> Option<Record> {
    let topic = image.replicated_topic(request.id).filter(|_| image.supports(Feature::KeyLayouts))?;
    let known = topic.keys.as_deref();
    let mut keys = match (&request.report, known) {
        (KeysReport::SourceCounts(counts), _) if topic.active_mirror().is_some() => {
            TopicKeys::before_scan(topic, &[topic.earlier_counts(), counts].concat())
        }
        _ if !topic.may_have_key_layout() => return None,
        // Every hash fits the keys of a single partition.
        (KeysReport::BeginScan, None) if topic.partitions.len() == 1 => TopicKeys::default(),
        (KeysReport::BeginScan, None) => TopicKeys::before_scan(topic, &[]),
        (KeysReport::Named(hash), Some(known)) => with_named(known.clone(), *hash),
        (KeysReport::Found(found), Some(known)) if found.partitions as usize == topic.partitions.len() => {
            with_found(known.clone(), now, found)
        }
        (KeysReport::Retired(hashes), Some(known)) => {
            TopicKeys { retiring: known.retiring.difference(*hashes), ..known.clone() }
        }
        _ => return None,
    };

    // Before the first key, a read covers the partitions of all hashes, and a conditional append gets the new set from the controller.
    if let Some(before) = topic.key_layout()
        && (before.has_keys || keys.layout.hashes.is_empty())
    {
        keys.retiring = keys.retiring.union(before.hashes.difference(keys.layout.hashes));
    }
    if keys.layout.hashes.only().is_some() && keys.unscanned.is_empty() {
        keys.decided_at.get_or_insert(now);
    }
    let cluster_id = image.cluster_id.clone()?;
    (known != Some(&keys)).then(|| Record::TopicKeysChanged {
        cluster_id,
        id: topic.id,
        keys: Arc::new(keys),
    })
}

/// A few keys fit several hashes by chance, so the hash that a producer names decides between them. It counts once the topic has a key.
fn with_named(mut keys: TopicKeys, hash: KeyHash) -> TopicKeys {
    if !keys.unscanned.is_empty() || !keys.layout.hashes.contains(hash) {
        return keys;
    }
    match keys.layout.has_keys {
        true => keys.layout.hashes = hash.into(),
        false => keys.named = Some(hash),
    }
    keys
}

fn with_found(mut keys: TopicKeys, now: Timestamp, found: &FoundKeys) -> TopicKeys {
    let only = keys.layout.hashes.only();
    keys.layout.hashes = keys.layout.hashes.intersection(found.hashes);
    keys.layout.has_keys |= found.has_keys;
    keys.unscanned.retain(|partition| !found.scanned.contains(partition));

    if found.has_keys
        && let Some(named) = keys.named.take()
    {
        keys = with_named(keys, named);
    }
    if keys.layout.hashes.is_empty() {
        keys.unscanned.clear();
        let was_settled =
            keys.decided_at.take().is_some_and(|at| now.0.saturating_sub(at.0) >= SETTLED_AFTER_MS);
        keys.broken = keys.broken.or(only.filter(|_| was_settled && !found.are_dead_letters));
    }
    keys
}

message_codec! {
    KeysRequest { id, report as "report of keys" } <=> sent::KeysRequest { topic_id: id, report },
    FoundKeys { partitions, hashes, has_keys, scanned, are_dead_letters }
        <=> sent::FoundKeys { partitions, hashes, has_keys, scanned, are_dead_letters },
}

oneof_codec! {
    KeysReport <=> Report {
        Found(found) <=> Found(found),
        Retired(hashes) <=> Retired(hashes),
        SourceCounts(counts) <=> SourceCounts(sent::SourceCounts { counts }),
    }
    encode {
        KeysReport::BeginScan => Report::BeginScan(true),
        KeysReport::Named(hash) => Report::Named(KeyHashes::from(*hash).bits()),
    }
    decode {
        Report::BeginScan(_) => KeysReport::BeginScan,
        Report::Named(bits) => KeysReport::Named(KeyHashes::from_bits(bits).only().ok_or(DecodeError::Field("hash"))?),
    }
}

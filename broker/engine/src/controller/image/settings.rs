//! Topic settings and the cluster's defaults for them.
//!
//! A topic copies the defaults when it is created. So a later change of the defaults shortens no retention.
//!
//! Overrides are always in Quire's ranges, because brokers and clients parse them. A value that only
//! Kafka allows is stored without effect as `NAME.requested`, and the override gets the closest valid one.

use std::collections::{BTreeMap, BTreeSet};

use quire_protocol::CollectBTree;
use quire_protocol::topic_config::kafka::{self, REQUESTED};
use quire_protocol::topic_config::{DELETION_PROTECTION, TIMESTAMP_LIMITS, archive};

use super::Topic;

/// The default replication factor, if the cluster has enough brokers.
pub(crate) const REPLICAS_DEFAULT: usize = 3;

/// From this many replicas, topics get [`MIN_IN_SYNC_DEFAULT`], so acked records survive one broker's loss.
pub(crate) const REPLICAS_FOR_DEFAULT_MIN_ISR: u32 = 3;

pub(crate) const MIN_ISR_KEY: &str = "min.insync.replicas";

pub(crate) const MIN_IN_SYNC_DEFAULT: &str = "2";

/// The note with the replica count that a topic would have in a larger cluster. It is no setting, and is not described.
const UNCAPPED_REPLICAS: &str = "replicas.requested";

pub(crate) const RETENTION_KEYS: [&str; 2] = ["retention.bytes", "retention.ms"];
pub(crate) const UNLIMITED: &str = "-1";

/// Information stored beside a topic's effective settings.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConfigNotes {
    /// The settings that are stored as text, and requested values that differ from those in effect.
    pub inert: BTreeMap<String, String>,
    /// The settings that were not set on the topic: defaults of this cluster, or of a mirror's source.
    pub inherited: BTreeSet<String>,
    /// Whether a client's request for metadata created the topic.
    pub is_auto_created: bool,
}

impl ConfigNotes {
    /// Returns the replica count that the cluster's size has capped, unless a user has chosen a count since.
    pub(crate) fn uncapped_replicas(&self) -> Option<u32> {
        self.inert.get(UNCAPPED_REPLICAS)?.parse().ok()
    }

    /// Sets the replica count to which the topic grows as brokers join. With `None`, the topic keeps its count.
    pub fn set_uncapped_replicas(&mut self, replicas: Option<u32>) {
        match replicas {
            Some(replicas) => self.inert.insert(UNCAPPED_REPLICAS.to_owned(), replicas.to_string()),
            None => self.inert.remove(UNCAPPED_REPLICAS),
        };
    }
}

/// The cluster's defaults for new topics: topic settings, partition count and replica count.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicDefaults(pub BTreeMap<String, String>);

impl TopicDefaults {
    /// The name of the partition count among the defaults.
    pub const PARTITIONS: &str = "partitions";
    /// The name of the replica count among the defaults.
    pub const REPLICAS: &str = "replicas";

    /// The partition count, if one was set.
    pub fn partitions(&self) -> Option<u32> {
        self.0.get(Self::PARTITIONS)?.parse().ok()
    }

    /// Returns the default replica count, capped at the number of brokers.
    pub fn replicas(&self, brokers: usize) -> u32 {
        let set = self.0.get(Self::REPLICAS).and_then(|count| count.parse().ok());
        set.unwrap_or(REPLICAS_DEFAULT).min(brokers) as u32
    }

    /// Returns the overrides that a new topic with this replica count starts with.
    pub fn of_new_topic(&self, replicas: u32) -> BTreeMap<String, String> {
        let mut config = self.topic_settings(replicas);
        if replicas >= REPLICAS_FOR_DEFAULT_MIN_ISR {
            config.entry(MIN_ISR_KEY.to_owned()).or_insert_with(|| MIN_IN_SYNC_DEFAULT.to_owned());
        }
        config
    }

    /// Returns the `min.insync.replicas` of a topic with this replica count and without its own value. It may exceed that count.
    pub fn min_in_sync(&self, replicas: u32) -> Option<&str> {
        let built_in = (replicas >= REPLICAS_FOR_DEFAULT_MIN_ISR).then_some(MIN_IN_SYNC_DEFAULT);
        self.0.get(MIN_ISR_KEY).map(String::as_str).or(built_in)
    }

    /// Returns the defaults that a topic stores among its notes: those for the archive, and the limits on timestamps.
    pub fn noted_settings(&self) -> BTreeMap<String, String> {
        self.0.clone().into_iter().filter(|(key, _)| is_noted_default(key)).collect_map()
    }

    /// Returns the defaults that are topic settings, with `min.insync.replicas` capped at `replicas`.
    pub(crate) fn topic_settings(&self, replicas: u32) -> BTreeMap<String, String> {
        let mut config = self.0.clone();
        config.retain(|key, _| !is_count_setting(key) && !is_noted_default(key));
        if let Some(min) = config.get_mut(MIN_ISR_KEY)
            && min.parse().is_ok_and(|min: u32| min > replicas)
        {
            *min = replicas.to_string();
        }
        config
    }
}

impl Topic {
    /// Whether a user has set this value on the topic. Every other value is inherited.
    pub fn has_own_value(&self, name: &str) -> bool {
        (self.overrides.contains_key(name) || self.notes.inert.contains_key(name))
            && !self.notes.inherited.contains(name)
    }

    /// The value that was requested for a setting, if another one is in effect.
    pub fn requested_value(&self, name: &str) -> Option<&str> {
        let requested = self.notes.inert.get(&requested_value_key(name))?;
        let effect = self.overrides.get(name)?;
        // Early releases changed an override without removing the requested value, so a stored one may be stale.
        let is_current = match name {
            MIN_ISR_KEY => requested.parse().is_ok_and(|min: u32| min > self.config.min_insync_replicas),
            _ if RETENTION_KEYS.contains(&name) => effect == UNLIMITED,
            _ => kafka::nearest_effect(name, requested, self.replicas) == *effect,
        };
        is_current.then_some(requested)
    }

    /// The noted settings, and the requested values as `NAME.requested`.
    pub fn ineffective_settings(&self) -> impl Iterator<Item = (String, String)> {
        let is_current =
            |name: &str| name.strip_suffix(REQUESTED).is_none_or(|name| self.requested_value(name).is_some());
        self.notes.inert.clone().into_iter().filter(move |(name, _)| is_current(name))
    }
}

pub(crate) fn requested_value_key(name: &str) -> String {
    format!("{name}{REQUESTED}")
}

/// Whether this is a noted setting for which a cluster can have a default.
pub(crate) fn is_noted_default(name: &str) -> bool {
    archive::is_setting(name) || TIMESTAMP_LIMITS.contains(&name)
}

pub(crate) fn is_count_setting(name: &str) -> bool {
    [TopicDefaults::PARTITIONS, TopicDefaults::REPLICAS].contains(&name)
}

impl Topic {
    /// Whether the topic refuses deletion, trims and lower retention.
    pub fn is_protected(&self) -> bool {
        self.soft_deletion.is_none() && archive::is_on(&self.notes.inert, DELETION_PROTECTION)
    }
}

impl Topic {
    /// The replica count to which the topic grows as brokers join, if it has fewer replicas.
    pub fn pending_replicas(&self) -> Option<u32> {
        self.notes.uncapped_replicas().filter(|uncapped| *uncapped > self.replicas)
    }

    /// The requested `min.insync.replicas`, if it was capped by fewer replicas than the topic has now.
    pub(crate) fn pending_min_isr(&self) -> Option<&str> {
        if self.notes.inert.is_empty() || self.config.min_insync_replicas >= self.replicas {
            return None;
        }
        self.requested_value(MIN_ISR_KEY)
    }
}

//! Feature levels: which stored and replicated forms a cluster may use.
//!
//! Each broker registers with the highest level that it can read. A cluster is raised to [`Level::FLOOR`] when it is founded or first
//! opened, so the forms up to that level need no check.
//!
//! A [`Feature`] above the floor is *supported* once every registered broker has its level. Its first use *enables* it, and raises the
//! cluster's level with a record. Until then brokers can be rolled back. Afterwards a broker with a lower level stops at that record and
//! cannot register.

use std::fmt;

use super::{Broker, Image};

/// Numbers the data formats that a release can read. A higher level includes all lower ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Level(pub u32);

/// A stored or replicated form above [`Level::FLOOR`], which the previous release does not understand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The doubtful epochs of partitions. An older controller would drop some of them, and keep others for too long.
    DoubtfulEpochs,
    /// A group's stored starts and losses. An older coordinator would stop at their records.
    GroupLosses,
    /// The hashes that fit a topic's keys. Their use does not raise the level: an older broker's registration removes them.
    KeyLayouts,
    /// The announced local starts of archived partitions. Their use does not raise the level: an older broker's registration removes them.
    LocalStarts,
    /// The retry topics of groups. An older broker would not guard the writes to them.
    RetryTopics,
    /// A cluster's default for a limit on timestamps. An older controller would refuse every new topic.
    TimestampDefaults,
}

impl Level {
    /// The level of this version.
    pub const CURRENT: Level = Level(8);
    /// The level of the previous release. Brokers below it cannot belong to the cluster.
    pub const FLOOR: Level = Level(7);
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Feature {
    /// Returns the lowest level that has this feature.
    pub fn level(self) -> Level {
        match self {
            Feature::DoubtfulEpochs
            | Feature::GroupLosses
            | Feature::KeyLayouts
            | Feature::LocalStarts
            | Feature::RetryTopics
            | Feature::TimestampDefaults => Level(8),
        }
    }
}

impl Image {
    /// The level that the cluster was raised to. It is below the floor only in the metadata of an earlier release.
    pub fn level(&self) -> Level {
        self.level
    }

    /// Returns the highest level that every registered broker has. A registration below the cluster's level does not count, because that
    /// broker can return only with a newer release.
    pub fn supported_level(&self) -> Level {
        self.brokers().map(|broker| broker.level).min().unwrap_or(Level::CURRENT).max(self.level)
    }

    /// Whether the feature is enabled, or every registered broker could read it.
    pub fn supports(&self, feature: Feature) -> bool {
        self.supported_level() >= feature.level()
    }

    /// The first broker that keeps [`Image::supported_level`] below this level.
    pub(crate) fn broker_below_level(&self, level: Level) -> Option<&Broker> {
        self.brokers().find(|broker| broker.level.max(self.level) < level)
    }
}

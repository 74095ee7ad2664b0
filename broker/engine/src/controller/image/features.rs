//! Feature levels: which data formats a cluster may use.
//!
//! Each broker registers with the highest level it can read. A feature is *supported* once every registered
//! broker has its level. Its first use *enables* it, and raises the cluster's level with a record. Until then
//! brokers can be rolled back. Afterwards a lower-level broker stops at that record and cannot register.
//!
//! Level 1 is the exception: its brokers cannot read that record, so its features are used without one.

use std::fmt;

use super::logins::Logins;
use super::{Broker, Image};

/// Numbers the data formats that a release can read. A higher level includes all lower ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Level(pub u32);

/// A data format or behaviour that brokers below its level do not understand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Users, and rotation of the certificate authority.
    Users,
    /// Cluster-wide defaults for new topics.
    TopicDefaults,
    /// Groups of Kafka's classic protocol.
    ClassicGroups,
    /// Groups with both classic and other members. Their records are those of level 1, so the level is not raised: after a rollback,
    /// the coordinator rejects the classic members until the others have left.
    MixedGroups,
    /// Append times that decrease after a wrong clock is corrected.
    DecreasingAppendTimes,
    /// The broker state `Relieved`. A controller of level 0 treats it as draining, and never ends it.
    RelievedBrokers,
    /// Brokers report what their logs hold intact, and salvage them when they are elected uncleanly. Nothing new is stored for it.
    ElectionByContents,
    /// Throttle rates of brokers. Older brokers stop at their record.
    Throttles,
    /// The topic setting `key.index.enable`. Older brokers stop at a setting that they cannot parse.
    KeyIndex,
    /// Members of Kafka's consumer protocol (KIP-848), and groups that mix classic members with others.
    ConsumerGroups,
    /// Users with one SCRAM credential, or two with different salts. Older brokers cannot decode them.
    ScramCredentials,
    /// Permissions in Kafka's form: exact names, single operations and denials.
    AclBindings,
    /// Permissions for one host or subnet. Older brokers would apply them to all hosts.
    AclHosts,
    /// More permissions, quota entries or users than one decision holds. Older brokers would remove them in a decision that is too
    /// large to replicate, and cannot list them.
    LargeAccessLists,
    /// Client quotas. Older brokers stop at their record.
    Quotas,
    /// Transactions: their coordinators, markers in logs, and pending offsets of groups.
    Transactions,
    /// Replicas fill their holes from each other, and an operator can give up the offsets of a hole. Nothing new is stored in the metadata.
    RepairByRange,
    /// A log start offset inside a batch. Older brokers cannot copy that batch to a new replica.
    LogStartInsideBatch,
    /// Negative committed offsets. Older coordinators cannot load their records.
    NegativeOffsets,
    /// Mirrored topics: their metadata, copied frames, and copied offsets of groups.
    Mirrors,
    /// The archive: its metadata, and logs that start after the log start that clients see.
    Archive,
    /// Settings of groups. Older brokers stop at their record.
    GroupConfigs,
    /// Share groups: their members and delivery state in the offsets topic, and the requests between brokers for that state.
    ShareGroups,
    /// Mirrors that follow their source's settings, and remember the prefix of their start.
    MirrorTracking,
    /// A follower offers to lead in place of a restarted leader with a shorter log. Older leaders end the stream at that message.
    LeadershipOffers,
    /// Slow brokers stay out of ISRs. Older brokers ignore the flag, and their controller clears it, so the level is not raised.
    SlowBrokers,
    /// Deleted topics that can be undeleted, and whose objects stay for the restore points. Older brokers stop at their records.
    SoftDeletion,
    /// Topics that change their names, and get a public id. Older brokers stop at their record.
    TopicRenames,
    /// The notes that an undeletion uses: automatic creation, the size at a deletion, and the last undeletion. Older brokers skip them,
    /// so the level is not raised.
    UndeletionNotes,
    /// The topic setting `deletion.protection.enable`. Older brokers would not enforce it.
    DeletionProtection,
    /// Transaction coordinators report the topics that share transactions, so that each set of topics has its own time in a restore
    /// point. Older brokers can restore such a point, so the level is not raised.
    TopicSets,
    /// A standby's restore points and the return of a topic: their metadata, and the requests that take a cut for a standby.
    StandbyPoints,
    /// A standby's selections, its source's notes about the copies, and the heads that a return rewinds. Older brokers stop at their
    /// records.
    FollowingStandby,
    /// Pauses, live resets and the offsets before a reset. Older coordinators cannot load their records.
    GroupHolds,
    /// Events that are kept until they are dismissed. Older brokers skip their records, so the level is not raised.
    Events,
    /// Drains that outlast restarts, and brokers that get no new replicas. Older brokers skip their records, so the level is not raised.
    BrokerMarks,
    /// The replacement of a leader whose peer port is closed. An older broker would continue to acknowledge records with `acks=1`.
    UnreachableLeaders,
    /// The stored origin of topics. Older brokers skip it and guess, so the level is not raised.
    TopicOrigins,
    /// Old passwords that stay valid, reserved names, and the issuers of join tokens. Older brokers skip them, so the level is not raised.
    CredentialLifecycle,
}

impl Level {
    /// The level of this version.
    pub const CURRENT: Level = Level(6);
    /// The level of 0.1.1, the last one that is never recorded.
    pub const IMPLICIT_LEVEL_MAX: Level = Level(1);

    /// Returns the first release with this level; `None` if no release has it yet, so that none allows a rollback.
    pub fn first_release(self) -> Option<&'static str> {
        const RELEASES: &[&str] = &["0.1.0", "0.1.1", "0.1.2", "0.1.3", "0.1.4", "0.1.5", "0.1.6"];
        RELEASES.get(self.0 as usize).copied()
    }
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
            Feature::Users
            | Feature::TopicDefaults
            | Feature::ClassicGroups
            | Feature::DecreasingAppendTimes
            | Feature::RelievedBrokers => Level(1),
            Feature::ElectionByContents
            | Feature::MixedGroups
            | Feature::Throttles
            | Feature::ScramCredentials
            | Feature::KeyIndex
            | Feature::Transactions
            | Feature::ConsumerGroups
            | Feature::Quotas
            | Feature::AclBindings => Level(2),
            Feature::AclHosts
            | Feature::LargeAccessLists
            | Feature::RepairByRange
            | Feature::LogStartInsideBatch
            | Feature::Mirrors
            | Feature::Archive
            | Feature::GroupConfigs
            | Feature::ShareGroups
            | Feature::NegativeOffsets => Level(3),
            Feature::MirrorTracking
            | Feature::LeadershipOffers
            | Feature::SlowBrokers
            | Feature::SoftDeletion
            | Feature::DeletionProtection
            | Feature::TopicSets
            | Feature::GroupHolds
            | Feature::StandbyPoints => Level(4),
            Feature::FollowingStandby | Feature::TopicRenames | Feature::UndeletionNotes => Level(5),
            Feature::Events
            | Feature::BrokerMarks
            | Feature::UnreachableLeaders
            | Feature::TopicOrigins
            | Feature::CredentialLifecycle => Level(6),
        }
    }
}

impl Image {
    /// The level that the cluster was raised to; 0 if no feature was enabled.
    pub fn level(&self) -> Level {
        self.level
    }

    /// Returns the highest level that every registered broker is known to have.
    pub fn supported_level(&self) -> Level {
        self.brokers().map(Broker::known_level).min().unwrap_or(Level::CURRENT).max(self.level)
    }

    /// Returns the level that a broker needs to read this image. It is a lower bound for a rollback: the image shows neither deleted
    /// users, nor groups, nor the contents of partitions.
    pub fn required_level(&self) -> Level {
        let has_users = **self.logins() != Logins::default();
        if has_users { self.level.max(Feature::Users.level()) } else { self.level }
    }

    /// Whether the feature is enabled, or every registered broker could read it.
    pub fn supports(&self, feature: Feature) -> bool {
        self.supported_level() >= feature.level()
    }

    /// Whether the feature's data may be written. Features of level 1 need only [`Image::supports`].
    pub fn is_enabled(&self, feature: Feature) -> bool {
        self.level >= feature.level()
    }

    /// The first broker that is not known to have this level. The cluster's level counts for all, because a copy of the metadata that an
    /// older broker wrote lacks the brokers' levels.
    pub(crate) fn broker_below_level(&self, level: Level) -> Option<&Broker> {
        self.brokers().find(|broker| broker.known_level().max(self.level) < level)
    }
}

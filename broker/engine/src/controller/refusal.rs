//! The controller's errors, each with a message for users and a code for programs.

use std::sync::Arc;

use quire_protocol::advice::Sentence;
use quire_protocol::topic_config::TopicConfigError;
use quire_protocol::{BrokerId, ErrorCode, LeaderEpoch, PartitionIndex, TopicId, TopicPartition, command};

use super::Level;

pub(super) type Result<T, E = Refusal> = std::result::Result<T, E>;

/// Why the controller rejected a request. The metadata is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A topic with this name already exists.
    #[error("topic \"{name}\" exists already")]
    TopicExists {
        /// The requested topic name.
        name: String,
    },
    /// No topic of this name.
    #[error("no topic \"{name}\"{}", nearest.as_ref().map(|n| format!("; did you mean \"{n}\"?")).unwrap_or_default())]
    UnknownTopic {
        /// The requested name.
        name: String,
        /// An existing topic name that is similar to the requested name.
        nearest: Option<Arc<str>>,
    },
    /// A name that no topic can have.
    #[error("\"{name}\" is not a topic name: {why}")]
    InvalidTopicName {
        /// The requested topic name.
        name: String,
        /// Which rule the name breaks.
        why: String,
    },
    /// A partition count out of range.
    #[error("{given} partitions: expected {min} to {max}{}", if *min > 1 { ", since a partition count cannot shrink" } else { "" })]
    PartitionCount {
        /// The requested count.
        given: u32,
        /// The smallest partition count allowed.
        min: u32,
        /// The largest partition count allowed.
        max: u32,
    },
    /// More partitions for a topic with a key index.
    #[error(
        "\"{topic}\" has a key index, and with more partitions a key's new records would go to another partition than its old \
         ones, so conditions on it would be refused, and a repeated id stored again. To add them anyway, \
         turn the index off first: {}",
        command!("topic alter {} --config key.index.enable=false", topic)
    )]
    PartitionsWithKeyIndex { topic: Arc<str> },
    /// Records of a lost cluster that do not fit this one.
    #[error("{why}")]
    Restore {
        /// The reason.
        why: String,
    },
    /// A change that the topic's mirror does not allow, or a topic that cannot become a mirror.
    #[error("topic \"{topic}\" {why}")]
    Mirror {
        topic: Arc<str>,
        /// The rest of the sentence.
        why: Sentence,
    },
    /// The removal of a broker would erase a soft-deleted topic.
    #[error(
        "the deleted topic \"{topic}\" still needs its replicas on broker {broker}: repeat the command once other brokers have \
         copied them, or erase the topic: {}",
        command!("topic delete {} --purge --if-exists", id)
    )]
    BrokerHasDeletedTopic {
        broker: BrokerId,
        /// The name that the topic had.
        topic: Arc<str>,
        id: TopicId,
    },
    /// A request that would delete records of a protected topic.
    #[error(
        "topic \"{topic}\" is protected, and cannot {what}; to remove the protection: {}",
        command!("topic alter {} --config deletion.protection.enable=false", topic)
    )]
    Protected {
        topic: Arc<str>,
        /// The refused change.
        what: &'static str,
    },
    /// Another topic has the name of a group's retry topic.
    #[error("topic \"{topic}\" has another purpose, but group {group:?} needs its name for retries")]
    RetryTopicTaken { topic: Arc<str>, group: String },
    /// Settings that the topic's archive does not allow.
    #[error("topic \"{topic}\" {why}")]
    ArchiveSettings {
        topic: Arc<str>,
        /// The rest of the sentence.
        why: String,
    },
    /// A default for the archive in a cluster without one.
    #[error("{key} can be a default only once the archive is enabled: {}", command!("archive enable"))]
    ArchiveDefault {
        /// The setting.
        key: &'static str,
    },
    /// A trim of a partition whose head may be older than the bucket.
    #[error(
        "the cluster was recovered, and the leader of {partition} has not read its archive yet; '{}' shows why",
        command!("archive status")
    )]
    ArchiveNotAdopted {
        /// The partition's name.
        partition: String,
    },
    /// A broker would exceed its partition limit.
    #[error("a broker would hold {given} partitions, at most {max} are allowed")]
    BrokerPartitions {
        /// The partition count of the fullest broker.
        given: u32,
        /// The most partitions that one broker may hold.
        max: u32,
    },
    /// A replica count that the brokers do not allow.
    #[error("{given} replicas: expected 1 to {brokers}, the number of brokers")]
    ReplicaCount {
        /// The requested count.
        given: u32,
        /// How many brokers there are.
        brokers: usize,
    },
    /// `min.insync.replicas` exceeds the replica count, so no produce request could succeed.
    #[error("min.insync.replicas = \"{given}\": expected at most {replicas}, the topic's replica count")]
    MinInsyncReplicas {
        /// The requested value.
        given: u32,
        /// The topic's replica count.
        replicas: u32,
    },
    /// Too many settings in one request.
    #[error("{given} settings: expected at most {max}")]
    TooManySettings {
        /// How many were given.
        given: usize,
        /// The most settings that one request may carry.
        max: usize,
    },
    /// A setting that does not exist, or a value out of range.
    #[error(transparent)]
    Config(#[from] TopicConfigError),
    /// A broker of another cluster.
    #[error("this is cluster {have}, the broker belongs to cluster {given}")]
    OtherCluster {
        /// The cluster's id.
        have: String,
        /// The cluster id that the broker sent.
        given: String,
    },
    /// The id belongs to a removed broker.
    #[error(
        "broker {broker} was removed from the cluster, and its id is not given again; to bring its machine back, join with a \
         new data directory and a new token ('{}')",
        command!("cluster token")
    )]
    BrokerRemoved { broker: BrokerId },
    /// A broker that cannot read what the cluster has stored.
    #[error(
        "the cluster uses feature level {needed}, which the version of broker {broker} cannot read: upgrade the broker"
    )]
    LevelTooLow {
        broker: BrokerId,
        /// The cluster's level.
        needed: Level,
    },
    /// A feature that one of the brokers could not read.
    #[error(
        "this needs feature level {level} on every broker, and broker {broker} runs an older version: upgrade or remove it"
    )]
    OlderBroker {
        /// The first broker that does not support the feature.
        broker: BrokerId,
        /// The feature's level.
        level: Level,
    },
    /// A registration without an incarnation id, which cannot be distinguished from a retry.
    #[error("broker {broker} registers without an incarnation")]
    NoIncarnation { broker: BrokerId },
    /// Another process of the broker is alive.
    #[error(
        "broker {broker} already runs at {address}, with this data directory or a copy of it: stop that process first; to try \
         out a copy, start it where it reaches no broker of the cluster"
    )]
    ServedElsewhere {
        broker: BrokerId,
        /// The client address of the broker process that is already running.
        address: String,
    },
    /// No broker of this id.
    #[error("no broker {broker} in this cluster")]
    UnknownBroker {
        /// The broker id that is not registered.
        broker: BrokerId,
    },
    /// A request with an outdated broker epoch.
    #[error("broker {broker} is registered with epoch {have}, not with {given}: it has started again since")]
    StaleBrokerEpoch {
        broker: BrokerId,
        /// The current epoch.
        have: u64,
        /// The epoch in the request.
        given: u64,
    },
    /// The registration would replace an epoch other than the current one. A live process retries.
    #[error(
        "broker {broker} is registered with epoch {epoch}, and the request replaces another registration"
    )]
    OtherRegistration {
        broker: BrokerId,
        /// The current epoch.
        epoch: u64,
    },
    /// The broker to remove still holds replicas.
    #[error(
        "broker {broker} still holds {replicas} replica{}; empty it first: {}",
        if *replicas == 1 { "" } else { "s" },
        command!("cluster rebalance --without {} --execute", broker)
    )]
    BrokerInUse {
        broker: BrokerId,
        /// How many replicas the broker still holds.
        replicas: u32,
    },
    /// No topic of this id.
    #[error("no topic has the id {0}")]
    UnknownTopicId(TopicId),
    /// No such partition.
    #[error("topic \"{topic}\" has partitions 0 to {last}, not {given}")]
    UnknownPartition {
        topic: Arc<str>,
        /// The index of the topic's last partition.
        last: u32,
        /// The requested partition.
        given: PartitionIndex,
    },
    /// The request comes from a broker that is not the leader.
    #[error("broker {given} does not lead partition {partition}{}", leader.map(|id| format!(", broker {id} does")).unwrap_or_default())]
    NotLeader {
        partition: TopicPartition,
        /// The broker that sent the request.
        given: BrokerId,
        /// The current leader.
        leader: Option<BrokerId>,
    },
    /// The request has another leader epoch than the partition.
    #[error("partition {partition} is in leader epoch {have}, not in {given}")]
    LeaderEpoch {
        partition: TopicPartition,
        /// The current epoch.
        have: LeaderEpoch,
        /// The epoch in the request.
        given: LeaderEpoch,
    },
    /// The request has another partition epoch than the partition.
    #[error("partition {partition} is in partition epoch {have}, not in {given}: it changed meanwhile")]
    PartitionEpoch {
        partition: TopicPartition,
        /// The current epoch.
        have: u32,
        /// The epoch in the request.
        given: u32,
    },
    /// A broker that may not join the ISR.
    #[error("broker {broker} cannot be in sync with partition {partition}: {why}")]
    Ineligible {
        partition: TopicPartition,
        broker: BrokerId,
        /// Why the broker may not join the ISR.
        why: &'static str,
    },
    /// An unclean election of a partition that has a leader.
    #[error("partition {partition} is led by broker {leader}: no election is needed")]
    HasLeader {
        /// The partition's name.
        partition: String,
        /// The partition's leader.
        leader: BrokerId,
    },
    /// A change that would leave a partition without a leader.
    #[error(
        "partition {partition} would have no leader: no replica that could lead is up; start the broker of one"
    )]
    NobodyToLead {
        /// The partition's name.
        partition: String,
    },
    /// A replica named twice.
    #[error("broker {broker} is named twice; a broker holds one replica of a partition")]
    ReplicaTwice { broker: BrokerId },
    /// A manual assignment that does not match the partition count or the replica count.
    #[error("expected the replicas of {partitions} new partitions, {replicas} for each")]
    ChosenReplicas {
        /// How many partitions are new.
        partitions: usize,
        /// The topic's replica count.
        replicas: u32,
    },
    /// A manual assignment in which all replicas of a partition are fenced.
    #[error("all brokers that were chosen for a partition are fenced")]
    ChosenAway,
    /// No producer id is left.
    #[error("all producer ids were given")]
    ProducerIdsExhausted,
    /// An invalid ACL.
    #[error("{why}")]
    InvalidAcl {
        /// Why the ACL is invalid.
        why: &'static str,
    },
    /// A permission on a prefix names the audit log.
    #[error("no prefix covers the audit log; grant it by name: {}", command!("acl add USER consume --topic __quire_audit"))]
    AuditNeedsName,
    /// The name is not a group setting.
    #[error("{0}")]
    UnknownGroupSetting(Sentence),
    /// An invalid change of a group's settings.
    #[error("{why}")]
    InvalidGroupConfig {
        /// Why the change is invalid.
        why: String,
    },
    /// An invalid change of quotas.
    #[error("{why}")]
    InvalidQuota {
        /// Why the change is invalid.
        why: String,
    },
    /// The topics that a user has created would have more partitions than its quota allows.
    #[error(
        "user {user:?} has a quota of {limit} partitions, and its topics have {used}, so {added} more cannot be added: delete \
         one of its topics, or raise max_partitions: {}",
        command!("quota set --user {} --partitions N", user)
    )]
    PartitionQuota {
        /// The creator of the topic.
        user: String,
        /// The user's quota.
        limit: u64,
        /// The partitions of the user's topics.
        used: u64,
        /// The partitions that the request adds.
        added: u32,
    },
    /// The ACL does not exist.
    #[error("no such permission was granted; name it as '{}' shows it, and a denial with --deny", command!("acl list"))]
    UnknownAcl,
    /// A limit on the number of ACLs, tokens, users or revoked certificates is reached.
    #[error("the cluster keeps at most {max} {what}")]
    TooMany {
        /// The kind of item whose count exceeds the limit.
        what: &'static str,
        /// The most items of that kind that are allowed.
        max: usize,
    },
    /// A token's expiry is in the past, or too far ahead.
    #[error("a token can be used for at most 30 days, and for some time")]
    TokenAge,
    /// A token that does not exist, was used, or has expired.
    #[error("the token is unknown, was used already, or has expired; make another one: {}", command!("cluster token"))]
    InvalidToken,
    /// The encrypted certificate authority is empty or too large.
    #[error("an authority of {given} bytes cannot be kept")]
    AuthorityLength {
        /// The size of the encrypted certificate authority in bytes.
        given: usize,
    },
    /// A certificate serial number of invalid length.
    #[error("a certificate's serial number has 1 to 20 bytes")]
    InvalidSerial,
    /// There is no such user.
    #[error("no user {name:?}; '{}' shows them", command!("user list"))]
    UnknownUser {
        /// The requested name.
        name: String,
    },
    /// A user with this name already exists.
    #[error("the user {name:?} exists; for another profile: {}", command!("user renew {}", name))]
    UserExists {
        /// The requested name.
        name: String,
    },
    /// An invalid user name, or a change that the user does not allow.
    #[error("{why}")]
    InvalidUser {
        /// Why the request was rejected.
        why: &'static str,
    },
    /// A request deletes the built-in administrator.
    #[error("the administrator cannot be deleted, only revoked: {}", command!("user revoke admin"))]
    AdministratorStays,
    /// A rotation of the certificate authority is already in progress.
    #[error(
        "the authority is being rotated already; the next rotation can begin a few minutes after this one has finished"
    )]
    Rotating,
    /// A step of a rotation that is not under way.
    #[error("the authority is not being rotated; begin with: {}", command!("cluster authority rotate"))]
    NotRotating,
    /// A step of a rotation would lock a broker out.
    #[error("broker {broker} is down and would be locked out: start it or remove it first")]
    RotationNeedsBroker {
        /// The broker that is down.
        broker: BrokerId,
    },
    /// A rejection received from the active controller on another broker.
    #[error("{sentence}")]
    Elsewhere {
        code: ErrorCode,
        /// The error message.
        sentence: Sentence,
    },
}

impl Refusal {
    /// Returns the error code for this rejection.
    pub fn code(&self) -> ErrorCode {
        match self {
            Refusal::TopicExists { .. } => ErrorCode::TopicAlreadyExists,
            Refusal::UnknownTopic { .. } | Refusal::UnknownTopicId(_) => ErrorCode::UnknownTopic,
            Refusal::UnknownPartition { .. } => ErrorCode::UnknownPartition,
            Refusal::InvalidTopicName { .. } => ErrorCode::InvalidTopicName,
            Refusal::PartitionCount { .. } | Refusal::PartitionsWithKeyIndex { .. } => {
                ErrorCode::InvalidPartitionCount
            }
            Refusal::BrokerPartitions { .. }
            | Refusal::PartitionQuota { .. }
            | Refusal::TooMany { .. }
            | Refusal::ProducerIdsExhausted => ErrorCode::LimitExceeded,
            Refusal::ReplicaCount { .. }
            | Refusal::ReplicaTwice { .. }
            | Refusal::ChosenReplicas { .. }
            | Refusal::ChosenAway => ErrorCode::InvalidReplicaCount,
            Refusal::MinInsyncReplicas { .. } | Refusal::TooManySettings { .. } | Refusal::Config(_) => {
                ErrorCode::InvalidConfig
            }
            Refusal::ArchiveSettings { .. } | Refusal::ArchiveDefault { .. } => ErrorCode::InvalidConfig,
            Refusal::InvalidGroupConfig { .. } | Refusal::UnknownGroupSetting(_) => ErrorCode::InvalidConfig,
            Refusal::ArchiveNotAdopted { .. } => ErrorCode::Unavailable,
            Refusal::UnknownBroker { .. } => ErrorCode::UnknownBroker,
            Refusal::StaleBrokerEpoch { .. } | Refusal::OtherRegistration { .. } => {
                ErrorCode::FencedBrokerEpoch
            }
            Refusal::NotLeader { .. } => ErrorCode::NotLeader,
            Refusal::LeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
            Refusal::PartitionEpoch { .. } => ErrorCode::PartitionChanged,
            Refusal::Ineligible { .. } => ErrorCode::IneligibleReplica,
            Refusal::NobodyToLead { .. } => ErrorCode::NotEnoughReplicas,
            Refusal::InvalidToken | Refusal::BrokerRemoved { .. } => ErrorCode::NotAuthorized,
            Refusal::ServedElsewhere { .. } | Refusal::BrokerInUse { .. } | Refusal::HasLeader { .. } => {
                ErrorCode::NotPossible
            }
            Refusal::OtherCluster { .. }
            | Refusal::LevelTooLow { .. }
            | Refusal::NoIncarnation { .. }
            | Refusal::InvalidAcl { .. }
            | Refusal::AuditNeedsName
            | Refusal::InvalidQuota { .. }
            | Refusal::UnknownAcl
            | Refusal::TokenAge
            | Refusal::AuthorityLength { .. }
            | Refusal::InvalidUser { .. }
            | Refusal::AdministratorStays
            | Refusal::InvalidSerial => ErrorCode::InvalidRequest,
            Refusal::UnknownUser { .. }
            | Refusal::UserExists { .. }
            | Refusal::OlderBroker { .. }
            | Refusal::Mirror { .. }
            | Refusal::Protected { .. }
            | Refusal::RetryTopicTaken { .. }
            | Refusal::BrokerHasDeletedTopic { .. }
            | Refusal::Restore { .. }
            | Refusal::Rotating
            | Refusal::NotRotating
            | Refusal::RotationNeedsBroker { .. } => ErrorCode::NotPossible,
            Refusal::Elsewhere { code, .. } => *code,
        }
    }
}

/// Fails if `count` exceeds `max`. `what` names the counted items in the refusal.
pub(super) fn check_count(count: usize, what: &'static str, max: usize) -> Result<()> {
    if count > max { Err(Refusal::TooMany { what, max }) } else { Ok(()) }
}

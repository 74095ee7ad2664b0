//! The controller's requests and responses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::quota::QuotaChange;
use quire_protocol::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};

use super::archive::HeadProposal;
use super::group_configs::ChangeGroupConfig;
use super::image::acls::AclChange;
use super::image::events::Event;
use super::image::logins::LoginRequest;
use super::image::tokens::TokenIssuer;
use super::image::{Acl, KafkaAddress, Partition, Topic};
use super::mirrors::{MirrorReport, MirrorRequest};
use super::partitions::throttles::ChangeThrottles;
use super::topics::keys::KeysRequest;
use super::topics::soft_deletion::DeletionRequest;
use super::{Level, Record};
use crate::replication::Handover;

/// A request to the controller.
///
/// A broker's requests about itself carry its broker epoch, and are rejected once that epoch is stale.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// A broker started.
    RegisterBroker(RegisterBroker),
    /// Fences a broker whose session expired or that is stopping. It stops leading and leaves all ISRs.
    FenceBroker {
        broker: BrokerId,
        /// The epoch of the broker's registration.
        epoch: u64,
    },
    /// Unfences a live broker that has caught up with the metadata. Also ends draining or relief.
    UnfenceBroker {
        broker: BrokerId,
        /// The epoch of the broker's registration.
        epoch: u64,
    },
    /// Moves a stopping broker's leaderships to other in-sync replicas. Repeated while any remain.
    DrainBroker {
        broker: BrokerId,
        /// The epoch of the broker's registration.
        epoch: u64,
    },
    /// Moves leaderships off a broker that is slow or cannot write records, until it is unfenced. Repeated while that
    /// lasts, because another replica may have become able to lead.
    RelieveBroker {
        broker: BrokerId,
        /// The epoch of the broker's registration.
        epoch: u64,
    },
    /// Relieves a broker that sends heartbeats, but that the controller cannot connect to. Its followers cannot either, so a replica
    /// that has left the ISR takes over too, if it has every committed record.
    ReplaceUnreachable {
        broker: BrokerId,
        /// The epoch of the broker's registration.
        epoch: u64,
    },
    /// Makes a broker's drain outlast its restarts, or clears the broker's marks. Moves no leadership.
    KeepDrained {
        broker: BrokerId,
        /// Whether the drain lasts.
        is_kept: bool,
    },
    /// Sets the brokers that get no new replicas.
    MarkEmptied(BTreeSet<BrokerId>),
    /// Keeps an event until an operator dismisses it.
    StoreEvent(Event),
    /// Removes the events with these numbers.
    DismissEvents(BTreeSet<u64>),
    /// Sets or clears a broker's flag `is_slow`. Does not set it if the cluster cannot do without the broker.
    MarkSlow {
        broker: BrokerId,
        /// The epoch of the broker's registration.
        epoch: u64,
        /// The flag's new value.
        is_slow: bool,
    },
    /// Permanently removes a broker that holds no replicas.
    RemoveBroker { broker: BrokerId },
    /// Changes a partition's ISR.
    ChangeInSync(ChangeInSync),
    /// Marks a replica as suspect: a disk sync failed, it is damaged, or it leads but lacks committed data.
    ReportSuspect {
        /// The broker that holds the replica.
        broker: BrokerId,
        /// The epoch of the broker's registration.
        epoch: u64,
        partition: TopicPartition,
        /// The leader epoch if a follower reports its leader; `None` if the broker reports itself.
        leader_epoch: Option<LeaderEpoch>,
        /// If the broker reports itself: the leader epoch of the replica's role when it found the fault.
        found_in: Option<LeaderEpoch>,
    },
    /// Allocates a block of producer ids to a broker.
    AllocateProducerIds {
        broker: BrokerId,
        /// The epoch of the broker's registration.
        epoch: u64,
    },
    /// Reassigns a partition's replicas.
    Reassign(Reassign),
    /// Elects the preferred leaders that are in sync.
    ElectPreferred {
        /// The partitions; empty means all.
        partitions: Vec<TopicPartition>,
    },
    /// Runs an unclean election. Intact replicas are preferred to suspect ones.
    ElectUnclean { partition: TopicPartition },
    /// Elects the replica that [`super::partitions::election::plan_unclean_election`] has chosen. Its log is the partition from here on.
    ElectReplica {
        /// A partition without a leader, or with one damaged replica.
        partition: TopicPartition,
        /// The replica's broker.
        leader: BrokerId,
        /// The leader epoch in which the logs were read.
        leader_epoch: LeaderEpoch,
    },
    /// Create a topic.
    CreateTopic(CreateTopic),
    /// Add partitions to a topic, or change its settings.
    AlterTopic(AlterTopic),
    /// Create a topic with a manual replica assignment.
    CreateTopicOn {
        topic: CreateTopic,
        /// The replicas of each partition, the preferred leader first.
        replicas: Vec<Vec<BrokerId>>,
    },
    /// Add partitions with a manual replica assignment.
    AddPartitionsOn {
        /// The topic's name.
        name: String,
        /// How many partitions the topic has afterwards.
        partitions: u32,
        /// The replicas of each new partition, the preferred leader first.
        replicas: Vec<Vec<BrokerId>>,
    },
    /// Change the defaults for new topics.
    ChangeTopicDefaults {
        /// Defaults to set.
        set: BTreeMap<String, String>,
        /// Defaults to reset to the built-in values.
        unset: Vec<String>,
    },
    /// Changes the throttle rates of one broker, or the defaults for all.
    ChangeThrottles(ChangeThrottles),
    /// Raise the cluster's feature level, unless it is that high already.
    RaiseLevel {
        /// The new feature level, which every registered broker must support if it is above the floor.
        level: Level,
    },
    /// Delete a topic and all its records, without a way to undelete it.
    DeleteTopic {
        /// The topic's name.
        name: String,
    },
    /// Soft-deletes, undeletes or erases topics.
    Deletion(DeletionRequest),
    /// Confirms that a broker has removed its logs of a deleted topic.
    ConfirmTopicDeletion { id: TopicId, broker: BrokerId },
    /// Reports which partition logs of a topic a broker has on disk.
    HoldTopic {
        id: TopicId,
        broker: BrokerId,
        /// Covers the broker's replicas among the partitions below this index.
        partitions: u32,
        /// Partitions below `partitions` whose logs the broker cannot open at present.
        missing: BTreeSet<PartitionIndex>,
    },
    /// Reports which hashes fit a topic's keys.
    Keys(KeysRequest),
    /// Starts, extends or promotes mirrors.
    Mirror(MirrorRequest),
    /// Stores leaders' reports about mirrored partitions. Stale and repeated ones are ignored.
    ReportMirrors(Vec<MirrorReport>),
    /// Gives effect to the topics' settings for the archive.
    EnableArchive,
    /// Stores new heads. Stale proposals are ignored, so the proposer reads the outcome in the image.
    CommitArchiveHeads(Vec<HeadProposal>),
    /// Raises the start of a partition's head. It changes nothing if the topic is not archived.
    TrimArchive {
        partition: TopicPartition,
        /// The epoch in which the sender leads.
        leader_epoch: LeaderEpoch,
        /// The first offset to keep.
        to: Offset,
    },
    /// Announces that the local retention is about to delete archived records. It changes nothing if the topic needs them on disk, so
    /// the proposer reads the outcome in the image.
    AnnounceLocalStart {
        partition: TopicPartition,
        /// The first offset that stays on disk.
        start: Offset,
    },
    /// Reports a catalog that is in the bucket. Several requests with one index may each bring a part of the cuts.
    CatalogStored {
        /// The [`super::image::archive::ArchiveState::revision`] that the catalog covers.
        index: u64,
        /// The ends in its cut. Only those of compacted topics are stored.
        cuts: Vec<(TopicPartition, Offset)>,
        /// The time of its cut.
        cut_time: Option<Timestamp>,
    },
    /// Confirms that a topic's objects are removed from the bucket.
    ArchiveRemoved {
        /// One of [`super::Image::archive_removals`].
        topic: TopicId,
    },
    /// Takes over records of a lost cluster: permissions, quotas, defaults, its next producer id, and topics followed by their heads.
    /// Of a topic's partitions, only the leader epochs count.
    Restore(Vec<Record>),
    /// Grant a permission.
    AddAcl(Acl),
    /// Revoke a permission.
    RemoveAcl(Acl),
    /// Store and remove access control entries, all at once.
    ChangeAcls(AclChange),
    /// Change the quotas of some entities, all at once.
    ChangeQuotas(Vec<QuotaChange>),
    /// Change the settings of a group.
    ChangeGroupConfig(ChangeGroupConfig),
    /// Creates a group's dead-letter topic if it is missing, and lets only the readers of an origin read it.
    PrepareDeadLetters {
        group: String,
        /// The topic of the rejected records.
        origin: String,
    },
    /// Creates a group's retry topic if it is missing, and lets only the readers of these origins read it.
    PrepareRetries {
        group: String,
        /// The topics whose records the retries have.
        origins: Vec<String>,
        /// The user to whose quota a new topic counts.
        creator: String,
    },
    /// Store a token with which one broker can join.
    IssueToken {
        /// The hash of the token's secret.
        hash: [u8; 32],
        /// When the token expires.
        expires_at: Timestamp,
        /// The administrator that creates the token.
        issuer: Option<TokenIssuer>,
    },
    /// Remove a join token, if it exists.
    WithdrawToken {
        /// The hash of the token's secret.
        hash: [u8; 32],
    },
    /// Redeem a join token. A retry by the same redeemer gets the same response.
    RedeemToken {
        /// The hash of the presented secret.
        hash: [u8; 32],
        /// Identifies the joining broker that redeems the token.
        redeemer: [u8; 32],
    },
    /// Store or replace the cluster's certificate authority.
    SetAuthority {
        /// The authority, encrypted.
        sealed: Arc<[u8]>,
    },
    /// Changes a user or the authority's rotation.
    Login(LoginRequest),
    /// Revoke a certificate.
    RevokeCertificate {
        /// The certificate's serial number.
        serial: Arc<[u8]>,
    },
}

/// A broker's registration, at each of its starts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RegisterBroker {
    /// The cluster that the broker belongs to, or creates.
    pub cluster_id: String,
    pub broker: BrokerId,
    /// A random, non-zero id of this process. A retry with the same one gets the same response.
    pub incarnation: [u8; 16],
    /// A random id of the data directory. If it has changed, all of the broker's replicas are suspect.
    pub directory: [u8; 16],
    /// The host advertised to clients.
    pub host: String,
    /// The port advertised to clients.
    pub port: u16,
    /// The host advertised to other brokers; empty for a standalone broker.
    pub peer_host: String,
    /// The port advertised to other brokers.
    pub peer_port: u16,
    /// The broker's failure domain; empty if none is configured.
    pub rack: String,
    /// Its Raft node id in the metadata quorum; 0 if it has none.
    pub node: u64,
    /// Partitions whose local log may lack acknowledged records.
    pub suspects: Vec<TopicPartition>,
    /// Whether it is the only broker. It then registers unfenced, because no other broker could lead.
    pub is_alone: bool,
    /// The last broker epoch stored in the data directory: 0 before the first, `None` if the broker stores
    /// none. An older copy of the directory has an older epoch, and lacks the records written since.
    pub remembered_epoch: Option<u64>,
    /// The epoch of the registration that this one replaces; `None` replaces any. A request that arrives after its process has ended
    /// would otherwise replace its successor's, and look like one from an older copy of the data directory.
    pub replaces: Option<u64>,
    /// Whether the broker has started after a power loss, or from a copy that was made while it ran. Its logs cannot show which.
    pub may_be_copy: bool,
    /// The advertised addresses of the broker's Kafka listeners.
    pub kafka: Vec<KafkaAddress>,
    /// The highest feature level that the broker can read.
    pub level: Level,
}

/// A leader's proposed ISR.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeInSync {
    pub partition: TopicPartition,
    /// The leader that sends the request.
    pub leader: BrokerId,
    /// The leader epoch in which the leader sends the request.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the leader knows. The request is rejected if it is stale.
    pub partition_epoch: u32,
    /// The new ISR, leader included, each member with the broker epoch under which it fetched.
    pub in_sync: Vec<(BrokerId, u64)>,
    /// The member that should lead instead.
    pub handover: Option<Handover>,
}

/// A request to reassign a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reassign {
    pub partition: TopicPartition,
    /// The target replicas, preferred leader first; `None` cancels the ongoing reassignment.
    pub replicas: Option<Vec<BrokerId>>,
}

/// A request to create a topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CreateTopic {
    /// The topic's name.
    pub name: String,
    /// The number of partitions to create.
    pub partitions: u32,
    /// Replicas of each; `None` is the cluster's default, or as many as there are brokers if that is less.
    pub replicas: Option<u32>,
    /// Settings that differ from the defaults.
    pub config: BTreeMap<String, String>,
    /// Validate the request without creating the topic.
    pub validate_only: bool,
    /// The user whose quota the partitions count against; `None` for the brokers' own topics.
    pub creator: Option<Arc<str>>,
    /// Whether no user has asked for the topic: a client's request for metadata, or a first dead letter, creates it.
    pub is_automatic: bool,
}

/// Changes to a topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AlterTopic {
    /// The topic's name.
    pub name: String,
    /// The new partition count; `None` keeps it.
    pub partitions: Option<u32>,
    /// Settings to set.
    pub set_config: BTreeMap<String, String>,
    /// Settings to return to their default.
    pub unset_config: Vec<String>,
    /// The settings in `set_config` that are stored as inherited, because no user has chosen their values.
    pub inherited: BTreeSet<String>,
    /// Whether the leaders have just reported that every archived record is also on their disks. The metadata show only the
    /// deletions that were announced, and not those of a restore, a repair or release 0.2.0.
    pub is_archive_on_disk: bool,
}

/// The controller's response, sent once the change is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The change is applied, or was not needed.
    Done,
    /// The broker is registered.
    BrokerRegistered {
        /// The broker's epoch from now on.
        epoch: u64,
    },
    /// The broker is draining.
    Draining {
        /// How many leaderships cannot move yet.
        leaderships: u32,
    },
    /// The partition after the change.
    ///
    /// It may be ahead of the receiver's image. Its ISR is consistent only with the `min.insync.replicas` of
    /// an image that is at least as recent.
    Partition { id: TopicPartition, state: Arc<Partition> },
    /// How many leaders changed.
    Elected {
        /// Partitions that are led by their preferred leader now and were not.
        partitions: u32,
    },
    /// A block of producer ids, allocated exclusively to the broker.
    ProducerIds {
        /// The first producer id of the block.
        first: u64,
        /// The number of producer ids in the block.
        count: u64,
    },
    /// The token is redeemed.
    TokenRedeemed {
        /// The broker id assigned to the joiner.
        broker: BrokerId,
    },
    /// The topic after the change, or as it would be with `validate_only`. The partitions of its mirror are not sent.
    Topic(Arc<Topic>),
    /// The topic is deleted.
    TopicDeleted {
        /// The id the topic had.
        id: TopicId,
    },
    /// The broker's confirmation that it removed a deleted topic's logs is recorded.
    DeletionConfirmed,
    /// The broker's logs are recorded, unless the topic was deleted.
    TopicHeld,
}

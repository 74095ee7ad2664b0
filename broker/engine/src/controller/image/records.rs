//! The records of the metadata log, and their protobuf encoding (`metadata.proto`).
//!
//! A broker stops at an unknown kind of record, so new kinds need a feature level, except those in `legacy`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message;
use quire_protocol::acl::AclBinding;
use quire_protocol::quota::{QuotaEntity, QuotaValues};
use quire_protocol::rpc::metadata as stored;
use quire_protocol::rpc::metadata::metadata_record::Body;
use quire_protocol::{BrokerId, LeaderEpoch, PartitionIndex, Timestamp, TopicId};

use super::archive::ArchiveChange;
use super::codec::{Codec, Decoded, message_codec, oneof_codec, required_codec};
use super::doubtful_epochs::DoubtfulEpochs;
use super::events::Event;
use super::features::Level;
use super::keys::TopicKeys;
use super::logins::LoginRecord;
use super::marks::BrokerMarks;
use super::mirrors::{CopyNote, MirrorChange, Selection};
use super::origin::Origin;
use super::settings::{ConfigNotes, TopicDefaults};
use super::soft_deletion::SoftDeletion;
use super::throttles::Rates;
use super::tokens::TokenIssuer;
use super::undeletion::Undeletion;
use super::{Acl, Broker, BrokerState, KafkaAddress, Partition, Role};

/// One committed change of the cluster's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// The cluster got its id. The first record of every log.
    ClusterCreated {
        /// The id of the new cluster.
        cluster_id: Arc<str>,
    },
    /// A broker started. If unfenced, it is its own controller, and its leaderships get a new leader epoch.
    BrokerRegistered(Broker),
    /// A broker's state changed, for example to fenced, unfenced or draining.
    BrokerStateChanged {
        broker: BrokerId,
        /// The epoch of the broker's registration.
        epoch: u64,
        /// The new state.
        state: BrokerState,
        /// The new value of [`Broker::is_slow`].
        is_slow: bool,
    },
    /// A broker was removed permanently.
    BrokerRemoved { broker: BrokerId },
    /// The advertised addresses of a broker's Kafka listeners.
    KafkaAdvertised {
        cluster_id: Arc<str>,
        broker: BrokerId,
        /// The epoch of the broker's registration.
        epoch: u64,
        /// One advertised address for each of the broker's Kafka listeners.
        addresses: Vec<KafkaAddress>,
    },
    /// The highest feature level that a broker can read.
    LevelAnnounced {
        cluster_id: Arc<str>,
        broker: BrokerId,
        /// The epoch of the broker's registration.
        epoch: u64,
        /// The highest feature level that the broker supports.
        level: Level,
    },
    /// An event is kept until it is dismissed.
    EventStored { cluster_id: Arc<str>, event: Event },
    /// An operator has dismissed events.
    EventsDismissed {
        cluster_id: Arc<str>,
        /// The events' numbers.
        numbers: BTreeSet<u64>,
    },
    /// The brokers that are out of service from here on.
    BrokersMarked {
        cluster_id: Arc<str>,
        /// All marks after the change.
        marks: BrokerMarks,
    },
    /// The cluster may use features of this level from here on.
    LevelRaised {
        /// The cluster's new feature level.
        level: Level,
    },
    /// The defaults for new topics from here on.
    TopicDefaultsChanged {
        cluster_id: Arc<str>,
        /// Every topic default that is set after the change.
        defaults: TopicDefaults,
    },
    /// The throttle rates of one broker, or the defaults for all, from here on.
    ThrottlesChanged {
        /// The broker; `None` for the defaults.
        broker: Option<BrokerId>,
        /// Every rate that is set after the change.
        rates: Rates,
    },
    /// A topic was created.
    TopicCreated {
        id: TopicId,
        /// The topic's name.
        name: Arc<str>,
        /// Replicas of each partition.
        replicas: u32,
        /// The topic's partitions, numbered from 0.
        partitions: Vec<Partition>,
        /// The settings that were set explicitly.
        config: BTreeMap<String, String>,
        /// The other settings, and which values are inherited.
        notes: ConfigNotes,
        /// The creation time.
        created_at: Timestamp,
        /// The user whose quota the partitions count against.
        creator: Option<Arc<str>>,
        /// `None` in a record from below feature level 6.
        origin: Option<Origin>,
    },
    /// Partitions were added to a topic.
    TopicPartitionsAdded {
        id: TopicId,
        /// The new partitions, with consecutive indexes.
        partitions: Vec<Partition>,
    },
    /// The leader, ISR or replicas of some partitions of a topic changed.
    PartitionsChanged {
        id: TopicId,
        /// The full new state of each, with the next partition epoch.
        partitions: Vec<Partition>,
    },
    /// A topic's settings changed.
    TopicConfigChanged {
        id: TopicId,
        /// The whole set of overrides after the change.
        config: BTreeMap<String, String>,
        /// The other settings, and which values are inherited.
        notes: ConfigNotes,
    },
    /// A topic's mirror changed.
    MirrorChanged { id: TopicId, change: MirrorChange },
    /// These selections replace all earlier ones.
    SelectionsChanged(Vec<Selection>),
    /// Another cluster copies topics of this one.
    CopiesNoted(CopyNote),
    /// The archive's state changed.
    Archive(ArchiveChange),
    /// A topic was deleted, and can be undeleted until a [`Record::TopicDeleted`] follows.
    TopicSoftDeleted {
        id: TopicId,
        /// The times of the deletion.
        deletion: SoftDeletion,
    },
    /// A soft-deleted topic is available again.
    TopicUndeleted {
        id: TopicId,
        /// The topic's name from here on.
        name: Arc<str>,
        /// `None` in a record from below feature level 5.
        undeletion: Option<Arc<Undeletion>>,
    },
    /// A topic got another name.
    TopicRenamed {
        id: TopicId,
        /// The topic's name from here on.
        name: Arc<str>,
        /// The topic's id in Kafka's protocol from here on.
        public_id: TopicId,
    },
    /// A topic was deleted. Brokers must remove its logs.
    TopicDeleted {
        id: TopicId,
        /// The deletion time.
        deleted_at: Timestamp,
    },
    /// A broker has removed its logs of a deleted topic.
    TopicDeletionConfirmed { id: TopicId, broker: BrokerId },
    /// A broker has partition logs of a topic on disk. From here on, a missing one means lost data.
    TopicHeld {
        id: TopicId,
        broker: BrokerId,
        /// Covers the broker's replicas among the partitions below this index.
        partitions: u32,
        /// Partitions whose logs the broker lacks, unless an earlier record reported those logs.
        missing: BTreeSet<PartitionIndex>,
    },
    /// Replaces the facts about a topic's keys.
    TopicKeysChanged {
        /// The cluster's id, for the body that the previous release reads.
        cluster_id: Arc<str>,
        id: TopicId,
        /// The new facts.
        keys: Arc<TopicKeys>,
    },
    /// A broker was allocated the producer ids from the previous `next` up to this one.
    ProducerIdsAllocated {
        broker: BrokerId,
        /// The first unallocated producer id.
        next: u64,
    },
    /// A permission was granted.
    AclAdded(Acl),
    /// A permission was revoked.
    AclRemoved(Acl),
    /// An access control entry was stored.
    AclBindingAdded(AclBinding),
    /// An access control entry was removed.
    AclBindingRemoved(AclBinding),
    /// The quotas of one entity from here on.
    QuotasChanged {
        entity: QuotaEntity,
        /// Every value that is set after the change.
        values: QuotaValues,
    },
    /// The settings of one group from here on.
    GroupConfigChanged {
        group: String,
        /// Every value that is set after the change.
        overrides: BTreeMap<String, String>,
    },
    /// A join token was issued.
    TokenIssued {
        /// The hash of the token's secret.
        hash: [u8; 32],
        /// When the token expires.
        expires_at: Timestamp,
        /// The administrator that created the token.
        issuer: Option<TokenIssuer>,
    },
    /// A join token was redeemed.
    TokenRedeemed {
        /// The hash of the token's secret.
        hash: [u8; 32],
        /// Identifies the joining broker that redeemed the token.
        redeemer: [u8; 32],
        /// The broker id assigned to the joining broker.
        broker: BrokerId,
    },
    /// An expired token was removed.
    TokenRemoved {
        /// The hash of the token's secret.
        hash: [u8; 32],
    },
    /// The cluster's certificate authority was set.
    AuthoritySet {
        /// The authority, encrypted.
        sealed: Arc<[u8]>,
    },
    /// The users or the authority's rotation changed.
    Login(LoginRecord),
    /// A certificate was revoked.
    CertificateRevoked {
        /// The certificate's serial number.
        serial: Arc<[u8]>,
    },
}

/// Bytes that are not a metadata record this version understands.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Not a protobuf message of this schema.
    #[error("it is not a metadata record: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// A kind of record that a newer version added.
    #[error("it is of a kind that this version does not know; a newer broker wrote it")]
    Unknown,
    /// The cluster's feature level is higher than this version's.
    #[error("it raises the cluster's feature level to {0}, and this version has level {max}: upgrade this broker", max = Level::CURRENT)]
    Level(Level),
    /// A field that is missing or out of range.
    #[error("its {0} is missing or out of range")]
    Field(&'static str),
}

impl Record {
    /// Encodes the record for the metadata log.
    pub fn encode(&self) -> Vec<u8> {
        stored::MetadataRecord { body: self.to_proto(), addition: self.to_addition() }.encode_to_vec()
    }

    /// Reads a stored record.
    ///
    /// # Errors
    /// If the bytes are no record, or one of a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Record, DecodeError> {
        let stored::MetadataRecord { body, addition } = stored::MetadataRecord::decode(bytes)?;
        match (Record::from_proto(body)?, addition) {
            (record, None) => Ok(record),
            (Record::ClusterCreated { cluster_id }, Some(addition)) => {
                Record::from_addition(cluster_id, addition)
            }
            (_, Some(_)) => Err(DecodeError::Field("addition")),
        }
    }
}

oneof_codec! {
    Record <=> Body {
        BrokerRegistered(broker) <=> BrokerRegistered(broker),
        BrokerRemoved { broker } <=> BrokerRemoved(stored::BrokerRemoved { broker_id: broker }),
        LevelRaised { level } <=> LevelRaised(level),
        ThrottlesChanged { broker, rates } <=> ThrottlesChanged(stored::Throttles { broker_id: broker, rates }),
        ProducerIdsAllocated { broker, next }
            <=> ProducerIdsAllocated(stored::ProducerIdsAllocated { broker_id: broker, next }),

        TopicCreated { id, name, replicas, partitions, config, notes, created_at, creator, origin }
            <=> TopicCreated(stored::TopicCreated {
                topic_id: id, name, replicas, partitions, config, notes, created_at, creator, origin,
            }),
        TopicPartitionsAdded { id, partitions }
            <=> TopicPartitionsAdded(stored::TopicPartitionsAdded { topic_id: id, partitions }),
        PartitionsChanged { id, partitions }
            <=> PartitionsChanged(stored::PartitionsChanged { topic_id: id, partitions }),
        TopicConfigChanged { id, config, notes }
            <=> TopicConfigChanged(stored::TopicConfigChanged { topic_id: id, config, notes }),
        TopicSoftDeleted { id, deletion } <=> TopicSoftDeleted(stored::TopicSoftDeleted { topic_id: id, deletion }),
        TopicUndeleted { id, name, undeletion }
            <=> TopicUndeleted(stored::TopicUndeleted { topic_id: id, name, undeletion }),
        TopicRenamed { id, name, public_id } <=> TopicRenamed(stored::TopicRenamed { topic_id: id, name, public_id }),
        TopicDeleted { id, deleted_at } <=> TopicDeleted(stored::TopicDeleted { topic_id: id, deleted_at }),
        TopicDeletionConfirmed { id, broker }
            <=> TopicDeletionConfirmed(stored::TopicDeletionConfirmed { topic_id: id, broker_id: broker }),
        TopicHeld { id, broker, partitions, missing }
            <=> TopicHeld(stored::TopicHeld { topic_id: id, broker_id: broker, partitions, missing }),

        MirrorChanged { id, change } <=> MirrorChanged(stored::MirrorChanged { topic_id: id, change }),
        SelectionsChanged(selections) <=> SelectionsChanged(stored::MirrorSelections { selections }),
        CopiesNoted(note) <=> CopiesNoted(note),
        Archive(change) <=> ArchiveChanged(change),

        AclAdded(acl) <=> AclAdded(stored::AclAdded { acl }),
        AclRemoved(acl) <=> AclRemoved(stored::AclRemoved { acl }),
        AclBindingAdded(binding) <=> AclBindingAdded(binding),
        AclBindingRemoved(binding) <=> AclBindingRemoved(binding),
        QuotasChanged { entity, values } <=> QuotasChanged(stored::QuotaEntry { entity, values }),
        GroupConfigChanged { group, overrides } <=> GroupConfigChanged(stored::GroupConfig { group, overrides }),
        TokenIssued { hash as "secret hash", expires_at, issuer }
            <=> TokenIssued(stored::TokenIssued { secret_hash: hash, expires_at, issuer }),
        TokenRedeemed { hash as "secret hash", redeemer as "redeemer", broker }
            <=> TokenRedeemed(stored::TokenRedeemed { secret_hash: hash, redeemer, broker_id: broker }),
        TokenRemoved { hash as "secret hash" } <=> TokenRemoved(stored::TokenRemoved { secret_hash: hash }),
        AuthoritySet { sealed } <=> AuthoritySet(stored::AuthoritySet { sealed }),
        Login(body) <=> Login(stored::LoginRecord { body }),
        CertificateRevoked { serial } <=> CertificateRevoked(stored::CertificateRevoked { serial }),
    }
    encode {
        // `legacy` stores the other fields of these records in an addition.
        Record::ClusterCreated { cluster_id }
        | Record::KafkaAdvertised { cluster_id, .. }
        | Record::LevelAnnounced { cluster_id, .. }
        | Record::EventStored { cluster_id, .. }
        | Record::EventsDismissed { cluster_id, .. }
        | Record::BrokersMarked { cluster_id, .. }
        | Record::TopicKeysChanged { cluster_id, .. }
        | Record::TopicDefaultsChanged { cluster_id, .. } => {
            Body::ClusterCreated(stored::ClusterCreated { cluster_id: cluster_id.to_string() })
        }
        Record::BrokerStateChanged { broker, epoch, state, is_slow } => {
            Body::BrokerStateChanged(stored::BrokerStateChanged {
                broker_id: broker.0,
                broker_epoch: *epoch,
                state: state.to_stored().into(),
                is_relieved: *state == BrokerState::Relieved,
                is_slow: *is_slow,
            })
        }
    }
    decode {
        Body::ClusterCreated(record) => Record::ClusterCreated { cluster_id: record.cluster_id.into() },
        Body::LevelRaised(level) if Level(level) > Level::CURRENT => return Err(DecodeError::Level(Level(level))),
        Body::BrokerStateChanged(record) => Record::BrokerStateChanged {
            broker: BrokerId(record.broker_id),
            epoch: record.broker_epoch,
            state: BrokerState::from_stored(record.state, record.is_relieved)?,
            is_slow: record.is_slow,
        },
    }
}

message_codec! {
    KafkaAddress { listener, host, port as "Kafka port" } <=> stored::KafkaAddress { listener, host, port },
    ConfigNotes { inert, inherited, is_auto_created } <=> stored::ConfigNotes { inert, inherited, is_auto_created },
}

/// Empty notes are omitted.
impl Codec<Option<stored::ConfigNotes>> for ConfigNotes {
    fn to_proto(&self) -> Option<stored::ConfigNotes> {
        (*self != ConfigNotes::default()).then(|| self.to_proto())
    }

    fn from_proto(stored: Option<stored::ConfigNotes>) -> Decoded<ConfigNotes> {
        ConfigNotes::from_proto(stored.unwrap_or_default())
    }
}

impl Codec<stored::BrokerRegistered> for Broker {
    fn to_proto(&self) -> stored::BrokerRegistered {
        let id = |id: &[u8; 16]| if *id == [0; 16] { Vec::new() } else { id.to_vec() };
        stored::BrokerRegistered {
            broker_id: self.id.0,
            broker_epoch: self.epoch,
            host: self.host.clone(),
            port: self.port.into(),
            rack: self.rack.clone(),
            incarnation: id(&self.incarnation),
            directory: id(&self.directory),
            peer_host: self.peer_host.clone(),
            peer_port: self.peer_port.into(),
            node: self.node,
            state: self.state.to_stored().into(),
            is_remembered: self.is_remembered,
            served_epoch: self.served_epoch,
            kafka: self.kafka.to_proto(),
            is_relieved: self.state == BrokerState::Relieved,
            is_slow: self.is_slow,
            level: self.level.0,
        }
    }

    fn from_proto(stored: stored::BrokerRegistered) -> Decoded<Broker> {
        let id = |id: Vec<u8>, field| <[u8; 16]>::from_proto(id).map_err(|_| DecodeError::Field(field));
        let port = |port, field| u16::try_from(port).map_err(|_| DecodeError::Field(field));
        Ok(Broker {
            id: BrokerId(stored.broker_id),
            epoch: stored.broker_epoch,
            incarnation: id(stored.incarnation, "incarnation")?,
            directory: id(stored.directory, "directory")?,
            host: stored.host,
            port: port(stored.port, "port")?,
            peer_host: stored.peer_host,
            peer_port: port(stored.peer_port, "peer port")?,
            rack: stored.rack,
            state: BrokerState::from_stored(stored.state, stored.is_relieved)?,
            is_slow: stored.is_slow,
            node: stored.node,
            is_remembered: stored.is_remembered,
            served_epoch: stored.served_epoch,
            kafka: Codec::from_proto(stored.kafka)?,
            level: Level(stored.level),
        })
    }
}

impl Codec<stored::PartitionAssignment> for Partition {
    fn to_proto(&self) -> stored::PartitionAssignment {
        stored::PartitionAssignment {
            partition: self.index.0,
            replicas: self.replicas.to_proto(),
            leader: self.leader.map_or(0, |leader| leader.0),
            leader_epoch: self.leader_epoch.0,
            partition_epoch: self.partition_epoch,
            in_sync_replicas: self.in_sync.to_proto(),
            has_no_leader: self.leader.is_none(),
            eligible_leader_replicas: self.eligible.to_proto(),
            adding_replicas: self.adding.to_proto(),
            removing_replicas: self.removing.to_proto(),
            original_replicas: self.original.to_proto(),
            is_recovering: self.is_recovering,
            suspect_replicas: self.suspects.to_proto(),
            witness_replicas: self.witnesses.to_proto(),
            doubtful_epochs: self.doubtful.to_stored(),
            unclean_leader_epoch: self.unclean_epoch.to_proto(),
        }
    }

    fn from_proto(stored: stored::PartitionAssignment) -> Decoded<Partition> {
        let ids = |brokers: Vec<u32>| brokers.into_iter().map(BrokerId).collect();
        // Records of early releases say only that the partition is recovering from an unclean election.
        let unclean = stored.unclean_leader_epoch.or(stored.is_recovering.then_some(stored.leader_epoch));
        Ok(Partition {
            index: PartitionIndex(stored.partition),
            replicas: ids(stored.replicas),
            leader: (!stored.has_no_leader).then_some(BrokerId(stored.leader)),
            leader_epoch: LeaderEpoch(stored.leader_epoch),
            partition_epoch: stored.partition_epoch,
            in_sync: ids(stored.in_sync_replicas),
            eligible: ids(stored.eligible_leader_replicas),
            adding: ids(stored.adding_replicas),
            removing: ids(stored.removing_replicas),
            original: ids(stored.original_replicas),
            is_recovering: stored.is_recovering,
            suspects: ids(stored.suspect_replicas),
            unclean_epoch: unclean.map(LeaderEpoch),
            witnesses: ids(stored.witness_replicas),
            doubtful: DoubtfulEpochs::from_stored(stored.doubtful_epochs),
        })
    }
}

impl Codec<stored::Acl> for Acl {
    fn to_proto(&self) -> stored::Acl {
        let (topic_prefix, group_prefix) = match self.operation {
            Role::Join => (String::new(), self.prefix.clone()),
            _ => (self.prefix.clone(), String::new()),
        };
        let (principal, operation) = (self.principal.clone(), self.operation.to_stored().into());
        stored::Acl { principal, operation, topic_prefix, group_prefix }
    }

    fn from_proto(stored: stored::Acl) -> Decoded<Acl> {
        let operation = Role::from_stored(stored.operation)?;
        let (prefix, other) = match operation {
            Role::Join => (stored.group_prefix, stored.topic_prefix),
            _ => (stored.topic_prefix, stored.group_prefix),
        };
        if !other.is_empty() {
            return Err(DecodeError::Field("prefix"));
        }
        Ok(Acl { principal: stored.principal, operation, prefix })
    }
}

required_codec!(Acl, stored::Acl, "right");

impl Role {
    fn to_stored(self) -> stored::AclOperation {
        match self {
            Role::Produce => stored::AclOperation::Produce,
            Role::Consume => stored::AclOperation::Consume,
            Role::Join => stored::AclOperation::Join,
            Role::Manage => stored::AclOperation::Manage,
            Role::Administer => stored::AclOperation::Administer,
        }
    }

    fn from_stored(stored: i32) -> Result<Role, DecodeError> {
        match stored::AclOperation::try_from(stored) {
            Ok(stored::AclOperation::Produce) => Ok(Role::Produce),
            Ok(stored::AclOperation::Consume) => Ok(Role::Consume),
            Ok(stored::AclOperation::Join) => Ok(Role::Join),
            Ok(stored::AclOperation::Manage) => Ok(Role::Manage),
            Ok(stored::AclOperation::Administer) => Ok(Role::Administer),
            Ok(stored::AclOperation::None) | Err(_) => Err(DecodeError::Field("operation")),
        }
    }
}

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
use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, PartitionIndex, Timestamp, TopicId};

use super::archive::ArchiveChange;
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
use super::{quotas, throttles};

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
        stored::MetadataRecord { body: Some(self.to_stored()), addition: self.to_addition() }.encode_to_vec()
    }

    /// Reads a stored record.
    ///
    /// # Errors
    /// If the bytes are no record, or one of a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Record, DecodeError> {
        let stored::MetadataRecord { body, addition } = stored::MetadataRecord::decode(bytes)?;
        match (Record::from_stored(body.ok_or(DecodeError::Unknown)?)?, addition) {
            (record, None) => Ok(record),
            (Record::ClusterCreated { cluster_id }, Some(addition)) => {
                Record::from_addition(cluster_id, addition)
            }
            (_, Some(_)) => Err(DecodeError::Field("addition")),
        }
    }

    fn to_stored(&self) -> Body {
        match self.clone() {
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
            Record::LevelRaised { level } => Body::LevelRaised(level.0),
            Record::ThrottlesChanged { broker, rates } => {
                Body::ThrottlesChanged(throttles::to_stored(broker, rates))
            }
            Record::BrokerRegistered(broker) => Body::BrokerRegistered(broker.to_stored()),
            Record::BrokerStateChanged { broker, epoch, state, is_slow } => {
                Body::BrokerStateChanged(stored::BrokerStateChanged {
                    broker_id: broker.0,
                    broker_epoch: epoch,
                    state: state.to_stored().into(),
                    is_relieved: state == BrokerState::Relieved,
                    is_slow,
                })
            }
            Record::BrokerRemoved { broker } => {
                Body::BrokerRemoved(stored::BrokerRemoved { broker_id: broker.0 })
            }
            Record::TopicCreated {
                id,
                name,
                replicas,
                partitions,
                config,
                notes,
                created_at,
                creator,
                origin,
            } => Body::TopicCreated(stored::TopicCreated {
                topic_id: id.0.to_vec(),
                name: name.to_string(),
                replicas,
                partitions: partitions.iter().map(Partition::to_stored).collect(),
                config,
                notes: notes.to_stored(),
                created_at: created_at.0,
                creator: creator.as_deref().unwrap_or_default().to_owned(),
                origin: Origin::to_stored(origin),
            }),
            Record::TopicPartitionsAdded { id, partitions } => {
                let partitions = partitions.iter().map(Partition::to_stored).collect();
                Body::TopicPartitionsAdded(stored::TopicPartitionsAdded {
                    topic_id: id.0.to_vec(),
                    partitions,
                })
            }
            Record::PartitionsChanged { id, partitions } => {
                let partitions = partitions.iter().map(Partition::to_stored).collect();
                Body::PartitionsChanged(stored::PartitionsChanged { topic_id: id.0.to_vec(), partitions })
            }
            Record::TopicConfigChanged { id, config, notes } => {
                Body::TopicConfigChanged(stored::TopicConfigChanged {
                    topic_id: id.0.to_vec(),
                    config,
                    notes: notes.to_stored(),
                })
            }
            Record::TopicSoftDeleted { id, deletion } => Body::TopicSoftDeleted(stored::TopicSoftDeleted {
                topic_id: id.0.to_vec(),
                deletion: Some(deletion.to_stored()),
            }),
            Record::TopicUndeleted { id, name, undeletion } => Body::TopicUndeleted(stored::TopicUndeleted {
                topic_id: id.0.to_vec(),
                name: name.to_string(),
                undeletion: undeletion.as_deref().map(Undeletion::to_stored),
            }),
            Record::TopicRenamed { id, name, public_id } => Body::TopicRenamed(stored::TopicRenamed {
                topic_id: id.0.to_vec(),
                name: name.to_string(),
                public_id: public_id.0.to_vec(),
            }),
            Record::TopicDeleted { id, deleted_at } => {
                Body::TopicDeleted(stored::TopicDeleted { topic_id: id.0.to_vec(), deleted_at: deleted_at.0 })
            }
            Record::TopicDeletionConfirmed { id, broker } => {
                Body::TopicDeletionConfirmed(stored::TopicDeletionConfirmed {
                    topic_id: id.0.to_vec(),
                    broker_id: broker.0,
                })
            }
            Record::TopicHeld { id, broker, partitions, missing } => Body::TopicHeld(stored::TopicHeld {
                topic_id: id.0.to_vec(),
                broker_id: broker.0,
                partitions,
                missing: missing.into_iter().map(|index| index.0).collect(),
            }),
            Record::ProducerIdsAllocated { broker, next } => {
                Body::ProducerIdsAllocated(stored::ProducerIdsAllocated { broker_id: broker.0, next })
            }
            Record::MirrorChanged { id, change } => Body::MirrorChanged(change.into_stored(id)),
            Record::SelectionsChanged(all) => Body::SelectionsChanged(stored::MirrorSelections {
                selections: all.iter().map(Selection::to_stored).collect(),
            }),
            Record::CopiesNoted(note) => Body::CopiesNoted(note.into_stored()),
            Record::Archive(change) => Body::ArchiveChanged(change.to_stored()),
            Record::AclBindingAdded(binding) => Body::AclBindingAdded((&binding).into()),
            Record::AclBindingRemoved(binding) => Body::AclBindingRemoved((&binding).into()),
            Record::GroupConfigChanged { group, overrides } => {
                Body::GroupConfigChanged(stored::GroupConfig { group, overrides })
            }
            Record::QuotasChanged { entity, values } => {
                Body::QuotasChanged(quotas::to_stored(&entity, &values))
            }
            Record::AclAdded(acl) => Body::AclAdded(stored::AclAdded { acl: Some(acl.to_stored()) }),
            Record::AclRemoved(acl) => Body::AclRemoved(stored::AclRemoved { acl: Some(acl.to_stored()) }),
            Record::TokenIssued { hash, expires_at, issuer } => Body::TokenIssued(stored::TokenIssued {
                issuer: issuer.as_ref().map(TokenIssuer::to_stored),
                secret_hash: hash.to_vec(),
                expires_at: expires_at.0,
            }),
            Record::TokenRedeemed { hash, redeemer, broker } => Body::TokenRedeemed(stored::TokenRedeemed {
                secret_hash: hash.to_vec(),
                redeemer: redeemer.to_vec(),
                broker_id: broker.0,
            }),
            Record::TokenRemoved { hash } => {
                Body::TokenRemoved(stored::TokenRemoved { secret_hash: hash.to_vec() })
            }
            Record::AuthoritySet { sealed } => {
                Body::AuthoritySet(stored::AuthoritySet { sealed: sealed.to_vec() })
            }
            Record::Login(record) => Body::Login(record.to_stored()),
            Record::CertificateRevoked { serial } => {
                Body::CertificateRevoked(stored::CertificateRevoked { serial: serial.to_vec() })
            }
        }
    }

    fn from_stored(body: Body) -> Result<Record, DecodeError> {
        Ok(match body {
            Body::ClusterCreated(record) => Record::ClusterCreated { cluster_id: record.cluster_id.into() },
            Body::LevelRaised(level) if Level(level) > Level::CURRENT => {
                return Err(DecodeError::Level(Level(level)));
            }
            Body::LevelRaised(level) => Record::LevelRaised { level: Level(level) },
            Body::ThrottlesChanged(record) => {
                Record::ThrottlesChanged { broker: record.broker_id.map(BrokerId), rates: record.rates }
            }
            Body::BrokerRegistered(record) => Record::BrokerRegistered(Broker::from_stored(record)?),
            Body::BrokerStateChanged(record) => Record::BrokerStateChanged {
                broker: BrokerId(record.broker_id),
                epoch: record.broker_epoch,
                state: BrokerState::from_stored(record.state, record.is_relieved)?,
                is_slow: record.is_slow,
            },
            Body::BrokerRemoved(record) => Record::BrokerRemoved { broker: BrokerId(record.broker_id) },
            Body::TopicCreated(record) => Record::TopicCreated {
                id: decode_topic_id(&record.topic_id)?,
                name: record.name.into(),
                replicas: record.replicas,
                partitions: record.partitions.into_iter().map(Partition::from_stored).collect(),
                config: record.config,
                notes: ConfigNotes::from_stored(record.notes),
                created_at: Timestamp(record.created_at),
                creator: decode_creator(record.creator),
                origin: Origin::from_stored(record.origin),
            },
            Body::TopicPartitionsAdded(record) => Record::TopicPartitionsAdded {
                id: decode_topic_id(&record.topic_id)?,
                partitions: record.partitions.into_iter().map(Partition::from_stored).collect(),
            },
            Body::PartitionsChanged(record) => Record::PartitionsChanged {
                id: decode_topic_id(&record.topic_id)?,
                partitions: record.partitions.into_iter().map(Partition::from_stored).collect(),
            },
            Body::TopicConfigChanged(record) => Record::TopicConfigChanged {
                id: decode_topic_id(&record.topic_id)?,
                config: record.config,
                notes: ConfigNotes::from_stored(record.notes),
            },
            Body::TopicSoftDeleted(record) => Record::TopicSoftDeleted {
                id: decode_topic_id(&record.topic_id)?,
                deletion: SoftDeletion::from_stored(record.deletion.ok_or(DecodeError::Field("deletion"))?),
            },
            Body::TopicUndeleted(record) => Record::TopicUndeleted {
                id: decode_topic_id(&record.topic_id)?,
                name: record.name.into(),
                undeletion: record.undeletion.map(Undeletion::from_stored).transpose()?.map(Arc::new),
            },
            Body::TopicRenamed(record) => Record::TopicRenamed {
                id: decode_topic_id(&record.topic_id)?,
                name: record.name.into(),
                public_id: decode_topic_id(&record.public_id)?,
            },
            Body::TopicDeleted(record) => Record::TopicDeleted {
                id: decode_topic_id(&record.topic_id)?,
                deleted_at: Timestamp(record.deleted_at),
            },
            Body::TopicDeletionConfirmed(record) => Record::TopicDeletionConfirmed {
                id: decode_topic_id(&record.topic_id)?,
                broker: BrokerId(record.broker_id),
            },
            Body::TopicHeld(record) => Record::TopicHeld {
                id: decode_topic_id(&record.topic_id)?,
                broker: BrokerId(record.broker_id),
                partitions: record.partitions,
                missing: record.missing.into_iter().map(PartitionIndex).collect_set(),
            },
            Body::ProducerIdsAllocated(record) => {
                Record::ProducerIdsAllocated { broker: BrokerId(record.broker_id), next: record.next }
            }
            Body::MirrorChanged(record) => Record::MirrorChanged {
                id: decode_topic_id(&record.topic_id)?,
                change: MirrorChange::from_stored(record.change)?,
            },
            Body::SelectionsChanged(all) => {
                Record::SelectionsChanged(all.selections.into_iter().map(Selection::from_stored).collect())
            }
            Body::CopiesNoted(note) => Record::CopiesNoted(CopyNote::from_stored(note)?),
            Body::ArchiveChanged(change) => Record::Archive(ArchiveChange::from_stored(change)?),
            Body::AclBindingAdded(binding) => Record::AclBindingAdded(decode_acl_binding(binding)?),
            Body::AclBindingRemoved(binding) => Record::AclBindingRemoved(decode_acl_binding(binding)?),
            Body::GroupConfigChanged(stored::GroupConfig { group, overrides }) => {
                Record::GroupConfigChanged { group, overrides }
            }
            Body::QuotasChanged(record) => {
                let (entity, values) = quotas::from_stored(record);
                Record::QuotasChanged { entity, values }
            }
            Body::AclAdded(record) => Record::AclAdded(Acl::from_stored(record.acl)?),
            Body::AclRemoved(record) => Record::AclRemoved(Acl::from_stored(record.acl)?),
            Body::TokenIssued(record) => Record::TokenIssued {
                hash: decode_array(&record.secret_hash, "secret hash")?,
                expires_at: Timestamp(record.expires_at),
                issuer: record.issuer.map(TokenIssuer::from_stored),
            },
            Body::TokenRedeemed(record) => Record::TokenRedeemed {
                hash: decode_array(&record.secret_hash, "secret hash")?,
                redeemer: decode_array(&record.redeemer, "redeemer")?,
                broker: BrokerId(record.broker_id),
            },
            Body::TokenRemoved(record) => {
                Record::TokenRemoved { hash: decode_array(&record.secret_hash, "secret hash")? }
            }
            Body::AuthoritySet(record) => Record::AuthoritySet { sealed: record.sealed.into() },
            Body::Login(record) => Record::Login(LoginRecord::from_stored(record)?),
            Body::CertificateRevoked(record) => Record::CertificateRevoked { serial: record.serial.into() },
        })
    }
}

impl Broker {
    pub(crate) fn to_stored(&self) -> stored::BrokerRegistered {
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
            kafka: KafkaAddress::all_to_stored(&self.kafka),
            is_relieved: self.state == BrokerState::Relieved,
            is_slow: self.is_slow,
            level: self.level.0,
        }
    }

    pub(crate) fn from_stored(stored: stored::BrokerRegistered) -> Result<Broker, DecodeError> {
        let port = |port, field| u16::try_from(port).map_err(|_| DecodeError::Field(field));
        Ok(Broker {
            id: BrokerId(stored.broker_id),
            epoch: stored.broker_epoch,
            incarnation: decode_id_or_zeros(&stored.incarnation, "incarnation")?,
            directory: decode_id_or_zeros(&stored.directory, "directory")?,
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
            kafka: KafkaAddress::all_from_stored(stored.kafka)?,
            level: Level(stored.level),
        })
    }
}

impl KafkaAddress {
    pub(crate) fn all_to_stored(addresses: &[KafkaAddress]) -> Vec<stored::KafkaAddress> {
        let one = |KafkaAddress { listener, host, port }| stored::KafkaAddress {
            listener,
            host,
            port: port.into(),
        };
        addresses.iter().cloned().map(one).collect()
    }

    pub(crate) fn all_from_stored(
        stored: Vec<stored::KafkaAddress>,
    ) -> Result<Vec<KafkaAddress>, DecodeError> {
        let one = |stored::KafkaAddress { listener, host, port }| {
            let port = u16::try_from(port).map_err(|_| DecodeError::Field("Kafka port"))?;
            Ok(KafkaAddress { listener, host, port })
        };
        stored.into_iter().map(one).collect()
    }
}

impl ConfigNotes {
    pub(crate) fn to_stored(&self) -> Option<stored::ConfigNotes> {
        let notes = || stored::ConfigNotes {
            inert: self.inert.clone(),
            inherited: self.inherited.iter().cloned().collect(),
            is_auto_created: self.is_auto_created,
        };
        (*self != ConfigNotes::default()).then(notes)
    }

    pub(crate) fn from_stored(stored: Option<stored::ConfigNotes>) -> ConfigNotes {
        let stored::ConfigNotes { inert, inherited, is_auto_created } = stored.unwrap_or_default();
        ConfigNotes { inert, inherited: inherited.into_iter().collect_set(), is_auto_created }
    }
}

impl Partition {
    pub(crate) fn to_stored(&self) -> stored::PartitionAssignment {
        let ids = |brokers: &[BrokerId]| brokers.iter().map(|id| id.0).collect();
        stored::PartitionAssignment {
            partition: self.index.0,
            replicas: ids(&self.replicas),
            leader: self.leader.map_or(0, |leader| leader.0),
            leader_epoch: self.leader_epoch.0,
            partition_epoch: self.partition_epoch,
            in_sync_replicas: ids(&self.in_sync),
            has_no_leader: self.leader.is_none(),
            eligible_leader_replicas: ids(&self.eligible),
            adding_replicas: ids(&self.adding),
            removing_replicas: ids(&self.removing),
            original_replicas: ids(&self.original),
            is_recovering: self.is_recovering,
            suspect_replicas: ids(&self.suspects),
            witness_replicas: ids(&self.witnesses),
            doubtful_epochs: self.doubtful.to_stored(),
            unclean_leader_epoch: self.unclean_epoch.map(|epoch| epoch.0),
        }
    }

    pub(crate) fn from_stored(stored: stored::PartitionAssignment) -> Partition {
        let ids = |brokers: Vec<u32>| brokers.into_iter().map(BrokerId).collect();
        // Records of early releases say only that the partition is recovering from an unclean election.
        let unclean = stored.unclean_leader_epoch.or(stored.is_recovering.then_some(stored.leader_epoch));
        Partition {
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
        }
    }
}

impl Acl {
    pub(crate) fn to_stored(&self) -> stored::Acl {
        let (topic_prefix, group_prefix) = match self.operation {
            Role::Join => (String::new(), self.prefix.clone()),
            _ => (self.prefix.clone(), String::new()),
        };
        let (principal, operation) = (self.principal.clone(), self.operation.to_stored().into());
        stored::Acl { principal, operation, topic_prefix, group_prefix }
    }

    pub(crate) fn from_stored(stored: Option<stored::Acl>) -> Result<Acl, DecodeError> {
        let stored = stored.ok_or(DecodeError::Field("right"))?;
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

pub(crate) fn decode_acl_binding(stored: stored::AclBinding) -> Result<AclBinding, DecodeError> {
    stored.try_into().map_err(|_| DecodeError::Field("access control entry"))
}

pub(crate) fn decode_creator(stored: String) -> Option<Arc<str>> {
    (!stored.is_empty()).then(|| stored.into())
}

pub(crate) fn decode_topic_id(bytes: &[u8]) -> Result<TopicId, DecodeError> {
    TopicId::from_slice(bytes).ok_or(DecodeError::Field("topic id"))
}

pub(crate) fn decode_array<const N: usize>(
    bytes: &[u8],
    field: &'static str,
) -> Result<[u8; N], DecodeError> {
    bytes.try_into().map_err(|_| DecodeError::Field(field))
}

/// Decodes a 16-byte id. An empty field, as in records that predate it, means zeros.
pub(crate) fn decode_id_or_zeros(bytes: &[u8], field: &'static str) -> Result<[u8; 16], DecodeError> {
    if bytes.is_empty() { Ok([0; 16]) } else { decode_array(bytes, field) }
}

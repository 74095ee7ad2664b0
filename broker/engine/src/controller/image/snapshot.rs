//! Snapshots of the image, so that a lagging node need not replay the whole log.
//!
//! The encoding is deterministic.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use quire_protocol::rpc::metadata as stored;
use quire_protocol::topic_config::{TopicConfig, TopicConfigError};
use quire_protocol::{BrokerId, CollectBTree, PartitionIndex, Timestamp, TopicId, limits};

use super::archive::ArchiveState;
use super::events::{Event, Events};
use super::features::Level;
use super::keys::TopicKeys;
use super::logins::Logins;
use super::marks::BrokerMarks;
use super::mirrors::{CopiedTopic, Selection, TopicMirror};
use super::origin::{FormerNames, Origin};
use super::records::{DecodeError, decode_acl_binding, decode_array, decode_creator, decode_topic_id};
use super::settings::{ConfigNotes, TopicDefaults};
use super::soft_deletion::SoftDeletion;
use super::undeletion::Undeletion;
use super::{Acl, Broker, DeletedTopic, Image, LogsOnDisk, Partition, PartitionList, Token, Topic};
use super::{quotas, throttles};

/// The lowest snapshot version. Once the cluster's feature level is raised, the version is that level, so
/// a broker with a lower level rejects the snapshot.
const VERSION_MIN: u32 = 1;

/// Bytes that are not an image this version understands.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The snapshot exceeds the size limit.
    #[error("it has {0} bytes, at most {max} are read", max = limits::METADATA_SNAPSHOT_BYTES_MAX)]
    TooLong(usize),
    /// The version is not supported.
    #[error("it is of version {0}, this broker reads {VERSION_MIN} to {max}", max = Level::CURRENT)]
    Version(u32),
    /// A part is malformed.
    #[error(transparent)]
    Part(#[from] DecodeError),
    /// Settings that this version does not know or accept.
    #[error(transparent)]
    Config(#[from] TopicConfigError),
    /// Parts that contradict each other.
    #[error("its {0} contradict each other")]
    Contradiction(&'static str),
}

impl From<prost::DecodeError> for SnapshotError {
    fn from(error: prost::DecodeError) -> SnapshotError {
        SnapshotError::Part(error.into())
    }
}

impl Image {
    /// Encodes the whole image.
    pub fn encode_snapshot(&self) -> Vec<u8> {
        let snapshot = stored::Snapshot {
            version: self.level.0.max(VERSION_MIN),
            topic_defaults: self.topic_defaults.0.clone(),
            throttles: self
                .throttles
                .iter()
                .map(|(id, rates)| throttles::to_stored(*id, rates.clone()))
                .collect(),
            cluster_id: self.cluster_id.as_deref().unwrap_or_default().to_owned(),
            brokers: self.brokers.values().map(Broker::to_stored).collect(),
            topics: self.topics.by_id().map(|topic| topic.to_stored()).collect(),
            deleted_topics: self.deleted.values().map(DeletedTopic::to_stored).collect(),
            removed_brokers: self.removed_brokers.iter().map(|id| id.0).collect(),
            next_broker_id: self.next_broker.0,
            next_producer_id: self.next_producer_id,
            acls: self.acls.roles().map(Acl::to_stored).collect(),
            acl_bindings: self.acls.bindings().map(Into::into).collect(),
            quotas: self.quotas.entries().map(|(entity, values)| quotas::to_stored(entity, values)).collect(),
            group_configs: self
                .configured_groups()
                .map(|(group, set)| stored::GroupConfig { group: group.to_owned(), overrides: set.clone() })
                .collect(),
            tokens: self.tokens.iter().map(|(hash, token)| token.to_stored(hash)).collect(),
            authority: self.authority.as_deref().unwrap_or_default().to_vec(),
            archive: self.archive().map(ArchiveState::to_stored),
            logins: self.logins.to_stored(),
            selections: self.selections.iter().map(Selection::to_stored).collect(),
            copied_topics: self.copied_topics.iter().map(|(id, topic)| topic.to_stored(*id)).collect(),
            events: self.events.open.iter().cloned().map(Event::into_stored).collect(),
            last_event_number: self.events.last_number,
            former_names: self.former_names.to_stored(),
            broker_marks: (self.marks != BrokerMarks::default()).then(|| self.marks.to_stored()),
            revoked_certificates: self.revoked.iter().map(|serial| serial.to_vec()).collect(),
        };
        snapshot.encode_to_vec()
    }

    /// Reads what [`Image::encode_snapshot`] wrote.
    ///
    /// # Errors
    /// If the bytes are no image, or one of a newer version.
    pub fn decode_snapshot(bytes: &[u8]) -> Result<Image, SnapshotError> {
        if bytes.len() > limits::METADATA_SNAPSHOT_BYTES_MAX {
            return Err(SnapshotError::TooLong(bytes.len()));
        }
        let snapshot = stored::Snapshot::decode(bytes)?;
        if !(VERSION_MIN..=Level::CURRENT.0).contains(&snapshot.version) {
            return Err(SnapshotError::Version(snapshot.version));
        }
        let mut image = Image {
            cluster_id: Some(snapshot.cluster_id).filter(|id| !id.is_empty()).map(Into::into),
            removed_brokers: snapshot.removed_brokers.into_iter().map(BrokerId).collect_set(),
            next_broker: BrokerId(snapshot.next_broker_id),
            next_producer_id: snapshot.next_producer_id,
            authority: Some(snapshot.authority).filter(|sealed| !sealed.is_empty()).map(Into::into),
            logins: Arc::new(Logins::from_stored(snapshot.logins)?),
            revoked: snapshot.revoked_certificates.into_iter().map(Into::into).collect_set(),
            topic_defaults: TopicDefaults(snapshot.topic_defaults),
            level: Level(if snapshot.version > VERSION_MIN { snapshot.version } else { 0 }),
            archive: snapshot.archive.map(ArchiveState::from_stored).transpose()?.unwrap_or_default(),
            selections: snapshot.selections.into_iter().map(Selection::from_stored).collect(),
            copied_topics: snapshot
                .copied_topics
                .into_iter()
                .map(CopiedTopic::from_stored)
                .collect::<Result<_, _>>()?,
            events: Arc::new(Events {
                open: snapshot.events.into_iter().map(Event::from_stored).collect(),
                last_number: snapshot.last_event_number,
            }),
            marks: snapshot.broker_marks.map(BrokerMarks::from_stored).unwrap_or_default(),
            former_names: FormerNames::from_stored(snapshot.former_names)?,
            ..Image::default()
        };
        for broker in snapshot.brokers {
            let broker = Broker::from_stored(broker)?;
            if image.brokers.insert(broker.id, broker).is_some() {
                return Err(SnapshotError::Contradiction("brokers"));
            }
        }
        for stored in snapshot.throttles {
            image.set_throttles(stored.broker_id.map(BrokerId), stored.rates);
        }
        for topic in snapshot.topics {
            image.insert_topic(Topic::from_stored(topic)?)?;
        }
        for topic in snapshot.deleted_topics {
            let topic = DeletedTopic::from_stored(topic)?;
            image.deleted.insert(topic.id, topic);
        }
        let acls = Arc::make_mut(&mut image.acls);
        for acl in snapshot.acls {
            acls.add_role(&Acl::from_stored(Some(acl))?);
        }
        for binding in snapshot.acl_bindings {
            acls.add_binding(&decode_acl_binding(binding)?);
        }
        for (entity, values) in snapshot.quotas.into_iter().map(quotas::from_stored) {
            Arc::make_mut(&mut image.quotas).replace(entity, values);
        }
        for config in snapshot.group_configs {
            image.replace_group_config(&config.group, config.overrides);
        }
        for token in snapshot.tokens {
            let hash = decode_array(&token.secret_hash, "secret hash")?;
            image.tokens.insert(hash, Token::from_stored(token)?);
        }
        Ok(image)
    }

    fn insert_topic(&mut self, topic: Topic) -> Result<(), SnapshotError> {
        let namesake = self.topic_named(&topic.name).filter(|_| topic.soft_deletion.is_none());
        if self.replicated_topic(topic.id).or(namesake).is_some() {
            return Err(SnapshotError::Contradiction("topics"));
        }
        self.topics.insert(topic);
        Ok(())
    }
}

impl Topic {
    pub(in crate::controller) fn to_stored(&self) -> stored::TopicImage {
        let held = |(broker, held): (&BrokerId, &LogsOnDisk)| stored::Held {
            broker_id: broker.0,
            partitions: held.partitions,
            missing: held.missing.iter().map(|index| index.0).collect(),
        };
        stored::TopicImage {
            topic_id: self.id.0.to_vec(),
            name: self.name.to_string(),
            replicas: self.replicas,
            partitions: self.partitions.iter().map(|partition| partition.to_stored()).collect(),
            config: self.overrides.clone(),
            notes: self.notes.to_stored(),
            created_at: self.created_at.0,
            creator: self.creator.as_deref().unwrap_or_default().to_owned(),
            held: self.held.iter().map(held).collect(),
            mirror: self.mirror.as_deref().map(TopicMirror::to_stored),
            soft_deletion: self.soft_deletion.map(SoftDeletion::to_stored),
            public_id: self.renamed_id.map(|id| id.0.to_vec()),
            earlier_names: self
                .earlier_names
                .iter()
                .map(|(name, until)| (name.clone(), until.0))
                .collect_map(),
            undeletion: self.undeletion.as_deref().map(Undeletion::to_stored),
            origin: Origin::to_stored(self.stored_origin),
            keys: self.keys.as_deref().map(TopicKeys::to_stored),
        }
    }

    pub(in crate::controller) fn from_stored(stored: stored::TopicImage) -> Result<Topic, SnapshotError> {
        let mut partitions = PartitionList::default();
        for partition in stored.partitions.into_iter().map(Partition::from_stored) {
            if partition.index.0 as usize != partitions.len() {
                return Err(SnapshotError::Contradiction("partitions"));
            }
            partitions.set(partition);
        }
        let config: BTreeMap<String, String> = stored.config;
        let held = |held: stored::Held| {
            let missing = held.missing.into_iter().map(PartitionIndex).collect_set();
            (BrokerId(held.broker_id), LogsOnDisk { partitions: held.partitions, missing })
        };
        Ok(Topic {
            id: decode_topic_id(&stored.topic_id)?,
            name: stored.name.into(),
            replicas: stored.replicas,
            partitions,
            config: Arc::new(TopicConfig::with_overrides(&config)?),
            overrides: config,
            notes: ConfigNotes::from_stored(stored.notes),
            created_at: Timestamp(stored.created_at),
            creator: decode_creator(stored.creator),
            held: stored.held.into_iter().map(held).collect_map(),
            mirror: stored.mirror.map(TopicMirror::from_stored).transpose()?.map(Arc::new),
            soft_deletion: stored.soft_deletion.map(SoftDeletion::from_stored),
            renamed_id: stored.public_id.as_deref().map(decode_topic_id).transpose()?,
            earlier_names: stored
                .earlier_names
                .into_iter()
                .map(|(name, until)| (name, Timestamp(until)))
                .collect_map(),
            undeletion: stored.undeletion.map(Undeletion::from_stored).transpose()?.map(Arc::new),
            stored_origin: Origin::from_stored(stored.origin),
            keys: stored.keys.map(TopicKeys::from_stored).map(Arc::new),
        })
    }
}

impl DeletedTopic {
    fn to_stored(&self) -> stored::DeletedTopic {
        stored::DeletedTopic {
            topic_id: self.id.0.to_vec(),
            name: self.name.to_string(),
            deleted_at: self.deleted_at.0,
            partitions: self.partitions,
            unconfirmed: self.unconfirmed.iter().map(|id| id.0).collect(),
        }
    }

    fn from_stored(stored: stored::DeletedTopic) -> Result<DeletedTopic, SnapshotError> {
        let id: TopicId = decode_topic_id(&stored.topic_id)?;
        Ok(DeletedTopic {
            id,
            name: stored.name.into(),
            deleted_at: Timestamp(stored.deleted_at),
            partitions: stored.partitions,
            unconfirmed: stored.unconfirmed.into_iter().map(BrokerId).collect_set(),
        })
    }
}

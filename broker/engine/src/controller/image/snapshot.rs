//! Snapshots of the image, so that a lagging node need not replay the whole log.
//!
//! The encoding is deterministic.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use quire_protocol::rpc::metadata as stored;
use quire_protocol::topic_config::{TopicConfig, TopicConfigError};
use quire_protocol::{BrokerId, CollectBTree, Timestamp, limits};

use super::archive::ArchiveState;
use super::codec::{Codec, Decoded, decode_array, message_codec};
use super::events::Events;
use super::features::Level;
use super::marks::BrokerMarks;
use super::mirrors::CopiedTopic;
use super::origin::FormerNames;
use super::records::DecodeError;
use super::settings::TopicDefaults;
use super::{Acl, Broker, DeletedTopic, Image, LogsOnDisk, Partition, PartitionList, Token, Topic};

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
        let quotas = self.quotas.entries().map(|(entity, values)| stored::QuotaEntry {
            entity: entity.to_proto(),
            values: values.to_proto(),
        });
        let snapshot = stored::Snapshot {
            version: self.level.0.max(VERSION_MIN),
            topic_defaults: self.topic_defaults.0.clone(),
            throttles: self
                .throttles
                .iter()
                .map(|(id, rates)| stored::Throttles { broker_id: id.to_proto(), rates: rates.clone() })
                .collect(),
            cluster_id: self.cluster_id.to_proto(),
            brokers: self.brokers.values().map(Broker::to_proto).collect(),
            topics: self.topics.by_id().map(|topic| topic.to_stored()).collect(),
            deleted_topics: self.deleted.values().map(DeletedTopic::to_proto).collect(),
            removed_brokers: self.removed_brokers.to_proto(),
            next_broker_id: self.next_broker.0,
            next_producer_id: self.next_producer_id,
            acls: self.acls.roles().map(Acl::to_proto).collect(),
            acl_bindings: self.acls.bindings().map(Into::into).collect(),
            quotas: quotas.collect(),
            group_configs: self
                .configured_groups()
                .map(|(group, set)| stored::GroupConfig { group: group.to_owned(), overrides: set.clone() })
                .collect(),
            tokens: self.tokens.iter().map(|(hash, token)| token.to_stored(hash)).collect(),
            authority: self.authority.as_deref().unwrap_or_default().to_vec(),
            archive: self.archive().map(ArchiveState::to_proto),
            logins: self.logins.to_proto(),
            selections: self.selections.to_proto(),
            copied_topics: self.copied_topics.iter().map(|(id, topic)| topic.to_stored(*id)).collect(),
            events: self.events.open.to_proto(),
            last_event_number: self.events.last_number,
            former_names: self.former_names.to_stored(),
            broker_marks: (self.marks != BrokerMarks::default()).then(|| self.marks.to_proto()),
            revoked_certificates: self.revoked.to_proto(),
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
            cluster_id: Codec::from_proto(snapshot.cluster_id)?,
            removed_brokers: Codec::from_proto(snapshot.removed_brokers)?,
            next_broker: BrokerId(snapshot.next_broker_id),
            next_producer_id: snapshot.next_producer_id,
            authority: Some(snapshot.authority).filter(|sealed| !sealed.is_empty()).map(Into::into),
            logins: Codec::from_proto(snapshot.logins)?,
            revoked: Codec::from_proto(snapshot.revoked_certificates)?,
            topic_defaults: TopicDefaults(snapshot.topic_defaults),
            level: Level(if snapshot.version > VERSION_MIN { snapshot.version } else { 0 }),
            archive: snapshot.archive.map(ArchiveState::from_proto).transpose()?.unwrap_or_default(),
            selections: Codec::from_proto(snapshot.selections)?,
            copied_topics: snapshot
                .copied_topics
                .into_iter()
                .map(CopiedTopic::from_stored)
                .collect::<Result<_, _>>()?,
            events: Arc::new(Events {
                open: Codec::from_proto(snapshot.events)?,
                last_number: snapshot.last_event_number,
            }),
            marks: Codec::from_proto(snapshot.broker_marks.unwrap_or_default())?,
            former_names: FormerNames::from_stored(snapshot.former_names)?,
            ..Image::default()
        };
        for broker in snapshot.brokers {
            let broker = Broker::from_proto(broker)?;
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
            let topic = DeletedTopic::from_proto(topic)?;
            image.deleted.insert(topic.id, topic);
        }
        let acls = Arc::make_mut(&mut image.acls);
        for acl in snapshot.acls {
            acls.add_role(&Acl::from_proto(acl)?);
        }
        for binding in snapshot.acl_bindings {
            acls.add_binding(&Codec::from_proto(binding)?);
        }
        for stored::QuotaEntry { entity, values } in snapshot.quotas {
            Arc::make_mut(&mut image.quotas).replace(Codec::from_proto(entity)?, Codec::from_proto(values)?);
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
            missing: held.missing.to_proto(),
        };
        stored::TopicImage {
            topic_id: self.id.0.to_vec(),
            name: self.name.to_string(),
            replicas: self.replicas,
            partitions: self.partitions.iter().map(|partition| partition.to_proto()).collect(),
            config: self.overrides.clone(),
            notes: self.notes.to_proto(),
            created_at: self.created_at.0,
            creator: self.creator.to_proto(),
            held: self.held.iter().map(held).collect(),
            mirror: self.mirror.to_proto(),
            soft_deletion: self.soft_deletion.to_proto(),
            public_id: self.renamed_id.to_proto(),
            earlier_names: self
                .earlier_names
                .iter()
                .map(|(name, until)| (name.clone(), until.0))
                .collect_map(),
            undeletion: self.undeletion.to_proto(),
            origin: self.stored_origin.to_proto(),
            keys: self.keys.to_proto(),
        }
    }

    pub(in crate::controller) fn from_stored(stored: stored::TopicImage) -> Result<Topic, SnapshotError> {
        let mut partitions = PartitionList::default();
        for partition in stored.partitions {
            let partition = Partition::from_proto(partition)?;
            if partition.index.0 as usize != partitions.len() {
                return Err(SnapshotError::Contradiction("partitions"));
            }
            partitions.set(partition);
        }
        let config: BTreeMap<String, String> = stored.config;
        let held = |held: stored::Held| -> Decoded<_> {
            let missing = Codec::from_proto(held.missing)?;
            Ok((BrokerId(held.broker_id), LogsOnDisk { partitions: held.partitions, missing }))
        };
        Ok(Topic {
            id: Codec::from_proto(stored.topic_id)?,
            name: stored.name.into(),
            replicas: stored.replicas,
            partitions,
            config: Arc::new(TopicConfig::with_overrides(&config)?),
            overrides: config,
            notes: Codec::from_proto(stored.notes)?,
            created_at: Timestamp(stored.created_at),
            creator: Codec::from_proto(stored.creator)?,
            held: stored.held.into_iter().map(held).try_collect_map()?,
            mirror: Codec::from_proto(stored.mirror)?,
            soft_deletion: Codec::from_proto(stored.soft_deletion)?,
            renamed_id: Codec::from_proto(stored.public_id)?,
            earlier_names: stored
                .earlier_names
                .into_iter()
                .map(|(name, until)| (name, Timestamp(until)))
                .collect_map(),
            undeletion: Codec::from_proto(stored.undeletion)?,
            stored_origin: Codec::from_proto(stored.origin)?,
            keys: Codec::from_proto(stored.keys)?,
        })
    }
}

message_codec! {
    DeletedTopic { id, name, deleted_at, partitions, unconfirmed }
        <=> stored::DeletedTopic { topic_id: id, name, deleted_at, partitions, unconfirmed },
}

//! Stored forms that were shaped for the first releases, and that every log may contain.
//!
//! Some kinds of records are stored as an *addition* to a record that changes nothing (the cluster id, repeated). Do not add more: a new
//! record is an ordinary body behind a [`Feature`](super::features::Feature).

use std::sync::Arc;

use quire_protocol::BrokerId;
use quire_protocol::rpc::metadata as stored;
use quire_protocol::rpc::metadata::metadata_record::Addition;

use super::BrokerState;
use super::codec::Codec;
use super::features::Level;
use super::records::{DecodeError, Record};
use super::settings::TopicDefaults;

impl Record {
    pub(crate) fn to_addition(&self) -> Option<Addition> {
        match self {
            Record::KafkaAdvertised { broker, epoch, addresses, .. } => {
                Some(Addition::KafkaAdvertised(stored::KafkaAdvertised {
                    broker_id: broker.0,
                    broker_epoch: *epoch,
                    addresses: addresses.to_proto(),
                }))
            }
            Record::LevelAnnounced { broker, epoch, level, .. } => {
                Some(Addition::LevelAnnounced(stored::BrokerLevel {
                    broker_id: broker.0,
                    broker_epoch: *epoch,
                    level: level.0,
                }))
            }
            Record::TopicDefaultsChanged { defaults, .. } => {
                Some(Addition::TopicDefaultsChanged(stored::TopicDefaultsChanged {
                    defaults: defaults.0.clone(),
                }))
            }
            Record::EventStored { event, .. } => Some(Addition::EventStored(event.to_proto())),
            Record::EventsDismissed { numbers, .. } => {
                Some(Addition::EventsDismissed(stored::EventNumbers { numbers: numbers.to_proto() }))
            }
            Record::BrokersMarked { marks, .. } => Some(Addition::BrokersMarked(marks.to_proto())),
            Record::TopicKeysChanged { id, keys, .. } => {
                Some(Addition::TopicKeysChanged(stored::TopicKeysChanged {
                    topic_id: id.to_proto(),
                    keys: Some(keys.to_proto()),
                }))
            }
            _ => None,
        }
    }

    pub(crate) fn from_addition(cluster_id: Arc<str>, addition: Addition) -> Result<Record, DecodeError> {
        Ok(match addition {
            Addition::KafkaAdvertised(record) => Record::KafkaAdvertised {
                cluster_id,
                broker: BrokerId(record.broker_id),
                epoch: record.broker_epoch,
                addresses: Codec::from_proto(record.addresses)?,
            },
            Addition::LevelAnnounced(record) => Record::LevelAnnounced {
                cluster_id,
                broker: BrokerId(record.broker_id),
                epoch: record.broker_epoch,
                level: Level(record.level),
            },
            Addition::EventStored(event) => {
                Record::EventStored { cluster_id, event: Codec::from_proto(event)? }
            }
            Addition::EventsDismissed(record) => {
                Record::EventsDismissed { cluster_id, numbers: Codec::from_proto(record.numbers)? }
            }
            Addition::BrokersMarked(marks) => {
                Record::BrokersMarked { cluster_id, marks: Codec::from_proto(marks)? }
            }
            Addition::TopicKeysChanged(record) => Record::TopicKeysChanged {
                cluster_id,
                id: Codec::from_proto(record.topic_id)?,
                keys: Codec::from_proto(record.keys.unwrap_or_default())?,
            },
            Addition::TopicDefaultsChanged(record) => {
                Record::TopicDefaultsChanged { cluster_id, defaults: TopicDefaults(record.defaults) }
            }
        })
    }
}

impl BrokerState {
    /// Stores `Relieved` as `Draining` with a flag beside it.
    pub(crate) fn to_stored(self) -> stored::BrokerState {
        match self {
            BrokerState::Unfenced => stored::BrokerState::Unfenced,
            BrokerState::Draining | BrokerState::Relieved => stored::BrokerState::Draining,
            BrokerState::Fenced => stored::BrokerState::Fenced,
        }
    }

    pub(crate) fn from_stored(stored: i32, is_relieved: bool) -> Result<BrokerState, DecodeError> {
        match stored::BrokerState::try_from(stored) {
            Ok(stored::BrokerState::Unfenced) => Ok(BrokerState::Unfenced),
            Ok(stored::BrokerState::Draining) if is_relieved => Ok(BrokerState::Relieved),
            Ok(stored::BrokerState::Draining) => Ok(BrokerState::Draining),
            Ok(stored::BrokerState::Fenced) => Ok(BrokerState::Fenced),
            Err(_) => Err(DecodeError::Field("broker state")),
        }
    }
}

//! Compatibility with brokers that predate feature levels: 0.1.0 (level 0) and 0.1.1 (level 1).
//!
//! These brokers register no level, and stop at a kind of record that they do not know. So three kinds are stored as an *addition* to a
//! record that changes nothing (the cluster id, repeated), which they skip. Do not add more: a new record is an ordinary body behind a
//! [`Feature`](super::Feature).

use std::sync::Arc;

use quire_protocol::rpc::metadata as stored;
use quire_protocol::rpc::metadata::metadata_record::Addition;
use quire_protocol::{BrokerId, CollectBTree, Timestamp};

use super::events::Event;
use super::features::Level;
use super::marks::BrokerMarks;
use super::records::{DecodeError, Record};
use super::settings::TopicDefaults;
use super::{Broker, BrokerState, KafkaAddress};

impl Level {
    /// Returns the level that a heartbeat proves: brokers send their wall clock from level 1 on.
    pub fn of_heartbeat(wall_clock: Option<Timestamp>) -> Level {
        Level(wall_clock.is_some().into())
    }
}

impl Broker {
    /// Returns the highest level that the broker is known to have. Brokers store their epoch on disk from level 1 on, which shows in the
    /// registration unless a controller of level 0 wrote it.
    pub fn known_level(&self) -> Level {
        self.level.max(Level(self.is_remembered.into()))
    }
}

impl Record {
    pub(crate) fn to_addition(&self) -> Option<Addition> {
        match self {
            Record::KafkaAdvertised { broker, epoch, addresses, .. } => {
                Some(Addition::KafkaAdvertised(stored::KafkaAdvertised {
                    broker_id: broker.0,
                    broker_epoch: *epoch,
                    addresses: KafkaAddress::all_to_stored(addresses),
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
            Record::EventStored { event, .. } => Some(Addition::EventStored(event.clone().into_stored())),
            Record::EventsDismissed { numbers, .. } => {
                Some(Addition::EventsDismissed(stored::EventNumbers {
                    numbers: numbers.iter().copied().collect(),
                }))
            }
            Record::BrokersMarked { marks, .. } => Some(Addition::BrokersMarked(marks.to_stored())),
            _ => None,
        }
    }

    pub(crate) fn from_addition(cluster_id: Arc<str>, addition: Addition) -> Result<Record, DecodeError> {
        Ok(match addition {
            Addition::KafkaAdvertised(record) => Record::KafkaAdvertised {
                cluster_id,
                broker: BrokerId(record.broker_id),
                epoch: record.broker_epoch,
                addresses: KafkaAddress::all_from_stored(record.addresses)?,
            },
            Addition::LevelAnnounced(record) => Record::LevelAnnounced {
                cluster_id,
                broker: BrokerId(record.broker_id),
                epoch: record.broker_epoch,
                level: Level(record.level),
            },
            Addition::EventStored(event) => {
                Record::EventStored { cluster_id, event: Event::from_stored(event) }
            }
            Addition::EventsDismissed(record) => {
                Record::EventsDismissed { cluster_id, numbers: record.numbers.into_iter().collect_set() }
            }
            Addition::BrokersMarked(marks) => {
                Record::BrokersMarked { cluster_id, marks: BrokerMarks::from_stored(marks) }
            }
            Addition::TopicDefaultsChanged(record) => {
                Record::TopicDefaultsChanged { cluster_id, defaults: TopicDefaults(record.defaults) }
            }
        })
    }
}

impl BrokerState {
    /// Stores `Relieved` as `Draining` with a flag beside it, which level 0 ignores.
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

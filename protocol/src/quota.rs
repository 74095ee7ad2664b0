//! Client quotas in Kafka's model: an entity names a user, a client id or both, and has a value for each of some keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::CollectBTree;
use crate::rpc::{control, metadata};

/// The keys that Kafka enforces for users and client ids, and that Quire only stores.
pub const CLIENT_KEYS_WITHOUT_EFFECT: [&str; 2] = ["request_percentage", "controller_mutation_rate"];
/// The only key of an IP address. Quire only stores it.
pub const IP_KEY: &str = "connection_creation_rate";

/// A quota that brokers enforce.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum QuotaKind {
    /// Bytes per second that clients may produce to each broker.
    ProduceBytes,
    /// Bytes per second that clients may consume from each broker.
    ConsumeBytes,
    /// Connections that clients may have to each broker.
    Connections,
    /// Partitions of the topics that a user has created, in the whole cluster.
    Partitions,
}

/// One part of a [`QuotaEntity`]. A string converts to a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum QuotaName {
    /// Every name that has no entry of its own. Each name gets the whole quota.
    Default,
    /// One name.
    Named(Arc<str>),
}

/// The clients that a quota is set for.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct QuotaEntity {
    /// The user; with `None`, all users share the quota.
    pub user: Option<QuotaName>,
    /// The client id; with `None`, all client ids share the quota.
    pub client_id: Option<QuotaName>,
    /// An IP address, which excludes the other two. Kafka's tools set such quotas, and they have no effect.
    pub ip: Option<QuotaName>,
}

/// A quota's value, which is a floating-point number in Kafka. Values are equal if their bits are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaValue(u64);

/// The values of one entity, by key. [`QuotaKind::key`] returns the keys that have an effect.
pub type QuotaValues = BTreeMap<String, QuotaValue>;

/// A change of one entity's quotas. Other keys keep their values.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuotaChange {
    /// The entity.
    pub entity: QuotaEntity,
    /// The values to set.
    pub set: QuotaValues,
    /// The keys to remove. Keys without a value are skipped.
    pub unset: BTreeSet<String>,
}

impl QuotaKind {
    /// Every kind.
    pub const ALL: &[QuotaKind] =
        &[QuotaKind::ProduceBytes, QuotaKind::ConsumeBytes, QuotaKind::Connections, QuotaKind::Partitions];

    /// Returns the key under which the quota is stored and listed. The keys of the two rates are Kafka's.
    pub fn key(self) -> &'static str {
        match self {
            QuotaKind::ProduceBytes => "producer_byte_rate",
            QuotaKind::ConsumeBytes => "consumer_byte_rate",
            QuotaKind::Connections => "max_connections",
            QuotaKind::Partitions => "max_partitions",
        }
    }

    /// Returns the kind with this key; `None` if the key has no effect or is unknown.
    pub fn from_key(key: &str) -> Option<QuotaKind> {
        QuotaKind::ALL.iter().copied().find(|kind| kind.key() == key)
    }
}

impl QuotaName {
    /// Returns the name; `None` for the default.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            QuotaName::Default => None,
            QuotaName::Named(name) => Some(name),
        }
    }
}

impl From<&str> for QuotaName {
    fn from(name: &str) -> QuotaName {
        QuotaName::Named(name.into())
    }
}

impl QuotaEntity {
    /// Creates an entity from its user and its client id. Brokers reject one with neither.
    pub fn new(user: Option<QuotaName>, client_id: Option<QuotaName>) -> QuotaEntity {
        QuotaEntity { user, client_id, ip: None }
    }

    /// Creates the entity of a user, whose clients share the quota.
    pub fn user(user: impl Into<QuotaName>) -> QuotaEntity {
        QuotaEntity::new(Some(user.into()), None)
    }

    /// Creates the entity of a client id, whose users share the quota.
    pub fn client_id(client_id: impl Into<QuotaName>) -> QuotaEntity {
        QuotaEntity::new(None, Some(client_id.into()))
    }

    /// Returns the parts that the entity has, each with Kafka's name of its type.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, &QuotaName)> {
        let parts = [("user", &self.user), ("client-id", &self.client_id), ("ip", &self.ip)];
        parts.into_iter().filter_map(|(entity_type, name)| Some((entity_type, name.as_ref()?)))
    }
}

/// Writes, for example, `user "billing", default client-id`.
impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (entity_type, name)) in self.parts().enumerate() {
            let comma = if at == 0 { "" } else { ", " };
            match name.as_str() {
                Some(name) => write!(f, "{comma}{entity_type} {name:?}")?,
                None => write!(f, "{comma}default {entity_type}")?,
            }
        }
        Ok(())
    }
}

impl QuotaValue {
    /// Wraps a number.
    pub fn new(value: f64) -> QuotaValue {
        QuotaValue(value.to_bits())
    }

    /// Returns the number as it was set.
    pub fn as_f64(self) -> f64 {
        f64::from_bits(self.0)
    }

    /// Returns the whole number that brokers enforce, which is at least 1.
    pub fn limit(self) -> u64 {
        (self.as_f64() as u64).max(1)
    }
}

impl QuotaChange {
    /// Creates a change that leaves the entity as it is.
    pub fn new(entity: QuotaEntity) -> QuotaChange {
        QuotaChange { entity, set: QuotaValues::new(), unset: BTreeSet::new() }
    }

    /// Sets a quota.
    #[must_use]
    pub fn set(mut self, kind: QuotaKind, limit: u64) -> QuotaChange {
        self.set.insert(kind.key().to_owned(), QuotaValue::new(limit as f64));
        self
    }

    /// Removes a quota.
    #[must_use]
    pub fn unset(mut self, kind: QuotaKind) -> QuotaChange {
        self.unset.insert(kind.key().to_owned());
        self
    }
}

/// Returns values as protobuf messages hold them.
pub fn encode_values(values: &QuotaValues) -> BTreeMap<String, f64> {
    values.iter().map(|(key, value)| (key.clone(), value.as_f64())).collect_map()
}

/// Reads the values of a protobuf message.
pub fn decode_values(values: BTreeMap<String, f64>) -> QuotaValues {
    values.into_iter().map(|(key, value)| (key, QuotaValue::new(value))).collect_map()
}

/// Converts from and to the messages of one schema. Clients' messages and stored ones have the same fields.
macro_rules! conversions {
    ($schema:ident) => {
        impl From<&QuotaEntity> for $schema::QuotaEntity {
            fn from(entity: &QuotaEntity) -> $schema::QuotaEntity {
                let [user, client_id, ip] = [&entity.user, &entity.client_id, &entity.ip].map(|part| {
                    part.as_ref().map(|name| $schema::QuotaName { name: name.as_str().map(str::to_owned) })
                });
                $schema::QuotaEntity { user, client_id, ip }
            }
        }

        impl From<$schema::QuotaEntity> for QuotaEntity {
            fn from(entity: $schema::QuotaEntity) -> QuotaEntity {
                let [user, client_id, ip] = [entity.user, entity.client_id, entity.ip]
                    .map(|part| part.map(|part| part.name.as_deref().map_or(QuotaName::Default, Into::into)));
                QuotaEntity { user, client_id, ip }
            }
        }

        impl From<&QuotaChange> for $schema::QuotaChange {
            fn from(change: &QuotaChange) -> $schema::QuotaChange {
                $schema::QuotaChange {
                    entity: Some((&change.entity).into()),
                    set: encode_values(&change.set),
                    unset: change.unset.iter().cloned().collect(),
                }
            }
        }

        impl From<$schema::QuotaChange> for QuotaChange {
            fn from(change: $schema::QuotaChange) -> QuotaChange {
                QuotaChange {
                    entity: change.entity.unwrap_or_default().into(),
                    set: decode_values(change.set),
                    unset: change.unset.into_iter().collect_set(),
                }
            }
        }
    };
}

conversions!(control);
conversions!(metadata);

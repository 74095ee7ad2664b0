//! The stored client quotas, and the entry that applies to a client.

use std::sync::Arc;

use quire_protocol::quota::{QuotaEntity, QuotaKind, QuotaName, QuotaValues};

use super::acls::Acl;
use crate::shared_map::SharedMap;

/// All quotas of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quotas {
    /// No entry is empty.
    pub(crate) entries: SharedMap<QuotaEntity, Arc<QuotaValues>>,
}

/// The quota that applies to a client. The two flags say which names identify the meter that it shares with other clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    /// Bytes per second, or a count. At least 1.
    pub limit: u64,
    /// Whether only clients of the same user share the meter.
    pub shares_user: bool,
    /// Whether only clients with the same client id share the meter.
    pub shares_client_id: bool,
}

impl Quotas {
    /// Whether no quota is set.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The entries, ordered by user and then by client id.
    pub fn entries(&self) -> impl Iterator<Item = (&QuotaEntity, &QuotaValues)> {
        self.entries_from(QuotaEntity::default())
    }

    /// The entries from this entity on.
    pub fn entries_from(&self, first: QuotaEntity) -> impl Iterator<Item = (&QuotaEntity, &QuotaValues)> {
        self.entries.iter_from(&first).map(|(entity, values)| (entity, &**values))
    }

    /// Returns the quota of this kind that applies to a client, as [`Quotas::find`] chooses it.
    pub fn resolve(&self, user: &str, client_id: &str, kind: QuotaKind) -> Option<Quota> {
        let (entity, limit) = self.find(user, client_id, kind)?;
        Some(Quota {
            limit,
            shares_user: entity.user.is_some(),
            shares_client_id: entity.client_id.is_some(),
        })
    }

    /// Returns the most specific entity that has a quota of this kind for a client, and its limit.
    ///
    /// The order is Kafka's: the user's name, the default user, no user; and within each of these the client id, the default client
    /// id, no client id. Only its own entries limit the connections and partitions of the built-in administrator.
    pub fn find(&self, user: &str, client_id: &str, kind: QuotaKind) -> Option<(&QuotaEntity, u64)> {
        if self.is_empty() {
            return None;
        }
        let candidates = |name: &str| [Some(QuotaName::from(name)), Some(QuotaName::Default), None];
        let (users, client_ids) = (candidates(user), candidates(client_id));
        let is_count = matches!(kind, QuotaKind::Connections | QuotaKind::Partitions);
        let users = if is_count && user == Acl::ADMINISTRATOR { &users[..1] } else { &users[..] };
        let mut entities = users.iter().flat_map(|user| {
            client_ids.iter().map(move |client_id| QuotaEntity::new(user.clone(), client_id.clone()))
        });
        entities.find_map(|entity| {
            let (entity, values) = self.entries.last_up_to(&entity).filter(|(found, _)| **found == entity)?;
            Some((entity, values.get(kind.key())?.limit()))
        })
    }

    /// Replaces all values of an entity.
    pub(crate) fn replace(&mut self, entity: QuotaEntity, values: QuotaValues) {
        if values.is_empty() {
            self.entries.remove(&entity);
        } else {
            self.entries.insert(entity, Arc::new(values));
        }
    }
}

//! Client quotas: sets them, lists them, and finds those that apply to a client.

use std::collections::BTreeMap;

use quire_protocol::CollectBTree;
use quire_protocol::quota::{self, QuotaChange, QuotaEntity, QuotaKind, QuotaValues};
use quire_protocol::rpc::control::{self, request, response};

use super::acls::PAGE_ITEMS;
use super::{Admin, unexpected_response};
use crate::error::Error;

/// The quotas that are set for one entity.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuotaEntry {
    /// The entity.
    pub entity: QuotaEntity,
    /// The values by key, including those without effect that Kafka's tools have set.
    pub values: QuotaValues,
}

/// The quotas that apply to one client.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppliedQuotas {
    /// The client's user.
    pub user: String,
    /// Kinds that are missing have no limit.
    pub quotas: BTreeMap<QuotaKind, AppliedQuota>,
    /// The partitions of the topics that the user has created.
    pub partitions: u64,
}

/// A client's limit, and the entry that it comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppliedQuota {
    /// Bytes per second, or a count.
    pub limit: u64,
    /// The most specific entity that has this kind of quota for the client.
    pub entity: QuotaEntity,
}

impl QuotaEntry {
    /// Returns the entry's limit of this kind, if it has one.
    pub fn limit(&self, kind: QuotaKind) -> Option<u64> {
        self.values.get(kind.key()).map(|value| value.limit())
    }
}

impl Admin {
    /// Sets and removes quotas of one entity.
    ///
    /// # Errors
    /// If the client may not alter the cluster's settings, the change is invalid, or the request fails.
    pub async fn alter_quota(&self, change: &QuotaChange) -> Result<(), Error> {
        ask!(self, "alter quota", ChangeQuota, change.into());
        Ok(())
    }

    /// Lists all quotas, ordered by user and then by client id.
    ///
    /// # Errors
    /// If the client has no permission to describe the cluster's settings, or the request fails.
    pub async fn list_quotas(&self) -> Result<Vec<QuotaEntry>, Error> {
        let (mut entries, mut next) = (Vec::new(), Some(QuotaEntity::default()));
        while let Some(from) = next {
            next = self.read_quotas(&from, PAGE_ITEMS, &mut entries).await?;
        }
        Ok(entries)
    }

    /// Returns the quotas that are set for exactly this entity, if there are any.
    ///
    /// # Errors
    /// As [`Admin::list_quotas`].
    pub async fn find_quota(&self, entity: &QuotaEntity) -> Result<Option<QuotaEntry>, Error> {
        let mut entries = Vec::new();
        self.read_quotas(entity, 1, &mut entries).await?;
        Ok(entries.into_iter().find(|entry| entry.entity == *entity))
    }

    /// Appends one page to `entries`, and returns the start of the next.
    async fn read_quotas(
        &self,
        from: &QuotaEntity,
        limit: u32,
        entries: &mut Vec<QuotaEntry>,
    ) -> Result<Option<QuotaEntity>, Error> {
        let request = control::ListQuotasRequest { limit, from: Some(from.into()) };
        let (answer, _) = ask!(self, "list quotas", ListQuotas, request);
        entries.extend(answer.entries.into_iter().map(|entry| QuotaEntry {
            entity: entry.entity.unwrap_or_default().into(),
            values: quota::decode_values(entry.values),
        }));
        Ok(answer.next.map(Into::into))
    }

    /// Returns the quotas that apply to a client of `user` with this client id. `None` is this client's own user.
    ///
    /// # Errors
    /// If the client asks about another user and may not list quotas, or the request fails.
    pub async fn applied_quotas(&self, user: Option<&str>, client_id: &str) -> Result<AppliedQuotas, Error> {
        let request =
            control::ResolveQuotasRequest { user: user.map(str::to_owned), client_id: client_id.to_owned() };
        let (answer, _) = ask!(self, "find quotas", ResolveQuotas, request);
        // Skips kinds that this version does not know.
        let quotas = answer.quotas.into_iter().filter_map(|quota| {
            let applied = AppliedQuota { limit: quota.limit, entity: quota.entity?.into() };
            Some((QuotaKind::from_key(&quota.key)?, applied))
        });
        Ok(AppliedQuotas { user: answer.user, quotas: quotas.collect_map(), partitions: answer.partitions })
    }
}

//! Translates the requests about client quotas.

use quire_protocol::quota::{self, QuotaKind};
use quire_protocol::rpc::control::{
    AppliedQuota, ChangeQuotaResponse, ListQuotasResponse, QuotaChange, QuotaEntry, ResolveQuotasRequest,
    ResolveQuotasResponse,
};

use crate::error::Result;
use crate::handlers::caller::Caller;
use crate::handlers::quotas;

pub(super) async fn change(caller: &Caller, request: QuotaChange) -> Result<ChangeQuotaResponse> {
    quotas::change(caller, vec![request.into()]).await.map(|()| ChangeQuotaResponse {})
}

pub(super) fn list(caller: &Caller) -> Result<ListQuotasResponse> {
    let quotas = quotas::list(caller)?;
    let entries = quotas.entries().iter().map(|(entity, values)| QuotaEntry {
        entity: Some(entity.into()),
        values: quota::encode_values(values),
    });
    Ok(ListQuotasResponse { entries: entries.collect() })
}

pub(super) fn resolve(caller: &Caller, request: ResolveQuotasRequest) -> Result<ResolveQuotasResponse> {
    let user = request.user.unwrap_or_else(|| caller.principal.clone());
    let image = quotas::image_for(caller, &user)?;
    let applied = QuotaKind::ALL.iter().filter_map(|kind| {
        let (entity, limit) = image.quotas().find(&user, &request.client_id, *kind)?;
        Some(AppliedQuota { key: kind.key().to_owned(), limit, entity: Some(entity.into()) })
    });
    Ok(ResolveQuotasResponse {
        quotas: applied.collect(),
        partitions: image.partitions_created_by(&user),
        user,
    })
}

//! Translates the requests about client quotas.

use quire_handlers::caller::Caller;
use quire_handlers::quotas;
use quire_protocol::quota::{self, QuotaKind};
use quire_protocol::rpc::control::{
    AppliedQuota, ChangeQuotaResponse, ListQuotasRequest, ListQuotasResponse, QuotaChange, QuotaEntry,
    ResolveQuotasRequest, ResolveQuotasResponse,
};
use quire_shard::error::Result;

use super::page::take_page;

pub(super) async fn change(caller: &Caller, request: QuotaChange) -> Result<ChangeQuotaResponse> {
    quotas::change(caller, vec![request.into()]).await.map(|()| ChangeQuotaResponse {})
}

pub(super) fn list(caller: &Caller, request: ListQuotasRequest) -> Result<ListQuotasResponse> {
    let quotas = quotas::list(caller)?;
    let rest = quotas.entries_from(request.from.unwrap_or_default().into());
    let (page, next) = take_page(rest, request.limit);
    let entries = page.into_iter().map(|(entity, values)| QuotaEntry {
        entity: Some(entity.into()),
        values: quota::encode_values(values),
    });
    Ok(ListQuotasResponse { entries: entries.collect(), next: next.map(|(entity, _)| entity.into()) })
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

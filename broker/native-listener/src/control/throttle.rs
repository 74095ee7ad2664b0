//! Translates the request for this broker's quota meters.

use quire_handlers::caller::Caller;
use quire_handlers::throttle::{self, Usage};
use quire_protocol::limits;
use quire_protocol::rpc::control::{QuotaMeter, QuotaUsageResponse};
use quire_shard::error::Result;

pub(super) fn usage(caller: &Caller) -> Result<QuotaUsageResponse> {
    let all = throttle::report(caller)?;
    let omitted = all.len().saturating_sub(limits::QUOTA_METERS_REPORTED_MAX) as u64;
    let meter = |usage: Usage| QuotaMeter {
        key: usage.key.kind.key().to_owned(),
        user: usage.key.user.as_deref().map(str::to_owned),
        client_id: usage.key.client_id.as_deref().map(str::to_owned),
        limit: usage.limit,
        used: usage.used,
        throttled_ms: usage.throttled_time.as_millis() as u64,
        refused_connections: usage.refused_connections,
        is_throttled: usage.is_throttled,
    };
    let meters = all.into_iter().take(limits::QUOTA_METERS_REPORTED_MAX).map(meter).collect();
    Ok(QuotaUsageResponse { meters, omitted })
}

//! Describes the use of quotas.

use std::collections::BTreeSet;

use quire_client::quota::{QuotaEntity, QuotaKind, QuotaMeter, QuotaName, QuotaUsage};

use crate::{output, time};

/// The explanation for a cluster without meters.
pub const NO_METERS: &str = "no client has used a quota on bytes or connections in the last minutes";

/// Returns the name that `quire quota` has for a kind of quota.
pub fn kind_name(kind: QuotaKind) -> &'static str {
    match kind {
        QuotaKind::ProduceBytes => "produce",
        QuotaKind::ConsumeBytes => "consume",
        QuotaKind::Connections => "connections",
        QuotaKind::Partitions => "partitions",
        other => other.key(),
    }
}

/// Returns a meter's use and its limit.
pub fn describe_amounts(meter: &QuotaMeter) -> [String; 2] {
    [meter.used, meter.limit].map(|amount| format_amount(meter.kind, amount))
}

/// Formats a rate or a count.
pub fn format_amount(kind: QuotaKind, amount: u64) -> String {
    match kind {
        QuotaKind::ProduceBytes | QuotaKind::ConsumeBytes => format!("{}/s", output::bytes(amount)),
        _ => output::thousands(amount),
    }
}

/// Returns the quota among `all` that a meter enforces. It has the same parts as the meter, and a name precedes a default.
pub fn quota_of(
    meter: &QuotaMeter,
    all: &BTreeSet<(QuotaEntity, QuotaKind)>,
) -> Option<(QuotaEntity, QuotaKind)> {
    let candidates = |name: &Option<String>| {
        [name.as_deref().map(QuotaName::from), name.as_ref().map(|_| QuotaName::Default)]
    };
    let with_client_ids = |user: Option<QuotaName>| {
        candidates(&meter.client_id).map(|id| (QuotaEntity::new(user.clone(), id), meter.kind))
    };
    candidates(&meter.user).into_iter().flat_map(with_client_ids).find(|quota| all.contains(quota))
}

/// Returns how much a meter has held its clients back so far.
pub fn describe_total(meter: &QuotaMeter) -> String {
    match meter.kind {
        QuotaKind::Connections if meter.refused_connections > 0 => {
            format!("{} refused", output::thousands(meter.refused_connections))
        }
        _ if meter.throttled_time.is_zero() => "-".to_owned(),
        _ => time::format_elapsed(meter.throttled_time),
    }
}

/// Returns the state of a meter that holds its clients back now.
pub fn describe_state(meter: &QuotaMeter) -> Option<&'static str> {
    meter.is_throttled.then_some(if meter.kind == QuotaKind::Connections { "full" } else { "throttled" })
}

/// Returns a sentence for each part that is missing from the report.
pub fn describe_gaps(usage: &QuotaUsage) -> Vec<String> {
    let failures =
        usage.failures.iter().map(|(broker, error)| format!("broker {broker} did not report: {error}"));
    let omitted =
        (usage.omitted > 0).then(|| format!("not shown: {}", output::counted(usage.omitted, "more meter")));
    failures.chain(omitted).collect()
}

//! The table of all quotas that are set, whether clients use them or not.

use maud::{Html, html};
use quire_client::quota::{QuotaEntity, QuotaEntry, QuotaKind, QuotaUsage};
use quire_command::advice;
use quire_command::cluster::quotas;
use quire_protocol::CollectBTree;
use serde::{Deserialize, Serialize};

use crate::address;
use crate::view::{self, Paging, Tone};

const TITLE: &str = "Quotas that are set";
const COLUMNS: [(&str, &str); 4] = [("Set for", ""), ("Quota", ""), ("Limit", "number"), ("State", "")];

#[derive(Clone, Serialize, Deserialize)]
pub struct Query {
    page: Option<usize>,
}

pub fn render(entries: &[QuotaEntry], usage: &QuotaUsage, query: &Query) -> Html {
    if entries.is_empty() {
        return view::panel(TITLE, view::empty_state("No quotas are set."));
    }
    let values: Vec<_> = entries
        .iter()
        .flat_map(|entry| entry.values.iter().map(|(key, value)| (&entry.entity, key, value)))
        .collect();
    let enforced = values
        .iter()
        .filter_map(|&(entity, key, _)| Some((entity.clone(), QuotaKind::from_key(key)?)))
        .collect_set();
    let used = usage.meters.iter().filter_map(|meter| quotas::quota_of(meter, &enforced)).collect_set();
    let state = |entity: &QuotaEntity, kind| match kind {
        QuotaKind::Partitions => view::absent("not metered"),
        _ if used.contains(&(entity.clone(), kind)) => view::badge(Tone::Good, "in use"),
        _ if usage.omitted > 0 || !usage.failures.is_empty() => view::unknown(),
        _ => view::badge(Tone::Neutral, "unused"),
    };
    let paging = Paging::new(query.page, values.len());
    let rows = html! {
        @for &(entity, key, value) in &values[paging.range()] {
            tr {
                td.wrap.narrow { (view::text(&entity.to_string())) }
                @if let Some(kind) = QuotaKind::from_key(key) {
                    td { (quotas::kind_name(kind)) }
                    td.number { (quotas::format_amount(kind, value.limit())) }
                    td { (state(entity, kind)) }
                } @else {
                    td { (view::text(key)) } td.number { (value.as_f64()) } td { (view::badge(Tone::Warning, "no effect")) }
                }
            }
        }
    };
    let content = html! {
        (view::table(TITLE, &COLUMNS, rows))
        (paging.links(|page| address::with_query("/cluster/quotas", &Query { page: Some(page) })))
        p.footnote {
            "A quota is unused if it applied to no client in the last minutes. "
            code { (advice!("quota show --user NAME")) } " counts a user's partitions."
        }
    };
    view::panel(TITLE, content)
}

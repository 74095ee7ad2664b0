//! The use of quotas on each broker, with the throttled clients first, and all quotas that are set.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use quire_client::ErrorCode;
use quire_client::quota::{QuotaEntity, QuotaKind, QuotaUsage};
use quire_command::cluster::quotas;
use quire_command::failure::Failure;
use quire_command::output;

use super::quota_entries::{self, Query};
use crate::address;
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::live::{self, Update};
use crate::params::Params;
use crate::view::{self, Page, PageError, Section, Tone};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const ROWS_MAX: usize = 200;

pub async fn page(
    State(context): State<Arc<Context>>,
    Params(query): Params<Query>,
) -> Result<Page, PageError> {
    let probe = context.client.admin().find_quota(&QuotaEntity::default()).await;
    if probe.is_err_and(|error| error.code() == Some(ErrorCode::NotAuthorized)) {
        let own = render_own(&context).await?;
        return Ok(Page::new(Section::Cluster, "Quotas", html! { (super::header("Quotas")) (own) }));
    }
    let command = |words| CommandLine::new(&context.options.choice, words);
    let commands = html! {
        .padded {
            div { p.label { "List all quotas" } (command("quota list")) }
            div { p.label { "Set a quota" } (command("quota set --user NAME --produce 10MiB")) }
        }
    };
    let body = html! {
        (super::header("Quotas"))
        .stack.health data-region="quotas" { (super::waiting()) }
        p.notice.when-lost { "The use of quotas is unknown while the connection is lost." }
        (view::panel("Change quotas", commands))
    };
    Ok(Page::new(Section::Cluster, "Quotas", body)
        .with_stream(address::with_query("/cluster/quotas/events", &query)))
}

pub async fn events(State(context): State<Arc<Context>>, Params(query): Params<Query>) -> Response {
    let admin = context.client.admin();
    let updates = live::refresh_paced(REFRESH_INTERVAL, move || {
        let (admin, query) = (admin.clone(), query.clone());
        async move {
            let both =
                super::in_time(async { tokio::try_join!(admin.quota_usage(), admin.list_quotas()) }).await;
            let content = match both {
                Ok((usage, entries)) => {
                    html! { (render(&usage)) (quota_entries::render(&entries, &usage, &query)) }
                }
                Err(failure) => view::failure(&failure),
            };
            Update::new("quotas", content)
        }
    });
    live::respond(&context, updates)
}

/// Every user may see their own quotas.
async fn render_own(context: &Context) -> Result<Html, Failure> {
    let applied = context.client.admin().applied_quotas(None, "").await?;
    let limit = |kind: QuotaKind| match applied.quotas.get(&kind) {
        Some(quota) => {
            html! { td.number { (quotas::format_amount(kind, quota.limit)) } td.wide { (view::text(&quota.entity.to_string())) } }
        }
        None => html! { td.number { (view::absent("no limit")) } td {} },
    };
    let rows =
        html! { @for &kind in QuotaKind::ALL { tr { td { (quotas::kind_name(kind)) } (limit(kind)) } } };
    let content = html! {
        (view::table("Your quotas", &[("Quota", ""), ("Limit", "number"), ("Set for", "wide")], rows))
        p.footnote { "A client id can have other quotas. Only users who may list quotas can see all of them, and their use." }
    };
    Ok(
        html! { (view::panel("Your quotas", content)) (CommandLine::new(&context.options.choice, "quota show")) },
    )
}

fn render(usage: &QuotaUsage) -> Html {
    let name = |name: &Option<String>| match name {
        Some(name) => view::name(name),
        None => view::absent("all together"),
    };
    let rows = html! {
        @for meter in usage.meters.iter().take(ROWS_MAX) {
            tr {
                td.clip { (name(&meter.user)) }
                td.clip { (name(&meter.client_id)) }
                td {
                    (quotas::kind_name(meter.kind))
                    @if let Some(state) = quotas::describe_state(meter) { " " (view::badge(Tone::Warning, state)) }
                }
                td.number.optional { (meter.broker.0) }
                @for amount in quotas::describe_amounts(meter) { td.number { (amount) } }
                td.number.optional { (quotas::describe_total(meter)) }
            }
        }
    };
    let columns = [
        ("User", ""),
        ("Client id", ""),
        ("Quota", ""),
        ("Broker", "number optional"),
        ("Used", "number"),
        ("Limit", "number"),
        ("Held back", "number optional"),
    ];
    let table = match usage.meters.is_empty() {
        true if !usage.failures.is_empty() => view::empty_state("The brokers that responded report no use."),
        true => view::empty_state(format!("There is nothing to show: {}.", quotas::NO_METERS)),
        false => view::table("Quotas in use", &columns, rows),
    };
    html! {
        @for gap in quotas::describe_gaps(usage) { p.notice { (view::text(&gap)) } }
        (view::panel("Quotas in use", table))
        @if usage.meters.len() > ROWS_MAX {
            p.muted { "These are the first " (ROWS_MAX) " of " (output::thousands(usage.meters.len() as u64)) " meters." }
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_client::BrokerId;
    use quire_client::quota::{QuotaKind, QuotaMeter};

    use super::*;

    #[test]
    fn throttled_meters_are_marked_and_client_ids_are_escaped() {
        let mut usage = QuotaUsage::default();
        assert!(render(&usage).into_string().contains(quotas::NO_METERS));
        let mut rate = QuotaMeter::new(BrokerId(2), QuotaKind::ProduceBytes, 1 << 20);
        (rate.client_id, rate.is_throttled) = (Some("<b>app".into()), true);
        let mut count = QuotaMeter::new(BrokerId(2), QuotaKind::Connections, 20);
        (count.user, count.refused_connections) = (Some("billing".into()), 3);
        (usage.meters, usage.omitted) = (vec![rate, count], 5);
        let page = render(&usage).into_string();
        for text in ["&lt;b&gt;app", "1.0 MiB/s", "throttled", "billing", "3 refused", "5 more meters"] {
            assert!(page.contains(text), "{text} in {page}");
        }
        assert!(!page.contains("full"), "{page}");
    }
}

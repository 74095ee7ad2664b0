//! The use of quotas on each broker, with the throttled clients first.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use maud::{Markup, html};
use quire_client::Client;
use quire_client::quota::QuotaUsage;
use quire_command::cluster::quotas;
use quire_command::failure::Exit;
use quire_command::output;

use crate::command_line::CommandLine;
use crate::context::Context;
use crate::live::{self, Update};
use crate::view::{self, Page, Section, Tone};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const ROWS_MAX: usize = 200;

pub async fn page(State(context): State<Arc<Context>>) -> Page {
    let command = |words| CommandLine::new(&context.options.choice, words);
    let commands = html! {
        .padded {
            div { p.label { "List all quotas" } (command("quota list")) }
            div { p.label { "Set a quota" } (command("quota set --user NAME --produce 10MiB")) }
        }
    };
    let body = html! {
        (super::header("Quotas"))
        .stack.health sse-swap="quotas" { (super::waiting()) }
        p.notice.when-lost { "The use of quotas is unknown while the connection is lost." }
        (view::panel("Change quotas", commands))
    };
    Page::new(Section::Cluster, "Quotas", body).with_stream("/cluster/quotas/events".to_owned())
}

pub async fn events(State(context): State<Arc<Context>>) -> Response {
    let client = context.client.clone();
    let updates = live::refresh(REFRESH_INTERVAL, move || {
        let client = client.clone();
        async move { vec![Update::new("quotas", fetch_and_render(&client).await)] }
    });
    live::respond(&context, updates)
}

async fn fetch_and_render(client: &Client) -> Markup {
    match super::in_time(client.admin().quota_usage()).await {
        Ok(usage) => render(&usage),
        Err(failure) if failure.exit() == Exit::Refused => {
            html! { p.notice { "Only users who may list quotas can see their use." } }
        }
        Err(failure) => view::failure(&failure),
    }
}

fn render(usage: &QuotaUsage) -> Markup {
    let name = |name: &Option<String>| match name {
        Some(name) => view::text(name),
        None => html! { span.muted { "all" } },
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

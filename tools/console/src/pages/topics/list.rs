//! The list of topics.

use std::sync::Arc;

use axum::extract::State;
use axum::routing::get;
use maud::{Html, html};
use quire_command::output::{bytes, thousands};

use crate::address;
use crate::context::{Context, Routes};
use crate::monitor::TopicRow;
use crate::pages::list::{Column, List, ListParams, figure, format_rate};
use crate::pages::permissions::may_create_topics;
use crate::params::Params;
use crate::view::{self, Section, Tone};

static LIST: List<TopicRow> = List {
    section: Section::Topics,
    title: "Topics",
    path: "/topics",
    // The path is not under `/topics`, where it would hide the page of a topic with the same name.
    stream: "/topic-list/events",
    columns: &[
        Column {
            key: "name",
            title: "Topic",
            class: "wide",
            compare: |a, b| a.name.cmp(&b.name),
            cell: render_name,
        },
        Column {
            key: "partitions",
            title: "Partitions",
            class: "number optional",
            compare: |a, b| a.partitions.cmp(&b.partitions),
            cell: |topic| html! { (thousands(topic.partitions)) },
        },
        Column {
            key: "replicas",
            title: "Replicas",
            class: "number optional",
            compare: |a, b| a.replicas.cmp(&b.replicas),
            cell: |topic| html! { (topic.replicas) },
        },
        Column {
            key: "records",
            title: "Offsets",
            class: "number",
            compare: |a, b| a.offsets.cmp(&b.offsets),
            cell: |topic| figure(topic.offsets_text.clone()),
        },
        Column {
            key: "size",
            title: "Size",
            class: "number optional",
            compare: |a, b| a.size_bytes.cmp(&b.size_bytes),
            cell: |topic| figure(topic.size_bytes.map(bytes)),
        },
        Column {
            key: "rate",
            title: "Records/s",
            class: "number optional",
            compare: |a, b| a.rate.unwrap_or(-1.0).total_cmp(&b.rate.unwrap_or(-1.0)),
            cell: |topic| html! { (view::sparkline(&topic.recent_rates)) span.beside-sparkline { (figure(topic.rate.map(format_rate))) } },
        },
        Column {
            key: "health",
            title: "Health",
            class: "",
            compare: |a, b| (a.unavailable, a.under_replicated).cmp(&(b.unavailable, b.under_replicated)),
            cell: render_health,
        },
    ],
    rows: |traffic| &traffic.topics,
    matches: |topic, filter| topic.name.to_lowercase().contains(filter),
    is_last: |topic| topic.is_internal,
    notices: |_| html! {},
    footnote: "A topic can have fewer records than offsets: transaction markers, aborted records and compacted records have offsets too.",
    empty: "The cluster has no topics yet, or none that you may see.",
};

pub fn routes() -> Routes {
    let page = async |State(context): State<Arc<Context>>, Params(params): Params<ListParams>| {
        let may_create = may_create_topics(&context).await;
        let actions = html! {
            a.button href=(super::undelete::PATH) { "Deleted topics" }
            @if may_create { a.button.primary href="/new-topic" { "New topic" } }
        };
        LIST.page(&context, &params, actions).await
    };
    let events = async |State(context): State<Arc<Context>>, Params(params): Params<ListParams>| {
        LIST.events(&context, params)
    };
    Routes::new().route(LIST.path, get(page)).route(LIST.stream, get(events))
}

fn render_name(topic: &TopicRow) -> Html {
    html! {
        a href=(address::topic(&topic.name)) { (view::text(&topic.name)) }
        @if topic.is_internal { " " (view::badge(Tone::Neutral, "internal")) }
    }
}

fn render_health(topic: &TopicRow) -> Html {
    match (topic.unavailable, topic.under_replicated) {
        (0, 0) => view::badge(Tone::Good, "healthy"),
        (0, count) => view::badge(Tone::Warning, format!("{} under-replicated", thousands(count))),
        (count, _) => view::badge(Tone::Bad, format!("{} unavailable", thousands(count))),
    }
}

//! The tab Partitions: a topic's figures, and the leader, replicas and offsets of each partition.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::Response;
use axum::routing::get;
use maud::{Html, html};
use quire_client::archive::ArchiveStatus;
use quire_client::{BrokerId, PartitionDescription, TopicDescription};
use quire_command::failure::Failure;
use quire_command::output::{self, thousands};
use quire_command::topic::partitions::{self, Remark, has_known_offsets, remark};
use quire_command::{advice, archive, connect, mirror, partitioner};
use serde::{Deserialize, Serialize};

use super::{header, lookup};
use crate::address;
use crate::context::{Context, Routes};
use crate::live::{self, Update};
use crate::pages::mirrors;
use crate::params::Params;
use crate::view::{self, Page, PageError, Paging, Section, Tone};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The client waits 2 s for each broker's logs, and much longer for the metadata.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
const COLUMNS: [(&str, &str); 7] = [
    ("Partition", "number"),
    ("Leader", "number"),
    ("Replicas", ""),
    ("Log start", "number detail"),
    ("High watermark", "number optional"),
    ("Size", "number optional"),
    ("State", "wide"),
];

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Query {
    page: Option<usize>,
    /// Leaves out the partitions in their normal state.
    problems: Option<bool>,
}

/// One rendering of the figures and the table.
struct Overview<'a> {
    topic: &'a TopicDescription,
    query: Query,
    /// False for the page itself, which has only metadata so that a stopped broker cannot delay it.
    has_logs: bool,
}

pub fn routes() -> Routes {
    Routes::new()
        .route("/topics/{name}/partitions", get(page))
        .route("/topics/{name}/partitions/events", get(events))
}

async fn page(
    State(context): State<Arc<Context>>,
    Path(name): Path<String>,
    Params(query): Params<Query>,
) -> Result<Page, PageError> {
    let topic = lookup::describe(&context, &name).await?;
    let body = html! {
        (header(&context, &name, "Partitions").await)
        .stack data-region="partitions" { (Overview { topic: &topic, query, has_logs: false }.render()) }
    };
    let stream = address::with_query(&format!("{}/partitions/events", address::topic(&name)), &query);
    Ok(Page::new(Section::Topics, &format!("Partitions of {name}"), body).with_stream(stream))
}

async fn events(
    State(context): State<Arc<Context>>,
    Path(name): Path<String>,
    Params(query): Params<Query>,
) -> Response {
    let shared = context.clone();
    let render = move || refresh(shared.clone(), name.clone(), query);
    live::respond(&context, live::refresh(REFRESH_INTERVAL, render))
}

async fn refresh(context: Arc<Context>, name: String, query: Query) -> Vec<Update> {
    let admin = context.client.admin();
    let described = tokio::time::timeout(DESCRIBE_TIMEOUT, admin.describe_topic(&name));
    let (described, mirror) = tokio::join!(described, mirror::find_one(&admin, &name));
    let content = match described {
        Ok(Ok(topic)) => {
            let status = archive::find_topic(&admin, &topic).await;
            let overview = Overview { topic: &topic, query, has_logs: true };
            let found =
                tokio::time::timeout(DESCRIBE_TIMEOUT, context.client.describe_partitioner(&name)).await;
            let keys = found.ok().and_then(Result::ok).as_ref().and_then(partitioner::summarize);
            html! {
                @if let Some(status) = &status { (render_archive(status)) }
                (overview.render())
                @if let Some(keys) = keys { p.muted { "Keys: " (keys) "." } }
            }
        }
        Ok(Err(error)) => view::failure(&connect::existing_topic_failure(&name, error)),
        Err(_) => {
            let what =
                format!("the cluster did not describe the topic within {} s", DESCRIBE_TIMEOUT.as_secs());
            view::failure(&Failure::failed(what))
        }
    };
    vec![Update::new(
        "partitions",
        html! { @if let Some(mirror) = &mirror { (mirrors::render_topic(mirror)) } (content) },
    )]
}

fn render_archive(status: &ArchiveStatus) -> Html {
    const PROBLEMS_MAX: usize = 5;
    let problems = archive::list_problems(status);
    let tone = if problems.is_empty() { Tone::Neutral } else { Tone::Warning };
    html! {
        .notice.health.(tone.class()) {
            @for topic in &status.topics { p { strong { "Archive: " } (archive::topic_text(topic)) } }
            @for problem in problems.iter().take(PROBLEMS_MAX) { p { (view::text(problem)) } }
            @if problems.len() > PROBLEMS_MAX { p { code { (advice!("archive status -v")) } " lists more." } }
        }
    }
}

impl Overview<'_> {
    fn render(&self) -> Html {
        let shows_all = self.query.problems != Some(true);
        let shown: Vec<_> = self
            .topic
            .partitions
            .iter()
            .filter(|it| shows_all || remark(it).is_some() || (self.has_logs && !is_confirmed(it)))
            .collect();
        let paging = Paging::new(self.query.page, shown.len());
        let rows = html! { @for partition in &shown[paging.range()] { (self.render_row(partition)) } };
        let warning = partitions::unresponsive_warning(self.topic).filter(|_| self.has_logs);
        html! {
            (self.figures())
            @if let Some(warning) = warning { p.notice.warning.health { "The " (warning) } }
            section.panel {
                header.heading {
                    h2 { @if shows_all { "Partitions" } @else { "Partitions with problems" } }
                    a href=(self.address(Query { page: None, problems: shows_all.then_some(true) })) {
                        @if shows_all { "Show only problems" } @else { "Show all" }
                    }
                }
                .health {
                    @match (shown.is_empty(), self.has_logs) {
                        (true, true) => (view::empty_state("Every partition has a leader, and all replicas are in sync.")),
                        (true, false) => (view::empty_state("Reading the partitions…")),
                        (false, _) => (view::table("Partitions", &COLUMNS, rows)),
                    }
                    (paging.links(|page| self.address(Query { page: Some(page), ..self.query })))
                }
            }
        }
    }

    fn figures(&self) -> Html {
        let topic = self.topic;
        let of_logs = |figure: String| match (self.has_logs, partitions::is_count_known(topic)) {
            (false, _) => html! { span.muted { "…" } },
            (true, false) => view::unknown(),
            (true, true) => html! { (figure) },
        };
        let alarm = |count, tone: Tone| html! { span class=[(count > 0).then_some(tone.class())] { (thousands(count)) } };
        let size = topic.partitions.iter().map(|partition| partition.size_bytes).sum();
        html! {
            dl.stats.health {
                (view::stat("Partitions", thousands(topic.partitions.len() as u64)))
                (view::stat("Replicas of each", topic.replicas))
                (view::stat("Records, at most", of_logs(thousands(partitions::total_offsets(topic)))))
                (view::stat("Size without replicas", of_logs(output::bytes(size))))
                (view::stat("Under-replicated", alarm(partitions::count_under_replicated(topic), Tone::Warning)))
                (view::stat("Offline", alarm(partitions::count_offline(topic), Tone::Bad)))
            }
        }
    }

    fn render_row(&self, partition: &PartitionDescription) -> Html {
        let is_known = self.has_logs && has_known_offsets(partition);
        let of_log = |cell: String| html! { @if is_known { (cell) } @else if self.has_logs { (view::unknown()) } @else { "…" } };
        let index = partition.partition.0;
        let records = address::with_query(&address::topic(&self.topic.name), &[("partition", index)]);
        html! {
            tr {
                td.number { a href=(records) aria-label={ "Records of partition " (index) } { (index) } }
                td.number { @match partition.leader { Some(leader) => (leader.0), None => (view::absent("none")) } }
                td { @for broker in &partition.replicas { (render_replica(partition, *broker, self.has_logs)) " " } }
                td.number.detail { (of_log(thousands(partition.log_start.0))) }
                td.number.optional { (of_log(thousands(partition.high_watermark.0))) }
                td.number.optional { (of_log(output::bytes(partition.size_bytes))) }
                @match remark(partition) {
                    _ if !self.has_logs => td {},
                    Some(Remark::Problem(text)) => td class={ "wrap " (if is_known { "warning" } else { "bad" }) } { (view::text(&text)) },
                    Some(Remark::Reassignment(text)) => td.wrap { (text) },
                    None if !is_confirmed(partition) => td.warning { "not confirmed" },
                    None => td.muted { "in sync" },
                }
            }
        }
    }

    fn address(&self, query: Query) -> String {
        address::with_query(&format!("{}/partitions", address::topic(&self.topic.name)), &query)
    }
}

/// Whether every replica has reported its offsets.
fn is_confirmed(partition: &PartitionDescription) -> bool {
    partition.replicas.iter().all(|broker| partitions::open_log(partition, *broker).is_some())
}

/// Renders a replica's broker, with its state unless it is in sync and has every record.
fn render_replica(partition: &PartitionDescription, broker: BrokerId, has_logs: bool) -> Html {
    let is_silent = has_logs && !partition.logs.iter().any(|log| log.broker == broker);
    let is_in_sync = partition.in_sync_replicas.contains(&broker);
    let label = html! {
        (broker.0)
        @if !is_in_sync { " · out of sync" } @else if is_silent { " · no response" }
        @if let Some(behind @ 1..) = partitions::replica_lag(partition, broker) { " · " (thousands(behind)) " behind" }
    };
    view::badge(if is_in_sync && !is_silent { Tone::Neutral } else { Tone::Warning }, label)
}

//! The page with a topic's records. Its rows arrive by the stream, so it appears at once for any topic.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::{FutureExt, StreamExt, stream};
use maud::{Html, html};
use quire_client::PartitionIndex;
use quire_command::connect::existing_topic_failure;
use quire_command::output::thousands;
use tokio::sync::mpsc;

use super::query::{Query, Selection};
use super::{COLUMNS, HeldBack, TopicSource, search, tail};
use crate::address;
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::live::{self, Update};
use crate::pages::topics;
use crate::params::Params;
use crate::view::{self, Page, PageError, Section};

const TAIL_ROWS_MAX: usize = 500;
/// A topic with more partitions gets a number field instead of a menu.
const MENU_PARTITIONS_MAX: usize = 100;
/// One `quire consume` reads a few hundred partitions at most.
const COMMAND_PARTITIONS_MAX: usize = 500;
/// How long a page waits to learn of open transactions. Its stream reports them in any case.
const HELD_BACK_WAIT: Duration = Duration::from_millis(250);

pub async fn page(
    State(context): State<Arc<Context>>,
    Path(name): Path<String>,
    Params(mut query): Params<Query>,
) -> Result<(StatusCode, Page), PageError> {
    let partitions = count_partitions(&context, &name).await?;
    if query.is_tail() {
        (query.from, query.until, query.after) = (None, None, None);
    }
    let selection = query.check(partitions);
    let start = selection.as_ref().ok().and_then(Selection::start_time);
    let top = html! { (topics::records_header(&context, &name, start).await) (render_form(&name, &query, partitions)) };
    let held = match selection {
        Ok(selection) => {
            find_held_back(&TopicSource::new(&context, &name, query.reading()), &selection, partitions).await
        }
        Err(failure) => {
            let body = html! { (top) (view::failure(&failure)) };
            return Ok((StatusCode::BAD_REQUEST, Page::new(Section::Topics, &name, body)));
        }
    };
    let body = html! { (top) (render_results(&name, &query, &held)) (render_command(&context, &name, &query, partitions)) };
    let stream = address::with_query(&format!("{}/records/events", address::topic(&name)), &query);
    Ok((StatusCode::OK, Page::new(Section::Topics, &name, body).with_stream(stream)))
}

/// Sends the updates `rows`, `status` and `pager`. The stream itself polls the work, so closing it ends the work.
pub async fn events(
    State(context): State<Arc<Context>>,
    Path(name): Path<String>,
    Params(query): Params<Query>,
) -> Response {
    let (sender, mut receiver) = mpsc::channel(1);
    let shared = context.clone();
    let work = async move {
        let result = match query.is_tail() {
            true => tail::run(&shared, &name, &query, &sender).await,
            false => search::run(&shared, &name, &query, &sender).await,
        };
        if let Err(failure) = result {
            drop(sender.send(Update::new("status", view::failure(&failure))).await);
        }
        None
    };
    let updates = stream::poll_fn(move |task| receiver.poll_recv(task));
    let updates = stream::select(updates, work.boxed().into_stream().filter_map(std::future::ready));
    live::respond(&context, updates)
}

/// Lets the page name an open transaction before its rows arrive, unless the lookup would delay it.
async fn find_held_back(source: &TopicSource<'_>, selection: &Selection, partitions: usize) -> HeldBack {
    let partitions = match selection.partition {
        Some(partition) => vec![PartitionIndex(partition)],
        None if partitions <= MENU_PARTITIONS_MAX => (0..partitions as u32).map(PartitionIndex).collect(),
        None => return HeldBack::default(),
    };
    let held = tokio::time::timeout(
        HELD_BACK_WAIT,
        HeldBack::find(source, partitions, selection.from, selection.until),
    )
    .await;
    held.ok().and_then(Result::ok).unwrap_or_default()
}

/// The list of topics is much smaller than the description of a wide topic. The description explains why a topic is not listed.
async fn count_partitions(context: &Context, name: &str) -> Result<usize, PageError> {
    let admin = context.client.admin();
    if let Some(topic) = admin.list_topics().await?.iter().find(|topic| topic.name == name) {
        return Ok(topic.partitions as usize);
    }
    let described = admin.describe_topic_metadata(name).await;
    Ok(described.map_err(|error| existing_topic_failure(name, error))?.partitions.len())
}

fn render_form(name: &str, query: &Query, partitions: usize) -> Html {
    let input = |label, name, value: &Option<String>, placeholder| {
        let key = (name == "text").then_some("/");
        view::field(
            label,
            html! {
                input name=(name) value=[value] placeholder=(placeholder) data-key=[key]
                    autocomplete="off" autocapitalize="none" spellcheck="false";
            },
        )
    };
    let partition = html! {
        @if partitions > MENU_PARTITIONS_MAX {
            input name="partition" type="number" min="0" max=(partitions - 1) value=[query.partition] placeholder="All";
        } @else {
            select name="partition" {
                option value="" { "All" }
                @for partition in 0..partitions as u32 { option selected[query.partition == Some(partition)] { (partition) } }
            }
        }
    };
    html! {
        form.toolbar.record-search role="search" action=(address::topic(name)) {
            (input("Text", "text", &query.text, "in the key or value"))
            (input("JSON field", "field", &query.field, "user.name=ann && total>9.5"))
            (input("Key", "key", &query.key, "the whole key"))
            (input("Header", "header", &query.header, "name=value"))
            (view::field("Partition", partition))
            @if !query.is_tail() {
                (input("From", "from", &query.from, "2h, 2013-06-13T08:00"))
                (input("Until", "until", &query.until, "end"))
            }
            (query.reading().fields())
            .actions {
                @if query.is_tail() {
                    button.primary name="tail" value="true" { "Apply" }
                    button { "Leave the tail" }
                } @else {
                    button.primary { "Search" }
                    button name="tail" value="true" { "Tail" }
                    @if query.is_search() { a.button href=(address::with_query(&address::topic(name), &query.reading())) { "Clear" } }
                }
            }
        }
    }
}

fn render_results(name: &str, query: &Query, held: &HeldBack) -> Html {
    let download = |format| {
        address::with_query(
            &format!("{}/download/{format}", address::topic(name)),
            &Query { after: None, ..query.clone() },
        )
    };
    let (stop, resume) = if query.is_tail() { ("Pause", "Resume") } else { ("Cancel", "Continue") };
    let (swap, rows_max) =
        if query.is_tail() { ("afterbegin", Some(TAIL_ROWS_MAX)) } else { ("beforeend", None) };
    html! {
        section.panel.records {
            .record-status {
                #status data-region="status" { p { "Reading…" } (held.notice(name, &query.uncommitted_address(name))) }
                span.when-paused { (view::badge(view::Tone::Warning, if query.is_tail() { "Paused" } else { "Cancelled" })) }
                @if query.is_tail() || query.is_search() {
                    button type="button" data-pause data-key="p" { span.when-running { (stop) } span.when-paused { (resume) } }
                }
            }
            .scroll tabindex="0" role="group" aria-label="Records" {
                table {
                    thead { tr { @for (title, class) in COLUMNS { th scope="col" class=(class) { (title) } } } }
                    tbody data-region="rows" hx-swap=(swap) data-rows-max=[rows_max] {}
                }
            }
            div data-region="pager" {}
            @if !query.is_tail() {
                // With the attribute `download`, the browser would hide the page that explains a refusal.
                .pager {
                    span { "Download all pages, oldest first in each partition" }
                    a.button data-download href=(download("ndjson")) target="_blank" { "NDJSON" }
                    a.button data-download href=(download("csv")) target="_blank" { "CSV" }
                }
            }
        }
    }
}

fn render_command(context: &Context, name: &str, query: &Query, partitions: usize) -> Html {
    let is_partial = query.partition.is_none() && partitions > COMMAND_PARTITIONS_MAX;
    let line = CommandLine::new(&context.options.choice, "consume")
        .argument(name)
        .optional("--partition", query.partition)
        .optional("--partition", is_partial.then(|| format!("0-{}", COMMAND_PARTITIONS_MAX - 1)))
        .optional("--from", if query.is_tail() { Some("end") } else { query.from.as_deref() })
        .optional("--until", query.until.as_ref())
        .optional("--key", query.key.as_ref())
        .optional("--header", query.header.as_ref())
        .optional("--contains", query.text.as_ref())
        .optional("--field", query.field.as_ref())
        .flag(if query.is_tail() { "--follow" } else { "--no-follow" }, true);
    html! {
        .record-command {
            p.label {
                "On the command line, oldest first"
                @if is_partial { ", for " (COMMAND_PARTITIONS_MAX) " of the " (thousands(partitions as u64)) " partitions at a time" }
            }
            (query.reading().add_flags(line, &context.options.decoder))
        }
    }
}

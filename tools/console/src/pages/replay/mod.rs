//! `/replay`: a window of a topic's records in the order of time, played in the browser or into a topic.

mod changes;
mod cursor;
mod job;
mod overview;
mod player;
mod retry;
mod selection;
mod timeline;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use maud::{Html, html};
use quire_client::TopicSummary;
use quire_command::failure::Failure;
use quire_command::{connect, time};

use self::cursor::Cursor;
pub use self::retry::RetryGroup;
use self::selection::{Query, Selection, Window};
use super::records::COLUMNS;
use crate::context::{Context, Routes};
use crate::params::Params;
use crate::view::{self, Fragment, Page, PageError, Section};
use crate::{address, change};

/// The id of the list that suggests topic names.
const TOPIC_LIST: &str = "topic-names";
const TOPICS_SUGGESTED_MAX: usize = 5000;
const TOPICS_LINKED_MAX: usize = 24;
const ROWS_MAX: usize = 200;
/// How long a page waits for the time of a topic's last record. After that, the browser fetches it separately.
const LAST_RECORD_WAIT: Duration = Duration::from_millis(120);

pub fn routes() -> Routes {
    Routes::new()
        .route("/replay", get(page))
        .route("/replay/last", get(link_to_last_window))
        .route("/replay/events", get(player::events))
        .route("/replay/played", get(player::played_rows))
        .route("/replay/histogram", get(overview::histogram))
        .route("/replay/extent", get(overview::extent))
        .route("/replay/dead-letters", get(overview::dead_letters))
        .route("/replay/retry", get(retry::page))
        .merge(change::routes::<changes::IntoTopic>())
        .merge(change::routes::<RetryGroup>())
}

async fn page(
    State(context): State<Arc<Context>>,
    Params(query): Params<Query>,
) -> Result<Response, PageError> {
    let topics = context.client.admin().list_topics().await?;
    let title = format!("Replay {}", query.topic);
    let page = |content: Html| {
        Page::new(
            Section::Replay,
            title.trim_end(),
            html! { (render_heading(&query.topic, &topics)) (content) },
        )
    };
    if query.topic.is_empty() {
        return Ok(page(render_introduction(&topics)).into_response());
    }
    // The broker says why the topic is not in the list, and suggests a similar name.
    if !topics.iter().any(|topic| topic.name == query.topic)
        && let Err(error) = context.client.admin().describe_topic_metadata(&query.topic).await
    {
        let error = PageError::from(connect::existing_topic_failure(&query.topic, error));
        return Ok((error.status(), page(view::failure(error.failure()))).into_response());
    }
    if query.from.is_empty() {
        return Ok(match tokio::time::timeout(LAST_RECORD_WAIT, last_window_address(&context, &query)).await {
            Ok(Ok(address)) => Redirect::to(&address).into_response(),
            Ok(Err(failure)) => page(view::failure(&failure)).into_response(),
            Err(_) => page(html! {
                section.panel.padded hx-get=(address::with_query("/replay/last", &query)) hx-trigger="load" {
                    p.muted { "Looking for the last records…" }
                }
            })
            .into_response(),
        });
    }
    let checked =
        query.selection(time::now()).and_then(|it| Ok((Cursor::parse(&query.cursor, it.window)?, it)));
    let page = match checked {
        Ok((cursor, selection)) => page(
            html! { (window_form(&query, Some(&selection))) (render_player(&context, &selection, cursor)) },
        )
        .with_stream(selection.address("/replay/events", None))
        .paused(!query.cursor.is_empty() && query.play != Some(true)),
        Err(failure) => page(html! { (window_form(&query, None)) (view::failure(&failure)) }),
    };
    Ok(page.into_response())
}

/// `assets/replay.js` follows this link.
async fn link_to_last_window(
    State(context): State<Arc<Context>>,
    Params(query): Params<Query>,
) -> Result<Fragment, PageError> {
    Ok(Fragment(
        html! { a href=(last_window_address(&context, &query).await?) data-follow { "Show the last records" } },
    ))
}

async fn last_window_address(context: &Context, query: &Query) -> Result<String, Failure> {
    let (length_ms, pace, reading) = (query.length_ms()?, query.pace()?, query.reading());
    let last =
        context.client.replay().topic(&query.topic).isolation_level(reading.isolation()).extent().await?.last;
    let window = Window::ending_with(last.unwrap_or_else(time::now), length_ms);
    Ok(Selection { topic: query.topic.clone(), window, pace, reading }.address("/replay", None))
}

fn render_heading(topic: &str, topics: &[TopicSummary]) -> Html {
    let is_known = topics.iter().any(|it| it.name == topic);
    let chooser = html! {
        form.actions action="/replay" {
            input name="topic" list=(TOPIC_LIST) aria-label="Topic"
                placeholder=(if is_known { "Another topic" } else { "Topic" }) required autocomplete="off" data-key="/";
            button { "Open" }
            datalist id=(TOPIC_LIST) { @for topic in topics.iter().take(TOPICS_SUGGESTED_MAX) { option value=(topic.name) {} } }
        }
    };
    view::heading(
        html! { "Replay" @if is_known { " " a href=(address::topic(topic)) { (view::text(topic)) } } },
        chooser,
    )
}

fn render_introduction(topics: &[TopicSummary]) -> Html {
    let linked: Vec<_> = topics.iter().filter(|topic| !topic.name.starts_with("__")).collect();
    let content = html! {
        p { "A replay shows the records of all partitions of a topic in the order of time, as they happened or faster." }
        @if linked.is_empty() { p { "There is no topic yet. The page " a href="/" { "Now" } " offers sample flights." } }
        .actions.topic-choices {
            @for topic in linked.iter().take(TOPICS_LINKED_MAX) {
                a.button href=(address::with_query("/replay", &[("topic", &topic.name)])) { span { (view::text(&topic.name)) } }
            }
        }
        @if linked.len() > TOPICS_LINKED_MAX { p { "The field above finds the other topics." } }
    };
    html! { section.panel { (view::empty_state(content)) } }
}

/// Shows the checked window, or else the text that the user must correct.
fn window_form(typed: &Query, selection: Option<&Selection>) -> Html {
    let query = selection.map_or_else(|| typed.clone(), Selection::query);
    html! {
        form.toolbar.window action="/replay" {
            (hidden_fields(&[("topic", &query.topic), ("speed", &query.speed),
                ("skip", if query.skip == Some(true) { "true" } else { "" })]))
            (view::field("From (UTC)", html! { input name="from" value=(query.from) placeholder="The last records" autocomplete="off"; }))
            (view::field("Length", html! { input name="length" value=(query.length) placeholder="1h" autocomplete="off"; }))
            (query.reading().fields())
            button { "Show" }
            @if let Some(selection) = selection {
                @let link = |windows| selection.with_window(selection.window.shifted(windows)).address("/replay", None);
                a.button href=(link(-1)) rel="prev" { "← Earlier" }
                a.button href=(link(1)) rel="next" { "Later →" }
            }
        }
        @if let Some(selection) = selection {
            .muted.extent hx-get=(selection.address("/replay/extent", None)) hx-trigger="load" {}
        }
    }
}

fn render_player(context: &Context, selection: &Selection, cursor: Cursor) -> Html {
    let (query, window, clock) = (selection.query(), selection.window, cursor.position.clock);
    let address = |path| selection.address(path, None);
    html! {
        section.panel.player aria-label="Player" {
            form #pace .toolbar action="/replay" data-address=(address("/replay")) {
                (hidden_fields(&[("topic", &query.topic), ("from", &query.from), ("length", &query.length),
                    ("cursor", &cursor.to_string()), ("play", "")]))
                (selection.reading.hidden_fields())
                button.primary type="button" data-pause data-key="p" title="Key: p" {
                    span.when-paused { "Play" } span.when-running { "Pause" }
                }
                button type="button" data-step data-key="n" title="Key: n" { "Step" }
                a.button href=(selection.address("/replay", Some(Cursor::before(window.from)))) { "Rewind" }
                (selection.pace.fields())
            }
            .timeline {
                div hx-get=(address("/replay/histogram")) hx-trigger="load" {}
                .playhead data-region="playhead" { (player::playhead(window, clock)) }
                .axis { (view::timestamp(window.from)) (view::timestamp(window.until)) }
            }
            dl.stats data-region="figures" { (player::figures(window, cursor, clock, None)) }
        }
        .stack data-region="notices" {}
        div data-region="problem" {}
        section.panel {
            .scroll.played tabindex="0" role="group" aria-label="Played records, newest first" {
                table {
                    thead { tr { @for (title, class) in COLUMNS { th scope="col" class=(class) { (title) } } } }
                    tbody data-region="rows" hx-swap="afterbegin" data-rows-max=(ROWS_MAX) {
                        @if cursor != Cursor::before(window.from) {
                            tr hx-get=(selection.address("/replay/played", Some(cursor))) hx-trigger="load" hx-swap="outerHTML" {}
                        }
                    }
                }
                (view::empty_state("Played records appear here, newest first."))
            }
        }
        @if context.allows_changes() && selection.reading.is_uncommitted() {
            p.muted { "The console replays only committed records into a topic, because a copy of an aborted record would be committed." }
        } @else if context.allows_changes() {
            .columns {
                (changes::into_topic_panel(context, selection))
                div hidden hx-get=(address("/replay/dead-letters")) hx-trigger="load" hx-swap="outerHTML" {}
            }
        }
        (selection.reading.add_flags(selection.command(context), &context.options.decoder))
    }
}

fn hidden_fields(fields: &[(&str, &str)]) -> Html {
    html! { @for (name, value) in fields { input type="hidden" name=(name) value=(value); } }
}

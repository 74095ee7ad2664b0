//! The parts of the page that need every partition, and therefore load after it.

use std::sync::Arc;

use axum::extract::State;
use maud::{Html, html};
use quire_client::{Client, DeadLetter, Extent, PartitionIndex, Position, Speed, TimeRange, Timestamp};
use quire_command::failure::Failure;
use quire_command::group::outstanding::is_dead_letter_topic;
use quire_command::output::counted;
use quire_command::replay::span;
use quire_command::time;

use super::selection::{self, Query, Selection, Window};
use super::{retry, timeline};
use crate::address;
use crate::context::Context;
use crate::pages::records::HeldBack;
use crate::params::Params;
use crate::view::{self, Fragment, PageError};

/// The first records of this many partitions decide whether a topic holds dead letters.
const SAMPLED_PARTITIONS: usize = 8;
const SAMPLED_RECORDS: u64 = 32;
const SAMPLE_BYTES: usize = 256 * 1024;

/// The histogram of the window.
pub async fn histogram(
    State(context): State<Arc<Context>>,
    Params(query): Params<Query>,
) -> Result<Fragment, PageError> {
    let selection = query.selection(time::now())?;
    let size = timeline::measure(&context.client, &selection, selection.window).await?;
    if size.records == 0 {
        let held = selection.held_back(&context).await?;
        let next = timeline::next_time(&context.client, &selection)
            .await?
            .map(|next| selection.with_window(Window::new(next.0, selection.window.length_ms())));
        return Ok(Fragment(html! {
            p.empty-window {
                @if held.is_empty() { "This window has no records. " } @else { "This window lies behind an open transaction. " }
                @if let Some(next) = next { a href=(next.address("/replay", None)) { "Go to the next record" } }
            }
        }));
    }
    let Some(bars) = timeline::count_bars(&context.client, &selection, &size).await? else {
        return Ok(Fragment(html! {
            p.empty-window { "The timestamps here are out of order, and counting the records takes too long. The replay still plays them." }
        }));
    };
    Ok(Fragment(html! {
        (timeline::histogram(&selection, &bars))
        p.total { @if !bars.is_exact { "at most " } (counted(bars.records, "record")) " in all" }
    }))
}

/// The sentence about the whole topic.
pub async fn extent(
    State(context): State<Arc<Context>>,
    Params(query): Params<Query>,
) -> Result<Fragment, PageError> {
    let selection = query.selection(time::now())?;
    let partitions = timeline::partitions(&context.client, &selection.topic).await?;
    let held =
        HeldBack::find(&selection.source(&context), partitions.clone(), Position::Beginning, Position::End)
            .await?;
    let uncommitted = Query { uncommitted: Some(true), from: String::new(), ..selection.query() };
    let limit = html! {
        @if !held.is_empty() { " before " a href=(address::with_query("/replay", &uncommitted)) { "an open transaction" } }
    };
    let whole =
        context.client.replay().topic(&selection.topic).isolation_level(selection.reading.isolation());
    let Extent { records_max, first, last } = whole.extent().await?;
    let Some((first, last)) = first.zip(last) else {
        return Ok(Fragment(
            html! { "The topic has no " @if records_max > 0 { "committed " } "records" (limit) "." },
        ));
    };
    let isolation = selection.reading.isolation();
    let widened = span::widen(
        &context.client,
        &selection.topic,
        &partitions,
        TimeRange::default(),
        isolation,
        [first, last],
    )
    .await?;
    let [earliest, latest] = widened.unwrap_or([Timestamp(0), last.max(time::now())]);
    let is_span = widened.is_some_and(|widened| span::is_unchanged([first, last], widened));
    let link = |window| selection.with_window(window).address("/replay", None);
    Ok(Fragment(html! {
        "The topic has at most " (counted(records_max, "record")) (limit)
        @if is_span && first.0 >= 0 { ", from " (view::timestamp(first)) }
        @if is_span && last.0 >= 0 { (if first.0 >= 0 { " to " } else { ", up to " }) (view::timestamp(last)) " UTC" } ". "
        @if widened.is_some() && !is_span { "Its timestamps are out of order. " }
        @if first.0 < 0 { "Its first records have no timestamp, or one before 1970, and are in no window. " }
        a href=(link(Window::new(first.0, selection.window.length_ms()))) { "First" } " · "
        a href=(link(Window::ending_with(last, selection.window.length_ms()))) { "Last" } " · "
        a href=(link(Window::covering(earliest, latest))) { "Whole topic" }
    }))
}

/// The form that retries dead letters, if the topic is meant for them or the window has some.
pub async fn dead_letters(
    State(context): State<Arc<Context>>,
    Params(query): Params<Query>,
) -> Result<Fragment, PageError> {
    let selection = query.selection(time::now())?;
    let topic = context.client.admin().describe_topic_metadata(&selection.topic).await?;
    if !is_dead_letter_topic(&topic, |_| true) {
        let mut partitions =
            timeline::measure(&context.client, &selection, selection.window).await?.partitions;
        partitions.truncate(SAMPLED_PARTITIONS);
        if partitions.is_empty() || !has_dead_letters(&context.client, &selection, partitions).await? {
            return Ok(Fragment(Html::default()));
        }
    }
    Ok(Fragment(retry::panel(&context, &topic.name).await?))
}

async fn has_dead_letters(
    client: &Client,
    selection: &Selection,
    partitions: Vec<PartitionIndex>,
) -> Result<bool, Failure> {
    let builder = selection.builder(client).speed(Speed::FlatOut).partitions(partitions);
    let (mut sample, _) =
        selection::open(builder.records_max(SAMPLED_RECORDS).memory_bytes(SAMPLE_BYTES)).await?;
    while let Some(record) = sample.next().await {
        if record.is_ok_and(|record| DeadLetter::parse(&record).is_some()) {
            return Ok(true);
        }
    }
    Ok(false)
}

//! The page of one record, and the download of its key or value.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use maud::{Html, html};
use quire_client::{Bytes, ConsumedRecord, DeadLetter, IsolationLevel, PartitionIndex, Position};
use quire_command::failure::Failure;
use quire_command::output::{bytes, counted, thousands};
use quire_command::record::filter::FilterArgs;
use quire_command::schema::{DecodedRecord, Decoding};
use quire_command::time;
use quire_protocol::CollectBTree;

use super::content::Content;
use super::matches::Order;
use super::reading::Reading;
use super::row::describe_absent_value;
use super::row::preview;
use super::scan::Scan;
use super::source::{OffsetRange, TopicSource};
use super::undecoded::REASON_CHARS_MAX;
use super::visibility::{Hidden, find_hidden};
use crate::address;
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::pages::topics;
use crate::params::Params;
use crate::view::{self, Page, PageError, Section};

const HEADERS_MAX: usize = 200;
const HEADER_CHARS_MAX: usize = 1_000;

/// An offset with its record and its partition's range.
struct Lookup {
    offset: u64,
    log: OffsetRange,
    /// Committed reads stop here.
    last_stable_offset: u64,
    record: Option<ConsumedRecord>,
    is_malformed: bool,
}

/// Shows a record whatever became of its transaction. The isolation level applies to the links to its neighbours.
pub async fn page(
    State(context): State<Arc<Context>>,
    Path((name, partition, offset)): Path<(String, String, String)>,
    Params(reading): Params<Reading>,
) -> Result<(StatusCode, Page), PageError> {
    let source = TopicSource::new(&context, &name, reading.with_uncommitted());
    let found = look_up(&source, &partition, &offset).await?;
    let (partition, offset) = (found.log.partition, found.offset);
    let (decoded, hidden) = match &found.record {
        Some(record) => (
            source.decoder.decode(record).await,
            find_hidden(&source, [(partition, offset)].collect_set()).await?.into_values().next(),
        ),
        None => Default::default(),
    };
    let reading = if hidden.is_some() { reading.with_uncommitted() } else { reading };
    let end = if reading.is_uncommitted() { found.log.end } else { found.last_stable_offset };
    let source = TopicSource::new(&context, &name, reading);
    let previous = last_offset(&source, OffsetRange { end: offset.min(end), ..found.log }).await?;
    let later = OffsetRange { partition, start: found.log.start.max(offset.saturating_add(1)), end };
    let next = source.open(later, reading.isolation()).await?.next().await?.map(|record| record.offset.0);
    // The next page then explains why committed readers stop.
    let next = next.or((offset < end && end < found.log.end).then_some(end));
    let link = |offset| address::with_query(&address::record(&name, partition, offset), &reading);
    let title = format!("Partition {partition}, offset {}", thousands(offset));
    let command = CommandLine::new(&context.options.choice, "consume").argument(&name);
    let command = command.option("--partition", partition).option("--from", offset).option("--count", 1);
    let body = html! {
        (topics::records_header(&context, &name, found.record.as_ref().map(|record| record.timestamp)).await)
        .heading {
            h2 { (title) }
            .actions {
                @if let Some(offset) = previous { a.button href=(link(offset)) rel="prev" data-key="p" { "Previous" } }
                @if let Some(offset) = next { a.button href=(link(offset)) rel="next" data-key="n" { "Next" } }
            }
        }
        @if let Some(record) = &found.record {
            @if let Some(hidden) = hidden { (explain_hidden(hidden, &name, &found)) }
            (render_details(record, &decoded))
            form.toolbar.record-formats {
                input type="hidden" name="uncommitted" value=[reading.uncommitted];
                (reading.format_fields()) button { "Show" }
            }
            .record-command { p.label { "On the command line" } (reading.add_flags(command, &context.options.decoder)) }
        } @else {
            p.notice.warning { (explain_absence(&found)) }
        }
    };
    let status = if found.record.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
    Ok((status, Page::new(Section::Topics, &format!("{title} · {name}"), body)))
}

/// Sends the bytes as an attachment, which no browser interprets.
pub async fn download(
    State(context): State<Arc<Context>>,
    Path((name, partition, offset, part)): Path<(String, String, String, String)>,
) -> Result<Response, PageError> {
    let found = look_up(&TopicSource::new(&context, &name, Reading::default()), &partition, &offset).await?;
    let record = found.record.as_ref().ok_or_else(|| PageError::not_found(explain_absence(&found)))?;
    let content = match part.as_str() {
        "key" => record.key.clone(),
        "value" => record.value.clone(),
        _ => None,
    };
    let content = content.ok_or_else(|| PageError::not_found(format!("the record has no {part}")))?;
    let disposition =
        format!("attachment; filename=\"{name}-{}-{}.{part}\"", record.partition, record.offset);
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_DISPOSITION, disposition),
    ];
    Ok((headers, content).into_response())
}

async fn look_up(source: &TopicSource<'_>, partition: &str, offset: &str) -> Result<Lookup, PageError> {
    let (Ok(partition), Ok(offset)) = (partition.parse::<u32>(), offset.parse::<u64>()) else {
        return Err(PageError::not_found(format!("{partition}/{offset} is not a partition and an offset")));
    };
    let ends =
        source.look_up(vec![PartitionIndex(partition)], Position::End, IsolationLevel::ReadCommitted).await?;
    let (start, end) = ends.first().map_or((0, 0), |it| (it.log_start.0, it.high_watermark.0));
    let last_stable_offset = ends.first().map_or(0, |it| it.offset.0);
    let only = OffsetRange { partition, start: start.max(offset), end: end.min(offset.saturating_add(1)) };
    let mut reader = source.open(only, IsolationLevel::ReadUncommitted).await?;
    let (record, log) = (reader.next().await?, OffsetRange { partition, start, end });
    Ok(Lookup { offset, log, last_stable_offset, record, is_malformed: reader.unreadable_batches > 0 })
}

/// Finds the last record of a range, which compaction may have left far behind.
async fn last_offset(source: &TopicSource<'_>, older: OffsetRange) -> Result<Option<u64>, Failure> {
    let filter = FilterArgs::default();
    let mut scan = Scan::new(source, &filter, vec![older], Order::NewestFirst, false);
    while scan.unread_offsets() > 0 {
        if let Some((key, _)) = scan.read_slice(1, time::now(), &AtomicU64::new(0)).await?.rows.first() {
            return Ok(Some(key.offset));
        }
    }
    Ok(None)
}

fn explain_absence(found: &Lookup) -> String {
    let OffsetRange { start, end, .. } = found.log;
    match found.offset {
        offset if offset < start => format!(
            "Retention or a trim has removed this record. The partition starts at offset {}.",
            thousands(start)
        ),
        offset if offset >= end => {
            format!("This offset has no record yet. The next record will have offset {}.", thousands(end))
        }
        _ if found.is_malformed => "The batch at this offset has malformed records.".to_owned(),
        _ => "This offset has no record. It holds the marker that ends a transaction, \
              or compaction or an unclean election has removed its record."
            .to_owned(),
    }
}

fn explain_hidden(hidden: Hidden, topic: &str, found: &Lookup) -> Html {
    html! {
        @match hidden {
            Hidden::Aborted => p.notice.bad { "This record's transaction was aborted. Committed readers never receive it." },
            Hidden::HeldBack => p.notice.warning {
                "This record is held back: committed readers wait for the transaction that is open from offset "
                (thousands(found.last_stable_offset)) " on. If its transaction aborts, they never receive it. "
                a href=(address::with_query("/transactions", &[("topic", topic)])) { "See the transaction" }
            },
        }
    }
}

fn render_details(record: &ConsumedRecord, decoded: &DecodedRecord) -> Html {
    let address = address::record(&record.topic, record.partition.0, record.offset.0);
    let size =
        |content: &Option<Bytes>| content.as_ref().map_or("null".to_owned(), |it| bytes(it.len() as u64));
    let headers = html! {
        @for header in record.headers.iter().take(HEADERS_MAX) {
            tr.record-header {
                td.mono.wrap { (preview(Some(header.key.as_bytes()), HEADER_CHARS_MAX)) }
                td.mono.wrap.wide { (preview(header.value.as_deref(), HEADER_CHARS_MAX)) }
            }
        }
    };
    html! {
        @if let Some(origin) = DeadLetter::parse(record) { (dead_letter(&origin)) }
        dl.stats.record-facts {
            (view::stat("Time (UTC)", view::timestamp(record.timestamp)))
            (view::stat("Key", size(&record.key)))
            (view::stat("Value", if record.value.is_some() { size(&record.value) } else { describe_absent_value(record).to_owned() }))
            (view::stat("Headers", thousands(record.headers.len() as u64)))
        }
        (content_panel("Key", record.key.as_deref(), &decoded.key, &format!("{address}/key")))
        (content_panel("Value", record.value.as_deref(), &decoded.value, &format!("{address}/value")))
        @if !record.headers.is_empty() {
            (view::panel("Headers", html! {
                (view::table("Headers", &[("Name", ""), ("Value", "wide")], headers))
                @if record.headers.len() > HEADERS_MAX {
                    .pager { span { "The first " (HEADERS_MAX) " headers are shown. The command below prints all with --json." } }
                }
            }))
        }
    }
}

fn content_panel(title: &str, stored: Option<&[u8]>, decoding: &Decoding, download: &str) -> Html {
    let data = decoding.json().map(str::as_bytes).or(stored);
    let content = data.filter(|data| !data.is_empty()).map(|data| (Content::new(data), data.len()));
    html! {
        section.panel.record-content aria-label=(title) {
            header {
                h2 { (title) }
                @if let Some((content, size)) = &content {
                    @if let Decoding::Json(decoded) = decoding {
                        (view::badge(view::Tone::Neutral, &decoded.format))
                        @if let Some(id) = decoded.id { span.muted { "schema " (id) } }
                        @if let Some(name) = &decoded.name { span.muted { (view::line(name.as_bytes(), HEADER_CHARS_MAX)) } }
                    } @else {
                        (view::badge(view::Tone::Neutral, content.format))
                    }
                    @if content.shown_bytes < *size {
                        span.muted { "The first " (bytes(content.shown_bytes as u64)) " of " (bytes(*size as u64)) }
                    }
                    a href=(download) download { "Download" @if decoding.json().is_some() { " bytes" } }
                }
            }
            @if let Some(reason) = decoding.notice() {
                p.notice.warning { "Not decoded: " (view::line(reason.as_bytes(), REASON_CHARS_MAX)) }
            }
            @if let Some(ambiguity) = decoding.ambiguity() {
                p.notice.warning { "Two readings: " (view::line(ambiguity.as_bytes(), REASON_CHARS_MAX)) }
            }
            .padded { @if let Some((content, _)) = &content { (content.html) } @else { p { (preview(data, 0)) } } }
        }
    }
}

fn dead_letter(origin: &DeadLetter) -> Html {
    let short = |text: &str| view::line(text.as_bytes(), HEADER_CHARS_MAX);
    let place = html! { (short(&origin.topic)) ", partition " (origin.partition.0) ", offset " (thousands(origin.offset.0)) };
    // Any producer can write these headers, and other text could lead to another page.
    let is_topic_name = origin.topic.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        && origin.topic.contains(|c| c != '.');
    html! {
        p.notice {
            "This is a dead letter from "
            @if is_topic_name { a href=(address::record(&origin.topic, origin.partition.0, origin.offset.0)) { (place) } } @else { (place) }
            ". The group " (short(&origin.group)) " gave up after " (counted(origin.attempts.into(), "attempt")) ": " (short(&origin.error))
            @if origin.is_from_share_group { " Only the original has the whole record." }
        }
    }
}

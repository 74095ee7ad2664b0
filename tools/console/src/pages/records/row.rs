//! One record as a table row.

use maud::{Html, html};
use quire_client::{Bytes, ConsumedRecord, DeadLetter, Timestamp};
use quire_command::failure::Failure;
use quire_command::letters::has_copy;
use quire_command::output::{bytes, thousands};
use quire_command::schema::{DecodedRecord, Decoding, SchemaId};
use quire_protocol::CollectBTree;

use super::reading::Reading;
use super::source::TopicSource;
use super::visibility::{Hidden, find_hidden};
use crate::address;
use crate::view::{self, Tone};

/// The columns of a table of [`Row`]s, for [`view::table`].
pub const COLUMNS: &[(&str, &str)] = &[
    ("Time (UTC)", ""),
    ("Partition", "number optional"),
    ("Offset", "number optional"),
    ("Key", ""),
    ("Value", "wide"),
    ("Size", "number optional"),
];
const KEY_CHARS_MAX: usize = 48;
const VALUE_CHARS_MAX: usize = 160;

/// A row that links to its record's page. It copies the parts that it shows, because a record keeps its whole batch in memory.
#[derive(Debug)]
pub struct Row {
    address: String,
    /// The partition and the offset.
    place: (u32, u64),
    pub timestamp: Timestamp,
    key: Cell,
    value: Cell,
    value_bytes: Option<usize>,
    /// The meaning of a missing value.
    absence: &'static str,
}

/// The start of a key or value, decoded if possible.
#[derive(Debug)]
struct Cell {
    start: Option<Vec<u8>>,
    chars_max: usize,
    badge: Option<Html>,
    reason: Option<Html>,
}

/// Renders rows that were read from `source`, and marks those that committed readers do not receive.
pub async fn render_rows(source: &TopicSource<'_>, rows: Vec<&Row>) -> Result<Html, Failure> {
    let places = rows.iter().map(|row| row.place).collect_set();
    let hidden = find_hidden(source, places).await?;
    Ok(html! { @for row in rows { (row.render(source.reading, hidden.get(&row.place).copied())) } })
}

/// Says what a record without a value is.
pub(super) fn describe_absent_value(record: &ConsumedRecord) -> &'static str {
    let lacks_copy = record.value.is_none() && !has_copy(record) && DeadLetter::parse(record).is_some();
    if lacks_copy { "dead letter without a copy" } else { "tombstone" }
}

impl Row {
    pub fn new(record: &ConsumedRecord, decoded: &DecodedRecord) -> Row {
        Row {
            address: address::record(&record.topic, record.partition.0, record.offset.0),
            place: (record.partition.0, record.offset.0),
            timestamp: record.timestamp,
            key: Cell::new(record.key.as_deref(), &decoded.key, KEY_CHARS_MAX),
            value: Cell::new(record.value.as_deref(), &decoded.value, VALUE_CHARS_MAX),
            value_bytes: record.value.as_ref().map(Bytes::len),
            absence: describe_absent_value(record),
        }
    }

    fn render(&self, reading: Reading, hidden: Option<Hidden>) -> Html {
        let (partition, offset) = self.place;
        let tone = if hidden == Some(Hidden::Aborted) { Tone::Bad } else { Tone::Warning };
        html! {
            tr.record {
                td {
                    a href=(address::with_query(&self.address, &reading)) { (view::timestamp(self.timestamp)) }
                    @if let Some(hidden) = hidden { " " (view::badge(tone, hidden.name())) }
                }
                td.number.optional { (partition) }
                td.number.optional { (thousands(offset)) }
                td.clip.mono { (self.key.render()) }
                td.wide.mono { (self.value.render()) @if self.value_bytes.is_none() { span.absent { " (" (self.absence) ")" } } }
                td.number.optional.muted { @if let Some(size) = self.value_bytes { (bytes(size as u64)) } }
            }
        }
    }
}

impl Cell {
    fn new(stored: Option<&[u8]>, decoding: &Decoding, chars_max: usize) -> Cell {
        let content = decoding.json().map(str::as_bytes).or(stored);
        // A character has at most four bytes, and one more character shows that the text continues.
        let start = content.map(|it| it[..it.len().min(4 * (chars_max + 1))].to_vec());
        let (badge, reason) = match decoding {
            Decoding::Plain => (None, None),
            Decoding::Json(it) => {
                let label = html! { (it.format) @if let Some(id) = it.id { " " (short_id(id)) } };
                (Some(view::badge(Tone::Neutral, label)), None)
            }
            Decoding::NoRegistry(id) => {
                (Some(view::badge(Tone::Warning, format!("schema {}?", short_id(*id)))), None)
            }
            Decoding::Failed { reason, .. } => (
                Some(view::badge(Tone::Warning, "not decoded")),
                Some(view::line(reason.as_bytes(), chars_max)),
            ),
        };
        Cell { start, chars_max, badge, reason }
    }

    fn render(&self) -> Html {
        html! {
            @if let Some(badge) = &self.badge { (badge) " " }
            (preview(self.start.as_deref(), self.chars_max))
            @if let Some(reason) = &self.reason { .reason { (reason) } }
        }
    }
}

/// A whole GUID would fill its cell.
fn short_id(id: SchemaId) -> String {
    match id {
        SchemaId::Id(number) => format!("#{number}"),
        SchemaId::Guid(_) => format!("{:.8}…", id.to_string()),
    }
}

/// Renders the start of a key or value on one line. The marks for null and empty differ in style from the same words as data.
pub fn preview(content: Option<&[u8]>, chars_max: usize) -> Html {
    match content {
        None => html! { span.absent { "null" } },
        Some([]) => html! { span.absent { "empty" } },
        Some(content) => view::line(content, chars_max),
    }
}

//! One record as a table row.

use maud::{Markup, Render, html};
use quire_client::{Bytes, ConsumedRecord};
use quire_command::output::{bytes, thousands};

use crate::{address, view};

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
    start: ConsumedRecord,
    value_bytes: Option<usize>,
}

impl Row {
    pub fn new(record: &ConsumedRecord) -> Row {
        // A character has at most four bytes, and one more character shows that the text continues.
        let copy = |content: &Option<Bytes>, chars_max: usize| {
            content.as_ref().map(|it| Bytes::copy_from_slice(&it[..it.len().min(4 * (chars_max + 1))]))
        };
        let (key, value) = (copy(&record.key, KEY_CHARS_MAX), copy(&record.value, VALUE_CHARS_MAX));
        let start =
            ConsumedRecord { topic: record.topic.clone(), key, value, headers: Vec::new(), ..*record };
        Row { start, value_bytes: record.value.as_ref().map(Bytes::len) }
    }
}

impl Render for Row {
    fn render(&self) -> Markup {
        let record = &self.start;
        let (partition, offset) = (record.partition.0, record.offset.0);
        html! {
            tr.record {
                td { a href=(address::record(&record.topic, partition, offset)) { (view::timestamp(record.timestamp)) } }
                td.number.optional { (partition) }
                td.number.optional { (thousands(offset)) }
                td.clip.mono { (preview(record.key.as_deref(), KEY_CHARS_MAX)) }
                td.wide.mono { (preview(record.value.as_deref(), VALUE_CHARS_MAX)) }
                td.number.optional.muted { @if let Some(size) = self.value_bytes { (bytes(size as u64)) } }
            }
        }
    }
}

/// Renders the start of a key or value on one line. The marks for null and empty differ in style from the same words as data.
pub fn preview(content: Option<&[u8]>, chars_max: usize) -> Markup {
    match content {
        None => html! { span.absent { "null" } },
        Some([]) => html! { span.absent { "empty" } },
        Some(content) => view::line(content, chars_max),
    }
}

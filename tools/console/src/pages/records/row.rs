//! One record as a table row.

use maud::{Markup, html};
use quire_client::ConsumedRecord;
use quire_command::output::{bytes, thousands};

use crate::{address, view};

/// The columns of a table of [`row`]s, for [`view::table`].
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

/// Renders a row that links to the record's page. Its size does not grow with the record's.
pub fn row(record: &ConsumedRecord) -> Markup {
    let (partition, offset) = (record.partition.0, record.offset.0);
    html! {
        tr.record {
            td { a href=(address::record(&record.topic, partition, offset)) { (view::timestamp(record.timestamp)) } }
            td.number.optional { (partition) }
            td.number.optional { (thousands(offset)) }
            td.clip.mono { (preview(record.key.as_deref(), KEY_CHARS_MAX)) }
            td.wide.mono { (preview(record.value.as_deref(), VALUE_CHARS_MAX)) }
            td.number.optional.muted { @if let Some(value) = &record.value { (bytes(value.len() as u64)) } }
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

//! Counts the records that a view shows or searches as bytes although they have a schema.

use maud::{Output, ToHtml, html};
use quire_command::output::{counted, thousands};
use quire_command::record::filter::FilterArgs;
use quire_command::schema::{DecodedRecord, Decoding};
use serde::{Deserialize, Serialize};

use crate::view;

/// A reason can quote a record.
pub const REASON_CHARS_MAX: usize = 400;

/// Renders as a notice, or as nothing.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Undecoded {
    pub records: u64,
    /// A cursor leaves it out, because it must be short and ASCII.
    #[serde(skip)]
    first_reason: Option<String>,
}

impl Undecoded {
    /// If `filter` compares only the key or only the value, the other part does not count.
    pub fn count(&mut self, decoded: &DecodedRecord, filter: &FilterArgs) {
        let (key, value) = (filter.reads_key(), filter.reads_value());
        let parts = [(value || !key, "value", &decoded.value), (key || !value, "key", &decoded.key)];
        let is_undecoded =
            |part: &Decoding| matches!(part, Decoding::Failed { .. } | Decoding::NoRegistry(_));
        if let Some((_, name, part)) = parts.iter().find(|(counts, _, part)| *counts && is_undecoded(part)) {
            self.records = self.records.saturating_add(1);
            self.first_reason.get_or_insert_with(|| {
                format!("The first such {name}: {}", part.notice().unwrap_or_default())
            });
        }
    }

    /// Returns the sentence for a download whose filter has left these records out.
    pub fn describe_omission(&self) -> Option<String> {
        let reason: String = self.first_reason.as_ref()?.chars().take(REASON_CHARS_MAX).collect();
        Some(format!(
            "the filter left out {} that could not be decoded. {reason}",
            counted(self.records, "record")
        ))
    }

    pub fn add(&mut self, other: &Undecoded) {
        self.records = self.records.saturating_add(other.records);
        self.first_reason = self.first_reason.take().or_else(|| other.first_reason.clone());
    }
}

impl ToHtml for Undecoded {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! {
            @if self.records > 0 {
                p.notice.warning {
                    "Records that were read but not decoded: " (thousands(self.records)) ". They are shown and searched as bytes. "
                    @if let Some(reason) = &self.first_reason { (view::line(reason.as_bytes(), REASON_CHARS_MAX)) }
                }
            }
        });
    }
}

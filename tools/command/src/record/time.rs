//! Compares times in ISO 8601. As text, `10:00:00.000Z` would sort before `10:00:00Z`, and offsets from UTC would be ignored.

use std::cmp::Ordering;

use jiff::civil::{DateTime, Time};
use jiff::tz::Offset;

#[derive(Debug, Clone, Copy)]
pub(super) enum FieldTime {
    /// A time without an offset counts as UTC, and a date as its midnight.
    Utc(DateTime),
    OfDay(Time),
}

impl FieldTime {
    /// Requires the separators, because ids such as `20240501` are not dates.
    pub(super) fn parse(text: &str) -> Option<FieldTime> {
        match text.as_bytes() {
            [_, _, _, _, b'-', _, _, b'-', ..] => {
                let with_offset = text.parse().map(|instant| Offset::UTC.to_datetime(instant));
                with_offset.or_else(|_| text.parse()).ok().map(FieldTime::Utc)
            }
            [_, _, b':', ..] if !text.contains(['+', '-']) => text.parse().ok().map(FieldTime::OfDay),
            _ => None,
        }
    }

    pub(super) fn compare(self, other: FieldTime) -> Option<Ordering> {
        match (self, other) {
            (FieldTime::Utc(left), FieldTime::Utc(right)) => Some(left.cmp(&right)),
            (FieldTime::OfDay(left), FieldTime::OfDay(right)) => Some(left.cmp(&right)),
            _ => None,
        }
    }
}

//! Dates and times in ISO 8601.
//!
//! The arithmetic uses civil times, because jiff's timestamps end before 9999-12-31, which databases use for "never".

use jiff::SignedDuration;
use jiff::civil::{self, DateTime};
use jiff::fmt::temporal::Pieces;

pub(crate) const NANOS_PER_SECOND: i128 = 1_000_000_000;
const NANOS_PER_DAY: i128 = 86_400 * NANOS_PER_SECOND;
const EPOCH: DateTime = civil::datetime(1970, 1, 1, 0, 0, 0, 0);

/// The meaning of a count since the epoch or midnight. The number is the digits of a second's fraction: 3 counts milliseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum TimeKind {
    Date,
    TimeOfDay(u8),
    Timestamp(u8),
    LocalTimestamp(u8),
}

impl TimeKind {
    /// Returns `None` outside the years 0 to 9999, or outside the day.
    pub fn format(self, count: i128) -> Option<String> {
        let nanos = count.checked_mul(self.unit_nanos())?;
        let since = SignedDuration::new(
            (nanos / NANOS_PER_SECOND).try_into().ok()?,
            (nanos % NANOS_PER_SECOND) as i32,
        );
        let time = EPOCH.checked_add(since).ok().filter(|time| time.year() >= 0)?;
        Some(match self {
            Self::Date => time.date().to_string(),
            Self::TimeOfDay(_) if time.date() != EPOCH.date() => return None,
            Self::TimeOfDay(digits) => format!("{:.*}", usize::from(digits), time.time()),
            Self::Timestamp(digits) => format!("{time:.*}Z", usize::from(digits)),
            Self::LocalTimestamp(digits) => format!("{time:.*}", usize::from(digits)),
        })
    }

    /// Returns `None` for a text that is finer than the unit, lacks a needed offset, or has an offset that would be lost.
    pub fn parse(self, text: &str) -> Option<i128> {
        let date = if matches!(self, Self::TimeOfDay(_)) { "1970-01-01T" } else { "" };
        let text = [date, text].concat();
        let pieces = Pieces::parse(&text).ok()?;
        let offset = pieces.to_numeric_offset();
        if offset.is_some() != matches!(self, Self::Timestamp(_)) {
            return None;
        }
        let local =
            pieces.date().to_datetime(pieces.time().unwrap_or_default()).duration_since(EPOCH).as_nanos();
        let nanos = local - offset.map_or(0, |offset| i128::from(offset.seconds()) * NANOS_PER_SECOND);
        (nanos % self.unit_nanos() == 0).then(|| nanos / self.unit_nanos())
    }

    /// The accepted form, for an error.
    pub fn description(self) -> String {
        let noun = if self == Self::Date { "date" } else { "time" };
        format!("a {noun} such as \"{}\"", self.format(0).unwrap_or_default())
    }

    fn unit_nanos(self) -> i128 {
        match self {
            Self::Date => NANOS_PER_DAY,
            Self::TimeOfDay(digits) | Self::Timestamp(digits) | Self::LocalTimestamp(digits) => {
                10_i128.pow(9 - u32::from(digits))
            }
        }
    }
}

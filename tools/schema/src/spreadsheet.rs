//! Refuses the numbers in CSV cells that a spreadsheet has put in the place of other values.
//!
//! A spreadsheet stores a time as a count of days since 1899-12-30, and saves that count if the cell has no date format. Avro counts
//! from 1970, and nothing in a cell tells the two apart. A spreadsheet also saves long numbers rounded.

use std::ops::Range;

use crate::DataError;
use crate::error::excerpt;
use crate::time::TimeKind;

/// A spreadsheet's number for 1970-01-01.
const EPOCH_DAY: f64 = 25_569.0;
/// A spreadsheet's days from 1970 to 2173. Avro reads them as 2040 or later. Smaller numbers are the dates that programs write today.
const SPREADSHEET_DAYS: Range<f64> = EPOCH_DAY..100_000.0;
/// Avro's number for 9999-12-31, which programs write for "no end". Dates such as 20240301 are larger.
const AVRO_DAY_MAX: f64 = 2_932_896.0;
/// Smaller timestamps are in the first two days of 1970. Day numbers and dates such as 20240301 are all smaller.
const TIMESTAMP_MIN: f64 = 1e8;

/// The meaning of a number in a field.
#[derive(Clone, Copy, Default)]
pub(crate) enum Numbers {
    /// The field takes no numbers.
    #[default]
    None,
    Time(TimeKind),
    /// An integer, or a decimal with a fixed scale.
    Exact,
    Floating,
}

impl Numbers {
    /// In a union, a number becomes a time only if no other branch takes it.
    pub fn or(self, other: Self) -> Self {
        match (self, other) {
            (Self::Floating, _) | (_, Self::Floating) => Self::Floating,
            (Self::Exact, _) | (_, Self::Exact) => Self::Exact,
            (Self::None, numbers) | (numbers, _) => numbers,
        }
    }

    pub fn check(self, cell: &str) -> Result<(), DataError> {
        let cell = cell.trim();
        let kind = match self {
            Self::Time(_) | Self::Exact if is_rounded(cell) => {
                return Err(DataError::new(format!(
                    "{} is how a spreadsheet rounds a long number: format the column to show all digits, and save it again",
                    excerpt(cell, 40)
                )));
            }
            Self::Time(kind) => kind,
            _ => return Ok(()),
        };
        // Programs write 0 and -1 for "no time", and a spreadsheet has no such days.
        let Some(days) = number(cell).filter(|days| *days > 0.0) else { return Ok(()) };
        let is_suspect = match kind {
            TimeKind::Date => days.fract() != 0.0 || SPREADSHEET_DAYS.contains(&days) || days > AVRO_DAY_MAX,
            TimeKind::TimeOfDay(_) => days.fract() != 0.0,
            TimeKind::Timestamp(_) | TimeKind::LocalTimestamp(_) => days < TIMESTAMP_MIN,
        };
        if !is_suspect {
            return Ok(());
        }
        let meaning =
            spreadsheet_time(kind, days).map(|time| format!(", which a spreadsheet saves for {time}"));
        Err(DataError::new(format!(
            "found the number {}{}: format the column to show {}, and save it again",
            excerpt(cell, 40),
            meaning.unwrap_or_default(),
            kind.description()
        )))
    }

    /// Names both readings of an accepted number that a spreadsheet saves for a date before 1970.
    pub fn ambiguity(self, cell: &str) -> Option<String> {
        let Self::Time(kind @ TimeKind::Date) = self else { return None };
        let days = number(cell.trim()).filter(|days| (1.0..EPOCH_DAY).contains(days))?;
        let (written, saved) = (kind.format(days as i128)?, spreadsheet_time(kind, days)?);
        Some(format!("the number {days} is written as {written}, but a spreadsheet saves it for {saved}"))
    }
}

/// Reads a number with a decimal point or comma.
fn number(cell: &str) -> Option<f64> {
    cell.replace(',', ".").parse().ok().filter(|number: &f64| number.is_finite())
}

/// Whether the cell has the form `1.23457E+15`, and lacks digits before the point.
fn is_rounded(cell: &str) -> bool {
    let Some((mantissa, exponent)) = cell.split_once("E+") else { return false };
    let fraction = mantissa.split_once(['.', ',']).map_or("", |(_, fraction)| fraction);
    number(mantissa).is_some_and(|mantissa| mantissa != 0.0)
        && exponent.parse().is_ok_and(|exponent: usize| fraction.len() < exponent)
}

fn spreadsheet_time(kind: TimeKind, days: f64) -> Option<String> {
    let seconds = |days: f64| (days * 86_400.0).round() as i128;
    match kind {
        TimeKind::Date => kind.format((days - EPOCH_DAY).floor() as i128),
        TimeKind::TimeOfDay(_) => TimeKind::TimeOfDay(0).format(seconds(days.fract())),
        _ => TimeKind::LocalTimestamp(0).format(seconds(days - EPOCH_DAY)),
    }
}

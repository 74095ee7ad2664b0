//! Points in time as people write them: RFC 3339 and its relatives, UTC unless the text says otherwise.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, ZonedDateTime};
use quire_protocol::Timestamp;

/// The last millisecond of the year 9999, which is the last that RFC 3339 can write.
pub const TIMESTAMP_MAX: Timestamp = Timestamp(253_402_300_799_999);
/// Digits mean a time only between 1990 and 2100.
const PLAUSIBLE_TIME_RANGE: std::ops::Range<i64> = 631_152_000_000..4_102_444_800_000;

/// Reads a time: `2013-06-13` (its midnight), `2013-06-13T08:00`, with `Z`, `UTC`, `+02:00` or `[Europe/Berlin]` behind it.
/// Without one of them it is UTC. `None` for anything else, and for a zone that this machine does not know.
pub fn parse_time(text: &str) -> Option<Timestamp> {
    let text = text.trim();
    let has_year = text.len() > 4 && text.bytes().take(4).all(|byte| byte.is_ascii_digit());
    let separator = text.as_bytes().get(4).filter(|byte| has_year && matches!(byte, b'-' | b'/'))?;
    let text = match separator {
        b'/' => text.replacen('/', "-", 2),
        _ => text.to_owned(),
    };
    if text.contains('[') {
        let zoned: ZonedDateTime = text.parse().ok()?;
        return Some(Timestamp(zoned.timestamp().as_millisecond()));
    }
    if let Ok(instant) = text.parse::<jiff::Timestamp>() {
        return Some(Timestamp(instant.as_millisecond()));
    }
    let utc =
        text.strip_suffix("UTC").or_else(|| text.strip_suffix("GMT")).map_or(text.as_str(), str::trim_end);
    utc_timestamp(utc.parse().ok()?)
}

/// Midnight, UTC, this many days before the day of `now`.
pub(crate) fn midnight(now: Timestamp, days_before: i64) -> Option<Timestamp> {
    let day = jiff::Timestamp::from_millisecond(now.0).ok()?.to_zoned_datetime(TimeZone::UTC).date();
    utc_timestamp(day.checked_sub(SignedDuration::from_hours(24 * days_before)).ok()?.at(0, 0, 0, 0))
}

/// Formats a time as RFC 3339 in UTC, or as plain milliseconds if it is out of range.
pub fn show(time: Timestamp) -> String {
    match jiff::Timestamp::from_millisecond(time.0) {
        Ok(instant) => instant.to_string(),
        Err(_) => format!("{} ms", time.0),
    }
}

/// Converts a Unix time, guessing from its magnitude whether it is in s, ms, µs or ns.
pub fn since_epoch(number: u64) -> Option<Timestamp> {
    let number = i64::try_from(number).ok()?;
    let millis = match number {
        0..100_000_000_000 => number * 1000,
        100_000_000_000..100_000_000_000_000 => number,
        100_000_000_000_000..100_000_000_000_000_000 => number / 1000,
        _ => number / 1_000_000,
    };
    Some(Timestamp(millis))
}

/// Returns the time that a user may have meant by an offset or a number of milliseconds: `1371081600`,
/// `1371081600000`, `20130613` or `20130613080000`. `None` for implausible times and for powers of ten.
pub fn meant_by(number: u64) -> Option<Timestamp> {
    let digits = number.to_string();
    if digits.trim_end_matches('0') == "1" {
        return None;
    }
    let in_calendar = match digits.len() {
        8 | 10 | 12 | 14 => parse_compact_date(&digits),
        _ => None,
    };
    let epoch = since_epoch(number).filter(|_| digits.len() >= 9);
    [in_calendar, epoch].into_iter().flatten().find(|time| PLAUSIBLE_TIME_RANGE.contains(&time.0))
}

/// `20130613`, and hours, minutes and seconds where there are more digits.
fn parse_compact_date(digits: &str) -> Option<Timestamp> {
    let part =
        |at: usize, length: usize| digits.get(at..at + length).map_or(Some(0), |part| part.parse().ok());
    let (year, month, day) = (digits.get(..4)?.parse().ok()?, part(4, 2)?, part(6, 2)?);
    utc_timestamp(DateTime::new(year, month, day, part(8, 2)?, part(10, 2)?, part(12, 2)?, 0).ok()?)
}

fn utc_timestamp(civil: DateTime) -> Option<Timestamp> {
    let zoned = civil.to_zoned_datetime(TimeZone::UTC).ok()?;
    Some(Timestamp(zoned.timestamp().as_millisecond()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_utc_unless_it_says_otherwise() {
        let cases = [
            ("2013-06-13", 1_371_081_600_000),
            ("2013/06/13", 1_371_081_600_000),
            ("2013-06-13T00:01", 1_371_081_660_000),
            ("2013-06-13 00:01 UTC", 1_371_081_660_000),
            ("2013-06-13T00:01:00Z", 1_371_081_660_000),
            ("2013-06-13T02:01:00+02:00", 1_371_081_660_000),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_time(text), Some(Timestamp(expected)), "{text}");
        }
        for text in
            ["", "2013", "20130108", "2013-13-01", "13/06/2013", "2013-01-08T25:00Z", "yesterday", "1é13-"]
        {
            assert_eq!(parse_time(text), None, "{text}");
        }
    }

    #[test]
    fn named_zone_applies_and_unknown_zone_is_rejected() {
        // Systems without a database of zones know UTC alone.
        let berlin = parse_time("2013-01-01T10:17:00[Europe/Berlin]");
        assert!([None, Some(Timestamp(1_357_031_820_000))].contains(&berlin), "{berlin:?}");
        assert_eq!(parse_time("2013-01-01T10:17:00[UTC]"), Some(Timestamp(1_357_035_420_000)));
        assert_eq!(parse_time("2013-01-01T10:17:00[Europe/Nowhere]"), None);
    }

    #[test]
    fn digits_are_a_time_only_if_plausible() {
        let midnight = Some(Timestamp(1_371_081_600_000));
        for digits in
            [20_130_613, 1_371_081_600, 1_371_081_600_000, 1_371_081_600_000_000, 20_130_613_000_000]
        {
            assert_eq!(meant_by(digits), midnight, "{digits}");
        }
        for digits in [0, 2013, 18_422, 99_999_999, 1_000_000_000, 9_999_999_999, 1_000_000_000_000, u64::MAX]
        {
            assert_eq!(meant_by(digits), None, "{digits}");
        }
    }
}

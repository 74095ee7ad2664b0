//! Parses and formats durations and timestamps (RFC 3339, UTC by default).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quire_client::Position;
use quire_protocol::{Timestamp, quantity};

pub use quire_client::moment::{parse_time as parse, show};

/// Returns the current wall-clock time.
pub fn now() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX))
}

/// Formats a time without its milliseconds.
pub fn show_seconds(time: Timestamp) -> String {
    show(Timestamp(time.0 - time.0.rem_euclid(1000)))
}

/// Formats an elapsed time: `61 ms`, `0.21 s` or `3 m 12 s`; from an hour on like [`format_duration`].
pub fn format_elapsed(took: Duration) -> String {
    let seconds = took.as_secs_f64();
    if seconds < 0.1 {
        return format!("{} ms", took.as_millis());
    }
    if seconds < 10.0 {
        return format!("{seconds:.2} s");
    }
    if seconds < 60.0 {
        return format!("{seconds:.1} s");
    }
    if seconds < 3600.0 {
        return format!("{} m {} s", took.as_secs() / 60, took.as_secs() % 60);
    }
    format_duration(took)
}

/// Formats a duration in its two largest units: `23 h 55 min`, `3 d 4 h`, `24 s`, `350 ms`.
pub fn format_duration(length: Duration) -> String {
    let seconds = length.as_secs();
    let in_two = |unit: u64, name: &str, smaller_unit: u64, smaller: &str| {
        let (whole, rest) = (seconds / unit, seconds % unit / smaller_unit);
        if rest == 0 { format!("{whole} {name}") } else { format!("{whole} {name} {rest} {smaller}") }
    };
    match seconds {
        0 => format!("{} ms", length.as_millis()),
        1..60 => format!("{seconds} s"),
        60..3600 => in_two(60, "min", 1, "s"),
        3600..86_400 => in_two(3600, "h", 60, "min"),
        _ => in_two(86_400, "d", 3600, "h"),
    }
}

/// Formats a configured duration in the largest unit that divides it: `7d`, `36h`, `90s`, `1500ms`.
pub fn format_exact(span: Duration) -> String {
    let millis = span.as_millis();
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)];
    let fitting = units.iter().find(|(_, unit)| millis >= *unit && millis.is_multiple_of(*unit));
    fitting.map_or_else(|| format!("{millis}ms"), |(name, unit)| format!("{}{name}", millis / unit))
}

/// Formats a timestamp relative to now: `in 364 days`, `5 hours ago`.
pub fn format_relative(moment: Timestamp) -> String {
    let ahead_ms = moment.0.saturating_sub(now().0);
    let distance = match ahead_ms.unsigned_abs() / 3_600_000 {
        0 | 1 => "under 2 hours".to_owned(),
        hours @ 2..48 => format!("{hours} hours"),
        hours => format!("{} days", hours / 24),
    };
    if ahead_ms > 0 { format!("in {distance}") } else { format!("{distance} ago") }
}

/// Parses a duration with [`quantity::duration`]. A unit is required, except for 0.
///
/// # Errors
/// If the text is not a duration.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    quantity::duration(text, None)
        .ok_or_else(|| "write a time with its unit: 5ms, 10s, 2m (minutes), 1h30m or 7d".to_owned())
}

/// Parses a time, or an age such as `2h`, as a position does.
///
/// # Errors
/// If the text is neither.
pub fn parse_time_or_age(text: &str) -> Result<Timestamp, String> {
    match Position::parse(text, now()) {
        Ok(Position::Timestamp(time)) => Ok(time),
        _ => {
            Err("write a time (2013-06-13T08:00Z; UTC unless it says otherwise) or an age (2h, \"90m ago\")"
                .to_owned())
        }
    }
}

/// Like [`parse_duration`], but also accepts a bare number of seconds.
pub fn parse_duration_or_seconds(text: &str) -> Option<Duration> {
    quantity::duration(text, Some(Duration::from_secs(1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn timestamps_default_to_utc() {
        let noon = Some(Timestamp(1_357_646_400_000));
        assert_eq!(parse("2013-01-08T12:00:00Z"), noon);
        assert_eq!(parse("2013-01-08T12:00Z"), noon);
        assert_eq!(parse("2013-01-08T12:00"), noon);
        assert_eq!(parse("2013-01-08 12:00:00"), noon);
        assert_eq!(parse("2013-01-08T07:00:00-05:00"), noon);
        assert_eq!(parse("2013-01-08T12:00:00.000Z"), noon);
        assert_eq!(parse("2013-01-08"), Some(Timestamp(1_357_603_200_000)));
    }

    #[test]
    fn rejects_invalid_timestamps() {
        for text in ["", "2013", "20130108", "2013-13-01", "2013-01-08T25:00Z", "yesterday", "2h", "1é13-"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn formats_durations() {
        let lengths = [
            (350, "350 ms"),
            (24_400, "24 s"),
            (60_000, "1 min"),
            (86_100_000, "23 h 55 min"),
            (273_600_000, "3 d 4 h"),
            (7_230_000, "2 h"),
        ];
        for (millis, expected) in lengths {
            assert_eq!(format_duration(Duration::from_millis(millis)), expected);
        }
        assert_eq!(format_elapsed(Duration::from_millis(61)), "61 ms");
        assert_eq!(format_elapsed(Duration::from_millis(210)), "0.21 s");
        assert_eq!(format_elapsed(Duration::from_millis(12_340)), "12.3 s");
        assert_eq!(format_elapsed(Duration::from_secs(192)), "3 m 12 s");
        assert_eq!(format_elapsed(Duration::from_secs(3599)), "59 m 59 s");
        assert_eq!(format_elapsed(Duration::from_secs(18_102 * 60)), "12 d 13 h");
        assert_eq!(format_exact(Duration::from_secs(7 * 86_400)), "7d");
        assert_eq!(format_exact(Duration::from_secs(36 * 3600)), "36h");
        assert_eq!(format_exact(Duration::from_millis(1500)), "1500ms");
        assert_eq!(format_exact(Duration::ZERO), "0ms");
    }

    proptest! {
        #[test]
        fn timestamp_round_trips(millis in -62_135_596_800_000i64..253_402_300_799_999) {
            prop_assert_eq!(parse(&show(Timestamp(millis))), Some(Timestamp(millis)));
        }

        #[test]
        fn no_text_panics(text in ".{0,40}") {
            let _ = parse(&text);
        }
    }
}

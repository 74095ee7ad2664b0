//! The values of `share.auto.offset.reset`.

use std::time::Duration;

const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// Where a share group starts in a partition for which it has no state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetReset {
    /// At the log start offset.
    Earliest,
    /// At the end of the log.
    Latest,
    /// At the first record that is at most this old. The duration may reach back before 1970.
    ByDuration(Duration),
}

impl OffsetReset {
    /// Reads `earliest`, `latest`, or `by_duration:` and a duration such as `P1DT12H`.
    pub fn parse(text: &str) -> Option<OffsetReset> {
        match text {
            "earliest" => Some(OffsetReset::Earliest),
            "latest" => Some(OffsetReset::Latest),
            _ => parse_duration(&text.strip_prefix("by_duration:")?.to_ascii_uppercase())
                .map(OffsetReset::ByDuration),
        }
    }
}

/// Reads the part of ISO 8601 that Java's `Duration` reads. The whole and each number may have a sign, but the sum is not negative.
fn parse_duration(text: &str) -> Option<Duration> {
    let sign = |text: &str| if text.starts_with('-') { -1 } else { 1 };
    let parts = text.strip_prefix(['+', '-']).unwrap_or(text).strip_prefix('P')?;
    if parts.is_empty() || parts.ends_with('T') {
        return None;
    }
    let (mut date, mut time) = parts.split_once('T').unwrap_or((parts, ""));
    let minutes =
        (take_count(&mut date, 'D')? * 24 + take_count(&mut time, 'H')?) * 60 + take_count(&mut time, 'M')?;
    let seconds = if time.is_empty() { "0" } else { time.strip_suffix('S')? };
    let (whole, fraction) = seconds.split_once(['.', ',']).unwrap_or((seconds, ""));
    if !date.is_empty() || fraction.len() > 9 || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let nanos = (minutes * 60 + i128::from(whole.parse::<i64>().ok()?)) * NANOS_PER_SECOND
        + sign(whole) * format!("{fraction:0<9}").parse::<i128>().ok()?;
    let nanos = u128::try_from(sign(text) * nanos).ok()?;
    Some(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)))
}

/// Removes a leading number with this unit. Returns 0 if the unit does not occur.
fn take_count(text: &mut &str, unit: char) -> Option<i128> {
    let Some((count, rest)) = text.split_once(unit) else { return Some(0) };
    *text = rest;
    count.parse::<i64>().ok().map(i128::from)
}

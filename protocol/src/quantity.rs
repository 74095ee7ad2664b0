//! Parses numbers, durations and sizes as people write them. Flags, topic settings and configuration options
//! all use this, so that one spelling means the same everywhere.

use std::time::Duration;

const SECOND_NANOS: u128 = 1_000_000_000;

/// The time units, in nanoseconds. Months and years are missing because they have no fixed length.
const TIME_UNITS: &[(&[&str], u128)] = &[
    (&["ns", "nanosecond", "nanoseconds"], 1),
    (&["us", "µs", "μs", "microsecond", "microseconds"], 1_000),
    (&["ms", "msec", "msecs", "millis", "millisecond", "milliseconds"], 1_000_000),
    (&["s", "sec", "secs", "second", "seconds"], SECOND_NANOS),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND_NANOS),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600 * SECOND_NANOS),
    (&["d", "day", "days"], 86_400 * SECOND_NANOS),
    (&["w", "wk", "wks", "week", "weeks"], 604_800 * SECOND_NANOS),
];

/// The size prefixes: powers of 1000, or of 1024 if an `i` follows.
const SIZE_PREFIXES: [char; 6] = ['k', 'm', 'g', 't', 'p', 'e'];

/// The separators in a setting's name: `retention.ms`, `session_ms`.
const NAME_SEPARATORS: [char; 2] = ['.', '_'];

/// The unit of a setting's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Milliseconds.
    Milliseconds,
    /// Bytes.
    Bytes,
}

impl Unit {
    /// The unit in a setting's name: milliseconds for `retention.ms` and `clock_offset_ms_max`, bytes for `segment.bytes`.
    pub fn of(setting: &str) -> Option<Unit> {
        setting.split(NAME_SEPARATORS).find_map(|part| match part {
            "ms" => Some(Unit::Milliseconds),
            "bytes" => Some(Unit::Bytes),
            _ => None,
        })
    }

    /// Guesses the unit from a mistyped suffix: milliseconds for `retention.hours`, bytes for `retention.gb`.
    pub fn meant_by(setting: &str) -> Option<Unit> {
        let (_, unit) = setting.rsplit_once(NAME_SEPARATORS).filter(|(_, unit)| !unit.is_empty())?;
        let one = format!("1{unit}");
        [Unit::Milliseconds, Unit::Bytes].into_iter().find(|kind| kind.count(&one).is_some())
    }

    /// Converts `7d` or `1GiB` to this unit. A bare number is returned unchanged.
    pub fn count(self, text: &str) -> Option<u64> {
        match self {
            Unit::Milliseconds => {
                let time = duration(text, Some(Duration::from_millis(1)))?;
                u64::try_from(time.as_millis()).ok()
            }
            Unit::Bytes => bytes(text),
        }
    }
}

/// Finds the known setting that differs from `name` only by unit, and converts the value: `retention.ms` and
/// 604800000 for `retention.hours=168` or `retention=7d`. A merely similar name might measure something else.
pub fn in_known_unit<'a>(
    name: &str,
    value: &str,
    known: impl IntoIterator<Item = &'a str, IntoIter: Clone>,
) -> Option<(&'a str, u64)> {
    let known = known.into_iter();
    let (stem, unit) = name.rsplit_once(NAME_SEPARATORS).unwrap_or((name, ""));
    let readings = [(stem, format!("{value}{unit}")), (name, value.to_owned())];
    let is_unit = |rest: &str| matches!(rest.strip_prefix(NAME_SEPARATORS), Some("ms" | "bytes"));
    // A number without a unit does not show which setting was meant.
    let mut readings = readings.iter().filter(|(_, value)| value.trim_end().ends_with(char::is_alphabetic));
    readings.find_map(|(stem, value)| {
        let mut alike = known.clone().filter(|known| known.strip_prefix(stem).is_some_and(is_unit));
        alike.find_map(|known| Some((known, Unit::of(known)?.count(value)?)))
    })
}

/// Parses a non-negative number: `10`, `0.5`, `0,5`, `3,600` (thousands, as three digits follow) or `3_600`.
pub fn number(text: &str) -> Option<f64> {
    normalize_number(text.trim())?.parse().ok()
}

/// Parses a non-negative integer, with or without thousands separators: `18422`, `18,422`.
pub fn whole(text: &str) -> Option<u64> {
    let plain = normalize_number(text.trim())?;
    plain.parse().ok()
}

/// Parses a duration: `90s`, `1h30m`, `2 hours`, `1.5 d`. A number without a unit counts in units of `bare`;
/// without `bare`, only 0 is accepted.
pub fn duration(text: &str, bare: Option<Duration>) -> Option<Duration> {
    let mut rest = text.trim();
    if let Some(number) = Decimal::parse(rest) {
        let unit = bare.map(|unit| unit.as_nanos()).or_else(|| (number.digits == 0).then_some(1))?;
        return from_nanos(number.multiply(unit)?);
    }
    let mut total = 0u128;
    while !rest.is_empty() {
        let (number, after) = split_number(rest);
        let unit_end = after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len());
        let (unit, after) = after.split_at(unit_end);
        total = total.checked_add(Decimal::parse(number)?.multiply(unit_nanos(unit)?)?)?;
        rest = after.trim_start();
    }
    if text.trim().is_empty() { None } else { from_nanos(total) }
}

/// Reads a size in bytes: `4096`, `64KiB`, `1.5 GiB`; `2GB` and `2G` are powers of ten.
pub fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = split_number(text.trim());
    u64::try_from(Decimal::parse(number)?.multiply(unit_bytes(unit)?)?).ok()
}

/// Returns a time unit in nanoseconds. Rejects `M`, which may mean months.
fn unit_nanos(unit: &str) -> Option<u128> {
    let lower = unit.to_lowercase();
    let named = TIME_UNITS.iter().find(|(names, _)| names.contains(&lower.as_str()));
    named.filter(|_| unit != "M").map(|(_, nanos)| *nanos)
}

fn unit_bytes(unit: &str) -> Option<u128> {
    let lower = unit.to_lowercase();
    if matches!(lower.as_str(), "" | "b" | "byte" | "bytes") {
        return Some(1);
    }
    let prefix = lower.strip_suffix('b').unwrap_or(&lower);
    let (letter, base) = match prefix.strip_suffix('i') {
        Some(letter) => (letter, 1024u128),
        None => (prefix, 1000),
    };
    let power = SIZE_PREFIXES.iter().position(|size| letter.chars().eq([*size]))?;
    Some(base.pow(power as u32 + 1))
}

fn split_number(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit() && !matches!(c, '.' | ',' | '_')).unwrap_or(text.len());
    let (number, after) = text.split_at(end);
    (number, after.trim_start())
}

fn from_nanos(nanos: u128) -> Option<Duration> {
    let seconds = u64::try_from(nanos / SECOND_NANOS).ok()?;
    Some(Duration::new(seconds, (nanos % SECOND_NANOS) as u32))
}

/// An exact decimal number: `digits / 10^decimals`.
struct Decimal {
    digits: u128,
    decimals: u32,
}

impl Decimal {
    fn parse(text: &str) -> Option<Decimal> {
        let text = normalize_number(text)?;
        let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
        let digits = format!("{whole}{fraction}").parse().ok()?;
        Some(Decimal { digits, decimals: fraction.len() as u32 })
    }

    fn multiply(&self, unit: u128) -> Option<u128> {
        Some(self.digits.checked_mul(unit)? / 10u128.checked_pow(self.decimals)?)
    }
}

/// Returns digits and at most one decimal point. A comma is a decimal point unless it separates thousands.
fn normalize_number(text: &str) -> Option<String> {
    let text = text.replace('_', "");
    let plain = match text.rsplit_once(',') {
        None => text,
        Some(_) if groups_thousands(&text, ',') => text.replace(',', ""),
        Some((whole, fraction)) if !whole.contains([',', '.']) => format!("{whole}.{fraction}"),
        Some((whole, fraction)) if groups_thousands(whole, '.') => {
            format!("{}.{fraction}", whole.replace('.', ""))
        }
        Some(_) => return None,
    };
    let (whole, fraction) = plain.split_once('.').unwrap_or((&plain, ""));
    let is_number = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit());
    match (whole, fraction) {
        ("", "") => None,
        _ if !is_number(whole) || !is_number(fraction) => None,
        (_, "") => Some(whole.to_owned()),
        ("", _) => Some(format!("0.{fraction}")),
        _ => Some(plain),
    }
}

/// Returns whether `separator` groups thousands, as in `3,600` and `1,000,000.5` but not in `0,500`.
fn groups_thousands(text: &str, separator: char) -> bool {
    let whole = if separator == ',' { text.split('.').next().unwrap_or(text) } else { text };
    let mut groups = whole.split(separator);
    let first = groups.next().unwrap_or_default();
    let mut others = groups.peekable();
    (1..=3).contains(&first.len())
        && !first.starts_with('0')
        && others.peek().is_some()
        && others.all(|group| group.len() == 3)
        && text.matches(separator).count() == whole.matches(separator).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn comma_is_decimal_unless_it_separates_thousands() {
        let cases = [
            ("10", 10.0),
            ("0.5", 0.5),
            ("0,5", 0.5),
            (".5", 0.5),
            ("2.", 2.0),
            ("1,25", 1.25),
            ("0,500", 0.5),
            ("3,600", 3600.0),
            ("3_600", 3600.0),
            ("1,000,000.5", 1_000_000.5),
            ("1.234,5", 1234.5),
            ("1.500", 1.5),
        ];
        for (text, expected) in cases {
            assert_eq!(number(text), Some(expected), "{text}");
        }
        for text in ["", ".", ",", "-1", "1,2,3", "1.2.3", "1,00,000", "nan", "1e3", "١"] {
            assert_eq!(number(text), None, "{text}");
        }
    }

    #[test]
    fn durations_are_read_in_every_usual_spelling() {
        let cases = [
            ("0", 0),
            ("500ms", 500),
            ("10 s", 10_000),
            ("90S", 90_000),
            ("1,5s", 1_500),
            ("2m", 120_000),
            ("2hrs", 7_200_000),
            ("1h30m", 5_400_000),
            ("1 hour 30 minutes", 5_400_000),
            ("7d", 604_800_000),
            ("1 Week", 604_800_000),
            ("1500us", 1),
        ];
        for (text, millis) in cases {
            assert_eq!(duration(text, None).map(|time| time.as_millis()), Some(millis), "{text}");
        }
        for text in ["", "5", "h", "2x", "5M", "-5s", "1h30", "1 month", "99999999999999999999999999w"] {
            assert_eq!(duration(text, None), None, "{text}");
        }
        assert_eq!(duration("1.5", Some(Duration::from_secs(1))), Some(Duration::from_millis(1500)));
    }

    #[test]
    fn sizes_are_binary_with_an_i_and_decimal_without() {
        let cases = [
            ("100", 100),
            ("100 bytes", 100),
            ("64KiB", 65_536),
            ("64ki", 65_536),
            ("1.5 GiB", 1_610_612_736),
            ("2GB", 2_000_000_000),
            ("2g", 2_000_000_000),
            ("4 MB", 4_000_000),
        ];
        for (text, expected) in cases {
            assert_eq!(bytes(text), Some(expected), "{text}");
        }
        for text in ["", "KiB", "-1", "7d", "1XB", "1kk", "99EiB"] {
            assert_eq!(bytes(text), None, "{text}");
        }
    }

    #[test]
    fn the_unit_of_a_setting_is_a_part_of_its_name() {
        for (setting, unit) in [
            ("retention.ms", Some(Unit::Milliseconds)),
            ("clock_offset_ms_max", Some(Unit::Milliseconds)),
            ("catch.up.bytes.per.second", Some(Unit::Bytes)),
            ("scrub_bytes_per_second", Some(Unit::Bytes)),
            ("min.insync.replicas", None),
            ("terms", None),
        ] {
            assert_eq!(Unit::of(setting), unit, "{setting}");
        }
        assert_eq!(Unit::meant_by("retention.hours"), Some(Unit::Milliseconds));
        assert_eq!(Unit::meant_by("retention_gb"), Some(Unit::Bytes));
        assert_eq!((Unit::meant_by("retention.mss"), Unit::meant_by("hours")), (None, None));
    }

    #[test]
    fn a_setting_in_another_unit_is_found_with_its_number() {
        let known = ["retention.bytes", "retention.ms", "leader_return_ms", "segment.bytes"];
        for (name, value, expected) in [
            ("retention.hours", "168", Some(("retention.ms", 604_800_000))),
            ("retention", "7d", Some(("retention.ms", 604_800_000))),
            ("retention.gb", "2", Some(("retention.bytes", 2_000_000_000))),
            ("leader_return_seconds", "45", Some(("leader_return_ms", 45_000))),
            ("leader_return", "5 min", Some(("leader_return_ms", 300_000))),
            ("retention", "7", None),
            ("retention.hours", "", None),
            ("flush.hours", "1", None),
        ] {
            assert_eq!(in_known_unit(name, value, known), expected, "{name} = {value}");
        }
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "[0-9.,_a-zµ ]{0,24}") {
            let _ = (number(&text), duration(&text, None), bytes(&text));
            let _ = (Unit::meant_by(&text), in_known_unit(&text, &text, ["retention.ms"]));
        }

        #[test]
        fn integers_round_trip(value in any::<u32>()) {
            prop_assert_eq!(number(&value.to_string()), Some(f64::from(value)));
            prop_assert_eq!(bytes(&value.to_string()), Some(u64::from(value)));
        }
    }
}

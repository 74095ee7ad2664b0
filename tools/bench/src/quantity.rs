//! Formats numbers with three significant digits, in the unit that keeps them short.

/// Units from largest to smallest, each as its factor and suffix.
pub type Units = &'static [(f64, &'static str)];

/// Plain numbers and rates.
pub const COUNT_UNITS: Units = &[(1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k"), (1.0, "")];
/// Bytes per second, in powers of ten as for networks and disks.
pub const BYTES_PER_SECOND: Units =
    &[(1e12, " TB/s"), (1e9, " GB/s"), (1e6, " MB/s"), (1e3, " kB/s"), (1.0, " B/s")];
/// Bytes of memory, in powers of two.
pub const MEMORY_UNITS: Units = &[
    (1_099_511_627_776.0, " TiB"),
    (1_073_741_824.0, " GiB"),
    (1_048_576.0, " MiB"),
    (1024.0, " KiB"),
    (1.0, " B"),
];
/// Latencies, given in microseconds.
pub const LATENCY_UNITS: Units = &[(1e6, " s"), (1e3, " ms"), (1.0, " µs")];

/// Formats a plain number or a rate: `441k`, `1.52M`, `980`, `0.042`.
pub fn count(value: f64) -> String {
    format_trimmed(value, COUNT_UNITS)
}

/// Formats an amount of memory: `48.2 MiB`.
pub fn memory(bytes: f64) -> String {
    format_trimmed(bytes, MEMORY_UNITS)
}

/// Formats a latency: `840 µs`, `3.41 ms`, `1.2 s`.
pub fn latency(microseconds: f64) -> String {
    format_trimmed(microseconds, LATENCY_UNITS)
}

/// Formats a ratio: `1.24×`, `12.5×`, `0.087×`.
pub fn ratio(value: f64) -> String {
    format!("{}×", format_padded(value, &[(1.0, "")]))
}

/// Formats a measurement with trailing zeros, `3.40 ms`, so that a column's values have the same precision.
pub fn format_padded(value: f64, units: Units) -> String {
    let (rounded, unit) = scale_to_unit(value, units);
    let text = number(rounded);
    let is_short = rounded != 0.0 && rounded.abs() < 100.0 && !text.contains('e');
    match is_short {
        true => format!("{rounded:.*}{unit}", decimal_places(rounded, 3).max(0) as usize),
        false => format!("{text}{unit}"),
    }
}

/// Formats a value without trailing zeros, `3.4 ms`. Zero has no unit.
fn format_trimmed(value: f64, units: Units) -> String {
    let (rounded, unit) = scale_to_unit(value, units);
    if rounded == 0.0 { "0".to_owned() } else { format!("{}{unit}", number(rounded)) }
}

/// Converts `value` to the largest unit in which it rounds to at least 1, or else to the smallest unit.
fn scale_to_unit(value: f64, units: Units) -> (f64, &'static str) {
    let in_unit = |&(factor, unit): &(f64, &'static str)| (round_significant(value / factor, 3), unit);
    let fitting = units.iter().map(in_unit).find(|(rounded, _)| rounded.abs() >= 1.0);
    fitting.or_else(|| units.last().map(in_unit)).unwrap_or((value, ""))
}

/// Rounds to `digits` significant digits, but never rounds away digits before the decimal point.
fn round_significant(value: f64, digits: i32) -> f64 {
    if value == 0.0 || !value.is_finite() {
        return value;
    }
    match decimal_places(value, digits) {
        decimals if decimals <= 0 => value.round(),
        decimals => {
            let factor = 10f64.powi(decimals.min(300));
            (value * factor).round() / factor
        }
    }
}

/// Returns the decimal places that give `digits` significant digits; negative if the integer part has more.
fn decimal_places(value: f64, digits: i32) -> i32 {
    digits - 1 - value.abs().log10().floor() as i32
}

/// Formats a rounded number without trailing zeros, in scientific notation if it is very large or small.
fn number(value: f64) -> String {
    match value.abs() {
        size if !size.is_finite() => "∞".to_owned(),
        size if size != 0.0 && !(1e-4..1e7).contains(&size) => format!("{value:e}"),
        size if size >= 10_000.0 => quire_command::output::thousands_signed(value as i64),
        _ => format!("{value}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_have_three_digits_and_the_unit_that_fits() {
        let shown: Vec<_> =
            [0.0, 0.04217, 7.0, 441.26, 999.7, 4_412.0, 441_260.0, 999_960.0, 1_523_000.0].map(count).into();
        assert_eq!(shown, ["0", "0.0422", "7", "441", "1k", "4.41k", "441k", "1M", "1.52M"]);
    }

    #[test]
    fn latency_unit_scales_with_the_value() {
        let shown: Vec<_> = [0.5, 48.04, 840.0, 999.6, 3_400.0, 123_456.0, 1_240_000.0].map(latency).into();
        assert_eq!(shown, ["0.5 µs", "48 µs", "840 µs", "1 ms", "3.4 ms", "123 ms", "1.24 s"]);
    }

    #[test]
    fn memory_is_binary_and_throughput_decimal() {
        assert_eq!(memory(50_541_363.0), "48.2 MiB");
        assert_eq!(memory(1024.0 * 1024.0), "1 MiB");
        assert_eq!(format_padded(451_840_000.0, BYTES_PER_SECOND), "452 MB/s");
        assert_eq!(format_padded(1_806_000_000.0, BYTES_PER_SECOND), "1.81 GB/s");
    }

    #[test]
    fn measurements_keep_three_digits() {
        let latencies =
            [0.0, 48.04, 999.6, 3_400.0, 2_000.0].map(|value| format_padded(value, LATENCY_UNITS));
        assert_eq!(latencies, ["0 µs", "48.0 µs", "1.00 ms", "3.40 ms", "2.00 ms"]);
        let counts =
            [0.00435, 0.97, 9.999, 441_260.0, 1e6, 1e-9].map(|value| format_padded(value, COUNT_UNITS));
        assert_eq!(counts, ["0.00435", "0.970", "10.0", "441k", "1.00M", "1e-9"]);
    }

    #[test]
    fn ratios_are_short() {
        assert_eq!([1.2374, 0.0871, 12.49, 1.0].map(ratio), ["1.24×", "0.0871×", "12.5×", "1.00×"]);
    }

    #[test]
    fn extreme_values_stay_short() {
        for value in [f64::MAX, f64::MIN_POSITIVE, -5.0, f64::INFINITY, 1e-300] {
            for shown in [count(value), latency(value), format_padded(value, MEMORY_UNITS), ratio(value)] {
                assert!(shown.chars().count() < 30, "{shown}");
            }
        }
    }
}

//! Setting value types. All of Kafka's spellings are accepted, and normalized as in DescribeConfigs.

/// The type and range of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Values {
    /// A 32-bit integer in this inclusive range.
    Int(i32, i32),
    /// A 64-bit integer with this minimum.
    Long(i64),
    /// A floating-point number from 0 to 1.
    Ratio,
    /// `true` or `false`.
    Flag,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// A list of any of these words, or of none.
    AnyOf(&'static [&'static str]),
    /// A list of `PARTITION:BROKER`, or `*`.
    Replicas,
    /// One line of text.
    Text,
}

impl Values {
    /// Returns the value as Kafka normalizes it, or `None` if Kafka rejects it.
    pub fn read(self, value: &str) -> Option<String> {
        let value = java_trim(value);
        let within = |min: i64, max: i64| {
            value.parse::<i64>().ok().filter(|number| (min..=max).contains(number)).map(|n| n.to_string())
        };
        match self {
            Values::Int(min, max) => within(min.into(), max.into()),
            Values::Long(min) => within(min, i64::MAX),
            Values::Ratio => normalize_ratio(value),
            Values::Flag => {
                ["true", "false"].into_iter().find(|flag| value.eq_ignore_ascii_case(flag)).map(str::to_owned)
            }
            Values::OneOf(words) => words.contains(&value).then(|| value.to_owned()),
            Values::AnyOf(words) => {
                let mut list = Vec::new();
                for item in items(value) {
                    words.contains(&item).then_some(())?;
                    if !list.contains(&item) {
                        list.push(item);
                    }
                }
                Some(list.join(","))
            }
            Values::Replicas => {
                let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
                let is_replica = |item: &str| {
                    item.is_empty() || item.split_once(':').is_some_and(|(a, b)| is_digits(a) && is_digits(b))
                };
                (value == "*" || items(value).all(is_replica)).then(|| Vec::from_iter(items(value)).join(","))
            }
            Values::Text => (!value.contains(char::is_control)).then(|| value.to_owned()),
        }
    }

    /// Describes the valid values, for an error message.
    pub fn describe_valid(self) -> String {
        match self {
            Values::Int(min, max) => format!("a whole number from {min} to {max}"),
            Values::Long(min) => format!("a whole number from {min} to {}", i64::MAX),
            Values::Ratio => "a number from 0 to 1".to_owned(),
            Values::Flag => "true or false".to_owned(),
            Values::OneOf(words) => format!("one of {}", words.join(", ")),
            Values::AnyOf(words) => format!("a list of {}", words.join(", ")),
            Values::Replicas => "* or a list of PARTITION:BROKER".to_owned(),
            Values::Text => "one line".to_owned(),
        }
    }
}

/// Splits a comma-separated list. A blank text has no items.
pub fn items(list: &str) -> impl Iterator<Item = &str> {
    let is_blank = java_trim(list).is_empty();
    list.split(',').map(java_trim).filter(move |_| !is_blank)
}

/// Java's `trim` removes control characters too.
fn java_trim(text: &str) -> &str {
    text.trim_matches(|c: char| c <= ' ')
}

/// Reads and prints as Java's `Double` does. Kafka's check of the range lets `NaN` pass.
fn normalize_ratio(text: &str) -> Option<String> {
    if text.strip_prefix(['+', '-']).unwrap_or(text) == "NaN" {
        return Some("NaN".to_owned());
    }
    let text = text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text);
    let number = text.parse().ok().or_else(|| parse_hex_float(text)).filter(|n| (0.0..=1.0).contains(n))?;
    if number == 0.0 || number >= 0.001 {
        return Some(format!("{number:?}"));
    }
    let scientific = format!("{number:E}");
    Some(if scientific.contains('.') { scientific } else { scientific.replace('E', ".0E") })
}

/// Reads a number such as `0x1.8p-2`.
fn parse_hex_float(text: &str) -> Option<f64> {
    let text = text.strip_prefix('+').unwrap_or(text).to_ascii_lowercase();
    let (digits, exponent) = text.strip_prefix("0x")?.split_once('p')?;
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let mantissa = u128::from_str_radix(&format!("{whole}{fraction}"), 16).ok()?;
    Some(mantissa as f64 * (f64::from(exponent.parse::<i32>().ok()?) - 4.0 * fraction.len() as f64).exp2())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_back_as_kafka_describes_them() {
        let policies = Values::AnyOf(&["compact", "delete"]);
        for (values, written, described) in [
            (Values::Long(-1), "\t+005000\n", Some("5000")),
            (Values::Long(-1), "-0", Some("0")),
            (Values::Long(-1), "-2", None),
            (Values::Long(-1), "5e3", None),
            (Values::Int(1, 17), "18", None),
            (Values::Flag, " TRUE ", Some("true")),
            (Values::Flag, "1", None),
            (Values::OneOf(&["gzip"]), " gzip", Some("gzip")),
            (Values::OneOf(&["gzip"]), "GZIP", None),
            (Values::Ratio, "0", Some("0.0")),
            (Values::Ratio, "+.50F", Some("0.5")),
            (Values::Ratio, "0x.8P0d", Some("0.5")),
            (Values::Ratio, "0.001", Some("0.001")),
            (Values::Ratio, "0.0001", Some("1.0E-4")),
            (Values::Ratio, "0.00012345", Some("1.2345E-4")),
            (Values::Ratio, "NaN", Some("NaN")),
            (Values::Ratio, "nan", None),
            (Values::Ratio, "1.01", None),
            (policies, " delete , compact,delete", Some("delete,compact")),
            (policies, " ", Some("")),
            (policies, "compact,", None),
            (Values::Replicas, "1:2 , 0:1", Some("1:2,0:1")),
            (Values::Replicas, "*,0:1", None),
        ] {
            assert_eq!(values.read(written).as_deref(), described, "{written:?}");
        }
    }
}

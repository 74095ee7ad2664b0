//! Compares decimal numbers exactly. A float would treat neighbouring 64-bit ids as equal.

use std::cmp::Ordering;

/// The number `sign` × 0.`digits` × 10^`exponent`. Equal numbers have equal fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Decimal {
    sign: i8,
    exponent: i64,
    /// Without leading and trailing zeros.
    digits: String,
}

impl Decimal {
    /// Parses a number in JSON's syntax.
    pub(super) fn parse(text: &str) -> Option<Decimal> {
        let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
        let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if !is_digits(whole) || !is_digits(fraction) || (whole.len() > 1 && whole.starts_with('0')) {
            return None;
        }
        let all = [whole, fraction].concat();
        let digits = all.trim_start_matches('0');
        let exponent =
            exponent.parse::<i64>().ok()?.checked_add(digits.len() as i64 - fraction.len() as i64)?;
        Some(match digits.trim_end_matches('0') {
            "" => Decimal::default(),
            digits => Decimal { sign, exponent, digits: digits.to_owned() },
        })
    }

    pub(super) fn compare(&self, other: &Decimal) -> Ordering {
        let by_size = (self.exponent, &self.digits).cmp(&(other.exponent, &other.digits));
        self.sign.cmp(&other.sign).then(if self.sign < 0 { by_size.reverse() } else { by_size })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_spelling_compares_like_integers(a in prop_oneof![any::<i64>(), -20..20_i64], step in -12..12_i128, shift in 0..3_u32) {
            let (a, b) = (i128::from(a), (i128::from(a) + step) * 10_i128.pow(shift));
            let plain = format!("{}{}.{:03}0", if a < 0 { "-" } else { "" }, a.abs() / 1000, a.abs() % 1000);
            let [left, right] = [plain, format!("{b}E-3")].map(|text| Decimal::parse(&text).expect("a number"));
            prop_assert_eq!(left.compare(&right), a.cmp(&b));
        }
    }
}

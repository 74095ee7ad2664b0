//! Exact decimal numbers, as text and as a big-endian two's complement integer with a scale.

use std::cmp::Ordering;
use std::fmt;

use num_bigint::{BigInt, Sign};

use crate::DataError;
use crate::limits::DECIMAL_DIGITS_MAX;

/// `unscaled` divided by ten to the power of `scale`.
#[derive(Debug, Clone)]
pub struct Decimal {
    unscaled: BigInt,
    pub(crate) scale: i32,
}

impl Decimal {
    /// Parses a number such as `-1.50e3`. Returns `None` also for more than [`DECIMAL_DIGITS_MAX`] digits.
    pub fn parse(text: &str) -> Option<Self> {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let unsigned = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let digits = [whole, fraction].concat();
        if digits.trim_start_matches('0').len() > DECIMAL_DIGITS_MAX
            || !digits.bytes().all(|byte| byte.is_ascii_digit())
        {
            return None;
        }
        let magnitude: BigInt = digits.parse().ok()?;
        let scale = (fraction.len() as i64).checked_sub(exponent.parse().ok()?)?.try_into().ok()?;
        Some(Self { unscaled: if text.starts_with('-') { -magnitude } else { magnitude }, scale })
    }

    pub(crate) fn from_bytes(bytes: &[u8], scale: i32) -> Result<Self, DataError> {
        let decimal = Self { unscaled: BigInt::from_signed_bytes_be(bytes), scale };
        // A digit takes between three and four bits. Counting the digits themselves takes quadratic time.
        let bits = decimal.unscaled.bits() as usize;
        if bits > 4 * DECIMAL_DIGITS_MAX
            || (bits > 3 * DECIMAL_DIGITS_MAX && decimal.digits() > DECIMAL_DIGITS_MAX)
        {
            return Err(DataError::new(format!("the decimal has more than {DECIMAL_DIGITS_MAX} digits")));
        }
        Ok(decimal)
    }

    /// Extends the sign to fill `length_min` bytes.
    pub(crate) fn to_bytes(&self, length_min: usize) -> Vec<u8> {
        let bytes = self.unscaled.to_signed_bytes_be();
        let fill = if self.unscaled.sign() == Sign::Minus { 0xff } else { 0 };
        [vec![fill; length_min.saturating_sub(bytes.len())], bytes].concat()
    }

    pub(crate) fn digits(&self) -> usize {
        self.unscaled.magnitude().to_string().len()
    }

    /// Returns `None` if the number would have to be rounded.
    pub(crate) fn rescaled(&self, scale: i32) -> Option<Self> {
        let shift = Some(scale.abs_diff(self.scale)).filter(|shift| *shift as usize <= DECIMAL_DIGITS_MAX)?;
        let factor = BigInt::from(10).pow(shift);
        if scale >= self.scale {
            return Some(Self { unscaled: &self.unscaled * factor, scale });
        }
        (&self.unscaled % &factor == BigInt::ZERO).then(|| Self { unscaled: &self.unscaled / factor, scale })
    }

    pub(crate) fn to_integer(&self) -> Option<i128> {
        self.to_units(0)
    }

    /// The number as a count of its `scale`th decimal place.
    pub(crate) fn to_units(&self, scale: i32) -> Option<i128> {
        self.rescaled(scale)?.unscaled.try_into().ok()
    }

    /// Compares the values, whatever their scales are.
    pub fn compare(&self, other: &Self) -> Ordering {
        let sign = self.unscaled.sign();
        if sign != other.unscaled.sign() || sign == Sign::NoSign {
            return sign.cmp(&other.unscaled.sign());
        }
        let scale = self.scale.max(other.scale);
        match self.rescaled(scale).zip(other.rescaled(scale)) {
            Some((own, other)) => own.unscaled.cmp(&other.unscaled),
            // The scales differ by more than the digits of either number.
            None if sign == Sign::Minus => self.scale.cmp(&other.scale),
            None => other.scale.cmp(&self.scale),
        }
    }

    pub(crate) fn is_multiple_of(&self, step: &Self) -> bool {
        let same_scale = self.rescaled(step.scale);
        step.unscaled != BigInt::ZERO
            && same_scale.is_some_and(|value| value.unscaled % &step.unscaled == BigInt::ZERO)
    }
}

impl From<i128> for Decimal {
    fn from(integer: i128) -> Self {
        Self { unscaled: integer.into(), scale: 0 }
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match usize::try_from(self.scale) {
            Ok(0) => write!(f, "{}", self.unscaled),
            Ok(scale @ ..=DECIMAL_DIGITS_MAX) => {
                let digits = format!("{:0width$}", self.unscaled.magnitude(), width = scale + 1);
                let (whole, fraction) = digits.split_at(digits.len() - scale);
                write!(f, "{}{whole}.{fraction}", if self.unscaled.sign() == Sign::Minus { "-" } else { "" })
            }
            _ => write!(f, "{}E{:+}", self.unscaled, -i64::from(self.scale)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn distant_exponents_compare_without_being_multiplied_out() {
        let ascending =
            ["-1e999999999", "-99", "-1e-999999999", "0e999999999", "1e-999999999", "99", "1e999999999"];
        let numbers = ascending.map(|text| Decimal::parse(text).expect("a number"));
        for (a, left) in numbers.iter().enumerate() {
            for (b, right) in numbers.iter().enumerate() {
                assert_eq!(left.compare(right), a.cmp(&b), "{left} {right}");
            }
        }
    }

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

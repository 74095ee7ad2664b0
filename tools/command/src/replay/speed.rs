//! Parses and formats the speed of a replay.

use quire_client::Speed;
use quire_protocol::quantity;

use crate::output::thousands;

/// Parses a positive speed factor, with an optional `x` or `×` suffix.
///
/// # Errors
/// If the text is not a number above 0.
pub fn parse_speed(text: &str) -> Result<f64, String> {
    match quantity::number(text.trim().trim_end_matches(['x', 'X', '×'])) {
        Some(factor) if factor.is_finite() && factor > 0.0 => Ok(factor),
        _ => Err("write how many times as fast, a number above 0: 10, or 0.5; or use --flat-out".into()),
    }
}

/// Formats a replay speed: `3,600×`, `0.5×`, `flat out`.
pub fn show_speed(speed: Speed) -> String {
    match speed {
        Speed::Recorded => "1×".to_owned(),
        Speed::Times(factor) if factor >= 1000.0 && factor.fract() == 0.0 => {
            format!("{}×", thousands(factor as u64))
        }
        Speed::Times(factor) => format!("{factor}×"),
        Speed::FlatOut => "flat out".to_owned(),
    }
}

/// Returns the speed as a multiple of real time, or `None` for flat out.
pub fn speed_factor(speed: Speed) -> Option<f64> {
    match speed {
        Speed::Recorded => Some(1.0),
        Speed::Times(factor) => Some(factor),
        Speed::FlatOut => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speeds_read_well() {
        for (speed, shown) in [
            (Speed::Recorded, "1×"),
            (Speed::Times(0.5), "0.5×"),
            (Speed::Times(86_400.0), "86,400×"),
            (Speed::FlatOut, "flat out"),
        ] {
            assert_eq!(show_speed(speed), shown);
        }
    }
}

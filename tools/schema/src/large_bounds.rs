//! Makes a JSON Schema's integer bounds exact from 2⁵³ on, where boon's doubles treat neighbouring integers as equal.
//!
//! boon only errs if a number and a bound round to the same double. It therefore validates a copy of the value, in which such a
//! number has moved to the next double on its own side of the bound.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use serde_json::{Number, Value};

use crate::decimal::Decimal;
use crate::json;

/// A double has this integer and all smaller ones exactly, and no other integer rounds to them.
const EXACT_INTEGER_MAX: u64 = (1 << 53) - 1;

/// The large integers in a schema and its references.
#[derive(Default)]
pub(crate) struct LargeBounds {
    /// Each bound, with the side whose numbers get another verdict than the bound itself.
    bounds: BTreeSet<(i128, Ordering)>,
    /// The values of `const` and `enum`. boon compares them exactly, so they must not move.
    listed: BTreeSet<i128>,
}

impl LargeBounds {
    /// Adds the keywords of a schema.
    pub fn add(&mut self, schema: &Value) {
        let members = match schema {
            Value::Array(items) => return items.iter().for_each(|item| self.add(item)),
            Value::Object(members) => members,
            _ => return,
        };
        let integer = |value: &Value| large_integer(value.as_number()?);

        for (inclusive, exclusive, outside) in [
            ("minimum", "exclusiveMinimum", Ordering::Less),
            ("maximum", "exclusiveMaximum", Ordering::Greater),
        ] {
            // In draft 4, the exclusive keyword is a flag for the other one.
            let side = if schema[exclusive] == true { outside.reverse() } else { outside };
            self.bounds.extend(integer(&schema[inclusive]).map(|bound| (bound, side)));
            self.bounds.extend(integer(&schema[exclusive]).map(|bound| (bound, outside.reverse())));
        }
        let listed = schema["enum"].as_array().into_iter().flatten().chain([&schema["const"]]);
        self.listed.extend(listed.filter_map(integer));
        members.values().for_each(|member| self.add(member));
    }

    /// Returns the JSON `text` with its numbers moved away from the bounds, or `None` if no number needs to move.
    pub fn separate(&self, text: &str) -> Option<String> {
        if self.bounds.is_empty() || json::tokens(text).all(|token| self.moved(token).is_none()) {
            return None;
        }
        // All digits are written, because serde_json parses integers exactly.
        let write =
            |token: &str| self.moved(token).map_or_else(|| token.to_owned(), |moved| format!("{moved:.0}"));
        Some(json::tokens(text).map(write).collect())
    }

    fn moved(&self, token: &str) -> Option<f64> {
        let rounded: f64 = token.parse().ok()?;
        let mut tied = self.bounds.iter().filter(|(bound, _)| *bound as f64 == rounded);
        let (_, side) = tied.find(|(bound, side)| compare(token, *bound) == Some(*side))?;
        if token.parse().is_ok_and(|integer| self.listed.contains(&integer)) {
            return None;
        }
        Some(if side.is_gt() { rounded.next_up() } else { rounded.next_down() })
    }
}

/// Returns whether a number in boon's copy of the value may have been moved or rounded.
pub(crate) fn may_be_inexact(number: &Number) -> bool {
    number.as_f64().is_some_and(|number| number.abs() >= EXACT_INTEGER_MAX as f64)
}

/// Compares the text of a number with a bound. Returns `None` unless the bound is a large integer.
pub(crate) fn compare_with_bound(number: &str, bound: &Number) -> Option<Ordering> {
    compare(number, large_integer(bound)?)
}

fn compare(number: &str, bound: i128) -> Option<Ordering> {
    Some(Decimal::parse(number)?.compare(&bound.into()))
}

fn large_integer(number: &Number) -> Option<i128> {
    number.as_i128().filter(|integer| integer.unsigned_abs() > EXACT_INTEGER_MAX.into())
}

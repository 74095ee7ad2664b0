//! A bar: a benchmark that alternates with its bare baseline, and the goal for its result.

use anyhow::{Context, Result};
use quire::bench::figure::Unit;
use quire::bench::report::Spread;
use quire::bench::summary::spread;
use serde::Serialize;

use crate::child;
use crate::runner::Settings;

/// Quire's result of each run, with that of the baseline's run right after it.
pub type Pairs = Vec<(f64, f64)>;

type Measure = dyn Fn(&Settings) -> Result<Pairs>;

/// A benchmark with a goal.
pub struct Bar {
    pub(crate) name: &'static str,
    unit: Unit,
    goal: Goal,
    pub(crate) measure: Box<Measure>,
}

/// A bound on a median. Absolute values are in the bar's unit.
#[derive(Debug, Clone, Copy)]
pub enum Goal {
    /// The ratio to the baseline is at least this.
    AtLeastOfBare(f64),
    /// The ratio to the baseline is at most this.
    AtMostOfBare(f64),
    /// The difference from the baseline is at most this.
    AtMostAboveBare(f64),
    /// Quire's result is at least this.
    AtLeast(f64),
    /// Quire's result is below this.
    Below(f64),
}

#[derive(Debug, Serialize)]
pub(crate) struct Outcome {
    name: &'static str,
    unit: &'static str,
    quire: Spread,
    bare: Spread,
    /// The ratio is taken within each pair, so that noise common to both runs cancels out.
    ratio: Spread,
    difference: Spread,
    bar: String,
    reached: bool,
}

pub(crate) const TABLE_HEAD: &str =
    "| bar | Quire | bare | Quire to bare | goal | |\n|---|---|---|---|---|---|";

impl Bar {
    /// Creates a bar. `measure` gets a runtime of its own, like that of `#[tokio::main]`.
    pub fn new(
        name: &'static str,
        unit: Unit,
        goal: Goal,
        measure: impl AsyncFn(&Settings) -> Result<Pairs> + 'static,
    ) -> Bar {
        let measure = move |settings: &Settings| child::runtime(false)?.block_on(measure(settings));
        Bar { name, unit, goal, measure: Box::new(measure) }
    }

    pub(crate) fn evaluate(&self, pairs: &[(f64, f64)]) -> Result<Outcome> {
        let spread_of = |figure: fn(&(f64, f64)) -> f64| {
            spread(&Vec::from_iter(pairs.iter().map(figure))).context("nothing was measured")
        };
        let (quire, bare) = (spread_of(|pair| pair.0)?, spread_of(|pair| pair.1)?);
        let ratio = spread_of(|(quire, bare)| quire / bare)?;
        let difference = spread_of(|(quire, bare)| quire - bare)?;
        let show = |value| self.unit.show(value);
        let (reached, bar) = match self.goal {
            Goal::AtLeastOfBare(bound) => (ratio.median >= bound, format!("≥ {bound:.2} of bare")),
            Goal::AtMostOfBare(bound) => (ratio.median <= bound, format!("≤ {bound:.2} of bare")),
            Goal::AtMostAboveBare(bound) => (difference.median <= bound, format!("≤ bare + {}", show(bound))),
            Goal::AtLeast(bound) => (quire.median >= bound, format!("≥ {}", show(bound))),
            Goal::Below(bound) => (quire.median < bound, format!("< {}", show(bound))),
        };
        Ok(Outcome { name: self.name, unit: self.unit.name(), quire, bare, ratio, difference, bar, reached })
    }

    /// Formats a row under [`TABLE_HEAD`].
    pub(crate) fn format_row(&self, outcome: &Outcome) -> String {
        let [quire, bare] = [outcome.quire, outcome.bare].map(|spread| format_spread(self.unit, spread));
        let comparison = match self.goal {
            Goal::AtMostAboveBare(_) => {
                format!("difference {}", format_spread(self.unit, outcome.difference))
            }
            _ => format!("ratio {}", format_spread(Unit::Count, outcome.ratio)),
        };
        let verdict = if outcome.reached { "reached" } else { "MISSED" };
        format!("| `{}` | {quire} | {bare} | {comparison} | {} | {verdict} |", self.name, outcome.bar)
    }
}

/// Formats a spread as `median (min to max)`.
pub fn format_spread(unit: Unit, Spread { median, min, max }: Spread) -> String {
    format!("{} ({} to {})", unit.show(median), unit.show(min), unit.show(max))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bar(goal: Goal) -> Bar {
        Bar::new("produce", Unit::BytesPerSecond, goal, async |_| Ok(Vec::new()))
    }

    #[test]
    fn goal_is_compared_with_the_median() {
        let pairs = [(7.0, 10.0), (6.0, 10.0), (9.0, 10.0)];
        for (reached, missed) in [
            (Goal::AtLeastOfBare(0.7), Goal::AtLeastOfBare(0.71)),
            (Goal::AtMostOfBare(0.7), Goal::AtMostOfBare(0.69)),
            (Goal::AtMostAboveBare(-3.0), Goal::AtMostAboveBare(-3.1)),
            (Goal::AtLeast(7.0), Goal::AtLeast(7.1)),
            (Goal::Below(7.1), Goal::Below(7.0)),
        ] {
            assert!(bar(reached).evaluate(&pairs).expect("there are pairs").reached, "{reached:?}");
            assert!(!bar(missed).evaluate(&pairs).expect("there are pairs").reached, "{missed:?}");
            assert!(bar(reached).evaluate(&[]).is_err());
        }
    }

    #[test]
    fn row_compares_within_pairs_and_not_the_medians() {
        let pairs = [(50.0, 100.0), (5.0, 10.0), (100.0, 200.0), (250.0, 500.0), (150.0, 50.0)];
        let row = |goal| bar(goal).format_row(&bar(goal).evaluate(&pairs).expect("there are pairs"));
        assert_eq!(
            row(Goal::AtLeastOfBare(0.7)),
            "| `produce` | 100 B/s (5.00 B/s to 250 B/s) | 100 B/s (10.0 B/s to 500 B/s) | \
             ratio 0.500 (0.500 to 3.00) | ≥ 0.70 of bare | MISSED |"
        );
        let row = row(Goal::AtMostAboveBare(1.0));
        assert!(row.contains("| difference -50.0 B/s") && row.ends_with("| reached |"), "{row}");
    }
}

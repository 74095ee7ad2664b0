//! The result of one benchmark: its measurements, its baseline, its goal, and whether it met the goal.

use serde_json::{Value, json};

use crate::series::{Pairs, Spread};
use crate::unit::Unit;

/// A performance goal.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Goal {
    /// The median ratio to the baseline is at least this.
    AtLeastOfBare(f64),
    /// The median ratio to the baseline is at most this.
    AtMostOfBare(f64),
    /// The median difference from the baseline is at most this.
    AtMostAboveBare(f64),
    /// The median is at least this, regardless of the baseline.
    AtLeast(f64),
    /// Quire's median result must be below this value, regardless of the baseline.
    Below(f64),
}

impl Goal {
    /// Returns whether the goal was met; `None` if nothing was measured.
    pub fn is_met(self, pairs: &Pairs) -> Option<bool> {
        Some(match self {
            Goal::AtLeastOfBare(bar) => pairs.ratio()?.median >= bar,
            Goal::AtMostOfBare(bar) => pairs.ratio()?.median <= bar,
            Goal::AtMostAboveBare(bar) => pairs.difference()?.median <= bar,
            Goal::AtLeast(bar) => pairs.quire()?.median >= bar,
            Goal::Below(bar) => pairs.quire()?.median < bar,
        })
    }

    fn show(self, unit: Unit) -> String {
        match self {
            Goal::AtLeastOfBare(bar) => format!("≥ {bar:.2} of bare"),
            Goal::AtMostOfBare(bar) => format!("≤ {bar:.2} of bare"),
            Goal::AtMostAboveBare(bar) => format!("≤ bare + {}", unit.show(bar)),
            Goal::AtLeast(bar) => format!("≥ {}", unit.show(bar)),
            Goal::Below(bar) => format!("< {}", unit.show(bar)),
        }
    }
}

/// The result of one benchmark.
#[derive(Debug, Clone, PartialEq)]
pub struct ResultRow {
    /// The name that command-line filters match.
    pub name: String,
    /// A description with every relevant setting.
    pub title: String,
    /// A description of the baseline.
    pub bare: String,
    /// The unit of every figure.
    pub unit: Unit,
    /// The paired measurements of Quire and of the baseline.
    pub pairs: Pairs,
    /// The performance goal that the benchmark must reach.
    pub bar: Goal,
    /// Further observations, one line each.
    pub notes: Vec<String>,
}

impl ResultRow {
    /// Returns `reached`, `MISSED` or `not measured`.
    pub fn goal_status(&self) -> &'static str {
        match self.bar.is_met(&self.pairs) {
            Some(true) => "reached",
            Some(false) => "MISSED",
            None => "not measured",
        }
    }

    /// Formats the result as two lines and the notes.
    pub fn to_text(&self) -> String {
        let notes: String = self.notes.iter().map(|note| format!("\n    {note}")).collect();
        format!(
            "{}: {}; {} pairs\n    quire {}   bare {} ({})   {}   bar {}   {}{notes}",
            self.name,
            self.title,
            self.pairs.len(),
            self.format_spread(self.pairs.quire()),
            self.format_spread(self.pairs.bare()),
            self.bare,
            self.format_comparison(),
            self.bar.show(self.unit),
            self.goal_status(),
        )
    }

    /// Formats the result as a table row under [`TABLE_HEAD`].
    pub fn to_markdown(&self) -> String {
        format!(
            "| `{}` | {} | {} | {} | {} | {} |",
            self.name,
            self.format_spread(self.pairs.quire()),
            self.format_spread(self.pairs.bare()),
            self.format_comparison(),
            self.bar.show(self.unit),
            self.goal_status(),
        )
    }

    /// Returns the result as JSON, with figures in base units.
    pub fn to_json(&self) -> Value {
        let spread = |spread: Option<Spread>| {
            spread.map(|s| json!({ "median": s.median, "low": s.min, "high": s.max }))
        };
        json!({
            "name": self.name,
            "title": self.title,
            "bare_is": self.bare,
            "unit": self.unit,
            "pairs": self.pairs.len(),
            "quire": spread(self.pairs.quire()),
            "bare": spread(self.pairs.bare()),
            "ratio": spread(self.pairs.ratio()),
            "difference": spread(self.pairs.difference()),
            "bar": self.bar.show(self.unit),
            "reached": self.bar.is_met(&self.pairs),
            "notes": self.notes,
        })
    }

    fn format_comparison(&self) -> String {
        match self.bar {
            Goal::AtMostAboveBare(_) => {
                let Some(Spread { median, min, max }) = self.pairs.difference() else {
                    return String::new();
                };
                let show = |value| self.unit.show(value);
                format!("difference {} ({} to {})", show(median), show(min), show(max))
            }
            _ => {
                let Some(Spread { median, min, max }) = self.pairs.ratio() else { return String::new() };
                format!("ratio {median:.2} ({min:.2} to {max:.2})")
            }
        }
    }

    fn format_spread(&self, spread: Option<Spread>) -> String {
        let Some(Spread { median, min, max }) = spread else { return "none".to_owned() };
        let show = |value| self.unit.show(value);
        format!("{} ({} to {})", show(median), show(min), show(max))
    }
}

/// The header for the rows of [`ResultRow::to_markdown`].
pub const TABLE_HEAD: &str = "| bar | Quire | bare | Quire to bare | to reach | |\n|---|---|---|---|---|---|";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::series::Pair;

    fn test_pairs(of: &[(f64, f64)]) -> Pairs {
        of.iter().map(|&(quire, bare)| Pair { quire, bare: Some(bare) }).collect()
    }

    #[test]
    fn goal_is_compared_with_the_median() {
        let pairs = test_pairs(&[(7.0, 10.0), (6.0, 10.0), (9.0, 10.0)]);
        for (bar, reached) in [
            (Goal::AtLeastOfBare(0.7), true),
            (Goal::AtLeastOfBare(0.71), false),
            (Goal::AtMostOfBare(0.7), true),
            (Goal::AtMostOfBare(0.69), false),
            (Goal::AtMostAboveBare(-3.0), true),
            (Goal::AtMostAboveBare(-3.1), false),
            (Goal::AtLeast(7.0), true),
            (Goal::AtLeast(7.1), false),
            (Goal::Below(7.1), true),
            (Goal::Below(7.0), false),
        ] {
            assert_eq!(bar.is_met(&pairs), Some(reached), "{bar:?}");
            assert_eq!(bar.is_met(&Pairs::default()), None, "{bar:?}");
        }
    }

    fn test_row(bar: Goal) -> ResultRow {
        ResultRow {
            name: "produce".to_owned(),
            title: "produce, 1 KiB records".to_owned(),
            bare: "one quinn stream".to_owned(),
            unit: Unit::BytesPerSecond,
            pairs: test_pairs(&[(1.0e9, 2.0e9), (0.9e9, 2.0e9), (1.1e9, 1.0e9)]),
            bar,
            notes: vec!["broker 1.2 s of CPU a GB".to_owned()],
        }
    }

    #[test]
    fn row_shows_result_baseline_ratio_goal_and_verdict() {
        let row = test_row(Goal::AtLeastOfBare(0.7));
        assert_eq!(
            row.to_text(),
            "produce: produce, 1 KiB records; 3 pairs\n    quire 1.00 GB/s (900 MB/s to 1.10 GB/s)   bare 2.00 GB/s \
             (1.00 GB/s to 2.00 GB/s) (one quinn stream)   ratio 0.50 (0.45 to 1.10)   bar ≥ 0.70 of bare   MISSED\n    \
             broker 1.2 s of CPU a GB"
        );
        assert_eq!(
            row.to_markdown(),
            "| `produce` | 1.00 GB/s (900 MB/s to 1.10 GB/s) | 2.00 GB/s (1.00 GB/s to 2.00 GB/s) | \
             ratio 0.50 (0.45 to 1.10) | ≥ 0.70 of bare | MISSED |"
        );
        assert_eq!(row.to_json()["ratio"]["median"], 0.5);
        assert_eq!(row.to_json()["reached"], false);
    }

    #[test]
    fn goal_above_the_baseline_shows_the_difference() {
        let row = test_row(Goal::AtMostAboveBare(0.5e9));
        assert!(row.to_text().contains("difference -1000 MB/s"), "{}", row.to_text());
        assert_eq!(row.goal_status(), "reached");
    }
}

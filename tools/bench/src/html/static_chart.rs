//! The data of a chart, as the script of `quire-html` reads it.

use maud::{Html, html};
use quire_html::Unit;
use serde::Serialize;

/// A chart without updates, whose lines each have their own points.
#[derive(Debug, Serialize)]
pub struct StaticChart {
    /// The unit of the horizontal axis.
    pub x_unit: Unit,
    /// The unit of the vertical axis.
    pub unit: Unit,
    /// Later lines cover earlier ones.
    pub lines: Vec<Line>,
    /// Highlighted values.
    pub marks: Vec<Mark>,
    /// Adds an axis on the right, which shows records per second as bytes per second.
    pub bytes_per_record: Option<f64>,
}

/// A line of a [`StaticChart`].
#[derive(Debug, Serialize)]
pub struct Line {
    /// The line's name in the legend.
    pub label: String,
    /// One of six colours, from 0.
    pub colour: usize,
    /// How the line is drawn.
    pub stroke: Stroke,
    /// Pairs of x and value, by ascending x. A value holds from the previous x to its own. `None` leaves a gap.
    pub points: Vec<(f64, Option<f64>)>,
}

/// How a [`Line`] is drawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Stroke {
    /// A result.
    Strong,
    /// A line in the background, which the legend omits.
    Faint,
    /// A limit.
    Dashed,
}

/// A dot on a vertical bar.
#[derive(Debug, Serialize)]
pub struct Mark {
    /// The text beside the dot.
    pub label: String,
    /// As [`Line::colour`].
    pub colour: usize,
    /// The dot's x and value.
    pub at: (f64, f64),
    /// The bar's lowest and highest value.
    pub range: (f64, f64),
}

impl StaticChart {
    /// Creates a chart that has only lines.
    pub fn new(x_unit: Unit, unit: Unit, lines: Vec<Line>) -> StaticChart {
        StaticChart { x_unit, unit, lines, marks: Vec::new(), bytes_per_record: None }
    }

    /// Renders the chart with a caption, or nothing if it has no lines.
    pub fn figure(&self, title: &str, note: &str) -> Html {
        let json = serde_json::to_string(self).expect("a chart has only numbers and text");
        html! {
            @if !self.lines.is_empty() {
                figure.panel {
                    figcaption { strong { (title) } " " span.muted { (note) } }
                    .chart { .plot role="img" aria-label=(title) { noscript { "Charts need JavaScript." } } .data hidden { (json) } }
                }
            }
        }
    }
}

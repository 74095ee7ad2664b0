//! Charts. `assets/charts.js` draws a live [`Chart`] or a [`StaticChart`] with uPlot; a sparkline is inline SVG.

use maud::{Html, html};
use quire_client::Timestamp;
use serde::Serialize;

use crate::live::Update;

/// How a chart formats its values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// A plain number.
    Count,
    /// A duration.
    Seconds,
    /// A latency. Its axis is logarithmic, so values must be positive.
    Microseconds,
    /// Memory, in powers of two.
    Bytes,
    /// A throughput, in powers of ten.
    BytesPerSecond,
    /// A share, from 0 to 100.
    Percent,
    /// A percentile as its number of nines: 3 is 99.9 %.
    Nines,
}

/// Lines over a common time axis.
#[derive(Debug, Serialize)]
pub struct Chart {
    /// The name of the chart's updates.
    #[serde(skip)]
    pub name: &'static str,
    pub unit: Unit,
    /// Milliseconds since 1970, ascending.
    #[serde(serialize_with = "serialize_times")]
    pub times: Vec<Timestamp>,
    /// At most five.
    pub series: Vec<Series>,
}

/// One line, with a value for each time. `None` leaves a gap.
#[derive(Debug, Serialize)]
pub struct Series {
    pub label: String,
    pub values: Vec<Option<f64>>,
}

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

impl Chart {
    pub fn panel(&self, title: &str) -> Html {
        super::panel(
            title,
            html! { .chart.health { .plot role="img" aria-label=(title) {} .data hidden data-region=(self.name) { (self.json()) } } },
        )
    }

    pub fn update(&self) -> Update {
        Update::new(self.name, html! { (self.json()) })
    }

    fn json(&self) -> String {
        serde_json::to_string(self).expect("a chart has only numbers and text")
    }
}

fn serialize_times<S: serde::Serializer>(times: &[Timestamp], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(times.iter().map(|time| time.0))
}

/// A line of a table cell's size, scaled from zero to its highest value.
pub fn sparkline(values: &[f64]) -> Html {
    let highest = values.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
    let step = 80.0 / (values.len().max(2) - 1) as f64;
    let point = |(index, value): (usize, &f64)| {
        format!("{:.1},{:.1} ", index as f64 * step, 17.0 - 16.0 * value / highest)
    };
    let points: String = values.iter().enumerate().map(point).collect();
    html! { svg.sparkline viewBox="0 0 80 18" aria-hidden="true" { polyline points=(points) {} } }
}

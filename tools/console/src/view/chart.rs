//! Charts. The script of `quire-html` draws a live [`Chart`] with uPlot; a sparkline is inline SVG.

use maud::{Html, html};
use quire_client::Timestamp;
use quire_html::Unit;
use serde::Serialize;

use crate::live::Update;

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

//! A bar chart of one figure across several reports, with the range of each.

use super::scale::Scale;
use super::svg::{Anchor, Canvas};
use crate::figure::{FigureValues, Unit};

const ROW_HEIGHT: f64 = 28.0;
const TOP_MARGIN: f64 = 4.0;
/// Width reserved for a value, its unit and its ratio (pixels).
const VALUE_WIDTH: f64 = 152.0;

/// One bar.
#[derive(Debug)]
pub struct Bar<'a> {
    /// The CSS class that sets the bar's colour.
    pub class: String,
    /// The report's label.
    pub label: String,
    /// The figure, if the report has it.
    pub measured: Option<&'a FigureValues>,
    /// The text after the value: the ratio to the first report.
    pub remark: String,
}

/// Draws the chart. Labels take `label_width` of its `width`.
pub fn draw(title: &str, unit: Unit, bars: &[Bar<'_>], class: &str, width: f64, label_width: f64) -> String {
    let height = TOP_MARGIN + bars.len() as f64 * ROW_HEIGHT;
    let largest = bars.iter().filter_map(|bar| bar.measured).map(|measured| measured.spread.max);
    let scale = Scale::Linear { low: 0.0, high: largest.fold(f64::MIN_POSITIVE, f64::max), step: 1.0 };
    let length = width - label_width - VALUE_WIDTH;
    let mut canvas = Canvas::new(width, height);
    for (index, bar) in bars.iter().enumerate() {
        let middle = TOP_MARGIN + (index as f64 + 0.5) * ROW_HEIGHT;
        canvas.text(&format!("bar-label {}", bar.class), (0.0, middle + 4.5), Anchor::Start, &bar.label);
        let Some(measured) = bar.measured else {
            canvas.text("axis", (label_width + 8.0, middle + 4.5), Anchor::Start, "not measured");
            continue;
        };
        let x = |value: f64| label_width + scale.position_of(value) * length;
        let end = x(measured.spread.median);
        canvas.rect(&format!("bar {}", bar.class), (label_width, middle - 8.0), (end, middle + 8.0));
        let (min, max) = (x(measured.spread.min), x(measured.spread.max));
        canvas.line("spread", (min, middle), (max, middle));
        for edge in [min, max] {
            canvas.line("spread", (edge, middle - 4.0), (edge, middle + 4.0));
        }
        let value = unit.show(measured.spread.median);
        canvas.text("value", (max.max(end) + 8.0, middle + 4.5), Anchor::Start, &value);
        canvas.text("remark", (width, middle + 4.5), Anchor::End, &bar.remark);
    }
    canvas.line("base", (label_width, 0.0), (label_width, height));
    canvas.finish(class, title, &alt_text(unit, bars))
}

fn alt_text(unit: Unit, bars: &[Bar<'_>]) -> String {
    let lines = bars.iter().map(|bar| {
        let value =
            bar.measured.map_or("not measured".to_owned(), |measured| unit.show(measured.spread.median));
        format!("{}: {value}", bar.label)
    });
    lines.collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Spread;

    #[test]
    fn bars_start_at_zero_and_show_their_range() {
        let measured = |median: f64, min: f64, max: f64| FigureValues {
            values: vec![min, median, max],
            spread: Spread { median, min, max },
        };
        let (half, whole) = (measured(50.0, 40.0, 60.0), measured(90.0, 80.0, 100.0));
        let bar = |label: &str, measured| Bar {
            class: "c0".to_owned(),
            label: label.to_owned(),
            measured,
            remark: "2×".to_owned(),
        };
        let bars = [bar("A", Some(&half)), bar("B", Some(&whole)), bar("<C>", None)];
        let drawn = draw("T", Unit::Count, &bars, "wide", 472.0, 20.0);
        // The axis is 300 pixels long, from zero to the largest value.
        assert!(drawn.contains(r#"<rect class="bar c0" x="20" y="10" width="150" height="16"/>"#), "{drawn}");
        assert!(drawn.contains(r#"<line class="spread" x1="260" y1="46" x2="320" y2="46"/>"#), "{drawn}");
        assert!(drawn.contains("&lt;C&gt;: not measured") && !drawn.contains("<C>"), "{drawn}");
    }
}

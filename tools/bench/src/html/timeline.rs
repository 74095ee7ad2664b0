//! Time series charts, with a line for each repetition.

use super::plot::{EndLabel, Plot, Size, longest_label_len};
use super::scale::Scale;
use super::svg::Anchor;
use crate::quantity;
use crate::report::{Run, Second};

/// Series of up to this many seconds are drawn as steps.
const STEPS_MAX: usize = 20;
/// Most points in a line. Longer series are reduced to their local extremes.
const POINTS_MAX: usize = 900;
const COLUMNS_MAX: usize = 90;
/// A final interval shorter than this (seconds) has an unreliable rate, so it is merged into the previous.
const LAST_SECOND_MIN: f64 = 0.5;

/// One value of a time series.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Interval {
    /// The start, in seconds since the measurement started.
    pub from: f64,
    pub to: f64,
    /// `None` if nothing was measured.
    pub value: Option<f64>,
}

/// One series of a chart.
#[derive(Debug, Clone)]
pub struct Line {
    /// The CSS class that sets the line's colour and weight.
    pub class: String,
    /// The label at its end and on hover; `None` for background lines.
    pub name: Option<String>,
    pub intervals: Vec<Interval>,
}

/// How the values are drawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Lines from zero.
    Linear,
    /// Lines from zero, with ticks at powers of two.
    Memory,
    /// Lines on a log scale.
    Log,
    /// Stacked areas from zero.
    Stacked,
}

/// A right-hand axis that shows the same values in another unit.
#[derive(Debug, Clone, Copy)]
pub struct SecondAxis {
    pub name: &'static str,
    /// The ratio of the right axis's values to those of the left axis.
    pub factor: f64,
    /// Formats a tick label.
    pub show: fn(f64) -> String,
}

/// A time series chart.
#[derive(Debug)]
pub struct Timeline {
    pub title: String,
    /// The name of the vertical axis.
    pub name: String,
    pub kind: Kind,
    /// Formats a value with its unit.
    pub show: fn(f64) -> String,
    /// Background lines come first.
    pub lines: Vec<Line>,
    pub right: Option<SecondAxis>,
    /// A horizontal reference line and its label.
    pub level: Option<(f64, String)>,
}

/// Converts a repetition's timeline to a series. `value` receives each entry and its length in seconds.
pub fn intervals(run: &Run, value: impl Fn(&Second, f64) -> Option<f64>) -> Vec<Interval> {
    let mut from = 0.0;
    let mut intervals: Vec<Interval> = Vec::with_capacity(run.timeline.len());
    for second in &run.timeline {
        let length = second.at - from;
        if length <= 0.0 || !length.is_finite() {
            continue;
        }
        intervals.push(Interval { from, to: second.at, value: value(second, length) });
        from = second.at;
    }
    merge_short_last_interval(&mut intervals);
    intervals
}

/// Merges a short last interval into the previous one, with their mean weighted by length.
fn merge_short_last_interval(intervals: &mut Vec<Interval>) {
    let [.., before, last] = intervals.as_mut_slice() else { return };
    let lengths = (before.to - before.from, last.to - last.from);
    if lengths.1 >= LAST_SECOND_MIN {
        return;
    }
    before.value = match (before.value, last.value) {
        (Some(a), Some(b)) => Some((a * lengths.0 + b * lengths.1) / (lengths.0 + lengths.1)),
        (a, b) => a.or(b),
    };
    before.to = last.to;
    intervals.pop();
}

impl Timeline {
    pub fn is_empty(&self) -> bool {
        self.values().next().is_none()
    }

    pub fn draw(&self, size: Size) -> String {
        let end = self.lines.iter().flat_map(|line| line.intervals.last()).map(|last| last.to);
        let seconds = Scale::seconds(end.fold(0.0, f64::max), size.tick_count());
        let mut plot = Plot::new(size, seconds, self.scale(), self.label_characters());
        plot.draw_y_axis(&self.name, |value| (self.show)(value));
        plot.draw_x_axis(false, |value| format!("{} s", quantity::count(value)));
        if let Some(axis) = self.right {
            plot.draw_right_axis(axis.name, axis.factor, axis.show);
        }
        match self.kind {
            Kind::Stacked => self.draw_stack(&mut plot),
            Kind::Linear | Kind::Memory | Kind::Log => self.draw_lines(&mut plot),
        }
        self.draw_reference_line(&mut plot);
        self.draw_hover_columns(&mut plot);
        plot.finish(&self.title, &self.alt_text())
    }

    fn values(&self) -> impl Iterator<Item = f64> {
        self.lines.iter().flat_map(|line| line.intervals.iter().filter_map(|interval| interval.value))
    }

    fn scale(&self) -> Scale {
        let level = self.level.as_ref().map_or(0.0, |(level, _)| *level);
        match self.kind {
            Kind::Log => Scale::log(self.values()),
            Kind::Linear => Scale::from_zero(self.values().fold(level, f64::max), 5.0),
            Kind::Memory => Scale::from_zero_binary(self.values().fold(level, f64::max)),
            Kind::Stacked => Scale::from_zero(self.stacked_totals().into_iter().fold(level, f64::max), 4.0),
        }
    }

    fn label_characters(&self) -> usize {
        match &self.right {
            Some(axis) => longest_label_len([(axis.show)(888e6).as_str()].into_iter()),
            None => longest_label_len(self.lines.iter().filter_map(|line| line.name.as_deref())),
        }
    }

    fn draw_lines(&self, plot: &mut Plot) {
        for line in &self.lines {
            for piece in split_at_gaps(&line.intervals) {
                let points: Vec<_> =
                    line_points(piece).into_iter().map(|(at, value)| plot.to_pixels(at, value)).collect();
                plot.canvas.path(&format!("line {}", line.class), &points);
            }
        }
        if self.right.is_none() {
            let labels = self.lines.iter().filter_map(|line| {
                let last = line.intervals.iter().rev().find_map(|interval| interval.value)?;
                let class = format!("label {}", line.class);
                Some(EndLabel { class, value: last, text: line.name.clone()? })
            });
            plot.end_labels(labels.collect());
        }
    }

    /// Draws each series as an area on top of the previous ones.
    fn draw_stack(&self, plot: &mut Plot) {
        let mut floor: Vec<f64> = Vec::new();
        let mut labels = Vec::new();
        for line in &self.lines {
            let sums: Vec<f64> = line
                .intervals
                .iter()
                .enumerate()
                .map(|(index, interval)| {
                    floor.get(index).copied().unwrap_or(0.0) + interval.value.unwrap_or(0.0)
                })
                .collect();
            let with = |values: &dyn Fn(usize) -> f64| -> Vec<(f64, f64)> {
                let placed = line.intervals.iter().enumerate();
                let placed: Vec<_> =
                    placed.map(|(index, at)| Interval { value: Some(values(index)), ..*at }).collect();
                line_points(&placed).into_iter().map(|(at, value)| plot.to_pixels(at, value)).collect()
            };
            let lower = with(&|index| floor.get(index).copied().unwrap_or(0.0));
            let upper = with(&|index| sums[index]);
            let around: Vec<_> = upper.iter().copied().chain(lower.into_iter().rev()).collect();
            plot.canvas.area(&format!("area {}", line.class), &around);
            plot.canvas.path(&format!("line {}", line.class), &upper);
            if let (Some(name), Some(&top)) = (&line.name, sums.last()) {
                let middle = (floor.last().copied().unwrap_or(0.0) + top) / 2.0;
                let class = format!("label {}", line.class);
                labels.push(EndLabel { class, value: middle, text: name.clone() });
            }
            floor = sums;
        }
        plot.end_labels(labels);
    }

    fn stacked_totals(&self) -> Vec<f64> {
        let count = self.lines.iter().map(|line| line.intervals.len()).max().unwrap_or(0);
        let at = |index: usize| self.lines.iter().filter_map(move |line| line.intervals.get(index)?.value);
        (0..count).map(|index| at(index).sum()).collect()
    }

    fn draw_reference_line(&self, plot: &mut Plot) {
        let Some((level, name)) = &self.level else { return };
        let ((left, _), (right, _)) = plot.area_corners();
        let (_, y) = plot.to_pixels(0.0, *level);
        plot.canvas.line("level", (left, y), (right, y));
        plot.canvas.text("axis", (left + 6.0, y - 5.0), Anchor::Start, name);
    }

    /// Draws invisible columns that show their values on hover.
    fn draw_hover_columns(&self, plot: &mut Plot) {
        let named: Vec<_> = self.lines.iter().filter(|line| line.name.is_some()).collect();
        let longest = named.iter().max_by_key(|line| line.intervals.len());
        let (Some(longest), false) = (longest, plot.size == Size::Narrow) else { return };
        let stride = longest.intervals.len().div_ceil(COLUMNS_MAX).max(1);
        // Leave room for the name of the right-hand axis.
        let beside_name = if self.right.is_some() { 44.0 } else { 0.0 };
        for index in (0..longest.intervals.len()).step_by(stride) {
            let interval = longest.intervals[index];
            let end = longest.intervals[(index + stride - 1).min(longest.intervals.len() - 1)].to;
            let hover_text = self.hover_text(&named, index);
            let ((_, top), (_, bottom)) = plot.area_corners();
            let (from, to) = (plot.to_pixels(interval.from, 0.0).0, plot.to_pixels(end, 0.0).0);
            let ((right, _), middle) = (plot.area_corners().1, (from + to) / 2.0);
            plot.canvas.group("column", |canvas| {
                canvas.rect("hit", (from, top), (to, bottom));
                canvas.line("hair", (middle, top), (middle, bottom));
                canvas.text("readout", (right - beside_name, top - 8.0), Anchor::End, &hover_text);
            });
        }
    }

    fn hover_text(&self, named: &[&Line], index: usize) -> String {
        let values = named.iter().filter_map(|line| {
            let value = (self.show)(line.intervals.get(index)?.value?);
            let second =
                self.right.map(|axis| (axis.show)(line.intervals[index].value.unwrap_or(0.0) * axis.factor));
            let name = line.name.as_deref().filter(|_| named.len() > 1);
            let words = name.into_iter().chain([value.as_str()]).chain(second.as_deref());
            Some(words.collect::<Vec<_>>().join(" "))
        });
        let time = named.first().and_then(|line| line.intervals.get(index)).map_or(0.0, |at| at.to);
        format!("{} s   {}", quantity::count(time), values.collect::<Vec<_>>().join("   "))
    }

    fn alt_text(&self) -> String {
        let (low, high) = self
            .values()
            .fold((f64::INFINITY, 0.0f64), |(low, high), value| (low.min(value), high.max(value)));
        if low > high {
            return "Nothing was measured.".to_owned();
        }
        let (low, high) = ((self.show)(low), (self.show)(high));
        format!("{} over time, {} lines, from {low} to {high}.", self.name, self.lines.len())
    }
}

fn split_at_gaps(intervals: &[Interval]) -> impl Iterator<Item = &[Interval]> {
    intervals.split(|interval| interval.value.is_none()).filter(|piece| !piece.is_empty())
}

/// Returns a gapless series as steps if it is short, as local extremes if very long, or else as midpoints.
fn line_points(piece: &[Interval]) -> Vec<(f64, f64)> {
    let value = |interval: &Interval| interval.value.unwrap_or(0.0);
    let middle = |interval: &Interval| (interval.from + interval.to) / 2.0;
    if piece.len() <= STEPS_MAX {
        let ends = |interval: &Interval| [(interval.from, value(interval)), (interval.to, value(interval))];
        return piece.iter().flat_map(ends).collect();
    }
    if piece.len() <= POINTS_MAX {
        return piece.iter().map(|interval| (middle(interval), value(interval))).collect();
    }
    let extremes = |group: &[Interval]| {
        let by_value = |a: &&Interval, b: &&Interval| value(a).total_cmp(&value(b));
        let both = [group.iter().min_by(by_value), group.iter().max_by(by_value)];
        let mut points: Vec<_> =
            both.into_iter().flatten().map(|interval| (middle(interval), value(interval))).collect();
        points.sort_by(|a, b| a.0.total_cmp(&b.0));
        points
    };
    piece.chunks(piece.len().div_ceil(POINTS_MAX / 2)).flat_map(extremes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_intervals(values: &[(f64, f64, Option<f64>)]) -> Vec<Interval> {
        values.iter().map(|&(from, to, value)| Interval { from, to, value }).collect()
    }

    fn test_timeline(kind: Kind, lines: Vec<Vec<Interval>>) -> Timeline {
        let line = |(index, intervals)| Line {
            class: format!("c{index}"),
            name: Some(format!("n{index}")),
            intervals,
        };
        Timeline {
            title: "T".to_owned(),
            name: "things".to_owned(),
            kind,
            show: quantity::count,
            lines: lines.into_iter().enumerate().map(line).collect(),
            right: None,
            level: None,
        }
    }

    #[test]
    fn short_last_interval_is_merged() {
        let mut intervals =
            test_intervals(&[(0.0, 1.0, Some(100.0)), (1.0, 2.0, Some(100.0)), (2.0, 2.1, Some(210.0))]);
        merge_short_last_interval(&mut intervals);
        assert_eq!(intervals, test_intervals(&[(0.0, 1.0, Some(100.0)), (1.0, 2.1, Some(110.0))]));
        let whole = test_intervals(&[(0.0, 1.0, Some(1.0)), (1.0, 1.6, Some(2.0))]);
        let mut same = whole.clone();
        merge_short_last_interval(&mut same);
        assert_eq!(same, whole);
    }

    #[test]
    fn a_gap_breaks_the_line() {
        let gap = test_intervals(&[(0.0, 1.0, Some(1.0)), (1.0, 2.0, None), (2.0, 3.0, Some(2.0))]);
        let drawn = test_timeline(Kind::Linear, vec![gap]).draw(Size::Full);
        assert_eq!(drawn.matches("<path").count(), 2);
        assert!(drawn.contains("2 s"), "{drawn}");
    }

    #[test]
    fn a_second_without_records_is_drawn_at_zero() {
        let stall = test_intervals(&[(0.0, 1.0, Some(8.0)), (1.0, 2.0, Some(0.0))]);
        let drawn = test_timeline(Kind::Linear, vec![stall]).draw(Size::Full);
        assert!(drawn.contains("L473.1 270L892.2 270"), "the end of the line lies on the axis: {drawn}");
    }

    #[test]
    fn long_series_keeps_its_extremes() {
        let mut long: Vec<_> = (0..10_000)
            .map(|at| Interval { from: f64::from(at), to: f64::from(at + 1), value: Some(5.0) })
            .collect();
        long[7_777].value = Some(0.0);
        let points = line_points(&long);
        assert!(points.len() <= POINTS_MAX);
        assert!(points.contains(&(7_777.5, 0.0)));
        assert!(
            test_timeline(Kind::Linear, vec![long]).draw(Size::Full).matches("class=\"column\"").count()
                <= COLUMNS_MAX
        );
    }

    #[test]
    fn stacked_scale_covers_the_sum() {
        let one = test_intervals(&[(0.0, 1.0, Some(1.0)), (1.0, 2.0, Some(1.0))]);
        let stack = test_timeline(Kind::Stacked, vec![one.clone(), one]);
        assert_eq!(stack.stacked_totals(), [2.0, 2.0]);
        assert_eq!(stack.scale(), Scale::Linear { low: 0.0, high: 2.0, step: 0.5 });
    }

    #[test]
    fn timeline_without_values_is_empty() {
        assert!(test_timeline(Kind::Log, vec![test_intervals(&[(0.0, 1.0, None)])]).is_empty());
        assert!(test_timeline(Kind::Log, Vec::new()).is_empty());
    }
}

//! A chart with two axes: coordinates, tick marks, and labels that do not overlap.

use super::scale::Scale;
use super::svg::{Anchor, Canvas};

const TOP_MARGIN: f64 = 30.0;
const BOTTOM_MARGIN: f64 = 30.0;
const LABEL_LEFT: f64 = 54.0;
/// The approximate width of a label character (pixels).
pub const CHARACTER_WIDTH: f64 = 6.9;
/// The height of a line of labels (pixels).
const LINE_HEIGHT: f64 = 15.0;

/// A chart's size. Each chart is drawn both wide and narrow, so that scaling never makes its text unreadable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Size {
    /// The page's width.
    Full,
    /// Half the page's width.
    Half,
    /// A phone screen.
    Narrow,
}

impl Size {
    fn pixels(self) -> (f64, f64) {
        match self {
            Size::Full => (920.0, 300.0),
            Size::Half => (448.0, 270.0),
            Size::Narrow => (360.0, 270.0),
        }
    }

    /// Returns about how many ticks fit on the time axis.
    pub fn tick_count(self) -> f64 {
        if self == Size::Full { 12.0 } else { 6.0 }
    }

    /// Returns the CSS class that shows or hides a chart by screen width.
    pub fn class(self) -> &'static str {
        if self == Size::Narrow { "narrow" } else { "wide" }
    }
}

/// A label at the end of a line.
#[derive(Debug, Clone)]
pub struct EndLabel {
    /// The CSS class that sets the label's colour.
    pub class: String,
    /// The label's preferred position, as a y value.
    pub value: f64,
    pub text: String,
}

/// A chart with two axes.
#[derive(Debug)]
pub struct Plot {
    pub canvas: Canvas,
    pub size: Size,
    x: Scale,
    y: Scale,
    right: f64,
    bottom: f64,
}

impl Plot {
    /// Creates an empty chart, with room for labels of `label_characters` on its right.
    pub fn new(size: Size, x: Scale, y: Scale, label_characters: usize) -> Plot {
        let (width, height) = size.pixels();
        let margin =
            if label_characters == 0 { 12.0 } else { label_characters as f64 * CHARACTER_WIDTH + 14.0 };
        let canvas = Canvas::new(width, height);
        Plot { canvas, size, x, y, right: width - margin, bottom: height - BOTTOM_MARGIN }
    }

    /// Converts a pair of values to pixel coordinates.
    pub fn to_pixels(&self, x: f64, y: f64) -> (f64, f64) {
        let (width, height) = (self.right - LABEL_LEFT, self.bottom - TOP_MARGIN);
        (LABEL_LEFT + self.x.position_of(x) * width, self.bottom - self.y.position_of(y) * height)
    }

    /// Returns the top left and bottom right corners of the plot area.
    pub fn area_corners(&self) -> ((f64, f64), (f64, f64)) {
        ((LABEL_LEFT, TOP_MARGIN), (self.right, self.bottom))
    }

    /// Draws the vertical axis: its name, tick labels and grid lines.
    pub fn draw_y_axis(&mut self, name: &str, show: impl Fn(f64) -> String) {
        self.canvas.text("axis name", (0.0, 12.0), Anchor::Start, name);
        for mark in self.y.ticks() {
            let (_, y) = self.to_pixels(0.0, mark);
            let is_base = (y - self.bottom).abs() < 0.1;
            self.canvas.line(if is_base { "base" } else { "grid" }, (LABEL_LEFT, y), (self.right, y));
            self.canvas.text("axis", (LABEL_LEFT - 8.0, y + 4.0), Anchor::End, &show(mark));
        }
        self.canvas.line("base", (LABEL_LEFT, self.bottom), (self.right, self.bottom));
    }

    /// Draws a second vertical axis on the right, whose values are `factor` times those on the left.
    pub fn draw_right_axis(&mut self, name: &str, factor: f64, show: impl Fn(f64) -> String) {
        let Scale::Linear { high, .. } = self.y else { return };
        self.canvas.text("axis name", (self.canvas_width(), 12.0), Anchor::End, name);
        for mark in Scale::from_zero(high * factor, 4.0).ticks() {
            if mark <= high * factor * 1.001 {
                let (_, y) = self.to_pixels(0.0, mark / factor);
                self.canvas.line("tick", (self.right, y), (self.right + 4.0, y));
                self.canvas.text("axis", (self.right + 8.0, y + 4.0), Anchor::Start, &show(mark));
            }
        }
    }

    /// Draws the horizontal axis, omitting labels that would overlap the previous one.
    pub fn draw_x_axis(&mut self, lines: bool, show: impl Fn(f64) -> String) {
        let mut free_from = 0.0;
        for mark in self.x.ticks() {
            let (x, _) = self.to_pixels(mark, 0.0);
            if lines && x > LABEL_LEFT + 1.0 {
                self.canvas.line("grid", (x, TOP_MARGIN), (x, self.bottom));
            }
            let label = show(mark);
            let half = label.chars().count() as f64 * CHARACTER_WIDTH / 2.0;
            if x - half >= free_from {
                self.canvas.line("tick", (x, self.bottom), (x, self.bottom + 4.0));
                let inside = x.min(self.canvas_width() - half);
                self.canvas.text("axis", (inside, self.bottom + 18.0), Anchor::Middle, &label);
                free_from = x + half + 10.0;
            }
        }
    }

    /// Draws labels to the right of their lines, moved apart if they would overlap.
    pub fn end_labels(&mut self, mut labels: Vec<EndLabel>) {
        labels.sort_by(|a, b| b.value.total_cmp(&a.value));
        let mut heights: Vec<f64> = labels.iter().map(|label| self.to_pixels(0.0, label.value).1).collect();
        separate_labels(&mut heights, TOP_MARGIN, self.bottom);
        for (label, y) in labels.iter().zip(heights) {
            self.canvas.text(&label.class, (self.right + 8.0, y + 4.0), Anchor::Start, &label.text);
        }
    }

    /// Returns the SVG.
    pub fn finish(self, title: &str, description: &str) -> String {
        self.canvas.finish(self.size.class(), title, description)
    }

    fn canvas_width(&self) -> f64 {
        self.size.pixels().0
    }
}

/// Returns the length of the longest label, in characters.
pub fn longest_label_len<'a>(labels: impl Iterator<Item = &'a str>) -> usize {
    labels.map(|label| label.chars().count()).max().unwrap_or(0)
}

/// Moves ascending y coordinates at least one line apart, keeping them between `top` and `bottom`.
fn separate_labels(heights: &mut [f64], top: f64, bottom: f64) {
    for index in 1..heights.len() {
        heights[index] = heights[index].max(heights[index - 1] + LINE_HEIGHT);
    }
    let mut below = bottom;
    for height in heights.iter_mut().rev() {
        *height = height.min(below).max(top);
        below = *height - LINE_HEIGHT;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_that_would_overlap_are_moved_apart() {
        let mut heights = [100.0, 101.0, 103.0, 190.0];
        separate_labels(&mut heights, 0.0, 200.0);
        assert_eq!(heights, [100.0, 115.0, 130.0, 190.0]);
        let mut heights = [195.0, 198.0, 199.0];
        separate_labels(&mut heights, 0.0, 200.0);
        assert_eq!(heights, [170.0, 185.0, 200.0]);
    }

    #[test]
    fn values_are_clamped_to_the_plot_area() {
        let plot = Plot::new(Size::Full, Scale::seconds(10.0, 5.0), Scale::from_zero(100.0, 4.0), 0);
        assert_eq!(plot.to_pixels(0.0, 0.0), (LABEL_LEFT, 270.0));
        assert_eq!(plot.to_pixels(10.0, 100.0), (908.0, TOP_MARGIN));
        assert_eq!(plot.to_pixels(99.0, -5.0), (908.0, 270.0), "values out of range are clamped");
    }
}

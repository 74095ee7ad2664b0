//! The style sheets and scripts that every page has. The console serves them, and a report contains them.

/// It overrides [`UPLOT_STYLE`], so it must follow it.
pub const STYLE: &str = include_str!("../assets/console.css");
/// Draws the charts. It must follow [`UPLOT_SCRIPT`].
pub const CHARTS_SCRIPT: &str = include_str!("../assets/charts.js");

pub const UPLOT_STYLE: &str = include_str!("../assets/vendor/uplot-1.6.32/uPlot.min.css");
pub const UPLOT_SCRIPT: &str = include_str!("../assets/vendor/uplot-1.6.32/uPlot.iife.min.js");
/// A file that contains a copy of uPlot must contain this too.
pub const UPLOT_LICENSE: &str = include_str!("../assets/vendor/uplot-1.6.32/LICENSE");

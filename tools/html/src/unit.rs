//! The units that `assets/charts.js` can format.

use serde::Serialize;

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

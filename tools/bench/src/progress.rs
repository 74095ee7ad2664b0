//! The progress line of a running benchmark. It is drawn only on a terminal.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use quire_command::output::thousands;
use quire_protocol::sync::lock;

use super::quantity::{self, LATENCY_UNITS};
use super::timeline::Tick;

const FRAMES_PER_SECOND: u8 = 10;
/// Sampling intervals in the sparkline.
const SPARKLINE_TICKS: usize = 24;
/// Sampling intervals over which the rate is averaged: one second.
const RATE_TICKS: usize = 5;
const SPARKLINE_LEVELS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// The length of a repetition.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum RunLength {
    /// A duration.
    Time(Duration),
    /// A number of records.
    Records(u64),
}

/// The progress line. Dropping it clears it.
#[derive(Debug)]
pub struct ProgressLine {
    bar: ProgressBar,
    goal: RunLength,
    recent: Arc<Mutex<VecDeque<Tick>>>,
}

impl ProgressLine {
    /// Creates a line with `name` as its prefix.
    pub fn new(name: &str, goal: RunLength) -> ProgressLine {
        let length = match goal {
            RunLength::Time(time) => time.as_millis() as u64,
            RunLength::Records(records) => records,
        };
        let target = ProgressDrawTarget::stderr_with_hz(FRAMES_PER_SECOND);
        let bar = ProgressBar::with_draw_target(Some(length), target);
        bar.set_style(style());
        bar.set_prefix(name.to_owned());
        ProgressLine { bar, goal, recent: Arc::default() }
    }

    /// Shows a status message, for the steps before the measurement.
    pub fn set_status(&self, what: &str) {
        self.bar.set_message(what.to_owned());
        self.bar.tick();
    }

    /// Returns the callback through which the sampler updates the line.
    pub fn tick_callback(&self) -> impl FnMut(&Tick) + Send + 'static {
        let bar = self.bar.clone();
        let goal = self.goal;
        let recent = Arc::clone(&self.recent);
        move |moment| {
            if bar.is_hidden() {
                return;
            }
            let mut recent = lock(&recent);
            recent.push_back(*moment);
            if recent.len() > SPARKLINE_TICKS {
                recent.pop_front();
            }
            bar.set_position(match goal {
                RunLength::Time(_) => moment.elapsed.as_millis() as u64,
                RunLength::Records(_) => moment.records_so_far,
            });
            bar.set_message(progress_text(recent.make_contiguous(), goal));
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

fn style() -> ProgressStyle {
    let style = ProgressStyle::with_template("{prefix} {bar:16.green/238} {msg}");
    style.expect("the template is a constant that the tests build").progress_chars("━╸━")
}

/// Formats the progress line: `412,033/s   p99 8.1 ms   ▂▃▅▇▆▇▇   3.2 / 5 s`.
fn progress_text(recent: &[Tick], goal: RunLength) -> String {
    let Some(now) = recent.last() else { return String::new() };
    let last = &recent[recent.len().saturating_sub(RATE_TICKS)..];
    let p99 = last
        .iter()
        .filter_map(|moment| moment.p99_us)
        .fold(None, |most: Option<f64>, p99| Some(most.map_or(p99, |most| most.max(p99))));
    let p99 = p99
        .map(|p99| format!("   p99 {:>8}", quantity::format_padded(p99, LATENCY_UNITS)))
        .unwrap_or_default();
    let seconds = now.elapsed.as_secs_f64();
    let far = match goal {
        RunLength::Time(time) => format!("{seconds:.1} / {} s", time.as_secs_f64()),
        RunLength::Records(records) => format!("{} / {}", thousands(now.records_so_far), thousands(records)),
    };
    format!("{:>11}/s{p99}   {}   {far}", thousands(record_rate(last) as u64), sparkline(recent))
}

fn record_rate(moments: &[Tick]) -> f64 {
    let records: u64 = moments.iter().map(|moment| moment.records).sum();
    let seconds: f64 = moments.iter().map(|moment| moment.took.as_secs_f64()).sum();
    if seconds > 0.0 { records as f64 / seconds } else { 0.0 }
}

/// Draws rates as columns, scaled to the highest.
fn sparkline(moments: &[Tick]) -> String {
    let rates: Vec<f64> = moments.iter().map(|moment| record_rate(std::slice::from_ref(moment))).collect();
    let most = rates.iter().copied().fold(0.0, f64::max);
    let column = |rate: f64| if most > 0.0 { (rate / most * 7.0).round() as usize } else { 0 };
    let drawn: String = rates.iter().map(|rate| SPARKLINE_LEVELS[column(*rate).min(7)]).collect();
    format!("{drawn:<SPARKLINE_TICKS$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_tick(number: u32, records: u64, p99_us: Option<f64>) -> Tick {
        let took = Duration::from_millis(200);
        Tick { elapsed: took * number, took, records, records_so_far: records * u64::from(number), p99_us }
    }

    #[test]
    fn the_line_shows_rate_latency_and_the_last_seconds() {
        style();
        let moments: Vec<_> =
            (1..=8).map(|n| test_tick(n, 100 * u64::from(n), Some(f64::from(n) * 1000.0))).collect();
        let shown = progress_text(&moments, RunLength::Time(Duration::from_secs(5)));
        assert_eq!(
            shown.split_whitespace().collect::<Vec<_>>(),
            ["3,000/s", "p99", "8.00", "ms", "▂▃▄▅▅▆▇█", "1.6", "/", "5", "s"]
        );
        let shown = progress_text(&[test_tick(1, 0, None)], RunLength::Records(2000));
        assert_eq!(shown.split_whitespace().collect::<Vec<_>>(), ["0/s", "▁", "0", "/", "2,000"]);
        assert_eq!(progress_text(&[], RunLength::Records(1)), "");
    }
}

//! Live output of a drill: a line for each fault and, on a terminal, a status line with the current throughput.
//!
//! ```text
//!  00:10   kill -9 broker 1 (leader of 8)        writes resumed in 0.71 s
//! ⠹ 00:12 ▅▅▆▅▅▅  ▃▇▅▅  2,004/s  23,881 acknowledged  12 on their way  23,870 read
//! ```

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use quire_command::output::{self, Palette, thousands};
use quire_command::time::format_elapsed;
use tokio::task::JoinHandle;
use tokio::time::interval;

use super::chaos::FaultOutcome;
use super::journal::{Counts, Journal};
use super::slow_disk::Relief;

/// How often the status line is redrawn. Each bar of its sparkline covers this interval.
const DRAW_INTERVAL: Duration = Duration::from_millis(250);
/// Bars in the sparkline: eight seconds.
const SPARKLINE_BARS: usize = 32;
const SPARKLINE_LEVELS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// Width of a fault's description, so that the outcomes line up.
const FAULT_WIDTH: usize = 49;

/// Shows a drill on standard error.
#[derive(Debug)]
pub struct Display {
    bar: ProgressBar,
    drawing: JoinHandle<()>,
}

impl Display {
    /// Starts showing the progress of a load of `rate` records per second.
    pub fn start(journal: Arc<Journal>, rate: f64) -> Display {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(10));
        bar.set_style(
            ProgressStyle::with_template("{spinner:.green} {prefix:.yellow}{wide_msg}").expect("a constant"),
        );
        let shown = bar.clone();
        let drawing = tokio::spawn(async move {
            let mut ticks = interval(DRAW_INTERVAL);
            let mut line = StatusLine::new(rate);
            loop {
                ticks.tick().await;
                shown.set_message(line.next(journal.elapsed(), journal.counts()));
                shown.tick();
            }
        });
        Display { bar, drawing }
    }

    /// Prints a permanent line above the status line.
    pub fn note(&self, text: &str) {
        self.bar.suspend(|| output::note(text));
    }

    /// Shows the current fault in the status line.
    pub fn show_fault(&self, what: &str) {
        self.bar.set_prefix(format!("{what}   "));
    }

    /// Prints the result of a fault.
    pub fn print_fault_outcome(&self, done: &FaultOutcome) {
        self.bar.set_prefix("");
        let palette = Palette::stderr();
        let took = format_elapsed(done.unavailable);
        let outcome = match done.has_resumed {
            true if !done.repairs.is_empty() || done.relief.is_some() => {
                format!("writes paused for at most {}", palette.good(&took))
            }
            true => format!("writes resumed in {}", palette.good(&took)),
            false => palette.bad(&format!("writes have not resumed after {took}")).into_owned(),
        };
        self.note(&format!(" {}   {:<FAULT_WIDTH$} {outcome}", format_clock(done.at), done.what));
        for repair in &done.repairs {
            self.note(&format!("           {}; {}", repair.what, repair.outcome()));
        }
        for line in done.relief.iter().flat_map(Relief::lines) {
            self.note(&format!("           {line}"));
        }
    }

    /// Clears the status line.
    pub fn end(&self) {
        self.drawing.abort();
        self.bar.finish_and_clear();
    }
}

impl Drop for Display {
    fn drop(&mut self) {
        self.end();
    }
}

/// Formats a time as `00:10`.
pub fn format_clock(time: Duration) -> String {
    format!("{:02}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}

struct StatusLine {
    rate: f64,
    before: Counts,
    bars: VecDeque<u64>,
}

impl StatusLine {
    fn new(rate: f64) -> StatusLine {
        StatusLine { rate, before: Counts::default(), bars: VecDeque::from(vec![0; SPARKLINE_BARS]) }
    }

    fn next(&mut self, now: Duration, counts: Counts) -> String {
        self.bars.pop_front();
        self.bars.push_back(counts.acknowledged - self.before.acknowledged);
        self.before = counts;
        let per_second: u64 = self.bars.iter().rev().take(4).sum();
        if counts.read_finally > 0 {
            let (read, all) = (thousands(counts.read_finally), thousands(counts.acknowledged));
            return format!("{}  reading everything  {read} of {all}", format_clock(now));
        }
        format!(
            "{} {} {:>6}/s  {} acknowledged  {} on their way  {} read",
            format_clock(now),
            self.bars.iter().map(|count| self.height(*count)).collect::<String>(),
            thousands(per_second),
            thousands(counts.acknowledged),
            thousands(counts.sent.saturating_sub(counts.acknowledged)),
            thousands(counts.read),
        )
    }

    /// The target rate is at half height, so that catching up is visible.
    fn height(&self, count: u64) -> char {
        if count == 0 {
            return ' ';
        }
        let expected = self.rate * DRAW_INTERVAL.as_secs_f64();
        let height = (count as f64 / expected * 4.0) as usize;
        SPARKLINE_LEVELS[height.min(SPARKLINE_LEVELS.len() - 1)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_shows_in_the_line() {
        let mut line = StatusLine::new(2000.0);
        let mut counts = Counts::default();
        let mut shown = String::new();
        for added in [500, 500, 0, 0, 1200] {
            counts.acknowledged += added;
            counts.sent += 500;
            shown = line.next(Duration::from_secs(12), counts);
        }
        assert!(shown.starts_with("00:12 "), "{shown}");
        assert!(shown.contains("▅▅  █  1,700/s  2,200 acknowledged  300 on their way  0 read"), "{shown}");
        counts.read_finally = 7;
        assert!(line.next(Duration::from_secs(20), counts).ends_with("reading everything  7 of 2,200"));
    }
}

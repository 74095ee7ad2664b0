//! Shows replay progress: a status line on a terminal, or periodic log lines otherwise.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use quire_client::{Extent, ReplayPosition, Timestamp};
use quire_command::output::{self, Palette, counted, thousands};
use quire_command::replay::speed::{show_speed, speed_factor};
use quire_command::time;

/// How often the status line is redrawn.
pub const DRAW_INTERVAL: Duration = Duration::from_millis(100);
/// How often a line is logged without a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The width in characters if the terminal reports none.
const WIDTH_DEFAULT: usize = 80;

/// The overall size and limits of a replay.
#[derive(Debug, Clone, Copy)]
pub struct ReplayBounds {
    /// The record count and time span of the range.
    pub extent: Extent,
    /// An upper bound on the records to replay.
    pub records_max: u64,
    /// Whether `--count` limits the replay, so that progress is measured in records.
    pub is_counted: bool,
    /// Whether `--max-gap` shortens pauses.
    pub has_max_gap: bool,
}

/// Reports progress on standard error.
pub struct Status {
    bounds: ReplayBounds,
    mode: StatusMode,
    /// Whether keyboard controls are active.
    has_keys: bool,
    shown_at: Instant,
}

enum StatusMode {
    /// A status line that is redrawn in place.
    Line {
        shares_terminal: bool,
        is_shown: bool,
    },
    Notes,
    Nowhere,
}

impl Status {
    /// Creates the display. `shares_terminal`: records also go to a terminal. `has_partial_lines`: they do not
    /// end with a newline there, so no status is shown.
    pub fn new(
        bounds: ReplayBounds,
        has_keys: bool,
        shares_terminal: bool,
        has_partial_lines: bool,
    ) -> Status {
        let mode = match can_redraw_line() {
            _ if has_partial_lines => StatusMode::Nowhere,
            true => StatusMode::Line { shares_terminal, is_shown: false },
            false => StatusMode::Notes,
        };
        Status { bounds, mode, has_keys, shown_at: Instant::now() }
    }

    /// Returns whether an update is due.
    pub fn is_due(&self) -> bool {
        match self.mode {
            StatusMode::Line { is_shown: false, .. } => true,
            StatusMode::Line { .. } => self.shown_at.elapsed() >= DRAW_INTERVAL,
            StatusMode::Notes => self.shown_at.elapsed() >= LOG_INTERVAL,
            StatusMode::Nowhere => false,
        }
    }

    /// Shows the current position.
    pub fn show(&mut self, position: &ReplayPosition) {
        self.shown_at = Instant::now();
        match &mut self.mode {
            StatusMode::Line { is_shown, .. } => {
                let keys = if self.has_keys { KEY_HELP } else { "" };
                write_line(&status_line(position, &self.bounds), keys);
                *is_shown = true;
            }
            StatusMode::Notes => output::note(&log_line(position, &self.bounds)),
            StatusMode::Nowhere => {}
        }
    }

    /// Erases the status line if records go to the same terminal.
    pub fn clear_for_output(&mut self) {
        if matches!(self.mode, StatusMode::Line { shares_terminal: true, .. }) {
            self.clear();
        }
    }

    /// Erases the status line.
    pub fn clear(&mut self) {
        if let StatusMode::Line { is_shown, .. } = &mut self.mode
            && std::mem::take(is_shown)
        {
            erase_line();
        }
    }
}

const KEY_HELP: &str = "   space pause  n step  + - speed  q stop";

/// Returns whether standard error is a terminal that can redraw a line.
pub fn can_redraw_line() -> bool {
    io::stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

fn erase_line() {
    // A closed standard error is not a failure.
    let _ = write!(io::stderr().lock(), "\r\x1b[2K");
}

/// Truncates to the terminal's width, because a wrapped line cannot be erased.
fn write_line(text: &str, keys: &str) {
    let width = rustix::termios::tcgetwinsize(io::stderr()).map_or(0, |size| usize::from(size.ws_col));
    let width = if width == 0 { WIDTH_DEFAULT } else { width } - 1;
    let shown: String = text.chars().take(width).collect();
    let keys: String = keys.chars().take(width - shown.chars().count()).collect();
    let keys = Palette::stderr().dim(&keys).into_owned();
    let _ = write!(io::stderr().lock(), "\r\x1b[2K{shown}{keys}");
}

/// `▶ 2013-06-13T14:32:10Z   3,600×   412 of 908 records   58 %   10 s left`
fn status_line(position: &ReplayPosition, bounds: &ReplayBounds) -> String {
    let sign = if position.is_paused { "⏸" } else { "▶" };
    let moment = format_record_time(position);
    let mut text = format!("{sign} {moment}   {}", show_speed(position.speed));
    text += &match bounds.is_counted {
        true => {
            format!("   {} of {}", thousands(position.handed_out), counted(bounds.records_max, "record"))
        }
        false => format!("   {}", counted(position.handed_out, "record")),
    };
    if let Some(share) = progress_fraction(position, bounds) {
        text += &format!("   {:.0} %", (share * 100.0).floor());
    }
    match time_left(position, bounds) {
        _ if position.is_paused => text += "   paused",
        Some(left) if bounds.has_max_gap => {
            text += &format!("   at most {} left", time::format_duration(left))
        }
        Some(left) => text += &format!("   {} left", time::format_duration(left)),
        None => {}
    }
    text
}

/// Formats a progress line: `at 2013-06-13T14:32:10Z: 412 of at most 908 records`.
fn log_line(position: &ReplayPosition, bounds: &ReplayBounds) -> String {
    let records = counted(bounds.records_max, "record");
    format!("at {}: {} of at most {records}", format_record_time(position), thousands(position.handed_out))
}

/// Formats the record time in whole seconds, because fractions would flicker.
fn format_record_time(position: &ReplayPosition) -> String {
    let in_seconds = |timestamp: Timestamp| Timestamp(timestamp.0 - timestamp.0.rem_euclid(1000));
    position.timestamp.map_or("the beginning".to_owned(), |timestamp| time::show(in_seconds(timestamp)))
}

/// Returns the progress from 0 to 1: by records with `--count`, otherwise by record time.
fn progress_fraction(position: &ReplayPosition, bounds: &ReplayBounds) -> Option<f64> {
    if bounds.is_counted {
        return Some((position.handed_out as f64 / bounds.records_max.max(1) as f64).min(1.0));
    }
    let (first, last) = bounds.extent.first.zip(bounds.extent.last)?;
    let whole = (last.0 as f64 - first.0 as f64).max(1.0);
    let done = position.timestamp.map_or(0.0, |timestamp| timestamp.0 as f64 - first.0 as f64);
    Some((done / whole).clamp(0.0, 1.0))
}

/// The time until the last record, at this speed.
fn time_left(position: &ReplayPosition, bounds: &ReplayBounds) -> Option<Duration> {
    let factor = speed_factor(position.speed).filter(|_| !bounds.is_counted)?;
    let (timestamp, last) = position.timestamp.zip(bounds.extent.last)?;
    let recorded_ms = (last.0 as f64 - timestamp.0 as f64).max(0.0);
    Duration::try_from_secs_f64((recorded_ms / factor / 1000.0).ceil()).ok()
}

#[cfg(test)]
mod tests {
    use quire_client::Speed;

    use super::*;

    const MINUTE_MS: i64 = 60_000;

    fn bounds() -> ReplayBounds {
        let extent =
            Extent { records_max: 908, first: Some(Timestamp(0)), last: Some(Timestamp(100 * MINUTE_MS)) };
        ReplayBounds { extent, records_max: 908, is_counted: false, has_max_gap: false }
    }

    fn position(minutes: i64) -> ReplayPosition {
        ReplayPosition {
            timestamp: Some(Timestamp(minutes * MINUTE_MS + 777)),
            handed_out: 412,
            read: 500,
            speed: Speed::Times(60.0),
            is_paused: false,
        }
    }

    #[test]
    fn status_shows_time_speed_and_remainder() {
        assert_eq!(
            status_line(&position(58), &bounds()),
            "▶ 1970-01-01T00:58:00Z   60×   412 records   58 %   42 s left"
        );
        let paused = ReplayPosition { is_paused: true, speed: Speed::FlatOut, ..position(100) };
        assert_eq!(
            status_line(&paused, &bounds()),
            "⏸ 1970-01-01T01:40:00Z   flat out   412 records   100 %   paused"
        );
        let gap = ReplayBounds { has_max_gap: true, ..bounds() };
        assert!(status_line(&position(58), &gap).ends_with("at most 42 s left"));
        let counted = ReplayBounds { is_counted: true, records_max: 824, ..bounds() };
        assert_eq!(
            status_line(&position(3), &counted),
            "▶ 1970-01-01T00:03:00Z   60×   412 of 824 records   50 %"
        );
    }

    #[test]
    fn unknown_figures_are_omitted() {
        assert_eq!(log_line(&position(58), &bounds()), "at 1970-01-01T00:58:00Z: 412 of at most 908 records");
        let unknown = Extent { records_max: 908, first: None, last: None };
        let nothing = ReplayPosition { timestamp: None, handed_out: 0, ..position(0) };
        assert_eq!(
            status_line(&nothing, &ReplayBounds { extent: unknown, ..bounds() }),
            "▶ the beginning   60×   0 records"
        );
    }
}

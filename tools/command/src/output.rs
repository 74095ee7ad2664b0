//! Writes data to stdout and messages to stderr, and formats numbers and tables.

use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub use quire_protocol::advice::{shell_option, shell_quote};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;

pub use crate::cluster_flags::{advise, with_cluster_flags};
use crate::failure::Failure;
use crate::printable;

const CLOSED_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Colours text, only on a terminal and unless `NO_COLOR` is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Palette {
    coloured: bool,
}

impl Palette {
    /// Never coloured.
    pub const PLAIN: Palette = Palette { coloured: false };

    /// Returns the palette for stdout.
    pub fn stdout() -> Palette {
        Palette { coloured: wants_colour(io::stdout().is_terminal()) }
    }

    /// Returns the palette for stderr.
    pub fn stderr() -> Palette {
        Palette { coloured: wants_colour(io::stderr().is_terminal()) }
    }

    /// Styles emphasized text.
    pub fn bold<'a>(self, text: &'a str) -> Cow<'a, str> {
        self.paint("1", text)
    }

    /// Styles secondary text.
    pub fn dim<'a>(self, text: &'a str) -> Cow<'a, str> {
        self.paint("2", text)
    }

    /// Styles a success, in green.
    pub fn good<'a>(self, text: &'a str) -> Cow<'a, str> {
        self.paint("32", text)
    }

    /// Styles a warning, in yellow.
    pub fn warning<'a>(self, text: &'a str) -> Cow<'a, str> {
        self.paint("33", text)
    }

    /// Styles an error, in red.
    pub fn bad<'a>(self, text: &'a str) -> Cow<'a, str> {
        self.paint("1;31", text)
    }

    fn paint<'a>(self, code: &str, text: &'a str) -> Cow<'a, str> {
        if self.coloured { Cow::Owned(format!("\x1b[{code}m{text}\x1b[0m")) } else { Cow::Borrowed(text) }
    }
}

fn wants_colour(is_terminal: bool) -> bool {
    let refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    is_terminal && !refused && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

static IS_VERBOSE: AtomicBool = AtomicBool::new(false);

/// Sets whether tables show their extra columns (`-v`).
pub fn set_verbose(is_verbose: bool) {
    IS_VERBOSE.store(is_verbose, Ordering::Relaxed);
}

/// Returns the value of [`set_verbose`].
pub fn is_verbose() -> bool {
    IS_VERBOSE.load(Ordering::Relaxed)
}

/// Writes text to standard output.
///
/// # Errors
/// If the pipe is closed or the write fails.
pub fn print(text: &str) -> Result<(), Failure> {
    let text = ascii_fallback(text, locale_has_unicode());
    if io::stdout().is_terminal() {
        print_unescaped(&printable::escape_text(&text))
    } else {
        print_unescaped(&text)
    }
}

fn print_unescaped(text: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    Ok(out.flush()?)
}

/// Writes one object as one line of JSON to standard output.
///
/// # Errors
/// As [`print()`].
pub fn print_json(object: &impl Serialize) -> Result<(), Failure> {
    let mut line = serde_json::to_string(object)
        .map_err(|error| Failure::failed(format!("an answer could not be written as JSON: {error}")))?;
    line.push('\n');
    print_unescaped(&if io::stdout().is_terminal() { printable::escape_json(&line) } else { line })
}

/// Checks, without writing, whether the reader of stdout has exited.
pub fn is_stdout_closed() -> bool {
    let stdout = io::stdout();
    // macOS reports a closed pipe only if an event is requested, and `NVAL` for open devices that it cannot poll.
    let mut watched = [PollFd::new(&stdout, PollFlags::OUT)];
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    let gone = PollFlags::ERR | PollFlags::HUP;
    poll(&mut watched, Some(&at_once)).is_ok() && watched[0].revents().intersects(gone)
}

/// Waits until the reader of stdout has exited.
pub async fn stdout_closed() {
    while !is_stdout_closed() {
        tokio::time::sleep(CLOSED_POLL_INTERVAL).await;
    }
}

/// Writes one line to stderr, ignoring errors.
pub fn note(line: &str) {
    let line = ascii_fallback(line, locale_has_unicode());
    let _ =
        quire_base::log_queue::Stderr.write_all(format!("{}\n", printable::escape_text(&line)).as_bytes());
}

/// Whether the locale allows non-ASCII symbols: it is neither `C` nor `POSIX`.
pub fn locale_has_unicode() -> bool {
    let variables = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter();
    let language = variables.filter_map(std::env::var_os).find(|value| !value.is_empty());
    language.is_none_or(|language| language != "C" && language != "POSIX")
}

/// Replaces Quire's own symbols with ASCII if needed. Other characters are kept.
fn ascii_fallback(text: &str, has_symbols: bool) -> Cow<'_, str> {
    if has_symbols || text.is_ascii() {
        return Cow::Borrowed(text);
    }
    let mut plain = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '━' | '╸' | '─' => plain.push('='),
            '✓' => plain.push_str("ok"),
            '✗' | '×' => plain.push('x'),
            '→' => plain.push_str("->"),
            '←' => plain.push_str("<-"),
            '…' => plain.push_str("..."),
            '·' | '–' => plain.push('-'),
            '±' => plain.push_str("+/-"),
            '≈' => plain.push('~'),
            '÷' => plain.push('/'),
            'µ' => plain.push('u'),
            other => plain.push(other),
        }
    }
    Cow::Owned(plain)
}

/// Returns the terminal's width, if stdout is a terminal.
pub fn line_width() -> Option<usize> {
    let stdout = io::stdout();
    let size = stdout.is_terminal().then(|| rustix::termios::tcgetwinsize(&stdout).ok())??;
    Some(usize::from(size.ws_col)).filter(|columns| *columns > 0)
}

/// Prints a failure to stderr.
pub fn print_failure(failure: &Failure) {
    if let Some(rest) = failure.to_string().strip_prefix("error:") {
        note(&format!("{}{rest}", Palette::stderr().bad("error:")));
    }
}

/// Formats 11045 as `11,045`.
pub fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Like [`thousands`], for signed numbers.
pub fn thousands_signed(number: i64) -> String {
    let sign = if number < 0 { "-" } else { "" };
    format!("{sign}{}", thousands(number.unsigned_abs()))
}

/// Formats a size: `8.1 MiB`.
pub fn bytes(count: u64) -> String {
    bytesize::ByteSize::b(count).display().iec().to_string()
}

/// Formats a list as `1,2,3`, or `-` if it is empty.
pub fn list<T: ToString>(items: &[T]) -> String {
    if items.is_empty() {
        return "-".to_owned();
    }
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Formats a count with its noun: `1 record`, `2 records`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", thousands(count), if count == 1 { "" } else { "s" })
}

/// Escapes control characters, so that a name fits on one line.
pub fn one_line(name: &str) -> String {
    let escaped = |c: char| match c.is_control() {
        true => c.escape_default().to_string(),
        false => c.to_string(),
    };
    name.chars().map(escaped).collect()
}

/// The alignment of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Align {
    /// For text.
    Left,
    /// For numbers.
    Right,
}

/// A text table: columns two spaces apart, indented by one space, without trailing spaces.
#[derive(Debug, Clone)]
pub struct Table {
    columns: Vec<(&'static str, Align)>,
    rows: Vec<Vec<String>>,
    /// Columns to drop, in this order, if the terminal is too narrow.
    optional: &'static [&'static str],
}

impl Table {
    /// Creates an empty table.
    pub fn new(columns: &[(&'static str, Align)]) -> Table {
        Table { columns: columns.to_vec(), rows: Vec::new(), optional: &[] }
    }

    /// Removes a column.
    #[must_use]
    pub fn without_column(mut self, column: &str) -> Table {
        if let Some(at) = self.columns.iter().position(|(heading, _)| *heading == column) {
            self.columns.remove(at);
            self.rows.iter_mut().filter(|row| at < row.len()).for_each(|row| _ = row.remove(at));
        }
        self
    }

    /// Sets the columns to drop, in this order, if the terminal is too narrow.
    #[must_use]
    pub fn optional_columns(mut self, columns: &'static [&'static str]) -> Table {
        self.optional = columns;
        self
    }

    /// Adds a row. Extra cells are remarks, printed unchanged after the last column.
    pub fn row(&mut self, mut cells: Vec<String>) {
        cells.iter_mut().take(self.columns.len()).for_each(|cell| *cell = printable::escape_cell(cell));
        self.rows.push(cells);
    }

    /// Renders the headings and rows.
    pub fn render(&self, palette: Palette) -> String {
        match line_width() {
            Some(width) if !self.optional.is_empty() => self.fit_to_width(width).render_all(palette),
            _ => self.render_all(palette),
        }
    }

    /// Drops optional columns until the table fits in `line` characters.
    fn fit_to_width(&self, line: usize) -> Table {
        let mut table = self.clone();
        for optional in self.optional {
            let width: usize =
                (0..table.columns.len()).map(|at| table.width(at, table.columns[at].0) + 2).sum();
            if width <= line + 1 {
                break;
            }
            table = table.without_column(optional);
        }
        table
    }

    fn render_all(&self, palette: Palette) -> String {
        let widths: Vec<usize> =
            self.columns.iter().enumerate().map(|(index, column)| self.width(index, column.0)).collect();
        let headings: Vec<String> = self.columns.iter().map(|(heading, _)| (*heading).to_owned()).collect();
        let mut text = palette.dim(&self.format_line(&headings, &widths)).into_owned();
        text.push('\n');
        for row in &self.rows {
            text.push_str(&self.format_line(row, &widths));
            text.push('\n');
        }
        text
    }

    fn width(&self, column: usize, heading: &str) -> usize {
        let cells = self.rows.iter().filter_map(|row| row.get(column)).map(|cell| printable::width(cell));
        cells.max().unwrap_or(0).max(printable::width(heading))
    }

    fn format_line(&self, cells: &[String], widths: &[usize]) -> String {
        let mut line = String::new();
        for (index, cell) in cells.iter().enumerate() {
            line.push_str(if index == 0 { " " } else { "  " });
            let width = widths.get(index).copied().unwrap_or(0);
            let padding = " ".repeat(width.saturating_sub(printable::width(cell)));
            match self.columns.get(index).map(|column| column.1) {
                Some(Align::Right) => line.push_str(&format!("{padding}{cell}")),
                _ => line.push_str(&format!("{cell}{padding}")),
            }
        }
        line.truncate(line.trim_end().len());
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn columns_line_up_and_no_line_trails_spaces() {
        let mut table = Table::new(&[("PART", Align::Right), ("ISR", Align::Left), ("SIZE", Align::Right)]);
        table.row(vec!["0".into(), "1,2,3".into(), "8.1 MiB".into()]);
        table.row(vec!["12".into(), "3".into(), "-".into(), "! offline".into()]);
        assert_eq!(
            table.render(Palette::PLAIN),
            " PART  ISR       SIZE\n    0  1,2,3  8.1 MiB\n   12  3            -  ! offline\n"
        );
    }

    #[test]
    fn wide_characters_marks_colours_and_escapes_keep_columns_aligned() {
        let mut table = Table::new(&[("NAME", Align::Left), ("N", Align::Right)]);
        let palette = Palette { coloured: true };
        for name in ["請求書", "e\u{301}", "🚀", "a\nb", &palette.bad("x")] {
            table.row(vec![name.into(), "1".into()]);
        }
        assert_eq!(
            table.render(Palette::PLAIN),
            " NAME    N\n 請求書  1\n e\u{301}       1\n 🚀      1\n a\\nb    1\n \x1b[1;31mx\x1b[0m       1\n"
        );
        for paint in [Palette::bold, Palette::dim, Palette::good, Palette::warning, Palette::bad] {
            assert_eq!(printable::escape_text(&paint(palette, "x")), paint(palette, "x"));
        }
    }

    #[test]
    fn a_narrow_terminal_gets_fewer_columns() {
        let columns = [("TOPIC", Align::Left), ("PARTITIONS", Align::Right), ("REPLICAS", Align::Right)];
        let mut table = Table::new(&columns).optional_columns(&["REPLICAS", "PARTITIONS"]);
        table.row(vec!["flights".into(), "8".into(), "3".into(), "! remark".into()]);
        let headings = |width| {
            let text = table.fit_to_width(width).render_all(Palette::PLAIN);
            text.lines().next().map(str::to_owned).expect("headings")
        };
        assert_eq!(headings(30), " TOPIC    PARTITIONS  REPLICAS");
        assert_eq!(headings(29), " TOPIC    PARTITIONS");
        assert_eq!(headings(5), " TOPIC");
        assert!(table.fit_to_width(5).render_all(Palette::PLAIN).contains(" flights  ! remark"));
    }

    #[test]
    fn symbols_are_ascii_in_c_locale() {
        assert_eq!(ascii_fallback("done ✓ → a…", false), "done ok -> a...");
        assert_eq!(ascii_fallback("grün ✓", false), "grün ok", "names stay");
        assert_eq!(ascii_fallback("✓", true), "✓");
    }

    #[test]
    fn numbers_are_grouped_and_sizes_have_units() {
        assert_eq!(thousands(0), "0");
        assert_eq!(thousands(328_521), "328,521");
        assert_eq!(thousands_signed(-1234), "-1,234");
        assert_eq!(bytes(8_493_466), "8.1 MiB");
        assert_eq!(bytes(512), "512 B");
        assert_eq!(counted(1, "record"), "1 record");
        assert_eq!(counted(2000, "record"), "2,000 records");
    }

    #[test]
    fn names_break_no_line() {
        assert_eq!(one_line("two\nlines\tä"), "two\\nlines\\tä");
    }

    #[test]
    fn plain_palette_adds_no_colour() {
        assert_eq!(Palette::PLAIN.bad("x"), "x");
        assert_eq!(Palette { coloured: true }.bad("x"), "\x1b[1;31mx\x1b[0m");
    }

    proptest! {
        #[test]
        fn grouping_changes_no_digit(number in any::<u64>()) {
            prop_assert_eq!(thousands(number).replace(',', ""), number.to_string());
        }
    }
}

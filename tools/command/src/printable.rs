//! Escapes control characters in untrusted text, so it cannot set a terminal's cursor, title or clipboard.

use std::io::{self, Write};

pub use quire_protocol::advice::is_invisible;
use unicode_width::UnicodeWidthStr;

/// The sequences that `output::Palette` writes.
const COLOUR_CODES: [&str; 6] = ["\x1b[0m", "\x1b[1m", "\x1b[2m", "\x1b[32m", "\x1b[33m", "\x1b[1;31m"];

/// Line feeds and tabs are safe.
fn is_unsafe(c: char) -> bool {
    c.is_control() && c != '\n' && c != '\t'
}

/// Writes a key, value or header. Bytes that are not UTF-8 become `\xff`.
pub fn write_bytes(bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
    for chunk in bytes.utf8_chunks() {
        out.write_all(escape_where(chunk.valid(), is_unsafe).as_bytes())?;
        write!(out, "{}", chunk.invalid().escape_ascii())?;
    }
    Ok(())
}

/// Escapes DEL and the C1 controls in JSON. Serializers leave them unescaped, and they occur only in strings.
pub fn escape_json(json: &str) -> String {
    let mut safe = String::with_capacity(json.len());
    for c in json.chars() {
        match is_unsafe(c) {
            true => safe.push_str(&format!("\\u{:04x}", u32::from(c))),
            false => safe.push(c),
        }
    }
    safe
}

/// Escapes multi-line text, keeping the palette's colours.
pub fn escape_text(text: &str) -> String {
    split_at_colours(text).map(|(run, colour)| escape_where(run, is_unsafe) + colour).collect()
}

/// Escapes a table cell to one line, keeping the palette's colours.
pub fn escape_cell(text: &str) -> String {
    split_at_colours(text).map(|(run, colour)| escape_where(run, char::is_control) + colour).collect()
}

/// Returns the display width: two for a wide character, zero for a combining mark or a colour.
pub fn width(cell: &str) -> usize {
    split_at_colours(cell).map(|(run, _)| run.width()).sum()
}

fn escape_where(text: &str, needs_escape: fn(char) -> bool) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match needs_escape(c) {
            true => safe.extend(c.escape_default()),
            false => safe.push(c),
        }
    }
    safe
}

/// Splits text into runs, each with the colour sequence that follows it, if any.
fn split_at_colours(mut rest: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::from_fn(move || {
        let text = Some(rest).filter(|rest| !rest.is_empty())?;
        let colour_at = |at: usize| COLOUR_CODES.into_iter().find(|colour| text[at..].starts_with(colour));
        let found = text.match_indices('\x1b').find_map(|(at, _)| Some((at, colour_at(at)?)));
        let (at, colour) = found.unwrap_or((text.len(), ""));
        rest = &text[at + colour.len()..];
        Some((&text[..at], colour))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_escapes_control_characters_and_invalid_utf8() {
        let mut out = Vec::new();
        write_bytes(b"\x1b[1m\xc3\xa4\t\r\n\x07\xc2\x9b\x9b\xff", &mut out).expect("memory takes it");
        assert_eq!(str::from_utf8(&out), Ok("\\u{1b}[1mä\t\\r\n\\u{7}\\u{9b}\\x9b\\xff"));
    }

    #[test]
    fn a_page_keeps_only_the_palettes_sequences() {
        assert_eq!(escape_text("\x1b[1ma\x1b[2J\x1b[0m\nb\x1b"), "\x1b[1ma\\u{1b}[2J\x1b[0m\nb\\u{1b}");
        assert_eq!(escape_cell("a\nb\t"), "a\\nb\\t");
    }

    #[test]
    fn json_keeps_its_meaning() {
        let safe = escape_json("\"a\u{9b}\u{7f}\"\n");
        assert_eq!(safe, "\"a\\u009b\\u007f\"\n");
        assert_eq!(serde_json::from_str::<String>(&safe).expect("JSON"), "a\u{9b}\u{7f}");
    }
}

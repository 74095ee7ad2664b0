//! Renders users' text so that it stays text.
//!
//! maud escapes markup. This module also makes control characters, direction overrides and invalid UTF-8 visible, and keeps
//! right-to-left text from reordering its surroundings.

use maud::{Html, Output, ToHtml, html};
use quire_protocol::advice::is_invisible;

/// Renders a name or a sentence that may contain users' text.
pub fn text(text: &str) -> Html {
    line(text.as_bytes(), usize::MAX)
}

/// Renders at most `chars_max` characters on one line, followed by an ellipsis if there are more.
pub fn line(bytes: &[u8], chars_max: usize) -> Html {
    html! { bdi { (escape(bytes, chars_max, is_invisible)) } }
}

/// Like [`line()`], but keeps line feeds and tabs. The caller puts the result into `pre`.
pub fn lines(bytes: &[u8], chars_max: usize) -> Html {
    escape(bytes, chars_max, |c| is_invisible(c) && c != '\n' && c != '\t')
}

fn escape(bytes: &[u8], chars_max: usize, needs_escape: fn(char) -> bool) -> Html {
    Escaped { bytes, chars_max, needs_escape }.to_html()
}

struct Escaped<'a> {
    bytes: &'a [u8],
    chars_max: usize,
    needs_escape: fn(char) -> bool,
}

impl ToHtml for Escaped<'_> {
    fn append_html_to(&self, output: &mut Output) {
        // A character has at most four bytes, so the cost does not grow with the value.
        let bytes = &self.bytes[..self.bytes.len().min(self.chars_max.saturating_add(1).saturating_mul(4))];
        let mut items = bytes.utf8_chunks().flat_map(|chunk| {
            chunk.valid().chars().map(Ok).chain(chunk.invalid().iter().map(|byte| Err(*byte)))
        });

        let mut is_in_escape = false;
        for item in items.by_ref().take(self.chars_max) {
            let is_escape = item.map_or(true, self.needs_escape);
            if is_escape != std::mem::replace(&mut is_in_escape, is_escape) {
                output.push_already_escaped(if is_escape { "<span class=\"escape\">" } else { "</span>" });
            }
            match item {
                Ok(c) if is_escape => output.push(maud::display(c.escape_default())),
                Ok(c) => output.push(&*c.encode_utf8(&mut [0; 4])),
                Err(byte) => output.push(format_args!("\\x{byte:02x}")),
            }
        }

        if is_in_escape {
            output.push_already_escaped("</span>");
        }
        if items.next().is_some() {
            output.push("…");
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn markup_controls_and_invalid_bytes_are_shown_as_text() {
        assert_eq!(
            line(b"<b>\xe2\x80\xae\n\xff\xc3\xa4", 9).into_string(),
            "<bdi>&lt;b&gt;<span class=\"escape\">\\u{202e}\\n\\xff</span>ä</bdi>"
        );
        assert_eq!(lines(b"a\n\tb\r", 9).into_string(), "a\n\tb<span class=\"escape\">\\r</span>");
    }

    #[test]
    fn long_text_is_cut_between_characters() {
        assert_eq!(lines("😀😀😀😀".as_bytes(), 2).into_string(), "😀😀…");
        assert_eq!(lines("😀😀".as_bytes(), 2).into_string(), "😀😀");
    }

    proptest! {
        #[test]
        fn no_input_adds_markup_or_invisible_characters(text in any::<String>(), bytes in any::<Vec<u8>>()) {
            let html = line(&[text.as_bytes(), &bytes].concat(), 80).into_string();
            let own_tags = ["<bdi>", "</bdi>", "<span class=\"escape\">", "</span>"];
            let content = own_tags.iter().fold(html, |html, tag| html.replace(tag, ""));
            prop_assert!(!content.contains(|c| is_invisible(c) || "<>\"".contains(c)), "{content:?}");
        }
    }
}

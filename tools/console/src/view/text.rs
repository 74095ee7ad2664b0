//! Renders users' text so that it stays text.
//!
//! maud escapes markup. This module also makes control characters, direction overrides and invalid UTF-8 visible, and keeps
//! right-to-left text from reordering its surroundings.

use maud::{Markup, PreEscaped, Render, html};
pub use quire_command::printable::is_invisible;

/// Renders a name or a sentence that may contain users' text.
pub fn text(text: &str) -> Markup {
    line(text.as_bytes(), usize::MAX)
}

/// Renders at most `chars_max` characters on one line, followed by an ellipsis if there are more.
pub fn line(bytes: &[u8], chars_max: usize) -> Markup {
    html! { bdi { (escape(bytes, chars_max, is_invisible)) } }
}

/// Like [`line`], but keeps line feeds and tabs. The caller puts the result into `pre`.
pub fn lines(bytes: &[u8], chars_max: usize) -> Markup {
    escape(bytes, chars_max, |c| is_invisible(c) && c != '\n' && c != '\t')
}

fn escape(bytes: &[u8], chars_max: usize, needs_escape: fn(char) -> bool) -> Markup {
    // A character has at most four bytes, so the cost does not grow with the value.
    let bytes = &bytes[..bytes.len().min(chars_max.saturating_add(1).saturating_mul(4))];
    let mut items = bytes
        .utf8_chunks()
        .flat_map(|chunk| chunk.valid().chars().map(Ok).chain(chunk.invalid().iter().map(|byte| Err(*byte))));
    let (mut html, mut is_in_escape) = (String::new(), false);
    for item in items.by_ref().take(chars_max) {
        let is_escape = item.map_or(true, needs_escape);
        if is_escape != std::mem::replace(&mut is_in_escape, is_escape) {
            html.push_str(if is_escape { "<span class=\"escape\">" } else { "</span>" });
        }
        match item {
            Ok(c) if is_escape => html.extend(c.escape_default()),
            Ok(c) => c.encode_utf8(&mut [0; 4]).render_to(&mut html),
            Err(byte) => html.push_str(&format!("\\x{byte:02x}")),
        }
    }
    html.extend(is_in_escape.then_some("</span>"));
    html.extend(items.next().map(|_| '…'));
    PreEscaped(html)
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

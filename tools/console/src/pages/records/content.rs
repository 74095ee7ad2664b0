//! Renders a key or a value as JSON, text or a hex dump.

use maud::{Html, html};
use serde::de::IgnoredAny;

use crate::view;

const TEXT_BYTES_MAX: usize = 64 * 1024;
const HEX_BYTES_MAX: usize = 4 * 1024;
/// Deeper levels are not indented further, so the output grows only linearly with the input.
const INDENT_LEVELS_MAX: usize = 24;

/// The rendered start of a key or value.
pub struct Content {
    pub format: &'static str,
    pub shown_bytes: usize,
    pub html: Html,
}

impl Content {
    /// Chooses the format by the part that is shown, so the cost does not grow with the value.
    pub fn new(bytes: &[u8]) -> Content {
        let Some(text) = start_as_text(bytes) else {
            let shown = &bytes[..bytes.len().min(HEX_BYTES_MAX)];
            let html = html! { pre.hex tabindex="0" { (hex_dump(shown)) } };
            return Content { format: "binary", shown_bytes: shown.len(), html };
        };
        // Ignoring a value does not recurse, and accepts numbers of any size.
        let is_json = text.trim_start().starts_with(['{', '['])
            && serde_json::from_str::<IgnoredAny>(text)
                .map_or_else(|error| error.is_eof() && text.len() < bytes.len(), |_| true);
        let (format, html) = if is_json {
            ("JSON", indent_json(text))
        } else {
            ("text", view::lines(text.as_bytes(), usize::MAX))
        };
        // Browsers drop a line feed directly after `<pre>`, but not after `<code>`.
        Content { format, shown_bytes: text.len(), html: html! { pre { code { (html) } } } }
    }
}

/// Returns the start of `bytes` if it is UTF-8 and at most a quarter of it is control characters other than white space.
fn start_as_text(bytes: &[u8]) -> Option<&str> {
    let start = &bytes[..bytes.len().min(TEXT_BYTES_MAX)];
    let text = match str::from_utf8(start) {
        Err(error) if error.error_len().is_none() && start.len() < bytes.len() => {
            str::from_utf8(&start[..error.valid_up_to()])
        }
        text => text,
    };
    let controls = start.iter().filter(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace()).count();
    text.ok().filter(|text| controls * 4 <= text.len())
}

/// Changes only the white space between tokens, and the escapes of visible characters. `json` is valid, but its end may be cut off.
fn indent_json(json: &str) -> Html {
    let mut rest = json;
    let tokens: Vec<_> = std::iter::from_fn(|| take_token(&mut rest)).collect();
    let (mut depth, mut parts) = (0_usize, Vec::new());
    for (index, &token) in tokens.iter().enumerate() {
        let previous = index.checked_sub(1).map_or("", |index| tokens[index]);
        let (has_opened, closes) = (matches!(previous, "{" | "["), matches!(token, "}" | "]"));
        depth = (depth + usize::from(has_opened)).saturating_sub(usize::from(closes));
        let space = match previous {
            _ if previous == "," || has_opened != closes => {
                format!("\n{}", "  ".repeat(depth.min(INDENT_LEVELS_MAX)))
            }
            ":" => " ".to_owned(),
            _ => String::new(),
        };
        let class = match token.as_bytes()[0] {
            b'{' | b'}' | b'[' | b']' | b',' | b':' => None,
            b'"' if tokens.get(index + 1) == Some(&":") => Some("json-key"),
            b'"' => Some("json-string"),
            _ => Some("json-literal"),
        };
        parts.push((space, class, token));
    }
    html! {
        @for (space, class, token) in parts {
            (space)
            @if let Some(class) = class { span class=(class) { (view::text(&decode_escapes(token))) } } @else { (token) }
        }
    }
}

/// Decodes the `\u` escapes of visible characters. Quotes and backslashes stay escaped, so the string remains valid.
fn decode_escapes(mut token: &str) -> String {
    let is_visible = |c: &char| !(view::is_invisible(*c) || c.is_whitespace() || matches!(c, '"' | '\\'));
    let mut decoded = String::new();
    while let Some(start) = token.find('\\') {
        decoded.push_str(&token[..start]);
        token = &token[start..];
        let unit = |at: usize| u16::from_str_radix(token.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok();
        let character = char::decode_utf16([0, 6].into_iter().map_while(unit)).next().and_then(Result::ok);
        let length = if let Some(character) = character.filter(is_visible) {
            decoded.push(character);
            6 * character.len_utf16()
        } else {
            let kept = if token.starts_with(r"\\") { 2 } else { 1 };
            decoded.push_str(&token[..kept]);
            kept
        };
        token = &token[length..];
    }
    decoded + token
}

fn take_token<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let text = rest.trim_ascii_start();
    let is_punctuation = |byte: u8| b"{}[],:".contains(&byte);
    let mut is_escaped = false;
    let length = match *text.as_bytes().first()? {
        b'"' => {
            let is_closing_quote = |byte| {
                let closes = byte == b'"' && !is_escaped;
                is_escaped = byte == b'\\' && !is_escaped;
                closes
            };
            text.bytes().skip(1).position(is_closing_quote).map(|index| index + 2)
        }
        byte if is_punctuation(byte) => Some(1),
        _ => text.bytes().position(|byte| is_punctuation(byte) || byte.is_ascii_whitespace()),
    };
    let token;
    (token, *rest) = text.split_at(length.unwrap_or(text.len()));
    Some(token)
}

fn hex_dump(bytes: &[u8]) -> Html {
    let printable =
        |byte: &u8| if byte.is_ascii_graphic() || *byte == b' ' { char::from(*byte) } else { '.' };
    html! {
        @for (index, line) in bytes.chunks(16).enumerate() {
            span.muted { (format!("{:04x}  ", index * 16)) }
            (format!("{:49}", line.iter().map(|byte| format!("{byte:02x} ")).collect::<String>()))
            span.muted { (line.iter().map(printable).collect::<String>()) } "\n"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the format and the text that a browser would show.
    fn shown(bytes: &[u8]) -> (&'static str, String) {
        let content = Content::new(bytes);
        let text: String = content
            .html
            .clone()
            .into_string()
            .split('<')
            .filter_map(|part| Some(part.split_once('>')?.1))
            .collect();
        (content.format, text.replace("&quot;", "\""))
    }

    #[test]
    fn json_keeps_its_numbers_and_duplicate_keys() {
        let json = br#" {"b":1.10, "a":[1e999,12345678901234567890123,{ },[]],"b":"\u0041\\\",{\\"}"#;
        let expected = "{\n  \"b\": 1.10,\n  \"a\": [\n    1e999,\n    12345678901234567890123,\n    {},\n    []\n  ],\n  \
                        \"b\": \"A\\\\\\\",{\\\\\"\n}";
        assert_eq!(shown(json), ("JSON", expected.to_owned()));
    }

    #[test]
    fn only_the_escapes_of_visible_characters_are_decoded() {
        assert_eq!(decode_escapes(r#""caf\u00e9 \ud83d\ude00\u0041""#), "\"café 😀A\"");
        let kept = r#""\u202e\u0000\u00a0\n\u0022\u005c\\u0041\ud83d \ude00\u00"#;
        assert_eq!(decode_escapes(kept), kept);
    }

    #[test]
    fn deep_and_long_values_give_bounded_output() {
        let deep = Content::new(&[b"[".repeat(2_000_000), b"]".repeat(2_000_000)].concat());
        assert_eq!((deep.format, deep.shown_bytes), ("JSON", TEXT_BYTES_MAX));
        assert!(deep.html.into_string().len() < 60 * TEXT_BYTES_MAX);
        let cut_in_a_character = Content::new("€".repeat(100_000).as_bytes());
        assert_eq!((cut_in_a_character.format, cut_in_a_character.shown_bytes), ("text", TEXT_BYTES_MAX - 1));
    }

    #[test]
    fn other_values_are_text_or_a_hex_dump() {
        assert_eq!(shown(b"{\"a\": 1"), ("text", "{\"a\": 1".to_owned()));
        assert_eq!(shown(b"A\xff"), ("binary", format!("0000  41 ff{}A.\n", " ".repeat(44))));
        assert_eq!(shown(b"\0\0\0\x05").0, "binary");
    }
}

//! The fields of a profile's text, each with its line.
//!
//! Errors name the line and never quote it, because it may be part of a key.

use std::collections::BTreeMap;

use toml::de::DeTable;

const FIELD_NAMES: [&str; 6] = ["address", "server_name", "transport", "authority", "certificate", "key"];

pub(super) struct Field {
    pub line: usize,
    pub value: String,
}

/// Returns the fields by name, or what is wrong with the text.
pub(super) fn parse_fields(text: &str) -> Result<BTreeMap<&'static str, Field>, String> {
    let table = DeTable::parse(text).map_err(|error| syntax_error(text, &error))?;
    let mut fields = BTreeMap::new();
    for (key, value) in table.get_ref() {
        let line = line_at(text, key.span().start);
        let key: &str = key.get_ref();
        let Some(name) = FIELD_NAMES.into_iter().find(|name| *name == key) else {
            let is_word =
                key.len() <= 20 && key.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'_' | b'-'));
            let shown = if is_word { format!(" \"{key}\"") } else { String::new() };
            let known = FIELD_NAMES.join(", ");
            return Err(format!("line {line}: unknown field{shown}; a profile has {known}"));
        };
        let value =
            value.get_ref().as_str().ok_or_else(|| format!("line {line}: {name} must be text in quotes"))?;
        fields.insert(name, Field { line, value: value.to_owned() });
    }
    Ok(fields)
}

fn syntax_error(text: &str, error: &toml::de::Error) -> String {
    if text.trim_start().starts_with('{') {
        return "line 1: the file is JSON, and a profile is TOML: address = \"quire://HOST:PORT\"".into();
    }
    if text.trim_start().starts_with("-----BEGIN") {
        return "line 1: the file is PEM, and a profile is TOML: address = \"quire://HOST:PORT\"".into();
    }
    if let Some(line) = unclosed_quote_line(text) {
        return format!(
            "line {line}: a quote is not closed; text of several lines needs \"\"\" at both ends"
        );
    }
    // The message of a syntax error says what was expected, and not what was found.
    format!("line {}: {}", line_at(text, error.span().map_or(0, |span| span.start)), error.message())
}

/// The line of the first field whose quote is still open where the next field begins. The parser fails only later.
fn unclosed_quote_line(text: &str) -> Option<usize> {
    let value_of = |line: &str| {
        let (name, value) = line.split_once('=')?;
        FIELD_NAMES.contains(&name.trim()).then(|| value.trim_start().to_owned())
    };
    let lines: Vec<_> = text.lines().collect();
    lines.iter().enumerate().find_map(|(at, line)| {
        let value = value_of(line)?;
        let quote = ["\"\"\"", "'''", "\"", "'"].into_iter().find(|quote| value.starts_with(quote))?;
        let mut below = lines[at + 1..].iter().take_while(|line| quote.len() > 1 && value_of(line).is_none());
        let is_closed = value[quote.len()..].contains(quote) || below.any(|line| line.contains(quote));
        (!is_closed).then_some(at + 1)
    })
}

fn line_at(text: &str, position: usize) -> usize {
    text.bytes().take(position).filter(|byte| *byte == b'\n').count() + 1
}

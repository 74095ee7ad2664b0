//! Parses a Kafka client's properties file as the tool that it was written for does.
//!
//! In Java's syntax (`Properties.load`) a backslash begins an escape or continues the line. librdkafka has no file format, and its tools
//! follow kcat, where a backslash is part of the value. A file is kcat's if kcat accepts its lines, and if its names say so.

use quire_protocol::text;

/// Only librdkafka has names with these beginnings.
const LIBRDKAFKA_NAMES: [&str; 7] = [
    "sasl.username",
    "sasl.password",
    "sasl.mechanisms",
    "ssl.ca.",
    "ssl.certificate.",
    "ssl.key.location",
    "ssl.key.pem",
];
/// Only Java's client has names with these beginnings.
const JAVA_NAMES: [&str; 2] = ["sasl.jaas.config", "ssl.truststore."];
const JAVA_BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// The names and values of a file, in its order.
pub(super) struct Properties(Vec<(String, String)>);

impl Properties {
    /// No error quotes the file.
    pub(super) fn parse(bytes: &[u8]) -> Result<Properties, String> {
        let text = match text::decode(bytes) {
            Ok(text) => text,
            Err(error) if bytes.contains(&0) => return Err(format!("it {error}")),
            // Java writes Latin-1.
            Err(_) => bytes.iter().copied().map(char::from).collect(),
        };
        match Properties::of_kcat(&text) {
            Some(kcat) if kcat.has_any(&LIBRDKAFKA_NAMES) && !kcat.has_any(&JAVA_NAMES) => Ok(kcat),
            _ => Properties::of_java(&text),
        }
    }

    /// Returns the last value that one of these names was given, unless it is empty. Both clients trim their values.
    pub(super) fn value(&self, names: &[&str]) -> Option<&str> {
        let (_, value) = self.0.iter().rfind(|(name, _)| names.contains(&name.as_str()))?;
        Some(value.trim_ascii()).filter(|value| !value.is_empty())
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    fn has_any(&self, beginnings: &[&str]) -> bool {
        self.entries().any(|(name, _)| beginnings.iter().any(|beginning| name.starts_with(beginning)))
    }

    /// Returns `None` if kcat would refuse a line.
    fn of_kcat(text: &str) -> Option<Properties> {
        let lines =
            text.lines().map(str::trim_ascii).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let entries = lines.map(|line| {
            // These are the only two escapes that kcat removes.
            let line = line.replace("\\:", ":").replace("\\=", "=");
            let (name, value) = line.split_once('=')?;
            let is_name =
                name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_'));
            is_name.then(|| (name.to_owned(), value.to_owned()))
        });
        entries.collect::<Option<_>>().map(Properties)
    }

    fn of_java(text: &str) -> Result<Properties, String> {
        let text = text.replace("\r\n", "\n");
        let mut lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches(JAVA_BLANKS)).zip(1u32..);
        let mut entries = Vec::new();
        while let Some((first, number)) = lines.next() {
            if first.is_empty() || first.starts_with(['#', '!']) {
                continue;
            }

            let mut line = first.to_owned();
            while line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
                line.pop();
                line.extend(lines.next().map(|(next, _)| next));
            }

            let (name, value) = split_java_line(&line);
            let entry = unescape(name).zip(unescape(value));
            entries
                .push(entry.ok_or_else(|| format!("line {number} has \\u without four hexadecimal digits"))?);
        }
        Ok(Properties(entries))
    }
}

/// Splits a line at its first `=`, `:` or blank that is not escaped.
fn split_java_line(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    for (at, c) in line.char_indices() {
        if !is_escaped && (matches!(c, '=' | ':') || JAVA_BLANKS.contains(&c)) {
            let rest = line[at..].trim_start_matches(JAVA_BLANKS);
            return (
                &line[..at],
                rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(JAVA_BLANKS),
            );
        }
        is_escaped = !is_escaped && c == '\\';
    }
    (line, "")
}

/// Collects UTF-16, because two `\u` escapes can form one character. Returns `None` for an invalid one.
fn unescape(text: &str) -> Option<String> {
    let mut units = Vec::new();
    let mut chars = text.chars();
    while let Some(next) = chars.next() {
        let meant = match next {
            '\\' => match chars.next()? {
                'u' => {
                    units.push(
                        (0..4).try_fold(0, |unit, _| Some(unit * 16 + chars.next()?.to_digit(16)? as u16))?,
                    );
                    continue;
                }
                't' => '\t',
                'n' => '\n',
                'r' => '\r',
                'f' => '\x0c',
                other => other,
            },
            plain => plain,
        };
        units.extend_from_slice(meant.encode_utf16(&mut [0; 2]));
    }
    Some(String::from_utf16_lossy(&units))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(bytes: impl AsRef<[u8]>, name: &str) -> Option<String> {
        Properties::parse(bytes.as_ref()).expect("it is valid").value(&[name]).map(str::to_owned)
    }

    #[test]
    fn a_backslash_in_kcats_file_is_part_of_the_value() {
        for password in [r"example\Tq", "example-🙂", r"c:\users", r"ends\", "a=b #c"] {
            let file = format!("# a comment\n sasl.password={password}\r\nsecurity.protocol=ssl\n");
            assert_eq!(value(&file, "sasl.password").as_deref(), Some(password));
            assert_eq!(value(&file, "security.protocol").as_deref(), Some("ssl"));
        }
        assert_eq!(value(r"sasl.password=a\=b\:c", "sasl.password").as_deref(), Some("a=b:c"));
    }

    #[test]
    fn javas_separators_escapes_and_continuations_are_read() {
        for (file, expected) in [
            ("a b", "b"),
            ("a\t: = b", "= b"),
            ("a=old\ra=new", "new"),
            ("! comment \\\na=b", "b"),
            ("a=b\\\r\n   #c\\", "b#c"),
            ("a=b\\\\\nc=d", "b\\"),
            ("a\\=x=y\n\\u0061=\\T\\tq", "T\tq"),
            (r"a=\ud83d\uDE42🙂", "🙂🙂"),
            ("\u{feff}a=b", "b"),
            ("sasl.jaas.config=x\nssl.ca.location=y\na=b\\\\c", "b\\c"),
        ] {
            assert_eq!(value(file, "a").as_deref(), Some(expected), "{file:?}");
        }
        assert_eq!(value(b"# gr\xf6\xdfer\na=j\xf6rg", "a").as_deref(), Some("jörg"));
        assert!(Properties::parse(b"\na=\\u12").is_err_and(|why| why.starts_with("line 2 ")));
    }
}

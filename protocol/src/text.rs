//! Decodes the text of a file that a user saved. Records never pass through this module, because they keep their bytes.

use encoding_rs::UTF_8;

/// The reason why bytes are not the expected text. The message follows a subject, such as "it", and quotes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// The line, counted from 1, has bytes that are invalid in the encoding, or a zero byte.
    #[error("is not text in UTF-8, or in UTF-16 with a byte-order mark (line {0}): save it as UTF-8")]
    Encoding(usize),
    /// A secret has only white space.
    #[error("is empty")]
    Empty,
    /// A secret has more than one line.
    #[error("has several lines, and must have one line")]
    SeveralLines,
}

/// Decodes UTF-8, or the encoding that a byte-order mark names, and removes the mark.
///
/// # Errors
/// [`TextError::Encoding`].
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let (text, _, has_errors) = UTF_8.decode(bytes);
    match text.find(|c| c == '\0' || has_errors && c == char::REPLACEMENT_CHARACTER) {
        Some(at) => Err(TextError::Encoding(text[..at].matches('\n').count() + 1)),
        None => Ok(text.into_owned()),
    }
}

/// As [`decode`], but replaces invalid bytes. It is for formats that ignore their comments, which may be in any encoding.
pub fn decode_lossy(bytes: &[u8]) -> String {
    UTF_8.decode(bytes).0.into_owned()
}

/// Decodes a password, token or key: the only line that is not blank, without its line end.
///
/// # Errors
/// If the bytes are not text, or have no such line or several.
pub fn decode_secret(bytes: &[u8]) -> Result<String, TextError> {
    let text = decode(bytes)?;
    let mut lines = text.split(['\r', '\n']).filter(|line| !line.trim().is_empty());
    match (lines.next(), lines.next()) {
        (Some(secret), None) => Ok(secret.to_owned()),
        (Some(_), Some(_)) => Err(TextError::SeveralLines),
        (None, _) => Err(TextError::Empty),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_encoding_is_refused_with_its_line() {
        for (bytes, line) in
            [(&b"a\nK\xf6ln"[..], 2), (b"a\0b\0", 1), (b"\xff\xfe\0\0a\0\0\0", 1), (b"\xff\xfea\0\n\0b", 2)]
        {
            assert_eq!(decode(bytes), Err(TextError::Encoding(line)), "{bytes:?}");
        }
        assert_eq!(decode("\u{fffd}".as_bytes()).as_deref(), Ok("\u{fffd}"));
    }

    #[test]
    fn a_secret_is_one_line_with_its_blanks() {
        assert_eq!(decode_secret(b"\n a\tb \r\n \n").as_deref(), Ok(" a\tb "));
        assert_eq!(decode_secret(b" \r\n"), Err(TextError::Empty));
        assert_eq!(decode_secret(b"a\rb"), Err(TextError::SeveralLines));
    }
}

//! Copies data directories.

use std::path::Path;
use std::{fs, io};

/// Copies like `cp -r`, skipping files that disappear meanwhile.
pub fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        let copied = match entry.file_type()?.is_dir() {
            true => copy_all(&entry.path(), &to),
            false => fs::copy(entry.path(), &to).map(drop),
        };
        match copied {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            copied => copied?,
        }
    }
    Ok(())
}

/// Returns the bytes that editors and shells save for a text, each with a name for a failed assertion.
pub fn saved_variants(text: &str) -> [(&'static str, Vec<u8>); 6] {
    let text = text.trim_end_matches('\n');
    let crlf = format!("{text}\n").replace('\n', "\r\n");
    let marked = format!("\u{feff}{crlf}");
    [
        ("no last newline", text.into()),
        ("a last newline", format!("{text}\n").into()),
        ("CRLF", crlf.into()),
        ("UTF-16LE", marked.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("UTF-16BE", marked.encode_utf16().flat_map(u16::to_be_bytes).collect()),
        ("UTF-8 with a byte-order mark", marked.into()),
    ]
}

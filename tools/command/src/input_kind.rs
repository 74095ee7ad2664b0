//! Detects non-text input by its first bytes, and suggests a command that converts it to lines.

use std::path::{Path, PathBuf};

use crate::output;

/// An input format that another program must convert first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NonTextFormat {
    /// The format's description, worded to follow "it is".
    pub what: &'static str,
    conversion: Conversion,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Conversion {
    /// A program that converts a named file or standard input.
    Filter(&'static str),
    /// The commands that print one file of an archive. Without its name, they would join all files, text or not.
    Member { of_file: &'static str, of_pipe: Option<&'static str> },
    /// No common command converts the format.
    Advice(&'static str),
}

const fn filtered_format(what: &'static str, program: &'static str) -> NonTextFormat {
    NonTextFormat { what, conversion: Conversion::Filter(program) }
}

const fn archive_format(
    what: &'static str,
    of_file: &'static str,
    of_pipe: Option<&'static str>,
) -> NonTextFormat {
    NonTextFormat { what, conversion: Conversion::Member { of_file, of_pipe } }
}

const fn document_format(what: &'static str) -> NonTextFormat {
    NonTextFormat { what, conversion: Conversion::Advice(SAVE_AS_TEXT_HINT) }
}

const fn office_format(what: &'static str) -> NonTextFormat {
    NonTextFormat { what, conversion: Conversion::Advice(SAVE_AS_CSV_HINT) }
}

/// Magic numbers of non-text formats. Longer ones precede their prefixes.
const MAGIC_NUMBERS: &[(&[u8], NonTextFormat)] = &[
    (b"\xfd7zXZ\0", filtered_format("compressed with xz", "xzcat")),
    (b"\x5d\0\0", filtered_format("compressed with lzma", "xzcat")),
    (b"\x04\x22\x4d\x18", filtered_format("compressed with lz4", "lz4 -dc")),
    (b"\x02\x21\x4c\x18", filtered_format("compressed with lz4", "lz4 -dc")),
    (b"\xff\x06\0\0sNaPpY", filtered_format("compressed with snappy", "snzip -dc")),
    (b"LZIP\x01", filtered_format("compressed with lzip", "lzip -dc")),
    (b"\x1f\x9d", filtered_format("compressed with compress", "zcat")),
    (b"\x1f\x8b", filtered_format("compressed with gzip", "zcat")),
    (b"\x28\xb5\x2f\xfd", filtered_format("compressed with zstd", "zstdcat")),
    (b"PK\x03\x04", archive_format("a zip archive", "unzip -p", None)),
    (b"PK\x05\x06", document_format("an empty zip archive")),
    (b"7z\xbc\xaf\x27\x1c", archive_format("a 7z archive", "7z x -so", None)),
    (b"Rar!\x1a\x07", archive_format("a rar archive", "unrar p -inul", None)),
    (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", office_format("an Excel workbook or another Office document")),
    (b"ARROW1\0\0", document_format("an Arrow file")),
    (b"PAR1\x15", document_format("a Parquet file")),
    (b"Obj\x01", document_format("an Avro file")),
    (b"SQLite format 3\0", document_format("an SQLite database")),
    (b"%PDF-", document_format("a PDF file")),
    (b"\xff\xfe\0\0", filtered_format("text in UTF-32, not UTF-8", "iconv -f UTF-32 -t UTF-8")),
    (b"\0\0\xfe\xff", filtered_format("text in UTF-32, not UTF-8", "iconv -f UTF-32 -t UTF-8")),
    (b"\xff\xfe", filtered_format("text in UTF-16, not UTF-8", "iconv -f UTF-16 -t UTF-8")),
    (b"\xfe\xff", filtered_format("text in UTF-16, not UTF-8", "iconv -f UTF-16 -t UTF-8")),
];
const TAR_MAGIC_AT: usize = 257;
/// The number of bytes examined to detect UTF-16 without a byte-order mark.
const SAMPLE_BYTES: usize = 1024;

impl NonTextFormat {
    /// Detects the format from the first bytes. Returns `None` if they may be text in an 8-bit encoding.
    pub fn detect(head: &[u8]) -> Option<NonTextFormat> {
        // Text could start with "BZh", so check the block magic too.
        if head.starts_with(b"BZh") && head.get(4..10) == Some(b"1AY&SY") {
            return Some(filtered_format("compressed with bzip2", "bzcat"));
        }
        if head.get(TAR_MAGIC_AT..).is_some_and(|rest| rest.starts_with(b"ustar")) {
            return Some(archive_format("a tar archive", "tar -xOf", Some("tar -xO")));
        }
        if is_zipped_document(head) {
            return Some(office_format("a spreadsheet or another office document"));
        }
        let known = MAGIC_NUMBERS.iter().find(|(beginning, _)| head.starts_with(beginning));
        known.map(|(_, format)| *format).or_else(|| detect_utf16_without_bom(head))
    }
}

/// Recognizes the zip archives of Excel, OpenDocument and Numbers by the name of their first file, which differs between writers.
fn is_zipped_document(head: &[u8]) -> bool {
    const NAME_AT: usize = 30;
    const FIRST_NAMES: [&str; 10] = [
        "[Content_Types].xml",
        "_rels/",
        "docProps/",
        "xl/",
        "mimetype",
        "META-INF/manifest.xml",
        "Configurations2/",
        "Index/",
        "Index.zip",
        "Data/PresetImageFill",
    ];
    let name = head.get(NAME_AT..).unwrap_or_default();
    head.starts_with(b"PK\x03\x04") && FIRST_NAMES.iter().any(|first| name.starts_with(first.as_bytes()))
}

/// Detects UTF-16 without a byte-order mark. In mostly ASCII text, every second byte is zero.
fn detect_utf16_without_bom(head: &[u8]) -> Option<NonTextFormat> {
    let units = head.len().min(SAMPLE_BYTES) / 2;
    let zeros = |at: usize| head.iter().skip(at).step_by(2).take(units).filter(|byte| **byte == 0).count();
    let is_most = |zeros: usize| units >= 2 && zeros * 2 > units;
    let sample = &head[..units * 2];
    if zeros(0) == 0 && is_most(zeros(1)) || has_utf16_lines(sample, u16::from_le_bytes) {
        return Some(filtered_format("text in UTF-16, not UTF-8", "iconv -f UTF-16LE -t UTF-8"));
    }
    let is_big_endian = zeros(1) == 0 && is_most(zeros(0)) || has_utf16_lines(sample, u16::from_be_bytes);
    is_big_endian.then_some(filtered_format("text in UTF-16, not UTF-8", "iconv -f UTF-16BE -t UTF-8"))
}

/// Detects non-Latin UTF-16, which has few zero bytes: it is printable as UTF-16 but not as UTF-8.
fn has_utf16_lines(sample: &[u8], unit: fn([u8; 2]) -> u16) -> bool {
    let is_printable = |c: char| c != char::REPLACEMENT_CHARACTER && (c.is_whitespace() || !c.is_control());
    let units: Vec<_> = sample.as_chunks().0.iter().copied().map(unit).collect();
    let (wide, narrow) = (String::from_utf16_lossy(&units), String::from_utf8_lossy(sample));
    wide.rsplit_once('\n').is_some_and(|(lines, _)| lines.chars().all(is_printable))
        && !narrow.chars().all(|c| c == '\0' || is_printable(c))
}

/// The user's command line, kept so that hints can repeat it behind a converter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Invocation {
    /// The file; `None` is standard input.
    pub path: Option<PathBuf>,
    /// The command without `--file` and `--input`.
    pub command: String,
    /// The `--input` flag with its value, or empty.
    pub input: String,
    /// Whether the command has no `--input`, so that hints must not advise that flag.
    pub reads_only_lines: bool,
}

impl Invocation {
    /// Splits the typed command line into its file, its input format and the rest.
    pub fn from_words(path: Option<&Path>, words: impl IntoIterator<Item = String>) -> Invocation {
        let mut typed = Invocation {
            path: path.filter(|path| *path != Path::new("-")).map(Path::to_owned),
            command: "quire".to_owned(),
            ..Invocation::default()
        };
        let mut words = words.into_iter().skip(1);
        while let Some(word) = words.next() {
            let (short, long) =
                (word.get(..2).unwrap_or_default(), word.split('=').next().unwrap_or_default());
            let is_input = short == "-i" || ["--input", "--key-column", "--delimiter"].contains(&long);
            let is_file = short == "-f" || long == "--file";
            let mut shown = format!(" {}", quoted_word(&word));
            if (is_input || is_file) && (word == short || word == long) {
                shown += &words.next().map(|value| format!(" {}", quoted_word(&value))).unwrap_or_default();
            }
            match () {
                () if is_input => typed.input += &shown,
                () if !is_file => typed.command += &shown,
                () => {}
            }
        }
        typed
    }

    /// Returns the command with `program` piped in: `xzcat app.log.xz | quire produce flights`.
    pub fn piped_from(&self, program: &str) -> String {
        // `tr` takes no file argument.
        let redirect = if program.starts_with("tr ") { "< " } else { "" };
        let before = match &self.path {
            Some(path) => format!("{program} {redirect}{}", output::shell_quote(&path.display().to_string())),
            None => format!("… | {program}"),
        };
        format!("{before} | {}{}", self.command, self.input)
    }

    /// Returns the command with its format replaced: `quire produce flights --file own.ndjson --input lines`.
    pub fn with_lines_format(&self) -> String {
        let path = self.path.as_ref().map(|path| output::shell_quote(&path.display().to_string()));
        let file = path.map(|path| format!(" --file {path}")).unwrap_or_default();
        format!("{}{file} --input lines", self.command)
    }

    /// Suggests how to convert a non-text input. `unpacked` is the decompressor to run first, if any.
    pub fn conversion_hint(&self, format: NonTextFormat, unpacked: Option<&str>) -> String {
        let path = self.path.as_ref().map(|path| output::shell_quote(&path.display().to_string()));
        let source = match (unpacked, &path) {
            (None, _) => "…".to_owned(),
            (Some(first), None) => format!("… | {first}"),
            (Some(first), Some(path)) => format!("{first} {path}"),
        };
        let plain_file = path.filter(|_| unpacked.is_none());
        let before = match (format.conversion, plain_file) {
            (Conversion::Filter(program), Some(path)) => format!("{program} {path}"),
            (Conversion::Filter(program), None) => format!("{source} | {program}"),
            (Conversion::Member { of_file, .. }, Some(path)) => {
                format!("{MEMBER_HINT}: {of_file} {path} NAME")
            }
            (Conversion::Member { of_pipe: Some(program), .. }, None) => {
                format!("{MEMBER_HINT}: {source} | {program} NAME")
            }
            (Conversion::Member { .. }, None) => return UNPACK_HINT.to_owned(),
            (Conversion::Advice(_), _) if self.reads_only_lines => return SAVE_AS_TEXT_HINT.to_owned(),
            (Conversion::Advice(advice), _) => return advice.to_owned(),
        };
        format!("{before} | {}{}", self.command, self.input)
    }
}

/// Quotes a word for the shell. Unlike `output::quoted`, it leaves flags unquoted.
fn quoted_word(word: &str) -> String {
    let flag = word.trim_start_matches('-');
    if !flag.is_empty() && output::shell_quote(flag) == flag {
        word.to_owned()
    } else {
        output::shell_quote(word)
    }
}

const SAVE_AS_TEXT_HINT: &str = "save what is in it as lines of text first, or as one JSON object a line";
const MEMBER_HINT: &str = "for the file NAME in it";
const UNPACK_HINT: &str = "unpack it, and give one of its files instead";
/// The advice for a spreadsheet in any format of its own.
pub const SAVE_AS_CSV_HINT: &str = "save the sheet as CSV in UTF-8, and read that file with --input csv";

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn non_text_is_detected_by_magic_number() {
        let what = |head: &[u8]| NonTextFormat::detect(head).map(|format| format.what);
        assert_eq!(what(b"\xfd7zXZ\0\0\x04"), Some("compressed with xz"));
        assert_eq!(what(b"BZh91AY&SY\0"), Some("compressed with bzip2"));
        assert_eq!(what(b"PK\x03\x04\x14"), Some("a zip archive"));
        let mut tar = vec![b'a'; 512];
        tar[TAR_MAGIC_AT..TAR_MAGIC_AT + 5].copy_from_slice(b"ustar");
        assert_eq!(what(&tar), Some("a tar archive"));
        let text = "2024-03-05 INFO größer\r\n";
        for bytes in [u16::to_le_bytes as fn(u16) -> [u8; 2], u16::to_be_bytes] {
            assert_eq!(what(&utf16(text, bytes)), Some("text in UTF-16, not UTF-8"));
            assert_eq!(what(&utf16(&format!("\u{feff}{text}"), bytes)), Some("text in UTF-16, not UTF-8"));
        }
    }

    #[test]
    fn utf16_without_bom_is_detected_in_any_script() {
        for text in ["Привет мир\n", "日本語のテキスト\r\n二行目", "the number 一 größer\n"]
        {
            let program = |bytes| NonTextFormat::detect(&utf16(text, bytes)).map(|format| format.conversion);
            assert_eq!(
                program(u16::to_le_bytes),
                Some(Conversion::Filter("iconv -f UTF-16LE -t UTF-8")),
                "{text}"
            );
            assert_eq!(
                program(u16::to_be_bytes),
                Some(Conversion::Filter("iconv -f UTF-16BE -t UTF-8")),
                "{text}"
            );
        }
        assert_eq!(NonTextFormat::detect(b"ab\0\ncd\0\n"), None, "lines that end with a zero byte");
    }

    #[test]
    fn text_in_any_8_bit_encoding_may_be_lines() {
        let texts: [&[u8]; 8] = [
            b"",
            b"BZh is a name",
            b"PK",
            b"k\0v\nk\0v\n",
            b"gr\xf6\xdfer\n",
            b"\xef\xbb\xbfa",
            b"\xff",
            b"7z",
        ];
        for text in texts {
            assert_eq!(NonTextFormat::detect(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_command_line_is_shown_again_without_its_file() {
        let typed = |line: &str| {
            let words = line.split(' ').map(str::to_owned);
            Invocation::from_words(Some(Path::new("a.xz")), words).piped_from("xzcat")
        };
        for line in [
            "/bin/quire produce t --file a.xz --partition 3 --input ndjson",
            "quire produce t --partition 3 -f a.xz --input ndjson",
            "quire produce --input ndjson --file=a.xz t --partition 3",
        ] {
            assert_eq!(typed(line), "xzcat a.xz | quire produce t --partition 3 --input ndjson");
        }
        let piped =
            Invocation::from_words(Some(Path::new("-")), ["quire", "produce", "t v"].map(str::to_owned));
        assert_eq!(piped.piped_from("zcat"), "… | zcat | quire produce 't v'");
    }

    #[test]
    fn the_advice_is_a_command_to_copy() {
        let xz = NonTextFormat::detect(b"\xfd7zXZ\0").expect("xz");
        let tar = archive_format("a tar archive", "tar -xOf", Some("tar -xO"));
        let piped = Invocation { command: "quire produce t".into(), ..Invocation::default() };
        assert_eq!(piped.conversion_hint(xz, None), "… | xzcat | quire produce t");
        assert_eq!(
            piped.conversion_hint(tar, Some("zcat")),
            "for the file NAME in it: … | zcat | tar -xO NAME | quire produce t"
        );
        let file = Invocation { path: Some("my app.xz".into()), ..piped };
        assert_eq!(file.conversion_hint(xz, None), "xzcat 'my app.xz' | quire produce t");
        assert_eq!(file.piped_from("tr a b"), "tr a b < 'my app.xz' | quire produce t");
        assert_eq!(
            file.conversion_hint(tar, Some("zcat")),
            "for the file NAME in it: zcat 'my app.xz' | tar -xO NAME | quire produce t"
        );
        assert_eq!(file.with_lines_format(), "quire produce t --file 'my app.xz' --input lines");
    }
}

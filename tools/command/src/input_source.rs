//! Opens the input of `quire produce` and `quire bench --values`: standard input or a file, plain, gzip or zstd.
//!
//! The first bytes determine the compression, so pipes work like files; a contradicting file extension is an
//! error. Progress counts compressed bytes, to match the file's length.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::advice;
use crate::failure::Failure;
use crate::input_kind::{Invocation, NonTextFormat};

const BUFFER_BYTES: usize = 256 * 1024;
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];

/// An opened input.
pub struct InputSource {
    /// The name in error messages: the path, or "standard input".
    pub name: String,
    /// The length in bytes before decompression, if known.
    pub stored_bytes: Option<u64>,
    /// Stored bytes read so far.
    pub stored_bytes_read: Arc<AtomicU64>,
    /// The decompressed contents.
    pub reader: Box<dyn BufRead + Send>,
}

impl InputSource {
    /// Opens the file, or standard input if there is none, and waits for the first bytes.
    ///
    /// # Errors
    /// If the input is unreadable, is not text, or contradicts its file extension.
    pub fn open(invocation: &Invocation) -> Result<InputSource, Failure> {
        let origin = |path, stored_bytes| Origin { path, stored_bytes, invocation: invocation.clone() };
        match invocation.path.as_deref() {
            None => InputSource::detect(origin(None, None), io::stdin()),
            Some(path) => {
                let file = File::open(path).map_err(|error| Failure::file(path, &error))?;
                let metadata = file.metadata().map_err(|error| Failure::file(path, &error))?;
                if metadata.is_dir() {
                    return Err(Failure::failed(format!("{}: is a directory", path.display())).hint(
                        format!("give one file, or pipe several: cat DIR/* | {}", advice!("produce …")),
                    ));
                }
                let stored_bytes = metadata.is_file().then_some(metadata.len());
                InputSource::detect(origin(Some(path.to_owned()), stored_bytes), file)
            }
        }
    }

    fn detect(origin: Origin, stored: impl Read + Send + 'static) -> Result<InputSource, Failure> {
        let stored_bytes_read = Arc::new(AtomicU64::new(0));
        let counted = CountingReader { inner: stored, bytes: stored_bytes_read.clone() };
        let counted = buffer_magic_bytes(counted).map_err(|error| origin.read_failure(&error))?;
        let mut stored = BufReader::with_capacity(BUFFER_BYTES, counted);
        let head = stored.fill_buf().map_err(|error| origin.read_failure(&error))?;
        let found = Compression::from_magic(head);
        origin.check_extension(found, head.is_empty())?;
        if found == Compression::None {
            origin.check_text(found, head)?;
        }
        let mut reader: Box<dyn BufRead + Send> = match found {
            Compression::None => Box::new(stored),
            Compression::Gzip => buffered(flate2::bufread::MultiGzDecoder::new(stored)),
            Compression::Zstd => buffered(
                zstd::stream::read::Decoder::with_buffer(stored)
                    .map_err(|error| origin.read_failure(&error))?,
            ),
        };
        if found != Compression::None {
            let head = reader.fill_buf().map_err(|error| origin.read_failure(&error))?;
            origin.check_text(found, head)?;
        }
        Ok(InputSource { name: origin.name(), stored_bytes: origin.stored_bytes, stored_bytes_read, reader })
    }
}

/// Buffers enough bytes to detect the format, since a pipe may deliver them one by one. Stops at the first
/// newline, so it delays no record.
fn buffer_magic_bytes(mut input: impl Read) -> io::Result<impl Read> {
    const HEAD_BYTES: usize = 512;
    let (mut head, mut length) = (vec![0; BUFFER_BYTES], 0);
    let is_enough = |head: &[u8]| {
        head.len() >= HEAD_BYTES
            || head.contains(&b'\n')
            || Compression::from_magic(head) != Compression::None
    };
    let mut rest = u64::MAX;
    while rest > 0 && !is_enough(&head[..length]) {
        match input.read(&mut head[length..]) {
            // A terminal reports its end only once.
            Ok(0) => rest = 0,
            Ok(count) => length += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    head.truncate(length);
    Ok(io::Cursor::new(head).chain(input.take(rest)))
}

fn buffered(reader: impl Read + Send + 'static) -> Box<dyn BufRead + Send> {
    Box::new(BufReader::with_capacity(BUFFER_BYTES, reader))
}

struct Origin {
    path: Option<PathBuf>,
    stored_bytes: Option<u64>,
    invocation: Invocation,
}

impl Origin {
    fn name(&self) -> String {
        self.path.as_ref().map_or_else(|| "standard input".to_owned(), |path| path.display().to_string())
    }

    fn read_failure(&self, error: &io::Error) -> Failure {
        Failure::file(Path::new(&self.name()), error)
    }

    /// Rejects non-text input, whose fragments would otherwise become records.
    fn check_text(&self, unpacked: Compression, head: &[u8]) -> Result<(), Failure> {
        let Some(format) = NonTextFormat::detect(head) else { return Ok(()) };
        let unpacked = match unpacked {
            Compression::None => None,
            Compression::Gzip => Some("zcat"),
            Compression::Zstd => Some("zstdcat"),
        };
        let within = if unpacked.is_some() { "what is compressed in it" } else { "it" };
        Err(Failure::failed(format!("{}: {within} is {}", self.name(), format.what))
            .hint(self.invocation.conversion_hint(format, unpacked)))
    }

    fn check_extension(&self, found: Compression, is_empty: bool) -> Result<(), Failure> {
        let promised = self.path.as_deref().map_or(Compression::None, Compression::from_extension);
        if promised == Compression::None || promised == found || is_empty {
            return Ok(());
        }
        let name = self.name();
        Err(Failure::failed(format!("{name}: its name says {promised:?}, its first bytes do not"))
            .hint("rename it if it is plain text, or fetch it again if it was cut or damaged"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Compression {
    None,
    Gzip,
    Zstd,
}

impl Compression {
    fn from_magic(head: &[u8]) -> Compression {
        if head.starts_with(GZIP_MAGIC) {
            Compression::Gzip
        } else if head.starts_with(ZSTD_MAGIC) || is_zstd_skippable_frame(head) {
            Compression::Zstd
        } else {
            Compression::None
        }
    }

    fn from_extension(path: &Path) -> Compression {
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("gz") => Compression::Gzip,
            Some("zst" | "zstd") => Compression::Zstd,
            _ => Compression::None,
        }
    }
}

fn is_zstd_skippable_frame(head: &[u8]) -> bool {
    head.first().is_some_and(|first| first & 0xf0 == 0x50) && head.get(1..4) == Some(&[0x2a, 0x4d, 0x18])
}

struct CountingReader<R> {
    inner: R,
    bytes: Arc<AtomicU64>,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.bytes.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    const TEXT: &[u8] = b"one\ntwo\n";

    fn temp_file(name: &str, bytes: &[u8]) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).expect("it can be written");
        (dir, path)
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).expect("in-memory write");
        encoder.finish().expect("in-memory write")
    }

    fn open(path: &Path) -> Result<InputSource, Failure> {
        let command = "quire produce t".to_owned();
        InputSource::open(&Invocation { path: Some(path.to_owned()), command, ..Invocation::default() })
    }

    fn read(path: &Path) -> Result<Vec<u8>, Failure> {
        let mut source = open(path)?;
        let mut out = Vec::new();
        source.reader.read_to_end(&mut out).map_err(|error| Failure::file(path, &error))?;
        assert_eq!(Some(source.stored_bytes_read.load(Ordering::Relaxed)), source.stored_bytes);
        Ok(out)
    }

    #[test]
    fn an_input_is_recognised_when_its_first_byte_comes_alone() {
        let detect = |bytes: &[u8]| {
            let origin = Origin { path: None, stored_bytes: None, invocation: Invocation::default() };
            let [first, rest] = [&bytes[..1], &bytes[1..]].map(|part| io::Cursor::new(part.to_vec()));
            InputSource::detect(origin, first.chain(rest))
                .map(|source| io::read_to_string(source.reader).expect("text"))
        };
        assert_eq!(detect(&gzip(TEXT)).as_deref(), Ok("one\ntwo\n"));
        assert_eq!(detect(b"one").as_deref(), Ok("one"));
        assert!(detect(b"BZh91AY&SY\0").expect_err("not text").to_string().contains("bzip2"));
    }

    #[test]
    fn every_compression_gives_the_same_text_whatever_the_name() {
        let zstd = zstd::encode_all(TEXT, 1).expect("in-memory write");
        // A skippable frame with four bytes of payload.
        let parallel = [b"\x50\x2a\x4d\x18\x04\0\0\0\x41\0\0\0".to_vec(), zstd.clone()].concat();
        let two_members = [gzip(b"one\n"), gzip(b"two\n")].concat();
        for (name, bytes) in [
            ("a", TEXT.to_vec()),
            ("a.gz", gzip(TEXT)),
            ("a", gzip(TEXT)),
            ("a.zst", zstd),
            ("a", parallel),
            ("b.gz", two_members),
        ] {
            let (_dir, path) = temp_file(name, &bytes);
            assert_eq!(read(&path).expect("readable"), TEXT, "{name}");
        }
    }

    #[test]
    fn extension_must_match_compression() {
        let (_dir, path) = temp_file("a.gz", TEXT);
        let failure = read(&path).expect_err("it is plain text");
        assert!(failure.to_string().contains("its name says Gzip"), "{failure}");
        let (_dir, empty) = temp_file("empty.gz", b"");
        assert_eq!(read(&empty).expect("an empty file is no records"), b"");
    }

    #[test]
    fn non_text_is_rejected_even_if_compressed() {
        let utf16 = b"\xff\xfeh\0i\0\n\0";
        for (name, bytes, what, program) in [
            ("a.log", utf16.to_vec(), "it is text in UTF-16", "iconv -f UTF-16 -t UTF-8 "),
            ("a.gz", gzip(utf16), "what is compressed in it is text in UTF-16", "zcat "),
            ("a.bz2", b"BZh91AY&SY\0".to_vec(), "it is compressed with bzip2", "bzcat "),
        ] {
            let (_dir, path) = temp_file(name, &bytes);
            let message = open(&path).err().expect("no lines").to_string();
            assert!(message.contains(what) && message.contains(&format!("\n  {program}")), "{message}");
        }
    }

    #[test]
    fn unreadable_input_reports_the_cause() {
        let missing = open(Path::new("/nowhere/at.all")).err().expect("missing");
        assert!(missing.to_string().contains("no such file"), "{missing}");
        let dir = tempfile::tempdir().expect("a temporary folder");
        let directory = open(dir.path()).err().expect("no file");
        assert!(directory.to_string().contains("is a directory"), "{directory}");
    }
}

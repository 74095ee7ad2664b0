//! The values of `--values`: the records that `quire produce --file` would write from the same file.

use std::path::Path;

use bytes::Bytes;
use quire_command::failure::Failure;
use quire_command::input_kind::Invocation;
use quire_command::input_source::InputSource;
use quire_command::output;
use quire_command::record_input::{LineFormat, RecordInput};

use super::size::SIZE_MAX;

/// The values are kept in memory, so the rest of a longer file is left out.
const MEMORY_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The lines of a file, without their line endings. At least one is not empty.
#[derive(Debug, Clone)]
pub struct Values(std::sync::Arc<[Bytes]>);

impl Values {
    /// Reads the file, or standard input for `-`, and prints the reader's warnings.
    ///
    /// # Errors
    /// If it is no text, has only empty lines, or has a line that no record can hold.
    pub fn read(path: &Path) -> Result<Values, Failure> {
        let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
        let (values, warnings) = Values::load(invocation(path, words), MEMORY_BYTES_MAX)?;
        for warning in warnings {
            output::note(&format!("warning: {warning}"));
        }
        Ok(values)
    }

    fn load(invocation: Invocation, memory_bytes_max: u64) -> Result<(Values, Vec<String>), Failure> {
        let InputSource { name, reader, .. } = InputSource::open(&invocation)?;
        let format = LineFormat::Lines { key_separator: None };
        let mut values = Vec::new();
        let mut warnings = Vec::new();
        let mut memory_bytes = 0;
        for input in RecordInput::new(name.clone(), format, reader).with_invocation(invocation) {
            if memory_bytes >= memory_bytes_max {
                warnings.push(format!(
                    "only the first {} of {name} are used",
                    output::counted(values.len() as u64, "line")
                ));
                break;
            }
            let input = input.map_err(|error| Failure::failed(error.to_string()).hint(error.advice))?;
            let value = input.record.value.unwrap_or_default();
            memory_bytes += (value.len() + size_of::<Bytes>()) as u64;
            values.push(value);
            warnings.extend(input.note);
        }

        let values = Values::new(values)
            .map_err(|why| Failure::usage(format!("{name}: {why}")).hint("give one value on each line"))?;
        Ok((values, warnings))
    }

    pub(crate) fn new(values: Vec<Bytes>) -> Result<Values, String> {
        let values = Values(values.into());
        match values.len_max() as u64 {
            0 => Err("the file has no values".to_owned()),
            len if len > SIZE_MAX => Err(format!(
                "a line has {}, and the limit is {}",
                output::bytes(len),
                output::bytes(SIZE_MAX)
            )),
            _ => Ok(values),
        }
    }

    /// Returns the value with this number. After the last one the file begins again.
    pub fn get(&self, number: u64) -> &Bytes {
        &self.0[(number % self.0.len() as u64) as usize]
    }

    /// Returns the length of the longest value.
    pub fn len_max(&self) -> usize {
        self.0.iter().map(Bytes::len).max().unwrap_or(0)
    }

    /// Returns the mean length of a value.
    pub fn len_mean(&self) -> f64 {
        self.total_bytes() as f64 / self.0.len() as f64
    }

    /// Returns the length of all values together.
    pub fn total_bytes(&self) -> u64 {
        self.0.iter().map(|value| value.len() as u64).sum()
    }
}

/// Returns the typed command as hints repeat it behind a converter: with `--values -` in place of the file.
fn invocation(path: &Path, words: impl Iterator<Item = String>) -> Invocation {
    let mut kept = Vec::new();
    let mut words = words;
    while let Some(word) = words.next() {
        if word == "--values" {
            words.next();
        } else if !word.starts_with("--values=") {
            kept.push(word);
        }
    }

    let typed = Invocation::from_words(Some(path), kept);
    Invocation { command: format!("{} --values -", typed.command), reads_only_lines: true, ..typed }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(name: &str, bytes: &[u8], memory_bytes_max: u64) -> Result<(Vec<Bytes>, String), Failure> {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join(name);
        std::fs::write(&path, bytes).expect("it can be written");
        let words = ["quire", "bench", "produce", "--values", name, "--cluster"].map(str::to_owned);
        let (values, warnings) = Values::load(invocation(&path, words.into_iter()), memory_bytes_max)?;
        Ok((values.0.to_vec(), warnings.join("\n")))
    }

    #[test]
    fn each_line_is_a_value_whatever_its_ending() {
        let (values, warnings) = load("a", b"one\r\n\r\n two \nthree", u64::MAX).expect("it has values");
        assert_eq!(values, ["one", "", " two ", "three"]);
        assert_eq!(warnings, "");
        assert_eq!(Values::new(values).expect("it has values").get(4), "one");
        assert!(load("a", b"\n\r\n", u64::MAX).is_err());
    }

    #[test]
    fn a_compressed_file_is_read_up_to_the_limit() {
        let flights = include_bytes!("../../command/src/sample/flights.ndjson.gz");
        let (values, warnings) = load("flights.ndjson.gz", flights, 1000).expect("it has values");
        assert!(values.len() < 20 && values.iter().all(|value| value.starts_with(b"{")), "{values:?}");
        assert!(warnings.starts_with("only the first "), "{warnings}");
    }

    #[test]
    fn lines_that_are_not_records_get_advice_that_the_benchmark_accepts() {
        for text in ["{\n  \"a\": 1\n}\n", "one\rtwo\r"] {
            let (_, warnings) = load("a", text.as_bytes(), u64::MAX).expect("it has values");
            assert!(warnings.ends_with(" | quire bench produce --cluster --values -"), "{warnings}");
        }
        let (_, warnings) = load("a.csv", b"a,b\n1,2\n", u64::MAX).expect("it has values");
        assert!(warnings.contains("CSV") && !warnings.contains("--input"), "{warnings}");
    }
}

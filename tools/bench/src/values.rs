//! The values of `--values`: the lines of a user's file.

use std::path::Path;

use bytes::Bytes;
use quire_base::whole_file;
use quire_command::failure::Failure;
use quire_command::output;

use super::size::SIZE_MAX;

/// The file is kept in memory.
const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The non-empty lines of a text file, without their line endings. There is at least one.
#[derive(Debug, Clone)]
pub struct Values(std::sync::Arc<[Bytes]>);

impl Values {
    /// Reads the file.
    ///
    /// # Errors
    /// If it is no text, is too large, has no line, or has a line that no record can hold.
    pub fn read(path: &Path) -> Result<Values, Failure> {
        let text =
            whole_file::read_text(path, FILE_BYTES_MAX).map_err(|error| Failure::file(path, &error))?;
        Values::parse(text).map_err(|why| {
            Failure::usage(format!("{}: {why}", path.display())).hint("give one value on each line")
        })
    }

    pub(crate) fn parse(text: String) -> Result<Values, String> {
        let text = Bytes::from(text);
        let lines = text.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        let values = Values(lines.filter(|line| !line.is_empty()).map(|line| text.slice_ref(line)).collect());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_a_value_whatever_its_ending() {
        let values = Values::parse("one\r\n\r\n two \nthree".to_owned()).expect("it has values");
        assert_eq!([0, 1, 2, 3].map(|number| values.get(number).clone()), ["one", " two ", "three", "one"]);
        assert!(Values::parse("\n\r\n".to_owned()).is_err());
    }
}

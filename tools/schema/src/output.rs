//! Writes compact JSON within the limits on depth and size.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Serialize;

use crate::DataError;
use crate::limits::{DEPTH_MAX, output_bytes_max};

pub(crate) struct Output {
    text: Vec<u8>,
    depth: usize,
    bytes_max: usize,
}

impl Output {
    pub fn for_input(input: &[u8]) -> Self {
        Self { text: Vec::new(), depth: 0, bytes_max: output_bytes_max(input.len()) }
    }

    pub fn finish(self) -> String {
        String::from_utf8(self.text).expect("serde_json writes UTF-8")
    }

    pub fn open(&mut self, bracket: u8) -> Result<(), DataError> {
        if self.depth == DEPTH_MAX {
            return Err(DataError::too_deep());
        }
        self.depth += 1;
        self.separate();
        self.text.push(bracket);
        Ok(())
    }

    pub fn close(&mut self, bracket: u8) -> Result<(), DataError> {
        self.depth -= 1;
        self.text.push(bracket);
        self.check_room(0)
    }

    pub fn key(&mut self, name: &str) -> Result<(), DataError> {
        self.value(name)?;
        self.text.push(b':');
        Ok(())
    }

    pub fn null(&mut self) -> Result<(), DataError> {
        self.value(())
    }

    pub fn value(&mut self, scalar: impl Serialize) -> Result<(), DataError> {
        self.separate();
        serde_json::to_writer(&mut self.text, &scalar).map_err(DataError::new)?;
        self.check_room(0)
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), DataError> {
        self.value(BASE64_STANDARD.encode(bytes))
    }

    pub fn float(&mut self, value: impl Serialize + Into<f64> + Copy) -> Result<(), DataError> {
        match value.into() {
            f64::INFINITY => self.value("Infinity"),
            f64::NEG_INFINITY => self.value("-Infinity"),
            wide if wide.is_nan() => self.value("NaN"),
            _ => self.value(value),
        }
    }

    pub fn check_room(&self, bytes: u64) -> Result<(), DataError> {
        if bytes.saturating_add(self.text.len() as u64) > self.bytes_max as u64 {
            return Err(DataError::too_large(self.bytes_max));
        }
        Ok(())
    }

    fn separate(&mut self) {
        if !matches!(self.text.last(), None | Some(b'[' | b'{' | b':')) {
            self.text.push(b',');
        }
    }
}

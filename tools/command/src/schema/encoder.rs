//! Encodes JSON as a key or a value.

use bytes::Bytes;
use quire_schema::{DataError, Primitive, Schema};
use serde::de::IgnoredAny;

/// Encodes keys or values with one schema.
#[derive(Debug, Clone)]
pub struct Encoder {
    pub(super) codec: Codec,
    /// The schema's id, if it precedes each payload.
    pub(super) prefix: Vec<u8>,
    /// The schema's id, if it goes into a header.
    pub(super) header: Option<Bytes>,
}

#[derive(Debug, Clone)]
pub(super) enum Codec {
    Schema(Schema),
    Primitive(Primitive),
}

impl Encoder {
    /// Encodes JSON. A string needs no quotes, unless it begins with `{`, `[` or `"`.
    ///
    /// # Errors
    /// If the text does not fit the schema.
    pub fn encode(&self, text: &str) -> Result<Bytes, DataError> {
        self.encode_json(text).or_else(|error| {
            if text.trim_start().starts_with(['{', '[', '"']) {
                return Err(error);
            }
            let as_string = self.encode_json(&serde_json::Value::from(text).to_string());
            if serde_json::from_str::<IgnoredAny>(text).is_ok() {
                as_string.or(Err(error))
            } else {
                as_string
            }
        })
    }

    /// Encodes a JSON object of strings, which are converted to the types of the schema's fields.
    ///
    /// # Errors
    /// If the row does not fit the schema.
    pub fn encode_row(&self, json: &str) -> Result<Bytes, DataError> {
        match &self.codec {
            Codec::Schema(schema) => Ok(self.with_prefix(&schema.encode_row(json)?)),
            Codec::Primitive(_) => self.encode_json(json),
        }
    }

    /// Encodes a CSV cell that is a whole key.
    ///
    /// # Errors
    /// If the cell does not fit the schema, or is a spreadsheet's number for a date.
    pub fn encode_cell(&self, cell: &str) -> Result<Bytes, DataError> {
        if let Codec::Schema(schema) = &self.codec {
            schema.check_cell(cell)?;
        }
        self.encode(cell)
    }

    /// Returns `None` for a primitive type.
    pub fn schema(&self) -> Option<&Schema> {
        match &self.codec {
            Codec::Schema(schema) => Some(schema),
            Codec::Primitive(_) => None,
        }
    }

    /// Returns the value of the header that each encoded record needs.
    pub fn header(&self) -> Option<Bytes> {
        self.header.clone()
    }

    fn encode_json(&self, json: &str) -> Result<Bytes, DataError> {
        let has_id = !self.prefix.is_empty() || self.header.is_some();
        Ok(self.with_prefix(&match &self.codec {
            Codec::Schema(schema) if has_id => schema.encode_framed(json)?,
            Codec::Schema(schema) => schema.encode(json)?,
            Codec::Primitive(primitive) => primitive.encode(json)?,
        }))
    }

    fn with_prefix(&self, payload: &[u8]) -> Bytes {
        [&self.prefix, payload].concat().into()
    }
}

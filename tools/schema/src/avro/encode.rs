//! Encodes JSON as Avro.

use super::scalar::{Notation, put_bytes, read_bytes};
use super::{Avro, Record, Type};
use crate::DataError;
use crate::error::listed;
use crate::json::{Json, Member};
use crate::limits::{DEPTH_MAX, output_bytes_max};
use crate::wire::{Reader, put_zigzag};

impl Avro {
    pub fn encode(&self, text: &str) -> Result<Vec<u8>, DataError> {
        let json = Json::parse(text)?;
        if self.is_raw_bytes() {
            return json.bytes();
        }
        let bytes_max = output_bytes_max(text.len());
        let mut encoder =
            Encoder { avro: self, out: Vec::new(), notation: Notation::Input, values: 0, bytes_max };
        encoder.value(&self.root, &json, 0)?;
        Ok(encoder.out)
    }

    /// Encodes a payload that goes with a schema id.
    pub fn encode_framed(&self, text: &str) -> Result<Vec<u8>, DataError> {
        let payload = self.encode(text)?;
        if !self.is_logical_bytes() {
            return Ok(payload);
        }
        read_bytes(&mut Reader(&payload), None).map(<[u8]>::to_vec)
    }
}

struct Encoder<'a> {
    avro: &'a Avro,
    out: Vec<u8>,
    notation: Notation,
    /// Each value counts as a byte, because defaults can multiply without writing anything.
    values: usize,
    bytes_max: usize,
}

impl Encoder<'_> {
    fn value(&mut self, schema: &Type, json: &Json, depth: usize) -> Result<(), DataError> {
        self.values += 1;
        if self.values.max(self.out.len()) > self.bytes_max {
            return Err(DataError::too_large(self.bytes_max));
        }
        match schema {
            Type::Scalar(scalar) => scalar.encode(json, self.notation, &mut self.out),
            Type::Named(_) => self.value(self.avro.resolve(schema), json, depth),
            Type::Union(branches) => {
                let (index, bare) = self.avro.choose(branches, json, self.notation)?;
                put_zigzag(&mut self.out, index as i64);
                self.value(&branches[index], bare, depth)
            }
            _ if depth == DEPTH_MAX => Err(DataError::too_deep()),
            Type::Array(items) => self.block(json.items()?, |encoder, index, item| {
                encoder.value(items, item, depth + 1).map_err(|error| error.in_item(index))
            }),
            Type::Map(values) => self.block(json.members()?, |encoder, _, (key, value)| {
                put_bytes(&mut encoder.out, key.as_bytes(), None)?;
                encoder.value(values, value, depth + 1).map_err(|error| error.in_field(key))
            }),
            Type::Record(record) => self.record(record, json.members()?, depth + 1),
        }
    }

    fn block<T>(
        &mut self,
        items: &[T],
        put: impl Fn(&mut Self, usize, &T) -> Result<(), DataError>,
    ) -> Result<(), DataError> {
        if !items.is_empty() {
            put_zigzag(&mut self.out, items.len() as i64);
        }
        for (index, item) in items.iter().enumerate() {
            put(self, index, item)?;
        }
        self.out.push(0);
        Ok(())
    }

    fn record(&mut self, record: &Record, members: &[Member], depth: usize) -> Result<(), DataError> {
        let mut given = vec![None; record.fields.len()];
        for (name, value) in members {
            let Some(position) = record.positions.get(name) else {
                let names = listed(record.fields.iter().map(|field| &field.name));
                return Err(
                    DataError::new(format!("the schema has no such field; it has {names}")).in_field(name)
                );
            };
            if given[*position].replace(value).is_some() {
                return Err(DataError::new("the field is given twice").in_field(name));
            }
        }
        for (field, value) in record.fields.iter().zip(given) {
            let result = match (value, &field.default) {
                (Some(value), _) => self.value(&field.schema, value, depth),
                (None, Some(default)) => self.default(&field.schema, default, depth),
                (None, None) => Err(DataError::missing()),
            };
            result.map_err(|error| error.in_field(&field.name))?;
        }
        Ok(())
    }

    fn default(&mut self, schema: &Type, default: &Json, depth: usize) -> Result<(), DataError> {
        let outer = std::mem::replace(&mut self.notation, Notation::Default);
        let result = self.value(schema, default, depth);
        self.notation = outer;
        result.map_err(|error| match outer {
            Notation::Input => DataError::new(format!(
                "the field is missing, and the schema's default is not valid: {error}"
            )),
            Notation::Default => error,
        })
    }
}

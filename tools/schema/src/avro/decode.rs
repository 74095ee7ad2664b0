//! Prints Avro bytes as JSON in one pass. Every value adds to the output, whose limits therefore bound time and recursion too.

use super::scalar::{Notation, put_bytes, read_index, read_string};
use super::{Avro, Scalar, Type};
use crate::DataError;
use crate::json::Json;
use crate::output::Output;
use crate::wire::Reader;

impl Avro {
    pub fn decode(&self, payload: &[u8]) -> Result<String, DataError> {
        let mut decoder = Decoder { avro: self, reader: Reader(payload), out: Output::for_input(payload) };
        if self.is_raw_bytes() {
            decoder.out.bytes(payload)?;
            return Ok(decoder.out.finish());
        }
        decoder.value(&self.root)?;
        match decoder.reader.0.len() {
            0 => Ok(decoder.out.finish()),
            left => Err(DataError::new(format!(
                "the schema describes only {} of {} bytes",
                payload.len() - left,
                payload.len()
            ))),
        }
    }

    /// Decodes a payload that goes with a schema id.
    pub fn decode_framed(&self, payload: &[u8]) -> Result<String, DataError> {
        if !self.is_logical_bytes() {
            return self.decode(payload);
        }
        if payload.is_empty() {
            return Err(DataError::new("a decimal has at least one byte"));
        }
        let mut with_length = Vec::new();
        put_bytes(&mut with_length, payload, None)?;
        self.decode(&with_length)
    }

    /// Returns the decimal that such a payload holds if its first byte is a length.
    pub fn decimal_with_length(&self, payload: &[u8]) -> Option<String> {
        (self.is_logical_bytes() && payload.len() > 1).then(|| self.decode(payload).ok())?
    }
}

struct Decoder<'a> {
    avro: &'a Avro,
    reader: Reader<'a>,
    out: Output,
}

impl Decoder<'_> {
    fn value(&mut self, schema: &Type) -> Result<(), DataError> {
        match schema {
            Type::Scalar(scalar) => scalar.decode(&mut self.reader, &mut self.out),
            Type::Named(_) => self.value(self.avro.resolve(schema)),
            Type::Union(branches) => self.union(branches),
            Type::Array(items) => {
                self.out.open(b'[')?;
                self.blocks(|decoder, index| decoder.value(items).map_err(|error| error.in_item(index)))?;
                self.out.close(b']')
            }
            Type::Map(values) => {
                self.out.open(b'{')?;
                self.blocks(|decoder, _| {
                    read_string(&mut decoder.reader).and_then(|key| decoder.member(key, values))
                })?;
                self.out.close(b'}')
            }
            Type::Record(record) => {
                self.out.open(b'{')?;
                for field in &record.fields {
                    self.member(&field.name, &field.schema)?;
                }
                self.out.close(b'}')
            }
        }
    }

    fn member(&mut self, name: &str, schema: &Type) -> Result<(), DataError> {
        self.out.key(name)?;
        self.value(schema).map_err(|error| error.in_field(name))
    }

    fn blocks(&mut self, item: impl Fn(&mut Self, usize) -> Result<(), DataError>) -> Result<(), DataError> {
        let mut index = 0;
        while let count @ 1.. = read_count(&mut self.reader)? {
            self.out.check_room(count)?;
            for _ in 0..count {
                item(self, index)?;
                index += 1;
            }
        }
        Ok(())
    }

    fn union(&mut self, branches: &[Type]) -> Result<(), DataError> {
        let index = read_index(&mut self.reader, branches.len(), "union")?;
        if !self.needs_label(branches, index)? {
            return self.value(&branches[index]);
        }
        self.out.open(b'{')?;
        self.member(self.avro.type_name(&branches[index]), &branches[index])?;
        self.out.close(b'}')
    }

    /// Whether the encoder could choose another branch for the bare value, or take its first key for a label.
    fn needs_label(&self, branches: &[Type], index: usize) -> Result<bool, DataError> {
        let (avro, mut ahead) = (self.avro, self.reader);
        Ok(match avro.resolve(&branches[index]) {
            Type::Scalar(Scalar::Null) | Type::Array(_) => false,
            Type::Scalar(_)
                if matches!(branches, [Type::Scalar(Scalar::Null), _] | [_, Type::Scalar(Scalar::Null)]) =>
            {
                false
            }
            Type::Scalar(scalar) => {
                let mut bare = Output::for_input(ahead.0);
                scalar.decode(&mut ahead, &mut bare)?;
                !avro
                    .choose(branches, &Json::parse(&bare.finish())?, Notation::Input)
                    .is_ok_and(|(chosen, _)| chosen == index)
            }
            _ if branches.iter().filter(|branch| avro.is_object(branch)).nth(1).is_some() => true,
            Type::Record(record) => {
                matches!(&record.fields[..], [only] if avro.labelled(branches, &only.name).is_some())
            }
            _ => read_count(&mut ahead)? == 1 && avro.labelled(branches, read_string(&mut ahead)?).is_some(),
        })
    }
}

/// A negative count is followed by the block's size in bytes.
fn read_count(reader: &mut Reader<'_>) -> Result<u64, DataError> {
    let count = reader.zigzag()?;
    if count < 0 {
        reader.zigzag()?;
    }
    Ok(count.unsigned_abs())
}

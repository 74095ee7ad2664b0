//! The big-endian numbers that Kafka's own serializers write.

use std::fmt;

use crate::DataError;
use crate::json::Json;
use crate::output::Output;

/// A key or value that is one number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Primitive {
    /// `ShortSerializer`.
    Int16,
    /// `IntegerSerializer`.
    Int32,
    /// `LongSerializer`, which writes the counts of Kafka Streams.
    Int64,
    /// `FloatSerializer`.
    Float,
    /// `DoubleSerializer`.
    Double,
}

impl Primitive {
    /// Every kind of number.
    pub const ALL: [Self; 5] = [Self::Int16, Self::Int32, Self::Int64, Self::Float, Self::Double];

    /// Accepts [`Self::name`] and Java's names.
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "short" => Some(Self::Int16),
            "int" => Some(Self::Int32),
            "long" => Some(Self::Int64),
            _ => Self::ALL.into_iter().find(|primitive| primitive.name() == name),
        }
    }

    /// The name in flags and output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Int16 => "int16",
            Self::Int32 => "int32",
            Self::Int64 => "int64",
            Self::Float => "float",
            Self::Double => "double",
        }
    }

    /// Returns the number as JSON.
    pub fn decode(self, bytes: &[u8]) -> Result<String, DataError> {
        let mut out = Output::for_input(bytes);
        match self {
            Self::Int16 => out.value(i16::from_be_bytes(self.exactly(bytes)?)),
            Self::Int32 => out.value(i32::from_be_bytes(self.exactly(bytes)?)),
            Self::Int64 => out.value(i64::from_be_bytes(self.exactly(bytes)?)),
            Self::Float => out.float(f32::from_be_bytes(self.exactly(bytes)?)),
            Self::Double => out.float(f64::from_be_bytes(self.exactly(bytes)?)),
        }?;
        Ok(out.finish())
    }

    /// Encodes a number, with or without quotes.
    pub fn encode(self, json: &str) -> Result<Vec<u8>, DataError> {
        let json = Json::parse(json).unwrap_or_else(|_| Json::String(json.trim().to_owned()));
        Ok(match self {
            Self::Int16 => json.integer::<i16>()?.to_be_bytes().into(),
            Self::Int32 => json.integer::<i32>()?.to_be_bytes().into(),
            Self::Int64 => json.integer::<i64>()?.to_be_bytes().into(),
            Self::Float => json.float::<f32>()?.to_be_bytes().into(),
            Self::Double => json.float::<f64>()?.to_be_bytes().into(),
        })
    }

    fn exactly<const N: usize>(self, bytes: &[u8]) -> Result<[u8; N], DataError> {
        bytes
            .try_into()
            .map_err(|_| DataError::new(format!("expected {N} bytes for {self}, found {}", bytes.len())))
    }
}

impl fmt::Display for Primitive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

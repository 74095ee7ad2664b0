//! The Avro types that contain no other type, in both directions.

use uuid::Uuid;

use crate::DataError;
use crate::decimal::Decimal;
use crate::error::listed;
use crate::json::Json;
use crate::output::Output;
use crate::time::TimeKind;
use crate::wire::{Reader, put_zigzag, utf8};

/// A `size` makes a type `fixed` instead of `bytes`.
#[derive(Clone, PartialEq)]
pub(super) enum Scalar {
    Null,
    Boolean,
    Int(Option<TimeKind>),
    Long(Option<TimeKind>),
    Float,
    Double,
    String,
    Enum(Vec<String>),
    Bytes { size: Option<usize> },
    Decimal { size: Option<usize>, precision: usize, scale: i32 },
    BigDecimal,
    UuidString,
    UuidFixed,
    Duration,
}

/// The origin of a JSON value. A schema's default ignores logical types, and has one character for each byte.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Notation {
    Input,
    Default,
}

impl Scalar {
    pub const PRIMITIVES: [Self; 8] = [
        Self::Null,
        Self::Boolean,
        Self::Int(None),
        Self::Long(None),
        Self::Float,
        Self::Double,
        Self::String,
        Self::Bytes { size: None },
    ];

    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int(_) => "int",
            Self::Long(_) => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::String | Self::UuidString => "string",
            Self::Enum(_) => "enum",
            Self::Bytes { size: None } | Self::Decimal { size: None, .. } | Self::BigDecimal => "bytes",
            Self::Bytes { .. } | Self::Decimal { .. } | Self::UuidFixed | Self::Duration => "fixed",
        }
    }

    pub fn decode(&self, reader: &mut Reader<'_>, out: &mut Output) -> Result<(), DataError> {
        match self {
            Self::Null => out.null(),
            Self::Boolean => match reader.array()? {
                [byte @ (0 | 1)] => out.value(byte == 1),
                [byte] => Err(DataError::new(format!("a boolean is 0 or 1, not {byte}"))),
            },
            Self::Int(time) => print_integer(read_int(reader)?.into(), *time, out),
            Self::Long(time) => print_integer(reader.zigzag()?, *time, out),
            Self::Float => out.float(f32::from_le_bytes(reader.array()?)),
            Self::Double => out.float(f64::from_le_bytes(reader.array()?)),
            Self::String | Self::UuidString => out.value(read_string(reader)?),
            Self::Enum(symbols) => out.value(&symbols[read_index(reader, symbols.len(), "enum")?]),
            Self::Bytes { size } => out.bytes(read_bytes(reader, *size)?),
            Self::Decimal { size, scale, .. } => {
                out.value(Decimal::from_bytes(read_bytes(reader, *size)?, *scale)?.to_string())
            }
            Self::BigDecimal => {
                let mut inner = Reader(read_bytes(reader, None)?);
                out.value(
                    Decimal::from_bytes(read_bytes(&mut inner, None)?, read_int(&mut inner)?)?.to_string(),
                )
            }
            Self::UuidFixed => out.value(Uuid::from_bytes(reader.array()?).to_string()),
            Self::Duration => {
                let mut next = || reader.array().map(u32::from_le_bytes);
                let (months, days, millis) = (next()?, next()?, next()?);
                out.value(format!("P{months}M{days}DT{}.{:03}S", millis / 1000, millis % 1000))
            }
        }
    }

    pub fn encode(&self, json: &Json, notation: Notation, out: &mut Vec<u8>) -> Result<(), DataError> {
        match (notation, self) {
            (Notation::Default, Self::Bytes { size } | Self::Decimal { size, .. }) => {
                put_bytes(out, &latin1(json)?, *size)
            }
            (Notation::Default, Self::BigDecimal) => put_bytes(out, &latin1(json)?, None),
            (Notation::Default, Self::UuidFixed) => put_bytes(out, &latin1(json)?, Some(16)),
            (Notation::Default, Self::Duration) => put_bytes(out, &latin1(json)?, Some(12)),
            (Notation::Default, Self::UuidString) => Self::String.encode_input(json, out),
            _ => self.encode_input(json, out),
        }
    }

    fn encode_input(&self, json: &Json, out: &mut Vec<u8>) -> Result<(), DataError> {
        let uuid = || {
            json.string()
                .ok()
                .and_then(|text| Uuid::try_parse(text).ok())
                .ok_or_else(|| json.expected("a UUID"))
        };
        match self {
            Self::Null if *json == Json::Null => {}
            Self::Null => return Err(json.expected("null")),
            Self::Boolean => out.push(json.boolean()?.into()),
            Self::Int(time) => put_zigzag(out, parse_integer::<i32>(json, *time)?.into()),
            Self::Long(time) => put_zigzag(out, parse_integer(json, *time)?),
            Self::Float => out.extend(json.float::<f32>()?.to_le_bytes()),
            Self::Double => out.extend(json.float::<f64>()?.to_le_bytes()),
            Self::String => put_bytes(out, json.string()?.as_bytes(), None)?,
            Self::Enum(symbols) => {
                let index =
                    json.string().ok().and_then(|text| symbols.iter().position(|symbol| symbol == text));
                put_zigzag(
                    out,
                    index.ok_or_else(|| json.expected(&format!("one of {}", listed(symbols))))? as i64,
                );
            }
            Self::Bytes { size } => put_bytes(out, &json.bytes()?, *size)?,
            &Self::Decimal { size, precision, scale } => {
                let decimal = json
                    .decimal()?
                    .rescaled(scale)
                    .filter(|decimal| decimal.digits() <= precision)
                    .ok_or_else(|| {
                        json.expected(&format!(
                            "at most {} digits before the point and {scale} after it",
                            precision - scale as usize
                        ))
                    })?;
                put_bytes(out, &decimal.to_bytes(size.unwrap_or(0)), size)?;
            }
            Self::BigDecimal => {
                let (decimal, mut inner) = (json.decimal()?, Vec::new());
                put_bytes(&mut inner, &decimal.to_bytes(0), None)?;
                put_zigzag(&mut inner, decimal.scale.into());
                put_bytes(out, &inner, None)?;
            }
            Self::UuidString => uuid().and_then(|_| Self::String.encode_input(json, out))?,
            Self::UuidFixed => out.extend(uuid()?.as_bytes()),
            Self::Duration => {
                let parts = json.string().ok().and_then(parse_duration);
                let parts = parts
                    .ok_or_else(|| json.expected("months, days and seconds such as \"P1M2DT3.500S\""))?;
                out.extend(parts.into_iter().flat_map(u32::to_le_bytes));
            }
        }
        Ok(())
    }
}

pub(super) fn read_string<'a>(reader: &mut Reader<'a>) -> Result<&'a str, DataError> {
    utf8(read_bytes(reader, None)?)
}

pub(super) fn read_index(reader: &mut Reader<'_>, count: usize, owner: &str) -> Result<usize, DataError> {
    let index = reader.zigzag()?;
    usize::try_from(index)
        .ok()
        .filter(|index| *index < count)
        .ok_or_else(|| DataError::new(format!("the {owner} has no index {index}")))
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8], size: Option<usize>) -> Result<(), DataError> {
    match size {
        None => put_zigzag(out, bytes.len() as i64),
        Some(size) if size == bytes.len() => {}
        Some(size) => return Err(DataError::new(format!("expected {size} bytes, found {}", bytes.len()))),
    }
    out.extend(bytes);
    Ok(())
}

pub(super) fn read_bytes<'a>(reader: &mut Reader<'a>, size: Option<usize>) -> Result<&'a [u8], DataError> {
    let length = match size {
        Some(size) => size as u64,
        None => reader.zigzag()?.try_into().map_err(|_| DataError::new("the length is negative"))?,
    };
    reader.take(length)
}

fn read_int(reader: &mut Reader<'_>) -> Result<i32, DataError> {
    reader.zigzag()?.try_into().map_err(|_| DataError::new("an int has more than 32 bits"))
}

fn print_integer(value: i64, time: Option<TimeKind>, out: &mut Output) -> Result<(), DataError> {
    match time.and_then(|time| time.format(value.into())) {
        Some(text) => out.value(text),
        None => out.value(value),
    }
}

fn parse_integer<T: TryFrom<i128>>(json: &Json, time: Option<TimeKind>) -> Result<T, DataError> {
    let Some(time) = time.filter(|_| !matches!(json, Json::Number(_))) else { return json.integer() };
    let count = json
        .string()
        .ok()
        .and_then(|text| time.parse(text))
        .ok_or_else(|| json.expected(&time.description()))?;
    count.try_into().map_err(|_| json.expected("a time within the range of its type"))
}

fn parse_duration(text: &str) -> Option<[u32; 3]> {
    let (months, rest) = text.strip_prefix('P')?.strip_suffix('S')?.split_once('M')?;
    let (days, seconds) = rest.split_once("DT")?;
    Some([months.parse().ok()?, days.parse().ok()?, Decimal::parse(seconds)?.to_units(3)?.try_into().ok()?])
}

fn latin1(json: &Json) -> Result<Vec<u8>, DataError> {
    json.string()?
        .chars()
        .map(u8::try_from)
        .collect::<Result<_, _>>()
        .map_err(|_| json.expected("characters up to U+00FF"))
}

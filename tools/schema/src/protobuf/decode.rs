//! Prints Protobuf bytes as JSON.

use std::collections::BTreeMap;
use std::slice;

use prost::encoding::WireType;
use prost_reflect::{Kind, MessageDescriptor};

use super::UNKNOWN_FIELDS;
use super::field::{Field, NESTING_MAX, Occurrence, Tag};
use super::well_known::{NULL_VALUE, WellKnown, packed_type};
use crate::output::Output;
use crate::wire::{Reader, unzigzag, utf8};
use crate::{DataError, Decoded};

pub(super) fn decode(message: &MessageDescriptor, payload: &[u8]) -> Result<Decoded, DataError> {
    let mut decoder = Decoder { out: Output::for_input(payload), nesting: 0 };
    decoder.message(message, &[Occurrence { bits: 0, bytes: payload }])?;
    Ok(Decoded { json: decoder.out.finish(), message: Some(message.full_name().to_owned()), ambiguity: None })
}

/// One level of a message, by field number.
#[derive(Default)]
pub(super) struct Fields<'a> {
    known: BTreeMap<u32, Vec<Occurrence<'a>>>,
    /// The field that each oneof last had.
    oneofs: BTreeMap<i32, u32>,
    unknown: Vec<u8>,
}

impl<'a> Fields<'a> {
    pub fn all(&self, number: u32) -> &[Occurrence<'a>] {
        self.known.get(&number).map_or(&[], Vec::as_slice)
    }

    pub fn last(&self, number: u32) -> Occurrence<'a> {
        self.all(number).last().copied().unwrap_or_default()
    }

    /// A message that occurs several times is merged from all its parts.
    fn read(message: &MessageDescriptor, parts: &[Occurrence<'a>]) -> Result<Self, DataError> {
        let mut fields = Self::default();
        for part in parts {
            let mut reader = Reader(part.bytes);
            while let start @ [_, ..] = reader.0 {
                let tag = Tag::read(&mut reader)?;
                if let Some(field) = Field::by_number(message, tag.number) {
                    fields.add(&field, tag, &mut reader).map_err(|error| error.in_field(field.name()))?;
                } else {
                    tag.read_value(&mut reader)?;
                    fields.unknown.extend(&start[..start.len() - reader.0.len()]);
                }
            }
        }
        Ok(fields)
    }

    fn add(&mut self, field: &Field, tag: Tag, reader: &mut Reader<'a>) -> Result<(), DataError> {
        if let Some(earlier) = field.oneof().and_then(|oneof| self.oneofs.insert(oneof, tag.number))
            && earlier != tag.number
        {
            self.known.remove(&earlier);
        }
        let (values, wire_type) = (self.known.entry(tag.number).or_default(), field.wire_type());
        if tag.wire_type == wire_type {
            values.push(tag.read_value(reader)?);
        } else if tag.wire_type == WireType::LengthDelimited && field.is_packable() {
            let mut packed = Reader(tag.read_value(reader)?.bytes);
            while !packed.0.is_empty() {
                values.push(Tag { wire_type, ..tag }.read_value(&mut packed)?);
            }
        } else {
            return Err(DataError::new(format!(
                "expected the wire type {wire_type:?}, found {:?}",
                tag.wire_type
            )));
        }
        Ok(())
    }
}

struct Decoder {
    out: Output,
    nesting: usize,
}

impl Decoder {
    fn message(&mut self, message: &MessageDescriptor, parts: &[Occurrence<'_>]) -> Result<(), DataError> {
        if self.nesting == NESTING_MAX {
            return Err(DataError::too_deep());
        }
        self.nesting += 1;
        let fields = Fields::read(message, parts)?;
        let result = match WellKnown::of(message) {
            None => self.object(message, &fields),
            Some(_) if !fields.unknown.is_empty() => {
                Err(DataError::new(format!("the bytes are not a {}", message.full_name())))
            }
            Some(WellKnown::Wrapper) => self.field(&Field::standard(message, 1)?, fields.all(1)),
            Some(WellKnown::Value) => match fields.known.first_key_value() {
                _ if !f64::from_bits(fields.last(2).bits).is_finite() => {
                    Err(DataError::new("a Value holds a number that JSON lacks"))
                }
                Some((number, values)) => self.field(&Field::standard(message, *number)?, values),
                None => self.out.null(),
            },
            Some(WellKnown::Any) => self.any(message, &fields),
            Some(WellKnown::Text(form)) => match form.format(&fields) {
                Some(text) => self.out.value(text),
                None => self.object(message, &fields),
            },
        };
        self.nesting -= 1;
        result
    }

    fn object(&mut self, message: &MessageDescriptor, fields: &Fields<'_>) -> Result<(), DataError> {
        self.out.open(b'{')?;
        self.members(message, fields)?;
        self.out.close(b'}')
    }

    fn members(&mut self, message: &MessageDescriptor, fields: &Fields<'_>) -> Result<(), DataError> {
        for field in Field::all(message) {
            let values = fields.all(field.number());
            if !values.is_empty() || !field.has_presence() {
                self.out.key(field.name())?;
                self.field(&field, values).map_err(|error| error.in_field(field.name()))?;
            } else if field.is_required() {
                return Err(DataError::missing().in_field(field.name()));
            }
        }
        self.unknown(&fields.unknown)
    }

    fn unknown(&mut self, bytes: &[u8]) -> Result<(), DataError> {
        if bytes.is_empty() {
            return Ok(());
        }
        self.out.key(UNKNOWN_FIELDS)?;
        self.out.bytes(bytes)
    }

    fn any(&mut self, any: &MessageDescriptor, fields: &Fields<'_>) -> Result<(), DataError> {
        let (url, packed) = (utf8(fields.last(1).bytes)?, fields.last(2));
        self.out.open(b'{')?;
        if !url.is_empty() {
            self.out.key("@type")?;
            self.out.value(url)?;
        }
        match packed_type(any, url) {
            Some(message) if WellKnown::of(&message).is_some() => {
                self.out.key("value")?;
                self.message(&message, &[packed]).map_err(|error| error.in_field("value"))
            }
            Some(message) => self.members(&message, &Fields::read(&message, &[packed])?),
            None => self.unknown(packed.bytes),
        }?;
        self.out.close(b'}')
    }

    fn field(&mut self, field: &Field, values: &[Occurrence<'_>]) -> Result<(), DataError> {
        let kind = field.kind();
        if !field.is_repeated() {
            return self.single(&kind, values);
        }
        if let Some(entry) = field.map_entry() {
            return self.map(&entry, values);
        }
        self.out.open(b'[')?;
        for (index, value) in values.iter().enumerate() {
            self.single(&kind, slice::from_ref(value)).map_err(|error| error.in_item(index))?;
        }
        self.out.close(b']')
    }

    /// Keys are sorted, because writers use any order. The last entry of a key counts.
    fn map(&mut self, entry: &MessageDescriptor, entries: &[Occurrence<'_>]) -> Result<(), DataError> {
        let (key_kind, value_kind) = (Field::standard(entry, 1)?.kind(), Field::standard(entry, 2)?.kind());
        let mut sorted = BTreeMap::new();
        for occurrence in entries {
            let mut fields = Fields::read(entry, slice::from_ref(occurrence))?;
            sorted.insert(map_key(&key_kind, fields.last(1))?, fields.known.remove(&2).unwrap_or_default());
        }
        self.out.open(b'{')?;
        for (key, values) in sorted {
            self.out.key(&key)?;
            self.single(&value_kind, &values).map_err(|error| error.in_field(&key))?;
        }
        self.out.close(b'}')
    }

    fn single(&mut self, kind: &Kind, values: &[Occurrence<'_>]) -> Result<(), DataError> {
        match kind {
            Kind::Message(message) => self.message(message, values),
            _ => scalar(kind, values.last().copied().unwrap_or_default(), &mut self.out),
        }
    }
}

fn map_key(kind: &Kind, key: Occurrence<'_>) -> Result<String, DataError> {
    if *kind == Kind::String {
        return utf8(key.bytes).map(str::to_owned);
    }
    let mut out = Output::for_input(key.bytes);
    scalar(kind, key, &mut out)?;
    Ok(out.finish())
}

fn scalar(
    kind: &Kind,
    Occurrence { bits, bytes }: Occurrence<'_>,
    out: &mut Output,
) -> Result<(), DataError> {
    match kind {
        Kind::Double => out.float(f64::from_bits(bits)),
        Kind::Float => out.float(f32::from_bits(bits as u32)),
        Kind::Int32 | Kind::Sfixed32 => out.value(bits as i32),
        Kind::Int64 | Kind::Sfixed64 => out.value(bits as i64),
        Kind::Uint32 | Kind::Fixed32 => out.value(bits as u32),
        Kind::Uint64 | Kind::Fixed64 => out.value(bits),
        Kind::Sint32 => out.value(unzigzag((bits as u32).into())),
        Kind::Sint64 => out.value(unzigzag(bits)),
        Kind::Bool => out.value(bits != 0),
        Kind::String => out.value(utf8(bytes)?),
        Kind::Bytes | Kind::Message(_) => out.bytes(bytes),
        Kind::Enum(values) if values.full_name() == NULL_VALUE => out.null(),
        Kind::Enum(values) => match values.get_value(bits as i32) {
            Some(value) => out.value(value.name()),
            None => out.value(bits as i32),
        },
    }
}

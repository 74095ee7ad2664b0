//! Encodes JSON as Protobuf, with the fields in the order of their numbers.

use std::collections::BTreeMap;

use prost::encoding::{WireType, encode_key};
use prost_reflect::{EnumDescriptor, Kind, MessageDescriptor};

use super::UNKNOWN_FIELDS;
use super::field::{Field, NESTING_MAX, Tag};
use super::well_known::{NULL_VALUE, WellKnown, packed_type};
use crate::DataError;
use crate::error::listed;
use crate::json::{Json, Member};
use crate::wire::{Reader, put_varint, put_zigzag};

pub(super) fn encode(message: &MessageDescriptor, text: &str) -> Result<Vec<u8>, DataError> {
    let mut encoder = Encoder { out: Vec::new(), nesting: 0 };
    encoder.message(message, &Json::parse(text)?)?;
    Ok(encoder.out)
}

struct Encoder {
    out: Vec<u8>,
    nesting: usize,
}

impl Encoder {
    fn message(&mut self, message: &MessageDescriptor, json: &Json) -> Result<(), DataError> {
        if self.nesting == NESTING_MAX {
            return Err(DataError::too_deep());
        }
        self.nesting += 1;
        let result = match (WellKnown::of(message), json) {
            (None, _) | (Some(WellKnown::Text(_)), Json::Object(_)) => self.members(message, json.members()?),
            (Some(WellKnown::Text(form)), _) => self.members(message, &form.parse(json)?),
            (Some(WellKnown::Wrapper), _) => self.field(&Field::standard(message, 1)?, json),
            (Some(WellKnown::Any), _) => self.any(message, json),
            (Some(WellKnown::Value), _) => {
                let number = match json {
                    Json::Null => 1,
                    Json::Number(_) => 2,
                    Json::String(_) => 3,
                    Json::Bool(_) => 4,
                    Json::Object(_) => 5,
                    Json::Array(_) => 6,
                };
                self.field(&Field::standard(message, number)?, json)
            }
        };
        self.nesting -= 1;
        result
    }

    fn members<'a>(
        &mut self,
        message: &MessageDescriptor,
        members: impl IntoIterator<Item = &'a Member>,
    ) -> Result<(), DataError> {
        let (unknown, named): (Vec<_>, Vec<_>) =
            members.into_iter().partition(|(name, _)| name == UNKNOWN_FIELDS);
        for (field, (name, value)) in match_fields(message, &named)?.into_values() {
            self.field(&field, value).map_err(|error| error.in_field(name))?;
        }
        for (name, value) in unknown {
            self.out.extend(unknown_fields(message, value).map_err(|error| error.in_field(name))?);
        }
        Ok(())
    }

    fn any(&mut self, any: &MessageDescriptor, json: &Json) -> Result<(), DataError> {
        let rest: Vec<_> = json.members()?.iter().filter(|(name, _)| name != "@type").collect();
        let url = json.get("@type").map_or(Ok(""), Json::string).map_err(|error| error.in_field("@type"))?;
        let mut packed = Self { out: Vec::new(), nesting: self.nesting };
        match (packed_type(any, url), &rest[..]) {
            (Some(message), _) if WellKnown::of(&message).is_none() => packed.members(&message, rest)?,
            (Some(message), [(name, value)]) if name == "value" => {
                packed.message(&message, value).map_err(|error| error.in_field(name))?
            }
            (Some(_), _) => {
                return Err(DataError::new("an Any of this type has the members @type and value"));
            }
            (None, []) => {}
            (None, [(name, value)]) if name == UNKNOWN_FIELDS => {
                packed.out = value.bytes().map_err(|error| error.in_field(name))?
            }
            (None, _) if url.is_empty() => return Err(DataError::missing().in_field("@type")),
            (None, _) => {
                return Err(
                    DataError::new("the schema and its imports define no such message").in_field("@type")
                );
            }
        }
        for (number, bytes) in [(1, url.as_bytes()), (2, &packed.out)] {
            if !bytes.is_empty() {
                self.put(number, WireType::LengthDelimited, bytes);
            }
        }
        Ok(())
    }

    fn field(&mut self, field: &Field, json: &Json) -> Result<(), DataError> {
        if let Some(entry) = field.map_entry() {
            for member in json.members()? {
                let body = self.map_entry(&entry, member).map_err(|error| error.in_field(&member.0))?;
                self.put(field.number(), WireType::LengthDelimited, &body);
            }
        } else if field.is_repeated() {
            self.list(field, json.items()?)?;
        } else {
            let (body, wire_type) = (self.body(&field.kind(), json)?, field.wire_type());
            let is_default = body.iter().all(|byte| *byte == 0 && wire_type != WireType::LengthDelimited);
            if field.has_presence() || !is_default {
                self.put(field.number(), wire_type, &body);
            }
        }
        Ok(())
    }

    fn list(&mut self, field: &Field, items: &[Json]) -> Result<(), DataError> {
        let (kind, is_packed, mut packed) = (field.kind(), field.is_packed(), Vec::new());
        for (index, item) in items.iter().enumerate() {
            let body = self.body(&kind, item).map_err(|error| error.in_item(index))?;
            if is_packed { packed.extend(body) } else { self.put(field.number(), field.wire_type(), &body) }
        }
        if !packed.is_empty() {
            self.put(field.number(), WireType::LengthDelimited, &packed);
        }
        Ok(())
    }

    fn map_entry(&self, entry: &MessageDescriptor, (key, value): &Member) -> Result<Vec<u8>, DataError> {
        let (key_kind, value_kind) = (Field::standard(entry, 1)?.kind(), Field::standard(entry, 2)?.kind());
        let key = key
            .parse()
            .ok()
            .filter(|_| key_kind == Kind::Bool)
            .map_or_else(|| Json::String(key.clone()), Json::Bool);
        let mut inner = Self { out: Vec::new(), nesting: self.nesting };
        inner.put(1, key_kind.wire_type(), &self.body(&key_kind, &key)?);
        inner.put(2, value_kind.wire_type(), &self.body(&value_kind, value)?);
        Ok(inner.out)
    }

    /// A value without its tag and length.
    fn body(&self, kind: &Kind, json: &Json) -> Result<Vec<u8>, DataError> {
        let mut inner = Self { out: Vec::new(), nesting: self.nesting };
        match kind {
            Kind::Message(message) => inner.message(message, json),
            _ => scalar(kind, json, &mut inner.out),
        }?;
        Ok(inner.out)
    }

    fn put(&mut self, number: u32, wire_type: WireType, body: &[u8]) {
        encode_key(number, wire_type, &mut self.out);
        if wire_type == WireType::LengthDelimited {
            put_varint(&mut self.out, body.len() as u64);
        }
        self.out.extend(body);
        if wire_type == WireType::StartGroup {
            encode_key(number, WireType::EndGroup, &mut self.out);
        }
    }
}

/// The fields that the members set, by number.
fn match_fields<'a>(
    message: &MessageDescriptor,
    members: &[&'a Member],
) -> Result<BTreeMap<u32, (Field, &'a Member)>, DataError> {
    let (mut fields, mut oneofs) = (BTreeMap::new(), BTreeMap::new());
    for &member in members {
        let (name, value) = member;
        let refuse = |reason: &str| Err(DataError::new(reason).in_field(name));
        let Some(field) = Field::by_name(message, name) else {
            let names = listed(message.fields().map(|field| field.name().to_owned()));
            return refuse(&format!("the schema has no such field; it has {names}"));
        };
        if *value == Json::Null && !holds_null(&field) {
            continue;
        }
        if fields.contains_key(&field.number()) {
            return refuse("the field is given twice");
        }
        if let Some(other) = field.oneof().and_then(|oneof| oneofs.insert(oneof, name)) {
            return refuse(&format!("the field {other} of the same oneof is set too"));
        }
        fields.insert(field.number(), (field, member));
    }
    match Field::all(message).find(|field| field.is_required() && !fields.contains_key(&field.number())) {
        Some(field) => Err(DataError::missing().in_field(field.name())),
        None => Ok(fields),
    }
}

/// For every other field, null means that it is not set.
fn holds_null(field: &Field) -> bool {
    match field.kind() {
        _ if field.is_repeated() => false,
        Kind::Message(message) => WellKnown::of(&message) == Some(WellKnown::Value),
        Kind::Enum(values) => values.full_name() == NULL_VALUE,
        _ => false,
    }
}

fn unknown_fields(message: &MessageDescriptor, json: &Json) -> Result<Vec<u8>, DataError> {
    let bytes = json.bytes()?;
    let mut reader = Reader(&bytes);
    while !reader.0.is_empty() {
        let tag = Tag::read(&mut reader)?;
        if let Some(field) = Field::by_number(message, tag.number) {
            return Err(DataError::new(format!(
                "these bytes set the field {}, which the schema has",
                field.name()
            )));
        }
        tag.read_value(&mut reader)?;
    }
    Ok(bytes)
}

fn scalar(kind: &Kind, json: &Json, out: &mut Vec<u8>) -> Result<(), DataError> {
    match kind {
        Kind::Double => out.extend(json.float::<f64>()?.to_le_bytes()),
        Kind::Float => out.extend(json.float::<f32>()?.to_le_bytes()),
        Kind::Int32 => put_varint(out, json.integer::<i32>()? as u64),
        Kind::Int64 => put_varint(out, json.integer::<i64>()? as u64),
        Kind::Uint32 => put_varint(out, json.integer::<u32>()?.into()),
        Kind::Uint64 => put_varint(out, json.integer()?),
        Kind::Sint32 => put_zigzag(out, json.integer::<i32>()?.into()),
        Kind::Sint64 => put_zigzag(out, json.integer()?),
        Kind::Fixed32 => out.extend(json.integer::<u32>()?.to_le_bytes()),
        Kind::Fixed64 => out.extend(json.integer::<u64>()?.to_le_bytes()),
        Kind::Sfixed32 => out.extend(json.integer::<i32>()?.to_le_bytes()),
        Kind::Sfixed64 => out.extend(json.integer::<i64>()?.to_le_bytes()),
        Kind::Bool => out.push(json.boolean()?.into()),
        Kind::String => out.extend(json.string()?.as_bytes()),
        Kind::Bytes | Kind::Message(_) => out.extend(json.bytes()?),
        Kind::Enum(values) => put_varint(out, enum_number(values, json)? as u64),
    }
    Ok(())
}

fn enum_number(values: &EnumDescriptor, json: &Json) -> Result<i32, DataError> {
    let number = match json {
        Json::Null if values.full_name() == NULL_VALUE => Some(0),
        Json::String(name) => values.get_value_by_name(name).map(|value| value.number()),
        _ => json.integer().ok(),
    };
    number.ok_or_else(|| {
        json.expected(&format!("one of {}", listed(values.values().map(|value| value.name().to_owned()))))
    })
}

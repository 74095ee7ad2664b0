//! Confluent's wire format. These bytes precede the payload, or are in a record header:
//!
//! ```text
//! 0, id (4 bytes, big-endian)  ┐ for Protobuf only: a count and that many message indexes,
//! 1, GUID (16 bytes)           ┘ as zigzag varints; the count 0 means the first message
//! ```

use std::fmt;
use std::str::FromStr;

use uuid::Uuid;

use crate::limits::DEPTH_MAX;
use crate::wire::{Reader, put_zigzag};
use crate::{DataError, SchemaError};

/// The record header that names the key's schema.
pub const KEY_SCHEMA_HEADER: &str = "__key_schema_id";

/// The record header that names the value's schema.
pub const VALUE_SCHEMA_HEADER: &str = "__value_schema_id";

/// Identifies a schema in a registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SchemaId {
    /// The number that the registry assigned.
    Id(u32),
    /// The GUID, which Confluent's serializers put in record headers.
    Guid([u8; 16]),
}

impl SchemaId {
    fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        match bytes.split_first()? {
            (0, rest) => rest.split_first_chunk().map(|(id, rest)| (Self::Id(u32::from_be_bytes(*id)), rest)),
            (1, rest) => rest.split_first_chunk().map(|(guid, rest)| (Self::Guid(*guid), rest)),
            _ => None,
        }
    }

    pub(crate) fn prefix(self, message_indexes: &[usize]) -> Vec<u8> {
        let mut out = match self {
            Self::Id(id) => [&[0][..], &id.to_be_bytes()].concat(),
            Self::Guid(guid) => [&[1][..], &guid].concat(),
        };
        match message_indexes {
            [] => {}
            [0] => out.push(0),
            indexes => {
                [indexes.len()].iter().chain(indexes).for_each(|number| put_zigzag(&mut out, *number as i64))
            }
        }
        out
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Guid(guid) => Uuid::from_bytes(*guid).fmt(f),
        }
    }
}

impl FromStr for SchemaId {
    type Err = SchemaError;

    fn from_str(text: &str) -> Result<Self, SchemaError> {
        let id = Uuid::try_parse(text)
            .map(|guid| Self::Guid(guid.into_bytes()))
            .or_else(|_| text.parse().map(Self::Id));
        id.map_err(|_| SchemaError(format!("a schema id is a number or a GUID, not {text:?}")))
    }
}

/// A key or value that names its schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Framed<'a> {
    /// The writer's schema.
    pub id: SchemaId,
    /// The key or value without the id.
    pub(crate) body: &'a [u8],
    /// The record header without the id.
    header_rest: Option<&'a [u8]>,
}

impl<'a> Framed<'a> {
    /// Reads the id from the record header's value, or else from the first bytes. Returns `None` if neither names a schema.
    pub fn parse(bytes: &'a [u8], header: Option<&'a [u8]>) -> Result<Option<Self>, DataError> {
        let Some(header) = header else {
            return Ok(SchemaId::split(bytes).map(|(id, body)| Self { id, body, header_rest: None }));
        };
        let (id, rest) = SchemaId::split(header)
            .ok_or_else(|| DataError::new("the schema header holds neither an id nor a GUID"))?;
        Ok(Some(Self { id, body: bytes, header_rest: Some(rest) }))
    }

    /// Protobuf's message indexes, and the payload.
    pub(crate) fn split_indexes(&self) -> Result<(Vec<usize>, &'a [u8]), DataError> {
        let mut reader = Reader(self.header_rest.unwrap_or(self.body));
        let mut next = || usize::try_from(reader.zigzag().ok()?).ok();
        let indexes = match next() {
            Some(0) => Some(vec![0]),
            Some(count @ ..=DEPTH_MAX) => (0..count).map(|_| next()).collect(),
            _ => None,
        };
        let indexes =
            indexes.ok_or_else(|| DataError::new("the message indexes after the schema id are not valid"))?;
        Ok((indexes, if self.header_rest.is_some() { self.body } else { reader.0 }))
    }
}

/// The schema that these bytes probably name, for a hint to a user who has set no registry.
///
/// Registries count ids from 1. Eight bytes are more often a big-endian integer, such as a time in milliseconds.
pub fn likely_schema_id(bytes: &[u8], header: Option<&[u8]>) -> Option<SchemaId> {
    let framed = Framed::parse(bytes, header).ok()??;
    let id_max = if bytes.len() == 8 { 0xff } else { 0xff_ffff };
    let is_likely =
        matches!(framed.id, SchemaId::Id(id) if (1..=id_max).contains(&id)) && !framed.body.is_empty();
    (header.is_some() || is_likely).then_some(framed.id)
}

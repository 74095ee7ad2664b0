//! Decodes the keys and values of consumed records to JSON.

use std::sync::Arc;

use quire_client::ConsumedRecord;
use quire_schema::{DataError, Decoded, Framed, Primitive, Schema, SchemaId};
use serde::ser::{Error, Serialize, SerializeMap, Serializer};
use serde_json::value::RawValue;

use super::cache::{CacheKey, CachedSchema, SchemaCache};
use super::registry::RegistryError;
use super::{Encoder, RecordPart, SchemaArgs};
use crate::failure::Failure;

/// Decodes records. Clones share their cached schemas. The default decodes nothing.
#[derive(Debug, Clone, Default)]
pub struct Decoder {
    pub(super) key: PartDecoder,
    pub(super) value: PartDecoder,
    /// `None` without a registry.
    pub(super) cache: Option<Arc<SchemaCache>>,
    pub(super) flags: Vec<(&'static str, String)>,
}

#[derive(Debug, Clone, Default)]
pub(super) enum PartDecoder {
    /// Only recognizes schema ids.
    #[default]
    NoRegistry,
    Off,
    Registry(Arc<SchemaCache>),
    Schema(Schema),
    Primitive(Primitive),
}

/// The results for a record's key and value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DecodedRecord {
    /// The result for the key.
    pub key: Decoding,
    /// The result for the value.
    pub value: Decoding,
}

/// The result of decoding a key or a value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Decoding {
    /// It is null, or has no schema.
    #[default]
    Plain,
    /// It was decoded.
    Json(DecodedJson),
    /// It has a schema, but was not decoded.
    Failed {
        /// Why. May quote the record.
        reason: String,
        /// Whether the cause is the registry, and not the record.
        is_registry_unavailable: bool,
    },
    /// It seems to have this schema, and no registry is set.
    NoRegistry(SchemaId),
}

/// A decoded key or value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecodedJson {
    /// JSON on one line.
    pub json: String,
    /// The stored format, such as `Avro` or `int64`.
    pub format: String,
    /// The id under which the schema was found in the registry.
    pub id: Option<SchemaId>,
    /// The name of the record type or message.
    pub name: Option<String>,
    /// Why the bytes may hold another value.
    pub ambiguity: Option<String>,
}

impl Decoder {
    /// Decodes a record. Waits only for a schema that is not cached. Cancel safe.
    pub async fn decode(&self, record: &ConsumedRecord) -> DecodedRecord {
        DecodedRecord {
            key: self.key.decode(record, RecordPart::Key).await,
            value: self.value.decode(record, RecordPart::Value).await,
        }
    }

    /// Returns a decoder that reads keys or values as big-endian numbers instead.
    #[must_use]
    pub fn with_primitives(&self, key: Option<Primitive>, value: Option<Primitive>) -> Decoder {
        let mut decoder = self.clone();
        for (primitive, part, flags) in [
            (key, &mut decoder.key, ["--key-schema", "--key-message"]),
            (value, &mut decoder.value, ["--value-schema", "--value-message"]),
        ] {
            let Some(primitive) = primitive else { continue };
            *part = PartDecoder::Primitive(primitive);
            decoder.flags.retain(|(flag, _)| !flags.contains(flag));
            decoder.flags.push((flags[0], primitive.name().to_owned()));
        }
        decoder
    }

    /// Returns the flags and values that give a command this decoder. They hold no secret.
    pub fn flags(&self) -> &[(&'static str, String)] {
        &self.flags
    }

    /// As [`SchemaArgs::default_encoder`] without flags, with this decoder's registry.
    ///
    /// # Errors
    /// As [`SchemaArgs::default_encoder`].
    pub async fn default_encoder(&self, topic: &str, part: RecordPart) -> Result<Option<Encoder>, Failure> {
        let Some(cache) = &self.cache else { return Ok(None) };
        SchemaArgs::default().subject_encoder(&cache.registry, topic, part, false).await
    }

    /// Returns whether a registry is set.
    pub fn has_registry(&self) -> bool {
        self.cache.is_some()
    }

    /// Returns whether a registry or a schema is set.
    pub fn is_active(&self) -> bool {
        [&self.key, &self.value]
            .iter()
            .any(|part| !matches!(part, PartDecoder::NoRegistry | PartDecoder::Off))
    }
}

impl PartDecoder {
    async fn decode(&self, record: &ConsumedRecord, part: RecordPart) -> Decoding {
        let bytes = if part == RecordPart::Key { &record.key } else { &record.value };
        let Some(bytes) = bytes.as_deref() else { return Decoding::Plain };
        let header = part.schema_header_value(&record.headers);
        match self {
            PartDecoder::Off => Decoding::Plain,
            PartDecoder::NoRegistry => {
                quire_schema::likely_schema_id(bytes, header).map_or(Decoding::Plain, Decoding::NoRegistry)
            }
            PartDecoder::Primitive(primitive) => match primitive.decode(bytes) {
                Ok(json) => Decoding::Json(DecodedJson {
                    json,
                    format: primitive.name().to_owned(),
                    id: None,
                    name: None,
                    ambiguity: None,
                }),
                Err(error) => Decoding::failed(error.to_string()),
            },
            PartDecoder::Schema(schema) => Decoding::new(schema, None, schema.decode_local(bytes, header)),
            PartDecoder::Registry(cache) => {
                let key = |id| CacheKey { id, topic: Arc::clone(&record.topic), part };
                decode_registered(cache, key, bytes, header).await
            }
        }
    }
}

async fn decode_registered(
    cache: &Arc<SchemaCache>,
    key: impl FnOnce(SchemaId) -> CacheKey,
    bytes: &[u8],
    header: Option<&[u8]>,
) -> Decoding {
    let framed = match Framed::parse(bytes, header) {
        Ok(Some(framed)) => framed,
        Ok(None) => return Decoding::Plain,
        Err(error) => return Decoding::failed(error.to_string()),
    };
    match cache.schema(key(framed.id)).await {
        Ok(CachedSchema { schema, other_context }) => {
            let decoded = schema.decode_framed(&framed).map(|decoded| {
                let in_context = other_context.map(|context| {
                    format!(
                        "schema {} is another one in the registry's context {context}; \
                         to use that, end the address with /contexts/{context}",
                        framed.id
                    )
                });
                Decoded { ambiguity: in_context.or(decoded.ambiguity), ..decoded }
            });
            Decoding::new(&schema, Some(framed.id), decoded)
        }
        // Every small int64 starts like this.
        Err(RegistryError::NoSchema(_)) if header.is_none() && framed.id == SchemaId::Id(0) => {
            Decoding::Plain
        }
        Err(RegistryError::NoSchema(reason)) if bytes.len() == size_of::<i64>() && header.is_none() => {
            Decoding::failed(format!("{reason}; these 8 bytes may be an int64"))
        }
        Err(RegistryError::NoSchema(reason)) => Decoding::failed(reason),
        Err(error) => Decoding::Failed { reason: error.to_string(), is_registry_unavailable: true },
    }
}

impl Decoding {
    /// Returns the decoded JSON.
    pub fn json(&self) -> Option<&str> {
        if let Decoding::Json(decoded) = self { Some(&decoded.json) } else { None }
    }

    /// Returns the id of the registered schema that decoded it.
    pub fn schema_id(&self) -> Option<SchemaId> {
        if let Decoding::Json(decoded) = self { decoded.id } else { None }
    }

    /// Returns why the decoded JSON may not be the value that was written.
    pub fn ambiguity(&self) -> Option<&str> {
        if let Decoding::Json(decoded) = self { decoded.ambiguity.as_deref() } else { None }
    }

    /// Returns why it is shown as bytes although it has a schema.
    pub fn notice(&self) -> Option<String> {
        match self {
            Decoding::Plain | Decoding::Json(_) => None,
            Decoding::Failed { reason, .. } => Some(reason.clone()),
            Decoding::NoRegistry(id) => {
                Some(format!("it seems to have schema {id} of a registry; --schema-registry URL decodes it"))
            }
        }
    }

    fn new(schema: &Schema, id: Option<SchemaId>, decoded: Result<Decoded, DataError>) -> Decoding {
        let format = schema.format().to_string();
        match (decoded, id) {
            (Ok(Decoded { json, message, ambiguity }), _) => Decoding::Json(DecodedJson {
                json,
                format,
                id,
                name: message.or_else(|| schema.name()),
                ambiguity,
            }),
            (Err(error), Some(id)) => {
                Decoding::failed(format!("it does not fit schema {id} ({format}): {error}"))
            }
            (Err(error), None) => Decoding::failed(format!("it does not fit the schema ({format}): {error}")),
        }
    }

    fn failed(reason: String) -> Decoding {
        Decoding::Failed { reason, is_registry_unavailable: false }
    }
}

impl DecodedRecord {
    /// Returns the fields that decoding adds to a record's JSON, for `#[serde(flatten)]`.
    pub fn json_fields(&self) -> impl Serialize + '_ {
        self
    }
}

impl Serialize for DecodedRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        for (decoding, [decoded, schema_id, error, warning]) in [
            (&self.key, ["key_decoded", "key_schema_id", "key_error", "key_warning"]),
            (&self.value, ["value_decoded", "value_schema_id", "value_error", "value_warning"]),
        ] {
            if let Some(json) = decoding.json() {
                map.serialize_entry(
                    decoded,
                    serde_json::from_str::<&RawValue>(json).map_err(S::Error::custom)?,
                )?;
            }
            match (decoding, decoding.schema_id()) {
                (_, Some(SchemaId::Id(id))) => map.serialize_entry(schema_id, &id)?,
                (_, Some(guid)) => map.serialize_entry(schema_id, &guid.to_string())?,
                (Decoding::Failed { reason, .. }, None) => map.serialize_entry(error, reason)?,
                _ => {}
            }
            if let Some(ambiguity) = decoding.ambiguity() {
                map.serialize_entry(warning, ambiguity)?;
            }
        }
        map.end()
    }
}

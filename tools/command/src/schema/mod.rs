//! Keys and values that have a schema. `quire-schema` converts between their bytes and JSON; this module finds the schema.
//!
//! ```text
//! flags ─► SchemaArgs ─► Decoder, Encoder ─► cache ─► registry (HTTP)
//!              ▲
//!       RegistrySettings: flag, environment or profile
//! ```
//! A record supplies only a schema's id, never an address or a path.

mod args;
mod cache;
mod decoder;
mod encoder;
mod registry;
mod settings;

use quire_client::Header;

pub use args::SchemaArgs;
pub use decoder::{DecodedJson, DecodedRecord, Decoder, Decoding};
pub use encoder::Encoder;
pub use quire_schema::{Primitive, SchemaId, likely_schema_id};
pub use settings::RegistrySettings;

/// The key or the value of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RecordPart {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl RecordPart {
    /// Returns the word that flags, subjects and JSON fields use.
    pub fn name(self) -> &'static str {
        match self {
            RecordPart::Key => "key",
            RecordPart::Value => "value",
        }
    }

    /// Returns the subject under which serializers register a topic's schemas by default.
    pub fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }

    /// Returns the name of the header that may hold the schema's id.
    pub fn schema_header(self) -> &'static str {
        match self {
            RecordPart::Key => quire_schema::KEY_SCHEMA_HEADER,
            RecordPart::Value => quire_schema::VALUE_SCHEMA_HEADER,
        }
    }

    /// Returns whether a key or value has a schema's id, before its bytes or in a header. It is then encoded already.
    pub fn has_schema_id(self, bytes: &[u8], headers: &[Header]) -> bool {
        // A zero byte and the id precede a registered key or value.
        const ID_PREFIX_LEN: usize = 5;
        self.schema_header_value(headers).is_some() || (bytes.len() >= ID_PREFIX_LEN && bytes[0] == 0)
    }

    /// Returns the value of the last [`RecordPart::schema_header`].
    pub fn schema_header_value(self, headers: &[Header]) -> Option<&[u8]> {
        headers.iter().rfind(|header| header.key == self.schema_header())?.value.as_deref()
    }
}

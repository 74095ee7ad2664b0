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

pub use args::SchemaArgs;
pub use decoder::{DecodedJson, DecodedRecord, Decoder, Decoding};
pub use encoder::Encoder;
pub use quire_schema::{Primitive, SchemaId};
pub use settings::RegistrySettings;

/// The key or the value of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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

    /// Returns the name of the header that may hold the schema's id.
    pub fn schema_header(self) -> &'static str {
        match self {
            RecordPart::Key => quire_schema::KEY_SCHEMA_HEADER,
            RecordPart::Value => quire_schema::VALUE_SCHEMA_HEADER,
        }
    }
}

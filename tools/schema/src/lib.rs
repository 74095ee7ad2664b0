//! Decodes and encodes keys and values with Avro, Protobuf and JSON schemas.
//!
//! The crate is synchronous and uses no network. Only [`Schema::load`] reads files. JSON crosses the interface as text, because
//! `serde_json::Value` rounds long numbers. README.md lists the JSON form of every type.

#![forbid(unsafe_code)]

mod avro;
mod decimal;
mod error;
mod files;
mod framing;
mod json;
mod json_schema;
mod large_bounds;
pub mod limits;
mod output;
mod primitive;
mod protobuf;
mod row;
mod schema;
mod spreadsheet;
mod time;
mod wire;

pub use decimal::Decimal;
pub use error::{DataError, SchemaError};
pub use framing::{Framed, KEY_SCHEMA_HEADER, SchemaId, VALUE_SCHEMA_HEADER, likely_schema_id};
pub use primitive::Primitive;
pub use schema::{Decoded, Format, Reference, Schema};

#[cfg(test)]
mod tests;

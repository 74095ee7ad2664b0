//! One interface for the three formats.

use std::collections::HashSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::avro::Avro;
use crate::files::{self, Files};
use crate::json_schema::{self, JsonSchema};
use crate::protobuf::{self, Protobuf};
use crate::{DataError, Framed, SchemaError, SchemaId, likely_schema_id, row};

/// A schema language.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Format {
    /// Apache Avro, in its binary encoding.
    Avro,
    /// Protocol Buffers, proto2 or proto3.
    Protobuf,
    /// JSON Schema, drafts 4 to 2020-12.
    Json,
}

impl Format {
    /// Reads a registry's `schemaType`, which is left out for Avro.
    pub fn from_registry(schema_type: Option<&str>) -> Result<Self, SchemaError> {
        let name = schema_type.unwrap_or("avro");
        let format = [Self::Avro, Self::Protobuf, Self::Json]
            .into_iter()
            .find(|format| format.name().eq_ignore_ascii_case(name));
        format.ok_or_else(|| SchemaError(format!("the schema type {name:?} is not AVRO, PROTOBUF or JSON")))
    }

    /// The name in JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "avro",
            Self::Protobuf => "protobuf",
            Self::Json => "json",
        }
    }

    fn of_file(path: &Path, text: &str) -> Self {
        match path.extension().unwrap_or_default().to_ascii_lowercase().to_str() {
            Some("avsc") => Self::Avro,
            Some("proto") => Self::Protobuf,
            _ if Avro::is_recognized(text) => Self::Avro,
            Some("json") => Self::Json,
            _ if text.trim_start().starts_with(['{', '[']) => Self::Json,
            _ => Self::Protobuf,
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Avro => "Avro",
            Self::Protobuf => "Protobuf",
            Self::Json => "JSON Schema",
        })
    }
}

/// A schema that another one refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// An Avro type's name, the path of a Protobuf import, or the target of a `$ref`.
    pub name: String,
    /// The referenced schema.
    pub text: String,
}

/// A decoded key or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// Compact JSON on one line.
    pub json: String,
    /// The full name of a Protobuf message.
    pub message: Option<String>,
    /// The other value that the bytes hold if a certain writer produced them.
    pub ambiguity: Option<String>,
}

impl Decoded {
    fn plain(json: String) -> Decoded {
        Decoded { json, message: None, ambiguity: None }
    }
}

/// A parsed schema with its references. Clones share it.
#[derive(Clone)]
pub struct Schema(Codec);

#[derive(Clone)]
enum Codec {
    Avro(Arc<Avro>),
    Protobuf(Protobuf),
    Json(Arc<JsonSchema>),
}

impl Schema {
    /// Parses a registry's schema, and reads no file. `references` includes the indirect ones; the first of each name counts.
    pub fn parse(format: Format, text: &str, references: &[Reference]) -> Result<Self, SchemaError> {
        let mut names = HashSet::new();
        let references: Vec<_> =
            references.iter().filter(|reference| names.insert(&reference.name)).collect();
        let referenced_bytes: usize = references.iter().map(|reference| reference.text.len()).sum();
        files::check_size(text.len() + referenced_bytes, references.len())?;
        Ok(Self(match format {
            Format::Avro => Codec::Avro(Avro::parse(text, &references)?.into()),
            Format::Protobuf => Codec::Protobuf(Protobuf::parse(text, &references)?),
            Format::Json => Codec::Json(JsonSchema::parse(text, &references)?.into()),
        }))
    }

    /// Reads an Avro schema, a `.proto` file, a descriptor set or a JSON Schema. Its references are in `import_dirs` or beside it.
    pub fn load(path: &Path, import_dirs: &[PathBuf]) -> Result<Self, SchemaError> {
        let load = || {
            let files = Files::new(path, import_dirs)?;
            let bytes = files.read(path)?;
            if let Some(set) = protobuf::descriptor_set(&bytes) {
                return Protobuf::load_set(&set, &files).map(Codec::Protobuf);
            }
            let text = files::text(&bytes)?;
            if text.trim().is_empty() {
                return Err(SchemaError::new("the file is empty"));
            }
            Ok(match Format::of_file(path, &text) {
                Format::Avro => Codec::Avro(Avro::load(&text, &files)?.into()),
                Format::Protobuf => Codec::Protobuf(Protobuf::load(&text, &files)?),
                Format::Json => Codec::Json(JsonSchema::load(&text, files)?.into()),
            })
        };
        load().map(Self).map_err(|error| error.within(path.display()))
    }

    /// Selects a Protobuf message by its full name or a unique end of it. The default is the file's first message.
    pub fn with_message(&self, name: &str) -> Result<Self, SchemaError> {
        match &self.0 {
            Codec::Protobuf(protobuf) => protobuf.with_message(name).map(Codec::Protobuf).map(Self),
            _ => {
                Err(SchemaError(format!("only Protobuf has messages, and this schema is {}", self.format())))
            }
        }
    }

    /// The schema's language.
    pub fn format(&self) -> Format {
        match self.0 {
            Codec::Avro(_) => Format::Avro,
            Codec::Protobuf(_) => Format::Protobuf,
            Codec::Json(_) => Format::Json,
        }
    }

    /// The full name of the record or message, or the title of a JSON Schema.
    pub fn name(&self) -> Option<String> {
        let name = match &self.0 {
            Codec::Avro(avro) => avro.name(),
            Codec::Protobuf(protobuf) => Some(protobuf.name()),
            Codec::Json(schema) => schema.title(),
        };
        name.map(str::to_owned)
    }

    /// Decodes a payload that has no prefix.
    pub fn decode(&self, payload: &[u8]) -> Result<Decoded, DataError> {
        match &self.0 {
            Codec::Avro(avro) => avro.decode(payload).map(Decoded::plain),
            Codec::Protobuf(protobuf) => protobuf.decode(payload),
            Codec::Json(_) => json_schema::decode(payload).map(Decoded::plain),
        }
    }

    /// Decodes a key or value that names this schema.
    pub fn decode_framed(&self, framed: &Framed<'_>) -> Result<Decoded, DataError> {
        match &self.0 {
            Codec::Avro(avro) => {
                let json = avro.decode_framed(framed.body)?;
                let ambiguity = avro.decimal_with_length(framed.body).filter(|other| *other != json).map(|other| {
format!("it is {other} instead of {json} if Quire 0.1.3 wrote it, because that release put a length before a decimal")
});
                Ok(Decoded { json, message: None, ambiguity })
            }
            Codec::Protobuf(protobuf) => protobuf.decode_framed(framed),
            Codec::Json(_) => self.decode(framed.body),
        }
    }

    /// Decodes bytes with or without a prefix, and ignores its id.
    pub fn decode_local(&self, bytes: &[u8], header: Option<&[u8]>) -> Result<Decoded, DataError> {
        let Some(framed) = Framed::parse(bytes, header)? else { return self.decode(bytes) };
        // Only an Avro payload can start with a magic byte. The likelier reading goes first, and its error is reported.
        if header.is_some() || self.format() != Format::Avro {
            self.decode_framed(&framed)
        } else if likely_schema_id(bytes, None).is_some() {
            self.decode_framed(&framed).or_else(|error| self.decode(bytes).or(Err(error)))
        } else {
            self.decode(bytes).or_else(|error| self.decode_framed(&framed).or(Err(error)))
        }
    }

    /// Checks JSON against the schema, and returns the payload without a prefix.
    pub fn encode(&self, json: &str) -> Result<Vec<u8>, DataError> {
        match &self.0 {
            Codec::Avro(avro) => avro.encode(json),
            Codec::Protobuf(protobuf) => protobuf.encode(json),
            Codec::Json(schema) => schema.encode(json),
        }
    }

    /// Like [`Schema::encode`], for a payload whose schema id goes before it or into a header.
    pub fn encode_framed(&self, json: &str) -> Result<Vec<u8>, DataError> {
        match &self.0 {
            Codec::Avro(avro) => avro.encode_framed(json),
            _ => self.encode(json),
        }
    }

    /// Encodes a CSV row, given as a JSON object of strings. A cell is read as JSON unless its field takes text.
    ///
    /// An empty cell is null if its field allows that, or else an empty string, or else left out. A spreadsheet's day number or
    /// rounded number is refused.
    pub fn encode_row(&self, json: &str) -> Result<Vec<u8>, DataError> {
        self.encode(&row::typed(json, |name| match &self.0 {
            Codec::Avro(avro) => avro.column(name),
            Codec::Protobuf(protobuf) => protobuf.column(name),
            Codec::Json(schema) => schema.column(name),
        })?)
    }

    /// Refuses a CSV cell that is a whole key, if [`Schema::encode_row`] would refuse its number in a field of that type.
    pub fn check_cell(&self, cell: &str) -> Result<(), DataError> {
        let Codec::Avro(avro) = &self.0 else { return Ok(()) };
        avro.whole_column().map_or(Ok(()), |column| column.check(cell))
    }

    /// Describes the first number in a CSV row that [`Schema::encode_row`] accepts, and that a spreadsheet saves for another date.
    pub fn row_ambiguity(&self, json: &str) -> Option<String> {
        let Codec::Avro(avro) = &self.0 else { return None };
        let row = crate::json::Json::parse(json).ok()?;
        row.members().ok()?.iter().find_map(|(name, cell)| avro.column(name)?.ambiguity(cell.string().ok()?))
    }

    /// Does the same for a CSV cell that is a whole key.
    pub fn cell_ambiguity(&self, cell: &str) -> Option<String> {
        let Codec::Avro(avro) = &self.0 else { return None };
        avro.whole_column()?.ambiguity(cell)
    }

    /// The bytes that name this schema, before a payload or in a record header.
    pub fn prefix(&self, id: SchemaId) -> Vec<u8> {
        match &self.0 {
            Codec::Protobuf(protobuf) => id.prefix(&protobuf.indexes()),
            _ => id.prefix(&[]),
        }
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Schema").field(&self.format()).field(&self.name()).finish()
    }
}

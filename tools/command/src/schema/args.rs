//! The flags that choose a registry and schemas.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use clap::Args;
use quire_schema::{Primitive, Schema};

use super::cache::SchemaCache;
use super::decoder::PartDecoder;
use super::encoder::Codec;
use super::registry::{RegisteredSchema, Registry, SchemaLookup};
use super::{Decoder, Encoder, RecordPart, RegistrySettings};
use crate::advice;
use crate::choice::ClusterChoice;
use crate::failure::Failure;
use crate::flags::path_parser;

const HEADING: &str = "Schemas";

/// The schemas of keys and values.
#[derive(Debug, Clone, Default, Args)]
pub struct SchemaArgs {
    /// A registry with Confluent's HTTP interface, or none [default: the environment variable QUIRE_SCHEMA_REGISTRY, else that of
    /// 'quire profile registry']
    #[arg(long, value_name = "URL", help_heading = HEADING)]
    schema_registry: Option<String>,
    /// The schema of values: a file (.avsc, .proto, descriptor set, JSON Schema), registry, subject:NAME, subject:NAME@VERSION, id:N,
    /// int16, int32, int64, float, double or none
    #[arg(long, value_name = "SCHEMA", help_heading = HEADING)]
    value_schema: Option<SchemaChoice>,
    /// The schema of keys, in the same forms
    #[arg(long, value_name = "SCHEMA", help_heading = HEADING)]
    key_schema: Option<SchemaChoice>,
    /// The Protobuf message of values [default: the schema's first]
    #[arg(long, value_name = "NAME", requires = "value_schema", help_heading = HEADING)]
    value_message: Option<String>,
    /// The Protobuf message of keys
    #[arg(long, value_name = "NAME", requires = "key_schema", help_heading = HEADING)]
    key_message: Option<String>,
    /// Also look in this folder for the files that a schema imports; may be repeated
    #[arg(long, value_name = "DIR", value_parser = path_parser(), help_heading = HEADING)]
    schema_path: Vec<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum SchemaChoice {
    None,
    /// Decodes by each record's id, and encodes with the latest version of the topic's subject.
    Registry,
    Registered(SchemaLookup),
    Primitive(Primitive),
    File(PathBuf),
}

impl SchemaArgs {
    /// Creates the decoder. Contacts the registry only for a schema that a flag names; `topic` chooses the context of its id.
    ///
    /// # Errors
    /// If the registry's settings are invalid, or a named schema cannot be loaded.
    pub async fn decoder(&self, choice: &ClusterChoice, topic: Option<&str>) -> Result<Decoder, Failure> {
        let cache = self.registry(choice)?.map(|registry| Arc::new(SchemaCache::new(registry)));
        Ok(Decoder {
            key: self.part_decoder(RecordPart::Key, topic, cache.clone()).await?,
            value: self.part_decoder(RecordPart::Value, topic, cache.clone()).await?,
            cache,
            flags: self.given_flags(),
        })
    }

    /// Creates the encoder for a topic's keys or values, if a flag names their schema.
    ///
    /// # Errors
    /// If the schema cannot be loaded, or has rules.
    pub async fn encoder(
        &self,
        choice: &ClusterChoice,
        topic: &str,
        part: RecordPart,
        is_id_in_header: bool,
    ) -> Result<Option<Encoder>, Failure> {
        let bare = |codec| Encoder { codec, prefix: Vec::new(), header: None };
        let lookup = match self.flags(part).0 {
            None | Some(SchemaChoice::None) => return Ok(None),
            Some(SchemaChoice::Primitive(primitive)) => return Ok(Some(bare(Codec::Primitive(*primitive)))),
            Some(SchemaChoice::File(path)) => return Ok(Some(bare(Codec::Schema(self.load(part, path)?)))),
            Some(SchemaChoice::Registry) => {
                SchemaLookup::Subject { name: part.subject(topic), version: None }
            }
            Some(SchemaChoice::Registered(lookup)) => lookup.clone(),
        };
        let registry = self.registry(choice)?.ok_or_else(|| no_registry(part))?;
        Ok(Some(self.registered_encoder(&registry, topic, part, &lookup, is_id_in_header).await?))
    }

    /// Creates the encoder for the latest version of the topic's subject, if the registry has one and no flag chooses a schema.
    ///
    /// # Errors
    /// If the registry fails, or the schema cannot be loaded or has rules.
    pub async fn default_encoder(
        &self,
        choice: &ClusterChoice,
        topic: &str,
        part: RecordPart,
        is_id_in_header: bool,
    ) -> Result<Option<Encoder>, Failure> {
        if self.flags(part).0.is_some() {
            return Ok(None);
        }
        let Some(registry) = self.registry(choice)? else { return Ok(None) };
        self.subject_encoder(&registry, topic, part, is_id_in_header).await
    }

    pub(super) async fn subject_encoder(
        &self,
        registry: &Registry,
        topic: &str,
        part: RecordPart,
        is_id_in_header: bool,
    ) -> Result<Option<Encoder>, Failure> {
        if !registry
            .has_subject(part.subject(topic))
            .await
            .map_err(|error| Failure::failed(error.to_string()))?
        {
            return Ok(None);
        }
        let lookup = SchemaLookup::Subject { name: part.subject(topic), version: None };
        Ok(Some(self.registered_encoder(registry, topic, part, &lookup, is_id_in_header).await?))
    }

    async fn registered_encoder(
        &self,
        registry: &Registry,
        topic: &str,
        part: RecordPart,
        lookup: &SchemaLookup,
        is_id_in_header: bool,
    ) -> Result<Encoder, Failure> {
        let RegisteredSchema { schema, id, guid, has_rules, .. } =
            self.fetch(part, Some(topic), registry, lookup).await?;
        if has_rules {
            return Err(Failure::failed(format!("{lookup} has rules, which Quire does not run"))
                .hint("rules may encrypt or check fields: write these records with Confluent's serializer"));
        }
        let (prefix, header) = match is_id_in_header {
            true => (Vec::new(), Some(schema.prefix(guid.unwrap_or(id)).into())),
            false => (schema.prefix(id), None),
        };
        Ok(Encoder { codec: Codec::Schema(schema), prefix, header })
    }

    /// Returns whether the command line names a registry, and no schema.
    pub fn names_only_registry(&self) -> bool {
        self.schema_registry.as_ref().is_some_and(|url| url != "none")
            && self.key_schema.is_none()
            && self.value_schema.is_none()
    }

    async fn part_decoder(
        &self,
        part: RecordPart,
        topic: Option<&str>,
        cache: Option<Arc<SchemaCache>>,
    ) -> Result<PartDecoder, Failure> {
        Ok(match (self.flags(part).0, cache) {
            (None, None) if self.schema_registry.is_none() => PartDecoder::NoRegistry,
            (None, None) | (Some(SchemaChoice::None), _) => PartDecoder::Off,
            (Some(SchemaChoice::Primitive(primitive)), _) => PartDecoder::Primitive(*primitive),
            (Some(SchemaChoice::File(path)), _) => PartDecoder::Schema(self.load(part, path)?),
            (None | Some(SchemaChoice::Registry), Some(cache)) => PartDecoder::Registry(cache),
            (Some(SchemaChoice::Registered(lookup)), Some(cache)) => {
                PartDecoder::Schema(self.fetch(part, topic, &cache.registry, lookup).await?.schema)
            }
            (Some(_), None) => return Err(no_registry(part)),
        })
    }

    fn given_flags(&self) -> Vec<(&'static str, String)> {
        let single = [
            ("--schema-registry", self.schema_registry.clone()),
            ("--key-schema", self.key_schema.as_ref().map(ToString::to_string)),
            ("--key-message", self.key_message.clone()),
            ("--value-schema", self.value_schema.as_ref().map(ToString::to_string)),
            ("--value-message", self.value_message.clone()),
        ];
        let folders = self.schema_path.iter().map(|folder| ("--schema-path", absolute_text(folder)));
        single.into_iter().filter_map(|(flag, value)| Some((flag, value?))).chain(folders).collect()
    }

    fn flags(&self, part: RecordPart) -> (Option<&SchemaChoice>, Option<&str>) {
        match part {
            RecordPart::Key => (self.key_schema.as_ref(), self.key_message.as_deref()),
            RecordPart::Value => (self.value_schema.as_ref(), self.value_message.as_deref()),
        }
    }

    fn registry(&self, choice: &ClusterChoice) -> Result<Option<Registry>, Failure> {
        RegistrySettings::choose(self.schema_registry.as_deref(), choice)?.map(Registry::new).transpose()
    }

    fn load(&self, part: RecordPart, path: &Path) -> Result<Schema, Failure> {
        let schema =
            Schema::load(path, &self.schema_path).map_err(|error| Failure::usage(error.to_string()))?;
        self.select_message(part, schema)
    }

    async fn fetch(
        &self,
        part: RecordPart,
        topic: Option<&str>,
        registry: &Registry,
        lookup: &SchemaLookup,
    ) -> Result<RegisteredSchema, Failure> {
        let subject = topic.map(|topic| part.subject(topic));
        let found = registry
            .fetch(lookup, subject.as_deref())
            .await
            .map_err(|error| Failure::failed(error.to_string()))?;
        Ok(RegisteredSchema { schema: self.select_message(part, found.schema)?, ..found })
    }

    fn select_message(&self, part: RecordPart, schema: Schema) -> Result<Schema, Failure> {
        let Some(name) = self.flags(part).1 else { return Ok(schema) };
        schema
            .with_message(name)
            .map_err(|error| Failure::usage(format!("--{}-message: {error}", part.name())))
    }
}

fn no_registry(part: RecordPart) -> Failure {
    Failure::usage(format!("--{}-schema names a registered schema, and no registry is set", part.name()))
        .hint(format!("give --schema-registry URL   or: {}", advice!("profile registry URL")))
}

fn absolute_text(path: &Path) -> String {
    std::path::absolute(path).as_deref().unwrap_or(path).display().to_string()
}

impl fmt::Display for SchemaChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaChoice::None => f.write_str("none"),
            SchemaChoice::Registry => f.write_str("registry"),
            SchemaChoice::Registered(SchemaLookup::Id(id)) => write!(f, "id:{id}"),
            SchemaChoice::Registered(SchemaLookup::Subject { name, version: None }) => {
                write!(f, "subject:{name}@latest")
            }
            SchemaChoice::Registered(SchemaLookup::Subject { name, version: Some(version) }) => {
                write!(f, "subject:{name}@{version}")
            }
            SchemaChoice::Primitive(primitive) => f.write_str(primitive.name()),
            SchemaChoice::File(path) => f.write_str(&absolute_text(path)),
        }
    }
}

impl FromStr for SchemaChoice {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<SchemaChoice, Self::Err> {
        if let Some(id) = text.strip_prefix("id:") {
            let id = id.parse().map_err(|_| "write a schema's number or GUID, e.g. id:7")?;
            return Ok(SchemaChoice::Registered(SchemaLookup::Id(id)));
        }
        if let Some(subject) = text.strip_prefix("subject:") {
            const USAGE: &str = "write a subject and an optional version, e.g. subject:orders-value@3";
            let (name, version) = match subject.rsplit_once('@').unwrap_or((subject, "latest")) {
                ("", _) => return Err(USAGE),
                (name, "latest") => (name, None),
                (name, version) => (name, Some(version.parse().map_err(|_| USAGE)?)),
            };
            return Ok(SchemaChoice::Registered(SchemaLookup::Subject { name: name.to_owned(), version }));
        }
        match (text, Primitive::from_name(text)) {
            ("none", _) => Ok(SchemaChoice::None),
            ("registry", _) => Ok(SchemaChoice::Registry),
            (_, Some(primitive)) => Ok(SchemaChoice::Primitive(primitive)),
            _ if text.contains("://")
                || text.starts_with('{')
                || !text.contains(['.', '/']) && !Path::new(text).is_file() =>
            {
                Err(
                    "write a file's name, registry, subject:NAME, id:N, int16, int32, int64, float, double or none",
                )
            }
            _ => Ok(SchemaChoice::File(quire_base::home::from_home(text.into()))),
        }
    }
}

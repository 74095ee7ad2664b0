//! Encodes the keys and values of the input with their schemas.
//!
//! Without a flag, a part has the schema that the registry has for the topic. A part without that schema's id would stop the consumers
//! that use the registry, so it is encoded or refused.

use futures_util::future::join_all;
use quire_command::choice::ClusterChoice;
use quire_command::failure::Failure;
use quire_command::output::one_line;
use quire_command::schema::{Encoder, RecordPart};
use quire_protocol::batch::Header;

use super::{Input, ProduceArgs};
use quire_command::record_input::{InputError, InputRecord};

pub(super) struct RecordEncoder {
    encoders: Vec<PartEncoder>,
    input: Input,
    has_warned_of_dates: bool,
}

struct PartEncoder {
    part: RecordPart,
    /// Only a default can be an error. It stops the first record that needs the schema, so a dump loads without the registry.
    encoder: Result<Encoder, String>,
    /// Whether no flag has chosen the schema. Bytes that have a schema's id then stay as they are.
    is_default: bool,
}

impl RecordEncoder {
    pub(super) async fn load(choice: &ClusterChoice, args: &ProduceArgs) -> Result<RecordEncoder, Failure> {
        let parts = [RecordPart::Key, RecordPart::Value];
        let mut encoders = Vec::new();
        for part in parts {
            let encoder = args.schema.encoder(choice, &args.topic, part, args.schema_id_in_header).await?;
            encoders.extend(encoder.map(|encoder| PartEncoder {
                part,
                encoder: Ok(encoder),
                is_default: false,
            }));
        }
        let defaults = parts
            .map(|part| args.schema.default_encoder(choice, &args.topic, part, args.schema_id_in_header));
        for (part, found) in parts.into_iter().zip(join_all(defaults).await) {
            let encoder = match found {
                Ok(None) => continue,
                Ok(Some(encoder)) => Ok(encoder),
                Err(Failure::Error { what, .. }) => Err(what),
                Err(failure) => return Err(failure),
            };
            encoders.push(PartEncoder { part, encoder, is_default: true });
        }

        if args.schema.names_only_registry() && encoders.is_empty() {
            return Err(Failure::usage(format!(
                "--schema-registry encodes nothing: it has no subject {}-value",
                args.topic
            ))
            .hint("name a schema with --value-schema, or leave out --schema-registry"));
        }
        if args.schema_id_in_header
            && encoders.iter().all(|it| it.encoder.as_ref().is_ok_and(|encoder| encoder.header().is_none()))
        {
            return Err(Failure::usage("--schema-id-in-header needs a registered schema")
                .hint("give --value-schema registry"));
        }
        Ok(RecordEncoder { encoders, input: args.input, has_warned_of_dates: false })
    }

    /// Returns the parts that the input has as JSON. A dump's decoded JSON replaces its bytes only if a flag asks for that.
    pub(super) fn parts(&self) -> Vec<RecordPart> {
        let is_json =
            |it: &&PartEncoder| !it.is_default || (it.encoder.is_ok() && self.input != Input::Ndjson);
        self.encoders.iter().filter(is_json).map(|it| it.part).collect()
    }

    /// A null key and a tombstone stay null.
    pub(super) fn encode(&mut self, source_name: &str, input: &mut InputRecord) -> Result<(), InputError> {
        let record = &mut input.record;
        let mut ambiguity = None;
        let is_csv = self.input == Input::Csv;
        for PartEncoder { part, encoder, is_default } in &self.encoders {
            let name = part.name();
            let error = |what: String, advice: String| InputError {
                source_name: source_name.to_owned(),
                line: input.line,
                what,
                advice,
            };
            let refused = |why: &str, advice: &str| {
                let advice = match is_default {
                    true => format!(
                        "the registry has a schema for this topic; to write {name}s without it: --{name}-schema none"
                    ),
                    false => format!("{advice} --{name}-schema"),
                };
                error(format!("the {name} does not fit its schema: {}", one_line(why)), advice)
            };
            let is_key = *part == RecordPart::Key;
            let Some(bytes) = (if is_key { &mut record.key } else { &mut record.value }) else { continue };
            if *is_default && part.has_schema_id(bytes, &record.headers) {
                continue;
            }

            let encoder = encoder.as_ref().map_err(|why| {
                let advice = "to write keys and values as they are: --schema-registry none";
                error(format!("the {name} may need the topic's schema: {why}"), advice.to_owned())
            })?;
            let text = str::from_utf8(bytes).ok().filter(|text| !text.starts_with('\0'));
            let text = text
                .ok_or_else(|| refused("it is not text in UTF-8", "if it is encoded already, leave out"))?;
            let encoded = match (is_csv, is_key) {
                (true, false) => encoder.encode_row(text),
                (true, true) => encoder.encode_cell(text),
                (false, _) => encoder.encode(text),
            };
            if let Some(schema) = encoder.schema().filter(|_| is_csv && !self.has_warned_of_dates) {
                ambiguity = ambiguity.or(if is_key {
                    schema.cell_ambiguity(text)
                } else {
                    schema.row_ambiguity(text)
                });
            }
            let advice = format_args!(
                "correct the record, or check --input, --{}-message for Protobuf, and",
                part.name()
            );
            *bytes = encoded.map_err(|error| refused(&error.to_string(), &advice.to_string()))?;
            // Readers would prefer the id in a header that a dump has kept.
            record.headers.retain(|header| header.key != part.schema_header());
            record.headers.extend(
                encoder.header().map(|id| Header { key: part.schema_header().to_owned(), value: Some(id) }),
            );
        }
        if let Some(ambiguity) = ambiguity {
            self.has_warned_of_dates = true;
            let warning = format!(
                "warning: {source_name}:{}: {ambiguity}; if a spreadsheet saved this file, format its dates as YYYY-MM-DD",
                input.line
            );
            add_note(&mut input.note, &warning);
        }
        Ok(())
    }
}

fn add_note(note: &mut Option<String>, line: &str) {
    *note = Some(note.take().map(|note| note + "\n").unwrap_or_default() + line);
}

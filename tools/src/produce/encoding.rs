//! Encodes the keys and values of the input with their schemas.

use quire_command::choice::ClusterChoice;
use quire_command::failure::Failure;
use quire_command::output::one_line;
use quire_command::schema::{Encoder, RecordPart, likely_schema_id};
use quire_protocol::batch::Header;

use super::{Input, ProduceArgs};
use crate::record_input::{InputError, InputRecord};

pub(super) struct RecordEncoder {
    encoders: Vec<(RecordPart, Encoder)>,
    is_csv: bool,
    topic: String,
    /// The parts that have a schema in the registry and no encoder, until the warning about each.
    unchosen: Vec<RecordPart>,
    has_warned_of_dates: bool,
}

impl RecordEncoder {
    pub(super) async fn load(choice: &ClusterChoice, args: &ProduceArgs) -> Result<RecordEncoder, Failure> {
        if args.schema.names_only_registry() {
            return Err(Failure::usage("--schema-registry alone encodes nothing").hint(format!(
                "for the latest version of the subject {}-value, add: --value-schema registry",
                args.topic
            )));
        }
        let mut encoders = Vec::new();
        for part in [RecordPart::Key, RecordPart::Value] {
            let encoder = args.schema.encoder(choice, &args.topic, part, args.schema_id_in_header).await?;
            encoders.extend(encoder.map(|encoder| (part, encoder)));
        }
        if args.schema_id_in_header && encoders.iter().all(|(_, encoder)| encoder.header().is_none()) {
            return Err(Failure::usage("--schema-id-in-header needs a registered schema")
                .hint("give --value-schema registry"));
        }
        let unchosen = args.schema.unchosen_parts(choice, &args.topic).await;
        Ok(RecordEncoder {
            encoders,
            is_csv: args.input == Input::Csv,
            topic: args.topic.clone(),
            unchosen,
            has_warned_of_dates: false,
        })
    }

    /// Returns the parts that have a schema.
    pub(super) fn parts(&self) -> Vec<RecordPart> {
        self.encoders.iter().map(|(part, _)| *part).collect()
    }

    /// A null key and a tombstone stay null.
    pub(super) fn encode(
        &mut self,
        source_name: &str,
        mut input: InputRecord,
    ) -> Result<InputRecord, InputError> {
        let record = &mut input.record;
        let mut ambiguity = None;
        for (part, encoder) in &self.encoders {
            let refused = |why: &str, advice: &str| InputError {
                source_name: source_name.to_owned(),
                line: input.line,
                what: format!("the {} does not fit its schema: {}", part.name(), one_line(why)),
                advice: format!("{advice} --{}-schema", part.name()),
            };
            let is_key = *part == RecordPart::Key;
            let Some(bytes) = (if is_key { &mut record.key } else { &mut record.value }) else { continue };
            let text = str::from_utf8(bytes).ok().filter(|text| !text.starts_with('\0'));
            let text = text
                .ok_or_else(|| refused("it is not text in UTF-8", "if it is encoded already, leave out"))?;
            let encoded = match (self.is_csv, is_key) {
                (true, false) => encoder.encode_row(text),
                (true, true) => encoder.encode_cell(text),
                (false, _) => encoder.encode(text),
            };
            if let Some(schema) = encoder.schema().filter(|_| self.is_csv && !self.has_warned_of_dates) {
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
        self.warn_of_plain_parts(&mut input);
        Ok(input)
    }

    /// A dump's records have their ids already, and get no warning.
    fn warn_of_plain_parts(&mut self, input: &mut InputRecord) {
        let record = &input.record;
        let is_plain = |part: &mut RecordPart| {
            let bytes = if *part == RecordPart::Key { &record.key } else { &record.value };
            let header = part.schema_header_value(&record.headers);
            bytes.as_ref().is_some_and(|bytes| likely_schema_id(bytes, header).is_none())
        };
        for part in self.unchosen.extract_if(.., is_plain) {
            let name = part.name();
            let warning = format!(
                "warning: the registry has a schema for {}, and these {name}s are written without it; \
                 to encode them, add: --{name}-schema registry   to write them as they are: --{name}-schema none",
                part.subject(&self.topic)
            );
            add_note(&mut input.note, &warning);
        }
    }
}

fn add_note(note: &mut Option<String>, line: &str) {
    *note = Some(note.take().map(|note| note + "\n").unwrap_or_default() + line);
}

//! Decodes and filters records, and reports those that do not decode.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use quire_client::ConsumedRecord;
use quire_command::failure::Exit;
use quire_command::output::{self, counted, one_line};
use quire_command::record::field::as_json;
use quire_command::record::filter::FilterArgs;
use quire_command::schema::{DecodedRecord, Decoder, Decoding};

/// The number of records whose reasons are printed.
const WARNINGS_MAX: u64 = 5;

#[derive(Debug, Default)]
pub(crate) struct RecordSelection {
    pub(crate) decoder: Decoder,
    filter: FilterArgs,
    undecoded: AtomicU64,
    was_registry_unavailable: AtomicBool,
    has_hinted: AtomicBool,
    ambiguous: AtomicU64,
}

impl RecordSelection {
    pub(crate) fn new(decoder: Decoder, filter: FilterArgs) -> RecordSelection {
        RecordSelection { decoder, filter, ..RecordSelection::default() }
    }

    pub(crate) fn has_filter(&self) -> bool {
        !self.filter.is_empty()
    }

    pub(crate) fn was_registry_unavailable(&self) -> bool {
        self.was_registry_unavailable.load(Relaxed)
    }

    /// Decodes a record, and returns the result if the record passes the filter.
    pub(crate) async fn select(&self, record: &ConsumedRecord) -> Option<DecodedRecord> {
        let decoded = self.decode(record).await;
        if self.filter.reads_value_field()
            && matches!(decoded.value, Decoding::Plain)
            && record.value.as_deref().is_some_and(|value| as_json(value).is_none())
            && !self.has_hinted.swap(true, Relaxed)
        {
            output::note(&format!(
                "hint: --field skips values that are not JSON, such as offset {} of partition {}; --value-schema decodes them",
                record.offset, record.partition
            ));
        }
        self.filter.matches_decoded(record, decoded.key.json(), decoded.value.json()).then_some(decoded)
    }

    /// Decodes a record, and reports a failure.
    pub(crate) async fn decode(&self, record: &ConsumedRecord) -> DecodedRecord {
        let decoded = self.decoder.decode(record).await;
        let mut has_failed = false;
        for (part, decoding) in [("value", &decoded.value), ("key", &decoded.key)] {
            if let Some(ambiguity) = decoding.ambiguity()
                && self.ambiguous.fetch_add(1, Relaxed) == 0
            {
                output::note(&format!(
                    "warning: the {part} at offset {} of partition {} has two readings: {}",
                    record.offset,
                    record.partition,
                    one_line(ambiguity)
                ));
            }
            has_failed |= matches!(decoding, Decoding::Failed { .. });
            let (level, is_reported) = match decoding {
                Decoding::Plain | Decoding::Json(_) => continue,
                Decoding::NoRegistry(_) => ("hint", !self.has_hinted.swap(true, Relaxed)),
                Decoding::Failed { is_registry_unavailable: true, .. } => {
                    ("warning", !self.was_registry_unavailable.swap(true, Relaxed))
                }
                Decoding::Failed { .. } => ("warning", self.undecoded.load(Relaxed) < WARNINGS_MAX),
            };
            if is_reported && let Some(notice) = decoding.notice() {
                let (offset, partition, notice) = (record.offset, record.partition, one_line(&notice));
                output::note(&format!(
                    "{level}: the {part} at offset {offset} of partition {partition} is not decoded: {notice}"
                ));
            }
        }
        if has_failed {
            self.undecoded.fetch_add(1, Relaxed);
        }
        decoded
    }

    /// Prints the number of undecoded records. Turns success into failure if the registry was the cause.
    pub(crate) fn exit_code(&self, exit: Exit) -> Exit {
        let undecoded = self.undecoded.load(Relaxed);
        if undecoded > 0 {
            let effect =
                if self.has_filter() { "the filter saw only the bytes" } else { "--json has each reason" };
            output::note(&format!("{} not decoded; {effect}", counted(undecoded, "record")));
        }
        if let ambiguous @ 2.. = self.ambiguous.load(Relaxed) {
            output::note(&format!(
                "{} keys or values have two readings; --json marks each",
                output::thousands(ambiguous)
            ));
        }
        if exit == Exit::Done && self.was_registry_unavailable() { Exit::Failed } else { exit }
    }
}

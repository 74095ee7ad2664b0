//! Spans of `tracing` for records that are sent and received, and the headers that connect them.
//!
//! The program translates between spans and headers, so this crate fits every version of OpenTelemetry.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use quire_protocol::batch::{Header, Record};
use quire_protocol::{CollectBTree, Offset, PartitionIndex};
use tracing::Span;
use tracing::field::{Empty, display};

type InjectFn = dyn Fn(&Span, &mut HashMap<String, String>) + Send + Sync;

/// Writes a span's context into headers.
#[derive(Clone)]
pub(crate) struct Injector(pub(crate) Arc<InjectFn>);

/// The fields follow OpenTelemetry's conventions for messaging.
macro_rules! record_span {
    ($operation:literal, $kind:literal, $topic:expr) => {
        tracing::info_span!(
            $operation,
            otel.name = format!("{} {}", $operation, $topic),
            otel.kind = $kind,
            otel.status_description = Empty,
            messaging.system = "quire",
            messaging.operation.name = $operation,
            messaging.destination.name = $topic,
            messaging.destination.partition.id = Empty,
            messaging.quire.offset = Empty,
        )
    };
}

impl Injector {
    /// Starts the span of a record, and adds its headers.
    pub(crate) fn send_span(&self, topic: &str, record: &mut Record) -> Span {
        let span = record_span!("send", "producer", topic);
        if !record.headers.iter().any(|header| header.key.eq_ignore_ascii_case("traceparent")) {
            let mut headers = HashMap::new();
            // The trace continues also where a filter has disabled this crate's spans.
            self.0(&span.clone().or_current(), &mut headers);
            let filled = headers.collect_map().into_iter().filter(|(_, value)| !value.is_empty());
            record.headers.extend(filled.map(|(key, value)| Header { key, value: Some(value.into()) }));
        }
        span
    }
}

impl fmt::Debug for Injector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Injector")
    }
}

pub(crate) fn receive_span(topic: &str) -> Span {
    record_span!("receive", "consumer", topic)
}

/// Returns the headers that hold text, by their names in lower case.
pub(crate) fn text_headers(headers: &[Header]) -> HashMap<String, String> {
    let text = |header: &Header| {
        Some((header.key.to_ascii_lowercase(), str::from_utf8(header.value.as_ref()?).ok()?.to_owned()))
    };
    headers.iter().filter_map(text).collect()
}

pub(crate) fn record_offset(span: &Span, partition: PartitionIndex, offset: Offset) {
    span.record("messaging.destination.partition.id", display(partition));
    span.record("messaging.quire.offset", (offset < Offset::MAX).then_some(offset.0 as i64));
}

pub(crate) fn record_error(span: &Span, error: &dyn fmt::Display) {
    span.record("otel.status_description", error.to_string());
}

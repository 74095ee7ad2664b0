//! `--trace`: one span for the whole command, which every record names as its parent.

use std::time::Duration;

use quire_command::output;
use quire_node::traces::otlp::{KIND_PRODUCER, Span};
use quire_node::traces::{Exporter, TraceParent};
use quire_protocol::batch::{Header, Record};
use quire_protocol::limits;

/// How long the command waits for the trace collector before it exits.
const EXPORT_TIME_MAX: Duration = Duration::from_secs(3);

pub(super) struct Trace {
    headers: Vec<Header>,
    span: Span,
    exporter: Option<Exporter>,
}

impl Trace {
    /// Continues the trace in `TRACEPARENT`, or starts one.
    pub(super) fn start(topic: &str) -> Trace {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let given = variable("TRACEPARENT").map(|value| TraceParent::parse(value.as_bytes()));
        if given == Some(None) {
            output::note("TRACEPARENT is not a W3C traceparent: starting a new trace");
        }
        let parent = given.flatten();
        let exporter = parent
            .is_none_or(|parent| parent.is_sampled)
            .then(|| Exporter::of_command(EXPORT_TIME_MAX))
            .flatten();
        // Without an exporter, records name the parent span, because a child that is never exported would be a hole in the trace.
        let own =
            parent.map_or_else(
                TraceParent::root,
                |parent| if exporter.is_some() { parent.child() } else { parent },
            );
        output::note(&format!("trace {}", own.trace_id()));
        let state = parent.and(variable("TRACESTATE"));
        let header = |key: &str, value: String| Header { key: key.to_owned(), value: Some(value.into()) };
        let mut headers = vec![header(TraceParent::HEADER, own.to_string())];
        headers.extend(state.clone().map(|state| header("tracestate", state)));
        let span =
            Span { trace_state: state.unwrap_or_default(), ..Span::begin(KIND_PRODUCER, "send", topic) };
        Trace { headers, span: span.identified(own, parent), exporter }
    }

    /// Adds the trace headers, unless the record already has a `traceparent`.
    pub(super) fn add_headers(&self, record: &mut Record) {
        if !record.headers.iter().any(|header| header.key.eq_ignore_ascii_case(TraceParent::HEADER)) {
            record.headers.extend_from_slice(&self.headers);
        }
    }

    pub(super) async fn end(mut self, has_failed: bool) {
        let Some(exporter) = self.exporter else { return };
        self.span.end(has_failed.then_some("not every record was acknowledged"));
        exporter.add(self.span);
        // Wait longer than the name lookup and the export's own timeout, so that the export can report its error.
        exporter.finish(limits::NAME_LOOKUP_TIME_MAX + 2 * EXPORT_TIME_MAX).await;
    }
}

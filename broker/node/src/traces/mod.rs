//! Continues the traces that records carry in their `traceparent` header, and sends the spans to an OpenTelemetry collector.
//!
//! ```text
//! listener ── copy of a batch ──► a handler finds the parents ─┐
//!     └────── the batch's response ────────────────────────────┴─► export ─► http ─► collector
//! ```
//! Both queues are bounded, and drop what does not fit: a producer never waits for a trace.

mod export;
mod http;
pub mod otlp;
mod parent;
mod settings;

pub use export::{ExportReporter, Exporter};
pub use parent::TraceParent;

/// Returns the error in this process's `OTEL_` variables, if any.
pub fn variables_error() -> Option<String> {
    settings::ExportSettings::read(&|name| std::env::var(name).ok()).err()
}

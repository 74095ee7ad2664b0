//! Creates a span for each sampled `traceparent` in a produced batch, from its arrival to its response.
//!
//! Reading headers may mean decompressing the batch again, so a separate thread reads a copy while the batch
//! is appended. The spans are exported once both are done.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use metrics::Counter;
use quire_base::threads;
use quire_node::findings::Findings;
use quire_node::identity::BrokerIdentity;
use quire_node::traces::otlp::{Attribute, Span};
use quire_node::traces::{ExportReporter, Exporter, TraceParent};
use quire_protocol::batch::{BatchHeader, Header, Records};
use quire_protocol::{Offset, limits};
use quire_services::metrics::Metrics;
use quire_shard::ProduceReply;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The limits for copies that wait to be read: total bytes, and count.
const COPIED_BYTES_MAX: usize = 2 * limits::BATCH_BYTES_MAX;
const COPIES_MAX: usize = 4096;
/// A copy that waited longer is skipped: small batches may take long to decompress.
const COPY_AGE_MAX: Duration = Duration::from_secs(2);
/// A longer `tracestate` is left out.
const TRACESTATE_BYTES_MAX: usize = 512;

pub struct Tracer {
    copies: mpsc::Sender<BatchCopy>,
    memory: Arc<Semaphore>,
    skipped: Counter,
}

/// The trace of one batch. Dropping it ends its spans.
pub struct AppendTrace {
    pending: Arc<PendingSpans>,
    span: Span,
    base_offset: Option<Offset>,
    error: Option<String>,
}

struct BatchCopy {
    header: BatchHeader,
    bytes: Bytes,
    made_at: Instant,
    pending: Arc<PendingSpans>,
    _memory: OwnedSemaphorePermit,
}

/// Collects the results of the header scan and of the append. Dropping it exports the spans.
#[derive(Default)]
struct PendingSpans {
    parents: OnceLock<BTreeMap<TraceParent, TracedRecords>>,
    ended: OnceLock<(Span, Option<Offset>)>,
}

/// The records of a batch that share a parent span.
struct TracedRecords {
    /// The index of the first such record in the batch.
    first: u64,
    count: u64,
    state: String,
    /// An export queue slot. Reserved early, so that the queue also bounds the spans awaiting a response.
    slot: mpsc::OwnedPermit<Span>,
}

impl Tracer {
    /// Returns `None` unless `OTEL_` variables name a collector. The exporter can end once the tracer drops.
    pub fn start(
        identity: &BrokerIdentity,
        metrics: &Metrics,
        findings: Findings,
    ) -> Option<(Tracer, Exporter)> {
        let exported = metrics.spans_exported.clone();
        let dropped = metrics.spans_dropped.clone();
        let who = format!("broker {}", identity.broker);
        let reports = ExportReporter { findings, who, exported, dropped: dropped.clone() };
        let instance = format!("{}-{}", identity.cluster_id, identity.broker);
        let exporter = Exporter::start(
            &[("service.name", "quire"), ("service.instance.id", &instance)],
            Duration::MAX,
            reports,
        )?;
        let (queue, (copies, mut waiting)) = (exporter.queue.clone(), mpsc::channel::<BatchCopy>(COPIES_MAX));
        let skipped = metrics.trace_batches_skipped.clone();
        let reader = threads::spawn("traces".to_owned(), move || {
            while let Some(copy) = waiting.blocking_recv() {
                if copy.made_at.elapsed() > COPY_AGE_MAX {
                    skipped.increment(1);
                    continue;
                }
                copy.pending.parents.get_or_init(|| copy.group_by_parent(&queue, &dropped));
            }
        });
        reader.inspect_err(|error| tracing::warn!(%error, "cannot start the thread for traces")).ok()?;
        let memory = Arc::new(Semaphore::new(COPIED_BYTES_MAX));
        Some((Tracer { copies, memory, skipped: metrics.trace_batches_skipped.clone() }, exporter))
    }

    /// Starts tracing a batch, with `span` as the template. `None` if the reader thread is too far behind.
    pub(crate) fn trace_batch(
        &self,
        header: BatchHeader,
        batch: &[u8],
        span: Span,
        expects_response: bool,
    ) -> Option<Box<AppendTrace>> {
        let memory = Arc::clone(&self.memory).try_acquire_many_owned(batch.len() as u32);
        let (Ok(memory), Ok(slot)) = (memory, self.copies.try_reserve()) else {
            self.skipped.increment(1);
            return None;
        };
        let pending = Arc::<PendingSpans>::default();
        slot.send(BatchCopy {
            header,
            bytes: Bytes::copy_from_slice(batch),
            made_at: Instant::now(),
            pending: Arc::clone(&pending),
            _memory: memory,
        });
        let error = expects_response.then(|| "the batch was not acknowledged".to_owned());
        Some(Box::new(AppendTrace { pending, span, base_offset: None, error }))
    }
}

impl AppendTrace {
    pub fn on_reply(mut self, reply: &ProduceReply) {
        match reply {
            Ok(ack) => (self.base_offset, self.error) = (Some(ack.base_offset), None),
            Err(error) => {
                self.span.attributes.push(Attribute::text("error.type", error.code.name()));
                self.error = Some(error.message.to_string());
            }
        }
    }
}

impl Drop for AppendTrace {
    fn drop(&mut self) {
        self.span.end(self.error.as_deref());
        self.pending.ended.get_or_init(|| (std::mem::take(&mut self.span), self.base_offset));
    }
}

impl BatchCopy {
    /// Groups the readable records by sampled parent.
    fn group_by_parent(
        &self,
        queue: &mpsc::Sender<Span>,
        dropped: &Counter,
    ) -> BTreeMap<TraceParent, TracedRecords> {
        let (mut parents, mut last_dropped) = (BTreeMap::<_, TracedRecords>::new(), None);
        // Ignore the base offset that the producer sent.
        let records = Records::open(&BatchHeader { base_offset: Offset::ZERO, ..self.header }, &self.bytes);
        for record in records.into_iter().flatten().flatten() {
            let parent = last_header_value(&record.headers, TraceParent::HEADER).and_then(TraceParent::parse);
            let Some(parent) = parent.filter(|parent| parent.is_sampled) else { continue };
            if let Some(traced) = parents.get_mut(&parent) {
                traced.count += 1;
            } else if let Ok(slot) = queue.clone().try_reserve_owned() {
                let state = last_header_value(&record.headers, "tracestate")
                    .filter(|it| it.len() <= TRACESTATE_BYTES_MAX && it.is_ascii());
                let state = String::from_utf8_lossy(state.unwrap_or_default()).into_owned();
                parents.insert(parent, TracedRecords { first: record.offset.0, count: 1, state, slot });
            } else if last_dropped.replace(parent) != Some(parent) {
                dropped.increment(1);
            }
        }
        parents
    }
}

/// Returns the value of the last header with this name, as Kafka's clients do.
fn last_header_value<'a>(headers: &'a [Header], name: &str) -> Option<&'a [u8]> {
    headers.iter().rfind(|header| header.key.eq_ignore_ascii_case(name))?.value.as_deref()
}

impl Drop for PendingSpans {
    fn drop(&mut self) {
        let (Some(parents), Some((span, base_offset))) = (self.parents.take(), self.ended.take()) else {
            return;
        };
        for (parent, TracedRecords { first, count, state, slot }) in parents {
            let mut span =
                Span { trace_state: state, ..span.clone() }.identified(parent.child(), Some(parent));
            span.attributes.push(Attribute::number("messaging.batch.message_count", count));
            let offset = base_offset.and_then(|base| base.checked_add(first));
            span.attributes
                .extend(offset.map(|offset| Attribute::number("messaging.quire.offset", offset.0)));
            slot.send(span);
        }
    }
}

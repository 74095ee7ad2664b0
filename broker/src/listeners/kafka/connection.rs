//! One connection: reads requests, and writes responses in request order.
//!
//! ```text
//! read:   length ─► limit ─► memory ─► frame ─► header ─► schema ─► decode ─► start ─┐
//! write:  socket ◄── responses, in request order ◄────────────────── done ◄──────────┘
//! ```
//! Produce requests are pipelined: each is queued at its shards before the next one is read, so that one
//! connection keeps group commit busy. Any other request starts once all earlier ones have their responses.

use std::collections::VecDeque;
use std::future::{Future, pending};
use std::io::IoSlice;
use std::pin::Pin;

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use quire_protocol::limits;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep_until, timeout};

use super::api::{self, Api, EncodedResponse};
use super::client::Client;
use super::frames::{Close, Request, RequestMemory, RequestReader};
use super::produce;
use crate::budget::{Account, StallDetector};
use crate::handlers::producer_ids::is_producer;
use crate::listeners::slots::{BusyGuard, Slot};
use crate::metrics::{KafkaApiMetrics, Metrics};

/// The maximum number of buffers in one vectored write, within the kernel's limit.
const PIECES_MAX: usize = 256;
/// A connection starts no request with this many bytes in flight: more would cost memory and sync no faster.
const OVERLAP_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Yields `None` if the request has no response (`acks=0`).
type PendingResponse<'a> =
    Pin<Box<dyn Future<Output = Result<Option<EncodedResponse<'a>>, Close>> + Send + 'a>>;

/// A request whose response is pending.
struct InFlight<'a> {
    is_produce: bool,
    len: usize,
    response: PendingResponse<'a>,
    api: &'static str,
    totals: &'a Metrics,
    metrics: &'a KafkaApiMetrics,
    at: Instant,
    /// `None` for ApiVersions and Metadata, which idle clients send too.
    _work: Option<BusyGuard>,
}

/// Serves a client until it disconnects, or the broker stops.
pub(super) async fn serve(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    client: &Client,
    slot: &Slot,
) -> Result<(), Close> {
    let share = client.caller.context.memory.produce.connection_max();
    let memory = RequestMemory {
        records: &client.caller.produce,
        records_bytes_max: share.min(limits::KAFKA_PRODUCE_BYTES_MAX),
        control: &client.requests,
        may_produce: &|| is_producer(&client.caller),
    };
    exchange(stream, client, slot, RequestReader::new(memory)).await
}

async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    client: &Client,
    slot: &Slot,
    mut requests: RequestReader<'_>,
) -> Result<(), Close> {
    let mut queue = VecDeque::new();
    let mut waiting: Option<Request> = None;
    let mut stopping = client.caller.context.stopping.clone();
    let mut last = Instant::now();
    let accounts = [&client.caller.produce, &client.caller.cold_read, &client.requests, &client.responses];
    loop {
        if let Some(request) = waiting.take_if(|request| Admission::behind(&queue).fits(request.api)) {
            client.fetch_interrupt.set(false);
            let is_produce = request.api.key == api::PRODUCE;
            let (metrics, at) = (&client.listener.metrics[&request.api.key], Instant::now());
            let (len, api, totals) = (request.body.len(), request.api.name, &client.caller.context.metrics);
            metrics.received_bytes.increment(len as u64);
            let work = (![api::API_VERSIONS, api::METADATA].contains(&request.api.key)).then(|| slot.work());
            let response: PendingResponse<'_> = match is_produce {
                true => Box::pin(
                    produce::start(client, request)
                        .await
                        .inspect_err(|_| totals.count_kafka_response(api, None))?,
                ),
                false => Box::pin(async move { api::respond(client, request).await.map(Some) }),
            };
            queue.push_back(InFlight { is_produce, len, response, api, totals, metrics, at, _work: work });
        }
        let is_idle = queue.is_empty() && waiting.is_none();
        if is_idle && stopping.is_requested() {
            return Ok(());
        }
        let admission = Admission::behind(&queue);
        let can_start = |api: &Api| {
            // A long-polling fetch would delay this request.
            client.fetch_interrupt.set(admission != Admission::Any && api.key != api::FETCH);
            admission.fits(api)
        };
        tokio::select! {
            response = first(&mut queue) => {
                write_ready(stream, response?, &mut queue, &accounts).await?;
                last = Instant::now();
            }
            request = requests.next(stream, can_start), if waiting.is_none() && !stopping.is_requested() => {
                let request = request?;
                can_start(request.api);
                waiting = Some(request);
            }
            () = stopping.wait_for_stop(), if is_idle => {}
            () = sleep_until(last + limits::KAFKA_IDLE_TIME_MAX), if is_idle => return Ok(()),
        }
    }
}

/// Which requests can start behind those in flight.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Admission {
    Any,
    Produce,
    None,
}

impl Admission {
    fn behind(queue: &VecDeque<InFlight<'_>>) -> Admission {
        let Some(first) = queue.front() else { return Admission::Any };
        let overlaps = first.is_produce
            && queue.len() < limits::PRODUCE_WINDOW_BATCHES as usize
            && queue.iter().map(|one| one.len).sum::<usize>() < OVERLAP_BYTES_MAX;
        if overlaps { Admission::Produce } else { Admission::None }
    }

    fn fits(self, api: &Api) -> bool {
        self == Admission::Any || (self == Admission::Produce && api.key == api::PRODUCE)
    }
}

/// Waits for the oldest request's response and removes the request. Cancel-safe.
async fn first<'a>(queue: &mut VecDeque<InFlight<'a>>) -> Result<Option<EncodedResponse<'a>>, Close> {
    let Some(oldest) = queue.front_mut() else { return pending().await };
    let response = (&mut oldest.response).await;
    oldest.metrics.seconds.record(oldest.at.elapsed());
    if let Ok(Some(response)) = &response {
        oldest.metrics.sent_bytes.increment(response.pieces.iter().map(|piece| piece.len() as u64).sum());
    }
    let errors = response.as_ref().ok().map(|response| response.as_ref().map_or(&[][..], |it| &it.errors.0));
    oldest.totals.count_kafka_response(oldest.api, errors);
    queue.pop_front();
    response
}

/// Writes a response with those that are ready behind it: one sync commits the records of many requests.
async fn write_ready<'a>(
    to: &mut (impl AsyncWrite + Unpin),
    response: Option<EncodedResponse<'a>>,
    queue: &mut VecDeque<InFlight<'a>>,
    accounts: &[&Account],
) -> Result<(), Close> {
    let Some(mut response) = response else { return Ok(()) };
    let mut outcome = Ok(());
    while outcome.is_ok()
        && let Some(next) = first(queue).now_or_never()
    {
        outcome = next.map(|next| response.pieces.extend(next.into_iter().flat_map(|next| next.pieces)));
    }
    write(to, response, accounts).await.and(outcome)
}

/// `accounts` are all that hold memory for the connection; none is released while the client does not read.
pub(super) async fn write(
    to: &mut (impl AsyncWrite + Unpin),
    response: EncodedResponse<'_>,
    accounts: &[&Account],
) -> Result<(), Close> {
    let EncodedResponse { pieces, cold_read: _cold_read, control: _control, errors: _ } = response;
    let written = timeout(limits::CONSUME_STALL_MAX, write_all(to, pieces, accounts)).await;
    written.unwrap_or_else(|_| Err(Close::rejected("the client did not take an answer in time")))
}

/// Writes the buffers with vectored writes, without copying.
async fn write_all(
    to: &mut (impl AsyncWrite + Unpin),
    pieces: Vec<Bytes>,
    accounts: &[&Account],
) -> Result<(), Close> {
    let mut pace = StallDetector::new(pieces.iter().map(Bytes::len).sum());
    let mut pieces = VecDeque::from(pieces);
    while let Some(piece) = pieces.front() {
        if piece.is_empty() {
            pieces.pop_front();
            continue;
        }
        let mut written = if pieces.len() == 1 {
            pace.run_io(accounts, to.write(piece)).await??
        } else {
            let slices: Vec<IoSlice<'_>> =
                pieces.iter().take(PIECES_MAX).map(|piece| IoSlice::new(piece)).collect();
            pace.run_io(accounts, to.write_vectored(&slices)).await??
        };
        pace.record_progress(written);
        if written == 0 {
            return Err(Close::Gone);
        }
        while let Some(piece) = pieces.front_mut() {
            let taken = written.min(piece.len());
            piece.advance(taken);
            written -= taken;
            if !piece.is_empty() {
                break;
            }
            pieces.pop_front();
        }
    }
    Ok(pace.run_io(accounts, to.flush()).await??)
}

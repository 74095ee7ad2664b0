//! One connection: reads requests, and writes responses in request order.
//!
//! ```text
//! read:   length ─► limit ─► memory ─► frame ─► header ─► schema ─► decode ─► start ─┐
//! write:  socket ◄── responses, in request order ◄────────────────── done ◄──────────┘
//! ```
//! Produce requests are pipelined: each is queued at its shards before the next one is read, so that one
//! connection keeps group commit busy. Any other request starts once all earlier ones have their responses.
//! So does a streamed Produce request, because the connection writes nothing while that arrives.

use std::collections::VecDeque;
use std::future::{Future, pending};
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use quire_base::budget::{Account, StallDetector};
use quire_handlers::producer_ids::is_producer;
use quire_node::slots::{BusyGuard, Slot};
use quire_protocol::limits;
use quire_services::metrics::{KafkaApiMetrics, Metrics};
use quire_transport::PollOnWake;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::api::{self, Api, EncodedResponse};
use super::client::Client;
use super::frames::{CloseReason, Request, RequestMemory, RequestReader};
use super::handshake::Stream;
use super::idle::IdlePolicy;
use super::oauthbearer::TokenSession;
use super::throttle::ConnectionQuotas;
use super::{produce, sasl};

/// The maximum number of buffers in one vectored write, within the kernel's limit.
const WRITE_BUFFERS_MAX: usize = 256;
/// A connection starts no request with this many bytes in flight: more would cost memory and sync no faster.
const IN_FLIGHT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How often a connection that may not be reading checks whether the kernel has closed its socket.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Yields `None` if the request has no response (`acks=0`).
type PendingResponse<'a> =
    Pin<Box<dyn Future<Output = Result<Option<EncodedResponse<'a>>, CloseReason>> + Send + 'a>>;

/// A request whose response is pending.
struct InFlightRequest<'a> {
    is_produce: bool,
    len: usize,
    response: PendingResponse<'a>,
    totals: &'a Metrics,
    metrics: &'a KafkaApiMetrics,
    at: Instant,
    /// `None` for ApiVersions and Metadata, which idle clients send too.
    _work: Option<BusyGuard>,
}

/// Serves a client until it disconnects, or the broker stops.
pub(super) async fn serve(
    stream: &mut Box<dyn Stream>,
    client: &Client,
    slot: &Slot,
    session: Option<&TokenSession>,
) -> Result<(), CloseReason> {
    let memory = RequestMemory {
        records: &client.caller.produce,
        control: &client.requests,
        may_produce: &|| is_producer(&client.caller),
    };
    serve_requests(stream, client, slot, session, RequestReader::new(memory)).await
}

async fn serve_requests(
    stream: &mut Box<dyn Stream>,
    client: &Client,
    slot: &Slot,
    session: Option<&TokenSession>,
    mut requests: RequestReader<'_>,
) -> Result<(), CloseReason> {
    let mut queue = VecDeque::new();
    let mut waiting: Option<Request> = None;
    let stopping = &client.caller.context.stopping;
    // These outlive a request, because registering a waiter or a timer takes a lock that all connections share.
    let stopped = pin!(async { stopping.clone().wait_for_stop().await });
    let mut stopped = PollOnWake::new(stopped);
    let mut idle_check = pin!(sleep(Duration::ZERO));
    let mut last = Instant::now();
    let mut idle_policy = IdlePolicy::Normal;
    let mut quotas = ConnectionQuotas::new(client);
    let mut socket_check = pin!(sleep(SOCKET_CHECK_INTERVAL));
    let accounts = [&client.caller.produce, &client.caller.cold_read, &client.requests, &client.responses];
    loop {
        if let Some(session) = session
            && let Some(handshake) =
                waiting.take_if(|request| request.api.key == api::SASL_HANDSHAKE && queue.is_empty())
        {
            // `requests` never reads ahead, so the exchange can use the stream. Boxed, to keep the future of an idle connection small.
            Box::pin(sasl::reauthenticate(stream, client, session, handshake)).await?;
            tracing::debug!(address = %client.address, "Kafka client re-authenticated");
        }
        if let Some(request) =
            waiting.take_if(|request| PipelineAdmission::behind_queue(&queue).admits(request))
        {
            client.fetch_interrupt.set(false);
            idle_policy = idle_policy.after_request(request.api.key, request.version);
            let mut throttle_time = quotas.start_request(client, &request)?;
            let is_produce = request.api.key == api::PRODUCE;
            let metrics = &client.listener.metrics[&request.api.key];
            let at = Instant::now();
            let len = request.body_len();
            let totals = &client.caller.context.metrics;
            metrics.received_bytes.increment(request.body.len() as u64);
            let work =
                (![api::API_VERSIONS, api::METADATA].contains(&request.api.key)).then(|| slot.mark_busy());
            let response: PendingResponse<'_> = match is_produce {
                true => {
                    // The rest of a long request counts only as far as it arrives.
                    let unread = request.unread as u64;
                    let mut rest = (&mut *stream).take(unread);
                    let pending = produce::start_produce(client, request, &mut rest).await;
                    if let arrived @ 1.. = unread - rest.limit() {
                        metrics.received_bytes.increment(arrived);
                        throttle_time = quotas.charge_produce(arrived as usize);
                    }
                    Box::pin(
                        pending
                            .inspect_err(|_| totals.count_kafka_response(metrics.name, None))?
                            .respond(throttle_time),
                    )
                }
                false => Box::pin(async move { api::respond(client, request).await.map(Some) }),
            };
            queue.push_back(InFlightRequest { is_produce, len, response, totals, metrics, at, _work: work });
        }
        let is_idle = queue.is_empty() && waiting.is_none();
        if is_idle && stopping.is_requested() {
            return Ok(());
        }
        let admission = PipelineAdmission::behind_queue(&queue);
        let is_muted = quotas.is_muted();
        let can_start = |api: &Api| {
            // A long-polling fetch would delay this request.
            client.fetch_interrupt.set(admission != PipelineAdmission::Any && api.key != api::FETCH);
            admission.admits_api(api) && !(is_muted && api.key == api::PRODUCE)
        };
        if is_idle {
            idle_check.as_mut().reset(last + idle_policy.idle_time_max());
        }
        tokio::select! {
            response = next_response(&mut queue) => {
                write_ready_responses(stream, response?, &mut queue, &accounts).await?;
                last = Instant::now();
            }
            request = requests.next(stream, can_start), if waiting.is_none() && !stopping.is_requested() => {
                let request = request?;
                can_start(request.api);
                waiting = Some(request);
            }
            () = quotas.wait_until_unmuted(), if is_muted => last = Instant::now(),
            () = &mut stopped, if is_idle => return Ok(()),
            () = &mut socket_check, if !is_idle || is_muted => {
                stream.socket().peer_addr()?;
                socket_check.as_mut().reset(Instant::now() + SOCKET_CHECK_INTERVAL);
            }
            // This includes a muted connection, because its unread request hides that the client has disconnected.
            () = &mut idle_check, if is_idle => {
                if is_muted || !requests.is_receiving() {
                    return Ok(());
                }
                last = Instant::now();
            }
        }
    }
}

/// Which requests can start behind those in flight.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PipelineAdmission {
    Any,
    Produce,
    None,
}

impl PipelineAdmission {
    fn behind_queue(queue: &VecDeque<InFlightRequest<'_>>) -> PipelineAdmission {
        let Some(first) = queue.front() else { return PipelineAdmission::Any };
        let overlaps = first.is_produce
            && queue.len() < limits::PRODUCE_WINDOW_BATCHES as usize
            && queue.iter().map(|one| one.len).sum::<usize>() < IN_FLIGHT_BYTES_MAX;
        if overlaps { PipelineAdmission::Produce } else { PipelineAdmission::None }
    }

    fn admits(self, request: &Request) -> bool {
        if request.is_streamed() { self == PipelineAdmission::Any } else { self.admits_api(request.api) }
    }

    fn admits_api(self, api: &Api) -> bool {
        self == PipelineAdmission::Any || (self == PipelineAdmission::Produce && api.key == api::PRODUCE)
    }
}

/// Waits for the oldest request's response and removes the request. Cancel-safe.
async fn next_response<'a>(
    queue: &mut VecDeque<InFlightRequest<'a>>,
) -> Result<Option<EncodedResponse<'a>>, CloseReason> {
    let Some(oldest) = queue.front_mut() else { return pending().await };
    let response = (&mut oldest.response).await;
    oldest.metrics.seconds.record(oldest.at.elapsed());
    if let Ok(Some(response)) = &response {
        oldest.metrics.sent_bytes.increment(response.pieces.iter().map(|piece| piece.len() as u64).sum());
    }
    let errors = response.as_ref().ok().map(|response| response.as_ref().map_or(&[][..], |it| &it.errors.0));
    match errors {
        Some([]) => oldest.totals.count_kafka_success(oldest.metrics),
        errors => oldest.totals.count_kafka_response(oldest.metrics.name, errors),
    }
    queue.pop_front();
    response
}

/// Writes a response with those that are ready behind it: one sync commits the records of many requests.
async fn write_ready_responses<'a>(
    to: &mut (impl AsyncWrite + Unpin),
    response: Option<EncodedResponse<'a>>,
    queue: &mut VecDeque<InFlightRequest<'a>>,
    accounts: &[&Account],
) -> Result<(), CloseReason> {
    let Some(mut response) = response else { return Ok(()) };
    let mut outcome = Ok(());
    while outcome.is_ok()
        && let Some(next) = next_response(queue).now_or_never()
    {
        outcome = next.map(|next| response.pieces.extend(next.into_iter().flat_map(|next| next.pieces)));
    }
    write_response(to, response, accounts).await.and(outcome)
}

/// `accounts` are all that hold memory for the connection; none is released while the client does not read.
pub(super) async fn write_response(
    to: &mut (impl AsyncWrite + Unpin),
    response: EncodedResponse<'_>,
    accounts: &[&Account],
) -> Result<(), CloseReason> {
    let EncodedResponse { pieces, cold_read: _cold_read, control: _control, errors: _ } = response;
    write_all(to, pieces, accounts).await
}

/// Writes the buffers with vectored writes, without copying.
async fn write_all(
    to: &mut (impl AsyncWrite + Unpin),
    pieces: Vec<Bytes>,
    accounts: &[&Account],
) -> Result<(), CloseReason> {
    let mut pace = StallDetector::new(pieces.iter().map(Bytes::len).sum());
    let mut pieces = VecDeque::from(pieces);
    while let Some(piece) = pieces.front() {
        if piece.is_empty() {
            pieces.pop_front();
            continue;
        }
        let mut written = if pieces.len() == 1 {
            run_write(&pace, accounts, to.write(piece)).await?
        } else {
            let slices: Vec<IoSlice<'_>> =
                pieces.iter().take(WRITE_BUFFERS_MAX).map(|piece| IoSlice::new(piece)).collect();
            run_write(&pace, accounts, to.write_vectored(&slices)).await?
        };
        pace.record_progress(written);
        if written == 0 {
            return Err(CloseReason::Gone);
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
    run_write(&pace, accounts, to.flush()).await
}

/// The timeout is long, because a full socket accepts more only after the client has read a megabyte or so. Linux sees each
/// acknowledgement, and closes the socket of a client that reads nothing sooner.
async fn run_write<T>(
    pace: &StallDetector,
    accounts: &[&Account],
    write: impl Future<Output = io::Result<T>>,
) -> Result<T, CloseReason> {
    // A small response fits into the socket's buffer, and needs no timers.
    let mut write = pin!(write);
    if let Some(written) = write.as_mut().now_or_never() {
        return Ok(written?);
    }

    let written = pace.run_io(accounts, timeout(limits::KAFKA_IDLE_TIME_MAX, write)).await?;
    Ok(written.map_err(|_| CloseReason::rejected("the client stopped reading a response"))??)
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_response_takes_any_time_while_the_client_reads() {
        for (reads, is_written) in [(100, true), (50, false)] {
            let (mut socket, mut client) = duplex(1);
            let writing = async move { write_all(&mut socket, vec![vec![0; 100].into()], &[]).await };
            let reading = async {
                for _ in 0..reads {
                    sleep(limits::TCP_SILENCE_MAX / 2).await;
                    client.read_u8().await.expect("the connection is open");
                }
            };
            assert_eq!(tokio::join!(writing, reading).0.is_ok(), is_written);
        }
    }
}

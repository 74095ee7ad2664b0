//! One connection: reads requests, and writes responses in request order.
//!
//! ```text
//! read:   length ─► limit ─► memory ─► frame ─► header ─► check ─► decode ─► start ──┐
//! write:  socket ◄── responses, in request order ◄────────────────── done ◄──────────┘
//! ```
//! Produce requests are pipelined: each is queued at its shards before the next one is read, so that one
//! connection keeps group commit busy. Any other request starts once all earlier ones have their responses.
//! So does a streamed Produce request, because the connection writes nothing while that arrives.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::pin;
use std::time::Duration;

use bytes::Buf;
use futures_util::FutureExt;
use quire_base::budget::{Account, StallDetector};
use quire_handlers::producer_ids::is_producer;
use quire_node::slots::Slot;
use quire_protocol::limits;
use quire_transport::PollOnWake;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::api::{self, Api, EncodedResponse};
use super::client::Client;
use super::frames::{CloseReason, Request, RequestMemory, RequestReader};
use super::handshake::Stream;
use super::idle::IdlePolicy;
use super::in_flight::{InFlight, PipelineAdmission, RequestMeter, Responses};
use super::oauthbearer::TokenSession;
use super::throttle::ConnectionQuotas;
use super::{produce, sasl};

/// The maximum number of buffers in one vectored write, within the kernel's limit.
const WRITE_BUFFERS_MAX: usize = 256;
/// How often a connection that may not be reading checks whether the kernel has closed its socket.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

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
    let mut in_flight = InFlight::default();
    let mut waiting: Option<Request> = None;
    let mut idle_policy = IdlePolicy::Normal;
    let mut quotas = ConnectionQuotas::new(client);
    let mut active_at = Instant::now();
    let mut socket_check_at = active_at + SOCKET_CHECK_INTERVAL;
    let accounts = [&client.caller.produce, &client.caller.cold_read, &client.requests, &client.responses];

    // These outlive a request, because registering a waiter or a timer takes a lock that all connections share.
    let stopping = &client.caller.context.stopping;
    let stopped = pin!(async { stopping.clone().wait_for_stop().await });
    let mut stopped = PollOnWake::new(stopped);
    let timer = pin!(sleep(limits::KAFKA_IDLE_TIME_MAX));
    let mut timer = PollOnWake::new(timer);
    loop {
        if let Some(session) = session
            && let Some(handshake) =
                waiting.take_if(|request| request.api.key == api::SASL_HANDSHAKE && in_flight.is_empty())
        {
            // `requests` never reads ahead, so the exchange can use the stream. Boxed, to keep the future of an idle connection small.
            Box::pin(sasl::reauthenticate(stream, client, session, handshake)).await?;
            tracing::debug!(address = %client.address, "Kafka client re-authenticated");
        }
        if let Some(request) = waiting.take_if(|request| in_flight.admission().admits(request)) {
            client.fetch_interrupt.set(false);
            idle_policy = idle_policy.after_request(request.api.key, request.version);
            let mut throttle_time = quotas.start_request(client, &request)?;
            let now = Instant::now();
            let meter = RequestMeter::start(client, slot, &request, now);
            if request.api.key == api::PRODUCE {
                // The rest of a long request counts only as far as it arrives.
                let unread = request.unread;
                let mut rest = (&mut *stream).take(unread as u64);
                let started = produce::start_produce(client, request, &mut rest, now).await;
                if let arrived @ 1.. = unread - rest.limit() as usize {
                    meter.count_received(arrived);
                    throttle_time = quotas.charge_produce(arrived);
                }
                let mut pending = started.inspect_err(|_| meter.count_failed_start())?;
                pending.throttle_time = throttle_time;
                in_flight.push_produce(pending, meter);
            } else {
                in_flight.push_other(Box::pin(api::respond(client, request)), meter);
            }
        }

        let is_idle = in_flight.is_empty() && waiting.is_none();
        let is_stopping = stopping.is_requested();
        if is_idle && is_stopping {
            return Ok(());
        }
        let admission = in_flight.admission();
        let is_muted = quotas.is_muted();
        let can_start = |api: &Api| {
            // A long-polling fetch would delay this request.
            client.fetch_interrupt.set(admission != PipelineAdmission::Any && api.key != api::FETCH);
            admission.admits_api(api) && !(is_muted && api.key == api::PRODUCE)
        };

        // One timer serves all deadlines. It may fire early, so that a busy connection rarely resets it.
        let idle_due = is_idle.then(|| active_at + idle_policy.idle_time_max());
        let socket_due = (!is_idle || is_muted).then_some(socket_check_at);
        for due in [idle_due.or_else(|| in_flight.deadline()), socket_due].into_iter().flatten() {
            if due < timer.get_ref().deadline() {
                timer.get_mut().as_mut().reset(due);
            }
        }

        // No branch starves a later one: the pipeline has a limit, and the timer matters only while the connection waits.
        tokio::select! {
            biased;
            responses = poll_fn(|context| in_flight.poll_responses(context)) => {
                match responses {
                    Responses::Produce(bytes, outcome) => write_all(stream, &mut [bytes], &accounts).await.and(outcome)?,
                    Responses::Other(response) => write_response(stream, response?, &accounts).await?,
                }
                active_at = Instant::now();
            }
            request = requests.next(stream, can_start), if waiting.is_none() && !is_stopping => {
                let request = request?;
                can_start(request.api);
                waiting = Some(request);
            }
            () = quotas.wait_until_unmuted(), if is_muted => active_at = Instant::now(),
            () = &mut stopped, if is_idle => return Ok(()),
            () = &mut timer => {
                let now = Instant::now();
                timer.get_mut().as_mut().reset(now + limits::KAFKA_IDLE_TIME_MAX);
                in_flight.time_out(now);
                if socket_due.is_some_and(|due| due <= now) {
                    stream.socket().peer_addr()?;
                    socket_check_at = now + SOCKET_CHECK_INTERVAL;
                }
                if idle_due.is_some_and(|due| due <= now) {
                    // This includes a muted connection, because its unread request hides that the client has disconnected.
                    if is_muted || !requests.is_receiving() {
                        return Ok(());
                    }
                    active_at = now;
                }
            }
        }
    }
}

/// `accounts` are all that hold memory for the connection; none is released while the client does not read.
pub(super) async fn write_response(
    to: &mut (impl AsyncWrite + Unpin),
    response: EncodedResponse<'_>,
    accounts: &[&Account],
) -> Result<(), CloseReason> {
    let EncodedResponse { mut pieces, cold_read: _cold_read, control: _control, errors: _ } = response;
    write_all(to, &mut pieces, accounts).await
}

/// Writes the buffers with vectored writes, without copying. Each is freed once it is written.
async fn write_all<B: Buf + Default>(
    to: &mut (impl AsyncWrite + Unpin),
    pieces: &mut [B],
    accounts: &[&Account],
) -> Result<(), CloseReason> {
    let mut left: usize = pieces.iter().map(B::remaining).sum();
    let mut pace = StallDetector::new(left);
    let mut first = 0;
    while left > 0 {
        while !pieces[first].has_remaining() {
            pieces[first] = B::default();
            first += 1;
        }
        let mut written = match &pieces[first..] {
            [only] => run_write(&pace, accounts, to.write(only.chunk())).await?,
            rest => {
                let slices: Vec<IoSlice<'_>> =
                    rest.iter().take(WRITE_BUFFERS_MAX).map(|piece| IoSlice::new(piece.chunk())).collect();
                run_write(&pace, accounts, to.write_vectored(&slices)).await?
            }
        };
        if written == 0 {
            return Err(CloseReason::Gone);
        }

        pace.record_progress(written);
        left -= written;
        for piece in &mut pieces[first..] {
            let taken = written.min(piece.remaining());
            piece.advance(taken);
            written -= taken;
            if written == 0 {
                break;
            }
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
            let writing = async move { write_all(&mut socket, &mut [&[0_u8; 100][..]], &[]).await };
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
